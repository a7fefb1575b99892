//! One member's part in the retirement of a broker group: it gives its delayed messages and dead letters away, or takes them.
//! It takes the retries of a broker group that lacks their topic in a similar way.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use raftmq_api::{ListTransactions, Problem, ProblemKind};
use raftmq_broker::consume::owed::StrayPair;
use raftmq_broker::metadata::{Definition, TopicChange};
use raftmq_broker::produce::delay::waiting::WaitingMessages;
use raftmq_broker::queue::child_reader::ChildReader;
use raftmq_broker::queue::reader::QueueReader;
use raftmq_broker::state::{HandoverCommand, RETENTION_MS, Topic, perm};
use raftmq_broker::{HandedOverMessage, SENDS_IN_PROGRESS_TIME};
use raftmq_cluster::call::{HandoverBatch, HandoverItem, Laggard, Remains, UnreadLiteTopic};
use raftmq_message::properties::names;
use raftmq_message::topic::{
    SCHEDULE_TOPIC, TIMER_TOPIC, TRANS_CHECK_MAX_TIME_TOPIC, group_of_dlq_topic, group_of_retry_topic,
    is_dead_letter_queue, is_retry_or_dead_letter_queue,
};
use raftmq_message::{RecordView, timer};
use raftmq_store::{NO_PARENT, StoreError};
use tokio::time::sleep;

use super::local::{LocalMember, problem_of};
use super::messages::unreadable;

/// One batch has about this many bytes.
const BATCH_BYTES: usize = 128 << 10;
const DEAD_LETTERS_PER_BATCH_MAX: usize = 256;
/// Delayed messages keep arriving until a handover begins, so consumers that keep up may always have a lag of this age.
const FRESH_LAG_MS: u64 = 1_000;

impl LocalMember {
    /// Returns the id of the change for which this broker group refuses all sends.
    pub(crate) fn handover(&self) -> Option<u64> {
        self.state().handover.change()
    }

    pub(super) async fn begin_handover(&self, change: u64) -> Result<(), Problem> {
        self.broker().change_handover(&HandoverCommand::Begin(change)).await.map_err(problem_of)?;
        self.set_permission(perm::READ).await?;
        sleep(SENDS_IN_PROGRESS_TIME).await;
        Ok(())
    }

    /// Lets the broker group take sends again, after its retirement was cancelled.
    pub(crate) async fn end_handover(&self) -> Result<(), Problem> {
        self.set_permission(perm::READ_WRITE).await?;
        self.broker().change_handover(&HandoverCommand::End).await.map_err(problem_of)
    }

    async fn set_permission(&self, bits: u32) -> Result<(), Problem> {
        self.server.change_settings(&[("brokerPermission", &bits.to_string())]).await.map_err(problem_of)
    }

    /// Finds what keeps this broker group from being deleted.
    pub(super) async fn remains(&self) -> Result<Remains, Problem> {
        let topics = self.state().topics.all();
        let topics: Vec<_> =
            topics.iter().filter(|topic| self.is_application_topic(&topic.name)).cloned().collect();
        let counted = topics.clone();
        let stored = self.on_thread(move |member| member.stored_remains(&counted)).await?;
        let broadcaster = self.lagging_broadcaster(&topics).await?;
        let is_nearly_empty = stored.is_nearly_empty && broadcaster.is_none();
        Ok(Remains { is_nearly_empty, laggard: stored.laggard.or(broadcaster), ..stored })
    }

