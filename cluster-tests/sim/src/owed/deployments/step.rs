//! Draws the sequences that concern deployments.

use raftmq_world::Random;

use super::model::{BASE, LANES};
use crate::owed::step::*;

const LENGTH: usize = 70;
const FILTERS: [Filter; 3] = [Filter::All, Filter::EvenByTag, Filter::OddBySql];
const RULES: [LaneRule; 5] =
    [LaneRule::Even, LaneRule::Odd, LaneRule::Percent(30), LaneRule::Percent(70), LaneRule::Percent(100)];

struct Dice {
    random: Random,
    /// The lanes that have been created and have not ended.
    lanes: Vec<usize>,
    unused_lanes: Vec<usize>,
    /// A sequence without failovers has only one member, so it takes much less time.
    has_failovers: bool,
    steps: Vec<Step>,
}

impl Sequence {
    pub fn of_deployments(seed: u64) -> Self {
        let mut dice = Dice {
            random: Random::seeded(seed),
            lanes: Vec::new(),
            unused_lanes: LANES.collect(),
            has_failovers: !seed.is_multiple_of(3),
            steps: Vec::new(),
        };
        let protocol = if seed.is_multiple_of(2) { Protocol::Pull } else { Protocol::Pop };
        dice.push(DeployStep::UseProtocol { protocol });
        dice.start(Client { group: BASE, index: 0 }, Filter::All);
        while dice.steps.len() < LENGTH {
            dice.episode();
        }
        Self { seed, names: Names::Plain, steps: dice.steps }
    }

    /// Isolates the lanes of a sequence of deployments that begin with an expression.
    pub fn with_isolated_lanes(mut self) -> Self {
        self.steps.insert(0, Step::Deploy(DeployStep::UseIsolation));
        self
    }
}

impl Dice {
    fn below(&self, end: usize) -> usize {
        self.random.below(end as u64) as usize
    }

    fn pick<T: Copy>(&self, values: &[T]) -> T {
        values[self.below(values.len())]
    }

    fn push(&mut self, step: DeployStep) {
        self.steps.push(Step::Deploy(step));
    }

    fn group(&self) -> usize {
        self.pick(&[&[BASE][..], &self.lanes].concat())
    }

    fn client(&self, group: usize) -> Client {
        Client { group, index: self.below(CONSUMERS_PER_GROUP) }
    }

    fn start(&mut self, client: Client, filter: Filter) {
        self.push(DeployStep::Start { client, filter, drops_topic: false });
    }

    fn send(&mut self, topic: usize) {
        let kind = SendKind::Plain;
        let via = self.pick(&[Via::Remoting, Via::Grpc, Via::Variant]);
        self.steps.push(Step::Send {
            topic,
            queue: self.below(2) as u32,
            count: 3 + self.below(6),
            kind,
            via,
        });
    }

    fn consume(&mut self, client: Client, topic: usize) {
        let verdict = |_| [Verdict::Fail, Verdict::Hang].get(self.below(9)).copied().unwrap_or(Verdict::Ack);
        let verdicts = (0..3 + self.below(8)).map(verdict).collect();
        self.push(DeployStep::Consume { client, topic, verdicts });
    }

    /// Sends messages, lets a consumer read, and sometimes adds an outage before or after that read.
    fn traffic(&mut self, client: Client) {
        let topic = self.below(TOPICS);
        self.send(topic);
        self.maybe_outage(9);
        self.consume(client, topic);
        self.maybe_outage(9);
    }

    fn maybe_outage(&mut self, one_in: usize) {
        if self.below(one_in) > 0 {
            return;
        }
        let changes =
            [LeaderChange::Kill, LeaderChange::Kill, LeaderChange::Transfer, LeaderChange::ToRebuiltMember];
        self.steps.push(match changes.get(self.below(5)).filter(|_| self.has_failovers) {
            Some(how) => Step::ChangeLeader { how: *how },
            None => Step::Restart { loses_power: self.below(2) == 0 },
        });
    }

