//! Op messages, the records that mark half messages as *decided* (committed, rolled back or discarded) or as *checked* (a
//! producer was asked for the outcome).
//!
//! For decided half messages, the format is RocketMQ's: the tag `d` and a body with their queue offsets, each followed by a
//! comma. Records with the tag `c`, for checked half messages, exist only in RaftMQ; RocketMQ instead stores a checked half
//! message again. Each op message also contains the offsets at which a *replay* has to start: the reading of half messages
//! and op messages by which a restarted member finds the pending transactions.

use std::fmt::Write;
use std::net::SocketAddr;

use bytes::BytesMut;
use raftmq_message::properties::{self, names};
use raftmq_message::topic::TRANS_OP_HALF_TOPIC;
use raftmq_message::{BuildError, RecordParts, RecordView};

/// Tag of records that list half messages that were committed, rolled back or discarded.
const DECIDED_TAG: &str = "d";
/// Tag of records that list half messages whose producers were asked for the outcome.
const CHECKED_TAG: &str = "c";
/// Property with the offset from which a replay has to read the queue of half messages.
const HALF_REPLAY_START_PROPERTY: &str = "HALVES_FROM";
/// Property with the offset from which a replay has to read the queue of op messages.
const OP_REPLAY_START_PROPERTY: &str = "NOTES_FROM";

/// The most bytes that the offset of one half message takes in the body of an op message.
pub(super) const OFFSET_BYTES_MAX: usize = 20;
/// The most bytes that the record of an op message takes without its body.
pub(super) const OP_MESSAGE_BYTES_MAX: usize = 256;

/// Offsets from which a replay has to start. No half message before `half_offset` is pending, and the op
/// messages before `op_offset` concern only such half messages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct ReplayStart {
    pub(super) half_offset: u64,
    pub(super) op_offset: u64,
}

/// The event that an op message records for the half messages that it lists.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum OpKind {
    Decided,
    Checked,
}

/// Encodes an op message that lists the half messages at the queue offsets `offsets`, and appends it to `out`.
pub(super) fn write_op_message(
    kind: OpKind,
    offsets: impl IntoIterator<Item = u64>,
    start: ReplayStart,
    now_ms: i64,
    store_host: SocketAddr,
    out: &mut BytesMut,
) -> Result<(), BuildError> {
    let mut list = String::new();
    for offset in offsets {
        // Writing to a string cannot fail.
        let _ = write!(list, "{offset},");
    }
    let tag = match kind {
        OpKind::Decided => DECIDED_TAG,
        OpKind::Checked => CHECKED_TAG,
    };
    let half_offset = start.half_offset.to_string();
    let op_offset = start.op_offset.to_string();
    let properties = properties::from_pairs([
        (names::TAGS, tag),
        (HALF_REPLAY_START_PROPERTY, &half_offset),
        (OP_REPLAY_START_PROPERTY, &op_offset),
    ]);
    let parts = RecordParts {
        topic: TRANS_OP_HALF_TOPIC,
        queue_id: 0,
        flag: 0,
        sys_flag: 0,
        born_timestamp_ms: now_ms,
        born_host: store_host,
        store_host,
        reconsume_times: 0,
        prepared_transaction_offset: 0,
        body: list.as_bytes(),
        properties: &[&properties],
    };
    parts.encode_into(out).map(drop)
}

/// Returns the kind of an op message and the offsets of its half messages. Unreadable parts are ignored.
pub(super) fn read_op_message<'a>(
    record: &RecordView<'a>,
) -> Option<(OpKind, impl Iterator<Item = u64> + use<'a>)> {
    let kind = match record.property(names::TAGS)? {
        DECIDED_TAG => OpKind::Decided,
        CHECKED_TAG => OpKind::Checked,
        _ => return None,
    };
    let list = std::str::from_utf8(record.body()).ok()?;
    Some((kind, list.split(',').filter_map(|offset| offset.parse().ok())))
}

/// Returns the replay start offsets that are stored in an op message's properties. A missing offset is read as 0.
pub(super) fn replay_start(record: &RecordView<'_>) -> ReplayStart {
    let number = |name| record.property(name).and_then(|value| value.parse().ok()).unwrap_or(0);
    ReplayStart {
        half_offset: number(HALF_REPLAY_START_PROPERTY),
        op_offset: number(OP_REPLAY_START_PROPERTY),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn op_message_is_read_as_written() {
        let host = "[2001:db8::1]:65535".parse().unwrap();
        let start_at = ReplayStart { half_offset: u64::MAX >> 1, op_offset: u64::MAX >> 1 };
        let offsets = [0, 7, u64::MAX >> 1];
        for kind in [OpKind::Decided, OpKind::Checked] {
            let mut out = BytesMut::new();
            write_op_message(kind, offsets, start_at, 5, host, &mut out).unwrap();
            let record = RecordView::parse(&out).unwrap();
            let (read_kind, of) = read_op_message(&record).unwrap();
            assert_eq!(
                (read_kind, of.collect::<Vec<_>>(), replay_start(&record)),
                (kind, offsets.to_vec(), start_at)
            );
            assert!(out.len() <= OP_MESSAGE_BYTES_MAX + offsets.len() * OFFSET_BYTES_MAX, "{}", out.len());
        }
    }
}
