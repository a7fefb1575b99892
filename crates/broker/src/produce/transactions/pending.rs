//! Half messages without a commit or rollback, according to the half messages and op messages read so far.
//!
//! A *check* asks a producer for the outcome of its transaction. A half message is *reserved* while a log entry that
//! commits, rolls back, discards or checks it is in flight, so that no second entry does so.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use raftmq_world::hash::{HashMap, hash_of};

use crate::metadata::dynamic_config::TransactionSettings;
use crate::produce::group_clock::ClockReading;
use crate::sparse_map::shrink_if_sparse;

/// The wait before a half message's next check. It starts when the message is stored, and again at each check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct CheckDelay {
    /// Store time of the half message or of the op message for its last check.
    since_ms: i64,
    length_ms: u32,
}

impl CheckDelay {
    /// Creates the delay that began when a record with this timestamp was stored.
    pub(super) fn new(since_ms: i64, length: Duration) -> Self {
        Self { since_ms, length_ms: u32::try_from(length.as_millis()).unwrap_or(u32::MAX) }
    }

    /// Returns the monotonic time at which the delay ends. It is not before now, and at most the whole delay from now, as
    /// the clock that produced the store timestamp may have been wrong.
    fn end_time(self, now: &ClockReading) -> Duration {
        let length = Duration::from_millis(self.length_ms.into());
        now.monotonic.saturating_add(length.saturating_sub(now.time.age(self.since_ms)))
    }
}

/// A half message without a commit or rollback.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct PendingHalfMessage {
    /// Physical offset of the half message's record.
    pub(super) physical_offset: u64,
    /// Monotonic time of the next check.
    pub(super) due: Duration,
    check_delay: CheckDelay,
    /// Hash of the topic and the unique key.
    key_hash: u64,
    /// Id of the producer group; [`PendingHalfMessages::group`] looks up its name.
    group: u32,
    /// Number of checks that were sent to a producer.
    pub(super) checks: u32,
    /// How often this member has tried to ask a producer since the last check that was sent.
    unsent_checks: u32,
    /// True while an entry with this half message is in flight.
    pub(super) is_reserved: bool,
}

impl PendingHalfMessage {
    /// Returns the time since which the message waits for its next check.
    pub(super) fn since_ms(&self) -> i64 {
        self.check_delay.since_ms
    }

    /// Returns the number of the next try to ask a producer. It also advances after a try that has reached nobody.
    pub(super) fn next_turn(&self) -> u32 {
        self.checks.wrapping_add(self.unsent_checks).wrapping_add(1)
    }

    /// Returns true if the last try to ask a producer has not been counted.
    pub(super) fn is_being_asked(&self) -> bool {
        self.unsent_checks > 0
    }

    /// Returns true if the transaction is to be discarded instead of checked.
    ///
    /// Age alone is not enough, because the broker group itself may have been down. The tries give producers time to reconnect.
    pub(super) fn is_exhausted(&self, settings: &TransactionSettings, now: &ClockReading) -> bool {
        self.checks >= settings.checks_max
            || self.unsent_checks >= settings.checks_max
                && now.time.age(self.since_ms()) >= settings.unasked_time_max
    }
}

/// Data of a half message that becomes pending.
#[derive(Clone, Copy, Debug)]
pub(super) struct NewHalfMessage<'a> {
    pub(super) physical_offset: u64,
    pub(super) check_delay: CheckDelay,
    pub(super) group: &'a str,
    /// Topic and unique key of the half message.
    pub(super) key: (&'a str, &'a str),
}

/// All pending half messages by their queue offsets. Each takes about 120 bytes.
#[derive(Debug, Default)]
pub(super) struct PendingHalfMessages {
    halves: BTreeMap<u64, PendingHalfMessage>,
    /// Due time and offset of each half message that is not reserved.
    due: BTreeSet<(Duration, u64)>,
    /// Offset of the last half message for each topic and unique key, by a hash of both.
    by_key: HashMap<u64, u64>,
    groups: ProducerGroupNames,
}

/// Interned names of producer groups.
#[derive(Debug, Default)]
struct ProducerGroupNames {
    /// Name and number of pending half messages, indexed by the group's id.
    entries: Vec<(Arc<str>, u64)>,
    numbers: HashMap<Arc<str>, u32>,
    free: Vec<u32>,
}

