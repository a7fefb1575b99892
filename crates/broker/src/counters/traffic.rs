//! Traffic statistics of the broker's queues: the number, size and latency of stored and delivered messages over the last minute,
//! hour and day.
//!
//! Stored messages are counted when they are dispatched to their ConsumeQueues. So every member knows their number, and sends are
//! not slowed down. Messages to consumers are counted by the member that serves them.
//!
//! A *series* holds the running totals of one kind of traffic for one topic or queue, with their history. Time is divided
//! into *ticks* of [`TRAFFIC_TICK`].

use std::collections::VecDeque;
use std::ops::AddAssign;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use raftmq_message::record::store_timestamp_ms;
use raftmq_store::Arrival;
use raftmq_world::Clock;
use raftmq_world::hash::{HashMap, hash_of};

use crate::counters::pullers::{LastPull, Pullers};
use crate::counters::traffic_histograms::TrafficHistograms;

/// The length of a tick, which is the finest time resolution of the statistics.
const TRAFFIC_TICK: Duration = Duration::from_secs(10);
/// The windows for the last minute, hour and day. Each pair is the window's length and the resolution of its history, both
/// in ticks.
const TRAFFIC_WINDOWS: [(u64, u64); 3] = [(6, 1), (360, 60), (8640, 360)];
/// The maximum number of series. A series that has traffic all day takes 2.5 KiB of memory.
const TRAFFIC_SERIES_MAX: usize = 50_000;
/// Once this many series exist, new ones are created only for whole topics, no longer for single queues.
const TRAFFIC_SERIES_WITH_QUEUES_MAX: usize = TRAFFIC_SERIES_MAX / 2;
/// Messages that are older than this when they are dispatched are not counted: they are not current traffic, but reach a
/// member that is catching up.
const COUNTED_MESSAGE_AGE_MAX_MS: u64 = 60_000;
/// From [`TRAFFIC_SERIES_WITH_QUEUES_MAX`] series on, those without traffic for a day are removed at this interval, in ticks.
const IDLE_SERIES_SWEEP_TICKS: u64 = 60;

/// Totals of one kind of traffic.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TrafficCounts {
    /// Number of messages.
    pub messages: u64,
    /// Size of the messages' records, in bytes.
    pub bytes: u64,
    /// Number of stored batches, pulls, or messages sent back.
    pub operations: u64,
    /// Total duration of the operations, in ms.
    pub took_ms: u64,
}

impl AddAssign for TrafficCounts {
    fn add_assign(&mut self, other: Self) {
        self.messages += other.messages;
        self.bytes += other.bytes;
        self.operations += other.operations;
        self.took_ms += other.took_ms;
    }
}

impl TrafficCounts {
    fn difference(&self, before: &Self) -> Self {
        Self {
            messages: self.messages - before.messages,
            bytes: self.bytes - before.bytes,
            operations: self.operations - before.operations,
            took_ms: self.took_ms - before.took_ms,
        }
    }
}

/// Traffic within a time window.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct WindowCounts {
    /// Totals within the window.
    pub counts: TrafficCounts,
    /// Length of the window in seconds. It is shorter than a full minute, hour or day if counting began within the window.
    pub seconds: f64,
}

impl WindowCounts {
    /// Returns the messages per second.
    pub fn messages_per_second(&self) -> f64 {
        self.counts.messages as f64 / self.seconds.max(1.0)
    }
}

/// Traffic of the last minute, the last hour and the last day.
pub type RecentCounts = [WindowCounts; 3];

fn tick_number(passed: Duration) -> u64 {
    passed.as_secs() / TRAFFIC_TICK.as_secs()
}

/// Samples of running totals. A rate is the difference between two of them.
#[derive(Debug, Default)]
pub struct TotalsHistory<T> {
    /// Each sample with its tick, oldest first.
    samples: VecDeque<(u64, T)>,
}

