//! The events of a pop workload. Every message has a number as its body. Times are monotonic.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The number of retries after which a message becomes a dead letter.
pub(super) const RETRIES_MAX: i32 = 2;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum PopGroup {
    Concurrent,
    Orderly,
    /// The group of gRPC push consumers.
    Pushed,
}

impl PopGroup {
    pub const ALL: [Self; 3] = [Self::Concurrent, Self::Orderly, Self::Pushed];

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Concurrent => "popping",
            Self::Orderly => "popping-in-order",
            Self::Pushed => "pushed",
        }
    }
}

/// A message's queue and offset.
pub(super) type Position = (i32, i64);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum AckOutcome {
    /// The acknowledgement may take effect at any later time.
    Unknown,
    /// The message was not in flight any more. If a member has repeated the request after a failover, the first try was the cause.
    Refused(Duration),
    Confirmed(Duration),
}

#[derive(Clone, Debug)]
pub(super) struct Delivery {
    pub(super) group: PopGroup,
    pub(super) number: u64,
    /// The broker dates each attempt of a gRPC send, and its retries and dead letters keep that time.
    pub(super) born_ms: i64,
    pub(super) reconsume_times: i32,
    pub(super) asked_at: Duration,
    pub(super) received_at: Duration,
    /// The offset of the first message that the same answer had from this queue.
    pub(super) batch_start: i64,
    /// The time at which the acknowledgement was sent, and its outcome.
    pub(super) ack: Option<(Duration, AckOutcome)>,
}

/// The broker's answer to a recall.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RecallAnswer {
    Recalled,
    Delivered,
    Unknown,
}

#[derive(Clone, Debug, Default)]
pub struct PopHistory {
    /// The numbers of the messages whose sends were confirmed.
    pub(super) stored: BTreeMap<Position, u64>,
    /// The repeated sends during which the queue has expired beyond its end at their first attempt. Only these may be stored twice.
    pub(super) outlived: BTreeSet<u64>,
    pub(super) deliveries: Vec<Delivery>,
    /// The committed offsets of the orderly group, with the times of the answers.
    pub(super) committed: Vec<(Position, Duration)>,
    pub(super) recalls: BTreeMap<u64, RecallAnswer>,
    pub(super) next_number: u64,
}

impl PopHistory {
    /// Returns the offset after the last confirmed send to a queue.
    pub(super) fn confirmed_end(&self, queue: i32) -> i64 {
        self.stored.range((queue, 0)..(queue + 1, 0)).next_back().map_or(0, |((_, offset), _)| offset + 1)
    }

    pub fn operation_count(&self) -> u64 {
        (self.stored.len() + self.deliveries.len() + self.committed.len() + self.recalls.len()) as u64
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) struct StoredCopy {
    pub(super) number: u64,
    pub(super) born_ms: i64,
}

/// The content of the topics after all groups have consumed everything.
#[derive(Clone, Debug, Default)]
pub struct FinalState {
    pub(super) dead_letters: Vec<(PopGroup, StoredCopy)>,
    /// The messages with a delivery time that were delivered.
    pub(super) delivered: BTreeSet<u64>,
    /// The first offset of each popped queue. Messages below it have expired.
    pub(super) first_offsets: BTreeMap<i32, i64>,
}
