//! Counts the messages that other settings would let expire. It makes the leader's scan twice, with the present
//! and with the proposed settings, and deletes nothing. Everything may block on the disk.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::ops::Range;

use raftmq_message::RecordView;
use raftmq_message::record::sys_flag;
use raftmq_store::{Boundary, ChildQueue, NO_PARENT, StoreError};

use super::inventory::Inventory;
use super::needed_messages::AssumedExpiry;
use crate::queue::archived::unreadable;
use crate::queue::bisect::bisect;
use crate::queue::reader::QueueReader;
use crate::replica::Replica;
use crate::retain::claims::{Claim, DiskNeed, LogRange, Rules, Stored, decide};
use crate::state::CHILD_INDEX_FEATURE_LEVEL;

/// A preview reads this many messages of light queues, to count each only once. It counts all further entries.
const LIGHT_MESSAGES_READ_MAX: u64 = 20_000;

/// The effect of other settings, in messages that some consumer can read now.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ExpiryPreview {
    /// The messages that are beyond the new limits. Each expires as soon as the rest of its segment does.
    pub messages: u64,
    /// The part of them that the next scans delete.
    pub at_once: u64,
    /// The part of them that only lite topics and light queues lose, because an earlier release has archived them.
    pub in_children_only: u64,
    /// The number of deleted topics whose messages could no longer be rescued from the archive, or not all.
    pub ended_rescues: u64,
}

/// Stands for the messages that were stored up to a time, together with those below a physical offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Bound {
    stored_ms: i64,
    position: u64,
}

impl Bound {
    fn below(position: u64) -> Self {
        Self { stored_ms: i64::MIN, position }
    }

    fn max(self, other: Self) -> Self {
        Self { stored_ms: self.stored_ms.max(other.stored_ms), position: self.position.max(other.position) }
    }

    /// Returns the bound of the single messages that `goes` accepts, by their age alone or by their place
    /// alone. `goes` has to accept every message that is older or further from the end than one it accepts.
    fn of(log_end: u64, goes: impl Fn(LogRange) -> bool) -> Self {
        let ages_out =
            |last_ms: u64| goes(LogRange { end: log_end, last_ms: last_ms.cast_signed(), bytes_to_end: 0 });
        let is_pushed_out = |position: u64| {
            goes(LogRange { end: position + 1, last_ms: i64::MAX, bytes_to_end: log_end - position })
        };
        let first_kept_ms = first_refused(0..i64::MAX.cast_unsigned(), ages_out);
        Self {
            stored_ms: first_kept_ms.checked_sub(1).map_or(i64::MIN, u64::cast_signed),
            position: first_refused(0..log_end, is_pushed_out),
        }
    }

    /// Returns the offset of a queue's first message beyond this bound.
    fn offset_in(self, queue: &QueueReader<'_>) -> Result<u64, StoreError> {
        let by_time =
            (self.stored_ms > i64::MIN).then(|| queue.offset_at_time(self.stored_ms + 1, Boundary::Lower));
        let by_position = (self.position > 0).then(|| queue.offset_from(self.position));
        Ok(by_time.transpose()?.max(by_position.transpose()?).unwrap_or(0).max(queue.unexpired().start))
    }

    fn offset_in_child(self, child: &ChildQueue<'_>) -> Result<u64, StoreError> {
        let by_time = (self.stored_ms > i64::MIN).then(|| child.offset_at_time(self.stored_ms + 1));
        Ok(child.offset_from(by_time.transpose()?.unwrap_or(0), self.position, true)?)
    }
}

fn first_refused(open: Range<u64>, accepts: impl Fn(u64) -> bool) -> u64 {
    let Ok(first) = bisect(open, |number| Ok::<_, Infallible>(accepts(number)));
    first
}

