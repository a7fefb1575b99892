//! A simulated cluster: three nodes, each with a name server, and the client programs that use them. Every node and every program
//! runs on its own simulated machine.

use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::Context;
use clap::Parser;
use parking_lot::Mutex;
use raftmq::{BrokerArgs, Cli, MemberEnd, Restart, Role, RoleState};
use raftmq_world::{Clock, Random, World};
use tokio::sync::Notify;

use crate::bucket::SimulatedBucket;
use crate::disk::{DiskCopy, Machine, ProcessEnd};
use crate::lease_check::LeaseCheck;
use crate::network::{HostId, SimulatedNetwork, host_ip};
use crate::process::Process;
use crate::security::{Account, SecurityFiles};
use crate::time::EPOCH_MS;

/// The number of nodes that every group starts with. They are the hosts 0 to 2.
pub const MEMBER_COUNT: usize = 3;
/// The host of a spare node, which can join the first group but never leads it. Client programs have the host ids after those of
/// the nodes.
pub const JOINING_NODE: HostId = MEMBER_COUNT;
/// The broker names of the groups.
pub const BROKER_NAMES: [&str; 3] = ["broker-a", "broker-b", "broker-c"];
/// The data directory of each group on the disk of a node.
pub const DATA_DIRS: [&str; BROKER_NAMES.len()] = ["/data", "/data/groups/broker-b", "/data/groups/broker-c"];
/// The directory of each group's log.
pub const LOG_DIRS: [&str; BROKER_NAMES.len()] =
    ["/data/commitlog", "/data/groups/broker-b/commitlog", "/data/groups/broker-c/commitlog"];
/// The exit reason of a node that stopped on request.
const REQUESTED_STOP_REASON: &str = "stopped as asked";
/// The exit reason of a node that failed to start begins with this text.
const START_FAILURE_PREFIX: &str = "it did not start";
/// The time by which the simulation advances in one step.
const TICK_TIME: Duration = Duration::from_micros(500);
/// An idle process runs only in one of this many ticks, which saves time. A process is idle if the network has delivered nothing
/// to it for [`IDLE_AFTER`].
const IDLE_PROCESS_TICKS: usize = 4;
/// The time without network deliveries after which a process counts as idle.
const IDLE_AFTER: Duration = Duration::from_millis(3);
/// The time that a stopping node continues to serve its clients.
const DRAIN_TIME: Duration = Duration::from_secs(2);
/// The used fraction of a disk at or above which members may delete messages before they expire (`--disk-clean-forcibly`).
const FORCED_CLEANING_USAGE: f64 = 0.85;
/// The interval at which the disk usage is checked.
const DISK_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// The time after which a node's supervisor restarts it.
const RESTART_DELAY: Duration = Duration::from_millis(500);
/// The longest time that the supervisor waits after repeated failures.
const RESTART_DELAY_MAX: Duration = Duration::from_secs(5);

/// The settings of a cluster.
#[derive(Clone, Debug)]
pub struct ClusterOptions {
    pub segment_bytes: u64,
    /// Additional command-line flags of every node.
    pub flags: Vec<String>,
    /// The number of nodes that bootstrap the groups. Only these start automatically.
    pub founders: usize,
    /// The number of nodes that are not members at first.
    pub spares: usize,
    /// The number of groups. Their broker names are `broker-a`, `broker-b` and `broker-c`.
    pub groups: usize,
    /// The addresses of the name servers, separated by semicolons.
    pub name_servers: String,
    /// True if the nodes enforce TLS and access control, and programs log in.
    pub is_secure: bool,
}

impl Default for ClusterOptions {
    fn default() -> Self {
        Self {
            segment_bytes: 1 << 20,
            flags: Vec::new(),
            founders: MEMBER_COUNT,
            spares: 1,
            groups: BROKER_NAMES.len(),
            name_servers: Cluster::name_servers(),
            is_secure: false,
        }
    }
}

/// The events of a simulation in order, for people to read and for comparing two runs.
#[derive(Clone, Debug, Default)]
pub struct Trace(Arc<Mutex<Vec<String>>>);

impl Trace {
    /// Adds an event that happened at the simulated time `now`.
    pub fn add_event(&self, now: Duration, what: impl std::fmt::Display) {
        self.0.lock().push(format!("{:>12.6} {what}", now.as_secs_f64()));
    }

    /// Returns all events.
    pub fn lines(&self) -> Vec<String> {
        self.0.lock().clone()
    }
}

/// A simulated machine with the process that runs on it, if any.
struct Host {
    machine: Arc<Machine>,
    process: Option<Process>,
    /// The time at which the next process is started if none runs, or `None` while the machine must stay down.
    start_at: Option<Duration>,
    /// The time until which the process hangs.
    hangs_until: Option<Duration>,
}

impl Host {
    fn new(machine: Arc<Machine>) -> Self {
        Self { machine, process: None, start_at: None, hangs_until: None }
    }

