//! Tells from the table of skips how a consumer group got past a message.

use raftmq_message::RecordView;
use raftmq_message::topic::SCHEDULE_TOPIC;
use raftmq_store::IndexFiles;

use super::consume_state::{CopySearch, places_of};
use crate::queue::filter::Filter;
use crate::replica::Replica;
use crate::state::{Claims, FilterTexts, Jump, ReadingHistory, ReadingStep, RecordedStep, SkipCause};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PassReason {
    Consumed,
    Filtered,
    Skipped { cause: SkipCause, time_ms: Option<i64> },
    Unknown,
}

/// Judges a message whose state is [`ConsumeState::Passed`](super::ConsumeState::Passed). May block on the disk.
pub(crate) fn pass_reason_of(
    replica: &Replica,
    index: &IndexFiles,
    group: &str,
    message: &RecordView<'_>,
) -> Option<PassReason> {
    let search = CopySearch { replica, index, group, message };
    let newest = search.newest()?;
    let copy = newest.as_ref().map(|slice| RecordView::parse(slice)).transpose().ok()?;
    let position = copy.as_ref().unwrap_or(message).physical_offset().cast_unsigned();
    let state = replica.state();
    let claims = Claims::of(state, group);
    if let Some(claim) = claims.on(message, &mut 0).filter(|claim| claim.owner() != Some(group))
        && copy.is_none()
    {
        // An ended lane may have consumed the message, or have given it up.
        return (claim.lane() != group).then_some(PassReason::Filtered);
    }
    let judge = |record: &RecordView<'_>,
                 passed: Option<PassReason>,
                 matches: &dyn Fn(&FilterTexts) -> Option<bool>| {
        let mut places = places_of(replica, group, record).ok()?;
        places.retain(|(topic, queue_id, _)| state.offsets.get(group, topic, *queue_id).is_some());
        let pass_reasons = places.into_iter().map(|(topic, queue_id, offset)| {
            Place { queue_id, offset, position }.pass_reason(
                &state.offsets.skips.history(group, topic),
                passed,
                matches,
            )
        });
        pass_reasons.min_by_key(|pass_reason| *pass_reason != PassReason::Consumed).or(passed)
    };
    let has_rule =
        || state.lanes.lane_set_of(group).is_some_and(|lane_set| lane_set.lanes().any(|lane| lane == group));
    let of_copy = match &copy {
        _ if search.has_deleted_copy_after(position) => return None,
        None if state.groups.is_lane(group) && !has_rule() => return None,
        None => None,
        // Only a reset cancels a waiting retry of a consumer group that still exists.
        Some(copy) if copy.topic() == SCHEDULE_TOPIC => {
            Some(PassReason::Skipped { cause: SkipCause::Reset, time_ms: None })
        }
        // A copy is delivered only to a consumer whose filter matches it.
        Some(copy) => Some(judge(copy, None, &|_| Some(true))?),
    };
    // After a skipped copy, a rewind may have delivered the original again.
    of_copy
        .filter(|pass_reason| *pass_reason == PassReason::Consumed)
        .or_else(|| judge(message, of_copy, &|filters| matches_any(filters, message)))
}

fn matches_any(filters: &FilterTexts, record: &RecordView<'_>) -> Option<bool> {
    filters.iter().try_fold(filters.is_empty(), |is_matched, (kind, expression)| {
        Some(is_matched || Filter::parse(expression, Some(kind)).ok()?.matches_record(record, &mut 0))
    })
}

struct Place {
    queue_id: u32,
    offset: u64,
    /// Only the steps after this physical offset concern the message.
    position: u64,
}

