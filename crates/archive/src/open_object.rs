//! Reads one object through the cache.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use crate::cache::{Cache, Content, Kind, PieceName};
use crate::format::{ArchivedUnit, ChildEntry, Directory, Piece, UNIT_BYTES, pieces_of};
use crate::objects::{Object, ObjectId, ObjectList};
use crate::reading::{ReadError, read_all};

fn contradiction(list: &ObjectList, id: ObjectId) -> ReadError {
    ReadError::Damaged(format!("the archived object {} contradicts its own index", list.key(id)))
}

pub(crate) struct OpenObject<'a> {
    cache: &'a Arc<Cache>,
    list: &'a ObjectList,
    id: ObjectId,
    pub(crate) directory: Arc<Directory>,
}

impl<'a> OpenObject<'a> {
    pub(crate) fn new(
        cache: &'a Arc<Cache>,
        list: &'a ObjectList,
        object: &Object,
    ) -> Result<Self, ReadError> {
        let id = object.id;
        match cache.get(list, PieceName { object: id, kind: Kind::Directory, extent: object.directory })? {
            Content::Directory(directory) => Ok(Self { cache, list, id, directory }),
            Content::Bytes(_) => Err(contradiction(list, id)),
        }
    }

    fn expected<T>(&self, found: Option<T>) -> Result<T, ReadError> {
        found.ok_or_else(|| contradiction(self.list, self.id))
    }

    fn piece(&self, kind: Kind, piece: &Piece) -> Result<Bytes, ReadError> {
        match self.cache.get(self.list, PieceName { object: self.id, kind, extent: piece.extent })? {
            Content::Bytes(bytes) => Ok(bytes),
            Content::Directory(_) => self.expected(None),
        }
    }

    /// Returns the first units of a range that is not empty, as many as one page has.
    pub(crate) fn units(&self, numbers: Range<u32>, max: usize) -> Result<Vec<ArchivedUnit>, ReadError> {
        let piece = self.expected(pieces_of(&self.directory.units, numbers.clone()).next())?;
        let page = self.piece(Kind::Page, piece)?;
        let units = page.as_chunks::<UNIT_BYTES>().0.get(numbers.start.wrapping_sub(piece.first) as usize..);
        let units = self.expected(units.filter(|units| !units.is_empty()))?.iter().zip(numbers).take(max);
        Ok(units.map(|(bytes, number)| ArchivedUnit::decode(bytes, self.id.start, number)).collect())
    }

    pub(crate) fn unit(&self, number: u32) -> Result<ArchivedUnit, ReadError> {
        self.expected(self.units(number..number.saturating_add(1), 1)?.pop())
    }

    /// Returns the entry of a child, if this is an index that lists it.
    pub(crate) fn child(
        &self,
        parent: &str,
        queue_id: u32,
        name_hash: u32,
    ) -> Result<Option<ChildEntry>, ReadError> {
        let piece = self.directory.children.as_ref().and_then(|children| children.page_of(parent, queue_id));
        let page = piece.map(|piece| self.piece(Kind::Page, piece)).transpose()?;
        Ok(page.and_then(|page| ChildEntry::find(&page, queue_id, name_hash)))
    }

    /// Returns the number of the message at a position in the segment, if the object has it.
    pub(crate) fn number_at(&self, position: u32) -> Result<Option<u32>, ReadError> {
        Ok(self.look_up(&self.directory.positions, position, usize::MAX)?.pop())
    }

    /// Returns a slice of the message's block.
    pub(crate) fn record(&self, unit: &ArchivedUnit) -> Result<Bytes, ReadError> {
        let piece = self.expected(pieces_of(&self.directory.blocks, unit.number..unit.number + 1).next())?;
        let block = self.piece(Kind::Block, piece)?;
        let range = unit.in_block as usize..unit.in_block as usize + unit.size as usize;
        self.expected((range.end <= block.len()).then(|| block.slice(range)))
    }

    /// Returns up to `max` numbers that an index has for a value, the last first.
    pub(crate) fn look_up(&self, index: &[Piece], value: u32, max: usize) -> Result<Vec<u32>, ReadError> {
        let pieces = index.iter().rev().filter(|piece| (piece.first..=piece.last).contains(&value));
        let mut numbers = Vec::new();
        for page in read_all(pieces.take(max).map(|piece| self.piece(Kind::Page, piece)))? {
            let entries = page.as_chunks::<8>().0;
            let value_of = |entry: &[u8; 8]| (u64::from_le_bytes(*entry) >> 32) as u32;
            let end = entries.partition_point(|entry| value_of(entry) <= value);
            let equal = entries[..end].iter().rev().take_while(|entry| value_of(entry) == value);
            numbers.extend(equal.take(max - numbers.len()).map(|entry| u64::from_le_bytes(*entry) as u32));
        }
        numbers.dedup();
        Ok(numbers)
    }

    /// Loads the first `max` blocks of these messages with their units. Returns the number of blocks, or
    /// `None` if the cache has no room.
    pub(crate) fn load_ahead(&self, mut numbers: Range<u32>, max: usize) -> Option<usize> {
        let load = |kind: Kind, piece: &Piece| {
            self.cache.load_ahead(self.list, PieceName { object: self.id, kind, extent: piece.extent })
        };
        let mut count = 0;
        for block in pieces_of(&self.directory.blocks, numbers.clone()).take(max) {
            let in_block = numbers.start..numbers.end.min(block.last + 1);
            numbers.start = in_block.end;
            let has_units = pieces_of(&self.directory.units, in_block).all(|page| load(Kind::Page, page));
            count += (has_units && load(Kind::Block, block)).then_some(1)?;
        }
        Some(count)
    }
}
