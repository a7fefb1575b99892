//! Tests of the files that `raftmq init` writes. scripts/compat/lost-host runs groups from them.

use std::os::unix::fs::PermissionsExt;

use clap::Parser;
use raftmq_world::World;
use tempfile::TempDir;

use super::files::SERVICE_UNIT;
use super::*;
use crate::cli::config::check_start;
use crate::config::{BrokerArgs, SettingFlags, Sources};

const HOSTS: &str = "10.0.0.1 10.0.0.2 10.0.0.3";

#[derive(Parser)]
struct Command {
    #[command(flatten)]
    args: InitArgs,
}

fn parse(words: &[&str], out: &Path) -> Result<InitArgs, clap::Error> {
    Ok(Command::try_parse_from([&["init", "--out", out.to_str().unwrap()], words].concat())?.args)
}

fn args(hosts: &[&str], out: &Path) -> InitArgs {
    parse(hosts, out).unwrap()
}

fn init(out: &TempDir, line: &str) -> anyhow::Result<String> {
    let words: Vec<_> = line.split(' ').collect();
    write_files(&parse(&words, out.path())?, World::system().clock.now_ms())
}

fn read(out: &TempDir, file: &str) -> String {
    fs::read_to_string(out.path().join(file)).unwrap()
}

fn checked_settings(out: &TempDir, id: u64) -> BrokerArgs {
    let flags = SettingFlags::of_file(node_dir(out.path(), id).join("raftmq.toml"));
    let args = Sources::read(flags, false).unwrap().resolve().unwrap().args;
    check_start(&args, &World::system()).unwrap();
    args
}

#[test]
fn every_node_gets_valid_settings_and_the_same_private_secret() {
    let out = tempfile::tempdir().unwrap();
    let init = args(&["10.0.0.1", "mq2.example.com", "fd00::3"], out.path());
    run(&init, 0).unwrap();
    let secrets = [(1, "10.0.0.1:10911"), (2, "mq2.example.com:10911"), (3, "[fd00::3]:10911")].map(
        |(id, advertise)| {
            let flags = SettingFlags::of_file(out.path().join(format!("node-{id}/raftmq.toml")));
            let args = Sources::read(flags, false).unwrap().resolve().unwrap().args;
            check_start(&args, &World::system()).unwrap();
            assert_eq!((args.id, args.advertise.as_deref(), args.peers.len()), (id, Some(advertise), 3));
            assert!(args.vip);
            assert!(args.exposure().unwrap().contains("gives every caller the rights of an operator"));
            let secret = args.secret_file.unwrap();
            assert_eq!(secret.metadata().unwrap().permissions().mode() & 0o777, 0o600);
            fs::read(secret).unwrap()
        },
    );
    assert!(secrets[0] == secrets[1] && secrets[1] == secrets[2]);
    assert!(run(&init, 0).unwrap_err().to_string().contains("is not empty"));
}

#[test]
fn secured_node_has_valid_files_but_not_the_key_of_the_authority() {
    let (out, world) = (tempfile::tempdir().unwrap(), World::system());
    run(
        &InitArgs { secure: true, ..args(&["mq1.example.com", "fd00::2"], out.path()) },
        world.clock.now_ms(),
    )
    .unwrap();
    for node in ["node-1", "node-2"].map(|name| out.path().join(name)) {
        let flags = SettingFlags::of_file(node.join("raftmq.toml"));
        let args = Sources::read(flags, false).unwrap().resolve().unwrap().args;
        check_start(&args, &world).unwrap();
        assert!(args.exposure().is_none() && !node.join("ca.key").exists());
        for private in ["node.key", "acl.key", "plain_acl.yml"] {
            assert_eq!(node.join(private).metadata().unwrap().permissions().mode() & 0o777, 0o600);
        }
    }
}

#[test]
fn wrong_hosts_are_refused() {
    for host in ["", "0.0.0.0", "::", "a:10911", "a b", "a\"b", "10.0.0.300"] {
        assert!(parse_host(host).is_err(), "{host}");
    }
    assert!(
        run(&args(&["a", "b", "a"], Path::new("nowhere")), 0)
            .unwrap_err()
            .to_string()
            .contains("a is given twice")
    );
}

