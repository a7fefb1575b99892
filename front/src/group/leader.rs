//! Finds the member to which a request has to be forwarded, and notices when there is none.

use std::sync::Arc;
use std::time::Duration;

use raftmq_raft::Role;
use tokio::time::{Instant, sleep_until, timeout};

use crate::group::group_context::GroupContext;
use crate::limits::{MEMBER_CHECK_INTERVAL, OLD_LEADER_TIMEOUT};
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

/// A member counts as cut off after it has been unable to reach a leader for this long. A normal election takes less time.
const CUT_OFF_AFTER: Duration = Duration::from_secs(3);

/// Tracks whether this member can serve clients, which requires that it is the leader or is connected to the leader.
pub(crate) struct LeaderReachability<'a> {
    context: &'a GroupContext,
    /// When this member lost contact with the leader; `None` while it has contact.
    unreachable_since: Option<Instant>,
}

impl<'a> LeaderReachability<'a> {
    pub(crate) fn new(context: &'a GroupContext) -> Self {
        Self { context, unreachable_since: None }
    }

    /// Returns true if this member leads, or hears from the leader and has a connection to it.
    fn reaches_leader(&self) -> bool {
        let GroupContext { replica, mux_sessions, .. } = self.context;
        let role = replica.role();
        match role.role {
            Role::Leader => role.ready,
            _ => {
                replica.group().hears_leader()
                    && replica.other_leader().is_some_and(|leader| mux_sessions.get(leader).is_some())
            }
        }
    }

    /// Returns true if this member has reached no leader for [`CUT_OFF_AFTER`].
    pub(crate) fn is_cut_off(&mut self) -> bool {
        let now = Instant::now();
        self.unreachable_since =
            if self.reaches_leader() { None } else { self.unreachable_since.or(Some(now)) };
        self.unreachable_since.is_some_and(|since| since + CUT_OFF_AFTER <= now)
    }

    /// Waits until the result of [`is_cut_off`](Self::is_cut_off) may have changed.
    pub(crate) async fn wait_for_change(&self, was_cut_off: bool) {
        let (mut role, mut mux_changes) =
            (self.context.replica.watch_role(), self.context.mux_sessions.subscribe());
        let until = self.unreachable_since.filter(|_| !was_cut_off).map(|since| since + CUT_OFF_AFTER);
        while self.reaches_leader() == self.unreachable_since.is_none() {
            // The senders of both watch channels live as long as the group context, so the wait cannot fail.
            tokio::select! {
                _ = role.changed() => {}
                _ = mux_changes.changed() => {}
                // No event tells that the leader has fallen silent.
                () = self.context.process.wait_for_tick(MEMBER_CHECK_INTERVAL) => {}
                () = sleep_until(until.unwrap_or_else(Instant::now)), if until.is_some() => return,
            }
        }
    }
}
