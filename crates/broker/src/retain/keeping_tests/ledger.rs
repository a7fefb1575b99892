//! The manual's rules for a single message, as plainly as they can be written.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::subject::SEGMENT_BYTES;
use super::{DEAD_LETTERS, DISPATCHED, PARENT, PLAIN, RETRIES};
use crate::metadata::dynamic_config::RetentionSettings;

#[derive(Clone, Debug)]
pub(super) struct Message {
    pub(super) topic: &'static str,
    pub(super) queue_id: u32,
    pub(super) offset: u64,
    pub(super) position: u64,
    pub(super) stored_ms: i64,
    /// True if its topic could read it after the last scan.
    pub(super) is_in_topic: bool,
    /// The same for its lite topic or light queue.
    pub(super) is_in_child: bool,
    /// True if its segment is archived without an index of children.
    pub(super) lacks_index: bool,
    pub(super) is_consumed: bool,
    pub(super) deleted_ms: Option<i64>,
    /// True if its topic could read it when it was deleted, and no rule has given it up since.
    pub(super) is_rescuable: bool,
}

impl Message {
    fn segment(&self) -> u64 {
        self.position - self.position % SEGMENT_BYTES
    }
}

/// The state of the broker after a scan. Sets of numbers hold the physical offsets of messages.
pub(super) struct Observation {
    pub(super) now_ms: i64,
    pub(super) settings: RetentionSettings,
    pub(super) own_times: BTreeMap<&'static str, Duration>,
    pub(super) log_start: u64,
    pub(super) log_end: u64,
    /// The end of the segments that are archived or given up; `None` without an archive.
    pub(super) archived_end: Option<u64>,
    pub(super) in_topics: BTreeSet<u64>,
    pub(super) in_children: BTreeSet<u64>,
    /// The start of each segment that has an index of children.
    pub(super) indexes: Vec<u64>,
    /// The messages of each other object in the list.
    pub(super) objects: Vec<BTreeSet<u64>>,
}

#[derive(Default)]
pub(super) struct Ledger {
    pub(super) messages: Vec<Message>,
    /// True while the consumer group has offsets in [`PLAIN`].
    has_begun: bool,
    /// True once the consumer group has an offset in a light queue.
    reads_light_queue: bool,
    /// The time at which a topic of each name was last deleted.
    last_deletions: BTreeMap<&'static str, i64>,
    /// The end of the segments that had left the disks at the last scan.
    log_start: u64,
    /// True once a segment has left the disks without being archived, although there is an archive.
    pub(super) has_gaps: bool,
    /// The number of deleted messages that log and archive had after the last scan.
    pub(super) rescuable_count: usize,
    pub(super) object_count: usize,
}

struct Judge<'a> {
    ledger: &'a Ledger,
    seen: &'a Observation,
    settings: &'a RetentionSettings,
}

