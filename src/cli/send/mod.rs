//! `raftmq message send`: sends one message, or one for each line of a file, and prints where each is stored.

mod lines;

use std::ffi::OsString;
use std::io::{IsTerminal, Read};
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context, ensure};
use clap::Args;
use futures_util::StreamExt;
use futures_util::stream::FuturesOrdered;
use raftmq_api::text::{counted, one_line, quoted, safe_json};
use raftmq_api::time::parse_duration;
use raftmq_api::{Problem, ProblemKind};
use raftmq_broker::state::{MESSAGE_TYPE, MessageType};
use raftmq_client::{
    Admin, BODY_BYTES_MAX, ClientError, Message, MessageQueue, Producer, Routed, SendError, SendOutcome,
    SendResult, TopicConfig,
};
use raftmq_message::child::{LITE_NAME_RULE, is_lite_name};
use raftmq_message::hash::java_hash;
use raftmq_message::matched_texts::NO_SUCH_QUEUE;
use raftmq_message::properties::names;
use raftmq_world::World;
use serde_json::json;
use tokio::sync::OnceCell;

use crate::cli::client::{NameServerArgs, explain};
use crate::cli::operations::terminal::{note, with_progress};
use crate::output::print_line;
use lines::{Format, Line};

/// This many messages of a file are sent at a time.
const IN_FLIGHT_MAX: usize = 32;
/// A broker without a leader refuses a message after 3 s. A try waits for that refusal, which proves that nothing is stored.
const TRY_TIMEOUT: Duration = Duration::from_secs(4);
/// No try begins after this time.
const SEND_TIMEOUT: Duration = Duration::from_secs(3);

/// A message with the producer group that sends it.
#[derive(Args, Clone, Debug)]
pub(crate) struct SendArgs {
    /// The topic. If it does not exist, the first message creates it
    topic: String,
    /// The body of the message. `-` reads the body unchanged from standard input
    #[arg(allow_negative_numbers = true, required_unless_present = "file")]
    body: Option<OsString>,
    /// Send one message for each non-empty line of this file. `-` means standard input
    #[arg(long, conflicts_with = "body")]
    file: Option<PathBuf>,
    /// The format of each line. With text, the line is the body. With json, the line is an object with the field body, and optionally
    /// tag, keys, properties, delay, priority, lite_topic and is_base64. Default: text
    #[arg(long, value_enum, conflicts_with = "body")]
    format: Option<Format>,
    /// A tag for consumers to filter by
    #[arg(long)]
    tag: Option<String>,
    /// A key by which you can find the message. Separate several keys with spaces
    #[arg(long)]
    key: Option<String>,
    /// A property for consumers to filter by
    #[arg(long, value_name = "NAME=VALUE")]
    property: Vec<String>,
    /// Deliver the message after this time, such as 30s or 2h
    #[arg(long)]
    delay: Option<String>,
    /// The priority, 0 or higher, in a topic with message.type=PRIORITY. Messages with a higher priority are popped first
    #[arg(long, conflicts_with = "queue")]
    priority: Option<u32>,
    /// The lite topic to send to. Its parent topic must have message.type=LITE. Messages for a lite topic are sent one at a
    /// time, to the first of the broker groups that have the parent topic
    #[arg(long, value_name = "NAME", conflicts_with = "priority")]
    lite_topic: Option<String>,
    /// Send to this queue, one message at a time, so that consumers get the messages in order. If you give only a queue
    /// number, the queue is on the topic's first broker group. Default: all queues in turn
    #[arg(long, value_name = "BROKER/QUEUE", value_parser = parse_queue)]
    queue: Option<(String, u16)>,
    /// The producer group
    #[arg(long, default_value = "raftmq-send")]
    group: String,
    /// Print a line of JSON for each message
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    name_servers: NameServerArgs,
    /// The route stays the same for all messages, so that a sharding key keeps its queue.
    #[arg(skip)]
    sharding_route: OnceCell<Routed>,
    /// Set once the topic is known to take lite topics, or once the brokers have declined to tell.
    #[arg(skip)]
    parent_check: OnceCell<()>,
}

fn parse_queue(text: &str) -> Result<(String, u16), &'static str> {
    let (broker, queue) = text.rsplit_once('/').unwrap_or(("", text));
    Ok((broker.to_owned(), queue.parse().map_err(|_| "expected BROKER/QUEUE, as in broker-a/0")?))
}

