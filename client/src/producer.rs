//! The producer, which sends messages one by one or in batches.

use std::borrow::Cow;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use raftmq_message::batch::BatchMessage;
use raftmq_message::id::UniqueKeys;
use raftmq_message::properties::{self, names};
use raftmq_message::record::sys_flag;
use raftmq_message::topic::{AUTO_CREATE_TOPIC, RETRY_PREFIX, validate_group, validate_topic};
use raftmq_remoting::body::MessageQueue;
use raftmq_remoting::codes::request;
use raftmq_remoting::encode::{encode_command, write_send_request};
use raftmq_remoting::header::{SendHeader, SendResponse};
use raftmq_remoting::{Command, Serialization};
use tokio::time::Instant;

use crate::client::{Client, LEADER_CHECK_INTERVAL, RetryState};
use crate::error::{ClientError, SendError, SendOutcome};
use crate::hooks::{Hooks, SendMessageContext, SendMessageHook};
use crate::message::Message;
use crate::route::{Routed, TopicRoute};
use crate::send_result::{SendResult, SendStatus};
use raftmq_message::compression::compress;

/// The body of a message or of a whole batch may have at most this many bytes. It is the brokers' default limit.
pub const BODY_BYTES_MAX: usize = 4 * 1024 * 1024;
/// [`Producer::split`] creates batches of at most this many bytes. Larger ones are not faster, and on a failure all of
/// a batch is sent again.
const BATCH_BYTES_MAX: usize = 1024 * 1024;
/// [`Producer::split`] creates batches of at most this many messages, because the broker's response lists the id of each message
/// and has no room for more.
const BATCH_MESSAGES_MAX: usize = 4096;
/// Bodies of at least this many bytes are compressed, as in the Java client.
const COMPRESSION_THRESHOLD: usize = 4096;

/// Sends messages to topics. It can be shared by reference, and any number of sends can be awaited at the same time.
///
/// ```no_run
/// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
/// use raftmq_client::{Client, ClientConfig, Message, Producer};
///
/// let client = Client::new(ClientConfig::new("127.0.0.1:9876;127.0.0.1:9877;127.0.0.1:9878"));
/// let producer = Producer::new(client, "orders-service")?;
/// let sent = producer.send(&Message::new("Orders", "order 1").with_keys("1").with_tags("new")).await?;
/// println!("{} is at {} of queue {}", sent.message_id, sent.queue_offset, sent.queue.queue_id);
/// # Ok(()) }
/// ```
#[derive(Debug)]
pub struct Producer {
    client: Client,
    group: String,
    keys: UniqueKeys,
    next_queue: AtomicUsize,
    try_timeout: Duration,
    send_timeout: Duration,
    finishes_tries: bool,
    /// Bodies of at least this many bytes are compressed.
    compression_threshold: usize,
    hooks: Hooks<dyn SendMessageHook>,
}

/// The content of a send request: one message, or a batch in one body.
struct SendPayload<'a> {
    topic: &'a str,
    flag: i32,
    body: Bytes,
    properties: Cow<'a, str>,
    message_id: String,
    is_batch: bool,
    /// True for a reply to another client's request.
    is_reply: bool,
    /// Timeout for all tries together.
    timeout: Duration,
    /// See `raftmq_message::record::sys_flag`.
    sys_flag: i32,
    reconsume_times: i32,
    max_reconsume_times: Option<i32>,
}

impl Producer {
    /// Creates a producer for a group, with the client's timeouts.
    pub fn new(client: Client, group: impl Into<String>) -> Result<Self, ClientError> {
        let group = group.into();
        validate_group(&group).map_err(|error| ClientError::Invalid(error.to_string()))?;
        let (ip, world) = (client.config().local_ip(), &client.config().world);
        let salt = world.random.number();
        let (try_timeout, send_timeout) = (client.config().try_timeout, client.config().request_timeout);
        // One half of the random number is the salt of the unique keys, the other half selects the first queue.
        let keys = UniqueKeys::new(ip, world.process_id, salt as u32);
        let next_queue = AtomicUsize::new((salt >> 32) as usize);
        let hooks = Hooks::default();
        client.instance().add_producer(&group);
        let compression_threshold = COMPRESSION_THRESHOLD;
        Ok(Self {
            client,
            group,
            keys,
            next_queue,
            try_timeout,
            send_timeout,
            finishes_tries: false,
            compression_threshold,
            hooks,
        })
    }

