//! Plans changes for a model of a cluster, and takes their steps while the model draws faults from a seed.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use raftmq_api::{MemberRole, ProblemKind, StepState};
use raftmq_raft::DesiredRole;

use super::record::{GroupTask, Task};
use super::*;

const FIRST_GROUP: &str = "broker-0";

struct Cluster {
    layout: Layout,
    groups: Memberships,
    down: BTreeSet<u64>,
    random: u64,
    /// The chance in percent of each kind of fault in each round.
    faults: u64,
    clock: u64,
    /// No broker group may ever have fewer voters.
    voters_min: usize,
}

fn seat(node: u64, votes: bool) -> Seat {
    Seat { raft: format!("node-{node}:1"), client: None, votes, is_online: true }
}

fn founded(nodes: &BTreeSet<u64>) -> Membership {
    Membership {
        leader: *nodes.first().unwrap(),
        feature_level: 9,
        seats: nodes.iter().map(|node| (*node, seat(*node, true))).collect(),
        ..Membership::default()
    }
}

impl Cluster {
    /// Returns three nodes with one broker group. Node N is in the zone N modulo `zones`.
    fn new(zones: u64) -> Self {
        let layout = Layout { first_group: FIRST_GROUP.into(), ..Layout::default() };
        let groups = [(FIRST_GROUP.to_owned(), founded(&[1, 2, 3].into()))].into();
        let mut cluster =
            Self { layout, groups, down: [].into(), random: 1, faults: 0, clock: 0, voters_min: 3 };
        (1..=3).for_each(|node| cluster.join(node, zones));
        cluster
    }

    fn join(&mut self, node: u64, zones: u64) {
        let record = NodeRecord {
            raft: seat(node, true).raft,
            zone: node.checked_rem(zones).map(|zone| format!("zone-{zone}")),
            first_group: FIRST_GROUP.into(),
            fixed_ports: [(FIRST_GROUP.into(), 10_911)].into(),
            port_range: Some((11_000, 12_000)),
            can_lead: true,
            drain_seconds: 3,
            ..NodeRecord::default()
        };
        self.layout.nodes.insert(node, record);
    }

