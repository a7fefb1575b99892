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
//!    knows no users and has no replica of that broker group borrows the users that all other broker groups have in common.
//!
//! In a cluster that has grown to several broker groups, the third source also needs a confirmation of its users whenever
//! the member was away: `crates/cluster/src/level9/confirmations.rs`. Without one, the node accepts no login.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use raftmq_access::{AccessControl, Directory};
use raftmq_cluster::brokers::Brokers;
use raftmq_cluster::level9::{
    MissedUsers, MissedUsersAnswer, UserLag, ask_for_missed_users, missed_by_any_group, user_lag,
};
use raftmq_front::UsersByGroup;
use tokio::time::{Instant, sleep, timeout};

use super::refused_users::RefusedUsers;
use crate::node::member::{Member, RunningMember, UNCONFIRMED_REASON, has_left};

/// Outdated users are noticed, and the users of a leader are fetched, at this interval.
const REFRESH_INTERVAL: Duration = Duration::from_millis(500);
/// A member whose table is not in use checks at this interval whether the table is current again.
const RECOVERY_CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// While its broker group has missed changes, a member waits this much longer between its questions to the other nodes.
const CATCH_UP_CHECK_INTERVAL: Duration = Duration::from_millis(150);
/// A member whose broker group has a leader gets this long to apply its log, before its broker group is compared with the journal.
const APPLYING_TIME_MAX: Duration = Duration::from_millis(200);
/// A pause that lasts this long shows that the process was suspended.
const SUSPENSION_MIN: Duration = Duration::from_secs(3);
/// After its start, a node looks for a leader for this long before it trusts the users on its own disk.
const LEADER_SEARCH_TIME: Duration = Duration::from_secs(3);

/// Keeps the logins of a member current, until the future is dropped.
pub(crate) async fn keep_current(member: &Member, access: &AccessControl, brokers: &Brokers) {
    let logins = MemberLogins {
        member,
        access,
        brokers,
        started: Instant::now(),
        last_lag: Mutex::new(UserLag::Unconcerned),
        has_heard_leader: AtomicBool::new(false),
        refused: RefusedUsers::read(member),
    };
    logins.keep_current().await;
}

struct MemberLogins<'a> {
    member: &'a Member,
    access: &'a AccessControl,
    brokers: &'a Brokers,
    started: Instant,
    /// The last answer to the question what the broker group has missed. It stays behind until it is known to be up to date.
    last_lag: Mutex<UserLag>,
    /// True once a leader of the member's broker group has reported its users.
    has_heard_leader: AtomicBool,
    refused: RefusedUsers,
}

