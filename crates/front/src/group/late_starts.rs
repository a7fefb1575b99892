//! [`LateStarts`]: keeps a consumer that starts at the end of a queue from skipping what its consumer group is owed there.
//!
//! The broker cannot tell where a pull consumer wants to start. So it says that the queue has no offset, and leaves the choice to the
//! client. A client that has chosen the end asks for it before it reads the queue, and is told the offset of the first owed message instead.
//! If it has not asked for the offset over the same connection, it is told the real end, and its first pull is sent back.

use std::time::Duration;

use parking_lot::Mutex;
use raftmq_world::RecentMap;
use raftmq_world::hash::hash_of;
use tokio::sync::Notify;
use tokio::time::Instant;

const STARTS_MAX: usize = 65_536;
/// A later query for the end of a queue does not belong to a `seek` any more.
const SEEK_TIME: Duration = Duration::from_secs(5);
/// A later search for a time does not belong to the consumer's start any more.
const START_TIME: Duration = Duration::from_secs(10);
/// A running consumer follows an answer with its next pull within this time.
const NEXT_PULL_TIME: Duration = Duration::from_secs(1);

/// A consumer's first pull of a queue, or its first one since it has asked for the queue's end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FirstPull {
    /// It is at an end which a client was told.
    AtEnd,
    AfterSeek,
}

/// One connection in one queue.
#[derive(Clone, Copy, Hash)]
pub(crate) struct Starter<'a> {
    pub(crate) connection: u64,
    pub(crate) topic: &'a str,
    pub(crate) queue_id: i32,
}

/// One consumer's long poll of one queue.
#[derive(Clone, Copy)]
pub(crate) struct LongPoll {
    reader: u64,
    asked_at: Instant,
}

impl LongPoll {
    pub(crate) fn new(starter: Starter<'_>, group: &str) -> Self {
        Self { reader: hash_of((starter, group)), asked_at: Instant::now() }
    }
}

#[derive(Clone, Copy)]
struct Answer {
    asked_at: Instant,
    at: Instant,
    next_offset: u64,
}

#[derive(Clone)]
pub(crate) struct LateStart {
    pub(crate) group: String,
    pub(crate) offset: u64,
    /// Set if the start is a guess, which the consumer's next search for a time replaces.
    pub(crate) awaits_time_since: Option<Instant>,
}

/// A connection's recent seeks in one queue. Java asks for the queue's start and then for its end before each. These queries name
/// no consumer group, so the next consumer that begins anew claims the seek.
#[derive(Clone, Copy)]
struct Seeks {
    began: Instant,
    last: Instant,
    awaits_end: bool,
    unclaimed: u32,
}

#[derive(Clone, Copy)]
struct WaitingStart {
    /// The time of its first pull after its heartbeat.
    since: Option<Instant>,
    offset: u64,
}

#[derive(Default)]
pub(crate) struct LateStarts {
    /// The connections that have asked for an offset. An entry is `None` if there is no start to take.
    offers: Mutex<RecentMap<u64, Option<LateStart>, STARTS_MAX>>,
    /// The ends of queues that clients were told.
    ends: Mutex<RecentMap<u64, (), STARTS_MAX>>,
    seeks: Mutex<RecentMap<u64, Option<Seeks>, STARTS_MAX>>,
    /// The consumers that have claimed a seek, each with the beginning of its [`Seeks`].
    seekers: Mutex<RecentMap<u64, Instant, STARTS_MAX>>,
    /// The number of times that each connection has asked for the end of a queue.
    queries: Mutex<RecentMap<u64, u32, STARTS_MAX>>,
    /// The consumers that have pulled a queue, each with that number at the time.
    readers: Mutex<RecentMap<u64, u32, STARTS_MAX>>,
    /// The first refused pull of each start that has to wait.
    waiting: Mutex<RecentMap<u64, Option<WaitingStart>, STARTS_MAX>>,
    /// The beginning of the last complete round of `place_keeper.rs`.
    last_round: Mutex<Option<Instant>>,
    pub(crate) round_wanted: Notify,
    pub(crate) start_noted: Notify,
    /// The last answer to each consumer's long polls.
    answers: Mutex<RecentMap<u64, Answer, STARTS_MAX>>,
    /// The times at which connections have left consumer groups.
    departures: Mutex<RecentMap<u64, Instant, STARTS_MAX>>,
    /// The times at which connections were last asked about an unregistered consumer.
    questions: Mutex<RecentMap<u64, Instant, STARTS_MAX>>,
}

impl LateStarts {
    pub(crate) fn offer(&self, starter: Starter<'_>, start: Option<LateStart>) {
        self.offers.lock().insert(hash_of(starter), start);
    }

    /// Returns the start that can take the place of the queue's end in one answer.
    pub(crate) fn take(&self, starter: Starter<'_>) -> Option<LateStart> {
        self.take_if(starter, |_| true)
    }

