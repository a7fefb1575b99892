//! Finds the messages for the receives of one subscription, and the commands that lease them.
//!
//! A plan is made from the applied tables, as no open round has commands of its subscription. The cursors that it has moved
//! reserve their messages for the rest of the round. It leaves out the orderly queues whose leases an open round changes.

mod children;

use std::sync::Arc;

use raftmq_archive::cached_only;
use raftmq_message::RecordIter;
use raftmq_store::{LogSlice, StoreError};
use raftmq_world::Mutation;
use raftmq_world::hash::{HashMap, HashSet};

use super::confirmations::Confirmations;
use super::queue_order::{QueueOrder, Source, follows_priorities};
use super::ready_children::ReadyChildren;
use super::request::{FREE_INTERRUPTIONS_MAX, Popped, PoppedBatch, Receive, StartAt};
use super::waiting::Subscription;
use crate::clients::locks::QueueLockManager;
use crate::consume::deploy::{DeliveryControl, MessageClassifier, ReadPolicy, Reading, Verdict};
use crate::consume::offsets::PendingOffsets;
use crate::consume::pull::{ColdRead, PullStatus, QueueSearch, Reach, ScanResult, find, readable_topic};
use crate::error::{ChildError, Error, LimitReached};
use crate::limits::{
    IN_FLIGHT_MESSAGES_MAX, IN_FLIGHT_PER_QUEUE_MAX, POP_MESSAGES_MAX, PULL_BYTES_MAX, PULL_COST_MAX,
};
use crate::metadata::dynamic_config::DynamicConfigStore;
use crate::produce::send::FailedDelivery;
use crate::queue::filter::Filter;
use crate::queue::kind::QueueKind;
use crate::queue::queues::QueueLookup;
use crate::queue::reader::QueueReader;
use crate::queue::retry_queues::{GroupTopic, retry_queue_count};
use crate::queue::sources::Obstacle;
use crate::queue::starts::Newcomer;
use crate::replica::Replica;
use crate::state::{
    Deferrals, LeaseTerms, NEVER, OffsetCommit, Owners, PopCommand, PopQueue, QueueLeases, Receipt,
    SubscriptionGroup, Topic, is_child, short_id,
};

/// The searches of one round stop at this cost, so that other tasks get their turn.
pub(super) const ROUND_COST_MAX: usize = 2 * PULL_COST_MAX;
/// The cost of looking at one queue, in the units of [`PULL_COST_MAX`].
const QUEUE_COST: usize = 64;
/// A command has at most this many bytes besides its names, and at most `NUMBER_BYTES` for each number in its list.
const COMMAND_BYTES: usize = 96;
const NUMBER_BYTES: usize = 9;
/// A subscription's messages in flight may take this much of the leader's disk.
const IN_FLIGHT_DISK_PERCENT: u64 = 10;

/// The parts of the broker that a plan reads.
pub(super) struct PlanSources {
    pub(super) replica: Arc<Replica>,
    pub(super) dynamic_config: Arc<DynamicConfigStore>,
    pub(super) queues: Arc<QueueLookup>,
    pub(super) offsets: Arc<PendingOffsets>,
    pub(super) locks: Arc<QueueLockManager>,
    pub(super) confirmations: Arc<Confirmations>,
    pub(super) delivery_control: Arc<DeliveryControl>,
}

/// The commands of one round.
pub(super) struct RoundPlan {
    pub(super) commands: Vec<PopCommand>,
    /// These go into the same change as the commands that pass their messages (*Invariant 17*).
    pub(super) deferrals: Vec<(PopQueue, Deferrals)>,
    pub(super) now_ms: i64,
    /// The orderly and retry queues whose leases this round changes. Their receives look again afterwards.
    pub(super) changed: HashSet<PopQueue>,
    /// The same for each earlier round that is still open.
    pub(super) changed_earlier: Vec<Arc<HashSet<PopQueue>>>,
    /// The orderly queues whose last messages in flight this round acknowledges. It may deliver their next messages too,
    /// because that command follows the acknowledgement in the same entry.
    pub(super) freed: HashSet<PopQueue>,
    bytes_left: usize,
    pub(super) cost: usize,
}

impl RoundPlan {
    pub(super) fn new(now_ms: i64, bytes_max: usize) -> Self {
        Self {
            commands: Vec::new(),
            deferrals: Vec::new(),
            now_ms,
            changed: HashSet::default(),
            changed_earlier: Vec::new(),
            freed: HashSet::default(),
            bytes_left: bytes_max,
            cost: 0,
        }
    }