    /// Sets the compression threshold: bodies of single messages with at least this many bytes are compressed if that makes them
    /// smaller. The default is 4,096, as in the Java client, whose setting is `compressMsgBodyOverHowmuch`. With [`usize::MAX`]
    /// no body is compressed.
    #[must_use]
    pub fn with_compression_from(mut self, bytes: usize) -> Self {
        self.compression_threshold = bytes;
        self
    }

    /// Sets the timeout of one try, and the timeout of a send with all its tries.
    #[must_use]
    pub fn with_timeouts(mut self, try_timeout: Duration, send_timeout: Duration) -> Self {
        (self.try_timeout, self.send_timeout) = (try_timeout, send_timeout);
        self
    }

    /// Lets a try that has begun take its whole timeout, even beyond the timeout of the send. A send can then take longer,
    /// but it waits for the refusal of a broker without a leader, and so knows that the message is not stored.
    #[must_use]
    pub fn with_whole_tries(mut self) -> Self {
        self.finishes_tries = true;
        self
    }

    /// Adds a hook that is called before and after every send, except one-way sends.
    pub fn register_send_message_hook(&self, hook: Arc<dyn SendMessageHook>) {
        tracing::debug!(group = self.group, hook = hook.name(), "hook registered");
        self.hooks.register(hook);
    }

    pub fn group(&self) -> &str {
        &self.group
    }

    pub fn client(&self) -> &Client {
        &self.client
    }

    /// Sends a message to one of its topic's queues, chosen round-robin, and waits until it is stored. After a failure, the
    /// producer refreshes the route and retries until the timeout. The message can therefore be stored twice, with the same
    /// message id.
    pub async fn send(&self, message: &Message) -> Result<SendResult, SendError> {
        self.send_one(message, None).await
    }

    /// Sends a message like [`Producer::send`], but to a queue that the caller chooses.
    pub async fn send_to(&self, message: &Message, queue: &MessageQueue) -> Result<SendResult, SendError> {
        if queue.topic != message.topic {
            let reason = format!("a message to {} for a queue of {}", message.topic, queue.topic);
            return Err(not_sent_error(ClientError::Invalid(reason)));
        }
        self.send_one(message, Some(queue)).await
    }

    /// Like [`Producer::send_to`], for a body as a broker has stored it. `stored_flags` is the record's
    /// `sys_flag`, which says how the body is compressed. Only the broker limits its size.
    pub async fn send_stored_to(
        &self,
        message: &Message,
        stored_flags: i32,
        queue: &MessageQueue,
    ) -> Result<SendResult, SendError> {
        let mut head = message.clone();
        head.topic.clone_from(&queue.topic);
        head.body.truncate(1);
        let payload = SendPayload {
            body: message.body.clone(),
            sys_flag: stored_flags & (sys_flag::COMPRESSED | sys_flag::COMPRESSION_MASK),
            ..self.encode_message(&head).map_err(not_sent_error)?
        };
        self.send_with_hooks(payload, std::slice::from_ref(message), Some(queue)).await
    }

    async fn send_one(
        &self,
        message: &Message,
        queue: Option<&MessageQueue>,
    ) -> Result<SendResult, SendError> {
        let payload = self.encode_message(message).map_err(not_sent_error)?;
        self.send_with_hooks(payload, std::slice::from_ref(message), queue).await
    }

