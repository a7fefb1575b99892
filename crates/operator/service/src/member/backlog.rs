//! The unconsumed messages of a consumer group in one queue.

use std::collections::BTreeSet;

pub(super) use raftmq_broker::consume::owed::Backlog;
use raftmq_broker::consume::owed::is_bound;
use raftmq_broker::queue::QueueKind;
use raftmq_broker::queue::retry_queues::{GroupTopic, retry_queue_count};
use raftmq_broker::state::{OffsetCommit, Topic};

use super::local::LocalMember;

impl LocalMember {
    pub(super) fn is_application_topic(&self, name: &str) -> bool {
        QueueKind::of_topic(name) == QueueKind::Ordinary && !self.server.is_system_topic(name)
    }

    pub(super) fn is_broadcasting(&self, group: &str) -> bool {
        self.broker().clients().is_broadcasting(group)
    }

    /// Returns the backlog of each queue of a topic, and nothing for a group that keeps its offsets itself
    /// or that reads children.
    pub(super) fn backlogs(&self, group: &str, topic: &Topic) -> Vec<Backlog> {
        let replica = self.broker().replica();
        let reads_children = is_bound(replica, group, &topic.name) || replica.is_light_queue(&topic.name);
        let is_broadcast = self.is_broadcasting(group)
            && (!self.state().offsets.has_begun(group, &topic.name)
                || self.broker().clients().subscribed_topics(group).contains(&topic.name));
        let has_none = is_broadcast || reads_children;
        let queues = if has_none { 0 } else { topic.read_queues };
        // Consumers from before a change of the binding still name the old parent.
        let is_old_parent = topic.is_parent()
            && self.state().groups.get(group).is_some_and(|settings| settings.lite().is_some());
        let backlogs = (0..queues).map(|queue_id| self.backlog(group, &topic.name, queue_id));
        backlogs.filter(|backlog| !is_old_parent || backlog.committed.is_some()).collect()
    }

    /// Returns the topics in which a group's offset is behind in one of the selected queues.
    pub(super) fn topics_with_backlog(
        &self,
        group: &str,
        is_selected: impl Fn(&Topic, u32) -> bool,
    ) -> Vec<String> {
        let commits = self.state().offsets.of_group(group).into_iter();
        let behind = commits.filter(|OffsetCommit { topic, queue_id, .. }| {
            self.state().topics.get(topic).is_some_and(|topic| is_selected(&topic, *queue_id))
                && self.is_application_topic(topic)
                && self.is_behind(group, topic, *queue_id)
        });
        BTreeSet::from_iter(behind.map(|commit| commit.topic)).into_iter().collect()
    }

    /// Finds a consumer group that is owed messages in a selected queue, although it has no offset there.
    pub(super) fn awaited_backlog(
        &self,
        is_selected: impl Fn(&OffsetCommit) -> bool,
    ) -> Option<OffsetCommit> {
        let queues = self.broker().queues();
        let all = self.state().awaited_readers.all();
        let readers = all.iter().map(|known| known.key()).filter(|key| key.broadcaster.is_none());
        let mut starts = readers.flat_map(|key| queues.unstored_starts(key.group, key.topic));
        starts.find(|start| {
            is_selected(start)
                && start.offset < queues.offset_bounds(&start.topic, start.queue_id).1
                && self.is_behind(&start.group, &start.topic, start.queue_id)
        })
    }

    /// Returns true if a group has unconsumed messages in a queue that it may want.
    pub(super) fn is_behind(&self, group: &str, topic: &str, queue_id: u32) -> bool {
        let backlog = self.backlog(group, topic, queue_id);
        backlog.lag() > self.broker().unwanted_tail(group, topic, &backlog)
    }

    pub(super) fn backlog(&self, group: &str, topic: &str, queue_id: u32) -> Backlog {
        self.broker().consume_progress().backlog(group, topic, queue_id)
    }

    /// Returns the number of a group's retries of a topic that it pops.
    pub(super) fn pop_retry_count(&self, group: &str, topic: &str) -> u64 {
        let lag_in = |name: String| {
            let queue_ids = 0..retry_queue_count(self.state(), group, &name);
            queue_ids.map(|queue_id| self.backlog(group, &name, queue_id).lag()).sum::<u64>()
        };
        GroupTopic { group, topic }.queues(self.state()).map(lag_in).sum()
    }

    /// Returns the age of the oldest message, or 0 if there is none or it is corrupt.
    pub(super) fn age_ms(&self, backlogs: &[Backlog]) -> u64 {
        Backlog::oldest_age_ms(self.broker().replica(), backlogs).unwrap_or(0)
    }
}
