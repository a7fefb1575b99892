//! The signals that stop a process, and the time limits for stopping.

use std::time::Duration;

use anyhow::Context;
use tokio::signal::unix::{Signal, SignalKind, signal};

/// The total time budgeted for a stopping node's leadership transfers, which happen before and after it drains its clients.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(15);
/// The time limit for the final shutdown, after clients have been drained. If it is exceeded, the process exits anyway.
pub(crate) const STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns the longest time that a broker takes to stop. `drain` is the value of its `--drain` flag, in seconds.
pub(crate) fn stop_time(drain: u64) -> Duration {
    Duration::from_secs(drain) + TRANSFER_TIMEOUT + STOP_TIMEOUT
}

/// Receives SIGTERM and SIGINT.
pub(crate) struct Signals {
    terminate: Signal,
    interrupt: Signal,
}

impl Signals {
    pub(crate) fn new() -> anyhow::Result<Self> {
        let listen = |kind| signal(kind).context("listen for signals");
        Ok(Self { terminate: listen(SignalKind::terminate())?, interrupt: listen(SignalKind::interrupt())? })
    }

    /// Waits for the next signal and returns its name.
    pub(crate) async fn next(&mut self) -> &'static str {
        tokio::select! {
            _ = self.terminate.recv() => "SIGTERM",
            _ = self.interrupt.recv() => "SIGINT",
        }
    }
}
