//! `raftmq receive`: prints a topic's messages, one per line.
//!
//! | module | content |
//! |---|---|
//! | `direct` | reads the queues without a consumer group |
//! | `member` | consumes as a member of a consumer group |
//! | `pipe` | waits until the reader of a pipe has taken a line |
//! | `print` | prints messages, with control characters escaped |

mod direct;
mod member;
mod pipe;
pub(crate) mod print;

use std::io::{self, ErrorKind};

use anyhow::{Context, bail, ensure};
use clap::Args;
use futures_util::future::try_join_all;
use raftmq_api::time::Position;
use raftmq_client::{Client, ClientError, MessageQueue, MessageSelector, PullConsumer, PullOptions};
use raftmq_world::World;

use self::direct::DirectReader;
use self::member::GroupReader;
use self::print::MessagePrinter;
use crate::cli::client::{NameServerArgs, explain, kind_of};
use crate::cli::operations::terminal::read_position;
use crate::supervisor::signals::Signals;

/// The messages to print, and the group that consumes them.
#[derive(Args, Clone, Debug)]
pub(crate) struct ReceiveArgs {
    /// The topic
    topic: String,
    /// Only messages with this tag, or with one of several tags as in 'new || paid'
    #[arg(long, default_value = "*")]
    tag: String,
    /// Only messages whose properties match this SQL92 expression
    #[arg(long, conflicts_with = "tag")]
    sql: Option<String>,
    /// Where to start. Give `first` (the default), `last`, an offset, a time such as 2026-03-01T14:30, or an age such as
    /// 15m. An offset applies to each queue
    #[arg(long, value_name = "POSITION", conflicts_with = "group")]
    from: Option<String>,
    /// End after this many messages
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..))]
    limit: Option<u64>,
    /// Print a line of JSON for each message, which `message send --format json` can read
    #[arg(long)]
    json: bool,
    /// Only messages with this key
    #[arg(long)]
    key: Option<String>,
    /// Receive as a consumer in this consumer group, starting at its consumer offsets. If you also give --tag or --key, the
    /// messages that do not match are skipped and count as consumed. Without --group, the command also prints messages that
    /// were already consumed, and stores no consumer offsets
    #[arg(long)]
    group: Option<String>,
    /// Keep waiting for new messages until you press Ctrl-C
    #[arg(long)]
    follow: bool,
    #[command(flatten)]
    name_servers: NameServerArgs,
}

/// Prints the topic's current messages, and with `--follow` also those that are sent later.
pub(crate) async fn run(args: &ReceiveArgs, world: World) -> anyhow::Result<()> {
    let from = args
        .from
        .as_ref()
        .map_or(Ok(Position::First), |from| read_position("from", from, world.clock.now_ms()))?;
    let client = args.name_servers.connect(world.clone(), &args.topic).await?;
    let queues = match client.fetch_queues(&args.topic).await {
        Ok(queues) => queues,
        Err(error) => {
            return Err(Box::pin(args.name_servers.explain_failure(
                explain(error).into(),
                &args.topic,
                &world,
            ))
            .await);
        }
    };
    let unreadable = format!(
        "cannot receive messages, because topic {} has no queue that consumers have permission to read",
        args.topic
    );
    ensure!(!queues.is_empty(), raftmq_api::ProblemKind::Refused.with(unreadable));
    let ends = try_join_all(queues.iter().map(|queue| client.max_offset(queue))).await.map_err(explain)?;
    let ends: Vec<_> = queues.into_iter().zip(ends).collect();
    let printer = MessagePrinter::new(args.key.clone(), args.json, args.limit);
    let received = match &args.group {
        None => {
            let reader = DirectReader::new(client, &args.tag, args.sql.as_deref(), &printer)?;
            until_signal(Box::pin(reader.print_messages(from, ends, args.follow)), args.follow).await
        }
        Some(group) => {
            check_may_consume(&client, group, &ends[0]).await.map_err(explain)?;
            let selector =
                args.sql.as_ref().map_or_else(|| MessageSelector::by_tag(&args.tag), MessageSelector::by_sql);
            let joined = Box::pin(GroupReader::join(client, group, &args.topic, selector, &printer)).await;
            let reader = joined.map_err(explain)?;
            let read = until_signal(Box::pin(reader.print_messages(ends, args.follow)), args.follow).await;
            let left = reader.leave().await;
            let read = read.or_else(|error| if is_output_closed(&error) { Ok(()) } else { Err(error) });
            read.and(
                left.context("offsets are not committed, so the consumer group gets the last messages again"),
            )
        }
    };
    match received {
        Err(error) if is_output_closed(&error) => Ok(()),
        received => received,
    }
}

/// Fails if the group is disabled or forbidden. A member would repeat its refused pulls without end.
async fn check_may_consume(
    client: &Client,
    group: &str,
    (queue, end): &(MessageQueue, i64),
) -> Result<(), ClientError> {
    let consumer = PullConsumer::new(client.clone(), group)?;
    match Box::pin(consumer.pull(queue, *end, PullOptions::default())).await {
        Err(error) if kind_of(&error) == raftmq_api::ProblemKind::Forbidden => Err(error),
        _ => Ok(()),
    }
}

/// Runs `reading` until it has ended or a signal arrives. A signal is an error unless `--follow` is set.
async fn until_signal(reading: impl Future<Output = anyhow::Result<()>>, follow: bool) -> anyhow::Result<()> {
    let mut signals = Signals::new()?;
    tokio::select! {
        read = reading => read,
        name = signals.next() => {
            if !follow {
                bail!("the command was stopped by {name} before all messages were read");
            }
            Ok(())
        }
    }
}

/// Returns true if the error means that the reader of standard output has exited, as in `raftmq receive TOPIC | head`.
pub(crate) fn is_output_closed(error: &anyhow::Error) -> bool {
    error.downcast_ref::<io::Error>().is_some_and(|error| error.kind() == ErrorKind::BrokenPipe)
}
