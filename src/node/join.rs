//! Joins a group through the admin API of one of its members (`--join`), or a whole cluster
//! (`--join-cluster`). The node fetches the group's settings once and stores
//! two copies in its data directory. If one copy is corrupt or lost, the other is used; if both are, the node fetches them again.

use std::net::SocketAddr;
use std::path::Path;

use anyhow::{Context, ensure};
use raftmq_raft::Member;
use raftmq_store::Identity;
use raftmq_world::{Disk, World};
use serde::{Deserialize, Serialize};

use crate::config::BrokerArgs;
use crate::http_client::group::{AdminClient, BrokerList};

/// The names of the two copies of the settings in the data directory. Earlier releases write only the first.
const SETTINGS_FILES: [&str; 2] = ["joined", "joined.copy"];

/// The settings of a group that this node joined, as a member of the group returned them.
#[derive(Debug, Deserialize, Serialize)]
struct JoinedGroup {
    cluster: String,
    broker_name: String,
    segment_bytes: u64,
    name_servers: Vec<String>,
    /// The nodes that the group had when this node joined it, by node id, with the addresses at which they reach each other.
    nodes: Vec<(u64, String)>,
    /// The CRC-32C of the JSON text without this field. Earlier releases do not write it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    checksum: Option<u32>,
}

impl JoinedGroup {
    fn to_text(&self) -> anyhow::Result<String> {
        serde_json::to_string(self).context("encode the settings of the broker group")
    }

    /// Returns the same settings with their checksum.
    fn with_checksum(self) -> anyhow::Result<Self> {
        let without_checksum = Self { checksum: None, ..self };
        let checksum = Some(crc32c::crc32c(without_checksum.to_text()?.as_bytes()));
        Ok(Self { checksum, ..without_checksum })
    }

    /// Parses and verifies the content of a settings file. A file from an earlier release has no checksum, so its cluster name,
    /// broker name and segment size are instead compared with `identity`, the data directory's own record of them, if given.
    fn from_text(text: &[u8], identity: Option<&Identity>) -> anyhow::Result<Self> {
        let joined: Self = serde_json::from_slice(text)?;
        let checksum = joined.checksum;
        let joined = joined.with_checksum()?;
        let matches_identity = |identity: &Identity| {
            let identity_values = (&identity.cluster, &identity.broker_name, identity.segment_bytes);
            identity_values == (&joined.cluster, &joined.broker_name, joined.segment_bytes)
        };
        let is_intact = match checksum {
            Some(_) => checksum == joined.checksum,
            None => identity.is_none_or(matches_identity),
        };
        ensure!(
            is_intact,
            "the content does not match its checksum, or does not belong to this data directory"
        );
        Ok(joined)
    }
}

/// Returns `args`, completed with the settings of the joined group if `--join` or `--join-cluster` is set.
///
/// # Errors
/// No node at these addresses answers, or this host has no route to the group.
pub(crate) async fn joined_settings(args: &BrokerArgs, world: &World) -> anyhow::Result<BrokerArgs> {
    if args.join_addresses().is_empty() {
        return Ok(args.clone());
    }
    let joined = match read_settings(&*world.disk, &args.dir)? {
        Some(joined) => joined,
        None => {
            let joined = fetch_from_any(args, world).await?.with_checksum()?;
            write_settings(&*world.disk, &args.dir, &joined)?;
            joined
        }
    };
    let own = Member { id: args.id, raft: own_address(args, &joined, world)? };
    let others = joined.nodes.into_iter().filter(|(id, _)| *id != args.id);
    let nodes = others.map(|(id, raft)| Member { id, raft }).chain([own]).collect();
    Ok(BrokerArgs {
        cluster: joined.cluster,
        broker_name: joined.broker_name,
        segment_size: joined.segment_bytes,
        namesrv: args.namesrv.clone().or(Some(joined.name_servers)),
        peers: nodes,
        ..args.clone()
    })
}

/// Asks the named nodes in turn, because some of them may be down or may have left the cluster.
async fn fetch_from_any(args: &BrokerArgs, world: &World) -> anyhow::Result<JoinedGroup> {
    let mut failure = None;
    for addr in args.join_addresses() {
        let fetched = match args.join {
            Some(_) => fetch_settings(args, addr, world).await,
            None => {
                fetch_cluster_settings(addr, world).await.with_context(|| format!("--join-cluster {addr}"))
            }
        };
        match fetched {
            Ok(joined) => return Ok(joined),
            Err(error) => {
                tracing::info!("cannot join at this address: {error:#}");
                failure.get_or_insert(error);
            }
        }
    }
    Err(failure.context("the settings name no node at which to join")?)
}

/// Returns the address at which the other members reach this node.
fn own_address(args: &BrokerArgs, joined: &JoinedGroup, world: &World) -> anyhow::Result<String> {
    if let Some(address) = &args.raft_advertise {
        return Ok(address.clone());
    }
    let mut known = joined.nodes.iter().map(|(_, address)| address).chain(args.join_cluster.iter().flatten());
    let routed = || known.find_map(|address| world.network.local_ip(address));
    let ip = Some(args.raft.ip()).filter(|ip| !ip.is_unspecified()).or_else(routed);
    let ip = ip.context(
        "cannot determine this node's address, because this host has no route to the members: check the \
         host's network, or set raft_advertise",
    )?;
    Ok(SocketAddr::new(ip, args.raft.port()).to_string())
}

