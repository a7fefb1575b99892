//! Reads the members' logs from copies of their disks. A frame is a log entry as it is stored: a header and a payload.

use std::path::{Path, PathBuf};

use raftmq_checks::frames::{FRAME_HEADER_BYTES, FrameInfo};

use crate::cluster::{DATA_DIRS, LOG_DIRS};
use crate::disk::{DiskCopy, Machine};

/// A copy of a member's log.
#[derive(PartialEq)]
pub(crate) struct LogCopy {
    /// The physical offset of the first byte.
    pub(crate) start: usize,
    /// The bytes of the log from `start` on.
    pub(crate) bytes: Vec<u8>,
    segment_len: usize,
}

impl LogCopy {
    /// Reads the segments in a directory, up to the last entry before the first invalid frame header. Checksums are not
    /// verified.
    pub(crate) fn read_intact_entries(copy: &DiskCopy, dir: &str) -> Self {
        let mut log = Self::read_with_corruption(copy, dir);
        log.bytes.truncate(end_of_entries(&log.bytes, log.start, log.segment_len));
        log
    }

    /// Reads the segments in a directory up to the last written byte, even if some entries are corrupt.
    pub(crate) fn read_with_corruption(copy: &DiskCopy, dir: &str) -> Self {
        let (mut bytes, mut first, mut end, mut segment_len) = (Vec::new(), None, 0, 0);
        for (path, content) in copy.files().filter(|(path, _)| path.starts_with(dir)) {
            let name = path.file_name().and_then(|name| name.to_str()).and_then(|name| name.parse().ok());
            first = first.or(name);
            bytes.resize(end, 0);
            bytes.extend_from_slice(&content.bytes);
            end += content.len;
            segment_len = content.len;
        }
        Self { start: first.unwrap_or(0), bytes, segment_len }
    }

    /// Returns the physical offset just past the copied bytes.
    pub(crate) fn end(&self) -> usize {
        self.start + self.bytes.len()
    }

    /// Returns the file and the position of the byte that is `behind` bytes before the log's last one, or of the log's first byte
    /// if the log is too short for that.
    pub(crate) fn position_before_end(&self, dir: &str, behind: usize) -> Option<(PathBuf, usize)> {
        let last = self.bytes.len().checked_sub(1)?;
        let at = self.start + last - behind.min(last);
        let base = at / self.segment_len * self.segment_len;
        Some((Path::new(dir).join(format!("{base:020}")), at - base))
    }

    /// Returns the offset after the frame that contains the physical offset `at`, if this frame is intact.
    pub(crate) fn next_frame_offset(&self, at: usize) -> Option<usize> {
        let within = at.checked_sub(self.start)?;
        let left = self.segment_len - at % self.segment_len;
        let around = (within + left).saturating_sub(self.segment_len)..=within;
        let frame_end = around.rev().find_map(|start| {
            let bytes = self.bytes.get(start..)?;
            let frame = FrameInfo::parse(bytes.first_chunk()?, (self.start + start) as u64)?;
            (at < frame.end() as usize && is_intact(&frame, bytes)).then(|| frame.end() as usize)
        });
        // The end of a segment stays empty if it is too short for a frame header.
        frame_end.or_else(|| (left < FRAME_HEADER_BYTES as usize).then_some(at + left))
    }

    /// Returns the offset after the last frame with a valid header, even if earlier ones are corrupt.
    pub(crate) fn end_of_frames(&self) -> usize {
        let last = (0..self.bytes.len()).rev().find_map(|at| {
            let header = self.bytes[at..].first_chunk()?;
            FrameInfo::parse(header, (self.start + at) as u64).map(|frame| frame.end() as usize)
        });
        last.unwrap_or(self.start)
    }

    /// Returns the log's bytes from a physical offset on.
    fn bytes_from(&self, start: usize) -> &[u8] {
        self.bytes.get(start - self.start..).unwrap_or_default()
    }

    /// Returns the first physical offset at which two logs differ, within the range that both have. Ends of segments that are too
    /// short for a frame header do not count.
    pub(crate) fn first_difference(&self, other: &Self) -> Option<usize> {
        let start = self.start.max(other.start);
        let pairs = (start..).zip(self.bytes_from(start).iter().zip(other.bytes_from(start)));
        let mut differing = pairs.filter(|(_, (byte, other))| byte != other).map(|(at, _)| at);
        differing.find(|at| self.segment_len - at % self.segment_len >= FRAME_HEADER_BYTES as usize)
    }
}

/// Returns true if the durable log of the first broker group ends in a segment whose file was recycled.
pub(crate) fn ends_in_recycled_segment(machine: &Machine) -> bool {
    let content = |path: PathBuf| machine.durable_copy_of(&path).files().next().map(|(_, file)| file.clone());
    let segment = |start: u64| content(Path::new(LOG_DIRS[0]).join(format!("{start:020}")));
    // The old frames of a recycled file belong to other physical offsets, so they are not valid here.
    let length_if_begun = |start: u64| {
        let file = segment(start)?;
        FrameInfo::parse(file.bytes.first_chunk()?, start).map(|_| file.len as u64)
    };
    // This file has a checksum, the number of recycled segments, and their physical offsets.
    let list = content(Path::new(DATA_DIRS[0]).join("reused")).unwrap_or_default().bytes;
    let Some((&[_, _, _, _, count @ ..], offsets)) = list.split_first_chunk::<8>() else { return false };
    let offsets = offsets.as_chunks().0.iter().take(u32::from_le_bytes(count) as usize);
    offsets
        .map(|bytes| u64::from_le_bytes(*bytes))
        .any(|start| length_if_begun(start).is_some_and(|length| length_if_begun(start + length).is_none()))
}

/// Returns true if the checksums of the frame at the start of `bytes` are correct.
fn is_intact(frame: &FrameInfo, bytes: &[u8]) -> bool {
    const PAYLOAD_CHECKSUM_AT: usize = 52;
    const HEADER_CHECKSUM_AT: usize = 60;
    let is_right = |at: usize, of: &[u8]| bytes[at..at + 4] == crc32c::crc32c(of).to_le_bytes();
    let payload = bytes.get(FRAME_HEADER_BYTES as usize..frame.len as usize);
    is_right(HEADER_CHECKSUM_AT, &bytes[..HEADER_CHECKSUM_AT])
        && (frame.is_filler || payload.is_some_and(|payload| is_right(PAYLOAD_CHECKSUM_AT, payload)))
}

/// Returns the position within `log` at which its last entry ends, ignoring trailing filler frames. The scan stops at the first
/// invalid frame header. `start` is the physical offset of the first byte of `log`.
fn end_of_entries(log: &[u8], start: usize, segment_len: usize) -> usize {
    let (mut at, mut end) = (0, 0);
    while at < log.len() {
        let left = segment_len - at % segment_len;
        if left < FRAME_HEADER_BYTES as usize {
            at += left;
            continue;
        }
        let header = log[at..].first_chunk();
        let Some(frame) = header.and_then(|header| FrameInfo::parse(header, (start + at) as u64)) else {
            break;
        };
        at += frame.len as usize;
        if !frame.is_filler {
            end = at.min(log.len());
        }
    }
    end
}
