//! The state machine applies committed entries.
//!
//! Table changes are applied to the [`Tables`]; messages are released to the views (the ConsumeQueues, indexes and timers derived
//! from the log). The tables' serialized contents (images) are written to a checkpoint file from time to time, so that a restart
//! replays only the later entries.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{Stream, TryStreamExt};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::{OptionalSend, Raft, RaftSnapshotBuilder, Snapshot};
use parking_lot::Mutex;
use raftmq_store::{FrameKind, SegmentSnapshot, Store, StoreError};
use raftmq_world::{Clock, Mutation, Threads, World};

use crate::api::StartError;
use crate::group_id::GroupId;
use crate::log::store_callback::wait_for_store;
use crate::record_file;
use crate::state::member_identity::{MemberIdentity, node_of};
use crate::state::state_image::{StateImage, StateSnapshotMeta};
use crate::tables::table::{Outcomes, TableImage, Tables};
use crate::types::{
    CommittedLeaderId, Entry, LogId, Membership, Payload, StoredMembership, TypeConfig, entry_id,
};

/// A changed state is checkpointed at least this often.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(10);
/// A checkpoint is written early once this many bytes of log have been applied since the last one, because a restarted member has
/// to replay all of them before it serves.
const EARLY_CHECKPOINT_LOG_BYTES: u64 = 64 << 20;
/// An early checkpoint starts no sooner than this multiple of the previous checkpoint's duration after that one started. This
/// limits the share of time spent on checkpoints.
const CHECKPOINT_PAUSE_FACTOR: u32 = 10;

/// A handle to an openraft instance, instantiated with this crate's types.
pub(crate) type RaftCore = Raft<TypeConfig, StateMachine>;

/// Applies entries in log order.
pub(crate) struct StateMachine {
    state: Arc<AppliedState>,
    /// As of the start of the last checkpoint: the last applied entry, the physical offset of its end, and the monotonic time.
    last_checkpoint: (Option<LogId>, u64, Duration),
    /// `None` while a checkpoint is being written; otherwise the duration of the last one.
    checkpoint_duration: Arc<Mutex<Option<Duration>>>,
}

/// The applied state, which other parts of this member read.
pub(crate) struct AppliedState {
    tables: Tables,
    store: Arc<Store>,
    member_identity: Arc<MemberIdentity>,
    clock: Arc<dyn Clock>,
    threads: Arc<dyn Threads>,
    applied: Mutex<AppliedPosition>,
    /// The last applied change, if [`Mutation::ApplyTwice`] is on.
    previous_change: Mutex<Option<Vec<u8>>>,
    /// The snapshot that openraft currently has.
    snapshot: Mutex<Option<StateSnapshot>>,
    /// The lock allows one checkpoint at a time. The value is true after the final checkpoint, which no other may
    /// follow.
    final_checkpoint_written: Arc<tokio::sync::Mutex<bool>>,
}

#[derive(Clone, Default)]
struct AppliedPosition {
    last: Option<LogId>,
    membership: StoredMembership,
    /// The group of the last membership entry that was applied since startup. A directory that has lost its identity knows no
    /// other until its next start.
    group: Option<GroupId>,
    /// Physical offset after the last entry that was applied since startup.
    end: u64,
}

/// The content of a snapshot.
#[derive(Clone)]
pub(crate) enum SnapshotContent {
    /// A snapshot taken at a segment boundary, which can stand in for all earlier segments.
    Segment(Arc<SegmentSnapshot>),
    /// Just the tables and the membership. Used if openraft asks for a snapshot while no segment can be removed.
    State(StateImage),
}

/// Overwrites the checkpoint with an empty state, in which no entry has been applied.
pub(crate) fn reset_checkpoint(store: &Store, group: Option<GroupId>) -> Result<(), StoreError> {
    StateImage::new(group, None, &StoredMembership::default(), Vec::new())?.write(store)
}

