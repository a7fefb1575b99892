//! A load generator that measures sends and pulls.
//!
//! | module | content |
//! |---|---|
//! | `send` | sends in a closed loop or at a fixed rate; also fills topics for the other benchmarks |
//! | `drain` | reading of a backlog |
//! | `latency` | time from a send until a waiting long poll (a held pull) returns the message |
//! | `pop` | pops and their acknowledgements |
//! | `grpc` | sends and receives of RocketMQ 5's protocol |
//! | `transactions` | closed loop of transactions |
//! | `queries` | queries by message key |
//! | `requests` | closed loop of request-reply messaging between two clients |
//! | `fanout` | many connections, groups and held pulls |
//! | `append` | appends to a file, without a server |
//! | `args` | arguments that several benchmarks share |
//! | `target` | broker address, topic and queue offsets |
//! | `frames`, `pulls` | pre-encoded send and pull requests, and minimal decoding of their responses |
//! | `wire` | buffers of a connection |
//! | `connection` | loop of one sending connection |
//! | `schedule` | times of sends at a fixed rate |
//! | `tally` | counters and percentiles |
//! | `report` | output as text or JSON |
//! | `thread` | runtime and CPU time of a generator thread |
//! | `null_server` | server that stores nothing, to measure the generator's own limit |
//!
//! The generator's cost per message is the same for every broker that speaks the protocol, so brokers can be
//! compared.
//!
//! Connections are opened through the caller's `World`, the interface to the operating system that a simulation can replace. Its
//! clock is not used: benchmarks run in real time, so they read `Instant` and `SystemTime` directly.

#![allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "loads are measured in real time")]

mod append;
mod args;
mod connection;
mod drain;
mod fanout;
mod frames;
mod grpc;
mod latency;
mod null_server;
mod pop;
mod pulls;
mod queries;
mod report;
mod requests;
mod schedule;
mod send;
mod tally;
mod target;
mod thread;
mod transactions;
mod wire;

use clap::{Args, Subcommand};
use raftmq_world::World;

pub use null_server::run_null_server;
use report::print;

/// Arguments of `bench`; without a subcommand, it measures sends.
#[derive(Args, Clone, Debug)]
#[command(args_conflicts_with_subcommands = true)]
pub struct BenchArgs {
    #[command(subcommand)]
    mode: Option<BenchMode>,
    #[command(flatten)]
    send: send::SendArgs,
}

#[derive(Subcommand, Clone, Debug)]
enum BenchMode {
    /// Pull a topic's backlog as fast as possible
    Drain(drain::DrainArgs),
    /// Measure the time between sending a message and its arrival at a waiting consumer. The topic has no other traffic
    Latency(latency::LatencyArgs),
    /// Pop messages and acknowledge them
    Pop(pop::PopArgs),
    /// Measure the performance of sending, of receiving, or of consumers that wait for messages. The test uses RocketMQ 5's
    /// gRPC protocol
    Grpc(grpc::GrpcArgs),
    /// Send messages in transactions and commit each as soon as it is stored
    Transactions(transactions::TransactionArgs),
    /// Send messages with keys and query them by key
    Queries(queries::QueryArgs),
    /// Send requests to a consumer and wait for its replies
    Requests(requests::RequestArgs),
    /// Measure sends to a topic on which many consumers of many consumer groups are waiting
    Fanout(fanout::FanoutArgs),
    /// Compare two ways of appending to a file: with the system call write(), and with a memory map. This test needs no server
    Append(append::AppendArgs),
}

/// The flag that names the servers of a benchmark. The caller fills it in if the user has not.
#[derive(Debug)]
pub enum ServerFlag<'a> {
    NameServers(&'a mut Option<String>),
    Grpc(&'a mut Option<String>),
}

impl BenchArgs {
    /// Returns `None` if the benchmark needs no server, or has a broker's address.
    pub fn server_flag(&mut self) -> Option<ServerFlag<'_>> {
        let target = match &mut self.mode {
            None => &mut self.send.target,
            Some(BenchMode::Drain(args)) => &mut args.target,
            Some(BenchMode::Latency(args)) => &mut args.target,
            Some(BenchMode::Pop(args)) => &mut args.target,
            Some(BenchMode::Transactions(args)) => &mut args.target,
            Some(BenchMode::Queries(args)) => &mut args.target,
            Some(BenchMode::Fanout(args)) => &mut args.target,
            Some(BenchMode::Requests(args)) => return Some(ServerFlag::NameServers(&mut args.namesrv)),
            Some(BenchMode::Grpc(args)) => return Some(ServerFlag::Grpc(&mut args.addr)),
            Some(BenchMode::Append(_)) => return None,
        };
        target.addr.is_none().then_some(ServerFlag::NameServers(&mut target.namesrv))
    }
}

/// Runs the selected benchmark and prints its report. The process's limit on open files must exceed the number of connections.
pub fn run(args: &BenchArgs, world: &World) -> anyhow::Result<()> {
    match &args.mode {
        None => send::run(&args.send, world),
        Some(BenchMode::Drain(args)) => print(&drain::measure(args, world)?, args.json),
        Some(BenchMode::Latency(args)) => print(&latency::measure(args, world)?, args.json),
        Some(BenchMode::Pop(args)) => print(&pop::measure(args, world)?, args.json),
        Some(BenchMode::Grpc(args)) => print(&grpc::measure(args, world)?, args.json),
        Some(BenchMode::Transactions(args)) => print(&transactions::measure(args, world)?, args.json),
        Some(BenchMode::Queries(args)) => print(&queries::measure(args, world)?, args.json),
        Some(BenchMode::Requests(args)) => print(&requests::measure(args, world)?, args.json),
        Some(BenchMode::Fanout(args)) => print(&fanout::measure(args, world)?, args.json),
        Some(BenchMode::Append(args)) => print(&append::measure(args)?, args.json),
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct CommandLine {
        #[command(flatten)]
        args: BenchArgs,
    }

    fn parse_mode(line: &str) -> Option<BenchMode> {
        CommandLine::try_parse_from(line.split(' ')).unwrap().args.mode
    }

    #[test]
    fn sends_are_measured_unless_another_mode_is_named() {
        assert!(parse_mode("bench --connections 3 --topic t").is_none());
        assert!(matches!(parse_mode("bench drain --connections 3 --topic t"), Some(BenchMode::Drain(_))));
        assert!(matches!(parse_mode("bench latency --repeats 3"), Some(BenchMode::Latency(_))));
        assert!(matches!(parse_mode("bench fanout --pid 1"), Some(BenchMode::Fanout(_))));
        assert!(CommandLine::try_parse_from("bench --topic t drain".split(' ')).is_err());
    }
}
