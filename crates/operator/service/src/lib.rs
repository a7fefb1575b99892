//! Executes the operations of `raftmq-api` on all brokers of a cluster. The HTTP API, the web UI and the command line all end here.
//!
//! The node that gets an operation checks the caller's permission, has each broker execute its part, and merges the parts. A query
//! is answered by this node's own member if it has one, so it needs neither a leader nor another node. An action goes to the leader.
//!
//! | module | content |
//! |---|---|
//! | `node` | the parts of this process that operations use |
//! | `session`, `permissions`, `turns` | the caller's permissions and share, and the audit log |
//! | `cluster`, `fan_out` | execute an operation on all brokers that it concerns |
//! | `keyed_lists` | pages by key that tell nothing about hidden messages |
//! | `sender`, `outgoing_message` | send a message, and build it |
//! | `brokers`, `polling` | find and call the members of brokers; answers that a silent peer cannot delay |
//! | `routes` | the name servers that lack a broker |
//! | `vanished` | the brokers that name servers no longer list |
//! | `call` | the requests and answers between nodes |
//! | `merge`, `cursor` | combine the brokers' parts; positions in lists that span brokers |
//! | `overview`, `findings` | the state of the cluster; what needs attention, and its remedy |
//! | `archive` | the same for the archive |
//! | `definitions` | the settings, consumer groups and topics that differ between broker groups |
//! | `consumption` | the consumers and the pace of a consumer group |
//! | `member` | one member's part of each operation |
//! | `layout`, `scaling` | the nodes and the places of the broker groups; the changes of these |
//! | `journal_entry` | the changes that the home records for all broker groups |
//! | `attributes` | the attributes that an operation sets |
//! | `history` | lag and throughput of the last hour |

mod archive;
mod attributes;
mod brokers;
mod call;
mod cluster;
mod consumption;
mod cursor;
mod definitions;
mod disks;
mod fan_out;
mod findings;
mod history;
mod journal_entry;
mod keyed_lists;
mod layout;
mod member;
mod merge;
mod missed_users;
mod node;
mod outgoing_message;
mod overview;
mod permissions;
mod polling;
mod rate_limits;
mod routes;
mod scaling;
mod sender;
mod session;
mod turns;
mod vanished;

pub use cluster::Admin;
pub use layout::{GroupRecord, Layout, NodeRecord, PORT_STRIDE, is_plain_name};
pub use missed_users::{MissedUsers, Testimony, UserLag};
pub use node::{IgnoredSetting, NodeMember, NodeParts, SettingCatalog, reachable_address};
pub use permissions::Caller;
pub use routes::routed_brokers;
