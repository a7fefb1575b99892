//! A run in which an operator changes users, a setting, a topic and a consumer group through every entrance, while broker groups
//! are down, cut off, added and restored. After each fault, every broker group must have the values that the operator has set for
//! it last, and accept no other secret.
//!
//! | module | content |
//! |---|---|
//! | `model` | the values that each broker group may have |
//! | `entrances` | the requests that change and read these values |

mod entrances;
mod model;

use std::collections::BTreeMap;
use std::time::Duration;

use raftmq_api::ClusterLayout;
use raftmq_world::Random;
use serde_json::{Value, json};

use self::entrances::{Entrance, NAME, Site};
use self::model::{Change, Item, Outcome, Possible};
use crate::cluster::{Cluster, ClusterOptions, StartMode};
use crate::disk::{DiskCopy, ProcessEnd};
use crate::fault::FaultKind;
use crate::network::LinkConditions;
use crate::promise::{Breaches, Promise};
use crate::report::{Report, ScenarioOptions};

const SITES: [Site; 3] = [
    Site { broker: "broker-a", node: 0, port: 10_911 },
    Site { broker: "broker-b", node: 3, port: 10_921 },
    Site { broker: "broker-c", node: 4, port: 10_926 },
];
const FAULT_TIME: Duration = Duration::from_secs(180);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
/// After a fault, the broker groups get this long to agree.
const AGREEMENT_SECONDS: u64 = 12;
const CHANGES_PER_FAULT: u64 = 8;

struct Run {
    cluster: Cluster,
    random: Random,
    /// One for each of the [`SITES`] that exists.
    possible: Vec<Possible>,
    backups: BTreeMap<usize, DiskCopy>,
    /// All secrets that each user has ever been given.
    secrets: BTreeMap<Item, Vec<u64>>,
    operations: u64,
    breaches: Breaches,
}

/// Simulates the run of [`FaultKind::Metadata`].
pub(crate) fn run(seed: u64, options: &ScenarioOptions) -> Report {
    let flags = vec!["--drain=0".to_owned()];
    let mut run = Run {
        cluster: Cluster::new(
            seed,
            ClusterOptions { flags, spares: 2, groups: 1, is_secure: true, ..ClusterOptions::default() },
        ),
        random: Random::seeded(seed ^ 0x6d65_7461_6461_7461),
        possible: vec![Possible::default()],
        backups: BTreeMap::new(),
        secrets: BTreeMap::new(),
        operations: 0,
        breaches: Breaches::default(),
    };
    run.prepare();
    let end = run.cluster.now() + options.faults.unwrap_or(FAULT_TIME);
    let mut faults = 0;
    while run.cluster.now() < end {
        faults += 1;
        run.change_during_fault();
        run.check();
        if run.possible.len() < SITES.len() && run.random.below(2) == 0 {
            run.add_broker_group();
            run.check();
        }
    }
    let Run { cluster, mut breaches, operations, .. } = run;
    let panics = cluster.member_failures().iter().filter(|ended| ended.contains("panicked"));
    panics.for_each(|ended| breaches.add(Promise::NoPanic, ended));
    Report {
        seed,
        simulated: cluster.now(),
        operations: operations as _,
        faults: [(FaultKind::Metadata, faults)].into(),
        starts: cluster.start_count(),
        elections: cluster.election_count(),
        disks: cluster.disk_checksum(),
        breaches: breaches.into_vec().into_iter().filter(|breach| options.checks(breach.promise)).collect(),
        trace: cluster.end().lines(),
        ..Report::default()
    }
}

impl Run {
    fn wait(&mut self, seconds: u64) {
        self.cluster.run_in_strides(Duration::from_millis(2), seconds * 500);
    }

