//! Op messages, the records that mark half messages as *decided* (committed, rolled back or discarded), as *checked* (a
//! producer was asked for the outcome), or as *decided late* (committed or rolled back after they were discarded).
//!
//! For decided half messages, the format is RocketMQ's: the tag `d` and a body with their queue offsets, each followed by a
//! comma. The other tags exist only in RaftMQ. Each op message also contains the offsets at which a *replay* has to start: the
//! reading of half messages and op messages by which a restarted member finds the pending transactions.
//!
//! Unless it records an ordinary commit or a check, an op message states its outcome and has a key for each half message. So
//! the index tells how a transaction has ended, without any memory for it.

use std::fmt::Write;
use std::net::SocketAddr;

use bytes::BytesMut;
use raftmq_message::properties::{self, names};
use raftmq_message::record::PROPERTIES_LEN_MAX;
use raftmq_message::topic::TRANS_OP_HALF_TOPIC;
use raftmq_message::{BuildError, RecordParts, RecordView};

use crate::limits::TRANSACTIONS_PER_ENTRY;

/// Tag of records that list half messages that were committed, rolled back or discarded.
const DECIDED_TAG: &str = "d";
/// Tag of records that list half messages whose producers were asked for the outcome.
const CHECKED_TAG: &str = "c";
/// Tag of records that list discarded half messages that were committed or rolled back later. They are listed by physical
/// offset, which is all that the message of a discarded transaction knows of them.
const DECIDED_LATE_TAG: &str = "l";
/// Property with the [`Outcome`] of the listed half messages.
const OUTCOME_PROPERTY: &str = "OUTCOME";
/// A key consists of this and the physical offset of a half message.
const KEY_PREFIX: &str = "%HALF%";
/// Property with the offset from which a replay has to read the queue of half messages.
const HALF_REPLAY_START_PROPERTY: &str = "HALVES_FROM";
/// Property with the offset from which a replay has to read the queue of op messages.
const OP_REPLAY_START_PROPERTY: &str = "NOTES_FROM";

/// The most bytes that the key of one half message takes, with its separator.
const KEY_BYTES_MAX: usize = KEY_PREFIX.len() + 20;
/// The most bytes that one half message takes in the body and the keys of an op message.
pub(super) const OFFSET_BYTES_MAX: usize = 20 + KEY_BYTES_MAX;
/// The most bytes that the record of an op message takes without its half messages.
pub(super) const OP_MESSAGE_BYTES_MAX: usize = 256;

const _: () = assert!(OP_MESSAGE_BYTES_MAX + TRANSACTIONS_PER_ENTRY * KEY_BYTES_MAX <= PROPERTIES_LEN_MAX);

/// Offsets from which a replay has to start. No half message before `half_offset` is pending, and the op
/// messages before `op_offset` concern only such half messages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct ReplayStart {
    pub(super) half_offset: u64,
    pub(super) op_offset: u64,
}

/// The way in which a transaction has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Outcome {
    Committed,
    RolledBack,
    Discarded,
}

impl Outcome {
    fn name(self) -> &'static str {
        match self {
            Self::Committed => "commit",
            Self::RolledBack => "rollback",
            Self::Discarded => "discard",
        }
    }

    /// An op message that states no outcome counts as a commit. RaftMQ 0.4.0 has stated none.
    fn of(record: &RecordView<'_>) -> Self {
        let stated = record.property(OUTCOME_PROPERTY);
        let mut others = [Self::RolledBack, Self::Discarded].into_iter();
        others.find(|outcome| stated == Some(outcome.name())).unwrap_or(Self::Committed)
    }
}

/// The event that an op message records for the half messages that it lists.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum OpKind {
    Decided(Outcome),
    DecidedLate(Outcome),
    Checked,
}

impl OpKind {
    fn tag(self) -> &'static str {
        match self {
            Self::Decided(_) => DECIDED_TAG,
            Self::DecidedLate(_) => DECIDED_LATE_TAG,
            Self::Checked => CHECKED_TAG,
        }
    }

    /// Returns the outcome, if the index has to know it.
    pub(super) fn indexed_outcome(self) -> Option<Outcome> {
        match self {
            Self::Decided(Outcome::Committed) | Self::Checked => None,
            Self::Decided(outcome) | Self::DecidedLate(outcome) => Some(outcome),
        }
    }
}

/// A half message in an op message.
#[derive(Clone, Copy, Debug)]
pub(super) struct ListedHalf {
    /// The number in the body: the queue offset, or the physical offset for a late decision.
    pub(super) offset: u64,
    pub(super) physical_offset: u64,
}

/// Returns the key of the op messages that state the outcome of the half message at a physical offset.
pub(super) fn outcome_key(physical_offset: u64) -> String {
    format!("{KEY_PREFIX}{physical_offset}")
}

/// Encodes an op message that lists `halves`, and appends it to `out`.
pub(super) fn write_op_message(
    kind: OpKind,
    halves: &[ListedHalf],
    start: ReplayStart,
    now_ms: i64,
    store_host: SocketAddr,
    out: &mut BytesMut,
) -> Result<(), BuildError> {
    let mut list = String::new();
    for half in halves {
        // Writing to a string cannot fail.
        let _ = write!(list, "{},", half.offset);
    }
    let half_offset = start.half_offset.to_string();
    let op_offset = start.op_offset.to_string();
    let mut properties = properties::from_pairs([
        (names::TAGS, kind.tag()),
        (HALF_REPLAY_START_PROPERTY, &half_offset),
        (OP_REPLAY_START_PROPERTY, &op_offset),
    ]);
    if let Some(outcome) = kind.indexed_outcome() {
        let keys: Vec<_> = halves.iter().map(|half| outcome_key(half.physical_offset)).collect();
        properties = properties::set(&properties, OUTCOME_PROPERTY, outcome.name());
        properties = properties::set(&properties, names::KEYS, &keys.join(" "));
    }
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
        DECIDED_TAG => OpKind::Decided(Outcome::of(record)),
        DECIDED_LATE_TAG => OpKind::DecidedLate(Outcome::of(record)),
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
        let halves = offsets.map(|offset| ListedHalf { offset, physical_offset: u64::MAX >> 1 });
        let decisions = [Outcome::Committed, Outcome::RolledBack, Outcome::Discarded]
            .into_iter()
            .flat_map(|outcome| [OpKind::Decided(outcome), OpKind::DecidedLate(outcome)]);
        for kind in decisions.chain([OpKind::Checked]) {
            let mut out = BytesMut::new();
            write_op_message(kind, &halves, start_at, 5, host, &mut out).unwrap();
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
