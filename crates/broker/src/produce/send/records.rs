//! Settings, record buffers and errors that all kinds of sends share.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicU32;

use bytes::BytesMut;
use raftmq_message::id::UniqueKeys;
use raftmq_message::properties::{self, names};
use raftmq_message::{BuildError, RecordParts};
use raftmq_world::Clock;

use crate::counters::traffic::Traffic;
use crate::env::BrokerEnv;
use crate::error::Error;
use crate::metadata::dynamic_config::DynamicConfigStore;
use crate::produce::group_clock::GroupClock;
use crate::produce::transactions::HalfMessageLimit;
use crate::produce::waiting_room::WaitingRoom;
use crate::replica::Replica;

/// Region name in responses and records; RocketMQ's default.
pub const REGION_NAME: &str = "DefaultRegion";
/// Settings that apply to all sends of a broker.
pub(crate) struct SendSettings {
    pub(super) store_host: SocketAddr,
    pub(super) dynamic_config: Arc<DynamicConfigStore>,
    /// The largest size of one request's records, in bytes. They have to fit into one log entry.
    pub(super) entry_bytes: usize,
    /// The properties that are added to every message, as a RocketMQ 5.x broker does. Index 0 has `TRACE_ON` set to `false`,
    /// index 1 to `true`.
    pub(super) broker_properties: [String; 2],
    /// Number of delay levels.
    pub(super) delay_levels: u32,
    /// Clock by which the due times of delayed messages are computed.
    pub(super) clock: Arc<dyn Clock>,
    /// These two are set once the settings belong to a running member.
    pub(super) group_clock: Option<GroupClock>,
    pub(super) replica: Option<Arc<Replica>>,
    pub(super) unique_keys: UniqueKeys,
    /// Limits pending half messages.
    pub(super) half_message_limit: Arc<HalfMessageLimit>,
    pub(super) waiting_room: Arc<WaitingRoom>,
    /// Counts the sizes of messages, and the messages that consumers send back.
    pub(super) traffic: Arc<Traffic>,
    /// The round-robin counter that selects a queue for messages without a queue id.
    pub(super) next_queue: AtomicU32,
}

/// The limits of sends that operators cannot change at run time.
pub(crate) struct SendLimits {
    /// The largest size of a send's records, in bytes.
    pub(crate) entry_bytes: usize,
    /// The number of delay levels.
    pub(crate) delay_levels: u32,
    pub(crate) half_message_limit: Arc<HalfMessageLimit>,
    pub(crate) waiting_room: Arc<WaitingRoom>,
}

impl SendSettings {
    pub(crate) fn new(
        cluster: &str,
        store_host: SocketAddr,
        dynamic_config: Arc<DynamicConfigStore>,
        limits: SendLimits,
        traffic: Arc<Traffic>,
        env: &BrokerEnv,
    ) -> Self {
        let SendLimits { entry_bytes, delay_levels, half_message_limit, waiting_room } = limits;
        let &BrokerEnv { process_id, salt, .. } = env;
        Self {
            store_host,
            dynamic_config,
            entry_bytes,
            broker_properties: ["false", "true"].map(|trace_on| {
                properties::from_pairs([
                    (names::MSG_REGION, REGION_NAME),
                    (names::TRACE_ON, trace_on),
                    (names::CLUSTER, cluster),
                ])
            }),
            delay_levels,
            clock: env.clock.clone(),
            group_clock: None,
            replica: None,
            unique_keys: UniqueKeys::new(store_host.ip(), process_id, salt),
            half_message_limit,
            waiting_room,
            traffic,
            next_queue: AtomicU32::new(salt),
        }
    }
}

/// Reason why a send is not stored.
#[derive(Debug, PartialEq, Eq)]
pub enum SendError {
    /// The send is answered with this error.
    Refused(Error),
    /// The topic of the send, or the group that sends the message back, does not exist. The caller may create
    /// it and send again.
    Missing(MissingTarget),
}

/// A topic or group that has to exist before a send can be stored.
#[derive(Debug, PartialEq, Eq)]
pub enum MissingTarget {
    /// The topic of the send.
    Topic,
    /// The consumer group with this name, its retry topic, or both.
    Retry(String),
    /// The dead letter topic of a group.
    DeadLetters(String),
}

impl From<Error> for SendError {
    fn from(error: Error) -> Self {
        Self::Refused(error)
    }
}

/// Encoded records of several sends.
#[derive(Debug, Default)]
pub struct RecordBuffer {
    /// Records back to back.
    pub bytes: BytesMut,
    /// The concatenated unique keys of the sends that are not batches.
    pub keys: String,
}

/// A position in a [`RecordBuffer`].
#[derive(Clone, Copy, Debug)]
pub struct BufferPosition {
    /// Offset in [`RecordBuffer::bytes`].
    pub bytes: usize,
    /// Offset in [`RecordBuffer::keys`].
    pub keys: usize,
}

impl RecordBuffer {
    /// Returns the position after the last record.
    pub fn end(&self) -> BufferPosition {
        BufferPosition { bytes: self.bytes.len(), keys: self.keys.len() }
    }

    /// Appends the contents of another buffer.
    pub fn append(&mut self, others: &Self) {
        self.bytes.extend_from_slice(&others.bytes);
        self.keys.push_str(&others.keys);
    }

    pub(super) fn truncate(&mut self, to: BufferPosition) {
        self.bytes.truncate(to.bytes);
        self.keys.truncate(to.keys);
    }

    /// Splits the buffer and returns everything after a position.
    pub fn split_off(&mut self, at: BufferPosition) -> Self {
        Self { bytes: self.bytes.split_off(at.bytes), keys: self.keys.split_off(at.keys) }
    }
}

/// Result of encoding one send.
#[derive(Debug, PartialEq, Eq)]
pub struct EncodedSend {
    /// Queue id for the response.
    pub queue_id: i32,
    /// Number of records.
    pub records: u32,
    /// True if an earlier attempt may have stored the same messages, see
    /// [`SendEncoder::find_duplicates`](super::SendEncoder::find_duplicates).
    pub may_be_duplicate: bool,
    /// True if the message waits in the queue of timer messages, where it can be recalled.
    pub is_timer: bool,
}

/// Checks that `bytes` fit into one log entry. The caller includes the bytes by which a delayed message or half message can
/// grow when it is copied to its real queue.
pub(super) fn check_entry_size(settings: &SendSettings, bytes: usize) -> Result<(), Error> {
    if bytes > settings.entry_bytes {
        let detail = format!(
            "the records of this send need {bytes} bytes, but a log entry holds at most {}",
            settings.entry_bytes
        );
        return Err(illegal_message(settings, detail));
    }
    Ok(())
}

/// Returns the error for a message that cannot be stored as it is.
pub(super) fn illegal_message(settings: &SendSettings, detail: impl Into<String>) -> Error {
    Error::MessageIllegal { body_max: settings.dynamic_config.current().message_bytes, detail: detail.into() }
}

/// Appends a record. Writes nothing if its parts exceed the format's limits.
pub(super) fn append_record(
    settings: &SendSettings,
    parts: &RecordParts<'_>,
    out: &mut BytesMut,
) -> Result<(), Error> {
    out.reserve(parts.encoded_len());
    match parts.encode_into(out) {
        Ok(_) => Ok(()),
        Err(error @ (BuildError::PropertiesTooLong { .. } | BuildError::RecordTooLong { .. })) => {
            Err(illegal_message(settings, error.to_string()))
        }
        Err(error @ BuildError::TopicTooLong { .. }) => Err(Error::TopicTooLong(error.to_string())),
    }
}
