//! The starts that a consumer group is owed without having offsets. They are copied and deleted together with its offsets.

use std::collections::BTreeSet;

use raftmq_raft::Purpose;

use crate::consume::broadcasters::write_in_parts_for;
use crate::error::Error;
use crate::leader::Leadership;
use crate::state::{AwaitedReader, NamedCommand, ReaderKey, State};

/// Returns the topics in which a consumer group is awaited, and those that it was reading at their deletion.
pub(crate) fn topics_with_start(state: &State, group: &str) -> BTreeSet<String> {
    state
        .awaited_readers
        .topics_of(group)
        .into_iter()
        .chain(state.removals.recent.topics_owed_to(group))
        .collect()
}

/// Lets a consumer group start like a new one, in one topic or in all. It has to precede the deletion of the offsets.
pub(crate) async fn forget_starts(
    state: &State,
    leadership: &Leadership,
    group: &str,
    only: Option<&str>,
) -> Result<(), Error> {
    let topics: BTreeSet<String> = match only {
        Some(topic) => [topic.to_owned()].into(),
        // Only its offsets name the group's light queues.
        None => state
            .offsets
            .of_group(group)
            .into_iter()
            .map(|commit| commit.topic)
            .chain(topics_with_start(state, group))
            .collect(),
    };
    topics.iter().for_each(|topic| state.removals.recent.forget_start(group, topic));
    let awaited = topics
        .iter()
        .filter_map(|topic| state.awaited_readers.find(ReaderKey { group, topic, broadcaster: None }));
    let removals = awaited.map(|known| NamedCommand::Delete { name: known.name.clone() }).collect();
    write_in_parts_for::<AwaitedReader>(Purpose::FreeingSpace, leadership, removals).await
}
