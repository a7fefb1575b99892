//! Derives the settings of each member from those of the node. A node runs one member for each broker group that it serves.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use raftmq_access::{AccessControl, PlainAcl};
use raftmq_cluster::layout::{GroupRecord, Layout, NodeRecord};
use raftmq_cluster::reachable_address;
use raftmq_front::{BrokerConfig, ClusterNameServers};
use raftmq_raft::{GroupConfig, Member, NameLookup, Secret};
use raftmq_store::ViewSet;
use raftmq_world::{Disk, World};
use tokio::time::timeout;

use crate::config::{BrokerArgs, CACHE_SHARE_BYTES_MIN, ServedGroup};
use crate::http_client::group::is_loopback;

/// The subdirectory for the data of all groups except the first one.
pub(crate) const GROUPS_DIR: &str = "groups";
/// The time limit for resolving the advertised host name during startup.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(3);

/// The settings of one group's member.
#[derive(Clone)]
pub(crate) struct MemberConfig {
    pub(crate) dir: PathBuf,
    /// False for a broker group that only the cluster's layout has given to this node.
    pub(crate) is_in_settings: bool,
    /// The broker group's position by name, if the node's settings have several.
    pub(crate) position: Option<usize>,
    /// True if the settings alone make this node the preferred leader.
    pub(crate) is_preferred: bool,
    /// The nodes at which the member looks for its broker group.
    peers: Vec<Member>,
    may_found: bool,
    pub(crate) broker: BrokerConfig,
}

/// The parts of a member's settings that the node has only once it has started.
pub(crate) struct SharedConfig {
    pub(crate) access: Option<Arc<AccessControl>>,
    pub(crate) initial_users: Option<Arc<PlainAcl>>,
    /// The address on which the node's own name server listens.
    pub(crate) name_server: Option<SocketAddr>,
}

impl SharedConfig {
    pub(crate) fn complete(
        &self,
        config: &mut MemberConfig,
        args: &BrokerArgs,
        cluster: &ClusterNameServers,
    ) {
        let broker = &mut config.broker;
        broker.access.clone_from(&self.access);
        broker.initial_users.clone_from(&self.initial_users);
        if let Some(listen) = self.name_server {
            broker.own_name_server = name_server_address(args, listen);
            if args.namesrv.is_none() {
                broker.namesrv = vec![broker.own_name_server.clone().unwrap_or_else(|| listen.to_string())];
            }
        }
        // A new broker group waits for all these name servers, so those of decommissioned nodes have to go.
        broker.namesrv.retain(|address| !cluster.former.contains(address));
        if broker.namesrv.is_empty() {
            broker.namesrv = cluster.present.iter().cloned().collect();
        }
    }
}

impl MemberConfig {
    /// Derives the settings of each member from those of the node.
    ///
    /// # Errors
    /// The settings contradict each other.
    pub(crate) fn of_all_groups(args: &BrokerArgs) -> anyhow::Result<Vec<Self>> {
        let groups = args.groups();
        let configs: anyhow::Result<_> = groups.iter().map(|group| Self::new(args, group)).collect();
        if configs.is_ok() && args.namesrv.as_ref().map_or(args.namesrv_listen.is_none(), Vec::is_empty) {
            bail!(
                "no name server is given: set namesrv (--namesrv). Or set namesrv_listen to run a name \
                 server in this process"
            );
        }
        configs
    }

