//! Accepts requests from producers and operators to commit or roll back half messages. A transaction is *decided* once it is
//! committed, rolled back or discarded. A *check* asks a producer for the outcome of an undecided transaction.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use parking_lot::Mutex;
use raftmq_message::topic::{GROUP_NAME_LEN_MAX, TRANS_HALF_TOPIC, TRANS_OP_HALF_TOPIC};
use raftmq_store::{Arrival, LogSlice};
use raftmq_world::{Clock as _, Threads};
use tokio::sync::{Notify, mpsc, oneshot};

use super::end_transaction::{EndRequest, EndTransaction, ONLY_RESENDABLE, PendingEndTransaction};
use super::half_message_limit::HalfMessageLimit;
use super::plan::{DueCheck, EntryLimit, TransactionPlanner};
use super::records::WRONG_GROUP;
use super::replay::TransactionState;
use crate::env::BrokerEnv;
use crate::error::{Error, LimitReached};
use crate::limits::{PENDING_END_TRANSACTIONS_MAX, TRANSACTIONS_PER_ENTRY};
use crate::metadata::dynamic_config::DynamicConfigStore;
use crate::produce::group_clock::GroupClock;
use crate::queue::message_search::MessageSearch;
use crate::replica::Replica;

/// At most this many batches of checks wait to be sent to producers.
const CHECK_QUEUE_LEN: usize = 2;

/// Numbers of decided and checked transactions since this process started, counted while this member was the
/// leader.
#[derive(Debug, Default)]
pub struct TransactionCounts {
    /// Committed transactions.
    pub committed: AtomicU64,
    /// Transactions that were rolled back.
    pub rolled_back: AtomicU64,
    /// Checks sent to producers.
    pub checked: AtomicU64,
    /// Transactions that were discarded because no producer decided them in time.
    pub discarded: AtomicU64,
}

/// Tracks the pending transactions of one Raft group, and decides them while this member is the leader.
pub struct Transactions {
    pub(super) replica: Arc<Replica>,
    pub(super) planner: TransactionPlanner,
    pub(super) full_limit: EntryLimit,
    pub(super) transaction_state: Arc<Mutex<TransactionState>>,
    pub(super) pending_ends: Mutex<VecDeque<PendingEndTransaction>>,
    /// Notified when a half message, an op message or a request has arrived.
    pub(super) wake: Notify,
    pub(super) half_message_limit: Arc<HalfMessageLimit>,
    pub(super) counts: TransactionCounts,
    pub(super) check_sender: mpsc::Sender<Vec<DueCheck>>,
    pub(super) check_receiver: tokio::sync::Mutex<mpsc::Receiver<Vec<DueCheck>>>,
    pub(super) clock: GroupClock,
    pub(super) threads: Arc<dyn Threads>,
}

impl Transactions {
    /// Creates the service. `store_host` is the address at which clients reach this member. Decisions share
    /// a log entry up to `entry_bytes`.
    pub(crate) fn new(
        replica: Arc<Replica>,
        dynamic_config: Arc<DynamicConfigStore>,
        search: Arc<MessageSearch>,
        store_host: SocketAddr,
        entry_bytes: usize,
        half_message_limit: Arc<HalfMessageLimit>,
        env: &BrokerEnv,
    ) -> Self {
        let (check_sender, check_receiver) = mpsc::channel(CHECK_QUEUE_LEN);
        Self {
            clock: GroupClock::new(replica.group().clone()),
            replica,
            planner: TransactionPlanner {
                store_host,
                dynamic_config: dynamic_config.clone(),
                search,
                sent_checks: Arc::default(),
            },
            full_limit: EntryLimit { half_messages: TRANSACTIONS_PER_ENTRY, bytes: entry_bytes },
            transaction_state: Arc::new(Mutex::new(TransactionState::new(dynamic_config))),
            pending_ends: Mutex::default(),
            wake: Notify::new(),
            half_message_limit,
            counts: TransactionCounts::default(),
            check_sender,
            check_receiver: tokio::sync::Mutex::new(check_receiver),
            threads: env.threads.clone(),
        }
    }

