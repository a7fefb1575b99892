//! Measures pop consumption: the rate at which a backlog is popped and acknowledged, or the time from a send to a waiting pop.

use std::cell::Cell;
use std::time::{Duration, Instant};

use anyhow::{bail, ensure};
use clap::{Args, ValueEnum};
use futures_util::future::{try_join, try_join_all};
use raftmq_client::{Client, ClientConfig, Connection, Message, Producer};
use raftmq_message::RecordIter;
use raftmq_remoting::Command;
use raftmq_remoting::codes::{request, response};
use raftmq_remoting::header::{AckHeader, PopHeader, PopResponse};
use raftmq_world::World;

use super::frames::GROUP_NAME_PREFIX;
use super::tally::{SendReport, Tally};
use super::target::{Target, TargetArgs};
use super::thread::{current_thread_runtime, thread_cpu_ns};
use super::wire::STALL_TIMEOUT;

const BATCH: i32 = 32;
const INVISIBLE_MS: i64 = 600_000;
const POLL: Duration = Duration::from_secs(2);
/// The time that a pop gets to reach the broker before its message is sent.
const WAKE_PAUSE: Duration = Duration::from_millis(5);

/// Arguments of `bench pop`.
#[derive(Args, Clone, Debug)]
pub(super) struct PopArgs {
    #[command(flatten)]
    pub(super) target: TargetArgs,
    #[arg(long, value_enum, default_value_t = PopLoad::Acknowledge)]
    load: PopLoad,
    /// The consumer group. A new consumer group begins at the first message
    #[arg(long, default_value = "bench-pop")]
    group: String,
    /// Messages to pop
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u64).range(1..))]
    messages: u64,
    /// The number of consumers. Each consumer has its own connection, and pops up to 32 messages at a time
    #[arg(long, default_value_t = 16, value_parser = clap::value_parser!(u32).range(1..=1000))]
    consumers: u32,
    /// Print the report as one line of JSON
    #[arg(long)]
    pub(super) json: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum PopLoad {
    /// Pop a backlog, and acknowledge each message with a request of its own
    Acknowledge,
    /// Pop a backlog, and leave the messages in flight for ten minutes
    Hold,
    /// Send single messages to an idle topic on which one pop waits; needs --namesrv
    Wake,
}

/// Runs the benchmark. The report counts messages. Its latencies run from a pop to its last acknowledgement, or from a send to the
/// answer of the pop.
pub(super) fn measure(args: &PopArgs, world: &World) -> anyhow::Result<SendReport> {
    current_thread_runtime()?.block_on(async {
        let target = Target::find(&args.target, world).await?;
        let connect = async || {
            let connection =
                Connection::connect(&*world.network, &target.addr, STALL_TIMEOUT, 2 * BATCH as usize).await?;
            anyhow::Ok(Consumer { connection, group: &args.group, topic: &target.topic })
        };
        let (began, cpu_before, left) = (Instant::now(), thread_cpu_ns(), Cell::new(args.messages));
        let mut total = Tally::new();
        if args.load == PopLoad::Wake {
            let client = Client::new(ClientConfig {
                world: world.clone(),
                ..ClientConfig::new(args.target.namesrv.as_deref().unwrap_or_default())
            });
            total = connect().await?.wake(&Producer::new(client, GROUP_NAME_PREFIX)?, args.messages).await?;
        } else {
            let consumers =
                (0..args.consumers).map(|_| async { connect().await?.drain(args.load, &left).await });
            try_join_all(consumers).await?.into_iter().for_each(|tally| total.merge(tally));
        }
        total.cpu_ns = thread_cpu_ns().saturating_sub(cpu_before);
        Ok(total.report(began.elapsed().as_secs_f64()))
    })
}

struct Consumer<'a> {
    connection: Connection,
    group: &'a str,
    topic: &'a str,
}

