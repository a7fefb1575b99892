//! Starts a member: opens its directory, connects it to the other members, and starts its tasks.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use openraft::RaftMetrics;
use openraft::async_runtime::watch::WatchReceiver;
use parking_lot::Mutex;
use raftmq_world::World;
use tokio::sync::{OnceCell, watch};

use super::directory::MemberDirectory;
use super::handle::{Group, GroupInner};
use super::raft_core::{StartedRaftCore, start_core};
use crate::api::{GroupConfig, Member, StartError, StopReason};
use crate::endpoint::{Endpoint, EndpointRegistration};
use crate::leadership::disk_space::GroupDiskSpace;
use crate::leadership::followers::Followers;
use crate::log::change_proposer::ChangeProposer;
use crate::log::proposer::Proposer;
use crate::network::handshake::Handshake;
use crate::network::hello::{PeerRegistry, Progress};
use crate::network::transport::Transport;
use crate::role::RolePublisher;
use crate::settings::{local_member_info, own_member, raft_config};
use crate::tables::table::Tables;
use crate::types::TypeConfig;

impl Group {
    /// Opens the directory, recovers the log and joins the group. Changes in the log apply to `tables`; other members
    /// connect to `endpoint`.
    pub fn start(
        config: GroupConfig,
        tables: Tables,
        endpoint: &Endpoint,
    ) -> BoxFuture<'_, Result<Self, StartError>> {
        // The body of an `async fn` is compiled in each crate that awaits it, and this one instantiates all of openraft. Behind a
        // trait object it is compiled once, in this crate.
        Box::pin(Self::register_and_open(config, tables, endpoint))
    }

    /// Registers the group with the endpoint and starts its member. The registration is undone if the start fails.
    async fn register_and_open(
        config: GroupConfig,
        tables: Tables,
        endpoint: &Endpoint,
    ) -> Result<Self, StartError> {
        let raft_config = Arc::new(raft_config(&config)?);
        let own = own_member(&config)?.clone();
        // The endpoint is registered first, so that an address in use is reported before any file is opened.
        let endpoint_registration = Arc::new(endpoint.register(&config.broker_name)?);
        let opened =
            Box::pin(open(config, raft_config, own, tables, endpoint_registration.clone(), endpoint)).await;
        if opened.is_err() {
            endpoint_registration.close().await;
        }
        opened
    }
}

/// Performs the rest of startup once the endpoint is registered: opens the directory, then starts openraft and the tasks.
async fn open(
    config: GroupConfig,
    raft_config: Arc<openraft::Config>,
    own: Member,
    tables: Tables,
    endpoint_registration: Arc<EndpointRegistration>,
    endpoint: &Endpoint,
) -> Result<Group, StartError> {
    let world = endpoint.world();
    let directory = MemberDirectory::open_directory(&config, tables, endpoint).await?;
    let handshake = new_handshake(&config, &own, &directory, world);
    let seeds = config.members.iter().map(|member| (member.id, member.raft.clone())).collect();
    let transport = Transport::new(world.network.clone(), handshake.clone(), seeds, directory.clocks.clone());
    let core =
        start_core(raft_config, &config, &directory, &handshake, &transport, &endpoint_registration, world)
            .await?;
    core.snapshot_installer.set_member_started();
    let metrics = core.raft.metrics();
    let peer_registry = handshake.peer_registry.clone();
    peer_registry.set_progress_source(Box::new(move || progress(&metrics.borrow_watched())));
    let inner = new_member(config, directory, core, peer_registry, transport, endpoint_registration, world);
    let inner = Arc::new(inner);
    inner.spawn_tasks(endpoint, handshake, own);
    Ok(Group { inner })
}

fn new_handshake(
    config: &GroupConfig,
    own: &Member,
    directory: &MemberDirectory,
    world: &World,
) -> Handshake {
    let peer_registry = PeerRegistry::new(
        local_member_info(config, own, directory.max_feature_level),
        directory.leases.vote().leader_id.term,
        directory.member_identity.clone(),
        directory.store.clone(),
        directory.members.clone(),
        world.clock.clone(),
    );
    Handshake {
        peer_registry: Arc::new(peer_registry),
        secret: config.secret.clone(),
        random: world.random.clone(),
        foreign_hellos: Arc::default(),
    }
}

/// Assembles a member from the components created during startup. Its openraft instance is already running.
fn new_member(
    config: GroupConfig,
    directory: MemberDirectory,
    core: StartedRaftCore,
    peer_registry: Arc<PeerRegistry>,
    transport: Transport,
    endpoint_registration: Arc<EndpointRegistration>,
    world: &World,
) -> GroupInner {
    let MemberDirectory { store, member_identity, clocks, leases, members, desired_roles, state, .. } =
        directory;
    let StartedRaftCore { raft, snapshot_installer, stop_reason, tasks } = core;
    let group_disk_space = Arc::new(GroupDiskSpace::new(
        member_identity.id(),
        store.clone(),
        members.clone(),
        world.clock.clone(),
    ));
    let followers =
        Arc::new(Followers::new(world.clock.clone(), config.is_preferred, leases.write_latency.clone()));
    let change_proposer = ChangeProposer::new(
        raft.clone(),
        members.clone(),
        peer_registry.clone(),
        group_disk_space.clone(),
        config.segment_bytes,
    );
    GroupInner {
        proposer: Arc::new(new_proposer(config.segment_bytes, stop_reason.clone(), group_disk_space.clone())),
        change_proposer: Arc::new(change_proposer),
        config,
        threads: world.threads.clone(),
        store,
        member_identity,
        state,
        raft,
        members,
        desired_roles,
        peer_registry,
        clocks,
        transport,
        role_publisher: Arc::new(RolePublisher::new(leases.clone())),
        leases,
        group_disk_space,
        followers,
        endpoint_registration,
        stream_handler: Arc::default(),
        snapshot_installer,
        stop_reason,
        pending_reason: Arc::default(),
        awaits_founding: Arc::default(),
        outage: Arc::default(),
        tasks: Mutex::new(tasks),
        closed: OnceCell::new(),
    }
}

fn new_proposer(
    segment_bytes: u64,
    stop_sender: watch::Sender<Option<StopReason>>,
    group_disk_space: Arc<GroupDiskSpace>,
) -> Proposer {
    let on_failure =
        Box::new(move |reason: String| StopReason::without_restart(reason).publish(&stop_sender));
    let check_disk_space = Box::new(move |term_entry| match term_entry {
        Some(size) => group_disk_space.check_term_entry(size),
        None => group_disk_space.check_new_proposal(),
    });
    Proposer::new(segment_bytes, on_failure, check_disk_space)
}

/// Returns the term, the leader and the members according to openraft's metrics and, if this member leads, the last log index
/// that each follower has acknowledged.
fn progress(metrics: &RaftMetrics<TypeConfig>) -> Progress {
    let membership = metrics.membership_config.membership();
    let replication = metrics.replication.iter().flatten();
    Progress {
        term: metrics.current_term,
        leader: metrics.current_leader,
        members: membership.nodes().map(|(id, _)| *id).collect(),
        acknowledged: replication.filter_map(|(id, stored)| Some((*id, stored.as_ref()?.index))).collect(),
    }
}
