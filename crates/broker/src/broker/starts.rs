//! Stores the start of a consumer group whose subscribers start at the end of a topic, or return to a recreated one.
//!
//! A client can take a queue long after its heartbeat. During a deployment, it even leaves queues to older consumers that never
//! read them. So the end that counts is the one at the time of the subscription. Any other consumer chooses its own start.

use std::sync::Arc;

use super::Broker;
use crate::clients::{Connection, ConsumeFromWhere, SubscriptionLookup};
use crate::consume::broadcasters::write_in_parts;
use crate::consume::owed::is_bound;
use crate::consume::resets::Chooser;
use crate::error::Error;
use crate::leader::{Leadership, in_time};
use crate::queue::queues::QueueLookup;
use crate::queue::retry_names::is_retry_queue;
use crate::queue::starts::{Newcomer, Start};
use crate::state::{AwaitedReader, Deployment, Named, NamedCommand, OffsetCommit, ReaderKey, Topic};

/// The queues of one topic in which a consumer group needs its first offsets.
#[derive(Clone)]
struct Beginning {
    topic: Arc<Topic>,
    queue_ids: Vec<u32>,
    subscribed_ms: Option<i64>,
    /// True if a deployment has added the topic.
    is_added: bool,
    /// As in RocketMQ, a new consumer group that pops gets each queue's last message.
    gets_last_message: bool,
}

/// Says whether a consumer can be told the offset that its consumer group has in a queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use]
pub enum StoredStart {
    Holds,
    /// The offset is only a guess, and the consumer starts at a time. It tells that time only if it is given no offset.
    NeedsTime,
}

impl<C: Connection> Broker<C> {
    /// Returns where a consumer group starts in a queue in which it has no offset, or `None` if the consumer is free to choose. A
    /// queue that cannot be read is owed whole. May block on the disk.
    pub fn start_of(&self, group: &str, topic: &str, queue_id: u32) -> Option<Start> {
        let subscribed_ms = self.subscribed_ms(group, topic);
        let newcomer = Newcomer { group, topic, subscribed_ms };
        self.queues.start_of(newcomer, queue_id).unwrap_or(Some(Start::Fixed(0)))
    }

    fn subscribed_ms(&self, group: &str, topic: &str) -> Option<i64> {
        let age = match self.clients.starts_at_queue_end(group, topic) {
            true => self.clients.subscription_age(group, topic),
            false => self.clients.added_topic_age(group, topic),
        };
        age.map(|age| self.queues.time_of_subscription(age))
    }

    /// Begins the topics of some consumer groups after a heartbeat. After a failure, the next heartbeat or read tries again.
    pub async fn begin_subscribed_topics(&self, groups: &[String]) {
        let begin_all = async {
            for group in groups.iter().filter(|group| self.can_begin(group)) {
                let topics = self.clients.subscribed_topics(group);
                // A test's consumer can be gone before the deploy task's next round.
                if topics.iter().any(|topic| self.is_new_to_lane(group, topic)) {
                    self.clients.announce_disagreement();
                }
                let beginnings = topics.iter().filter_map(|topic| self.beginning(group, topic));
                let (mut unstored, due): (Vec<_>, _) =
                    beginnings.partition(|beginning| self.may_keep_offsets(group, beginning));
                let young = Box::pin(self.store_offsets(group, due)).await;
                note_failure(group, young.map(|young| unstored.extend(young)));
                unstored.retain(|beginning| self.can_await(beginning.reader(group)));
                note_failure(group, Box::pin(self.store_positions(group, unstored)).await);
            }
        };
        drop(in_time(begin_all).await);
    }

    /// Begins a topic for a consumer that has asked for its offset, and so has none of its own.
    pub async fn begin_queried_topic(&self, group: &str, topic: &str) {
        if self.can_begin(group) {
            let beginnings = Vec::from_iter(self.beginning(group, topic));
            let begin = async {
                note_failure(group, Box::pin(self.store_offsets(group, beginnings)).await.map(drop))
            };
            drop(in_time(begin).await);
        }
    }

    /// Replaces a guessed start before a consumer that starts at the first message learns its offset, so that it gets the queue in
    /// order. After a failure, the deploy task rewinds it.
    pub async fn correct_guessed_start(
        &self,
        connection: u64,
        group: &str,
        topic: &str,
        queue_id: u32,
    ) -> StoredStart {
        let state = self.replica.state();
        if !state.deferred.bypasses.is_guessed(group, topic, queue_id) {
            return StoredStart::Holds;
        }
        match (self.clients.start_of_member(group, connection, topic), state.topics.get(topic)) {
            (Some(ConsumeFromWhere::Timestamp), _) if !self.resets.has_settled_start(group, topic) => {
                return StoredStart::NeedsTime;
            }
            (Some(ConsumeFromWhere::FirstOffset), Some(topic)) => {
                let rewind = self.resets.rewind_guessed_start(
                    group,
                    &topic,
                    Some(queue_id.cast_signed()),
                    0,
                    Chooser::Member,
                );
                note_failure(group, Box::pin(rewind).await);
            }
            _ => {}
        }
        StoredStart::Holds
    }

