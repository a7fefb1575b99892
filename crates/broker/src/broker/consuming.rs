//! The operations for consumers and their groups that concern several parts of the broker.

use std::collections::BTreeSet;
use std::sync::Arc;

use raftmq_message::RecordView;
use raftmq_raft::Purpose;

use super::Broker;
use crate::clients::{Connection, SubscriptionLookup};
use crate::consume::interventions::{Intervention, Skip};
use crate::consume::lite::{ChildPosition, Eviction, SubscriptionChange};
use crate::consume::offsets::CommitOutcome;
use crate::consume::old_offsets::{GroupPlace, Requester};
use crate::consume::owed::{ConsumeState, PassReason, consume_state_of, pass_reason_of};
use crate::error::{Error, FilterError};
use crate::leader::{Entry, Leadership};
use crate::queue::filter::Filter;
use crate::queue::retry_queues::GroupTopic;
use crate::state::{BarrierCommand, Barriers, Reshaping, Subscriber, SubscriptionGroup};

/// Two consumer groups that [`Broker::check_offset_copy`] has accepted.
#[derive(Clone, Copy, Debug)]
pub struct OffsetCopy<'a> {
    source: &'a str,
    destination: &'a str,
}

impl<C: Connection> Broker<C> {
    /// Returns the filter for a subscription's expression. Pulls and pops share one cache of filters.
    ///
    /// # Errors
    /// The expression or its type is invalid.
    pub fn parse_filter(
        &self,
        expression: &str,
        expression_type: Option<&str>,
    ) -> Result<Filter, FilterError> {
        self.delivery_control.filters.parse(expression, expression_type)
    }

    /// Commits the offset that a consumer asks for, in either protocol.
    pub fn commit_offset(
        &self,
        requester: Requester,
        connection: u64,
        group: &str,
        topic: &str,
        queue_id: u32,
        offset: u64,
    ) -> Result<CommitOutcome, Error> {
        // The leader consumes what an ended lane has left, and would hand messages back again after a step backwards.
        if self.replica.state().groups.get(group).is_some_and(|group| group.is_ended_lane())
            && self.offsets.get(group, topic, queue_id).is_none_or(|committed| offset < committed)
        {
            return Ok(CommitOutcome::Ignored);
        }
        let place = GroupPlace { requester, ..self.group_place(connection, group, topic, queue_id) };
        self.offsets.commit_offset(group, topic, queue_id, place.offset_to_commit(offset))
    }

    /// Returns true if a commit would be ignored as a member's, but stored as a tool's.
    pub fn is_commit_only_for_tools(
        &self,
        connection: u64,
        group: &str,
        topic: &str,
        queue_id: u32,
        offset: u64,
    ) -> bool {
        self.group_place(connection, group, topic, queue_id).is_only_for_tools(offset)
    }

