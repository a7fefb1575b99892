//! `raftmq cluster`: runs a trial group of three nodes on this machine, and finishes the upgrade of any group.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::PathBuf;
use std::pin::pin;
use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use clap::{Subcommand, value_parser};
use raftmq_api::{FinishUpgrade, ProblemKind, Request};
use raftmq_broker::archive::BucketError;
use raftmq_world::{World, program};
use rustix::process::{Pid, Signal};
use serde_json::json;
use tokio::time::{Instant, sleep, timeout};

use super::processes::{POLL_INTERVAL, detach, parse_signal, send_signal};
use crate::cli::migrate::{self, MigrateAction, MoveArgs, PlanArgs};
use crate::cli::nouns::ClusterVerb;
use crate::cli::operations::operator::{CommonArgs, Operator, print_json};
use crate::cli::operations::terminal::note;
use crate::cli::target::{DEFAULT_TRIAL_FOLDER, Target, TargetArgs, trial_addresses};
use crate::cli::trial_directory::{NODES, PORT_OFFSET_MAX, TrialDirectory, UpOptions, read_sources};
use crate::cli::wording::INSTEAD_OF_TRIAL;
use crate::http_client::group::AdminClient;
use crate::output::print_line;
use crate::storage::archive_bucket;
use crate::storage::place::Place;
use crate::storage::probe::Probe;
use crate::supervisor::signals::Signals;

/// The longest wait for nodes that make no progress.
const SERVE_TIMEOUT: Duration = Duration::from_secs(30);
/// The longest search for the broker that is to get a signal.
const BROKER_TIMEOUT: Duration = Duration::from_secs(5);
/// The interval at which a wait reports what it waits for.
const REPORT_INTERVAL: Duration = Duration::from_secs(5);
/// A stop that takes longer says why.
const SILENT_STOP_TIME: Duration = Duration::from_secs(1);
/// The environment variable that names the nodes' program, if it is not this one.
const PROGRAM_VARIABLE: &str = "RAFTMQ_BIN";

#[derive(clap::Args, Clone, Debug)]
#[command(
    after_help = "Node 1 listens on port 10911 for clients, 9876 for name server queries, 8081 for HTTP and 10912 \
         for the other nodes. For each further node, ports 10911 and 10912 increase by 100, and the other \
         two ports increase by 1. --port-offset is added to all these ports. The client port of each \
         additional broker group is 10 higher than that of the previous broker group. To run the nodes \
         with another program, such as another release, set RAFTMQ_BIN."
)]
pub(crate) struct ClusterArgs {
    /// The directory for the nodes' data and diagnostic log files. Default: .cluster
    #[arg(long, global = true)]
    dir: Option<PathBuf>,
    /// Add this number to all ports. Default: the port offset of the trial cluster in --dir, or 0
    #[arg(long, global = true, value_name = "N", value_parser = value_parser!(u16).range(..=PORT_OFFSET_MAX))]
    port_offset: Option<u16>,
    #[command(subcommand)]
    action: ClusterAction,
}

