//! Verifies the checksums of older parts of the log when they are read; see [`crate::log::integrity`].

use crate::error::StoreError;
use crate::log::commit_log::CommitLog;
use crate::log::frame::{FRAME_HEADER_BYTES, FRAME_PAYLOAD_BYTES_MAX, FrameHeader, MAGIC, decode_frame};
use crate::log::frame_reader::{FrameReader, frame_of, header_at};
use crate::log::segment::Segment;

impl CommitLog {
    /// Verifies the checksum of the frame that contains the `len` bytes at `physical_offset`, unless they were verified recently.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] if the frame is corrupt. The segment is then verified in the background.
    pub(crate) fn verify(
        &self,
        segment: &Segment,
        physical_offset: u64,
        len: usize,
    ) -> Result<(), StoreError> {
        let end = physical_offset + len as u64;
        if self.integrity.is_verified(segment.base, physical_offset, end) {
            return Ok(());
        }
        if self.verify_blocks(segment, physical_offset, end) {
            return Ok(());
        }
        match find_intact_frame_at(segment, physical_offset) {
            Ok(Some(header)) if header.end() >= end => Ok(()),
            other => {
                self.integrity.report_suspect(segment.base);
                other?;
                Err(segment.corruption_error(physical_offset, "the message is in a corrupt frame".into()))
            }
        }
    }

    /// Verifies all frames in the blocks that overlap `start..end`, because a reader usually reads those frames next. Returns
    /// whether all are intact.
    fn verify_blocks(&self, segment: &Segment, start: u64, end: u64) -> bool {
        let block = self.integrity.block_bytes();
        let start = start / block * block;
        let end = end.next_multiple_of(block).min(self.end());
        // The first frame may begin before the block.
        let Ok(Some(first)) = find_intact_frame_at(segment, start) else { return false };
        let (mut at, mut reader) = (first.end(), FrameReader::until(end));
        while at + (FRAME_HEADER_BYTES as u64) <= end {
            match reader.read_frame(segment, at).map(decode_frame) {
                Ok(Ok((header, ..))) if header.physical_offset == at => at = header.end(),
                _ => return false,
            }
        }
        self.integrity.add_verified(start, end);
        true
    }

    /// Verifies the payload of a frame, unless it is known to be intact.
    pub(crate) fn verify_frame(&self, segment: &Segment, header: &FrameHeader) -> Result<(), StoreError> {
        let (start, end) = (header.physical_offset, header.end());
        if self.integrity.is_verified(segment.base, start, end) {
            return Ok(());
        }
        decode_frame(&frame_of(segment, header)?)
            .map_err(|e| segment.corruption_error(start, e.to_string()))?;
        Ok(())
    }
}

/// Searches backwards from `physical_offset` for the frame that contains it, and returns its header if the frame is intact.
pub(crate) fn find_intact_frame_at(
    segment: &Segment,
    physical_offset: u64,
) -> Result<Option<FrameHeader>, StoreError> {
    /// The first chunk is small, because most frames are short.
    const FIRST_CHUNK_BYTES: u64 = 4 * 1024;
    const CHUNK_BYTES_MAX: u64 = 64 * 1024;
    let file = &segment.file;
    let highest = (physical_offset - segment.base + 1).min(file.len());
    let lowest = highest.saturating_sub((FRAME_HEADER_BYTES + FRAME_PAYLOAD_BYTES_MAX) as u64);
    let (mut end, mut step, mut chunk) = (highest, FIRST_CHUNK_BYTES, Vec::new());
    while end > lowest {
        let start = end.saturating_sub(step).max(lowest);
        // Read slightly past the chunk's end, so that a magic number that straddles it is found.
        let until = (end + MAGIC.len() as u64 - 1).min(file.len());
        chunk.resize((until - start) as usize, 0);
        file.read_at(start, &mut chunk).map_err(StoreError::io_at("read", file.path(), start))?;
        let first_bytes = memchr::memrchr_iter(MAGIC[0], &chunk);
        let mut candidates = first_bytes.filter(|at| chunk[*at..].starts_with(&MAGIC));
        // A payload may contain bytes that look like a frame. Such a false match ends before the byte being looked for, or has a
        // wrong checksum.
        let header = candidates.find_map(|at| {
            let header = header_at(segment, segment.base + start + at as u64).transpose()?;
            match header {
                Ok(header) if header.end() <= physical_offset => None,
                other => Some(other),
            }
        });
        if let Some(header) = header {
            let header = header?;
            let is_intact = decode_frame(&frame_of(segment, &header)?).is_ok();
            return Ok(is_intact.then_some(header));
        }
        (end, step) = (start, (step * 4).min(CHUNK_BYTES_MAX));
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use std::io;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use raftmq_world::{DiskFile, FileLayer};

    use super::*;
    use crate::log::recovery::tests::log_of_blanks;
    use crate::log::watermarks::Watermarks;

    #[derive(Debug)]
    struct CountingFile(Arc<dyn DiskFile>, Arc<AtomicUsize>);

    impl FileLayer for CountingFile {
        fn below(&self) -> &dyn DiskFile {
            &*self.0
        }
        fn read_at(&self, position: u64, bytes: &mut [u8]) -> io::Result<()> {
            self.1.fetch_add(bytes.len(), Ordering::Relaxed);
            self.0.read_at(position, bytes)
        }
    }

    #[test]
    fn frame_is_found_from_each_of_its_bytes() {
        let dir = tempfile::tempdir().unwrap();
        let log = log_of_blanks(dir.path(), Watermarks::default(), 5, 300);
        let segment = log.segments.segment_at(0).unwrap();
        for index in [0, 200] {
            let header = log.frame(index).unwrap().unwrap().header;
            for at in header.physical_offset..header.end() {
                assert_eq!(
                    find_intact_frame_at(&segment, at).unwrap().map(|found| found.index),
                    Some(index),
                    "{at}"
                );
            }
        }
    }

    #[test]
    fn short_frame_is_found_with_few_bytes_read() {
        let dir = tempfile::tempdir().unwrap();
        let log = log_of_blanks(dir.path(), Watermarks::default(), 5, 300);
        let header = log.frame(200).unwrap().unwrap().header;
        let (segment, read) = (log.segments.segment_at(0).unwrap(), Arc::new(AtomicUsize::new(0)));
        let file = Arc::new(CountingFile(segment.file.clone(), read.clone()));
        let segment = Segment { file, base: segment.base, is_recycled: false };
        assert_eq!(frame_of(&segment, &header).unwrap().len(), header.frame_len());
        assert_eq!(read.swap(0, Ordering::Relaxed), header.frame_len());
        let found = find_intact_frame_at(&segment, header.physical_offset + 10).unwrap();
        assert_eq!(found.map(|found| found.index), Some(200));
        assert!(read.load(Ordering::Relaxed) < 5000, "{read:?}");
    }
}
