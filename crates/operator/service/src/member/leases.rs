//! Lists and ends the leases of popped messages on one broker, and sets request modes.

use std::collections::BTreeMap;

use raftmq_api::text::quoted;
use raftmq_api::*;
use raftmq_broker::Error;
use raftmq_broker::consume::owed::lease_of;
use raftmq_broker::consume::pop::attempts_of;
use raftmq_broker::metadata::RequestModeChange;
use raftmq_broker::queue::reader::{QueueReader, record_at};
use raftmq_broker::state::{LeaseTerms, PopQueue, Receipt, short_id};
use raftmq_message::RecordView;
use raftmq_message::properties::names;
use raftmq_message::topic::is_retry_queue;
use raftmq_store::ChildUnit;

use super::local::{LocalMember, problem_by_reason, problem_of};
use super::messages::unreadable;
use crate::cursor::{Cursor, Direction};
use crate::merge::Listed;

/// The lease with which a message is listed.
struct ListedLease {
    terms: LeaseTerms,
    /// `None` for a lease in the message's own queue.
    child: Option<LeaseInChild>,
}

struct LeaseInChild {
    name: String,
    /// The topic and the queue id under which the consumer group has the lease.
    topic: String,
    queue_id: u32,
    unit: ChildUnit,
}

impl ListedLease {
    /// A message with several leases is listed with the highest in this order, which [`lease_of`] finds too.
    fn rank(&self) -> (bool, i64, Option<&str>) {
        (self.child.is_none(), self.terms.visible_ms(), self.child.as_ref().map(|child| child.name.as_str()))
    }
}

impl LocalMember {
    pub(super) fn list_in_flight(&self, list: &ListInFlight) -> Result<Page<InFlightMessage>, Problem> {
        self.existing_group(&list.group)?;
        let size = page_size(list.limit)?;
        let queues = self.state().pops.of_group(&list.group);
        let cursor =
            list.after.as_deref().map(|after| Cursor::parse(after, Direction::OldestFirst)).transpose()?;
        // Store times never decrease along the log (invariant 6), so only the messages of the page have to be read.
        let mut oldest = BTreeMap::<u64, ListedLease>::new();
        let mut without_unit = 0;
        for (topic, queue_id, leases) in &queues {
            if let Some(child) = QueueReader::new(self.broker().replica(), topic, *queue_id).child() {
                for (offset, terms) in leases.messages_from(0) {
                    let unit = child.unit_at(offset).map_err(unreadable)?.unwrap_or_else(|| {
                        // Such leases come first, and their numbers keep them apart in the keys of pages.
                        without_unit += 1;
                        ChildUnit { offset, physical_offset: without_unit, size: 0, store_timestamp_ms: 0 }
                    });
                    if !self.is_after(&unit, cursor) {
                        continue;
                    }
                    let name = child.name().to_owned();
                    let in_child = LeaseInChild { name, topic: topic.clone(), queue_id: *queue_id, unit };
                    let lease = ListedLease { terms, child: Some(in_child) };
                    if oldest.get(&unit.physical_offset).is_none_or(|other| other.rank() < lease.rank()) {
                        oldest.insert(unit.physical_offset, lease);
                    }
                    if oldest.len() > size + 1
                        && oldest.pop_last().is_some_and(|(at, _)| at == unit.physical_offset)
                    {
                        break;
                    }
                }
                continue;
            }
            let queue = QueueReader::new(self.broker().replica(), topic, *queue_id);
            let mut first = self.pending_after(queue, cursor)?;
            let start = queue.unexpired().start;
            if let Some(cursor) = cursor.filter(|_| queue.is_archived(start)) {
                let after = self.offset_of_cursor(topic, *queue_id, cursor, Direction::OldestFirst)?;
                first = if after > start { after } else { first.min(start) };
            }
            if leases.is_orderly {
                first = first.max(start);
            }
            for (offset, terms) in leases.messages_from(first).take(size + 1) {
                let position = match queue.place_at(offset).map_err(unreadable)? {
                    Some(place) => Some(place.physical_offset),
                    None => queue.unit_at(offset).map_err(unreadable)?.map(|unit| unit.physical_offset),
                };
                oldest.extend(position.map(|position| (position, ListedLease { terms, child: None })));
                if oldest.len() > size + 1 {
                    oldest.pop_last();
                }
            }
        }
        let owners = self
            .broker()
            .clients()
            .consumer_ids(&list.group)
            .into_iter()
            .map(|id| (short_id(&id), id))
            .collect();
        let describe = |(at, lease): (u64, ListedLease)| {
            let cause = || {
                format!(
                    "the message at the physical offset {at} cannot be read now: `raftmq status` shows whether the log is corrupt or the archive is down"
                )
            };
            self.in_flight_message(at, lease, &owners).ok_or_else(|| problem_of(Error::Store(cause())))
        };
        let messages: Vec<_> = oldest.into_iter().map(describe).collect::<Result<_, _>>()?;
        let mut page = Page::first_of(messages, size, Listed::key);
        let mut contents = super::content::ContentReader::new(self);
        for message in page.items.iter_mut().filter(|message| !message.is_gone) {
            message.content = contents.read(message.physical_offset);
        }
        Ok(page)
    }

