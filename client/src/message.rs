//! Messages that an application sends and receives.

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use raftmq_message::id::OffsetMessageId;
use raftmq_message::properties::{self, names};
use raftmq_message::record::sys_flag;
use raftmq_message::{RecordError, RecordIter, RecordView};

use raftmq_message::compression::decompress;

/// A message to send.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Message {
    pub topic: String,
    /// The content. The producer may compress a large body, in which case the consumer decompresses it.
    pub body: Bytes,
    /// A number that the application sets and that brokers only store.
    pub flag: i32,
    /// The property list, `key 0x01 value 0x02` for each property; see [`raftmq_message::properties`].
    properties: String,
}

impl Message {
    /// Creates a message without tags, keys or properties.
    pub fn new(topic: impl Into<String>, body: impl Into<Bytes>) -> Self {
        Self { topic: topic.into(), body: body.into(), flag: 0, properties: String::new() }
    }

    /// Sets the tag, by which consumers can filter.
    #[must_use]
    pub fn with_tags(self, tags: &str) -> Self {
        self.with_property(names::TAGS, tags)
    }

    /// Sets the keys under which the message can be found, separated by spaces.
    #[must_use]
    pub fn with_keys(self, keys: &str) -> Self {
        self.with_property(names::KEYS, keys)
    }

    /// Sets a delay level, after which the broker delivers the message. The levels start at 1 and are by default 1s 5s
    /// 10s 30s 1m 2m 3m 4m 5m 6m 7m 8m 9m 10m 20m 30m 1h 2h. 0 means no delay. Java's `setDelayTimeLevel`.
    #[must_use]
    pub fn with_delay_level(self, level: u32) -> Self {
        let level = if level == 0 { String::new() } else { level.to_string() };
        self.with_property(names::DELAY, &level)
    }

    /// Sets the priority in a topic of the type `PRIORITY`, where higher ones are popped first. Java's
    /// `setPriority` of 5.x.
    #[must_use]
    pub fn with_priority(self, priority: u32) -> Self {
        self.with_property(names::PRIORITY, &priority.to_string())
    }

    /// Sets the lite topic in a topic of the type `LITE`. Its order holds among the sends to one broker.
    #[must_use]
    pub fn with_lite_topic(self, name: &str) -> Self {
        self.with_property(names::LITE_TOPIC, name)
    }

    /// Sets a delay in milliseconds, counted from the message's arrival at the broker. Java's `setDelayTimeMs` of 5.x.
    #[must_use]
    pub fn with_delay_time_ms(self, delay_ms: u64) -> Self {
        self.with_property(names::TIMER_DELAY_MS, &delay_ms.to_string())
    }

    /// Sets the time of delivery in milliseconds since 1970. Java's `setDeliverTimeMs` of 5.x.
    #[must_use]
    pub fn with_deliver_time_ms(self, timestamp_ms: u64) -> Self {
        self.with_property(names::TIMER_DELIVER_MS, &timestamp_ms.to_string())
    }

    /// Sets a property. An empty value removes it. The separator bytes 0x01 and 0x02 are stripped from the name and the value.
    #[must_use]
    pub fn with_property(mut self, name: &str, value: &str) -> Self {
        let clean = |text: &str| text.replace(['\u{1}', '\u{2}'], "");
        let (name, value) = (clean(name), clean(value));
        self.properties = properties::remove(&self.properties, &name);
        if !name.is_empty() && !value.is_empty() {
            properties::append(&mut self.properties, &name, &value);
        }
        self
    }

    /// Returns the value of a property.
    pub fn property(&self, name: &str) -> Option<&str> {
        properties::get(&self.properties, name)
    }

    /// Returns an upper limit for the message's size in a batch, in bytes.
    pub(crate) fn bytes_in_batch(&self) -> usize {
        /// Upper bound on the bytes that a message needs besides its body and properties: the fixed-size fields and the message
        /// id.
        const MESSAGE_OVERHEAD_BYTES: usize = 128;
        self.body.len() + self.properties.len() + MESSAGE_OVERHEAD_BYTES
    }

    /// Replaces the property list.
    pub(crate) fn with_raw_properties(self, properties: String) -> Self {
        Self { properties, ..self }
    }

    /// Returns the encoded properties with `id` added as `UNIQ_KEY`, unless the application has set that property itself.
    pub(crate) fn properties_with_id(&self, id: &str) -> String {
        let mut all = self.properties.clone();
        if self.property(names::UNIQ_KEY).is_none() {
            properties::append(&mut all, names::UNIQ_KEY, id);
        }
        all
    }
}

/// A message as the broker has stored it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MessageExt {
    pub topic: String,
    /// Name of the broker from which the message was pulled.
    pub broker_name: Arc<str>,
    pub queue_id: i32,
    /// Position in the queue, in messages.
    pub queue_offset: i64,
    /// Position in the broker's commit log, in bytes.
    pub physical_offset: i64,
    /// Unique key from the producer, or `None` if it assigned none.
    pub message_id: Option<String>,
    /// The content, decompressed. If the decompression failed, it is still compressed and [`MessageExt::sys_flag`] says
    /// so.
    pub body: Bytes,
    /// The application-defined [`Message::flag`] with which the message was sent.
    pub flag: i32,
    /// See [`raftmq_message::record::sys_flag`].
    pub sys_flag: i32,
    /// Time at which the producer sent the message, by its own clock, in milliseconds since 1970.
    pub born_timestamp_ms: i64,
    /// Address of the producer as the broker saw it.
    pub born_host: SocketAddr,
    /// Time at which the leader stored the message, by its own clock, in milliseconds since 1970.
    pub store_timestamp_ms: i64,
    pub store_host: SocketAddr,
    /// Number of failed deliveries so far.
    pub reconsume_times: i32,
    /// Physical offset of the half message if this is a committed transactional message, else 0.
    pub prepared_transaction_offset: i64,
    /// The property list, `key 0x01 value 0x02` for each property.
    pub properties: String,
}

