//! Converts a sent message to the properties of its record, and a stored record to a message. The properties are those that
//! RocketMQ's proxy uses, so clients of both protocols read each other's messages.

use std::collections::BTreeMap;

use bytes::Bytes;
use raftmq_message::RecordView;
use raftmq_message::child::{LITE_NAME_RULE, is_lite_name};
use raftmq_message::id::OffsetMessageId;
use raftmq_message::properties::{self, KEY_END, PAIR_END, names, split_keys};
use raftmq_message::record::sys_flag;

use crate::pb::{self, Code, Encoding, MessageType, Status};
use crate::values::{duration_from, name_of, timestamp_ms, timestamp_of};

const BORN_HOST: &str = "__BORNHOST";
const TRACE_CONTEXT: &str = "TRACE_CONTEXT";
/// The properties of a message have at most this many bytes. A record holds 32 KiB, and retries and dead letters add to them.
const PROPERTY_BYTES_MAX: usize = 24 * 1024;

/// The parts of a record that a sent message decides, besides its body.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SentRecord<'a> {
    pub unique_key: &'a str,
    pub message_group: Option<&'a str>,
    /// The type that follows from the properties, whatever the client calls it.
    pub message_type: MessageType,
    pub properties: String,
    pub sys_flag: i32,
    pub born_ms: Option<i64>,
}

/// Returns true for a property that clients of this protocol neither set nor see among their own. The names are exact, as in
/// RocketMQ: an application may have a property such as `TRAN_ID`.
#[rustfmt::skip]
fn is_system_property(name: &str) -> bool {
    use names::*;
    matches!(
        name,
        KEYS | TAGS | WAIT | DELAY | UNIQ_KEY | SHARDING_KEY | LITE_TOPIC | PRIORITY | BORN_HOST | "BORN_TIMESTAMP" | "__CRC32#"
            | RETRY_TOPIC | REAL_TOPIC | REAL_QID | ORIGIN_MESSAGE_ID | RECONSUME_TIME | MAX_RECONSUME_TIMES | RESENT_FROM
            | DLQ_ORIGIN_TOPIC | DLQ_ORIGIN_MESSAGE_ID | POP_CK | FIRST_POP_TIME | ORIGIN_GROUP | MIN_OFFSET | MAX_OFFSET
            | TRAN_MSG | PGROUP | TRAN_PREPARED_QUEUE_OFFSET | TRANSACTION_CHECK_TIMES | CHECK_IMMUNITY_TIME_IN_SECONDS
            | TIMER_DELAY_SEC | TIMER_DELAY_MS | TIMER_DELIVER_MS | TIMER_OUT_MS | TIMER_ENQUEUE_MS | TIMER_DEL_UNIQKEY
            | MSG_REGION | TRACE_ON | CLUSTER | MSG_TYPE | CORRELATION_ID | REPLY_TO_CLIENT | TTL | PUSH_REPLY_TIME
            | names::INTERRUPTED_DELIVERIES | names::GUARDED_TOPIC | names::MULTI_DISPATCH | names::MULTI_QUEUE_OFFSET
            | names::READ_FROM | names::DEAD_IN
    )
}

impl<'a> SentRecord<'a> {
    /// # Errors
    /// A property is invalid, or the message needs a feature that is not supported.
    pub fn of(message: &'a pb::Message) -> Result<Self, Status> {
        let no_id = || Status::new(Code::IllegalMessageId, "the message has no id: set message_id");
        let system = message.system_properties.as_ref().ok_or_else(no_id)?;
        let message_type = type_of(system);
        let mut list = PropertyList(String::with_capacity(256));
        list.add_name(names::UNIQ_KEY, &system.message_id, (Code::IllegalMessageId, "the message id"))?;
        if let Some(tag) = &system.tag {
            if tag.contains('|') {
                return Err(Status::new(
                    Code::IllegalMessageTag,
                    "the tag must not contain |, because that character separates tags in filters",
                ));
            }
            list.add_name(names::TAGS, tag, (Code::IllegalMessageTag, "the tag"))?;
        }
        if !system.keys.is_empty() {
            list.add_name(names::KEYS, &system.keys.join(" "), (Code::IllegalMessageKey, "a key"))?;
        }
        let message_group = system.message_group.as_deref().filter(|group| !group.is_empty());
        if let Some(group) = message_group {
            list.add_name(names::SHARDING_KEY, group, (Code::IllegalMessageGroup, "the message group"))?;
        }
        if let Some(priority) = system.priority {
            list.add_priority(priority, message_type)?;
        }
        if !system.lite_topic().is_empty() {
            list.add_lite_topic(system.lite_topic(), message_type)?;
        }
        list.add(BORN_HOST, &system.born_host)?;
        list.add(TRACE_CONTEXT, system.trace_context.as_deref().unwrap_or_default())?;
        if let Some(time) = system.delivery_timestamp {
            list.add(names::TIMER_DELIVER_MS, &timestamp_ms(time).to_string())?;
        }
        if message_type == MessageType::Transaction {
            list.add(names::TRAN_MSG, "true")?;
            // These producers have no group. Each is registered under the names of its topics.
            list.add(names::PGROUP, name_of(&message.topic))?;
            if let Some(time) = duration_from(system.orphaned_transaction_recovery_duration) {
                list.add(names::CHECK_IMMUNITY_TIME_IN_SECONDS, &time.as_secs().to_string())?;
            }
        }
        list.add_user_properties(&message.user_properties)?;
        let flag_if = |is_set: bool, flag: i32| if is_set { flag } else { 0 };
        Ok(Self {
            unique_key: &system.message_id,
            message_group,
            message_type,
            properties: list.0,
            sys_flag: flag_if(system.body_encoding() == Encoding::Gzip, sys_flag::COMPRESSED)
                | flag_if(message_type == MessageType::Transaction, sys_flag::TRANSACTION_PREPARED),
            born_ms: system.born_timestamp.map(timestamp_ms),
        })
    }
}

