//! [`ConsumerGroupRegistry`]: creates and changes consumer groups, for operators and for consumers.

use std::collections::BTreeSet;
use std::sync::Arc;

use parking_lot::Mutex;
use raftmq_message::topic::{is_system_group, retry_topic};
use raftmq_raft::Purpose;

use super::drain_board::DrainBoard;
use super::dynamic_config::DynamicConfigStore;
use super::entries::{add_entry, put_entry};
use super::group_change::GroupChange;
use super::lanes::{LaneChecks, store_lane};
use super::topics::TopicRegistry;
use super::unused_lanes::UnusedLanes;
use crate::error::{Error, LimitReached};
use crate::leader::{Entry, Leadership, in_time};
use crate::names::check_group_name;
use crate::queue::retry_names::is_retry_queue;
use crate::queue::retry_queues::{is_for_pops_only, queues_for_priorities};
use crate::replica::Replica;
use crate::state::delivery_attributes::is_delivery_attribute;
use crate::state::perm::READ_WRITE;
use crate::state::{
    CHILDREN_FEATURE_LEVEL, DEPLOYMENT_FEATURE_LEVEL, Removal, Removals, SubscriptionGroup, Topic,
    UnusedGroupCommand, UnusedGroups, is_child,
};

/// Creates and changes consumer groups and their retry topics, within the limit on their number.
pub struct ConsumerGroupRegistry {
    pub(super) replica: Arc<Replica>,
    pub(super) dynamic_config: Arc<DynamicConfigStore>,
    pub(super) topics: Arc<TopicRegistry>,
    pub(super) lanes: LaneChecks,
    pub unused_lanes: UnusedLanes,
    pub drains: DrainBoard,
    /// The lanes of other broker groups of which this member has warned that their names are taken here.
    pub(super) refused_lanes: Mutex<BTreeSet<String>>,
    /// A change reads the present settings, so changes must not overlap.
    pub(super) turn: tokio::sync::Mutex<()>,
}

impl ConsumerGroupRegistry {
    pub(crate) fn new(
        replica: Arc<Replica>,
        dynamic_config: Arc<DynamicConfigStore>,
        topics: Arc<TopicRegistry>,
        lanes: LaneChecks,
    ) -> Self {
        Self {
            replica,
            dynamic_config,
            topics,
            lanes,
            unused_lanes: UnusedLanes::default(),
            drains: DrainBoard::default(),
            refused_lanes: Mutex::default(),
            turn: tokio::sync::Mutex::new(()),
        }
    }

    pub(super) fn groups_max(&self) -> usize {
        self.dynamic_config.current().tables.groups
    }

    /// Creates a consumer group or changes it, as an operator asks.
    ///
    /// # Errors
    /// The change breaks a rule or a limit, or this member is not the leader.
    pub async fn change_group(&self, change: &GroupChange) -> Result<(), Error> {
        self.change_checked_group(change, |_, _| Ok(())).await
    }

    /// Like [`Self::change_group`], for a tool that changes each broker group by itself, and leaves out those that it cannot reach.
    ///
    /// # Errors
    /// As for [`Self::change_group`], or an absent broker group would get the change wrong.
    pub async fn change_group_for_tool(&self, change: &GroupChange) -> Result<(), Error> {
        self.change_checked_group(change, |before, after| self.lanes.check_name_for_isolation(before, after))
            .await
    }

    async fn change_checked_group(
        &self,
        change: &GroupChange,
        check: impl FnOnce(Option<&SubscriptionGroup>, &SubscriptionGroup) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let groups = &self.replica.state().groups;
        let apply =
            |before: Option<&SubscriptionGroup>| change.apply(before, self.topics.queues_per_topic_max);
        let is_delivery =
            |group: &SubscriptionGroup| group.attributes.keys().any(|name| is_delivery_attribute(name));
        let mut _turn = None;
        if is_delivery(&apply(groups.get(&change.name).as_deref())?) {
            self.replica
                .require_feature_level(DEPLOYMENT_FEATURE_LEVEL, "a lane, a rate limit or a pause")
                .await?;
            _turn = Some(in_time(self.turn.lock()).await?);
        }
        let before = groups.get(&change.name);
        let mut group = apply(before.as_deref())?;
        check(before.as_deref(), &group)?;
        self.lanes.check(before.as_deref(), &group)?;
        // A new lane gives up a message when its base group would.
        if let Some(base) = group
            .lane()
            .filter(|_| before.as_ref().is_none_or(|before| before.lane().is_none()))
            .and_then(|lane| groups.get(lane.base))
        {
            group.retry_max_times = change.retry_max_times.unwrap_or(base.retry_max_times);
            group.retry_policy = change.retry_policy.clone().unwrap_or_else(|| base.retry_policy.clone());
        }
        tracing::info!(group = group.name, "creating or changing a subscription group");
        self.put_group(group).await
    }

    /// Checks that consumers may join a consumer group.
    ///
    /// # Errors
    /// The consumer group does not exist, and cannot be created automatically.
    pub fn check_joinable(&self, name: &str) -> Result<(), Error> {
        if self.replica.state().groups.has(name) || self.replica.is_device_group(name) {
            return Ok(());
        }
        check_group_name(name)?;
        let may_be_created = self.dynamic_config.current().auto_create_group || is_system_group(name);
        if may_be_created { Ok(()) } else { Err(Error::NoGroup(name.to_owned())) }
    }

