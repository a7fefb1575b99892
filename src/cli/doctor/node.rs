//! Checks of the node's ports, of the other nodes, and of the node itself if it runs.

use std::time::Duration;

use futures_util::future::join_all;
use raftmq_broker::archive::{Bucket, BucketError};
use raftmq_broker::state::FEATURE_LEVEL;
use raftmq_cluster::reachable_address;
use raftmq_service::routed_brokers;
use raftmq_world::{Occupant, World};
use tokio::time::timeout;

use super::finding::Finding;
use crate::cli::config::group_differences;
use crate::config::{BrokerArgs, Config};
use crate::http_client::group::{AdminClient, ClusterResponse};
use crate::security::{ClientLogin, command_world, world_of_node};
use crate::storage::archive_bucket;
use crate::storage::probe::Probe;
use crate::supervisor::occupied::{client_addresses, vip_addresses};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Clocks that differ by more than this many ms get a warning.
const CLOCK_SKEW_MS_ADVISED: u64 = 1000;

pub(super) async fn check(config: &Config, world: &World) -> Vec<Finding> {
    let args = &config.args;
    let mut as_node = world_of_node(&args.security, world);
    let mut states = member_states(args, &as_node).await;
    // A secured trial group has no settings that the doctor would find.
    if states.is_err()
        && !ClientLogin::of_environment().is_empty()
        && let Ok(as_operator) = command_world(world)
    {
        states = member_states(args, &as_operator).await;
        as_node = as_operator;
    }
    if let Err(error) = &states
        && let Some(Occupant::Known { process_id, name }) = world.network.occupant(args.admin)
        && name.starts_with("raftmq")
    {
        let text = format!(
            "a node runs at {} as process {process_id}, but cannot be examined: {error:#}. If that process \
             is another node, choose other ports for this node",
            args.admin
        );
        return vec![Finding::failure("node", text)];
    }
    let states = states.unwrap_or_default();
    let Some(first) = states.first() else {
        let peers = args.peers.iter().map(|peer| (peer.id, peer.raft.clone())).collect();
        let mut findings = vec![Finding::ok("node", format_args!("node {} does not run", args.id))];
        findings.extend(ports(args, world));
        findings.extend(foreign_address(args, world).await);
        findings.extend(reachability(args, peers, other_name_servers(args), world).await);
        findings.extend(archive(args, &[], world).await);
        return findings;
    };
    let members = first.members.iter().map(|member| (member.id, member.raft.clone())).collect();
    let mut findings = reachability(args, members, first.name_servers.clone(), world).await;
    let routes = first.name_servers.iter().map(|address| missing_routes(address, &states, &as_node));
    findings.extend(join_all(routes).await.into_iter().flatten());
    findings.extend(states.iter().flat_map(judge_member));
    if !states.iter().any(|state| state.ready) {
        findings.extend(foreign_address(args, world).await);
    }
    findings.extend(archive(args, &states, world).await);
    let differences = group_differences(config, world).await.unwrap_or_default();
    findings.extend(differences.into_iter().map(|difference| Finding::warning("settings", difference)));
    findings
}

/// Returns the state of each of the node's members, or none if another node answers.
async fn member_states(args: &BrokerArgs, world: &World) -> anyhow::Result<Vec<ClusterResponse>> {
    let addr = args.local_admin_address().to_string();
    let node = AdminClient { network: &*world.network, addr, broker: None };
    let mut states = Vec::new();
    for (_, group) in node.groups().await? {
        states.extend(group.fetch_cluster(&group.addr).await.ok().filter(|state| state.node_id == args.id));
    }
    if states.is_empty() {
        let idle = node.fetch_cluster(&node.addr).await.ok();
        states.extend(idle.filter(|state| state.node_id == args.id && state.admin.is_some()));
    }
    Ok(states)
}

async fn is_missing(bucket: &dyn Bucket, key: &str) -> bool {
    matches!(bucket.read(key, 0..1).await, Err(BucketError::Missing(_)))
}

