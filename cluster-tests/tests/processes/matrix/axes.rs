//! The axes of the matrix. Everything that depends on an axis matches on it without a default, so a new variant does not
//! compile until its cells exist.

use clap::ValueEnum;
use raftmq_broker::queue::QueueKind;

/// The kind of queue from which a consumer group reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Kind {
    Ordinary,
    Retries,
    DeadLetters,
    LiteTopic,
    LightQueue,
}

/// This ties the axis to the broker's own list of kinds.
impl From<QueueKind> for Kind {
    fn from(kind: QueueKind) -> Self {
        match kind {
            QueueKind::Ordinary => Self::Ordinary,
            QueueKind::Retries => Self::Retries,
            QueueKind::DeadLetters => Self::DeadLetters,
            QueueKind::LiteTopic => Self::LiteTopic,
            QueueKind::LightQueue => Self::LightQueue,
        }
    }
}

impl Kind {
    /// Returns true for the queues that a producer's message enters by itself, without a consumer that fails.
    pub(super) fn is_filled_by_producers(self) -> bool {
        match self {
            Self::Ordinary | Self::LiteTopic | Self::LightQueue => true,
            Self::Retries | Self::DeadLetters => false,
        }
    }

    /// Returns true for the queues that point to the messages of a topic, and are always consumed in order.
    pub(super) fn is_child(self) -> bool {
        match self {
            Self::LiteTopic | Self::LightQueue => true,
            Self::Ordinary | Self::Retries | Self::DeadLetters => false,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Message {
    Plain,
    Ordered,
    Delayed,
    Transactional,
    WithPriority,
}

impl Message {
    /// Returns the attribute `message.type` of a topic for such messages.
    pub(super) fn topic_type(self) -> &'static str {
        match self {
            Self::Plain => "NORMAL",
            Self::Ordered => "FIFO",
            Self::Delayed => "DELAY",
            Self::Transactional => "TRANSACTION",
            Self::WithPriority => "PRIORITY",
        }
    }

    /// Returns true for the messages that wait before they enter their queue.
    pub(super) fn can_wait(self) -> bool {
        match self {
            Self::Delayed | Self::Transactional => true,
            Self::Plain | Self::Ordered | Self::WithPriority => false,
        }
    }
}

/// The place of the messages when an operation begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Place {
    Log,
    /// The messages were pending when their segment left the disk: they were waiting, or in flight.
    Carried,
    Archive,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Operation {
    Consume,
    Search,
    Lag,
    Reset,
    CopyOffsets,
    Resend,
    Resize,
    Expire,
    Delete,
    BackUp,
    Restore,
    Rescue,
    Deny,
    /// The consumer group is paused, and then gets a rate limit.
    Throttle,
    /// Two versions of a consumer run side by side, and only the filter of the new one matches the messages.
    ChangeFilter,
    /// A lane takes all messages, and ends before it has consumed them.
    Lane,
}
