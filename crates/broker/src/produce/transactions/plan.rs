//! Plans the leader's next log entry for transactions: the messages that are committed, followed by op
//! messages for the half messages that were decided or checked.
//!
//! A half message is *decided* when it is committed, rolled back or discarded, and *checked* when a producer is asked for
//! the outcome. A *request* is a producer's or operator's request to commit or roll back. The first request for a discarded
//! half message decides it *late*.

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use parking_lot::Mutex;
use raftmq_message::topic::TRANS_HALF_TOPIC;

use super::end_transaction::{EndRequest, EndTransaction, ONLY_RESENDABLE, PendingEndTransaction};
use super::op_message::{self, ListedHalf, OFFSET_BYTES_MAX, OP_MESSAGE_BYTES_MAX, OpKind, Outcome};
use super::outcomes::{is_discarded_unrecorded, stated_outcome};
use super::pending::PendingHalfMessage;
use super::records::HalfMessage;
use super::replay::TransactionState;
use crate::error::Error;
use crate::leader::MessageEntry;
use crate::metadata::dynamic_config::{DynamicConfigStore, TransactionSettings};
use crate::produce::group_clock::ClockReading;
use crate::queue::message_search::MessageSearch;
use crate::queue::reader::{QueueReader, record_at};
use crate::replica::Replica;

/// The archive keeps a discarded message, but not the op messages about it.
const OUTCOME_EXPIRED: Error = Error::EndTransactionRejected(
    "the transaction is too old to tell whether it was committed or rolled back after it was given up: ask its \
     producer, and send the body with `raftmq message send` if it is still wanted",
);

/// A half message whose producers have to be asked for a decision.
#[derive(Debug)]
pub(super) struct DueCheck {
    pub(super) group: Arc<str>,
    /// Number of checks, including this one.
    pub(super) checks: u32,
    pub(super) turn: u32,
    pub(super) queue_offset: u64,
}

/// A log entry, with the requests that depend on it, and the checks that are due.
#[derive(Default)]
pub(super) struct TransactionPlan {
    pub(super) entry: MessageEntry,
    /// Position of the op messages: their byte offset in the entry's records, and the number of records
    /// before them.
    pub(super) ops_at: (usize, u32),
    /// The contents of the entry's op messages. All these half messages are reserved.
    ops: BTreeMap<OpKind, Vec<ListedHalf>>,
    /// Requests that are answered when the entry is stored.
    pub(super) ends: Vec<PendingEndTransaction>,
    /// Checks to send to producers. They do not depend on the entry.
    pub(super) due_checks: Vec<DueCheck>,
}

impl TransactionPlan {
    pub(super) fn is_empty(&self) -> bool {
        self.ops.is_empty()
    }

    /// Returns the number of half messages that the entry decides or marks as checked.
    pub(super) fn half_message_count(&self) -> usize {
        self.ops.values().map(Vec::len).sum()
    }

    /// Returns each half message of the entry, with the event that the entry records for it.
    pub(super) fn events(&self) -> impl Iterator<Item = (OpKind, ListedHalf)> {
        self.ops.iter().flat_map(|(kind, halves)| halves.iter().map(move |half| (*kind, *half)))
    }

    /// Ends the reservations, because the entry was not stored.
    pub(super) fn release(&self, transaction_state: &mut TransactionState) {
        for (kind, half) in self.events() {
            if let OpKind::DecidedLate(_) = kind {
                transaction_state.late_reservations.remove(&half.physical_offset);
            } else {
                transaction_state.pending.release_half_message(half.offset);
            }
        }
    }

    /// Answers all requests to commit or roll back that the plan contains.
    pub(super) fn complete_end_transactions(&mut self, outcome: &Result<(), Error>) {
        self.ends.drain(..).for_each(|pending_end| pending_end.complete(outcome.clone()));
    }
}

/// Limits the contents of one entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct EntryLimit {
    /// The largest number of half messages in an entry.
    pub(super) half_messages: usize,
    /// The largest size of the records, in bytes. An entry with a single half message may exceed this limit.
    pub(super) bytes: usize,
}

/// Delay before the next try with a half message that cannot be read or written.
pub(super) const UNREADABLE_RETRY_DELAY: Duration = Duration::from_secs(1);
/// A check has at least this long to be reported as sent before it is tried again, however short the check interval is.
const CHECK_RETRY_DELAY_MIN: Duration = Duration::from_secs(1);

const NO_HALF_MESSAGE: Error = Error::EndTransactionRejected("Find prepared transaction message failed");
const ROLLED_BACK: Error =
    Error::EndTransactionRejected("the transaction was rolled back, so its message is not delivered");

