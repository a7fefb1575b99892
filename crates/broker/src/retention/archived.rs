//! Decides what expires in the archive. A topic expires there by whole segments, and only once they have left
//! the log or it has expired in the log. Everything may block on the disk.

use std::collections::BTreeMap;
use std::time::Duration;

use raftmq_archive::{ArchivedTopic, CatalogCommand, FirstOffsets, Object, ReadError, optional};
use raftmq_message::topic::{RETRY_PREFIX, dlq_topic, retry_topic};
use raftmq_raft::GroupTime;
use raftmq_world::Mutation;

use super::needed_messages::UnconsumedLoss;
use crate::archiving::split;
use crate::dynamic_config::RetentionSettings;
use crate::owed::{self, Backlog};
use crate::replica::Replica;
use crate::retry_queues::Pair;

/// The backlogs in one topic, by group.
type Backlogs = BTreeMap<String, Vec<Backlog>>;

#[derive(Default)]
pub(super) struct ArchiveExpiry {
    pub(super) commands: Vec<CatalogCommand>,
    pub(super) losses: Vec<UnconsumedLoss>,
    /// The reason why some topic cannot expire now.
    pub(super) failure: Option<ReadError>,
}

/// Returns the commands that let a topic begin at the segment `start`, with these offsets.
fn expire(
    name: &str,
    topic: &ArchivedTopic<'_>,
    start: u64,
    mut offsets: FirstOffsets,
) -> Vec<CatalogCommand> {
    offsets.retain(|(queue_id, offset)| *offset > topic.first_offset(*queue_id));
    if offsets.is_empty() && topic.object(0).is_none_or(|first| first.id.start >= start) {
        return Vec::new();
    }
    let parts = split(offsets);
    let last = parts.len() - 1;
    // The objects stay until all queues have left them.
    let command = |(at, first_offsets)| CatalogCommand::Expire {
        topic: name.to_owned(),
        joined: topic.joined(),
        start: if at == last { start } else { 0 },
        first_offsets,
    };
    parts.enumerate().map(command).collect()
}

fn first_local_offsets(replica: &Replica, topic: &str) -> FirstOffsets {
    replica.store().queues_of(topic).iter().map(|(queue_id, queue)| (*queue_id, queue.min_offset())).collect()
}

/// Returns the start of the first segment in which the log shows a topic's messages.
fn first_local_segment(replica: &Replica, topic: &str) -> u64 {
    let expired = replica.state().expiry_offsets.topic_expiry_offset(topic);
    expired - expired % replica.store().log().segment_bytes()
}

/// Returns the commands that have to precede an expiry of the log below `end`. The log then forgets the
/// topics that have expired sooner, whose messages must not come back from the archive.
pub(super) fn follow_expired_topics(replica: &Replica, end: u64) -> Vec<CatalogCommand> {
    let expired = &replica.state().expiry_offsets;
    let mut commands = Vec::new();
    for name in replica.archive().catalog().topic_names() {
        let is_passed = expired.is_ahead_of_log(&name) && expired.topic_expiry_offset(&name) <= end;
        if let Some(topic) = replica.archive().topic(&name, end).filter(|_| is_passed) {
            commands.extend(expire(
                &name,
                &topic,
                first_local_segment(replica, &name),
                first_local_offsets(replica, &name),
            ));
        }
    }
    commands
}

pub(super) struct ArchiveScan<'a> {
    pub(super) replica: &'a Replica,
    pub(super) settings: &'a RetentionSettings,
    pub(super) time: &'a GroupTime,
}

