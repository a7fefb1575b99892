//! Lists, shows and changes the consumer groups of one broker.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use raftmq_api::text::quoted;
use raftmq_api::tr;
use raftmq_api::*;
use raftmq_broker::Error;
use raftmq_broker::archive::without_waiting;
use raftmq_broker::consume::owed::{LiteLag, is_bound};
use raftmq_broker::counters::traffic::TrafficKind;
use raftmq_broker::error::{AttributeError, MetadataError};
use raftmq_broker::metadata::GroupChange;
use raftmq_broker::queue::reader::QueueReader;
use raftmq_broker::retain::deletion::GroupDeletion;
use raftmq_broker::state::{SubscriptionGroup, perm, short_id};
use raftmq_cluster::records::roster;
use raftmq_message::child::LIGHT_QUEUE_PREFIX;
use raftmq_message::topic::{dlq_topic, is_retry_queue};

use super::backlog::Backlog;
use super::deploying::lane_of;
use super::lite_topics::LISTED_CHILDREN_MAX;
use super::local::{GroupLookup, LocalMember, matcher, problem_by_reason, problem_of};
use super::messages::unreadable;
use crate::attributes::{base_of, group_change, group_creation};
use crate::findings::{most_urgent, needs_attention};
use crate::merge::Listed;

const LISTED_QUEUES_MAX: usize = 2048;
/// With up to this many groups, the overview looks at all of them. With more, it looks at those that the last sample has found.
const LIVE_GROUPS_MAX: usize = 100;
/// To count resent dead letters, a row of a list reads this many retries, and a sample or a group's details
/// read this many.
const ROW_READS_MAX: usize = 128;
const THOROUGH_READS_MAX: usize = 10_000;

impl LocalMember {
    pub(super) fn list_groups(
        &self,
        list: &ListGroups,
        find: GroupLookup,
    ) -> Result<Page<GroupSummary>, Problem> {
        let matches = matcher(list.search.as_deref());
        let known = self.state().groups.all();
        let devices = self.broker().replica().device_groups();
        let awaited = self.state().awaited_readers.all();
        let mut names: Vec<_> =
            known.iter().map(|group| &group.name).chain(&devices).map(String::as_str).collect();
        names.extend(awaited.iter().map(|reader| reader.key().group));
        // This sort is fast for names that are nearly sorted already.
        names.sort();
        names.dedup();
        let first = names.partition_point(|name| Some(*name) <= list.after.as_deref());
        let names = names[first..].iter().filter(|name| matches(&[name]));
        let groups = names.filter_map(|name| find(self, name).ok());
        let listed = groups.map(|group| self.group_summary(&group));
        let size = page_size(list.limit)?;
        let listed =
            listed.filter(|group| !(list.lagging && group.as_ref().is_ok_and(|summary| summary.lag == 0)));
        let listed: Result<Vec<_>, _> = listed.take(size + 1).collect();
        Ok(Page::first_of(listed?, size, Listed::key))
    }

    /// Returns the names of all consumer groups, including those of devices, which consist only of their offsets.
    pub(super) fn group_names(&self) -> Vec<String> {
        let mut names = self.broker().replica().device_groups();
        names.extend(self.state().groups.all().iter().map(|group| group.name.clone()));
        names
    }

    pub(super) fn group_summary(&self, group: &SubscriptionGroup) -> Result<GroupSummary, Problem> {
        let (children, _) = self.progress_in_children(group, 0).map_err(unreadable)?;
        Ok(self.summary_with(group, children))
    }

    /// Returns `None` if a consumer group has no lag, or only messages that its filters have passed over.
    pub(super) fn summary_if_owed_more(
        &self,
        group: &SubscriptionGroup,
    ) -> Result<Option<GroupSummary>, Problem> {
        let name = &group.name;
        let unwanted = || {
            let in_topic = |topic: &raftmq_broker::state::Topic| -> u64 {
                self.backlogs(name, topic)
                    .iter()
                    .map(|backlog| self.broker().unwanted_tail(name, &topic.name, backlog))
                    .sum()
            };
            self.broker()
                .consume_progress()
                .owed_topics(name)
                .iter()
                .map(|topic| in_topic(topic))
                .sum::<u64>()
        };
        // A commit or a new message between two counts could otherwise hide a message that is owed.
        let before = unwanted();
        let summary = self.group_summary(group)?;
        Ok((summary.lag != before || before > 0 && unwanted() != before).then_some(summary))
    }

