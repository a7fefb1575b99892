//! Runs every documented command against a cluster behind a mapped port, beside another one that must not
//! hear of it.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::process::Stdio;

use raftmq_cluster_tests::harness::{Group, GroupOptions, NODE_IDS, PortBlock, PortKind};
use serde_json::Value;

use crate::TIMEOUT;
use crate::folder::Folder;

/// The examples with these words name files or name servers, and no node.
const OTHER_PLACES: [&str; 6] = ["context", "completion", "--dir", "backup", "--from old", "cluster drain"];
/// The commands that have no `--json`, or whose example names no node, with their status at a mapped leader.
const PLAIN_COMMANDS: [(&str, i32); 12] = [
    ("backup copy", 0),
    ("log verify", 0),
    ("config set retention_hours 500", 0),
    ("config import acl.yml", 0),
    ("cluster finish-upgrade", 0),
    ("user list --broker broker-a", 0),
    ("restore copy --topic Saved", 2),
    ("cluster drain broker-a", 2),
    ("migrate plan", 2),
    ("migrate status --json", 2),
    ("send Saved x", 2),
    ("bench --seconds 1", 2),
];

/// Returns the words of each command in the table of tasks, which has an example of every command.
fn documented_commands() -> Vec<Vec<&'static str>> {
    let tasks = include_str!("../../../docs/reference/cli.md").split("\n## Tasks").nth(1).unwrap();
    let rows = tasks.lines().filter(|line| line.starts_with("| ") && !line.starts_with("| task"));
    let lines = rows.filter_map(|row| row.split(" | `").nth(1)?.split('`').next());
    let words = |line: &'static str| {
        let parts = line.split('\'').enumerate();
        parts.flat_map(|(at, part)| if at % 2 == 1 { vec![part] } else { part.split_whitespace().collect() })
    };
    let own = lines
        .filter(|line| !line.starts_with("log ") && !OTHER_PLACES.iter().any(|other| line.contains(other)));
    own.map(|line| words(line).filter(|word| *word != "--json").collect()).collect()
}

/// Maps a port to a node, and answers in chunks as proxies do. From outside, the addresses that the nodes
/// report belong to `other`.
fn map_port(node: SocketAddr, reported: Vec<String>, other: SocketAddr) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let mapped = listener.local_addr().unwrap().to_string();
    std::thread::spawn(move || {
        for mut client in listener.incoming().flatten() {
            let Ok(mut inner) = TcpStream::connect(node) else { return };
            let mut upwards = (client.try_clone().unwrap(), inner.try_clone().unwrap());
            std::thread::spawn(move || std::io::copy(&mut upwards.0, &mut upwards.1));
            let mut answer = Vec::new();
            inner.read_to_end(&mut answer).unwrap();
            // The bytes of the log pass as they are.
            if let Some(text) = str::from_utf8(&answer).ok().filter(|text| text.ends_with('}')) {
                let (head, body) = text.split_once("\r\n\r\n").unwrap();
                let body =
                    reported.iter().fold(body.to_owned(), |body, own| body.replace(own, &other.to_string()));
                let status = head.lines().next().unwrap();
                let chunks = format!("{:x}\r\n{body}\r\n0\r\n\r\n", body.len());
                answer = format!("{status}\r\nTransfer-Encoding: chunked\r\n\r\n{chunks}").into();
            }
            client.write_all(&answer).unwrap();
        }
    });
    mapped
}

