//! One node: a broker process with its flags and its directory.

use std::fs::{File, OpenOptions};
use std::net::SocketAddr;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use rustix::process::{Pid, Signal, kill_process};

use super::ports::{PortBlock, PortKind};

/// The time between two checks for the end of a process.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The number of lines of a node's log that an error message contains.
const LOG_TAIL_LINES: usize = 25;

/// The state of a node's process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NodeState {
    /// No process exists.
    Down,
    /// The process was started and is not paused. An unexpected exit does not change this state.
    Running,
    /// SIGSTOP has paused the process.
    Paused,
}

/// The kernel resources of a process.
#[derive(Debug, Clone, Copy)]
pub struct KernelResources {
    /// The number of open files, including sockets.
    pub descriptors: usize,
    /// The number of mapped memory regions.
    pub maps: usize,
}

/// The exit code and output of a process that was expected to exit.
#[derive(Debug, Clone)]
pub struct ProcessExit {
    /// The exit code, or `None` if a signal ended the process.
    pub code: Option<i32>,
    /// The text of its standard output and standard error.
    pub output: String,
}

/// A node with its flags, its directory and, while it runs, its process.
#[derive(Debug)]
pub struct Node {
    id: u64,
    binary: PathBuf,
    dir: PathBuf,
    log: PathBuf,
    addrs: [(PortKind, SocketAddr); 4],
    flags: Vec<(String, String)>,
    more_flags: Vec<String>,
    child: Option<Child>,
    is_paused: bool,
}

impl Node {
    pub(super) fn new(
        id: u64,
        group_dir: &Path,
        binary: &Path,
        ports: &PortBlock,
        shared_flags: &[(&str, String)],
        more_flags: &[String],
    ) -> Self {
        let dir = group_dir.join(format!("n{id}"));
        let addr = |kind| ports.addr(kind).to_string();
        let own_flags = [
            ("--id", id.to_string()),
            ("--dir", dir.display().to_string()),
            ("--listen", addr(PortKind::Client)),
            ("--raft", addr(PortKind::Raft)),
            ("--admin", addr(PortKind::Admin)),
            ("--namesrv-listen", addr(PortKind::NameServer)),
        ];
        Self {
            id,
            binary: binary.to_owned(),
            log: group_dir.join(format!("n{id}.log")),
            dir,
            addrs: PortKind::ALL.map(|kind| (kind, ports.addr(kind))),
            flags: own_flags
                .iter()
                .chain(shared_flags)
                .map(|(flag, value)| ((*flag).to_owned(), value.clone()))
                .collect(),
            more_flags: more_flags.to_vec(),
            child: None,
            is_paused: false,
        }
    }

    pub fn id(&self) -> u64 {
        self.id
    }

    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Returns the address on which the node listens for this kind of connection.
    pub fn addr(&self, kind: PortKind) -> SocketAddr {
        self.addrs[kind as usize - 1].1
    }

    pub fn state(&self) -> NodeState {
        match (&self.child, self.is_paused) {
            (None, _) => NodeState::Down,
            (Some(_), false) => NodeState::Running,
            (Some(_), true) => NodeState::Paused,
        }
    }

    /// Returns the text of the node's log file, which covers all of its starts.
    pub fn log(&self) -> String {
        String::from_utf8_lossy(&std::fs::read(&self.log).unwrap_or_default()).into_owned()
    }

    /// Returns the last lines of the node's log file, for error messages.
    pub fn log_tail(&self) -> String {
        let log = self.log();
        let lines: Vec<_> = log.lines().collect();
        lines[lines.len().saturating_sub(LOG_TAIL_LINES)..].join("\n")
    }

    /// Returns the size of the log file that receives the node's standard output and standard error.
    pub fn log_bytes(&self) -> Result<u64> {
        Ok(std::fs::metadata(&self.log).with_context(|| format!("length of {}", self.log.display()))?.len())
    }

    /// Returns the memory of the process without mapped files, in bytes.
    pub fn anonymous_memory_bytes(&self) -> Result<u64> {
        Ok(self.read_status_number("RssAnon")? * 1024)
    }

