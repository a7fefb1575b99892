//! The table of isolations. An *isolation* is the expression of an isolated lane, such as that of a test environment. No other
//! member of the lane set gets a message that it matches, whenever that message was stored and whatever has become of the lane.

use std::sync::{Arc, OnceLock};

use raftmq_message::RecordView;
use raftmq_raft::FeatureLevel;
use serde::{Deserialize, Serialize};

use super::lane_rule::LaneRule;
use super::lanes::LaneSet;
use super::named::{Named, NamedTable};

/// The moment at which a lane was deleted or got another expression.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct IsolationEnd {
    pub(crate) physical_offset: u64,
    pub(crate) time_ms: i64,
}

impl IsolationEnd {
    /// A delayed or transactional message is stored again when it becomes visible, so its producer's time counts too.
    fn is_after(self, record: &RecordView<'_>) -> bool {
        record.physical_offset().cast_unsigned() < self.physical_offset
            || record.born_timestamp_ms() < self.time_ms
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Isolation {
    name: String,
    pub(crate) lane: String,
    pub(crate) text: String,
    /// Other members may have consumed the messages before this physical offset.
    pub(crate) since: u64,
    /// Set if the isolation applies only to earlier messages.
    pub(crate) end: Option<IsolationEnd>,
    #[serde(skip)]
    rule: OnceLock<Option<LaneRule>>,
}

/// Returns the name of a lane's present isolation, with which the names of its earlier ones begin.
fn name_of(base: &str, lane: &str) -> String {
    format!("{base} {lane} ")
}

impl Isolation {
    pub(crate) fn new(base: &str, lane: &str, text: &str, since: u64) -> Self {
        Self {
            name: name_of(base, lane),
            lane: lane.to_owned(),
            text: text.to_owned(),
            since,
            end: None,
            rule: OnceLock::new(),
        }
    }

    /// Returns what remains of this isolation after an end.
    pub(crate) fn until(&self, end: IsolationEnd) -> Self {
        let name = format!("{}{} {}", self.name, end.physical_offset, end.time_ms);
        Self { name, end: Some(end), ..self.clone() }
    }

    fn matches(&self, record: &RecordView<'_>, work: &mut usize) -> bool {
        let rule = || self.rule.get_or_init(|| LaneRule::parse(&self.text).ok()).as_ref();
        *work += 1;
        self.end.is_none_or(|end| end.is_after(record))
            && rule().is_some_and(|rule| rule.matches(&self.lane, record, work))
    }
}

impl Named for Isolation {
    const TABLE_ID: u8 = 44;
    const TABLE_NAME: &'static str = "isolations";
    const FEATURE_LEVEL: FeatureLevel = 10;

    fn name(&self) -> &str {
        &self.name
    }
}

pub(crate) type Isolations = NamedTable<Isolation>;

impl Isolations {
    pub(crate) fn present_of(&self, base: &str, lane: &str) -> Option<Arc<Isolation>> {
        self.get(&name_of(base, lane))
    }

    /// Returns the isolations that a lane has had before its present one.
    pub(crate) fn earlier_of(&self, base: &str, lane: &str) -> Vec<Arc<Isolation>> {
        let mut all = self.with_prefix(&name_of(base, lane));
        all.retain(|isolation| isolation.end.is_some());
        all
    }

    /// Returns the claims on the messages of a base group, whose lane set this is.
    pub(super) fn claims(&self, base: &str, lane_set: Option<&LaneSet>) -> Claims {
        // Every search asks, and the table is usually empty.
        if self.version() == 0 || self.count() == 0 {
            return Claims::NONE;
        }
        let claim = |isolation: Arc<Isolation>| Claim {
            is_running: lane_set.is_some_and(|lane_set| lane_set.is_running(&isolation.lane)),
            isolation,
        };
        let mut claims: Vec<_> = self.with_prefix(&format!("{base} ")).into_iter().map(claim).collect();
        claims.sort_by_key(|claim| !claim.is_running);
        Claims(claims)
    }
}

/// An isolation, together with the state of its lane.
#[derive(Clone)]
pub(crate) struct Claim {
    pub(crate) isolation: Arc<Isolation>,
    is_running: bool,
}

impl Claim {
    /// Returns the only consumer group that gets the claimed messages. Those of an ended lane go to nobody.
    pub(crate) fn owner(&self) -> Option<&str> {
        self.is_running.then_some(&self.isolation.lane)
    }
}

/// The claims in one lane set, in the order in which they are tried. Those of running lanes come first, so that a new test
/// environment can have the expression of an ended one.
#[derive(Clone, Default)]
pub(crate) struct Claims(Vec<Claim>);

impl Claims {
    pub(super) const NONE: Self = Self(Vec::new());

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the claim on a message, if it has one. Adds the estimated CPU cost to `work`.
    pub(crate) fn on(&self, record: &RecordView<'_>, work: &mut usize) -> Option<&Claim> {
        self.0.iter().find(|claim| claim.isolation.matches(record, work))
    }
}