    /// Runs the process until `now`. Returns false if it hangs.
    fn run_until(&mut self, now: Duration) -> bool {
        if self.hangs_until.is_some_and(|until| now < until) {
            return false;
        }
        let has_hung = self.hangs_until.take().is_some();
        if let Some(process) = &self.process {
            if has_hung {
                process.resume(now);
            }
            process.run_until(now);
        }
        true
    }

    /// Returns true if it is time to start a process.
    fn is_due(&self, now: Duration) -> bool {
        self.process.is_none() && self.start_at.is_some_and(|at| at <= now)
    }

    /// Ends the machine's process and schedules a restart at `start_at`, if given. Returns false if no process was running.
    fn end(&mut self, process_end: ProcessEnd, start_at: Option<Duration>) -> bool {
        let Some(process) = self.process.take() else { return false };
        process.end(process_end);
        self.hangs_until = None;
        self.start_at = start_at;
        true
    }
}

/// How a node becomes a member of its groups. This determines its command-line flags.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum StartMode {
    /// The node creates the groups together with these nodes.
    Bootstrap(Vec<HostId>),
    /// The node is given the members' Raft addresses (`--peers`) and joins the first group, which it never leads.
    Discover,
    /// The node joins the first group through the admin API of the given host (`--join`).
    Join(HostId),
    /// The node joins the whole cluster through the given host, and gets its replicas from the layout.
    JoinCluster(HostId),
}

/// A simulated node.
struct Node {
    host: Host,
    start_mode: StartMode,
    /// The node that this machine runs as: normally itself, or another node if it was given a copy of that node's directory.
    identity: HostId,
    /// Requests an orderly stop.
    stop: Arc<Notify>,
    /// The reason for which the node has ended, if it has.
    exit_reason: Arc<Mutex<Option<String>>>,
    failures: u32,
    /// The number of times that the node exited without being asked to stop.
    unexpected_exits: u64,
    starts: u64,
    /// The time of the last start.
    started_at: Duration,
    /// True if the node must not be restarted once it has ended.
    stays_down: bool,
    /// True from a requested stop until the next start.
    is_stopping: bool,
}

/// The main function of a program, which is called again after the program was killed.
type ProgramMain = Box<dyn Fn(World) -> Pin<Box<dyn Future<Output = ()> + Send>>>;

/// A program that uses the cluster, such as a producer or a consumer.
struct Program {
    host: Host,
    /// The main function, if the program may be killed and restarted.
    main: Option<ProgramMain>,
    /// True once the main function has returned, which ends the process.
    has_ended: bool,
}

/// A clock that shows the simulation's time. Use it to compare events in several processes, whose own clocks differ.
#[derive(Clone, Debug, Default)]
pub struct SimulationClock(Arc<AtomicU64>);

impl Clock for SimulationClock {
    fn now_ms(&self) -> i64 {
        EPOCH_MS + self.monotonic().as_millis() as i64
    }

    fn monotonic(&self) -> Duration {
        Duration::from_nanos(self.0.load(Ordering::Relaxed))
    }
}

/// The leader for each pair of group name and term.
type TermLeaders = BTreeMap<(String, u64), HostId>;

/// A cluster in simulated time.
pub struct Cluster {
    options: ClusterOptions,
    security: Option<Arc<SecurityFiles>>,
    /// The source of all random decisions about faults and delays.
    pub random: Random,
    now: Duration,
    clock: SimulationClock,
    /// The simulated network.
    pub fabric: SimulatedNetwork,
    pub(crate) bucket: SimulatedBucket,
    /// If this is set, nodes start with the bucket as their archive.
    pub(crate) archive_cache_bytes: Option<usize>,
    nodes: Vec<Node>,
    /// Programs that use the cluster.
    programs: Vec<Program>,
    /// The events of the simulation so far.
    pub trace: Trace,
    /// One description for each time that a node exited without being asked to stop.
    member_failures: Vec<String>,
    /// The node whose disk is wiped if it fails to start.
    reset_if_unstartable: Option<HostId>,
    /// Times at which no majority had room on its disks, so that messages could be deleted before they expired.
    full_disk_times: Vec<Duration>,
    /// The time of the next check of the disk usage.
    next_disk_check: Duration,
    /// True if the joining node can become a voter. Only then can its full disk cause messages to be deleted early.
    joining_node_votes: bool,
    /// The number of power losses caused by [`Machine::set_power_loss_trigger`].
    triggered_power_losses: u64,
    /// The leaders by group and term.
    terms: Arc<Mutex<TermLeaders>>,
    /// The nodes whose last reported role in the first group is that of a leader ready for requests.
    serving: Arc<Mutex<BTreeSet<HostId>>>,
    terms_with_two_leaders: Arc<Mutex<Vec<String>>>,
    pub(crate) lease_check: LeaseCheck,
    /// The number of times that a member restored a snapshot.
    snapshot_restores: Arc<AtomicU64>,
}

