//! Opens retry queues, and copies messages between them.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use raftmq_message::RecordView;
use raftmq_message::child::is_light_queue;
use raftmq_message::properties::names;
use raftmq_message::topic::{dlq_topic, group_of_dlq_topic, is_dead_letter_queue, retry_topic};
use raftmq_raft::Purpose;
use raftmq_world::Threads;

use crate::consume::offsets::PendingOffsets;
use crate::consume::topics_elsewhere::TopicsElsewhere;
use crate::error::Error;
use crate::leader::{Entry, Leadership, MessageEntry};
use crate::limits::LEASE_END_BYTES_MAX;
use crate::metadata::TopicRegistry;
use crate::produce::send::{FailedDelivery, MessageCopy, SendEncoder};
use crate::queue::queues::read_all;
use crate::queue::reader::QueueReader;
use crate::queue::retry_names::retried_topic;
use crate::queue::retry_queues::{GroupTopic, addressee, is_retry_queue, retry_queue_count};
use crate::replica::Replica;
use crate::state::{PopCommand, PopQueue, Pops, RETRIES_FEATURE_LEVEL};

/// One entry moves at most this many messages.
const MOVED_PER_ENTRY_MAX: usize = 1024;
/// It moves this many if they are archived.
const ARCHIVED_PER_ENTRY_MAX: usize = 32;

/// The retries of all groups.
pub struct Retries {
    pub(crate) replica: Arc<Replica>,
    topics: Arc<TopicRegistry>,
    pub(super) offsets: Arc<PendingOffsets>,
    pub(crate) encoder: Arc<SendEncoder>,
    pub(super) topics_elsewhere: Arc<TopicsElsewhere>,
    threads: Arc<dyn Threads>,
    /// An entry takes no more copies once it has this many bytes.
    pub(crate) entry_bytes: usize,
}

/// The place to which the retries of a queue are copied.
#[derive(Clone)]
pub(super) enum Destination {
    /// The queue of each message's pair. Those of a topic that may be on another broker group are deferred.
    Popped,
    /// The topic from which the group pulls its retries. Those of the topic `except` are dropped.
    Pulled { except: Option<String> },
}

/// The fate of one retry that leaves its place.
enum Target {
    Topic(String),
    Deferred,
    Dropped,
}

/// The copies of consecutive messages of a retry queue.
#[derive(Default)]
pub(super) struct Copies {
    pub(super) entry: MessageEntry,
    /// The offset after the last message that was looked at.
    pub(super) end: u64,
    /// The offsets of the messages that stay owed without a copy.
    pub(super) deferred: Vec<u64>,
    pub(super) queues: BTreeSet<(String, u32)>,
}

impl Copies {
    /// Returns the size of their entry.
    pub(super) fn bytes(&self) -> usize {
        self.entry.records.len() + size_of_val(&*self.deferred) + LEASE_END_BYTES_MAX
    }

    pub(super) fn push(&mut self, copy: MessageCopy) {
        self.entry.records.extend_from_slice(&copy.record);
        self.entry.count += 1;
        self.queues.insert((copy.topic, copy.queue_id));
    }
}

impl Retries {
    pub(crate) fn new(
        replica: Arc<Replica>,
        topics: Arc<TopicRegistry>,
        offsets: Arc<PendingOffsets>,
        encoder: Arc<SendEncoder>,
        topics_elsewhere: Arc<TopicsElsewhere>,
        threads: Arc<dyn Threads>,
        entry_bytes: usize,
    ) -> Self {
        Self { replica, topics, offsets, encoder, topics_elsewhere, threads, entry_bytes }
    }

    /// Returns false while the group may return to a release that knows no spare names and no cutoffs.
    pub(super) fn is_upgraded(&self) -> bool {
        self.replica.group().feature_level() >= RETRIES_FEATURE_LEVEL
    }

    /// Returns the queue for a pair's next retry.
    pub(crate) fn queue_for(&self, pair: GroupTopic<'_>) -> String {
        let state = self.replica.state();
        let usual = pair.usual_name();
        if !self.is_upgraded() {
            return usual;
        }
        // Another group's retries may have become due there after the topic was deleted.
        let has_leftovers = !state.topics.has(&usual) && self.replica.store().queue(&usual, 0).is_some();
        if has_leftovers { pair.spare_name() } else { pair.unshared_queue(state) }
    }

