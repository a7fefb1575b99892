//! This module defines the entries that a leader writes to the log, and the outcomes of a write.

use bytes::BytesMut;
use raftmq_raft::{Change, Outcomes, Purpose, Table};

use crate::error::{Error, LimitReached};

/// The content of one log entry.
#[derive(Debug)]
pub enum Entry {
    /// A change of replicated tables. Its purpose decides how much of a full disk it may use.
    Change(Purpose, Change),
    Messages(MessageEntry),
}

impl Entry {
    /// Returns the entry for one command of a table.
    ///
    /// # Errors
    /// The command is too large.
    pub fn command<T: Table>(purpose: Purpose, command: &T::Command) -> Result<Self, Error> {
        Ok(Self::Change(purpose, Change::new::<T>(command)?))
    }
}

/// Messages that the leader has made itself, such as deliveries and retries.
#[derive(Debug, Default)]
pub struct MessageEntry {
    /// The encoded records, back to back.
    pub(crate) records: BytesMut,
    /// The number of records.
    pub(crate) count: u32,
    /// A change of the replicated tables that is committed together with the records.
    pub(crate) change: Option<Change>,
}

/// The outcome of a write.
#[derive(Debug)]
#[must_use]
pub enum WriteOutcome {
    /// The entry is committed. An [`Entry::Change`] is applied too, and these are the results of its commands.
    Stored(Outcomes),
    /// The entry is not in the log, and will never be.
    NotStored(NotStored),
    /// The entry may or may not be committed, for this reason. Only the leader of a later term can tell, so the leadership
    /// has ended.
    Unknown(String),
}

/// The reason why the log has not taken an entry.
#[derive(Debug)]
pub enum NotStored {
    /// The same entry may be taken later, for example when the disks have space again.
    ForNow(Error),
    /// The log will never take the content of this entry.
    Invalid(String),
}

impl WriteOutcome {
    /// Returns the error for a client or an operator; `None` if the entry is stored.
    pub fn error(&self) -> Option<Error> {
        match self {
            Self::Stored(_) => None,
            Self::NotStored(NotStored::ForNow(error)) => Some(error.clone()),
            Self::NotStored(NotStored::Invalid(reason)) => Some(LimitReached::Log(reason.clone()).into()),
            Self::Unknown(reason) => Some(Error::OutcomeUnknown(reason.clone())),
        }
    }

    /// Returns the results of the entry's commands.
    ///
    /// # Errors
    /// The entry is not stored, or its outcome is unknown.
    pub fn stored(self) -> Result<Outcomes, Error> {
        match self {
            Self::Stored(outcomes) => Ok(outcomes),
            Self::NotStored(NotStored::ForNow(error)) => Err(error),
            Self::NotStored(NotStored::Invalid(reason)) => Err(LimitReached::Log(reason).into()),
            Self::Unknown(reason) => Err(Error::OutcomeUnknown(reason)),
        }
    }
}
