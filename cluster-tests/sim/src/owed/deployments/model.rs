//! The model of a base group and its lanes, which together are a *family*. It knows the one owner of each message exactly,
//! and that a percentage lets another member get a message to which the owner does not subscribe. It does not know when a consumer
//! meets a message, so it requires a message only if no filter could have passed over it.

use std::collections::BTreeMap;
use std::ops::Range;

use anyhow::Result;

use crate::owed::event::{Batch, Event};
use crate::owed::step::{CONSUMERS_PER_GROUP, Client, Filter, GROUPS, LaneRule, Protocol, TOPICS, Verdict};
use crate::owed::violation::Rule;

pub(super) const BASE: usize = 0;
pub(super) const LANES: Range<usize> = GROUPS..GROUPS + 3;
pub(super) const LAST_TOPIC: usize = TOPICS - 1;
/// The number of messages a second that a consumer group with a limit may get.
pub(super) const RATE_LIMIT: u32 = 1;
/// The broker may deliver the messages of this much time late, because it keeps unused time and the turns of queues.
const RATE_SLACK_MS: i64 = 2300;
/// The commit of a pull consumer is in the log after this time.
const COMMIT_DELAY_MS: i64 = 1000;

pub(super) const DEFERRED: &str = "a message is deferred";
pub(super) const DISCARDED: &str = "a deferred message is discarded";
const HANDED_BACK: &str = "the base group gets an unread message of an ended lane";
const RETRY_HANDED_BACK: &str = "the base group gets a retry of an ended lane";
const PASSED_ON: &str = "a member gets a message to which its owner does not subscribe";
const LIMITED: &str = "a consumer group with a limit gets a message";
const REPLAYED: &str = "a replay concerns a message that a lane has consumed";
const SKIPPED: &str = "a reset skips a message of a lane";
const GIVEN_UP: &str = "an isolated lane has ended with an unconsumed message";
pub(super) const LANE_DELETED: &str = "an ended lane is deleted";
/// The fixed sequences have to reach these situations, or their checks would prove little.
pub const DEPLOYMENT_SITUATIONS: [&str; 10] = [
    DEFERRED,
    DISCARDED,
    HANDED_BACK,
    RETRY_HANDED_BACK,
    PASSED_ON,
    LIMITED,
    REPLAYED,
    SKIPPED,
    GIVEN_UP,
    LANE_DELETED,
];

impl LaneRule {
    pub(super) fn text(self) -> String {
        match self {
            Self::Percent(percent) => format!("{percent}%"),
            Self::Even => "TAGS = 'even'".to_owned(),
            Self::Odd => "TAGS = 'odd'".to_owned(),
        }
    }

    /// This repeats the broker's hash of a key, which no release may change.
    fn matches(self, lane: &str, number: usize, id: &str) -> bool {
        let Self::Percent(percent) = self else { return (self == Self::Even) == number.is_multiple_of(2) };
        let mut mixed =
            u64::from(crc32c::crc32c(lane.as_bytes())) << 32 | u64::from(crc32c::crc32c(id.as_bytes()));
        for _ in 0..2 {
            mixed = (mixed ^ mixed >> 32).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        }
        (mixed >> 32) % 10_000 < percent * 100
    }
}

/// The subscriptions of a running consumer.
#[derive(Clone, Copy, Debug)]
pub(super) struct Version {
    pub(super) filter: Filter,
    pub(super) drops_topic: bool,
    pub(super) is_drained: bool,
}

impl Version {
    pub(super) fn filter_of(self, topic: usize) -> Option<Filter> {
        (!self.drops_topic || topic != LAST_TOPIC).then_some(self.filter)
    }
}

