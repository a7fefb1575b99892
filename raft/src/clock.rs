//! The group's clock: the median of the voters' clocks.
//!
//! Every reply to an append request carries the follower's time of day, so a leader can compare the other
//! clocks with its own. No single wrong clock, not even the leader's, decides the time.
//!
//! If one of three voters is absent and the other two clocks disagree, the group goes by the earlier one,
//! unless that is proved wrong. So the group's clock is never ahead, and the timestamps in the log can serve
//! as such a proof. Without a proof either way the leader is *in doubt*, which [`ClockDoubts`] records.
//!
//! The age of a message is computed from its timestamp and the group's clock. That clock may be corrected (set forward or back)
//! while the group runs. [`GroupTime`] takes this into account, so that a correction does not change the age of existing
//! messages.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use raftmq_world::{Clock, Mutation};
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

use crate::tables::clock_doubts::{ClockDoubts, DoubtCommand, DoubtPeriod};

/// Clock skew above this is logged, because message delays, offset lookups by timestamp and consumer lag depend on the clocks. A
/// clock that jumps by more than this counts as corrected.
const SKEW_WARNING_MS: u64 = 1000;
/// A leader uses its own clock while that is this close to the group's, which it knows less precisely.
const OWN_SKEW_MS_MAX: u64 = 500;
/// An earlier time of the group proves a clock wrong only by more than this. Slow replies blur that time, and
/// earlier releases stamp messages up to this far ahead.
const SKEW_MS_MAX: u64 = 60_000;
/// A monotonic clock gains or loses at most 1 ms in this many.
const DRIFT_DIVISOR: i64 = 5000;
/// A period of doubt begins this long before the leader records it.
const DOUBT_NOTICE_MS: i64 = 2000;
/// The skew of one member's clock is logged at most once in this time.
const SKEW_WARNING_INTERVAL: Duration = Duration::from_secs(600);
/// Messages expire, and delayed messages become due, only if the leader has compared its clock with those of a majority within
/// this time. Even in an idle group, followers report their time every 5 s.
const CLOCK_COMPARISON_MAX_AGE: Duration = Duration::from_secs(30);
/// If the first clocks that a new leader learns disagree, it waits at most this long for the remaining voters to report theirs.
const CLOCK_COMPARISON_WAIT: Duration = Duration::from_secs(1);
/// At most this many corrections of a clock are remembered.
const OFFSET_PERIODS_MAX: usize = 64;

/// This member's clock and, on a leader, the clocks of the other members.
///
/// Each clock is stored as its *offset*: its time of day minus this process's monotonic time, in ms. So a jump of this
/// member's clock changes its own offset only.
pub(crate) struct Clocks {
    own: Arc<dyn Clock>,
    state: Mutex<ClocksState>,
    /// Notified when a clock was corrected.
    corrected: Notify,
    pub(crate) doubts: Arc<ClockDoubts>,
}

#[derive(Default)]
struct ClocksState {
    /// The clocks of the other members, by node.
    others: BTreeMap<u64, ClockComparison>,
    /// Node ids of the group's voters. Empty unless this member leads.
    voters: BTreeSet<u64>,
    /// Monotonic time at which this member became the leader.
    leader_since: Duration,
    /// The timestamp of the newest message when this member became the leader. The right time is not earlier.
    newest_message: Option<KnownTime>,
    /// The last time on which the voters' clocks agreed while this member led.
    agreed: Option<KnownTime>,
    /// The offset of the group's clock in the present period of doubt, if this member has led throughout it.
    doubted_offset: Option<i64>,
    /// True once this leader has determined the group's clock.
    is_group_clock_known: bool,
    /// True after a warning that this member's clock is far from the median, until the two are close again.
    is_skewed: bool,
    /// Offset history of the clock used for message timestamps: the member's own clock on a follower, the group's on a leader.
    history: OffsetHistory,
}

/// The result of the last comparison of another member's clock with this member's.
#[derive(Clone, Copy, Default)]
struct ClockComparison {
    offset: i64,
    /// Monotonic time at which the member's clock was last compared with this one.
    compared_at: Duration,
    /// Monotonic time of the last warning about the skew of the member's clock.
    warned_at: Option<Duration>,
}

/// The lower and the upper median of the clock offsets. They are equal if the number of clocks is odd.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct MedianOffsets {
    early: i64,
    late: i64,
}

impl MedianOffsets {
    /// Returns by how much the earlier clock may be behind.
    fn doubt_ms(self) -> i64 {
        self.late.saturating_sub(self.early)
    }
}

/// An earlier time of the group, from which the monotonic clock counts on.
#[derive(Clone, Copy)]
struct KnownTime {
    offset: i64,
    known_at: Duration,
}

impl KnownTime {
    /// Returns the offsets that continue this time at the monotonic time `passed`.
    fn plausible_offsets(self, passed: Duration) -> RangeInclusive<i64> {
        let margin = SKEW_MS_MAX.cast_signed() + to_ms(passed.saturating_sub(self.known_at)) / DRIFT_DIVISOR;
        self.offset.saturating_sub(margin)..=self.offset.saturating_add(margin)
    }
}

/// The current and the earlier offsets of a clock: its time of day minus the monotonic time, which changes when the clock is set.
#[derive(Default)]
struct OffsetHistory {
    /// `None` until the clock is read for the first time.
    current_offset: Option<i64>,
    /// The periods with earlier offsets, the oldest first. [`GroupTime`] needs them for the age of messages.
    periods: Vec<OffsetPeriod>,
    /// The monotonic time in ms at which the clock was last set back.
    set_back_at: Option<i64>,
}

