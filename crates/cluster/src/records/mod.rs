//! The metadata of a cluster as records. Every front stores its changes through [`Recorder`]. Nothing here talks to a node.
//!
//! | module | content |
//! |---|---|
//! | `roster` | the records about broker groups themselves |
//! | `view` | the records that hold for one broker group |
//! | `users` | users as records, and the users that records ask for |
//! | `definitions` | settings, topics and consumer groups as records |
//! | `deleted_lane` | the last state of a lane, for broker groups that have missed its deletion |
//! | `encoding` | the binary form of users and of pages |
//! | `recorder`, `overrides` | store records in a leader's log |

pub(crate) mod definitions;
pub(crate) mod deleted_lane;
pub(crate) mod encoding;
mod overrides;
mod recorder;
pub mod roster;
mod users;
mod view;

pub use recorder::Recorder;
pub(crate) use recorder::unavailable;
pub(crate) use users::is_of_users;
pub use users::{Named, Reach, UserChange};
pub use view::View;
