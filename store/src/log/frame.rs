//! Frames: the entries in a segment of the CommitLog, stored back to back.
//!
//! A frame is a header of 64 bytes and a payload. All integers are little-endian.
//!
//! | at | size | field |
//! |---|---|---|
//! | 0 | 4 | magic `RMQF` |
//! | 4 | 1 | format version, 1 |
//! | 5 | 1 | kind: 1 messages, 2 command, 3 membership, 4 blank, 5 filler |
//! | 6 | 2 | zero |
//! | 8 | 4 | payload length in bytes |
//! | 12 | 4 | records in the payload; zero unless the kind is messages |
//! | 16 | 8 | term |
//! | 24 | 8 | index |
//! | 32 | 8 | physical offset of the frame's first byte |
//! | 40 | 8 | node id of the leader that appended the entry; zero for an entry that bootstraps the group |
//! | 48 | 4 | chain: the header checksum of the previous frame; the group's seed for the first frame |
//! | 52 | 4 | payload checksum |
//! | 56 | 4 | length of the command before the records; zero unless the kind is messages |
//! | 60 | 4 | header checksum, over bytes 0 to 59 |
//!
//! The payload of a messages frame may begin with a command (a change of the replicated state), so that the messages and that
//! change are committed atomically.
//!
//! Checksums are CRC-32C. The header checksum covers the payload checksum, and the next frame's header contains the header
//! checksum. So two logs with the same last header checksum hold the same bytes. When the next frame does not fit into a segment,
//! a filler frame pads the rest of it. A filler's payload is all zeros, its payload checksum field is 0, and it repeats the term
//! and index of the previous entry. If fewer than 64 bytes are left in a segment, they stay zero without a filler.

use std::fmt;

pub const FRAME_HEADER_BYTES: usize = 64;

/// The payload of a frame has at most this many bytes. The limit is above a message of 4 MiB with all its properties, and small
/// enough for a follower to receive several frames at once.
pub const FRAME_PAYLOAD_BYTES_MAX: usize = 8 << 20;

/// The first bytes of every frame.
pub const MAGIC: [u8; 4] = *b"RMQF";
const VERSION: u8 = 1;

const PAYLOAD_LEN_AT: usize = 8;
const RECORD_COUNT_AT: usize = 12;
const TERM_AT: usize = 16;
const INDEX_AT: usize = 24;
const PHYSICAL_OFFSET_AT: usize = 32;
const LEADER_AT: usize = 40;
const CHAIN_AT: usize = 48;
const PAYLOAD_CHECKSUM_AT: usize = 52;
const COMMAND_LEN_AT: usize = 56;
const HEADER_CHECKSUM_AT: usize = 60;

/// The content of a frame's payload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum FrameKind {
    /// Message records back to back, optionally preceded by a command that belongs to them.
    Messages = 1,
    /// A change of the replicated state.
    Command = 2,
    /// The Raft membership of the group.
    Membership = 3,
    /// No payload. The first entry of a new leader.
    Blank = 4,
    /// Zeros at the end of a segment. A filler is not a Raft entry.
    Filler = 5,
}

