//! Lists, shows and changes the topics of one broker.

use raftmq_api::text::quoted;
use raftmq_api::*;
use raftmq_broker::counters::traffic::TrafficKind;
use raftmq_broker::metadata::{PermissionChange, TopicChange};
use raftmq_broker::queue::QueueKind;
use raftmq_broker::queue::reader::QueueReader;
use raftmq_broker::retain::deletion::TopicDeletion;
use raftmq_broker::state;
use raftmq_broker::state::perm;
use raftmq_message::RecordView;
use raftmq_message::properties::names;
use raftmq_message::topic::{
    SCHEDULE_TOPIC, TIMER_TOPIC, TRANS_HALF_TOPIC, is_dead_letter_queue, is_retry_or_dead_letter_queue,
};

use super::backlog::Backlog;
use super::local::{LocalMember, matcher, problem_by_reason, problem_of};
use super::messages::unreadable;
use crate::attributes::attribute_changes;
use crate::merge::Listed;

const LISTED_QUEUES_MAX: u32 = 1024;
pub(super) const LISTED_GROUPS_MAX: usize = 1000;
const SUMMARY_GROUPS_MAX: usize = 100;
const SIZE_SAMPLES_MAX: u64 = 32;
const PERMISSIONS: [(TopicPermission, u32); 4] = [
    (TopicPermission::None, 0),
    (TopicPermission::Read, perm::READ),
    (TopicPermission::Write, perm::WRITE),
    (TopicPermission::Both, perm::READ | perm::WRITE),
];

pub(super) fn first_settings(
    CreateTopic { topic, queues, permission, ordered, attributes, broker }: CreateTopic,
) -> ChangeTopic {
    let queues = queues.or(Some(DEFAULT_QUEUES));
    let permission = Some(permission.unwrap_or_default());
    ChangeTopic {
        topic,
        read_queues: queues,
        write_queues: queues,
        permission,
        ordered: Some(ordered),
        attributes,
        broker,
    }
}

pub(super) fn topic_change(request: ChangeTopic) -> Result<TopicChange, Problem> {
    let signed = |count: u32| i32::try_from(count).unwrap_or(i32::MAX);
    let permission = PERMISSIONS.iter().find(|(name, _)| Some(*name) == request.permission);
    Ok(TopicChange {
        name: request.topic,
        read_queues: request.read_queues.map(signed),
        write_queues: request.write_queues.map(signed),
        permission: permission.map(|(_, bits)| PermissionChange::ReadWrite(*bits)),
        is_ordered: request.ordered,
        attributes: attribute_changes(&request.attributes)?,
        ..TopicChange::default()
    })
}

impl LocalMember {
    pub(super) fn list_topics(&self, list: &ListTopics) -> Result<Page<TopicSummary>, Problem> {
        let topics = self.state().topics.all();
        let matches = matcher(list.search.as_deref());
        let first = topics.partition_point(|topic| Some(&topic.name) <= list.after.as_ref());
        let listed = topics[first..]
            .iter()
            .filter(|topic| (list.all || self.is_listed_by_default(&topic.name)) && matches(&[&topic.name]));
        let mut page = Page::first_of(
            listed.map(|topic| self.topic_summary(topic)),
            page_size(list.limit)?,
            Listed::key,
        );
        self.add_consumer_groups(&mut page.items);
        Ok(page)
    }

    /// Returns false for retry, dead-letter and system topics.
    pub(super) fn is_listed_by_default(&self, name: &str) -> bool {
        !is_retry_or_dead_letter_queue(name) && !self.server.is_system_topic(name)
    }

    /// Names the consumer groups of topics that are sorted by name.
    fn add_consumer_groups(&self, topics: &mut [TopicSummary]) {
        let names: Vec<_> = topics.iter().map(|topic| topic.name.as_str()).collect();
        let groups = self.broker().groups_of_topics(&names);
        for (topic, groups) in topics.iter_mut().zip(groups) {
            topic.consumer_groups = Some(groups.into_iter().take(SUMMARY_GROUPS_MAX).collect());
        }
    }