#[derive(Default)]
pub(super) struct Group {
    pub(super) name: String,
    /// Only a lane has a rule.
    pub(super) rule: Option<LaneRule>,
    pub(super) is_isolated: bool,
    pub(super) has_had_percentage: bool,
    pub(super) has_ended: bool,
    pub(super) is_deleted: bool,
    pub(super) is_paused: bool,
    /// The times of the deliveries under the present limit and leader; `None` without a limit.
    pub(super) limited_ms: Option<Vec<i64>>,
    pub(super) consumers: [Option<Version>; CONSUMERS_PER_GROUP],
    /// The filter of the last pop in each topic, which the broker remembers for some seconds.
    pub(super) pop_filters: [Filter; TOPICS],
}

impl Group {
    pub(super) fn filters(&self, topic: usize) -> Vec<Filter> {
        self.consumers.iter().flatten().filter_map(|version| version.filter_of(topic)).collect()
    }
}

#[derive(Debug, Default)]
struct Message {
    topic: usize,
    /// The consumer group that the rules have chosen when the message was stored.
    first_owner: usize,
    /// An expression has chosen the first owner.
    was_fenced: bool,
    /// The member that has the message now.
    owner: usize,
    /// An expression has chosen that member.
    is_fenced: bool,
    /// The other members whose filters count for the message.
    relatives: Vec<usize>,
    /// At some time, no consumer of the owner has subscribed to the message.
    was_unwanted: bool,
    /// The message has matched a filter while the consumers of the family disagreed, so no later filter may pass over it.
    is_pinned: bool,
    /// The message is in flight or is a retry, so it stays owed even if its lane ends.
    is_retry: bool,
    /// A filter may have passed over the message, or its offset was deleted.
    is_optional: bool,
    may_be_discarded: bool,
    /// A reset has skipped the message, so it must not arrive.
    is_skipped: bool,
    /// The broker may not know that the message was consumed, so the base group may get it from a lane.
    may_repeat: bool,
    was_delivered: bool,
    consumed_ms: Option<i64>,
}

impl Message {
    fn is_owed(&self) -> bool {
        self.consumed_ms.is_none() && !self.is_optional
    }

    /// Returns true if the message may be among the retries of another member than its owner.
    fn may_have_moved(&self) -> bool {
        self.was_unwanted && !self.is_fenced
    }
}

#[derive(Default)]
pub(super) struct Model {
    pub(super) protocol: Protocol,
    /// The base group, and the lanes in the order of their names.
    pub(super) groups: BTreeMap<usize, Group>,
    messages: BTreeMap<usize, Message>,
    /// True from the deletion of the base group's offsets in the last topic until it reads that topic again.
    pub(super) lacks_offsets: bool,
    /// The number of deferred messages that operators have discarded.
    discarded: usize,
    pub(super) situations: Vec<&'static str>,
}

impl Model {
    pub(super) fn version_of(&self, client: Client) -> Option<Version> {
        self.groups.get(&client.group)?.consumers[client.index]
    }

    pub(super) fn set_version(&mut self, client: Client, version: Option<Version>) {
        self.groups.entry(client.group).or_default().consumers[client.index] = version;
        self.note_hand_back();
        self.note_unwanted();
    }

    fn note_unwanted(&mut self) {
        for (number, message) in &mut self.messages {
            let filters = self.groups[&message.owner].filters(message.topic);
            message.was_unwanted |= !filters.iter().any(|filter| filter.accepts(*number));
        }
    }

    /// Notes that the broker has had the time to record the filters on which consumers disagree.
    pub(super) fn pin_contested(&mut self) {
        for (number, message) in &mut self.messages {
            let filters = self.groups[&message.owner].filters(message.topic);
            let disagree = filters.iter().any(|filter| *filter != filters[0]);
            message.is_pinned |= disagree && filters.iter().any(|filter| filter.accepts(*number));
            let running =
                message.relatives.iter().map(|index| &self.groups[index]).filter(|group| !group.has_ended);
            let mut of_relatives = running.flat_map(|group| group.filters(message.topic));
            message.is_pinned |= of_relatives.any(|filter| filter.accepts(*number));
        }
    }

