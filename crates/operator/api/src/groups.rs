//! Consumer groups and their offsets.

use std::collections::BTreeMap;

use clap::Args;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::clients::Client;
use crate::cluster::Finding;

/// A consumer group lags if its oldest unconsumed message has this age. Clients commit their offsets every 5 s.
pub const LAG_MS_MIN: u64 = 30_000;

/// List the consumer groups and their lag, sorted by name
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema, Args)]
#[serde(deny_unknown_fields)]
pub struct ListGroups {
    /// Only names that contain this text, ignoring case
    #[arg(long)]
    pub search: Option<String>,
    /// Only consumer groups that have unconsumed messages
    #[arg(long)]
    #[serde(default)]
    pub lagging: bool,
    /// List at most this many items
    #[arg(long)]
    pub limit: Option<u32>,
    /// Continue the list at this position. The previous page of the list gives the position
    #[arg(long)]
    pub after: Option<String>,
    /// Sort by this column of the table, such as lag-in-time. Put - before the name to sort in descending order
    #[arg(long, value_name = "COLUMN", allow_hyphen_values = true)]
    pub sort: Option<String>,
}

/// Show a consumer group with its consumers, its lag and the reasons for the lag
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema, Args)]
#[serde(deny_unknown_fields)]
pub struct GetGroup {
    pub group: String,
}

/// Create a consumer group
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema, Args)]
#[serde(deny_unknown_fields)]
pub struct CreateGroup {
    pub group: String,
    /// The number of retries after which a message becomes a dead letter, unless the consumer sets its own limit. Default: 16
    #[arg(long)]
    pub max_retries: Option<u32>,
    /// If this is true, gRPC consumers get the messages of each queue in order. Default: false
    #[arg(long, value_name = "true|false")]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub orderly: Option<bool>,
    /// The percentage of pop requests that read the messages with the highest priority first. Default: 100
    #[arg(long, value_name = "PERCENT")]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub priority_factor: Option<u32>,
    /// An attribute as NAME=VALUE, such as lite.bind.topic=Chats. NAME= removes the attribute
    #[arg(long = "attribute", value_name = "NAME=VALUE")]
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub attributes: Vec<String>,
    /// Create the consumer group as a lane of this base group. The lane gets the messages that match the lane's rule, and the
    /// base group gets all other messages
    #[arg(long, value_name = "BASE_GROUP")]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lane_of: Option<String>,
    /// The rule that selects the lane's messages: a percentage of the keys such as 5%, or an SQL92 expression such as "env = 'test'".
    /// For a test environment, add --attribute lane.isolated=true, so that these messages never reach the base group
    #[arg(long, value_name = "RULE")]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lane_rule: Option<String>,
    /// End the lane when it has had no consumers for this time, such as 10m. Default: never
    #[arg(long, value_name = "DURATION")]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lane_idle_time: Option<String>,
    /// Only on this broker group. Default: all
    #[arg(long)]
    pub broker: Option<String>,
}

