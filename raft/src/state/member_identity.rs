//! The identity of a member's data directory: its Raft id, its group, and how many times it has been started.
//!
//! A node keeps its number for life, and clients know it by that number. Votes and acknowledgements belong to its *directory*,
//! which has a Raft id of its own: the low 16 bits are the node's number, and the other bits are chosen at random when the
//! directory is created. A directory that has lost data gets a new Raft id, so that its earlier votes and acknowledgements no
//! longer count. It takes over the node's role once it has copied the log (`membership_reconciler.rs`).
//!
//! Startup detects such a loss if one of these files is missing or corrupt: the identity file `member`, the vote file, or the
//! watermarks (how far the log is durable and committed). The new Raft id is durable before any of them is created again, so a
//! crash in between does no harm. Only the sole voter of a group keeps its Raft id, because its log contains that id, and no
//! other member relies on its votes.

use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;
use raftmq_store::{Store, StoreError};
use raftmq_world::{Disk, Random};
use serde::{Deserialize, Serialize};

use crate::group_id::GroupId;
use crate::record_file;
use crate::state::state_image::{LogMembers, is_of_another_group};
use crate::state::vote_file;
use crate::types::NodeId;

const IDENTITY_FILE: &str = "member";
const IDENTITY_FILE_VERSION: u8 = 1;

/// This file contains the reason why the directory no longer belongs to a group. Older releases ignore the file and rediscover
/// the reason by themselves.
const RETIRED_FILE: &str = "retired";

/// The start count with which a sole voter continues after losing its identity file. It is higher than any real count, so that
/// other members do not mistake the directory for an outdated copy.
const UNKNOWN_START_COUNT: u64 = 1 << 32;

/// The number of low bits of a Raft id that hold the node's number.
const NODE_BITS: u32 = 16;
/// Nodes are numbered up to this limit.
pub(crate) const NODE_MAX: u64 = (1 << NODE_BITS) - 1;

/// Returns the number of the node whose directory has this Raft id.
pub(crate) fn node_of(id: NodeId) -> u64 {
    id & NODE_MAX
}

