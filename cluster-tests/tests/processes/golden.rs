//! Tests that this build can open data directories that an earlier build has written. For each version of the on-disk format,
//! `tests/golden/` has an archive of a three-node group's directories, written by the first build with that format.
//!
//! The ignored test `golden::write_the_archive` replaces the archive of the current format. That is only allowed before a
//! release has used the format. Later the archive must not change, as every later build has to read it.
//!
//! `owed` and `release` have further files, with the features that later releases have added.

mod owed;
mod release;

use std::path::PathBuf;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};

use raftmq_checks::topic_recreation::TopicRecreation;
use raftmq_client::{
    Client, ClientConfig, Message, MessageQueue, Producer, PullConsumer, PullOptions, TopicConfig, World,
};
use raftmq_cluster_tests::commit_logs;
use raftmq_cluster_tests::harness::{BROKER_NAME, Group, GroupOptions, pack};

use crate::TIMEOUT;

/// The number of queues of the topic `Plain`.
const QUEUES: u32 = 3;
/// The archive's topic `Plain` has this many messages from before a checkpoint and as many from after it, spread evenly over its
/// queues.
const MESSAGES: u32 = 300;
/// The offset that the consumer group has committed in each queue.
const COMMITTED_OFFSET: i64 = 40;
/// The number of delayed messages in each of [`DELAYED_TOPICS`]. Their delay is one minute, so they are pending in the archive.
const DELAYED_MESSAGES: u32 = 5;
const DELAYED_TOPICS: [&str; 2] = ["ByLevel", "ByTime"];

/// Returns the path of the archive written with version `format` of the disk format.
fn archive_path(format: u32) -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join(format!("tests/golden/format-{format}.tar.gz"))
}

/// Returns options with small segments, and with a retention so long that the archive's old messages do not expire.
fn group_options() -> GroupOptions {
    let flags = ["--retention-hours", "1000000"].map(str::to_owned).to_vec();
    GroupOptions { segment_size: "64KiB".to_owned(), flags, ..GroupOptions::default() }
}

fn message_queue(topic: &str, queue_id: u32) -> MessageQueue {
    MessageQueue { topic: topic.to_owned(), broker_name: BROKER_NAME.to_owned(), queue_id: queue_id as i32 }
}

/// Returns the body of message `number`. Bodies vary in length up to about 600 bytes, so that the messages fill several segments.
fn message_body(number: u32) -> Vec<u8> {
    format!("message {number} ").into_bytes().repeat(number as usize % 50 + 1)
}

async fn create_topic(client: &Client, name: &str, queues: u32) {
    let queues = queues as i32;
    let config = TopicConfig {
        topic_name: name.to_owned(),
        read_queue_nums: queues,
        write_queue_nums: queues,
        ..TopicConfig::default()
    };
    client.create_topic(&config).await.unwrap();
}

/// Returns the bodies of all messages of a queue.
async fn read_queue(client: &Client, queue: &MessageQueue) -> Vec<Vec<u8>> {
    let consumer = PullConsumer::new(client.clone(), "reader").unwrap();
    let (mut bodies, end) = (Vec::new(), client.max_offset(queue).await.unwrap());
    while (bodies.len() as i64) < end {
        let result = consumer.pull(queue, bodies.len() as i64, PullOptions::default()).await.unwrap();
        assert!(!result.messages.is_empty(), "{queue:?} at {} of {end}: {:?}", bodies.len(), result.status);
        bodies.extend(result.messages.iter().map(|message| message.body.to_vec()));
    }
    bodies
}

