//! The operating system's threads. A [`Step`] is a background task that does a little work each time it is called. All steps with
//! the same name share a small pool of threads, which calls each step when it is woken or its timer expires.

#![expect(clippy::disallowed_methods, clippy::disallowed_types, reason = "the operating system's threads")]

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::thread::{self, ThreadId};
use std::time::Instant;

use parking_lot::{Condvar, Mutex, MutexGuard};

use crate::log_scope::LogScope;
use crate::work::{Job, Next, Step, Threads, Worker};

/// The maximum number of threads in one pool. More of them would only wait for the same disk or the same processors.
const POOL_THREADS_MAX: usize = 4;
/// A pool of [urgent](Step::is_urgent) steps may have this many for each processor, as syncs overlap.
const URGENT_THREADS_PER_PROCESSOR: usize = 4;

/// Runs [`Step`]s on threads of its own, and blocking jobs on those of the tokio runtime. Steps of one name share a few threads,
/// so the number of threads does not grow with the number of Raft groups that a process serves. Clones share the threads.
#[derive(Clone, Debug, Default)]
pub struct OsThreads {
    pools: Arc<Mutex<BTreeMap<&'static str, Arc<Pool>>>>,
}

impl Threads for OsThreads {
    fn start(&self, name: &'static str, mut step: Box<dyn Step>) -> io::Result<Arc<dyn Worker>> {
        let scope = LogScope::current();
        let new_pool = || Arc::new(Pool::new(name, step.is_urgent()));
        let pool = self.pools.lock().entry(name).or_insert_with(new_pool).clone();
        pool.start(Box::new(move || scope.clone().run(|| step.step())))
    }

    fn block(&self, job: Job) {
        let scope = LogScope::current();
        drop(tokio::task::spawn_blocking(|| scope.run(job)));
    }
}

/// The threads that call all background steps of one name. A pool never has more threads than steps.
struct Pool {
    name: &'static str,
    threads_max: usize,
    state: Mutex<PoolState>,
    /// Notified when a step is queued or the last step has ended.
    work: Condvar,
    /// Notified when a step has ended.
    step_ended: Condvar,
}

#[derive(Default)]
struct PoolState {
    last_id: u64,
    steps: BTreeMap<u64, StepSlot>,
    /// The ids of the steps that are ready to be called, in order.
    queue: VecDeque<u64>,
    /// Steps that wait until a deadline, unless they are woken earlier.
    timers: BTreeSet<(Instant, u64)>,
    threads: usize,
    /// The number of threads that wait for a step to call.
    idle: usize,
    /// The timer deadline at which one idle thread will wake up, if any. Other idle threads need no timeout for later timers.
    watched_until: Option<Instant>,
}

struct StepSlot {
    /// `None` while a thread is calling the step.
    step: Option<Box<dyn Step>>,
    phase: StepPhase,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum StepPhase {
    Waiting { until: Option<Instant> },
    Queued,
    Running { by: ThreadId, woken: bool },
}

impl fmt::Debug for Pool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Pool").field("name", &self.name).finish_non_exhaustive()
    }
}

impl Pool {
    fn new(name: &'static str, is_urgent: bool) -> Self {
        let processors = thread::available_parallelism().map_or(1, usize::from);
        let threads_max =
            if is_urgent { URGENT_THREADS_PER_PROCESSOR * processors } else { POOL_THREADS_MAX };
        Self { name, threads_max, state: Mutex::default(), work: Condvar::new(), step_ended: Condvar::new() }
    }

    /// Adds a step and schedules its first call at once.
    fn start(self: &Arc<Self>, step: Box<dyn Step>) -> io::Result<Arc<dyn Worker>> {
        let mut state = self.state.lock();
        state.last_id += 1;
        let id = state.last_id;
        state.steps.insert(id, StepSlot { step: Some(step), phase: StepPhase::Queued });
        state.queue.push_back(id);
        if let Err(error) = self.wake_or_spawn_thread(&mut state)
            && state.threads == 0
        {
            state.queue.clear();
            let slot = state.steps.remove(&id);
            drop(state);
            drop(slot);
            return Err(error);
        }
        Ok(Arc::new(PooledStep { pool: self.clone(), id }))
    }

    /// Wakes an idle thread, or starts a new one if there are fewer than `threads_max`.
    fn wake_or_spawn_thread(self: &Arc<Self>, state: &mut PoolState) -> io::Result<()> {
        if state.idle > 0 {
            self.work.notify_one();
        } else if state.threads < self.threads_max.min(state.steps.len()) {
            let pool = self.clone();
            thread::Builder::new().name(self.name.to_owned()).spawn(move || pool.run())?;
            state.threads += 1;
        }
        Ok(())
    }

