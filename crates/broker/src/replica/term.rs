//! The state that all writers of one term share.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::{RwLock, watch};
use tokio::time::Instant;

/// One term in which this member leads. `leader/locks.rs` says what each lock is for.
#[derive(Default)]
pub(crate) struct Term {
    pub(crate) number: u64,
    /// The time at which this member began to serve; `None` before its first term.
    pub(crate) began: Option<Instant>,
    /// Becomes true when a write ends with an unknown outcome. The member may learn of its successor only later.
    pub(crate) is_lost: watch::Sender<bool>,
    /// Each write holds a receiver of this channel until it has its outcome.
    pub(crate) open_writes: watch::Sender<()>,
    pub(crate) copies: Arc<RwLock<()>>,
    pub(crate) commits: Arc<RwLock<()>>,
    pub(crate) leases: Arc<RwLock<()>>,
}

/// Remembers the latest term in which this member has led.
#[derive(Default)]
pub(crate) struct LatestTerm(Mutex<Arc<Term>>);

impl LatestTerm {
    /// Returns the state of the term with this number; `None` if a later term has begun.
    pub(crate) fn get(&self, number: u64) -> Option<Arc<Term>> {
        let mut latest = self.0.lock();
        if latest.number < number {
            *latest = Arc::new(Term { number, began: Some(Instant::now()), ..Term::default() });
        }
        (latest.number == number).then(|| latest.clone())
    }
}
