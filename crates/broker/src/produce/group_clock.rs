//! The Raft group's time, which decides when delayed messages are due.
//!
//! The leader computes it from the clocks of all voters, so a single wrong clock delivers no message early or late,
//! whichever member leads. If the voters' clocks disagree and the correct one cannot be determined, the earliest time is
//! used, so that no message is delivered early.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use raftmq_raft::{Group, GroupTime};
use raftmq_world::Clock;

/// Provides the Raft group's time on one of its members.
#[derive(Clone)]
pub(crate) struct GroupClock {
    group: Group,
    /// The clock that provides the store timestamps of messages.
    stamp_clock: Arc<dyn Clock>,
}

/// The result of reading the [`GroupClock`] once.
#[derive(Clone, Debug)]
pub(crate) struct ClockReading {
    /// The Raft group's time, or this member's own time if the group's is unknown.
    pub(crate) time: GroupTime,
    /// True if `time` is the Raft group's time. While this is false, no delayed messages are delivered.
    pub(crate) is_group_time: bool,
    /// The time since an arbitrary moment. Clock corrections do not change it.
    pub(crate) monotonic: Duration,
}

impl GroupClock {
    pub(crate) fn new(group: Group) -> Self {
        Self { stamp_clock: group.clock(), group }
    }

    /// Reads the Raft group's time or, if that is unavailable, this member's own clock.
    pub(crate) fn now(&self) -> ClockReading {
        let monotonic = self.stamp_clock.monotonic();
        match self.group.time_for_delayed_messages() {
            Some(time) => ClockReading { time, is_group_time: true, monotonic },
            None => ClockReading {
                time: GroupTime::from_uncorrected_clock(self.stamp_clock.now_ms()),
                is_group_time: false,
                monotonic,
            },
        }
    }

    /// Returns the time from which the delay of a message counts. If two clocks differ and either may be
    /// right, the producer's decides between them, because a due time cannot be corrected later.
    pub(crate) fn delay_start_ms(&self, born_ms: i64) -> i64 {
        let time = self.now().time;
        born_ms.min(time.now_ms().saturating_add(time.doubt_ms())).max(time.now_ms())
    }
}

impl fmt::Debug for GroupClock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("GroupClock").field(&self.stamp_clock).finish()
    }
}

impl Clock for GroupClock {
    fn now_ms(&self) -> i64 {
        self.now().time.now_ms()
    }

    fn monotonic(&self) -> Duration {
        self.stamp_clock.monotonic()
    }
}

#[cfg(test)]
impl ClockReading {
    /// Returns a reading of a clock that was never corrected.
    pub(crate) fn at(now_ms: i64, monotonic: Duration) -> Self {
        Self { time: GroupTime::from_uncorrected_clock(now_ms), is_group_time: true, monotonic }
    }
}
