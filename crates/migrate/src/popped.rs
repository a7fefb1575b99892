//! Finds RocketMQ's messages in flight. Their group's offset has passed them, so they are in no backlog.
//!
//! A pop and each acknowledgement is a record that waits as a timer until the invisible time ends, and then
//! in the revive topic until the broker has made retries of the messages without an acknowledgement.

use std::collections::BTreeSet;

use anyhow::{Context, bail};
use raftmq_message::RecordView;
use raftmq_message::properties::names;
use serde::Deserialize;

#[derive(Clone, Deserialize, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Pop {
    #[serde(rename = "c", alias = "cId", alias = "CId", alias = "consumerGroup")]
    pub(crate) group: String,
    #[serde(rename = "t", alias = "topic")]
    pub(crate) topic: String,
    #[serde(rename = "q", alias = "queueId")]
    pub(crate) queue_id: i32,
    #[serde(rename = "pt", alias = "popTime")]
    time_ms: i64,
    #[serde(rename = "so", alias = "startOffset")]
    start: i64,
}

#[derive(Deserialize)]
struct PoppedOffsets {
    #[serde(rename = "n")]
    count: u8,
    /// Each message's distance from the start, unless the messages follow each other.
    #[serde(rename = "d", default)]
    distances: Vec<i64>,
}

#[derive(Deserialize)]
struct AcknowledgedOffsets {
    #[serde(rename = "ao", alias = "ackOffset")]
    single: Option<i64>,
    #[serde(rename = "aol", alias = "ackOffsetList")]
    batch: Option<Vec<i64>>,
}

#[derive(Default)]
pub(crate) struct PopRecords {
    popped: BTreeSet<(Pop, i64)>,
    acknowledged: BTreeSet<(Pop, i64)>,
}

impl PopRecords {
    /// Adds a record, which may come twice and in any order.
    pub(crate) fn add(&mut self, record: &RecordView<'_>) -> anyhow::Result<()> {
        let pop: Pop = serde_json::from_slice(record.body()).context("cannot read the record of a pop")?;
        match record.property(names::TAGS).unwrap_or_default() {
            "ck" => {
                let offsets: PoppedOffsets = serde_json::from_slice(record.body())?;
                for index in 0..offsets.count {
                    let distance = offsets.distances.get(usize::from(index)).copied().unwrap_or(index.into());
                    self.popped.insert((pop.clone(), pop.start.saturating_add(distance)));
                }
            }
            "ack" | "bAck" => {
                let offsets: AcknowledgedOffsets = serde_json::from_slice(record.body())?;
                let offsets = offsets.batch.unwrap_or_else(|| Vec::from_iter(offsets.single));
                self.acknowledged.extend(offsets.into_iter().map(|offset| (pop.clone(), offset)));
            }
            tag => bail!(
                "cannot read the old broker's record of popped messages, because the record has the \
                 unknown type (tag) {tag:?}"
            ),
        }
        Ok(())
    }

    pub(crate) fn len(&self) -> usize {
        self.popped.len() + self.acknowledged.len()
    }

    /// Returns the pop and the offset of each message without an acknowledgement.
    pub(crate) fn in_flight(&self) -> impl Iterator<Item = &(Pop, i64)> {
        self.popped.difference(&self.acknowledged)
    }
}
