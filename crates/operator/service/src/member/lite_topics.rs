//! Lists the lite topics and light queues of one broker, and a consumer group's backlog in them.

use raftmq_api::*;
use raftmq_broker::consume::owed::{self, ChildBacklog, LiteLag};
use raftmq_broker::queue::child_reader::ChildReader;
use raftmq_broker::state::{LiteGroup, SubscriptionGroup, short_id};
use raftmq_message::child::is_light_queue;
use raftmq_message::topic::has_light_prefix;
use raftmq_store::{ChildQueue, FIRST_CHILD_ID, NO_PARENT, StoreError};

use super::local::{LocalMember, problem_of};
use super::messages::unreadable;
use crate::cursor::first_offset_after;
use crate::merge::Listed;

/// A group's details and a reset list this many children of a broker.
pub(super) const LISTED_CHILDREN_MAX: usize = 100;
const LISTED_SUBSCRIBERS_MAX: usize = 10;

impl LocalMember {
    pub(super) fn list_lite_topics(&self, list: &ListLiteTopics) -> Result<Page<LiteTopic>, Problem> {
        let size = page_size(list.limit)?;
        let topic = list.topic.as_deref().map(|name| self.existing_topic(name)).transpose()?;
        // The group of a device has no entry.
        let group = list.group.as_deref().filter(|name| topic.is_some() || !has_light_prefix(name));
        let group = group.map(|name| self.existing_group(name)).transpose()?;
        let lite = group.as_ref().zip(topic.as_ref()).map(|(group, topic)| group.lite_for(topic));
        let lite = lite.transpose().map_err(|error| problem_of(error.into()))?;
        let first = first_offset_after(list.after.as_deref(), self.name())?;
        let first = u32::try_from(first).unwrap_or(u32::MAX).saturating_add(FIRST_CHILD_ID);
        let parent = list.topic.as_deref().unwrap_or(NO_PARENT);
        let children = self.broker().replica().store().children();
        let found: Vec<_> = match &list.name {
            Some(name) => {
                children.find(parent, name).into_iter().filter(|child| child.queue_id >= first).collect()
            }
            None => children.of_parent(parent, first).take(size + 1).collect(),
        };
        let rows: Result<Vec<_>, _> = found.iter().map(|child| self.lite_topic(list, lite, child)).collect();
        Ok(Page::first_of(rows.map_err(unreadable)?, size, Listed::key))
    }

    fn lite_topic(
        &self,
        list: &ListLiteTopics,
        lite: Option<LiteGroup<'_>>,
        child: &ChildQueue<'_>,
    ) -> Result<LiteTopic, StoreError> {
        let replica = self.broker().replica();
        let backlog = match (lite, &list.group) {
            (Some(lite), _) if owed::is_owed(replica, lite, child) => {
                Some(ChildBacklog::new(replica, lite, child.clone())?)
            }
            (None, Some(group)) if self.state().offsets.get(group, &child.name, 0).is_some() => {
                owed::light_backlog(replica, group, &child.name).transpose()?
            }
            _ => None,
        };
        let parent = list.topic.as_deref().unwrap_or(NO_PARENT);
        let mut subscribers = self.state().lite_subscriptions.subscribers_of(parent, &child.name);
        subscribers.retain(|subscriber| list.group.as_ref().is_none_or(|group| *group == subscriber.group));
        let listed = subscribers.iter().take(LISTED_SUBSCRIBERS_MAX);
        let reader = ChildReader::new(replica, child.clone());
        Ok(LiteTopic {
            name: child.name.clone(),
            broker: self.name().to_owned(),
            number: child.queue_id - FIRST_CHILD_ID,
            min_offset: reader.unexpired_from(0, true)?,
            max_offset: child.offsets().end,
            last_stored_ms: reader.last_store_ms().ok().flatten(),
            subscriber_count: subscribers.len() as u64,
            subscribers: listed
                .map(|subscriber| format!("{}/{}", subscriber.group, subscriber.client_id))
                .collect(),
            committed: backlog.as_ref().and_then(|backlog| backlog.committed),
            lag: backlog.as_ref().map(ChildBacklog::lag),
        })
    }

    /// Returns a group's lag in all its children, and rows for the `rows_max` of them that lag most.
    pub(super) fn progress_in_children(
        &self,
        group: &SubscriptionGroup,
        rows_max: usize,
    ) -> Result<(LiteLag, Vec<QueueProgress>), StoreError> {
        let replica = self.broker().replica();
        let lite = group.lite().into_iter().flat_map(|lite| owed::child_backlogs(replica, lite));
        let mut lag = LiteLag::default();
        let mut worst: Vec<ChildBacklog<'_>> = Vec::new();
        for backlog in lite.chain(owed::light_backlogs(replica, &group.name)) {
            let backlog = backlog?;
            lag.add(&backlog)?;
            let place = worst.partition_point(|other| other.lag() >= backlog.lag());
            worst.insert(place, backlog);
            worst.truncate(rows_max);
        }
        let rows: Result<Vec<_>, _> =
            worst.iter().map(|backlog| self.progress_in_child(group, backlog)).collect();
        Ok((lag, rows?))
    }

    fn progress_in_child(
        &self,
        group: &SubscriptionGroup,
        backlog: &ChildBacklog<'_>,
    ) -> Result<QueueProgress, StoreError> {
        let child = &backlog.child;
        let lite = group.lite().filter(|_| !is_light_queue(child.name()));
        let topic = lite.map_or(child.name(), |lite| lite.parent);
        let queue = child.consumed_queue_id();
        let leases = self.state().pops.get(&group.name, topic, queue);
        let owner = leases.and_then(|leases| leases.get(backlog.oldest_offset())?.owner);
        let consumers = || self.broker().clients().consumer_ids(&group.name).into_iter();
        let mut lag = LiteLag::default();
        lag.add(backlog)?;
        Ok(QueueProgress {
            topic: topic.to_owned(),
            broker: self.name().to_owned(),
            queue,
            lite_topic: Some(child.name().to_owned()),
            max_offset: child.offsets().end,
            committed: backlog.committed,
            lag: lag.messages,
            lag_ms: lag.age_ms(self.now_ms()),
            deferred: backlog.deferred(),
            first_deferred: backlog.first_deferred(),
            consumer: owner.and_then(|owner| consumers().find(|id| short_id(id) == owner)),
            ..QueueProgress::default()
        })
    }
}