    /// Notes that the broker may now hand the messages of ended lanes back, with the present filters of the base group.
    pub(super) fn note_hand_back(&mut self) {
        let base = &self.groups[&BASE];
        for (number, message) in &mut self.messages {
            let owner = &self.groups[&message.owner];
            if owner.has_ended && owner.is_isolated {
                self.situations.extend(message.is_owed().then_some(GIVEN_UP));
                message.is_optional = true;
            } else if owner.has_ended && !message.is_retry {
                let mut filters = base.filters(message.topic);
                if filters.is_empty() {
                    filters.push(base.pop_filters[message.topic]);
                }
                message.is_optional |= !filters.iter().any(|filter| filter.accepts(*number));
            }
        }
    }

    /// Notes that a consumer is about to read a topic, and may pass over the messages that its consumer group is not owed.
    pub(super) fn note_read(&mut self, client: Client, topic: usize, filter: Filter) {
        let group = self.groups.entry(client.group).or_default();
        if self.protocol == Protocol::Pop {
            group.pop_filters[topic] = filter;
        }
        if group.is_paused || group.has_ended {
            return;
        }
        let filters = group.filters(topic);
        for (number, message) in &mut self.messages {
            if message.owner == client.group
                && message.topic == topic
                && !message.is_pinned
                && !message.is_retry
            {
                message.is_optional |= !filters.iter().any(|filter| filter.accepts(*number));
            }
        }
    }

    pub(super) fn note_outage(&mut self, now_ms: i64) {
        for message in self.messages.values_mut().filter(|_| self.protocol == Protocol::Pull) {
            message.may_repeat |=
                message.consumed_ms.is_some_and(|time_ms| now_ms < time_ms + COMMIT_DELAY_MS);
        }
        self.groups.values_mut().flat_map(|group| &mut group.limited_ms).for_each(Vec::clear);
    }

    /// The base group may begin anywhere in the topic afterwards, like after a reset.
    pub(super) fn note_deleted_offsets(&mut self) {
        self.lacks_offsets = true;
        for message in self.messages.values_mut().filter(|message| message.topic == LAST_TOPIC) {
            message.is_optional |= message.owner == BASE || self.groups[&message.owner].has_ended;
            message.may_repeat = true;
        }
    }

    /// The whole family is owed the messages of a topic again, as if they had just been stored.
    pub(super) fn note_replay(&mut self, topic: usize) {
        for message in self.messages.values_mut().filter(|message| message.topic == topic) {
            self.situations
                .extend((message.first_owner != BASE && message.consumed_ms.is_some()).then_some(REPLAYED));
            *message = Message {
                topic,
                first_owner: message.first_owner,
                was_fenced: message.was_fenced,
                owner: message.first_owner,
                is_fenced: message.was_fenced,
                relatives: std::mem::take(&mut message.relatives),
                was_unwanted: message.was_unwanted,
                may_repeat: true,
                ..Message::default()
            };
        }
        self.pin_contested();
        self.note_unwanted();
        self.note_hand_back();
    }

    pub(super) fn note_skipped(&mut self, topic: usize) {
        for message in self.messages.values_mut().filter(|message| message.topic == topic) {
            self.situations.extend((message.owner != BASE && message.is_owed()).then_some(SKIPPED));
            message.is_optional = true;
            message.is_skipped = true;
        }
    }

    /// The broker tells only the number of deferred messages, so any unconsumed message can be among them.
    pub(super) fn note_discarded(&mut self, group: usize, count: usize) {
        self.discarded += count;
        self.situations.push(DISCARDED);
        for message in self.messages.values_mut() {
            message.may_be_discarded |= message.owner == group
                || message.may_have_moved()
                || group == BASE && self.groups[&message.owner].has_ended;
        }
    }

