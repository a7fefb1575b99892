//! Encodes the copy of a delayed message that is appended to its real queue when the message is due.
//!
//! As in RocketMQ, the copy keeps the body, flags, born timestamp, born host, reconsume count and all properties of the original,
//! including those that requested the delay.

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::BytesMut;
use raftmq_message::properties::names;
use raftmq_message::topic::{SCHEDULE_TOPIC, TIMER_TOPIC};
use raftmq_message::{BuildError, RecordError, RecordParts, RecordView};
use raftmq_store::{QUEUE_ID_MAX, check_topic};

use crate::queue::copies::copied_parts;
use crate::state::Topics;

/// The reasons for which a message cannot be delivered.
#[derive(Debug, thiserror::Error)]
pub(super) enum RedeliveryError {
    #[error("the delayed message is not in the log any more")]
    NotInLog,
    #[error("the delayed message cannot be read from the log: {0}")]
    Unreadable(#[from] RecordError),
    #[error(
        "the destination of the delayed message (its property REAL_TOPIC) is {0:?}, which is not a valid \
         topic"
    )]
    Topic(String),
    #[error(
        "the destination queue of the delayed message (its property REAL_QID) is {0:?}, which is not a \
         valid queue id"
    )]
    Queue(String),
    #[error("the delayed message cannot be copied to its destination topic: {0}")]
    Unwritable(#[from] BuildError),
}

/// Encodes the records of delivered messages.
#[derive(Clone, Debug)]
pub(super) struct Redelivery {
    /// The address of this broker.
    pub(super) store_host: SocketAddr,
    /// `None` keeps every message in the queue that it names.
    pub(super) topics: Option<Arc<Topics>>,
}

impl Redelivery {
    /// Appends the record of the delivered message to `out`. Returns `false` and appends nothing if the record has more
    /// than `bytes_max` bytes.
    pub(super) fn encode_record(
        &self,
        delayed: &RecordView<'_>,
        bytes_max: usize,
        out: &mut BytesMut,
    ) -> Result<bool, RedeliveryError> {
        let topic = real_topic(delayed)?;
        let named = destination_queue_id(delayed)?;
        let parts = RecordParts {
            topic,
            queue_id: self.topics.as_ref().map_or(named, |topics| topics.remaining_queue(topic, named)),
            properties: &[delayed.properties()],
            ..copied_parts(delayed, self.store_host)
        };
        if parts.encoded_len() > bytes_max {
            return Ok(false);
        }
        parts.encode_into(out)?;
        Ok(true)
    }
}

/// Returns the topic that the producer sent the message to. Fails if that name is invalid, or is the schedule topic or the timer
/// topic, where the message would be delayed again and again.
fn real_topic<'a>(delayed: &RecordView<'a>) -> Result<&'a str, RedeliveryError> {
    let topic = delayed.property(names::REAL_TOPIC).unwrap_or_default();
    if check_topic(topic).is_err() || [SCHEDULE_TOPIC, TIMER_TOPIC].contains(&topic) {
        return Err(RedeliveryError::Topic(topic.to_owned()));
    }
    Ok(topic)
}

fn destination_queue_id(delayed: &RecordView<'_>) -> Result<i32, RedeliveryError> {
    let queue = delayed.property(names::REAL_QID).unwrap_or_default();
    let id = queue.parse().ok().filter(|id| (0..=QUEUE_ID_MAX as i32).contains(id));
    id.ok_or_else(|| RedeliveryError::Queue(queue.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::produce::delay::fixture::delayed_record;

    /// Returns the record that is written when a delayed message with these properties is delivered. Also asserts that nothing is
    /// written if the size limit is one byte too small.
    fn redeliver(properties: &str) -> Result<Vec<u8>, RedeliveryError> {
        let record = delayed_record(SCHEDULE_TOPIC, 1, properties);
        let mut out = BytesMut::new();
        let redelivery = Redelivery { topics: None, store_host: "10.0.0.9:10911".parse().unwrap() };
        assert!(redelivery.encode_record(&RecordView::parse(&record).unwrap(), 1000, &mut out)?);
        let len = out.len();
        assert!(!redelivery.encode_record(&RecordView::parse(&record).unwrap(), len - 1, &mut out)?);
        assert_eq!(out.len(), len);
        Ok(out.to_vec())
    }

    #[test]
    fn redelivery_changes_only_topic_and_queue() {
        let properties = "REAL_TOPIC\u{1}T\u{2}KEYS\u{1}k\u{2}DELAY\u{1}2\u{2}REAL_QID\u{1}3\u{2}";
        let record = delayed_record(SCHEDULE_TOPIC, 1, properties);
        let before = RecordView::parse(&record).unwrap();
        let bytes = redeliver(properties).unwrap();
        let after = RecordView::parse(&bytes).unwrap();
        assert_eq!((after.topic(), after.queue_id()), ("T", 3));
        assert_eq!(after.properties(), properties);
        let kept = |record: &RecordView<'_>| {
            let (born, sys_flag) = (record.born_timestamp_ms(), record.sys_flag());
            (
                record.body().to_vec(),
                record.flag(),
                sys_flag,
                born,
                record.born_host(),
                record.reconsume_times(),
            )
        };
        assert_eq!(kept(&after), kept(&before));
        assert_eq!(after.store_host().to_string(), "10.0.0.9:10911");
        assert_eq!((after.queue_offset(), after.physical_offset(), after.store_timestamp_ms()), (0, 0, 0));
    }

    #[test]
    fn invalid_destination_is_named_in_the_error() {
        for (topic, queue, why) in [
            ("", "1", "REAL_TOPIC) is \"\""),
            ("../x", "1", "REAL_TOPIC) is \"../x\""),
            (SCHEDULE_TOPIC, "1", "REAL_TOPIC) is \"SCHEDULE"),
            (TIMER_TOPIC, "1", "REAL_TOPIC) is \"rmq_sys"),
            ("T", "", "REAL_QID) is \"\""),
            ("T", "-1", "REAL_QID) is \"-1\""),
            ("T", "65536", "REAL_QID) is \"65536\""),
        ] {
            let properties = format!("REAL_TOPIC\u{1}{topic}\u{2}REAL_QID\u{1}{queue}\u{2}");
            let error = redeliver(&properties).unwrap_err().to_string();
            assert!(error.contains(why), "{topic} {queue}: {error}");
        }
    }
}
