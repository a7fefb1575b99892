//! Moves a group's offsets in lite topics.
//!
//! *Invariant 15* of ARCHITECTURE.md: a new child may get the id of a removed one. So an operation holds
//! the lock of the copies from its lookup of an id until its proposal, and every removal takes that lock too.

use std::collections::BTreeSet;
use std::sync::Arc;

use parking_lot::Mutex;
use raftmq_raft::{Change, Purpose};
use raftmq_store::StoreError;
use raftmq_world::RecentMap;
use raftmq_world::hash::HashMap;
use tokio::time::Instant;

use crate::consume::owed::{ChildBacklog, Retries, child_backlogs};
use crate::consume::pop::PopService;
use crate::consume::skips::{SPANS_MAX, spans_of_reset, with_jumps};
use crate::error::{ChildError, Error, LimitReached, NotServing};
use crate::leader::{CopyLock, Entry, Leadership};
use crate::limits::{CHILD_OFFSETS_MAX, CHILDREN_PER_COMMAND_MAX};
use crate::metadata::dynamic_config::DynamicConfigStore;
use crate::queue::child_reader::ChildReader;
use crate::replica::Replica;
use crate::state::{LiteGroup, PopCommand, PopQueue, Pops, Subscriber, SubscriptionGroup};

/// Exclusive groups share this many locks, by the hash of their names.
const TURN_LOCKS: usize = 256;
const RECENT_MOVES_MAX: usize = 64 * 1024;

/// A place in a lite topic. One outside of its messages stands for the nearest end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ChildPosition {
    Offset(u64),
    /// This many messages before the group's offset, or before the end if it has none.
    Back(u64),
    /// The first message that was stored at this time or later, in ms since the epoch.
    Time(i64),
    /// Like [`Self::Time`], but stops at an earlier message in flight, which may wait for its retry. A move that passes
    /// messages which were never popped does not stop.
    TimeOrFirstLease(i64),
}

impl ChildPosition {
    pub const FIRST: Self = Self::Offset(0);
    pub const END: Self = Self::Offset(u64::MAX);

    /// May block on the disk.
    pub fn offset_in(self, backlog: &ChildBacklog<'_>) -> Result<u64, StoreError> {
        let ChildBacklog { child, committed, next, .. } = backlog;
        let offset = match self {
            Self::Offset(offset) => offset,
            Self::Back(count) => committed.unwrap_or(child.offsets().end).saturating_sub(count),
            Self::Time(timestamp_ms) => child.offset_at_time(timestamp_ms)?,
            Self::TimeOrFirstLease(timestamp_ms) => match child.offset_at_time(timestamp_ms)? {
                offset if offset <= *next => offset.min(backlog.oldest_offset()),
                offset => offset,
            },
        };
        Ok(child.unexpired_from(offset, true)?)
    }
}

/// The operations on lite topics, other than sends and pops. Only the leader executes them.
pub(crate) struct LiteService {
    pub(crate) replica: Arc<Replica>,
    pub(crate) dynamic_config: Arc<DynamicConfigStore>,
    pub(super) retries: Arc<Retries>,
    pub(super) pops: Arc<PopService>,
    /// The time since which each of these subscribers has neither been in its group nor subscribed.
    pub(crate) absent_since: Mutex<HashMap<Arc<Subscriber>, Instant>>,
    /// The time at which a subscription has moved its consumer group, by the hash of the request.
    pub(super) recent_moves: Mutex<RecentMap<u64, Instant, RECENT_MOVES_MAX>>,
    /// The subscriptions of an exclusive group change one request at a time, and so do those of a client that name a position.
    pub(super) turns: Vec<Arc<tokio::sync::Mutex<()>>>,
}

impl LiteService {
    pub(crate) fn new(
        replica: Arc<Replica>,
        dynamic_config: Arc<DynamicConfigStore>,
        retries: Arc<Retries>,
        pops: Arc<PopService>,
    ) -> Self {
        let turns = std::iter::repeat_with(Arc::default).take(TURN_LOCKS).collect();
        Self {
            replica,
            dynamic_config,
            retries,
            pops,
            absent_since: Mutex::default(),
            recent_moves: Mutex::default(),
            turns,
        }
    }

    /// Moves a group in the lite topics with these names, or in all that it is owed, and ends its leases
    /// there. Unless `is_force` is set, it moves only backwards. Returns the number of those in which it has
    /// moved.
    pub(crate) async fn seek(
        self: &Arc<Self>,
        group: &Arc<SubscriptionGroup>,
        names: Option<Vec<String>>,
        position: ChildPosition,
        is_force: bool,
    ) -> Result<usize, Error> {
        if names.as_ref().is_some_and(Vec::is_empty) {
            return Ok(0);
        }
        let service = self.clone();
        let group = group.clone();
        // Receives have to learn of a move even if the caller has stopped waiting.
        let moving =
            raftmq_world::spawn(async move { service.move_offsets(&group, names, position, is_force).await });
        moving.await.unwrap_or(Err(NotServing::Stopping.into()))
    }

    async fn move_offsets(
        &self,
        group: &Arc<SubscriptionGroup>,
        names: Option<Vec<String>>,
        position: ChildPosition,
        is_force: bool,
    ) -> Result<usize, Error> {
        let lite = group.lite().ok_or_else(|| ChildError::Unbound(group.name.clone()))?;
        // A move to the end must pass every message that is acknowledged so far.
        self.replica.wait_until_visible().await;
        let mut leadership = Leadership::current(&self.replica)?;
        let purpose = if names.is_some() { Purpose::Consumption } else { Purpose::FreeingSpace };
        let group = group.clone();
        let find = move |replica: &Replica| find_moves(replica, &group, names, position, is_force);
        self.load_archived(find.clone()).await;
        let lock = leadership.lock_copies().await;
        let moves = self.read(find).await?;
        self.store_moves(&lock, lite, &moves, purpose).await.map(|()| moves.len())
    }

