//! The hosts and the address of a group. The output directory keeps them, so that hosts can be added later.

use std::collections::BTreeMap;
use std::fs;
use std::net::IpAddr;
use std::path::Path;

use anyhow::{Context, ensure};
use serde::{Deserialize, Serialize};

use crate::config::{SettingFlags, Sources};

pub(super) const FILE: &str = "group.json";

#[derive(Debug, Deserialize, Serialize)]
pub(super) struct Plan {
    pub(super) cluster: String,
    pub(super) broker_name: String,
    pub(super) secure: bool,
    pub(super) address: Option<SharedAddress>,
    /// The host of each node, as it is written before a port.
    pub(super) hosts: BTreeMap<u64, String>,
    /// The highest id of a removed host, so that no new host gets it.
    #[serde(default)]
    pub(super) last_removed_id: u64,
}

/// The one address at which clients reach all nodes.
#[derive(Debug, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum SharedAddress {
    Floating { ip: IpAddr, interface: String },
    Balancer { host: String, sources: Vec<IpAddr> },
}

pub(super) fn ip_of(host: &str) -> Option<IpAddr> {
    host.trim_matches(['[', ']']).parse().ok()
}

pub(super) fn host_of(ip: IpAddr) -> String {
    if ip.is_ipv6() { format!("[{ip}]") } else { ip.to_string() }
}

fn is_loopback_host(host: &str) -> bool {
    host == "localhost" || ip_of(host).is_some_and(|ip| ip.is_loopback())
}

impl Plan {
    pub(super) fn read(out: &Path) -> anyhow::Result<Self> {
        let path = out.join(FILE);
        if !path.exists() {
            return Self::of_first_node(out);
        }
        let context = || format!("read {}", path.display());
        serde_json::from_slice(&fs::read(&path).with_context(context)?).with_context(context)
    }

    /// Reads a directory of an earlier release, which has only the nodes' folders.
    fn of_first_node(out: &Path) -> anyhow::Result<Self> {
        let file = out.join("node-1/raftmq.toml");
        ensure!(
            file.exists(),
            "{} has no files of a broker group: give --out the directory that `init` wrote",
            out.display()
        );
        let args = Sources::read(SettingFlags::of_file(file), false)?.resolve()?.args;
        let hosts =
            args.peers.iter().filter_map(|peer| Some((peer.id, peer.raft.rsplit_once(':')?.0.into())));
        Ok(Self {
            hosts: hosts.collect(),
            secure: out.join("node-1/acl.key").exists(),
            address: None,
            last_removed_id: 0,
            cluster: args.cluster,
            broker_name: args.broker_name,
        })
    }

    pub(super) fn check(&self) -> anyhow::Result<()> {
        let loopback =
            self.hosts.values().cloned().chain(self.shared_host()).find(|host| is_loopback_host(host));
        for (id, host) in &self.hosts {
            ensure!(
                self.node_at(host) == Some(*id),
                "{host} is given twice: name each host once, or run `raftmq cluster up` for three nodes on \
                 one machine"
            );
            ensure!(
                self.shared_host().as_ref() != Some(host),
                "{host} is a node, so the load balancer or virtual IP would be lost together with that node: choose another address"
            );
            if let Some(local) = &loopback {
                ensure!(
                    is_loopback_host(host),
                    "{host} cannot reach another host at {local}: give an address that all hosts can use"
                );
            }
            if let Some(SharedAddress::Balancer { sources, .. }) = &self.address
                && let Some(own) = ip_of(host)
            {
                ensure!(
                    sources.is_empty() || sources.iter().any(|source| source.is_ipv4() == own.is_ipv4()),
                    "the balancer cannot connect to {host} from {sources:?}: use the same version of IP \
                     (IPv4 or IPv6) for the host and for --balancer-source"
                );
            }
            if let Some(SharedAddress::Floating { ip, .. }) = &self.address {
                ensure!(self.hosts.len() > 1, "a virtual IP needs more than one host: leave out --floating");
                ensure!(
                    ip_of(host).is_some_and(|own| own.is_ipv4() == ip.is_ipv4()),
                    "keepalived cannot use {host}: name each host by its IP address in the subnet of {ip}"
                );
            }
        }
        Ok(())
    }

    /// Removes the host that the flag `--verb` names, and returns its id.
    pub(super) fn remove(&mut self, host: &str, verb: &str) -> anyhow::Result<u64> {
        let id = self.node_at(host).with_context(|| {
            let hosts = self.hosts.values();
            format!("cannot {verb} this host, because {host} is not in the broker group: give --{verb} one of {hosts:?}")
        })?;
        self.hosts.remove(&id);
        self.last_removed_id = self.last_removed_id.max(id);
        Ok(id)
    }

    pub(super) fn node_at(&self, host: &str) -> Option<u64> {
        self.hosts.iter().find(|(_, own)| own.eq_ignore_ascii_case(host)).map(|(id, _)| *id)
    }

    pub(super) fn shared_host(&self) -> Option<String> {
        self.address.as_ref().map(|address| match address {
            SharedAddress::Floating { ip, .. } => host_of(*ip),
            SharedAddress::Balancer { host, .. } => host.clone(),
        })
    }

    /// Returns the names that the certificate of the node on `host` must cover.
    pub(super) fn certified_hosts(&self, host: &str) -> Vec<String> {
        self.shared_host().into_iter().chain([host.to_owned()]).collect()
    }

    pub(super) fn node_addresses(&self, port: u16) -> Vec<String> {
        self.hosts.values().map(|host| format!("{host}:{port}")).collect()
    }
}
