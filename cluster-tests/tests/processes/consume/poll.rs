//! Tests of `LitePullConsumer`: polling as part of a consumer group, and seeking to an offset.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use raftmq_checks::body::MessageStamp;
use raftmq_client::{ConsumeFromWhere, LitePullConsumer, LitePullConsumerConfig, MessageSelector};
use tokio::task::JoinHandle;

use super::*;

const POLL_TIMEOUT: Duration = Duration::from_millis(500);

/// A consumer in the consumer group `pollers` that polls a topic in the background until it is stopped.
struct PollingConsumer {
    test_client: TestClient,
    stop: Arc<AtomicBool>,
    polled: Arc<Mutex<Vec<MessageExt>>>,
    task: JoinHandle<()>,
}

impl PollingConsumer {
    fn start(group: &Group, topic: &str) -> Self {
        let test_client = TestClient::new(group);
        let (stop, polled) = (Arc::new(AtomicBool::new(false)), Arc::new(Mutex::new(Vec::new())));
        let (client, topic) = (test_client.client.clone(), topic.to_owned());
        let (stopped, received) = (stop.clone(), polled.clone());
        let task = test_client.runtime.spawn(async move {
            let config = LitePullConsumerConfig {
                consume_from_where: ConsumeFromWhere::FirstOffset,
                ..LitePullConsumerConfig::new("pollers")
            };
            let consumer = LitePullConsumer::start(client, config).await.unwrap();
            consumer.subscribe(&topic, MessageSelector::all()).await.unwrap();
            // Each poll commits the offsets of the previous one. Stopping only after an empty poll leaves nothing uncommitted.
            loop {
                let messages = consumer.poll(POLL_TIMEOUT).await.unwrap();
                if messages.is_empty() && stopped.load(Ordering::Acquire) {
                    break;
                }
                received.lock().unwrap().extend(messages);
            }
            consumer.shutdown().await.unwrap();
        });
        Self { test_client, stop, polled, task }
    }

    /// Waits until all acknowledged messages were polled, stops the consumer and returns the polled messages.
    fn stop_when_complete(self, history: &SendHistory) -> Vec<MessageExt> {
        wait_until("the acknowledged messages to be polled", || {
            unpolled_count(history, &count_copies(&self.polled.lock().unwrap())) == 0
        });
        self.stop.store(true, Ordering::Release);
        self.test_client.runtime.block_on(self.task).unwrap();
        std::mem::take(&mut *self.polled.lock().unwrap())
    }
}

/// Counts how often each message occurs. The key is the identity in its body: workload run, producer and sequence number.
fn count_copies(messages: &[MessageExt]) -> BTreeMap<(u64, u32, u64), usize> {
    let stamp = |message: &MessageExt| {
        let stamp = MessageStamp::parse(&message.body).unwrap();
        (stamp.run, stamp.producer, stamp.sequence)
    };
    count_occurrences(messages.iter().map(stamp))
}

/// Counts the acknowledged messages that the consumer has not polled yet.
fn unpolled_count(history: &SendHistory, polled: &BTreeMap<(u64, u32, u64), usize>) -> usize {
    let producers = history.producers.iter().enumerate();
    let sent = producers.flat_map(|(producer, producer_history)| {
        let messages = producer_history.messages.iter().enumerate();
        messages
            .map(move |(sequence, message)| ((history.run, producer as u32, sequence as u64), message.ack))
    });
    sent.filter(|(stamp, ack)| ack.is_some() && !polled.contains_key(stamp)).count()
}

#[test]
fn polling_group_gets_all_messages_and_resumes_after_killed_leader() {
    let mut group = start_group(&[]);
    let options = load_options(&group, 81);
    workload::prepare_topic(&options).unwrap();
    let poller = PollingConsumer::start(&group, &options.topic);
    let workload = start_load(&options);
    kill_leader(&mut group, &workload);
    let history = stop_load(workload);
    poller.stop_when_complete(&history);

    let poller = PollingConsumer::start(&group, &options.topic);
    let history = stop_load(start_load(&WorkloadOptions { run: 82, ..options.clone() }));
    let second_run = poller.stop_when_complete(&history);
    let positions =
        count_occurrences(second_run.iter().map(|message| (message.queue_id, message.queue_offset)));
    let repeated: Vec<_> = positions.into_iter().filter(|(_, times)| *times > 1).collect();
    assert!(repeated.is_empty(), "delivered again: {repeated:?}");
    assert!(
        count_copies(&second_run).keys().all(|(run, ..)| *run == 82),
        "the group got messages again that it had consumed before"
    );

    // A consumer with manually assigned queues can seek to any offset.
    let test_client = TestClient::new(&group);
    let queue_messages = test_client.read_queue(&options.topic, 0);
    let reread = test_client.runtime.block_on(async {
        let config = LitePullConsumerConfig::new("seekers");
        let consumer = LitePullConsumer::start(test_client.client.clone(), config).await.unwrap();
        let queues = consumer.fetch_message_queues(&options.topic).await.unwrap();
        let queue = queues.iter().find(|queue| queue.queue_id == 0).unwrap();
        consumer.assign(std::slice::from_ref(queue)).await.unwrap();
        let middle = queue_messages.len() / 2;
        consumer.seek(queue, queue_messages[middle].queue_offset).await.unwrap();
        let mut reread = Vec::new();
        while reread.len() < queue_messages.len() - middle {
            reread.extend(consumer.poll(TIMEOUT).await.unwrap());
        }
        let since = queue_messages[middle].store_timestamp_ms;
        let offset = consumer.offset_for_timestamp(queue, since).await.unwrap();
        let first = queue_messages.iter().find(|message| message.store_timestamp_ms >= since).unwrap();
        assert_eq!(offset, first.queue_offset);
        consumer.shutdown().await.unwrap();
        reread
    });
    assert_eq!(count_copies(&reread), count_copies(&queue_messages[queue_messages.len() / 2..]));
}
