//! A state image holds the replicated tables and the membership as of one log entry. The file `metadata` and every snapshot of
//! the log contain such an image.
//!
//! The whole image can be derived from the log. If the file is lost, the state is rebuilt from the newest snapshot and the
//! entries after it.

use std::path::Path;

use openraft::SnapshotMeta;
use raftmq_store::{EntryId, FRAME_HEADER_BYTES, FrameKind, SegmentSnapshot, Store, StoreError};
use raftmq_world::Disk;
use serde::{Deserialize, Serialize};

use crate::group_id::GroupId;
use crate::record_file;
use crate::tables::table::TableImage;
use crate::types::{
    CommittedLeaderId, LogId, Membership, NodeId, StoredMembership, decode_membership, encode_membership,
    entry_id, log_id,
};

const STATE_FILE: &str = "metadata";
/// Version of the layout, stored in the first byte. The first layout had no version, and began with 0 or 1.
const STATE_FILE_VERSION: u8 = 4;

/// The replicated tables and the membership after one entry was applied.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct StateImage {
    version: u8,
    /// The group to which this state belongs.
    pub(crate) group: Option<GroupId>,
    applied: Option<(u64, u64)>,
    membership_at: Option<(u64, u64)>,
    /// Encoded as in a membership frame; empty if there is no membership yet.
    membership: Vec<u8>,
    pub(crate) tables: Vec<TableImage>,
}

/// openraft's description of a snapshot.
pub(crate) type StateSnapshotMeta = SnapshotMeta<CommittedLeaderId, Membership>;

/// Returns `(term, index)`.
fn log_id_to_pair(id: LogId) -> (u64, u64) {
    let id = entry_id(&id);
    (id.term, id.index)
}

fn log_id_from_pair((term, index): (u64, u64)) -> LogId {
    log_id(EntryId { term, index })
}

impl StateImage {
    /// Creates the state of a member of `group` that has applied the log up to `last`.
    pub(crate) fn new(
        group: Option<GroupId>,
        last: Option<LogId>,
        membership: &StoredMembership,
        tables: Vec<TableImage>,
    ) -> Result<Self, StoreError> {
        let members = membership.log_id().and(group);
        let members = members.map(|group| encode_membership(group, membership.membership())).transpose();
        Ok(Self {
            version: STATE_FILE_VERSION,
            group,
            applied: last.map(log_id_to_pair),
            membership_at: membership.log_id().as_ref().copied().map(log_id_to_pair),
            membership: members.map_err(|e| StoreError::Illegal(e.to_string()))?.unwrap_or_default(),
            tables,
        })
    }

    /// Reads the file `metadata`.
    ///
    /// # Errors
    /// The file [is corrupt](StoreError::is_lost_data), or has a layout that this release cannot read.
    pub(crate) fn read(store: &Store) -> Result<Option<Self>, StoreError> {
        match record_file::read_record::<u8>(store, STATE_FILE)? {
            Some(STATE_FILE_VERSION) => record_file::read_record(store, STATE_FILE),
            Some(other) => Err(StoreError::Illegal(format!(
                "the file {STATE_FILE} has layout {other}, but this build reads layout \
                 {STATE_FILE_VERSION}: the directory belongs to another version"
            ))),
            None => Ok(None),
        }
    }

    /// Reads the file `metadata`, or rebuilds the state from a snapshot if the file is lost. Returns `None` if there is neither,
    /// but the log is complete, so that the state can be rebuilt by replaying it.
    ///
    /// # Errors
    /// See [`read`](Self::read). It is also an error if the start of the log has been purged and there is no snapshot.
    pub(crate) fn read_or_rebuild(store: &Store) -> Result<Option<Self>, StoreError> {
        match Self::read(store) {
            Err(error) if error.is_lost_data() => {
                tracing::warn!(
                    event = "corrupt-data",
                    "the replicated state is rebuilt from the log: {error}"
                );
                Self::from_newest_snapshot(store)
            }
            Ok(None) if store.log().last().is_some() => Self::from_newest_snapshot(store),
            // Earlier releases wrote a membership without its content if the directory had lost its identity.
            Ok(Some(image)) if image.membership_at.is_some() && image.membership.is_empty() => {
                Self::from_newest_snapshot(store)
            }
            read => read,
        }
    }

    /// Replaces the file `metadata`. Durable on return.
    pub(crate) fn write(&self, store: &Store) -> Result<(), StoreError> {
        record_file::write_record(store, STATE_FILE, self)
    }

