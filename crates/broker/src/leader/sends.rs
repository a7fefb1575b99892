//! Writes the messages of producers. They depend on no decision of the leader, so they may be appended in any term.

use bytes::BytesMut;
use raftmq_raft::{BatchCompletion, MessageBatch, MessagePosition, ProposeError};
use tokio::sync::oneshot;

use super::entry::MessageEntry;
use crate::error::Error;
use crate::replica::Replica;

/// Sends the outcome of a write to the task that waits for it.
struct ChannelCompletion(oneshot::Sender<Result<Vec<MessagePosition>, ProposeError>>);

impl BatchCompletion for ChannelCompletion {
    fn complete(self: Box<Self>, decided: Result<&[MessagePosition], &ProposeError>) {
        // The receiver may have been dropped when the broker stopped.
        let _ = self.0.send(decided.map(<[MessagePosition]>::to_vec).map_err(Clone::clone));
    }
}

impl Replica {
    /// Submits messages to the log, and returns at once. The batch's `completion` receives the outcome.
    pub fn submit(&self, batch: MessageBatch) {
        self.group().submit(batch);
    }

    /// Stores messages, given as records back to back.
    ///
    /// # Errors
    /// The messages are not stored, or the outcome is unknown.
    pub async fn store_messages(&self, records: BytesMut, count: u32) -> Result<Vec<MessagePosition>, Error> {
        let stored = self.submit_and_wait(MessageEntry { records, count, change: None }, None).await;
        stored.map_err(|error| self.store_error(&error))
    }

    /// Appends an entry and waits for its outcome. With `term`, it is appended only in that term.
    pub(super) async fn submit_and_wait(
        &self,
        entry: MessageEntry,
        term: Option<u64>,
    ) -> Result<Vec<MessagePosition>, ProposeError> {
        let MessageEntry { records, count, change } = entry;
        let (sender, decided) = oneshot::channel();
        let completion = Box::new(ChannelCompletion(sender));
        self.submit(MessageBatch { records, count, change, term, completion });
        decided.await.unwrap_or(Err(ProposeError::OutcomeUnknown))
    }
}
