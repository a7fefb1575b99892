//! Failed messages: their retries, and the dead letters that remain after the last retry.

use std::sync::{Arc, Mutex};

use super::*;

/// Broker flags that set eight delay levels of one second each, so that retries, which start at level 3, come quickly.
const SHORT_RETRY_DELAYS: [&str; 2] = ["--message-delay-level", "1s 1s 1s 1s 1s 1s 1s 1s"];

/// The fields of a delivered message that the listener records for the test to check.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct SeenMessage {
    message_id: Option<String>,
    reconsume_times: i32,
    origin: Option<String>,
    topic: String,
}

fn property(message: &MessageExt, name: &str) -> Option<String> {
    message.property(name).map(str::to_owned)
}

#[test]
fn message_becomes_dead_letter_with_original_id_after_last_retry() {
    const MESSAGES: usize = 20;
    let group = start_group(&SHORT_RETRY_DELAYS);
    create_topic(&group, "Hopeless");
    let seen = Arc::new(Mutex::new(Vec::new()));
    let mut options = TestConsumerOptions::new(group.name_servers(), "Hopeless", "hopeless");
    options.config.max_reconsume_times = Some(2);
    options.is_consumed = Arc::new({
        let seen = seen.clone();
        move |message| {
            seen.lock().unwrap().push(SeenMessage {
                message_id: message.message_id.clone(),
                reconsume_times: message.reconsume_times,
                origin: property(message, "ORIGIN_MESSAGE_ID"),
                topic: message.topic.clone(),
            });
            false
        }
    });
    let consumers = start_consumers(2, &options, &Deliveries::default());
    let test_client = TestClient::new(&group);
    let sent: Vec<_> = (0..MESSAGES)
        .map(|n| test_client.send(&Message::new("Hopeless", format!("{n}")).with_keys(&n.to_string())))
        .collect();
    wait_until("all messages to become dead letters", || {
        test_client.read_queue("%DLQ%hopeless", 0).len() >= MESSAGES
    });
    wait_for_late_duplicates();
    consumers.into_iter().for_each(TestConsumer::leave_group);

    let dead_letters = test_client.read_queue("%DLQ%hopeless", 0);
    let origins =
        count_occurrences(dead_letters.iter().filter_map(|message| property(message, "ORIGIN_MESSAGE_ID")));
    assert_eq!(
        origins,
        count_occurrences(sent.iter().cloned()),
        "each message is one dead letter with its original id"
    );
    for message in &dead_letters {
        assert_eq!(property(message, "RETRY_TOPIC").as_deref(), Some("Hopeless"));
        assert_eq!(message.reconsume_times, 3);
        assert_eq!(property(message, "KEYS").unwrap().as_bytes(), &message.body[..]);
    }
    let seen = seen.lock().unwrap();
    assert_eq!(seen.len(), 3 * MESSAGES, "{seen:?}");
    let tries = count_occurrences(seen.iter().map(|seen| (seen.message_id.clone(), seen.reconsume_times)));
    assert!(tries.len() == seen.len() && tries.keys().all(|(_, times)| (0..3).contains(times)), "{tries:?}");
    for seen in seen.iter() {
        assert_eq!(seen.topic, "Hopeless", "listeners see the original topic");
        assert_eq!(seen.origin.is_some(), seen.reconsume_times > 0);
        assert!(seen.origin.iter().all(|origin| sent.contains(origin)));
    }
}

#[test]
fn message_sent_back_is_redelivered_despite_killed_leader() {
    let mut group = start_group(&SHORT_RETRY_DELAYS);
    let options = load_options(&group, 41);
    workload::prepare_topic(&options).unwrap();
    let log = Deliveries::default();
    let mut consumer_options = TestConsumerOptions::new(group.name_servers(), &options.topic, "second-try");
    consumer_options.is_consumed =
        Arc::new(|message| message.reconsume_times > 0 || message.queue_offset % 10 != 0);
    let consumers = start_consumers(2, &consumer_options, &log);
    let workload = start_load(&options);
    kill_leader(&mut group, &workload);
    let history = stop_load(workload);

    let is_acknowledged = |stamp: &raftmq_checks::body::MessageStamp| {
        let sent = &history.producers[stamp.producer as usize].messages[stamp.sequence as usize];
        sent.ack.is_some()
    };
    let unconsumed_count = |deliveries: &[raftmq_checks::deliveries::Delivery]| {
        let consumed =
            deliveries.iter().filter(|delivery| delivery.consumed).filter_map(|delivery| delivery.stamp);
        let consumed =
            count_occurrences(consumed.filter(is_acknowledged).map(|stamp| (stamp.producer, stamp.sequence)));
        history.acknowledged_count() as usize - consumed.len()
    };
    wait_until("everything to be consumed", || unconsumed_count(&log.all_deliveries()) == 0);
    consumers.into_iter().for_each(TestConsumer::leave_group);
    assert!(
        log.all_deliveries().iter().any(|delivery| delivery.is_retry && delivery.consumed),
        "no message was retried"
    );
    assert!(log.all_deliveries().iter().all(|delivery| delivery.stamp.is_some_and(|stamp| stamp.run == 41)));
}
