//! Counters of messages and requests: totals, and rates over the last 10 s, 1 min and 10 min. As in RocketMQ, "put" refers to
//! sends and "get" to pulls.

use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use raftmq_broker::counters::traffic::TotalsHistory;
use raftmq_world::Histogram;
use serde::Serialize;

use crate::reply::{HandlerResult, Refusal, RefusalReason};

/// Interval between two samples of the totals.
pub(crate) const SAMPLE_SECONDS: usize = 10;
/// Time spans of the reported rates, in samples.
const RATE_SPANS_IN_SAMPLES: [u64; 3] = [1, 6, 60];

/// Totals since the broker started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct TrafficTotals {
    /// Messages that were stored.
    pub(crate) put_messages: u64,
    /// Bytes of the stored messages.
    pub(crate) put_bytes: u64,
    /// Sends that were refused or have failed.
    pub(crate) put_failed: u64,
    /// Retried sends that were answered with the position of the stored message, and not stored again.
    #[serde(rename = "put_again")]
    pub duplicates_skipped: u64,
    /// Sends that were identical to a stored message, but were stored anyway because they were not retries.
    #[serde(rename = "put_alike")]
    pub(crate) duplicates_stored: u64,
    /// Messages that were sent to consumers.
    pub(crate) get_messages: u64,
    /// Bytes of the messages that were sent to consumers.
    pub(crate) get_bytes: u64,
    /// Pulls that returned messages.
    pub(crate) get_found: u64,
    /// Pulls that returned no messages.
    pub(crate) get_missed: u64,
}

/// Upper bounds of the buckets in the send latency histogram, in ms. They are the same as in RocketMQ.
const PUT_TIME_STEPS_MS: [u64; 12] = [0, 10, 50, 100, 200, 500, 1000, 2000, 3000, 4000, 5000, 10_000];

/// Histogram of send latencies: one bucket for each bound in [`PUT_TIME_STEPS_MS`], and a last one for slower sends.
type PutCounts = [u64; PUT_TIME_STEPS_MS.len() + 1];

/// Latencies of sends, measured until they were answered.
#[derive(Clone, Debug, Default)]
pub(crate) struct PutTimes {
    counts: PutCounts,
    /// Longest latency since the broker started, in ms.
    pub(crate) longest_ms: u64,
}

impl PutTimes {
    /// Returns the latency in ms that the fraction `part` of all sends did not exceed, rounded up to its bucket's upper bound.
    pub(crate) fn percentile_ms(&self, part: f64) -> u64 {
        let target_count = self.counts.iter().sum::<u64>() as f64 * part;
        let mut count = 0.0;
        let steps = PUT_TIME_STEPS_MS.iter().copied().chain([u64::MAX]);
        let step = steps.zip(self.counts).find(|(_, of_step)| {
            count += *of_step as f64;
            count >= target_count
        });
        step.map_or(0, |(ms, _)| ms.min(self.longest_ms))
    }

    /// Formats the latency histogram as RocketMQ does.
    pub(crate) fn format_latency_classes(&self) -> String {
        const LATENCY_CLASS_NAMES: [&str; PUT_TIME_STEPS_MS.len() + 1] = [
            "<=0ms",
            "0~10ms",
            "10~50ms",
            "50~100ms",
            "100~200ms",
            "200~500ms",
            "500ms~1s",
            "1~2s",
            "2~3s",
            "3~4s",
            "4~5s",
            "5~10s",
            "10s~",
        ];
        LATENCY_CLASS_NAMES
            .iter()
            .zip(self.counts)
            .map(|(name, count)| format!("[{name}]:{count} "))
            .collect()
    }
}

/// Counters and current state of a broker.
#[derive(Clone, Debug, Default, Serialize)]
pub struct BrokerStats {
    /// Totals since the broker started.
    pub totals: TrafficTotals,
    /// Stored messages per second, over the last 10 s, 1 min and 10 min.
    pub put_tps: [f64; 3],
    /// Messages per second that were sent to consumers, over the last 10 s, 1 min and 10 min.
    pub get_tps: [f64; 3],
    /// Number of client connections.
    pub connections: usize,
    /// Number of pulls that are held for long polling.
    pub held_pulls: usize,
    /// Bytes of messages and requests that are not answered yet.
    pub bytes_in_flight: usize,
    /// Why sends are being refused, if the disk is full now or the broker was overloaded within the last 10 s.
    pub busy: Option<String>,
    /// Number of consumer groups with members.
    pub consumer_groups: usize,
    /// Number of producer groups with members.
    pub producer_groups: usize,
}

