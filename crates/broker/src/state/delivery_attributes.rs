//! The attributes of consumer groups that make them lanes, or that slow their consumers down.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use raftmq_access::{Action, Actions, Need};

use super::groups::{Groups, SubscriptionGroup};

pub const LANE_BASE: &str = "lane.base";
pub const LANE_RULE: &str = "lane.rule";
pub const LANE_IDLE_MS: &str = "lane.idle.ms";
pub const LANE_ENDED: &str = "lane.ended";
pub const LANE_ISOLATED: &str = "lane.isolated";
/// The attributes that only a lane can have, besides its base group.
pub const LANE_SETTINGS: [&str; 4] = [LANE_RULE, LANE_IDLE_MS, LANE_ENDED, LANE_ISOLATED];
/// Marks a consumer group that only keeps the name of a lane, which this broker group cannot take yet. It gets no messages.
pub(crate) const LANE_AWAITED: &str = "lane.awaited";
pub const RATE_LIMIT: &str = "consume.rate.limit";
pub const PAUSED: &str = "consume.paused";
/// The ids of the consumers that are being drained, separated by spaces.
pub(crate) const DRAINING: &str = "consume.draining";

/// Returns true for the attributes of this module.
pub(crate) fn is_delivery_attribute(name: &str) -> bool {
    LANE_SETTINGS.contains(&name) || [LANE_BASE, LANE_AWAITED, RATE_LIMIT, PAUSED, DRAINING].contains(&name)
}

/// Returns whether attributes of the form `NAME=VALUE` isolate a lane, or `None` if they leave that as it is.
pub fn isolation_in(attributes: &[String]) -> Option<bool> {
    let mut pairs = attributes.iter().filter_map(|text| text.split_once('='));
    pairs.rfind(|(name, _)| name.trim() == LANE_ISOLATED).map(|(_, value)| value.trim() == "true")
}

/// Returns the base groups that a change of a consumer group concerns, because that group is a lane or becomes one.
/// `changes` has the attributes in RocketMQ's notation.
pub fn bases_of_change(groups: &Groups, group: &str, changes: &BTreeMap<String, String>) -> Vec<String> {
    let present = groups.get(group).and_then(|group| Some(group.lane()?.base.to_owned()));
    present.into_iter().chain(changes.get(&format!("+{LANE_BASE}")).cloned()).collect()
}

/// Returns the right that the creation or the change of a lane needs, because a lane takes messages from its base group.
pub fn base_need(base: &str) -> Need<'_> {
    Need::group(base, Actions::of(&[Action::Update]))
}

/// The settings of a consumer group that is a lane.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lane<'a> {
    pub base: &'a str,
    pub rule: &'a str,
    /// The time without consumers after which the lane ends by itself.
    pub idle_time: Option<Duration>,
    pub has_ended: bool,
    /// True if no other member of the lane set may get a message that the rule matches.
    pub is_isolated: bool,
}

impl SubscriptionGroup {
    fn attribute(&self, name: &str) -> Option<&str> {
        self.attributes.get(name).map(String::as_str)
    }

    /// Returns `None` unless the consumer group is a lane.
    pub fn lane(&self) -> Option<Lane<'_>> {
        Some(Lane {
            base: self.attribute(LANE_BASE)?,
            rule: self.attribute(LANE_RULE).unwrap_or_default(),
            idle_time: self.attribute(LANE_IDLE_MS).and_then(|ms| ms.parse().ok()).map(Duration::from_millis),
            has_ended: self.attribute(LANE_ENDED).is_some(),
            is_isolated: self.attribute(LANE_ISOLATED) == Some("true"),
        })
    }

    pub fn is_ended_lane(&self) -> bool {
        self.lane().is_some_and(|lane| lane.has_ended)
    }

    pub fn is_awaited_lane(&self) -> bool {
        self.attribute(LANE_AWAITED) == Some("true")
    }

    /// Returns the number of messages a second that the consumer group may get.
    pub fn rate_limit(&self) -> Option<u64> {
        self.attribute(RATE_LIMIT)?.parse().ok().filter(|limit| *limit > 0)
    }

    pub fn is_paused(&self) -> bool {
        self.attribute(PAUSED) == Some("true")
    }

    /// Returns the ids of the consumers that get no further messages.
    pub fn draining(&self) -> impl Iterator<Item = &str> {
        self.attribute(DRAINING).unwrap_or_default().split_whitespace()
    }
}

impl Groups {
    pub fn is_lane(&self, name: &str) -> bool {
        self.get(name).is_some_and(|group| group.lane().is_some())
    }

    pub(crate) fn is_awaited_lane(&self, name: &str) -> bool {
        self.get(name).is_some_and(|group| group.is_awaited_lane())
    }

    /// Returns the base group of a lane, and the name itself for any other consumer group.
    pub(crate) fn base_of(&self, name: &str) -> String {
        self.get(name).as_deref().and_then(SubscriptionGroup::lane).map_or(name, |lane| lane.base).to_owned()
    }

    /// Returns all lanes of a base group, even those that its lane set has forgotten.
    pub fn lanes_of(&self, base: &str) -> Vec<Arc<SubscriptionGroup>> {
        let mut lanes = self.all();
        lanes.retain(|group| group.lane().is_some_and(|lane| lane.base == base));
        lanes
    }
}