    /// `ids` has the id of each message, by its number.
    pub(super) fn apply(&mut self, time_ms: i64, event: Event, ids: &[String]) -> Result<()> {
        match event {
            Event::Sent { message: number, topic, .. } => {
                let is_unread = self.lacks_offsets && topic == LAST_TOPIC;
                let owner = self.first_owner(number, &ids[number]);
                let counts = |group: &Group| match group.rule {
                    None | Some(LaneRule::Percent(_)) => true,
                    Some(rule) => rule.matches(&group.name, number, &ids[number]),
                };
                let relatives = self
                    .groups
                    .iter()
                    .filter(|(index, group)| **index != owner && !group.has_ended && counts(group));
                let is_fenced = matches!(self.groups[&owner].rule, Some(LaneRule::Even | LaneRule::Odd));
                let message = Message {
                    topic,
                    first_owner: owner,
                    was_fenced: is_fenced,
                    owner,
                    is_fenced,
                    relatives: relatives.map(|(index, _)| *index).collect(),
                    is_optional: is_unread || self.groups[&owner].has_ended,
                    may_repeat: is_unread,
                    ..Message::default()
                };
                self.messages.insert(number, message);
                self.pin_contested();
                self.note_unwanted();
            }
            Event::Received(batch) => {
                for number in &batch.messages {
                    self.check_pace(time_ms, &batch)?;
                    self.receive(&batch, *number)?;
                }
                let has_begun =
                    batch.group == BASE && batch.topic == LAST_TOPIC && !batch.messages.is_empty();
                self.lacks_offsets &= !has_begun || batch.queues.is_empty();
            }
            Event::Answered { message, verdict, is_accepted: true, .. } => {
                self.finish(time_ms, message, verdict)
            }
            Event::Processed { message, verdict, is_committed, .. } => {
                self.finish(time_ms, message, verdict);
                self.messages.entry(message).or_default().may_repeat |= !is_committed;
            }
            _ => {}
        }
        Ok(())
    }

    /// An isolated lane comes before all others, and claims its messages until it is deleted.
    fn first_owner(&self, number: usize, id: &str) -> usize {
        let selecting = || {
            let selects =
                |group: &Group| group.rule.is_some_and(|rule| rule.matches(&group.name, number, id));
            self.groups.iter().filter(move |(_, group)| !group.is_deleted && selects(group))
        };
        let isolated = selecting().filter(|(_, group)| group.is_isolated);
        let lane = isolated.min_by_key(|(_, group)| group.has_ended);
        lane.or_else(|| selecting().find(|(_, group)| !group.has_ended)).map_or(BASE, |(index, _)| *index)
    }

    fn finish(&mut self, time_ms: i64, number: usize, verdict: Verdict) {
        let message = self.messages.entry(number).or_default();
        match verdict {
            Verdict::Ack => message.consumed_ms = Some(time_ms),
            _ => message.is_retry = true,
        }
    }

    /// Notes that a pull consumer holds its commit back. Its queues then deliver the later messages again, even those that
    /// were deferred and have been consumed as retries.
    pub(super) fn note_held_commit(&mut self, group: usize) {
        for message in self.messages.values_mut() {
            message.may_repeat |=
                message.owner == group && message.is_pinned && message.consumed_ms.is_none();
        }
    }

    fn check_pace(&mut self, time_ms: i64, batch: &Batch) -> Result<()> {
        let group = self.groups.entry(batch.group).or_default();
        let name = &group.name;
        if group.is_paused || group.consumers[batch.consumer].is_some_and(|version| version.is_drained) {
            return Err(Rule::Pace.broken(format!("{name} is paused or drained, but gets {batch:?}")).into());
        }
        let Some(times_ms) = &mut group.limited_ms else { return Ok(()) };
        self.situations.push(LIMITED);
        times_ms.push(time_ms);
        for (earlier, since_ms) in (0..).zip(times_ms.iter().rev()) {
            let span_ms = time_ms - since_ms;
            if earlier * 1000 > i64::from(RATE_LIMIT) * (span_ms + RATE_SLACK_MS) {
                let what = format!("{name} gets {} messages within {span_ms} ms", earlier + 1);
                return Err(Rule::Pace.broken(what).into());
            }
        }
        Ok(())
    }