/// Returns the physical offset from which children can read the log's messages from the archive. An earlier release
/// has archived the segments before it, or they have no message of a child.
fn first_child_index(replica: &Replica, log_start: u64) -> u64 {
    if replica.group().feature_level() < CHILD_INDEX_FEATURE_LEVEL {
        return u64::MAX;
    }
    let archive = replica.archive();
    archive
        .child_indexes(log_start..u64::MAX)
        .map_or_else(|| archive.catalog().end(), |[first, _]| first.id.start)
}

/// The messages that one topic loses.
#[derive(Clone, Debug, PartialEq, Eq)]
struct TopicLoss {
    bound: Bound,
    /// The segments that leave the disks without being archived.
    gap: Range<u64>,
    /// The messages that leave the disks. Children lose those below `indexed_from`.
    log: Bound,
    indexed_from: u64,
}

impl TopicLoss {
    fn has(&self, record: &RecordView<'_>) -> bool {
        let position = record.physical_offset().cast_unsigned();
        record.store_timestamp_ms() <= self.bound.stored_ms
            || position < self.bound.position
            || self.gap.contains(&position)
    }

    /// Returns the offset below which a child loses messages because they leave the disks.
    fn lost_with_log(&self, child: &ChildQueue<'_>) -> Result<u64, StoreError> {
        Ok(self.log.offset_in_child(child)?.min(Bound::below(self.indexed_from).offset_in_child(child)?))
    }

    /// Counts the messages of one queue below the offset `kept` or in the gap.
    fn count(
        &self,
        kept: u64,
        offset_of: impl Fn(Bound) -> Result<u64, StoreError>,
    ) -> Result<u64, StoreError> {
        let mut count = kept.saturating_sub(offset_of(Bound::below(0))?);
        if !self.gap.is_empty() {
            let gap_start = offset_of(Bound::below(self.gap.start))?.max(kept);
            count += offset_of(Bound::below(self.gap.end))?.saturating_sub(gap_start);
        }
        Ok(count)
    }
}

#[derive(Clone, Copy, Default)]
struct Count {
    in_topics: u64,
    in_children_only: u64,
}

impl Count {
    fn total(self) -> u64 {
        self.in_topics + self.in_children_only
    }
}

/// The messages that all topics lose.
#[derive(Clone, PartialEq, Eq)]
struct Losses(BTreeMap<String, TopicLoss>);

impl Losses {
    /// Returns what the next scans delete in these topics.
    fn at_once(inventory: &Inventory, topics: &[String]) -> Result<Self, StoreError> {
        let log_start = inventory.log_start();
        let mut gone =
            AssumedExpiry { log: log_start, topics: inventory.expired_topics()?.into_iter().collect() };
        // A backlog that one scan deletes stops keeping other messages, which then go with the next scan.
        while let Some(step) =
            inventory.decide_segments(&gone)?.steps.pop().filter(|step| step.end > gone.log)
        {
            gone.log = step.end;
        }
        let AssumedExpiry { log: new_start, topics: mut ends } = gone;
        // A topic's own expiry has no effect on the segments that have just moved to the archive.
        ends.retain(|_, below| *below > new_start);
        let failure = inventory.for_each_expiring_topic(new_start, |expiring| {
            let end = ends.entry(expiring.name.to_owned()).or_default();
            *end = expiring.kept_start().max(*end);
            Ok(())
        });
        failure.map_or(Ok(()), |error| Err(unreadable(error)))?;
        let gap = log_start.max(inventory.replica.archive().catalog().end()).min(new_start)..new_start;
        let indexed_from = first_child_index(&inventory.replica, log_start);
        let loss_of = |topic: &String| TopicLoss {
            bound: Bound::below(ends.get(topic).copied().unwrap_or(0)),
            gap: gap.clone(),
            log: Bound::below(new_start),
            indexed_from,
        };
        Ok(Self(topics.iter().map(|topic| (topic.clone(), loss_of(topic))).collect()))
    }