    pub(crate) fn new(args: &BrokerArgs, group: &ServedGroup) -> anyhow::Result<Self> {
        let groups = args.groups();
        if args.peers.iter().all(|member| member.id != args.id) {
            bail!(
                "this node has the id {}, but the setting `peers` lists no member with that id: add this \
                 node to `peers` (--peers), or correct the setting `id`",
                args.id
            );
        }
        let ServedGroup { name, listen } = group;
        if groups.iter().filter(|other| other.name == *name).count() > 1 {
            bail!("the broker group {name} is given twice: give each broker group a name of its own");
        }
        let advertise = advertised_address(args, group)?;
        let has_same_address =
            |other: &&ServedGroup| advertised_address(args, other).is_ok_and(|address| address == advertise);
        if groups.iter().filter(has_same_address).count() > 1 {
            bail!(
                "the broker group {name} has the same address {advertise} as another broker group, so \
                 clients cannot tell them apart: give each broker group a port of its own"
            );
        }
        let broker = BrokerConfig {
            cluster: args.cluster.clone(),
            broker_name: name.clone(),
            node_id: args.id,
            listen: *listen,
            vip: args.vip,
            store_host: advertise.parse().unwrap_or(*listen),
            advertise,
            namesrv: args.namesrv.clone().unwrap_or_default(),
            own_name_server: None,
            // The right to query a route is not the right to create a topic.
            creates_topics_for_grpc: args.dev.is_some() && !args.security.acl,
            delay_levels: args.message_delay_level.clone(),
            dynamic_config: args.dynamic_config.clone(),
            initial_settings: args
                .group_values
                .iter()
                .filter(|given| given.is_initial)
                .map(|given| (given.name, given.value.clone()))
                .collect(),
            histogram_topics: args.histogram_topics.clone(),
            archive: args.archive_options(),
            client_metrics_collector: args.client_metrics_collector.clone(),
            access: None,
            initial_users: None,
            stand_in_users: Arc::default(),
        };
        let is_in_settings = groups.contains(group) && args.join_cluster.is_none();
        let position = groups.iter().filter(|other| other.name < *name).count();
        let mut config = Self {
            dir: member_dir(args, name),
            is_in_settings,
            position: (is_in_settings && groups.len() > 1).then_some(position),
            is_preferred: args.preferred && *name == args.broker_name,
            peers: args.peers.clone(),
            may_found: args.found,
            broker,
        };
        config.is_preferred = config.is_preferred_among(args.peers.iter().map(|peer| peer.id).collect());
        Ok(config)
    }

    /// Returns true if this node is the preferred leader among these voters, as far as its settings decide that. Several
    /// broker groups take turns by their names. With a single broker group, the flag `--preferred` decides.
    pub(crate) fn is_preferred_among(&self, mut voters: Vec<u64>) -> bool {
        voters.sort_unstable();
        let chosen = self.position.and_then(|position| voters.get(position.checked_rem(voters.len())?));
        chosen.map_or(self.is_preferred, |node| *node == self.broker.node_id)
    }

    /// Adapts the settings to the broker group's place in the layout. `groups` is the number of the node's members.
    pub(crate) fn place(&mut self, args: &BrokerArgs, layout: &Layout, group: &GroupRecord, groups: usize) {
        self.may_found = group.founders.contains(&args.id);
        // All founders need the same list.
        if !self.is_in_settings || self.may_found {
            self.peers.retain(|peer| peer.id == args.id);
            self.broker.initial_settings.clear();
        }
        for id in &group.nodes {
            if let Some(node) = layout.nodes.get(id).filter(|_| self.peers.iter().all(|peer| peer.id != *id))
            {
                self.peers.push(Member { id: *id, raft: node.raft.clone() });
            }
        }
        self.peers.sort_by_key(|peer| peer.id);
        if let Some(archive) = &mut self.broker.archive {
            archive.cache_bytes = (args.archive_cache_bytes / groups.max(1)).max(CACHE_SHARE_BYTES_MIN);
        }
    }

