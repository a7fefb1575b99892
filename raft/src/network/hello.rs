//! Hellos: the data that members send about themselves when a connection begins, and the checks that decide which senders belong
//! to the group.
//!
//! A *directory* is a node's data directory, seen as a Raft participant: each has its own Raft id, so a node whose disk was
//! replaced joins as a new member. A *feature level* is a format version of the table changes in the log. The *Raft core* is this
//! member's openraft instance.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use raftmq_store::{EntryId, FlushMode, Store};
use raftmq_world::Clock;
use tokio::sync::watch;

use crate::api::RoleState;
use crate::group_id::GroupId;
use crate::network::last_leader::LastLeader;
use crate::network::name_claim::NameClaim;
use crate::state::last_send::LastSend;
use crate::state::member_identity::{MemberIdentity, node_of};
use crate::tables::members::{MemberInfo, Members, too_old_reason};
use crate::tables::table::FeatureLevel;
use crate::types::NodeId;

/// The reasons for refusing a connection that occur at every start and stop, and need no operator. Members of other releases
/// look for these three texts, so they must not change.
pub(crate) const NOT_JOINED_REASON: &str = "one of the two members has not joined a group yet";
/// The reason with which a member refuses entries for which it has no space.
pub(crate) const DISK_FULL_REASON: &str = "the member's disk is full: it accepts no entries";
pub(crate) const NO_MEMBER_REASON: &str = "this process has no member of the group";

/// A member's description of itself at the start of a connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Hello {
    pub(crate) cluster: String,
    pub(crate) broker_name: String,
    pub(crate) segment_bytes: u64,
    /// `None` while the sender is in no group.
    pub(crate) group: Option<GroupId>,
    pub(crate) id: NodeId,
    /// Identifies the sender's current run: how often its directory has been started, and a random number chosen at startup.
    pub(crate) boot: (u64, u64),
    /// The current term of the sender.
    pub(crate) term: u64,
    /// The last entry in the sender's log.
    pub(crate) last: Option<EntryId>,
    /// The address for other members, as `host:port`.
    pub(crate) raft: String,
    pub(crate) client: String,
    pub(crate) admin: String,
    /// The highest feature level that the sender supports.
    pub(crate) max_feature_level: FeatureLevel,
    /// The group's feature level, as far as the sender knows.
    pub(crate) feature_level: FeatureLevel,
    /// Only the answer to a member of a related group has a claim. Earlier releases send none.
    pub(crate) claim: Option<NameClaim>,
}

impl Hello {
    /// Returns the sender's node id.
    pub(crate) fn node(&self) -> u64 {
        node_of(self.id)
    }

    /// Returns the reason why the two members cannot be in one group, or `None` if they can. A member without a group is
    /// compatible with every group.
    pub(crate) fn incompatibility(&self, other: &Self) -> Option<String> {
        let ours = (&self.cluster, &self.broker_name, self.segment_bytes);
        let theirs = (&other.cluster, &other.broker_name, other.segment_bytes);
        if ours != theirs {
            return Some(format!(
                "the nodes' settings differ: node {} has cluster {}, broker group {} and {}-byte segments, \
                 but this node {} has cluster {}, broker group {} and {}-byte segments",
                other.node(),
                theirs.0,
                theirs.1,
                theirs.2,
                self.node(),
                ours.0,
                ours.1,
                ours.2
            ));
        }
        if let (Some(ours), Some(theirs)) = (self.group, other.group)
            && !ours.is_related(theirs)
        {
            return Some(format!(
                "node {} belongs to the broker group {theirs}, but this node {} belongs to {ours}: two \
                 broker groups have the same name",
                other.node(),
                self.node(),
            ));
        }
        // A member of another group reads nothing of this one, and has to learn whether it must stop.
        if self.group.zip(other.group).is_some_and(|(ours, theirs)| ours != theirs) {
            return None;
        }
        too_old_reason(other.node(), other.max_feature_level, self.feature_level)
            .or_else(|| too_old_reason(self.node(), self.max_feature_level, other.feature_level))
    }

    /// Returns the reason why the two members must not connect if a forced recovery ([`crate::ForcedRecovery`]) has split them
    /// into different groups.
    fn recovery_conflict(&self, other: &Self) -> Option<String> {
        let (ours, theirs) = (self.group?, other.group?);
        (ours != theirs).then(|| {
            let (left_out, continued) =
                if theirs.is_later_than(ours) { (self, other) } else { (other, self) };
            format!(
                "node {} has continued as a new broker group, without the directory of node {}",
                continued.node(),
                left_out.node()
            )
        })
    }

