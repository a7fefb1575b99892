//! Lists the delayed messages, retries and open transactions of one broker, and ends them.

use std::cmp::Ordering;
use std::collections::BTreeSet;

use futures_util::future::join_all;
use raftmq_api::text::quoted;
use raftmq_api::*;
use raftmq_broker::consume::retry_queues::{is_retry_queue, is_retry_queue_of};
use raftmq_broker::leader::Leadership;
use raftmq_broker::produce::delay::waiting::still_waits;
use raftmq_broker::queue::message_search::has_key;
use raftmq_broker::queue::reader::{QueueReader, record_at};
use raftmq_broker::state::{LevelRecall, Recall, RecallOutcome};
use raftmq_message::RecordView;
use raftmq_message::id::OffsetMessageId;
use raftmq_message::properties::names;
use raftmq_message::timer::due_ms;
use raftmq_message::topic::{SCHEDULE_TOPIC, TIMER_TOPIC, TRANS_HALF_TOPIC, retry_topic};
use raftmq_store::LogSlice;

use super::content::ContentReader;
use super::local::{LocalMember, problem_of};
use super::messages::unreadable;
use super::timer_sieve::{TimerSieve, Wanted};
use super::waiting::KEYED_MESSAGES_MAX;
use crate::cursor::{Cursor, Direction, first_offset_after};
use crate::merge::{Listed, merge_pages};

/// A page for one topic or key looks at this many open transactions, or messages of each delay level.
const SCANNED_MESSAGES_MAX: usize = 2000;
/// A page for one topic or key looks at this many timer messages. It reads only the wanted ones properly.
const SCANNED_TIMERS_MAX: usize = 32_768;
/// One request cancels at most this many messages, so that it ends in time on a slow disk.
const CANCELLED_MESSAGES_MAX: usize = 500;
const DELAY_TOPICS: [&str; 2] = [TIMER_TOPIC, SCHEDULE_TOPIC];
const ALL_TIMES: (i64, i64) = (0, i64::MAX);