    /// Returns the state in the newest snapshot that matches the log. `None` if there is no snapshot and the log still
    /// has its first entry.
    pub(crate) fn from_newest_snapshot(store: &Store) -> Result<Option<Self>, StoreError> {
        let first = store.min_physical_offset();
        let mut starts = store.snapshot_starts();
        starts.retain(|start| (first..=store.max_physical_offset()).contains(start));
        let mut last_error = None;
        for start in starts.into_iter().rev() {
            let snapshot = store.snapshot(start);
            let image = snapshot.and_then(|snapshot| {
                let belongs_to_log = snapshot.start() == first
                    || store.log().id_of(snapshot.last_entry().index)? == Some(snapshot.last_entry());
                if belongs_to_log { Self::from_snapshot(&snapshot).map(Some) } else { Ok(None) }
            });
            match image {
                Ok(Some(image)) => return Ok(Some(image)),
                Ok(None) => {}
                Err(error) => {
                    tracing::warn!(
                        event = "corrupt-data",
                        physical_offset = start,
                        "a snapshot cannot be used: {error}"
                    );
                    last_error = Some(error);
                }
            }
        }
        match (store.log().last_removed(), last_error) {
            (None, _) => Ok(None),
            (Some(_), Some(error)) => Err(error),
            (Some(last), None) => Err(StoreError::Illegal(format!(
                "the log begins after entry {}, and there is no snapshot of the state at that entry",
                last.index
            ))),
        }
    }

    /// Decodes the state in a snapshot.
    pub(crate) fn from_snapshot(snapshot: &SegmentSnapshot) -> Result<Self, StoreError> {
        let image: Self = record_file::decode_record(snapshot.state()).map_err(|e| {
            StoreError::Illegal(format!(
                "cannot read the state before physical offset {}: {e}",
                snapshot.start()
            ))
        })?;
        let applied = image.applied.map(|(term, index)| EntryId { term, index });
        if applied != Some(snapshot.last_entry()) {
            return Err(StoreError::Illegal(format!(
                "a snapshot of entry {:?} contains the state of {applied:?}",
                snapshot.last_entry()
            )));
        }
        Ok(image)
    }

    /// Log id of the last applied entry.
    pub(crate) fn last_applied(&self) -> Option<LogId> {
        self.applied.map(log_id_from_pair)
    }

    /// The membership as of the last applied entry.
    pub(crate) fn members(&self) -> Result<StoredMembership, StoreError> {
        let Some(at) = self.membership_at else { return Ok(StoredMembership::default()) };
        let (group, membership) = decode_membership(&self.membership).map_err(StoreError::Illegal)?;
        if self.group != Some(group) {
            return Err(StoreError::Illegal(format!(
                "the state belongs to broker group {:?}, but its membership belongs to broker group {group}",
                self.group
            )));
        }
        Ok(StoredMembership::new(Some(log_id_from_pair(at)), membership))
    }

    pub(crate) fn snapshot_meta(&self) -> Result<StateSnapshotMeta, StoreError> {
        Ok(SnapshotMeta { last_log_id: self.last_applied(), last_membership: self.members()? })
    }
}

/// Returns true if the group had more than one member according to the file `metadata` in `dir`. Reads the file directly, so it
/// can be called before the store is opened.
pub(crate) fn had_other_members(disk: &dyn Disk, dir: &Path) -> bool {
    let file = disk.read(&dir.join(STATE_FILE)).ok().flatten();
    let image: Option<StateImage> = file.and_then(|bytes| record_file::decode_record_file(&bytes));
    let members = image.and_then(|image| image.members().ok());
    members.is_some_and(|members| members.membership().nodes().count() > 1)
}

/// Returns true if the log belongs to a group other than `named`, which was read from a record in the same directory. A disk that
/// writes a block to the wrong place can leave the intact record of another group there.
pub(crate) fn is_of_another_group(store: &Store, named: GroupId) -> bool {
    let image = StateImage::read(store).ok().flatten();
    // If the file `metadata` names another group or none, the log decides.
    !image.and_then(|image| image.group).is_some_and(|group| group.is_related(named))
        && LogMembers::find_without_state_file(store)
            .ok()
            .flatten()
            .is_some_and(|members| !members.group.is_related(named))
}

/// Returns the tables in a snapshot, for tools that read a log from outside its member.
///
/// # Errors
/// This release cannot read the snapshot.
pub fn snapshot_tables(snapshot: &SegmentSnapshot) -> Result<Vec<TableImage>, StoreError> {
    Ok(StateImage::from_snapshot(snapshot)?.tables)
}

