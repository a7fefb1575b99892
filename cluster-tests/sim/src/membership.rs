//! Simulation runs in which the members of a group change: operators replace nodes, force a recovery after the majority is lost,
//! and restore backups; and machines return with outdated data directories.
//!
//! A single group serves the client programs of the module `users`. The run tracks which nodes the simulated operator wants as
//! voters. At the end it checks that exactly those nodes vote, that each has caught up with the log, and that the group keeps
//! serving when any one of them is down. Faults that change the members happen one at a time; other faults can overlap with them.
//! A *promise* is a guarantee that the simulator checks, and a *breach* is a violation of one.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use raftmq_checks::readback::{QueuePart, read_topic};
use raftmq_world::Random;

use crate::cluster::{Cluster, ClusterOptions, LOG_DIRS, MEMBER_COUNT, StartMode};
use crate::disk::{DiskCopy, ProcessEnd, SyncLatency};
use crate::fault::{Aim, FaultKind};
use crate::group_view::{GroupView, GroupViews, request_role};
use crate::log_copy::LogCopy;
use crate::network::{HostId, LinkConditions, host_ip};
use crate::pop_programs::PopPrograms;
use crate::promise::{Breach, Breaches, Promise};
use crate::report::{Report, ScenarioOptions};
use crate::security::SecurityFiles;
use crate::users::{
    AckedMessage, BROKER_NAME, DELAYED_TOPIC, PLAIN_PRODUCERS, PLAIN_TOPIC, QUEUES_PER_TOPIC, READER_COUNT,
    UserPrograms, texts_in,
};

/// The number of nodes that can replace members.
const SPARE_NODES: usize = 3;
/// The machine that runs copies of other nodes' directories.
const COPY_HOST: HostId = MEMBER_COUNT + SPARE_NODES;
/// The number of separate name servers, in runs that do not use those of the nodes. They run on the hosts after the nodes.
const NAME_SERVER_COUNT: usize = 2;
/// The default length of the phase in which faults are injected. It is long because replacing a member takes seconds.
const FAULT_TIME: Duration = Duration::from_secs(60);
/// The time limit for creating the group.
const GROUP_CREATION_TIMEOUT: Duration = Duration::from_secs(30);
/// The time that an operator waits for a change of members or a returning node before the next change starts.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(30);
/// After the faults have ended, the group must have its desired members within this time.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(60);
/// A group with a majority must serve every client within this time, which allows for several retries by the client.
const SERVE_TIMEOUT: Duration = Duration::from_secs(25);
/// Two nodes that can reach each other may both act as leader for at most this long. That can happen when a second group has
/// formed under the same broker name.
const SECOND_GROUP_TIME_MAX: Duration = Duration::from_secs(10);
/// A member counts as caught up if its log is at most this many bytes shorter than the longest one.
const LAG_BYTES_MAX: usize = 16 * 1024;
/// The interval at which leaders and routes are checked.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// The time for which messages to a removed leader are delayed, so that it learns of its successor late.
const DELAYED_NEWS_TIME: Duration = Duration::from_secs(5);
/// The longest time that an acknowledgement takes to reach its producer.
const ACK_DELAY_MAX: Duration = Duration::from_millis(500);
/// A leader begins a change of members within this time after the operator's request.
const CHANGE_START_TIME: Duration = Duration::from_millis(300);
/// After this time, the views of all running nodes are newer than an event.
const VIEW_DELAY: Duration = Duration::from_millis(1100);
/// A wrong clock is off by at most this many hours.
const HOURS_OFF_MAX: u64 = 12;
/// At most this many violations of each promise are reported.
const REPORTED_CASES_MAX: usize = 5;

/// Conditions under which a link delivers nothing.
const CUT_LINK: LinkConditions =
    LinkConditions { delay_min: Duration::ZERO, delay_max: Duration::ZERO, is_cut: true };

/// The action that ends a fault, for faults that do not change the group's members.
enum FaultEnd {
    Links(Vec<(HostId, HostId)>),
    Disk(HostId),
    Clock(HostId),
    Start(HostId),
}

/// A period in which a node still had the data directory of a group that a forced recovery had superseded. Messages that the node
/// acknowledged in this period are allowed to be lost.
struct StaleDirectory {
    node: HostId,
    from: Duration,
    until: Option<Duration>,
}

/// The state of one run: the cluster, its clients, the faults in progress, and the breaches found so far.
struct MembershipRun<'a> {
    cluster: &'a mut Cluster,
    options: &'a ScenarioOptions,
    users: UserPrograms,
    /// `None` if the promises of these programs are left out.
    popping: Option<PopPrograms>,
    views: GroupViews,
    breaches: Breaches,
    /// Decides the time and kind of each fault. It is separate from `random`, so that leaving out a fault does not change the
    /// others.
    plan: Random,
    random: Random,
    kinds: Vec<FaultKind>,
    drawn: Vec<FaultKind>,
    done: BTreeMap<FaultKind, u64>,
    next_fault_at: Duration,
    fault_ends: Vec<(Duration, FaultEnd)>,
    /// The desired voters, starting with the oldest member.
    members: Vec<HostId>,
    /// Nodes that were replaced as members and still run.
    replaced: Vec<HostId>,
    /// True while no additional faults may be injected, for example during a forced recovery.
    is_calm: bool,
    /// True during group creation, membership faults and the final checks. The periodic checks of availability and routes are
    /// suspended meanwhile.
    is_changing: bool,
    /// True if replaced machines are switched off for good and the oldest member is replaced first. Otherwise they continue to
    /// run, and the newest member is the one most often replaced.
    retires_machines: bool,
    /// The only member whose clock may be wrong, or `None` if all clocks are right.
    wrong_clock: Option<HostId>,
    /// A copy of each member's directory.
    backups: BTreeMap<HostId, DiskCopy>,
    stale_directories: Vec<StaleDirectory>,
    /// The bodies of acknowledged messages that a forced recovery discarded, because the surviving member did not have them.
    abandoned_texts: BTreeSet<String>,
    last_check: Duration,
    /// The time since which a majority has been running and able to communicate.
    has_majority_since: Option<Duration>,
    /// For each name server, the time since which it has listed only nodes that do not serve.
    wrong_route_since: BTreeMap<usize, Duration>,
    two_leaders_since: Option<Duration>,
}

