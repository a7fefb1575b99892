//! Delivery of delayed messages: those with a delay level, and timer messages, whose producer chose the exact delivery time.
//!
//! A send stores a delayed message in a system topic, with its real topic and queue as properties. The leader delivers it
//! when it is due, by appending a copy to the real queue. The copies and the new delivery progress are one log entry, so
//! each message is delivered exactly once, even if the leader changes. Only messages that are due soon are kept in memory.
//!
//! | module | contents |
//! |---|---|
//! | `levels` | the delay of each level |
//! | `schedule` | the trait for delivery schedules, and their access to the store |
//! | `level`, `timers` | the schedules of a delay level and of all timer messages |
//! | `redelivery` | encodes the copy of a delayed message for its real queue |
//! | `driver` | the task that runs a schedule while this member leads |
//! | `recall` | takes back timer messages before they are due |
//! | `waiting` | reads the messages that still wait, for a migration |

#[cfg(test)]
mod corrupt;
mod driver;
#[cfg(test)]
mod fixture;
mod level;
mod levels;
mod recall;
mod redelivery;
mod schedule;
mod timers;
pub mod waiting;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use raftmq_message::topic::{SCHEDULE_TOPIC, TIMER_TOPIC};
use raftmq_store::Arrival;
use raftmq_world::in_current_scope;
use tokio::sync::Notify;
use tokio::task::JoinSet;

use crate::counters::tasks::Task;
use crate::env::BrokerEnv;
use crate::error::Error;
use crate::leader::{LeaderTask, Leadership};
use crate::limits::DELAY_PROGRESS_BYTES_MAX;
use crate::produce::group_clock::GroupClock;
use crate::produce::waiting_timers::WaitingTimers;
use crate::replica::Replica;
use crate::state::RecallOutcome;
use driver::DeliveryDriver;
use level::LevelSchedule;
use levels::DELAY_LEVELS_MAX;
pub use levels::{DEFAULT_LEVELS, DelayLevels};
pub use recall::TimerMessage;
use redelivery::Redelivery;
use timers::TimerSchedule;

/// At this interval, each member removes the entries of delivered messages from its timer index.
pub(crate) const TIMER_DROP_INTERVAL: Duration = Duration::from_secs(10);

/// Delivers the delayed messages of one Raft group.
pub struct DelayDelivery {
    driver: DeliveryDriver,
    levels: DelayLevels,
    /// Wakes the delivery task of each delay level when a message arrives.
    level_wakes: Vec<Arc<Notify>>,
    timer_wake: Arc<Notify>,
}

impl DelayDelivery {
    /// `store_host` is the address at which clients reach this member. Deliveries share a log entry up to
    /// `entry_bytes`.
    pub(crate) fn new(
        replica: Arc<Replica>,
        timers: Arc<WaitingTimers>,
        levels: DelayLevels,
        store_host: SocketAddr,
        entry_bytes: usize,
        env: &BrokerEnv,
    ) -> Self {
        let topics = replica.state().topics.clone();
        let driver = DeliveryDriver {
            clock: GroupClock::new(replica.group().clone()),
            replica,
            timers,
            redelivery: Redelivery { store_host, topics: Some(topics) },
            bytes: entry_bytes.saturating_sub(DELAY_PROGRESS_BYTES_MAX),
            threads: env.threads.clone(),
            recall_lock: Arc::default(),
        };
        let level_wakes = (0..DELAY_LEVELS_MAX).map(|_| Arc::default()).collect();
        Self { driver, levels, level_wakes, timer_wake: Arc::default() }
    }

    pub fn levels(&self) -> &DelayLevels {
        &self.levels
    }

    /// Keeps a timer message from being delivered, unless it is too late. Only the leader can do that.
    pub async fn recall(&self, message: TimerMessage) -> Result<RecallOutcome, Error> {
        self.driver.recall(message).await
    }

