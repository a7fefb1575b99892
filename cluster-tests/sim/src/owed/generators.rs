//! Draws sequences. Each sequence uses only a few generators besides sending and consuming, because a fault
//! that needs several steps of the same kinds then appears sooner.

use raftmq_remoting::codes::request;
use raftmq_world::Random;
use serde_json::json;

use super::step::*;

/// Settings that can make the broker refuse clients. The first value lifts the restriction.
pub(super) const RESTRICTING_SETTINGS: &[(&str, &[&str])] = &[
    ("max_offsets", &["1000000", "1", "2", "4"]),
    ("max_topics", &["50000", "1", "19"]),
    ("max_groups", &["40000", "1"]),
    ("permission", &["both", "read", "write"]),
    ("auto_create_groups", &["true", "false"]),
];
const OTHER_SETTINGS: &[(&str, &[&str])] = &[
    ("retention_hours", &["1", "72"]),
    ("retention_bytes", &["0", "65536"]),
    ("delete_when", &["04", "08;09"]),
    ("auto_create_topics", &["true", "false"]),
    ("max_message_size", &["1024", "4194304"]),
    ("backlog_read_percent", &["1", "100"]),
    ("transaction_timeout_ms", &["1000", "60000"]),
    ("transaction_check_interval_ms", &["1000", "60000"]),
    ("transaction_check_max", &["1", "15"]),
    ("reject_transactions", &["true", "false"]),
    ("check_message_types", &["true", "false"]),
    ("request_mode", &["POP", "PULL"]),
    ("unused_group_hours", &["1"]),
    ("timer_max_delay_seconds", &["10", "259200"]),
];
const TOPIC_ATTRIBUTES: &[(&str, &[&str])] = &[
    ("message.type", &["NORMAL", "FIFO", "DELAY", "TRANSACTION", "PRIORITY", "MIXED"]),
    ("dedup.window.ms", &["60000", "4294967295"]),
    ("retention.ms", &["4000", "20000", "9223372036854775807"]),
];

/// The seeds below this number give short sequences, so that every test run can afford many.
const SHORT_SEEDS: u64 = 1000;

/// One sequence in this many has priorities from its start.
const PRIORITIES_ONE_IN: u64 = 7;

const DAY_S: u32 = 24 * 3600;

type Generator = fn(&Dice) -> Vec<Step>;

/// These generators touch only the sequence's own topics and groups.
const LOCAL_GENERATORS: &[Generator] = &[
    |dice| vec![dice.send(SendKind::Transaction), dice.consume(), dice.end_transaction()],
    |dice| {
        let seconds = dice.pick(&[3, 20, 3600]);
        vec![dice.send(SendKind::Timer { seconds }), dice.wait(), Step::Recall { via: dice.via() }]
    },
    |dice| vec![Step::Crash { group: dice.group(), consumer: dice.rarely_one() }],
    |dice| vec![Step::Reconnect { group: dice.group(), consumer: dice.rarely_one() }, dice.consume()],
    |dice| {
        let filter = dice.pick(&[Filter::All, Filter::EvenByTag, Filter::OddBySql]);
        vec![Step::Subscribe { group: dice.group(), filter }]
    },
    |dice| dice.switch(dice.group()),
    |dice| dice.switch(dice.group()),
    |dice| vec![dice.put_topic(dice.topic())],
    |dice| {
        let (name, value) = dice.assignment(TOPIC_ATTRIBUTES);
        vec![Step::SetTopicAttribute { topic: dice.topic(), name, value }]
    },
    |dice| {
        let topic = dice.topic();
        vec![Step::DeleteTopic { topic, via: dice.via() }, dice.put_topic(topic)]
    },
    |dice| vec![dice.put_group(dice.group(), !dice.one_in(4))],
    |dice| (0..3).map(|_| dice.set_group_field()).collect(),
    |dice| vec![Step::DeleteGroup { group: dice.group(), via: dice.via() }],
    |dice| vec![dice.reset(Target::Last)],
    |dice| {
        let offset = Target::Offset { queue: dice.queue(), offset: dice.random.below(5) };
        vec![dice.reset(dice.pick(&[Target::First, offset, Target::SecondsAgo(5)]))]
    },
    |dice| vec![Step::CopyOffsets { group: dice.group(), via: dice.via() }],
    |dice| vec![Step::EndLease { group: dice.group(), acknowledges: dice.one_in(2) }],
    |dice| vec![Step::Resend { group: dice.group(), all: !dice.one_in(3) }],
];

