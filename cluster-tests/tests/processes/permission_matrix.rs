//! Every request code, from every kind of caller, on every port of a group with access control.
//!
//! The requests and the permissions that they need are in `compat/security/requests.json`, whose README describes the format.
//! `UPDATE_DOCS=1 cargo test --workspace --test processes permission_matrix` rewrites the table in `cluster-tests/compat/security/matrix.md`.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Child;
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use bytes::BytesMut;
use raftmq_cluster_tests::harness::{NODE_IDS, PortBlock, PortKind, ProcessGroupGuard, raftmq_binary};
use raftmq_remoting::body::ClusterInfo;
use raftmq_remoting::codes::{request, response};
use raftmq_remoting::{Command, Ext, encode, fastjson, frame, signature};
use rustix::net::{AddressFamily, SocketFlags, SocketType};
use serde::Deserialize;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::TIMEOUT;

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");
const ROCKETMQ_VERSIONS: [&str; 2] = ["4.9.7", "5.5.0"];
const ADMIN: &str = "matrix-admin";
/// All accounts have this secret.
const SECRET: &str = "matrix-secret";
const WHITELISTED_ADDRESS: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 2);
const ACTIONS: [&str; 7] = ["Pub", "Sub", "Create", "Update", "Delete", "Get", "List"];
/// A lane can be created only once, so each request adds a number to this name.
const NEW_LANE: &str = "NewLane";
/// The pause before a request is sent again that the group could not serve.
const RETRY_PAUSE: Duration = Duration::from_millis(20);

// --- the samples ---

#[derive(Deserialize)]
struct SampleFile {
    broker_setup: Vec<Request>,
    namesrv_setup: Vec<Request>,
    message: Request,
    half_message: Request,
    samples: Vec<Sample>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Request {
    code: i32,
    fields: BTreeMap<String, String>,
    body: Option<Value>,
    text: String,
    hex: String,
}

#[derive(Deserialize)]
struct Sample {
    name: String,
    servers: Vec<Server>,
    needs: Vec<String>,
    #[serde(default)]
    answer: i32,
    #[serde(default)]
    before: Vec<i32>,
    #[serde(flatten)]
    request: Request,
}

#[derive(Clone, Copy, Debug, Deserialize, PartialEq)]
#[serde(rename_all = "lowercase")]
enum Server {
    Broker,
    Namesrv,
}

/// The permissions of an account: resources, each with its actions.
type Grants = Vec<(&'static str, Vec<&'static str>)>;

#[derive(Debug)]
enum Caller {
    Unsigned,
    WrongSecret,
    Account(Grants),
    Admin,
    Whitelisted,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Outcome {
    Unauthenticated,
    Forbidden,
    /// The request passes access control, and gets this response code.
    Answered(i32),
}

fn read(path: &str) -> String {
    fs::read_to_string(Path::new(ROOT).join(path)).unwrap_or_else(|error| panic!("read {path}: {error}"))
}

static FILE: LazyLock<SampleFile> =
    LazyLock::new(|| serde_json::from_str(&read("cluster-tests/compat/security/requests.json")).unwrap());

/// The samples for lanes, pauses and drains, which set attributes with requests 200 and 225. RocketMQ has no such
/// attributes, so the file has no samples for them.
static DELIVERY_SAMPLES: LazyLock<Vec<Sample>> = LazyLock::new(|| {
    let of_lane = |lane: &str| vec![format!("Group:{lane} Create"), "Group:Stable Update".to_owned()];
    let own = || vec!["Group:Stable Create".to_owned()];
    let changes = [
        ("create a lane", NEW_LANE, json!({"+lane.base": "Stable", "+lane.rule": "1%"}), of_lane("New*")),
        ("change a rule", "Canary", json!({"+lane.rule": "7%"}), of_lane("Canary")),
        ("set an idle time", "Canary", json!({"+lane.idle.ms": "3600000"}), of_lane("Canary")),
        ("end a lane", "Leaving", json!({"+lane.ended": "true"}), of_lane("Leaving")),
        ("pause and limit", "Stable", json!({"+consume.paused": "true", "+consume.rate.limit": "5"}), own()),
        ("drain", "Stable", json!({"+consume.draining": "client"}), own()),
    ];
    let mut samples = Vec::new();
    for (name, group, attributes, needs) in changes {
        let config = json!({"groupName": group, "attributes": attributes});
        for (code, body) in [(225, json!({"groupConfigList": [config]})), (200, config)] {
            let sample =
                json!({"code": code, "name": name, "servers": ["broker"], "needs": needs, "body": body});
            samples.push(serde_json::from_value(sample).unwrap());
        }
    }
    samples
});

fn all_samples() -> impl Iterator<Item = &'static Sample> {
    FILE.samples.iter().chain(&*DELIVERY_SAMPLES)
}

fn find_sample(code: i32) -> Option<&'static Sample> {
    FILE.samples.iter().find(|sample| sample.request.code == code)
}

