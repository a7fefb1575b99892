//! The leader's task for receives and acknowledgements. A *round* proposes all that have gathered as one change, and answers them
//! when it is applied. While commits are fast, the next round begins after that, so rounds grow with the load and need no timer.
//! While commits are slow, several rounds are open at once.

use std::collections::{BTreeMap, VecDeque};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use raftmq_raft::{Change, Purpose};
use raftmq_world::Mutation;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, sleep_until};

use super::ack_merger::AckMerger;
use super::expiry::ExpirySchedule;
use super::inbox::{Input, Revision, Settlement, TermsChange};
use super::open_rounds::{OpenRound, OpenRounds, Participants};
use super::parts::RoundParts;
use super::plan::{ColdSearch, ROUND_COST_MAX, RoundPlan, SubscriptionPlan};
use super::request::Receive;
use super::waiting::{OVERTAKING_MAX, Receivers, Subscription, Waiter, Waiting};
use crate::error::{Error, LimitReached, NotServing};
use crate::leader::{Entry, Leadership, LeaseLock, RoundLock, WriteOutcome};
use crate::limits::{HELD_PULL_CHECK_INTERVAL, POP_MESSAGES_MAX, RECEIVES_PER_LINE_MAX};
use crate::queue::retry_queues::is_retry_queue;
use crate::state::{Deferred, LeaseTerms, PopCommand, PopQueue, Pops, QueueLeases, Receipt, is_child};

/// A round is tried again after this pause while the leader has no lease or does not know the group's time.
const NOT_READY_PAUSE: Duration = Duration::from_millis(5);

pub(super) struct Rounds<'a> {
    parts: &'a RoundParts,
    expiry: &'a ExpirySchedule,
    waiting: Waiting,
    open: OpenRounds<'a>,
    settlements: VecDeque<Settlement>,
    /// The settlements of operators.
    interventions: VecDeque<Settlement>,
    revisions: Vec<Revision>,
    /// Counts the receives, each of which begins at another queue.
    turn: u64,
}

impl<'a> Rounds<'a> {
    pub(super) fn new(parts: &'a RoundParts, expiry: &'a ExpirySchedule) -> Self {
        Self {
            parts,
            expiry,
            waiting: Waiting::default(),
            open: OpenRounds::new(parts.sources.replica.tasks()),
            settlements: VecDeque::new(),
            interventions: VecDeque::new(),
            revisions: Vec::new(),
            turn: 0,
        }
    }

    /// Runs rounds until this member stops or the leadership ends. Requests that are left get no outcome.
    pub(super) async fn run(
        mut self,
        mut leadership: Leadership,
        mut inputs: mpsc::UnboundedReceiver<Input>,
    ) {
        let replica = &self.parts.sources.replica;
        let mut role = replica.watch_role();
        let mut next_sweep = Instant::now();
        while !leadership.has_ended() && !replica.is_stopping() {
            self.open.rest();
            if !self.open.has_room() {
                self.finish_oldest().await;
                continue;
            }
            let is_settled = self.settlements.is_empty() && self.interventions.is_empty();
            if is_settled && self.revisions.is_empty() && self.waiting.due_count() == 0 {
                tokio::select! {
                    biased;
                    Some((round, outcome)) = self.open.next_outcome() => self.finish(round, outcome).await,
                    Some(input) = inputs.recv() => self.accept(input).await,
                    _ = role.changed() => {}
                    () = sleep_until(next_sweep), if !self.waiting.is_empty() => {}
                }
            }
            // Requests that were read from sockets together get into one round.
            tokio::task::yield_now().await;
            self.open.begin_work();
            if !self.revisions.is_empty() {
                self.finish_all().await;
                let lock = leadership.lock_leases().await;
                if let Some(now_ms) = self.time_to_plan(&lock).await {
                    self.run_revisions(&lock, now_ms).await;
                }
            }
            let lock = self.finish_until(leadership.lock_for_round()).await;
            while let Ok(input) = inputs.try_recv() {
                self.accept(input).await;
            }
            if next_sweep <= Instant::now() {
                self.waiting.sweep(Instant::now());
                next_sweep = Instant::now() + HELD_PULL_CHECK_INTERVAL;
            }
            if let Some(now_ms) = self.time_to_plan(&lock).await {
                self.begin_round(&lock, now_ms).await;
            }
        }
        self.finish_all().await;
    }

