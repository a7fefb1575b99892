//! The leader's task that ends leases: by their time, because their owner has left the group, or because it gives a message up.
//!
//! *Invariant 12* of ARCHITECTURE.md: the copy of a message and the end of its lease are one entry. That entry is built and
//! appended between two rounds, so no acknowledgement can come between the check of a lease and its end.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use raftmq_raft::Change;
use raftmq_world::Mutation;
use tokio::sync::{Notify, mpsc};
use tokio::time::{Instant, sleep};

use super::expiry_scan::{Ended, Scan};
use super::inbox::{DeadLetterRequest, TermsChange};
use super::parts::RoundParts;
use crate::counters::tasks::{TIME_UNKNOWN, Task};
use crate::error::{Error, LimitReached};
use crate::leader::{CopyLock, Entry, Leadership, MessageEntry, NotStored, WriteOutcome};
use crate::limits::LEASE_END_BYTES_MAX;
use crate::produce::send::MessageCopy;
use crate::queue::reader::QueueReader;
use crate::replica::Replica;
use crate::state::{PopCommand, PopQueue, Pops, Receipt, short_id};

/// While there are leases, scans are between these times apart.
const SCAN_PAUSE_MIN: Duration = Duration::from_millis(50);
const SCAN_PAUSE_MAX: Duration = Duration::from_secs(1);
/// One entry ends at most this many leases, whose commands then fit into a change.
const ENDED_PER_ENTRY_MAX: usize = 256;
/// A client's leases end after it has been absent for this long. A client that merely reconnects keeps them.
const OWNER_ABSENCE_MAX: Duration = Duration::from_secs(5);
/// A new leader waits this much longer for a client that it has not seen, which is the interval of heartbeats.
const FIRST_HEARTBEAT_WAIT: Duration = Duration::from_secs(30);

/// The state that the rounds and the expiry of one term share.
pub(super) struct ExpirySchedule {
    /// No lease ends before this time.
    next_ms: AtomicI64,
    has_moved: Notify,
}

impl ExpirySchedule {
    pub(super) fn new() -> Self {
        Self { next_ms: AtomicI64::new(0), has_moved: Notify::new() }
    }

    pub(super) fn scan_by(&self, time_ms: i64) {
        if self.next_ms.fetch_min(time_ms, Ordering::Relaxed) > time_ms {
            self.has_moved.notify_one();
        }
    }
}

/// Returns the client ids of a group's members.
pub(crate) type MembersOf<'a> = &'a (dyn Fn(&str) -> Vec<String> + Sync);

pub(super) struct Expiry<'a> {
    rounds: &'a RoundParts,
    members_of: MembersOf<'a>,
    schedule: &'a ExpirySchedule,
    began: Instant,
    /// The time at which each owner's leases end, unless it is seen again.
    release_at: BTreeMap<(String, u32), Instant>,
    /// The last reason why leases could not be ended, which is logged once.
    failure: String,
}

impl<'a> Expiry<'a> {
    pub(super) fn new(
        rounds: &'a RoundParts,
        members_of: MembersOf<'a>,
        schedule: &'a ExpirySchedule,
    ) -> Self {
        Self {
            rounds,
            members_of,
            schedule,
            began: Instant::now(),
            release_at: BTreeMap::new(),
            failure: String::new(),
        }
    }

    /// Runs until it is dropped.
    pub(super) async fn run(mut self, mut leadership: Leadership) {
        loop {
            self.wait_for_scan().await;
            let step = self.rounds.sources.replica.tasks().begin(Task::LeaseExpiry);
            let replica = self.rounds.sources.replica.clone();
            let now = self.rounds.clock.now();
            if !now.is_group_time || leadership.check().is_err() {
                step.fail(TIME_UNKNOWN);
                continue;
            }
            // Rounds report the leases that the scan does not see.
            self.schedule.next_ms.store(i64::MAX, Ordering::Relaxed);
            if replica.state().pops.count() == 0 {
                continue;
            }
            let confirmations = self.rounds.sources.confirmations.clone();
            let scan = self
                .rounds
                .threads
                .run(move || Scan::of(&replica, &confirmations, &now.time))
                .await
                .unwrap_or_default();
            self.schedule.scan_by(scan.next_ms.unwrap_or(i64::MAX));
            self.rounds.inbox.unblock(scan.unblocked);
            // The next scan finds the proofs again that cannot be stored now.
            join_all(scan.proven.iter().map(|group| self.store_proofs(group))).await;
            self.release_absent_owners(scan.owners).await;
            let mut ended = VecDeque::from(scan.ended);
            while !ended.is_empty() && self.end_next_leases(&mut leadership, &mut ended).await.is_some() {
                step.advance();
            }
        }
    }

