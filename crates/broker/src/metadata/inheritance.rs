//! The definitions that a new broker group takes from an existing one: settings, consumer groups, request modes and topics.

use std::sync::Arc;

use raftmq_message::RecordView;
use raftmq_raft::Purpose;
use serde::{Deserialize, Serialize};

use super::consumer_groups::ConsumerGroupRegistry;
use super::entries::add_entry;
use super::isolation::{inherit_isolation, put_isolation};
use super::offered_lanes::{LaneCheck, is_of_refused_lane};
use crate::error::{Error, LimitReached};
use crate::leader::Leadership;
use crate::state::{ConfigOverride, Isolation, Named, RequestMode, State, SubscriptionGroup, Topic};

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
    /// The isolation of a lane that the cluster has refused.
    RefusedLane(Isolation),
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
        let isolations = present.map(Arc::unwrap_or_clone).filter_map(|isolation| {
            match is_of_refused_lane(state, &isolation) {
                true => Some(Self::RefusedLane(isolation)),
                false => (!isolation.is_whole).then_some(Self::Isolation(isolation)),
            }
        });
        settings.chain(groups).chain(modes).chain(isolations).collect()
    }

    /// Returns the consumer group, if this is a lane or keeps the name of one.
    pub fn lane(&self) -> Option<&SubscriptionGroup> {
        match self {
            Self::Group(group) if group.lane().is_some() || group.is_awaited_lane() => Some(group),
            _ => None,
        }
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
                Box::pin(self.inherit_lane(group, lane, LaneCheck::Passed)).await.map(drop)
            }
            Definition::Group(group) => self.inherit_group(group).await,
            Definition::Topic(topic) => self.topics.add_topic_if_missing(Purpose::Ordinary, topic).await,
            Definition::Isolation(isolation) => Box::pin(inherit_isolation(replica, isolation)).await,
            Definition::RefusedLane(isolation) if state.isolations.has(isolation.name()) => Ok(()),
            Definition::RefusedLane(isolation) => {
                let isolation = isolation.moved_to(Isolation::HERE);
                Box::pin(put_isolation(state, &Leadership::current(replica)?, isolation)).await
            }
            Definition::RequestMode(mode) => {
                let modes = &state.request_modes;
                add_entry(replica, modes, Purpose::Ordinary, mode, max, LimitReached::RequestModes).await
            }
        }
    }
}
