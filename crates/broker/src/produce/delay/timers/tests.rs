use std::collections::BTreeSet;
use std::time::Duration;

use proptest::prelude::*;

use super::*;
use crate::produce::delay::fixture::{MemoryLog, REDELIVERY, delivered_offsets, delivery_limit};
use crate::produce::delay::schedule::Delivery;

const START_MS: i64 = 1_700_000_000_000;

fn clock_reading_at(now_ms: i64) -> ClockReading {
    ClockReading::at(now_ms, Duration::ZERO)
}

#[derive(Clone, Debug)]
enum TestStep {
    /// Messages arrive, each with a delay in ms from now, or `None` for a message without a due time. If the flag is false, they
    /// are not visible in the ConsumeQueue yet.
    Arrive(Vec<Option<i64>>, bool),
    /// All messages in the log become visible in the ConsumeQueue.
    Publish,
    /// The clock advances by this many ms, or is set back if the value is negative.
    Pass(i64),
    /// The members drop the one-minute slots of their timer indexes whose messages have all been delivered.
    Drop,
    /// The leader plans deliveries. The first field limits the messages in each delivery. The second is the number of
    /// deliveries that are applied; one more is planned but not applied.
    Deliver(usize, usize),
    /// The leader changes, and all messages become visible in the ConsumeQueue. If the first flag is set, one last delivery of
    /// the old leader is applied without that leader learning of it. If the second is set, the new leader has rebuilt its timer
    /// index.
    Failover(bool, bool),
}

fn test_step() -> impl Strategy<Value = TestStep> {
    let due = prop_oneof![
        4 => (-3_000..3_000i64).prop_map(Some),
        2 => (0..5i64).prop_map(Some),
        2 => (0..200_000i64).prop_map(Some),
        1 => Just(None),
        1 => Just(Some(i64::MAX)),
    ];
    prop_oneof![
        4 => (prop::collection::vec(due, 1..20), prop::bool::weighted(0.8))
            .prop_map(|(dues, published)| TestStep::Arrive(dues, published)),
        1 => Just(TestStep::Publish),
        4 => prop_oneof![0..50i64, 0..5_000i64, 0..100_000i64, -5_000..0i64, -100_000..0i64].prop_map(TestStep::Pass),
        1 => Just(TestStep::Drop),
        6 => (1..12usize, 0..4usize).prop_map(|(messages, steps)| TestStep::Deliver(messages, steps)),
        1 => any::<(bool, bool)>().prop_map(|(applied, rebuilt)| TestStep::Failover(applied, rebuilt)),
    ]
}

/// A model of a Raft group: its log, its replicated delivery progress, the leader's schedule, and the messages delivered so far.
struct TimerCluster {
    log: MemoryLog,
    /// The due time of each message, indexed by queue offset.
    due: Vec<i64>,
    now_ms: i64,
    progress: TimerProgress,
    delivered: BTreeSet<u64>,
    schedule: TimerSchedule,
    due_soon_max: usize,
}

impl TimerCluster {
    fn new(due_soon_max: usize) -> Self {
        let mut cluster = Self {
            log: MemoryLog::default(),
            due: Vec::new(),
            now_ms: START_MS,
            progress: TimerProgress::default(),
            delivered: BTreeSet::new(),
            schedule: TimerSchedule::new(TimerProgress::default()),
            due_soon_max,
        };
        cluster.restart();
        cluster
    }

    /// Recreates the schedule from the replicated progress, as a new leader does.
    fn restart(&mut self) {
        self.schedule =
            TimerSchedule { due_soon_max: self.due_soon_max, ..TimerSchedule::new(self.progress) };
    }

    fn add_message(&mut self, delay_ms: Option<i64>) {
        let due_ms = delay_ms.map_or(0, |delay_ms| self.now_ms.saturating_add(delay_ms));
        let timer =
            if delay_ms.is_some() { format!("TIMER_OUT_MS\u{1}{due_ms}\u{2}") } else { String::new() };
        let properties = format!("REAL_TOPIC\u{1}T\u{2}REAL_QID\u{1}0\u{2}{timer}");
        self.log.append_message(TIMER_TOPIC, 0, self.now_ms, &properties);
        self.due.push(due_ms);
    }