    /// Calls steps until the pool has none left.
    fn run(self: Arc<Self>) {
        let mut state = self.state.lock();
        while !state.steps.is_empty() {
            state.queue_due();
            let Some(id) = state.queue.pop_front() else {
                self.wait(&mut state);
                continue;
            };
            let Some(step) = state.start_step(id) else { continue };
            if !state.queue.is_empty() || !state.timers.is_empty() {
                // If no other thread can be started, this thread handles the remaining steps after its current step.
                let _ = self.wake_or_spawn_thread(&mut state);
            }
            let next_call = MutexGuard::unlocked(&mut state, || self.run_step(step));
            if !state.finish_step(id, next_call) {
                self.step_ended.notify_all();
            }
        }
        state.threads -= 1;
        self.work.notify_all();
    }

    /// Calls a step. Returns it with the condition for its next call, or `None` if it has ended.
    fn run_step(&self, mut step: Box<dyn Step>) -> Option<(Box<dyn Step>, Next)> {
        match catch_unwind(AssertUnwindSafe(|| step.step())) {
            Ok(Next::End) => None,
            Ok(next) => Some((step, next)),
            Err(_) => {
                tracing::error!(
                    event = "internal-error",
                    "background work on thread {} has panicked and is not continued",
                    self.name
                );
                None
            }
        }
    }

    /// Waits until a step is queued or the next timer expires.
    fn wait(&self, state: &mut MutexGuard<'_, PoolState>) {
        let is_watched = |due: &Instant| state.watched_until.is_some_and(|watched| watched <= *due);
        let due = state.timers.first().map(|(due, _)| *due).filter(|due| !is_watched(due));
        state.idle += 1;
        match due {
            None => self.work.wait(state),
            Some(due) => {
                state.watched_until = Some(due);
                self.work.wait_until(state, due);
                if state.watched_until == Some(due) {
                    state.watched_until = None;
                }
            }
        }
        state.idle -= 1;
    }
}

impl PoolState {
    /// Queues the steps whose timers have expired.
    fn queue_due(&mut self) {
        if self.timers.is_empty() {
            return;
        }
        let now = Instant::now();
        while let Some((_, id)) = self.timers.first().copied().filter(|(due, _)| *due <= now) {
            self.queue(id);
        }
    }

    /// Queues a step if it is waiting, and returns true if it was.
    fn queue(&mut self, id: u64) -> bool {
        let Some(slot) = self.steps.get_mut(&id) else { return false };
        let StepPhase::Waiting { until } = slot.phase else { return false };
        slot.phase = StepPhase::Queued;
        self.queue.push_back(id);
        if let Some(until) = until {
            self.timers.remove(&(until, id));
        }
        true
    }

    /// Marks the step as running on this thread, and takes it out of its slot for the caller to run.
    fn start_step(&mut self, id: u64) -> Option<Box<dyn Step>> {
        let slot = self.steps.get_mut(&id)?;
        slot.phase = StepPhase::Running { by: thread::current().id(), woken: false };
        slot.step.take()
    }

    /// Records that a thread has called a step. Returns false if the step has ended.
    fn finish_step(&mut self, id: u64, next_call: Option<(Box<dyn Step>, Next)>) -> bool {
        let (Some((step, next)), Some(slot)) = (next_call, self.steps.get_mut(&id)) else {
            self.steps.remove(&id);
            return false;
        };
        let woken = matches!(slot.phase, StepPhase::Running { woken: true, .. });
        let until = match next {
            Next::WaitFor(time) => Instant::now().checked_add(time),
            _ => None,
        };
        *slot = StepSlot { step: Some(step), phase: StepPhase::Waiting { until } };
        if woken || next == Next::Again {
            slot.phase = StepPhase::Queued;
            self.queue.push_back(id);
        } else if let Some(until) = until {
            self.timers.insert((until, id));
        }
        true
    }
}

/// The handle of a step that a pool calls.
#[derive(Debug)]
struct PooledStep {
    pool: Arc<Pool>,
    id: u64,
}

