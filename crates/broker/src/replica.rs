//! [`Replica`]: the local member of a Raft group. Provides the role in which it serves clients, and access to the log and
//! the replicated state. It only reads; [`crate::leader`] writes.

pub(crate) mod term;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use raftmq_archive::{Archive, ArchiveOptions, on_thread_with_loads};
use raftmq_raft::{FeatureLevel, Group, ProposeError, Role, RoleState};
use raftmq_store::Store;
use raftmq_world::Threads;
use tokio::sync::watch;

use crate::counters::tasks::TaskMonitor;
use crate::error::{Error, NotServing};
use crate::limits::{ARCHIVE_WAIT_MAX, MESSAGE_VISIBILITY_WAIT_MAX};
use crate::replica::term::LatestTerm;
use crate::state::{CONFIRMATION_FEATURE_LEVEL, Incident, State, SubscriptionGroup, push_event};
use crate::state::{NEVER, Reshaped, SubjectKind};

/// Role in which a member serves a pull.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReadRole {
    /// The leader has every acknowledged message and accepts consumer offsets.
    Leader,
    /// A follower may lag behind the leader.
    Follower,
}

/// The local member of a Raft group, with the operations that the broker's services need.
pub struct Replica {
    group: Group,
    state: State,
    role: watch::Receiver<RoleState>,
    node_id: u64,
    stopping: AtomicBool,
    reshaped: parking_lot::Mutex<Reshaped>,
    /// The term in which this leader has last applied all changes of the cluster, or 0 if it may lack some.
    reconciled_term: AtomicU64,
    /// The end of the log at which the broker group has stopped serving, or [`NEVER`] once it has caught up with the cluster.
    away_since: AtomicU64,
    latest_term: LatestTerm,
    tasks: TaskMonitor,
    /// The events that are not in the log yet.
    pub(crate) new_events: watch::Sender<Vec<(i64, Incident)>>,
    archive: Archive,
    threads: Arc<dyn Threads>,
}

impl Replica {
    /// Wraps a running member. `state` has to hold the tables with which `group` was started.
    pub fn new(
        group: Group,
        state: State,
        archive: Option<ArchiveOptions>,
        threads: Arc<dyn Threads>,
    ) -> Self {
        Self {
            archive: Archive::new(state.archived.catalog.clone(), archive, threads.clone()),
            threads,
            role: group.watch_role(),
            tasks: TaskMonitor::new(group.clock()),
            node_id: group.config().node_id,
            away_since: AtomicU64::new(group.store().max_physical_offset()),
            group,
            state,
            stopping: AtomicBool::new(false),
            reshaped: Default::default(),
            reconciled_term: AtomicU64::new(0),
            new_events: watch::Sender::default(),
            latest_term: LatestTerm::default(),
        }
    }

    pub fn set_reshaped(&self, reshaped: Reshaped) {
        *self.reshaped.lock() = reshaped;
    }

    pub(crate) fn reshaped(&self) -> Reshaped {
        self.reshaped.lock().clone()
    }

    pub fn set_reconciled(&self, is_reconciled: bool) {
        self.reconciled_term
            .store(if is_reconciled { self.role.borrow().term } else { 0 }, Ordering::Relaxed);
    }

    /// Returns true if another broker group may know of a change that this one has missed.
    pub fn may_lack_changes(&self) -> bool {
        self.reconciled_term.load(Ordering::Relaxed) != self.role.borrow().term
            && self.has_seen_other_brokers()
    }

    /// Returns true if the records name another broker, even one without records of its own, such as RocketMQ.
    pub fn has_seen_other_brokers(&self) -> bool {
        self.state.records.read(|stored| {
            let mut names = stored.set.of_kind(SubjectKind::Broker).map(|record| &record.subject.name);
            names.next().is_some_and(|first| names.any(|name| name != first))
        })
    }

    /// Returns the end of the log at which the broker group has stopped serving, until it has caught up with the cluster.
    pub fn away_since(&self) -> Option<u64> {
        Some(self.away_since.load(Ordering::Relaxed)).filter(|end| *end != NEVER)
    }

    /// Returns the time of the last restore or recovery, unless that has made a copy for other clients.
    pub(crate) fn restored_ms(&self) -> Option<i64> {
        self.group().group_id().filter(|id| !id.is_copy())?.forced_ms()
    }

