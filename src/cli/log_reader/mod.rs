//! Reads a log frame by frame from outside its member, and verifies it.
//!
//! | module | source of the bytes |
//! |---|---|
//! | `directory` | the directory of a stopped member |
//! | `members` | the admin APIs of running members |
//!
//! A backup is the third source, see `crate::cli::backup`.

pub(crate) mod directory;
pub(crate) mod members;
#[cfg(test)]
mod tests;

use std::ops::Range;

use anyhow::ensure;
use bytes::{Buf, Bytes};
use raftmq_store::{
    FRAME_HEADER_BYTES, FRAME_MAGIC, FRAME_PAYLOAD_BYTES_MAX, FrameError, FrameHeader, FrameKind,
    SEGMENT_BYTES_MAX, SEGMENT_BYTES_MIN, decode_frame,
};

const HEADER_BYTES: u64 = FRAME_HEADER_BYTES as u64;

/// The physical offsets that a log covers.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Extent {
    pub(crate) segment_bytes: u64,
    pub(crate) start: u64,
    /// Every frame below this offset must be intact.
    pub(crate) certain_end: u64,
    /// The log ends at the last intact frame below this offset. After a crash it is above `certain_end`.
    pub(crate) possible_end: u64,
}

impl Extent {
    /// Returns the extent of a log whose end is known.
    pub(crate) fn exact(segment_bytes: u64, range: Range<u64>) -> Self {
        Self { segment_bytes, start: range.start, certain_end: range.end, possible_end: range.end }
    }

    /// Returns the end of the segment that contains a physical offset.
    pub(crate) fn segment_end(&self, at: u64) -> u64 {
        at - at % self.segment_bytes + self.segment_bytes
    }
}

/// The bytes of a log.
pub(crate) trait LogSource {
    /// Returns at least one byte from a physical offset on, and none beyond its segment.
    async fn read(&mut self, at: u64) -> Result<Bytes, ReadError>;

    /// Tells a user where the bytes at a physical offset are.
    fn place(&self, at: u64) -> String;
}

pub(crate) enum ReadError {
    /// The bytes are corrupt or missing. The next frame does not begin before `until`.
    Corrupt { until: u64, cause: String },
    /// The source cannot be used, which says nothing about the log.
    Failed(anyhow::Error),
}

/// A frame whose checksums are verified.
#[derive(Debug)]
pub(crate) struct Frame {
    pub(crate) header: FrameHeader,
    /// The header's checksum, which the next frame repeats.
    pub(crate) checksum: u32,
    pub(crate) bytes: Bytes,
}

impl Frame {
    pub(crate) fn is_entry(&self) -> bool {
        self.header.kind != FrameKind::Filler
    }

    /// Returns the frame's message records.
    pub(crate) fn records(&self) -> Bytes {
        if self.header.kind == FrameKind::Messages {
            self.bytes.slice(self.header.records_at()..)
        } else {
            Bytes::new()
        }
    }
}

/// A part of the log without an intact frame.
#[derive(Debug)]
pub(crate) struct Corruption {
    pub(crate) range: Range<u64>,
    /// The place and the cause, as a sentence.
    pub(crate) description: String,
}

#[derive(Debug)]
pub(crate) enum Found {
    Frame(Frame),
    Corruption(Corruption),
}

/// Iterates over the frames of a log, and continues behind corrupt ones.
pub(crate) struct Frames<S> {
    pub(crate) source: S,
    extent: Extent,
    at: u64,
    /// The bytes from `at` on that were read so far.
    buffer: Bytes,
    /// The checksum of the frame before `at`, if it is known.
    chain: Option<u32>,
}

impl<S: LogSource> Frames<S> {
    /// # Errors
    /// No log has such an extent.
    pub(crate) fn new(source: S, extent: Extent) -> anyhow::Result<Self> {
        let is_possible = (SEGMENT_BYTES_MIN..=SEGMENT_BYTES_MAX).contains(&extent.segment_bytes)
            && [extent.start, extent.certain_end, extent.possible_end, i64::MAX as u64].is_sorted();
        ensure!(is_possible, "the log has an impossible size: {extent:?}");
        Ok(Self { source, extent, at: extent.start, buffer: Bytes::new(), chain: None })
    }

    /// Continues at the frame at `at`, which has to follow a frame with the checksum `chain`.
    pub(crate) fn seek(&mut self, at: u64, chain: Option<u32>) {
        (self.at, self.buffer, self.chain) = (at, Bytes::new(), chain);
    }

    /// Continues at the start of the segment that has an entry, or of an earlier one.
    pub(crate) async fn seek_segment_of(&mut self, index: u64) {
        let Extent { segment_bytes, start, certain_end, .. } = self.extent;
        let (mut low, mut high) = (0, (certain_end - start).div_ceil(segment_bytes));
        while high - low > 1 {
            let middle = low.midpoint(high);
            self.seek(start + middle * segment_bytes, None);
            match self.read_frame().await {
                Ok(frame) if frame.header.index <= index => low = middle,
                _ => high = middle,
            }
        }
        self.seek(start + low * segment_bytes, None);
    }