    /// Sets `store_host`, the IP address and port in message ids and records, by resolving the advertised host name. Falls back
    /// to a local address if the name does not resolve.
    pub(crate) async fn resolve(&mut self, world: &World) {
        let BrokerConfig { advertise, listen, namesrv, .. } = &self.broker;
        let resolved = timeout(RESOLVE_TIMEOUT, world.network.resolve(advertise)).await;
        self.broker.store_host = match resolved.unwrap_or_else(|late| Err(late.into())) {
            // Debian's /etc/hosts gives a host's own name the address 127.0.1.1, which no client can use.
            Ok(address) if address.ip().is_loopback() && !is_loopback(advertise) => {
                let mut routed = namesrv.iter().filter_map(|server| world.network.local_ip(server));
                let bound = Some(listen.ip()).filter(|ip| !ip.is_unspecified());
                let ip = bound.or_else(|| routed.find(|ip| !ip.is_loopback()));
                SocketAddr::new(ip.unwrap_or(address.ip()), address.port())
            }
            Ok(address) => address,
            // In Kubernetes the host name of a node may resolve only after the node is ready.
            Err(error) => {
                let local_ip = || namesrv.iter().find_map(|server| world.network.local_ip(server));
                let ip = Some(listen.ip()).filter(|ip| !ip.is_unspecified()).or_else(local_ip);
                let address = SocketAddr::new(ip.unwrap_or(IpAddr::V4(Ipv4Addr::LOCALHOST)), listen.port());
                tracing::warn!(
                    event = "host-setup",
                    %error, advertise, %address,
                    "cannot resolve the advertised name, so message ids contain a different address until \
                     the node starts again"
                );
                address
            }
        };
    }

    pub(crate) fn group_config(
        &self,
        args: &BrokerArgs,
        derived: ViewSet,
        secret: Option<Secret>,
        name_lookup: Arc<dyn NameLookup>,
    ) -> GroupConfig {
        GroupConfig {
            cluster: args.cluster.clone(),
            broker_name: self.broker.broker_name.clone(),
            node_id: args.id,
            dir: self.dir.clone(),
            views: derived,
            members: self.peers.clone(),
            bootstrap: self.may_found,
            secret,
            name_lookup: Some(name_lookup),
            is_preferred: self.is_preferred,
            can_lead: !args.never_lead,
            client: self.broker.advertise.clone(),
            admin: args.admin,
            flush: args.flush,
            disk_reserve_bytes: args.disk_reserve,
            segment_bytes: args.segment_size,
            heartbeat_ms: args.heartbeat_ms,
            election_timeout_ms: args.election_ms,
            finishes_upgrades: args.auto_finish_upgrade,
        }
    }
}

/// Returns the address at which the other members reach a name server of this node, if they can.
pub(crate) fn name_server_address(args: &BrokerArgs, listen: SocketAddr) -> Option<String> {
    let own = &args.peers.iter().find(|peer| peer.id == args.id)?.raft;
    (!listen.ip().is_loopback() || is_loopback(own)).then(|| reachable_address(&listen.to_string(), own))
}

/// Reads the secret with which members authenticate each other. It is optional if only this machine can connect to `--raft`.
pub(crate) fn read_secret(args: &BrokerArgs, disk: &dyn Disk) -> anyhow::Result<Option<Secret>> {
    let Some(path) = &args.secret_file else {
        if args.no_secret || args.raft.ip().is_loopback() {
            return Ok(None);
        }
        bail!(
            "the `raft` address {} accepts connections from other hosts without authentication. Set \
             `secret_file` (--secret-file), with one secret for all members, or `no_secret` if nobody else \
             can reach the network",
            args.raft
        );
    };
    let content = disk.read(path).with_context(|| format!("read {}", path.display()))?;
    let content = content.with_context(|| {
        format!("there is no file {}: copy the members' secret there, or correct secret_file", path.display())
    })?;
    Secret::new(&content)
        .map(Some)
        .map_err(|e| anyhow!("the secret_file {} cannot be used: {e}", path.display()))
}

/// Returns the directory of the node's member of a broker group.
pub(crate) fn member_dir(args: &BrokerArgs, name: &str) -> PathBuf {
    if name == args.broker_name { args.dir.clone() } else { args.dir.join(GROUPS_DIR).join(name) }
}

