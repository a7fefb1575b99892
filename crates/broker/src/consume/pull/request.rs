//! The types of a pull request and its result, and the validation of pulls.
//!
//! A pull is validated when it arrives, and again before each further search while it is *held* (waiting for messages in
//! long polling), because the topic, the permissions, the group's settings, the subscription and the leader may have
//! changed.

use std::sync::Arc;
use std::time::Duration;

use raftmq_message::RecordIter;
use raftmq_message::topic::is_system_group;
use raftmq_store::LogSlice;

use super::scan::{PullAction, PullStatus, QueueSearch, ScanResult};
use crate::clients::Audience;
use crate::consume::deploy::{DeliveryControl, ReadPolicy, Reading};
use crate::consume::old_offsets::{GroupPlace, PullClient, Requester};
use crate::counters::traffic::{Traffic, TrafficCounts, TrafficKind};
use crate::error::{ChildError, Error, FilterError};
use crate::limits::PULL_BYTES_MAX;
use crate::metadata::dynamic_config::DynamicConfigStore;
use crate::queue::denied_topics::DeniedTopics;
use crate::queue::filter::Filter;
use crate::queue::kind::QueueKind;
use crate::replica::{ReadRole, Replica};
use crate::state::{NEVER, SubscriptionGroup, Topic, perm};

/// A pull request.
#[derive(Clone, Debug)]
pub struct PullRequest<'a> {
    /// The id of the connection over which the request came.
    pub connection: u64,
    /// The settings of the consumer group; see [`PullService::group`](super::PullService::group).
    pub group: Arc<SubscriptionGroup>,
    pub topic: &'a str,
    pub queue_id: i32,
    /// The first offset to return. A client may send a negative value.
    pub offset: i64,
    /// The largest number of messages to return.
    pub max_messages: i32,
    /// The largest size of the returned records, in bytes. The first message may be larger.
    pub max_bytes: Option<i32>,
    pub filter: PullFilter<'a>,
    pub denied: DeniedTopics,
    /// The consumer offset to commit together with the pull.
    pub commit_offset: Option<i64>,
    /// The time for which the pull may wait for a message if there is none (long polling).
    pub hold: Duration,
    /// The consumer has had the messages below this offset before. If possible, it gets them again as retries.
    pub repeats_below: u64,
    pub client: PullClient,
}

/// The filter of a pull: that of its consumer's subscription, or one in the request.
#[derive(Clone, Copy, Debug)]
pub enum PullFilter<'a> {
    /// The filter from the consumer's subscription to the topic.
    Subscription {
        /// The version of the subscription that the client uses. The broker's version must not be older.
        version: i64,
    },
    /// The filter from the expression in the request.
    Expression {
        expression: &'a str,
        /// `TAG` or `SQL92`.
        expression_type: Option<&'a str>,
    },
}

/// The answer to a pull.
#[derive(Debug)]
pub struct PullResult {
    /// Tells the client what to do next.
    pub action: PullAction,
    /// The result of the search, for the client's log.
    pub status: PullStatus,
    /// The offset at which the search started.
    pub requested_offset: i64,
    /// The offset for the next pull.
    pub next_offset: i64,
    pub min_offset: i64,
    /// The offset after the queue's last message.
    pub max_offset: i64,
    /// The broker id from which the group should pull. 0 is the leader.
    pub suggested_reader: u64,
    pub topic_sys_flag: u32,
    pub group_sys_flag: i32,
    /// The number of returned messages.
    pub messages: u64,
    /// The records of the messages, as slices of the commit log, in order.
    pub records: Vec<LogSlice>,
    /// The light queue that the records are from, and their offsets in it.
    pub light_queue: Option<(Arc<Topic>, Vec<u64>)>,
}

