//! The values that each broker group may have, derived from the operator's requests and their answers alone.

use std::collections::{BTreeMap, BTreeSet};

/// Something that has one number as its value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Item {
    /// The number of this user's secret.
    Guest(u64),
    RetentionHours,
    MaxRetries,
    ReadQueues,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Change {
    Create(u64),
    /// Has no effect where the item does not exist.
    Set(u64),
    Remove,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Outcome {
    NotDone,
    Unknown,
    Done,
}

/// The possible values on one broker group. `None` stands for an item that does not exist.
#[derive(Clone, Debug, Default)]
pub(super) struct Possible(pub(super) BTreeMap<Item, BTreeSet<Option<u64>>>);

impl Possible {
    pub(super) fn apply(&mut self, item: Item, change: Change, outcome: Outcome) {
        let values = self.0.entry(item).or_insert([None].into());
        let changed = values.iter().map(|old| match change {
            Change::Create(value) => Some(value),
            Change::Set(value) => old.and(Some(value)),
            Change::Remove => None,
        });
        match (outcome, changed.collect()) {
            (Outcome::NotDone, _) => {}
            (Outcome::Unknown, mut changed) => values.append(&mut changed),
            (Outcome::Done, changed) => *values = changed,
        }
    }
}
