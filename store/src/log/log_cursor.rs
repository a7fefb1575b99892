//! Reading entries in order and by index.
//!
//! A *command* is a change of the replicated state that is stored in the log.

use crate::error::StoreError;
use crate::log::commit_log::CommitLog;
use crate::log::frame::{FRAME_HEADER_BYTES, FrameHeader, FrameKind};
use crate::log::frame_index::{EntryPosition, SPARSE_INTERVAL_BYTES};
use crate::log::segment::LogSlice;
use crate::log::watermarks::{EntryId, Tail};

/// An entry as it is stored in the log.
#[derive(Clone, Debug)]
pub struct LogFrame {
    pub header: FrameHeader,
    /// The bytes of the whole frame.
    pub bytes: LogSlice,
}

impl LogFrame {
    pub fn id(&self) -> EntryId {
        EntryId { term: self.header.term, index: self.header.index }
    }

    fn verify(&self, log: &CommitLog) -> Result<(), StoreError> {
        log.verify_frame(self.bytes.segment(), &self.header)
    }

    /// The payload, including any command that precedes the messages.
    pub fn payload(&self) -> &[u8] {
        &self.bytes.as_ref()[FRAME_HEADER_BYTES..]
    }

    /// The entry's command: the whole payload of a command frame, or the part before the records of a messages frame. Empty if
    /// there is none.
    pub fn command(&self) -> &[u8] {
        self.header.split_payload(self.payload()).0
    }

    /// The message records, without the command before them. Only for frames of messages.
    pub fn records(&self) -> &[u8] {
        &self.bytes.as_ref()[self.header.records_at()..]
    }
}

/// Reads the entries of a log in order. It verifies that each frame continues the previous one: the checksum chain is unbroken,
/// the index rises by one, and the term does not decrease.
///
/// While uncommitted entries are read, the log may be truncated. The cursor may then find no valid frame, which counts as the end
/// of the log and not as corruption.
#[derive(Debug)]
pub struct LogCursor<'a> {
    log: &'a CommitLog,
    at: u64,
    /// The number of truncations when the cursor was created.
    truncations: u64,
    /// The header checksum of the previous frame, if one was read.
    chain: Option<u32>,
    /// The previous entry, if one was read.
    last: Option<EntryId>,
}

impl<'a> LogCursor<'a> {
    pub(crate) fn new(log: &'a CommitLog, at: u64) -> Self {
        Self { log, at, truncations: log.truncations(), chain: None, last: None }
    }

    /// Returns the next entry, or `None` at the log's end. Verifies the header, and the payload too if it was not verified
    /// recently.
    #[allow(clippy::should_implement_trait)]
    pub fn next(&mut self) -> Result<Option<LogFrame>, StoreError> {
        let read = self.read().and_then(|frame| {
            frame.as_ref().map_or(Ok(()), |frame| frame.verify(self.log))?;
            Ok(frame)
        });
        self.unless_truncated(read)
    }

    /// Returns the next entry, and verifies only its header.
    fn next_unverified(&mut self) -> Result<Option<LogFrame>, StoreError> {
        let read = self.read();
        self.unless_truncated(read)
    }

    /// Turns an error into the end of the log (`None`) if the log has been truncated since this cursor was created.
    fn unless_truncated<T>(&self, read: Result<Option<T>, StoreError>) -> Result<Option<T>, StoreError> {
        match read {
            Err(_) if self.log.truncations() != self.truncations => Ok(None),
            other => other,
        }
    }

    /// Reads the next entry's frame, skipping fillers. Returns `None` at the end of the log.
    fn read(&mut self) -> Result<Option<LogFrame>, StoreError> {
        loop {
            let segment_end = self.log.segments.end_of(self.at);
            if segment_end - self.at < FRAME_HEADER_BYTES as u64 {
                self.at = segment_end;
            }
            let Some((frame, checksum)) = frame_at(self.log, self.at)? else { return Ok(None) };
            self.check_continues_log(&frame)?;
            (self.at, self.chain) = (frame.header.end(), Some(checksum));
            if frame.header.kind != FrameKind::Filler {
                self.last = Some(frame.id());
                return Ok(Some(frame));
            }
        }
    }

