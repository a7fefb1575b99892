//! Finds out what `raftmq_cluster::logins` needs for its decision, whenever a member's own table of users may be outdated: the
//! member starts, copies the log, is cut off, has stopped, or was removed from its broker group.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::path::PathBuf;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use raftmq_access::{AccessControl, Directory};
use raftmq_broker::state::Record;
use raftmq_cluster::brokers::Brokers;
use raftmq_cluster::logins::{
    Knowledge, Logins, PeerUserRecords, Standing, is_first_group, needs_confirmation,
};
use tokio::time::{Instant, sleep, timeout};

use crate::node::member::{Member, RunningMember, UNCONFIRMED_REASON, has_left};
use crate::node::{checked_file, level9};

/// Outdated users are noticed, and other nodes are asked, at this interval.
const REFRESH_INTERVAL: Duration = Duration::from_millis(500);
/// A member that follows its leader asks at this interval, as its table will soon be right.
const CATCH_UP_INTERVAL: Duration = Duration::from_millis(150);
const RECOVERY_CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// A pause that lasts this long shows that the process was suspended.
const SUSPENSION_MIN: Duration = Duration::from_secs(3);
/// After its start, a node looks for the leaders for this long before it does without some.
const LEADER_SEARCH_TIME: Duration = Duration::from_secs(3);
/// A node without a replica is away once no member of any broker group has answered for this long.
const SILENCE_MAX: Duration = Duration::from_secs(5);

/// Keeps the logins of a member current, until the future is dropped. Returns at once if logins are not checked.
pub(crate) async fn keep_current(member: Arc<Member>) {
    let Some(access) = member.enforced_access() else { return };
    let started = Instant::now();
    let admin = loop {
        match member.admin() {
            Some(admin) => break admin,
            None => sleep(RECOVERY_CHECK_INTERVAL).await,
        }
    };
    // The name of a broker group may not be a valid name of a file.
    let path = member.node_dir().join(format!("revocations-{}", checked_file::checksum_of(member.name())));
    let stored: Vec<_> = checked_file::read(&*member.process().world().disk, &path).unwrap_or_default();
    let peer_records = PeerUserRecords::remembering(stored.clone());
    let brokers = &admin.cluster.brokers;
    let mut logins = MemberLogins {
        member: &member,
        access,
        brokers,
        started,
        heard_at: started,
        peer_records,
        is_confirmed: false,
        path,
        stored,
    };
    Box::pin(logins.wait_for_upgrade()).await;
    Box::pin(logins.keep_current()).await;
}

struct MemberLogins<'a> {
    member: &'a Member,
    access: &'a AccessControl,
    brokers: &'a Brokers,
    started: Instant,
    heard_at: Instant,
    peer_records: PeerUserRecords,
    /// True if the member has heard from an up-to-date member since it was last away.
    is_confirmed: bool,
    /// The file with the records for which the node refuses users. After a restart, those who know them may be down.
    path: PathBuf,
    stored: Vec<Record>,
}

fn is_following(member: &Member) -> bool {
    member.running().is_ok_and(|running| running.server.follows_users())
}