fn has_type(config: &TopicConfig, wanted: MessageType) -> bool {
    config.attributes.get(MESSAGE_TYPE).is_some_and(|name| name == wanted.name())
}

/// A message that is stored.
struct Stored {
    result: SendResult,
    /// A delayed message gets its offset when it is delivered.
    is_delayed: bool,
}

impl SendArgs {
    /// Returns the queue that `--queue` names, or else the one for the message's sharding key.
    async fn queue_of(
        &self,
        producer: &Producer,
        message: &Message,
    ) -> anyhow::Result<Option<(String, u16)>> {
        let (nth, given) = match (&self.queue, message.property(names::SHARDING_KEY)) {
            (None, _) if message.property(names::LITE_TOPIC).is_some() => (0, None),
            (None, Some(key)) => (java_hash(key).unsigned_abs() as usize, None),
            (Some((broker, id)), _) if broker.is_empty() => (0, Some(*id)),
            _ => return Ok(self.queue.clone()),
        };
        let route =
            self.sharding_route.get_or_try_init(|| producer.client().routes().get_for_sending(&self.topic));
        let queue = route.await?.route.nth_writable(nth);
        let (broker, id) = queue.with_context(|| format!("no queue of {} accepts messages", self.topic))?;
        Ok(Some((broker.to_owned(), given.unwrap_or(id.try_into()?))))
    }

    /// Returns true if the topic is known to be a FIFO topic.
    async fn is_fifo(&self, producer: &Producer) -> bool {
        let admin = Admin::new(producer.client().clone());
        let configs = tokio::time::timeout(Duration::from_secs(1), admin.topic_configs(&self.topic)).await;
        configs.into_iter().flatten().flatten().any(|config| has_type(&config, MessageType::Fifo))
    }

    /// Fails if the topic is known not to be a parent. A broker would store the message, but in no lite topic.
    async fn check_parent(&self, producer: &Producer) -> Result<(), Problem> {
        let is_parent = |config: &TopicConfig| has_type(config, MessageType::Lite);
        let reason = match Admin::new(producer.client().clone()).topic_configs(&self.topic).await {
            Ok(configs) if !configs.iter().all(is_parent) => "is no parent of lite topics",
            Err(ClientError::NoRoute { .. }) => "is unknown to the name servers",
            Ok(_) => return Ok(()),
            // A user that may only send cannot read the topic's settings.
            Err(error) => {
                let cause = explain(error);
                note(&format!(
                    "raftmq: the message enters a lite topic only if the topic is a parent, which cannot be checked: {cause}"
                ));
                return Ok(());
            }
        };
        let topic = quoted(&self.topic);
        Err(ProblemKind::Refused.with(format!(
            "the message is not stored, because the topic {topic} {reason}: send to a topic that was created \
             with `raftmq topic create NAME --type lite`"
        )))
    }

    async fn send(&self, producer: &Producer, message: Message) -> anyhow::Result<Stored> {
        if message.property(names::LITE_TOPIC).is_some() {
            self.parent_check.get_or_try_init(|| Box::pin(self.check_parent(producer))).await?;
        }
        let sent = match self.queue_of(producer, &message).await? {
            Some((broker_name, id)) => {
                producer
                    .send_to(
                        &message,
                        &MessageQueue { topic: self.topic.clone(), broker_name, queue_id: id.into() },
                    )
                    .await
            }
            None => producer.send(&message).await,
        };
        if let Err(SendError {
            source: ClientError::Unroutable { .. }, outcome: SendOutcome::NotStored, ..
        }) = &sent
            && let Ok(Routed { route, .. }) = producer.client().routes().get_for_sending(&self.topic).await
        {
            // Only a missing leader passes by itself.
            let named = self.queue.as_ref().map(|(broker, _)| broker).filter(|broker| !broker.is_empty());
            if let Some(broker) = named.filter(|broker| !route.brokers.contains_key(*broker)) {
                return Err(ProblemKind::NotFound.with(format!("the topic has no queue on {broker}")).into());
            } else if route.nth_writable(0).is_none()
                && !route.brokers.is_empty()
                && route.brokers.keys().all(|name| route.leader(name).is_some())
            {
                return Err(ProblemKind::Refused
                    .with("the topic's permission does not allow sending")
                    .into());
            }
        }
        let is_delayed =
            [names::DELAY, names::TIMER_DELAY_MS].into_iter().any(|name| message.property(name).is_some());
        Ok(Stored { result: sent.map_err(|error| self.explain(error))?, is_delayed })
    }

