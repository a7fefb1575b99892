//! The delivery schedule of one delay level. It delivers the messages of the level's queue in the schedule topic in order.
//!
//! All messages of a level have the same delay, so the first one in the queue is due first.
//!
//! Normally, a message's age is the Raft group's time (computed from the voters' clocks) minus its store timestamp. But store
//! timestamps never decrease along the log, so after a clock has run ahead, later messages get timestamps in the future and would
//! wait too long. A message is therefore also due once the level's delay has passed since this leader first saw it, which is
//! slightly later than it was stored. (RocketMQ instead delivers messages with future timestamps immediately, until the clock has
//! caught up.)

use std::collections::VecDeque;
use std::time::Duration;

use crate::state::DelayProgress;
use raftmq_message::RecordView;
use raftmq_message::topic::SCHEDULE_TOPIC;
use raftmq_store::StoreError;

use super::redelivery::Redelivery;
use super::schedule::{
    DelayedMessageSource, DeliveryAction, DeliveryBatch, DeliveryLimit, DeliverySchedule, WaitCondition,
};
use crate::produce::group_clock::ClockReading;

/// A delay level with the progress of its delivery.
#[derive(Debug)]
pub(super) struct LevelSchedule {
    level: u32,
    delay_ms: i64,
    /// The queue offset of the first message that is not delivered yet.
    next: u64,
    /// The value of `next` once the planned delivery is applied.
    planned: u64,
    /// When this leader first saw the messages. A pair `(offset, time)` says that all messages below that queue offset had been
    /// seen by that monotonic time, in ms. Offsets and times are ascending, and the times are multiples of
    /// [`Self::seen_time_precision_ms`].
    seen: VecDeque<(u64, i64)>,
    /// The queue offset and physical offset of the message that the schedule is waiting for. The physical offset is taken from
    /// the record itself, so if the message's ConsumeQueue unit is corrupt, the log has to be searched for it only once.
    waiting: Option<(u64, u64)>,
}

/// A level's delay is divided into this many intervals, and the time at which a message was first seen is rounded up to a
/// whole interval. This bounds both the number of remembered times and the extra delay from rounding.
const SEEN_TIMES_MAX: i64 = 1024;
/// Adding this to a time makes [`to_ms`] round it up.
const ROUND_UP_TO_MS: Duration = Duration::from_nanos(999_999);

impl LevelSchedule {
    /// `next` is the replicated progress: the queue offset of the first message that is not delivered yet.
    pub(super) fn new(level: u32, delay_ms: i64, next: u64) -> Self {
        Self { level, delay_ms, next, planned: next, seen: VecDeque::new(), waiting: None }
    }

    fn seen_time_precision_ms(&self) -> i64 {
        (self.delay_ms.saturating_add(SEEN_TIMES_MAX - 1) / SEEN_TIMES_MAX).max(1)
    }

    /// Records that the queue had messages up to `end` at the monotonic time `passed_ms`.
    fn record_seen_messages(&mut self, end: u64, passed_ms: i64) {
        // The time is rounded up, so that no message is delivered early.
        let seen_time_precision_ms = self.seen_time_precision_ms();
        let at_ms = passed_ms
            .saturating_add(seen_time_precision_ms - 1)
            .div_euclid(seen_time_precision_ms)
            .saturating_mul(seen_time_precision_ms);
        // The new pair of queue offset and time replaces older pairs with the same rounded time.
        while self.seen.back().is_some_and(|(_, seen_ms)| *seen_ms >= at_ms) {
            self.seen.pop_back();
        }
        if self.seen.back().is_none_or(|(seen, _)| *seen < end) {
            self.seen.push_back((end, at_ms));
        }
        let overdue_ms = passed_ms.saturating_sub(self.delay_ms);
        // The oldest pair in `seen` is obsolete if the level's delay has also passed for the next pair, or if all messages
        // below its offset have been delivered.
        while self.seen.get(1).is_some_and(|(_, seen_ms)| *seen_ms <= overdue_ms)
            || (self.seen.len() > 1 && self.seen[0].0 <= self.next)
        {
            self.seen.pop_front();
        }
    }

