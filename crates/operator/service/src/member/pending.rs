//! Lists the delayed messages and the retries of one broker, and cancels delayed messages.
//!
//! A list fails if one of its messages cannot be read now, because leaving the message out would hide it.

use std::cmp::Ordering;

use futures_util::future::join_all;
use raftmq_api::text::quoted;
use raftmq_api::*;
use raftmq_broker::leader::Leadership;
use raftmq_broker::produce::delay::waiting::still_waits;
use raftmq_broker::queue::reader::{QueueReader, record_at};
use raftmq_broker::queue::retry_queues::{is_retry_queue, is_retry_queue_of};
use raftmq_broker::state::{LevelRecall, Recall, RecallOutcome};
use raftmq_message::RecordView;
use raftmq_message::id::OffsetMessageId;
use raftmq_message::properties::names;
use raftmq_message::timer::due_ms;
use raftmq_message::topic::{SCHEDULE_TOPIC, TIMER_TOPIC, retry_topic};
use raftmq_store::{LogSlice, StoreError};

use super::content::ContentReader;
use super::local::{LocalMember, problem_of};
use super::messages::unreadable;
use super::timer_filter::{TimerFilter, Wanted};
use super::waiting::{ALL_TIMES, SCANNED_MESSAGES_MAX};
use crate::cursor::{Cursor, Direction};
use crate::merge::{Listed, merge_pages};

/// A page for one topic or key looks at this many timer messages. It reads only the wanted ones properly.
const SCANNED_TIMERS_MAX: usize = 32_768;
/// One request cancels at most this many messages, so that it ends in time on a slow disk.
const CANCELLED_MESSAGES_MAX: usize = 500;
const DELAY_TOPICS: [&str; 2] = [TIMER_TOPIC, SCHEDULE_TOPIC];

/// Returns the id by which lists show a waiting message.
fn id_of(record: &RecordView<'_>) -> String {
    let physical_offset = record.physical_offset().cast_unsigned();
    let offset_id =
        || OffsetMessageId { store_host: record.store_host(), physical_offset }.format().to_string();
    record.property(names::UNIQ_KEY).map_or_else(offset_id, |id| text::shortened(id, 256))
}

fn recall_of(timer: &RecordView<'_>) -> Recall {
    Recall { due_ms: due_ms(timer.properties()), offset: timer.queue_offset().cast_unsigned() }
}

/// The way in which a delayed message is cancelled.
enum Waiting {
    Timer(Recall),
    Level(LevelRecall),
}

impl Waiting {
    fn of(record: &RecordView<'_>) -> Option<Self> {
        match record.topic() {
            TIMER_TOPIC => Some(Self::Timer(recall_of(record))),
            SCHEDULE_TOPIC => {
                let offset = record.queue_offset().cast_unsigned();
                Some(Self::Level(LevelRecall::new(record.queue_id().cast_unsigned() + 1, offset)))
            }
            _ => None,
        }
    }
}

impl LocalMember {
    pub(super) fn list_retries(
        &self,
        ListRetries { group, limit, after, .. }: ListRetries,
    ) -> Result<Page<DelayedMessage>, Problem> {
        self.existing_group(&group)?;
        let size = page_size(limit)?;
        let cursor =
            after.as_deref().map(|after| Cursor::parse(after, Direction::OldestFirst)).transpose()?;
        let topics = self.broker().consume_progress().owed_topics(&group);
        let mut pages = Vec::new();
        for topic in topics.iter().filter(|topic| is_retry_queue_of(&group, &topic.name)) {
            for backlog in self.backlogs(&group, topic) {
                let first = cursor.map_or(Ok(0), |cursor| {
                    self.offset_of_cursor(&topic.name, backlog.queue_id, cursor, Direction::OldestFirst)
                })?;
                let queue = QueueReader::new(self.broker().replica(), &topic.name, backlog.queue_id);
                let offsets = backlog.deferred_offsets(first).chain(backlog.ready_offsets(first));
                pages.push(self.page_at(queue, offsets.map(Ok), size + 1, |_| true).map_err(unreadable)?);
            }
        }
        let topic = retry_topic(&group);
        pages.extend(self.pages_of_delayed(Wanted { topic: Some(&topic), key: None }, cursor, size)?);
        Ok(self.with_contents(merge_pages(pages, size, Listed::key, |_, _| {})))
    }

