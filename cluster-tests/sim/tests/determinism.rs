//! Tests that the same seed leads to exactly the same history.

use std::process::Command;

fn trace_of_seed(seed: u64) -> Vec<u8> {
    let run = Command::new(env!("CARGO_BIN_EXE_raftmq-sim"))
        .args(["one", "--trace", "--without", "archive", "--seconds", "3", "--seed"])
        .arg(seed.to_string())
        .output()
        .expect("it runs");
    run.stdout
}

#[test]
fn same_seed_gives_same_history() {
    let (first, again) = (trace_of_seed(1), trace_of_seed(1));
    assert!(first.len() > 500 && first == again);
    assert_ne!(trace_of_seed(2), first);
}
