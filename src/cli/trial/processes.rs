//! Starts, finds and stops the processes of a trial group's nodes.

use std::convert::Infallible;
use std::ffi::OsString;
use std::fs::{self, OpenOptions};
use std::io::Write;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::OpenOptionsExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, bail};
use raftmq_world::{Occupant, World, check_program, program};
use rustix::process::{Pid, Signal, kill_process, setsid};
use tokio::time::{Instant, sleep};

use crate::cli::trial_directory::{NODES, TrialDirectory, remove};
use crate::security::private_data::restrict;

pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// A node is killed if it has not stopped after this time. It serves clients with old routes for 40 s.
const STOP_TIMEOUT: Duration = Duration::from_secs(60);
/// An error shows this many of the last lines of a node's log.
const LOG_END_LINES: usize = 15;

/// Parses the name of a signal, with or without `SIG`, or its number.
pub(super) fn parse_signal(text: &str) -> Result<(String, Signal), String> {
    const SIGNALS: [(&str, Signal); 13] = [
        ("HUP", Signal::HUP),
        ("INT", Signal::INT),
        ("QUIT", Signal::QUIT),
        ("ABRT", Signal::ABORT),
        ("BUS", Signal::BUS),
        ("KILL", Signal::KILL),
        ("USR1", Signal::USR1),
        ("SEGV", Signal::SEGV),
        ("USR2", Signal::USR2),
        ("TERM", Signal::TERM),
        ("CONT", Signal::CONT),
        ("STOP", Signal::STOP),
        ("TSTP", Signal::TSTP),
    ];
    let upper = text.to_ascii_uppercase();
    let name = upper.trim_start_matches("SIG");
    let named = SIGNALS.into_iter().find(|(own, _)| *own == name).map(|(_, signal)| signal);
    let signal = named.or_else(|| Signal::from_named_raw(name.parse().ok()?));
    signal
        .map(|signal| (name.to_owned(), signal))
        .ok_or_else(|| "expected a signal such as KILL, TERM, STOP or 9".into())
}

/// Replaces this process by `command` in a session of its own, which neither Ctrl-C nor the end of the terminal reaches.
pub(super) fn detach(command: &[OsString]) -> anyhow::Result<Infallible> {
    let (program, arguments) = command.split_first().context("no command is given")?;
    setsid().context("leave the terminal's session")?;
    Err(Command::new(program).args(arguments).exec()).with_context(|| format!("start {}", program.display()))
}

impl TrialDirectory {
    fn launched_pid(&self, node: u16) -> Option<Pid> {
        Pid::from_raw(
            fs::read_to_string(self.pid_file(node)).ok()?.trim().parse::<u32>().ok()?.try_into().ok()?,
        )
    }

    /// Returns the process that was launched for a node, a broker or its supervisor, unless it has ended.
    pub(super) fn node_pid(&self, node: u16) -> Option<Pid> {
        let pid = self.launched_pid(node)?;
        // The id may belong to another process by now.
        let line = fs::read(format!("/proc/{pid}/cmdline")).ok()?;
        let own = [b"\0--dir\0", self.data_dir(node).as_os_str().as_bytes(), b"\0"].concat();
        line.windows(own.len()).any(|window| window == own).then_some(pid)
    }

    /// Returns a node's broker process. There is none while a supervisor is about to restart it.
    pub(super) fn broker_pid(&self, node: u16) -> Option<Pid> {
        let pid = self.node_pid(node)?;
        if !self.is_supervised() {
            return Some(pid);
        }
        let children = fs::read_to_string(format!("/proc/{pid}/task/{pid}/children")).ok()?;
        Pid::from_raw(children.split_whitespace().next()?.parse().ok()?)
    }

    /// Returns true if the process that was just launched for a node has ended. Its command line cannot tell that, because it is
    /// empty for a moment while the process starts another program.
    pub(super) fn has_ended(&self, node: u16) -> bool {
        let stat =
            self.launched_pid(node).and_then(|pid| fs::read_to_string(format!("/proc/{pid}/stat")).ok());
        stat.is_none_or(|stat| stat.rsplit_once(") ").is_some_and(|(_, state)| state.starts_with('Z')))
    }

