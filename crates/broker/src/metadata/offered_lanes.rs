//! Takes the lanes of other broker groups, whose names may be in use here.

use std::collections::BTreeSet;
use std::sync::Arc;

use raftmq_raft::Purpose;
use serde::{Deserialize, Serialize};

use super::consumer_groups::ConsumerGroupRegistry;
use super::entries::add_entry;
use super::isolation::{inherit_isolation, isolation_after_deletion, isolation_change, write};
use crate::error::{Error, LimitReached};
use crate::leader::{Leadership, in_time};
use crate::queue::reader::QueueReader;
use crate::queue::retry_names::is_retry_queue;
use crate::state::delivery_attributes::{LANE_AWAITED, Lane};
use crate::state::{Isolation, State, SubscriptionGroup, Topic};

/// A lane with all that a separately founded broker group needs for it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct OfferedLane {
    base: SubscriptionGroup,
    group: SubscriptionGroup,
    /// The lane's isolation, if it has had other rules before.
    partial: Option<Isolation>,
}

/// The result of asking the other broker groups about an offered lane.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LaneCheck {
    Passed,
    /// One of them is silent, or the giver may have missed the lane's deletion.
    Undecided,
    /// One of them uses the lane's name in another way.
    NameTaken,
}

impl OfferedLane {
    pub fn all_of(state: &State) -> Vec<Self> {
        let offer = |group: Arc<SubscriptionGroup>| {
            let base = Arc::unwrap_or_clone(state.groups.get(group.lane()?.base)?);
            let partial = state.isolation_of(&group.name).filter(|isolation| !isolation.is_whole);
            Some(Self {
                base,
                group: Arc::unwrap_or_clone(group),
                partial: partial.map(Arc::unwrap_or_clone),
            })
        };
        state.groups.all().into_iter().filter_map(offer).collect()
    }

    pub fn name(&self) -> &str {
        &self.group.name
    }

    pub fn is_in(&self, state: &State) -> bool {
        state.groups.base_of(self.name()) == self.base.name
    }

    /// Returns true if this broker group holds back the consumers of a lane until it can take that lane.
    pub fn is_any_awaited(state: &State) -> bool {
        state.isolations.all().iter().any(|isolation| state.groups.is_awaited_lane(&isolation.lane))
    }

    /// Returns the names of the lanes that have only ended isolations, as those that were deleted do.
    pub fn formerly_isolated(state: &State) -> BTreeSet<String> {
        let all = state.isolations.all();
        let names = |has_ended: bool| -> BTreeSet<_> {
            all.iter()
                .filter(|known| known.end.is_some() == has_ended)
                .map(|known| known.lane.clone())
                .collect()
        };
        &names(true) - &names(false)
    }
}

pub(super) fn is_of_refused_lane(state: &State, isolation: &Isolation) -> bool {
    isolation.end.is_none() && state.groups.base_of(&isolation.lane) != isolation.base
}

impl State {
    /// Returns the lanes of which this broker group has only the isolation, each with its base group.
    pub fn isolations_without_lane(&self) -> Vec<(String, String)> {
        let refused = self.isolations.all().into_iter().filter(|known| is_of_refused_lane(self, known));
        refused.map(|known| (known.lane.clone(), known.base.clone())).collect()
    }

    pub fn has_only_isolation_of(&self, lane: &str) -> bool {
        self.isolations.present_named(lane).iter().any(|known| is_of_refused_lane(self, known))
    }
}

impl ConsumerGroupRegistry {
    /// Returns true if this broker group uses the name of a lane or of its base group in another way.
    pub fn conflicts_with(&self, offer: &OfferedLane) -> bool {
        !offer.is_in(self.replica.state())
            && offer.group.lane().is_none_or(|lane| !self.may_become_lane(offer.name(), lane))
    }

    /// Adds a lane and its base group. Returns false if the lane is refused, which it always is unless it has passed the `check`.
    ///
    /// # Errors
    /// A table is full, or this member is not the leader.
    pub async fn take_lane(&self, offer: OfferedLane, check: LaneCheck) -> Result<bool, Error> {
        let OfferedLane { base, group, partial } = offer;
        let Some(lane) = group.lane() else { return Ok(false) };
        self.inherit_group(base).await?;
        let is_taken = self.inherit_lane(&group, lane, check).await?;
        if let Some(isolation) = partial {
            inherit_isolation(&self.replica, isolation).await?;
        }
        Ok(is_taken)
    }

    pub(super) async fn inherit_group(&self, group: SubscriptionGroup) -> Result<(), Error> {
        let replica = &self.replica;
        let groups = &replica.state().groups;
        if groups.has(&group.name) {
            return Ok(());
        }
        add_entry(replica, groups, Purpose::Ordinary, group, self.groups_max(), LimitReached::Groups).await
    }