    /// Returns the time until a message is due; 0 or less if it is due now. An unreadable message (`record` is `None`) counts as
    /// due, so that it is reported and skipped instead of blocking the queue.
    fn remaining_delay_ms(
        &self,
        queue_offset: u64,
        record: Option<&RecordView<'_>>,
        now: &ClockReading,
    ) -> i64 {
        let Some(record) = record else { return 0 };
        let age_ms = to_ms(now.time.age(record.store_timestamp_ms()));
        let seen = self.seen.get(self.seen.partition_point(|(end, _)| *end <= queue_offset));
        let seen_for_ms = seen.map_or(0, |(_, seen_ms)| to_ms(now.monotonic).saturating_sub(*seen_ms));
        self.delay_ms.saturating_sub(age_ms.max(seen_for_ms))
    }
}

fn to_ms(time: Duration) -> i64 {
    i64::try_from(time.as_millis()).unwrap_or(i64::MAX)
}

impl DeliverySchedule for LevelSchedule {
    fn plan_delivery(
        &mut self,
        source: &impl DelayedMessageSource,
        redelivery: &Redelivery,
        now: &ClockReading,
        limit: DeliveryLimit,
    ) -> Result<DeliveryAction, StoreError> {
        let queue_id = self.level - 1;
        let places = source.places_from(SCHEDULE_TOPIC, queue_id, self.next, limit.messages)?;
        let end = source.queue_end(SCHEDULE_TOPIC, queue_id);
        // The last messages may have been stored after `now` was read, so their delay must not count from `now`.
        let seen_at = source.monotonic().max(now.monotonic);
        self.record_seen_messages(end, to_ms(seen_at + ROUND_UP_TO_MS));
        let mut wait = WaitCondition { until_ms: None, for_arrivals: true };
        let mut batch = DeliveryBatch::new(redelivery, limit);
        let mut full = false;
        for place in &places {
            let offset = place.offset;
            let found = self.waiting.filter(|(waiting, _)| *waiting == offset);
            let physical_offset = found.map_or(place.physical_offset, |(_, physical_offset)| physical_offset);
            let message = source.read_message(SCHEDULE_TOPIC, queue_id, offset, physical_offset)?;
            let record = message.as_ref().and_then(|message| RecordView::parse(message.as_ref()).ok());
            let remaining_delay_ms = self.remaining_delay_ms(offset, record.as_ref(), now);
            if remaining_delay_ms > 0 {
                self.waiting = record.map(|record| (offset, record.physical_offset() as u64));
                let until_ms = now.time.now_ms().saturating_add(remaining_delay_ms);
                wait = WaitCondition { until_ms: Some(until_ms), for_arrivals: false };
                break;
            }
            let fits = match record {
                Some(record) if source.is_cancelled(&record) => batch.pass_message(),
                _ => batch.push_message(offset, || Ok(message))?,
            };
            if !fits {
                full = true;
                break;
            }
        }
        full |= batch.processed_count() == limit.messages;
        if batch.processed_count() == 0 {
            return Ok(DeliveryAction::Wait(wait));
        }
        self.planned = places[batch.processed_count() - 1].offset + 1;
        let progress = DelayProgress::Level { level: self.level, from: self.next, to: self.planned };
        Ok(batch.into_action(progress, full))
    }