    /// Plans a delivery of at most `messages` messages. Returns `None` if the schedule waits instead.
    fn plan(&mut self, messages: usize) -> Option<Delivery> {
        match self
            .schedule
            .plan_delivery(&self.log, &REDELIVERY, &clock_reading_at(self.now_ms), delivery_limit(messages))
            .unwrap()
        {
            DeliveryAction::Deliver(delivery) => Some(delivery),
            DeliveryAction::Wait(wait) => {
                self.check_wait(wait);
                None
            }
        }
    }

    /// Checks that the schedule waits only if no visible message is due, and wakes up in time for the next one.
    ///
    /// After the clock was set back, a message may not be due yet although messages with later due times have been delivered.
    /// Such a message is allowed to hold up those behind it in the queue, so they are left out of the check.
    fn check_wait(&self, wait: WaitCondition) {
        assert!(wait.for_arrivals);
        let shown = self.log.queue_end(TIMER_TOPIC, 0);
        let bound = last_delivered_key(&self.progress);
        let held = (self.progress.scanned..shown).find(|offset| {
            (self.due[*offset as usize], *offset) <= bound && self.due[*offset as usize] > self.now_ms
        });
        let open: Vec<_> = (0..held.map_or(shown, |held| held + 1))
            .zip(&self.due)
            .filter(|(offset, _)| !self.delivered.contains(offset))
            .collect();
        let first = open.iter().map(|(_, due_ms)| **due_ms).min();
        assert!(
            first.is_none_or(|first| first > self.now_ms),
            "a message due at {first:?} is not delivered at {}",
            self.now_ms
        );
        assert!(wait.until_ms.is_none_or(|until_ms| until_ms > self.now_ms), "{wait:?} at {}", self.now_ms);
        if let Some(first) = first.filter(|first| *first < i64::MAX) {
            assert!(wait.until_ms.is_some_and(|until_ms| until_ms <= first), "{wait:?} for {first}");
        }
    }

    /// Applies a delivery to the replicated progress, and checks its messages.
    fn apply(&mut self, delivery: &Delivery) {
        let DelayProgress::Timer { from, to } = delivery.progress else { panic!("{delivery:?}") };
        assert_eq!(from, self.progress);
        self.progress = to;
        let offsets = delivered_offsets(delivery);
        for offset in &offsets {
            assert!(self.due[*offset as usize] <= self.now_ms, "{offset} is early");
            assert!(self.delivered.insert(*offset), "{offset} was delivered before");
        }
        // Late messages (those that arrived after a message with a later due time was delivered) come first, in the order of
        // arrival. The other messages follow in the order of their due times.
        let late =
            offsets.iter().take_while(|o| (self.due[**o as usize], **o) <= last_delivered_key(&from)).count();
        assert!(offsets[..late].is_sorted());
        assert!(offsets[late..].is_sorted_by_key(|offset| (self.due[*offset as usize], *offset)));
        // The delivery progress has to describe exactly the delivered messages.
        let expected: BTreeSet<_> = (0..to.scanned)
            .filter(|offset| (self.due[*offset as usize], *offset) <= last_delivered_key(&to))
            .collect();
        assert_eq!(self.delivered, expected);
    }