/// Resets the checkpoint if it is ahead of the end of the log. The state is then rebuilt from the log.
pub(crate) fn reset_checkpoint_if_ahead(store: &Store, group: GroupId) -> Result<(), StoreError> {
    let known =
        StateImage::read_or_rebuild(store)?.and_then(|image| image.last_applied()).map(|last| last.index);
    if known > store.log().last().map(|last| last.index) {
        reset_checkpoint(store, Some(group))
    } else {
        Ok(())
    }
}

/// Restores tables from the content of a checkpoint, for fuzzers. Returns true if that succeeds.
pub(crate) fn restore(content: &[u8], tables: &Tables) -> bool {
    let image: Option<StateImage> = record_file::decode_record(content).ok();
    image.is_some_and(|image| image.members().is_ok() && tables.restore(&image.tables).is_ok())
}

impl AppliedState {
    /// Reads the checkpoint, or rebuilds the state from the log if the checkpoint is lost.
    ///
    /// # Errors
    /// Fails if the log has lost entries that this member had applied. The directory then gets a new Raft id and can be restarted
    /// at once, unless it is the sole voter, which has nobody to get the entries from. Also fails if the checkpoint belongs to
    /// another group or has a layout that this release cannot read.
    pub(crate) fn open(
        store: Arc<Store>,
        member_identity: Arc<MemberIdentity>,
        tables: Tables,
        world: &World,
    ) -> Result<Self, StartError> {
        let mut image = StateImage::read_or_rebuild(&store)?;
        let last = store.log().last().map(|l| l.index);
        // A checkpoint is written after the log is durable up to its last entry, so a log that ends earlier has lost
        // entries.
        let known = image.as_ref().and_then(StateImage::last_applied).map(|id| id.index);
        if known > last {
            // The Raft id can stay if no other member relies on the missing entries: either the store already tracks them as
            // possibly lost, or this node stored them before it became a member.
            if store.possible_loss().is_none() && member_identity.is_member() {
                return Err(change_raft_id_after_loss(&member_identity, known, last, world));
            }
            tracing::warn!(
                ?known,
                ?last,
                "the checkpoint is ahead of the log, so the state is rebuilt from the log"
            );
            image = StateImage::from_newest_snapshot(&store)?;
        }
        let mut applied = AppliedPosition::default();
        if let Some(image) = image {
            // The checkpoint must belong to this group, or to one related to it by a forced recovery. An empty checkpoint is
            // exempt, as it may date from before the member joined.
            let is_related = image
                .group
                .zip(member_identity.group())
                .is_some_and(|(theirs, ours)| theirs.is_related(ours));
            let is_ours = is_related || image.group == member_identity.group();
            if !is_ours && image.last_applied().is_some() {
                return Err(StoreError::Divergence(format!(
                    "the state belongs to broker group {:?}, but the directory belongs to broker group {:?}",
                    image.group,
                    member_identity.group()
                ))
                .into());
            }
            applied = AppliedPosition { last: image.last_applied(), membership: image.members()?, ..applied };
            tables.restore(&image.tables)?;
        }
        let snapshot = match store.log().last_removed() {
            Some(_) => Some(snapshot_of(Arc::new(store.snapshot(store.min_physical_offset())?))?),
            None => None,
        };
        Ok(Self {
            snapshot: Mutex::new(snapshot),
            tables,
            store,
            member_identity,
            clock: world.clock.clone(),
            threads: world.threads.clone(),
            applied: Mutex::new(applied),
            previous_change: Mutex::default(),
            final_checkpoint_written: Arc::default(),
        })
    }

    /// Index of the last applied entry.
    pub(crate) fn last_applied(&self) -> Option<u64> {
        self.applied.lock().last.map(|id| id.index)
    }

