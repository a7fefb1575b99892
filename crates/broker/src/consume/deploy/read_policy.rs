//! Decides what a reader does with each message of a queue.
//!
//! *Invariant 17* of ARCHITECTURE.md: a reader passes a message that its consumer group is owed only after the log has
//! recorded that message as deferred.

use std::sync::Arc;

use raftmq_message::RecordView;
use raftmq_message::properties::names;

use super::other_filters::{OtherFilter, Presence};
use super::retry_reader::RetryReader;
use crate::queue::filter::{Filter, RECORD_PARSE_COST, TagsCodeMatch};
use crate::state::{Owners, State};

/// If several reasons apply to a message that the reader does not take, the last variant among them wins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Verdict {
    Take,
    /// The consumer group is not owed the message.
    Pass,
    /// The reader goes on, and the base group decides later whether the message is owed.
    LeaveUndecided,
    /// The reader goes on, and the message stays owed.
    Defer,
    /// The reader stops before the message.
    Wait,
}

/// The rule for the messages of a lane set that no known filter matches. The base group may still get another filter before it
/// reaches them, so they can be skipped for good only behind it.
#[derive(Clone, Debug)]
pub(crate) struct Leftovers {
    pub(super) base: String,
    /// False if no filter of the base group is current, so that unknown consumers may have moved its offsets.
    pub(super) are_offsets_final: bool,
    /// The verdict for a message that the base group has yet to pass.
    pub(super) verdict: Verdict,
}

impl Leftovers {
    pub(crate) fn verdict_of(&self, state: &State, record: &RecordView<'_>) -> Verdict {
        let (topic, queue_id) = (record.topic(), record.queue_id().cast_unsigned());
        let offset = record.queue_offset().cast_unsigned();
        let cursor = state.pops.cursor_in(&self.base, topic, queue_id).filter(|_| self.are_offsets_final);
        let is_passed = Some(offset) < cursor
            && !state.deferred.bypasses.get(&self.base, topic, queue_id).contains(&offset);
        if is_passed { Verdict::Pass } else { self.verdict }
    }
}

/// The other filters that count for one reader.
#[derive(Clone, Debug)]
pub(super) struct OtherFilters {
    pub(super) list: Arc<[OtherFilter]>,
    /// Pull consumers can register one filter and pull with another. The registered one does not count against them.
    pub(super) registered: Option<Filter>,
    /// The verdict for a message that a running consumer of the reader's consumer group wants.
    pub(super) of_running: Verdict,
    /// The verdict for a message that is owed without a consumer to wait for.
    pub(super) of_absent: Verdict,
    /// The verdict for a message that an unknown filter may match.
    pub(super) of_stand_in: Verdict,
    /// Set for a lane that may not skip a message just because no filter matches it.
    pub(super) leftovers: Option<Leftovers>,
}

impl OtherFilters {
    /// Returns true if a message with this tags code is certainly not owed.
    fn exclude(&self, code: i64) -> bool {
        let excludes =
            |other_filter: &OtherFilter| other_filter.filter.match_tags_code(code) == TagsCodeMatch::No;
        self.leftovers.is_none() && self.list.iter().all(excludes)
    }

    fn verdict_of(&self, other_filter: &OtherFilter) -> Verdict {
        match other_filter.presence {
            _ if other_filter.relative.is_some() => self.of_absent,
            _ if self.registered.as_ref() == Some(&other_filter.filter) => Verdict::Pass,
            Presence::Running => self.of_running,
            Presence::Departed(_) => self.of_absent,
            Presence::StandIn => self.of_stand_in,
        }
    }
}

/// The retries that a reader takes.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum RetryFilter {
    /// The queue has the retries of one topic.
    OfTopic(Filter),
    /// The queue has the retries of all topics, and each has to match the subscription to its own topic.
    ByOrigin(RetryReader),
}

/// The rules for one read besides the reader's own filter.
#[derive(Clone, Debug, Default)]
pub(crate) struct ReadPolicy {
    pub(super) other_filters: Option<OtherFilters>,
    /// True for a broadcasting consumer in a lane set. It also gets the messages of lanes that are not isolated, because nobody could
    /// hand one back to it.
    pub(super) ignores_lanes: bool,
    /// Set for a retry queue, together with the verdict for the retries that the reader does not take.
    pub(super) retries: Option<(RetryFilter, Verdict)>,
    /// Below this offset, the reader defers the messages that it would take.
    pub(crate) defers_below: u64,
}

impl ReadPolicy {
    pub(crate) fn none() -> &'static Self {
        static NONE: ReadPolicy =
            ReadPolicy { other_filters: None, ignores_lanes: false, retries: None, defers_below: 0 };
        &NONE
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.other_filters.is_none()
            && self.retries.is_none()
            && !self.ignores_lanes
            && self.defers_below == 0
    }

    pub(crate) fn ignores_lanes(&self) -> bool {
        self.ignores_lanes
    }
}

/// Everything that decides about the messages of one search.
#[derive(Clone, Copy)]
pub(crate) struct MessageClassifier<'a> {
    pub(crate) state: &'a State,
    pub(crate) group: &'a str,
    pub(crate) filter: &'a Filter,
    pub(crate) read_policy: &'a ReadPolicy,
    pub(crate) owners: &'a Owners,
}

impl MessageClassifier<'_> {
    pub(crate) fn takes_all(&self) -> bool {
        matches!(self.filter, Filter::All) && self.takes_all_matches()
    }

    /// Returns true if the reader takes every message that its filter matches.
    fn takes_all_matches(&self) -> bool {
        self.read_policy.retries.is_none() && !self.owners.is_shared()
    }

    /// Returns the verdict that the tags code in a ConsumeQueue unit allows; `None` if the record has to be read.
    pub(crate) fn verdict_by_code(&self, code: i64) -> Option<Verdict> {
        match self.filter.match_tags_code(code) {
            TagsCodeMatch::Yes if self.takes_all_matches() => Some(Verdict::Take),
            TagsCodeMatch::No
                if self.read_policy.other_filters.as_ref().is_none_or(|others| others.exclude(code)) =>
            {
                Some(Verdict::Pass)
            }
            _ => None,
        }
    }

    /// Adds the estimated CPU cost to `work`.
    pub(crate) fn verdict(&self, bytes: &[u8], work: &mut usize) -> Verdict {
        *work += RECORD_PARSE_COST;
        let Ok(record) = RecordView::parse(bytes) else { return Verdict::Pass };
        if !self.owners.is_owned_by(self.group, &record, work) {
            return Verdict::Pass;
        }
        if !self.filter.matches_record(&record, work) {
            let Some(other_filters) = &self.read_policy.other_filters else { return Verdict::Pass };
            let wanting = other_filters
                .list
                .iter()
                .filter(|other_filter| other_filter.wants(self.owners.lane_set(), &record, work));
            let of_leftover = || Some(other_filters.leftovers.as_ref()?.verdict_of(self.state, &record));
            return wanting
                .map(|other_filter| other_filters.verdict_of(other_filter))
                .max()
                .filter(|verdict| *verdict != Verdict::Pass)
                .or_else(of_leftover)
                .unwrap_or(Verdict::Pass);
        }
        let Some((retries, otherwise)) = &self.read_policy.retries else { return Verdict::Take };
        let takes = match retries {
            RetryFilter::OfTopic(filter) => filter.matches_record(&record, work),
            RetryFilter::ByOrigin(reader) => {
                record.property(names::RETRY_TOPIC).is_none()
                    || reader.takes(self.state, self.group, &record, work)
            }
        };
        if takes { Verdict::Take } else { *otherwise }
    }
}
