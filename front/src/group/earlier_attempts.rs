//! Finds the messages that earlier attempts of a send have stored, including attempts that are still in flight.

use raftmq_broker::limits::MESSAGE_VISIBILITY_WAIT_MAX;
use raftmq_broker::send::{RecordBuffer, StoredDuplicate};
use tokio::sync::MutexGuard;

use crate::group::group_context::GroupContext;
use crate::reply::Refusal;

impl GroupContext {
    /// Locks the message's unique key, and waits until all earlier sends are visible to the search for duplicates.
    pub(crate) async fn wait_for_earlier_attempts(
        &self,
        key: Option<&str>,
    ) -> Result<MutexGuard<'_, ()>, Refusal> {
        let in_progress =
            || Refusal::unavailable("an earlier attempt to send this message may still be in progress");
        let key_lock = self.dedup.lock_key(key).await.ok_or_else(in_progress)?;
        let are_earlier_sends_visible = self.open_sends.wait_for_started(MESSAGE_VISIBILITY_WAIT_MAX).await
            && self.replica.wait_until_visible().await;
        if are_earlier_sends_visible { Ok(key_lock) } else { Err(in_progress()) }
    }

    /// Searches for stored messages that equal those in `records`. Returns them, newest first, together with `records`.
    pub(crate) async fn find_duplicates(
        &self,
        records: RecordBuffer,
    ) -> Result<(RecordBuffer, Vec<StoredDuplicate>), Refusal> {
        let broker = self.broker.clone();
        let search = self.process.world.threads.run(move || {
            let earlier = broker.send_encoder.find_duplicates(&records.bytes);
            (records, earlier)
        });
        let Some((records, earlier)) = search.await else {
            return Err(Refusal::error("the search for an earlier attempt to send this message failed"));
        };
        let mut earlier = earlier?;
        // Ignore half messages whose transactions have ended, so that the retry is stored anew. The producer is going to commit
        // or roll back the half message that the answer refers to, so that message has to be pending.
        earlier.retain(|earlier| {
            earlier.half_message_offset.is_none_or(|at| self.broker.transactions.is_pending(at))
        });
        Ok((records, earlier))
    }
}