impl ProducerGroupNames {
    /// Counts one more pending half message for a producer group, and returns the group's id.
    fn add_half_message(&mut self, name: &str) -> u32 {
        let number = match self.numbers.get(name) {
            Some(number) => *number,
            None => {
                let name: Arc<str> = name.into();
                let number = self.free.pop().unwrap_or(self.entries.len() as u32);
                if number as usize == self.entries.len() {
                    self.entries.push((name.clone(), 0));
                }
                self.entries[number as usize] = (name.clone(), 0);
                self.numbers.insert(name, number);
                number
            }
        };
        self.entries[number as usize].1 += 1;
        number
    }

    /// Counts one pending half message less for the group with the id `number`, and frees the id if none is left.
    fn remove_half_message(&mut self, number: u32) {
        let (name, count) = &mut self.entries[number as usize];
        *count -= 1;
        if *count == 0 {
            self.numbers.remove(name);
            self.free.push(number);
        }
    }
}

impl PendingHalfMessages {
    /// Returns the memory in use, in units of one half message; a producer group takes as much as four.
    pub(super) fn memory_units(&self) -> usize {
        self.halves.len() + 4 * self.groups.numbers.len()
    }

    /// Returns the queue offset of the first pending half message.
    pub(super) fn first_queue_offset(&self) -> Option<u64> {
        self.halves.first_key_value().map(|(offset, _)| *offset)
    }

    /// Gives a carried half message the checks that its parcel states.
    pub(super) fn restore_checks(&mut self, offset: u64, checks: u32, delay: CheckDelay, now: &ClockReading) {
        self.record_check(offset, delay, now);
        self.halves.entry(offset).and_modify(|half| half.checks = checks);
    }

    pub(super) fn count(&self) -> usize {
        self.halves.len()
    }

    /// Looks up a half message by its queue offset.
    pub(super) fn get(&self, offset: u64) -> Option<&PendingHalfMessage> {
        self.halves.get(&offset)
    }

    /// Returns the name of a half message's producer group.
    pub(super) fn group(&self, half: &PendingHalfMessage) -> Arc<str> {
        self.groups.entries[half.group as usize].0.clone()
    }

    /// Returns the number of pending half messages that have the same producer group as this one.
    pub(super) fn count_in_group(&self, half: &PendingHalfMessage) -> u64 {
        self.groups.entries[half.group as usize].1
    }

    /// Returns the number of pending half messages by producer group.
    pub(super) fn by_group(&self) -> impl Iterator<Item = (Arc<str>, u64)> {
        self.groups.entries.iter().filter(|(_, count)| *count > 0).cloned()
    }

    /// Returns the half messages from a queue offset on.
    pub(super) fn range_from(&self, offset: u64) -> impl Iterator<Item = (u64, &PendingHalfMessage)> {
        self.halves.range(offset..).map(|(offset, half)| (*offset, half))
    }

    /// Looks up the latest half message by the hash of its topic and unique key, and returns it with its queue offset. Hashes can
    /// collide, so the caller has to compare the topic and key with those in the record.
    pub(super) fn by_key(&self, topic: &str, unique_key: &str) -> Option<(u64, &PendingHalfMessage)> {
        let offset = self.by_key.get(&hash_of((topic, unique_key)))?;
        Some((*offset, self.halves.get(offset)?))
    }

    /// Adds the half message at the queue offset `offset` and schedules its first transaction check.
    pub(super) fn add(&mut self, offset: u64, new: NewHalfMessage<'_>, now: &ClockReading) {
        let NewHalfMessage { physical_offset, check_delay, group, key } = new;
        let due = check_delay.end_time(now);
        let group = self.groups.add_half_message(group);
        let key_hash = hash_of(key);
        let half = PendingHalfMessage {
            physical_offset,
            due,
            check_delay,
            key_hash,
            group,
            checks: 0,
            unsent_checks: 0,
            is_reserved: false,
        };
        self.halves.insert(offset, half);
        self.due.insert((due, offset));
        self.by_key.insert(key_hash, offset);
    }

    /// Removes a half message that was committed, rolled back or discarded. Returns false if it was not
    /// pending.
    pub(super) fn remove(&mut self, offset: u64) -> bool {
        let Some(half) = self.halves.remove(&offset) else { return false };
        self.due.remove(&(half.due, offset));
        self.groups.remove_half_message(half.group);
        if self.by_key.get(&half.key_hash) == Some(&offset) {
            self.by_key.remove(&half.key_hash);
            shrink_if_sparse(&mut self.by_key);
        }
        true
    }