    fn draw(&mut self, below: u64) -> u64 {
        self.random =
            self.random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.random >> 33) % below
    }

    fn has_fault(&mut self) -> bool {
        self.draw(100) < self.faults
    }

    fn begin(&mut self, intention: Intention) -> Result<Vec<Task>, ProblemKind> {
        self.clock += 1;
        self.layout.follow(&self.groups);
        let up = self.layout.nodes.keys().filter(|node| !self.down.contains(node)).copied().collect();
        let cluster_state = ClusterState {
            layout: self.layout.clone(),
            memberships: self.groups.clone(),
            up,
            listed: [].into(),
        };
        let plan = cluster_state.plan(&intention, self.clock).map_err(|problem| problem.kind)?;
        let tasks = plan.tasks.clone();
        self.layout = plan.begin(self.clock);
        Ok(tasks)
    }

    /// Runs a change to its end, and cancels it in the given round.
    fn finish(&mut self, cancel_at: Option<u64>) {
        let mut memory = Memory::default();
        let mut age = Duration::ZERO;
        for round in 0..10_000 {
            if self.layout.running_change().is_none() {
                return;
            }
            self.layout.change.as_mut().unwrap().is_cancelled |= cancel_at == Some(round);
            age += Duration::from_secs(1);
            if self.has_fault() {
                memory = Memory::default();
                age = Duration::ZERO;
            }
            let mut reports = self.groups.clone();
            reports.retain(|_, _| !self.has_fault());
            let mut layout = self.layout.clone();
            let actions = layout.advance(&reports, &mut memory, age);
            // The layout may not get stored, and the node may fail before it acts.
            if !self.has_fault() {
                self.layout = layout;
                for (broker, action) in actions {
                    if !self.has_fault() {
                        self.act(&broker, action, &mut memory);
                    }
                }
            }
            self.check_safety();
            self.let_groups_work();
        }
        panic!("the change does not end: {:?}", self.layout.change);
    }

    fn act(&mut self, broker: &str, action: Action, memory: &mut Memory) {
        let group = self.groups.get_mut(broker).unwrap();
        match action {
            Action::SetRole(node, role) => {
                let role = match role {
                    MemberRole::Voter => DesiredRole::Voter,
                    MemberRole::Learner => DesiredRole::Learner,
                    MemberRole::Removed => DesiredRole::Removed,
                };
                group.desired_roles.insert(node, role);
            }
            Action::TransferTo(node) => group.leader = node,
            Action::StepDown(node) => {
                group.leader = *group.voters().iter().find(|other| **other != node).unwrap()
            }
            Action::Inherit => drop(memory.inherited.insert(broker.to_owned())),
        }
    }

    /// Lets each broker group take one step towards its desired roles. A node joins only if the layout starts its member.
    fn let_groups_work(&mut self) {
        for (broker, record) in self.layout.groups.clone() {
            if record.is_retired {
                self.groups.remove(&broker);
            } else if !record.founders.is_empty() && !self.has_fault() {
                self.groups.entry(broker.clone()).or_insert_with(|| founded(&record.founders));
            }
            let has_election = self.has_fault();
            let choice = self.draw(9) as usize;
            let Some(group) = self.groups.get_mut(&broker) else { continue };
            for (node, role) in group.desired_roles.clone() {
                if role == DesiredRole::Removed {
                    group.seats.remove(&node);
                } else if record.nodes.contains(&node) {
                    let votes = role == DesiredRole::Voter && group.seats.contains_key(&node);
                    group.seats.insert(node, seat(node, votes));
                }
            }
            if has_election || !group.votes(group.leader) {
                group.leader = *group.voters().iter().cycle().nth(choice).unwrap();
            }
        }
    }

    fn check_safety(&self) {
        for (broker, record) in self.layout.live_groups() {
            let Some(group) = self.groups.get(broker) else { continue };
            assert!(
                group.voters().len() >= self.voters_min,
                "{broker} has lost a voter before it got another: {group:?}"
            );
            assert!(
                record.released.iter().all(|node| !group.seats.contains_key(node)),
                "{broker}: {record:?}"
            );
            assert!(group.seats.keys().all(|node| record.nodes.contains(node)), "{broker}: {record:?}");
        }
    }

    fn run(&mut self, intention: Intention) -> Vec<Task> {
        let tasks = self.begin(intention).unwrap();
        self.finish(None);
        tasks
    }

    fn add_brokers(&mut self, numbers: impl Iterator<Item = u64>) {
        for number in numbers {
            self.run(add_broker(number));
        }
    }

    /// Counts the broker groups for which `has` is true, by node.
    fn count(&self, has: impl Fn(&Membership, u64) -> bool) -> BTreeMap<u64, usize> {
        let of_node = |node: &u64| (*node, self.groups.values().filter(|group| has(group, *node)).count());
        self.layout.nodes.keys().map(of_node).collect()
    }

    fn assert_even(&self) {
        for counts in [self.count(Membership::votes), self.count(|group, node| group.leader == node)] {
            assert!(counts.values().max().unwrap() - counts.values().min().unwrap() <= 1, "{counts:?}");
        }
    }
}

fn add_broker(number: u64) -> Intention {
    Intention::AddBroker { broker: format!("broker-{number}"), replicas: 3, port: None }
}

fn copies(tasks: &[Task]) -> usize {
    tasks.iter().filter(|task| matches!(task, Task::OfGroup(_, GroupTask::Add { .. }))).count()
}

#[test]
fn thirty_nodes_with_a_hundred_broker_groups_rebalance_with_the_fewest_copies() {
    for (first_nodes, zones) in [(3, 0), (20, 0), (29, 0), (12, 3), (27, 3)] {
        let mut cluster = Cluster::new(zones);
        (4..=first_nodes).for_each(|node| cluster.join(node, zones));
        cluster.add_brokers(1..100);
        cluster.assert_even();
        (first_nodes + 1..=30).for_each(|node| cluster.join(node, zones));
        // Every node ends with ten replicas.
        let needed: usize =
            cluster.count(Membership::votes).values().map(|has| 10_usize.saturating_sub(*has)).sum();
        assert_eq!(
            copies(&cluster.run(Intention::Rebalance { replicas_min: 0 })),
            needed,
            "{first_nodes} nodes, {zones} zones"
        );
        cluster.assert_even();
        assert_eq!(cluster.run(Intention::Rebalance { replicas_min: 0 }), []);
    }
}

#[test]
fn replicas_of_a_broker_group_end_up_in_different_zones() {
    let mut cluster = Cluster::new(3);
    [4, 7, 10].into_iter().for_each(|node| cluster.join(node, 3));
    cluster.down.insert(2);
    cluster.add_brokers(1..4);
    cluster.down.clear();
    cluster.run(Intention::Rebalance { replicas_min: 0 });
    for group in cluster.groups.values() {
        assert_eq!(group.voters().iter().map(|node| node % 3).collect::<BTreeSet<_>>().len(), 3, "{group:?}");
    }
}

