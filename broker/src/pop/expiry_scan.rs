//! Finds the leases that have ended, and copies their messages. Both may block, so they run on another thread, on a copy of the table.

use std::collections::{BTreeMap, BTreeSet};

use bytes::BytesMut;
use raftmq_message::RecordView;
use raftmq_message::topic::{dlq_topic, pop_retry_topic, popped_topic};
use raftmq_store::StoreError;
use raftmq_world::Mutation;

use super::request::attempts_of;
use crate::queues::message_at;
use crate::replica::Replica;
use crate::send::{ExpiredLease, SendEncoder};
use crate::state::{LeaseTerms, PopQueue, QueueLeases, SubscriptionGroup};

/// One scan finds about this many messages at most.
const ENDED_PER_SCAN_MAX: usize = 16 * 1024;

/// A message that has to leave its queue.
#[derive(Clone)]
pub(super) struct Ended {
    pub(super) queue: PopQueue,
    pub(super) offset: u64,
    /// `None` if the queue is void, so that nothing is copied.
    pub(super) terms: Option<LeaseTerms>,
    /// True if the message becomes a dead letter, however many attempts it has left.
    pub(super) is_last: bool,
}

#[derive(Default)]
pub(super) struct Scan {
    pub(super) ended: Vec<Ended>,
    /// The topics with an orderly queue that can be delivered again.
    pub(super) unblocked: BTreeSet<String>,
    /// By group, the clients with whom leases end.
    pub(super) owners: BTreeMap<String, BTreeSet<u32>>,
    /// The time at which the next lease ends.
    pub(super) next_ms: Option<i64>,
}

fn retries_max(replica: &Replica, group: &str) -> i64 {
    let settings = replica.state().groups.get(group).unwrap_or_else(|| SubscriptionGroup::new(group).into());
    settings.retry_max_times.max(0).into()
}

impl Scan {
    pub(super) fn of(replica: &Replica, now_ms: i64) -> Self {
        let (mut scan, pops) = (Self::default(), &replica.state().pops);
        for (group, topic, queue_id, leases) in pops.queues().all() {
            let queue = PopQueue { group: group.to_owned(), topic: topic.to_owned(), queue_id };
            if pops.is_void(group, topic, queue_id) {
                scan.ended.push(Ended { queue, offset: 0, terms: None, is_last: false });
            } else {
                scan.add_queue(replica, queue, leases, now_ms);
            }
        }
        scan
    }

    fn add_queue(&mut self, replica: &Replica, queue: PopQueue, leases: &QueueLeases, now_ms: i64) {
        let (mut owners, mut have_all_ended, is_orderly) = (BTreeSet::new(), true, leases.is_orderly);
        let ended =
            |offset, terms| Ended { queue: queue.clone(), offset, terms: Some(terms), is_last: is_orderly };
        for lease in leases.leases() {
            let terms = lease.terms;
            if !terms.has_ended(now_ms) {
                have_all_ended = false;
                owners.extend(terms.owner.filter(|_| terms.ends_with_owner));
                self.next_ms = Some(self.next_ms.unwrap_or(i64::MAX).min(terms.visible_ms()));
            } else if !is_orderly && self.ended.len() < ENDED_PER_SCAN_MAX {
                self.ended.extend(lease.offsets().map(|offset| ended(offset, terms)));
            }
        }
        if let Some((offset, head)) = leases.messages_from(0).next().filter(|_| is_orderly && have_all_ended)
        {
            let is_deleted = replica
                .store()
                .queue(&queue.topic, queue.queue_id)
                .is_none_or(|stored| offset < stored.min_offset());
            if is_deleted || i64::from(head.deliveries) > retries_max(replica, &queue.group) {
                self.ended.push(ended(offset, head));
            } else {
                self.unblocked.insert(queue.topic.clone());
            }
        }
        if !owners.is_empty() {
            self.owners.entry(queue.group).or_default().append(&mut owners);
        }
    }
}

/// The record that replaces an ended message.
pub(super) struct MessageCopy {
    pub(super) topic: String,
    pub(super) record: BytesMut,
}

impl Ended {
    /// Returns the copy for the retry topic, or the dead letter after the last attempt; `None` if the message is not there any more.
    pub(super) fn copy(
        &self,
        replica: &Replica,
        encoder: &SendEncoder,
    ) -> Result<Option<MessageCopy>, StoreError> {
        let PopQueue { group, topic, queue_id } = &self.queue;
        let Some(terms) = self.terms.filter(|_| !Mutation::ExpireWithoutCopy.is_on()) else {
            return Ok(None);
        };
        let slice = message_at(replica.store(), topic, *queue_id, self.offset)?;
        let Some(record) = slice.as_ref().and_then(|slice| RecordView::parse(slice).ok()) else {
            tracing::warn!(
                event = "unconsumed-expired",
                group,
                topic,
                offset = self.offset,
                "a message expired while it was in flight"
            );
            return Ok(None);
        };
        let origin = popped_topic(group, topic);
        let attempts = attempts_of(&record, origin != topic, terms.deliveries);
        let is_last = self.is_last
            || (i64::from(attempts) > retries_max(replica, group) && !Mutation::RetryForever.is_on());
        let lease = ExpiredLease { group, topic: origin, attempts, popped_ms: terms.popped_ms };
        let copy = |topic: String, record| MessageCopy { topic, record };
        let retry = (!is_last).then(|| encoder.copy_for_retry(&lease, &record).ok()).flatten();
        let copied = match retry {
            Some(retry) => Ok(copy(pop_retry_topic(group, origin), retry)),
            None => encoder
                .copy_as_dead_letter(&lease, &record)
                .map(|dead_letter| copy(dlq_topic(group), dead_letter)),
        };
        let log = |error: &_| {
            tracing::error!(
                event = "unconsumed-expired",
                group,
                topic,
                offset = self.offset,
                "a message in flight is dropped: {error}"
            )
        };
        Ok(copied.inspect_err(log).ok())
    }
}
