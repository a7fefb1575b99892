//! Simulated time, and the clocks of machines and processes, which can differ from it.
//!
//! Simulated time is a [`Duration`] since the start of the simulation. Each process has a tokio runtime whose clock only moves
//! when the simulation advances it, at a speed that depends on the drift of the machine's clock.

use std::sync::OnceLock;
use std::time::Duration;

use parking_lot::Mutex;
use raftmq_world::Clock;
use tokio::runtime::Handle;
use tokio::time::Instant;

/// The wall-clock time at which every simulation starts, in ms since the Unix epoch.
pub const EPOCH_MS: i64 = 1_800_000_000_000;
/// One million: the denominator of drifts, which are given in parts per million.
const PPM_BASE: i128 = 1_000_000;

/// The clock of a machine, which outlives the processes on it.
#[derive(Debug, Default)]
pub struct MachineClock(Mutex<ClockRelation>);

/// The linear mapping between the simulated time and the machine's time, which is the reading of its monotonic clock.
#[derive(Clone, Copy, Debug, Default)]
struct ClockRelation {
    /// The simulated time at which this relation took effect.
    simulated: Duration,
    /// The machine's time at the moment `simulated`.
    machine: Duration,
    /// The drift of the machine's clock in parts per million; positive if the clock is too fast.
    drift_ppm: i64,
    /// The wall clock is this many ms ahead of `EPOCH_MS` plus the machine's time.
    wall_clock_ahead_ms: i64,
}

impl ClockRelation {
    fn machine_time(&self, simulated: Duration) -> Duration {
        let since = simulated.saturating_sub(self.simulated).as_nanos() as i128;
        self.machine + duration_from_nanos(since * (PPM_BASE + i128::from(self.drift_ppm)) / PPM_BASE)
    }

    fn simulated_time(&self, machine: Duration) -> Duration {
        let since = machine.saturating_sub(self.machine).as_nanos() as i128;
        self.simulated + duration_from_nanos(since * PPM_BASE / (PPM_BASE + i128::from(self.drift_ppm)))
    }
}

fn duration_from_nanos(nanos: i128) -> Duration {
    Duration::from_nanos(u64::try_from(nanos).unwrap_or_default())
}

impl MachineClock {
    /// Sets the drift from `now` on, in parts per million. Positive values make the clock too fast.
    pub fn set_drift(&self, now: Duration, drift_ppm: i64) {
        let mut rate = self.0.lock();
        *rate = ClockRelation { simulated: now, machine: rate.machine_time(now), drift_ppm, ..*rate };
    }

    /// Moves the wall clock forward by `ms`, or back if `ms` is negative.
    pub fn move_wall_clock(&self, ms: i64) {
        self.0.lock().wall_clock_ahead_ms += ms;
    }

    /// Corrects the wall clock and ends the drift.
    pub fn correct(&self, now: Duration) {
        let mut rate = self.0.lock();
        let machine = rate.machine_time(now);
        let ahead_ms = now.as_millis() as i64 - machine.as_millis() as i64;
        *rate = ClockRelation { simulated: now, machine, drift_ppm: 0, wall_clock_ahead_ms: ahead_ms };
    }

    /// Returns the machine's time at a simulated time.
    pub fn machine_time(&self, simulated: Duration) -> Duration {
        self.0.lock().machine_time(simulated)
    }
}

/// The clock of a simulated process.
#[derive(Debug)]
pub struct HostClock {
    machine: std::sync::Arc<MachineClock>,
    /// The machine's time at the start of the process.
    machine_time_at_start: Duration,
    /// The time of the tokio runtime at the start of the process.
    began: OnceLock<Instant>,
}

impl HostClock {
    /// Creates the clock of a process that starts at the time `simulated`. Call [`Self::record_process_start`] in its runtime
    /// afterwards.
    pub fn new(machine: std::sync::Arc<MachineClock>, simulated: Duration) -> Self {
        let began_machine = machine.machine_time(simulated);
        Self { machine, machine_time_at_start: began_machine, began: OnceLock::new() }
    }

    /// Records the tokio runtime's current time as the moment at which the process started.
    pub fn record_process_start(&self) {
        self.began.get_or_init(Instant::now);
    }

    /// Returns the runtime's time that corresponds to a simulated time.
    pub fn runtime_time(&self, simulated: Duration) -> Instant {
        let since = self.machine.machine_time(simulated).saturating_sub(self.machine_time_at_start);
        *self.began.get_or_init(Instant::now) + since
    }

    /// Returns the time at which the runtime fires a timer that is set to `time`.
    pub(crate) fn round_up_to_timer(&self, time: Instant) -> Instant {
        let began = *self.began.get_or_init(Instant::now);
        began + Duration::from_millis((time - began).as_nanos().div_ceil(1_000_000) as u64)
    }

    /// Returns the simulated time that this process has reached. It can be ahead of other processes after a blocking operation.
    pub fn simulated_now(&self) -> Duration {
        let machine = self.machine_time_at_start + self.monotonic();
        self.machine.0.lock().simulated_time(machine)
    }
}

impl Clock for HostClock {
    fn now_ms(&self) -> i64 {
        let machine = self.machine_time_at_start + self.monotonic();
        EPOCH_MS + machine.as_millis() as i64 + self.machine.0.lock().wall_clock_ahead_ms
    }

    fn monotonic(&self) -> Duration {
        // There is no runtime only while the process is being torn down, when the result does not matter.
        if Handle::try_current().is_err() {
            return Duration::ZERO;
        }
        Instant::now().saturating_duration_since(*self.began.get_or_init(Instant::now))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn machine_clock_converts_time_with_drift() {
        let clock = MachineClock::default();
        let second = Duration::from_secs(1);
        assert_eq!(clock.machine_time(second), second);
        clock.set_drift(second, 100_000);
        assert_eq!(clock.machine_time(2 * second), Duration::from_millis(2100));
        let rate = *clock.0.lock();
        assert_eq!(rate.simulated_time(Duration::from_millis(2100)), 2 * second);
        clock.correct(2 * second);
        assert_eq!(clock.machine_time(3 * second), Duration::from_millis(3100));
        assert_eq!(clock.0.lock().wall_clock_ahead_ms, -100);
    }
}
