//! The background tasks of a member.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use raftmq_store::Restart;
use raftmq_world::{World, in_current_scope};
use tokio::sync::SetOnce;

use super::doubt_recorder::record_doubts;
use super::handle::GroupInner;
use crate::api::{Member, StopReason};
use crate::endpoint::Endpoint;
use crate::leadership::election::Elections;
use crate::leadership::heartbeats::Heartbeats;
use crate::leadership::leadership_transfer::FullDiskStepDown;
use crate::leadership::lease_renewal::LeaseRenewal;
use crate::leadership::outage::OutageWatch;
use crate::log::log_purger::LogPurger;
use crate::log::missed_expiry::MissedExpiry;
use crate::membership::group_discovery::{GroupDiscovery, RaftIdChange};
use crate::membership::member_table_updater::MemberTableUpdater;
use crate::membership::membership_reconciler::MembershipReconciler;
use crate::network::foreign_hellos::ForeignHellos;
use crate::network::handshake::Handshake;
use crate::role::RoleTracker;
use crate::server::{GroupServer, RequestHandler};
use crate::settings::members_text;
use crate::state::clock_file;

impl GroupInner {
    /// Starts all tasks, and accepts connections of other members.
    pub(super) fn spawn_tasks(self: &Arc<Self>, endpoint: &Endpoint, handshake: Handshake, own: Member) {
        self.stop_on_store_failure();
        let foreign_hellos = handshake.foreign_hellos.clone();
        let fork_reason = Arc::new(SetOnce::new());
        let membership_reconciler = Arc::new(self.membership_reconciler());
        self.spawn(self.log_purger().run());
        self.spawn(self.missed_expiry().run());
        self.spawn(clock_file::save_corrections(
            self.clocks.clone(),
            self.store.clone(),
            self.threads.clone(),
        ));
        self.spawn(membership_reconciler.clone().run());
        let server = GroupServer::new(
            handshake,
            membership_reconciler.clone(),
            self.request_handler(fork_reason.clone()),
        );
        self.endpoint_registration.start_serving(server);
        self.spawn(self.proposer.clone().run(self.raft.clone()));
        self.spawn(self.role_tracker().run());
        self.spawn(self.lease_renewal(endpoint.heartbeats().clone()).run());
        self.spawn(self.leadership_transfer().step_down_when_removed());
        self.spawn(self.full_majority_step_down().run());
        if self.config.can_lead {
            self.spawn(self.elections().run());
        }
        self.spawn(self.member_table_updater().run());
        self.spawn(record_doubts(
            self.clocks.clone(),
            self.change_proposer.clone(),
            self.role_publisher.subscribe(),
        ));
        self.spawn(self.outage_watch().run());
        // This task is not in `tasks`, because it is the one that shuts `tasks` down.
        raftmq_world::spawn(self.clone().stop_on_failure());
        let group_discovery =
            self.group_discovery(own, membership_reconciler, foreign_hellos, endpoint.world());
        self.spawn_group_discovery(group_discovery, fork_reason);
    }

