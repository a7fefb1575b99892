//! Plans the leader's next log entry for transactions: the messages that are committed, followed by op
//! messages for the half messages that were decided or checked.
//!
//! A half message is *decided* when it is committed, rolled back or discarded, and *checked* when a producer is asked for
//! the outcome. A *request* is a producer's or operator's request to commit or roll back.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use parking_lot::Mutex;
use raftmq_message::topic::TRANS_HALF_TOPIC;
use raftmq_store::LogSlice;

use super::end_transaction::{EndTransaction, PendingEndTransaction};
use super::op_message::{self, OFFSET_BYTES_MAX, OP_MESSAGE_BYTES_MAX, OpKind, ReplayStart};
use super::records::HalfMessage;
use super::replay::TransactionState;
use crate::error::Error;
use crate::leader::MessageEntry;
use crate::metadata::dynamic_config::DynamicConfigStore;
use crate::produce::group_clock::ClockReading;
use crate::queue::reader::{QueueReader, record_at};
use crate::replica::Replica;

/// A half message whose producers have to be asked for a decision.
#[derive(Debug)]
pub struct TransactionCheck {
    /// The producer group.
    pub group: Arc<str>,
    /// Number of checks, including this one.
    pub checks: u32,
    /// Offset in the queue of half messages.
    pub queue_offset: u64,
    record: LogSlice,
}

/// A half message in the form in which it is sent to a producer for a check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CheckMessage {
    /// The message's unique key.
    pub unique_key: String,
    /// Offset in the queue of half messages.
    pub queue_offset: u64,
    /// Physical offset of the half message's record.
    pub physical_offset: u64,
    /// The encoded message, with its real topic and queue.
    pub record: BytesMut,
}

impl TransactionCheck {
    /// Encodes the message for the producer. Returns `None` if the half message cannot be read.
    pub fn message(&self) -> Option<CheckMessage> {
        let message = HalfMessage::read(&self.record)?;
        let mut record = BytesMut::new();
        message.encode_check(self.checks, &mut record).ok()?;
        Some(CheckMessage {
            unique_key: message.unique_key().to_owned(),
            queue_offset: message.queue_offset(),
            physical_offset: message.physical_offset(),
            record,
        })
    }
}

/// A log entry, with the requests and checks that depend on it.
#[derive(Default)]
pub(super) struct TransactionPlan {
    pub(super) entry: MessageEntry,
    /// Position of the op messages: their byte offset in the entry's records, and the number of records
    /// before them.
    pub(super) ops_at: (usize, u32),
    /// Offsets of the half messages that the entry decides or marks as checked.
    pub(super) half_messages: Vec<u64>,
    /// Requests that are answered when the entry is stored.
    pub(super) ends: Vec<PendingEndTransaction>,
    /// Checks that are sent to producers when the entry is stored.
    pub(super) checks: Vec<TransactionCheck>,
    pub(super) committed: usize,
    pub(super) rolled_back: usize,
    pub(super) discarded: usize,
}

