//! Measures queries by key among many messages; each key is queried twice in a row.

use std::fmt::{Display, Formatter};
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use clap::Args;
use raftmq_client::Connection;
use raftmq_message::RecordIter;
use raftmq_remoting::Command;
use raftmq_remoting::codes::{request, response};
use raftmq_remoting::header::QueryMessageHeader;
use raftmq_world::World;
use serde::Serialize;

use super::frames::{MessageKind, shared_key, unique_key};
use super::send;
use super::tally::{Latencies, Tally};
use super::target::{Target, TargetArgs};
use super::thread::current_thread_runtime;

/// Maximum number of results per query; clients request the same number.
const QUERY_RESULTS_MAX: i32 = 64;
/// The timeout for each response, and also for the wait until the broker has indexed the last message sent.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(60);

/// Arguments of `bench queries`.
#[derive(Args, Clone, Debug)]
pub(super) struct QueryArgs {
    #[command(flatten)]
    pub(super) target: TargetArgs,
    /// Messages that are sent first
    #[arg(long, default_value_t = 1_000_000, value_parser = clap::value_parser!(u64).range(1_000..=1_000_000_000))]
    fill: u64,
    /// Messages that share a key
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u64).range(1..=1_000_000))]
    hits: u64,
    /// Queried keys of each kind
    #[arg(long, default_value_t = 200, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    repeats: u32,
    /// The number of seconds to wait before the measured queries begin, so that the nodes can finish writing. The wait
    /// starts when a query finds the last message that was sent
    #[arg(long, default_value_t = 0, value_parser = clap::value_parser!(u64).range(..=3600))]
    settle: u64,
    /// Bytes of each body
    #[arg(long, default_value_t = 128)]
    body_size: usize,
    /// Print the report as one line of JSON
    #[arg(long)]
    pub(super) json: bool,
}

/// Report of `bench queries`. The `one_*` latencies are for keys that match a single message, the `many_*` latencies for keys
/// that many messages share. Each key is queried twice: `*_first` covers the first query and `*_again` the second.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub(super) struct QueryReport {
    pub(super) one_first: Latencies,
    pub(super) one_again: Latencies,
    pub(super) many_first: Latencies,
    pub(super) many_again: Latencies,
}

impl Display for QueryReport {
    fn fmt(&self, f: &mut Formatter<'_>) -> std::fmt::Result {
        writeln!(f, "one hit       {}", self.one_first)?;
        writeln!(f, "  again       {}", self.one_again)?;
        writeln!(f, "many hits     {}", self.many_first)?;
        write!(f, "  again       {}", self.many_again)
    }
}

/// Fills the topic, then queries one key after the other.
pub(super) fn measure(args: &QueryArgs, world: &World) -> anyhow::Result<QueryReport> {
    current_thread_runtime()?.block_on(async {
        let target = Target::find(&args.target, world).await?;
        let kind = MessageKind::Keyed { hits: args.hits };
        let templates = send::templates_of_kind(&target, args.body_size, kind)?;
        let prefix = templates[0].key_prefix();
        // With a single connection, the counters in the unique keys run from 0 to `fill - 1`, so the keys can be recomputed
        // below.
        send::fill_topic_with(&target, &templates, args.fill, (1, 1024)).await?;
        let connection = Connection::connect(&*world.network, &target.addr, ANSWER_TIMEOUT, 1).await?;
        let client = QueryClient { target: &target, connection };
        client.wait_until_found(&unique_key(&prefix, args.fill - 1)).await?;
        tokio::time::sleep(Duration::from_secs(args.settle)).await;
        let ones = evenly_spaced_numbers(args.fill, args.repeats).map(|number| unique_key(&prefix, number));
        let (one_first, one_again) = client.measure(ones, (true, 1)).await?;
        let many = evenly_spaced_numbers(args.fill / args.hits, args.repeats).map(shared_key);
        let (many_first, many_again) =
            client.measure(many, (false, args.hits.min(QUERY_RESULTS_MAX as u64))).await?;
        Ok(QueryReport { one_first, one_again, many_first, many_again })
    })
}

/// Returns up to `max` evenly spaced numbers below `count`.
fn evenly_spaced_numbers(count: u64, max: u32) -> impl Iterator<Item = u64> {
    let max = u64::from(max).min(count);
    (0..max).map(move |number| number * count / max)
}

struct QueryClient<'a> {
    target: &'a Target,
    connection: Connection,
}

impl QueryClient<'_> {
    /// Queries each key twice and returns the latencies of the first and of the second queries. `is_unique` selects a search by
    /// `UNIQ_KEY` instead of `KEYS`. Fails if a query finds fewer than `hits` messages.
    async fn measure(
        &self,
        keys: impl Iterator<Item = String>,
        (is_unique, hits): (bool, u64),
    ) -> anyhow::Result<(Latencies, Latencies)> {
        let (mut first, mut again) = (Tally::new(), Tally::new());
        for key in keys {
            for tally in [&mut first, &mut again] {
                let began = Instant::now();
                let found = self.count_matches(&key, is_unique).await?;
                tally.record_latency(began.elapsed().as_nanos() as u64);
                // Finding more than `hits` messages is not an error, because a broker may have stored a retried send twice.
                if found < hits {
                    bail!("the query for {key} found {found} messages instead of {hits}");
                }
            }
        }
        Ok((first.latencies(), again.latencies()))
    }

    /// Returns the number of messages that a query for `key` finds: by `UNIQ_KEY` if `unique_key` is set, otherwise by `KEYS`.
    async fn count_matches(&self, key: &str, unique_key: bool) -> anyhow::Result<u64> {
        let header = QueryMessageHeader {
            topic: self.target.topic.clone(),
            key: key.to_owned(),
            max_num: QUERY_RESULTS_MAX,
            begin_timestamp: 0,
            end_timestamp: i64::MAX,
            unique_key,
            index_type: None,
        };
        let query = Command::request(request::QUERY_MESSAGE, header.to_ext());
        let answer = self.connection.call(query, ANSWER_TIMEOUT).await?;
        match answer.code {
            response::SUCCESS => {
                let mut found = 0;
                for record in RecordIter::new(&answer.body) {
                    record.context("cannot decode a record of the query's response")?;
                    found += 1;
                }
                Ok(found)
            }
            response::QUERY_NOT_FOUND => Ok(0),
            code => bail!("code {code}: {}", answer.remark.unwrap_or_default()),
        }
    }

    /// Waits until a query finds the unique key `key`. A broker may acknowledge a message before it has indexed it.
    async fn wait_until_found(&self, key: &str) -> anyhow::Result<()> {
        let began = Instant::now();
        while self.count_matches(key, true).await? == 0 {
            if began.elapsed() > ANSWER_TIMEOUT {
                bail!("the key {key} was not found within {} s", ANSWER_TIMEOUT.as_secs());
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        Ok(())
    }
}
