//! Creates, changes and deletes topics and consumer groups. This covers system topics, topics and groups that are created
//! automatically for producers and consumers, and those that operators manage.

use std::collections::BTreeSet;
use std::sync::Arc;

use raftmq_archive::RescueCommand;
use raftmq_message::topic::{self, dlq_topic, retry_topic};
use raftmq_raft::{Change, Purpose, Table};

use crate::consume::retry_queues::{is_for_pops_only, is_retry_queue, queues_for_priorities};
use crate::error::{Error, LimitReached, NotServing};
use crate::limits::{Limits, REGISTRATION_BYTES_MAX, TableLimits};
use crate::metadata::dynamic_config::DynamicConfigStore;
use crate::metadata::names::check_group_name;
use crate::metadata::perm;
use crate::replica::Replica;
use crate::state::{
    AddOutcome, CHILDREN_FEATURE_LEVEL, CLAIMS_FEATURE_LEVEL, ExpiryCommand, ExpiryOffsets, GroupCommand,
    Groups, Named, NamedCommand, NamedTable, OffsetCommand, OffsetCommit, Offsets, POP_FEATURE_LEVEL,
    PopCommand, Pops, Removal, Removals, RequestMode, RequestModes, Rescues, SubscriptionGroup, Topic,
    TopicCommand, Topics, UnusedGroupCommand, UnusedGroups, is_child,
};

/// Topics for retries and dead letters are created until there are this many times `max_topics`, because
/// their messages were acknowledged long ago and have no other place.
const TOPICS_FOR_COPIES_FACTOR: usize = 2;
const READ_WRITE: u32 = perm::READ | perm::WRITE;
/// The default topic `TBW102` has this many queues, as in RocketMQ. An automatically created topic has at most as many.
pub const AUTO_CREATED_TOPIC_QUEUES_MAX: u32 = 8;

