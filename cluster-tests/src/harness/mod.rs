//! A group of three real processes, each with its own directory, and the faults that tests inject.
//!
//! No process outlives its test: dropping the [`Group`] kills the processes, and if the test itself is killed, a
//! [`ProcessGroupGuard`] kills them. The directories are kept if the test panics.

mod admin;
mod archive;
mod binary;
mod disks;
mod node;
mod ports;
mod process_group_guard;

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use tempfile::TempDir;

pub use admin::{BrokerStatus, GroupStatus, MemberStatus};
pub use archive::pack;
pub use binary::raftmq_binary;
pub use disks::{DiskFiller, FileSystem, SmallDisk};
pub use node::{KernelResources, Node, NodeState, ProcessExit};
pub use ports::{PortBlock, PortKind};
pub use process_group_guard::ProcessGroupGuard;

/// The node ids of the first three members.
pub const NODE_IDS: [u64; 3] = [1, 2, 3];
/// The broker name that all members share.
pub use raftmq_checks::sequential_producer::BROKER_NAME;

/// The polling interval while waiting for a condition.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// A follower has caught up when it lacks at most this many of the leader's committed entries.
const CAUGHT_UP_LAG_MAX: u64 = 64;

/// The settings of a new group.
#[derive(Debug, Clone)]
pub struct GroupOptions {
    /// The flush mode: `sync` or `async`.
    pub flush: String,
    /// The segment size as on the command line, for example `16MiB`.
    pub segment_size: String,
    /// The directory in which to create the nodes' directories. The default is the system's directory for temporary files.
    pub dir: Option<PathBuf>,
    /// The broker names of additional Raft groups that run on the same nodes. Every node has a member of each.
    pub more_groups: Vec<String>,
    /// More flags for every broker.
    pub flags: Vec<String>,
    /// A file that [`pack`] has written, from which the nodes' directories are restored before the first start.
    pub archive: Option<PathBuf>,
    /// The broker binary that the nodes run. The default is [`raftmq_binary`].
    pub binary: Option<PathBuf>,
    /// The small disk that each node's directory gets. By default the directories are on the machine's disk.
    pub disk: Option<SmallDisk>,
    pub leases: Leases,
}

/// The length of a leader's leases, which is also the time that a failover takes.
#[derive(Debug, Clone, Copy)]
pub enum Leases {
    /// The default of the product, for measurements on a machine that does nothing else.
    Default,
    /// About a second. Many groups share the machine in tests, and a leader that waits for a processor for longer than its
    /// leases last serves nobody.
    Long,
    /// Two seconds, for tests that count the changes of the leader.
    VeryLong,
}

impl Leases {
    fn flags(self) -> Vec<(&'static str, String)> {
        let election_ms = match self {
            Self::Default => return Vec::new(),
            Self::Long => "1000-1200",
            Self::VeryLong => "1800-2000",
        };
        vec![("--heartbeat-ms", "150".to_owned()), ("--election-ms", election_ms.to_owned())]
    }
}

impl Default for GroupOptions {
    fn default() -> Self {
        Self {
            flush: "sync".into(),
            segment_size: "16MiB".into(),
            dir: None,
            more_groups: Vec::new(),
            flags: Vec::new(),
            archive: None,
            binary: None,
            disk: None,
            leases: Leases::Long,
        }
    }
}

/// A running group: three nodes at first, and later also nodes that join.
#[derive(Debug)]
pub struct Group {
    nodes: BTreeMap<u64, Node>,
    // The guard comes after the nodes, so that it is dropped after them.
    process_group_guard: ProcessGroupGuard,
    mounts: disks::Mounts,
    disk: Option<SmallDisk>,
    leases: Leases,
    ports: Vec<PortBlock>,
    dir: TempDir,
    keeps_dirs: Cell<bool>,
}

