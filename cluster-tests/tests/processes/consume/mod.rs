//! Tests of the Rust client's consumers against a group of real broker processes. Some tests kill the leader while they consume.
//!
//! | module | contents |
//! |---|---|
//! | `sharing` | consumers of a group share a topic without loss, and without duplicates if no fault happens |
//! | `poll` | consumers that pull or poll messages themselves |
//! | `order` | one consumer at a time consumes each queue in order |
//! | `retry` | messages that fail to be consumed: retries and dead letters |
//! | `delayed` | delayed messages |
//! | `selection` | filters, broadcasting, offset resets and reads from followers |
//! | `hostile` | hostile consumers that must not harm the others |
//!
//! No test measures speed. The timeouts only end tests that hang.

mod delayed;
mod hostile;
mod order;
mod poll;
mod retry;
mod selection;
mod sharing;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use raftmq_checks::checker::{ConsumptionRules, check_consumption, unconsumed_count};
use raftmq_checks::deliveries::Deliveries;
use raftmq_checks::history::SendHistory;
use raftmq_client::{
    Client, ClientConfig, Message, MessageExt, MessageQueue, Producer, PullConsumer, PullOptions,
};
use raftmq_cluster_tests::attack;
use raftmq_cluster_tests::harness::{BROKER_NAME, Group, GroupOptions, Leases, PortKind};
use raftmq_cluster_tests::test_consumer::{TestConsumer, TestConsumerOptions};
use raftmq_cluster_tests::workload::{self, Workload, WorkloadOptions};
use raftmq_remoting::Command;
use serde_json::Value;
use tokio::runtime::Runtime;

use crate::TIMEOUT;

/// The polling interval while waiting for a condition.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The time to wait for late duplicates after all messages have arrived.
const SETTLE_TIME: Duration = Duration::from_secs(1);
/// The group counts as serving once it has acknowledged this many more messages.
const SERVING_ACKS_MIN: u64 = 500;
/// The number of queues of a topic.
const QUEUES: u32 = 8;

/// Starts a group with these extra flags for its brokers, and waits until all members have caught up.
fn start_group(flags: &[&str]) -> Group {
    let flags = flags.iter().map(|flag| (*flag).to_owned()).collect();
    // These tests allow duplicates only for the leader changes that they cause.
    let mut group =
        Group::start(&GroupOptions { flags, leases: Leases::VeryLong, ..GroupOptions::default() }).unwrap();
    group.wait_all_caught_up(TIMEOUT).unwrap();
    group
}

/// Returns the options of a load that is light enough for consumers in a debug build. `run` is written into every message body,
/// to tell this load's messages from those of other loads.
fn load_options(group: &Group, run: u64) -> WorkloadOptions {
    let pause = Duration::from_millis(4);
    WorkloadOptions {
        queues: QUEUES,
        connections: 4,
        pause,
        ..crate::light_workload(group.name_servers(), run)
    }
}

fn start_load(options: &WorkloadOptions) -> Workload {
    let workload = Workload::start(options.clone()).unwrap();
    workload.wait_for_acks(SERVING_ACKS_MIN, TIMEOUT).unwrap();
    workload
}

/// Kills the leader under load and starts it again.
fn kill_leader(group: &mut Group, workload: &Workload) {
    let leader = group.wait_all_caught_up(TIMEOUT).unwrap();
    group.kill_node(leader.node_id).unwrap();
    group.wait_new_leader(&leader, TIMEOUT).unwrap();
    workload.wait_for_acks(SERVING_ACKS_MIN, TIMEOUT).unwrap();
    group.start_node(leader.node_id).unwrap();
    group.wait_all_caught_up(TIMEOUT).unwrap();
}

/// Waits for `SERVING_ACKS_MIN` acknowledgements, stops the workload, and asserts that every message was acknowledged.
fn stop_load(workload: Workload) -> SendHistory {
    workload.wait_for_acks(SERVING_ACKS_MIN, TIMEOUT).unwrap();
    let message_timeout = workload.options().message_timeout;
    let history = workload.stop().unwrap();
    assert_eq!(history.unacknowledged_count(), 0, "a message was not acknowledged in {message_timeout:?}");
    history
}

/// Starts `count` consumers and waits until they have divided the topic's queues among themselves.
fn start_consumers(count: u32, options: &TestConsumerOptions, log: &Deliveries) -> Vec<TestConsumer> {
    let consumers: Vec<_> =
        (1..=count).map(|number| TestConsumer::start(number, options, log).unwrap()).collect();
    wait_until("the queues to be shared", || {
        let shares: Vec<_> = consumers.iter().map(|consumer| consumer.queues(&options.topic).len()).collect();
        shares.iter().all(|share| *share > 0) && shares.iter().sum::<usize>() == QUEUES as usize
    });
    consumers
}