    pub(super) fn group_place<'a>(
        &'a self,
        connection: u64,
        group: &'a str,
        topic: &'a str,
        queue_id: u32,
    ) -> GroupPlace<'a> {
        let requester = Requester::Anyone;
        GroupPlace {
            replica: &self.replica,
            clients: &*self.clients,
            connection,
            requester,
            group,
            topic,
            queue_id,
        }
    }

    /// Notes that a client was told an offset of a queue. A broadcasting consumer asks for one when it has no offset
    /// of its own.
    pub fn note_offset_query(&self, connection: u64, topic: &str, queue_id: u32, offset: u64) {
        self.replica.state().removals.recent.note_told(connection, topic, queue_id, offset);
    }

    /// Returns the client id with which a connection has joined a consumer group.
    pub fn consumer_id(&self, group: &str, connection: u64) -> Option<Arc<str>> {
        self.clients.client_id(group, connection)
    }

    /// Writes the pending consumer offsets to the log.
    pub async fn flush_offsets(&self) {
        self.offsets.flush(&self.replica).await;
    }

    /// Changes a client's subscriptions to lite topics. Returns those that clients have lost or were denied,
    /// of which they have to be told.
    pub async fn subscribe_lite(
        &self,
        subscriber: &Subscriber,
        change: SubscriptionChange,
        names: &[String],
    ) -> Result<Vec<Eviction>, Error> {
        let members_of = |group: &str| self.clients.consumer_ids(group);
        Box::pin(self.lite.subscribe(subscriber, change, names, &members_of)).await
    }

    /// Returns the error with which [`Self::subscribe_lite`] would refuse a request now.
    pub fn check_lite_subscription(
        &self,
        subscriber: &Subscriber,
        change: SubscriptionChange,
        names: &[String],
    ) -> Result<(), Error> {
        let members_of = |group: &str| self.clients.consumer_ids(group);
        self.lite.check_subscription(subscriber, change, names, &members_of)
    }

    /// Moves a consumer group in the lite topics with these names, or in all that it is owed, and ends its leases
    /// there. Unless `is_force` is set, it moves only backwards. Returns the number of those in which it has moved.
    ///
    /// # Errors
    /// A lite topic cannot be read, or the new offsets are not stored.
    pub async fn seek_in_lite_topics(
        &self,
        group: &Arc<SubscriptionGroup>,
        names: Option<Vec<String>>,
        position: ChildPosition,
        is_force: bool,
    ) -> Result<usize, Error> {
        self.lite.seek(group, names, position, is_force).await
    }

    /// Returns the checks for an operator's action on a consumer group.
    pub fn intervention<'a>(&'a self, group: &'a str) -> Intervention<'a> {
        let audience = self.clients.audience(group, None);
        Intervention {
            replica: &self.replica,
            offsets: &self.offsets,
            delivery_control: &self.delivery_control,
            clients: self.clients(),
            traffic: self.traffic(),
            group,
            audience,
        }
    }

    /// Makes a dead letter of a message, and lets its consumer group go on without it. Returns false if the consumer group
    /// has moved since the skip was planned.
    ///
    /// # Errors
    /// The dead letter is not stored. The consumer group is then still owed the message.
    pub async fn skip_message(&self, skip: Skip) -> Result<bool, Error> {
        match skip {
            Skip::Lease(queue, receipt) => self.pop_service.make_dead_letter(queue, receipt).await,
            Skip::Offset(skip) => Box::pin(self.resets.skip_message(skip)).await,
        }
    }

    /// Checks that offsets can be copied between two consumer groups. The destination may be missing.
    ///
    /// # Errors
    /// Only one of them consumes the lite topics of a parent, or the destination is a lane or broadcasts.
    pub fn check_offset_copy<'a>(
        &self,
        source: &'a str,
        destination: &'a str,
    ) -> Result<OffsetCopy<'a>, Error> {
        self.intervention(destination).check_not_broadcasting("copy the offsets")?;
        let parent_of = |name| Some(self.replica.state().groups.get(name)?.lite()?.parent.to_owned());
        let reason = match (parent_of(source), parent_of(destination)) {
            _ if self.replica.state().groups.is_lane(destination) => format!(
                "cannot copy offsets to {destination}, because {destination} is a lane. A lane starts at \
                 the right offsets by itself"
            ),
            (Some(parent), other) if other.as_ref() != Some(&parent) => format!(
                "cannot copy the offsets, because {source} consumes the lite topics of {parent}: first \
                 create or change {destination} with the attribute lite.bind.topic={parent}"
            ),
            (None, Some(parent)) => format!(
                "cannot copy the offsets, because {destination} consumes the lite topics of {parent}, and \
                 {source} has no offsets in them. Instead, reset to a time"
            ),
            _ => return Ok(OffsetCopy { source, destination }),
        };
        Err(Error::ChangeRejected(reason))
    }

    /// Copies the offsets of one consumer group to another, for the topics that `is_selected` accepts.
    ///
    /// # Errors
    /// The offsets are not stored.
    pub async fn copy_offsets(
        &self,
        copy: OffsetCopy<'_>,
        is_selected: impl Fn(&str) -> bool + Clone + Send + Sync + 'static,
    ) -> Result<(), Error> {
        let OffsetCopy { source, destination } = copy;
        match self.replica.state().groups.get(destination).filter(|group| group.lite().is_some()) {
            Some(bound) if bound.lite().is_some_and(|lite| is_selected(lite.parent)) => {
                self.lite.copy_offsets(source, bound).await?;
            }
            Some(_) => return Ok(()),
            None => self.resets().copy_offsets(source, destination, is_selected.clone()).await?,
        }
        self.hold_like(source, destination, is_selected).await
    }

    /// Makes a consumer group wait at the same barriers as the one whose offsets it gets.
    async fn hold_like(
        &self,
        source: &str,
        reader: &str,
        is_selected: impl Fn(&str) -> bool,
    ) -> Result<(), Error> {
        if self.replica.group().feature_level() < Barriers::HOLD_FEATURE_LEVEL {
            return Ok(());
        }
        for barrier in self.replica.state().barriers.all() {
            let Reshaping { id, ref topic, .. } = barrier.reshaping;
            if let Some(&phase) = barrier.held.get(source).filter(|_| is_selected(topic)) {
                let hold =
                    BarrierCommand::Hold { id, topic: topic.clone(), reader: reader.to_owned(), phase };
                self.change_barriers(|_| hold).await?;
            }
        }
        Ok(())
    }

    pub(super) async fn change_barriers(
        &self,
        command: impl FnOnce(u64) -> BarrierCommand,
    ) -> Result<(), Error> {
        let leadership = Leadership::current(&self.replica)?;
        let command = command(self.replica.store().max_physical_offset());
        leadership
            .write(Entry::command::<Barriers>(Purpose::Consumption, &command)?)
            .in_time()
            .await
            .map(drop)
    }

    /// Returns the sorted names of the consumer groups that have offsets in a topic, subscribe to it, or are bound to it.
    pub fn groups_of_topic(&self, topic: &str) -> Vec<String> {
        Vec::from_iter(self.groups_of_topics(&[topic]).pop().unwrap_or_default())
    }

    /// Returns the [consumer groups](Self::groups_of_topic) of each of some topics, which are sorted by name. It goes through
    /// the consumer groups only once.
    pub fn groups_of_topics(&self, topics: &[&str]) -> Vec<BTreeSet<String>> {
        let mut groups = vec![BTreeSet::new(); topics.len()];
        let mut add = |group: &str, topic: &str| {
            if let Ok(at) = topics.binary_search(&topic) {
                groups[at].insert(group.to_owned());
            }
        };
        self.replica.state().offsets.for_each_name(&mut add);
        self.clients.for_each_subscription(&mut add);
        for lite in self.replica.state().groups.all().iter().filter_map(|group| group.lite()) {
            add(lite.name, lite.parent);
        }
        groups
    }

    /// Returns what has become of a message in a consumer group, or `None` if that is unknown. May block on the disk.
    pub fn consume_state_of(&self, group: &str, message: &RecordView<'_>) -> Option<ConsumeState> {
        consume_state_of(&self.replica, &self.views.index, group, message)
    }

    /// Tells how a consumer group got past a message whose state is [`ConsumeState::Passed`]. May block on the disk.
    pub fn pass_reason_of(&self, group: &str, message: &RecordView<'_>) -> PassReason {
        pass_reason_of(&self.replica, &self.views.index, group, message).unwrap_or(PassReason::Unknown)
    }

    /// Counts the messages of a topic that a consumer group has sent back and not got again. May block on the disk.
    ///
    /// # Errors
    /// A message cannot be read.
    pub fn count_sent_back(&self, pair: GroupTopic<'_>) -> Result<u64, Error> {
        self.retries.count_sent_back(pair)
    }
}