    /// Returns the sender's entry for the replicated member table.
    pub(crate) fn member_info(&self) -> MemberInfo {
        MemberInfo {
            id: self.node(),
            raft_id: self.id,
            boot: self.boot,
            raft: self.raft.clone(),
            client: self.client.clone(),
            admin: self.admin.clone(),
            max_feature_level: self.max_feature_level,
        }
    }
}

/// The fixed part of this member's hello: cluster, group, addresses and feature level.
#[derive(Clone, Debug)]
pub(crate) struct LocalMemberInfo {
    pub(crate) cluster: String,
    pub(crate) broker_name: String,
    pub(crate) segment_bytes: u64,
    pub(crate) raft: String,
    pub(crate) client: String,
    pub(crate) admin: String,
    pub(crate) max_feature_level: FeatureLevel,
}

/// The current term and membership as this member knows them and, while it leads, the progress of its followers.
#[derive(Clone, Debug, Default)]
pub(crate) struct Progress {
    pub(crate) term: u64,
    /// The Raft id of this term's leader, once it is known.
    pub(crate) leader: Option<NodeId>,
    /// The Raft ids of the members, as far as this member knows.
    pub(crate) members: BTreeSet<NodeId>,
    /// The last index that each follower has acknowledged, while this member leads. A follower whose log ends before its index
    /// has lost entries.
    pub(crate) acknowledged: BTreeMap<NodeId, u64>,
}

/// The last hello of a peer, and whether it showed that the peer has lost log entries.
struct KnownPeer {
    hello: Hello,
    /// Set if the peer restarted without entries that it had stored before.
    lost_entries: Option<LostEntries>,
}

/// Records that a peer restarted without log entries that it had stored before.
#[derive(Clone)]
struct LostEntries {
    /// The term in which this member detected the loss.
    term: u64,
    /// The evidence of the loss, for operators.
    reason: String,
}

/// When this member last heard from a leader, on its monotonic clock. `last` counts both lease and append requests.
#[derive(Clone, Copy)]
struct LeaderContact {
    last: Duration,
    /// The time of the leader's last append request, or of the first lease request after at least [`APPEND_SILENCE_MAX`] without
    /// any contact.
    last_append: Duration,
}

/// A copy of a member's directory that was started while the member ran.
struct DirectoryCopy {
    boot: (u64, u64),
    /// The reason why the copy cannot be in the group, for operators.
    reason: String,
}

/// This member's own hello, and the last hello of every peer since this member started.
pub(crate) struct PeerRegistry {
    local_member_info: LocalMemberInfo,
    /// The term of the vote that was read from disk at startup. Hellos report it until the Raft core is running.
    recorded_term: u64,
    member_identity: Arc<MemberIdentity>,
    store: Arc<Store>,
    members: Arc<Members>,
    /// The last hello of each directory, by Raft id, including directories that are not members, or not yet.
    known_peers: RwLock<BTreeMap<NodeId, KnownPeer>>,
    progress: OnceLock<ProgressSource>,
    /// The directories that have asked to join in the place of their node's previous directory, by node id, with the time of the
    /// request.
    join_requests: Mutex<BTreeMap<u64, (Hello, Duration)>>,
    leader_contact: Mutex<Option<LeaderContact>>,
    pub(crate) last_leader: LastLeader,
    /// The detected copies of directories, by the Raft id that a copy shares with its original.
    copies: Mutex<BTreeMap<NodeId, DirectoryCopy>>,
    /// This member's role, while it claims the broker name.
    active_role: Mutex<Option<watch::Receiver<RoleState>>>,
    last_send: LastSend,
    clock: Arc<dyn Clock>,
}

/// Returns the current progress of this member and its followers.
pub(crate) type ProgressSource = Box<dyn Fn() -> Progress + Send + Sync>;

