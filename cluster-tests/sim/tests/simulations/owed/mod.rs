//! Compares a simulated broker with the model of what each group is owed.
//! `docs/internals/testing.md` explains it.

mod coverage;
mod search;

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::{Duration, Instant, SystemTime};

use raftmq_sim::owed::{ARCHIVE_READS, DEPLOYMENT_SITUATIONS, Sequence};

/// The fixed seeds are split into parts of this size, so that a test runner can spread them over its processors.
const PART_SEEDS: u64 = 50;
const FIXED_SEEDS: u64 = 4 * PART_SEEDS;
/// The first tier runs this many seeds, and goes on only until they have used every operation.
const FIRST_TIER_SEEDS: u64 = 10;
/// It goes on with these seeds first, because they use the rarest operations.
const RARE_SEEDS: [u64; 8] = [67, 20, 33, 127, 159, 10, 158, 13];
const FIXED_LITE_SEEDS: u64 = 15;
const FIXED_ARCHIVE_SEEDS: u64 = 16;
const FIXED_DEPLOYMENT_SEEDS: u64 = 12;
/// This further seed pauses a consumer group and deletes offsets.
const RARE_DEPLOYMENT_SEED: u64 = 17;
/// These seeds run once more with isolated lanes.
const ISOLATION_SEEDS: [u64; 4] = [1, 2, 12, 127];

/// Runs sequences one after another, and returns what they have used.
fn run_fixed(sequences: impl Iterator<Item = Sequence> + Send) -> BTreeSet<String> {
    let used = search::run_all(sequences, 1);
    coverage::assert_reasons_hold(&used);
    used
}

fn run_seeds(seeds: Range<u64>) -> BTreeSet<String> {
    run_fixed(seeds.map(Sequence::of_seed))
}

#[test]
fn first_sequences_agree_with_the_model_and_use_every_operation() {
    let mut used = run_fixed((0..FIXED_LITE_SEEDS).map(Sequence::of_lite_topics));
    let seeds = (0..FIXED_DEPLOYMENT_SEEDS).chain([RARE_DEPLOYMENT_SEED]);
    let isolated = ISOLATION_SEEDS.map(|seed| Sequence::of_deployments(seed).with_isolated_lanes());
    let of_deployments = run_fixed(seeds.map(Sequence::of_deployments).chain(isolated));
    for situation in DEPLOYMENT_SITUATIONS {
        assert!(of_deployments.contains(situation), "no sequence has reached this situation: {situation}");
    }
    used.extend(of_deployments);
    used.extend(run_seeds(0..FIRST_TIER_SEEDS));
    for seed in RARE_SEEDS.into_iter().chain(FIRST_TIER_SEEDS..FIXED_SEEDS) {
        if coverage::unused_rows(&used).is_empty() {
            break;
        }
        used.extend(run_seeds(seed..seed + 1));
    }
    let unused = coverage::unused_rows(&used);
    assert!(
        unused.is_empty(),
        "{unused:?} need a generator in cluster-tests/sim/src/owed/generators.rs, or a reason"
    );
}

#[test]
#[ignore = "second tier"]
fn first_part_of_the_sequences_agrees_with_the_model() {
    run_seeds(FIRST_TIER_SEEDS..PART_SEEDS);
}

#[test]
#[ignore = "second tier"]
fn second_part_of_the_sequences_agrees_with_the_model() {
    run_seeds(PART_SEEDS..2 * PART_SEEDS);
}

#[test]
#[ignore = "second tier"]
fn third_part_of_the_sequences_agrees_with_the_model() {
    run_seeds(2 * PART_SEEDS..3 * PART_SEEDS);
}

#[test]
#[ignore = "second tier"]
fn last_part_of_the_sequences_agrees_with_the_model() {
    run_seeds(3 * PART_SEEDS..FIXED_SEEDS);
}

#[test]
fn sequences_with_an_archive_agree_with_the_model() {
    let sequences = (0..FIXED_ARCHIVE_SEEDS).map(|seed| Sequence::of_seed(seed).with_archive());
    assert!(search::run_all(sequences, 1).contains(ARCHIVE_READS));
}

#[test]
fn sequences_that_once_failed_agree_with_the_model() {
    let lines =
        include_str!("regressions.txt").lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    search::run_all(lines.map(|line| serde_json::from_str(line).unwrap()), 1);
}

#[test]
#[ignore = "runs fresh seeds on all processors for RAFTMQ_MODEL_SECONDS"]
fn fresh_sequences_agree_with_the_model() {
    let seconds = std::env::var("RAFTMQ_MODEL_SECONDS").ok().and_then(|seconds| seconds.parse().ok());
    let end = Instant::now() + Duration::from_secs(seconds.expect("RAFTMQ_MODEL_SECONDS is a number"));
    let first = SystemTime::UNIX_EPOCH.elapsed().unwrap().as_millis() as u64;
    println!("the seeds begin at {first}");
    let jobs = std::thread::available_parallelism().unwrap().get();
    search::run_all((first..).take_while(|_| Instant::now() < end).map(search::draw), jobs);
}
