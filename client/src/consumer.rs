//! Pulls single batches of messages, and reads and stores offsets.

use std::borrow::Cow;
use std::time::Duration;

use raftmq_message::topic::validate_group;
use raftmq_remoting::body::MessageQueue;
use raftmq_remoting::codes::{request, response};
use raftmq_remoting::header::{
    OffsetResponse, PullHeader, PullResponse, QueryConsumerOffsetHeader, QueueHeader, SearchOffsetHeader,
    UpdateConsumerOffsetHeader, pull_flag,
};
use raftmq_remoting::{Command, Ext};

use crate::client::Client;
use crate::error::ClientError;
use crate::message::MessageExt;

/// The kind of response to a pull.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PullStatus {
    /// The response contains messages.
    Found,
    /// The offset is at the end of the queue.
    NoNewMsg,
    /// The queue has messages at the offset, but none of them matches the subscription.
    NoMatchedMsg,
    /// The requested offset is outside the queue's range. Continue at [`PullResult::next_begin_offset`].
    OffsetIllegal,
}

impl PullStatus {
    /// Converts a response code. Returns `None` if the broker refused the pull.
    pub(crate) fn from_code(code: i32) -> Option<Self> {
        match code {
            response::SUCCESS => Some(Self::Found),
            response::PULL_NOT_FOUND => Some(Self::NoNewMsg),
            response::PULL_RETRY_IMMEDIATELY => Some(Self::NoMatchedMsg),
            response::PULL_OFFSET_MOVED => Some(Self::OffsetIllegal),
            _ => None,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PullResult {
    pub status: PullStatus,
    /// Offset for the next pull.
    pub next_begin_offset: i64,
    /// Offset of the first message that is still in the queue.
    pub min_offset: i64,
    /// Offset that the queue's next message will get.
    pub max_offset: i64,
    /// The messages in the order of their offsets.
    pub messages: Vec<MessageExt>,
}

#[derive(Debug, Clone, Copy)]
pub struct PullOptions<'a> {
    /// Tags separated by `||`, or `*` for all messages.
    pub subscription: &'a str,
    /// Largest number of messages to return. The broker may have a lower limit.
    pub max_messages: u32,
    /// Time for which the broker may wait for a message if there is none (long polling).
    pub suspend: Duration,
}

impl Default for PullOptions<'_> {
    /// Returns the defaults: all messages, at most 32 per pull, no long polling.
    fn default() -> Self {
        Self { subscription: "*", max_messages: 32, suspend: Duration::ZERO }
    }
}

/// Pulls messages from offsets that the caller chooses, and stores the group's offsets at the broker.
///
/// ```no_run
/// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
/// use raftmq_client::{Client, ClientConfig, PullConsumer, PullOptions};
///
/// let client = Client::new(ClientConfig::new("127.0.0.1:9876"));
/// let consumer = PullConsumer::new(client.clone(), "auditors")?;
/// for queue in client.fetch_queues("Orders").await? {
///     let mut offset = consumer.query_offset(&queue).await?.unwrap_or(0);
///     loop {
///         let pulled = consumer.pull(&queue, offset, PullOptions::default()).await?;
///         if pulled.messages.is_empty() {
///             break;
///         }
///         offset = pulled.next_begin_offset;
///         consumer.update_offset(&queue, offset).await?;
///     }
/// }
/// # Ok(()) }
/// ```
#[derive(Debug, Clone)]
pub struct PullConsumer {
    client: Client,
    group: String,
}

impl PullConsumer {
    /// Creates a consumer for a group.
    pub fn new(client: Client, group: impl Into<String>) -> Result<Self, ClientError> {
        let group = group.into();
        validate_group(&group).map_err(|error| ClientError::Invalid(error.to_string()))?;
        Ok(Self { client, group })
    }

    /// Pulls messages from a queue, starting at an offset.
    pub async fn pull(
        &self,
        queue: &MessageQueue,
        offset: i64,
        options: PullOptions<'_>,
    ) -> Result<PullResult, ClientError> {
        self.pull_by("TAG", queue, offset, options).await
    }

    /// Like [`pull`](Self::pull), but `options.subscription` is an SQL92 expression over the messages' properties.
    pub async fn pull_by_sql(
        &self,
        queue: &MessageQueue,
        offset: i64,
        options: PullOptions<'_>,
    ) -> Result<PullResult, ClientError> {
        self.pull_by("SQL92", queue, offset, options).await
    }

    async fn pull_by(
        &self,
        expression_type: &str,
        queue: &MessageQueue,
        offset: i64,
        options: PullOptions<'_>,
    ) -> Result<PullResult, ClientError> {
        let suspend = if options.suspend.is_zero() { 0 } else { pull_flag::SUSPEND };
        let header = PullHeader {
            consumer_group: Cow::Borrowed(&self.group),
            topic: Cow::Borrowed(&queue.topic),
            queue_id: queue.queue_id,
            queue_offset: offset,
            max_msg_nums: i32::try_from(options.max_messages).unwrap_or(i32::MAX),
            sys_flag: pull_flag::SUBSCRIPTION | suspend,
            commit_offset: 0,
            suspend_timeout_ms: i64::try_from(options.suspend.as_millis()).unwrap_or(i64::MAX),
            subscription: Some(Cow::Borrowed(options.subscription)),
            sub_version: 0,
            expression_type: Some(Cow::Borrowed(expression_type)),
            max_msg_bytes: None,
        };
        let request = Command::request(request::PULL_MESSAGE, header.to_ext());
        let config = self.client.config();
        let (try_timeout, timeout) =
            (config.try_timeout + options.suspend, config.request_timeout + options.suspend);
        let (addr, answer) = self.client.call_queue(queue, &request, try_timeout, timeout).await?;
        let Some(status) = PullStatus::from_code(answer.code) else {
            return Err(ClientError::from_refusal(&addr, answer));
        };
        let fields =
            PullResponse::decode(&answer).map_err(|error| ClientError::from_header_error(&addr, &error))?;
        let messages = MessageExt::decode_records(&answer.body, &queue.broker_name)
            .map_err(|error| ClientError::Malformed { addr, reason: error.to_string() })?;
        Ok(PullResult {
            status,
            next_begin_offset: fields.next_begin_offset,
            min_offset: fields.min_offset,
            max_offset: fields.max_offset,
            messages,
        })
    }

