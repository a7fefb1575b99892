//! Reads one child.

use std::ops::Range;
use std::sync::Arc;

use super::entry::{AFTER_REMOVAL, ChildState, ChildUnit, Entry, Links, decode};
use crate::error::{StoreError, UnreadableReason};
use crate::files::change_log::ChangeLog;

/// Is told of a corrupt change log, which only a rebuild of the views repairs.
pub(crate) type CorruptionListener = Box<dyn Fn(&StoreError) + Send + Sync>;

/// A child as it was at one moment. Its reads fail if the change log is corrupt, or if they would have to wait
/// for the disk and `may_block` is false.
#[derive(Clone)]
pub struct ChildQueue<'a> {
    /// This is [`NO_PARENT`](super::NO_PARENT) for a child that takes messages of any topic.
    pub parent: Arc<str>,
    pub name: String,
    /// The id of the child as a queue of its parent. A later child may get it again.
    pub queue_id: u32,
    pub(super) state: ChildState,
    /// Messages below this physical offset have expired.
    pub(super) expired_end: u64,
    pub(super) change_log: Arc<ChangeLog>,
    pub(super) on_corruption: Option<&'a CorruptionListener>,
}

impl ChildQueue<'_> {
    /// Returns the offsets without reading the change log. The first ones may have expired.
    pub fn offsets(&self) -> Range<u64> {
        let ChildState { first, end, last_physical, .. } = self.state;
        if last_physical < self.expired_end { end..end } else { first..end }
    }

    /// Returns the offset below which a removal has taken the messages, or 0 if this member knows of none.
    pub fn removed_end(&self) -> u64 {
        if self.state.first_physical == AFTER_REMOVAL { self.state.first } else { 0 }
    }

    /// Returns the store time of the last message, unless that has expired.
    pub fn last_store_ms(&self) -> Option<i64> {
        (!self.offsets().is_empty()).then_some(self.state.last_ms)
    }

    /// Returns the first offset from `from` on that has not expired, or the end.
    pub fn unexpired_from(&self, from: u64, may_block: bool) -> Result<u64, UnreadableReason> {
        self.offset_from(from, 0, may_block)
    }

    /// Returns the first offset from `from` on whose message is not before a physical offset, or the end.
    pub fn offset_from(
        &self,
        from: u64,
        physical_offset: u64,
        may_block: bool,
    ) -> Result<u64, UnreadableReason> {
        let ChildState { first, end, first_physical, last_physical, .. } = self.state;
        match physical_offset.max(self.expired_end) {
            limit if last_physical < limit => Ok(end),
            limit if first_physical >= limit => Ok(from.clamp(first, end)),
            limit => self.first_offset(from, may_block, |unit| unit.physical_offset >= limit),
        }
    }

    /// Returns the offset of the first message that was stored at this time or later, or the end. May block.
    pub fn offset_at_time(&self, timestamp_ms: i64) -> Result<u64, UnreadableReason> {
        if self.state.last_ms < timestamp_ms {
            return Ok(self.state.end);
        }
        self.first_offset(0, true, |unit| unit.store_timestamp_ms >= timestamp_ms)
    }

    /// Returns the unexpired units in a range of offsets, in order.
    pub fn units(&self, offsets: Range<u64>, may_block: bool) -> Result<Vec<ChildUnit>, UnreadableReason> {
        let offsets = offsets.start.max(self.offsets().start)..offsets.end.min(self.state.end);
        let Some(last) = offsets.clone().next_back() else { return Ok(Vec::new()) };
        let mut next = self.first_unit(last, may_block, |_| true)?;
        let mut units = Vec::new();
        while let Some((unit, links)) = next.filter(|(unit, _)| offsets.contains(&unit.offset)) {
            units.push(unit);
            next = if unit.offset > offsets.start { self.read(links.previous, may_block)? } else { None };
        }
        units.reverse();
        Ok(units)
    }

    fn first_offset(
        &self,
        from: u64,
        may_block: bool,
        accepts: impl Fn(&ChildUnit) -> bool,
    ) -> Result<u64, UnreadableReason> {
        Ok(self.first_unit(from, may_block, accepts)?.map_or(self.state.end, |(unit, _)| unit.offset))
    }

    /// Returns the first unit from `from` on that `accepts` takes. It has to take all later ones too.
    fn first_unit(
        &self,
        from: u64,
        may_block: bool,
        accepts: impl Fn(&ChildUnit) -> bool,
    ) -> Result<Option<(ChildUnit, Links)>, UnreadableReason> {
        let mut from = from.max(self.offsets().start);
        let mut targets = self.state.links.targets(self.state.end);
        let mut first = None;
        while let Some((offset, position)) = targets.find(|(offset, _)| *offset >= from) {
            match self.read(position, may_block)?.filter(|(unit, _)| accepts(unit)) {
                Some((unit, links)) => {
                    targets = links.targets(unit.offset);
                    first = Some((unit, links));
                }
                None => from = offset + 1,
            }
        }
        Ok(first)
    }

    /// Returns the unit at a position of the change log, unless it has expired.
    fn read(&self, position: u64, may_block: bool) -> Result<Option<(ChildUnit, Links)>, UnreadableReason> {
        let read = self.change_log.read(position, may_block, |mut bytes| match decode(&mut bytes)? {
            Entry::Unit { unit, links, .. } => Some((unit, links)),
            _ => None,
        });
        if let (Err(UnreadableReason::Corrupt(error)), Some(report)) = (&read, self.on_corruption) {
            report(error);
        }
        Ok(read?.filter(|(unit, _)| unit.physical_offset >= self.expired_end))
    }
}
