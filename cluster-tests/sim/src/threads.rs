//! Simulates the background threads of a process on its only real thread, between its other tasks. Background work is either a
//! job, which runs once, or a worker, whose step function is called repeatedly. Each such call is a step.
//!
//! Disk operations of background threads take no simulated time by themselves. Instead, a pause simulates the duration of the
//! work and lets other tasks run. There is one before each job, and one after each step that asks to be called again at once.
//! After a step that synced the disk, the pause is skipped, because the pause before that step already covered the time.

use std::fmt;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use raftmq_world::{Job, Next, Step, Threads, Worker};
use tokio::sync::Notify;

use crate::background::run_as_background;
use crate::disk::Machine;

/// All background threads of one process.
pub(crate) struct HostThreads {
    machine: Arc<Machine>,
    workers: Arc<Mutex<Vec<Arc<HostWorker>>>>,
}

impl fmt::Debug for HostThreads {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("HostThreads")
    }
}

impl HostThreads {
    pub(crate) fn new(machine: Arc<Machine>) -> Self {
        Self { machine, workers: Arc::default() }
    }
}

struct HostWorker {
    name: &'static str,
    /// The worker's step function, or `None` while it is being called.
    step: Mutex<Option<Box<dyn Step>>>,
    ended: AtomicBool,
    wake: Notify,
    /// All workers of the process, including this one.
    workers: Arc<Mutex<Vec<Arc<HostWorker>>>>,
}

impl fmt::Debug for HostWorker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "HostWorker({})", self.name)
    }
}

impl HostWorker {
    /// Calls the worker's step function once. Returns `None` if a call is already in progress.
    fn call(&self) -> Option<Next> {
        if self.ended.load(Ordering::Relaxed) {
            return Some(Next::End);
        }
        let mut step = self.step.lock().take()?;
        let next = run_as_background(|| step.step());
        if next == Next::End {
            self.ended.store(true, Ordering::Relaxed);
            // Release the resources that the step function owns.
            drop(step);
        } else {
            *self.step.lock() = Some(step);
        }
        Some(next)
    }
}

impl Worker for HostWorker {
    fn wake(&self) {
        self.wake.notify_one();
    }

    /// Runs steps of all the process's workers in turn until this worker has ended. The others must run too, because some workers
    /// wait for others before they end.
    fn join(&self) {
        /// `join` gives up after this many rounds over all workers, which is far more than any graceful stop needs.
        const ROUNDS_MAX: usize = 1_000_000;
        for _ in 0..ROUNDS_MAX {
            match self.call() {
                Some(Next::End) => {
                    let workers = self.workers.lock().clone();
                    let ended = |worker: &Arc<Self>| worker.ended.load(Ordering::Relaxed);
                    if workers.iter().any(ended) {
                        self.workers.lock().retain(|worker| !ended(worker));
                    }
                    return;
                }
                // `join` was called from within this worker's own step function.
                None => return,
                Some(_) => {}
            }
            let others = self.workers.lock().clone();
            for other in others.iter().filter(|other| !std::ptr::eq(&***other, self)) {
                other.call();
            }
        }
        panic!("{} is waited for and does not end", self.name);
    }
}

impl Threads for HostThreads {
    fn start(&self, name: &'static str, step: Box<dyn Step>) -> io::Result<Arc<dyn Worker>> {
        let worker = Arc::new(HostWorker {
            name,
            step: Mutex::new(Some(step)),
            ended: AtomicBool::new(false),
            wake: Notify::new(),
            workers: self.workers.clone(),
        });
        self.workers.lock().push(worker.clone());
        tokio::spawn(run_worker(worker.clone(), self.machine.clone()));
        Ok(worker)
    }

    fn block(&self, job: Job) {
        let machine = self.machine.clone();
        tokio::spawn(async move {
            tokio::time::sleep(machine.draw_sync_time()).await;
            run_as_background(job);
        });
    }
}

async fn run_worker(worker: Arc<HostWorker>, machine: Arc<Machine>) {
    /// The pause before retrying if the step function is unavailable because `join` is calling it.
    const RETRY_PAUSE: Duration = Duration::from_millis(1);
    tokio::time::sleep(machine.draw_sync_time()).await;
    loop {
        let synced = machine.sync_count();
        match worker.call() {
            Some(Next::End) => return,
            Some(Next::Again) if machine.sync_count() > synced => tokio::task::yield_now().await,
            Some(Next::Again) => tokio::time::sleep(machine.draw_sync_time()).await,
            Some(Next::Wait) => worker.wake.notified().await,
            Some(Next::WaitFor(time)) => {
                // The result does not matter: the next step runs whether the worker was woken or the time ran out.
                let _ = tokio::time::timeout(time, worker.wake.notified()).await;
            }
            None => tokio::time::sleep(RETRY_PAUSE).await,
        }
    }
}
