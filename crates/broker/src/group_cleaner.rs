//! Deletes unused consumer groups, if the setting `unusedGroupReservedTime` is on.
//!
//! The leader records the time at which a group lost its last member in a replicated table, so restarts and elections do not
//! reset it. Once it has been unused for `unusedGroupReservedTime`, the group is deleted with its retry topic and dead
//! letter topic, but only if that loses no information:
//! * none of its committed offsets may be greater than the queue's min offset;
//! * its retry topics and dead letter topic must be empty;
//! * it must have the default settings, and `autoCreateSubscriptionGroup` must be on, so that the next consumer recreates the
//!   same group. So a group that is bound to a parent stays, whatever it is owed in lite topics.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use raftmq_message::topic::{dlq_topic, is_system_group, retry_topic};
use raftmq_raft::{Change, GroupTime, Purpose};
use raftmq_world::hash::HashSet;
use raftmq_world::{Clock, Threads};

use crate::clients::{ClientRegistry, Connection};
use crate::dynamic_config::DynamicConfigStore;
use crate::env::BrokerEnv;
use crate::error::Error;
use crate::offsets::PendingOffsets;
use crate::owed;
use crate::queues::QueueLookup;
use crate::replica::Replica;
use crate::retention::scan_interval;
use crate::retry_queues::{is_retry_queue_of, is_shared};
use crate::state::{
    GroupCommand, Groups, OffsetCommand, OffsetCommit, Offsets, Removal, Removals, SubscriptionGroup,
    UnusedGroupCommand, UnusedGroups,
};
use crate::tasks::{TIME_UNKNOWN, Task, TaskStep};

/// One log entry marks at most this many groups as unused. With the longest names it fits the smallest
/// segment.
const UNUSED_GROUPS_PER_CHANGE_MAX: usize = 200;
/// The deletion of a group removes at most this many of its empty topics, so that it fits into a change.
const TOPICS_PER_CHANGE_MAX: usize = 200;

/// Deletes unused consumer groups while this member leads.
pub(crate) struct GroupCleaner<C: Connection> {
    replica: Arc<Replica>,
    dynamic_config: Arc<DynamicConfigStore>,
    queues: Arc<QueueLookup>,
    offsets: Arc<PendingOffsets>,
    clients: Arc<ClientRegistry<C>>,
    clock: Arc<dyn Clock>,
    threads: Arc<dyn Threads>,
}

/// A search for unused groups. It runs on a thread that may block on the disk.
struct UnusedGroupSearch {
    replica: Arc<Replica>,
    queues: Arc<QueueLookup>,
    /// Groups with connected members.
    active: HashSet<String>,
    /// The cutoff time in ms since the epoch: groups that became unused at or before it are deleted.
    unused_before_ms: i64,
}

/// The result of an [`UnusedGroupSearch`].
#[derive(Default)]
struct UnusedGroupNames {
    /// Unused groups that are not in the replicated table yet.
    new: Vec<String>,
    /// Groups to delete.
    expired: Vec<String>,
}

impl<C: Connection> GroupCleaner<C> {
    pub(crate) fn new(
        replica: Arc<Replica>,
        dynamic_config: Arc<DynamicConfigStore>,
        queues: Arc<QueueLookup>,
        offsets: Arc<PendingOffsets>,
        clients: Arc<ClientRegistry<C>>,
        env: &BrokerEnv,
    ) -> Self {
        let (clock, threads) = (env.clock.clone(), env.threads.clone());
        Self { replica, dynamic_config, queues, offsets, clients, clock, threads }
    }

    /// Searches for unused groups at regular intervals. Runs until the task is dropped.
    pub(crate) async fn run(&self) {
        loop {
            let retention_time = self.retention_time();
            let pause = scan_interval(retention_time.unwrap_or(Duration::MAX));
            tokio::time::sleep(self.clock.until_next_tick(pause)).await;
            let step = self.replica.tasks().begin(Task::UnusedGroups);
            let (Some(retention_time), Ok(term)) = (retention_time, self.replica.leader_term()) else {
                continue;
            };
            // Without the Raft group's time (computed from the voters' clocks), it is unknown how long a consumer group has
            // been unused.
            let Some(time) = self.replica.group().time() else {
                step.fail(TIME_UNKNOWN);
                continue;
            };
            self.find_and_delete_unused_groups(&step, term, retention_time, &time).await;
        }
    }

    /// Returns the time after which unused groups are deleted; `None` if unused groups are kept.
    fn retention_time(&self) -> Option<Duration> {
        let config = self.dynamic_config.current();
        config.unused_group_retention.filter(|_| config.auto_create_group && !config.retention.is_paused)
    }

