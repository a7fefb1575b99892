//! Copies messages into the retry queues of a consumer group, without using up an attempt.

use std::sync::Arc;

use raftmq_message::RecordView;
use raftmq_message::topic::{SCHEDULE_TOPIC, dlq_topic};
use raftmq_raft::{Change, Purpose};

use super::retries::{Copies, Retries};
use crate::error::Error;
use crate::leader::{Entry, Leadership, MessageEntry};
use crate::produce::send::FailedDelivery;
use crate::queue::reader::QueueReader;
use crate::queue::retry_names::{is_retry_queue_of, popped_topic};
use crate::replica::Replica;
use crate::state::{Claims, LaneSet, PopQueue, State};

/// One entry deals with at most this many messages.
pub(crate) const MESSAGES_PER_ENTRY_MAX: usize = 1024;

/// The decision about one message.
pub(crate) enum Choice {
    /// The message stays owed where it is.
    Keep,
    /// The message has expired, or is owed to nobody.
    Drop,
    /// The message is copied into the retry queue with this name.
    Copy(String),
}

/// The result of looking at the first messages of a list.
#[derive(Default)]
pub(crate) struct Redelivery {
    copies: Copies,
    /// The offsets of the messages that are copied or dropped, or that have expired.
    pub(crate) done: Vec<u64>,
}

/// Returns the topic in which the consumer group of a queue has first met one of its messages.
pub(crate) fn origin_of<'a>(queue: &'a PopQueue, record: &RecordView<'a>) -> &'a str {
    match popped_topic(&queue.group, &queue.topic) {
        name if is_retry_queue_of(&queue.group, name) => record.failed_in().unwrap_or(name),
        name => name,
    }
}

/// Returns true if a deferred message may go to another member of a lane set than `first`, which should get it. A retry stays with
/// a running member that has failed it.
pub(crate) fn may_go_to_relative(
    lane_set: &LaneSet,
    first: &str,
    queue: &PopQueue,
    record: &RecordView<'_>,
) -> bool {
    let has_failed =
        queue.group == first && is_retry_queue_of(first, &queue.topic) && record.reconsume_times() > 0;
    !has_failed && lane_set.may_pass_on(first, record)
}

impl Redelivery {
    /// Encodes copies for the consumer group `recipient`, as many as fit an entry. `choose` is not asked about the messages that
    /// an isolated lane keeps from the recipient. This may wait for the archive, so the caller must hold no lock.
    pub(crate) async fn prepare(
        retries: &Arc<Retries>,
        queue: &PopQueue,
        offsets: Vec<u64>,
        recipient: &str,
        choose: impl Fn(&Retries, &Replica, &RecordView<'_>) -> Choice + Clone + Send + 'static,
    ) -> Result<Self, Error> {
        let queue = queue.clone();
        let recipient = recipient.to_owned();
        let encode = move |retries: &Retries| {
            let replica = &*retries.replica;
            let reader = QueueReader::new(replica, &queue.topic, queue.queue_id);
            let count =
                retries.read_max(&queue, offsets.first().copied().unwrap_or(0), MESSAGES_PER_ENTRY_MAX);
            let guard = IsolationGuard::new(replica.state(), &queue, &recipient);
            let choose = |record: &RecordView<'_>| {
                guard.choice(record).unwrap_or_else(|| choose(retries, replica, record))
            };
            let mut result = Self::default();
            for offset in offsets.into_iter().take(count) {
                let slice = reader.message_at(offset)?;
                let record = slice.as_ref().and_then(|slice| RecordView::parse(slice).ok());
                let choice = record.as_ref().map_or(Choice::Drop, choose);
                let is_done = !matches!(choice, Choice::Keep);
                if let (Choice::Copy(target), Some(record)) = (choice, &record)
                    && let Some(copy) =
                        retries.encoder.copy_failed(&history(&queue, &recipient, record), target, record)
                {
                    let bytes = result.copies.bytes() + copy.record.len() + 10 * result.done.len();
                    if result.copies.entry.count > 0 && bytes > retries.entry_bytes {
                        break;
                    }
                    result.copies.push(copy);
                }
                result.done.extend(is_done.then_some(offset));
                result.copies.end = offset + 1;
            }
            Ok(result)
        };
        retries.read(encode).await
    }

    /// Returns the offset after the last message that was looked at.
    pub(crate) fn end(&self) -> u64 {
        self.copies.end
    }

    /// Creates the retry queues of the copies. The caller holds the lock of the copies.
    pub(crate) async fn open_queues(&self, retries: &Retries, recipient: &str) -> Result<(), Error> {
        retries.open_queues(recipient, &self.copies).await
    }

    /// Stores the copies in one entry with the change that ends their originals, if they end (*Invariant 12*).
    pub(crate) async fn write(
        self,
        lock: &Leadership,
        replica: &Replica,
        change: Option<Change>,
    ) -> Result<(), Error> {
        let entry = match (self.copies.entry.count, change) {
            (0, None) => return Ok(()),
            (0, Some(change)) => Entry::Change(Purpose::Consumption, change),
            (_, change) => Entry::Messages(MessageEntry { change, ..self.copies.entry }),
        };
        lock.write(entry).await.stored()?;
        replica.wait_until_visible().await;
        Ok(())
    }
}

/// Returns true if a queue has the retries or dead letters of its consumer group.
fn holds_copies(PopQueue { group, topic, .. }: &PopQueue) -> bool {
    is_retry_queue_of(group, topic) || topic == SCHEDULE_TOPIC || *topic == dlq_topic(group)
}

/// Keeps the messages of isolated lanes in one queue from one recipient.
enum IsolationGuard<'a> {
    /// The queue is that of a wholly isolated lane, and the recipient is one of its relatives.
    All {
        has_ended: bool,
    },
    Claimed {
        claims: Claims,
        holder: &'a str,
        recipient: &'a str,
    },
}

impl<'a> IsolationGuard<'a> {
    fn new(state: &State, queue: &'a PopQueue, recipient: &'a str) -> Self {
        let holder = &queue.group;
        let is_relative = state.groups.base_of(holder) == state.groups.base_of(recipient);
        if is_relative && holder != recipient && state.is_wholly_isolated(holder) {
            return Self::All {
                has_ended: state.groups.get(holder).is_some_and(|lane| lane.is_ended_lane()),
            };
        }
        // The originals of these retries were not claimed, although the retries may be newer than an isolation.
        let is_exempt = is_relative && holds_copies(queue) && state.isolation_of(holder).is_none();
        let claims = if is_exempt { Claims::NONE } else { Claims::of(state, recipient) };
        Self::Claimed { claims, holder, recipient }
    }

    /// Returns the decision about a message that the recipient must not get.
    fn choice(&self, record: &RecordView<'_>) -> Option<Choice> {
        let is_kept = match self {
            Self::All { has_ended } => !has_ended,
            Self::Claimed { claims, holder, recipient } => {
                let claim = claims.on(record, &mut 0).filter(|claim| claim.owner() != Some(recipient))?;
                claim.owner() == Some(holder)
            }
        };
        Some(if is_kept { Choice::Keep } else { Choice::Drop })
    }
}

/// Returns the attempts that the copy of a message states. Only a retry or a dead letter has used up any.
fn history<'a>(queue: &PopQueue, recipient: &'a str, record: &RecordView<'_>) -> FailedDelivery<'a> {
    let of_retry = FailedDelivery::of_retry(recipient, record);
    match holds_copies(queue) {
        true => FailedDelivery { is_unseen: queue.group != recipient, ..of_retry },
        false => FailedDelivery { attempts: 0, interruptions: 0, is_unseen: true, ..of_retry },
    }
}
