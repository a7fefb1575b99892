//! [`TaskMonitor`]: finds the background tasks that make no progress.
//!
//! A task works in steps of a bounded size. It holds a [`TaskStep`] during each, and reports whatever fails.
//! A step that ends without a failure is progress, and a task that waits for work is healthy. So a task is
//! *stalled* if a step hangs, or if all steps fail for a while.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use raftmq_world::Clock;
use serde::{Deserialize, Serialize};

/// A task is stalled once it has made no progress for this long.
const STALL_TIME: Duration = Duration::from_secs(30);
/// New stalls are logged at this interval.
const STALL_CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// The cause for a task that needs the group's time and lacks it.
pub(crate) const TIME_UNKNOWN: &str =
    "a majority of the voters has not reported its clock time to the leader yet";

/// A background task of the broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Task {
    DelayLevel(u32),
    Timers,
    TimerIndex,
    Transactions,
    HeldPulls,
    Pops,
    LeaseExpiry,
    Retries,
    Deployments,
    Offsets,
    Retention,
    UnusedGroups,
    LiteTopics,
    SystemTopics,
    Dispatch,
    Checkpoints,
    SegmentDeletion,
}

impl Task {
    /// Returns the task's name for operators, and the effect of its stall.
    fn describe(self) -> (&'static str, &'static str) {
        match self {
            Self::DelayLevel(_) => ("delay-levels", "retries and messages with a delay level are late"),
            Self::Timers => ("timers", "messages with a delivery time are late"),
            Self::TimerIndex => ("timer-index", "the index of timers stays corrupt"),
            Self::Transactions => ("transactions", "transactions are not decided or checked"),
            Self::HeldPulls => ("held-pulls", "waiting pulls are not answered"),
            Self::Pops => ("pops", "pops and acknowledgements are not answered"),
            Self::LeaseExpiry => ("lease-expiry", "unacknowledged messages are not delivered again"),
            Self::Retries => ("retries", "retries do not reach their consumers"),
            Self::Deployments => {
                ("deployments", "deferred messages and those of ended lanes are not delivered")
            }
            Self::Offsets => ("offsets", "consumer offsets are not stored"),
            Self::Retention => ("retention", "expired messages are not deleted"),
            Self::UnusedGroups => ("unused-groups", "unused consumer groups are not deleted"),
            Self::LiteTopics => ("lite-topics", "idle lite topics and subscriptions are not deleted"),
            Self::SystemTopics => ("system-topics", "system topics are missing"),
            Self::Dispatch => ("dispatch", "new messages cannot be read on this node"),
            Self::Checkpoints => ("checkpoints", "new segments cannot expire, and a start takes longer"),
            Self::SegmentDeletion => ("segment-deletion", "expired segments stay on this node's disk"),
        }
    }

    fn remedy(self) -> &'static str {
        match self {
            Self::LeaseExpiry | Self::Retries | Self::Deployments | Self::SystemTopics => {
                "If the cause names a limit, a disk or the archive, raise that limit, free disk space or \
                 repair the archive. For any other cause, move the leadership to another node."
            }
            Self::TimerIndex | Self::Dispatch => {
                "Check the node's disk, and start all members so that they can repair the node's copy of \
                 the messages."
            }
            Self::Checkpoints | Self::SegmentDeletion => {
                "Check the node's disk. Its diagnostic log names the file that cannot be written or deleted."
            }
            _ => {
                "If the disk is nearly full, free some space. Otherwise move the leadership to another \
                 node, and check the node's disk."
            }
        }
    }
}

/// A task without progress, in words for operators.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Stall {
    pub task: String,
    pub effect: String,
    pub cause: String,
    pub remedy: String,
}

#[derive(Default)]
struct TaskState {
    /// The monotonic time at which the running step began.
    step_began: Option<Duration>,
    has_step_failed: bool,
    /// The time of the first failure since the last progress, and the cause of the latest.
    failure: Option<(Duration, String)>,
    /// The physical offset that an [observed](TaskMonitor::observe) task has reached.
    position: u64,
}

impl TaskState {
    /// Returns the time without progress, if the task is stalled.
    fn stalled_for(&self, now: Duration) -> Option<Duration> {
        let since = self.failure.iter().map(|(since, _)| *since).chain(self.step_began).min()?;
        Some(now.saturating_sub(since)).filter(|time| *time >= STALL_TIME)
    }
}

/// The progress of one member's background tasks.
pub struct TaskMonitor {
    clock: Arc<dyn Clock>,
    states: Mutex<BTreeMap<Task, TaskState>>,
}

/// One step of a task, which ends when this is dropped.
#[must_use]
pub(crate) struct TaskStep<'a> {
    monitor: &'a TaskMonitor,
    task: Task,
}

impl TaskStep<'_> {
    pub(crate) fn fail(&self, cause: impl Display) {
        self.monitor.fail(self.task, cause);
    }

    /// Records that one of the step's many items is finished, so that the step does not count as hanging.
    pub(crate) fn advance(&self) {
        let now = self.monitor.clock.monotonic();
        self.monitor.states.lock().entry(self.task).or_default().step_began = Some(now);
    }
}

impl Drop for TaskStep<'_> {
    fn drop(&mut self) {
        let mut states = self.monitor.states.lock();
        let state = states.entry(self.task).or_default();
        state.step_began = None;
        if !std::mem::take(&mut state.has_step_failed) {
            state.failure = None;
        }
    }
}

impl TaskMonitor {
    pub(crate) fn new(clock: Arc<dyn Clock>) -> Self {
        Self { clock, states: Mutex::default() }
    }