    /// Sends the request message of a request-reply exchange, without waiting for the reply. `timeout` includes all retries.
    pub(crate) async fn send_request(
        &self,
        message: &Message,
        timeout: Duration,
    ) -> Result<SendResult, SendError> {
        let mut payload = self.encode_message(message).map_err(not_sent_error)?;
        payload.timeout = timeout.min(payload.timeout);
        self.send_with_hooks(payload, std::slice::from_ref(message), None).await
    }

    /// Sends the reply to another client's request.
    pub(crate) async fn send_reply(&self, message: &Message) -> Result<SendResult, SendError> {
        let payload = SendPayload { is_reply: true, ..self.encode_message(message).map_err(not_sent_error)? };
        self.send_with_hooks(payload, std::slice::from_ref(message), None).await
    }

    /// Sends a half message, which is delivered only after its transaction was committed.
    pub(crate) async fn send_half(&self, message: &Message) -> Result<SendResult, SendError> {
        let mut payload = self.encode_message(message).map_err(not_sent_error)?;
        payload.sys_flag |= sys_flag::TRANSACTION_PREPARED;
        self.send_with_hooks(payload, std::slice::from_ref(message), None).await
    }

    /// Splits messages of one topic into batches of up to 1 MiB, which brokers accept by default. Each can be sent with
    /// [`Producer::send_batch`]. A message that exceeds the limit by itself gets its own batch.
    ///
    /// ```no_run
    /// # async fn example(producer: raftmq_client::Producer) -> Result<(), Box<dyn std::error::Error>> {
    /// use raftmq_client::{Message, Producer};
    ///
    /// let messages: Vec<_> = (0..100_000).map(|n| Message::new("Example", format!("message {n}"))).collect();
    /// for batch in Producer::split(&messages) {
    ///     producer.send_batch(batch).await?;
    /// }
    /// # Ok(()) }
    /// ```
    pub fn split(messages: &[Message]) -> impl Iterator<Item = &[Message]> {
        let mut rest = messages;
        std::iter::from_fn(move || {
            let mut bytes = 0;
            let fits = |message: &&Message| {
                bytes += message.bytes_in_batch();
                bytes <= BATCH_BYTES_MAX
            };
            let count = rest.iter().take(BATCH_MESSAGES_MAX).take_while(fits).count().max(1);
            let (batch, behind) = rest.split_at_checked(count)?;
            rest = behind;
            Some(batch)
        })
    }

    /// Sends messages of one topic as a batch. They get consecutive offsets in one queue, which is chosen round-robin.
    pub async fn send_batch(&self, messages: &[Message]) -> Result<SendResult, SendError> {
        let (body, message_id) = self.encode_batch(messages).map_err(not_sent_error)?;
        let topic = &messages[0].topic;
        let payload = SendPayload {
            topic,
            flag: 0,
            body,
            properties: Cow::Borrowed(""),
            message_id,
            is_batch: true,
            is_reply: false,
            timeout: self.send_timeout,
            sys_flag: 0,
            reconsume_times: 0,
            max_reconsume_times: None,
        };
        self.send_with_hooks(payload, messages, None).await
    }

    /// Sends a message without waiting for a response. If it is lost, there is no error.
    pub async fn send_oneway(&self, message: &Message) -> Result<(), SendError> {
        let payload = self.encode_message(message).map_err(not_sent_error)?;
        let mut retries = RetryState::new(self.send_timeout);
        let mut routed = None;
        loop {
            let attempt = self.try_send_oneway(&payload, &retries, &mut routed).await;
            match self.handle_attempt(attempt, &payload, &mut retries, &mut routed).await? {
                Some(()) => return Ok(()),
                None => continue,
            }
        }
    }

    /// Returns a key that no other message or batch has.
    pub(crate) fn unique_key(&self) -> String {
        self.keys.next(self.client.now_ms()).to_string()
    }

