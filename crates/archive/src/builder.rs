//! Writes an object in one pass. Its memory does not grow with the number of messages, only with that of children.

use bytes::Bytes;
use lz4::block::{CompressionMode, compress_bound, compress_to_buffer};
use raftmq_message::RecordView;
use raftmq_message::properties::{get_each, names, split_keys};

use crate::bucket::PART_BYTES;
use crate::child_table::{ChildTable, EarlierIndex};
use crate::format::{
    ArchivedUnit, ChildName, Directory, Extent, Piece, Run, UNIT_BYTES, key_hash, topic_hash,
};
use crate::objects::{Object, ObjectId};

/// Only a block with a single message is larger.
pub const BLOCK_BYTES: usize = 1 << 20;
/// This saves a sixth of the time for JSON, whose objects grow by 7 %. Faster modes cost much more space.
const COMPRESSION: CompressionMode = CompressionMode::FAST(8);
const UNITS_PER_PAGE: usize = 2048;
const ENTRIES_PER_PAGE: usize = 4096;
/// An index sorts this many entries at a time. A search reads one page for each such batch.
const SORTED_ENTRIES_MAX: usize = 2 << 20;

/// The finished pieces.
#[derive(Default)]
struct Output {
    untaken: Vec<u8>,
    len: u64,
    scratch: Vec<u8>,
}

impl Output {
    fn add(&mut self, plain: &[u8]) -> Extent {
        let needed = compress_bound(plain.len()).expect("a piece is far below 2 GB");
        self.scratch.resize(needed.max(self.scratch.len()), 0);
        let len = compress_to_buffer(plain, Some(COMPRESSION), false, &mut self.scratch)
            .expect("the worst case fits");
        let stored = &self.scratch[..len];
        self.untaken.extend_from_slice(stored);
        let at = self.len;
        self.len += len as u64;
        Extent {
            at,
            stored_bytes: len as u32,
            plain_bytes: plain.len() as u32,
            checksum: crc32c::crc32c(stored),
        }
    }

    /// Ends a block or a page of units before the number `end`.
    fn end_piece(&mut self, plain: &mut Vec<u8>, end: u32, list: &mut Vec<Piece>) {
        if !plain.is_empty() {
            let first = list.last().map_or(0, |before| before.last + 1);
            list.push(Piece { extent: self.add(plain), first, last: end - 1 });
            plain.clear();
        }
    }

    fn add_entry(&mut self, value: u32, number: u32, entries: &mut Vec<u64>, list: &mut Vec<Piece>) {
        entries.push(u64::from(value) << 32 | u64::from(number));
        if entries.len() == SORTED_ENTRIES_MAX {
            self.end_entries(entries, list);
        }
    }

    fn end_entries(&mut self, entries: &mut Vec<u64>, list: &mut Vec<Piece>) {
        entries.sort_unstable();
        for page in entries.chunks(ENTRIES_PER_PAGE) {
            let plain: Vec<_> = page.iter().map(|entry| entry.to_le_bytes()).collect();
            let value = |at: usize| (page[at] >> 32) as u32;
            list.push(Piece {
                extent: self.add(plain.as_flattened()),
                first: value(0),
                last: value(page.len() - 1),
            });
        }
        entries.clear();
    }
}

/// One message of a child, for an index.
#[derive(Clone, Copy, Debug)]
pub struct ChildMessage<'a> {
    /// The message's offset in the child.
    pub offset: u64,
    pub physical_offset: u64,
    pub size: u32,
    pub tags_code: i32,
    pub stored_ms: i64,
    /// This is `None` if the message has expired in its topic, or was deleted with it.
    pub topic: Option<&'a str>,
}

#[derive(Default)]
pub struct ObjectBuilder {
    id: ObjectId,
    output: Output,
    directory: Directory,
    block: Vec<u8>,
    units: Vec<u8>,
    positions: Vec<u64>,
    keys: Vec<u64>,
    count: u32,
    topic_hash: u32,
    first_ms: i64,
    is_finished: bool,
    children: Option<ChildTable>,
}

impl ObjectBuilder {
    pub fn new(id: ObjectId) -> Self {
        let directory = Directory { start: id.start, attempt: id.attempt, ..Directory::default() };
        Self { id, directory, first_ms: i64::MAX, ..Self::default() }
    }

    /// Begins an index of children, which takes children instead of queues and records.
    pub fn for_children(id: ObjectId, earlier: EarlierIndex) -> Self {
        Self { children: Some(ChildTable::new(earlier)), ..Self::new(id) }
    }

    /// Begins a child at an offset. Children have to come sorted by parent and id, and idle ones have to come too.
    /// One that begins again loses the messages that were added before.
    ///
    /// # Errors
    /// This is no index of children, or the earlier index cannot be unpacked.
    pub fn begin_child(
        &mut self,
        child: ChildName<'_>,
        first_offset: u64,
        removed_end: u64,
    ) -> Result<(), String> {
        let run = Run { queue_id: child.queue_id, first_offset, first_number: self.count, count: 0 };
        let children = self.children.as_mut().ok_or(
            "cannot add a lite topic or light queue to an archived object that is not an index of such \
             queues",
        )?;
        children.begin(child, run, removed_end, self.id.start)
    }