impl MemberLogins<'_> {
    async fn keep_current(self) {
        let stand_in = &self.member.config().stand_in_users;
        loop {
            match stand_in.get() {
                Some(_) => tokio::select! {
                    biased;
                    () = self.wait_until_table_is_current() => {
                        // A member that only trusts its own files must not vouch for others.
                        if !self.member.trusts_stored_users() || self.member.user_confirmation().changes().is_some() {
                            self.member.user_confirmation().set(MissedUsers::default());
                        }
                        stand_in.end();
                    }
                    () = self.refresh() => {}
                },
                None if self.may_miss_changes() => stand_in.begin(self.member.users().unwrap_or_default()),
                // A node that knows of missed changes may answer only later.
                None if self.is_lag_unknown() => match self.missed_changes().await {
                    Some(missed) => stand_in.begin(Arc::new(missed.unaffected(&self.member.login_users()))),
                    None => self.pause().await,
                },
                None => self.pause().await,
            }
        }
    }

    fn may_miss_changes(&self) -> bool {
        !self
            .member
            .running()
            .is_ok_and(|running| running.server.follows_users() || running.server.is_between_leaders())
    }

    /// Returns false while nobody can tell which changes of users the member has missed while it was away.
    async fn is_confirmed(&self) -> bool {
        let user_confirmation = self.member.user_confirmation();
        if self.is_away() {
            user_confirmation.end();
        } else if user_confirmation.changes().is_some() {
            return true;
        }
        let missed_answer = match Box::pin(ask_for_missed_users(self.brokers, self.member.name())).await {
            MissedUsersAnswer::Missing if self.member.trusts_stored_users() => MissedUsersAnswer::Unneeded,
            heard => heard,
        };
        match missed_answer {
            MissedUsersAnswer::Unneeded => user_confirmation.end_waiting(),
            MissedUsersAnswer::Given(mut missed) => {
                if !missed.is_empty() {
                    missed.absorb(self.refused.get().unwrap_or_default());
                    self.refused.set(Some(missed.clone())).await;
                }
                user_confirmation.set(missed);
            }
            MissedUsersAnswer::Missing => {
                if self.started.elapsed() >= LEADER_SEARCH_TIME && user_confirmation.begin_waiting() {
                    tracing::warn!(
                        event = "no-users",
                        broker = self.member.name(),
                        "this node was offline, and {UNCONFIRMED_REASON}"
                    );
                }
                return false;
            }
        }
        true
    }

    /// Returns true if the first broker group cannot bring its changes to this member. Its own members are away only while
    /// they are stopped.
    fn is_away(&self) -> bool {
        match self.member.running() {
            Ok(RunningMember { server, .. }) => !server.is_serving() && server.state().layout.get().is_none(),
            Err(_) => !self.member.is_idle(),
        }
    }

    /// Waits for the next turn. A process that was suspended meanwhile has been away, although its member may not have noticed.
    async fn pause(&self) {
        let began = Instant::now();
        sleep(REFRESH_INTERVAL).await;
        if began.elapsed() >= SUSPENSION_MIN {
            self.member.user_confirmation().end();
            self.member.keep_logins();
        }
    }

    fn is_lag_unknown(&self) -> bool {
        *self.last_lag.lock() == UserLag::Unknown
    }

    /// Returns the changes of users that the member's broker group has missed. If no node that answers knows of any, the
    /// clients of this broker group have to be served, also while the first broker group is down.
    async fn missed_changes(&self) -> Option<MissedUsers> {
        let lag = Box::pin(user_lag(self.brokers, self.member.name())).await;
        let followed = self.member.running().map_or(0, |running| running.server.state().journal.followed());
        let is_settled = |missed: &MissedUsers| match missed.first_group == self.member.name() {
            true if self.member.is_idle() => !self.is_borrowing(),
            true => {
                self.member.running().is_ok_and(|running| running.server.follows_users())
                    || self.has_heard_leader.load(Ordering::Relaxed)
                    || !missed.concerns(followed)
            }
            false => !missed.concerns(followed),
        };
        if lag == UserLag::UpToDate || self.refused.get().as_ref().is_some_and(is_settled) {
            self.refused.set(None).await;
        }
        let missed = self.missed_by(lag, is_settled);
        let Some(mut refused) = self.refused.get() else { return missed };
        refused.absorb(missed.unwrap_or_default());
        Some(refused)
    }

    /// Returns true while the node has no replica of the member's broker group, and has never heard of its users.
    fn is_borrowing(&self) -> bool {
        self.member.is_idle() && !self.has_heard_leader.load(Ordering::Relaxed)
    }

    fn missed_by(&self, lag: UserLag, is_settled: impl Fn(&MissedUsers) -> bool) -> Option<MissedUsers> {
        let mut last_lag = self.last_lag.lock();
        match (lag, &*last_lag) {
            (UserLag::Unconcerned, _) => return None,
            (UserLag::Unknown, UserLag::Behind(missed)) if !is_settled(missed) => {}
            (lag, _) => *last_lag = lag,
        }
        match &*last_lag {
            UserLag::Unconcerned | UserLag::UpToDate => None,
            UserLag::Behind(missed) => Some(missed.clone()),
            UserLag::Unknown => (self.started.elapsed() < LEADER_SEARCH_TIME).then(MissedUsers::default),
        }
    }

    /// Waits until the member's table has every change, including those that the node has fetched from the leader.
    async fn wait_until_table_is_current(&self) {
        loop {
            if let Ok(RunningMember { group, server }) = self.member.running()
                && server.follows_users()
            {
                // Only the applied log tells whether the broker group follows the cluster's journal.
                group.wait_until_applied(group.status().last_index).await;
                let is_behind = !self.is_confirmed().await || self.missed_changes().await.is_some();
                let fetched = self.member.config().stand_in_users.get().unwrap_or_default();
                if !is_behind
                    && server.follows_users()
                    && server.state().users.directory().version() >= fetched.version()
                {
                    return;
                }
                if is_behind {
                    sleep(CATCH_UP_CHECK_INTERVAL).await;
                }
            }
            sleep(RECOVERY_CHECK_INTERVAL).await;
        }
    }

    /// Replaces the users that stand in for the member's table, and then waits for the next turn.
    async fn refresh(&self) {
        let config = self.member.config();
        if !self.is_confirmed().await {
            config.stand_in_users.replace(Arc::default());
            return sleep(REFRESH_INTERVAL).await;
        }
        // During the lookup, the broker group may catch up, or it may get a leader that is behind.
        let missed_before = self.missed_changes().await;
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
        self.has_heard_leader.fetch_or(found.answered.contains_key(self.member.name()), Ordering::Relaxed);
        let missed = match self.is_borrowing() {
            true => {
                Some(Box::pin(missed_by_any_group(self.brokers, self.refused.of_all_members().await)).await)
            }
            false => self.missed_changes().await.or(missed_before),
        };
        let chosen = self.choose_users(&found, missed.as_ref());
        config.stand_in_users.replace(chosen.clone());
        let is_first_group_away = |missed: &MissedUsers| {
            !missed.first_group.is_empty() && !found.answered.contains_key(&missed.first_group)
        };
        if let Some(mut refused) = missed.filter(is_first_group_away) {
            let compared = found.answered.values().filter(|_| chosen.version() > 0);
            compared.for_each(|users| refused.add_difference(users, &chosen));
            if self.member.user_confirmation().changes().is_some() {
                self.member.user_confirmation().set(refused.clone());
            }
            self.refused.set(Some(refused).filter(|refused| !refused.is_empty())).await;
        }
        self.pause().await;
    }

    fn choose_users(&self, found: &UsersByGroup, missed: Option<&MissedUsers>) -> Arc<Directory> {
        let is_outdated = missed.is_some()
            || self.member.running().is_ok_and(|running| running.server.has_unchecked_users());
        let last_known = self.member.config().stand_in_users.get().filter(|known| known.version() > 0);
        let is_complete = self
            .member
            .running()
            .map_or(found.is_complete(), |running| running.server.is_whole_cluster(found));
        let doubtful = match (found.answered.get(self.member.name()), last_known) {
            (Some(of_leader), _) if !is_outdated => return of_leader.clone(),
            (_, Some(last_known)) => last_known,
            (Some(outdated), None) if is_complete => outdated.clone(),
            (_, None) if self.member.is_idle() => self.users_of_other_group(found),
            (_, None) => self.users_on_disk(),
        };
        let others = found.answered.values().map(Arc::as_ref).filter(|users| users.version() > 0);
        let key = &self.access.key;
        let Some(missed) = missed else { return Arc::new(doubtful.without_outdated(others, key)) };
        // Each change that a broker group catches up on makes its users look newer than those of the others.
        let shared = others.fold(Arc::unwrap_or_clone(doubtful), |kept, other| kept.shared_with(other, key));
        Arc::new(if found.answered.contains_key(&missed.first_group) {
            shared
        } else {
            missed.unaffected(&shared)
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
