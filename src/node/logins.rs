//! Keeps logins current while a member's own table of users may be outdated: the member starts, copies the log, is cut off,
//! has stopped, or was removed from its broker group. An outdated table would accept secrets that have been replaced, and the
//! node would then act on all broker groups for their holders.
//!
//! The node uses the first of these sources that it has:
//!
//! 1. The member's own table, while the member gets every change.
//! 2. The users that the leader of the member's broker group reports, twice a second.
//! 3. The users that the node knew last, without those that another broker group has changed since. So operators can still
//!    examine a broker group that has lost its majority. The users of a restored group count as last known too, until
//!    its leader has checked them, and so do those of a group that has missed changes of the cluster's journal. A node that
//!    knows no users and has no replica of that broker group begins with the users of another one.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use raftmq_access::{AccessControl, Directory};
use raftmq_front::UsersByGroup;
use raftmq_raft::{DesiredRole, GroupStatus};
use tokio::time::{Instant, sleep, timeout};

use crate::node::member::{Member, RunningMember};

/// Outdated users are noticed, and the users of a leader are fetched, at this interval.
const REFRESH_INTERVAL: Duration = Duration::from_millis(500);
/// A member whose table is not in use checks at this interval whether the table is current again.
const RECOVERY_CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// A member whose broker group has a leader gets this long to apply its log, before its broker group is compared with the journal.
const APPLYING_TIME_MAX: Duration = Duration::from_millis(200);
/// After its start, a node looks for a leader for this long before it trusts the users on its own disk.
const LEADER_SEARCH_TIME: Duration = Duration::from_secs(3);

/// Keeps the logins of a member current, until the future is dropped. Returns at once if logins are not checked.
pub(crate) async fn keep_current(member: Arc<Member>) {
    let Some(access) = member.enforced_access() else { return };
    MemberLogins { member: &member, access, started: Instant::now(), was_behind: AtomicBool::new(false) }
        .keep_current()
        .await;
}

struct MemberLogins<'a> {
    member: &'a Member,
    access: &'a AccessControl,
    started: Instant,
    /// The last answer of the first broker group to the question whether this broker group has missed changes of users.
    was_behind: AtomicBool,
}

impl MemberLogins<'_> {
    async fn keep_current(self) {
        let stand_in = &self.member.config().stand_in_users;
        loop {
            match stand_in.get() {
                Some(_) => tokio::select! {
                    biased;
                    () = self.wait_until_table_is_current() => stand_in.end(),
                    () = self.refresh() => {}
                },
                None if self.may_miss_changes() => stand_in.begin(self.member.users().unwrap_or_default()),
                None => sleep(REFRESH_INTERVAL).await,
            }
        }
    }

    fn may_miss_changes(&self) -> bool {
        !self
            .member
            .running()
            .is_ok_and(|running| running.server.follows_users() || running.server.is_between_leaders())
    }

    /// Returns true if the member's broker group was away while the cluster changed users. If the first broker group has
    /// never said so and does not answer, the clients of this one have to be served anyway.
    async fn is_behind_cluster(&self) -> bool {
        let answer = self.member.misses_user_changes().await;
        answer.inspect(|is_behind| self.was_behind.store(*is_behind, Ordering::Relaxed));
        answer.unwrap_or_else(|| {
            self.was_behind.load(Ordering::Relaxed) || self.started.elapsed() < LEADER_SEARCH_TIME
        })
    }

    /// Waits until the member's table has every change, including those that the node has fetched from the leader.
    async fn wait_until_table_is_current(&self) {
        loop {
            if let Ok(RunningMember { group, server }) = self.member.running()
                && server.follows_users()
            {
                // Only the applied log tells whether the broker group follows the cluster's journal.
                group.wait_until_applied(group.status().last_index).await;
                let is_behind = self.is_behind_cluster().await;
                let fetched = self.member.config().stand_in_users.get().unwrap_or_default();
                if !is_behind
                    && server.follows_users()
                    && server.state().users.directory().version() >= fetched.version()
                {
                    return;
                }
            }
            sleep(RECOVERY_CHECK_INTERVAL).await;
        }
    }

    /// Replaces the users that stand in for the member's table, and then waits for the next turn.
    async fn refresh(&self) {
        let config = self.member.config();
        // During the lookup, the broker group may catch up, or it may get a leader that is behind.
        let is_behind_before = self.is_behind_cluster().await;
        let found = self.member.process().user_lookup().look_up(config, &self.member.name_servers()).await;
        if let Some(running) =
            self.member.running().ok().filter(|_| found.answered.contains_key(self.member.name()))
        {
            let _ = timeout(
                APPLYING_TIME_MAX,
                running.group.wait_until_applied(running.group.status().last_index),
            )
            .await;
        }
        let is_behind = is_behind_before || self.is_behind_cluster().await;
        config.stand_in_users.replace(self.choose_users(&found, is_behind));
        sleep(REFRESH_INTERVAL).await;
    }

    fn choose_users(&self, found: &UsersByGroup, is_behind: bool) -> Arc<Directory> {
        let is_outdated =
            is_behind || self.member.running().is_ok_and(|running| running.server.has_unchecked_users());
        let last_known = self.member.config().stand_in_users.get().filter(|known| known.version() > 0);
        let doubtful = match (found.answered.get(self.member.name()), last_known) {
            (Some(of_leader), _) if !is_outdated => return of_leader.clone(),
            (_, Some(last_known)) => last_known,
            (Some(outdated), None) if found.is_complete() => outdated.clone(),
            (_, None) if self.member.is_idle() => self.users_of_other_group(found),
            (_, None) => self.users_on_disk(),
        };
        let others = found.answered.values().map(Arc::as_ref).filter(|users| users.version() > 0);
        let key = &self.access.key;
        // Each change that a broker group catches up on makes its users look newer than those of the others.
        Arc::new(match is_behind {
            true => others.fold(Arc::unwrap_or_clone(doubtful), |kept, other| kept.shared_with(other, key)),
            false => doubtful.without_outdated(others, key),
        })
    }

    /// Returns the users of another broker group as the last resort of a node that has no replica of its first one.
    fn users_of_other_group(&self, found: &UsersByGroup) -> Arc<Directory> {
        let other = found.answered.values().find(|users| users.version() > 0);
        other.filter(|_| self.started.elapsed() >= LEADER_SEARCH_TIME).cloned().unwrap_or_default()
    }

    /// Returns the member's table as a last resort. It returns no users if the table is known to get no changes any more.
    fn users_on_disk(&self) -> Arc<Directory> {
        match self.member.running() {
            Ok(running)
                if self.started.elapsed() >= LEADER_SEARCH_TIME && !has_left(&running.group.status()) =>
            {
                running.server.state().users.directory()
            }
            _ => Arc::default(),
        }
    }
}

/// Returns true if the member's own log says that its node was removed or replaced.
pub(super) fn has_left(status: &GroupStatus) -> bool {
    let member_of = |node: u64| status.members.iter().find(|member| member.id == node);
    match status.desired_roles.get(&status.node_id) {
        Some(DesiredRole::Removed) => true,
        Some(DesiredRole::UntilReplaced(successor))
            if member_of(*successor).is_some_and(|member| member.voter) =>
        {
            true
        }
        _ => member_of(status.node_id).is_none(),
    }
}
