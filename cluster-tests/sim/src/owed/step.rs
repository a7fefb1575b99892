//! The steps of a sequence. A step is valid in every state, so a sequence stays valid when steps are removed.

use serde::{Deserialize, Serialize};
use serde_json::Value;

pub(super) const GROUPS: usize = 2;
pub(super) const TOPICS: usize = 2;
pub(super) const CONSUMERS_PER_GROUP: usize = 2;
pub(super) const QUEUES_MAX: u32 = 3;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Sequence {
    /// Decides the delays of the network and the disks.
    pub seed: u64,
    pub names: Names,
    pub steps: Vec<Step>,
}

/// The names of the groups and topics, which steps refer to by index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Names {
    Plain,
    /// One group's retry topic has the name of the other's pop retries.
    GroupLikePair,
    /// The pop retries of two pairs of group and topic have the same name.
    EqualPairs,
    Longest,
    /// No drawn sequence has these names.
    Apart,
}

impl Names {
    /// The indexes from [`GROUPS`] on stand for lanes.
    pub(super) fn group(self, index: usize) -> String {
        match self {
            _ if index >= GROUPS => format!("lane-{index}"),
            Self::Plain => ["billing", "shipping"][index].to_owned(),
            Self::GroupLikePair | Self::EqualPairs => ["shop", "shop_orders"][index].to_owned(),
            Self::Longest => format!("{index:g>120}"),
            Self::Apart => format!("reader-{index}"),
        }
    }