    fn summary_with(&self, group: &SubscriptionGroup, children: LiteLag) -> GroupSummary {
        let name = &group.name;
        let broker = self.broker();
        let topics = broker.consume_progress().owed_topics(name);
        let backlogs: Vec<_> = topics.iter().flat_map(|topic| self.backlogs(name, topic)).collect();
        let of_lanes = broker.lag_of_lanes(name);
        let own_ms = self.age_ms(&backlogs).max(children.age_ms(self.now_ms()));
        let lanes_ms = self.age_ms(&of_lanes.backlogs);
        GroupSummary {
            name: name.clone(),
            brokers: vec![self.name().to_owned()],
            consumers: broker.clients().consumer_clients(name).len() as u64,
            lag: backlogs.iter().map(Backlog::lag).sum::<u64>() + children.messages + of_lanes.messages,
            lag_ms: own_ms.max(lanes_ms),
            lane_lag: of_lanes.messages,
            is_oldest_in_lane: lanes_ms > own_ms,
            dead_letters: self
                .state()
                .topics
                .get(&dlq_topic(name))
                .map_or(0, |topic| self.broker().message_count(&topic)),
            resent_dead_letters: self.count_resent(name, ROW_READS_MAX),
            last_dead_letter_ms: self.last_dead_letter_ms(name),
            shrunk_topics: self.topics_with_backlog(name, |topic, queue_id| queue_id >= topic.read_queues),
            is_enabled: group.consume_enable,
            is_broadcasting: self.is_broadcasting(name),
            has_conflicts: !broker.clients().subscription_conflicts(name).is_empty(),
            conflicts_since_ms: self
                .state()
                .deployments
                .get(name)
                .and_then(|known| known.disagreeing_since_ms),
            deferred: backlogs.iter().map(Backlog::deferred).sum::<u64>() + children.deferred,
            is_deferred_matched: !self.server.knows_all_clients()
                || !broker.has_only_unmatched_deferred(name),
            is_paused: group.is_paused(),
            rate_limit: group.rate_limit(),
            lane: lane_of(group),
            unordered_topics: broker.topics_read_out_of_order(group),
        }
    }

    fn awaited_filters(&self, group: &SubscriptionGroup) -> Vec<String> {
        let can_defer = self.state().groups.has(&group.name) && group.lite().is_none();
        let known = self.state().deployments.get(&group.name).filter(|_| !can_defer).unwrap_or_default();
        let departed = known.filters.iter().filter(|filter| filter.departure.is_some());
        departed.map(|filter| format!("{}: {}", filter.topic, filter.expression)).collect()
    }

    /// Returns the lanes of a base group, including those that have ended.
    fn lanes_of(&self, base: &str) -> Vec<Lane> {
        let groups = self.state().groups.all();
        let of_base = |group: &Arc<SubscriptionGroup>| {
            let lane = lane_of(group).filter(|lane| lane.base == base)?;
            let is_handing_back = lane.has_ended
                && !self.state().is_wholly_isolated(&group.name)
                && self.group_summary(group).is_ok_and(|summary| summary.lag > 0);
            Some(Lane { is_handing_back, ..lane })
        };
        groups.iter().filter_map(of_base).collect()
    }

    pub(super) fn all_group_summaries(&self) -> Result<Vec<GroupSummary>, Problem> {
        self.history.lock().resends.retain(|name, _| self.state().groups.has(name));
        // The caller stores a sample, so it must not be repeated.
        without_waiting(|| {
            self.state()
                .groups
                .all()
                .iter()
                .map(|group| Ok(self.thorough(self.group_summary(group)?)))
                .collect()
        })
    }

    fn thorough(&self, group: GroupSummary) -> GroupSummary {
        let resent_dead_letters = self.count_resent(&group.name, THOROUGH_READS_MAX);
        GroupSummary { resent_dead_letters, ..group }
    }

    /// Returns true if the consumers of a group get their messages from this member.
    fn serves(&self, group: &SubscriptionGroup) -> bool {
        match self.broker().replica().preferred_broker_id(group) {
            0 => self.is_leader(),
            node => node == self.node.node_id,
        }
    }

    /// Returns those of `groups` that need attention most.
    pub(super) fn most_troubled(&self, groups: &[GroupSummary]) -> Vec<GroupSummary> {
        most_urgent(groups.iter().filter(|group| needs_attention(group, self.now_ms())).cloned().collect())
    }

    pub(super) fn troubled_groups(&self) -> Result<Vec<GroupSummary>, Problem> {
        if self.state().groups.count() <= LIVE_GROUPS_MAX {
            let groups: Result<Vec<_>, _> = self
                .state()
                .groups
                .all()
                .iter()
                .map(|group| without_waiting(|| self.group_summary(group)))
                .collect();
            return Ok(self.most_troubled(&groups?));
        }
        let names = self.history.lock().troubled_groups.clone();
        let groups = names.iter().filter_map(|name| self.state().groups.get(name));
        let groups: Result<Vec<_>, _> =
            groups.map(|group| without_waiting(|| self.group_summary(&group))).collect();
        Ok(self.most_troubled(&groups?))
    }

