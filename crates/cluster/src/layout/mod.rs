//! The layout of the cluster as data, and the decisions about it. Nothing here talks to a node.
//!
//! | module | content |
//! |---|---|
//! | `record` | the stored layout: nodes, broker groups, and the running change |
//! | `membership` | the members of one broker group, as its leader reports them |
//! | `succession` | tells the broker groups apart that have had one name |
//! | `balance` | chooses the nodes of replicas and of leaders |
//! | `job` | the steps that move topics and messages |
//! | `plan` | turns an operator's intention into steps |
//! | `progress` | takes these steps, one round at a time |

mod balance;
mod job;
mod membership;
mod plan;
mod progress;
mod record;
mod succession;
#[cfg(test)]
mod tests;

pub(crate) use job::{Aim, Elsewhere, Job, JobReport, Phase, Reshape, Topics};
pub use membership::Membership;
pub(crate) use membership::{Memberships, Seat};
pub(crate) use plan::{ClusterState, no_leader};
pub use plan::{Intention, is_plain_name};
pub(crate) use progress::{Action, Memory};
pub use record::{GroupRecord, Layout, NodeRecord, PORT_STRIDE, VIP_PORT_DISTANCE};
pub use succession::DataOwner;