    /// Plans a delivery of at most `messages` messages and applies it. Returns false if no delivery was planned.
    fn plan_and_apply(&mut self, messages: usize) -> bool {
        let Some(delivery) = self.plan(messages) else { return false };
        assert!(delivery.count as usize <= messages);
        self.apply(&delivery);
        self.schedule.delivery_applied();
        true
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 256, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn every_message_is_delivered_once_and_not_early(
        ops in prop::collection::vec(test_step(), 1..60),
        due_soon_max in prop_oneof![2..10usize, Just(CACHED_TIMERS_MAX)],
    ) {
        let mut cluster = TimerCluster::new(due_soon_max);
        for op in ops {
            match op {
                TestStep::Arrive(dues, published) => {
                    if !published || cluster.log.unpublished > 0 {
                        cluster.log.unpublished += dues.len() as u64;
                    }
                    dues.into_iter().for_each(|due| cluster.add_message(due));
                }
                TestStep::Publish => cluster.log.unpublished = 0,
                TestStep::Pass(ms) => cluster.now_ms += ms,
                TestStep::Drop => cluster.log.drop_timers_before(cluster.progress.due_ms),
                TestStep::Deliver(messages, steps) => {
                    for _ in 0..steps {
                        cluster.plan_and_apply(messages);
                    }
                    // This last delivery is planned but never applied.
                    cluster.plan(messages);
                }
                TestStep::Failover(applied, rebuilt) => {
                    if applied && let Some(delivery) = cluster.plan(5) {
                        cluster.apply(&delivery);
                    }
                    cluster.log.unpublished = 0;
                    if rebuilt {
                        cluster.log.rebuild_timer_index();
                    }
                    cluster.restart();
                }
            }
        }
        cluster.log.unpublished = 0;
        while cluster.plan_and_apply(3) {}
        cluster.now_ms *= 2;
        while cluster.plan_and_apply(100) {}
        prop_assert!((0..).zip(&cluster.due).all(|(o, due)| *due == i64::MAX || cluster.delivered.contains(&o)));
    }
}

#[test]
fn undeliverable_message_counts_as_delivered() {
    let mut cluster = TimerCluster::new(CACHED_TIMERS_MAX);
    cluster.add_message(Some(0));
    cluster.log.append_message(TIMER_TOPIC, 0, START_MS, &format!("TIMER_OUT_MS\u{1}{START_MS}\u{2}"));
    cluster.due.push(START_MS);
    cluster.add_message(Some(0));
    let delivery = cluster.plan(10).unwrap();
    assert_eq!(delivered_offsets(&delivery), [0, 2]);
    let to = TimerProgress { scanned: 3, due_ms: START_MS, offset: 2 };
    assert_eq!(delivery.progress, DelayProgress::Timer { from: TimerProgress::default(), to });

    // With `omit`, which is set after the log has refused a message, the first message is skipped as well.
    let omit = DeliveryLimit { omit: true, ..delivery_limit(1) };
    let DeliveryAction::Deliver(delivery) =
        cluster.schedule.plan_delivery(&cluster.log, &REDELIVERY, &clock_reading_at(START_MS), omit).unwrap()
    else {
        panic!("nothing is due")
    };
    assert_eq!((delivery.count, delivery.records.len(), delivery.has_more), (0, 0, true));
    cluster.schedule.delivery_applied();
    assert_eq!(delivered_offsets(&cluster.plan(10).unwrap()), [2]);
}

#[test]
fn clock_that_was_ahead_delivers_no_message_early() {
    const HOUR_MS: i64 = 3_600_000;
    let mut cluster = TimerCluster::new(CACHED_TIMERS_MAX);
    cluster.add_message(Some(HOUR_MS));
    cluster.now_ms += HOUR_MS;
    assert!(cluster.plan_and_apply(1));
    // The new leader has a correct clock. Some new messages have earlier due times than messages that are already
    // delivered.
    cluster.now_ms -= HOUR_MS;
    cluster.restart();
    [0, 5, 3, 2 * HOUR_MS].into_iter().for_each(|delay_ms| cluster.add_message(Some(delay_ms)));
    let offsets = |cluster: &mut TimerCluster| {
        let delivery = cluster.plan(9)?;
        cluster.apply(&delivery);
        cluster.schedule.delivery_applied();
        assert!(!delivery.has_more);
        Some(delivered_offsets(&delivery))
    };
    assert_eq!(offsets(&mut cluster), Some(vec![1]));
    cluster.now_ms += 4;
    assert_eq!(offsets(&mut cluster), None);
    cluster.now_ms += 1;
    assert_eq!(offsets(&mut cluster), Some(vec![2, 3]));
    cluster.now_ms += 2 * HOUR_MS;
    assert_eq!(offsets(&mut cluster), Some(vec![4]));
}

#[test]
fn corrupt_unit_delivers_no_message_early() {
    const HOUR_MS: i64 = 3_600_000;
    let mut cluster = TimerCluster::new(CACHED_TIMERS_MAX);
    cluster.add_message(Some(HOUR_MS));
    assert!(!cluster.plan_and_apply(1));
    cluster.add_message(Some(HOUR_MS));
    cluster.log.corrupt_queue_unit(TIMER_TOPIC, 0, 1, |unit| {
        (unit.tags_code, unit.physical_offset) = (START_MS, 77)
    });
    assert!(!cluster.plan_and_apply(1));
    cluster.now_ms += HOUR_MS;
    assert!(cluster.plan_and_apply(9));
    assert_eq!(cluster.delivered, BTreeSet::from([0, 1]));
}

#[test]
fn unreadable_queue_is_an_error() {
    let mut cluster = TimerCluster::new(CACHED_TIMERS_MAX);
    cluster.add_message(Some(0));
    cluster.log.fails = true;
    assert!(
        cluster
            .schedule
            .plan_delivery(&cluster.log, &REDELIVERY, &clock_reading_at(START_MS), delivery_limit(1))
            .is_err()
    );
    cluster.log.fails = false;
    assert!(cluster.plan_and_apply(1));
}

#[test]
fn timer_index_is_read_before_its_messages_are_due() {
    let mut cluster = TimerCluster::new(CACHED_TIMERS_MAX);
    let wait = |cluster: &mut TimerCluster| match cluster.schedule.plan_delivery(
        &cluster.log,
        &REDELIVERY,
        &clock_reading_at(cluster.now_ms),
        delivery_limit(1),
    ) {
        Ok(DeliveryAction::Wait(wait)) => wait.until_ms.map(|until_ms| until_ms - cluster.now_ms),
        action => panic!("{action:?}"),
    };
    assert_eq!(wait(&mut cluster), None);
    cluster.add_message(Some(3_600_000));
    // The timer index was empty, so the cache's horizon is unlimited. The new message goes straight into the cache, and the
    // schedule can sleep until exactly its due time.
    assert_eq!(wait(&mut cluster), Some(3_600_000));
    cluster.restart();
    let first_wait_ms = wait(&mut cluster).unwrap();
    assert!((3_600_000 - EARLY_WAKE_MAX_MS..3_600_000).contains(&first_wait_ms), "{first_wait_ms}");
    cluster.now_ms += first_wait_ms;
    let mut plans = 0;
    while cluster.now_ms < START_MS + 3_600_000 {
        cluster.now_ms += wait(&mut cluster).unwrap();
        plans += 1;
    }
    assert_eq!(cluster.now_ms, START_MS + 3_600_000);
    assert!(plans <= 8, "{plans} plans within a minute");
    assert!(cluster.plan_and_apply(1));
}

/// The schedule may wake up this long before a message is due, to read the message's one-minute slot from the timer index.
const EARLY_WAKE_MAX_MS: i64 = 60_000 + CACHE_REFILL_MARGIN_MS;

#[test]
fn units_in_light_queues_count_towards_the_size_of_a_delivery() {
    let queues: Vec<_> = (0..1000).map(|number| format!("%LMQ%{number}")).collect();
    let properties = raftmq_message::properties::from_pairs([
        ("REAL_TOPIC", "T"),
        ("REAL_QID", "0"),
        ("INNER_MULTI_DISPATCH", queues.join(",").as_str()),
    ]);
    let record = crate::produce::delay::fixture::delayed_record(TIMER_TOPIC, 0, &properties);
    let redelivery = REDELIVERY;
    let mut batch = DeliveryBatch::new(&redelivery, delivery_limit(1000));
    while batch.push_message(0, || Ok(Some(&record))).unwrap() {}
    assert_eq!(batch.processed_count(), 12, "each takes 82 kB of 1 MiB, although its record has 9 kB");
}