    /// Like [`Self::remains`], but without the broadcasting consumers. May block on disk reads.
    fn stored_remains(&self, topics: &[Arc<Topic>]) -> Result<Remains, Problem> {
        self.leadership()?;
        // A transaction that is committed meanwhile shows as a lag.
        let transactions =
            self.list_transactions(&ListTransactions { limit: Some(1), ..Default::default() })?;
        // A lite topic that a consumer begins meanwhile shows as a lag too.
        let subscribers = self.subscribing_groups();
        let unread = self.unread_lite_topic(&subscribers).map_err(unreadable)?;
        let unread_light_queue = self.unread_light_queue().map_err(unreadable)?;
        let groups = self.group_names().into_iter().filter_map(|name| self.existing_group(&name).ok());
        let lagging = groups.filter_map(|group| self.summary_if_owed_more(&group).transpose());
        let oldest = lagging.collect::<Result<Vec<_>, _>>()?.into_iter().max_by_key(|group| group.lag_ms);
        let has_transactions = !transactions.items.is_empty();
        let has_old_lag = oldest.as_ref().is_some_and(|group| group.lag_ms > FRESH_LAG_MS);
        let hidden = self.hidden_backlog().or_else(|| {
            let start = self.awaited_backlog(|start| self.is_application_topic(&start.topic))?;
            Some(Laggard::Hidden { group: start.group, topic: start.topic })
        });
        let is_nearly_empty = !has_old_lag
            && hidden.is_none()
            && !has_transactions
            && unread.is_none()
            && unread_light_queue.is_none();
        let unread_lite_topic = unread.filter(|_| oldest.is_none());
        let laggard =
            oldest.map(|group| group.name).or_else(|| Some(unread_lite_topic.as_ref()?.group.clone()));
        let children = self.broker().replica().store().children();
        let has_children = |parent: &str| children.of_parent(parent, 0).next().is_some();
        let given_up = self.state().topics.get(TRANS_CHECK_MAX_TIME_TOPIC);
        Ok(Remains {
            is_handing_over: self.handover().is_some(),
            is_nearly_empty,
            laggard: laggard.map(Laggard::Group).or(hidden),
            has_transactions,
            messages: topics.iter().map(|topic| self.broker().message_count(topic)).sum(),
            unread_lite_topic,
            has_lite_topics: subscribers.keys().any(|parent| has_children(parent)),
            has_light_queues: has_children(NO_PARENT),
            unread_light_queue,
            given_up_transactions: given_up.map_or(0, |topic| self.broker().message_count(&topic)),
        })
    }

    /// Finds a backlog that the lag leaves out, because its queue is not readable or its group has a broadcasting consumer now.
    fn hidden_backlog(&self) -> Option<Laggard> {
        self.group_names().into_iter().find_map(|group| {
            let is_broadcasting = self.is_broadcasting(&group);
            let is_hidden = |topic: &Topic, queue_id| is_broadcasting || queue_id >= topic.read_queues;
            let topic = self.topics_with_backlog(&group, is_hidden).pop()?;
            Some(Laggard::Hidden { group, topic })
        })
    }

    /// Returns the consumer groups that read only the lite topics to which their clients subscribe, by parent.
    fn subscribing_groups(&self) -> BTreeMap<String, Vec<String>> {
        let mut by_parent = BTreeMap::<_, Vec<_>>::new();
        let groups = self.state().groups.all();
        for lite in groups.iter().filter_map(|group| group.lite()).filter(|lite| !lite.is_wildcard) {
            by_parent.entry(lite.parent.to_owned()).or_default().push(lite.name.to_owned());
        }
        by_parent
    }

    /// Finds a lite topic with messages that one of these consumer groups has not begun. No lag covers such messages while their
    /// client is offline. May block on disk reads.
    fn unread_lite_topic(
        &self,
        subscribers: &BTreeMap<String, Vec<String>>,
    ) -> Result<Option<UnreadLiteTopic>, StoreError> {
        let replica = self.broker().replica();
        for (parent, groups) in subscribers {
            for child in replica.store().children().of_parent(parent, 0) {
                let has_not_begun =
                    |group: &&String| self.state().offsets.get(group, parent, child.queue_id).is_none();
                if let Some(group) = groups.iter().find(has_not_begun)
                    && ChildReader::new(replica, child.clone()).unexpired_from(0, true)? < child.offsets().end
                {
                    let name = child.name.clone();
                    return Ok(Some(UnreadLiteTopic { parent: parent.clone(), name, group: group.clone() }));
                }
            }
        }
        Ok(None)
    }

    /// Finds a light queue with messages that no consumer group has begun, or in which one is awaited, as when its device is
    /// offline. May block on disk reads.
    fn unread_light_queue(&self) -> Result<Option<String>, StoreError> {
        let replica = self.broker().replica();
        let mut begun = BTreeSet::new();
        self.state().offsets.for_each_topic(|_, topic, _| begun.extend([topic.to_owned()]));
        for awaited in
            self.state().awaited_readers.all().iter().filter(|known| known.key().broadcaster.is_none())
        {
            begun.remove(awaited.key().topic);
        }
        let children = replica.store().children();
        for child in children.of_parent(NO_PARENT, 0).filter(|child| !begun.contains(&child.name)) {
            let reader = ChildReader::new(replica, child);
            let mut next = reader.unexpired_from(0, true)?;
            // The messages of deleted topics are still listed, and one call passes only some of them.
            while let later = reader.first_deliverable(next, None)?
                && later > next
            {
                next = later;
            }
            if next < reader.offsets().end {
                return Ok(Some(reader.name().to_owned()));
            }
        }
        Ok(None)
    }

