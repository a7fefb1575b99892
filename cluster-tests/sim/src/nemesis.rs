//! Chooses random faults from a seed, injects them while client programs use the cluster, and heals them.

use std::collections::BTreeMap;
use std::time::Duration;

use raftmq_world::Random;

use crate::cluster::{Cluster, JOINING_NODE, LOG_DIRS, MEMBER_COUNT};
use crate::corruption::Corruption;
use crate::disk::{DiskCopy, DiskFaults, DiskOp, DiskSize, ProcessEnd, SyncLatency};
use crate::fault::{Aim, FaultKind};
use crate::log_copy::{LogCopy, ends_in_recycled_segment};
use crate::network::{HostId, LinkConditions};
use crate::programs::set_role;

/// Conditions under which a link delivers nothing.
const CUT_LINK: LinkConditions =
    LinkConditions { delay_min: Duration::ZERO, delay_max: Duration::ZERO, is_cut: true };

/// A fault that removes the end of a member's log removes at most this many bytes. The log grows by this much in a second or
/// less.
const LOST_TAIL_BYTES_MAX: u64 = 32 * 1024;
/// Most of these faults remove at most this many bytes, which the lagging watermarks usually do not cover yet. The member then
/// cannot repair its log, and knows only that it may have lost entries.
const SHORT_TAIL_BYTES_MAX: u64 = 1024;
/// If segments expire, the loss of a tail waits at most this long for the log to enter a recycled file.
const RECYCLING_WAIT_MAX: Duration = Duration::from_secs(2);
/// After a member has lost its vote or its tail, the rival candidate has this much time to be elected.
const RIVAL_TIME: Duration = Duration::from_secs(3);

/// One fault corrupts at most this many files of a member.
const CORRUPT_FILES_MAX: u64 = 4;
/// The shortest and the longest time between two corruptions. Depending on the interval, members have time to repair all of the
/// damage or only some.
const CORRUPTION_INTERVAL_MS: (u64, u64) = (1000, 8000);

/// A wrong clock is off by at most this many hours.
const HOURS_OFF_MAX: u64 = 200;

/// One run uses at most this many kinds of faults.
const FAULT_KINDS_MAX: usize = 8;

/// The action that ends a fault.
enum FaultEnd {
    Disk(HostId),
    Clock(HostId),
    /// Restores the network links that the fault with this number has changed. If a member and a disk operation are given, that
    /// member then loses power after its next such operation, which is meant to interrupt it while it reconciles its log with the
    /// leader's.
    Links(u64, Option<(HostId, DiskOp)>),
    /// Starts a member that is down.
    Start(HostId),
    /// Removes the files of other programs from a disk.
    OtherFiles(HostId),
    /// Ends a `JoiningNode` fault. If `leaves` is true, the node is removed from the group. Otherwise it loses power, and is
    /// removed only when all faults are healed.
    JoiningNode {
        leaves: bool,
    },
}

/// The next step of a fault that consists of several timed steps. `number` is the fault's number. `leader` led the group when the
/// fault began, `victim` is the affected member, and `third` is the remaining member.
struct StagedFault {
    number: u64,
    step: FaultStep,
    leader: HostId,
    victim: HostId,
    third: HostId,
    ends_at: Duration,
}

/// The next stage of a fault that is injected in several stages.
enum FaultStep {
    /// The affected member loses its power once a member leads in a term later than the given one.
    LoseVote(u64),
    /// From this time on the leader can no longer send to the affected member, the only follower that it could still reach.
    Silence(Duration),
    /// The affected member loses the end of its log at this time.
    LoseTail(Duration),
    /// The affected member returns with an old copy of its disk at this time.
    RestoreOldDisk(Duration),
}

