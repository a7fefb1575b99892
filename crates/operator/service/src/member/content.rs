//! Describes the pending messages of one page by their tags, keys and bodies.

use raftmq_api::text::shortened;
use raftmq_api::{Body, Content, GetMessage};
use raftmq_broker::queue::reader::record_at;
use raftmq_broker::queue::retry_queues::is_retry_queue;
use raftmq_message::RecordView;
use raftmq_message::properties::{names, split_keys};

use super::local::LocalMember;
use super::messages::{LISTED_BODY_BYTES_MAX, PAGE_WORK_MAX};

const KEYS_MAX: usize = 8;
const TEXT_CHARS_MAX: usize = 128;

/// Reads the content of messages, and leaves the bodies out once the work of a page is done.
pub(super) struct ContentReader<'a> {
    member: &'a LocalMember,
    work: usize,
}

impl<'a> ContentReader<'a> {
    pub(super) fn new(member: &'a LocalMember) -> Self {
        Self { member, work: 0 }
    }

    pub(super) fn read(&mut self, physical_offset: u64) -> Option<Content> {
        let slice = record_at(self.member.broker().replica(), physical_offset)?;
        let record = RecordView::parse(&slice).ok()?;
        let target = record.real_topic();
        let origin = record.property(names::RETRY_TOPIC).filter(|_| is_retry_queue(target)).unwrap_or(target);
        let keys = record.property(names::KEYS).into_iter().flat_map(split_keys);
        let message = (self.work < PAGE_WORK_MAX).then(|| self.member.decompress(&slice, &mut self.work));
        Some(Content {
            topic: origin.to_owned(),
            tag: record.property(names::TAGS).map(|tag| shortened(tag, TEXT_CHARS_MAX)),
            keys: keys.take(KEYS_MAX).map(|key| shortened(key, TEXT_CHARS_MAX)).collect(),
            body: message.and_then(Result::ok).map(|message| Body::new(&message.body, LISTED_BODY_BYTES_MAX)),
            place: GetMessage {
                topic: record.topic().to_owned(),
                broker: self.member.name().to_owned(),
                queue: record.queue_id().unsigned_abs(),
                offset: record.queue_offset().unsigned_abs(),
            },
        })
    }
}
