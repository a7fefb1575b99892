//! The conditions of a run besides its faults: segment size, message size, disk size and retention.

use std::time::Duration;

use raftmq_world::Random;

use crate::cluster::{Cluster, ClusterOptions, JOINING_NODE};
use crate::disk::DiskSize;
use crate::fault::FaultKind;

/// The smallest size of a segment.
const SEGMENT_BYTES_MIN: u64 = 64 * 1024;
/// The size of a disk that the members' own files never fill.
const LARGE_DISK_BYTES: u64 = 1 << 30;
/// A run starts with one of these retention times, which applies until the simulated operator changes it.
const RETENTION_HOURS: [u64; 3] = [1, 12, 72];

/// The conditions of a simulated run besides its faults, such as disk size and retention time.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RunConditions {
    /// True if operators set retention times of a few seconds, so that messages expire during the run.
    pub(crate) expires: bool,
    /// True if members delete messages early when a disk is full.
    pub(crate) forces_cleaning: bool,
    /// The retention time until an operator sets another one.
    pub(crate) retention: Duration,
    pub(crate) segment_bytes: u64,
    /// The size of the disks. `None` if they never fill up by themselves.
    disk_bytes: Option<u64>,
}

impl RunConditions {
    /// Draws the conditions for a seed. `is_enabled` tells which kinds of faults the run can have.
    pub(crate) fn of(seed: u64, random: &Random, is_enabled: impl Fn(FaultKind) -> bool) -> Self {
        // In some runs messages expire. Those runs have smaller segments and larger messages, so that there are more segments.
        let expires = has_short_retention(seed);
        let disks_fill = is_enabled(FaultKind::OtherFiles) || is_enabled(FaultKind::JoiningNode);
        let forces_cleaning = disks_fill && !expires;
        let may_expire = expires || forces_cleaning;
        let segment_bytes = SEGMENT_BYTES_MIN << if may_expire { 0 } else { random.below(5) };
        // A disk of 2 to 5 MiB is small enough to fill up, in some runs, before any message expires.
        let small_disk = (2 << 20) + random.below(3 << 20);
        let disk_bytes = disks_fill.then_some(if expires { small_disk } else { LARGE_DISK_BYTES });
        let hours = RETENTION_HOURS[random.below(RETENTION_HOURS.len() as u64) as usize];
        let retention = Duration::from_secs(hours * 3600);
        Self { expires, forces_cleaning, retention, segment_bytes, disk_bytes }
    }

    /// Returns true if messages may be deleted before the end of the run.
    pub(crate) fn may_expire(&self) -> bool {
        self.expires || self.forces_cleaning
    }

    pub(crate) fn cluster_options(&self) -> ClusterOptions {
        let mut flags = vec![format!("--retention-hours={}", self.retention.as_secs() / 3600)];
        if !self.forces_cleaning {
            flags.push("--no-forced-cleaning".to_owned());
        }
        ClusterOptions { segment_bytes: self.segment_bytes, flags, ..ClusterOptions::default() }
    }

    /// Sets the disk sizes of the members.
    pub(crate) fn set_disk_sizes(&self, cluster: &Cluster) {
        let size = self.disk_bytes.map(|all| DiskSize { total: all, other_files: 0 });
        (0..=JOINING_NODE).for_each(|node| cluster.machine(node).set_size(size));
    }
}

/// Returns true if operators set retention times of a few seconds in the run of this seed, so that messages expire during it.
pub(crate) fn has_short_retention(seed: u64) -> bool {
    seed % 4 == 1
}
