//! The messages of each lite topic, and what each group is owed in it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::RangeInclusive;

use anyhow::{Result, bail, ensure};

use super::step::*;
use crate::owed::violation::Rule;

pub(super) const RETRIES_MAX: i32 = 1;
/// All other steps together take less time, so a lease ends only in a sleep, and a child in its second one.
pub(super) const LEASE_MINUTES: u64 = 50;
pub(super) const IDLE_MINUTES: i64 = 110;

#[derive(Debug)]
pub(super) struct Delivery {
    pub(super) client: Client,
    pub(super) message: usize,
    pub(super) child: usize,
    pub(super) offset: usize,
    pub(super) attempt: i32,
    pub(super) handle: String,
}

pub(super) struct Stored {
    pub(super) message: usize,
    pub(super) sent_ms: i64,
    /// The end of the log after the send.
    pub(super) log_end: u64,
}

#[derive(Debug, Default)]
pub(super) struct Progress {
    /// The first offset that is neither consumed, dead nor lost.
    next: usize,
    /// The attempt in which that message has last failed, or 0.
    failed_attempt: i32,
    /// No message from this offset on was delivered.
    delivered_end: usize,
    pub(super) held: VecDeque<Delivery>,
}

impl Progress {
    /// Takes the first message that is held, which is then done.
    pub(super) fn complete(&mut self) -> Option<Delivery> {
        self.held.pop_front().inspect(|done| self.pass(done.offset + 1))
    }

    /// Takes all messages that are held. The first one has then used up an attempt.
    pub(super) fn fail(&mut self) -> VecDeque<Delivery> {
        self.failed_attempt = self.held.front().map_or(self.failed_attempt, |first| first.attempt);
        std::mem::take(&mut self.held)
    }

    fn pass(&mut self, end: usize) {
        if end > self.next {
            self.next = end;
            self.failed_attempt = 0;
        }
    }

    fn is_exhausted(&self) -> bool {
        self.failed_attempt > RETRIES_MAX
    }

    fn next_attempts(&self) -> RangeInclusive<i32> {
        match self.failed_attempt {
            _ if !self.held.is_empty() || self.next >= self.delivered_end => 1..=1,
            // The message has waited behind one that is gone, and the last batch may have left it out.
            0 => 1..=2,
            failed => failed + 1..=failed + 1,
        }
    }
}

/// A child without messages does not exist.
#[derive(Default)]
pub(super) struct Child {
    /// The index of a message is its offset.
    pub(super) messages: Vec<Stored>,
    first: usize,
    pub(super) groups: [Progress; GROUP_NAMES.len()],
}

impl Child {
    pub(super) fn rewind(&mut self, group: usize) {
        self.groups[group] = Progress { next: self.first, ..Progress::default() };
    }
}

/// A group need not be told of messages in a child that it neither subscribes to nor has begun.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Loss {
    pub(super) owed: u64,
    pub(super) unconsumed: u64,
}

#[derive(Default)]
pub(super) struct LiteModel {
    pub(super) children: [Child; CHILDREN],
    pub(super) subscriptions: BTreeSet<(Client, usize)>,
    pub(super) settings: BTreeMap<String, String>,
    /// The groups and messages of the dead letters that consumers have asked for, until they are listed.
    pub(super) given_up: BTreeSet<(usize, usize)>,
}

impl LiteModel {
    fn limit(&self, key: &str) -> usize {
        self.settings.get(key).and_then(|value| value.parse().ok()).unwrap_or(usize::MAX)
    }

    fn is_on(&self, key: &str) -> bool {
        self.settings.get(key).is_some_and(|value| value == "true")
    }

    pub(super) fn has_room_for(&self, child: usize) -> bool {
        let count = self.children.iter().filter(|own| !own.messages.is_empty()).count();
        !self.children[child].messages.is_empty() || count < self.limit(MAX_CHILDREN)
    }

