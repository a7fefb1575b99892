//! Measures the time from a send to the response of a held pull (a long poll that waits at the broker), on an otherwise idle
//! topic.

use std::fmt::{Display, Formatter};
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow};
use clap::Args;
use raftmq_remoting::codes::response;
use raftmq_world::{Stream, World};
use serde::Serialize;

use super::connection::timestamp_now;
use super::frames::{GROUP_NAME_PREFIX, OPAQUE_MIN, Response, SendTemplate, remark};
use super::pulls::{PullShape, PullTemplate, count_records};
use super::send;
use super::tally::{Latencies, Tally};
use super::target::{Target, TargetArgs};
use super::thread::current_thread_runtime;
use super::wire::{ConnectionBuffers, STALL_TIMEOUT};

/// Time for which the broker may hold a pull. Each pull is answered long before that.
const HOLD_TIMEOUT: Duration = Duration::from_secs(15);
/// The first pull must stay unanswered for this long. By then, all messages sent earlier are assumed to be visible to pulls.
const SETTLE_TIME: Duration = Duration::from_secs(1);
/// Initial size of the read buffer, enough for a response with one small message.
const READ_BUFFER_BYTES: usize = 4096;
/// The only queue that is used.
const QUEUE_ID: u32 = 0;

/// Arguments of `bench latency`.
#[derive(Args, Clone, Debug)]
pub(super) struct LatencyArgs {
    #[command(flatten)]
    pub(super) target: TargetArgs,
    /// Measured messages
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u32).range(1..))]
    repeats: u32,
    /// The number of messages to send before the measurement begins
    #[arg(long, default_value_t = 100)]
    warmup: u32,
    /// Wait this many milliseconds between starting a pull and sending the message that the pull receives
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..=60_000))]
    pause_ms: u64,
    /// Bytes of each body
    #[arg(long, default_value_t = 128)]
    body_size: usize,
    /// Print the report as one line of JSON
    #[arg(long)]
    pub(super) json: bool,
}

/// Report of `bench latency`. `latencies` are measured from just before a send is written until the pull response with that
/// message has been read.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub(super) struct LatencyReport {
    /// Delivered messages.
    pub(super) delivered: u64,
    #[serde(flatten)]
    pub(super) latencies: Latencies,
    /// Latencies from each send to its own response.
    pub(super) send: Latencies,
}

impl Display for LatencyReport {
    fn fmt(&self, f: &mut Formatter<'_>) -> std::fmt::Result {
        writeln!(f, "delivered     {}", self.delivered)?;
        writeln!(f, "delivery      {}", self.latencies)?;
        write!(f, "send          {}", self.send)
    }
}

/// Measures one message at a time. Each message is sent while the broker already holds a pull for it.
pub(super) fn measure(args: &LatencyArgs, world: &World) -> anyhow::Result<LatencyReport> {
    current_thread_runtime()?.block_on(async {
        let target = Target::find(&args.target, world).await?;
        // The first message creates the topic.
        send::fill_topic(&target, u64::from(target.queues), args.body_size).await?;
        let ranges = target.queue_ranges().await?;
        let queue =
            ranges.into_iter().find(|range| range.queue_id == QUEUE_ID).context("the topic has no queue")?;
        let mut pair =
            ProducerAndConsumer::new(args, &target, queue.max).await.map_err(|error| anyhow!(error))?;
        for round in 0..args.warmup.saturating_add(args.repeats) {
            if round == args.warmup {
                (pair.delivered, pair.acknowledged) = (Tally::new(), Tally::new());
            }
            let done = tokio::time::timeout(
                STALL_TIMEOUT,
                pair.measure_message(Duration::from_millis(args.pause_ms)),
            )
            .await;
            done.map_err(|_| anyhow!("no answer for {} s", STALL_TIMEOUT.as_secs()))?
                .map_err(|error| anyhow!("{}: {error}", target.addr))?;
        }
        Ok(LatencyReport {
            delivered: pair.delivered.latency_count(),
            latencies: pair.delivered.latencies(),
            send: pair.acknowledged.latencies(),
        })
    })
}

/// A producer and a consumer of the same queue.
struct ProducerAndConsumer {
    producer: ClientConnection,
    consumer: ClientConnection,
    send: SendTemplate,
    pull: PullTemplate,
    /// Queue offset of the next message.
    offset: u64,
    /// True once a pull has been held at the queue's end.
    has_held: bool,
    delivered: Tally,
    acknowledged: Tally,
}

