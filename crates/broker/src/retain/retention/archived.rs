//! Finds what expires in the archive. A topic expires there by whole segments, and only once they have left
//! the log or it has expired in the log. Everything may block on the disk.

use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::ops::Range;

use raftmq_archive::{ArchivedTopic, CatalogCommand, FirstOffsets, Object, ReadError, optional};
use raftmq_message::child::LIGHT_QUEUE_PREFIX;
use raftmq_world::Mutation;

use super::checks;
use super::inventory::{Backlogs, Inventory};
use super::needed_messages::UnconsumedLoss;
use crate::consume::owed::{self, Backlog, LiteLag};
use crate::queue::bisect::bisect;
use crate::replica::Replica;
use crate::retain::archiving::split;
use crate::retain::claims::{BacklogClaim, Claim, LogRange, Stored, decide};
use crate::state::LiteGroup;

#[derive(Default)]
pub(super) struct ArchiveExpiry {
    pub(super) commands: Vec<CatalogCommand>,
    /// The losses in queues. Those in children take longer to count, and follow from `expiring`.
    pub(super) losses: Vec<UnconsumedLoss>,
    /// The physical offsets of the segments that each topic loses.
    pub(super) expiring: BTreeMap<String, Range<u64>>,
    /// Set if the topics that were deleted up to this time can no longer be rescued.
    pub(super) rescues_end_ms: Option<i64>,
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
    replica.store().log().segment_start(expired)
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

/// Returns the offset at which a backlog's queue begins among these first offsets.
fn first_of(offsets: &FirstOffsets, backlog: &Backlog) -> u64 {
    offsets.binary_search_by_key(&backlog.queue_id, |(id, _)| *id).map_or(0, |at| offsets[at].1)
}

fn first_message(lag: &LiteLag) -> Option<u64> {
    lag.oldest.map(|unit| unit.physical_offset)
}

/// A topic whose first objects expire.
pub(super) struct ExpiringTopic<'a> {
    replica: &'a Replica,
    pub(super) name: &'a str,
    topic: ArchivedTopic<'a>,
    /// The start of the first segment in which the log shows the topic's messages.
    local_start: u64,
    /// The number of objects that expire.
    count: usize,
    backlogs: Backlogs,
}

impl ExpiringTopic<'_> {
    /// Returns the start of the first segment in which the topic's messages stay.
    pub(super) fn kept_start(&self) -> u64 {
        self.topic.object(self.count).map_or(self.local_start, |kept| kept.id.start)
    }

    /// Returns the offsets at which the queues begin after `count` objects. It reads none of these objects,
    /// so a damaged one expires like any other.
    fn offsets_after(&self, count: usize) -> Result<FirstOffsets, ReadError> {
        if let Some(kept) = self.topic.object(count) {
            return self.topic.first_offsets_in(kept);
        }
        let queues = self.replica.store().queues_of(self.name);
        let firsts =
            queues.iter().map(|(queue_id, queue)| Ok((*queue_id, queue.offset_from(self.local_start)?)));
        let firsts: Result<_, raftmq_store::StoreError> = firsts.collect();
        firsts.map_err(|error| ReadError::Unavailable(error.to_string()))
    }

    /// Returns the start of the first expiring object with a message that `is_claimed_below` finds in one of
    /// the backlogs. That function gets a backlog and an offset of its queue.
    fn first_claimed(
        &self,
        backlogs: &[Backlog],
        is_claimed_below: impl Fn(&Backlog, u64) -> bool,
    ) -> Result<Option<u64>, ReadError> {
        let is_among_first = |count: usize| -> Result<bool, ReadError> {
            let offsets = self.offsets_after(count)?;
            Ok(backlogs.iter().any(|backlog| is_claimed_below(backlog, first_of(&offsets, backlog))))
        };
        if !backlogs.iter().any(|backlog| is_claimed_below(backlog, u64::MAX)) || !is_among_first(self.count)?
        {
            return Ok(None);
        }
        let count = bisect(1..self.count as u64, |count| match is_among_first(count as usize) {
            // A damaged object tells nothing, so the claim may begin before it.
            Err(ReadError::Damaged(_)) => Ok(false),
            found => found.map(|is_among| !is_among),
        })?;
        Ok(self.topic.object(count as usize - 1).map(|object| object.id.start))
    }
}

