//! Tells the operator what to do with the files.

use std::path::Path;

use super::plan::{Plan, SharedAddress};
use crate::security::setup::NODE_FILES;

/// The reason for which the files were written.
#[derive(Clone, Copy)]
pub(super) enum Occasion {
    Founding,
    Addition,
    Removal,
}

/// Returns the commands that start a node from its folder `dir`.
pub(super) fn start_node(plan: &Plan, dir: &Path) -> String {
    let files = NODE_FILES.iter().filter(|(_, file)| dir.join(file).exists());
    let more_files: String = files.map(|(_, file)| format!(" {file}")).collect();
    // The package's socket unit has only IPv4.
    let has_ipv6 = plan.hosts.values().any(|host| host.starts_with('['));
    let done = if has_ipv6 { "only the first step" } else { "the first two steps" };
    format!(
        "and run this in it as root. The Debian package has done {done}.\n\n  \
         useradd --system --no-create-home --shell /usr/sbin/nologin raftmq\n  \
         install -m 644 raftmq.service raftmq.socket /etc/systemd/system/\n  \
         install -D -m 640 -g raftmq -t /etc/raftmq raftmq.toml secret{more_files}\n  \
         raftmq doctor\n  \
         systemctl daemon-reload\n  \
         systemctl enable --now raftmq.socket raftmq.service\n"
    )
}

/// Returns the steps that set up or update the group's address, or the cost of having none.
pub(super) fn start_address(plan: &Plan, out: &Path, occasion: Occasion) -> String {
    let install = |tool: &str, files: &str| {
        format!(
            "\n  install -m 644 {files} /etc/{tool}/\n  \
             systemctl enable {tool}\n  \
             systemctl reload-or-restart {tool}\n"
        )
    };
    match &plan.address {
        None if plan.hosts.len() < 3 => String::new(),
        None => {
            let remedy = match occasion {
                Occasion::Addition | Occasion::Removal => "see docs/reference/one-address.md",
                Occasion::Founding => "run `init` with --balancer or --floating instead",
            };
            format!(
                "\nWhen the leader's host is lost, sends can fail for 30 s or more, because clients keep \
                 using that host's address.\nA load balancer or a virtual IP shortens this time to \
                 seconds, and is recommended: {remedy}.\n"
            )
        }
        Some(SharedAddress::Floating { .. }) => {
            let order = match occasion {
                Occasion::Addition => {
                    "\nThe keepalived files of all hosts have changed. Install the file on the new host \
                     last, because otherwise the new host also takes the virtual IP."
                }
                Occasion::Removal => {
                    "\nThe keepalived files of all hosts have changed. Disable keepalived on the removed host \
                     first, because otherwise that host also takes the virtual IP."
                }
                Occasion::Founding => "",
            };
            let commands = install("keepalived", "keepalived.conf");
            format!(
                "\nEach host needs keepalived and curl, and the file from its own folder.{order}\n{commands}"
            )
        }
        Some(SharedAddress::Balancer { host, sources }) => {
            let authority = if plan.secure { " raftmq-ca.pem" } else { "" };
            let commands = install("haproxy", &format!("haproxy.cfg raftmq-reset.nft{authority}"));
            let clients = match sources.is_empty() {
                true => "Without --balancer-source, rules and the audit log see the load balancer's address \
                     for every client."
                    .to_owned(),
                false => format!(
                    "The load balancer must connect to the nodes from {sources:?}; see --balancer-source."
                ),
            };
            format!(
                "\nCopy {} to {host}, which needs HAProxy and nftables, and run this in it.\n\n  \
                 install -D -m 644 -t /etc/systemd/system/haproxy.service.d raftmq-reset.conf{commands}\n\
                 The load balancer needs a standby of its own. {clients}\n",
                out.join("balancer").display()
            )
        }
    }
}

pub(super) fn configure_clients(plan: &Plan) -> String {
    match plan.shared_host() {
        Some(host) => format!("Give clients these name servers: {host}:9876\ngRPC clients get {host}:10911"),
        None => format!("Give clients these name servers: {}", plan.node_addresses(9876).join(";")),
    }
}