impl Request {
    /// Returns the command, with `values` in place of the placeholders in its fields.
    fn to_command(&self, values: &BTreeMap<String, String>) -> Command {
        let fields = self.fields.iter().map(|(name, value)| {
            (
                name.as_str(),
                value.strip_prefix('$').map_or(value, |placeholder| &values[placeholder]).as_str(),
            )
        });
        let mut body = self.body.as_ref().map_or_else(|| self.text.clone(), Value::to_string).into_bytes();
        body.extend(
            (0..self.hex.len()).step_by(2).map(|at| u8::from_str_radix(&self.hex[at..at + 2], 16).unwrap()),
        );
        Command::request(self.code, fields.collect()).with_body(body)
    }
}

impl Sample {
    fn needs_super_user(&self) -> bool {
        self.needs == ["super user"]
    }

    /// Returns each resource of the request, with the actions of which a caller needs one.
    fn resources(&'static self) -> Grants {
        let needs =
            self.needs.iter().filter(|_| !self.needs_super_user()).map(|need| need.split_once(' ').unwrap());
        needs.map(|(resource, actions)| (resource, actions.split('|').collect())).collect()
    }

    /// Returns the least permissions that suffice, or all permissions if only a super user may send the request.
    fn least_grants(&'static self) -> Grants {
        if self.needs_super_user() {
            return vec![("*", vec!["All"])];
        }
        self.resources().into_iter().map(|(resource, actions)| (resource, vec![actions[0]])).collect()
    }

    /// Returns the six callers of the documented matrix, with the outcome of each on a server that serves the request.
    fn documented_cells(&'static self) -> Vec<(Caller, Outcome)> {
        let answered_if =
            |is_allowed| if is_allowed { Outcome::Answered(self.answer) } else { Outcome::Forbidden };
        let unrelated = vec![("Topic:Other", vec!["All"]), ("Group:Other", vec!["All"])];
        vec![
            (Caller::Unsigned, Outcome::Unauthenticated),
            (Caller::WrongSecret, Outcome::Unauthenticated),
            (Caller::Account(unrelated), answered_if(self.needs.is_empty())),
            (Caller::Account(self.least_grants()), answered_if(!self.needs_super_user())),
            (Caller::Admin, answered_if(true)),
            (Caller::Whitelisted, answered_if(true)),
        ]
    }

    /// Returns accounts that differ from the least permissions in one resource. They show that each alternative action suffices,
    /// and that all other actions together do not.
    fn boundary_cells(&'static self) -> Vec<(Caller, Outcome)> {
        let mut cells = Vec::new();
        for (index, (_, needed)) in self.resources().into_iter().enumerate() {
            let account_with = |actions| {
                let mut grants = self.least_grants();
                grants[index].1 = actions;
                Caller::Account(grants)
            };
            let others = ACTIONS.into_iter().filter(|action| !needed.contains(action)).collect();
            cells.push((account_with(others), Outcome::Forbidden));
            cells.extend(
                needed[1..]
                    .iter()
                    .map(|action| (account_with(vec![*action]), Outcome::Answered(self.answer))),
            );
        }
        cells
    }

    /// Returns all callers with their outcomes on a server. A server that lacks the request tells only authenticated callers so.
    fn cells(&'static self, server: Server) -> Vec<(Caller, Outcome)> {
        let mut cells = self.documented_cells();
        if self.servers.contains(&server) {
            cells.extend(self.boundary_cells());
        } else {
            let authenticated = cells.iter_mut().filter(|(_, outcome)| *outcome != Outcome::Unauthenticated);
            authenticated.for_each(|cell| cell.1 = Outcome::Answered(response::REQUEST_CODE_NOT_SUPPORTED));
        }
        cells
    }
}

// --- the group ---

