//! [`Leadership`]: the right to write to the log during one term.
//!
//! A leader decides from state that the leader of another term may change. So every entry is appended only in the term in
//! which it was planned (*invariants 7, 8, 9, 11 and 12* of ARCHITECTURE.md).

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use raftmq_raft::{Outcomes, ProposeError, Purpose, Role, RoleState, Table};

use super::entry::{Entry, NotStored, WriteOutcome};
use crate::error::{Error, NotServing, reason_of_unknown_outcome};
use crate::replica::Replica;
use crate::replica::term::Term;

/// Clients do not wait longer than this for a response.
pub(crate) const CLIENT_PATIENCE: Duration = Duration::from_secs(3);

/// This member's leadership of its broker group in one term.
#[derive(Clone)]
pub struct Leadership {
    replica: Arc<Replica>,
    pub(super) term: Arc<Term>,
    /// The guards of the locks under which this value writes.
    pub(super) locks: Vec<Arc<dyn Send + Sync>>,
}

impl Leadership {
    /// Returns the leadership in which this member serves now.
    ///
    /// # Errors
    /// This member does not serve as leader; the error names the reason.
    pub fn current(replica: &Arc<Replica>) -> Result<Self, NotServing> {
        let leadership = Self::in_term(replica, replica.leader_term()?);
        leadership.filter(|leadership| !leadership.is_lost()).ok_or(NotServing::NoLeader)
    }

    /// Returns `None` if this member has led in a later term.
    pub(super) fn in_term(replica: &Arc<Replica>, number: u64) -> Option<Self> {
        Some(Self { replica: replica.clone(), term: replica.latest_term().get(number)?, locks: Vec::new() })
    }

    pub fn term(&self) -> u64 {
        self.term.number
    }

    /// Returns the time for which this member has led in this term.
    pub fn age(&self) -> Duration {
        self.term.began.map_or(Duration::ZERO, |began| began.elapsed())
    }

    fn is_lost(&self) -> bool {
        *self.term.is_lost.borrow()
    }

    fn is_over_in(&self, role: &RoleState) -> bool {
        role.role != Role::Leader || role.term != self.term()
    }

    /// Returns true once this leadership can never write again.
    pub(crate) fn has_ended(&self) -> bool {
        self.is_lost() || self.is_over_in(&self.replica.role())
    }

    /// Waits until this leadership can never write again.
    pub(crate) async fn ended(&self) {
        let mut role = self.replica.watch_role();
        let mut is_lost = self.term.is_lost.subscribe();
        tokio::select! {
            biased;
            _ = role.wait_for(|role| self.is_over_in(role)) => {}
            _ = is_lost.wait_for(|is_lost| *is_lost) => {}
        }
    }

    /// Checks that this leadership may write now. A leader that lacks its leases for a moment may write again later.
    ///
    /// # Errors
    /// The leadership has ended, or the member is not ready or is stopping.
    pub fn check(&self) -> Result<(), NotServing> {
        let is_current = self.replica.leader_term()? == self.term() && !self.is_lost();
        if is_current { Ok(()) } else { Err(NotServing::NoLeader) }
    }

    /// Waits while this member lacks its leases. Returns false if the leadership ends first.
    pub(crate) async fn wait_until_ready(&self) -> bool {
        let mut role = self.replica.watch_role();
        let is_open = role.wait_for(|role| role.ready || self.is_over_in(role)).await.is_ok();
        is_open && !self.has_ended()
    }

    /// Waits for the next tick of the clock at which this leadership may write.
    pub(crate) async fn next_tick(&self, interval: Duration) {
        let clock = self.replica.group().clock();
        loop {
            tokio::time::sleep(clock.until_next_tick(interval)).await;
            if self.check().is_ok() {
                return;
            }
        }
    }

    /// Waits until the views have everything that is in the log now, however long that takes, or until the leadership ends.
    pub(crate) async fn wait_until_dispatched(&self) {
        while !self.replica.wait_until_visible().await && !self.has_ended() {}
    }

