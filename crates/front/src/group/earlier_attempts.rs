//! Finds the messages that earlier attempts of a send have stored, including attempts that are still in flight.

use raftmq_broker::limits::MESSAGE_VISIBILITY_WAIT_MAX;
use raftmq_broker::produce::send::{RecordBuffer, StoredDuplicate};
use raftmq_message::RecordView;
use raftmq_message::properties::names;
use tokio::sync::MutexGuard;

use crate::group::group_context::GroupContext;
use crate::reply::Refusal;

/// A send that was compared with the stored messages.
pub(crate) struct Attempt<'a> {
    pub(crate) records: RecordBuffer,
    /// The message that an earlier attempt has stored, if this one is a retry.
    pub(crate) stored: Option<StoredDuplicate>,
    /// Makes other sends with the same key wait until this one is answered or submitted to the log.
    pub(crate) key_lock: MutexGuard<'a, ()>,
}

impl GroupContext {
    /// Decides whether a send that may be a duplicate is a retry; `is_retry_of` judges each equal message,
    /// the newest first. The caller must have no unsubmitted send in flight.
    pub(crate) async fn recognise_attempt(
        &self,
        records: RecordBuffer,
        is_retry_of: impl Fn(&StoredDuplicate) -> bool,
    ) -> Result<Attempt<'_>, Refusal> {
        let key = RecordView::parse(&records.bytes).ok().and_then(|first| first.property(names::UNIQ_KEY));
        let in_progress =
            || Refusal::unavailable("an earlier attempt to send this message may still be in progress");
        let key_lock = self.dedup.lock_key(key).await.ok_or_else(in_progress)?;
        let are_earlier_sends_visible = self.open_sends.wait_for_started(MESSAGE_VISIBILITY_WAIT_MAX).await
            && self.replica.wait_until_visible().await;
        if !are_earlier_sends_visible {
            return Err(in_progress());
        }
        let broker = self.broker.clone();
        let search = self.process.world.threads.run(move || {
            let earlier = broker.send_encoder().find_duplicates(&records.bytes);
            (records, earlier)
        });
        let Some((records, earlier)) = search.await else {
            return Err(Refusal::error("the search for an earlier attempt to send this message failed"));
        };
        let mut earlier = earlier?;
        // Ignore half messages whose transactions have ended, so that the retry is stored anew. The producer is going to commit
        // or roll back the half message that the answer refers to, so that message has to be pending.
        earlier.retain(|earlier| {
            earlier.half_message_offset.is_none_or(|at| self.broker.transactions().is_pending(at))
        });
        let retried = earlier.iter().position(is_retry_of);
        tracing::debug!(key = records.keys, ?earlier, ?retried, "a send may be a duplicate");
        if let Some(retried) = retried {
            self.stats.count_skipped_duplicate();
            return Ok(Attempt { records, stored: Some(earlier.swap_remove(retried)), key_lock });
        }
        if !earlier.is_empty() {
            self.stats.count_stored_duplicate();
        }
        self.leader_term()?;
        Ok(Attempt { records, stored: None, key_lock })
    }
}