/// Three nodes with access control and VIP ports. The ports of the harness's `Group` leave no space for the latter.
struct SecuredGroup {
    nodes: Vec<Child>,
    /// The client port and the name server's port of each node.
    addrs: Vec<(SocketAddr, SocketAddr)>,
    dir: TempDir,
    _ports: Vec<[PortBlock; 2]>,
    _guard: ProcessGroupGuard,
}

impl SecuredGroup {
    fn start() -> Result<Self> {
        let (dir, guard) = (TempDir::with_prefix("raftmq-")?, ProcessGroupGuard::new()?);
        let accounts = format!(
            "globalWhiteRemoteAddresses:\n- {WHITELISTED_ADDRESS}\n\
             accounts:\n- accessKey: {ADMIN}\n  secretKey: {SECRET}\n  admin: true\n"
        );
        fs::write(dir.path().join("plain_acl.yml"), accounts)?;
        fs::write(dir.path().join("secret"), "the secret of cluster tests")?;
        fs::write(dir.path().join("acl.key"), "0123456789abcdef".repeat(4))?;
        let ports = NODE_IDS.iter().map(|_| Ok([PortBlock::reserve()?, PortBlock::reserve()?]));
        let ports = ports.collect::<Result<Vec<_>>>()?;
        // The second block holds only the client port, at its end, and the VIP port below it.
        let addrs: Vec<_> = ports
            .iter()
            .map(|blocks| (blocks[1].addr(PortKind::NameServer), blocks[0].addr(PortKind::NameServer)))
            .collect();
        let peers: Vec<_> = NODE_IDS
            .iter()
            .zip(&ports)
            .map(|(id, [block, _])| format!("{id}={}", block.addr(PortKind::Raft)))
            .collect();
        let name_servers: Vec<_> = addrs.iter().map(|(_, namesrv)| namesrv.to_string()).collect();
        let mut nodes = Vec::new();
        for ((id, [block, _]), (client, namesrv)) in NODE_IDS.iter().zip(&ports).zip(&addrs) {
            let arguments = format!(
                "broker --found --id {id} --dir n{id} --listen {client} --vip --namesrv-listen {namesrv} --raft {} --admin {} \
                 --peers {} --namesrv {} --cluster DefaultCluster --broker-name broker-a --flush async --segment-size 16MiB \
                 --secret-file secret --acl --acl-key-file acl.key --initial-acl-file plain_acl.yml",
                block.addr(PortKind::Raft),
                block.addr(PortKind::Admin),
                peers.join(","),
                name_servers.join(";"),
            );
            let log = File::create(dir.path().join(format!("n{id}.log")))?;
            let mut command = std::process::Command::new(fs::canonicalize(raftmq_binary()?)?);
            command.args(arguments.split(' ')).current_dir(dir.path()).process_group(guard.process_group());
            nodes.push(command.stdout(log.try_clone()?).stderr(log).spawn()?);
        }
        Ok(Self { nodes, addrs, dir, _ports: ports, _guard: guard })
    }
}

impl Drop for SecuredGroup {
    fn drop(&mut self) {
        for node in &mut self.nodes {
            // An error here is ignored, as the process group guard kills the remaining nodes.
            drop(node.kill().and_then(|()| node.wait()));
        }
        if std::thread::panicking() {
            self.dir.disable_cleanup(true);
            eprintln!("the nodes' directories and logs are kept in {}", self.dir.path().display());
        }
    }
}

fn connect(from: Ipv4Addr, to: SocketAddr) -> Result<TcpStream> {
    let socket =
        rustix::net::socket_with(AddressFamily::INET, SocketType::STREAM, SocketFlags::CLOEXEC, None)?;
    rustix::net::bind(&socket, &SocketAddr::from((from, 0)))?;
    rustix::net::connect(&socket, &to)?;
    let stream = TcpStream::from(socket);
    stream.set_read_timeout(Some(TIMEOUT))?;
    Ok(stream)
}

/// Sends a request and returns its answer, skipping the server's own requests.
fn call(stream: &mut TcpStream, command: &Command) -> Result<Command> {
    let mut buffer = BytesMut::new();
    encode::encode_command(command, &mut buffer)?;
    stream.write_all(&buffer)?;
    loop {
        let mut length = [0; 4];
        stream.read_exact(&mut length)?;
        let mut buffer = BytesMut::from(&length[..]);
        buffer.resize(4 + u32::from_be_bytes(length) as usize, 0);
        stream.read_exact(&mut buffer[4..])?;
        let answer = Command::decode(frame::decode(&mut buffer, usize::MAX)?.unwrap())?;
        if answer.is_response() {
            return Ok(answer);
        }
    }
}

