//! Reads objects without their group's list, beginning at their footers.

use std::cmp::Reverse;
use std::ops::Range;
use std::time::Duration;

use bytes::{Buf, Bytes};
use raftmq_message::record::RecordIter;

use crate::bucket::{Bucket, within};
use crate::format::{Directory, Extent, FOOTER_BYTES, PIECE_BYTES_MAX, Piece, Run};
use crate::objects::{Class, ObjectId};

const READ_TIME_MAX: Duration = Duration::from_secs(120);

/// Returns the files that are objects with messages, in the order of their segments and with the last attempt first.
/// A segment's objects for rescues come before its others, as a deleted topic is older than its successor.
pub fn objects_among<'a>(files: impl Iterator<Item = &'a str>) -> Vec<(ObjectId, &'a str)> {
    let mut objects: Vec<_> = files.filter_map(|name| Some((ObjectId::parse(name)?, name))).collect();
    objects.retain(|(id, _)| id.class != Class::CHILDREN);
    objects.sort_by_key(|(id, _)| (id.start, !id.class.is_for_rescues(), Reverse(id.attempt)));
    objects
}

/// The messages of one topic in one object, sorted by queue and offset.
pub struct Salvage<'a> {
    bucket: &'a dyn Bucket,
    key: &'a str,
    runs: Vec<Run>,
    /// The next block is the last.
    blocks: Vec<Piece>,
}

impl<'a> Salvage<'a> {
    /// Opens an object of `len` bytes. Returns `None` if it has no message of the topic.
    pub async fn open(
        bucket: &'a dyn Bucket,
        key: &'a str,
        len: u64,
        topic: &str,
    ) -> Result<Option<Self>, String> {
        let mut salvage = Self { bucket, key, runs: Vec::new(), blocks: Vec::new() };
        let footer_at = len.checked_sub(FOOTER_BYTES).ok_or("it has no footer")?;
        let extent = parse_footer(&salvage.read(footer_at..len).await?).ok_or("it has no footer")?;
        let directory = Directory::decode(&salvage.unpack(extent).await?)?;
        salvage.runs.extend(directory.runs(topic).iter().filter(|run| run.count > 0));
        let blocks = directory.blocks.into_iter().rev();
        salvage.blocks = blocks.filter(|block| salvage.has_any(block.first, block.last)).collect();
        Ok((!salvage.blocks.is_empty()).then_some(salvage))
    }

    /// Returns the records of the next block. The blocks behind a corrupt one can still be read.
    pub async fn next_block(&mut self) -> Option<Result<Vec<Bytes>, String>> {
        let block = self.blocks.pop()?;
        Some(self.records_of(block).await)
    }

    async fn records_of(&self, block: Piece) -> Result<Vec<Bytes>, String> {
        let plain = self.unpack(block.extent).await?;
        let mut records = Vec::new();
        for (number, record) in (block.first..=block.last).zip(RecordIter::new(&plain)) {
            let record = record.map_err(|error| error.to_string())?;
            if self.has_any(number, number) {
                records.push(plain.slice_ref(record.bytes()));
            }
        }
        Ok(records)
    }

    /// Returns true if a message with a number from `first` to `last` belongs to the topic.
    fn has_any(&self, first: u32, last: u32) -> bool {
        let at = self.runs.partition_point(|run| run.first_number.saturating_add(run.count) <= first);
        self.runs.get(at).is_some_and(|run| run.first_number <= last)
    }

    async fn unpack(&self, extent: Extent) -> Result<Bytes, String> {
        let is_too_large = extent.stored_bytes.max(extent.plain_bytes) as usize > PIECE_BYTES_MAX;
        if is_too_large || extent.at.checked_add(extent.stored_bytes.into()).is_none() {
            return Err("the object refers to a piece that has an impossible size".to_owned());
        }
        extent.unpack(&self.read(extent.range()).await?)
    }

    async fn read(&self, range: Range<u64>) -> Result<Bytes, String> {
        let read = within(self.bucket, READ_TIME_MAX, self.bucket.read(self.key, range)).await;
        read.map_err(|error| error.to_string())
    }
}

fn parse_footer(footer: &[u8]) -> Option<Extent> {
    let mut rest = footer;
    let extent = Extent {
        at: rest.try_get_u64_le().ok()?,
        stored_bytes: rest.try_get_u32_le().ok()?,
        plain_bytes: rest.try_get_u32_le().ok()?,
        checksum: rest.try_get_u32_le().ok()?,
    };
    let mut expected = Vec::new();
    extent.write_footer(&mut expected);
    (expected == footer).then_some(extent)
}