    /// Returns the next frame or corrupt part, or `None` at the end of the log.
    ///
    /// # Errors
    /// The source cannot be used.
    pub(crate) async fn next(&mut self) -> anyhow::Result<Option<Found>> {
        if !self.has_room_for_frame() {
            return Ok(None);
        }
        let start = self.at;
        let (until, cause) = match self.read_frame().await {
            Ok(frame) => {
                self.advance_to(frame.header.end());
                self.chain = Some(frame.checksum);
                return Ok(Some(Found::Frame(frame)));
            }
            Err(ReadError::Corrupt { until, cause }) => (until, cause),
            Err(ReadError::Failed(error)) => return Err(error),
        };
        let description = format!("{}: {cause}", self.source.place(start));
        self.advance_to(until);
        self.chain = None;
        let end = match self.find_header().await? {
            true => self.at,
            false if start < self.extent.certain_end => self.extent.certain_end,
            // This is the unused space behind the log, or a write that a crash has interrupted.
            false => return Ok(None),
        };
        Ok(Some(Found::Corruption(Corruption { range: start..end, description })))
    }

    /// Skips the end of a segment that is too short for a header. Returns false at the end of the log.
    fn has_room_for_frame(&mut self) -> bool {
        let segment_end = self.extent.segment_end(self.at);
        if segment_end - self.at < HEADER_BYTES {
            self.advance_to(segment_end);
        }
        self.at + HEADER_BYTES <= self.extent.possible_end
    }

    fn advance_to(&mut self, at: u64) {
        self.buffer.advance((at - self.at).min(self.buffer.len() as u64) as usize);
        self.at = at;
    }

    /// Reads until the buffer has `len` bytes.
    async fn fill(&mut self, len: usize) -> Result<(), ReadError> {
        let mut pieces = Vec::new();
        let mut filled = self.buffer.len();
        while filled < len {
            let piece = self.source.read(self.at + filled as u64).await?;
            filled += piece.len();
            pieces.push(piece);
        }
        match &pieces[..] {
            [] => {}
            [piece] if self.buffer.is_empty() => self.buffer = piece.clone(),
            _ => self.buffer = [std::slice::from_ref(&self.buffer), &pieces].concat().concat().into(),
        }
        Ok(())
    }

    async fn read_frame(&mut self) -> Result<Frame, ReadError> {
        let at = self.at;
        let no_frame = |cause: &str| ReadError::Corrupt { until: at + 1, cause: cause.to_owned() };
        self.fill(FRAME_HEADER_BYTES).await?;
        let (header, checksum) = FrameHeader::decode(&self.buffer).map_err(|error| match error {
            FrameError::Magic([0, 0, 0, 0, 0]) => no_frame("there are zeros where an entry should begin"),
            FrameError::Kind(_) => no_frame("this release does not know the kind of the entry"),
            _ => no_frame("the header of an entry has changed since it was written"),
        })?;
        let end_max = self.extent.segment_end(at).min(self.extent.possible_end);
        let len_max = FRAME_PAYLOAD_BYTES_MAX + 2 * FRAME_HEADER_BYTES;
        if header.physical_offset != at || header.end() > end_max || header.frame_len() > len_max {
            return Err(no_frame("the entry here belongs to another position in the log"));
        }
        self.fill(header.frame_len()).await?;
        let corrupt = |cause| Err(ReadError::Corrupt { until: header.end(), cause });
        if decode_frame(&self.buffer).is_err() {
            return corrupt(format!(
                "the content of entry {} has changed since it was written",
                header.index
            ));
        }
        if self.chain.is_some_and(|chain| chain != header.chain) {
            return corrupt(format!(
                "entry {} does not continue the previous entry, so it belongs to another log",
                header.index
            ));
        }
        Ok(Frame { header, checksum, bytes: self.buffer.slice(..header.frame_len()) })
    }

    /// Moves to the next intact header that names its own position. Returns false if there is none.
    async fn find_header(&mut self) -> anyhow::Result<bool> {
        while self.has_room_for_frame() {
            match self.fill(FRAME_HEADER_BYTES).await {
                Ok(()) => {}
                Err(ReadError::Corrupt { until, .. }) => {
                    self.advance_to(until);
                    continue;
                }
                Err(ReadError::Failed(error)) => return Err(error),
            }
            let is_header = |position: &usize| {
                let decoded = FrameHeader::decode(&self.buffer[*position..]);
                decoded.is_ok_and(|(header, _)| header.physical_offset == self.at + *position as u64)
            };
            let found = memchr::memmem::find_iter(&self.buffer, &FRAME_MAGIC).find(is_header);
            // A header may begin in the last bytes of the buffer.
            self.advance_to(self.at + found.unwrap_or(self.buffer.len() - FRAME_HEADER_BYTES + 1) as u64);
            if found.is_some() {
                return Ok(self.has_room_for_frame());
            }
        }
        Ok(false)
    }
}
