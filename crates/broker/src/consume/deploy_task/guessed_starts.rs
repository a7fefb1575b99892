//! Lets a base group choose its own start in a topic that the deploy task has begun for it at the end, as a lane did.

use std::collections::BTreeSet;

use raftmq_raft::Purpose;

use super::parts::DeployTaskParts;
use super::release::Takers;
use crate::clients::Connection;
use crate::clients::readers::Protocol;
use crate::error::Error;
use crate::leader::{Entry, Leadership};
use crate::state::{BaseTopic, BypassCommand, Bypasses};

/// Ends a guessed start once the base group reads the topic. If it starts at the first message, it is rewound before that, except in
/// the queues whose start a reset has chosen.
pub(super) async fn review_guessed_start<C: Connection>(
    parts: &DeployTaskParts<'_, C>,
    leadership: &Leadership,
    pair: &BaseTopic,
    chosen_queues: &BTreeSet<u32>,
) -> Result<(), Error> {
    let BaseTopic { group, topic } = pair;
    let is_subscribed = Takers::of(parts, group).filters_of(topic).next().is_some();
    let Some(topic) = parts.replica.state().topics.get(topic).filter(|_| is_subscribed) else {
        return Ok(());
    };
    let reads = |protocol| parts.offsets.readers.reads(protocol, group, &topic.name);
    if parts.clients.starts_at_first_message(group, &topic.name) {
        for queue_id in (0..topic.read_queues).filter(|queue_id| !chosen_queues.contains(queue_id)) {
            Box::pin(parts.resets.rewind_to_first(group, &topic, queue_id)).await?;
        }
    } else if !reads(Protocol::Pull) && !reads(Protocol::Pop) {
        return Ok(());
    }
    let command = BypassCommand::ConfirmStart(pair.clone());
    leadership.write(Entry::command::<Bypasses>(Purpose::Consumption, &command)?).in_time().await.map(|_| ())
}
