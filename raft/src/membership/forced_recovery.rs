//! Forced recovery after the permanent loss of a majority: one surviving member's data directory continues alone as a new group.
//!
//! Entries that the lost members had acknowledged and this directory lacks are lost, and their number is unknown. So the group
//! gets a new id, and members of the old group that return later stop. Otherwise one group would have two histories.
//!
//! A copy of a directory can also be turned into a group of its own, just to read messages that a member of the old group stored
//! and the new group lacks. If the copy ever connects to the new group, the copy stops.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

use bytes::BytesMut;
use raftmq_store::{EntryId, FrameKind, Identity, NewEntry, Store, StoreError};
use raftmq_world::World;

use crate::group_id::GroupId;
use crate::network::handshake::Handshake;
use crate::network::hello::{LocalMemberInfo, PeerRegistry};
use crate::state::member_identity::{MemberIdentity, node_of};
use crate::state::state_image::LogMembers;
use crate::state::state_machine::reset_checkpoint_if_ahead;
use crate::state::vote_file::{VoteFile, vote_of};
use crate::tables::members::Members;
use crate::tables::table::{Change, FeatureLevel};
use crate::types::{Membership, encode_voters};

/// The directory of a member whose group may have lost its majority. No other process may have it open.
pub struct ForcedRecovery {
    store: Arc<Store>,
    member_identity: Arc<MemberIdentity>,
    group: GroupId,
    membership: Membership,
    last_entry: EntryId,
    first_change: Option<Change>,
}

impl ForcedRecovery {
    /// Reads the group and its membership from the directory. May block on disk I/O.
    ///
    /// # Errors
    /// The directory is in no group, or its log is empty or names no members.
    pub fn open(store: Arc<Store>, node: u64, world: &World) -> Result<Self, StoreError> {
        let unusable = |what: &str| {
            StoreError::Illegal(format!("this directory cannot continue as a new broker group: {what}"))
        };
        let member_identity = Arc::new(MemberIdentity::open(store.clone(), node, &world.random)?);
        let group = member_identity
            .group()
            .ok_or_else(|| unusable("the directory does not belong to a broker group"))?;
        let last_entry = store.log().last().ok_or_else(|| unusable("the log is empty"))?;
        let members = LogMembers::find_latest(&store)?
            .ok_or_else(|| unusable("the log contains no list of members"))?;
        let membership = members.membership;
        Ok(Self { store, member_identity, group, membership, last_entry, first_change: None })
    }

    /// Like [`open`](Self::open), for a log from a backup of `group`. The log itself may end before that group had its id.
    ///
    /// # Errors
    /// See [`open`](Self::open).
    pub fn open_restored(
        store: Arc<Store>,
        node: u64,
        group: GroupId,
        world: &World,
    ) -> Result<Self, StoreError> {
        Ok(Self { group, ..Self::open(store, node, world)? })
    }

    /// Makes the new group apply `change` before it serves.
    #[must_use]
    pub fn with_first_change(self, change: Change) -> Self {
        Self { first_change: Some(change), ..self }
    }

    /// Makes every start in a directory fail with `reason`, until a new group is forced in it.
    ///
    /// # Errors
    /// A write to the disk failed.
    pub fn bar_until_forced(
        store: Arc<Store>,
        node: u64,
        reason: &str,
        world: &World,
    ) -> Result<(), StoreError> {
        MemberIdentity::open(store, node, &world.random)?.retire(Some(reason.to_owned()))
    }

    /// The id of the group that has lost its majority.
    pub fn group(&self) -> GroupId {
        self.group
    }

    /// The id of the last entry in this directory's log.
    pub fn last_entry(&self) -> EntryId {
        self.last_entry
    }

    /// Returns the last entry that this member may have acknowledged and lost, or `None` if its log is intact.
    pub fn possible_loss(&self) -> Option<EntryId> {
        self.store.possible_loss()
    }

    /// Returns true if the directory was [barred](Self::bar_until_forced) with this reason.
    pub fn is_barred_with(&self, reason: &str) -> bool {
        self.member_identity.retirement_reason().is_ok_and(|own| own.as_deref() == Some(reason))
    }

    /// Returns true if no member starts in this directory.
    pub fn is_retired(&self) -> bool {
        !matches!(self.member_identity.retirement_reason(), Ok(None))
    }

    /// Returns true if the member that owns this directory is a voter of its group.
    pub fn is_voter(&self) -> bool {
        self.membership.voter_ids().any(|id| id == self.member_identity.id())
    }

    /// Returns the address at which the other members reached this member, as `host:port`.
    pub fn address(&self) -> Option<String> {
        self.membership.get_node(&self.member_identity.id()).map(|node| node.addr.clone())
    }

