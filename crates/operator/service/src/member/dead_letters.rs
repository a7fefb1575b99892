//! Lists and resends the dead letters of one broker.
//!
//! A dead letter stays in its topic when it is resent. Its copy in the retry topic names it, so the index tells whether it was resent,
//! and no table has to. The copy is newer, and so does not expire before the dead letter.

use std::collections::BTreeSet;

use raftmq_api::*;
use raftmq_broker::archive::optional;
use raftmq_broker::produce::send::{RecordBuffer, SendError};
use raftmq_broker::queue::message_search::{KeyQuery, find_archived};
use raftmq_broker::queue::reader::QueueReader;
use raftmq_message::RecordView;
use raftmq_message::child::light_queues_in;
use raftmq_message::id::OffsetMessageId;
use raftmq_message::properties::names;
use raftmq_message::topic::{dlq_topic, retry_topic};

use super::local::{LocalMember, problem_of};
use super::messages::{NeededBlocks, unreadable};
use crate::call::ResentPart;
use crate::cursor::{first_offset_after, offset_key};

/// One action with `all` looks at this many dead letters of a broker, and its caller then goes on.
const BATCH_MESSAGES_MAX: u64 = 1000;
/// A log entry with copies is closed at this size.
const ENTRY_BYTES: usize = 256 << 10;
/// One action with `all` copies about this many bytes.
const BATCH_BYTES_MAX: usize = 16 << 20;
/// The search for a copy looks at this many later messages with the dead letter's id, which are its copies and their retries.
const COPIES_MAX: usize = 1024;
/// A member remembers this many resent dead letters of a consumer group. With more, their number is unknown.
const COUNTED_RESENDS_MAX: usize = 250_000;

/// The copies of one action, in log entries with their counts.
#[derive(Default)]
struct Copies {
    entries: Vec<(RecordBuffer, u32)>,
    bytes: usize,
    report: Resent,
}

impl LocalMember {
    pub(super) fn list_dead_letters(&self, list: &ListDeadLetters) -> Result<Page<Message>, Problem> {
        let topic = dlq_topic(&list.group);
        if !self.state().topics.has(&topic) {
            return self.existing_group(&list.group).map(|_| Page::whole(Vec::new()));
        }
        let ListDeadLetters { containing, limit, after, .. } = list.clone();
        let mut page =
            self.list_messages(&ListMessages { topic, containing, limit, after, ..Default::default() })?;
        for message in &mut page.items {
            let record = self.record(&message.topic, message.queue, message.offset).ok();
            message.resent_ms = record
                .and_then(|record| self.resent_ms(&list.group, &RecordView::parse(&record).ok()?).ok()?);
        }
        Ok(page)
    }

