//! The guarantees of a group, which the simulator checks under all faults.

use std::fmt;

use serde::{Deserialize, Serialize};

/// A guarantee that a group gives to its clients and operators, which the simulator checks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Promise {
    /// Every acknowledged message is stored once, at the acknowledged offsets, and nothing is stored that was not sent.
    Stored,
    /// Messages are kept for their retention time, unless deleting them cures full disks.
    Retained,
    /// A delayed message is delivered once, neither early nor very late.
    Delayed,
    /// A transaction is committed or rolled back once, as its producer decided.
    Transactions,
    /// Every message is consumed. With ordered consumption, a queue's messages arrive in order and at one consumer at a time.
    Consumed,
    /// Every popped message is acknowledged or becomes a dead letter, and none is delivered after its acknowledgement was
    /// confirmed. An orderly group gets a queue's messages in order.
    Popped,
    /// A group gets every message that no operator has skipped, however its consumers and settings change.
    Owed,
    /// A recall says truly whether its message is delivered.
    Recalled,
    /// Committed offsets never decrease.
    Offsets,
    /// A deleted topic loses its messages, and is empty when it is recreated. Expired messages stay away.
    Deleted,
    /// A leader's answers include all messages that were acknowledged before the request.
    FreshReads,
    /// Each term has at most one leader, and a leader stops answering before its successor serves.
    OneLeader,
    /// The members' logs are identical.
    EqualLogs,
    /// A member erases no part of its log while its watermarks say that this part is durable.
    Watermarks,
    /// The members' states after the same log entry are identical.
    EqualStates,
    /// All clients are served again soon after the faults.
    Service,
    /// A group whose disks are all slow can elect a leader and store messages.
    SlowDisks,
    /// A broker name belongs to one group. If two groups with the same name discover each other, one of them shuts down.
    OneGroup,
    /// The voters are exactly the nodes that the operator has chosen as voters, and each of them holds the log.
    Membership,
    /// A running majority serves every client that can reach it, regardless of the client's name server.
    Availability,
    /// Name servers list a leader, or a member that can communicate with it.
    Routes,
    /// A message that a consumer sent back is not redelivered before its retry delay has passed.
    Retried,
    /// No message is stored without the right to send it, and no secret is on a disk in plain text.
    Authorized,
    /// Once producers pause and consumers are healthy, a group with full disks serves again without help.
    FreesItself,
    /// The log stops growing when no client changes anything.
    IdleLog,
    /// A member's files take little more space than the messages that are retained or pending.
    DiskUse,
    /// Some time after the faults, the store of an archive has only the objects that topics need.
    NoGarbage,
    /// A run ends within its time limit, so no code loops or blocks for ever.
    Ends,
    /// No code panics.
    NoPanic,
}

impl Promise {
    pub const ALL: [Self; 29] = [
        Self::Stored,
        Self::Retained,
        Self::Delayed,
        Self::Transactions,
        Self::Consumed,
        Self::Popped,
        Self::Owed,
        Self::Recalled,
        Self::Offsets,
        Self::Deleted,
        Self::FreshReads,
        Self::OneLeader,
        Self::EqualLogs,
        Self::Watermarks,
        Self::EqualStates,
        Self::Service,
        Self::SlowDisks,
        Self::OneGroup,
        Self::Membership,
        Self::Availability,
        Self::Routes,
        Self::Retried,
        Self::Authorized,
        Self::FreesItself,
        Self::IdleLog,
        Self::DiskUse,
        Self::NoGarbage,
        Self::Ends,
        Self::NoPanic,
    ];

    pub fn broken(self, what: impl Into<String>) -> Breach {
        Breach { promise: self, what: what.into() }
    }
}

/// A broken promise: a guarantee that the group did not keep in a run.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Breach {
    pub promise: Promise,
    /// A description of the observed error.
    pub what: String,
}

impl fmt::Display for Breach {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}: {}", self.promise, self.what)
    }
}

/// The broken promises of a run so far.
#[derive(Debug, Default)]
pub(crate) struct Breaches(Vec<Breach>);

impl Breaches {
    pub(crate) fn add(&mut self, promise: Promise, what: impl fmt::Display) {
        self.0.push(Breach { promise, what: what.to_string() });
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn into_vec(self) -> Vec<Breach> {
        self.0
    }
}
