//! Makes one cluster of several broker groups. `docs/internals/layout.md` and `docs/internals/metadata.md` explain the design.
//!
//! | module | content |
//! |---|---|
//! | `node`, `member` | what this crate needs from its process, and from a running member |
//! | [`call`], [`brokers`], [`polling`], [`fan_out`] | requests between nodes, and the ways to their members |
//! | [`layout`], `scaling` | the nodes and the places of the broker groups; the changes of these |
//! | `cluster_groups` | the broker groups that share a first broker group |
//! | [`records`] | users, settings, topics and consumer groups as versioned records |
//! | `reconciler` | exchanges these records, and applies them |
//! | [`logins`] | decides who may log in while a member's users may be outdated |
//! | `rate_limits` | the shares of rate limits |
//! | `other_consumers` | the readers and drains on the other broker groups |
//! | `strays` | sends retries to a broker group that has their topic |
//! | `returns` | holds the clients of a broker group that was away, until it has caught up |
//! | [`level9`] | the journal, which serves a cluster until its upgrade from 0.4.0 is finished |
//! | `cluster` | the tasks and the entrances of all these |

pub mod brokers;
pub mod call;
mod cluster;
mod cluster_groups;
pub mod fan_out;
pub mod layout;
pub mod level9;
pub mod logins;
mod member;
mod node;
mod other_consumers;
pub mod polling;
mod rate_limits;
mod reconciler;
pub mod records;
mod returns;
mod scaling;
mod strays;

pub use cluster::Cluster;
pub use member::{Member, MemberPort, Members, Outcome};
pub use node::{IgnoredSetting, Node, SettingCatalog, reachable_address};
pub use reconciler::{
    act_everywhere, behind_findings, forget_separate_group, may_have_deleted_group, page_of, unlisted_group,
};
pub use scaling::{FirstGroup, Shapes, layout_findings};
