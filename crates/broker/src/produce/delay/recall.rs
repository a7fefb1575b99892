//! Recalls timer messages before they are due.
//!
//! *Invariant 13* of ARCHITECTURE.md: a recall must not enter the log between the planning of a delivery and its entry. So a
//! delivery excludes recalls until its outcome is known, and a recall excludes deliveries for as long.

use raftmq_message::properties::names;
use raftmq_message::topic::TIMER_TOPIC;
use raftmq_message::{RecordView, timer};
use raftmq_raft::{Change, ProposeError, Purpose};
use raftmq_store::StoreError;
use raftmq_world::Mutation;

use super::driver::DeliveryDriver;
use crate::error::{Error, LimitReached, NotServing};
use crate::limits::RECALLS_MAX;
use crate::queue::reader::QueueReader;
use crate::replica::{PROPOSE_TIMEOUT, Replica};
use crate::state::{Recall, RecallOutcome, Recalls};

/// Names a timer message. Topic and key prove that the caller has sent it.
#[derive(Clone, Debug)]
pub struct TimerMessage {
    pub topic: String,
    pub unique_key: String,
    /// The offset in the queue of timer messages.
    pub offset: u64,
}

impl TimerMessage {
    /// Returns the command that recalls this message, if the log has it. May block on the disk.
    fn find(&self, replica: &Replica) -> Result<Option<Recall>, StoreError> {
        let Some(slice) = QueueReader::new(replica, TIMER_TOPIC, 0).message_at(self.offset)? else {
            return Ok(None);
        };
        let is_named = |record: &RecordView<'_>| {
            record.property(names::REAL_TOPIC) == Some(&self.topic)
                && record.property(names::UNIQ_KEY) == Some(&self.unique_key)
        };
        let record = RecordView::parse(&slice).ok().filter(is_named);
        Ok(record.map(|record| Recall { due_ms: timer::due_ms(record.properties()), offset: self.offset }))
    }
}

impl DeliveryDriver {
    pub(super) async fn recall(&self, message: TimerMessage) -> Result<RecallOutcome, Error> {
        let replica = self.replica.clone();
        if !replica.wait_until_visible().await {
            return Err(NotServing::NotReady.into());
        }
        let found = self.threads.run(move || message.find(&replica)).await.ok_or(NotServing::Stopping)?;
        let term = self.replica.leader_term()?;
        let Some(recall) = found.map_err(|error| NotServing::Corrupt(error.to_string()))? else {
            return Ok(RecallOutcome::Unknown);
        };
        self.cancel(term, recall).await
    }

    pub(super) async fn cancel(&self, term: u64, recall: Recall) -> Result<RecallOutcome, Error> {
        let recalls = &self.replica.state().recalls;
        if let Some(outcome) = recalls.settled_outcome(recall) {
            return Ok(outcome);
        }
        if recalls.waiting_count() >= RECALLS_MAX {
            return Err(LimitReached::Recalls(RECALLS_MAX).into());
        }
        // The task goes on after a timeout, as the recall may still be committed.
        let proposing =
            raftmq_world::spawn(self.clone().propose_recall(term, Change::new::<Recalls>(&recall)?));
        match tokio::time::timeout(PROPOSE_TIMEOUT, proposing).await {
            Ok(Ok(outcome)) => outcome.map_err(|error| self.replica.store_error(&error)),
            _ => Err(Error::OutcomeUnknown(format!("not committed in {PROPOSE_TIMEOUT:?}"))),
        }
    }

    async fn propose_recall(self, term: u64, change: Change) -> Result<RecallOutcome, ProposeError> {
        let _no_delivery =
            if Mutation::RecallDuringDelivery.is_on() { None } else { Some(self.recall_lock.read().await) };
        let proposed = self.replica.group().propose_for(Purpose::Consumption, term, change).await;
        if matches!(proposed, Err(ProposeError::OutcomeUnknown)) {
            // The role's channel closes only with the member.
            let _ = self.replica.watch_role().wait_for(|role| role.term != term).await;
        }
        proposed?.first::<Recalls>().ok_or(ProposeError::OutcomeUnknown)
    }
}