impl Group {
    /// Starts three nodes without waiting until they are ready; [`Group::wait_ready`] does that.
    pub fn start(options: &GroupOptions) -> Result<Self> {
        let binary = options.binary.clone().map_or_else(raftmq_binary, Ok)?;
        let mut builder = tempfile::Builder::new();
        builder.prefix("raftmq-");
        let dir = match &options.dir {
            Some(parent) => {
                std::fs::create_dir_all(parent).with_context(|| format!("create {}", parent.display()))?;
                builder.tempdir_in(parent)
            }
            None => builder.tempdir(),
        };
        let dir = dir.context("create a directory for the nodes")?;
        let ports = NODE_IDS.iter().map(|_| PortBlock::reserve()).collect::<Result<Vec<_>>>()?;
        let addrs =
            |kind: PortKind| ports.iter().map(|block| block.addr(kind).to_string()).collect::<Vec<_>>();
        let peers: Vec<_> =
            NODE_IDS.iter().zip(addrs(PortKind::Raft)).map(|(id, addr)| format!("{id}={addr}")).collect();
        let secret = dir.path().join("secret");
        std::fs::write(&secret, "the secret of cluster tests").context("write the members' secret")?;
        let shared_flags = [
            ("--secret-file", secret.display().to_string()),
            ("--cluster", "DefaultCluster".to_owned()),
            ("--broker-name", BROKER_NAME.to_owned()),
            ("--namesrv", addrs(PortKind::NameServer).join(";")),
            ("--peers", peers.join(",")),
            ("--flush", options.flush.clone()),
            ("--segment-size", options.segment_size.clone()),
            // On SIGTERM, wait at most one second for clients to leave. That is enough, as they find another member at once.
            ("--drain", "1".to_owned()),
        ];
        let shared_flags = [&shared_flags[..], &options.leases.flags()].concat();
        let (mut nodes, mut more_ports) = (BTreeMap::new(), Vec::new());
        for (id, ports) in NODE_IDS.iter().zip(&ports) {
            let mut flags = options.flags.clone();
            for name in &options.more_groups {
                let ports = PortBlock::reserve()?;
                flags.extend(["--group".to_owned(), format!("{name}={}", ports.addr(PortKind::Client))]);
                more_ports.push(ports);
            }
            nodes.insert(*id, Node::new(*id, dir.path(), &binary, ports, &shared_flags, &flags));
        }
        let mut mounts = disks::Mounts::default();
        if let Some(disk) = options.disk {
            nodes.values().try_for_each(|node| mounts.mount(disk, node.dir()))?;
        }
        if let Some(archive) = &options.archive {
            archive::unpack(archive, dir.path())?;
        }
        let mut group = Self {
            nodes,
            process_group_guard: ProcessGroupGuard::new()?,
            mounts,
            disk: options.disk,
            leases: options.leases,
            ports: ports.into_iter().chain(more_ports).collect(),
            dir,
            keeps_dirs: Cell::new(false),
        };
        group.start_all()?;
        Ok(group)
    }

    /// Returns the directory that contains the nodes' directories and logs.
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// Keeps the directories when the group is dropped. A panic keeps them too.
    pub fn keep_dirs(&self) {
        self.keeps_dirs.set(true);
    }

    /// Returns the node with this id. Panics if there is none.
    pub fn node(&self, id: u64) -> &Node {
        &self.nodes[&id]
    }

    /// Returns all nodes, ordered by id.
    pub fn nodes(&self) -> impl Iterator<Item = &Node> {
        self.nodes.values()
    }

    /// Returns the addresses of all name servers, separated by semicolons.
    pub fn name_servers(&self) -> String {
        let addrs: Vec<_> = self.nodes().map(|node| node.addr(PortKind::NameServer).to_string()).collect();
        addrs.join(";")
    }

    fn node_mut(&mut self, id: u64) -> Result<&mut Node> {
        self.nodes.get_mut(&id).with_context(|| format!("there is no node {id}"))
    }

    /// Returns the status code and the body of a node's `GET /health`, if the node answers.
    pub fn health(&self, id: u64) -> Option<(u16, String)> {
        admin::fetch_health(self.node(id).addr(PortKind::Admin)).ok()
    }

