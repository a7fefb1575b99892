//! Reads the indexes of children. A child is then an [`ArchivedQueue`] whose records are in the objects of topics.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use crate::archive::Archive;
use crate::catalog::TopicEntry;
use crate::child_table::EarlierIndex;
use crate::format::ChildName;
use crate::objects::{Class, Object};
use crate::open_object::OpenObject;
use crate::queue::ArchivedQueue;
use crate::reading::{ReadError, note_failure};
use crate::topic::ArchivedTopic;

const ENTRIES_READ_TIME_MAX: Duration = Duration::from_secs(120);
/// The search for an earlier index passes over at most this many damaged ones, as a lost bucket leaves thousands.
const DAMAGED_INDEXES_MAX: usize = 8;

/// The archived messages of one child.
pub struct ArchivedChild<'a> {
    pub queue: ArchivedQueue<'a>,
    /// The offset after the last of them.
    pub end: u64,
    pub last_ms: i64,
}

impl Archive {
    /// Returns the first and the last index among the segments that begin in a range of physical offsets.
    pub fn child_indexes(&self, segments: Range<u64>) -> Option<[Object; 2]> {
        let list = self.catalog().objects();
        let indexes = list.within(Class::CHILDREN, segments);
        Some([*indexes.first()?, *indexes.last()?])
    }

    /// Returns the messages that a child has in these segments. The last of them has to be the one before the log,
    /// and the child must have had a message there or earlier. Its newest index then lists this very child.
    pub fn child<'a>(
        &'a self,
        child: ChildName<'a>,
        segments: Range<u64>,
    ) -> Result<Option<ArchivedChild<'a>>, ReadError> {
        if self.is_catching_up(segments.end) {
            return Err(ReadError::catching_up()).inspect_err(note_failure);
        }
        let list = self.catalog().objects();
        let Some(newest) = list.within(Class::CHILDREN, segments.clone()).last() else { return Ok(None) };
        let name_hash = child.name_hash();
        let entry = OpenObject::new(&self.cache, &list, newest)
            .and_then(|index| index.child(child.parent, child.queue_id, name_hash));
        let Some(entry) = entry.inspect_err(note_failure)? else { return Ok(None) };
        let since = entry.since.max(segments.start);
        let indexes = ArchivedTopic {
            cache: &self.cache,
            name: child.parent,
            entry: Arc::new(TopicEntry::of_child(since, child.queue_id, entry.removed_end)),
            list,
            end: segments.end,
            is_complete: true,
        };
        let queue = ArchivedQueue::of_child(indexes, child.queue_id, name_hash);
        Ok(Some(ArchivedChild { queue, end: entry.run.end(), last_ms: entry.last_ms }))
    }

    /// Returns true while this member's catalog is older than the start of its log.
    pub fn is_catching_up(&self, log_start: u64) -> bool {
        self.catalog().end() < log_start && self.catalog().is_in_use()
    }

    /// Returns the entries of the newest intact index before the segment at `start`. It reads past the cache.
    pub async fn earlier_index(&self, start: u64) -> Result<EarlierIndex, ReadError> {
        let list = self.catalog().objects();
        for index in list.within(Class::CHILDREN, 0..start).iter().rev().take(DAMAGED_INDEXES_MAX) {
            match self.read_entries(index).await {
                Err(ReadError::Damaged(_)) => {}
                other => return other,
            }
        }
        Ok(EarlierIndex::default())
    }

    async fn read_entries(&self, index: &Object) -> Result<EarlierIndex, ReadError> {
        let directory = self.read_directory(index).await?.children.unwrap_or_default();
        let pages: Vec<_> =
            directory.parents.iter().flat_map(|(_, pages)| pages).map(|page| page.extent).collect();
        let mut earlier = EarlierIndex { after: index.id.start + 1, directory, ..EarlierIndex::default() };
        if let Some(first) = pages.first() {
            earlier.stored_at = first.at;
            earlier.stored = self.read(index, first.at..index.directory.at, ENTRIES_READ_TIME_MAX).await?;
        }
        if pages.iter().all(|page| page.matches(earlier.stored_bytes(*page))) {
            Ok(earlier)
        } else {
            Err(ReadError::Damaged(
                "an index of lite topics and light queues has a wrong checksum".to_owned(),
            ))
        }
    }
}
