//! [`GroupChange`]: what a request wants a consumer group to be, and the rules that it has to follow.

use std::collections::BTreeMap;

use super::attributes::{AttributeChanges, GROUP_ATTRIBUTES};
use crate::error::{Error, MetadataError};
use crate::names::check_group_name;
use crate::state::delivery_attributes::{DRAINING, LANE_AWAITED, LANE_BASE};
use crate::state::{GroupSubscription, PRIORITY_FACTOR, RetryPolicy, SubscriptionGroup};

/// A consumer group remembers this many consumers that are being drained.
const DRAINED_IDS_MAX: usize = 100;
const DRAINED_ID_BYTES_MAX: usize = 255;

/// Creates a consumer group or changes it. The fields are those of [`SubscriptionGroup`]. One that is `None`
/// keeps its value, or gets RocketMQ's default in a new consumer group. The numbers are not checked yet.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupChange {
    pub name: String,
    pub consume_enable: Option<bool>,
    pub consume_from_min_enable: Option<bool>,
    pub consume_broadcast_enable: Option<bool>,
    pub retry_queues: Option<i32>,
    pub retry_max_times: Option<i32>,
    pub broker_id: Option<i64>,
    pub which_broker_when_consume_slowly: Option<i64>,
    pub notify_consumer_ids_changed: Option<bool>,
    pub consume_message_orderly: Option<bool>,
    pub group_sys_flag: Option<i32>,
    pub consume_timeout_minutes: Option<i32>,
    pub attributes: AttributeChanges,
    /// Sets the attribute [`PRIORITY_FACTOR`], whatever `attributes` says about it.
    pub priority_factor: Option<u32>,
    /// Makes the consumer group a lane of this base group, even if it exists already.
    pub lane_of: Option<String>,
    /// The ids of consumers that are added to the attribute [`DRAINING`].
    pub drain: Vec<String>,
    /// The ids of consumers that are removed from that attribute.
    pub undrain: Vec<String>,
    /// Attributes that are removed if they are set.
    pub cleared: Vec<&'static str>,
    pub retry_policy: Option<RetryPolicy>,
    pub subscriptions: Option<Vec<GroupSubscription>>,
}

impl GroupChange {
    /// Returns a change that only creates the consumer group if it is missing.
    pub fn new(name: impl Into<String>) -> Self {
        Self { name: name.into(), ..Self::default() }
    }

    /// Returns the consumer group after this change. `before` is the existing one, if there is one, and
    /// `queues_max` is the largest number of queues of a topic.
    ///
    /// # Errors
    /// The name of a new consumer group is invalid, or a value is not allowed.
    pub fn apply(
        &self,
        before: Option<&SubscriptionGroup>,
        queues_max: u32,
    ) -> Result<SubscriptionGroup, Error> {
        if before.is_none() {
            check_group_name(&self.name)?;
        }
        let retry_queues = self.unsigned("retryQueueNums", self.retry_queues)?;
        if let Some(queues) = retry_queues.filter(|queues| *queues > queues_max) {
            let group = self.name.clone();
            return Err(MetadataError::TooManyRetryQueues { group, queues, max: queues_max }.into());
        }
        let broker_id = self.unsigned("brokerId", self.broker_id)?;
        let slow_broker_id =
            self.unsigned("whichBrokerWhenConsumeSlowly", self.which_broker_when_consume_slowly)?;
        let mut attributes =
            self.attributes.apply(GROUP_ATTRIBUTES, before.map(|group| &group.attributes))?;
        if let Some(percent) = self.priority_factor {
            if percent > 100 {
                return Err(MetadataError::PriorityFactor(percent).into());
            }
            attributes.insert(PRIORITY_FACTOR.to_owned(), percent.to_string());
        }
        attributes.retain(|name, _| !self.cleared.contains(&name.as_str()));
        attributes.extend(self.lane_of.clone().map(|base| (LANE_BASE.to_owned(), base)));
        if attributes.contains_key(LANE_BASE) {
            attributes.remove(LANE_AWAITED);
        }
        self.change_draining(&mut attributes)?;
        let old = before.cloned().unwrap_or_else(|| SubscriptionGroup::new(&self.name));
        Ok(SubscriptionGroup {
            name: old.name,
            consume_enable: self.consume_enable.unwrap_or(old.consume_enable),
            consume_from_min_enable: self.consume_from_min_enable.unwrap_or(old.consume_from_min_enable),
            consume_broadcast_enable: self.consume_broadcast_enable.unwrap_or(old.consume_broadcast_enable),
            retry_queues: retry_queues.unwrap_or(old.retry_queues),
            retry_max_times: self.retry_max_times.unwrap_or(old.retry_max_times),
            broker_id: broker_id.unwrap_or(old.broker_id),
            which_broker_when_consume_slowly: slow_broker_id.unwrap_or(old.which_broker_when_consume_slowly),
            notify_consumer_ids_changed: self
                .notify_consumer_ids_changed
                .unwrap_or(old.notify_consumer_ids_changed),
            consume_message_orderly: self.consume_message_orderly.unwrap_or(old.consume_message_orderly),
            group_sys_flag: self.group_sys_flag.unwrap_or(old.group_sys_flag),
            consume_timeout_minutes: self.consume_timeout_minutes.unwrap_or(old.consume_timeout_minutes),
            attributes,
            retry_policy: self.retry_policy.clone().unwrap_or(old.retry_policy),
            subscriptions: self.subscriptions.clone().unwrap_or(old.subscriptions),
        })
    }

