//! The state of one message for one consumer group.

use std::ops::RangeInclusive;

/// The broker's time of an event and that of its client differ by less than this.
pub(super) const EARLY_MS: i64 = 700;
/// The broker acts at most this long after a deadline.
pub(super) const LATE_MS: i64 = 2500;
/// The upper bound of a number that the model does not know.
pub(super) const UNBOUNDED: u64 = 1 << 32;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum State {
    /// The message is not in its queue yet.
    #[default]
    NotDue,
    Ready,
    InFlight(Lease),
    Retry {
        due_ms: i64,
    },
    Consumed,
    Dead,
    FilteredOut,
    Skipped,
    Expired,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Lease {
    pub(super) batch: usize,
    pub(super) received_ms: i64,
    /// The lease ends between these two times.
    pub(super) earliest_end_ms: i64,
    pub(super) latest_end_ms: i64,
    /// The consumer with which the lease ends.
    pub(super) owner: Option<usize>,
    /// The time from which every leader knows that the batch has reached its push consumer.
    pub(super) proven_ms: i64,
    pub(super) is_orderly: bool,
}

/// Where the documentation allows several outcomes, the flags say so.
#[derive(Clone, Debug, Default)]
pub(super) struct Debt {
    pub(super) state: State,
    /// True if the group is owed a copy for a retry, and no longer the message in its queue.
    pub(super) is_copy: bool,
    /// True if the message need not come, as when a filter may have passed over it.
    pub(super) is_optional: bool,
    /// True if the message may be owed twice, as after a reset behind a waiting retry. It must still come.
    pub(super) may_repeat: bool,
    /// The broker charges at most `deliveries` attempts, and at least `failures`.
    pub(super) deliveries: u64,
    pub(super) failures: u64,
    /// True if the message may have used up its attempts.
    pub(super) may_die: bool,
    /// True if it has, so that it must not come again.
    pub(super) must_die: bool,
    /// True if the message may have become a dead letter just before an operator replaced its debt.
    pub(super) may_have_died: bool,
    /// True if the lag has had to include the message, so that its expiry has to be reported.
    pub(super) was_counted: bool,
}

impl Debt {
    pub(super) fn lease(&self) -> Option<Lease> {
        if let State::InFlight(lease) = self.state { Some(lease) } else { None }
    }

    pub(super) fn is_open(&self) -> bool {
        matches!(self.state, State::Ready | State::InFlight(_) | State::Retry { .. })
    }

    pub(super) fn is_owed(&self) -> bool {
        self.is_open() && !self.is_optional
    }

    pub(super) fn is_exact(&self) -> bool {
        !self.is_optional && !self.may_repeat
    }

    pub(super) fn is_surely_leased(&self, now_ms: i64) -> bool {
        self.is_exact() && self.lease().is_some_and(|lease| now_ms < lease.earliest_end_ms)
    }

    pub(super) fn may_have_copy(&self, now_ms: i64) -> bool {
        let may_have_moved = |lease: Lease| !lease.is_orderly && lease.earliest_end_ms <= now_ms;
        self.may_repeat || (self.is_open() && self.is_copy) || self.lease().is_some_and(may_have_moved)
    }

    pub(super) fn may_be_delivered(&self, now_ms: i64) -> bool {
        match self.state {
            _ if self.may_repeat => true,
            _ if self.must_die => false,
            State::Ready => true,
            State::InFlight(lease) => lease.earliest_end_ms <= now_ms,
            State::Retry { due_ms } => due_ms - EARLY_MS <= now_ms,
            _ => false,
        }
    }

    /// Forgets the attempts and all doubts.
    pub(super) fn replace(&mut self, state: State) {
        let may_have_died = self.may_have_died || self.may_repeat || (self.may_die && self.is_open());
        *self = Self { state, may_have_died, ..Self::default() };
    }

    pub(super) fn charge(&mut self, deliveries: u64, failures: u64, max_retries: u64) {
        self.deliveries += deliveries;
        self.failures += failures;
        self.may_die |= self.deliveries > max_retries;
        self.must_die = failures > 0 && self.failures > max_retries;
    }

    /// Lets the lease end at any time from `earliest_ms` on, and by `latest_ms`.
    pub(super) fn shorten_lease(&mut self, earliest_ms: i64, latest_ms: i64) {
        if let State::InFlight(lease) = &mut self.state {
            lease.earliest_end_ms = lease.earliest_end_ms.min(earliest_ms);
            lease.latest_end_ms = lease.latest_end_ms.min(latest_ms);
        }
    }

    /// Returns how often a list may have this message, if `is_listed` says whether its state belongs there.
    pub(super) fn entries(&self, is_listed: bool) -> RangeInclusive<u64> {
        let most = if self.may_repeat { UNBOUNDED } else { is_listed.into() };
        (is_listed && self.is_exact()).into()..=most
    }

    /// Returns the message's part of the lag.
    pub(super) fn lag(&self, now_ms: i64) -> RangeInclusive<u64> {
        let due_ms = if let State::Retry { due_ms } = self.state { due_ms } else { 0 };
        let least = self.is_open() && self.is_exact() && due_ms + LATE_MS <= now_ms;
        least.into()..=*self.entries(self.is_open() && due_ms - EARLY_MS <= now_ms).end()
    }
}
