//! `raftmq init`: writes the settings, the secret and the systemd units for each host of a new group.

#![expect(clippy::disallowed_methods, reason = "writes ordinary files for an operator")]

use std::fs;
use std::net::{IpAddr, Ipv6Addr};
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};

use crate::config::values::{client_address, is_plain_name};
use crate::output::print_line;
use crate::security::secret_file::{new_secret, write_private};
use crate::security::setup::{NODE_FILES, SecurityFolder, node_settings};

const SERVICE_UNIT: &str = include_str!("../../../packaging/systemd/raftmq.service");
const SOCKET_UNIT: &str = include_str!("../../../packaging/systemd/raftmq.socket");

#[derive(clap::Args, Clone, Debug)]
#[command(after_help = "Example: raftmq init 10.0.0.1 10.0.0.2 10.0.0.3")]
pub(crate) struct InitArgs {
    /// The name or IP address of each host, by which clients and the other hosts reach it. Three hosts survive the loss of one,
    /// and five the loss of two
    #[arg(required = true, value_name = "HOST", value_delimiter = ',', value_parser = parse_host)]
    hosts: Vec<String>,
    /// The directory to create, with a folder for each host
    #[arg(long, value_name = "DIR", default_value = "raftmq-nodes")]
    out: PathBuf,
    /// The cluster's name
    #[arg(long, value_name = "NAME", default_value = "DefaultCluster", value_parser = parse_name)]
    cluster: String,
    /// The group's name for clients
    #[arg(long, value_name = "NAME", default_value = "broker-a", value_parser = parse_name)]
    broker_name: String,
    /// Turn on TLS and access control: create certificates, an administrator and a client account
    #[arg(long)]
    secure: bool,
}

/// Returns a host as it is written before a port.
fn parse_host(text: &str) -> Result<String, String> {
    let host = text.parse::<Ipv6Addr>().map_or_else(|_| text.to_owned(), |ip| format!("[{ip}]"));
    let is_wildcard = host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok_and(|ip| ip.is_unspecified());
    if is_wildcard || client_address(&format!("{host}:1")).is_err() {
        return Err("expected a host name or an IP address without a port, such as 10.0.0.1".to_owned());
    }
    Ok(host)
}

fn parse_name(text: &str) -> Result<String, String> {
    if is_plain_name(text) {
        Ok(text.to_owned())
    } else {
        Err("expected letters, digits, -, _ and .".to_owned())
    }
}

impl InitArgs {
    /// Returns the IP address that stands for all addresses of `host`.
    fn wildcard(host: &str) -> &'static str {
        if host.starts_with('[') { "[::]" } else { "0.0.0.0" }
    }

    fn name_servers(&self) -> Vec<String> {
        self.hosts.iter().map(|host| format!("{host}:9876")).collect()
    }

    /// Returns the `raftmq.toml` of a node.
    fn settings(&self, id: usize, host: &str) -> String {
        let (Self { cluster, broker_name, .. }, any) = (self, Self::wildcard(host));
        let peers: Vec<_> =
            (1..).zip(&self.hosts).map(|(id, host): (usize, _)| format!("{id}={host}:10912")).collect();
        let name_servers = self.name_servers();
        let (admin_advice, security) = match self.secure {
            true => ("", format!("max_connections_per_address = 2000\n{}", node_settings())),
            false => (
                "# This port changes the group without a password: admit only operators, monitoring and the other nodes.\n",
                String::new(),
            ),
        };
        format!(
            "# The settings of node {id}. `raftmq config explain` lists all settings, and `raftmq config check` checks this file.\n\
             id = {id}\n\
             dir = \"/var/lib/raftmq\"\n\
             advertise = \"{host}:10911\"\n\n\
             # raftmq.socket has the first two addresses as well.\n\
             listen = \"{any}:10911\"\n\
             namesrv_listen = \"{any}:9876\"\n\
             raft = \"{any}:10912\"\n\
             {admin_advice}admin = \"{any}:8081\"\n\n\
             # The rest is the same on all nodes.\n\
             cluster = \"{cluster}\"\n\
             broker_name = \"{broker_name}\"\n\
             peers = {peers:?}\n\
             namesrv = {name_servers:?}\n\
             secret_file = \"secret\"\n\
             found = true\n{security}\n\
             # Settings of the group, such as this one, apply when it is created.\n\
             # Afterwards `raftmq settings set` changes them.\n\
             # retention_hours = 72\n"
        )
    }

    fn write_node(&self, dir: &Path, (id, host): (usize, &str), secret: &[u8]) -> anyhow::Result<()> {
        fs::create_dir_all(dir).with_context(|| format!("create {}", dir.display()))?;
        let socket_unit = SOCKET_UNIT.replace("0.0.0.0", Self::wildcard(host));
        for (name, text) in [
            ("raftmq.toml", &*self.settings(id, host)),
            ("raftmq.service", SERVICE_UNIT),
            ("raftmq.socket", &socket_unit),
        ] {
            fs::write(dir.join(name), text).with_context(|| format!("write {}", dir.join(name).display()))?;
        }
        write_private(&dir.join("secret"), secret)
    }
}

