//! The backlogs for which messages are kept. Some of them have no offset yet.

use std::collections::BTreeMap;

use raftmq_archive::optional;
use raftmq_message::topic::group_of_dlq_topic;

use super::backlog::{Backlog, for_each_topic};
use crate::queue::reader::QueueReader;
use crate::queue::starts::{Newcomer, owed_since};
use crate::replica::Replica;
use crate::state::ReaderKey;

/// Calls `visit` with each existing or awaited consumer group, a topic, and its backlogs there. Dead letters that nobody reads wait
/// for an operator, and count as a backlog of their own consumer group. May block on the disk.
pub(crate) fn for_each_claim(replica: &Replica, mut visit: impl FnMut(&str, &str, Vec<Backlog>)) {
    let state = replica.state();
    let topics = state.topics.all();
    let mut unread_dead_letters: BTreeMap<&str, &str> = topics
        .iter()
        .filter_map(|topic| Some((topic.name.as_str(), group_of_dlq_topic(&topic.name)?)))
        .collect();
    for_each_topic(replica, |group, topic, backlogs| {
        if state.groups.has(group) {
            unread_dead_letters.remove(topic);
            visit(group, topic, backlogs);
        }
    });
    for (topic, group) in unread_dead_letters.into_iter().filter(|(_, group)| state.groups.has(group)) {
        visit(group, topic, vec![Backlog::new(replica, group, topic, 0, None)]);
    }
    for awaited in state.awaited_readers.all() {
        let ReaderKey { group, topic, broadcaster: None } = awaited.key() else { continue };
        let since =
            owed_since(replica, Newcomer { group, topic, subscribed_ms: None }).unwrap_or(awaited.since);
        let backlog = |queue_id: u32| {
            let start = optional(|| QueueReader::new(replica, topic, queue_id).offset_from(since));
            Backlog::new(replica, group, topic, queue_id, start.ok())
        };
        if let Some(settings) = state.topics.get(topic).filter(|_| !state.offsets.has_begun(group, topic)) {
            visit(group, topic, (0..settings.read_queues).map(backlog).collect());
        }
    }
}