    fn encode_message<'a>(&self, message: &'a Message) -> Result<SendPayload<'a>, ClientError> {
        check_topic(&message.topic)?;
        check_body_len(message.body.len())?;
        let message_id = self.message_id(message);
        let mut properties = message.properties_with_id(&message_id);
        let (mut reconsume_times, mut max_reconsume_times) = (0, None);
        if message.topic.starts_with(RETRY_PREFIX) {
            // For a retry topic, brokers expect the retry count and its limit in the request header, so move them out of the
            // properties.
            reconsume_times = take_number_property(&mut properties, names::RECONSUME_TIME).unwrap_or(0);
            max_reconsume_times = take_number_property(&mut properties, names::MAX_RECONSUME_TIMES);
        }
        let Message { topic, body, flag, .. } = message;
        let compressed = if body.len() < self.compression_threshold { None } else { compress(body) };
        Ok(SendPayload {
            topic,
            flag: *flag,
            sys_flag: if compressed.is_some() { sys_flag::COMPRESSED } else { 0 },
            body: compressed.unwrap_or_else(|| body.clone()),
            properties: Cow::Owned(properties),
            message_id,
            is_batch: false,
            is_reply: false,
            timeout: self.send_timeout,
            reconsume_times,
            max_reconsume_times,
        })
    }

    /// Returns the message's `UNIQ_KEY` property, or a new unique key if it has none.
    fn message_id(&self, message: &Message) -> String {
        message.property(names::UNIQ_KEY).map_or_else(|| self.unique_key(), str::to_owned)
    }

    /// Encodes messages as the body of a batch request. Returns it with the messages' unique keys, separated by commas.
    fn encode_batch(&self, messages: &[Message]) -> Result<(Bytes, String), ClientError> {
        let first =
            messages.first().ok_or_else(|| ClientError::Invalid("a batch without messages".to_owned()))?;
        check_topic(&first.topic)?;
        if let Some(other) = messages.iter().find(|message| message.topic != first.topic) {
            let reason = format!("a batch for the topics {} and {}", first.topic, other.topic);
            return Err(ClientError::Invalid(reason));
        }
        let mut body = BytesMut::new();
        let mut ids = Vec::with_capacity(messages.len());
        for message in messages {
            let id = self.message_id(message);
            let properties = message.properties_with_id(&id);
            BatchMessage { flag: message.flag, body: &message.body, properties: &properties }
                .encode_into(&mut body)
                .map_err(|problem| ClientError::Invalid(format!("batch message {}: {problem}", ids.len())))?;
            check_body_len(body.len())?;
            ids.push(id);
        }
        Ok((body.freeze(), ids.join(",")))
    }

    /// Sends like [`Producer::send_with_retries`], with the hooks before and after.
    async fn send_with_hooks(
        &self,
        payload: SendPayload<'_>,
        messages: &[Message],
        queue: Option<&MessageQueue>,
    ) -> Result<SendResult, SendError> {
        if self.hooks.is_empty() {
            return self.send_with_retries(payload, queue).await;
        }
        let message_id = payload.message_id.clone();
        let context = SendMessageContext {
            producer_group: &self.group,
            messages,
            message_id: &message_id,
            queue,
            begin_timestamp_ms: self.client.now_ms(),
        };
        self.hooks.call_each(|hook| hook.send_message_before(&context));
        let began = Instant::now();
        let outcome = self.send_with_retries(payload, queue).await;
        let cost = began.elapsed();
        self.hooks.call_each(|hook| hook.send_message_after(&context, outcome.as_ref(), cost));
        outcome
    }

    /// Retries until the payload is stored or the timeout ends.
    async fn send_with_retries(
        &self,
        payload: SendPayload<'_>,
        queue: Option<&MessageQueue>,
    ) -> Result<SendResult, SendError> {
        let mut retries = RetryState::new(payload.timeout);
        retries.finishes_tries = self.finishes_tries;
        let mut routed = None;
        loop {
            let attempt = self.try_send(&payload, queue, &retries, &mut routed).await;
            if let Some(result) = self.handle_attempt(attempt, &payload, &mut retries, &mut routed).await? {
                return Ok(result);
            }
        }
    }

    /// Handles the result of a try. After a failure that allows a retry, it refreshes the route and returns `None`.
    async fn handle_attempt<T>(
        &self,
        attempt: Result<T, ClientError>,
        payload: &SendPayload<'_>,
        retries: &mut RetryState,
        routed: &mut Option<Routed>,
    ) -> Result<Option<T>, SendError> {
        let error = match attempt {
            Ok(done) => return Ok(Some(done)),
            Err(error) => error,
        };
        let mut next = retries.record_failure(error).await;
        if next.is_ok() {
            let after = routed.as_ref().map_or(0, |routed| routed.lookup);
            let refreshed = self.client.refresh_route(payload.topic, after, true, retries).await;
            next = refreshed.map(|route| *routed = route);
        }
        next.map(|()| None).map_err(|source| SendError {
            outcome: if retries.may_have_been_executed {
                SendOutcome::Unknown
            } else {
                SendOutcome::NotStored
            },
            tries: retries.failures,
            source,
        })
    }

    /// Makes one attempt to send to `queue`, or to the next writable queue if it is `None`. `routed` caches the topic's route.
    async fn try_send(
        &self,
        payload: &SendPayload<'_>,
        queue: Option<&MessageQueue>,
        retries: &RetryState,
        routed: &mut Option<Routed>,
    ) -> Result<SendResult, ClientError> {
        let deadline = Instant::now() + retries.limit_timeout(self.try_timeout);
        let remaining = || deadline.saturating_duration_since(Instant::now());
        let Routed { route, lookup } = self.route(payload.topic, retries, routed).await?;
        let (broker_name, queue_id) = match queue {
            Some(queue) => (queue.broker_name.as_str(), queue.queue_id),
            None => self.next_queue(payload.topic, &route)?,
        };
        let addr = leader_address(payload.topic, &route, broker_name)?;
        let connection = self.client.connection_within(addr, remaining()).await?;
        let header = self.send_header(payload, broker_name, queue_id);
        let exchange = connection.exchange(remaining(), |opaque, out| {
            if payload.is_reply {
                let reply = Command::request(request::SEND_REPLY_MESSAGE_V2, header.to_ext());
                return encode_command(&Command { opaque, ..reply.with_body(payload.body.clone()) }, out);
            }
            write_send_request(out, Serialization::Json, opaque, false, &header, &payload.body)
        });
        let answer = tokio::select! {
            answer = exchange => answer?,
            moved = self.client.wait_for_leader_change(payload.topic, broker_name, addr, lookup, true, LEADER_CHECK_INTERVAL) => {
                return Err(moved);
            }
        };
        decode_send_response(payload, broker_name, addr, answer)
    }

    async fn try_send_oneway(
        &self,
        payload: &SendPayload<'_>,
        retries: &RetryState,
        routed: &mut Option<Routed>,
    ) -> Result<(), ClientError> {
        let timeout = retries.limit_timeout(self.try_timeout);
        let Routed { route, .. } = self.route(payload.topic, retries, routed).await?;
        let (broker_name, queue_id) = self.next_queue(payload.topic, &route)?;
        let addr = leader_address(payload.topic, &route, broker_name)?;
        let connection = self.client.connection_within(addr, timeout).await?;
        let header = self.send_header(payload, broker_name, queue_id);
        let encode = |opaque, out: &mut BytesMut| {
            write_send_request(out, Serialization::Json, opaque, true, &header, &payload.body)
        };
        Ok(connection.send_oneway(timeout, encode).await?)
    }

    /// Returns the route in `routed`. If that is `None`, first looks up the topic's route and saves it there.
    async fn route(
        &self,
        topic: &str,
        retries: &RetryState,
        routed: &mut Option<Routed>,
    ) -> Result<Routed, ClientError> {
        if let Some(routed) = routed {
            return Ok(routed.clone());
        }
        let lookup =
            tokio::time::timeout(retries.remaining(), self.client.routes().get_for_sending(topic)).await;
        let found =
            lookup.map_err(|_| ClientError::NameServer { reason: "no answer in time".to_owned() })??;
        Ok(routed.insert(found).clone())
    }

    /// Picks a writable queue round-robin. Returns its broker name and queue id.
    fn next_queue<'r>(&self, topic: &str, route: &'r TopicRoute) -> Result<(&'r str, i32), ClientError> {
        let n = self.next_queue.fetch_add(1, Ordering::Relaxed);
        let (broker_name, queue_id) = route.nth_writable(n).ok_or_else(|| ClientError::Unroutable {
            topic: topic.to_owned(),
            what: "queue with a leader that can be written to".to_owned(),
        })?;
        // The id fits 32 bits, as a route has at most 2^16 queues per broker name.
        Ok((broker_name, queue_id as i32))
    }

    fn send_header<'a>(
        &'a self,
        payload: &'a SendPayload<'_>,
        broker_name: &'a str,
        queue_id: i32,
    ) -> SendHeader<'a> {
        SendHeader {
            producer_group: Cow::Borrowed(&self.group),
            topic: Cow::Borrowed(payload.topic),
            default_topic: Cow::Borrowed(AUTO_CREATE_TOPIC),
            default_topic_queue_nums: i32::try_from(self.client.config().default_topic_queues)
                .unwrap_or(i32::MAX),
            queue_id,
            sys_flag: payload.sys_flag,
            born_timestamp_ms: self.client.now_ms(),
            flag: payload.flag,
            properties: Cow::Borrowed(&payload.properties),
            reconsume_times: payload.reconsume_times,
            unit_mode: false,
            max_reconsume_times: payload.max_reconsume_times,
            batch: payload.is_batch,
            broker_name: Some(Cow::Borrowed(broker_name)),
        }
    }
}

