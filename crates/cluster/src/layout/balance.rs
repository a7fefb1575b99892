//! Chooses the nodes of replicas and of leaders. It moves as few of them as it can.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// The voters of one broker group.
#[derive(Clone, Debug)]
pub(super) struct Replicas {
    /// The nodes before the change.
    pub(super) before: BTreeSet<u64>,
    pub(super) nodes: BTreeSet<u64>,
    /// The nodes that could get a replica, because they have a port for it and are no learners of this broker group.
    pub(super) allowed: BTreeSet<u64>,
    pub(super) leader: Option<u64>,
}

/// The places of all voters, while they are being planned.
#[derive(Clone, Debug)]
pub(super) struct Balance {
    /// The zone of each node that names one.
    pub(super) zones: BTreeMap<u64, String>,
    /// The nodes that take part: they are up, and they stay in the cluster.
    pub(super) available: BTreeSet<u64>,
    pub(super) groups: BTreeMap<String, Replicas>,
}

/// The move of one replica.
struct Move<'a> {
    broker: &'a String,
    from: u64,
    to: u64,
}

impl Balance {
    fn loads(&self) -> BTreeMap<u64, usize> {
        let mut loads: BTreeMap<_, _> = self.available.iter().map(|node| (*node, 0)).collect();
        for node in self.groups.values().flat_map(|group| &group.nodes) {
            *loads.entry(*node).or_default() += 1;
        }
        loads
    }

    /// Counts the replicas of a broker group in the zone of `node`, except the one on `ignored`.
    fn neighbours(&self, group: &Replicas, node: u64, ignored: Option<u64>) -> usize {
        let Some(zone) = self.zones.get(&node) else { return 0 };
        group
            .nodes
            .iter()
            .filter(|other| Some(**other) != ignored && self.zones.get(other) == Some(zone))
            .count()
    }

    fn targets<'a>(&'a self, group: &'a Replicas) -> impl Iterator<Item = u64> {
        group.allowed.intersection(&self.available).copied().filter(|node| !group.nodes.contains(node))
    }

    /// Gives a broker group one more replica. Returns `None` if no node can take it.
    pub(super) fn add_replica(&mut self, broker: &str) -> Option<u64> {
        let loads = self.loads();
        let group = self.groups.get(broker)?;
        let node =
            self.targets(group).min_by_key(|node| (self.neighbours(group, *node, None), loads[node]))?;
        self.groups.get_mut(broker)?.nodes.insert(node);
        Some(node)
    }

    /// Moves replicas until each broker group is spread over the zones, and the nodes' loads differ by one at most.
    pub(super) fn spread_replicas(&mut self) {
        // Each move improves the zones, or leaves them alone and improves the loads. So this loop ends.
        while let Some(Move { broker, from, to }) = self.best_move() {
            let broker = broker.clone();
            if let Some(group) = self.groups.get_mut(&broker) {
                group.nodes.remove(&from);
                group.nodes.insert(to);
            }
        }
    }

    fn best_move(&self) -> Option<Move<'_>> {
        let loads = self.loads();
        let mut best = None;
        for (broker, group) in &self.groups {
            for from in group.nodes.intersection(&self.available).copied() {
                let crowding = self.neighbours(group, from, Some(from));
                for to in self.targets(group) {
                    let Some(zone_gain) = crowding.checked_sub(self.neighbours(group, to, Some(from))) else {
                        continue;
                    };
                    let load_gain = loads[&from].cast_signed() - loads[&to].cast_signed();
                    // A replica that is only planned moves for free. Otherwise the broker groups take turns, because
                    // each moves one replica at a time, and a follower moves with less notice than a leader.
                    let is_planned = !group.before.contains(&from);
                    let moves = group.nodes.difference(&group.before).count();
                    let rank = (zone_gain, load_gain, is_planned, Reverse(moves), group.leader != Some(from));
                    if (zone_gain > 0 || load_gain > 1) && best.as_ref().is_none_or(|(best, _)| rank > *best)
                    {
                        best = Some((rank, Move { broker, from, to }));
                    }
                }
            }
        }
        best.map(|(_, best)| best)
    }

    /// Gives each broker group a leader among `able`, so that these nodes lead equally many as far as possible.
    pub(super) fn spread_leaders(&mut self, able: &BTreeSet<u64>) {
        let mut counts: BTreeMap<u64, usize> = able.iter().map(|node| (*node, 0)).collect();
        for group in self.groups.values_mut() {
            group.leader = group.leader.filter(|node| group.nodes.contains(node) && able.contains(node));
            group.leader.into_iter().for_each(|node| *counts.entry(node).or_default() += 1);
        }
        for group in self.groups.values_mut().filter(|group| group.leader.is_none()) {
            group.leader = group.nodes.intersection(able).copied().min_by_key(|node| counts[node]);
            group.leader.into_iter().for_each(|node| *counts.entry(node).or_default() += 1);
        }
        loop {
            let mut busiest: Vec<_> = counts.keys().copied().collect();
            busiest.sort_by_key(|node| Reverse(counts[node]));
            let Some(chain) = busiest.into_iter().find_map(|node| self.relieving_chain(node, &counts)) else {
                return;
            };
            for (broker, to) in chain {
                let from = self.groups.get_mut(&broker).and_then(|group| group.leader.replace(to));
                from.into_iter().for_each(|node| *counts.entry(node).or_default() -= 1);
                *counts.entry(to).or_default() += 1;
            }
        }
    }

    /// Finds the shortest chain of transfers that takes a leader from `start`, and gives one to a node that has at
    /// least two fewer. The nodes in between give and take one each.
    fn relieving_chain(&self, start: u64, counts: &BTreeMap<u64, usize>) -> Option<Vec<(String, u64)>> {
        let mut chains: BTreeMap<u64, Vec<(String, u64)>> = [(start, Vec::new())].into();
        let mut queue = VecDeque::from([start]);
        while let Some(from) = queue.pop_front() {
            for (broker, group) in self.groups.iter().filter(|(_, group)| group.leader == Some(from)) {
                let mut followers: Vec<_> =
                    group.nodes.iter().filter(|node| counts.contains_key(node)).collect();
                followers.sort_by_key(|node| counts[node]);
                for to in followers {
                    if chains.contains_key(to) {
                        continue;
                    }
                    let mut chain = chains[&from].clone();
                    chain.push((broker.clone(), *to));
                    if counts[to] + 2 <= counts[&start] {
                        return Some(chain);
                    }
                    chains.insert(*to, chain);
                    queue.push_back(*to);
                }
            }
        }
        None
    }
}