    fn check_continues_log(&self, frame: &LogFrame) -> Result<(), StoreError> {
        let (header, id) = (&frame.header, frame.id());
        let chained = self.chain.is_none_or(|chain| chain == header.chain);
        let follows = header.kind == FrameKind::Filler
            || self.last.is_none_or(|last| last.index + 1 == id.index && last.term <= id.term);
        if chained && follows {
            return Ok(());
        }
        let what =
            format!("entry {id:?} does not follow entry {:?} with checksum {:08x?}", self.last, self.chain);
        Err(self.log.segments.segment_at(self.at)?.corruption_error(self.at, what))
    }

    /// Returns the [`Tail`] of a log that ends with `frame`, which must be the entry that this cursor returned last.
    pub(crate) fn tail(&self, frame: &LogFrame) -> Tail {
        let chain = self.chain.unwrap_or_default();
        Tail { last: Some(frame.id()), at: frame.header.physical_offset, chain, end: self.at }
    }

    /// Physical offset just past the entry returned last.
    pub fn position(&self) -> u64 {
        self.at
    }
}

/// Returns the frame at `physical_offset` and its header checksum, or `None` at the log's end.
fn frame_at(log: &CommitLog, physical_offset: u64) -> Result<Option<(LogFrame, u32)>, StoreError> {
    if physical_offset >= log.end() {
        return Ok(None);
    }
    let segment = log.segments.segment_at(physical_offset)?;
    let bytes = &segment.file.bytes()[(physical_offset - segment.base) as usize..];
    let (header, checksum) =
        FrameHeader::decode(bytes).map_err(|e| segment.corruption_error(physical_offset, e.to_string()))?;
    if header.physical_offset != physical_offset || header.frame_len() > bytes.len() {
        let (len, claimed_offset) = (header.frame_len(), header.physical_offset);
        return Err(segment.corruption_error(
            physical_offset,
            format!(
                "a frame of {len} bytes does not fit here: its header has physical offset {claimed_offset}"
            ),
        ));
    }
    let bytes = LogSlice::new(segment, physical_offset, header.frame_len());
    Ok(bytes.map(|bytes| (LogFrame { header, bytes }, checksum)))
}

impl CommitLog {
    /// Returns the index of the first entry that has not been removed, if there is one.
    pub fn first_index(&self) -> Option<u64> {
        self.frames.read().first_index()
    }

    /// Returns the entry with this index, or `None` if it is not in the log.
    pub fn frame(&self, index: u64) -> Result<Option<LogFrame>, StoreError> {
        Ok(self.find(index)?.map(|(frame, _)| frame))
    }

    /// Returns term and index of the entry with this index. Verifies only its header.
    pub fn id_of(&self, index: u64) -> Result<Option<EntryId>, StoreError> {
        Ok(self.look_up(index)?.map(|(frame, _)| frame.id()))
    }

    /// Returns the last entry of each term between `first` and `last`, both of which are in the log.
    pub fn last_entries_of_terms(&self, first: EntryId, last: EntryId) -> Result<Vec<EntryId>, StoreError> {
        let terms = self.frames.read().terms().map(<[_]>::to_vec);
        let terms = match terms {
            Some(terms) => terms,
            None => {
                let terms = self.find_terms(first, last)?;
                self.frames.write().set_terms(terms.clone());
                terms
            }
        };
        let ends = terms.windows(2).map(|pair| EntryId { term: pair[0].term, index: pair[1].index - 1 });
        let ends = ends.filter(|end| (first.index..last.index).contains(&end.index));
        Ok(ends.chain([last]).collect())
    }

    /// Finds the first entry of each term by binary search. `first` and `last` are the log's first and last entries.
    fn find_terms(&self, mut first: EntryId, last: EntryId) -> Result<Vec<EntryId>, StoreError> {
        let mut terms = vec![first];
        while first.term != last.term {
            // Loop invariant: `of_term` is an entry of `first`'s term, and `end` is an entry of a later term.
            let (mut of_term, mut end) = (first, last);
            while of_term.index + 1 < end.index {
                let middle = of_term.index + (end.index - of_term.index) / 2;
                let missing = || StoreError::Illegal(format!("entry {middle} is not in the log"));
                let middle = self.id_of(middle)?.ok_or_else(missing)?;
                *if middle.term == first.term { &mut of_term } else { &mut end } = middle;
            }
            terms.push(end);
            first = end;
        }
        Ok(terms)
    }

