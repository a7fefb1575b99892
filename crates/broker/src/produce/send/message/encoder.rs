//! Encodes the messages of a send request as records.

use std::net::SocketAddr;

use bytes::BytesMut;
use raftmq_message::RecordParts;
use raftmq_message::batch::BatchIter;
use raftmq_message::properties::{self, names};
use raftmq_message::record::sys_flag;
use raftmq_message::topic::{TIMER_TOPIC, group_of_dlq_topic, group_of_retry_topic};

use super::children::ChildCheck;
use super::property_scan::PropertyScan;
use crate::error::Error;
use crate::limits::BATCH_MESSAGES_MAX;
use crate::metadata::dynamic_config::DynamicConfig;
use crate::names::check_producer_group;
use crate::produce::send::records::{RecordBuffer, SendSettings, append_record, illegal_message};
use crate::produce::send::redirect::{self, Redirect};
use crate::produce::send::send_back::without_source;
use crate::queue::kind::QueueKind;
use crate::state::ProducerKeys;

/// The `sys_flag` bits of a send request that are copied into its records. Those for IPv6 hosts are derived from the host
/// addresses instead. `TRANSACTION_COMMIT` is kept, because a consumed message that a client sends again can have it.
const STORED_SYS_FLAGS: i32 =
    sys_flag::COMPRESSED | sys_flag::MULTI_TAGS | COMPRESSION_TYPE_MASK | sys_flag::TRANSACTION_COMMIT;
/// Bits 8 to 10: compression type of the body.
const COMPRESSION_TYPE_MASK: i32 = 0x700;
/// The record of a waiting message has about this many bytes besides its body and its own properties.
const WAITING_RECORD_BYTES: usize = 256;

/// A send request as it was received.
#[derive(Clone, Copy, Debug)]
pub struct SendRequest<'a> {
    /// Name of the topic.
    pub topic: &'a str,
    /// Queue id; a negative one lets the broker choose the queue.
    pub queue_id: i32,
    /// RocketMQ's system flag, with the compression type of the body.
    pub sys_flag: i32,
    /// Creation time by the producer's clock, in ms since the epoch.
    pub born_timestamp_ms: i64,
    /// The application's own flag.
    pub flag: i32,
    /// Raw properties, see `raftmq_message::properties`.
    pub properties: &'a str,
    /// Number of redeliveries so far.
    pub reconsume_times: i32,
    /// Limit on redeliveries, if the consumer sets one.
    pub max_reconsume_times: Option<i32>,
    /// True if the body contains several messages.
    pub is_batch: bool,
    /// Message body, or the encoded messages of a batch.
    pub body: &'a [u8],
    /// Address of the client.
    pub born_host: SocketAddr,
}

/// A summary of the records that were encoded for one send request.
pub(super) struct EncodedRecords {
    pub(super) count: u32,
    /// The number of bytes by which the records may grow when a delayed message or half message is later copied to its real
    /// queue.
    pub(super) growth: usize,
    /// True if an earlier attempt may have stored the same messages.
    pub(super) may_be_duplicate: bool,
    pub(super) is_timer: bool,
}

/// Encodes one send request as records.
pub(super) struct MessageEncoder<'a> {
    pub(super) settings: &'a SendSettings,
    pub(super) config: &'a DynamicConfig,
    pub(super) keys: &'a ProducerKeys,
    pub(super) send: &'a SendRequest<'a>,
    /// The kind of the topic that the request names.
    pub(super) kind: QueueKind,
    pub(super) children: ChildCheck<'a>,
    pub(super) queue_id: i32,
    /// Group to whose dead letter topic the message goes, if any.
    pub(super) dead_letter_group: Option<&'a str>,
}

#[derive(Clone, Copy)]
struct MessageFlags {
    /// The flag that the application has set.
    of_producer: i32,
    /// The bits of the system flag that make the message enter children.
    of_children: i32,
}

