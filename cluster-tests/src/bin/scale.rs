//! Measures what a large number of topics costs a group: the time to create them, the memory and files of a node, a scrape of
//! its metrics, and the time until a new leader accepts messages and a restarted node serves.
//!
//! `scale --topics 10000 --queues 8` creates the topics, sends a message to each queue, kills the leader and restarts it. Then it
//! kills and restarts all nodes at once. `--descriptors 1024` limits the open files of each node.

#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "works on real processes in real time"
)]

use std::collections::VecDeque;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use clap::Parser;
use raftmq_checks::sequential_producer::send_header;
use raftmq_client::{Connection, World};
use raftmq_cluster_tests::harness::{Group, GroupOptions, Leases, NODE_IDS, NodeState, PortKind};
use raftmq_remoting::body::TopicFilterType;
use raftmq_remoting::codes::{request, response};
use raftmq_remoting::header::{CreateTopicHeader, pull_flag};
use raftmq_remoting::{Command, Ext};
use rustix::process::{Resource, Rlimit};
use tokio::task::JoinSet;

/// How long to wait for an expected event before failing.
const TIMEOUT: Duration = Duration::from_secs(120);
/// The timeout of one send attempt. It is short because the node might not be the leader, and the next one is then tried.
const TRY_TIMEOUT: Duration = Duration::from_millis(200);
const RETRY_PAUSE: Duration = Duration::from_millis(5);
/// The longest time between two checkpoints of a node.
const CHECKPOINT_INTERVAL_MAX: Duration = Duration::from_secs(15);
/// The extra time that a checkpoint needs for each new queue, as the checkpoint creates the queue's directory and file.
const CHECKPOINT_TIME_PER_QUEUE: Duration = Duration::from_micros(200);
/// The number of connections over which requests are sent at the same time.
const CONNECTIONS: u32 = 4;
const IN_FLIGHT_PER_CONNECTION: u32 = 16;
/// The cost of a scrape is the mean of this many.
const SCRAPES: u32 = 20;

/// Measure the cost of many topics
#[derive(Debug, Clone, Parser)]
#[command(name = "scale")]
struct Args {
    /// Number of topics
    #[arg(long, default_value_t = 10_000)]
    topics: u32,
    /// Queues of each topic
    #[arg(long, default_value_t = 8)]
    queues: u32,
    /// Limit on the open files of each node
    #[arg(long)]
    descriptors: Option<u64>,
    /// Topics to create between two lines of output
    #[arg(long, default_value_t = 500)]
    step: u32,
    /// More flags for every broker
    #[arg(last = true)]
    broker_flags: Vec<String>,
}

fn main() -> ExitCode {
    raftmq_cluster_tests::exit_code("scale", run(&Args::parse()))
}

fn run(args: &Args) -> Result<()> {
    if let Some(open_files_max) = args.descriptors {
        // The nodes are child processes, which inherit this limit on open files.
        let limit = Rlimit { current: Some(open_files_max), maximum: Some(open_files_max) };
        rustix::process::setrlimit(Resource::Nofile, limit).context("limit the open files")?;
    }
    let options = GroupOptions {
        flags: args.broker_flags.clone(),
        segment_size: "1GiB".into(),
        leases: Leases::Default,
        ..GroupOptions::default()
    };
    let mut group = Group::start(&options)?;
    group.wait_ready(TIMEOUT)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(measure_topic_costs(args, &mut group))
}