    /// Makes dead letters of the messages that consumers give up. Runs until it is dropped.
    pub(super) async fn serve_dead_letters(
        mut self,
        mut leadership: Leadership,
        mut requests: mpsc::UnboundedReceiver<DeadLetterRequest>,
    ) {
        while let Some((queue, receipt, reply)) = requests.recv().await {
            // The consumer may have stopped waiting.
            let _ = reply.send(self.make_dead_letter(&mut leadership, queue, receipt).await);
        }
    }

    /// Returns false if the message is not in flight from that delivery.
    async fn make_dead_letter(
        &mut self,
        leadership: &mut Leadership,
        queue: PopQueue,
        receipt: Receipt,
    ) -> Result<bool, Error> {
        let replica = self.rounds.sources.replica.clone();
        let present_terms = || replica.state().pops.terms_of(&queue, receipt);
        // The rest of an orderly batch has to stay with its consumer if the leader changes.
        let leases = replica.state().pops.get(&queue.group, &queue.topic, queue.queue_id);
        if leases.is_some_and(|leases| leases.is_orderly && leases.count() > 1) {
            self.store_proofs(&queue.group).await?;
        }
        // The lease may change while the message is copied.
        while let terms @ Some(_) = present_terms() {
            let ended = Ended { queue: queue.clone(), offset: receipt.offset, terms, is_last: true };
            match self.end_next_leases(leadership, &mut VecDeque::from([ended])).await {
                Some(1..) => return Ok(true),
                Some(0) if present_terms() != terms => {}
                _ if leadership.has_ended() => {
                    return Err(Error::OutcomeUnknown("the leader may have changed".to_owned()));
                }
                _ => {
                    leadership.check()?;
                    return Err(LimitReached::Log(format!(
                        "the dead letter cannot be stored now. {}",
                        self.failure
                    ))
                    .into());
                }
            }
        }
        Ok(false)
    }

    async fn wait_for_scan(&self) {
        let latest = Instant::now() + SCAN_PAUSE_MAX;
        sleep(SCAN_PAUSE_MIN).await;
        loop {
            let has_leases = self.rounds.sources.replica.state().pops.count() > 0;
            if !has_leases {
                self.rounds.sources.replica.tasks().rest(Task::LeaseExpiry);
                // Only an earlier time than this one wakes the task.
                self.schedule.next_ms.store(i64::MAX, Ordering::Relaxed);
            }
            let left_ms = self
                .schedule
                .next_ms
                .load(Ordering::Relaxed)
                .saturating_sub(self.rounds.clock.now().time.now_ms());
            let left = Duration::from_millis(left_ms.max(0).unsigned_abs())
                .min(latest.saturating_duration_since(Instant::now()));
            tokio::select! {
                biased;
                () = sleep(left), if has_leases => return,
                () = self.schedule.has_moved.notified() => {}
            }
        }
    }

    async fn store_proofs(&self, group: &str) -> Result<(), Error> {
        let confirmations = self.rounds.sources.confirmations.clone();
        let confirm: TermsChange = Box::new(move |queue, terms, now_ms| {
            confirmations.has_new_proof(&queue.group, terms).then(|| terms.confirmed(now_ms))
        });
        self.rounds.inbox.revise(group, confirm).await
    }

