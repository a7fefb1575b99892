//! The steward's work for lanes: it gives them their offsets, ends those that are idle, and hands the messages of ended lanes
//! back to their base groups.
//!
//! An ended lane stays the owner of its messages. The steward consumes them in its place, and gives the base group a retry for
//! each. So it does not matter whether the base group has passed these messages already.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use raftmq_message::RecordView;
use raftmq_raft::{Change, Purpose};
use tokio::time::Instant;

use super::parts::{FIRST_HEARTBEAT_WAIT, StewardParts};
use super::redelivery::{Choice, MESSAGES_PER_ENTRY_MAX, Redelivery, origin_of};
use super::release::{Takers, release};
use crate::clients::Connection;
use crate::consume::owed::{Retries, topics_of};
use crate::error::Error;
use crate::leader::{Entry, Leadership};
use crate::metadata::GroupChange;
use crate::queue::queues::QueueLookup;
use crate::queue::reader::QueueReader;
use crate::queue::retry_names::{addressee, is_retry_queue_of};
use crate::replica::Replica;
use crate::state::delivery_attributes::{LANE_ENDED, Lane};
use crate::state::{
    Family, LaneCommand, Lanes, OffsetCommand, OffsetCommit, Offsets, PopCommand, PopQueue, Pops,
    SubscriptionGroup, Topic,
};

/// The consumers of a lane get this long after its end to commit what they have consumed. Clients commit every 5 s.
const LAST_COMMIT_WAIT: Duration = Duration::from_secs(6);

/// What the steward remembers about lanes during one term.
pub(super) struct LaneKeeper {
    /// The version of the table of consumer groups, and the lanes that the table had then.
    lanes: (Option<u64>, Vec<Arc<SubscriptionGroup>>),
    /// For each lane, the time until which it has had consumers, or the time at which it was found to have ended.
    used_at: BTreeMap<(String, bool), Instant>,
    /// The lanes from earlier terms, whose consumers this leader may not know at first.
    inherited: Vec<String>,
    began: Instant,
}

impl LaneKeeper {
    pub(super) fn new(replica: &Replica) -> Self {
        let families = replica.state().lanes.all();
        let inherited = families.iter().flat_map(|family| family.lanes()).map(str::to_owned).collect();
        Self { lanes: (None, Vec::new()), used_at: BTreeMap::new(), inherited, began: Instant::now() }
    }

    /// Returns all consumer groups that are lanes.
    pub(super) fn lanes(&mut self, replica: &Replica) -> Vec<Arc<SubscriptionGroup>> {
        let groups = &replica.state().groups;
        let version = Some(groups.version());
        if self.lanes.0 != version {
            let lanes: Vec<_> = groups.all().into_iter().filter(|group| group.lane().is_some()).collect();
            self.used_at.retain(|(name, _), _| lanes.binary_search_by(|lane| lane.name.cmp(name)).is_ok());
            self.lanes = (version, lanes);
        }
        self.lanes.1.clone()
    }

