//! Finds the segments that leave the disks, and the pending messages that have to be carried first.

use std::collections::BTreeMap;

use raftmq_store::{Store, StoreError};

use super::carrier::{PARCEL_OVERHEAD_BYTES, cost_of, parcel_bytes};
use super::full_disks::FullDisk;
use super::inventory::Inventory;
use super::needed_messages::{AssumedExpiry, RetentionHold, oldest_backlog};
use super::pending;
use crate::retain::archiving::lacks_child_index;
use crate::retain::claims::{Claim, DiskNeed, LogRange, Reason, Stored, Verdict, decide};
use crate::state::CARRY_FEATURE_LEVEL;

/// Says whether a pass over the segments looks for children that the archive has no index for.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Children {
    Ignored,
    Considered,
}

/// Result of one scan.
#[derive(Default)]
pub(super) struct ExpiryDecision {
    /// The segments expire in these steps, so that the disks need space only for the copies of one.
    pub(super) steps: Vec<ExpiryStep>,
    /// Set if the last step comes before the retention time, because of this disk.
    pub(super) forced_by: Option<FullDisk>,
    /// Topics with a shorter retention time, each with the physical offset below which its messages expire.
    pub(super) topics: Vec<(String, u64)>,
    /// Set if a segment is kept that would otherwise expire.
    pub(super) hold: Option<RetentionHold>,
    /// The number of pending messages that the scan has read in segments that stay.
    pub(super) kept_messages: u32,
    /// True if a segment stays only because this leader has not read its transactions yet.
    pub(super) awaits_transactions: bool,
}

/// The log expires below a physical offset, once the pending messages there are carried.
#[derive(Clone, Default)]
pub(super) struct ExpiryStep {
    pub(super) end: u64,
    /// The space that the copies take.
    pub(super) cost: u64,
    messages: u32,
    /// The cost of the queue that costs the most, and the claim of its pending messages.
    pending_cost: u64,
    pub(super) pending: Option<Claim>,
    /// True if children lose messages of its last segment, although that is archived.
    pub(super) lacks_child_index: bool,
}

impl ExpiryStep {
    /// Returns true if the disk has space for all copies, as a part would free nothing.
    pub(super) fn fits(&self, store: &Store) -> bool {
        // The store allows for twice the bytes that it is given.
        self.cost == 0 || store.has_space_for(self.cost / 2)
    }
}

impl Inventory {
    /// Decides which segments and topics expire.
    pub(super) fn decide_expiry(&self) -> Result<ExpiryDecision, StoreError> {
        let segments = self.decide_segments(&AssumedExpiry::default())?;
        match self.expired_topics() {
            // Only segments free space, so an unreadable topic must not keep them.
            Err(_) if !segments.steps.is_empty() => Ok(segments),
            topics => Ok(ExpiryDecision { topics: topics?, ..segments }),
        }
    }

    /// Returns the start of the first segment that has not expired.
    pub(super) fn log_start(&self) -> u64 {
        self.replica
            .state()
            .expiry_offsets
            .log_expiry_offset()
            .max(self.replica.store().min_physical_offset())
    }

    /// Decides which segments expire, once the backlogs in `gone` have ended.
    pub(super) fn decide_segments(&self, gone: &AssumedExpiry) -> Result<ExpiryDecision, StoreError> {
        let store = self.replica.store();
        let first = self.log_start();
        let unarchived =
            self.rules.has_archive.then(|| Claim::Unarchived { from: self.replica.confirmed_archive_end() });
        let mut claims = Vec::from_iter(unarchived.into_iter().chain([Claim::BrokerRetention]));
        let mut decision = self.unclaimed_segments(first, &claims, Children::Ignored)?;
        if decision.steps.is_empty() {
            return Ok(decision);
        }
        if !self.rules.settings.unconsumed.is_zero() {
            claims.extend(oldest_backlog(&self.replica, gone)?.map(Claim::Backlog));
        }
        decision = self.unclaimed_segments(first, &claims, Children::Considered)?;
        let mut segments = std::mem::take(&mut decision.steps);
        self.add_pending(&mut segments)?;
        let unforced = segments.len() - usize::from(decision.forced_by.is_some());
        let mut freed = self.worth_freeing(first, &segments[..unforced], false);
        if freed == 0 && decision.forced_by.is_some() {
            // Once the later segments have expired too, they make up for a run that is mostly pending.
            let pays_later = self.pays(self.pending_bytes, store.max_physical_offset() - first);
            freed = self.worth_freeing(first, &segments, pays_later);
        } else {
            // The segments that go anyway may free enough, so nothing is deleted early before they are gone.
            decision.forced_by = None;
            segments.truncate(unforced);
        }
        let kept = segments.split_off(freed);
        if let Some(claim) = kept.first().and_then(|segment| segment.pending.clone()) {
            let can_carry =
                self.replica.group().feature_level() >= CARRY_FEATURE_LEVEL && kept[0].fits(store);
            claims.push(claim);
            let hold = self.unclaimed_segments(first, &claims, Children::Considered)?.hold;
            decision.hold = hold.map(|hold| RetentionHold { until_leader_acts: !can_carry, ..hold });
            decision.forced_by = None;
            decision.kept_messages = kept.iter().map(|segment| segment.messages).fold(0, u32::saturating_add);
        }
        for segment in segments {
            match decision.steps.last_mut() {
                Some(last) if segment.cost == 0 => {
                    last.end = segment.end;
                    last.lacks_child_index = segment.lacks_child_index;
                }
                _ => decision.steps.push(segment),
            }
        }
        Ok(decision)
    }

