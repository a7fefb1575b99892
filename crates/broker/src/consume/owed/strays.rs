//! Gives away and takes *strays*: retries on a broker group that lacks their topic, where consumers that pop never come.
//!
//! The routing task defers a stray. Once its topic is popped elsewhere, the deploy task releases it into the queue of its pair, from
//! where it goes to that broker group. The giver passes it only after the taker has stored it, so a failure in between doubles it.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use raftmq_message::RecordView;

use super::retries::{Copies, Retries};
use crate::consume::topics_elsewhere::{PopPlaces, PoppedTopics};
use crate::error::Error;
use crate::leader::{Entry, Leadership};
use crate::produce::send::FailedDelivery;
use crate::queue::retry_queues::{GroupTopic, is_retry_queue};
use crate::state::{PopQueue, perm};

/// A batch takes no further record that would bring it above this size.
const BATCH_BYTES: usize = 128 << 10;
const BATCH_MESSAGES_MAX: usize = 256;

/// A consumer group, and a topic that it pops.
#[derive(Clone, Debug)]
pub struct StrayPair {
    pub group: String,
    pub topic: String,
}

impl StrayPair {
    fn as_pair(&self) -> GroupTopic<'_> {
        GroupTopic { group: &self.group, topic: &self.topic }
    }
}

/// The first unread strays of one queue.
pub struct StrayBatch {
    pub records: Vec<Vec<u8>>,
    queue: PopQueue,
    offsets: Range<u64>,
    /// Tells whether the queue was deleted and has got other messages since.
    first_position: Option<u64>,
}

impl Retries {
    /// Notes what the consumer groups pop on the other broker groups, whose names are the keys.
    pub fn set_popped_elsewhere(&self, reports: BTreeMap<String, PoppedTopics>) {
        let mut places = PopPlaces::new();
        for (broker, report) in reports {
            for (group, topics) in report {
                for topic in topics.into_iter().filter(|topic| self.lacks(topic)) {
                    places.entry(group.clone()).or_default().entry(topic).or_default().push(broker.clone());
                }
            }
        }
        self.topics_elsewhere.set_popped(places);
    }

    pub(crate) fn popped_topics(&self) -> PoppedTopics {
        self.offsets.readers.popped_topics()
    }

    /// Returns the pairs whose strays are ready to go, each with the broker groups on which it pops.
    pub fn stray_pairs(&self) -> Vec<(StrayPair, Vec<String>)> {
        let mut pairs = Vec::new();
        for (group, topics) in &*self.topics_elsewhere.popped() {
            for (topic, brokers) in topics {
                let pair = StrayPair { group: group.clone(), topic: topic.clone() };
                pairs.extend(self.queue_with_strays(&pair).map(|_| (pair, brokers.clone())));
            }
        }
        pairs
    }

    fn queue_with_strays(&self, pair: &StrayPair) -> Option<PopQueue> {
        let state = self.replica.state();
        let names = pair.as_pair().queues(state).filter(|_| !state.topics.has(&pair.topic));
        let mut queues = names.flat_map(|name| self.queues_of(&pair.group, &name));
        queues.find(|queue| state.pops.cursor(queue).is_some() && !self.unread(queue).is_empty())
    }

    /// # Errors
    /// A message cannot be read now.
    pub async fn next_strays(self: &Arc<Self>, pair: &StrayPair) -> Result<Option<StrayBatch>, Error> {
        let Some(queue) = self.queue_with_strays(pair) else { return Ok(None) };
        self.read(move |retries| retries.read_strays(queue)).await.map(Some)
    }

    fn read_strays(&self, queue: PopQueue) -> Result<StrayBatch, Error> {
        let unread = self.unread(&queue);
        let mut offsets = unread.start..unread.start;
        let first_position = self.position_of(&queue, offsets.start);
        let mut records = Vec::new();
        let mut bytes = 0;
        for offset in unread.take(self.read_max(&queue, offsets.start, BATCH_MESSAGES_MAX)) {
            if let Some(record) = self.read_own(&queue, offset, |record| Some(record.bytes().to_vec()))? {
                bytes += record.len();
                if bytes > BATCH_BYTES && !records.is_empty() {
                    break;
                }
                records.push(record);
            }
            offsets.end = offset + 1;
        }
        Ok(StrayBatch { records, queue, offsets, first_position })
    }

    fn position_of(&self, queue: &PopQueue, offset: u64) -> Option<u64> {
        Some(self.replica.store().queue(&queue.topic, queue.queue_id)?.get(offset)?.physical_offset)
    }

    /// Passes a batch that another broker group has taken. Returns false if its queue has changed meanwhile.
    ///
    /// # Errors
    /// This member is not the leader, or the change is not stored.
    pub async fn pass_strays(&self, batch: StrayBatch) -> Result<bool, Error> {
        let StrayBatch { queue, offsets, first_position, .. } = batch;
        let mut leadership = Leadership::current(&self.replica)?;
        let mut lock = leadership.lock_copies().await;
        let is_same = self.position_of(&queue, offsets.start) == first_position;
        let none = Copies { end: offsets.end, ..Copies::default() };
        Ok(is_same && self.pass(&mut lock, queue, offsets.start, none).await?)
    }

    /// Stores the strays of another broker group as pop retries of their pair.
    ///
    /// # Errors
    /// The pair cannot read them here, this member is not the leader, or they are not stored.
    pub async fn take_strays(&self, pair: &StrayPair, records: &[RecordView<'_>]) -> Result<(), Error> {
        let StrayPair { group, topic } = pair;
        let state = self.replica.state();
        let mut leadership = Leadership::current(&self.replica)?;
        let lock = leadership.lock_copies().await;
        let settings = state.topics.existing_topic(topic)?;
        if !state.groups.has(group) {
            return Err(Error::NoGroup(group.clone()));
        }
        if settings.perm & perm::READ == 0 || settings.read_queues == 0 || is_retry_queue(topic) {
            return Err(Error::ChangeRejected(format!("consumers cannot pop {topic} on this broker group")));
        }
        if state.handover.change().is_some() {
            return Err(Error::ChangeRejected("this broker group is being retired".to_owned()));
        }
        let target = self.queue_for(pair.as_pair());
        let mut copies = Copies::default();
        for record in records {
            let delivery = FailedDelivery::of_retry(group, record);
            copies.push(self.encoder.try_copy_failed(&delivery, target.clone(), record)?);
        }
        if copies.entry.count > 0 {
            self.open_queues(group, &copies).await?;
            lock.write(Entry::Messages(copies.entry)).await.stored()?;
        }
        Ok(())
    }
}