    /// Returns the number of threads of the node's process.
    pub fn thread_count(&self) -> Result<u64> {
        self.read_status_number("Threads")
    }

    /// Returns the numeric value of the field `name` in `/proc/PID/status`.
    fn read_status_number(&self, name: &str) -> Result<u64> {
        let path = self.proc_path("status")?;
        let status = std::fs::read_to_string(&path).with_context(|| format!("read {path}"))?;
        let line = status.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
        let number = line.and_then(|line| line.split_whitespace().next()?.parse().ok());
        number.with_context(|| format!("{path} has no {name}"))
    }

    /// Returns the processor time that the process has used in user and kernel mode.
    pub fn processor_time(&self) -> Result<Duration> {
        /// The unit of the times in `/proc` (`USER_HZ`): Linux reports 100 clock ticks per second.
        const TICKS_PER_SECOND: u64 = 100;
        let path = self.proc_path("stat")?;
        let stat = std::fs::read_to_string(&path).with_context(|| format!("read {path}"))?;
        // User and system time are fields 14 and 15. Field 2, the process name, can contain spaces, so counting starts after its
        // closing parenthesis, at field 3.
        let fields = stat.rsplit_once(')').map(|(_, rest)| rest.split_whitespace().skip(11).take(2));
        let ticks: u64 = fields.into_iter().flatten().filter_map(|ticks| ticks.parse::<u64>().ok()).sum();
        Ok(Duration::from_millis(ticks * 1000 / TICKS_PER_SECOND))
    }

    /// Returns the path `/proc/PID/{name}` for the node's process.
    fn proc_path(&self, name: &str) -> Result<String> {
        let child = self.child.as_ref().with_context(|| format!("node {} is down", self.id))?;
        Ok(format!("/proc/{}/{name}", child.id()))
    }

    /// Returns the numbers of open files and mapped regions.
    pub fn kernel_resources(&self) -> Result<KernelResources> {
        let (fds, maps) = (self.proc_path("fd")?, self.proc_path("maps")?);
        let descriptors = std::fs::read_dir(&fds).with_context(|| format!("list {fds}"))?.count();
        let maps = std::fs::read_to_string(&maps).with_context(|| format!("read {maps}"))?.lines().count();
        Ok(KernelResources { descriptors, maps })
    }

    pub(super) fn set_binary(&mut self, binary: &Path) {
        binary.clone_into(&mut self.binary);
    }

    pub(super) fn start(&mut self, process_group: i32) -> Result<()> {
        ensure!(self.child.is_none(), "node {} runs already", self.id);
        let mut log = OpenOptions::new();
        let log = log.create(true).append(true).open(&self.log);
        let log = log.with_context(|| format!("open {}", self.log.display()))?;
        self.child = Some(self.spawn_process(&[], process_group, &log)?);
        self.is_paused = false;
        Ok(())
    }

    /// Runs a separate broker process with the node's flags and waits for it to exit. `changed` overrides the values of some
    /// flags.
    pub(super) fn run_until_exit(
        &self,
        changed: &[(&str, String)],
        process_group: i32,
        timeout: Duration,
    ) -> Result<ProcessExit> {
        let output = tempfile::NamedTempFile::new()?;
        let mut child = self.spawn_process(changed, process_group, output.as_file())?;
        let status = wait_with_timeout(&mut child, timeout)?;
        let output = String::from_utf8_lossy(&std::fs::read(output.path())?).into_owned();
        let Some(status) = status else {
            child.kill()?;
            child.wait()?;
            bail!("a broker with {changed:?} still runs after {timeout:?}; it wrote\n{output}");
        };
        Ok(ProcessExit { code: status.code(), output })
    }

