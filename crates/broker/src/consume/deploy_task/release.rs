//! Delivers deferred messages as retries, as soon as every consumer that could get such a retry would take it. Those of
//! an ended lane go to its base group, and those to which their owner does not subscribe go to a member of its lane set that does.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use raftmq_message::RecordView;
use raftmq_message::topic::retry_topic;
use raftmq_raft::{Change, Purpose};

use super::parts::DeployTaskParts;
use crate::clients::{Connection, SubscriptionLookup, Subscriptions};
use crate::consume::deploy::RetryReader;
use crate::consume::owed::{
    Choice, MESSAGES_PER_ENTRY_MAX, Redelivery, Retries, may_go_to_relative, origin_of,
};
use crate::error::Error;
use crate::leader::{Entry, Leadership};
use crate::queue::filter::Filter;
use crate::queue::reader::QueueReader;
use crate::queue::retry_names::{GroupTopic, is_retry_queue, is_retry_queue_of};
use crate::replica::Replica;
use crate::state::{Deferred, DeferredCommand, LaneSet, OffsetSet, PopQueue, State};

/// The running consumers of a consumer group that can get retries.
#[derive(Clone, Default, PartialEq)]
pub(super) struct Takers {
    group: String,
    variants: Arc<[Arc<Subscriptions>]>,
    /// The topics that are popped now, each with the filter of its last pop unless a consumer has registered that filter. So
    /// versions that pop in turns change nothing here.
    pops: BTreeMap<String, Option<Filter>>,
    topics_elsewhere: Arc<BTreeSet<String>>,
    /// The topics that this broker group lacks, and that are popped on another one now. Their retries go there, where the filters decide.
    popped_elsewhere: BTreeSet<String>,
}

impl Takers {
    pub(super) fn of<C: Connection>(parts: &DeployTaskParts<'_, C>, group: &str) -> Self {
        let audience = parts.clients.audience(group, None).filter(|audience| !audience.is_broadcasting());
        let variants = audience.map(|audience| audience.variants).unwrap_or_default();
        let unregistered = |(topic, filter): (String, Filter)| {
            let is_registered = variants.iter().any(|variant| variant.filter(&topic) == Some(&filter));
            (topic, (!is_registered).then_some(filter))
        };
        // A pop of a light queue reads no retries.
        let pops = parts.offsets.readers.pop_filters(group).into_iter();
        let pops = pops.filter(|(topic, _)| !parts.replica.is_light_queue(topic)).map(unregistered).collect();
        let topics_elsewhere = parts.delivery_control.topics_elsewhere.of_group(group);
        let popped_elsewhere = parts.delivery_control.topics_elsewhere.popped_by(group);
        Self { group: group.to_owned(), variants, pops, topics_elsewhere, popped_elsewhere }
    }

    /// Returns false if there are no consumers, or if the log has a disagreement of which this leader knows only one side yet.
    pub(super) fn are_complete(&self, state: &State) -> bool {
        let disagree =
            state.deployments.get(&self.group).is_some_and(|known| known.disagreeing_since_ms.is_some());
        !self.is_empty() && (self.variants.len() > 1 || !disagree)
    }

    fn is_empty(&self) -> bool {
        self.variants.is_empty() && self.pops.is_empty()
    }

    /// Returns the filters with which the consumers read a topic.
    pub(super) fn filters_of(&self, topic: &str) -> impl Iterator<Item = &Filter> {
        self.variants
            .iter()
            .filter_map(move |variant| variant.filter(topic))
            .chain(self.pops.get(topic).into_iter().flatten())
    }

    /// Returns the queue from which the consumers read the retries of a topic.
    fn retry_queue(&self, retries: &Retries, topic: &str) -> String {
        match self.pops.contains_key(topic) {
            true => retries.queue_for(GroupTopic { group: &self.group, topic }),
            false => retry_topic(&self.group),
        }
    }

    /// A copy that one of its possible readers rejects would only be deferred again.
    fn choose(
        &self,
        retries: &Retries,
        replica: &Replica,
        queue: &PopQueue,
        record: &RecordView<'_>,
    ) -> Choice {
        if !self.popped_elsewhere.is_empty()
            && is_retry_queue_of(&queue.group, &queue.topic)
            && let Some(topic) = retries.likely_topic(&queue.group, record)
            && self.popped_elsewhere.contains(&topic)
        {
            return Choice::Copy(retries.queue_for(GroupTopic { group: &self.group, topic: &topic }));
        }
        let origin = origin_of(queue, record);
        let matches = |filter: &Filter| filter.matches_record(record, &mut 0);
        let is_taken = if self.pops.contains_key(origin) {
            self.filters_of(origin).all(matches)
        } else {
            let pulled = retry_topic(&self.group);
            let mut pullers =
                self.variants.iter().filter(|variant| variant.get(&pulled).is_some()).peekable();
            // A subscription is the proof that a consumer may read a topic, unless its own consumer group has failed there.
            let is_retry = is_retry_queue_of(&queue.group, &queue.topic);
            let is_own_retry = is_retry && queue.group == self.group;
            // Without the topic, this broker group cannot tell whether a rollback has dropped it.
            let is_known = replica.state().topics.has(origin);
            pullers.peek().is_some()
                && pullers.all(|own| {
                    let reader = RetryReader {
                        own: own.clone(),
                        variants: self.variants.clone(),
                        topics_elsewhere: self.topics_elsewhere.clone(),
                    };
                    (is_own_retry && is_known
                        || is_retry && reader.may_have_read_indirectly(record)
                        || own.filter(origin).is_some_and(matches))
                        && reader.takes(replica.state(), &self.group, record, &mut 0)
                })
        };
        if is_taken { Choice::Copy(self.retry_queue(retries, origin)) } else { Choice::Keep }
    }
}