    pub(super) fn topic(self, index: usize) -> String {
        match self {
            Self::Plain | Self::GroupLikePair => ["orders", "eu"][index].to_owned(),
            Self::EqualPairs => ["orders_eu", "eu"][index].to_owned(),
            Self::Longest => format!("{index:t>127}"),
            Self::Apart => format!("reminders-{index}"),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Step {
    Send {
        topic: usize,
        queue: u32,
        count: usize,
        kind: SendKind,
        via: Via,
    },
    /// Decides the oldest open transaction.
    EndTransaction {
        commits: bool,
        via: Via,
    },
    /// Recalls the newest timer message.
    Recall {
        via: Via,
    },
    /// Fills a segment with messages of another topic, so that the earlier ones can expire.
    FillSegment,

    /// Asks for one message for each verdict.
    Consume {
        group: usize,
        consumer: usize,
        topic: usize,
        invisible_s: u32,
        verdicts: Vec<Verdict>,
    },
    /// Finishes the message that a consumer has held longest, even if its lease is over.
    Finish {
        group: usize,
        consumer: usize,
        verdict: Verdict,
    },
    Crash {
        group: usize,
        consumer: usize,
    },
    Reconnect {
        group: usize,
        consumer: usize,
    },
    Subscribe {
        group: usize,
        filter: Filter,
    },
    /// Replaces a group's consumers. They pull until the first such step.
    Switch {
        group: usize,
        protocol: Protocol,
    },

    SetMode {
        group: usize,
        topic: usize,
        pops: bool,
        via: Via,
    },
    PutTopic {
        topic: usize,
        read_queues: u32,
        write_queues: u32,
        permission: i32,
        via: Via,
    },
    SetTopicAttribute {
        topic: usize,
        name: String,
        value: String,
    },
    DeleteTopic {
        topic: usize,
        via: Via,
    },
    PutGroup {
        group: usize,
        max_retries: u32,
        orderly: bool,
        enabled: bool,
    },
    /// Sets one field of RocketMQ's `SubscriptionGroupConfig`.
    SetGroupField {
        group: usize,
        name: String,
        value: Value,
        via: Via,
    },
    DeleteGroup {
        group: usize,
        via: Via,
    },
    Reset {
        group: usize,
        topic: usize,
        to: Target,
        via: Via,
    },
    /// Gives a group the offsets of the other one.
    CopyOffsets {
        group: usize,
        via: Via,
    },
    /// Ends the lease of the oldest message in flight.
    EndLease {
        group: usize,
        acknowledges: bool,
    },
    /// Resends all dead letters that were not resent, or else the newest one.
    Resend {
        group: usize,
        all: bool,
    },
    Set {
        key: String,
        value: String,
        via: Via,
    },
    /// Sends a request without fields that cleans something up.
    Clean {
        code: i32,
    },
    Lite(LiteStep),
    Deploy(DeployStep),

    Wait {
        seconds: u32,
    },
    /// The consumers end, and the nodes are suspended for this time.
    Sleep {
        hours: u32,
    },
    /// Lets all segments so far expire, whatever is pending in them. Then messages are kept for days again.
    ExpireLog,
    /// Does the same, but first makes a step in a later segment.
    ExpireLogBefore(LiteStep),
    /// Moves all segments so far to the archive. Only a sequence with this step has one.
    Archive,
    Restart {
        loses_power: bool,
    },
    ChangeLeader {
        how: LeaderChange,
    },
}

impl Step {
    pub(super) fn may_expire_messages(&self) -> bool {
        matches!(self, Self::Sleep { .. } | Self::ExpireLog | Self::ExpireLogBefore(_))
    }
}

/// The interface of a step. A step that an interface does not offer uses remoting.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Via {
    Remoting,
    /// The request's other form: a batch or list, a reset without force, or a deletion that keeps offsets.
    Variant,
    Grpc,
    Api,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SendKind {
    Plain,
    Fifo,
    /// The step's queue is the message's priority.
    Priority,
    /// The producer sends the message twice, as after a lost answer.
    Repeated,
    DelayLevel,
    Timer {
        seconds: u32,
    },
    Transaction,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Protocol {
    #[default]
    Pull,
    Pop,
    GrpcSimple,
    GrpcPush,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Verdict {
    Ack,
    Fail,
    /// The consumer asks for a dead letter.
    GiveUp,
    Hang,
}

/// A subscription. Messages are tagged `even` or `odd` by their number.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Filter {
    #[default]
    All,
    EvenByTag,
    OddBySql,
}

impl Filter {
    pub(super) fn accepts(self, message: usize) -> bool {
        self == Self::All || (self == Self::EvenByTag) == message.is_multiple_of(2)
    }

    pub(super) fn language(self) -> &'static str {
        if self == Self::OddBySql { "SQL92" } else { "TAG" }
    }

    pub(super) fn expression(self) -> &'static str {
        match self {
            Self::All => "*",
            Self::EvenByTag => "even",
            Self::OddBySql => "TAGS = 'odd'",
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Target {
    First,
    Last,
    Offset { queue: u32, offset: u64 },
    SecondsAgo(u32),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LeaderChange {
    Transfer,
    StepDown,
    Kill,
    /// A follower loses its disk, gets the leader's snapshot and log, and then leads.
    ToRebuiltMember,
}

/// A consumer of lite topics, or a consumer in a deployment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Client {
    pub group: usize,
    pub index: usize,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum LiteStep {
    Send {
        children: Vec<usize>,
    },
    Subscribe {
        client: Client,
        children: Vec<usize>,
    },
    Unsubscribe {
        client: Client,
        child: usize,
    },
    /// Receives a batch. A message that fails or hangs takes the later ones of its child along.
    Consume {
        client: Client,
        verdicts: Vec<Verdict>,
    },
    /// Answers for all messages that hang.
    Finish {
        verdict: Verdict,
    },
    /// Changes a setting or, if the key has a dot, an attribute of all groups.
    Set {
        key: String,
        value: String,
    },
    RecreateParent,
    RecreateGroup {
        group: usize,
    },
}

/// A step for the first consumer group and its lanes. A step that names a lane does nothing before that lane is created.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum DeployStep {
    /// Sets the protocol of all consumers. The step does nothing once a consumer has started.
    UseProtocol {
        protocol: Protocol,
    },
    /// Lets all further lanes that are created with an expression be isolated.
    UseIsolation,
    /// Replaces one consumer by a version with this filter. Only a consumer of the base group can drop the last topic.
    Start {
        client: Client,
        filter: Filter,
        drops_topic: bool,
    },
    Stop {
        client: Client,
    },
    Consume {
        client: Client,
        topic: usize,
        verdicts: Vec<Verdict>,
    },
    /// Creates a lane, or changes its rule.
    SetRule {
        lane: usize,
        rule: LaneRule,
    },
    EndLane {
        lane: usize,
    },
    /// Stops the consumers of a lane, gives the lane an idle time, and waits until the lane has ended.
    AbandonLane {
        lane: usize,
    },
    Pause {
        group: usize,
        is_on: bool,
    },
    Limit {
        group: usize,
        is_on: bool,
    },
    Drain {
        client: Client,
        is_on: bool,
    },
    /// Deletes the offsets of the base group in the last topic.
    DeleteOffsets,
    DiscardDeferred {
        group: usize,
    },
    /// Resets the base group to the beginning of the first topic.
    Replay,
    /// Resets the base group to the end of the first topic.
    SkipBacklog,
    /// Stops the consumers of a lane, and tries to delete it.
    DeleteLane {
        lane: usize,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LaneRule {
    Percent(u64),
    Even,
    Odd,
}