/// A directory that has not repeated its request to join for this long is ignored.
const JOIN_REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// A group counts as serving for this long after its leader's last request.
const LEADER_SILENCE_MAX: Duration = Duration::from_secs(1);
/// Once the hellos of more peers than this are stored, those of non-members are dropped.
const NON_MEMBERS_MAX: usize = 64;
/// A leader that has sent no append request for this long is not replicating to this member, even if it still requests leases. An
/// idle leader sends an append request every 5 s.
pub(crate) const APPEND_SILENCE_MAX: Duration = Duration::from_secs(12);

impl PeerRegistry {
    pub(crate) fn new(
        local_member_info: LocalMemberInfo,
        recorded_term: u64,
        member_identity: Arc<MemberIdentity>,
        store: Arc<Store>,
        members: Arc<Members>,
        clock: Arc<dyn Clock>,
    ) -> Self {
        let own = Self {
            local_member_info,
            recorded_term,
            member_identity,
            store,
            members,
            known_peers: RwLock::default(),
            progress: OnceLock::new(),
            join_requests: Mutex::default(),
            leader_contact: Mutex::default(),
            last_leader: LastLeader::default(),
            copies: Mutex::default(),
            active_role: Mutex::default(),
            last_send: LastSend::default(),
            clock,
        };
        let hello = own.own_hello();
        own.known_peers.write().insert(hello.id, KnownPeer { hello, lost_entries: None });
        own
    }

    /// Returns this member's current hello.
    pub(crate) fn own_hello(&self) -> Hello {
        let LocalMemberInfo { cluster, broker_name, segment_bytes, raft, client, admin, max_feature_level } =
            self.local_member_info.clone();
        Hello {
            cluster,
            broker_name,
            segment_bytes,
            group: self.member_identity.group(),
            id: self.member_identity.id(),
            boot: self.member_identity.boot_id(),
            term: self.progress().term.max(self.recorded_term),
            last: self.store.log().last(),
            raft,
            client,
            admin,
            max_feature_level,
            feature_level: self.members.level(),
            claim: None,
        }
    }

    /// Returns this member's claim to the broker name, or `None` while it is in no group.
    pub(crate) fn own_claim(&self) -> Option<NameClaim> {
        let is_leading = self.active_role.lock().as_ref().map(|role| role.borrow().ready);
        Some(NameClaim {
            group: self.member_identity.group()?,
            is_active: is_leading.is_some(),
            has_leader: is_leading == Some(true) || self.leader_silence() < LEADER_SILENCE_MAX,
            is_sole_member: self.progress().members.len() == 1,
            last_message_ms: self.last_send.time_ms(&self.store),
            log_end: self.store.log().end(),
        })
    }

    /// Makes this member's claim [active](NameClaim::is_active), or withdraws it with `None`.
    pub(crate) fn set_active_role(&self, role: Option<watch::Receiver<RoleState>>) {
        *self.active_role.lock() = role;
    }

    /// Returns this member's Raft id.
    pub(crate) fn id(&self) -> NodeId {
        self.member_identity.id()
    }

    /// Returns the group's name, which is the broker name.
    pub(crate) fn group_name(&self) -> &str {
        &self.local_member_info.broker_name
    }

    /// Identifies the current run: how often this directory has been started, and a random number chosen at startup.
    pub(crate) fn boot_id(&self) -> (u64, u64) {
        self.member_identity.boot_id()
    }

    /// Returns the id of this member's node.
    pub(crate) fn node_id(&self) -> u64 {
        node_of(self.member_identity.id())
    }

    /// Records that a directory asks to join. The request is taken as evidence that the node's previous directory is gone.
    pub(crate) fn note_join_request(&self, theirs: &Hello) {
        self.join_requests.lock().insert(theirs.node(), (theirs.clone(), self.clock.monotonic()));
    }

    /// Returns the directories that currently ask to join, and their addresses.
    pub(crate) fn join_requests(&self) -> BTreeMap<NodeId, String> {
        let mut join_requests = self.join_requests.lock();
        join_requests.retain(|_, (_, at)| self.clock.monotonic().saturating_sub(*at) < JOIN_REQUEST_TIMEOUT);
        join_requests.values().map(|(theirs, _)| (theirs.id, theirs.raft.clone())).collect()
    }

    /// Returns true if the directory `id` has been replaced: another directory of the same node is asking to join, which shows
    /// that `id` is gone, and the new directory's log is not ahead of the local log.
    pub(crate) fn is_replaced(&self, id: NodeId) -> bool {
        let join_requests = self.join_requests.lock();
        let Some((theirs, at)) = join_requests.get(&node_of(id)).filter(|(theirs, _)| theirs.id != id) else {
            return false;
        };
        self.clock.monotonic().saturating_sub(*at) < JOIN_REQUEST_TIMEOUT
            && theirs.last <= self.store.log().last()
    }

