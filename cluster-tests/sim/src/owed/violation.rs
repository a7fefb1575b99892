//! The rules that a broker can break in a sequence.

use std::fmt::{self, Display, Formatter};

use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Rule {
    /// An acknowledged message enters its queue once and on time, and no other does.
    Stored,
    /// A group gets only what it is owed, when it is due.
    NotOwed,
    /// A message in a queue is not overtaken.
    Order,
    /// An answer is not empty while a message is ready.
    Withheld,
    /// Healthy consumers get all that is owed.
    Lost,
    /// Nothing is left in the broker's reports after that.
    Leftover,
    /// A receipt is valid exactly while its lease lasts, and a handle while its message is pending.
    Receipt,
    /// A committed offset falls only by a reset.
    Committed,
    LagTooLow,
    LagTooHigh,
    InFlight,
    Retries,
    DeadLetters,
    /// A message expires only when the settings allow it, and is reported if it was owed.
    Expiry,
    /// Pending messages do not keep segments from expiring.
    Held,
    /// A message reaches only the consumer group that owns it among a base group and its lanes.
    Owner,
    /// A paused consumer group and a drained consumer get nothing, and a rate limit holds.
    Pace,
    /// The broker accepts and refuses the changes of operators as documented.
    Refusal,
    /// The broker answers, and nothing panics.
    Service,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Violation {
    pub rule: Rule,
    pub what: String,
}

impl Display for Violation {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}: {}", self.rule, self.what)
    }
}

impl std::error::Error for Violation {}

impl Rule {
    pub fn broken(self, what: impl Into<String>) -> Violation {
        Violation { rule: self, what: what.into() }
    }
}