/// Change a consumer group. Values that you leave out do not change
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema, Args)]
#[serde(deny_unknown_fields)]
pub struct ChangeGroup {
    pub group: String,
    /// The consumer group receives messages only while this is true
    #[arg(long, value_name = "true|false")]
    pub enabled: Option<bool>,
    /// The consumer group may consume in broadcasting mode only while this is true
    #[arg(long, value_name = "true|false")]
    pub may_broadcast: Option<bool>,
    /// The number of retries after which a message becomes a dead letter, unless the consumer sets its own limit
    #[arg(long)]
    pub max_retries: Option<u32>,
    /// If this is true, gRPC consumers get the messages of each queue in order
    #[arg(long, value_name = "true|false")]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub orderly: Option<bool>,
    /// The percentage of pop requests that read the messages with the highest priority first
    #[arg(long, value_name = "PERCENT")]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub priority_factor: Option<u32>,
    /// An attribute as NAME=VALUE, such as lite.bind.topic=Chats. NAME= removes the attribute
    #[arg(long = "attribute", value_name = "NAME=VALUE")]
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub attributes: Vec<String>,
    /// The maximum number of messages per second for the whole consumer group. 0 removes the limit
    #[arg(long, value_name = "MESSAGES")]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rate_limit: Option<u32>,
    /// Delivery is paused while this is true. Paused consumers get no messages and no errors
    #[arg(long, value_name = "true|false")]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub paused: Option<bool>,
    /// Drain the consumer with this id. The consumer finishes the messages that it already has, and then its queues go to the other consumers
    #[arg(long, value_name = "CLIENT_ID")]
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub drain: Vec<String>,
    /// Let a consumer get messages again after you stopped deliveries to it (drained it)
    #[arg(long, value_name = "CLIENT_ID")]
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub undrain: Vec<String>,
    /// The lane's new rule: a percentage such as 50%, or an SQL92 expression. The new rule applies only to messages that are stored from now on
    #[arg(long, value_name = "RULE")]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lane_rule: Option<String>,
    /// End the lane after it has had no consumers for this duration, such as 10m. With 0, the lane never ends automatically
    #[arg(long, value_name = "DURATION")]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lane_idle_time: Option<String>,
    /// End the lane permanently, and give the lane's unconsumed messages to the base group, unless the lane is isolated
    #[arg(long)]
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub end_lane: bool,
    /// Only on this broker group. Default: all broker groups that have the consumer group
    #[arg(long)]
    pub broker: Option<String>,
}

/// Delete a consumer group with its offsets
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema, Args)]
#[serde(deny_unknown_fields)]
pub struct DeleteGroup {
    pub group: String,
    /// Only on this broker group. Default: all
    #[arg(long)]
    pub broker: Option<String>,
}

/// Move the offsets of a consumer group in a topic. The consumers may keep running
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema, Args)]
#[serde(deny_unknown_fields)]
pub struct ResetOffsets {
    pub group: String,
    pub topic: String,
    /// The new position: `first`, `last`, a time such as 2026-03-01T14:30, an age such as 15m, or an offset. To give an
    /// offset, you must also choose a queue
    #[arg(long, value_name = "POSITION")]
    pub to: String,
    /// Only this broker group
    #[arg(long)]
    pub broker: Option<String>,
    /// Only this queue
    #[arg(skip)]
    pub queue: Option<u32>,
    /// Only this lite topic. The consumer group's attribute lite.bind.topic must name the parent topic
    #[arg(long, value_name = "NAME")]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lite_topic: Option<String>,
    /// Never move an offset forwards, so that no message and no retry is skipped
    #[arg(long)]
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub rewind_only: bool,
    /// Only show what would change
    #[arg(long)]
    #[serde(default)]
    pub preview: bool,
}

/// Copy the offsets of one consumer group to another consumer group
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema, Args)]
#[serde(deny_unknown_fields)]
pub struct CopyOffsets {
    /// The consumer group whose offsets are copied
    pub source: String,
    /// The consumer group that gets the offsets. It is created if necessary, which needs the permission Create
    pub group: String,
    /// Only this topic
    #[arg(long)]
    pub topic: Option<String>,
}

/// Delete a consumer group's offsets for a topic that the consumer group no longer reads
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema, Args)]
#[serde(deny_unknown_fields)]
pub struct DeleteOffsets {
    pub group: String,
    pub topic: String,
}

/// Discard the deferred messages of a consumer group. A deferred message is a message that is waiting for a consumer with a matching subscription
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema, Args)]
#[serde(deny_unknown_fields)]
pub struct DiscardDeferred {
    pub group: String,
    /// Only the messages of this topic
    #[arg(long)]
    pub topic: Option<String>,
}

/// Forget the stopped consumers of a broadcasting consumer group (one in which every consumer gets every message). If you
/// remove queues later, the cluster does not wait for the forgotten consumers to finish reading those queues. A forgotten
/// consumer that starts again counts as a new consumer
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema, Args)]
#[serde(deny_unknown_fields)]
pub struct ForgetStopped {
    pub group: String,
}

