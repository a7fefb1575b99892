//! Finds a group to join if this member is not in one, and detects when it has been removed from its group.
//!
//! A *directory* is a node's data directory, seen as a Raft participant: each has its own Raft id, so a node whose disk was
//! replaced joins as a new member. A *hello* is the handshake message in which a member identifies itself.
//!
//! A new directory queries the nodes in its configuration until it is in a group:
//!
//! * If a member has the list of the group's founding members and this directory is in it, the directory joins as a founder.
//! * If a leader says that this directory is a member, it joins the group and receives the log.
//! * If no node is in a group, all nodes are configured with the same bootstrap members, and this node has the lowest id, it
//!   bootstraps the group and stores the founding members durably. A directory that is not in this list never becomes a founding
//!   member.
//!
//! A member also queries the others at startup, before it votes, and again when it has had no leader for a long time. If the
//! leader says that the directory is no longer a member, or any member says that it is an older copy, the directory changes its
//! Raft id and restarts with its present log. A directory without a group does the same if it is told that it was a member: it is
//! a copy from the time before it joined.
//!
//! Only one group may use a broker name. A directory therefore also asks the name servers which members are registered under that
//! name, before it bootstraps a group and when it finds no leader of its own group, and queries those members too. If members of
//! two groups with one name meet, they decide which group keeps the name.
//! Related groups compare their claims (`name_claim.rs`). A group that has this node as a member replaces a
//! second group that was bootstrapped on this node. A directory of the replaced group stops, even if it
//! leads, and does not serve again.