    /// Does the next work for one lane. Returns true if more is left.
    pub(super) async fn advance<C: Connection>(
        &mut self,
        parts: &StewardParts<'_, C>,
        leadership: &mut Leadership,
        group: &SubscriptionGroup,
    ) -> Result<bool, Error> {
        let Some(lane) = group.lane() else { return Ok(false) };
        let name = &group.name;
        let family = parts.replica.state().lanes.family_of(name);
        let topics = family.as_ref().map(|_| topics_of_lane(parts, lane.base, name)).unwrap_or_default();
        for topic in &topics {
            let lane = name.clone();
            let of_topic = topic.name.clone();
            let start = move |queues: &QueueLookup, id| queues.lane_start(&lane, &of_topic, id).unwrap_or(0);
            parts.begin_queues(leadership, name, topic, start).await?;
        }
        let used_at = self.used_at.entry((name.clone(), lane.has_ended)).or_insert_with(Instant::now);
        if lane.has_ended {
            let hand_back =
                HandBack { parts, lane: name, base: lane.base, takers: Takers::of(parts, lane.base), family };
            return if used_at.elapsed() < LAST_COMMIT_WAIT {
                Ok(false)
            } else {
                hand_back.run(leadership).await
            };
        }
        let may_be_unknown = self.began.elapsed() < FIRST_HEARTBEAT_WAIT && self.inherited.contains(name);
        // The consumers do not connect to a broker group that has none of their topics.
        if topics.is_empty() || !parts.clients.consumer_ids(name).is_empty() {
            *used_at = Instant::now();
        } else if !may_be_unknown && is_idle(lane, *used_at) {
            tracing::info!(lane = name, base = lane.base, "a lane ends, because it has had no consumers");
            let mut change = GroupChange::new(name);
            change.attributes.set(LANE_ENDED, "true");
            parts.groups.change_group(&change).await?;
        }
        Ok(false)
    }
}

fn is_idle(lane: Lane<'_>, used_at: Instant) -> bool {
    lane.idle_time.is_some_and(|time| used_at.elapsed() >= time)
}

/// Returns the topics in which a lane owns messages that somebody reads.
fn topics_of_lane<C: Connection>(parts: &StewardParts<'_, C>, base: &str, lane: &str) -> Vec<Arc<Topic>> {
    let mut topics = [parts.topics_of(base), parts.topics_of(lane)].concat();
    topics.sort_by(|one, other| one.name.cmp(&other.name));
    topics.dedup_by(|one, other| one.name == other.name);
    topics
}

/// Lets the table forget the next ended lane or old rule of a family, once the whole family has passed its messages.
pub(super) async fn forget_passed_rules<C: Connection>(
    parts: &StewardParts<'_, C>,
    leadership: &mut Leadership,
    family: &Family,
) -> Result<(), Error> {
    let Some(before) = family.next_to_forget() else { return Ok(()) };
    for lane in family.lanes() {
        for topic in topics_of_lane(parts, &family.base, lane) {
            if !parts.has_passed(lane, &topic.name, before).await? {
                return Ok(());
            }
        }
    }
    for topic in parts.topics_of(&family.base) {
        if !parts.has_passed(&family.base, &topic.name, before).await? {
            return Ok(());
        }
    }
    let command = LaneCommand::Forget { base: family.base.clone(), before };
    leadership.write(Entry::command::<Lanes>(Purpose::Consumption, &command)?).in_time().await.map(drop)
}

/// One round of handing the messages of an ended lane back.
struct HandBack<'a, C: Connection> {
    parts: &'a StewardParts<'a, C>,
    lane: &'a str,
    base: &'a str,
    /// The consumers of the base group.
    takers: Takers,
    /// `None` once the lane has only retries left.
    family: Option<Arc<Family>>,
}