    pub(crate) fn running_nodes(&self) -> Vec<u16> {
        NODES.into_iter().filter(|node| self.node_pid(*node).is_some()).collect()
    }

    /// Fails if another process has a port of this node, which is to serve `groups` groups.
    pub(super) async fn check_ports(&self, node: u16, groups: u16, world: &World) -> anyhow::Result<()> {
        let of_groups = (1..groups).map(|group| ("group", self.ports.client(node, group)));
        for (key, address) in self.ports.addresses(node).into_iter().chain(of_groups) {
            // Only a listener counts: a node waits by itself for a port that a closed connection still has.
            if world.network.connect(&address.to_string()).await.is_ok() {
                let occupant = world.network.occupant(address).unwrap_or(Occupant::Unknown);
                let port = address.port();
                bail!(
                    "port {port} (node {node}, {key}) is in use by {occupant}; choose other ports with --port-offset"
                );
            }
        }
        Ok(())
    }

    /// Starts a node in the background, which runs `node_program`.
    pub(super) fn launch(&self, node: u16, node_program: &Path) -> anyhow::Result<()> {
        check_program(node_program)
            .with_context(|| format!("{} is not a program", node_program.display()))?;
        let log_file = self.log_file(node);
        let open = OpenOptions::new().create(true).append(true).mode(0o600).open(&log_file);
        let mut log = open.with_context(|| format!("open {}", log_file.display()))?;
        restrict(&log_file);
        writeln!(log, "--- starting node {node}")?;
        let mut command = Command::new(program().context("find the running program")?);
        command.args(["cluster", "detach", "--"]).arg(node_program).args(self.arguments(node));
        let child = command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).spawn();
        let pid = child.with_context(|| format!("start node {node}"))?.id();
        fs::write(self.pid_file(node), format!("{pid}\n")).context("record the node's process id")
    }

    /// Stops these nodes, and kills those that take too long. With `is_urgent` they do not wait for their clients.
    pub(super) async fn terminate(&self, nodes: &[u16], is_urgent: bool) -> anyhow::Result<()> {
        // A node that SIGSTOP has paused must continue to handle the signals.
        let signals = [Some(Signal::TERM), is_urgent.then_some(Signal::INT), Some(Signal::CONT)];
        for pid in nodes.iter().filter_map(|node| self.node_pid(*node)) {
            signals.into_iter().flatten().try_for_each(|signal| send_signal(pid, signal))?;
        }
        self.wait_until_ended(nodes).await
    }

    /// Waits for nodes that are stopping, and kills those that take too long.
    pub(super) async fn wait_until_ended(&self, nodes: &[u16]) -> anyhow::Result<()> {
        let deadline = Instant::now() + STOP_TIMEOUT;
        let processes: Vec<_> = nodes.iter().map(|node| (node, self.launched_pid(*node))).collect();
        for (node, stopping) in processes {
            // Another command may start the node again at once.
            while let Some(pid) = self.node_pid(*node).filter(|pid| Some(*pid) == stopping) {
                if Instant::now() >= deadline {
                    tracing::warn!(
                        "node {node} has not stopped within {} s, and is killed",
                        STOP_TIMEOUT.as_secs()
                    );
                    send_signal(pid, Signal::KILL)?;
                }
                sleep(POLL_INTERVAL).await;
            }
            if self.launched_pid(*node) == stopping {
                remove(self.pid_file(*node))?;
            }
        }
        Ok(())
    }

    /// Returns the last lines of a node's log under a heading, for an error.
    pub(super) fn log_end(&self, node: u16) -> String {
        let path = self.log_file(node);
        let log = crate::cli::log_file::read_end(&path, 64 << 10).unwrap_or_default();
        let lines: Vec<_> = log.lines().collect();
        format!(
            "\n--- end of {}:\n{}",
            path.display(),
            lines[lines.len().saturating_sub(LOG_END_LINES)..].join("\n")
        )
    }
}

/// Sends a signal. It is no error if the process has just ended.
pub(super) fn send_signal(pid: Pid, signal: Signal) -> anyhow::Result<()> {
    match kill_process(pid, signal) {
        Ok(()) | Err(rustix::io::Errno::SRCH) => Ok(()),
        Err(error) => Err(error).context(format!("send a signal to process {pid}")),
    }
}
