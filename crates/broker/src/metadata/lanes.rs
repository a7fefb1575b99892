//! The rules for creating, changing and ending lanes.

use std::sync::Arc;

use raftmq_message::topic::{is_system_group, retry_topic};
use raftmq_raft::{Change, Purpose};

use super::GroupChange;
use super::isolation::isolation_change;
use crate::clients::SubscriptionLookup;
use crate::clients::locks::QueueLockManager;
use crate::clients::readers::{Protocol, Readers};
use crate::error::Error;
use crate::leader::{Entry, Leadership};
use crate::queue::filter::Filter;
use crate::replica::Replica;
use crate::state::delivery_attributes::{LANE_ENDED, LANE_SETTINGS, Lane};
use crate::state::{
    GroupCommand, Groups, LANE_RULES_KEPT, LaneCommand, LaneRule, Lanes, SubjectKind, SubscriptionGroup,
};

/// A base group can have this many lanes that have not ended.
const LANES_PER_BASE_MAX: usize = 64;
/// A lane set keeps the rules of an ended lane until it has passed that lane's messages, and of at most this many lanes.
const KEPT_LANES_MAX: usize = 16 * LANES_PER_BASE_MAX;
/// A lane can have this many rules whose messages are not consumed yet, or are kept for resets.
const LANE_RULES_MAX: usize = 8 * LANE_RULES_KEPT;

fn refusal<T>(reason: String) -> Result<T, Error> {
    Err(Error::ChangeRejected(reason))
}

impl GroupChange {
    pub(crate) fn lane_end(lane: &str) -> Self {
        let mut change = Self::new(lane);
        change.attributes.set(LANE_ENDED, "true");
        change
    }
}

/// Checks changes of consumer groups against the rules of lanes.
pub(crate) struct LaneChecks {
    pub(crate) replica: Arc<Replica>,
    pub(crate) subscriptions: Arc<dyn SubscriptionLookup>,
    pub(crate) readers: Arc<Readers>,
    pub(crate) locks: Arc<QueueLockManager>,
}

impl LaneChecks {
    /// Checks that a consumer group may change from `before` to `after`.
    pub(super) fn check(
        &self,
        before: Option<&SubscriptionGroup>,
        after: &SubscriptionGroup,
    ) -> Result<(), Error> {
        let state = self.replica.state();
        let name = &after.name;
        let lane_set = state.lanes.lane_set_of(name);
        if (after.consume_message_orderly || after.lite().is_some())
            && (lane_set.is_some() || after.lane().is_some())
        {
            return refusal(format!(
                "{name} cannot be orderly or consume lite topics, because it is a lane or has lanes"
            ));
        }
        let Some(lane) = after.lane() else {
            return match LANE_SETTINGS.iter().any(|key| after.attributes.contains_key(*key)) {
                true => refusal(format!(
                    "cannot change lane settings, because {name} is not a lane. To make a lane, name its \
                     base group when you create it"
                )),
                false => Ok(()),
            };
        };
        if lane.is_isolated && LaneRule::parse(lane.rule).is_ok_and(|rule| rule.is_percentage()) {
            return refusal(format!(
                "the lane {name} cannot be isolated with a percentage, which selects ordinary messages of {}: \
                 use an expression such as env = 'test'",
                lane.base
            ));
        }
        let earlier = before.and_then(SubscriptionGroup::lane);
        let is_same = |earlier: Lane<'_>| earlier.rule == lane.rule && earlier.has_ended == lane.has_ended;
        match earlier {
            Some(earlier) if is_same(earlier) => return Ok(()),
            Some(earlier) if earlier.has_ended => {
                return refusal(format!(
                    "the lane {name} has ended for good and cannot be started again: create a lane with \
                     another name"
                ));
            }
            Some(_)
                if !lane.has_ended
                    && lane_set.is_some_and(|lane_set| lane_set.rule_count(name) >= LANE_RULES_MAX) =>
            {
                return refusal(format!(
                    "cannot change the rule, because the lane {name} still has unconsumed messages from \
                     {LANE_RULES_MAX} earlier rules, which is the limit: let the lane and {} catch up \
                     first",
                    lane.base
                ));
            }
            Some(_) => {}
            None => self.check_base(name, lane)?,
        }
        check_lane_rule(name, lane.rule)?;
        [lane.base, name].into_iter().try_for_each(|group| self.check_consumers(group, lane.has_ended))
    }

