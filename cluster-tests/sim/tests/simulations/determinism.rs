//! Tests that the same seed leads to exactly the same history.

use crate::processes::run_simulator;

/// Returns the events of a run that keeps its promises. The last line has a checksum of the disks and of all writes to the archive.
fn history(seed: u64, flags: &str) -> String {
    run_simulator(&format!("one --trace --seed {seed} {flags}"))
}

#[test]
#[ignore = "second tier"]
fn same_seed_gives_same_history() {
    let flags = "--kinds powerloss,isolation,delay,clientkill --seconds 3 --leave slowdisks";
    let first = history(1, flags);
    assert!(first.contains("fault 1:"), "{first}");
    assert_eq!(history(1, flags), first);
}

#[test]
#[ignore = "second tier"]
fn same_seed_gives_same_history_with_an_archive() {
    let flags = "--kinds archive --episodes randomfaults,lateupload,lostfiles,expiry";
    let first = history(1, flags);
    assert!(first.contains(" pulls have read from the archive") && !first.contains(" 0 pulls"), "{first}");
    assert_eq!(history(1, flags), first);
}

#[test]
#[ignore = "second tier"]
fn another_seed_gives_another_history() {
    let events = |seed| {
        let history = history(seed, "--kinds kill --seconds 0 --check oneleader");
        history.split_once(&format!("seed {seed}:")).unwrap().0.to_owned()
    };
    assert_ne!(events(1), events(2));
}