/// Writes the data to be archived: plain and delayed messages, consumer offsets, and a topic that is deleted and recreated.
async fn write_messages(client: &Client) {
    create_topic(client, "Plain", QUEUES).await;
    let producer = Producer::new(client.clone(), "writer").unwrap();
    for number in 0..MESSAGES {
        let message =
            Message::new("Plain", message_body(number)).with_tags("tag").with_keys(&format!("key-{number}"));
        producer.send_to(&message, &message_queue("Plain", number % QUEUES)).await.unwrap();
    }
    let consumer = PullConsumer::new(client.clone(), "group").unwrap();
    for number in 0..QUEUES {
        let queue = message_queue("Plain", number);
        // The first pull creates the consumer group.
        consumer.pull(&queue, 0, PullOptions::default()).await.unwrap();
        consumer.update_offset(&queue, COMMITTED_OFFSET).await.unwrap();
    }
    let recreation = TopicRecreation::new(client.clone(), World::system().clock, "Reborn", "Plain", TIMEOUT);
    let report = recreation.run(&AtomicBool::new(true)).await;
    assert!(report.violations.is_empty(), "{report:?}");
    create_topic(client, "Reborn", 1).await;
    producer.send_to(&Message::new("Reborn", "new"), &message_queue("Reborn", 0)).await.unwrap();
    for topic in DELAYED_TOPICS {
        create_topic(client, topic, 1).await;
        for number in 0..DELAYED_MESSAGES {
            let message = Message::new(topic, message_body(number));
            let message = match topic {
                "ByLevel" => message.with_delay_level(5),
                _ => message.with_delay_time_ms(60_000),
            };
            producer.send_to(&message, &message_queue(topic, 0)).await.unwrap();
        }
    }
    // Waits for a checkpoint, so that the archive has messages both before and after one.
    tokio::time::sleep(Duration::from_secs(12)).await;
    for number in MESSAGES..2 * MESSAGES {
        producer
            .send_to(&Message::new("Plain", message_body(number)), &message_queue("Plain", number % QUEUES))
            .await
            .unwrap();
    }
}

/// Asserts that the data from `write_messages` can be read, and that new messages get the next queue offsets.
async fn check_messages(client: &Client) {
    let expected_bodies = |number: u32, end: u32| {
        (0..end).filter(move |n| n % QUEUES == number).map(message_body).collect::<Vec<_>>()
    };
    let (producer, consumer) = (
        Producer::new(client.clone(), "writer").unwrap(),
        PullConsumer::new(client.clone(), "group").unwrap(),
    );
    for number in 0..QUEUES {
        let queue = message_queue("Plain", number);
        assert_eq!(read_queue(client, &queue).await, expected_bodies(number, 2 * MESSAGES));
        assert_eq!(consumer.query_offset(&queue).await.unwrap(), Some(COMMITTED_OFFSET));
    }
    for number in 2 * MESSAGES..3 * MESSAGES {
        let stored = producer
            .send_to(&Message::new("Plain", message_body(number)), &message_queue("Plain", number % QUEUES))
            .await;
        assert_eq!(stored.unwrap().queue_offset, i64::from(number / QUEUES));
    }
    assert_eq!(read_queue(client, &message_queue("Reborn", 0)).await, [b"new"]);
    for topic in DELAYED_TOPICS {
        let deadline = Instant::now() + TIMEOUT;
        while client.max_offset(&message_queue(topic, 0)).await.unwrap() < i64::from(DELAYED_MESSAGES)
            && Instant::now() < deadline
        {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        let mut bodies = read_queue(client, &message_queue(topic, 0)).await;
        bodies.sort_unstable();
        let mut sent: Vec<_> = (0..DELAYED_MESSAGES).map(message_body).collect();
        sent.sort_unstable();
        assert_eq!(bodies, sent, "{topic}");
    }
}

fn run_with_client<F: Future<Output = ()>>(group: &Group, work: impl FnOnce(Client) -> F) {
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().unwrap();
    runtime.block_on(async { work(Client::new(ClientConfig::new(&group.name_servers()))).await });
}

#[test]
fn directories_of_format_3_open() {
    let mut group =
        Group::start(&GroupOptions { archive: Some(archive_path(3)), ..group_options() }).unwrap();
    group.wait_all_caught_up(TIMEOUT).unwrap();
    run_with_client(&group, async |client| check_messages(&client).await);
    let commit_index = group.wait_converged(TIMEOUT).unwrap();
    group.kill_all().unwrap();
    let dirs: Vec<_> = group.nodes().map(|node| node.dir().to_owned()).collect();
    assert!(commit_logs::compare(&dirs, commit_index).unwrap().bytes > 0);
}

#[test]
#[ignore = "replaces the archive of the current format"]
fn write_the_archive() {
    let mut group = Group::start(&group_options()).unwrap();
    group.wait_ready(TIMEOUT).unwrap();
    run_with_client(&group, async |client| write_messages(&client).await);
    group.wait_converged(TIMEOUT).unwrap();
    // The archive covers both kinds of shutdown: node 3 stops cleanly, with a final checkpoint, and the others are killed.
    group.stop_node(3, TIMEOUT).unwrap();
    group.kill_all().unwrap();
    std::fs::create_dir_all(archive_path(3).parent().unwrap()).unwrap();
    pack(group.nodes().map(|node| node.dir()), &archive_path(3)).unwrap();
}
