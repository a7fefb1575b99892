//! The parts of a broker that fronts use directly. Each of them does a whole job by itself. Work that needs
//! several parts is an operation of [`Broker`] instead.

use std::sync::Arc;

use super::Broker;
use crate::clients::locks::QueueLockManager;
use crate::clients::{ClientRegistry, Connection};
use crate::consume::offsets::PendingOffsets;
use crate::consume::owed::Retries;
use crate::consume::pop::PopService;
use crate::consume::pull::PullService;
use crate::consume::resets::OffsetResetter;
use crate::counters::traffic::Traffic;
use crate::metadata::{ConsumerGroupRegistry, TopicRegistry};
use crate::observe::consume_progress::ConsumeProgress;
use crate::produce::delay::DelayDelivery;
use crate::produce::send::SendEncoder;
use crate::produce::transactions::Transactions;
use crate::queue::message_search::MessageSearch;
use crate::queue::queues::QueueLookup;
use crate::replica::Replica;
use crate::retain::archiving::Archiver;
use crate::retain::retention::Retention;

impl<C: Connection> Broker<C> {
    /// Returns this member's role, log and replicated tables.
    pub fn replica(&self) -> &Arc<Replica> {
        &self.replica
    }

    /// Returns the part that creates and changes topics.
    pub fn topics(&self) -> &TopicRegistry {
        &self.topics
    }

    /// Returns the part that creates and changes consumer groups.
    pub fn consumer_groups(&self) -> &ConsumerGroupRegistry {
        &self.consumer_groups
    }

    /// Returns the part that checks sends, and encodes them as records.
    pub fn send_encoder(&self) -> &SendEncoder {
        &self.send_encoder
    }

    /// Returns the part that delivers, recalls and cancels delayed messages.
    pub fn delay(&self) -> &DelayDelivery {
        &self.delay
    }

    /// Returns the part that decides and checks transactions.
    pub fn transactions(&self) -> &Transactions {
        &self.transactions
    }

    /// Returns the part that opens retry queues, and copies messages between them.
    pub fn retries(&self) -> &Arc<Retries> {
        &self.retries
    }

    /// Returns the part that answers and holds pulls.
    pub fn pull_service(&self) -> &Arc<PullService> {
        &self.pull_service
    }

    /// Returns the part that leases messages, and ends their leases.
    pub fn pop_service(&self) -> &PopService {
        &self.pop_service
    }

    /// Returns the consumer offsets, including those that are not in the log yet.
    pub fn offsets(&self) -> &PendingOffsets {
        &self.offsets
    }

    /// Returns the part that resets and copies consumer offsets.
    pub fn resets(&self) -> &OffsetResetter {
        &self.resets
    }

    /// Returns the queue locks of orderly consumers.
    pub fn locks(&self) -> &QueueLockManager {
        &self.locks
    }

    /// Returns the part that finds offsets and messages in queues.
    pub fn queues(&self) -> &QueueLookup {
        &self.queues
    }

    /// Returns the part that finds messages by key or tag.
    pub fn message_search(&self) -> &MessageSearch {
        &self.message_search
    }

    /// Returns the part that decides when messages expire.
    pub fn retention(&self) -> &Retention {
        &self.retention
    }

    /// Returns the part that copies segments to the archive.
    pub fn archiver(&self) -> &Archiver {
        &self.archiver
    }

    /// Returns the recent message counts by queue and consumer group.
    pub fn traffic(&self) -> &Traffic {
        &self.traffic
    }

    /// Returns how far the consumer groups have come in their topics.
    pub fn consume_progress(&self) -> &ConsumeProgress<C> {
        &self.consume_progress
    }

    /// Returns the connected producers and consumers. A client opens a separate connection to each Raft
    /// group, so each broker has its own registry.
    pub fn clients(&self) -> &ClientRegistry<C> {
        &self.clients
    }
}
