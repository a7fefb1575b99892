//! Reads the frame headers in the members' commit logs. A frame is a Raft log entry as it is stored on disk: a header and a
//! payload.
//!
//! The checks need five fields of a header (little-endian): the magic number at byte 0, the kind at 5, the payload's length at 8,
//! the log index at 24 and the physical offset at 32.

pub const FRAME_HEADER_BYTES: u64 = 64;

const MAGIC: [u8; 4] = *b"RMQF";
const KIND_MESSAGES: u8 = 1;
const KIND_FILLER: u8 = 5;

/// The position and kind of a frame in the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FrameInfo {
    /// The Raft log index of the entry.
    pub index: u64,
    /// The byte position of the frame in the whole log.
    pub physical_offset: u64,
    /// Length of header and payload in bytes.
    pub len: u64,
    /// True if the payload consists of message records.
    pub is_messages: bool,
    /// True for a filler frame, which takes up the rest of its segment.
    pub is_filler: bool,
}

impl FrameInfo {
    /// Parses the header at a physical offset. Returns `None` if the header is for another offset: a recycled segment file still
    /// contains old frames.
    pub fn parse(header: &[u8; FRAME_HEADER_BYTES as usize], physical_offset: u64) -> Option<Self> {
        let number = |at: usize, len: usize| {
            header[at..at + len].iter().rev().fold(0, |number, byte| number << 8 | u64::from(*byte))
        };
        let is_here = header[..4] == MAGIC && number(32, 8) == physical_offset;
        is_here.then(|| Self {
            index: number(24, 8),
            physical_offset,
            len: FRAME_HEADER_BYTES + number(8, 4),
            is_messages: header[5] == KIND_MESSAGES,
            is_filler: header[5] == KIND_FILLER,
        })
    }

    /// Returns the physical offset after the frame.
    pub fn end(&self) -> u64 {
        self.physical_offset + self.len
    }
}