    /// A broker group that has missed the deletion of a lane would store the messages of a new test under that lane's rule.
    pub(super) fn check_name_for_isolation(
        &self,
        before: Option<&SubscriptionGroup>,
        after: &SubscriptionGroup,
    ) -> Result<(), Error> {
        let state = self.replica.state();
        let name = &after.name;
        let is_isolated = |group: &SubscriptionGroup| group.lane().is_some_and(|lane| lane.is_isolated);
        let was_deleted = || {
            let subject = SubjectKind::Group.named(name);
            state.records.read(|stored| stored.set.of_subject(&subject).any(|(_, record)| record.is_whole()))
        };
        if is_isolated(after)
            && !before.is_some_and(is_isolated)
            && let Some(broker) = state.awaited_readers.silent_broker()
            && was_deleted()
        {
            return refusal(format!(
                "cannot isolate the lane {name}, because {broker} does not answer, and may still have a deleted lane \
                 with that name: try again when all broker groups are running"
            ));
        }
        Ok(())
    }

    fn check_base(&self, name: &str, lane: Lane<'_>) -> Result<(), Error> {
        let state = self.replica.state();
        let base = lane.base;
        let Some(settings) = state.groups.get(base).filter(|_| !is_system_group(base)) else {
            return refusal(format!(
                "cannot create the lane {name}, because its base group {base} does not exist: create that \
                 consumer group first"
            ));
        };
        if let Some(other) = settings.lane() {
            return refusal(format!(
                "cannot create the lane, because {base} is a lane itself: use its base group {}",
                other.base
            ));
        }
        if settings.consume_message_orderly || settings.lite().is_some() {
            return refusal(format!(
                "cannot create the lane, because {base} is orderly, and a lane would break the order of \
                 messages with the same key"
            ));
        }
        let Some(lane_set) = state.lanes.lane_set_of(base) else { return Ok(()) };
        if lane_set.lanes().count() >= KEPT_LANES_MAX {
            return refusal(format!(
                "cannot create the lane, because {base} has not caught up with the ends of its last {KEPT_LANES_MAX} \
                 lanes: let it and its lanes consume their backlog first"
            ));
        }
        if lane_set.running_lanes().count() >= LANES_PER_BASE_MAX {
            return refusal(format!(
                "cannot create the lane, because {base} has {LANES_PER_BASE_MAX} lanes already: end one \
                 of them first"
            ));
        }
        Ok(())
    }

    /// Checks that the running consumers of a base group or of a lane can work with a change of the rules.
    fn check_consumers(&self, group: &str, is_ending: bool) -> Result<(), Error> {
        let Some(audience) = self.subscriptions.audience(group, None) else { return Ok(()) };
        if self.locks.has_locks(group) {
            return refusal(format!(
                "{group} has orderly consumers, and a change of lanes would break the order of messages \
                 with the same key"
            ));
        }
        let retries = retry_topic(group);
        let is_pulled = |topic: &str| self.readers.reads(Protocol::Pull, group, topic);
        let mut without_retries = audience.variants.iter().filter(|variant| variant.get(&retries).is_none());
        if !is_ending
            && (audience.is_broadcasting() || without_retries.any(|variant| variant.topics().any(is_pulled)))
        {
            return refusal(format!(
                "{group} has broadcasting or pull consumers. These consumers read no retries, so they \
                 cannot take over the messages of an ended lane: use push or simple consumers"
            ));
        }
        Ok(())
    }
}

/// # Errors
/// The rule is neither a percentage nor an SQL92 expression.
pub fn check_lane_rule(name: &str, rule: &str) -> Result<(), Error> {
    if rule.trim().is_empty() {
        return refusal(format!("the lane {name} needs a rule: a percentage, or an SQL92 expression"));
    }
    let invalid = |reason: String| {
        Error::ChangeRejected(format!(
            "the rule of the lane {name} is neither a percentage such as 5% nor a valid expression: {reason}"
        ))
    };
    if !rule.trim().ends_with('%') {
        Filter::parse(rule, Some("SQL92")).map_err(|error| invalid(error.to_string()))?;
    }
    LaneRule::parse(rule).map(drop).map_err(invalid)
}

/// Stores the settings of a lane in one change with its isolation and its rule, which applies from the position of that change on.
pub(super) async fn store_lane(
    replica: &Arc<Replica>,
    group: &SubscriptionGroup,
    lane: Lane<'_>,
) -> Result<(), Error> {
    let rule = (!lane.has_ended).then(|| lane.rule.to_owned());
    let command = LaneCommand::SetRule { base: lane.base.to_owned(), lane: group.name.clone(), rule };
    let leadership = Leadership::current(replica)?;
    let isolation = Box::pin(isolation_change(replica, &leadership, &group.name, lane)).await?;
    // A search begins anew if the table of lanes has changed meanwhile, so that table changes last.
    let change = Change::append::<Groups>(isolation, &GroupCommand::Put(group.clone()))?
        .with_command::<Lanes>(&command)?;
    leadership.write(Entry::Change(Purpose::Ordinary, change)).in_time().await.map(drop)
}
