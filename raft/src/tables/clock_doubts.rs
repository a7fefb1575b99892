//! The replicated table of the periods in which the group's clock may have been behind.
//!
//! While two clocks differ and nothing shows which is right, the group goes by the earlier one. If that was
//! the wrong one, the group's clock jumps forward later, maybe under another leader. This table keeps the
//! jump from ageing the messages and leases of that period.

use parking_lot::RwLock;
use raftmq_store::StoreError;
use serde::{Deserialize, Serialize};

use crate::tables::table::{FeatureLevel, Table};

/// The table keeps this many of the latest periods.
const PERIODS_MAX: usize = 64;

/// A period in which the group's clock may have been behind. Its times are that clock's.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DoubtPeriod {
    pub(crate) from_ms: i64,
    /// `None` while the period lasts.
    pub(crate) until_ms: Option<i64>,
    /// The clock was behind by at most this much.
    pub(crate) error_ms: i64,
}

impl DoubtPeriod {
    /// Returns the period's end if it is over and contains this time. While it lasts, its clock counts the
    /// elapsed time correctly.
    fn end_after(&self, time_ms: i64) -> Option<i64> {
        self.until_ms.filter(|until_ms| (self.from_ms..*until_ms).contains(&time_ms))
    }

    /// Returns the latest time at which the clock may have shown `shown_ms`.
    pub(crate) fn latest_ms(&self, shown_ms: i64) -> i64 {
        self.end_after(shown_ms).map_or(shown_ms, |end_ms| shown_ms.saturating_add(self.error_ms).min(end_ms))
    }

    /// Returns the latest time that the clock had certainly shown by `time_ms`.
    pub(crate) fn shown_by_ms(&self, time_ms: i64) -> i64 {
        let shown_ms = time_ms.saturating_sub(self.error_ms).max(self.from_ms.saturating_sub(1));
        self.end_after(time_ms).map_or(time_ms, |_| shown_ms)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum DoubtCommand {
    Begin {
        from_ms: i64,
        error_ms: i64,
    },
    /// Ends the last period, whose error may be known better by now.
    End {
        until_ms: i64,
        error_ms: i64,
    },
}

/// The periods of doubt, the oldest first.
#[derive(Debug, Default)]
pub(crate) struct ClockDoubts(RwLock<Vec<DoubtPeriod>>);

impl ClockDoubts {
    pub(crate) fn all(&self) -> Vec<DoubtPeriod> {
        self.0.read().clone()
    }

    /// Returns the error of the period that has not ended.
    pub(crate) fn present_error_ms(&self) -> Option<i64> {
        self.0.read().last().filter(|last| last.until_ms.is_none()).map(|last| last.error_ms)
    }
}

impl Table for ClockDoubts {
    const ID: u8 = 30;
    const NAME: &'static str = "clock doubts";
    const IMAGE_VERSION: u8 = 1;
    type Command = DoubtCommand;
    type Outcome = ();
    type Image = Vec<DoubtPeriod>;

    fn level(_: &DoubtCommand) -> FeatureLevel {
        7
    }

    fn apply(&self, command: DoubtCommand) -> Result<(), StoreError> {
        let mut periods = self.0.write();
        let present = periods.pop_if(|last| last.until_ms.is_none());
        periods.extend(match command {
            DoubtCommand::Begin { from_ms, error_ms } => {
                present.or(Some(DoubtPeriod { from_ms, until_ms: None, error_ms }))
            }
            DoubtCommand::End { until_ms, error_ms } => present
                .filter(|_| error_ms > 0)
                .map(|present| DoubtPeriod { until_ms: Some(until_ms), error_ms, ..present }),
        });
        if periods.len() > PERIODS_MAX {
            periods.remove(0);
        }
        Ok(())
    }

    fn has_image(&self) -> bool {
        !self.0.read().is_empty()
    }

    fn capture_image(&self) -> impl FnOnce() -> Vec<DoubtPeriod> + Send + Sync + 'static {
        let periods = self.all();
        move || periods
    }

    fn restore(&self, periods: Vec<DoubtPeriod>) -> Result<(), StoreError> {
        *self.0.write() = periods;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record_file::encode_record;

    #[test]
    fn commands_and_image_keep_their_bytes() {
        let table = ClockDoubts::default();
        let begin = DoubtCommand::Begin { from_ms: 1, error_ms: 2 };
        let end = DoubtCommand::End { until_ms: 3, error_ms: 4 };
        [begin, end].into_iter().try_for_each(|command| table.apply(command)).unwrap();
        assert_eq!(encode_record(&(begin, end, table.all())).unwrap(), [0, 2, 4, 1, 6, 8, 1, 2, 1, 6, 8]);
    }

    #[test]
    fn both_conversions_agree() {
        let period = DoubtPeriod { from_ms: 10, until_ms: Some(20), error_ms: 4 };
        assert_eq!([9, 10, 18, 21].map(|shown_ms| period.latest_ms(shown_ms)), [9, 14, 20, 21]);
        for time_ms in 0..30 {
            let shown_ms = period.shown_by_ms(time_ms);
            assert!(period.latest_ms(shown_ms) <= time_ms && period.latest_ms(shown_ms + 1) > time_ms);
        }
    }
}
