//! Encodes the records that are derived from a half message: the committed message, the discarded message, and the copy that is
//! sent to a producer in a *check*, the broker's request for the transaction's outcome.

use std::net::SocketAddr;

use bytes::BytesMut;
use raftmq_message::properties::{self, names};
use raftmq_message::record::{PROPERTIES_LEN_MAX, patch_positions, sys_flag};
use raftmq_message::topic::{TRANS_CHECK_MAX_TIME_TOPIC, TRANS_HALF_TOPIC};
use raftmq_message::{BuildError, RecordParts, RecordView};

use crate::error::Error;
use crate::queue::copies::copied_parts;
use crate::state::Topics;

/// The log entry that commits or discards a half message is at most this many bytes larger than the half message. This
/// allows for the longest topic name instead of the system topic's, a store host with an IPv6 address, and the op message.
pub(crate) const HALF_MESSAGE_GROWTH_BYTES_MAX: usize =
    256 + 12 + super::op_message::OP_MESSAGE_BYTES_MAX + super::op_message::OFFSET_BYTES_MAX;

/// The property of a half message that has the client id of its gRPC producer. Clients do not get it.
pub const PRODUCER_ID_PROPERTY: &str = "__PRODUCER_ID";

/// RocketMQ's error text for a commit or rollback that names the wrong producer group.
pub(super) const WRONG_GROUP: &str = "The producer group wrong";

/// A half message, decoded from its record in the log or from its discarded copy.
#[derive(Clone, Copy)]
pub(super) struct HalfMessage<'a> {
    record: RecordView<'a>,
    physical_offset: i64,
    topic: &'a str,
    queue_id: i32,
    group: &'a str,
}

impl<'a> HalfMessage<'a> {
    /// Decodes a half message. Returns `None` for any other record.
    pub(super) fn read(bytes: &'a [u8]) -> Option<Self> {
        let record = RecordView::parse(bytes).ok().filter(|record| record.topic() == TRANS_HALF_TOPIC)?;
        Self::of(record, record.physical_offset())
    }

    /// Decodes the copy of a discarded half message, which outlasts the original. Its queue offset and store time are those of
    /// the copy. Returns `None` for any other record, and for a copy that does not name its half message.
    pub(super) fn read_discarded(bytes: &'a [u8]) -> Option<Self> {
        let record = RecordView::parse(bytes).ok()?;
        let physical_offset = record.prepared_transaction_offset();
        Self::of(record, physical_offset)
            .filter(|_| record.topic() == TRANS_CHECK_MAX_TIME_TOPIC && physical_offset > 0)
    }

    fn of(record: RecordView<'a>, physical_offset: i64) -> Option<Self> {
        let [topic, queue_id, group] =
            properties::get_each(record.properties(), [names::REAL_TOPIC, names::REAL_QID, names::PGROUP]);
        Some(Self {
            topic: topic?,
            queue_id: queue_id?.parse().ok().filter(|id| *id >= 0)?,
            group: group?,
            physical_offset,
            record,
        })
    }

    pub(super) fn queue_offset(&self) -> u64 {
        self.record.queue_offset() as u64
    }

    pub(super) fn physical_offset(&self) -> u64 {
        self.physical_offset.cast_unsigned()
    }

    pub(super) fn stored_ms(&self) -> i64 {
        self.record.store_timestamp_ms()
    }

    pub(super) fn topic(&self) -> &'a str {
        self.topic
    }

    pub(super) fn unique_key(&self) -> &'a str {
        self.record.property(names::UNIQ_KEY).unwrap_or_default()
    }

    /// Checks that the half message has this producer group and queue offset. The errors have RocketMQ's
    /// texts.
    pub(super) fn check(&self, group: Option<&str>, queue_offset: i64) -> Result<(), Error> {
        if group.is_some_and(|group| group != self.group) {
            return Err(Error::EndTransactionRejected(WRONG_GROUP));
        }
        if queue_offset != self.record.queue_offset() {
            return Err(Error::EndTransactionRejected("The transaction state table offset wrong"));
        }
        Ok(())
    }

    /// Returns the fields for a copy of the message in its real topic and queue, without properties.
    fn parts(&self, store_host: SocketAddr) -> RecordParts<'a> {
        RecordParts { topic: self.topic, queue_id: self.queue_id, ..copied_parts(&self.record, store_host) }
    }

    /// Appends to `out` the record that consumers receive after a commit, in the form that a RocketMQ 5.x broker writes.
    pub(super) fn encode_committed(
        &self,
        topics: &Topics,
        store_host: SocketAddr,
        out: &mut BytesMut,
    ) -> Result<(), BuildError> {
        let list = properties::remove_all(
            self.record.properties(),
            &[names::REAL_TOPIC, names::REAL_QID, PRODUCER_ID_PROPERTY, names::TRANSACTION_CHECK_TIMES],
        );
        let parts = RecordParts {
            queue_id: topics.remaining_queue(self.topic, self.queue_id),
            sys_flag: self.record.sys_flag() | sys_flag::TRANSACTION_COMMIT,
            prepared_transaction_offset: self.physical_offset,
            properties: &[&list],
            ..self.parts(store_host)
        };
        parts.encode_into(out).map(drop)
    }

    /// Appends to `out` a copy of the message for the topic in which operators find discarded transactions.
    pub(super) fn encode_discarded(
        &self,
        checks: u32,
        store_host: SocketAddr,
        out: &mut BytesMut,
    ) -> Result<(), BuildError> {
        let list = self.properties_with_check_count(checks);
        let parts = RecordParts {
            topic: TRANS_CHECK_MAX_TIME_TOPIC,
            queue_id: 0,
            prepared_transaction_offset: self.physical_offset,
            properties: &[&list],
            ..self.parts(store_host)
        };
        parts.encode_into(out).map(drop)
    }

    /// Appends to `out` the record that a producer receives in a check. It has the real topic and queue id, but the offsets of
    /// the half message.
    pub(super) fn encode_check(&self, checks: u32, out: &mut BytesMut) -> Result<(), BuildError> {
        let start = out.len();
        let list = self.properties_with_check_count(checks);
        let parts = RecordParts { properties: &[&list], ..self.parts(self.record.store_host()) };
        parts.encode_into(out)?;
        let physical_offset = self.record.physical_offset() as u64;
        let placed =
            patch_positions(&mut out[start..], self.queue_offset(), physical_offset, self.stored_ms());
        debug_assert!(placed.is_ok(), "it was just written");
        Ok(())
    }

    /// Returns the properties with `TRANSACTION_CHECK_TIMES` set to `checks`, or unchanged if that would make them too long.
    fn properties_with_check_count(&self, checks: u32) -> String {
        let own = properties::remove(self.record.properties(), PRODUCER_ID_PROPERTY);
        let list = properties::set(&own, names::TRANSACTION_CHECK_TIMES, &checks.to_string());
        if list.len() > PROPERTIES_LEN_MAX { own } else { list }
    }
}