    /// Replaces a guessed start with a consumer's time, if that is earlier. It does so in all queues, because other consumers
    /// may hold some until the guess has ended.
    ///
    /// # Errors
    /// This member is not the leader, a queue cannot be read, or the change is not stored.
    pub async fn start_at_time(
        &self,
        connection: u64,
        group: &str,
        topic: &str,
        time_ms: i64,
    ) -> Result<(), Error> {
        let Some(topic) = self.replica.state().topics.get(topic) else { return Ok(()) };
        let chooser = self.clients.client_id(group, connection).map_or(Chooser::Unknown, |_| Chooser::Member);
        Box::pin(self.resets.rewind_guessed_start(group, &topic, None, time_ms, chooser)).await
    }

    /// Awaits the former readers of recreated topics, so that their lag counts while they are stopped.
    ///
    /// # Errors
    /// This member is not the leader, or the change is not stored.
    pub async fn await_former_readers(&self) -> Result<(), Error> {
        let state = self.replica.state();
        let deletions = &state.removals.recent;
        let topics = state.topics.all();
        let former: Vec<_> = topics
            .iter()
            .filter(|topic| !is_retry_queue(&topic.name))
            .map(|topic| (&topic.name, deletions.groups_owed(&topic.name)))
            .filter(|(_, groups)| !groups.is_empty())
            .collect();
        let mut owed = Vec::new();
        for (topic, groups) in &former {
            owed.extend(groups.iter().map(|group| ReaderKey { group, topic, broadcaster: None }));
        }
        owed.retain(|&reader| {
            state.groups.has(reader.group)
                && !state.offsets.has_begun(reader.group, reader.topic)
                && !is_bound(&self.replica, reader.group, reader.topic)
                && self.can_await(reader)
        });
        if owed.is_empty() {
            return Ok(());
        }
        let mut leadership = Leadership::current(&self.replica)?;
        let lock = leadership.lock_commits().await;
        owed.retain(|reader| deletions.owes_start(reader.group, reader.topic));
        let additions = owed.into_iter().map(|reader| self.add_subscriber(reader, 0));
        write_in_parts(&lock, additions.collect()).await
    }

    fn add_subscriber(&self, reader: ReaderKey<'_>, since: u64) -> NamedCommand<AwaitedReader> {
        let arrived_ms = Some(self.replica.group().clock().now_ms());
        AwaitedReader { name: reader.name(), since, arrived_ms }.into_addition()
    }

    /// Returns true if a consumer group is a lane, and the log has none of its filters for a topic.
    fn is_new_to_lane(&self, group: &str, topic: &str) -> bool {
        let state = self.replica.state();
        let has_topic = |known: Arc<Deployment>| known.filters.iter().any(|filter| filter.topic == topic);
        state.groups.is_lane(group)
            && !is_retry_queue(topic)
            && !state.deployments.get(group).is_some_and(has_topic)
    }

    fn can_begin(&self, group: &str) -> bool {
        self.replica.is_serving_leader()
            && !self.replica.is_returning()
            && self.replica.state().groups.get(group).is_some_and(|group| !group.is_ended_lane())
            && !self.clients.is_broadcasting(group)
    }

    /// In a recreated topic, a former reader starts at the first messages whatever its consumers ask for.
    fn knows_start(&self, group: &str, topic: &str) -> bool {
        self.clients.starts_at_queue_end(group, topic)
            || self.replica.state().removals.recent.owes_start(group, topic)
                && self.clients.subscription_version(group, topic).is_some()
    }

    fn beginning(&self, group: &str, name: &str) -> Option<Beginning> {
        let topic = self.replica.state().topics.get(name).filter(|_| !is_retry_queue(name))?;
        let is_missing = |queue_id: &u32| self.offsets.get(group, name, *queue_id).is_none();
        let queue_ids: Vec<_> = (0..topic.read_queues).filter(is_missing).collect();
        if queue_ids.is_empty() || !self.knows_start(group, name) || is_bound(&self.replica, group, name) {
            return None;
        }
        let pops = self.consumer_groups.request_mode(group, name).is_pop || self.clients.has_popper(group);
        // A pop begins an added queue at its first message.
        if pops && queue_ids.len() < topic.read_queues as usize {
            return None;
        }
        let subscribed_ms = self.subscribed_ms(group, name);
        let is_added = self.clients.added_topic_age(group, name).is_some();
        Some(Beginning { topic, queue_ids, subscribed_ms, is_added, gets_last_message: pops })
    }

    /// Returns true if a consumer may have been running since before a deletion or a restore.
    fn may_keep_offsets(
        &self,
        group: &str,
        Beginning { topic, queue_ids, is_added, .. }: &Beginning,
    ) -> bool {
        !is_added
            && queue_ids.iter().any(|id| self.group_place(0, group, &topic.name, *id).may_have_old_offset())
    }