    /// Returns a cursor that starts at the frame at `physical_offset`. It skips fillers (padding at the end of a segment).
    pub fn cursor_at(&self, physical_offset: u64) -> LogCursor<'_> {
        LogCursor::new(self, physical_offset)
    }

    /// Returns a cursor that starts at the entry with this index, or `None` if the entry is not in the log. Unlike looking up the
    /// entry's offset and then calling [`Self::cursor_at`], this cannot miss a truncation between those two steps.
    pub fn cursor_from(&self, index: u64) -> Result<Option<LogCursor<'_>>, StoreError> {
        let found = self.find(index)?;
        Ok(found.map(|(frame, cursor)| LogCursor {
            at: frame.header.physical_offset,
            chain: None,
            last: None,
            ..cursor
        }))
    }

    /// Returns the verified entry with this index, and a cursor positioned just after it.
    fn find(&self, index: u64) -> Result<Option<(LogFrame, LogCursor<'_>)>, StoreError> {
        let Some((frame, cursor)) = self.look_up(index)? else { return Ok(None) };
        let checked = frame.verify(self).map(Some);
        Ok(cursor.unless_truncated(checked)?.map(|()| (frame, cursor)))
    }

    /// Does the same as [`find`](Self::find), but verifies only the header.
    fn look_up(&self, index: u64) -> Result<Option<(LogFrame, LogCursor<'_>)>, StoreError> {
        // The cursor is created before the look-up, so that it notices a truncation in between.
        let mut cursor = LogCursor::new(self, 0);
        let Some(from) = self.frames.read().find(index) else { return Ok(None) };
        cursor.at = from.physical_offset;
        let mut last_hint = from;
        while let Some(frame) = cursor.next_unverified()? {
            let here =
                EntryPosition { index: frame.header.index, physical_offset: frame.header.physical_offset };
            if here.index >= index {
                return Ok((here.index == index).then_some((frame, cursor)));
            }
            if here.physical_offset >= last_hint.physical_offset + SPARSE_INTERVAL_BYTES {
                let mut frames = self.frames.write();
                if self.truncations() == cursor.truncations {
                    frames.insert_sparse(here);
                }
                last_hint = here;
            }
        }
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::commit_log::NewEntry;
    use crate::log::recovery::tests::log_of_blanks;
    use crate::log::watermarks::Watermarks;

    #[test]
    fn ends_of_terms_are_cached_or_searched() {
        let dir = tempfile::tempdir().unwrap();
        let log = log_of_blanks(dir.path(), Watermarks::default(), 2, 5);
        for (index, term) in [(5, 2), (6, 4), (7, 5), (8, 5), (9, 5)] {
            let (id, kind) = (EntryId { term, index }, FrameKind::Blank);
            let entry = NewEntry {
                id,
                kind,
                leader: 1,
                command: &[],
                pieces: &mut [],
                now_ms: 0,
                is_from_client: true,
            };
            log.append(entry, &mut Vec::new()).unwrap();
        }
        let id = |term, index| EntryId { term, index };
        let ends = || log.last_entries_of_terms(id(2, 0), id(5, 9)).unwrap();
        let (cached, found) = (ends(), log.find_terms(id(2, 0), id(5, 9)).unwrap());
        assert_eq!(cached, [id(2, 5), id(4, 6), id(5, 9)]);
        assert_eq!(found, log.frames.read().terms().unwrap());
        assert_eq!(log.last_entries_of_terms(id(2, 3), id(4, 6)).unwrap(), [id(2, 5), id(4, 6)]);
        assert_eq!(log.last_entries_of_terms(id(5, 7), id(5, 9)).unwrap(), [id(5, 9)]);
    }

    #[test]
    fn frame_that_does_not_continue_previous_one_is_corrupt() {
        let dir = tempfile::tempdir().unwrap();
        let log = log_of_blanks(dir.path(), Watermarks::default(), 5, 3);
        let second = log.frame(1).unwrap().unwrap().header;
        let read = |header: FrameHeader| {
            let segment = log.segments.segment_at(second.physical_offset).unwrap();
            segment.file.write_at(second.physical_offset, &header.encode().0).unwrap();
            let mut cursor = log.cursor_at(0);
            (cursor.next().unwrap().unwrap(), cursor.next()).1
        };
        assert!(read(second).unwrap().is_some());
        for wrong in [
            FrameHeader { index: 2, ..second },
            FrameHeader { term: 4, ..second },
            FrameHeader { chain: 0, ..second },
        ] {
            assert!(matches!(read(wrong), Err(StoreError::Corrupt { .. })), "{wrong:?}");
        }
    }
}