/// The tests with a system call filter read the template, so the plain unit must have the same limits.
#[test]
fn unit_and_template_have_the_same_limits() {
    let limits = |unit: &'static str| {
        let lines = unit.lines().skip_while(|line| !line.starts_with("Restart="));
        lines
            .filter(|line| !line.starts_with('#') && !line.starts_with("StateDirectory="))
            .collect::<Vec<_>>()
    };
    assert!(limits(SERVICE_UNIT).contains(&"User=raftmq"));
    assert_eq!(limits(SERVICE_UNIT), limits(include_str!("../../../scripts/systemd/raftmq@.service")));
}

#[test]
fn replaced_host_leaves_the_files_of_a_floating_address() {
    let out = TempDir::new().unwrap();
    let text = init(&out, &format!("{HOSTS} --floating 10.0.0.99 --interface ens3")).unwrap();
    assert!(text.contains("name servers: 10.0.0.99:9876\n") && !text.contains("30 s"), "{text}");
    let text = init(&out, "--add 10.0.0.4 --replace 10.0.0.1").unwrap();
    assert!(text.contains("raftmq member replace 1 4 --addr 10.0.0.2:8081"), "{text}");
    assert_eq!(checked_settings(&out, 4).join.unwrap(), ["10.0.0.2:8081", "10.0.0.3:8081"]);
    for id in 2..=4 {
        assert_eq!(checked_settings(&out, id).advertise.as_deref(), Some("10.0.0.99:10911"));
        let file = read(&out, &format!("node-{id}/keepalived.conf"));
        assert!(file.contains(&format!("unicast_src_ip 10.0.0.{id}\n")) && !file.contains('@'), "{file}");
        assert_eq!([1, 2, 3, 4].map(|host| file.matches(&format!("10.0.0.{host}\n")).count()), [0, 1, 1, 1]);
    }
}

#[test]
fn added_host_shares_the_secrets_and_the_balancer() {
    let out = TempDir::new().unwrap();
    init(&out, &format!("{HOSTS} --secure --balancer 10.0.0.99")).unwrap();
    let text = init(&out, "--add mq7.example.com --id 7").unwrap();
    assert!(text.contains("raftmq member add 7") && !text.contains("plain_acl.yml"), "{text}");
    assert!(text.contains("security/admin.env"), "{text}");
    assert!(checked_settings(&out, 7).exposure().is_none());
    for file in ["secret", "acl.key", "ca.pem"] {
        assert_eq!(read(&out, &format!("node-7/{file}")), read(&out, &format!("node-1/{file}")));
    }
    assert!(read(&out, "node-7/raftmq.toml").contains("proxy_protocol_from = [\"10.0.0.99\"]"));
    let file = read(&out, "balancer/haproxy.cfg");
    for part in [
        "send-proxy-v2",
        "check-ssl",
        "timeout connect 500ms",
        "check inter 500ms",
        "mq7.example.com:9876 track",
        "bind 0.0.0.0:8081",
    ] {
        assert!(file.contains(part), "{part} in {file}");
    }
    fs::remove_dir_all(out.path().join("security")).unwrap();
    assert!(init(&out, "--add 10.0.0.8").unwrap_err().to_string().contains("ca.key"));
    assert!(!node_dir(out.path(), 8).exists());
}

#[test]
fn balancer_gets_neither_an_open_http_port_nor_headers_that_nodes_refuse() {
    let out = TempDir::new().unwrap();
    init(&out, &format!("{HOSTS} --balancer mq.example.com")).unwrap();
    let file = read(&out, "balancer/haproxy.cfg");
    assert!(!file.contains("send-proxy") && !file.contains("0.0.0.0:8081") && !file.contains('@'), "{file}");
}

