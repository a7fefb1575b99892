//! Consumes a topic as a member of a consumer group. The members share its queues, and brokers store the group's offsets.

use std::time::Duration;

use anyhow::ensure;
use parking_lot::Mutex;
use raftmq_client::{
    Client, ClientError, ConsumeFromWhere, LitePullConsumer, LitePullConsumerConfig, MessageQueue,
    MessageSelector,
};
use tokio::time::Instant;

use super::pipe::OutputPipe;
use super::print::MessagePrinter;
use crate::cli::operations::terminal::note;

/// The maximum number of messages per pull, as in the pull consumer of the official clients.
const PULL_MESSAGES_MAX: usize = 32;
/// A poll waits this long for messages. After each poll, the reader checks whether it has reached the end of its queues.
const POLL_TIMEOUT: Duration = Duration::from_millis(100);
/// A member without an assigned queue gives up after this time. Normally the group assigns queues within milliseconds.
const ASSIGNMENT_TIMEOUT: Duration = Duration::from_secs(5);
/// A member says why it may be waiting once its backlog has brought no message for this long.
const SILENCE_MAX: Duration = Duration::from_secs(5);

/// A member of a consumer group that prints the messages it consumes.
pub(super) struct GroupReader<'a> {
    consumer: LitePullConsumer,
    group: &'a str,
    topic: &'a str,
    printer: &'a MessagePrinter,
    /// The offset behind the last printed message, until its line is read.
    unread: Mutex<Option<(MessageQueue, i64)>>,
}

impl<'a> GroupReader<'a> {
    /// Joins a group that consumes a topic. A new group starts at the first message.
    pub(super) async fn join(
        client: Client,
        group: &'a str,
        topic: &'a str,
        selector: MessageSelector,
        printer: &'a MessagePrinter,
    ) -> Result<Self, ClientError> {
        let config = LitePullConsumerConfig {
            consume_from_where: ConsumeFromWhere::FirstOffset,
            auto_commit: false,
            pull_batch_size: PULL_MESSAGES_MAX,
            ..LitePullConsumerConfig::new(group)
        };
        let consumer = LitePullConsumer::start(client, config).await?;
        consumer.subscribe(topic, selector).await?;
        Ok(Self { consumer, group, topic, printer, unread: Mutex::default() })
    }

    /// Prints the messages of this member's queues until it reaches their end offsets in `ends`, or forever with `follow`.
    pub(super) async fn print_messages(
        &self,
        mut ends: Vec<(MessageQueue, i64)>,
        follow: bool,
    ) -> anyhow::Result<()> {
        let joined_at = Instant::now();
        let mut pipe = OutputPipe::new();
        let mut hint_at = Some(joined_at + SILENCE_MAX);
        loop {
            for message in self.consumer.poll(POLL_TIMEOUT).await? {
                let printed = self.printer.print(&message);
                if printed.is_ok() || self.printer.has_reached_limit() {
                    let broker_name = message.broker_name.to_string();
                    let queue =
                        MessageQueue { topic: self.topic.into(), broker_name, queue_id: message.queue_id };
                    *self.unread.lock() = Some((queue, message.queue_offset + 1));
                    pipe.wait_until_read().await?;
                    self.commit_printed().await;
                }
                printed?;
                hint_at = hint_at.map(|_| Instant::now() + SILENCE_MAX);
            }
            let assigned = self.consumer.assignment();
            // Commit after printing, so that no unprinted message counts as consumed. The commit is local: the client sends the
            // offsets to the brokers every few seconds, and when the member leaves.
            self.consumer.commit_queues(&assigned, false).await?;
            if follow {
                continue;
            }
            if assigned.is_empty() {
                ensure!(
                    joined_at.elapsed() < ASSIGNMENT_TIMEOUT,
                    "consumer group {} assigned no queue of {} to this member: other consumers have them \
                     all, or the brokers may not create the group. Omit --group to read all messages",
                    self.group,
                    self.topic
                );
            } else if self.has_read(&assigned, &mut ends).await? {
                return Ok(());
            } else if hint_at.take_if(|at| *at <= Instant::now()).is_some() {
                note(&format!(
                    "Still waiting for the backlog of {0}. `raftmq group show {0}` tells whether it is paused or limited.",
                    self.group
                ));
            }
        }
    }

    /// Returns true once the assigned queues are read to their ends. Finished queues and those of other members are removed from
    /// `ends`.
    async fn has_read(
        &self,
        assigned: &[MessageQueue],
        ends: &mut Vec<(MessageQueue, i64)>,
    ) -> Result<bool, ClientError> {
        while let Some((queue, end)) = ends.last() {
            if assigned.contains(queue) && self.consumer.committed(queue).await?.unwrap_or(0) < *end {
                return Ok(false);
            }
            ends.pop();
        }
        Ok(true)
    }

    async fn commit_printed(&self) {
        let offsets = self.unread.lock().take().into_iter().collect();
        // The queue may have gone to another member, which then gets the message again.
        let _ = self.consumer.commit_offsets(&offsets, false).await;
    }

    /// Commits the offsets and leaves the group.
    pub(super) async fn leave(&self) -> Result<(), ClientError> {
        // A signal may have ended the wait just after the line was read.
        if OutputPipe::new().is_empty() {
            self.commit_printed().await;
        }
        self.consumer.shutdown().await
    }
}