/// A correction of a clock, as the file `clock` stores it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ClockCorrection {
    /// The last time of day that the clock showed before the correction.
    until_ms: i64,
    /// The total of this and all later corrections in ms, negative if the clock was set back.
    by_ms: i64,
}

/// A period between two corrections of a clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct OffsetPeriod {
    offset: i64,
    /// The last time of day that the clock showed in this period.
    until_ms: i64,
}

/// The clock used for message timestamps: the group's on a leader, otherwise this member's own.
#[derive(Clone)]
pub(crate) struct TimestampClock(pub(crate) Arc<Clocks>);

impl std::fmt::Debug for TimestampClock {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("TimestampClock").field(&self.0.own).finish()
    }
}

impl Clock for TimestampClock {
    fn now_ms(&self) -> i64 {
        self.0.message_timestamp_ms()
    }

    fn monotonic(&self) -> Duration {
        self.0.own.monotonic()
    }
}

/// The time of day by the group's clock, with the corrections that are needed to compute the age of a message.
#[derive(Clone, Debug)]
pub struct GroupTime {
    now_ms: i64,
    /// Pairs of (last timestamp before a clock correction, adjusted current time). The age of a message stamped at or before that
    /// timestamp is computed from the adjusted time instead of `now_ms`.
    corrected_times: Vec<(i64, i64)>,
    doubts: Vec<DoubtPeriod>,
    doubt_ms: i64,
    /// The time since this member has seen the clock set back.
    since_set_back_ms: Option<i64>,
}

impl GroupTime {
    /// The time in ms since the epoch.
    pub fn now_ms(&self) -> i64 {
        self.now_ms
    }

    /// Returns by how much this time may be behind; 0 unless two clocks differ and either may be right.
    pub fn doubt_ms(&self) -> i64 {
        self.doubt_ms
    }

    /// Returns the present time for a deadline that was set at `start_ms`: that time plus its
    /// [age](Self::age). It is before `start_ms` only if that is in the future for no known reason.
    pub fn counted_from_ms(&self, start_ms: i64) -> i64 {
        let latest_ms = self.now_ms.saturating_add(self.doubt_ms);
        match self.since_set_back_ms.filter(|_| start_ms > latest_ms.saturating_add_unsigned(SKEW_MS_MAX)) {
            Some(elapsed_ms) => start_ms.saturating_add(elapsed_ms),
            None => start_ms.saturating_add(to_ms(self.age(start_ms))).min(latest_ms),
        }
    }

    /// Creates a `GroupTime` for a clock that was never corrected.
    pub fn from_uncorrected_clock(now_ms: i64) -> Self {
        Self { now_ms, corrected_times: Vec::new(), doubts: Vec::new(), doubt_ms: 0, since_set_back_ms: None }
    }

    /// Returns a lower bound on the age of a message with the store timestamp `stored_ms`, allowing for clock corrections.
    pub fn age(&self, stored_ms: i64) -> Duration {
        let corrected = self.corrected_times.iter().find(|(until_ms, _)| stored_ms <= *until_ms);
        let now_ms = corrected.map_or(self.now_ms, |(_, now_ms)| *now_ms);
        let latest_ms = self.doubts.iter().fold(stored_ms, |time_ms, doubt| doubt.latest_ms(time_ms));
        let age_ms = now_ms.saturating_sub(stored_ms).min(self.now_ms.saturating_sub(latest_ms));
        Duration::from_millis(u64::try_from(age_ms).unwrap_or(0))
    }

    /// Returns the latest timestamp such that all messages stamped at or before it are at least `age` old.
    pub fn cutoff_ms(&self, age: Duration) -> i64 {
        let age_ms = i64::try_from(age.as_millis()).unwrap_or(i64::MAX);
        let younger =
            self.corrected_times.iter().find(|(until_ms, now_ms)| now_ms.saturating_sub(age_ms) < *until_ms);
        let then_ms = self.now_ms.saturating_sub(age_ms);
        let shown_ms = self.doubts.iter().rfold(then_ms, |time_ms, doubt| doubt.shown_by_ms(time_ms));
        younger.map_or(self.now_ms, |(_, now_ms)| *now_ms).saturating_sub(age_ms).min(shown_ms)
    }
}

impl OffsetHistory {
    /// Records the clock's offset at the monotonic time `passed`, in ms. Returns true if the clock was corrected, which
    /// starts a new period.
    fn record_offset(&mut self, offset: i64, passed: i64) -> bool {
        let previous = *self.current_offset.get_or_insert(offset);
        if previous.abs_diff(offset) <= SKEW_WARNING_MS {
            return false;
        }
        self.current_offset = Some(offset);
        if offset < previous {
            self.set_back_at = Some(passed);
        }
        let until_ms = passed.saturating_add(previous);
        // Message timestamps never decrease: while the clock was behind the last timestamp, new messages reused that timestamp.
        // Such a period produced no timestamps of its own, so it is not recorded.
        if self.periods.last().is_none_or(|last| last.until_ms < until_ms) {
            self.periods.push(OffsetPeriod { offset: previous, until_ms });
        }
        if self.periods.len() > OFFSET_PERIODS_MAX {
            let oldest = self.periods.remove(0);
            self.periods[0].offset = self.periods[0].offset.min(oldest.offset);
        }
        true
    }

    /// Returns, for each past period, the amount to add to its timestamps to convert them to the current clock.
    fn corrections(&self) -> Vec<ClockCorrection> {
        let by_ms = |period: &OffsetPeriod| {
            self.current_offset.unwrap_or(period.offset).saturating_sub(period.offset)
        };
        self.periods
            .iter()
            .map(|period| ClockCorrection { until_ms: period.until_ms, by_ms: by_ms(period) })
            .collect()
    }