    /// Ends the leases of a client that has left with `count` messages. If it had several, nobody knows which
    /// of them a listener has seen, so their delivery counts as interrupted and not as an attempt.
    async fn release(&self, group: String, owner: u32, count: usize) -> Result<(), Error> {
        let inbox = &self.rounds.inbox;
        if count == 1 {
            return inbox.settle(move |now_ms| PopCommand::Release { group, owner, now_ms }).await.map(drop);
        }
        let interrupt: TermsChange = Box::new(move |_, terms, now_ms| {
            (terms.owner == Some(owner) && !terms.has_ended(now_ms)).then(|| terms.interrupted(now_ms))
        });
        inbox.revise(&group, interrupt).await
    }

    async fn release_absent_owners(&mut self, owners: BTreeMap<String, BTreeMap<u32, usize>>) {
        let mut earlier = std::mem::take(&mut self.release_at);
        let now = Instant::now();
        for (group, owners) in owners.into_iter().filter(|(_, owners)| !owners.is_empty()) {
            let members: BTreeSet<_> = (self.members_of)(&group).iter().map(|id| short_id(id)).collect();
            for (owner, count) in owners {
                let key = (group.clone(), owner);
                let is_present = members.contains(&owner)
                    || self.rounds.sources.confirmations.is_between_calls(&group, owner);
                let release_at = match earlier.remove(&key) {
                    _ if is_present => now + OWNER_ABSENCE_MAX,
                    Some(release_at) => release_at,
                    None => now.max(self.began + FIRST_HEARTBEAT_WAIT) + OWNER_ABSENCE_MAX,
                };
                if release_at <= now {
                    // The next scan repeats a release that fails.
                    let _ = self.release(group.clone(), owner, count).await;
                }
                self.release_at.insert(key, release_at);
            }
        }
    }

    /// Ends the first leases of `ended` with one entry, and takes them out. Returns how many it has ended, or `None` if the
    /// others have to wait for the next scan.
    async fn end_next_leases(
        &mut self,
        leadership: &mut Leadership,
        ended: &mut VecDeque<Ended>,
    ) -> Option<usize> {
        let replica = self.rounds.sources.replica.clone();
        let next: Vec<_> = ended.iter().take(ENDED_PER_ENTRY_MAX).cloned().collect();
        load_archived(&replica, &next).await;
        let mut lock = leadership.lock_copies().await;
        let copying = self.rounds.retries.on_thread(move |retries| {
            let replica = &*replica;
            let mut bytes_left = retries.entry_bytes;
            let mut copies = Vec::new();
            let copy_limit = copy_limit(replica);
            for ended in next {
                let copy = if copy_limit.is_some_and(|limit| is_stored_from(replica, &ended, limit)) {
                    Err("the disks are full".to_owned())
                } else {
                    ended.copy(replica, retries).map_err(|error| error.to_string())
                };
                let bytes =
                    LEASE_END_BYTES_MAX + copy.iter().flatten().map(|copy| copy.record.len()).sum::<usize>();
                if bytes > bytes_left && !copies.is_empty() {
                    break;
                }
                bytes_left = bytes_left.saturating_sub(bytes);
                copies.push(copy);
            }
            Ok(copies)
        });
        let copies = copying.await.ok()?;
        let mut ready = Vec::new();
        for (copy, ended) in copies.into_iter().zip(std::iter::from_fn(|| ended.pop_front())) {
            // A queue must not be opened for a group or topic that was deleted since the scan.
            if !self.is_unchanged(&ended) {
                continue;
            }
            // A message that cannot be copied now stays in flight, and does not hold up the others.
            let copy = match copy {
                Ok(Some(copy)) => self
                    .rounds
                    .retries
                    .open(&ended.queue.group, &copy.topic, copy.queue_id)
                    .await
                    .map(|()| Some(copy))
                    .map_err(|error| error.to_string()),
                other => other,
            };
            match copy {
                Ok(copy) => ready.push((ended, copy)),
                Err(reason) => self.log_failure(reason),
            }
        }
        self.append(&mut lock, ready).await
    }