/// Plans entries from requests, sent checks and due checks.
#[derive(Clone)]
pub(super) struct TransactionPlanner {
    pub(super) store_host: SocketAddr,
    pub(super) dynamic_config: Arc<DynamicConfigStore>,
    pub(super) search: Arc<MessageSearch>,
    /// The checks that were sent and are not in an entry yet, by the queue offsets of their half messages.
    pub(super) sent_checks: Arc<Mutex<BTreeMap<u64, SentCheck>>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SentCheck {
    /// The producer drops checks while 2,000 are waiting, and answers each of the others, as Java's remoting client does.
    Droppable,
    /// The producer has answered that it does not know the outcome of the half message at this physical offset.
    Answered(u64),
    Delivered,
}

/// With up to this many open transactions, even all their checks cannot fill a producer's queue.
const UNANSWERED_TRANSACTIONS_MAX: u64 = 128;

/// Result of adding a valid request to the plan.
enum EndTransactionOutcome {
    /// The plan contains the requested commit or rollback.
    Planned,
    /// The half message is not in its ConsumeQueue yet, or another log entry that decides or checks it is in flight.
    NotDispatched,
    /// The log entry is full, so the request waits for the next one.
    NextEntry,
    /// The request succeeds without an entry.
    Redundant,
}

/// A plan under construction.
struct PlanBuilder<'a> {
    planner: &'a TransactionPlanner,
    replica: &'a Replica,
    transaction_state: &'a Mutex<TransactionState>,
    limit: EntryLimit,
    records: BytesMut,
    count: u32,
    plan: TransactionPlan,
}

impl TransactionPlanner {
    /// Plans an entry: first the requests in order of arrival, then the checks that were sent, then the half messages that are due.
    /// None is due until the leader has computed the current time from the voters' clocks. Requests that have to wait for a later
    /// entry stay in `ends`.
    ///
    /// A request that is older than `patience` gets an error if its half message is still not in its ConsumeQueue, or is still
    /// part of another entry in flight.
    pub(super) fn plan_entry(
        &self,
        replica: &Replica,
        transaction_state: &Mutex<TransactionState>,
        ends: &mut VecDeque<PendingEndTransaction>,
        limit: EntryLimit,
        now: &ClockReading,
        patience: Duration,
    ) -> TransactionPlan {
        let (records, plan) = Default::default();
        let mut builder =
            PlanBuilder { planner: self, replica, transaction_state, limit, records, count: 0, plan };
        let mut later = VecDeque::new();
        while let Some(pending_end) = ends.pop_front() {
            let added = match &pending_end.end {
                EndRequest::Half(end) => builder.add_end_transaction(end),
                EndRequest::Discarded(copy) => builder.add_commit_of_discarded(copy),
            };
            match added {
                Ok(EndTransactionOutcome::Planned) => builder.plan.ends.push(pending_end),
                Ok(EndTransactionOutcome::NotDispatched)
                    if pending_end.received_at + patience <= now.monotonic =>
                {
                    let reason = "the transaction's half message is not dispatched yet";
                    pending_end.complete(Err(Error::OutcomeUnknown(reason.to_owned())));
                }
                Ok(EndTransactionOutcome::NotDispatched) => later.push_back(pending_end),
                Ok(EndTransactionOutcome::NextEntry) => {
                    ends.push_front(pending_end);
                    break;
                }
                Ok(EndTransactionOutcome::Redundant) => pending_end.complete(Ok(())),
                Err(error) => pending_end.complete(Err(error)),
            }
        }
        later.append(ends);
        *ends = later;
        builder.add_sent_checks();
        if now.is_group_time {
            let config = self.dynamic_config.current();
            // After a restore, the producers that could answer may take long to return.
            let checks_max =
                if config.retention.is_paused { u32::MAX } else { config.transactions.checks_max };
            builder.add_due_half_messages(&TransactionSettings { checks_max, ..config.transactions }, now);
        }
        builder.finish(now.time.now_ms())
    }
}

