//! The leader's task that moves retries to where their group reads: between the queues for pulls and for
//! pops, and out of a queue that has got a second owner. It also removes the cutoffs whose retries are past.
//!
//! *Invariant 12* of ARCHITECTURE.md: the copies and the cursor that passes their originals are one entry.

use std::sync::Arc;
use std::time::Duration;

use raftmq_message::topic::retry_topic;
use raftmq_raft::Change;
use tokio::time::{Instant, sleep};

use super::retries::{Copies, Destination, Retries};
use crate::clients::readers::{GroupReads, Protocol};
use crate::counters::tasks::Task;
use crate::error::Error;
use crate::leader::{CopyLock, Entry, LeaderTask, Leadership, MessageEntry};
use crate::queue::retry_queues::GroupTopic;
use crate::state::{Deferrals, Deferred, POP_FEATURE_LEVEL, PopCommand, PopQueue, Pops};

const ROUTING_INTERVAL: Duration = Duration::from_secs(1);
/// A new leader waits this long for the consumers that pull, before it takes their retries away.
const FIRST_PULL_WAIT: Duration = Duration::from_secs(3);
const STRAY_SEARCH_INTERVAL: Duration = Duration::from_secs(5);
/// Clients ask for their request mode at this interval.
const REBALANCE_INTERVAL: Duration = Duration::from_secs(20);

impl LeaderTask for Arc<Retries> {
    async fn lead(&self, mut leadership: Leadership) {
        self.route(&mut leadership).await;
    }
}

impl Retries {
    /// Lets the retries of a group that has changed from pop to pull move ahead of its consumers.
    pub(crate) fn expect_pulls(&self, group: &str, topic: &str) {
        self.offsets.readers.forget(group, topic);
        self.offsets.record_pull(group, topic, REBALANCE_INTERVAL);
        self.offsets.record_pull(group, &retry_topic(group), REBALANCE_INTERVAL);
    }

    async fn route(self: &Arc<Self>, leadership: &mut Leadership) {
        let began = Instant::now();
        let mut orphans = None;
        let mut next_stray_search = began + FIRST_PULL_WAIT;
        loop {
            let step = self.replica.tasks().begin(Task::Retries);
            let mut readers = self.offsets.readers.present();
            let popped_elsewhere = self.topics_elsewhere.popped();
            // The search for abandoned strays goes through all offsets of the groups that pull.
            let seeks_strays = Instant::now() >= next_stray_search && self.replica.has_seen_other_brokers();
            if seeks_strays {
                next_stray_search = Instant::now() + STRAY_SEARCH_INTERVAL;
            }
            for group in popped_elsewhere.keys() {
                readers.entry(group.clone()).or_default();
            }
            let mut has_more = false;
            if self.replica.group().feature_level() >= POP_FEATURE_LEVEL {
                has_more = self.adopt(&step, leadership, &mut orphans).await;
                for (group, reads) in &readers {
                    let fail = |error: Error| step.fail(format!("the consumer group {group}: {error}"));
                    self.reopen(group).await.unwrap_or_else(fail);
                    let pops = reads.popped_topics().next().is_some() || popped_elsewhere.contains_key(group);
                    let may_pop_all = pops && began.elapsed() >= FIRST_PULL_WAIT;
                    for (queue, to) in self.misplaced(group, reads, may_pop_all) {
                        has_more |= self.move_next(leadership, queue, to).await.map_err(fail) == Ok(true);
                        step.advance();
                    }
                    if seeks_strays && reads.has(Protocol::Pull, &retry_topic(group)) {
                        for queue in self.abandoned_strays(group) {
                            let to = Destination::Pulled { except: None };
                            if self.move_next(leadership, queue, to).await.map_err(fail) == Ok(true) {
                                next_stray_search = Instant::now();
                                has_more = true;
                            }
                            step.advance();
                        }
                    }
                    tokio::task::consume_budget().await;
                }
            }
            if let Err(error) = self.remove_obsolete_cutoffs(leadership).await {
                step.fail(error);
            }
            drop(step);
            if !has_more {
                sleep(ROUTING_INTERVAL).await;
            }
        }
    }

    /// Creates a group's deleted retry topic again, if a retry has become due since the deletion.
    async fn reopen(&self, group: &str) -> Result<(), Error> {
        let state = self.replica.state();
        let name = retry_topic(group);
        let is_lost = !state.topics.has(&name) && self.replica.store().queue(&name, 0).is_some();
        if is_lost && state.groups.has(group) { self.open(group, &name, 0).await } else { Ok(()) }
    }

