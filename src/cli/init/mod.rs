//! `raftmq init`: writes the files for each host of a new group, and adds or removes hosts later.

#![expect(clippy::disallowed_methods, reason = "writes ordinary files for an operator")]

mod files;
mod plan;
mod steps;
#[cfg(test)]
mod tests;

use std::fs;
use std::net::IpAddr;
use std::num::NonZeroU16;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use raftmq_cluster::layout::is_plain_name;

use self::plan::{Plan, SharedAddress, host_of, ip_of};
use self::steps::Occasion;
use crate::config::values::client_address;
use crate::output::print_line;
use crate::security::secret_file::{new_secret, write_private};
use crate::security::setup::SecurityFolder;

const NEW_GROUP_FLAGS: [&str; 8] =
    ["hosts", "cluster", "broker_name", "secure", "balancer", "balancer_source", "floating", "interface"];

#[derive(clap::Args, Clone, Debug)]
#[command(
    after_help = "A load balancer (--balancer) or a virtual IP (--floating) is recommended.\nWithout a load balancer or a virtual IP, the loss of a host can stop sends for 30 s or more.\n\nExamples:\n  raftmq init 10.0.0.1 10.0.0.2 10.0.0.3 --balancer 10.0.0.100\n  raftmq init 10.0.0.1 10.0.0.2 10.0.0.3 --floating 10.0.0.100 --interface eth0\n  raftmq init --add 10.0.0.4 --replace 10.0.0.2"
)]
pub(crate) struct InitArgs {
    /// For each host, the name or IP address at which clients and the other hosts reach it. A cluster of three hosts keeps
    /// working if one fails, and a cluster of five keeps working if two fail
    #[arg(required_unless_present_any = ["add", "remove"])]
    #[arg(value_name = "HOST", value_delimiter = ',', value_parser = parse_host)]
    hosts: Vec<String>,
    /// The directory to create, with a folder for each host
    #[arg(long, value_name = "DIR", default_value = "raftmq-nodes")]
    out: PathBuf,
    /// The cluster's name
    #[arg(long, value_name = "NAME", default_value = "DefaultCluster", value_parser = parse_name)]
    cluster: String,
    /// The name of the broker group, as clients see it
    #[arg(long, value_name = "NAME", default_value = "broker-a", value_parser = parse_name)]
    broker_name: String,
    /// Turn on TLS and access control: create certificates, an administrator and a client account
    #[arg(long)]
    secure: bool,
    /// Let clients connect through a load balancer at this name or IP address, and write a configuration for HAProxy
    #[arg(long, value_name = "HOST", value_parser = parse_host)]
    #[arg(conflicts_with_all = ["floating", "interface"])]
    balancer: Option<String>,
    /// The addresses from which load balancers connect to the nodes. A connection from one of these addresses can report the
    /// client's real address with the PROXY protocol, and the nodes trust that report. Default: the value of --balancer, if
    /// that is an IP address
    #[arg(long, value_name = "IP", value_delimiter = ',', value_parser = parse_ip)]
    #[arg(requires = "balancer", conflicts_with = "floating")]
    balancer_source: Vec<IpAddr>,
    /// Let clients connect to this virtual IP, and write a configuration for keepalived. The virtual IP moves between the hosts, and must
    /// be a free address in their subnet
    #[arg(long, value_name = "IP", value_parser = parse_ip, requires = "interface")]
    floating: Option<IpAddr>,
    /// The name of the network interface that connects each host to the subnet of the virtual IP address (--floating)
    #[arg(long, value_name = "NAME", value_parser = parse_name, requires = "floating")]
    interface: Option<String>,
    /// Add this host to the broker group whose files are already in --out
    #[arg(long, value_name = "HOST", value_parser = parse_host, conflicts_with_all = NEW_GROUP_FLAGS)]
    add: Option<String>,
    /// Take this host out of the files in --out, after its node has left the cluster
    #[arg(long, value_name = "HOST", value_parser = parse_host, conflicts_with_all = NEW_GROUP_FLAGS)]
    #[arg(conflicts_with_all = ["add", "replace", "join_cluster", "id"])]
    remove: Option<String>,
    /// The old host that the added host replaces
    #[arg(long, value_name = "HOST", value_parser = parse_host, requires = "add", conflicts_with = "hosts")]
    replace: Option<String>,
    /// Let the new host join the cluster without becoming a member of any broker group yet. Without this flag, the host
    /// becomes a voter of the first broker group
    #[arg(long, requires = "add", conflicts_with_all = ["hosts", "replace"])]
    join_cluster: bool,
    /// The id of the added node. Default: the next id that `init` has not used
    #[arg(long, value_name = "NUMBER", requires = "add", conflicts_with = "hosts")]
    id: Option<NonZeroU16>,
}