impl Inventory {
    /// Returns the changes of the catalog that let the unclaimed messages in the archive expire.
    pub(super) fn decide_archived(&self) -> ArchiveExpiry {
        let replica = &*self.replica;
        let archive = replica.archive();
        let mut expiry = ArchiveExpiry::default();
        let has_ended = |deleted_ms: &i64| {
            decide(&Stored::Object, &self.rules, &[Claim::Rescue { deleted_ms: *deleted_ms }]).goes()
        };
        let deleted = archive.catalog().deleted_topics();
        expiry.rescues_end_ms = deleted.all().map(|(_, deleted_ms)| deleted_ms).filter(has_ended).max();
        let cutoff_ms =
            archive.catalog().sparing_times().into_iter().filter(has_ended).max().unwrap_or(i64::MIN);
        if archive.catalog().has_to_spare(cutoff_ms) {
            expiry.commands.push(CatalogCommand::Spare { now_ms: self.rules.time.now_ms(), cutoff_ms });
        }
        for name in archive.catalog().topic_names() {
            let start = first_local_segment(replica, &name);
            // All of such a topic before the log has expired or was given up, and its losses are counted.
            let follows_log = |topic: &ArchivedTopic<'_>| {
                replica.state().expiry_offsets.is_ahead_of_log(&name) == topic.object(0).is_some()
            };
            if let Some(topic) = archive.topic(&name, start).filter(follows_log) {
                expiry.commands.extend(expire(&name, &topic, start, first_local_offsets(replica, &name)));
            }
        }
        let failure = self.for_each_expiring_topic(0, |expiring| self.expire_topic(expiring, &mut expiry));
        expiry.failure = failure;
        let is_abandoned = archive.catalog().is_in_use()
            && archive.location().is_none()
            && self.rules.settings.deletes_unarchived;
        if is_abandoned
            && archive.catalog().unneeded().len() == archive.catalog().objects().all().count()
            && decide(&Stored::Object, &self.rules, &[]).goes()
        {
            expiry.commands.extend([CatalogCommand::Release, CatalogCommand::Close]);
        }
        expiry
    }

    /// Calls `visit` with each topic that loses objects once the log begins at `log_start` or later. Returns
    /// the reason why some topic could not be judged.
    pub(super) fn for_each_expiring_topic(
        &self,
        log_start: u64,
        mut visit: impl FnMut(&ExpiringTopic<'_>) -> Result<(), ReadError>,
    ) -> Option<ReadError> {
        let replica = &*self.replica;
        let names = replica.archive().catalog().topic_names();
        let mut due = Vec::new();
        let expired = &replica.state().expiry_offsets;
        // A topic that has expired beyond the start of the log has nothing left in the archive.
        let is_ahead =
            |name: &str| expired.is_ahead_of_log(name) && expired.topic_expiry_offset(name) > log_start;
        for name in names.iter().filter(|name| !is_ahead(name)) {
            let local_start = first_local_segment(replica, name).max(log_start);
            let Some(topic) = replica.archive().topic(name, local_start) else { continue };
            let count = self.unclaimed_count(&topic, &self.standing_claims(name));
            if count > 0 {
                due.push(ExpiringTopic {
                    replica,
                    name,
                    topic,
                    local_start,
                    count,
                    backlogs: Backlogs::new(),
                });
            }
        }
        let mut backlogs = self.backlogs_in(due.iter().map(|expiring| expiring.name));
        let mut failure = None;
        let light_backlog = OnceCell::new();
        for mut expiring in due {
            expiring.backlogs = backlogs.remove(expiring.name).unwrap_or_default();
            let outcome = optional(|| {
                let mut claims = self.all_claims(&expiring)?;
                if !self.rules.settings.unconsumed.is_zero() {
                    claims.extend(self.lite_backlogs(expiring.name));
                    claims.extend(light_backlog.get_or_init(|| self.light_backlog()).clone());
                }
                expiring.count = self.unclaimed_count(&expiring.topic, &claims);
                if expiring.count > 0 { visit(&expiring) } else { Ok(()) }
            });
            failure = outcome.err().or(failure);
        }
        failure
    }

    /// Returns the number of a topic's first objects that these claims let go.
    fn unclaimed_count(&self, topic: &ArchivedTopic<'_>, claims: &[Claim]) -> usize {
        topic.count_while(|object| {
            decide(&Stored::ArchivedMessages(self.log_range_of(object)), &self.rules, claims).goes()
        })
    }

    fn log_range_of(&self, object: &Object) -> LogRange {
        let store = self.replica.store();
        let is_doubled = Mutation::CountArchiveTwice.is_on() && object.id.term < self.replica.role().term;
        LogRange {
            end: object.id.start + store.log().segment_bytes(),
            last_ms: object.last_ms,
            // A size is the distance between two physical offsets, and no sum that a new leader could get wrong.
            bytes_to_end: store.max_physical_offset().saturating_sub(object.id.start) << u8::from(is_doubled),
        }
    }

    /// Adds the claims of consumer groups on a topic's expiring objects to its standing claims.
    fn all_claims(&self, expiring: &ExpiringTopic<'_>) -> Result<Vec<Claim>, ReadError> {
        let name = expiring.name;
        let mut claims = self.standing_claims(name);
        for (group, backlogs) in &expiring.backlogs {
            if let Some(from) = expiring.first_claimed(backlogs, Backlog::keeps_below)? {
                let by = format!(
                    "messages of {name} that the consumer group {group} has popped and not acknowledged"
                );
                claims.push(Claim::Pending { from, by });
            }
            let retry_time = self.retry_time(group, name);
            if retry_time.is_none() && self.rules.settings.unconsumed.is_zero() {
                continue;
            }
            if let Some(from) =
                expiring.first_claimed(backlogs, |backlog, end| backlog.lost_below(end) > 0)?
            {
                let backlog = BacklogClaim { group: group.clone(), topic: name.to_owned(), from };
                claims.push(Claim::Backlog(backlog));
                claims.extend(retry_time.map(|time| Claim::Retries { from, time }));
            }
        }
        Ok(claims)
    }

    /// Returns the claims of the consumer groups that read a topic through its lite topics.
    fn lite_backlogs(&self, parent: &str) -> Vec<Claim> {
        let groups = self.replica.state().groups.all();
        let bound = groups.iter().filter_map(|group| group.lite()).filter(|group| group.parent == parent);
        let claim_of = |group: LiteGroup<'_>| {
            let from = LiteLag::of(&self.replica, group).map_or(Some(0), |lag| first_message(&lag))?;
            Some(Claim::Backlog(BacklogClaim {
                group: group.name.to_owned(),
                topic: parent.to_owned(),
                from,
            }))
        };
        bound.filter_map(claim_of).collect()
    }

    /// Returns the claim of the backlog that begins first in a light queue. It may have messages of any topic.
    fn light_backlog(&self) -> Option<Claim> {
        let (from, group) = match owed::light_lags(&self.replica) {
            Ok(lags) => {
                lags.into_iter().filter_map(|(group, lag)| Some((first_message(&lag)?, group))).min()?
            }
            // A backlog that cannot be read may begin anywhere.
            Err(_) => (0, LIGHT_QUEUE_PREFIX.to_owned()),
        };
        Some(Claim::Backlog(BacklogClaim { group, topic: LIGHT_QUEUE_PREFIX.to_owned(), from }))
    }

    fn expire_topic(
        &self,
        expiring: &ExpiringTopic<'_>,
        expiry: &mut ArchiveExpiry,
    ) -> Result<(), ReadError> {
        let ExpiringTopic { name, topic, count, backlogs, .. } = expiring;
        let last = topic.object(count - 1).map(|object| self.log_range_of(object));
        if last.is_none_or(|last| !checks::may_expire_in_archive(&self.replica, &self.rules, name, last)) {
            return Ok(());
        }
        let offsets = expiring.offsets_after(*count)?;
        let losses = backlogs.iter().map(|(group, backlogs)| UnconsumedLoss {
            group: group.clone(),
            topic: (*name).to_owned(),
            messages: backlogs.iter().map(|backlog| backlog.lost_below(first_of(&offsets, backlog))).sum(),
        });
        expiry.losses.extend(losses.filter(|loss| loss.messages > 0));
        let first_start = topic.object(0).map_or(0, |object| object.id.start);
        expiry.expiring.insert((*name).to_owned(), first_start..expiring.kept_start());
        expiry.commands.extend(expire(name, topic, expiring.kept_start(), offsets));
        Ok(())
    }
}
