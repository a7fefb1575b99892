//! Opens and removes [fences](crate::state::Fence).

use std::sync::Arc;

use raftmq_raft::Purpose;

use crate::error::Error;
use crate::leader::{Entry, Leadership};
use crate::state::{Fence, Fences, Heir, Named, NamedCommand, OffsetCommit, State};

/// Gives a base group the messages behind its fences in the queues that it is about to replay, because a replay repeats all the
/// messages that it announces.
pub(super) async fn open_fences(
    state: &State,
    leadership: &Leadership,
    resets: &[OffsetCommit],
) -> Result<(), Error> {
    for of_topic in resets.chunk_by(|one, next| one.topic == next.topic) {
        let fences = state.fences.in_topic(&of_topic[0].group, &of_topic[0].topic);
        for mut fence in fences.iter().cloned().collect::<Vec<_>>() {
            let Heir::Nobody { replayed_queues } = &mut fence.heir else { continue };
            replayed_queues.extend(of_topic.iter().map(|reset| reset.queue_id));
            write(leadership, &NamedCommand::Put(fence)).await?;
        }
    }
    Ok(())
}

pub(crate) async fn remove_fences(leadership: &Leadership, fences: Vec<Arc<Fence>>) -> Result<(), Error> {
    for fence in fences {
        write(leadership, &NamedCommand::Delete { name: fence.name().to_owned() }).await?;
    }
    Ok(())
}

async fn write(leadership: &Leadership, command: &NamedCommand<Fence>) -> Result<(), Error> {
    leadership.write(Entry::command::<Fences>(Purpose::FreeingSpace, command)?).in_time().await.map(|_| ())
}