    /// Records a check that an op message lists, ends the half message's reservation and schedules the next check.
    pub(super) fn record_check(&mut self, offset: u64, check_delay: CheckDelay, now: &ClockReading) {
        if let Some(half) = self.halves.get_mut(&offset) {
            self.due.remove(&(half.due, offset));
            (half.check_delay, half.due) = (check_delay, check_delay.end_time(now));
            (half.unsent_checks, half.is_reserved) = (0, false);
            half.checks += 1;
            self.due.insert((half.due, offset));
        }
    }

    /// Notes a try to ask a producer, which is repeated at `retry_at` unless a check is recorded first.
    pub(super) fn begin_check(&mut self, offset: u64, retry_at: Duration) {
        self.postpone_check(offset, retry_at);
        self.halves
            .entry(offset)
            .and_modify(|half| half.unsent_checks = half.unsent_checks.saturating_add(1));
    }

    /// Recomputes all due times from the Raft group's time (computed from the voters' clocks), which this member did not
    /// know before it became the leader.
    pub(super) fn recompute_due_times(&mut self, now: &ClockReading) {
        self.due.clear();
        for (offset, half) in &mut self.halves {
            half.due = half.check_delay.end_time(now);
            if !half.is_reserved {
                self.due.insert((half.due, *offset));
            }
        }
    }

    /// Schedules the check of a half message at `due`, unless it is reserved.
    pub(super) fn postpone_check(&mut self, offset: u64, due: Duration) {
        if let Some(half) = self.halves.get_mut(&offset).filter(|half| !half.is_reserved) {
            self.due.remove(&(half.due, offset));
            half.due = due;
            self.due.insert((due, offset));
        }
    }

    /// Returns up to `max` half messages that are due and not reserved, in the order of their due times.
    pub(super) fn due_for_check(&self, now: Duration, max: usize) -> Vec<(u64, PendingHalfMessage)> {
        let due = self.due.range(..=(now, u64::MAX)).take(max);
        due.filter_map(|(_, offset)| Some((*offset, *self.halves.get(offset)?))).collect()
    }

    /// Returns the earliest due time of all half messages that are not reserved.
    pub(super) fn next_due(&self) -> Option<Duration> {
        self.due.first().map(|(due, _)| *due)
    }

    /// Reserves a half message for an entry. Returns false if it is not pending or already reserved.
    pub(super) fn reserve_half_message(&mut self, offset: u64) -> bool {
        let Some(half) = self.halves.get_mut(&offset).filter(|half| !half.is_reserved) else { return false };
        half.is_reserved = true;
        self.due.remove(&(half.due, offset));
        true
    }

    /// Ends the reservation of a half message whose entry was not stored.
    pub(super) fn release_half_message(&mut self, offset: u64) {
        if let Some(half) = self.halves.get_mut(&offset) {
            half.is_reserved = false;
            self.due.insert((half.due, offset));
        }
    }