/// The deferred messages of one queue that the present consumers are known not to take.
#[derive(Clone, Default)]
struct Rejected {
    below: u64,
    count: u64,
    /// The filters of the first choice at that time, by topic.
    preferred: BTreeMap<String, Vec<Filter>>,
}

impl Rejected {
    /// Begins anew if messages have been deferred among the rejected ones, or if the first choice has other filters.
    fn review(&mut self, offsets: &OffsetSet, preferred: &BTreeMap<String, Vec<Filter>>) {
        let count = offsets.count_in(0..self.below);
        if count > self.count || self.preferred != *preferred {
            *self = Self { preferred: preferred.clone(), ..Self::default() };
        } else {
            // Discarded messages must not hide as many new ones.
            self.count = count;
        }
    }
}

#[derive(Default)]
struct Progress {
    takers: Takers,
    /// By topic and queue id.
    rejected: BTreeMap<(String, u32), Rejected>,
}

/// A consumer group that may get the deferred messages of another one, or its own.
struct Recipient {
    name: String,
    /// Set if it gets only the messages that another member does not subscribe to.
    in_place_of: Option<FirstChoice>,
}

/// The member of a lane set that should get a deferred message: its holder, or the base group if that is an ended lane.
#[derive(Clone)]
struct FirstChoice {
    name: String,
    lane_set: Arc<LaneSet>,
}

/// Remembers during one term which deferred messages need not be read again, by their holder and their recipient.
#[derive(Default)]
pub(super) struct Releases(BTreeMap<String, BTreeMap<String, Progress>>);

impl Releases {
    /// Returns the consumer groups that have deferred messages, and forgets the others.
    pub(super) fn groups(&mut self, replica: &Replica) -> Vec<String> {
        let groups = replica.state().deferred.groups();
        self.0.retain(|group, _| groups.binary_search(group).is_ok());
        groups
    }

    /// Deals with the next deferred messages in each queue of a consumer group. Returns true if more are left to look at.
    pub(super) async fn advance<C: Connection>(
        &mut self,
        parts: &DeployTaskParts<'_, C>,
        leadership: &mut Leadership,
        group: &str,
    ) -> Result<bool, Error> {
        let state = parts.replica.state();
        let Some(settings) = state.groups.get(group) else { return Ok(false) };
        remove_expired(parts.replica, leadership, group).await?;
        let heir = settings.lane().filter(|lane| lane.has_ended).map(|lane| lane.base);
        let first = heir.unwrap_or(group);
        let mut recipients = vec![Recipient { name: first.to_owned(), in_place_of: None }];
        if let Some(lane_set) = state.lanes.lane_set_of(first) {
            let others = lane_set.sharers().filter(|other| *other != first);
            let first = FirstChoice { name: first.to_owned(), lane_set: lane_set.clone() };
            recipients.extend(
                others.map(|name| Recipient { name: name.to_owned(), in_place_of: Some(first.clone()) }),
            );
        }
        let progress = self.0.entry(group.to_owned()).or_default();
        progress.retain(|name, _| recipients.iter().any(|recipient| recipient.name == *name));
        let mut has_more = false;
        for recipient in &recipients {
            let progress = progress.entry(recipient.name.clone()).or_default();
            has_more |= Box::pin(progress.advance(parts, leadership, group, recipient)).await?;
        }
        Ok(has_more)
    }
}

async fn remove_expired(replica: &Replica, leadership: &Leadership, group: &str) -> Result<(), Error> {
    for (queue, offsets) in replica.state().deferred.of_group(group) {
        let first = QueueReader::new(replica, &queue.topic, queue.queue_id).unexpired().start;
        if offsets.within(0..first).next().is_some() {
            let expired = DeferredCommand::RemoveRange { queue, offsets: 0..first };
            leadership.write(Entry::command::<Deferred>(Purpose::FreeingSpace, &expired)?).in_time().await?;
        }
    }
    Ok(())
}