#[test]
fn host_joins_the_cluster_unless_the_address_floats() {
    let out = TempDir::new().unwrap();
    init(&out, &format!("{HOSTS} --balancer 10.0.0.99")).unwrap();
    let text = init(&out, "--add 10.0.0.4 --join-cluster").unwrap();
    assert!(text.contains("raftmq cluster rebalance --addr 10.0.0.1:8081"), "{text}");
    assert_eq!(
        checked_settings(&out, 4).join_cluster.unwrap(),
        ["10.0.0.1:8081", "10.0.0.2:8081", "10.0.0.3:8081"]
    );
    let file = read(&out, "balancer/haproxy.cfg");
    let (first, last) = checked_settings(&out, 4).group_ports().unwrap();
    assert!(file.contains(&format!("bind 0.0.0.0:{}-{last}\n", first - 2)), "{file}");
    assert!(file.contains("server node-4 10.0.0.4 track nodes/node-4"), "{file}");

    let out = TempDir::new().unwrap();
    init(&out, &format!("{HOSTS} --floating 10.0.0.99 --interface ens3")).unwrap();
    assert!(init(&out, "--add 10.0.0.4 --join-cluster").unwrap_err().to_string().contains("floating"));
}

#[test]
fn directory_of_an_earlier_release_takes_a_host() {
    let out = TempDir::new().unwrap();
    assert!(init(&out, HOSTS).unwrap().contains("sends can fail for"));
    fs::remove_file(out.path().join("group.json")).unwrap();
    let text = init(&out, "--add fd00::4 --replace 10.0.0.3").unwrap();
    assert!(text.contains("10.0.0.1:9876;10.0.0.2:9876;[fd00::4]:9876"), "{text}");
    assert!(text.contains("The Debian package has done only the first step"), "{text}");
    assert_eq!(checked_settings(&out, 4).advertise.as_deref(), Some("[fd00::4]:10911"));
}

#[test]
fn wrong_addresses_and_additions_write_nothing() {
    let out = TempDir::new().unwrap();
    assert!(init(&out, "--add d").unwrap_err().to_string().contains("has no files of a broker group"));
    init(&out, "a").unwrap();
    for (line, cause) in [
        ("a b --balancer b", "b is a node"),
        ("a b --floating 10.0.0.9", "--interface"),
        ("a b --floating 10.0.0.9 --interface eth0", "keepalived cannot use a"),
        ("10.0.0.1 10.0.0.2 --floating fd00::9 --interface eth0", "keepalived cannot use"),
        ("a b --floating 10.0.0.9/24 --interface eth0", "prefix length"),
        ("a A", "A is given twice"),
        ("a 127.0.0.1", "a cannot reach another host at 127.0.0.1"),
        ("a b --balancer localhost", "a cannot reach another host at localhost"),
        ("a b --balancer 224.0.0.1", "expected a host name"),
        ("10.0.0.1 10.0.0.2 --balancer fd00::9", "same version of IP"),
        ("a b --replace a", "cannot be used with"),
        ("--add d --secure", "cannot be used with"),
        ("--add a", "in the broker group already"),
        ("--remove a", "the only host"),
        ("--remove c", "give --remove one of"),
        ("--remove a --add d", "cannot be used with"),
        ("--add d --id 1", "above 1"),
        ("--add d --replace c", "not in the broker group"),
        ("--add d --replace a", "no host would be left"),
    ] {
        let error = init(&out, line).unwrap_err().to_string();
        assert!(error.contains(cause), "{line}: {error}");
        assert_eq!(fs::read_dir(out.path()).unwrap().count(), 2, "{line}");
    }
}

#[test]
fn removed_host_leaves_all_files_and_its_id_stays_unused() {
    for address in ["", " --balancer 10.0.0.99 --secure", " --floating 10.0.0.99 --interface ens3"] {
        let out = TempDir::new().unwrap();
        init(&out, &format!("{HOSTS}{address}")).unwrap();
        for id in [1, 3] {
            let text = init(&out, &format!("--remove 10.0.0.{id}")).unwrap();
            assert!(
                text.contains("systemctl disable") && !text.contains(&format!("10.0.0.{id}:9876")),
                "{text}"
            );
            fs::remove_dir_all(node_dir(out.path(), id)).unwrap();
        }
        let shared = ["balancer/haproxy.cfg", "node-2/keepalived.conf", "group.json"];
        for text in shared.iter().flat_map(|file| fs::read_to_string(out.path().join(file))) {
            assert_eq!(
                [1, 2, 3].map(|id| text.contains(&format!("10.0.0.{id}"))),
                [false, true, false],
                "{text}"
            );
        }
        init(&out, "--add 10.0.0.4").unwrap();
        assert_eq!(checked_settings(&out, 4).join.unwrap(), ["10.0.0.2:8081"]);
    }
}
