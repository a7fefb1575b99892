//! The header of a send request, with long or short field names, and of its response.

use std::borrow::Cow;

use super::HeaderError;
use crate::codes::request;
use crate::command::Command;
use crate::ext::{Ext, FieldError, RawValue};
use crate::header::FieldValue;

/// Fields of a send request. All request codes for sends share them.
#[derive(Debug, Clone, PartialEq)]
pub struct SendHeader<'a> {
    pub producer_group: Cow<'a, str>,
    pub topic: Cow<'a, str>,
    /// Topic whose settings are copied if the topic is created automatically.
    pub default_topic: Cow<'a, str>,
    /// Number of queues that the producer proposes for an automatically created topic.
    pub default_topic_queue_nums: i32,
    /// With -1 the broker chooses the queue.
    pub queue_id: i32,
    pub sys_flag: i32,
    /// Time at which the producer sent the message, by its own clock, in milliseconds since 1970.
    pub born_timestamp_ms: i64,
    /// Flag that the application sets and that brokers only store.
    pub flag: i32,
    /// Raw properties, see `raftmq_message::properties`.
    pub properties: Cow<'a, str>,
    pub reconsume_times: i32,
    pub unit_mode: bool,
    pub max_reconsume_times: Option<i32>,
    /// True if the body is a batch.
    pub batch: bool,
    /// Name of the broker to which the client wants to send.
    pub broker_name: Option<Cow<'a, str>>,
}

/// Indexes of the fields in [`LONG_NAMES`]. The short names are the letters `a` to `n` in the same order.
#[derive(Clone, Copy)]
enum SendField {
    ProducerGroup,
    Topic,
    DefaultTopic,
    DefaultTopicQueueNums,
    QueueId,
    SysFlag,
    BornTimestamp,
    Flag,
    Properties,
    ReconsumeTimes,
    UnitMode,
    MaxReconsumeTimes,
    Batch,
    BrokerName,
}

const FIELD_COUNT: usize = 14;
const LONG_NAMES: [&str; FIELD_COUNT] = [
    "producerGroup",
    "topic",
    "defaultTopic",
    "defaultTopicQueueNums",
    "queueId",
    "sysFlag",
    "bornTimestamp",
    "flag",
    "properties",
    "reconsumeTimes",
    "unitMode",
    "maxReconsumeTimes",
    "batch",
    "bname",
];

impl<'a> SendHeader<'a> {
    /// Reads the fields from a send request. Codes 10 and 324 use long names, all others use letters.
    pub fn decode(command: &'a Command) -> Result<Self, HeaderError> {
        let values = if has_long_names(command) {
            values_by_long_name(&command.ext)
        } else {
            values_by_letter(&command.ext)
        };
        SendFields { ext: &command.ext, values }
            .read()
            .map_err(|source| HeaderError { code: command.code, source })
    }

    /// Reads only the topic of a send request.
    pub fn topic(command: &'a Command) -> Option<Cow<'a, str>> {
        command.ext.get(if has_long_names(command) { "topic" } else { "b" })
    }

    /// Encodes the fields with the single-letter names that codes 310, 320 and 325 use.
    pub fn to_ext(&self) -> Ext {
        const LETTERS: [&str; FIELD_COUNT] =
            ["a", "b", "c", "d", "e", "f", "g", "h", "i", "j", "k", "l", "m", "n"];
        self.to_ext_named(&LETTERS)
    }

    /// Returns the fields under the long names that codes 10 and 324 use.
    pub fn to_ext_with_long_names(&self) -> Ext {
        self.to_ext_named(&LONG_NAMES)
    }

    fn to_ext_named(&self, names: &[&'static str; FIELD_COUNT]) -> Ext {
        let mut ext = Ext::new();
        let texts =
            [(0, &self.producer_group), (1, &self.topic), (2, &self.default_topic), (8, &self.properties)];
        for (at, text) in texts {
            ext.set(names[at], text);
        }
        let numbers = [
            (3, self.default_topic_queue_nums),
            (4, self.queue_id),
            (5, self.sys_flag),
            (7, self.flag),
            (9, self.reconsume_times),
        ];
        for (at, number) in numbers {
            number.write(&mut ext, names[at]);
        }
        self.born_timestamp_ms.write(&mut ext, names[6]);
        self.unit_mode.write(&mut ext, names[10]);
        self.max_reconsume_times.write(&mut ext, names[11]);
        self.batch.write(&mut ext, names[12]);
        if let Some(name) = &self.broker_name {
            ext.set(names[13], name);
        }
        ext
    }
}

fn has_long_names(command: &Command) -> bool {
    matches!(command.code, request::SEND_MESSAGE | request::SEND_REPLY_MESSAGE)
}

type RawFieldValues = [Option<RawValue>; FIELD_COUNT];

/// Collects the values of a send request that uses the single-letter field names.
fn values_by_letter(ext: &Ext) -> RawFieldValues {
    let mut values = [None; FIELD_COUNT];
    for (key, value) in ext.raw_fields() {
        if let [letter @ b'a'..=b'n'] = key {
            values[usize::from(letter - b'a')] = Some(value);
        }
    }
    values
}

/// Collects the field values of a send header that uses full field names instead of single letters.
fn values_by_long_name(ext: &Ext) -> RawFieldValues {
    let mut values = [None; FIELD_COUNT];
    for (key, value) in ext.raw_fields() {
        if let Some(at) = LONG_NAMES.iter().position(|name| name.as_bytes() == key) {
            values[at] = Some(value);
        }
    }
    values
}

/// The values of a send request, indexed by [`SendField`].
struct SendFields<'a> {
    ext: &'a Ext,
    values: RawFieldValues,
}

impl<'a> SendFields<'a> {
    fn read(&self) -> Result<SendHeader<'a>, FieldError> {
        Ok(SendHeader {
            producer_group: self.text(SendField::ProducerGroup)?,
            topic: self.text(SendField::Topic)?,
            default_topic: self.text(SendField::DefaultTopic)?,
            default_topic_queue_nums: self.i32(SendField::DefaultTopicQueueNums)?,
            queue_id: self.i32(SendField::QueueId)?,
            sys_flag: self.i32(SendField::SysFlag)?,
            born_timestamp_ms: self
                .required(SendField::BornTimestamp)
                .and_then(|v| self.i64(SendField::BornTimestamp, v))?,
            flag: self.i32(SendField::Flag)?,
            properties: self.optional_text(SendField::Properties).unwrap_or_default(),
            reconsume_times: self.optional_i32(SendField::ReconsumeTimes)?.unwrap_or(0),
            unit_mode: self.bool(SendField::UnitMode),
            max_reconsume_times: self.optional_i32(SendField::MaxReconsumeTimes)?,
            batch: self.bool(SendField::Batch),
            broker_name: self.optional_text(SendField::BrokerName),
        })
    }

