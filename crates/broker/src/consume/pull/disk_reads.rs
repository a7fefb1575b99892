//! The queue of pulls that wait for a thread that may block on the disk.
//!
//! Backlogs compete with producers for the disk and the processors. So while the log grows fast, all pulls of backlogs come here,
//! and take only a share of the time: each read is followed by a pause that is proportional to its duration. A pull leaves the pause
//! before its own queue has grown by half as much as it reads, so that its consumer still catches up.

use std::collections::BTreeSet;
use std::time::Duration;

use raftmq_store::{RECENT_BYTES, Store};
use tokio::time::Instant;

use super::scan::QueueSearch;

/// Reads pause only while the log grows by this many bytes a second. Slower producers leave enough time for backlogs.
const FAST_GROWTH_BYTES_PER_S: f64 = (4 << 20) as f64;
/// The log's growth is measured over at least this time.
const GROWTH_WINDOW: Duration = Duration::from_millis(50);
/// Reads may make up for this much time that they did not use, because timers are coarser than most reads.
const UNUSED_TIME_MAX: Duration = Duration::from_millis(5);
/// A pull that can wait only for less than this does not wait at all, for the same reason.
const WAIT_MIN: Duration = Duration::from_millis(4);
/// Pauses delay a pull by at most this time, which is far below the timeouts of clients.
const WAIT_MAX: Duration = Duration::from_secs(1);

/// Held pulls in the order of their reads, and the time that earlier reads have used.
#[derive(Debug)]
pub(super) struct DiskReadQueue {
    /// For each pull, the time from which no pause applies to it, and its id in the table of held pulls.
    waiting: BTreeSet<(Instant, u64)>,
    paused_until: Instant,
    /// The time at which the current measurement of growth began, and the log's end at that time.
    window_start: (Instant, u64),
    growth_bytes_per_s: f64,
}

impl DiskReadQueue {
    pub(super) fn new(now: Instant, log_end: u64) -> Self {
        Self {
            waiting: BTreeSet::new(),
            paused_until: now,
            window_start: (now, log_end),
            growth_bytes_per_s: 0.0,
        }
    }

    /// Returns the bytes a second by which the log grows, if that is fast enough for pauses.
    pub(super) fn fast_growth(&mut self, now: Instant, log_end: u64) -> Option<f64> {
        let window = now - self.window_start.0;
        let growth = log_end.saturating_sub(self.window_start.1);
        if window >= GROWTH_WINDOW {
            (self.growth_bytes_per_s, self.window_start) =
                (growth as f64 / window.as_secs_f64(), (now, log_end));
        }
        Some(self.growth_bytes_per_s).filter(|rate| *rate >= FAST_GROWTH_BYTES_PER_S)
    }

    /// Adds a pull that waits for pauses until `latest` at most.
    pub(super) fn push(&mut self, id: u64, latest: Instant) {
        self.waiting.insert((latest, id));
    }

    /// Returns the time from which the next pull may be read, or `None` if none waits.
    pub(super) fn next_read_at(&self) -> Option<Instant> {
        self.waiting.first().map(|(latest, _)| self.paused_until.min(*latest))
    }

    /// Returns the next pull, if it may be read now.
    pub(super) fn pop(&mut self, now: Instant) -> Option<u64> {
        self.next_read_at().filter(|at| *at <= now)?;
        self.waiting.pop_first().map(|(_, id)| id)
    }

    /// Records a read from `began` until `now`. Reads may take `percent` of the time, from 1 to 100.
    pub(super) fn record_read(&mut self, began: Instant, now: Instant, percent: u32) {
        self.paused_until = if self.growth_bytes_per_s >= FAST_GROWTH_BYTES_PER_S {
            let from = self.paused_until.max(began.checked_sub(UNUSED_TIME_MAX).unwrap_or(began));
            (from + (now - began) * 100 / percent).min(now + WAIT_MAX)
        } else {
            self.paused_until.min(now)
        };
    }
}

/// Returns the time for which a pull may wait while the log grows by `bytes_per_s`. That is zero unless it reads a backlog.
pub(super) fn tolerable_wait(store: &Store, search: &QueueSearch<'_>, bytes_per_s: f64) -> Duration {
    let Some(queue) = store.queue(search.topic, search.queue_id) else { return Duration::ZERO };
    let unit = |offset| queue.read_if_in_memory(offset, 1).and_then(|units| units.first().copied());
    let offsets = queue.min_offset()..queue.max_offset();
    let log_end = store.log().end();
    // A unit that is not in memory was not written lately.
    let place = |offset| unit(offset).map(|unit| (log_end.saturating_sub(unit.physical_offset), unit.size));
    wait_in_queue(search, offsets, bytes_per_s, place)
}

