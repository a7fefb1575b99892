//! The entries of the children's change log, in bincode. A child's units form a list that runs backwards, with
//! shortcuts. The child itself holds the links for its next unit, so an append reads nothing.

use serde::{Deserialize, Serialize};

use crate::error::StoreError;

/// Shortcut `n` leads to the last earlier unit whose offset is a multiple of `SHORTCUT_STEPS[n]`.
const SHORTCUT_STEPS: [u64; 4] = [1 << 16, 1 << 12, 1 << 8, 1 << 4];

/// A removal that leaves a child its later messages sets [`ChildState::first_physical`] to this value. No record
/// begins there, so it tells such a child from one that a snapshot has restored.
pub(super) const AFTER_REMOVAL: u64 = 1;

/// One message of a child.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChildUnit {
    /// The message's offset in the child.
    pub offset: u64,
    pub physical_offset: u64,
    pub size: u32,
    pub store_timestamp_ms: i64,
}

/// The positions of earlier units in the change log; 0 where there is none.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Links {
    pub(super) previous: u64,
    /// Most children are too short to have any.
    shortcuts: Option<Box<[u64; SHORTCUT_STEPS.len()]>>,
}

impl Links {
    /// Returns the offset and position of each unit to which the one at `offset` links, the farthest first.
    pub(super) fn targets(&self, offset: u64) -> impl Iterator<Item = (u64, u64)> + use<> {
        let shortcuts =
            SHORTCUT_STEPS.into_iter().zip(self.shortcuts.as_deref().copied().unwrap_or_default());
        let links = shortcuts.chain([(1, self.previous)]).filter(|(_, position)| *position > 0);
        links.map(move |(step, position)| (offset.saturating_sub(1) / step * step, position))
    }
}

/// All members agree on `end`. The other fields depend on where a member's log began.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct ChildState {
    /// No message before this offset is left. Later ones may have expired too.
    pub(super) first: u64,
    pub(super) end: u64,
    /// The message at `first` is not before this physical offset.
    pub(super) first_physical: u64,
    pub(super) last_physical: u64,
    pub(super) last_ms: i64,
    pub(super) links: Links,
}

impl ChildState {
    pub(super) fn add(&mut self, unit: ChildUnit, position: u64) {
        if self.first == self.end {
            self.first_physical = unit.physical_offset;
        }
        self.end = unit.offset + 1;
        self.last_physical = unit.physical_offset;
        self.last_ms = unit.store_timestamp_ms;
        self.links.previous = position;
        for (at, step) in SHORTCUT_STEPS.into_iter().enumerate() {
            if unit.offset > 0 && unit.offset.is_multiple_of(step) {
                self.links.shortcuts.get_or_insert_default()[at] = position;
            }
        }
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Entry<'a> {
    /// States a whole child: a new one, or one that the recital has reached.
    Child {
        parent: &'a str,
        number: u32,
        name: &'a str,
        state: ChildState,
    },
    Unit {
        parent: &'a str,
        number: u32,
        unit: ChildUnit,
        links: Links,
    },
    /// Removes the messages below `end`, and the child if it has no others.
    Removal {
        parent: &'a str,
        number: u32,
        end: u64,
    },
    ParentRemoval {
        parent: &'a str,
    },
}

pub(super) fn encode(value: &impl Serialize, out: &mut Vec<u8>) -> Result<(), StoreError> {
    let written = bincode::serde::encode_into_std_write(value, out, bincode::config::standard());
    written.map(drop).map_err(|error| {
        StoreError::Illegal(format!("a lite topic or light queue cannot be encoded: {error}"))
    })
}

/// Decodes the value with which `bytes` begin, and moves past it.
pub(super) fn decode<'a, T: Deserialize<'a>>(bytes: &mut &'a [u8]) -> Option<T> {
    let (value, len) = bincode::serde::borrow_decode_from_slice(bytes, bincode::config::standard()).ok()?;
    *bytes = &bytes[len..];
    Some(value)
}
