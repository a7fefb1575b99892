//! Tests of a node whose listening sockets are held by a *supervisor* (`raftmq supervise` or systemd), the process that restarts
//! the broker. Clients that connect while the broker is down are not refused, but wait until it has restarted.

use std::fs::File;
use std::io::{ErrorKind, Write};
use std::net::TcpStream;
use std::os::unix::fs::symlink;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use bytes::BytesMut;
use raftmq_cluster_tests::attack::{
    call, call_over, encode_request, encode_request_in_language, pull_request_fields, read_some,
    receive_reply, send_request_fields,
};
use raftmq_cluster_tests::harness::{PortBlock, PortKind, ProcessGroupGuard, raftmq_binary};
use raftmq_remoting::Command as Answer;
use raftmq_remoting::codes::response;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;
use tempfile::TempDir;

use crate::TIMEOUT;

const RUNTIME_INFO_CODE: i32 = 28;
const PULL_CODE: i32 = 11;
const ROUTE_CODE: i32 = 105;
/// The number of connections that check that the name server's port stays open while the broker cannot start.
const NAME_SERVER_PROBES: usize = 20;
/// The ports whose sockets the supervisor holds.
const SUPERVISED_PORTS: [PortKind; 3] = [PortKind::Client, PortKind::NameServer, PortKind::Admin];

/// A supervised node that is the only member of its group.
pub(crate) struct SupervisedNode {
    /// The process that the test started: `raftmq supervise`, or `systemd-socket-activate`, which later execs the broker.
    process: Child,
    /// The program and the arguments of the process.
    command_line: Vec<String>,
    ports: PortBlock,
    process_group_guard: ProcessGroupGuard,
    dir: TempDir,
}

impl SupervisedNode {
    /// Starts `program` by means of `spawn`. `arguments` builds the program's arguments from the node's ports and broker flags.
    fn start(
        program: &str,
        arguments: impl Fn(&PortBlock, Vec<String>) -> Vec<String>,
        spawn: impl FnOnce(&mut Command) -> Child,
    ) -> Self {
        let (ports, dir, process_group_guard) =
            (PortBlock::reserve().unwrap(), tempfile::tempdir().unwrap(), ProcessGroupGuard::new().unwrap());
        let addr = |kind| ports.addr(kind).to_string();
        let flags = [
            ("--dir", dir.path().join("data").display().to_string()),
            ("--listen", addr(PortKind::Client)),
            ("--raft", addr(PortKind::Raft)),
            ("--admin", addr(PortKind::Admin)),
            ("--namesrv-listen", addr(PortKind::NameServer)),
            ("--peers", format!("1={}", addr(PortKind::Raft))),
            ("--segment-size", "16MiB".to_owned()),
            // With a single thread, the broker reports to the supervisor that it is ready before it answers any client.
            ("--threads", "1".to_owned()),
        ];
        let flags = flags.into_iter().flat_map(|(flag, value)| [flag.to_owned(), value]);
        let flags = flags.chain(["--found".to_owned()]).collect();
        let command_line: Vec<_> = [program.to_owned()].into_iter().chain(arguments(&ports, flags)).collect();
        let process = spawn(&mut create_command(&command_line, &process_group_guard));
        Self { process, command_line, ports, process_group_guard, dir }
    }

    /// Starts `raftmq supervise` with this node id. `--peers` lists only node 1, so with any other id the broker refuses to
    /// start.
    fn start_supervised(id: &str) -> Self {
        Self::start_supervised_by(&raftmq_binary().unwrap(), id, spawn)
    }

    /// Runs `program supervise` for a broker with the node id `id`. `spawn` starts the prepared command.
    pub(crate) fn start_supervised_by(
        program: &Path,
        id: &str,
        spawn: impl FnOnce(&mut Command) -> Child,
    ) -> Self {
        let arguments = |_: &PortBlock, flags: Vec<String>| {
            // The watchdog timeout is longer than any scheduling delay on a busy machine.
            let arguments = ["supervise", "--watchdog-ms", "3000", "--", "--id", id].map(str::to_owned);
            arguments.into_iter().chain(flags).collect()
        };
        Self::start(program.to_str().unwrap(), arguments, spawn)
    }

