//! Lets a consumer group whose offsets are deleted start like a new one.

use crate::consume::broadcasters::write_in_parts;
use crate::error::Error;
use crate::leader::Leadership;
use crate::state::{AwaitedReader, NamedCommand, State};

/// Forgets the group's reasons for an earlier start in one topic, or in all. It has to precede the deletion of the offsets.
pub(crate) async fn forget_starts(
    state: &State,
    leadership: &Leadership,
    group: &str,
    only: Option<&str>,
) -> Result<(), Error> {
    let is_selected = |topic: &str| only.is_none_or(|only| only == topic);
    let mut awaited = state.awaited_readers.of_group(group);
    awaited.retain(|known| known.key().broadcaster.is_none() && is_selected(known.key().topic));
    let deletions = &state.removals.recent;
    for commit in state.offsets.of_group(group).iter().filter(|commit| is_selected(&commit.topic)) {
        deletions.forget_start(group, &commit.topic);
    }
    awaited.iter().for_each(|known| deletions.forget_start(group, known.key().topic));
    let removals = awaited.iter().map(|known| NamedCommand::Delete { name: known.name.clone() });
    write_in_parts::<AwaitedReader>(leadership, removals.collect()).await
}
