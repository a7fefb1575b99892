//! Tools for the tests of several crates.
//!
//! | module | content |
//! |---|---|
//! | `address` | free addresses on the loopback interface |
//! | `server` | a server whose replies a test determines |
//! | `group` | configurations of group members and stores; the check that a group has formed |
//! | `disk` | a disk with a simulated amount of free space |

#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    clippy::unwrap_used,
    reason = "tests use the real network, and may panic"
)]

mod address;
#[cfg(feature = "group")]
mod disk;
#[cfg(feature = "group")]
mod group;
mod server;

pub use address::free_address;
#[cfg(feature = "group")]
pub use disk::FakeUsageDisk;
#[cfg(feature = "group")]
pub use group::{consume_queues_only, endpoint, group_config, has_formed, store_options};
pub use server::{FakeServer, Reply};
