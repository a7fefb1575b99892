//! Changes the children, and records each change in the change log.
//!
//! A start replays the change log. So that it need not read all of it, a *recital* writes every child again, a
//! few with each batch. The replay then begins where the last complete recital began.

use std::sync::Arc;

use super::entry::{ChildState, ChildUnit, Entry, decode, encode};
use super::families::{FIRST_CHILD_ID, Families, NO_PARENT};
use super::slots::Child;
use crate::error::StoreError;
use crate::files::change_log::ChangeLog;
use crate::views::arrivals::Arrival;

/// The recital writes one child for this many changes. More would shorten starts and lengthen the change log.
const CHANGES_PER_RECITED_CHILD: usize = 2;
/// A restore keeps the entries of at most this many children of a parent in memory.
const RESTORED_PER_FLUSH: u64 = 65_536;

pub(super) struct Content {
    pub(super) families: Families,
    pub(super) change_log: Arc<ChangeLog>,
    /// The position at which the last complete recital began.
    pub(super) replay_from: u64,
    recital: Option<Recital>,
    /// No unit is after this physical offset.
    physical_offset: u64,
    encoded: Vec<u8>,
}

struct Recital {
    began_at: u64,
    /// The parent and number of the next child.
    next: (Arc<str>, u32),
}

impl Content {
    pub(super) fn new(change_log: ChangeLog, replay_from: u64, physical_offset: u64) -> Self {
        Self {
            families: Families::default(),
            change_log: Arc::new(change_log),
            replay_from,
            recital: None,
            physical_offset,
            encoded: Vec::new(),
        }
    }

    pub(super) fn replay(&mut self) -> Result<(), StoreError> {
        self.change_log.replay(self.replay_from..self.change_log.end(), |position, mut bytes| {
            decode(&mut bytes).map(|entry| self.families.apply(entry, position))
        })
    }

    pub(super) fn apply(&mut self, entry: Entry<'_>) -> Result<(), StoreError> {
        self.encoded.clear();
        encode(&entry, &mut self.encoded)?;
        self.families.apply(entry, self.change_log.append(&self.encoded, self.physical_offset)?);
        Ok(())
    }

    /// Appends a message to a child, which is created if it is new. The child sets the unit's offset.
    pub(super) fn add(
        &mut self,
        parent: &Arc<str>,
        name: &str,
        unit: ChildUnit,
    ) -> Result<Arrival, StoreError> {
        self.physical_offset = unit.physical_offset;
        let family = self.families.by_parent.get(parent);
        let (number, state) = match family.and_then(|family| family.find(name)) {
            Some((number, child)) => (number, child.state.clone()),
            None => {
                let number = family.map_or(0, |family| family.slots.free_number());
                self.apply(Entry::Child { parent, number, name, state: ChildState::default() })?;
                (number, ChildState::default())
            }
        };
        let unit = ChildUnit { offset: state.end, ..unit };
        self.apply(Entry::Unit { parent, number, unit, links: state.links })?;
        let has_parent = **parent != *NO_PARENT;
        Ok(Arrival {
            topic: if has_parent { parent.clone() } else { name.into() },
            queue_id: if has_parent { FIRST_CHILD_ID + number } else { 0 },
            messages: 1,
            bytes: unit.size.into(),
            max_offset: unit.offset + 1,
            tags_code: 0,
            store_timestamp_ms: unit.store_timestamp_ms,
        })
    }

    /// Goes on with the recital after some changes. A new one begins once a replay would read `replay_bytes`.
    pub(super) fn recite(&mut self, changes: usize, replay_bytes: u64) -> Result<(), StoreError> {
        let end = self.change_log.end();
        let is_due = end - self.replay_from >= replay_bytes;
        let new = || is_due.then(|| Recital { began_at: end, next: (NO_PARENT.into(), 0) });
        let Some(Recital { began_at, next }) = self.recital.take().or_else(new) else { return Ok(()) };
        let mut children = self.families.children_from(&next.0, next.1);
        for (parent, number, child) in children.by_ref().take(changes.div_ceil(CHANGES_PER_RECITED_CHILD)) {
            let entry = Entry::Child { parent, number, name: child.name, state: child.state.clone() };
            self.encoded.clear();
            encode(&entry, &mut self.encoded)?;
            self.change_log.append(&self.encoded, self.physical_offset)?;
        }
        match children.next() {
            Some((parent, number, _)) => {
                self.recital = Some(Recital { began_at, next: (parent.clone(), number) })
            }
            None => self.replay_from = began_at,
        }
        Ok(())
    }

    /// Encodes each parent with the count of its children. Each child follows as its distance from the number
    /// before it, the length of the prefix that it shares with the name before it, the rest, and its end.
    pub(super) fn snapshot(&self) -> Result<Vec<u8>, StoreError> {
        let mut out = Vec::new();
        for (parent, family) in &self.families.by_parent {
            encode(&(&**parent, family.len() as u64), &mut out)?;
            let mut last_number = 0;
            let mut last_name = "";
            for (number, Child { name, state }) in family.slots.children_from(0) {
                let equal = name.bytes().zip(last_name.bytes()).take_while(|(one, other)| one == other);
                let shared = name.floor_char_boundary(equal.count());
                encode(&(number - last_number, shared, &name[shared..], state.end), &mut out)?;
                last_number = number;
                last_name = name;
            }
        }
        Ok(out)
    }

    /// Creates the children of a snapshot. They have no messages, as the log before it is gone.
    pub(super) fn restore(&mut self, mut snapshot: &[u8]) -> Result<(), StoreError> {
        let unreadable = || {
            StoreError::Illegal("the lite topics and light queues in the snapshot cannot be read".to_owned())
        };
        while !snapshot.is_empty() {
            let (parent, count): (&str, u64) = decode(&mut snapshot).ok_or_else(unreadable)?;
            let mut number = 0u32;
            let mut name = String::new();
            for restored in 0..count {
                let (distance, shared, rest, end): (u32, usize, &str, u64) =
                    decode(&mut snapshot).ok_or_else(unreadable)?;
                number = number.saturating_add(distance);
                if number >= FIRST_CHILD_ID || !name.is_char_boundary(shared) {
                    return Err(unreadable());
                }
                name.replace_range(shared.., rest);
                let state = ChildState { first: end, end, ..ChildState::default() };
                self.apply(Entry::Child { parent, number, name: &name, state })?;
                if restored % RESTORED_PER_FLUSH == RESTORED_PER_FLUSH - 1 {
                    self.change_log.flush_above(0)?;
                }
            }
        }
        Ok(())
    }
}