/// These generators affect all users of the broker.
const GLOBAL_GENERATORS: &[Generator] = &[
    |dice| vec![dice.set(RESTRICTING_SETTINGS)],
    |dice| vec![dice.set(&RESTRICTING_SETTINGS[..2])],
    |dice| OTHER_SETTINGS.chunks(1).filter(|_| dice.one_in(3)).map(|row| dice.set(row)).collect(),
    |dice| {
        let unconsumed = dice.set(&[("retain_unconsumed_hours", &["0", "1"])]);
        vec![unconsumed, dice.set(&[("retention_ms", &["4000", "20000"])]), Step::FillSegment, dice.wait()]
    },
    |dice| {
        use request::{CLEAN_EXPIRED_CONSUMEQUEUE, CLEAN_UNUSED_TOPIC, DELETE_EXPIRED_COMMITLOG};
        let code = dice.pick(&[DELETE_EXPIRED_COMMITLOG, CLEAN_EXPIRED_CONSUMEQUEUE, CLEAN_UNUSED_TOPIC]);
        vec![Step::FillSegment, Step::Clean { code }]
    },
    Dice::outlive_segments,
    |dice| vec![Step::Sleep { hours: dice.pick(&[1, 4, 80]) }],
    |dice| vec![dice.consume(), Step::Restart { loses_power: dice.one_in(2) }, dice.consume()],
    |dice| {
        use LeaderChange::*;
        let how = dice.pick(&[Transfer, Transfer, StepDown, Kill, ToRebuiltMember]);
        vec![dice.consume(), Step::ChangeLeader { how }, dice.consume()]
    },
];

impl Sequence {
    pub fn of_seed(seed: u64) -> Self {
        let length = if seed < SHORT_SEEDS { 18 } else { 20 + seed as usize % 50 };
        let drawn = Self::draw(seed, &[LOCAL_GENERATORS, GLOBAL_GENERATORS].concat(), length);
        if seed.is_multiple_of(PRIORITIES_ONE_IN) { drawn.with_priorities() } else { drawn }
    }

    /// Gives the first topic priorities, so that all other steps meet retries in several queues.
    fn with_priorities(mut self) -> Self {
        let dice = Dice { random: Random::seeded(self.seed), second_one_in: 2 };
        for step in &mut self.steps {
            if let Step::Send { topic: 0, queue, kind: kind @ SendKind::Plain, count: ..=4, .. } = step {
                *kind = SendKind::Priority;
                *queue = dice.pick(&[0, 1, QUEUES_MAX - 1]);
            }
        }
        let value = json!(dice.pick(&["0", "50", "100"]));
        let first = vec![
            Step::SetTopicAttribute { topic: 0, name: "message.type".into(), value: "PRIORITY".into() },
            Step::SetGroupField {
                group: dice.group(),
                name: "priority.factor".into(),
                value,
                via: dice.via(),
            },
        ];
        self.steps = [first, self.steps].concat();
        self
    }

    /// Moves the log to an archive after some sends and deliveries, and before the healthy consumers come.
    pub fn with_archive(mut self) -> Self {
        let random = Random::seeded(self.seed);
        for step in std::mem::take(&mut self.steps) {
            let may_store = matches!(step, Step::Send { .. } | Step::Consume { .. } | Step::Wait { .. });
            self.steps.push(step);
            self.steps.extend((may_store && random.below(3) == 0).then_some(Step::Archive));
        }
        self.steps.push(Step::Archive);
        self
    }

