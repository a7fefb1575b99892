//! Opens and removes [fences](crate::state::Fence).

use std::collections::BTreeSet;
use std::sync::Arc;

use raftmq_raft::Purpose;

use crate::error::Error;
use crate::leader::{Entry, Leadership};
use crate::state::{Fence, Fences, Heir, Named, NamedCommand, OffsetCommit, State, Topic};

/// Gives a base group the messages behind its fences in the queues that it is about to replay, because a replay repeats all the
/// messages that it announces.
pub(super) async fn open_fences(
    state: &State,
    leadership: &Leadership,
    resets: &[OffsetCommit],
) -> Result<(), Error> {
    for of_topic in resets.chunk_by(|one, next| one.topic == next.topic) {
        let fences = state.fences.in_topic(&of_topic[0].group, &of_topic[0].topic);
        let queue_ids = of_topic.iter().map(|reset| reset.queue_id).collect();
        for fence in fences.iter().collect::<Vec<_>>() {
            open(leadership, fence, &queue_ids).await?;
        }
    }
    Ok(())
}

/// Prepares the deletion of a base group's offsets in a topic. What its lanes have handed back is deleted with them, so a later
/// start at the first message has to find that in the topic.
pub(super) async fn open_fences_with_leftovers(
    state: &State,
    leadership: &Leadership,
    base: &str,
    topic: &Topic,
) -> Result<(), Error> {
    let fences = state.fences.in_topic(base, &topic.name);
    let has_leftovers = |fence: &&Fence| matches!(fence.heir, Heir::Nobody { has_leftovers: true, .. });
    for fence in fences.iter().filter(has_leftovers).collect::<Vec<_>>() {
        open(leadership, fence, &(0..topic.read_queues).collect()).await?;
    }
    Ok(())
}

async fn open(leadership: &Leadership, fence: &Fence, queue_ids: &BTreeSet<u32>) -> Result<(), Error> {
    let mut fence = fence.clone();
    let Heir::Nobody { replayed_queues, .. } = &mut fence.heir else { return Ok(()) };
    replayed_queues.extend(queue_ids);
    write(leadership, &NamedCommand::Put(fence)).await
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