    /// The oldest ids make room for new ones, because a consumer that has been restarted has another id.
    fn change_draining(&self, attributes: &mut BTreeMap<String, String>) -> Result<(), MetadataError> {
        let is_invalid = |id: &String| {
            id.is_empty() || id.len() > DRAINED_ID_BYTES_MAX || id.contains(char::is_whitespace)
        };
        if self.drain.iter().any(is_invalid) {
            return Err(MetadataError::DrainedId(DRAINED_ID_BYTES_MAX));
        }
        let before = attributes.remove(DRAINING).unwrap_or_default();
        let is_named = |id: &str| self.drain.iter().chain(&self.undrain).any(|named| named == id);
        let mut ids: Vec<_> = before.split_whitespace().filter(|id| !is_named(id)).collect();
        ids.extend(self.drain.iter().map(String::as_str));
        if !ids.is_empty() {
            attributes
                .insert(DRAINING.to_owned(), ids[ids.len().saturating_sub(DRAINED_IDS_MAX)..].join(" "));
        }
        Ok(())
    }

    fn unsigned<S, U: TryFrom<S>>(
        &self,
        field: &'static str,
        value: Option<S>,
    ) -> Result<Option<U>, MetadataError> {
        let negative = |_| MetadataError::Negative { field, group: self.name.clone() };
        value.map(U::try_from).transpose().map_err(negative)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn change_keeps_what_it_does_not_name() {
        // An earlier release has allowed this name, and a former limit this many queues.
        let name = "g".repeat(200);
        let before = SubscriptionGroup { retry_queues: 9, broker_id: 2, ..SubscriptionGroup::new(&name) };
        let change = GroupChange { priority_factor: Some(30), ..GroupChange::new(&name) };
        let attributes = [(PRIORITY_FACTOR.to_owned(), "30".to_owned())].into();
        assert_eq!(change.apply(Some(&before), 8), Ok(SubscriptionGroup { attributes, ..before }));
        assert_eq!(change.apply(None, 8), Err(Error::GroupNameTooLong(200)));
        assert_eq!(GroupChange::new("g").apply(None, 8), Ok(SubscriptionGroup::new("g")));
    }

    #[test]
    fn invalid_change_is_refused_with_its_field() {
        let plain = || GroupChange::new("g");
        for (change, text) in [
            (
                GroupChange { broker_id: Some(-1), ..plain() },
                "brokerId of group[g] is below 0: use 0 or a higher number",
            ),
            (
                GroupChange { retry_queues: Some(-1), ..plain() },
                "retryQueueNums of group[g] is below 0: use 0 or a higher number",
            ),
            (
                GroupChange { retry_queues: Some(9), ..plain() },
                "retryQueueNums of group[g] is 9, but may be at most 8",
            ),
            (
                GroupChange { priority_factor: Some(101), ..plain() },
                "the priority factor is 101: use a percentage from 0 to 100",
            ),
        ] {
            assert_eq!(change.apply(None, 8).unwrap_err().to_string(), text);
        }
    }
}
