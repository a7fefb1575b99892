//! The lag of all consumer groups at once, in messages and in time, for metrics.

use std::cmp::Reverse;

use raftmq_message::child::LIGHT_QUEUE_PREFIX;

use crate::consume::owed::{self, Backlog, LiteLag};
use crate::queue::retry_queues::popped_topic;
use crate::replica::Replica;

/// One report looks for the oldest unconsumed message in at most this many queues, because each look may read from the disk. The
/// topics with the most unconsumed messages come first.
const AGED_QUEUES_MAX: usize = 1024;

/// The backlog of one consumer group in one topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicLag {
    pub group: String,
    pub topic: String,
    /// The number of messages that are ready, in flight or deferred.
    pub messages: u64,
    /// The number of these that are popped and not acknowledged.
    pub in_flight: u64,
    /// The number of these that are deferred.
    pub deferred: u64,
    /// The number of messages of each priority from 0 on. It is empty for a topic without priorities.
    pub by_priority: Vec<u64>,
    /// The age of the oldest of these messages in ms, and 0 if there is none. `None` if it was not looked up or cannot be read.
    pub age_ms: Option<u64>,
}

/// Returns the lag of each group in each topic in which it has offsets or retries. May block on disk reads.
pub fn consumer_lags(replica: &Replica) -> Vec<TopicLag> {
    let mut lags = Vec::new();
    owed::for_each_topic(replica, |group, topic, mut backlogs| {
        let readable = replica.state().topics.get(topic).map_or(0, |topic| topic.read_queues);
        // Messages stay in flight when their queue is removed.
        let in_flight = backlogs.iter().map(Backlog::in_flight).sum();
        let popped = replica.state().topics.get(popped_topic(group, topic));
        let priorities = if popped.is_some_and(|popped| popped.has_priorities()) { readable } else { 0 };
        let by_priority = backlogs.iter().take(priorities as usize).map(Backlog::lag).collect();
        backlogs.retain(|backlog| backlog.queue_id < readable && backlog.lag() > 0);
        backlogs.shrink_to_fit();
        let lag = TopicLag {
            group: group.to_owned(),
            topic: topic.to_owned(),
            messages: backlogs.iter().map(Backlog::lag).sum(),
            in_flight,
            deferred: backlogs.iter().map(Backlog::deferred).sum(),
            by_priority,
            age_ms: backlogs.is_empty().then_some(0),
        };
        lags.push((lag, backlogs));
    });
    lags.sort_by_key(|(lag, _)| Reverse(lag.messages));
    let mut aged_queues = 0;
    for (lag, backlog) in &mut lags {
        if backlog.is_empty() || aged_queues >= AGED_QUEUES_MAX {
            break;
        }
        aged_queues += backlog.len();
        lag.age_ms = Backlog::oldest_age_ms(replica, backlog);
    }
    lags.into_iter().map(|(lag, _)| lag).chain(lags_in_children(replica)).collect()
}

/// Returns one lag for all lite topics of a group, and one for all its light queues. A lag that cannot be
/// read is left out.
fn lags_in_children(replica: &Replica) -> Vec<TopicLag> {
    let now_ms = replica.group().clock().now_ms();
    let named = |group: &str, topic: &str, lag: LiteLag| TopicLag {
        group: group.to_owned(),
        topic: topic.to_owned(),
        deferred: lag.deferred,
        messages: lag.messages,
        in_flight: lag.in_flight,
        by_priority: Vec::new(),
        age_ms: Some(lag.age_ms(now_ms)),
    };
    let mut lags = Vec::new();
    for group in replica.state().groups.all().iter().filter_map(|group| group.lite()) {
        lags.extend(LiteLag::of(replica, group).map(|lag| named(group.name, group.parent, lag)));
    }
    for (group, lag) in owed::light_lags(replica).unwrap_or_default() {
        lags.push(named(&group, LIGHT_QUEUE_PREFIX, lag));
    }
    lags
}