    /// Returns the number of segments from `start` on whose pending messages are worth carrying. With
    /// `pays_later`, all of them are.
    fn worth_freeing(&self, mut start: u64, segments: &[ExpiryStep], pays_later: bool) -> usize {
        let mut freed = 0;
        let mut cost = 0;
        for (at, segment) in segments.iter().enumerate() {
            cost += segment.cost;
            if cost == 0 || pays_later || self.pays(cost, segment.end - start) {
                freed = at + 1;
                start = segment.end;
                cost = 0;
            }
        }
        freed
    }

    /// Returns true if it is worth writing `cost` bytes to free `bytes`. The gain exceeds what carrying
    /// itself wastes, so an idle log comes to rest.
    fn pays(&self, cost: u64, bytes: u64) -> bool {
        let is_full = self.replica.group().check_disk_space().is_err();
        let gain_min =
            (cost / if is_full { 10 } else { 4 }).max(self.replica.store().log().segment_bytes() / 2);
        self.replica.group().feature_level() >= CARRY_FEATURE_LEVEL && bytes >= cost + gain_min
    }

    /// Returns a step for each segment from `start` on that these claims let go.
    fn unclaimed_segments(
        &self,
        mut start: u64,
        claims: &[Claim],
        children: Children,
    ) -> Result<ExpiryDecision, StoreError> {
        let store = self.replica.store();
        // A full disk forces out one segment at a time, so it is ignored until this member has deleted the
        // segments that have already expired.
        let is_settled = start <= store.min_physical_offset();
        let read_end = self.transactions.read_end();
        let archived_end = self.replica.confirmed_archive_end();
        let mut decision = ExpiryDecision::default();
        while let Some((end, last_ms)) = store.next_segment(start).filter(|_| decision.forced_by.is_none()) {
            // Carried messages would otherwise push the others out.
            let carried_bytes = self.replica.state().carried.bytes_from(start);
            let bytes_to_end = (store.max_physical_offset() - start).saturating_sub(carried_bytes);
            let log_range = LogRange { end, last_ms, bytes_to_end };
            let disks = DiskNeed {
                wants_space: self.needs_space && is_settled && decision.steps.is_empty(),
                is_forced: self.forced_by.is_some() && is_settled,
            };
            let is_archived = end <= archived_end;
            let mut verdict = decide(&Stored::Segment { log_range, is_archived, disks }, &self.rules, claims);
            let is_in_question = children == Children::Considered && is_archived && verdict.goes();
            let lacks_child_index = is_in_question && lacks_child_index(&self.replica, &(start..end))?;
            if lacks_child_index {
                let claims = [claims, &[Claim::Children]].concat();
                verdict =
                    decide(&Stored::Segment { log_range, is_archived: false, disks }, &self.rules, &claims);
            }
            let reason = match verdict {
                Verdict::Goes(reason) => reason,
                Verdict::Kept => break,
                Verdict::Held(claim) => {
                    decision.hold = Some(RetentionHold::of(&claim, start));
                    break;
                }
            };
            if read_end < end {
                decision.awaits_transactions = true;
                break;
            }
            decision.forced_by = self.forced_by.filter(|_| reason == Reason::FullDisk);
            decision.steps.push(ExpiryStep { end, lacks_child_index, ..ExpiryStep::default() });
            start = end;
        }
        Ok(decision)
    }

    /// Adds the pending messages to the steps of their segments.
    fn add_pending(&self, segments: &mut [ExpiryStep]) -> Result<(), StoreError> {
        let Some(end) = segments.last().map(|segment| segment.end) else { return Ok(()) };
        let store = self.replica.store();
        let waiting = pending::waiting(&self.replica, &self.transactions, end)?;
        for mut queue in waiting.into_iter().chain(pending::in_flight(&self.replica, end)?) {
            // The cost and the first physical offset of this queue in each segment.
            let mut parts = BTreeMap::new();
            while let Some(run) = queue.next_run(&self.replica, parcel_bytes(store))? {
                let mut overhead = PARCEL_OVERHEAD_BYTES;
                for place in &run.places {
                    let physical_offset =
                        run.parcel.as_ref().map_or(place.physical_offset, |parcel| parcel.as_of);
                    let at = segments.partition_point(|segment| segment.end <= physical_offset);
                    let Some(segment) = segments.get_mut(at) else { continue };
                    segment.messages = segment.messages.saturating_add(1);
                    let (cost, first) = parts.entry(at).or_insert((0, physical_offset));
                    *cost += cost_of(store, place) + std::mem::take(&mut overhead);
                    *first = physical_offset.min(*first);
                }
            }
            for (at, (cost, physical_offset)) in parts {
                let segment = &mut segments[at];
                segment.cost += cost;
                if cost > segment.pending_cost {
                    let by = queue.by.clone();
                    segment.pending_cost = cost;
                    segment.pending = Some(Claim::Pending { from: physical_offset, by });
                }
            }
        }
        Ok(())
    }
}