    pub(super) fn is_full(&self) -> bool {
        self.bytes_left == 0 || self.cost >= ROUND_COST_MAX
    }

    /// Returns true if the applied leases of an orderly queue or a retry queue are about to change.
    pub(super) fn is_changing(&self, queue: &PopQueue) -> bool {
        self.changed.contains(queue) || self.changed_earlier.iter().any(|changed| changed.contains(queue))
    }

    /// Adds a command and returns its index.
    pub(super) fn push(&mut self, command: PopCommand) -> usize {
        let names = |queue: &PopQueue| queue.group.len() + queue.topic.len();
        let (names, numbers) = match &command {
            PopCommand::Start { group, topic, offsets } | PopCommand::Seek { group, topic, offsets } => {
                (group.len() + topic.len(), 2 * offsets.len())
            }
            PopCommand::Deliver { queue, offsets, .. } | PopCommand::Redeliver { queue, offsets, .. } => {
                (names(queue), offsets.len())
            }
            PopCommand::Acknowledge { queue, receipts } => (names(queue), 2 * receipts.len()),
            PopCommand::Postpone { queue, .. } | PopCommand::Expire { queue, .. } => (names(queue), 0),
            PopCommand::Release { group, .. } => (group.len(), 0),
            PopCommand::Commit(commits) => (
                commits.iter().map(|commit| commit.group.len() + commit.topic.len()).sum(),
                4 * commits.len(),
            ),
        };
        self.bytes_left = self.bytes_left.saturating_sub(COMMAND_BYTES + names + NUMBER_BYTES * numbers);
        self.commands.push(command);
        self.commands.len() - 1
    }

    /// Adds receipts to the last command. Returns false unless that acknowledges messages of the same queue.
    pub(super) fn extend_last(&mut self, of_queue: &PopQueue, more: &[Receipt]) -> bool {
        match self.commands.last_mut() {
            Some(PopCommand::Acknowledge { queue, receipts }) if queue == of_queue => receipts.extend(more),
            _ => return false,
        }
        self.bytes_left = self.bytes_left.saturating_sub(NUMBER_BYTES * 2 * more.len());
        true
    }

    fn defer(&mut self, queue: PopQueue, deferrals: Deferrals) {
        // Each of the three lists can have a command.
        let bytes =
            3 * (COMMAND_BYTES + queue.group.len() + queue.topic.len()) + NUMBER_BYTES * deferrals.len();
        self.bytes_left = self.bytes_left.saturating_sub(bytes);
        self.deferrals.push((queue, deferrals));
    }
}

/// A search that has to read from the disk or the archive.
pub(super) struct ColdSearch {
    pub(super) source: Source,
    pub(super) read: ColdRead,
}

/// The messages that a receive gets if the round is committed, and the index of the command for each batch.
pub(super) type Planned = (Popped, Vec<usize>);

pub(super) struct SubscriptionPlan<'a> {
    sources: &'a PlanSources,
    pub(super) round: &'a mut RoundPlan,
    group: &'a str,
    topic: &'a str,
    /// The kind of `topic` in this round.
    kind: QueueKind,
    /// Empty if the subscription has no retry queue.
    retry_topic: String,
    retry_queues: u32,
    cursors: HashMap<Source, u64>,
    /// The queue that may be read although it does not seem to be in memory, because a thread has just read it.
    loaded: Option<Source>,
    pub(super) cold: Option<ColdSearch>,
    /// The reason why the archive or a denied topic cannot be read, which a receive gets if it finds nothing else.
    unreadable: Option<Error>,
    /// Set for lite topics.
    pub(super) children: Option<ReadyChildren>,
    /// True if a queue may yield messages soon, without a new one arriving.
    pub(super) looks_again: bool,
    /// True if a search has stopped before the end of its queue without a message.
    pub(super) has_more: bool,
    /// True if the last receive has had to leave messages that the receives of other consumers may get.
    pub(super) leaves_messages: bool,
}

/// The messages that one search looks for.
#[derive(Clone, Copy)]
struct Wanted<'a> {
    offset: u64,
    max_messages: usize,
    max_bytes: usize,
    filter: &'a Filter,
    read_policy: &'a ReadPolicy,
}

/// One receive while its messages are collected.
struct Collection<'a> {
    receive: &'a Receive,
    group: Arc<SubscriptionGroup>,
    /// The read policies for the queues of the topic, and for those of its retries.
    read_policies: [Option<ReadPolicy>; 2],
    is_closed: bool,
    terms: LeaseTerms,
    messages_left: usize,
    bytes_left: usize,
    planned: Planned,
}

