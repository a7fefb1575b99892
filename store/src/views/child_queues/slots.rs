//! The children of one parent by number. A child takes 64 bytes and its name, and no allocation of its own.

use std::collections::BTreeSet;
use std::num::NonZeroU32;
use std::ops::Range;

use super::entry::ChildState;

/// The names of this many slots share a string. Each has fitted a record of the change log, so 16 bits suffice
/// for a position in the string.
const SLOTS_PER_PAGE: usize = 64;

#[derive(Clone, Copy)]
pub(super) struct Child<'a> {
    pub(super) name: &'a str,
    pub(super) state: &'a ChildState,
}

struct Slot {
    state: ChildState,
    /// With the name's hash here, the table of names grows without reading them.
    hash: NonZeroU32,
    name: Range<u16>,
}

const _: () = assert!(size_of::<Option<Slot>>() <= 64);

impl Slot {
    fn name_range(&self) -> Range<usize> {
        usize::from(self.name.start)..usize::from(self.name.end)
    }
}

#[derive(Default)]
pub(super) struct Slots {
    /// The last slot is in use.
    slots: Vec<Option<Slot>>,
    pages: Vec<String>,
    free: BTreeSet<u32>,
    pub(super) name_bytes: usize,
}

impl Slots {
    fn slot(&self, number: u32) -> Option<&Slot> {
        self.slots.get(number as usize)?.as_ref()
    }

    pub(super) fn get(&self, number: u32) -> Option<Child<'_>> {
        let slot = self.slot(number)?;
        let page = &self.pages[number as usize / SLOTS_PER_PAGE];
        Some(Child { name: &page[slot.name_range()], state: &slot.state })
    }

    pub(super) fn hash(&self, number: u32) -> Option<NonZeroU32> {
        Some(self.slot(number)?.hash)
    }

    pub(super) fn state_mut(&mut self, number: u32) -> Option<&mut ChildState> {
        Some(&mut self.slots.get_mut(number as usize)?.as_mut()?.state)
    }

    pub(super) fn children_from(&self, number: u32) -> impl Iterator<Item = (u32, Child<'_>)> {
        (number..self.slots.len() as u32).filter_map(move |number| Some((number, self.get(number)?)))
    }

    pub(super) fn free_number(&self) -> u32 {
        self.free.first().copied().unwrap_or(self.slots.len() as u32)
    }

    /// Fills a free slot.
    pub(super) fn insert(&mut self, number: u32, name: &str, hash: NonZeroU32, state: ChildState) {
        self.free.extend(self.slots.len() as u32..number);
        self.free.remove(&number);
        self.slots.resize_with(self.slots.len().max(number as usize + 1), || None);
        self.pages.resize_with(self.slots.len().div_ceil(SLOTS_PER_PAGE), String::new);
        let page = &mut self.pages[number as usize / SLOTS_PER_PAGE];
        let start = page.len() as u16;
        // A string that doubled would leave up to half of its memory unused.
        page.reserve_exact(name.len());
        page.push_str(name);
        self.slots[number as usize] = Some(Slot { state, hash, name: start..page.len() as u16 });
        self.name_bytes += name.len();
    }

    /// Frees a slot, and returns the hash of its name.
    pub(super) fn remove(&mut self, number: u32) -> Option<NonZeroU32> {
        let removed = self.slots.get_mut(number as usize)?.take()?;
        let len = removed.name.end - removed.name.start;
        let page = number as usize / SLOTS_PER_PAGE;
        self.pages[page].replace_range(removed.name_range(), "");
        let neighbours = self.slots[page * SLOTS_PER_PAGE..].iter_mut().take(SLOTS_PER_PAGE).flatten();
        for later in neighbours.filter(|slot| slot.name.start >= removed.name.end) {
            later.name = later.name.start - len..later.name.end - len;
        }
        self.name_bytes -= usize::from(len);
        self.free.insert(number);
        while self.slots.pop_if(|slot| slot.is_none()).is_some() {
            self.free.pop_last();
        }
        self.pages.truncate(self.slots.len().div_ceil(SLOTS_PER_PAGE));
        Some(removed.hash)
    }
}
