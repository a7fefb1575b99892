//! The operations with which a cluster changes the queues of a topic and keeps the order of each key. `state/barriers.rs`
//! describes the idea. The operators' service calls these operations on all broker groups that have the topic.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use raftmq_message::RecordView;
use raftmq_store::StoreError;

use super::Broker;
use crate::clients::{Client, Connection, ConsumeType};
use crate::consume::broadcasters::{Roster, write_in_parts};
use crate::consume::owed::{Backlog, LiteLag, is_bound};
use crate::counters::pullers::LastPull;
use crate::error::Error;
use crate::leader::Leadership;
use crate::queue::QueueKind;
use crate::queue::reader::QueueReader;
use crate::state::{
    Barrier, BarrierCommand, Broadcaster, BroadcasterKey, Named, NamedCommand, NewQueue, PastBarrier,
    Reshaping, RoutePhase, Stage, Topic,
};

/// A send is checked and gets its queue just before it is proposed. So this long after a change of the rules for sends,
/// all sends from before that change are in the log.
pub const SENDS_IN_PROGRESS_TIME: Duration = Duration::from_millis(500);

/// A broadcasting consumer that may read queues which take no more sends.
pub struct BroadcastReader<C> {
    pub group: String,
    pub client: Client<C>,
    /// True if the consumer reads such a queue, and this member has not seen it at the end of that queue.
    pub is_behind: bool,
    /// The last pull of its connection in each such queue, by topic and queue id.
    pub pulls: BTreeMap<(String, u32), LastPull>,
    /// The topics and queue ids of the other such queues with messages that the consumer has not pulled from this member. It
    /// needs them only if its application has assigned them to it.
    pub unseen: BTreeSet<(String, u32)>,
}

impl<C: Connection> Broker<C> {
    /// Returns the consumer groups that keep their progress in a topic on this broker group.
    pub fn readers_of(&self, topic: &str) -> Vec<String> {
        let mut groups = self.groups_of_topic(topic);
        groups.retain(|group| {
            self.replica.state().offsets.has_begun(group, topic)
                || is_bound(&self.replica, group, topic)
                || self.locks.has_locks(group)
        });
        let awaited = self.replica.state().awaited_readers.all();
        let subscribers = awaited.iter().filter(|known| known.is_subscriber()).map(|known| known.key());
        groups.extend(subscribers.filter(|key| key.topic == topic).map(|key| key.group.to_owned()));
        groups.sort_unstable();
        groups.dedup();
        groups
    }

    /// Returns the number of messages at the end of a queue that a consumer has pulled past, if no filter of its consumer group
    /// matches any of them. A lite pull consumer never commits these. May block on the disk.
    pub fn unwanted_tail(&self, group: &str, topic: &str, backlog: &Backlog) -> u64 {
        self.unwanted_below(group, topic, backlog, backlog.max_offset)
    }

