//! RaftMQ: a broker for Apache RocketMQ clients whose commit log is a Raft log. One binary has all roles as subcommands.
//!
//! Each module uses only those below it.
//!
//! | module | content |
//! |---|---|
//! | `cli` | the command line, with a module for each command |
//! | `process` | a broker process: members of one or more groups, the HTTP port and a name server |
//! | `released` | the HTTP paths that stay for earlier releases' users |
//! | `http` | the HTTP port |
//! | `metrics` | the metrics for Prometheus |
//! | `node` | the members of a broker process and their files |
//! | `supervisor` | keeps that process running |
//! | `http_client` | the clients of the HTTP port |
//! | `config` | the settings of a broker |
//! | `storage` | directories and buckets for backups and archives |
//! | `security` | TLS, secrets and access control of a process |
//! | `logging` | the log |
//! | `causes`, `output` | formats errors for people; prints text that is safe for a terminal |

#![cfg_attr(
    test,
    allow(
        clippy::disallowed_methods,
        clippy::disallowed_types,
        reason = "tests use the operating system directly"
    )
)]

mod causes;
mod cli;
mod config;
#[cfg(test)]
mod generated_pages;
mod http;
mod http_client;
mod logging;
mod metrics;
mod node;
mod output;
mod process;
mod released;
mod security;
mod storage;
mod supervisor;

pub use cli::arguments::Cli;
pub use cli::roles::{run, run_in};
pub use config::BrokerArgs;
pub use node::join::set_role;
pub use node::member::MemberEnd;
pub use process::{Node, requires_restart};
pub use raftmq_raft::{Restart, Role, RoleState, StopReason};
