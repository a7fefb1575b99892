//! The properties of a sent message that decide how it is stored.

use std::borrow::Cow;

use raftmq_message::properties::{self, names};

use crate::error::Error;
use crate::produce::send::broker_properties::{is_broker_property, remove_broker_properties};
use crate::produce::send::redirect::{DeliveryTiming, remove_replaced_timer};
use crate::queue::kind::QueueKind;
use crate::state::MessageType;

/// Properties that decide how a message is stored.
#[derive(Default)]
pub(super) struct PropertyScan<'a> {
    /// All properties, as they were received.
    list: &'a str,
    kind: QueueKind,
    pub(super) unique_key: Option<&'a str>,
    /// True if the message has a property that only the broker may set.
    has_broker_properties: bool,
    /// True if the message is a half message: it is delivered only after its producer commits it.
    pub(super) is_transactional: bool,
    pub(super) producer_group: Option<&'a str>,
    pub(super) lite_topic: Option<&'a str>,
    pub(super) light_queues: Option<&'a str>,
    pub(super) timing: DeliveryTiming,
}

impl<'a> PropertyScan<'a> {
    /// Scans the encoded properties of a message to a queue of this kind in one pass. Fails if `DELAY` is not a number.
    pub(super) fn new(list: &'a str, kind: QueueKind) -> Result<Self, Error> {
        let mut scanned = Self { list, kind, ..Self::default() };
        for (key, value) in properties::iter(list) {
            match key {
                names::UNIQ_KEY => scanned.unique_key = Some(value),
                names::TRAN_MSG => scanned.is_transactional = value.eq_ignore_ascii_case("true"),
                names::PGROUP => scanned.producer_group = Some(value),
                names::LITE_TOPIC => scanned.lite_topic = Some(value),
                names::MULTI_DISPATCH => scanned.light_queues = Some(value),
                _ if is_broker_property(key, kind) => scanned.has_broker_properties = true,
                _ => scanned.timing.add_property(key, value)?,
            }
        }
        Ok(scanned)
    }

    /// Returns the properties without those that only the broker may set. A message has these if a client consumed it and now
    /// sends it again.
    pub(super) fn own_properties(&self) -> Cow<'a, str> {
        if !self.has_broker_properties {
            return Cow::Borrowed(self.list);
        }
        remove_broker_properties(&remove_replaced_timer(self.list), self.kind).into()
    }

    /// Returns the message's type, by the rules of RocketMQ's proxy.
    pub(super) fn message_type(&self) -> MessageType {
        match properties::get_each(self.list, [names::SHARDING_KEY, names::PRIORITY, names::LITE_TOPIC]) {
            _ if self.is_transactional => MessageType::Transaction,
            _ if self.timing.is_delayed() => MessageType::Delay,
            [Some(_), ..] => MessageType::Fifo,
            [_, Some(_), _] => MessageType::Priority,
            [.., Some(_)] => MessageType::Lite,
            _ => MessageType::Normal,
        }
    }
}
