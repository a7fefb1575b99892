//! Lists and resends the dead letters of one broker.
//!
//! A dead letter stays in its topic when it is resent. Its copy names it, so the index tells whether it was resent,
//! and no table has to. The copy is newer, and so does not expire before the dead letter.

use std::collections::BTreeSet;
use std::sync::Arc;

use raftmq_api::*;
use raftmq_broker::archive::optional;
use raftmq_broker::consume::owed::{light_backlogs, topic_of_child_copies};
use raftmq_broker::produce::send::resent_from;
use raftmq_broker::produce::send::{RecordBuffer, SendError};
use raftmq_broker::queue::message_search::{KeyQuery, find_archived};
use raftmq_broker::queue::reader::QueueReader;
use raftmq_broker::queue::retry_queues::{RESEND_QUEUE_ID, addressee};
use raftmq_broker::state::Topic;
use raftmq_cluster::call::ResentPart;
use raftmq_message::RecordView;
use raftmq_message::id::OffsetMessageId;
use raftmq_message::properties::names;
use raftmq_message::topic::{dlq_topic, retry_topic};

use super::local::{LocalMember, problem_of};
use super::messages::{NeededBlocks, PAGE_WORK_MAX, contains, unreadable};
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
/// The search for a dead letter that was not resent goes back this far.
const PASSED_RESENDS_MAX: usize = 1000;

/// The copies of one action, in log entries with their counts.
#[derive(Default)]
struct Copies {
    entries: Vec<(RecordBuffer, u32)>,
    bytes: usize,
    /// The cost of searching bodies, in the units of [`PAGE_WORK_MAX`].
    work: usize,
    report: Resent,
}