impl MemberLogins<'_> {
    /// Leaves the logins to the rules of the journal for as long as the cluster uses it.
    async fn wait_for_upgrade(&mut self) {
        let Self { member, access, brokers, .. } = *self;
        let is_in_tables = || PeerUserRecords::default().is_upgraded(brokers);
        let heard = async {
            while !self.peer_records.is_upgraded(brokers) {
                if member.config().stand_in_users.get().is_some() {
                    self.peer_records.hear(brokers, member.name()).await;
                }
                if !self.peer_records.is_upgraded(brokers) {
                    sleep(REFRESH_INTERVAL).await;
                }
            }
        };
        tokio::select! {
            biased;
            // This is looked at before each step of the other two.
            () = poll_fn(|_| if is_in_tables() { Poll::Ready(()) } else { Poll::Pending }) => {}
            () = heard => {}
            () = Box::pin(level9::keep_current(member, access, brokers)) => {}
        }
        self.is_confirmed = member.user_confirmation().changes().is_some();
    }

    async fn keep_current(&mut self) {
        let member = self.member;
        loop {
            let was_following = is_following(member);
            if !was_following && !member.running().is_ok_and(|running| running.server.is_between_leaders()) {
                member.keep_logins();
            }
            if member.config().stand_in_users.get().is_none() {
                self.pause(REFRESH_INTERVAL).await;
                continue;
            }
            let recovery = async {
                while !is_following(member) {
                    sleep(RECOVERY_CHECK_INTERVAL).await;
                }
            };
            let round = async {
                self.decide().await;
                self.pause(if was_following { CATCH_UP_INTERVAL } else { REFRESH_INTERVAL }).await;
            };
            tokio::select! {
                biased;
                () = recovery, if !was_following => {}
                () = round => {}
            }
        }
    }

    /// A process that was suspended during the pause has been away, although its member may not have noticed.
    async fn pause(&mut self, time: Duration) {
        let began = Instant::now();
        sleep(time).await;
        if began.elapsed() >= SUSPENSION_MIN {
            self.lose_confirmation();
            self.member.keep_logins();
        }
    }

    fn lose_confirmation(&mut self) {
        self.is_confirmed = false;
        self.member.user_confirmation().end();
    }

    /// Returns true if no change can reach this member. The first broker group's own members are away only while they are stopped.
    fn is_away(&self) -> bool {
        match self.member.running() {
            Ok(running) => !running.server.is_serving() && !is_first_group(self.brokers, self.member.name()),
            Err(_) => !self.member.is_idle(),
        }
    }

    async fn decide(&mut self) {
        let Self { member, access, brokers, .. } = *self;
        let stand_in = &member.config().stand_in_users;
        if self.is_away() {
            self.lose_confirmation();
        }
        let has_applied = match member.running().ok().filter(|running| running.server.follows_users()) {
            Some(RunningMember { group, .. }) => {
                timeout(REFRESH_INTERVAL, group.wait_until_applied(group.status().last_index)).await.is_ok()
            }
            None => false,
        };
        let needs_leaders = !matches!(self.standing(has_applied), Standing::Following(_));
        let leaders = async { if needs_leaders { users_of_leaders(member).await } else { BTreeMap::new() } };
        let (hearing, leaders) =
            tokio::join!(biased; Box::pin(self.peer_records.hear(brokers, member.name())), leaders);
        let waits_for_others = hearing.is_restore_unconfirmed && member.distrusts_restored_users();
        self.is_confirmed |= !waits_for_others && (hearing.is_confirmed || !needs_confirmation(brokers));
        if hearing.has_any_member || !member.is_idle() {
            self.heard_at = Instant::now();
        } else if self.heard_at.elapsed() >= SILENCE_MAX {
            self.lose_confirmation();
        }
        let knowledge = Knowledge {
            broker: member.name(),
            standing: self.standing(has_applied),
            leaders,
            last_known: stand_in.get().unwrap_or_default(),
            records: self.peer_records.records(),
            lacks_confirmation: !self.is_confirmed && !member.trusts_stored_users(),
            has_heard_all_leaders: hearing.has_all_leaders,
            has_searched: self.started.elapsed() >= LEADER_SEARCH_TIME,
        };
        if !knowledge.lacks_confirmation {
            member.user_confirmation().end_waiting();
        } else if knowledge.has_searched && member.user_confirmation().begin_waiting() {
            tracing::warn!(
                event = "no-users",
                broker = member.name(),
                "this node was offline, and {UNCONFIRMED_REASON}"
            );
        }
        match knowledge.decide(&access.key) {
            Logins::Table => {
                // A member that only trusts its own files must not vouch for others.
                if self.is_confirmed {
                    member.user_confirmation().set(Default::default());
                }
                stand_in.end();
                self.peer_records = PeerUserRecords::default();
                self.store(Vec::new()).await;
            }
            Logins::Only(users) => {
                stand_in.replace(users.into());
                let lists: Vec<_> = knowledge.leaders.into_values().chain(member.users()).collect();
                let revocations = self.peer_records.contradicting(member.name(), &lists, &access.key);
                if !revocations.is_empty() || hearing.has_all_leaders {
                    self.store(revocations).await;
                }
            }
        }
    }

    fn standing(&self, has_applied: bool) -> Standing {
        let Ok(RunningMember { group, server }) = self.member.running() else {
            return if self.member.is_idle() { Standing::Idle } else { Standing::Outside };
        };
        let table = server.state().users.directory();
        // The table may still lack changes that the node has fetched from the leader.
        if has_applied && server.follows_users() && table.version() >= self.member.login_users().version() {
            Standing::Following(table)
        } else if has_left(&group.status()) {
            Standing::Outside
        } else {
            Standing::Apart(table)
        }
    }

    async fn store(&mut self, records: Vec<Record>) {
        if records == self.stored {
            return;
        }
        self.stored.clone_from(&records);
        let world = self.member.process().world();
        let disk = world.disk.clone();
        let path = self.path.clone();
        let store = move || {
            if records.is_empty() { disk.remove(&path) } else { checked_file::write(&*disk, &path, &records) }
        };
        if let Some(Err(error)) = world.threads.run(store).await {
            tracing::warn!(event = "no-users", "cannot update {}: {error}", self.path.display());
        }
    }
}

/// A leader whose users come from a backup of 0.4.0 counts only once it has checked them.
async fn users_of_leaders(member: &Member) -> BTreeMap<String, Arc<Directory>> {
    let is_unchecked = || member.running().is_ok_and(|running| running.server.has_unchecked_users());
    let was_unchecked = is_unchecked();
    let mut found = member.process().user_lookup().look_up(member.config(), &member.name_servers()).await;
    found.answered.retain(|name, _| name != member.name() || !(was_unchecked || is_unchecked()));
    found.answered
}