/// Connection of the producer or of the consumer.
struct ClientConnection {
    stream: Stream,
    wire: ConnectionBuffers,
}

impl ProducerAndConsumer {
    async fn new(args: &LatencyArgs, target: &Target, offset: u64) -> Result<Self, String> {
        let mut templates =
            send::plain_templates(target, args.body_size).map_err(|error| format!("{error:#}"))?;
        let shape = PullShape {
            group: GROUP_NAME_PREFIX,
            topic: &target.topic,
            queue_id: QUEUE_ID,
            batch: 32,
            hold_ms: HOLD_TIMEOUT.as_millis() as u64,
        };
        Ok(Self {
            producer: ClientConnection::connect(target).await?,
            consumer: ClientConnection::connect(target).await?,
            send: templates.swap_remove(QUEUE_ID as usize),
            pull: PullTemplate::new(&shape)?,
            offset,
            has_held: false,
            delivered: Tally::new(),
            acknowledged: Tally::new(),
        })
    }

    /// Sends a pull and returns once it has gone unanswered for `pause`, which is taken to mean that the broker holds it.
    ///
    /// On the first call, the pull can still find messages that were sent to create the topic, because a broker may acknowledge a
    /// message before it becomes visible to pulls. These messages are skipped and the pull is repeated.
    async fn hold_pull(&mut self, pause: Duration) -> Result<(), String> {
        let pause = if self.has_held { pause } else { pause.max(SETTLE_TIME) };
        loop {
            let offset = self.offset;
            self.pull.write(&mut self.consumer.wire.output, OPAQUE_MIN, offset);
            tokio::select! {
                early = self.consumer.read_response(|answer| count_found(answer, offset)) => {
                    let (count, _) = early?;
                    if self.has_held || count == 0 {
                        return Err(format!("a pull at the queue's end found {count} messages before one was sent"));
                    }
                    self.offset += count;
                }
                () = tokio::time::sleep(pause) => break,
            }
        }
        self.has_held = true;
        Ok(())
    }

    /// Sends a pull, waits until the broker holds it, and then sends the message that the pull will return.
    async fn measure_message(&mut self, pause: Duration) -> Result<(), String> {
        self.hold_pull(pause).await?;
        let offset = self.offset;
        let start = Instant::now();
        self.send.write(&mut self.producer.wire.output, OPAQUE_MIN, &timestamp_now(), offset);
        let acknowledged = self.producer.read_response(check_accepted);
        let delivered = self.consumer.read_response(|answer| count_found(answer, offset));
        let (acknowledged, delivered) = tokio::try_join!(acknowledged, delivered)?;
        let (count, at) = delivered;
        if count != 1 {
            return Err(format!("received {count} messages after sending only one: the topic is not idle"));
        }
        self.offset += count;
        self.acknowledged.record_latency((acknowledged.1 - start).as_nanos() as u64);
        self.delivered.record_latency((at - start).as_nanos() as u64);
        Ok(())
    }
}

fn check_accepted(answer: &Response<'_>) -> Result<(), String> {
    match answer.code {
        response::SUCCESS => Ok(()),
        code => Err(format!("code {code}: {}", remark(answer.header))),
    }
}

/// Returns the number of messages in the response to a pull from `offset`. Fails if the response is not a success.
fn count_found(answer: &Response<'_>, offset: u64) -> Result<u64, String> {
    check_accepted(answer)?;
    count_records(answer.body, offset)
}

impl ClientConnection {
    async fn connect(target: &Target) -> Result<Self, String> {
        Ok(Self { stream: target.connect().await?, wire: target.buffers(READ_BUFFER_BYTES) })
    }

    /// Writes the pending output and waits for a response. Returns the result of `read` and the response's
    /// arrival time.
    async fn read_response<T>(
        &mut self,
        read: impl FnOnce(&Response<'_>) -> Result<T, String>,
    ) -> Result<(T, Instant), String> {
        loop {
            self.wire.exchange(&mut self.stream).await?;
            let at = Instant::now();
            if let Some(answer) = self.wire.input.next()? {
                return Ok((read(&answer)?, at));
            }
        }
    }
}