    /// Starts a node that is down.
    pub fn start_node(&mut self, id: u64) -> Result<()> {
        let process_group = self.process_group_guard.process_group();
        self.node_mut(id)?.start(process_group)
    }

    /// Sets the program that a node runs from its next start on.
    pub fn set_binary(&mut self, id: u64, binary: &Path) -> Result<()> {
        self.node_mut(id)?.set_binary(binary);
        Ok(())
    }

    /// Adds and starts a node. It joins the group through the admin API of the node `via`.
    pub fn join_node(&mut self, id: u64, via: u64) -> Result<()> {
        self.add_node(id, via)?;
        self.start_node(id)
    }

    /// Adds a node without starting it. At its first start the node joins the group through the admin API of the node `via`.
    pub fn add_node(&mut self, id: u64, via: u64) -> Result<()> {
        self.add_node_with(id, via, &[])
    }

    /// Like [`add_node`](Self::add_node), with more flags.
    pub fn add_node_with(&mut self, id: u64, via: u64, more_flags: &[String]) -> Result<()> {
        let ports = PortBlock::reserve()?;
        let name_servers = format!("{};{}", self.name_servers(), ports.addr(PortKind::NameServer));
        let flags = [
            ("--namesrv", name_servers),
            ("--secret-file", self.dir().join("secret").display().to_string()),
            ("--join", self.node(via).addr(PortKind::Admin).to_string()),
            ("--drain", "1".to_owned()),
        ];
        let flags = [&flags[..], &self.leases.flags()].concat();
        let node = Node::new(id, self.dir(), &raftmq_binary()?, &ports, &flags, more_flags);
        if let Some(disk) = self.disk {
            self.mounts.mount(disk, node.dir())?;
        }
        self.nodes.insert(id, node);
        self.ports.push(ports);
        Ok(())
    }

    /// Runs `raftmq member` against the admin API of a node and returns its output.
    pub fn run_member_command(&self, via: u64, arguments: &str) -> Result<String> {
        let addr = self.node(via).addr(PortKind::Admin).to_string();
        run_raftmq(&["member", "--addr", &addr], arguments)
    }

    /// Runs `raftmq cluster finish-upgrade` against the admin API of a node and returns its output.
    pub fn finish_upgrade(&self, via: u64) -> Result<String> {
        run_raftmq(
            &["cluster", "finish-upgrade", "--addr", &self.node(via).addr(PortKind::Admin).to_string()],
            "",
        )
    }

    /// Runs `raftmq cluster events` against the admin API of a node and returns its output.
    pub fn events(&self, via: u64) -> Result<String> {
        run_raftmq(&["cluster", "events", "--addr", &self.node(via).addr(PortKind::Admin).to_string()], "")
    }

    /// Stops a node, starts it with another program, and waits until all members have caught up.
    pub fn restart_with(&mut self, id: u64, binary: &Path, timeout: Duration) -> Result<()> {
        self.stop_node(id, timeout)?;
        self.set_binary(id, binary)?;
        self.start_node(id)?;
        self.wait_all_caught_up(timeout).map(drop)
    }

    /// Runs `raftmq recover` on a node's directory and returns its output.
    pub fn run_recover_command(&self, id: u64, arguments: &str) -> Result<String> {
        run_raftmq(&["recover", "--dir", &self.node(id).dir().display().to_string()], arguments)
    }

    /// Stops a node that has left the group, and removes the node from this `Group`.
    pub fn stop_and_remove_node(&mut self, id: u64, timeout: Duration) -> Result<()> {
        self.stop_node(id, timeout)?;
        self.nodes.remove(&id);
        Ok(())
    }

    /// Kills a node with SIGKILL.
    pub fn kill_node(&mut self, id: u64) -> Result<()> {
        self.node_mut(id)?.kill()
    }

