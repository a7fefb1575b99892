//! The reports that treat a base group and its lanes as one consumer group.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use raftmq_message::RecordView;
use raftmq_message::topic::retry_topic;
use raftmq_store::StoreError;

use super::Broker;
use crate::clients::readers::Protocol;
use crate::clients::{Audience, Connection, SubscriptionLookup};
use crate::consume::owed::{Backlog, ConsumeState, may_go_to_relative, newest_copy_at, origin_of};
use crate::queue::filter::Filter;
use crate::queue::reader::QueueReader;
use crate::queue::retry_queues::{addressee, is_retry_queue};
use crate::state::{LaneSet, Owners, PopQueue};

/// A preview reads this many messages of a queue to tell whose they are. All further ones count for the lane.
const PREVIEW_READS_MAX: usize = 20_000;
/// The same for the lag, which is asked for much more often.
const LAG_READS_MAX: usize = 1000;
/// Of more deferred messages in a queue, a report reads an even sample of this size.
const DEFERRED_READS_MAX: u64 = 256;

/// The unconsumed messages of lanes that the backlog of their base group does not include.
#[derive(Default)]
pub struct LaneLag {
    pub messages: u64,
    /// The backlogs that have these messages.
    pub backlogs: Vec<Backlog>,
}

impl<C: Connection> Broker<C> {
    /// Counts the messages at these offsets that belong to a lane. May block on the disk.
    ///
    /// # Errors
    /// A message cannot be read.
    pub fn count_of_lane(
        &self,
        lane: &str,
        topic: &str,
        queue_id: u32,
        offsets: Range<u64>,
    ) -> Result<u64, StoreError> {
        self.count_owned(&PopQueue::new(lane, topic, queue_id), offsets, PREVIEW_READS_MAX)
    }

    fn count_owned(
        &self,
        queue: &PopQueue,
        mut offsets: Range<u64>,
        reads_max: usize,
    ) -> Result<u64, StoreError> {
        let lane = &queue.group;
        let owners = Owners::of(self.replica.state(), lane, &queue.topic);
        let Some(lane_set) = owners.lane_set().filter(|_| !offsets.is_empty()) else {
            return Ok(0);
        };
        let reader = QueueReader::new(&self.replica, &queue.topic, queue.queue_id);
        offsets.start = offsets.start.max(reader.offset_from(lane_set.start_of(lane).unwrap_or(0))?);
        offsets.end =
            offsets.end.min(lane_set.end_of(lane).map_or(Ok(u64::MAX), |end| reader.offset_from(end))?);
        let is_own = |record: RecordView<'_>| owners.is_owned_by(lane, &record, &mut 0);
        let mut count = 0;
        for offset in offsets.by_ref().take(reads_max) {
            let slice = reader.unexpired_message(offset)?;
            count += u64::from(slice.is_some_and(|slice| RecordView::parse(&slice).is_ok_and(is_own)));
        }
        Ok(count + offsets.end.saturating_sub(offsets.start))
    }

    /// Returns what the lanes of a base group add to its lag. May block on the disk.
    pub fn lag_of_lanes(&self, base: &str) -> LaneLag {
        let mut lag = LaneLag::default();
        let state = self.replica.state();
        let lane_set = state.lanes.lane_set_of(base).filter(|lane_set| lane_set.base == base);
        // A lane that its lane set has forgotten can still have deferred retries.
        let is_lane_of_base = |name: &String| {
            state.groups.get(name).is_some_and(|own| own.lane().is_some_and(|lane| lane.base == base))
        };
        let mut lanes: BTreeSet<_> = state.deferred.groups().into_iter().filter(is_lane_of_base).collect();
        lanes.extend(lane_set.iter().flat_map(|lane_set| lane_set.lanes()).map(str::to_owned));
        lanes.retain(|lane| !state.is_wholly_isolated(lane));
        if lanes.is_empty() {
            return lag;
        }
        let progress = self.consume_progress();
        let of_base = progress.owed_topics(base);
        for lane in &lanes {
            let mut topics = progress.owed_topics(lane);
            // A new lane has no offsets yet.
            topics.extend(of_base.iter().filter(|topic| !is_retry_queue(&topic.name)).cloned());
            topics.sort_by(|one, other| one.name.cmp(&other.name));
            topics.dedup_by(|one, other| one.name == other.name);
            for topic in topics {
                let is_shared = of_base.iter().any(|own| own.name == topic.name);
                for queue_id in 0..topic.read_queues {
                    let backlog = progress.backlog(lane, &topic.name, queue_id);
                    // The later messages are in the backlog of the base group, whoever owns them.
                    let end = match is_shared {
                        true => progress.backlog(base, &topic.name, queue_id).next,
                        false => backlog.max_offset,
                    };
                    let messages = if is_retry_queue(&topic.name) {
                        backlog.lag()
                    } else {
                        let queue = PopQueue::new(lane, &topic.name, queue_id);
                        let unread = self.count_owned(&queue, backlog.next..end, LAG_READS_MAX);
                        backlog.in_flight_below(end)
                            + backlog.deferred_below(end)
                            + unread.unwrap_or(end.saturating_sub(backlog.next))
                    };
                    lag.messages += messages;
                    lag.backlogs.extend((messages > 0).then_some(backlog));
                }
            }
        }
        lag
    }