    /// Continues the history with a different clock, whose offset is `offset`, for example when this member becomes the leader.
    /// Earlier periods are shifted by the difference between the two clocks, so that it does not count as a correction.
    fn switch_clock(&mut self, offset: i64) {
        let shift = offset.saturating_sub(self.current_offset.unwrap_or(offset));
        self.current_offset = Some(offset);
        for period in &mut self.periods {
            period.offset = period.offset.saturating_add(shift);
            period.until_ms = period.until_ms.saturating_add(shift);
        }
    }

    /// Returns the group's time if its clock has this `offset` at the monotonic time `passed`, both in ms. A message may have
    /// been stored later than its timestamp says, so its age is computed with the lowest offset since that timestamp.
    fn group_time(&self, offset: i64, passed: i64) -> GroupTime {
        let (mut lowest, mut corrected_times) = (offset, Vec::with_capacity(self.periods.len()));
        for period in self.periods.iter().rev() {
            lowest = lowest.min(period.offset);
            corrected_times.push((period.until_ms, passed.saturating_add(lowest)));
        }
        corrected_times.reverse();
        let since_set_back_ms = self.set_back_at.map(|at| passed - at);
        GroupTime {
            corrected_times,
            since_set_back_ms,
            ..GroupTime::from_uncorrected_clock(passed.saturating_add(offset))
        }
    }
}

impl ClocksState {
    /// Returns the median clocks of this member and the voters that `is_counted` accepts. `None` if these are not a
    /// majority.
    fn median(&self, own: i64, is_counted: impl Fn(&ClockComparison) -> bool) -> Option<MedianOffsets> {
        let others =
            self.others.iter().filter(|(node, other)| self.voters.contains(node) && is_counted(other));
        let mut offsets: Vec<_> = others.map(|(_, other)| other.offset).chain([own]).collect();
        offsets.sort_unstable();
        let count = offsets.len();
        let median = MedianOffsets { early: offsets[(count - 1) / 2], late: offsets[count / 2] };
        (count > self.voters.len() / 2).then_some(median)
    }

    /// Returns the median clocks of the recently compared voters. `None` if these are not a majority, or if this member
    /// does not lead.
    fn recent_median(&self, own: i64, passed: Duration) -> Option<MedianOffsets> {
        self.median(own, |other| passed < other.compared_at + CLOCK_COMPARISON_MAX_AGE)
            .filter(|_| !self.voters.is_empty())
    }

    /// Returns the median clocks. If they differ and an earlier time of the group proves one of them wrong,
    /// both fields hold the other one.
    fn resolved_median(&self, own: i64, passed: Duration) -> Option<MedianOffsets> {
        let median = self.recent_median(own, passed).or_else(|| self.median(own, |_| true))?;
        let agreed = self.agreed.map(|known| known.plausible_offsets(passed));
        let logged = self.newest_message.map(|known| *known.plausible_offsets(passed).start()..=i64::MAX);
        let right = agreed.into_iter().chain(logged).find_map(|plausible| {
            let keep = |offset| plausible.contains(&offset).then_some(offset);
            keep(median.early).xor(keep(median.late))
        });
        Some(right.map_or(median, |offset| MedianOffsets { early: offset, late: offset }))
    }

    /// Returns the offset of the group's clock. In doubt it is the earlier clock's, because a timestamp in
    /// the future could never be taken back.
    fn stamp_offset(&self, own: i64, passed: Duration) -> i64 {
        self.resolved_median(own, passed).map_or(own, |median| prefer_own_offset(own, median.early))
    }

    /// Returns true if the group's clock cannot be determined any better by waiting: the median clocks agree, every voter's clock
    /// is known, or [`CLOCK_COMPARISON_WAIT`] has passed.
    fn is_group_clock_settled(&self, own: i64, passed: Duration) -> bool {
        let others = self.others.keys().filter(|node| self.voters.contains(node)).count();
        let agree = |median: MedianOffsets| {
            others + 1 >= self.voters.len() || median.early.abs_diff(median.late) <= SKEW_MS_MAX
        };
        passed >= self.leader_since + CLOCK_COMPARISON_WAIT
            || self.resolved_median(own, passed).is_some_and(agree)
    }

    /// Returns the same as [`stamp_offset`](Self::stamp_offset), and records it in the history.
    fn update_stamp_offset(&mut self, own: i64, passed: Duration, corrected: &Notify) -> i64 {
        let offset = self.stamp_offset(own, passed);
        if !self.is_group_clock_known {
            self.is_group_clock_known = self.is_group_clock_settled(own, passed);
            self.history.switch_clock(offset);
        }
        let previous = self.history.current_offset;
        if self.history.record_offset(offset, to_ms(passed)) {
            let by_ms = offset.saturating_sub(previous.unwrap_or(offset));
            tracing::info!(
                by_ms,
                "this member has corrected the clock that it uses for the timestamps of messages"
            );
            corrected.notify_one();
        }
        offset
    }
}

/// Returns this member's `own` clock offset, unless it is more than [`OWN_SKEW_MS_MAX`] from `other`.
fn prefer_own_offset(own: i64, other: i64) -> i64 {
    if own.abs_diff(other) > OWN_SKEW_MS_MAX { other } else { own }
}

/// Returns true if two amounts of doubt differ by more than the clocks' usual noise.
fn is_other_doubt(one_ms: i64, other_ms: i64) -> bool {
    one_ms.abs_diff(other_ms) > SKEW_WARNING_MS
}

