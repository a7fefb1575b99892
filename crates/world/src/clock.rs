//! Wall-clock time and monotonic time.

#![expect(clippy::disallowed_methods, clippy::disallowed_types, reason = "the operating system's clocks")]

use std::fmt::Debug;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use chrono::{DateTime, Local};
use rustix::time::{ClockId, clock_gettime};

/// Reads the wall clock and a monotonic clock.
pub trait Clock: Debug + Send + Sync + 'static {
    /// Returns the wall-clock time in milliseconds since the Unix epoch. It jumps when the machine's clock is set.
    fn now_ms(&self) -> i64;

    /// Returns the milliseconds by which local time is ahead of UTC at a given time (milliseconds since the Unix epoch). Clocks
    /// without a time zone return 0.
    fn utc_offset_ms(&self, _at_ms: i64) -> i64 {
        0
    }

    /// Returns the time since an arbitrary moment in the past; it never decreases. It also counts the time in which the machine
    /// is suspended, unlike the timers of tokio: a leader that resumes must find its leases expired.
    ///
    /// Every clock has to implement this method. The default serves those that implement its former name.
    fn monotonic(&self) -> Duration {
        #[expect(deprecated, reason = "clocks of released programs have only this method")]
        self.passed()
    }

    /// The former name, kept for programs that use the client crate.
    #[deprecated(note = "use `monotonic`")]
    fn passed(&self) -> Duration {
        self.monotonic()
    }
}

impl dyn Clock {
    /// Returns the local time in milliseconds since 1970-01-01 00:00 local time. Daily statistics use it, so that their days
    /// begin at local midnight.
    pub fn local_ms(&self) -> i64 {
        let now_ms = self.now_ms();
        now_ms + self.utc_offset_ms(now_ms)
    }

    /// Returns the time until this clock reaches the next multiple of `interval`. All periodic work waits for these common ticks,
    /// so that the processor wakes up once for many tasks.
    pub fn until_next_tick(&self, interval: Duration) -> Duration {
        let nanos = interval.as_nanos().max(1);
        let since = self.monotonic().as_nanos() % nanos;
        // The difference is at most one interval, so it fits into 64 bits.
        Duration::from_nanos((nanos - since) as u64)
    }

    /// The former name of [`until_next_tick`](Self::until_next_tick), kept for programs that use the client crate.
    #[deprecated(note = "use `until_next_tick`")]
    pub fn to_beat(&self, interval: Duration) -> Duration {
        self.until_next_tick(interval)
    }
}

/// The clocks of the operating system.
#[derive(Clone, Copy, Debug)]
pub struct SystemClock {
    began: Duration,
}

impl Default for SystemClock {
    fn default() -> Self {
        Self { began: since_boot() }
    }
}

impl Clock for SystemClock {
    fn now_ms(&self) -> i64 {
        let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        i64::try_from(since_epoch.as_millis()).unwrap_or(i64::MAX)
    }

    fn utc_offset_ms(&self, at_ms: i64) -> i64 {
        let Some(at) = DateTime::from_timestamp_millis(at_ms) else { return 0 };
        i64::from(at.with_timezone(&Local).offset().local_minus_utc()) * 1000
    }

    fn monotonic(&self) -> Duration {
        since_boot().saturating_sub(self.began)
    }
}

/// Returns the time since the machine booted. `Instant` would leave out the time in which the machine was suspended.
fn since_boot() -> Duration {
    let time = clock_gettime(ClockId::Boottime);
    Duration::new(time.tv_sec.unsigned_abs(), time.tv_nsec as u32)
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_MS: i64 = 3_600_000;

    /// A clock that always shows 20:00 UTC, in a time zone eight hours ahead of UTC.
    #[derive(Debug)]
    struct EasternClock;

    impl Clock for EasternClock {
        fn now_ms(&self) -> i64 {
            20 * HOUR_MS
        }

        fn utc_offset_ms(&self, _: i64) -> i64 {
            8 * HOUR_MS
        }

        fn monotonic(&self) -> Duration {
            Duration::ZERO
        }
    }

    #[test]
    #[expect(deprecated, reason = "the former name is tested")]
    fn clock_implements_either_name_and_has_both() {
        #[derive(Debug)]
        struct ReleasedClock;
        impl Clock for ReleasedClock {
            fn now_ms(&self) -> i64 {
                0
            }

            fn passed(&self) -> Duration {
                Duration::MAX
            }
        }
        assert_eq!(ReleasedClock.monotonic(), Duration::MAX);
        assert_eq!(EasternClock.passed(), Duration::ZERO);
    }

    #[test]
    fn local_day_begins_before_utc_day_in_the_east() {
        let clock: &dyn Clock = &EasternClock;
        assert_eq!(clock.local_ms(), (24 + 4) * HOUR_MS);
    }
}
