//! The handle to a running member, and the components that the member consists of.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use parking_lot::Mutex;
use raftmq_store::Store;
use raftmq_world::Threads;
use tokio::sync::{OnceCell, SetOnce, watch};
use tokio::task::JoinSet;

use crate::api::{GroupConfig, StopReason};
use crate::clock::Clocks;
use crate::endpoint::EndpointRegistration;
use crate::leadership::disk_space::GroupDiskSpace;
use crate::leadership::followers::Followers;
use crate::leadership::leadership_transfer::LeadershipTransfer;
use crate::leadership::lease::Leases;
use crate::log::change_proposer::ChangeProposer;
use crate::log::log_purger::SnapshotInstaller;
use crate::log::proposer::Proposer;
use crate::network::hello::PeerRegistry;
use crate::network::transport::Transport;
use crate::role::RolePublisher;
use crate::server::StreamHandler;
use crate::state::member_identity::MemberIdentity;
use crate::state::state_machine::{AppliedState, RaftCore};
use crate::tables::desired_roles::DesiredRoles;
use crate::tables::members::Members;

/// A running member of a group. Clones are handles to the same member.
#[derive(Clone)]
pub struct Group {
    pub(super) inner: Arc<GroupInner>,
}

pub(super) struct GroupInner {
    pub(super) config: GroupConfig,
    pub(super) threads: Arc<dyn Threads>,
    pub(super) store: Arc<Store>,
    pub(super) member_identity: Arc<MemberIdentity>,
    pub(super) state: Arc<AppliedState>,
    pub(super) raft: RaftCore,
    pub(super) proposer: Arc<Proposer>,
    pub(super) change_proposer: Arc<ChangeProposer>,
    pub(super) members: Arc<Members>,
    pub(super) desired_roles: Arc<DesiredRoles>,
    pub(super) peer_registry: Arc<PeerRegistry>,
    pub(super) clocks: Arc<Clocks>,
    pub(super) transport: Transport,
    pub(super) leases: Arc<Leases>,
    pub(super) group_disk_space: Arc<GroupDiskSpace>,
    pub(super) followers: Arc<Followers>,
    pub(super) role_publisher: Arc<RolePublisher>,
    pub(super) endpoint_registration: Arc<EndpointRegistration>,
    /// Handles the byte streams that other members open.
    pub(super) stream_handler: Arc<SetOnce<StreamHandler>>,
    pub(super) stop_reason: watch::Sender<Option<StopReason>>,
    pub(super) snapshot_installer: Arc<SnapshotInstaller>,
    /// The reason why this member has not joined a group yet.
    pub(super) pending_reason: Arc<Mutex<Option<String>>>,
    /// True while this directory may found the group, and has found no trace of an existing one.
    pub(super) awaits_founding: Arc<AtomicBool>,
    /// Describes the outage while the group cannot store anything because it has no leader.
    pub(super) outage: Arc<Mutex<Option<String>>>,
    pub(super) tasks: Mutex<JoinSet<()>>,
    pub(super) closed: OnceCell<()>,
}

impl Group {
    /// Returns the store. Callers must only read from it, because writes go through Raft.
    pub fn store(&self) -> &Arc<Store> {
        &self.inner.store
    }

    /// The configuration with which this member was started.
    pub fn config(&self) -> &GroupConfig {
        &self.inner.config
    }
}

impl GroupInner {
    pub(super) fn leadership_transfer(&self) -> LeadershipTransfer {
        LeadershipTransfer {
            raft: self.raft.clone(),
            leases: self.leases.clone(),
            roles: self.role_publisher.clone(),
            own: self.peer_registry.id(),
        }
    }
}