    /// Starts a task that ends when the member stops.
    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.tasks.lock().spawn(in_current_scope(task));
    }

    /// Installs a listener that stops this member when its store fails.
    fn stop_on_store_failure(&self) {
        let stop_sender = self.stop_reason.clone();
        self.store.set_failure_listener(Box::new(move |failure| {
            StopReason { reason: failure.reason, restart: failure.restart }.publish(&stop_sender);
        }));
    }

    /// Spawns the task that finds and joins this member's group. The member stops if it cannot join, or needs a new Raft id.
    fn spawn_group_discovery(&self, group_discovery: GroupDiscovery, fork_reason: Arc<SetOnce<String>>) {
        let stop_sender = self.stop_reason.clone();
        self.spawn(async move {
            let stop_reason = match group_discovery.run(&fork_reason).await {
                Ok(RaftIdChange(reason)) => StopReason { reason, restart: Restart::AtOnce },
                Err(error) => StopReason { reason: error.to_string(), restart: Restart::after(&error) },
            };
            stop_reason.publish(&stop_sender);
        });
    }

    fn membership_reconciler(&self) -> MembershipReconciler {
        MembershipReconciler::new(
            self.raft.clone(),
            self.role_publisher.subscribe(),
            self.member_identity.clone(),
            self.peer_registry.clone(),
            (self.followers.clone(), self.clocks.clone()),
            (self.config.members.iter().map(|member| member.id).collect(), self.bootstrap_members()),
            self.desired_roles.clone(),
        )
    }

    /// Returns the configured member list as text, for bootstrapping a group. Empty if this member is not allowed to bootstrap.
    fn bootstrap_members(&self) -> String {
        if self.config.bootstrap { members_text(&self.config.members) } else { String::new() }
    }

    fn log_purger(&self) -> LogPurger {
        LogPurger {
            raft: self.raft.clone(),
            state: self.state.clone(),
            store: self.store.clone(),
            threads: self.threads.clone(),
            restarting_members: self.transport.restarting_members(),
        }
    }

    fn missed_expiry(&self) -> MissedExpiry {
        MissedExpiry {
            raft: self.raft.clone(),
            transport: self.transport.clone(),
            store: self.store.clone(),
            clocks: self.clocks.clone(),
        }
    }

    fn request_handler(&self, fork_reason: Arc<SetOnce<String>>) -> RequestHandler {
        RequestHandler {
            raft: self.raft.clone(),
            transport: self.transport.clone(),
            clocks: self.clocks.clone(),
            leases: self.leases.clone(),
            group_disk_space: self.group_disk_space.clone(),
            followers: self.followers.clone(),
            store: self.store.clone(),
            threads: self.threads.clone(),
            stream_handler: self.stream_handler.clone(),
            snapshot_installer: self.snapshot_installer.clone(),
            fork_reason,
        }
    }

    fn role_tracker(&self) -> RoleTracker {
        RoleTracker {
            raft: self.raft.clone(),
            store: self.store.clone(),
            proposer: self.proposer.clone(),
            roles: self.role_publisher.clone(),
            leases: self.leases.clone(),
            followers: self.followers.clone(),
            clocks: self.clocks.clone(),
        }
    }

    fn lease_renewal(&self, heartbeats: Arc<Heartbeats>) -> LeaseRenewal {
        LeaseRenewal {
            raft: self.raft.clone(),
            transport: self.transport.clone(),
            leases: self.leases.clone(),
            group_disk_space: self.group_disk_space.clone(),
            followers: self.followers.clone(),
            heartbeats,
            clocks: self.clocks.clone(),
            store: self.store.clone(),
            interval: Duration::from_millis(self.config.heartbeat_ms),
        }
    }

    /// Builds the task that transfers leadership when a majority of the voters have full disks and lack the last entries.
    fn full_majority_step_down(&self) -> FullDiskStepDown {
        FullDiskStepDown {
            transfer: self.leadership_transfer(),
            transport: self.transport.clone(),
            store: self.store.clone(),
            group_disk_space: self.group_disk_space.clone(),
            followers: self.followers.clone(),
            clocks: self.clocks.clone(),
        }
    }

    /// Builds the task that starts this member's elections.
    fn elections(&self) -> Elections {
        Elections {
            raft: self.raft.clone(),
            transport: self.transport.clone(),
            leases: self.leases.clone(),
            store: self.store.clone(),
            node_id: self.peer_registry.id(),
        }
    }

    pub(super) fn member_table_updater(&self) -> MemberTableUpdater {
        MemberTableUpdater {
            raft: self.raft.clone(),
            role: self.role_publisher.subscribe(),
            members: self.members.clone(),
            peer_registry: self.peer_registry.clone(),
            change_proposer: self.change_proposer.clone(),
            clocks: self.clocks.clone(),
            finishes_upgrades: self.config.finishes_upgrades,
        }
    }

    /// Builds the task that reports why the group has no working leader.
    fn outage_watch(&self) -> OutageWatch {
        OutageWatch {
            raft: self.raft.clone(),
            roles: self.role_publisher.clone(),
            leases: self.leases.clone(),
            peer_registry: self.peer_registry.clone(),
            followers: self.followers.clone(),
            transport: self.transport.clone(),
            desired_roles: self.desired_roles.clone(),
            clocks: self.clocks.clone(),
            outage: self.outage.clone(),
        }
    }

    fn group_discovery(
        &self,
        own: Member,
        membership_reconciler: Arc<MembershipReconciler>,
        foreign_hellos: Arc<ForeignHellos>,
        world: &World,
    ) -> GroupDiscovery {
        let others = self.config.members.iter().filter(|member| member.id != own.id).cloned().collect();
        GroupDiscovery {
            raft: self.raft.clone(),
            member_identity: self.member_identity.clone(),
            transport: self.transport.clone(),
            threads: self.threads.clone(),
            random: world.random.clone(),
            role: self.role_publisher.subscribe(),
            peer_registry: self.peer_registry.clone(),
            leases: self.leases.clone(),
            configured_peers: others,
            own,
            bootstrap_members: self.bootstrap_members(),
            name_lookup: self.config.name_lookup.clone(),
            discovered_members: Mutex::default(),
            membership_reconciler,
            foreign_hellos,
            pending_reason: self.pending_reason.clone(),
            awaits_founding: self.awaits_founding.clone(),
            was_added: false.into(),
        }
    }
}