    fn connect(&self, kind: PortKind) -> std::io::Result<TcpStream> {
        TcpStream::connect_timeout(&self.ports.addr(kind), TIMEOUT)
    }

    /// Connects to the client port, retrying until it accepts connections.
    pub(crate) fn connect_first_client(&self) -> TcpStream {
        wait_for("the client port to accept connections", || self.connect(PortKind::Client).ok())
    }

    /// Waits until the port refuses connections.
    fn wait_until_refused(&self, kind: PortKind) {
        wait_for("a connection to be refused", || {
            self.connect(kind).is_err_and(|error| error.kind() == ErrorKind::ConnectionRefused).then_some(())
        });
    }

    /// Returns the process id of the broker, which is the supervisor's only child.
    fn broker_pid(&self) -> Pid {
        self.child_pid().unwrap()
    }

    /// Returns the pid of the broker process that the supervisor currently runs, if any.
    fn child_pid(&self) -> Option<Pid> {
        let pid = self.process.id();
        let children = std::fs::read_to_string(format!("/proc/{pid}/task/{pid}/children")).unwrap();
        Pid::from_raw(children.trim().parse().ok()?)
    }

    /// Kills the broker, waits until the supervisor has started a new one that serves clients, and returns its process id.
    pub(crate) fn replace_broker(&self) -> Pid {
        let killed = self.broker_pid();
        kill_process(killed, Signal::KILL).unwrap();
        let next = wait_for("another broker", || self.child_pid().filter(|child| *child != killed));
        assert_served(&mut self.connect_first_client());
        next
    }

    fn supervisor_pid(&self) -> Pid {
        Pid::from_child(&self.process)
    }
}

fn spawn(command: &mut Command) -> Child {
    command.spawn().unwrap()
}

/// Creates a command that runs in the guard's process group, so that its process is killed when the test ends.
fn create_command(command_line: &[String], process_group_guard: &ProcessGroupGuard) -> Command {
    let mut command = Command::new(&command_line[0]);
    command.args(&command_line[1..]).process_group(process_group_guard.process_group()).stdin(Stdio::null());
    command
}

pub(crate) fn wait_for<T>(what: &str, check: impl Fn() -> Option<T>) -> T {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        if let Some(value) = check() {
            return value;
        }
        assert!(Instant::now() < deadline, "waited {TIMEOUT:?} in vain for {what}");
        std::thread::sleep(Duration::from_millis(10));
    }
}

/// Checks that the broker answers a request for its runtime information.
pub(crate) fn assert_served(client: &mut TcpStream) {
    let answer = call_over(client, &encode_request(RUNTIME_INFO_CODE, &json!({}), b""), TIMEOUT).unwrap();
    assert_eq!(answer.code, response::SUCCESS, "{answer:?}");
}

#[test]
fn clients_wait_until_killed_broker_has_restarted() {
    let mut node = SupervisedNode::start_supervised("1");
    let mut connected = node.connect_first_client();
    assert_served(&mut connected);
    // The supervisor is paused, so that it starts the next broker only after the clients have connected.
    kill_process(node.supervisor_pid(), Signal::STOP).unwrap();
    kill_process(node.broker_pid(), Signal::KILL).unwrap();
    node.wait_until_refused(PortKind::Raft);
    let [mut client, _, _] = SUPERVISED_PORTS.map(|kind| node.connect(kind).unwrap());
    connected.set_nonblocking(true).unwrap();
    let error = read_some(&mut connected, &mut [0]).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::WouldBlock, "an open connection stays open too");
    kill_process(node.supervisor_pid(), Signal::CONT).unwrap();
    assert_served(&mut client);
    let error = read_some(&mut connected, &mut [0]).unwrap_err();
    assert_eq!(
        error.kind(),
        ErrorKind::ConnectionReset,
        "the client has to repeat its requests over a new connection"
    );

    kill_process(node.supervisor_pid(), Signal::TERM).unwrap();
    assert!(node.process.wait().unwrap().success());
    SUPERVISED_PORTS.into_iter().for_each(|kind| node.wait_until_refused(kind));
}