    pub(super) fn group(&self, name: &str, find: GroupLookup) -> Result<Group, Problem> {
        let group = find(self, name)?;
        let broker = self.broker();
        let topics = broker.consume_progress().owed_topics(name);
        let of_topic =
            |at: usize| self.backlogs(name, &topics[at]).into_iter().map(move |backlog| (at, backlog));
        let mut backlogs: Vec<_> = (0..topics.len()).flat_map(of_topic).collect();
        backlogs.sort_by_key(|(_, backlog)| Reverse(backlog.lag()));
        let locks = self.state().locks.of_group(name);
        let locks: BTreeMap<_, _> =
            locks.iter().map(|lock| ((&lock.topic, lock.queue_id), &lock.client_id)).collect();
        let is_serving = self.serves(&group);
        let last_pull =
            |topic: &str, queue| broker.traffic().last_pull(name, topic, queue).filter(|_| is_serving);
        let owners: BTreeMap<_, _> =
            broker.clients().consumer_ids(name).into_iter().map(|id| (short_id(&id), id)).collect();
        let consumer = |topic: &str, queue| {
            let leases = self.state().pops.get(name, topic, queue);
            match leases.and_then(|leases| leases.messages_from(0).next()) {
                Some((_, oldest)) => owners.get(&oldest.owner?).cloned(),
                None => {
                    Some(broker.clients().member(name, last_pull(topic, queue)?.connection)?.0.id.to_string())
                }
            }
        };
        let progress = |(at, backlog): &(usize, Backlog)| QueueProgress {
            topic: topics[*at].name.clone(),
            broker: self.name().to_owned(),
            queue: backlog.queue_id,
            lite_topic: None,
            max_offset: backlog.max_offset,
            committed: backlog.committed,
            lag: backlog.lag(),
            lag_ms: self.age_ms(std::slice::from_ref(backlog)),
            deferred: backlog.deferred(),
            first_deferred: backlog.first_deferred(),
            undeferred_lag_ms: (1..backlog.lag())
                .contains(&backlog.deferred())
                .then(|| {
                    let stored_ms = QueueReader::new(broker.replica(), &topics[*at].name, backlog.queue_id)
                        .reported_ms(backlog.first)?;
                    u64::try_from(self.now_ms() - stored_ms).ok()
                })
                .flatten(),
            consumer: consumer(&topics[*at].name, backlog.queue_id),
            pulled_ms: last_pull(&topics[*at].name, backlog.queue_id).map(|pull| pull.time_ms),
            locked_by: locks.get(&(&topics[*at].name, backlog.queue_id)).map(|id| (*id).clone()),
        };
        let is_readable = |bits: u32| bits & self.server.settings().permission & perm::READ != 0;
        let history = self.history.lock().lag_of(name);
        let leases = self.state().pops.of_group(name);
        let uses_grpc = self.has_grpc_consumer(name);
        let is_popped = |topic: &&String| {
            broker.consumer_groups().request_mode(name, topic).is_pop
                || uses_grpc && broker.clients().subscription(name, topic).is_some()
                || is_bound(broker.replica(), name, topic)
                || leases.binary_search_by_key(topic, |(topic, ..)| topic).is_ok()
        };
        let own_topics = topics.iter().map(|topic| &topic.name).filter(|topic| !is_retry_queue(topic));
        let (children, mut queues) =
            self.progress_in_children(&group, LISTED_CHILDREN_MAX).map_err(unreadable)?;
        queues.extend(backlogs.iter().take(LISTED_QUEUES_MAX).map(progress));
        queues.sort_by_key(|queue| Reverse(queue.lag));
        Ok(Group {
            in_flight: leases
                .iter()
                .filter(|(topic, queue, _)| broker.replica().store().queue(topic, *queue).is_some())
                .map(|(topic, queue, _)| self.backlog(name, topic, *queue).in_flight())
                .sum::<u64>()
                + children.in_flight,
            leaderless_brokers: Vec::from_iter((!self.server.is_serving()).then(|| self.name().to_owned())),
            shared_client_id: self.shared_client_id(name),
            held_topics: self.held_topics(name),
            popped_topics: own_topics.filter(is_popped).cloned().collect(),
            summary: self.thorough(self.summary_with(&group, children)),
            // The reads of all devices are counted together.
            consumed_per_second: (is_serving && !broker.replica().is_device_group(name)).then(|| {
                let rate_of =
                    |topic: &str| broker.traffic().messages_per_second(topic, TrafficKind::Got(name));
                topics.iter().fold(rate_of(LIGHT_QUEUE_PREFIX), |sum, topic| sum + rate_of(&topic.name))
            }),
            catch_up_ms: None,
            findings: Vec::new(),
            max_retries: group.retry_max_times,
            may_broadcast: group.consume_broadcast_enable,
            orderly: group.consume_message_orderly,
            priority_factor: Some(group.priority_factor()),
            attributes: group.attributes.clone(),
            stored_per_second: topics
                .iter()
                .map(|topic| broker.traffic().messages_per_second(&topic.name, TrafficKind::Put))
                .sum(),
            clients: self.consumers_of(name),
            subscriptions: self.subscriptions_of(name),
            lanes: self.lanes_of(name),
            drains: self.drains_of(&group),
            awaited_filters: self.awaited_filters(&group),
            is_deferring_suspended: !self.state().deferred.has_room(name),
            is_order_blocked_by_lanes: self.broker().locks().waits_for_lanes(name),
            topics_with_too_many_filters: self
                .state()
                .deployments
                .get(name)
                .unwrap_or_default()
                .topics_with_stand_in(),
            conflicts: broker.clients().subscription_conflicts(name),
            unreadable_topics: topics
                .iter()
                .filter(|topic| !is_readable(topic.perm))
                .map(|topic| topic.name.clone())
                .collect(),
            queues,
            history,
        })
    }

