//! The messages that groups are owed in light queues. Neither such a queue nor a device's group has an entry
//! in a table, so only offsets name them. Every function may block on the disk.

use std::collections::{BTreeMap, BTreeSet};

use raftmq_message::RecordView;
use raftmq_message::child::LIGHT_QUEUE_PREFIX;
use raftmq_store::StoreError;

use super::children::{ChildBacklog, LiteLag};
use crate::queue::light_queues::{has_device_name, is_in_light_queue, light_queue, light_queues_of};
use crate::replica::Replica;

/// Returns `None` if there is no light queue of this name.
pub fn light_backlog<'a>(
    replica: &'a Replica,
    group: &str,
    name: &str,
) -> Option<Result<ChildBacklog<'a>, StoreError>> {
    let child = light_queue(replica.store(), name)?;
    Some(
        ChildBacklog::of_queue(replica, group, name, 0, child)
            .and_then(|backlog| backlog.without_passed(group)),
    )
}

/// Returns a group's backlog in each light queue in which it has an offset.
pub fn light_backlogs<'a>(
    replica: &'a Replica,
    group: &'a str,
) -> impl Iterator<Item = Result<ChildBacklog<'a>, StoreError>> {
    let commits = replica.state().offsets.of_group(group);
    commits.into_iter().filter_map(move |commit| light_backlog(replica, group, &commit.topic))
}

/// Returns the first `max` consumer groups, by name, that have an offset in one of a message's light queues.
pub fn light_readers(replica: &Replica, message: &RecordView<'_>, max: usize) -> BTreeSet<String> {
    let mut queues = light_queues_of(message);
    queues.retain(|name| is_in_light_queue(replica, message, name));
    let mut readers = BTreeSet::new();
    if !queues.is_empty() {
        replica.state().offsets.for_each_topic(|group, topic, _| {
            if queues.contains(topic) && readers.insert(group.to_owned()) && readers.len() > max {
                readers.pop_last();
            }
        });
    }
    readers
}

/// Returns the lag of each group in all its light queues, named as in [`for_each_light_backlog`].
pub(crate) fn light_lags(replica: &Replica) -> Result<BTreeMap<String, LiteLag>, StoreError> {
    let mut lags = BTreeMap::<String, LiteLag>::new();
    for_each_light_backlog(replica, |group, backlog| lags.entry(group.to_owned()).or_default().add(backlog))?;
    Ok(lags)
}

/// Calls `visit` with each group and backlog, until it fails. All groups of devices get the name `%LMQ%`, as
/// there may be a million. For the same reason no message is read, so a backlog includes those that would be passed over.
pub(crate) fn for_each_light_backlog(
    replica: &Replica,
    mut visit: impl FnMut(&str, &ChildBacklog<'_>) -> Result<(), StoreError>,
) -> Result<(), StoreError> {
    let mut outcome = Ok(());
    replica.state().offsets.for_each_topic(|group, topic, _| {
        let is_device = has_device_name(group);
        if outcome.is_ok()
            && let Some(child) = light_queue(replica.store(), topic)
            && (is_device || replica.state().groups.has(group))
        {
            let name = if is_device { LIGHT_QUEUE_PREFIX } else { group };
            outcome = ChildBacklog::of_queue(replica, group, topic, 0, child)
                .and_then(|backlog| visit(name, &backlog));
        }
    });
    outcome
}
