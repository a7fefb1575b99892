//! The table of isolations. An *isolation* is the expression of an isolated lane, such as that of a test environment. No other
//! member of the lane set gets a message that it has selected, whatever becomes of the lane.

use std::ops::Range;
use std::sync::Arc;

use raftmq_message::RecordView;
use raftmq_raft::FeatureLevel;
use serde::{Deserialize, Serialize};

use super::fences::PastRule;
use super::lane_rule::StoredRule;
use super::lanes::LaneSet;
use super::named::{Named, NamedTable};

/// An ended isolation waits this much longer than for the last timer, which covers delay levels and open transactions.
const PENDING_MS_MAX: i64 = 4 * 24 * 3_600_000;

/// The moment from which an expression selects messages.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct IsolationStart {
    pub(crate) physical_offset: u64,
    /// Unknown if the lane was isolated later than it got the expression.
    pub(crate) time_ms: Option<i64>,
}

/// The moment at which a lane was deleted or got another expression.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct IsolationEnd {
    pub(crate) physical_offset: u64,
    pub(crate) time_ms: i64,
    /// By this time, all messages from before the end have become visible. The deploy task finds it out.
    pub(crate) visible_ms: Option<i64>,
}

impl IsolationEnd {
    /// Returns an end at the command that stores it.
    pub(crate) fn here(time_ms: i64) -> Self {
        Self { physical_offset: Isolation::HERE, time_ms, visible_ms: None }
    }

