//! The conditions of a run besides its faults: broker groups, producers, segment size, disk size and retention.

use std::time::Duration;

use raftmq_world::Random;

use crate::cluster::{BROKER_NAMES, Cluster, ClusterOptions, JOINING_NODE};
use crate::disk::DiskSize;
use crate::fault::FaultKind;
use crate::promise::Promise;
use crate::report::ScenarioOptions;

/// The smallest size of a segment.
const SEGMENT_BYTES_MIN: u64 = 64 * 1024;
/// The size of a disk that the members' own files never fill.
const LARGE_DISK_BYTES: u64 = 1 << 30;
/// A run starts with one of these retention times, which applies until the simulated operator changes it.
const RETENTION_HOURS: [u64; 3] = [1, 12, 72];
/// The number of producers of plain messages.
const PLAIN_PRODUCERS: u32 = 6;
/// The checks of these promises need plain messages.
const PLAIN_MESSAGE_PROMISES: &[Promise] = &[
    Promise::Stored,
    Promise::Retained,
    Promise::Consumed,
    Promise::FreshReads,
    Promise::EqualLogs,
    Promise::Watermarks,
    Promise::Service,
];

/// The conditions of a simulated run besides its faults, such as disk size and retention time.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RunConditions {
    /// True if producers send delayed messages, which go to the second and the third broker group.
    pub(crate) has_delays: bool,
    pub(crate) plain_producers: u32,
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
    pub(crate) fn of(
        seed: u64,
        options: &ScenarioOptions,
        random: &Random,
        is_enabled: impl Fn(FaultKind) -> bool,
    ) -> Self {
        // In some runs messages expire. Those runs have smaller segments and larger messages, so that there are more segments.
        let expires = options.expires.unwrap_or(seed % 4 == 1);
        let disks_fill = is_enabled(FaultKind::OtherFiles) || is_enabled(FaultKind::JoiningNode);
        let forces_cleaning = disks_fill && !expires;
        let may_expire = expires || forces_cleaning;
        let segment_bytes = SEGMENT_BYTES_MIN << if may_expire { 0 } else { random.below(5) };
        // A disk of 2 to 5 MiB is small enough to fill up, in some runs, before any message expires.
        let small_disk = (2 << 20) + random.below(3 << 20);
        let disk_bytes = disks_fill.then_some(if expires { small_disk } else { LARGE_DISK_BYTES });
        let hours = RETENTION_HOURS[random.below(RETENTION_HOURS.len() as u64) as usize];
        let retention = Duration::from_secs(hours * 3600);
        let has_delays = options.checks(Promise::Delayed);
        let plain_producers = if options.checks_any(PLAIN_MESSAGE_PROMISES) { PLAIN_PRODUCERS } else { 0 };
        Self { has_delays, plain_producers, expires, forces_cleaning, retention, segment_bytes, disk_bytes }
    }

    /// Returns the names of the broker groups that run.
    pub(crate) fn broker_names(&self) -> &'static [&'static str] {
        if self.has_delays { &BROKER_NAMES } else { &BROKER_NAMES[..1] }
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
        let groups = self.broker_names().len();
        ClusterOptions { segment_bytes: self.segment_bytes, flags, groups, ..ClusterOptions::default() }
    }

    /// Sets the disk sizes of the members.
    pub(crate) fn set_disk_sizes(&self, cluster: &Cluster) {
        let size = self.disk_bytes.map(|all| DiskSize { total: all, other_files: 0 });
        (0..=JOINING_NODE).for_each(|node| cluster.machine(node).set_size(size));
    }
}
