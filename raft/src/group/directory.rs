//! Opens the data directory of a member.

use std::sync::Arc;

use raftmq_store::{CorruptionPolicy, Store, StoreError, StoreOptions};
use raftmq_world::World;

use crate::api::{GroupConfig, StartError};
use crate::clock::Clocks;
use crate::endpoint::Endpoint;
use crate::leadership::lease::Leases;
use crate::log::log_storage::LogStorage;
use crate::settings::{identity, lease_config};
use crate::state::member_identity::MemberIdentity;
use crate::state::peers_file::Peers;
use crate::state::state_image::had_other_members;
use crate::state::state_machine::AppliedState;
use crate::tables::desired_roles::DesiredRoles;
use crate::tables::members::Members;
use crate::tables::table::{FeatureLevel, Tables};

/// The state of a member that is read from its files, before openraft starts.
pub(super) struct MemberDirectory {
    /// The content of the file `peers`.
    pub(super) peers: Peers,
    pub(super) store: Arc<Store>,
    pub(super) member_identity: Arc<MemberIdentity>,
    pub(super) clocks: Arc<Clocks>,
    pub(super) leases: Arc<Leases>,
    pub(super) log: LogStorage,
    pub(super) max_feature_level: FeatureLevel,
    pub(super) members: Arc<Members>,
    pub(super) desired_roles: Arc<DesiredRoles>,
    pub(super) state: Arc<AppliedState>,
}

impl MemberDirectory {
    pub(super) async fn open_directory(
        config: &GroupConfig,
        tables: Tables,
        endpoint: &Endpoint,
    ) -> Result<Self, StartError> {
        let world = endpoint.world();
        // The configuration alone is not enough: a group that was configured with one member may have grown since.
        let peers = Peers::read(&*world.disk, &config.dir);
        let is_sole_member = config.members.len() == 1
            && peers.addresses.is_empty()
            && !had_other_members(&*world.disk, &config.dir);
        let store = open_store(config, is_sole_member, endpoint).await?;
        let member_identity = open_identity(store.clone(), config.node_id, world).await?;
        let clocks = Arc::new(Clocks::new(world.clock.clone()));
        let leases = Arc::new(Leases::new(member_identity.id(), lease_config(config), world));
        leases.block_voting();
        let log =
            open_log(store.clone(), member_identity.clone(), leases.clone(), clocks.clone(), world).await?;
        let max_feature_level = tables.max_feature_level();
        let members = Arc::new(Members::new(config.node_id, max_feature_level));
        let desired_roles = Arc::<DesiredRoles>::default();
        let tables = tables.with(members.clone()).with(desired_roles.clone()).with(clocks.doubts.clone());
        let state = Arc::new(AppliedState::open(store.clone(), member_identity.clone(), tables, world)?);
        if let Some(reason) = members.too_old_reason() {
            return Err(StartError::ReleaseTooOld(reason));
        }
        Ok(Self {
            peers,
            store,
            member_identity,
            clocks,
            leases,
            log,
            max_feature_level,
            members,
            desired_roles,
            state,
        })
    }
}

async fn open_store(
    config: &GroupConfig,
    is_sole_member: bool,
    endpoint: &Endpoint,
) -> Result<Arc<Store>, StartError> {
    let options = StoreOptions {
        dir: config.dir.clone(),
        identity: identity(config),
        flush: config.flush,
        reserve_bytes: config.disk_reserve_bytes,
        corruption: if is_sole_member { CorruptionPolicy::Refuse } else { CorruptionPolicy::Repair },
        scrub: endpoint.scrub().clone(),
    };
    let views = config.views.clone();
    let open = move |world: &World| Store::open(options, views, world);
    run_on_thread(endpoint.world(), "the store could not be opened", open).await
}

/// Reads the member's identity. Fails if the directory is retired, that is, permanently barred from serving.
async fn open_identity(
    store: Arc<Store>,
    node: u64,
    world: &World,
) -> Result<Arc<MemberIdentity>, StartError> {
    let read = move |world: &World| {
        let member_identity = MemberIdentity::open(store, node, &world.random)?;
        match member_identity.retirement_reason()? {
            Some(reason) => Err(StoreError::Illegal(reason)),
            None => Ok(Arc::new(member_identity)),
        }
    };
    run_on_thread(world, "the directory could not be read", read).await
}

async fn open_log(
    store: Arc<Store>,
    member_identity: Arc<MemberIdentity>,
    leases: Arc<Leases>,
    clocks: Arc<Clocks>,
    world: &World,
) -> Result<LogStorage, StartError> {
    let open = move |world: &World| LogStorage::open(store, member_identity, leases, clocks, world);
    run_on_thread(world, "the log could not be opened", open).await
}

/// Runs a blocking operation on a thread. `refused` is the error text if no thread can run the operation.
pub(super) async fn run_on_thread<T: Send + 'static, E: Send + 'static>(
    world: &World,
    refused: &str,
    act: impl FnOnce(&World) -> Result<T, E> + Send + 'static,
) -> Result<T, StartError>
where
    StartError: From<E>,
{
    let for_act = world.clone();
    let done = world.threads.run(move || act(&for_act)).await;
    Ok(done.ok_or_else(|| StartError::Raft(refused.to_owned()))??)
}
