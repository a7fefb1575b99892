//! The limit on pending half messages.

use std::sync::atomic::{AtomicUsize, Ordering};

use crate::error::{Error, LimitReached};

/// Limits the number of pending half messages, which are those without a commit or rollback. Each producer group that has
/// any counts as four extra half messages, because it takes that much memory.
#[derive(Debug)]
pub(crate) struct HalfMessageLimit {
    pending: AtomicUsize,
    max: usize,
}

impl HalfMessageLimit {
    /// Allows at most `max` pending half messages.
    pub(crate) fn new(max: usize) -> Self {
        Self { pending: AtomicUsize::new(0), max }
    }

    /// Returns an error if the limit on pending half messages is reached.
    pub(crate) fn check(&self) -> Result<(), Error> {
        let is_full = self.pending.load(Ordering::Relaxed) >= self.max;
        if is_full { Err(LimitReached::PendingHalfMessages(self.max).into()) } else { Ok(()) }
    }

    /// Returns the current usage and its limit.
    pub(crate) fn usage(&self) -> (usize, usize) {
        (self.pending.load(Ordering::Relaxed), self.max)
    }

    /// Sets the current usage: the number of pending half messages, plus four for each of their producer groups.
    pub(super) fn set_pending(&self, pending: usize) {
        self.pending.store(pending, Ordering::Relaxed);
    }
}
