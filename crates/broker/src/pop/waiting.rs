//! The receives that have no answer yet. They wait in *lines*, one for each queue that they ask for, and the oldest is served first.

use std::collections::{BTreeMap, VecDeque};

use tokio::sync::oneshot;
use tokio::time::Instant;

use super::request::{Popped, Receive};
use crate::error::Error;
use crate::retry_queues::{popped_topic, popping_owners};
use crate::state::State;

/// A topic and a group, in this order so that the groups of a topic are neighbours.
pub(super) type Subscription = (String, String);

/// This many subscriptions with new receives may go before a costly one. They cannot fill a round, so the
/// costly one is still served.
pub(super) const OVERTAKING_MAX: usize = 16;

pub(super) struct Waiter {
    pub(super) receive: Receive,
    pub(super) deadline: Instant,
    /// The deadline while messages have to be loaded from the disk first.
    pub(super) loading_deadline: Instant,
    pub(super) reply: oneshot::Sender<Result<Option<Popped>, Error>>,
}

impl Waiter {
    pub(super) fn subscription(&self) -> Subscription {
        (self.receive.topic.clone(), self.receive.group.clone())
    }

    pub(super) fn is_abandoned(&self) -> bool {
        self.reply.is_closed() || (self.receive.is_abandoned)()
    }

    pub(super) fn answer(self, result: Result<Option<Popped>, Error>) {
        // If the client has gone, its leases end by their time.
        let _ = self.reply.send(result);
    }
}

/// The receives of one subscription.
#[derive(Default)]
pub(super) struct Receivers {
    /// The receives that have not looked for messages yet.
    pub(super) new: VecDeque<Waiter>,
    /// The others, by their queue and by whether they are probes.
    pub(super) lines: BTreeMap<(Option<u32>, bool), VecDeque<Waiter>>,
    /// True if the receives have to look again with the next sweep, even without a new message.
    pub(super) looks_again: bool,
    /// True while a thread loads messages.
    pub(super) is_loading: bool,
    /// The queue whose next messages were just loaded: of the retry topic if the flag is set.
    pub(super) loaded: Option<(bool, u32)>,
    /// True if the last plan took a good part of a round, as it does with a costly filter.
    pub(super) is_costly: bool,
    is_due: bool,
}

#[derive(Default)]
pub(super) struct Waiting {
    subscriptions: BTreeMap<Subscription, Receivers>,
    /// The subscriptions that may have messages for their receives, in the order in which they are served.
    due: VecDeque<Subscription>,
}

impl Waiting {
    pub(super) fn is_empty(&self) -> bool {
        self.subscriptions.is_empty()
    }

    pub(super) fn due_count(&self) -> usize {
        self.due.len()
    }

    pub(super) fn add(&mut self, waiter: Waiter) {
        let subscription = waiter.subscription();
        let receivers = self.subscriptions.entry(subscription.clone()).or_default();
        receivers.new.push_back(waiter);
        let reach = if receivers.is_costly { 0 } else { OVERTAKING_MAX };
        let was_due = std::mem::replace(&mut receivers.is_due, true);
        let is_costly = |other| self.subscriptions.get(other).is_some_and(|other| other.is_costly);
        match self.due.iter().take(reach).position(is_costly) {
            Some(at) => {
                self.due.retain(|other| !was_due || *other != subscription);
                self.due.insert(at.min(self.due.len()), subscription);
            }
            None => self.due.extend((!was_due).then_some(subscription)),
        }
    }

    pub(super) fn count(&self, subscription: &Subscription, queue_id: Option<u32>) -> usize {
        let Some(Receivers { new, lines, .. }) = self.subscriptions.get(subscription) else { return 0 };
        lines.values().flatten().chain(new).filter(|waiter| waiter.receive.queue_id == queue_id).count()
    }

    /// Answers the matching receives of a subscription without messages.
    pub(super) fn end_if(&mut self, subscription: &Subscription, matches: impl Fn(&Receive) -> bool) {
        let Some(Receivers { new, lines, .. }) = self.subscriptions.get_mut(subscription) else { return };
        lines.values_mut().chain([new]).for_each(|line| end_waiters(line, |waiter| matches(&waiter.receive)));
    }

    pub(super) fn get_mut(&mut self, subscription: &Subscription) -> Option<&mut Receivers> {
        self.subscriptions.get_mut(subscription)
    }

    pub(super) fn mark_due(&mut self, subscription: &Subscription) {
        if let Some(receivers) = self.subscriptions.get_mut(subscription)
            && !std::mem::replace(&mut receivers.is_due, true)
        {
            self.due.push_back(subscription.clone());
        }
    }

    /// Marks the subscriptions that read `topic`, which may be a retry topic.
    pub(super) fn mark_topic_due(&mut self, state: &State, topic: &str) {
        for group in popping_owners(state, topic) {
            self.mark_due(&(popped_topic(&group, topic).to_owned(), group));
        }
        let of_topic = self
            .subscriptions
            .range_mut((topic.to_owned(), String::new())..)
            .take_while(|((name, _), _)| name == topic);
        for (subscription, receivers) in of_topic {
            if !std::mem::replace(&mut receivers.is_due, true) {
                self.due.push_back(subscription.clone());
            }
        }
    }

    pub(super) fn take_due(&mut self) -> Option<(Subscription, &mut Receivers)> {
        let subscription = self.due.pop_front()?;
        let receivers = self.subscriptions.get_mut(&subscription)?;
        receivers.is_due = false;
        Some((subscription, receivers))
    }

    /// Answers the receives whose time is over, and marks the subscriptions that have to look again.
    pub(super) fn sweep(&mut self, now: Instant) {
        self.subscriptions.retain(|subscription, receivers| {
            let is_over = |waiter: &Waiter| waiter.deadline <= now || waiter.is_abandoned();
            receivers.lines.values_mut().for_each(|line| end_waiters(line, is_over));
            receivers.lines.retain(|_, line| !line.is_empty());
            if std::mem::take(&mut receivers.looks_again) && !std::mem::replace(&mut receivers.is_due, true) {
                self.due.push_back(subscription.clone());
            }
            receivers.is_due || receivers.is_loading || !receivers.lines.is_empty()
        });
    }
}

fn end_waiters(line: &mut VecDeque<Waiter>, is_over: impl Fn(&Waiter) -> bool) {
    if line.iter().any(&is_over) {
        let (over, kept): (VecDeque<_>, _) = std::mem::take(line).into_iter().partition(is_over);
        over.into_iter().for_each(|waiter| waiter.answer(Ok(None)));
        *line = kept;
    }
}