    /// A change that fails holds up no other. Full disks refuse to mark groups, but still delete them.
    async fn find_and_delete_unused_groups(
        &self,
        step: &TaskStep<'_>,
        term: u64,
        retention_time: Duration,
        time: &GroupTime,
    ) {
        let search = UnusedGroupSearch {
            replica: self.replica.clone(),
            queues: self.queues.clone(),
            active: self.clients.consumer_groups().into_iter().collect(),
            unused_before_ms: time.cutoff_ms(retention_time),
        };
        let mut found = self.threads.run(move || search.run()).await.unwrap_or_default();
        // Consumers may have connected since the search began.
        found.new.retain(|group| self.has_no_consumers(group));
        for groups in found.new.chunks(UNUSED_GROUPS_PER_CHANGE_MAX) {
            let command = UnusedGroupCommand::Add { since_ms: self.clock.now_ms(), groups: groups.to_vec() };
            let marked =
                self.replica.change_table_in_term::<UnusedGroups>(Purpose::Ordinary, term, &command).await;
            marked.unwrap_or_else(|error| step.fail(error));
            step.advance();
        }
        for group in &found.expired {
            if self.has_no_consumers(group)
                && let Err(error) = self.delete_group(term, group).await
            {
                step.fail(format_args!("the consumer group {group}: {error}"));
                if self.replica.leader_term() != Ok(term) {
                    return;
                }
            }
            step.advance();
        }
    }

    fn has_no_consumers(&self, group: &str) -> bool {
        self.clients.consumer_ids(group).is_empty()
    }

    /// Deletes a consumer group with its offsets, retry topic and dead-letter topic, provided this member still leads in `term`.
    async fn delete_group(&self, term: u64, group: &str) -> Result<(), Error> {
        let state = self.replica.state();
        let is_removed = |topic: &String| state.topics.has(topic) && !is_shared(state, group, topic);
        let mut change = Change::new::<Offsets>(&OffsetCommand::ForgetGroup(group.to_owned()))?;
        for topic in
            own_topics(&self.replica, group).into_iter().filter(is_removed).take(TOPICS_PER_CHANGE_MAX)
        {
            change = change.with_command::<Removals>(&Removal::Topic(topic))?;
        }
        let change = change
            .with_command::<UnusedGroups>(&UnusedGroupCommand::Forget(vec![group.to_owned()]))?
            .with_command::<Groups>(&GroupCommand::Delete { name: group.to_owned() })?;
        // No offset of this group may enter the log after the deletion. So no offsets are proposed meanwhile, and the
        // group's pending offsets are discarded before and after the deletion.
        let _rounds_paused = self.offsets.pause_proposals().await;
        self.offsets.discard_group(group);
        let outcome = self.replica.propose_for(Purpose::Consumption, term, change).await;
        self.offsets.discard_group(group);
        outcome?;
        tracing::info!(group, "an unused consumer group is deleted");
        Ok(())
    }
}

/// Returns the topics for a group's retries and dead letters.
fn own_topics(replica: &Replica, group: &str) -> BTreeSet<String> {
    let retries = owed::topics_of(replica, group).into_iter().filter(|name| is_retry_queue_of(group, name));
    retries.chain([retry_topic(group), dlq_topic(group)]).collect()
}

impl UnusedGroupSearch {
    /// Finds the groups that have newly become unused, and those that have been unused long enough to be deleted.
    fn run(self) -> UnusedGroupNames {
        let state = self.replica.state();
        let mut found = UnusedGroupNames::default();
        for group in state.groups.all() {
            let name = &group.name;
            if self.active.contains(name) || is_system_group(name) {
                continue;
            }
            match state.unused_groups.since_ms(name) {
                None => found.new.push(name.clone()),
                Some(since_ms)
                    if since_ms <= self.unused_before_ms && self.is_deletable_without_loss(&group) =>
                {
                    found.expired.push(name.clone());
                }
                Some(_) => {}
            }
        }
        found
    }

    /// Returns true if deleting an unused group loses no information; see the module documentation.
    fn is_deletable_without_loss(&self, group: &SubscriptionGroup) -> bool {
        let name = &group.name;
        let first = |commit: &OffsetCommit| self.queues.offset_bounds(&commit.topic, commit.queue_id).0;
        let commits = self.replica.state().offsets.of_group(name);
        *group == SubscriptionGroup::new(name.as_str())
            && commits.iter().all(|commit| commit.offset <= first(commit))
            && own_topics(&self.replica, name).iter().all(|topic| self.is_topic_empty(topic))
    }

    /// Returns true if a topic has no messages or does not exist.
    fn is_topic_empty(&self, topic: &str) -> bool {
        let queues = self.replica.state().topics.get(topic).map_or(0, |topic| topic.queues());
        (0..queues).all(|queue_id| {
            let (min, max) = self.queues.offset_bounds(topic, queue_id);
            min == max
        })
    }
}
