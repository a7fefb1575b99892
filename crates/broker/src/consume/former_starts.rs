//! Lets a consumer group whose offsets are deleted start like a new one.

use crate::consume::broadcasters::write_in_parts;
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
    let is_selected = |topic: &str| only.is_none_or(|only| only == topic);
    let mut awaited = state.awaited_readers.topics_of(group);
    awaited.retain(|topic| is_selected(topic));
    let deletions = &state.removals.recent;
    for commit in state.offsets.of_group(group).iter().filter(|commit| is_selected(&commit.topic)) {
        deletions.forget_start(group, &commit.topic);
    }
    awaited.iter().for_each(|topic| deletions.forget_start(group, topic));
    let names = awaited.iter().map(|topic| ReaderKey { group, topic, broadcaster: None }.name());
    let removals = names.map(|name| NamedCommand::Delete { name });
    write_in_parts::<AwaitedReader>(leadership, removals.collect()).await
}
