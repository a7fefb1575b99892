//! Compares a simulated broker with the model of what each group is owed.
//! `docs/internals/testing.md` explains it.

#![allow(clippy::unwrap_used, reason = "a test")]
#![allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "the search is not simulated")]

mod coverage;
mod search;

use std::time::{Duration, Instant, SystemTime};

use raftmq_sim::owed::{ARCHIVE_READS, Sequence};

const FIXED_SEEDS: u64 = 200;
const FIXED_LITE_SEEDS: u64 = 15;
const FIXED_ARCHIVE_SEEDS: u64 = 16;
const LITE_ONE_IN: u64 = 7;
const ARCHIVE_ONE_IN: u64 = 4;

#[test]
fn random_sequences_agree_with_the_model() {
    let Ok(seconds) = std::env::var("RAFTMQ_MODEL_SECONDS") else {
        let lite = (0..FIXED_LITE_SEEDS).map(Sequence::of_lite_topics);
        let sequences = lite.chain((0..FIXED_SEEDS).map(Sequence::of_seed));
        return coverage::assert_complete(&search::run_all(sequences));
    };
    let end =
        Instant::now() + Duration::from_secs(seconds.parse().expect("RAFTMQ_MODEL_SECONDS is a number"));
    let first = SystemTime::UNIX_EPOCH.elapsed().unwrap().as_millis() as u64;
    println!("the seeds begin at {first}");
    let only = std::env::var("RAFTMQ_MODEL_ONLY").ok();
    let draw = |seed: u64| match only.as_deref() {
        Some("lite") => Sequence::of_lite_topics(seed),
        Some("archive") => Sequence::of_seed(seed).with_archive(),
        Some(other) => panic!("RAFTMQ_MODEL_ONLY is {other:?}: use lite or archive"),
        None if seed.is_multiple_of(LITE_ONE_IN) => Sequence::of_lite_topics(seed),
        None if seed.is_multiple_of(ARCHIVE_ONE_IN) => Sequence::of_seed(seed).with_archive(),
        None => Sequence::of_seed(seed),
    };
    search::run_all((first..).take_while(|_| Instant::now() < end).map(draw));
}

#[test]
fn sequences_with_an_archive_agree_with_the_model() {
    let sequences = (0..FIXED_ARCHIVE_SEEDS).map(|seed| Sequence::of_seed(seed).with_archive());
    assert!(search::run_all(sequences).contains(ARCHIVE_READS));
}

#[test]
fn sequences_that_once_failed_agree_with_the_model() {
    let lines =
        include_str!("regressions.txt").lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    search::run_all(lines.map(|line| serde_json::from_str(line).unwrap()));
}