fn wait_until(what: &str, mut condition: impl FnMut() -> bool) {
    let start = Instant::now();
    while !condition() {
        assert!(start.elapsed() < TIMEOUT, "waited {TIMEOUT:?} in vain for {what}");
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Sleeps long enough for late duplicates to show up. Call it after all expected messages have arrived.
fn wait_for_late_duplicates() {
    std::thread::sleep(SETTLE_TIME);
}

/// Waits until all acknowledged messages are consumed, and then for late duplicates. Shuts the consumers down and checks their
/// deliveries.
fn check_deliveries(
    history: &SendHistory,
    log: &Deliveries,
    consumers: Vec<TestConsumer>,
    rules: ConsumptionRules,
) {
    let acknowledged = history.acknowledged_count() as usize;
    // This closure runs after every delivery, so the cheap comparison of counts comes before the expensive `unconsumed_count`.
    let is_complete =
        |deliveries: &[_]| deliveries.len() >= acknowledged && unconsumed_count(history, deliveries) == 0;
    let is_complete = log.wait_until(TIMEOUT, is_complete);
    wait_for_late_duplicates();
    consumers.into_iter().for_each(TestConsumer::leave_group);
    let verdict = check_consumption(history, &log.all_deliveries(), rules);
    assert!(verdict.is_clean() && is_complete, "{verdict}");
}

/// A client for tests that send and read messages themselves.
struct TestClient {
    runtime: Runtime,
    client: Client,
    producer: Producer,
}

impl TestClient {
    fn new(group: &Group) -> Self {
        let mut builder = tokio::runtime::Builder::new_multi_thread();
        let runtime = builder.worker_threads(1).enable_all().build().unwrap();
        let runtime_guard = runtime.enter();
        let client = Client::new(ClientConfig::new(&group.name_servers()));
        // The timeouts are long enough that the first attempt nearly always succeeds: a second attempt may store the message
        // twice, and these tests count messages.
        let (try_timeout, send_timeout) = (Duration::from_secs(10), Duration::from_secs(20));
        let producer =
            Producer::new(client.clone(), "cluster-tests").unwrap().with_timeouts(try_timeout, send_timeout);
        drop(runtime_guard);
        Self { runtime, client, producer }
    }

    /// Sends a message and returns its offset message id.
    fn send(&self, message: &Message) -> String {
        self.runtime.block_on(self.producer.send(message)).unwrap().offset_message_id
    }

    /// Returns all messages that a queue currently holds, or none if its maximum offset cannot be queried.
    fn read_queue(&self, topic: &str, queue_id: i32) -> Vec<MessageExt> {
        let queue = MessageQueue { topic: topic.to_owned(), broker_name: BROKER_NAME.to_owned(), queue_id };
        let mut messages = Vec::new();
        self.runtime.block_on(async {
            let consumer = PullConsumer::new(self.client.clone(), "cluster-tests-reader").unwrap();
            let Ok(end) = self.client.max_offset(&queue).await else { return };
            let mut offset = 0;
            while offset < end {
                let result = consumer.pull(&queue, offset, PullOptions::default()).await.unwrap();
                offset = result.next_begin_offset;
                messages.extend(result.messages);
            }
        });
        messages
    }
}

/// Sends a request to a node, asserts that it succeeds, and returns the reply.
fn call_node(group: &Group, node: u64, code: i32, fields: &Value, body: &[u8]) -> Command {
    let to = group.node(node).addr(PortKind::Client);
    let answer = attack::call(to, &attack::encode_request(code, fields, body)).unwrap();
    assert_eq!(answer.code, 0, "code {code}: {:?}", answer.remark);
    answer
}

/// Counts the occurrences of each item.
fn count_occurrences<T: Ord>(things: impl IntoIterator<Item = T>) -> BTreeMap<T, usize> {
    let mut counts = BTreeMap::new();
    for thing in things {
        *counts.entry(thing).or_insert(0) += 1;
    }
    counts
}

/// Creates a topic with [`QUEUES`] queues.
fn create_topic(group: &Group, topic: &str) {
    let options = WorkloadOptions { topic: topic.to_owned(), ..load_options(group, 0) };
    workload::prepare_topic(&options).unwrap();
}