    fn receive(&mut self, batch: &Batch, number: usize) -> Result<()> {
        let group = &self.groups[&batch.group];
        let name = &group.name;
        let Some(message) = self.messages.get_mut(&number) else {
            return Err(Rule::Stored
                .broken(format!("{name} gets {number}, which was not acknowledged"))
                .into());
        };
        let broken =
            |rule: Rule, why| Err(rule.broken(format!("{name} gets {number} {why}: {message:?}")).into());
        let is_handed_back = batch.group == BASE && self.groups[&message.owner].has_ended;
        // The base group passes on what it has taken over from an ended lane, like its own messages.
        let may_move = message.may_have_moved() || self.groups[&message.owner].has_ended;
        let is_passed_on = batch.group != message.owner
            && !is_handed_back
            && may_move
            && (batch.group == BASE || group.has_had_percentage);
        if group.has_ended {
            return broken(Rule::Owner, "after its end");
        } else if batch.group != message.owner && self.groups[&message.owner].is_isolated {
            return broken(Rule::Owner, "of an isolated lane");
        } else if message.is_skipped {
            return broken(Rule::NotOwed, "after a reset has skipped it");
        } else if batch.group != message.owner && !is_handed_back && !is_passed_on {
            return broken(Rule::Owner, "of another consumer group");
        } else if is_handed_back && message.consumed_ms.is_some() && !message.may_repeat {
            return broken(Rule::Owner, "although the lane has consumed it");
        }
        match group.consumers[batch.consumer].and_then(|version| version.filter_of(message.topic)) {
            Some(filter) if !filter.accepts(number) => return broken(Rule::NotOwed, "despite its filter"),
            // Without offsets in a topic, the broker cannot tell that the consumers have dropped it.
            None if !self.lacks_offsets => return broken(Rule::NotOwed, "from a dropped topic"),
            _ => {}
        }
        if is_handed_back {
            self.situations.push(if message.is_retry { RETRY_HANDED_BACK } else { HANDED_BACK });
            message.owner = BASE;
            message.is_retry = true;
        }
        if is_passed_on {
            self.situations.push(PASSED_ON);
            message.owner = batch.group;
            message.is_retry = true;
            message.is_fenced = false;
            message.was_unwanted = true;
        }
        message.was_delivered = true;
        message.is_retry |= batch.protocol == Protocol::Pop;
        Ok(())
    }

    /// Returns the number of messages that have to count as the lag of a consumer group. That of the base group is its family's.
    pub(super) fn lag_min(&self, group: usize) -> usize {
        let counts = |message: &Message| match group {
            BASE if self.groups[&message.owner].is_isolated => false,
            // A lane keeps the retries that it has got in the owner's place, even after it has left the family.
            BASE => !message.may_have_moved() || self.groups.values().all(|other| !other.has_ended),
            _ => message.owner == group && !message.may_have_moved(),
        };
        let is_waiting = |message: &&Message| {
            message.is_owed() && !message.was_delivered && !message.may_be_discarded && counts(message)
        };
        self.messages.values().filter(is_waiting).count()
    }

    /// Fails if more messages are missing than operators have discarded.
    pub(super) fn require_all_consumed(&self) -> Result<()> {
        let missing: Vec<_> = self.messages.iter().filter(|(_, message)| message.is_owed()).collect();
        if missing.len() > self.discarded || missing.iter().any(|(_, message)| !message.may_be_discarded) {
            let what =
                format!("{} messages were discarded, but these never arrive: {missing:?}", self.discarded);
            return Err(Rule::Lost.broken(what).into());
        }
        Ok(())
    }
}