/// Returns the node's entry for the layout of the cluster. Its servers listen on `admin` and `name_server`.
pub(crate) fn node_record(
    args: &BrokerArgs,
    admin: SocketAddr,
    name_server: Option<SocketAddr>,
) -> NodeRecord {
    let raft = args.member_address().unwrap_or_default();
    NodeRecord {
        raft: raft.to_owned(),
        http: reachable_address(&admin.to_string(), raft),
        name_server: name_server.and_then(|listen| name_server_address(args, listen)),
        advertised: args.advertise.clone(),
        zone: args.zone.clone(),
        first_group: args.broker_name.clone(),
        fixed_ports: args.groups().into_iter().map(|group| (group.name, group.listen.port())).collect(),
        port_range: args.group_ports(),
        can_lead: !args.never_lead,
        has_archive: args.archive_bucket.is_some(),
        drain_seconds: args.drain,
    }
}

/// Returns the address that routes give to the group's clients: `--advertise`, or else the listen address. Groups other than the
/// first combine the host of `--advertise` with their own listen port.
fn advertised_address(args: &BrokerArgs, group: &ServedGroup) -> anyhow::Result<String> {
    let ServedGroup { name, listen } = group;
    let address = match args.advertise.as_deref().map(|advertise| (advertise, advertise.rsplit_once(':'))) {
        Some((_, Some((host, _)))) if *name != args.broker_name => format!("{host}:{}", listen.port()),
        Some((advertise, _)) => advertise.to_owned(),
        None => listen.to_string(),
    };
    let is_unspecified = address.parse::<SocketAddr>().is_ok_and(|address| address.ip().is_unspecified());
    if is_unspecified || address.ends_with(":0") {
        bail!(
            "clients cannot connect to {address}: set advertise (--advertise) to an address that clients \
             can reach"
        );
    }
    Ok(address)
}

#[cfg(test)]
mod tests {
    use std::future::ready;
    use std::io;

    use clap::Parser;
    use futures_util::future::BoxFuture;
    use raftmq_world::{Listener, Network, Stream};

    use super::*;
    use crate::cli::arguments::Cli;

    const PEERS: &str = "--peers 1=127.0.0.1:10912,2=127.0.0.1:2";

    /// Parses the flags in `line`, together with a fixed `--dir` and `--peers`.
    fn args(line: &str) -> BrokerArgs {
        let line = format!("raftmq broker --dir nowhere --namesrv-listen 127.0.0.1:9876 {PEERS} {line}");
        Cli::try_parse_from(line.split_whitespace()).unwrap().into_broker().unwrap()
    }

    fn member_configs(line: &str) -> anyhow::Result<Vec<MemberConfig>> {
        MemberConfig::of_all_groups(&args(line))
    }

    #[test]
    fn contradictory_configuration_is_refused() {
        let plan = &member_configs("--id 1 --namesrv a:1;b:2").unwrap()[0];
        assert_eq!(plan.broker.advertise, "127.0.0.1:10911");
        assert_eq!(plan.broker.namesrv, ["a:1", "b:2"]);
        for (line, why) in [
            ("--id 3", "has the id 3, but the setting `peers` lists no member"),
            ("--id 1 --listen 0.0.0.0:10911", "--advertise"),
            ("--id 1 --advertise 0.0.0.0:10911", "--advertise"),
            ("--id 1 --group b=127.0.0.1:1 --group b=127.0.0.1:2", "twice"),
            ("--id 1 --group broker-a=127.0.0.1:1", "twice"),
            ("--id 1 --group b=127.0.0.2:10911 --advertise mq.example:10911", "a port of its own"),
        ] {
            let error = member_configs(line).err().unwrap().to_string();
            assert!(error.contains(why), "{line}: {error}");
        }
    }

    /// A network that resolves a single host name.
    #[derive(Debug)]
    struct SingleHostNetwork;

    impl Network for SingleHostNetwork {
        fn listen(&self, _: SocketAddr) -> io::Result<Listener> {
            Err(io::ErrorKind::Unsupported.into())
        }

