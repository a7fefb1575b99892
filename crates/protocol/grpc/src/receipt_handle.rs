//! The text with which a consumer names one delivery of a message. Clients do not read it.

use std::fmt;

/// A handle names no member and no end of the invisible time. So it is valid on every member until the message is acknowledged or
/// delivered again, however often that time changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReceiptHandle<'a> {
    /// True if the queue belongs to the group's retry topic.
    pub is_retry: bool,
    pub queue_id: u32,
    pub offset: u64,
    /// The time of the delivery, in ms since the epoch.
    pub popped_ms: i64,
    pub broker_name: &'a str,
}

impl<'a> ReceiptHandle<'a> {
    pub fn parse(handle: &'a str) -> Option<Self> {
        let mut words = handle.strip_prefix("v1 ")?.splitn(5, ' ');
        Some(Self {
            is_retry: words.next()?.parse::<u8>().ok()? != 0,
            queue_id: words.next()?.parse().ok()?,
            offset: words.next()?.parse().ok()?,
            popped_ms: words.next()?.parse().ok()?,
            broker_name: words.next()?,
        })
    }
}

impl fmt::Display for ReceiptHandle<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { is_retry, queue_id, offset, popped_ms, broker_name } = self;
        write!(f, "v1 {} {queue_id} {offset} {popped_ms} {broker_name}", u8::from(*is_retry))
    }
}