    fn value(&self, field: SendField) -> Option<RawValue> {
        self.values[field as usize]
    }

    /// Returns the undecoded value of a mandatory field, or an error if it is missing.
    fn required(&self, field: SendField) -> Result<RawValue, FieldError> {
        let Some(value) = self.value(field) else {
            return Err(FieldError::Missing { field: LONG_NAMES[field as usize] });
        };
        Ok(value)
    }

    fn optional_text(&self, field: SendField) -> Option<Cow<'a, str>> {
        self.value(field).map(|value| self.ext.resolve(value))
    }

    /// Reads a mandatory field as a string.
    fn text(&self, field: SendField) -> Result<Cow<'a, str>, FieldError> {
        Ok(self.ext.resolve(self.required(field)?))
    }

    /// Builds the error for a field whose value is not of the `expected` type.
    #[cold]
    fn invalid(&self, field: SendField, value: RawValue, expected: &'static str) -> FieldError {
        FieldError::invalid(LONG_NAMES[field as usize], &self.ext.resolve(value), expected)
    }

    /// Parses `value` as an `i64`. `field` is used only for the error message.
    fn i64(&self, field: SendField, value: RawValue) -> Result<i64, FieldError> {
        self.ext.resolve_i64(value).ok_or_else(|| self.invalid(field, value, "a 64-bit number"))
    }

    /// Reads a mandatory field as an `i32`.
    #[inline]
    fn i32(&self, field: SendField) -> Result<i32, FieldError> {
        let value = self.required(field)?;
        let number = self.ext.resolve_i64(value).and_then(|n| i32::try_from(n).ok());
        number.ok_or_else(|| self.invalid(field, value, "a 32-bit number"))
    }

    fn optional_i32(&self, field: SendField) -> Result<Option<i32>, FieldError> {
        self.value(field).map(|_| self.i32(field)).transpose()
    }

    /// Reads a boolean field. An absent field is false.
    fn bool(&self, field: SendField) -> bool {
        self.value(field).is_some_and(|value| self.ext.resolve_bool(value))
    }
}

#[derive(Debug, Clone, PartialEq)]
pub struct SendResponse<'a> {
    /// Offset message id. For a batch it has the ids of all messages, separated by commas.
    pub msg_id: Cow<'a, str>,
    pub queue_id: i32,
    /// Queue offset of the message, or of the first one of a batch.
    pub queue_offset: i64,
    /// Unique key of the message. 5.x brokers send it.
    pub transaction_id: Option<Cow<'a, str>>,
    pub region: Option<Cow<'a, str>>,
    pub trace_on: bool,
    /// The [`RecallHandle`](super::RecallHandle) of a message with a delivery time.
    pub recall_handle: Option<Cow<'a, str>>,
}

impl<'a> SendResponse<'a> {
    /// Reads the fields from a response.
    pub fn decode(command: &'a Command) -> Result<Self, HeaderError> {
        Self::read(&command.ext).map_err(|source| HeaderError { code: command.code, source })
    }

    /// Returns the fields as [`crate::encode::write_send_response`] writes them.
    pub fn to_ext(&self) -> Ext {
        let mut ext = Ext::new();
        ext.set("msgId", &self.msg_id);
        self.queue_id.write(&mut ext, "queueId");
        self.queue_offset.write(&mut ext, "queueOffset");
        for (name, text) in [
            ("transactionId", &self.transaction_id),
            ("MSG_REGION", &self.region),
            ("recallHandle", &self.recall_handle),
        ] {
            if let Some(text) = text {
                ext.set(name, text);
            }
        }
        self.trace_on.write(&mut ext, "TRACE_ON");
        ext
    }

    fn read(ext: &'a Ext) -> Result<Self, FieldError> {
        let missing = |field| FieldError::Missing { field };
        Ok(Self {
            msg_id: ext.get("msgId").ok_or(missing("msgId"))?,
            queue_id: ext.get_i32("queueId")?.ok_or(missing("queueId"))?,
            queue_offset: ext.get_i64("queueOffset")?.ok_or(missing("queueOffset"))?,
            transaction_id: ext.get("transactionId"),
            region: ext.get("MSG_REGION"),
            trace_on: ext.get_bool("TRACE_ON").unwrap_or(false),
            recall_handle: ext.get("recallHandle"),
        })
    }
}