#[test]
fn commands_reach_only_their_target_and_end_as_the_table_says() {
    let folder = Folder::new();
    std::fs::write(folder.path("key"), "a key that is long enough for secrets").unwrap();
    std::fs::write(folder.path("acl.yml"), "accounts:\n- accessKey: imported\n  secretKey: abcdefgh")
        .unwrap();
    let flags = vec!["--acl-key-file".to_owned(), folder.path("key").display().to_string()];
    let mut group = Group::start(&GroupOptions { flags, ..GroupOptions::default() }).unwrap();
    group.wait_all_caught_up(TIMEOUT).unwrap();
    let other = TcpListener::bind("127.0.0.1:0").unwrap();
    other.set_nonblocking(true).unwrap();
    let other_addr = other.local_addr().unwrap();
    let ports = [PortKind::Admin, PortKind::NameServer];
    let reported =
        NODE_IDS.into_iter().flat_map(|id| ports.map(|kind| group.node(id).addr(kind).to_string()));
    let mapped = map_port(group.node(3).addr(PortKind::Admin), reported.collect(), other_addr);
    let unused = PortBlock::reserve().unwrap();
    let nobody = unused.addr(PortKind::Admin).to_string();
    folder.expect(&format!("context add mapped --addr {mapped}"), 0, "mapped");
    folder.expect(&format!("context add other --addr {other_addr} --namesrv {other_addr}"), 0, "other");
    folder.expect("context select other", 0, "* other");
    folder.expect("member transfer 3 --context mapped", 0, "leader");
    folder.expect("topic create Saved --context mapped", 0, "created");
    folder.expect(&format!("send Saved x --namesrv {}", group.name_servers()), 0, "offset 0");
    for (line, status) in PLAIN_COMMANDS {
        for (address, status) in [(&mapped, status), (&nobody, 5)] {
            let output = folder.command(line).env("RAFTMQ_CLIENT_ADDR", address).output().unwrap();
            assert_eq!(output.status.code(), Some(status), "{line}: {output:?}");
        }
        assert!(other.accept().is_err(), "{line} has reached the other cluster");
    }
    folder.expect(&format!("migrate status --from {nobody}"), 5, "name server");
    folder.expect("member transfer 1 --context mapped", 0, "leader");
    for line in ["send Saved x", "restore copy --topic Saved --into Copy", "migrate plan"] {
        folder.expect(&format!("{line} --context mapped --namesrv {other_addr}"), 2, "advertises");
    }
    let leader = group.node(1).addr(PortKind::Admin);
    folder.expect(&format!("backup copy --addr {mapped},{leader}"), 0, "is complete");
    folder.expect(&format!("topic list --context mapped --addr {other_addr}"), 2, "give only one");
    folder.expect("topic delete Unknown --context mapped", 3, "there is no topic");
    folder.expect("settings set unused_group_hours 9 --context mapped", 0, "deleted for good");
    folder.expect("member transfer 9 --context mapped", 3, "no member");
    folder.expect("member remove 9 --context mapped", 3, "no member");
    folder.expect("config set retention_hours 500 --context mapped", 0, "has retention_hours = 500");
    folder.expect("cluster finish-upgrade --context mapped", 0, "is finished");
    folder.expect("config import acl.yml --broker broker-a --context mapped", 0, "1 user is imported");
    folder.expect("admin health --context mapped", 0, "ok");

    let mut done = 0;
    for (turn, mut words) in documented_commands().into_iter().enumerate() {
        let is_client = words[0] == "message" && ["send", "receive"].contains(&words[1]);
        words.push("--json");
        words.extend((!is_client).then_some("--yes"));
        // No node 4 will come.
        words.extend((words[0] == "member").then_some("--force"));
        let mut command = folder.command("");
        command.args(&words).env("RAFTMQ_CLIENT_ADDR", other_addr.to_string());
        match turn % 3 {
            0 => command.args(["--addr", &mapped]),
            1 => command.args(["--context", "mapped"]),
            _ => command.env("RAFTMQ_CLIENT_ADDR", &mapped),
        };
        let output = command.output().unwrap();
        let error = String::from_utf8_lossy(&output.stderr);
        match output.status.code().unwrap() {
            0 => done += usize::from(serde_json::from_slice::<Value>(&output.stdout).unwrap().is_object()),
            2 => assert!(is_client && error.contains("--namesrv"), "{words:?}: {error}"),
            status => assert!([3, 6].contains(&status) && !error.contains("{\""), "{words:?}: {output:?}"),
        }
        assert!(other.accept().is_err(), "{words:?} has reached the other cluster");
        let output = folder.command("").args(&words).args(["--addr", &nobody]).output().unwrap();
        assert_eq!(output.status.code(), Some(5), "{words:?}: {output:?}");
    }
    assert!(done >= 20, "only {done} commands have succeeded");
    folder.expect("member remove 2 --context mapped", 0, &format!("DefaultCluster at {mapped}"));
    assert!(other.accept().is_err());
}

