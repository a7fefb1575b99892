//! Checks the lite topic and the light queues that a sent message names. Its flags then let the view of
//! children take it; properties alone do nothing, as earlier releases have stored them without an effect.

use raftmq_message::child::{LIGHT_QUEUE_NAME_LEN_MAX, is_lite_name, light_queues_in, reserved_part};
use raftmq_message::properties::{self, names};
use raftmq_message::record::sys_flag;
use raftmq_store::NO_PARENT;

use super::property_scan::PropertyScan;
use crate::error::{ChildError, Error};
use crate::limits::{CHILD_NAME_BYTES_MAX, LIGHT_QUEUES_PER_MESSAGE_MAX};
use crate::metadata::dynamic_config::DynamicConfig;
use crate::produce::send::records::{SendSettings, illegal_message};
use crate::replica::Replica;
use crate::state::{CHILDREN_FEATURE_LEVEL, Topic, may_enter_children, short_id};

/// Keeps a lite topic in one queue of its parent if the producer names none, for consumers of the whole
/// parent.
pub(super) fn queue_of_lite_topic(topic: &Topic, queue_id: i32, list: &str) -> Option<i32> {
    let name = (queue_id < 0 && topic.is_parent()).then(|| properties::get(list, names::LITE_TOPIC))??;
    Some((short_id(name) % topic.write_queues.max(1)).cast_signed())
}

pub(super) struct ChildCheck<'a> {
    pub(super) settings: &'a SendSettings,
    pub(super) config: &'a DynamicConfig,
    pub(super) topic: &'a Topic,
}

impl ChildCheck<'_> {
    /// Returns the flags of a message that enters children, or else 0.
    pub(super) fn child_flags(&self, scanned: &PropertyScan<'_>) -> Result<i32, Error> {
        // A message that was read from a lite topic has `%LMQ%$PARENT$NAME`, and may be sent again.
        let is_reserved = |name: &str| reserved_part(name).is_some_and(|rest| !rest.contains('$'));
        if scanned.light_queues.is_some_and(|list| list.split(',').any(is_reserved))
            && may_enter_children(self.topic.name.as_str())
        {
            let reason = "%LMQ%$ begins the names of lite topics: choose another name for the light queue";
            return Err(illegal_message(self.settings, reason.to_owned()));
        }
        let lite = scanned.lite_topic.filter(|_| self.topic.is_parent());
        let light = scanned.light_queues.map(light_queues_in).unwrap_or_default();
        let flags = lite.map_or(0, |_| sys_flag::IN_LITE_TOPIC)
            | light.first().map_or(0, |_| sys_flag::IN_LIGHT_QUEUES);
        let replica = self.settings.replica.as_ref();
        let Some(replica) = replica.filter(|_| flags != 0 && may_enter_children(self.topic.name.as_str()))
        else {
            return Ok(0);
        };
        replica.check_feature_level(CHILDREN_FEATURE_LEVEL, "a lite topic or light queue")?;
        if lite.is_some_and(|name| !is_lite_name(name)) {
            return Err(ChildError::IllegalName.into());
        } else if light.len() > LIGHT_QUEUES_PER_MESSAGE_MAX {
            let reason =
                format!("a message can be sent to at most {LIGHT_QUEUES_PER_MESSAGE_MAX} light queues");
            return Err(illegal_message(self.settings, reason));
        } else if light.iter().any(|name| name.len() > LIGHT_QUEUE_NAME_LEN_MAX) {
            let reason =
                format!("the name of a light queue can have at most {LIGHT_QUEUE_NAME_LEN_MAX} bytes");
            return Err(illegal_message(self.settings, reason));
        } else if let Some(name) = light.iter().find(|name| replica.state().topics.has(name)) {
            let reason = format!(
                "cannot create the light queue, because {name} is a topic: delete the topic, or choose \
                 another name for the light queue"
            );
            return Err(illegal_message(self.settings, reason));
        }
        let light = light.iter().map(|name| (NO_PARENT, *name));
        self.check_room(replica, light.chain(lite.map(|name| (self.topic.name.as_str(), name))))?;
        Ok(flags)
    }

    /// Messages that are not dispatched yet do not count, so their children may exceed the limits.
    fn check_room<'n>(
        &self,
        replica: &Replica,
        named: impl Iterator<Item = (&'n str, &'n str)> + Clone,
    ) -> Result<(), ChildError> {
        let children = replica.store().children();
        let (count, name_bytes) = children.totals();
        let max = self.config.tables.children;
        let check = |new: usize| match new {
            1.. if count + new > max => Err(ChildError::TooManyChildren(max)),
            1.. if name_bytes >= CHILD_NAME_BYTES_MAX => Err(ChildError::NameBytes(CHILD_NAME_BYTES_MAX)),
            _ => Ok(()),
        };
        // Names are looked up only near a limit.
        check(named.clone().count())
            .or_else(|_| check(named.filter(|(parent, name)| children.find(parent, name).is_none()).count()))
    }
}