    /// Returns false if a limit forbids the subscription.
    pub(super) fn subscribe(&mut self, client: Client, child: usize) -> bool {
        let all = self.subscriptions.len();
        let of_client = self.subscriptions.iter().filter(|own| own.0 == client).count();
        if self.subscriptions.contains(&(client, child)) {
            return true;
        } else if of_client >= self.limit(CLIENT_QUOTA) || all >= self.limit(MAX_SUBSCRIPTIONS) {
            return false;
        } else if client.group == EXCLUSIVE {
            self.subscriptions.retain(|own| (own.0.group, own.1) != (EXCLUSIVE, child));
        }
        if self.subscriptions.len() < all && self.is_on(RESET_ON_EVICTION) {
            self.children[child].rewind(client.group);
        }
        self.subscriptions.insert((client, child))
    }

    pub(super) fn unsubscribe(&mut self, client: Client, child: usize) {
        if self.subscriptions.remove(&(client, child)) && self.is_on(RESET_ON_UNSUBSCRIBE) {
            self.children[child].rewind(client.group);
        }
    }

    /// Returns the children from which a client can get a message.
    pub(super) fn ready_for(&self, client: Client) -> Vec<usize> {
        let is_ready = |index: &usize| {
            let child = &self.children[*index];
            let progress = &child.groups[client.group];
            let is_read = client.group == WILDCARD || self.subscriptions.contains(&(client, *index));
            is_read && progress.held.is_empty() && progress.next < child.messages.len()
        };
        (0..CHILDREN).filter(is_ready).collect()
    }

    pub(super) fn note_batch(&mut self, client: Client, batch: Vec<Delivery>) -> Result<()> {
        let ready = self.ready_for(client);
        if batch.is_empty() && !ready.is_empty() {
            bail!(Rule::Withheld.broken(format!("{client:?} gets nothing of the children {ready:?}")));
        }
        for delivery in batch {
            let Child { messages, groups, .. } = &mut self.children[delivery.child];
            let progress = &mut groups[client.group];
            let broken = |rule: Rule| rule.broken(format!("{delivery:?} comes at {progress:?}"));
            let offset = messages.iter().position(|own| own.message == delivery.message);
            ensure!(ready.contains(&delivery.child) && offset >= Some(progress.next), broken(Rule::NotOwed));
            ensure!(offset == Some(delivery.offset), broken(Rule::Stored));
            ensure!(delivery.offset == progress.next + progress.held.len(), broken(Rule::Order));
            ensure!(progress.next_attempts().contains(&delivery.attempt), broken(Rule::Retries));
            progress.delivered_end = progress.delivered_end.max(delivery.offset + 1);
            progress.held.push_back(delivery);
        }
        Ok(())
    }

    pub(super) fn note_dead_letter(&mut self, group: usize, message: usize) -> Result<()> {
        if self.given_up.remove(&(group, message)) {
            return Ok(());
        }
        for Child { messages, groups, .. } in &mut self.children {
            let progress = &mut groups[group];
            if progress.is_exhausted() && messages[progress.next].message == message {
                progress.pass(progress.next + 1);
                return Ok(());
            }
        }
        bail!(Rule::DeadLetters.broken(format!("message {message} must not be dead for lite group {group}")))
    }

    pub(super) fn awaits_dead_letters(&self) -> bool {
        let mut all = self.children.iter().flat_map(|child| &child.groups);
        !self.given_up.is_empty() || all.any(Progress::is_exhausted)
    }

    /// Removes idle children and the messages below a physical offset. Returns the loss of each group.
    pub(super) fn expire(&mut self, now_ms: i64, below: u64) -> [Loss; GROUP_NAMES.len()] {
        let mut losses = [Loss::default(); GROUP_NAMES.len()];
        for (index, child) in self.children.iter_mut().enumerate() {
            let is_idle = child.messages.iter().all(|own| now_ms - own.sent_ms > IDLE_MINUTES * 60_000);
            child.first = child.messages.partition_point(|own| is_idle || own.log_end <= below);
            for (group, progress) in child.groups.iter_mut().enumerate() {
                let lost = child.first.saturating_sub(progress.next) as u64;
                let subscribes = self.subscriptions.iter().any(|own| (own.0.group, own.1) == (group, index));
                if group == WILDCARD || subscribes || progress.delivered_end > 0 {
                    losses[group].owed += lost;
                }
                losses[group].unconsumed += lost;
                progress.pass(child.first);
            }
            if child.first == child.messages.len() {
                *child = Child::default();
            }
        }
        losses
    }
}