use std::collections::{BTreeMap, BTreeSet};
use std::future::pending;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::{join_all, maybe_done};
use openraft::async_runtime::watch::WatchReceiver;
use parking_lot::Mutex;
use raftmq_store::StoreError;
use raftmq_world::{Mutation, Random, Threads};
use tokio::sync::{SetOnce, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::api::{Member, NameLookup, NameLookupResult, Role, RoleState};
use crate::group_id::GroupId;
use crate::leadership::lease::Leases;
use crate::membership::directory_copies::HelloProbe;
use crate::membership::membership_reconciler::MembershipReconciler;
use crate::network::foreign_hellos::ForeignHellos;
use crate::network::hello::{Hello, PeerRegistry};
use crate::network::transport::Transport;
use crate::network::wire::{MembershipReply, MembershipStatus};
use crate::server::MembershipLookup;
use crate::state::member_identity::{MemberIdentity, node_of};
use crate::state::state_machine::RaftCore;
use crate::types::{NodeId, decode_membership, encode_voters};

/// A directory that has not joined a group yet queries the other nodes at this interval.
const QUERY_INTERVAL: Duration = Duration::from_millis(200);
/// A node that does not answer within this time counts as unreachable.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
/// A member that has had no leader for this long asks whether it is still a member.
const LEADERLESS_TIMEOUT: Duration = Duration::from_secs(5);
/// A new directory waits at least this long before it bootstraps a group. If an existing group already has this node as a member,
/// it connects to the node several times during the wait and is noticed.
const BOOTSTRAP_DELAY: Duration = Duration::from_millis(250);
/// The name servers, and the brokers that they return, have this long to answer.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);
/// A directory that finds no member of its group asks the name servers at this interval.
const LOOKUP_INTERVAL: Duration = Duration::from_secs(2);
/// A leader asks the name servers at this interval whether another group uses the same broker name.
const LEADER_LOOKUP_INTERVAL: Duration = Duration::from_secs(10);
/// A member that stops permanently waits at most this long for that fact to be written to disk, and then stops anyway.
const RETIRE_TIMEOUT: Duration = Duration::from_secs(5);
/// A starting member waits at most this long for the decision of a later group that starts too.
const CLAIM_TIMEOUT: Duration = Duration::from_secs(10);
/// A name server lookup yields at most this many members; further ones in the brokers' answers are ignored.
const DISCOVERED_MEMBERS_MAX: usize = 32;

/// The advice for a directory that has stopped for good.
const RETIRED_REMEDY: &str = "Keep this directory: it may have the only copy of some messages. To join that \
    broker group, move it aside and restart, but leave groups/ (other groups' data) at its present path. To \
    read or keep using it, see docs/operate/recovery.md";

/// The reason why a directory has changed its Raft id.
#[derive(Debug)]
pub(crate) struct RaftIdChange(pub(crate) String);

/// Finds the group of this directory, and notices if the directory is no longer a member.
pub(crate) struct GroupDiscovery {
    pub(crate) raft: RaftCore,
    pub(crate) member_identity: Arc<MemberIdentity>,
    pub(crate) transport: Transport,
    pub(crate) threads: Arc<dyn Threads>,
    pub(crate) random: Random,
    pub(crate) role: watch::Receiver<RoleState>,
    pub(crate) peer_registry: Arc<PeerRegistry>,
    pub(crate) leases: Arc<Leases>,
    /// The other nodes in this member's configuration.
    pub(crate) configured_peers: Vec<Member>,
    /// This node's id and the address at which other members reach it.
    pub(crate) own: Member,
    /// The configured member list for bootstrapping a group, as text. Empty if this node is not allowed to bootstrap.
    pub(crate) bootstrap_members: String,
    pub(crate) name_lookup: Option<Arc<dyn NameLookup>>,
    /// Members of the groups that the last name lookup has found.
    pub(crate) discovered_members: Mutex<Vec<Member>>,
    pub(crate) membership_reconciler: Arc<MembershipReconciler>,
    pub(crate) foreign_hellos: Arc<ForeignHellos>,
    /// The reason why this directory is not in a group or has no leader, for operators.
    pub(crate) pending_reason: Arc<Mutex<Option<String>>>,
    /// True while this directory may found the group, and has found no trace of an existing one.
    pub(crate) awaits_founding: Arc<AtomicBool>,
    /// True if a leader has added this directory since the start. Its empty log then says nothing about the group's use.
    pub(crate) was_added: AtomicBool,
}

/// A node's hello and its reply to a membership query.
type MembershipAnswer = (Hello, MembershipReply);

/// The next action of a directory without a group.
#[derive(Clone, Debug, PartialEq, Eq)]
enum DiscoveryStep {
    /// Join the group as a founder. The bytes are the encoded list of founding members.
    JoinAsFounder(GroupId, Vec<u8>),
    /// Bootstrap a group with these members.
    Bootstrap(BTreeMap<NodeId, String>),
    /// Join a group whose leader has added this directory.
    Join(GroupId),
    /// Change the Raft id, for this reason.
    ChangeRaftId(String),
    /// Query the nodes again later. The text tells operators the reason.
    Wait(String),
}

/// A possible address of a node. `is_configured` is true if it comes from this member's configuration.
struct PossibleAddress {
    node: u64,
    address: String,
    is_configured: bool,
}

impl GroupDiscovery {
    /// Runs until the task is cancelled, this directory has to restart with another Raft id, or it must not serve any more.
    pub(crate) async fn run(self, fork_reason: &SetOnce<String>) -> Result<RaftIdChange, StoreError> {
        tokio::select! {
            biased;
            reason = fork_reason.wait() => Err(self.stop_for_good(reason.clone()).await),
            reason = self.wait_for_name_conflict() => Err(self.stop_for_good(reason).await),
            ended = self.maintain_membership() => ended,
            () = self.detect_name_conflicts() => Err(StoreError::Stopped("the search for name conflicts has ended".into())),
        }
    }

    /// Joins the group if necessary, then watches for a loss of membership. Returns once such a loss has forced a new Raft id.
    async fn maintain_membership(&self) -> Result<RaftIdChange, StoreError> {
        if !self.member_identity.is_member() {
            if let Some(reason) = self.join_group().await? {
                return self.change_raft_id(reason).await;
            }
        } else {
            if let Some(reason) = self.membership_loss_reason().await {
                return self.change_raft_id(reason).await;
            }
            if let Some(founders) = self.member_identity.founding_members() {
                // The previous process may have stopped before the bootstrap was complete.
                self.bootstrap(&founders).await?;
            }
        }
        if let Some(reason) = self.claim_name().await {
            return Err(self.stop_for_good(reason).await);
        }
        self.leases.allow_voting();
        loop {
            // Without a leader, a request to join is how the other voters learn that the node's previous directory is gone.
            tokio::join!(biased; self.query_nodes(true), self.wait_until_leaderless());
            if let Some(reason) = self.membership_loss_reason().await {
                return self.change_raft_id(reason).await;
            }
        }
    }

    /// Stops this member permanently, and records that on disk. Without the record, a supervisor could keep restarting it, and
    /// together with other members of the replaced group it would acknowledge messages that never reach the group that now owns
    /// the name.
    async fn stop_for_good(&self, reason: String) -> StoreError {
        // The leases end before the record is written, so that this member acknowledges nothing from here on.
        self.leases.stop_granting_leases();
        self.peer_registry.set_active_role(None);
        let (member_identity, recorded) = (self.member_identity.clone(), reason.clone());
        let recording = self.write_on_thread(move || member_identity.retire(Some(recorded)));
        let late = |_| Err(StoreError::Stopped("the disk does not answer".into()));
        if let Err(error) = timeout(RETIRE_TIMEOUT, recording).await.unwrap_or_else(late) {
            tracing::warn!(
                event = "disk-failure",
                "the disk did not record that this directory must not serve any more, so the next start has to detect it again: {error}"
            );
        }
        StoreError::Illegal(reason)
    }

    /// Waits until another group takes over this group's name. Returns the reason.
    async fn wait_for_name_conflict(&self) -> String {
        let (mut hello_updates, mut warned) = (self.foreign_hellos.subscribe(), BTreeSet::new());
        loop {
            hello_updates.borrow_and_update();
            if let Some(reason) = self.claim_loss_reason(&self.ask_related_groups().await) {
                return reason;
            }
            for theirs in self.foreign_hellos.hellos_of_other_groups(self.member_identity.group()) {
                if let Some(reason) = self.name_loss_reason(&theirs, &mut warned).await {
                    return reason;
                }
            }
            sleep(QUERY_INTERVAL).await;
            if hello_updates.changed().await.is_err() {
                return pending().await;
            }
        }
    }

    /// Returns the reason why this group has to give up its broker name to the group of the sender of `theirs`, or `None` if it
    /// keeps the name. `warned` holds the groups for which a conflict has already been logged.
    async fn name_loss_reason(&self, theirs: &Hello, warned: &mut BTreeSet<GroupId>) -> Option<String> {
        let (own, group) = (self.member_identity.group()?, theirs.group?);
        let name = self.peer_registry.group_name();
        if own.is_related(group) {
            return None;
        }
        let has_own_node = !self.membership_reconciler.has_node(theirs.node())
            && self.leads_group_with_own_node(theirs).await;
        if has_own_node {
            return Some(format!(
                "the name {name} belongs to the broker group {group} (leader: node {}, member: node {}). \
                 This directory belongs to the broker group {own}, bootstrapped separately, and no longer \
                 serves. {RETIRED_REMEDY}",
                theirs.node(),
                self.peer_registry.node_id()
            ));
        }
        let is_restored = group.forced_ms().is_some() && !group.is_copy();
        if is_restored && own.forced_ms().is_none() && self.peer_registry.own_claim()?.last_message_ms == 0 {
            return Some(format!(
                "node {} has restored or recovered {name} as the broker group {group}. This directory \
                 belongs to the broker group {own}, which was bootstrapped without data, and no longer \
                 serves. {RETIRED_REMEDY}",
                theirs.node()
            ));
        }
        if warned.insert(group) {
            tracing::error!(
                event = "two-groups",
                "two broker groups have the name {name}: {own}, and {group} with node {} at {}. Messages \
                 are spread over both broker groups: stop one of them for good",
                theirs.node(),
                theirs.raft
            );
        }
        None
    }

    /// Claims the broker name before this member votes. Returns the reason if a related group keeps it.
    async fn claim_name(&self) -> Option<String> {
        let deadline = Instant::now() + CLAIM_TIMEOUT;
        loop {
            let answers = self.ask_related_groups().await;
            if let Some(reason) = self.claim_loss_reason(&answers) {
                return Some(reason);
            }
            // Of two groups that start together the later one decides first, so they never both serve.
            let own = self.member_identity.group()?;
            let mut claims = answers.iter().filter_map(|theirs| theirs.claim);
            if Instant::now() >= deadline
                || !claims.any(|claim| claim.group.is_later_than(own) && !claim.is_active)
            {
                self.peer_registry.set_active_role(Some(self.role.clone()));
                return None;
            }
            sleep(QUERY_INTERVAL).await;
        }
    }

    /// Returns the current hellos of all known nodes if a related group was heard of, and none otherwise.
    async fn ask_related_groups(&self) -> Vec<Hello> {
        let own = self.member_identity.group();
        let is_related =
            |theirs: &Hello| own.zip(theirs.group).is_some_and(|(own, group)| own.is_related(group));
        if !self.foreign_hellos.hellos_of_other_groups(own).iter().any(is_related) {
            return Vec::new();
        }
        self.greet(self.possible_addresses().into_iter().map(|target| target.address).collect()).await
    }

    /// Exchanges hellos with the nodes at these addresses. Both sides store the hello of another group.
    async fn greet(&self, addresses: BTreeSet<String>) -> Vec<Hello> {
        let answers = addresses.iter().map(|at| timeout(ANSWER_TIMEOUT, self.transport.request_hello(at)));
        join_all(answers).await.into_iter().flatten().flatten().collect()
    }

    /// Returns the reason why this member has to stop, if one of the answers has a better claim to the name.
    fn claim_loss_reason(&self, answers: &[Hello]) -> Option<String> {
        if answers.is_empty() || Mutation::IgnoreSuccessorGroup.is_on() && self.role.borrow().leader.is_some()
        {
            return None;
        }
        let own = self.peer_registry.own_claim()?;
        let name = self.peer_registry.group_name();
        // Members that run together cannot give up a used group one by one. A majority knows of its use.
        let is_fellow =
            |theirs: &Hello| theirs.group == Some(own.group) && theirs.id != self.peer_registry.id();
        let is_idle = own.is_unused() && !own.has_leader && !self.was_added.load(Ordering::Relaxed);
        let may_yield = own.is_sole_member || is_idle || !answers.iter().any(is_fellow);
        answers.iter().find_map(|theirs| {
            let group = theirs.group?;
            let event = if theirs.claim.map_or(group.is_later_than(own.group), |claim| claim.replaces(&own)) {
                "has continued as a new broker group"
            } else if may_yield && theirs.claim.is_some_and(|claim| own.yields_to(&claim)) {
                "serves in a broker group that this restore or recovery does not replace"
            } else {
                return None;
            };
            Some(format!(
                "node {} {event}, {group}, at {}. This directory belongs to {} and no longer serves {name}. \
                 {RETIRED_REMEDY}",
                theirs.node(),
                theirs.raft,
                own.group
            ))
        })
    }

    /// Returns true if the other group has this node as a member and the sender of this hello leads it.
    async fn leads_group_with_own_node(&self, theirs: &Hello) -> bool {
        // A group refuses queries from nodes that are not its members, and only its leader reports a status to another group.
        let answer = timeout(ANSWER_TIMEOUT, self.transport.query_membership(&theirs.raft, "", false)).await;
        matches!(answer, Ok(Ok((hello, reply))) if hello.group == theirs.group && reply.status.is_some())
    }

    /// While this member leads, periodically looks for other groups registered under the same broker name and connects to their
    /// members, so that both sides notice the conflict. Never returns.
    async fn detect_name_conflicts(&self) {
        loop {
            sleep(LEADER_LOOKUP_INTERVAL).await;
            if !self.role.borrow().ready {
                continue;
            }
            let members = self.peer_registry.member_infos();
            self.look_up_name(members.values().map(|member| member.client.clone()).collect()).await;
            let is_own = |found: &Member| members.values().any(|member| member.raft == found.raft);
            let found = std::mem::take(&mut *self.discovered_members.lock());
            // Attempts to restore one group may share no name server, but they keep their lists of peers.
            let is_forced = self.member_identity.group().and_then(GroupId::forced_ms).is_some();
            let others = found.iter().chain(self.configured_peers.iter().filter(|_| is_forced));
            self.greet(others.filter(|other| !is_own(other)).map(|other| other.raft.clone()).collect()).await;
        }
    }

    async fn change_raft_id(&self, reason: String) -> Result<RaftIdChange, StoreError> {
        tracing::warn!(
            "this directory is no longer a member of the broker group, so it returns as a new one: {reason}"
        );
        let (member_identity, random) = (self.member_identity.clone(), self.random.clone());
        self.write_on_thread(move || member_identity.change_raft_id(&random)).await?;
        Ok(RaftIdChange(reason))
    }

    async fn write_on_thread(
        &self,
        act: impl FnOnce() -> Result<(), StoreError> + Send + 'static,
    ) -> Result<(), StoreError> {
        self.threads
            .run(act)
            .await
            .unwrap_or_else(|| Err(StoreError::Stopped("the member is stopping".into())))
    }

    /// Queries nodes until this directory has joined a group. Returns the reason if it has to change its Raft id first.
    async fn join_group(&self) -> Result<Option<String>, StoreError> {
        let (bootstrap_after, mut next_lookup_at) =
            (Instant::now() + BOOTSTRAP_DELAY, Instant::now() + LOOKUP_INTERVAL);
        loop {
            let answers = self.query_nodes(true).await;
            let mut next = self.next_step(&answers);
            if matches!(next, DiscoveryStep::Bootstrap(_)) {
                if self.name_lookup.is_some() {
                    sleep_until(bootstrap_after).await;
                }
                let holders = self.look_up_name(BTreeSet::new()).await;
                next = self.bootstrap_obstacle(&holders).map_or(next, DiscoveryStep::Wait);
            } else if matches!(next, DiscoveryStep::Wait(_)) && Instant::now() >= next_lookup_at {
                self.look_up_name(BTreeSet::new()).await;
                next_lookup_at = Instant::now() + LOOKUP_INTERVAL;
            }
            let (group, founders) = match next {
                DiscoveryStep::JoinAsFounder(group, founders) => (group, Some(founders)),
                DiscoveryStep::Join(group) => {
                    self.was_added.store(true, Ordering::Relaxed);
                    (group, None)
                }
                DiscoveryStep::Bootstrap(members) => {
                    let (group, founders) = self.create_group(members)?;
                    (group, Some(founders))
                }
                DiscoveryStep::ChangeRaftId(reason) => return Ok(Some(reason)),
                DiscoveryStep::Wait(reason) => {
                    self.awaits_founding.store(self.is_group_new(&answers), Ordering::Relaxed);
                    self.set_pending_reason(reason);
                    sleep(QUERY_INTERVAL).await;
                    continue;
                }
            };
            let (member_identity, recorded) = (self.member_identity.clone(), founders.clone());
            self.write_on_thread(move || member_identity.join_group(group, recorded)).await?;
            self.pending_reason.lock().take();
            tracing::info!(%group, founder = founders.is_some(), "joined the broker group");
            if let Some(founders) = founders {
                self.bootstrap(&founders).await?;
            }
            return Ok(None);
        }
    }

    /// Returns true if this node may found the group, and neither a node nor a name server knows of an existing one.
    fn is_group_new(&self, answers: &BTreeMap<u64, Result<MembershipAnswer, String>>) -> bool {
        !self.bootstrap_members.is_empty()
            && self.member_identity.group().is_none()
            && self.discovered_members.lock().is_empty()
            && answers.values().flatten().all(|(theirs, _)| theirs.group.is_none())
    }

    /// Asks the name servers which brokers serve the group's name, except those with `excluded_addresses`. Later membership
    /// queries include the members that the name servers return.
    async fn look_up_name(&self, excluded_addresses: BTreeSet<String>) -> NameLookupResult {
        let Some(lookup) = &self.name_lookup else { return NameLookupResult::default() };
        let late = |_| NameLookupResult {
            failures: vec!["the name servers did not answer in time".to_owned()],
            ..NameLookupResult::default()
        };
        let found =
            timeout(LOOKUP_TIMEOUT, lookup.find_brokers(excluded_addresses)).await.unwrap_or_else(late);
        let members = found.holders.iter().flat_map(|holder| &holder.members);
        *self.discovered_members.lock() = members.take(DISCOVERED_MEMBERS_MAX).cloned().collect();
        found
    }

    /// Returns the reason why this node must not bootstrap a group now: another group has the name already, or a name server or
    /// broker that may know of one did not answer.
    fn bootstrap_obstacle(&self, found: &NameLookupResult) -> Option<String> {
        let (name, node) = (self.peer_registry.group_name(), self.peer_registry.node_id());
        let foreign_group = self.foreign_hellos.hellos_of_other_groups(None).into_iter().next();
        let foreign_group = foreign_group
            .and_then(|theirs| Some((theirs.group?, format!("node {} at {}", theirs.node(), theirs.raft))));
        let registered_group =
            found.holders.first().map(|holder| (holder.group, format!("the broker at {}", holder.client)));
        if let Some((group, source)) = foreign_group.or(registered_group) {
            return Some(format!(
                "the name {name} belongs to a broker group already, {group}, according to {source}. To join \
                 it, run `raftmq member add {node}` on one of its members; otherwise choose another name"
            ));
        }
        let failures = (!found.failures.is_empty()).then(|| found.failures.join("; "));
        failures.map(|failures| {
            format!(
                "the broker group is not bootstrapped yet, because this node cannot confirm that no other \
                 broker group has the name {name}: {failures}"
            )
        })
    }

    /// Stores the reason why this member waits, and logs each new reason once.
    fn set_pending_reason(&self, reason: String) {
        let mut pending_reason = self.pending_reason.lock();
        if pending_reason.as_ref() != Some(&reason) {
            tracing::info!("this member has not joined a broker group yet: {reason}");
            *pending_reason = Some(reason);
        }
    }

    /// Creates the id of a new group and the encoded list of its founding members.
    fn create_group(&self, members: BTreeMap<NodeId, String>) -> Result<(GroupId, Vec<u8>), StoreError> {
        let group = GroupId::generate(&self.random);
        let founders = encode_voters(group, members)
            .map_err(|e| StoreError::Illegal(format!("invalid initial members: {e}")))?;
        Ok((group, founders))
    }

    /// Writes the group's first entry. It is the same for every founding member, so each one writes it for itself.
    async fn bootstrap(&self, founders: &[u8]) -> Result<(), StoreError> {
        let failed = |e: &dyn std::fmt::Display| {
            StoreError::Illegal(format!("the broker group could not be bootstrapped: {e}"))
        };
        if self.raft.is_initialized().await.map_err(|e| failed(&e))? {
            return Ok(());
        }
        let (_, membership) = decode_membership(founders).map_err(|e| failed(&e))?;
        let mut nodes: BTreeMap<_, _> = membership.nodes().map(|(id, node)| (*id, node.clone())).collect();
        if Mutation::TwoFounders.is_on() && self.own.id == 2 {
            nodes.retain(|id, _| node_of(*id) == 2);
        }
        match self.raft.initialize(nodes).await {
            // Another founder was faster, and this log already has a vote or an entry of the group.
            Err(_) if self.raft.is_initialized().await.map_err(|e| failed(&e))? => Ok(()),
            done => done.map_err(|e| failed(&e)),
        }
    }

    /// Returns the possible addresses of the other nodes, from the configuration, the membership and hellos, other groups of this
    /// name, and the last name lookup.
    fn possible_addresses(&self) -> Vec<PossibleAddress> {
        let target = |node, address, is_configured| PossibleAddress { node, address, is_configured };
        let configured = self.configured_peers.iter().map(|other| target(other.id, other.raft.clone(), true));
        // These addresses come from the membership in the log. A copy that went through a forced recovery has no other members
        // there, so it does not contact the original group's members.
        let membership = self.raft.metrics().borrow_watched().membership_config.membership().clone();
        let members = membership.nodes().filter(|(id, _)| **id != self.member_identity.id());
        let members = members.map(|(id, node)| {
            (node_of(*id), self.peer_registry.address_of(*id).unwrap_or_else(|| node.addr.clone()))
        });
        let foreign_members = self.foreign_hellos.hellos_of_other_groups(self.member_identity.group());
        let discovered_members = self.discovered_members.lock().clone();
        let mut targets: Vec<PossibleAddress> = configured
            .chain(members.map(|(node, address)| target(node, address, false)))
            .chain(foreign_members.into_iter().map(|theirs| target(theirs.node(), theirs.raft, false)))
            .chain(discovered_members.into_iter().map(|member| target(member.id, member.raft, false)))
            .collect();
        let mut seen_addresses = BTreeSet::from([self.own.raft.clone()]);
        targets.retain(|target| seen_addresses.insert(target.address.clone()));
        targets
    }

    /// Sends a membership query to all nodes and returns their answers by node id. If `wants_to_join` is true, the query is also
    /// a request to join. Nodes outside the configuration count only if they are in a group. If two directories of one node
    /// answer, an answer with this directory's membership status is preferred, then one from a directory that is in a group.
    async fn query_nodes(&self, wants_to_join: bool) -> BTreeMap<u64, Result<MembershipAnswer, String>> {
        let targets = self.possible_addresses();
        let queries = targets.iter().map(|target| async {
            let query =
                self.transport.query_membership(&target.address, &self.bootstrap_members, wants_to_join);
            match timeout(ANSWER_TIMEOUT, query).await {
                Ok(answer) => answer.map_err(|e| e.to_string()),
                Err(_) => Err(format!("no answer from {}", target.address)),
            }
        });
        let rank = |answer: &Result<MembershipAnswer, String>| match answer {
            Ok((_, membership_reply)) if membership_reply.status.is_some() => 3,
            Ok((theirs, _)) if theirs.group.is_some() => 2,
            Ok(_) => 1,
            Err(_) => 0,
        };
        let mut answers = BTreeMap::new();
        for (target, answer) in targets.iter().zip(join_all(queries).await) {
            let before = answers.get(&target.node).map(rank);
            if (target.is_configured || rank(&answer) > 1) && before < Some(rank(&answer)) {
                answers.insert(target.node, answer);
            }
        }
        answers
    }

    /// Decides how to proceed with joining a group, given each node's answer to the membership query, by node id.
    fn next_step(&self, answers: &BTreeMap<u64, Result<MembershipAnswer, String>>) -> DiscoveryStep {
        match (
            self.member_identity.group(),
            next_step(self.member_identity.id(), &self.own.raft, &self.bootstrap_members, answers),
        ) {
            // A directory with the log of one group cannot join another group.
            (Some(own), DiscoveryStep::JoinAsFounder(group, _) | DiscoveryStep::Join(group))
                if own != group =>
            {
                DiscoveryStep::Wait(format!(
                    "the nodes that answer belong to the broker group {group}, but this directory belongs \
                     to {own}"
                ))
            }
            (Some(own), DiscoveryStep::Bootstrap(_)) => {
                DiscoveryStep::Wait(format!("no other member of the broker group {own} answers"))
            }
            (_, next) => next,
        }
    }

    /// Waits until this member has had no leader for [`LEADERLESS_TIMEOUT`].
    async fn wait_until_leaderless(&self) {
        let began = Instant::now();
        loop {
            sleep(QUERY_INTERVAL).await;
            let leads = self.role.borrow().role == Role::Leader;
            let silence = self.peer_registry.leader_silence();
            if leads || silence < LEADERLESS_TIMEOUT {
                self.pending_reason.lock().take();
            } else if began.elapsed() >= LEADERLESS_TIMEOUT {
                return;
            }
        }
    }

    /// Returns the reason why this directory has lost its membership, according to a leader, or to a member that knows the
    /// directory to be outdated. Returns `None` if it is still a member or nobody knows.
    ///
    /// The query must not ask to join. The leader might make this Raft id a voter just as the directory gives the id up, and the
    /// group would have a voter that no longer exists.
    async fn membership_loss_reason(&self) -> Option<String> {
        // The name servers are asked too, because all known addresses may be outdated, for example after the directory was
        // restored from a backup.
        let mut looking_up = pin!(maybe_done(self.look_up_name(BTreeSet::new())));
        let queried_addresses: BTreeSet<_> =
            self.possible_addresses().into_iter().map(|target| target.address).collect();
        let answers = tokio::select! {
            answers = self.query_nodes(false) => answers,
            never = async { looking_up.as_mut().await; pending().await } => never,
        };
        let own = self.member_identity.group();
        let (mut loss, mut answers) = (find_membership_loss(own, &answers), answers);
        if loss.is_none() {
            looking_up.await;
            if self.possible_addresses().iter().any(|target| !queried_addresses.contains(&target.address)) {
                answers = self.query_nodes(false).await;
                loss = find_membership_loss(own, &answers);
            }
        }
        if loss.is_none() && !answers.is_empty() {
            // The reason appears in the status but is not logged, because finding no leader is normal just after all members have
            // restarted.
            *self.pending_reason.lock() = Some(describe_answers(&answers));
        }
        loss.flatten()
    }
}

/// Determines this directory's status from the answers of the members of its group `own`. Returns `None` if no member knows its
/// status, `Some(None)` if it is a member, and `Some(Some(reason))` if it is not. If leaders disagree, the one that lists it as a
/// member wins.
fn find_membership_loss(
    own: Option<GroupId>,
    answers: &BTreeMap<u64, Result<MembershipAnswer, String>>,
) -> Option<Option<String>> {
    let answers = answers.values().flatten().filter(|(theirs, _)| theirs.group == own);
    let statuses = answers
        .filter_map(|(_, membership_reply)| Some((membership_reply.status?, &membership_reply.reason)));
    let (status, reason) = statuses.min_by_key(|(status, _)| match status {
        MembershipStatus::Outdated => 0,
        MembershipStatus::Member => 1,
        MembershipStatus::NotMember => 2,
    })?;
    Some((status != MembershipStatus::Member).then(|| reason.clone()))
}

/// Summarizes the answers for an operator. Used when none of them came from a leader.
fn describe_answers(answers: &BTreeMap<u64, Result<MembershipAnswer, String>>) -> String {
    let reason = answers.iter().map(|(node, answer)| match answer {
        Ok((theirs, membership_reply)) if membership_reply.reason.is_empty() => {
            format!("node {node} belongs to the broker group {:?}", theirs.group)
        }
        Ok((_, membership_reply)) => format!("node {node}: {}", membership_reply.reason),
        Err(reason) => format!("node {node}: {reason}"),
    });
    format!("no leader of this member's broker group answers ({})", reason.collect::<Vec<_>>().join("; "))
}

/// Returns the next step of a directory without a group.
fn next_step(
    own: NodeId,
    address: &str,
    bootstrap_members: &str,
    answers: &BTreeMap<u64, Result<MembershipAnswer, String>>,
) -> DiscoveryStep {
    let answered = || answers.values().flatten();
    let mut groups: BTreeSet<GroupId> = answered().filter_map(|(theirs, _)| theirs.group).collect();
    let all = groups.clone();
    // Ignore groups that a forced recovery has superseded: their members stop as soon as they learn of it.
    groups.retain(|group| !all.iter().any(|other| other.is_later_than(*group)));
    if groups.len() > 1 {
        let groups: Vec<_> = groups.iter().map(GroupId::to_string).collect();
        return DiscoveryStep::Wait(format!(
            "members of several broker groups answer: {}",
            groups.join(", ")
        ));
    }
    if let Some(group) = groups.first() {
        return next_step_in_group(*group, own, answers);
    }
    if bootstrap_members.is_empty() {
        let reason = answers.values().filter_map(|answer| answer.as_ref().err());
        let reason: Vec<_> = reason.map(String::as_str).collect();
        let reason = if reason.is_empty() { String::new() } else { format!(" ({})", reason.join("; ")) };
        return DiscoveryStep::Wait(format!(
            "no member of a broker group answers{reason}, and this node is not configured to bootstrap one: \
             start all nodes of a new broker group with --found"
        ));
    }
    let mut members = BTreeMap::from([(own, address.to_owned())]);
    for (node, answer) in answers {
        match answer {
            Ok((theirs, _)) if theirs.node() != *node => {
                return DiscoveryStep::Wait(format!(
                    "node {} answers at the configured address of node {node}",
                    theirs.node()
                ));
            }
            Ok((theirs, membership_reply)) if membership_reply.bootstrap_members == bootstrap_members => {
                members.insert(theirs.id, theirs.raft.clone());
            }
            Ok((_, membership_reply)) => return DiscoveryStep::Wait(membership_reply.reason.clone()),
            Err(reason) => {
                return DiscoveryStep::Wait(format!(
                    "every node has to answer before a broker group is bootstrapped: node {node}: {reason}"
                ));
            }
        }
    }
    match answers.keys().next() {
        Some(first) if *first < node_of(own) => {
            DiscoveryStep::Wait(format!("node {first} will bootstrap the broker group"))
        }
        _ => DiscoveryStep::Bootstrap(members),
    }
}

/// Returns the next step for the directory `own` when some of the answering nodes already belong to `group`.
fn next_step_in_group(
    group: GroupId,
    own: NodeId,
    answers: &BTreeMap<u64, Result<MembershipAnswer, String>>,
) -> DiscoveryStep {
    let of_group = || answers.values().flatten().filter(|(theirs, _)| theirs.group == Some(group));
    if let Some((_, membership_reply)) =
        of_group().find(|(_, reply)| reply.status == Some(MembershipStatus::Outdated))
    {
        return DiscoveryStep::ChangeRaftId(membership_reply.reason.clone());
    }
    let mut reason = format!("this directory is not a member of the broker group {group}");
    for (theirs, membership_reply) in of_group() {
        let founders = decode_membership(&membership_reply.founding_members);
        if let Ok((_, founders)) = founders
            && founders.nodes().any(|(id, _)| *id == own)
        {
            return DiscoveryStep::JoinAsFounder(group, membership_reply.founding_members.clone());
        }
        if membership_reply.status == Some(MembershipStatus::Member) {
            return DiscoveryStep::Join(group);
        }
        reason = format!("{reason}; node {}: {}", theirs.node(), membership_reply.reason);
    }
    DiscoveryStep::Wait(reason)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MEMBER_A: NodeId = 1 << 20 | 1;
    const MEMBER_B: NodeId = 2 << 20 | 2;
    const MEMBER_C: NodeId = 3 << 20 | 3;
    const BOOTSTRAP_MEMBERS: &str = "1=a,2=b,3=c";
    const GROUP: GroupId = GroupId::from_bytes([4; 16]);

    type Answers = BTreeMap<u64, Result<MembershipAnswer, String>>;

    fn hello(id: NodeId, group: Option<GroupId>) -> Hello {
        Hello {
            cluster: "C".into(),
            broker_name: "b".into(),
            segment_bytes: 1 << 20,
            group,
            id,
            boot: (1, 1),
            term: 0,
            last: None,
            raft: format!("at {}", node_of(id)),
            client: String::new(),
            admin: String::new(),
            max_feature_level: 1,
            feature_level: 1,
            claim: None,
        }
    }

    /// Builds the answer of a node that is not in a group yet and is configured with `bootstrap_members`.
    fn founder_answer(id: NodeId, bootstrap_members: &str) -> (u64, Result<MembershipAnswer, String>) {
        let (bootstrap_members, reason) = (bootstrap_members.to_owned(), "other lists".to_owned());
        (
            node_of(id),
            Ok((
                hello(id, None),
                MembershipReply { bootstrap_members, reason, ..MembershipReply::default() },
            )),
        )
    }

    /// Returns the node id and the answer of a member of `group` to a membership query.
    fn member_answer(
        id: NodeId,
        group: GroupId,
        status: Option<MembershipStatus>,
        founders: &[NodeId],
    ) -> (u64, Result<MembershipAnswer, String>) {
        let founders = match founders {
            [] => Vec::new(),
            ids => encode_voters(group, ids.iter().map(|id| (*id, "a".to_owned())).collect()).unwrap(),
        };
        let membership_reply = MembershipReply {
            founding_members: founders,
            status,
            reason: "no majority".into(),
            ..MembershipReply::default()
        };
        (node_of(id), Ok((hello(id, Some(group)), membership_reply)))
    }

    /// Returns the node id and the result of a membership query that failed to reach the node.
    fn unreachable_node(node: u64) -> (u64, Result<MembershipAnswer, String>) {
        (node, Err("refused".into()))
    }

    fn next_step_of(
        own: NodeId,
        bootstrap_members: &str,
        answers: impl IntoIterator<Item = (u64, Result<MembershipAnswer, String>)>,
    ) -> DiscoveryStep {
        next_step(own, "here", bootstrap_members, &Answers::from_iter(answers))
    }

    fn wait_reason(next: DiscoveryStep) -> String {
        match next {
            DiscoveryStep::Wait(reason) => reason,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn first_node_bootstraps_group_once_all_nodes_agree_on_members() {
        let all = |own: NodeId| {
            [MEMBER_A, MEMBER_B, MEMBER_C]
                .into_iter()
                .filter(move |id| *id != own)
                .map(|id| founder_answer(id, BOOTSTRAP_MEMBERS))
        };
        let members =
            [(MEMBER_A, "here".to_owned()), (MEMBER_B, "at 2".to_owned()), (MEMBER_C, "at 3".to_owned())]
                .into();
        assert_eq!(
            next_step_of(MEMBER_A, BOOTSTRAP_MEMBERS, all(MEMBER_A)),
            DiscoveryStep::Bootstrap(members)
        );
        assert!(
            wait_reason(next_step_of(MEMBER_B, BOOTSTRAP_MEMBERS, all(MEMBER_B)))
                .contains("node 1 will bootstrap")
        );
        assert!(
            wait_reason(next_step_of(
                MEMBER_A,
                BOOTSTRAP_MEMBERS,
                [founder_answer(MEMBER_B, BOOTSTRAP_MEMBERS), unreachable_node(3)]
            ))
            .contains("node 3: refused")
        );
        assert_eq!(
            wait_reason(next_step_of(
                MEMBER_A,
                BOOTSTRAP_MEMBERS,
                [founder_answer(MEMBER_B, "1=a,2=x"), founder_answer(MEMBER_C, BOOTSTRAP_MEMBERS)]
            )),
            "other lists"
        );
        assert!(
            wait_reason(next_step_of(
                MEMBER_A,
                BOOTSTRAP_MEMBERS,
                [
                    (2, founder_answer(MEMBER_C, BOOTSTRAP_MEMBERS).1),
                    founder_answer(MEMBER_C, BOOTSTRAP_MEMBERS)
                ]
            ))
            .contains("node 3 answers")
        );
        assert!(
            wait_reason(next_step_of(MEMBER_A, "", all(MEMBER_A)))
                .starts_with("no member of a broker group answers, and ")
        );
        let reason = wait_reason(next_step_of(MEMBER_A, "", [unreachable_node(2), unreachable_node(3)]));
        assert!(reason.contains("answers (refused; refused)") && reason.contains("--found"));
        assert_eq!(
            next_step_of(MEMBER_A, "1=a", []),
            DiscoveryStep::Bootstrap([(MEMBER_A, "here".to_owned())].into())
        );
    }

    #[test]
    fn only_original_directory_joins_as_founder() {
        let founders = [MEMBER_A, MEMBER_B, MEMBER_C];
        let DiscoveryStep::JoinAsFounder(group, _) = next_step_of(
            MEMBER_C,
            BOOTSTRAP_MEMBERS,
            [member_answer(MEMBER_A, GROUP, None, &founders), unreachable_node(2)],
        ) else {
            panic!("it is a founding member")
        };
        assert_eq!(group, GROUP);
        // Changing a high bit of the Raft id gives another directory of the same node. It is not a founder, whatever its
        // configuration says.
        let emptied = MEMBER_C ^ 1 << 40;
        assert!(
            wait_reason(next_step_of(
                emptied,
                BOOTSTRAP_MEMBERS,
                [
                    member_answer(MEMBER_A, GROUP, None, &founders),
                    founder_answer(MEMBER_B, BOOTSTRAP_MEMBERS)
                ]
            ))
            .contains("no majority")
        );
    }

    #[test]
    fn directory_joins_once_leader_confirms_membership() {
        let leader = |status| [member_answer(MEMBER_A, GROUP, status, &[]), unreachable_node(2)];
        assert_eq!(
            next_step_of(MEMBER_C, BOOTSTRAP_MEMBERS, leader(Some(MembershipStatus::Member))),
            DiscoveryStep::Join(GROUP)
        );
        // A founding member's directory can be reported as outdated too.
        let lost = [
            member_answer(MEMBER_A, GROUP, None, &[MEMBER_A, MEMBER_B, MEMBER_C]),
            member_answer(MEMBER_B, GROUP, Some(MembershipStatus::Outdated), &[MEMBER_A, MEMBER_B, MEMBER_C]),
        ];
        assert_eq!(
            next_step_of(MEMBER_C, BOOTSTRAP_MEMBERS, lost),
            DiscoveryStep::ChangeRaftId("no majority".into())
        );
        for not_yet in [None, Some(MembershipStatus::NotMember)] {
            assert!(
                wait_reason(next_step_of(MEMBER_C, BOOTSTRAP_MEMBERS, leader(not_yet)))
                    .contains("no majority")
            );
        }
        let other = GroupId::from_bytes([5; 16]);
        let two = [
            member_answer(MEMBER_A, GROUP, Some(MembershipStatus::Member), &[]),
            member_answer(MEMBER_B, other, None, &[]),
        ];
        assert!(
            wait_reason(next_step_of(MEMBER_C, BOOTSTRAP_MEMBERS, two)).contains("several broker groups")
        );
    }
}