impl Clocks {
    pub(crate) fn new(own: Arc<dyn Clock>) -> Self {
        Self { own, state: Mutex::default(), corrected: Notify::new(), doubts: Arc::default() }
    }

    /// Restores the clock corrections that were recorded before this member restarted.
    pub(crate) fn restore(&self, corrections: &[ClockCorrection]) {
        let (own, _) = self.read_own_clock();
        let period = |correction: &ClockCorrection| OffsetPeriod {
            offset: own.saturating_sub(correction.by_ms),
            until_ms: correction.until_ms,
        };
        // A correction that seems to lie in the future was taken back while this member was down.
        let now_ms = self.own.now_ms().saturating_add_unsigned(SKEW_WARNING_MS);
        let past = corrections.iter().filter(|one| one.until_ms.saturating_add(one.by_ms) <= now_ms);
        self.state.lock().history = OffsetHistory {
            current_offset: Some(own),
            periods: past.map(period).collect(),
            set_back_at: None,
        };
    }

    /// Waits for the next correction, and returns all corrections.
    pub(crate) async fn next_corrections(&self) -> Vec<ClockCorrection> {
        self.corrected.notified().await;
        self.state.lock().history.corrections()
    }

    /// Returns the offset of this member's clock, and the monotonic time.
    fn read_own_clock(&self) -> (i64, Duration) {
        let passed = self.own.monotonic();
        (self.own.now_ms().saturating_sub(to_ms(passed)), passed)
    }

    /// This member's own time of day.
    pub(crate) fn now_ms(&self) -> i64 {
        let (own, passed) = self.read_own_clock();
        let mut state = self.state.lock();
        if state.voters.is_empty() && state.history.record_offset(own, to_ms(passed)) {
            self.corrected.notify_one();
        }
        own.saturating_add(to_ms(passed))
    }

    /// Sets the timestamp of the newest message in the log; 0 if there is none.
    pub(crate) fn set_newest_message(&self, newest_ms: i64) {
        let known_at = self.own.monotonic();
        let known = KnownTime { offset: newest_ms.saturating_sub(to_ms(known_at)), known_at };
        self.state.lock().newest_message = (newest_ms > 0).then_some(known);
    }

    /// Sets the node ids of the group's voters if this member leads. Pass an empty set if it does not.
    pub(crate) fn set_voters_while_leading(&self, voters: BTreeSet<u64>) {
        let (own, passed) = self.read_own_clock();
        let mut state = self.state.lock();
        let (was_leader, is_leader) = (!state.voters.is_empty(), !voters.is_empty());
        state.voters = voters;
        if is_leader && !was_leader {
            (state.leader_since, state.is_group_clock_known) = (passed, false);
            state.doubted_offset = None;
        }
        if was_leader && !is_leader {
            state.history.switch_clock(own);
        }
    }

    /// Returns true if waiting for more clock comparisons would not improve this leader's estimate of the group's clock.
    pub(crate) fn is_group_clock_settled(&self) -> bool {
        let (own, passed) = self.read_own_clock();
        self.state.lock().is_group_clock_settled(own, passed)
    }

    /// The time with which new messages are stamped.
    pub(crate) fn message_timestamp_ms(&self) -> i64 {
        let (own, passed) = self.read_own_clock();
        let offset = if Mutation::StampByOwnClock.is_on() {
            own
        } else {
            self.state.lock().update_stamp_offset(own, passed, &self.corrected)
        };
        offset.saturating_add(to_ms(passed))
    }

    /// The group's time, by which messages expire. `None` unless this member leads and has recently compared the clocks of a
    /// majority. If two median clocks differ, the earlier one is used.
    pub(crate) fn group_time(&self) -> Option<GroupTime> {
        self.read_group_clock(i64::min)
    }

    /// The group's time, by which delayed messages become due. If two clocks differ and one is proved wrong,
    /// the other one is used, so this time does not jump when the third voter returns.
    pub(crate) fn time_for_delayed_messages(&self) -> Option<GroupTime> {
        self.read_group_clock(|stamp_offset, _| stamp_offset)
    }

    /// `choose` gets the offsets of the clock for timestamps and of the earlier median clock.
    fn read_group_clock(&self, choose: fn(i64, i64) -> i64) -> Option<GroupTime> {
        let (own, passed) = self.read_own_clock();
        let mut state = self.state.lock();
        let early = prefer_own_offset(own, state.recent_median(own, passed)?.early);
        let doubt_ms = state.resolved_median(own, passed)?.doubt_ms();
        let stamp_offset = state.update_stamp_offset(own, passed, &self.corrected);
        let mut doubts = self.doubts.all();
        if let Some(last) = doubts.last_mut().filter(|last| is_other_doubt(last.error_ms, doubt_ms)) {
            // The period is over, although the log may not say so yet.
            last.until_ms.get_or_insert(stamp_offset.saturating_add(to_ms(passed)));
        }
        let time = state.history.group_time(choose(stamp_offset, early), to_ms(passed));
        Some(GroupTime { doubts, doubt_ms, ..time })
    }