    /// Returns the start that a search for a time replaces. Any other offer stays.
    pub(crate) fn take_guess(&self, starter: Starter<'_>) -> Option<LateStart> {
        self.take_if(starter, |start| {
            start.awaits_time_since.is_some_and(|since| since.elapsed() <= START_TIME)
        })
    }

    fn take_if(&self, starter: Starter<'_>, is_wanted: fn(&LateStart) -> bool) -> Option<LateStart> {
        let key = hash_of(starter);
        let mut offers = self.offers.lock();
        let start = offers.get(&key)?.clone().filter(is_wanted)?;
        offers.insert(key, None);
        Some(start)
    }

    /// Returns true if the client has had its offer, and so means the end if it pulls there.
    pub(crate) fn has_chosen(&self, starter: Starter<'_>) -> bool {
        self.offers.lock().get(&hash_of(starter)).is_some()
    }

    /// Keeps and returns the end that a consumer has chosen first, because it asks for a newer one after each refusal.
    pub(crate) fn begin_wait(&self, starter: Starter<'_>, group: &str, offset: u64) -> u64 {
        self.note_wait(starter, group, WaitingStart { since: None, offset }).offset
    }

    fn note_wait(&self, starter: Starter<'_>, group: &str, new: WaitingStart) -> WaitingStart {
        let key = hash_of((starter, group));
        let mut waiting = self.waiting.lock();
        let mut first = waiting.get(&key).copied().flatten().unwrap_or(new);
        first.since = first.since.or(new.since);
        waiting.insert(key, Some(first));
        first
    }

    pub(crate) fn is_waiting(&self, starter: Starter<'_>, group: &str) -> bool {
        self.waiting.lock().get(&hash_of((starter, group))).is_some_and(Option::is_some)
    }

    /// Returns the offset with which the wait began.
    pub(crate) fn end_wait(&self, starter: Starter<'_>, group: &str) -> Option<u64> {
        let key = hash_of((starter, group));
        let mut waiting = self.waiting.lock();
        let first = waiting.get(&key).copied()??;
        waiting.insert(key, None);
        Some(first.offset)
    }

    /// Begins a wait, and returns true until the consumer has been asked whether it has restarted.
    pub(crate) fn awaits_round(&self, starter: Starter<'_>, group: &str, offset: u64) -> bool {
        let first = self.note_wait(starter, group, WaitingStart { since: Some(Instant::now()), offset });
        let is_waiting = *self.last_round.lock() <= first.since;
        if is_waiting {
            self.round_wanted.notify_one();
        }
        is_waiting
    }

    pub(super) fn end_round(&self, began: Instant) {
        *self.last_round.lock() = Some(began);
    }

    pub(crate) fn note_seek(&self, starter: Starter<'_>) {
        let last = Instant::now();
        let mut seeks = self.seeks.lock();
        let recent =
            seeks.get(&hash_of(starter)).copied().flatten().filter(|seeks| last - seeks.last <= SEEK_TIME);
        let known = recent.unwrap_or(Seeks { began: last, last, awaits_end: true, unclaimed: 0 });
        seeks.insert(hash_of(starter), Some(Seeks { last, awaits_end: true, ..known }));
    }

    fn claim_seek(&self, starter: Starter<'_>, group: &str) {
        let mut seeks = self.seeks.lock();
        if let Some(known) =
            seeks.get(&hash_of(starter)).copied().flatten().filter(|known| known.unclaimed > 0)
        {
            seeks.insert(hash_of(starter), Some(Seeks { unclaimed: known.unclaimed - 1, ..known }));
            self.seekers.lock().insert(hash_of((starter, group)), known.began);
        }
    }

    pub(crate) fn has_sought(&self, starter: Starter<'_>, group: &str) -> bool {
        let seeks = self.seeks.lock().get(&hash_of(starter)).copied().flatten();
        seeks.is_some_and(|seeks| self.seekers.lock().get(&hash_of((starter, group))) == Some(&seeks.began))
    }

    /// Returns true if some client was told this offset as the queue's end.
    pub(super) fn is_told_end(&self, starter: Starter<'_>, offset: u64) -> bool {
        self.ends.lock().get(&hash_of((starter.topic, starter.queue_id, offset))).is_some()
    }

    pub(crate) fn note_end(&self, starter: Starter<'_>, end: u64) {
        self.ends.lock().insert(hash_of((starter.topic, starter.queue_id, end)), ());
        let count = self.end_queries(starter).saturating_add(1);
        self.queries.lock().insert(hash_of(starter), count);
        let mut seeks = self.seeks.lock();
        if let Some(known) = seeks.get(&hash_of(starter)).copied().flatten() {
            let unclaimed = known.unclaimed.saturating_add(known.awaits_end.into());
            let is_recent = known.last.elapsed() <= SEEK_TIME;
            seeks.insert(
                hash_of(starter),
                is_recent.then_some(Seeks { awaits_end: false, unclaimed, ..known }),
            );
        }
    }

