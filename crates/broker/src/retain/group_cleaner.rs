//! Deletes unused consumer groups, if the setting `unusedGroupReservedTime` is on.
//!
//! The leader records the time at which a group lost its last member in a replicated table, so restarts and elections do not
//! reset it. Once it has been unused for `unusedGroupReservedTime`, the group is deleted with its retry topic and dead
//! letter topic, unless it still has a [claim](crate::retain::claims):
//! * a backlog, which includes its messages in flight and its retries, even those that are not due yet;
//! * offsets behind messages that are kept, or dead letters;
//! * settings of its own, or of its topics for retries and dead letters. So a group that is bound to a parent stays.
//!
//! `autoCreateSubscriptionGroup` must be on, so that the next consumer recreates the same group.

use std::cell::LazyCell;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use raftmq_message::RecordView;
use raftmq_message::properties::names;
use raftmq_message::topic::{SCHEDULE_TOPIC, dlq_topic, is_system_group, retry_topic};
use raftmq_raft::{Change, Purpose};
use raftmq_world::hash::HashSet;
use raftmq_world::{Clock, Threads};

use crate::clients::{ClientRegistry, Connection};
use crate::consume::offsets::PendingOffsets;
use crate::consume::owed::{self, Backlog};
use crate::counters::tasks::{TIME_UNKNOWN, Task, TaskStep};
use crate::env::BrokerEnv;
use crate::error::Error;
use crate::leader::{Entry, LeaderTask, Leadership};
use crate::metadata::dynamic_config::DynamicConfigStore;
use crate::queue::reader::QueueReader;
use crate::queue::retry_queues::{is_retry_queue_of, is_shared};
use crate::replica::Replica;
use crate::retain::claims::{BacklogClaim, Claim, Rules, Stored, decide};
use crate::retain::retention::scan_interval;
use crate::state::{
    GroupCommand, Groups, OffsetCommand, Offsets, Removal, Removals, SubscriptionGroup, UnusedGroupCommand,
    UnusedGroups,
};

/// One log entry marks at most this many groups as unused. With the longest names it fits the smallest
/// segment.
const UNUSED_GROUPS_PER_CHANGE_MAX: usize = 200;
/// The deletion of a group removes at most this many of its empty topics, so that it fits into a change.
const TOPICS_PER_CHANGE_MAX: usize = 200;
/// A search reads at most this many messages that wait at a delay level. If there are more, it deletes nothing.
const WAITING_MESSAGES_READ_MAX: usize = 100_000;

/// Deletes unused consumer groups while this member leads.
pub(crate) struct GroupCleaner<C: Connection> {
    replica: Arc<Replica>,
    dynamic_config: Arc<DynamicConfigStore>,
    offsets: Arc<PendingOffsets>,
    clients: Arc<ClientRegistry<C>>,
    clock: Arc<dyn Clock>,
    threads: Arc<dyn Threads>,
}

/// A search for unused groups. It runs on a thread that may block on the disk.
struct UnusedGroupSearch {
    replica: Arc<Replica>,
    /// Groups with connected members.
    active: HashSet<String>,
    rules: Rules,
    /// A group stays for this time after its last consumer has left.
    unused_time: Duration,
}

/// The result of an [`UnusedGroupSearch`].
#[derive(Default)]
struct UnusedGroupNames {
    /// Unused groups that are not in the replicated table yet.
    new: Vec<String>,
    /// Groups to delete.
    expired: Vec<String>,
}

impl<C: Connection> LeaderTask for GroupCleaner<C> {
    async fn lead(&self, mut leadership: Leadership) {
        loop {
            let retention_time = self.retention_time();
            leadership.next_tick(scan_interval(retention_time.unwrap_or(Duration::MAX))).await;
            let step = self.replica.tasks().begin(Task::UnusedGroups);
            let Some(retention_time) = retention_time else { continue };
            // Without the Raft group's time (computed from the voters' clocks), it is unknown how long a consumer group has
            // been unused.
            let Some(rules) = Rules::now(&self.replica, self.dynamic_config.current().retention.clone())
            else {
                step.fail(TIME_UNKNOWN);
                continue;
            };
            self.find_and_delete_unused_groups(&step, &mut leadership, retention_time, rules).await;
        }
    }
}