    fn can_await(&self, reader: ReaderKey<'_>) -> bool {
        let state = self.replica.state();
        // A lane has its own start.
        self.replica.group().feature_level() >= AwaitedReader::FEATURE_LEVEL
            && !state.groups.is_lane(reader.group)
            && state.awaited_readers.find(reader).is_none()
    }

    /// Returns the beginnings of young topics, in which tools see no offsets until a consumer commits, as in RocketMQ.
    async fn store_offsets(&self, group: &str, beginnings: Vec<Beginning>) -> Result<Vec<Beginning>, Error> {
        if beginnings.is_empty() {
            return Ok(beginnings);
        }
        let mut leadership = Leadership::current(&self.replica)?;
        let reader = group.to_owned();
        let found =
            self.search(beginnings, move |beginning, queues| beginning.starts(queues, &reader)).await?;
        let (young, old): (Vec<_>, Vec<_>) = found.into_iter().partition(|(_, starts)| starts.is_empty());
        if !old.is_empty() {
            let lock = leadership.lock_commits().await;
            let valid = old.into_iter().filter(|(beginning, _)| self.is_current(group, beginning));
            self.offsets.write_starts(&lock, valid.flat_map(|(_, starts)| starts).collect()).await?;
        }
        Ok(young.into_iter().map(|(beginning, _)| beginning).collect())
    }

    /// Stores positions in the log, which count only for a consumer that asks for its offset. One with an old offset of its own would
    /// be sent back to a stored offset, and skip what has arrived before its heartbeat.
    async fn store_positions(&self, group: &str, beginnings: Vec<Beginning>) -> Result<(), Error> {
        if beginnings.is_empty() {
            return Ok(());
        }
        let mut leadership = Leadership::current(&self.replica)?;
        let reader = group.to_owned();
        let position = move |beginning: &Beginning, queues: &QueueLookup| {
            queues.position_of(beginning.newcomer(&reader), &beginning.queue_ids)
        };
        let found = self.search(beginnings, position).await?;
        let lock = leadership.lock_commits().await;
        let valid = found.into_iter().filter(|(beginning, _)| self.is_current(group, beginning));
        let additions = valid.map(|(beginning, since)| self.add_subscriber(beginning.reader(group), since));
        write_in_parts(&lock, additions.collect()).await
    }

    /// Calls `find` for each beginning, on a thread that may wait for the disk.
    async fn search<T: Send + 'static>(
        &self,
        beginnings: Vec<Beginning>,
        find: impl Fn(&Beginning, &QueueLookup) -> Result<T, Error> + Clone + Send + Sync + 'static,
    ) -> Result<Vec<(Beginning, T)>, Error> {
        // Without this wait, a queue whose messages were only just acknowledged could look empty.
        self.replica.wait_until_visible().await;
        let queues = self.queues.clone();
        let pair = move |beginning: Beginning| find(&beginning, &queues).map(|found| (beginning, found));
        self.replica.read(move |_| beginnings.into_iter().map(pair).collect()).await?
    }

    /// The answer holds under the lock for commits, which deletions take too.
    fn is_current(&self, group: &str, Beginning { topic, .. }: &Beginning) -> bool {
        let state = self.replica.state();
        state.groups.has(group) && state.topics.get(&topic.name).is_some_and(|now| Arc::ptr_eq(&now, topic))
    }
}

fn note_failure(group: &str, outcome: Result<(), Error>) {
    if let Err(error) = outcome {
        tracing::debug!(%error, group, "the start of a consumer group is stored later");
    }
}

impl Beginning {
    fn reader<'a>(&'a self, group: &'a str) -> ReaderKey<'a> {
        ReaderKey { group, topic: &self.topic.name, broadcaster: None }
    }

    fn newcomer<'a>(&'a self, group: &'a str) -> Newcomer<'a> {
        Newcomer { group, topic: &self.topic.name, subscribed_ms: self.subscribed_ms }
    }

    /// May block on the disk.
    fn starts(&self, queues: &QueueLookup, group: &str) -> Result<Vec<OffsetCommit>, Error> {
        let topic = &self.topic.name;
        if !self.is_added && queues.are_young(topic, self.queue_ids.iter().copied()) {
            return Ok(Vec::new());
        }
        let newcomer = self.newcomer(group);
        let start = |&queue_id: &u32| {
            let offset = match self.gets_last_message {
                true => queues.start_of_pop(newcomer, queue_id)?,
                false => {
                    let end = queues.offset_bounds(topic, queue_id).1;
                    queues.start_of(newcomer, queue_id)?.map_or(end, Start::offset)
                }
            };
            Ok(OffsetCommit { group: group.to_owned(), topic: topic.clone(), queue_id, offset })
        };
        self.queue_ids.iter().map(start).collect()
    }
}
