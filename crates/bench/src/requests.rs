//! Measures request-reply messaging: the time from a producer's request to the consumer's reply, both of which pass through the
//! broker. Producer and consumer use the Rust client.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use clap::Args;
use futures_util::future::join_all;
use raftmq_client::{
    Client, ClientConfig, ConsumeConcurrentlyStatus, ConsumeFromWhere, Message, MessageListener,
    MessageSelector, Producer, PushConsumer, PushConsumerConfig,
};
use raftmq_world::World;

use super::args::RunDuration;
use super::frames::GROUP_NAME_PREFIX;
use super::tally::{SendReport, Tally};
use super::thread::{current_thread_runtime, thread_cpu_ns};
use super::wire::STALL_TIMEOUT;

/// Arguments of `bench requests`.
#[derive(Args, Clone, Debug)]
pub(super) struct RequestArgs {
    /// Name servers as host:port;host:port. Default: the name servers of the cluster that `raftmq context show` prints
    #[arg(long)]
    pub(super) namesrv: Option<String>,
    /// The topic. If the topic does not exist, the broker creates it, unless auto_create_topics is off
    #[arg(long, default_value = "BenchRequests")]
    topic: String,
    /// Requests in flight
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    in_flight: u32,
    /// The size in bytes of each request and of each reply
    #[arg(long, default_value_t = 128)]
    body_size: usize,
    #[command(flatten)]
    times: RunDuration,
    /// Print the report as one line of JSON
    #[arg(long)]
    pub(super) json: bool,
}

/// Runs the benchmark. The report counts replies, and its latencies run from a request to its reply.
pub(super) fn measure(args: &RequestArgs, world: &World) -> anyhow::Result<SendReport> {
    current_thread_runtime()?.block_on(async {
        let client = || {
            Client::new(ClientConfig {
                world: world.clone(),
                ..ClientConfig::new(args.namesrv.as_deref().unwrap_or_default())
            })
        };
        let body = vec![b'x'; args.body_size];
        let producer = Producer::new(client(), GROUP_NAME_PREFIX)?.with_compression_from(usize::MAX);
        let message = Message::new(&*args.topic, body.clone());
        // The first message creates the topic.
        producer.send(&message).await?;
        let consumer = start_replier(args, client(), body).await?;
        producer.request(&message, STALL_TIMEOUT).await.context("the first request")?;
        let measure_from = Instant::now() + Duration::from_secs_f64(args.times.warmup);
        let until = measure_from + Duration::from_secs_f64(args.times.seconds);
        let loops = (0..args.in_flight).map(|_| async {
            let mut tally = Tally::new();
            while Instant::now() < until {
                let began = Instant::now();
                match producer.request(&message, STALL_TIMEOUT).await {
                    Ok(_) if began >= measure_from => {
                        tally.record_latency(began.elapsed().as_nanos() as u64);
                    }
                    Ok(_) => {}
                    Err(error) => {
                        tally.errors += 1;
                        tally.record_error(&error.to_string());
                    }
                }
            }
            tally
        });
        let warm = async {
            tokio::time::sleep_until(measure_from.into()).await;
            thread_cpu_ns()
        };
        let mut total = Tally::new();
        let (before, tallies) = tokio::join!(warm, join_all(loops));
        tallies.into_iter().for_each(|tally| total.merge(tally));
        total.cpu_ns = thread_cpu_ns().saturating_sub(before);
        consumer.shutdown().await;
        let report = total.report(args.times.seconds.max(f64::MIN_POSITIVE));
        if report.acked == 0 {
            bail!("no request was answered: {}", report.first_error.unwrap_or_default());
        }
        Ok(report)
    })
}

/// Starts a consumer that answers every request with a reply that contains `body`.
async fn start_replier(args: &RequestArgs, client: Client, body: Vec<u8>) -> anyhow::Result<PushConsumer> {
    let replies =
        Arc::new(Producer::new(client.clone(), GROUP_NAME_PREFIX)?.with_compression_from(usize::MAX));
    let mut config = PushConsumerConfig::new(format!("{GROUP_NAME_PREFIX}-{}", args.topic));
    // The first request may be stored before the consumer has started.
    config.consume_from_where = ConsumeFromWhere::FirstOffset;
    let consumer = PushConsumer::new(client, config)?;
    consumer.subscribe(&args.topic, MessageSelector::by_tag("*")).await?;
    consumer.register_message_listener(MessageListener::concurrently_fn(move |messages, _| {
        let (replies, body) = (replies.clone(), body.clone());
        async move {
            for request in messages.iter() {
                // A reply can fail: the message that created the topic is not a request, and a requester may have disconnected.
                if let Err(error) = replies.reply(request, body.clone()).await {
                    tracing::debug!(%error, "no reply");
                }
            }
            ConsumeConcurrentlyStatus::ConsumeSuccess
        }
    }))?;
    consumer.start().await?;
    Ok(consumer)
}
