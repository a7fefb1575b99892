//! Draws the sequences that concern lite topics.

use raftmq_world::Random;

use crate::owed::step::{CONSUMERS_PER_GROUP, LeaderChange, Names, Sequence, Step, Verdict};
pub(super) use crate::owed::step::{Client, LiteStep};

pub(super) const CHILDREN: usize = 4;
pub(super) const GROUP_NAMES: [&str; 3] = ["shared", "exclusive", "wildcard"];
pub(super) const EXCLUSIVE: usize = 1;
/// The groups before this one have subscriptions.
pub(super) const WILDCARD: usize = 2;

pub(super) const MAX_CHILDREN: &str = "max_children";
pub(super) const MAX_SUBSCRIPTIONS: &str = "max_lite_subscriptions";
pub(super) const CLIENT_QUOTA: &str = "lite.sub.client.quota";
pub(super) const RESET_ON_EVICTION: &str = "lite.sub.reset.offset.exclusive";
pub(super) const RESET_ON_UNSUBSCRIBE: &str = "lite.sub.reset.offset.unsubscribe";
/// The seeds take these in turn.
const SETTINGS: [(&str, &str); 5] = [
    (MAX_CHILDREN, "3"),
    (MAX_SUBSCRIPTIONS, "6"),
    (CLIENT_QUOTA, "2"),
    (RESET_ON_EVICTION, "true"),
    (RESET_ON_UNSUBSCRIBE, "true"),
];
const LENGTH: usize = 50;

struct Dice(Random);

impl Sequence {
    pub fn of_lite_topics(seed: u64) -> Self {
        let dice = Dice(Random::seeded(seed));
        let (key, value) = SETTINGS[seed as usize % SETTINGS.len()];
        let mut steps = vec![Step::Lite(LiteStep::Set { key: key.into(), value: value.into() }), dice.send()];
        steps.extend((0..3).map(|_| dice.subscribe(dice.client(WILDCARD))));
        while steps.len() < LENGTH {
            steps.extend(dice.steps());
        }
        Self { seed, names: Names::Plain, steps }
    }
}

impl Dice {
    fn below(&self, end: usize) -> usize {
        self.0.below(end as u64) as usize
    }

    fn client(&self, groups: usize) -> Client {
        Client { group: self.below(groups), index: self.below(CONSUMERS_PER_GROUP) }
    }

    fn children(&self) -> Vec<usize> {
        (0..=self.below(5)).map(|_| self.below(CHILDREN)).collect()
    }

    fn verdict(&self) -> Verdict {
        [Verdict::Fail, Verdict::Hang, Verdict::GiveUp].get(self.below(6)).copied().unwrap_or(Verdict::Ack)
    }

    fn send(&self) -> Step {
        Step::Lite(LiteStep::Send { children: self.children() })
    }

    fn subscribe(&self, client: Client) -> Step {
        Step::Lite(LiteStep::Subscribe { client, children: self.children() })
    }

    fn consume(&self, client: Client) -> Step {
        let verdicts = (0..=self.below(8)).map(|_| self.verdict()).collect();
        Step::Lite(LiteStep::Consume { client, verdicts })
    }

    fn outage(&self) -> Step {
        match self.below(4) {
            0 => Step::Restart { loses_power: self.below(2) == 0 },
            1 => Step::ChangeLeader { how: LeaderChange::Transfer },
            _ => Step::ChangeLeader { how: LeaderChange::Kill },
        }
    }

    fn steps(&self) -> Vec<Step> {
        let client = self.client(GROUP_NAMES.len());
        let subscriber = self.client(WILDCARD);
        let fail = || Step::Lite(LiteStep::Consume { client, verdicts: vec![Verdict::Fail; 8] });
        match self.below(20) {
            0 => vec![fail(), self.outage(), fail()],
            1 => vec![self.consume(client), self.outage(), self.consume(client)],
            // Children that get no message in between expire, and new ones take their ids.
            2 => vec![Step::Sleep { hours: 1 }, self.send(), Step::Sleep { hours: 1 }, self.send()],
            // The new leader knows the earlier offsets only from a segment's snapshot.
            3 => vec![
                Step::ExpireLogBefore(LiteStep::Send { children: self.children() }),
                Step::ChangeLeader { how: LeaderChange::ToRebuiltMember },
                self.send(),
                self.consume(client),
            ],
            4 => vec![Step::Lite(LiteStep::RecreateParent), self.send()],
            5 => vec![Step::Lite(LiteStep::RecreateGroup { group: client.group }), self.consume(client)],
            6 | 7 => vec![Step::Lite(LiteStep::Finish { verdict: self.verdict() })],
            8 | 9 => {
                vec![Step::Lite(LiteStep::Unsubscribe { client: subscriber, child: self.below(CHILDREN) })]
            }
            10..=12 => vec![self.subscribe(subscriber), self.consume(subscriber)],
            13..=16 => vec![self.send(), self.consume(client)],
            _ => vec![self.consume(client)],
        }
    }
}
