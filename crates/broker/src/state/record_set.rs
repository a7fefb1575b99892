//! [`Record`]: one value of a cluster's metadata, with its version. A [`RecordSet`] keeps the newest record of each value, so two
//! sets that have seen the same records are equal, in whichever order they got them. `raftmq-cluster` defines fields and values.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

/// Beyond this number, the oldest records of topics and consumer groups are dropped.
const DROPPABLE_MAX: usize = 360_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum SubjectKind {
    Broker,
    /// The end of the journal that the named broker group has kept.
    Upgrade,
    AllUsers,
    User,
    TrustedAddresses,
    Setting,
    Topic,
    Group,
}

impl SubjectKind {
    pub fn named(self, name: impl Into<String>) -> Subject {
        Subject { kind: self, name: name.into() }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Subject {
    pub kind: SubjectKind,
    pub name: String,
}

/// The broker groups for which a record holds.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Scope {
    /// An override.
    Only(String),
    /// The broker groups that the writer knew, sorted. One that meets the cluster later must not get its past.
    Among(Vec<String>),
}

impl Scope {
    /// The scope of a record that only informs.
    pub const NONE: Self = Self::Among(Vec::new());

    pub fn among(names: &BTreeSet<String>) -> Self {
        Self::Among(names.iter().cloned().collect())
    }

    pub fn includes(&self, broker: &str) -> bool {
        match self {
            Self::Only(name) => name == broker,
            Self::Among(names) => names.binary_search_by(|name| name.as_str().cmp(broker)).is_ok(),
        }
    }

    fn covers(&self, other: &Self) -> bool {
        match other {
            Self::Only(name) => self.includes(name),
            Self::Among(names) => names.iter().all(|name| self.includes(name)),
        }
    }
}

/// The greater of two records is the newer one.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Record {
    /// The time of the change in ms, raised above all versions that its writer knew.
    pub version: u64,
    pub subject: Subject,
    /// Empty if the record determines its whole subject, as a deletion does.
    pub field: String,
    pub scope: Scope,
    pub value: Vec<u8>,
}

impl Record {
    pub fn is_whole(&self) -> bool {
        self.field.is_empty()
    }

    fn is_droppable(&self) -> bool {
        matches!(self.subject.kind, SubjectKind::Topic | SubjectKind::Group)
    }

    pub fn to_bytes(&self) -> Vec<u8> {
        bincode::serde::encode_to_vec(self, bincode::config::standard()).expect("a record can be encoded")
    }

    fn digest(&self) -> u64 {
        self.version << 32 | u64::from(crc32c::crc32c(&self.to_bytes()))
    }
}

/// Each record has a *number*, which counts the records in the order of their arrival in this set.
#[derive(Clone, Debug, Default)]
pub struct RecordSet {
    by_number: BTreeMap<u64, Arc<Record>>,
    by_field: BTreeSet<(Subject, String, u64)>,
    /// The versions and numbers of the records that the limit may drop.
    droppable: BTreeSet<(u64, u64)>,
    /// Records up to this version were dropped, and must not return.
    pub(super) dropped_version: u64,
    highest_version: u64,
    digest: u64,
}

impl RecordSet {
    /// Adds a record and returns its number, unless the set has it or a newer one.
    pub fn merge(&mut self, record: Arc<Record>) -> Option<u64> {
        if !self.lacks(&record) {
            return None;
        }
        let number = self.last_number() + 1;
        let rivals = self.starting_at(&record.subject, &record.field);
        let replaced: Vec<_> = rivals
            .take_while(|(_, old)| record.is_whole() || old.field == record.field)
            .filter(|(_, old)| **old < record && record.scope.covers(&old.scope))
            .map(|(number, _)| number)
            .collect();
        replaced.into_iter().for_each(|number| self.remove(number));
        if self.droppable.len() >= DROPPABLE_MAX
            && let Some((version, oldest)) = self.droppable.first().copied()
        {
            self.dropped_version = self.dropped_version.max(version);
            self.remove(oldest);
        }
        self.insert(number, record);
        Some(number)
    }

    pub fn lacks(&self, record: &Record) -> bool {
        let is_dropped = record.is_droppable() && record.version <= self.dropped_version;
        !is_dropped
            && !self.rivals_of(record).any(|known| known >= record && known.scope.covers(&record.scope))
    }

