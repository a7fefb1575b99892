//! A segment snapshot: the queue offsets and the applied state at the start of a segment, so that the log can begin there.
//!
//! Reput creates a snapshot for each new segment, and checkpoints write it to `bases/<20 digits>`, named by the segment's
//! physical offset. When old segments expire, the log begins at a later segment with its snapshot. A member that lacks the
//! expired part receives the snapshot from another member and continues from there. The segment at physical offset 0 needs no
//! snapshot.
//!
//! | at | size | field (little-endian) |
//! |---|---|---|
//! | 0 | 4 | CRC-32C of the bytes that follow |
//! | 4 | 4 | version: 2 if there are children, or else 1 |
//! | 8 | 8 | physical offset of the segment |
//! | 16 | 16 | term and index of the last entry before it |
//! | 32 | 8 | physical offset of that entry's frame |
//! | 40 | 8 | checksum of the last header before it |
//! | 48 | 8 | store timestamp of the last message before it in ms |
//! | 56 | 8 | number of queues |
//! | 64 | | for each: length of the topic's name (2), the name, queue id (4), offset of the next message (8) |
//! | | | only in version 2: length of the children (8), and the children |
//! | | | the applied state of the layers above the store, up to the end of the file |

use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes};

use crate::error::StoreError;
use crate::log::queue_offsets::QUEUE_ID_MAX;
use crate::log::watermarks::{EntryId, LogEnd, Tail};
use crate::views::consume_queues::check_topic;

const VERSION: u32 = 1;
const VERSION_WITH_CHILDREN: u32 = 2;
/// The length of all fields before the list of queues.
const HEADER_BYTES: usize = 64;

/// Queue offsets and applied state at the start of a segment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SegmentSnapshot {
    /// Describes the last entry before the segment. `tail.end` is the physical offset of the segment.
    pub(crate) log_end: LogEnd,
    /// Topic, queue id and next queue offset of every queue that has had a message.
    pub(crate) queues: Vec<(Arc<str>, u32, u64)>,
    /// The [snapshot](crate::View::snapshot) of the children.
    pub(crate) children: Bytes,
    /// The applied state of the layers above the store, as of the last entry before the segment.
    state: Bytes,
    /// The content of the file. `children` and `state` share its memory.
    encoded: Bytes,
}

impl SegmentSnapshot {
    /// The physical offset of the segment, at which the log begins.
    pub fn start(&self) -> u64 {
        self.log_end.tail.end
    }

    /// The last entry before the segment.
    pub fn last_entry(&self) -> EntryId {
        self.log_end.tail.last.unwrap_or(EntryId { term: 0, index: 0 })
    }

    /// The encoded state of the layers above the store, as of the [last entry](Self::last_entry).
    pub fn state(&self) -> &Bytes {
        &self.state
    }

    /// Returns the content of the snapshot's file. Members send it to each other in the same format.
    pub fn encode(&self) -> Bytes {
        self.encoded.clone()
    }

    /// Encodes a snapshot around `children`, which may be too large for a second copy.
    pub(crate) fn new(
        log_end: LogEnd,
        queues: Vec<(Arc<str>, u32, u64)>,
        children: Vec<u8>,
        state: &[u8],
    ) -> Self {
        let LogEnd { tail, last_ms } = log_end;
        let last = tail.last.unwrap_or(EntryId { term: 0, index: 0 });
        let mut head = vec![0u8; 4];
        head.put_u32_le(if children.is_empty() { VERSION } else { VERSION_WITH_CHILDREN });
        for number in [tail.end, last.term, last.index, tail.at, tail.chain.into()] {
            head.put_u64_le(number);
        }
        head.put_i64_le(last_ms);
        head.put_u64_le(queues.len() as u64);
        for (topic, queue_id, next) in &queues {
            head.put_u16_le(topic.len() as u16);
            head.put_slice(topic.as_bytes());
            head.put_u32_le(*queue_id);
            head.put_u64_le(*next);
        }
        if !children.is_empty() {
            head.put_u64_le(children.len() as u64);
        }
        let children_at = head.len();
        let state_at = children_at + children.len();
        let mut out = children;
        out.reserve_exact(head.len() + state.len());
        out.splice(0..0, head);
        out.put_slice(state);
        let checksum = crc32c::crc32c(&out[4..]);
        out[..4].copy_from_slice(&checksum.to_le_bytes());
        let encoded = Bytes::from(out);
        let children = encoded.slice(children_at..state_at);
        Self { log_end, queues, children, state: encoded.slice(state_at..), encoded }
    }