    fn with_contents(&self, mut page: Page<DelayedMessage>) -> Page<DelayedMessage> {
        let mut contents = ContentReader::new(self);
        for message in &mut page.items {
            message.content = contents.read(message.physical_offset);
        }
        page
    }

    pub(super) fn list_delayed(&self, list: &ListDelayed) -> Result<Page<DelayedMessage>, Problem> {
        let size = page_size(list.limit)?;
        let cursor =
            list.after.as_deref().map(|after| Cursor::parse(after, Direction::OldestFirst)).transpose()?;
        let wanted = Wanted { topic: list.topic.as_deref(), key: list.key.as_deref() };
        let pages = match self.all_waiting_with_key(&DELAY_TOPICS, wanted.key)? {
            Some(found) => vec![self.page_of_found(&found, wanted, list.after.as_ref(), size)],
            None => self.pages_of_delayed(wanted, cursor, size)?,
        };
        Ok(self.with_contents(merge_pages(pages, size, Listed::key, |_, _| {})))
    }

    fn page_of_found(
        &self,
        found: &[LogSlice],
        wanted: Wanted<'_>,
        after: Option<&String>,
        size: usize,
    ) -> Page<DelayedMessage> {
        // The index has matched the key, which may also be an offset id.
        let wanted = Wanted { key: None, ..wanted };
        let records = found.iter().filter_map(|slice| RecordView::parse(slice).ok());
        let messages =
            records.filter(|record| wanted.matches(record)).map(|record| self.delayed_message(&record));
        let mut messages: Vec<_> = messages.filter(|message| Some(&message.key()) > after).collect();
        messages.sort_by_cached_key(Listed::key);
        Page::first_of(messages, size, Listed::key)
    }

