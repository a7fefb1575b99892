//! The children in memory. A *family* holds those of one parent, by name and by number. A new child gets the
//! lowest free number, so all members number alike.

use std::collections::BTreeMap;
use std::hash::BuildHasher;
use std::hint::black_box;
use std::num::NonZeroU32;
use std::ops::Bound;
use std::sync::Arc;

use hashbrown::HashTable;
use raftmq_world::hash::SeededState;

use super::entry::{AFTER_REMOVAL, ChildState, Entry};
use super::slots::{Child, Slots};

/// No ConsumeQueue has an id as high as this one.
pub const FIRST_CHILD_ID: u32 = 1 << 31;
/// Stands for the parent of children without one.
pub const NO_PARENT: &str = "";

#[derive(Default)]
pub(super) struct Family {
    pub(super) slots: Slots,
    /// The number of each child.
    by_name: HashTable<u32>,
    hasher: SeededState,
}

/// The table uses the highest and the lowest bits of a hash.
fn widen(hash: NonZeroU32) -> u64 {
    u64::from(hash.get()) << 32 | u64::from(hash.get())
}

impl Family {
    pub(super) fn len(&self) -> usize {
        self.by_name.len()
    }

    fn hash(&self, name: &str) -> NonZeroU32 {
        NonZeroU32::new(self.hasher.hash_one(name) as u32).unwrap_or(NonZeroU32::MIN)
    }

    pub(super) fn find(&self, name: &str) -> Option<(u32, Child<'_>)> {
        let hash = self.hash(name);
        let similar = self.by_name.iter_hash(widen(hash)).filter(|own| self.slots.hash(**own) == Some(hash));
        similar.filter_map(|number| Some((*number, self.slots.get(*number)?))).find(|own| own.1.name == name)
    }

    /// Brings the children with these names into the processor's cache. A lookup among a million misses it
    /// three times in a row, whereas the misses of each short loop here overlap.
    pub(super) fn prefetch<'n>(&self, names: impl Iterator<Item = &'n str>) {
        let hashes: Vec<_> = names.map(|name| widen(self.hash(name))).collect();
        let numbers: Vec<_> =
            hashes.into_iter().flat_map(|hash| self.by_name.iter_hash(hash)).copied().collect();
        for number in &numbers {
            black_box(self.slots.hash(*number));
        }
        for Child { name, state } in numbers.into_iter().filter_map(|number| self.slots.get(number)) {
            black_box((name.bytes().next(), name.bytes().next_back(), state.end, state.last_ms));
        }
    }

    fn put(&mut self, number: u32, name: &str, state: ChildState) {
        if let Some(known) = self.slots.state_mut(number) {
            *known = state;
            return;
        }
        let hash = self.hash(name);
        self.slots.insert(number, name, hash, state);
        self.by_name.insert_unique(widen(hash), number, |own| self.slots.hash(*own).map_or(0, widen));
    }

    fn remove_below(&mut self, number: u32, end: u64) {
        let Some(state) = self.slots.state_mut(number) else { return };
        if state.first <= end {
            state.first = end;
            state.first_physical = AFTER_REMOVAL;
        }
        if state.end <= end
            && let Some(hash) = self.slots.remove(number)
            && let Ok(entry) = self.by_name.find_entry(widen(hash), |own| *own == number)
        {
            entry.remove();
        }
    }
}

/// The families that have children.
#[derive(Default)]
pub(super) struct Families {
    pub(super) by_parent: BTreeMap<Arc<str>, Family>,
    pub(super) count: usize,
    pub(super) name_bytes: usize,
}

impl Families {
    /// Applies the entry at `position` of the change log. A replay meets entries of children that it does not
    /// know yet; it skips these, as the recital states their result later.
    pub(super) fn apply(&mut self, entry: Entry<'_>, position: u64) {
        match entry {
            Entry::Child { parent, number, name, state } => {
                if !self.by_parent.contains_key(parent) {
                    self.by_parent.insert(parent.into(), Family::default());
                }
                self.change(parent, |family| family.put(number, name, state));
            }
            Entry::Unit { parent, number, unit, .. } => {
                if let Some(state) =
                    self.by_parent.get_mut(parent).and_then(|own| own.slots.state_mut(number))
                {
                    state.add(unit, position);
                }
            }
            Entry::Removal { parent, number, end } => {
                self.change(parent, |family| family.remove_below(number, end));
            }
            Entry::ParentRemoval { parent } => self.change(parent, |family| *family = Family::default()),
        }
    }

    fn change(&mut self, parent: &str, change: impl FnOnce(&mut Family)) {
        let Some(family) = self.by_parent.get_mut(parent) else { return };
        self.count -= family.len();
        self.name_bytes -= family.slots.name_bytes;
        change(family);
        self.count += family.len();
        self.name_bytes += family.slots.name_bytes;
        if family.len() == 0 {
            self.by_parent.remove(parent);
        }
    }

    /// Returns all children from a parent and a number on, sorted by both.
    pub(super) fn children_from<'a>(
        &'a self,
        first: &'a str,
        number: u32,
    ) -> impl Iterator<Item = (&'a Arc<str>, u32, Child<'a>)> {
        let families = self.by_parent.range::<str, _>((Bound::Included(first), Bound::Unbounded));
        families.flat_map(move |(parent, family)| {
            let children = family.slots.children_from(if **parent == *first { number } else { 0 });
            children.map(move |(number, child)| (parent, number, child))
        })
    }
}
