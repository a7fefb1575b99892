//! The entries of the timer index, and the slots that they belong to.
//!
//! An entry has 32 bytes, all big-endian, and lies within one sector. So a crash leaves it either complete or missing:
//!
//! | at | size | field |
//! |---|---|---|
//! | 0 | 8 | physical offset of the record |
//! | 8 | 8 | due time, in ms since 1970 |
//! | 16 | 8 | queue offset |
//! | 24 | 4 | size of the record in bytes |
//! | 28 | 4 | CRC-32C of the other bytes |

pub(super) const ENTRY_SIZE: usize = 32;
pub(super) const ENTRY_BYTES: u64 = ENTRY_SIZE as u64;
/// The length of a slot, one minute. Delays of three days need about 4,300 slots.
pub(super) const SLOT_MS: i64 = 60_000;
/// The last slot, in the year 10136. It also holds everything that is due later, so that directory names are always valid.
pub(super) const LAST_SLOT: u64 = u32::MAX as u64;

/// A message with a due time. Entries are ordered by the time of delivery.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct TimerEntry {
    /// The due time, in ms since 1970.
    pub due_ms: i64,
    /// The message's offset in the queue of delayed messages. It orders messages with the same due time.
    pub queue_offset: u64,
    /// The position of the message's record in the log.
    pub physical_offset: u64,
    /// The size of the record in bytes.
    pub size: u32,
}

impl TimerEntry {
    pub(super) fn encode(&self) -> [u8; ENTRY_SIZE] {
        let mut bytes = [0; ENTRY_SIZE];
        bytes[..8].copy_from_slice(&self.physical_offset.to_be_bytes());
        bytes[8..16].copy_from_slice(&self.due_ms.to_be_bytes());
        bytes[16..24].copy_from_slice(&self.queue_offset.to_be_bytes());
        bytes[24..28].copy_from_slice(&self.size.to_be_bytes());
        let checksum = crc32c::crc32c(&bytes[..28]);
        bytes[28..].copy_from_slice(&checksum.to_be_bytes());
        bytes
    }

    /// Returns `None` if the bytes are zeros or corrupt.
    pub(super) fn decode(bytes: &[u8; ENTRY_SIZE]) -> Option<Self> {
        let [content @ .., c0, c1, c2, c3] = bytes;
        if crc32c::crc32c(content) != u32::from_be_bytes([*c0, *c1, *c2, *c3]) {
            return None;
        }
        let [physical_offset, due_ms, queue_offset, [s0, s1, s2, s3, ..]] = bytes.as_chunks::<8>().0 else {
            return None;
        };
        Some(Self {
            physical_offset: u64::from_be_bytes(*physical_offset),
            due_ms: i64::from_be_bytes(*due_ms),
            queue_offset: u64::from_be_bytes(*queue_offset),
            size: u32::from_be_bytes([*s0, *s1, *s2, *s3]),
        })
    }

    /// Returns the number of the time slot in which the message is due.
    pub(super) fn slot(&self) -> u64 {
        slot_of(self.due_ms)
    }
}

/// Returns the slot of a due time. Messages in an earlier slot are due earlier.
pub(super) fn slot_of(due_ms: i64) -> u64 {
    // The cast is safe, because `max(0)` excludes negative values.
    ((due_ms.max(0) / SLOT_MS) as u64).min(LAST_SLOT)
}

/// Returns the earliest due time that belongs to a slot.
pub(super) fn slot_start_ms(slot: u64) -> i64 {
    // The cast is safe, because slots have at most 32 bits.
    if slot == 0 { i64::MIN } else { slot as i64 * SLOT_MS }
}
