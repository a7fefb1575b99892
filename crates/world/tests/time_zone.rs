//! The time zone is process-wide, so this test reruns itself in a child process with `TZ` set. A child shares its parent's
//! locks and sockets for a moment, so no other test may run in the same program.

#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "the test starts a process of its own"
)]

use raftmq_world::{Clock, SystemClock};

#[test]
fn local_time_follows_time_zone() {
    const ZONE: &str = "XST-5:30";
    if std::env::var("TZ").is_ok_and(|zone| zone == ZONE) {
        return assert_eq!(SystemClock::default().utc_offset_ms(0), (5 * 60 + 30) * 60_000);
    }
    let mut again = std::process::Command::new(std::env::current_exe().unwrap());
    assert!(again.env("TZ", ZONE).status().unwrap().success());
}