const DAY_MS: i64 = 86_400_000;

/// Totals at the starts of today and yesterday, in local time.
#[derive(Debug, Default)]
struct DailyTotals {
    /// The current day, in days since the Unix epoch; `None` before the first sample.
    day: Option<i64>,
    /// Totals at the start of this day, and of the day before.
    day_start_totals: [TrafficTotals; 2],
}

impl DailyTotals {
    /// Saves `totals` as the start of `day` (in days since the Unix epoch) if that day is later than the current one.
    fn update(&mut self, day: i64, totals: TrafficTotals) {
        match self.day {
            Some(before) if day == before + 1 => self.day_start_totals = [totals, self.day_start_totals[0]],
            Some(before) if day > before => self.day_start_totals = [totals; 2],
            _ => {}
        }
        self.day = Some(self.day.map_or(day, |before| before.max(day)));
    }
}

/// The send latency histogram as it was at the start of the current minute and of the previous one.
#[derive(Debug, Default)]
struct MinuteCounts {
    /// Number of samples that were taken.
    samples: u64,
    /// Counts at the start of this minute, and of the minute before.
    minute_start_counts: [PutCounts; 2],
}

impl MinuteCounts {
    /// Counts a sample, and saves `counts` if this sample begins a new minute.
    fn update(&mut self, counts: PutCounts) {
        if self.samples.is_multiple_of(RATE_SPANS_IN_SAMPLES[1]) {
            self.minute_start_counts = [counts, self.minute_start_counts[0]];
        }
        self.samples += 1;
    }
}

/// All counters of a broker. Sends and pulls update them once per batch.
#[derive(Debug, Default)]
pub(crate) struct Stats {
    put_messages: AtomicU64,
    put_bytes: AtomicU64,
    put_failed: AtomicU64,
    duplicates_skipped: AtomicU64,
    duplicates_stored: AtomicU64,
    get_messages: AtomicU64,
    get_bytes: AtomicU64,
    get_found: AtomicU64,
    get_missed: AtomicU64,
    put_times: [AtomicU64; PUT_TIME_STEPS_MS.len() + 1],
    put_longest_ms: AtomicU64,
    get_longest_ms: AtomicU64,
    /// The times from the submission of sends to the log until their acknowledgement.
    pub(crate) send_times: Histogram,
    /// The times from forwarding a request to the leader until its answer.
    pub(crate) forward_times: Histogram,
    /// The numbers of refused requests by reason: at index 1 those of sends, and at index 0 those of all other requests.
    refusals: [[AtomicU64; RefusalReason::LABELS.len()]; 2],
    /// The sampled totals of the last 10 min. Each sample is one tick.
    samples: Mutex<TotalsHistory<TrafficTotals>>,
    daily_totals: Mutex<DailyTotals>,
    minute_counts: Mutex<MinuteCounts>,
}

