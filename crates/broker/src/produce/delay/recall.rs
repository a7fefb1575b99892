//! Recalls delayed messages before they are due.
//!
//! *Invariant 13* of ARCHITECTURE.md: a recall must not enter the log between the planning of a delivery and its entry. So a
//! delivery excludes recalls until its outcome is known, and a recall excludes deliveries for as long.

use raftmq_message::properties::names;
use raftmq_message::topic::TIMER_TOPIC;
use raftmq_message::{RecordView, timer};
use raftmq_raft::{Change, Purpose};
use raftmq_store::StoreError;
use raftmq_world::Mutation;

use super::driver::DeliveryDriver;
use crate::error::{Error, LimitReached, NotServing};
use crate::leader::{Entry, Leadership, in_time};
use crate::limits::{LEVEL_RECALLS_MAX, RECALLS_MAX};
use crate::queue::reader::QueueReader;
use crate::replica::Replica;
use crate::state::{LevelRecall, LevelRecalls, Named, NamedCommand, Recall, RecallOutcome, Recalls};

/// A recall of a message with a delay level removes up to this many earlier recalls that the delivery has passed.
const REMOVED_RECALLS_MAX: usize = 256;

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
        self.refuse_during_handover()?;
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
        outcomes.first::<Recalls>().ok_or_else(|| {
            Error::OutcomeUnknown("the log has returned the result of another change".to_owned())
        })
    }

    pub(super) async fn cancel_level(
        &self,
        leadership: Leadership,
        recall: LevelRecall,
    ) -> Result<RecallOutcome, Error> {
        self.refuse_during_handover()?;
        let feature = "cancelling a message with a delay level";
        self.replica.require_feature_level(LevelRecall::FEATURE_LEVEL, feature).await?;
        let driver = self.clone();
        // The task keeps the lock after a timeout, as the recall may still be committed.
        let writing = raftmq_world::spawn(async move {
            let _no_delivery = driver.recall_lock.read().await;
            let Some(change) = driver.change_of_level_recall(recall)? else {
                return Ok(RecallOutcome::Delivered);
            };
            leadership.write(Entry::Change(Purpose::Consumption, change)).await.stored()?;
            Ok(RecallOutcome::Recalled)
        });
        in_time(writing).await?.map_err(|_| NotServing::Stopping)?
    }

    /// Returns the change that records a recall, or `None` if the delivery has passed the message.
    fn change_of_level_recall(&self, recall: LevelRecall) -> Result<Option<Change>, Error> {
        let state = self.replica.state();
        let is_passed = |recall: &LevelRecall| recall.offset < state.delay.next_offset_of_level(recall.level);
        if is_passed(&recall) {
            return Ok(None);
        }
        let mut passed = state.level_recalls.all();
        let count = passed.len();
        passed.retain(|known| is_passed(known));
        if count - passed.len() >= LEVEL_RECALLS_MAX {
            return Err(LimitReached::Recalls(LEVEL_RECALLS_MAX).into());
        }
        let removals = passed
            .iter()
            .take(REMOVED_RECALLS_MAX)
            .map(|old| NamedCommand::Delete { name: old.name().to_owned() });
        Ok(Change::from_commands::<LevelRecalls>(removals.chain([NamedCommand::Put(recall)]))?)
    }

    fn refuse_during_handover(&self) -> Result<(), Error> {
        if self.replica.state().handover.change().is_some() {
            return Err(Error::ChangeRejected(
                "cannot recall the message now, because this broker group is being retired, and another \
                 broker group will deliver the message: use `raftmq delay cancel` when the retirement has \
                 finished"
                    .to_owned(),
            ));
        }
        Ok(())
    }
}
