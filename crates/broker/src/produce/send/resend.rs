//! Encodes the copy with which an operator gives a dead letter, or any other stored message, to one consumer group again.
//!
//! Consumers of lite topics and light queues read no retries, so their copy enters the child again. It is stored in the
//! queue [`RESEND_QUEUE_ID`] of the original's topic and names its consumer group, and all other readers pass over it.

use raftmq_message::RecordView;
use raftmq_message::properties::{self, names};
use raftmq_message::record::sys_flag::{IN_LIGHT_QUEUES, IN_LITE_TOPIC};
use raftmq_message::topic::{dlq_topic, retry_topic};
use raftmq_raft::FeatureLevel;

use super::dead_letter::existing_group;
use super::failed_delivery::POPPED_FROM;
use super::records::{EncodedSend, RecordBuffer, SendError, SendSettings};
use super::redirect::Redirect;
use super::send_back::{
    append_copy, name_subscribed_topic, origin_message_id, origin_topic, properties_of_retry,
    properties_with_origin, retry_queue, without_source,
};
use crate::error::Error;
use crate::queue::copies::copied_parts;
use crate::queue::light_queues::light_queues_of;
use crate::queue::retry_names::RESEND_QUEUE_ID;
use crate::replica::Replica;
use crate::state::{State, SubscriptionGroup};

/// A leader below this level would give a copy in a child to every consumer group.
const CHILD_RESEND_FEATURE_LEVEL: FeatureLevel = 9;
/// These properties describe a dead letter, and are not true of its copy.
const OUTDATED_PROPERTIES: [&str; 5] = [
    names::DELAY,
    names::RECONSUME_TIME,
    names::DLQ_ORIGIN_TOPIC,
    names::DLQ_ORIGIN_MESSAGE_ID,
    names::DEAD_IN,
];

/// The queue in which a consumer group gets a dead letter again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Destination<'a> {
    Retries,
    LiteTopic,
    LightQueue(&'a str),
}

impl<'a> Destination<'a> {
    fn of(replica: &Replica, group: &SubscriptionGroup, dead_letter: &RecordView<'a>) -> Result<Self, Error> {
        let state = replica.state();
        let topic = origin_topic(dead_letter);
        let destination = match group.lite() {
            Some(lite) if lite.parent == topic && dead_letter.sys_flag() & IN_LITE_TOPIC != 0 => {
                Self::LiteTopic
            }
            Some(lite) => {
                return Err(Error::ChangeRejected(format!(
                    "cannot resend this dead letter, because the consumer group reads only lite topics of \
                     {}, and the message came from elsewhere: send it again with `raftmq message send`",
                    lite.parent
                )));
            }
            None => match light_queue_read_by(state, &group.name, dead_letter)? {
                Some(name) => Self::LightQueue(name),
                None => return Ok(Self::Retries),
            },
        };
        let has_level = replica.check_feature_level(CHILD_RESEND_FEATURE_LEVEL, "resending this dead letter");
        let has_topic = has_level.and_then(|()| state.topics.existing_topic(topic));
        let pulls_retries =
            || group.lite().is_none() && state.offsets.has_begun(&group.name, &retry_topic(&group.name));
        match has_topic {
            Ok(_) => Ok(destination),
            Err(_) if pulls_retries() => Ok(Self::Retries),
            Err(Error::NoTopic(_)) => Err(Error::ChangeRejected(format!(
                "the topic {topic}, from which this dead letter came, was deleted: create the topic again \
                 first"
            ))),
            Err(other) => Err(other),
        }
    }
}