impl TransactionPlan {
    pub(super) fn is_empty(&self) -> bool {
        self.half_messages.is_empty()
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

/// Delay before an unreadable half message is checked again.
pub(super) const UNREADABLE_RETRY_DELAY: Duration = Duration::from_secs(1);

/// Plans entries from requests and due checks.
#[derive(Clone)]
pub(super) struct TransactionPlanner {
    pub(super) store_host: SocketAddr,
    pub(super) dynamic_config: Arc<DynamicConfigStore>,
}

/// Result of adding a request to the plan.
enum EndTransactionOutcome {
    /// The plan contains the requested commit or rollback.
    Planned,
    /// The half message is not in its ConsumeQueue yet, or another log entry that decides or checks it is in flight.
    NotDispatched,
    /// The log entry is full, so the request waits for the next one.
    NextEntry,
    /// The request can be answered without an entry.
    Answered(Result<(), Error>),
}

/// A plan under construction.
struct PlanBuilder<'a> {
    replica: &'a Replica,
    transaction_state: &'a Mutex<TransactionState>,
    limit: EntryLimit,
    store_host: SocketAddr,
    records: BytesMut,
    count: u32,
    decided: Vec<u64>,
    plan: TransactionPlan,
}

impl TransactionPlanner {
    /// Plans an entry: first the requests in order of arrival, then the checks that are due. Checks are left out until the leader
    /// has computed the current time from the voters' clocks. Requests that have to wait for a later entry stay in `ends`.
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
        let store_host = self.store_host;
        let config = self.dynamic_config.current();
        // After a restore, the producers that could answer may take long to return.
        let checks_max = if config.retention.is_paused { u32::MAX } else { config.transactions.checks_max };
        let (records, decided, plan) = Default::default();
        let mut builder =
            PlanBuilder { replica, transaction_state, limit, store_host, records, count: 0, decided, plan };
        let mut later = VecDeque::new();
        while let Some(pending_end) = ends.pop_front() {
            match builder
                .add_end_transaction(&pending_end.end, pending_end.received_at + patience <= now.monotonic)
            {
                EndTransactionOutcome::Planned => builder.plan.ends.push(pending_end),
                EndTransactionOutcome::NotDispatched => later.push_back(pending_end),
                EndTransactionOutcome::NextEntry => {
                    ends.push_front(pending_end);
                    break;
                }
                EndTransactionOutcome::Answered(outcome) => pending_end.complete(outcome),
            }
        }
        later.append(ends);
        *ends = later;
        let checked =
            if now.is_group_time { builder.add_due_checks(checks_max, now.monotonic) } else { Vec::new() };
        builder.finish(checked, now.time.now_ms())
    }
}