    /// Adds the messages that would go now if each had a segment of its own, and no consumer or upload were
    /// waited for.
    fn with_all_beyond_limits(&self, inventory: &Inventory, is_paused: bool) -> Self {
        let rules = Rules { is_deletion_time: true, ..inventory.rules.with_pause(is_paused) };
        let log_end = inventory.replica.store().max_physical_offset();
        // With an archive, this bound concerns only the children that have no index there.
        let segment_claims =
            [Claim::BrokerRetention].into_iter().chain(rules.has_archive.then_some(Claim::Children));
        let segment_claims = Vec::from_iter(segment_claims);
        let log = Bound::of(log_end, |log_range| {
            let segment =
                Stored::Segment { log_range, is_archived: rules.has_archive, disks: DiskNeed::default() };
            decide(&segment, &rules, &segment_claims).goes()
        });
        let bound_for = |claims: &[Claim]| {
            let in_log = Bound::of(log_end, |log_range| {
                decide(&Stored::LogMessages(log_range), &rules, claims).goes()
            });
            let goes_in_archive =
                |log_range| decide(&Stored::ArchivedMessages(log_range), &rules, claims).goes();
            in_log.max(if rules.has_archive { Bound::of(log_end, goes_in_archive) } else { log })
        };
        // Most topics have the same claims as the one before.
        let mut last: Option<(Vec<Claim>, Bound)> = None;
        let mut losses = self.clone();
        for (topic, loss) in &mut losses.0 {
            let claims = inventory.standing_claims(topic);
            let known = last.take().filter(|(earlier, _)| *earlier == claims);
            let bound = known.map_or_else(|| bound_for(&claims), |(_, bound)| bound);
            last = Some((claims, bound));
            loss.bound = loss.bound.max(bound);
            loss.log = loss.log.max(log);
        }
        losses
    }

    /// Returns the size of the segments that leave the disks without being archived.
    fn gap_bytes(&self) -> u64 {
        self.0.values().next().map_or(0, |loss| loss.gap.end - loss.gap.start)
    }

    fn count_topic(&self, replica: &Replica, topic: &str) -> Result<Count, StoreError> {
        let loss = &self.0[topic];
        let mut count = Count::default();
        // The queues come from the store, because a topic that has shrunk still has its lost queues.
        for queue_id in replica.store().queues_of(topic).into_keys() {
            let queue = QueueReader::new(replica, topic, queue_id);
            count.in_topics += loss.count(loss.bound.offset_in(&queue)?, |bound| bound.offset_in(&queue))?;
        }
        if replica.archive().is_expected() {
            for child in replica.store().children().of_parent(topic, 0) {
                let count_below = |kept| loss.count(kept, |bound| bound.offset_in_child(&child));
                let kept = loss.bound.offset_in_child(&child)?;
                let with_log = count_below(kept.max(loss.lost_with_log(&child)?))?;
                count.in_children_only += with_log.saturating_sub(count_below(kept)?);
            }
        }
        Ok(count)
    }

    /// Counts the messages that light queues lose, and that are not counted for a topic or a lite topic.
    fn count_light_queues(&self, replica: &Replica) -> Result<Count, StoreError> {
        let mut count = Count::default();
        let Some(any) = self.0.values().next().filter(|_| replica.archive().is_expected()) else {
            return Ok(count);
        };
        let mut reads_left = LIGHT_MESSAGES_READ_MAX;
        let mut positions = BTreeSet::new();
        for child in replica.store().children().of_parent(NO_PARENT, 0) {
            let lost = child.unexpired_from(0, true)?..any.lost_with_log(&child)?;
            let read_end = lost.end.min(lost.start + reads_left);
            reads_left -= read_end.saturating_sub(lost.start);
            count.in_children_only += lost.end - read_end;
            positions
                .extend(child.units(lost.start..read_end, true)?.iter().map(|unit| unit.physical_offset));
        }
        for position in positions {
            let Some(slice) = replica.store().record_at(position) else { continue };
            let Ok(record) = RecordView::parse(&slice) else { continue };
            let is_counted = record.sys_flag() & sys_flag::IN_LITE_TOPIC != 0
                || self.0.get(record.topic()).is_none_or(|loss| loss.has(&record));
            count.in_children_only += u64::from(!is_counted);
        }
        Ok(count)
    }
}