impl Cluster {
    /// Creates a cluster whose founding nodes start as soon as the simulation advances.
    pub fn new(seed: u64, options: ClusterOptions) -> Self {
        raftmq_world::hash::set_hash_seed(seed);
        let random = Random::seeded(seed);
        let fabric = SimulatedNetwork::new(random.clone());
        let founders: Vec<_> = (0..options.founders).collect();
        let node = |node| Node {
            host: Host {
                start_at: (node < options.founders).then_some(Duration::ZERO),
                ..Host::new(Machine::new(random.clone()))
            },
            start_mode: if node < MEMBER_COUNT {
                StartMode::Bootstrap(founders.clone())
            } else {
                StartMode::Discover
            },
            identity: node,
            stop: Arc::default(),
            exit_reason: Arc::default(),
            failures: 0,
            unexpected_exits: 0,
            starts: 0,
            started_at: Duration::ZERO,
            stays_down: false,
            is_stopping: false,
        };
        let nodes = (0..MEMBER_COUNT + options.spares).map(node).collect();
        Self {
            security: options.is_secure.then(SecurityFiles::create),
            options,
            random,
            now: Duration::ZERO,
            clock: SimulationClock::default(),
            fabric,
            bucket: SimulatedBucket::new(seed),
            archive_cache_bytes: None,
            nodes,
            programs: Vec::new(),
            trace: Trace::default(),
            member_failures: Vec::new(),
            reset_if_unstartable: None,
            full_disk_times: Vec::new(),
            next_disk_check: Duration::ZERO,
            joining_node_votes: false,
            triggered_power_losses: 0,
            terms: Arc::default(),
            serving: Arc::default(),
            terms_with_two_leaders: Arc::default(),
            lease_check: LeaseCheck::default(),
            snapshot_restores: Arc::default(),
        }
    }

    /// Returns the simulated time.
    pub fn now(&self) -> Duration {
        self.now
    }

    /// Returns a clock with the simulated time, which programs can read.
    pub fn clock(&self) -> Arc<dyn Clock> {
        Arc::new(self.clock.clone())
    }

    /// Returns the hosts of all programs, including those that have ended.
    pub fn programs(&self) -> std::ops::Range<HostId> {
        self.nodes.len()..self.nodes.len() + self.programs.len()
    }

    /// Returns the machine of a node.
    pub fn machine(&self, member: HostId) -> &Arc<Machine> {
        &self.nodes[member].host.machine
    }

    /// Returns true if the node's process runs.
    pub fn is_up(&self, member: HostId) -> bool {
        self.nodes[member].host.process.is_some()
    }

    /// Returns true if the node has run for at least a second. Unlike [`is_up`](Self::is_up), this excludes a node in a crash
    /// loop.
    pub fn is_steady(&self, member: HostId) -> bool {
        self.steady_since(member).is_some()
    }

    /// Returns the simulated time since which [`is_steady`](Self::is_steady) has been true for the node.
    pub(crate) fn steady_since(&self, member: HostId) -> Option<Duration> {
        const STEADY_RUN_TIME: Duration = Duration::from_secs(1);
        let since = self.nodes[member].started_at + STEADY_RUN_TIME;
        (self.is_up(member) && since <= self.now).then_some(since)
    }

    /// Returns the number of starts of all nodes.
    pub fn start_count(&self) -> u64 {
        self.nodes.iter().map(|node| node.starts).sum()
    }

    /// Returns one description for each time that a node exited without being asked to stop.
    pub fn member_failures(&self) -> &[String] {
        &self.member_failures
    }

    /// Returns the number of power losses caused by [`Machine::set_power_loss_trigger`].
    pub fn triggered_power_losses(&self) -> u64 {
        self.triggered_power_losses
    }

    /// Returns the times at which no majority had room on its disks, so that messages could be deleted before they expired.
    pub(crate) fn full_disk_times(&self) -> &[Duration] {
        &self.full_disk_times
    }

    /// Returns a checksum of all files of the founding nodes, and of all writes to the bucket.
    pub(crate) fn disk_checksum(&self) -> u32 {
        (0..MEMBER_COUNT).fold(self.bucket.write_checksum(), |sum, member| {
            self.machine(member).copy_files().files().fold(sum, |sum, (path, content)| {
                let sum = crc32c::crc32c_append(sum, path.as_os_str().as_encoded_bytes());
                crc32c::crc32c_append(sum, &content.bytes)
            })
        })
    }

    /// Returns the number of terms with a leader, over all groups.
    pub fn election_count(&self) -> u64 {
        self.terms.lock().len() as u64
    }

    /// Returns the addresses of the members' name servers, separated by semicolons.
    pub fn name_servers() -> String {
        let servers: Vec<_> = (0..MEMBER_COUNT).map(|member| format!("{}:9876", host_ip(member))).collect();
        servers.join(";")
    }

