//! The lag of all consumer groups at once, in messages and in time, for metrics.

use std::cmp::Reverse;
use std::sync::Arc;

use raftmq_store::ConsumeQueue;

use crate::queues::store_time;
use crate::replica::Replica;

/// One report looks for the oldest unconsumed message in at most this many queues, because each look may read from the disk. The
/// topics with the most unconsumed messages come first.
const AGED_QUEUES_MAX: usize = 1024;

/// The backlog of one consumer group in one topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicLag {
    pub group: String,
    pub topic: String,
    /// The number of messages after the group's committed offsets.
    pub messages: u64,
    /// The number of these that are popped and not acknowledged.
    pub in_flight: u64,
    /// The age of the oldest of these messages in ms, and 0 if there is none. `None` if it was not looked up or cannot be read.
    pub age_ms: Option<u64>,
}

/// The queues that have unconsumed messages, each with the offset of the first.
type Backlog = Vec<(Arc<ConsumeQueue>, u64)>;

/// Returns the lag of each group in each topic for which it has committed an offset. May block on disk reads.
pub fn consumer_lags(replica: &Replica) -> Vec<TopicLag> {
    let (state, store) = (replica.state(), replica.store());
    let mut lags = Vec::new();
    state.offsets.for_each_topic(|group, topic, offsets| {
        let (mut messages, mut backlog) = (0, Backlog::new());
        for queue_id in 0..state.topics.get(topic).map_or(0, |topic| topic.read_queues) {
            let committed = offsets.get(&queue_id).copied().unwrap_or(0);
            let Some(queue) = store.queue(topic, queue_id).filter(|queue| committed < queue.max_offset())
            else {
                continue;
            };
            let first = committed.max(queue.min_offset());
            let unconsumed = queue.max_offset().saturating_sub(first);
            if unconsumed > 0 {
                messages += unconsumed;
                backlog.push((queue, first));
            }
        }
        let age_ms = (messages == 0).then_some(0);
        lags.push((
            TopicLag { group: group.to_owned(), topic: topic.to_owned(), messages, in_flight: 0, age_ms },
            backlog,
        ));
    });
    // The table of leases locks that of the offsets, so it is read afterwards.
    if state.pops.count() > 0 {
        for (lag, _) in lags.iter_mut().filter(|(lag, _)| lag.messages > 0) {
            let queues = 0..state.topics.get(&lag.topic).map_or(0, |topic| topic.read_queues);
            let leases = queues.filter_map(|queue_id| state.pops.get(&lag.group, &lag.topic, queue_id));
            lag.in_flight = leases.map(|leases| leases.count() as u64).sum();
        }
    }
    lags.sort_by_key(|(lag, _)| Reverse(lag.messages));
    let mut aged_queues = 0;
    for (lag, backlog) in &mut lags {
        if backlog.is_empty() || aged_queues >= AGED_QUEUES_MAX {
            break;
        }
        aged_queues += backlog.len();
        lag.age_ms = oldest_age_ms(replica, backlog);
    }
    lags.into_iter().map(|(lag, _)| lag).collect()
}

fn oldest_age_ms(replica: &Replica, backlog: &Backlog) -> Option<u64> {
    // Store times never decrease along the log (invariant 6), so only the first of these messages has to be read.
    let units = backlog.iter().filter_map(|(queue, first)| queue.get(*first));
    let stored_ms = store_time(replica.store(), units.min_by_key(|unit| unit.physical_offset)?).ok()??;
    Some(replica.group().clock().now_ms().saturating_sub(stored_ms).max(0).unsigned_abs())
}
