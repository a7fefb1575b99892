//! The first failure of a store, and its listener.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;

use crate::error::StoreError;
use crate::worker::FailureReporter;

/// The reason why a store has stopped.
#[derive(Clone, Debug)]
pub struct Failure {
    /// The error as a text for the operator.
    pub reason: String,
    pub restart: Restart,
}

/// Says whether a member that has stopped should start again without the help of an operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Restart {
    /// A restart is not known to help.
    Never,
    /// The next start repairs the data directory, or joins the broker group with a new Raft id.
    AtOnce,
    /// A write found no space. The next start recovers the files as after a crash, so it trusts no write that has failed.
    WhenSpaceIsFree,
}

impl Restart {
    /// Returns the way on for a member that stops because of this error.
    pub fn after(error: &StoreError) -> Self {
        if error.lacks_space() { Self::WhenSpaceIsFree } else { Self::Never }
    }
}

impl Failure {
    pub(super) fn of(operation: &str, error: &StoreError) -> Self {
        Self { reason: format!("{operation}: {error}"), restart: Restart::after(error) }
    }
}

/// Holds the store's first failure, and reports it to the failure listener. Later failures are ignored.
#[derive(Default)]
pub(super) struct Failures {
    state: Mutex<FailureState>,
}

#[derive(Default)]
struct FailureState {
    first: Option<Failure>,
    listener: Option<Box<dyn Fn(Failure) + Send + Sync>>,
}

impl Failures {
    pub(super) fn set_listener(&self, listener: Box<dyn Fn(Failure) + Send + Sync>) {
        let mut state = self.state.lock();
        if let Some(failure) = &state.first {
            listener(failure.clone());
        }
        state.listener = Some(listener);
    }

    /// Records the first failure and passes it to the listener. Later failures are ignored.
    pub(super) fn report(&self, failure: Failure) {
        let mut state = self.state.lock();
        if state.first.is_some() {
            return;
        }
        if let Some(listener) = &state.listener {
            listener(failure.clone());
        }
        state.first = Some(failure);
    }

    /// Returns a callback through which a background step reports its failure.
    pub(super) fn reporter(self: &Arc<Self>) -> FailureReporter {
        let failures = self.clone();
        Box::new(move |operation, error| failures.report(Failure::of(operation, error)))
    }
}

/// Makes the next startup rebuild the views, and reports that to the failure listener.
pub(super) fn schedule_view_rebuild(
    needs_view_rebuild: &AtomicBool,
    failures: &Failures,
    error: &StoreError,
) {
    if !needs_view_rebuild.swap(true, Ordering::Relaxed) {
        let reason = format!("the next start rebuilds the queues and indexes from the log: {error}");
        failures.report(Failure { reason, restart: Restart::AtOnce });
    }
}
