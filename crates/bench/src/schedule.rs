//! The times at which the sends of an open loop are due: a burst each millisecond, however late the answers are. A latency counts
//! from that time, so a server that stalls is charged for all the sends that it has held up.

use std::time::{Duration, Instant};

use tokio::sync::watch;

const TICK: Duration = Duration::from_millis(1);

/// The schedule of one connection.
#[derive(Clone)]
pub(super) struct Schedule {
    per_tick: f64,
    sent: u64,
    ticks: watch::Receiver<()>,
}

impl Schedule {
    /// Starts a thread that signals each tick until all clones are dropped. tokio's own timers are up to a millisecond late.
    pub(super) fn start(epoch: Instant, per_second: f64) -> Self {
        let (sender, ticks) = watch::channel(());
        std::thread::spawn(move || {
            let mut next = epoch;
            while sender.send(()).is_ok() {
                next += TICK;
                std::thread::sleep(next.saturating_duration_since(Instant::now()));
            }
        });
        Self { per_tick: per_second * TICK.as_secs_f64(), sent: 0, ticks }
    }

    /// Returns the time at which the next send was due, and moves on, unless that time is after `now_ns`. Times are in ns since the
    /// epoch.
    pub(super) fn take_due(&mut self, now_ns: u64) -> Option<u64> {
        let due_ns = (self.sent as f64 / self.per_tick) as u64 * TICK.as_nanos() as u64;
        self.sent += u64::from(due_ns <= now_ns);
        (due_ns <= now_ns).then_some(due_ns)
    }

    pub(super) async fn next_tick(&mut self) {
        // The thread outlives every receiver, so this cannot fail.
        let _ = self.ticks.changed().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sends_that_a_stall_has_held_up_keep_their_times() {
        let mut schedule = Schedule::start(Instant::now(), 2000.0);
        let mut due_ms = |now_ms: u64| -> Vec<u64> {
            std::iter::from_fn(|| schedule.take_due(now_ms * 1_000_000)).map(|ns| ns / 1_000_000).collect()
        };
        assert_eq!(due_ms(0), [0, 0]);
        assert!(due_ms(0).is_empty());
        assert_eq!(due_ms(3), [1, 1, 2, 2, 3, 3]);
    }
}
