//! The layout of the cluster as data, and the decisions about it. Nothing here talks to a node.
//!
//! | module | content |
//! |---|---|
//! | `record` | the stored layout: nodes, broker groups, and the running change |
//! | `membership` | the members of one broker group, as its leader reports them |
//! | `balance` | chooses the nodes of replicas and of leaders |
//! | `plan` | turns an operator's intention into steps |
//! | `progress` | takes these steps, one round at a time |

mod balance;
mod membership;
mod plan;
mod progress;
mod record;
#[cfg(test)]
mod tests;

pub(crate) use membership::{Membership, Memberships, Seat};
pub(crate) use plan::{Intention, Survey, no_leader};
pub(crate) use progress::{Action, Memory};
pub use record::{GroupRecord, Layout, NodeRecord, PORT_STRIDE};
pub(crate) use record::{MissedChange, Subject};
