//! The facts that clients and operators learn from the broker's answers. Messages are named by their numbers.

use super::step::{Filter, Protocol, Verdict};

/// The delay of a failed message's retry, and of the delay level 2.
pub(super) const RETRY_DELAY_MS: i64 = 5000;

#[derive(Clone, Debug)]
pub(super) enum Event {
    /// A send was acknowledged. A half message has no due time.
    Sent {
        message: usize,
        topic: usize,
        due_ms: Option<i64>,
    },
    Committed {
        message: usize,
    },
    /// A message was recalled or rolled back.
    Withdrawn {
        message: usize,
    },
    /// A recall or the decision of a transaction was refused, or the transaction is not listed.
    Missed {
        message: usize,
    },
    Received(Batch),
    /// A consumer has answered for a popped message. `is_accepted` is false if the broker has refused that.
    Answered {
        group: usize,
        message: usize,
        batch: usize,
        verdict: Verdict,
        is_accepted: bool,
    },
    /// A consumer has processed a pulled message. `is_committed` is true if its offset is past the message.
    Processed {
        group: usize,
        message: usize,
        verdict: Verdict,
        is_committed: bool,
    },
    /// A group has got an offset in a topic.
    Began {
        group: usize,
        topic: usize,
    },
    Crashed {
        group: usize,
        consumer: usize,
    },
    /// The broker cannot know whether its last answers have reached this consumer.
    Interrupted {
        group: usize,
        consumer: usize,
    },
    /// A group is about to pull, or was told to.
    TurnedToPull {
        group: usize,
    },
    Moved {
        group: usize,
        topic: usize,
        to: Position,
        may_skip: bool,
    },
    /// A consumer group has got the retries of another one, together with its offsets.
    RetriesCopied {
        source: usize,
        group: usize,
    },
    TopicDeleted {
        topic: usize,
    },
    GroupDeleted {
        group: usize,
        keeps_offsets: bool,
    },
    LeaseEnded {
        group: usize,
        message: usize,
        is_acknowledged: bool,
    },
    Resent {
        group: usize,
        message: usize,
    },
    /// A setting of the broker or an attribute of a topic has changed.
    Configured {
        topic: Option<usize>,
        key: String,
        value: String,
    },
}

/// The answer to a pull or pop.
#[derive(Clone, Debug)]
pub(super) struct Batch {
    pub(super) id: usize,
    pub(super) group: usize,
    pub(super) consumer: usize,
    pub(super) topic: usize,
    /// The queues of the topic that were asked.
    pub(super) queues: std::ops::Range<u32>,
    pub(super) protocol: Protocol,
    pub(super) filter: Filter,
    pub(super) is_orderly: bool,
    pub(super) invisible_ms: i64,
    pub(super) messages: Vec<usize>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Position {
    End,
    Time(i64),
    Offset { queue: u32, offset: u64 },
}
