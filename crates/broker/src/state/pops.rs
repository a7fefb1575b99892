//! The table of messages in flight, for pop consumption.
//!
//! A queue is in the table only while it has leases. Otherwise its cursor is the group's committed offset, which every command
//! sets to the first unacknowledged message. So a group can change between pop and pull at any time.
//!
//! A command states what it expects, and has no effect if a reset or a deletion has come first. Its outcome says which happened.

use std::ops::Range;
use std::sync::Arc;

use parking_lot::RwLock;
use raftmq_raft::{FeatureLevel, Table};
use raftmq_store::StoreError;
use raftmq_world::Mutation;
use serde::{Deserialize, Serialize};

use super::by_queue::QueueMap;
use super::carried::Carried;
use super::child_offsets::{CHILDREN_FEATURE_LEVEL, is_child};
use super::group_queue::PopQueue;
use super::leases::{Lease, LeaseTerms, POP_FEATURE_LEVEL, QueueLeases, Receipt};
use super::offset_commit::OffsetCommit;
use super::offsets::Offsets;
use super::skips::{Jump, ReadingStep, RecordedStep, SkipCause, Span};

/// The feature level of spare names for retry queues, of retry cutoffs, and of commits that end leases.
pub(crate) const RETRIES_FEATURE_LEVEL: FeatureLevel = 7;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PopCommand {
    /// Gives a group its first offset in these queues, unless it has one.
    Start {
        group: String,
        topic: String,
        offsets: Vec<(u32, u64)>,
    },
    /// Moves the cursor from `from` to `to`, and leases `offsets`. The filter has rejected the other messages in between.
    Deliver {
        queue: PopQueue,
        from: u64,
        to: u64,
        offsets: Vec<u64>,
        terms: LeaseTerms,
        is_orderly: bool,
    },
    /// Gives messages in flight new terms. The deliveries in `terms` are added to the earlier ones.
    Redeliver {
        queue: PopQueue,
        offsets: Vec<u64>,
        terms: LeaseTerms,
    },
    Acknowledge {
        queue: PopQueue,
        receipts: Vec<Receipt>,
    },
    /// Gives a message a new invisible time, which no longer depends on its owner.
    Postpone {
        queue: PopQueue,
        receipt: Receipt,
        since_ms: i64,
        invisible_ms: u32,
        is_attempt: bool,
    },
    /// Ends the leases of a client that has left its group.
    Release {
        group: String,
        owner: u32,
        now_ms: i64,
    },
    /// Removes a message whose copy is in the same log entry, in the retry topic or as a dead letter.
    Expire {
        queue: PopQueue,
        offset: u64,
    },
    /// Stores the offsets of consumers that pull, and ends the leases of the messages that they have passed.
    Commit(Vec<OffsetCommit>),
    /// Sets a group's offsets in lite topics, and ends its leases there.
    Seek {
        group: String,
        topic: String,
        offsets: Vec<(u32, u64)>,
    },
}

impl PopCommand {
    /// Returns the command that moves a cursor over `offsets` without leasing them.
    pub(crate) fn pass(queue: PopQueue, offsets: Range<u64>, is_orderly: bool) -> Self {
        let Range { start: from, end: to } = offsets;
        Self::Deliver { queue, from, to, offsets: Vec::new(), terms: LeaseTerms::default(), is_orderly }
    }
}

#[derive(Debug)]
pub struct Pops {
    offsets: Arc<Offsets>,
    carried: Arc<Carried>,
    content: RwLock<Content>,
}

#[derive(Debug, Default)]
struct Content {
    queues: QueueMap<Arc<QueueLeases>>,
    /// The number of messages in flight.
    count: usize,
}

/// A queue in a checkpoint.
#[derive(Debug, Serialize, Deserialize)]
pub struct PopQueueImage {
    queue: PopQueue,
    next: u64,
    is_orderly: bool,
    leases: Vec<Lease>,
}

impl Pops {
    pub(super) fn new(offsets: Arc<Offsets>, carried: Arc<Carried>) -> Self {
        Self { offsets, carried, content: RwLock::default() }
    }

    /// Returns the number of messages in flight of all groups.
    pub fn count(&self) -> usize {
        self.content.read().count
    }

