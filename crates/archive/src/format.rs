//! The bytes of an object: *pieces*, each an LZ4 block, and then a footer. Integers are little-endian.
//!
//! The messages are sorted by topic, queue and offset. A message's *number* is its place in that order.
//!
//! | piece | content |
//! |---|---|
//! | block | whole records, as in the log |
//! | page of units | position in the segment (4) and in the block (4), size (4), tags code (4), time (8) |
//! | page of an index | sorted entries: number (4), then the position in the segment or a key's hash (4) |
//! | directory | the version (4), and [`Directory`] in bincode's standard encoding |
//!
//! An *index of children* has no blocks. Its units are those of the children, sorted by parent, queue id and offset.
//! Such a unit has the place of its topic in [`ChildDirectory::topics`] instead of a position in a block. The units
//! are followed by pages of [`ChildEntry`], and the directory ends with a [`ChildDirectory`].
//!
//! The directory is the last piece, and has the checksums of the others. The replicated list has its
//! [`Extent`], so another object under the same key is never served. The footer repeats that extent (20)
//! before [`MAGIC`], which keeps an object readable without its group.

use std::ops::Range;

use bytes::{Buf, BufMut, Bytes};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

const VERSION: u32 = 1;
const MAGIC: &[u8; 4] = b"RMQA";
pub(crate) const FOOTER_BYTES: u64 = 24;
/// No checksum covers a footer, so the sizes to which it leads need a bound.
pub(crate) const PIECE_BYTES_MAX: usize = 256 << 20;
pub(crate) const UNIT_BYTES: usize = 24;
pub(crate) const CHILD_BYTES: usize = 48;

/// The place of a piece in its object.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Extent {
    pub at: u64,
    pub stored_bytes: u32,
    pub plain_bytes: u32,
    /// The CRC-32C of the stored bytes.
    pub checksum: u32,
}

impl Extent {
    pub(crate) fn range(self) -> Range<u64> {
        self.at..self.at + u64::from(self.stored_bytes)
    }

    pub(crate) fn unpack(self, stored: &[u8]) -> Result<Bytes, String> {
        if !self.matches(stored) {
            return Err(format!("the bytes {:?} have a wrong checksum", self.range()));
        }
        let plain = lz4::block::decompress(stored, Some(self.plain_bytes.cast_signed()));
        plain.map(Bytes::from).map_err(|error| error.to_string())
    }

    /// Returns true if these bytes are the directory with this extent, followed by its footer.
    pub(crate) fn is_tail_of_object(self, tail: &[u8]) -> bool {
        let mut footer = Vec::new();
        self.write_footer(&mut footer);
        let directory = tail.strip_suffix(&footer[..]);
        directory.is_some_and(|stored| self.matches(stored))
    }

    pub(crate) fn matches(self, stored: &[u8]) -> bool {
        stored.len() == self.stored_bytes as usize && crc32c::crc32c(stored) == self.checksum
    }

    pub(crate) fn write_footer(self, out: &mut Vec<u8>) {
        out.put_u64_le(self.at);
        [self.stored_bytes, self.plain_bytes, self.checksum]
            .into_iter()
            .for_each(|field| out.put_u32_le(field));
        out.put_slice(MAGIC);
    }
}

/// A block or a page, with the lowest and highest number that it holds; in an index, position or hash.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Piece {
    pub(crate) extent: Extent,
    pub(crate) first: u32,
    pub(crate) last: u32,
}

/// Returns the blocks or pages of units that hold some of these numbers.
pub(crate) fn pieces_of(pieces: &[Piece], numbers: Range<u32>) -> impl Iterator<Item = &Piece> {
    let from = pieces.partition_point(|piece| piece.last < numbers.start);
    pieces[from..].iter().take_while(move |piece| piece.first < numbers.end)
}

/// The messages of one queue. An idle queue has an empty run, so that each object can guide a binary search.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Run {
    pub(crate) queue_id: u32,
    pub(crate) first_offset: u64,
    pub(crate) first_number: u32,
    pub(crate) count: u32,
}

impl Run {
    pub(crate) fn end(self) -> u64 {
        self.first_offset + u64::from(self.count)
    }

