//! Log entries that must be appended in the same Raft term in which the leader built them.
//!
//! The leader builds such an entry, for example a delivery of delayed messages, from state that a later leader may change.
//! If the outcome of an entry is unknown, only the leader of a later term can determine it.

use raftmq_raft::ProposeError;

use crate::observe::tasks::Task;
use crate::replica::{Replica, TermEntry};

/// Outcome of appending a log entry that is valid in one term only.
#[derive(Debug)]
pub(crate) enum TermEntryOutcome {
    /// The entry is committed and its change is applied.
    Done,
    /// Nothing was written; the same or another entry can be appended.
    NotAppended,
    /// Nothing was written, and the log will never accept the contents of this entry.
    Refused(String),
    /// It is unknown whether the entry was or will be committed.
    Unknown,
}

/// Appends an entry and waits for the outcome. Nothing is appended unless this member is still the leader of `term`.
/// Any other outcome than success counts as a failure of `task`.
pub(crate) async fn append_in_term(
    replica: &Replica,
    task: Task,
    term: u64,
    entry: TermEntry,
) -> TermEntryOutcome {
    match replica
        .submit_and_wait(entry, Some(term))
        .await
        .inspect_err(|error| replica.tasks().fail(task, error))
    {
        Ok(_) => TermEntryOutcome::Done,
        Err(
            ProposeError::Busy { .. }
            | ProposeError::DiskFull(_)
            | ProposeError::NotLeader { .. }
            | ProposeError::FeatureNotEnabled(_),
        ) => TermEntryOutcome::NotAppended,
        Err(ProposeError::Refused(reason)) => TermEntryOutcome::Refused(reason),
        Err(ProposeError::OutcomeUnknown | ProposeError::Stopped(_)) => TermEntryOutcome::Unknown,
    }
}