fn signed(mut command: Command, account: &str, secret: &str) -> Command {
    signature::sign(&mut command, account, secret.as_bytes());
    command
}

/// Repeats an attempt until it succeeds. On a busy machine, any request can meet an election.
fn retry<T>(mut attempt: impl FnMut() -> Result<T>) -> T {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        match attempt() {
            Ok(value) => return value,
            Err(error) => assert!(Instant::now() < deadline, "{error:#}"),
        }
        std::thread::sleep(RETRY_PAUSE);
    }
}

/// Repeats a request until it succeeds.
fn call_until_success(to: SocketAddr, account: &str, command: Command) -> Command {
    let command = signed(command, account, SECRET);
    retry(|| {
        let answer = call(&mut connect(Ipv4Addr::LOCALHOST, to)?, &command)?;
        ensure!(
            answer.code == response::SUCCESS,
            "{to} answers {} with {} {:?}",
            command.code,
            answer.code,
            answer.remark
        );
        Ok(answer)
    })
}

// --- the matrix ---

#[derive(Clone, Copy, Debug)]
struct Port {
    name: &'static str,
    server: Server,
    addr: SocketAddr,
}

/// Sends the samples to a group.
struct Matrix {
    ports: [Port; 4],
    /// The values of the placeholders in the samples.
    values: BTreeMap<String, String>,
    accounts: BTreeMap<Grants, String>,
    /// The open connections by source and destination. Callers take turns on them, so none may inherit another's permissions.
    connections: BTreeMap<(Ipv4Addr, SocketAddr), TcpStream>,
    /// The remarks of the answers to unauthenticated callers.
    unauthenticated_remarks: BTreeSet<Option<String>>,
    new_lanes: usize,
}

impl Matrix {
    /// Waits for a leader, and creates all that the samples refer to.
    fn set_up(group: &SecuredGroup) -> Self {
        let leader = retry(|| {
            let command = Command::request(request::GET_BROKER_CLUSTER_INFO, Ext::new());
            let info: ClusterInfo =
                fastjson::parse(&call_until_success(group.addrs[0].1, ADMIN, command).body)?;
            let leader = info.broker_addr_table.values().find_map(|broker| broker.broker_addrs.get(&0));
            ensure!(leader.is_some(), "no leader is registered");
            Ok(leader.unwrap().parse::<SocketAddr>()?)
        });
        let (follower, namesrv) = *group.addrs.iter().find(|(client, _)| *client != leader).unwrap();
        let ports = [
            Port { name: "leader", server: Server::Broker, addr: leader },
            Port { name: "follower", server: Server::Broker, addr: follower },
            Port {
                name: "VIP",
                server: Server::Broker,
                addr: SocketAddr::new(leader.ip(), leader.port() - 2),
            },
            Port { name: "name server", server: Server::Namesrv, addr: namesrv },
        ];
        let values = BTreeMap::from([("namesrv".to_owned(), namesrv.to_string())]);
        let mut matrix = Self {
            ports,
            values,
            accounts: BTreeMap::new(),
            connections: BTreeMap::new(),
            unauthenticated_remarks: BTreeSet::new(),
            new_lanes: 0,
        };
        for (addr, requests) in [(leader, &FILE.broker_setup), (namesrv, &FILE.namesrv_setup)] {
            for request in requests {
                call_until_success(addr, ADMIN, request.to_command(&matrix.values));
            }
        }
        let lane = json!({"+lane.base": "Stable", "+lane.rule": "5%"});
        for (name, attributes) in [("Stable", json!({})), ("Canary", lane.clone()), ("Leaving", lane)] {
            let body = json!({"groupName": name, "attributes": attributes}).to_string();
            let creation = Command::request(request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP, Ext::new());
            call_until_success(leader, ADMIN, creation.with_body(body));
        }
        matrix.store_message(&FILE.message, "");
        matrix.store_message(&FILE.half_message, "half_");
        for (caller, _) in all_samples().flat_map(|sample| sample.cells(sample.servers[0])) {
            if let Caller::Account(grants) = caller {
                matrix.create_account(grants);
            }
        }
        // A member that knows the last account has applied all changes before it.
        let last = matrix.create_account(vec![("Topic:Orders", vec!["All"])]);
        for (addr, code) in
            [(follower, request::GET_TOPIC_CONFIG), (namesrv, request::GET_ROUTEINFO_BY_TOPIC)]
        {
            call_until_success(addr, &last, find_sample(code).unwrap().request.to_command(&matrix.values));
        }
        matrix
    }