    /// Returns the group's time, or pauses and returns `None` if the leader may not decide anything now.
    async fn time_to_plan(&mut self, leadership: &Leadership) -> Option<i64> {
        let now = self.parts.clock.now();
        if now.is_group_time && leadership.check().is_ok() {
            return Some(now.time.now_ms());
        }
        sleep(NOT_READY_PAUSE).await;
        None
    }

    /// Waits for the oldest open round and answers its requests. Returns false if no round is open.
    async fn finish_oldest(&mut self) -> bool {
        let Some((round, outcome)) = self.open.next_outcome().await else { return false };
        self.finish(round, outcome).await;
        true
    }

    async fn finish_all(&mut self) {
        while self.finish_oldest().await {}
    }

    /// Finishes rounds while it waits for a lock. Another writer may be first in line, and that writer waits for these rounds.
    async fn finish_until<T>(&mut self, lock: impl Future<Output = T>) -> T {
        let mut lock = pin!(lock);
        loop {
            tokio::select! {
                biased;
                Some((round, outcome)) = self.open.next_outcome() => self.finish(round, outcome).await,
                guard = &mut lock => return guard,
            }
        }
    }

    async fn accept(&mut self, input: Input) {
        let replica = &self.parts.sources.replica;
        let state = replica.state();
        match input {
            Input::Revise(revision) => self.revisions.push(revision),
            Input::Receive(waiter) => self.waiting.add(state, waiter),
            Input::Settle(settlement) => self.settlements.push_back(settlement),
            Input::Intervene(settlement) => self.interventions.push_back(settlement),
            Input::Arrived(topics) => {
                topics.iter().for_each(|topic| self.waiting.mark_topic_due(state, topic))
            }
            Input::ChildrenGrown(parent, ids) => self.waiting.mark_children_due(replica, &parent, &ids),
            Input::Unblocked(queues) => {
                queues.iter().for_each(|queue| self.waiting.mark_queue_due(replica, queue, true))
            }
            Input::Loaded(subscription, loaded) => {
                if let Some(receivers) = self.waiting.get_mut(&subscription) {
                    receivers.is_loading = false;
                    receivers.loaded = loaded;
                    receivers.looks_again = true;
                }
                if let Some(source) = loaded {
                    self.waiting.mark_child_due(&subscription, |ready| ready.add_first(source.queue_id));
                }
            }
            Input::Supersede(subscription, queue_id, client_id) => {
                // A receive whose round has had no effect returns to its line, and must be found there.
                self.finish_all().await;
                let is_old = |old: &Receive| {
                    old.ends_with_client && old.queue_id == queue_id && old.client_id == client_id
                };
                self.waiting.end_if(&subscription, is_old);
            }
            Input::Count(subscription, queue_id, reply) => {
                let _ = reply.send(self.waiting.count(&subscription, queue_id));
            }
        }
    }

    async fn run_revisions(&mut self, lock: &LeaseLock<'_>, now_ms: i64) {
        let revisions = std::mem::take(&mut self.revisions);
        let outcome = self.revise(lock, &revisions, now_ms).await;
        revisions.into_iter().for_each(|revision| drop(revision.reply.send(outcome.clone())));
    }

    async fn revise(
        &mut self,
        lock: &LeaseLock<'_>,
        revisions: &[Revision],
        now_ms: i64,
    ) -> Result<(), Error> {
        let mut by_group: BTreeMap<&str, Vec<&TermsChange>> = BTreeMap::new();
        revisions
            .iter()
            .for_each(|revision| by_group.entry(&revision.group).or_default().push(&revision.change));
        let parts = self.parts;
        let new_round = || RoundPlan::new(now_ms, parts.bytes_max);
        let mut round = new_round();
        for (group, changes) in by_group {
            for (topic, queue_id, leases) in parts.sources.replica.state().pops.of_group(group) {
                let queue = PopQueue { group: group.to_owned(), topic, queue_id };
                for lease in leases.leases().filter(|lease| lease.terms.ends_with_owner) {
                    let terms = changes
                        .iter()
                        .fold(lease.terms, |terms, change| change(&queue, &terms, now_ms).unwrap_or(terms));
                    if terms != lease.terms {
                        round.push(PopCommand::Redeliver {
                            queue: queue.clone(),
                            offsets: lease.offsets().collect(),
                            terms: LeaseTerms { deliveries: 0, ..terms },
                        });
                    }
                    if round.is_full() {
                        let full = std::mem::replace(&mut round, new_round());
                        self.write_revised(lock, full).await?;
                    }
                }
            }
        }
        self.write_revised(lock, round).await
    }