    /// Gives a consumer group the offsets that another one has in the lite topics of their common parent.
    pub(crate) async fn copy_offsets(
        self: &Arc<Self>,
        source: &str,
        destination: Arc<SubscriptionGroup>,
    ) -> Result<(), Error> {
        let service = self.clone();
        let source = source.to_owned();
        // Receives have to learn of a move even if the caller has stopped waiting.
        let copying = raftmq_world::spawn(async move {
            let lite = destination.lite().ok_or_else(|| ChildError::Unbound(destination.name.clone()))?;
            let mut leadership = Leadership::current(&service.replica)?;
            let lock = leadership.lock_copies().await;
            let offsets = &service.replica.state().offsets;
            let children = service.replica.store().children();
            // In a lite topic that only the destination has begun, the source would get the first message.
            let offset_in = |queue_id| {
                let first = || {
                    Some(
                        ChildReader::new(&service.replica, children.get(lite.parent, queue_id)?)
                            .offsets()
                            .start,
                    )
                };
                Some((queue_id, offsets.get(&source, lite.parent, queue_id).or_else(first)?))
            };
            let begun = [&*source, lite.name]
                .into_iter()
                .flat_map(|group| offsets.children.ids_of(group, lite.parent));
            let moves: Vec<_> = begun.collect::<BTreeSet<_>>().into_iter().filter_map(offset_in).collect();
            service.store_moves(&lock, lite, &moves, Purpose::FreeingSpace).await
        });
        copying.await.unwrap_or(Err(NotServing::Stopping.into()))
    }

    /// Stores new offsets by queue id, and ends the leases in these lite topics.
    async fn store_moves(
        &self,
        lock: &CopyLock<'_>,
        lite: LiteGroup<'_>,
        moves: &[(u32, u64)],
        purpose: Purpose,
    ) -> Result<(), Error> {
        let offsets = &self.replica.state().offsets;
        let new =
            || moves.iter().filter(|moved| offsets.get(lite.name, lite.parent, moved.0).is_none()).count();
        let room = CHILD_OFFSETS_MAX.saturating_sub(offsets.children.count());
        if moves.len() > room && new() > room {
            return Err(LimitReached::ChildOffsets(CHILD_OFFSETS_MAX).into());
        }
        for moves in moves.chunks(CHILDREN_PER_COMMAND_MAX) {
            let seek = PopCommand::Seek {
                group: lite.name.into(),
                topic: lite.parent.into(),
                offsets: moves.to_vec(),
            };
            let spans = moves.iter().flat_map(|&(queue_id, target)| {
                let popped =
                    self.replica.state().pops.get(lite.name, lite.parent, queue_id).map(|leases| leases.next);
                let cursor = popped.or_else(|| offsets.get(lite.name, lite.parent, queue_id)).unwrap_or(0);
                spans_of_reset(
                    &self.replica,
                    &PopQueue::new(lite.name, lite.parent, queue_id),
                    cursor,
                    target,
                    SPANS_MAX / moves.len(),
                )
            });
            let change = with_jumps(
                Change::new::<Pops>(&seek)?,
                &self.replica,
                lite.name,
                lite.parent,
                spans.collect(),
            )?;
            lock.write(Entry::Change(purpose, change)).await.stored()?;
            self.pops.wake_children(lite, moves.iter().map(|(queue_id, _)| *queue_id));
        }
        Ok(())
    }

    /// Loads what `read` needs from the archive. A later run under a lock then finds it in memory, and it reports
    /// whatever has failed here.
    pub(crate) async fn load_archived<T>(&self, read: impl FnOnce(&Replica) -> T + Clone + Send + 'static) {
        if self.replica.archive().child_indexes(0..self.replica.store().expired_end()).is_some() {
            let _ = self.replica.read(move |replica| drop(read(replica))).await;
        }
    }

    /// Runs `read` on a thread that may block.
    pub(crate) async fn read<T: Send + 'static>(
        &self,
        read: impl FnOnce(&Replica) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, Error> {
        let replica = self.replica.clone();
        self.retries.on_thread(move |_| read(&replica).map_err(Error::from)).await
    }
}

/// Returns the queue id and the new offset of each lite topic in which the group has to move.
fn find_moves(
    replica: &Replica,
    group: &SubscriptionGroup,
    names: Option<Vec<String>>,
    position: ChildPosition,
    is_force: bool,
) -> Result<Vec<(u32, u64)>, StoreError> {
    let Some(lite) = group.lite() else { return Ok(Vec::new()) };
    let all = names.is_none().then(|| child_backlogs(replica, lite)).into_iter().flatten();
    let named = names.iter().flatten().filter_map(|name| replica.store().children().find(lite.parent, name));
    let mut moves = Vec::new();
    for backlog in all.chain(named.map(|child| ChildBacklog::new(replica, lite, child))) {
        let backlog = backlog?;
        let offset = position.offset_in(&backlog)?;
        // A lease blocks its lite topic even if its message has expired, and so is no longer in the backlog.
        let has_leases = replica.state().pops.get(lite.name, lite.parent, backlog.child.queue_id()).is_some();
        let is_there = offset == backlog.next && !has_leases;
        if offset < backlog.oldest_offset() || is_force && !is_there {
            moves.push((backlog.child.queue_id(), offset));
        }
    }
    Ok(moves)
}