/// Does the work of [`tolerable_wait`]. `place` returns a message's distance from the log's end and its size, in bytes.
fn wait_in_queue(
    search: &QueueSearch<'_>,
    offsets: std::ops::Range<u64>,
    bytes_per_s: f64,
    place: impl Fn(u64) -> Option<(u64, u32)>,
) -> Duration {
    let is_backlog =
        |offset: &u64| offsets.contains(offset) && offsets.end - offset > search.max_messages as u64;
    let Some(offset) = u64::try_from(search.offset).ok().filter(is_backlog) else { return Duration::ZERO };
    let (distance, size) = place(offset).unwrap_or((u64::MAX, u32::MAX));
    if distance < RECENT_BYTES {
        return Duration::ZERO;
    }
    let half_pull = (search.max_messages.min(search.max_bytes / size.max(1) as usize) / 2).max(1);
    let Some((distance, _)) = place(offsets.end - half_pull as u64) else { return WAIT_MAX };
    let wait = Duration::from_secs_f64(distance as f64 / bytes_per_s);
    if wait < WAIT_MIN { Duration::ZERO } else { wait.min(WAIT_MAX) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::queue::denied_topics::DeniedTopics;
    use crate::queue::filter::Filter;

    const MS: Duration = Duration::from_millis(1);

    /// Lets a consumer pull for ten seconds while the log grows, and returns the number of its reads.
    fn count_reads(read_time: Duration, growth_per_ms: u64, percent: u32) -> u32 {
        let start = Instant::now();
        let (mut queue, mut now, mut reads) = (DiskReadQueue::new(start, 0), start, 0);
        while now < start + 10_000 * MS {
            queue.fast_growth(now, (now - start).as_millis() as u64 * growth_per_ms);
            queue.push(7, now + WAIT_MAX);
            now = now.max(queue.next_read_at().unwrap());
            assert_eq!(queue.pop(now), Some(7));
            queue.record_read(now, now + read_time, percent);
            (now, reads) = (now + read_time, reads + 1);
        }
        reads
    }

    #[test]
    fn reads_take_their_share_of_the_time_only_while_the_log_grows_fast() {
        // The first 50 reads precede the first measurement of growth.
        assert!((1_000..=1_050).contains(&count_reads(MS, 5_000, 10)));
        assert!((5_000..=5_050).contains(&count_reads(MS, 5_000, 50)));
        assert_eq!(count_reads(MS, 4_000, 10), 10_000);
    }

    #[test]
    fn pull_that_cannot_wait_is_read_during_a_pause() {
        let start = Instant::now();
        let (mut queue, now) = (DiskReadQueue::new(start, 0), start + 50 * MS);
        assert!(queue.fast_growth(now, 1 << 20).is_some());
        queue.record_read(start, now, 10);
        queue.push(1, now + WAIT_MAX);
        queue.push(2, now);
        assert_eq!([queue.pop(now), queue.pop(now), queue.pop(start + 500 * MS)], [Some(2), None, Some(1)]);
    }

    #[test]
    fn pull_waits_only_while_its_consumer_still_catches_up() {
        // The log grows by 100 MB/s, and the queue has a message every `gap` bytes.
        let wait = |offset, gap: u64, size| {
            let search = QueueSearch {
                group: "G",
                topic: "T",
                queue_id: 0,
                kind: crate::queue::QueueKind::Ordinary,
                offset,
                max_messages: 32,
                max_bytes: 256_000,
                filter: &Filter::All,
                read_policy: crate::consume::deploy::ReadPolicy::none(),
                denied: DeniedTopics::none(),
                held_from: u64::MAX,
            };
            wait_in_queue(&search, 10..100_000, 1e8, |at| Some(((100_000 - at) * gap, size)))
        };
        assert_eq!(wait(10, 100_000, 1000), 16 * MS);
        assert_eq!(wait(10, 500_000, 64_000), 10 * MS, "a pull has only four of these messages");
        assert_eq!(wait(10, 100_000_000, 1000), WAIT_MAX);
        assert_eq!(wait(10, 10_000, 1000), Duration::ZERO, "the queue grows too fast");
        for no_backlog in [-1, 9, 99_500, 100_000, 100_001] {
            assert_eq!(wait(no_backlog, 100_000, 1000), Duration::ZERO);
        }
        assert_eq!(wait(99_990, 100_000_000, 1000), Duration::ZERO, "one pull takes all that is left");
    }
}
