//! Decides at which name servers this member registers: those of its settings, of all members, and of all nodes in the
//! cluster's layout. So the name server of a new host gets routes although no other host's settings name it.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;

use futures_util::future::join_all;
use raftmq_world::in_current_scope;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::timeout;

use crate::group::group_context::GroupContext;
use crate::group::process_context::ClusterNameServers;
use crate::group::registration_status::KnownNameServer;
use crate::limits::{MEMBER_CHECK_INTERVAL, NAME_SERVER_TIMEOUT};
use crate::name_servers::registration::maintain_registration;

/// Runs a task for each name server. Returns once this member is leaving and has unregistered everywhere.
pub(crate) async fn maintain_registrations(context: Arc<GroupContext>) {
    let status = &context.registration_status;
    let mut tasks = JoinSet::new();
    let mut register = |known: Arc<KnownNameServer>| {
        let context = context.clone();
        tasks.spawn(in_current_scope(async move { maintain_registration(&context, &known).await }))
    };
    let configured = status.name_servers.lock().clone();
    let mut configured: Vec<_> =
        configured.into_iter().map(|known| (known.clone(), register(known))).collect();
    let follow_members = async {
        let mut of_members = status.of_members.subscribe();
        let mut learned: Vec<(Arc<KnownNameServer>, AbortHandle)> = Vec::new();
        loop {
            let announced = of_present_members(&context);
            configured
                .extract_if(.., |(known, _)| announced.former.contains(&known.address))
                .for_each(|(_, task)| task.abort());
            let addresses: Vec<_> = configured.iter().map(|(known, _)| known.address.clone()).collect();
            let mut wanted = without(&context, &addresses, announced.present.clone()).await;
            learned
                .extract_if(.., |(known, _)| !wanted.remove(&known.address))
                .for_each(|(_, task)| task.abort());
            for known in wanted.iter().map(|address| KnownNameServer::new(address)) {
                tracing::info!(
                    name_server = known.address,
                    "also registering at the name server that another member runs"
                );
                learned.push((known.clone(), register(known)));
            }
            let all = configured.iter().chain(&learned).map(|(known, _)| known);
            *status.name_servers.lock() = all.cloned().collect();
            while of_present_members(&context) == announced {
                tokio::select! {
                    // The sender lives as long as the context.
                    _ = of_members.changed() => {}
                    () = context.process.wait_for_tick(MEMBER_CHECK_INTERVAL) => {}
                }
            }
        }
    };
    let mut is_leaving = status.is_leaving.subscribe();
    tokio::select! {
        biased;
        _ = is_leaving.wait_for(|leaves| *leaves) => {}
        () = follow_members => {}
    }
    while tasks.join_next().await.is_some() {}
}

/// A node may announce its name server before this member knows of it, and after its removal.
fn of_present_members(context: &GroupContext) -> ClusterNameServers {
    let mut name_servers = context.process.name_servers();
    let members = context.replica.group().other_nodes();
    let announced = context.registration_status.of_members.borrow();
    let of_others = members.iter().filter_map(|member| announced.get(member));
    name_servers.present.extend(of_others.chain(&context.config.own_name_server).cloned());
    name_servers
}

/// Returns the name servers that no node of this cluster runs, as far as this member knows.
pub(crate) async fn foreign_name_servers(context: &GroupContext) -> BTreeSet<String> {
    let own = Vec::from_iter(of_present_members(context).present);
    without(context, &own, BTreeSet::from_iter(context.registration_status.addresses())).await
}

/// Leaves the `known` name servers out of `addresses`, even if they have another name there.
async fn without(
    context: &GroupContext,
    known: &[String],
    mut addresses: BTreeSet<String>,
) -> BTreeSet<String> {
    addresses.retain(|address| !known.contains(address));
    if addresses.is_empty() {
        return addresses;
    }
    let known = join_all(known.iter().map(|address| resolve(context, address))).await;
    let resolved = join_all(addresses.iter().map(|address| resolve(context, address))).await;
    let others = addresses.into_iter().zip(resolved).filter(|(_, at)| at.is_none() || !known.contains(at));
    others.map(|(address, _)| address).collect()
}

async fn resolve(context: &GroupContext, address: &str) -> Option<SocketAddr> {
    timeout(NAME_SERVER_TIMEOUT, context.process.world.network.resolve(address)).await.ok()?.ok()
}
