//! Runs each sequence in a process of its own, which makes it repeatable, and shrinks one that fails.

use std::collections::BTreeSet;

use parking_lot::Mutex;
use raftmq_sim::owed::{self, Outcome, Rule, Sequence, Violation};

use crate::processes::{TIME_LIMIT_TEXT, simulate, test_command};

const SEQUENCE_VARIABLE: &str = "RAFTMQ_MODEL_SEQUENCE";
const DEPLOYMENT_ONE_IN: u64 = 5;
const LITE_ONE_IN: u64 = 7;
const ARCHIVE_ONE_IN: u64 = 4;
const OUTCOME_PREFIX: &str = "outcome: ";

#[test]
#[ignore = "runs the seed or the sequence in RAFTMQ_MODEL_SEQUENCE"]
fn one_sequence() {
    let text = std::env::var(SEQUENCE_VARIABLE).expect("RAFTMQ_MODEL_SEQUENCE is set");
    let sequence = text.parse().map_or_else(|_| serde_json::from_str(&text).unwrap(), draw);
    println!("sequence: {}", serde_json::to_string(&sequence).unwrap());
    let ignored = std::env::var("RAFTMQ_MODEL_LEAVE").unwrap_or_default();
    let ignored =
        ignored.split_terminator(',').map(|rule| serde_json::from_value(rule.into()).unwrap()).collect();
    let outcome = simulate(sequence.seed, || owed::run(sequence, ignored));
    println!("{OUTCOME_PREFIX}{}", serde_json::to_string(&outcome).unwrap());
    assert!(outcome.violation.is_none());
}

/// Returns the sequence of a fresh seed.
pub(super) fn draw(seed: u64) -> Sequence {
    let only = std::env::var("RAFTMQ_MODEL_ONLY").ok();
    match only.as_deref() {
        Some("lite") => Sequence::of_lite_topics(seed),
        Some("archive") => Sequence::of_seed(seed).with_archive(),
        Some("deployments") => Sequence::of_deployments(seed),
        Some("isolation") => Sequence::of_deployments(seed).with_isolated_lanes(),
        Some(other) => panic!("RAFTMQ_MODEL_ONLY is {other:?}: use lite, archive, deployments or isolation"),
        None if seed.is_multiple_of(DEPLOYMENT_ONE_IN) => Sequence::of_deployments(seed),
        None if seed.is_multiple_of(LITE_ONE_IN) => Sequence::of_lite_topics(seed),
        None if seed.is_multiple_of(ARCHIVE_ONE_IN) => Sequence::of_seed(seed).with_archive(),
        None => Sequence::of_seed(seed),
    }
}

fn run_in_process(sequence: &Sequence) -> Outcome {
    let output = test_command("owed::search::one_sequence")
        .env(SEQUENCE_VARIABLE, serde_json::to_string(sequence).unwrap())
        .output()
        .unwrap();
    match String::from_utf8_lossy(&output.stdout)
        .lines()
        .find_map(|line| Some(line.split_once(OUTCOME_PREFIX)?.1))
    {
        Some(outcome) => serde_json::from_str(outcome).unwrap(),
        None => Outcome {
            violation: Some(Rule::Service.broken(String::from_utf8_lossy(&output.stderr))),
            steps: sequence.steps.len(),
            ..Outcome::default()
        },
    }
}

/// Removes ever shorter runs of steps for as long as the same rule is broken.
fn shrink(mut sequence: Sequence, mut violation: Violation) -> (Sequence, Violation) {
    for length in [8, 4, 2, 1, 1] {
        let mut end = sequence.steps.len();
        while end > 0 && !violation.what.contains(TIME_LIMIT_TEXT) {
            let start = end.saturating_sub(length);
            let mut shorter = sequence.clone();
            shorter.steps.drain(start..end);
            if let Some(same) =
                run_in_process(&shorter).violation.filter(|other| other.rule == violation.rule)
            {
                sequence = shorter;
                violation = same;
            }
            end = start;
        }
    }
    (sequence, violation)
}

/// Runs sequences, `jobs` at a time, and returns what they have used. Panics with the first that fails.
pub(crate) fn run_all(sequences: impl Iterator<Item = Sequence> + Send, jobs: usize) -> BTreeSet<String> {
    let sequences = Mutex::new(sequences);
    let used = Mutex::new(Vec::new());
    let failure = Mutex::new(None);
    let next = || sequences.lock().next().filter(|_| failure.lock().is_none());
    let work = || {
        while let Some(sequence) = next() {
            let outcome = run_in_process(&sequence);
            used.lock().push(outcome.used);
            if let Some(violation) = outcome.violation {
                failure.lock().get_or_insert((sequence, violation));
            }
        }
    };
    std::thread::scope(|scope| {
        for _ in 0..jobs {
            scope.spawn(work);
        }
    });
    if let Some((sequence, violation)) = failure.into_inner() {
        let (sequence, Violation { rule, what }) = shrink(sequence, violation);
        let steps: Vec<_> = sequence.steps.iter().map(|step| format!("  {step:?}")).collect();
        panic!(
            "{rule:?}: {what}\n{}\nTo repeat it:\n{SEQUENCE_VARIABLE}='{}' RAFTMQ_LOG=raftmq_sim=debug \
             cargo test -p raftmq-sim --test simulations one_sequence -- --ignored --nocapture",
            steps.join("\n"),
            serde_json::to_string(&sequence).unwrap(),
        );
    }
    println!("{} sequences agree with the model", used.lock().len());
    used.into_inner().into_iter().flatten().collect()
}
