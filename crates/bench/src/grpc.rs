//! Measures RocketMQ 5's gRPC protocol: sends, receives with their acknowledgements, or receives that wait. Like the official
//! clients, it makes one call for each send and for each acknowledgement.

use std::cell::{Cell, RefCell};
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use bytes::Bytes;
use clap::{Args, ValueEnum};
use futures_util::future::try_join_all;
use futures_util::{StreamExt, stream};
use raftmq_grpc::framing::Messages;
use raftmq_grpc::pb::receive_message_response::Content;
use raftmq_grpc::pb::{self, Code, Resource};
use raftmq_grpc::{Connection, Method, ProtoMessage, duration_of, timestamp_of};
use raftmq_world::World;

use super::connection::now_ms;
use super::frames::child_name;
use super::tally::{SendReport, Tally};
use super::thread::{current_thread_runtime, thread_cpu_ns};
use super::wire::STALL_TIMEOUT;

const INVISIBLE: Duration = Duration::from_secs(600);
/// Push consumers wait this long for a message.
const POLL: Duration = Duration::from_secs(20);

/// Arguments of `bench grpc`.
#[derive(Args, Clone, Debug)]
pub(super) struct GrpcArgs {
    /// The address of a member or of RocketMQ's proxy. All calls go to this address, even if the topic's route names other
    /// addresses. Default: the first node
    /// that `raftmq context show` names
    #[arg(long, value_name = "HOST:PORT")]
    pub(super) addr: Option<String>,
    /// A topic that exists
    #[arg(long, default_value = "Bench")]
    topic: String,
    #[arg(long, value_enum, default_value_t = GrpcLoad::Send)]
    load: GrpcLoad,
    /// Consumer group
    #[arg(long, default_value = "bench-grpc")]
    group: String,
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    connections: u32,
    /// The number of sends or receives that each connection runs at the same time
    #[arg(long, default_value_t = 16, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    in_flight: u32,
    /// Bytes of each body
    #[arg(long, default_value_t = 128, value_parser = clap::value_parser!(u32).range(1..))]
    body_size: u32,
    /// Messages to send or receive
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u64).range(1..))]
    messages: u64,
    /// The number of messages that each receive call asks for
    #[arg(long, default_value_t = 32, value_parser = clap::value_parser!(i32).range(1..=32))]
    batch: i32,
    /// Spread sends over this many lite topics. To receive these messages, use a consumer group with the attribute lite.sub.wildcard
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    children: Option<u32>,
    /// Duration of the load `wait`
    #[arg(long, default_value_t = 60)]
    seconds: u32,
    /// Print the report as one line of JSON
    #[arg(long)]
    pub(super) json: bool,
}