    /// If the lane is refused, its base group still must not get its isolated messages. So the isolation is stored alone.
    pub(super) async fn inherit_lane(
        &self,
        group: &SubscriptionGroup,
        lane: Lane<'_>,
        check: LaneCheck,
    ) -> Result<bool, Error> {
        let replica = &self.replica;
        let groups = &replica.state().groups;
        let name = &group.name;
        let _turn = in_time(self.turn.lock()).await?;
        if groups.base_of(name) == lane.base {
            return Ok(true);
        }
        if check == LaneCheck::Passed && self.may_become_lane(name, lane) {
            if groups.has(name) {
                tracing::info!(
                    group = name,
                    base = lane.base,
                    "a consumer group becomes the lane with its name"
                );
            }
            return self.put_group(group.clone()).await.map(|()| true);
        }
        let leadership = Leadership::current(replica)?;
        write(&leadership, isolation_change(replica, &leadership, name, lane).await?).await?;
        self.hold_or_release(name, lane, check).await?;
        if self.refused_lanes.lock().insert(name.clone()) {
            tracing::warn!(
                event = "setting-differs",
                subject = name,
                base = lane.base,
                "this broker group has no such lane, because its name or that of its base group is used in another way, \
                 or because a broker group does not answer: start all broker groups, and let a consumer group with that \
                 name catch up, or give its application another one"
            );
        }
        Ok(false)
    }

    /// The consumers of an isolated lane would create an ordinary consumer group, and get the messages of production. So they have to
    /// wait, unless the name turns out to belong to another application.
    async fn hold_or_release(&self, name: &str, lane: Lane<'_>, check: LaneCheck) -> Result<(), Error> {
        let holds = check == LaneCheck::Undecided && lane.is_isolated;
        let mut group = match self.replica.state().groups.get(name) {
            None if holds => SubscriptionGroup::new(name),
            Some(known) if known.is_awaited_lane() && check != LaneCheck::Undecided => {
                Arc::unwrap_or_clone(known)
            }
            _ => return Ok(()),
        };
        match holds {
            true => group.attributes.insert(LANE_AWAITED.to_owned(), "true".to_owned()),
            false => group.attributes.remove(LANE_AWAITED),
        };
        self.put_group(group).await
    }

    pub(crate) async fn end_refused_isolation(&self, name: &str, deleted_ms: i64) -> Result<(), Error> {
        let _turn = in_time(self.turn.lock()).await?;
        self.refused_lanes.lock().remove(name);
        if self.replica.state().groups.is_lane(name) {
            return Ok(());
        }
        let leadership = Leadership::current(&self.replica)?;
        write(&leadership, isolation_after_deletion(&self.replica, name, Some(deleted_ms))?).await
    }

    /// Returns true if a consumer group is missing, or if early consumers of a lane may have created it. A lane gets no earlier messages
    /// and only a share of the later ones, so the group has to be at the end of its topics, and the base group has to read them too.
    /// An ended lane gets nothing.
    fn may_become_lane(&self, name: &str, lane: Lane<'_>) -> bool {
        let replica = &self.replica;
        let state = replica.state();
        let is_at_end = |topic: &Topic| {
            (0..topic.queues()).all(|queue_id| {
                let stored = QueueReader::new(replica, &topic.name, queue_id).unexpired();
                state.offsets.get(name, &topic.name, queue_id).unwrap_or(0).max(stored.start) >= stored.end
            })
        };
        let is_covered = |topic: &str| {
            is_retry_queue(topic)
                || !lane.has_ended
                    && state.is_reader(lane.base, topic)
                    && state.topics.get(topic).is_some_and(|topic| is_at_end(&topic))
        };
        let could_be_lane = |known: Arc<SubscriptionGroup>| {
            let commits = state.offsets.of_group(name);
            let audience = self.lanes.subscriptions.audience(name, None);
            let variants = audience.iter().flat_map(|audience| audience.variants.iter());
            let subscribed =
                variants.flat_map(|variant| variant.topics()).filter(|topic| state.topics.has(topic));
            let topics: BTreeSet<_> =
                commits.iter().map(|commit| commit.topic.as_str()).chain(subscribed).collect();
            *known == SubscriptionGroup::new(name)
                && state.lanes.lane_set_of(name).is_none()
                && !audience.as_ref().is_some_and(|audience| audience.is_broadcasting())
                && topics.into_iter().all(is_covered)
        };
        !state.groups.is_lane(lane.base)
            && state.groups.get(name).is_none_or(|known| known.is_awaited_lane() || could_be_lane(known))
    }
}
