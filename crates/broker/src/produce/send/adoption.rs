//! Encodes the copy of a delayed message or dead letter that a retiring broker group hands over.

use raftmq_message::RecordView;
use raftmq_message::properties::{self, names};

use super::records::{EncodedSend, RecordBuffer, SendSettings};
use super::redirect::{Redirect, redirect_to_timer_topic};
use super::send_back::append_copy;
use crate::error::Error;
use crate::queue::copies::copied_parts;

/// These properties said how long the message had to wait on the other broker group.
const OUTDATED_PROPERTIES: [&str; 5] = [
    names::DELAY,
    names::TIMER_OUT_MS,
    names::TIMER_DELAY_SEC,
    names::TIMER_DELAY_MS,
    names::TIMER_DELIVER_MS,
];

/// Appends a copy of a record of another broker group. With `due_ms`, the record is a delayed message of either kind, and
/// its copy is a timer message. Otherwise the copy has the topic of the record.
pub(super) fn encode_adopted(
    settings: &SendSettings,
    record: &RecordView<'_>,
    due_ms: Option<i64>,
    out: &mut RecordBuffer,
) -> Result<EncodedSend, Error> {
    let redirect = match due_ms {
        None => Redirect {
            topic: record.topic().to_owned().into(),
            queue_id: 0,
            properties: record.properties().to_owned(),
        },
        Some(due_ms) => {
            let now_ms = settings.clock.now_ms();
            let mut list = properties::remove_all(record.properties(), &OUTDATED_PROPERTIES);
            properties::append(&mut list, names::TIMER_DELIVER_MS, &due_ms.to_string());
            // The delivery chooses another queue if the topic has fewer queues here.
            let queue_id = record.property(names::REAL_QID).and_then(|id| id.parse().ok()).unwrap_or(0);
            redirect_to_timer_topic(&list, due_ms.max(now_ms), record.real_topic(), queue_id, now_ms)
        }
    };
    append_copy(settings, &redirect, copied_parts(record, settings.store_host), out)
}