/// Tries the archive for each group. Only a running node tells the id that the owner has to have.
async fn archive(args: &BrokerArgs, states: &[ClusterResponse], world: &World) -> Vec<Finding> {
    let bucket = match args.archive.as_ref().map(archive_bucket::open) {
        Some(Ok(bucket)) => bucket,
        Some(Err(error)) => return vec![Finding::failure("archive", format_args!("{error:#}"))],
        None => return Vec::new(),
    };
    let groups: Vec<_> = match states {
        [] => args.groups().into_iter().map(|group| (group.name, None)).collect(),
        _ => states.iter().map(|state| (state.broker_name.clone(), state.group_id.clone())).collect(),
    };
    let mut findings = Vec::new();
    for (broker_name, group_id) in groups {
        let owner = if group_id.is_some() {
            "no other broker group owns it"
        } else {
            "only a running node checks which broker group owns it"
        };
        let success = format!("{}/{broker_name} allows all requests; {owner}", bucket.name());
        let owner_key = format!("{broker_name}/owner");
        let is_running = group_id.is_some();
        let probe = Probe { broker_name, group_id, ..Probe::default() };
        findings.push(match probe.run(&bucket, world).await {
            Ok(()) if is_running && is_missing(&*bucket, &owner_key).await => {
                let text = format!(
                    "{}/{owner_key} is missing, so nothing is uploaded to the archive: check --archive. If \
                     the file is lost, run `raftmq archive take-over`",
                    bucket.name()
                );
                Finding::warning("archive", text)
            }
            Ok(()) => Finding::ok("archive", success),
            Err(BucketError::Unreachable(reason)) => Finding::warning("archive", reason),
            Err(error) => Finding::failure("archive", error),
        });
    }
    findings
}

/// Returns the name servers of the settings without the node's own, which starts with it.
fn other_name_servers(args: &BrokerArgs) -> Vec<String> {
    let raft = args.member_address();
    let own =
        args.namesrv_listen.zip(raft).map(|(listen, raft)| reachable_address(&listen.to_string(), raft));
    args.namesrv.iter().flatten().filter(|address| own.as_ref() != Some(*address)).cloned().collect()
}

/// Warns if the other nodes look for this node at an address that this host does not have.
async fn foreign_address(args: &BrokerArgs, world: &World) -> Option<Finding> {
    let address = args.member_address()?;
    let resolved = timeout(CONNECT_TIMEOUT, world.network.resolve(address)).await.ok()?.ok()?;
    let error = world.network.listen((resolved.ip(), 0).into()).err()?;
    let text = format!(
        "these are the settings of node {} at {address}, which is not an address of this host. If the \
         folders of two hosts were swapped, install the folder that `raftmq init` wrote for this host. If \
         the host is behind NAT, you can ignore this warning",
        args.id
    );
    (error.kind() == std::io::ErrorKind::AddrNotAvailable).then(|| Finding::warning("host", text))
}

/// Checks that a node that does not run could listen on its addresses.
fn ports(args: &BrokerArgs, world: &World) -> Vec<Finding> {
    let vips = vip_addresses(args);
    let addresses = client_addresses(args).into_iter().chain(vips.clone()).chain([args.raft]);
    let check = |address| match (world.network.listen(address), world.network.occupant(address)) {
        (Ok(_), _) => Finding::ok("port", format_args!("{address} is free")),
        (_, Some(Occupant::Known { process_id: 1, .. })) => {
            Finding::ok("port", format_args!("systemd holds {address} for the node"))
        }
        (_, Some(occupant)) if vips.contains(&address) => Finding::warning(
            "port",
            format_args!(
                "{address} is in use by {occupant}, so the node will run without this VIP port: stop that program, or set \
                 vip = false"
            ),
        ),
        (_, Some(occupant)) => Finding::failure(
            "port",
            format_args!(
                "{address} is in use by {occupant}: stop that program, or choose another port. If that \
                 program is this node, name the node's settings file with --config"
            ),
        ),
        (Err(error), None) => Finding::failure(
            "port",
            format_args!(
                "cannot listen on {address}: {error}: check that these settings belong to this host, or \
                 choose one of this host's addresses"
            ),
        ),
    };
    addresses.map(check).collect()
}

