//! Keeps the start of a base group in a topic that a lane has begun before it.

use raftmq_raft::Purpose;

use super::parts::DeployTaskParts;
use super::release::Takers;
use crate::clients::Connection;
use crate::consume::owed::is_bound;
use crate::consume::resets::Chooser;
use crate::error::Error;
use crate::leader::{Entry, Leadership};
use crate::limits::AWAITED_READERS_MAX;
use crate::state::{
    AwaitedReader, AwaitedReaders, BaseTopic, BypassCommand, Bypasses, LaneSet, Named, NamedCommand,
    ReaderKey,
};

/// Awaits a base group that has no offsets in a topic which its lane reads. The lane skips the base group's share, so the base
/// group is owed it from the lane's start, even if its consumers are stopped or have never connected to this broker group.
pub(super) async fn await_base_group<C: Connection>(
    parts: &DeployTaskParts<'_, C>,
    leadership: &mut Leadership,
    lane_set: &LaneSet,
    lane: &str,
    topic: &str,
) -> Result<(), Error> {
    let state = parts.replica.state();
    let reader = ReaderKey { group: &lane_set.base, topic, broadcaster: None };
    let Some(since) = lane_set.start_of(lane) else { return Ok(()) };
    // The report of another broker group can have entered the base group with a later position.
    let is_missing = || {
        state.groups.has(reader.group)
            && !state.offsets.has_begun(reader.group, topic)
            && !is_bound(parts.replica, reader.group, topic)
            && state.awaited_readers.since(reader).is_none_or(|known| known > since)
    };
    let has_room = parts.replica.group().feature_level() >= AwaitedReader::FEATURE_LEVEL
        && state.awaited_readers.count() < AWAITED_READERS_MAX;
    if !has_room || !is_missing() {
        return Ok(());
    }
    // Deletions take this lock too.
    let lock = leadership.lock_commits().await;
    if is_missing() {
        let arrived_ms = Some(parts.replica.group().clock().now_ms());
        let command = NamedCommand::Put(AwaitedReader { name: reader.name(), since, arrived_ms });
        lock.write(Entry::command::<AwaitedReaders>(Purpose::Consumption, &command)?).in_time().await?;
    }
    Ok(())
}

/// Ends a guessed start once the base group reads the topic. If it starts at the first message, it is rewound before that, except in
/// the queues whose start a reset has chosen. A version that only subscribes decides nothing: after its rollback, a canary would get
/// the rewound messages. A consumer that asks for its offsets has been rewound by then.
pub(super) async fn review_guessed_start<C: Connection>(
    parts: &DeployTaskParts<'_, C>,
    leadership: &Leadership,
    pair: &BaseTopic,
) -> Result<(), Error> {
    let BaseTopic { group, topic } = pair;
    let is_read = parts.reads(group, topic) && Takers::of(parts, group).filters_of(topic).next().is_some();
    let Some(topic) = parts.replica.state().topics.get(topic).filter(|_| is_read) else { return Ok(()) };
    if parts.clients.starts_at_first_message(group, &topic.name) {
        Box::pin(parts.resets.rewind_guessed_start(group, &topic, None, 0, Chooser::Member)).await?;
    }
    let command = BypassCommand::ConfirmStart(pair.clone());
    leadership.write(Entry::command::<Bypasses>(Purpose::Consumption, &command)?).in_time().await.map(|_| ())
}