    /// Returns a group's leases in a queue, if it has any.
    pub fn get(&self, group: &str, topic: &str, queue_id: u32) -> Option<Arc<QueueLeases>> {
        let leases = self.content.read().queues.get(group, topic, queue_id).cloned()?;
        (!self.is_void(group, topic, queue_id)).then_some(leases)
    }

    /// Returns true if the group's offset in a queue was reset or deleted, so that its leases there no longer count.
    pub(crate) fn is_void(&self, group: &str, topic: &str, queue_id: u32) -> bool {
        self.offsets.get(group, topic, queue_id).is_none()
            || self.offsets.pending_reset(group, topic, queue_id).is_some()
    }

    pub(crate) fn void_queues(&self, group: &str) -> Vec<PopQueue> {
        let queues = self.queues();
        let all = queues.values_of_group(group).into_iter();
        all.filter(|(topic, queue_id, _)| self.is_void(group, topic, *queue_id))
            .map(|(topic, queue_id, _)| PopQueue { group: group.into(), topic: topic.into(), queue_id })
            .collect()
    }

    /// Returns the first offset that a group has neither consumed nor popped, if it has begun the queue.
    pub(crate) fn cursor(&self, queue: &PopQueue) -> Option<u64> {
        self.cursor_in(&queue.group, &queue.topic, queue.queue_id)
    }

    pub(crate) fn cursor_in(&self, group: &str, topic: &str, queue_id: u32) -> Option<u64> {
        let leases = self.get(group, topic, queue_id);
        leases.map(|leases| leases.next).or_else(|| self.offsets.get(group, topic, queue_id))
    }

    /// Returns the terms of a message if it is in flight from the delivery that `receipt` names.
    pub fn terms_of(&self, queue: &PopQueue, receipt: Receipt) -> Option<LeaseTerms> {
        let leases = self.get(&queue.group, &queue.topic, queue.queue_id)?;
        leases.terms_of(receipt)
    }

    /// Returns the topics and queues in which a group has leases, sorted by both.
    pub fn of_group(&self, group: &str) -> Vec<(String, u32, Arc<QueueLeases>)> {
        let queues = self.content.read().queues.clone();
        let valid = queues
            .values_of_group(group)
            .into_iter()
            .filter(|(topic, queue_id, _)| !self.is_void(group, topic, *queue_id));
        valid.map(|(topic, queue_id, leases)| (topic.to_owned(), queue_id, leases.clone())).collect()
    }

    /// Returns the number of a topic's queues in which a group has leases.
    pub(crate) fn queue_count(&self, group: &str, topic: &str) -> usize {
        self.content.read().queues.of_topic(group, topic).map_or(0, |queues| queues.len())
    }

    /// Returns a copy of all queues, including void ones.
    pub(crate) fn queues(&self) -> QueueMap<Arc<QueueLeases>> {
        self.content.read().queues.clone()
    }

    pub(super) fn forget_topic(&self, topic: &str) {
        self.carried.forget_topic(topic);
        let mut content = self.content.write();
        content.queues.remove_topic(topic);
        content.count = content.queues.all().map(|(.., leases)| leases.count()).sum();
    }

    /// Forgets the progress in children up to these ends. A group without an offset begins a child at its
    /// first message, so this is right even if the child has got another one meanwhile.
    pub(super) fn forget_children(&self, parent: &str, ends: &[(u32, u64)]) {
        for group in self.offsets.children.groups_with(parent) {
            for &(queue_id, end) in ends {
                if self.offsets.get(&group, parent, queue_id).is_some_and(|offset| offset <= end) {
                    self.offsets.children.remove(&group, parent, queue_id);
                    self.forget_queue(&group, parent, queue_id);
                }
            }
        }
    }

    pub(super) fn forget_lite_leases(&self, group: &str, parent: &str) {
        let queues = self.content.read().queues.of_topic(group, parent).cloned().unwrap_or_default();
        for queue_id in queues.into_keys().filter(|queue_id| is_child(*queue_id)) {
            self.forget_queue(group, parent, queue_id);
        }
    }

    fn forget_queue(&self, group: &str, topic: &str, queue_id: u32) {
        let Content { queues, count } = &mut *self.content.write();
        queues.remove_value_if(group, topic, queue_id, |leases| {
            *count -= leases.count();
            true
        });
    }