    /// Draws a sequence that can run beside other programs.
    pub(super) fn local(seed: u64, length: usize) -> Self {
        Self::draw(seed, LOCAL_GENERATORS, length)
    }

    fn draw(seed: u64, generators: &[Generator], length: usize) -> Self {
        let dice = Dice { random: Random::seeded(seed), second_one_in: [2, 5, 10][seed as usize % 3] };
        let names = dice.pick(&[Names::Plain, Names::GroupLikePair, Names::EqualPairs, Names::Longest]);
        let chosen: Vec<_> =
            (0..2 + dice.random.below(2 + length as u64 / 8)).map(|_| dice.pick(generators)).collect();
        let mut steps = vec![dice.put_group(0, true)];
        steps.extend((0..GROUPS).flat_map(|group| dice.switch(group)));
        // The second group may appear when its retry topic's name is in use already.
        steps.extend(dice.one_in(4).then_some(Step::DeleteGroup { group: 1, via: Via::Api }));
        steps.push(dice.send(SendKind::Plain));
        let end = steps.len() + length;
        while steps.len() < end {
            if dice.one_in(3) {
                steps.extend(dice.pick(&chosen)(&dice));
            } else {
                steps.push(dice.traffic());
            }
        }
        Self { seed, names, steps }
    }
}

struct Dice {
    random: Random,
    /// The second group, topic or consumer is chosen once in this many times.
    second_one_in: u64,
}

impl Dice {
    fn pick<T: Clone>(&self, values: &[T]) -> T {
        values[self.random.below(values.len() as u64) as usize].clone()
    }

    fn one_in(&self, times: u64) -> bool {
        self.random.below(times) == 0
    }

    /// Prefers the index 0, so that most steps meet in one group and topic.
    fn rarely_one(&self) -> usize {
        self.one_in(self.second_one_in).into()
    }

    fn group(&self) -> usize {
        self.rarely_one()
    }

    fn topic(&self) -> usize {
        self.rarely_one()
    }

    fn queue(&self) -> u32 {
        self.pick(&[0, 0, 0, 0, 1, 1, QUEUES_MAX - 1])
    }

    fn via(&self) -> Via {
        self.pick(&[Via::Remoting, Via::Variant, Via::Grpc, Via::Api])
    }

    fn verdict(&self) -> Verdict {
        use Verdict::*;
        self.pick(&[Ack, Ack, Ack, Fail, Fail, Hang, Hang, GiveUp])
    }

    fn assignment(&self, table: &[(&str, &[&str])]) -> (String, String) {
        let (name, values) = self.pick(table);
        (name.to_owned(), self.pick(values).to_owned())
    }

    fn traffic(&self) -> Step {
        use SendKind::*;
        match self.random.below(12) {
            0..2 => self.send(Plain),
            2 => self.send(self.pick(&[Fifo, Repeated, DelayLevel, Timer { seconds: 3 }])),
            3..8 => self.consume(),
            8 => Step::Finish { group: self.group(), consumer: self.rarely_one(), verdict: self.verdict() },
            _ => self.wait(),
        }
    }

    fn wait(&self) -> Step {
        Step::Wait { seconds: self.pick(&[1, 8, 8, 25]) }
    }

    fn send(&self, kind: SendKind) -> Step {
        let count = if kind == SendKind::Plain && self.one_in(30) { 66 } else { self.pick(&[1, 2, 4]) };
        Step::Send { topic: self.topic(), queue: self.queue(), count, kind, via: self.via() }
    }