    /// Returns the numbers of the messages from an offset on, which has to be in the run.
    pub(crate) fn numbers_from(self, offset: u64) -> Range<u32> {
        self.first_number + (offset - self.first_offset) as u32..self.first_number + self.count
    }
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Directory {
    /// The physical offset of the segment.
    pub(crate) start: u64,
    pub(crate) attempt: u64,
    pub(crate) topics: Vec<(String, Vec<Run>)>,
    pub(crate) blocks: Vec<Piece>,
    pub(crate) units: Vec<Piece>,
    /// The pages of an index may overlap, as the writer sorts only a bounded number of entries at a time.
    pub(crate) positions: Vec<Piece>,
    pub(crate) keys: Vec<Piece>,
    /// Only an index of children has this part. It follows the others, so a reader that does not know it sees an
    /// object without messages.
    #[serde(skip)]
    pub(crate) children: Option<ChildDirectory>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct ChildDirectory {
    /// The topics whose messages the units point to.
    pub(crate) topics: Vec<String>,
    /// The parents in the order of their names, each with its pages of entries. A page has queue ids as its bounds.
    pub(crate) parents: Vec<(String, Vec<Piece>)>,
}

impl ChildDirectory {
    /// Returns the page that would have a child.
    pub(crate) fn page_of(&self, parent: &str, queue_id: u32) -> Option<&Piece> {
        let at = self.parents.binary_search_by(|(name, _)| name.as_str().cmp(parent)).ok()?;
        let pages = &self.parents[at].1;
        pages.get(pages.partition_point(|page| page.last < queue_id)).filter(|page| page.first <= queue_id)
    }
}

/// One child in an index. Its bytes are the queue id, the hash of the name, the first number and the count (4 each),
/// and then the first offset, `since`, `removed_end` and `last_ms` (8 each).
#[derive(Clone, Copy, Debug)]
pub(crate) struct ChildEntry {
    pub(crate) run: Run,
    pub(crate) name_hash: u32,
    /// The indexes of the segments before this physical offset may list an earlier child with this name and id.
    pub(crate) since: u64,
    /// A removal has taken the messages below this offset.
    pub(crate) removed_end: u64,
    /// The store time of the child's last message in this segment or an earlier one.
    pub(crate) last_ms: i64,
}

impl ChildEntry {
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        let Run { queue_id, first_offset, first_number, count } = self.run;
        [queue_id, self.name_hash, first_number, count].into_iter().for_each(|field| out.put_u32_le(field));
        [first_offset, self.since, self.removed_end].into_iter().for_each(|field| out.put_u64_le(field));
        out.put_i64_le(self.last_ms);
    }

    fn decode(bytes: &[u8; CHILD_BYTES]) -> Self {
        let mut bytes = &bytes[..];
        let queue_id = bytes.get_u32_le();
        let name_hash = bytes.get_u32_le();
        let run = Run {
            queue_id,
            first_number: bytes.get_u32_le(),
            count: bytes.get_u32_le(),
            first_offset: bytes.get_u64_le(),
        };
        Self {
            run,
            name_hash,
            since: bytes.get_u64_le(),
            removed_end: bytes.get_u64_le(),
            last_ms: bytes.get_i64_le(),
        }
    }

    /// Returns the entry of a page that has this queue id, unless that belongs to a child with another name.
    pub(crate) fn find(page: &[u8], queue_id: u32, name_hash: u32) -> Option<Self> {
        let entries = page.as_chunks::<CHILD_BYTES>().0;
        let at = entries.binary_search_by_key(&queue_id, |bytes| (&bytes[..]).get_u32_le()).ok()?;
        Some(Self::decode(&entries[at])).filter(|entry| entry.name_hash == name_hash)
    }
}

/// Identifies a lite topic or a light queue. A later child may get the same queue id, and the same name too.
#[derive(Clone, Copy, Debug)]
pub struct ChildName<'a> {
    /// This is empty for a light queue.
    pub parent: &'a str,
    pub queue_id: u32,
    pub name: &'a str,
}

