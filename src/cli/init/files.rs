//! The texts of the files for the nodes, for keepalived and for HAProxy.

use std::net::IpAddr;

use raftmq_api::percent_encoded;

use super::plan::{Plan, SharedAddress};
use crate::security::setup::node_settings;

pub(super) const SERVICE_UNIT: &str = include_str!("../../../packaging/systemd/raftmq.service");
const SOCKET_UNIT: &str = include_str!("../../../packaging/systemd/raftmq.socket");

/// Returns the IP address that stands for all addresses of `host`.
fn wildcard(host: &str) -> &'static str {
    if host.starts_with('[') { "[::]" } else { "0.0.0.0" }
}

pub(super) fn socket_unit(host: &str) -> String {
    SOCKET_UNIT.replace("0.0.0.0", wildcard(host))
}

/// Returns the `raftmq.toml` of a node, which founds the group unless `join` names the setting with which it finds the others.
pub(super) fn settings(plan: &Plan, id: u64, join: Option<&str>) -> String {
    let Plan { cluster, broker_name, hosts, .. } = plan;
    let host = &hosts[&id];
    let any = wildcard(host);
    let advertised = plan.shared_host().unwrap_or_else(|| host.clone());
    let name_servers = plan.node_addresses(9876);
    let peers: Vec<_> = hosts.iter().map(|(id, host)| format!("{id}={host}:10912")).collect();
    let admin_advice = match plan.secure {
        true => "",
        false => {
            "# This port changes the broker group without a password: admit only operators, monitoring and the other nodes.\n"
        }
    };
    let others: Vec<_> =
        hosts.values().filter(|other| *other != host).map(|other| format!("{other}:8081")).collect();
    let others = others.join(",");
    let group = match join {
        Some(setting) => format!(
            "raft_advertise = \"{host}:10912\"\n\n\
             # The first start asks these nodes for the broker group's settings. One that runs is enough.\n\
             {setting} = \"{others}\"\n"
        ),
        None => format!(
            "\n# The rest is the same on all nodes.\n\
             cluster = \"{cluster}\"\n\
             broker_name = \"{broker_name}\"\n\
             peers = {peers:?}\n\
             found = true\n"
        ),
    };
    let access = access_settings(plan, join.is_some());
    format!(
        "# The settings of node {id}. `raftmq config explain` lists all settings, and `raftmq config check` \
         checks this file.\n\
         id = {id}\n\
         dir = \"/var/lib/raftmq\"\n\
         advertise = \"{advertised}:10911\"\n\n\
         # raftmq.socket has the first two addresses as well.\n\
         listen = \"{any}:10911\"\n\
         namesrv_listen = \"{any}:9876\"\n\
         raft = \"{any}:10912\"\n\
         {admin_advice}admin = \"{any}:8081\"\n\
         {group}namesrv = {name_servers:?}\n\
         secret_file = \"secret\"\n\
         # rocketmq-dashboard and Java clients up to 4.4 also use port 10909.\n\
         vip = true\n\
         {access}\n\
         # Settings of the broker group, such as this one, apply when it is created.\n\
         # Afterwards `raftmq settings set` changes them.\n\
         # retention_hours = 72\n"
    )
}

fn access_settings(plan: &Plan, joins: bool) -> String {
    let mut text = String::new();
    let mut sees_clients = true;
    if let Some(SharedAddress::Balancer { sources, .. }) = &plan.address {
        let sources: Vec<_> = sources.iter().map(IpAddr::to_string).collect();
        sees_clients = !sources.is_empty();
        if sees_clients {
            text += &format!("proxy_protocol_from = {sources:?}\n");
        }
    }
    if plan.secure {
        if sees_clients {
            text += "max_connections_per_address = 2000\n";
        }
        // A node that joins gets the accounts from the log.
        let is_needed = |line: &&str| !(joins && line.starts_with("initial_acl_file"));
        text.extend(node_settings().split_inclusive('\n').filter(is_needed));
    }
    text
}

pub(super) fn keepalived(plan: &Plan, id: u64, address: IpAddr, interface: &str) -> String {
    let ip_of = |id: &u64| plan.hosts[id].trim_matches(['[', ']']);
    let others = plan.hosts.keys().filter(|other| **other != id);
    let peers: Vec<_> = others.map(|other| format!("        {}", ip_of(other))).collect();
    let loopback = if address.is_ipv4() { "127.0.0.1" } else { "[::1]" };
    let check = match plan.secure {
        true => format!("--cacert /etc/raftmq/ca.pem https://{loopback}:8081"),
        false => format!("http://{loopback}:8081"),
    };
    // Groups in one subnet get different ids, as their addresses differ.
    let router_id = match address {
        IpAddr::V4(ip) => ip.octets()[3],
        IpAddr::V6(ip) => ip.octets()[15],
    };
    // A lower priority waits longer, so that two hosts do not take the address at once.
    let priority = 250 - 240 * plan.hosts.range(..id).count() / plan.hosts.len();
    include_str!("keepalived.conf")
        .replace("@CHECK@", &check)
        .replace("@INTERFACE@", interface)
        .replace("@ROUTER_ID@", &router_id.max(1).to_string())
        .replace("@PRIORITY@", &priority.to_string())
        .replace("@HOST@", ip_of(&id))
        .replace("@PEERS@", &peers.join("\n"))
        .replace("@ADDRESS@", &address.to_string())
}

const PLAIN_CHECK: &str = "default-server check inter 200ms fastinter 250ms fall 4 rise 2";
/// A handshake has to fit into both `timeout connect` and `inter`, also while all nodes are busy.
const TLS_CHECK: &str = "timeout connect 500ms
    default-server check inter 500ms fastinter 750ms fall 2 rise 1 check-ssl ca-file /etc/haproxy/raftmq-ca.pem";

pub(super) fn haproxy(plan: &Plan, balancer: &str, sends_proxy_header: bool) -> String {
    let checked: Vec<_> =
        plan.hosts.iter().map(|(id, host)| format!("    server node-{id} {host}:8081")).collect();
    // A server without a port gets each connection on the port at which it has arrived.
    let forward_to = |ports: &str, server_port: &str, backend: &str| {
        let server =
            |(id, host)| format!("\n    server node-{id} {host}{server_port} track {backend}/node-{id}");
        format!(
            "    bind {}:{ports}{}",
            wildcard(balancer),
            plan.hosts.iter().map(server).collect::<String>()
        )
    };
    let forward = |port: u16| forward_to(&port.to_string(), &format!(":{port}"), "nodes");
    let text = include_str!("haproxy.cfg")
        .replace("@PROXY@", if sends_proxy_header { " send-proxy-v2 check-send-proxy" } else { "" })
        .replace("@CHECK@", if plan.secure { TLS_CHECK } else { PLAIN_CHECK })
        .replace("@CHECKED_NODES@", &checked.join("\n"))
        .replace("@BROKER_NAME@", &percent_encoded(&plan.broker_name))
        .replace("@BROKERS@", &forward_to("10911", ":10911", "first-broker-group"))
        .replace("@VIP_PORTS@", &forward_to("10909", ":10909", "first-broker-group"))
        .replace("@BROKER_GROUPS@", &forward_to("10919-11010", "", "nodes"))
        .replace("@NAME_SERVERS@", &forward(9876));
    // Without access control, the HTTP port would let every client change the group.
    if plan.secure { format!("{text}\nlisten http\n{}\n", forward(8081)) } else { text }
}
