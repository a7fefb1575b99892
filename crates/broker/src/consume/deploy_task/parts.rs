//! [`DeployTaskParts`]: the parts of the broker that the steps of the deploy task use, and the helpers that they share.

use std::collections::BTreeSet;
use std::sync::Arc;

use raftmq_message::topic::dlq_topic;

use crate::clients::readers::Protocol;
use crate::clients::{ClientRegistry, Connection};
use crate::consume::deploy::DeliveryControl;
use crate::consume::offsets::PendingOffsets;
use crate::consume::owed::{Retries, is_bound, is_reached, topics_of};
use crate::consume::pop::PopService;
use crate::consume::resets::OffsetResetter;
use crate::counters::traffic::Traffic;
use crate::error::Error;
use crate::leader::Leadership;
use crate::metadata::ConsumerGroupRegistry;
use crate::produce::waiting_timers::WaitingTimers;
use crate::queue::queues::QueueLookup;
use crate::queue::retry_names::is_retry_queue;
use crate::replica::Replica;
use crate::state::{OffsetCommit, Topic};

pub(crate) struct DeployTaskParts<'a, C: Connection> {
    pub(crate) replica: &'a Arc<Replica>,
    pub(crate) clients: &'a ClientRegistry<C>,
    pub(crate) groups: &'a ConsumerGroupRegistry,
    pub(crate) offsets: &'a PendingOffsets,
    pub(crate) queues: &'a Arc<QueueLookup>,
    pub(crate) retries: &'a Arc<Retries>,
    pub(crate) resets: &'a OffsetResetter,
    pub(crate) pops: &'a PopService,
    pub(crate) delivery_control: &'a Arc<DeliveryControl>,
    pub(crate) traffic: &'a Traffic,
    pub(crate) timers: &'a Arc<WaitingTimers>,
}

impl<C: Connection> DeployTaskParts<'_, C> {
    /// Returns the topics whose own queues a consumer group reads or has read.
    pub(super) fn topics_of(&self, group: &str) -> Vec<Arc<Topic>> {
        let mut names: BTreeSet<_> = topics_of(self.replica, group);
        names.extend(self.clients.subscribed_topics(group));
        // The offset of an ended lane among its dead letters only says how many its base group has taken over.
        let has_ended = self.replica.state().groups.get(group).is_some_and(|group| group.is_ended_lane());
        let dead_letters = has_ended.then(|| dlq_topic(group));
        names.retain(|name| {
            !is_retry_queue(name)
                && dead_letters.as_ref() != Some(name)
                && !is_bound(self.replica, group, name)
        });
        names.iter().filter_map(|name| self.replica.state().topics.get(name)).collect()
    }

    /// Returns true if a consumer group pulls or pops a topic now.
    pub(super) fn reads(&self, group: &str, topic: &str) -> bool {
        [Protocol::Pull, Protocol::Pop]
            .into_iter()
            .any(|protocol| self.offsets.readers.reads(protocol, group, topic))
    }

    /// Returns true if a consumer group has consumed the messages of a topic before a physical offset.
    pub(super) async fn has_passed(
        &self,
        group: &str,
        topic: &str,
        physical_offset: u64,
    ) -> Result<bool, Error> {
        self.is_reached(Some(group.to_owned()), topic, physical_offset).await
    }

    /// Returns true if a topic has no message left from before a physical offset.
    pub(super) async fn has_expired(&self, topic: &str, physical_offset: u64) -> Result<bool, Error> {
        self.is_reached(None, topic, physical_offset).await
    }

    async fn is_reached(
        &self,
        group: Option<String>,
        topic: &str,
        physical_offset: u64,
    ) -> Result<bool, Error> {
        let topic = topic.to_owned();
        let read = move |replica: &Replica| is_reached(replica, group.as_deref(), &topic, physical_offset);
        Ok(self.replica.read(read).await??)
    }

    /// Like [`Self::has_passed`], for a consumer group and those members of its lane set that have begun the topic.
    pub(super) async fn lane_set_has_passed(
        &self,
        group: &str,
        topic: &str,
        physical_offset: u64,
    ) -> Result<bool, Error> {
        let state = self.replica.state();
        let lane_set = state.lanes.lane_set_of(group);
        let others = lane_set.iter().flat_map(|lane_set| lane_set.members());
        let others: Vec<_> =
            others.filter(|other| *other != group && state.offsets.has_begun(other, topic)).collect();
        for member in others {
            if !self.has_passed(member, topic, physical_offset).await? {
                return Ok(false);
            }
        }
        self.has_passed(group, topic, physical_offset).await
    }

    /// Gives a consumer group an offset in each queue of a topic in which it has none. `start` may block on the disk.
    pub(super) async fn begin_queues(
        &self,
        leadership: &Leadership,
        group: &str,
        topic: &Topic,
        start: impl Fn(&QueueLookup, u32) -> u64 + Clone + Send + 'static,
    ) -> Result<(), Error> {
        let is_missing = |queue_id: &u32| self.offsets.get(group, &topic.name, *queue_id).is_none();
        let missing: Vec<_> = (0..topic.read_queues).filter(is_missing).collect();
        if missing.is_empty() {
            return Ok(());
        }
        let queues = self.queues.clone();
        let find = move |_: &Replica| Vec::from_iter(missing.into_iter().map(|id| (id, start(&queues, id))));
        let offsets = self.replica.read(find).await?;
        let commit = |&(queue_id, offset): &(u32, u64)| OffsetCommit {
            group: group.to_owned(),
            topic: topic.name.clone(),
            queue_id,
            offset,
        };
        let mut leadership = leadership.clone();
        // The consumer group must not get offsets after its deletion.
        let lock = leadership.lock_commits().await;
        if self.replica.state().groups.has(group) {
            self.offsets.write_starts(&lock, offsets.iter().map(commit).collect()).await?;
        }
        Ok(())
    }
}
