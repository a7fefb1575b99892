//! Runs the program's commands in a temporary folder, as a user would.

use std::fs;
use std::io::{Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use raftmq_cluster_tests::attack::encode_request;
use raftmq_cluster_tests::harness::{PortBlock, PortKind, ProcessGroupGuard, raftmq_binary};
use raftmq_remoting::codes::request;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;
use tempfile::TempDir;

use crate::TIMEOUT;

/// A folder in which a user runs commands. It is also the user's home.
pub(crate) struct Folder {
    dir: TempDir,
    /// The environment variables with which commands log in.
    login: Vec<(String, String)>,
}

impl Folder {
    pub(crate) fn new() -> Self {
        Self { dir: tempfile::tempdir().unwrap(), login: Vec::new() }
    }

    /// Gives later commands the variables of a file that `--secure` has written.
    pub(crate) fn log_in(&mut self, file: &str) {
        let text = self.read(file);
        let variables = text.lines().filter_map(|line| line.strip_prefix("export ")?.split_once('='));
        self.login =
            variables.map(|(name, value)| (name.to_owned(), value.trim_matches('\'').to_owned())).collect();
    }

    /// Gives later commands an environment variable.
    pub(crate) fn set_variable(&mut self, name: &str, value: &str) {
        self.login.push((name.to_owned(), value.to_owned()));
    }

    pub(crate) fn token(&self) -> &str {
        &self.login[0].1
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    pub(crate) fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap_or_default()
    }

    pub(crate) fn command(&self, arguments: &str) -> Command {
        let mut command = Command::new(raftmq_binary().unwrap());
        command.args(arguments.split_whitespace()).current_dir(self.dir.path()).env("HOME", self.dir.path());
        command
            .env_remove("RAFTMQ_LOG")
            .env_remove("XDG_CONFIG_HOME")
            .env_remove("RAFTMQ_BIN")
            .envs(self.login.clone())
            .stdin(Stdio::null());
        command
    }

    /// Returns the exit status of a command, and its standard output followed by its standard error.
    pub(crate) fn run(&self, arguments: &str) -> (i32, String) {
        let output = self.command(arguments).output().unwrap();
        (output.status.code().unwrap(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
    }

    /// Asserts that a command ends with `status` and prints `expected`, and returns all that it has printed.
    #[track_caller]
    pub(crate) fn expect(&self, arguments: &str, status: i32, expected: &str) -> String {
        let (actual, output) = self.run(arguments);
        assert!(actual == status && output.contains(expected), "{arguments} ended with {actual}: {output}");
        output
    }

    /// Starts a command that writes to the file `output`.
    pub(crate) fn start(&self, arguments: &str, guard: &ProcessGroupGuard) -> Child {
        let output = fs::File::create(self.path("output")).unwrap();
        let mut command = self.command(arguments);
        command
            .stdout(output.try_clone().unwrap())
            .stderr(output)
            .process_group(guard.process_group())
            .spawn()
            .unwrap()
    }
}

#[track_caller]
pub(crate) fn wait_until(what: &str, mut condition: impl FnMut() -> bool) {
    let began = Instant::now();
    while !condition() {
        assert!(began.elapsed() < TIMEOUT, "waited in vain for {what}");
        std::thread::sleep(Duration::from_millis(100));
    }
}

pub(crate) fn stop(mut child: Child) {
    kill_process(Pid::from_child(&child), Signal::TERM).unwrap();
    assert!(child.wait().unwrap().success());
}

/// Returns the keys and values of the four addresses of a node.
pub(crate) fn addresses(ports: &PortBlock) -> [(&'static str, String); 4] {
    let kinds = [
        ("listen", PortKind::Client),
        ("raft", PortKind::Raft),
        ("admin", PortKind::Admin),
        ("namesrv-listen", PortKind::NameServer),
    ];
    kinds.map(|(key, kind)| (key, ports.addr(kind).to_string()))
}

/// Returns the four addresses of a node as flags.
pub(crate) fn address_flags(ports: &PortBlock) -> String {
    addresses(ports).map(|(key, address)| format!("--{key} {address}")).join(" ")
}

/// Connects to a broker and waits for its first answer, so that a stopping node counts the client as active.
pub(crate) fn connect_active_client(broker: impl ToSocketAddrs) -> TcpStream {
    let mut client = TcpStream::connect(broker).unwrap();
    client.write_all(&encode_request(request::GET_BROKER_CONFIG, &json!({}), b"")).unwrap();
    client.read_exact(&mut [0]).unwrap();
    client
}