/// Creates the topics, sends to each queue, and kills first the leader and then all nodes. Prints timings and resource use.
async fn measure_topic_costs(args: &Args, group: &mut Group) -> Result<()> {
    print_resources(group, "empty")?;
    let leader = group.wait_all_caught_up(TIMEOUT)?;
    let addr = group.node(leader.node_id).addr(PortKind::Client).to_string();
    let (queues, step) = (args.queues, args.step.max(1));
    for from in (0..args.topics).step_by(step as usize) {
        let (until, began) = ((from + step).min(args.topics), Instant::now());
        call_all(&addr, (from..until).map(move |topic| create_topic_request(topic, queues))).await?;
        let rate = f64::from(until - from) / began.elapsed().as_secs_f64();
        println!("topics {from} to {until}: {rate:.0} /s");
    }
    let began = Instant::now();
    let sends = (0..args.topics)
        .flat_map(move |topic| (0..queues).map(move |queue| build_send_request(topic, queue)));
    call_all(&addr, sends).await?;
    println!(
        "one message in each of {} queues: {:.1} s",
        args.topics * queues,
        began.elapsed().as_secs_f64()
    );
    // The files of new queues are created by the next checkpoint, so the program waits for this checkpoint.
    tokio::time::sleep(CHECKPOINT_INTERVAL_MAX + CHECKPOINT_TIME_PER_QUEUE * (args.topics * queues)).await;
    let before = group.wait_all_caught_up(TIMEOUT)?;
    print_resources(group, "full")?;
    measure_scrape(args, group, before.node_id).await?;

    let old = before.node_id;
    group.kill_node(old)?;
    let elapsed = time_to_first_send(group, 0).await?;
    println!("leader killed: first accepted send after {:.3} s", elapsed.as_secs_f64());
    let began = Instant::now();
    group.start_node(old)?;
    wait_until_ready(group, old).await?;
    println!("killed node: serves again after {:.3} s", began.elapsed().as_secs_f64());
    group.wait_all_caught_up(TIMEOUT)?;
    print_resources(group, "after a kill")?;

    group.kill_all()?;
    let began = Instant::now();
    group.start_all()?;
    let elapsed = time_to_first_send(group, 0).await?;
    println!("all killed: first accepted send after {:.3} s", elapsed.as_secs_f64());
    for node in NODE_IDS {
        wait_until_ready(group, node).await?;
        println!("all killed: node {node} serves again after {:.3} s", began.elapsed().as_secs_f64());
    }
    print_resources(group, "after all were killed")?;
    Ok(())
}

/// Gives a consumer group traffic and a backlog in every topic, and prints the CPU time that the leader needs for a scrape.
async fn measure_scrape(args: &Args, group: &Group, leader: u64) -> Result<()> {
    let addr = group.node(leader).addr(PortKind::Client).to_string();
    call_all(&addr, (0..args.topics).map(build_pull_request)).await?;
    // Offsets that come with pulls are stored a little later.
    tokio::time::sleep(CHECKPOINT_INTERVAL_MAX).await;
    let cpu_seconds = |text: &str| -> Result<f64> {
        let value = text.lines().find_map(|line| line.strip_prefix("process_cpu_seconds_total "));
        Ok(value.context("the metrics have no CPU time")?.parse()?)
    };
    let mut text = group.metrics(leader)?;
    let before = cpu_seconds(&text)?;
    for _ in 0..SCRAPES {
        text = group.metrics(leader)?;
    }
    let cpu_ms = (cpu_seconds(&text)? - before) * 1000.0 / f64::from(SCRAPES);
    println!("scrape: {} lines, {} KiB, {cpu_ms:.0} ms of CPU time", text.lines().count(), text.len() >> 10);
    Ok(())
}

/// Returns a request that reads the first queue of topic number `topic`, and commits the offset before its message.
fn build_pull_request(topic: u32) -> Command {
    let (topic, flags) =
        (topic_name(topic), (pull_flag::COMMIT_OFFSET | pull_flag::SUBSCRIPTION).to_string());
    let mut fields = Ext::new();
    let own = [
        ("consumerGroup", "scale"),
        ("topic", &topic),
        ("sysFlag", &flags),
        ("subscription", "*"),
        ("maxMsgNums", "1"),
    ];
    let zeros = ["queueId", "queueOffset", "commitOffset", "suspendTimeoutMillis", "subVersion"]
        .map(|name| (name, "0"));
    for (name, value) in own.into_iter().chain(zeros) {
        fields.set(name, value);
    }
    Command::request(request::PULL_MESSAGE, fields)
}