    fn episode(&mut self) {
        let group = self.group();
        match self.below(14) {
            0..=2 => self.deploy(group),
            3..=5 => self.change_lanes(),
            6 | 7 => self.end_lane(),
            8 | 9 => self.slow_down(group),
            10 => self.drop_topic(),
            11 | 12 => self.reset(group),
            _ => self.traffic(self.client(group)),
        }
    }

    /// Runs two versions side by side, and then finishes the deployment, rolls it back or leaves it as it is.
    fn deploy(&mut self, group: usize) {
        let old = self.client(group);
        let new = Client { group, index: 1 - old.index };
        let old_filter = self.pick(&FILTERS[1..]);
        let new_filter = self.pick(&FILTERS);
        self.start(new, new_filter);
        self.start(old, old_filter);
        self.traffic(old);
        self.traffic(self.client(group));
        match self.below(4) {
            0 => self.start(old, new_filter),
            1 => {
                self.push(DeployStep::Stop { client: new });
                self.steps.push(Step::Wait { seconds: self.pick(&[1, 7]) });
                self.traffic(old);
            }
            2 => self.push(DeployStep::DiscardDeferred { group }),
            _ => {}
        }
    }

    fn change_lanes(&mut self) {
        let rule = self.pick(&RULES);
        let is_new = self.lanes.is_empty() || self.below(2) == 0;
        let new = self.unused_lanes.pop_if(|_| is_new);
        self.lanes.extend(new);
        let Some(lane) = new.or(self.lanes.first().copied()) else { return };
        let client = self.client(lane);
        self.send(0);
        self.push(DeployStep::SetRule { lane, rule });
        self.start(client, self.pick(&FILTERS));
        self.traffic(client);
        self.traffic(self.client(BASE));
        self.steps.push(Step::Wait { seconds: 2 });
        self.consume(self.client(BASE), 0);
    }

    fn end_lane(&mut self) {
        if self.lanes.is_empty() {
            return self.change_lanes();
        }
        let lane = self.lanes.remove(self.below(self.lanes.len()));
        self.traffic(self.client(lane));
        self.send(0);
        self.push(if self.below(3) == 0 {
            DeployStep::AbandonLane { lane }
        } else {
            DeployStep::EndLane { lane }
        });
        self.consume(self.client(lane), 0);
        // The broker begins to hand the messages back after six seconds, so an outage can come before or after that.
        self.steps.push(Step::Wait { seconds: self.pick(&[1, 6, 7]) });
        self.maybe_outage(3);
        self.consume(self.client(BASE), 0);
        self.steps.push(Step::Wait { seconds: self.pick(&[1, 8]) });
        self.push(DeployStep::SetRule { lane, rule: LaneRule::Percent(100) });
        if self.below(2) == 0 {
            self.push(DeployStep::DeleteLane { lane });
        }
    }

    /// Resets the base group while a member of its family has consumed a part of its messages.
    fn reset(&mut self, group: usize) {
        self.send(0);
        self.consume(self.client(group), 0);
        let step = if self.below(2) == 0 { DeployStep::Replay } else { DeployStep::SkipBacklog };
        self.push(step);
        self.maybe_outage(5);
        self.consume(self.client(group), 0);
    }

    fn slow_down(&mut self, group: usize) {
        let client = self.client(group);
        let kind = self.below(3);
        let switch = |is_on| match kind {
            0 => DeployStep::Pause { group, is_on },
            1 => DeployStep::Limit { group, is_on },
            _ => DeployStep::Drain { client, is_on },
        };
        self.start(client, Filter::All);
        self.push(switch(true));
        self.send(0);
        self.maybe_outage(3);
        self.consume(client, 0);
        self.steps.push(Step::Wait { seconds: 1 });
        self.traffic(self.client(group));
        if self.below(4) > 0 {
            self.push(switch(false));
        }
    }

    /// The deletion is refused until the last consumer has dropped the topic.
    fn drop_topic(&mut self) {
        self.send(TOPICS - 1);
        for index in 0..CONSUMERS_PER_GROUP {
            let client = Client { group: BASE, index };
            self.consume(client, TOPICS - 1);
            self.push(DeployStep::Start { client, filter: Filter::All, drops_topic: true });
            self.push(DeployStep::DeleteOffsets);
        }
        self.maybe_outage(3);
    }
}