pub(crate) fn run(args: &InitArgs, now_ms: i64) -> anyhow::Result<()> {
    let (hosts, out) = (&args.hosts, args.out.display());
    let repeated = hosts.iter().enumerate().find(|(at, host)| hosts[..*at].contains(host));
    if let Some((_, host)) = repeated {
        anyhow::bail!(
            "{host} is given twice: name each host once, or run `raftmq cluster up` for three nodes on one machine"
        );
    }
    let is_used = fs::read_dir(&args.out).is_ok_and(|mut entries| entries.next().is_some());
    ensure!(
        !is_used,
        "{out} is not empty, and may hold the secret of a running group: choose another directory with --out"
    );
    let secret = new_secret()?;
    let folder = SecurityFolder::within(&args.out)?;
    let secrets = args.secure.then(|| folder.create_accounts(now_ms)).transpose()?;
    for (id, host) in (1..).zip(hosts) {
        let dir = args.out.join(format!("node-{id}"));
        args.write_node(&dir, (id, host), &secret)?;
        if let Some(secrets) = &secrets {
            folder.write_node(&dir, &format!("node-{id}"), std::slice::from_ref(host), secrets, now_ms)?;
        }
        print_line(format_args!("{} is for {host}", dir.display()))?;
    }
    if hosts.len() < 3 {
        print_line("\nA group of fewer than three hosts stops when it loses any of them.")?;
    }
    if let Some(secrets) = &secrets {
        print_line(format_args!(
            "{} is for you: it has the key that renews certificates",
            folder.path.display()
        ))?;
        print_line(folder.client_settings(secrets).trim_end())?;
    }
    let more_files =
        NODE_FILES.iter().filter(|_| args.secure).map(|(_, file)| format!(" {file}")).collect::<String>();
    Ok(print_line(format_args!(
        "\nCopy each folder to its host, and run this in it as root. The Debian package has done the first two steps.\n\n  \
         useradd --system --no-create-home --shell /usr/sbin/nologin raftmq\n  \
         install -m 644 raftmq.service raftmq.socket /etc/systemd/system/\n  \
         install -D -m 640 -g raftmq -t /etc/raftmq raftmq.toml secret{more_files}\n  \
         raftmq doctor\n  \
         systemctl daemon-reload\n  \
         systemctl enable --now raftmq.socket raftmq.service\n\n\
         The group is created once all hosts run. Give clients these name servers: {}",
        args.name_servers().join(";")
    ))?)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use raftmq_world::World;

    use super::*;
    use crate::cli::config::check_start;
    use crate::config::{SettingFlags, Sources};

    fn args(hosts: &[&str], out: &Path) -> InitArgs {
        let hosts = hosts.iter().map(|host| parse_host(host).unwrap()).collect();
        InitArgs { hosts, out: out.to_owned(), cluster: "C".into(), broker_name: "b".into(), secure: false }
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
}
