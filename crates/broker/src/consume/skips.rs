//! Describes the jumps of a consumer group for the table of [`Skips`].

use raftmq_raft::Change;

use crate::error::Error;
use crate::replica::Replica;
use crate::state::{Jump, PopQueue, ReadingStep, SkipCause, SkipCommand, Skips, Span};

/// One entry has this many spans for scattered messages.
pub(crate) const SPANS_MAX: usize = 1024;

/// Returns `None` while the table records nothing.
pub(crate) fn step_command(
    replica: &Replica,
    group: &str,
    topic: &str,
    step: ReadingStep,
) -> Option<SkipCommand> {
    let time_ms = Some(replica.group().clock().now_ms());
    replica.state().offsets.skips.has_begun().then(|| SkipCommand::Add {
        group: group.to_owned(),
        topic: topic.to_owned(),
        time_ms,
        step,
    })
}

/// Adds the record of some jumps to the change that makes them.
pub(crate) fn with_jumps(
    change: Change,
    replica: &Replica,
    group: &str,
    topic: &str,
    mut spans: Vec<Span>,
) -> Result<Change, Error> {
    spans.retain(|span| !span.offsets.is_empty());
    let step = (!spans.is_empty()).then_some(ReadingStep::Jumps(spans));
    match step.and_then(|step| step_command(replica, group, topic, step)) {
        Some(command) => Ok(change.with_command::<Skips>(&command)?),
        None => Ok(change),
    }
}

/// Returns the spans of ascending offsets. If there are more than `spans_max`, the last one covers the rest.
pub(crate) fn spans_of(
    queue_id: u32,
    offsets: impl Iterator<Item = u64>,
    cause: SkipCause,
    spans_max: usize,
) -> Vec<Span> {
    let mut spans: Vec<Span> = Vec::new();
    for offset in offsets {
        let is_full = spans.len() >= spans_max;
        match spans.last_mut() {
            Some(last) if last.offsets.end == offset => last.offsets.end += 1,
            Some(last) if is_full => (last.offsets.end, last.jump) = (offset + 1, Jump::Unclear),
            _ => spans.push(Span { queue_id, offsets: offset..offset + 1, jump: Jump::Skip(cause) }),
        }
    }
    spans
}

/// Returns the jumps of a reset from `cursor` to `target`. It ends all leases, so their messages count as skipped until they
/// are read again.
pub(crate) fn spans_of_reset(
    replica: &Replica,
    queue: &PopQueue,
    cursor: u64,
    target: u64,
    spans_max: usize,
) -> Vec<Span> {
    let queue_id = queue.queue_id;
    let leases = replica.state().pops.get(&queue.group, &queue.topic, queue_id);
    let leased = leases.iter().flat_map(|leases| leases.messages_from(0)).map(|(offset, _)| offset);
    let mut spans = spans_of(queue_id, leased, SkipCause::Reset, spans_max);
    spans.push(match cursor <= target {
        true => Span { queue_id, offsets: cursor..target, jump: Jump::Skip(SkipCause::Reset) },
        false => Span { queue_id, offsets: target..cursor, jump: Jump::Rewind },
    });
    spans
}
