//! The optional facts about a member that follow the [lease replies](super::LeaseReply) in one message.
//!
//! The details of each reply are a count of 4 bytes and that many items. An item is a tag of 1 byte, a length of 4 bytes and
//! its content. A reader skips the items that it does not know, and the bytes after the fields that it knows, so a later
//! release can add both. To add a detail, give it a field, a tag, and a line each in `items` and `read_item`.

use bytes::{BufMut, BytesMut};

use super::fields::FieldReader;
use super::message::WireError;
use crate::api::DiskSizes;
use crate::tables::table::FeatureLevel;

/// The size of an item without content. It limits the number of items that a message can claim to have.
const ITEM_BYTES_MIN: usize = 5;
const DISK_SIZES_TAG: u8 = 1;
const ENTRY_LIMITS_TAG: u8 = 2;
const FILLED_BY_NEIGHBOUR_TAG: u8 = 3;

/// The size of the largest entry that a member with a full disk can still store, for each kind of entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct EntryLimits {
    /// The limit for the changes of consumers.
    pub(crate) consumption_bytes: u64,
    /// The limit for the deliveries of pending messages.
    pub(crate) delivery_bytes: u64,
    /// The limit for the messages that have to be written before a segment can be deleted.
    pub(crate) freeing_bytes: u64,
}

/// The facts that a member reports only to a leader that can read them. A field is `None` if the member does not know the
/// fact, or if it runs a release that does not report it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct MemberDetails {
    pub(crate) disk_sizes: Option<DiskSizes>,
    /// A member reports these limits only while its disk is full.
    pub(crate) entry_limits: Option<EntryLimits>,
    /// The item has no content, and is left out if this is false.
    pub(crate) is_filled_by_neighbour: bool,
}

impl MemberDetails {
    /// A release that cannot read this feature level refuses a message with details.
    pub(crate) const FEATURE_LEVEL: FeatureLevel = 9;

    pub(super) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    pub(super) fn put(&self, out: &mut BytesMut) {
        let items = self.items();
        out.put_u32_le(items.len() as u32);
        for (tag, content) in items {
            out.put_u8(tag);
            out.put_u32_le(content.len() as u32);
            out.put_slice(&content);
        }
    }

    pub(super) fn read(reader: &mut FieldReader) -> Result<Self, WireError> {
        let mut details = Self::default();
        for _ in 0..reader.count(ITEM_BYTES_MIN, "details")? {
            let tag = reader.u8("tag of a detail")?;
            details.read_item(tag, &mut reader.nested("detail")?)?;
        }
        Ok(details)
    }

    /// Returns the tag and the content of each detail that is known.
    fn items(&self) -> Vec<(u8, BytesMut)> {
        let mut items = Vec::new();
        items.extend(self.disk_sizes.map(|sizes| (DISK_SIZES_TAG, encode_disk_sizes(sizes))));
        items.extend(self.entry_limits.map(|limits| (ENTRY_LIMITS_TAG, encode_entry_limits(limits))));
        items.extend(self.is_filled_by_neighbour.then(|| (FILLED_BY_NEIGHBOUR_TAG, BytesMut::new())));
        items
    }

    fn read_item(&mut self, tag: u8, content: &mut FieldReader) -> Result<(), WireError> {
        match tag {
            DISK_SIZES_TAG => self.disk_sizes = Some(read_disk_sizes(content)?),
            ENTRY_LIMITS_TAG => self.entry_limits = Some(read_entry_limits(content)?),
            FILLED_BY_NEIGHBOUR_TAG => self.is_filled_by_neighbour = true,
            _ => {}
        }
        Ok(())
    }
}

fn encode_numbers(numbers: &[u64]) -> BytesMut {
    numbers.iter().flat_map(|number| number.to_le_bytes()).collect()
}

fn encode_disk_sizes(sizes: DiskSizes) -> BytesMut {
    encode_numbers(&[sizes.total_bytes, sizes.capacity_bytes, sizes.log_bytes, sizes.reserve_bytes])
}

fn read_disk_sizes(content: &mut FieldReader) -> Result<DiskSizes, WireError> {
    Ok(DiskSizes {
        total_bytes: content.u64("size of the disk")?,
        capacity_bytes: content.u64("capacity for the log")?,
        log_bytes: content.u64("size of the log")?,
        reserve_bytes: content.u64("size of the reserve")?,
    })
}

fn encode_entry_limits(limits: EntryLimits) -> BytesMut {
    encode_numbers(&[limits.consumption_bytes, limits.delivery_bytes, limits.freeing_bytes])
}

fn read_entry_limits(content: &mut FieldReader) -> Result<EntryLimits, WireError> {
    Ok(EntryLimits {
        consumption_bytes: content.u64("limit for consumers")?,
        delivery_bytes: content.u64("limit for deliveries")?,
        freeing_bytes: content.u64("limit for freeing space")?,
    })
}