impl Consumer<'_> {
    async fn drain(&self, load: PopLoad, left: &Cell<u64>) -> anyhow::Result<Tally> {
        let (mut tally, mut progressed) = (Tally::new(), (Instant::now(), left.get()));
        while left.get() > 0 {
            let began = Instant::now();
            let acknowledgements = self.pop(Duration::ZERO).await?;
            let count = acknowledgements.len() as u64;
            left.set(left.get().saturating_sub(count));
            if load == PopLoad::Acknowledge {
                self.acknowledge(acknowledgements).await?;
            }
            let latency_ns = began.elapsed().as_nanos() as u64;
            (0..count).for_each(|_| tally.record_latency(latency_ns));
            if left.get() < progressed.1 {
                progressed = (Instant::now(), left.get());
            }
            ensure!(
                progressed.0.elapsed() < STALL_TIMEOUT,
                "{} of the requested messages have not arrived: send more messages to the topic, use a new \
                 consumer group, or ask for fewer messages",
                left.get()
            );
        }
        Ok(tally)
    }

    async fn wake(&self, producer: &Producer, messages: u64) -> anyhow::Result<Tally> {
        while let backlog @ [_, ..] = &self.pop(Duration::ZERO).await?[..] {
            self.acknowledge(backlog.to_vec()).await?;
        }
        let (mut tally, message) = (Tally::new(), Message::new(self.topic, "wake"));
        for _ in 0..messages {
            let sending = async {
                tokio::time::sleep(WAKE_PAUSE).await;
                let sent = Instant::now();
                producer.send(&message).await?;
                anyhow::Ok(sent)
            };
            let popping = async { Ok((self.pop(POLL).await?, Instant::now())) };
            let ((acknowledgements, popped), sent) = try_join(popping, sending).await?;
            tally.record_latency(popped.saturating_duration_since(sent).as_nanos() as u64);
            self.acknowledge(acknowledgements).await?;
        }
        Ok(tally)
    }

    /// Pops messages, and returns the requests that acknowledge them.
    async fn pop(&self, wait: Duration) -> anyhow::Result<Vec<Command>> {
        let header = PopHeader {
            consumer_group: self.group.to_owned(),
            topic: self.topic.to_owned(),
            queue_id: -1,
            max_msg_nums: BATCH,
            invisible_time: INVISIBLE_MS,
            poll_time: wait.as_millis() as i64,
            born_time: super::connection::now_ms().cast_signed(),
            init_mode: 0,
            expression_type: None,
            expression: None,
            order: false,
            attempt_id: None,
        };
        let answer = self
            .connection
            .call(Command::request(request::POP_MESSAGE, header.to_ext()), STALL_TIMEOUT)
            .await?;
        match answer.code {
            response::SUCCESS => {}
            response::POLLING_TIMEOUT | response::PULL_NOT_FOUND => return Ok(Vec::new()),
            code => bail!("a pop is refused with code {code}: {}", answer.remark.unwrap_or_default()),
        }
        let popped = PopResponse::decode(&answer)?;
        let acknowledgement = |record: raftmq_message::RecordView<'_>| {
            let place = (record.topic(), record.queue_id(), record.queue_offset());
            let header = AckHeader::of_message(self.group, "broker-a", &popped, place);
            Command::request(request::ACK_MESSAGE, header.to_ext())
        };
        Ok(RecordIter::new(&answer.body).flatten().map(acknowledgement).collect())
    }

    async fn acknowledge(&self, requests: Vec<Command>) -> anyhow::Result<()> {
        let answers =
            try_join_all(requests.into_iter().map(|request| self.connection.call(request, STALL_TIMEOUT)))
                .await?;
        match answers.into_iter().find(|answer| answer.code != response::SUCCESS) {
            Some(answer) => bail!(
                "an acknowledgement is refused with code {}: {}",
                answer.code,
                answer.remark.unwrap_or_default()
            ),
            None => Ok(()),
        }
    }
}