/// Injects faults and ends them.
pub struct Nemesis {
    /// Decides the time and kind of each fault. It is separate from `random`, so that leaving out a fault does not change the
    /// others.
    plan: Random,
    /// The source of the random details of the current fault, such as the affected member.
    random: Random,
    kinds: Vec<FaultKind>,
    pub aim: Aim,
    /// The scheduled actions that end the current faults, each with its due time.
    fault_ends: Vec<(Duration, FaultEnd)>,
    staged_faults: Vec<StagedFault>,
    /// No fault with several steps begins before this time.
    staged_until: Duration,
    /// No other fault begins before this time.
    quiet_until: Duration,
    /// No more files are corrupted before this time.
    corruption_until: Duration,
    /// The conditions that faults have set for links, with the fault's number. The latest entry for a link applies.
    links: Vec<(u64, (HostId, HostId), LinkConditions)>,
    /// For each member, the earlier copy of its disk that an `OldDisk` fault restores.
    copies: BTreeMap<HostId, DiskCopy>,
    /// The numbers of faults that are left out.
    skip: Vec<u64>,
    /// The only member whose disk may lose durable data, including files that only it has, such as its vote. If two members could
    /// lose data, no majority would be sure to have all of it.
    lossy_member: HostId,
    /// True if a file that only `lossy_member` has, such as its vote, was corrupted. The member might then be unable to start
    /// until its disk is wiped.
    may_start_empty: bool,
    /// The only member whose clock may be hours off. With two wrong clocks there would be no majority with the right time.
    wrong_clock: HostId,
    /// All faults that were drawn, including those that were left out.
    pub drawn: Vec<FaultKind>,
    /// The number of injected faults of each kind.
    pub done: BTreeMap<FaultKind, u64>,
    /// The number of member and consumer processes that faults have hit, not counting power losses triggered by a disk operation.
    pub affected_processes: u64,
}

impl Nemesis {
    /// Prepares faults of the given kinds. `skip` contains the numbers of faults to leave out, starting with 1.
    ///
    /// If there are many kinds, the run uses only a few of them: bugs that need several faults of the same few kinds are then
    /// found sooner (swarm testing).
    pub fn new(seed: u64, kinds: &[FaultKind], skip: &[u64]) -> Self {
        let plan = Random::seeded(seed ^ 0x6e65_6d65_7369_7321);
        let mut kinds = kinds.to_vec();
        if kinds.len() > FAULT_KINDS_MAX {
            plan.shuffle(&mut kinds);
            kinds.truncate(1 + plan.below(FAULT_KINDS_MAX as u64) as usize);
        }
        Self {
            lossy_member: plan.below(MEMBER_COUNT as u64) as HostId,
            may_start_empty: false,
            wrong_clock: plan.below(MEMBER_COUNT as u64) as HostId,
            random: Random::seeded(plan.number()),
            plan,
            kinds,
            aim: Aim::Any,
            fault_ends: Vec::new(),
            staged_faults: Vec::new(),
            staged_until: Duration::ZERO,
            quiet_until: Duration::ZERO,
            corruption_until: Duration::ZERO,
            links: Vec::new(),
            copies: BTreeMap::new(),
            skip: skip.to_vec(),
            drawn: Vec::new(),
            done: BTreeMap::new(),
            affected_processes: 0,
        }
    }

    /// Returns true if a disk may lose durable data in this run.
    pub fn may_lose_durable_data(&self) -> bool {
        self.kinds.iter().any(|kind| kind.loses_durable_data() || kind.corrupts_files())
    }

    /// Returns the kinds that this run uses.
    pub(crate) fn kinds(&self) -> &[FaultKind] {
        &self.kinds
    }

    /// Returns true if this run can have faults of this kind.
    pub fn is_enabled(&self, kind: FaultKind) -> bool {
        self.kinds.contains(&kind)
    }

    /// Injects the faults that must already be present when the group is created.
    pub fn inject_initial_faults(&mut self, cluster: &mut Cluster) {
        if self.kinds.contains(&FaultKind::WrongClock) {
            self.inject(cluster, FaultKind::WrongClock);
        }
    }

    /// Returns a random duration between two limits in ms.
    fn random_duration(&self, least_ms: u64, most_ms: u64) -> Duration {
        random_duration(&self.random, least_ms, most_ms)
    }

    fn random_member(&self) -> HostId {
        self.random.below(MEMBER_COUNT as u64) as HostId
    }

    /// Draws the members that a fault affects.
    fn victims(&self, cluster: &Cluster, kind: FaultKind) -> Vec<HostId> {
        match kind {
            FaultKind::WrongClock => vec![self.wrong_clock],
            FaultKind::JoiningNode => vec![JOINING_NODE],
            // Only one member goes down, so that a majority remains. If other programs' files are filling a member's disk, that
            // member is preferred.
            FaultKind::Outage => {
                let full = self.member_with_other_files().filter(|_| self.random.below(2) == 0);
                vec![full.unwrap_or_else(|| self.random_member())]
            }
            FaultKind::OtherFiles => any_members(&self.random),
            _ if kind.loses_durable_data() => vec![self.lossy_member],
            _ if kind.often_hits_all_members() && self.random.below(2) == 0 => (0..MEMBER_COUNT).collect(),
            _ => self.random_members(cluster),
        }
    }