    /// Deletes the directory of a node that is down, as if its disk had been replaced.
    pub fn remove_node_dir(&mut self, id: u64) -> Result<()> {
        let node = self.node(id);
        ensure!(node.state() == NodeState::Down, "node {id} is not down");
        std::fs::remove_dir_all(node.dir()).with_context(|| format!("empty {}", node.dir().display()))
    }

    /// Makes a node hang, with SIGSTOP.
    pub fn pause_node(&mut self, id: u64) -> Result<()> {
        self.node_mut(id)?.pause()
    }

    /// Resumes a paused node with SIGCONT.
    pub fn resume_node(&mut self, id: u64) -> Result<()> {
        self.node_mut(id)?.resume()
    }

    /// Waits until a node has ended by itself, and returns the last lines of its log.
    pub fn wait_for_exit(&mut self, id: u64, timeout: Duration) -> Result<String> {
        self.node_mut(id)?.wait_for_exit(timeout)
    }

    /// Sends SIGTERM to a node and waits until it has stopped. Fails if the node exits with an error or is still running after
    /// `timeout`; in the latter case the node is killed.
    pub fn stop_node(&mut self, id: u64, timeout: Duration) -> Result<()> {
        self.node_mut(id)?.stop(timeout)
    }

    /// Like [`Group::stop_node`], but for all nodes. Every node gets SIGTERM before the first wait.
    pub fn stop_all(&mut self, timeout: Duration) -> Result<()> {
        self.nodes.values_mut().try_for_each(Node::request_stop)?;
        self.nodes.values_mut().try_for_each(|node| node.wait_until_stopped(timeout))
    }

    /// Kills all nodes with SIGKILL.
    pub fn kill_all(&mut self) -> Result<()> {
        // All SIGKILL signals are sent before the first wait, so that the nodes end at nearly the same time.
        self.nodes.values_mut().try_for_each(Node::send_kill)?;
        self.nodes.values_mut().try_for_each(Node::kill)
    }

    /// Starts every node that is down.
    pub fn start_all(&mut self) -> Result<()> {
        let process_group = self.process_group_guard.process_group();
        let down = self.nodes.values_mut().filter(|node| node.state() == NodeState::Down);
        down.into_iter().try_for_each(|node| node.start(process_group))
    }

    /// Runs a broker with a node's flags, some of them overridden, and waits until it ends by itself. Tests use this for
    /// configurations with which the broker must refuse to start.
    pub fn run_until_exit(
        &self,
        id: u64,
        changed: &[(&str, String)],
        timeout: Duration,
    ) -> Result<ProcessExit> {
        self.node(id).run_until_exit(changed, self.process_group_guard.process_group(), timeout)
    }

    /// Returns the group status that a node reports, or `None` while the node is down or hangs.
    pub fn status(&self, id: u64) -> Option<GroupStatus> {
        self.status_of(BROKER_NAME, id)
    }

    /// Returns the status that a node reports of the group with this broker name, or `None` while the node is down or hangs.
    pub fn status_of(&self, broker_name: &str, id: u64) -> Option<GroupStatus> {
        let node = self.node(id);
        if node.state() != NodeState::Running {
            return None;
        }
        admin::fetch_status(node.addr(PortKind::Admin), broker_name).ok()
    }

    /// Returns a node's metrics as text.
    pub fn metrics(&self, id: u64) -> Result<String> {
        admin::fetch_metrics(self.node(id).addr(PortKind::Admin))
    }

    /// Returns the broker names of the groups that a node leads and serves, or none while the node is down or hangs.
    pub fn groups_led_by(&self, id: u64) -> Vec<String> {
        let node = self.node(id);
        let is_running = node.state() == NodeState::Running;
        let brokers = is_running.then(|| admin::fetch_brokers(node.addr(PortKind::Admin)).ok()).flatten();
        let led_brokers =
            brokers.unwrap_or_default().into_iter().filter(|broker| broker.role == "leader" && broker.ready);
        led_brokers.map(|broker| broker.broker_name).collect()
    }

