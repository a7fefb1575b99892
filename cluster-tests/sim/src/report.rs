//! The options and the report of a run.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::episode::Episode;
use crate::fault::{Aim, FaultKind};
use crate::promise::{Breach, Promise};

/// The options of a simulated run.
#[derive(Clone, Debug)]
pub struct ScenarioOptions {
    /// The kinds of faults that the run can have.
    pub kinds: Vec<FaultKind>,
    /// The members that faults hit.
    pub aim: Aim,
    /// The episodes that a run with an archive or with neighbours can have.
    pub episodes: Vec<Episode>,
    /// If this is true, retention times are so short that messages expire during a normal run. With `None`, the seed decides.
    pub expires: Option<bool>,
    /// The length of the period in which faults are injected. `None` selects the scenario's default.
    pub faults: Option<Duration>,
    /// The time after the faults within which every popped message has to be settled.
    pub drain_timeout: Duration,
    /// The length of a run with [`FaultKind::LongDelays`], and its longest delay.
    pub days: u32,
    /// The faults that are not injected, identified by their 1-based positions in [`Report::drawn`].
    pub skip: Vec<u64>,
    /// The guarantees that are not checked. Programs that serve only them do not run.
    pub ignored: Vec<Promise>,
    /// True if the cluster enforces TLS and access control.
    pub is_secure: bool,
}

impl ScenarioOptions {
    pub const DEFAULT_DAYS: u32 = 12;
    pub const DEFAULT_DRAIN_TIMEOUT: Duration = Duration::from_secs(150);

    pub(crate) fn checks(&self, promise: Promise) -> bool {
        !self.ignored.contains(&promise)
    }

    pub(crate) fn checks_any(&self, promises: &[Promise]) -> bool {
        promises.iter().any(|promise| self.checks(*promise))
    }
}

impl Default for ScenarioOptions {
    fn default() -> Self {
        Self {
            kinds: FaultKind::ALL.to_vec(),
            aim: Aim::Any,
            episodes: Episode::ALL.to_vec(),
            expires: None,
            faults: None,
            drain_timeout: Self::DEFAULT_DRAIN_TIMEOUT,
            days: Self::DEFAULT_DAYS,
            skip: Vec::new(),
            ignored: Vec::new(),
            is_secure: false,
        }
    }
}

/// The result of a simulated run.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Report {
    pub seed: u64,
    /// The simulated duration of the run.
    pub simulated: Duration,
    /// The sum of acknowledged messages, deliveries and answered queries.
    pub operations: u64,
    /// The randomly chosen faults in order, including those that [`ScenarioOptions::skip`] kept from being injected.
    pub drawn: Vec<FaultKind>,
    /// The number of injected faults by kind.
    pub faults: BTreeMap<FaultKind, u64>,
    /// The number of times that a member's process was started.
    pub starts: u64,
    /// The number of terms with a leader.
    pub elections: u64,
    /// The number of log bytes that were read to check that the members' logs are identical.
    pub compared: u64,
    /// The number of segments that were deleted from the members' logs.
    pub expired: u64,
    /// The number of deleted segments whose files were used again for later segments.
    // In JSON the field keeps its name from earlier releases.
    #[serde(rename = "reused")]
    pub recycled: u64,
    /// The number of times that a member restored a snapshot.
    // In JSON the field keeps its name from earlier releases.
    #[serde(rename = "begun")]
    pub snapshot_restores: u64,
    /// A checksum of all disks at the end of the run, and of all writes to the archive.
    pub disks: u32,
    pub breaches: Vec<Breach>,
    /// The events in order, for `--trace`.
    pub trace: Vec<String>,
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { seed, simulated, operations, starts, elections, compared, breaches, .. } = self;
        let faults: u64 = self.faults.values().sum();
        write!(
            f,
            "seed {seed}: {:.1} s, {operations} operations, {faults} faults, {elections} elections, {starts} starts, \
             {compared} bytes compared, disks {:08x}",
            simulated.as_secs_f64(),
            self.disks
        )?;
        breaches.iter().try_for_each(|breach| write!(f, "\n  {breach}"))
    }
}
