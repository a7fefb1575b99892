//! Tests of the decision to delete messages early, on disks whose sizes are small numbers.

use super::*;
use crate::metadata::dynamic_config::DynamicConfig;

const SECOND: Duration = Duration::from_secs(1);
const DISK: u64 = 10_000;
const SEGMENT: u64 = 100;
const RESERVE: u64 = 400;

/// A broker group with the default settings, whose leader scans once a second.
struct Model {
    log: u64,
    views: u64,
    /// The size of each voter's disk, and of the other files on it.
    totals: Vec<u64>,
    others: Vec<u64>,
    /// The last voters are silent.
    silent: usize,
    /// True if the followers report only percentages.
    has_old_followers: bool,
    /// The voters whose other files are the log of a broker group that may not delete.
    filled_by_neighbour: Vec<usize>,
    /// A disk refuses messages while less space than this is free.
    needed: u64,
    /// The size of the file that the store keeps for reuse after a deletion, or `None` if it keeps no such file.
    spare: Option<u64>,
    time: ScanTime,
    full_disks: FullDisks,
}

impl Model {
    fn new(log: u64, others: &[u64]) -> Self {
        Self {
            log,
            views: 0,
            totals: vec![DISK; others.len()],
            others: others.to_vec(),
            silent: 0,
            has_old_followers: false,
            filled_by_neighbour: Vec::new(),
            needed: RESERVE,
            spare: None,
            time: ScanTime { term: 1, monotonic: Duration::ZERO },
            full_disks: FullDisks::default(),
        }
    }

    fn free(&self, node: usize) -> u64 {
        self.totals[node].saturating_sub(self.others[node] + self.views + self.log + self.spare.unwrap_or(0))
    }

    fn disks(&self) -> VoterDisks {
        let report = |node: usize| {
            let capacity_bytes = self.log + self.free(node);
            let total_bytes = self.totals[node];
            let sizes =
                DiskSizes { total_bytes, capacity_bytes, log_bytes: self.log, reserve_bytes: RESERVE };
            DiskReport {
                node: node as u64,
                used: (self.log * 100 / capacity_bytes) as u8,
                has_space: self.free(node) >= self.needed,
                is_filled_by_neighbour: self.filled_by_neighbour.contains(&node),
                sizes: (node == 0 || !self.has_old_followers).then_some(sizes),
            }
        };
        let voters = self.others.len();
        let reports = (0..voters - self.silent).map(report).collect();
        VoterDisks { reports, voters, segment_bytes: SEGMENT, view_bytes: self.views }
    }

    /// Scans once, and deletes a segment if a disk forces that.
    fn scan(&mut self) -> Option<FullDisk> {
        self.time.monotonic += SECOND;
        let disks = self.disks();
        let full =
            self.full_disks.update_full_disks(self.time, &disks, &DynamicConfig::default().retention)?;
        assert!(full.is_still_full(&disks.reports));
        self.full_disks.record_deletion();
        self.log -= SEGMENT;
        self.spare = self.spare.map(|_| SEGMENT);
        Some(full)
    }

    /// Returns the size of the log after scans for `seconds`, each of which follows a call of `change`.
    fn log_after(&mut self, seconds: u32, change: impl Fn(&mut Self)) -> u64 {
        for _ in 0..seconds {
            change(self);
            self.scan();
        }
        self.log
    }

    /// Lets the other files on these disks take all free space.
    fn fill(&mut self, nodes: &[usize]) {
        for node in nodes {
            self.others[*node] += self.free(*node);
        }
    }
}

#[test]
fn other_files_on_a_minority_of_the_disks_cost_no_message() {
    let minorities: [(usize, &[usize]); 4] = [(3, &[0]), (3, &[2]), (4, &[1]), (5, &[0, 3])];
    for (voters, filled) in minorities {
        for log in [1000, 5000, 8400] {
            for has_old_followers in [false, true] {
                let mut model = Model { has_old_followers, ..Model::new(log, &vec![0; voters]) };
                assert_eq!(model.log_after(1000, |model| model.fill(filled)), log, "{filled:?} of {voters}");
            }
        }
    }
}