impl FrameKind {
    fn from_byte(byte: u8) -> Option<Self> {
        Some(match byte {
            1 => Self::Messages,
            2 => Self::Command,
            3 => Self::Membership,
            4 => Self::Blank,
            5 => Self::Filler,
            _ => return None,
        })
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FrameHeader {
    pub kind: FrameKind,
    /// Length of the payload in bytes, including any command that precedes the messages.
    pub payload_len: u32,
    /// The number of message records in the payload.
    pub records: u32,
    /// Length of the command before the message records, in bytes.
    pub command_len: u32,
    pub term: u64,
    pub index: u64,
    /// Physical offset of the frame's first byte.
    pub physical_offset: u64,
    /// Node id of the leader that appended the entry.
    pub leader: u64,
    /// Header checksum of the previous frame.
    pub chain: u32,
    pub payload_checksum: u32,
}

/// The reason why bytes are not a valid frame.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FrameError {
    /// The input is shorter than a header.
    Short(usize),
    /// The magic or the version is wrong.
    Magic([u8; 5]),
    /// The header's checksum does not match.
    HeaderChecksum { stored: u32, computed: u32 },
    /// This release does not know the frame kind.
    Kind(u8),
    /// A reserved byte is not zero.
    Reserved,
    /// The frame kind does not allow a command, or the command is longer than the payload.
    CommandLen(u32),
    /// There are fewer bytes than the header says.
    Truncated { announced: usize, found: usize },
    /// The payload's checksum does not match.
    PayloadChecksum { stored: u32, computed: u32 },
}

impl fmt::Display for FrameError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Short(found) => {
                write!(f, "a frame header has {FRAME_HEADER_BYTES} bytes, but there are only {found}")
            }
            Self::Magic(found) => write!(f, "no frame header: magic and version are {found:02x?}"),
            Self::HeaderChecksum { stored, computed } => {
                write!(
                    f,
                    "frame header checksum is {stored:08x}, but the computed checksum is {computed:08x}"
                )
            }
            Self::Kind(kind) => write!(f, "unknown frame kind {kind}"),
            Self::Reserved => write!(f, "a reserved byte of the frame header is not zero"),
            Self::CommandLen(len) => {
                write!(f, "the frame header has a command of {len} bytes, which is impossible")
            }
            Self::Truncated { announced, found } => {
                write!(f, "the frame should have {announced} bytes, but there are only {found}")
            }
            Self::PayloadChecksum { stored, computed } => {
                write!(f, "payload checksum is {stored:08x}, but the computed checksum is {computed:08x}")
            }
        }
    }
}

impl std::error::Error for FrameError {}

impl FrameHeader {
    /// Returns the encoded header and its checksum.
    pub fn encode(&self) -> ([u8; FRAME_HEADER_BYTES], u32) {
        let mut bytes = [0; FRAME_HEADER_BYTES];
        bytes[..4].copy_from_slice(&MAGIC);
        bytes[4] = VERSION;
        bytes[5] = self.kind as u8;
        bytes[PAYLOAD_LEN_AT..PAYLOAD_LEN_AT + 4].copy_from_slice(&self.payload_len.to_le_bytes());
        bytes[RECORD_COUNT_AT..RECORD_COUNT_AT + 4].copy_from_slice(&self.records.to_le_bytes());
        bytes[TERM_AT..TERM_AT + 8].copy_from_slice(&self.term.to_le_bytes());
        bytes[INDEX_AT..INDEX_AT + 8].copy_from_slice(&self.index.to_le_bytes());
        bytes[PHYSICAL_OFFSET_AT..PHYSICAL_OFFSET_AT + 8]
            .copy_from_slice(&self.physical_offset.to_le_bytes());
        bytes[LEADER_AT..LEADER_AT + 8].copy_from_slice(&self.leader.to_le_bytes());
        bytes[CHAIN_AT..CHAIN_AT + 4].copy_from_slice(&self.chain.to_le_bytes());
        bytes[PAYLOAD_CHECKSUM_AT..PAYLOAD_CHECKSUM_AT + 4]
            .copy_from_slice(&self.payload_checksum.to_le_bytes());
        bytes[COMMAND_LEN_AT..COMMAND_LEN_AT + 4].copy_from_slice(&self.command_len.to_le_bytes());
        let checksum = crc32c::crc32c(&bytes[..HEADER_CHECKSUM_AT]);
        bytes[HEADER_CHECKSUM_AT..].copy_from_slice(&checksum.to_le_bytes());
        (bytes, checksum)
    }