    /// Like [`Self::unwanted_tail`], for a consumer that cannot pull beyond `end`.
    fn unwanted_below(&self, group: &str, topic: &str, backlog: &Backlog, end: u64) -> u64 {
        let mut tail = backlog.next..end;
        let has_passed = |client: &Client<C>| {
            let pulled =
                self.traffic().pull_of_connection(group, topic, backlog.queue_id, client.connection.id());
            pulled.is_some_and(|pull| pull.offset >= tail.end.cast_signed())
        };
        if tail.is_empty()
            || QueueKind::of_topic(topic) != QueueKind::Ordinary
            || !self.clients.consumer_clients(group).iter().any(has_passed)
        {
            return 0;
        }
        let other_filters = self.delivery_control.other_filters(group, topic);
        let lane_set = self.replica.state().lanes.lane_set_of(group);
        let is_unwanted = |record: RecordView<'_>| {
            !other_filters.iter().any(|other_filter| other_filter.wants(lane_set.as_deref(), &record, &mut 0))
        };
        let reader = QueueReader::new(&self.replica, topic, backlog.queue_id);
        let is_unwanted_at = |offset: u64| matches!(reader.unexpired_message(offset), Ok(Some(slice)) if RecordView::parse(&slice).is_ok_and(is_unwanted));
        if !other_filters.is_empty() && tail.all(is_unwanted_at) { end - backlog.next } else { 0 }
    }

    /// Returns the topic, the id and the end of each queue that has messages and takes no more sends.
    fn closed_queues<'a>(&self, topics: &'a [Arc<Topic>]) -> Vec<(&'a str, u32, u64)> {
        let mut ends = Vec::new();
        for topic in topics {
            for queue_id in topic.sent_queues()..topic.read_queues {
                let (first, end) = self.queues.offset_bounds(&topic.name, queue_id);
                ends.extend((first < end).then_some((topic.name.as_str(), queue_id, end)));
            }
        }
        ends
    }

    /// Returns the running and the stopped broadcasting consumers that may need those queues of these topics which take no
    /// more sends.
    pub fn known_broadcasters(&self, topics: &[Arc<Topic>]) -> Vec<Arc<Broadcaster>> {
        let closed = BTreeSet::from_iter(self.closed_queues(topics).into_iter().map(|(topic, ..)| topic));
        let state = self.replica.state();
        let mut known = if closed.is_empty() { Vec::new() } else { state.broadcasters.all() };
        let unnamed = state.broadcast_places.all().into_iter().filter(|place| {
            // A consumer can turn out to be a clustering one.
            let BroadcasterKey { group, topic, .. } = BroadcasterKey::of_name(&place.name);
            place.expires_ms.is_some()
                && !topic.is_some_and(|topic| state.offsets.has_begun(group, topic))
                && (self.clients.is_broadcasting(group) || self.clients.consume_settings(group).is_none())
        });
        known.extend(unnamed.map(|place| {
            let key = BroadcasterKey::of_name(&place.name);
            let client_id = place.clues.client_id.as_deref().unwrap_or(key.client_id);
            Arc::new(Broadcaster {
                name: BroadcasterKey { client_id, ..key }.name(),
                ..Broadcaster::default()
            })
        }));
        known.retain(|known| {
            let BroadcasterKey { group, topic, .. } = known.key();
            state.groups.has(group) && topic.is_none_or(|topic| closed.contains(topic))
        });
        known
    }

    /// Enters the broadcasting consumers that have started since the deploy task's last round.
    ///
    /// # Errors
    /// This member is not the leader, the table is full, or the change is not stored.
    pub async fn remember_broadcasters(&self) -> Result<(), Error> {
        self.roster().enter_running(&Leadership::current(&self.replica)?).await
    }

    pub(super) fn roster(&self) -> Roster<'_, C> {
        Roster { replica: &self.replica, clients: &self.clients }
    }

    /// Lets this broker group keep a topic's queues for broadcasting consumers that another broker group has seen.
    ///
    /// # Errors
    /// This member is not the leader, or the change is not stored.
    pub async fn adopt_broadcasters(&self, keys: Vec<BroadcasterKey<'_>>) -> Result<(), Error> {
        self.roster().adopt(&Leadership::current(&self.replica)?, keys).await
    }

    /// Forgets the broadcasting consumers of a consumer group that do not run, and returns their client ids.
    ///
    /// # Errors
    /// This member is not the leader, or the change is not stored.
    pub async fn forget_stopped_broadcasters(&self, group: &str) -> Result<BTreeSet<String>, Error> {
        self.roster().forget_stopped(&Leadership::current(&self.replica)?, group).await
    }

    /// Returns the connected broadcasting consumers that may read those queues of these topics which take no more sends.
    pub fn broadcast_readers(&self, topics: &[Arc<Topic>]) -> Vec<BroadcastReader<C>> {
        let ends = self.closed_queues(topics);
        let mut readers = Vec::new();
        for group in self.clients.consumer_groups() {
            let subscribed = BTreeSet::from_iter(self.clients.subscribed_topics(&group));
            let may_assign = self
                .clients
                .consume_settings(&group)
                .is_some_and(|settings| settings.kind == ConsumeType::Actively);
            let mut ends =
                ends.iter().filter(|(topic, ..)| may_assign || subscribed.contains(*topic)).peekable();
            let clients = self.clients.broadcasters(&group);
            if clients.is_empty() || ends.peek().is_none() {
                continue;
            }
            for client in clients {
                let mut reader = BroadcastReader {
                    group: group.clone(),
                    client,
                    is_behind: false,
                    pulls: BTreeMap::new(),
                    unseen: BTreeSet::new(),
                };
                for &(topic, queue_id, end) in ends.clone() {
                    match self.traffic().pull_of_connection(
                        &group,
                        topic,
                        queue_id,
                        reader.client.connection.id(),
                    ) {
                        Some(pull) => {
                            reader.pulls.insert((topic.to_owned(), queue_id), pull);
                            reader.is_behind |= pull.offset < end.cast_signed()
                                || self.skips_new_queue(&reader, topic, queue_id)
                        }
                        None if subscribed.contains(topic) => reader.is_behind = true,
                        None => drop(reader.unseen.insert((topic.to_owned(), queue_id))),
                    }
                }
                readers.push(reader);
            }
        }
        readers
    }

    /// Returns true if a consumer still has to be sent to the start of a queue that is new to it.
    fn skips_new_queue(&self, reader: &BroadcastReader<C>, topic: &str, queue_id: u32) -> bool {
        let state = self.replica.state();
        let name =
            BroadcasterKey { group: &reader.group, topic: Some(topic), client_id: &reader.client.id }.name();
        let queue = NewQueue { name, queue_id, connection: reader.client.connection.id() };
        !state.broadcast_pulls.has_begun(&queue)
            && state.broadcasters.get(&queue.name).is_some_and(|known| known.is_new_queue(queue_id))
    }

    /// Lets consumer groups begin a topic at its first messages, unless they have begun it. A consumer that finds no offset
    /// on a further broker group could otherwise start at the end of its queues.
    ///
    /// # Errors
    /// The offsets are not stored.
    pub async fn begin_topic(&self, topic: &str, groups: &[String]) -> Result<(), Error> {
        let state = self.replica.state();
        let queues = state.topics.existing_topic(topic)?.read_queues;
        let is_new = |group: &&String| {
            state.groups.has(group)
                && !state.offsets.has_begun(group, topic)
                && !state.awaited_readers.has_subscriber(group, topic)
                && !is_bound(&self.replica, group, topic)
        };
        for group in groups.iter().filter(is_new) {
            for queue_id in 0..queues {
                self.offsets.commit_offset(
                    group,
                    topic,
                    queue_id,
                    self.queues.offset_bounds(topic, queue_id).0,
                )?;
            }
        }
        self.flush_offsets().await;
        Ok(())
    }

    /// Stores the barrier for a change whose new routes do not exist yet.
    ///
    /// # Errors
    /// This member is not the leader, or an upgrade is not finished.
    pub async fn prepare_barrier(&self, reshaping: Reshaping) -> Result<(), Error> {
        self.change_barriers(|log_end| BarrierCommand::Prepare { reshaping, log_end }).await
    }

    /// Advances all barriers of a change to a stage.
    ///
    /// # Errors
    /// This member is not the leader.
    pub async fn advance_barriers(&self, id: u64, stage: Stage) -> Result<(), Error> {
        if stage > Stage::Switched {
            self.cancel_unswitched_spreads(id).await?;
        }
        for next in [Stage::Switched, Stage::Renewed, Stage::Closed].into_iter().filter(|next| *next <= stage)
        {
            let barriers = self.replica.state().barriers.all();
            if barriers.iter().any(|barrier| barrier.reshaping.id == id && barrier.stage < next) {
                if next != Stage::Renewed {
                    tokio::time::sleep(SENDS_IN_PROGRESS_TIME).await;
                }
                if next == Stage::Closed {
                    Box::pin(self.remember_barriers(id)).await?;
                }
                self.change_barriers(|log_end| BarrierCommand::Advance { id, stage: next, log_end }).await?;
            }
        }
        Ok(())
    }

    async fn remember_barriers(&self, id: u64) -> Result<(), Error> {
        if self.replica.group().feature_level() < PastBarrier::FEATURE_LEVEL {
            return Ok(());
        }
        let state = self.replica.state();
        let log_end = self.replica.store().max_physical_offset();
        let now_ms = self.replica.group().clock().now_ms();
        let mut closing = state.barriers.all();
        closing.retain(|barrier| barrier.reshaping.id == id && state.topics.has(&barrier.reshaping.topic));
        let commands =
            closing.iter().map(|barrier| NamedCommand::Put(PastBarrier::of(barrier, log_end, now_ms)));
        write_in_parts(&Leadership::current(&self.replica)?, commands.collect()).await
    }

    /// Lets consumer groups consume up to these phases of a barrier, except those that have just been reset.
    ///
    /// # Errors
    /// This member is not the leader.
    pub async fn release_readers(
        &self,
        barrier: &Barrier,
        mut readers: Vec<(String, RoutePhase)>,
    ) -> Result<(), Error> {
        readers.retain(|(group, _)| !self.resets().rewinds.is_under_way(group));
        if readers.is_empty() {
            return Ok(());
        }
        let Reshaping { id, ref topic, .. } = barrier.reshaping;
        self.change_barriers(|_| BarrierCommand::Release { id, topic: topic.clone(), readers }).await
    }

    /// Returns the first phase of a barrier that a consumer group has not consumed on this broker group. May block on the disk.
    ///
    /// # Errors
    /// A queue cannot be read now.
    pub fn first_unconsumed_phase(&self, barrier: &Barrier, group: &str) -> Result<RoutePhase, StoreError> {
        for phase in [RoutePhase::Old, RoutePhase::Mixed] {
            if !self.has_consumed(barrier, group, phase)? {
                return Ok(phase);
            }
        }
        Ok(RoutePhase::New)
    }

    fn has_consumed(&self, barrier: &Barrier, group: &str, phase: RoutePhase) -> Result<bool, StoreError> {
        let replica = &self.replica;
        let name = &barrier.reshaping.topic;
        // A release is final, so messages count even while their topic or queue is not readable.
        let topic = replica.state().topics.get(name);
        let Some((topic, settings)) = topic.zip(replica.state().groups.get(group)) else { return Ok(true) };
        let dispatched = replica.store().dispatched_physical_offset();
        if let Some(lite) = settings.lite().filter(|lite| lite.parent == name) {
            let end = barrier.end_of(phase, 0);
            return Ok(end <= dispatched
                && LiteLag::of(replica, lite)?.oldest.is_none_or(|oldest| oldest.physical_offset >= end));
        }
        for queue_id in 0..topic.queues() {
            let end = barrier.end_of(phase, queue_id);
            if end > dispatched {
                return Ok(false);
            }
            let first_later = QueueReader::new(replica, name, queue_id).offset_from(end)?;
            let backlog = Backlog::replicated(replica, group, name, queue_id);
            if backlog.in_flight_below(first_later) > 0
                || backlog.lag_below(first_later) > 0
                    && self.unwanted_below(group, name, &backlog, first_later) == 0
            {
                return Ok(false);
            }
        }
        Ok(true)
    }
}
