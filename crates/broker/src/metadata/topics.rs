//! [`TopicRegistry`]: creates and changes topics, for operators, for producers, and for the retries and dead
//! letters of consumer groups.

use std::sync::Arc;
use std::time::Duration;

use raftmq_message::topic::{self, dlq_topic};
use raftmq_raft::{Change, Purpose};
use tokio::time::{Instant, sleep};

use super::dynamic_config::DynamicConfigStore;
use super::entries::{add_entry, put_entry};
use super::topic_change::TopicChange;
use crate::error::{Error, LimitReached};
use crate::leader::{CLIENT_PATIENCE, Entry, Leadership};
use crate::limits::{Limits, REGISTRATION_BYTES_MAX};
use crate::queue::retry_queues::queues_for_priorities;
use crate::replica::Replica;
use crate::state::perm::{self, READ_WRITE};
use crate::state::{CHILDREN_FEATURE_LEVEL, PopCommand, Pops, Reshaped, Stage, Topic, TopicCommand, Topics};

/// Topics for retries and dead letters are created until there are this many times `max_topics`, because
/// their messages were acknowledged long ago and have no other place.
const TOPICS_FOR_COPIES_FACTOR: usize = 2;
/// The default topic `TBW102` has this many queues, as in RocketMQ. An automatically created topic has at most as many.
pub const AUTO_CREATED_TOPIC_QUEUES_MAX: u32 = 8;

/// Creates and changes topics within the limits on the numbers of topics and queues.
pub struct TopicRegistry {
    replica: Arc<Replica>,
    pub(super) cluster: String,
    pub(super) broker_name: String,
    dynamic_config: Arc<DynamicConfigStore>,
    pub(super) queues_per_topic_max: u32,
}

/// The parameters for automatically creating the topic of a send request.
#[derive(Clone, Copy, Debug)]
pub struct TopicToCreate<'a> {
    pub name: &'a str,
    /// The topic whose permissions the new topic inherits, and which limits the number of its queues.
    pub default_topic: &'a str,
    /// The number of queues that the producer asks for.
    pub queues: i32,
    pub producer_group: &'a str,
}

impl TopicRegistry {
    pub(crate) fn new(
        replica: Arc<Replica>,
        dynamic_config: Arc<DynamicConfigStore>,
        limits: &Limits,
    ) -> Self {
        let config = replica.group().config();
        Self {
            cluster: config.cluster.clone(),
            broker_name: config.broker_name.clone(),
            replica,
            dynamic_config,
            queues_per_topic_max: limits.queues_per_topic,
        }
    }

    fn topics_max(&self) -> usize {
        self.dynamic_config.current().tables.topics
    }

    /// Returns true for topics that the broker creates itself: RocketMQ's fixed system topics, the topics named after the cluster
    /// and the broker, and the cluster's reply topic.
    pub fn is_system_topic(&self, name: &str) -> bool {
        let is_reply_topic = || name.strip_prefix(self.cluster.as_str()) == Some("_REPLY_TOPIC");
        topic::is_system_topic(name) || name == self.cluster || name == self.broker_name || is_reply_topic()
    }

    /// A retiring broker group opens no further queue, because no barrier would keep the order when it closes again.
    fn stays_closed(&self, name: &str) -> bool {
        self.replica.reshaped() == Reshaped::Everything
            && !self.is_system_topic(name)
            && !topic::is_retry_or_dead_letter_queue(name)
    }

    /// Returns true if a change would alter the queues on which the barrier of a spread, a resize or a retirement relies.
    fn bypasses_barrier(&self, before: Option<&Topic>, topic: &Topic) -> bool {
        let is_guarded = match self.replica.reshaped() {
            Reshaped::Topic(name) => name == topic.name,
            Reshaped::ClosedTopics => before.is_some_and(|before| before.sent_queues() == 0),
            Reshaped::Nothing | Reshaped::Everything => false,
        };
        let barriers = self.replica.state().barriers.of_topic(&topic.name);
        let queues = |topic: &Topic| [topic.read_queues, topic.sent_queues()];
        before.map(queues) != Some(queues(topic))
            && (is_guarded || barriers.iter().any(|barrier| barrier.stage < Stage::Closed))
    }

