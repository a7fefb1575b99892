//! The background tasks of a broker.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use raftmq_raft::Role;

use super::Broker;
use crate::clients::Connection;
use crate::consume::deploy_task::{DeployTask, DeployTaskParts};
use crate::consume::filter_history::FilterRecorder;
use crate::consume::pop::PopTask;
use crate::consume::start_marks::MarkWriter;
use crate::counters::tasks::Task;
use crate::leader::{LeaderTask, Leadership, run_while_leading};
use crate::observe::event_writer::EventWriter;
use crate::produce::delay::TIMER_DROP_INTERVAL;
use crate::retain::lite_cleaner::LiteCleaner;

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
            broker_task(broker(), |broker| Box::pin(run_while_leading(&broker.replica, &broker.retries))),
            broker_task(broker(), |broker| Box::pin(broker.offsets.run(&broker.replica))),
            broker_task(broker(), |broker| Box::pin(run_while_leading(&broker.replica, &broker.delay))),
            broker_task(broker(), |broker| Box::pin(broker.transactions.run())),
            broker_task(broker(), |broker| Box::pin(broker.follow_role())),
            broker_task(broker(), |broker| {
                Box::pin(async { run_while_leading(&broker.replica, &SystemTopicsTask(broker)).await })
            }),
            broker_task(broker(), |broker| Box::pin(broker.drop_delivered_timers())),
            broker_task(broker(), |broker| Box::pin(broker.retention.run(&broker.transactions))),
            broker_task(broker(), |broker| Box::pin(broker.archiver.run())),
            broker_task(broker(), |broker| {
                Box::pin(run_while_leading(&broker.replica, &broker.group_cleaner))
            }),
            broker_task(broker(), |broker| Box::pin(broker.clean_lite_topics())),
            broker_task(broker(), |broker| Box::pin(broker.write_start_marks())),
            broker_task(broker(), |broker| Box::pin(broker.look_after_deployments())),
            broker_task(broker(), |broker| Box::pin(run_while_leading(&broker.replica, &broker.table_usage))),
            broker_task(broker(), |broker| Box::pin(broker.record_history())),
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
            let last_segment = store.log().segment_start(dispatched);
            let expired = self.replica.state().expiry_offsets.log_expiry_offset();
            tasks.observe(Task::Dispatch, dispatched..store.committed_end());
            tasks.observe(Task::Checkpoints, store.checkpointed_physical_offset()..last_segment);
            tasks.observe(Task::SegmentDeletion, store.min_physical_offset()..expired);
        };
        tasks.run(update).await;
    }

    async fn clean_lite_topics(&self) {
        let members_of = &|group: &str| self.clients.consumer_ids(group);
        let cleaner = LiteCleaner { service: &self.lite, retention: &self.retention, members_of };
        run_while_leading(&self.replica, &cleaner).await;
    }

    async fn look_after_deployments(&self) {
        run_while_leading(&self.replica, &DeployTask(self.deploy_task_parts())).await;
    }

    pub(super) fn deploy_task_parts(&self) -> DeployTaskParts<'_, C> {
        DeployTaskParts {
            replica: &self.replica,
            clients: &self.clients,
            groups: &self.consumer_groups,
            offsets: &self.offsets,
            queues: &self.queues,
            retries: &self.retries,
            resets: &self.resets,
            pops: &self.pop_service,
            delivery_control: &self.delivery_control,
            traffic: &self.traffic,
            timers: &self.timers,
        }
    }

    async fn record_history(&self) {
        let replica = &self.replica;
        let filters = FilterRecorder {
            replica,
            clients: &self.clients,
            offsets: &self.offsets,
            traffic: &self.traffic,
        };
        let events = EventWriter(replica);
        tokio::join!(biased; run_while_leading(replica, &filters), run_while_leading(replica, &events));
    }

    async fn write_start_marks(&self) {
        run_while_leading(&self.replica, &MarkWriter(&self.replica)).await;
    }

    async fn serve_pops(&self) {
        let members_of = &|group: &str| self.clients.consumer_ids(group);
        run_while_leading(&self.replica, &PopTask { service: &self.pop_service, members_of }).await;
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

    /// Reacts to changes of this member's Raft role. A member that stops leading discards
    /// the consumer offsets that it has not yet written to the log, and fails the waiting pulls that it can no longer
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
            if role.changed().await.is_err() {
                return;
            }
        }
    }
}

/// The leader's task that creates missing system topics, and the consumer groups of the connected clients.
struct SystemTopicsTask<'a, C: Connection>(&'a Broker<C>);

impl<C: Connection> LeaderTask for SystemTopicsTask<'_, C> {
    async fn lead(&self, leadership: Leadership) {
        let Self(broker) = self;
        let mut role = broker.replica.watch_role();
        let mut has_failed = false;
        while leadership.wait_until_ready().await {
            role.mark_unchanged();
            let step = broker.replica.tasks().begin(Task::SystemTopics);
            match broker.system_topics.create_system_topics_and_groups(broker.clients.consumer_groups()).await
            {
                Ok(()) => {
                    drop(step);
                    // Clients may connect while this leader lacks its leases, so it looks again after each change.
                    let Ok(()) = role.changed().await else { return };
                }
                Err(error) => {
                    step.fail(&error);
                    // The warning is logged once, because on a full disk every attempt fails until space is free.
                    if !std::mem::replace(&mut has_failed, true) {
                        tracing::warn!(%error, "system topics cannot be created yet");
                    }
                    tokio::time::sleep(SYSTEM_TOPICS_RETRY_DELAY).await;
                }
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
