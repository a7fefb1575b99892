//! Collects the entries of an index of children while its units are written.
//!
//! A removed child's name and queue id can come back, with offsets that begin at 0 again. So each entry says since
//! which segment the indexes list the same child, and it takes that over from the index before it. That is exact,
//! because a child with earlier messages already existed when the earlier index was written.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::format::{ChildDirectory, ChildEntry, ChildName, Extent, Piece, Run};

const CHILDREN_PER_PAGE: usize = 1024;
/// A unit has this number in place of a topic if its message had already expired or was deleted.
const NO_TOPIC: u32 = u32::MAX;

/// The entries of the newest index before a segment. The default stands for no index.
#[derive(Default)]
pub struct EarlierIndex {
    /// A physical offset after the start of its segment, and not after the start of the next one.
    pub(crate) after: u64,
    pub(crate) directory: ChildDirectory,
    /// The stored bytes of all its pages of entries, and their place in the object.
    pub(crate) stored: Bytes,
    pub(crate) stored_at: u64,
    /// The page that was read last.
    pub(crate) page: Option<(Extent, Bytes)>,
}

impl EarlierIndex {
    pub(crate) fn stored_bytes(&self, extent: Extent) -> &[u8] {
        let start = extent.at.wrapping_sub(self.stored_at) as usize;
        self.stored.get(start..).and_then(|rest| rest.get(..extent.stored_bytes as usize)).unwrap_or_default()
    }

    fn entry(&mut self, child: ChildName<'_>) -> Result<Option<ChildEntry>, String> {
        let Some(&Piece { extent, .. }) = self.directory.page_of(child.parent, child.queue_id) else {
            return Ok(None);
        };
        if self.page.as_ref().is_none_or(|(known, _)| *known != extent) {
            self.page = Some((extent, extent.unpack(self.stored_bytes(extent))?));
        }
        Ok(self.page.as_ref().and_then(|(_, page)| ChildEntry::find(page, child.queue_id, child.name_hash())))
    }
}

pub(crate) struct ChildTable {
    earlier: EarlierIndex,
    parents: Vec<(String, Vec<ChildEntry>)>,
    /// The number that each topic has in the units.
    topics: BTreeMap<String, u32>,
}

impl ChildTable {
    pub(crate) fn new(earlier: EarlierIndex) -> Self {
        Self { earlier, parents: Vec::new(), topics: BTreeMap::new() }
    }

    /// Adds the entry of a child whose messages in the segment at `start` begin with the empty run `run`.
    pub(crate) fn begin(
        &mut self,
        child: ChildName<'_>,
        run: Run,
        removed_end: u64,
        start: u64,
    ) -> Result<(), String> {
        let is_continued =
            |earlier: &ChildEntry| run.first_offset > 0 && earlier.run.end() <= run.first_offset;
        let entry = match self.earlier.entry(child)?.filter(is_continued) {
            Some(earlier) => ChildEntry { run, removed_end: removed_end.max(earlier.removed_end), ..earlier },
            None => ChildEntry {
                run,
                name_hash: child.name_hash(),
                since: if run.first_offset == 0 { start } else { self.earlier.after },
                removed_end,
                last_ms: 0,
            },
        };
        match self.parents.last_mut().filter(|(parent, _)| parent == child.parent) {
            Some((_, entries)) => {
                entries.pop_if(|last| last.run.queue_id == child.queue_id);
                entries.push(entry);
            }
            None => self.parents.push((child.parent.to_owned(), vec![entry])),
        }
        Ok(())
    }

    /// Counts the next message of the last child, and returns the number of its topic. Returns `None` if that child
    /// does not go on at this offset.
    pub(crate) fn add(&mut self, offset: u64, stored_ms: i64, topic: Option<&str>) -> Option<u32> {
        let entry = self.parents.last_mut()?.1.last_mut().filter(|entry| entry.run.end() == offset)?;
        entry.run.count += 1;
        entry.last_ms = stored_ms;
        let Some(topic) = topic else { return Some(NO_TOPIC) };
        if !self.topics.contains_key(topic) {
            self.topics.insert(topic.to_owned(), self.topics.len() as u32);
        }
        self.topics.get(topic).copied()
    }

    /// Passes the pages of entries to `write`, and returns their directory.
    pub(crate) fn finish(self, mut write: impl FnMut(&[u8]) -> Extent) -> ChildDirectory {
        let mut page_of = |entries: &[ChildEntry]| {
            let mut plain = Vec::new();
            entries.iter().for_each(|entry| entry.encode(&mut plain));
            let queue_id = |at: usize| entries[at].run.queue_id;
            Piece { extent: write(&plain), first: queue_id(0), last: queue_id(entries.len() - 1) }
        };
        let parents = self
            .parents
            .into_iter()
            .map(|(parent, entries)| (parent, entries.chunks(CHILDREN_PER_PAGE).map(&mut page_of).collect()));
        let mut topics = Vec::from_iter(self.topics);
        topics.sort_unstable_by_key(|(_, number)| *number);
        ChildDirectory {
            parents: parents.collect(),
            topics: topics.into_iter().map(|(name, _)| name).collect(),
        }
    }
}
