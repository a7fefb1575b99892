//! Builds the status of a member for the admin API.

use std::collections::BTreeMap;

use openraft::{Instant as _, RaftMetrics};
use raftmq_store::{DiskState, EntryId, Store};

use crate::api::{DiskStatus, GroupStatus, MemberStatus, Role, RoleState};
use crate::clock::Clocks;
use crate::leadership::followers::Followers;
use crate::membership::membership_reconciler::{desired_role_of, not_member_reason};
use crate::network::hello::{APPEND_SILENCE_MAX, PeerRegistry};
use crate::role::HEARTBEAT_TIMEOUT;
use crate::state::member_identity::node_of;
use crate::tables::desired_roles::DesiredRole;
use crate::tables::members::MemberInfo;
use crate::tables::table::FeatureLevel;
use crate::types::{Membership, NodeId, TypeConfig};

/// A follower that lacks more entries than this is not ready, because a majority that includes it would have to wait until it has
/// caught up.
const READY_LAG_MAX: u64 = 100;

/// Returns the status text for a member that might have lost entries it had acknowledged, up to the entry `until`.
fn possible_loss_reason(until: EntryId) -> String {
    format!(
        "its disk may have lost acknowledged entries, up to entry {} of term {}. While copying the log \
         again, it votes only for candidates that have them or have heard from every node",
        until.index, until.term
    )
}

/// The sources of a member's status.
pub(crate) struct StatusParts<'a> {
    pub(crate) metrics: &'a RaftMetrics<TypeConfig>,
    pub(crate) role: RoleState,
    pub(crate) store: &'a Store,
    pub(crate) peer_registry: &'a PeerRegistry,
    pub(crate) followers: &'a Followers,
    pub(crate) clocks: &'a Clocks,
    pub(crate) stopped: Option<String>,
    pub(crate) pending_reason: Option<String>,
    pub(crate) outage: Option<String>,
    pub(crate) feature_level: FeatureLevel,
    pub(crate) desired_roles: BTreeMap<u64, DesiredRole>,
    /// The reason why a lack of disk space prevents writes, if it does.
    pub(crate) disk_full: Option<String>,
}

