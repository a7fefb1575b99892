//! [`Pace`]: keeps consumer groups within their rate limits.
//!
//! Each delivery books the time that its messages take at the allowed rate. A queue that finds the present booked gets the
//! next free time as a *turn*, so the queues of a consumer group are served in the order in which they have asked.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use raftmq_world::hash::{HashMap, hash_of};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

/// Unused time is kept for at least this long, because readers come for their turns with a delay.
const BURST_TIME_MIN: Duration = Duration::from_millis(300);
/// A consumer that works on a whole batch asks seldom, so the time of one batch is kept too, up to this time.
const BURST_TIME_MAX: Duration = Duration::from_secs(2);
/// Consumers that are known to work for longer keep the time of their work, up to this time.
const WORK_TIME_MAX: Duration = Duration::from_secs(60);
/// The usual size of a batch.
const BATCH_MESSAGES: usize = 32;
/// One delivery has the messages of the unused time and of at most this much more, but at least one message.
const DELIVERY_TIME_MAX: Duration = Duration::from_millis(50);
/// A turn that has not been taken for this long is lost.
const TURN_TIME: Duration = Duration::from_secs(2);
/// No turn is given out that lies further ahead, so that a higher limit soon has an effect.
const BOOKED_TIME_MAX: Duration = Duration::from_secs(30);
/// At most this much borrowed time is paid back, because a count can also jump when a leader changes.
const DEBT_TIME_MAX: Duration = Duration::from_secs(15);
/// The demand of a consumer group is that of about this time.
const DEMAND_TIME: Duration = Duration::from_secs(1);
/// A consumer group that has not read for this long has no demand.
const IDLE_TIME: Duration = Duration::from_secs(60);
/// After this long it is forgotten with its unused time, which a consumer needs when it returns from a slow batch.
const REMEMBERED_TIME: Duration = Duration::from_secs(3600);

/// The demand of a consumer group at one broker group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Deserialize, Serialize)]
pub struct Demand {
    /// The part of its limit that the consumer group has just used without waiting.
    pub used: f64,
    /// True while the consumer group waits for turns. It then uses its whole share.
    pub is_held: bool,
    /// The number of all its deliveries under this limit. Earlier releases don't report it.
    #[serde(default)]
    pub total: Option<u64>,
}

impl Demand {
    fn equal_share(others: &[Self]) -> f64 {
        1.0 / (others.len() + 1) as f64
    }

    /// Returns the part of a limit that one broker group gets, given the demands at all others. Those that need less than an
    /// equal part leave the rest to the others.
    pub fn share(self, others: &[Self]) -> f64 {
        let equal = Self::equal_share(others);
        let wants_more = |demand: &Self| demand.is_held || demand.used > equal;
        if !wants_more(&self) {
            return equal;
        }
        let (hungry, modest): (Vec<&Self>, Vec<&Self>) = others.iter().partition(|other| wants_more(other));
        (1.0 - modest.iter().map(|other| other.used).sum::<f64>()) / (hungry.len() + 1) as f64
    }
}

/// Learns how long consumers work on their batches. Consumers that stay away although the limit has withheld messages from them
/// are working. That has to happen twice in a row, so that neither an idle time nor a restart is followed by a burst.
struct WorkTime {
    learned: Duration,
    /// The last absence that began with withheld messages.
    last_absence: Duration,
    returned_at: Instant,
    /// The time from which the consumers could have asked again.
    free_at: Instant,
    has_withheld: bool,
}

impl WorkTime {
    fn new(now: Instant) -> Self {
        Self {
            learned: Duration::ZERO,
            last_absence: Duration::ZERO,
            returned_at: now,
            free_at: now,
            has_withheld: false,
        }
    }

    /// Notes a request, and returns for how long unused time is kept, which is at least `usual`.
    fn kept_time(&mut self, usual: Duration, now: Instant) -> Duration {
        let absence = now.saturating_duration_since(self.free_at).min(WORK_TIME_MAX);
        if absence > usual {
            let work = if self.has_withheld { absence } else { Duration::ZERO };
            self.learned = self.learned.max(work.min(self.last_absence));
            self.last_absence = work;
            self.returned_at = now;
        } else if now - self.returned_at > self.learned.max(self.last_absence) {
            *self = Self::new(now);
        }
        self.learned.max(usual)
    }

    fn note_answer(&mut self, wanted: usize, answer: Result<usize, Duration>, now: Instant) {
        self.has_withheld = answer != Ok(wanted);
        self.free_at = now + answer.err().unwrap_or_default();
    }
}