    /// Chooses the members of the aim. With [`Aim::Any`] that is usually one, which is the leader half of the time, and sometimes two or all.
    fn random_members(&self, cluster: &Cluster) -> Vec<HostId> {
        let mut members: Vec<_> = (0..MEMBER_COUNT).collect();
        self.random.shuffle(&mut members);
        let leader =
            cluster.leader().and_then(|(_, leader)| members.iter().position(|member| *member == leader));
        if (self.random.below(2) == 0 || self.aim == Aim::Leader)
            && let Some(leader) = leader
        {
            members.swap(0, leader);
        }
        members.truncate(match (self.aim, self.random.below(8)) {
            (Aim::Any, 0) => 2,
            (Aim::Any, 1) | (Aim::All, _) => MEMBER_COUNT,
            (Aim::Any | Aim::Leader, _) => 1,
        });
        members
    }

    /// Restores links whose faults have ended. If another fault of the same link continues, its conditions apply.
    fn restore_links(&mut self, cluster: &Cluster, has_ended: impl Fn(u64, (HostId, HostId)) -> bool) {
        let (ended, on): (Vec<_>, _) = std::mem::take(&mut self.links)
            .into_iter()
            .partition(|(fault, pair, _)| has_ended(*fault, *pair));
        self.links = on;
        for (_, pair, _) in ended {
            let link = self
                .links
                .iter()
                .rev()
                .find(|(_, other, _)| *other == pair)
                .map(|(.., conditions)| *conditions);
            cluster.fabric.set_link(pair.0, pair.1, link.unwrap_or_default());
        }
    }

    fn random_disk_op(&self) -> DiskOp {
        DiskOp::ALL[self.random.below(DiskOp::ALL.len() as u64) as usize]
    }

    fn other_random_member(&self, member: HostId) -> HostId {
        (member + 1 + self.random.below(MEMBER_COUNT as u64 - 1) as HostId) % MEMBER_COUNT
    }

    /// Injects faults for the duration `time`.
    pub fn inject_faults(&mut self, cluster: &mut Cluster, time: Duration) {
        let end = cluster.now() + time;
        let mut next = cluster.now() + random_duration(&self.plan, 100, 1500);
        while cluster.now() < end {
            cluster.run_for(Duration::from_millis(2));
            self.end_due_faults(cluster, cluster.now());
            self.advance_staged_faults(cluster, cluster.now());
            if cluster.now() >= next && !self.kinds.is_empty() {
                let kind = self.kinds[self.plan.below(self.kinds.len() as u64) as usize];
                self.random = Random::seeded(self.plan.number());
                self.inject(cluster, kind);
                next = cluster.now() + random_duration(&self.plan, 100, 2000);
            }
        }
    }

    /// Ends all faults and starts everything that is down.
    pub fn heal_all(&mut self, cluster: &mut Cluster) {
        self.fault_ends.clear();
        self.staged_faults.clear();
        self.links.clear();
        if self.done.contains_key(&FaultKind::JoiningNode) {
            self.fill_disk(cluster, JOINING_NODE, 0);
            cluster.start(JOINING_NODE);
            cluster.start_program(|world| set_role(world, JOINING_NODE, "nothing"));
        }
        for member in 0..MEMBER_COUNT {
            cluster.machine(member).set_sync_latency(SyncLatency::default());
            cluster.machine(member).set_faults(DiskFaults::default());
            self.fill_disk(cluster, member, 0);
            cluster.machine(member).clear_power_loss_trigger();
            cluster.machine(member).clock.correct(cluster.now());
            cluster.end_hang(member);
            cluster.start(member);
            for other in 0..cluster.programs().end {
                cluster.fabric.set_link(member, other, LinkConditions::default());
                cluster.fabric.set_link(other, member, LinkConditions::default());
            }
        }
        // A power loss trigger might never fire, so the report counts the actual power losses instead of the triggers that were
        // set.
        self.done.insert(FaultKind::PowerLossBehind, cluster.triggered_power_losses());
        if self.may_start_empty {
            cluster.reset_if_unstartable(self.lossy_member);
        }
        cluster.trace.add_event(cluster.now(), "all faults have ended");
    }

    /// Ends all faults for good. In some runs with corrupt files all members then restart, so that they read these files again.
    pub fn finish(&mut self, cluster: &mut Cluster) {
        self.heal_all(cluster);
        let is_corrupt = self.done.keys().any(|kind| kind.corrupts_files());
        if is_corrupt && self.plan.below(2) == 0 {
            (0..MEMBER_COUNT).for_each(|member| cluster.kill(member, ProcessEnd::Killed, true));
        }
    }

    /// Returns true if a fault was injected that destroys or corrupts durable data.
    pub fn has_lost_durable_data(&self) -> bool {
        self.done
            .keys()
            .any(|kind| kind.loses_durable_data() || kind.corrupts_files() || *kind == FaultKind::LostViews)
    }