    fn is_unchanged(&self, Ended { queue, offset, terms, .. }: &Ended) -> bool {
        let pops = &self.rounds.sources.replica.state().pops;
        let present = pops.get(&queue.group, &queue.topic, queue.queue_id);
        present.map(|leases| leases.get(*offset)) == terms.map(Some) || Mutation::ExpireAcknowledged.is_on()
    }

    fn log_failure(&mut self, reason: String) {
        self.rounds.sources.replica.tasks().fail(Task::LeaseExpiry, &reason);
        if self.failure != reason {
            tracing::warn!("popped messages cannot be delivered again yet: {reason}");
            self.failure = reason;
        }
    }

    /// Appends the copies of the messages whose leases are unchanged since the scan. Returns their number, or `None` if that fails.
    async fn append(
        &mut self,
        copies: &mut CopyLock<'_>,
        ready: Vec<(Ended, Option<MessageCopy>)>,
    ) -> Option<usize> {
        let replica = &self.rounds.sources.replica;
        let lock = copies.lock_leases().await;
        let mut entry = MessageEntry::default();
        let mut commands = Vec::new();
        let mut queues = Vec::new();
        for (ended, copy) in ready {
            if self.is_unchanged(&ended) {
                let Ended { queue, offset, .. } = ended;
                entry.count += u32::from(copy.is_some());
                entry.records.extend_from_slice(copy.as_ref().map_or(&[], |copy| &copy.record));
                queues.push(queue.clone());
                commands.push(PopCommand::Expire { queue, offset });
            }
        }
        let count = commands.len();
        let outcome = match Change::from_commands::<Pops>(commands) {
            Ok(None) => return Some(0),
            Ok(change) => lock.write(Entry::Messages(MessageEntry { change, ..entry })).await,
            Err(error) => WriteOutcome::NotStored(NotStored::Invalid(error.to_string())),
        };
        outcome.error().inspect(|error| replica.tasks().fail(Task::LeaseExpiry, error));
        match outcome {
            WriteOutcome::Stored(_) => {
                // An orderly queue goes on with its next message, and there may be more to end.
                self.rounds.inbox.unblock(queues);
                self.schedule.scan_by(0);
                return Some(count);
            }
            WriteOutcome::NotStored(NotStored::Invalid(reason)) => self.log_failure(reason),
            WriteOutcome::NotStored(NotStored::ForNow(_)) | WriteOutcome::Unknown(_) => {}
        }
        None
    }
}

/// Loads those of these messages that are in the archive. Their copies are made under a lock, where nobody may wait for the
/// archive. A message that cannot be loaded fails there, and stays in flight.
async fn load_archived(replica: &Arc<Replica>, ended: &[Ended]) {
    if replica.archive().catalog().is_in_use() {
        let ended = ended.to_vec();
        let load = move |replica: &Replica| {
            for Ended { queue, offset, .. } in &ended {
                drop(QueueReader::new(replica, &queue.topic, queue.queue_id).message_at(*offset));
            }
        };
        let _ = replica.read(load).await;
    }
}

/// Returns the end of the oldest segment while the disks are full. Only messages before it are copied then,
/// because other copies would take the space that its expiry needs.
fn copy_limit(replica: &Replica) -> Option<u64> {
    replica.group().check_disk_space().err()?;
    let store = Some(replica.store()).filter(|store| !store.has_space_to_deliver(0))?;
    let start = replica.state().expiry_offsets.log_expiry_offset().max(store.min_physical_offset());
    Some(store.next_segment(start).map_or(start, |(end, _)| end))
}

/// Returns true if a message is known to be at or after a physical offset. May block on the disk.
fn is_stored_from(replica: &Replica, ended: &Ended, physical_offset: u64) -> bool {
    if let Some(child) = replica.store().children().get(&ended.queue.topic, ended.queue.queue_id) {
        let first = child.offset_from(ended.offset, physical_offset, true);
        return ended.terms.is_some() && first.is_ok_and(|first| first == ended.offset);
    }
    let queue = replica.store().queue(&ended.queue.topic, ended.queue.queue_id);
    let unit = queue.and_then(|queue| queue.get(ended.offset));
    unit.is_some_and(|unit| unit.physical_offset >= physical_offset)
}