    /// Records that a lease request has just arrived from a leader.
    pub(crate) fn note_lease_request(&self) {
        let now = self.clock.monotonic();
        let mut contact = self.leader_contact.lock();
        let before = contact.filter(|before| now.saturating_sub(before.last) < APPEND_SILENCE_MAX);
        *contact =
            Some(LeaderContact { last: now, last_append: before.map_or(now, |before| before.last_append) });
    }

    /// Records that an append request, with or without entries, has just arrived from a leader.
    pub(crate) fn note_append(&self) {
        let now = self.clock.monotonic();
        *self.leader_contact.lock() = Some(LeaderContact { last: now, last_append: now });
    }

    /// Returns the time since the last contact with a leader that replicates to this member, or [`Duration::MAX`] if there was
    /// none since startup.
    pub(crate) fn leader_silence(&self) -> Duration {
        let Some(contact) = *self.leader_contact.lock() else { return Duration::MAX };
        let now = self.clock.monotonic();
        let since_append = now.saturating_sub(contact.last_append);
        if since_append > APPEND_SILENCE_MAX { since_append } else { now.saturating_sub(contact.last) }
    }

    /// Sets the function that returns the current progress.
    pub(crate) fn set_progress_source(&self, progress: ProgressSource) {
        // The function is set only once, when the Raft core has started.
        let _ = self.progress.set(progress);
    }

    fn progress(&self) -> Progress {
        self.progress.get().map(|progress| progress()).unwrap_or_default()
    }

    /// Returns true if this member has received a hello from the directory `id`.
    pub(crate) fn is_known(&self, id: NodeId) -> bool {
        self.known_peers.read().contains_key(&id)
    }

    /// Returns true if the last hello of the directory `id` came from the run that `boot` identifies, so the directory has not
    /// restarted since.
    pub(crate) fn has_current_hello(&self, id: NodeId, boot: (u64, u64)) -> bool {
        self.known_peers.read().get(&id).is_some_and(|peer| peer.hello.boot == boot)
    }

    /// Returns true if the last hello of the directory `id` came from a different run than the one that `boot` identifies: the
    /// directory has restarted, or a copy of it runs.
    pub(crate) fn is_superseded(&self, id: NodeId, boot: (u64, u64)) -> bool {
        self.known_peers.read().get(&id).is_some_and(|peer| peer.hello.boot != boot)
    }

    /// Returns the last known address of a directory.
    pub(crate) fn address_of(&self, id: NodeId) -> Option<String> {
        if let Some(peer) = self.known_peers.read().get(&id) {
            return Some(peer.hello.raft.clone());
        }
        self.members.get(node_of(id)).filter(|known| known.raft_id == id).map(|known| known.raft)
    }

    /// Stores a peer's hello.
    ///
    /// # Errors
    /// The peer cannot be in this group; the text has the reason.
    pub(crate) fn register(&self, theirs: Hello) -> Result<(), String> {
        let own = self.own_hello();
        if let Some(reason) = own.incompatibility(&theirs).or_else(|| own.recovery_conflict(&theirs)) {
            return Err(reason);
        }
        if theirs.group.is_none() || own.group.is_none() {
            // While either side is not in a group, the connection is used only for membership queries, so the hello is not
            // stored.
            return Ok(());
        }
        if let Some(reason) = self.copy_reason(&theirs) {
            return Err(reason);
        }
        let mut known_peers = self.known_peers.write();
        let before = known_peers.get(&theirs.id);
        // Only a restart can lose entries, so further hellos from the same run are not checked. They may have been sent before
        // the last acknowledgement, and would then look like a loss.
        let lost_entries = match before.filter(|before| before.hello.boot == theirs.boot) {
            // A member that has followed a leader of a later term has that leader's entries, so the loss no longer matters.
            Some(before) => before
                .lost_entries
                .clone()
                .filter(|lost| theirs.last.is_none_or(|last| last.term <= lost.term)),
            // With asynchronous flushing a power failure may remove acknowledged entries at any time. That is expected and not
            // reported as a loss; the leader sends them again.
            None if self.store.flush_mode() == FlushMode::Async => None,
            // The first start is no restart. Its first connection can date from before it joined, so that no hello is stored.
            None if theirs.boot.0 == 1 => None,
            None => find_lost_entries(&theirs, &self.progress()),
        };
        known_peers.insert(theirs.id, KnownPeer { hello: theirs, lost_entries });
        if known_peers.len() > NON_MEMBERS_MAX {
            let members = self.progress().members;
            known_peers.retain(|id, _| members.contains(id) || *id == own.id);
        }
        Ok(())
    }