impl Progress {
    async fn advance<C: Connection>(
        &mut self,
        parts: &DeployTaskParts<'_, C>,
        leadership: &mut Leadership,
        holder: &str,
        Recipient { name: recipient, in_place_of }: &Recipient,
    ) -> Result<bool, Error> {
        let mut takers = Takers::of(parts, recipient);
        if in_place_of.is_some() {
            // Without a topic, this broker group cannot tell that the first choice has dropped it.
            takers.popped_elsewhere.clear();
        }
        if self.takers != takers {
            // The receives that wait show their filters when they look again.
            parts.topics_of(recipient).iter().for_each(|topic| parts.pops.wake(&topic.name));
            *self = Self { takers: takers.clone(), rejected: BTreeMap::new() };
        }
        if takers.is_empty() && takers.popped_elsewhere.is_empty() {
            return Ok(false);
        }
        let deferred = &parts.replica.state().deferred;
        self.rejected.retain(|(topic, queue_id), _| deferred.get(holder, topic, *queue_id).is_some());
        let mut has_more = false;
        for (queue, offsets) in deferred.of_group(holder) {
            let mut preferred = BTreeMap::new();
            let mut end = u64::MAX;
            if let Some(FirstChoice { name, .. }) = in_place_of {
                // Until the holder has committed past a message, its next consumer may read and take it.
                if name == holder {
                    end = parts.replica.state().pops.cursor(&queue).unwrap_or(end);
                }
                let origins = match is_retry_queue(&queue.topic) {
                    true => parts.topics_of(name).iter().map(|topic| topic.name.clone()).collect(),
                    false => vec![queue.topic.clone()],
                };
                preferred.extend(
                    origins
                        .iter()
                        .map(|topic| (topic.clone(), parts.delivery_control.own_filters(name, topic))),
                );
            }
            let rejected = self.rejected.entry((queue.topic.clone(), queue.queue_id)).or_default();
            rejected.review(&offsets, &preferred);
            let next: Vec<_> = offsets
                .within(rejected.below..u64::MAX)
                .take_while(|offset| *offset < end)
                .take(MESSAGES_PER_ENTRY_MAX)
                .collect();
            if next.is_empty() {
                continue;
            }
            let takers = takers.clone();
            let source = queue.clone();
            let first = in_place_of.clone();
            let choose = move |retries: &Retries, replica: &Replica, record: &RecordView<'_>| {
                let is_fenced = first
                    .as_ref()
                    .is_some_and(|first| !may_go_to_relative(&first.lane_set, &first.name, &source, record));
                let mut filters = preferred.get(origin_of(&source, record)).into_iter().flatten();
                match is_fenced || filters.any(|filter| filter.matches_record(record, &mut 0)) {
                    true => Choice::Keep,
                    false => takers.choose(retries, replica, &source, record),
                }
            };
            let redelivery = Redelivery::prepare(parts.retries, &queue, next, recipient, choose).await?;
            let below = redelivery.end();
            let count = offsets.count_in(0..below) - redelivery.done.len() as u64;
            if release(parts, leadership, queue, recipient, redelivery).await? {
                rejected.below = below;
                rejected.count = count;
                has_more = true;
            }
        }
        Ok(has_more)
    }
}

/// Stores the copies of deferred messages. Returns false if an operator has removed one of these messages meanwhile.
async fn release<C: Connection>(
    parts: &DeployTaskParts<'_, C>,
    leadership: &mut Leadership,
    queue: PopQueue,
    recipient: &str,
    redelivery: Redelivery,
) -> Result<bool, Error> {
    if redelivery.done.is_empty() {
        return Ok(true);
    }
    let lock = leadership.lock_copies().await;
    let present = parts.replica.state().deferred.get(&queue.group, &queue.topic, queue.queue_id);
    if !parts.replica.state().groups.has(recipient)
        || !present.is_some_and(|present| redelivery.done.iter().all(|offset| present.contains(*offset)))
    {
        return Ok(false);
    }
    redelivery.open_queues(parts.retries, recipient).await?;
    let change =
        Change::new::<Deferred>(&DeferredCommand::Remove { queue, offsets: redelivery.done.clone() })?;
    redelivery.write(&lock, parts.replica, Some(change)).await.map(|()| true)
}

#[cfg(test)]
mod tests {
    use raftmq_raft::Table;

    use super::*;
    use crate::state::{Topic, TopicCommand};

    #[test]
    fn message_that_is_deferred_after_a_discard_is_looked_at() {
        let state = State::default();
        state.topics.apply(TopicCommand::Put(Topic::new("t", 1, 6))).unwrap();
        let queue = || PopQueue::new("g", "t", 0);
        let mut rejected = Rejected { below: 10, count: 3, ..Rejected::default() };
        let mut start_after = |command| {
            state.deferred.apply(command).unwrap();
            rejected.review(&state.deferred.get("g", "t", 0).unwrap(), &BTreeMap::new());
            rejected.below
        };
        assert_eq!(start_after(DeferredCommand::Add { queue: queue(), offsets: vec![5, 6, 7] }), 10);
        assert_eq!(start_after(DeferredCommand::Remove { queue: queue(), offsets: vec![5, 6] }), 10);
        assert_eq!(start_after(DeferredCommand::Add { queue: queue(), offsets: vec![2] }), 0);
    }
}
