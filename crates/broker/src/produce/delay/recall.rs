//! Recalls timer messages before they are due.
//!
//! *Invariant 13* of ARCHITECTURE.md: a recall must not enter the log between the planning of a delivery and its entry. So a
//! delivery excludes recalls until its outcome is known, and a recall excludes deliveries for as long.

use raftmq_message::properties::names;
use raftmq_message::topic::TIMER_TOPIC;
use raftmq_message::{RecordView, timer};
use raftmq_raft::Purpose;
use raftmq_store::StoreError;
use raftmq_world::Mutation;

use super::driver::DeliveryDriver;
use crate::error::{Error, LimitReached, NotServing};
use crate::leader::{Entry, Leadership, in_time};
use crate::limits::RECALLS_MAX;
use crate::queue::reader::QueueReader;
use crate::replica::Replica;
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
        let leadership = Leadership::current(&self.replica)?;
        let Some(recall) = found.map_err(|error| NotServing::Corrupt(error.to_string()))? else {
            return Ok(RecallOutcome::Unknown);
        };
        self.cancel(leadership, recall).await
    }

    pub(super) async fn cancel(
        &self,
        leadership: Leadership,
        recall: Recall,
    ) -> Result<RecallOutcome, Error> {
        let recalls = &self.replica.state().recalls;
        if let Some(outcome) = recalls.settled_outcome(recall) {
            return Ok(outcome);
        }
        if self.replica.state().handover.change().is_some() {
            return Err(Error::ChangeRejected(
                "this broker group is being retired, and another one delivers the message: use `raftmq delay cancel` afterwards".to_owned(),
            ));
        }
        if recalls.waiting_count() >= RECALLS_MAX {
            return Err(LimitReached::Recalls(RECALLS_MAX).into());
        }
        let entry = Entry::command::<Recalls>(Purpose::Consumption, &recall)?;
        let recall_lock = self.recall_lock.clone();
        // The task keeps the lock after a timeout, as the recall may still be committed.
        let writing = raftmq_world::spawn(async move {
            let _no_delivery =
                if Mutation::RecallDuringDelivery.is_on() { None } else { Some(recall_lock.read().await) };
            leadership.write(entry).await.stored()
        });
        let outcomes = in_time(writing).await?.map_err(|_| NotServing::Stopping)??;
        outcomes.first::<Recalls>().ok_or_else(|| Error::OutcomeUnknown("it is of another change".to_owned()))
    }
}