#[test]
fn silent_voter_is_no_reason_to_delete() {
    let mut model = Model { silent: 1, ..Model::new(5000, &[0, 5000, 0]) };
    assert_eq!(model.log_after(100, |_| ()), 5000);
}

#[test]
fn log_that_fills_the_smallest_disk_is_cut_to_the_limit() {
    for (views, expected) in [(0, 4200), (1000, 3300)] {
        let mut model = Model { views, totals: vec![DISK, DISK, 5000], ..Model::new(5000 - views, &[0; 3]) };
        assert_eq!(model.log_after(200, |_| ()), expected);
    }
}

#[test]
fn log_is_cut_until_a_majority_has_room() {
    for has_old_followers in [false, true] {
        let mut model = Model { has_old_followers, ..Model::new(5000, &[0, 4500, 5000]) };
        assert_eq!(model.log_after(1000, |_| ()), 4600, "that is below 85 % of the second disk's capacity");
    }
}

#[test]
fn growing_log_keeps_its_share_beside_files_that_rest() {
    let mut model = Model::new(1000, &[5000; 3]);
    let log = model.log_after(5000, |model| {
        assert!(model.free(0) >= RESERVE, "messages are refused");
        model.log += 5;
    });
    assert!((4100..4400).contains(&log), "{log}");
}

#[test]
fn log_does_not_feed_other_files_that_keep_growing() {
    for has_old_followers in [false, true] {
        let mut fast = Model { has_old_followers, ..Model::new(5000, &[0; 3]) };
        let log = fast.log_after(10_000, |model| model.fill(&[1, 2]));
        assert_eq!(log, 5000 - SEGMENT, "only a deletion can show that the other files still grow");
    }
    let mut slow = Model::new(5000, &[0; 3]);
    let log = slow.log_after(20_000, |model| {
        (0..3).for_each(|node| model.others[node] += model.free(node).min(1));
    });
    assert_eq!(log, 4900);
}

#[test]
fn log_gives_no_space_to_a_neighbour_that_may_not_delete() {
    for (filled_by_neighbour, expected) in [(vec![0, 1, 2], 5000), (vec![1, 2], 5000), (vec![2], 4600)] {
        let mut model = Model { filled_by_neighbour, ..Model::new(5000, &[4500; 3]) };
        assert_eq!(model.log_after(2000, |_| ()), expected);
    }
}

#[test]
fn log_yields_again_once_the_other_files_have_stopped_growing() {
    let mut model = Model::new(5000, &[4500; 3]);
    assert_eq!(model.log_after(100, |_| ()), 4600);
    model.others = vec![5100; 3];
    assert_eq!(model.log_after(590, |_| ()), 4600);
    assert_eq!(model.log_after(100, |_| ()), 4100);
}

#[test]
fn nothing_is_deleted_if_the_disks_would_stay_full() {
    assert_eq!(Model::new(1000, &[9000; 3]).log_after(100, |_| ()), 1000, "the reserve would not be free");
    let mut model = Model::new(5000, &[0, 5000, 5000]);
    let mut disks = model.disks();
    // Two voters lack inodes, so it is of no use to make room on the third one.
    disks.reports[0].has_space = false;
    disks.reports[1] = DiskReport { node: 1, ..disks.reports[0] };
    assert_eq!(forcing_disks(&disks, 85, &BTreeMap::new()), []);
    assert!(model.log_after(100, |_| ()) < 5000);
}

#[test]
fn two_growing_broker_groups_share_their_disks() {
    let mut large = Model::new(6000, &[0; 3]);
    let mut small = Model::new(500, &[0; 3]);
    for _ in 0..10_000 {
        large.others = vec![small.log; 3];
        large.log_after(1, |model| model.log += 1);
        small.others = vec![large.log; 3];
        small.log_after(1, |model| model.log += 1);
        assert!(small.free(0) >= RESERVE, "messages are refused at {} and {}", large.log, small.log);
    }
}

