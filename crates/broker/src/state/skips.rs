//! The table that tells how consumer groups got past messages without consuming them. Only timelines read it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;
use std::sync::Arc;

use parking_lot::RwLock;
use raftmq_raft::{FeatureLevel, Table};
use raftmq_store::StoreError;
use serde::{Deserialize, Serialize};

use super::events::HISTORY_FEATURE_LEVEL;

/// Beyond this size, the table is emptied and begins again.
const BYTES_MAX: usize = 32 << 20;
/// Beyond this size, a consumer group forgets its oldest steps in a topic.
const HISTORY_BYTES_MAX: usize = 128 << 10;
/// An estimate for the names and the nodes of the maps.
const HISTORY_OVERHEAD_BYTES: usize = 1024;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SkipCause {
    Reset,
    /// The consumer group began to read the queue at a later offset.
    LateStart,
    /// An operator has given up deferred messages.
    Discarded,
    /// An operator has acknowledged a message in flight.
    Acknowledged,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Jump {
    Skip(SkipCause),
    /// Some of these messages may have been skipped.
    Unclear,
    /// The messages had been passed, and are read again.
    Rewind,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Span {
    pub(crate) queue_id: u32,
    pub(crate) offsets: Range<u64>,
    pub(crate) jump: Jump,
}

/// The types and expressions of a consumer group's filters. An empty set takes every message.
pub(crate) type FilterTexts = BTreeSet<(String, String)>;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum ReadingStep {
    Jumps(Vec<Span>),
    /// The filters change within a range of each queue: that of the messages which are fetched, but not committed.
    Filters {
        filters: FilterTexts,
        cursors: Vec<(u32, Range<u64>)>,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RecordedStep {
    pub physical_offset: u64,
    pub time_ms: Option<i64>,
    pub step: ReadingStep,
}

/// The record of one consumer group in one topic.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ReadingHistory {
    /// Steps that concern the messages below this physical offset may be missing.
    pub complete_from: u64,
    /// The filters before the first step.
    pub filters: FilterTexts,
    pub steps: VecDeque<RecordedStep>,
}

fn bytes_of(filters: &FilterTexts) -> usize {
    filters.iter().map(|(kind, expression)| size_of::<[String; 16]>() + kind.len() + expression.len()).sum()
}

impl ReadingHistory {
    fn bytes(&self) -> usize {
        let of_step = |recorded: &RecordedStep| match &recorded.step {
            ReadingStep::Jumps(spans) => size_of_val(&spans[..]),
            ReadingStep::Filters { filters, cursors } => bytes_of(filters) + size_of_val(&cursors[..]),
        };
        let of_steps: usize = self.steps.iter().map(|step| size_of_val(step) + of_step(step)).sum();
        HISTORY_OVERHEAD_BYTES + bytes_of(&self.filters) + of_steps
    }

    pub(crate) fn latest_filters(&self) -> &FilterTexts {
        let latest = self.steps.iter().rev().find_map(|recorded| match &recorded.step {
            ReadingStep::Filters { filters, .. } => Some(filters),
            ReadingStep::Jumps(_) => None,
        });
        latest.unwrap_or(&self.filters)
    }

    fn push(&mut self, step: RecordedStep) {
        self.steps.push_back(step);
        while self.bytes() > HISTORY_BYTES_MAX
            && let Some(oldest) = self.steps.pop_front()
        {
            self.complete_from = oldest.physical_offset;
            if let ReadingStep::Filters { filters, .. } = oldest.step {
                self.filters = filters;
            }
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum SkipCommand {
    /// Begins the record. It covers the earlier messages too if no consumer group has read anything yet.
    Begin {
        is_unread: bool,
    },
    Add {
        group: String,
        topic: String,
        time_ms: Option<i64>,
        step: ReadingStep,
    },
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SkipsImage {
    /// The physical offset from which messages are covered; `None` while nothing is recorded.
    begin: Option<u64>,
    by_group: BTreeMap<String, BTreeMap<String, ReadingHistory>>,
    bytes: usize,
}

#[derive(Debug, Default)]
pub(crate) struct Skips(RwLock<Arc<SkipsImage>>);

impl Skips {
    pub(crate) fn has_begun(&self) -> bool {
        self.0.read().begin.is_some()
    }

    /// Returns the estimated size in bytes, and its limit.
    pub(crate) fn usage(&self) -> (usize, usize) {
        (self.0.read().bytes, BYTES_MAX)
    }

    pub(crate) fn history(&self, group: &str, topic: &str) -> ReadingHistory {
        let table = self.0.read();
        let own = table.by_group.get(group).and_then(|topics| topics.get(topic)).cloned().unwrap_or_default();
        ReadingHistory { complete_from: own.complete_from.max(table.begin.unwrap_or(u64::MAX)), ..own }
    }

    pub(super) fn add(&self, group: &str, topic: &str, step: RecordedStep) {
        let mut guard = self.0.write();
        if guard.begin.is_none() || matches!(&step.step, ReadingStep::Jumps(spans) if spans.is_empty()) {
            return;
        }
        let table = Arc::make_mut(&mut guard);
        let topics = table.by_group.entry(group.to_owned()).or_default();
        table.bytes = table.bytes.saturating_sub(topics.get(topic).map_or(0, ReadingHistory::bytes));
        let history = topics.entry(topic.to_owned()).or_default();
        history.push(step);
        table.bytes += history.bytes();
        if table.bytes > BYTES_MAX {
            *table = SkipsImage::default();
        }
    }

    pub(super) fn forget_group(&self, group: &str) {
        let mut guard = self.0.write();
        let table = Arc::make_mut(&mut guard);
        let topics = table.by_group.remove(group).unwrap_or_default();
        table.bytes = table.bytes.saturating_sub(topics.values().map(ReadingHistory::bytes).sum());
    }

    pub(super) fn forget_topic(&self, topic: &str) {
        let mut guard = self.0.write();
        let SkipsImage { by_group, bytes, .. } = Arc::make_mut(&mut guard);
        by_group.retain(|_, topics| {
            *bytes = bytes.saturating_sub(topics.remove(topic).map_or(0, |history| history.bytes()));
            !topics.is_empty()
        });
    }
}

impl Table for Skips {
    const ID: u8 = 36;
    const NAME: &'static str = "skipped messages";
    const IMAGE_VERSION: u8 = 1;
    type Command = SkipCommand;
    type Outcome = ();
    type Image = SkipsImage;

    fn level(_: &SkipCommand) -> FeatureLevel {
        HISTORY_FEATURE_LEVEL
    }

    fn apply(&self, command: SkipCommand) -> Result<(), StoreError> {
        self.apply_at(command, 0)
    }

    fn apply_at(&self, command: SkipCommand, physical_offset: u64) -> Result<(), StoreError> {
        match command {
            SkipCommand::Begin { is_unread } => {
                Arc::make_mut(&mut self.0.write()).begin.get_or_insert(if is_unread {
                    0
                } else {
                    physical_offset
                });
            }
            SkipCommand::Add { group, topic, time_ms, step } => {
                self.add(&group, &topic, RecordedStep { physical_offset, time_ms, step });
            }
        }
        Ok(())
    }

    fn has_image(&self) -> bool {
        self.has_begun()
    }

    fn capture_image(&self) -> impl FnOnce() -> SkipsImage + Send + Sync + 'static {
        let table = self.0.read().clone();
        move || Arc::unwrap_or_clone(table)
    }

    fn restore(&self, image: SkipsImage) -> Result<(), StoreError> {
        *self.0.write() = image.into();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn table_is_bounded_and_knows_where_its_record_ends() {
        let table = Skips::default();
        let add = |group: u64, physical_offset| {
            let spans = vec![Span { queue_id: 0, offsets: 0..1, jump: Jump::Unclear }; 3000];
            table.add(
                &group.to_string(),
                "T",
                RecordedStep { physical_offset, time_ms: None, step: ReadingStep::Jumps(spans) },
            );
        };
        let complete_from = || table.history("0", "T").complete_from;
        add(0, 1);
        assert_eq!((complete_from(), table.has_image()), (u64::MAX, false));
        table.apply_at(SkipCommand::Begin { is_unread: false }, 5).unwrap();
        add(0, 10);
        assert_eq!(complete_from(), 5);
        add(0, 20);
        assert_eq!(complete_from(), 10);
        table.forget_topic("T");
        assert_eq!((complete_from(), table.0.read().bytes), (5, 0));
        (0..500).for_each(|group| add(group, 30));
        assert_eq!((complete_from(), table.0.read().bytes), (u64::MAX, 0));
    }
}