    /// Returns a group's queues with retries that its consumers would not get there. `may_pop_all` is true if the group pops on any
    /// broker group, and consumers that pull would have come by now.
    fn misplaced(&self, group: &str, reads: &GroupReads, may_pop_all: bool) -> Vec<(PopQueue, Destination)> {
        let pulled = retry_topic(group);
        let pulls_retries = reads.has(Protocol::Pull, &pulled);
        let mut moves = Vec::new();
        let mut add = |name: &str, to: Destination| {
            let queues = self.queues_of(group, name).into_iter();
            let with_retries = queues.filter(|queue| self.needs_reader(queue));
            moves.extend(with_retries.map(|queue| (queue, to.clone())));
        };
        for topic in reads.topics() {
            let pair = GroupTopic { group, topic };
            // The Java client pulls a pair's queue by itself after a change of the request mode.
            for name in pair.queues(self.replica.state()).filter(|name| !reads.has(Protocol::Pull, name)) {
                if pulls_retries && !reads.has(Protocol::Pop, topic) {
                    add(&name, Destination::Pulled { except: None });
                } else if name != self.queue_for(pair) {
                    add(&name, Destination::Popped);
                }
            }
        }
        if may_pop_all && !pulls_retries {
            add(&pulled, Destination::Popped);
        }
        moves
    }

    /// Returns the queues of a group's retries that were about to go to another broker group when the pops there ended.
    fn abandoned_strays(&self, group: &str) -> Vec<PopQueue> {
        let is_abandoned = |pair: GroupTopic<'_>| {
            self.lacks(pair.topic)
                && self.may_be_elsewhere(group, pair.topic)
                && !self.topics_elsewhere.popped_by(group).contains(pair.topic)
        };
        let commits = self.replica.state().offsets.of_group(group).into_iter();
        commits
            .filter(|commit| GroupTopic::of_queue(group, &commit.topic).is_some_and(is_abandoned))
            .map(|commit| PopQueue::new(group, &commit.topic, commit.queue_id))
            .filter(|queue| !self.unread(queue).is_empty())
            .collect()
    }

    /// Returns true if a queue has unread retries, or orderly leases, which do not leave it by themselves.
    fn needs_reader(&self, queue: &PopQueue) -> bool {
        let leases = self.replica.state().pops.get(&queue.group, &queue.topic, queue.queue_id);
        !self.unread(queue).is_empty() || leases.is_some_and(|leases| leases.is_orderly)
    }

    /// Moves the next retries of a queue with one entry. Returns true if more are left.
    async fn move_next(
        self: &Arc<Self>,
        leadership: &mut Leadership,
        queue: PopQueue,
        to: Destination,
    ) -> Result<bool, Error> {
        self.load_unread(&queue).await?;
        let mut copy_lock = leadership.lock_copies().await;
        let unread = self.unread(&queue);
        if !self.needs_reader(&queue) {
            return Ok(false);
        }
        self.start(&copy_lock, &queue, unread.start).await?;
        let copies = self.copy(&queue, unread.clone(), to).await?;
        let has_more = copies.end < unread.end;
        Ok(self.pass(&mut copy_lock, queue, unread.start, copies).await? && has_more)
    }

    /// Stores `copies` in one entry with the cursor that passes their originals. Returns false if `first`, the offset of the first of these,
    /// is not the next unread one any more.
    pub(super) async fn pass(
        &self,
        copy_lock: &mut CopyLock<'_>,
        queue: PopQueue,
        first: u64,
        copies: Copies,
    ) -> Result<bool, Error> {
        let lease_lock = copy_lock.lock_leases().await;
        let cursor = self.replica.state().pops.cursor(&queue);
        let Some(from) = cursor.filter(|_| self.unread(&queue).start == first) else { return Ok(false) };
        let deferrals = Deferrals { owed: copies.deferred, ..Deferrals::default() };
        let marks = Change::from_commands::<Deferred>(deferrals.into_commands(queue.clone()))?;
        // No consumer takes the leased messages from here again, so they have to become retries.
        let change = Change::append::<Pops>(marks, &PopCommand::pass(queue, from..copies.end, false))?;
        lease_lock
            .write(Entry::Messages(MessageEntry { change: Some(change), ..copies.entry }))
            .await
            .stored()?;
        Ok(true)
    }
}