    /// Returns this end for messages of which the last is due at a certain time.
    pub(crate) fn with_last_due(self, due_ms: i64) -> Self {
        Self { visible_ms: Some(due_ms.max(self.time_ms).saturating_add(PENDING_MS_MAX)), ..self }
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Isolation {
    name: String,
    pub(crate) base: String,
    pub(crate) lane: String,
    pub(crate) rule: StoredRule,
    pub(crate) start: IsolationStart,
    /// The physical offset at which the isolation was set. It gives way to others for earlier messages, which have their owners.
    set_at: u64,
    /// The physical offset at which the lane has ended with this expression. It gives way to others for later messages.
    pub(crate) yields_from: Option<u64>,
    /// True if the lane has never had a rule that was not isolated, so that it holds nothing which its base group is owed.
    pub(crate) is_whole: bool,
    /// Set if the isolation applies only to earlier messages.
    pub(crate) end: Option<IsolationEnd>,
    /// The rules that were tried before the expression until it was isolated. Their messages stay with their lanes, because the
    /// isolated lane may have passed them. The lane set forgets these rules earlier.
    prior_rules: Vec<PriorRule>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct PriorRule {
    lane: String,
    physical_offsets: Range<u64>,
    rule: StoredRule,
}

/// Returns the name of a lane's present isolation, with which the names of its earlier ones begin.
fn name_of(base: &str, lane: &str) -> String {
    format!("{base} {lane} ")
}

impl Isolation {
    /// Stands for the physical offset of the command that stores an isolation.
    pub(crate) const HERE: u64 = u64::MAX;

    pub(crate) fn new(base: &str, lane: &str, text: &str, start: IsolationStart, is_whole: bool) -> Self {
        Self {
            name: name_of(base, lane),
            base: base.to_owned(),
            lane: lane.to_owned(),
            rule: StoredRule::new(text),
            start,
            set_at: Self::HERE,
            yields_from: None,
            is_whole,
            end: None,
            prior_rules: Vec::new(),
        }
    }

    pub(crate) fn after(self, rules: &[PastRule<'_>]) -> Self {
        let keep = |past: &PastRule<'_>| PriorRule {
            lane: past.lane.to_owned(),
            physical_offsets: past.physical_offsets.clone(),
            rule: StoredRule::new(past.text),
        };
        Self { prior_rules: rules.iter().map(keep).collect(), ..self }
    }

    pub(crate) fn not_whole(&self) -> Self {
        Self { is_whole: false, ..self.clone() }
    }

    pub(crate) fn yielding_from(self, yields_from: Option<u64>) -> Self {
        Self { yields_from, ..self }
    }

    /// Returns this ended isolation with an end that is as late as that of another one, or `None` if it is already.
    pub(crate) fn prolonged_for(&self, other: &Self) -> Option<Self> {
        let (own, other) = self.end.zip(other.end)?;
        let time_ms = own.time_ms.max(other.time_ms);
        let end = IsolationEnd { time_ms, visible_ms: own.visible_ms.max(other.visible_ms), ..own };
        (end != own).then(|| Self { end: Some(end), ..self.clone() })
    }

    /// Returns what remains of this isolation after an end.
    pub(crate) fn until(&self, end: IsolationEnd) -> Self {
        let IsolationStart { physical_offset, time_ms } = self.start;
        let name = format!("{}{physical_offset} {}", name_of(&self.base, &self.lane), time_ms.unwrap_or(0));
        Self { name, end: Some(end), ..self.clone() }
    }

    /// Returns this ended isolation for a broker group that takes over a message, and whose log has reached a physical offset. Only
    /// the producer's time tells there whether a message is from before the end.
    pub(crate) fn moved_to(&self, physical_offset: u64) -> Self {
        Self {
            start: IsolationStart { physical_offset, ..self.start },
            set_at: 0,
            prior_rules: Vec::new(),
            yields_from: self.yields_from.map(|_| 0),
            end: self.end.map(|end| IsolationEnd { physical_offset: 0, ..end }),
            ..self.clone()
        }
    }

    /// A delayed or transactional message is stored again when it becomes visible, so after the end, its producer's time counts.
    fn covers(&self, record: &RecordView<'_>) -> bool {
        let position = record.physical_offset().cast_unsigned();
        let born_ms = record.born_timestamp_ms();
        let is_before = |end: IsolationEnd| {
            position < end.physical_offset || self.start.time_ms <= Some(born_ms) && born_ms < end.time_ms
        };
        self.start.physical_offset <= position && self.end.is_none_or(is_before)
    }

    fn yields_at(&self, position: u64) -> bool {
        position < self.set_at || self.yields_from.is_some_and(|from| from <= position)
    }

    fn selects(&self, record: &RecordView<'_>, work: &mut usize) -> bool {
        *work += 1;
        self.covers(record)
            && self.rule.matches(&self.lane, record, work)
            && !self.has_prior_owner(record, work)
    }

    fn has_prior_owner(&self, record: &RecordView<'_>, work: &mut usize) -> bool {
        let position = record.physical_offset().cast_unsigned();
        let selects = |prior: &PriorRule| {
            prior.physical_offsets.contains(&position) && prior.rule.matches(&prior.lane, record, work)
        };
        position < self.set_at && self.prior_rules.iter().any(selects)
    }
}

impl Named for Isolation {
    const TABLE_ID: u8 = 44;
    const TABLE_NAME: &'static str = "isolations";
    const FEATURE_LEVEL: FeatureLevel = 10;

    fn name(&self) -> &str {
        &self.name
    }

    fn place_at(&mut self, physical_offset: u64) {
        let ends = self.end.iter_mut().map(|end| &mut end.physical_offset).chain(&mut self.yields_from);
        let offsets = ends.chain([&mut self.start.physical_offset, &mut self.set_at]);
        offsets.filter(|offset| **offset == Self::HERE).for_each(|offset| *offset = physical_offset);
    }
}

pub(crate) type Isolations = NamedTable<Isolation>;

impl Isolations {
    pub(crate) fn of_base(&self, base: &str) -> Vec<Arc<Isolation>> {
        // Every search asks, and the table is usually empty.
        if self.version() == 0 || self.count() == 0 {
            return Vec::new();
        }
        self.with_prefix(&format!("{base} "))
    }

    pub(crate) fn present_of(&self, base: &str, lane: &str) -> Option<Arc<Isolation>> {
        self.get(&name_of(base, lane))
    }

    /// Returns the present isolations of lanes with one name. This broker group may use that name in another way.
    pub(crate) fn present_named(&self, lane: &str) -> Vec<Arc<Isolation>> {
        let mut all = self.all();
        all.retain(|isolation| isolation.lane == lane && isolation.end.is_none());
        all
    }

    /// Returns the isolations that a lane has had before its present one.
    pub(crate) fn earlier_of(&self, base: &str, lane: &str) -> Vec<Arc<Isolation>> {
        let mut all = self.with_prefix(&name_of(base, lane));
        all.retain(|isolation| isolation.end.is_some());
        all
    }

    /// Returns the claims on the messages of a base group, whose lane set this is.
    pub(super) fn claims(&self, base: &str, lane_set: Option<&LaneSet>) -> Claims {
        let claim = |isolation: Arc<Isolation>| {
            let lane = &isolation.lane;
            // A canary can have taken the name of a deleted lane.
            let is_isolated = || isolation.end.is_none() || self.has(&name_of(base, lane));
            let is_running = lane_set.is_some_and(|lane_set| lane_set.is_running(lane)) && is_isolated();
            Claim { isolation, is_running }
        };
        Claims(self.of_base(base).into_iter().map(claim).collect())
    }

    /// Returns the isolations that select any of these delayed messages or dead letters, each fit for the last of their due times. The copy of a
    /// present isolation ends now, because every broker group has its own for later messages.
    pub(crate) fn for_pending(&self, messages: &[(RecordView<'_>, i64)], now_ms: i64) -> Vec<Isolation> {
        let fit = |isolation: Arc<Isolation>| {
            let end = isolation.end.unwrap_or(IsolationEnd::here(now_ms));
            // The messages become visible later than their positions say.
            let anywhere = isolation.until(end).moved_to(0);
            let selected = messages.iter().filter(|(record, _)| anywhere.selects(record, &mut 0));
            let last_due_ms = selected.map(|(_, due_ms)| *due_ms).max()?;
            Some(isolation.until(end.with_last_due(last_due_ms)))
        };
        self.all().into_iter().filter_map(fit).collect()
    }
}

/// An isolation, together with the state of its lane.
#[derive(Clone)]
pub(crate) struct Claim {
    isolation: Arc<Isolation>,
    is_running: bool,
}

impl Claim {
    /// Returns the lane to which the selected messages belong.
    pub(crate) fn lane(&self) -> &str {
        &self.isolation.lane
    }

    /// Returns the only consumer group that gets these messages. Those of an ended lane go to nobody.
    pub(crate) fn owner(&self) -> Option<&str> {
        self.is_running.then_some(self.lane())
    }
}

/// The claims in one lane set, sorted by the names of their lanes, so that all broker groups try them in the same order.
#[derive(Clone, Default)]
pub(crate) struct Claims(Vec<Claim>);

impl Claims {
    pub(crate) const NONE: Self = Self(Vec::new());

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the claim on a message, if it has one. Lanes that were running and isolated when the message was stored come first, so
    /// a new test environment can have the expression of an ended one, but gets none of its messages. Adds the estimated CPU cost to
    /// `work`.
    pub(crate) fn on(&self, record: &RecordView<'_>, work: &mut usize) -> Option<&Claim> {
        let position = record.physical_offset().cast_unsigned();
        let yields = |claim: &&Claim| claim.isolation.yields_at(position);
        let all = self.0.iter();
        let mut in_order = all.clone().filter(|claim| !yields(claim)).chain(all.filter(yields));
        in_order.find(|claim| claim.isolation.selects(record, work))
    }
}