impl ChildName<'_> {
    pub(crate) fn name_hash(&self) -> u32 {
        crc32c::crc32c(self.name.as_bytes())
    }
}

impl Directory {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = VERSION.to_le_bytes().to_vec();
        encode_part(self, &mut out);
        if let Some(children) = &self.children {
            encode_part(children, &mut out);
        }
        out
    }

    pub(crate) fn decode(mut bytes: &[u8]) -> Result<Self, String> {
        let version = bytes.try_get_u32_le().map_err(|error| error.to_string())?;
        if version != VERSION {
            return Err(format!("it has format {version}, and this release reads format {VERSION}"));
        }
        let directory: Self = decode_part(&mut bytes)?;
        let children = (!bytes.is_empty()).then(|| decode_part(&mut bytes)).transpose()?;
        Ok(Self { children, ..directory })
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        let lists = [&self.blocks, &self.units, &self.positions, &self.keys];
        let topics = self.topics.iter().map(|(name, runs)| named_list_bytes(name, runs));
        let children = self.children.iter().flat_map(|children| {
            let parents = children.parents.iter().map(|(name, pages)| named_list_bytes(name, pages));
            parents.chain(children.topics.iter().map(|name| size_of_val(name) + name.len()))
        });
        lists.iter().map(|list| size_of_val(&list[..])).chain(topics).chain(children).sum()
    }

    pub(crate) fn runs(&self, topic: &str) -> &[Run] {
        self.topics
            .binary_search_by(|(name, _)| name.as_str().cmp(topic))
            .map_or(&[], |at| &self.topics[at].1)
    }

    /// A queue that is not listed had no message yet.
    pub(crate) fn run(&self, topic: &str, queue_id: u32) -> Run {
        let runs = self.runs(topic);
        runs.binary_search_by_key(&queue_id, |run| run.queue_id).map_or(Run::default(), |at| runs[at])
    }
}

fn named_list_bytes<T>(name: &str, list: &[T]) -> usize {
    size_of::<(String, Vec<T>)>() + name.len() + size_of_val(list)
}

fn encode_part(part: &impl Serialize, out: &mut Vec<u8>) {
    bincode::serde::encode_into_std_write(part, out, bincode::config::standard())
        .expect("a vector takes any numbers and texts");
}

/// Decodes the value with which `bytes` begin, and moves past it.
fn decode_part<T: DeserializeOwned>(bytes: &mut &[u8]) -> Result<T, String> {
    let config = bincode::config::standard().with_limit::<PIECE_BYTES_MAX>();
    let (part, len) = bincode::serde::decode_from_slice(bytes, config).map_err(|error| error.to_string())?;
    bytes.advance(len);
    Ok(part)
}

/// The facts about a message that need no block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ArchivedUnit {
    pub physical_offset: u64,
    pub size: u32,
    pub tags_code: i32,
    pub stored_ms: i64,
    pub(crate) number: u32,
    pub(crate) in_block: u32,
}

impl ArchivedUnit {
    pub(crate) fn encode(&self, segment_start: u64, out: &mut Vec<u8>) {
        out.extend(((self.physical_offset - segment_start) as u32).to_le_bytes());
        out.extend(self.in_block.to_le_bytes());
        out.extend(self.size.to_le_bytes());
        out.extend(self.tags_code.to_le_bytes());
        out.extend(self.stored_ms.to_le_bytes());
    }

    pub(crate) fn decode(bytes: &[u8; UNIT_BYTES], segment_start: u64, number: u32) -> Self {
        let mut bytes = &bytes[..];
        Self {
            physical_offset: segment_start + u64::from(bytes.get_u32_le()),
            in_block: bytes.get_u32_le(),
            size: bytes.get_u32_le(),
            tags_code: bytes.get_i32_le(),
            stored_ms: bytes.get_i64_le(),
            number,
        }
    }
}

pub(crate) fn topic_hash(topic: &str) -> u32 {
    crc32c::crc32c(topic.as_bytes())
}

pub(crate) fn key_hash(topic_hash: u32, key: &str) -> u32 {
    crc32c::crc32c_append(topic_hash, key.as_bytes())
}