#[test]
fn clients_are_refused_when_broker_cannot_restart() {
    let node = SupervisedNode::start_supervised("1");
    assert_served(&mut node.connect_first_client());
    let (dir, moved_dir) = (node.dir.path().join("data"), node.dir.path().join("gone"));
    let broker = node.broker_pid();
    kill_process(broker, Signal::STOP).unwrap();
    std::fs::rename(&dir, &moved_dir).unwrap();
    std::fs::write(&dir, "no directory").unwrap();
    kill_process(broker, Signal::KILL).unwrap();
    [PortKind::Client, PortKind::Admin].into_iter().for_each(|kind| node.wait_until_refused(kind));
    // The name server port keeps answering, as a client may fail to start if a name server refuses it.
    let (address, route) =
        (node.ports.addr(PortKind::NameServer), encode_request(ROUTE_CODE, &json!({"topic": "T"}), b""));
    // Each attempt to start the broker runs a name server for a moment, so a single answer would prove nothing.
    for _ in 0..NAME_SERVER_PROBES {
        node.connect(PortKind::NameServer).unwrap();
        std::thread::sleep(Duration::from_millis(10));
    }
    let answer = wait_for("a name server", || call(address, &route).ok());
    assert_eq!(answer.code, response::TOPIC_NOT_EXIST);

    std::fs::remove_file(&dir).unwrap();
    std::fs::rename(&moved_dir, &dir).unwrap();
    assert_served(&mut node.connect_first_client());
}

/// A connection that identifies itself as a Go client. Such connections have to survive a broker restart, because the official Go
/// client keeps waiting for its replies even after the connection has closed.
struct GoClient {
    stream: TcpStream,
    input: BytesMut,
}

impl GoClient {
    fn encode_request(opaque: i32, code: i32, fields: &serde_json::Value) -> Vec<u8> {
        encode_request_in_language("GO", opaque, code, fields, b"")
    }

    fn send_request(&mut self, opaque: i32, code: i32, fields: &serde_json::Value) {
        self.stream.write_all(&Self::encode_request(opaque, code, fields)).unwrap();
    }

    /// Reads replies until the one with the request id `opaque` arrives, and returns that one.
    fn receive_reply(&mut self, opaque: i32) -> Answer {
        loop {
            let answer = receive_reply(&mut self.stream, &mut self.input).unwrap();
            if answer.opaque == opaque {
                return answer;
            }
        }
    }
}