    /// Estimates the size of a topic's messages from some that are evenly spaced in its local queues.
    fn estimated_bytes(&self, topic: &state::Topic, messages: u64) -> Option<u64> {
        let replica = self.broker().replica();
        let local_offsets =
            |id| replica.store().queue(&topic.name, id).map(|queue| queue.min_offset()..queue.max_offset());
        let queues: Vec<_> = (0..topic.queues()).filter_map(|id| Some((id, local_offsets(id)?))).collect();
        let local: u64 = queues.iter().map(|(_, offsets)| offsets.end.saturating_sub(offsets.start)).sum();
        let step = local.div_ceil(SIZE_SAMPLES_MAX).max(1);
        let mut sizes = Vec::new();
        let mut skipped = 0;
        for (id, offsets) in queues {
            let mut at = offsets.start + skipped;
            while at < offsets.end {
                let place = QueueReader::new(replica, &topic.name, id).place_at(at).ok().flatten();
                sizes.extend(place.map(|place| u64::from(place.size)));
                at += step;
            }
            skipped = at - offsets.end;
        }
        let total = u128::from(sizes.iter().sum::<u64>()) * u128::from(messages);
        if messages == 0 { Some(0) } else { total.checked_div(sizes.len() as u128)?.try_into().ok() }
    }

    fn topic_summary(&self, topic: &state::Topic) -> TopicSummary {
        let messages = self.broker().message_count(topic);
        let message_type = topic.attributes.get(state::MESSAGE_TYPE).map(String::as_str);
        TopicSummary {
            name: topic.name.clone(),
            brokers: vec![self.name().to_owned()],
            queues: topic.queues().into(),
            messages,
            bytes: self.estimated_bytes(topic, messages),
            message_type: Some(message_type.unwrap_or(state::MessageType::Normal.name()).to_owned()),
            retention_ms: Some(self.retention_ms(topic)),
            consumer_groups: Some(Vec::new()),
            stored_per_second: self.broker().traffic().messages_per_second(&topic.name, TrafficKind::Put),
        }
    }

    /// Returns the first groups that have offsets in a topic or subscribe to it, by name.
    pub(super) fn groups_of_topic(&self, topic: &str) -> Vec<String> {
        let mut groups = self.broker().groups_of_topic(topic);
        groups.truncate(LISTED_GROUPS_MAX);
        groups
    }

    pub(super) fn topic(&self, name: &str) -> Result<Topic, Problem> {
        let topic = self.existing_topic_or_light_queue(name)?;
        let is_light_queue = topic.kind == QueueKind::LightQueue;
        let lookup = self.broker().queues();
        let queue = |queue| {
            let first = lookup.first_offset(name, queue, true);
            let child = QueueReader::new(self.broker().replica(), name, queue).child();
            let min_offset =
                child.and_then(|child| child.first_deliverable(first, None).ok()).unwrap_or(first);
            let max_offset = lookup.offset_bounds(name, queue).1;
            let last_stored_ms =
                max_offset.checked_sub(1).and_then(|last| lookup.store_time_at(name, queue, last));
            Queue { broker: self.name().to_owned(), queue, min_offset, max_offset, last_stored_ms }
        };
        let mut groups = Vec::new();
        for group in self.groups_of_topic(name) {
            let lite = self.broker().consume_progress().lag_in_children(&group, name).map_err(unreadable)?;
            let lag = self.backlogs(&group, &topic).iter().map(Backlog::lag).sum::<u64>()
                + lite.map_or(0, |lag| lag.messages)
                + self.pop_retry_count(&group, name);
            groups.push(TopicConsumer { group, lag });
        }
        let bits = topic.perm & (perm::READ | perm::WRITE);
        let config = TopicConfig {
            broker: self.name().to_owned(),
            read_queues: topic.read_queues,
            write_queues: topic.write_queues,
            permission: PERMISSIONS
                .iter()
                .find(|(_, listed)| *listed == bits)
                .map(|(name, _)| *name)
                .unwrap_or_default(),
            ordered: topic.order,
            attributes: topic.attributes.clone(),
            // The messages of a light queue expire with their own topics.
            retention_ms: (!is_light_queue).then(|| self.retention_ms(&topic)),
            archived_messages: (!is_light_queue).then(|| self.archived_count(&topic)),
            is_light_queue,
        };
        let queue_offsets: Vec<_> = (0..topic.queues().min(LISTED_QUEUES_MAX)).map(queue).collect();
        let mut summary = self.topic_summary(&topic);
        summary.consumer_groups =
            Some(groups.iter().take(SUMMARY_GROUPS_MAX).map(|consumer| consumer.group.clone()).collect());
        if is_light_queue {
            summary.retention_ms = None;
            summary.bytes = None;
            // Only a read tells how many of its first messages have expired.
            summary.messages =
                queue_offsets.iter().map(|queue| queue.max_offset.saturating_sub(queue.min_offset)).sum();
        }
        Ok(Topic {
            summary,
            configs: vec![config],
            queue_offsets,
            groups,
            history: self.history.lock().rates_of(name),
        })
    }