    /// The members as of the last applied entry, by node, each with its address at the time when it became a member.
    pub(crate) fn members(&self) -> BTreeMap<u64, String> {
        let applied = self.applied.lock();
        let members = applied.membership.membership().nodes();
        members.map(|(id, node)| (node_of(*id), node.addr.clone())).collect()
    }

    /// Captures the current state. Must not be called while an entry is being applied.
    fn capture_state(&self) -> CapturedState {
        let applied = self.applied.lock().clone();
        CapturedState {
            group: self.member_identity.group().or(applied.group),
            applied,
            tables: Box::new(self.tables.capture_images()),
        }
    }

    /// Returns openraft's current snapshot, if it was taken at a segment boundary.
    pub(crate) fn log_snapshot(&self) -> Option<Arc<SegmentSnapshot>> {
        match &self.snapshot.lock().as_ref()?.snapshot {
            SnapshotContent::Segment(snapshot) => Some(snapshot.clone()),
            SnapshotContent::State(_) => None,
        }
    }

    /// If `physical_offset` is the start of a segment, hands the current state to the store for that segment's snapshot. Must be
    /// called before the entry at that offset is applied.
    fn snapshot_segment_start(&self, physical_offset: u64) {
        if physical_offset > 0 && physical_offset.is_multiple_of(self.store.log().segment_bytes()) {
            let frozen = self.capture_state();
            self.store.add_state_encoder(
                physical_offset,
                Box::new(move || record_file::encode_record(&frozen.into_image()?)),
            );
        }
    }

    /// Makes the log durable, then writes the image of a captured state and returns it. After a checkpoint with `is_last` set, no
    /// further one is written.
    async fn write_checkpoint(&self, frozen: CapturedState, is_last: bool) -> Result<StateImage, StoreError> {
        let image = self.threads.run(move || frozen.into_image()).await.unwrap_or_else(stopped_error)?;
        let mut final_written = self.final_checkpoint_written.clone().lock_owned().await;
        if *final_written {
            return stopped_error();
        }
        wait_for_store(|callback| self.store.flush(callback)).await?;
        let store = self.store.clone();
        let write = move || {
            let written = image.write(&store);
            // The writing thread holds the lock until here, so that no other checkpoint can start even if the calling future is
            // dropped.
            *final_written = is_last;
            drop(final_written);
            written.map(|()| image)
        };
        self.threads.run(write).await.unwrap_or_else(stopped_error)
    }

    /// Waits until the views are checkpointed up to the physical offset `end`, then writes the image of a captured state. Returns
    /// the duration of the write.
    async fn write_when_checkpointed(&self, frozen: CapturedState, end: u64) -> Result<Duration, StoreError> {
        wait_for_store(|callback| self.store.notify_when_checkpointed(end, callback)).await?;
        let began = self.clock.monotonic();
        self.write_checkpoint(frozen, false).await?;
        let duration = self.clock.monotonic().saturating_sub(began);
        tracing::debug!(took_ms = duration.as_millis(), "a checkpoint is written");
        Ok(duration)
    }

    /// Writes the final checkpoint when the member stops.
    pub(crate) async fn write_final_checkpoint(&self) -> Result<(), StoreError> {
        self.write_checkpoint(self.capture_state(), true).await.map(drop)
    }

    /// Checks that each entry is applied once and in order. Invariants 7 to 9 in `ARCHITECTURE.md` depend on this.
    fn check_entry_order(&self, entry: &Entry) -> Result<(), StoreError> {
        let last = self.applied.lock().last.map(|last| entry_id(&last));
        let next = entry_id(&entry.log_id);
        if last.is_none_or(|last| last.index < next.index && last.term <= next.term) {
            return Ok(());
        }
        Err(StoreError::Divergence(format!(
            "entry {next:?} cannot be applied, because it does not follow entry {last:?}"
        )))
    }