    /// Fills this percentage of a member's disk with files of other programs, if the disk's size is limited.
    fn fill_disk(&self, cluster: &Cluster, member: HostId, percent: u64) {
        let machine = cluster.machine(member);
        if let Some(DiskSize { total: all, .. }) = machine.size() {
            machine.set_size(Some(DiskSize { total: all, other_files: all * percent / 100 }));
        }
    }

    /// Corrupts a few files of a member.
    fn corrupt_files(&mut self, cluster: &Cluster, member: HostId, now: Duration) {
        let (least, most) = CORRUPTION_INTERVAL_MS;
        self.corruption_until = now + self.random_duration(least, most);
        let mut corruption = Corruption::new(cluster, &self.random, self.lossy_member, self.may_start_empty);
        for _ in 0..1 + self.random.below(CORRUPT_FILES_MAX) {
            self.may_start_empty |= corruption.corrupt_file(member);
        }
    }

    fn end_due_faults(&mut self, cluster: &mut Cluster, now: Duration) {
        let (due, later) = std::mem::take(&mut self.fault_ends).into_iter().partition(|(at, _)| *at <= now);
        self.fault_ends = later;
        for (_, end) in due {
            match end {
                FaultEnd::Disk(member) => {
                    cluster.machine(member).set_sync_latency(SyncLatency::default());
                    cluster.machine(member).set_faults(DiskFaults::default());
                }
                FaultEnd::Clock(member) => cluster.machine(member).clock.correct(cluster.now()),
                FaultEnd::Links(number, power_loss) => {
                    self.restore_links(cluster, |fault, _| fault == number);
                    if let Some((member, op)) = power_loss {
                        cluster.trace.add_event(
                            now,
                            format_args!("{member} will lose its power after its next {op:?}"),
                        );
                        cluster.machine(member).set_power_loss_trigger(op, 1);
                    }
                }
                FaultEnd::Start(member) => cluster.start(member),
                FaultEnd::OtherFiles(member) => self.fill_disk(cluster, member, 0),
                FaultEnd::JoiningNode { leaves: true } => {
                    cluster.start_program(|world| set_role(world, JOINING_NODE, "nothing"));
                }
                FaultEnd::JoiningNode { leaves: false } => {
                    cluster.kill(JOINING_NODE, ProcessEnd::PowerLost, false)
                }
            }
        }
    }

    fn schedule_end(&mut self, at: Duration, end: FaultEnd) {
        self.fault_ends.push((at, end));
    }

    /// Applies `conditions` to the links, given as (sender, receiver). `number` identifies the fault, so that its links can be
    /// restored when it ends.
    fn set_links(
        &mut self,
        cluster: &Cluster,
        number: u64,
        links: &[(HostId, HostId)],
        conditions: LinkConditions,
    ) {
        for pair in links {
            cluster.fabric.set_link(pair.0, pair.1, conditions);
            self.links.push((number, *pair, conditions));
        }
    }

    /// Applies `conditions` to the links, given as (sender, receiver), until `end`. The first link's sender might lose its power
    /// afterwards.
    fn set_links_until(
        &mut self,
        cluster: &Cluster,
        links: Vec<(HostId, HostId)>,
        conditions: LinkConditions,
        end: Duration,
    ) {
        let number = self.drawn.len() as u64;
        self.set_links(cluster, number, &links, conditions);
        let power_loss = links.first().and_then(|(from, _)| self.power_loss_after_heal(*from));
        self.schedule_end(end, FaultEnd::Links(number, power_loss));
    }

    /// Decides if a host loses its power once it can communicate again, and after which disk operation.
    fn power_loss_after_heal(&self, host: HostId) -> Option<(HostId, DiskOp)> {
        let may_lose_power =
            |kind: &FaultKind| matches!(kind, FaultKind::PowerLoss | FaultKind::PowerLossBehind);
        let loses_power =
            host < MEMBER_COUNT && self.kinds.iter().any(may_lose_power) && self.random.below(4) > 0;
        // These operations occur when a member truncates its log.
        let op = if self.random.below(2) == 0 { DiskOp::Sync } else { DiskOp::Zeros };
        loses_power.then_some((host, op))
    }