    /// Reads up to `count` messages at the given offsets, and returns the ones that `is_listed` accepts. The page ends at the
    /// last message that was read, so it may be short although more messages follow.
    fn page_at(
        &self,
        queue: QueueReader<'_>,
        offsets: impl Iterator<Item = Result<u64, StoreError>>,
        count: usize,
        is_listed: impl Fn(&RecordView<'_>) -> bool,
    ) -> Result<Page<DelayedMessage>, StoreError> {
        let mut items = Vec::new();
        let mut read = 0;
        for offset in offsets {
            let slice = queue.message_at(offset?)?;
            let Some(record) = slice.as_ref().and_then(|slice| RecordView::parse(slice).ok()) else {
                continue;
            };
            items.extend(is_listed(&record).then(|| self.delayed_message(&record)));
            read += 1;
            if read == count {
                return Ok(Page { items, after: Some(self.delayed_message(&record).key()) });
            }
        }
        Ok(Page::whole(items))
    }

    /// Returns a page of the timer messages, and one for each delay level.
    fn pages_of_delayed(
        &self,
        wanted: Wanted<'_>,
        cursor: Option<Cursor<'_>>,
        size: usize,
    ) -> Result<Vec<Page<DelayedMessage>>, Problem> {
        let count = if wanted.is_everything() { size + 1 } else { SCANNED_MESSAGES_MAX };
        let mut pages = vec![self.next_timers(wanted, cursor, size + 1)?];
        for level in 1..=self.state().topics.get(SCHEDULE_TOPIC).map_or(0, |topic| topic.read_queues) {
            pages.push(self.next_of_level(level, wanted, cursor, count)?);
        }
        Ok(pages)
    }

    pub(super) async fn cancel_delayed(&self, cancel: CancelDelayed) -> Result<Cancelled, Problem> {
        if cancel.topic.is_empty() || is_retry_queue(&cancel.topic) {
            return Err(ProblemKind::Invalid.with(
                "cannot cancel delayed messages, because no topic is given or the topic is a retry \
                     topic. To drop retries, use `raftmq offset reset`",
            ));
        }
        let leadership = self.leadership()?;
        if let Some(id) = cancel.id {
            return Box::pin(self.cancel_by_id(leadership, cancel.topic, id)).await;
        }
        let found = self.on_thread(move |member| {
            let cursor = cancel.after.as_deref().map(|after| Cursor::parse(after, Direction::OldestFirst));
            let wanted = Wanted { topic: Some(&cancel.topic), key: None };
            let page = member.next_timers(wanted, cursor.transpose()?, CANCELLED_MESSAGES_MAX)?;
            let recalls = page.items.iter().filter_map(|message| {
                let slice = record_at(member.broker().replica(), message.physical_offset)?;
                Some(recall_of(&RecordView::parse(&slice).ok()?))
            });
            Ok((Vec::from_iter(recalls), page.after))
        });
        let (recalls, after) = found.await?;
        let outcomes = join_all(
            recalls.into_iter().map(|recall| self.broker().delay().cancel(leadership.clone(), recall)),
        )
        .await;
        let cancelled =
            outcomes.iter().filter(|outcome| matches!(outcome, Ok(RecallOutcome::Recalled))).count() as u64;
        match outcomes.into_iter().find_map(Result::err).map(problem_of) {
            None => Ok(Cancelled { cancelled, after }),
            Some(problem) if cancelled == 0 => Err(problem),
            Some(problem) => Err(ProblemKind::OutcomeUnknown.with(problem)),
        }
    }

    /// A producer that has repeated its send may have stored several messages with one id, and all of them are cancelled.
    async fn cancel_by_id(
        &self,
        leadership: Leadership,
        topic: String,
        id: String,
    ) -> Result<Cancelled, Problem> {
        let missing = ProblemKind::NotFound.with(tr!(
            "answer-delayed-message-missing",
            topic = quoted(&topic),
            id = quoted(&id)
        ));
        self.broker().replica().wait_until_visible().await;
        let delay = self.broker().delay();
        let mut cancelled = 0;
        for waiting in self.on_thread(move |member| member.waiting_with_id(&topic, &id)).await? {
            let outcome = match waiting {
                Waiting::Timer(recall) => delay.cancel(leadership.clone(), recall).await,
                Waiting::Level(recall) => delay.cancel_level(leadership.clone(), recall).await,
            };
            let failed = |error| {
                if cancelled == 0 { problem_of(error) } else { ProblemKind::OutcomeUnknown.with(error) }
            };
            cancelled += u64::from(outcome.map_err(failed)? == RecallOutcome::Recalled);
        }
        if cancelled == 0 { Err(missing) } else { Ok(Cancelled { cancelled, after: None }) }
    }

    fn waiting_with_id(&self, topic: &str, id: &str) -> Result<Vec<Waiting>, Problem> {
        let found = self.waiting_with_key(&DELAY_TOPICS, id, ALL_TIMES, usize::MAX)?.messages;
        // The index does not tell an id from a key.
        let is_named = |record: &RecordView<'_>| {
            record.property(names::REAL_TOPIC) == Some(topic) && id_of(record) == id
        };
        let records = found.iter().filter_map(|slice| RecordView::parse(slice).ok()).filter(is_named);
        Ok(records.filter_map(|record| Waiting::of(&record)).collect())
    }