impl Drop for Producer {
    fn drop(&mut self) {
        self.client.instance().remove_producer(&self.group);
    }
}

fn decode_send_response(
    payload: &SendPayload<'_>,
    broker_name: &str,
    addr: &str,
    answer: Command,
) -> Result<SendResult, ClientError> {
    let Some(status) = SendStatus::from_code(answer.code) else {
        return Err(ClientError::from_refusal(addr, answer));
    };
    let fields =
        SendResponse::decode(&answer).map_err(|error| ClientError::from_header_error(addr, &error))?;
    Ok(SendResult {
        status,
        message_id: payload.message_id.clone(),
        offset_message_id: fields.msg_id.into_owned(),
        queue: MessageQueue {
            broker_name: broker_name.to_owned(),
            queue_id: fields.queue_id,
            topic: payload.topic.to_owned(),
        },
        queue_offset: fields.queue_offset,
    })
}

fn leader_address<'r>(topic: &str, route: &'r TopicRoute, broker_name: &str) -> Result<&'r str, ClientError> {
    route.leader(broker_name).ok_or_else(|| ClientError::Unroutable {
        topic: topic.to_owned(),
        what: format!("leader for broker {broker_name}"),
    })
}

/// Removes a property from the list and returns its value if it is a number.
fn take_number_property(properties: &mut String, name: &str) -> Option<i32> {
    let number = properties::get(properties, name)?.parse().ok();
    *properties = properties::remove(properties, name);
    number
}

pub(crate) fn not_sent_error(source: ClientError) -> SendError {
    SendError { outcome: SendOutcome::NotStored, tries: 0, source }
}

fn check_topic(topic: &str) -> Result<(), ClientError> {
    validate_topic(topic).map_err(|error| ClientError::Invalid(error.to_string()))
}

fn check_body_len(len: usize) -> Result<(), ClientError> {
    match len {
        0 => Err(ClientError::Invalid("a message without a body".to_owned())),
        len if len > BODY_BYTES_MAX => {
            Err(ClientError::Invalid(format!("a body of {len} bytes is over the limit of {BODY_BYTES_MAX}")))
        }
        _ => Ok(()),
    }
}