    async fn write_revised(&mut self, lock: &LeaseLock<'_>, mut round: RoundPlan) -> Result<(), Error> {
        let first_end_ms = first_end_ms(&round.commands);
        let Some(change) = take_change(&mut round)? else { return Ok(()) };
        let outcome = lock.write(Entry::Change(Purpose::Consumption, change)).await;
        self.effects_of(outcome, first_end_ms).map(drop)
    }

    async fn begin_round(&mut self, lock: &RoundLock<'_>, now_ms: i64) {
        let mut plan = RoundPlan::new(now_ms, self.parts.bytes_max);
        plan.changed_earlier = self.open.changed_queues();
        let mut participants = Participants::default();
        let purpose =
            if self.interventions.is_empty() { Purpose::Consumption } else { Purpose::FreeingSpace };
        self.plan_settlements(purpose, &mut plan, &mut participants);
        for _ in 0..self.waiting.due_count() {
            if plan.is_full() || purpose == Purpose::FreeingSpace {
                break;
            }
            self.plan_next_subscription(&mut plan, &mut participants);
        }
        let first_end_ms = first_end_ms(&plan.commands);
        let change = take_change(&mut plan);
        let round = OpenRound { participants, changed: Arc::new(plan.changed), now_ms, first_end_ms };
        match change {
            Ok(Some(change)) => self.open.add(round, lock.write(Entry::Change(purpose, change))),
            nothing => self.conclude(round, nothing.map(|_| Vec::new())).await,
        }
    }

    async fn finish(&mut self, round: OpenRound, outcome: WriteOutcome) {
        let effects = self.effects_of(outcome, round.first_end_ms);
        self.conclude(round, effects).await;
    }

    /// Answers the requests of a round. `effects` says for each command whether it has had its effect.
    async fn conclude(&mut self, round: OpenRound, effects: Result<Vec<bool>, Error>) {
        let OpenRound { participants, changed, now_ms, .. } = round;
        // A lite topic has left its list when it was planned, so it returns there even if the round has
        // failed.
        for queue in changed.iter().filter(|queue| effects.is_ok() || is_child(queue.queue_id)) {
            self.waiting.mark_queue_due(&self.parts.sources.replica, queue, false);
        }
        for subscription in &participants.subscriptions {
            self.waiting.leave_round(subscription, effects.is_err());
        }
        match effects {
            Ok(effects) => self.answer(participants, &effects, now_ms),
            Err(error) => {
                refuse(participants, &error);
                if changed.iter().any(|queue| is_child(queue.queue_id)) {
                    sleep(NOT_READY_PAUSE).await;
                }
            }
        }
    }

    fn settlements_for(&mut self, purpose: Purpose) -> &mut VecDeque<Settlement> {
        if purpose == Purpose::FreeingSpace { &mut self.interventions } else { &mut self.settlements }
    }

    fn plan_settlements(&mut self, purpose: Purpose, round: &mut RoundPlan, participants: &mut Participants) {
        let parts = self.parts;
        let pops = &parts.sources.replica.state().pops;
        let mut merger = AckMerger::new(round);
        while let Some((command, reply)) = self.settlements_for(purpose).pop_front_if(|_| !round.is_full()) {
            let command = command(round.now_ms);
            let mut unordered = None;
            if let PopCommand::Acknowledge { queue, .. } | PopCommand::Postpone { queue, .. } = &command {
                match pops.get(&queue.group, &queue.topic, queue.queue_id) {
                    Some(leases) if leases.is_orderly || is_retry_queue(&queue.topic) => {
                        if leases.is_orderly && !round.is_changing(queue) {
                            if ends_all_leases(&command, &leases) {
                                round.freed.insert(queue.clone());
                                self.waiting.mark_queue_due(&parts.sources.replica, queue, false);
                            } else if leases.count() > 1 {
                                self.plan_proofs(round, queue, &leases);
                            }
                        }
                        round.changed.insert(queue.clone());
                        plan_suspension(round, &command, &leases);
                    }
                    Some(leases) => unordered = Some(leases),
                    None => {
                        drop(
                            reply.send(Ok(Mutation::ConfirmLateAcknowledgement
                                .is_on()
                                .then_some(round.now_ms))),
                        );
                        continue;
                    }
                }
            }
            participants.settlements.push((merger.push(round, command, unordered.as_deref()), reply));
        }
    }