#[derive(Subcommand, Clone, Debug)]
enum ClusterAction {
    /// Start the nodes in the background, and wait until every broker group has a leader
    Up(UpArgs),
    /// List the processes of the trial cluster, with a line for each node and broker group that `up` has created
    Status {
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Send a signal to the leader of the first broker group
    KillLeader {
        #[arg(default_value = "KILL", value_parser = parse_signal)]
        signal: (String, Signal),
    },
    /// Send a signal to the broker process of a node
    Kill {
        #[arg(value_parser = value_parser!(u16).range(1..=3))]
        node: u16,
        #[arg(default_value = "KILL", value_parser = parse_signal)]
        signal: (String, Signal),
    },
    /// Stop a node after its clients have moved to the other nodes, which takes up to 40 s
    Stop {
        #[arg(value_parser = value_parser!(u16).range(1..=3))]
        node: u16,
    },
    /// Start a stopped node with the options that `up` was given, and wait until the node answers
    Start {
        #[arg(value_parser = value_parser!(u16).range(1..=3))]
        node: u16,
    },
    /// Restart the nodes one at a time, the leader last, and wait until each node is ready
    Restart,
    /// Stop all nodes at once
    Down {
        /// Also delete the data of the nodes
        #[arg(long)]
        wipe: bool,
    },
    /// Enable the features of the new release after all members have been upgraded. You cannot roll back afterwards
    FinishUpgrade {
        #[command(flatten)]
        target: TargetArgs,
        /// Do not ask for confirmation
        #[arg(long, short)]
        yes: bool,
        /// Only this broker group. Default: the broker groups of the answering node and of the cluster's layout
        #[arg(long, value_name = "NAME")]
        broker: Option<String>,
    },
    /// Move all topics from a broker group to another broker group or to RocketMQ. Use `raftmq migrate` to watch, undo or finish the move
    Drain {
        /// The name of the broker group
        #[arg(value_name = "BROKER")]
        group: String,
        #[command(flatten)]
        how: Box<MoveArgs>,
    },
    #[command(flatten)]
    Any(ClusterVerb),
    /// Run a command in a session of its own
    #[command(hide = true)]
    Detach {
        #[arg(last = true)]
        command: Vec<OsString>,
    },
}

#[derive(clap::Args, Clone, Debug)]
struct UpArgs {
    /// Do not restart a node when it crashes or hangs
    #[arg(long, overrides_with = "supervised")]
    unsupervised: bool,
    #[arg(long, hide = true)]
    supervised: bool,
    /// The number of broker groups on the three nodes: broker-a, broker-b and so on
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = value_parser!(u16).range(1..=9))]
    groups: u16,
    /// Turn on TLS and access control, and create certificates, an administrator and a client account. Security stays on until `down
    /// --wipe`
    #[arg(long)]
    secure: bool,
    /// Flags for every node. See `raftmq broker --help`
    #[arg(last = true, value_name = "BROKER FLAGS")]
    flags: Vec<OsString>,
}

impl ClusterAction {
    /// Returns `None` for the commands that manage the trial group's processes.
    fn target(&self) -> Option<&TargetArgs> {
        match self {
            Self::FinishUpgrade { target, .. } => Some(target),
            Self::Any(verb) => Some(verb.target()),
            Self::Drain { how, .. } => how.target(),
            _ => None,
        }
    }
}

pub(crate) async fn run(args: &ClusterArgs, world: &World) -> anyhow::Result<()> {
    let dir = args.dir.clone().unwrap_or(DEFAULT_TRIAL_FOLDER.into());
    let cluster = Cluster { dir: TrialDirectory::new(&dir, args.port_offset)?, world };
    // These two flags name a cluster as --addr does.
    let is_named = args.dir.is_some() || args.port_offset.is_some();
    let named = if is_named { trial_addresses(&cluster.dir) } else { Vec::new() };
    // A directory without a group has the default ports, which may be those of another cluster.
    if args.dir.is_some()
        && args.port_offset.is_none()
        && args.action.target().is_some_and(|own| !own.is_named())
    {
        cluster.dir.check_group()?;
    }
    if !is_named {
        cluster.explain_trial_command(&args.action)?;
    }
    match &args.action {
        ClusterAction::Up(up) => cluster.up(up).await,
        ClusterAction::Status { json } => cluster.print_status(*json).await,
        ClusterAction::KillLeader { signal } => cluster.kill(None, signal).await,
        ClusterAction::Kill { node, signal } => cluster.kill(Some(*node), signal).await,
        ClusterAction::Stop { node } => cluster.stop(*node).await,
        ClusterAction::Start { node } => cluster.start(*node).await,
        ClusterAction::Restart => cluster.restart().await,
        ClusterAction::Down { wipe } => cluster.down(*wipe).await,
        ClusterAction::FinishUpgrade { target, yes, broker } => {
            let common = CommonArgs { target: target.or_addresses(&named), yes: *yes, ..Default::default() };
            cluster.finish_upgrade(&common, broker.clone()).await
        }
        ClusterAction::Drain { group, how } => {
            let start = MigrateAction::Start(PlanArgs {
                brokers: vec![group.clone()],
                how: how.or_addresses(&named),
            });
            Box::pin(migrate::run(&start, world)).await
        }
        ClusterAction::Any(verb) => Box::pin(verb.run(&named, world)).await,
        ClusterAction::Detach { command } => match detach(command)? {},
    }
}

/// Returns the program that the environment names for the nodes.
fn named_program() -> Option<PathBuf> {
    std::path::absolute(std::env::var_os(PROGRAM_VARIABLE)?).ok()
}