impl<'a> SubscriptionPlan<'a> {
    pub(super) fn new(
        sources: &'a PlanSources,
        round: &'a mut RoundPlan,
        Subscription { topic, group, .. }: &'a Subscription,
        loaded: Option<Source>,
    ) -> Self {
        let retry_topic =
            GroupTopic { group, topic }.queues(sources.replica.state()).next().unwrap_or_default();
        Self {
            sources,
            round,
            group,
            topic,
            kind: QueueKind::of(sources.replica.state(), topic, 0),
            retry_queues: retry_queue_count(sources.replica.state(), group, &retry_topic),
            retry_topic,
            cursors: HashMap::default(),
            loaded,
            cold: None,
            unreadable: None,
            children: None,
            looks_again: false,
            has_more: false,
            leaves_messages: false,
        }
    }

    /// Returns the group and the topic of a receive, if it may get messages now.
    fn check(&self, receive: &Receive) -> Result<(Arc<SubscriptionGroup>, Arc<Topic>), Error> {
        let sources = self.sources;
        let state = sources.replica.state();
        let group = sources.replica.popping_group(self.group, self.topic)?;
        let topic = readable_topic(&sources.replica, &sources.dynamic_config, &group, self.topic)?;
        let queues = topic.read_queues;
        if let Some(queue_id) = receive.queue_id.filter(|queue_id| *queue_id >= queues) {
            return Err(Error::NoReadQueue {
                topic: topic.name.clone(),
                queue_id: queue_id.cast_signed(),
                queues,
            });
        }
        if state.pops.count() >= IN_FLIGHT_MESSAGES_MAX {
            return Err(LimitReached::InFlightMessages(IN_FLIGHT_MESSAGES_MAX).into());
        }
        Ok((group, topic))
    }

    /// Returns the messages for a receive; `None` if there are none. The random number `turn` chooses the
    /// first queue.
    pub(super) fn plan(&mut self, receive: &Receive, turn: u64) -> Result<Option<Planned>, Error> {
        let sources = self.sources;
        let state = sources.replica.state();
        let (group, topic) = self.check(receive)?;
        let queues = topic.read_queues;
        if group.lite().is_some() {
            return Err(ChildError::Bound(group.name.clone()).into());
        }
        let retries = state.topics.get(&self.retry_topic);
        let order = QueueOrder {
            queues,
            retry_queues: self.retry_queues,
            queue_id: receive.queue_id,
            is_by_priority: !receive.is_orderly && follows_priorities(&topic, &group, turn),
        };
        let mut collection = self.begin(receive, &group);
        let mut refusal = Ok(());
        self.unreadable = None;
        let first_command = self.round.commands.len();
        for source in order.sources(Some(turn)) {
            let topic = if source.is_retry { retries.as_ref() } else { Some(&topic) };
            let Some(topic) = topic else { continue };
            if receive.is_probe() && self.has_message(&mut collection, source) {
                return Ok(Some(collection.planned));
            } else if !receive.is_probe() {
                // A queue that the group cannot begin holds up no other, and is not tried once for each queue.
                let is_refused = refusal.is_err() && self.look_at(source).1.is_none();
                if !is_refused && let Err(error) = self.collect(&mut collection, topic, source) {
                    refusal = Err(error);
                }
                let is_full = collection.messages_left == 0 || collection.bytes_left == 0;
                if is_full || order.is_by_priority && self.holds_up_lower(&collection, source) {
                    break;
                }
                // Each queue can add a command, even without a message, and the change has to fit into an entry.
                if self.round.bytes_left == 0 {
                    self.has_more = true;
                    break;
                }
            }
        }
        if !receive.is_probe() && (refusal.is_ok() || state.offsets.has_begun(self.group, self.topic)) {
            sources.offsets.readers.record_pop(self.group, self.topic, receive.wait, &receive.filter);
        }
        if !collection.planned.0.batches.is_empty() {
            return Ok(Some(collection.planned));
        }
        self.end_without_messages(first_command, refusal)
    }

    /// Returns the result of a receive that has found nothing, and whose commands begin at `first_command`.
    fn end_without_messages(
        &mut self,
        first_command: usize,
        refusal: Result<(), Error>,
    ) -> Result<Option<Planned>, Error> {
        // A search that goes on in the next round, or a load from the archive, may still find a message.
        if self.has_more {
            return Ok(None);
        }
        let refusal = self.unreadable.take().filter(|_| self.cold.is_none()).map_or(refusal, Err);
        refusal.map(|()| None).inspect_err(|_| self.restore_cursors(first_command))
    }