impl Worker for PooledStep {
    fn wake(&self) {
        let mut state = self.pool.state.lock();
        if let Some(StepSlot { phase: StepPhase::Running { woken, .. }, .. }) = state.steps.get_mut(&self.id)
        {
            *woken = true;
        } else if state.queue(self.id) {
            // Failing to spawn a thread does no harm: a pool with steps already has at least one thread, which will call this
            // step.
            let _ = self.pool.wake_or_spawn_thread(&mut state);
        }
    }

    fn join(&self) {
        let mut state = self.pool.state.lock();
        while let Some(slot) = state.steps.get(&self.id) {
            // A step can end up joining itself, by dropping the last reference to the handle's owner. Waiting would then
            // deadlock.
            if matches!(slot.phase, StepPhase::Running { by, .. } if by == thread::current().id()) {
                return;
            }
            self.pool.step_ended.wait(&mut state);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
    use std::time::Duration;

    use super::*;

    /// Starts a step that counts its calls and ends once the returned flag is set.
    fn start(pool: &Arc<Pool>, next: Next) -> (Arc<AtomicU32>, Arc<AtomicBool>, Arc<dyn Worker>) {
        let (called, stop) = (Arc::new(AtomicU32::new(0)), Arc::new(AtomicBool::new(false)));
        let step = {
            let (called, stop) = (called.clone(), stop.clone());
            move || {
                called.fetch_add(1, Ordering::Relaxed);
                if stop.load(Ordering::Relaxed) { Next::End } else { next }
            }
        };
        let worker = pool.start(Box::new(step)).unwrap();
        (called, stop, worker)
    }

    fn wait_until(is_so: impl Fn() -> bool) {
        while !is_so() {
            thread::yield_now();
        }
    }

    #[test]
    fn many_steps_share_few_threads_until_they_end() {
        let pool = Arc::new(Pool::new("test", false));
        let steps: Vec<_> = (0..40).map(|_| start(&pool, Next::Wait)).collect();
        for (called, _, worker) in &steps {
            for calls in 1..20 {
                wait_until(|| {
                    worker.wake();
                    called.load(Ordering::Relaxed) >= calls
                });
            }
        }
        assert!((1..=POOL_THREADS_MAX).contains(&pool.state.lock().threads));
        for (_, stop, worker) in &steps {
            stop.store(true, Ordering::Relaxed);
            worker.wake();
            worker.join();
            worker.join();
        }
        wait_until(|| pool.state.lock().threads == 0);
    }

    #[test]
    fn timed_step_runs_while_others_are_busy() {
        let pool = Arc::new(Pool::new("test", false));
        let busy = start(&pool, Next::Again);
        let late = start(&pool, Next::WaitFor(Duration::from_secs(3600)));
        let soon = start(&pool, Next::WaitFor(Duration::from_millis(1)));
        wait_until(|| soon.0.load(Ordering::Relaxed) > 20);
        assert_eq!(late.0.load(Ordering::Relaxed), 1);
        for (_, stop, worker) in [busy, late, soon] {
            stop.store(true, Ordering::Relaxed);
            worker.wake();
            worker.join();
        }
        assert!(pool.state.lock().timers.is_empty());
    }

    #[test]
    fn panicking_step_ends_alone() {
        let pool = Arc::new(Pool::new("test", false));
        let other = start(&pool, Next::Wait);
        let step = || -> Next { panic!("on purpose") };
        pool.start(Box::new(step)).unwrap().join();
        other.1.store(true, Ordering::Relaxed);
        other.2.wake();
        other.2.join();
    }

    #[tokio::test]
    async fn blocking_work_returns_its_result() {
        let threads: Arc<dyn Threads> = Arc::new(OsThreads::default());
        assert_eq!(threads.run(|| 7).await, Some(7));
        assert_eq!(threads.run(|| -> u8 { panic!("on purpose") }).await, None);
    }

    #[test]
    fn urgent_steps_of_many_groups_run_at_once() {
        let pool = Arc::new(Pool::new("test", true));
        let count = URGENT_THREADS_PER_PROCESSOR * thread::available_parallelism().unwrap().get();
        let gate = Arc::new(Mutex::new(()));
        let _closed = gate.lock();
        let (began, begins) = std::sync::mpsc::channel();
        for _ in 0..count {
            let gate = gate.clone();
            let began = began.clone();
            let step = move || {
                began.send(()).unwrap();
                drop(gate.lock());
                Next::End
            };
            pool.start(Box::new(step)).unwrap();
            begins.recv_timeout(std::time::Duration::from_secs(60)).unwrap();
        }
        assert_eq!(pool.state.lock().threads, count);
    }
}