impl Place {
    fn pass_reason(
        &self,
        history: &ReadingHistory,
        mut passed: Option<PassReason>,
        matches: impl Fn(&FilterTexts) -> Option<bool>,
    ) -> PassReason {
        let read = |filters: &FilterTexts, is_known: bool| match matches(filters).filter(|_| is_known) {
            Some(true) => PassReason::Consumed,
            Some(false) => PassReason::Filtered,
            None => PassReason::Unknown,
        };
        let mut is_known = self.position >= history.complete_from;
        let mut filters = &history.filters;
        for RecordedStep { physical_offset, time_ms, step } in &history.steps {
            let is_stored = self.position < *physical_offset;
            match step {
                ReadingStep::Filters { filters: next, cursors } => {
                    match cursors.iter().find(|(id, _)| is_stored && *id == self.queue_id) {
                        Some((_, fetched)) if self.offset < fetched.start => {
                            passed = passed.or_else(|| Some(read(filters, is_known)))
                        }
                        Some((_, fetched)) if self.offset < fetched.end => {
                            is_known &= matches(filters) == matches(next)
                        }
                        _ => {}
                    }
                    filters = next;
                }
                ReadingStep::Jumps(spans) if is_stored => {
                    for span in spans
                        .iter()
                        .filter(|span| span.queue_id == self.queue_id && span.offsets.contains(&self.offset))
                    {
                        passed = match span.jump {
                            Jump::Skip(cause) => Some(PassReason::Skipped { cause, time_ms: *time_ms }),
                            Jump::Unclear => Some(PassReason::Unknown),
                            Jump::Rewind
                                if passed.unwrap_or_else(|| read(filters, is_known))
                                    == PassReason::Consumed =>
                            {
                                return PassReason::Consumed;
                            }
                            Jump::Rewind => None,
                        };
                        is_known = true;
                    }
                }
                ReadingStep::Jumps(_) => {}
            }
        }
        passed.unwrap_or_else(|| read(filters, is_known))
    }
}

#[cfg(test)]
mod tests {
    use super::PassReason::*;
    use super::*;
    use crate::state::Span;

    #[test]
    fn steps_are_replayed_for_a_message_with_the_tag_a_at_offset_5() {
        let jump = |offsets, jump| ReadingStep::Jumps(vec![Span { queue_id: 0, offsets, jump }]);
        let skip = |offsets| jump(offsets, Jump::Skip(SkipCause::Reset));
        let rewind = || jump(0..9, Jump::Rewind);
        let tags = |tags: &str, cursor: u64| ReadingStep::Filters {
            filters: tags.chars().map(|tag| ("TAG".into(), tag.into())).collect(),
            cursors: vec![(0, cursor..cursor + 1)],
        };
        let skipped = Skipped { cause: SkipCause::Reset, time_ms: None };
        for (complete_from, steps, expected) in [
            (0, vec![skip(0..5), skip(6..9)], Consumed),
            (0, vec![skip(5..6)], skipped),
            (0, vec![skip(5..6), rewind()], Consumed),
            (0, vec![rewind(), skip(0..9)], Consumed),
            (0, vec![skip(0..9), rewind(), skip(0..9)], skipped),
            (0, vec![tags("b", 6)], Consumed),
            (0, vec![tags("b", 4), tags("a", 6)], Filtered),
            (0, vec![tags("b", 0), tags("a", 4)], Consumed),
            (0, vec![tags("b", 0), tags("ab", 5)], Unknown),
            (0, vec![tags("b", 0), tags("a", 6), rewind()], Consumed),
            (0, vec![tags("b", 5)], Unknown),
            (2, vec![], Unknown),
            (2, vec![skip(5..6)], skipped),
        ] {
            let steps = steps
                .into_iter()
                .map(|step| RecordedStep { physical_offset: 3, time_ms: None, step })
                .collect();
            let history = ReadingHistory { complete_from, steps, ..ReadingHistory::default() };
            let matches =
                |filters: &FilterTexts| Some(filters.is_empty() || filters.iter().any(|own| own.1 == "a"));
            assert_eq!(
                Place { queue_id: 0, offset: 5, position: 1 }.pass_reason(&history, None, matches),
                expected,
                "{history:?}"
            );
        }
    }
}