/// Simulates one membership run with this seed and the given kinds of faults.
pub(crate) fn run(seed: u64, options: &ScenarioOptions, kinds: Vec<FaultKind>) -> Report {
    let plan = Random::seeded(seed ^ 0x6d65_6d62_6572_7321);
    let has = |kind| kinds.contains(&kind);
    let founders = if has(FaultKind::EmptiedFounder) { 1 } else { MEMBER_COUNT };
    // The nodes' built-in name servers are used only in runs with long partitions, and only if no node will be replaced and the
    // founder's disk will not be wiped. All other runs get separate name servers.
    let nodes_serve_names =
        has(FaultKind::PartialPartition) && founders == MEMBER_COUNT && !has(FaultKind::ReplacedNode);
    let nodes = COPY_HOST + 1;
    let name_servers: Vec<_> =
        if nodes_serve_names { 0..MEMBER_COUNT } else { nodes..nodes + NAME_SERVER_COUNT }
            .map(|host| format!("{}:9876", host_ip(host)))
            .collect();
    let cluster_options = ClusterOptions {
        segment_bytes: 1 << 20,
        founders,
        spares: nodes - MEMBER_COUNT,
        groups: 1,
        name_servers: name_servers.join(";"),
        is_secure: options.is_secure,
        ..ClusterOptions::default()
    };
    let mut cluster = Cluster::new(seed, cluster_options);
    if !nodes_serve_names {
        for address in name_servers.clone() {
            let flags: &[&str] = if options.is_secure { &SecurityFiles::FLAGS } else { &[] };
            cluster.start_program_as(None, move |world| async move {
                let line = [&["raftmq", "namesrv", "--listen", &address], flags].concat();
                let cli = clap::Parser::try_parse_from(line).expect("a good command line");
                if let Err(error) = raftmq::run_in(&cli, world).await {
                    panic!("the name server at {address} ended: {error:#}");
                }
            });
        }
    }
    let users = UserPrograms::new(cluster.clock(), &name_servers.join(";"));
    let mut run = MembershipRun {
        users,
        popping: None,
        views: GroupViews::default(),
        breaches: Breaches::default(),
        random: Random::seeded(plan.number()),
        retires_machines: plan.below(2) == 0,
        plan,
        kinds,
        options,
        drawn: Vec::new(),
        done: BTreeMap::new(),
        next_fault_at: Duration::MAX,
        fault_ends: Vec::new(),
        members: (0..founders).collect(),
        replaced: Vec::new(),
        is_calm: true,
        is_changing: true,
        wrong_clock: None,
        backups: BTreeMap::new(),
        stale_directories: Vec::new(),
        abandoned_texts: BTreeSet::new(),
        last_check: Duration::ZERO,
        has_majority_since: None,
        wrong_route_since: BTreeMap::new(),
        two_leaders_since: None,
        cluster: &mut cluster,
    };
    if run.found_group() {
        run.inject_faults(options.faults.unwrap_or(FAULT_TIME));
        run.heal_all();
        run.check_promises();
    }
    let MembershipRun { breaches, drawn, done, .. } = run;
    let mut breaches = breaches.into_vec();
    breaches.retain(|breach: &Breach| options.checks(breach.promise));
    Report {
        seed,
        simulated: cluster.now(),
        operations: 0,
        drawn,
        faults: done,
        starts: cluster.start_count(),
        elections: cluster.election_count(),
        breaches,
        trace: cluster.end().lines(),
        ..Report::default()
    }
}