    pub fn set_away(&self, is_away: bool) {
        self.away_since
            .store(if is_away { self.store().max_physical_offset() } else { NEVER }, Ordering::Relaxed);
    }

    /// Returns true while this member leads a broker group that was away, and may not know the cluster's lanes and readers.
    pub fn is_returning(&self) -> bool {
        self.away_since().is_some() && self.is_serving_leader()
    }

    pub async fn wait_for_return(&self) {
        const POLL_INTERVAL: Duration = Duration::from_millis(20);
        while self.is_returning() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns the Raft group.
    pub fn group(&self) -> &Group {
        &self.group
    }

    /// Returns the replicated state, as far as this member has applied it.
    pub fn state(&self) -> &State {
        &self.state
    }

    /// Adds an event to the broker group's list, as soon as this member can write it.
    pub fn record_event(&self, event: Incident) {
        let now_ms = self.group.clock().now_ms();
        self.new_events.send_modify(|events| push_event(events, now_ms, event));
    }

    pub(crate) fn latest_term(&self) -> &LatestTerm {
        &self.latest_term
    }

    /// Returns the progress of the background tasks.
    pub fn tasks(&self) -> &TaskMonitor {
        &self.tasks
    }

    /// Returns this member's store.
    pub fn store(&self) -> &Arc<Store> {
        self.group.store()
    }

    pub fn archive(&self) -> &Archive {
        &self.archive
    }

    /// Returns the physical offset below which the archive lets segments leave the disks, because this member
    /// and a second voter have found their objects. It is never above the end of the catalog, and it falls if
    /// an object is lost. The call visits every object whose segment is in the log.
    pub fn confirmed_archive_end(&self) -> u64 {
        self.archive.confirmations().confirmed_end(self.store().expired_end(), &self.archive_verifiers())
    }

    /// Returns the other voters, except those whose release is known to send no reports about the archive.
    pub(crate) fn archive_verifiers(&self) -> Vec<u64> {
        let is_too_old = |node: u64| {
            self.group
                .member_info(node)
                .is_some_and(|info| info.max_feature_level < CONFIRMATION_FEATURE_LEVEL)
        };
        let mut voters = self.group.voting_nodes();
        voters.retain(|node| *node != self.node_id && !is_too_old(*node));
        voters
    }

    /// Runs `read` on a thread that may block, and again after each load that it needs from the archive.
    pub async fn read<T: Send + 'static>(
        self: &Arc<Self>,
        read: impl FnOnce(&Self) -> T + Clone + Send + 'static,
    ) -> Result<T, Error> {
        let replica = self.clone();
        let outcome = on_thread_with_loads(&self.threads, None, ARCHIVE_WAIT_MAX, move || read(&replica));
        outcome.await?.ok_or_else(|| Error::Store("the thread that reads messages has failed".to_owned()))
    }

    /// Returns this member's current role.
    pub fn role(&self) -> RoleState {
        self.group.role()
    }

    /// Returns a receiver that is notified when this member's role changes.
    pub fn watch_role(&self) -> watch::Receiver<RoleState> {
        self.role.clone()
    }

    /// Returns this member's node id.
    pub fn node_id(&self) -> u64 {
        self.node_id
    }

    /// Returns true if, given the Raft state `role`, this member may serve requests that only a leader can handle. This is the
    /// only place that defines the condition.
    fn is_serving_leader_role(&self, role: &RoleState) -> bool {
        role.role == Role::Leader && role.ready && !self.is_stopping()
    }

    /// Returns the term in which this member serves as leader.
    ///
    /// # Errors
    /// This member does not serve as leader; the error names the reason.
    pub fn leader_term(&self) -> Result<u64, NotServing> {
        let role = self.role();
        if self.is_serving_leader_role(&role) {
            return Ok(role.term);
        }
        Err(match role.role {
            _ if self.is_stopping() => NotServing::Stopping,
            Role::Leader => NotServing::NotReady,
            _ => self.not_leader(role.leader),
        })
    }

    /// Returns true if this member serves as leader.
    pub fn is_serving_leader(&self) -> bool {
        self.is_serving_leader_role(&self.role())
    }