    /// Returns the member of a consumer group's lane set that has a message or has had it last, unless there is no lane set.
    /// May block on the disk.
    pub fn holder_of(&self, group: &str, message: &RecordView<'_>) -> Option<String> {
        let owners = Owners::of(self.replica.state(), group, message.topic());
        let lane_set = owners.lane_set()?;
        if let Some(name) = addressee(message) {
            return lane_set.members().find(|member| *member == name).map(str::to_owned);
        }
        let owner = owners.owner_of(group, message, &mut 0)?;
        // The owner's state tells of its copies too, but not of one that it has passed on.
        let is_passed = self.consume_state_of(owner, message) == Some(ConsumeState::Passed)
            || self.replica.state().groups.get(owner).is_some_and(|lane| lane.is_ended_lane());
        let copy_at =
            |member| Some((newest_copy_at(&self.replica, &self.views.index, member, message)?, member));
        let last = lane_set.members().filter(|_| is_passed).filter_map(copy_at).max();
        Some(last.map_or(owner, |(_, member)| member).to_owned())
    }

    /// Returns true if a consumer group has deferred messages, and neither its running consumers nor a member of its lane set would
    /// take any of them. May block on the disk.
    pub fn has_only_unmatched_deferred(&self, group: &str) -> bool {
        let state = self.replica.state();
        let settings = state.groups.get(group);
        let ended = settings.as_ref().and_then(|own| own.lane()).filter(|lane| lane.has_ended);
        let first = ended.map_or(group, |lane| lane.base);
        // After a failover, consumers take half a minute to register their filters, which may be newer than those in the log.
        if self.clients.member_count(first) == 0 {
            return false;
        }
        let lane_set = state.lanes.lane_set_of(first);
        let mut filters: BTreeMap<(&str, String), Vec<Filter>> = BTreeMap::new();
        let mut has_unmatched = false;
        for (queue, offsets) in state.deferred.of_group(group) {
            let reader = QueueReader::new(&self.replica, &queue.topic, queue.queue_id);
            let stored = reader.unexpired();
            let step = offsets.count_in(stored.clone()).div_ceil(DEFERRED_READS_MAX).max(1);
            for offset in offsets.within(stored).step_by(step as usize) {
                let Ok(Some(slice)) = reader.unexpired_message(offset) else { continue };
                let Ok(record) = RecordView::parse(&slice) else { continue };
                let origin = origin_of(&queue, &record);
                let may_pass_on = |lane_set: &&LaneSet| may_go_to_relative(lane_set, first, &queue, &record);
                let sharers = lane_set.as_deref().filter(may_pass_on).into_iter().flat_map(LaneSet::sharers);
                for taker in sharers.chain([first]) {
                    let own = filters
                        .entry((taker, origin.to_owned()))
                        .or_insert_with(|| self.retry_filters(taker, origin));
                    // The message waits while consumers disagree, but one that rejects it may be on its way out.
                    if own.iter().any(|filter| filter.matches_record(&record, &mut 0)) {
                        return false;
                    }
                }
                has_unmatched = true;
            }
        }
        has_unmatched
    }

    fn reads_retries(&self, group: &str, audience: &Audience) -> bool {
        audience.subscribes_to(&retry_topic(group))
            || self.clients.consumer_clients(group).iter().any(|own| own.connection.is_grpc())
    }

    /// Returns the filters with which a consumer group takes the retries of a topic, or did until its consumers stopped.
    fn retry_filters(&self, group: &str, topic: &str) -> Vec<Filter> {
        let state = self.replica.state();
        let audience = self.clients.audience(group, None);
        if audience.as_ref().is_some_and(|audience| !self.reads_retries(group, audience)) {
            return Vec::new();
        }
        let filters = self.delivery_control.own_filters(group, topic);
        let is_away =
            || audience.is_none() && !state.groups.is_lane(group) && state.offsets.has_begun(group, topic);
        let is_unknown =
            filters.is_empty() && (is_away() || self.offsets.readers.reads(Protocol::Pull, group, topic));
        if is_unknown { vec![Filter::All] } else { filters }
    }
}