        fn connect<'a>(&'a self, _: &'a str) -> BoxFuture<'a, io::Result<Stream>> {
            Box::pin(ready(Err(io::ErrorKind::Unsupported.into())))
        }

        fn resolve<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<SocketAddr>> {
            if ["own.example:7", "localhost:7"].contains(&address) {
                return Box::pin(ready(Ok(SocketAddr::from(([127, 0, 1, 1], 7)))));
            }
            let port = address.strip_prefix("mq.example:").and_then(|port| port.parse().ok());
            let address = port.map(|port| SocketAddr::from(([10, 0, 0, 9], port)));
            Box::pin(ready(address.ok_or_else(|| io::Error::from(io::ErrorKind::NotFound))))
        }

        fn local_ip(&self, _: &str) -> Option<IpAddr> {
            Some([10, 0, 0, 1].into())
        }
    }

    #[tokio::test]
    async fn routes_hold_host_name_and_message_ids_hold_its_address() {
        let world = World { network: Arc::new(SingleHostNetwork), ..World::system() };
        let line = "--id 1 --listen 0.0.0.0:1 --group b=0.0.0.0:2 --namesrv n:9 --advertise";
        for (host, expected) in
            [("mq.example", ["10.0.0.9:7", "10.0.0.9:2"]), ("other.example", ["10.0.0.1:1", "10.0.0.1:2"])]
        {
            let mut plans = member_configs(&format!("{line} {host}:7")).unwrap();
            for ((plan, port), expected) in plans.iter_mut().zip([7, 2]).zip(expected) {
                plan.resolve(&world).await;
                assert_eq!(plan.broker.advertise, format!("{host}:{port}"));
                assert_eq!(plan.broker.store_host.to_string(), expected);
            }
        }
    }

    #[tokio::test]
    async fn message_ids_hold_a_loopback_address_only_if_clients_use_one() {
        let world = World { network: Arc::new(SingleHostNetwork), ..World::system() };
        for (host, expected) in [("own.example", "10.0.0.1:7"), ("localhost", "127.0.1.1:7")] {
            let line = format!("--id 1 --listen 0.0.0.0:1 --namesrv n:9 --advertise {host}:7");
            let mut plans = member_configs(&line).unwrap();
            plans[0].resolve(&world).await;
            assert_eq!(plans[0].broker.store_host.to_string(), expected);
        }
    }

    #[test]
    fn groups_have_separate_directories_ports_and_leaders() {
        let line = "--group c=0.0.0.0:3 --group b=0.0.0.0:2 --listen 0.0.0.0:1 --advertise 10.0.0.9:7 --broker-name a";
        let configs_of_node = |node: u64| member_configs(&format!("--id {node} {line}")).unwrap();
        let (first, second) = (configs_of_node(1), configs_of_node(2));
        let dir_and_address =
            |plan: &MemberConfig| (plan.dir.display().to_string(), plan.broker.advertise.clone());
        let expected = [
            ("nowhere", "10.0.0.9:7"),
            ("nowhere/groups/c", "10.0.0.9:3"),
            ("nowhere/groups/b", "10.0.0.9:2"),
        ];
        assert_eq!(
            first.iter().map(dir_and_address).collect::<Vec<_>>(),
            expected.map(|(a, b)| (a.into(), b.into()))
        );
        let are_preferred =
            |plans: &[MemberConfig]| plans.iter().map(|plan| plan.is_preferred).collect::<Vec<_>>();
        assert_eq!(
            (are_preferred(&first), are_preferred(&second)),
            (vec![true, true, false], vec![false, false, true])
        );
        assert_eq!(
            are_preferred(&member_configs("--id 1").unwrap()),
            [false],
            "one group may be led from any node"
        );
        assert_eq!(are_preferred(&member_configs("--id 1 --preferred").unwrap()), [true]);
    }
}
