//! Finds the broker groups of a node whose disk is being filled by a *neighbour* that may not delete.
//!
//! A neighbour is another broker group on the same disk. If it may not delete its own messages early, it would take all the
//! space that the others free. So a log that has run out of room gives way only while it has grown at least as much as such
//! neighbours have. A neighbour that stores nothing is like any other file.
//!
//! Each node judges its own disks, because only it knows all the broker groups on them. Its members report the result to
//! their leaders.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use raftmq_raft::DiskSizes;

use super::full_disks::has_room;
use crate::metadata::dynamic_config::RetentionSettings;
use crate::replica::Replica;

/// Growth counts from this many rounds before a log has run out of room, because the members measure their disks at
/// different moments.
const ROUNDS_WITH_ROOM: usize = 3;

/// One member's view of its disk.
#[derive(Clone, Copy, Debug)]
pub struct DiskSample {
    sizes: DiskSizes,
    has_room: bool,
    /// True if this member's full disk could make the broker group delete its oldest segment.
    pub(crate) may_delete: bool,
}

impl DiskSample {
    /// Returns `None` if the member has not measured its disk yet. A follower knows all that this needs.
    pub(super) fn take(replica: &Replica, settings: &RetentionSettings, pending_bytes: u64) -> Option<Self> {
        let own = *replica.group().disks().first()?;
        let store = replica.store();
        let archive = replica.archive();
        let start = store.min_physical_offset();
        let waits_for_archive =
            archive.is_expected() && !settings.deletes_unarchived && archive.catalog().end() <= start;
        // Pending messages are copied before their segment expires, which pays only if a fifth of the log is gained.
        let is_mostly_pending = pending_bytes > store.max_physical_offset().saturating_sub(start) / 5 * 4;
        let is_voter = replica.group().voting_nodes().contains(&replica.node_id());
        let may_delete =
            settings.is_forced && !settings.is_paused && is_voter && !waits_for_archive && !is_mostly_pending;
        Some(Self { sizes: own.sizes?, has_room: has_room(&own, settings.disk_forced), may_delete })
    }
}

/// The samples of a node's members, by broker name.
type Round = BTreeMap<String, DiskSample>;

/// The recent sizes of the logs of one node.
#[derive(Default)]
pub struct Neighbours {
    /// A member that has stopped keeps its last sample.
    latest: Round,
    /// For each member, the last rounds in which it had room, oldest first. A member that has never had room has its first
    /// round here.
    with_room: BTreeMap<String, VecDeque<Arc<Round>>>,
}

impl Neighbours {
    /// Takes one round. `members` has all broker groups of the node by name, with `None` for a member that does not run now.
    pub fn add_round(&mut self, members: &BTreeMap<&str, Option<DiskSample>>) {
        self.latest.retain(|name, _| members.contains_key(name.as_str()));
        self.with_room.retain(|name, _| members.contains_key(name.as_str()));
        self.latest
            .extend(members.iter().filter_map(|(name, sample)| Some(((*name).to_owned(), (*sample)?))));
        let round = Arc::new(self.latest.clone());
        for (name, sample) in &self.latest {
            let rounds = self.with_room.entry(name.clone()).or_default();
            if sample.has_room || rounds.is_empty() {
                rounds.push_back(round.clone());
            }
            if rounds.len() > ROUNDS_WITH_ROOM {
                rounds.pop_front();
            }
        }
    }

