//! Executes the operations of `raftmq-api` on all brokers of a cluster. The HTTP API, the web UI and the command line all end here.
//!
//! The node that gets an operation checks the caller's permission, has each broker execute its part, and merges the parts. A query
//! is answered by this node's own member if it has one, so it needs neither a leader nor another node. An action goes to the leader.
//!
//! | module | content |
//! |---|---|
//! | `node` | the parts of this process that operations use |
//! | `session`, `permissions`, `turns` | the caller's permissions and share, and the audit log |
//! | `cluster` | executes an operation on all brokers that it concerns |
//! | `keyed_lists` | pages by key that tell nothing about hidden messages |
//! | `sender`, `outgoing_message` | send a message, and build it |
//! | `routes` | the name servers that lack a broker |
//! | `vanished` | the brokers that name servers no longer list |
//! | `merge`, `cursor` | combine the brokers' parts; positions in lists that span brokers |
//! | `overview`, `findings` | the state of the cluster; what needs attention, and its remedy |
//! | `archive` | the same for the archive |
//! | `definitions` | the settings, consumer groups and topics that differ between broker groups |
//! | `consumption` | the consumers and the pace of a consumer group |
//! | `member` | one member's part of each operation |
//! | `attributes` | the attributes that an operation sets |
//! | `history` | lag and throughput of the last hour |

mod archive;
mod attributes;
mod awaited;
mod cluster;
mod consumption;
mod cursor;
mod definitions;
mod disks;
mod findings;
mod history;
mod keyed_lists;
mod member;
mod merge;
mod node;
mod outgoing_message;
mod overview;
mod permissions;
mod routes;
mod sender;
mod session;
mod turns;
mod vanished;

pub use cluster::Admin;
pub use node::{NodeMember, NodeParts};
pub use permissions::Caller;
pub use routes::routed_brokers;
