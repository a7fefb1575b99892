//! Limits log lines about refused requests to one per second for each consumer group and response code. The broker logs refusals
//! because clients rarely do, and limits the rate because clients keep retrying.

use raftmq_world::hash::{HashMap, hash_of};

use parking_lot::Mutex;

use crate::limits::{REFUSAL_LOG_ENTRIES_MAX, REFUSAL_LOG_INTERVAL};

/// The rate limiter's state, keyed by the hash of consumer group and response code, because a refused name may have any length.
#[derive(Default)]
pub(crate) struct RefusalLog(Mutex<HashMap<u64, RefusalCount>>);

struct RefusalCount {
    /// Time of the last log line, in ms of the caller's clock.
    logged_ms: u64,
    /// Number of refusals since the last log line.
    unlogged: u64,
}

impl RefusalLog {
    /// Counts a refusal. If a log line may be written now, returns the number of refusals that went unlogged since the last one.
    pub(crate) fn record(&self, group: &str, code: i32, now_ms: u64) -> Option<u64> {
        let gap_ms = REFUSAL_LOG_INTERVAL.as_millis() as u64;
        let is_over = |refusals: &RefusalCount| refusals.logged_ms + gap_ms <= now_ms;
        let key = hash_of((group, code));
        let mut groups = self.0.lock();
        if let Some(refusals) = groups.get_mut(&key) {
            if !is_over(refusals) {
                refusals.unlogged += 1;
                return None;
            }
            refusals.logged_ms = now_ms;
            return Some(std::mem::take(&mut refusals.unlogged));
        }
        if groups.len() >= REFUSAL_LOG_ENTRIES_MAX {
            groups.retain(|_, refusals| !is_over(refusals));
        }
        if groups.len() >= REFUSAL_LOG_ENTRIES_MAX {
            return None;
        }
        groups.insert(key, RefusalCount { logged_ms: now_ms, unlogged: 0 });
        Some(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusals_are_logged_once_a_second_for_each_group_and_code() {
        let log = RefusalLog::default();
        let gap = REFUSAL_LOG_INTERVAL.as_millis() as u64;
        assert_eq!(
            (log.record("g", 24, 7), log.record("g", 25, 7), log.record("h", 24, 7)),
            (Some(0), Some(0), Some(0))
        );
        for now_ms in 7..7 + gap {
            assert_eq!(log.record("g", 24, now_ms), None);
        }
        assert_eq!((log.record("g", 24, 7 + gap), log.record("g", 24, 8 + gap)), (Some(gap), None));
    }

    #[test]
    fn refusals_of_groups_over_limit_are_not_logged() {
        let log = RefusalLog::default();
        for n in 0..2 * REFUSAL_LOG_ENTRIES_MAX {
            assert_eq!(log.record(&n.to_string(), 24, 0).is_some(), n < REFUSAL_LOG_ENTRIES_MAX);
        }
        assert_eq!(log.record("another", 24, REFUSAL_LOG_INTERVAL.as_millis() as u64), Some(0));
        assert_eq!(log.0.lock().len(), 1);
    }
}
