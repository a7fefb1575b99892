//! The JSON bodies of the admin API.

use std::collections::BTreeMap;

use raftmq_raft::{DesiredRole, DiskStatus, FeatureLevel, GroupStatus, MemberStatus, Role};
use serde::Serialize;

/// A group of the node, in `/brokers`.
#[derive(Debug, Serialize)]
pub(super) struct BrokerView {
    broker_name: String,
    role: Role,
    leader_id: Option<u64>,
    term: u64,
    ready: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    stopped: Option<String>,
}

impl BrokerView {
    pub(super) fn new(broker_name: &str, status: GroupStatus) -> Self {
        Self {
            broker_name: broker_name.to_owned(),
            role: status.role,
            leader_id: status.leader_id,
            term: status.term,
            ready: status.is_ready_to_store(),
            stopped: status.stopped,
        }
    }
}

/// Returns the status of a member that does not run because of `reason`.
pub(super) fn stopped_status(node_id: u64, segment_bytes: u64, reason: String) -> GroupStatus {
    GroupStatus {
        node_id,
        group_id: None,
        role: Role::Stopped,
        term: 0,
        leader_id: None,
        last_index: None,
        commit_index: None,
        applied_index: None,
        segment_bytes,
        min_physical_offset: 0,
        max_physical_offset: 0,
        flushed_physical_offset: 0,
        dispatched_physical_offset: 0,
        feature_level: 0,
        ready: false,
        stopped: Some(reason),
        pending_reason: None,
        corrupt_frames: Vec::new(),
        repaired_frames: 0,
        members: Vec::new(),
        desired_roles: BTreeMap::new(),
        disk: None,
    }
}

/// The group from the point of view of a member, in `/cluster`.
#[derive(Debug, Serialize)]
pub(super) struct ClusterView {
    cluster: String,
    broker_name: String,
    /// The random id that the group got when it was created; null until this member has joined a group.
    group_id: Option<String>,
    node_id: u64,
    role: Role,
    leader_id: Option<u64>,
    term: u64,
    last_index: Option<u64>,
    commit_index: Option<u64>,
    applied_index: Option<u64>,
    min_physical_offset: u64,
    max_physical_offset: u64,
    flushed_physical_offset: u64,
    dispatched_physical_offset: u64,
    feature_level: FeatureLevel,
    ready: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    stopped: Option<String>,
    /// The reason why the group has no leader or this member is not ready.
    #[serde(skip_serializing_if = "Option::is_none")]
    waits: Option<String>,
    /// Descriptions of the corrupt parts of the log that have not yet been repaired from another member's copy.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    damaged: Vec<String>,
    /// The number of corrupt parts of the log that have been repaired since this member started.
    mended: u64,
    segment_bytes: u64,
    /// The usage of this node's disk; null before the first measurement.
    disk: Option<DiskStatus>,
    name_servers: Vec<String>,
    members: Vec<MemberView>,
    /// The roles that operators have set, by node.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    seats: BTreeMap<u64, DesiredRole>,
    /// The HTTP address of a node that has no replica of the group, and so is not among `members`.
    #[serde(skip_serializing_if = "Option::is_none")]
    admin: Option<String>,
}

impl ClusterView {
    pub(super) fn with_own_address(self, admin: Option<String>) -> Self {
        Self { admin, ..self }
    }

    pub(super) fn new(
        (cluster, broker_name): (&str, &str),
        name_servers: Vec<String>,
        status: GroupStatus,
    ) -> Self {
        let ready = status.is_ready_to_store();
        Self {
            cluster: cluster.to_owned(),
            broker_name: broker_name.to_owned(),
            group_id: status.group_id,
            node_id: status.node_id,
            role: status.role,
            leader_id: status.leader_id,
            term: status.term,
            last_index: status.last_index,
            commit_index: status.commit_index,
            applied_index: status.applied_index,
            min_physical_offset: status.min_physical_offset,
            max_physical_offset: status.max_physical_offset,
            flushed_physical_offset: status.flushed_physical_offset,
            dispatched_physical_offset: status.dispatched_physical_offset,
            feature_level: status.feature_level,
            ready,
            stopped: status.stopped,
            waits: status.pending_reason,
            damaged: status.corrupt_frames,
            mended: status.repaired_frames,
            segment_bytes: status.segment_bytes,
            disk: status.disk,
            name_servers,
            members: status.members.into_iter().map(MemberView::from).collect(),
            seats: status.desired_roles,
            admin: None,
        }
    }
}

/// A member of the group, as seen by the node that answers the request.
#[derive(Debug, Serialize)]
pub(crate) struct MemberView {
    id: u64,
    /// The member's Raft id. Each data directory has its own, so it also identifies the directory.
    directory: String,
    raft: String,
    /// The address for clients.
    listen: Option<String>,
    admin: Option<String>,
    role: Role,
    voter: bool,
    /// The highest feature level (version of the log's command format) that the member's release supports; null until the member
    /// has reported it.
    highest_feature_level: Option<FeatureLevel>,
    /// True if the member runs; null if this node does not know.
    online: Option<bool>,
    clock_ahead_ms: Option<i64>,
    write_ms: Option<u64>,
    matched_index: Option<u64>,
    lag: Option<u64>,
}

impl From<MemberStatus> for MemberView {
    fn from(member: MemberStatus) -> Self {
        Self {
            id: member.id,
            directory: member.raft_id,
            raft: member.raft,
            listen: member.client,
            admin: member.admin,
            role: member.role,
            voter: member.voter,
            highest_feature_level: member.max_feature_level,
            online: member.online,
            clock_ahead_ms: member.clock_ahead_ms,
            write_ms: member.write_ms,
            matched_index: member.matched_index,
            lag: member.lag,
        }
    }
}

/// Returns the reason why a member is not ready, or `None` if it is.
pub(super) fn not_ready_reason(status: &GroupStatus) -> Option<String> {
    if status.ready {
        return status
            .disk_full_reason()
            .map(|full| format!("it stores no messages because the disk is full: {full}"));
    }
    Some(match (&status.stopped, &status.pending_reason, status.role) {
        (Some(reason), ..) => format!("stopped: {reason}"),
        (None, Some(reason), _) => format!("it waits: {reason}"),
        (None, None, Role::Leader) => {
            "it leads, but either it has not applied all committed entries yet, or too few voters answer"
                .to_owned()
        }
        (None, None, role) => format!("this {} has no leader", role_name(role)),
    })
}

fn role_name(role: Role) -> &'static str {
    match role {
        Role::Leader => "leader",
        Role::Follower => "follower",
        Role::Candidate => "candidate",
        Role::Learner => "learner",
        Role::Stopped => "stopped member",
    }
}

/// A list, or one page of a long list.
#[derive(Debug, Serialize)]
pub(crate) struct Page<T> {
    pub(crate) items: Vec<T>,
    /// The value to pass as the query parameter `after` to get the next page; `None` on the last page.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) after: Option<String>,
}

impl<T> Page<T> {
    /// Returns a page that holds all of `items` and has no next page.
    pub(crate) fn single_page(items: Vec<T>) -> Self {
        Self { items, after: None }
    }
}