impl StatusParts<'_> {
    pub(crate) fn status(self) -> GroupStatus {
        let Self { metrics, ref role, store, .. } = self;
        let leader = self.leader();
        let is_led = if role.role == Role::Leader { role.ready } else { leader.is_some() };
        let outage = self.outage.clone().filter(|_| !is_led);
        let pending_reason = outage
            .or_else(|| self.pending_reason.clone())
            .or_else(|| self.store.possible_loss().map(possible_loss_reason));
        let pending_reason =
            pending_reason.or_else(|| self.removal_reason()).or_else(|| self.missing_log_reason());
        let is_serving = is_led && (role.role == Role::Leader || pending_reason.is_none());
        let ready = self.stopped.is_none() && is_serving;
        GroupStatus {
            node_id: self.peer_registry.node_id(),
            group_id: self.peer_registry.own_hello().group.map(|group| group.to_string()),
            role: role.role,
            term: metrics.current_term,
            leader_id: leader,
            last_index: metrics.last_log_index,
            commit_index: metrics.local_committed.as_ref().map(|id| id.index),
            applied_index: metrics.last_applied.as_ref().map(|id| id.index),
            segment_bytes: store.log().segment_bytes(),
            min_physical_offset: store.min_physical_offset(),
            max_physical_offset: store.max_physical_offset(),
            flushed_physical_offset: store.flushed_physical_offset(),
            dispatched_physical_offset: store.dispatched_physical_offset(),
            feature_level: self.feature_level,
            ready,
            members: self.members(),
            desired_roles: self.desired_roles.clone(),
            disk: store.disk_state().map(|disk| disk_status(disk, self.disk_full)),
            stopped: self.stopped,
            pending_reason,
            corrupt_frames: store.corrupt_frames().into_iter().map(|frame| frame.description).collect(),
            repaired_frames: store.repaired_count(),
        }
    }

    /// Returns the leader's node id, if this member is the leader or has heard from it recently. The last known leader might have
    /// stopped long ago.
    fn leader(&self) -> Option<u64> {
        let is_present =
            self.role.role == Role::Leader || self.peer_registry.leader_silence() < HEARTBEAT_TIMEOUT;
        self.role.leader.filter(|_| is_present)
    }

    /// Returns the reason if this member has no leader because its node was removed from the group.
    fn removal_reason(&self) -> Option<String> {
        let (node, membership) = (self.peer_registry.node_id(), self.metrics.membership_config.membership());
        let has_left = desired_role_of(&self.desired_roles, node, &membership.voter_ids().collect())
            == DesiredRole::Removed;
        (has_left && self.leader().is_none()).then(|| not_member_reason(&self.desired_roles, node))
    }

    /// Returns the reason why this follower could not yet stand in for a failed member in a majority: it lacks part of the log,
    /// or does not yet have the role that the operator has set for it.
    fn missing_log_reason(&self) -> Option<String> {
        let (metrics, own) = (self.metrics, self.peer_registry.id());
        if self.role.role == Role::Leader || self.leader().is_none() {
            return None;
        }
        let entries = |index: Option<u64>| index.map_or(0, |index| index + 1);
        let all = entries(metrics.cluster_committed.as_ref().map(|id| id.index));
        let stored = entries(metrics.last_log_index).min(all);
        let membership = metrics.membership_config.membership();
        let voters = membership.voter_ids().collect();
        let has_desired_role = match desired_role_of(&self.desired_roles, node_of(own), &voters) {
            DesiredRole::Learner => membership.get_node(&own).is_some(),
            _ => is_voter(membership, own),
        };
        let copying = format!("the member copies the log and has {stored} of {all} entries");
        match has_desired_role {
            true => (all - stored > READY_LAG_MAX).then_some(copying),
            false => Some(copying + ": it votes once it has all of them"),
        }
    }

    /// Returns one status for each node. If a node's data directory was replaced and the new one is still copying the log, the
    /// status describes the new one.
    fn members(&self) -> Vec<MemberStatus> {
        let membership = self.metrics.membership_config.membership();
        let sets = membership.get_joint_config();
        let (mut members, addresses) = (BTreeMap::new(), self.peer_registry.member_infos());
        for (id, node) in membership.nodes() {
            let is_new = sets.first().is_none_or(|before| !before.contains(id));
            if is_new || !members.contains_key(&node_of(*id)) {
                let node_id = node_of(*id);
                let address = addresses.get(&node_id).filter(|address| address.raft_id == *id);
                members.insert(node_id, self.member(*id, address, &node.addr, is_voter(membership, *id)));
            }
        }
        members.into_values().collect()
    }

    /// Returns the status of one member. `address` holds the addresses that it last reported, if any; `recorded` is its address
    /// at the time when it became a member.
    fn member(
        &self,
        id: NodeId,
        address: Option<&MemberInfo>,
        recorded: &str,
        is_voter: bool,
    ) -> MemberStatus {
        let Self { metrics, role, .. } = self;
        let (node, own) = (node_of(id), id == self.peer_registry.id());
        let last = metrics.last_log_index;
        let matched = match (&metrics.replication, own) {
            (Some(_), true) => last,
            (Some(replication), false) => replication.get(&id).and_then(|m| m.as_ref().map(|m| m.index)),
            (None, _) => None,
        };
        MemberStatus {
            id: node,
            raft_id: format!("{id:016x}"),
            raft: address.map_or_else(|| recorded.to_owned(), |a| a.raft.clone()),
            client: address.map(|a| a.client.clone()),
            admin: address.map(|a| a.admin.clone()),
            max_feature_level: address.map(|a| a.max_feature_level),
            voter: is_voter,
            role: match self.leader() {
                Some(leader) if leader == node && is_voter => Role::Leader,
                _ if own => role.role,
                _ if is_voter => Role::Follower,
                _ => Role::Learner,
            },
            online: self.is_online(id),
            clock_ahead_ms: metrics.heartbeat.as_ref().and(self.clocks.clock_ahead_ms(node)),
            write_ms: metrics
                .heartbeat
                .as_ref()
                .and(self.followers.write_latency_of(id, self.peer_registry.id()))
                .map(|write| write.as_millis() as u64),
            matched_index: matched,
            lag: metrics
                .replication
                .as_ref()
                .and(last)
                .map(|l| l + 1 - matched.map_or(0, |m| m + 1).min(l + 1)),
        }
    }

    /// Returns whether the member `id` is responsive, or `None` if that is unknown. A leader knows this for every member; a
    /// follower knows it only for itself and the leader.
    fn is_online(&self, id: NodeId) -> Option<bool> {
        match &self.metrics.heartbeat {
            _ if id == self.peer_registry.id() => Some(self.role.role != Role::Stopped),
            Some(heartbeats) => {
                let silence = self.followers.time_since_last_reply_by_metrics(Some(heartbeats), id);
                let has_answered = silence.is_some_and(|silence| silence < HEARTBEAT_TIMEOUT);
                // A member can answer lease requests and still fail to store entries, so it must also have acknowledged a recent
                // append request.
                let acknowledged = heartbeats.get(&id).and_then(|at| at.as_ref()).map(|at| at.elapsed());
                let takes_log = acknowledged.is_some_and(|ago| ago < APPEND_SILENCE_MAX);
                Some(has_answered && takes_log && !self.followers.is_stuck(id))
            }
            None => (self.role.leader == Some(node_of(id))).then_some(self.leader().is_some()),
        }
    }
}

/// Converts the store's disk state for the status report. `full` is the reason, if any, why writes are refused for lack of space.
fn disk_status(disk: DiskState, full: Option<String>) -> DiskStatus {
    DiskStatus {
        total_bytes: disk.usage.all,
        free_bytes: disk.usage.free,
        reserve_bytes: disk.reserve_bytes,
        log_bytes: disk.log_bytes,
        full,
    }
}

/// Returns true if the member with this Raft id is a voter. During a membership change, both voter sets have to contain it,
/// because both majorities are needed.
fn is_voter(membership: &Membership, id: NodeId) -> bool {
    let sets = membership.get_joint_config();
    !sets.is_empty() && sets.iter().all(|set| set.contains(&id))
}