impl<T> TotalsHistory<T> {
    /// Adds the sample of the tick `now`. Each window is a length and a resolution in ticks, and the shortest comes first. Keeps
    /// one sample per step of the resolution for its age, and none that is older than all windows.
    pub fn record(&mut self, now: u64, totals: T, windows: &[(u64, u64)]) {
        self.samples.push_back((now, totals));
        let mut last_slot = None;
        self.samples.retain(|(tick, _)| {
            let span = windows.iter().position(|(span, _)| now.saturating_sub(*tick) <= *span);
            let slot = span.map(|span| (span, tick / windows[span].1));
            slot.is_some() && std::mem::replace(&mut last_slot, slot) != slot
        });
    }

    /// Returns the latest sample with its tick.
    pub fn latest(&self) -> Option<&(u64, T)> {
        self.samples.back()
    }

    /// Returns the first sample at or after the tick `from`.
    pub fn first_from(&self, from: u64) -> Option<&T> {
        self.samples.iter().find(|(tick, _)| *tick >= from).map(|(_, totals)| totals)
    }
}

/// Traffic totals of one topic, queue or consumer group, with their history.
#[derive(Debug, Default)]
struct TrafficSeries {
    /// The tick in which counting began.
    since: u64,
    /// The current totals.
    now: TrafficCounts,
    /// Each tick that had traffic, with the totals at its start, oldest first.
    changes: TotalsHistory<TrafficCounts>,
    /// The names and totals that metrics report. Only the series of whole topics have them.
    reported: Option<Box<TopicTraffic>>,
}

/// The totals of one kind of traffic in one topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicTraffic {
    pub topic: Arc<str>,
    pub kind: TopicTrafficKind,
    pub messages: u64,
    /// Size of the messages' records, in bytes.
    pub bytes: u64,
}

/// A [`TrafficKind`] that owns the name of its consumer group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TopicTrafficKind {
    /// Messages that were stored while this member led, so that the sum over all members counts each message once.
    Put,
    Got(Arc<str>),
    SentBack(Arc<str>),
}

impl TopicTraffic {
    fn new(topic: &str, kind: TrafficKind<'_>) -> Self {
        let kind = match kind {
            TrafficKind::Put => TopicTrafficKind::Put,
            TrafficKind::Got(group) => TopicTrafficKind::Got(group.into()),
            TrafficKind::SentBack(group) => TopicTrafficKind::SentBack(group.into()),
        };
        Self { topic: topic.into(), kind, messages: 0, bytes: 0 }
    }
}

impl TrafficSeries {
    fn new(tick: u64) -> Self {
        Self { since: tick, ..Self::default() }
    }

    fn add(&mut self, tick: u64, counts: TrafficCounts) {
        if self.changes.latest().is_none_or(|(last, _)| *last < tick) {
            self.changes.record(tick, self.now, &TRAFFIC_WINDOWS);
        }
        self.now += counts;
    }

    /// Returns the traffic in each of the `TRAFFIC_WINDOWS`, all of which end at `now`.
    fn window_counts(&self, now: Duration) -> RecentCounts {
        TRAFFIC_WINDOWS.map(|(span, _)| {
            let from = tick_number(now).saturating_sub(span).max(self.since);
            let before = self.changes.first_from(from).unwrap_or(&self.now);
            let seconds = now.as_secs_f64() - (from * TRAFFIC_TICK.as_secs()) as f64;
            WindowCounts { counts: self.now.difference(before), seconds: seconds.max(1.0) }
        })
    }

    /// Returns true if the series had no traffic in the day before the tick `now`.
    fn is_silent(&self, now: u64) -> bool {
        self.changes.latest().is_none_or(|(tick, _)| now.saturating_sub(*tick) > TRAFFIC_WINDOWS[2].0)
    }
}