/// Creates, changes and deletes topics and consumer groups while enforcing the limits on the numbers of topics, queues and
/// groups.
pub struct ConfigManager {
    replica: Arc<Replica>,
    cluster: String,
    broker_name: String,
    delay_levels: u32,
    dynamic_config: Arc<DynamicConfigStore>,
    /// The settings that a new group gets before its first topic.
    initial_settings: Vec<(&'static str, String)>,
    queues_per_topic_max: u32,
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

impl ConfigManager {
    /// `delay_levels` is the number of delay levels. The system topic for delayed messages gets a queue for each level.
    pub fn new(
        replica: Arc<Replica>,
        delay_levels: u32,
        (dynamic_config, initial_settings): (Arc<DynamicConfigStore>, Vec<(&'static str, String)>),
        limits: &Limits,
    ) -> Self {
        let config = replica.group().config();
        Self {
            cluster: config.cluster.clone(),
            broker_name: config.broker_name.clone(),
            replica,
            delay_levels,
            dynamic_config,
            initial_settings,
            queues_per_topic_max: limits.queues_per_topic,
        }
    }

    fn limits(&self) -> TableLimits {
        self.dynamic_config.current().tables
    }

    /// Returns true for topics that the broker creates itself: RocketMQ's fixed system topics, the topics named after the cluster
    /// and the broker, and the cluster's reply topic.
    pub fn is_system_topic(&self, name: &str) -> bool {
        let is_reply_topic = || name.strip_prefix(self.cluster.as_str()) == Some("_REPLY_TOPIC");
        topic::is_system_topic(name) || name == self.cluster || name == self.broker_name || is_reply_topic()
    }

    /// Creates the system topics that are missing, and the consumer groups in `groups`. A new leader calls this with the
    /// groups whose members are connected to it.
    pub async fn create_system_topics_and_groups(
        &self,
        groups: impl IntoIterator<Item = String>,
    ) -> Result<(), Error> {
        self.store_initial_settings().await?;
        for topic in system_topics(&self.cluster, &self.broker_name, self.delay_levels) {
            match self.replica.state().topics.get(&topic.name) {
                None => self.add_topic(Purpose::Ordinary, topic).await?,
                Some(present) if has_fewer_queues(&present, &topic) => {
                    self.replica.change_table::<Topics>(&TopicCommand::Put(topic)).await?;
                }
                Some(_) => {}
            }
        }
        for group in groups {
            if self.replica.is_device_group(&group) {
                continue;
            }
            if let Err(error) = self.create_group(&group).await {
                tracing::debug!(group, %error, "a consumer group cannot be created");
            }
        }
        Ok(())
    }

    /// Makes the initial settings the group's own if the group is new, which means that it has no system topic yet. Settings that
    /// an operator has changed already stay as they are.
    async fn store_initial_settings(&self) -> Result<(), Error> {
        let state = self.replica.state();
        let unset = self.initial_settings.iter().filter(|(name, _)| !state.config_overrides.has(name));
        let unset: Vec<_> = unset.map(|(name, value)| (*name, value.as_str())).collect();
        if unset.is_empty() || state.topics.all().iter().any(|topic| self.is_system_topic(&topic.name)) {
            return Ok(());
        }
        self.replica.group().wait_for_first_feature_level().await;
        self.dynamic_config.change_settings(&self.replica, &unset).await?;
        tracing::info!(settings = ?unset, "the new group has taken its settings from the configuration file");
        Ok(())
    }

    /// Automatically creates the topic of a send request. Fails if `autoCreateTopicEnable` is off, or if the request's default
    /// topic is missing or lacks the `INHERIT` permission.
    pub async fn create_topic_for_send(&self, request: TopicToCreate<'_>) -> Result<(), Error> {
        let TopicToCreate { name, default_topic, queues, producer_group } = request;
        let missing = || Error::NoTopic(name.to_owned());
        if !self.dynamic_config.current().auto_create_topic {
            return Err(missing());
        }
        let default_topic = self.replica.state().topics.get(default_topic).ok_or_else(missing)?;
        let topic = inherit_topic(name, &default_topic, queues).ok_or_else(missing)?;
        tracing::info!(
            topic = name,
            queues = topic.write_queues,
            producer_group,
            "a topic is created automatically"
        );
        self.add_topic_if_missing(Purpose::Ordinary, topic).await
    }

    /// Creates the retry topic of a consumer group, and the group itself if it does not exist.
    pub async fn create_retry_topic(&self, group: &str) -> Result<(), Error> {
        let group = self.create_group(group).await?;
        // A message that a consumer sends back needs a queue, even if the group is configured to have no retry queues.
        let queues = group.retry_queues.max(1);
        let topic = Topic::new(retry_topic(&group.name), queues, READ_WRITE);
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
        let max = self.limits().topics.saturating_mul(TOPICS_FOR_COPIES_FACTOR);
        if topics.has(name) || topics.count() < max {
            let add = match too_small {
                Some(old) => {
                    TopicCommand::Put(Topic { read_queues: queues, write_queues: queues, ..(*old).clone() })
                }
                None => TopicCommand::Add { value, max: max.try_into().unwrap_or(u32::MAX) },
            };
            let change = start.iter().try_fold(Change::new::<Topics>(&add)?, Change::with_command::<Pops>)?;
            self.replica.propose_for(Purpose::Delivery, self.replica.leader_term()?, change).await?;
        }
        if topics.has(name) { Ok(()) } else { Err(LimitReached::Topics(topics.count()).into()) }
    }

    /// Returns the mode in which a group's consumers read a topic if the broker assigns their queues.
    pub fn request_mode(&self, group: &str, topic: &str) -> RequestMode {
        let is_pop = self.dynamic_config.current().pops_by_default && !is_retry_queue(topic);
        let own = self.replica.state().request_modes.get(&RequestMode::name_of(group, topic));
        own.map_or_else(|| RequestMode::new(group, topic, is_pop, -1), |own| (*own).clone())
    }

    pub(crate) async fn set_request_mode(&self, mode: RequestMode) -> Result<(), Error> {
        let (group, topic) = mode.group_and_topic();
        // Groups that pull need no entry, so this also works before an upgrade is finished.
        if !mode.is_pop && !self.request_mode(group, topic).is_pop {
            return Ok(());
        }
        self.replica.require_feature_level(POP_FEATURE_LEVEL, "pop consumption").await?;
        self.put_entry(
            &self.replica.state().request_modes,
            mode,
            self.limits().groups,
            LimitReached::RequestModes,
        )
        .await
    }

    /// Returns a consumer group's settings, and creates the group and its retry topic if they are missing. As in RocketMQ,
    /// this happens when a client consumes, sends a message back or locks queues, but not when it queries the group,
    /// commits an offset or leaves.
    pub async fn create_group(&self, name: &str) -> Result<Arc<SubscriptionGroup>, Error> {
        let state = self.replica.state();
        // The group is listed as unused, so its automatic deletion may already be in the log. The command that takes it off the
        // list comes later in the log. Once that command is applied, the lookup below therefore sees whether the group was
        // deleted.
        if state.unused_groups.has(name) {
            let used = UnusedGroupCommand::Forget(vec![name.to_owned()]);
            let term = self.replica.leader_term()?;
            self.replica.change_table_in_term::<UnusedGroups>(Purpose::Consumption, term, &used).await?;
        }
        let absent = || Error::NoGroup(name.to_owned());
        let group = match state.groups.get(name) {
            Some(group) => group,
            None => {
                if !self.dynamic_config.current().auto_create_group {
                    return Err(absent());
                }
                // A group with an invalid name cannot exist, so the client gets RocketMQ's error for a missing group.
                check_group_name(name).map_err(|error| Error::InvalidGroup(Box::new(error)))?;
                self.reset_inherited_retry_topic(name).await?;
                let group = SubscriptionGroup::new(name);
                let groups = &self.replica.state().groups;
                self.add_entry(
                    groups,
                    Purpose::Consumption,
                    group,
                    self.limits().groups,
                    LimitReached::Groups,
                )
                .await?;
                state.groups.get(name).ok_or_else(absent)?
            }
        };
        if group.retry_queues > 0 {
            let topic = Topic::new(retry_topic(name), group.retry_queues, READ_WRITE);
            self.add_topic_if_missing(Purpose::Consumption, topic).await?;
        }
        Ok(group)
    }

    /// Gives a new group's retry topic the default settings, if a pair has used that name and changed them.
    async fn reset_inherited_retry_topic(&self, group: &str) -> Result<(), Error> {
        let state = self.replica.state();
        let name = retry_topic(group);
        let queues = queues_for_priorities(state, &name).unwrap_or(1);
        let plain = Topic::new(name, queues, READ_WRITE);
        if is_for_pops_only(state, &plain.name) && state.topics.get(&plain.name).as_deref() != Some(&plain) {
            Box::pin(self.put_topic(plain)).await?;
        }
        Ok(())
    }

    /// Creates a subscription group or replaces its configuration.
    pub async fn put_group(&self, group: SubscriptionGroup) -> Result<(), Error> {
        if group.lite().is_some() {
            self.replica.require_feature_level(CHILDREN_FEATURE_LEVEL, "a group for lite topics").await?;
        }
        self.reset_inherited_retry_topic(&group.name).await?;
        let groups = &self.replica.state().groups;
        self.put_entry(groups, group.clone(), self.limits().groups, LimitReached::Groups).await?;
        self.end_leases_in_former_parents(&group).await
    }

    /// Only a receive ends a lease in a lite topic by its time, and a group receives only from its parent.
    async fn end_leases_in_former_parents(&self, group: &SubscriptionGroup) -> Result<(), Error> {
        let mut former = BTreeSet::new();
        for (topic, queue_id, _) in self.replica.state().pops.of_group(&group.name) {
            if is_child(queue_id) && group.lite().is_none_or(|lite| lite.parent != topic) {
                former.insert(topic);
            }
        }
        for parent in former {
            let removal = Removal::LiteLeases { group: group.name.clone(), parent };
            self.replica.change_table::<Removals>(&removal).await?;
        }
        Ok(())
    }

    /// Deletes a consumer group, and all its offsets but `kept` if that is given. Does nothing unless this
    /// member still leads in `term`.
    pub(crate) async fn delete_group(
        &self,
        term: u64,
        name: &str,
        kept: Option<Vec<OffsetCommit>>,
    ) -> Result<(), Error> {
        let mut change = Change::new::<Groups>(&GroupCommand::Delete { name: name.to_owned() })?;
        if let Some(kept) = kept {
            change = change
                .with_command::<Offsets>(&OffsetCommand::ForgetGroup(name.to_owned()))?
                .with_command::<Offsets>(&OffsetCommand::Commit(kept))?;
        }
        if self.replica.state().unused_groups.has(name) {
            change =
                change.with_command::<UnusedGroups>(&UnusedGroupCommand::Forget(vec![name.to_owned()]))?;
        }
        for mode in
            self.replica.state().request_modes.all().iter().filter(|mode| mode.group_and_topic().0 == name)
        {
            change = change
                .with_command::<RequestModes>(&NamedCommand::Delete { name: mode.name().to_owned() })?;
        }
        self.replica.propose_freeing_space(term, change).await.map(drop)
    }

    async fn add_topic_if_missing(&self, purpose: Purpose, topic: Topic) -> Result<(), Error> {
        if self.replica.state().topics.has(&topic.name) {
            Ok(())
        } else {
            self.add_topic(purpose, topic).await
        }
    }

    /// Creates a topic or replaces its configuration.
    pub async fn put_topic(&self, topic: Topic) -> Result<(), Error> {
        if topic.has_priorities() {
            self.replica.require_feature_level(CHILDREN_FEATURE_LEVEL, "a topic with priorities").await?;
        } else if topic.is_parent() {
            self.replica.require_feature_level(CHILDREN_FEATURE_LEVEL, "a topic with lite topics").await?;
        }
        self.check_topic(&topic)?;
        let needed = queues_for_priorities(self.replica.state(), &topic.name);
        if let Some(needed) = needed.filter(|needed| topic.read_queues < *needed) {
            return Err(Error::ChangeRejected(format!(
                "{} has a queue for each priority of its retries: keep at least {needed} read queues",
                topic.name
            )));
        }
        self.put_entry(&self.replica.state().topics, topic, self.limits().topics, LimitReached::Topics).await
    }

    /// Creates a topic. Unlike `put_topic`, it leaves an existing topic unchanged.
    async fn add_topic(&self, purpose: Purpose, topic: Topic) -> Result<(), Error> {
        self.check_topic(&topic)?;
        let topics = &self.replica.state().topics;
        self.add_entry(topics, purpose, topic, self.limits().topics, LimitReached::Topics).await
    }

    /// Creates or replaces an entry of `table`. If the table already has `max` entries, a new one is refused with the error
    /// `full`.
    async fn put_entry<T: Named + PartialEq>(
        &self,
        table: &NamedTable<T>,
        value: T,
        max: usize,
        full: fn(usize) -> LimitReached,
    ) -> Result<(), Error> {
        if !table.has(value.name()) {
            self.add_entry(table, Purpose::Ordinary, value.clone(), max, full).await?;
            // If another request created an entry of this name first, the table holds a different value, which is replaced
            // below.
            if table.get(value.name()).as_deref() == Some(&value) {
                return Ok(());
            }
        }
        self.replica.change_table::<NamedTable<T>>(&NamedCommand::Put(value)).await.map(drop)
    }

    /// Creates an entry unless one of its name exists. The limit of `max` entries holds for concurrent calls too, as it is
    /// checked when the command is applied.
    async fn add_entry<T: Named>(
        &self,
        table: &NamedTable<T>,
        purpose: Purpose,
        value: T,
        max: usize,
        full: fn(usize) -> LimitReached,
    ) -> Result<(), Error> {
        let term = self.replica.leader_term()?;
        // Tasks and heartbeats keep trying, and would add a useless entry to the log each time.
        if table.count() >= max && !table.has(value.name()) {
            return Err(full(max).into());
        }
        let command = NamedCommand::Add { value, max: u32::try_from(max).unwrap_or(u32::MAX) };
        match self.replica.change_table_in_term::<NamedTable<T>>(purpose, term, &command).await? {
            AddOutcome::Full => Err(full(max).into()),
            AddOutcome::Done => Ok(()),
        }
    }

    /// Checks that the topic has at most `queues_per_topic_max` queues. A new topic must also fit into the broker's registration
    /// with the name servers, a single request that lists all topics.
    fn check_topic(&self, topic: &Topic) -> Result<(), Error> {
        let (queues, max) = (topic.queues(), self.queues_per_topic_max);
        if queues > max {
            return Err(Error::TooManyQueues { queues, max });
        }
        let topics = &self.replica.state().topics;
        if !topics.has(&topic.name) && self.replica.store().children().get(&topic.name, 0).is_some() {
            let why = format!("{} is a light queue: delete it, or choose another name", topic.name);
            return Err(Error::ChangeRejected(why));
        }
        let bytes = topics.registration_bytes();
        if bytes >= REGISTRATION_BYTES_MAX && !topics.has(&topic.name) {
            return Err(LimitReached::RegistrationBytes(bytes).into());
        }
        Ok(())
    }

    /// Deletes a topic with its messages and its consumer offsets. Succeeds if the topic does not exist.
    pub(crate) async fn delete_topic(&self, term: u64, name: &str) -> Result<(), Error> {
        let change = self.with_rescue::<Removals>(name, &Removal::Topic(name.to_owned()))?;
        self.replica.propose_freeing_space(term, change).await.map(drop)
    }

    /// Lets all present messages of a topic expire. The topic keeps its settings and its offsets go on, so a
    /// running consumer skips none of the later messages.
    ///
    /// # Errors
    /// This member is not the leader, or the log takes no change.
    pub async fn empty_topic(&self, name: &str) -> Result<(), Error> {
        let term = self.replica.leader_term()?;
        if !self.replica.wait_until_visible().await {
            return Err(NotServing::NotReady.into());
        }
        let below = self.replica.store().dispatched_physical_offset();
        let change =
            self.with_rescue::<ExpiryOffsets>(name, &ExpiryCommand::Topics(vec![(name.to_owned(), below)]))?;
        self.replica.propose_freeing_space(term, change).await.map(drop)
    }

    /// Returns the change for a command that takes all messages from a topic. An archive keeps them for a rescue.
    fn with_rescue<T: Table>(&self, topic: &str, command: &T::Command) -> Result<Change, Error> {
        let group = self.replica.group();
        if !self.replica.archive().is_expected() || group.feature_level() < CLAIMS_FEATURE_LEVEL {
            return Ok(Change::new::<T>(command)?);
        }
        let rescue = RescueCommand::Begin { topic: topic.to_owned(), now_ms: group.clock().now_ms() };
        Ok(Change::new::<Rescues>(&rescue)?.with_command::<T>(command)?)
    }
}

/// Returns the system topics of RocketMQ 4.9, and the timer topic of 5.x.
fn system_topics(cluster: &str, broker_name: &str, delay_levels: u32) -> Vec<Topic> {
    let plain = [
        (topic::SELF_TEST_TOPIC, 1),
        (topic::BENCHMARK_TOPIC, 16),
        (topic::OFFSET_MOVED_TOPIC, 1),
        (topic::SCHEDULE_TOPIC, delay_levels),
        (topic::TIMER_TOPIC, 1),
        (topic::TRACE_TOPIC, 1),
        (topic::TRANS_HALF_TOPIC, 1),
        (topic::TRANS_OP_HALF_TOPIC, 1),
        (topic::TRANS_CHECK_MAX_TIME_TOPIC, 1),
    ];
    let mut topics: Vec<_> =
        plain.into_iter().map(|(name, queues)| Topic::new(name, queues, READ_WRITE)).collect();
    topics.push(Topic::new(
        topic::AUTO_CREATE_TOPIC,
        AUTO_CREATED_TOPIC_QUEUES_MAX,
        READ_WRITE | perm::INHERIT,
    ));
    topics.push(Topic::new(cluster, 16, READ_WRITE | perm::INHERIT));
    topics.push(Topic::new(broker_name, 1, READ_WRITE | perm::INHERIT));
    topics.push(Topic::new(raftmq_message::topic::reply_topic(cluster), 1, READ_WRITE));
    topics
}

/// Returns true if a system topic has fewer queues than it needs, for example because delay levels were added to the
/// configuration.
fn has_fewer_queues(present: &Topic, required: &Topic) -> bool {
    let has_fewer =
        present.read_queues < required.read_queues || present.write_queues < required.write_queues;
    topic::is_system_topic(&required.name) && has_fewer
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
        let system = system_topics("C", "b", 18);
        let default_topic = system.iter().find(|topic| topic.name == "TBW102").unwrap();
        for (requested, queues) in [(4, 4), (16, 8), (0, 1), (-3, 1)] {
            let topic = inherit_topic("t", default_topic, requested).unwrap();
            assert_eq!((topic.write_queues, topic.read_queues, topic.perm), (queues, queues, READ_WRITE));
        }
        assert_eq!(inherit_topic("t", &Topic::new("plain", 4, READ_WRITE), 4), None);
    }

    #[test]
    fn system_topics_have_valid_and_unique_names() {
        let topics = system_topics("DefaultCluster", "broker-a", 18);
        let names: std::collections::BTreeSet<_> = topics.iter().map(|topic| topic.name.as_str()).collect();
        assert_eq!(names.len(), topics.len());
        for name in ["DefaultCluster", "broker-a", "DefaultCluster_REPLY_TOPIC", "SCHEDULE_TOPIC_XXXX"] {
            assert!(names.contains(name), "{name}");
        }
        assert!(names.iter().all(|name| topic::validate_topic(name).is_ok()));
    }

    #[test]
    fn system_topic_with_too_few_queues_is_extended() {
        let schedule = |queues| Topic::new(topic::SCHEDULE_TOPIC, queues, READ_WRITE);
        for (present, required, lacks) in [(18, 18, false), (18, 20, true), (18, 5, false)] {
            assert_eq!(
                has_fewer_queues(&schedule(present), &schedule(required)),
                lacks,
                "{present} {required}"
            );
        }
        let cluster = |queues| Topic::new("DefaultCluster", queues, READ_WRITE);
        assert!(
            !has_fewer_queues(&cluster(4), &cluster(16)),
            "the number of queues of a cluster topic is the operators' choice"
        );
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn full_table_refuses_without_writing_to_the_log() {
        const ATTEMPTS: u64 = 20;
        let dir = tempfile::tempdir().unwrap();
        let replica = crate::tests::start_single_member(dir.path()).await;
        let mut config = crate::metadata::dynamic_config::DynamicConfig::default();
        config.tables.topics = 1;
        let config = Arc::new(DynamicConfigStore::new(replica.state().config_overrides.clone(), config));
        let manager = ConfigManager::new(replica.clone(), 18, (config, Vec::new()), &Limits::default());
        for _ in 0..ATTEMPTS {
            let created = manager.create_system_topics_and_groups([]).await;
            assert_eq!(created, Err(LimitReached::Topics(1).into()));
        }
        assert!(replica.store().log().last().unwrap().index < ATTEMPTS);
        replica.group().shutdown().await;
    }
}