/// Compares the deliveries of all broker groups with the limit. A broker group lends its unused time to the others, but also keeps it
/// for its own next burst, so those that have borrowed it may have to pay it back.
struct Balance {
    /// The time of the limit that is unused, or overdrawn if it is negative.
    seconds: f64,
    totals: Vec<Option<u64>>,
    counted_at: Instant,
}

impl Balance {
    /// Counts the deliveries since the last call, and returns true if they leave time to borrow.
    fn count(&mut self, totals: Vec<Option<u64>>, limit: u64, now: Instant) -> bool {
        let pairs = totals.iter().zip(&self.totals).filter(|_| totals.len() == self.totals.len());
        let count: u64 = pairs.filter_map(|(total, before)| (*total)?.checked_sub((*before)?)).sum();
        let seconds = self.seconds + (now - self.counted_at).as_secs_f64() - count as f64 / limit as f64;
        let seconds = seconds.clamp(-DEBT_TIME_MAX.as_secs_f64(), BURST_TIME_MAX.as_secs_f64());
        *self = Self { seconds, totals, counted_at: now };
        seconds >= 0.0
    }
}

struct Schedule {
    limit: u64,
    share: Option<f64>,
    booked_until: Instant,
    /// The beginning and the number of messages of each turn, by the hash of its queue.
    turns: HashMap<u64, (Instant, usize)>,
    /// The messages that were delivered without a wait until `counted_at`. Their weight falls with their age.
    delivered: f64,
    counted_at: Instant,
    /// A reader that has had to wait is back by this time, unless it has caught up.
    held_until: Instant,
    work_time: WorkTime,
    total: u64,
    balance: Balance,
}

impl Schedule {
    fn new(limit: u64, now: Instant) -> Self {
        Self {
            limit,
            share: None,
            booked_until: now,
            turns: HashMap::default(),
            delivered: 0.0,
            counted_at: now,
            held_until: now,
            work_time: WorkTime::new(now),
            total: 0,
            balance: Balance { seconds: BURST_TIME_MIN.as_secs_f64(), totals: Vec::new(), counted_at: now },
        }
    }

    fn is_idle(&self, now: Instant) -> bool {
        now >= self.booked_until.max(self.counted_at) + IDLE_TIME
    }

    fn delivered_at(&self, now: Instant) -> f64 {
        self.delivered * (-(now - self.counted_at).div_duration_f64(DEMAND_TIME)).exp()
    }

    /// The new share also applies to the turns that are given out.
    fn change_share(&mut self, share: f64, equal_share: f64, now: Instant) {
        let before = self.share.replace(share).unwrap_or(equal_share);
        let begins = self.turns.values_mut().map(|(begin, _)| begin);
        for time in begins.chain([&mut self.booked_until, &mut self.held_until]).filter(|time| **time > now) {
            *time = now + (*time - now).mul_f64(before / share);
        }
    }

    fn admit(&mut self, queue: u64, wanted: usize, rate: f64, now: Instant) -> Result<usize, Duration> {
        let batch_time = Duration::try_from_secs_f64(wanted.max(BATCH_MESSAGES) as f64 / rate);
        let usual = batch_time.unwrap_or(Duration::MAX).clamp(BURST_TIME_MIN, BURST_TIME_MAX);
        let kept = self.work_time.kept_time(usual, now);
        let turn = self.turns.remove(&queue).filter(|(begin, _)| now < *begin + TURN_TIME);
        let (begin, count) = match turn {
            Some(turn) => turn,
            None if self.booked_until > now + BOOKED_TIME_MAX => return Err(BOOKED_TIME_MAX),
            None => {
                let begin = self.booked_until.max(now.checked_sub(kept).unwrap_or(now));
                let time = now.saturating_duration_since(begin) + DELIVERY_TIME_MAX;
                let count = wanted.min((rate * time.as_secs_f64()) as usize).max(1);
                self.booked_until = begin + Duration::from_secs_f64(count as f64 / rate);
                (begin, count)
            }
        };
        if now < begin {
            self.turns.insert(queue, (begin, count));
            self.held_until = self.held_until.max(begin + BURST_TIME_MIN);
            // The turn can move forward, and must not be missed then.
            return Err((begin - now).min(TURN_TIME / 4));
        }
        let at_once = if turn.is_some() { 0 } else { count.min(wanted) };
        self.delivered = self.delivered_at(now) + at_once as f64;
        self.counted_at = now;
        self.total += count.min(wanted) as u64;
        Ok(count.min(wanted))
    }
}

