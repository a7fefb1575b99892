//! The operations and reports for the deployment of consumers that concern several parts of the broker.

use raftmq_message::RecordView;
use raftmq_message::topic::retry_topic;
use raftmq_raft::Purpose;

use super::Broker;
use crate::clients::readers::Protocol;
use crate::clients::{Connection, ConsumeType, SubscriptionLookup};
use crate::consume::deploy::Pace;
use crate::error::Error;
use crate::leader::{Entry, Leadership};
use crate::produce::send::SendBack;
use crate::queue::reader::record_at;
use crate::replica::Replica;
use crate::state::{DEPLOYMENT_FEATURE_LEVEL, Deferred, DeferredCommand, PopQueue, SubscriptionGroup, Topic};

impl<C: Connection> Broker<C> {
    /// Returns the part that keeps consumer groups within their rate limits.
    pub fn pace(&self) -> &Pace {
        &self.delivery_control.pace
    }

    /// Records that a consumer group is still owed a message that it has failed, while its retry cannot be stored. The
    /// record takes a few bytes, and becomes the retry later.
    ///
    /// # Errors
    /// The message is not stored, the consumer group cannot have further deferred messages, or the log refuses the record too.
    pub async fn defer_failed_message(&self, send_back: &SendBack<'_>) -> Result<(), Error> {
        let SendBack { group, offset, .. } = *send_back;
        let leadership = Leadership::current(&self.replica)?;
        self.replica.check_feature_level(DEPLOYMENT_FEATURE_LEVEL, "a deferred message")?;
        let state = self.replica.state();
        let has_retries = state.groups.get(group).is_some_and(|settings| settings.retry_queues > 0);
        if !has_retries || !state.deferred.has_room(group) {
            return Err(Error::ChangeRejected(format!("no message of {group} can be deferred")));
        }
        let name = group.to_owned();
        let find = move |replica: &Replica| {
            let slice = record_at(replica, offset.try_into().ok()?)?;
            let record = RecordView::parse(&slice).ok()?;
            let queue = PopQueue::new(&name, record.topic(), record.queue_id().cast_unsigned());
            Some(DeferredCommand::Add { queue, offsets: vec![record.queue_offset().cast_unsigned()] })
        };
        let command = self.replica.read(find).await?.ok_or(Error::MessageNotFound(offset))?;
        leadership
            .write(Entry::command::<Deferred>(Purpose::Consumption, &command)?)
            .in_time()
            .await
            .map(drop)
    }

    /// Returns the ids of the consumers that have been drained: they get no messages, and have finished those that they had.
    pub fn drained_consumers(&self, group: &str) -> Vec<String> {
        let state = self.replica.state();
        let Some((known, settings)) = state.deployments.get(group).zip(state.groups.get(group)) else {
            return Vec::new();
        };
        known
            .drained
            .iter()
            .filter(|id| settings.draining().any(|draining| draining == *id))
            .cloned()
            .collect()
    }

    /// Returns the ids of the consumers among which the queues of a consumer group are divided. If all are drained, they
    /// keep their queues.
    pub fn assignable_consumers(&self, group: &str) -> Vec<String> {
        let mut ids = self.clients.consumer_ids(group);
        let drained = self.drained_consumers(group);
        if !ids.iter().all(|id| drained.contains(id)) {
            ids.retain(|id| !drained.contains(id));
        }
        ids
    }

    /// Returns true if a running consumer commits the end of messages that it had fetched before a reset. The consumer's
    /// pulls tell such a commit from one after a seek.
    pub fn is_commit_from_before_reset(
        &self,
        connection: u64,
        group: &str,
        topic: &str,
        queue_id: u32,
        offset: u64,
    ) -> bool {
        let Some(floor) = self.replica.state().reset_floors.get(group, topic, queue_id) else { return false };
        let pulled =
            self.traffic.last_pull(group, topic, queue_id).map(|pull| pull.offset.max(0).cast_unsigned());
        let batch = self.dynamic_config.current().pull_messages_max() as u64;
        let is_behind = offset < floor && pulled.is_none_or(|pulled| pulled >= floor);
        let is_ahead = offset > floor && pulled.is_some_and(|pulled| offset > pulled.saturating_add(batch));
        (is_behind || is_ahead)
            && self.offsets.get(group, topic, queue_id) == Some(floor)
            && self.clients.client_id(group, connection).is_some()
    }

    /// Deletes the offsets that a consumer group has in one topic, with its retries and deferred messages of that topic.
    ///
    /// # Errors
    /// The consumer group still needs these offsets, or the deletion is not stored.
    pub async fn delete_offsets(&self, group: &str, topic: &Topic) -> Result<(), Error> {
        let name = &topic.name;
        let state = self.replica.state();
        let is_subscribed =
            self.clients.audience(group, None).is_some_and(|audience| audience.subscribes_to(name));
        let base =
            state.lanes.lane_set_of(group).map(|lane_set| lane_set.base.clone()).filter(|base| base != group);
        let reason = if *name == retry_topic(group)
            || state.groups.get(group).is_some_and(|group| group.lite().is_some())
        {
            format!(
                "{group} needs its offsets in {name}, so they cannot be deleted: to skip the messages, \
                 reset the offsets"
            )
        } else if is_subscribed {
            format!(
                "cannot delete the offsets, because running consumers of {group} subscribe to {name}: \
                 stop them, or reset the offsets instead"
            )
        } else if let Some(base) = base.filter(|base| state.offsets.has_begun(base, name)) {
            format!(
                "cannot delete the offsets, because {group} is a lane of {base}, which reads {name}: \
                 delete the offsets of {base} first"
            )
        } else if state.lanes.lane_set_of(group).is_some_and(|lane_set| {
            lane_set.base == group && self.delivery_control.is_wanted_by_relatives(&lane_set, group, name)
        }) {
            format!(
                "cannot delete the offsets, because a lane of {group} subscribes to {name}: end that lane first, \
                 and run the consumers of {group} until they have taken it over"
            )
        } else {
            return Box::pin(self.resets.delete_offsets(group, topic)).await;
        };
        Err(Error::ChangeRejected(reason))
    }

    /// Returns the FIFO topics that the running consumers of a consumer group read without keeping their order.
    pub fn topics_read_out_of_order(&self, group: &SubscriptionGroup) -> Vec<String> {
        let name = &group.name;
        let state = self.replica.state();
        let audience = self.clients.audience(name, None).filter(|audience| !audience.is_broadcasting());
        let Some(audience) = audience.filter(|_| !self.locks.has_locks(name)) else { return Vec::new() };
        let has_unordered_leases = |topic: &str| {
            state.pops.of_group(name).iter().any(|(known, _, leases)| known == topic && !leases.is_orderly)
        };
        let is_unordered = |topic: &str| match audience.settings.kind {
            // The setting of the consumer group orders only gRPC's consumers, and those never pull.
            ConsumeType::Passively => {
                !group.consume_message_orderly || self.offsets.readers.reads(Protocol::Pull, name, topic)
            }
            ConsumeType::Actively if group.consume_message_orderly => false,
            // An application that pulls keeps the order by itself. One that pops cannot.
            ConsumeType::Actively => {
                self.offsets.readers.reads(Protocol::Pop, name, topic) || has_unordered_leases(topic)
            }
            ConsumeType::Pop => has_unordered_leases(topic),
        };
        let mut topics = self.clients.subscribed_topics(name);
        topics.retain(|topic| {
            state.topics.get(topic).is_some_and(|topic| topic.is_fifo()) && is_unordered(topic)
        });
        topics
    }
}