/// The latest membership in a log, committed or not.
pub(crate) struct LogMembers {
    pub(crate) group: GroupId,
    pub(crate) membership: Membership,
    /// True if this is certainly the latest membership. False if the scan stopped at a corrupt entry, which could hide a newer
    /// one.
    pub(crate) is_last: bool,
}

impl LogMembers {
    /// Finds the latest membership; `None` if there is none.
    pub(crate) fn find_latest(store: &Store) -> Result<Option<Self>, StoreError> {
        let log = store.log();
        let image = match StateImage::read_or_rebuild(store)? {
            // The image includes entries beyond the end of the log, so the newest snapshot is used instead.
            Some(image) if image.last_applied().map(|id| id.index) > log.last().map(|id| id.index) => {
                StateImage::from_newest_snapshot(store)?
            }
            image => image,
        };
        Self::find_after_state(store, image)
    }

    /// Finds the latest membership without the file `metadata`.
    fn find_without_state_file(store: &Store) -> Result<Option<Self>, StoreError> {
        Self::find_after_state(store, StateImage::from_newest_snapshot(store)?)
    }

    /// Finds the latest membership in a state image and in the log after it.
    fn find_after_state(store: &Store, image: Option<StateImage>) -> Result<Option<Self>, StoreError> {
        let log = store.log();
        let mut found = None;
        if let Some(image) = &image
            && let (Some(group), members) = (image.group, image.members()?)
            && members.log_id().is_some()
        {
            found = Some(Self { group, membership: members.membership().clone(), is_last: true });
        }
        let next = image.and_then(|image| image.last_applied()).map_or(0, |last| last.index + 1);
        match Self::scan_from(store, next.max(log.first_index().unwrap_or(0)), &mut found) {
            Err(error) if error.is_lost_data() => found.iter_mut().for_each(|found| found.is_last = false),
            scanned => scanned?,
        }
        Ok(found)
    }

    /// Scans the log from the index `from`, and overwrites `found` with each membership that it encounters.
    fn scan_from(store: &Store, from: u64, found: &mut Option<Self>) -> Result<(), StoreError> {
        let Some(mut cursor) = store.log().cursor_from(from)? else { return Ok(()) };
        while let Some(frame) = cursor.next()? {
            if frame.header.kind == FrameKind::Membership {
                let payload = frame.bytes.get(FRAME_HEADER_BYTES..).unwrap_or_default();
                let (group, membership) = decode_membership(payload).map_err(StoreError::Illegal)?;
                *found = Some(Self { group, membership, is_last: true });
            }
        }
        Ok(())
    }

    /// Returns the Raft id of the only voter. `None` if there are several, or if this membership might not be the latest.
    pub(crate) fn sole_voter(&self) -> Option<NodeId> {
        let mut voters = self.membership.voter_ids();
        let first = voters.next().filter(|_| self.is_last);
        first.filter(|_| voters.next().is_none())
    }
}

#[cfg(test)]
mod tests {
    use raftmq_store::FlushMode;
    use raftmq_testkit::{consume_queues_only, store_options};
    use raftmq_world::World;

    use super::*;

    #[test]
    fn corrupt_state_is_rebuilt_and_a_later_layout_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let options = store_options(dir.path(), FlushMode::Async);
        let store = Store::open(options, consume_queues_only(dir.path()), &World::system()).unwrap();
        let none = StoredMembership::default();
        StateImage::new(None, Some(log_id_from_pair((3, 7))), &none, Vec::new())
            .unwrap()
            .write(&store)
            .unwrap();
        assert_eq!(
            StateImage::read_or_rebuild(&store).unwrap().unwrap().last_applied(),
            Some(log_id_from_pair((3, 7)))
        );
        let whole = store.read_file(STATE_FILE).unwrap().unwrap();
        for at in 0..whole.len() {
            let mut changed = whole.clone();
            changed[at] ^= 4;
            store.write_file(STATE_FILE, &changed).unwrap();
            assert!(StateImage::read(&store).is_err_and(|error| error.is_lost_data()), "byte {at}");
            assert!(StateImage::read_or_rebuild(&store).unwrap().is_none(), "byte {at}");
        }
        let empty = StateImage::new(None, None, &none, Vec::new()).unwrap();
        StateImage { membership_at: Some((0, 0)), ..empty }.write(&store).unwrap();
        assert!(StateImage::read_or_rebuild(&store).unwrap().is_none(), "the membership has no content");
        record_file::write_record(&store, STATE_FILE, &(STATE_FILE_VERSION + 1, "another")).unwrap();
        let reason = StateImage::read_or_rebuild(&store).err().unwrap().to_string();
        assert!(reason.contains("layout 5"), "{reason}");
        store.close().unwrap();
    }
}