    fn next_of_level(
        &self,
        level: u32,
        wanted: Wanted<'_>,
        cursor: Option<Cursor<'_>>,
        count: usize,
    ) -> Result<Page<DelayedMessage>, Problem> {
        let queue = QueueReader::new(self.broker().replica(), SCHEDULE_TOPIC, level - 1);
        let delay_ms = self.server.config().delay_levels.delay_ms(level);
        let of_store_time =
            cursor.map(|cursor| Cursor { time_ms: cursor.time_ms.saturating_sub(delay_ms), ..cursor });
        let first =
            self.pending_after(queue, of_store_time)?.max(self.state().delay.next_offset_of_level(level));
        let offsets = queue.places(first..u64::MAX).map(|place| Ok(place?.offset));
        let is_listed = |record: &RecordView<'_>| wanted.matches(record) && still_waits(self.state(), record);
        self.page_at(queue, offsets, count, is_listed).map_err(unreadable)
    }

    /// Returns up to `count` timer messages. With a topic or a key, the page may be shorter although more messages follow.
    fn next_timers(
        &self,
        wanted: Wanted<'_>,
        cursor: Option<Cursor<'_>>,
        count: usize,
    ) -> Result<Page<DelayedMessage>, Problem> {
        let queue = QueueReader::new(self.broker().replica(), TIMER_TOPIC, 0);
        let delivered = self.state().delay.timer_progress();
        let mut after = (delivered.due_ms, delivered.offset);
        if let Some(cursor) = cursor {
            let next_offset = match cursor.order_of(self.name()) {
                Ordering::Less => u64::MAX,
                Ordering::Equal => queue
                    .partition_point(|record| {
                        record.physical_offset().cast_unsigned() <= cursor.physical_offset
                    })
                    .map_err(unreadable)?,
                Ordering::Greater => 0,
            };
            after = after.max(
                next_offset
                    .checked_sub(1)
                    .map_or((cursor.time_ms - 1, u64::MAX), |last| (cursor.time_ms, last)),
            );
        }
        let scanned_max = if wanted.is_everything() { count } else { SCANNED_TIMERS_MAX };
        let mut items = Vec::new();
        let mut scanned = 0;
        let mut timer_filter = TimerFilter::new(self.broker().replica().store(), wanted);
        // The batches double, so a topic with many timer messages costs little more than its page.
        loop {
            let batch = count.max(scanned);
            let entries = self.broker().waiting_timers(after, batch).map_err(unreadable)?;
            for entry in &entries {
                let is_candidate = timer_filter.may_match(entry)
                    && !self.state().recalls.has(Recall { due_ms: entry.due_ms, offset: entry.queue_offset });
                if is_candidate
                    && let Some(slice) = queue.message_at(entry.queue_offset).map_err(unreadable)?
                    && let Ok(record) = RecordView::parse(&slice)
                    && wanted.matches(&record)
                {
                    items.push(self.delayed_message(&record));
                }
                after = (entry.due_ms, entry.queue_offset);
                scanned += 1;
                // The index may still name recalled messages that have expired, so the page ends where the search did.
                if items.len() == count || scanned == scanned_max {
                    let end = Cursor {
                        time_ms: entry.due_ms,
                        broker: self.name(),
                        physical_offset: entry.physical_offset,
                    };
                    return Ok(Page { items, after: Some(end.key(Direction::OldestFirst)) });
                }
            }
            if entries.len() < batch {
                return Ok(Page::whole(items));
            }
        }
    }

    /// Describes a delayed message, or a retry that is due already.
    fn delayed_message(&self, record: &RecordView<'_>) -> DelayedMessage {
        DelayedMessage {
            topic: record.real_topic().to_owned(),
            due_ms: match record.topic() {
                TIMER_TOPIC => due_ms(record.properties()),
                SCHEDULE_TOPIC => self.level_due_ms(record),
                _ => record.store_timestamp_ms(),
            },
            level: (record.topic() == SCHEDULE_TOPIC).then(|| record.queue_id().cast_unsigned() + 1),
            id: id_of(record),
            broker: self.name().to_owned(),
            physical_offset: record.physical_offset().cast_unsigned(),
            stored_ms: record.store_timestamp_ms(),
            reconsume_times: record.reconsume_times(),
            content: None,
        }
    }
}