    fn apply(&self, entry: &Entry) -> Result<Outcomes, io::Error> {
        self.check_entry_order(entry)?;
        let outcome = match &entry.payload {
            Payload::Frame(frame) => match frame.change() {
                Some(change) => {
                    // The queues of deleted topics are hidden first, so that consumers of a new topic with the same name never
                    // see old messages.
                    let position = entry.log_slice().map(|slice| slice.physical_offset());
                    if let Some(position) = position {
                        self.store.hide_dropped_topics(change, position);
                    }
                    let is_with_messages = frame.kind == FrameKind::Messages;
                    self.apply_change(change, is_with_messages, position.unwrap_or(0)).map_err(
                        |e| match e {
                            StoreError::Illegal(what) => {
                                StoreError::Illegal(format!("the change in entry {}: {what}", entry.log_id))
                            }
                            other => other,
                        },
                    )?
                }
                None => Outcomes::default(),
            },
            Payload::Proposal(_) => {
                return Err(io::Error::other(format!("entry {} was not read from the log", entry.log_id)));
            }
            _ => Outcomes::default(),
        };
        let mut applied = self.applied.lock();
        if let Some((group, membership)) = entry.payload.group_and_membership() {
            applied.membership = StoredMembership::new(Some(entry.log_id), membership);
            applied.group = group.or(applied.group);
        }
        applied.last = Some(entry.log_id);
        Ok(outcome)
    }

    /// Applies an encoded change to the tables. `is_with_messages` is true if its log entry also holds messages.
    fn apply_change(
        &self,
        change: &[u8],
        is_with_messages: bool,
        physical_offset: u64,
    ) -> Result<Outcomes, StoreError> {
        let outcomes = self.tables.apply_at(change, is_with_messages, physical_offset)?;
        if Mutation::ApplyTwice.is_on()
            && let Some(previous_change) = self.previous_change.lock().replace(change.to_vec())
        {
            self.tables.apply(&previous_change, true)?;
        }
        Ok(outcomes)
    }
}

fn stopped_error<T>() -> Result<T, StoreError> {
    Err(StoreError::Stopped("the member is stopping".into()))
}

/// A point-in-time copy of the applied state. Serializing it is a separate step, because that is slow with many consumer offsets.
struct CapturedState {
    group: Option<GroupId>,
    applied: AppliedPosition,
    tables: Box<dyn FnOnce() -> Result<Vec<TableImage>, StoreError> + Send + Sync>,
}

impl CapturedState {
    fn into_image(self) -> Result<StateImage, StoreError> {
        StateImage::new(self.group, self.applied.last, &self.applied.membership, (self.tables)()?)
    }
}

/// Gives a new Raft id to a directory whose log has lost entries, so that its earlier acknowledgements no longer count.
fn change_raft_id_after_loss(
    member_identity: &MemberIdentity,
    known: Option<u64>,
    last: Option<u64>,
    world: &World,
) -> StartError {
    let lost = format!("the state was checkpointed at entry {known:?} but the log ends at {last:?}");
    if member_identity.is_sole_voter() {
        return StoreError::Divergence(format!(
            "{lost}, and no other member has the lost entries: `raftmq recover --force-new-quorum` continues without them"
        ))
        .into();
    }
    match member_identity.change_raft_id(&world.random) {
        Ok(()) => StartError::RestartRequired(format!(
            "{lost}: this directory gets a new Raft id and joins its broker group again"
        )),
        Err(error) => error.into(),
    }
}

type StateSnapshot = Snapshot<CommittedLeaderId, Membership, SnapshotContent>;

/// Wraps a snapshot of the store in openraft's snapshot type.
fn snapshot_of(snapshot: Arc<SegmentSnapshot>) -> Result<StateSnapshot, StoreError> {
    Ok(Snapshot {
        meta: StateImage::from_snapshot(&snapshot)?.snapshot_meta()?,
        snapshot: SnapshotContent::Segment(snapshot),
    })
}