    /// Returns the other voters by node id, each with the address that it had when it joined the group.
    pub fn other_voters(&self) -> BTreeMap<u64, String> {
        let voters: BTreeSet<_> = self.membership.voter_ids().collect();
        let others = self
            .membership
            .nodes()
            .filter(|(id, _)| voters.contains(id) && **id != self.member_identity.id());
        others.map(|(id, node)| (node_of(*id), node.addr.clone())).collect()
    }

    /// Returns the id of the new group if the member at this address has already gone through a forced recovery. `identity` is
    /// the local store's identity, which is presented in the handshake.
    ///
    /// # Errors
    /// No member answers at the address, or it refuses the connection.
    pub async fn find_recovered_group(
        &self,
        address: &str,
        identity: &Identity,
        world: &World,
    ) -> io::Result<Option<GroupId>> {
        let local_member_info = LocalMemberInfo {
            cluster: identity.cluster.clone(),
            broker_name: identity.broker_name.clone(),
            segment_bytes: identity.segment_bytes,
            raft: String::new(),
            client: String::new(),
            admin: String::new(),
            max_feature_level: FeatureLevel::MAX,
        };
        let members = Arc::new(Members::new(identity.node_id, FeatureLevel::MAX));
        let (member_identity, store, clock) =
            (self.member_identity.clone(), self.store.clone(), world.clock.clone());
        let peer_registry =
            Arc::new(PeerRegistry::new(local_member_info, 0, member_identity, store, members, clock));
        let (random, foreign_hellos) = (world.random.clone(), Arc::default());
        let handshake = Handshake { peer_registry, secret: None, random, foreign_hellos };
        let theirs =
            handshake.request_hello_without_proof(&mut world.network.connect(address).await?).await?;
        Ok(theirs.group.filter(|theirs| theirs.is_later_than(self.group)))
    }

    /// Makes this directory the only member of a new group with the same log. `address` is the address for members that join
    /// later. The change is durable once the store is closed.
    ///
    /// # Errors
    /// A write to the disk failed. The call can be repeated.
    pub fn force_new_group(&self, address: &str, world: &World) -> Result<GroupId, StoreError> {
        self.force_group(self.draw_id(world), address, world)
    }

    /// Does the same as [`force_new_group`](Self::force_new_group) for a copy of a data directory that is used only to read
    /// messages. The resulting member stops if it connects to a member of the original group.
    ///
    /// # Errors
    /// A write to the disk failed. The call can be repeated.
    pub fn force_new_group_for_copy(&self, address: &str, world: &World) -> Result<GroupId, StoreError> {
        self.force_group(self.draw_id(world).for_copy(), address, world)
    }

    /// No message of the old group is later than the time in the id, so a later one shows that it was used.
    fn draw_id(&self, world: &World) -> GroupId {
        self.group.successor(world.clock.now_ms().max(self.store.log().newest_timestamp_ms()), &world.random)
    }

    /// Makes this directory the only voter of a new group with the id `group`, and returns that id.
    fn force_group(&self, group: GroupId, address: &str, world: &World) -> Result<GroupId, StoreError> {
        let own = self.member_identity.id();
        let membership_payload = encode_voters(group, BTreeMap::from([(own, address.to_owned())]))
            .map_err(|e| StoreError::Illegal(format!("the new broker group's member: {e}")))?;
        // The group id is changed first, so that a crash cannot leave this member as the sole voter under the old group id.
        self.member_identity.join_group(group, None)?;
        reset_checkpoint_if_ahead(&self.store, group)?;
        let (votes, vote) = VoteFile::open(&self.store, &world.disk, own)?;
        // The new term is higher than any that this member may have seen. An entry of that term also supersedes the entries that
        // the member may have lost, so it stops waiting to get them back.
        let terms = [
            vote.map_or(0, |vote| vote.leader_id.term),
            self.last_entry.term,
            self.possible_loss().map_or(0, |id| id.term),
        ];
        let term = terms.into_iter().max().unwrap_or_default() + 1;
        votes.write(&vote_of(term, own, false))?;
        let change = self.first_change.iter().map(|change| (FrameKind::Command, change.as_bytes()));
        let entries = change.chain([(FrameKind::Membership, &membership_payload[..])]);
        for (index, (kind, payload)) in (self.last_entry.index + 1..).zip(entries) {
            let entry = NewEntry {
                id: EntryId { term, index },
                kind,
                leader: own,
                command: &[],
                pieces: &mut [BytesMut::from(payload)],
                now_ms: world.clock.now_ms(),
                is_from_client: true,
            };
            self.store.append(entry, &mut Vec::new())?;
        }
        // The directory may have been retired (barred from serving) while it was in the old group. That no longer applies.
        if self.is_retired() {
            self.member_identity.retire(None)?;
        }
        Ok(group)
    }
}
