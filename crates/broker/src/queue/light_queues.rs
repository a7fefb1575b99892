//! Light queues and the groups of their devices count as existing, although no table has them. A topic or
//! group of the same name in a table comes first.

use std::collections::BTreeSet;
use std::sync::Arc;

use raftmq_message::RecordView;
use raftmq_message::child::{
    LIGHT_QUEUE_NAME_LEN_MAX, LIGHT_QUEUE_PREFIX, is_light_queue, light_queues_in, reserved_part,
};
use raftmq_message::properties::{self, names};
use raftmq_message::record::sys_flag;
use raftmq_message::topic::has_light_prefix;
use raftmq_store::{ChildQueue, NO_PARENT, Store};

use crate::error::Error;
use crate::names::check_group_name;
use crate::queue::child_reader::ChildReader;
use crate::queue::kind::{QueueKind, ResolvedTopic};
use crate::replica::Replica;
use crate::state::{CHILDREN_FEATURE_LEVEL, SubscriptionGroup, Topic, may_enter_children, perm};

impl Replica {
    /// Members of earlier releases would drop the offsets in a light queue, so this needs the feature level.
    pub fn is_light_queue(&self, name: &str) -> bool {
        self.serves_as_light_queue(name, QueueKind::of(self.state(), name, 0))
    }

    /// Like [`Self::is_light_queue`], for a name whose kind is known.
    pub(crate) fn serves_as_light_queue(&self, name: &str, kind: QueueKind) -> bool {
        kind == QueueKind::LightQueue && self.allows_light_name(name)
    }

    /// Returns true for a light queue that has had a message, or in which a consumer group has an offset.
    pub fn has_light_queue(&self, name: &str) -> bool {
        let has_offsets = || !self.state().offsets.groups_with_offsets(name).is_empty();
        self.is_light_queue(name) && (light_queue(self.store(), name).is_some() || has_offsets())
    }

    pub fn is_device_group(&self, name: &str) -> bool {
        has_device_name(name) && self.allows_light_name(name) && !self.state().groups.has(name)
    }

    /// Returns the names of the devices' groups that have offsets, in no particular order.
    pub fn device_groups(&self) -> Vec<String> {
        let mut names = self.state().offsets.groups();
        names.retain(|name| self.is_device_group(name));
        names
    }

    fn allows_light_name(&self, name: &str) -> bool {
        name.len() <= LIGHT_QUEUE_NAME_LEN_MAX && self.group().feature_level() >= CHILDREN_FEATURE_LEVEL
    }

    /// Returns the topic or light queue that a consumer names.
    pub fn topic_or_light_queue(&self, name: &str) -> Result<ResolvedTopic, Error> {
        self.state().topics.existing_topic(name).map(ResolvedTopic::from).or_else(|missing| {
            if self.is_light_queue(name) {
                Ok(ResolvedTopic {
                    settings: Arc::new(Topic::new(name, 1, perm::READ)),
                    kind: QueueKind::LightQueue,
                })
            } else if is_light_queue(name) {
                self.check_feature_level(CHILDREN_FEATURE_LEVEL, "a light queue").and(Err(missing))
            } else if reserved_part(name).is_some() {
                Err(Error::Unsupported(
                    "a lite topic is not a light queue: use a lite consumer of its parent topic",
                ))
            } else {
                Err(missing)
            }
        })
    }

    /// Returns the settings of a group that pops. Its name must be fit for that of a dead-letter topic.
    pub fn popping_group(&self, group: &str, topic: &str) -> Result<Arc<SubscriptionGroup>, Error> {
        if self.is_device_group(group) && self.is_light_queue(topic) {
            return check_group_name(group).map(|()| Arc::new(SubscriptionGroup::new(group)));
        }
        self.state().groups.get(group).ok_or_else(|| Error::NoGroup(group.to_owned()))
    }

    /// Returns the group and the topic under which reads are counted. All devices share one series.
    pub(crate) fn counted_names<'a>(
        &self,
        group: &'a str,
        topic: &'a str,
        kind: QueueKind,
    ) -> (&'a str, &'a str) {
        (
            if self.is_device_group(group) { LIGHT_QUEUE_PREFIX } else { group },
            if self.serves_as_light_queue(topic, kind) { LIGHT_QUEUE_PREFIX } else { topic },
        )
    }
}

/// Returns true if a consumer group is named like those of devices, whether or not a table has it.
pub(crate) fn has_device_name(group: &str) -> bool {
    has_light_prefix(group)
}

/// Returns the light queue with this name, if a message has created it.
pub(crate) fn light_queue<'a>(store: &'a Store, name: &str) -> Option<ChildQueue<'a>> {
    is_light_queue(name).then(|| store.children().find(NO_PARENT, name))?
}

/// Returns the light queues that a stored message has entered, or that its original has.
pub(crate) fn light_queues_of<'a>(message: &RecordView<'a>) -> BTreeSet<&'a str> {
    let list = message.property(names::MULTI_DISPATCH);
    light_queues_in(list.filter(|_| message.sys_flag() & sys_flag::IN_LIGHT_QUEUES != 0).unwrap_or_default())
}

/// Returns true if a stored message is in a light queue. Its retries, a message that still waits, and a message of a
/// deleted light queue with this name are not. May block on the disk. A message counts if the archive cannot tell.
pub fn is_in_light_queue(replica: &Replica, message: &RecordView<'_>, name: &str) -> bool {
    let is_in_new_queue = || {
        let child = light_queue(replica.store(), name).map(|child| ChildReader::new(replica, child));
        child.is_some_and(|child| !matches!(child.offset_of(message), Ok(None)))
    };
    may_enter_children(message.topic())
        && light_queues_of(message).contains(name)
        && (!replica.state().removals.recent.has(name) || is_in_new_queue())
}

/// Returns the light queues that a message to `topic` names in its properties. Its sender needs Pub on each.
pub fn named_light_queues<'a>(topic: &'a str, list: &'a str) -> impl Iterator<Item = &'a str> {
    properties::iter(list)
        .filter(move |(name, _)| *name == names::MULTI_DISPATCH && may_enter_children(topic))
        .flat_map(|(_, queues)| light_queues_in(queues))
}