    /// Sends a message, and sets the placeholders for its position.
    fn store_message(&mut self, request: &Request, prefix: &str) {
        let fields = call_until_success(self.ports[0].addr, ADMIN, request.to_command(&self.values)).ext;
        let id = fields.get("msgId").unwrap().into_owned();
        // The last 16 hexadecimal digits of a message id are the physical offset.
        let offset = u64::from_str_radix(&id[id.len() - 16..], 16).unwrap().to_string();
        let values = [
            ("id", id),
            ("offset", offset),
            ("queue_offset", fields.get("queueOffset").unwrap().into_owned()),
        ];
        self.values.extend(values.map(|(name, value)| (format!("{prefix}{name}"), value)));
    }

    /// Returns the name of the account with these permissions, which is created if it is missing.
    fn create_account(&mut self, grants: Grants) -> String {
        if let Some(name) = self.accounts.get(&grants) {
            return name.clone();
        }
        let name = format!("matrix-{}", self.accounts.len());
        let subject = format!("User:{name}");
        let change = |code, field, body: Value| {
            let command = Command::request(code, [field].into_iter().collect()).with_body(body.to_string());
            call_until_success(self.ports[0].addr, ADMIN, command);
        };
        let user = json!({"username": name, "password": SECRET, "userType": "Normal"});
        change(request::AUTH_CREATE_USER, ("username", name.as_str()), user);
        if !grants.is_empty() {
            let entry = |(resource, actions): &_| json!({"resource": resource, "actions": actions, "decision": "Allow"});
            let policy =
                json!({"policyType": "Custom", "entries": grants.iter().map(entry).collect::<Vec<_>>()});
            change(
                request::AUTH_CREATE_ACL,
                ("subject", &subject),
                json!({"subject": subject, "policies": [policy]}),
            );
        }
        self.accounts.insert(grants, name.clone());
        name
    }

    /// Sends a request over the connection that all authenticated callers from this address share.
    fn call_shared(&mut self, from: Ipv4Addr, to: SocketAddr, command: &Command) -> Result<Command> {
        let mut stream = self.connections.remove(&(from, to)).map_or_else(|| connect(from, to), Ok)?;
        let answer = call(&mut stream, command)?;
        self.connections.insert((from, to), stream);
        Ok(answer)
    }

    /// Creates the state that a sample needs to succeed.
    fn prepare(&mut self, sample: &Sample, port: Port) -> Result<()> {
        for code in &sample.before {
            let command = find_sample(*code).unwrap().request.to_command(&self.values);
            self.call_shared(Ipv4Addr::LOCALHOST, port.addr, &signed(command, ADMIN, SECRET))?;
        }
        if sample.request.fields.values().any(|value| value == "$half_offset") {
            self.store_message(&FILE.half_message, "half_");
        }
        Ok(())
    }

    fn send(&mut self, sample: &Sample, port: Port, caller: &Caller) -> Result<Command> {
        let mut command = sample.request.to_command(&self.values);
        let body = String::from_utf8_lossy(&command.body);
        if body.contains(NEW_LANE) {
            self.new_lanes += 1;
            command.body = body.replace(NEW_LANE, &format!("{NEW_LANE}{}", self.new_lanes)).into();
        }
        // A failed authentication pauses a connection, so such a caller gets a new one.
        let call_alone = |command| call(&mut connect(Ipv4Addr::LOCALHOST, port.addr)?, &command);
        let (from, command) = match caller {
            Caller::Unsigned => return call_alone(command),
            Caller::WrongSecret => return call_alone(signed(command, ADMIN, "wrong-secret")),
            Caller::Account(grants) => (Ipv4Addr::LOCALHOST, signed(command, &self.accounts[grants], SECRET)),
            Caller::Admin => (Ipv4Addr::LOCALHOST, signed(command, ADMIN, SECRET)),
            Caller::Whitelisted => (WHITELISTED_ADDRESS, command),
        };
        self.call_shared(from, port.addr, &command)
    }