    /// Returns the addresses at which the first group may serve clients. Spare nodes are included, as they may replace all members.
    pub(crate) fn client_addresses(&self) -> Vec<String> {
        (0..self.nodes.len()).map(|member| format!("{}:10911", host_ip(member))).collect()
    }

    /// Returns the latest term of the first group that had a leader, and this leader.
    pub fn leader(&self) -> Option<(u64, HostId)> {
        let terms = self.terms.lock();
        let of_first = terms.iter().rev().find(|((broker, _), _)| broker == BROKER_NAMES[0]);
        of_first.map(|((_, term), leader)| (*term, *leader))
    }

    /// Returns true if the node is the latest leader of one of the groups.
    pub(crate) fn is_leading(&self, node: HostId) -> bool {
        let terms = self.terms.lock();
        // Each group's terms are in ascending order, so later leaders overwrite earlier ones when they are collected.
        let leaders: BTreeMap<_, _> = terms.iter().map(|((broker, _), leader)| (broker, *leader)).collect();
        leaders.into_values().any(|leader| leader == node)
    }

    /// Returns the number of times that a member restored a snapshot, because its log ended before the others' logs begin.
    pub fn snapshot_restores(&self) -> u64 {
        self.snapshot_restores.load(Ordering::Relaxed)
    }

    /// Returns descriptions of the terms with several leaders.
    pub fn terms_with_two_leaders(&self) -> Vec<String> {
        self.terms_with_two_leaders.lock().clone()
    }

    /// Returns a function that gives a process's world the files of a secured run, and the login of `account`.
    fn securing(&self, account: Option<Account>) -> impl Fn(World) -> World + use<> {
        let security = self.security.clone();
        move |world| match &security {
            Some(files) => files.add_to(world, account),
            None => world,
        }
    }

