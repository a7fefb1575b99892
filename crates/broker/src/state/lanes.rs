//! The table of the rules of lanes, each with the position in the log from which it applies. A base group and its lanes are a
//! *lane set*. The rules decide for each message which one consumer group of the lane set owns it, and the answer never changes
//! while a consumer group of the lane set has yet to pass that message.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::RwLock;
use raftmq_message::RecordView;
use raftmq_raft::{FeatureLevel, Table};
use raftmq_store::StoreError;
use raftmq_world::hash::HashMap;
use serde::{Deserialize, Serialize};

use super::deferred::DEPLOYMENT_FEATURE_LEVEL;
use super::fences::{Fence, PastRule};
use super::lane_rule::LaneRule;
use super::named::Named;

/// A lane keeps this many rules although its lane set has passed their messages, so that a reset finds the same owners.
pub(crate) const LANE_RULES_KEPT: usize = 32;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LaneCommand {
    /// Gives a lane a rule from the position of this command on. `None` ends the lane.
    SetRule { base: String, lane: String, rule: Option<String> },
    /// Says that the whole lane set has passed the messages before a physical offset. The lanes that had ended there are
    /// removed, and so are the oldest rules of the others.
    Forget { base: String, before: u64 },
    /// Removes one lane with all its rules, although the lane set may have yet to pass their messages.
    Remove { base: String, lane: String },
}

/// The rule of a lane from one physical offset on.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct LaneEpoch {
    from: u64,
    text: Option<String>,
    #[serde(skip)]
    rule: Option<LaneRule>,
}

impl LaneEpoch {
    fn new(from: u64, text: Option<String>) -> Self {
        Self { from, rule: text.as_deref().and_then(|text| LaneRule::parse(text).ok()), text }
    }

    fn has_percentage(&self) -> bool {
        self.rule.as_ref().is_some_and(LaneRule::is_percentage)
    }
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct LaneSet {
    pub base: String,
    /// The epochs of each lane, oldest first. The first lane by name whose rule matches a message owns it.
    lanes: BTreeMap<String, Vec<LaneEpoch>>,
}

impl LaneSet {
    pub fn lanes(&self) -> impl Iterator<Item = &str> {
        self.lanes.keys().map(String::as_str)
    }

    /// Returns the base group, and then its lanes.
    pub(crate) fn members(&self) -> impl Iterator<Item = &str> {
        [self.base.as_str()].into_iter().chain(self.lanes())
    }

    pub(crate) fn running_lanes(&self) -> impl Iterator<Item = &str> {
        self.lanes().filter(|lane| self.is_running(lane))
    }

    pub(super) fn is_running(&self, lane: &str) -> bool {
        self.lanes.get(lane).is_some_and(|epochs| end_of(epochs).is_none())
    }

    /// Returns the physical offset before which a lane owns no message.
    pub(crate) fn start_of(&self, lane: &str) -> Option<u64> {
        Some(self.lanes.get(lane)?.first()?.from)
    }

    /// Returns the physical offset from which a lane has had its last rule, if that rule has this text.
    pub(crate) fn start_of_last_rule(&self, lane: &str, text: &str) -> Option<u64> {
        let last = self.lanes.get(lane)?.iter().rfind(|epoch| epoch.text.is_some())?;
        (last.text.as_deref() == Some(text)).then_some(last.from)
    }

    /// Returns the physical offset at which a lane has ended.
    pub(crate) fn end_of(&self, lane: &str) -> Option<u64> {
        end_of(self.lanes.get(lane)?)
    }

    /// Returns the lanes that own no message from a physical offset on, because they have ended.
    pub(crate) fn ended_before(&self, before: u64) -> impl Iterator<Item = &str> {
        self.lanes().filter(move |lane| self.end_of(lane).is_some_and(|end| end <= before))
    }

    pub(crate) fn rule_count(&self, lane: &str) -> usize {
        self.lanes.get(lane).map_or(0, Vec::len)
    }

    /// Returns the lowest physical offset with which [`LaneCommand::Forget`] would remove something.
    pub(crate) fn next_to_forget(&self) -> Option<u64> {
        let of_lane = |epochs: &Vec<LaneEpoch>| {
            end_of(epochs).or_else(|| (epochs.len() > LANE_RULES_KEPT).then(|| epochs[1].from))
        };
        self.lanes.values().filter_map(of_lane).min()
    }

    /// Returns the rules that [`LaneCommand::Forget`] would remove.
    pub(crate) fn rules_before(&self, before: u64) -> Vec<PastRule<'_>> {
        let of_lanes = self.lanes.iter().flat_map(|(lane, epochs)| {
            rules_of(lane, epochs).take(forgotten_count(epochs, before)).flatten()
        });
        of_lanes.collect()
    }

