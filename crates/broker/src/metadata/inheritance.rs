//! The definitions that a new broker group takes from an existing one: settings, consumer groups, request modes and topics.

use std::collections::BTreeSet;
use std::sync::Arc;

use raftmq_message::RecordView;
use raftmq_raft::{Change, Purpose};
use serde::{Deserialize, Serialize};

use super::consumer_groups::ConsumerGroupRegistry;
use super::entries::add_entry;
use super::isolation::{inherit_isolation, isolation_after_deletion, isolation_change};
use crate::error::{Error, LimitReached};
use crate::leader::{Entry, Leadership, in_time};
use crate::queue::reader::QueueReader;
use crate::queue::retry_names::is_retry_queue;
use crate::replica::Replica;
use crate::state::delivery_attributes::Lane;
use crate::state::{ConfigOverride, Isolation, RequestMode, State, SubscriptionGroup, Topic};

/// These settings describe the condition of one broker group: that it is drained, or that it was restored.
pub const OWN_SETTINGS: [&str; 2] = ["brokerPermission", "expiryPaused"];

/// One definition that applies to a whole cluster.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Definition {
    Setting(ConfigOverride),
    Group(SubscriptionGroup),
    RequestMode(RequestMode),
    Topic(Topic),
    Isolation(Isolation),
    /// Says that a lane which the receiver has refused exists no more.
    DeletedLane {
        name: String,
        time_ms: i64,
    },
}

impl Definition {
    /// Returns all definitions of a broker group but its topics. The settings come first, because they limit the other tables.
    pub fn all_of(state: &State) -> Vec<Self> {
        let settings = state.config_overrides.all().into_iter();
        let settings = settings.filter(|setting| !OWN_SETTINGS.contains(&setting.name.as_str()));
        let settings = settings.map(Arc::unwrap_or_clone).map(Self::Setting);
        let groups = state.groups.all().into_iter().map(Arc::unwrap_or_clone).map(Self::Group);
        let modes = state.request_modes.all().into_iter().map(Arc::unwrap_or_clone).map(Self::RequestMode);
        let present = state.isolations.all().into_iter().filter(|isolation| isolation.end.is_none());
        let partial = present.filter(|isolation| !isolation.is_whole).map(Arc::unwrap_or_clone);
        settings.chain(groups).chain(modes).chain(partial.map(Self::Isolation)).collect()
    }

    /// Returns the lanes that `is_selected` accepts, each after its base group.
    pub fn lanes_of(state: &State, is_selected: impl Fn(&str) -> bool) -> Vec<Self> {
        let mut definitions = Vec::new();
        for group in state.groups.all() {
            let Some(lane) = group.lane() else { continue };
            let Some(base) = state.groups.get(lane.base).filter(|_| is_selected(&group.name)) else {
                continue;
            };
            let partial = state.isolation_of(&group.name).filter(|isolation| !isolation.is_whole);
            definitions.extend([base, group].map(Arc::unwrap_or_clone).map(Self::Group));
            definitions.extend(partial.map(Arc::unwrap_or_clone).map(Self::Isolation));
        }
        definitions
    }

    /// Returns the name of this lane, unless a broker group has it as a lane of the same base group.
    pub fn missing_lane(&self, state: &State) -> Option<&str> {
        let Self::Group(group) = self else { return None };
        (state.groups.base_of(&group.name) != group.lane()?.base).then_some(&group.name)
    }

