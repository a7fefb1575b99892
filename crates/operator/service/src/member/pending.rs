//! Lists the delayed messages, retries and open transactions of one broker, and ends them.

use std::cmp::Ordering;
use std::collections::BTreeSet;

use futures_util::future::join_all;
use raftmq_api::*;
use raftmq_broker::consume::retry_queues::{is_retry_queue, is_retry_queue_of};
use raftmq_broker::queue::reader::{QueueReader, record_at};
use raftmq_broker::state::{Recall, RecallOutcome};
use raftmq_message::RecordView;
use raftmq_message::id::OffsetMessageId;
use raftmq_message::properties::names;
use raftmq_message::topic::{SCHEDULE_TOPIC, TIMER_TOPIC, retry_topic};

use super::local::{LocalMember, problem_of};
use super::messages::unreadable;
use crate::cursor::{Cursor, Direction, first_offset_after};
use crate::merge::{Listed, merge_pages};

/// A page looks at this many messages of each delay level, and at as many timer messages.
const SCANNED_MESSAGES_MAX: usize = 2000;
/// One request to cancel looks at this many timer messages, so that it ends in time on a slow disk.
const CANCELLED_MESSAGES_MAX: usize = 500;

/// Returns the result of a search for `count` messages as a page. If it found that many, the next page begins after the last one.
fn page_of(items: Vec<DelayedMessage>, count: usize) -> Page<DelayedMessage> {
    Page { after: items.last().filter(|_| items.len() >= count).map(Listed::key), items }
}

impl LocalMember {
    pub(super) fn list_retries(
        &self,
        ListRetries { group, limit, after, sort }: ListRetries,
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
        pages.push(self.list_delayed(&ListDelayed {
            topic: Some(retry_topic(&group)),
            limit,
            after,
            sort,
        })?);
        Ok(merge_pages(pages, size, Listed::key, |_, _| {}))
    }

    pub(super) fn list_delayed(&self, list: &ListDelayed) -> Result<Page<DelayedMessage>, Problem> {
        let size = page_size(list.limit)?;
        let cursor =
            list.after.as_deref().map(|after| Cursor::parse(after, Direction::OldestFirst)).transpose()?;
        let count = if list.topic.is_some() { SCANNED_MESSAGES_MAX } else { size + 1 };
        let mut pages = vec![self.next_timers(cursor, count)?];
        for level in 1..=self.state().topics.get(SCHEDULE_TOPIC).map_or(0, |topic| topic.read_queues) {
            let mut page = page_of(self.next_of_level(level, cursor, count)?, count);
            page.items.retain(|message| !self.is_cancelled(message));
            pages.push(page);
        }
        if let Some(topic) = &list.topic {
            for page in &mut pages {
                page.items.retain(|message| message.topic == *topic);
            }
        }
        Ok(merge_pages(pages, size, Listed::key, |_, _| {}))
    }

    pub(super) async fn cancel_delayed(&self, cancel: CancelDelayed) -> Result<Cancelled, Problem> {
        if cancel.topic.is_empty() || is_retry_queue(&cancel.topic) {
            return Err(
                ProblemKind::Invalid.with("name an application's topic; `offset reset` drops retries")
            );
        }
        let leadership = self.leadership()?;
        let found = self.on_thread(move |member| {
            let cursor = cancel.after.as_deref().map(|after| Cursor::parse(after, Direction::OldestFirst));
            let page = member.next_timers(cursor.transpose()?, CANCELLED_MESSAGES_MAX)?;
            let recalls =
                page.items.iter().filter(|message| message.topic == cancel.topic).filter_map(|message| {
                    let slice = record_at(member.broker().replica(), message.physical_offset)?;
                    let offset = RecordView::parse(&slice).ok()?.queue_offset().cast_unsigned();
                    Some(Recall { due_ms: message.due_ms, offset })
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

    fn is_cancelled(&self, message: &DelayedMessage) -> bool {
        let cutoffs = &self.state().retry_cutoffs;
        let read = || record_at(self.broker().replica(), message.physical_offset);
        let slice = (cutoffs.count() > 0 && is_retry_queue(&message.topic)).then(read).flatten();
        slice.is_some_and(|slice| RecordView::parse(&slice).is_ok_and(|record| cutoffs.cancel(&record)))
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

    fn next_timers(&self, cursor: Option<Cursor<'_>>, count: usize) -> Result<Page<DelayedMessage>, Problem> {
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
        let entries = self.broker().waiting_timers(after, count).map_err(unreadable)?;
        let messages = entries.iter().filter_map(|entry| {
            Some(DelayedMessage { due_ms: entry.due_ms, ..self.delayed_message(entry.physical_offset)? })
        });
        let recalled: BTreeSet<u64> = entries
            .iter()
            .filter(|entry| {
                self.state().recalls.has(Recall { due_ms: entry.due_ms, offset: entry.queue_offset })
            })
            .map(|entry| entry.physical_offset)
            .collect();
        // The index may still name recalled messages that have expired, so the page ends where the search did.
        let after = entries.last().filter(|_| entries.len() >= count).map(|last| {
            Cursor { time_ms: last.due_ms, broker: self.name(), physical_offset: last.physical_offset }
                .key(Direction::OldestFirst)
        });
        let mut page = Page { items: messages.collect(), after };
        page.items.retain(|message| !recalled.contains(&message.physical_offset));
        Ok(page)
    }

    /// Describes a waiting message as one that was due when it was stored.
    fn delayed_message(&self, physical_offset: u64) -> Option<DelayedMessage> {
        let slice = record_at(self.broker().replica(), physical_offset)?;
        let record = RecordView::parse(&slice).ok()?;
        let offset_id =
            || OffsetMessageId { store_host: record.store_host(), physical_offset }.format().to_string();
        let retry_queue = Some(record.topic()).filter(|topic| is_retry_queue(topic));
        Some(DelayedMessage {
            topic: retry_queue.or(record.property(names::REAL_TOPIC))?.to_owned(),
            due_ms: record.store_timestamp_ms(),
            id: record.property(names::UNIQ_KEY).map_or_else(offset_id, |id| text::shortened(id, 256)),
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
        let pending =
            self.broker().transactions().pending_transactions(list.group.as_deref(), first, size + 1);
        let transactions = pending.into_iter().map(|half| Transaction {
            broker: self.name().to_owned(),
            offset: half.queue_offset,
            id: text::shortened(&half.unique_key, 256),
            topic: half.topic,
            has_producer: self.broker().clients().producer_group(&half.group).is_some(),
            producer_group: half.group,
            stored_ms: half.stored_ms,
            checks: half.checks,
        });
        Ok(Page::first_of(transactions, size, Listed::key))
    }

    pub(super) async fn end_transaction(&self, end: &EndTransaction) -> Result<(), Problem> {
        let ended = self.server.end_transaction(end.offset, end.end == TransactionEnd::Commit).await;
        ended.map_err(|error| match problem_of(error) {
            Problem { kind: ProblemKind::Invalid, detail } => ProblemKind::NotFound.with(detail),
            other => other,
        })
    }
}
