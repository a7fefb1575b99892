//! Tests that a corrupt byte in the timer index or a ConsumeQueue neither hides nor repeats a delayed message.

use std::time::Duration;

use raftmq_message::RecordView;
use raftmq_message::topic::{SCHEDULE_TOPIC, TIMER_TOPIC};
use raftmq_store::UNIT_SIZE;
use raftmq_world::SystemClock;

use super::fixture::{REDELIVERY, delayed_record, delivered_offsets, delivery_limit, numbered_record};
use super::level::LevelSchedule;
use super::schedule::{DelayedMessageSource, DeliveryAction, DeliverySchedule, StoreSource};
use crate::produce::group_clock::ClockReading;
use crate::tests::{open_store, store_records, with_each_byte_corrupt};

const REAL_QUEUE_PROPERTIES: &str = "REAL_TOPIC\u{1}T\u{2}REAL_QID\u{1}0\u{2}";
const MINUTE_MS: i64 = 60_000;
const MESSAGE_COUNT: u64 = 5;

#[test]
fn corrupt_timer_entry_hides_no_message() {
    let due_ms = |n: u64| 7 * MINUTE_MS + 1000 - n as i64;
    let timer = |n| {
        delayed_record(TIMER_TOPIC, 0, &format!("{REAL_QUEUE_PROPERTIES}TIMER_OUT_MS\u{1}{}\u{2}", due_ms(n)))
    };
    let dir = store_records((0..MESSAGE_COUNT).map(timer));
    let path = dir.path().join("timer").join(format!("{:020}", 7)).join(format!("{:020}", 0));
    let (store, views) = open_store(dir.path());
    let state = crate::state::State::default();
    let timers = crate::produce::waiting_timers::WaitingTimers::new(
        store.clone(),
        state.clone(),
        views.timers.clone(),
    );
    let clock = SystemClock::default();
    let source = StoreSource { store: &store, timers: &timers, state: &state, clock: &clock };
    let written = std::fs::read(&path).unwrap();
    with_each_byte_corrupt(&path, 0..MESSAGE_COUNT * 32, |at| {
        let due = source.timers_due((0, 0), i64::MAX, u64::MAX, 100).unwrap();
        let due: Vec<_> = due.iter().map(|entry| (entry.queue_offset, entry.due_ms)).collect();
        let expected: Vec<_> = (0..MESSAGE_COUNT).rev().map(|n| (n, due_ms(n))).collect();
        assert_eq!(due, expected, "a wrong byte at {at}");
        assert!(written == std::fs::read(&path).unwrap(), "the corrupt byte at {at} is not repaired");
    });
    store.close().unwrap();
}

#[test]
fn corrupt_queue_unit_neither_hides_nor_repeats_delayed_message() {
    // All records have the same size, so a corrupt ConsumeQueue unit can point at the record of another message.
    let dir = store_records(
        (0..MESSAGE_COUNT).map(|n| numbered_record(SCHEDULE_TOPIC, 1, REAL_QUEUE_PROPERTIES, n)),
    );
    let path = dir.path().join("consumequeue").join(SCHEDULE_TOPIC).join("1").join(format!("{:020}", 0));
    let (store, views) = open_store(dir.path());
    let state = crate::state::State::default();
    let timers = crate::produce::waiting_timers::WaitingTimers::new(
        store.clone(),
        state.clone(),
        views.timers.clone(),
    );
    let clock = SystemClock::default();
    let source = StoreSource { store: &store, timers: &timers, state: &state, clock: &clock };
    let unit = UNIT_SIZE as u64;
    with_each_byte_corrupt(&path, 2 * unit..3 * unit, |at| {
        let action = LevelSchedule::new(2, 0, 0)
            .plan_delivery(&source, &REDELIVERY, &ClockReading::at(5000, Duration::ZERO), delivery_limit(100))
            .unwrap();
        let DeliveryAction::Deliver(delivery) = action else {
            panic!("{action:?} with a wrong byte at {at}")
        };
        assert_eq!(
            delivered_offsets(&delivery),
            (0..MESSAGE_COUNT).collect::<Vec<_>>(),
            "a wrong byte at {at}"
        );
    });
    for offset in 0..MESSAGE_COUNT {
        for physical_offset in [0, 64, store.max_physical_offset() - 1, u64::MAX >> 1] {
            let found = store.read_message(SCHEDULE_TOPIC, 1, offset, physical_offset).unwrap().unwrap();
            let found = RecordView::parse(found.as_ref()).unwrap();
            assert_eq!(found.queue_offset() as u64, offset);
        }
    }
    assert!(store.read_message(SCHEDULE_TOPIC, 1, MESSAGE_COUNT, 0).unwrap().is_none());
    store.close().unwrap();
}
