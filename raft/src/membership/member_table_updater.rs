//! The leader's task that keeps the replicated member table current: each member's Raft id, addresses and highest supported
//! feature level, as in its last hello. It also raises the group's feature level: at once in a new group, and otherwise when an
//! upgrade is declared finished, because members can return to the earlier release only until then.
//!
//! A *hello* is the handshake message in which a member identifies itself. A *feature level* is a format version of the table
//! changes in the log.

use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use tokio::sync::watch;

use crate::api::{ProposeError, Purpose, RoleState};
use crate::clock::Clocks;
use crate::log::change_proposer::ChangeProposer;
use crate::network::hello::PeerRegistry;
use crate::state::member_identity::node_of;
use crate::state::state_machine::RaftCore;
use crate::tables::members::{Members, MembersCommand, common_level};
use crate::tables::table::{Change, FIRST_LEVEL, FeatureLevel};

/// A leader compares the hellos with the member table at this interval.
const UPDATE_INTERVAL: Duration = Duration::from_secs(1);
/// The interval in a new group, whose clients may be waiting for its feature level.
const FIRST_UPDATE_INTERVAL: Duration = Duration::from_millis(100);

/// Proposes changes to the member table.
pub(crate) struct MemberTableUpdater {
    pub(crate) raft: RaftCore,
    pub(crate) role: watch::Receiver<RoleState>,
    pub(crate) members: Arc<Members>,
    pub(crate) peer_registry: Arc<PeerRegistry>,
    pub(crate) change_proposer: Arc<ChangeProposer>,
    pub(crate) clocks: Arc<Clocks>,
    /// True if an upgrade counts as finished as soon as all members run the new release.
    pub(crate) finishes_upgrades: bool,
}

impl MemberTableUpdater {
    /// Runs until the task is cancelled.
    pub(crate) async fn run(self) {
        loop {
            let is_new = self.members.level() == FIRST_LEVEL && self.members.max_feature_level > FIRST_LEVEL;
            self.clocks.wait_for_tick(if is_new { FIRST_UPDATE_INTERVAL } else { UPDATE_INTERVAL }).await;
            if !self.role.borrow().ready {
                continue;
            }
            let _proposing = self.members.proposal_lock.lock().await;
            for command in self.pending_commands() {
                if let Err(e) = self.propose(&command).await {
                    tracing::debug!("the member table is not updated yet: {command:?}: {e}");
                }
            }
        }
    }

    /// Returns the commands that bring the member table up to date.
    fn pending_commands(&self) -> Vec<MembersCommand> {
        let recorded = self.members.all();
        let addresses = self.peer_registry.member_infos();
        let changed_members = addresses.into_values().filter(|member| match recorded.get(&member.id) {
            // Never overwrite an entry with a higher start count (`boot.0`): an earlier leader may have recorded a newer hello
            // than this member has received.
            Some(recorded_member) if recorded_member.raft_id == member.raft_id => {
                recorded_member != member && recorded_member.boot.0 <= member.boot.0
            }
            _ => true,
        });
        let mut commands: Vec<_> = changed_members.map(MembersCommand::Put).collect();
        let is_new_group = self.members.level() == FIRST_LEVEL;
        if commands.is_empty() && (is_new_group || self.finishes_upgrades) {
            let common = common_level(self.nodes(), &recorded);
            let common = common.map(|level| level.min(self.members.max_feature_level));
            commands
                .extend(common.filter(|level| *level > self.members.level()).map(MembersCommand::RaiseLevel));
        }
        commands
    }

    /// Returns the node ids of all members.
    fn nodes(&self) -> Vec<u64> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        metrics.membership_config.membership().nodes().map(|(id, _)| node_of(*id)).collect()
    }

    /// Raises the group's feature level to the highest that its members read, and returns that level.
    pub(crate) async fn finish_upgrade(&self) -> Result<FeatureLevel, ProposeError> {
        let _proposing = self.members.proposal_lock.lock().await;
        let role = self.role.borrow().clone();
        if !role.ready {
            return Err(ProposeError::NotLeader { leader: role.leader });
        }
        // A hello is newer than the table, so it shows a member that has just returned to the earlier release.
        let mut members = self.members.all();
        members.extend(self.peer_registry.member_infos());
        let level_of = |node: &u64| members.get(node).map(|member| member.max_feature_level);
        let mut nodes = self.nodes();
        nodes.sort_unstable();
        let highest =
            nodes.iter().filter_map(level_of).fold(self.members.max_feature_level, FeatureLevel::max);
        let behind = nodes.iter().filter(|node| level_of(node) != Some(highest));
        let behind: Vec<_> = behind.map(|node| format!("node {node}")).collect();
        if !behind.is_empty() {
            return Err(ProposeError::Refused(format!(
                "not every member runs the new release: upgrade and start {} first",
                behind.join(", ")
            )));
        }
        if highest > self.members.level() {
            self.propose(&MembersCommand::RaiseLevel(highest)).await?;
        }
        Ok(highest)
    }

    async fn propose(&self, command: &MembersCommand) -> Result<(), ProposeError> {
        let change = Change::new::<Members>(command).map_err(|e| ProposeError::Refused(e.to_string()))?;
        // The change may use the space reserved on full disks, because recording the expiry of messages, which frees space, may
        // need a higher feature level.
        self.change_proposer.propose(change, None, Purpose::FreeingSpace).await?;
        if let MembersCommand::RaiseLevel(level) = command {
            tracing::info!(level, "the broker group uses this feature level from now on");
        }
        Ok(())
    }
}