    pub(crate) fn end_queries(&self, starter: Starter<'_>) -> u32 {
        self.queries.lock().get(&hash_of(starter)).copied().unwrap_or(0)
    }

    /// Notes any pull but a first one at the end, which may have to wait.
    pub(crate) fn first_pull(&self, starter: Starter<'_>, group: &str, offset: u64) -> Option<FirstPull> {
        let queries = self.end_queries(starter);
        if self.readers.lock().get(&hash_of((starter, group))) >= Some(&queries) {
            return None;
        }
        if self.reads_on(starter, group, offset) {
            self.note_pull(starter, group);
            return None;
        }
        self.claim_seek(starter, group);
        if self.is_told_end(starter, offset) {
            return Some(FirstPull::AtEnd);
        }
        self.note_pull(starter, group);
        self.end_wait(starter, group);
        self.has_sought(starter, group).then_some(FirstPull::AfterSeek)
    }

    /// Returns true if a pull only follows the last answer. The end was then asked for by the application, or by another
    /// consumer on the same connection.
    fn reads_on(&self, starter: Starter<'_>, group: &str, offset: u64) -> bool {
        self.answers.lock().get(&hash_of((starter, group))).is_some_and(|answer| {
            answer.next_offset == offset
                && answer.at.elapsed() < NEXT_PULL_TIME
                && !self.has_left_since(starter.connection, group, answer.asked_at)
        })
    }

    pub(crate) fn note_answer(&self, LongPoll { reader, asked_at }: LongPoll, next_offset: u64) {
        self.answers.lock().insert(reader, Answer { asked_at, at: Instant::now(), next_offset });
    }

    pub(super) fn note_departure(&self, connection: u64, group: &str) {
        self.departures.lock().insert(hash_of((connection, group)), Instant::now());
    }

    pub(crate) fn has_left_since(&self, connection: u64, group: &str, time: Instant) -> bool {
        self.departures.lock().get(&hash_of((connection, group))) >= Some(&time)
    }

    pub(super) fn was_questioned(&self, connection: u64, group: &str) -> bool {
        self.questions.lock().get(&hash_of((connection, group))).is_some()
    }

    /// Returns false if the same consumer has just been asked because of another queue.
    pub(crate) fn begin_question(&self, connection: u64, group: &str) -> bool {
        let key = hash_of((connection, group));
        let mut questions = self.questions.lock();
        let is_due = questions.get(&key).is_none_or(|last| {
            last.elapsed() >= NEXT_PULL_TIME || self.has_left_since(connection, group, *last)
        });
        if is_due {
            questions.insert(key, Instant::now());
        }
        is_due
    }

    pub(crate) fn note_pull(&self, starter: Starter<'_>, group: &str) {
        let queries = self.end_queries(starter);
        self.readers.lock().insert(hash_of((starter, group)), queries);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn query_for_the_end_restarts_only_a_consumer_that_has_paused_or_left() {
        let starts = LateStarts::default();
        let starter = Starter { connection: 1, topic: "T", queue_id: 0 };
        for (seconds, leaves, expected) in
            [(0, false, None), (2, false, Some(FirstPull::AtEnd)), (0, true, Some(FirstPull::AtEnd))]
        {
            let poll = LongPoll::new(starter, "G");
            if leaves {
                starts.note_departure(1, "G");
            }
            starts.note_end(starter, 5);
            starts.note_answer(poll, 5);
            tokio::time::advance(Duration::from_secs(seconds)).await;
            assert_eq!(starts.first_pull(starter, "G", 5), expected);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn late_search_for_a_time_is_no_start() {
        let starts = LateStarts::default();
        let starter = Starter { connection: 1, topic: "T", queue_id: 0 };
        for (pause, is_start) in [(START_TIME / 2, true), (START_TIME * 2, false)] {
            let guess = LateStart { group: "G".into(), offset: 4, awaits_time_since: Some(Instant::now()) };
            starts.offer(starter, Some(guess));
            tokio::time::advance(pause).await;
            assert_eq!(starts.take_guess(starter).is_some(), is_start);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn seek_covers_only_one_consumer_and_the_queries_that_follow_it_at_once() {
        let starts = LateStarts::default();
        let starter = Starter { connection: 1, topic: "T", queue_id: 0 };
        starts.note_seek(starter);
        starts.note_end(starter, 5);
        tokio::time::advance(SEEK_TIME * 2).await;
        for (group, has_sought) in [("G", true), ("neighbour", false), ("G", true)] {
            starts.first_pull(starter, group, 5);
            assert_eq!(starts.has_sought(starter, group), has_sought);
        }
        starts.note_end(starter, 9);
        assert!(!starts.has_sought(starter, "G"));
    }
}