#[test]
fn changes_end_with_whole_broker_groups_despite_faults_and_cancellations() {
    for seed in 0..200 {
        let mut cluster = Cluster { random: seed, faults: 15, ..Cluster::new(seed % 4) };
        for _ in 0..25 {
            let node = 1 + cluster.draw(8);
            let intention = match cluster.draw(6) {
                0 | 1 => {
                    cluster.join(node, seed % 4);
                    Intention::Rebalance { replicas_min: 0 }
                }
                2 | 3 => add_broker(cluster.draw(6)),
                4 => Intention::RetireBroker(format!("broker-{}", cluster.draw(6))),
                _ => Intention::Decommission { node, may_lose_replicas: false },
            };
            if cluster.begin(intention).is_ok() {
                let cancel_at = Some(cluster.draw(40));
                cluster.finish(cancel_at);
            }
            assert!(
                cluster.groups.keys().eq(cluster.layout.live_groups().map(|(name, _)| name)),
                "seed {seed}"
            );
            for (broker, group) in &cluster.groups {
                assert_eq!(group.wanted_nodes(), cluster.layout.groups[broker].nodes, "seed {seed}");
                assert_eq!((group.voters().len(), group.seats.len()), (3, 3), "seed {seed}: {broker}");
                assert!(
                    group.seats.keys().all(|node| cluster.layout.nodes.contains_key(node)),
                    "seed {seed}"
                );
            }
        }
    }
}

#[test]
fn impossible_changes_are_refused() {
    let mut cluster = Cluster::new(0);
    let named = |broker: &str, replicas| Intention::AddBroker { broker: broker.into(), replicas, port: None };
    for (intention, kind) in [
        (named("../b", 3), ProblemKind::Invalid),
        (named("b", 0), ProblemKind::Invalid),
        (named("b", 4), ProblemKind::Refused),
        (named(FIRST_GROUP, 3), ProblemKind::Exists),
        (Intention::Decommission { node: 1, may_lose_replicas: false }, ProblemKind::Refused),
        (Intention::Decommission { node: 9, may_lose_replicas: false }, ProblemKind::NotFound),
        (Intention::RetireBroker(FIRST_GROUP.into()), ProblemKind::Refused),
        (Intention::RetireBroker("b".into()), ProblemKind::NotFound),
    ] {
        assert_eq!(cluster.begin(intention.clone()), Err(kind), "{intention:?}");
    }
    cluster.begin(add_broker(1)).unwrap();
    assert_eq!(
        cluster.begin(Intention::Rebalance { replicas_min: 0 }),
        Err(ProblemKind::Refused),
        "one change runs at a time"
    );
}

#[test]
fn learner_of_the_first_group_gets_a_learner_of_each_new_broker_group_and_no_voter() {
    let mut cluster = Cluster::new(0);
    cluster.join(4, 0);
    let first_group = cluster.groups.get_mut(FIRST_GROUP).unwrap();
    first_group.seats.insert(4, seat(4, false));
    first_group.desired_roles.insert(4, DesiredRole::Learner);
    cluster.add_brokers(1..3);
    cluster.run(Intention::Rebalance { replicas_min: 0 });
    assert!(cluster.groups.values().all(|group| group.seats.get(&4).is_some_and(|seat| !seat.votes)));
    cluster.run(Intention::Decommission { node: 4, may_lose_replicas: false });
    assert!(cluster.groups.values().all(|group| group.seats.len() == 3));
    assert_eq!(cluster.layout.change.unwrap().state(), StepState::Done);
}

#[test]
fn rebalance_gives_back_what_a_restore_or_an_absent_learner_has_left_out() {
    let mut cluster = Cluster::new(0);
    cluster.join(4, 0);
    let first_group = cluster.groups.get_mut(FIRST_GROUP).unwrap();
    first_group.seats.insert(4, seat(4, false));
    first_group.desired_roles.insert(4, DesiredRole::Learner);
    cluster.down.insert(4);
    cluster.add_brokers(1..2);
    cluster.down.clear();
    cluster.layout.follow(&cluster.groups);
    assert_eq!(cluster.layout.findings().len(), 1);
    cluster
        .groups
        .insert("broker-1".into(), Membership { group_id: "restored".into(), ..founded(&[2].into()) });
    cluster.layout.follow(&cluster.groups);
    assert_eq!(cluster.layout.findings().len(), 2);

    cluster.voters_min = 1;
    assert_eq!(copies(&cluster.run(Intention::Rebalance { replicas_min: 0 })), 3);
    assert_eq!(cluster.groups["broker-1"].voters(), [1, 2, 3].into());
    cluster.layout.follow(&cluster.groups);
    assert!(cluster.layout.findings().is_empty());
}