    /// Returns the [`Hello::boot`] value of a directory's last known run, and the address that it had then.
    fn last_boot(&self, theirs: &Hello) -> Option<((u64, u64), String)> {
        let recorded = self.members.get(theirs.node()).filter(|known| known.raft_id == theirs.id);
        let reported =
            self.known_peers.read().get(&theirs.id).map(|peer| (peer.hello.boot, peer.hello.raft.clone()));
        let seen = recorded.map(|recorded| (recorded.boot, recorded.raft)).into_iter().chain(reported);
        seen.max_by_key(|((count, _), _)| *count)
    }

    /// Returns the address that a directory had before its restart, or `None` if it has not restarted. If a member with the
    /// earlier start count still answers there, the new directory is a [copy](Self::record_copy). A follower may never have heard of an
    /// earlier start. It then assumes the node's `configured` address, if the directory has another one.
    pub(crate) fn address_before_restart(&self, theirs: &Hello, configured: Option<&str>) -> Option<String> {
        let first_boot = || configured.filter(|at| *at != theirs.raft).map(|at| ((1, 0), at.to_owned()));
        let (boot, address) = self.last_boot(theirs).or_else(first_boot)?;
        let is_known_copy =
            || self.copies.lock().get(&theirs.id).is_some_and(|copy| copy.boot == theirs.boot);
        (boot.0 < theirs.boot.0 && !is_known_copy()).then_some(address)
    }

    /// Records that a directory is a copy of one that still answers at `address`.
    pub(crate) fn record_copy(&self, copy: &Hello, original: &Hello, address: &str) {
        let reason = format!(
            "the directory of node {} at {} is a copy of the one running at {address}: stop either node, or \
             start this node with an empty directory and another id",
            original.node(),
            copy.raft
        );
        tracing::warn!(event = "member-refused", "{reason}");
        self.copies.lock().insert(copy.id, DirectoryCopy { boot: copy.boot, reason });
    }

    /// Returns an explanation if the sender of `theirs` runs on a copied directory: an outdated copy, or a copy of a member that
    /// is still running. Otherwise returns `None`.
    pub(crate) fn copy_reason(&self, theirs: &Hello) -> Option<String> {
        if let Some(copy) = self.copies.lock().get(&theirs.id).filter(|copy| copy.boot == theirs.boot) {
            return Some(copy.reason.clone());
        }
        let (seen, address) = self.last_boot(theirs)?;
        is_older_copy(theirs.boot, seen).then(|| {
            let which = if theirs.boot.0 == seen.0 { "another" } else { "its" };
            format!(
                "the directory of node {} at {} is an older copy: this is its start number {}, but the \
                 broker group has already seen {which} start number {} at {address}",
                theirs.node(),
                theirs.raft,
                theirs.boot.0,
                seen.0
            )
        })
    }

    /// Returns the evidence that a peer has lost entries at its last start, or `None`.
    pub(crate) fn lost_entries(&self, id: NodeId) -> Option<String> {
        Some(self.known_peers.read().get(&id)?.lost_entries.as_ref()?.reason.clone())
    }

    /// Returns the known addresses of the other nodes.
    pub(crate) fn other_addresses(&self) -> Vec<String> {
        let own = self.node_id();
        let others = self.member_infos().into_iter().filter(|(node, _)| *node != own);
        others.map(|(_, address)| address.raft).collect()
    }

    /// Returns the addresses and feature levels of all members by node id: from their last hello, otherwise from the replicated
    /// member table.
    pub(crate) fn member_infos(&self) -> BTreeMap<u64, MemberInfo> {
        let mut addresses = self.members.all();
        let (known_peers, progress) = (self.known_peers.read(), self.progress());
        let hellos = known_peers.values().map(|peer| &peer.hello);
        let members = hellos.filter(|hello| progress.members.contains(&hello.id));
        addresses.extend(members.map(|hello| (hello.node(), hello.member_info())));
        addresses
    }
}

