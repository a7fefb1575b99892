//! Runs in which one program makes both the requests and the faults, one after another. Hours pass at once
//! in them, so they can check that a group frees itself, and that long times are kept.
//!
//! | module | content |
//! |---|---|
//! | `script` | the steps that all these runs share |
//! | `full_disks` | the group's own traffic takes all blocks or inodes |
//! | `far_clock` | one clock is off by any amount, while members are down or not |
//! | `long_delays` | timers wait for up to a year, beside steady traffic |
//! | `archive`, `ledger` | the archive's store and the members fail; the check of each pull in that run |

mod archive;
mod far_clock;
mod full_disks;
mod ledger;
mod long_delays;
mod script;

use raftmq_world::Random;

use super::controller::{Controller, one_group};
use crate::cluster::{Cluster, ClusterOptions, MEMBER_COUNT};
use crate::fault::FaultKind;
use crate::promise::{Breach, Promise};
use crate::report::{Report, ScenarioOptions};
use script::Script;

/// Simulates the run of a kind that [has a script](FaultKind::has_script), up to its first breach.
pub(crate) fn run_script(seed: u64, options: &ScenarioOptions, kind: FaultKind) -> Report {
    let random = Random::seeded(seed ^ 0x7363_7269_7074);
    let segment_bytes = match kind {
        FaultKind::FarClock | FaultKind::Archive => super::producer::SEGMENT_BYTES,
        FaultKind::LongDelays => long_delays::SEGMENT_BYTES,
        _ => full_disks::SEGMENT_BYTES,
    };
    let group = ClusterOptions { is_secure: options.is_secure, ..one_group(MEMBER_COUNT, segment_bytes) };
    let mut cluster = Cluster::new(seed, group);
    cluster.archive_cache_bytes = (kind == FaultKind::Archive).then_some(archive::CACHE_BYTES);
    let capacities = match kind {
        FaultKind::FarClock | FaultKind::LongDelays => [long_delays::CAPACITY; MEMBER_COUNT],
        _ => full_disks::draw_capacities(&random, kind),
    };
    (0..MEMBER_COUNT).for_each(|member| cluster.machine(member).set_capacity(capacities[member]));
    let days = options.days;
    let episodes = options.episodes.clone();
    let (outcome, mut report) = Controller::run(&mut cluster, |world, controller| async move {
        let mut script = Script::new(world, controller, random);
        let outcome = async {
            script.prepare().await?;
            match kind {
                FaultKind::FarClock => Box::pin(far_clock::run(&mut script)).await,
                FaultKind::LongDelays => Box::pin(long_delays::run(&mut script, days)).await,
                FaultKind::Archive => Box::pin(archive::run(&mut script, &episodes)).await,
                _ => Box::pin(full_disks::run(&mut script, kind)).await,
            }
        };
        (Box::pin(outcome).await, script.report)
    });
    let unserved = |what| Breach { promise: Promise::Service, what };
    let breach =
        outcome.err().map(|error| error.downcast().unwrap_or_else(|own| unserved(format!("{own:#}"))));
    report
        .breaches
        .extend(cluster.member_failures().first().cloned().map(unserved).into_iter().chain(breach));
    report.breaches.retain(|breach| options.checks(breach.promise));
    report.faults.entry(kind).or_insert(1);
    Report {
        seed,
        simulated: cluster.now(),
        starts: cluster.start_count(),
        elections: cluster.election_count(),
        snapshot_restores: cluster.snapshot_restores(),
        disks: cluster.disk_checksum(),
        trace: cluster.end().lines(),
        ..report
    }
}
