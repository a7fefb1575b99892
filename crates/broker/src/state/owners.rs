//! Tells which consumer group owns a message of a topic that a base group shares with its lanes, or has shared with them.

use std::sync::Arc;

use raftmq_message::RecordView;

use super::State;
use super::fences::Fence;
use super::isolations::Claims;
use super::lanes::LaneSet;

/// The rules that divide one topic: the claims of isolated lanes, the rules of a lane set, and the fences that its forgotten rules
/// have left.
#[derive(Default)]
pub(crate) struct Owners {
    claims: Claims,
    lane_set: Option<Arc<LaneSet>>,
    fences: Vec<Arc<Fence>>,
}

impl Claims {
    /// Returns the claims of the isolated lanes in a consumer group's lane set, including those that the lane set has forgotten.
    pub(crate) fn of(state: &State, group: &str) -> Self {
        let base = state.groups.base_of(group);
        state.isolations.claims(&base, state.lanes.lane_set_of(&base).as_deref())
    }
}

impl Owners {
    /// Returns the rules that apply to a consumer group in a topic.
    pub(crate) fn of(state: &State, group: &str, topic: &str) -> Self {
        // A rule becomes a fence before it is forgotten, so reading in this order cannot miss it.
        let lane_set = state.lanes.lane_set_of(group);
        let base = lane_set.as_ref().map_or(group, |lane_set| &lane_set.base);
        let claims = state.isolations.claims(base, lane_set.as_deref());
        Self { claims, fences: state.fences.in_topic(base, topic), lane_set }
    }

    /// Returns the rules for a reader that shares no messages with lanes, and so gets all that are not isolated.
    pub(crate) fn only_claims(&self) -> Self {
        Self { claims: self.claims.clone(), ..Self::default() }
    }

    /// Returns the rules under which a consumer group owns all messages.
    pub(crate) fn unshared() -> &'static Self {
        static UNSHARED: Owners = Owners { claims: Claims::NONE, lane_set: None, fences: Vec::new() };
        &UNSHARED
    }

    pub(crate) fn is_shared(&self) -> bool {
        self.lane_set.is_some() || !self.fences.is_empty() || !self.claims.is_empty()
    }

    /// Returns false if a fence was put up, opened or removed between the two lookups.
    pub(crate) fn has_same_fences(&self, other: &Self) -> bool {
        self.fences.iter().map(Arc::as_ptr).eq(other.fences.iter().map(Arc::as_ptr))
    }

    pub(crate) fn lane_set(&self) -> Option<&LaneSet> {
        self.lane_set.as_deref()
    }

    /// Returns the member of a consumer group's lane set that owns a message, or `None` if a forgotten lane has dealt with it or
    /// an ended one isolates it. Adds the estimated CPU cost to `work`.
    pub(crate) fn owner_of<'a>(
        &'a self,
        group: &'a str,
        record: &RecordView<'_>,
        work: &mut usize,
    ) -> Option<&'a str> {
        if let Some(claim) = self.claims.on(record, work) {
            return claim.owner();
        }
        let selected = self.lane_set().map_or(group, |lane_set| lane_set.selected_by_rules(record, work));
        match self.fences.iter().find(|fence| fence.precedes(selected, record, work)) {
            Some(fence) => fence.heir_of(record),
            None => Some(selected),
        }
    }

    pub(crate) fn is_owned_by(&self, group: &str, record: &RecordView<'_>, work: &mut usize) -> bool {
        self.owner_of(group, record, work) == Some(group)
    }
}
