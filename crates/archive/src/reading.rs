//! Repeats an operation until the pieces that it reads are in memory.
//!
//! Reads report what they lack to the [`Reading`] of their thread. So the code in between needs no knowledge
//! of the archive, and cannot mistake a message that is not loaded for one that does not exist.

use std::cell::RefCell;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use raftmq_world::Threads;
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, timeout_at};

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    #[error("the messages are still being loaded from the archive: try again")]
    Loading,
    #[error("the archive cannot be read: {0}")]
    Unavailable(String),
    /// An object is corrupt or missing.
    #[error("{0}")]
    Damaged(String),
}

impl ReadError {
    pub(crate) fn catching_up() -> Self {
        Self::Unavailable("this member is still catching up".to_owned())
    }
}

/// A load drops the sender when it ends.
pub(crate) type Load = watch::Receiver<()>;

#[derive(Default)]
struct Notes {
    loads: Vec<Load>,
    failure: Option<ReadError>,
    is_cached_only: bool,
}

thread_local! {
    static CURRENT: RefCell<Option<Reading>> = const { RefCell::new(None) };
}

/// Collects what one run of an operation lacks.
#[derive(Clone, Default)]
pub struct Reading(Arc<Mutex<Notes>>);

/// Gives the thread its earlier reading back, also after a panic.
struct Outer(Option<Reading>);

impl Drop for Outer {
    fn drop(&mut self) {
        CURRENT.set(self.0.take());
    }
}

impl Reading {
    pub fn run<T>(self, operation: impl FnOnce() -> T) -> T {
        let _outer = Outer(CURRENT.replace(Some(self)));
        operation()
    }
}

fn with_notes<T>(change: impl FnOnce(&mut Notes) -> T) -> Option<T> {
    CURRENT.with_borrow(|current| current.as_ref().map(|reading| change(&mut reading.0.lock())))
}

/// Runs reads whose loads and errors the operation ignores. The loads go on.
pub fn without_waiting<T>(read: impl FnOnce() -> T) -> T {
    Reading::default().run(read)
}

/// Runs reads that start no load, for a caller that can choose among many queues.
pub fn cached_only<T>(read: impl FnOnce() -> T) -> T {
    Reading(Arc::new(Mutex::new(Notes { is_cached_only: true, ..Notes::default() }))).run(read)
}

pub(crate) fn may_load() -> bool {
    with_notes(|notes| notes.is_cached_only) != Some(true)
}

pub(crate) fn note_load(load: &Load) {
    with_notes(|notes| notes.loads.push(load.clone()));
}

/// Makes the operation fail, whatever it does with the error.
pub(crate) fn note_failure(error: &ReadError) {
    with_notes(|notes| notes.failure = Some(error.clone()));
}

/// Runs reads whose errors the caller handles. The operation still waits for their loads.
pub fn optional<T>(read: impl FnOnce() -> T) -> T {
    let before = with_notes(|notes| notes.failure.take()).flatten();
    let outcome = read();
    with_notes(|notes| notes.failure = before);
    outcome
}

/// Runs all reads before it returns the first error, so that their loads run side by side.
pub fn read_all<T, E>(reads: impl Iterator<Item = Result<T, E>>) -> Result<Vec<T>, E> {
    reads.collect::<Vec<_>>().into_iter().collect()
}

/// Calls `attempt` until it lacks no piece, for at most `patience`. It has to pass its operation to
/// [`Reading::run`], on any thread. That operation must change nothing before its last read.
///
/// # Errors
/// A read of the last run has failed, and was not [`optional`].
pub async fn with_loads<T, F: Future<Output = T>>(
    patience: Duration,
    mut attempt: impl FnMut(Reading) -> F,
) -> Result<T, ReadError> {
    let mut deadline = None;
    loop {
        let reading = Reading::default();
        let outcome = attempt(reading.clone()).await;
        let Notes { loads, failure, .. } = std::mem::take(&mut *reading.0.lock());
        let deadline = *deadline.get_or_insert_with(|| Instant::now() + patience);
        if loads.is_empty() || deadline <= Instant::now() {
            return failure.map_or(Ok(outcome), Err);
        }
        drop(outcome);
        for mut load in loads {
            // The next run finds the piece or its error.
            let _ = timeout_at(deadline, load.changed()).await;
        }
    }
}

/// Runs `operation` [`with_loads`] on threads that may block. Each run holds one of the `permits`, if there
/// are any. Returns `None` if its thread has failed.
///
/// # Errors
/// As for [`with_loads`].
pub async fn on_thread_with_loads<T: Send + 'static>(
    threads: &Arc<dyn Threads>,
    permits: Option<&Arc<Semaphore>>,
    patience: Duration,
    operation: impl FnOnce() -> T + Clone + Send + 'static,
) -> Result<Option<T>, ReadError> {
    let outcome = with_loads(patience, move |reading| {
        let operation = operation.clone();
        async move {
            let permit = match permits {
                Some(permits) => permits.clone().acquire_owned().await.ok(),
                None => None,
            };
            let run = move || {
                // The thread holds the permit, as it goes on when its caller is gone.
                let _permit = permit;
                reading.run(operation)
            };
            threads.run(run).await
        }
    });
    Box::pin(outcome).await
}