    /// Lets segments expire under timers, transactions and leases, and then uses their handles.
    fn outlive_segments(&self) -> Vec<Step> {
        let group = self.group();
        let timer = SendKind::Timer { seconds: self.pick(&[45, 3600, 300 * DAY_S]) };
        let invisible_s = self.pick(&[45, 3 * DAY_S]);
        let verdicts = vec![Verdict::Hang, self.verdict(), Verdict::Hang];
        let lease = Step::Consume { group, consumer: 0, topic: 0, invisible_s, verdicts };
        let mut steps =
            vec![self.send(timer), self.send(SendKind::Transaction), self.send(SendKind::Plain), lease];
        steps.extend(self.one_in(3).then_some(Step::Recall { via: self.via() }));
        steps.push(Step::ExpireLog);
        steps.push(match self.random.below(8) {
            0 => Step::ChangeLeader { how: LeaderChange::ToRebuiltMember },
            1..3 => Step::Restart { loses_power: self.one_in(2) },
            3 => Step::ExpireLog,
            _ => self.traffic(),
        });
        let finish = Step::Finish { group, consumer: 0, verdict: self.verdict() };
        let endings = [Step::Recall { via: self.via() }, self.end_transaction(), finish];
        steps.extend(endings.into_iter().filter(|_| !self.one_in(3)));
        steps
    }

    fn end_transaction(&self) -> Step {
        Step::EndTransaction { commits: !self.one_in(3), via: self.via() }
    }

    fn consume(&self) -> Step {
        Step::Consume {
            group: self.group(),
            consumer: self.rarely_one(),
            topic: self.topic(),
            invisible_s: self.pick(&[1, 5, 5, 5, 20, 20, 3 * 24 * 3600]),
            verdicts: (0..self.pick(&[1, 2, 2, 3, 3, 4, 4, 32])).map(|_| self.verdict()).collect(),
        }
    }

    fn switch(&self, group: usize) -> Vec<Step> {
        use Protocol::*;
        let protocol = self.pick(&[Pull, Pull, Pop, GrpcSimple, GrpcPush, GrpcPush]);
        let mode = Step::SetMode { group, topic: self.topic(), pops: protocol != Pull, via: self.via() };
        [Step::Switch { group, protocol }].into_iter().chain(self.one_in(3).then_some(mode)).collect()
    }

    fn put_topic(&self, topic: usize) -> Step {
        let read_queues = self.pick(&[1, 2, QUEUES_MAX]);
        let write_queues = self.pick(&[read_queues, read_queues, 1, QUEUES_MAX]);
        let permission = self.pick(&[6, 6, 6, 6, 4, 2]);
        Step::PutTopic { topic, read_queues, write_queues, permission, via: self.via() }
    }

    fn put_group(&self, group: usize, enabled: bool) -> Step {
        Step::PutGroup { group, max_retries: self.pick(&[0, 1, 2, 16]), orderly: self.one_in(3), enabled }
    }

    fn set_group_field(&self) -> Step {
        let (name, value) = self.pick(&[
            ("consumeEnable", json!(self.one_in(2))),
            ("consumeFromMinEnable", json!(false)),
            ("consumeBroadcastEnable", json!(false)),
            ("consumeMessageOrderly", json!(self.one_in(2))),
            ("retryQueueNums", json!(2)),
            ("retryMaxTimes", json!(self.pick(&[0, i32::MAX]))),
            ("groupRetryPolicy", json!({"type": "EXPONENTIAL"})),
            ("notifyConsumerIdsChangedEnable", json!(false)),
            ("consumeTimeoutMinute", json!(1)),
        ]);
        Step::SetGroupField { group: self.group(), name: name.to_owned(), value, via: self.via() }
    }

    fn reset(&self, to: Target) -> Step {
        Step::Reset { group: self.group(), topic: self.topic(), to, via: self.via() }
    }

    fn set(&self, table: &[(&str, &[&str])]) -> Step {
        let (key, value) = self.assignment(table);
        Step::Set { key, value, via: self.via() }
    }
}
