//! One consumer at a time consumes each queue in order.

use super::*;

/// Returns the options for a slow consumer that consumes each queue in order.
fn ordered_options(group: &Group, topic: &str, name: &str) -> TestConsumerOptions {
    // Slow the listener down, so that two consumers working on the same queue would overlap in time and be detected.
    let processing_time = Duration::from_micros(500);
    TestConsumerOptions {
        in_order: true,
        processing_time,
        ..TestConsumerOptions::new(group.name_servers(), topic, name)
    }
}

#[test]
fn queue_order_survives_killed_leader_and_changing_consumers() {
    let mut group = start_group(&[]);
    let options = load_options(&group, 31);
    workload::prepare_topic(&options).unwrap();
    let log = Deliveries::default();
    let consumer_options = ordered_options(&group, &options.topic, "in-order");
    let mut consumers = start_consumers(2, &consumer_options, &log);
    let workload = start_load(&options);
    kill_leader(&mut group, &workload);
    consumers.remove(0).leave_group();
    workload.wait_for_acks(SERVING_ACKS_MIN, TIMEOUT).unwrap();
    consumers.push(TestConsumer::start(3, &consumer_options, &log).unwrap());
    let third = consumers.last().unwrap();
    wait_until("the third member to get queues", || !third.queues(&options.topic).is_empty());
    let history = stop_load(workload);
    // Three disturbances may cause duplicates: the killed leader, the consumer that left and the one that joined.
    check_deliveries(&history, &log, consumers, ConsumptionRules { disturbances: 3, in_order: true });
    let deliveries_by_consumer =
        count_occurrences(log.all_deliveries().iter().map(|delivery| delivery.member));
    assert_eq!(deliveries_by_consumer.len(), 3, "{deliveries_by_consumer:?}");
}

#[test]
fn queue_waits_for_unconsumed_message() {
    let group = start_group(&[]);
    let options = load_options(&group, 32);
    workload::prepare_topic(&options).unwrap();
    let log = Deliveries::default();
    let mut consumer_options = ordered_options(&group, &options.topic, "suspended");
    consumer_options.config.suspend_current_queue_time = Duration::from_millis(10);
    // The listener fails twice for every 50th message of a queue, and succeeds on the third attempt.
    consumer_options.is_consumed =
        std::sync::Arc::new(|message| message.queue_offset % 50 != 7 || message.reconsume_times >= 2);
    let consumers = start_consumers(2, &consumer_options, &log);
    let history = stop_load(start_load(&options));
    check_deliveries(&history, &log, consumers, ConsumptionRules { disturbances: 0, in_order: true });
    let tries = count_occurrences(
        log.all_deliveries().iter().map(|delivery| (delivery.queue, delivery.queue_offset)),
    );
    for ((queue, offset), times) in tries {
        let expected = if offset % 50 == 7 { 3 } else { 1 };
        assert_eq!(times, expected, "offset {offset} of queue {queue}");
    }
}
