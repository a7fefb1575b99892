//! The three locks that keep a leader's writers apart.
//!
//! A guard borrows the [`Leadership`] from which it was taken, writes in its place, and offers only the locks that may follow
//! it. So a writer cannot take the locks in another order than copies, commits, leases. A function that needs a lock takes
//! its guard as a parameter. A lock lasts until its guard is dropped and all writes under it have their outcome.
//!
//! All consumer groups share these locks, so a writer loads what it needs from the archive before it takes one.

use std::marker::PhantomData;
use std::ops::Deref;
use std::sync::Arc;

use raftmq_world::Mutation;
use tokio::sync::RwLock;

use super::leadership::Leadership;

/// A lock that is held, and the leadership that writes under it. `Kind` names the lock.
pub struct Locked<'a, Kind> {
    leadership: Leadership,
    _borrowed: PhantomData<(&'a mut Leadership, Kind)>,
}

/// Held while retries are made, moved or ended, and while queues are deleted or looked up by their ids. So no copy lands in a
/// queue that was just emptied, and no id changes its meaning (*invariant 15* of ARCHITECTURE.md).
pub(crate) type CopyLock<'a> = Locked<'a, Copies>;
/// Held while consumer offsets are written, so that an older offset never follows a newer one or a deletion (*invariant 8*).
pub type CommitLock<'a> = Locked<'a, Commits>;
/// Held from the planning of a change of message leases or cursors until its outcome is known (*invariant 12*).
pub(crate) type LeaseLock<'a> = Locked<'a, Leases>;
/// The lock of the leases, as the rounds of pops hold it. They share it, because one task plans them all and knows which are
/// open. No round begins while another writer waits for the lock.
pub(crate) type RoundLock<'a> = Locked<'a, Round>;

pub(crate) enum Copies {}
pub enum Commits {}
pub(crate) enum Leases {}
pub(crate) enum Round {}

impl<Kind> Locked<'_, Kind> {
    async fn take(mut leadership: Leadership, lock: Arc<RwLock<()>>) -> Self {
        leadership.locks.push(Arc::new(lock.write_owned().await));
        Self { leadership, _borrowed: PhantomData }
    }

    async fn share(mut leadership: Leadership, lock: Arc<RwLock<()>>) -> Self {
        leadership.locks.push(Arc::new(lock.read_owned().await));
        Self { leadership, _borrowed: PhantomData }
    }
}

impl<Kind> Deref for Locked<'_, Kind> {
    type Target = Leadership;

    fn deref(&self) -> &Leadership {
        &self.leadership
    }
}

impl Leadership {
    pub(crate) async fn lock_copies(&mut self) -> CopyLock<'_> {
        Locked::take(self.clone(), self.term.copies.clone()).await
    }

    /// Takes the locks for a deletion. Consumers go on committing offsets while this waits for the lock of the copies.
    pub(crate) async fn lock_copies_and_commits(&mut self) -> CopyLock<'_> {
        let commits = self.term.commits.clone();
        Locked::take(self.lock_copies().await.leadership, commits).await
    }

    pub async fn lock_commits(&mut self) -> CommitLock<'_> {
        Locked::take(self.clone(), self.term.commits.clone()).await
    }

    pub(crate) async fn lock_leases(&mut self) -> LeaseLock<'_> {
        if Mutation::EndLeasesDuringRounds.is_on() {
            return Locked::share(self.clone(), self.term.leases.clone()).await;
        }
        Locked::take(self.clone(), self.term.leases.clone()).await
    }

    pub(crate) async fn lock_for_round(&mut self) -> RoundLock<'_> {
        Locked::share(self.clone(), self.term.leases.clone()).await
    }
}

impl CopyLock<'_> {
    pub(crate) async fn lock_leases(&mut self) -> LeaseLock<'_> {
        self.leadership.lock_leases().await
    }
}

impl CommitLock<'_> {
    pub(crate) async fn lock_leases(&mut self) -> LeaseLock<'_> {
        self.leadership.lock_leases().await
    }
}