/// Connects to the other members and to the name servers. They may not have been started yet, so a failure is only a warning.
async fn reachability(
    args: &BrokerArgs,
    members: Vec<(u64, String)>,
    name_servers: Vec<String>,
    world: &World,
) -> Vec<Finding> {
    // A node that has joined no longer needs these addresses.
    let join = if members.is_empty() { args.join_addresses() } else { &[] }.iter().cloned();
    let members = members.into_iter().filter(|(id, _)| *id != args.id);
    let targets = members.map(|(id, address)| ("member", format!("node {id} at {address}"), address));
    let targets =
        targets.chain(join.map(|address| ("member", format!("the admin API at {address}"), address)));
    let targets =
        targets.chain(name_servers.into_iter().map(|address| ("name server", address.clone(), address)));
    let remedy =
        "start it, or check names and firewalls; if it is gone for good, remove it from the settings";
    let connect = async |(subject, name, address): (&'static str, String, String)| match timeout(
        CONNECT_TIMEOUT,
        world.network.connect(&address),
    )
    .await
    .unwrap_or_else(|late| Err(late.into()))
    {
        Ok(_) => Finding::ok(subject, format_args!("{name} can be reached")),
        Err(error) => Finding::warning(subject, format_args!("{name} cannot be reached ({error}): {remedy}")),
    };
    join_all(targets.map(connect)).await
}

/// Warns if a name server answers, but does not list a group that serves.
async fn missing_routes(address: &str, states: &[ClusterResponse], world: &World) -> Option<Finding> {
    let routed = routed_brokers(&*world.network, address, CONNECT_TIMEOUT).await?;
    let name = &states.iter().find(|state| state.ready && !routed.contains(&state.broker_name))?.broker_name;
    Some(Finding::warning(
        "name server",
        format_args!(
            "{address} has no routes to {name}: check that the leader of this broker group can reach this \
             name server"
        ),
    ))
}

fn judge_member(state: &ClusterResponse) -> Vec<Finding> {
    let name = &state.broker_name;
    let full = state.disk.as_ref().and_then(|disk| disk.full.as_ref());
    let mut findings = vec![match state.stopped.as_ref().or(state.waits.as_ref()).or(full) {
        _ if state.admin.is_some() => Finding::ok(
            "node",
            format_args!("node {} runs, and has no replica of any broker group", state.node_id),
        ),
        _ if state.ready => {
            Finding::ok("node", format_args!("node {} is a ready {} of {name}", state.node_id, state.role))
        }
        Some(reason) => Finding::failure("node", format_args!("the member of {name} is not ready: {reason}")),
        None => Finding::failure(
            "node",
            format_args!("the member of {name} has no leader: start the other nodes"),
        ),
    }];
    let corrupt =
        |place| Finding::warning("log", format_args!("{name} waits for a repair of {place}: check the disk"));
    findings.extend(state.damaged.iter().map(corrupt));
    for member in &state.members {
        if member.online == Some(false) {
            findings.push(Finding::warning(
                "member",
                format_args!("node {} does not store the log of {name}: check that node", member.id),
            ));
        }
        if let Some(ms) =
            member.clock_ahead_ms.map(i64::unsigned_abs).filter(|ms| *ms > CLOCK_SKEW_MS_ADVISED)
        {
            findings.push(Finding::warning(
                "clock",
                format_args!(
                    "the clock of node {} differs by {ms} ms: synchronize the clocks of the hosts",
                    member.id
                ),
            ));
        }
    }
    if state.ready && (2..FEATURE_LEVEL).contains(&state.feature_level) {
        let remedy = "upgrade all members, and run `raftmq cluster finish-upgrade`";
        findings.push(Finding::warning(
            "upgrade",
            format_args!("{name} uses the features of an earlier release: {remedy}"),
        ));
    }
    findings
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::cli::arguments::Cli;

    #[test]
    fn own_name_server_of_a_stopped_node_is_not_asked() {
        let line = "raftmq broker --dir nowhere --id 1 --peers 1=a:10912,2=b:10912 \
                    --namesrv-listen 0.0.0.0:9876 --namesrv a:9876;a:9877;b:9876";
        let args = Cli::try_parse_from(line.split_whitespace()).unwrap().into_broker().unwrap();
        assert_eq!(other_name_servers(&args), ["a:9877", "b:9876"]);
    }
}
