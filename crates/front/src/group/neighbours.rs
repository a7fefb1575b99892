//! The other broker groups to which a member can pass the calls of its gRPC clients.

use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use raftmq_broker::Error;
use raftmq_broker::metadata::TopicToCreate;
use raftmq_broker::state::SentQueues;
use raftmq_cluster::records::roster;
use raftmq_remoting::body::{TopicRouteData, perm};

use super::group_context::GroupContext;

/// The members that run in one process. Clones share the list.
#[derive(Clone, Default)]
pub struct LocalGroups(Arc<Mutex<Vec<Weak<GroupContext>>>>);

impl LocalGroups {
    pub(crate) fn add(&self, context: &Arc<GroupContext>) {
        let mut all = self.0.lock();
        all.retain(|earlier| earlier.strong_count() > 0);
        all.push(Arc::downgrade(context));
    }

    pub(crate) fn running(&self) -> Vec<Arc<GroupContext>> {
        self.0
            .lock()
            .iter()
            .filter_map(Weak::upgrade)
            .filter(|context| !context.replica.is_stopping())
            .collect()
    }

    pub(crate) fn get(&self, broker: &str) -> Option<Arc<GroupContext>> {
        self.running().into_iter().find(|context| context.config.broker_name == broker)
    }
}

impl GroupContext {
    pub(crate) fn has_neighbours(&self) -> bool {
        self.recorder().read(|set| roster::has_others(set, &self.config.broker_name))
    }

    /// Returns true for this broker group, and for one that takes the calls that this one relays. RocketMQ and 0.4.0 do not.
    pub(crate) fn reaches(&self, broker: &str) -> bool {
        broker == self.config.broker_name
            || self.recorder().read(|set| roster::is_in_service(set, broker).is_some())
    }

    pub(crate) fn is_retired(&self, broker: &str) -> bool {
        self.process.brokers().is_some_and(|brokers| brokers.node.is_retired(broker))
    }

    /// Creates a topic automatically, unless its messages could then overtake those on another broker group.
    pub(crate) async fn create_topic_for_send(&self, topic: TopicToCreate<'_>) -> Result<(), Error> {
        let holder = self.recorder().holder_of_ordered_topic(topic.name);
        match holder.filter(|holder| !self.is_retired(holder)) {
            Some(holder) => Err(Error::ChangeRejected(format!(
                "the ordered topic {} is on {holder}, so it is not created here: send again when {holder} serves",
                topic.name
            ))),
            None => self.change_topics(self.broker.topics().create_topic_for_send(topic)).await,
        }
    }

    /// Returns true if this member has the node's own client port, which stays open if the member moves away.
    pub(crate) fn is_first_of_node(&self) -> bool {
        self.process
            .brokers()
            .is_none_or(|brokers| brokers.node.record.first_group == self.config.broker_name)
    }

    /// The route may be some seconds old. It is empty if no name server knows the topic.
    pub(crate) async fn route_of(&self, topic: &str) -> Arc<TopicRouteData> {
        let name_servers = self.registration_status.addresses();
        self.other_groups.route(&name_servers, &*self.process.world.network, topic).await.unwrap_or_default()
    }

    pub(crate) async fn listed_queues(&self, topic: &str) -> SentQueues {
        let route = self.route_of(topic).await;
        let writable = route.queue_datas.iter().filter(|queues| queues.perm & perm::WRITE != 0);
        writable
            .map(|queues| (queues.broker_name.clone(), queues.write_queue_nums.max(0).cast_unsigned()))
            .collect()
    }
}
