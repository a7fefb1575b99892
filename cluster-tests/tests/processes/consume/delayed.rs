//! Delayed messages arrive exactly once and not early, even if the leader is killed.

use raftmq_cluster_tests::readback::{DelayedWorkload, check_delayed};

use super::*;

#[test]
fn delayed_messages_arrive_once_despite_killed_leader() {
    let mut group = start_group(&["--message-delay-level", "1s 2s"]);
    let kinds = [
        ("ByLevel", "DELAY\u{1}1\u{2}", 51, 1000),
        ("BySecondLevel", "DELAY\u{1}2\u{2}", 52, 2000),
        ("ByTime", "TIMER_DELAY_MS\u{1}700\u{2}", 53, 700),
    ];
    let start = |(topic, properties, run, delay_ms): &(&str, &str, u64, u64)| {
        let options = WorkloadOptions {
            topic: (*topic).to_owned(),
            properties: (*properties).to_owned(),
            connections: 2,
            ..load_options(&group, *run)
        };
        (start_load(&options), Duration::from_millis(*delay_ms))
    };
    let workloads: Vec<_> = kinds.iter().map(start).collect();
    kill_leader(&mut group, &workloads[0].0);
    let delayed_workloads = workloads.into_iter().map(|(workload, delay)| {
        let options = workload.options().clone();
        DelayedWorkload { options, delay, history: stop_load(workload) }
    });
    let delayed_workloads: Vec<_> = delayed_workloads.collect();
    for (delayed, (verdict, lateness)) in
        delayed_workloads.iter().zip(check_delayed(&delayed_workloads, TIMEOUT).unwrap())
    {
        let topic = &delayed.options.topic;
        assert!(verdict.is_clean(), "{topic}: {verdict}");
        assert!(verdict.read > 0);
        println!("{topic}: {verdict}, {lateness:?}");
    }
}

#[test]
fn overdue_message_is_delivered_at_once_and_too_long_delay_is_refused() {
    let group = start_group(&[]);
    create_topic(&group, "Due");
    let test_client = TestClient::new(&group);
    let past = Message::new("Due", "past").with_deliver_time_ms(1);
    let queue = MessageQueue { topic: "Due".to_owned(), broker_name: BROKER_NAME.to_owned(), queue_id: 0 };
    test_client.runtime.block_on(test_client.producer.send_to(&past, &queue)).unwrap();
    wait_until("the message", || test_client.read_queue("Due", 0).len() == 1);
    let far = Message::new("Due", "far").with_delay_time_ms(367 * 24 * 3600 * 1000);
    let error = test_client.runtime.block_on(test_client.producer.send_to(&far, &queue)).unwrap_err();
    assert!(error.to_string().contains("31622400000"), "{error}");
    wait_for_late_duplicates();
    assert_eq!(test_client.read_queue("Due", 0).len(), 1, "the overdue message was delivered twice");
}
