//! [`View`]: the records that hold for one broker group.

use std::sync::Arc;

use raftmq_broker::state::{Record, RecordSet, Scope, Subject};

use super::roster;

pub struct View<'a> {
    pub(super) set: &'a RecordSet,
    broker: &'a str,
    generation_start: u64,
    entered_at: u64,
}

impl<'a> View<'a> {
    pub fn new(set: &'a RecordSet, broker: &'a str) -> Self {
        let entered_at = roster::entered_at(set, broker).unwrap_or(u64::MAX);
        Self { set, broker, generation_start: roster::generation_start(set, broker), entered_at }
    }

    fn is_addressed_by(&self, record: &Record) -> bool {
        let since = match record.scope {
            Scope::Only(_) => self.generation_start,
            Scope::Among(_) => self.entered_at.max(self.generation_start),
        };
        record.version >= since && record.scope.includes(self.broker)
    }

    /// Returns true if a record is meant for this broker group, and no newer one has the same value.
    pub(crate) fn is_current(&self, record: &Record) -> bool {
        self.is_addressed_by(record)
            && !self.set.rivals_of(record).any(|rival| rival > record && self.is_addressed_by(rival))
    }

    /// Returns the current records of a subject, the oldest first.
    pub(crate) fn of(&self, subject: &Subject) -> Vec<Arc<Record>> {
        let all = self.set.of_subject(subject).map(|(_, record)| record);
        let mut current: Vec<_> = all.filter(|record| self.is_current(record)).cloned().collect();
        current.sort();
        current
    }
}