#[test]
fn go_client_keeps_its_connection_when_broker_is_killed() {
    const SEND_CODE: i32 = 310;
    let node = SupervisedNode::start_supervised("1");
    drop(node.connect_first_client());
    let address = node.ports.addr(PortKind::Client);
    let send = encode_request(SEND_CODE, &send_request_fields(&[]), b"x");
    wait_for("a message to be stored", || {
        call(address, &send).ok().filter(|answer| answer.code == response::SUCCESS)
    });
    let stream = node.connect(PortKind::Client).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    let mut client = GoClient { stream, input: BytesMut::new() };
    let held_pull =
        pull_request_fields(&[("queueOffset", json!("1")), ("suspendTimeoutMillis", json!("600000"))]);
    client.send_request(1, PULL_CODE, &held_pull);
    client.send_request(2, RUNTIME_INFO_CODE, &json!({}));
    assert_eq!(client.receive_reply(2).code, response::SUCCESS);

    // Kill the broker twice, to check that a connection which a broker has inherited survives the next restart too.
    let mut held_opaque = 1;
    for opaque in [10, 20] {
        let broker = node.broker_pid();
        kill_process(broker, Signal::STOP).unwrap();
        client.send_request(opaque, RUNTIME_INFO_CODE, &json!({}));
        kill_process(broker, Signal::KILL).unwrap();
        let answer = client.receive_reply(held_opaque);
        assert_eq!(answer.code, response::PULL_RETRY_IMMEDIATELY, "{answer:?}");
        assert_eq!(answer.ext.get("nextBeginOffset").as_deref(), Some("1"));
        assert_eq!(
            client.receive_reply(opaque).code,
            response::SUCCESS,
            "the request that was sent meanwhile is answered"
        );
        held_opaque = opaque + 1;
        client.send_request(held_opaque, PULL_CODE, &held_pull);
        client.send_request(opaque + 2, RUNTIME_INFO_CODE, &json!({}));
        assert_eq!(client.receive_reply(opaque + 2).code, response::SUCCESS);
    }

    // Kill the broker after it has read request 30 and half of request 31. The next broker must still find the start of 32.
    let [whole, cut] = [30, 31].map(|opaque| GoClient::encode_request(opaque, RUNTIME_INFO_CODE, &json!({})));
    let (read, rest) = cut.split_at(cut.len() / 2);
    client.stream.write_all(&[&whole, read].concat()).unwrap();
    assert_eq!(client.receive_reply(30).code, response::SUCCESS);
    kill_process(node.broker_pid(), Signal::KILL).unwrap();
    client.stream.write_all(rest).unwrap();
    client.send_request(32, RUNTIME_INFO_CODE, &json!({}));
    assert_eq!(client.receive_reply(32).code, response::SUCCESS);
}

#[test]
fn restarted_broker_does_not_refuse_send_back_of_go_client() {
    const SEND_BACK_CODE: i32 = 36;
    let node = SupervisedNode::start_supervised("1");
    let stream = node.connect_first_client();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    let mut client = GoClient { stream, input: BytesMut::new() };
    let of_missing_message = json!({"group": "G", "offset": "1", "delayLevel": "0"});
    client.send_request(1, SEND_BACK_CODE, &of_missing_message);
    client.send_request(2, RUNTIME_INFO_CODE, &json!({}));
    let next_opaque =
        |client: &mut GoClient| receive_reply(&mut client.stream, &mut client.input).unwrap().opaque;
    assert_eq!(next_opaque(&mut client), 2);

    // The next process refuses the recorded requests in their order.
    kill_process(node.broker_pid(), Signal::KILL).unwrap();
    assert_eq!(next_opaque(&mut client), 2);
}

#[test]
fn hanging_broker_is_replaced() {
    let node = SupervisedNode::start_supervised("1");
    assert_served(&mut node.connect_first_client());
    let hung = node.broker_pid();
    kill_process(hung, Signal::STOP).unwrap();
    assert_served(&mut node.connect(PortKind::Client).unwrap());
    assert_ne!(node.broker_pid(), hung);
}

#[test]
fn broker_ends_with_its_supervisor() {
    let mut node = SupervisedNode::start_supervised("1");
    assert_served(&mut node.connect_first_client());
    kill_process(node.broker_pid(), Signal::STOP).unwrap();
    node.process.kill().unwrap();
    node.process.wait().unwrap();
    PortKind::ALL.into_iter().for_each(|kind| node.wait_until_refused(kind));
}