    pub(super) async fn create_group(&self, new: &CreateGroup) -> Result<(), Problem> {
        // If this broker group has missed the creation of a lane, its consumers may have created an ordinary consumer group.
        let is_complete = |known: Arc<SubscriptionGroup>| known.lane().is_some() || base_of(new).is_none();
        if self.state().groups.get(&new.group).is_some_and(is_complete) {
            let detail = tr!("answer-group-exists", group = quoted(&new.group));
            return Err(ProblemKind::Exists.with(detail));
        }
        let creation = group_creation(new)?;
        // The consumers of the base group may not have used this broker group yet.
        if let Some(base) = base_of(new).filter(|base| !self.state().groups.has(base)) {
            self.put_group(GroupChange::new(base)).await?;
        }
        self.put_group(creation).await
    }

    /// Returns a note if lanes go on beside a paused base group, or if the end of a lane gives up messages.
    pub(super) async fn change_group(&self, change: &ChangeGroup) -> Result<Vec<String>, Problem> {
        self.existing_group(&change.group)?;
        self.put_group(group_change(change)?).await?;
        let mut lanes = if change.paused == Some(true) { self.state().groups.all() } else { Vec::new() };
        lanes.retain(|group| {
            !group.is_paused()
                && group.lane().is_some_and(|lane| lane.base == change.group && !lane.has_ended)
        });
        let changed = self.state().groups.get(&change.group).filter(|_| change.end_lane);
        let gives_up = changed.is_some_and(|group| group.lane().is_some_and(|lane| lane.is_isolated));
        let notes = lanes.iter().map(|lane| tr!("answer-lane-not-paused", lane = lane.name));
        Ok(notes.chain(gives_up.then(|| tr!("answer-lane-gives-up"))).collect())
    }

    async fn put_group(&self, change: GroupChange) -> Result<(), Problem> {
        self.broker().consumer_groups().change_group(&change).await.map_err(|error| match error {
            // RocketMQ's text for this error speaks of a topic.
            Error::Metadata(MetadataError::Attribute(AttributeError::RemovedAtCreation(attribute))) => {
                problem_of(AttributeError::NotSet(attribute).into())
            }
            other => problem_of(other),
        })
    }

    pub(super) async fn delete_group(&self, name: &str) -> Result<(), Problem> {
        // Like the deletion of any lane, this one spares an ordinary consumer group with its name.
        if self.is_abandoned_lane(name) {
            self.check_lane_deletion(name).await?;
            return self.broker().forget_refused_lane(name, self.now_ms()).await.map_err(problem_of);
        }
        self.existing_group(name)?;
        self.server.delete_group(GroupDeletion { name, with_offsets: true }).await.map_err(problem_by_reason)
    }

    pub(super) async fn check_lane_deletion(&self, name: &str) -> Result<(), Problem> {
        self.broker().check_lane_deletion(name).await.map_err(problem_by_reason)
    }

    /// Returns true if this broker group has only the isolation of a lane, and no other is left to tell it of the lane's deletion.
    fn is_abandoned_lane(&self, name: &str) -> bool {
        self.state().has_only_isolation_of(name)
            && !self.server.recorder().read(|set| roster::has_giver(set, name))
    }

    pub(super) fn used_lanes(&self) -> Result<Vec<String>, Problem> {
        self.leadership()?;
        let unused = self.broker().consumer_groups().unused_lanes.all();
        let running = self
            .state()
            .groups
            .all()
            .into_iter()
            .filter(|group| group.lane().is_some() && !group.is_ended_lane());
        Ok(running.map(|lane| lane.name.clone()).filter(|lane| !unused.contains_key(lane)).collect())
    }
}
