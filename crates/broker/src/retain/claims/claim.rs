//! The kinds of claims: how far each one reaches, and what overrides it.

use std::fmt;
use std::time::Duration;

use super::rules::Rules;
use super::stored::{Reason, Stored};

/// The reason of the hold while expiry is paused.
pub const PAUSED_HOLD: &str = "messages that stay until `raftmq settings set expiry_paused false`";
/// The reason of the hold of segments that wait for their upload.
pub const UNARCHIVED_HOLD: &str = "messages that are not archived yet";
/// The reason of the hold against the local limits of a segment that is archived without an index of its children.
pub const CHILDREN_HOLD: &str =
    "messages of lite topics or light queues that an earlier release has archived";

/// The messages of a topic that a consumer group has not consumed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct BacklogClaim {
    pub(crate) group: String,
    pub(crate) topic: String,
    /// The physical offset of the first one.
    pub(crate) from: u64,
}

/// A reason to keep something. A field `from` is the physical offset of the first message that is claimed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Claim {
    /// `expiry_paused` keeps everything.
    Pause,
    /// `retention_hours` keeps the segments, and the topics without a time of their own.
    BrokerRetention,
    /// A topic, a lite topic or an unused consumer group is kept for a time of its own.
    OwnTime(Duration),
    /// A backlog keeps its consumer group for good, and its messages for `retain_unconsumed_hours`.
    Backlog(BacklogClaim),
    /// Unconsumed retries stay for the time of the topic that they are from.
    Retries { from: u64, time: Duration },
    /// The copy of a resent dead letter is its only mark, so a retry topic stays as long as the dead letters.
    ResendMarks(Duration),
    /// Messages wait for their time, a decision or an acknowledgement, and are not carried now.
    Pending { from: u64, by: String },
    /// A segment that is archived without an index of its children stays on the disks for the broker's time.
    Children,
    /// The segments from here on are not safely in the archive.
    Unarchived { from: u64 },
    /// A topic has messages in an object that have not expired.
    Unexpired,
    /// A deleted topic can be rescued for `retention_hours` after its deletion.
    Rescue { deleted_ms: i64 },
    /// A consumer group has offsets, dead letters or settings that a new one of its name would lack.
    GroupState,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Rank {
    Soft,
    Firm,
    Absolute,
}

impl Claim {
    /// Returns the claim of a topic's retention time.
    pub(crate) fn of_topic(own_time: Option<Duration>) -> Self {
        own_time.map_or(Self::BrokerRetention, Self::OwnTime)
    }

    pub(super) fn own_time(&self) -> Option<Duration> {
        match self {
            Self::OwnTime(time) => Some(*time),
            _ => None,
        }
    }

    pub(super) fn is_retention_time(&self) -> bool {
        matches!(self, Self::BrokerRetention | Self::OwnTime(_))
    }

    /// Returns the physical offset of the first message that is claimed, unless the claim names none.
    pub(crate) fn first_message(&self) -> Option<u64> {
        match self {
            Self::Backlog(BacklogClaim { from, .. })
            | Self::Retries { from, .. }
            | Self::Pending { from, .. } => Some(*from),
            _ => None,
        }
    }

    /// Returns true if the claim applies to `stored` now. `own_time` is the time that `stored` has of its own.
    pub(super) fn covers(&self, stored: &Stored, rules: &Rules, own_time: Option<Duration>) -> bool {
        let settings = &rules.settings;
        let is_younger = |age: Duration| rules.is_younger(stored.last_ms(), age);
        let is_in_log = matches!(stored, Stored::Segment { .. } | Stored::LogMessages(_));
        let is_retained = |time: Duration| is_in_log && !rules.is_deletion_time || is_younger(time);
        match self {
            Self::Pause | Self::Unexpired | Self::GroupState => true,
            // In the log, the topics without a time of their own expire only with their segments.
            Self::BrokerRetention => matches!(stored, Stored::LogMessages(_)) || is_retained(settings.time),
            Self::OwnTime(time) => is_retained(*time),
            Self::Backlog(backlog) => {
                let is_waited_for = |time: Duration| {
                    stored.reaches(backlog.from) && is_younger(time.saturating_add(settings.unconsumed))
                };
                match stored {
                    Stored::ConsumerGroup { .. } => true,
                    Stored::LiteTopic { .. } => own_time.is_some_and(is_waited_for),
                    Stored::Segment { is_archived: true, .. } => false,
                    // A backlog prolongs the broker's time, but not a topic's own one.
                    _ => own_time.is_none() && is_waited_for(settings.time),
                }
            }
            Self::Retries { from, time } => stored.reaches(*from) && is_younger(*time),
            Self::ResendMarks(time) => is_younger(*time),
            Self::Pending { from, .. } => stored.reaches(*from),
            Self::Children => is_retained(settings.time),
            Self::Unarchived { from } => {
                stored.reaches(*from) && (!settings.deletes_unarchived || is_retained(settings.time))
            }
            Self::Rescue { deleted_ms } => rules.is_younger(*deleted_ms, settings.time),
        }
    }

    pub(super) fn rank(&self, rules: &Rules) -> Rank {
        match self {
            Self::BrokerRetention => Rank::Soft,
            Self::Unarchived { .. } if rules.settings.deletes_unarchived => Rank::Firm,
            Self::Backlog(_) | Self::Children => Rank::Firm,
            Self::Pause
            | Self::OwnTime(_)
            | Self::Retries { .. }
            | Self::ResendMarks(_)
            | Self::Pending { .. }
            | Self::Unarchived { .. }
            | Self::Unexpired
            | Self::Rescue { .. }
            | Self::GroupState => Rank::Absolute,
        }
    }

    pub(super) fn yields_to(&self, reason: Reason, rules: &Rules) -> bool {
        match reason {
            Reason::Unclaimed => false,
            Reason::LocalLimit => self.rank(rules) == Rank::Soft,
            Reason::SizeLimit | Reason::FullDisk => self.rank(rules) <= Rank::Firm,
        }
    }
}

/// Names what is claimed, for operators.
impl fmt::Display for Claim {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::Backlog(BacklogClaim { group, topic, .. }) => {
                return write!(
                    formatter,
                    "messages of {topic} that the consumer group {group} has not consumed"
                );
            }
            Self::Pause => PAUSED_HOLD,
            Self::Children => CHILDREN_HOLD,
            Self::Unarchived { .. } => UNARCHIVED_HOLD,
            Self::Pending { by, .. } => by,
            Self::BrokerRetention | Self::OwnTime(_) | Self::Unexpired => "messages that have not expired",
            Self::Retries { .. } => "retries that are not consumed",
            Self::ResendMarks(_) => "the marks of resent dead letters",
            Self::Rescue { .. } => "messages of a deleted topic that can still be rescued",
            Self::GroupState => "the offsets, dead letters or settings of a consumer group",
        })
    }
}
