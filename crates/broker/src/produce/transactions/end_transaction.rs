//! Requests of producers and operators to commit or roll back a half message.

use std::time::Duration;

use raftmq_message::RecordView;
use raftmq_message::properties::names;
use raftmq_message::topic::TRANS_HALF_TOPIC;
use raftmq_store::LogSlice;
use tokio::sync::oneshot;

use crate::error::Error;
use crate::queue::message_search::{KeyQuery, MessageSearch};

/// A request to commit or roll back a half message.
#[derive(Clone, Debug)]
pub struct EndTransaction {
    /// The producer group; `None` for a request of an operator.
    pub group: Option<String>,
    /// Offset of the half message in its queue.
    pub queue_offset: i64,
    /// Physical offset of the half message's record.
    pub physical_offset: i64,
    /// True for a commit, false for a rollback.
    pub is_commit: bool,
}

impl EndTransaction {
    /// Returns the request for the last half message with this topic and unique key. Blocks on the disk.
    pub(crate) fn find(
        search: &MessageSearch,
        topic: &str,
        key: String,
        is_commit: bool,
        find_carried: impl FnOnce(&str) -> Option<LogSlice>,
    ) -> Result<Option<Self>, Error> {
        let query = KeyQuery { topic: TRANS_HALF_TOPIC.to_owned(), key, stored_ms: (0, i64::MAX), max: 1 };
        // Any producer can give the same key to half messages of its own topics.
        let found = search.find_where(&query, |half| {
            half.property(names::REAL_TOPIC) == Some(topic)
                && half.property(names::UNIQ_KEY) == Some(&query.key)
        })?;
        let found = found.into_iter().next().or_else(|| find_carried(&query.key));
        let half = found.as_ref().and_then(|record| RecordView::parse(record).ok());
        Ok(half.map(|half| Self {
            group: half.property(names::PGROUP).map(str::to_owned),
            queue_offset: half.queue_offset(),
            physical_offset: half.physical_offset(),
            is_commit,
        }))
    }
}

/// The answer to a commit that the broker cannot deliver once and for all, but of which an operator may send a copy.
pub(super) const ONLY_RESENDABLE: Error = Error::EndTransactionRejected(
    "the transaction was given up and cannot be committed here: deliver its message with `raftmq message resend`",
);

/// The two ways to ask for a decision.
pub(super) enum EndRequest {
    Half(EndTransaction),
    /// An operator commits the transaction of this discarded message.
    Discarded(LogSlice),
}

/// A commit or rollback request that is waiting to be written to the log, with its reply channel.
pub(super) struct PendingEndTransaction {
    pub(super) end: EndRequest,
    /// Arrival time by the process's monotonic clock.
    pub(super) received_at: Duration,
    pub(super) reply: oneshot::Sender<Result<(), Error>>,
}

impl PendingEndTransaction {
    pub(super) fn complete(self, outcome: Result<(), Error>) {
        // Sending fails if the requester has stopped waiting, which is harmless.
        let _ = self.reply.send(outcome);
    }
}