/// Checks the hello of a restarted peer. The peer has lost data if its log ends before the last entry that it acknowledged to
/// this leader, or if it reports a term older than one in which it was the leader.
fn find_lost_entries(theirs: &Hello, progress: &Progress) -> Option<LostEntries> {
    let lost_entries = |reason| LostEntries { term: progress.term, reason };
    // A leader persists its vote before it leads, so an older term means lost data. Term 0 is exempt, because earlier releases
    // report it until their Raft core runs.
    if progress.leader == Some(theirs.id) && (1..progress.term).contains(&theirs.term) {
        return Some(lost_entries(format!(
            "the directory of node {} has lost data: it is in term {}, but it was the leader in term {}",
            theirs.node(),
            theirs.term,
            progress.term
        )));
    }
    let stored = *progress.acknowledged.get(&theirs.id)?;
    let last_index = theirs.last.map(|last| last.index);
    (theirs.term <= progress.term && last_index < Some(stored)).then(|| {
        lost_entries(format!(
            "the log of node {} has lost entries: it ends at entry {last_index:?}, but it had acknowledged \
             entry {stored}",
            theirs.node()
        ))
    })
}

/// Compares a directory's start count and random number with the recorded ones. Returns true if the directory is an older copy:
/// it was started less often, or as often but with another random number.
fn is_older_copy((count, nonce): (u64, u64), (recorded_count, recorded_nonce): (u64, u64)) -> bool {
    count < recorded_count || (count == recorded_count && nonce != recorded_nonce)
}

#[cfg(test)]
mod tests {
    use raftmq_testkit::{consume_queues_only, store_options};
    use raftmq_world::{Random, World};

    use super::*;
    use crate::leadership::write_latency::tests::ManualClock;
    use crate::tables::members::MembersCommand;
    use crate::tables::table::Table;

    const GROUP: GroupId = GroupId::from_bytes([7; 16]);

    fn hello(node: u64, max_feature_level: FeatureLevel) -> Hello {
        Hello {
            cluster: "C".into(),
            broker_name: "b".into(),
            segment_bytes: 1 << 20,
            group: Some(GROUP),
            id: 1 << 20 | node,
            boot: (1, 7),
            term: 3,
            last: Some(EntryId { term: 3, index: 9 }),
            raft: "r:1".into(),
            client: "c:1".into(),
            admin: "a:1".into(),
            max_feature_level,
            feature_level: 1,
            claim: None,
        }
    }

    /// Runs a test with the registry of node 1, which is in the group.
    fn with_registry(max_feature_level: FeatureLevel, act: impl FnOnce(&PeerRegistry, &Members)) {
        with_registry_and_flush_mode(FlushMode::Sync, max_feature_level, act);
    }

    fn with_registry_and_flush_mode(
        mode: FlushMode,
        max_feature_level: FeatureLevel,
        act: impl FnOnce(&PeerRegistry, &Members),
    ) {
        with_registry_in_world(World::system(), mode, max_feature_level, act);
    }

    fn with_registry_in_world(
        world: World,
        mode: FlushMode,
        max_feature_level: FeatureLevel,
        act: impl FnOnce(&PeerRegistry, &Members),
    ) {
        let dir = tempfile::tempdir().unwrap();
        let options = store_options(dir.path(), mode);
        let store = Store::open(options, consume_queues_only(dir.path()), &world).unwrap();
        let member_identity = Arc::new(MemberIdentity::open(store.clone(), 1, &Random::seeded(1)).unwrap());
        member_identity.join_group(GROUP, None).unwrap();
        let members = Arc::new(Members::new(member_identity.id(), max_feature_level));
        let Hello { cluster, broker_name, segment_bytes, raft, client, admin, .. } =
            hello(1, max_feature_level);
        let own =
            LocalMemberInfo { cluster, broker_name, segment_bytes, raft, client, admin, max_feature_level };
        act(
            &PeerRegistry::new(own, 2, member_identity, store.clone(), members.clone(), world.clock),
            &members,
        );
        store.close().unwrap();
    }