    /// Returns the next delayed messages or dead letters that no other broker group has yet. May block on disk reads.
    pub(super) fn next_handover_batch(&self) -> Result<Option<HandoverBatch>, Problem> {
        self.leadership()?;
        let topics = self.state().topics.all();
        let is_delayed = |name: &str| [SCHEDULE_TOPIC, TIMER_TOPIC].contains(&name);
        let delayed = topics.iter().filter(|topic| is_delayed(&topic.name));
        // Delayed messages go first, because they may be due.
        for topic in delayed.chain(topics.iter().filter(|topic| is_dead_letter_queue(&topic.name))) {
            let name = self.state().handover_name(&topic.name);
            for queue_id in 0..topic.queues() {
                let end = self.broker().queues().offset_bounds(&topic.name, queue_id).1;
                let offsets = self.state().handover.next_offset(&name, queue_id)..end;
                if offsets.is_empty() {
                    continue;
                }
                let mut definitions = Vec::new();
                let (items, next_offset) = match group_of_dlq_topic(&topic.name) {
                    Some(group) => {
                        self.dead_letters_for_batch(group, &topic.name, queue_id, offsets, &mut definitions)?
                    }
                    None => self.delayed_for_batch(&topic.name, queue_id, offsets, &mut definitions)?,
                };
                definitions.extend(self.definitions_for(&items));
                return Ok(Some(HandoverBatch {
                    group_id: self.status().group_id.unwrap_or_default(),
                    topic: name,
                    queue_id,
                    next_offset,
                    items,
                    definitions,
                }));
            }
        }
        Ok(None)
    }

    /// Adds the isolations that apply to the returned messages to `definitions`.
    fn delayed_for_batch(
        &self,
        topic: &str,
        queue_id: u32,
        mut offsets: Range<u64>,
        definitions: &mut Vec<Definition>,
    ) -> Result<(Vec<HandoverItem>, u64), Problem> {
        let level = (topic == SCHEDULE_TOPIC).then_some(queue_id + 1);
        offsets.start =
            offsets.start.max(level.map_or(0, |level| self.state().delay.next_offset_of_level(level)));
        let waiting =
            WaitingMessages::read(self.broker().replica(), topic, queue_id, offsets).map_err(problem_of)?;
        let mut delayed = Vec::new();
        for slice in &waiting.records {
            let record = parse(slice)?;
            let due_ms = match level {
                Some(level) => record
                    .store_timestamp_ms()
                    .saturating_add(self.server.config().delay_levels.delay_ms(level)),
                None => timer::due_ms(record.properties()),
            };
            delayed.push((record, due_ms));
        }
        definitions.extend(Definition::isolations_for(self.state(), &delayed, self.now_ms()));
        let items =
            delayed.iter().map(|(record, due_ms)| item_of(record, record.real_topic(), Some(*due_ms)));
        Ok((items.collect(), waiting.next_offset))
    }

    /// Leaves out the dead letters that were resent, because the next broker group could not tell that. Adds the isolations that
    /// apply to the others to `definitions`.
    fn dead_letters_for_batch(
        &self,
        group: &str,
        topic: &str,
        queue_id: u32,
        offsets: Range<u64>,
        definitions: &mut Vec<Definition>,
    ) -> Result<(Vec<HandoverItem>, u64), Problem> {
        let queue = QueueReader::new(self.broker().replica(), topic, queue_id);
        // The base group has taken over the dead letters that an ended lane has passed.
        let has_ended = self.state().groups.get(group).is_some_and(|group| group.is_ended_lane());
        let taken = self.state().offsets.get(group, topic, queue_id).filter(|_| has_ended).unwrap_or(0);
        let first = offsets.start.max(taken).max(queue.unexpired().start);
        let mut slices = Vec::new();
        let mut bytes = 0;
        let mut next_offset = offsets.end;
        for (examined, offset) in (first..offsets.end).enumerate() {
            if examined == DEAD_LETTERS_PER_BATCH_MAX || bytes >= BATCH_BYTES {
                next_offset = offset;
                break;
            }
            let Some(slice) = queue.message_at(offset).map_err(unreadable)? else { continue };
            if !matches!(self.resent_ms(group, &parse(&slice)?), Ok(Some(_))) {
                bytes += slice.len();
                slices.push(slice);
            }
        }
        let now_ms = self.now_ms();
        let letters: Vec<_> =
            slices.iter().map(|slice| Ok((parse(slice)?, now_ms))).collect::<Result<_, Problem>>()?;
        definitions.extend(Definition::isolations_for(self.state(), &letters, now_ms));
        Ok((letters.iter().map(|(record, _)| item_of(record, topic, None)).collect(), next_offset))
    }