/// Returns a host as it is written before a port.
fn parse_host(text: &str) -> Result<String, String> {
    let host = ip_of(text).map_or_else(|| text.to_owned(), host_of);
    let is_for_many = ip_of(&host).is_some_and(|ip| ip.is_unspecified() || ip.is_multicast());
    if is_for_many || client_address(&format!("{host}:1")).is_err() {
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

fn parse_ip(text: &str) -> Result<IpAddr, &'static str> {
    let ip = ip_of(text).filter(|ip| !ip.is_unspecified() && !ip.is_multicast());
    ip.ok_or("expected an IP address without a port or a prefix length, such as 10.0.0.100")
}

impl InitArgs {
    fn shared_address(&self) -> Option<SharedAddress> {
        let Some(host) = self.balancer.clone() else {
            return Some(SharedAddress::Floating { ip: self.floating?, interface: self.interface.clone()? });
        };
        let mut sources = self.balancer_source.clone();
        if sources.is_empty() {
            sources.extend(ip_of(&host));
        }
        Some(SharedAddress::Balancer { host, sources })
    }
}

pub(crate) fn run(args: &InitArgs, now_ms: i64) -> anyhow::Result<()> {
    Ok(print_line(write_files(args, now_ms)?)?)
}

/// Returns the text for the operator.
fn write_files(args: &InitArgs, now_ms: i64) -> anyhow::Result<String> {
    match (&args.add, &args.remove) {
        (Some(host), _) => add_host(args, host, now_ms),
        (None, Some(host)) => remove_host(&args.out, host),
        (None, None) => create_group(args, now_ms),
    }
}

fn create_group(args: &InitArgs, now_ms: i64) -> anyhow::Result<String> {
    let out = &args.out;
    let plan = Plan {
        cluster: args.cluster.clone(),
        broker_name: args.broker_name.clone(),
        secure: args.secure,
        address: args.shared_address(),
        hosts: (1..).zip(args.hosts.clone()).collect(),
        last_removed_id: 0,
    };
    plan.check()?;
    let is_used = fs::read_dir(out).is_ok_and(|mut entries| entries.next().is_some());
    ensure!(
        !is_used,
        "{} is not empty, and may hold the secret of a running broker group: choose another directory with --out, or add a host \
         with --add",
        out.display()
    );
    let secret = new_secret()?;
    let folder = SecurityFolder::within(out)?;
    let secrets = args.secure.then(|| folder.create_accounts(now_ms)).transpose()?;
    let mut text = String::new();
    for (&id, host) in &plan.hosts {
        let dir = node_dir(out, id);
        write_node(&dir, host, &files::settings(&plan, id, None), &secret)?;
        if let Some(secrets) = &secrets {
            folder.write_node(&dir, &format!("node-{id}"), &plan.certified_hosts(host), secrets, now_ms)?;
        }
        text += &format!("{} is for {host}\n", dir.display());
    }
    write_group(&plan, out)?;
    if plan.hosts.len() < 3 {
        text += "\nA broker group of fewer than three hosts stops when it loses any of them.\n";
    }
    if let Some(secrets) = &secrets {
        text += &format!("{} is for you: it has the key that renews certificates\n", folder.path.display());
        text += &folder.client_settings(secrets);
    }
    Ok(format!(
        "{text}\nCopy each folder to its host, {}{}\nThe broker group is created once all hosts run. {}",
        steps::start_node(&plan, &node_dir(out, 1)),
        steps::start_address(&plan, out, Occasion::Founding),
        steps::configure_clients(&plan)
    ))
}

fn add_host(args: &InitArgs, host: &str, now_ms: i64) -> anyhow::Result<String> {
    let out = &args.out;
    let mut plan = Plan::read(out)?;
    let last_id = plan.hosts.keys().copied().fold(plan.last_removed_id, u64::max);
    let id = args.id.map_or(last_id.saturating_add(1), |id| id.get().into());
    ensure!(
        last_id < id && id <= u16::MAX.into(),
        "cannot add the host: --id needs a number above {last_id}, and up to 65535"
    );
    ensure!(
        !args.join_cluster || !matches!(plan.address, Some(SharedAddress::Floating { .. })),
        "cannot use --join-cluster with a virtual IP (--floating). A virtual IP leads to only one node, so \
         that node needs a replica of every broker group: leave out --join-cluster"
    );
    let mut change =
        if args.join_cluster { "cluster rebalance".to_owned() } else { format!("member add {id}") };
    let mut cleanup = String::new();
    if let Some(lost) = &args.replace {
        let lost_id = plan.remove(lost, "replace")?;
        change = format!("member replace {lost_id} {id}");
        if lost != host {
            cleanup = format!(
                "\nThe other nodes log warnings about {lost}:9876 until you remove that address from \
                 `namesrv` and restart them.\n"
            );
        }
    }
    ensure!(
        plan.node_at(host).is_none(),
        "cannot add this host, because {host} is in the broker group already: use its folder again"
    );
    let member_id = *plan.hosts.keys().next().context(
        "cannot replace the only host, because no host would be left to join: leave out --replace",
    )?;
    plan.hosts.insert(id, host.to_owned());
    plan.check()?;

    let member = &plan.hosts[&member_id];
    let dir = node_dir(out, id);
    ensure!(!dir.exists(), "{} exists: remove it, or choose another number with --id", dir.display());
    let secret = read_secret(&node_dir(out, member_id).join("secret"))?;
    let mut login = String::new();
    if plan.secure {
        let folder = SecurityFolder::within(out)?;
        login = format!("{}\n  ", folder.login_command("admin"));
        // Without this key a new authority would be created, which the group does not trust.
        read_secret(&folder.path.join("ca.key"))?;
        let acl_key = read_secret(&node_dir(out, member_id).join("acl.key"))?;
        create_dir(&dir)?;
        folder.write_certificate(&dir, &format!("node-{id}"), &plan.certified_hosts(host), now_ms)?;
        write_private(&dir.join("acl.key"), &acl_key)?;
    }
    let join = if args.join_cluster { "join_cluster" } else { "join" };
    let result = if args.join_cluster { "the replicas are spread evenly" } else { "it votes" };
    write_node(&dir, host, &files::settings(&plan, id, Some(join)), &secret)?;
    write_group(&plan, out)?;
    Ok(format!(
        "Copy {} to {host}, {}\nThe node joins at any other host that runs. \
         Then run this here, which returns once {result}:\n\n  \
         {login}raftmq {change} --addr {member}:8081\n{cleanup}{}\n{}",
        dir.display(),
        steps::start_node(&plan, &dir),
        steps::start_address(&plan, out, Occasion::Addition),
        steps::configure_clients(&plan)
    ))
}

fn remove_host(out: &Path, host: &str) -> anyhow::Result<String> {
    let mut plan = Plan::read(out)?;
    let id = plan.remove(host, "remove")?;
    let member = plan.hosts.values().next().context("cannot remove the only host: add another one first")?;
    write_group(&plan, out)?;
    Ok(format!(
        "{host} is no longer in the files. Unless you have done so, move its replicas away first:\n\n  \
         raftmq cluster decommission {id} --addr {member}:8081\n\n\
         Then run this on {host} before you delete its data, because emptied nodes can found a second cluster:\n\n  \
         systemctl disable --now raftmq.socket raftmq.service\n\n\
         Delete /etc/raftmq there, and {} here, as both have the cluster's secret.\n{}\n{}",
        node_dir(out, id).display(),
        steps::start_address(&plan, out, Occasion::Removal),
        steps::configure_clients(&plan)
    ))
}

fn node_dir(out: &Path, id: u64) -> PathBuf {
    out.join(format!("node-{id}"))
}

fn write_node(dir: &Path, host: &str, settings: &str, secret: &[u8]) -> anyhow::Result<()> {
    write_file(dir, "raftmq.toml", settings)?;
    write_file(dir, "raftmq.service", files::SERVICE_UNIT)?;
    write_file(dir, "raftmq.socket", &files::socket_unit(host))?;
    write_private(&dir.join("secret"), secret)
}

/// Writes the files that change with the list of hosts.
fn write_group(plan: &Plan, out: &Path) -> anyhow::Result<()> {
    match &plan.address {
        None => {}
        Some(SharedAddress::Floating { ip, interface }) => {
            for &id in plan.hosts.keys() {
                write_file(
                    &node_dir(out, id),
                    "keepalived.conf",
                    &files::keepalived(plan, id, *ip, interface),
                )?;
            }
        }
        Some(SharedAddress::Balancer { host, sources }) => {
            let dir = out.join("balancer");
            write_file(&dir, "haproxy.cfg", &files::haproxy(plan, host, !sources.is_empty()))?;
            write_file(&dir, "raftmq-reset.nft", include_str!("raftmq-reset.nft"))?;
            write_file(&dir, "raftmq-reset.conf", include_str!("raftmq-reset.conf"))?;
            if plan.secure {
                fs::copy(SecurityFolder::within(out)?.path.join("ca.pem"), dir.join("raftmq-ca.pem"))
                    .context("copy the certificate of the certificate authority")?;
            }
        }
    }
    write_file(out, plan::FILE, &serde_json::to_string_pretty(plan)?)
}

fn read_secret(path: &Path) -> anyhow::Result<Vec<u8>> {
    fs::read(path).with_context(|| {
        format!("cannot read {}, which the new host needs: put that file back", path.display())
    })
}

fn create_dir(dir: &Path) -> anyhow::Result<()> {
    fs::create_dir_all(dir).with_context(|| format!("create {}", dir.display()))
}

fn write_file(dir: &Path, name: &str, text: &str) -> anyhow::Result<()> {
    create_dir(dir)?;
    let path = dir.join(name);
    fs::write(&path, text).with_context(|| format!("write {}", path.display()))
}