    #[test]
    fn peer_with_old_release_is_refused_by_newer_group() {
        with_registry(2, |newer, members| {
            assert_eq!(newer.register(hello(2, 1)), Ok(()));
            members.apply(MembersCommand::RaiseLevel(2)).unwrap();
            let reason = newer.register(hello(2, 1)).unwrap_err();
            assert!(reason.contains("node 2") && reason.contains("level 1"), "{reason}");
            // The check has the same result if the older member opens the connection.
            assert_eq!(hello(2, 1).incompatibility(&newer.own_hello()).unwrap(), reason);
            assert_eq!(newer.register(hello(2, 2)), Ok(()));
        });
    }

    #[test]
    fn peer_of_another_group_is_refused() {
        let own = hello(1, 1);
        assert_eq!(own.incompatibility(&hello(2, 1)), None);
        assert_eq!(own.incompatibility(&Hello { group: None, ..hello(2, 1) }), None);
        for other in [
            Hello { cluster: "D".into(), ..hello(2, 1) },
            Hello { broker_name: "c".into(), ..hello(2, 1) },
            Hello { segment_bytes: 1 << 21, ..hello(2, 1) },
            Hello { group: Some(GroupId::from_bytes([8; 16])), ..hello(2, 1) },
        ] {
            assert!(own.incompatibility(&other).is_some(), "{other:?}");
        }
    }

    #[test]
    fn restarted_follower_with_lost_entries_is_detected() {
        with_registry(1, |own, members| {
            let follower = hello(2, 1);
            assert_eq!(own.register(follower.clone()), Ok(()));
            let progress = Arc::new(Mutex::new(Progress {
                term: 3,
                leader: None,
                members: [follower.id].into(),
                acknowledged: [(follower.id, 9)].into(),
            }));
            let current = progress.clone();
            own.set_progress_source(Box::new(move || current.lock().clone()));
            let mut starts = 1;
            let mut is_found = |last, term, restarts: u64| {
                starts += restarts;
                let last = (last > 0).then_some(EntryId { term: 3, index: last });
                own.register(Hello { last, term, boot: (starts, 7), ..follower.clone() }).unwrap();
                own.lost_entries(follower.id)
            };
            assert_eq!(is_found(9, 3, 1), None);
            // Without a restart, a shorter log is not a loss: the hello may have been sent before the member's last
            // acknowledgement.
            assert_eq!(is_found(8, 3, 0), None);
            assert!(is_found(8, 3, 1).is_some());
            assert!(is_found(9, 3, 0).is_some(), "until it starts again");
            assert!(is_found(9, 4, 0).is_some(), "it has only voted for another");
            assert!(is_found(0, 3, 1).is_some());
            let newer = EntryId { term: 4, index: 9 };
            own.register(Hello { last: Some(newer), term: 4, boot: (4, 7), ..follower.clone() }).unwrap();
            assert_eq!(own.lost_entries(follower.id), None, "or has followed another leader");
            // No loss is reported for term 4: the member follows a newer leader, which may have truncated the entries that the
            // member acknowledged to this leader.
            assert_eq!(is_found(8, 4, 1), None);
            *progress.lock() = Progress { term: 4, ..Progress::default() };
            assert_eq!(is_found(8, 3, 1), None);

            members
                .apply(MembersCommand::Put(MemberInfo { boot: (15, 9), ..follower.member_info() }))
                .unwrap();
            for older in [(1, 7), (14, 9), (15, 7)] {
                assert!(
                    own.register(Hello { boot: older, ..follower.clone() })
                        .unwrap_err()
                        .contains("older copy")
                );
            }
            assert_eq!(own.register(Hello { boot: (15, 9), ..follower.clone() }), Ok(()));
            assert_eq!(own.register(Hello { boot: (16, 1), ..follower.clone() }), Ok(()));
            // Another directory of the same node has its own count of starts.
            assert_eq!(own.register(Hello { id: follower.id ^ 1 << 40, ..follower }), Ok(()));
        });
    }

    #[test]
    fn leader_that_returns_in_an_earlier_term_has_lost_entries() {
        with_registry(1, |own, _| {
            assert_eq!(own.own_hello().term, 2, "the recorded one, before the core runs");
            let leader = hello(2, 1);
            let progress = Progress { term: 3, leader: Some(leader.id), ..Progress::default() };
            own.set_progress_source(Box::new(move || progress.clone()));
            for (starts, term, is_found) in [(2, 3, false), (3, 2, true), (4, 4, false), (5, 0, false)] {
                own.register(Hello { boot: (starts, 7), term, ..leader.clone() }).unwrap();
                assert_eq!(own.lost_entries(leader.id).is_some(), is_found, "in term {term}");
            }
        });
    }

