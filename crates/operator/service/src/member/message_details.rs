//! Shows one message with its consumer groups and its timeline.

use raftmq_api::*;
use raftmq_broker::consume::owed::{Fate, is_bound, light_readers, lite_place};
use raftmq_broker::consume::retry_queues::{addressee, is_resent_into_child, is_retry_queue};
use raftmq_broker::queue::QueueKind;
use raftmq_message::RecordView;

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
        let consumption = |group: String| {
            let holder = view.as_ref().filter(|_| !is_retry_queue(topic));
            let owner = holder.and_then(|message| self.broker().holder_of(&group, message));
            let owner = owner.filter(|owner| *owner != group);
            // A base group stands for its lanes too.
            let is_lane = self.state().groups.is_lane(&group);
            let reader = owner.as_deref().filter(|_| !is_lane).unwrap_or(&group);
            let parties = self.broker().clients().parties(reader);
            let mut filters = parties.iter().filter_map(|(party, _)| party.filter(topic)).peekable();
            let is_filtered =
                filters.peek().is_some() && !filters.any(|filter| filter.matches(&record, &mut 0));
            let fate = view.as_ref().and_then(|message| self.broker().fate_of(reader, message));
            let owner = owner.filter(|_| !is_lane || matches!(fate, Some(Fate::Ready | Fate::Passed)));
            let state = match fate {
                Some(Fate::InFlight) => ConsumptionState::InFlight,
                Some(Fate::Retrying) => ConsumptionState::Retrying,
                Some(Fate::Dead) => ConsumptionState::Dead,
                Some(Fate::Deferred) => ConsumptionState::Waiting,
                _ if is_filtered || is_lane && owner.is_some() => ConsumptionState::Filtered,
                _ if self.is_broadcasting(&group) => ConsumptionState::Unknown,
                Some(Fate::Passed) => ConsumptionState::Consumed,
                Some(Fate::Ready) => ConsumptionState::Waiting,
                None => ConsumptionState::Unknown,
            };
            Consumption {
                group,
                state,
                owner,
                is_deferred: fate == Some(Fate::Deferred),
                ..Consumption::default()
            }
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
        if let (QueueKind::DeadLetters { group }, Some(letter)) = (QueueKind::of_topic(topic), &view) {
            message.resent_ms = self.resent_ms(group, letter).ok().flatten();
        }
        let mut timeline = view.map(|message| self.timeline(&message, &consumption)).unwrap_or_default();
        timeline.extend(with_copies.is_partial.then(|| event(EventKind::Unknown, None)));
        Ok(MessageDetails { message, consumption, timeline })
    }
}