    /// Creates a topic or changes it, as an operator or a tool asks.
    ///
    /// # Errors
    /// The change breaks a rule or a limit, or this member is not the leader.
    pub async fn change_topic(&self, change: &TopicChange) -> Result<(), Error> {
        let before = self.replica.state().topics.get(&change.name);
        let mut topic = change.apply(before.as_deref())?;
        if !change.is_coordinated && self.stays_closed(&topic.name) {
            match before {
                None => topic.perm &= !perm::WRITE,
                Some(before) if before.sent_queues() < topic.sent_queues() => {
                    return Err(Error::ChangeRejected(format!(
                        "cannot open queues of {} on {}, because that broker group is being retired: choose another one",
                        topic.name, self.broker_name
                    )));
                }
                Some(_) => {}
            }
        }
        if !change.is_coordinated && self.bypasses_barrier(before.as_deref(), &topic) {
            return Err(Error::ChangeRejected(format!(
                "cannot add, open or close queues of {} while topics are being spread, resized or \
                 moved: wait for that change, or end it with `raftmq cluster cancel`",
                topic.name
            )));
        }
        tracing::info!(
            topic = topic.name,
            read = topic.read_queues,
            write = topic.write_queues,
            "creating or changing a topic"
        );
        self.put_topic(topic).await
    }

    /// Automatically creates the topic of a send request. Fails if `autoCreateTopicEnable` is off, or if the request's default
    /// topic is missing or lacks the `INHERIT` permission.
    pub async fn create_topic_for_send(&self, request: TopicToCreate<'_>) -> Result<(), Error> {
        let TopicToCreate { name, default_topic, queues, producer_group } = request;
        let missing = || Error::NoTopic(name.to_owned());
        if default_topic == topic::AUTO_CREATE_TOPIC {
            self.wait_for_system_topic(default_topic).await;
        }
        if !self.dynamic_config.current().auto_create_topic || self.stays_closed(name) {
            return Err(missing());
        }
        let default_topic = self.replica.state().topics.get(default_topic).ok_or_else(missing)?;
        let topic = inherit_topic(name, &default_topic, queues)
            .filter(|topic| !self.bypasses_barrier(None, topic))
            .ok_or_else(missing)?;
        tracing::info!(
            topic = name,
            queues = topic.write_queues,
            producer_group,
            "a topic is created automatically"
        );
        self.add_topic_if_missing(Purpose::Ordinary, topic).await
    }

    pub async fn create_dead_letter_topic(&self, group: &str) -> Result<(), Error> {
        self.create_topic_for_copies(&dlq_topic(group), 1, None).await
    }

    /// Creates a topic for the dead letters or the retries of a group, or lets it grow to `queues`.
    /// `start` is stored in the same change.
    pub(crate) async fn create_topic_for_copies(
        &self,
        name: &str,
        queues: u32,
        start: Option<PopCommand>,
    ) -> Result<(), Error> {
        let topics = &self.replica.state().topics;
        let too_small = topics.get(name).filter(|present| present.read_queues.max(1) < queues);
        if topics.has(name) && too_small.is_none() && start.is_none() {
            return Ok(());
        }
        let value = Topic::new(name, queues, READ_WRITE);
        self.check_topic(&value)?;
        let max = self.topics_max().saturating_mul(TOPICS_FOR_COPIES_FACTOR);
        if topics.has(name) || topics.count() < max {
            let add = match too_small {
                Some(old) => {
                    TopicCommand::Put(Topic { read_queues: queues, write_queues: queues, ..(*old).clone() })
                }
                None => TopicCommand::Add { value, max: max.try_into().unwrap_or(u32::MAX) },
            };
            let change = start.iter().try_fold(Change::new::<Topics>(&add)?, Change::with_command::<Pops>)?;
            Leadership::current(&self.replica)?
                .write(Entry::Change(Purpose::Delivery, change))
                .in_time()
                .await?;
        }
        if topics.has(name) { Ok(()) } else { Err(LimitReached::Topics(topics.count()).into()) }
    }

