//! Reads a topic's queues by offset, without joining a group or committing offsets.

use std::collections::VecDeque;
use std::time::Duration;

use futures_util::future::try_join_all;
use raftmq_api::time::Position;
use raftmq_client::{Client, ClientError, MessageExt, MessageQueue, PullConsumer, PullOptions, PullStatus};
use tokio::time::sleep;

use super::print::MessagePrinter;

/// The group name with which RocketMQ's own tools pull. Brokers neither create nor list it.
const TOOLS_GROUP: &str = "TOOLS_CONSUMER";
/// The time that a pull waits for messages that are known to exist. After an election they can become visible a moment late.
const LATE_MESSAGE_TIMEOUT: Duration = Duration::from_millis(500);
/// The long-polling time with `--follow`: the broker waits this long for new messages before it answers a pull.
const FOLLOW_TIMEOUT: Duration = Duration::from_secs(15);
/// The pause before a pull is repeated because the broker still has to read the messages from its disk.
const DISK_READ_PAUSE: Duration = Duration::from_millis(20);
/// RocketMQ's response code `SUBSCRIPTION_PARSE_FAILED`.
const INVALID_FILTER_CODE: i32 = 23;
/// The pause before a failed pull is repeated.
const FAILED_PULL_PAUSE: Duration = Duration::from_secs(1);

/// Prints the messages of a topic's queues without joining a consumer group.
pub(super) struct DirectReader<'a> {
    client: Client,
    consumer: PullConsumer,
    tags: &'a str,
    /// An SQL92 expression that takes the place of `tags`.
    sql: Option<&'a str>,
    printer: &'a MessagePrinter,
}

/// The read position in a queue.
struct QueueCursor {
    queue: MessageQueue,
    /// The offset of the next pull.
    offset: i64,
    /// The end of the queue when the command started.
    end: i64,
    /// Pulled messages that are not printed yet.
    pulled: VecDeque<MessageExt>,
}

impl<'a> DirectReader<'a> {
    pub(super) fn new(
        client: Client,
        tags: &'a str,
        sql: Option<&'a str>,
        printer: &'a MessagePrinter,
    ) -> Result<Self, ClientError> {
        Ok(Self { consumer: PullConsumer::new(client.clone(), TOOLS_GROUP)?, client, tags, sql, printer })
    }

    /// Prints the messages of each queue from a position up to its end offset in `ends`, merged by store timestamp. With `follow` it then prints
    /// new messages as they arrive.
    pub(super) async fn print_messages(
        &self,
        from: Position,
        ends: Vec<(MessageQueue, i64)>,
        follow: bool,
    ) -> anyhow::Result<()> {
        let cursor = async |(queue, end): (MessageQueue, i64)| {
            let offset = match from {
                Position::First => 0,
                Position::Last => end,
                Position::Offset(offset) => offset.try_into().unwrap_or(end).min(end),
                Position::Time(time_ms) => self.client.search_offset(&queue, time_ms).await?,
            };
            Ok::<_, ClientError>(QueueCursor { queue, offset, end, pulled: VecDeque::new() })
        };
        let mut cursors = try_join_all(ends.into_iter().map(cursor)).await?;
        try_join_all(cursors.iter_mut().map(|cursor| self.pull_if_empty(cursor))).await?;
        while let Some(cursor) = next_to_print(&mut cursors) {
            if let Some(message) = cursor.pulled.pop_front() {
                self.printer.print(&message)?;
            }
            self.pull_if_empty(cursor).await?;
        }
        if follow {
            try_join_all(cursors.iter_mut().map(|cursor| self.follow(cursor))).await?;
        }
        Ok(())
    }

    /// Refills `cursor.pulled` if it is empty, unless the cursor has reached its end offset.
    async fn pull_if_empty(&self, cursor: &mut QueueCursor) -> Result<(), ClientError> {
        while cursor.pulled.is_empty() && cursor.offset < cursor.end {
            let before = cursor.offset;
            let status = self.pull(cursor, LATE_MESSAGE_TIMEOUT).await?;
            if status != PullStatus::NoMatchedMsg && cursor.offset <= before {
                // The queue ends before the expected offset, as happens if the topic was deleted and recreated. Stop reading it
                // here.
                cursor.end = cursor.offset;
            }
        }
        Ok(())
    }

    /// Prints messages as they are sent. Failed pulls are repeated, so it continues after broker outages.
    async fn follow(&self, cursor: &mut QueueCursor) -> anyhow::Result<()> {
        loop {
            if let Err(error) = self.pull(cursor, FOLLOW_TIMEOUT).await {
                if matches!(error, ClientError::Refused { code: INVALID_FILTER_CODE, .. }) {
                    return Err(error.into());
                }
                tracing::warn!(queue = ?cursor.queue, %error, "a pull request failed, and is being retried");
                sleep(FAILED_PULL_PAUSE).await;
            }
            for message in cursor.pulled.drain(..) {
                self.printer.print(&message)?;
            }
        }
    }

    /// Pulls once and advances the cursor. If there are no messages yet, the broker waits up to `suspend` for some.
    async fn pull(&self, cursor: &mut QueueCursor, suspend: Duration) -> Result<PullStatus, ClientError> {
        let options = PullOptions { subscription: self.tags, suspend, ..PullOptions::default() };
        let pulled = match self.sql {
            Some(sql) => {
                self.consumer
                    .pull_by_sql(&cursor.queue, cursor.offset, PullOptions { subscription: sql, ..options })
                    .await?
            }
            None => self.consumer.pull(&cursor.queue, cursor.offset, options).await?,
        };
        if pulled.status == PullStatus::NoMatchedMsg && pulled.next_begin_offset <= cursor.offset {
            sleep(DISK_READ_PAUSE).await;
        }
        cursor.offset = pulled.next_begin_offset;
        cursor.pulled.extend(pulled.messages);
        Ok(pulled.status)
    }
}

/// Returns the cursor whose next message was stored first, or `None` if all messages are printed.
fn next_to_print(cursors: &mut [QueueCursor]) -> Option<&mut QueueCursor> {
    let unprinted = cursors.iter_mut().filter(|cursor| !cursor.pulled.is_empty());
    unprinted.min_by_key(|cursor| cursor.pulled[0].store_timestamp_ms)
}