    fn inject(&mut self, cluster: &mut Cluster, kind: FaultKind) {
        let now = cluster.now();
        let members = self.victims(cluster, kind);
        let clients: Vec<_> = match kind {
            FaultKind::ClientKill => cluster.restartable_programs(),
            _ => cluster.programs().collect(),
        };
        let client = clients.get(self.random.below(clients.len().max(1) as u64) as usize).copied();
        // Some faults last so long that a leader which is cut off from its followers must stop serving.
        let ends_at = now
            + if self.random.below(3) == 0 {
                self.random_duration(4000, 9000)
            } else {
                self.random_duration(100, 4000)
            };
        self.drawn.push(kind);
        let number = self.drawn.len() as u64;
        if self.skip.contains(&number) || now < self.quiet_until || self.is_blocked(kind, now) {
            return;
        }
        if kind.is_staged() {
            self.begin_staged_fault(cluster, kind);
            return;
        }
        *self.done.entry(kind).or_default() += 1;
        let until = ends_at.as_secs_f64();
        if let Some(client) = client
            && kind.targets_client()
        {
            cluster.trace.add_event(now, format_args!("fault {number}: {kind}: {client}, until {until:.3}"));
            self.affected_processes += u64::from(cluster.restartable_programs().contains(&client));
            self.inject_on_client(cluster, kind, client, ends_at);
            return;
        }
        cluster.trace.add_event(now, format_args!("fault {number}: {kind}: {members:?}, until {until:.3}"));
        self.affected_processes += if kind == FaultKind::PowerLossBehind { 0 } else { members.len() as u64 };
        for member in members {
            self.inject_on_member(cluster, kind, member, ends_at);
        }
    }

    /// Returns true if a fault of this kind must be skipped because a similar one is still active or too recent. Some bugs show
    /// only after the group has served for a while, which constant faults would prevent.
    fn is_blocked(&self, kind: FaultKind, now: Duration) -> bool {
        match kind {
            FaultKind::CorruptDisk | FaultKind::CorruptPage => now < self.corruption_until,
            FaultKind::Outage => self.fault_ends.iter().any(|(_, end)| matches!(end, FaultEnd::Start(_))),
            FaultKind::OtherFiles => self.member_with_other_files().is_some(),
            FaultKind::JoiningNode => {
                self.fault_ends.iter().any(|(_, end)| matches!(end, FaultEnd::JoiningNode { .. }))
            }
            FaultKind::WrongClock => self.fault_ends.iter().any(|(_, end)| matches!(end, FaultEnd::Clock(_))),
            _ => false,
        }
    }

    /// Returns the member whose disk has files of other programs.
    fn member_with_other_files(&self) -> Option<HostId> {
        self.fault_ends.iter().find_map(|(_, end)| match end {
            FaultEnd::OtherFiles(member) => Some(*member),
            _ => None,
        })
    }

    /// Starts a fault with several steps, if a founding member leads: the steps have no role for a node that joined later.
    fn begin_staged_fault(&mut self, cluster: &mut Cluster, kind: FaultKind) {
        let (now, number) = (cluster.now(), self.drawn.len() as u64);
        let Some((term, leader)) = cluster.leader().filter(|(_, leader)| *leader < MEMBER_COUNT) else {
            return;
        };
        // Only one fault with several steps happens at a time, because each needs a group that serves.
        if now < self.staged_until {
            return;
        }
        *self.done.entry(kind).or_default() += 1;
        let victim =
            if kind.loses_durable_data() { self.lossy_member } else { self.other_random_member(leader) };
        // If the victim is the leader itself, another member takes the role of `leader` in the steps below, as the member that
        // keeps all acknowledged entries.
        let leader = if leader == victim { self.other_random_member(victim) } else { leader };
        let third = MEMBER_COUNT * (MEMBER_COUNT - 1) / 2 - leader - victim;
        let ends_at = now + self.random_duration(4000, 6000);
        self.staged_until = ends_at + self.random_duration(0, 2000);
        let step = match kind {
            FaultKind::LostVote => {
                let sync_max = self.random_duration(150, 400);
                cluster.machine(victim).set_sync_latency(SyncLatency { min: sync_max / 2, max: sync_max });
                self.set_links(cluster, number, &both_directions(third, &[leader, victim]), CUT_LINK);
                cluster.kill(leader, ProcessEnd::Killed, true);
                FaultStep::LoseVote(term)
            }
            FaultKind::LateLease => {
                let late = self.random_duration(500, 900);
                let conditions = LinkConditions { delay_min: late, delay_max: late, is_cut: false };
                self.set_links(cluster, number, &[(victim, leader)], conditions);
                self.set_links(cluster, number, &both_directions(third, &[leader]), CUT_LINK);
                FaultStep::Silence(now + self.random_duration(50, 200))
            }
            // The fault is skipped while a member is stopping: only a running member with a longer log can detect an outdated
            // disk.
            FaultKind::OldDisk if cluster.is_any_stopping() => return,
            FaultKind::OldDisk => {
                self.heal_all(cluster);
                self.quiet_until = ends_at;
                self.copies.entry(victim).or_insert_with(|| cluster.machine(victim).copy_files());
                FaultStep::RestoreOldDisk(now + self.random_duration(1000, 2000))
            }
            _ => {
                self.set_links(cluster, number, &both_directions(third, &[leader, victim]), CUT_LINK);
                FaultStep::LoseTail(now + self.random_duration(500, 1500))
            }
        };
        cluster.trace.add_event(
            now,
            format_args!(
                "fault {number}: {kind}: leader {leader}, victim {victim}, third {third}, until {:.3}",
                ends_at.as_secs_f64()
            ),
        );
        self.affected_processes += MEMBER_COUNT as u64;
        self.staged_faults.push(StagedFault { number, step, leader, victim, third, ends_at });
        self.schedule_end(ends_at, FaultEnd::Disk(victim));
        self.schedule_end(ends_at, FaultEnd::Links(number, None));
    }