    /// Decodes the content of a file.
    ///
    /// # Errors
    /// [`StoreError::Illegal`] if the bytes are not an intact snapshot.
    pub fn decode(encoded: Bytes) -> Result<Self, StoreError> {
        let mut bytes = encoded.clone();
        let wrong = |what: &str| StoreError::Illegal(format!("not a segment snapshot: {what}"));
        if bytes.len() < HEADER_BYTES {
            return Err(wrong("it is too short"));
        }
        if bytes.get_u32_le() != crc32c::crc32c(&bytes) {
            return Err(wrong("its checksum is wrong"));
        }
        let version = bytes.get_u32_le();
        if !(VERSION..=VERSION_WITH_CHILDREN).contains(&version) {
            let newest = VERSION_WITH_CHILDREN;
            return Err(wrong(&format!(
                "it has layout {version}, but this release reads up to layout {newest}"
            )));
        }
        let [end, term, index, at] = std::array::from_fn(|_| bytes.get_u64_le());
        let chain =
            u32::try_from(bytes.get_u64_le()).map_err(|_| wrong("a checksum has more than 32 bits"))?;
        let (last_ms, count) = (bytes.get_i64_le(), bytes.get_u64_le());
        if end == 0 || at >= end || end > i64::MAX as u64 {
            return Err(wrong(&format!("its last entry is at {at}, before a segment at {end}")));
        }
        let mut queues = Vec::new();
        for _ in 0..count {
            queues.push(decode_queue(&mut bytes).ok_or_else(|| wrong("its queues cannot be read"))?);
        }
        let len = if version == VERSION { Some(0) } else { bytes.try_get_u64_le().ok() };
        let len = len.filter(|len| *len <= bytes.len() as u64);
        let children = bytes.split_to(len.ok_or_else(|| wrong("its children are cut short"))? as usize);
        let tail = Tail { last: Some(EntryId { term, index }), at, chain, end };
        Ok(Self { log_end: LogEnd { tail, last_ms }, queues, children, state: bytes, encoded })
    }
}

/// Decodes a queue's topic, id and next queue offset. Returns `None` if they are truncated or invalid.
fn decode_queue(bytes: &mut Bytes) -> Option<(Arc<str>, u32, u64)> {
    let len = usize::from(bytes.try_get_u16_le().ok()?);
    let name = (bytes.len() >= len).then(|| bytes.split_to(len))?;
    let topic = std::str::from_utf8(&name).ok().filter(|topic| check_topic(topic).is_ok())?;
    let (queue_id, next) = (bytes.try_get_u32_le().ok()?, bytes.try_get_u64_le().ok()?);
    (queue_id <= QUEUE_ID_MAX && next <= i64::MAX as u64).then(|| (topic.into(), queue_id, next))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn snapshot_decodes_as_encoded_and_other_bytes_are_refused() {
        let tail = Tail { last: Some(EntryId { term: 3, index: 9 }), at: 70, chain: u32::MAX, end: 4096 };
        let queues = vec![("a".into(), 0, 7), ("a".into(), 5, 1), ("%RETRY%g".into(), 0, i64::MAX as u64)];
        let snapshot = SegmentSnapshot::new(LogEnd { tail, last_ms: 1234 }, queues, Vec::new(), b"state");
        let bytes = snapshot.encode();
        assert_eq!(SegmentSnapshot::decode(bytes.clone()).unwrap(), snapshot);
        assert_eq!(
            (snapshot.start(), snapshot.last_entry().index, snapshot.state().as_ref()),
            (4096, 9, &b"state"[..])
        );
        for end in 0..bytes.len() {
            assert!(SegmentSnapshot::decode(bytes.slice(..end)).is_err(), "{end}");
        }
        // Applies `change` and recomputes the checksum, as an attacker could, so that only the validation of the fields can fail.
        let decode_error = |change: &dyn Fn(&mut Vec<u8>)| {
            let mut bytes = bytes.to_vec();
            change(&mut bytes);
            let checksum = crc32c::crc32c(&bytes[4..]);
            bytes[..4].copy_from_slice(&checksum.to_le_bytes());
            SegmentSnapshot::decode(bytes.into()).unwrap_err().to_string()
        };
        let parent = SegmentSnapshot::new(snapshot.log_end, snapshot.queues, b"children".to_vec(), b"state");
        assert_eq!(parent.children, "children");
        assert!(parent.encode().as_ptr_range().contains(&parent.children.as_ptr()));
        assert_eq!(SegmentSnapshot::decode(parent.encode()).unwrap(), parent);
        assert!(decode_error(&|bytes| bytes[4] = 2).contains("children"));
        assert!(decode_error(&|bytes| bytes[4] = 3).contains("layout 3"));
        assert!(decode_error(&|bytes| bytes[56..64].fill(0x7f)).contains("queues"));
        assert!(decode_error(&|bytes| bytes[66] = b'/').contains("queues"));
        assert!(decode_error(&|bytes| bytes[8..16].fill(0)).contains("before a segment at 0"));
    }
}
