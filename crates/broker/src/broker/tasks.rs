//! The background tasks of a broker.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use raftmq_raft::Role;

use super::Broker;
use crate::clients::Connection;
use crate::observe::tasks::Task;
use crate::produce::delay::TIMER_DROP_INTERVAL;

/// A leader that could not create the system topics tries again after this pause.
const SYSTEM_TOPICS_RETRY_DELAY: Duration = Duration::from_millis(200);

/// A background task that runs until it is dropped.
pub type BrokerTask<'a> = Pin<Box<dyn Future<Output = ()> + Send + 'a>>;

impl<C: Connection> Broker<C> {
    /// Returns the background tasks of the broker. The caller runs each of them in a task of its own until the broker
    /// stops.
    pub fn tasks(self: &Arc<Self>) -> Vec<BrokerTask<'static>> {
        let broker = || self.clone();
        vec![
            broker_task(broker(), |broker| Box::pin(broker.pull_service.run())),
            broker_task(broker(), |broker| Box::pin(broker.serve_pops())),
            broker_task(broker(), |broker| Box::pin(broker.retries.run())),
            broker_task(broker(), |broker| Box::pin(broker.offsets.run(&broker.replica))),
            broker_task(broker(), |broker| Box::pin(broker.delay.run())),
            broker_task(broker(), |broker| Box::pin(broker.transactions.run())),
            broker_task(broker(), |broker| Box::pin(broker.follow_role())),
            broker_task(broker(), |broker| Box::pin(broker.drop_delivered_timers())),
            broker_task(broker(), |broker| Box::pin(broker.retention.run(&broker.transactions))),
            broker_task(broker(), |broker| Box::pin(broker.archiver.run())),
            broker_task(broker(), |broker| Box::pin(broker.group_cleaner.run())),
            broker_task(broker(), |broker| Box::pin(broker.clean_lite_topics())),
            broker_task(broker(), |broker| Box::pin(broker.table_usage.run())),
            broker_task(broker(), |broker| Box::pin(broker.watch_tasks())),
        ]
    }

    async fn watch_tasks(&self) {
        let tasks = self.replica.tasks();
        let store = self.replica.store();
        let update = || {
            if self.replica.role().role != Role::Leader {
                tasks.forget_leader_failures();
            }
            let dispatched = store.dispatched_physical_offset();
            let last_segment = dispatched - dispatched % store.log().segment_bytes();
            let expired = self.replica.state().expiry_offsets.log_expiry_offset();
            tasks.observe(Task::Dispatch, dispatched..store.committed_end());
            tasks.observe(Task::Checkpoints, store.checkpointed_physical_offset()..last_segment);
            tasks.observe(Task::SegmentDeletion, store.min_physical_offset()..expired);
        };
        tasks.run(update).await;
    }

    async fn clean_lite_topics(&self) {
        self.lite.run(&self.retention, &|group| self.clients.consumer_ids(group)).await;
    }

    async fn serve_pops(&self) {
        let members_of = |group: &str| self.clients.consumer_ids(group);
        self.pop_service.run(&members_of).await;
    }

    /// Periodically drops the timer entries of delivered messages.
    async fn drop_delivered_timers(&self) {
        let mut tick = tokio::time::interval(TIMER_DROP_INTERVAL);
        tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            tick.tick().await;
            self.delay.drop_delivered_timers().await;
        }
    }

    /// Reacts to changes of this member's Raft role. A new leader creates missing system topics. A member that stops leading
    /// discards the consumer offsets that it has not yet written to the log, and fails the waiting pulls that it can no longer
    /// serve.
    async fn follow_role(&self) {
        let mut role = self.replica.watch_role();
        let mut term = role.borrow().term;
        loop {
            let now = role.borrow_and_update().clone();
            let is_leader = now.role == Role::Leader;
            if !is_leader || now.term != term {
                // Another leader may have committed newer consumer offsets, which the ones buffered here must not overwrite.
                self.offsets.clear();
            }
            term = now.term;
            if !is_leader {
                self.pull_service.refuse_unserved_pulls();
            }
            let mut complete = !(is_leader && now.ready);
            let mut has_failed = false;
            while !complete {
                let step = self.replica.tasks().begin(Task::SystemTopics);
                complete = tokio::select! {
                    // The next iteration of the outer loop handles the new role.
                    changed = role.changed() => {
                        if changed.is_err() {
                            return;
                        }
                        role.mark_changed();
                        true
                    }
                    completed = self.system_topics.create_system_topics_and_groups(self.clients.consumer_groups()) => match completed {
                        Ok(()) => true,
                        Err(error) => {
                            step.fail(&error);
                            // The warning is logged once, because on a full disk every attempt fails until space is free.
                            if !std::mem::replace(&mut has_failed, true) {
                                tracing::warn!(%error, "system topics cannot be created yet");
                            }
                            tokio::time::sleep(SYSTEM_TOPICS_RETRY_DELAY).await;
                            false
                        }
                    },
                };
            }
            if role.changed().await.is_err() {
                return;
            }
        }
    }
}

/// Wraps `run`, which borrows the broker, in a `'static` future that keeps the broker alive.
fn broker_task<C: Connection>(
    broker: Arc<Broker<C>>,
    run: for<'a> fn(&'a Broker<C>) -> BrokerTask<'a>,
) -> BrokerTask<'static> {
    Box::pin(async move { run(&broker).await })
}