struct Schedules {
    by_group: HashMap<String, Schedule>,
    /// The share of a consumer group whose demands are not known yet.
    equal_share: f64,
}

/// The schedules of the consumer groups that have a limit. A limit applies to the whole cluster, so each broker group has a
/// *share* of it.
pub struct Pace(Mutex<Schedules>);

impl Default for Pace {
    fn default() -> Self {
        Self(Mutex::new(Schedules { by_group: HashMap::default(), equal_share: 1.0 }))
    }
}

impl Pace {
    /// Returns how many of the `wanted` messages of a queue may be delivered now, which is at least one.
    ///
    /// # Errors
    /// Returns the time after which the reader should ask again.
    pub(super) fn admit(
        &self,
        group: &str,
        limit: u64,
        queue: (&str, u32),
        wanted: usize,
    ) -> Result<usize, Duration> {
        let now = Instant::now();
        let Schedules { by_group, equal_share } = &mut *self.0.lock();
        let schedule = by_group.entry(group.to_owned()).or_insert_with(|| Schedule::new(limit, now));
        if schedule.limit != limit {
            *schedule = Schedule { share: schedule.share, ..Schedule::new(limit, now) };
        }
        let rate = limit as f64 * schedule.share.unwrap_or(*equal_share);
        let answer = schedule.admit(hash_of(queue), wanted, rate, now);
        schedule.work_time.note_answer(wanted, answer, now);
        answer
    }

    /// Returns the demand of each consumer group that has read recently.
    pub fn demands(&self) -> BTreeMap<String, Demand> {
        let now = Instant::now();
        let by_group = &mut self.0.lock().by_group;
        by_group.retain(|_, schedule| {
            schedule.turns.retain(|_, (begin, _)| now < *begin + TURN_TIME);
            schedule.share = schedule.share.filter(|_| !schedule.is_idle(now));
            now < schedule.booked_until + REMEMBERED_TIME
        });
        let demand = |schedule: &Schedule| Demand {
            used: schedule.delivered_at(now) / DEMAND_TIME.as_secs_f64() / schedule.limit as f64,
            is_held: now < schedule.held_until,
            total: Some(schedule.total),
        };
        let active = by_group.iter().filter(|(_, schedule)| !schedule.is_idle(now));
        active.map(|(group, schedule)| (group.clone(), demand(schedule))).collect()
    }

    /// Divides the limits of consumer groups equally among this many broker groups, until their demands are known.
    pub fn set_broker_groups(&self, count: usize) {
        self.0.lock().equal_share = 1.0 / count.max(1) as f64;
    }

