//! The receives that have no answer yet. They wait in *lines*, one for each queue that they ask for, and the oldest is served first.

use std::collections::{BTreeMap, VecDeque};

use tokio::sync::oneshot;
use tokio::time::Instant;

use super::queue_order::Source;
use super::ready_children::ReadyChildren;
use super::request::{Popped, Receive};
use crate::error::Error;
use crate::queue::kind::QueueKind;
use crate::queue::retry_queues::{popped_topic, popping_owners};
use crate::replica::Replica;
use crate::state::{PopQueue, State, Subscriber};

/// The fields are in this order so that the groups of a topic are neighbours.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Subscription {
    pub(super) scope: Scope,
    pub(super) topic: String,
    pub(super) group: String,
}

/// The part of a topic that receives read.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Scope {
    Queues,
    AllChildren,
    /// The lite topics to which the client with this id subscribes.
    ChildrenOf(String),
}

impl Subscription {
    pub(super) fn new(scope: Scope, topic: &str, group: &str) -> Self {
        Self { scope, topic: topic.to_owned(), group: group.to_owned() }
    }

    pub(super) fn of_receive(state: &State, receive: &Receive) -> Self {
        let is_wildcard = || {
            state
                .groups
                .get(&receive.group)
                .is_some_and(|group| group.lite().is_some_and(|lite| lite.is_wildcard))
        };
        let scope = match receive.is_lite {
            false => Scope::Queues,
            true if is_wildcard() => Scope::AllChildren,
            true => Scope::ChildrenOf(receive.client_id.clone().unwrap_or_default()),
        };
        Self::new(scope, &receive.topic, &receive.group)
    }

    fn of_subscriber(Subscriber { group, parent, client_id }: &Subscriber) -> Self {
        Self::new(Scope::ChildrenOf(client_id.clone()), parent, group)
    }
}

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
    pub(super) loaded: Option<Source>,
    /// True if the last plan took a good part of a round, as it does with a costly filter.
    pub(super) is_costly: bool,
    /// Set for lite topics.
    pub(super) children: Option<ReadyChildren>,
    is_due: bool,
    turn: Turn,
}