    /// Returns true if the member with this broker name has no room because of neighbours that may not delete.
    pub fn is_filled_by_neighbour(&self, name: &str) -> bool {
        let Some(earlier) = self.with_room.get(name).and_then(VecDeque::front) else { return false };
        let Some((before, now)) = earlier.get(name).zip(self.latest.get(name)) else { return false };
        let growth_of = |member: &str, sample: &DiskSample| {
            earlier
                .get(member)
                .map_or(0, |before| sample.sizes.log_bytes.saturating_sub(before.sizes.log_bytes))
        };
        let keeping = self.latest.iter().filter(|(other, sample)| *other != name && !sample.may_delete);
        // The node does not know who has filled a disk before its start. It suspects a neighbour that would have to delete too.
        let is_suspect =
            |other: &DiskSample| !other.has_room && other.sizes.total_bytes == now.sizes.total_bytes;
        if !before.has_room && !now.has_room && keeping.clone().any(|(_, other)| is_suspect(other)) {
            return true;
        }
        let kept_bytes: u64 = keeping.map(|(other, sample)| growth_of(other, sample)).sum();
        // A broker group on another disk takes none of this log's capacity.
        let lost_bytes = before.sizes.capacity_bytes.saturating_sub(now.sizes.capacity_bytes);
        !now.has_room && kept_bytes.min(lost_bytes) > growth_of(name, now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DISK: u64 = 1000;

    /// The broker groups `own` and `other` on one node.
    #[derive(Default)]
    struct Model {
        neighbours: Neighbours,
        other_may_delete: bool,
        has_two_disks: bool,
        other_files: u64,
    }

    impl Model {
        /// Takes a round with logs of these sizes. Returns true if `own` is told that a neighbour fills its disk.
        fn is_filled(&mut self, own: u64, other: u64) -> bool {
            let sample = |log_bytes: u64, beside: u64, may_delete| {
                let capacity_bytes = DISK - self.other_files - if self.has_two_disks { 0 } else { beside };
                let sizes = DiskSizes { total_bytes: DISK, capacity_bytes, log_bytes, reserve_bytes: 10 };
                DiskSample { sizes, has_room: log_bytes * 100 < capacity_bytes * 85, may_delete }
            };
            let samples =
                [("own", sample(own, other, true)), ("other", sample(other, own, self.other_may_delete))];
            self.neighbours.add_round(&samples.map(|(name, sample)| (name, Some(sample))).into());
            self.neighbours.is_filled_by_neighbour("own")
        }

        fn rest(&mut self, own: u64, other: u64) {
            assert!((0..ROUNDS_WITH_ROOM).all(|_| !self.is_filled(own, other)));
        }
    }

    #[test]
    fn neighbour_fills_the_disk_until_it_may_delete() {
        let mut model = Model::default();
        model.rest(450, 400);
        // The neighbour stands still at last, because the disk refuses its messages.
        assert!((0..1000).all(|_| model.is_filled(450, 540)));
        model.other_may_delete = true;
        assert!(!model.is_filled(450, 540));
    }

    #[test]
    fn node_that_starts_without_room_suspects_a_neighbour_that_is_over_its_limit_too() {
        let mut model = Model::default();
        assert!(model.is_filled(460, 500));
        model.other_may_delete = true;
        assert!(!model.is_filled(460, 500));
        assert!(!Model::default().is_filled(800, 100), "this neighbour has room");
    }

    #[test]
    fn log_that_grows_more_than_its_neighbour_fills_the_disk_itself() {
        for (own, other, is_filled) in [(550, 400, false), (550, 420, false), (470, 500, true)] {
            let mut model = Model::default();
            model.rest(450, 400);
            assert_eq!(model.is_filled(own, other), is_filled, "{own} beside {other}");
        }
    }

    #[test]
    fn growth_counts_if_the_neighbour_has_measured_it_a_round_earlier() {
        let mut model = Model::default();
        model.rest(450, 470);
        // From here on, `own` sees the neighbour's log as other files, which lag behind that log's own figure.
        model.has_two_disks = true;
        model.other_files = 470;
        assert!(!model.is_filled(450, 480));
        model.other_files = 480;
        assert!(model.is_filled(450, 480));
    }

    #[test]
    fn broker_group_on_another_disk_is_no_neighbour() {
        let mut model = Model { has_two_disks: true, other_files: 400, ..Model::default() };
        model.rest(500, 0);
        assert!(!model.is_filled(520, 500));
    }
}