    pub(crate) fn begin(&self, task: Task) -> TaskStep<'_> {
        let step = TaskStep { monitor: self, task };
        step.advance();
        step
    }

    /// Records that the task's running step, or one of its items, has failed. Between steps this does
    /// nothing, because the same code then serves a client, which gets the error.
    pub(crate) fn fail(&self, task: Task, cause: impl Display) {
        if let Some(state) = self.states.lock().get_mut(&task).filter(|state| state.step_began.is_some()) {
            let since = state.failure.take().map_or_else(|| self.clock.monotonic(), |(since, _)| since);
            state.failure = Some((since, cause.to_string()));
            state.has_step_failed = true;
        }
    }

    /// Records that a task has no work left, so that its failures no longer matter.
    pub(crate) fn rest(&self, task: Task) {
        drop(self.begin(task));
    }

    /// Watches a task of the store, which reports no steps. It hangs while it stays at the start of `work`.
    pub(crate) fn observe(&self, task: Task, work: Range<u64>) {
        let mut states = self.states.lock();
        let state = states.entry(task).or_default();
        let has_moved = std::mem::replace(&mut state.position, work.start) != work.start;
        let since = state.step_began.filter(|_| !has_moved).unwrap_or_else(|| self.clock.monotonic());
        state.step_began = (!work.is_empty()).then_some(since);
    }

    /// Returns for how long each task is stalled; zero for a healthy one.
    pub fn stall_times(&self) -> BTreeMap<&'static str, Duration> {
        let mut times = BTreeMap::new();
        for (task, state) in self.states.lock().iter() {
            let longest = times.entry(task.describe().0).or_default();
            *longest = state.stalled_for(self.clock.monotonic()).unwrap_or_default().max(*longest);
        }
        times
    }

    pub fn stalls(&self) -> Vec<Stall> {
        let states = self.states.lock();
        let stalled = states.iter().filter(|(_, state)| state.stalled_for(self.clock.monotonic()).is_some());
        let describe = |(task, state): (&Task, &TaskState)| {
            let (name, effect) = task.describe();
            let cause = state.failure.as_ref().map(|(_, cause)| cause.as_str());
            Stall {
                task: name.to_owned(),
                effect: effect.to_owned(),
                cause: cause.unwrap_or("it waits for the disk or for other members").to_owned(),
                remedy: task.remedy().to_owned(),
            }
        };
        let mut stalls: Vec<_> = stalled.map(describe).collect();
        stalls.dedup_by(|one, other| one.task == other.task);
        stalls
    }

    /// Forgets the failures of the tasks that only a leader runs.
    pub(crate) fn forget_leader_failures(&self) {
        for (task, state) in self.states.lock().iter_mut() {
            state.failure.take_if(|_| !matches!(task, Task::TimerIndex | Task::Transactions));
        }
    }

    /// Calls `update`, and logs each stall when it begins and when it ends. Runs until the task is dropped.
    pub(crate) async fn run(&self, update: impl Fn()) {
        let mut logged = BTreeSet::new();
        loop {
            tokio::time::sleep(self.clock.until_next_tick(STALL_CHECK_INTERVAL)).await;
            update();
            let mut earlier = std::mem::take(&mut logged);
            for Stall { task, effect, cause, .. } in self.stalls() {
                if !earlier.remove(&task) {
                    tracing::warn!(event = "task-stalled", task, "{effect}: {cause}");
                }
                logged.insert(task);
            }
            for task in earlier {
                tracing::info!(task, "a background task is no longer stalled");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, Default)]
    struct ManualClock(Mutex<Duration>);

    impl Clock for ManualClock {
        fn now_ms(&self) -> i64 {
            0
        }

        fn monotonic(&self) -> Duration {
            *self.0.lock()
        }
    }

    #[test]
    fn task_is_stalled_while_its_steps_fail() {
        let clock = Arc::new(ManualClock::default());
        let tasks = TaskMonitor::new(clock.clone());
        for cause in ["first", "latest"] {
            assert_eq!(tasks.stalls(), []);
            tasks.begin(Task::DelayLevel(1)).fail(cause);
            drop(tasks.begin(Task::DelayLevel(2)));
            *clock.0.lock() += STALL_TIME / 2;
        }
        assert_eq!(tasks.stalls()[0].cause, "latest");
        assert_eq!(tasks.stall_times()["delay-levels"], STALL_TIME);
        drop(tasks.begin(Task::DelayLevel(1)));
        assert_eq!(tasks.stall_times()["delay-levels"], Duration::ZERO);
    }

    #[test]
    fn observed_task_is_stalled_while_it_has_work_and_stays_in_place() {
        let clock = Arc::new(ManualClock::default());
        let tasks = TaskMonitor::new(clock.clone());
        for (work, stalls) in [(0..0, 0), (0..5, 0), (0..9, 1), (1..9, 0), (9..9, 0), (9..9, 0)] {
            *clock.0.lock() += STALL_TIME;
            tasks.observe(Task::Dispatch, work.clone());
            assert_eq!(tasks.stalls().len(), stalls, "{work:?}");
        }
    }

    #[test]
    fn hanging_task_is_stalled_but_no_idle_or_deposed_one() {
        let clock = Arc::new(ManualClock::default());
        let tasks = TaskMonitor::new(clock.clone());
        let _step = tasks.begin(Task::Retention);
        tasks.begin(Task::Timers).fail("not the leader");
        tasks.forget_leader_failures();
        tasks.rest(Task::LeaseExpiry);
        tasks.fail(Task::LeaseExpiry, "a client's error");
        *clock.0.lock() += STALL_TIME;
        assert_eq!(tasks.stalls().iter().map(|stall| &stall.task).collect::<Vec<_>>(), ["retention"]);
    }
}