pub(super) fn problem_of_resend(error: SendError) -> Problem {
    match error {
        SendError::Refused(error) => problem_of(error),
        SendError::Missing(_) => ProblemKind::NotFound
            .with("the consumer group has no settings on this broker group, or was deleted just now"),
    }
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
    pub(super) fn resent_ms(
        &self,
        group: &str,
        dead_letter: &RecordView<'_>,
    ) -> Result<Option<i64>, Problem> {
        let physical_offset = dead_letter.physical_offset().cast_unsigned();
        let own_id = OffsetMessageId { store_host: dead_letter.store_host(), physical_offset }.format();
        let id = dead_letter
            .property(names::UNIQ_KEY)
            .or(dead_letter.property(names::ORIGIN_MESSAGE_ID))
            .unwrap_or(own_id.as_str());
        let mut latest_ms = None;
        for topic in [retry_topic(group).as_str()].into_iter().chain(topic_of_child_copies(dead_letter)) {
            latest_ms = latest_ms.max(self.copy_ms_in(topic, id, dead_letter)?);
        }
        Ok(latest_ms)
    }

    /// Returns the time of the newest copy that a dead letter with this id has in a topic.
    fn copy_ms_in(
        &self,
        topic: &str,
        id: &str,
        dead_letter: &RecordView<'_>,
    ) -> Result<Option<i64>, Problem> {
        let store = self.broker().replica().store();
        let since_ms = dead_letter.store_timestamp_ms();
        let newest = self.broker().candidates_for_key(topic, id, since_ms, COPIES_MAX).map_err(unreadable)?;
        let position = dead_letter.physical_offset().cast_unsigned();
        let is_copy = |copy: &RecordView<'_>| copy.topic() == topic && resent_from(copy) == Some(position);
        let copy_time =
            |slice: &[u8]| Some(RecordView::parse(slice).ok().filter(is_copy)?.store_timestamp_ms());
        match newest.iter().find_map(|at| copy_time(&store.record_at(*at)?.into_slice())) {
            None if newest.len() == COPIES_MAX => Err(ProblemKind::Failed.with(
                "cannot tell whether this dead letter was resent, because too many messages have the \
                     same id",
            )),
            None => {
                let query = KeyQuery::since(dead_letter, topic, id, 1);
                let (copies, is_partial) =
                    find_archived(self.broker().replica(), &query, is_copy).map_err(unreadable)?;
                if copies.is_empty() && is_partial {
                    let reason = "this dead letter is too old to tell whether it was resent: to resend it anyway, \
                         name its position";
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
        for name in self.queues_with_resends(group) {
            let queue = QueueReader::new(replica, &name.0, name.1);
            let from = resends.unread_from.get(&name).map_or(oldest, |from| oldest.max(*from));
            let mut next = queue.offset_from(from).ok()?;
            loop {
                let (offset, mut units) = queue.units_from(next, 1).ok()?;
                let Some(unit) = units.pop() else { break };
                next = offset + 1;
                reads_max =
                    reads_max.checked_sub(1).filter(|_| resends.dead_letters.len() < COUNTED_RESENDS_MAX)?;
                let slice = queue.unexpired_message(offset).ok()??;
                let copy = RecordView::parse(&slice).ok()?;
                let source = resent_from(&copy).filter(|at| *at >= oldest && addressee(&copy) == Some(group));
                resends.dead_letters.extend(source);
                resends.unread_from.insert(name.clone(), unit.physical_offset + 1);
            }
        }
        Some(resends.dead_letters.len() as u64)
    }

    /// Returns the topics and the ids of the queues in which a consumer group can have resent dead letters.
    fn queues_with_resends(&self, group: &str) -> Vec<(String, u32)> {
        let replica = self.broker().replica();
        let retries = retry_topic(group);
        let retry_queues = self.state().topics.get(&retries).map_or(0, |topic| topic.queues());
        let mut queues: Vec<_> = (0..retry_queues).map(|queue_id| (retries.clone(), queue_id)).collect();
        let parent = self.state().groups.get(group).and_then(|group| Some(group.lite()?.parent.to_owned()));
        let mut topics = Vec::from_iter(parent);
        if light_backlogs(replica, group).next().is_some() {
            let has_copies =
                |topic: &&Arc<Topic>| replica.store().queue(&topic.name, RESEND_QUEUE_ID).is_some();
            topics
                .extend(self.state().topics.all().iter().filter(has_copies).map(|topic| topic.name.clone()));
        }
        queues.extend(topics.into_iter().map(|topic| (topic, RESEND_QUEUE_ID)));
        queues
    }

    /// Returns the store time of a group's newest dead letter that was not resent.
    pub(super) fn last_dead_letter_ms(&self, group: &str) -> Option<i64> {
        let topic = dlq_topic(group);
        let queue = QueueReader::new(self.broker().replica(), &topic, 0);
        // A list of groups must not search for the copy of each dead letter, so it uses the work of `count_resent`.
        let resends = self.history.lock().resends.get(group).cloned().unwrap_or_default();
        let is_resent = |offset: &u64| {
            let unit = optional(|| queue.unit_at(*offset)).ok().flatten();
            unit.is_some_and(|unit| resends.lock().dead_letters.contains(&unit.physical_offset))
        };
        let last = queue.unexpired().rev().take(PASSED_RESENDS_MAX).find(|offset| !is_resent(offset))?;
        if queue.is_archived(last) {
            return queue.reported_ms(last);
        }
        let record = self.record(&topic, 0, last).ok()?;
        let record = RecordView::parse(&record).ok()?;
        (!matches!(optional(|| self.resent_ms(group, &record)), Ok(Some(_))))
            .then(|| record.store_timestamp_ms())
    }

    pub(super) fn check_resends_are_stored(&self) -> Result<(), Problem> {
        if self.state().handover.change().is_some() {
            let reason = "cannot resend now, because this broker group is being retired and its dead letters are \
                 moving to other broker groups: resend dead letters when the retirement has finished";
            return Err(ProblemKind::Refused.with(reason));
        }
        Ok(())
    }

    /// Creates the topic in which a consumer group gets resent messages, unless it reads lite topics.
    pub(super) async fn open_retry_topic(&self, group: &str) -> Result<(), Problem> {
        let group = self.existing_group(group)?;
        self.check_resends_are_stored()?;
        if group.lane().is_some_and(|lane| lane.has_ended && lane.is_isolated) {
            return Err(ProblemKind::Refused.with(tr!("answer-lane-takes-no-resend", group = group.name)));
        }
        if group.lite().is_none() {
            self.broker().consumer_groups().create_retry_topic(&group.name).await.map_err(problem_of)?;
        }
        Ok(())
    }

    pub(super) async fn resend_dead_letters(&self, resend: ResendDeadLetters) -> Result<ResentPart, Problem> {
        self.open_retry_topic(&resend.group).await?;
        let broker = self.broker();
        // An action has to find the copies of all earlier ones in the index.
        let _turn = self.lasting.resend_lock.lock().await;
        if !broker.replica().wait_until_visible().await {
            return Err(ProblemKind::Unavailable.with(
                "cannot resend dead letters now, because the broker has not indexed its newest messages \
                 yet",
            ));
        }
        let Copies { entries, report, bytes, .. } =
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
            self.copy_dead_letter(resend, queue, offset, &mut copies)?;
            if copies.bytes > BATCH_BYTES_MAX {
                return Err(ProblemKind::Invalid
                    .with("these dead letters are too large to resend at once: choose fewer dead letters"));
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
            if let Err(problem) = self.copy_dead_letter(resend, 0, offset, &mut copies) {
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
            if copies.bytes > BATCH_BYTES_MAX || copies.work > PAGE_WORK_MAX || blocks.are_too_many() {
                break;
            }
        }
        Ok(copies)
    }

    fn copy_dead_letter(
        &self,
        resend: &ResendDeadLetters,
        queue: u32,
        offset: u64,
        copies: &mut Copies,
    ) -> Result<(), Problem> {
        let slice = self.record(&dlq_topic(&resend.group), queue, offset)?;
        let record = RecordView::parse(&slice).map_err(|error| ProblemKind::Failed.with(error))?;
        if let Some(text) = &resend.containing
            && !contains(&self.decompress(&slice, &mut copies.work)?, text)
        {
            return Ok(());
        }
        if resend.all && self.resent_ms(&resend.group, &record)?.is_some() {
            copies.report.skipped += 1;
            return Ok(());
        }
        let intervention = self.broker().intervention(&resend.group);
        intervention.check_reads_retries("resend the dead letter", &record).map_err(problem_of)?;
        if copies.entries.last().is_none_or(|(records, _)| records.bytes.len() + slice.len() > ENTRY_BYTES) {
            copies.entries.push(Default::default());
        }
        let Some((records, count)) = copies.entries.last_mut() else { return Ok(()) };
        self.broker().send_encoder().resend(&resend.group, &record, records).map_err(problem_of_resend)?;
        *count += 1;
        copies.bytes += slice.len();
        copies.report.resent += 1;
        Ok(())
    }
}