    /// Returns the commands that bring the table of doubts up to date.
    pub(crate) fn doubt_commands(&self) -> Vec<DoubtCommand> {
        let mut commands = Vec::new();
        let recorded_ms = self.doubts.present_error_ms();
        let has_changed = |time: &GroupTime| is_other_doubt(time.doubt_ms, recorded_ms.unwrap_or(0));
        let Some(time) = self.time_for_delayed_messages().filter(has_changed) else { return commands };
        let offset = time.now_ms.saturating_sub(to_ms(self.own.monotonic()));
        let is_in_doubt = is_other_doubt(time.doubt_ms, 0);
        let mut state = self.state.lock();
        if let Some(recorded_ms) = recorded_ms {
            // A leader that has seen the whole period knows by how much the clock has jumped at its end.
            let doubted = state.doubted_offset.take().filter(|_| !is_in_doubt);
            let error_ms = doubted.map_or(recorded_ms, |doubted| offset.saturating_sub(doubted));
            commands.push(DoubtCommand::End { until_ms: time.now_ms, error_ms });
        } else {
            state.doubted_offset = Some(offset);
        }
        if is_in_doubt {
            let from_ms = time.now_ms.saturating_sub(DOUBT_NOTICE_MS);
            commands.push(DoubtCommand::Begin { from_ms, error_ms: time.doubt_ms });
        }
        commands
    }

    /// Sleeps until the next tick of a timer with this `interval`. Ticks are aligned so that periodic tasks wake up together; see
    /// [`Clock::until_next_tick`].
    pub(crate) async fn wait_for_tick(&self, interval: Duration) {
        tokio::time::sleep(self.own.until_next_tick(interval)).await;
    }

    /// Returns a lower bound on the skew of `member`'s clock at the last comparison, in ms; negative if that clock is behind this
    /// member's clock.
    pub(crate) fn clock_ahead_ms(&self, member: u64) -> Option<i64> {
        let (own, _) = self.read_own_clock();
        self.state.lock().others.get(&member).map(|comparison| comparison.offset.saturating_sub(own))
    }

    /// Records the skew of `member`'s clock, which showed `theirs_ms` at some point during the `round_trip` that has just ended.
    /// Returns true if a warning about the skew was logged.
    pub(crate) fn compare_clock(&self, member: u64, theirs_ms: i64, round_trip: Duration) -> bool {
        let (own, passed) = self.read_own_clock();
        let ahead_ms = min_skew_ms(theirs_ms, own.saturating_add(to_ms(passed)), round_trip);
        let mut state = self.state.lock();
        let comparison = state.others.entry(member).or_default();
        // A slow reply gives only a range of offsets. The known offset stays if it is in that range, because the end nearest to
        // this member's clock is wrong by up to the whole round trip.
        let known_ms = comparison.offset.saturating_add(to_ms(passed));
        let is_skewed = ahead_ms != 0 || comparison.offset.abs_diff(own) > OWN_SKEW_MS_MAX;
        let is_unchanged = is_skewed && min_skew_ms(theirs_ms, known_ms, round_trip) == 0;
        let offset = if is_unchanged { comparison.offset } else { own.saturating_add(ahead_ms) };
        let has_changed = comparison.offset.abs_diff(offset) > SKEW_WARNING_MS;
        (comparison.offset, comparison.compared_at) = (offset, passed);
        let was_recently_warned =
            comparison.warned_at.is_some_and(|warned_at| passed < warned_at + SKEW_WARNING_INTERVAL);
        let differs = ahead_ms.unsigned_abs() > SKEW_WARNING_MS && !was_recently_warned;
        if differs {
            comparison.warned_at = Some(passed);
            let direction = if ahead_ms > 0 { "ahead of" } else { "behind" };
            let ms = ahead_ms.unsigned_abs();
            tracing::warn!(
                event = "clock-skew",
                node = member,
                ms,
                "the clock of node {member} is {direction} this node's by {ms} ms"
            );
        }
        if state.agreed.is_none_or(|agreed| has_changed || agreed.known_at + CLOCK_COMPARISON_WAIT <= passed)
            && let Some(median) = state.recent_median(own, passed)
            && !is_other_doubt(median.doubt_ms(), 0)
        {
            state.agreed = Some(KnownTime { offset: median.early, known_at: passed });
        }
        if has_changed {
            let away_ms = state.stamp_offset(own, passed).saturating_sub(own);
            let is_certain = state.resolved_median(own, passed).is_some_and(|median| median.doubt_ms() == 0);
            let is_far = is_certain && away_ms.unsigned_abs() > SKEW_WARNING_MS;
            if !std::mem::replace(&mut state.is_skewed, is_far) && is_far {
                tracing::error!(
                    event = "clock-skew",
                    ms = away_ms,
                    "this node's clock is far from the median of the voters' clocks, so messages now get \
                     their timestamps from that median: check the time synchronization of this node"
                );
            }
        }
        differs
    }
}

fn to_ms(time: Duration) -> i64 {
    i64::try_from(time.as_millis()).unwrap_or(i64::MAX)
}

