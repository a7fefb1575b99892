//! Shows one message with its consumer groups and its timeline.

use raftmq_api::*;
use raftmq_broker::consume::owed::{ConsumeState, PassReason, is_bound, light_readers, lite_place};
use raftmq_broker::queue::retry_queues::{addressee, is_resent_into_child, is_retry_queue};
use raftmq_broker::state::SkipCause;
use raftmq_message::RecordView;
use raftmq_message::topic::group_of_dlq_topic;

use super::local::LocalMember;
use super::messages::BODY_BYTES_MAX;
use super::timeline::event;
use super::topics::LISTED_GROUPS_MAX;

impl LocalMember {
    pub(super) fn message(&self, get: &GetMessage) -> Result<MessageDetails, Problem> {
        let named = self.existing_topic_or_light_queue(&get.topic)?;
        let record = self.record(&named.name, get.queue, get.offset)?;
        let view = RecordView::parse(&record).ok();
        // The message of a light queue is shown as one of its own topic.
        let topic = view.as_ref().map_or(&*named.name, |message| message.topic());
        let consumption = |group: String| match &view {
            Some(message) => self.consumption(group, message, &record),
            None => Consumption { group, ..Consumption::default() },
        };
        // The later copies of a retry may be those of other groups.
        let original =
            view.as_ref().filter(|_| !topic.starts_with('%') && !self.server.is_system_topic(topic));
        let with_copies = original.map(|message| self.groups_with_copies(message)).unwrap_or_default();
        let mut groups = with_copies.names;
        let replica = self.broker().replica();
        let is_for_others = |group: &str| {
            is_bound(replica, group, topic)
                && view
                    .as_ref()
                    .is_some_and(|message| matches!(lite_place(replica, group, message), Ok(None)))
        };
        groups.extend(self.groups_of_topic(topic).into_iter().filter(|group| !is_for_others(group)));
        if let Some(message) = &view {
            if is_resent_into_child(message) {
                groups = addressee(message).map(str::to_owned).into_iter().collect();
            } else if original.is_some() {
                groups.extend(light_readers(replica, message, LISTED_GROUPS_MAX));
            }
        }
        let consumption: Vec<_> = groups.into_iter().map(consumption).collect();
        let mut message = self.decode(&record, BODY_BYTES_MAX, &mut 0)?;
        if let (Some(group), Some(letter)) = (group_of_dlq_topic(topic), &view) {
            message.resent_ms = self.resent_ms(group, letter).ok().flatten();
        }
        let mut timeline = view.map(|message| self.timeline(&message, &consumption)).unwrap_or_default();
        timeline.extend(with_copies.is_partial.then(|| event(EventKind::Unknown, None)));
        Ok(MessageDetails { message, consumption, timeline })
    }

    fn consumption(&self, group: String, message: &RecordView<'_>, bytes: &[u8]) -> Consumption {
        let topic = message.topic();
        let owner = if is_retry_queue(topic) { None } else { self.broker().holder_of(&group, message) };
        let owner = owner.filter(|owner| *owner != group);
        // A base group stands for its lanes too.
        let is_lane = self.state().groups.is_lane(&group);
        let reader = owner.clone().filter(|_| !is_lane).unwrap_or(group.clone());
        let variants = self.broker().clients().variants(&reader);
        let mut filters = variants.iter().filter_map(|(variant, _)| variant.filter(topic)).peekable();
        let is_filtered = filters.peek().is_some() && !filters.any(|filter| filter.matches(bytes, &mut 0));
        let is_broadcasting = self.is_broadcasting(&group);
        let consume_state = self.broker().consume_state_of(&reader, message);
        let owner = owner.filter(|_| {
            !is_lane || matches!(consume_state, Some(ConsumeState::Ready | ConsumeState::Passed))
        });
        let mut skipped = None;
        let state = match consume_state {
            Some(ConsumeState::InFlight) => ConsumptionState::InFlight,
            Some(ConsumeState::Retrying) => ConsumptionState::Retrying,
            Some(ConsumeState::Dead) => ConsumptionState::Dead,
            Some(ConsumeState::Deferred) => ConsumptionState::Waiting,
            _ if is_lane && owner.is_some() => ConsumptionState::Filtered,
            Some(ConsumeState::Passed) if !is_broadcasting => {
                match self.broker().pass_reason_of(&reader, message) {
                    PassReason::Consumed => ConsumptionState::Consumed,
                    PassReason::Filtered => ConsumptionState::Filtered,
                    PassReason::Skipped { cause, time_ms } => {
                        skipped = Some(Skip { cause: reason_of(cause), time_ms });
                        ConsumptionState::Unknown
                    }
                    PassReason::Unknown => ConsumptionState::Unknown,
                }
            }
            Some(_) if is_filtered => ConsumptionState::Filtered,
            Some(ConsumeState::Ready) if !is_broadcasting => ConsumptionState::Waiting,
            _ => ConsumptionState::Unknown,
        };
        Consumption {
            group,
            state,
            owner,
            skipped,
            is_deferred: consume_state == Some(ConsumeState::Deferred),
            ..Consumption::default()
        }
    }
}

fn reason_of(cause: SkipCause) -> SkipReason {
    match cause {
        SkipCause::Reset => SkipReason::SkippedByReset,
        SkipCause::LateStart => SkipReason::SkippedAtStart,
        SkipCause::Discarded => SkipReason::Discarded,
        SkipCause::Acknowledged => SkipReason::AcknowledgedByOperator,
    }
}
