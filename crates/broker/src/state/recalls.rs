//! The table of recalled timer messages. Applying a recall compares it with the delivery progress, so the log's order decides
//! whether a message is recalled or delivered.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::RwLock;
use raftmq_raft::{FeatureLevel, Table};
use raftmq_store::StoreError;
use serde::{Deserialize, Serialize};

use super::delay::DelayTable;
use super::leases::POP_FEATURE_LEVEL;

const MINUTE_MS: i64 = 60_000;
/// A recall is remembered for this many minutes after its message was due, so that a repeated request gets the same answer.
const REMEMBERED_MINUTES: i64 = 10;

/// Recalls the message at an offset of the timer queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Recall {
    pub due_ms: i64,
    pub offset: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecallOutcome {
    /// The message is never delivered.
    Recalled,
    Delivered,
    /// The broker has no such message, or no longer knows whether it has delivered it.
    Unknown,
}

#[derive(Debug)]
pub struct Recalls {
    delay: Arc<DelayTable>,
    content: RwLock<Content>,
}

#[derive(Clone, Debug, Default)]
struct Content {
    /// The offsets of recalled messages, by the minute in which they are due. Clones share the minutes.
    minutes: BTreeMap<i64, Arc<BTreeSet<u64>>>,
    /// The last minute whose recalls were removed.
    forgotten: Option<i64>,
    count: usize,
}

impl Recalls {
    pub(super) fn new(delay: Arc<DelayTable>) -> Self {
        Self { delay, content: RwLock::default() }
    }

    pub fn has(&self, Recall { due_ms, offset }: Recall) -> bool {
        self.content
            .read()
            .minutes
            .get(&(due_ms / MINUTE_MS))
            .is_some_and(|offsets| offsets.contains(&offset))
    }

    /// Returns the number of recalled messages that the delivery has not reached yet, in whole minutes.
    pub(crate) fn waiting_count(&self) -> usize {
        let reached = self.delay.timer_progress().due_ms / MINUTE_MS;
        let content = self.content.read();
        content.count - content.minutes.range(..reached).map(|(_, offsets)| offsets.len()).sum::<usize>()
    }

    /// Removes the recalls of messages that no longer exist, which could otherwise stay for a year.
    pub(super) fn forget(&self, recalls: &[Recall]) {
        let Content { minutes, count, .. } = &mut *self.content.write();
        for Recall { due_ms, offset } in recalls {
            let Some(offsets) = minutes.get_mut(&(due_ms / MINUTE_MS)) else { continue };
            *count -= usize::from(Arc::make_mut(offsets).remove(offset));
            if offsets.is_empty() {
                minutes.remove(&(due_ms / MINUTE_MS));
            }
        }
    }

    /// Returns the outcome of a recall that can change nothing, and `None` if the message still waits.
    pub(crate) fn settled_outcome(&self, recall: Recall) -> Option<RecallOutcome> {
        // The progress is read first: a recall that was applied before it has passed the message is then found.
        let progress = self.delay.timer_progress();
        if self.has(recall) {
            return Some(RecallOutcome::Recalled);
        }
        let is_passed = recall.offset < progress.scanned
            && (recall.due_ms, recall.offset) <= (progress.due_ms, progress.offset);
        let is_forgotten = Some(recall.due_ms / MINUTE_MS) <= self.content.read().forgotten;
        is_passed.then_some(if is_forgotten { RecallOutcome::Unknown } else { RecallOutcome::Delivered })
    }
}

impl Table for Recalls {
    const ID: u8 = 15;
    const NAME: &'static str = "recalls";
    const IMAGE_VERSION: u8 = 1;
    type Command = Recall;
    type Outcome = RecallOutcome;
    /// The offsets by minute, and the last forgotten minute.
    type Image = (Vec<(i64, Vec<u64>)>, Option<i64>);

    fn level(_: &Recall) -> FeatureLevel {
        POP_FEATURE_LEVEL
    }

    fn apply(&self, recall: Recall) -> Result<RecallOutcome, StoreError> {
        if let Some(outcome) = self.settled_outcome(recall) {
            return Ok(outcome);
        }
        let progress = self.delay.timer_progress();
        let Content { minutes, forgotten, count } = &mut *self.content.write();
        while let Some(first) = minutes.first_entry()
            && *first.key() < progress.due_ms / MINUTE_MS - REMEMBERED_MINUTES
            && first.get().last() < Some(&progress.scanned)
        {
            *count -= first.get().len();
            *forgotten = Some(first.remove_entry().0).max(*forgotten);
        }
        Arc::make_mut(minutes.entry(recall.due_ms / MINUTE_MS).or_default()).insert(recall.offset);
        *count += 1;
        Ok(RecallOutcome::Recalled)
    }

    fn has_image(&self) -> bool {
        let content = self.content.read();
        content.count > 0 || content.forgotten.is_some()
    }

    fn capture_image(&self) -> impl FnOnce() -> Self::Image + Send + Sync + 'static {
        let Content { minutes, forgotten, .. } = self.content.read().clone();
        move || {
            (
                minutes
                    .iter()
                    .map(|(minute, offsets)| (*minute, offsets.iter().copied().collect()))
                    .collect(),
                forgotten,
            )
        }
    }

    fn restore(&self, (minutes, forgotten): Self::Image) -> Result<(), StoreError> {
        let minutes: BTreeMap<_, _> = minutes
            .into_iter()
            .map(|(minute, offsets)| (minute, Arc::new(BTreeSet::from_iter(offsets))))
            .collect();
        let count = minutes.values().map(|offsets| offsets.len()).sum();
        *self.content.write() = Content { minutes, forgotten, count };
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::RecallOutcome::*;
    use super::*;
    use crate::state::{DelayProgress, State, TimerProgress};

    #[test]
    fn outcome_is_exact_or_unknown() {
        let State { recalls, delay, .. } = State::default();
        let recall = |minute, offset| recalls.apply(Recall { due_ms: minute * MINUTE_MS, offset }).unwrap();
        let deliver_until = |minute| {
            let to = TimerProgress { scanned: 5, due_ms: minute * MINUTE_MS, offset: 4 };
            delay.apply(DelayProgress::Timer { from: delay.timer_progress(), to }).unwrap();
        };
        assert_eq!([recall(1, 0), recall(1, 0)], [Recalled, Recalled]);
        deliver_until(2);
        // The message at offset 5 is late: it is due, but the delivery has not seen it.
        assert_eq!(
            [recall(1, 0), recall(1, 1), recall(2, 5), recall(3, 2)],
            [Recalled, Delivered, Recalled, Recalled]
        );
        deliver_until(30);
        assert_eq!(
            [recall(40, 3), recall(1, 0), recall(1, 1), recall(2, 5), recall(20, 4)],
            [Recalled, Unknown, Unknown, Recalled, Delivered]
        );
        assert_eq!(recalls.waiting_count(), 1);
    }
}