    /// Creates a topic for a group's retries or dead letters, with all queues up to `queue_id`. A pair gets
    /// its offsets in the same change and whatever `max_offsets` says, because they are the proof that it is
    /// owed these messages.
    pub(crate) async fn open(&self, group: &str, name: &str, queue_id: u32) -> Result<(), Error> {
        let is_new = GroupTopic::of_queue(group, name).is_some()
            && retry_queue_count(self.replica.state(), group, name) <= queue_id;
        let start = is_new.then(|| start_command(group, name, (0..=queue_id).map(|id| (id, 0)).collect()));
        self.topics.create_topic_for_copies(name, queue_id + 1, start).await
    }

    /// Gives a group an offset in a queue, unless it has one.
    pub(crate) async fn start(
        &self,
        leadership: &Leadership,
        queue: &PopQueue,
        offset: u64,
    ) -> Result<(), Error> {
        if self.replica.state().offsets.get(&queue.group, &queue.topic, queue.queue_id).is_none() {
            let start = start_command(&queue.group, &queue.topic, vec![(queue.queue_id, offset)]);
            leadership.write(Entry::command::<Pops>(Purpose::Consumption, &start)?).in_time().await?;
        }
        Ok(())
    }

    /// Runs `read` as [`Replica::read`] does.
    pub(crate) async fn read<T: Send + 'static>(
        self: &Arc<Self>,
        read: impl FnOnce(&Self) -> Result<T, Error> + Clone + Send + 'static,
    ) -> Result<T, Error> {
        let retries = self.clone();
        self.replica.read(move |_| read(&retries)).await?
    }

    /// Loads the next unread retries of a queue if they are archived. A caller does this before it takes a
    /// lock, so that a store which is away holds up no other group.
    pub(super) async fn load_unread(self: &Arc<Self>, queue: &PopQueue) -> Result<(), Error> {
        let unread = self.unread(queue);
        if self.reader(queue).is_archived(unread.start) {
            let queue = queue.clone();
            let load = move |retries: &Self| {
                let offsets = unread.take(ARCHIVED_PER_ENTRY_MAX);
                read_all(offsets.map(|offset| retries.read_own(&queue, offset, |_| Some(()))))
            };
            self.read(load).await?;
        }
        Ok(())
    }

    fn reader<'a>(&'a self, queue: &'a PopQueue) -> QueueReader<'a> {
        QueueReader::new(&self.replica, &queue.topic, queue.queue_id)
    }

    /// Limits the messages that one read takes from an offset on, as each archived one may need a block.
    pub(crate) fn read_max(&self, queue: &PopQueue, from: u64, local_max: usize) -> usize {
        if self.reader(queue).is_archived(from) { ARCHIVED_PER_ENTRY_MAX } else { local_max }
    }

    /// Runs work that does not wait for the archive.
    pub(crate) async fn on_thread<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Self) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        let retries = self.clone();
        let failed = || Error::Store("the thread that reads messages has failed".to_owned());
        self.threads.run(move || work(&retries)).await.ok_or_else(failed)?
    }

    /// Calls `read` with a message if it exists and is meant for the queue's group. May block on the disk.
    pub(super) fn read_own<T>(
        &self,
        queue: &PopQueue,
        offset: u64,
        read: impl FnOnce(&RecordView<'_>) -> Option<T>,
    ) -> Result<Option<T>, Error> {
        let slice = self.reader(queue).unexpired_message(offset)?;
        let record = slice.as_ref().and_then(|slice| RecordView::parse(slice).ok());
        Ok(record.filter(|record| addressee(record) == Some(&queue.group)).as_ref().and_then(read))
    }

    /// Returns copies of the first messages in `offsets`, as many as fit an entry, and opens their queues.
    pub(super) async fn copy(
        self: &Arc<Self>,
        queue: &PopQueue,
        offsets: Range<u64>,
        destination: Destination,
    ) -> Result<Copies, Error> {
        let source = queue.clone();
        let copies = self.read(move |retries| retries.encode(&source, offsets, &destination)).await?;
        self.open_queues(&queue.group, &copies).await?;
        Ok(copies)
    }

    pub(super) async fn open_queues(&self, group: &str, copies: &Copies) -> Result<(), Error> {
        for (topic, queue_id) in &copies.queues {
            self.open(group, topic, *queue_id).await?;
        }
        Ok(())
    }

    fn encode(&self, queue: &PopQueue, offsets: Range<u64>, to: &Destination) -> Result<Copies, Error> {
        let first = offsets.start;
        let mut copies = Copies { end: first, ..Copies::default() };
        for offset in offsets.take(self.read_max(queue, copies.end, MOVED_PER_ENTRY_MAX)) {
            if offset > first && copies.bytes() > self.entry_bytes {
                break;
            }
            let copy =
                self.read_own(queue, offset, |record| match self.target_of(&queue.group, record, to) {
                    Target::Topic(topic) => self.encoder.copy_failed(
                        &FailedDelivery::of_retry(&queue.group, record),
                        topic,
                        record,
                    ),
                    Target::Deferred => {
                        copies.deferred.push(offset);
                        None
                    }
                    Target::Dropped => None,
                })?;
            if let Some(copy) = copy {
                if offset > first && copies.bytes() + copy.record.len() > self.entry_bytes {
                    break;
                }
                copies.push(copy);
            }
            copies.end = offset + 1;
        }
        Ok(copies)
    }

    fn target_of(&self, group: &str, record: &RecordView<'_>, to: &Destination) -> Target {
        let state = self.replica.state();
        match to {
            Destination::Pulled { except: Some(except) } if retried_topic(record) == Some(except) => {
                Target::Dropped
            }
            Destination::Pulled { .. } => Target::Topic(retry_topic(group)),
            Destination::Popped => {
                match self.likely_topic(group, record).filter(|topic| !is_retry_queue(topic)) {
                    Some(topic) if state.topics.has(&topic) => {
                        Target::Topic(self.queue_for(GroupTopic { group, topic: &topic }))
                    }
                    Some(topic) if self.may_be_elsewhere(group, &topic) && state.deferred.has_room(group) => {
                        Target::Deferred
                    }
                    _ => Target::Topic(dlq_topic(group)),
                }
            }
        }
    }

    /// Returns true for a topic that is missing on this broker group. A light queue is no topic.
    pub(super) fn lacks(&self, topic: &str) -> bool {
        !self.replica.state().topics.has(topic) && !is_light_queue(topic)
    }

    /// Returns true if a consumer group may read a topic on another broker group, which this one lacks. That broker group may be down,
    /// or the consumers may begin later, so only a deletion speaks against it.
    pub(super) fn may_be_elsewhere(&self, group: &str, topic: &str) -> bool {
        let is_deleted = || self.replica.state().removals.recent.generation(topic).is_some();
        self.topics_elsewhere.of_group(group).contains(topic)
            || self.replica.has_seen_other_brokers() && !is_deleted()
    }

    /// Returns [`retried_topic`], unless the group reads a message's first topic instead of its dead letters, or the reverse. This is a
    /// guess, so it may decide where a retry goes, but not that it is given up.
    pub(crate) fn likely_topic(&self, group: &str, retry: &RecordView<'_>) -> Option<String> {
        let state = self.replica.state();
        let named = retried_topic(retry)?;
        let is_read =
            || state.is_reader(group, named) || self.topics_elsewhere.of_group(group).contains(named);
        if GroupTopic::of_retry(retry).is_some() || is_read() {
            return Some(named.to_owned());
        }
        if is_dead_letter_queue(named) {
            // A tool can send a consumer group the dead letters of a topic that this group does not read.
            return Some(retry.property(names::RETRY_TOPIC).unwrap_or(named).to_owned());
        }
        let mut topics = state.offsets.of_group(group).into_iter().map(|commit| commit.topic);
        let dead_letters = topics.find(|topic| group_of_dlq_topic(topic).is_some_and(|owner| owner != group));
        Some(dead_letters.unwrap_or_else(|| named.to_owned()))
    }

    /// Returns the queues of a retry topic.
    pub(crate) fn queues_of(&self, group: &str, topic: &str) -> Vec<PopQueue> {
        let count = self.replica.state().topics.get(topic).map_or(0, |topic| topic.queues());
        let queue = |queue_id| PopQueue { group: group.to_owned(), topic: topic.to_owned(), queue_id };
        (0..count).map(queue).collect()
    }

    /// Returns the offsets in a queue that its group has neither consumed nor popped.
    pub(crate) fn unread(&self, queue: &PopQueue) -> Range<u64> {
        let stored = self.reader(queue).unexpired();
        if stored.end == 0 {
            return stored;
        }
        self.replica.state().pops.cursor(queue).unwrap_or(0).max(stored.start)..stored.end
    }
}

fn start_command(group: &str, topic: &str, offsets: Vec<(u32, u64)>) -> PopCommand {
    PopCommand::Start { group: group.to_owned(), topic: topic.to_owned(), offsets }
}