/// Returns the result of a search for `count` messages as a page. If it found that many, the next page begins after the last one.
fn page_of(items: Vec<DelayedMessage>, count: usize) -> Page<DelayedMessage> {
    Page { after: items.last().filter(|_| items.len() >= count).map(Listed::key), items }
}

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
                let units = offsets.take(size + 1).filter_map(|at| queue.unit_at(at).ok()?);
                let due = units.filter_map(|unit| self.delayed_message(unit.physical_offset));
                pages.push(page_of(due.collect(), size + 1));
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
            Some(found) => vec![self.page_of_found(list, &found, size)],
            None => self.pages_of_delayed(wanted, cursor, size)?,
        };
        Ok(self.with_contents(merge_pages(pages, size, Listed::key, |_, _| {})))
    }

    /// Returns `None` without a key, and for a key that is so common that a page is cheaper to find among all waiting messages.
    fn all_waiting_with_key(
        &self,
        topics: &[&str],
        key: Option<&str>,
    ) -> Result<Option<Vec<LogSlice>>, Problem> {
        let Some(key) = key else { return Ok(None) };
        let found = self.waiting_with_key(topics, key, ALL_TIMES, KEYED_MESSAGES_MAX)?;
        Ok((!found.is_partial).then_some(found.messages))
    }

    fn page_of_found(&self, list: &ListDelayed, found: &[LogSlice], size: usize) -> Page<DelayedMessage> {
        let describe = |slice: &LogSlice| {
            let record = RecordView::parse(slice).ok()?;
            let message = self.delayed_message(record.physical_offset().cast_unsigned())?;
            Some(match record.topic() {
                TIMER_TOPIC => DelayedMessage { due_ms: due_ms(record.properties()), ..message },
                _ => DelayedMessage {
                    due_ms: self.level_due_ms(&record),
                    level: Some(record.queue_id().cast_unsigned() + 1),
                    ..message
                },
            })
        };
        let is_listed = |message: &DelayedMessage| {
            list.topic.as_ref().is_none_or(|topic| message.topic == *topic)
                && list.after.as_ref().is_none_or(|after| message.key() > *after)
        };
        let mut messages: Vec<_> = found.iter().filter_map(describe).filter(is_listed).collect();
        messages.sort_by_cached_key(Listed::key);
        Page::first_of(messages, size, Listed::key)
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
            let mut page = page_of(self.next_of_level(level, cursor, count)?, count);
            page.items.retain(|message| self.is_wanted(message, wanted) && !self.is_cancelled(message));
            pages.push(page);
        }
        Ok(pages)
    }

    pub(super) async fn cancel_delayed(&self, cancel: CancelDelayed) -> Result<Cancelled, Problem> {
        if cancel.topic.is_empty() || is_retry_queue(&cancel.topic) {
            return Err(
                ProblemKind::Invalid.with("name an application's topic; `offset reset` drops retries")
            );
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
            "answer-topic-has-no-delayed-message",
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

    fn is_wanted(&self, message: &DelayedMessage, wanted: Wanted<'_>) -> bool {
        wanted.topic.is_none_or(|topic| message.topic == topic)
            && wanted.key.is_none_or(|key| self.has_key_at(message.physical_offset, key))
    }

    fn has_key_at(&self, physical_offset: u64, key: &str) -> bool {
        let slice = record_at(self.broker().replica(), physical_offset);
        slice.is_some_and(|slice| RecordView::parse(&slice).is_ok_and(|record| has_key(&record, key)))
    }

    /// Returns true if an operator has skipped or cancelled a message with a delay level.
    fn is_cancelled(&self, message: &DelayedMessage) -> bool {
        let state = self.state();
        let count = if is_retry_queue(&message.topic) {
            state.retry_cutoffs.count()
        } else {
            state.level_recalls.count()
        };
        let slice =
            (count > 0).then(|| record_at(self.broker().replica(), message.physical_offset)).flatten();
        slice.is_some_and(|slice| RecordView::parse(&slice).is_ok_and(|record| !still_waits(state, &record)))
    }

    fn next_of_level(
        &self,
        level: u32,
        cursor: Option<Cursor<'_>>,
        count: usize,
    ) -> Result<Vec<DelayedMessage>, Problem> {
        let queue = QueueReader::new(self.broker().replica(), SCHEDULE_TOPIC, level - 1);
        let delay_ms = self.server.config().delay_levels.delay_ms(level);
        let of_store_time =
            cursor.map(|cursor| Cursor { time_ms: cursor.time_ms.saturating_sub(delay_ms), ..cursor });
        let first =
            self.pending_after(queue, of_store_time)?.max(self.state().delay.next_offset_of_level(level));
        let places: Result<Vec<_>, _> = queue.places(first..u64::MAX).take(count).collect();
        let places = places.map_err(unreadable)?;
        let messages = places.iter().filter_map(|place| self.delayed_message(place.physical_offset));
        Ok(messages
            .map(|message| DelayedMessage {
                due_ms: message.stored_ms.saturating_add(delay_ms),
                level: Some(level),
                ..message
            })
            .collect())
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
        let mut sieve = TimerSieve::new(self.broker().replica().store(), wanted);
        // The batches double, so a topic with many timer messages costs little more than its page.
        loop {
            let batch = count.max(scanned);
            let entries = self.broker().waiting_timers(after, batch).map_err(unreadable)?;
            for entry in &entries {
                let is_candidate = sieve.may_match(entry)
                    && !self.state().recalls.has(Recall { due_ms: entry.due_ms, offset: entry.queue_offset });
                let message = is_candidate.then(|| self.delayed_message(entry.physical_offset)).flatten();
                let message = message.filter(|message| self.is_wanted(message, wanted));
                items.extend(message.map(|message| DelayedMessage { due_ms: entry.due_ms, ..message }));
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

    /// Describes a waiting message as one that was due when it was stored.
    fn delayed_message(&self, physical_offset: u64) -> Option<DelayedMessage> {
        let slice = record_at(self.broker().replica(), physical_offset)?;
        let record = RecordView::parse(&slice).ok()?;
        let retry_queue = Some(record.topic()).filter(|topic| is_retry_queue(topic));
        Some(DelayedMessage {
            topic: retry_queue.or(record.property(names::REAL_TOPIC))?.to_owned(),
            due_ms: record.store_timestamp_ms(),
            id: id_of(&record),
            broker: self.name().to_owned(),
            physical_offset,
            stored_ms: record.store_timestamp_ms(),
            reconsume_times: record.reconsume_times(),
            ..DelayedMessage::default()
        })
    }

    pub(super) fn list_transactions(&self, list: &ListTransactions) -> Result<Page<Transaction>, Problem> {
        let size = page_size(list.limit)?;
        let first = first_offset_after(list.after.as_deref(), self.name())?;
        let open =
            |from, max| self.broker().transactions().pending_transactions(list.group.as_deref(), from, max);
        let key = list.key.as_deref();
        let mut scanned_until = None;
        let pending = match (self.all_waiting_with_key(&[TRANS_HALF_TOPIC], key)?, key) {
            (Some(found), _) => {
                let records = found.iter().filter_map(|slice| RecordView::parse(slice).ok());
                let offsets: BTreeSet<_> =
                    records.map(|record| record.queue_offset().cast_unsigned()).collect();
                let at = |offset: &u64| open(*offset, 1).pop().filter(|half| half.queue_offset == *offset);
                offsets.range(first..).filter_map(at).take(size + 1).collect()
            }
            (None, Some(key)) => {
                let mut scanned = open(first, SCANNED_MESSAGES_MAX);
                scanned_until = scanned.get(SCANNED_MESSAGES_MAX - 1).map(|half| half.queue_offset);
                scanned.retain(|half| self.has_key_at(half.physical_offset, key));
                scanned
            }
            (None, None) => open(first, size + 1),
        };
        let mut contents = ContentReader::new(self);
        let transactions = pending.into_iter().map(|half| Transaction {
            content: contents.read(half.physical_offset),
            broker: self.name().to_owned(),
            offset: half.queue_offset,
            id: text::shortened(&half.unique_key, 256),
            topic: half.topic,
            has_producer: self.broker().clients().producer_group(&half.group).is_some(),
            producer_group: half.group,
            stored_ms: half.stored_ms,
            checks: half.checks,
        });
        let page = Page::first_of(transactions, size, Listed::key);
        let key_at =
            |offset| Transaction { broker: self.name().to_owned(), offset, ..Default::default() }.key();
        Ok(Page { after: page.after.or(scanned_until.map(key_at)), items: page.items })
    }

    pub(super) async fn end_transaction(&self, end: &EndTransaction) -> Result<(), Problem> {
        let ended = self.server.end_transaction(end.offset, end.end == TransactionEnd::Commit).await;
        ended.map_err(|error| match problem_of(error) {
            Problem { kind: ProblemKind::Invalid, detail } => ProblemKind::NotFound.with(detail),
            other => other,
        })
    }
}
