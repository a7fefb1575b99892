//! The operations on stored messages that concern several parts of the broker: their arrival, their keys, their
//! transactions, their delays and their expiry.

use std::time::Duration;

use raftmq_raft::Role;
use raftmq_store::{Arrival, StoreError, TimerEntry};

use super::Broker;
use crate::clients::Connection;
use crate::error::{Error, NotServing};
use crate::metadata::dynamic_config::RetentionSettings;
use crate::produce::transactions::EndTransaction;
use crate::produce::waiting_timers::TimerKey;
use crate::retain::retention::ExpiryPreview;
use crate::state::{Topic, is_child};

impl<C: Connection> Broker<C> {
    /// Fronts batch sends until their records reach this many bytes, and submit each batch to the Raft log at once.
    /// A single larger request is submitted alone.
    pub fn submit_bytes(&self) -> usize {
        self.submit_bytes
    }

    /// Tells all parts of the broker about messages that were just dispatched to their ConsumeQueues. The store's
    /// dispatching thread calls this.
    pub fn messages_arrived(&self, arrivals: &[Arrival]) {
        self.pull_service.messages_arrived(arrivals);
        self.pop_service.messages_arrived(arrivals);
        let is_leader = self.role.borrow().role == Role::Leader;
        self.traffic.messages_arrived(arrivals, is_leader);
        self.delay.messages_arrived(arrivals);
        self.transactions.messages_arrived(arrivals);
    }

    /// Does the same for the messages of lite topics and light queues.
    pub fn child_messages_arrived(&self, arrivals: &[Arrival]) {
        self.pop_service.child_messages_arrived(arrivals);
        let light: Vec<_> = arrivals.iter().filter(|arrival| !is_child(arrival.queue_id)).cloned().collect();
        if !light.is_empty() {
            self.pull_service.messages_arrived(&light);
            self.pop_service.messages_arrived(&light);
        }
    }

    /// Counts the messages that a topic keeps, consumed or not.
    pub fn message_count(&self, topic: &Topic) -> u64 {
        let bounds = (0..topic.queues()).map(|queue_id| self.queues.offset_bounds(&topic.name, queue_id));
        bounds.map(|(min, max)| max.saturating_sub(min)).sum()
    }

    /// Returns the physical offsets of the newest `max` messages in the local log that may have a key, and were
    /// stored since `since_ms`. The index has only hashes, so the caller checks each one. May block on the disk.
    ///
    /// # Errors
    /// The index cannot be read now.
    pub fn candidates_for_key(
        &self,
        topic: &str,
        key: &str,
        since_ms: i64,
        max: usize,
    ) -> Result<Vec<u64>, StoreError> {
        self.views.index.query_with_repair(self.replica.store(), (topic, key), (since_ms, i64::MAX), max)
    }

    /// Returns the store time and the physical offset of the message whose key has entered the index last.
    pub fn newest_indexed_message(&self) -> Option<(i64, u64)> {
        self.views.index.newest_message()
    }

    /// Returns the longest delay that a message may have now.
    pub fn delay_max(&self) -> Duration {
        self.waiting_room.delay_max(self.dynamic_config.current().allowed_timer_delay())
    }

    /// Returns the first `max` messages after a key that wait for their delivery time. Some of them may be
    /// recalled. May block on the disk.
    ///
    /// # Errors
    /// The index, the queue or the log cannot be read now.
    pub fn waiting_timers(&self, after: TimerKey, max: usize) -> Result<Vec<TimerEntry>, StoreError> {
        self.timers.read_due(after, i64::MAX, u64::MAX, max)
    }

    /// Commits or rolls back the transaction with this unique key. One that has ended already stays as it is. Returns false if the
    /// topic has no such half message. The lookup needs no memory of the send, so every leader can do it.
    ///
    /// # Errors
    /// This member is not the leader, the decision is not stored, or a commit cannot deliver its message.
    pub async fn end_transaction_by_key(
        &self,
        topic: &str,
        unique_key: &str,
        is_commit: bool,
    ) -> Result<bool, Error> {
        self.replica.leader_term()?;
        let is_complete = self.replica.wait_until_visible().await;
        let search = self.message_search.clone();
        let topic = topic.to_owned();
        let key = unique_key.to_owned();
        let open = self.transactions.open_transactions();
        let replica = self.replica.clone();
        let find = move || {
            EndTransaction::find(&search, &topic, key, is_commit, |key| open.find(&replica, &topic, key))
        };
        let found = self.threads.run(find).await;
        match found.ok_or_else(|| Error::Store("the search for the half message has failed".to_owned()))?? {
            Some(end) => self.transactions.end_transaction(end)?.await.map(|()| true),
            None if is_complete => Ok(false),
            None => Err(NotServing::NotReady.into()),
        }
    }

    /// Counts the messages of applications that other settings, or other attributes of one topic, would let
    /// expire. It may block on the disk, and has to run [with the archive's loads](crate::Replica::read).
    ///
    /// # Errors
    /// The broker group's time is unknown, or the messages cannot be read now.
    pub fn preview_expiry(
        &self,
        settings: RetentionSettings,
        topic: Option<Topic>,
    ) -> Result<ExpiryPreview, Error> {
        let topics = self.replica.store().topics().into_iter().map(|name| name.to_string());
        let topics: Vec<_> = topics.filter(|name| !self.topics.is_system_topic(name)).collect();
        self.retention.preview(&self.transactions.open_transactions(), &topics, settings, topic)
    }
}