/// Says whether a subscription may be planned. The applied tables lack the cursors that an open round has moved.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Turn {
    #[default]
    Free,
    InRound,
    /// The subscription has to be planned again when its round has ended.
    DueAfterRound,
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

    pub(super) fn add(&mut self, state: &State, waiter: Waiter) {
        let subscription = Subscription::of_receive(state, &waiter.receive);
        let receivers = self.subscriptions.entry(subscription.clone()).or_default();
        receivers.new.push_back(waiter);
        if subscription.scope != Scope::Queues {
            let new = || ReadyChildren::new(subscription.scope == Scope::AllChildren);
            receivers.children.get_or_insert_with(new).used_at = Instant::now();
        }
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
            self.mark_due(&Subscription::new(Scope::Queues, popped_topic(&group, topic), &group));
        }
        self.mark_groups_due(Scope::Queues, topic, |_| {});
    }

    /// Changes and marks the subscriptions of all groups to one part of a topic.
    fn mark_groups_due(&mut self, scope: Scope, topic: &str, change: impl Fn(&mut Receivers)) {
        let later = self.subscriptions.range_mut(Subscription::new(scope.clone(), topic, "")..);
        for (subscription, receivers) in
            later.take_while(|(known, _)| known.scope == scope && known.topic == topic)
        {
            change(receivers);
            if !std::mem::replace(&mut receivers.is_due, true) {
                self.due.push_back(subscription.clone());
            }
        }
    }

    /// Marks the subscriptions of all groups that read these lite topics.
    pub(super) fn mark_children_due(&mut self, replica: &Replica, parent: &str, queue_ids: &[u32]) {
        self.mark_groups_due(Scope::AllChildren, parent, |receivers| {
            if let Some(ready) = &mut receivers.children {
                queue_ids.iter().for_each(|queue_id| ready.add(*queue_id));
            }
        });
        for queue_id in queue_ids {
            for subscription in subscriptions_to(replica, parent, *queue_id) {
                self.mark_child_due(&subscription, |ready| ready.add(*queue_id));
            }
        }
    }

    /// Marks the subscriptions of one group that read a queue whose leases or offset have changed.
    pub(super) fn mark_queue_due(&mut self, replica: &Replica, queue: &PopQueue, is_unblocked: bool) {
        let (group, topic, queue_id) = queue.key();
        if QueueKind::of(replica.state(), topic, queue_id) != QueueKind::LiteTopic {
            return self.mark_due(&Subscription::new(Scope::Queues, popped_topic(group, topic), group));
        }
        // A child whose leases have ended goes first, as a group at its limit of leases can get no other.
        let is_overdue = is_unblocked && replica.state().pops.get(group, topic, queue_id).is_some();
        let add = if is_overdue { ReadyChildren::add_first } else { ReadyChildren::add };
        let named =
            subscriptions_to(replica, topic, queue_id).filter(|subscription| subscription.group == group);
        for subscription in named.chain([Subscription::new(Scope::AllChildren, topic, group)]) {
            self.mark_child_due(&subscription, |ready| add(ready, queue_id));
        }
    }

    pub(super) fn mark_child_due(
        &mut self,
        subscription: &Subscription,
        add: impl FnOnce(&mut ReadyChildren),
    ) {
        if let Some(ready) = self.get_mut(subscription).and_then(|receivers| receivers.children.as_mut()) {
            add(ready);
        }
        self.mark_due(subscription);
    }

    /// Keeps a subscription from being planned until [`Self::leave_round`]. If `is_unfinished` is set, it is due then.
    pub(super) fn enter_round(&mut self, subscription: &Subscription, is_unfinished: bool) {
        if let Some(receivers) = self.get_mut(subscription) {
            receivers.turn = if is_unfinished { Turn::DueAfterRound } else { Turn::InRound };
        }
    }

    /// If the round has failed, the waiting receives look again only with the next sweep.
    pub(super) fn leave_round(&mut self, subscription: &Subscription, has_failed: bool) {
        let Some(receivers) = self.get_mut(subscription) else { return };
        receivers.looks_again |= has_failed;
        let is_due = std::mem::take(&mut receivers.turn) == Turn::DueAfterRound;
        if is_due && !has_failed {
            self.mark_due(subscription);
        }
    }

    /// Returns the next subscription that is due; `None` if there is none, or if it has to wait for its open round.
    pub(super) fn take_due(&mut self) -> Option<(Subscription, &mut Receivers)> {
        let subscription = self.due.pop_front()?;
        let receivers = self.subscriptions.get_mut(&subscription)?;
        receivers.is_due = false;
        if receivers.turn != Turn::Free {
            receivers.turn = Turn::DueAfterRound;
            return None;
        }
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
            let has_children = receivers.children.as_ref().is_some_and(|ready| ready.is_in_use(now));
            let is_busy = receivers.is_due || receivers.is_loading || receivers.turn != Turn::Free;
            has_children || is_busy || !receivers.lines.is_empty()
        });
    }
}

/// Returns the subscriptions that name a lite topic. Its clients take turns at being the first.
fn subscriptions_to(
    replica: &Replica,
    parent: &str,
    queue_id: u32,
) -> impl Iterator<Item = Subscription> + use<> {
    let table = &replica.state().lite_subscriptions;
    let mut subscribers = Vec::new();
    if table.count() > 0
        && let Some(child) = replica.store().children().get(parent, queue_id)
    {
        subscribers = table.subscribers_of(parent, &child.name);
        let first = (child.offsets().end + u64::from(queue_id)) as usize % subscribers.len().max(1);
        subscribers.rotate_left(first);
    }
    subscribers.into_iter().map(|subscriber| Subscription::of_subscriber(&subscriber))
}

fn end_waiters(line: &mut VecDeque<Waiter>, is_over: impl Fn(&Waiter) -> bool) {
    if line.iter().any(&is_over) {
        let (over, kept): (VecDeque<_>, _) = std::mem::take(line).into_iter().partition(is_over);
        over.into_iter().for_each(|waiter| waiter.answer(Ok(None)));
        *line = kept;
    }
}