    /// Repeats a request to the first node until its answer is the expected one.
    fn insist(&mut self, request: &str, body: &Value, is_expected: impl Fn(&str) -> bool) {
        let mut answer = None;
        for _ in 0..REQUEST_TIMEOUT.as_secs() {
            let line = request.replacen(' ', " /api/v1", 1);
            let body = body.clone();
            let ask = |world| async move { SITES[0].http(&world, &line, &body).await };
            answer = self.cluster.run_to_completion(REQUEST_TIMEOUT, ask).flatten();
            if answer.as_ref().is_some_and(|(status, text)| *status == 200 && is_expected(text)) {
                return;
            }
            self.wait(1);
        }
        self.breaches.add(Promise::Service, format_args!("{request} ends with {answer:?}"));
    }

    fn wait_for_layout(&mut self, nodes: usize) {
        self.insist("GET /layout", &Value::Null, |text| {
            serde_json::from_str::<ClusterLayout>(text).is_ok_and(|layout| {
                layout.nodes.len() == nodes && layout.change.is_none_or(|change| change.state.has_ended())
            })
        });
    }

    /// Leaves the first broker group with one node, so that one directory is its backup, and adds the second one.
    fn prepare(&mut self) {
        self.wait_for_layout(3);
        for node in [2, 1] {
            self.insist(
                &format!("POST /nodes/{}/decommission", node + 1),
                &json!({ "fewer_replicas": true }),
                |_| true,
            );
            self.wait_for_layout(node);
            self.cluster.kill(node, ProcessEnd::Killed, false);
        }
        self.insist("POST /groups", &json!({ "group": NAME, "max_retries": 1 }), |_| true);
        self.insist("PUT /settings/retention_hours", &json!({ "value": "1" }), |_| true);
        self.add_broker_group();
        self.insist("POST /topics", &json!({ "topic": NAME, "queues": 1 }), |_| true);
        for item in [Item::MaxRetries, Item::RetentionHours, Item::ReadQueues] {
            self.possible.iter_mut().for_each(|site| site.apply(item, Change::Create(1), Outcome::Done));
        }
    }

    /// A new broker group has what the first one has, except for topics.
    fn add_broker_group(&mut self) {
        let Site { broker, node, .. } = SITES[self.possible.len()];
        let mut new = self.possible[0].clone();
        new.apply(Item::ReadQueues, Change::Remove, Outcome::Done);
        self.possible.push(new);
        self.cluster.set_start_mode(node, StartMode::JoinCluster(0));
        self.cluster.start(node);
        self.wait_for_layout(self.possible.len());
        self.insist("POST /brokers", &json!({ "broker": broker, "replicas": 1 }), |_| true);
        self.wait_for_layout(self.possible.len());
        self.wait(2);
    }

    fn change_during_fault(&mut self) {
        for (index, site) in SITES.iter().enumerate().take(self.possible.len()) {
            self.backups.entry(index).or_insert_with(|| self.cluster.machine(site.node).copy_files());
        }
        let victim = self.random.below(self.possible.len() as u64) as usize;
        let Site { broker, node, .. } = SITES[victim];
        let fault = ["down", "cut off", "restored"][self.random.below(3) as usize];
        self.cluster.trace.add_event(self.cluster.now(), format_args!("{broker} is {fault}"));
        match fault {
            "cut off" => self.set_links(victim, LinkConditions { is_cut: true, ..LinkConditions::default() }),
            _ => self.cluster.kill(node, ProcessEnd::Killed, false),
        }
        self.wait(2);
        (0..CHANGES_PER_FAULT).for_each(|_| self.make_change(victim, fault != "cut off"));
        if fault == "restored"
            && let Some(backup) = self.backups.remove(&victim)
        {
            self.cluster.machine(node).replace_files(&backup);
            let dir = if victim == 0 { "/data".to_owned() } else { format!("/data/groups/{broker}") };
            let command = format!("raftmq recover --dir {dir} --force-new-quorum");
            if let Err(error) = self.cluster.run_command_on(node, &command, REQUEST_TIMEOUT) {
                self.breaches.add(Promise::Service, format_args!("{broker} cannot be restored: {error:#}"));
            }
        }
        self.set_links(victim, LinkConditions::default());
        self.cluster.start(node);
        self.wait(AGREEMENT_SECONDS);
    }