impl<C: Connection> HandBack<'_, C> {
    async fn run(&self, leadership: &mut Leadership) -> Result<bool, Error> {
        let state = self.parts.replica.state();
        if !state.groups.has(self.base) {
            return Ok(false);
        }
        let mut has_more = false;
        for (queue, offsets) in state.deferred.of_group(self.lane) {
            let next = offsets.within(0..u64::MAX).take(MESSAGES_PER_ENTRY_MAX).collect();
            let redelivery = self.prepare(&queue, next, true).await?;
            release(self.parts, leadership, queue, self.base, redelivery).await?;
            has_more = true;
        }
        for topic in topics_of(self.parts.replica, self.lane) {
            if self.family.is_none() && !is_retry_queue_of(self.lane, &topic) {
                let command = OffsetCommand::ForgetTopic { group: self.lane.to_owned(), topic };
                leadership
                    .write(Entry::command::<Offsets>(Purpose::FreeingSpace, &command)?)
                    .in_time()
                    .await?;
                continue;
            }
            for queue in self.parts.retries.queues_of(self.lane, &topic) {
                has_more |= self.pass_next(leadership, queue).await?;
            }
        }
        Ok(has_more)
    }

    /// Prepares the copies of the lane's own messages. Unless `is_owed` is set, the filters of the base group apply as they
    /// do to its own messages.
    async fn prepare(&self, queue: &PopQueue, offsets: Vec<u64>, is_owed: bool) -> Result<Redelivery, Error> {
        let is_retry = is_retry_queue_of(self.lane, &queue.topic);
        let takers = self.takers.clone();
        let family = self.family.clone();
        let source = queue.clone();
        let choose = move |retries: &Retries, _: &Replica, record: &RecordView<'_>| {
            let origin = origin_of(&source, record);
            let is_wanted = || {
                let mut filters = takers.filters_of(origin).peekable();
                filters.peek().is_none() || filters.any(|filter| filter.matches_record(record, &mut 0))
            };
            let is_own = |family: &Arc<Family>| family.owner_of(record, &mut 0) == source.group;
            let is_copied = match is_retry {
                true => addressee(record) == Some(&source.group),
                false => is_owed || family.as_ref().is_some_and(is_own) && is_wanted(),
            };
            if is_copied { Choice::Copy(takers.retry_queue(retries, origin)) } else { Choice::Drop }
        };
        Redelivery::prepare(self.parts.retries, queue, offsets, self.base, choose).await
    }

    /// Returns those of the unread offsets in a queue that can belong to the lane.
    async fn before_end(&self, queue: &PopQueue, unread: Range<u64>) -> Result<Range<u64>, Error> {
        let end = self.family.as_ref().and_then(|family| family.end_of(self.lane));
        let Some(end) = end.filter(|_| !is_retry_queue_of(self.lane, &queue.topic)) else {
            return Ok(unread);
        };
        let queue = queue.clone();
        let search =
            move |replica: &Replica| QueueReader::new(replica, &queue.topic, queue.queue_id).offset_from(end);
        let first_later =
            self.parts.replica.read(search).await?.map_err(|error| Error::Store(error.to_string()))?;
        Ok(unread.start..unread.end.min(first_later))
    }

    /// Hands the next unread messages of one queue back. Returns true if more are left.
    async fn pass_next(&self, leadership: &mut Leadership, queue: PopQueue) -> Result<bool, Error> {
        let StewardParts { replica, retries, offsets, .. } = *self.parts;
        let unread = retries.unread(&queue);
        if unread.is_empty() {
            return Ok(false);
        }
        let own = self.before_end(&queue, unread.clone()).await?;
        // Only its running consumers know the filters of the base group.
        if !own.is_empty() && self.takers.is_empty() {
            return Ok(false);
        }
        let redelivery =
            self.prepare(&queue, own.clone().take(MESSAGES_PER_ENTRY_MAX).collect(), false).await?;
        let end = if redelivery.end >= own.end || own.is_empty() { unread.end } else { redelivery.end };
        let mut lock = leadership.lock_copies_and_commits().await;
        if !replica.state().groups.has(self.lane) || !replica.state().groups.has(self.base) {
            return Ok(false);
        }
        retries.start(&lock, &queue, unread.start).await?;
        redelivery.open_queues(retries, self.base).await?;
        let lock = lock.lock_leases().await;
        let from =
            replica.state().pops.cursor(&queue).filter(|_| retries.unread(&queue).start == unread.start);
        let Some(from) = from else { return Ok(true) };
        let change = Change::new::<Pops>(&PopCommand::pass(queue.clone(), from..end, false))?;
        redelivery.write(&lock, replica, change).await?;
        // An older commit would make the steward hand these messages back again.
        let PopQueue { group, topic, queue_id } = queue;
        offsets.discard(&[OffsetCommit { group, topic, queue_id, offset: end }]);
        Ok(end < unread.end)
    }
}