    fn read_body(given: &OsString) -> anyhow::Result<Vec<u8>> {
        if given != "-" {
            return Ok(given.as_encoded_bytes().to_vec());
        }
        let mut body = Vec::new();
        // Read at most one byte more than the limit, which is enough to detect an oversized message.
        std::io::stdin()
            .lock()
            .take(BODY_BYTES_MAX as u64 + 1)
            .read_to_end(&mut body)
            .context("read standard input")?;
        Ok(body)
    }

    /// Builds a message. The flags give what its line leaves out.
    fn message(&self, line: Line) -> anyhow::Result<Message> {
        ensure!(!line.body.is_empty(), "the message is empty, and brokers refuse messages without a body");
        ensure!(
            line.body.len() <= BODY_BYTES_MAX,
            "the message is larger than {} MiB, the limit of brokers: split it into several messages",
            BODY_BYTES_MAX >> 20
        );
        let mut message = Message::new(self.topic.as_str(), line.body);
        for property in &self.property {
            let (name, value) = property
                .split_once('=')
                .with_context(|| format!("{} is not of the form NAME=VALUE", quoted(property)))?;
            message = message.with_property(name, value);
        }
        message =
            line.properties.iter().fold(message, |message, (name, value)| message.with_property(name, value));
        if let Some(delay) = line.delay.as_ref().or(self.delay.as_ref()) {
            message = message.with_delay_time_ms(parse_duration(delay)?);
        }
        if let Some(priority) = line.priority.or(self.priority) {
            message = message.with_priority(priority);
        }
        if let Some(name) = line.lite_topic.as_ref().or(self.lite_topic.as_ref()) {
            ensure!(is_lite_name(name), "{} is invalid: {LITE_NAME_RULE}", quoted(name));
            message = message.with_lite_topic(name);
        }
        let either = |own: Option<String>, flag: &Option<String>| own.or(flag.clone()).unwrap_or_default();
        Ok(message.with_tags(&either(line.tag, &self.tag)).with_keys(&either(line.keys, &self.key)))
    }

    /// Turns a failed send into an error that tells the user whether the message might have been stored anyway.
    fn explain(&self, error: SendError) -> anyhow::Error {
        if error.source.to_string().contains(NO_SUCH_QUEUE) {
            return ProblemKind::NotFound.with(format!("the message is not stored: {}", error.source)).into();
        }
        let outcome = match error.outcome {
            SendOutcome::NotStored => "the message is not stored",
            SendOutcome::Unknown => "the message may be stored; sending it again may store it twice",
        };
        let problem = explain(error.source);
        let kind = if matches!(error.outcome, SendOutcome::Unknown) {
            ProblemKind::OutcomeUnknown
        } else {
            problem.kind
        };
        kind.with(format!("{outcome}: {problem}")).into()
    }

    fn print(
        &self,
        Stored { result: SendResult { message_id, queue, queue_offset, .. }, is_delayed }: &Stored,
    ) -> anyhow::Result<()> {
        let (broker, queue, offset) =
            (&queue.broker_name, queue.queue_id, (!is_delayed).then_some(queue_offset));
        Ok(print_line(match (self.json, offset) {
            (true, _) => safe_json(
                &json!({ "id": message_id, "broker": broker, "queue": queue, "offset": offset }).to_string(),
            ),
            (false, Some(offset)) => one_line(format!("{message_id} queue {broker}/{queue} offset {offset}")),
            (false, None) => one_line(format!("{message_id} queue {broker}/{queue} delayed")),
        })?)
    }
}

/// Sends the messages, and prints the id, queue and offset of each.
pub(crate) async fn run(args: &SendArgs, world: World) -> anyhow::Result<()> {
    let Err(error) = Box::pin(send_all(args, world.clone())).await else { return Ok(()) };
    Err(Box::pin(args.name_servers.explain_failure(error, &args.topic, &world)).await)
}

