//! RaftMQ: a broker for Apache RocketMQ clients whose commit log is a Raft log. One binary has all roles as subcommands.
//!
//! | module | content |
//! |---|---|
//! | `cli` | the command line |
//! | `config`, `config_command` | the settings of a broker; the command that checks, shows and changes them |
//! | `roles` | runs the chosen subcommand, from start to stop |
//! | `node` | a broker process: members of one or more groups, the admin API and a name server |
//! | `member_config`, `member` | the settings of one group's member; its start and its restarts after failures |
//! | `member_command` | the command that lists and changes members |
//! | `kv` | the KV configuration of a node's name server |
//! | `join` | fetches the settings of a group that this node joins |
//! | `occupied` | waits until an earlier process has released addresses and directories |
//! | `admin`, `released` | the HTTP admin API; the paths and commands that stay for earlier releases' users |
//! | `target`, `contexts`, `context_command` | the cluster that a command talks to; named clusters |
//! | `commands` | the commands for topics, groups, messages and the other objects of a cluster |
//! | `send`, `receive` | the commands that send a message and print a topic's messages |
//! | `client_command` | connects these two commands to the brokers |
//! | `recover` | the command that lets a surviving member carry on after its group has lost its majority |
//! | `migrate_command` | the commands that move topics from one broker to another |
//! | `backup` | the commands that copy a running group and restore it |
//! | `log_reader`, `log_command` | reads a log from outside its member; the command that verifies and prints one |
//! | `supervise` | a supervisor that keeps the clients' sockets open and restarts the broker when it ends or hangs |
//! | `name_server_port` | a name server within the supervisor, which answers while no broker is running |
//! | `watchdog` | reports to systemd or the supervisor that this process serves and does not hang |
//! | `signals` | signals that stop a process, and time limits for stopping |
//! | `trial` | `raftmq dev` and `raftmq cluster`: nodes on this machine |
//! | `init`, `secret_file` | writes the files for real hosts; creates the members' secret |
//! | `doctor`, `log_file` | checks a host and writes bug reports; reads the end of a log file |
//! | `security`, `user_command` | TLS and access control of a process; the commands that manage users |
//! | `private_data` | closes data on disk to the other users of the host |
//! | `metrics` | the metrics for Prometheus |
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

mod admin;
mod backup;
mod causes;
mod cli;
mod client_command;
mod commands;
mod config;
mod config_command;
mod context_command;
mod contexts;
mod doctor;
#[cfg(test)]
mod generated_pages;
mod init;
mod join;
mod kv;
mod log_command;
mod log_file;
mod log_reader;
mod logging;
mod member;
mod member_command;
mod member_config;
mod metrics;
mod migrate_command;
mod name_server_port;
mod node;
mod occupied;
mod output;
mod private_data;
mod receive;
mod recover;
mod released;
mod roles;
mod secret_file;
mod security;
mod send;
mod signals;
mod supervise;
mod target;
mod trial;
mod user_command;
mod watchdog;

pub use cli::Cli;
pub use config::BrokerArgs;
pub use join::set_role;
pub use member::MemberEnd;
pub use node::{Node, requires_restart};
pub use raftmq_raft::{Role, RoleState, StopReason};
pub use roles::{run, run_in};
