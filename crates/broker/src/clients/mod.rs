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
//! | `tables` | the registry's maps by group and by connection, which are kept consistent |
//! | `group` | one consumer group with its subscriptions |
//! | `members` | the members of one group |
//! | `data` | the information that clients send in heartbeats |

mod data;
mod group;
mod members;
mod queries;
mod registry;
mod tables;
#[cfg(test)]
mod tests;

pub use data::{
    Client, Connection, ConsumeFromWhere, ConsumeSettings, ConsumeType, ConsumerData, MessageModel,
    Subscription,
};
pub use group::TopicFilter;
pub use members::{accepting_broker, remote_connection_id};
pub use queries::{ClientRegistration, ConsumerGroupInfo};
pub use registry::{ClientRegistry, HeartbeatEffect};