impl PlanBuilder<'_> {
    /// Returns true if the entry has space for another half message with a record of `bytes` bytes. The first one always
    /// fits.
    fn fits(&self, bytes: usize) -> bool {
        let planned = self.plan.half_message_count();
        let op_bytes = (self.plan.ops.len() + 1) * OP_MESSAGE_BYTES_MAX + (planned + 1) * OFFSET_BYTES_MAX;
        planned == 0
            || planned < self.limit.half_messages && self.records.len() + bytes + op_bytes <= self.limit.bytes
    }

    /// Validates a request and adds its commit or rollback to the plan.
    fn add_end_transaction(&mut self, end: &EndTransaction) -> Result<EndTransactionOutcome, Error> {
        let physical_offset = u64::try_from(end.physical_offset).map_err(|_| NO_HALF_MESSAGE)?;
        // Read the dispatch position before looking up the record. In the other order, a half message that is dispatched between
        // the two reads would be reported as nonexistent.
        let dispatched = self.replica.store().dispatched_physical_offset();
        let Some(record) = record_at(self.replica, physical_offset) else {
            let is_ahead =
                (dispatched..self.replica.store().max_physical_offset()).contains(&physical_offset);
            return if is_ahead { Ok(EndTransactionOutcome::NotDispatched) } else { Err(NO_HALF_MESSAGE) };
        };
        let message = HalfMessage::read(&record).ok_or(NO_HALF_MESSAGE)?;
        message.check(end.group.as_deref(), end.queue_offset)?;
        if !self.fits(record.len()) {
            return Ok(EndTransactionOutcome::NextEntry);
        }
        let offset = message.queue_offset();
        let is_pending = {
            let transaction_state = self.transaction_state.lock();
            let pending = transaction_state.pending.get(offset);
            if offset >= transaction_state.next_half_offset()
                || pending.is_some_and(|half| half.is_reserved)
                || transaction_state.late_reservations.contains(&physical_offset)
            {
                return Ok(EndTransactionOutcome::NotDispatched);
            }
            pending.is_some()
        };
        let wanted = if end.is_commit { Outcome::Committed } else { Outcome::RolledBack };
        if is_pending {
            self.add_message(&message, wanted)?;
            self.reserve(OpKind::Decided(wanted), ListedHalf { offset, physical_offset });
            return Ok(EndTransactionOutcome::Planned);
        }
        let search = &self.planner.search;
        match stated_outcome(search, &message)? {
            Some(Outcome::Discarded) => self.add_late_decision(&message, wanted),
            _ if end.group.is_none() => Err(Error::EndTransactionRejected(
                "the transaction has already been committed or rolled back",
            )),
            Some(Outcome::RolledBack) if end.is_commit => Err(ROLLED_BACK),
            None if end.is_commit && is_discarded_unrecorded(search, &message)? => Err(ONLY_RESENDABLE),
            // As in RocketMQ, a producer may repeat its request, and its rollback after a commit has no effect.
            _ => Ok(EndTransactionOutcome::Redundant),
        }
    }

    /// Adds an operator's commit of a discarded message to the plan.
    fn add_commit_of_discarded(&mut self, copy: &[u8]) -> Result<EndTransactionOutcome, Error> {
        let message = HalfMessage::read_discarded(copy).ok_or(ONLY_RESENDABLE)?;
        if !self.fits(copy.len()) {
            return Ok(EndTransactionOutcome::NextEntry);
        } else if self.transaction_state.lock().late_reservations.contains(&message.physical_offset()) {
            return Ok(EndTransactionOutcome::NotDispatched);
        }
        match stated_outcome(&self.planner.search, &message)?.ok_or(OUTCOME_EXPIRED)? {
            Outcome::Discarded => self.add_late_decision(&message, Outcome::Committed),
            Outcome::RolledBack => Err(ROLLED_BACK),
            Outcome::Committed => Err(Error::EndTransactionRejected(
                "the transaction was committed after it was given up, so its message is in its topic already",
            )),
        }
    }

    /// Commits or rolls back a discarded half message that is not reserved.
    fn add_late_decision(
        &mut self,
        message: &HalfMessage<'_>,
        outcome: Outcome,
    ) -> Result<EndTransactionOutcome, Error> {
        // No consumer comes for a topic that has left this broker group, and a retirement may delete the message unread.
        let state = self.replica.state();
        let is_deliverable = state.topics.has(message.topic()) && state.handover.change().is_none();
        if outcome == Outcome::Committed && !is_deliverable {
            return Err(ONLY_RESENDABLE);
        }
        self.add_message(message, outcome)?;
        let physical_offset = message.physical_offset();
        self.transaction_state.lock().late_reservations.insert(physical_offset);
        let listed = ListedHalf { offset: physical_offset, physical_offset };
        self.plan.ops.entry(OpKind::DecidedLate(outcome)).or_default().push(listed);
        Ok(EndTransactionOutcome::Planned)
    }

    /// Adds the message that consumers get, if the outcome is a commit.
    fn add_message(&mut self, message: &HalfMessage<'_>, outcome: Outcome) -> Result<(), Error> {
        if outcome == Outcome::Committed {
            message
                .encode_committed(&self.replica.state().topics, self.planner.store_host, &mut self.records)
                .map_err(|error| {
                    Error::Store(format!("a half message cannot be encoded as a message: {error}"))
                })?;
            self.count += 1;
        }
        Ok(())
    }

    /// Lists a half message in an op message, and keeps other log entries from deciding or checking it meanwhile. Does nothing if
    /// it is reserved already.
    fn reserve(&mut self, kind: OpKind, half: ListedHalf) {
        if self.transaction_state.lock().pending.reserve_half_message(half.offset) {
            self.plan.ops.entry(kind).or_default().push(half);
        }
    }

    /// Records the checks that were sent to producers, unless their transactions have ended since.
    fn add_sent_checks(&mut self) {
        while self.fits(0) {
            let Some((offset, sent)) = self.planner.sent_checks.lock().pop_first() else { break };
            let checked = {
                let pending = &self.transaction_state.lock().pending;
                pending.get(offset).copied().filter(|half| {
                    half.is_being_asked()
                        && match sent {
                            SentCheck::Droppable => {
                                pending.count_in_group(half) <= UNANSWERED_TRANSACTIONS_MAX
                            }
                            SentCheck::Answered(physical_offset) => physical_offset == half.physical_offset,
                            SentCheck::Delivered => true,
                        }
                })
            };
            if let Some(PendingHalfMessage { physical_offset, .. }) = checked {
                self.reserve(OpKind::Checked, ListedHalf { offset, physical_offset });
            }
        }
    }

    /// Discards the due half messages that have waited long enough, and has the producers of the others asked.
    fn add_due_half_messages(&mut self, settings: &TransactionSettings, now: &ClockReading) {
        let remaining = self.limit.half_messages.saturating_sub(self.plan.half_message_count());
        let retry_at = now.monotonic.saturating_add(settings.times.interval.max(CHECK_RETRY_DELAY_MIN));
        let mut exhausted = Vec::new();
        {
            let pending = &mut self.transaction_state.lock().pending;
            for (offset, half) in pending.due_for_check(now.monotonic, remaining) {
                let group = pending.group(&half);
                if half.is_exhausted(settings, now) {
                    exhausted.push((offset, half, group));
                    continue;
                }
                pending.begin_check(offset, retry_at);
                let checks = half.checks + 1;
                let turn = half.next_turn();
                self.plan.due_checks.push(DueCheck { group, checks, turn, queue_offset: offset });
            }
        }
        for (offset, half, group) in exhausted {
            match QueueReader::new(self.replica, TRANS_HALF_TOPIC, 0).message_at(offset) {
                Ok(record) if self.fits(record.as_ref().map_or(0, |record| record.len())) => {
                    tracing::warn!(
                        event = "transaction-discarded",
                        %group,
                        offset,
                        checks = half.checks,
                        "a transaction without a decision is discarded"
                    );
                    self.discard(offset, &half, record.as_ref().and_then(|record| HalfMessage::read(record)));
                }
                Ok(_) => break,
                Err(error) => {
                    tracing::warn!(%error, offset, "a half message cannot be read; it is discarded later");
                    let due = now.monotonic + UNREADABLE_RETRY_DELAY;
                    self.transaction_state.lock().pending.postpone_check(offset, due);
                }
            }
        }
    }

    /// Ends a pending transaction, and keeps a copy of its message for operators.
    fn discard(&mut self, offset: u64, half: &PendingHalfMessage, message: Option<HalfMessage<'_>>) {
        let store_host = self.planner.store_host;
        match message.map(|message| message.encode_discarded(half.checks, store_host, &mut self.records)) {
            Some(Ok(())) => self.count += 1,
            other => tracing::error!(
                event = "transaction-discarded",
                offset,
                ?other,
                "the message of a discarded transaction cannot be kept"
            ),
        }
        let listed = ListedHalf { offset, physical_offset: half.physical_offset };
        self.reserve(OpKind::Decided(Outcome::Discarded), listed);
    }

    /// Appends the op messages, and returns the complete plan.
    fn finish(self, now_ms: i64) -> TransactionPlan {
        let Self { planner, transaction_state, mut records, mut count, mut plan, .. } = self;
        plan.ops_at = (records.len(), count);
        let start = transaction_state.lock().replay_start();
        for (kind, halves) in &plan.ops {
            match op_message::write_op_message(*kind, halves, start, now_ms, planner.store_host, &mut records)
            {
                Ok(()) => count += 1,
                Err(error) => {
                    tracing::error!(event = "internal-error", %error, "an op message cannot be encoded")
                }
            }
        }
        plan.entry = MessageEntry { records, count, change: None };
        plan
    }
}
