//! Gives each simulation a process of its own. A seed gives the same history only there, because the seeded random numbers and
//! some counters of tokio belong to the whole process.

use std::process::{Command, Output};
use std::time::Duration;

use raftmq_sim::{entropy, limit_time, start_log};

/// This variable is set in a process that runs a single test.
const ALONE_VARIABLE: &str = "RAFTMQ_TEST_IS_ALONE";
const STACK_BYTES: usize = 16 << 20;
/// A simulation that needs this much CPU time is taken to be in a loop.
const TIME_LIMIT: Duration = Duration::from_secs(300);
pub(crate) const TIME_LIMIT_TEXT: &str = "the simulation does not end";

/// Runs `raftmq-sim` with arguments that are separated by spaces.
pub(crate) fn start_simulator(args: &str) -> Output {
    Command::new(env!("CARGO_BIN_EXE_raftmq-sim")).args(args.split_whitespace()).output().unwrap()
}

/// Runs `raftmq-sim`, asserts that it succeeds, and returns what it has printed.
pub(crate) fn run_simulator(args: &str) -> String {
    let output = start_simulator(args);
    let stdout = String::from_utf8(output.stdout).unwrap();
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "raftmq-sim {args}\n{stdout}{stderr}");
    stdout
}

/// Returns the command that runs one test of this program, even if that test is ignored.
pub(crate) fn test_command(name: &str) -> Command {
    let mut command = Command::new(std::env::current_exe().unwrap());
    command.args([name, "--exact", "--include-ignored", "--nocapture"]).env(ALONE_VARIABLE, "1");
    command
}

/// Runs a simulation in this process, which must not run another one.
pub(crate) fn simulate<T: Send + 'static>(seed: u64, simulation: impl FnOnce() -> T + Send + 'static) -> T {
    // In production a panic of any task ends the process.
    std::panic::set_hook(Box::new(|panic| {
        eprintln!("{panic}");
        std::process::exit(1);
    }));
    entropy::seed(seed);
    start_log();
    // A new thread draws the keys of its hash maps from the seed.
    let thread = std::thread::Builder::new().stack_size(STACK_BYTES).spawn(|| {
        limit_time(TIME_LIMIT, || panic!("{TIME_LIMIT_TEXT}")).unwrap();
        simulation()
    });
    thread.unwrap().join().unwrap()
}

/// Starts the calling test again in a process of its own, and runs the simulation there.
pub(crate) fn simulate_alone(seed: u64, simulation: fn()) {
    if std::env::var_os(ALONE_VARIABLE).is_some() {
        return simulate(seed, simulation);
    }
    let output = test_command(std::thread::current().name().unwrap()).output().unwrap();
    let stdout = String::from_utf8_lossy(&output.stdout);
    println!("{stdout}");
    assert!(stdout.contains("ok. 1 passed"), "{}", String::from_utf8_lossy(&output.stderr));
}