#[test]
fn next_supervisor_waits_until_previous_one_has_ended() {
    let mut node = SupervisedNode::start_supervised("1");
    assert_served(&mut node.connect_first_client());
    let log = node.dir.path().join("log");
    let output = File::create(&log).unwrap();
    let next = create_command(&node.command_line, &node.process_group_guard).stderr(output).spawn().unwrap();
    let before = format!("in use by process {} (raftmq)", node.process.id());
    wait_for("the next supervisor to name the previous one", || {
        std::fs::read_to_string(&log).unwrap().contains(&before).then_some(())
    });
    node.process.kill().unwrap();
    node.process.wait().unwrap();
    node.process = next;
    // The old broker may still accept a client while it ends, so the request is retried over a new connection.
    let try_request = |mut client| {
        call_over(&mut client, &encode_request(RUNTIME_INFO_CODE, &json!({}), b""), TIMEOUT).ok()
    };
    wait_for("a client to be served", || {
        let logged = std::fs::read_to_string(&log).unwrap();
        assert!(!logged.contains("stop that process"), "the next supervisor has given up:\n{logged}");
        try_request(node.connect(PortKind::Client).ok()?)
    });
}

#[test]
fn supervisor_restarts_broker_from_changed_link() {
    let binary = raftmq_binary().unwrap();
    // The directory is next to the binary, as hard links only work within a file system.
    let releases = tempfile::tempdir_in(binary.parent().unwrap()).unwrap();
    let at = |name: &str| releases.path().join(name);
    for release in ["1", "2"] {
        std::fs::create_dir(at(release)).unwrap();
        std::fs::hard_link(&binary, at(release).join("raftmq")).unwrap();
    }
    symlink("1", at("current")).unwrap();
    let node = SupervisedNode::start_supervised_by(&at("current").join("raftmq"), "1", spawn);
    assert_served(&mut node.connect_first_client());
    symlink("2", at("next")).unwrap();
    std::fs::rename(at("next"), at("current")).unwrap();
    let broker = node.replace_broker();
    let program = std::fs::read_link(format!("/proc/{}/exe", broker.as_raw_nonzero())).unwrap();
    assert_eq!(program, at("2").join("raftmq"));
}

#[test]
#[ignore = "needs a released binary: run scripts/check/upgrade"]
fn supervisor_of_the_last_release_is_upgraded_by_its_own_restart() {
    let dir = tempfile::tempdir().unwrap();
    let released = raftmq_cluster_tests::released::released_binary().unwrap();
    let link = dir.path().join("current");
    symlink(released, &link).unwrap();
    let mut node = SupervisedNode::start_supervised_by(&link, "1", spawn);
    assert_served(&mut node.connect_first_client());
    std::fs::remove_file(&link).unwrap();
    symlink(raftmq_binary().unwrap(), &link).unwrap();
    kill_process(Pid::from_child(&node.process), Signal::TERM).unwrap();
    assert!(node.process.wait().unwrap().success());
    node.process = spawn(&mut create_command(&node.command_line, &node.process_group_guard));
    assert_served(&mut node.connect_first_client());
    let program = std::fs::read_link(format!("/proc/{}/exe", node.broker_pid().as_raw_nonzero())).unwrap();
    assert_eq!(program, link.canonicalize().unwrap());
}

#[test]
fn broker_that_refuses_to_start_is_not_restarted() {
    let mut node = SupervisedNode::start_supervised("2");
    assert_eq!(node.process.wait().unwrap().code(), Some(1));
}

#[test]
fn systemd_passes_sockets_to_broker() {
    const PROGRAM: &str = "systemd-socket-activate";
    if Command::new(PROGRAM).arg("--version").stdout(Stdio::null()).status().is_err() {
        eprintln!("SKIPPED: there is no {PROGRAM} on this machine");
        return;
    }
    // `systemd-socket-activate` listens on the sockets, and execs the broker when the first client connects.
    let arguments = |ports: &PortBlock, flags: Vec<String>| {
        let sockets =
            SUPERVISED_PORTS.into_iter().flat_map(|kind| ["-l".to_owned(), ports.addr(kind).to_string()]);
        let program = [raftmq_binary().unwrap().display().to_string()];
        let role = ["broker", "--id", "1"].map(str::to_owned);
        sockets.chain(program).chain(role).chain(flags).collect()
    };
    let node = SupervisedNode::start(PROGRAM, arguments, spawn);
    assert_served(&mut node.connect_first_client());
}