    /// Returns the leader's status, if there is a leader that serves clients. If two nodes claim to lead, the higher term wins.
    pub fn leader(&self) -> Option<GroupStatus> {
        self.leader_of(BROKER_NAME)
    }

    /// Like [`Group::leader`], but for the group with this broker name.
    pub fn leader_of(&self, broker_name: &str) -> Option<GroupStatus> {
        let statuses = self.nodes.keys().filter_map(|id| self.status_of(broker_name, *id));
        statuses.filter(GroupStatus::is_serving_leader).max_by_key(|status| status.term)
    }

    /// Returns the highest term that any node reports.
    pub fn highest_term(&self) -> Option<u64> {
        self.nodes.keys().filter_map(|id| self.status(*id)).map(|status| status.term).max()
    }

    /// Waits until the group has a leader that serves.
    pub fn wait_ready(&mut self, timeout: Duration) -> Result<GroupStatus> {
        self.wait_for(timeout, "a leader that serves", Self::leader)
    }

    /// Waits until the group has a leader in a later term than `old`. The new leader may be the same node as the old one.
    pub fn wait_new_leader(&mut self, old: &GroupStatus, timeout: Duration) -> Result<GroupStatus> {
        self.wait_for(timeout, "a new leader", |group| group.leader().filter(|leader| leader.term > old.term))
    }

    /// Waits until all members are ready and the followers have applied nearly all committed entries. Returns the leader's
    /// status.
    pub fn wait_all_caught_up(&mut self, timeout: Duration) -> Result<GroupStatus> {
        self.wait_for(timeout, "all members to have caught up", |group| {
            group.leader_if_caught_up(CAUGHT_UP_LAG_MAX)
        })
    }

    /// Makes node 1 lead the first of these broker groups, node 2 the second, and so on. Nodes with several broker groups
    /// would do that by themselves ten seconds after their start, at an arbitrary step of a test.
    pub fn move_leaders_to_preferred_nodes(
        &mut self,
        broker_names: &[&str],
        timeout: Duration,
    ) -> Result<()> {
        for (name, preferred) in broker_names.iter().zip(NODE_IDS) {
            self.wait_for(timeout, "the preferred node to lead", |group| {
                let leader = group.leader_of(name)?.node_id;
                if leader != preferred {
                    // The leader refuses until the preferred node has caught up.
                    let _ =
                        group.run_member_command(leader, &format!("transfer {preferred} --broker {name}"));
                }
                (leader == preferred).then_some(())
            })?;
        }
        Ok(())
    }

    /// Waits until a node's log has no corrupt frames (entries on disk) and the node has repaired `repaired_frames` of them since
    /// it started.
    pub fn wait_until_repaired(&mut self, node: u64, repaired_frames: u64, timeout: Duration) -> Result<()> {
        self.wait_for(timeout, "a log to be repaired", |group| {
            let status = group.status(node)?;
            (status.damaged.is_empty() && status.mended == repaired_frames).then_some(())
        })
    }

    /// Waits until the group uses the highest feature level (format version of log entries) that its members support, which takes
    /// a moment in a new group, and until all members have applied that.
    pub fn wait_feature_level(&mut self, timeout: Duration) -> Result<()> {
        self.wait_for(timeout, "the members' feature level", |group| {
            let leader = group.leader_if_caught_up(0)?;
            let is_used = |member: &MemberStatus| member.highest_feature_level == Some(leader.feature_level);
            leader.members.iter().all(is_used).then_some(())
        })
    }

    /// Waits until exactly these nodes are members and all of them are voters.
    pub fn wait_voters(&mut self, nodes: &[u64], timeout: Duration) -> Result<()> {
        let expected: BTreeSet<_> = nodes.iter().copied().collect();
        self.wait_for(timeout, "the expected voters", |group| {
            let leader = group.leader()?;
            let voters: BTreeSet<_> =
                leader.members.iter().filter(|member| member.voter).map(|member| member.id).collect();
            (voters == expected && leader.members.len() == expected.len()).then_some(())
        })
    }

