//! The runtime values by which one node recognizes another node's broker group.

use raftmq_raft::GroupStatus;

/// Key of the broker's role in its Raft group.
pub(crate) const ROLE_KEY: &str = "raftRole";
/// Key of the Raft group's id. The key is omitted while the broker belongs to no group. A new node reads this id and the member
/// addresses to find the group that already uses its broker name (see `name_lookup.rs`).
pub(crate) const GROUP_KEY: &str = "raftGroup";
/// Key of the Raft group's member list, whose value has the form `1=host:port,2=host:port`.
pub(crate) const MEMBERS_KEY: &str = "raftMembers";

pub(crate) fn format_members(status: &GroupStatus) -> String {
    let members: Vec<_> =
        status.members.iter().map(|member| format!("{}={}", member.id, member.raft)).collect();
    members.join(",")
}

/// Parses a member list like `1=host:port,2=host:port` into node ids and Raft addresses.
pub(crate) fn parse_members(text: &str) -> impl Iterator<Item = (u64, &str)> {
    text.split(',').filter_map(|member| {
        let (id, raft) = member.split_once('=')?;
        Some((id.parse().ok()?, raft))
    })
}
