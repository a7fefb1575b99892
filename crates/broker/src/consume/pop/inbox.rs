//! Passes requests and events to the rounds of the present term. Those that are left at the end of a term are dropped.

use std::sync::Arc;

use parking_lot::Mutex;
use raftmq_store::Arrival;
use tokio::sync::{mpsc, oneshot};

use super::queue_order::Source;
use super::waiting::{Subscription, Waiter};
use crate::error::{Error, LimitReached, NotServing};
use crate::state::{LeaseTerms, PopCommand, PopQueue, Receipt, is_child};

/// Builds a command from the group's time in ms since the epoch.
pub(super) type TimedCommand = Box<dyn FnOnce(i64) -> PopCommand + Send + Sync>;

/// A command that needs no planning, with the receiver of its outcome and its time.
pub(super) type Settlement = (TimedCommand, oneshot::Sender<Result<Option<i64>, Error>>);

/// A message that its consumer gives up, with the receiver of the outcome.
pub(super) type DeadLetterRequest = (PopQueue, Receipt, oneshot::Sender<Result<bool, Error>>);

/// Returns new terms for a lease, given its queue and the group's time.
pub(super) type TermsChange = Box<dyn Fn(&PopQueue, &LeaseTerms, i64) -> Option<LeaseTerms> + Send + Sync>;

/// A change of a group's leases that the leader decides. It is made between two rounds.
pub(super) struct Revision {
    pub(super) group: String,
    pub(super) change: TermsChange,
    pub(super) reply: oneshot::Sender<Result<(), Error>>,
}

pub(super) enum Input {
    Revise(Revision),
    Receive(Waiter),
    Settle(Settlement),
    /// An operator's settlement, which may use disk space that consumers may not.
    Intervene(Settlement),
    /// These topics may have messages for waiting receives.
    Arrived(Vec<Arc<str>>),
    /// The lite topics with these queue ids have new messages.
    ChildrenGrown(Arc<str>, Vec<u32>),
    /// These queues may have messages for one group, as its leases or offsets there have changed.
    Unblocked(Vec<PopQueue>),
    /// A thread has loaded the next messages of a queue of the subscription: of its retry topic if the flag is set.
    Loaded(Subscription, Option<Source>),
    /// Ends the receives of a push consumer for a queue, or for all queues.
    Supersede(Subscription, Option<u32>, Option<String>),
    /// Asks for the number of waiting receives.
    Count(Subscription, Option<u32>, oneshot::Sender<usize>),
}

#[derive(Default)]
pub(super) struct Inbox(Mutex<InboxState>);

#[derive(Default)]
struct InboxState {
    sender: Option<mpsc::UnboundedSender<Input>>,
    dead_letters: Option<mpsc::UnboundedSender<DeadLetterRequest>>,
    open_receives: usize,
    /// True from the first receive for lite topics on. Their lists need every event, even between receives.
    has_lite_receives: bool,
}

/// Counts a receive as open until it is dropped.
pub(super) struct OpenReceive<'a>(&'a Inbox);

impl Drop for OpenReceive<'_> {
    fn drop(&mut self) {
        self.0.0.lock().open_receives -= 1;
    }
}

impl Inbox {
    /// Returns the receiver for a new term. Open requests are limited by their connections, and so is the channel.
    pub(super) fn open(&self) -> mpsc::UnboundedReceiver<Input> {
        let (sender, receiver) = mpsc::unbounded_channel();
        self.0.lock().sender = Some(sender);
        receiver
    }

    pub(super) fn open_dead_letters(&self) -> mpsc::UnboundedReceiver<DeadLetterRequest> {
        let (sender, receiver) = mpsc::unbounded_channel();
        self.0.lock().dead_letters = Some(sender);
        receiver
    }

    pub(super) async fn make_dead_letter(&self, queue: PopQueue, receipt: Receipt) -> Result<bool, Error> {
        let (reply, outcome) = oneshot::channel();
        let sent =
            self.0.lock().dead_letters.as_ref().and_then(|sender| sender.send((queue, receipt, reply)).ok());
        sent.ok_or(NotServing::NotReady)?;
        outcome.await.unwrap_or(Err(NotServing::NoLeader.into()))
    }

    pub(super) fn send(&self, input: Input) -> Result<(), NotServing> {
        self.0.lock().sender.as_ref().and_then(|sender| sender.send(input).ok()).ok_or(NotServing::NotReady)
    }

    /// Has a command proposed with the next round. Returns its time if it had its whole effect.
    pub(super) async fn settle(
        &self,
        command: impl FnOnce(i64) -> PopCommand + Send + Sync + 'static,
    ) -> Result<Option<i64>, Error> {
        let (reply, outcome) = oneshot::channel();
        self.send(Input::Settle((Box::new(command), reply)))?;
        outcome.await.unwrap_or(Err(NotServing::NoLeader.into()))
    }

    /// Has an operator's command proposed in a round without consumers. Returns true if it had its effect.
    pub(super) async fn intervene(&self, command: TimedCommand) -> Result<bool, Error> {
        let (reply, outcome) = oneshot::channel();
        self.send(Input::Intervene((command, reply)))?;
        Ok(outcome.await.map_err(|_| NotServing::NoLeader)??.is_some())
    }

    pub(super) async fn revise(&self, group: &str, change: TermsChange) -> Result<(), Error> {
        let (reply, outcome) = oneshot::channel();
        self.send(Input::Revise(Revision { group: group.to_owned(), change, reply }))?;
        outcome.await.unwrap_or(Err(NotServing::NoLeader.into()))
    }

    pub(super) fn begin_receive(&self, max: usize, is_lite: bool) -> Result<OpenReceive<'_>, LimitReached> {
        let mut state = self.0.lock();
        if state.open_receives >= max {
            return Err(LimitReached::WaitingReceives(max));
        }
        state.open_receives += 1;
        state.has_lite_receives |= is_lite;
        Ok(OpenReceive(self))
    }

    /// Makes the receives that wait for these topics look again. A receive that opens later sees the change by itself.
    pub(super) fn wake(&self, topics: impl FnOnce() -> Vec<Arc<str>>) {
        let state = self.0.lock();
        if let Some(sender) = state.sender.as_ref().filter(|_| state.open_receives > 0) {
            // No receive waits after the end of the term.
            let _ = sender.send(Input::Arrived(topics()));
        }
    }

    pub(super) fn unblock(&self, queues: Vec<PopQueue>) {
        if !queues.is_empty() {
            // No receive waits after the end of the term.
            let _ = self.send(Input::Unblocked(queues));
        }
    }

    pub(super) fn child_messages_arrived(&self, arrivals: &[Arrival]) {
        if self.0.lock().has_lite_receives {
            for same in arrivals
                .chunk_by(|one, other| one.topic == other.topic)
                .filter(|same| is_child(same[0].queue_id))
            {
                let queue_ids = same.iter().map(|arrival| arrival.queue_id).collect();
                let _ = self.send(Input::ChildrenGrown(same[0].topic.clone(), queue_ids));
            }
        }
    }

    pub(super) fn messages_arrived(&self, arrivals: &[Arrival]) {
        self.wake(|| {
            let mut topics: Vec<_> = arrivals.iter().map(|arrival| arrival.topic.clone()).collect();
            topics.sort_unstable();
            topics.dedup();
            topics
        });
    }
}
