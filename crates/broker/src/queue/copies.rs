//! Defines what a copy of a message keeps.

use std::net::SocketAddr;

use raftmq_message::properties::{self, names};
use raftmq_message::record::sys_flag;
use raftmq_message::{RecordParts, RecordView};

/// These properties would make a message wait again, or enter light queues that have had it.
const SPENT_PROPERTIES: [&str; 7] = [
    names::MULTI_DISPATCH,
    names::DELAY,
    names::TRAN_MSG,
    names::TIMER_DELAY_SEC,
    names::TIMER_DELAY_MS,
    names::TIMER_DELIVER_MS,
    names::TIMER_DEL_UNIQKEY,
];

/// Returns the fields that every copy within a broker keeps: a delivery, a commit, a retry or a dead letter. The
/// caller adds the destination and the properties. The system flag stays, so a delivered or committed message
/// enters the children that its producer has named.
pub(crate) fn copied_parts<'a>(original: &RecordView<'a>, store_host: SocketAddr) -> RecordParts<'a> {
    RecordParts {
        topic: original.topic(),
        queue_id: original.queue_id(),
        flag: original.flag(),
        sys_flag: original.sys_flag(),
        born_timestamp_ms: original.born_timestamp_ms(),
        born_host: original.born_host(),
        store_host,
        reconsume_times: original.reconsume_times(),
        prepared_transaction_offset: 0,
        body: original.body(),
        properties: &[],
    }
}

/// Returns the properties that a stored message keeps when a tool sends it again. Such a copy is stored at once,
/// and enters the lite topic of the original but no light queue.
pub fn resent_properties(list: &str, system_flag: i32) -> impl Iterator<Item = (&str, &str)> {
    // The name of a lite topic had no effect if the topic became a parent only later.
    let was_in_lite_topic = system_flag & sys_flag::IN_LITE_TOPIC != 0;
    properties::iter(list)
        .filter(|(name, _)| !SPENT_PROPERTIES.contains(name))
        .filter(move |(name, _)| was_in_lite_topic || *name != names::LITE_TOPIC)
}
