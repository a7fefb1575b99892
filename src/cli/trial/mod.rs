//! Nodes on this machine, for development and trials.
//!
//! | module | content |
//! |---|---|
//! | `dev` | `raftmq dev`: one node in the foreground |
//! | `cluster` | `raftmq cluster`: three nodes in the background |
//! | `processes` | starts, finds and stops the processes of its nodes |
//! | `status` | asks these nodes for their state |
//! | `seed` | the topics and groups that `raftmq dev` creates |

#![expect(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "manages real processes and their files"
)]

mod cluster;
mod dev;
mod processes;
mod seed;
mod status;

pub(crate) use cluster::{ClusterArgs, run as run_cluster_command};
pub(crate) use dev::{DevArgs, Welcome};