/// Direction of counted traffic.
#[derive(Clone, Copy, Debug, Hash)]
pub enum TrafficKind<'a> {
    /// Messages stored in a topic.
    Put,
    /// Messages that the named consumer group received.
    Got(&'a str),
    /// Messages that the named consumer group sent back for a retry.
    SentBack(&'a str),
}

#[derive(Debug, Default)]
struct SeriesTable {
    /// Series by the hash of their topic, queue and kind. If two hashes collide, their traffic is counted together.
    series: HashMap<u64, TrafficSeries>,
    all_put: TrafficSeries,
    all_got: TrafficSeries,
    last_sweep: u64,
    /// True if this member led when the latest messages were stored.
    is_leader: bool,
}

/// Counts the traffic of all queues.
pub struct Traffic {
    clock: Arc<dyn Clock>,
    table: Mutex<SeriesTable>,
    pub(crate) pullers: Pullers,
    pub histograms: TrafficHistograms,
}

impl Traffic {
    /// `histogram_topics` are the topics that get histograms of their own.
    pub fn new(clock: Arc<dyn Clock>, histogram_topics: &[String]) -> Self {
        let histograms = TrafficHistograms::new(histogram_topics);
        Self { clock, table: Mutex::default(), pullers: Pullers::default(), histograms }
    }

    pub(crate) fn record_pull(
        &self,
        group: &str,
        topic: &str,
        queue_id: u32,
        connection: u64,
        offset: i64,
        is_per_connection: bool,
    ) {
        let pull = LastPull {
            connection,
            time_ms: self.clock.now_ms(),
            offset,
            lowest_offset: offset,
            fetched_end: offset,
        };
        self.pullers.record(group, topic, queue_id, pull);
        if is_per_connection {
            self.pullers.record_of_connection(group, topic, queue_id, pull);
        }
    }

    /// Returns the pull with which a connection has reached its offset in a queue that takes no sends, if this member knows of one.
    pub fn pull_of_connection(
        &self,
        group: &str,
        topic: &str,
        queue_id: u32,
        connection: u64,
    ) -> Option<LastPull> {
        let of_group =
            || self.pullers.get(group, topic, queue_id).filter(|pull| pull.connection == connection);
        self.pullers.of_connection(group, topic, queue_id, connection).or_else(of_group)
    }

    /// Returns a consumer group's last pull of a queue that this member has served.
    pub fn last_pull(&self, group: &str, topic: &str, queue_id: u32) -> Option<LastPull> {
        self.pullers.get(group, topic, queue_id)
    }

    /// Counts messages that were stored.
    pub fn messages_arrived(&self, arrivals: &[Arrival], is_leader: bool) {
        let tick = tick_number(self.clock.monotonic());
        let now_ms = self.clock.now_ms();
        let mut table = self.table.lock();
        table.is_leader = is_leader;
        for Arrival { topic, queue_id, messages, bytes, store_timestamp_ms, .. } in arrivals {
            let took_ms = now_ms.saturating_sub(*store_timestamp_ms).max(0).unsigned_abs();
            if took_ms > COUNTED_MESSAGE_AGE_MAX_MS {
                continue;
            }
            let counts = TrafficCounts { messages: *messages, bytes: *bytes, operations: 1, took_ms };
            table.add(tick, topic, *queue_id, TrafficKind::Put, counts);
        }
    }

    /// Counts messages of a queue that a consumer group received or sent back.
    pub fn add(&self, topic: &str, queue_id: u32, kind: TrafficKind<'_>, counts: TrafficCounts) {
        self.table.lock().add(tick_number(self.clock.monotonic()), topic, queue_id, kind, counts);
    }

    /// Records the age of the first message in `records`, which a consumer of `topic` is about to get.
    pub(crate) fn record_delivery(&self, topic: &str, records: &[u8]) {
        if let Some(stored_ms) = store_timestamp_ms(records) {
            let age_ms = self.clock.now_ms().saturating_sub(stored_ms).max(0);
            self.histograms.record_delivery(topic, Duration::from_millis(age_ms.unsigned_abs()));
        }
    }

    /// Returns the totals of all topics that have had traffic, in no particular order.
    pub fn by_topic(&self) -> Vec<TopicTraffic> {
        self.table.lock().series.values().filter_map(|series| series.reported.as_deref().cloned()).collect()
    }

    /// Returns the recent counts of stored messages over all topics, and of pulled messages over all consumer groups.
    pub fn totals(&self) -> (RecentCounts, RecentCounts) {
        let now = self.clock.monotonic();
        let table = self.table.lock();
        (table.all_put.window_counts(now), table.all_got.window_counts(now))
    }

    /// Returns the recent traffic of a topic or of one of its queues; `None` if there was none.
    pub fn counts_of(
        &self,
        topic: &str,
        queue_id: Option<u32>,
        kind: TrafficKind<'_>,
    ) -> Option<RecentCounts> {
        let now = self.clock.monotonic();
        let table = self.table.lock();
        let of_topic = hash_of((topic, kind));
        let key = queue_id.map_or(of_topic, |queue_id| key_of_queue(of_topic, queue_id));
        table.series.get(&key).map(|series| series.window_counts(now))
    }

    /// Returns a topic's average number of messages per second over the last minute.
    pub fn messages_per_second(&self, topic: &str, kind: TrafficKind<'_>) -> f64 {
        self.counts_of(topic, None, kind).map_or(0.0, |[minute, ..]| minute.messages_per_second())
    }
}

/// Derives the key of a queue's series from `of_topic`, the key of its topic's series.
fn key_of_queue(of_topic: u64, queue_id: u32) -> u64 {
    hash_of((of_topic, queue_id))
}

impl SeriesTable {
    fn add(&mut self, tick: u64, topic: &str, queue_id: u32, kind: TrafficKind<'_>, counts: TrafficCounts) {
        if self.series.len() + 1 >= TRAFFIC_SERIES_WITH_QUEUES_MAX
            && tick >= self.last_sweep + IDLE_SERIES_SWEEP_TICKS
        {
            self.last_sweep = tick;
            self.series.retain(|_, series| !series.is_silent(tick));
        }
        match kind {
            TrafficKind::Put => self.all_put.add(tick, counts),
            TrafficKind::Got(_) => self.all_got.add(tick, counts),
            TrafficKind::SentBack(_) => {}
        }
        let of_topic = hash_of((topic, kind));
        let is_reported = self.is_leader || !matches!(kind, TrafficKind::Put);
        if let Some(series) = self.series_of(of_topic, tick, TRAFFIC_SERIES_MAX) {
            series.add(tick, counts);
            if is_reported {
                let reported =
                    series.reported.get_or_insert_with(|| Box::new(TopicTraffic::new(topic, kind)));
                reported.messages += counts.messages;
                reported.bytes += counts.bytes;
            }
        }
        if let Some(series) =
            self.series_of(key_of_queue(of_topic, queue_id), tick, TRAFFIC_SERIES_WITH_QUEUES_MAX)
        {
            series.add(tick, counts);
        }
    }

    /// Returns the series with this key. A missing one is created unless there are `max` series already.
    fn series_of(&mut self, key: u64, tick: u64, max: usize) -> Option<&mut TrafficSeries> {
        if self.series.len() < max {
            Some(self.series.entry(key).or_insert_with(|| TrafficSeries::new(tick)))
        } else {
            self.series.get_mut(&key)
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use super::*;

    /// A clock that the test sets, in seconds.
    #[derive(Debug, Default)]
    struct TestClock(AtomicU64);

    impl Clock for TestClock {
        fn now_ms(&self) -> i64 {
            self.monotonic().as_millis() as i64
        }
        fn monotonic(&self) -> Duration {
            Duration::from_secs(self.0.load(Ordering::Relaxed))
        }
    }

    /// Returns the number of messages in each of the `TRAFFIC_WINDOWS`.
    fn message_counts(spans: Option<RecentCounts>) -> Option<[u64; 3]> {
        spans.map(|spans| spans.map(|span| span.counts.messages))
    }

    #[test]
    fn traffic_is_reported_by_minute_hour_and_day() {
        let clock = Arc::new(TestClock::default());
        let traffic = Traffic::new(clock.clone(), &[]);
        let one = TrafficCounts { messages: 1, bytes: 100, operations: 1, took_ms: 2 };
        // One message per second, for two days.
        for second in 0..2 * 86_400 {
            clock.0.store(second, Ordering::Relaxed);
            traffic.add("t", 1, TrafficKind::Got("g"), one);
            if second == 3599 {
                let found = message_counts(traffic.counts_of("t", None, TrafficKind::Got("g"))).unwrap();
                assert_eq!(found, [70, 3600, 3600]);
            }
        }
        let [minute, hour, day] = traffic.counts_of("t", Some(1), TrafficKind::Got("g")).unwrap();
        assert_eq!((minute.counts.messages, minute.counts.bytes, minute.counts.took_ms), (70, 7000, 140));
        let is_about =
            |window: WindowCounts, seconds: f64| (window.counts.messages as f64 / seconds - 1.0).abs() < 0.1;
        assert!(is_about(hour, 3600.0) && is_about(day, 86_400.0), "{hour:?} {day:?}");
        assert!(traffic.table.lock().series.values().all(|series| series.changes.samples.len() < 50));
        assert_eq!(message_counts(traffic.counts_of("t", Some(2), TrafficKind::Got("g"))), None);
        assert_eq!(message_counts(traffic.counts_of("t", None, TrafficKind::Put)), None);
        clock.0.fetch_add(3700, Ordering::Relaxed);
        let [minute, hour, day] =
            message_counts(traffic.counts_of("t", None, TrafficKind::Got("g"))).unwrap();
        assert!(minute == 0 && hour == 0 && day > 70_000, "{minute} {hour} {day}");
    }

    #[test]
    fn only_the_leader_reports_stored_messages() {
        let traffic = Traffic::new(Arc::new(TestClock::default()), &[]);
        let arrival = |queue_id| Arrival {
            topic: "t".into(),
            queue_id,
            messages: 2,
            bytes: 50,
            max_offset: 2,
            tags_code: 0,
            store_timestamp_ms: 0,
        };
        traffic.messages_arrived(&[arrival(0)], false);
        assert_eq!(traffic.by_topic(), []);
        traffic.messages_arrived(&[arrival(0), arrival(1)], true);
        let expected = TopicTraffic { messages: 4, bytes: 100, ..TopicTraffic::new("t", TrafficKind::Put) };
        assert_eq!(traffic.by_topic(), [expected]);
    }

    #[test]
    fn silent_series_make_space_for_new_queues() {
        let clock = Arc::new(TestClock::default());
        let traffic = Traffic::new(clock.clone(), &[]);
        let one = TrafficCounts { messages: 1, ..TrafficCounts::default() };
        for queue in 0..TRAFFIC_SERIES_WITH_QUEUES_MAX as u32 {
            traffic.add("t", queue, TrafficKind::Put, one);
        }
        clock.0.store(2 * 86_400, Ordering::Relaxed);
        traffic.add("u", 0, TrafficKind::Put, one);
        assert_eq!(message_counts(traffic.counts_of("u", Some(0), TrafficKind::Put)), Some([1, 1, 1]));
        assert_eq!(traffic.table.lock().series.len(), 2);
    }

    #[test]
    fn silent_series_make_space_for_new_ones() {
        let clock = Arc::new(TestClock::default());
        let traffic = Traffic::new(clock.clone(), &[]);
        let one = TrafficCounts { messages: 1, ..TrafficCounts::default() };
        for queue in 0..TRAFFIC_SERIES_MAX as u32 {
            traffic.add("t", queue, TrafficKind::Put, one);
        }
        assert_eq!(traffic.table.lock().series.len(), TRAFFIC_SERIES_WITH_QUEUES_MAX);
        for topic in 0..TRAFFIC_SERIES_MAX {
            traffic.add(&format!("{topic}"), 0, TrafficKind::Put, one);
        }
        assert_eq!(traffic.table.lock().series.len(), TRAFFIC_SERIES_MAX);
        traffic.add("u", 0, TrafficKind::Put, one);
        assert_eq!(message_counts(traffic.counts_of("u", None, TrafficKind::Put)), None);
        clock.0.store(2 * 86_400, Ordering::Relaxed);
        traffic.add("u", 0, TrafficKind::Put, one);
        assert_eq!(message_counts(traffic.counts_of("u", None, TrafficKind::Put)), Some([1, 1, 1]));
    }
}
