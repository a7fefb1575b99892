//! Encoding of sent messages, including those that a consumer sends back.
//!
//! | module | content |
//! |---|---|
//! | `message` | checks of a send request, and its records |
//! | `send_back` | the copy of a message that a consumer sends back |
//! | `resend` | the copy of a dead letter that an operator resends |
//! | `adoption` | the copy of a message that a retiring broker group hands over |
//! | `failed_delivery` | the copy of a message that a consumer pops and does not acknowledge |
//! | `redirect` | system topics for delayed messages and half messages; dead letter topics |
//! | `broker_properties` | the properties that clients cannot set |
//! | `dead_letter` | decides which messages are dead letters |
//! | `dedup` | search for the stored messages that a retried send duplicates |
//! | `records` | settings, buffers and errors that the other modules share |

mod adoption;
mod broker_properties;
mod dead_letter;
mod dedup;
mod failed_delivery;
mod message;
mod records;
mod redirect;
mod resend;
mod send_back;

use std::sync::Arc;

pub use broker_properties::remove_broker_properties;
pub use dedup::{DUPLICATE_CANDIDATES_MAX, SendTimes, StoredDuplicate};
pub(crate) use failed_delivery::{FailedDelivery, MessageCopy};
pub use message::{SendRequest, TopicCache};
pub(crate) use records::SendLimits;
pub(crate) use records::SendSettings;
pub use records::{BufferPosition, EncodedSend, MissingTarget, REGION_NAME, RecordBuffer, SendError};
pub use resend::resent_from;
pub use send_back::SendBack;
pub(crate) use send_back::{origin_message_id, origin_topic};

use raftmq_message::RecordView;
use raftmq_message::properties::names;
use raftmq_message::topic::retry_topic;
use raftmq_store::IndexFiles;

use crate::clients::locks::QueueLockManager;
use crate::error::{Error, NotServing};
use crate::produce::group_clock::GroupClock;
use crate::replica::Replica;
use crate::state::{ProducerKeys, Views};

/// Validates send requests and encodes them as CommitLog records.
pub struct SendEncoder {
    replica: Arc<Replica>,
    locks: Arc<QueueLockManager>,
    settings: SendSettings,
    keys: Arc<ProducerKeys>,
    index: Arc<IndexFiles>,
}

impl SendEncoder {
    pub(crate) fn new(
        replica: Arc<Replica>,
        locks: Arc<QueueLockManager>,
        settings: SendSettings,
        views: &Views,
    ) -> Self {
        let settings = SendSettings {
            group_clock: Some(GroupClock::new(replica.group().clone())),
            replica: Some(replica.clone()),
            ..settings
        };
        Self { replica, locks, settings, keys: views.keys.clone(), index: views.index.clone() }
    }

    /// Validates a send and appends its records to `out.bytes`. Unless it is a batch, also appends its unique key to `out.keys`.
    /// Leaves `out` unchanged on an error.
    pub fn encode_send(
        &self,
        cache: &mut TopicCache,
        send: &SendRequest<'_>,
        out: &mut RecordBuffer,
    ) -> Result<EncodedSend, SendError> {
        let state = self.replica.state();
        // A broker group that is about to be deleted cannot rely on the permissions in its routes.
        if state.handover.change().is_some() && state.topics.has(send.topic) {
            return Err(Error::Forbidden("sending").into());
        }
        self.encode_for_comparison(cache, send, out)
    }

    /// Like [`Self::encode_send`], but also during a handover. The records are only for [`Self::find_duplicates`].
    pub fn encode_for_comparison(
        &self,
        cache: &mut TopicCache,
        send: &SendRequest<'_>,
        out: &mut RecordBuffer,
    ) -> Result<EncodedSend, SendError> {
        let holds_locks = |group: &str| self.locks.has_locks(group);
        let state = self.replica.state();
        let keys = &self.keys;
        message::encode_send(&self.settings, state, keys, holds_locks, cache, send, out)
    }