    /// Waits for a short while if a system topic is missing. A new broker group serves a moment before its leader has
    /// created these topics.
    async fn wait_for_system_topic(&self, name: &str) {
        const POLL_INTERVAL: Duration = Duration::from_millis(5);
        let deadline = Instant::now() + CLIENT_PATIENCE;
        while !self.replica.state().topics.has(name) && Instant::now() < deadline {
            sleep(POLL_INTERVAL).await;
        }
    }

    pub(super) async fn add_topic_if_missing(&self, purpose: Purpose, topic: Topic) -> Result<(), Error> {
        if self.replica.state().topics.has(&topic.name) {
            Ok(())
        } else {
            self.add_topic(purpose, topic).await
        }
    }

    /// Creates a topic or replaces its configuration.
    pub(super) async fn put_topic(&self, topic: Topic) -> Result<(), Error> {
        if topic.has_priorities() {
            self.replica.require_feature_level(CHILDREN_FEATURE_LEVEL, "a topic with priorities").await?;
        } else if topic.is_parent() {
            self.replica.require_feature_level(CHILDREN_FEATURE_LEVEL, "a topic with lite topics").await?;
        }
        self.check_topic(&topic)?;
        let needed = queues_for_priorities(self.replica.state(), &topic.name);
        if let Some(needed) = needed.filter(|needed| topic.read_queues < *needed) {
            return Err(Error::ChangeRejected(format!(
                "cannot reduce the number of queues, because {} has a queue for each priority of its \
                 retries: keep at least {needed} read queues",
                topic.name
            )));
        }
        put_entry(&self.replica, &self.replica.state().topics, topic, self.topics_max(), LimitReached::Topics)
            .await
    }

    /// Creates a topic. Unlike `put_topic`, it leaves an existing topic unchanged.
    pub(super) async fn add_topic(&self, purpose: Purpose, topic: Topic) -> Result<(), Error> {
        self.check_topic(&topic)?;
        let topics = &self.replica.state().topics;
        add_entry(&self.replica, topics, purpose, topic, self.topics_max(), LimitReached::Topics).await
    }

    /// Checks that the topic has at most `queues_per_topic_max` queues. A new topic must also fit into the broker's registration
    /// with the name servers, a single request that lists all topics.
    fn check_topic(&self, topic: &Topic) -> Result<(), Error> {
        let queues = topic.queues();
        let max = self.queues_per_topic_max;
        if queues > max {
            return Err(Error::TooManyQueues { queues, max });
        }
        let topics = &self.replica.state().topics;
        if !topics.has(&topic.name) && self.replica.store().children().get(&topic.name, 0).is_some() {
            let why = format!(
                "cannot create the topic, because {} is a light queue: delete the light queue, or choose \
                 another name",
                topic.name
            );
            return Err(Error::ChangeRejected(why));
        }
        let bytes = topics.registration_bytes();
        if bytes >= REGISTRATION_BYTES_MAX && !topics.has(&topic.name) {
            return Err(LimitReached::RegistrationBytes(bytes).into());
        }
        Ok(())
    }
}

/// Returns a new topic with the permissions of `default_topic` and at most as many queues. `None` if topics cannot
/// inherit from `default_topic`.
fn inherit_topic(name: &str, default_topic: &Topic, requested_queues: i32) -> Option<Topic> {
    let queues = u32::try_from(requested_queues).unwrap_or(0).clamp(1, default_topic.write_queues.max(1));
    (default_topic.perm & perm::INHERIT != 0)
        .then(|| Topic::new(name, queues, default_topic.perm & !perm::INHERIT))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn topic_inherits_permission_and_limit_on_queues() {
        let default_topic = &Topic::new("TBW102", AUTO_CREATED_TOPIC_QUEUES_MAX, READ_WRITE | perm::INHERIT);
        for (requested, queues) in [(4, 4), (16, 8), (0, 1), (-3, 1)] {
            let topic = inherit_topic("t", default_topic, requested).unwrap();
            assert_eq!((topic.write_queues, topic.read_queues, topic.perm), (queues, queues, READ_WRITE));
        }
        assert_eq!(inherit_topic("t", &Topic::new("plain", 4, READ_WRITE), 4), None);
    }
}