    /// Returns the time at which a dead letter was last resent.
    ///
    /// # Errors
    /// It is unknown whether it was resent.
    fn resent_ms(&self, group: &str, dead_letter: &RecordView<'_>) -> Result<Option<i64>, Problem> {
        let (store_host, physical_offset) =
            (dead_letter.store_host(), dead_letter.physical_offset().cast_unsigned());
        let own_id = OffsetMessageId { store_host, physical_offset }.format();
        let id = dead_letter
            .property(names::UNIQ_KEY)
            .or(dead_letter.property(names::ORIGIN_MESSAGE_ID))
            .unwrap_or(own_id.as_str());
        let store = self.broker().replica().store();
        let topic = retry_topic(group);
        let since_ms = dead_letter.store_timestamp_ms();
        let newest =
            self.broker().candidates_for_key(&topic, id, since_ms, COPIES_MAX).map_err(unreadable)?;
        let position = physical_offset.to_string();
        // The retries of a copy inherit its properties.
        let is_copy = |copy: &RecordView<'_>| {
            copy.reconsume_times() == 0
                && copy.topic() == topic
                && copy.property(names::RESENT_FROM) == Some(&position)
        };
        let copy_time =
            |slice: &[u8]| Some(RecordView::parse(slice).ok().filter(is_copy)?.store_timestamp_ms());
        match newest.iter().find_map(|at| copy_time(&store.record_at(*at)?.into_slice())) {
            None if newest.len() == COPIES_MAX => {
                Err(ProblemKind::Failed.with("too many messages have its id to tell whether it was resent"))
            }
            None => {
                let query = KeyQuery::since(dead_letter, &topic, id, 1);
                let (copies, is_partial) =
                    find_archived(self.broker().replica(), &query, is_copy).map_err(unreadable)?;
                if copies.is_empty() && is_partial {
                    let reason = "it is too old to tell whether it was resent: resend it by its position";
                    return Err(ProblemKind::Failed.with(reason));
                }
                Ok(copies.first().and_then(|copy| copy_time(copy)))
            }
            time_ms => Ok(time_ms),
        }
    }

    /// Counts the dead letters that were resent. Each call reads up to `reads_max` further retries, and
    /// returns `None` if more are unread.
    pub(super) fn count_resent(&self, group: &str, reads_max: usize) -> Option<u64> {
        optional(|| self.read_resends(group, reads_max))
    }

    fn read_resends(&self, group: &str, mut reads_max: usize) -> Option<u64> {
        let replica = self.broker().replica();
        let dead_topic = dlq_topic(group);
        let dead_letters = QueueReader::new(replica, &dead_topic, 0);
        let Some(oldest) = dead_letters.units_from(0, 1).ok()?.1.pop().map(|unit| unit.physical_offset)
        else {
            self.history.lock().resends.remove(group);
            return Some(0);
        };
        let resends = self.history.lock().resends.entry(group.to_owned()).or_default().clone();
        let mut resends = resends.lock();
        resends.dead_letters = resends.dead_letters.split_off(&oldest);
        let topic = retry_topic(group);
        for queue_id in 0..self.state().topics.get(&topic).map_or(0, |topic| topic.queues()) {
            let queue = QueueReader::new(replica, &topic, queue_id);
            let from = resends.unread_from.get(&queue_id).map_or(oldest, |from| oldest.max(*from));
            let mut next = queue.offset_from(from).ok()?;
            loop {
                let (offset, mut units) = queue.units_from(next, 1).ok()?;
                let Some(unit) = units.pop() else { break };
                next = offset + 1;
                reads_max =
                    reads_max.checked_sub(1).filter(|_| resends.dead_letters.len() < COUNTED_RESENDS_MAX)?;
                let slice = queue.unexpired_message(offset).ok()??;
                let copy = RecordView::parse(&slice).ok()?;
                let source = copy.property(names::RESENT_FROM).and_then(|at| at.parse::<u64>().ok());
                resends.dead_letters.extend(source.filter(|at| *at >= oldest && copy.reconsume_times() == 0));
                resends.unread_from.insert(queue_id, unit.physical_offset + 1);
            }
        }
        Some(resends.dead_letters.len() as u64)
    }

    /// Returns the store time of a group's newest dead letter, unless it was resent.
    pub(super) fn last_dead_letter_ms(&self, group: &str) -> Option<i64> {
        let topic = dlq_topic(group);
        let queue = QueueReader::new(self.broker().replica(), &topic, 0);
        let last = queue.unexpired().end.checked_sub(1)?;
        if queue.is_archived(last) {
            // A list of groups must not search the archive for each, so it uses the work of `count_resent`.
            let unit = optional(|| queue.unit_at(last)).ok().flatten();
            let resends = self.history.lock().resends.get(group).cloned();
            let is_resent = unit
                .zip(resends)
                .is_some_and(|(unit, resends)| resends.lock().dead_letters.contains(&unit.physical_offset));
            return queue.reported_ms(last).filter(|_| !is_resent);
        }
        let record = self.record(&topic, 0, last).ok()?;
        let record = RecordView::parse(&record).ok()?;
        (!matches!(optional(|| self.resent_ms(group, &record)), Ok(Some(_))))
            .then(|| record.store_timestamp_ms())
    }

    pub(super) async fn resend_dead_letters(&self, resend: ResendDeadLetters) -> Result<ResentPart, Problem> {
        let (group, broker) = (self.existing_group(&resend.group)?, self.broker());
        if group.lite().is_some() {
            return Err(ProblemKind::Refused.with(
                "consumers of lite topics read no retries: send the message again with `message send \
                 --lite-topic`, or go back to it with `offset reset --lite-topic`",
            ));
        }
        broker.consumer_groups().create_retry_topic(&group.name).await.map_err(problem_of)?;
        // An action has to find the copies of all earlier ones in the index.
        let _turn = self.resend_lock.lock().await;
        if !broker.replica().wait_until_visible().await {
            return Err(ProblemKind::Unavailable.with("the broker is behind with its index"));
        }
        let Copies { entries, report, bytes } =
            self.on_thread(move |member| member.copy_dead_letters(&resend)).await?;
        for (done, (records, count)) in entries.into_iter().filter(|(_, count)| *count > 0).enumerate() {
            broker.replica().store_messages(records.bytes, count).await.map_err(|error| match done {
                0 => problem_of(error),
                // Any other kind would let the caller repeat the whole action.
                _ => ProblemKind::OutcomeUnknown.with(format!("only some dead letters were resent: {error}")),
            })?;
        }
        broker.replica().wait_until_visible().await;
        Ok(ResentPart { report, bytes })
    }

    fn copy_dead_letters(&self, resend: &ResendDeadLetters) -> Result<Copies, Problem> {
        let mut copies = Copies::default();
        let named = resend.positions.iter().filter_map(|position| parse_position(position).ok());
        for (_, queue, offset) in named.filter(|(broker, ..)| *broker == self.name()).collect::<BTreeSet<_>>()
        {
            self.copy_dead_letter(resend, (queue, offset), &mut copies)?;
            if copies.bytes > BATCH_BYTES_MAX {
                return Err(ProblemKind::Invalid
                    .with("these dead letters are too large for one action: choose fewer"));
            }
        }
        if !resend.all {
            return Ok(copies);
        }
        // Dead letters are always stored in queue 0.
        let topic = dlq_topic(&resend.group);
        let replica = self.broker().replica();
        let (min, max) = self.broker().queues().offset_bounds(&topic, 0);
        let mut blocks = NeededBlocks::default();
        let first = first_offset_after(resend.after.as_deref(), self.name())?.max(min);
        for offset in first..max.min(first.saturating_add(BATCH_MESSAGES_MAX)) {
            if let Err(problem) = self.copy_dead_letter(resend, (0, offset), &mut copies) {
                copies.report.add(Resent {
                    failed: 1,
                    first_failure: Some(format!("{}/0/{offset}: {problem}", self.name())),
                    ..Resent::default()
                });
            }
            copies.report.after = (offset + 1 < max).then(|| offset_key(self.name(), offset));
            if let Ok(Some(unit)) = QueueReader::new(replica, &topic, 0).unit_at(offset) {
                blocks.add(replica, 0, unit.physical_offset, unit.size);
            }
            if copies.bytes > BATCH_BYTES_MAX || blocks.are_too_many() {
                break;
            }
        }
        Ok(copies)
    }

    /// Returns false if the group also reads the message's topic, and so gets its retries.
    fn was_popped_from_light_queue(&self, group: &str, dead: &RecordView<'_>) -> bool {
        let topic = dead.property(names::RETRY_TOPIC).unwrap_or_default();
        let reads = |name: &str| self.state().offsets.get(group, name, 0).is_some();
        let pops = |name: &str| self.broker().consumer_groups().request_mode(group, name).is_pop;
        let queues = light_queues_in(dead.property(names::MULTI_DISPATCH).unwrap_or_default());
        !reads(topic) && queues.into_iter().any(|name| reads(name) && (pops(name) || pops(topic)))
    }

    fn copy_dead_letter(
        &self,
        resend: &ResendDeadLetters,
        (queue, offset): (u32, u64),
        copies: &mut Copies,
    ) -> Result<(), Problem> {
        let slice = self.record(&dlq_topic(&resend.group), queue, offset)?;
        let record = RecordView::parse(&slice).map_err(|error| ProblemKind::Failed.with(error))?;
        if resend.all && self.resent_ms(&resend.group, &record)?.is_some() {
            copies.report.skipped += 1;
            return Ok(());
        }
        if self.was_popped_from_light_queue(&resend.group, &record) {
            return Err(ProblemKind::Refused
                .with("pops of a light queue read no retries: send the message again, or reset the offset"));
        }
        if copies.entries.last().is_none_or(|(records, _)| records.bytes.len() + slice.len() > ENTRY_BYTES) {
            copies.entries.push(Default::default());
        }
        let Some((records, count)) = copies.entries.last_mut() else { return Ok(()) };
        self.broker().send_encoder().resend(&resend.group, &record, records).map_err(
            |error| match error {
                SendError::Refused(error) => problem_of(error),
                SendError::Missing(_) => {
                    ProblemKind::NotFound.with("the consumer group was deleted meanwhile")
                }
            },
        )?;
        *count += 1;
        copies.bytes += slice.len();
        copies.report.resent += 1;
        Ok(())
    }
}