    /// Returns the consumer groups whose retries and dead letters these are, with their topics for such messages.
    fn definitions_for(&self, items: &[HandoverItem]) -> Vec<Definition> {
        let mut definitions = Vec::new();
        for topic in items.iter().map(|item| &item.topic).collect::<BTreeSet<_>>() {
            if let Some(group) = group_of_dlq_topic(topic).or_else(|| group_of_retry_topic(topic)) {
                definitions
                    .extend(self.state().groups.get(group).map(Arc::unwrap_or_clone).map(Definition::Group));
                definitions
                    .extend(self.state().topics.get(topic).map(Arc::unwrap_or_clone).map(Definition::Topic));
            }
        }
        definitions
    }

    pub(super) async fn confirm_handover_batch(&self, copied: &HandoverCommand) -> Result<(), Problem> {
        self.broker().change_handover(copied).await.map_err(problem_of)
    }

    /// Gives a topic the retention that it has on a retiring broker group, if that is longer.
    async fn keep_as_long_as(&self, other: &Topic) -> Result<(), Problem> {
        let Some((own, time)) = self.state().topics.get(&other.name).zip(other.retention()) else {
            return Ok(());
        };
        let own_ms = u128::try_from(self.retention_ms(&own)).unwrap_or(u128::MAX);
        if own.retention().map_or(own_ms, |own| own.as_millis()) >= time.as_millis() {
            return Ok(());
        }
        let mut change = TopicChange { name: other.name.clone(), ..TopicChange::default() };
        change
            .attributes
            .set(RETENTION_MS, other.attributes.get(RETENTION_MS).unwrap_or(&time.as_millis().to_string()));
        self.server.change_topic(&change).await.map_err(problem_of)
    }

    /// Stores the delayed messages and dead letters of another broker group.
    pub(super) async fn adopt(
        &self,
        source: &str,
        definitions: Vec<Definition>,
        items: &[HandoverItem],
    ) -> Result<(), Problem> {
        self.leadership()?;
        for definition in &definitions {
            if let Definition::Topic(topic) = definition
                && is_dead_letter_queue(&topic.name)
            {
                self.keep_as_long_as(topic).await?;
            }
        }
        self.inherit(definitions).await?;
        let records: Vec<_> = items.iter().map(|item| decode(&item.record)).collect::<Result<_, _>>()?;
        // The messages of another topic may go to another broker group in the next attempt, so each topic is a series of its own.
        let mut by_origin = BTreeMap::<_, Vec<_>>::new();
        for (item, bytes) in items.iter().zip(&records) {
            by_origin
                .entry(&item.origin)
                .or_default()
                .push(HandedOverMessage { record: parse(bytes)?, due_ms: item.due_ms });
        }
        for (origin, messages) in by_origin {
            self.broker().adopt(&format!("{source} {origin}"), &messages).await.map_err(problem_of)?;
        }
        Ok(())
    }

    /// Stores the retries that a broker group without their topic has sent.
    pub(super) async fn take_strays(&self, pair: StrayPair, encoded: &[String]) -> Result<(), Problem> {
        self.leadership()?;
        let decoded: Vec<_> = encoded.iter().map(|record| decode(record)).collect::<Result<_, _>>()?;
        let records: Vec<_> = decoded.iter().map(|bytes| parse(bytes)).collect::<Result<_, _>>()?;
        self.broker().retries().take_strays(&pair, &records).await.map_err(problem_of)
    }
}

fn decode(record: &str) -> Result<Vec<u8>, Problem> {
    STANDARD.decode(record).map_err(|error| ProblemKind::Invalid.with(error))
}

fn parse(bytes: &[u8]) -> Result<RecordView<'_>, Problem> {
    RecordView::parse(bytes).map_err(|error| ProblemKind::Failed.with(error))
}

fn item_of(record: &RecordView<'_>, topic: &str, due_ms: Option<i64>) -> HandoverItem {
    let is_copy = is_retry_or_dead_letter_queue(topic);
    HandoverItem {
        topic: topic.to_owned(),
        origin: record.property(names::RETRY_TOPIC).filter(|_| is_copy).unwrap_or(topic).to_owned(),
        due_ms,
        record: STANDARD.encode(record.bytes()),
    }
}