    /// Returns the records that determine the same value as `record`, on any broker group.
    pub fn rivals_of<'a>(&'a self, record: &'a Record) -> impl Iterator<Item = &'a Record> {
        self.of_field(&record.subject, "").chain(self.of_field(&record.subject, &record.field))
    }

    pub(super) fn insert(&mut self, number: u64, record: Arc<Record>) {
        self.by_field.insert((record.subject.clone(), record.field.clone(), number));
        self.droppable.extend(record.is_droppable().then_some((record.version, number)));
        self.highest_version = self.highest_version.max(record.version);
        self.digest = self.digest.wrapping_add(record.digest());
        self.by_number.insert(number, record);
    }

    fn remove(&mut self, number: u64) {
        if let Some(record) = self.by_number.remove(&number) {
            self.by_field.remove(&(record.subject.clone(), record.field.clone(), number));
            self.droppable.remove(&(record.version, number));
            self.digest = self.digest.wrapping_sub(record.digest());
        }
    }

    fn starting_at<'a>(
        &'a self,
        subject: &Subject,
        field: &str,
    ) -> impl Iterator<Item = (u64, &'a Arc<Record>)> + use<'a> {
        let subject = subject.clone();
        self.by_field
            .range((subject.clone(), field.to_owned(), 0)..)
            .take_while(move |(own, ..)| *own == subject)
            .filter_map(|(.., number)| Some((*number, self.get(*number)?)))
    }

    pub fn of_subject<'a>(
        &'a self,
        subject: &Subject,
    ) -> impl Iterator<Item = (u64, &'a Arc<Record>)> + use<'a> {
        self.starting_at(subject, "")
    }

    pub fn of_field<'a>(
        &'a self,
        subject: &Subject,
        field: &'a str,
    ) -> impl Iterator<Item = &'a Record> + use<'a> {
        self.starting_at(subject, field)
            .map(|(_, record)| &**record)
            .take_while(move |record| record.field == field)
    }

    pub fn of_kind(&self, kind: SubjectKind) -> impl Iterator<Item = &Arc<Record>> {
        let keys = self.by_field.range((kind.named(""), String::new(), 0)..);
        keys.take_while(move |(subject, ..)| subject.kind == kind)
            .filter_map(|(.., number)| self.get(*number))
    }

    pub fn get(&self, number: u64) -> Option<&Arc<Record>> {
        self.by_number.get(&number)
    }

    pub fn after(&self, number: u64) -> impl DoubleEndedIterator<Item = (u64, &Arc<Record>)> {
        self.by_number
            .range((Bound::Excluded(number), Bound::Unbounded))
            .map(|(number, record)| (*number, record))
    }

    pub fn last_number(&self) -> u64 {
        self.by_number.last_key_value().map_or(0, |(number, _)| *number)
    }

    pub fn highest_version(&self) -> u64 {
        self.highest_version
    }

    /// Returns a value that is the same for sets with the same records.
    pub fn digest(&self) -> u64 {
        self.digest
    }

    pub(crate) fn droppable_count(&self) -> usize {
        self.droppable.len()
    }

    pub(crate) fn kept_count(&self) -> usize {
        self.by_number.len() - self.droppable.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn order_of_arrival_makes_no_difference() {
        let all = || Scope::Among(vec!["a".into(), "b".into()]);
        let only = || Scope::Only("b".into());
        let records = [
            (1, "queues", only()),
            (2, "", all()),
            (3, "queues", all()),
            (4, "order", only()),
            (5, "queues", only()),
            (6, "order", Scope::Among(vec!["b".into()])),
        ]
        .map(|(version, field, scope)| {
            Arc::new(Record {
                version,
                subject: SubjectKind::Topic.named("t"),
                field: field.into(),
                scope,
                value: vec![],
            })
        });
        let mut digests = BTreeSet::new();
        for mut permutation in 0..720 {
            let (mut left, mut set) = (records.to_vec(), RecordSet::default());
            while !left.is_empty() {
                let index = permutation % left.len();
                permutation /= left.len();
                set.merge(left.remove(index));
            }
            assert_eq!(
                BTreeSet::from_iter(set.after(0).map(|(_, record)| record.version)),
                [2, 3, 5, 6].into()
            );
            assert!(records.iter().all(|record| !set.lacks(record)));
            digests.insert(set.digest());
        }
        assert_eq!(digests.len(), 1);
    }
}
