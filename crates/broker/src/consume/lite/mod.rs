//! Lite topics. To [`pop`](crate::consume::pop) each is an orderly queue of its parent; this module has the rest.
//! `docs/internals/children.md` explains the design.
//!
//! | module | contents |
//! |---|---|
//! | `service` | moves a group's offsets |
//! | `subscribing` | changes the subscriptions of a client |

mod service;
mod subscribing;

pub use service::ChildPosition;
pub(crate) use service::LiteService;
pub use subscribing::{Eviction, SubscriptionChange};
