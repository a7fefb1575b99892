//! Decides whether an operator can move a consumer group, skip one of its messages, or give it a message again. Nothing here
//! changes any state, so a preview gets the same answer as its action. Every function may block on the disk.

use raftmq_message::RecordView;
use raftmq_message::topic::{dlq_topic, retry_topic};

use crate::clients::readers::Protocol;
use crate::clients::{Audience, ConsumeType, SubscriptionLookup};
use crate::consume::deploy::DeliveryControl;
use crate::consume::offsets::PendingOffsets;
use crate::consume::owed::{Backlog, is_bound, lease_of, light_backlog, lite_place};
use crate::counters::traffic::Traffic;
use crate::error::Error;
use crate::produce::send::origin_topic;
use crate::queue::kind::QueueKind;
use crate::queue::light_queues::light_queues_of;
use crate::queue::reader::QueueReader;
use crate::queue::retry_queues::{addressee, is_retry_queue};
use crate::replica::Replica;
use crate::state::{Claims, Owners, PopQueue, Receipt};

/// A skip passes at most this many earlier messages that the consumer group does not get.
const PASSED_MESSAGES_MAX: u64 = 100_000;

/// The way in which a message leaves a consumer group's backlog when it is skipped.
#[derive(Clone, Debug)]
pub enum Skip {
    /// The message is in flight, so its lease ends.
    Lease(PopQueue, Receipt),
    Offset(OffsetSkip),
}

/// The consumer offset moves past a message that is the next one of its queue.
#[derive(Clone, Debug)]
pub struct OffsetSkip {
    pub(crate) queue: PopQueue,
    /// The consumer offset for which the skip was planned.
    pub(crate) committed: Option<u64>,
    pub(crate) offset: u64,
}

/// A consumer group on which an operator acts.
pub struct Intervention<'a> {
    pub(crate) replica: &'a Replica,
    pub(crate) offsets: &'a PendingOffsets,
    pub(crate) delivery_control: &'a DeliveryControl,
    pub(crate) clients: &'a dyn SubscriptionLookup,
    pub(crate) traffic: &'a Traffic,
    pub(crate) group: &'a str,
    /// `None` if no consumer runs.
    pub(crate) audience: Option<Audience>,
}

fn refusal<T>(action: &str, reason: &str) -> Result<T, Error> {
    Err(Error::ChangeRejected(format!("cannot {action}, because {reason}")))
}