    /// Keeps the links of a fault with several steps as they are, at least until this time.
    fn prolong_links(&mut self, number: u64, until: Duration) {
        self.staged_until = self.staged_until.max(until);
        for (at, end) in &mut self.fault_ends {
            if matches!(end, FaultEnd::Links(fault, _) if *fault == number) {
                *at = until.max(*at);
            }
        }
    }

    /// Executes the due steps of faults that consist of several timed steps.
    fn advance_staged_faults(&mut self, cluster: &mut Cluster, now: Duration) {
        let (due, later): (Vec<_>, _) =
            std::mem::take(&mut self.staged_faults).into_iter().partition(|staged_fault| match staged_fault
                .step
            {
                FaultStep::LoseVote(before) => cluster.leader().is_some_and(|(term, _)| term > before),
                FaultStep::LoseTail(at) => {
                    let machine = cluster.machine(staged_fault.victim);
                    at <= now
                        && (machine.rename_count() == 0
                            || at + RECYCLING_WAIT_MAX <= now
                            || ends_in_recycled_segment(machine))
                }
                FaultStep::Silence(at) | FaultStep::RestoreOldDisk(at) => at <= now,
            });
        self.staged_faults = later;
        for StagedFault { number, step, leader: led, victim, third, .. } in
            due.into_iter().filter(|staged_fault| now < staged_fault.ends_at)
        {
            let are = |pair: (HostId, HostId), one: HostId, other: HostId| {
                pair == (one, other) || pair == (other, one)
            };
            match step {
                // The fault needs the old leader to be re-elected with the victim's vote. Another member won, so the step is
                // skipped.
                FaultStep::LoseVote(_) if cluster.leader().is_none_or(|(_, leader)| leader != led) => {
                    continue;
                }
                FaultStep::LoseVote(_) => {
                    cluster.kill(victim, ProcessEnd::PowerLost, true);
                    cluster.machine(victim).set_sync_latency(SyncLatency::default());
                    self.prolong_links(number, now + RIVAL_TIME);
                    self.set_links(cluster, number, &both_directions(led, &[victim]), CUT_LINK);
                    self.restore_links(cluster, |fault, pair| fault == number && are(pair, victim, third));
                }
                FaultStep::Silence(_) => {
                    self.set_links(cluster, number, &[(led, victim)], CUT_LINK);
                    continue;
                }
                FaultStep::LoseTail(_) => {
                    self.prolong_links(number, now + RIVAL_TIME);
                    let is_short = self.random.below(4) > 0;
                    let synced = cluster.machine(victim).durable_files();
                    cluster.kill(victim, ProcessEnd::PowerLost, false);
                    if is_short {
                        cluster.machine(victim).replace_files(&synced);
                    }
                    let log =
                        LogCopy::read_intact_entries(&cluster.machine(victim).copy_files(), LOG_DIRS[0]);
                    let behind_max = if is_short { SHORT_TAIL_BYTES_MAX } else { LOST_TAIL_BYTES_MAX };
                    let behind = self.random.below(behind_max) as usize;
                    if let Some((path, at)) = log.position_before_end(LOG_DIRS[0], behind) {
                        Corruption::new(cluster, &self.random, victim, self.may_start_empty)
                            .flip_bit_at(&path, at);
                    }
                    self.set_links(cluster, number, &both_directions(led, &[victim]), CUT_LINK);
                    self.restore_links(cluster, |fault, pair| fault == number && are(pair, victim, third));
                    cluster.start(victim);
                }
                // An earlier fault has stopped another member, so there may be no running member with newer entries that could
                // detect the old copy. The step is skipped.
                FaultStep::RestoreOldDisk(_)
                    if [led, third].iter().any(|other| !cluster.is_steady(*other)) =>
                {
                    continue;
                }
                // A leader's disk is not replaced, because that could go unnoticed: followers do not know how far the leader's
                // log was durable, and one of them may be behind.
                FaultStep::RestoreOldDisk(_) if cluster.is_leading(victim) => continue,
                FaultStep::RestoreOldDisk(_) => {
                    cluster.kill(victim, ProcessEnd::PowerLost, false);
                    let present = cluster.machine(victim).copy_files();
                    if Corruption::new(cluster, &self.random, victim, false).is_fully_replicated()
                        && let Some(old) = self.copies.insert(victim, present)
                    {
                        cluster.machine(victim).replace_files(&old);
                    }
                    cluster.start(victim);
                }
            }
            self.affected_processes += 1;
        }
    }