    /// Checks one cell. A denial or an answer with the sample's code is final. Other answers can come from an election.
    fn check(&mut self, sample: &Sample, port: Port, caller: &Caller, expected: Outcome) -> Result<()> {
        let cell = format!("{} {} by {caller:?} on the {} port", sample.request.code, sample.name, port.name);
        let answer = retry(|| {
            if expected == Outcome::Answered(sample.answer) && sample.servers.contains(&port.server) {
                self.prepare(sample, port)?;
            }
            let answer = self.send(sample, port, caller).map_err(|error| error.context(cell.clone()))?;
            let is_final = [
                response::NO_PERMISSION,
                response::REQUEST_CODE_NOT_SUPPORTED,
                response::SUCCESS,
                sample.answer,
            ];
            ensure!(
                is_final.contains(&answer.code),
                "{cell}: expected {expected:?}, got {} {:?}",
                answer.code,
                answer.remark
            );
            Ok(answer)
        });
        let remark = answer.remark.as_deref().unwrap_or_default();
        let is_bare_denial =
            answer.code == response::NO_PERMISSION && answer.ext.is_empty() && answer.body.is_empty();
        let is_expected = match (expected, caller) {
            (Outcome::Answered(code), _) => answer.code == code,
            // The remark tells a missing permission from a failed authentication.
            (Outcome::Forbidden, Caller::Account(grants)) => {
                is_bare_denial && remark.contains(&self.accounts[grants])
            }
            _ => {
                self.unauthenticated_remarks.insert(answer.remark.clone());
                is_bare_denial
            }
        };
        ensure!(is_expected, "{cell}: expected {expected:?}, got {} {remark:?}", answer.code);
        Ok(())
    }
}

