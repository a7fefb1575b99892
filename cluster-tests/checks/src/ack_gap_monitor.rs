//! Measures the longest time during a test run in which the brokers acknowledged no message.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use raftmq_world::Clock;

/// Counts acknowledgements and records the longest time between two of them. All producers of a run share it.
#[derive(Debug)]
pub struct AckGapMonitor {
    clock: Arc<dyn Clock>,
    origin: Duration,
    began_us: u64,
    ack_count: AtomicU64,
    last_ack_us: AtomicU64,
    longest_gap_us: AtomicU64,
    /// The offset after the last acknowledged message of each queue.
    queue_ends: Mutex<BTreeMap<u32, u64>>,
}

impl AckGapMonitor {
    /// Starts the measurement of a run.
    pub fn new(clock: Arc<dyn Clock>) -> Self {
        // Read the wall clock before the monotonic clock, so that `began_us + now_us()` is never ahead of the wall clock.
        let began_us = clock.now_ms().unsigned_abs() * 1000;
        Self {
            origin: clock.monotonic(),
            clock,
            began_us,
            ack_count: AtomicU64::new(0),
            last_ack_us: AtomicU64::new(0),
            longest_gap_us: AtomicU64::new(0),
            queue_ends: Mutex::default(),
        }
    }

    /// Returns a lower bound for the end of a queue: the offset after its last acknowledged message.
    pub fn queue_end(&self, queue: u32) -> u64 {
        self.queue_ends.lock().get(&queue).copied().unwrap_or(0)
    }

    /// Returns the start of the run, in µs since the Unix epoch.
    pub fn began_us(&self) -> u64 {
        self.began_us
    }

    /// Returns the time since the start of the run, in µs.
    pub fn now_us(&self) -> u64 {
        self.clock.monotonic().saturating_sub(self.origin).as_micros() as u64
    }

    /// Records the acknowledgement of a message at a queue offset. Returns the time since the start of the run, in µs.
    pub fn record_ack(&self, queue: u32, queue_offset: u64) -> u64 {
        let mut ends = self.queue_ends.lock();
        let end = ends.entry(queue).or_default();
        *end = (*end).max(queue_offset + 1);
        drop(ends);
        self.update_gap()
    }

    /// Counts an acknowledgement, which ends the current gap. Returns the time since the start of the run, in µs.
    fn update_gap(&self) -> u64 {
        let now = self.now_us();
        let last = self.last_ack_us.fetch_max(now, Ordering::AcqRel);
        self.longest_gap_us.fetch_max(now.saturating_sub(last), Ordering::AcqRel);
        self.ack_count.fetch_add(1, Ordering::Relaxed);
        now
    }

    /// Returns the number of acknowledgements so far.
    pub fn ack_count(&self) -> u64 {
        self.ack_count.load(Ordering::Relaxed)
    }

    /// Forgets the longest gap so far. The gap in progress is still measured from the last acknowledgement.
    pub fn reset(&self) {
        self.longest_gap_us.store(0, Ordering::Release);
    }

    /// Returns the longest gap since [`reset`](Self::reset), including the current one.
    pub fn longest_gap(&self) -> Duration {
        let open = self.now_us().saturating_sub(self.last_ack_us.load(Ordering::Acquire));
        Duration::from_micros(self.longest_gap_us.load(Ordering::Acquire).max(open))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn longest_gap_is_kept_until_reset() {
        let monitor = AckGapMonitor::new(Arc::new(raftmq_world::SystemClock::default()));
        let pause = Duration::from_millis(20);
        monitor.update_gap();
        std::thread::sleep(pause);
        assert!(monitor.longest_gap() >= pause, "a gap that is still open counts");
        monitor.update_gap();
        monitor.update_gap();
        assert!(monitor.longest_gap() >= pause);
        let longest = monitor.longest_gap();
        monitor.reset();
        monitor.update_gap();
        assert!(monitor.longest_gap() < longest);
        assert_eq!(monitor.ack_count(), 4);
    }
}
