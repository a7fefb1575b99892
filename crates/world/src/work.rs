//! Background work in steps, and a thread pool for jobs that may block.
//!
//! Background work is a [`Step`] (a task that is called repeatedly and does a little work in each call). In production a small
//! pool of threads calls the steps; the simulator calls them on its single thread, between other events.

use std::fmt::Debug;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;

/// The condition for the next call of a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Next {
    /// The step is called again at once, because it has more to do.
    Again,
    /// The step is called when it is woken.
    Wait,
    /// The step is called when it is woken, or after this time.
    WaitFor(Duration),
    /// The step has ended and is never called again.
    End,
}

/// A background task that is called repeatedly and may block. It must tolerate spurious calls, when it has nothing to do.
pub trait Step: Send {
    /// Does the background work that is due, or a part of it.
    fn step(&mut self) -> Next;

    /// Returns true if clients wait for each call, so that it should not wait for the steps of other groups.
    fn is_urgent(&self) -> bool {
        false
    }
}

impl<F: FnMut() -> Next + Send> Step for F {
    fn step(&mut self) -> Next {
        self()
    }
}

/// The handle of a [`Step`] that was started.
pub trait Worker: Debug + Send + Sync {
    /// Schedules another call of the step, without blocking. A wake-up during a call of the step causes another call.
    fn wake(&self);

    /// Waits until the step has returned [`Next::End`]. The caller must have told the step to end and woken it. A call from
    /// within the step returns at once.
    fn join(&self);
}

/// Work that may block and runs once.
pub type Job = Box<dyn FnOnce() + Send>;

/// Runs background work and blocking jobs.
pub trait Threads: Debug + Send + Sync {
    /// Starts running `step` in the background; the first call is scheduled at once. Steps with the same name may share threads,
    /// so a step must not wait for another step with the same name.
    fn start(&self, name: &'static str, step: Box<dyn Step>) -> io::Result<Arc<dyn Worker>>;

    /// Runs `job` on another thread, so that it does not delay other tasks. The job is dropped without running if the runtime is
    /// shutting down.
    fn block(&self, job: Job);
}

impl dyn Threads {
    /// Runs `work` on another thread and returns its result, or `None` if it panicked or the runtime is shutting down.
    pub async fn run<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> Option<T> {
        let (sender, receiver) = oneshot::channel();
        self.block(Box::new(move || {
            // The send fails if the caller no longer waits, which does no harm.
            let _ = sender.send(work());
        }));
        receiver.await.ok()
    }
}