    /// Wakes the task that tracks pending transactions if the new messages include half messages or op messages. The store's
    /// dispatch thread calls this.
    pub fn messages_arrived(&self, arrivals: &[Arrival]) {
        let is_ours = |arrival: &Arrival| [TRANS_HALF_TOPIC, TRANS_OP_HALF_TOPIC].contains(&&*arrival.topic);
        if arrivals.iter().any(is_ours) {
            self.wake.notify_one();
        }
    }

    /// Commits a half message or rolls it back. The request is queued before this returns; the returned future completes when the
    /// decision is stored. A discarded half message can still be decided, once. One that is committed or rolled back stays as
    /// it is, which counts as success if the request is from a producer.
    ///
    /// # Errors
    /// This member is not the leader, there is no such half message, or a commit cannot deliver its message.
    pub fn end_transaction(
        &self,
        end: EndTransaction,
    ) -> Result<impl Future<Output = Result<(), Error>> + Send + use<>, Error> {
        self.replica.leader_term()?;
        if end.group.as_ref().is_some_and(|group| group.len() > GROUP_NAME_LEN_MAX) {
            return Err(Error::EndTransactionRejected(WRONG_GROUP));
        }
        self.enqueue(EndRequest::Half(end))
    }

    /// Commits the transaction of a message in the topic of discarded transactions. Returns false if that is not possible, but
    /// nothing speaks against sending a copy of the message.
    ///
    /// # Errors
    /// This member is not the leader, or the transaction was committed or rolled back after it was discarded.
    pub async fn commit_discarded(&self, copy: LogSlice) -> Result<bool, Error> {
        self.replica.leader_term()?;
        match self.enqueue(EndRequest::Discarded(copy))?.await {
            Err(error) if error == ONLY_RESENDABLE => Ok(false),
            outcome => outcome.map(|()| true),
        }
    }

    fn enqueue(
        &self,
        end: EndRequest,
    ) -> Result<impl Future<Output = Result<(), Error>> + Send + use<>, Error> {
        let (reply, outcome) = oneshot::channel();
        {
            let mut ends = self.pending_ends.lock();
            if ends.len() >= PENDING_END_TRANSACTIONS_MAX {
                return Err(LimitReached::PendingEnds(PENDING_END_TRANSACTIONS_MAX).into());
            }
            ends.push_back(PendingEndTransaction { end, received_at: self.clock.monotonic(), reply });
        }
        self.wake.notify_one();
        Ok(async {
            outcome.await.unwrap_or_else(|_| Err(Error::OutcomeUnknown("the broker has ended".to_owned())))
        })
    }

    /// Commits or rolls back the half message at this offset in the queue of half messages, whatever its producer group.
    /// Used by operators.
    ///
    /// # Errors
    /// This member is not the leader, or no half message is pending at the offset.
    pub async fn resolve(&self, queue_offset: u64, is_commit: bool) -> Result<(), Error> {
        self.replica.leader_term()?;
        let transaction_state = self.transaction_state.clone();
        // The lock is taken on a thread that may block, because the reader of the transaction queues holds it while waiting
        // for the disk.
        let half =
            self.threads.run(move || transaction_state.lock().pending.get(queue_offset).copied()).await;
        let half = half.flatten().ok_or(Error::EndTransactionRejected("no such transaction is pending"))?;
        // The casts cannot overflow, because both offsets stay below 2^63.
        let queue_offset = queue_offset as i64;
        let physical_offset = half.physical_offset as i64;
        self.end_transaction(EndTransaction { group: None, queue_offset, physical_offset, is_commit })?.await
    }

    /// Returns the numbers of decided and checked transactions.
    pub fn counts(&self) -> &TransactionCounts {
        &self.counts
    }
}
