//! RocketMQ's message formats: the record in which brokers store and send a message, message ids, and names of topics.
//!
//! | module | content |
//! |---|---|
//! | [`record`] | layout of a stored record, a validated view of it, in-place updates of its offsets |
//! | [`builder`] | encoder for records |
//! | [`properties`] | the property list of a message |
//! | [`batch`] | the body of a batch send |
//! | [`compression`] | compression of bodies |
//! | [`id`] | offset message ids and unique keys |
//! | [`hash`] | Java's string hash, for tags codes and index keys |
//! | [`timer`] | due time of a delayed message |
//! | [`duration`] | durations as text |
//! | [`java_properties`] | settings as a text of Java properties |
//! | [`topic`] | names of topics and groups: validation, retry, dead-letter and system topics |
//! | [`child`] | names of lite topics and light queues |
//! | [`kv`] | the KV configuration of name servers |
//! | [`matched_texts`] | the error texts by which released programs decide |
//! | [`migration`] | names that brokers share with `raftmq migrate` |
//!
//! This crate does no network or file I/O, and does not depend on Raft.

pub mod batch;
pub mod builder;
pub mod child;
pub mod compression;
pub mod duration;
pub mod hash;
pub mod id;
pub mod java_properties;
pub mod kv;
pub mod matched_texts;
pub mod migration;
pub mod properties;
pub mod record;
pub mod timer;
pub mod topic;

pub use builder::{BuildError, RecordParts};
pub use record::{RecordError, RecordIter, RecordView};

/// Returns the checksum that a record has for its body: CRC-32 as in `java.util.zip.CRC32`, with the sign bit cleared.
pub fn body_crc(body: &[u8]) -> u32 {
    crc32fast::hash(body) & 0x7FFF_FFFF
}