    /// Returns true if a queue has further messages that lower priorities must not overtake: they are being
    /// loaded or searched, or the answer has others already. A queue at a limit causes no empty answer.
    fn holds_up_lower(&mut self, collection: &Collection<'_>, source: Source) -> bool {
        if !self.has_more && self.cold.is_none() && collection.planned.0.batches.is_empty() {
            return false;
        }
        let (min, max) = self.sources.queues.offset_bounds(self.topic_of(source), source.queue_id);
        self.look_at(source).1.is_some_and(|cursor| cursor.max(min) < max)
    }

    /// Returns true if a push consumer has a retry of any priority in flight.
    fn has_retry(&self, owner: Option<u32>) -> bool {
        let pops = &self.sources.replica.state().pops;
        let is_own = |terms: LeaseTerms| terms.ends_with_owner && terms.owner == owner;
        let mut queues = (0..self.retry_queues).filter_map(|id| pops.get(self.group, &self.retry_topic, id));
        queues.any(|leases| leases.leases().any(|lease| is_own(lease.terms)))
    }

    /// Takes back the commands from `first` on that move a cursor, as a refused receive filters nothing out.
    fn restore_cursors(&mut self, first: usize) {
        for command in self.round.commands.split_off(first) {
            match command {
                PopCommand::Deliver { queue, from, to, .. } if from < to => {
                    let source = Source { is_retry: queue.topic != self.topic, queue_id: queue.queue_id };
                    self.cursors.insert(source, from);
                }
                other => self.round.commands.push(other),
            }
        }
    }

