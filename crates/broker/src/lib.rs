//! The broker of one Raft group: topics, consumer groups, sends, pulls, offsets, locks, delayed messages and transactions.
//!
//! Each module uses only those below it.
//!
//! | module | contents |
//! |---|---|
//! | [`broker`] | [`Broker`]: creates and runs all parts of one broker group's broker, and offers the operations that span them |
//! | [`observe`] | reports on lag, events and the usage of tables |
//! | [`retain`] | claims, expiry, carrying, archiving and deletions |
//! | [`consume`] | pull, pop, offsets, resets and retries |
//! | [`produce`] | sends, delays and transactions |
//! | [`metadata`] | topics, consumer groups, their attributes, and settings |
//! | [`clients`] | connected producers and consumers by group, with their subscriptions and queue locks |
//! | [`queue`] | the kinds of queues; reading, filtering and searching, wherever a message is stored |
//! | [`leader`] | the one way to write to the log |
//! | [`replica`] | this member's role in the Raft group, its store and its state |
//! | [`state`] | replicated tables, and the ConsumeQueues and indexes derived from the commit log |
//! | [`counters`] | traffic, and the progress of tasks |
//! | [`names`] | checks of group names |
//! | [`mod@env`], [`error`], [`limits`] | clock, threads and process id; errors; limits |
//! | `sparse_map` | shrinks hash maps that have lost most of their entries |
//!
//! *Invariant*: this crate does not deal with request codes, headers or sockets. It identifies a client by its connection id.

#![cfg_attr(
    test,
    allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "tests reach for the system")
)]

pub mod broker;
pub mod clients;
pub mod consume;
pub mod counters;
pub mod env;
pub mod error;
pub mod leader;
pub mod limits;
pub mod metadata;
pub mod names;
pub mod observe;
pub mod produce;
pub mod queue;
pub mod replica;
pub mod retain;
mod sparse_map;
pub mod state;
#[cfg(test)]
mod tests;

pub use broker::{
    BroadcastReader, Broker, BrokerSettings, BrokerTask, ConsumerReport, ForgetfulConsumer,
    HandedOverMessage, LaneLag, OffsetCopy, OtherReaders, SENDS_IN_PROGRESS_TIME, StoredStart,
};
pub use consume::reader_list::{ReaderDigests, ReaderList};
pub use consume::topics_elsewhere::PoppedTopics;
pub use error::{ChildError, Error, LimitReached, NotServing};
pub use limits::Limits;
pub use raftmq_archive as archive;
pub use replica::Replica;
