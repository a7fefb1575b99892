//! Lite topics. To [`pop`](crate::consume::pop) each is an orderly queue of its parent; this module has the rest.
//! `docs/internals/children.md` explains the design.
//!
//! | module | contents |
//! |---|---|
//! | `service` | moves a group's offsets |
//! | `subscribing` | changes the subscriptions of a client |
//! | `cleaner` | the leader's task that removes idle lite topics, and the subscriptions of absent clients |

mod cleaner;
mod service;
mod subscribing;

pub(crate) use cleaner::{LiteCleaner, remove_children};
pub use service::{ChildPosition, LiteService};
pub use subscribing::{Eviction, SubscriptionChange};