fn type_of(system: &pb::SystemProperties) -> MessageType {
    match system.message_type() {
        MessageType::Transaction => MessageType::Transaction,
        _ if system.delivery_timestamp.is_some() => MessageType::Delay,
        _ if system.message_group.as_ref().is_some_and(|group| !group.is_empty()) => MessageType::Fifo,
        _ if system.priority.is_some() => MessageType::Priority,
        _ if !system.lite_topic().is_empty() => MessageType::Lite,
        _ => MessageType::Normal,
    }
}

struct PropertyList(String);

impl PropertyList {
    /// Adds a property whose value has to be a line of text. `what` names it in the error.
    fn add_name(&mut self, name: &str, value: &str, (code, what): (Code, &str)) -> Result<(), Status> {
        if value.trim().is_empty() || value.contains(char::is_control) {
            return Err(Status::new(
                code,
                format!("{what} is blank or has control characters: use printable text"),
            ));
        }
        self.add(name, value)
    }

    fn add_priority(&mut self, priority: i32, message_type: MessageType) -> Result<(), Status> {
        if message_type != MessageType::Priority {
            let kind = message_type.as_str_name();
            let reason = format!("a message of the type {kind} cannot have a priority: remove the priority");
            return Err(Status::new(Code::Unsupported, reason));
        } else if priority < 0 {
            return Err(Status::new(Code::BadRequest, format!("the priority is {priority}: use 0 or more")));
        }
        self.add(names::PRIORITY, &priority.to_string())
    }

    fn add_lite_topic(&mut self, name: &str, message_type: MessageType) -> Result<(), Status> {
        if message_type != MessageType::Lite {
            let kind = message_type.as_str_name();
            let reason =
                format!("a message of the type {kind} cannot have a lite topic: remove the lite topic");
            return Err(Status::new(Code::Unsupported, reason));
        } else if !is_lite_name(name) {
            return Err(Status::new(Code::IllegalLiteTopic, LITE_NAME_RULE));
        }
        self.add(names::LITE_TOPIC, name)
    }

    /// Leaves out a property without a value, as records cannot hold one.
    fn add(&mut self, name: &str, value: &str) -> Result<(), Status> {
        if [name, value].iter().any(|text| text.bytes().any(|byte| byte == KEY_END || byte == PAIR_END)) {
            let reason =
                "a property has the character U+0001 or U+0002, which separate properties: leave it out";
            return Err(Status::new(Code::IllegalMessagePropertyKey, reason));
        }
        if self.0.len() + name.len() + value.len() > PROPERTY_BYTES_MAX {
            let reason = format!(
                "the properties exceed the limit of {PROPERTY_BYTES_MAX} bytes: move some properties \
                     into the body"
            );
            return Err(Status::new(Code::MessagePropertiesTooLarge, reason));
        }
        if !value.is_empty() {
            properties::append(&mut self.0, name, value);
        }
        Ok(())
    }

    fn add_user_properties(&mut self, own: &BTreeMap<String, String>) -> Result<(), Status> {
        // RocketMQ shows the message group among these too, so an application may copy it from a message that it has received.
        for (name, value) in own.iter().filter(|(name, _)| *name != names::SHARDING_KEY) {
            if name.is_empty() || is_system_property(name) {
                let name: String = name.chars().take(64).collect();
                let reason = format!("the property name {name:?} is reserved: choose another one");
                return Err(Status::new(Code::IllegalMessagePropertyKey, reason));
            }
            self.add(name, value)?;
        }
        Ok(())
    }
}