    /// Ends all reservations, as no entry is in flight at the start of a term.
    pub(super) fn release_all_half_messages(&mut self) {
        for (offset, half) in self.halves.iter_mut().filter(|(_, half)| half.is_reserved) {
            half.is_reserved = false;
            self.due.insert((half.due, *offset));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    /// A reading of a clock whose wall time equals its monotonic time.
    fn clock_reading_at(now: u64) -> ClockReading {
        ClockReading::at(now as i64, ms(now))
    }

    /// Adds a pending half message whose first check is due at `due` ms.
    fn add(pending: &mut PendingHalfMessages, offset: u64, due: u64, group: &str) {
        let check_delay = CheckDelay::new(0, ms(due));
        pending.add(
            offset,
            NewHalfMessage { physical_offset: due * 10, check_delay, group, key: ("t", "k") },
            &clock_reading_at(0),
        );
    }

    /// Returns the queue offsets of up to 9 half messages whose check is due at `now`, in ms.
    fn due_offsets(pending: &PendingHalfMessages, now: u64) -> Vec<u64> {
        pending.due_for_check(ms(now), 9).into_iter().map(|(offset, _)| offset).collect()
    }

    #[test]
    fn pending_half_messages_are_due_in_order_unless_reserved() {
        let mut pending = PendingHalfMessages::default();
        for (offset, due) in [(0, 30), (1, 10), (2, 20)] {
            add(&mut pending, offset, due, "g");
        }
        assert_eq!(
            (due_offsets(&pending, 9), due_offsets(&pending, 20), pending.next_due()),
            (vec![], vec![1, 2], Some(ms(10)))
        );
        assert!(
            pending.reserve_half_message(1)
                && !pending.reserve_half_message(1)
                && !pending.reserve_half_message(7)
        );
        assert_eq!(due_offsets(&pending, 30), [2, 0]);
        pending.release_half_message(1);
        assert_eq!(due_offsets(&pending, 30), [1, 2, 0]);
        assert!(pending.reserve_half_message(1));
        pending.record_check(1, CheckDelay::new(10, ms(30)), &clock_reading_at(12));
        assert_eq!((due_offsets(&pending, 40), pending.get(1).unwrap().checks), (vec![2, 0, 1], 1));
        assert!(pending.reserve_half_message(2) && pending.remove(2) && !pending.remove(2));
        pending.reserve_half_message(0);
        pending.release_all_half_messages();
        assert_eq!(
            (due_offsets(&pending, 40), pending.first_queue_offset(), pending.memory_units()),
            (vec![0, 1], Some(0), 2 + 4)
        );
    }

    #[test]
    fn unasked_transaction_is_exhausted_only_by_age_and_tries_together() {
        let settings = TransactionSettings { checks_max: 2, unasked_time_max: ms(100), ..Default::default() };
        let is_exhausted = |pending: &PendingHalfMessages, now| {
            pending.get(0).unwrap().is_exhausted(&settings, &clock_reading_at(now))
        };
        let mut pending = PendingHalfMessages::default();
        add(&mut pending, 0, 1, "g");
        pending.begin_check(0, ms(10));
        assert!(!is_exhausted(&pending, 1000));
        (0..5).for_each(|_| pending.begin_check(0, ms(20)));
        assert!(!is_exhausted(&pending, 99) && is_exhausted(&pending, 100));
        pending.record_check(0, CheckDelay::new(90, ms(10)), &clock_reading_at(90));
        assert!(!is_exhausted(&pending, 1000));
        pending.record_check(0, CheckDelay::new(100, ms(10)), &clock_reading_at(100));
        assert!(is_exhausted(&pending, 100));
    }

    #[test]
    fn new_leader_checks_by_the_group_clock() {
        const HOUR_MS: u64 = 3_600_000;
        let mut pending = PendingHalfMessages::default();
        let half = |since: u64| NewHalfMessage {
            physical_offset: 0,
            check_delay: CheckDelay::new(since as i64, ms(60_000)),
            group: "g",
            key: ("t", "k"),
        };
        // As a follower, this member uses its own clock, which is eight hours ahead, so the checks seem to be due at once.
        let own = ClockReading { is_group_time: false, ..ClockReading::at(9 * HOUR_MS as i64, ms(1_000)) };
        pending.add(0, half(HOUR_MS), &own);
        pending.add(1, half(HOUR_MS + 5_000), &own);
        assert_eq!(pending.next_due(), Some(ms(1_000)));
        let now = ClockReading::at(HOUR_MS as i64 + 10_000, ms(11_000));
        pending.reserve_half_message(1);
        pending.recompute_due_times(&now);
        assert_eq!((pending.next_due(), due_offsets(&pending, 60_999)), (Some(ms(61_000)), vec![]));
        pending.release_half_message(1);
        assert_eq!(due_offsets(&pending, 66_000), [0, 1]);
    }

    #[test]
    fn last_half_message_of_a_key_is_found() {
        let mut pending = PendingHalfMessages::default();
        let counts = |pending: &PendingHalfMessages| {
            let mut counts: Vec<_> =
                pending.by_group().map(|(name, count)| format!("{name} {count}")).collect();
            counts.sort_unstable();
            counts
        };
        add(&mut pending, 0, 1, "a");
        add(&mut pending, 1, 2, "b");
        add(&mut pending, 2, 3, "a");
        assert_eq!(pending.by_key("t", "k").map(|(offset, _)| offset), Some(2));
        assert_eq!(pending.by_key("tk", ""), None);
        assert_eq!(counts(&pending), ["a 2", "b 1"]);
        pending.remove(1);
        assert!(pending.by_key("t", "k").is_some());
        pending.remove(2);
        assert!(pending.by_key("t", "k").is_none());
        add(&mut pending, 3, 4, "c");
        assert_eq!(counts(&pending), ["a 1", "c 1"]);
        assert_eq!(&*pending.group(pending.get(3).unwrap()), "c");
    }
}