    /// Returns the isolations that have to go with these messages to another broker group. Each message comes with the time
    /// at which it is due. Those of existing lanes are included, because the other broker group may be younger than a message.
    pub fn isolations_for(state: &State, messages: &[(RecordView<'_>, i64)], now_ms: i64) -> Vec<Self> {
        state.isolations.for_pending(messages, now_ms).into_iter().map(Self::Isolation).collect()
    }
}

impl ConsumerGroupRegistry {
    /// Adds a definition, unless this broker group has one with its name. An operator's change that has reached this
    /// broker group in the meantime is newer, and stays.
    ///
    /// # Errors
    /// The definition breaks a rule or a limit, or this member is not the leader.
    pub async fn inherit(&self, definition: Definition) -> Result<(), Error> {
        let replica = &self.replica;
        let state = replica.state();
        let max = self.groups_max();
        match definition {
            Definition::Setting(setting) if state.config_overrides.has(&setting.name) => Ok(()),
            Definition::Setting(setting) => {
                self.dynamic_config.change_settings(replica, &[(&setting.name, &setting.value)]).await
            }
            Definition::Group(ref group) if let Some(lane) = group.lane() => {
                Box::pin(self.inherit_lane(group, lane)).await
            }
            Definition::Group(group) if state.groups.has(&group.name) => Ok(()),
            Definition::Group(group) => {
                add_entry(replica, &state.groups, Purpose::Ordinary, group, max, LimitReached::Groups).await
            }
            Definition::Topic(topic) => self.topics.add_topic_if_missing(Purpose::Ordinary, topic).await,
            Definition::Isolation(isolation) => Box::pin(inherit_isolation(replica, isolation)).await,
            Definition::DeletedLane { name, time_ms } => {
                Box::pin(self.forget_refused_lane(&name, time_ms)).await
            }
            Definition::RequestMode(mode) => {
                let modes = &state.request_modes;
                add_entry(replica, modes, Purpose::Ordinary, mode, max, LimitReached::RequestModes).await
            }
        }
    }

    /// If the lane's name is taken here, its base group still must not get its isolated messages. So it gets the isolation alone.
    async fn inherit_lane(&self, group: &SubscriptionGroup, lane: Lane<'_>) -> Result<(), Error> {
        let replica = &self.replica;
        let groups = &replica.state().groups;
        let name = &group.name;
        let _turn = in_time(self.turn.lock()).await?;
        if groups.base_of(name) == lane.base {
            return Ok(());
        }
        if may_become_lane(replica, name, lane) && !groups.is_lane(lane.base) {
            if groups.has(name) {
                tracing::info!(
                    group = name,
                    base = lane.base,
                    "a consumer group becomes the lane with its name"
                );
            }
            return self.put_group(group.clone()).await;
        }
        let leadership = Leadership::current(replica)?;
        write(&leadership, isolation_change(replica, &leadership, name, lane).await?).await?;
        if self.refused_lanes.lock().insert(name.clone()) {
            tracing::warn!(
                event = "setting-differs",
                subject = name,
                base = lane.base,
                "this broker group uses the name of a lane or of its base group in another way, so it has no such \
                 lane: let that consumer group catch up here, or give its application another one"
            );
        }
        Ok(())
    }

    /// Ends the isolation of a lane that this broker group has never had, and that the cluster has deleted at `deleted_ms`.
    ///
    /// # Errors
    /// This member is not the leader, or the change is not stored.
    pub async fn forget_refused_lane(&self, name: &str, deleted_ms: i64) -> Result<(), Error> {
        let _turn = in_time(self.turn.lock()).await?;
        self.refused_lanes.lock().remove(name);
        if self.replica.state().groups.is_lane(name) {
            return Ok(());
        }
        let leadership = Leadership::current(&self.replica)?;
        write(&leadership, isolation_after_deletion(&self.replica, name, Some(deleted_ms))?).await
    }
}

async fn write(leadership: &Leadership, change: Option<Change>) -> Result<(), Error> {
    let Some(change) = change else { return Ok(()) };
    leadership.write(Entry::Change(Purpose::FreeingSpace, change)).in_time().await.map(drop)
}

/// Returns true if a consumer group is missing, or if early consumers of a lane may have created it. A lane gets no earlier messages
/// and only a share of the later ones, so the group has to be at the end of its topics, and the base group has to read them too.
/// An ended lane gets nothing.
fn may_become_lane(replica: &Replica, name: &str, lane: Lane<'_>) -> bool {
    let state = replica.state();
    let is_at_end = |topic: &Topic| {
        (0..topic.queues()).all(|queue_id| {
            let stored = QueueReader::new(replica, &topic.name, queue_id).unexpired();
            state.offsets.get(name, &topic.name, queue_id).unwrap_or(0).max(stored.start) >= stored.end
        })
    };
    let is_covered = |topic: &String| {
        is_retry_queue(topic)
            || !lane.has_ended
                && state.is_reader(lane.base, topic)
                && state.topics.get(topic).is_some_and(|topic| is_at_end(&topic))
    };
    state.groups.get(name).is_none_or(|known| {
        let topics = BTreeSet::from_iter(state.offsets.of_group(name).into_iter().map(|commit| commit.topic));
        *known == SubscriptionGroup::new(name)
            && state.lanes.lane_set_of(name).is_none()
            && topics.iter().all(is_covered)
    })
}