impl Stats {
    /// Adds stored messages to the totals. As in RocketMQ's statistics, a "put" is a send and a "get" is a pull.
    pub(crate) fn count_put(&self, messages: u64, bytes: u64) {
        self.put_messages.fetch_add(messages, Ordering::Relaxed);
        self.put_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Records a latency of `ms` milliseconds for each of `sends` sends.
    pub(crate) fn record_put_time(&self, sends: u64, ms: u64) {
        let step = PUT_TIME_STEPS_MS.iter().position(|step| ms <= *step).unwrap_or(PUT_TIME_STEPS_MS.len());
        self.put_times[step].fetch_add(sends, Ordering::Relaxed);
        self.put_longest_ms.fetch_max(ms, Ordering::Relaxed);
    }

    /// Returns the latencies of sends that were answered in the current minute. RocketMQ counts by the minute too, and
    /// its exporter drops a broker's metrics if a count does not fit into 31 bits.
    pub(crate) fn put_times(&self) -> PutTimes {
        self.put_times_since(0)
    }

    /// Returns the latencies of sends answered in the current or the previous minute. The current minute alone has too few sends
    /// if it has just begun.
    pub(crate) fn recent_put_times(&self) -> PutTimes {
        self.put_times_since(1)
    }

    /// Returns the send latencies since the start of the current minute (`minutes_ago` is 0) or of the previous one (1).
    fn put_times_since(&self, minutes_ago: usize) -> PutTimes {
        let start_counts = self.minute_counts.lock().minute_start_counts[minutes_ago];
        let now = self.put_counts();
        PutTimes {
            counts: std::array::from_fn(|step| now[step] - start_counts[step]),
            longest_ms: self.put_longest_ms.load(Ordering::Relaxed),
        }
    }

    /// Returns the number of sends in each bucket of the latency histogram since startup.
    fn put_counts(&self) -> PutCounts {
        std::array::from_fn(|step| self.put_times[step].load(Ordering::Relaxed))
    }

    pub(crate) fn count_put_failed(&self, requests: u64) {
        self.put_failed.fetch_add(requests, Ordering::Relaxed);
    }

    pub(crate) fn count_refusals(&self, are_sends: bool, refusal: &Refusal, requests: u64) {
        self.count_refusal_reason(are_sends, refusal.reason, requests);
    }

    pub(crate) fn count_refusal_reason(&self, are_sends: bool, reason: RefusalReason, requests: u64) {
        self.refusals[usize::from(are_sends)][reason as usize].fetch_add(requests, Ordering::Relaxed);
    }

    /// Counts the result of a request other than a send, if it is a refusal. A pop that has found no message is none.
    pub(crate) fn count_failed_result(&self, result: &HandlerResult) {
        if let Err(refusal) = result
            && refusal.code != raftmq_remoting::codes::response::POLLING_TIMEOUT
        {
            self.count_refusals(false, refusal, 1);
        }
    }

    /// Returns each reason with its number of refused sends, or of other refused requests.
    pub(crate) fn refusals(&self, of_sends: bool) -> Vec<(&'static str, u64)> {
        let counts = self.refusals[usize::from(of_sends)].iter().map(|count| count.load(Ordering::Relaxed));
        RefusalReason::LABELS.into_iter().zip(counts).collect()
    }

    pub(crate) fn count_skipped_duplicate(&self) {
        self.duplicates_skipped.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn count_stored_duplicate(&self) {
        self.duplicates_stored.fetch_add(1, Ordering::Relaxed);
    }

    /// Counts one pull that returned messages.
    pub(crate) fn count_get(&self, messages: u64, bytes: u64) {
        self.get_messages.fetch_add(messages, Ordering::Relaxed);
        self.get_bytes.fetch_add(bytes, Ordering::Relaxed);
        self.get_found.fetch_add(1, Ordering::Relaxed);
    }

    /// Records the latency of a pull that was not held for long polling.
    pub(crate) fn record_get_time(&self, ms: u64) {
        // Checking first avoids an atomic write in most calls, because a new maximum is rare.
        if ms > self.get_longest_ms() {
            self.get_longest_ms.fetch_max(ms, Ordering::Relaxed);
        }
    }

    /// Returns the highest latency of any pull that was not held for long polling.
    pub(crate) fn get_longest_ms(&self) -> u64 {
        self.get_longest_ms.load(Ordering::Relaxed)
    }

    /// Counts one pull that returned no messages.
    pub(crate) fn count_missed_get(&self) {
        self.get_missed.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn totals(&self) -> TrafficTotals {
        let load = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        TrafficTotals {
            put_messages: load(&self.put_messages),
            put_bytes: load(&self.put_bytes),
            put_failed: load(&self.put_failed),
            duplicates_skipped: load(&self.duplicates_skipped),
            duplicates_stored: load(&self.duplicates_stored),
            get_messages: load(&self.get_messages),
            get_bytes: load(&self.get_bytes),
            get_found: load(&self.get_found),
            get_missed: load(&self.get_missed),
        }
    }

    /// Returns the totals at the start of today, and at the start of yesterday.
    pub(crate) fn day_start_totals(&self) -> [TrafficTotals; 2] {
        self.daily_totals.lock().day_start_totals
    }

    /// Samples the counters. `local_ms` is the current time in the local time zone. Must be called every
    /// [`SAMPLE_SECONDS`] seconds.
    pub(crate) fn sample(&self, local_ms: i64) {
        let totals = self.totals();
        self.daily_totals.lock().update(local_ms.div_euclid(DAY_MS), totals);
        self.minute_counts.lock().update(self.put_counts());
        let mut samples = self.samples.lock();
        let tick = samples.latest().map_or(0, |(tick, _)| tick + 1);
        samples.record(tick, totals, &[(RATE_SPANS_IN_SAMPLES[2], 1)]);
    }

    /// Returns a counter's rate per second over the last 10 s, 1 min and 10 min. If the broker has not run that long, the rate
    /// covers the samples taken so far.
    pub(crate) fn rates(&self, counter: impl Fn(&TrafficTotals) -> u64) -> [f64; 3] {
        let samples = self.samples.lock();
        let Some((tick, last)) = samples.latest() else { return [0.0; 3] };
        RATE_SPANS_IN_SAMPLES.map(|span| {
            let span = span.min(*tick);
            if span == 0 {
                return 0.0;
            }
            let before = samples.first_from(tick - span).unwrap_or(last);
            counter(last).saturating_sub(counter(before)) as f64 / (span * SAMPLE_SECONDS as u64) as f64
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rates_cover_the_latest_samples() {
        let stats = Stats::default();
        assert_eq!(stats.rates(|t| t.put_messages), [0.0; 3]);
        stats.sample(0);
        stats.count_put(100, 1000);
        stats.sample(0);
        assert_eq!(stats.rates(|t| t.put_messages), [10.0; 3]);
        for _ in 0..100 {
            stats.sample(0);
        }
        assert_eq!(stats.rates(|t| t.put_messages), [0.0; 3]);
        assert_eq!(stats.totals().put_bytes, 1000);
    }

    #[test]
    fn day_starts_with_totals_of_earlier_days() {
        let stats = Stats::default();
        let day_start_totals = || stats.day_start_totals().map(|totals| totals.put_messages);
        stats.count_put(5, 0);
        stats.sample(DAY_MS * 3 + 7);
        assert_eq!(day_start_totals(), [0, 0]);
        stats.sample(DAY_MS * 4);
        stats.count_put(2, 0);
        stats.sample(DAY_MS * 4 + 1);
        assert_eq!(day_start_totals(), [5, 0]);
        stats.sample(DAY_MS * 5);
        // A clock that is set back does not start a new day.
        stats.sample(DAY_MS * 4);
        assert_eq!(day_start_totals(), [7, 5]);
        stats.sample(DAY_MS * 9);
        assert_eq!(day_start_totals(), [7, 7]);
    }

    #[test]
    fn put_time_percentiles_are_rounded_up_to_steps() {
        let stats = Stats::default();
        assert_eq!(stats.put_times().percentile_ms(0.99), 0);
        stats.record_put_time(98, 0);
        stats.record_put_time(1, 7);
        stats.record_put_time(1, 12_345);
        let times = stats.put_times();
        assert_eq!([0.5, 0.99, 0.999].map(|part| times.percentile_ms(part)), [0, 10, 12_345]);
        assert!(times.format_latency_classes().starts_with("[<=0ms]:98 [0~10ms]:1 [10~50ms]:0 "));
        assert!(times.format_latency_classes().ends_with("[10s~]:1 "));
    }

    #[test]
    fn put_times_are_reset_every_minute() {
        let stats = Stats::default();
        let seen = || [stats.put_times(), stats.recent_put_times()].map(|times| times.counts[0]);
        let pass_minute = || (0..60 / SAMPLE_SECONDS).for_each(|_| stats.sample(0));
        stats.sample(0);
        stats.record_put_time(5, 0);
        assert_eq!(seen(), [5, 5]);
        pass_minute();
        stats.record_put_time(2, 0);
        assert_eq!(seen(), [2, 7]);
        pass_minute();
        assert_eq!(seen(), [0, 2]);
    }
}