    /// Decodes the header at the start of `bytes`. Also returns the header's checksum, which is the chain value of the next
    /// frame.
    pub fn decode(bytes: &[u8]) -> Result<(Self, u32), FrameError> {
        let header = bytes.first_chunk::<FRAME_HEADER_BYTES>().ok_or(FrameError::Short(bytes.len()))?;
        if header[..4] != MAGIC || header[4] != VERSION {
            return Err(FrameError::Magic([header[0], header[1], header[2], header[3], header[4]]));
        }
        let stored = u32_at(header, HEADER_CHECKSUM_AT);
        let computed = crc32c::crc32c(&header[..HEADER_CHECKSUM_AT]);
        if stored != computed {
            return Err(FrameError::HeaderChecksum { stored, computed });
        }
        let kind = FrameKind::from_byte(header[5]).ok_or(FrameError::Kind(header[5]))?;
        // Rejecting non-zero reserved bytes guarantees that a decoded header encodes back to the same bytes and checksum.
        if header[6..PAYLOAD_LEN_AT] != [0; 2] {
            return Err(FrameError::Reserved);
        }
        let (payload_len, command_len) = (u32_at(header, PAYLOAD_LEN_AT), u32_at(header, COMMAND_LEN_AT));
        if command_len > 0 && (kind != FrameKind::Messages || command_len > payload_len) {
            return Err(FrameError::CommandLen(command_len));
        }
        let decoded = Self {
            kind,
            payload_len,
            records: u32_at(header, RECORD_COUNT_AT),
            command_len,
            term: u64_at(header, TERM_AT),
            index: u64_at(header, INDEX_AT),
            physical_offset: u64_at(header, PHYSICAL_OFFSET_AT),
            leader: u64_at(header, LEADER_AT),
            chain: u32_at(header, CHAIN_AT),
            payload_checksum: u32_at(header, PAYLOAD_CHECKSUM_AT),
        };
        Ok((decoded, stored))
    }

    /// Returns the position of the first message record in the frame.
    pub fn records_at(&self) -> usize {
        FRAME_HEADER_BYTES + self.command_len as usize
    }

    /// Returns the command and the message records in a payload. Each is empty if there is none.
    pub(crate) fn split_payload<'a>(&self, payload: &'a [u8]) -> (&'a [u8], &'a [u8]) {
        match self.kind {
            FrameKind::Messages => payload.split_at(self.command_len as usize),
            FrameKind::Command => (payload, &[]),
            _ => (&[], &[]),
        }
    }

    /// Returns the length of header and payload in bytes.
    pub fn frame_len(&self) -> usize {
        FRAME_HEADER_BYTES + self.payload_len as usize
    }

    /// Returns the physical offset just past the frame.
    pub fn end(&self) -> u64 {
        self.physical_offset + self.frame_len() as u64
    }
}

/// Decodes the frame at the start of `bytes` and verifies both checksums. Returns the header, its checksum and the payload.
pub fn decode_frame(bytes: &[u8]) -> Result<(FrameHeader, u32, &[u8]), FrameError> {
    let (header, checksum) = FrameHeader::decode(bytes)?;
    let payload = bytes
        .get(FRAME_HEADER_BYTES..header.frame_len())
        .ok_or(FrameError::Truncated { announced: header.frame_len(), found: bytes.len() })?;
    if header.kind != FrameKind::Filler {
        let computed = crc32c::crc32c(payload);
        if computed != header.payload_checksum {
            return Err(FrameError::PayloadChecksum { stored: header.payload_checksum, computed });
        }
    }
    Ok((header, checksum, payload))
}

/// Bytes that start with a frame whose checksums are verified, so that nobody has to read the payload for that again.
#[derive(Clone, Debug)]
pub struct VerifiedFrame<B> {
    header: FrameHeader,
    checksum: u32,
    bytes: B,
}

impl<B: AsRef<[u8]>> VerifiedFrame<B> {
    /// Verifies the frame as [`decode_frame`] does.
    pub fn new(bytes: B) -> Result<Self, FrameError> {
        let (header, checksum, _) = decode_frame(bytes.as_ref())?;
        Ok(Self { header, checksum, bytes })
    }

    pub fn header(&self) -> FrameHeader {
        self.header
    }

    pub(crate) fn header_checksum(&self) -> u32 {
        self.checksum
    }

    pub fn bytes(&self) -> &[u8] {
        self.bytes.as_ref()
    }
}