async fn send_all(args: &SendArgs, world: World) -> anyhow::Result<()> {
    let body = args.body.as_ref().map(SendArgs::read_body).transpose()?;
    let message =
        body.map(|body| args.message(Line { body, ..Line::default() })).transpose().map_err(invalid)?;
    let producer =
        Producer::new(args.name_servers.connect(world.clone(), &args.topic).await?, args.group.as_str())?;
    let producer = producer.with_timeouts(TRY_TIMEOUT, SEND_TIMEOUT).with_whole_tries();
    if let Err(ClientError::NoRoute { .. }) = producer.client().routes().get(&args.topic).await {
        let suggestion =
            Box::pin(args.name_servers.suggestion(&args.topic, &world)).await.unwrap_or_default();
        note(&format!(
            "raftmq: the topic {} does not exist yet, so the first message creates it{suggestion}",
            quoted(&args.topic)
        ));
    }
    if let Some(message) = message {
        let sent =
            with_progress(Box::pin(args.send(&producer, message)), || "Waiting for a broker".to_owned())
                .await;
        return args.print(&sent?);
    }
    let (stored, lines) =
        (AtomicU64::new(0), lines::read(args.file.clone().unwrap_or_default(), args.format));
    let status = || format!("Stored {}", counted(stored.load(Ordering::Relaxed), "message"));
    let sending = Box::pin(send_lines(args, &producer, lines, &stored));
    // On a terminal, the lines of the stored messages show the progress.
    if std::io::stdout().is_terminal() { sending.await } else { with_progress(sending, status).await }
}

/// Stops reading at the first failure, and reports the outcome of every message that was under way.
async fn send_lines(
    args: &SendArgs,
    producer: &Producer,
    mut lines: lines::Receiver,
    stored: &AtomicU64,
) -> anyhow::Result<()> {
    let (mut in_flight, mut failures, mut is_reading) = (FuturesOrdered::new(), Vec::new(), true);
    let mut in_flight_max = if args.queue.is_some() { 1 } else { IN_FLIGHT_MAX };
    let mut last_read = None;
    let mut warns_of_order = args.queue.is_none() && args.is_fifo(producer).await;
    loop {
        tokio::select! {
            read = lines.recv(), if is_reading && failures.is_empty() && in_flight.len() < in_flight_max => match read {
                None => is_reading = false,
                Some((place, line)) => match line.and_then(|line| args.message(line)) {
                    Ok(message) => {
                        let key = message.property(names::SHARDING_KEY);
                        if key.or(message.property(names::LITE_TOPIC)).is_some() {
                            in_flight_max = 1;
                        } else if std::mem::take(&mut warns_of_order) {
                            note("warning: the lines keep their order in this FIFO topic only with --queue or a sharding key");
                        }
                        last_read = Some(place.clone());
                        in_flight.push_back(async move { (place, args.send(producer, message).await) });
                    }
                    Err(error) => failures.push(invalid(error.context(place))),
                },
            },
            Some((place, sent)) = in_flight.next() => match sent {
                Ok(sent) => {
                    stored.fetch_add(1, Ordering::Relaxed);
                    args.print(&sent)?;
                }
                Err(error) => failures.push(error.context(place)),
            },
            else => break,
        }
    }
    let Some(last) = failures.pop() else { return Ok(()) };
    failures.iter().for_each(|failure| note(&format!("raftmq: {failure:#}")));
    let kind_of = |failure: &anyhow::Error| failure.downcast_ref::<Problem>().map(|problem| problem.kind);
    let kind = match kind_of(&last).unwrap_or(ProblemKind::Failed) {
        // This class promises that nothing has changed.
        ProblemKind::Unavailable if stored.load(Ordering::Relaxed) > 0 => ProblemKind::OutcomeUnknown,
        kind => failures
            .iter()
            .filter_map(kind_of)
            .find(|own| *own == ProblemKind::OutcomeUnknown)
            .unwrap_or(kind),
    };
    let stored = counted(stored.load(Ordering::Relaxed), "message");
    let progress = last_read.map(|place| {
        format!("; all other lines up to {place} are stored, {stored}, and no later one was sent")
    });
    Err(kind.with(format!("{last:#}{}", progress.unwrap_or_default())).into())
}

fn invalid(error: anyhow::Error) -> anyhow::Error {
    ProblemKind::Invalid.with(format!("{error:#}")).into()
}