    /// Returns the rules that have been tried before that of a lane, from a physical offset on.
    pub(crate) fn rules_ahead_of(&self, name: &str, from: u64) -> Vec<PastRule<'_>> {
        let ahead = self.lanes.iter().take_while(|(lane, _)| lane.as_str() < name);
        let rules = ahead.flat_map(|(lane, epochs)| rules_of(lane, epochs).flatten());
        rules.filter(|rule| rule.physical_offsets.end > from).collect()
    }

    /// Returns the first lane whose rule matches a message, or else the base group. Only [`Owners`](super::Owners) knows whether an
    /// isolation or a fence comes before it. Adds the estimated CPU cost to `work`.
    pub(super) fn selected_by_rules(&self, record: &RecordView<'_>, work: &mut usize) -> &str {
        let mut lanes = self.lanes.iter();
        let owner = lanes.find(|(lane, epochs)| {
            rule_at(epochs, record).is_some_and(|rule| rule.matches(lane, record, work))
        });
        owner.map_or(&self.base, |(lane, _)| lane)
    }

    /// Returns true if the lane set is owed a message because the filter of this member matches it. An expression may fence off
    /// a test environment, so the filter of its lane counts only for the messages that it selects.
    pub(crate) fn counts_filter_of(&self, member: &str, record: &RecordView<'_>, work: &mut usize) -> bool {
        let Some(epochs) = self.lanes.get(member) else { return true };
        rule_at(epochs, record).is_some_and(|rule| rule.is_percentage() || rule.matches(member, record, work))
    }

    /// Returns true if a member may give a message to another one, which it may unless an expression has selected the message.
    pub(crate) fn may_pass_on(&self, member: &str, record: &RecordView<'_>) -> bool {
        self.lanes
            .get(member)
            .is_none_or(|epochs| rule_at(epochs, record).is_some_and(LaneRule::is_percentage))
    }

    /// Returns the members that get the messages to which their owners do not subscribe: the base group, and the running lanes
    /// with a percentage.
    pub(crate) fn sharers(&self) -> impl Iterator<Item = &str> {
        let has_percentage = |epochs: &Vec<LaneEpoch>| epochs.last().is_some_and(LaneEpoch::has_percentage);
        self.members().filter(move |member| self.lanes.get(*member).is_none_or(has_percentage))
    }

    /// Returns true if the filter of `other` can count for a message of `owner`.
    pub(crate) fn may_want_from(&self, other: &str, owner: &str) -> bool {
        let has_had_percentage = |epochs: &Vec<LaneEpoch>| epochs.iter().any(LaneEpoch::has_percentage);
        other != owner && (owner != self.base || self.lanes.get(other).is_some_and(has_had_percentage))
    }
}

fn rule_at<'a>(epochs: &'a [LaneEpoch], record: &RecordView<'_>) -> Option<&'a LaneRule> {
    let position = record.physical_offset().cast_unsigned();
    epochs[..epochs.partition_point(|epoch| epoch.from <= position)].last()?.rule.as_ref()
}

fn end_of(epochs: &[LaneEpoch]) -> Option<u64> {
    epochs.last().filter(|last| last.text.is_none()).map(|last| last.from)
}

/// Returns the number of a lane's oldest epochs that are not needed once its lane set has passed a physical offset.
fn forgotten_count(epochs: &[LaneEpoch], before: u64) -> usize {
    if end_of(epochs).is_some_and(|end| end <= before) {
        return epochs.len();
    }
    let passed = epochs.partition_point(|epoch| epoch.from <= before).saturating_sub(1);
    passed.min(epochs.len().saturating_sub(LANE_RULES_KEPT))
}

/// Returns the rule of each epoch of a lane, or `None` for its end.
fn rules_of<'a>(lane: &'a str, epochs: &'a [LaneEpoch]) -> impl Iterator<Item = Option<PastRule<'a>>> {
    let ends = epochs.iter().skip(1).map(|next| next.from).chain([u64::MAX]);
    epochs.iter().zip(ends).map(move |(epoch, end)| {
        let text = epoch.text.as_ref()?;
        Some(PastRule {
            lane,
            physical_offsets: epoch.from..end,
            text,
            is_percentage: epoch.has_percentage(),
        })
    })
}

#[derive(Debug, Default)]
pub struct Lanes {
    /// Each lane set under the name of its base group, and under those of its lanes.
    lane_sets: RwLock<HashMap<String, Arc<LaneSet>>>,
    /// Changes with every command, and is 0 until the first one.
    version: AtomicU64,
}