    fn is_after(&self, unit: &ChildUnit, cursor: Option<Cursor<'_>>) -> bool {
        cursor.is_none_or(|cursor| {
            let order = unit.store_timestamp_ms.cmp(&cursor.time_ms).then(cursor.order_of(self.name()));
            order.then(unit.physical_offset.cmp(&cursor.physical_offset)).is_gt()
        })
    }

    /// Finds the lease of the message at a position of its own topic, although a child may hold that lease.
    fn lease_at(&self, queue: PopQueue, offset: u64) -> Result<Option<(PopQueue, u64, LeaseTerms)>, Problem> {
        let leases = self.state().pops.get(&queue.group, &queue.topic, queue.queue_id);
        if let Some(terms) = leases.and_then(|leases| leases.get(offset)) {
            return Ok(Some((queue, offset, terms)));
        }
        let replica = self.broker().replica();
        let slice =
            QueueReader::new(replica, &queue.topic, queue.queue_id).message_at(offset).map_err(unreadable)?;
        let Some(record) = slice.as_ref().and_then(|slice| RecordView::parse(slice).ok()) else {
            return Ok(None);
        };
        lease_of(replica, &queue.group, &record).map_err(unreadable)
    }

    fn in_flight_message(
        &self,
        physical_offset: u64,
        ListedLease { terms, child }: ListedLease,
        owners: &BTreeMap<u32, String>,
    ) -> Option<InFlightMessage> {
        let of_lease = InFlightMessage {
            broker: self.name().to_owned(),
            physical_offset,
            attempts: terms.deliveries,
            owner: terms.owner.and_then(|owner| owners.get(&owner).cloned()),
            popped_ms: terms.popped_ms,
            visible_ms: terms.visible_ms(),
            lite_topic: child.as_ref().map(|child| child.name.clone()),
            ..InFlightMessage::default()
        };
        let has_unit = child.as_ref().is_none_or(|child| child.unit.size > 0);
        let slice = record_at(self.broker().replica(), physical_offset).filter(|_| has_unit);
        let Some(record) = slice.as_ref().and_then(|slice| RecordView::parse(slice).ok()) else {
            // The lease blocks its child although the message is gone, so an operator has to be able to end it.
            let LeaseInChild { topic, queue_id, unit, .. } = child?;
            let stored_ms = unit.store_timestamp_ms;
            return Some(InFlightMessage {
                topic,
                queue: queue_id,
                offset: unit.offset,
                stored_ms,
                is_gone: true,
                ..of_lease
            });
        };
        Some(InFlightMessage {
            topic: record.topic().to_owned(),
            queue: record.queue_id().unsigned_abs(),
            offset: record.queue_offset().unsigned_abs(),
            id: text::shortened(record.property(names::UNIQ_KEY).unwrap_or_default(), 256),
            stored_ms: record.store_timestamp_ms(),
            attempts: attempts_of(&record, is_retry_queue(record.topic()), terms.deliveries).unsigned_abs(),
            ..of_lease
        })
    }

    pub(super) async fn end_lease(&self, end: EndLease) -> Result<(), Problem> {
        let EndLease { group, topic, queue: queue_id, offset, end, .. } = end;
        let missing = ProblemKind::NotFound.with(format!(
            "the message {queue_id}/{offset} of {} is not in flight in the consumer group {}: list the \
             messages in flight again, because the position may have changed",
            quoted(&topic),
            quoted(&group)
        ));
        let named = PopQueue { group: group.clone(), topic: topic.clone(), queue_id };
        let lease = self.on_thread(move |member| member.lease_at(named, offset)).await?;
        let (queue, leased_offset, terms) = lease.ok_or_else(|| missing.clone())?;
        let receipt = Receipt { offset: leased_offset, popped_ms: terms.popped_ms };
        tracing::info!(group, topic, queue_id, offset, ?end, "an operator ends a lease");
        let service = self.broker().pop_service();
        let has_ended = match end {
            LeaseEnd::Acknowledge => service.acknowledge_as_operator(queue, receipt).await,
            LeaseEnd::Release => service.release_as_operator(queue, receipt).await,
        };
        has_ended.map_err(problem_of)?.then_some(()).ok_or(missing)
    }

    pub(super) async fn set_request_mode(&self, set: &SetRequestMode) -> Result<(), Problem> {
        self.existing_topic_or_light_queue(&set.topic)?;
        let is_pop = set.mode == RequestMode::Pop;
        let change = RequestModeChange { group: &set.group, topic: &set.topic, is_pop, shared_with: -1 };
        self.server.set_request_mode(change).await.map_err(problem_by_reason)
    }
}