impl Intervention<'_> {
    /// Checks that the consumers follow the offsets on the broker. `action` completes "cannot …".
    ///
    /// # Errors
    /// The consumers broadcast. Only the first of them would learn of a new offset, and none would ever advance it.
    pub fn check_not_broadcasting(&self, action: &str) -> Result<(), Error> {
        let Self { group, .. } = *self;
        let state = self.replica.state();
        let has_stopped_broadcasters = || {
            state.offsets.of_group(group).is_empty()
                && state.broadcasters.all().iter().any(|known| known.key().group == group)
        };
        match &self.audience {
            Some(audience) if audience.is_broadcasting() => refusal(
                action,
                "the consumer group broadcasts. Broadcasting consumers store their offsets on their own \
                 hosts, and not on the broker",
            ),
            None if has_stopped_broadcasters() => refusal(
                action,
                &format!(
                    "the stopped consumers of {group} broadcast, so they store their offsets on their own \
                     hosts. If they will not return, run `raftmq group forget-stopped {group}` first"
                ),
            ),
            _ => Ok(()),
        }
    }

    /// Finds the way to skip a message and no other.
    ///
    /// # Errors
    /// The message is neither in flight nor the next one that the consumer group gets from its queue, or its consumer
    /// has not followed an earlier skip or reset yet.
    pub fn plan_skip(&self, message: &RecordView<'_>) -> Result<Skip, Error> {
        const ACTION: &str = "skip the message";
        let Self { replica, group, .. } = *self;
        self.check_not_broadcasting(ACTION)?;
        if let Some((queue, offset, terms)) = lease_of(replica, group, message)? {
            return Ok(Skip::Lease(queue, Receipt { offset, popped_ms: terms.popped_ms }));
        }
        let not_in_flight = || {
            let reason = format!(
                "it is not in flight, and a pop can change the position of a message: copy the topic and the \
                 position from `raftmq group in-flight {group}`"
            );
            refusal(ACTION, &reason)
        };
        if is_bound(replica, group, message.topic()) {
            return not_in_flight();
        }
        let Some((queue, offset)) = self.place_of(message)?.filter(|_| !self.is_for_others(message)) else {
            return refusal(ACTION, &format!("the consumer group {group} does not get it"));
        };
        if replica.state().pops.get(group, &queue.topic, queue.queue_id).is_some() {
            return not_in_flight();
        }
        let committed = self.offsets.get(group, &queue.topic, queue.queue_id);
        let next = match light_backlog(replica, group, &queue.topic) {
            Some(backlog) => backlog?.next.max(committed.unwrap_or(0)),
            None => Backlog::new(replica, group, &queue.topic, queue.queue_id, committed).next,
        };
        if offset < next {
            let reason = format!(
                "the consumer group {group} has passed it already, so it blocks nothing: `raftmq message \
                 show` tells whether it waits for a retry"
            );
            return refusal(ACTION, &reason);
        }
        if self.has_consumer_before_reset(&queue) {
            let reason = format!(
                "the consumer of {group} has not reached it since the last skip or reset of this queue: wait \
                 a minute, and restart the consumer if the queue has still not moved"
            );
            return refusal(ACTION, &reason);
        }
        match self.first_own(&queue, next, offset)? {
            first if first == offset => Ok(Skip::Offset(OffsetSkip { queue, committed, offset })),
            first if first == next + PASSED_MESSAGES_MAX => refusal(
                ACTION,
                &format!(
                    "too many messages for other consumers come before it: reset this queue of {group} to \
                     offset {first}, which loses nothing, and try again"
                ),
            ),
            first => refusal(
                ACTION,
                &format!(
                    "the consumer group {group} has not consumed the message at offset {first} of {} yet, \
                     and would lose it: only the next message of a queue can be skipped. If its filter rejects \
                     the earlier ones, start a push consumer or reset the queue to offset {offset} first",
                    queue.topic
                ),
            ),
        }
    }

    /// Returns true if the push consumer that has pulled a queue last has yet to apply a reset. The message at the consumer
    /// offset then only seems to block the queue.
    fn has_consumer_before_reset(&self, PopQueue { group, topic, queue_id }: &PopQueue) -> bool {
        let last_pull = self.traffic.last_pull(group, topic, *queue_id);
        self.offsets.is_reset(group, topic, *queue_id)
            && self.replica.state().groups.get(group).is_some_and(|group| group.consume_enable)
            && self.audience.as_ref().is_some_and(|audience| audience.settings.kind == ConsumeType::Passively)
            && last_pull.is_some_and(|pull| self.clients.client_id(group, pull.connection).is_some())
    }

    /// Checks that the consumers would get a copy of a message that is meant for them alone.
    ///
    /// # Errors
    /// They broadcast, read no retries, or do not read this message.
    pub fn check_redelivery(&self, message: &RecordView<'_>) -> Result<(), Error> {
        const ACTION: &str = "deliver the message to one consumer group";
        let Self { replica, group, .. } = *self;
        self.check_not_broadcasting(ACTION)?;
        let is_read = addressee(message) == Some(group)
            || message.topic() == dlq_topic(group)
            || match is_bound(replica, group, message.topic()) {
                true => lite_place(replica, group, message)?.is_some(),
                false => self.place_of(message)?.is_some(),
            };
        if !is_read {
            let reason = format!("{group} does not read this message in {}", message.topic());
            return refusal(ACTION, &format!("{reason}: name a message that the consumer group has got"));
        }
        // A retry or a dead letter can be newer than an isolation that its original has not been under.
        let is_copy = addressee(message).is_some() || message.topic() == dlq_topic(group);
        let claims = if is_copy { Claims::NONE } else { Claims::of(replica.state(), group) };
        if let Some(claim) = claims.on(message, &mut 0).filter(|claim| claim.owner() != Some(group)) {
            let reason = format!(
                "it belongs to the isolated lane {}, and {group} can get it only after that isolation is lifted",
                claim.lane()
            );
            return refusal(ACTION, &reason);
        }
        if self.is_filtered_out(message) {
            return refusal(ACTION, &format!("it does not match the subscription of {group}"));
        }
        self.check_reads_retries(ACTION, message)
    }

    /// Checks that the running consumers would get a retry of a message or of a dead letter. `action` completes "cannot …".
    ///
    /// # Errors
    /// They pull the message's topic, but not their retries.
    pub fn check_reads_retries(&self, action: &str, message: &RecordView<'_>) -> Result<(), Error> {
        let group = self.group;
        let retries = retry_topic(group);
        let pulls = |topic| self.offsets.readers.reads(Protocol::Pull, group, topic);
        let lacks_retries =
            |audience: &Audience| audience.variants.iter().all(|variant| variant.get(&retries).is_none());
        if self.audience.as_ref().is_some_and(lacks_retries)
            && pulls(origin_topic(message))
            && !pulls(&retries)
        {
            let reason = format!(
                "the consumers of {group} do not read its retries, as is usual for pull consumers: reset \
                 the offset of the message's queue instead"
            );
            return refusal(action, &reason);
        }
        Ok(())
    }

    /// Returns the queue in which the consumer group meets a message, and the message's offset there.
    fn place_of(&self, message: &RecordView<'_>) -> Result<Option<(PopQueue, u64)>, Error> {
        let Self { replica, group, .. } = *self;
        let topic = message.topic();
        let queue_id = message.queue_id().cast_unsigned();
        let reads_topic = match addressee(message) {
            Some(owner) if owner != group => return Ok(None),
            Some(_) => is_retry_queue(topic),
            None => {
                replica.state().offsets.has_begun(group, topic)
                    || self.offsets.get(group, topic, queue_id).is_some()
                    || self.audience.as_ref().is_some_and(|audience| audience.subscribes_to(topic))
            }
        };
        if reads_topic {
            return Ok(Some((PopQueue::new(group, topic, queue_id), message.queue_offset().cast_unsigned())));
        }
        let mut passed = None;
        for name in light_queues_of(message) {
            let Some(committed) = self.offsets.get(group, name, 0) else { continue };
            let Some(backlog) = light_backlog(replica, group, name) else { continue };
            match backlog.and_then(|backlog| backlog.child.offset_of(message))? {
                Some(offset) if offset >= committed => {
                    return Ok(Some((PopQueue::new(group, name, 0), offset)));
                }
                Some(offset) => passed = Some((PopQueue::new(group, name, 0), offset)),
                None => {}
            }
        }
        Ok(passed)
    }

    /// Returns the offset of the first message from `next` on that the consumer group may be owed, and at most `end`. A
    /// consumer commits no offset for the messages that the broker has passed over for it.
    fn first_own(&self, queue: &PopQueue, next: u64, end: u64) -> Result<u64, Error> {
        let reader = QueueReader::new(self.replica, &queue.topic, queue.queue_id);
        let end = end.min(next.saturating_add(PASSED_MESSAGES_MAX));
        for offset in next..end {
            let slice = reader.unexpired_message(offset)?;
            let record = slice.as_ref().and_then(|slice| RecordView::parse(slice).ok());
            if !record.is_some_and(|record| self.is_for_others(&record)) {
                return Ok(offset);
            }
        }
        Ok(end)
    }

    /// Returns true if it is certain that the consumer group is not owed a message.
    fn is_for_others(&self, message: &RecordView<'_>) -> bool {
        if let Some(owner) = addressee(message) {
            return owner != self.group;
        }
        !Owners::of(self.replica.state(), self.group, message.topic())
            .is_owned_by(self.group, message, &mut 0)
            || self.is_filtered_out(message)
    }

    /// Only push consumers are known to read with the filter that they have registered.
    fn is_filtered_out(&self, message: &RecordView<'_>) -> bool {
        let topic = message.topic();
        let Some(Audience { settings, variants, .. }) = &self.audience else { return false };
        let [variant] = &variants[..] else { return false };
        settings.kind == ConsumeType::Passively
            && self.delivery_control.is_independent(self.group, topic, QueueKind::of_topic(topic))
            && variant.filter(topic).is_some_and(|filter| !filter.matches_record(message, &mut 0))
    }
}