/// Guesses whether `bytes` are a damaged copy of the frame expected at `physical_offset`, whose predecessor has the header
/// checksum `chain`. At least two of the fields magic, physical offset and chain must match. A stale frame in a reused segment
/// file matches only the magic.
pub(crate) fn resembles_frame(bytes: &[u8], physical_offset: u64, chain: Option<u32>) -> bool {
    let Some(header) = bytes.first_chunk::<FRAME_HEADER_BYTES>() else { return false };
    let matches = [
        header.starts_with(&MAGIC),
        u64_at(header, PHYSICAL_OFFSET_AT) == physical_offset,
        Some(u32_at(header, CHAIN_AT)) == chain,
    ];
    matches.into_iter().filter(|is_match| *is_match).count() >= 2
}

fn u32_at(header: &[u8; FRAME_HEADER_BYTES], at: usize) -> u32 {
    u32::from_le_bytes([header[at], header[at + 1], header[at + 2], header[at + 3]])
}

fn u64_at(header: &[u8; FRAME_HEADER_BYTES], at: usize) -> u64 {
    u64::from(u32_at(header, at)) | u64::from(u32_at(header, at + 4)) << 32
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn frame(payload: &[u8]) -> Vec<u8> {
        let header = FrameHeader {
            kind: FrameKind::Command,
            payload_len: payload.len() as u32,
            records: 0,
            command_len: 0,
            term: 7,
            index: 42,
            physical_offset: 4096,
            leader: 2,
            chain: 0xdead_beef,
            payload_checksum: crc32c::crc32c(payload),
        };
        let (bytes, _) = header.encode();
        [&bytes[..], payload].concat()
    }

    #[test]
    fn frame_decodes_as_encoded() {
        let bytes = frame(b"payload");
        let (header, checksum, payload) = decode_frame(&bytes).unwrap();
        assert_eq!(payload, b"payload");
        assert_eq!(header.encode().1, checksum);
        assert_eq!((header.term, header.index, header.physical_offset, header.leader), (7, 42, 4096, 2));
        assert_eq!(header.end(), 4096 + 64 + 7);
    }

    #[test]
    fn frame_with_changed_or_missing_bytes_is_refused() {
        let bytes = frame(b"payload");
        for at in 0..bytes.len() {
            let mut changed = bytes.clone();
            changed[at] ^= 0x10;
            assert!(decode_frame(&changed).is_err(), "byte {at} was changed");
            assert!(
                resembles_frame(&changed, 4096, Some(0xdead_beef))
                    && !resembles_frame(&changed, 4097, Some(0))
            );
            assert!(decode_frame(&bytes[..at]).is_err(), "prefix of {at} bytes");
        }
    }

    #[test]
    fn frame_with_nonzero_reserved_byte_is_refused() {
        for at in [6, 7] {
            let mut bytes = frame(b"");
            bytes[at] = 1;
            let checksum = crc32c::crc32c(&bytes[..HEADER_CHECKSUM_AT]);
            bytes[HEADER_CHECKSUM_AT..].copy_from_slice(&checksum.to_le_bytes());
            assert_eq!(decode_frame(&bytes), Err(FrameError::Reserved));
        }
    }

    #[test]
    fn command_that_does_not_fit_is_refused() {
        let with = |kind, command_len| {
            let (header, _) = FrameHeader::decode(&frame(b"payload")).unwrap();
            let (bytes, _) = FrameHeader { kind, command_len, ..header }.encode();
            FrameHeader::decode(&bytes).map(|(header, _)| header.records_at())
        };
        assert_eq!(with(FrameKind::Messages, 7), Ok(64 + 7));
        assert_eq!(with(FrameKind::Messages, 8), Err(FrameError::CommandLen(8)));
        assert_eq!(with(FrameKind::Command, 1), Err(FrameError::CommandLen(1)));
    }

    proptest! {
        #[test]
        fn random_bytes_are_refused_without_panic(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
            prop_assert!(decode_frame(&bytes).is_err());
        }
    }
}