/// A pull that has passed validation, with its limits and filter.
#[derive(Clone, Debug)]
pub(super) struct ValidPull {
    pub(super) group: Arc<SubscriptionGroup>,
    pub(super) topic: Arc<Topic>,
    pub(super) queue_id: u32,
    kind: QueueKind,
    pub(super) connection: u64,
    pub(super) offset: i64,
    pub(super) max_messages: usize,
    pub(super) max_bytes: usize,
    pub(super) filter: Filter,
    /// `None` if the read policy is empty, as it is for most pulls.
    pub(super) read_policy: Option<Box<ReadPolicy>>,
    /// True if the consumers of the consumer group broadcast.
    pub(super) is_broadcast: bool,
    pub(super) client: PullClient,
    /// True if the pull has a form that tools don't use.
    is_of_member: bool,
    denied: DeniedTopics,
    repeats_below: u64,
    /// The version of the subscription that the client uses; `None` if the request contains the filter.
    pub(super) version: Option<i64>,
}

impl ValidPull {
    pub(super) fn search(&self) -> QueueSearch<'_> {
        let Self { ref topic, queue_id, offset, max_messages, max_bytes, ref filter, ref denied, .. } = *self;
        QueueSearch {
            group: &self.group.name,
            topic: &topic.name,
            kind: self.kind,
            queue_id,
            offset,
            max_messages,
            max_bytes,
            filter,
            read_policy: self.read_policy.as_deref().unwrap_or(ReadPolicy::none()),
            denied,
            held_from: NEVER,
        }
    }

    pub(super) fn reading(&self) -> Reading<'_> {
        Reading {
            group: &self.group,
            topic: &self.topic.name,
            queue_id: self.queue_id,
            kind: self.kind,
            filter: &self.filter,
        }
    }
}

/// Returns a topic if the broker, the group and the topic permit reading it.
pub(crate) fn readable_topic(
    replica: &Replica,
    dynamic_config: &DynamicConfigStore,
    group: &SubscriptionGroup,
    name: &str,
) -> Result<Arc<Topic>, Error> {
    if dynamic_config.current().permission & perm::READ == 0 {
        return Err(Error::Forbidden("pulling"));
    }
    if !group.consume_enable {
        return Err(Error::GroupMayNotConsume(group.name.clone()));
    }
    let topic = replica.topic_or_light_queue(name)?.settings;
    if topic.perm & perm::READ == 0 {
        return Err(Error::TopicNotReadable(name.to_owned()));
    }
    Ok(topic)
}

/// Checks the permissions of pulls, and looks up their filters.
pub(super) struct PullValidator {
    pub(super) replica: Arc<Replica>,
    pub(super) delivery_control: Arc<DeliveryControl>,
    pub(super) dynamic_config: Arc<DynamicConfigStore>,
    pub(super) traffic: Arc<Traffic>,
}

/// Returns the offset after the last message of an answer.
fn fetched_end(from: i64, found: &ScanResult, records: &[LogSlice]) -> i64 {
    let is_filtered = found.messages < found.next_offset.abs_diff(from);
    let last =
        records.last().filter(|_| is_filtered).and_then(|slice| RecordIter::new(slice).flatten().last());
    last.map_or(found.next_offset, |record| record.queue_offset() + 1)
}

impl PullValidator {
    /// Returns a consumer group's settings. The groups of RocketMQ's tools and of devices always exist.
    pub(super) fn group(&self, name: &str) -> Option<Arc<SubscriptionGroup>> {
        self.replica.state().groups.get(name).or_else(|| {
            let always_exists = is_system_group(name) || self.replica.is_device_group(name);
            always_exists.then(|| Arc::new(SubscriptionGroup::new(name)))
        })
    }

    /// Returns the settings of the group of a held pull. If the group has been deleted meanwhile but automatic creation is on,
    /// returns the default settings, with which the client's next pull will recreate it.
    pub(super) fn held_group(&self, name: &str) -> Result<Arc<SubscriptionGroup>, Error> {
        let recreated = || {
            self.dynamic_config.current().auto_create_group.then(|| Arc::new(SubscriptionGroup::new(name)))
        };
        self.group(name).or_else(recreated).ok_or_else(|| Error::NoGroup(name.to_owned()))
    }