impl PlanBuilder<'_> {
    /// Returns true if the entry has space for another half message with a record of `bytes` bytes. The first one always
    /// fits.
    fn fits(&self, bytes: usize) -> bool {
        let planned = self.plan.half_messages.len();
        let op_bytes = 2 * OP_MESSAGE_BYTES_MAX + (planned + 1) * OFFSET_BYTES_MAX;
        planned == 0
            || planned < self.limit.half_messages && self.records.len() + bytes + op_bytes <= self.limit.bytes
    }

    /// Validates a request and adds its commit or rollback to the plan. If `is_old` is true, the request has waited too long for
    /// its half message, and fails instead of waiting again.
    fn add_end_transaction(&mut self, end: &EndTransaction, is_old: bool) -> EndTransactionOutcome {
        const NO_HALF_MESSAGE: Error =
            Error::EndTransactionRejected("Find prepared transaction message failed");
        let later = || match is_old {
            true => EndTransactionOutcome::Answered(Err(Error::OutcomeUnknown(
                "the transaction's half message is not dispatched yet".to_owned(),
            ))),
            false => EndTransactionOutcome::NotDispatched,
        };
        let Ok(physical_offset) = u64::try_from(end.physical_offset) else {
            return EndTransactionOutcome::Answered(Err(NO_HALF_MESSAGE));
        };
        // Read the dispatch position before looking up the record. In the other order, a half message that is dispatched between
        // the two reads would be reported as nonexistent.
        let dispatched = self.replica.store().dispatched_physical_offset();
        let Some(record) = record_at(self.replica, physical_offset) else {
            let is_ahead =
                (dispatched..self.replica.store().max_physical_offset()).contains(&physical_offset);
            return if is_ahead { later() } else { EndTransactionOutcome::Answered(Err(NO_HALF_MESSAGE)) };
        };
        let Some(message) = HalfMessage::read(&record) else {
            return EndTransactionOutcome::Answered(Err(NO_HALF_MESSAGE));
        };
        if let Err(error) = message.check(end.group.as_deref(), end.queue_offset) {
            return EndTransactionOutcome::Answered(Err(error));
        }
        if !self.fits(record.len()) {
            return EndTransactionOutcome::NextEntry;
        }
        let offset = message.queue_offset();
        {
            let transaction_state = self.transaction_state.lock();
            if offset >= transaction_state.next_half_offset() {
                return later();
            }
            match transaction_state.pending.get(offset) {
                // The transaction is already decided. As in RocketMQ, a producer's request then succeeds without effect.
                None if end.group.is_some() => return EndTransactionOutcome::Answered(Ok(())),
                None => {
                    return EndTransactionOutcome::Answered(Err(Error::EndTransactionRejected(
                        "the transaction has already been committed or rolled back",
                    )));
                }
                // An entry with this half message is in flight, so the request waits for its outcome.
                Some(half) if half.is_reserved => return later(),
                Some(_) => {}
            }
        }
        let topics = &self.replica.state().topics;
        if !end.is_commit {
            self.plan.rolled_back += 1;
        } else if let Err(error) = message.encode_committed(topics, self.store_host, &mut self.records) {
            return EndTransactionOutcome::Answered(Err(Error::Store(format!(
                "a half message cannot be encoded as a message: {error}"
            ))));
        } else {
            (self.count, self.plan.committed) = (self.count + 1, self.plan.committed + 1);
        }
        self.reserve(offset);
        self.decided.push(offset);
        EndTransactionOutcome::Planned
    }

    /// Adds a half message to the plan, and keeps other log entries from deciding or checking it meanwhile.
    fn reserve(&mut self, offset: u64) {
        self.transaction_state.lock().pending.reserve_half_message(offset);
        self.plan.half_messages.push(offset);
    }

    /// Adds the half messages that are due for a check. Those already checked `checks_max` times are discarded. Returns the
    /// offsets of the others, whose producers will be asked for the outcome.
    fn add_due_checks(&mut self, checks_max: u32, now: Duration) -> Vec<u64> {
        let mut checked = Vec::new();
        let remaining = self.limit.half_messages.saturating_sub(self.plan.half_messages.len());
        let due = {
            let transaction_state = self.transaction_state.lock();
            let due = transaction_state.pending.due_for_check(now, remaining);
            let named =
                due.into_iter().map(|(offset, half)| (offset, half, transaction_state.pending.group(&half)));
            named.collect::<Vec<_>>()
        };
        for (offset, half, group) in due {
            let record = match QueueReader::new(self.replica, TRANS_HALF_TOPIC, 0).message_at(offset) {
                Ok(record) => record,
                Err(error) => {
                    tracing::warn!(%error, offset, "a half message cannot be read; its check is postponed");
                    self.transaction_state
                        .lock()
                        .pending
                        .postpone_check(offset, now + UNREADABLE_RETRY_DELAY);
                    continue;
                }
            };
            if !self.fits(record.as_ref().map_or(0, |record| record.len())) {
                break;
            }
            self.reserve(offset);
            match record {
                Some(record) if half.checks < checks_max => {
                    checked.push(offset);
                    self.plan.checks.push(TransactionCheck {
                        group,
                        checks: half.checks + 1,
                        queue_offset: offset,
                        record,
                    });
                }
                record => {
                    tracing::warn!(
                        event = "transaction-discarded",
                        %group,
                        offset,
                        checks = half.checks,
                        "a transaction without a decision is discarded"
                    );
                    let message = record.as_ref().and_then(|record| HalfMessage::read(record));
                    let encoded = message.map(|message| {
                        message.encode_discarded(half.checks, self.store_host, &mut self.records)
                    });
                    match encoded {
                        Some(Ok(())) => self.count += 1,
                        other => tracing::error!(
                            event = "transaction-discarded",
                            offset,
                            ?other,
                            "the message of a discarded transaction cannot be kept"
                        ),
                    }
                    self.decided.push(offset);
                    self.plan.discarded += 1;
                }
            }
        }
        checked
    }

    /// Appends the op messages for the decided and the `checked` half messages, and returns the complete plan.
    fn finish(self, checked: Vec<u64>, now_ms: i64) -> TransactionPlan {
        let Self { transaction_state, store_host, mut records, mut count, decided, mut plan, .. } = self;
        plan.ops_at = (records.len(), count);
        let start: ReplayStart = transaction_state.lock().replay_start();
        for (kind, offsets) in [(OpKind::Decided, decided), (OpKind::Checked, checked)] {
            if offsets.is_empty() {
                continue;
            }
            match op_message::write_op_message(kind, offsets, start, now_ms, store_host, &mut records) {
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