impl<C: Connection> GroupCleaner<C> {
    pub(crate) fn new(
        replica: Arc<Replica>,
        dynamic_config: Arc<DynamicConfigStore>,
        offsets: Arc<PendingOffsets>,
        clients: Arc<ClientRegistry<C>>,
        env: &BrokerEnv,
    ) -> Self {
        let clock = env.clock.clone();
        let threads = env.threads.clone();
        Self { replica, dynamic_config, offsets, clients, clock, threads }
    }

    /// Returns the time after which unused groups are deleted; `None` if unused groups are kept.
    fn retention_time(&self) -> Option<Duration> {
        let config = self.dynamic_config.current();
        config.unused_group_retention.filter(|_| config.auto_create_group)
    }

    /// A change that fails holds up no other. Full disks refuse to mark groups, but still delete them.
    async fn find_and_delete_unused_groups(
        &self,
        step: &TaskStep<'_>,
        leadership: &mut Leadership,
        retention_time: Duration,
        rules: Rules,
    ) {
        let search = UnusedGroupSearch {
            replica: self.replica.clone(),
            active: self.clients.consumer_groups().into_iter().collect(),
            rules,
            unused_time: retention_time,
        };
        let mut found = self.threads.run(move || search.run()).await.unwrap_or_default();
        // Consumers may have connected since the search began.
        found.new.retain(|group| self.has_no_consumers(group));
        for groups in found.new.chunks(UNUSED_GROUPS_PER_CHANGE_MAX) {
            let command = UnusedGroupCommand::Add { since_ms: self.clock.now_ms(), groups: groups.to_vec() };
            let mark = async {
                leadership.write(Entry::command::<UnusedGroups>(Purpose::Ordinary, &command)?).in_time().await
            };
            if let Err(error) = mark.await {
                step.fail(error);
            }
            step.advance();
        }
        for group in &found.expired {
            if self.has_no_consumers(group)
                && let Err(error) = self.delete_group(leadership, group).await
            {
                step.fail(format_args!("the consumer group {group}: {error}"));
                if leadership.check().is_err() {
                    return;
                }
            }
            step.advance();
        }
    }

    fn has_no_consumers(&self, group: &str) -> bool {
        self.clients.consumer_ids(group).is_empty()
    }

