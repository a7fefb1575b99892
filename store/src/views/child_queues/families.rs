//! The children in memory. A *family* holds those of one parent, by name and by number. A new child gets the
//! lowest free number, so all members number alike.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::BuildHasher;
use std::hint::black_box;
use std::ops::Bound;
use std::sync::Arc;

use hashbrown::HashTable;
use raftmq_world::hash::SeededState;

use super::entry::{ChildState, Entry};

/// No ConsumeQueue has an id as high as this one.
pub const FIRST_CHILD_ID: u32 = 1 << 31;
/// Stands for the parent of children without one.
pub const NO_PARENT: &str = "";

pub(super) struct Child {
    pub(super) name: Box<str>,
    pub(super) state: ChildState,
}

#[derive(Default)]
pub(super) struct Family {
    /// The children by number. The last slot is in use.
    slots: Vec<Option<Child>>,
    free: BTreeSet<u32>,
    /// The hash of each name, and its number. With the hashes here, the table grows without reading names.
    by_name: HashTable<(u32, u32)>,
    hasher: SeededState,
    name_bytes: usize,
}

/// The table uses the highest and the lowest bits of a hash.
fn widen(hash: u32) -> u64 {
    u64::from(hash) << 32 | u64::from(hash)
}

impl Family {
    pub(super) fn len(&self) -> usize {
        self.by_name.len()
    }

    pub(super) fn get(&self, number: u32) -> Option<&Child> {
        self.slots.get(number as usize)?.as_ref()
    }

    fn state_mut(&mut self, number: u32) -> Option<&mut ChildState> {
        Some(&mut self.slots.get_mut(number as usize)?.as_mut()?.state)
    }

    fn hash(&self, name: &str) -> u32 {
        self.hasher.hash_one(name) as u32
    }

    pub(super) fn find(&self, name: &str) -> Option<(u32, &Child)> {
        let hash = self.hash(name);
        let similar = self.by_name.iter_hash(widen(hash)).filter(|(own, _)| *own == hash);
        similar.filter_map(|(_, number)| Some((*number, self.get(*number)?))).find(|own| *own.1.name == *name)
    }

    /// Brings the children with these names into the processor's cache. A lookup among a million misses it
    /// three times in a row, whereas the misses of each short loop here overlap.
    pub(super) fn prefetch<'n>(&self, names: impl Iterator<Item = &'n str>) {
        let hashes: Vec<_> = names.map(|name| self.hash(name)).collect();
        let number_of = |hash: u32| Some(self.by_name.find(widen(hash), |own| own.0 == hash)?.1);
        let numbers: Vec<_> = hashes.into_iter().filter_map(number_of).collect();
        let children: Vec<_> = numbers.into_iter().filter_map(|number| self.get(number)).collect();
        for Child { name, state } in children {
            black_box((name.bytes().next(), name.bytes().next_back(), state.end, state.last_ms));
        }
    }

    pub(super) fn children_from(&self, number: u32) -> impl Iterator<Item = (u32, &Child)> {
        let slots = self.slots.iter().enumerate().skip(number as usize);
        slots.filter_map(|(number, slot)| Some((number as u32, slot.as_ref()?)))
    }

    pub(super) fn free_number(&self) -> u32 {
        self.free.first().copied().unwrap_or(self.slots.len() as u32)
    }

    fn put(&mut self, number: u32, name: &str, state: ChildState) {
        if let Some(known) = self.state_mut(number) {
            *known = state;
            return;
        }
        self.free.extend(self.slots.len() as u32..number);
        self.free.remove(&number);
        self.slots.resize_with(self.slots.len().max(number as usize + 1), || None);
        self.slots[number as usize] = Some(Child { name: name.into(), state });
        let hash = self.hash(name);
        self.by_name.insert_unique(widen(hash), (hash, number), |(own, _)| widen(*own));
        self.name_bytes += name.len();
    }

    fn remove_below(&mut self, number: u32, end: u64) {
        let Some(state) = self.state_mut(number) else { return };
        state.first = state.first.max(end);
        let Some(child) = self.slots[number as usize].take_if(|child| child.state.end <= end) else { return };
        if let Ok(entry) = self.by_name.find_entry(widen(self.hash(&child.name)), |own| own.1 == number) {
            entry.remove();
        }
        self.name_bytes -= child.name.len();
        self.free.insert(number);
        while self.slots.pop_if(|slot| slot.is_none()).is_some() {
            self.free.pop_last();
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
    /// Applies the entry at `position` of the journal. A replay meets entries of children that it does not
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
                if let Some(state) = self.by_parent.get_mut(parent).and_then(|own| own.state_mut(number)) {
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
        self.name_bytes -= family.name_bytes;
        change(family);
        self.count += family.len();
        self.name_bytes += family.name_bytes;
        if family.len() == 0 {
            self.by_parent.remove(parent);
        }
    }

    /// Returns all children from a parent and a number on, sorted by both.
    pub(super) fn children_from<'a>(
        &'a self,
        first: &'a str,
        number: u32,
    ) -> impl Iterator<Item = (&'a Arc<str>, u32, &'a Child)> {
        let families = self.by_parent.range::<str, _>((Bound::Included(first), Bound::Unbounded));
        families.flat_map(move |(parent, family)| {
            let children = family.children_from(if **parent == *first { number } else { 0 });
            children.map(move |(number, child)| (parent, number, child))
        })
    }
}
