//! Rewrites records for the reader of a light queue or a lite topic, as their offsets there are not stored.
//! An answer with such records is a copy, so it never travels to a follower as positions in the log.

use raftmq_message::child::lite_queue_name;
use raftmq_message::properties::{self, names};
use raftmq_message::record::{PROPERTIES_LEN_MAX, QUEUE_ID_AT, QUEUE_OFFSET_AT, TOTAL_SIZE_AT};
use raftmq_message::{RecordIter, RecordView};
use raftmq_store::LogSlice;

/// Stands for a message's offset in the light queues that were not read.
const UNKNOWN_OFFSET: &str = "-1";
/// The reconsume times, the offset of a half message and the length of the body precede the body.
const RECONSUME_TIMES_BEFORE_BODY: usize = 4 + 8 + 4;

/// Returns the position of the count of retries in a record.
pub(super) fn reconsume_times_at(record: &RecordView<'_>) -> usize {
    record.body().as_ptr().addr() - record.bytes().as_ptr().addr() - RECONSUME_TIMES_BEFORE_BODY
}

#[derive(Clone, Copy)]
pub(super) enum ReadFrom<'a> {
    LightQueue(&'a str),
    LiteTopics,
}

impl ReadFrom<'_> {
    /// Returns the records as messages of queue 0 with these offsets and numbers of earlier attempts.
    pub(super) fn rewrite(self, records: &[LogSlice], places: impl Iterator<Item = (u64, u32)>) -> Vec<u8> {
        let mut out = Vec::new();
        let records = records.iter().flat_map(|run| RecordIter::new(run).flatten());
        for (record, (offset, attempts)) in records.zip(places) {
            let list = self.properties_of(&record, &offset.to_string());
            let kept = record.total_size() - record.properties().len() - size_of::<u16>();
            let start = out.len();
            out.extend_from_slice(&record.bytes()[..kept]);
            out.extend_from_slice(&(list.len() as u16).to_be_bytes());
            out.extend_from_slice(list.as_bytes());
            let size = (out.len() - start) as u32;
            let mut patch = |at: usize, value: &[u8]| out[start + at..][..value.len()].copy_from_slice(value);
            patch(TOTAL_SIZE_AT, &size.to_be_bytes());
            let times = record.reconsume_times().saturating_add_unsigned(attempts);
            patch(reconsume_times_at(&record), &times.to_be_bytes());
            patch(QUEUE_ID_AT, &0_u32.to_be_bytes());
            patch(QUEUE_OFFSET_AT, &offset.to_be_bytes());
        }
        out
    }

    /// A record without room for both properties gets neither, so that readers use its queue offset.
    fn properties_of(self, record: &RecordView<'_>, offset: &str) -> String {
        let mut list =
            properties::remove_all(record.properties(), &[names::MULTI_DISPATCH, names::MULTI_QUEUE_OFFSET]);
        let plain_len = list.len();
        let (queues, offsets) = match self {
            // rocketmq-mqtt derives the MQTT topic from the other names.
            Self::LightQueue(name) => {
                let all = record.property(names::MULTI_DISPATCH).unwrap_or(name);
                let offsets =
                    all.split(',').map(|listed| if listed == name { offset } else { UNKNOWN_OFFSET });
                (all.to_owned(), offsets.collect::<Vec<_>>().join(","))
            }
            Self::LiteTopics => {
                let name = record.property(names::LITE_TOPIC).unwrap_or_default();
                (lite_queue_name(record.topic(), name), offset.to_owned())
            }
        };
        properties::append(&mut list, names::MULTI_DISPATCH, &queues);
        properties::append(&mut list, names::MULTI_QUEUE_OFFSET, &offsets);
        if list.len() > PROPERTIES_LEN_MAX {
            // The removal may have added a last separator.
            list.truncate(plain_len.min(PROPERTIES_LEN_MAX));
        }
        list
    }
}