impl Judge<'_> {
    fn is_young(&self, then_ms: i64, time: Duration) -> bool {
        Duration::from_millis((self.seen.now_ms - then_ms).unsigned_abs()) < time
    }

    fn own_time(&self, topic: &str) -> Option<Duration> {
        self.seen.own_times.get(topic).copied()
    }

    fn is_over(&self, message: &Message, limit: Option<u64>) -> bool {
        limit.is_some_and(|bytes| self.seen.log_end - message.segment() > bytes)
    }

    fn is_unconsumed(&self, message: &Message) -> bool {
        let is_read = match message.topic {
            PLAIN => self.ledger.has_begun,
            DISPATCHED => self.ledger.reads_light_queue,
            other => [RETRIES, DEAD_LETTERS].contains(&other),
        };
        is_read && message.is_in_topic && !message.is_consumed
    }

    /// Returns true if the message's segment has left the disks and no object has the message.
    fn is_given_up(&self, message: &Message) -> bool {
        message.position < self.seen.log_start
            && self.seen.objects.iter().all(|all| !all.contains(&message.position))
    }

    /// Returns the time for which retries are kept beside their topic's time, if there is an archive.
    fn retry_time(&self, message: &Message, is_unconsumed: bool) -> Duration {
        let sources = [RETRIES].into_iter().chain(self.ledger.has_begun.then_some(PLAIN));
        let topics = sources.filter(|_| is_unconsumed).chain([DEAD_LETTERS]);
        let longest = topics.filter_map(|topic| self.own_time(topic)).max();
        longest.filter(|_| message.topic == RETRIES && self.seen.archived_end.is_some()).unwrap_or_default()
    }

    /// Returns true if the broker's own limits keep the message.
    fn is_within_broker_limits(&self, message: &Message, is_unconsumed: bool) -> bool {
        let extra = if is_unconsumed { self.settings.unconsumed } else { Duration::ZERO };
        self.is_young(message.stored_ms, self.settings.time + extra)
            && !self.is_over(message, self.settings.bytes)
    }

    fn must_stay_in_topic(&self, message: &Message) -> bool {
        let is_unconsumed = self.is_unconsumed(message);
        let by_broker = self.is_within_broker_limits(message, is_unconsumed);
        let by_topic =
            self.own_time(message.topic).map_or(by_broker, |time| self.is_young(message.stored_ms, time));
        let is_claimed =
            by_topic || self.is_young(message.stored_ms, self.retry_time(message, is_unconsumed));
        let may_be_given_up = self.settings.deletes_unarchived && message.position >= self.ledger.log_start;
        let needs_log = self.seen.archived_end.is_none() || may_be_given_up && self.is_given_up(message);
        self.settings.is_paused || is_claimed && (by_broker || !needs_log)
    }

    fn must_stay_in_child(&self, message: &Message) -> bool {
        let is_in_reach = !message.lacks_index || self.is_within_broker_limits(message, false);
        self.settings.is_paused || self.must_stay_in_topic(message) && is_in_reach
    }

    fn last_ms_of_segment(&self, message: &Message) -> i64 {
        let earlier = self.ledger.messages.iter().filter(|other| other.segment() <= message.segment());
        earlier.map(|other| other.stored_ms).max().unwrap()
    }

    /// Returns true if the message's segment is beyond the broker's limits, also for any backlog in it.
    fn is_segment_due(&self, message: &Message, may_claim: impl Fn(&Message) -> bool) -> bool {
        let is_waited_for = self.ledger.messages.iter().any(|other| {
            other.segment() <= message.segment() && self.is_unconsumed(other) && may_claim(other)
        });
        let extra = if is_waited_for { self.settings.unconsumed } else { Duration::ZERO };
        !self.is_young(self.last_ms_of_segment(message), self.settings.time + extra)
            || self.is_over(message, self.settings.bytes)
    }

    fn must_leave_disks(&self, message: &Message) -> bool {
        let end = message.segment() + SEGMENT_BYTES;
        let is_due = match self.seen.archived_end {
            Some(archived_end) if end <= archived_end => {
                let is_old = |time| !self.is_young(self.last_ms_of_segment(message), time);
                let is_beyond_local_limits = self.is_over(message, self.settings.local_bytes)
                    || self.settings.local_time.is_some_and(is_old);
                let needs_log =
                    |other: &Message| other.lacks_index && self.seen.in_children.contains(&other.position);
                self.is_segment_due(message, |_| false)
                    || is_beyond_local_limits && !self.ledger.messages.iter().any(needs_log)
            }
            Some(_) if !self.settings.deletes_unarchived => false,
            _ => self.is_segment_due(message, |_| true),
        };
        !self.settings.is_paused && end < self.seen.log_end && is_due
    }

    fn must_leave_topic(&self, message: &Message) -> bool {
        let has_backlog =
            self.ledger.messages.iter().any(|other| other.topic == RETRIES && self.is_unconsumed(other));
        let retry_time = self.retry_time(message, has_backlog);
        let own_time = self.own_time(message.topic);
        let is_due = if message.position >= self.seen.log_start {
            own_time.is_some_and(|time| !self.is_young(message.stored_ms, time.max(retry_time)))
        } else {
            let last_ms = self.last_ms_of_segment(message);
            // The backlog of a light queue may have messages of any topic.
            let by_broker =
                || self.is_segment_due(message, |other| [message.topic, DISPATCHED].contains(&other.topic));
            self.seen.archived_end.is_none()
                || own_time.map_or_else(by_broker, |time| !self.is_young(last_ms, time))
                    && !self.is_young(last_ms, retry_time)
        };
        !self.settings.is_paused && is_due
    }

    fn may_keep_object(&self, message: &Message) -> bool {
        let is_claimed = match message.deleted_ms {
            // A directory does not tell two topics of one name apart, so the last deletion may count.
            Some(_) => self.is_young(self.ledger.last_deletions[message.topic], self.settings.time),
            None => message.position >= self.seen.log_start || !self.must_leave_topic(message),
        };
        self.settings.is_paused || is_claimed
    }

    fn check(&self, message: &Message) {
        let seen = self.seen;
        let is_in_topic = seen.in_topics.contains(&message.position);
        let is_in_child = seen.in_children.contains(&message.position);
        let is_on_disks = message.position >= seen.log_start;
        assert!(message.is_in_topic || !is_in_topic, "{message:?} is back in its topic");
        assert!(message.is_in_child || !is_in_child, "{message:?} is back in its child");
        assert!(
            is_in_topic || !message.is_in_topic || !self.must_stay_in_topic(message),
            "{message:?} is lost"
        );
        assert!(
            is_in_child || !message.is_in_child || !self.must_stay_in_child(message),
            "{message:?} left its child"
        );
        assert!(is_in_topic || !is_in_child, "{message:?} has outlived its topic in a child");
        assert!(!is_in_topic || !self.must_leave_topic(message), "{message:?} is still in its topic");
        assert!(!is_on_disks || !self.must_leave_disks(message), "{message:?} is still on the disks");
        assert!(
            !self.must_be_rescuable(message) || !self.is_given_up(message),
            "{message:?} cannot be rescued"
        );
    }

    fn must_be_rescuable(&self, message: &Message) -> bool {
        let Some(deleted_ms) = message.deleted_ms.filter(|_| message.is_rescuable) else { return false };
        let needs_log = self.seen.archived_end.is_none()
            || self.settings.deletes_unarchived && message.position >= self.ledger.log_start;
        self.is_young(deleted_ms, self.settings.time)
            && (!needs_log || self.is_within_broker_limits(message, false))
    }
}