    pub(super) async fn create_topic(&self, new: CreateTopic) -> Result<Vec<String>, Problem> {
        if self.state().topics.has(&new.topic) {
            return Err(ProblemKind::Exists.with(tr!("answer-topic-exists", topic = quoted(&new.topic))));
        }
        self.put_topic(topic_change(first_settings(new))?).await
    }

    pub(super) async fn change_topic(&self, change: ChangeTopic) -> Result<Vec<String>, Problem> {
        if self.broker().replica().has_light_queue(&change.topic) {
            return Err(ProblemKind::Invalid.with(LIGHT_QUEUE_HAS_NO_SETTINGS));
        }
        self.existing_topic(&change.topic)?;
        // A refusal here would leave this broker group without a change that the others have made.
        let is_coordinated = change.broker.is_none();
        self.put_topic(TopicChange { is_coordinated, ..topic_change(change)? }).await
    }

    /// Creates or changes a topic, and returns notes about the consequences.
    async fn put_topic(&self, change: TopicChange) -> Result<Vec<String>, Problem> {
        self.server.change_topic(&change).await.map_err(problem_by_reason)?;
        let has_unread_queues =
            self.state().topics.get(&change.name).is_some_and(|topic| topic.write_queues > topic.read_queues);
        let unread = has_unread_queues.then(|| tr!("answer-unread-write-queues"));
        Ok(unread.into_iter().chain(self.retention_notes(&change.name)).collect())
    }

    pub(super) async fn delete_topic(&self, old: &DeleteTopic) -> Result<(), Problem> {
        let name = old.topic.as_str();
        if old.keep_settings && !is_dead_letter_queue(name) {
            let problem = "`keep_settings` works only for a topic of dead letters: to delete this topic, leave \
                     out `keep_settings`";
            return Err(ProblemKind::Invalid.with(problem));
        } else if old.keep_settings {
            self.existing_topic(name)?;
            return self.broker().empty_topic(name).await.map_err(problem_of);
        }
        self.existing_topic_or_light_queue(name)?;
        if self.server.is_system_topic(name) {
            return Err(ProblemKind::Refused.with(format!(
                "cannot delete the topic, because {name} is a system topic, which brokers need"
            )));
        }
        let deletion = TopicDeletion::new(name).map_err(problem_of)?;
        self.server.delete_topic(deletion).await.map_err(problem_by_reason)
    }

    /// Returns true if a consumer group has consumers, or a topic has messages that were sent after this time. A message that
    /// cannot be read counts as new. May block on the disk.
    pub(super) fn is_used_since(&self, state::Subject { kind, name }: &state::Subject, time_ms: i64) -> bool {
        if *kind == state::SubjectKind::Group {
            return !self.broker().clients().consumer_clients(name).is_empty();
        }
        // A delayed message counts by its original, if the log reaches back far enough.
        let has_originals = self.broker().queues().earliest_store_time().is_some_and(|ms| ms <= time_ms);
        let is_for_topic = |record: &RecordView<'_>| record.property(names::REAL_TOPIC) == Some(name);
        self.has_message_since(name, time_ms, |record| !has_originals || !is_for_topic(record))
            || [TIMER_TOPIC, SCHEDULE_TOPIC, TRANS_HALF_TOPIC]
                .iter()
                .any(|waiting| self.has_message_since(waiting, time_ms, is_for_topic))
    }

    fn has_message_since(&self, topic: &str, time_ms: i64, counts: impl Fn(&RecordView<'_>) -> bool) -> bool {
        let lookup = self.broker().queues();
        let queues = self.existing_topic_or_light_queue(topic).map_or(0, |topic| topic.queues());
        let stored = self.broker().replica().store().queues_of(topic).into_keys();
        (0..queues).chain(stored.filter(|queue| *queue >= queues)).any(|queue| {
            let (min, max) = lookup.offset_bounds(topic, queue);
            let is_later = |offset: &u64| {
                lookup.store_time_at(topic, queue, *offset).is_none_or(|stored_ms| stored_ms > time_ms)
            };
            (min..max).rev().take_while(is_later).any(|offset| {
                let record = self.record(topic, queue, offset).ok();
                record.and_then(|record| Some(counts(&RecordView::parse(&record).ok()?))).unwrap_or(true)
            })
        })
    }
}