/// A consumer group on all its broker groups.
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
pub struct GroupSummary {
    pub name: String,
    pub brokers: Vec<String>,
    pub consumers: u64,
    /// The number of unconsumed messages. For a base group, it includes those of its lanes.
    pub lag: u64,
    /// The age of the oldest unconsumed message.
    pub lag_ms: u64,
    /// The part of the lag that only the lanes have, and that the consumer group's own queues therefore do not show.
    #[serde(default)]
    pub lane_lag: u64,
    /// True if a lane has the oldest unconsumed message.
    #[serde(default)]
    pub is_oldest_in_lane: bool,
    /// The messages in the dead-letter topic, including those that were resent.
    pub dead_letters: u64,
    /// The dead letters that were resent; null until the broker group has counted them.
    pub resent_dead_letters: Option<u64>,
    /// The time of the newest dead letter, unless it was resent.
    pub last_dead_letter_ms: Option<i64>,
    pub is_enabled: bool,
    /// The topics in which it has unconsumed messages in removed queues. The lag leaves these out.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub shrunk_topics: Vec<String>,
    /// True if the consumers broadcast. They keep their offsets themselves, so the lag is unknown and counts as 0.
    pub is_broadcasting: bool,
    /// True if the consumers have different subscriptions.
    pub has_conflicts: bool,
    /// The time since which the consumers have different subscriptions.
    #[serde(default)]
    pub conflicts_since_ms: Option<i64>,
    /// The part of the lag that waits for a consumer whose subscription matches it.
    #[serde(default)]
    pub deferred: u64,
    /// False if there are deferred messages and running consumers, and no consumer would take any of these messages.
    #[serde(default)]
    pub is_deferred_matched: bool,
    #[serde(default)]
    pub is_paused: bool,
    /// The number of messages a second that the consumers get at most.
    #[serde(default)]
    pub rate_limit: Option<u64>,
    /// Set if the consumer group is a lane.
    #[serde(default)]
    pub lane: Option<Lane>,
    /// The FIFO topics whose order the consumers do not keep.
    #[serde(default)]
    pub unordered_topics: Vec<String>,
}

/// A consumer group that gets a part of the messages of its base group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
pub struct Lane {
    pub name: String,
    pub base: String,
    /// A percentage of the keys, or an SQL92 expression.
    pub rule: String,
    /// The time without consumers after which the lane ends.
    pub idle_ms: Option<u64>,
    pub has_ended: bool,
    /// True if the base group and its other lanes never get the messages that the rule matches.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_isolated: bool,
    /// True if the lane has ended and still has a lag. Only the list of a base group's lanes sets this.
    #[serde(default)]
    pub is_handing_back: bool,
}

