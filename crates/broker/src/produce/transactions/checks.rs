//! Hands the due checks to the front that sends them, and learns which of them were sent.
//!
//! A check counts only once it was sent to a producer, so it enters the log afterwards. If the leader changes in between, the
//! producers are asked once more.

use std::sync::Arc;

use bytes::BytesMut;
use raftmq_message::topic::TRANS_HALF_TOPIC;
use raftmq_store::LogSlice;

use super::plan::{DueCheck, SentCheck};
use super::records::HalfMessage;
use super::service::Transactions;
use crate::limits::PENDING_END_TRANSACTIONS_MAX;
use crate::queue::reader::QueueReader;
use crate::replica::Replica;

/// A due check with its half message.
#[derive(Debug)]
pub struct TransactionCheck {
    /// The producer group.
    pub group: Arc<str>,
    /// Number of checks, including this one.
    checks: u32,
    /// Selects the producer. Unlike the number of checks, it also advances when a check could not be sent.
    pub turn: u32,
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

impl DueCheck {
    /// May block on the disk.
    fn read(self, replica: &Replica) -> Option<TransactionCheck> {
        let Self { group, checks, turn, queue_offset: offset } = self;
        let stored = QueueReader::new(replica, TRANS_HALF_TOPIC, 0).message_at(offset).inspect_err(|error| {
            tracing::warn!(%error, offset, "a half message cannot be read; its check is postponed");
        });
        Some(TransactionCheck { group, checks, turn, record: stored.ok()?? })
    }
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

impl Transactions {
    /// Waits for the next half messages whose producers have to be asked for the outcome. Half messages can wait for days, so they
    /// are read only if `has_producer` accepts their producer group.
    pub async fn next_checks(&self, has_producer: impl Fn(&str) -> bool) -> Option<Vec<TransactionCheck>> {
        let mut due = self.check_receiver.lock().await.recv().await?;
        due.retain(|check| has_producer(&check.group));
        let replica = self.replica.clone();
        let read = move || due.into_iter().filter_map(|check| check.read(&replica)).collect::<Vec<_>>();
        Some(self.threads.run(read).await.unwrap_or_default())
    }

    /// Counts a check that was sent to a producer, unless it may have been dropped there. `queue_offset` names its half message.
    pub fn count_sent_check(&self, queue_offset: u64, sent: SentCheck) {
        let mut checks = self.planner.sent_checks.lock();
        if checks.len() < PENDING_END_TRANSACTIONS_MAX {
            checks.entry(queue_offset).and_modify(|known| *known = sent.max(*known)).or_insert(sent);
        }
        self.wake.notify_one();
    }
}