    #[test]
    fn leader_that_sends_no_log_counts_as_silent() {
        let (clock, second) = (Arc::new(ManualClock::default()), Duration::from_secs(1));
        let world = World { clock: clock.clone(), ..World::system() };
        with_registry_in_world(world, FlushMode::Sync, 1, |own, _| {
            let silence_after = |seconds| {
                for _ in 0..seconds {
                    clock.advance(second);
                    own.note_lease_request();
                }
                own.leader_silence()
            };
            assert_eq!(own.leader_silence(), Duration::MAX);
            assert_eq!(silence_after(10), Duration::ZERO);
            assert_eq!(silence_after(10), 19 * second, "it replicates to another directory");
            own.note_append();
            assert_eq!(silence_after(10), Duration::ZERO);
            clock.advance(60 * second);
            assert_eq!(own.leader_silence(), 70 * second);
            assert_eq!(
                silence_after(1),
                Duration::ZERO,
                "it may be another leader, which sends its log soon"
            );
        });
    }

    #[test]
    fn running_copy_is_refused_and_restart_is_accepted() {
        with_registry(1, |own, _| {
            let original = hello(2, 1);
            let copy = Hello { boot: (2, 8), raft: "r:2".into(), ..original.clone() };
            let before = |hello, configured| own.address_before_restart(hello, Some(configured));
            assert_eq!(before(&original, "r:0"), None, "it is at its first start");
            assert_eq!((before(&copy, "r:0"), before(&copy, "r:2")), (Some("r:0".into()), None));
            own.register(original.clone()).unwrap();
            assert_eq!(before(&original, "r:0"), None);
            assert_eq!(before(&copy, "r:0"), Some("r:1".into()));
            own.record_copy(&copy, &original, "r:1");
            assert_eq!(before(&copy, "r:0"), None, "it need not be looked for again");
            let reason = own.register(copy.clone()).unwrap_err();
            assert!(reason.contains("r:1") && reason.contains("r:2"), "{reason}");
            assert!(own.has_current_hello(original.id, original.boot));
            let restarted = Hello { boot: (2, 9), ..original.clone() };
            assert!(before(&restarted, "r:0").is_some());
            assert_eq!(own.register(restarted.clone()), Ok(()));
            assert!(own.is_superseded(original.id, original.boot));
        });
    }

    #[test]
    fn only_restart_with_sync_flush_can_lose_entries() {
        for (mode, starts, is_found) in
            [(FlushMode::Sync, 2, true), (FlushMode::Sync, 1, false), (FlushMode::Async, 2, false)]
        {
            with_registry_and_flush_mode(mode, 1, |own, _| {
                let follower = Hello { boot: (starts, 7), ..hello(2, 1) };
                let acknowledged = [(follower.id, 10)].into();
                let progress = Progress { term: 3, acknowledged, ..Progress::default() };
                own.set_progress_source(Box::new(move || progress.clone()));
                own.register(follower.clone()).unwrap();
                assert_eq!(own.lost_entries(follower.id).is_some(), is_found);
            });
        }
    }

    #[test]
    fn address_of_peer_follows_its_last_hello() {
        with_registry(1, |own, members| {
            let (peer, recorded) =
                (hello(2, 1), MemberInfo { raft: "r:9".into(), ..hello(3, 1).member_info() });
            own.register(peer.clone()).unwrap();
            members.apply(MembersCommand::Put(recorded.clone())).unwrap();
            assert_eq!(own.address_of(peer.id), Some("r:1".into()));
            assert_eq!(own.address_of(recorded.raft_id), Some("r:9".into()));
            assert_eq!(own.address_of(recorded.raft_id ^ 1 << 40), None);
        });
    }

    #[test]
    fn reasons_that_released_members_look_for_keep_their_words() {
        assert_eq!(NOT_JOINED_REASON, "one of the two members has not joined a group yet");
        assert_eq!(DISK_FULL_REASON, "the member's disk is full: it accepts no entries");
        assert_eq!(NO_MEMBER_REASON, "this process has no member of the group");
    }
}