#[test]
fn broker_group_without_a_leader_holds_up_only_the_changes_that_need_it() {
    let mut cluster = Cluster::new(0);
    (4..=6).for_each(|node| cluster.join(node, 0));
    cluster.add_brokers(1..2);
    cluster.groups.remove("broker-1");
    cluster.down = [4, 5, 6].into();
    assert_eq!(
        cluster.begin(Intention::Decommission { node: 4, may_lose_replicas: false }),
        Err(ProblemKind::Unavailable)
    );
    cluster.add_brokers(2..3);
    assert_eq!(cluster.run(Intention::Rebalance { replicas_min: 0 }), []);
    cluster.run(Intention::RetireBroker("broker-1".into()));
    assert!(cluster.layout.groups["broker-1"].keeps_data);
    cluster.run(Intention::Decommission { node: 4, may_lose_replicas: false });
}

#[test]
fn cluster_with_an_archive_uses_neither_a_node_without_it_nor_a_retired_name() {
    let mut cluster = Cluster::new(0);
    cluster.layout.nodes.values_mut().for_each(|node| node.has_archive = true);
    cluster.join(4, 0);
    cluster.add_brokers(1..2);
    assert_eq!(cluster.groups["broker-1"].voters(), [1, 2, 3].into());
    assert_eq!(
        cluster.begin(Intention::Decommission { node: 1, may_lose_replicas: false }),
        Err(ProblemKind::Refused)
    );
    cluster.run(Intention::RetireBroker("broker-1".into()));
    assert!(!cluster.layout.groups["broker-1"].keeps_data);
    assert_eq!(cluster.begin(add_broker(1)), Err(ProblemKind::Exists));
}

#[test]
fn retired_broker_group_returns_only_when_it_is_restored() {
    let mut cluster = Cluster::new(0);
    cluster.add_brokers(1..2);
    let retired = cluster.groups["broker-1"].clone();
    cluster.run(Intention::RetireBroker("broker-1".into()));
    let generation = cluster.layout.groups["broker-1"].generation;
    cluster.layout.follow(&[("broker-1".to_owned(), retired.clone())].into());
    assert!(cluster.layout.groups["broker-1"].is_retired);
    cluster
        .layout
        .follow(&[("broker-1".to_owned(), Membership { group_id: "restored".into(), ..retired })].into());
    let restored = &cluster.layout.groups["broker-1"];
    assert!(!restored.is_retired && restored.generation > generation, "{restored:?}");
}

#[test]
fn broker_group_from_the_settings_keeps_its_port_and_new_ones_avoid_it() {
    let mut cluster = Cluster::new(0);
    for node in cluster.layout.nodes.values_mut() {
        node.fixed_ports.extend([("b".to_owned(), 11_010), ("c".to_owned(), 11_007)]);
    }
    cluster.groups.extend(["b", "c"].map(|name| (name.to_owned(), founded(&[1, 2, 3].into()))));
    cluster.add_brokers(1..3);
    cluster.join(4, 0);
    let port = |name: &str| cluster.layout.nodes[&4].port_of(name, cluster.layout.groups[name].slot);
    assert_eq!(["b", "c", "broker-1", "broker-2"].map(port), [11_010, 12_000, 11_000, 11_015].map(Some));
}

#[test]
fn restored_first_group_knows_no_node_of_its_original() {
    let mut cluster = Cluster::new(0);
    cluster.add_brokers(1..2);
    let restored = cluster.layout.clone().for_first_group("another id");
    assert!(restored.nodes.is_empty() && restored.groups.values().all(|group| group.nodes.is_empty()));
    assert_eq!(restored.groups["broker-1"].slot, cluster.layout.groups["broker-1"].slot);
}

#[test]
fn node_that_was_lost_before_the_first_layout_stays_decommissioned() {
    let mut cluster = Cluster::new(0);
    cluster.layout.nodes.remove(&3);
    cluster.down.insert(3);
    cluster.join(4, 0);
    cluster.run(Intention::Decommission { node: 3, may_lose_replicas: false });
    assert!(cluster.layout.former_nodes.contains_key(&3));
}

#[test]
fn rebalance_after_a_restore_withdraws_the_orders_for_absent_nodes() {
    let mut cluster = Cluster::new(0);
    cluster.layout.follow(&cluster.groups);
    let desired_roles = [(4, DesiredRole::Voter)].into();
    let restored = Membership { group_id: "restored".into(), desired_roles, ..founded(&[1].into()) };
    cluster.groups.insert(FIRST_GROUP.into(), restored);
    cluster.down.insert(4);
    cluster.voters_min = 1;
    cluster.run(Intention::Rebalance { replicas_min: 0 });
    assert_eq!(cluster.groups[FIRST_GROUP].wanted_nodes(), [1, 2, 3].into());
}