/// The losses under one set of settings.
struct Outlook {
    at_once: Losses,
    beyond_limits: Losses,
}

impl Outlook {
    fn of(inventory: &Inventory, topics: &[String], is_paused: bool) -> Result<Self, StoreError> {
        let at_once = Losses::at_once(inventory, topics)?;
        Ok(Self { beyond_limits: at_once.with_all_beyond_limits(inventory, is_paused), at_once })
    }
}

/// Returns the deleted topics that the archive keeps, each with the time of its deletion.
fn rescuable_topics(inventory: &Inventory, is_paused: bool) -> BTreeSet<(String, i64)> {
    let rules = inventory.rules.with_pause(is_paused);
    let deleted = inventory.replica.archive().catalog().deleted_topics();
    let is_kept = |deleted_ms: i64| !decide(&Stored::Object, &rules, &[Claim::Rescue { deleted_ms }]).goes();
    let kept = deleted.all().filter(|(_, deleted_ms)| is_kept(*deleted_ms));
    kept.map(|(topic, deleted_ms)| (topic.to_owned(), deleted_ms)).collect()
}

/// Compares two inventories at the same time, and counts the messages of `topics` that only the second one loses.
pub(super) fn compare(
    present: &Inventory,
    proposed: &Inventory,
    topics: &[String],
) -> Result<ExpiryPreview, StoreError> {
    let replica = &*present.replica;
    // A limit that is lowered during a pause takes its messages when the pause ends, so it counts already.
    let resumes = present.rules.settings.is_paused && !proposed.rules.settings.is_paused;
    let before = Outlook::of(present, topics, resumes)?;
    let after = Outlook::of(proposed, topics, false)?;
    let gives_up_more = after.at_once.gap_bytes() > before.at_once.gap_bytes();
    let mut ended = rescuable_topics(present, resumes);
    let left = rescuable_topics(proposed, false);
    // The segments that are given up may have the last messages of any deleted topic.
    ended.retain(|topic| gives_up_more || !left.contains(topic));
    let mut preview = ExpiryPreview { ended_rescues: ended.len() as u64, ..ExpiryPreview::default() };
    let mut add = |count: &dyn Fn(&Losses) -> Result<Count, StoreError>| {
        let at_once = count(&after.at_once)?.total().saturating_sub(count(&before.at_once)?.total());
        let beyond_before = count(&before.beyond_limits)?;
        let beyond = count(&after.beyond_limits)?;
        if at_once > 0 || beyond.total() > beyond_before.total() {
            preview.messages += beyond.total();
            preview.at_once += at_once;
            let loses_more = beyond.in_children_only > beyond_before.in_children_only;
            preview.in_children_only += if loses_more { beyond.in_children_only } else { 0 };
        }
        Ok::<_, StoreError>(())
    };
    // A topic that loses nothing more is not read, so a longer time needs no answer from the archive.
    let loses_more = |topic: &&String| {
        let pairs = [(&before.at_once, &after.at_once), (&before.beyond_limits, &after.beyond_limits)];
        pairs.iter().map(|(before, after)| (&before.0[*topic], &after.0[*topic])).any(|(before, after)| {
            before.bound.max(after.bound) != before.bound || before.log.max(after.log) != before.log
        })
    };
    let affected: Vec<_> = topics.iter().filter(loses_more).collect();
    for topic in &affected {
        add(&|losses| losses.count_topic(replica, topic))?;
    }
    if !affected.is_empty() {
        add(&|losses| losses.count_light_queues(replica))?;
    }
    Ok(preview)
}