    /// Lets `change` modify a queue, and commits the offset of its first unacknowledged message. Returns false for a void queue.
    fn change_queue(
        &self,
        PopQueue { group, topic, queue_id }: &PopQueue,
        change: impl FnOnce(&mut QueueLeases) -> bool,
    ) -> bool {
        let committed =
            self.offsets.get(group, topic, *queue_id).filter(|_| !self.is_void(group, topic, *queue_id));
        let Some(committed) = committed else {
            self.forget_queue(group, topic, *queue_id);
            return false;
        };
        let Content { queues, count } = &mut *self.content.write();
        let mut new = QueueLeases::new(committed, false, []);
        let leases = queues.get_mut(group, topic, *queue_id).map_or(&mut new, Arc::make_mut);
        *count -= leases.count();
        let has_effect = change(leases);
        *count += leases.count();
        let first = leases.first();
        let unacknowledged = first.filter(|_| !Mutation::CommitUnacknowledged.is_on()).unwrap_or(leases.next);
        if unacknowledged != committed {
            self.offsets.set(group, topic, *queue_id, unacknowledged);
        }
        if first.is_none() {
            queues.remove_value_if(group, topic, *queue_id, |_| true);
        } else if new.count() > 0 {
            queues.insert(group, topic, *queue_id, Arc::new(new));
        }
        has_effect
    }

    fn start(&self, group: &str, topic: &str, offsets: Vec<(u32, u64)>) {
        for (queue_id, offset) in offsets {
            if self.offsets.get(group, topic, queue_id).is_none() {
                self.forget_queue(group, topic, queue_id);
                self.offsets.set(group, topic, queue_id, offset);
            }
        }
    }

    fn commit(&self, commits: Vec<OffsetCommit>) {
        let (leased, others): (Vec<_>, _) = commits
            .into_iter()
            .partition(|commit| self.get(&commit.group, &commit.topic, commit.queue_id).is_some());
        self.offsets.commit(&others);
        for OffsetCommit { group, topic, queue_id, offset } in leased {
            let is_carried = self.carried.test_for(&topic, queue_id);
            self.change_queue(&PopQueue { group, topic, queue_id }, |leases| {
                let passed: Vec<_> =
                    leases.messages_from(0).take_while(|(leased, _)| *leased < offset).collect();
                for (passed, terms) in passed {
                    leases.remove(passed);
                    // No pull gets a carried message, so it has to become a retry now.
                    if !leases.is_orderly && is_carried(passed) {
                        leases.insert(passed, LeaseTerms { invisible_ms: 0, ..terms });
                    }
                }
                leases.next = leases.next.max(offset);
                true
            });
        }
    }

    fn release(&self, group: &str, owner: u32, now_ms: i64) {
        let ended = |terms: &LeaseTerms| {
            let ended = LeaseTerms { since_ms: now_ms, invisible_ms: 0, ends_with_owner: false, ..*terms };
            (terms.ends_with_owner && terms.owner == Some(owner)).then_some(ended)
        };
        let mut content = self.content.write();
        content
            .queues
            .values_of_group_mut(group)
            .for_each(|leases| Arc::make_mut(leases).change_terms(ended));
    }
}

/// Removes a message if it is in flight from the delivery that `receipt` names.
fn take(leases: &mut QueueLeases, receipt: Receipt) -> Option<LeaseTerms> {
    leases.terms_of(receipt)?;
    leases.remove(receipt.offset)
}

fn redeliver(leases: &mut QueueLeases, offsets: &[u64], terms: LeaseTerms) -> bool {
    let are_in_flight = offsets.iter().all(|offset| leases.get(*offset).is_some());
    for offset in offsets.iter().filter(|_| are_in_flight) {
        let earlier = leases.remove(*offset).map_or(0, |earlier| earlier.deliveries);
        leases.insert(*offset, LeaseTerms { deliveries: earlier.saturating_add(terms.deliveries), ..terms });
    }
    are_in_flight
}

fn expire(leases: &mut QueueLeases, offset: u64) -> bool {
    let was_in_flight = leases.remove(offset).is_some();
    if was_in_flight && leases.is_orderly {
        // The later messages of the batch have only waited for this one, so they get all their attempts.
        leases.change_terms(|terms| Some(LeaseTerms { deliveries: 0, ..*terms }));
    }
    was_in_flight
}

impl Table for Pops {
    const ID: u8 = 13;
    const NAME: &'static str = "pops";
    const IMAGE_VERSION: u8 = 1;
    type Command = PopCommand;
    /// True if the command had its whole effect.
    type Outcome = bool;
    type Image = Vec<PopQueueImage>;