impl Ledger {
    pub(super) fn consume(&mut self, topic: &str) {
        self.has_begun |= topic == PLAIN;
        self.reads_light_queue |= topic == DISPATCHED;
        self.messages.iter_mut().for_each(|message| message.is_consumed |= message.topic == topic);
    }

    pub(super) fn delete(&mut self, topic: &'static str, now_ms: i64) {
        self.last_deletions.insert(topic, now_ms);
        self.has_begun &= topic != PLAIN;
        for message in self.messages.iter_mut().filter(|one| one.topic == topic && one.deleted_ms.is_none()) {
            message.deleted_ms = Some(now_ms);
            message.is_rescuable = std::mem::take(&mut message.is_in_topic);
            message.is_in_child = false;
        }
    }

    /// Returns the number of deleted messages that have to be rescuable and are stored.
    pub(super) fn claimed_rescue_count(&self) -> usize {
        self.messages
            .iter()
            .filter(|message| message.is_rescuable && message.position < self.log_start)
            .count()
    }

    /// Records that the segments below a physical offset have no index of children.
    pub(super) fn drop_indexes(&mut self, end: u64) {
        self.messages.iter_mut().for_each(|message| message.lacks_index |= message.position < end);
    }

    pub(super) fn count_in_children(&self) -> usize {
        self.messages.iter().filter(|message| message.is_in_child).count()
    }

    pub(super) fn readable_count(&self, topic: &str) -> usize {
        self.messages.iter().filter(|message| message.topic == topic && message.is_in_topic).count()
    }

    /// Checks what a scan has left. Returns the number of messages that a topic or a child has lost by it.
    pub(super) fn judge(&mut self, seen: &Observation) -> u64 {
        let judge = Judge { ledger: self, seen, settings: &seen.settings };
        self.messages.iter().for_each(|message| judge.check(message));
        for object in &seen.objects {
            let messages: Vec<_> =
                self.messages.iter().filter(|one| object.contains(&one.position)).collect();
            assert!(
                messages.iter().any(|one| judge.may_keep_object(one)),
                "an object stays for {messages:?}"
            );
        }
        for start in &seen.indexes {
            let is_needed = |one: &Message| {
                one.segment() == *start
                    && one.deleted_ms.is_none()
                    && [PARENT, DISPATCHED].contains(&one.topic)
                    && judge.may_keep_object(one)
            };
            assert!(
                seen.settings.is_paused || self.messages.iter().any(is_needed),
                "the index of the segment at {start} stays"
            );
        }
        let is_rescuable: Vec<_> = self.messages.iter().map(|one| judge.must_be_rescuable(one)).collect();
        let is_new_gap =
            |one: &Message| one.position >= self.log_start && one.is_in_topic && judge.is_given_up(one);
        let has_new_gap = seen.archived_end.is_some() && self.messages.iter().any(is_new_gap);
        let deleted = self.messages.iter().filter(|one| one.deleted_ms.is_some());
        let is_stored: Vec<_> = self.messages.iter().map(|one| !judge.is_given_up(one)).collect();
        self.rescuable_count = deleted.filter(|one| !judge.is_given_up(one)).count();
        self.has_gaps |= has_new_gap;
        self.object_count = seen.objects.len();
        self.log_start = seen.log_start;
        let mut lost = 0;
        for (at, message) in self.messages.iter_mut().enumerate() {
            let is_in_topic = seen.in_topics.contains(&message.position);
            let is_in_child = seen.in_children.contains(&message.position);
            lost += u64::from(message.is_in_topic && !is_in_topic || message.is_in_child && !is_in_child);
            message.is_in_topic = is_in_topic;
            message.is_in_child = is_in_child;
            message.is_rescuable = is_rescuable[at] && is_stored[at];
        }
        lost
    }
}
