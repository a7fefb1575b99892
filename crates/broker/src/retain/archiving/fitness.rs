//! Decides whether a member's access to the archive makes it fit to lead. It makes no request itself.
//!
//! A leader gives way only to a member that has passed the check which the leader has failed, so an outage
//! of the whole store moves nothing. Uploads can also fail although the check passes, as with a quota that
//! only large files exceed. A member with that fault is passed over for a long time, so each member gets one
//! try instead of taking turns.

use std::time::Duration;

use raftmq_archive::Access;

/// A leader keeps its place until a fault has lasted this long.
const PATIENCE: Duration = Duration::from_secs(15);
/// A member whose uploads have failed for a reason that no check shows is unfit for this long afterwards.
const UPLOAD_FAULT_MEMORY: Duration = Duration::from_secs(3600);
/// A member has to write in this many checks in a row before it can succeed a leader. After an outage of the
/// whole store, the leader has noticed the end by then.
const WRITING_CHECKS_MIN: u32 = 2;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CheckOutcome {
    Failed,
    /// The check has passed without trying to write.
    Read,
    Wrote,
}

/// The times of the first and the last upload in a series of failures.
#[derive(Clone, Copy)]
struct FailedUploads {
    first: Duration,
    last: Duration,
}

/// All times are those of the monotonic clock.
#[derive(Default)]
pub(super) struct Fitness {
    checks_fail_since: Option<Duration>,
    writing_checks: u32,
    /// Only the uploads that have failed while the checks passed are recorded here.
    failed_uploads: Option<FailedUploads>,
}

impl Fitness {
    pub(super) fn record_check(&mut self, now: Duration, outcome: CheckOutcome) {
        let has_written = outcome == CheckOutcome::Wrote;
        self.writing_checks = if has_written { self.writing_checks.saturating_add(1) } else { 0 };
        if outcome == CheckOutcome::Failed {
            self.checks_fail_since.get_or_insert(now);
            self.failed_uploads = None;
        } else {
            self.checks_fail_since = None;
        }
    }

    pub(super) fn record_upload(&mut self) {
        self.failed_uploads = None;
    }

    pub(super) fn record_failed_upload(&mut self, now: Duration) {
        if self.checks_fail_since.is_none() {
            let first = self.remembered_failures(now).map_or(now, |failures| failures.first);
            self.failed_uploads = Some(FailedUploads { first, last: now });
        }
    }

    fn remembered_failures(&self, now: Duration) -> Option<FailedUploads> {
        self.failed_uploads.filter(|failures| now < failures.last + UPLOAD_FAULT_MEMORY)
    }

    /// Returns true if a fault has lasted so long that another member should lead.
    pub(super) fn is_unfit(&self, now: Duration) -> bool {
        self.checks_fail_since.is_some_and(|since| since + PATIENCE <= now)
            || self
                .remembered_failures(now)
                .is_some_and(|failures| failures.first + PATIENCE <= failures.last)
    }

    pub(super) fn access(&self, now: Duration) -> Access {
        if self.checks_fail_since.is_some() || self.is_unfit(now) {
            Access::Failing
        } else if self.writing_checks >= WRITING_CHECKS_MIN {
            Access::Writes
        } else {
            Access::Reads
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn second(number: u64) -> Duration {
        Duration::from_secs(number)
    }

    #[test]
    fn member_is_unfit_only_while_a_lasting_fault_goes_on() {
        let mut fitness = Fitness::default();
        fitness.record_failed_upload(second(0));
        for now in (1..=20).map(second) {
            fitness.record_check(now, CheckOutcome::Failed);
            fitness.record_failed_upload(now);
            assert_eq!(fitness.access(now), Access::Failing);
            assert_eq!(fitness.is_unfit(now), now >= second(1) + PATIENCE);
        }
        for (now, access) in [(second(21), Access::Reads), (second(31), Access::Writes)] {
            fitness.record_check(now, CheckOutcome::Wrote);
            assert_eq!(fitness.access(now), access);
        }
        fitness.record_check(second(41), CheckOutcome::Read);
        assert_eq!(fitness.access(second(41)), Access::Reads);
    }

    #[test]
    fn member_whose_uploads_fail_despite_its_checks_gets_no_second_turn_soon() {
        let mut fitness = Fitness::default();
        fitness.record_failed_upload(second(0));
        assert!(!fitness.is_unfit(second(100)), "one failure is no lasting fault");
        fitness.record_failed_upload(PATIENCE);
        for now in [second(20), second(30), UPLOAD_FAULT_MEMORY] {
            fitness.record_check(now, CheckOutcome::Wrote);
            assert_eq!(fitness.access(now), Access::Failing);
        }
        assert_eq!(fitness.access(PATIENCE + UPLOAD_FAULT_MEMORY), Access::Writes);
        fitness.record_upload();
        assert!(!fitness.is_unfit(second(30)));
    }
}