    fn delivery_applied(&mut self) {
        self.next = self.planned;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::produce::delay::fixture::{MemoryLog, REDELIVERY, delivered_offsets, delivery_limit};
    use crate::produce::delay::schedule::Delivery;

    const DELAY_MS: i64 = 5_000;
    const REAL_QUEUE_PROPERTIES: &str = "REAL_TOPIC\u{1}T\u{2}REAL_QID\u{1}1\u{2}";

    /// Returns a log with one message of delay level 2 for each of these store timestamps.
    fn log(stored_ms: &[i64]) -> MemoryLog {
        let mut log = MemoryLog::default();
        stored_ms.iter().for_each(|at| log.append_message(SCHEDULE_TOPIC, 1, *at, REAL_QUEUE_PROPERTIES));
        log
    }

    /// Returns a clock reading whose monotonic time equals its time of day.
    fn clock_reading_at(now_ms: i64) -> ClockReading {
        ClockReading::at(now_ms, Duration::from_millis(now_ms as u64))
    }

    fn expect_delivery(
        schedule: &mut LevelSchedule,
        log: &MemoryLog,
        now_ms: i64,
        limit: DeliveryLimit,
    ) -> Delivery {
        match schedule.plan_delivery(log, &REDELIVERY, &clock_reading_at(now_ms), limit).unwrap() {
            DeliveryAction::Deliver(delivery) => delivery,
            action => panic!("{action:?}"),
        }
    }

    fn expect_wait(schedule: &mut LevelSchedule, log: &MemoryLog, now_ms: i64) -> WaitCondition {
        match schedule.plan_delivery(log, &REDELIVERY, &clock_reading_at(now_ms), delivery_limit(9)).unwrap()
        {
            DeliveryAction::Wait(wait) => wait,
            action => panic!("{action:?}"),
        }
    }

    #[test]
    fn messages_are_delivered_in_order_when_they_are_due() {
        let log = log(&[100, 100, 101, 110, 200]);
        let mut schedule = LevelSchedule::new(2, DELAY_MS, 0);
        assert_eq!(
            expect_wait(&mut schedule, &log, 5_099),
            WaitCondition { until_ms: Some(5_100), for_arrivals: false }
        );
        let first = expect_delivery(&mut schedule, &log, 5_105, delivery_limit(2));
        assert_eq!((delivered_offsets(&first), first.has_more), (vec![0, 1], true));
        assert_eq!(first.progress, DelayProgress::Level { level: 2, from: 0, to: 2 });
        // The first delivery was not applied, so the next delivery contains the same messages, plus those that became due
        // meanwhile.
        let again = expect_delivery(&mut schedule, &log, 5_110, delivery_limit(9));
        assert_eq!((delivered_offsets(&again), again.has_more), (vec![0, 1, 2, 3], false));
        schedule.delivery_applied();
        assert_eq!(
            expect_wait(&mut schedule, &log, 5_110),
            WaitCondition { until_ms: Some(5_200), for_arrivals: false }
        );
        // A new leader starts from the replicated progress.
        let mut schedule = LevelSchedule::new(2, DELAY_MS, 4);
        assert_eq!(delivered_offsets(&expect_delivery(&mut schedule, &log, 9_999, delivery_limit(9))), [4]);
        schedule.delivery_applied();
        assert_eq!(
            expect_wait(&mut schedule, &log, 9_999),
            WaitCondition { until_ms: None, for_arrivals: true }
        );
        let mut other = LevelSchedule::new(3, DELAY_MS, 0);
        assert_eq!(expect_wait(&mut other, &log, 9_999).until_ms, None);
    }

    #[test]
    fn clock_that_was_ahead_delays_no_message() {
        const HOUR_MS: i64 = 3_600_000;
        let mut log = log(&[80, HOUR_MS, HOUR_MS]);
        let mut schedule = LevelSchedule::new(2, DELAY_MS, 0);
        assert_eq!(expect_wait(&mut schedule, &log, 100).until_ms, Some(5_080));
        log.append_message(SCHEDULE_TOPIC, 1, HOUR_MS, REAL_QUEUE_PROPERTIES);
        assert_eq!(expect_wait(&mut schedule, &log, 2_100).until_ms, Some(5_080));
        assert_eq!(delivered_offsets(&expect_delivery(&mut schedule, &log, 5_080, delivery_limit(9))), [0]);
        schedule.delivery_applied();
        assert_eq!(expect_wait(&mut schedule, &log, 5_080).until_ms, Some(5_100));
        assert_eq!(
            delivered_offsets(&expect_delivery(&mut schedule, &log, 5_100, delivery_limit(9))),
            [1, 2]
        );
        schedule.delivery_applied();
        // Message 3 has a timestamp an hour ahead, but is due `DELAY_MS` after the leader first saw it at 2,100 ms.
        assert_eq!(expect_wait(&mut schedule, &log, 5_100).until_ms, Some(7_100));
        assert_eq!(delivered_offsets(&expect_delivery(&mut schedule, &log, 7_100, delivery_limit(9))), [3]);
        schedule.delivery_applied();
    }

    #[test]
    fn message_that_is_stored_during_planning_is_not_delivered_early() {
        let mut log = log(&[400]);
        log.read_at = Duration::from_millis(400);
        let mut schedule = LevelSchedule::new(2, DELAY_MS, 0);
        expect_wait(&mut schedule, &log, 100);
        assert_eq!(expect_wait(&mut schedule, &log, 5_399).until_ms, Some(5_400));
        assert_eq!(delivered_offsets(&expect_delivery(&mut schedule, &log, 5_400, delivery_limit(9))), [0]);
    }

    #[test]
    fn corrected_clock_changes_no_delay() {
        const HOUR_MS: i64 = 3_600_000;
        let log = log(&[10 * HOUR_MS]);
        let mut schedule = LevelSchedule::new(2, DELAY_MS, 0);
        let mut remaining_delay_ms = |now_ms, passed_ms| {
            let now = ClockReading::at(now_ms, Duration::from_millis(passed_ms));
            match schedule.plan_delivery(&log, &REDELIVERY, &now, delivery_limit(9)).unwrap() {
                DeliveryAction::Wait(wait) => wait.until_ms.unwrap() - now_ms,
                DeliveryAction::Deliver(_) => 0,
            }
        };
        assert_eq!(remaining_delay_ms(10 * HOUR_MS, 100), DELAY_MS);
        assert_eq!(remaining_delay_ms(2 * HOUR_MS, 1_100), DELAY_MS - 1_000, "the clock was ahead");
        assert_eq!(remaining_delay_ms(2 * HOUR_MS + 4_000, 5_100), 0);
    }

    #[test]
    fn number_of_remembered_arrival_times_is_bounded() {
        let mut schedule = LevelSchedule::new(2, DELAY_MS, 0);
        for at in 0..4 * DELAY_MS {
            schedule.record_seen_messages(at as u64, at);
            assert!(schedule.seen.len() <= SEEN_TIMES_MAX as usize + 2, "{}", schedule.seen.len());
            assert!(schedule.seen.iter().is_sorted_by(|a, b| a.0 < b.0 && a.1 < b.1));
        }
    }

    #[test]
    fn unreadable_queue_is_an_error() {
        let mut log = log(&[0]);
        log.fails = true;
        let mut schedule = LevelSchedule::new(2, DELAY_MS, 0);
        assert!(
            schedule
                .plan_delivery(&log, &REDELIVERY, &clock_reading_at(DELAY_MS), delivery_limit(1))
                .is_err()
        );
        log.fails = false;
        assert_eq!(
            delivered_offsets(&expect_delivery(&mut schedule, &log, DELAY_MS, delivery_limit(1))),
            [0]
        );
    }

    #[test]
    fn byte_limit_bounds_a_delivery_and_allows_one_message() {
        let log = log(&[0; 5]);
        let mut schedule = LevelSchedule::new(2, DELAY_MS, 0);
        let all = expect_delivery(&mut schedule, &log, DELAY_MS, delivery_limit(9));
        let one = all.records.len() / 5;
        for (bytes, count) in [(0, 1), (one, 1), (2 * one - 1, 1), (2 * one, 2), (5 * one, 5)] {
            let delivery =
                expect_delivery(&mut schedule, &log, DELAY_MS, DeliveryLimit { bytes, ..delivery_limit(9) });
            assert_eq!((delivery.count, delivery.has_more), (count, count < 5), "{bytes}");
        }
    }

    #[test]
    fn undeliverable_message_is_skipped() {
        let mut log = log(&[0]);
        log.append_message(SCHEDULE_TOPIC, 1, 0, "DELAY\u{1}2\u{2}");
        log.append_message(SCHEDULE_TOPIC, 1, 0, REAL_QUEUE_PROPERTIES);
        let mut schedule = LevelSchedule::new(2, DELAY_MS, 0);
        let delivery = expect_delivery(&mut schedule, &log, DELAY_MS, delivery_limit(9));
        assert_eq!(delivered_offsets(&delivery), [0, 2]);
        assert_eq!(delivery.progress, DelayProgress::Level { level: 2, from: 0, to: 3 });
        let omitted =
            expect_delivery(&mut schedule, &log, DELAY_MS, DeliveryLimit { omit: true, ..delivery_limit(1) });
        assert_eq!((omitted.count, omitted.progress), (0, DelayProgress::Level { level: 2, from: 0, to: 1 }));
    }
}