    /// Starts a process on `machine`. In a secured run, it logs in as `account`.
    fn start_process<F>(
        &self,
        host: HostId,
        machine: &Arc<Machine>,
        account: Option<Account>,
        main: impl FnOnce(World) -> F,
    ) -> Process
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let (secure, random) = (self.securing(account), Random::seeded(self.random.number()));
        Process::start(host, machine, &self.fabric, self.now, random, |world| main(secure(world)))
    }

    /// Starts a program on a new machine and returns its host.
    pub fn start_program<F>(&mut self, main: impl FnOnce(World) -> F) -> HostId
    where
        F: Future<Output = ()> + Send + 'static,
    {
        self.start_program_as(Some(Account::Operator), main)
    }

    /// Starts a program that logs in as `account` in a secured run. A server has none.
    pub(crate) fn start_program_as<F>(
        &mut self,
        account: Option<Account>,
        main: impl FnOnce(World) -> F,
    ) -> HostId
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let host = self.programs().end;
        let mut new_host = Host::new(Machine::new(self.random.clone()));
        new_host.process = Some(self.start_process(host, &new_host.machine, account, main));
        self.programs.push(Program { host: new_host, main: None, has_ended: false });
        host
    }

    /// Starts a program that faults are allowed to kill. It is restarted after each kill.
    pub fn start_restartable_program<F>(&mut self, main: impl Fn(World) -> F + 'static) -> HostId
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let secure = self.securing(Some(Account::Application));
        let main = move |world| main(secure(world));
        let host = self.start_program_as(None, &main);
        self.program(host).main = Some(Box::new(move |world| Box::pin(main(world))));
        host
    }

    /// Returns the programs started with [`Self::start_restartable_program`] that are currently running.
    pub fn restartable_programs(&self) -> Vec<HostId> {
        let programs = self.programs.iter().enumerate();
        let running =
            programs.filter(|(_, program)| program.main.is_some() && program.host.process.is_some());
        running.map(|(number, _)| self.nodes.len() + number).collect()
    }

    fn program(&mut self, host: HostId) -> &mut Program {
        let number = host - self.nodes.len();
        &mut self.programs[number]
    }

    /// Kills a restartable program and schedules its restart. Does nothing for other programs.
    pub fn kill_program(&mut self, host: HostId) {
        let start_at = Some(self.now + RESTART_DELAY);
        let program = self.program(host);
        if program.main.is_some() {
            program.host.end(ProcessEnd::Killed, start_at);
        }
    }

    /// Runs a program and returns its result, or `None` after the timeout.
    pub fn run_to_completion<F>(
        &mut self,
        timeout: Duration,
        main: impl FnOnce(World) -> F,
    ) -> Option<F::Output>
    where
        F: Future<Output: Send + 'static> + Send + 'static,
    {
        let outcome = Arc::new(Mutex::new(None));
        let result = outcome.clone();
        let program = self.start_program(move |world| {
            let work = main(world);
            async move { *result.lock() = Some(work.await) }
        });
        self.run_until(timeout, |cluster| cluster.has_program_ended(program));
        outcome.lock().take()
    }

    /// Returns true if a program has ended.
    pub fn has_program_ended(&self, host: HostId) -> bool {
        self.programs[host - self.nodes.len()].has_ended
    }

    /// Runs an operator's command, such as `raftmq recover`, on the machine of a node that is down.
    pub(crate) fn run_command_on(
        &mut self,
        node: HostId,
        command: &str,
        timeout: Duration,
    ) -> anyhow::Result<()> {
        let cli = Cli::try_parse_from(command.split_whitespace())?;
        // A node that had just ended by itself must not be restarted while the command has its directory.
        self.nodes[node].host.start_at = None;
        let outcome = Arc::new(Mutex::new(None));
        let (result, machine) = (outcome.clone(), self.machine(node).clone());
        let process = self.start_process(node, &machine, Some(Account::Operator), |world| async move {
            let done = raftmq::run_in(&cli, world).await;
            *result.lock() = Some(done);
        });
        self.trace.add_event(self.now, format_args!("member {node}: {command}"));
        let host = self.programs().end;
        self.programs.push(Program {
            host: Host { process: Some(process), ..Host::new(machine) },
            main: None,
            has_ended: false,
        });
        self.run_until(timeout, |cluster| cluster.has_program_ended(host));
        self.program(host).host.end(ProcessEnd::Killed, None);
        outcome.lock().take().context("it did not end in time")?
    }

    /// Ends a node's process. If `restart` is set, its supervisor restarts it.
    pub fn kill(&mut self, member: HostId, process_end: ProcessEnd, restart: bool) {
        if self.nodes[member].host.end(process_end, restart.then_some(self.now + RESTART_DELAY)) {
            self.trace.add_event(self.now, format_args!("member {member}: {process_end:?}"));
        }
    }

    /// From now on, wipes this node's disk whenever the node fails to start, as an operator would do with a corrupt disk.
    pub fn reset_if_unstartable(&mut self, member: HostId) {
        self.reset_if_unstartable = Some(member);
    }

    /// Starts [`JOINING_NODE`]. Set `may_vote` if it can become a voter, because its full disk can then cause messages to be
    /// deleted early.
    pub fn start_joining_node(&mut self, may_vote: bool) {
        self.joining_node_votes |= may_vote;
        self.start(JOINING_NODE);
    }

    /// Keeps a stopped node from being restarted.
    pub(crate) fn keep_down(&mut self, node: HostId) {
        let node = &mut self.nodes[node];
        (node.stays_down, node.host.start_at) = (true, None);
    }

    /// Starts a node that was kept down.
    pub fn start(&mut self, member: HostId) {
        let node = &mut self.nodes[member];
        node.stays_down = false;
        if node.host.process.is_none() {
            node.host.start_at = Some(self.now);
        }
    }

    /// Sets how a node becomes a member of its groups. Takes effect at its next start.
    pub(crate) fn set_start_mode(&mut self, node: HostId, start_mode: StartMode) {
        self.nodes[node].start_mode = start_mode;
    }

    /// Returns how a node becomes a member of its groups.
    pub(crate) fn start_mode(&self, node: HostId) -> &StartMode {
        &self.nodes[node].start_mode
    }

    /// Makes the stopped `machine` start with the node id and start mode of `node`. The caller has to copy that node's files to
    /// it.
    pub(crate) fn impersonate(&mut self, machine: HostId, node: HostId) {
        let start_mode = self.nodes[node].start_mode.clone();
        let host_node = &mut self.nodes[machine];
        (host_node.identity, host_node.start_mode) = (node, start_mode);
    }

    /// Returns the number of times that a node exited without being asked to stop.
    pub(crate) fn unexpected_exits(&self, node: HostId) -> u64 {
        self.nodes[node].unexpected_exits
    }

    /// Returns true if a node's process hangs.
    pub(crate) fn is_hanging(&self, node: HostId) -> bool {
        self.nodes[node].host.hangs_until.is_some()
    }

    /// Returns the running nodes that consider themselves the serving leader of the first group.
    pub(crate) fn serving_leaders(&self) -> Vec<HostId> {
        let serving = self.serving.lock();
        serving.iter().copied().filter(|node| self.is_steady(*node) && !self.is_hanging(*node)).collect()
    }

    /// Requests an orderly stop of a node. If `restart` is set, its supervisor restarts it.
    pub fn stop(&mut self, member: HostId, restart: bool) {
        let node = &mut self.nodes[member];
        (node.stays_down, node.is_stopping) = (!restart, true);
        if !restart && node.host.process.is_none() {
            node.host.start_at = None;
        }
        self.trace.add_event(self.now, format_args!("member {member}: asked to stop"));
        self.nodes[member].stop.notify_one();
    }

    /// Returns true if a node that was asked to stop has not started again.
    pub fn is_any_stopping(&self) -> bool {
        self.nodes.iter().any(|node| node.is_stopping)
    }

    /// Freezes the process of a node or program for the given time.
    pub fn hang(&mut self, host: HostId, time: Duration) {
        self.trace.add_event(self.now, format_args!("host {host}: hangs for {time:?}"));
        let until = Some(self.now + time);
        match self.nodes.get_mut(host) {
            Some(node) => node.host.hangs_until = until,
            None => self.program(host).host.hangs_until = until,
        }
    }

    /// Lets a frozen node resume now.
    pub fn end_hang(&mut self, member: HostId) {
        let hangs_until = &mut self.nodes[member].host.hangs_until;
        *hangs_until = hangs_until.map(|until| until.min(self.now));
    }

    /// Advances the simulation by this time.
    pub fn run_for(&mut self, time: Duration) {
        let end = self.now + time;
        while self.now < end {
            self.tick();
        }
    }

    /// Advances the simulation `count` times by `stride`. Long strides make idle time cheap, and delay all
    /// network traffic by as much.
    pub(crate) fn run_in_strides(&mut self, stride: Duration, count: u64) {
        for _ in 0..count {
            self.advance(stride, |_, _| true);
        }
    }

    /// Advances the simulation until `done` returns true. Returns false after the timeout.
    pub fn run_until(&mut self, timeout: Duration, mut done: impl FnMut(&Self) -> bool) -> bool {
        let end = self.now + timeout;
        while self.now < end {
            if done(self) {
                return true;
            }
            self.tick();
        }
        done(self)
    }

    /// Advances simulated time by [`TICK_TIME`] and runs the processes that are scheduled for this step.
    fn tick(&mut self) {
        self.advance(TICK_TIME, Self::is_scheduled);
    }

    fn advance(&mut self, time: Duration, is_scheduled: fn(&Self, HostId) -> bool) {
        self.now += time;
        self.clock.0.store(self.now.as_nanos() as u64, Ordering::Relaxed);
        self.fabric.advance(self.now);
        self.bucket.advance(self.now);
        for member in 0..self.nodes.len() {
            if is_scheduled(self, member) {
                self.supervise_node(member);
            }
        }
        for program in 0..self.programs.len() {
            if !self.programs[program].has_ended && is_scheduled(self, self.nodes.len() + program) {
                self.run_program(program);
            }
        }
        self.check_disk_usage();
    }

    /// Returns true if the host's process runs in this tick. An idle process runs only in some ticks, and then handles all timers
    /// that expired in between. Running it in every tick would take a quarter of the simulator's CPU time.
    fn is_scheduled(&self, host: HostId) -> bool {
        let tick = (self.now.as_nanos() / TICK_TIME.as_nanos()) as usize;
        (tick + host).is_multiple_of(IDLE_PROCESS_TICKS)
            || self.now < self.fabric.last_event(host) + IDLE_AFTER
    }

    /// Periodically adds the current time to `full_disk_times` if so many disks of running voters have reached
    /// [`FORCED_CLEANING_USAGE`] that no majority has room.
    fn check_disk_usage(&mut self) {
        if self.now < self.next_disk_check {
            return;
        }
        self.next_disk_check = self.now + DISK_CHECK_INTERVAL;
        self.nodes.iter().for_each(|node| node.host.machine.advance(self.now));
        let is_nearly_full = |node: &&Node| {
            let machine = &node.host.machine;
            node.host.process.is_some()
                && machine.size().is_some()
                && machine.usage().used() >= FORCED_CLEANING_USAGE
        };
        let voters = if self.joining_node_votes { self.nodes.len() } else { MEMBER_COUNT };
        if self.nodes[..voters].iter().filter(is_nearly_full).count() > (voters - 1) / 2 {
            self.full_disk_times.push(self.now);
        }
    }

    /// Runs a program for one tick, or restarts it if it is due.
    fn run_program(&mut self, number: usize) {
        let (now, program) = (self.now, &mut self.programs[number]);
        if program.host.run_until(now)
            && program.host.is_due(now)
            && let Some(main) = &program.main
        {
            let (host, random) = (self.nodes.len() + number, Random::seeded(self.random.number()));
            let process = Process::start(host, &program.host.machine, &self.fabric, now, random, main);
            program.host.process = Some(process);
        }
        if program.host.process.as_ref().is_some_and(Process::has_ended) {
            program.has_ended = true;
            program.host.end(ProcessEnd::Killed, None);
        }
    }

    /// Runs a node for one tick and acts as its supervisor: records an exit, schedules the restart, and starts the node when due.
    fn supervise_node(&mut self, member: HostId) {
        let (now, node) = (self.now, &mut self.nodes[member]);
        if !node.host.run_until(now) {
            return;
        }
        match &node.host.process {
            Some(process) => {
                if node.host.machine.has_lost_power() {
                    self.triggered_power_losses += 1;
                    self.kill(member, ProcessEnd::PowerLost, true);
                } else if process.has_ended() {
                    let reason = node.exit_reason.lock().take().unwrap_or_else(|| "it panicked".to_owned());
                    self.trace.add_event(now, format_args!("member {member}: ended: {reason}"));
                    if reason != REQUESTED_STOP_REASON {
                        node.unexpected_exits += 1;
                        self.member_failures.push(format!("member {member} ended unexpectedly: {reason}"));
                    }
                    if self.reset_if_unstartable == Some(member) && reason.starts_with(START_FAILURE_PREFIX) {
                        self.trace
                            .add_event(now, format_args!("member {member} begins with an empty directory"));
                        node.host.machine.replace_files(&DiskCopy::default());
                        node.failures = 0;
                    }
                    node.failures += 1;
                    let pause = RESTART_DELAY * node.failures.min(16);
                    let start_at = (!node.stays_down).then(|| now + pause.min(RESTART_DELAY_MAX));
                    node.host.end(ProcessEnd::Killed, start_at);
                }
            }
            None if node.host.is_due(now) => self.start_node_process(member),
            None => {}
        }
    }

    fn start_node_process(&mut self, member: HostId) {
        let args = match self.broker_args(member) {
            Ok(args) => args,
            Err(error) => panic!("the command line of member {member}: {error:#}"),
        };
        let node = &mut self.nodes[member];
        node.starts += 1;
        node.is_stopping = false;
        node.started_at = self.now;
        node.stop = Arc::default();
        let (stop, exit_reason) = (node.stop.clone(), node.exit_reason.clone());
        let (terms, trace, began) = (self.terms.clone(), self.trace.clone(), self.now);
        let (serving, lease_check) = (self.serving.clone(), self.lease_check.clone());
        serving.lock().remove(&member);
        let (terms_with_two_leaders, snapshot_restores) =
            (self.terms_with_two_leaders.clone(), self.snapshot_restores.clone());
        let main = move |world: World| async move {
            let new_leaders = lease_check.clone();
            let on_role_change =
                move |passed, broker: &str, RoleState { role, term, ready, .. }: RoleState| {
                    if broker == BROKER_NAMES[0] {
                        let mut serving = serving.lock();
                        if role == Role::Leader && ready {
                            new_leaders.record_serving_leader(term);
                            serving.insert(member)
                        } else {
                            serving.remove(&member)
                        };
                    }
                    if role != Role::Leader {
                        return;
                    }
                    let now = began + passed;
                    trace.add_event(now, format_args!("member {member}: leads {broker} in term {term}"));
                    if let Some(other) = terms.lock().insert((broker.to_owned(), term), member)
                        && other != member
                    {
                        terms_with_two_leaders
                            .lock()
                            .push(format!("members {other} and {member} lead {broker} in term {term}"));
                    }
                };
            let outcome =
                run_node(&args, world, &stop, on_role_change, &lease_check, &snapshot_restores).await;
            *exit_reason.lock() = Some(outcome);
        };
        let process = self.start_process(member, self.machine(member), None, main);
        self.nodes[member].host.process = Some(process);
        self.trace.add_event(self.now, format_args!("member {member}: starts"));
    }

    fn broker_args(&self, member: HostId) -> anyhow::Result<BrokerArgs> {
        let (own, node) = (host_ip(member), &self.nodes[member]);
        let peers = match &node.start_mode {
            StartMode::Bootstrap(founders) => founders.clone(),
            StartMode::Discover => (0..MEMBER_COUNT).chain([node.identity]).collect(),
            StartMode::Join(_) | StartMode::JoinCluster(_) => Vec::new(),
        };
        let host_of = |peer| if peer == node.identity { member } else { peer };
        let peers: Vec<_> =
            peers.into_iter().map(|peer| format!("{}={}:10912", peer + 1, host_ip(host_of(peer)))).collect();
        let mut line = vec!["raftmq".to_owned(), "broker".to_owned()];
        for (name, value) in [
            ("--id", (node.identity + 1).to_string()),
            ("--dir", DATA_DIRS[0].to_owned()),
            ("--broker-name", BROKER_NAMES[0].to_owned()),
            ("--listen", format!("{own}:10911")),
            ("--raft", format!("{own}:10912")),
            ("--admin", format!("{own}:8081")),
            ("--namesrv-listen", format!("{own}:9876")),
            ("--namesrv", self.options.name_servers.clone()),
            match node.start_mode {
                StartMode::Join(member) => ("--join", format!("{}:8081", host_ip(member))),
                StartMode::JoinCluster(node) => ("--join-cluster", format!("{}:8081", host_ip(node))),
                _ => ("--peers", peers.join(",")),
            },
            ("--segment-size", self.options.segment_bytes.to_string()),
        ] {
            line.extend([name.to_owned(), value]);
        }
        line.push("--no-secret".to_owned());
        match node.start_mode {
            StartMode::Join(_) | StartMode::JoinCluster(_) => {}
            StartMode::Discover => line.push("--never-lead".to_owned()),
            StartMode::Bootstrap(_) => {
                line.push("--found".to_owned());
                for (number, broker) in BROKER_NAMES.iter().enumerate().take(self.options.groups).skip(1) {
                    line.extend(["--group".to_owned(), format!("{broker}={own}:{}", 10911 + 10 * number)]);
                }
            }
        }
        // The broker checks pending transactions after one second, repeats the check every second, and in effect never gives up.
        for (flag, value) in [("timeout-ms", 1000), ("check-interval-ms", 1000), ("check-max", 1_000_000)] {
            line.extend([format!("--transaction-{flag}"), value.to_string()]);
        }
        if self.options.is_secure {
            line.extend(
                SecurityFiles::FLAGS.into_iter().chain([SecurityFiles::NODE_FLAG]).map(str::to_owned),
            );
        }
        line.extend(self.options.flags.iter().cloned());
        let mut args = Cli::try_parse_from(line)?.into_broker()?;
        if let Some(bytes) = self.archive_cache_bytes {
            args.archive_bucket = Some(self.bucket.connect_host(member));
            args.archive_cache_bytes = bytes;
        }
        Ok(args)
    }

    /// Ends all processes and returns the events.
    pub fn end(self) -> Trace {
        let members = self.nodes.into_iter().filter_map(|node| node.host.process);
        let programs = self.programs.into_iter().filter_map(|program| program.host.process);
        programs.chain(members).for_each(|process| process.end(ProcessEnd::Killed));
        self.trace
    }
}