#[test]
fn every_port_serves_exactly_the_permitted_callers() {
    let group = SecuredGroup::start().unwrap();
    let mut matrix = Matrix::set_up(&group);
    let mut failures = Vec::new();
    for sample in all_samples() {
        for port in matrix.ports {
            for (caller, expected) in sample.cells(port.server) {
                failures.extend(
                    matrix.check(sample, port, &caller, expected).err().map(|error| error.to_string()),
                );
            }
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
    assert_eq!(matrix.unauthenticated_remarks.len(), 1, "{:?}", matrix.unauthenticated_remarks);
}

// --- the documents ---

/// Returns the names of the samples for a server.
fn sample_names(server: Server) -> BTreeSet<&'static str> {
    let samples =
        FILE.samples.iter().filter(|sample| sample.servers.contains(&server) && sample.name != "unknown");
    samples.map(|sample| sample.name.as_str()).collect()
}

#[test]
fn every_request_code_has_a_sample() {
    let document = read("docs/reference/requests.md");
    let lists = document.lines().filter_map(|line| line.strip_suffix(" |")?.rsplit(" | ").next());
    let rows = lists.flat_map(|list| list.split(", ")).filter_map(|request| {
        let (name, code) = request.strip_suffix(')')?.split_once(" (")?;
        Some((code.parse::<i32>().ok()?, name))
    });
    let rows: BTreeMap<_, _> = rows.collect();
    assert_eq!(rows.values().copied().collect::<BTreeSet<_>>(), sample_names(Server::Broker));
    for (code, name) in rows {
        assert_eq!(find_sample(code).map(|sample| sample.name.as_str()), Some(name));
    }
    // The name server has no generated document, so its codes come from its handler.
    let handler = read("crates/namesrv/src/handler.rs");
    let uses = handler.split("request::").skip(1);
    let names = uses.filter_map(|rest| rest.split(|c: char| !c.is_ascii_uppercase() && c != '_').next());
    assert_eq!(names.filter(|name| !name.is_empty()).collect::<BTreeSet<_>>(), sample_names(Server::Namesrv));
}

/// Returns the recorded answers of a RocketMQ version in the notation of the table.
fn recorded_answers(recording: &str, code: i32, server: Server) -> String {
    let start = format!("{code}\t{}\t", format!("{server:?}").to_lowercase());
    let row = recording.lines().find_map(|line| line.strip_prefix(&start));
    let row = row.unwrap_or_else(|| {
        panic!("RocketMQ's answers to {code} are missing: run scripts/compat/security-matrix")
    });
    let cells = row.split('\t').map(|cell| match cell {
        "none" => "-",
        _ if cell.starts_with("denied:") => "x",
        _ => cell,
    });
    format!("`{}`", cells.collect::<Vec<_>>().join(" "))
}

/// Returns the label of a request, and the cells with its answers.
fn render_row(sample: &'static Sample, recordings: &[String]) -> (String, String) {
    let needs = sample.resources().into_iter().map(|(resource, actions)| {
        let resource = match resource.split_once(':').unwrap() {
            (kind, "*") => format!("all {kind}s"),
            (kind, _) => kind.to_owned(),
        };
        format!("{} {}", resource.to_lowercase(), actions.join("/"))
    });
    let mut needs: Vec<_> = needs.collect();
    needs.dedup();
    if needs.is_empty() {
        needs.push(if sample.needs_super_user() { "super user" } else { "any user" }.to_owned());
    }
    let ours = sample.documented_cells().into_iter().map(|(_, outcome)| match outcome {
        Outcome::Answered(code) => code.to_string(),
        Outcome::Unauthenticated | Outcome::Forbidden => "x".to_owned(),
    });
    let code = sample.request.code;
    let join_servers = |cell: &dyn Fn(Server) -> String| {
        sample.servers.iter().copied().map(cell).collect::<Vec<_>>().join(", ")
    };
    let mut cells = vec![
        join_servers(&|server| if server == Server::Broker { "B" } else { "N" }.to_owned()),
        format!("`{}`", ours.collect::<Vec<_>>().join(" ")),
    ];
    cells.extend(
        recordings.iter().map(|recording| join_servers(&|server| recorded_answers(recording, code, server))),
    );
    // The page on requests has the names and permissions of the broker's codes only.
    let label = if sample.servers.contains(&Server::Namesrv) {
        format!("{code} {} ({})", sample.name, needs.join(", "))
    } else {
        code.to_string()
    };
    (label, cells.join(" | "))
}

const MATRIX: &str = "cluster-tests/compat/security/matrix.md";
const LEGEND: &str = "\
Each cell has the answers to six callers: **no signature, wrong secret, without permission, with permission, administrator, \
whitelisted address**.
A number is the response code, `x` a denial, and `-` no answer. RaftMQ and RocketMQ 5.5.0 deny with code 16, and 4.9.7 with code 1.
B is the broker and N the name server. RaftMQ answers alike on a leader, on a follower and on the VIP port; on the other server, a code \
gets `x x 3 3 3 3`.
Where a request needs a super user, the fourth caller is an ordinary user with all permissions.
[The samples](README.md) describe the callers, and why some permitted requests get an error.
";

#[test]
fn documented_matrix_is_current() {
    let recordings = ROCKETMQ_VERSIONS
        .map(|version| read(&format!("cluster-tests/compat/security/rocketmq-{version}.tsv")));
    let mut samples: Vec<_> = FILE.samples.iter().collect();
    samples.sort_by_key(|sample| sample.request.code);
    let mut alike = BTreeMap::<String, Vec<String>>::new();
    for (label, answers) in samples.into_iter().map(|sample| render_row(sample, &recordings)) {
        alike.entry(answers).or_default().push(label);
    }
    let rows = alike
        .iter()
        .map(|(answers, labels)| format!("| {} | {} | {answers} |\n", labels.len(), labels.join(", ")));
    let rows = rows.collect::<Vec<_>>().concat();
    let [old, new] = ROCKETMQ_VERSIONS;
    let table = format!(
        "\n{LEGEND}\n| count | requests | server | RaftMQ | RocketMQ {old} | RocketMQ {new} |\n|---|---|---|---|---|---|\n{rows}\n"
    );
    let document = read(MATRIX);
    let (head, rest) = document.split_once("<!-- matrix -->\n").expect("the matrix has the start marker");
    let (written, tail) = rest.split_once("<!-- /matrix -->").expect("the matrix has the end marker");
    if std::env::var_os("UPDATE_DOCS").is_some() {
        let document = format!("{head}<!-- matrix -->\n{table}<!-- /matrix -->{tail}");
        return fs::write(Path::new(ROOT).join(MATRIX), document).unwrap();
    }
    assert!(written == table, "the matrix in {MATRIX} is outdated; run this test with UPDATE_DOCS=1");
}
