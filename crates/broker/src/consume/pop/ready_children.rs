//! The lite topics that may have messages for a client, or for a group with a wildcard. Events add to them,
//! so a receive never looks at idle ones. Only a new list has to go through all of its children, once.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use raftmq_store::ChildQueues;
use raftmq_world::hash::HashMap;
use tokio::time::Instant;

use crate::state::{LiteNames, SubscriptionGroup};

/// A list is kept for this long after its last receive.
const UNUSED_TIME_MAX: Duration = Duration::from_secs(600);
/// The first pass over all children adds this many at a time, so that it shares the receives with new
/// messages.
const PASS_STEP: usize = 32;

/// A set of queue ids, in which neighbours share a word.
#[derive(Default)]
struct IdSet {
    words: HashMap<u32, u64>,
    len: usize,
}

impl IdSet {
    fn insert(&mut self, id: u32) -> bool {
        let word = self.words.entry(id / u64::BITS).or_default();
        let bit = 1u64 << (id % u64::BITS);
        let is_new = *word & bit == 0;
        *word |= bit;
        self.len += usize::from(is_new);
        is_new
    }

    fn remove(&mut self, id: u32) -> bool {
        let key = id / u64::BITS;
        let bit = 1u64 << (id % u64::BITS);
        let Some(word) = self.words.get_mut(&key).filter(|word| **word & bit != 0) else { return false };
        *word &= !bit;
        if *word == 0 {
            self.words.remove(&key);
        }
        self.len -= 1;
        true
    }
}

pub(super) struct ReadyChildren {
    /// The queue ids in the order of their turns. Those that are not in `ready` have had theirs.
    line: VecDeque<u32>,
    ready: IdSet,
    pub(super) is_wildcard: bool,
    /// The queue id at which a wildcard's first pass goes on.
    pass_from: Option<u32>,
    /// The subscriptions whose children have been added.
    pub(super) names: LiteNames,
    pub(super) used_at: Instant,
    /// The settings under which the list was filled.
    group: Option<Arc<SubscriptionGroup>>,
}

impl ReadyChildren {
    pub(super) fn new(is_wildcard: bool) -> Self {
        Self {
            line: VecDeque::new(),
            ready: IdSet::default(),
            is_wildcard,
            pass_from: is_wildcard.then_some(0),
            names: LiteNames::default(),
            used_at: Instant::now(),
            group: None,
        }
    }

    pub(super) fn is_in_use(&self, now: Instant) -> bool {
        // A client without subscriptions must not hold memory, as nothing limits the number of such clients.
        (self.is_wildcard || !self.names.is_empty()) && now < self.used_at + UNUSED_TIME_MAX
    }

    pub(super) fn add(&mut self, queue_id: u32) {
        if self.ready.insert(queue_id) {
            self.line.push_back(queue_id);
        }
    }

    /// Gives a child the next turn.
    pub(super) fn add_first(&mut self, queue_id: u32) {
        // The line must not grow while nobody takes from it.
        if self.ready.insert(queue_id) || self.line.len() < 2 * self.ready.len {
            self.line.push_front(queue_id);
        }
    }

    pub(super) fn take(&mut self) -> Option<u32> {
        std::iter::from_fn(|| self.line.pop_front()).find(|queue_id| self.ready.remove(*queue_id))
    }

    /// Goes through all children again if the group has changed, as it may have lost its offsets.
    pub(super) fn follow_group(&mut self, group: &Arc<SubscriptionGroup>) {
        if self.group.replace(group.clone()).is_some_and(|earlier| !Arc::ptr_eq(&earlier, group)) {
            self.pass_from = self.is_wildcard.then_some(0);
            self.names = LiteNames::default();
        }
    }

    /// Only a new list is filled from the names, as a later subscription wakes its children.
    pub(super) fn follow_names(&mut self, names: LiteNames, children: &ChildQueues, parent: &str) {
        if self.names.is_empty() {
            names
                .iter()
                .filter_map(|name| children.find(parent, name))
                .for_each(|child| self.add(child.queue_id));
        }
        self.names = names;
    }

    /// Adds the next children of the first pass. Returns false if that is over.
    pub(super) fn continue_pass(&mut self, children: &ChildQueues, parent: &str) -> bool {
        let Some(from) = self.pass_from.take() else { return false };
        for child in children.of_parent(parent, from).take(PASS_STEP) {
            self.add(child.queue_id);
            self.pass_from = Some(child.queue_id + 1);
        }
        true
    }
}
