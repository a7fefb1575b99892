//! Tells which results of a search belong to one timeline.

use std::collections::BTreeSet;

use raftmq_message::properties::names;
use raftmq_message::topic::{
    TRANS_CHECK_MAX_TIME_TOPIC, WAITING_TOPICS, is_dead_letter_queue, is_retry_or_dead_letter_queue,
};

use crate::messages::{Consumption, ConsumptionState, Message, MessageDetails, SkipReason};

impl Message {
    /// Returns true for a retry or a dead letter.
    pub fn is_copy(&self) -> bool {
        is_retry_or_dead_letter_queue(self.target_topic())
            || self.properties.contains_key(raftmq_message::properties::names::RESENT_FROM)
    }

    /// Returns true for the message of a transaction that the broker has given up.
    pub fn is_given_up(&self) -> bool {
        self.topic == TRANS_CHECK_MAX_TIME_TOPIC
    }

    /// Returns true if a copy can be sent to the message's topic. A retry or a dead letter is owed to one consumer group only,
    /// and a waiting message is delivered anyway.
    pub fn can_be_resent(&self) -> bool {
        let is_of_group = is_retry_or_dead_letter_queue(&self.topic);
        self.is_given_up() || !is_of_group && !WAITING_TOPICS.contains(&self.topic.as_str())
    }

    /// Returns the topic in which consumers get the message, once it no longer waits.
    pub fn target_topic(&self) -> &str {
        let waits = WAITING_TOPICS.contains(&self.topic.as_str()) || self.is_given_up();
        self.properties.get(names::REAL_TOPIC).filter(|_| waits).unwrap_or(&self.topic)
    }

    /// Returns the topic by which people know the message. The position of a waiting message is not valid in that topic.
    pub fn shown_topic(&self) -> &str {
        if self.is_waiting || self.is_given_up() { self.target_topic() } else { &self.topic }
    }
}

impl Consumption {
    fn urgency(&self) -> u8 {
        match (self.state, self.skipped.map(|skip| skip.cause)) {
            (ConsumptionState::Dead, _) => 0,
            (ConsumptionState::Retrying, _) => 1,
            (ConsumptionState::Filtered, _) | (_, Some(SkipReason::SkippedAtStart)) => 6,
            (_, Some(_)) => 2,
            (ConsumptionState::Waiting | ConsumptionState::InFlight, _) => 3,
            (ConsumptionState::Unknown, _) => 4,
            (ConsumptionState::Consumed, _) => 5,
        }
    }
}

impl MessageDetails {
    pub fn worst_consumption(&self) -> Option<&Consumption> {
        self.consumption.iter().min_by_key(|one| one.urgency())
    }

    /// Returns a number that is lowest for messages that have failed.
    pub fn urgency(&self) -> u8 {
        let has_failed = self.message.is_given_up() || is_dead_letter_queue(&self.message.topic);
        if has_failed { 0 } else { self.worst_consumption().map_or(u8::MAX, Consumption::urgency) }
    }
}

/// Leaves out those results of a search that the timeline of another result includes.
pub fn distinct_messages(found: &[Message]) -> Vec<&Message> {
    let is_original = |message: &&Message| !message.is_copy() && message.target_topic() == message.topic;
    let mut ids: BTreeSet<_> = found.iter().filter(is_original).map(|message| &message.id).collect();
    let is_new = |message: &&Message| {
        let origin = message.properties.get(names::ORIGIN_MESSAGE_ID);
        found.iter().all(|other| Some(&other.offset_id) != origin)
    };
    // The oldest copy has the longest timeline.
    let oldest_first = found.iter().rev();
    let mut distinct: Vec<_> =
        oldest_first.filter(|one| is_original(one) || is_new(one) && ids.insert(&one.id)).collect();
    distinct.reverse();
    distinct
}