    /// Waits until a node is a voter with a new data directory, that is, under a different Raft id than in `before`.
    pub fn wait_new_directory(
        &mut self,
        node: u64,
        before: &GroupStatus,
        timeout: Duration,
    ) -> Result<GroupStatus> {
        let old_directory = before.member(node).map(|member| member.directory.clone());
        self.wait_for(timeout, "a node to vote with another directory", |group| {
            let status = group.leader()?;
            let member = status.member(node)?;
            (member.voter && Some(&member.directory) != old_directory.as_ref()).then_some(status.clone())
        })
    }

    /// Waits until all members have applied the same last entry, which only happens without load. Returns that entry's index.
    pub fn wait_converged(&mut self, timeout: Duration) -> Result<u64> {
        let common_index = |group: &Self| {
            group.leader_if_caught_up(0)?;
            let applied = group.nodes.keys().filter_map(|id| group.status(*id)?.applied_index);
            let applied: Vec<_> = applied.collect();
            applied.iter().all(|index| *index == applied[0]).then_some(applied[0])
        };
        self.wait_for(timeout, "all members to have applied the same entries", common_index)
    }

    /// Returns the leader's status if every node is ready, recognizes that leader, and has applied all but at most `lag_max` of
    /// the committed entries.
    fn leader_if_caught_up(&self, lag_max: u64) -> Option<GroupStatus> {
        let leader = self.leader()?;
        let committed = leader.commit_index?;
        let check_caught_up = |id: &u64| {
            let status = self.status(*id)?;
            let applied = status.applied_index? + lag_max >= committed;
            let agrees = status.term == leader.term && status.leader_id == Some(leader.node_id);
            let healthy = admin::is_ready(self.node(*id).addr(PortKind::Admin));
            (applied && agrees && healthy).then_some(())
        };
        self.nodes.keys().all(|id| check_caught_up(id).is_some()).then_some(leader)
    }

    /// Waits until `condition` returns a value, and returns that value. Fails as soon as a node exits unexpectedly.
    pub fn wait_for<T>(
        &mut self,
        timeout: Duration,
        what: &str,
        condition: impl Fn(&Self) -> Option<T>,
    ) -> Result<T> {
        let deadline = Instant::now() + timeout;
        loop {
            self.check_alive()?;
            if let Some(value) = condition(self) {
                return Ok(value);
            }
            if Instant::now() >= deadline {
                let statuses: Vec<_> = self.nodes.keys().map(|id| (*id, self.status(*id))).collect();
                bail!("waited {timeout:?} in vain for {what}; the nodes report {statuses:#?}");
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// Fails if a node has exited unexpectedly.
    pub fn check_alive(&mut self) -> Result<()> {
        for node in self.nodes.values_mut() {
            let exit_status = node.exit_status()?;
            ensure!(
                exit_status.is_none(),
                "node {} has ended ({:?}); its log ends with\n{}",
                node.id(),
                exit_status,
                node.log_tail()
            );
        }
        Ok(())
    }
}

/// Runs `raftmq` with the arguments `first`, followed by the words of `rest`, and returns its standard output.
fn run_raftmq(first: &[&str], rest: &str) -> Result<String> {
    let mut command = Command::new(raftmq_binary()?);
    command.args(first).args(rest.split_whitespace());
    let output = command.output().with_context(|| format!("run {command:?}"))?;
    let printed = String::from_utf8_lossy(&output.stdout).into_owned();
    let stderr = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "`raftmq {}` {rest} failed: {printed}{stderr}", first[0]);
    Ok(printed)
}

impl Drop for Group {
    fn drop(&mut self) {
        // An error here is ignored, as the process group guard kills the remaining nodes.
        drop(self.kill_all());
        if self.keeps_dirs.get() || std::thread::panicking() {
            self.dir.disable_cleanup(true);
            eprintln!("the nodes' directories and logs are kept in {}", self.dir.path().display());
        }
    }
}
