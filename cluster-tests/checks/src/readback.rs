//! Reads all messages of a topic from the first to the last offset of each queue, for the checkers.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use raftmq_client::{Client, ClientConfig, MessageExt, MessageQueue, PullConsumer, PullOptions};
use raftmq_world::Clock;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::checker::{Checker, DelayChecker, StoredMessage};

/// The most messages that one pull requests.
const PULL_MESSAGES_MAX: u32 = 1024;
/// Capacity of the channel that carries pull results from the queue readers to the checker.
const PENDING_PULL_RESULTS_MAX: usize = 64;
/// Reading fails if a queue returns no message for this long before its end is reached.
const QUEUE_STALL_TIMEOUT: Duration = Duration::from_secs(20);

/// A part of a queue's content. The parts of a queue arrive in the order of these variants.
pub enum QueuePart {
    /// The first offset of the queue.
    Begin { queue: u32, min_offset: u64 },
    /// The next messages of the queue.
    Messages { queue: u32, messages: Vec<MessageExt> },
    /// The end of the queue: the offset that the queue's next message will get.
    End { queue: u32, max_offset: u64 },
}

/// Reads the queues of a topic from the leader of one group, and passes every part to `visit`.
///
/// # Errors
/// A queue cannot be read, or `visit` returns an error.
pub async fn read_topic(
    config: ClientConfig,
    broker_name: &str,
    topic: &str,
    queues: u32,
    visit: impl FnMut(QueuePart) -> Result<()>,
) -> Result<()> {
    read_topic_by_tags(config, broker_name, topic, queues, "*", visit).await
}

/// Reads only messages with certain tags, such as `TagA || TagB`. Otherwise it works like [`read_topic`].
///
/// # Errors
/// A queue cannot be read, or `visit` returns an error.
pub async fn read_topic_by_tags(
    config: ClientConfig,
    broker_name: &str,
    topic: &str,
    queues: u32,
    subscription: &'static str,
    mut visit: impl FnMut(QueuePart) -> Result<()>,
) -> Result<()> {
    let (try_timeout, request_timeout) = (Duration::from_secs(3), Duration::from_secs(20));
    let client = Client::new(ClientConfig { try_timeout, request_timeout, ..config });
    let (parts, mut received_parts) = mpsc::channel(PENDING_PULL_RESULTS_MAX);
    let mut readers = JoinSet::new();
    for queue in 0..queues {
        let queue = MessageQueue {
            topic: topic.to_owned(),
            broker_name: broker_name.to_owned(),
            queue_id: i32::try_from(queue)?,
        };
        readers.spawn(read_queue(client.clone(), queue, subscription, parts.clone()));
    }
    drop(parts);
    while let Some(part) = received_parts.recv().await {
        visit(part)?;
    }
    while let Some(reader) = readers.join_next().await {
        reader??;
    }
    Ok(())
}

/// Passes a part of a queue to the checker.
pub fn feed_checker(checker: &mut Checker<'_>, part: QueuePart) -> Result<()> {
    match part {
        QueuePart::Begin { queue, min_offset } => checker.begin_queue(queue, min_offset),
        QueuePart::Messages { queue, messages } => {
            for message in &messages {
                checker.check_message(&StoredMessage {
                    queue,
                    queue_offset: u64::try_from(message.queue_offset).context("a queue offset")?,
                    physical_offset: u64::try_from(message.physical_offset).context("a physical offset")?,
                    body: &message.body,
                });
            }
        }
        QueuePart::End { queue, max_offset } => checker.finish_queue(queue, max_offset),
    }
    Ok(())
}

/// Passes the messages in `part`, with their store times, to the checker of delayed messages.
pub fn feed_delay_checker(checker: &mut DelayChecker<'_>, part: QueuePart, clock: &dyn Clock) -> Result<()> {
    let QueuePart::Messages { queue, messages } = part else { return Ok(()) };
    let now_ms = clock.now_ms().unsigned_abs();
    for message in &messages {
        let stored_ms = u64::try_from(message.store_timestamp_ms).context("a store timestamp")?;
        let queue_offset = u64::try_from(message.queue_offset).context("a queue offset")?;
        // A broker's store timestamp may be wrong, but the message cannot have been stored later than now.
        checker.check_message(queue, queue_offset, &message.body, stored_ms.min(now_ms));
    }
    Ok(())
}

async fn read_queue(
    client: Client,
    queue: MessageQueue,
    subscription: &str,
    parts: mpsc::Sender<QueuePart>,
) -> Result<()> {
    let id = u32::try_from(queue.queue_id)?;
    let consumer = PullConsumer::new(client.clone(), "cluster-tests-reader")?;
    let min = client.min_offset(&queue).await.context("the minimum offset")?;
    let max = client.max_offset(&queue).await.context("the maximum offset")?;
    parts.send(QueuePart::Begin { queue: id, min_offset: u64::try_from(min)? }).await?;
    let mut offset = min;
    let mut progressed_at = Instant::now();
    while offset < max {
        let options = PullOptions { subscription, max_messages: PULL_MESSAGES_MAX, ..PullOptions::default() };
        let pulled = consumer.pull(&queue, offset, options).await;
        let pulled = pulled.with_context(|| format!("pull queue {id} at {offset}"))?;
        let Some(last) = pulled.messages.last() else {
            // None of the messages up to the next offset has the requested tags.
            if subscription != "*" && pulled.next_begin_offset > offset {
                (offset, progressed_at) = (pulled.next_begin_offset, Instant::now());
                continue;
            }
            ensure!(
                progressed_at.elapsed() < QUEUE_STALL_TIMEOUT,
                "queue {id} returns no message at offset {offset} although it ends at {max}: {pulled:?}"
            );
            tokio::time::sleep(Duration::from_millis(20)).await;
            continue;
        };
        ensure!(
            last.queue_offset >= offset,
            "queue {id} returns offset {} for a pull at {offset}",
            last.queue_offset
        );
        offset = last.queue_offset + 1;
        progressed_at = Instant::now();
        parts.send(QueuePart::Messages { queue: id, messages: pulled.messages }).await?;
    }
    parts.send(QueuePart::End { queue: id, max_offset: u64::try_from(max)? }).await?;
    Ok(())
}