/// Returns the light queue in which a consumer group has to get a dead letter again, or `None` if it gets a retry.
fn light_queue_read_by<'a>(
    state: &State,
    group: &str,
    dead_letter: &RecordView<'a>,
) -> Result<Option<&'a str>, Error> {
    let queues = light_queues_of(dead_letter);
    if let Some(popped) = dead_letter.property(POPPED_FROM) {
        return Ok(queues.get(popped).copied());
    }
    // A consumer has sent this message back, which names no queue. So only the offsets tell what it reads.
    let reads = |name: &str| state.offsets.has_begun(group, name);
    if queues.is_empty() || reads(&retry_topic(group)) {
        return Ok(None);
    }
    match queues.into_iter().find(|name| reads(name)) {
        None if !reads(origin_topic(dead_letter)) => Err(Error::ChangeRejected(
            "cannot tell where to resend this dead letter, because the consumer group has no offset in the \
             dead letter's topic or light queues: start a consumer, and try again"
                .to_owned(),
        )),
        found => Ok(found),
    }
}

/// Appends a copy of a dead letter, which the consumers of `group` get at once and with a new count of retries. The copy
/// names the dead letter in [`names::RESENT_FROM`], and has a unique key by which the index finds it. Any other message is
/// named by its id instead of its position, so that it never counts as a resent dead letter.
pub(super) fn encode_resend(
    settings: &SendSettings,
    replica: &Replica,
    group: &str,
    dead_letter: &RecordView<'_>,
    out: &mut RecordBuffer,
) -> Result<EncodedSend, SendError> {
    let consumer_group = existing_group(replica.state(), group)?;
    let destination = Destination::of(replica, &consumer_group, dead_letter)?;
    let id = origin_message_id(dead_letter);
    let is_own = dead_letter.topic() == dlq_topic(group);
    let source = match is_own {
        true => dead_letter.physical_offset().to_string(),
        false => id.to_string(),
    };
    let unique_key = dead_letter.property(names::UNIQ_KEY).unwrap_or(&id);
    let mut added = vec![(names::RESENT_FROM, &*source), (names::UNIQ_KEY, unique_key)];
    let mut parts = copied_parts(dead_letter, settings.store_host);
    parts.reconsume_times = 0;
    match destination {
        Destination::Retries => {}
        Destination::LiteTopic => parts.sys_flag &= !IN_LIGHT_QUEUES,
        Destination::LightQueue(name) => {
            parts.sys_flag &= !IN_LITE_TOPIC;
            added.push((names::MULTI_DISPATCH, name));
        }
    }
    added.extend((destination != Destination::Retries).then_some((names::ORIGIN_GROUP, group)));
    let properties_of = if is_own { properties_with_origin } else { properties_of_retry };
    let mut properties = properties::remove_all(&properties_of(dead_letter, &added), &OUTDATED_PROPERTIES);
    match properties::get(&properties, names::READ_FROM) {
        Some(source) if is_own && source == dead_letter.topic() => properties = without_source(&properties),
        Some(source) => properties = properties::set(&properties, names::DEAD_IN, source),
        None => {}
    }
    // The consumers may be stopped, so their language is unknown.
    if destination == Destination::Retries && !is_own {
        name_subscribed_topic(&mut properties, dead_letter);
    }
    let redirect = match destination {
        Destination::Retries => Redirect {
            topic: retry_topic(group).into(),
            queue_id: retry_queue(settings, replica.state(), &consumer_group)?,
            properties,
        },
        Destination::LiteTopic | Destination::LightQueue(_) => Redirect {
            topic: origin_topic(dead_letter).to_owned().into(),
            queue_id: RESEND_QUEUE_ID.cast_signed(),
            properties,
        },
    };
    Ok(append_copy(settings, &redirect, parts, out)?)
}

/// Returns the physical offset of the dead letter of which a record is the resent copy.
pub fn resent_from(record: &RecordView<'_>) -> Option<u64> {
    // The retries of a copy inherit its properties, and so does a message that a client publishes again.
    let is_copy = record.reconsume_times() == 0 && crate::queue::retry_names::addressee(record).is_some();
    record.property(names::RESENT_FROM).filter(|_| is_copy)?.parse().ok()
}