    fn level(command: &PopCommand) -> FeatureLevel {
        match command {
            PopCommand::Start { offsets, .. } if offsets.iter().any(|start| is_child(start.0)) => {
                CHILDREN_FEATURE_LEVEL
            }
            PopCommand::Seek { .. } => CHILDREN_FEATURE_LEVEL,
            PopCommand::Commit(_) => RETRIES_FEATURE_LEVEL,
            _ => POP_FEATURE_LEVEL,
        }
    }

    /// *Invariant 12* of ARCHITECTURE.md.
    fn is_with_messages(command: &PopCommand) -> bool {
        matches!(command, PopCommand::Expire { .. })
    }

    fn apply_at(&self, command: PopCommand, physical_offset: u64) -> Result<bool, StoreError> {
        if let PopCommand::Start { group, topic, offsets } = &command {
            let is_late = |(id, offset): &&(u32, u64)| {
                *offset > 0 && !is_child(*id) && self.offsets.get(group, topic, *id).is_none()
            };
            let jump = Jump::Skip(SkipCause::LateStart);
            let spans = offsets.iter().filter(is_late).map(|&(queue_id, offset)| Span {
                queue_id,
                offsets: 0..offset,
                jump,
            });
            let step = ReadingStep::Jumps(spans.collect());
            self.offsets.skips.add(group, topic, RecordedStep { physical_offset, time_ms: None, step });
        }
        self.apply(command)
    }

    fn apply(&self, command: PopCommand) -> Result<bool, StoreError> {
        Ok(match command {
            PopCommand::Start { group, topic, offsets } => {
                self.start(&group, &topic, offsets);
                true
            }
            PopCommand::Deliver { queue, from, to, offsets, terms, is_orderly } => {
                if self.offsets.end_reset(&queue.group, &queue.topic, queue.queue_id) {
                    self.forget_queue(&queue.group, &queue.topic, queue.queue_id);
                }
                self.change_queue(&queue, |leases| {
                    let continues = leases.next == from;
                    if continues {
                        (leases.next, leases.is_orderly) = (to, is_orderly);
                        offsets.into_iter().for_each(|offset| leases.insert(offset, terms));
                    }
                    continues
                })
            }
            PopCommand::Redeliver { queue, offsets, terms } => {
                self.change_queue(&queue, |leases| redeliver(leases, &offsets, terms))
            }
            PopCommand::Acknowledge { queue, receipts } => self.change_queue(&queue, |leases| {
                receipts.iter().filter_map(|receipt| take(leases, *receipt)).count() == receipts.len()
            }),
            PopCommand::Postpone { queue, receipt, since_ms, invisible_ms, is_attempt } => {
                self.change_queue(&queue, |leases| {
                    let Some(terms) = take(leases, receipt) else { return false };
                    let deliveries = terms.deliveries.saturating_sub((!is_attempt).into());
                    leases.insert(
                        receipt.offset,
                        LeaseTerms { since_ms, invisible_ms, deliveries, ends_with_owner: false, ..terms },
                    );
                    true
                })
            }
            PopCommand::Release { group, owner, now_ms } => {
                self.release(&group, owner, now_ms);
                true
            }
            PopCommand::Expire { queue, offset } => {
                self.change_queue(&queue, |leases| expire(leases, offset))
            }
            PopCommand::Commit(commits) => {
                self.commit(commits);
                true
            }
            PopCommand::Seek { group, topic, offsets } => {
                for (queue_id, offset) in offsets {
                    self.forget_queue(&group, &topic, queue_id);
                    self.offsets.set(&group, &topic, queue_id, offset);
                }
                true
            }
        })
    }

    fn has_image(&self) -> bool {
        self.count() > 0
    }