/// Reads the stored settings, or returns `None` if neither copy is usable. If only one is, both are rewritten from it.
fn read_settings(disk: &dyn Disk, dir: &Path) -> anyhow::Result<Option<JoinedGroup>> {
    let identity = Identity::read(disk, dir).ok();
    let mut found = Vec::new();
    for path in SETTINGS_FILES.map(|file| dir.join(file)) {
        let content = disk.read(&path).with_context(|| format!("read {}", path.display()));
        let joined = content
            .and_then(|text| text.map(|text| JoinedGroup::from_text(&text, identity.as_ref())).transpose());
        match joined {
            Ok(joined) => found.extend(joined),
            Err(error) => tracing::warn!(event = "corrupt-data", "cannot use {}: {error:#}", path.display()),
        }
    }
    let is_copy_missing = found.len() < SETTINGS_FILES.len();
    let joined = found.into_iter().next();
    if let Some(joined) = joined.as_ref().filter(|_| is_copy_missing)
        && let Err(error) = write_settings(disk, dir, joined)
    {
        tracing::warn!(
            event = "disk-failure",
            "cannot write the second copy of the broker group's settings: {error:#}"
        );
    }
    Ok(joined)
}

fn write_settings(disk: &dyn Disk, dir: &Path, joined: &JoinedGroup) -> anyhow::Result<()> {
    let text = joined.to_text()?;
    for path in SETTINGS_FILES.map(|file| dir.join(file)) {
        disk.replace(&path, text.as_bytes()).with_context(|| format!("write {}", path.display()))?;
    }
    Ok(())
}

/// Sets the desired role of a node through any member's admin API: `voter`, `learner` or `nothing`.
/// The group then changes its membership by itself.
///
/// # Errors
/// The member does not answer or knows no leader, or the leader refuses the role.
pub async fn set_role(
    network: &dyn raftmq_world::Network,
    addr: &str,
    broker_name: &str,
    (node, role): (u64, &str),
) -> anyhow::Result<()> {
    let client = AdminClient { network, addr: addr.to_owned(), broker: Some(broker_name.to_owned()) };
    let body = serde_json::json!({ "seat": role });
    client.request_leader("POST", &format!("/members/{node}"), &body).await.map(drop)
}

/// Asks the group, through the admin API at `addr`, to add this node, and returns the group's settings.
async fn fetch_settings(args: &BrokerArgs, addr: &str, world: &World) -> anyhow::Result<JoinedGroup> {
    let client = AdminClient { network: &*world.network, addr: addr.to_owned(), broker: None };
    let (cluster, _) = client.leader().await.with_context(|| format!("--join {addr}"))?;
    let role = if args.join_as_learner { "learner" } else { "voter" };
    let role_result = set_role(&*world.network, addr, &cluster.broker_name, (args.id, role)).await;
    role_result.with_context(|| format!("--join {addr}"))?;
    tracing::info!(
        group = cluster.broker_name,
        node = args.id,
        "the broker group accepts this node as a {role}"
    );
    Ok(JoinedGroup {
        cluster: cluster.cluster,
        broker_name: cluster.broker_name,
        segment_bytes: cluster.segment_bytes,
        name_servers: cluster.name_servers,
        nodes: cluster.members.into_iter().map(|member| (member.id, member.raft)).collect(),
        checksum: None,
    })
}

/// Returns the settings that all nodes of a cluster share. The node enters itself in the layout once it runs.
async fn fetch_cluster_settings(addr: &str, world: &World) -> anyhow::Result<JoinedGroup> {
    let client = AdminClient { network: &*world.network, addr: addr.to_owned(), broker: None };
    let cluster = client.fetch_cluster(addr).await?;
    let home = client.fetch::<BrokerList>(addr, "/brokers").await?.home;
    Ok(JoinedGroup {
        cluster: cluster.cluster,
        broker_name: home.unwrap_or(cluster.broker_name),
        segment_bytes: cluster.segment_bytes,
        name_servers: cluster.name_servers,
        nodes: Vec::new(),
        checksum: None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample_joined_group() -> JoinedGroup {
        JoinedGroup {
            cluster: "C".into(),
            broker_name: "b".into(),
            segment_bytes: 1 << 20,
            name_servers: vec!["n:1".into()],
            nodes: vec![(1, "r:1".into()), (2, "r:2".into())],
            checksum: None,
        }
    }

    #[test]
    fn joined_settings_survive_corruption_of_one_file() {
        let dir = tempfile::tempdir().unwrap();
        let disk = World::system().disk;
        let read = || read_settings(&*disk, dir.path()).unwrap().map(|joined| joined.to_text().unwrap());
        assert_eq!(read(), None);
        write_settings(&*disk, dir.path(), &sample_joined_group().with_checksum().unwrap()).unwrap();
        let [file, copy] = SETTINGS_FILES.map(|file| dir.path().join(file));
        let text = std::fs::read_to_string(&file).unwrap();
        for at in 0..text.len() {
            let mut changed = text.as_bytes().to_vec();
            changed[at] ^= 1;
            std::fs::write(&file, changed).unwrap();
            assert_eq!(read().as_ref(), Some(&text), "byte {at}");
        }
        std::fs::remove_file(&file).unwrap();
        assert_eq!(read().as_ref(), Some(&text));
        // Imitate an earlier release, which wrote only one file, without a checksum.
        std::fs::remove_file(&copy).unwrap();
        std::fs::write(&file, sample_joined_group().to_text().unwrap()).unwrap();
        assert_eq!(read().as_ref(), Some(&text));
        [&file, &copy].into_iter().for_each(|file| std::fs::write(file, "{").unwrap());
        assert_eq!(read(), None, "the node asks again");
    }
}
