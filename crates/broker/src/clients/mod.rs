//! [`ClientRegistry`]: connected producers and consumers by group, with their subscriptions, as described by their
//! heartbeats.
//!
//! A member of a group is identified by its connection, not by its client id. If a second process uses the same client id,
//! both are members. A client that is connected to several brokers counts as one member; see `members.rs`.
//!
//! The registry sends nothing. Its methods return the consumer groups whose members have to be notified of a change.
//!
//! | module | content |
//! |---|---|
//! | `registry` | [`ClientRegistry`]: registration and removal of clients, within limits |
//! | `queries` | queries about the registered clients and their subscriptions |
//! | `listing` | all clients in the order of their list |
//! | `tables` | the registry's maps by group and by connection, which are kept consistent |
//! | `group` | one consumer group with its subscriptions |
//! | `subscriptions` | the topics and filters of a consumer |
//! | `audience` | what a read needs to know about the consumers of its group |
//! | `members` | the members of one group |
//! | `data` | the information that clients send in heartbeats |
//! | [`locks`] | queue locks of orderly consumers |
//! | `readers` | the topics that consumer groups pull and pop |

mod address_counts;
mod audience;
mod data;
mod group;
mod listing;
pub mod locks;
mod members;
mod queries;
pub(crate) mod readers;
mod registry;
mod subscriptions;
mod tables;
#[cfg(test)]
mod tests;

pub(crate) use audience::{Audience, SubscriptionLookup};
pub use data::{
    Client, Connection, ConsumeFromWhere, ConsumeSettings, ConsumeType, ConsumerData, MessageModel,
    Subscription,
};
pub use members::{accepting_broker, id_at_accepting_broker, remote_connection_id};
pub use queries::{ClientRegistration, ConsumerGroupInfo, ListedClient};
pub(crate) use registry::ClientCounts;
pub use registry::{ClientRegistry, HeartbeatEffect};
pub use subscriptions::{CompiledSubscription, Subscriptions};
