//! Decides how long sends wait for others that could share their entry.
//!
//! An entry costs the group as much CPU time as dozens of messages, mostly for thread switches and syncs. So
//! under load, a small one waits while another is in flight. After an entry with several sends it also waits
//! for most of their senders, which usually send again at once.

use std::time::Duration;

use tokio::time::Instant;

/// No send waits longer than this for others, apart from the timer's rounding to the next ms.
const GATHER_TIME: Duration = Duration::from_millis(2);
/// An entry with this many sends or bytes waits for nothing, as they cost more than the entry itself.
const GATHERED_SENDS: usize = 256;
const GATHERED_BYTES: usize = 384 << 10;
/// This part of the answered senders is awaited. The slowest would delay all others.
const AWAITED_PERCENT: usize = 75;
/// Fewer senders than this never wait for each other, so that a light load keeps its latency.
const SENDERS_MIN: usize = 6;
/// After a send has waited in vain, the senders of this many entries are not awaited.
const UNAWAITED_ENTRIES: u8 = 8;

/// The sends that have arrived since the last entry, and those that are expected.
#[derive(Default)]
pub(super) struct Gathering {
    first_at: Option<Instant>,
    sends: usize,
    bytes: usize,
    /// The value that `sends` is expected to reach, and the time by which it is.
    awaited: Option<(usize, Instant)>,
    unawaited_entries: u8,
    sends_of_last_entry: usize,
}

impl Gathering {
    pub(super) fn add(&mut self, sends: usize, bytes: usize, now: Instant) {
        self.first_at.get_or_insert(now);
        self.sends += sends;
        self.bytes += bytes;
    }

    pub(super) fn record_answers(&mut self, sends: usize, now: Instant) {
        let more = sends * AWAITED_PERCENT / 100;
        let is_awaited = sends >= SENDERS_MIN && self.unawaited_entries == 0;
        self.unawaited_entries = self.unawaited_entries.saturating_sub((sends >= SENDERS_MIN).into());
        self.awaited = is_awaited.then_some((self.sends + more, now + GATHER_TIME));
    }

    /// Begins anew, as all sends have gone into entries.
    pub(super) fn finish(&mut self) {
        let has_waited =
            self.first_at.zip(self.awaited).is_some_and(|(first_at, (_, until))| first_at < until);
        let is_in_vain = has_waited && self.sends == 1;
        let unawaited_entries = if is_in_vain { UNAWAITED_ENTRIES } else { self.unawaited_entries };
        *self = Self { unawaited_entries, sends_of_last_entry: self.sends, ..Self::default() };
    }

    /// Returns the time until which the next entry waits; `None` if it has no reason to.
    pub(super) fn waits_until(&self, entries_in_flight: usize) -> Option<Instant> {
        let latest = self.first_at? + GATHER_TIME;
        let senders = self.sends + self.sends_of_last_entry + entries_in_flight.saturating_sub(1);
        if self.sends >= GATHERED_SENDS || self.bytes >= GATHERED_BYTES {
            None
        } else if entries_in_flight > 0 && senders >= SENDERS_MIN {
            Some(latest)
        } else {
            self.awaited.filter(|(sends, _)| self.sends < *sends).map(|(_, until)| until.min(latest))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after_answers(answered: usize, sends: usize, now: Instant) -> Gathering {
        let mut gathering = Gathering::default();
        gathering.record_answers(answered, now);
        gathering.add(sends, 100, now);
        gathering
    }

    #[test]
    fn only_six_senders_or_more_wait_for_an_entry_in_flight() {
        let now = Instant::now();
        for others in 0..6 {
            let mut gathering = after_answers(others, others, now);
            assert_eq!(gathering.waits_until(0), None);
            gathering.finish();
            gathering.add(1, 100, now);
            assert_eq!(gathering.waits_until(1), (others == 5).then_some(now + GATHER_TIME));
        }
    }

    #[test]
    fn entry_waits_until_most_answered_senders_are_back() {
        let now = Instant::now();
        assert_eq!(after_answers(64, 47, now).waits_until(0), Some(now + GATHER_TIME));
        assert_eq!(after_answers(64, 48, now).waits_until(0), None);
    }

    #[test]
    fn later_sends_and_answers_do_not_extend_a_wait() {
        let now = Instant::now();
        let mut gathering = after_answers(64, 1, now);
        gathering.add(1, 100, now + GATHER_TIME / 2);
        gathering.record_answers(64, now + GATHER_TIME / 2);
        assert_eq!(gathering.waits_until(0), Some(now + GATHER_TIME));
    }

    #[test]
    fn single_send_after_each_burst_rarely_waits() {
        let now = Instant::now();
        let mut gathering = Gathering::default();
        let waits = (0..90).filter(|_| {
            gathering.record_answers(8, now);
            gathering.add(1, 100, now);
            let waits = gathering.waits_until(0).is_some();
            gathering.finish();
            waits
        });
        assert_eq!(waits.count(), 10);
    }

    #[test]
    fn large_entry_waits_for_nothing() {
        let now = Instant::now();
        for (sends, bytes) in [(GATHERED_SENDS, 0), (0, GATHERED_BYTES)] {
            let mut gathering = after_answers(10_000, 1, now);
            gathering.add(sends, bytes, now);
            assert_eq!(gathering.waits_until(6), None);
        }
    }
}
