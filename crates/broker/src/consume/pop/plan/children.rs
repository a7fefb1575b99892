//! Plans a receive of lite topics. Each child that is ready is read like an orderly queue.

use raftmq_store::ChildQueue;

use super::{Collection, Planned, QUEUE_COST, SubscriptionPlan};
use crate::consume::pop::queue_order::Source;
use crate::consume::pop::ready_children::ReadyChildren;
use crate::consume::pop::request::Receive;
use crate::error::{Error, LimitReached};
use crate::limits::{CHILD_OFFSETS_MAX, IN_FLIGHT_PER_QUEUE_MAX};
use crate::queue::child_reader::ChildReader;
use crate::state::{PopCommand, Subscriber, Topic};

/// One receive passes over at most this many children that cannot be read now, such as those in the archive.
const DEFERRED_CHILDREN_MAX: usize = 64;

impl SubscriptionPlan<'_> {
    pub(in crate::consume::pop) fn plan_children(
        &mut self,
        receive: &Receive,
    ) -> Result<Option<Planned>, Error> {
        let (group, parent) = &self.check(receive)?;
        let lite = group.lite_for(parent)?;
        // A migration locks the queues of a parent until the consumer group has read the old broker's lite topics.
        if self.sources.locks.is_locked(self.group, self.topic, 0) {
            self.looks_again = true;
            return Ok(None);
        }
        // A receive from before a change of the wildcard gets nothing.
        let Some(mut ready) = self.children.take_if(|ready| ready.is_wildcard == lite.is_wildcard) else {
            return Ok(None);
        };
        ready.follow_group(group);
        let client_id = receive.client_id.clone().filter(|_| !lite.is_wildcard);
        let subscriber = client_id.map(|client_id| Subscriber {
            group: group.name.clone(),
            parent: parent.name.clone(),
            client_id,
        });
        if let Some(subscriber) = &subscriber {
            let replica = &self.sources.replica;
            let names = replica.state().lite_subscriptions.names_of(subscriber);
            ready.follow_names(names, replica.store().children(), self.topic);
        }
        let mut collection = self.begin(receive, group);
        self.unreadable = None;
        let first_command = self.round.commands.len();
        let outcome = self.collect_children(&mut collection, parent, &mut ready, subscriber.as_ref());
        self.children = Some(ready);
        if !collection.planned.0.batches.is_empty() {
            return Ok(Some(collection.planned));
        }
        outcome?;
        self.end_without_messages(first_command, Ok(()))
    }

    /// A child leaves the list when it is looked at. It returns with its next message, or when its leases
    /// change.
    fn collect_children(
        &mut self,
        collection: &mut Collection<'_>,
        parent: &Topic,
        ready: &mut ReadyChildren,
        subscriber: Option<&Subscriber>,
    ) -> Result<(), Error> {
        let children = self.sources.replica.store().children();
        ready.continue_pass(children, self.topic);
        let mut deferred = Vec::new();
        let mut outcome = Ok(());
        while collection.messages_left > 0 && collection.bytes_left > 0 {
            if self.round.is_full() {
                self.has_more = true;
                break;
            }
            let Some(queue_id) = ready.take() else {
                if ready.continue_pass(children, self.topic) { continue } else { break }
            };
            self.round.cost += QUEUE_COST;
            let is_read =
                |child: &ChildQueue<'_>| ready.is_wildcard || ready.names.contains(child.name.as_str());
            let Some(child) = children.get(self.topic, queue_id).filter(is_read) else { continue };
            let is_done = self.collect_child(
                collection,
                parent,
                &ChildReader::new(&self.sources.replica, child),
                subscriber,
            );
            if is_done != Ok(true) {
                deferred.push(queue_id);
                outcome = is_done.map(drop);
                if outcome.is_err() || deferred.len() == DEFERRED_CHILDREN_MAX {
                    break;
                }
            }
        }
        deferred.into_iter().for_each(|queue_id| ready.add(queue_id));
        outcome
    }

    /// Returns false if the child has to be looked at again, although nothing changes.
    fn collect_child(
        &mut self,
        collection: &mut Collection<'_>,
        parent: &Topic,
        child: &ChildReader<'_>,
        subscriber: Option<&Subscriber>,
    ) -> Result<bool, Error> {
        let state = self.sources.replica.state();
        let source = Source::of_topic(child.queue_id());
        let offsets = child.offsets();
        let (leases, cursor) = self.look_at(source);
        // An eviction comes before its rewind, so a client that still has the name has not seen its successor's cursor.
        let is_evicted =
            subscriber.is_some_and(|own| !state.lite_subscriptions.names_of(own).contains(child.name()));
        self.cursors.extend(cursor.filter(|_| !is_evicted).map(|cursor| (source, cursor)));
        if is_evicted || leases.is_none() && (offsets.is_empty() || cursor >= Some(offsets.end)) {
            return Ok(true);
        } else if leases.is_none()
            && state.pops.queue_count(self.group, self.topic) >= IN_FLIGHT_PER_QUEUE_MAX
        {
            return Err(LimitReached::InFlightMessages(IN_FLIGHT_PER_QUEUE_MAX).into());
        } else if cursor.is_none() && state.offsets.children.count() >= CHILD_OFFSETS_MAX {
            return Err(LimitReached::ChildOffsets(CHILD_OFFSETS_MAX).into());
        } else if cursor.is_none() {
            self.cursors.insert(source, offsets.start);
            let offsets = vec![(child.queue_id(), offsets.start)];
            self.round.push(PopCommand::Start {
                group: self.group.into(),
                topic: self.topic.into(),
                offsets,
            });
        }
        let looks_again = std::mem::take(&mut self.looks_again);
        let collected = self.collect(collection, parent, source);
        let is_done = !self.looks_again;
        self.looks_again |= looks_again;
        collected.map(|()| is_done)
    }
}