impl MessageEncoder<'_> {
    /// Encodes the request's messages. On an error, the caller has to truncate the output.
    pub(super) fn encode(&self, out: &mut RecordBuffer) -> Result<EncodedRecords, Error> {
        if self.send.is_batch { self.encode_batch(&mut out.bytes) } else { self.encode_single(out) }
    }

    fn encode_single(&self, out: &mut RecordBuffer) -> Result<EncodedRecords, Error> {
        let SendRequest { flag, body, born_timestamp_ms, .. } = *self.send;
        let scanned = PropertyScan::new(self.send.properties, self.kind)?;
        let flags = MessageFlags { of_producer: flag, of_children: self.children.child_flags(&scanned)? };
        let mut list = scanned.own_properties();
        if self.is_own_dead_letter(&list) {
            list = without_source(&list).into();
        }
        let redirect = self.redirect(&scanned, &list)?;
        let (topic, queue_id) = match &redirect {
            Some(redirect) => (&*redirect.topic, redirect.queue_id),
            None => self.target_queue(),
        };
        let list = redirect.as_ref().map_or(&*list, |redirect| redirect.properties.as_str());
        let growth = redirect.as_ref().map_or(0, Redirect::delivery_growth_bytes);
        let broker_properties = self.broker_properties();
        let is_timer = redirect.is_some() && topic == TIMER_TOPIC;
        if let Some(key) = scanned.unique_key {
            out.keys.push_str(key);
            self.append_message(topic, queue_id, flags, body, &[list, broker_properties], &mut out.bytes)?;
            return Ok(EncodedRecords { count: 1, growth, may_be_duplicate: self.keys.add(key), is_timer });
        }
        let key = self.settings.unique_keys.next(born_timestamp_ms);
        out.keys.push_str(&key);
        let key_property = properties::from_pairs([(names::UNIQ_KEY, key.as_str())]);
        self.append_message(
            topic,
            queue_id,
            flags,
            body,
            &[list, &key_property, broker_properties],
            &mut out.bytes,
        )?;
        Ok(EncodedRecords { count: 1, growth, may_be_duplicate: false, is_timer })
    }

    /// Returns true if a client sends a dead letter to the retry topic of the consumer group that it belongs to.
    fn is_own_dead_letter(&self, list: &str) -> bool {
        let owner = || group_of_dlq_topic(properties::get(list, names::DEAD_IN)?);
        self.kind.is_retries()
            && self.dead_letter_group.is_none()
            && owner().is_some_and(|owner| group_of_retry_topic(self.send.topic) == Some(owner))
    }

    /// Returns the properties that the broker adds.
    fn broker_properties(&self) -> &str {
        &self.settings.broker_properties[usize::from(self.config.trace_on)]
    }

    /// Returns the topic and queue to which the producer sent the message.
    fn target_queue(&self) -> (&str, i32) {
        (self.send.topic, self.queue_id)
    }

    /// Returns the system topic or dead letter topic in which the message is stored instead of its own topic, if any.
    fn redirect(&self, scanned: &PropertyScan<'_>, list: &str) -> Result<Option<Redirect>, Error> {
        let timing = scanned.timing;
        let room = &self.settings.waiting_room;
        let bytes = self.send.body.len() + list.len() + WAITING_RECORD_BYTES;
        if let Some(group) = self.dead_letter_group {
            return Ok(Some(redirect::redirect_to_dead_letters(list, group)));
        }
        let (topic, queue_id) = self.target_queue();
        if self.is_half(scanned)? {
            if self.config.rejects_transactions {
                return Err(Error::TransactionsForbidden);
            }
            self.settings.half_message_limit.check()?;
            room.admit(&room.halves, bytes)?;
            return Ok(Some(redirect::redirect_to_half_topic(list, topic, queue_id)));
        }
        if !timing.is_delayed() {
            return Ok(None);
        }
        let SendSettings { delay_levels, clock, group_clock, .. } = self.settings;
        let is_relative = timing.is_timed && properties::get(list, names::TIMER_DELIVER_MS).is_none();
        let now_ms = match group_clock {
            Some(group_clock) if is_relative => group_clock.delay_start_ms(self.send.born_timestamp_ms),
            _ => clock.now_ms(),
        };
        let delay_max = room.delay_max(self.config.allowed_timer_delay());
        let delayed =
            redirect::redirect_for_delay(list, timing, topic, queue_id, *delay_levels, delay_max, now_ms)?;
        // A consumer that cannot send a message back would stop at it.
        if delayed.as_ref().is_some_and(|redirect| redirect.topic == TIMER_TOPIC || !self.kind.is_retries()) {
            room.admit(&room.delayed, bytes)?;
        }
        Ok(delayed)
    }

    /// Returns true if the message is a half message. A message that a consumer sends back is not one, although old clients
    /// still mark it as transactional.
    fn is_half(&self, scanned: &PropertyScan<'_>) -> Result<bool, Error> {
        // This bit is set for both prepared and rolled-back messages. Consumers must see neither, so such a message cannot be
        // stored as an ordinary one.
        let is_flagged = self.send.sys_flag & sys_flag::TRANSACTION_PREPARED != 0;
        let is_sent_back = self.send.reconsume_times > 0 && scanned.timing.level > 0;
        match scanned.is_transactional {
            true if is_sent_back => Ok(false),
            true if scanned.producer_group.is_none_or(|group| check_producer_group(group).is_err()) => {
                let reason = "a transactional message without the name of its producer group (PGROUP)";
                Err(illegal_message(self.settings, reason))
            }
            false if is_flagged => Err(illegal_message(
                self.settings,
                "the message is flagged as transactional, but does not have the property TRAN_MSG",
            )),
            is_half => Ok(is_half),
        }
    }

    /// Encodes one record for each message of a batch. As in RocketMQ 5.4, the properties in the request header are not added to
    /// the messages. EMQX's connector puts the first message's properties there, and the other messages must not inherit them.
    fn encode_batch(&self, out: &mut BytesMut) -> Result<EncodedRecords, Error> {
        if self.kind.is_retries() {
            return Err(illegal_message(self.settings, "a batch cannot be sent to a retry topic"));
        }
        self.scan_batched_properties(self.send.properties)?;
        let start = out.len();
        let mut encoded = EncodedRecords { count: 0, growth: 0, may_be_duplicate: false, is_timer: false };
        for message in BatchIter::new(self.send.body) {
            let message = message.map_err(|error| illegal_message(self.settings, error.to_string()))?;
            let scanned = self.scan_batched_properties(&message.properties)?;
            let own = scanned.own_properties();
            let properties = [&*own, self.broker_properties()];
            let flags =
                MessageFlags { of_producer: message.flag, of_children: self.children.child_flags(&scanned)? };
            let (topic, queue_id) = self.target_queue();
            self.append_message(topic, queue_id, flags, message.body, &properties, out)?;
            encoded.count += 1;
            encoded.may_be_duplicate |= scanned.unique_key.is_some_and(|key| self.keys.add(key));
            if encoded.count as usize > BATCH_MESSAGES_MAX || out.len() - start > self.settings.entry_bytes {
                return Err(illegal_message(self.settings, "the batch has too many messages"));
            }
        }
        Ok(encoded)
    }

    /// Scans the properties of a batch or of one of its messages. Fails if they ask for a delay or a transaction.
    fn scan_batched_properties<'l>(&'l self, list: &'l str) -> Result<PropertyScan<'l>, Error> {
        let scanned = PropertyScan::new(list, self.kind)?;
        if scanned.timing.is_delayed() {
            return Err(illegal_message(self.settings, "the messages of a batch cannot be delayed"));
        }
        if scanned.is_transactional || self.send.sys_flag & sys_flag::TRANSACTION_PREPARED != 0 {
            return Err(illegal_message(self.settings, "the messages of a batch cannot be transactional"));
        }
        Ok(scanned)
    }

    /// Appends the record of one message.
    fn append_message(
        &self,
        topic: &str,
        queue_id: i32,
        flags: MessageFlags,
        body: &[u8],
        properties: &[&str],
        out: &mut BytesMut,
    ) -> Result<(), Error> {
        let parts = RecordParts {
            topic,
            queue_id,
            flag: flags.of_producer,
            sys_flag: self.send.sys_flag & STORED_SYS_FLAGS | flags.of_children,
            born_timestamp_ms: self.send.born_timestamp_ms,
            born_host: self.send.born_host,
            store_host: self.settings.store_host,
            reconsume_times: self.send.reconsume_times,
            prepared_transaction_offset: 0,
            body,
            properties,
        };
        append_record(self.settings, &parts, out)
    }
}
