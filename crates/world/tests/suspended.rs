//! Tests that the monotonic clock, which times leader leases, counts the time in which the machine is suspended.
//!
//! The test simulates a suspension by entering a time namespace in which only `CLOCK_BOOTTIME` is ahead. Only a single-threaded
//! process can enter a time namespace, so this program has no test harness.

#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "the test starts a process of its own"
)]
#![allow(clippy::unwrap_used, reason = "it is a test")]

use std::fs::File;
use std::os::fd::AsFd;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use raftmq_world::{Clock, SystemClock};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

const SUSPEND_DURATION: Duration = Duration::from_secs(3600);

fn main() {
    // Test runners ask a program for the names of its tests, and for those of its ignored tests.
    let has_flag = |flag: &str| std::env::args().any(|argument| argument == flag);
    if has_flag("--ignored") {
        return;
    } else if has_flag("--list") {
        return println!("clock_counts_the_time_of_a_suspension: test");
    }
    let (clock, began) = (SystemClock::default(), Instant::now());
    let mut command = Command::new("unshare");
    command.args(["--time", "--boottime", &SUSPEND_DURATION.as_secs().to_string(), "--fork", "cat"]);
    // `cat` keeps the namespace alive until its input is closed. It echoes one byte to show that it has started.
    let started = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn();
    let Ok(mut inside) = started else { return print_skip_reason("there is no `unshare`") };
    let (mut input, mut output) = (inside.stdin.take().unwrap(), inside.stdout.take().unwrap());
    let is_inside = std::io::Write::write_all(&mut input, b"x").is_ok()
        && std::io::Read::read_exact(&mut output, &mut [0]).is_ok();
    if !is_inside {
        drop(input);
        inside.wait().unwrap();
        return print_skip_reason("this user may not create a time namespace");
    }
    let namespace = File::open(format!("/proc/{}/ns/time_for_children", inside.id())).unwrap();
    move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Time)).unwrap();
    let (monotonic, uptime) = (clock.monotonic(), began.elapsed());
    drop(input);
    inside.wait().unwrap();
    assert!(uptime < SUSPEND_DURATION, "{uptime:?}");
    assert!(monotonic >= SUSPEND_DURATION, "{monotonic:?} have passed on the clock of leases");
    println!("the clock went on by {monotonic:?}");
}

fn print_skip_reason(reason: &str) {
    eprintln!("SKIPPED: {reason}");
}