impl MessageExt {
    /// Returns the value of a property.
    pub fn property(&self, name: &str) -> Option<&str> {
        properties::get(&self.properties, name)
    }

    /// Returns the tags, like Java's `getTags`.
    pub fn tags(&self) -> Option<&str> {
        self.property(names::TAGS)
    }

    /// Returns the keys, separated by spaces, like Java's `getKeys`.
    pub fn keys(&self) -> Option<&str> {
        self.property(names::KEYS)
    }

    /// Returns the broker's id of the message, by which operators can find it. Java's `getOffsetMsgId`.
    pub fn offset_message_id(&self) -> String {
        // Physical offsets from a broker are never negative.
        let physical_offset = u64::try_from(self.physical_offset).unwrap_or(0);
        OffsetMessageId { store_host: self.store_host, physical_offset }.format().to_string()
    }

    /// Decodes all records in the body of a response, and decompresses their bodies. Other bodies share the memory of `records`.
    ///
    /// # Errors
    /// A record is malformed.
    pub fn decode_records(records: &Bytes, broker_name: &str) -> Result<Vec<Self>, RecordError> {
        let broker_name = Arc::from(broker_name);
        RecordIter::new(records)
            .map(|record| record.map(|record| Self::from_record(records, &record, &broker_name)))
            .collect()
    }

    /// `record` must point into `records`, because the message's body shares that buffer.
    fn from_record(records: &Bytes, record: &RecordView<'_>, broker_name: &Arc<str>) -> Self {
        Self {
            topic: record.topic().to_owned(),
            broker_name: broker_name.clone(),
            queue_id: record.queue_id(),
            queue_offset: record.queue_offset(),
            physical_offset: record.physical_offset(),
            message_id: record.property(names::UNIQ_KEY).map(str::to_owned),
            body: records.slice_ref(record.body()),
            flag: record.flag(),
            sys_flag: record.sys_flag(),
            born_timestamp_ms: record.born_timestamp_ms(),
            born_host: record.born_host(),
            store_timestamp_ms: record.store_timestamp_ms(),
            store_host: record.store_host(),
            reconsume_times: record.reconsume_times(),
            prepared_transaction_offset: record.prepared_transaction_offset(),
            properties: record.properties().to_owned(),
        }
        .decompressed()
    }

    /// Decompresses the body if it is compressed. On failure, logs a warning and returns the message unchanged.
    fn decompressed(mut self) -> Self {
        if self.sys_flag & sys_flag::COMPRESSED == 0 {
            return self;
        }
        match decompress(self.sys_flag, &self.body) {
            Ok(body) => {
                self.body = body;
                self.sys_flag &= !(sys_flag::COMPRESSED | sys_flag::COMPRESSION_MASK);
            }
            Err(error) => {
                tracing::warn!(
                    topic = self.topic,
                    id = self.message_id,
                    %error,
                    "the body of a message could not be decompressed"
                );
            }
        }
        self
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// Returns a message as a broker would send it.
    pub(crate) fn message(queue_offset: i64, body: &'static str) -> MessageExt {
        let host = "127.0.0.1:1".parse().unwrap();
        MessageExt {
            topic: "T".to_owned(),
            broker_name: "broker-a".into(),
            queue_id: 0,
            queue_offset,
            physical_offset: queue_offset * 100,
            message_id: None,
            body: body.into(),
            flag: 0,
            sys_flag: 0,
            born_timestamp_ms: 1,
            born_host: host,
            store_timestamp_ms: 2,
            store_host: host,
            reconsume_times: 0,
            prepared_transaction_offset: 0,
            properties: String::new(),
        }
    }

    #[test]
    fn properties_are_set_replaced_cleaned_and_removed() {
        let message =
            Message::new("t", "body").with_tags("a").with_keys("k1 k2").with_property("x", "1\u{2}2");
        assert_eq!(message.property("x"), Some("12"));
        let message = message.with_tags("b").with_property("x", "");
        assert_eq!(
            message.properties_with_id("ID"),
            "KEYS\u{1}k1 k2\u{2}TAGS\u{1}b\u{2}UNIQ_KEY\u{1}ID\u{2}"
        );
        assert_eq!(
            Message::new("t", "").with_delay_level(3).with_delay_level(0).property(names::DELAY),
            None
        );
        let timed = Message::new("t", "").with_delay_level(3).with_delay_time_ms(5).with_deliver_time_ms(7);
        let set =
            [names::DELAY, names::TIMER_DELAY_MS, names::TIMER_DELIVER_MS].map(|name| timed.property(name));
        assert_eq!(set, [Some("3"), Some("5"), Some("7")]);
        let own = message.with_property(names::UNIQ_KEY, "MINE");
        assert!(!own.properties_with_id("ID").contains("ID\u{2}"));
    }
}