    /// Stores the proof of an orderly answer together with its first settlement. A new leader without that
    /// proof would deliver the rest of the batch again while the consumer works on it.
    fn plan_proofs(&self, round: &mut RoundPlan, queue: &PopQueue, leases: &QueueLeases) {
        let confirmations = &self.parts.sources.confirmations;
        for lease in leases.leases().filter(|lease| confirmations.has_new_proof(&queue.group, &lease.terms)) {
            let terms = LeaseTerms { deliveries: 0, ..lease.terms.confirmed(round.now_ms) };
            round.push(PopCommand::Redeliver {
                queue: queue.clone(),
                offsets: lease.offsets().collect(),
                terms,
            });
        }
    }

    /// Plans the receives of the next subscription that is due.
    fn plan_next_subscription(&mut self, round: &mut RoundPlan, participants: &mut Participants) {
        let Some((subscription, receivers)) = self.waiting.take_due() else { return };
        let cost_before = round.cost;
        let commands_before = round.commands.len();
        let mut plan =
            SubscriptionPlan::new(&self.parts.sources, round, &subscription, receivers.loaded.take());
        plan.children = receivers.children.take();
        // Returns the receive if it has to go on waiting.
        let mut serve = |plan: &mut SubscriptionPlan<'_>, waiter: Waiter| {
            self.turn += 1;
            let turn = self.turn.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32;
            let receive = &waiter.receive;
            let find =
                || if receive.is_lite { plan.plan_children(receive) } else { plan.plan(receive, turn) };
            match (!waiter.is_abandoned()).then(find) {
                Some(Ok(None)) => return Some(waiter),
                Some(Ok(Some((popped, _)))) if waiter.receive.is_probe() => waiter.answer(Ok(Some(popped))),
                Some(Ok(Some(planned))) => participants.receives.push((waiter, planned)),
                Some(Err(error)) => waiter.answer(Err(error)),
                None => waiter.answer(Ok(None)),
            }
            None
        };
        for line in receivers.lines.values_mut() {
            let mut unserved = Vec::new();
            while let Some(first) = line.pop_front_if(|_| !plan.round.is_full()) {
                plan.leaves_messages = false;
                if let Some(waiter) = serve(&mut plan, first) {
                    unserved.push(waiter);
                    if !plan.leaves_messages {
                        break;
                    }
                }
            }
            unserved.into_iter().rev().for_each(|waiter| line.push_front(waiter));
        }
        while let Some(new) = receivers.new.pop_front_if(|_| !plan.round.is_full()) {
            if let Some(unserved) = serve(&mut plan, new) {
                keep_waiting(receivers, unserved, plan.cold.is_some() || plan.has_more);
            }
        }
        let SubscriptionPlan { cold, looks_again, has_more, children, .. } = plan;
        receivers.children = children;
        receivers.looks_again |= looks_again;
        receivers.is_costly = round.cost - cost_before >= ROUND_COST_MAX / OVERTAKING_MAX;
        if let Some(search) = cold.filter(|_| !receivers.is_loading) {
            receivers.is_loading = true;
            self.parts.start_loading(subscription.clone(), search);
        }
        let is_unfinished = has_more || round.is_full();
        if is_unfinished || round.commands.len() > commands_before {
            self.waiting.enter_round(&subscription, is_unfinished);
            participants.subscriptions.push(subscription);
        }
    }

    /// Returns for each command of a change whether it has had its effect.
    fn effects_of(&self, outcome: WriteOutcome, first_end_ms: i64) -> Result<Vec<bool>, Error> {
        match outcome {
            // Every request of a round can be repeated at the next leader.
            WriteOutcome::Unknown(_) => Err(NotServing::NoLeader.into()),
            outcome => {
                let outcomes = outcome.stored()?;
                self.expiry.scan_by(first_end_ms);
                Ok(outcomes.all::<Pops>().collect())
            }
        }
    }

    fn answer(&mut self, participants: Participants, outcomes: &[bool], now_ms: i64) {
        for (command, reply) in participants.settlements {
            let Some(has_effect) = outcomes.get(command) else { continue };
            drop(
                reply.send(Ok(
                    (*has_effect || Mutation::ConfirmLateAcknowledgement.is_on()).then_some(now_ms)
                )),
            );
        }
        for (waiter, (mut popped, commands)) in participants.receives {
            let mut have_effect = commands.iter().map(|command| outcomes.get(*command) == Some(&true));
            popped.batches.retain(|_| have_effect.next() == Some(true));
            if popped.batches.is_empty() {
                self.waiting.add(self.parts.sources.replica.state(), waiter)
            } else {
                waiter.answer(Ok(Some(popped)))
            }
        }
    }
}