impl Lanes {
    /// A search that finds the same version before and after it has used the right rules for all its messages.
    pub(crate) fn version(&self) -> u64 {
        self.version.load(Ordering::Acquire)
    }

    /// Returns the lane set of a base group or of a lane. An ended lane leaves its lane set once nothing is owed to it.
    pub(crate) fn lane_set_of(&self, group: &str) -> Option<Arc<LaneSet>> {
        if self.version() == 0 { None } else { self.lane_sets.read().get(group).cloned() }
    }

    /// Returns all lane sets, sorted by their base groups.
    pub fn all(&self) -> Vec<Arc<LaneSet>> {
        let lane_sets = self.lane_sets.read();
        let of_bases = lane_sets.iter().filter(|(name, lane_set)| **name == lane_set.base);
        let mut all: Vec<_> = of_bases.map(|(_, lane_set)| lane_set.clone()).collect();
        all.sort_by(|one, other| one.base.cmp(&other.base));
        all
    }

    fn change_lane_set(&self, base: &str, change: impl FnOnce(&mut BTreeMap<String, Vec<LaneEpoch>>)) {
        let mut lane_sets = self.lane_sets.write();
        let mut lanes = lane_sets.remove(base).map(|old| old.lanes.clone()).unwrap_or_default();
        lanes.keys().for_each(|lane| drop(lane_sets.remove(lane)));
        change(&mut lanes);
        lanes.retain(|_, epochs| !epochs.is_empty());
        insert(&mut lane_sets, LaneSet { base: base.to_owned(), lanes });
        self.version.fetch_add(1, Ordering::AcqRel);
    }
}

fn insert(lane_sets: &mut HashMap<String, Arc<LaneSet>>, lane_set: LaneSet) {
    let lane_set = Arc::new(lane_set);
    for name in lane_set.lanes().chain(lane_set.lanes().next().map(|_| lane_set.base.as_str())) {
        lane_sets.insert(name.to_owned(), lane_set.clone());
    }
}

impl Table for Lanes {
    const ID: u8 = 31;
    const NAME: &'static str = "lanes";
    const IMAGE_VERSION: u8 = 1;
    type Command = LaneCommand;
    type Outcome = ();
    type Image = Vec<LaneSet>;

    fn level(command: &LaneCommand) -> FeatureLevel {
        match command {
            LaneCommand::SetRule { .. } | LaneCommand::Forget { .. } => DEPLOYMENT_FEATURE_LEVEL,
            LaneCommand::Remove { .. } => Fence::FEATURE_LEVEL,
        }
    }

    fn apply(&self, command: LaneCommand) -> Result<(), StoreError> {
        self.apply_at(command, 0)
    }

    fn apply_at(&self, command: LaneCommand, physical_offset: u64) -> Result<(), StoreError> {
        match command {
            LaneCommand::SetRule { base, lane, rule } => self.change_lane_set(&base, |lanes| {
                let epochs = lanes.entry(lane).or_default();
                let present = epochs.last().and_then(|last| last.text.as_ref());
                if present != rule.as_ref() && end_of(epochs).is_none() {
                    epochs.push(LaneEpoch::new(physical_offset, rule));
                }
            }),
            LaneCommand::Forget { base, before } => self.change_lane_set(&base, |lanes| {
                lanes.values_mut().for_each(|epochs| drop(epochs.drain(..forgotten_count(epochs, before))));
            }),
            LaneCommand::Remove { base, lane } => {
                self.change_lane_set(&base, |lanes| drop(lanes.remove(&lane)))
            }
        }
        Ok(())
    }

    fn has_image(&self) -> bool {
        !self.lane_sets.read().is_empty()
    }

    fn capture_image(&self) -> impl FnOnce() -> Vec<LaneSet> + Send + Sync + 'static {
        let all = self.all();
        move || all.into_iter().map(Arc::unwrap_or_clone).collect()
    }

    fn restore(&self, image: Vec<LaneSet>) -> Result<(), StoreError> {
        let mut lane_sets = self.lane_sets.write();
        if lane_sets.is_empty() && image.is_empty() {
            return Ok(());
        }
        lane_sets.clear();
        for mut lane_set in image {
            for epoch in lane_set.lanes.values_mut().flatten() {
                *epoch = LaneEpoch::new(epoch.from, epoch.text.take());
            }
            insert(&mut lane_sets, lane_set);
        }
        self.version.fetch_add(1, Ordering::AcqRel);
        Ok(())
    }
}