    pub(super) fn validate(&self, pull: &PullRequest<'_>) -> Result<ValidPull, Error> {
        let group = pull.group.clone();
        let kind = QueueKind::of(self.replica.state(), pull.topic, 0);
        let version = match pull.filter {
            PullFilter::Subscription { version } => Some(version),
            PullFilter::Expression { .. } => None,
        };
        let mut audience = self.audience_of(&group.name, pull.topic, kind, pull.connection, version);
        let (topic, queue_id, filter) =
            self.check_permissions(&group, pull.topic, kind, pull.queue_id, || match pull.filter {
                PullFilter::Subscription { version } => {
                    self.subscription_filter(&group, pull.topic, version, &mut audience)
                }
                PullFilter::Expression { expression, expression_type } => {
                    Ok(self.delivery_control.filters.parse(expression, expression_type)?)
                }
            })?;
        let (reader, read) = self.replica.counted_names(&group.name, pull.topic, kind);
        let is_broadcast = audience.as_ref().is_some_and(Audience::is_broadcasting);
        self.traffic.record_pull(
            reader,
            read,
            queue_id,
            pull.connection,
            pull.offset,
            // A pull with its own filter can come before the heartbeat of a broadcasting consumer.
            is_broadcast || version.is_none() || queue_id >= topic.sent_queues(),
        );
        let max_bytes =
            pull.max_bytes.and_then(|bytes| usize::try_from(bytes).ok()).filter(|bytes| *bytes > 0);
        let messages_max = self.dynamic_config.current().pull_messages_max();
        let reading = Reading { group: &group, topic: pull.topic, queue_id, kind, filter: &filter };
        Ok(ValidPull {
            read_policy: self.read_policy_of(reading, audience.as_ref(), pull.repeats_below),
            repeats_below: pull.repeats_below,
            client: pull.client,
            is_of_member: pull.client == PullClient::LitePull
                || pull.commit_offset.is_some()
                || version.is_some(),
            is_broadcast,
            group,
            topic,
            queue_id,
            kind,
            connection: pull.connection,
            offset: pull.offset,
            max_messages: usize::try_from(pull.max_messages).unwrap_or(0).clamp(1, messages_max),
            max_bytes: max_bytes.map_or(PULL_BYTES_MAX, |bytes| bytes.min(PULL_BYTES_MAX)),
            filter,
            denied: pull.denied.clone(),
            version,
        })
    }

    /// Validates a held pull again, and updates its settings and filter. Returns the role in which this member serves
    /// the pull.
    pub(super) fn revalidate(&self, valid_pull: &mut ValidPull) -> Result<ReadRole, Error> {
        let group = self.held_group(&valid_pull.group.name)?;
        let reader = self.replica.read_role(&group)?;
        // The cast cannot overflow, because queue ids have at most 31 bits.
        let name = &valid_pull.topic.name;
        let queue_id = valid_pull.queue_id as i32;
        let kind = QueueKind::of(self.replica.state(), name, 0);
        let mut audience =
            self.audience_of(&group.name, name, kind, valid_pull.connection, valid_pull.version);
        let (topic, _, filter) =
            self.check_permissions(&group, name, kind, queue_id, || match valid_pull.version {
                Some(version) => self.subscription_filter(&group, name, version, &mut audience),
                None => Ok(valid_pull.filter.clone()),
            })?;
        (valid_pull.group, valid_pull.topic, valid_pull.filter) = (group, topic, filter);
        valid_pull.kind = kind;
        valid_pull.read_policy =
            self.read_policy_of(valid_pull.reading(), audience.as_ref(), valid_pull.repeats_below);
        valid_pull.is_broadcast = audience.as_ref().is_some_and(Audience::is_broadcasting);
        Ok(reader)
    }