#[test]
fn refused_connection_names_the_selected_context() {
    let folder = Folder::new();
    let ports = PortBlock::reserve().unwrap();
    let closed = ports.addr(PortKind::Admin);
    folder.expect(&format!("context add shop --addr {closed} --namesrv {closed}"), 0, "");
    folder.expect("context select shop", 0, "");
    for command in ["topic list", "member list", "send Orders coffee"] {
        folder.expect(command, 5, "(in the context shop)");
    }
}

#[test]
fn variables_precede_the_selected_context_and_that_the_default() {
    let mut folder = Folder::new();
    folder.expect("context add a --addr a:1", 0, "");
    folder.expect("context add b --addr http://b:1/", 0, "");
    folder.expect("context add b --addr b:2", 6, "exists");
    folder.expect("context select a", 0, "a:1, from the context a");
    folder.expect("context unselect", 0, "127.0.0.1:8081, from the default");
    folder.expect("context select a", 0, "");
    folder.expect("context list", 0, "* a");
    folder.set_variable("RAFTMQ_CLIENT_CONTEXT", "b");
    folder.expect("context show", 0, "b:1, from the context b");
    folder.set_variable("RAFTMQ_CLIENT_TOKEN", "ann:12345678");
    folder.expect("context show", 0, "as ann");
    folder.expect("context show --context a", 0, "a:1, from the context a, without a login");
    folder.expect("context remove b", 0, "");
    folder.expect("context show", 3, "there is no context");
    folder.set_variable("RAFTMQ_CLIENT_ADDR", "c:1");
    folder.expect("context show", 0, "c:1, from RAFTMQ_CLIENT_ADDR");
}

#[test]
fn login_of_the_selected_context_goes_only_to_its_own_nodes() {
    let mut folder = Folder::new();
    let mut add = folder.command("context add a --addr a:1,a:2");
    assert!(add.env("RAFTMQ_CLIENT_TOKEN", "ann:12345678").output().unwrap().status.success());
    folder.expect("context select a", 0, "");
    folder.expect("context show --addr a:2", 0, "a:2, from the context a, as ann");
    folder.expect("context show --addr a:2,b:1", 0, "from a flag, without a login");
    folder.set_variable("RAFTMQ_CLIENT_TOKEN", "bob:12345678");
    folder.expect("context show --addr a:2", 0, "from the context a, as bob");
    folder.expect("context show --addr b:1", 0, "from a flag, as bob");
}

#[test]
fn key_file_in_a_variable_replaces_the_login_of_the_selected_context() {
    let mut folder = Folder::new();
    let mut add = folder.command("context add a --addr a:1,a:2");
    assert!(add.env("RAFTMQ_CLIENT_TOKEN", "ann:12345678").output().unwrap().status.success());
    folder.expect("context select a", 0, "");
    folder.expect("context show", 0, "as ann");
    std::fs::write(folder.path("acl.key"), "0123456789abcdef").unwrap();
    folder.set_variable("RAFTMQ_CLIENT_ACL_KEY_FILE", "acl.key");
    for line in ["context show", "context show --addr a:2"] {
        let shown = folder.expect(line, 0, "from the context a, as ");
        assert!(!shown.contains("as ann"), "{shown}");
    }
}

#[test]
fn refusal_of_a_running_node_is_reported_instead_of_the_nodes_that_are_down() {
    let folder = Folder::new();
    let ports = PortBlock::reserve().unwrap();
    let closed = ports.addr(PortKind::Admin);
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let running = listener.local_addr().unwrap();
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let mut lines = BufReader::new(&stream).lines().map_while(Result::ok);
            lines.find(String::is_empty);
            let answer = "HTTP/1.1 503 Service Unavailable\r\nContent-Length: 14\r\n\r\nI am not ready";
            std::io::Write::write_all(&mut &stream, answer.as_bytes()).unwrap_or_default();
        }
    });
    for addresses in [format!("{running},{closed}"), format!("{closed},{running}")] {
        folder.expect(&format!("member list --addr {addresses}"), 5, "I am not ready");
    }
}