impl StateMachine {
    pub(crate) fn new(state: Arc<AppliedState>) -> Self {
        let last_checkpoint = (None, 0, state.clock.monotonic());
        Self { state, last_checkpoint, checkpoint_duration: Arc::new(Mutex::new(Some(Duration::ZERO))) }
    }

    /// Writes a checkpoint in the background if it is due.
    ///
    /// The current state is captured now, and written once the views have a checkpoint up to the same entry. Recovery at startup
    /// never truncates the log before that entry, so the log always contains all entries that the state includes.
    fn checkpoint_if_due(&mut self) {
        let (last, end) = {
            let applied = self.state.applied.lock();
            (applied.last, applied.end)
        };
        let (last_begun, end_begun, at) = self.last_checkpoint;
        let (now, mut checkpoint_duration) = (self.state.clock.monotonic(), self.checkpoint_duration.lock());
        let Some(last_duration) = *checkpoint_duration else { return };
        let due = if end.saturating_sub(end_begun) < EARLY_CHECKPOINT_LOG_BYTES {
            CHECKPOINT_INTERVAL
        } else {
            CHECKPOINT_INTERVAL.min(CHECKPOINT_PAUSE_FACTOR * last_duration)
        };
        if last == last_begun || now < at + due {
            return;
        }
        *checkpoint_duration = None;
        self.last_checkpoint = (last, end, now);
        let (state, frozen, checkpoint_duration) =
            (self.state.clone(), self.state.capture_state(), self.checkpoint_duration.clone());
        raftmq_world::spawn(async move {
            let written = state.write_when_checkpointed(frozen, end).await;
            let duration = match written {
                Ok(duration) => duration,
                Err(StoreError::Stopped(_)) => return,
                Err(e) => {
                    if e.lacks_space() {
                        tracing::warn!(
                            event = "disk-full",
                            "the state is checkpointed once the disk has space: {e}"
                        );
                    } else {
                        tracing::error!(event = "disk-failure", "the state could not be checkpointed: {e}");
                    }
                    CHECKPOINT_INTERVAL / CHECKPOINT_PAUSE_FACTOR
                }
            };
            *checkpoint_duration.lock() = Some(duration);
        });
    }
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotData = SnapshotContent;
    type SnapshotBuilder = SnapshotBuilder;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        let applied = self.state.applied.lock().clone();
        Ok((applied.last, applied.membership))
    }

    async fn apply<Strm>(&mut self, mut entries: Strm) -> Result<(), io::Error>
    where
        Strm: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + OptionalSend,
    {
        while let Some((entry, responder)) = entries.try_next().await? {
            if let Some(slice) = entry.log_slice() {
                self.state.snapshot_segment_start(slice.physical_offset());
            }
            let outcome = self.state.apply(&entry)?;
            if let Some(slice) = entry.log_slice() {
                let end = slice.physical_offset() + slice.len() as u64;
                self.state.applied.lock().end = end;
                self.state.store.commit(end);
            }
            if let Some(responder) = responder {
                responder.send(outcome);
            }
        }
        self.checkpoint_if_due();
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotBuilder {
        SnapshotBuilder { frozen: Some(self.state.capture_state()), state: self.state.clone() }
    }

    async fn install_snapshot(
        &mut self,
        meta: &StateSnapshotMeta,
        content: SnapshotContent,
    ) -> Result<(), io::Error> {
        let log_image;
        let image = match &content {
            SnapshotContent::Segment(snapshot) => {
                log_image = StateImage::from_snapshot(snapshot)?;
                &log_image
            }
            SnapshotContent::State(image) => image,
        };
        let applied = AppliedPosition {
            last: meta.last_log_id,
            membership: meta.last_membership.clone(),
            group: image.group,
            end: 0,
        };
        image.write(&self.state.store)?;
        self.state.tables.restore(&image.tables)?;
        *self.state.applied.lock() = applied;
        *self.state.snapshot.lock() = Some(Snapshot { meta: meta.clone(), snapshot: content });
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<StateSnapshot>, io::Error> {
        Ok(self.state.snapshot.lock().clone())
    }
}

/// Provides openraft's snapshot. If expired segments can be removed, it is the store's snapshot for the first segment that is
/// kept. Otherwise it is a new checkpoint of the state as of this builder's creation.
pub(crate) struct SnapshotBuilder {
    frozen: Option<CapturedState>,
    state: Arc<AppliedState>,
}

impl RaftSnapshotBuilder<TypeConfig> for SnapshotBuilder {
    type SnapshotData = SnapshotContent;

    async fn build_snapshot(&mut self) -> Result<StateSnapshot, io::Error> {
        let frozen = self.frozen.take().ok_or_else(|| io::Error::other("the snapshot was built already"))?;
        let snapshot = if let Some(start) = self.state.store.removable_end() {
            let store = self.state.store.clone();
            let read =
                self.state.threads.run(move || store.snapshot(start)).await.unwrap_or_else(stopped_error)?;
            snapshot_of(Arc::new(read))?
        } else {
            let image = self.state.write_checkpoint(frozen, false).await?;
            Snapshot { meta: image.snapshot_meta()?, snapshot: SnapshotContent::State(image) }
        };
        *self.state.snapshot.lock() = Some(snapshot.clone());
        Ok(snapshot)
    }
}

#[cfg(test)]
mod tests {
    use raftmq_store::{EntryId, FlushMode, NewEntry};
    use raftmq_testkit::{consume_queues_only, store_options};

    use super::*;
    use crate::tables::table::Change;
    use crate::tables::table::tests::{SumCommand, SumTable};

    /// A table whose commands must share a log entry with messages.
    type MessageTable = SumTable<9>;

    fn open_state(dir: &std::path::Path) -> (Arc<Store>, Arc<MessageTable>, AppliedState) {
        let world = World::system();
        let store =
            Store::open(store_options(dir, FlushMode::Async), consume_queues_only(dir), &world).unwrap();
        let table = Arc::<MessageTable>::default();
        let member_identity = Arc::new(MemberIdentity::open(store.clone(), 1, &world.random).unwrap());
        let state =
            AppliedState::open(store.clone(), member_identity, Tables::new(2).with(table.clone()), &world)
                .unwrap();
        (store, table, state)
    }

    /// Appends an entry that contains the command `change`. `kind` selects a message entry (without any messages) or a command
    /// entry.
    fn append_command(store: &Store, index: u64, change: SumCommand, kind: FrameKind) {
        let change = Change::new::<MessageTable>(&change).unwrap();
        let (alone, with_messages) = match kind {
            FrameKind::Messages => (&[][..], change.as_bytes()),
            _ => (change.as_bytes(), &[][..]),
        };
        let (id, pieces) = (EntryId { term: 1, index }, &mut [alone.into()]);
        let entry =
            NewEntry { id, kind, leader: 1, command: with_messages, pieces, now_ms: 0, is_from_client: true };
        store.append(entry, &mut Vec::new()).unwrap();
    }

    fn apply_entry(store: &Store, state: &AppliedState, index: u64) -> Result<Outcomes, String> {
        let frame = store.log().frame(index).unwrap().unwrap();
        state.apply(&Entry::from(frame)).map_err(|e| e.to_string())
    }

    #[tokio::test]
    async fn contradicting_change_stops_the_member_and_entries_are_applied_once() {
        let dir = tempfile::tempdir().unwrap();
        let (store, table, state) = open_state(dir.path());
        append_command(&store, 0, SumCommand::Add(5), FrameKind::Messages);
        append_command(&store, 1, SumCommand::Add(2), FrameKind::Messages);
        append_command(&store, 2, SumCommand::Sub(9), FrameKind::Messages);
        let diverges = |outcome: Result<Outcomes, String>| {
            assert!(outcome.as_ref().is_err_and(|e| e.starts_with("divergence")), "{outcome:?}");
        };
        apply_entry(&store, &state, 0).unwrap();
        diverges(apply_entry(&store, &state, 0));
        diverges(apply_entry(&store, &state, 2));
        assert_eq!(table.get(), 5);
        state.write_final_checkpoint().await.unwrap();
        drop(state);
        store.close().unwrap();
        drop(store);

        // After a restart, entry 0 is restored from the checkpoint, and applying continues with entry 1.
        let (store, table, state) = open_state(dir.path());
        assert_eq!((state.last_applied(), table.get()), (Some(0), 5));
        apply_entry(&store, &state, 1).unwrap();
        diverges(apply_entry(&store, &state, 2));
        assert_eq!((state.last_applied(), table.get()), (Some(1), 7));
        store.close().unwrap();
    }

    /// The state ends up ahead of the log because the log is truncated at a corrupt frame.
    #[tokio::test]
    async fn state_ahead_of_a_truncated_log_is_rebuilt() {
        let dir = tempfile::tempdir().unwrap();
        let (store, _, state) = open_state(dir.path());
        for index in 0..3 {
            append_command(&store, index, SumCommand::Add(5), FrameKind::Messages);
            apply_entry(&store, &state, index).unwrap();
        }
        let at = store.log().frame(1).unwrap().unwrap().header.physical_offset;
        state.write_final_checkpoint().await.unwrap();
        drop(state);
        store.close().unwrap();
        drop(store);

        // Corrupt entry 1. Also remove the views' checkpoint (the file `dispatched`), so that startup scans the whole log and
        // finds the corruption.
        let disk = World::system().disk;
        disk.remove(&dir.path().join("dispatched")).unwrap();
        let segment = disk.open(&dir.path().join("commitlog").join(format!("{:020}", 0))).unwrap();
        let byte = segment.bytes()[at as usize + 20];
        segment.write_at(at + 20, &[!byte]).unwrap();
        // The log is truncated as it would be if no other member had the corrupt entry.
        let (store, _, state) = open_state(dir.path());
        store.schedule_uncommitted_truncation().unwrap();
        drop(state);
        store.close().unwrap();
        drop(store);
        for _ in 0..2 {
            let (store, table, state) = open_state(dir.path());
            assert!(store.possible_loss().is_some());
            assert_eq!((state.last_applied(), table.get()), (None, 0));
            store.close().unwrap();
        }
        let (store, table, state) = open_state(dir.path());
        apply_entry(&store, &state, 0).unwrap();
        assert_eq!(table.get(), 5);
        store.close().unwrap();
    }

    #[test]
    fn message_change_without_messages_stops_the_member() {
        let dir = tempfile::tempdir().unwrap();
        let (store, table, state) = open_state(dir.path());
        append_command(&store, 0, SumCommand::Add(5), FrameKind::Command);
        assert!(apply_entry(&store, &state, 0).is_err_and(|e| e.starts_with("divergence")));
        assert_eq!((state.last_applied(), table.get()), (None, 0));
        store.close().unwrap();
    }

    #[test]
    fn error_of_an_unreadable_change_names_its_entry() {
        let dir = tempfile::tempdir().unwrap();
        let (store, _, state) = open_state(dir.path());
        let (id, pieces) = (EntryId { term: 1, index: 0 }, &mut [(&[3, 0, 0][..]).into()]);
        let entry = NewEntry {
            id,
            kind: FrameKind::Command,
            leader: 1,
            command: &[],
            pieces,
            now_ms: 0,
            is_from_client: true,
        };
        store.append(entry, &mut Vec::new()).unwrap();
        let error = apply_entry(&store, &state, 0).unwrap_err();
        assert!(error.contains("entry T1") || error.contains("entry 1"), "{error}");
        assert!(error.contains("feature level 3"), "{error}");
        store.close().unwrap();
    }
}