    /// Returns the consumers of a pull's consumer group, unless they make no difference to the pull. `version` is that of
    /// [`ValidPull`].
    fn audience_of(
        &self,
        group: &str,
        topic: &str,
        kind: QueueKind,
        connection: u64,
        version: Option<i64>,
    ) -> Option<Audience> {
        if version.is_none() && self.delivery_control.is_independent(group, topic, kind) {
            return None;
        }
        // A pull that brings its filter is served before any heartbeat, and the filters in the log count for it too.
        self.delivery_control
            .subscriptions
            .audience(group, Some(connection))
            .or_else(|| version.is_none().then(Audience::default))
    }

    fn read_policy_of(
        &self,
        reading: Reading<'_>,
        audience: Option<&Audience>,
        repeats_below: u64,
    ) -> Option<Box<ReadPolicy>> {
        let mut read_policy = audience
            .map(|audience| self.delivery_control.read_policy_of_pull(reading, audience))
            .unwrap_or_default();
        if repeats_below > 0 && self.delivery_control.can_defer(reading) {
            read_policy.defers_below = repeats_below;
        }
        (!read_policy.is_empty()).then(|| Box::new(read_policy))
    }

    /// Returns true if another connection has pulled the queue since this pull arrived. Its consumer has then probably lost the
    /// queue, as no client can cancel a pull.
    pub(super) fn is_superseded(&self, pull: &ValidPull) -> bool {
        let last = self.traffic.last_pull(&pull.group.name, &pull.topic.name, pull.queue_id);
        last.is_some_and(|last| last.connection != pull.connection)
    }

    /// Checks the permissions, the topic and the queue in the same order as RocketMQ, so that clients get the same error.
    fn check_permissions(
        &self,
        group: &SubscriptionGroup,
        name: &str,
        kind: QueueKind,
        queue_id: i32,
        filter: impl FnOnce() -> Result<Filter, Error>,
    ) -> Result<(Arc<Topic>, u32, Filter), Error> {
        let topic = readable_topic(&self.replica, &self.dynamic_config, group, name)?;
        if group.lite().is_some_and(|lite| lite.parent == name) {
            return Err(ChildError::Bound(group.name.clone()).into());
        }
        let queues = topic.read_queues;
        let queue = u32::try_from(queue_id).ok().filter(|id| *id < queues);
        let none = || Error::NoReadQueue { topic: name.to_owned(), queue_id, queues };
        Ok((topic, queue.ok_or_else(none)?, filter()?.for_reader(&group.name, name, kind)))
    }

    /// Returns the filter of the consumer's subscription to a topic. Fails if `version`, the client's version of the
    /// subscription, is newer than the one that the broker knows. A consumer that has not registered over this connection is
    /// recognized by that version, and entered in `audience`.
    fn subscription_filter(
        &self,
        group: &SubscriptionGroup,
        topic: &str,
        version: i64,
        audience: &mut Option<Audience>,
    ) -> Result<Filter, Error> {
        let audience = audience.as_mut().ok_or(Error::NoMembers)?;
        if audience.is_broadcasting() && !group.consume_broadcast_enable {
            return Err(Error::BroadcastForbidden(group.name.clone()));
        }
        let is_guessed = audience.own.is_none();
        if is_guessed {
            audience.own = self.delivery_control.subscriptions.subscriber(&group.name, topic, version);
        }
        let Some((known, subscription)) = audience.own.as_ref().and_then(|own| own.get(topic)) else {
            return Err(if audience.subscribes_to(topic) {
                Error::SubscriptionNotLatest
            } else {
                Error::NoSubscription
            });
        };
        // Clients drop the messages that their own filter rejects, so a wrong guess would lose them.
        if known < version
            || is_guessed && known != version && self.delivery_control.is_contested(&group.name, audience)
        {
            return Err(Error::SubscriptionNotLatest);
        }
        subscription.filter.clone().map_err(FilterError::into)
    }

