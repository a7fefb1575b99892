//! Finds the member to which a request has to be forwarded.

use std::sync::Arc;

use tokio::time::timeout;

use crate::group::group_context::GroupContext;
use crate::limits::OLD_LEADER_TIMEOUT;
use crate::network::mux::MuxSession;
use crate::reply::Refusal;

/// The group's current leader, as far as this member knows.
pub(crate) enum CurrentLeader {
    Local,
    Remote(u64, Arc<MuxSession>),
    /// No leader can be reached. Contains the refusal for requests that cannot wait any longer.
    Unknown(Refusal),
}

impl CurrentLeader {
    /// Determines whether the leader is this member, another member to which a session is open, or unknown.
    pub(crate) fn find(context: &GroupContext) -> Self {
        let not_leading = match context.leader_term() {
            Ok(_) => return Self::Local,
            Err(not_leading) => not_leading,
        };
        let leader = context.replica.other_leader();
        match leader.and_then(|member| Some((member, context.mux_sessions.get(member)?))) {
            Some((member, mux)) => Self::Remote(member, mux),
            None => Self::Unknown(not_leading),
        }
    }

    /// Returns the refusal for requests if the leader is unknown, otherwise `None`.
    pub(crate) fn unknown_reason(&self) -> Option<&Refusal> {
        match self {
            Self::Local | Self::Remote(..) => None,
            Self::Unknown(reason) => Some(reason),
        }
    }
}

/// Returns once `member` has been replaced as leader for [`OLD_LEADER_TIMEOUT`]. Waiting longer for its answers is pointless:
/// after a planned transfer the old leader answers everything within that time, and a hung leader never answers.
pub(crate) async fn wait_for_successor(context: &GroupContext, member: u64) {
    let mut role = context.replica.watch_role();
    let is_other = |leader: Option<u64>| leader.is_some_and(|leader| leader != member);
    loop {
        // The watch channel's sender lives as long as this member, so the wait cannot fail.
        let _ = role.wait_for(|role| is_other(role.leader)).await;
        if timeout(OLD_LEADER_TIMEOUT, role.wait_for(|role| role.leader == Some(member))).await.is_err() {
            return;
        }
    }
}