/// A consumer that gets no further messages.
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
pub struct Drain {
    pub consumer: String,
    /// True once the consumer has finished its messages, so that it can be stopped.
    pub is_done: bool,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
pub struct Group {
    #[serde(flatten)]
    pub summary: GroupSummary,
    /// The reasons for the lag, and other things that need attention.
    pub findings: Vec<Finding>,
    pub max_retries: i32,
    pub may_broadcast: bool,
    /// True if gRPC consumers get the messages of each queue in order.
    #[serde(default)]
    pub orderly: bool,
    /// The percentage of pops that begin at a topic's highest priority; null from an earlier release.
    pub priority_factor: Option<u64>,
    #[serde(default)]
    pub attributes: BTreeMap<String, String>,
    /// The messages a second that the consumer group's topics get, as the average of the last minute.
    pub stored_per_second: f64,
    /// The messages a second that the consumers get, as the average of the last minute; null if a leader has not answered.
    pub consumed_per_second: Option<f64>,
    /// The time until the lag is gone, if it keeps falling as in the last minute; 0 if the consumers keep pace, and otherwise null.
    pub catch_up_ms: Option<u64>,
    /// The messages that are popped and not acknowledged.
    #[serde(default)]
    pub in_flight: u64,
    /// The topics that the consumer group pops.
    #[serde(default)]
    pub popped_topics: Vec<String>,
    /// The topics whose queues have changed, and in which orderly consumers have to finish the older messages first.
    #[serde(default)]
    pub held_topics: Vec<String>,
    /// The broker groups whose answering member reaches no leader.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub leaderless_brokers: Vec<String>,
    /// A client id with which several connections are registered.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shared_client_id: Option<String>,
    pub clients: Vec<Client>,
    pub subscriptions: Vec<Subscription>,
    /// The lanes of this consumer group, in the order in which their rules are tried.
    #[serde(default)]
    pub lanes: Vec<Lane>,
    /// The connected consumers that are being drained.
    #[serde(default)]
    pub drains: Vec<Drain>,
    /// True if there are so many deferred messages that consumers wait instead of deferring more.
    #[serde(default)]
    pub is_deferring_suspended: bool,
    /// True if orderly consumers get no queues, because the consumer group is a lane or has one.
    #[serde(default)]
    pub is_order_blocked_by_lanes: bool,
    /// The topics for which the consumers have more different filters than the broker can record.
    #[serde(default)]
    pub topics_with_too_many_filters: Vec<String>,
    /// The filters whose consumers have left, and at whose messages the remaining consumers wait, because nothing can be deferred.
    #[serde(default)]
    pub awaited_filters: Vec<String>,
    /// One list of client ids for each set of consumers with equal subscriptions; empty if all agree.
    pub conflicts: Vec<Vec<String>>,
    /// The topics whose permission keeps consumers from reading.
    pub unreadable_topics: Vec<String>,
    /// Up to 2,048 queues of each broker group, those with the largest lag first.
    pub queues: Vec<QueueProgress>,
    /// The lag of the last hour, oldest first.
    pub history: Vec<LagSample>,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
pub struct Subscription {
    pub topic: String,
    /// `TAG` or `SQL92`.
    pub kind: String,
    pub expression: String,
    /// The ids of the consumers that have this subscription.
    #[serde(default)]
    pub consumers: Vec<String>,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
pub struct QueueProgress {
    pub topic: String,
    pub broker: String,
    pub queue: u32,
    /// The name, if this is a lite topic or a light queue. Each broker group lists up to 100 of these.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lite_topic: Option<String>,
    pub max_offset: u64,
    /// The offset of the next message that the consumer group consumes; null before its first commit.
    pub committed: Option<u64>,
    pub lag: u64,
    pub lag_ms: u64,
    /// The part of the lag that is deferred.
    #[serde(default)]
    pub deferred: u64,
    /// The offset of the oldest deferred message.
    #[serde(default)]
    pub first_deferred: Option<u64>,
    /// The age of the oldest unconsumed message that is not deferred. It is left out unless the queue has both kinds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub undeferred_lag_ms: Option<u64>,
    /// The orderly consumer that holds the queue's lock.
    pub locked_by: Option<String>,
    /// The connected consumer that has last pulled the queue, or has its oldest message in flight.
    pub consumer: Option<String>,
    /// The time of the last pull.
    pub pulled_ms: Option<i64>,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
pub struct LagSample {
    pub time_ms: i64,
    pub lag: u64,
}

/// The effect of a reset.
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
pub struct Reset {
    /// The number of consumed messages that the consumer group gets again.
    pub repeated: u64,
    /// The number of unconsumed messages that the consumer group never gets.
    pub skipped: u64,
    /// The part of `skipped` that is in flight or waits for a retry; null if a broker group runs an earlier release.
    pub skipped_retries: Option<u64>,
    pub queues: Vec<QueueReset>,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
pub struct QueueReset {
    pub broker: String,
    pub queue: u32,
    /// The name, if this is a lite topic or a light queue. Each broker group lists up to 100 of these.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lite_topic: Option<String>,
    pub before: Option<u64>,
    pub after: u64,
    pub lag_after: u64,
}