    fn begin<'r>(&self, receive: &'r Receive, group: &Arc<SubscriptionGroup>) -> Collection<'r> {
        let now_ms = self.round.now_ms;
        let terms = LeaseTerms {
            popped_ms: now_ms,
            since_ms: now_ms,
            invisible_ms: receive.invisible.as_millis().try_into().unwrap_or(u32::MAX),
            deliveries: 1,
            owner: receive.client_id.as_deref().map(short_id),
            ends_with_owner: receive.ends_with_client && receive.client_id.is_some(),
            attempt_id: receive.attempt_id,
        };
        let planned = (Popped { popped_ms: now_ms, ..Popped::default() }, Vec::new());
        Collection {
            receive,
            group: group.clone(),
            read_policies: [None, None],
            is_closed: DeliveryControl::is_closed(group, || receive.client_id.as_deref()),
            terms,
            messages_left: receive.max_messages,
            bytes_left: PULL_BYTES_MAX,
            planned,
        }
    }

    fn topic_of(&self, Source { is_retry, .. }: Source) -> &str {
        if is_retry { &self.retry_topic } else { self.topic }
    }

    fn kind_of(&self, source: Source) -> QueueKind {
        if source.is_retry {
            QueueKind::Retries
        } else if is_child(source.queue_id) {
            QueueKind::LiteTopic
        } else {
            self.kind
        }
    }

    fn queue_of(&self, source: Source) -> PopQueue {
        PopQueue {
            group: self.group.to_owned(),
            topic: self.topic_of(source).to_owned(),
            queue_id: source.queue_id,
        }
    }

    fn filter_of(&self, receive: &Receive, Source { is_retry, .. }: Source) -> Filter {
        if is_retry {
            Filter::All.for_reader(self.group, &self.retry_topic, QueueKind::Retries)
        } else {
            receive.filter.clone()
        }
    }

    /// Returns a queue's leases, and its first offset that was never popped if the group has begun the queue.
    fn look_at(&mut self, source: Source) -> (Option<Arc<QueueLeases>>, Option<u64>) {
        self.round.cost += QUEUE_COST;
        let state = self.sources.replica.state();
        let topic = self.topic_of(source);
        let leases = state.pops.get(self.group, topic, source.queue_id);
        let cursor = self.cursors.get(&source).copied().or(leases.as_ref().map(|leases| leases.next));
        (leases, cursor.or_else(|| state.offsets.get(self.group, topic, source.queue_id)))
    }

    /// Returns true if a receive would probably get a message from this queue.
    fn has_message(&mut self, collection: &mut Collection<'_>, source: Source) -> bool {
        let (leases, cursor) = self.look_at(source);
        if let Some(leases) = leases.filter(|_| collection.receive.is_orderly) {
            return !collection.is_closed && self.may_redeliver(collection, source, &leases);
        }
        let from = cursor
            .unwrap_or(0)
            .max(self.sources.queues.offset_bounds(self.topic_of(source), source.queue_id).0);
        let found = self.search_new(collection, source, from, 1, 1);
        found.is_some_and(|(found, _)| found.messages > 0 || found.next_offset < found.max_offset)
    }

    fn collect(
        &mut self,
        collection: &mut Collection<'_>,
        topic: &Topic,
        source: Source,
    ) -> Result<(), Error> {
        let receive = collection.receive;
        let (leases, cursor) = self.look_at(source);
        let from = match cursor {
            Some(cursor) => cursor,
            None => self.start(topic, source, receive.start)?,
        };
        if receive.is_orderly && !Mutation::PopPastUnacknowledged.is_on() {
            let queue = self.queue_of(source);
            let is_freed = self.round.freed.contains(&queue);
            if !is_freed && self.round.is_changing(&queue) {
                return Ok(());
            } else if self.sources.locks.is_locked(self.group, &topic.name, source.queue_id) {
                // A consumer that pulls in order has the queue, or a migration holds the group back.
                self.looks_again = true;
                return Ok(());
            } else if let Some(leases) = leases.as_ref().filter(|_| !is_freed) {
                self.redeliver(collection, source, leases);
                return Ok(());
            }
        }
        if !receive.is_orderly && leases.as_ref().is_some_and(|leases| leases.is_orderly) {
            // No orderly consumer will take these messages again, so they have to become retries.
            self.round.push(PopCommand::pass(self.queue_of(source), from..from, false));
        }
        let (min, max) = self.sources.queues.offset_bounds(&topic.name, source.queue_id);
        let queue = QueueReader::new(&self.sources.replica, &topic.name, source.queue_id);
        let is_beyond_end = from > max && queue.is_beyond_end(from);
        if is_beyond_end && leases.is_none() {
            // Such an offset is from a deleted or lost queue, so it says nothing about this one.
            self.round.push(PopCommand::pass(self.queue_of(source), from..min, receive.is_orderly));
            self.cursors.insert(source, min);
            self.has_more = true;
        }
        if from >= max {
            self.looks_again |= from > max && !is_beyond_end;
            return Ok(());
        }
        if self.round.cost >= ROUND_COST_MAX + PULL_COST_MAX {
            self.has_more = true;
            return Ok(());
        }
        if leases.as_ref().is_some_and(|leases| leases.count() >= IN_FLIGHT_PER_QUEUE_MAX) {
            self.looks_again = true;
            return Ok(());
        }
        let Collection { messages_left, bytes_left, .. } = *collection;
        let mut searched = self.search_new(collection, source, from.max(min), messages_left, bytes_left);
        let count = searched.as_ref().map_or(0, |(found, _)| found.messages as usize);
        let reading = Reading {
            group: &collection.group,
            topic: &topic.name,
            queue_id: source.queue_id,
            kind: self.kind_of(source),
            filter: &receive.filter,
        };
        let mut allowed = self.sources.delivery_control.admit(reading, count).unwrap_or(0);
        let found = searched.as_ref().filter(|_| source.is_retry && collection.terms.ends_with_owner);
        let isolated = found.and_then(|(_, runs)| collection.isolate(runs, |owner| self.has_retry(owner)));
        if allowed < count || isolated.is_some() {
            allowed = allowed.min(isolated.unwrap_or(count));
            self.looks_again = true;
            // The search has just read these messages.
            self.loaded = (allowed > 0).then_some(source);
            searched = self
                .loaded
                .and_then(|_| self.search_new(collection, source, from.max(min), allowed, bytes_left));
        }
        let Some((found, records)) = searched else { return Ok(()) };
        let parsed = records.iter().flat_map(|run| RecordIter::new(run).flatten());
        let of_records = || parsed.map(|record| record.queue_offset().cast_unsigned()).collect();
        let offsets =
            Some(found.taken.child_offsets).filter(|offsets| !offsets.is_empty()).unwrap_or_else(of_records);
        let message_bytes = records.iter().map(|run| run.len()).sum::<usize>() / offsets.len().max(1);
        if leases.is_some_and(|leases| !self.may_hold_more(topic, &leases, message_bytes)) {
            self.looks_again = true;
            return Ok(());
        }
        let queue = self.queue_of(source);
        if !found.deferred.is_empty() {
            self.round.defer(queue.clone(), found.deferred);
        }
        let to = found.next_offset.cast_unsigned();
        let messages: Vec<_> = offsets.iter().map(|offset| (*offset, 0)).collect();
        self.round.freed.remove(&queue);
        if receive.is_orderly {
            self.round.changed.insert(queue.clone());
        }
        let terms = collection.terms;
        let is_orderly = receive.is_orderly;
        let command = self.round.push(PopCommand::Deliver { queue, from, to, offsets, terms, is_orderly });
        self.cursors.insert(source, to);
        self.has_more |= messages.is_empty() && to < max;
        collection.planned.0.rest += max.saturating_sub(to);
        collection.add(
            command,
            PoppedBatch { is_retry: source.is_retry, queue_id: source.queue_id, messages, records },
        );
        Ok(())
    }

    /// Returns false if the disk could not carry more messages in flight, which would then keep their segment
    /// for good. Each queue may have one full answer anyway, so that no group stops another.
    fn may_hold_more(&self, topic: &Topic, leases: &QueueLeases, message_bytes: usize) -> bool {
        let queue_bytes = leases.count() * message_bytes;
        if queue_bytes < PULL_BYTES_MAX {
            return true;
        }
        let store = self.sources.replica.store();
        let Some((disk, spare)) = store.disk_state().zip(store.spare_bytes()) else { return true };
        let all_bytes = (self.sources.replica.state().pops.count() * message_bytes) as u64;
        let topic_bytes = all_bytes.min(queue_bytes as u64 * u64::from(topic.read_queues));
        2 * all_bytes.min(store.log().segment_bytes()) < spare
            && topic_bytes < disk.log_and_free_bytes() / 100 * IN_FLIGHT_DISK_PERCENT
    }

    /// Begins all queues of a topic in which the group has no offset, and returns the offset in `source`. Beginning only that
    /// queue would let the group skip what the others get until their first receive.
    fn start(&mut self, topic: &Topic, source: Source, start: StartAt) -> Result<u64, Error> {
        let PlanSources { replica, queues, offsets, .. } = self.sources;
        let is_new =
            |queue_id: &u32| replica.state().offsets.get(self.group, &topic.name, *queue_id).is_none();
        let new: Vec<_> = (0..topic.read_queues.max(source.queue_id + 1)).filter(is_new).collect();
        // A queue that was added to a topic has only messages that the group has not seen.
        let is_topic_new = !source.is_retry && new.len() == topic.read_queues as usize;
        // A simple consumer asks its topics and broker groups in turn, so its first receive here can come minutes after its start.
        // A pop that precedes its consumer's heartbeat counts as the subscription.
        let age = self.sources.delivery_control.subscriptions.subscription_age(self.group, &topic.name);
        let subscribed_ms = Some(queues.time_of_subscription(age.unwrap_or_default()));
        let first_offset = |queue_id: u32| {
            let first = queues.offset_bounds(&topic.name, queue_id).0;
            let offset = match start {
                StartAt::Last if is_topic_new => {
                    let newcomer = Newcomer { group: self.group, topic: &topic.name, subscribed_ms };
                    queues.start_of_pop(newcomer, queue_id)?
                }
                _ => queues.lane_start(self.group, &topic.name, queue_id).unwrap_or(first),
            };
            Ok(OffsetCommit { group: self.group.to_owned(), topic: topic.name.clone(), queue_id, offset })
        };
        let commits = new.into_iter().map(first_offset).collect::<Result<Vec<_>, Error>>()?;
        offsets.check_offset_limit(&commits)?;
        let offsets: Vec<_> = commits.iter().map(|commit| (commit.queue_id, commit.offset)).collect();
        self.cursors.extend(
            offsets.iter().map(|(queue_id, offset)| (Source { queue_id: *queue_id, ..source }, *offset)),
        );
        self.round.push(PopCommand::Start {
            group: self.group.to_owned(),
            topic: topic.name.clone(),
            offsets,
        });
        Ok(self.cursors.get(&source).copied().unwrap_or_default())
    }

    fn reading_of_redelivery<'c>(&'c self, collection: &'c Collection<'_>, source: Source) -> Reading<'c> {
        let Collection { group, receive, .. } = collection;
        Reading {
            group,
            topic: self.topic,
            queue_id: source.queue_id,
            kind: self.kind_of(Source::of_topic(source.queue_id)),
            filter: &receive.filter,
        }
    }

    /// Returns true if a message in flight has to wait for another consumer, because only that one's filter matches it.
    fn is_for_others(&self, collection: &Collection<'_>, read_policy: &ReadPolicy, record: &[u8]) -> bool {
        let state = self.sources.replica.state();
        let classifier = MessageClassifier {
            state,
            group: self.group,
            filter: &collection.receive.filter,
            read_policy,
            owners: Owners::unshared(),
        };
        !read_policy.is_empty() && classifier.verdict(record, &mut 0) == Verdict::Wait
    }

    fn may_redeliver(&self, collection: &Collection<'_>, source: Source, leases: &QueueLeases) -> bool {
        let Some((first, head)) = leases.messages_from(0).next().filter(|_| leases.is_orderly) else {
            return false;
        };
        let have_ended = || {
            let time = self.sources.replica.group().time_for_delayed_messages();
            time.is_some_and(|time| leases.have_ended(&time))
        };
        let has_attempts = || {
            i64::from(head.deliveries) <= i64::from(collection.group.retry_max_times.max(0))
                || self.sources.confirmations.may_pardon(&self.queue_of(source), first, head)
        };
        collection.repeats(&head) || have_ended() && has_attempts()
    }

    /// Collects the messages in flight of an orderly queue, if their time is over or the receive repeats the
    /// one that got them. Only the first has used up an attempt, as the others have waited behind it.
    fn redeliver(&mut self, collection: &mut Collection<'_>, source: Source, leases: &QueueLeases) {
        let head = leases.messages_from(0).next().filter(|_| self.may_redeliver(collection, source, leases));
        let Some((first, head)) = head else { return };
        let queue = self.queue_of(source);
        let is_pardoned = self.sources.confirmations.may_pardon(&queue, first, head);
        let is_free = is_pardoned || collection.repeats(&head);
        // After a second interruption the first message comes alone, in case another one was the cause.
        let count = if head.is_interrupted() && !is_free { 1 } else { collection.messages_left };
        let reading = self.reading_of_redelivery(collection, source);
        let read_policy = self.sources.delivery_control.read_policy_of_pop(reading, true);
        let Ok(count) = self.sources.delivery_control.admit(reading, count.min(leases.count())) else {
            self.looks_again = true;
            return;
        };
        let mut batch = PoppedBatch {
            is_retry: source.is_retry,
            queue_id: source.queue_id,
            messages: Vec::new(),
            records: Vec::new(),
        };
        // The offsets whose count of deliveries stays, and those whose count rises.
        let mut by_increase = [Vec::new(), Vec::new()];
        for (offset, terms) in leases.messages_from(0).take(count) {
            let wanted = Wanted {
                offset,
                max_messages: 1,
                max_bytes: 1,
                filter: &Filter::All,
                read_policy: ReadPolicy::none(),
            };
            let found = self
                .search(collection, source, wanted)
                .filter(|(found, _)| found.messages == 1 && found.next_offset.cast_unsigned() == offset + 1);
            let Some((_, records)) = found.filter(|_| batch.bytes() < collection.bytes_left) else { break };
            if records.iter().any(|record| self.is_for_others(collection, &read_policy, record)) {
                self.leaves_messages = true;
                self.looks_again = true;
                break;
            }
            let earlier = terms.deliveries.saturating_sub((is_free || offset != first).into());
            by_increase[usize::from(earlier == terms.deliveries)].push(offset);
            batch.messages.push((offset, earlier));
            batch.records.extend(records);
        }
        let mut command = None;
        for (deliveries, offsets) in (0..).zip(by_increase).filter(|(_, offsets)| !offsets.is_empty()) {
            let terms = LeaseTerms { deliveries, ..collection.terms };
            command = Some(self.round.push(PopCommand::Redeliver { queue: queue.clone(), offsets, terms }));
        }
        let Some(command) = command else { return };
        let left_out = leases.messages_from(0).skip(batch.messages.len());
        for (offset, terms) in left_out.filter(|(_, terms)| terms.deliveries > 0).take(POP_MESSAGES_MAX) {
            self.round.push(PopCommand::Postpone {
                queue: queue.clone(),
                receipt: Receipt { offset, popped_ms: terms.popped_ms },
                since_ms: self.round.now_ms,
                invisible_ms: 0,
                is_attempt: false,
            });
        }
        if is_pardoned {
            self.sources.confirmations.pardon(&queue, first);
        }
        self.round.changed.insert(queue);
        collection.add(command, batch);
    }

    /// Like [`Self::search`], for messages that were never popped.
    fn search_new(
        &mut self,
        collection: &mut Collection<'_>,
        source: Source,
        offset: u64,
        max_messages: usize,
        max_bytes: usize,
    ) -> Option<(ScanResult, Vec<LogSlice>)> {
        let receive = collection.receive;
        let topic = self.topic_of(source);
        let reading = Reading {
            group: &collection.group,
            topic,
            queue_id: source.queue_id,
            kind: self.kind_of(source),
            filter: &receive.filter,
        };
        let kept = &mut collection.read_policies[usize::from(source.is_retry)];
        let read_policy = kept
            .take()
            .unwrap_or_else(|| self.sources.delivery_control.read_policy_of_pop(reading, receive.is_orderly));
        let filter = &self.filter_of(receive, source);
        let found = self.search(
            collection,
            source,
            Wanted { offset, max_messages, max_bytes, filter, read_policy: &read_policy },
        );
        collection.read_policies[usize::from(source.is_retry)] = Some(read_policy);
        found
    }

    /// Returns the matching records from an offset on; `None` if no message could be looked at.
    fn search(
        &mut self,
        collection: &Collection<'_>,
        source: Source,
        Wanted { offset, max_messages, max_bytes, filter, read_policy }: Wanted<'_>,
    ) -> Option<(ScanResult, Vec<LogSlice>)> {
        let receive = collection.receive;
        let store = self.sources.replica.store();
        let is_loaded = self.loaded.take_if(|loaded| *loaded == source).is_some();
        let topic = self.topic_of(source);
        let search = QueueSearch {
            group: self.group,
            topic,
            queue_id: source.queue_id,
            kind: self.kind_of(source),
            offset: offset.cast_signed(),
            max_messages,
            max_bytes,
            filter,
            read_policy,
            denied: &receive.denied,
            held_from: match receive.is_orderly || receive.is_lite {
                _ if collection.is_closed => 0,
                true => self.sources.replica.state().barriers.held_from(self.group, topic, source.queue_id),
                false => NEVER,
            },
        };
        let replica = &self.sources.replica;
        let look = || find(replica, &search, if is_loaded { Reach::Disk } else { Reach::Memory });
        // Loads for all queues at once would push each other out of the cache.
        let found = match if replica.archive().is_expected() { cached_only(look) } else { look() } {
            Ok(found) => found,
            Err(obstacle) => {
                match obstacle {
                    Obstacle::OnDisk | Obstacle::InArchive if self.cold.is_none() => {
                        let full = QueueSearch {
                            max_messages: POP_MESSAGES_MAX,
                            max_bytes: PULL_BYTES_MAX,
                            ..search
                        };
                        self.cold = Some(ColdSearch { source, read: ColdRead::of(&full) });
                    }
                    Obstacle::Unreadable(StoreError::Archive(_)) | Obstacle::Denied(_) => {
                        self.unreadable = Some(obstacle.into())
                    }
                    _ => {}
                }
                self.looks_again = true;
                return None;
            }
        };
        self.round.cost += found.work;
        let is_for_others =
            if collection.is_closed { !collection.group.is_paused() } else { !read_policy.is_empty() };
        self.leaves_messages |= found.held_for.is_some() && is_for_others;
        let records = found
            .records(store)
            .filter(|_| matches!(found.status, PullStatus::Found | PullStatus::NoMatchedMessage));
        // Messages that expire during the search are passed by the next one.
        self.looks_again |= records.is_none() && found.next_offset < found.max_offset;
        Some((found, records?))
    }
}

