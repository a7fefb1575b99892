//! Lets a consumer group whose offsets are deleted start like a new one.

use std::collections::BTreeSet;

use raftmq_raft::Purpose;

use crate::consume::broadcasters::write_in_parts_for;
use crate::error::Error;
use crate::leader::Leadership;
use crate::state::{AwaitedReader, NamedCommand, ReaderKey, State};

/// Forgets the group's reasons for an earlier start in one topic, or in all. It has to precede the deletion of the offsets.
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
            .chain(state.awaited_readers.topics_of(group))
            .chain(state.removals.recent.topics_owed_to(group))
            .collect(),
    };
    topics.iter().for_each(|topic| state.removals.recent.forget_start(group, topic));
    let awaited = topics
        .iter()
        .filter_map(|topic| state.awaited_readers.find(ReaderKey { group, topic, broadcaster: None }));
    let removals = awaited.map(|known| NamedCommand::Delete { name: known.name.clone() }).collect();
    write_in_parts_for::<AwaitedReader>(Purpose::FreeingSpace, leadership, removals).await
}