impl ArchiveScan<'_> {
    pub(super) fn decide(&self) -> ArchiveExpiry {
        let replica = self.replica;
        let archive = replica.archive();
        let mut expiry = ArchiveExpiry::default();
        let cutoff_ms = self.time.cutoff_ms(self.settings.time);
        if archive.catalog().has_to_spare(cutoff_ms) {
            expiry.commands.push(CatalogCommand::Spare { now_ms: self.time.now_ms(), cutoff_ms });
        }
        let names = archive.catalog().topic_names();
        let mut due = BTreeMap::new();
        for name in &names {
            let start = first_local_segment(replica, name);
            let Some(topic) = archive.topic(name, start) else { continue };
            let has_objects = topic.object(0).is_some();
            match (replica.state().expiry_offsets.is_ahead_of_log(name), has_objects) {
                // All of the topic before the log has expired or was given up, and its losses are counted.
                (true, true) | (false, false) => {
                    expiry.commands.extend(expire(name, &topic, start, first_local_offsets(replica, name)));
                }
                (false, true) if self.expired_count(name, &topic, Duration::ZERO) > 0 => {
                    due.insert(name.as_str(), (topic, Backlogs::new()));
                }
                _ => {}
            }
        }
        if !due.is_empty() {
            owed::for_each_topic(replica, |group, topic, backlogs| {
                if let Some((_, by_group)) = due.get_mut(topic).filter(|_| replica.state().groups.has(group))
                {
                    by_group.insert(group.to_owned(), backlogs);
                }
            });
        }
        for (name, (topic, backlogs)) in due {
            if let Err(error) = optional(|| self.expire_topic(name, &topic, &backlogs, &mut expiry)) {
                expiry.failure = Some(error);
            }
        }
        let is_abandoned = archive.location().is_none() && self.settings.deletes_unarchived;
        if is_abandoned && archive.catalog().unneeded().len() == archive.catalog().objects().all().count() {
            expiry.commands.extend([CatalogCommand::Release, CatalogCommand::Close]);
        }
        expiry
    }

    /// Returns the number of a topic's objects that have expired, if the broker's time is longer by `extra`.
    fn expired_count(&self, name: &str, topic: &ArchivedTopic<'_>, extra: Duration) -> usize {
        let own = self.retention_of(name);
        // The copy of a resent dead letter is its only mark, so it must not expire first.
        let of_dead = name.strip_prefix(RETRY_PREFIX).and_then(|group| self.retention_of(&dlq_topic(group)));
        let marks_cutoff_ms = of_dead.map_or(i64::MAX, |time| self.time.cutoff_ms(time));
        let cutoff_ms = self.time.cutoff_ms(own.unwrap_or(self.settings.time.saturating_add(extra)));
        let bytes_max = self.settings.bytes.filter(|_| own.is_none()).unwrap_or(u64::MAX);
        // A size is the distance between two physical offsets, and no sum that a new leader could get wrong.
        let end = self.replica.store().max_physical_offset();
        let size_from = |object: &Object| {
            let is_doubled = Mutation::CountArchiveTwice.is_on() && object.id.term < self.replica.role().term;
            end.saturating_sub(object.id.start) << u8::from(is_doubled)
        };
        let is_expired = |object: &Object| object.last_ms <= cutoff_ms || size_from(object) > bytes_max;
        topic.count_while(|object| is_expired(object) && object.last_ms <= marks_cutoff_ms)
    }

    fn retention_of(&self, topic: &str) -> Option<Duration> {
        self.replica.state().topics.get(topic)?.retention()
    }

    /// Returns the longest own time of the topics whose retries a group gets from the queue `name`.
    fn retry_retention(&self, group: &str, name: &str) -> Option<Duration> {
        match Pair::of_queue(group, name) {
            Some(pair) => self.retention_of(pair.topic),
            None if name == retry_topic(group) => {
                owed::topics_of(self.replica, group).iter().filter_map(|topic| self.retention_of(topic)).max()
            }
            None => None,
        }
    }

    /// Lets the expired objects of a topic go. If consumers keep some, it tries half as many.
    fn expire_topic(
        &self,
        name: &str,
        topic: &ArchivedTopic<'_>,
        backlogs: &Backlogs,
        expiry: &mut ArchiveExpiry,
    ) -> Result<(), ReadError> {
        let mut overdue = self.expired_count(name, topic, self.settings.unconsumed);
        if let Some(time) = backlogs.keys().filter_map(|group| self.retry_retention(group, name)).max() {
            let cutoff_ms = self.time.cutoff_ms(time);
            overdue = overdue.min(topic.count_while(|object| object.last_ms <= cutoff_ms));
        }
        let mut count = self.expired_count(name, topic, Duration::ZERO);
        while count > 0 {
            // No expired object is read, so a damaged one expires like any other.
            let (start, offsets) = match topic.object(count) {
                Some(kept) => (kept.id.start, topic.first_offsets_in(kept)?),
                None => (first_local_segment(self.replica, name), first_local_offsets(self.replica, name)),
            };
            let first = |backlog: &Backlog| {
                offsets.binary_search_by_key(&backlog.queue_id, |(id, _)| *id).map_or(0, |at| offsets[at].1)
            };
            let losses = backlogs.iter().map(|(group, backlogs)| UnconsumedLoss {
                group: group.clone(),
                topic: name.to_owned(),
                messages: backlogs.iter().map(|backlog| backlog.lost_below(first(backlog))).sum(),
            });
            let losses: Vec<_> = losses.filter(|loss| loss.messages > 0).collect();
            let is_in_flight = backlogs.values().flatten().any(|backlog| backlog.keeps_below(first(backlog)));
            if !is_in_flight && (count <= overdue || losses.is_empty()) {
                expiry.commands.extend(expire(name, topic, start, offsets));
                expiry.losses.extend(losses);
                break;
            }
            count = if count > overdue { overdue.midpoint(count) } else { count / 2 };
        }
        Ok(())
    }
}
