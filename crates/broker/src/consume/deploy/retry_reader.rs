//! [`RetryReader`]: decides which retries a consumer takes from the one queue that has those of all topics.

use std::collections::BTreeSet;
use std::sync::Arc;

use raftmq_message::RecordView;
use raftmq_message::child::light_queues_in;
use raftmq_message::properties::names;
use raftmq_message::topic::is_dead_letter_queue;

use crate::clients::Subscriptions;
use crate::produce::send::origin_topic;
use crate::queue::filter::Filter;
use crate::queue::kind::QueueKind;
use crate::state::State;

/// A consumer that pulls the retries of its consumer group.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct RetryReader {
    pub(crate) own: Arc<Subscriptions>,
    /// The subscriptions of all consumers of its consumer group.
    pub(crate) variants: Arc<[Arc<Subscriptions>]>,
    /// The topics that its consumer group has begun on other broker groups, and that this one lacks.
    pub(crate) topics_elsewhere: Arc<BTreeSet<String>>,
}

impl RetryReader {
    /// Returns true if the consumer takes this retry, or a retry of this message.
    pub(crate) fn takes(
        &self,
        state: &State,
        group: &str,
        record: &RecordView<'_>,
        work: &mut usize,
    ) -> bool {
        let topic = source_of(record);
        let mut matches = |filter: &Filter| filter.matches_record(record, work);
        // Clients can name any origin, so a retry is withheld only if it may be from a source of the consumer group.
        let is_from_elsewhere =
            || !self.is_topic_of(state, group, topic) && !self.may_be_indirect(state, group, record);
        self.own.filter(topic).map_or_else(is_from_elsewhere, &mut matches)
            || self.may_have_read_in_light_queue(record)
            || self.may_have_read_as_dead_letter(record)
                && !self.variants.iter().filter_map(|variant| variant.filter(topic)).any(matches)
    }

    /// Returns true if the consumer may have read a message under another name than the one that its retry states.
    pub(crate) fn may_have_read_indirectly(&self, record: &RecordView<'_>) -> bool {
        self.may_have_read_in_light_queue(record) || self.may_have_read_as_dead_letter(record)
    }

    /// Like [`Self::may_have_read_indirectly`], for any present or former consumer of the consumer group.
    fn may_be_indirect(&self, state: &State, group: &str, record: &RecordView<'_>) -> bool {
        let reads_dead_letters = || {
            self.variants.iter().any(|variant| variant.topics().any(is_dead_letter_queue))
                || self.topics_elsewhere.iter().any(|topic| is_dead_letter_queue(topic))
                || state.offsets.of_group(group).iter().any(|commit| is_dead_letter_queue(&commit.topic))
        };
        named_light_queues(record).any(|name| self.is_topic_of(state, group, name))
            || is_of_unnamed_dead_letter(record) && reads_dead_letters()
    }

    /// A client whose send-back has failed stores the retry on any broker group. That may lack the topic, or have no offsets in it yet.
    fn is_topic_of(&self, state: &State, group: &str, topic: &str) -> bool {
        self.variants.iter().any(|variant| variant.get(topic).is_some())
            || state.is_reader(group, topic)
            || self.topics_elsewhere.contains(topic)
    }

    fn may_have_read_in_light_queue(&self, record: &RecordView<'_>) -> bool {
        named_light_queues(record)
            .filter_map(|name| self.own.filter(name))
            .any(|filter| filter.matches_record(record, &mut 0))
    }

    fn may_have_read_as_dead_letter(&self, record: &RecordView<'_>) -> bool {
        self.own.topics().any(is_dead_letter_queue) && is_of_unnamed_dead_letter(record)
    }
}

/// A retry that a client has stored by itself has the names, but not the flag, of a message in light queues.
fn named_light_queues<'a>(record: &RecordView<'a>) -> impl Iterator<Item = &'a str> {
    light_queues_in(record.property(names::MULTI_DISPATCH).unwrap_or_default()).into_iter()
}

/// Dead letters from RocketMQ and from earlier releases do not name their topic, and neither do the retries that clients make of them.
fn is_of_unnamed_dead_letter(record: &RecordView<'_>) -> bool {
    record.property(names::DLQ_ORIGIN_TOPIC).is_some() && !is_dead_letter_queue(source_of(record))
}

/// Returns the topic that a retry names, or that a retry of this message will name.
fn source_of<'a>(record: &RecordView<'a>) -> &'a str {
    match QueueKind::of_topic(record.topic()) {
        QueueKind::DeadLetters => record.topic(),
        kind if kind.is_retries() => record.failed_in().unwrap_or(record.topic()),
        _ => origin_topic(record),
    }
}