/// Returns the message that a consumer of `topic` gets for a record. `md5` is the digest of its body, the only kind that all
/// clients verify alike. `stored` contains the record, and the message shares its body.
pub fn message_of(stored: &Bytes, record: &RecordView<'_>, topic: &str, md5: &[u8; 16]) -> pb::Message {
    let is_compressed = record.sys_flag() & sys_flag::COMPRESSED != 0;
    let mut system = pb::SystemProperties {
        body_digest: Some(pb::Digest {
            r#type: pb::DigestType::Md5.into(),
            checksum: hex::encode_upper(md5),
        }),
        body_encoding: if is_compressed { Encoding::Gzip } else { Encoding::Identity }.into(),
        born_timestamp: Some(timestamp_of(record.born_timestamp_ms())),
        store_timestamp: Some(timestamp_of(record.store_timestamp_ms())),
        store_host: record.store_host().to_string(),
        queue_id: record.queue_id(),
        queue_offset: Some(record.queue_offset()),
        delivery_attempt: Some(record.reconsume_times().saturating_add(1)),
        ..Default::default()
    };
    let (mut user_properties, mut origin) = (BTreeMap::new(), pb::DeadLetterQueue::default());
    let (mut is_transaction, mut is_delayed) = (false, false);
    for (name, value) in properties::iter(record.properties()) {
        match name {
            names::UNIQ_KEY => system.message_id = value.to_owned(),
            names::TAGS => system.tag = Some(value.to_owned()),
            names::KEYS => system.keys = split_keys(value).map(str::to_owned).collect(),
            names::SHARDING_KEY => system.message_group = Some(value.to_owned()),
            names::PRIORITY => system.priority = value.parse::<i32>().ok().filter(|own| *own >= 0),
            names::LITE_TOPIC => system.lite_topic = Some(value.to_owned()),
            names::DLQ_ORIGIN_TOPIC => origin.topic = value.to_owned(),
            names::DLQ_ORIGIN_MESSAGE_ID => origin.message_id = value.to_owned(),
            names::TRAN_MSG => is_transaction = value.eq_ignore_ascii_case("true"),
            names::TIMER_DELIVER_MS => system.delivery_timestamp = value.parse().ok().map(timestamp_of),
            names::TIMER_DELAY_SEC | names::TIMER_DELAY_MS => is_delayed = true,
            names::DELAY => is_delayed |= value != "0",
            BORN_HOST => system.born_host = value.to_owned(),
            TRACE_CONTEXT => system.trace_context = Some(value.to_owned()),
            _ if is_system_property(name) => {}
            _ => drop(user_properties.insert(name.to_owned(), value.to_owned())),
        }
    }
    if system.message_id.is_empty() {
        let physical_offset = record.physical_offset().cast_unsigned();
        system.message_id =
            OffsetMessageId { store_host: record.store_host(), physical_offset }.format().to_string();
    }
    if system.born_host.is_empty() {
        system.born_host = record.born_host().ip().to_string();
    }
    system.dead_letter_queue = Some(origin).filter(|origin| !origin.topic.is_empty());
    system.set_message_type(match () {
        () if is_transaction => MessageType::Transaction,
        () if is_delayed || system.delivery_timestamp.is_some() => MessageType::Delay,
        () if system.message_group.is_some() => MessageType::Fifo,
        () if system.priority.is_some() => MessageType::Priority,
        () if system.lite_topic.is_some() => MessageType::Lite,
        () => MessageType::Normal,
    });
    pb::Message {
        topic: Some(pb::Resource::named(topic)),
        user_properties,
        system_properties: Some(system),
        body: stored.slice_ref(record.body()),
    }
}

/// Returns the queue for the messages of a group, as RocketMQ's proxy chooses it: by the jump consistent hash of Lamping and Veach
/// over Java's hash code. So a group stays in its queue when a topic migrates.
pub fn queue_of_message_group(group: &str, queues: u32) -> u32 {
    let (mut state, mut queue) = (i64::from(raftmq_message::hash::java_hash(group)).cast_unsigned(), 0);
    loop {
        state = state.wrapping_mul(2_862_933_555_777_941_757).wrapping_add(1);
        // Java computes the sum in 32 bits. If it overflows, the jump is negative and ends the search.
        let fraction = f64::from(((state >> 33) as i32).wrapping_add(1)) / f64::from(1_u32 << 31);
        let next = (f64::from(queue) + 1.0) / fraction;
        if !(0.0..f64::from(queues)).contains(&next) {
            return queue;
        }
        queue = next as u32;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The expected queues are those of Guava's `Hashing.consistentHash`, which RocketMQ's proxy calls.
    #[test]
    fn message_groups_get_the_same_queues_as_from_the_proxy() {
        for (group, of_8, of_1000) in [
            ("order-1", 3, 489),
            ("order-2", 2, 184),
            ("customer 42", 3, 869),
            ("é☃", 7, 347),
            ("zzzzzzzzzzzz", 3, 220),
        ] {
            assert_eq!(
                [8, 1000, 0].map(|queues| queue_of_message_group(group, queues)),
                [of_8, of_1000, 0],
                "{group}"
            );
        }
    }
}