    /// Adds the unit of a child's message.
    ///
    /// # Errors
    /// It is not the next message of the child, or not from the object's segment.
    pub fn add_to_child(&mut self, message: ChildMessage<'_>) -> Result<(), String> {
        let ChildMessage { offset, physical_offset, size, tags_code, stored_ms, topic } = message;
        let misplaced = || {
            format!(
                "the message at physical offset {physical_offset} is not the one that its lite topic or \
                 light queue refers to"
            )
        };
        u32::try_from(physical_offset.wrapping_sub(self.id.start)).map_err(|_| misplaced())?;
        if self.count == u32::MAX {
            return Err("the lite topics and light queues have too many entries for one index".to_owned());
        }
        let topic = self.children.as_mut().and_then(|children| children.add(offset, stored_ms, topic));
        let in_block = topic.ok_or_else(misplaced)?;
        self.add_unit(ArchivedUnit {
            physical_offset,
            size,
            tags_code,
            stored_ms,
            number: self.count,
            in_block,
        });
        Ok(())
    }

    fn add_unit(&mut self, unit: ArchivedUnit) {
        if self.units.len() == UNITS_PER_PAGE * UNIT_BYTES {
            self.output.end_piece(&mut self.units, self.count, &mut self.directory.units);
        }
        unit.encode(self.id.start, &mut self.units);
        self.first_ms = self.first_ms.min(unit.stored_ms);
        self.count += 1;
    }

    /// Begins a queue at an offset. Queues have to come sorted by topic and id. One that begins again loses
    /// the messages that were added before.
    pub fn begin_queue(&mut self, topic: &str, queue_id: u32, first_offset: u64) {
        if let Some((_, runs)) = self.directory.topics.last_mut().filter(|(name, _)| name == topic) {
            runs.pop_if(|last| last.queue_id == queue_id);
        }
        self.begin_run(topic, queue_id, first_offset);
    }

    /// Begins a queue, and keeps its earlier messages. Only an object for rescues may have a queue twice, for
    /// two deleted topics with one name.
    pub fn begin_run(&mut self, topic: &str, queue_id: u32, first_offset: u64) {
        let run = Run { queue_id, first_offset, first_number: self.count, count: 0 };
        self.topic_hash = topic_hash(topic);
        match self.directory.topics.last_mut().filter(|(name, _)| name == topic) {
            Some((_, runs)) => runs.push(run),
            None => self.directory.topics.push((topic.to_owned(), vec![run])),
        }
    }

    /// Adds a record.
    ///
    /// # Errors
    /// It is not the next message of the queue, or not from the object's segment.
    pub fn add(&mut self, bytes: &[u8], tags_code: i32) -> Result<(), String> {
        let record = RecordView::parse(bytes).map_err(|error| error.to_string())?;
        let physical_offset = record.physical_offset().cast_unsigned();
        let misplaced = || {
            format!(
                "the message at physical offset {physical_offset} is not the one that its queue refers to"
            )
        };
        let position = u32::try_from(physical_offset.wrapping_sub(self.id.start)).map_err(|_| misplaced())?;
        let topic = self.directory.topics.last_mut().filter(|(topic, _)| topic == record.topic());
        let place = (record.queue_id().cast_unsigned(), record.queue_offset().cast_unsigned());
        let run =
            topic.and_then(|(_, runs)| runs.last_mut()).filter(|run| (run.queue_id, run.end()) == place);
        run.ok_or_else(misplaced)?.count += 1;

        let number = self.count;
        if self.block.len() + bytes.len() > BLOCK_BYTES {
            self.output.end_piece(&mut self.block, number, &mut self.directory.blocks);
        }
        let stored_ms = record.store_timestamp_ms();
        let in_block = self.block.len() as u32;
        self.add_unit(ArchivedUnit {
            physical_offset,
            size: bytes.len() as u32,
            tags_code,
            stored_ms,
            number,
            in_block,
        });
        self.block.extend_from_slice(bytes);
        self.output.add_entry(position, number, &mut self.positions, &mut self.directory.positions);
        let [keys, unique_key] = get_each(record.properties(), [names::KEYS, names::UNIQ_KEY]);
        for key in keys.into_iter().flat_map(split_keys).chain(unique_key) {
            self.output.add_entry(
                key_hash(self.topic_hash, key),
                number,
                &mut self.keys,
                &mut self.directory.keys,
            );
        }
        Ok(())
    }

    /// Ends the object, and returns its entry for the list. `last_ms` is the last store time of the segment.
    pub fn finish(&mut self, last_ms: i64) -> Object {
        self.output.end_piece(&mut self.block, self.count, &mut self.directory.blocks);
        self.output.end_piece(&mut self.units, self.count, &mut self.directory.units);
        self.output.end_entries(&mut self.positions, &mut self.directory.positions);
        self.output.end_entries(&mut self.keys, &mut self.directory.keys);
        self.directory.children =
            self.children.take().map(|children| children.finish(|page| self.output.add(page)));
        let directory = self.output.add(&self.directory.encode());
        directory.write_footer(&mut self.output.untaken);
        self.is_finished = true;
        Object { id: self.id, first_ms: self.first_ms.min(last_ms), last_ms, directory }
    }

    pub fn has_part(&self) -> bool {
        self.output.untaken.len() >= if self.is_finished { 1 } else { PART_BYTES }
    }

    /// Takes the next part for the bucket, if it is complete.
    pub fn take_part(&mut self) -> Option<Bytes> {
        if !self.has_part() {
            return None;
        }
        let untaken = &mut self.output.untaken;
        let rest = untaken.split_off(PART_BYTES.min(untaken.len()));
        let part = std::mem::replace(untaken, rest);
        if !self.is_finished {
            untaken.reserve(PART_BYTES + BLOCK_BYTES);
        }
        Some(part.into())
    }
}