    pub(super) fn place_of<'a>(&'a self, pull: &'a ValidPull) -> GroupPlace<'a> {
        GroupPlace {
            replica: &self.replica,
            clients: &*self.delivery_control.subscriptions,
            connection: pull.connection,
            requester: if pull.is_of_member { Requester::Member } else { Requester::Alike },
            group: &pull.group.name,
            topic: &pull.topic.name,
            queue_id: pull.queue_id,
        }
    }

    /// The leader serves the queues that take no more sends, because it has to know who is still reading them. It also
    /// serves the consumer groups whose deliveries it has to count, or whose offsets it has to check.
    fn suggested_reader(&self, pull: &ValidPull) -> u64 {
        let ValidPull { group, topic, queue_id, .. } = pull;
        let is_counted = || group.rate_limit().is_some() || group.draining().next().is_some();
        let is_checked = || self.place_of(pull).needs_leader(pull.is_broadcast);
        match self.replica.preferred_broker_id(group) {
            follower @ 1.. if *queue_id < topic.sent_queues() && !is_counted() && !is_checked() => follower,
            _ => 0,
        }
    }

    /// Creates the answer from the result of a search.
    pub(super) fn answer(&self, valid_pull: &ValidPull, found: &ScanResult, reader: ReadRole) -> PullResult {
        let mut result = PullResult {
            action: found.client_action(valid_pull.offset),
            status: found.status,
            requested_offset: valid_pull.offset,
            next_offset: found.next_offset,
            min_offset: found.min_offset,
            max_offset: found.max_offset,
            suggested_reader: self.suggested_reader(valid_pull),
            topic_sys_flag: valid_pull.topic.sys_flag,
            group_sys_flag: valid_pull.group.group_sys_flag,
            messages: found.messages,
            records: Vec::new(),
            light_queue: None,
        };
        if reader == ReadRole::Follower
            && (result.action == PullAction::OffsetMoved || !found.deferred.is_empty())
        {
            // The client repeats the pull at the leader. Only the leader can defer messages, and the offset may be outside
            // the queue only because this follower lags behind.
            result.action = PullAction::RetryImmediately;
            (result.next_offset, result.suggested_reader) = (valid_pull.offset, 0);
        } else if !found.deferred.is_empty() {
            // Invariant 17: the caller takes the deferred offsets out of `found` once the log has them.
            result.action = PullAction::RetryImmediately;
            result.next_offset = valid_pull.offset;
        } else if found.status == PullStatus::Found {
            match found.records(self.replica.store()) {
                Some(records) => {
                    let got = TrafficCounts {
                        messages: found.messages,
                        bytes: records.iter().map(|slice| slice.len() as u64).sum(),
                        operations: 1,
                        took_ms: found.elapsed.as_millis() as u64,
                    };
                    let (group, topic) = self.replica.counted_names(
                        &valid_pull.group.name,
                        &valid_pull.topic.name,
                        valid_pull.kind,
                    );
                    self.traffic.add(topic, valid_pull.queue_id, TrafficKind::Got(group), got);
                    if let Some(first) = records.first() {
                        self.traffic.record_delivery(topic, first);
                    }
                    if valid_pull.client == PullClient::LitePull {
                        let end = fetched_end(valid_pull.offset, found, &records);
                        self.traffic.pullers.record_fetch(
                            group,
                            topic,
                            valid_pull.queue_id,
                            valid_pull.connection,
                            end,
                        );
                    }
                    result.records = records;
                    if !found.taken.child_offsets.is_empty() {
                        result.light_queue =
                            Some((valid_pull.topic.clone(), found.taken.child_offsets.clone()));
                    }
                }
                None => {
                    // The records expired between the search and this read.
                    (result.action, result.status) =
                        (PullAction::RetryImmediately, PullStatus::MessageWasRemoving);
                    result.next_offset = valid_pull.offset;
                }
            }
        }
        result
    }
}