/// Returns a request that creates topic number `topic` with `queues` queues.
fn create_topic_request(topic: u32, queues: u32) -> Command {
    let header = CreateTopicHeader {
        topic: topic_name(topic),
        default_topic: Some("TBW102".to_owned()),
        read_queue_nums: queues.cast_signed(),
        write_queue_nums: queues.cast_signed(),
        perm: 6,
        topic_filter_type: TopicFilterType::SingleTag,
        topic_sys_flag: Some(0),
        order: false,
        attributes: None,
    };
    Command::request(request::UPDATE_AND_CREATE_TOPIC, header.to_ext())
}

/// Returns a request that sends a short message to topic number `topic`, with the queue id `queue`.
fn build_send_request(topic: u32, queue: u32) -> Command {
    let topic = topic_name(topic);
    let header = send_header("scale", &topic, queue.cast_signed());
    Command::request(request::SEND_MESSAGE_V2, header.to_ext()).with_body(Bytes::from_static(b"a message"))
}

fn topic_name(topic: u32) -> String {
    format!("Topic-{topic:05}")
}

async fn connect(addr: &str, timeout: Duration) -> Result<Arc<Connection>> {
    let world = World::system();
    let connection = Connection::connect(&*world.network, addr, timeout, IN_FLIGHT_PER_CONNECTION as usize);
    Ok(Arc::new(connection.await.with_context(|| format!("connect to {addr}"))?))
}

/// Sends all requests and waits until each has succeeded.
async fn call_all(addr: &str, requests: impl Iterator<Item = Command>) -> Result<()> {
    let mut connections = VecDeque::new();
    for _ in 0..CONNECTIONS {
        connections.push_back(connect(addr, TIMEOUT).await?);
    }
    let mut in_flight = JoinSet::new();
    for request in requests {
        if in_flight.len() >= (CONNECTIONS * IN_FLIGHT_PER_CONNECTION) as usize {
            in_flight.join_next().await.context("no request is in flight")???;
        }
        connections.rotate_left(1);
        let connection = connections[0].clone();
        in_flight.spawn(async move {
            let answer = connection.call(request, TIMEOUT).await?;
            ensure!(answer.code == response::SUCCESS, "{}: {:?}", answer.code, answer.remark);
            anyhow::Ok(())
        });
    }
    while let Some(done) = in_flight.join_next().await {
        done??;
    }
    Ok(())
}

/// Sends a message to each running node in turn until a node accepts the message, and returns the time until then.
async fn time_to_first_send(group: &Group, topic: u32) -> Result<Duration> {
    let began = Instant::now();
    let running = NODE_IDS.iter().filter(|id| group.node(**id).state() == NodeState::Running);
    let addrs: Vec<_> = running.map(|id| group.node(*id).addr(PortKind::Client).to_string()).collect();
    while began.elapsed() < TIMEOUT {
        for addr in &addrs {
            let Ok(connection) = connect(addr, TRY_TIMEOUT).await else { continue };
            let answer = connection.call(build_send_request(topic, 0), TRY_TIMEOUT).await;
            if answer.is_ok_and(|answer| answer.code == response::SUCCESS) {
                return Ok(began.elapsed());
            }
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
    anyhow::bail!("no send was accepted within {TIMEOUT:?}")
}

async fn wait_until_ready(group: &Group, node: u64) -> Result<()> {
    let deadline = Instant::now() + TIMEOUT;
    while Instant::now() < deadline {
        if group.status(node).is_some_and(|status| status.ready) {
            return Ok(());
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
    anyhow::bail!("node {node} does not serve within {TIMEOUT:?}")
}

/// Prints the memory, descriptors and memory maps of each node.
fn print_resources(group: &Group, when: &str) -> Result<()> {
    for node in group.nodes() {
        let (memory, resources) = (node.anonymous_memory_bytes()?, node.kernel_resources()?);
        println!(
            "{when}: node {}: {} MiB of memory, {} descriptors, {} maps",
            node.id(),
            memory >> 20,
            resources.descriptors,
            resources.maps
        );
    }
    Ok(())
}