    /// Like [`Self::recall`], for an operator, who has found the message in this leadership and needs no proof.
    pub async fn cancel(
        &self,
        leadership: Leadership,
        recall: crate::state::Recall,
    ) -> Result<RecallOutcome, Error> {
        self.driver.cancel(leadership, recall).await
    }

    /// Like [`Self::cancel`], for a message with a delay level.
    pub async fn cancel_level(
        &self,
        leadership: Leadership,
        recall: crate::state::LevelRecall,
    ) -> Result<RecallOutcome, Error> {
        self.driver.cancel_level(leadership, recall).await
    }

    /// Wakes the delivery tasks for which delayed messages have arrived. The store's dispatching thread calls this.
    pub fn messages_arrived(&self, arrivals: &[Arrival]) {
        for Arrival { topic, queue_id, .. } in arrivals {
            if **topic == *SCHEDULE_TOPIC {
                if let Some(level) = self.level_wakes.get(*queue_id as usize) {
                    level.notify_one();
                }
            } else if **topic == *TIMER_TOPIC {
                self.timer_wake.notify_one();
            }
        }
    }

    /// Removes the entries of delivered messages from the timer index, and repairs it if it is corrupt.
    /// Every member does this, because any of them may become leader.
    pub(crate) async fn drop_delivered_timers(&self) {
        let step = self.driver.replica.tasks().begin(Task::TimerIndex);
        let DeliveryDriver { replica, timers, threads, .. } = &self.driver;
        let timers = &timers.index;
        timers.drop_before(replica.state().delay.timer_progress().due_ms);
        if timers.is_corrupt() {
            let replica = replica.clone();
            let timers = timers.clone();
            if let Some(Err(error)) =
                threads.run(move || timers.repair(replica.store(), TIMER_TOPIC, 0)).await
            {
                step.fail(&error);
                tracing::error!(event = "corrupt-data", "corrupt timer entries are not repaired: {error}");
            }
        }
    }

    /// Returns statistics for the broker's runtime info. `scheduleMessageOffset_<level>` is a level's next offset to deliver and
    /// its queue's max offset, separated by a comma. `timerCongestNum` counts the pending timer messages.
    pub fn runtime_info(&self) -> BTreeMap<String, String> {
        let store = self.driver.replica.store();
        let delay = &self.driver.replica.state().delay;
        let progress = |level: u32| {
            let end = store.queue(SCHEDULE_TOPIC, level - 1).map_or(0, |queue| queue.max_offset());
            (format!("scheduleMessageOffset_{level}"), format!("{},{end}", delay.next_offset_of_level(level)))
        };
        let mut info: BTreeMap<_, _> = (1..=self.levels.count()).map(progress).collect();
        info.insert("timerCongestNum".to_owned(), self.driver.timers.count().to_string());
        info
    }
}

impl LeaderTask for DelayDelivery {
    async fn lead(&self, leadership: Leadership) {
        // The delivery tasks end when this set is dropped.
        let mut schedules = JoinSet::new();
        for (level, wake) in (1..=DELAY_LEVELS_MAX).zip(&self.level_wakes) {
            let delay_ms = self.levels.delay_ms(level);
            let make = move |replica: &Replica| {
                LevelSchedule::new(level, delay_ms, replica.state().delay.next_offset_of_level(level))
            };
            schedules.spawn(in_current_scope(driver::run_schedule(
                // Only timer messages can be recalled, so a level excludes nobody.
                DeliveryDriver { recall_lock: Arc::default(), ..self.driver.clone() },
                Task::DelayLevel(level),
                leadership.clone(),
                make,
                wake.clone(),
            )));
        }
        let make = |replica: &Replica| TimerSchedule::new(replica.state().delay.timer_progress());
        schedules.spawn(in_current_scope(driver::run_schedule(
            self.driver.clone(),
            Task::Timers,
            leadership.clone(),
            make,
            self.timer_wake.clone(),
        )));
        while let Some(ended) = schedules.join_next().await {
            if let Err(error) = ended {
                tracing::error!(event = "internal-error", %error, "the delivery of delayed messages has ended unexpectedly");
            }
        }
    }
}