    /// Takes this broker group's share of each limit, given the demands at each other broker group.
    pub fn share_with(&self, others: &[BTreeMap<String, Demand>]) {
        for (group, own) in self.demands() {
            let others: Vec<_> =
                others.iter().map(|other| other.get(&group).copied().unwrap_or_default()).collect();
            let Schedules { by_group, equal_share } = &mut *self.0.lock();
            if let Some(schedule) = by_group.get_mut(&group) {
                let now = Instant::now();
                let totals = others.iter().chain([&own]).map(|demand| demand.total).collect();
                let may_borrow = schedule.balance.count(totals, schedule.limit, now);
                let share = if may_borrow { own.share(&others) } else { Demand::equal_share(&others) };
                schedule.change_share(share, *equal_share, now);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Lets each queue ask every 100 ms for as long as it gets messages, and returns what the queues get in 10 s.
    async fn delivered(limit: u64, queues: u32) -> Vec<usize> {
        let pace = Pace::default();
        let mut counts = vec![0; queues as usize];
        for _ in 0..100 {
            for queue_id in 0..queues {
                while let Ok(count) = pace.admit("G", limit, ("T", queue_id), 32) {
                    counts[queue_id as usize] += count;
                }
            }
            tokio::time::advance(Duration::from_millis(100)).await;
        }
        counts
    }

    #[tokio::test(start_paused = true)]
    async fn limit_holds_and_all_queues_get_their_part() {
        for (limit, queues) in [(1, 1), (10, 8), (100, 1), (100, 16), (5000, 1), (5000, 64)] {
            let counts = delivered(limit, queues).await;
            let all = counts.iter().sum::<usize>() as u64;
            assert!(all.abs_diff(limit * 10) <= limit / 2, "{all} messages at the limit {limit}");
            let least = counts.iter().min().unwrap();
            assert!(*least as u64 * 2 >= all / u64::from(queues), "{counts:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn consumer_of_batches_that_stays_below_the_limit_gets_whole_batches() {
        let pace = Pace::default();
        pace.admit("G", 20, ("T", 0), 32).unwrap();
        for _ in 0..5 {
            tokio::time::advance(Duration::from_millis(2200)).await;
            assert_eq!(pace.admit("G", 20, ("T", 0), 32), Ok(32));
        }
    }

    /// Waits for a batch of up to `wanted` messages, and returns its size.
    async fn take(pace: &Pace, limit: u64, queue_id: u32, wanted: usize) -> usize {
        loop {
            match pace.admit("G", limit, ("T", queue_id), wanted) {
                Ok(count) => return count,
                Err(wait) => tokio::time::advance(wait).await,
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn slow_consumers_below_the_limit_get_whole_batches_from_their_third_round_on() {
        for (limit, consumers, work_seconds) in
            [(5, 1, 8), (1, 1, 40), (100, 2, 600), (20, 4, 8), (100, 8, 5)]
        {
            let pace = Pace::default();
            for round in 0..8 {
                for queue_id in 0..consumers {
                    let count = take(&pace, limit, queue_id, 32).await;
                    assert!(round < 2 || count == 32, "{count} in round {round} at the limit {limit}");
                }
                tokio::time::advance(Duration::from_secs(work_seconds)).await;
                pace.demands();
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn neither_idle_times_nor_a_restart_allow_a_larger_burst() {
        let pace = Pace::default();
        for left_at_pause in [0, 0, 0, 15, 0] {
            let mut backlog = 32;
            while backlog > left_at_pause {
                let count = take(&pace, 5, 0, backlog).await;
                assert!(count <= 10, "{count} messages at once");
                backlog -= count;
            }
            tokio::time::advance(Duration::from_secs(30)).await;
        }
    }

    /// Returns what three broker groups deliver in these ticks of 50 ms. `arrivals` gives the new messages of each queue, by
    /// tick and broker group.
    async fn delivered_by_three(
        limit: usize,
        queues: usize,
        ticks: std::ops::Range<usize>,
        arrivals: impl Fn(usize, usize) -> usize,
    ) -> usize {
        let paces = [(); 3].map(|()| Pace::default());
        paces.iter().for_each(|pace| pace.set_broker_groups(3));
        let mut backlogs = vec![vec![0; queues]; 3];
        let mut count = 0;
        for tick in 0..ticks.end {
            for (index, pace) in paces.iter().enumerate() {
                for (queue_id, left) in (0..).zip(&mut backlogs[index]) {
                    *left += arrivals(tick, index);
                    while *left > 0
                        && let Ok(got) = pace.admit("G", limit as u64, ("T", queue_id), 32.min(*left))
                    {
                        *left -= got;
                        count += if ticks.contains(&tick) { got } else { 0 };
                    }
                }
                if tick % 5 == 0 {
                    pace.share_with(&[1, 2].map(|step| paces[(index + step) % 3].demands()));
                }
            }
            tokio::time::advance(Duration::from_millis(50)).await;
        }
        count
    }

    #[tokio::test(start_paused = true)]
    async fn limit_stays_in_use_while_broker_groups_run_out_of_messages() {
        for (limit, queues) in [(5, 4), (10, 1), (10, 4), (200, 4), (1000, 16)] {
            let backlog =
                |tick, index| if tick == 0 { [25, 42, 1000][index] * limit / 10 / queues } else { 0 };
            let count = delivered_by_three(limit, queues, 80..280, backlog).await;
            assert!(count.abs_diff(limit * 10) * 10 <= limit * 6, "{count} messages at the limit {limit}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn bursts_at_other_broker_groups_do_not_exceed_the_limit() {
        for (limit, burst, interval) in [(10, 12, 100), (100, 60, 40)] {
            let arrivals = |tick, index| if index == 0 || tick % interval == 0 { burst } else { 0 };
            let count = delivered_by_three(limit, 1, 200..800, arrivals).await;
            assert!(count.abs_diff(limit * 30) <= limit, "{count} messages at the limit {limit}");
        }
    }

    #[test]
    fn broker_groups_with_a_backlog_share_what_the_others_leave() {
        let held = Demand { used: 0.5, is_held: true, total: None };
        let modest = Demand { used: 0.25, is_held: false, total: None };
        let idle = Demand::default();
        assert_eq!(held.share(&[]), 1.0);
        assert_eq!(held.share(&[idle, idle]), 1.0);
        assert_eq!(held.share(&[held, modest, idle]), 0.375);
        assert_eq!(idle.share(&[held]), 0.5);
    }
}