    /// Finds the messages that earlier attempts of this send have stored, newest first. Only messages that are already in
    /// the index are found. May wait for the disk.
    pub fn find_duplicates(&self, records: &[u8]) -> Result<Vec<StoredDuplicate>, Error> {
        let topic = dedup::topic_of(records).and_then(|topic| self.replica.state().topics.get(topic));
        let span = self.keys.window().span;
        let span = topic.and_then(|topic| topic.dedup_window()).map_or(span, |window| window.min(span));
        // If the Raft group's time is unknown, so is the start of the deduplication window, and messages of any age are
        // compared.
        let since_ms = self.replica.group().time().map_or(0, |time| time.cutoff_ms(span));
        let store = self.replica.store();
        self.keys.load_missing_keys(store, since_ms);
        let found = dedup::find_duplicates(store, &self.index, records, since_ms);
        // If the unreadable data is being repaired from other members, return an error that lets the producer retry.
        found.map_err(|error| match store.is_being_repaired(&error) {
            true => NotServing::Corrupt(error.to_string()).into(),
            false => error.into(),
        })
    }

    /// Checks a message that a consumer sends back and appends the record for its retry or dead letter topic.
    /// Writes nothing on an error.
    pub fn send_back(
        &self,
        send_back: &SendBack<'_>,
        out: &mut RecordBuffer,
    ) -> Result<EncodedSend, SendError> {
        send_back::encode_send_back(&self.settings, &self.replica, send_back, out)
    }

    /// Appends a copy of a dead letter for the queue that its consumer group reads. Writes nothing on an error.
    pub fn resend(
        &self,
        group: &str,
        dead_letter: &RecordView<'_>,
        out: &mut RecordBuffer,
    ) -> Result<EncodedSend, SendError> {
        resend::encode_resend(&self.settings, &self.replica, group, dead_letter, out)
    }

    /// Returns true if a dead letter is known to have been resent to the retries of its consumer group. May block on the disk.
    pub(crate) fn has_resent(&self, group: &str, dead_letter: &RecordView<'_>) -> bool {
        let Some(id) = dead_letter.property(names::UNIQ_KEY) else { return false };
        let store = self.replica.store();
        let stored_ms = (dead_letter.store_timestamp_ms(), i64::MAX);
        let found = self.index.query_with_repair(
            store,
            (&retry_topic(group), id),
            stored_ms,
            DUPLICATE_CANDIDATES_MAX,
        );
        let position = dead_letter.physical_offset().cast_unsigned();
        let is_copy =
            |slice: &[u8]| RecordView::parse(slice).is_ok_and(|copy| resent_from(&copy) == Some(position));
        found
            .iter()
            .flatten()
            .filter_map(|at| store.record_at(*at))
            .any(|record| is_copy(&record.into_slice()))
    }

    /// Appends a copy of another broker group's dead letter, or of its delayed message that is due at `due_ms`.
    ///
    /// # Errors
    /// The copy does not fit into an entry. Nothing is written then.
    pub(crate) fn adopt(
        &self,
        record: &RecordView<'_>,
        due_ms: Option<i64>,
        out: &mut RecordBuffer,
    ) -> Result<(), Error> {
        adoption::encode_adopted(&self.settings, record, due_ms, out).map(drop)
    }

    /// Returns a message's copy for a retry queue or the dead-letter topic; `None` if no entry can hold it.
    pub(crate) fn copy_failed(
        &self,
        delivery: &FailedDelivery<'_>,
        topic: String,
        record: &RecordView<'_>,
    ) -> Option<MessageCopy> {
        let log = |error: &Error| {
            tracing::error!(
                event = "unconsumed-expired",
                group = delivery.group,
                topic = record.topic(),
                offset = record.queue_offset(),
                "a message that needs a retry is dropped: {error}"
            );
        };
        self.try_copy_failed(delivery, topic, record).inspect_err(log).ok()
    }

    /// Like [`Self::copy_failed`], for a caller that keeps the message if no entry can hold its copy.
    pub(crate) fn try_copy_failed(
        &self,
        delivery: &FailedDelivery<'_>,
        topic: String,
        record: &RecordView<'_>,
    ) -> Result<MessageCopy, Error> {
        let queue_id = delivery.priority_queue(&self.replica, &topic, record).unwrap_or(0);
        delivery.copy(&self.settings, topic, queue_id, record)
    }

    /// Returns true if a message is in this member's log but not yet dispatched to its ConsumeQueue. A consumer may have
    /// received it from a member that is further ahead.
    pub fn is_undispatched(&self, physical_offset: i64) -> bool {
        let store = self.replica.store();
        let undispatched = store.dispatched_physical_offset()..store.max_physical_offset();
        u64::try_from(physical_offset).is_ok_and(|offset| undispatched.contains(&offset))
    }
}