    fn inject_on_client(
        &mut self,
        cluster: &mut Cluster,
        kind: FaultKind,
        client: HostId,
        ends_at: Duration,
    ) {
        let member = self.random_member();
        match kind {
            FaultKind::ClientKill => cluster.kill_program(client),
            FaultKind::ClientHang => cluster.hang(client, self.random_duration(50, 3000)),
            FaultKind::ClientCut => {
                self.set_links_until(cluster, vec![(client, member), (member, client)], CUT_LINK, ends_at)
            }
            _ => cluster.fabric.reset_connections(client, member),
        }
    }

    fn inject_on_member(
        &mut self,
        cluster: &mut Cluster,
        kind: FaultKind,
        member: HostId,
        ends_at: Duration,
    ) {
        let (now, other) = (cluster.now(), self.other_random_member(member));
        match kind {
            FaultKind::Kill => cluster.kill(member, ProcessEnd::Killed, true),
            FaultKind::PowerLoss => cluster.kill(member, ProcessEnd::PowerLost, true),
            FaultKind::PowerLossBehind => {
                let (op, nth) = (self.random_disk_op(), 1 + self.random.below(20));
                cluster.trace.add_event(
                    now,
                    format_args!("{member} will lose its power after {nth} of its {op:?} operations"),
                );
                cluster.machine(member).set_power_loss_trigger(op, nth);
            }
            FaultKind::Stop => cluster.stop(member, true),
            FaultKind::Hang => {
                let time = self.random_duration(50, 3000);
                cluster.hang(member, time);
                self.schedule_end(
                    now + time,
                    FaultEnd::Links(self.drawn.len() as u64, self.power_loss_after_heal(member)),
                );
            }
            FaultKind::Cut => {
                self.set_links_until(cluster, vec![(member, other), (other, member)], CUT_LINK, ends_at)
            }
            FaultKind::CutOneWay => self.set_links_until(cluster, vec![(member, other)], CUT_LINK, ends_at),
            FaultKind::Isolation => {
                let others: Vec<_> = (0..MEMBER_COUNT).filter(|other| *other != member).collect();
                self.set_links_until(cluster, both_directions(member, &others), CUT_LINK, ends_at);
            }
            FaultKind::Delay => {
                let delay_max = self.random_duration(20, 300);
                let conditions = LinkConditions { delay_min: delay_max / 10, delay_max, is_cut: false };
                self.set_links_until(cluster, vec![(member, other), (other, member)], conditions, ends_at);
            }
            FaultKind::Reset => cluster.fabric.reset_connections(member, other),
            FaultKind::SlowDisk => {
                let sync_max = self.random_duration(20, 400);
                cluster.machine(member).set_sync_latency(SyncLatency { min: sync_max / 2, max: sync_max });
                self.schedule_end(ends_at, FaultEnd::Disk(member));
            }
            FaultKind::FailedSync => {
                cluster
                    .machine(member)
                    .set_faults(DiskFaults { fails_next_sync: true, ..DiskFaults::default() });
                self.schedule_end(ends_at, FaultEnd::Disk(member));
            }
            FaultKind::FullDisk => {
                // Members keep a reserve of 256 MiB free, and still write a little when less is left. The random free space may
                // or may not be enough for those writes.
                let free = Some(self.random.below(256 << 20));
                cluster.machine(member).set_faults(DiskFaults { free_bytes: free, ..DiskFaults::default() });
                self.schedule_end(ends_at, FaultEnd::Disk(member));
            }
            FaultKind::SpentDisk => {
                let full = DiskFaults { free_bytes: Some(0), is_full: true, ..DiskFaults::default() };
                cluster.machine(member).set_faults(full);
                self.schedule_end(ends_at, FaultEnd::Disk(member));
            }
            FaultKind::ClockJump => {
                let ms = self.random.below(20_000) as i64 - 10_000;
                cluster.machine(member).clock.move_wall_clock(ms);
                self.schedule_end(ends_at, FaultEnd::Clock(member));
            }
            FaultKind::ClockDrift => {
                let ppm = self.random.below(200_000) as i64 - 100_000;
                cluster.machine(member).clock.set_drift(now, ppm);
                self.schedule_end(ends_at, FaultEnd::Clock(member));
            }
            FaultKind::FlippedBit => {
                cluster.kill(member, ProcessEnd::PowerLost, false);
                let mut corruption = Corruption::new(cluster, &self.random, member, self.may_start_empty);
                self.may_start_empty |= corruption.flip_bit();
                self.schedule_end(ends_at, FaultEnd::Start(member));
            }
            FaultKind::CorruptDisk => {
                cluster.kill(member, ProcessEnd::PowerLost, false);
                self.corrupt_files(cluster, member, now);
                self.schedule_end(ends_at, FaultEnd::Start(member));
            }
            FaultKind::CorruptPage => self.corrupt_files(cluster, member, now),
            FaultKind::CorruptView => {
                let mut corruption =
                    Corruption::new(cluster, &self.random, self.lossy_member, self.may_start_empty);
                (0..=self.random.below(CORRUPT_FILES_MAX)).for_each(|_| corruption.corrupt_view(member));
            }
            FaultKind::LostViews => {
                cluster.kill(member, ProcessEnd::Killed, false);
                Corruption::new(cluster, &self.random, self.lossy_member, self.may_start_empty)
                    .remove_views(member);
                self.schedule_end(ends_at, FaultEnd::Start(member));
            }
            FaultKind::Outage => {
                cluster.kill(member, ProcessEnd::PowerLost, false);
                self.schedule_end(now + self.random_duration(5000, 20_000), FaultEnd::Start(member));
            }
            FaultKind::OtherFiles => {
                // Members measure their disk usage against the space that other files leave them. So only a share of 100 % makes
                // the disk count as full whatever the size of the log.
                let percent = if self.random.below(2) == 0 { 100 } else { 70 + self.random.below(30) };
                self.fill_disk(cluster, member, percent);
                self.schedule_end(now + self.random_duration(200, 4000), FaultEnd::OtherFiles(member));
            }
            FaultKind::JoiningNode => {
                let role = if self.random.below(2) == 0 { "learner" } else { "voter" };
                self.fill_disk(cluster, member, 50 + self.random.below(50));
                cluster.start_joining_node(role == "voter");
                cluster.start_program(move |world| set_role(world, member, role));
                let leaves = self.random.below(2) == 0;
                self.schedule_end(now + self.random_duration(3000, 15_000), FaultEnd::JoiningNode { leaves });
            }
            FaultKind::WrongClock => {
                let hours = self.random.below(2 * HOURS_OFF_MAX) as i64 - HOURS_OFF_MAX as i64;
                cluster.machine(member).clock.move_wall_clock(hours * 3_600_000);
                self.schedule_end(now + self.random_duration(2000, 30_000), FaultEnd::Clock(member));
            }
            FaultKind::EmptiedDisk => {
                cluster.kill(member, ProcessEnd::PowerLost, false);
                if Corruption::new(cluster, &self.random, member, false).is_fully_replicated() {
                    cluster.machine(member).replace_files(&DiskCopy::default());
                    self.may_start_empty = false;
                }
                self.schedule_end(ends_at, FaultEnd::Start(member));
            }
            FaultKind::OldDisk | FaultKind::LostVote | FaultKind::LateLease | FaultKind::LostTail => {}
            FaultKind::ClientKill | FaultKind::ClientHang | FaultKind::ClientCut | FaultKind::ClientReset => {
            }
            // The remaining kinds are injected elsewhere, such as in the runs of `crate::membership`.
            _ => {}
        }
    }
}

/// Draws any set of members that is not empty.
pub(crate) fn any_members(random: &Random) -> Vec<HostId> {
    let chosen = 1 + random.below((1 << MEMBER_COUNT) - 1);
    (0..MEMBER_COUNT).filter(|member| chosen & (1 << member) != 0).collect()
}

/// Returns the `(from, to)` links in both directions between `host` and each of `others`.
fn both_directions(host: HostId, others: &[HostId]) -> Vec<(HostId, HostId)> {
    others.iter().flat_map(|other| [(host, *other), (*other, host)]).collect()
}

/// Returns a random duration between two limits in ms.
fn random_duration(random: &Random, least_ms: u64, most_ms: u64) -> Duration {
    Duration::from_millis(least_ms + random.below(most_ms - least_ms + 1))
}