#[test]
fn commands_lose_no_message_unseen() {
    let mut group = Group::start(&GroupOptions::default()).unwrap();
    group.wait_all_caught_up(TIMEOUT).unwrap();
    let mut folder = Folder::new();
    folder.set_variable("RAFTMQ_CLIENT_ADDR", &group.node(1).addr(PortKind::Admin).to_string());
    std::fs::write(folder.path("lines"), (0..50).map(|n| format!("m{n}\r")).collect::<String>()).unwrap();
    folder.expect("topic create T --queues 1", 0, "created");
    crate::folder::wait_until("the route", || folder.run("receive T").0 == 0);
    folder.expect("send T --file lines --queue broker-a/0", 0, "offset 49");
    let mut ignored = folder.command("receive T --group g").stdout(Stdio::piped()).spawn().unwrap();
    std::process::Command::new("sleep").arg("8").stdin(ignored.stdout.take().unwrap()).status().unwrap();
    ignored.wait().unwrap();
    let mut receiver = folder.command("receive T --group g").stdout(Stdio::piped()).spawn().unwrap();
    let first = BufReader::new(receiver.stdout.take().unwrap()).lines().next().unwrap().unwrap();
    assert!(receiver.wait().unwrap().success() && first.starts_with("m0\t"));
    assert_eq!(folder.expect("receive T --group g --limit 2", 0, "m1\t").matches('\t').count(), 2);
    assert_eq!(folder.expect("receive T --group g", 0, "m3\t").matches('\t').count(), 47);
    folder.expect("send T x --queue 99", 3, "not stored");
    folder.expect("send T x --queue 0 --key later --delay 1h", 0, "broker-a/0 delayed");
    let timeline = || folder.run("message timeline --key later --topic T").1;
    crate::folder::wait_until("the waiting message", || timeline().contains("scheduled"));
    let mut other = Group::start(&GroupOptions::default()).unwrap();
    other.wait_all_caught_up(TIMEOUT).unwrap();
    let mixed = format!(
        "receive T --addr {} --namesrv {}",
        other.node(1).addr(PortKind::Admin),
        group.name_servers()
    );
    folder.expect(&mixed, 2, "lead to another cluster");
    folder.expect("group create paused", 0, "");
    folder.expect("group change paused --enabled false --yes", 0, "");
    folder.expect("receive T --group paused", 4, "paused");
    folder.expect("group create held", 0, "");
    folder.expect("group pause held", 0, "");
    let mut held = folder
        .command("receive T --group held")
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut hints = BufReader::new(held.stderr.take().unwrap()).lines();
    assert!(hints.any(|line| line.unwrap().contains("raftmq group show held")));
    folder.expect("group resume held", 0, "");
    assert!(held.wait().unwrap().success());
    folder.expect("receive Unknown", 3, "there is no topic");
    folder.expect("settings set expiry_paused true", 0, "");
    for change in ["topic change T --attribute retention.ms=1", "settings set expiry_paused false"] {
        folder.expect(change, 0, "This lets up to 50 messages expire.");
    }
}

#[test]
fn missing_permission_has_one_exit_status() {
    let node = crate::security::SecureNode::start("--tls permissive");
    let mut folder = Folder::new();
    folder.set_variable("RAFTMQ_CLIENT_TOKEN", &node.manage("user add viewer --role view"));
    folder.set_variable("RAFTMQ_CLIENT_ADDR", &node.address(PortKind::Admin));
    node.manage("topic create T");
    for line in ["send T x", "receive T", "backup copy", "log verify", "user list", "member transfer 1"] {
        folder.expect(line, 4, "");
    }
}