    /// Returns the group's stored offset for a queue, or `None` if it has none.
    pub async fn query_offset(&self, queue: &MessageQueue) -> Result<Option<i64>, ClientError> {
        self.client.committed_offset(&self.group, queue, Some(false)).await
    }

    /// Stores the group's offset for a queue at the broker.
    pub async fn update_offset(&self, queue: &MessageQueue, offset: i64) -> Result<(), ClientError> {
        self.client.commit_offset(&self.group, queue, offset).await
    }
}

impl Client {
    /// Returns the offset that the next message of a queue will get.
    pub async fn max_offset(&self, queue: &MessageQueue) -> Result<i64, ClientError> {
        self.query_first_or_end_offset(queue, request::GET_MAX_OFFSET).await
    }

    /// Returns the offset of the first message that is still in a queue.
    pub async fn min_offset(&self, queue: &MessageQueue) -> Result<i64, ClientError> {
        self.query_first_or_end_offset(queue, request::GET_MIN_OFFSET).await
    }

    /// Returns the smallest offset of a queue whose message was stored at the given time or later, in milliseconds
    /// since 1970.
    pub async fn search_offset(&self, queue: &MessageQueue, timestamp_ms: i64) -> Result<i64, ClientError> {
        let header = SearchOffsetHeader {
            topic: queue.topic.clone(),
            queue_id: queue.queue_id,
            timestamp: timestamp_ms,
            boundary_type: None,
        };
        let (addr, answer) =
            self.send_queue_request(queue, request::SEARCH_OFFSET_BY_TIMESTAMP, header.to_ext()).await?;
        decode_offset_response(&addr, answer)
    }

    /// Returns the group's offset for a queue that the broker has stored, or `None` if it has none. If
    /// `set_zero_if_not_found` is `None`, the broker returns 0 instead for a queue that still has its first messages.
    pub(crate) async fn committed_offset(
        &self,
        group: &str,
        queue: &MessageQueue,
        set_zero_if_not_found: Option<bool>,
    ) -> Result<Option<i64>, ClientError> {
        let header = QueryConsumerOffsetHeader {
            consumer_group: group.to_owned(),
            topic: queue.topic.clone(),
            queue_id: queue.queue_id,
            set_zero_if_not_found,
        };
        let (addr, answer) =
            self.send_queue_request(queue, request::QUERY_CONSUMER_OFFSET, header.to_ext()).await?;
        match answer.code {
            response::QUERY_NOT_FOUND => Ok(None),
            _ => decode_offset_response(&addr, answer).map(Some),
        }
    }

    /// Stores a group's offset for a queue at the broker.
    pub(crate) async fn commit_offset(
        &self,
        group: &str,
        queue: &MessageQueue,
        offset: i64,
    ) -> Result<(), ClientError> {
        let header = UpdateConsumerOffsetHeader {
            consumer_group: group.to_owned(),
            topic: queue.topic.clone(),
            queue_id: queue.queue_id,
            commit_offset: offset,
        };
        let (addr, answer) =
            self.send_queue_request(queue, request::UPDATE_CONSUMER_OFFSET, header.to_ext()).await?;
        if answer.code == response::SUCCESS { Ok(()) } else { Err(ClientError::from_refusal(&addr, answer)) }
    }

    /// `code` is the request code that selects the offset: `GET_MIN_OFFSET` or `GET_MAX_OFFSET`.
    async fn query_first_or_end_offset(&self, queue: &MessageQueue, code: i32) -> Result<i64, ClientError> {
        let header =
            QueueHeader { topic: queue.topic.clone(), queue_id: queue.queue_id, committed: Some(true) };
        let (addr, answer) = self.send_queue_request(queue, code, header.to_ext()).await?;
        decode_offset_response(&addr, answer)
    }

    /// Sends an idempotent request with the request code `code` to a queue's leader. Returns the leader's address and response.
    pub(crate) async fn send_queue_request(
        &self,
        queue: &MessageQueue,
        code: i32,
        ext: Ext,
    ) -> Result<(String, Command), ClientError> {
        let config = self.config();
        let request = Command::request(code, ext);
        self.call_queue(queue, &request, config.try_timeout, config.request_timeout).await
    }
}

fn decode_offset_response(addr: &str, answer: Command) -> Result<i64, ClientError> {
    if answer.code != response::SUCCESS {
        return Err(ClientError::from_refusal(addr, answer));
    }
    let fields =
        OffsetResponse::decode(&answer).map_err(|error| ClientError::from_header_error(addr, &error))?;
    Ok(fields.offset)
}