impl GrpcArgs {
    fn addr(&self) -> &str {
        self.addr.as_deref().unwrap_or_default()
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum GrpcLoad {
    /// Send messages
    Send,
    /// Receive a backlog, and acknowledge each message
    Receive,
    /// Keep receives waiting on an idle topic; the report counts those that have ended
    Wait,
}

struct Load<'a> {
    args: &'a GrpcArgs,
    queue: pb::MessageQueue,
    left: Cell<u64>,
    tally: RefCell<Tally>,
    /// Makes the ids of this run's messages unique.
    run: u64,
}

/// Runs the benchmark. The latencies are those of sends, or run from a receive to its last acknowledgement.
pub(super) fn measure(args: &GrpcArgs, world: &World) -> anyhow::Result<SendReport> {
    current_thread_runtime()?.block_on(async {
        let run = world.random.number();
        let connect = async |number| {
            let connected =
                Connection::connect(&*world.network, args.addr(), &format!("bench-{run:x}-{number}")).await;
            let connection = connected.with_context(|| format!("cannot connect to {}", args.addr()))?;
            anyhow::Ok((send_settings(&connection, args).await?, connection))
        };
        let connections = try_join_all((0..args.connections).map(connect)).await?;
        let queue = first_queue(&connections[0].1, args).await?;
        let load =
            Load { args, queue, left: Cell::new(args.messages), tally: RefCell::new(Tally::new()), run };
        let (began, cpu_before) = (Instant::now(), thread_cpu_ns());
        let loops = connections
            .iter()
            .flat_map(|(_, connection)| (0..args.in_flight).map(|_| load.run_loop(connection)));
        let mut loops: stream::FuturesUnordered<_> = loops.collect();
        // Receives that wait for more than the backlog are cancelled when its last message is acknowledged.
        let running = async {
            while load.tally.borrow().latency_count() < args.messages || args.load == GrpcLoad::Wait {
                let Some(ended) = loops.next().await else { break };
                ended?;
            }
            anyhow::Ok(())
        };
        match args.load {
            GrpcLoad::Wait => tokio::time::timeout(Duration::from_secs(args.seconds.into()), running)
                .await
                .unwrap_or(Ok(()))?,
            GrpcLoad::Send | GrpcLoad::Receive => running.await?,
        }
        let mut tally = load.tally.borrow_mut();
        tally.cpu_ns = thread_cpu_ns().saturating_sub(cpu_before);
        Ok(tally.report(began.elapsed().as_secs_f64()))
    })
}

fn require_ok(status: Option<pb::Status>) -> anyhow::Result<()> {
    let status = status.unwrap_or_default();
    ensure!(status.code() == Code::Ok, "a call is refused with code {}: {}", status.code, status.message);
    Ok(())
}

fn every_message() -> Option<pb::FilterExpression> {
    Some(pb::FilterExpression { r#type: pb::FilterType::Tag.into(), expression: "*".to_owned() })
}

/// Returns the Telemetry stream, which RocketMQ's proxy needs for as long as the client calls it.
async fn send_settings(connection: &Connection, args: &GrpcArgs) -> anyhow::Result<Messages> {
    let topic = Resource::named(&args.topic);
    let (client_type, pub_sub) = if args.load == GrpcLoad::Send {
        (
            pb::ClientType::Producer,
            pb::settings::PubSub::Publishing(pb::Publishing { topics: vec![topic], ..Default::default() }),
        )
    } else {
        let subscriptions = vec![pb::SubscriptionEntry { topic: Some(topic), expression: every_message() }];
        let subscription = pb::Subscription {
            group: Some(Resource::named(&args.group)),
            subscriptions,
            ..Default::default()
        };
        let kind =
            args.children.map_or(pb::ClientType::SimpleConsumer, |_| pb::ClientType::LiteSimpleConsumer);
        (kind, pb::settings::PubSub::Subscription(subscription))
    };
    let settings =
        pb::Settings { client_type: Some(client_type.into()), pub_sub: Some(pub_sub), ..Default::default() };
    let command = pb::TelemetryCommand {
        status: None,
        command: Some(pb::telemetry_command::Command::Settings(settings)),
    };
    let commands = stream::iter([Bytes::from(command.encode_to_vec())]).chain(stream::pending());
    let mut telemetry = connection.open(Method::Telemetry, commands).await?;
    telemetry.message().await?.context("the broker did not answer the client's settings")?;
    Ok(telemetry)
}

async fn first_queue(connection: &Connection, args: &GrpcArgs) -> anyhow::Result<pb::MessageQueue> {
    let request = pb::QueryRouteRequest {
        topic: Some(Resource::named(&args.topic)),
        endpoints: Some(pb::Endpoints::of([args.addr()])),
    };
    let route: pb::QueryRouteResponse = connection.call(Method::QueryRoute, &request).await?;
    require_ok(route.status)?;
    Ok(pb::MessageQueue {
        id: -1,
        ..route.message_queues.into_iter().next().context("the route has no queue")?
    })
}

impl Load<'_> {
    async fn run_loop(&self, connection: &Connection) -> anyhow::Result<()> {
        let body = Bytes::from(vec![b'x'; self.args.body_size as usize]);
        while self.left.get() > 0 {
            let began = Instant::now();
            let count = match self.args.load {
                GrpcLoad::Send => tokio::time::timeout(STALL_TIMEOUT, self.send(connection, &body)).await??,
                GrpcLoad::Wait => self.receive(connection).await.map(|_| 1)?,
                GrpcLoad::Receive => {
                    let left = self.left.get();
                    let entries = self.receive(connection).await?;
                    if entries.is_empty() && self.left.get() == left {
                        bail!(
                            "{left} of the requested messages have not arrived: send more messages to the \
                             topic, use a new consumer group, or ask for fewer messages"
                        );
                    }
                    self.left.set(self.left.get().saturating_sub(entries.len() as u64));
                    try_join_all(entries.into_iter().map(|entry| self.acknowledge(connection, entry)))
                        .await?
                        .len()
                }
            };
            (0..count)
                .for_each(|_| self.tally.borrow_mut().record_latency(began.elapsed().as_nanos() as u64));
        }
        Ok(())
    }

    async fn send(&self, connection: &Connection, body: &Bytes) -> anyhow::Result<usize> {
        let number = self.args.messages - self.left.replace(self.left.get() - 1);
        let system = pb::SystemProperties {
            message_id: format!("01{:016X}{:08X}{:08X}", self.run, (now_ms() / 1000) as u32, number as u32),
            message_type: self
                .args
                .children
                .map_or(pb::MessageType::Normal, |_| pb::MessageType::Lite)
                .into(),
            lite_topic: self.args.children.map(|children| child_name(number, children)),
            born_timestamp: Some(timestamp_of(now_ms().cast_signed())),
            ..Default::default()
        };
        let message = pb::Message {
            topic: self.queue.topic.clone(),
            system_properties: Some(system),
            body: body.clone(),
            ..Default::default()
        };
        let sent: pb::StatusResponse =
            connection.call(Method::SendMessage, &pb::SendMessageRequest { messages: vec![message] }).await?;
        require_ok(sent.status).map(|()| 1)
    }

    async fn receive(&self, connection: &Connection) -> anyhow::Result<Vec<pb::AckMessageEntry>> {
        let request = pb::ReceiveMessageRequest {
            group: Some(Resource::named(&self.args.group)),
            message_queue: Some(self.queue.clone()),
            filter_expression: every_message(),
            batch_size: self.args.batch,
            invisible_duration: Some(duration_of(INVISIBLE)),
            long_polling_timeout: Some(duration_of(POLL)),
            ..Default::default()
        };
        let mut connection = connection.clone();
        connection.metadata.timeout_ms = Some((POLL + STALL_TIMEOUT).as_millis() as u32);
        let mut entries = Vec::new();
        for response in
            connection.call_for_all::<pb::ReceiveMessageResponse>(Method::ReceiveMessage, &request).await?
        {
            match response.content {
                Some(Content::Status(status)) if status.code() != Code::MessageNotFound => {
                    require_ok(Some(status))?
                }
                Some(Content::Message(message)) => {
                    let pb::SystemProperties { message_id, receipt_handle, .. } =
                        message.system_properties.unwrap_or_default();
                    entries.push(pb::AckMessageEntry {
                        message_id,
                        receipt_handle: receipt_handle.unwrap_or_default(),
                    });
                }
                _ => {}
            }
        }
        Ok(entries)
    }

    async fn acknowledge(&self, connection: &Connection, entry: pb::AckMessageEntry) -> anyhow::Result<()> {
        let request = pb::AckMessageRequest {
            group: Some(Resource::named(&self.args.group)),
            topic: self.queue.topic.clone(),
            entries: vec![entry],
        };
        let answer: pb::StatusResponse =
            tokio::time::timeout(STALL_TIMEOUT, connection.call(Method::AckMessage, &request)).await??;
        require_ok(answer.status)
    }
}