/// Draws a new Raft id for a directory of this node.
fn draw_id(node: u64, random: &Random) -> NodeId {
    // Make sure that the random part is not zero, so that a Raft id never equals a plain node number.
    let drawn = random.number().max(1 << NODE_BITS);
    (drawn & !NODE_MAX) | node
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct IdentityRecord {
    version: u8,
    id: NodeId,
    group: Option<GroupId>,
    /// True if the group has accepted this directory under its Raft id.
    is_member: bool,
    /// The group's founding members in the encoding of a membership frame, if this directory is one of them.
    founding_members: Option<Vec<u8>>,
    start_count: u64,
}

impl IdentityRecord {
    /// Creates the identity record for a directory that has none. Unless the directory is new, the group id is taken from its
    /// log.
    fn from_log(store: &Store, node: u64, random: &Random) -> Result<Self, StoreError> {
        let members = LogMembers::find_latest(store)?;
        let own = members.as_ref().and_then(LogMembers::sole_voter).filter(|id| node_of(*id) == node);
        Ok(Self {
            version: IDENTITY_FILE_VERSION,
            id: own.unwrap_or_else(|| draw_id(node, random)),
            group: members.map(|members| members.group),
            is_member: own.is_some(),
            founding_members: None,
            // A sole voter keeps its Raft id, so its start count must exceed any that it has reported before. A new Raft id
            // starts at 0.
            start_count: if own.is_some() { UNKNOWN_START_COUNT } else { 0 },
        })
    }

    fn change_raft_id(&mut self, random: &Random) {
        self.id = draw_id(node_of(self.id), random);
        self.is_member = false;
        self.founding_members = None;
        self.start_count = 0;
    }
}

fn read_identity(store: &Store) -> Result<Option<IdentityRecord>, StoreError> {
    match record_file::read_record::<u8>(store, IDENTITY_FILE)? {
        Some(IDENTITY_FILE_VERSION) => record_file::read_record(store, IDENTITY_FILE),
        Some(version) => Err(StoreError::Illegal(format!(
            "the file {IDENTITY_FILE} has layout {version}, but this build reads layout \
             {IDENTITY_FILE_VERSION}"
        ))),
        None => Ok(None),
    }
}

/// Returns the group to which a directory belongs, without opening its store. It is `None` if the directory does not tell.
pub fn stored_group_id(disk: &dyn Disk, dir: &Path) -> Option<GroupId> {
    let bytes = disk.read(&dir.join(IDENTITY_FILE)).ok()??;
    record_file::decode_record_file::<IdentityRecord>(&bytes)?.group
}

/// Returns the reason if this directory may have lost a vote or an acknowledgement.
fn lost_state_reason(store: &Store, record: &IdentityRecord) -> Option<String> {
    if store.has_lost_watermarks() {
        return Some("the record of its acknowledgements is lost".to_owned());
    }
    let may_have_voted = record.is_member || store.log().last().is_some();
    vote_file::is_lost(store, may_have_voted).then(|| "the record of its votes is lost".to_owned())
}

/// Returns true if this directory is the only voter of its group, according to its log.
fn is_sole_voter(store: &Store, id: NodeId) -> Result<bool, StoreError> {
    Ok(LogMembers::find_latest(store)?.and_then(|members| members.sole_voter()) == Some(id))
}

/// The identity of a directory, which its file `member` stores.
pub(crate) struct MemberIdentity {
    store: Arc<Store>,
    record: Mutex<IdentityRecord>,
    /// A random number chosen at each startup. It tells apart two copies of a directory that have the same start count.
    start_nonce: u64,
}

impl MemberIdentity {
    /// Reads the identity, and durably increments its start count. If the directory is new or has lost its identity, a new one is
    /// created.
    ///
    /// # Errors
    /// The disk fails; or the file has another layout, or belongs to another node.
    pub(crate) fn open(store: Arc<Store>, node: u64, random: &Random) -> Result<Self, StoreError> {
        let mut record = match read_identity(&store) {
            Ok(Some(record)) if node_of(record.id) != node => {
                return Err(StoreError::Contradiction {
                    path: store.path_of(IDENTITY_FILE),
                    what: "node_id",
                    found: node_of(record.id).to_string(),
                    wanted: node.to_string(),
                });
            }
            Ok(Some(record)) if record.group.is_some_and(|group| is_of_another_group(&store, group)) => {
                tracing::warn!(
                    "the file {IDENTITY_FILE} belongs to another broker group: the identity is restored \
                     from the log"
                );
                IdentityRecord::from_log(&store, node, random)?
            }
            // The entry that names the group may have been corrupt when the identity was restored.
            Ok(Some(record)) if record.group.is_none() && store.log().last().is_some() => {
                IdentityRecord::from_log(&store, node, random)?
            }
            Ok(Some(record)) => record,
            Ok(None) => IdentityRecord::from_log(&store, node, random)?,
            Err(error) if error.is_lost_data() => {
                tracing::warn!(
                    event = "corrupt-data",
                    "the identity of this directory is restored from the log: {error}"
                );
                IdentityRecord::from_log(&store, node, random)?
            }
            Err(error) => return Err(error),
        };
        if let Some(lost_state) = lost_state_reason(&store, &record)
            && !is_sole_voter(&store, record.id)?
        {
            tracing::warn!(
                "this directory gets a new Raft id and joins its broker group again: {lost_state}"
            );
            record.change_raft_id(random);
        }
        record.start_count += 1;
        record_file::write_record_twice(&store, IDENTITY_FILE, &record)?;
        if store.has_lost_watermarks() {
            store.clear_possible_loss();
        }
        Ok(Self { store, record: Mutex::new(record), start_nonce: random.number() })
    }

    /// Returns true if this directory is the only voter of its group, according to its log.
    pub(crate) fn is_sole_voter(&self) -> bool {
        is_sole_voter(&self.store, self.id()).unwrap_or_default()
    }

    /// Returns this directory's Raft id.
    pub(crate) fn id(&self) -> NodeId {
        self.record.lock().id
    }

    /// Returns true if the group has accepted this directory under its Raft id.
    pub(crate) fn is_member(&self) -> bool {
        self.record.lock().is_member
    }

    /// `None` until this directory belongs to a group.
    pub(crate) fn group(&self) -> Option<GroupId> {
        self.record.lock().group
    }

    /// The group's founding members in the encoding of a membership frame, if this directory is one of them.
    pub(crate) fn founding_members(&self) -> Option<Vec<u8>> {
        self.record.lock().founding_members.clone()
    }

    /// Identifies the current run: the number of starts under this Raft id, and a random number chosen at startup.
    pub(crate) fn boot_id(&self) -> (u64, u64) {
        (self.record.lock().start_count, self.start_nonce)
    }

    /// Records that this directory is a member of a group. Durable on return.
    pub(crate) fn join_group(
        &self,
        group: GroupId,
        founding_members: Option<Vec<u8>>,
    ) -> Result<(), StoreError> {
        self.change_record(|record| {
            record.group = Some(group);
            record.is_member = true;
            record.founding_members = founding_members;
        })
    }

    /// Changes the Raft id from the next start on. Votes and acknowledgements under the current one then no longer
    /// count.
    pub(crate) fn change_raft_id(&self, random: &Random) -> Result<(), StoreError> {
        self.change_record(|record| record.change_raft_id(random))
    }

    /// Returns the reason why this directory must not serve again, if there is one: another group has taken over its group's
    /// broker name.
    ///
    /// # Errors
    /// The disk fails, or the file is corrupt. Corruption is not ignored, because the file `retired` exists only if the directory
    /// was once barred from serving.
    pub(crate) fn retirement_reason(&self) -> Result<Option<String>, StoreError> {
        Ok(record_file::read_record::<Option<String>>(&self.store, RETIRED_FILE)?.flatten())
    }

    /// Stores the reason why this directory must not serve again; `None` allows it to serve. Durable on return.
    pub(crate) fn retire(&self, reason: Option<String>) -> Result<(), StoreError> {
        record_file::write_record_twice(&self.store, RETIRED_FILE, &reason)
    }

    /// Applies `change` to the identity record, on disk first and then in memory.
    fn change_record(&self, change: impl FnOnce(&mut IdentityRecord)) -> Result<(), StoreError> {
        let mut record = self.record.lock();
        let mut changed = record.clone();
        change(&mut changed);
        record_file::write_record_twice(&self.store, IDENTITY_FILE, &changed)?;
        *record = changed;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use raftmq_store::FlushMode;
    use raftmq_testkit::{consume_queues_only, store_options};
    use raftmq_world::World;

    use super::*;
    use crate::state::vote_file::VoteFile;

    fn with_store<T>(dir: &std::path::Path, act: impl FnOnce(Arc<Store>) -> T) -> T {
        let world = World::system();
        let store =
            Store::open(store_options(dir, FlushMode::Async), consume_queues_only(dir), &world).unwrap();
        let done = act(store.clone());
        store.close().unwrap();
        done
    }

    #[test]
    fn directory_keeps_its_raft_id_and_group_and_counts_its_starts() {
        let dir = tempfile::tempdir().unwrap();
        let random = Random::seeded(1);
        let open = |store: Arc<Store>| {
            let member_identity = MemberIdentity::open(store.clone(), 3, &random).unwrap();
            // Create the vote file, as a real member does. Otherwise the next start would consider it lost and change the Raft
            // id.
            drop(VoteFile::open(&store, &World::system().disk, member_identity.id()).unwrap());
            member_identity
        };
        let group = GroupId::generate(&random);
        let id = with_store(dir.path(), |store| {
            let member_identity = open(store);
            assert_eq!((member_identity.group(), member_identity.boot_id().0), (None, 1));
            member_identity.join_group(group, Some(vec![1])).unwrap();
            member_identity.id()
        });
        assert_eq!(node_of(id), 3);
        with_store(dir.path(), |store| {
            let member_identity = open(store);
            assert_eq!(
                (member_identity.id(), member_identity.group(), member_identity.boot_id().0),
                (id, Some(group), 2)
            );
            assert_eq!(member_identity.founding_members(), Some(vec![1]));
            member_identity.change_raft_id(&random).unwrap();
        });
        with_store(dir.path(), |store| {
            let member_identity = open(store);
            assert!(member_identity.id() != id && node_of(member_identity.id()) == 3);
            assert_eq!(
                (member_identity.group(), member_identity.founding_members(), member_identity.boot_id().0),
                (Some(group), None, 1)
            );
            assert!(!member_identity.is_member());
            member_identity.join_group(group, None).unwrap();
            assert!(member_identity.is_member());
        });
        assert_eq!(group.to_string().parse(), Ok(group));
    }

    #[test]
    fn raft_id_is_never_a_bare_node_number() {
        let random = Random::seeded(7);
        for node in [1, 2, NODE_MAX] {
            let ids: std::collections::BTreeSet<_> = (0..100).map(|_| draw_id(node, &random)).collect();
            assert!(ids.len() == 100 && ids.iter().all(|id| node_of(*id) == node && *id > NODE_MAX));
        }
    }
}