/// Runs a node until it fails or is asked to stop, and returns the reason. `on_role_change` is called whenever its role changes.
async fn run_node(
    args: &BrokerArgs,
    world: World,
    stop: &Notify,
    on_role_change: impl Fn(Duration, &str, RoleState) + Send + Sync + 'static,
    lease_check: &LeaseCheck,
    snapshot_restores: &AtomicU64,
) -> String {
    let on_role_change = Arc::new(on_role_change);
    loop {
        let clock = world.clock.clone();
        let mut node = match Box::pin(raftmq::Node::start(args, world.clone())).await {
            Ok(node) => node,
            Err(error) if raftmq::requires_restart(&error) => {
                snapshot_restores.fetch_add(1, Ordering::Relaxed);
                continue;
            }
            Err(error) => return format!("{START_FAILURE_PREFIX}: {error:#}"),
        };
        for (broker, mut role) in node.watch_roles() {
            let (clock, on_role_change) = (clock.clone(), on_role_change.clone());
            tokio::spawn(async move {
                loop {
                    let now = role.borrow_and_update().clone();
                    on_role_change(clock.monotonic(), &broker, now);
                    if role.changed().await.is_err() {
                        return;
                    }
                }
            });
        }
        let mut failed = tokio::select! {
            failed = next_failure(&node, snapshot_restores) => Some(failed),
            () = stop.notified() => None,
            never = lease_check.watch_node(|| node.serving_term(BROKER_NAMES[0])) => match never {},
        };
        let drain_timeout = if failed.is_none() { DRAIN_TIME } else { Duration::ZERO };
        tokio::select! {
            () = Box::pin(node.drain(drain_timeout)) => {}
            late = next_failure(&node, snapshot_restores), if failed.is_none() => failed = Some(late),
            never = lease_check.watch_node(|| node.serving_term(BROKER_NAMES[0])) => match never {},
        }
        Box::pin(node.stop()).await;
        return match failed {
            Some(end) if end.should_restart_node() => continue,
            None => REQUESTED_STOP_REASON.to_owned(),
            Some(MemberEnd { stop_reason: ended, has_run: true, .. }) => ended.reason,
            Some(MemberEnd { stop_reason: ended, .. }) => format!("{START_FAILURE_PREFIX}: {}", ended.reason),
        };
    }
}

/// Waits until one of a node's members has failed. In production the node would continue without this member, but here that is an
/// error. Members whose directory is reset, that restore a snapshot, or that wait for disk space are restarted by the node and
/// do not count.
async fn next_failure(node: &raftmq::Node, snapshot_restores: &AtomicU64) -> MemberEnd {
    loop {
        let member_end = node.next_member_end().await;
        if member_end.stop_reason.restart == Restart::WhenSpaceIsFree {
            continue;
        }
        if member_end.stop_reason.should_restart() {
            let is_restore = !member_end.has_run
                || member_end.stop_reason.reason.contains("restores the leader's snapshot");
            snapshot_restores.fetch_add(u64::from(is_restore), Ordering::Relaxed);
        }
        if !member_end.stop_reason.should_restart() || member_end.should_restart_node() {
            return member_end;
        }
    }
}
