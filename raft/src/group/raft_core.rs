//! Starts a member's openraft instance (the Raft core), and repairs any corrupt frames (log entries on disk) read during startup.

use std::collections::BTreeMap;
use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use openraft::Raft;
use raftmq_store::{Store, StoreError};
use raftmq_world::World;
use raftmq_world::in_current_scope;
use tokio::sync::{SetOnce, watch};
use tokio::task::JoinSet;

use super::directory::{MemberDirectory, run_on_thread};
use crate::api::{GroupConfig, StartError, StopReason};
use crate::endpoint::EndpointRegistration;
use crate::log::log_purger::SnapshotInstaller;
use crate::log::log_repair::{LogRepair, retry_after_repair};
use crate::log::repair_server::{FrameSource, RepairServer};
use crate::network::handshake::Handshake;
use crate::network::transport::Transport;
use crate::runtime::Runtime;
use crate::state::state_machine::{RaftCore, StateMachine};

/// If startup takes longer than this, the member begins to serve its log frames before it has finished starting: members with
/// corrupt logs may each need the other's frames in order to start.
const REPAIR_SERVING_DELAY: Duration = Duration::from_millis(100);

/// The running Raft core, and the components that were created to start it.
pub(super) struct StartedRaftCore {
    pub(super) raft: RaftCore,
    pub(super) snapshot_installer: Arc<SnapshotInstaller>,
    pub(super) stop_reason: watch::Sender<Option<StopReason>>,
    /// The member's background tasks: so far only those for the repair of the log.
    pub(super) tasks: JoinSet<()>,
}

/// Starts the Raft core.
///
/// # Errors
/// [`StartError::RestartRequired`] if the log can be repaired only by resetting the data directory. Other errors mean that the
/// store or openraft has failed.
pub(super) async fn start_core(
    raft_config: Arc<openraft::Config>,
    config: &GroupConfig,
    directory: &MemberDirectory,
    handshake: &Handshake,
    transport: &Transport,
    endpoint_registration: &EndpointRegistration,
    world: &World,
) -> Result<StartedRaftCore, StartError> {
    let MemberDirectory { store, member_identity, state, .. } = directory;
    let machine = StateMachine::new(state.clone());
    // openraft may hit corrupt frames during startup. Intact copies are then fetched from these members.
    let others = other_members(config, directory);
    let stop_sender = watch::Sender::new(None);
    let snapshot_installer = Arc::new(SnapshotInstaller::new(
        store.clone(),
        member_identity.clone(),
        world.random.clone(),
        stop_sender.clone(),
    ));
    let log_repair = LogRepair::new(
        (store.clone(), state.clone(), directory.leases.clone()),
        transport.clone(),
        others.values().cloned().collect(),
        snapshot_installer.clone(),
    );
    let mut tasks = JoinSet::new();
    tasks.spawn(in_current_scope(log_repair.run()));
    let repair_server = RepairServer {
        handshake: handshake.clone(),
        source: FrameSource { store: store.clone(), threads: world.threads.clone() },
        members: directory.members.clone(),
        configured_nodes: others.into_keys().collect(),
        closed: SetOnce::new(),
    };
    let starting = start_openraft(raft_config, directory, transport, machine, world);
    let serving_repairs = async {
        tokio::time::sleep(REPAIR_SERVING_DELAY).await;
        endpoint_registration.start_serving_repairs(repair_server);
        std::future::pending().await
    };
    let started: Result<RaftCore, String> = tokio::select! {
        started = Box::pin(starting) => Ok(started?),
        stop_reason = StopReason::wait(&stop_sender) => Err(stop_reason.reason),
        never = serving_repairs => never,
    };
    match started {
        Ok(raft) => {
            let peers = directory.peers.clone();
            let saving = peers.save_changes(
                raft.clone(),
                member_identity.clone(),
                store.clone(),
                world.threads.clone(),
            );
            tasks.spawn(in_current_scope(saving));
            Ok(StartedRaftCore { raft, snapshot_installer, stop_reason: stop_sender, tasks })
        }
        Err(reason) => {
            tasks.shutdown().await;
            let store = store.clone();
            let close = move |_: &World| snapshot_installer.apply_reset().and(store.close());
            run_on_thread(world, "the store could not be closed", close).await?;
            Err(StartError::RestartRequired(reason))
        }
    }
}

/// Returns the addresses of the other members by node id, taken from both the stored membership and the configuration.
fn other_members(config: &GroupConfig, directory: &MemberDirectory) -> BTreeMap<u64, String> {
    let mut others = directory.state.members();
    // A forced recovery leaves the file with the members of the former group.
    if directory.member_identity.group().is_none_or(|own| directory.peers.group == Some(own)) {
        others.extend(directory.peers.addresses.clone());
    }
    others.extend(config.members.iter().map(|member| (member.id, member.raft.clone())));
    others.remove(&config.node_id);
    others
}

async fn start_openraft(
    raft_config: Arc<openraft::Config>,
    directory: &MemberDirectory,
    transport: &Transport,
    machine: StateMachine,
    world: &World,
) -> Result<RaftCore, StartError> {
    let store = &directory.store;
    finish_start(store, world).await?;
    dispatch_applied(store, directory.state.last_applied()).await?;
    let (id, log) = (directory.member_identity.id(), directory.log.clone());
    // `Raft::new` draws random numbers, so it runs in a scope with a seed, which makes simulations repeatable.
    let core = Raft::new(id, raft_config, transport.clone(), log, machine);
    let core = Runtime::scope(world.random.number(), core).await;
    core.map_err(|e| StartError::Raft(e.to_string()))
}

/// Completes the store's startup, waiting for the repair of any corrupt frames that it has to read.
async fn finish_start(store: &Arc<Store>, world: &World) -> Result<(), StoreError> {
    let finish_on_thread = || {
        let finishing = store.clone();
        let finished = world.threads.run(move || finishing.finish_start());
        async {
            finished.await.unwrap_or_else(|| {
                Err(StoreError::Stopped("the start of the store could not be finished".into()))
            })
        }
    };
    retry_after_repair(store, finish_on_thread).await
}

/// Dispatches the entries that were applied before the restart to the ConsumeQueues and indexes, without waiting for a leader to
/// commit them again. Later entries are dispatched when they are applied, so that consumers see nothing that contradicts the
/// replicated tables.
async fn dispatch_applied(store: &Store, applied: Option<u64>) -> Result<(), StoreError> {
    let Some(applied) = applied else { return Ok(()) };
    if let Some(frame) = retry_after_repair(store, || ready(store.log().frame(applied))).await? {
        store.commit_applied(frame.header.end());
    }
    Ok(())
}
