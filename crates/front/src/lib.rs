//! Serves RocketMQ clients: handles the requests of producers, consumers and operators' tools for the Raft groups of a
//! process.
//!
//! | module | contents |
//! |---|---|
//! | `bodies` | RocketMQ's bodies for the broker's clients and topics |
//! | `broker_server` | starting and stopping the server of one Raft group |
//! | `client_port` | tells the protocol of a new connection |
//! | `group` | state of a served group, resources that all groups share, and the operations that all fronts share |
//! | `grpc` | RocketMQ 5's gRPC protocol: connections, table of methods, handlers, forwarding |
//! | `leadership_transfer` | planned leadership transfer, without failing requests |
//! | `limits` | limits, intervals and timeouts |
//! | `member_sync` | connections to the other members, over which they share their clients |
//! | `metrics` | the figures that a scrape reports |
//! | `name_servers` | registration at the name servers, and queries to them |
//! | `network` | channels to clients, and multiplexed connections between members |
//! | `remoting` | the remoting protocol: connections, table of requests, handlers, forwarding |
//! | `reply` | results of handlers |
//!
//! *Invariant*: no front imports another. What `remoting`, `grpc` and the operators' service have in common is in the
//! broker, or in `group` if it concerns connections, other members or name servers.
//!
//! Sends are handled in batches: one read of the socket returns many requests, which are split into frames without copying. Each
//! send is checked and encoded directly into one buffer, which is submitted to the log once all requests from that read are
//! handled. When the log entry is committed, all answers are appended to the connection's output at once. So no message needs a
//! task, a channel or a lock of its own.

#![cfg_attr(
    test,
    allow(
        clippy::disallowed_methods,
        clippy::disallowed_types,
        reason = "tests use the operating system directly"
    )
)]

mod bodies;
mod broker_server;
mod client_port;
mod group;
mod grpc;
mod leadership_transfer;
mod limits;
mod member_sync;
mod metrics;
mod name_servers;
mod network;
mod remoting;
mod reply;
#[cfg(test)]
mod tests;

pub use broker_server::{BrokerServer, start, vip_address};
pub use client_port::NodePort;
pub use group::broadcasters::{BroadcastProgress, BroadcasterName};
pub use group::config::BrokerConfig;
pub use group::neighbours::LocalGroups;
pub use group::other_groups::query_route;
pub use group::process_context::{AdminHandler, ClusterNameServers, ProcessContext};
pub use group::stand_in_users::StandInUsers;
pub use group::stats::BrokerStats;
pub use group::transaction_checks::TransactionReport;
pub use group::user_lookup::{UserLookup, UsersByGroup};
pub use group::users::{Lockout, UserChangeError};
pub use limits::Limits;
pub use metrics::{BrokerMetrics, ConnectionCount, TopicMetrics};
pub use name_servers::name_lookup::BrokerLookup;
pub use network::shares::BudgetUsage;
pub use reply::{Refusal, RefusalReason};