impl Collection<'_> {
    /// Returns true if this receive repeats the one that got a message.
    fn repeats(&self, lease: &LeaseTerms) -> bool {
        lease.attempt_id.is_some() && lease.attempt_id == self.terms.attempt_id
    }

    /// Returns how many of these retries the answer may have; `None` if all. A message whose last delivery
    /// was interrupted gets an answer of its own, so that one which a client cannot read takes no other along.
    fn isolate(&mut self, runs: &[LogSlice], has_retry: impl FnOnce(Option<u32>) -> bool) -> Option<usize> {
        let records = runs.iter().flat_map(|run| RecordIter::new(run).flatten());
        let counts =
            records.map(|record| FailedDelivery::of_retry(&self.receive.group, &record).interruptions);
        let (before, interruptions) = counts.enumerate().find(|(_, count)| *count > 0)?;
        let has_to_wait = interruptions >= FREE_INTERRUPTIONS_MAX && has_retry(self.terms.owner);
        if before > 0 || has_to_wait || !self.planned.0.batches.is_empty() {
            return Some(before);
        }
        self.messages_left = 1;
        Some(1)
    }

    fn add(&mut self, command: usize, batch: PoppedBatch) {
        if !batch.messages.is_empty() {
            self.messages_left -= batch.messages.len();
            self.bytes_left = self.bytes_left.saturating_sub(batch.bytes());
            self.planned.0.batches.push(batch);
            self.planned.1.push(command);
        }
    }
}