    /// Creates the retry topic of a consumer group, and the group itself if it does not exist.
    pub async fn create_retry_topic(&self, group: &str) -> Result<(), Error> {
        let group = self.create_group(group).await?;
        // A message that a consumer sends back needs a queue, even if the group is configured to have no retry queues.
        let queues = group.retry_queues.max(1);
        let topic = Topic::new(retry_topic(&group.name), queues, READ_WRITE);
        self.topics.add_topic_if_missing(Purpose::Ordinary, topic).await
    }

    /// Returns a consumer group's settings, and creates the group and its retry topic if they are missing. As in RocketMQ,
    /// this happens when a client consumes, sends a message back or locks queues, but not when it queries the group,
    /// commits an offset or leaves.
    pub async fn create_group(&self, name: &str) -> Result<Arc<SubscriptionGroup>, Error> {
        self.create_group_for(name, &[]).await
    }

    /// Returns the settings with which a consumer group is created for a consumer of these topics. It is orderly if they are FIFO
    /// topics, as far as this broker group has them.
    pub fn automatic_settings(&self, name: &str, topics: &[String]) -> SubscriptionGroup {
        let named = topics.iter().filter(|topic| !is_retry_queue(topic));
        let mut known = named.filter_map(|topic| self.replica.state().topics.get(topic)).peekable();
        let consume_message_orderly = known.peek().is_some() && known.all(|topic| topic.is_fifo());
        SubscriptionGroup { consume_message_orderly, ..SubscriptionGroup::new(name) }
    }

    /// Like [`Self::create_group`], for a consumer of these topics.
    pub async fn create_group_for(
        &self,
        name: &str,
        topics: &[String],
    ) -> Result<Arc<SubscriptionGroup>, Error> {
        self.create_group_with(name, || self.automatic_settings(name, topics)).await
    }

    /// Returns true if a new consumer group has to be orderly when it gets the offsets of `source`. If this broker group only
    /// awaits the source, its topics decide, as they will for the source itself.
    pub fn is_copy_orderly(&self, source: &str) -> bool {
        let state = self.replica.state();
        let awaited = || self.automatic_settings(source, &state.awaited_readers.topics_of(source)).into();
        state.groups.get(source).unwrap_or_else(awaited).consume_message_orderly
    }

    /// Like [`Self::create_group`], for a consumer group that gets the offsets of `source`.
    pub async fn create_copy(&self, name: &str, source: &str) -> Result<Arc<SubscriptionGroup>, Error> {
        let consume_message_orderly = self.is_copy_orderly(source);
        let settings = || SubscriptionGroup { consume_message_orderly, ..SubscriptionGroup::new(name) };
        self.create_group_with(name, settings).await
    }

    async fn create_group_with(
        &self,
        name: &str,
        settings: impl FnOnce() -> SubscriptionGroup,
    ) -> Result<Arc<SubscriptionGroup>, Error> {
        let state = self.replica.state();
        // The group is listed as unused, so its automatic deletion may already be in the log. The command that takes it off the
        // list comes later in the log. Once that command is applied, the lookup below therefore sees whether the group was
        // deleted.
        if state.unused_groups.has(name) {
            let used = UnusedGroupCommand::Forget(vec![name.to_owned()]);
            let leadership = Leadership::current(&self.replica)?;
            leadership.write(Entry::command::<UnusedGroups>(Purpose::Consumption, &used)?).in_time().await?;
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
                let group = settings();
                let groups = &self.replica.state().groups;
                add_entry(
                    &self.replica,
                    groups,
                    Purpose::Consumption,
                    group,
                    self.groups_max(),
                    LimitReached::Groups,
                )
                .await?;
                state.groups.get(name).ok_or_else(absent)?
            }
        };
        if group.retry_queues > 0 {
            let topic = Topic::new(retry_topic(name), group.retry_queues, READ_WRITE);
            self.topics.add_topic_if_missing(Purpose::Consumption, topic).await?;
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
            Box::pin(self.topics.put_topic(plain)).await?;
        }
        Ok(())
    }

    /// Creates or replaces a consumer group whose settings have been checked, here or by another broker group.
    ///
    /// # Errors
    /// The table is full, or this member is not the leader.
    pub async fn put_group(&self, group: SubscriptionGroup) -> Result<(), Error> {
        if group.lite().is_some() {
            self.replica
                .require_feature_level(CHILDREN_FEATURE_LEVEL, "a consumer group for lite topics")
                .await?;
        }
        self.reset_inherited_retry_topic(&group.name).await?;
        let groups = &self.replica.state().groups;
        if let Some(lane) = group.lane() {
            if !groups.has(&group.name) && groups.count() >= self.groups_max() {
                return Err(LimitReached::Groups(self.groups_max()).into());
            }
            return store_lane(&self.replica, &group, lane).await;
        }
        put_entry(&self.replica, groups, group.clone(), self.groups_max(), LimitReached::Groups).await?;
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
}