    fn set_links(&self, index: usize, conditions: LinkConditions) {
        let node = SITES[index].node;
        for other in SITES.iter().filter(|other| other.node != node) {
            self.cluster.fabric.set_link(node, other.node, conditions);
            self.cluster.fabric.set_link(other.node, node, conditions);
        }
    }

    fn make_change(&mut self, victim: usize, is_down: bool) {
        self.operations += 1;
        let value = self.operations + 1;
        let guests = self.secrets.len() as u64;
        let known = Item::Guest(self.random.below(guests.max(1)));
        let entrances = [
            Entrance::Cluster,
            Entrance::Cluster,
            Entrance::OneBroker,
            Entrance::OlderPath,
            Entrance::Mqadmin,
        ];
        let entrance = entrances[self.random.below(entrances.len() as u64) as usize];
        let (item, change) = match self.random.below(9) {
            draw if draw < 2 || guests < 2 => (Item::Guest(guests), Change::Create(value)),
            0..4 => (known, Change::Set(value)),
            4..6 => (known, Change::Remove),
            6 => (Item::RetentionHours, Change::Set(value)),
            7 => (Item::MaxRetries, Change::Set(value)),
            _ if entrance == Entrance::Mqadmin => (Item::ReadQueues, Change::Create(1 + value % 64)),
            _ => (Item::ReadQueues, Change::Set(1 + value % 64)),
        };
        let is_user = matches!(item, Item::Guest(_));
        if is_user {
            self.secrets.entry(item).or_default().push(value);
        }
        let mut targets: Vec<_> =
            (0..self.possible.len()).filter(|index| *index != victim || !is_down).collect();
        // mqadmin's `-c` makes one request for each running broker group.
        if entrance != Entrance::Mqadmin || self.random.below(2) == 0 {
            targets = vec![targets[self.random.below(targets.len() as u64) as usize]];
        }
        let reaches_unregistered =
            entrance == Entrance::Mqadmin && is_user && change != Change::Create(value);
        for target in targets {
            let site = SITES[target];
            let outcome = self
                .cluster
                .run_to_completion(REQUEST_TIMEOUT, |world| site.change(world, entrance, item, change));
            let outcome = outcome.unwrap_or(Outcome::Unknown);
            let event =
                format_args!("{change:?} of {item:?} by {entrance:?} at {}: {outcome:?}", site.broker);
            self.cluster.trace.add_event(self.cluster.now(), event);
            for (index, possible) in self.possible.iter_mut().enumerate() {
                let is_apart = reaches_unregistered && (index == victim) != (target == victim);
                let outcome = match is_apart {
                    _ if index == target || entrance == Entrance::Cluster => outcome,
                    true if is_down => outcome,
                    // A broker group that is cut off stays registered for a while.
                    true => outcome.min(Outcome::Unknown),
                    false => Outcome::NotDone,
                };
                possible.apply(item, change, outcome);
            }
            // Changes on broker groups that cannot reach each other are ordered by their clocks.
            self.wait(1);
        }
    }

    /// Compares each broker group with its possible values. From then on, only the present ones are possible.
    fn check(&mut self) {
        for (site, possible) in SITES.into_iter().zip(&mut self.possible) {
            for (item, values) in &mut possible.0 {
                let secrets = self.secrets.get(item).cloned().unwrap_or_default();
                let found = self
                    .cluster
                    .run_to_completion(REQUEST_TIMEOUT, |world| site.read(world, *item, secrets))
                    .unwrap_or_default();
                if found.len() > 1 || !values.contains(&found.first().copied()) {
                    let promise = if matches!(item, Item::Guest(_)) {
                        Promise::Authorized
                    } else {
                        Promise::EqualStates
                    };
                    let now = self.cluster.now();
                    self.breaches.add(
                        promise,
                        format_args!(
                            "at {now:?}, {} has {found:?} for {item:?}, not one of {values:?}",
                            site.broker
                        ),
                    );
                }
                *values = [found.first().copied()].into();
            }
        }
    }
}