#[test]
fn broker_groups_with_spare_segments_delete_until_their_shared_disk_accepts_messages() {
    // The disk is over the limit in the first case, and refuses messages below the limit in the others.
    for (log, needed) in [(2410, RESERVE), (2370, 2 * RESERVE), (2320, 2 * RESERVE)] {
        let mut groups = [(); 4].map(|()| Model { needed, spare: Some(0), ..Model::new(log, &[3 * log]) });
        for at in (0..groups.len()).cycle().take(400) {
            let sizes = groups.each_ref().map(|group| group.log + group.spare.unwrap());
            groups[at].others = vec![sizes.iter().sum::<u64>() - sizes[at]];
            groups[at].scan();
        }
        assert!(groups.iter().all(|group| group.free(0) >= needed), "messages are refused after {log}");
        assert!(groups.iter().all(|group| group.log >= log - 2 * SEGMENT));
    }
}

#[test]
fn program_that_keeps_growing_gets_only_one_segment_beside_the_spare_one() {
    for left in [0, 360] {
        let mut model = Model { spare: Some(0), ..Model::new(2410, &[0]) };
        let log = model.log_after(500, |model| model.others[0] += model.free(0).saturating_sub(left));
        assert!(log >= 2410 - 2 * SEGMENT, "{log} with {left} free");
    }
}

#[test]
fn log_that_blocks_a_small_disk_is_cut_below_the_limit() {
    let log_after = |log, other| {
        let model = Model::new(log, &[other]);
        Model { totals: vec![3000], needed: 2 * RESERVE, spare: Some(0), ..model }.log_after(1000, |_| ())
    };
    assert_eq!(log_after(2250, 10), 2050);
    assert_eq!(log_after(1000, 1260), 1000, "the log is too small to be the cause");
    assert_eq!(log_after(2000, 600), 2000, "other files have taken more than a log could");
    assert_eq!(log_after(2600, 400), 2100, "beside such files, deletion ends at the limit");
}

#[test]
fn disk_forces_deletion_only_if_full_at_every_scan() {
    let mut model = Model::new(5000, &[0; 3]);
    let scan = |model: &mut Model, small: Option<usize>| {
        model.totals = (0..3).map(|node| if small == Some(node) { 5500 } else { DISK }).collect();
        model.scan().map(|full| full.disk.node)
    };
    // Two disks take turns being full. Neither stays full for the required 10 s, so nothing is deleted.
    for node in [1, 2, 1, 2] {
        assert!((0..10).all(|_| scan(&mut model, Some(node)).is_none()));
    }
    assert_eq!(scan(&mut model, Some(2)), Some(2));
    // The 10 s start over after a deletion, in a new term, and after a scan at which the disk was not full.
    assert!((0..10).all(|_| scan(&mut model, Some(2)).is_none()));
    model.time.term = 2;
    assert!((0..10).all(|_| scan(&mut model, Some(2)).is_none()));
    assert_eq!([None, Some(2)].map(|small| scan(&mut model, small)), [None, None]);
}

#[test]
fn deletion_is_cancelled_once_a_majority_has_room() {
    let mut model = Model::new(5000, &[0, 4500, 5000]);
    let full = (0..20).find_map(|_| model.scan()).unwrap();
    assert!(full.is_still_full(&model.disks().reports));
    model.others[1] = 0;
    assert!(!full.is_still_full(&model.disks().reports));
}

#[test]
fn log_capacity_is_that_of_a_majority_within_the_smallest_disk() {
    let capacity = |model: Model| model.disks().log_capacity_bytes();
    assert_eq!(capacity(Model::new(1000, &[0, 2000, 9000])), Some(8000));
    assert_eq!(capacity(Model { silent: 1, ..Model::new(1000, &[0, 2000, 0]) }), Some(8000));
    assert_eq!(capacity(Model { totals: vec![DISK, DISK, 5000], ..Model::new(1000, &[0; 3]) }), Some(5000));
    assert_eq!(capacity(Model { has_old_followers: true, ..Model::new(1000, &[0, 5000, 9000]) }), Some(5000));
}