    /// Writes an entry. Awaiting the result takes as long as the broker group needs to decide, which is forever without a
    /// majority. Use [`PendingWrite::in_time`] if a client waits.
    pub fn write(&self, entry: Entry) -> PendingWrite {
        let leadership = self.clone();
        let is_open = self.term.open_writes.subscribe();
        PendingWrite(Some(Box::pin(async move {
            let outcome = leadership.propose(entry).await;
            drop(is_open);
            outcome
        })))
    }

    async fn propose(self, entry: Entry) -> WriteOutcome {
        if let Err(not_serving) = self.check() {
            return WriteOutcome::NotStored(NotStored::ForNow(not_serving.into()));
        }
        let proposed = match entry {
            Entry::Change(purpose, change) => {
                self.replica.group().propose_for(purpose, self.term(), change).await
            }
            Entry::Messages(messages) => {
                self.replica.submit_and_wait(messages, Some(self.term())).await.map(|_| Outcomes::default())
            }
        };
        match proposed {
            Ok(outcomes) => WriteOutcome::Stored(outcomes),
            Err(ProposeError::Refused(reason)) => WriteOutcome::NotStored(NotStored::Invalid(reason)),
            Err(
                error @ (ProposeError::Busy { .. }
                | ProposeError::DiskFull(_)
                | ProposeError::NotLeader { .. }
                | ProposeError::FeatureNotEnabled(_)),
            ) => WriteOutcome::NotStored(NotStored::ForNow(self.replica.store_error(&error))),
            Err(error @ (ProposeError::OutcomeUnknown | ProposeError::Stopped(_))) => {
                self.term.is_lost.send_replace(true);
                WriteOutcome::Unknown(reason_of_unknown_outcome(&error))
            }
        }
    }
}

impl Replica {
    /// Writes one ordinary command that depends on no earlier decision of the leader, for a client that waits.
    ///
    /// # Errors
    /// This member does not lead, or see [`PendingWrite::in_time`].
    pub async fn change_table<T: Table>(self: &Arc<Self>, command: &T::Command) -> Result<T::Outcome, Error> {
        let leadership = Leadership::current(self)?;
        leadership.write(Entry::command::<T>(Purpose::Ordinary, command)?).result_in_time::<T>().await
    }
}

/// A write that has no outcome yet. Dropping this value does not take the write back, so the write keeps the locks under
/// which it was made until it has its outcome.
#[must_use]
pub struct PendingWrite(Option<Pin<Box<dyn Future<Output = WriteOutcome> + Send>>>);

impl PendingWrite {
    /// Waits for as long as a client does, and returns the results of the entry's commands.
    ///
    /// # Errors
    /// The entry is not stored, or its outcome is not known in time.
    pub async fn in_time(self) -> Result<Outcomes, Error> {
        in_time(self).await?.stored()
    }

    /// Like [`Self::in_time`], but returns the result of the first command, which is one of the table `T`.
    ///
    /// # Errors
    /// See [`Self::in_time`].
    pub(crate) async fn result_in_time<T: Table>(self) -> Result<T::Outcome, Error> {
        let result = self.in_time().await?.first::<T>();
        result.ok_or_else(|| {
            Error::OutcomeUnknown("the log has returned the result of another change".to_owned())
        })
    }
}

impl Future for PendingWrite {
    type Output = WriteOutcome;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<WriteOutcome> {
        let Some(writing) = &mut self.0 else { return Poll::Pending };
        let outcome = ready!(writing.as_mut().poll(context));
        self.0 = None;
        Poll::Ready(outcome)
    }
}

impl Drop for PendingWrite {
    fn drop(&mut self) {
        // Without a runtime, the member has stopped and no other writer is left.
        if let Some(writing) = self.0.take()
            && tokio::runtime::Handle::try_current().is_ok()
        {
            raftmq_world::spawn(writing);
        }
    }
}

/// Waits for `work` for as long as a client does.
///
/// # Errors
/// [`Error::OutcomeUnknown`], if the work has not ended by then.
pub(crate) async fn in_time<T>(work: impl Future<Output = T>) -> Result<T, Error> {
    let unknown = |_| Error::OutcomeUnknown(format!("not committed in {CLIENT_PATIENCE:?}"));
    tokio::time::timeout(CLIENT_PATIENCE, work).await.map_err(unknown)
}