fn listed(nodes: &[u16]) -> String {
    nodes.iter().map(u16::to_string).collect::<Vec<_>>().join(" ")
}

struct Cluster<'a> {
    dir: TrialDirectory,
    /// The world without TLS and logins.
    world: &'a World,
}

impl Cluster<'_> {
    /// Says that a command of the trial cluster does not concern the cluster that a context or a variable names.
    fn explain_trial_command(&self, action: &ClusterAction) -> anyhow::Result<()> {
        if action.target().is_some()
            || matches!(action, ClusterAction::Drain { .. } | ClusterAction::Detach { .. })
        {
            return Ok(());
        }
        let Some(target) = TargetArgs::default().resolve(self.world).ok().filter(Target::is_chosen) else {
            return Ok(());
        };
        if self.dir.has_group()
            && target.addresses.iter().all(|address| trial_addresses(&self.dir).contains(address))
        {
            return Ok(());
        }
        let scope = format!(
            "this command only manages the trial cluster on this machine, and not the cluster from {}",
            target.origin
        );
        let needs_trial = !matches!(
            action,
            ClusterAction::Up(_) | ClusterAction::Down { .. } | ClusterAction::Status { .. }
        );
        match self.dir.has_group() {
            false if needs_trial => bail!("{scope}. There is no trial cluster here. {INSTEAD_OF_TRIAL}"),
            false if !matches!(action, ClusterAction::Up(_)) => {
                note(&format!("note: {scope}. {INSTEAD_OF_TRIAL}"))
            }
            _ => note(&format!("note: {scope}")),
        }
        Ok(())
    }

    async fn up(&self, args: &UpArgs) -> anyhow::Result<()> {
        self.check_nothing_runs()?;
        for node in NODES {
            self.dir.check_ports(node, args.groups, self.world).await?;
        }
        if !self.dir.has_group() {
            self.check_new_archive(&args.flags).await?;
        }
        let program = named_program().map_or_else(program, Ok).context("find the running program")?;
        let (is_supervised, groups, flags) = (!args.unsupervised, args.groups, &args.flags[..]);
        self.dir.prepare(&UpOptions { program: program.as_os_str(), is_supervised, groups, flags })?;
        let secrets = args
            .secure
            .then(|| self.dir.security.prepare_local(&[], self.world.clock.now_ms()))
            .transpose()?;
        let mut signals = Signals::new()?;
        let started = async {
            NODES.into_iter().try_for_each(|node| self.dir.launch(node, &program))?;
            self.wait_until_served().await
        };
        let started = tokio::select! {
            started = started => started,
            name = signals.next() => Err(anyhow!("the command received the signal {name} while the trial cluster was starting")),
        };
        if started.is_err() {
            self.dir.terminate(&NODES, true).await?;
            return started;
        }
        self.dir.set_founded()?;
        self.print_addresses().await?;
        if let Some(security) = self.dir.security_settings().filter(|_| self.dir.security.has_node()) {
            print_line(format_args!("security      {}", security.summary()))?;
        }
        match secrets.flatten() {
            Some(secrets) => print_line(self.dir.security.client_settings(&secrets).trim_end())?,
            None if self.dir.security.has_node() => {
                print_line(format_args!("log in with   {}", self.dir.security.login_command("admin")))?
            }
            None => {}
        }
        self.warn_of_other_target();
        Ok(())
    }

    /// A user who has just started a trial group expects the next commands to reach it.
    fn warn_of_other_target(&self) {
        let own = trial_addresses(&self.dir);
        if let Ok(target) = TargetArgs::default().resolve(self.world)
            && target.is_chosen()
            && !target.addresses.iter().all(|address| own.contains(address))
        {
            note(&format!(
                "warning: other commands go to {}, as {} says. For this trial cluster, give them --addr {}",
                target.addresses.join(","),
                target.origin,
                own[0]
            ));
        }
    }

    /// Fails if the archive would refuse a new group, whose nodes would end only after `up` has succeeded.
    async fn check_new_archive(&self, flags: &[OsString]) -> anyhow::Result<()> {
        let sources = read_sources(flags);
        let url = sources.as_ref().and_then(|sources| sources.value("archive")?.to_str());
        // The nodes report an invalid URL.
        let Some(Ok(place)) = url.map(Place::parse) else { return Ok(()) };
        let broker_name = self.dir.broker_names().swap_remove(0);
        let probe = Probe { broker_name, group_id: Some(String::new()), ..Probe::default() };
        match probe.run(&archive_bucket::open(&place)?, self.world).await {
            Err(BucketError::Refused(reason)) => bail!(reason),
            _ => Ok(()),
        }
    }

    fn check_nothing_runs(&self) -> anyhow::Result<()> {
        let (running, dir) = (self.dir.running_nodes(), self.dir.path.display());
        let down: Vec<_> = NODES.into_iter().filter(|node| !running.contains(node)).collect();
        ensure!(
            !down.is_empty(),
            "a trial cluster is already running in {dir} (raftmq cluster status, raftmq cluster down)"
        );
        ensure!(
            running.is_empty(),
            "a trial cluster is running in {dir} without node {}: start it with `raftmq cluster start {}` and the same --dir",
            listed(&down),
            down[0]
        );
        Ok(())
    }

    async fn print_addresses(&self) -> anyhow::Result<()> {
        for name in self.dir.broker_names() {
            if let Some(leader) = self.dir.leader(&name, self.world).await {
                print_line(format_args!("node {leader} leads {name}"))?;
            }
        }
        let ports = self.dir.ports;
        print_line(format_args!("name servers  {}", ports.name_servers()))?;
        print_line(format_args!("web UI        {}://{}/ui", self.dir.scheme(), ports.admin(1)))?;
        for node in NODES {
            let (clients, admin, log) = (ports.client(node, 0), ports.admin(node), self.dir.log_file(node));
            print_line(format_args!(
                "node {node}        clients {clients}  admin {}://{admin}/cluster  log {}",
                self.dir.scheme(),
                log.display()
            ))?;
        }
        Ok(())
    }

    /// Waits until every node is ready, so that any of them can be stopped next. A node that copies the log may take as long as
    /// it needs while it makes progress.
    async fn wait_until_served(&self) -> anyhow::Result<()> {
        let (mut progressed_at, mut reported_at, mut earlier) =
            (Instant::now(), Instant::now(), String::new());
        loop {
            let obstacles = self.dir.obstacles(self.world).await.join("\n");
            if obstacles.is_empty() {
                self.dir.wait_for_routes(self.world).await;
                return Ok(());
            }
            if let Some(node) = NODES.into_iter().find(|node| self.dir.has_ended(*node)) {
                bail!("node {node} has ended{}", self.dir.log_end(node));
            }
            // Only a node that copies the log reports a number of entries.
            if obstacles != earlier && obstacles.contains(" entries") {
                progressed_at = Instant::now();
            }
            if progressed_at.elapsed() >= SERVE_TIMEOUT {
                let logs = NODES.map(|node| self.dir.log_end(node)).concat();
                bail!(
                    "the nodes are not ready, and have made no progress for {} s:\n{obstacles}{logs}",
                    SERVE_TIMEOUT.as_secs()
                );
            }
            if reported_at.elapsed() >= REPORT_INTERVAL {
                print_line(&obstacles)?;
                reported_at = Instant::now();
            }
            earlier = obstacles;
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn print_status(&self, is_json: bool) -> anyhow::Result<()> {
        let hint = |error| {
            anyhow!(
                "{error}; this command shows only the trial cluster. To see another cluster, run `raftmq \
             status`"
            )
        };
        self.dir.check_group().map_err(hint)?;
        let print_row = |[node, pid, role, group, term, commit, leader, admin]: [&str; 8]| {
            print_line(format_args!(
                "{node:<5} {pid:<9} {role:<10} {group:<10} {term:<6} {commit:<13} {leader:<8} {admin}"
            ))
        };
        let mut items = Vec::new();
        let mut unready_leaders = Vec::new();
        if !is_json {
            print_row(["node", "pid", "role", "broker", "term", "commit-index", "leader", "admin"])?;
        }
        for node in NODES {
            let pid = self.dir.broker_pid(node);
            for name in self.dir.broker_names() {
                let state = if pid.is_some() { self.dir.state(node, &name, self.world).await } else { None };
                if state.as_ref().is_some_and(|state| state.role == "leader" && !state.ready) {
                    unready_leaders.push(format!("node {node} was elected to lead {name}"));
                }
                let role =
                    state.as_ref().map_or(if pid.is_some() { "no answer" } else { "-" }, |state| &state.role);
                let numbers =
                    state.as_ref().map(|state| [Some(state.term), state.commit_index, state.leader_id]);
                if is_json {
                    let [term, commit, leader] = numbers.unwrap_or_default();
                    items.push(json!({
                        "node": node, "pid": pid.map(Pid::as_raw_nonzero), "broker": name, "term": term,
                        "role": state.map(|state| state.role), "commit_index": commit, "leader": leader,
                    }));
                    continue;
                }
                let [term, commit, leader] =
                    numbers.unwrap_or_default().map(|n| n.map_or("-".to_owned(), |n| n.to_string()));
                let pid = pid.map_or("down".to_owned(), |pid| pid.to_string());
                let admin =
                    format!("{}://{}/brokers/{name}/cluster", self.dir.scheme(), self.dir.ports.admin(node));
                print_row([&node.to_string(), &pid, role, &name, &term, &commit, &leader, &admin])?;
            }
        }
        if is_json {
            return print_json(&json!({ "items": items }));
        }
        for leader in unready_leaders {
            note(&format!("warning: {leader}, but is not ready. `raftmq status` shows the cause"));
        }
        Ok(())
    }

    /// Sends a signal to the broker of `node`, or to the first group's leader.
    async fn kill(&self, node: Option<u16>, (name, signal): &(String, Signal)) -> anyhow::Result<()> {
        let (node, pid) = self.find_broker(node).await?;
        send_signal(pid, *signal)?;
        Ok(print_line(format_args!("sent {name} to node {node} (pid {pid})"))?)
    }

    /// Waits for a broker process, as an election or a supervisor's restart may be in progress.
    async fn find_broker(&self, wanted: Option<u16>) -> anyhow::Result<(u16, Pid)> {
        self.dir.check_group()?;
        let (deadline, dir, seconds) =
            (Instant::now() + BROKER_TIMEOUT, self.dir.path.display(), BROKER_TIMEOUT.as_secs());
        loop {
            let node = match wanted {
                Some(node) => self.check_running(node).map(|()| wanted)?,
                None if self.dir.running_nodes().is_empty() => bail!("no node is running in {dir}"),
                None => self.dir.leader(&self.dir.broker_names()[0], self.world).await,
            };
            match (node.and_then(|node| Some((node, self.dir.broker_pid(node)?))), wanted) {
                (Some(found), _) => return Ok(found),
                _ if Instant::now() < deadline => sleep(POLL_INTERVAL).await,
                (_, Some(node)) => bail!(
                    "the supervisor of node {node} has not started a broker within {seconds} s{}",
                    self.dir.log_end(node)
                ),
                (_, None) => {
                    bail!("the running nodes in {dir} have not reported a running leader within {seconds} s")
                }
            }
        }
    }

    fn check_running(&self, node: u16) -> anyhow::Result<()> {
        self.dir.check_group()?;
        ensure!(
            self.dir.node_pid(node).is_some(),
            "node {node} is not running (raftmq cluster start {node})"
        );
        Ok(())
    }

    async fn stop(&self, node: u16) -> anyhow::Result<()> {
        self.check_running(node)?;
        let nodes = [node];
        let mut stopping = pin!(self.dir.terminate(&nodes, false));
        match timeout(SILENT_STOP_TIME, &mut stopping).await {
            Ok(stopped) => stopped?,
            Err(_) => {
                note(&format!(
                    "Node {node} still serves clients with old routes, for up to 40 s by default."
                ));
                stopping.await?;
            }
        }
        Ok(print_line(format_args!("node {node} stopped"))?)
    }

    async fn start(&self, node: u16) -> anyhow::Result<()> {
        self.dir.check_group()?;
        if self.dir.is_stopping(node, self.world).await {
            note(&format!("Node {node} is still stopping, and starts afterwards."));
            self.dir.wait_until_ended(&[node]).await?;
        }
        let (names, deadline, mut is_launched) =
            (self.dir.broker_names(), Instant::now() + SERVE_TIMEOUT, false);
        // A node answers before it serves, as serving may depend on nodes that are down.
        while self.dir.state(node, &names[0], self.world).await.is_none() {
            if !is_launched && self.dir.node_pid(node).is_none() {
                self.dir.check_ports(node, names.len() as u16, self.world).await?;
                self.dir.launch(node, &named_program().unwrap_or_else(|| self.dir.program()))?;
                is_launched = true;
            }
            ensure!(
                !(is_launched && self.dir.has_ended(node)),
                "node {node} ended while starting{}",
                self.dir.log_end(node)
            );
            if Instant::now() >= deadline {
                if is_launched {
                    self.dir.terminate(&[node], true).await?;
                }
                bail!(
                    "node {node} does not answer after {} s{}",
                    SERVE_TIMEOUT.as_secs(),
                    self.dir.log_end(node)
                );
            }
            sleep(POLL_INTERVAL).await;
        }
        let (_, pid) = self.find_broker(Some(node)).await?;
        let state = if is_launched { "started" } else { "is already running" };
        Ok(print_line(format_args!("node {node} {state} (pid {pid})"))?)
    }

    async fn restart(&self) -> anyhow::Result<()> {
        self.dir
            .check_group()
            .with_context(|| format!("this command only restarts a trial cluster. {INSTEAD_OF_TRIAL}"))?;
        NODES
            .into_iter()
            .try_for_each(|node| self.check_running(node))
            .context("a restart needs all nodes to be running, because the trial cluster cannot work with two nodes down")?;
        self.wait_until_served().await?;
        let (leader, mut nodes) = (self.dir.leader(&self.dir.broker_names()[0], self.world).await, NODES);
        nodes.sort_by_key(|node| Some(*node) == leader);
        for node in nodes {
            self.stop(node).await?;
            self.start(node).await?;
            self.wait_until_served()
                .await
                .context("the restart has stopped, and no other node is restarted")?;
        }
        Ok(())
    }

    async fn down(&self, wipe: bool) -> anyhow::Result<()> {
        let (running, dir) = (self.dir.running_nodes(), self.dir.path.display());
        if !self.dir.has_group() {
            return Ok(print_line(format_args!("no trial cluster was started in {dir}: nothing to stop"))?);
        }
        self.dir.terminate(&NODES, true).await?;
        // A `cluster restart` beside this command may have started one meanwhile.
        while !self.dir.running_nodes().is_empty() {
            self.dir.terminate(&NODES, true).await?;
        }
        match running[..] {
            [] => print_line(format_args!("no node was running in {dir}"))?,
            _ => print_line(format_args!("stopped node {}", listed(&running)))?,
        }
        if !wipe {
            return Ok(print_line(format_args!("the data is still in {dir} (down --wipe deletes it)"))?);
        }
        self.dir.wipe()?;
        Ok(print_line(format_args!("deleted the data in {dir}"))?)
    }

    async fn finish_upgrade(&self, common: &CommonArgs, broker: Option<String>) -> anyhow::Result<()> {
        let mut target = common.target.resolve(self.world)?;
        if target.addresses == trial_addresses(&self.dir) && self.dir.security.has_node() {
            target.world = self.dir.as_node(self.world);
        }
        let operator = Operator::of_target(target, common);
        let groups = operator.node(broker).await?.groups_of_cluster().await?;
        if groups.len() > 1 {
            check_same_release(&groups).await?;
        }
        for (name, _) in groups {
            let request = Request::from(FinishUpgrade { broker: name.clone() });
            operator.confirm_at_terminal(&request.effect().unwrap_or_default()).await?;
            operator.change(&request).await?;
            print_line(format_args!("the upgrade of {name} is finished"))?;
        }
        Ok(())
    }
}

/// A broker group compares only its own members, so one whose nodes are all old would finish without a change.
async fn check_same_release(groups: &[(String, AdminClient<'_>)]) -> anyhow::Result<()> {
    let mut nodes_by_level = BTreeMap::new();
    for (name, group) in groups {
        let cluster =
            group.fetch_cluster(&group.addr).await.with_context(|| format!("ask {name} for its release"))?;
        nodes_by_level.extend(
            cluster.members.iter().filter_map(|member| Some((member.highest_feature_level?, member.id))),
        );
    }
    match nodes_by_level.values().next().filter(|_| nodes_by_level.len() > 1) {
        Some(node) => Err(ProblemKind::Refused.with(format!("node {node} still runs an earlier release, so no upgrade is finished: upgrade that node first")).into()),
        None => Ok(()),
    }
}