    /// While this member is elected but not ready to serve, waits for it to become ready, for at most
    /// `patience`.
    pub async fn wait_until_ready(&self, patience: Duration) {
        let mut role = self.watch_role();
        let is_about_to_serve = |role: &RoleState| role.role == Role::Leader && !role.ready;
        if !self.is_stopping() {
            // The result is ignored: a timeout is acceptable, and the role channel stays open as long as this member exists.
            let _ = tokio::time::timeout(patience, role.wait_for(|role| !is_about_to_serve(role))).await;
        }
    }

    /// Returns the role in which this member serves a consumer group's pulls: leader, or follower if the group prefers to
    /// read from followers.
    pub(crate) fn read_role(&self, group: &SubscriptionGroup) -> Result<ReadRole, NotServing> {
        let not_serving = match self.leader_term() {
            Ok(_) => return Ok(ReadRole::Leader),
            Err(not_serving) => not_serving,
        };
        let can_read =
            group.broker_id != 0 && !self.is_stopping() && self.role.borrow().role != Role::Stopped;
        if can_read { Ok(ReadRole::Follower) } else { Err(not_serving) }
    }

    /// Returns the id of the broker from which a consumer group should pull. This is the follower that the group prefers, if that
    /// is this member or this member leads and knows it to be in sync. Otherwise it is 0, which stands for the leader.
    pub fn preferred_broker_id(&self, group: &SubscriptionGroup) -> u64 {
        let preferred = group.broker_id;
        let is_in_sync = preferred != 0
            && if preferred == self.node_id {
                self.role.borrow().role == Role::Follower
            } else {
                self.group.is_in_sync(preferred)
            };
        if is_in_sync { preferred } else { 0 }
    }

    /// Returns the leader's node id, unless this member is the leader.
    pub fn other_leader(&self) -> Option<u64> {
        self.role.borrow().leader.filter(|id| *id != self.node_id)
    }

    /// Returns the error for a request that only the leader can serve. `leader` is the leader's node id, if known.
    fn not_leader(&self, leader: Option<u64>) -> NotServing {
        match leader.filter(|id| *id != self.node_id) {
            None => NotServing::NoLeader,
            Some(id) => {
                NotServing::NotLeader { id, address: self.group.member_info(id).map(|member| member.client) }
            }
        }
    }

    /// Fails if the group has not reached the feature level that `feature` needs.
    pub(crate) async fn require_feature_level(
        &self,
        level: FeatureLevel,
        feature: &str,
    ) -> Result<(), Error> {
        if self.group.feature_level() < level {
            Box::pin(self.group.wait_for_first_feature_level()).await;
        }
        self.check_feature_level(level, feature)
    }

    pub(crate) fn check_feature_level(&self, level: FeatureLevel, feature: &str) -> Result<(), Error> {
        if self.group.feature_level() >= level {
            return Ok(());
        }
        Err(Error::ChangeRejected(format!(
            "{feature} needs feature level {level}: upgrade all members, and run `raftmq cluster finish-upgrade`"
        )))
    }

    /// Converts the reason why messages were not stored into a broker error.
    pub fn store_error(&self, error: &ProposeError) -> Error {
        match error {
            ProposeError::NotLeader { leader } => self.not_leader(*leader).into(),
            error => error.into(),
        }
    }

    /// Waits until all messages acknowledged so far are visible in their ConsumeQueues. A message is acknowledged when its
    /// entry is committed, but consumers see it only once it is dispatched, shortly after. Returns false if that takes
    /// longer than [`MESSAGE_VISIBILITY_WAIT_MAX`].
    pub async fn wait_until_visible(&self) -> bool {
        const POLL_INTERVAL: Duration = Duration::from_millis(1);
        let store = self.store();
        let appended = store.max_physical_offset();
        let dispatched = async {
            while store.dispatched_physical_offset() < appended {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        // The wait needs a timeout, because appended entries may take long to commit, or be truncated.
        tokio::time::timeout(MESSAGE_VISIBILITY_WAIT_MAX, dispatched).await.is_ok()
    }

    /// Makes this member refuse new requests, as it is about to stop.
    pub fn stop(&self) {
        self.stopping.store(true, Ordering::Relaxed);
    }

    /// Returns true after [`stop`](Self::stop).
    pub fn is_stopping(&self) -> bool {
        self.stopping.load(Ordering::Relaxed)
    }
}