    /// Starts a broker with the node's flags. `changed` overrides the values of some of them.
    fn spawn_process(&self, changed: &[(&str, String)], process_group: i32, output: &File) -> Result<Child> {
        let mut command = Command::new(&self.binary);
        command.arg("broker");
        for (flag, value) in &self.flags {
            let changed = changed.iter().find(|(name, _)| name == flag);
            command.arg(flag).arg(changed.map_or(value, |(_, value)| value));
        }
        if self.flags.iter().all(|(flag, _)| flag != "--join") {
            command.arg("--found");
        }
        // The default depends on the machine. With this, every group runs both kinds of runtime.
        if !self.more_flags.iter().any(|flag| flag == "--threads") {
            command.args(["--threads", if self.id.is_multiple_of(2) { "1" } else { "3" }]);
        }
        command.args(&self.more_flags).process_group(process_group);
        command.stdin(Stdio::null()).stdout(output.try_clone()?).stderr(output.try_clone()?);
        command.spawn().with_context(|| format!("start {}", self.binary.display()))
    }

    /// Returns the exit status if the process has ended unexpectedly.
    pub(super) fn exit_status(&mut self) -> Result<Option<ExitStatus>> {
        Ok(self.child.as_mut().map(Child::try_wait).transpose()?.flatten())
    }

    /// Waits until the process has ended by itself, and returns the last lines of its log.
    pub(super) fn wait_for_exit(&mut self, timeout: Duration) -> Result<String> {
        let child = self.child.as_mut().with_context(|| format!("node {} is down", self.id))?;
        let exit_status = wait_with_timeout(child, timeout)?;
        ensure!(exit_status.is_some(), "node {} still runs after {timeout:?}:\n{}", self.id, self.log_tail());
        self.child = None;
        Ok(self.log_tail())
    }

    /// Sends SIGKILL without waiting for the process to exit.
    pub(super) fn send_kill(&mut self) -> Result<()> {
        if let Some(child) = &mut self.child {
            child.kill()?;
        }
        Ok(())
    }

    /// Sends SIGKILL and waits for the process to exit.
    pub(super) fn kill(&mut self) -> Result<()> {
        self.send_kill()?;
        if let Some(mut child) = self.child.take() {
            child.wait()?;
        }
        Ok(())
    }

    pub(super) fn pause(&mut self) -> Result<()> {
        self.send_signal(Signal::STOP)?;
        self.is_paused = true;
        Ok(())
    }

    pub(super) fn resume(&mut self) -> Result<()> {
        self.send_signal(Signal::CONT)?;
        self.is_paused = false;
        Ok(())
    }

    /// Sends SIGTERM and waits for the process to exit.
    pub(super) fn stop(&mut self, timeout: Duration) -> Result<()> {
        self.request_stop()?;
        self.wait_until_stopped(timeout)
    }

    pub(super) fn request_stop(&mut self) -> Result<()> {
        self.send_signal(Signal::TERM)
    }

    /// Fails unless the process exits successfully within `timeout`. Kills it if it is still running by then.
    pub(super) fn wait_until_stopped(&mut self, timeout: Duration) -> Result<()> {
        let Some(child) = self.child.as_mut() else { return Ok(()) };
        let Some(status) = wait_with_timeout(child, timeout)? else {
            self.kill()?;
            bail!(
                "node {} had not stopped {timeout:?} after SIGTERM; its log ends with\n{}",
                self.id,
                self.log_tail()
            );
        };
        self.child = None;
        ensure!(
            status.success(),
            "node {} stopped with {status}; its log ends with\n{}",
            self.id,
            self.log_tail()
        );
        Ok(())
    }

    fn send_signal(&self, signal: Signal) -> Result<()> {
        let child = self.child.as_ref().with_context(|| format!("node {} is down", self.id))?;
        let pid = Pid::from_child(child);
        kill_process(pid, signal).with_context(|| format!("signal node {}", self.id))
    }
}

fn wait_with_timeout(child: &mut Child, timeout: Duration) -> Result<Option<ExitStatus>> {
    let deadline = Instant::now() + timeout;
    loop {
        match child.try_wait()? {
            Some(status) => return Ok(Some(status)),
            None if Instant::now() >= deadline => return Ok(None),
            None => std::thread::sleep(POLL_INTERVAL),
        }
    }
}
