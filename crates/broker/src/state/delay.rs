//! The table with the delivery progress of delayed messages.

use std::collections::BTreeMap;

use parking_lot::RwLock;
use raftmq_raft::{FIRST_LEVEL, FeatureLevel, Table};
use raftmq_store::StoreError;
use serde::{Deserialize, Serialize};

/// One step in the delivery of delayed messages. It is committed in the same log entry as the delivered messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DelayProgress {
    /// Progress of a delay level, whose queue is delivered in order.
    Level {
        /// The delay level, counted from 1.
        level: u32,
        /// Queue offset of the level's next message before this step.
        from: u64,
        /// Queue offset of the level's next message after this step.
        to: u64,
    },
    /// Progress of timer messages, whose producers chose an exact delivery time.
    Timer {
        /// Progress before this step of delivery.
        from: TimerProgress,
        /// Progress after this step of delivery.
        to: TimerProgress,
    },
}

/// Records which timer messages have been delivered. A message has been delivered if its queue offset is below `scanned` and its
/// pair (due time, queue offset) sorts at or before (`due_ms`, `offset`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TimerProgress {
    /// Queue offset below which messages were considered for delivery.
    pub scanned: u64,
    /// Due time of the last delivered message, in ms since the epoch.
    pub due_ms: i64,
    /// Queue offset of the last delivered message.
    pub offset: u64,
}

/// Delivery progress of all delayed messages.
#[derive(Debug, Default)]
pub struct DelayTable(RwLock<DeliveryProgressImage>);

/// The delivery progress of all delayed messages, as written into checkpoints.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeliveryProgressImage {
    /// Queue offset of the next message, by delay level.
    levels: BTreeMap<u32, u64>,
    timer: TimerProgress,
}

impl DelayTable {
    /// Returns the queue offset of a delay level's next message.
    pub fn next_offset_of_level(&self, level: u32) -> u64 {
        self.0.read().levels.get(&level).copied().unwrap_or(0)
    }

    /// Returns the progress of timer messages.
    pub fn timer_progress(&self) -> TimerProgress {
        self.0.read().timer
    }
}

impl Table for DelayTable {
    const ID: u8 = 5;
    const NAME: &'static str = "delay";
    const IMAGE_VERSION: u8 = 1;
    type Command = DelayProgress;
    type Outcome = ();
    type Image = DeliveryProgressImage;

    fn level(_: &DelayProgress) -> FeatureLevel {
        FIRST_LEVEL
    }

    /// *Invariant 7* of ARCHITECTURE.md: delivered messages and their delivery progress are written in one log entry.
    fn is_with_messages(_: &DelayProgress) -> bool {
        true
    }

    /// *Invariant 7*: only one leader delivers at a time, and each step's `from` is the previous step's `to`. A step that starts
    /// elsewhere or moves backwards would lose or repeat messages, so it is refused with an error. A restart cannot trigger this
    /// error, because the log is replayed from exactly the entry after the restored checkpoint.
    fn apply(&self, progress: DelayProgress) -> Result<(), StoreError> {
        let mut delay = self.0.write();
        let continues = match progress {
            DelayProgress::Level { level, from, to } => {
                let continues = delay.levels.get(&level).copied().unwrap_or(0) == from && from <= to;
                if continues {
                    delay.levels.insert(level, to);
                }
                continues
            }
            DelayProgress::Timer { from, to } => {
                let rises =
                    from.scanned <= to.scanned && (from.due_ms, from.offset) <= (to.due_ms, to.offset);
                let continues = delay.timer == from && rises;
                if continues {
                    delay.timer = to;
                }
                continues
            }
        };
        if continues {
            return Ok(());
        }
        Err(StoreError::Divergence(format!(
            "a step of delayed delivery, {progress:?}, does not follow the previous step, {:?}",
            *delay
        )))
    }

    fn capture_image(&self) -> impl FnOnce() -> DeliveryProgressImage + Send + Sync + 'static {
        let image = self.0.read().clone();
        move || image
    }

    fn restore(&self, image: DeliveryProgressImage) -> Result<(), StoreError> {
        *self.0.write() = image;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delivery_continues_only_from_its_last_position() {
        let table = DelayTable::default();
        let level = |from, to| DelayProgress::Level { level: 3, from, to };
        let at = |scanned, due_ms, offset| TimerProgress { scanned, due_ms, offset };
        let timer = |from, to| DelayProgress::Timer { from, to };
        let (start, next) = (TimerProgress::default(), at(5, 70, 3));
        let diverges = |table: &DelayTable, step: DelayProgress| {
            let image = table.capture_image()();
            assert!(matches!(table.apply(step), Err(StoreError::Divergence(_))), "{step:?}");
            assert_eq!(table.capture_image()(), image);
        };
        diverges(&table, level(1, 5));
        table.apply(level(0, 5)).unwrap();
        for step in [level(0, 9), level(0, 5), level(6, 9), level(5, 4)] {
            diverges(&table, step);
        }
        table.apply(timer(start, next)).unwrap();
        for step in [
            timer(start, at(9, 90, 0)),
            timer(start, next),
            timer(next, at(4, 90, 0)),
            timer(next, at(9, 69, 9)),
            timer(next, at(9, 70, 2)),
        ] {
            diverges(&table, step);
        }
        assert_eq!((table.next_offset_of_level(3), table.next_offset_of_level(2)), (5, 0));

        // A table restored from a checkpoint accepts the same next steps as the original, and refuses to apply them twice.
        let restored = DelayTable::default();
        restored.restore(table.capture_image()()).unwrap();
        for table in [&table, &restored] {
            table.apply(level(5, 9)).unwrap();
            table.apply(timer(next, at(9, 70, 3))).unwrap();
        }
        assert_eq!(restored.capture_image()(), table.capture_image()());
        for step in [level(5, 9), timer(next, at(9, 70, 3))] {
            diverges(&restored, step);
        }
    }
}