    /// Deletes a consumer group with its offsets, retry topic and dead-letter topic.
    async fn delete_group(&self, leadership: &mut Leadership, group: &str) -> Result<(), Error> {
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
        let lock = leadership.lock_commits().await;
        // A message, a consumer or a pause may have arrived since the search.
        let is_paused = self.dynamic_config.current().retention.is_paused;
        if is_paused || !self.has_no_consumers(group) || !has_only_empty_queues(&self.replica, group) {
            return Ok(());
        }
        self.offsets.discard_group(group);
        let outcome = lock.write(Entry::Change(Purpose::Consumption, change)).in_time().await;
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

/// Returns the queues in which a group has offsets, and all others of those topics and of its own topics.
fn queues_of(replica: &Replica, group: &str) -> BTreeSet<(String, u32)> {
    let commits = replica.state().offsets.of_group(group);
    let mut queues: BTreeSet<_> = commits.into_iter().map(|commit| (commit.topic, commit.queue_id)).collect();
    // The queues come from the store, because a topic that has shrunk still has the messages of its lost queues.
    for topic in owed::topics_of(replica, group).into_iter().chain(own_topics(replica, group)) {
        queues
            .extend(replica.store().queues_of(&topic).into_keys().map(|queue_id| (topic.clone(), queue_id)));
    }
    queues
}

/// The second check before a deletion: a group without claims has no message in any of its queues.
fn has_only_empty_queues(replica: &Replica, group: &str) -> bool {
    let is_empty = |(topic, queue_id): &(String, u32)| {
        QueueReader::new(replica, topic, *queue_id).unexpired().is_empty()
    };
    queues_of(replica, group).iter().all(is_empty)
}

impl UnusedGroupSearch {
    /// Finds the groups that have newly become unused, and those that have been unused long enough to be deleted.
    fn run(self) -> UnusedGroupNames {
        let state = self.replica.state();
        let mut found = UnusedGroupNames::default();
        let waiting_retries = LazyCell::new(|| self.topics_of_waiting_retries());
        for group in state.groups.all() {
            let name = &group.name;
            if self.active.contains(name) || is_system_group(name) {
                continue;
            }
            let Some(unused_since_ms) = state.unused_groups.since_ms(name) else {
                found.new.push(name.clone());
                continue;
            };
            let goes = |claim: Option<Claim>| {
                let claims: Vec<_> = claim.into_iter().chain([Claim::OwnTime(self.unused_time)]).collect();
                decide(&Stored::ConsumerGroup { unused_since_ms }, &self.rules, &claims).goes()
            };
            let retries = retry_topic(name);
            let awaits_retries = || waiting_retries.as_ref().is_none_or(|topics| topics.contains(&retries));
            if goes(None)
                && goes(self.claim_of(&group))
                && goes(awaits_retries().then(|| backlog(name, &retries)))
            {
                found.expired.push(name.clone());
            }
        }
        found
    }

    /// Returns the first claim that the group has by its settings and its queues.
    fn claim_of(&self, group: &SubscriptionGroup) -> Option<Claim> {
        let replica = &*self.replica;
        let name = group.name.as_str();
        let has_attributes = |topic: &String| {
            replica.state().topics.get(topic).is_some_and(|topic| !topic.attributes.is_empty())
        };
        let has_lanes = replica.state().lanes.lane_set_of(name).is_some();
        if *group != SubscriptionGroup::new(name)
            || has_lanes
            || own_topics(replica, name).iter().any(has_attributes)
        {
            return Some(Claim::GroupState);
        }
        queues_of(replica, name).into_iter().find_map(|(topic, queue_id)| {
            if Backlog::replicated(replica, name, &topic, queue_id).lag() > 0 {
                return Some(backlog(name, &topic));
            }
            // A new group of this name would get these messages again, or skip those that follow.
            (!QueueReader::new(replica, &topic, queue_id).unexpired().is_empty()).then_some(Claim::GroupState)
        })
    }

    /// Returns the topics for which messages have waited at a delay level for longer than a group has to be
    /// unused. Younger retries are from groups that are still in use. `None` if that cannot be found out now.
    fn topics_of_waiting_retries(&self) -> Option<BTreeSet<String>> {
        let state = self.replica.state();
        let mut topics = BTreeSet::new();
        let mut reads_left = WAITING_MESSAGES_READ_MAX;
        for queue_id in 0..state.topics.get(SCHEDULE_TOPIC).map_or(0, |levels| levels.queues()) {
            let queue = QueueReader::new(&self.replica, SCHEDULE_TOPIC, queue_id);
            for offset in state.delay.next_offset_of_level(queue_id + 1)..queue.unexpired().end {
                reads_left = reads_left.checked_sub(1)?;
                let Some(slice) = queue.message_at(offset).ok()? else { continue };
                let record = RecordView::parse(&slice).ok()?;
                if self.rules.is_younger(record.store_timestamp_ms(), self.unused_time) {
                    break;
                }
                topics.extend(record.property(names::REAL_TOPIC).map(str::to_owned));
            }
        }
        Some(topics)
    }
}

fn backlog(group: &str, topic: &str) -> Claim {
    Claim::Backlog(BacklogClaim { group: group.to_owned(), topic: topic.to_owned(), from: 0 })
}