    fn capture_image(&self) -> impl FnOnce() -> Vec<PopQueueImage> + Send + Sync + 'static {
        let queues = self.queues();
        move || {
            let image =
                |(group, topic, queue_id, leases): (&str, &str, u32, &Arc<QueueLeases>)| PopQueueImage {
                    queue: PopQueue { group: group.to_owned(), topic: topic.to_owned(), queue_id },
                    next: leases.next,
                    is_orderly: leases.is_orderly,
                    leases: leases.leases().copied().collect(),
                };
            queues.all().map(image).collect()
        }
    }

    fn restore(&self, image: Vec<PopQueueImage>) -> Result<(), StoreError> {
        let mut content = Content::default();
        for PopQueueImage { queue, next, is_orderly, leases } in image {
            let leases = QueueLeases::new(next, is_orderly, leases);
            content.count += leases.count();
            content.queues.insert(&queue.group, &queue.topic, queue.queue_id, Arc::new(leases));
        }
        *self.content.write() = content;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::{OffsetCommand, Removal, State, Topic, TopicCommand};

    fn queue() -> PopQueue {
        PopQueue { group: "g".into(), topic: "t".into(), queue_id: 0 }
    }

    fn deliver(from: u64, to: u64) -> PopCommand {
        let terms = LeaseTerms { popped_ms: 7, deliveries: 1, ..LeaseTerms::default() };
        PopCommand::Deliver {
            queue: queue(),
            from,
            to,
            offsets: (from..to).collect(),
            terms,
            is_orderly: false,
        }
    }

    fn acknowledge(offset: u64, popped_ms: i64) -> PopCommand {
        PopCommand::Acknowledge { queue: queue(), receipts: vec![Receipt { offset, popped_ms }] }
    }

    /// Returns tables in which the offsets 10 to 12 are in flight.
    fn state() -> State {
        let state = State::default();
        state.topics.apply(TopicCommand::Put(Topic::new("t", 1, 6))).unwrap();
        state
            .pops
            .apply(PopCommand::Start { group: "g".into(), topic: "t".into(), offsets: vec![(0, 10)] })
            .unwrap();
        assert!(state.pops.apply(deliver(10, 13)).unwrap());
        state
    }

    #[test]
    fn committed_offset_is_that_of_the_first_unacknowledged_message() {
        let State { pops, offsets, .. } = state();
        let steps =
            [(11, 7, true, 10), (10, 8, false, 10), (10, 7, true, 12), (10, 7, false, 12), (12, 7, true, 13)];
        for (offset, popped_ms, has_effect, committed) in steps {
            assert_eq!(pops.apply(acknowledge(offset, popped_ms)).unwrap(), has_effect);
            assert_eq!(offsets.get("g", "t", 0), Some(committed));
        }
        assert_eq!((pops.count(), pops.queues().len()), (0, 0));
        assert!(!pops.apply(deliver(10, 13)).unwrap() && pops.apply(deliver(13, 14)).unwrap());
    }

    #[test]
    fn reset_ends_the_leases_and_the_deliveries_that_were_planned_before() {
        let State { pops, offsets, .. } = state();
        let reset = OffsetCommit { group: "g".into(), topic: "t".into(), queue_id: 0, offset: 2 };
        offsets.apply(OffsetCommand::Reset(vec![reset])).unwrap();
        assert_eq!(pops.get("g", "t", 0), None);
        assert!(!pops.apply(deliver(13, 14)).unwrap() && !pops.apply(acknowledge(10, 7)).unwrap());
        assert!(pops.apply(deliver(2, 3)).unwrap());
        assert_eq!(
            (pops.count(), offsets.get("g", "t", 0), offsets.pending_reset("g", "t", 0)),
            (1, Some(2), None)
        );
    }

    #[test]
    fn snapshot_without_leases_ends_the_earlier_ones() {
        let (behind, ahead) = (state(), state());
        (10..13).for_each(|offset| assert!(ahead.pops.apply(acknowledge(offset, 7)).unwrap()));
        behind.tables().restore(&ahead.tables().capture_images()().unwrap()).unwrap();
        assert_eq!(behind.pops.count(), 0);
        assert!(behind.pops.apply(deliver(13, 14)).unwrap());
    }

    #[test]
    fn deleted_offsets_do_not_come_back() {
        let deletions: [fn(&State); 2] = [
            |state| state.offsets.apply(OffsetCommand::ForgetGroup("g".into())).unwrap(),
            |state| state.removals.apply(Removal::Topic("t".into())).unwrap(),
        ];
        for delete in deletions {
            let state = state();
            delete(&state);
            assert!(
                !state.pops.apply(acknowledge(10, 7)).unwrap() && !state.pops.apply(deliver(13, 14)).unwrap()
            );
            assert_eq!((state.pops.count(), state.offsets.count()), (0, 0));
        }
    }
}