/// Returns the skew closest to zero that is consistent with a remote clock showing `theirs_ms` at some point during the
/// `round_trip` that ended at `now_ms`. The result is negative if the remote clock is behind.
fn min_skew_ms(theirs_ms: i64, now_ms: i64, round_trip: Duration) -> i64 {
    let round_trip_ms = i64::try_from(round_trip.as_millis()).unwrap_or(i64::MAX).saturating_add(1);
    let min_skew = theirs_ms.saturating_sub(now_ms);
    let max_skew = min_skew.saturating_add(round_trip_ms);
    if min_skew > 0 { min_skew } else { max_skew.min(0) }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicI64, Ordering};

    use super::*;
    use crate::tables::table::Table;

    const HOUR: Duration = Duration::from_secs(3600);
    const HOUR_MS: i64 = 3_600_000;
    /// The time of day at the start of each test.
    const START_MS: i64 = 1_000_000 * HOUR_MS;

    /// A clock whose monotonic time and corrections are set by the test.
    #[derive(Debug, Default)]
    struct TestClock {
        passed_ms: AtomicI64,
        corrected_ms: AtomicI64,
    }

    impl TestClock {
        fn advance(&self, time: Duration) {
            self.passed_ms.fetch_add(to_ms(time), Ordering::Relaxed);
        }

        /// Makes the wall clock jump by `hours`, leaving the monotonic clock unchanged.
        fn correct_by_hours(&self, hours: i64) {
            self.corrected_ms.fetch_add(hours * HOUR_MS, Ordering::Relaxed);
        }
    }

    impl Clock for TestClock {
        fn now_ms(&self) -> i64 {
            START_MS + self.passed_ms.load(Ordering::Relaxed) + self.corrected_ms.load(Ordering::Relaxed)
        }

        fn monotonic(&self) -> Duration {
            Duration::from_millis(self.passed_ms.load(Ordering::Relaxed) as u64)
        }
    }

    /// Returns a manually driven clock and a `Clocks` that reads it.
    fn new_clocks() -> (Arc<TestClock>, Clocks) {
        let clock = Arc::new(TestClock::default());
        (clock.clone(), Clocks::new(clock))
    }

    /// Makes the tested member compare its clock with that of `member`, which is ahead of the correct time by this many hours.
    fn compare(clock: &TestClock, clocks: &Clocks, member: u64, hours: i64) {
        let right_ms = clock.now_ms() - clock.corrected_ms.load(Ordering::Relaxed);
        clocks.compare_clock(member, right_ms + hours * HOUR_MS, Duration::ZERO);
    }

    fn lead_three_voters(clocks: &Clocks) {
        clocks.set_voters_while_leading(BTreeSet::from([1, 2, 3]));
    }

    /// Returns the time from the start of the test to `time_ms`, rounded to whole hours.
    fn hours_since_start(time_ms: i64) -> i64 {
        (time_ms - START_MS + HOUR_MS / 2).div_euclid(HOUR_MS)
    }

    #[test]
    fn clock_skew_within_round_trip_counts_as_zero() {
        let ahead = |theirs, round_trip| min_skew_ms(theirs, 10_000, Duration::from_millis(round_trip));
        assert_eq!((ahead(10_000, 0), ahead(9_000, 5_000), ahead(9_999, 0)), (0, 0, 0));
        assert_eq!((ahead(12_000, 0), ahead(12_000, 5_000)), (2_000, 2_000), "it was read before now");
        assert_eq!((ahead(7_000, 0), ahead(7_000, 1_000)), (-2_999, -1_999));
        assert_eq!((ahead(i64::MAX, 0), ahead(i64::MIN, 0)), (i64::MAX - 10_000, i64::MIN + 1));
    }

    #[test]
    fn leader_with_wrong_clock_stamps_messages_by_median_clock() {
        for wrong in [-100, 100] {
            let (clock, clocks) = new_clocks();
            clock.correct_by_hours(wrong);
            lead_three_voters(&clocks);
            compare(&clock, &clocks, 2, 0);
            compare(&clock, &clocks, 3, 0);
            assert_eq!(hours_since_start(clocks.message_timestamp_ms()), 0, "{wrong}");
            assert_eq!(hours_since_start(clocks.group_time().unwrap().now_ms()), 0, "{wrong}");
            clock.correct_by_hours(-wrong);
            assert_eq!(clocks.message_timestamp_ms(), START_MS);
            // Now a follower's clock is the wrong one. That does not affect the timestamps.
            compare(&clock, &clocks, 2, wrong);
            assert_eq!(clocks.message_timestamp_ms(), START_MS);
        }
    }

    #[test]
    fn leader_with_two_different_clocks_waits_for_the_third() {
        let (clock, clocks) = new_clocks();
        lead_three_voters(&clocks);
        assert!(!clocks.is_group_clock_settled() && clocks.group_time().is_none(), "it knows its own");
        compare(&clock, &clocks, 2, 100);
        assert!(!clocks.is_group_clock_settled());
        // While the two clocks differ, the earlier one counts.
        assert_eq!(
            (
                hours_since_start(clocks.message_timestamp_ms()),
                hours_since_start(clocks.group_time().unwrap().now_ms())
            ),
            (0, 0)
        );
        compare(&clock, &clocks, 3, 0);
        assert!(clocks.is_group_clock_settled());
        assert_eq!(hours_since_start(clocks.message_timestamp_ms()), 0);
        clocks.set_voters_while_leading(BTreeSet::new());
        assert!(clocks.group_time().is_none(), "it does not lead");
        clocks.set_voters_while_leading(BTreeSet::from([1]));
        assert!(clocks.is_group_clock_settled() && clocks.group_time().is_some(), "alone");
        clocks.set_voters_while_leading(BTreeSet::from([1, 4, 5]));
        compare(&clock, &clocks, 4, 100);
        clock.advance(CLOCK_COMPARISON_WAIT);
        assert!(clocks.is_group_clock_settled(), "node 5 does not answer");
    }

    #[test]
    fn log_decides_between_two_clocks_while_the_third_is_absent() {
        for (own, other) in [(0, -10), (-10, 0), (0, 10), (10, 0)] {
            let (clock, clocks) = new_clocks();
            clock.advance(HOUR);
            clocks.set_newest_message(clock.now_ms() - 5_000);
            clock.correct_by_hours(own);
            lead_three_voters(&clocks);
            compare(&clock, &clocks, 2, other);
            let times = |clocks: &Clocks| {
                (
                    hours_since_start(clocks.message_timestamp_ms()),
                    hours_since_start(clocks.time_for_delayed_messages().unwrap().now_ms()),
                )
            };
            assert_eq!(times(&clocks), (1, 1), "{own} {other}");
            // The time does not jump when the third voter returns, so delayed messages keep their delay.
            compare(&clock, &clocks, 3, 0);
            assert_eq!(times(&clocks), (1, 1), "{own} {other}");
        }
    }

    #[test]
    fn clock_of_an_absent_voter_still_decides_between_the_others() {
        for wrong in [-10, 10] {
            let (clock, clocks) = new_clocks();
            lead_three_voters(&clocks);
            compare(&clock, &clocks, 3, 0);
            clock.advance(CLOCK_COMPARISON_MAX_AGE);
            compare(&clock, &clocks, 2, wrong);
            assert_eq!(hours_since_start(clocks.time_for_delayed_messages().unwrap().now_ms()), 0, "{wrong}");
        }
    }

    #[test]
    fn log_timestamps_expire_no_message() {
        let (clock, clocks) = new_clocks();
        clocks.set_newest_message(clock.now_ms());
        lead_three_voters(&clocks);
        compare(&clock, &clocks, 2, -100);
        assert_eq!(
            (
                hours_since_start(clocks.time_for_delayed_messages().unwrap().now_ms()),
                hours_since_start(clocks.message_timestamp_ms())
            ),
            (0, 0)
        );
        assert_eq!(hours_since_start(clocks.group_time().unwrap().now_ms()), -100);
        // Both clocks are now at least 100 hours past the newest message, so its timestamp cannot show which one is right.
        clock.advance(200 * HOUR);
        clocks.set_newest_message(START_MS);
        compare(&clock, &clocks, 2, -100);
        assert_eq!(
            (
                hours_since_start(clocks.time_for_delayed_messages().unwrap().now_ms()),
                hours_since_start(clocks.message_timestamp_ms())
            ),
            (100, 100)
        );
    }

    /// Returns a new leader that has the log of `last`, and has compared its clock with one other.
    fn succeed(clock: &Arc<TestClock>, last: &Clocks, own_hours: i64, other_hours: i64) -> Clocks {
        let next = Clocks { doubts: last.doubts.clone(), ..Clocks::new(clock.clone()) };
        clock.corrected_ms.store(own_hours * HOUR_MS, Ordering::Relaxed);
        lead_three_voters(&next);
        compare(clock, &next, 2, other_hours);
        next
    }

    fn record_doubt(clocks: &Clocks) {
        clocks.doubt_commands().into_iter().for_each(|command| clocks.doubts.apply(command).unwrap());
        assert_eq!(clocks.doubt_commands(), []);
    }

    #[test]
    fn clock_that_is_ahead_gets_no_proof_into_the_log() {
        let (clock, mut clocks) = new_clocks();
        let mut newest_ms = START_MS - HOUR_MS;
        for (own, other) in [(0, 48), (48, 0), (0, 48)] {
            clocks = succeed(&clock, &clocks, own, other);
            clocks.set_newest_message(newest_ms);
            newest_ms = clocks.message_timestamp_ms();
            assert_eq!(hours_since_start(newest_ms), 0);
            assert_eq!(clocks.time_for_delayed_messages().unwrap().now_ms(), newest_ms);
        }
    }

    #[test]
    fn leader_that_is_seconds_ahead_ends_nothing_early() {
        let (clock, clocks) = new_clocks();
        clock.corrected_ms.store(3000, Ordering::Relaxed);
        lead_three_voters(&clocks);
        for member in [2, 3] {
            compare(&clock, &clocks, member, 0);
            clocks.compare_clock(member, START_MS, Duration::from_secs(5));
            assert!(clocks.time_for_delayed_messages().unwrap().now_ms().abs_diff(START_MS) <= 1);
        }
    }

    #[test]
    fn deadline_of_a_sole_voter_counts_elapsed_time_across_steps_of_its_clock() {
        let (clock, clocks) = new_clocks();
        clocks.set_voters_while_leading([1].into());
        for hours in [96, 0, -1] {
            let start_ms = clocks.message_timestamp_ms();
            clock.corrected_ms.store(hours * HOUR_MS, Ordering::Relaxed);
            let elapsed_ms =
                || clocks.time_for_delayed_messages().unwrap().counted_from_ms(start_ms) - start_ms;
            assert_eq!(elapsed_ms(), 0, "{hours}");
            clock.advance(Duration::from_secs(20));
            assert_eq!(elapsed_ms(), 20_000, "{hours}");
        }
    }

    #[test]
    fn end_of_doubt_under_another_leader_ages_nothing() {
        let (clock, clocks) = new_clocks();
        let first = succeed(&clock, &clocks, -10, 0);
        record_doubt(&first);
        let stored_ms = first.message_timestamp_ms();
        clock.advance(HOUR);
        let second = succeed(&clock, &first, -10, 0);
        let time = second.time_for_delayed_messages().unwrap();
        assert_eq!(time.age(stored_ms), HOUR);
        assert_eq!(time.counted_from_ms(START_MS), START_MS, "that may not be the future");
        let third = succeed(&clock, &second, 0, 0);
        // The age is the same before and after the log has the end of the doubt.
        for _ in 0..2 {
            let time = third.group_time().unwrap();
            assert_eq!((time.age(stored_ms), time.cutoff_ms(HOUR)), (HOUR, stored_ms));
            assert_eq!(time.age(START_MS - 20 * HOUR_MS), 21 * HOUR);
            record_doubt(&third);
        }
    }

    #[test]
    fn leader_forgets_a_doubt_that_was_needless() {
        let (clock, clocks) = new_clocks();
        let clocks = succeed(&clock, &clocks, 0, 48);
        record_doubt(&clocks);
        assert_eq!(clocks.doubts.present_error_ms(), Some(48 * HOUR_MS));
        compare(&clock, &clocks, 3, 0);
        record_doubt(&clocks);
        assert_eq!(clocks.doubts.all(), []);
    }

    #[test]
    fn jump_that_was_mended_during_a_restart_keeps_no_message() {
        let (clock, clocks) = new_clocks();
        clock.advance(HOUR);
        clocks.restore(&[ClockCorrection { until_ms: START_MS, by_ms: 1000 * HOUR_MS }]);
        clocks.set_voters_while_leading(BTreeSet::from([1]));
        assert_eq!(clocks.group_time().unwrap().age(START_MS), HOUR);
    }

    #[test]
    fn old_clock_comparisons_expire_no_message() {
        let (clock, clocks) = new_clocks();
        lead_three_voters(&clocks);
        compare(&clock, &clocks, 2, 0);
        assert!(clocks.group_time().is_some());
        clock.advance(CLOCK_COMPARISON_MAX_AGE);
        assert!(clocks.group_time().is_none());
    }

    #[test]
    fn clock_correction_leaves_message_age_unchanged() {
        let (clock, clocks) = new_clocks();
        clock.correct_by_hours(-100);
        clocks.set_voters_while_leading(BTreeSet::from([1]));
        let first = clocks.message_timestamp_ms();
        clock.advance(2 * HOUR);
        let second = clocks.message_timestamp_ms();
        clock.correct_by_hours(100);
        let third = clocks.message_timestamp_ms();
        clock.advance(HOUR);
        let time = clocks.group_time().unwrap();
        assert_eq!(
            (hours_since_start(first), hours_since_start(second), hours_since_start(third)),
            (-100, -98, 2)
        );
        let old = |hours: u32| {
            let cutoff_ms = time.cutoff_ms(hours * HOUR);
            [first, second, third].map(|stamp| stamp <= cutoff_ms)
        };
        assert_eq!([first, second, third].map(|stamp| time.age(stamp)), [3 * HOUR, HOUR, HOUR]);
        assert_eq!(old(4), [false; 3]);
        assert_eq!((old(3), old(2)), ([true, false, false], [true, false, false]));
        assert_eq!(old(1), [true; 3]);
        // A timestamp from a clock that was ahead does not make the message older.
        clock.correct_by_hours(50);
        let ahead = clocks.message_timestamp_ms();
        clock.correct_by_hours(-50);
        clock.advance(HOUR);
        let time = clocks.group_time().unwrap();
        assert!(ahead > time.cutoff_ms(HOUR));
        assert_eq!(time.age(ahead), Duration::ZERO);
    }

    #[test]
    fn follower_that_becomes_leader_knows_of_corrections() {
        let (clock, clocks) = new_clocks();
        clock.correct_by_hours(-100);
        let stored = clocks.now_ms();
        clock.advance(HOUR);
        clocks.now_ms();
        clock.correct_by_hours(100);
        clocks.now_ms();
        lead_three_voters(&clocks);
        compare(&clock, &clocks, 2, 0);
        compare(&clock, &clocks, 3, 0);
        let time = clocks.group_time().unwrap();
        assert!(stored <= time.cutoff_ms(HOUR) && stored > time.cutoff_ms(2 * HOUR));
        // A clock that has been wrong all along does not count as corrected.
        let (clock, clocks) = new_clocks();
        clock.correct_by_hours(-100);
        clocks.now_ms();
        lead_three_voters(&clocks);
        clocks.message_timestamp_ms();
        compare(&clock, &clocks, 2, 0);
        compare(&clock, &clocks, 3, 0);
        assert_eq!(hours_since_start(clocks.group_time().unwrap().cutoff_ms(200 * HOUR)), -200);
    }

    #[tokio::test]
    async fn restarted_member_knows_of_corrections() {
        let (clock, clocks) = new_clocks();
        clock.correct_by_hours(-100);
        clocks.set_voters_while_leading(BTreeSet::from([1]));
        let stored = clocks.message_timestamp_ms();
        clock.correct_by_hours(100);
        clocks.message_timestamp_ms();
        let corrections = clocks.next_corrections().await;
        let (clock, clocks) = new_clocks();
        clock.advance(HOUR);
        clocks.restore(&corrections);
        clocks.set_voters_while_leading(BTreeSet::from([1]));
        let time = clocks.group_time().unwrap();
        assert!(stored <= time.cutoff_ms(HOUR) && stored > time.cutoff_ms(2 * HOUR));
    }

    #[test]
    fn slow_reply_does_not_move_the_group_clock() {
        let (clock, clocks) = new_clocks();
        clock.correct_by_hours(1);
        lead_three_voters(&clocks);
        [2, 3].into_iter().for_each(|member| compare(&clock, &clocks, member, 0));
        let before = clocks.message_timestamp_ms();
        clocks.compare_clock(2, START_MS, Duration::from_secs(3));
        assert_eq!(clocks.message_timestamp_ms(), before);
    }

    #[test]
    fn leader_warns_of_clock_skew_once_per_interval() {
        let (_, clocks) = new_clocks();
        let compare = |member, ahead| clocks.compare_clock(member, START_MS + ahead, Duration::ZERO);
        assert!(!compare(2, 900) && !compare(2, -900), "less than a second");
        assert!(compare(2, 1_500) && !compare(2, 1_500), "not again");
        assert!(compare(3, -2_000), "each by itself");
        assert_eq!(
            (clocks.clock_ahead_ms(2), clocks.clock_ahead_ms(3), clocks.clock_ahead_ms(4)),
            (Some(1_500), Some(-1_999), None)
        );
    }
}
