//! [`ReaderList`]: the readers that a broker group reports to the others. The list has shards, so that a change costs only its
//! shard, and an interrupted transfer can go on.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use raftmq_world::hash::hash_of;
use serde::{Deserialize, Serialize};

/// A page ends with the shard that takes it to this number of readers.
const PAGE_READERS: usize = 5_000;
const PAUSE_PER_READER: Duration = Duration::from_micros(20);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Deserialize, Serialize)]
pub(crate) enum ReaderStatus {
    Begun,
    /// A running broadcasting consumer. Java 4 forgets its offsets on a broker group that is missing from the route.
    Broadcasting,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize)]
struct Shard {
    digest: u64,
    readers: Vec<(String, ReaderStatus)>,
}

/// The digest of each shard of a list.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Deserialize, Serialize)]
pub struct ReaderDigests(Vec<(u8, u64)>);

/// Some of the shards in which two lists differ.
#[derive(Debug, Default, Deserialize, Serialize)]
pub struct ReaderPage {
    shards: Vec<(u8, Shard)>,
    pub has_more: bool,
}

/// A clone is cheap.
#[derive(Clone, Debug, Default)]
pub struct ReaderList(BTreeMap<u8, Arc<Shard>>);

impl ReaderList {
    pub(crate) fn add(&mut self, name: String, status: ReaderStatus) {
        let hash = hash_of((&name, status));
        let shard = Arc::make_mut(self.0.entry(hash as u8).or_default());
        shard.digest = shard.digest.wrapping_add(hash);
        shard.readers.push((name, status));
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &(String, ReaderStatus)> {
        self.0.values().flat_map(|shard| &shard.readers)
    }

    /// Returns the time to leave between two passes over the list, so that a long one takes no larger share of the processor.
    pub fn pause(&self) -> Duration {
        PAUSE_PER_READER * self.0.values().map(|shard| shard.readers.len() as u32).sum()
    }

    pub fn digests(&self) -> ReaderDigests {
        ReaderDigests(self.0.iter().map(|(number, shard)| (*number, shard.digest)).collect())
    }

    pub(crate) fn page_for(&self, other: &ReaderDigests) -> ReaderPage {
        let known = BTreeMap::from_iter(other.0.iter().copied());
        let emptied = known.keys().filter(|number| !self.0.contains_key(number));
        let mut shards: Vec<_> = emptied.map(|number| (*number, Shard::default())).collect();
        let mut changed = self.0.iter().filter(|(number, shard)| known.get(number) != Some(&shard.digest));
        let mut readers = 0;
        while readers < PAGE_READERS
            && let Some((number, shard)) = changed.next()
        {
            readers += shard.readers.len();
            shards.push((*number, Shard::clone(shard)));
        }
        ReaderPage { shards, has_more: changed.next().is_some() }
    }

    pub fn merge(&mut self, page: ReaderPage) {
        self.0.extend(page.shards.into_iter().map(|(number, shard)| (number, Arc::new(shard))));
        self.0.retain(|_, shard| !shard.readers.is_empty());
    }
}

/// A broker group's own readers, as they were last listed.
#[derive(Default)]
pub(crate) struct ListedReaders {
    pub(crate) list: ReaderList,
    /// A hash of the state from which the list was made.
    pub(crate) source: u64,
    pub(crate) listed_ms: i64,
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the number of pages.
    fn transfer(readers: usize, copy: &mut ReaderList) -> usize {
        let mut list = ReaderList::default();
        (0..readers).for_each(|number| list.add(number.to_string(), ReaderStatus::Begun));
        let mut pages = 0;
        while copy.digests() != list.digests() {
            let page = list.page_for(&copy.digests());
            let has_more = page.has_more;
            copy.merge(page);
            assert_eq!(has_more, copy.digests() != list.digests());
            pages += 1;
        }
        assert_eq!(copy.iter().count(), readers);
        pages
    }

    #[test]
    fn only_changed_shards_are_transferred() {
        let mut copy = ReaderList::default();
        assert_eq!([20_000, 20_001, 20_001, 3].map(|readers| transfer(readers, &mut copy)), [4, 1, 0, 1]);
    }
}
