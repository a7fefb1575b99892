//! The table of subscription groups.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::named::{Named, NamedCommand, NamedTable};

/// A subscription group's configuration. The defaults are RocketMQ's for groups that it creates
/// automatically.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SubscriptionGroup {
    /// Name of the group.
    pub name: String,
    /// False if the group must not consume.
    pub consume_enable: bool,
    /// True if the group may start at a queue's first offset.
    pub consume_from_min_enable: bool,
    /// True if the group may consume in broadcasting mode.
    pub consume_broadcast_enable: bool,
    /// Number of queues of the group's retry topic.
    pub retry_queues: u32,
    /// Limit on redeliveries; after that, a message goes to the dead letter topic.
    pub retry_max_times: i32,
    /// Broker id from which the group prefers to read.
    pub broker_id: u64,
    /// RocketMQ's setting for the broker id from which the group should read when it lags behind.
    pub which_broker_when_consume_slowly: u64,
    /// True if consumers are notified when members join or leave the group.
    pub notify_consumer_ids_changed: bool,
    /// RocketMQ 5.x: true if the group consumes in order.
    pub consume_message_orderly: bool,
    /// RocketMQ 5.x: system flag.
    pub group_sys_flag: i32,
    /// RocketMQ 5.x: time limit in minutes for consuming a message.
    pub consume_timeout_minutes: i32,
    /// RocketMQ 5.x: attributes by name, without the `+` or `-` that clients put before the name.
    pub attributes: BTreeMap<String, String>,
    /// RocketMQ 5.x: delays of retries. The broker only stores them and returns them to clients.
    pub retry_policy: RetryPolicy,
    /// RocketMQ 5.x: subscriptions in the configuration. The broker only stores them and returns them to
    /// clients.
    pub subscriptions: Vec<GroupSubscription>,
}

/// Delays between the redeliveries of a message, as 5.x clients configure them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RetryPolicy {
    /// True if `exponential` applies, false if `customized` does.
    pub is_exponential: bool,
    /// First delay and longest delay in ms, and the factor between consecutive delays.
    pub exponential: Option<(i64, i64, i64)>,
    /// Delay in ms before each redelivery.
    pub customized: Option<Vec<i64>>,
}

/// A subscription in a group's configuration.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupSubscription {
    /// Name of the topic.
    pub topic: String,
    /// `TAG` or `SQL92`.
    pub expression_type: String,
    /// Filter expression.
    pub expression: String,
    /// Version of the subscription, which the client sets.
    pub version: i64,
}

impl SubscriptionGroup {
    /// Creates a configuration with RocketMQ's defaults.
    pub fn new(name: impl Into<String>) -> Self {
        Self {
            name: name.into(),
            consume_enable: true,
            consume_from_min_enable: true,
            consume_broadcast_enable: true,
            retry_queues: 1,
            retry_max_times: 16,
            broker_id: 0,
            which_broker_when_consume_slowly: 1,
            notify_consumer_ids_changed: true,
            consume_message_orderly: false,
            group_sys_flag: 0,
            consume_timeout_minutes: 15,
            attributes: BTreeMap::new(),
            retry_policy: RetryPolicy::default(),
            subscriptions: Vec::new(),
        }
    }

    /// Returns the percentage of pops that begin at the highest priority.
    pub fn priority_factor(&self) -> u64 {
        self.attributes.get(PRIORITY_FACTOR).and_then(|percent| percent.parse().ok()).unwrap_or(100)
    }
}

impl Named for SubscriptionGroup {
    const TABLE_ID: u8 = 2;
    const TABLE_NAME: &'static str = "groups";

    fn name(&self) -> &str {
        &self.name
    }
}

/// Attribute with the group's [`SubscriptionGroup::priority_factor`].
pub(crate) const PRIORITY_FACTOR: &str = "priority.factor";

/// A command that changes the table of subscription groups.
pub type GroupCommand = NamedCommand<SubscriptionGroup>;

/// All subscription groups by name.
pub type Groups = NamedTable<SubscriptionGroup>;
