//! Finds the leases that have ended, and copies their messages. Both may block, so they run on another thread, on a copy of the table.

use std::collections::{BTreeMap, BTreeSet};

use raftmq_message::RecordView;
use raftmq_message::topic::dlq_topic;
use raftmq_raft::GroupTime;
use raftmq_store::StoreError;
use raftmq_world::Mutation;

use super::confirmations::Confirmations;
use super::request::FREE_INTERRUPTIONS_MAX;
use crate::consume::owed::Retries;
use crate::produce::send::{FailedDelivery, MessageCopy};
use crate::queue::reader::QueueReader;
use crate::queue::retry_queues::{GroupTopic, popped_topic};
use crate::replica::Replica;
use crate::state::{LeaseTerms, PopQueue, QueueLeases, SubscriptionGroup};

/// One scan finds about this many messages at most.
const ENDED_PER_SCAN_MAX: usize = 16 * 1024;
/// Beyond that, each queue adds about this many, so that copies which keep failing hold up no other queue.
const ENDED_PER_QUEUE_MIN: usize = 16;
/// The proof of an answer is stored once its lease is this old. Most leases end before.
const STORED_PROOF_AGE_MS: i64 = 200;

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
    /// The orderly queues that can be delivered again.
    pub(super) unblocked: Vec<PopQueue>,
    /// By group, the clients with whom leases end, each with the number of its messages.
    pub(super) owners: BTreeMap<String, BTreeMap<u32, usize>>,
    /// The groups with a lease whose answer has arrived, and that does not say so yet.
    pub(super) proven: BTreeSet<String>,
    /// The time at which the next lease ends.
    pub(super) next_ms: Option<i64>,
}

fn retries_max(replica: &Replica, group: &str) -> i64 {
    let settings = replica.state().groups.get(group).unwrap_or_else(|| SubscriptionGroup::new(group).into());
    settings.retry_max_times.max(0).into()
}

impl Scan {
    pub(super) fn of(replica: &Replica, confirmations: &Confirmations, time: &GroupTime) -> Self {
        let mut scan = Self::default();
        let pops = &replica.state().pops;
        for (group, topic, queue_id, leases) in pops.queues().all() {
            let queue = PopQueue { group: group.to_owned(), topic: topic.to_owned(), queue_id };
            if pops.is_void(group, topic, queue_id) {
                scan.ended.push(Ended { queue, offset: 0, terms: None, is_last: false });
            } else {
                scan.add_queue(replica, confirmations, queue, leases, time);
            }
        }
        scan
    }

    fn add_queue(
        &mut self,
        replica: &Replica,
        confirmations: &Confirmations,
        queue: PopQueue,
        leases: &QueueLeases,
        time: &GroupTime,
    ) {
        let now_ms = time.now_ms();
        let owners = self.owners.entry(queue.group.clone()).or_default();
        let is_orderly = leases.is_orderly;
        let mut have_all_ended = true;
        let mut has_proof = false;
        let ended_max = ENDED_PER_SCAN_MAX.max(self.ended.len() + ENDED_PER_QUEUE_MIN);
        let ended =
            |offset, terms| Ended { queue: queue.clone(), offset, terms: Some(terms), is_last: is_orderly };
        for lease in leases.leases() {
            let terms = lease.terms;
            has_proof = has_proof
                || now_ms - terms.popped_ms >= STORED_PROOF_AGE_MS
                    && confirmations.has_new_proof(&queue.group, &terms);
            let counted_ms = time.counted_from_ms(terms.since_ms);
            if !terms.has_ended(counted_ms) {
                have_all_ended = false;
                if let Some(owner) = terms.owner.filter(|_| terms.ends_with_owner) {
                    *owners.entry(owner).or_default() += lease.count();
                }
                let end_ms = now_ms.saturating_add(terms.visible_ms().saturating_sub(counted_ms));
                self.next_ms = Some(self.next_ms.unwrap_or(i64::MAX).min(end_ms));
            } else if !is_orderly && self.ended.len() < ended_max {
                self.ended.extend(lease.offsets().map(|offset| ended(offset, terms)));
            }
        }
        if let Some((offset, head)) = leases.messages_from(0).next().filter(|_| is_orderly && have_all_ended)
        {
            let is_deleted = QueueReader::new(replica, &queue.topic, queue.queue_id).has_lost(offset);
            let is_exhausted = i64::from(head.deliveries) > retries_max(replica, &queue.group);
            if is_deleted || is_exhausted && !confirmations.may_pardon(&queue, offset, head) {
                self.ended.push(ended(offset, head));
            } else {
                self.unblocked.push(queue.clone());
            }
        }
        self.proven.extend(has_proof.then_some(queue.group));
    }
}

impl Ended {
    /// Returns the copy for the retry topic, or the dead letter after the last attempt; `None` if the message is not there any more.
    pub(super) fn copy(
        &self,
        replica: &Replica,
        retries: &Retries,
    ) -> Result<Option<MessageCopy>, StoreError> {
        let PopQueue { group, topic, queue_id } = &self.queue;
        let Some(terms) = self.terms.filter(|_| !Mutation::ExpireWithoutCopy.is_on()) else {
            return Ok(None);
        };
        let leases = replica.state().pops.get(group, topic, *queue_id);
        let queue = QueueReader::new(replica, topic, *queue_id);
        // An orderly queue's message is reported when it expires, even if it is carried for another group.
        let slice = if leases.is_some_and(|leases| leases.is_orderly) {
            queue.unexpired_message(self.offset)?
        } else {
            queue.message_at(self.offset)?
        };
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
        let pair = GroupTopic { group, topic: popped_topic(group, topic) };
        let mut delivery = if pair.topic == topic {
            FailedDelivery {
                group,
                attempts: 0,
                interruptions: 0,
                first_pop_ms: Some(terms.popped_ms),
                popped_from: Some(topic),
                is_unseen: false,
            }
        } else {
            FailedDelivery::of_retry(group, &record)
        };
        let is_interrupted = terms.is_interrupted() && !self.is_last;
        let is_free = is_interrupted && delivery.interruptions < FREE_INTERRUPTIONS_MAX;
        let charged = terms.deliveries.saturating_sub(is_free.into());
        delivery.attempts = delivery.attempts.saturating_add_unsigned(charged);
        delivery.interruptions = if is_interrupted { delivery.interruptions.saturating_add(1) } else { 0 };
        let is_exhausted = charged > 0 && i64::from(delivery.attempts) > retries_max(replica, group);
        let is_last = self.is_last || is_exhausted && !Mutation::RetryForever.is_on();
        let target = if is_last { dlq_topic(group) } else { retries.queue_for(pair) };
        Ok(retries.encoder.copy_failed(&delivery, target, &record))
    }
}