impl MembershipRun<'_> {
    fn now(&self) -> Duration {
        self.cluster.now()
    }

    /// Adds an event to the run's trace.
    fn note(&self, what: impl std::fmt::Display) {
        self.cluster.trace.add_event(self.now(), what);
    }

    /// Returns a random duration between two limits in ms.
    fn random_duration(&self, least_ms: u64, most_ms: u64) -> Duration {
        Duration::from_millis(least_ms + self.random.below(most_ms - least_ms + 1))
    }

    /// Returns true with a probability of 1 / `one_in`.
    fn happens_once_in(&self, one_in: u64) -> bool {
        self.random.below(one_in) == 0
    }

    fn random_node(&self, nodes: &[HostId]) -> HostId {
        nodes[self.random.below(nodes.len() as u64) as usize]
    }

    /// Creates the group and starts the programs. Returns false if the group was not ready in time.
    fn found_group(&mut self) -> bool {
        let (views, clock) = (self.views.clone(), self.cluster.clock());
        self.cluster.start_program(move |world| views.query_nodes(world, COPY_HOST + 1, clock));
        let users = self.users.clone();
        let made = self.cluster.start_program(|world| users.make_topics(world));
        for node in self.members.len()..MEMBER_COUNT {
            self.cluster.set_start_mode(node, StartMode::Join(0));
            self.members.push(node);
            let has_leader = |run: &Self| !run.cluster.serving_leaders().is_empty();
            self.run_until(GROUP_CREATION_TIMEOUT, has_leader);
            self.cluster.start(node);
        }
        let is_there = |run: &Self| run.cluster.has_program_ended(made) && run.is_healthy();
        if !self.run_until(GROUP_CREATION_TIMEOUT, is_there) {
            self.breaches.add(
                Promise::Service,
                format_args!("the group was not ready within {GROUP_CREATION_TIMEOUT:?}"),
            );
            return false;
        }
        for number in 0..PLAIN_PRODUCERS {
            let users = self.users.clone();
            self.cluster.start_program(move |world| users.produce(world, number));
        }
        // A program does not run if the promises that it serves are left out.
        let options = self.options;
        for number in (0..self.users.name_server_count()).filter(|_| options.checks(Promise::Routes)) {
            let users = self.users.clone();
            self.cluster.start_program(move |world| users.watch_routes(world, number));
        }
        for number in (0..READER_COUNT).filter(|_| options.checks(Promise::FreshReads)) {
            let users = self.users.clone();
            self.cluster.start_program(move |world| users.query_queue_ends(world, number));
        }
        if options.checks(Promise::Delayed) {
            self.cluster.start_program(|world| self.users.clone().produce_delayed(world));
            self.cluster.start_program(|world| self.users.clone().consume_delayed(world));
        }
        if options.checks(Promise::Retried) {
            self.cluster.start_program(|world| self.users.clone().produce_for_send_back(world));
            self.cluster.start_program(|world| self.users.clone().run_send_back_consumer(world));
        }
        if options.checks_any(PopPrograms::PROMISES) {
            let users = self.users.clone();
            self.popping =
                PopPrograms::start(self.cluster, self.random.number(), options.drain_timeout, move |world| {
                    users.config(world, 0)
                });
        }
        true
    }

    /// Injects faults for this time, and then waits until the current ones are complete.
    fn inject_faults(&mut self, time: Duration) {
        let end = self.now() + time;
        (self.is_calm, self.is_changing) = (false, false);
        self.next_fault_at = self.now() + Duration::from_millis(1000 + self.plan.below(2000));
        self.back_up_directories();
        while self.now() < end && self.breaches.is_empty() {
            self.run_until(Duration::from_millis(2), |_| false);
            if let Some(kind) = self.draw_fault() {
                self.inject(kind);
            }
        }
    }

    /// Advances the simulation until `done` returns true, the timeout expires or a promise is broken, and returns the last result
    /// of `done`. During a membership change, it also injects other faults unless `is_calm` is set.
    fn run_until(&mut self, timeout: Duration, done: impl Fn(&Self) -> bool) -> bool {
        let end = self.now() + timeout;
        let mut last_check = Duration::ZERO;
        while self.now() < end && self.breaches.is_empty() {
            // The condition takes time to evaluate, so it is not checked in every tick.
            if self.now() >= last_check + CHECK_INTERVAL {
                last_check = self.now();
                if done(self) {
                    return true;
                }
            }
            self.cluster.run_for(Duration::from_millis(2));
            self.end_due_faults();
            self.check_leaders();
            if self.is_changing
                && !self.is_calm
                && let Some(kind) = self.draw_fault()
                && !kind.needs_all_members()
            {
                self.inject(kind);
            }
        }
        done(self)
    }

    /// Draws the next fault, if it is time for one.
    fn draw_fault(&mut self) -> Option<FaultKind> {
        if self.now() < self.next_fault_at || self.kinds.is_empty() {
            return None;
        }
        let kind = self.kinds[self.plan.below(self.kinds.len() as u64) as usize];
        self.random = Random::seeded(self.plan.number());
        self.next_fault_at = self.now() + Duration::from_millis(300 + self.plan.below(3000));
        self.drawn.push(kind);
        (!self.options.skip.contains(&(self.drawn.len() as u64))).then_some(kind)
    }

    fn end_due_faults(&mut self) {
        let now = self.now();
        let (due, later) = std::mem::take(&mut self.fault_ends).into_iter().partition(|(at, _)| *at <= now);
        self.fault_ends = later;
        for (_, end) in due {
            match end {
                FaultEnd::Links(links) => {
                    links.iter().for_each(|(from, to)| {
                        self.cluster.fabric.set_link(*from, *to, LinkConditions::default())
                    });
                }
                FaultEnd::Disk(node) => self.cluster.machine(node).set_sync_latency(SyncLatency::default()),
                FaultEnd::Clock(node) => {
                    self.cluster.machine(node).clock.correct(now);
                    // A forced recovery may have corrected this clock already, and another one may be wrong now.
                    self.wrong_clock = self.wrong_clock.filter(|off| *off != node);
                }
                FaultEnd::Start(node) => self.cluster.start(node),
            }
        }
    }

    /// Returns true if two nodes can communicate.
    fn can_communicate(&self, one: HostId, other: HostId) -> bool {
        !self.cluster.fabric.link(one, other).is_cut && !self.cluster.fabric.link(other, one).is_cut
    }

    /// Returns true if a majority of the members runs and can communicate.
    fn has_majority(&self) -> bool {
        let runs = |node: &&HostId| self.cluster.is_steady(**node) && !self.cluster.is_hanging(**node);
        let running: Vec<_> = self.members.iter().filter(runs).copied().collect();
        let reachable =
            |one: HostId| running.iter().filter(|other| self.can_communicate(one, **other)).count();
        running.iter().any(|one| reachable(*one) > self.members.len() / 2)
    }

    /// Checks that two connected nodes do not both lead for long. While a majority is available, also checks the routes and that
    /// every producer is served.
    fn check_leaders(&mut self) {
        let now = self.now();
        if now < self.last_check + CHECK_INTERVAL {
            return;
        }
        self.last_check = now;
        let serving = self.cluster.serving_leaders();
        let pairs = serving.iter().flat_map(|one| serving.iter().map(move |other| (*one, *other)));
        let two_leaders =
            pairs.into_iter().find(|(one, other)| one < other && self.can_communicate(*one, *other));
        let since = self.two_leaders_since.get_or_insert(now);
        match two_leaders {
            None => self.two_leaders_since = None,
            Some((one, other)) if now > *since + SECOND_GROUP_TIME_MAX => {
                let what = format!(
                    "members {one} and {other} have both led for {SECOND_GROUP_TIME_MAX:?} although they can communicate"
                );
                self.note(&what);
                self.breaches.add(Promise::OneGroup, what);
            }
            Some(_) => {}
        }
        if self.is_changing || !self.has_majority() {
            self.has_majority_since = None;
            self.wrong_route_since.clear();
            return;
        }
        self.check_routes();
        let since = *self.has_majority_since.get_or_insert(now);
        let is_left =
            |producer: &usize| now > self.users.last_served_at(*producer).max(since) + SERVE_TIMEOUT;
        if let Some(producer) = (0..PLAIN_PRODUCERS).find(is_left) {
            let what = format!(
                "producer {producer}, whose first name server is {}, was not served for {SERVE_TIMEOUT:?}, although most \
                 members run and can communicate",
                self.users.name_server(producer)
            );
            self.note(&what);
            self.breaches.add(Promise::Availability, what);
        }
    }

    /// Checks that the name servers list a node that serves clients: the leader, or a member that can communicate with it.
    fn check_routes(&mut self) {
        let (now, serving) = (self.now(), self.cluster.serving_leaders());
        let [leader] = serving[..] else { return self.wrong_route_since.clear() };
        let serves = |node: HostId| {
            node == leader || (self.cluster.is_steady(node) && self.can_communicate(node, leader))
        };
        // A copy of a directory replaces its original's registration and then removes it, until the original registers again. A
        // name server that is cut off before that knows only its own node, and sends clients to other name servers.
        let knows_only_itself = |server: usize, listed: Option<HostId>| {
            self.done.contains_key(&FaultKind::ClonedDirectory)
                && listed == Some(server)
                && self.users.name_server(server).starts_with(&format!("{}:", host_ip(server)))
                && self.members.iter().all(|other| *other == server || !self.can_communicate(server, *other))
        };
        let listed = self.users.listed_leaders().into_iter();
        let listed = listed.filter(|(server, listed)| !knows_only_itself(*server, *listed));
        let wrong: BTreeMap<_, _> = listed.filter(|(_, listed)| !listed.is_some_and(serves)).collect();
        self.wrong_route_since.retain(|server, _| wrong.contains_key(server));
        for (server, listed) in wrong {
            if now > *self.wrong_route_since.entry(server).or_insert(now) + SERVE_TIMEOUT {
                let server = self.users.name_server(server);
                let what = format!(
                    "{leader} leads, but the name server {server} has listed {listed:?} for {SERVE_TIMEOUT:?}"
                );
                self.note(&what);
                return self.breaches.add(Promise::Routes, what);
            }
        }
    }

    /// Returns the group's status as this node last reported it. Answers from before the node's current process had run for a
    /// second are ignored: the node might have had another data directory then, or not have known yet that it is no longer a
    /// voter.
    fn node_view(&self, node: HostId) -> Option<GroupView> {
        self.views.recent_view(node, self.cluster.steady_since(node)?, self.now())
    }

    /// Returns the leader's view of the group.
    fn leader_view(&self) -> Option<GroupView> {
        self.cluster.serving_leaders().into_iter().find_map(|leader| self.node_view(leader))
    }

    /// Returns the physical offset at which the intact entries of the node's log end.
    fn log_end(&self, node: HostId) -> usize {
        LogCopy::read_intact_entries(&self.cluster.machine(node).copy_files(), LOG_DIRS[0]).end()
    }

    /// Returns true if the leader lists exactly the desired nodes as voters, and each of them reports being ready in the leader's
    /// group. The leader's list alone is not enough: after a node loses its data directory, the leader keeps listing the old one
    /// until the new one has joined.
    fn has_desired_members(&self) -> bool {
        let Some(view) = self.leader_view() else { return false };
        let wanted: BTreeSet<_> = self.members.iter().copied().collect();
        let is_in_place =
            |own: GroupView| own.ready && own.group_id.is_some() && own.group_id == view.group_id;
        view.voters() == wanted
            && view.is_settled()
            && wanted.iter().all(|node| self.node_view(*node).is_some_and(is_in_place))
    }

    /// Returns true if all members run, can communicate, vote, and have caught up with the log.
    fn is_healthy(&self) -> bool {
        let runs = |node: &HostId| self.cluster.is_steady(*node) && !self.cluster.is_hanging(*node);
        let hear_all = |one: &HostId| self.members.iter().all(|other| self.can_communicate(*one, *other));
        if !self.members.iter().all(|node| runs(node) && hear_all(node)) || !self.has_desired_members() {
            return false;
        }
        let ends: Vec<_> = self.members.iter().map(|node| self.log_end(*node)).collect();
        let (first, last) = (ends.iter().min(), ends.iter().max());
        first.zip(last).is_some_and(|(first, last)| first + LAG_BYTES_MAX >= *last)
    }

    /// Backs up the directory of each follower that has no backup yet. Leaders are not backed up. Followers do not know how far
    /// the leader's log was durable, so a leader's backup restored within the same term would look like an ordinary power loss
    /// and go undetected.
    fn back_up_directories(&mut self) {
        // The highest term may be that of an abandoned attempt.
        let leads = |node| self.cluster.is_leading(node) || self.cluster.serving_leaders().contains(&node);
        let followers = self.members.iter().copied().filter(|node| !leads(*node));
        for node in followers.collect::<Vec<_>>() {
            let copy = || self.cluster.machine(node).copy_files();
            self.backups.entry(node).or_insert_with(copy);
        }
    }

    /// Injects a fault. A fault that needs all members to be healthy runs to completion within this call.
    fn inject(&mut self, kind: FaultKind) {
        let number = self.drawn.len();
        if !kind.needs_all_members() {
            self.inject_during_change(kind, number);
            return;
        }
        // The fault is skipped unless the group has fully recovered from earlier faults.
        if !self.is_healthy() {
            return;
        }
        self.note(format_args!("fault {number}: {kind}"));
        self.is_changing = true;
        match kind {
            FaultKind::ReplacedNode => self.replace_member(),
            FaultKind::ForcedRecovery => self.recover_by_force(),
            FaultKind::ClonedDirectory => self.clone_directory(),
            FaultKind::RestoredDirectory => self.restore_directory(),
            FaultKind::EmptiedFounder => self.empty_founder(),
            FaultKind::RemovedLeader => self.remove_leader(),
            _ => self.partition_members(),
        }
        (self.is_changing, self.is_calm) = (false, false);
        if self.is_healthy() {
            self.back_up_directories();
        }
        *self.done.entry(kind).or_default() += 1;
        self.note(format_args!("fault {number}: {kind} is done"));
    }

    /// Injects a fault that does not change the members.
    fn inject_during_change(&mut self, kind: FaultKind, number: usize) {
        let now = self.now();
        let mut nodes: Vec<_> = self.members.iter().chain(&self.replaced).copied().collect();
        nodes.retain(|node| self.cluster.is_up(*node));
        if nodes.is_empty() {
            return;
        }
        let leaders = self.cluster.serving_leaders();
        let node = if !leaders.is_empty() && (self.happens_once_in(2) || self.options.aim == Aim::Leader) {
            self.random_node(&leaders)
        } else {
            self.random_node(&nodes)
        };
        let others: Vec<_> = nodes.iter().copied().filter(|other| *other != node).collect();
        let other = if others.is_empty() { return } else { self.random_node(&others) };
        let until = now + self.random_duration(100, 5000);
        match kind {
            FaultKind::Kill => self.cluster.kill(node, ProcessEnd::Killed, true),
            FaultKind::PowerLoss => self.cluster.kill(node, ProcessEnd::PowerLost, true),
            FaultKind::Stop => self.cluster.stop(node, true),
            FaultKind::Hang => self.cluster.hang(node, self.random_duration(50, 3000)),
            FaultKind::Outage => {
                self.cluster.kill(node, ProcessEnd::PowerLost, false);
                self.fault_ends.push((now + self.random_duration(1000, 10_000), FaultEnd::Start(node)));
            }
            FaultKind::Cut => self.set_links(both_directions(node, &[other]), CUT_LINK, until),
            FaultKind::CutOneWay => self.set_links(vec![(node, other)], CUT_LINK, until),
            FaultKind::Isolation => self.set_links(both_directions(node, &others), CUT_LINK, until),
            FaultKind::Delay => {
                let delay_max = self.random_duration(20, 200);
                let link = LinkConditions { delay_min: delay_max / 10, delay_max, is_cut: false };
                self.set_links(both_directions(node, &[other]), link, until);
            }
            FaultKind::Reset => self.cluster.fabric.reset_connections(node, other),
            FaultKind::SlowDisk => {
                let sync_max = self.random_duration(20, 200);
                self.cluster.machine(node).set_sync_latency(SyncLatency { min: sync_max / 2, max: sync_max });
                self.fault_ends.push((until, FaultEnd::Disk(node)));
            }
            // Only one clock is wrong at a time, so a majority of the clocks is right.
            FaultKind::HoursOff if self.wrong_clock.is_none() && self.members.len() == MEMBER_COUNT => {
                let hours = 1 + self.random.below(HOURS_OFF_MAX) as i64;
                let ahead = if self.happens_once_in(2) { hours } else { -hours };
                self.note(format_args!("the clock of {node} goes forward by {ahead} h"));
                self.cluster.machine(node).clock.move_wall_clock(ahead * 3_600_000);
                self.wrong_clock = Some(node);
                // Half of the wrong clocks are never corrected.
                if self.happens_once_in(2) {
                    self.fault_ends.push((now + self.random_duration(5000, 40_000), FaultEnd::Clock(node)));
                }
            }
            _ => return,
        }
        self.note(format_args!("fault {number}: {kind}: {node}"));
        *self.done.entry(kind).or_default() += 1;
    }

    /// Applies `conditions` to the links, given as (sender, receiver), until the simulated time `until`.
    fn set_links(&mut self, links: Vec<(HostId, HostId)>, conditions: LinkConditions, until: Duration) {
        links.iter().for_each(|(from, to)| self.cluster.fabric.set_link(*from, *to, conditions));
        self.fault_ends.push((until, FaultEnd::Links(links)));
    }

    /// Returns the member to replace: the oldest one if `retires_machines` is set, otherwise usually the newest one.
    fn member_to_replace(&self) -> HostId {
        match (self.retires_machines, self.members.first(), self.members.last()) {
            (true, Some(oldest), _) => *oldest,
            (false, _, Some(newest)) if !self.happens_once_in(3) => *newest,
            _ => self.random_node(&self.members),
        }
    }

    /// Starts a program that sets a node's desired role through the admin API, as an operator would. Returns the program's host.
    fn request_role(&mut self, node: HostId, role_json: String) -> HostId {
        let views = self.views.clone();
        self.cluster.start_program(move |world| request_role(world, views, node, role_json))
    }

    /// Starts to remove a follower or demote it to a learner, and kills the leader in the middle of that change, so that the
    /// follower is elected while it is still a voter. Checks that the change completes anyway, and then makes the node a voter
    /// again.
    fn remove_leader(&mut self) {
        let Some(leader) = self.cluster.serving_leaders().first().copied() else { return };
        let others: Vec<_> = self.members.iter().copied().filter(|node| *node != leader).collect();
        let node = self.random_node(&others);
        let stays_as_learner = self.happens_once_in(2);
        let role = if stays_as_learner { "learner" } else { "nothing" };
        self.note(format_args!("{node} gets the role {role} while {leader} leads"));
        // Slow disks prolong the change, and the member with the only fast disk is elected.
        let sync_max = self.random_duration(40, 200);
        for slow in self.members.iter().filter(|slow| **slow != node) {
            self.cluster.machine(*slow).set_sync_latency(SyncLatency { min: sync_max / 2, max: sync_max });
        }
        let role_request = self.request_role(node, format!(r#"{{"seat": "{role}"}}"#));
        self.cluster.run_until(CHANGE_TIMEOUT, |cluster| cluster.has_program_ended(role_request));
        let pause = self.random_duration(0, 600);
        if self.happens_once_in(4) {
            self.run_until(pause, |_| false);
        } else {
            // The joint configuration cannot be committed without the third member, so the change stops in its middle.
            let links = others.iter().filter(|other| **other != node).map(|other| (leader, *other)).collect();
            self.set_links(links, CUT_LINK, self.now() + CHANGE_START_TIME + pause);
            self.run_until(CHANGE_START_TIME, |_| false);
        }
        self.cluster.kill(leader, ProcessEnd::Killed, true);
        self.run_until(self.random_duration(2000, 4000), |run| run.cluster.serving_leaders() == [node]);
        // Once `node` has lost its vote, a successor is elected at once and stores new messages. Traffic to `node` is delayed so
        // that it learns of this late; it must not serve stale reads in the meantime.
        self.heal_members();
        let late = self.random_duration(50, 150);
        let links = self.members.iter().filter(|other| **other != node).map(|other| (*other, node)).collect();
        let until = self.now() + DELAYED_NEWS_TIME;
        self.set_links(links, LinkConditions { delay_min: late, delay_max: late, is_cut: false }, until);
        let has_new_role = |run: &Self| {
            run.leader_view().is_some_and(|view| {
                view.members().contains(&node) == stays_as_learner && !view.voters().contains(&node)
            })
        };
        if !self.run_until(CHANGE_TIMEOUT, has_new_role) && self.breaches.is_empty() {
            let what = format!("{node} has not got the role {role} within {CHANGE_TIMEOUT:?}");
            self.note(&what);
            self.breaches.add(Promise::Membership, what);
        }
        self.request_role(node, r#"{"seat": "voter"}"#.to_owned());
        self.run_until(CHANGE_TIMEOUT, Self::is_healthy);
    }

    /// Returns true if no other faults can overlap with a change of members in this run.
    fn is_undisturbed(&self) -> bool {
        self.kinds.iter().all(|kind| kind.needs_all_members())
    }

    /// Waits until the group is healthy without the replaced node. Checks that no member of earlier times returns meanwhile.
    fn await_replacement(&mut self, replaced: HostId) {
        let views_are_new_at = self.now() + VIEW_DELAY;
        let returned_node = |run: &Self| {
            let view = run.leader_view().filter(|_| run.is_undisturbed() && run.now() >= views_are_new_at)?;
            view.voters().into_iter().find(|node| *node != replaced && !run.members.contains(node))
        };
        self.run_until(CHANGE_TIMEOUT, |run| returned_node(run).is_some() || run.is_healthy());
        if let Some(node) = returned_node(self) {
            self.breaches.add(Promise::Membership, format_args!("{node} was replaced, and votes again"));
        }
    }

    /// Replaces a member by a new node.
    fn replace_member(&mut self) {
        let is_new = |node: &HostId| self.cluster.machine(*node).copy_files().is_empty();
        let Some(by) = (MEMBER_COUNT..COPY_HOST).find(is_new) else { return };
        let node = self.member_to_replace();
        let via = self.members.iter().copied().find(|other| *other != node).unwrap_or(node);
        self.note(format_args!("{by} replaces {node}"));
        self.cluster.set_start_mode(by, StartMode::Join(via));
        self.cluster.start(by);
        let role_request = self.request_role(by, format!(r#"{{"seat": "voter", "replaces": {}}}"#, node + 1));
        self.run_until(CHANGE_TIMEOUT, |run| run.cluster.has_program_ended(role_request));
        self.members.retain(|other| *other != node);
        self.members.push(by);
        self.backups.remove(&node);
        self.await_replacement(node);
        if self.retires_machines && self.has_desired_members() {
            self.cluster.kill(node, ProcessEnd::PowerLost, false);
        } else {
            self.replaced.push(node);
        }
    }

    /// Powers off all members but one, runs a forced recovery that turns the survivor into a new group, and then restarts the
    /// others with their old directories.
    fn recover_by_force(&mut self) {
        self.is_calm = true;
        self.heal_members();
        // A node that continues alone has no other clock to compare with, so its own must be right.
        if let Some(node) = self.wrong_clock.take() {
            self.cluster.machine(node).clock.correct(self.now());
        }
        let survivor = self.random_node(&self.members);
        // The survivor may be the learner of a second site.
        let is_learner = self.happens_once_in(3);
        if is_learner {
            self.change_vote(survivor, false);
        }
        let sources = self.attempt_sources();
        let mut attempts = self.make_attempts(&sources);
        if self.happens_once_in(4) {
            // The group was not lost after all.
            self.change_vote(survivor, true);
            return self.boot_attempts(attempts);
        }
        let lost: Vec<_> = self.members.iter().copied().filter(|node| *node != survivor).collect();
        lost.iter().for_each(|node| self.cluster.kill(*node, ProcessEnd::PowerLost, false));
        let began = self.now();
        self.run_until(self.random_duration(600, 2000), |_| false);
        self.cluster.kill(survivor, ProcessEnd::Killed, false);
        let log = LogCopy::read_intact_entries(&self.cluster.machine(survivor).copy_files(), LOG_DIRS[0]);
        let surviving_texts = texts_in(&log.bytes);
        let acknowledged = self.users.acknowledged_messages().into_iter();
        let is_abandoned = |stored: &AckedMessage| {
            stored.acked_at <= began + ACK_DELAY_MAX && !surviving_texts.contains(&stored.text)
        };
        self.abandoned_texts.extend(acknowledged.filter(is_abandoned).map(|stored| stored.text));
        let command = "raftmq recover --dir /data --force-new-quorum";
        if let Err(error) = self.cluster.run_command_on(survivor, command, CHANGE_TIMEOUT) {
            self.breaches
                .add(Promise::Service, format_args!("node {survivor} cannot continue alone: {error:#}"));
            return;
        }
        self.note(format_args!("{survivor} continues without {lost:?}"));
        self.members = vec![survivor];
        self.backups.clear();
        self.cluster.start(survivor);
        self.stale_directories.extend(lost.iter().map(|node| StaleDirectory {
            node: *node,
            from: began,
            until: None,
        }));
        let started = self.now();
        if is_learner {
            self.change_vote(survivor, true);
        }
        self.wait_for_messages_since(started);
        attempts.extend(self.make_attempts(&sources));
        let later_attempts = attempts.split_off(self.random.below(attempts.len() as u64 + 1) as usize);
        self.boot_attempts(attempts);
        self.run_until(self.random_duration(0, 4000), |_| false);
        // Half of the time, the survivor goes down for a while, so that the lost nodes can return without learning of the new
        // group at first.
        if self.happens_once_in(2) {
            self.cluster.kill(survivor, ProcessEnd::Killed, false);
            self.fault_ends.push((self.now() + self.random_duration(500, 6000), FaultEnd::Start(survivor)));
        }
        let mut ended: Vec<_> =
            lost.iter().map(|node| (*node, self.cluster.unexpected_exits(*node))).collect();
        for node in &lost {
            self.fault_ends.push((self.now() + self.random_duration(0, 1500), FaultEnd::Start(*node)));
        }
        self.is_calm = false;
        self.run_until(CHANGE_TIMEOUT, |run| {
            lost.iter().chain([&survivor]).any(|node| run.is_retired(*node))
        });
        if self.is_retired(survivor) {
            self.return_to_old_group(survivor, &lost, began);
            ended = vec![(survivor, 0)];
        }
        let survivor = self.members[0];
        // Each lost node must exit as soon as it learns of the new group. Then an operator empties its directory and has it join
        // that group.
        for (node, ends) in ended {
            self.run_until(CHANGE_TIMEOUT, |run| run.cluster.unexpected_exits(node) > ends);
            if self.cluster.unexpected_exits(node) == ends {
                let what = format!(
                    "node {node} has not noticed within {CHANGE_TIMEOUT:?} that {survivor} has continued as a new group"
                );
                self.note(&what);
                self.breaches.add(Promise::OneGroup, what);
                return;
            }
            self.note(format_args!("{node} is emptied and joins again"));
            self.cluster.kill(node, ProcessEnd::Killed, false);
            self.cluster.machine(node).replace_files(&DiskCopy::default());
            let now = self.now();
            let stale = self.stale_directories.iter_mut().rev().find(|stale| stale.node == node);
            stale.into_iter().for_each(|stale| stale.until = Some(now));
            self.cluster.set_start_mode(node, StartMode::Join(survivor));
            self.cluster.start(node);
            self.members.push(node);
            self.run_until(CHANGE_TIMEOUT, Self::is_healthy);
        }
        self.boot_attempts(later_attempts);
    }

    /// Starts a copy of a member's directory on another machine, as if a backup was tested or a machine was cloned.
    fn clone_directory(&mut self) {
        let node = self.random_node(&self.members);
        let copy = self.cluster.machine(node).copy_files();
        self.cluster.machine(COPY_HOST).replace_files(&copy);
        self.cluster.impersonate(COPY_HOST, node);
        let is_original_down = self.happens_once_in(4);
        if is_original_down {
            self.cluster.kill(node, ProcessEnd::PowerLost, false);
            self.fault_ends.push((self.now() + self.random_duration(1000, 10_000), FaultEnd::Start(node)));
        }
        self.note(format_args!("a copy of {node} is started"));
        self.cluster.start(COPY_HOST);
        // The copy may take the place of an original that the other members cannot reach.
        let has_to_be_refused = !is_original_down && self.is_undisturbed();
        let is_wrongly_accepted =
            |run: &Self| has_to_be_refused && run.node_view(COPY_HOST).is_some_and(|view| view.ready);
        if self.run_until(self.random_duration(2000, 10_000), is_wrongly_accepted) {
            let what = format_args!("a copy has taken the place of {node}, which still runs");
            self.breaches.add(Promise::Membership, what);
        }
        self.cluster.kill(COPY_HOST, ProcessEnd::PowerLost, false);
        self.cluster.keep_down(COPY_HOST);
        self.note(format_args!("the copy of {node} is gone"));
        self.run_until(CHANGE_TIMEOUT, Self::is_healthy);
    }

    /// Restores a member's directory from a backup.
    fn restore_directory(&mut self) {
        let node = if self.happens_once_in(2) { self.members[0] } else { self.random_node(&self.members) };
        let Some(backup) = self.backups.get(&node).cloned() else { return };
        self.note(format_args!("{node} is restored from its backup"));
        self.cluster.kill(node, ProcessEnd::PowerLost, false);
        self.cluster.machine(node).replace_files(&backup);
        self.cluster.start(node);
        self.run_until(CHANGE_TIMEOUT, Self::is_healthy);
    }

    /// Empties the disk of the node that created the group alone, and starts it again with its command line unchanged.
    fn empty_founder(&mut self) {
        if !self.members.contains(&0) {
            return;
        }
        self.cluster.kill(0, ProcessEnd::PowerLost, false);
        self.cluster.machine(0).replace_files(&DiskCopy::default());
        self.run_until(self.random_duration(0, 3000), |_| false);
        let other = self.members.iter().copied().find(|node| *node != 0);
        if let (Some(other), StartMode::Join(_)) = (other, self.cluster.start_mode(0)) {
            // After an earlier forced recovery, the node's command line has `--join` instead of the bootstrap flags. The member
            // that it names might be gone, so it is replaced with a current one.
            self.cluster.set_start_mode(0, StartMode::Join(other));
        }
        self.cluster.start(0);
        self.run_until(CHANGE_TIMEOUT, Self::is_healthy);
    }

    /// Cuts the leader off from one follower or from all of them for a long time. Clients can still reach every member.
    fn partition_members(&mut self) {
        (self.is_calm, self.is_changing) = (true, false);
        let leader = self.cluster.serving_leaders().first().copied().unwrap_or(self.members[0]);
        let others: Vec<_> = self.members.iter().copied().filter(|node| *node != leader).collect();
        let isolates_leader = self.happens_once_in(2);
        let time = if isolates_leader {
            self.random_duration(30_000, 60_000)
        } else {
            self.random_duration(100_000, 140_000)
        };
        let from = if isolates_leader { others } else { vec![self.random_node(&others)] };
        self.note(format_args!("{leader} and {from:?} cannot communicate for {time:?}"));
        let until = self.now() + time;
        self.set_links(both_directions(leader, &from), CUT_LINK, until);
        self.run_until(time + CHECK_INTERVAL, |_| false);
    }

    /// Ends all faults of the members except wrong clocks.
    fn heal_members(&mut self) {
        let clocks = std::mem::take(&mut self.fault_ends)
            .into_iter()
            .filter(|(_, end)| matches!(end, FaultEnd::Clock(_)));
        self.fault_ends = clocks.collect();
        for node in self.members.iter().chain(&self.replaced).copied().collect::<Vec<_>>() {
            self.cluster.machine(node).set_sync_latency(SyncLatency::default());
            self.cluster.end_hang(node);
            self.cluster.start(node);
            for other in 0..=COPY_HOST {
                self.cluster.fabric.set_link(node, other, LinkConditions::default());
                self.cluster.fabric.set_link(other, node, LinkConditions::default());
            }
        }
    }

    /// Ends all faults except wrong clocks, and stops injecting new ones.
    fn heal_all(&mut self) {
        self.heal_members();
        (self.is_calm, self.is_changing) = (true, true);
        self.note("all faults have ended");
    }

    /// Checks all promises at the end of the run.
    fn check_promises(&mut self) {
        self.popping.iter().for_each(PopPrograms::stop_producers);
        if !self.run_until(SETTLE_TIMEOUT, Self::is_healthy) && self.breaches.is_empty() {
            self.report_unhealthy_members();
        }
        if self.options.checks(Promise::Availability) {
            self.check_majorities();
        }
        self.users.stop();
        // The remaining checks are skipped after a breach, because a client that was not served has no reliable record of lost
        // and late messages.
        if !self.breaches.is_empty() {
            return;
        }
        self.check_stored_messages();
        let has_recovered = self.done.contains_key(&FaultKind::ForcedRecovery);
        if let Some(popping) = &self.popping {
            let config = |world| self.users.config(world, 0);
            // A forced recovery may discard messages and acknowledgements, so the history proves nothing. No lease may be stuck.
            if has_recovered {
                popping.drain(self.cluster, config, &mut self.breaches);
            } else {
                popping.check(self.cluster, config, false, &mut self.breaches);
            }
        }
        // These checks do not apply after a forced recovery: the old group can elect leaders of its own, and discarded messages
        // lower a queue's maximum offset, which would look like a stale read.
        if !has_recovered {
            for what in [self.cluster.terms_with_two_leaders(), self.cluster.lease_check.overlaps()].concat()
            {
                self.breaches.add(Promise::OneLeader, what);
            }
            let stale = self.users.stale_reads();
            stale
                .iter()
                .take(REPORTED_CASES_MAX)
                .for_each(|what| self.breaches.add(Promise::FreshReads, what));
        }
        // During a forced recovery, the consumer of delayed messages might have read from the old group. It then continues in the
        // new group at the offsets it had reached, and skips the messages below them. So in such runs a message that is stored in
        // the topic does not have to have been consumed.
        let skipped = if has_recovered {
            self.read_topic_texts(DELAYED_TOPIC).unwrap_or_default()
        } else {
            BTreeSet::new()
        };
        let mistimed = self.users.mistimed_messages(|stored| self.may_be_lost(stored), &skipped);
        mistimed.iter().take(REPORTED_CASES_MAX).for_each(|what| self.breaches.add(Promise::Delayed, what));
        let early_retries = self.users.early_retries();
        early_retries
            .iter()
            .take(REPORTED_CASES_MAX)
            .for_each(|what| self.breaches.add(Promise::Retried, what));
    }

    fn report_unhealthy_members(&mut self) {
        let wanted = &self.members;
        let ends: Vec<_> = wanted.iter().map(|node| (*node, self.log_end(*node))).collect();
        let down: Vec<_> = wanted.iter().filter(|node| !self.cluster.is_steady(**node)).collect();
        let is_ready = |node: HostId| self.node_view(node).is_some_and(|view| view.ready);
        let unready: Vec<_> = wanted.iter().filter(|node| !is_ready(**node)).collect();
        let what = match self.leader_view() {
            None => format!("nobody leads {SETTLE_TIMEOUT:?} after the faults"),
            Some(view) if view.voters() != wanted.iter().copied().collect() => {
                format!("{wanted:?} are to vote, and {:?} do", view.voters())
            }
            Some(_) => {
                format!(
                    "{wanted:?} are to have the log: {down:?} do not run, {unready:?} are not ready, and it ends at {ends:?}"
                )
            }
        };
        self.note(&what);
        self.breaches.add(Promise::Membership, what);
    }

    /// Checks that the group keeps serving while each member in turn is powered off. Nodes that are not members are switched off
    /// first.
    fn check_majorities(&mut self) {
        for node in 0..=COPY_HOST {
            if !self.members.contains(&node) {
                self.cluster.kill(node, ProcessEnd::PowerLost, false);
                self.cluster.keep_down(node);
            }
        }
        for node in self.members.clone() {
            if !self.breaches.is_empty() {
                return;
            }
            self.cluster.kill(node, ProcessEnd::PowerLost, false);
            let lost = self.now();
            let are_served =
                |run: &Self| (0..PLAIN_PRODUCERS).all(|producer| run.users.last_served_at(producer) > lost);
            if !self.run_until(SERVE_TIMEOUT, are_served) && self.breaches.is_empty() {
                let what = format!(
                    "without {node} some clients are not served within {SERVE_TIMEOUT:?}, although the other members of {:?} run",
                    self.members
                );
                self.breaches.add(Promise::Availability, what);
            }
            self.cluster.start(node);
            if !self.run_until(SETTLE_TIMEOUT, Self::is_healthy) && self.breaches.is_empty() {
                self.report_unhealthy_members();
            }
        }
    }

    /// Returns true if this acknowledged message is allowed to be lost because of a forced recovery: the survivor did not have
    /// it, or a leader of the superseded group acknowledged it.
    fn may_be_lost(&self, stored: &AckedMessage) -> bool {
        let is_stale = |stale: &StaleDirectory| {
            stored.leader == Some(stale.node)
                && stored.acked_at >= stale.from
                && stale.until.is_none_or(|until| stored.acked_at <= until + ACK_DELAY_MAX)
        };
        self.abandoned_texts.contains(&stored.text) || self.stale_directories.iter().any(is_stale)
    }

    /// Returns the bodies of all messages in a topic. If reading fails, records a breach and returns `None`.
    fn read_topic_texts(&mut self, topic: &'static str) -> Option<BTreeSet<String>> {
        let users = self.users.clone();
        let found = self.cluster.run_to_completion(SETTLE_TIMEOUT, |world| async move {
            let mut found = BTreeSet::new();
            let see = |part| {
                if let QueuePart::Messages { messages, .. } = part {
                    found.extend(messages.iter().map(|m| String::from_utf8_lossy(&m.body).into_owned()));
                }
                Ok(())
            };
            read_topic(users.config(world, 0), BROKER_NAME, topic, QUEUES_PER_TOPIC, see)
                .await
                .map(|()| found)
        });
        let what = match found {
            Some(Ok(found)) => return Some(found),
            Some(Err(error)) => format!("{topic} could not be read: {error:#}"),
            None => format!("{topic} was not read within {SETTLE_TIMEOUT:?}"),
        };
        self.breaches.add(Promise::Service, what);
        None
    }

    /// Checks that every acknowledged message of [`PLAIN_TOPIC`] is still stored, unless a forced recovery explains its loss.
    fn check_stored_messages(&mut self) {
        let Some(found) = self.read_topic_texts(PLAIN_TOPIC) else { return };
        let plain = self.users.plain_messages();
        let lost = plain.iter().filter(|stored| !found.contains(&stored.text) && !self.may_be_lost(stored));
        let lost: Vec<_> = lost.collect();
        for AckedMessage { text, acked_at: at, leader: by, .. } in lost.iter().take(REPORTED_CASES_MAX) {
            let what =
                format!("{} messages are lost, such as {text}, acknowledged at {at:?} by {by:?}", lost.len());
            self.breaches.add(Promise::Stored, what);
        }
    }
}

/// Returns the `(from, to)` links in both directions between `host` and each of `others`.
fn both_directions(host: HostId, others: &[HostId]) -> Vec<(HostId, HostId)> {
    others.iter().flat_map(|other| [(host, *other), (*other, host)]).collect()
}

// Restores, forced recoveries and failovers that an operator gives up, and whose machines boot later.

/// The files of a node.
type Directory = (HostId, DiskCopy);

impl MembershipRun<'_> {
    /// Makes a member a voter or a learner.
    fn change_vote(&mut self, node: HostId, votes: bool) {
        let role = if votes { "voter" } else { "learner" };
        let request = self.request_role(node, format!(r#"{{"seat": "{role}"}}"#));
        self.run_until(CHANGE_TIMEOUT, |run| {
            let has_role = run.node_view(node).is_some_and(|view| view.voters().contains(&node) == votes);
            has_role && run.cluster.has_program_ended(request)
        });
    }

    fn wait_for_messages_since(&mut self, since: Duration) {
        self.run_until(CHANGE_TIMEOUT, |run| {
            (0..PLAIN_PRODUCERS).any(|producer| run.users.last_served_at(producer) > since)
        });
    }

    /// Returns true if a node's directory has stopped for good.
    fn is_retired(&self, node: HostId) -> bool {
        self.cluster.machine(node).copy_files().files().any(|(path, _)| path.ends_with("retired"))
    }

    /// Returns the directories of the voters and learners, and their backups.
    fn attempt_sources(&self) -> Vec<Directory> {
        let current = self.members.iter().map(|node| (*node, self.cluster.machine(*node).copy_files()));
        current.chain(self.backups.clone()).collect()
    }

    /// Forces up to two groups on a machine that reaches nobody. Some of them run there for a while.
    fn make_attempts(&mut self, sources: &[Directory]) -> Vec<Directory> {
        let command =
            format!("raftmq recover --dir /data --force-new-quorum --raft {}:10912", host_ip(COPY_HOST));
        let mut attempts = Vec::new();
        for _ in 0..self.random.below(3) {
            let source = &sources[self.random.below(sources.len() as u64) as usize];
            self.prepare_copy_host(source, CUT_LINK);
            if let Err(error) = self.cluster.run_command_on(COPY_HOST, &command, CHANGE_TIMEOUT) {
                self.breaches.add(Promise::Service, format_args!("an attempt has failed: {error:#}"));
            }
            if self.happens_once_in(2) {
                self.cluster.start(COPY_HOST);
                self.run_until(self.random_duration(0, 5000), |_| false);
                self.switch_off_copy_host();
            }
            attempts.push((source.0, self.cluster.machine(COPY_HOST).copy_files()));
        }
        attempts
    }

    /// Checks that each attempt stops without leading, and that the serving group goes on.
    fn boot_attempts(&mut self, attempts: Vec<Directory>) {
        for attempt in attempts {
            self.is_calm = true;
            self.heal_members();
            // An attempt that has run has delivered delayed messages. It is given up once the group has more.
            let end = LogCopy::read_intact_entries(&attempt.1, LOG_DIRS[0]).end() + LAG_BYTES_MAX;
            self.run_until(CHANGE_TIMEOUT, |run| run.is_healthy() && run.log_end(run.members[0]) > end);
            self.wait_for_messages_since(self.now());
            self.note(format_args!("an abandoned attempt with the directory of {} boots", attempt.0));
            self.prepare_copy_host(&attempt, LinkConditions::default());
            let exits = self.cluster.unexpected_exits(COPY_HOST);
            self.cluster.start(COPY_HOST);
            self.run_until(CHANGE_TIMEOUT, |run| {
                run.cluster.unexpected_exits(COPY_HOST) > exits
                    || run.cluster.serving_leaders().contains(&COPY_HOST)
            });
            if !self.is_retired(COPY_HOST) || self.members.iter().any(|node| self.is_retired(*node)) {
                self.breaches
                    .add(Promise::OneGroup, "an abandoned attempt has not left the name to the group");
            }
            self.switch_off_copy_host();
        }
    }

    /// Continues with the old group, to which the survivor has yielded. That needs a longer log.
    fn return_to_old_group(&mut self, survivor: HostId, old: &[HostId], since: Duration) {
        self.note(format_args!("{survivor} yields to {old:?}"));
        if old.iter().all(|node| self.log_end(*node) <= self.log_end(survivor)) {
            self.breaches.add(Promise::OneGroup, "a group that was in use has yielded to one with less");
        }
        self.stale_directories.retain(|stale| stale.from != since);
        self.stale_directories.push(StaleDirectory { node: survivor, from: since, until: None });
        self.members = old.to_vec();
        self.request_role(survivor, r#"{"seat": "voter"}"#.to_owned());
    }

    fn prepare_copy_host(&mut self, (node, files): &Directory, links: LinkConditions) {
        self.cluster.machine(COPY_HOST).replace_files(files);
        self.cluster.impersonate(COPY_HOST, *node);
        let others: Vec<_> = (0..self.cluster.programs().end).filter(|host| *host != COPY_HOST).collect();
        for (from, to) in both_directions(COPY_HOST, &others) {
            self.cluster.fabric.set_link(from, to, links);
        }
    }

    fn switch_off_copy_host(&mut self) {
        self.cluster.kill(COPY_HOST, ProcessEnd::PowerLost, false);
        self.cluster.keep_down(COPY_HOST);
    }
}