fn refuse(participants: Participants, error: &Error) {
    participants.settlements.into_iter().for_each(|(_, reply)| drop(reply.send(Err(error.clone()))));
    participants.receives.into_iter().for_each(|(waiter, _)| waiter.answer(Err(error.clone())));
}

/// Returns the change with the commands of a round; `None` if it has none.
fn take_change(round: &mut RoundPlan) -> Result<Option<Change>, Error> {
    let Some(mut change) = Change::from_commands::<Pops>(std::mem::take(&mut round.commands))? else {
        return Ok(None);
    };
    for (queue, deferrals) in std::mem::take(&mut round.deferrals) {
        for command in deferrals.into_commands(queue) {
            change = change.with_command::<Deferred>(&command)?;
        }
    }
    Ok(Some(change))
}

/// Returns true if a command acknowledges every message in flight of its queue.
fn ends_all_leases(command: &PopCommand, leases: &QueueLeases) -> bool {
    let PopCommand::Acknowledge { receipts, .. } = command else { return false };
    let is_named = |(offset, terms): (u64, LeaseTerms)| {
        receipts.contains(&Receipt { offset, popped_ms: terms.popped_ms })
    };
    leases.count() <= receipts.len().min(POP_MESSAGES_MAX) && leases.messages_from(0).all(is_named)
}

/// A suspended message of a lite topic takes the rest of its batch along, which could otherwise outlast it.
fn plan_suspension(round: &mut RoundPlan, command: &PopCommand, leases: &QueueLeases) {
    if let &PopCommand::Postpone { ref queue, receipt, since_ms, invisible_ms, is_attempt: false } = command
        && is_child(queue.queue_id)
        && leases.terms_of(receipt).is_some()
    {
        for (offset, _) in leases.messages_from(receipt.offset + 1) {
            let receipt = Receipt { offset, ..receipt };
            round.push(PopCommand::Postpone {
                queue: queue.clone(),
                receipt,
                since_ms,
                invisible_ms,
                is_attempt: false,
            });
        }
    }
}

/// Puts a new receive that has found no message into its line, if it may wait. It waits for a message that `is_near` in any case.
fn keep_waiting(receivers: &mut Receivers, mut waiter: Waiter, is_near: bool) {
    if is_near {
        waiter.deadline = waiter.deadline.max(waiter.loading_deadline);
    }
    let line = receivers.lines.entry((waiter.receive.queue_id, waiter.receive.is_probe())).or_default();
    if waiter.deadline <= Instant::now() {
        waiter.answer(Ok(None));
    } else if line.len() >= RECEIVES_PER_LINE_MAX {
        waiter.answer(Err(LimitReached::WaitingReceives(RECEIVES_PER_LINE_MAX).into()));
    } else {
        line.push_back(waiter);
    }
}

/// Returns the time at which the first lease of these commands ends.
fn first_end_ms(commands: &[PopCommand]) -> i64 {
    commands.iter().filter_map(visible_ms).min().unwrap_or(i64::MAX)
}

/// Returns the time at which the leases of a command end.
fn visible_ms(command: &PopCommand) -> Option<i64> {
    match command {
        PopCommand::Deliver { terms, .. } | PopCommand::Redeliver { terms, .. } => Some(terms.visible_ms()),
        PopCommand::Postpone { since_ms, invisible_ms, .. } => {
            Some(since_ms.saturating_add((*invisible_ms).into()))
        }
        PopCommand::Release { now_ms, .. } => Some(*now_ms),
        PopCommand::Start { .. }
        | PopCommand::Acknowledge { .. }
        | PopCommand::Expire { .. }
        | PopCommand::Seek { .. }
        | PopCommand::Commit(_) => None,
    }
}

impl RoundParts {
    /// Repeats a search beside the rounds, which brings its messages into memory.
    fn start_loading(&self, subscription: Subscription, cold: ColdSearch) {
        let cold_reader = self.cold_reader.clone();
        let inbox = self.inbox.clone();
        raftmq_world::spawn(async move {
            let is_loaded = cold_reader.load(cold.read).await.is_ok();
            // No receive waits after the end of the term.
            drop(inbox.send(Input::Loaded(subscription, is_loaded.then_some(cold.source))));
        });
    }
}
