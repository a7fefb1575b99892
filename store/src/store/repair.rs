//! Reports lost and corrupt entries, replaces them, and reads frames for other members and for backups.

use bytes::Bytes;

use super::{Store, TRUNCATE_MARKER_FILE};
use crate::error::StoreError;
use crate::log::frame::{FRAME_HEADER_BYTES, decode_frame};
use crate::log::frame_reader::FrameReader;
use crate::log::integrity::{CorruptFrame, ReplacementFrames};
use crate::log::lost_watermarks::UNBOUNDED_LOSS;
use crate::log::watermarks::EntryId;
use crate::worker::Callback;

impl Store {
    /// Returns the last entry that this member may have acknowledged and then lost. After a power loss or disk error, an intact
    /// frame can follow a corrupt one, and recovery truncates the log at the corrupt one. `None` when the log has reached that
    /// entry again, or an entry of a later term.
    pub fn possible_loss(&self) -> Option<EntryId> {
        self.flusher.possible_loss()
    }

    /// True if the watermarks are lost, so that this member may have acknowledged any number of entries past its log's end.
    pub fn has_lost_watermarks(&self) -> bool {
        self.possible_loss() == Some(UNBOUNDED_LOSS)
    }

    /// Resets [`possible_loss`](Self::possible_loss). Called when the group no longer relies on this member's past
    /// acknowledgements.
    pub fn clear_possible_loss(&self) {
        self.flusher.clear_possible_loss();
    }

    /// True if an error is caused by corrupt committed entries that are being replaced with another member's. The caller can then
    /// try again later.
    pub fn is_being_repaired(&self, error: &StoreError) -> bool {
        self.reput.is_being_repaired(error)
    }

    /// Sets the listener that is called, on any thread, whenever a corrupt frame is found in the log. It has to fetch the frames
    /// from other members and pass them to [`repair`](Self::repair).
    pub fn set_corruption_listener(&self, listener: Box<dyn Fn() + Send + Sync>) {
        self.log.integrity.set_corruption_listener(listener);
    }

    /// Makes the next startup truncate the log before the first corrupt entry that is not known to be committed. Called when no
    /// other member has that entry.
    ///
    /// # Errors
    /// The disk refused the write.
    pub fn schedule_uncommitted_truncation(&self) -> Result<(), StoreError> {
        self.write_file(TRUNCATE_MARKER_FILE, b"")
    }

    /// Reads up to `len_max` committed bytes of one segment without verifying them; `None` if there are none at this physical
    /// offset. May block on disk I/O.
    pub fn committed_bytes(&self, physical_offset: u64, len_max: u64) -> Result<Option<Vec<u8>>, StoreError> {
        let Ok(segment) = self.log.segments.segment_at(physical_offset) else { return Ok(None) };
        let left = segment.end().min(self.committed_end()).saturating_sub(physical_offset);
        if left == 0 {
            return Ok(None);
        }
        let (position, mut bytes) = (physical_offset - segment.base, vec![0; left.min(len_max) as usize]);
        segment.file.read_at(position, &mut bytes).map_err(StoreError::io_at(
            "read",
            segment.file.path(),
            position,
        ))?;
        Ok(Some(bytes))
    }

    /// The corrupt frames that are known so far.
    pub fn corrupt_frames(&self) -> Vec<CorruptFrame> {
        self.log.integrity.corrupt_frames()
    }

    /// The number of frames that were repaired since startup.
    pub fn repaired_count(&self) -> u64 {
        self.log.integrity.repaired_count()
    }

    /// Replaces a [corrupt frame](CorruptFrame) durably. `frames` are another member's consecutive frames from `physical_offset`
    /// on; only those that cover corrupt bytes are written. If they are not known to be committed (`are_committed` is false),
    /// they must cover the whole corrupt range, and the next frame in this log must continue their checksum chain. That proves
    /// that they equal the frames that were lost.
    ///
    /// # Errors
    /// Errors are passed to `callback`: the frames do not match this log, or the write failed.
    pub fn repair(&self, physical_offset: u64, frames: Bytes, are_committed: bool, callback: Callback) {
        self.log.integrity.add_replacement(ReplacementFrames {
            physical_offset,
            frames,
            are_committed,
            callback,
        });
    }

    /// Returns consecutive committed frames from `physical_offset` on: at least one, and not much more than `bytes_max` bytes.
    /// Empty if no frame begins there, or if the frame is corrupt here too. May block on disk I/O.
    pub fn committed_frames(&self, physical_offset: u64, bytes_max: usize) -> Vec<u8> {
        self.frames_below(self.reput.known_committed_end(), physical_offset, bytes_max)
    }

    /// Like [`committed_frames`](Self::committed_frames), but also returns frames that are not committed. The requester has to
    /// check that they are the same frames that it has lost.
    pub fn frames(&self, physical_offset: u64, bytes_max: usize) -> Vec<u8> {
        self.frames_below(self.log.end(), physical_offset, bytes_max)
    }

    /// Like [`committed_frames`](Self::committed_frames), for the frames below the physical offset `end`.
    fn frames_below(&self, end: u64, physical_offset: u64, bytes_max: usize) -> Vec<u8> {
        let (mut at, mut frames, mut reader) = (physical_offset, Vec::new(), FrameReader::default());
        let Ok(segment) = self.log.segments.segment_at(physical_offset) else { return frames };
        let end = segment.end().min(end);
        while at + FRAME_HEADER_BYTES as u64 <= end && frames.len() < bytes_max {
            let read = reader.read_frame(&segment, at).map(decode_frame);
            let Ok(Ok((header, ..))) = read else { break };
            let Ok(frame) = reader.read_frame(&segment, at) else { break };
            if header.physical_offset != at || header.end() > end {
                break;
            }
            frames.extend_from_slice(&frame[..header.frame_len()]);
            at = header.end();
        }
        frames
    }
}
