//! The signals that stop a process, and the time limits for stopping.

use std::path::Path;
use std::time::Duration;

use anyhow::Context;
use futures_util::future::OptionFuture;
use raftmq_world::World;
use tokio::signal::unix::{Signal, SignalKind, signal};

/// The total time budgeted for a stopping node's leadership transfers, which happen before and after it drains its clients.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(15);
/// The time limit for the final shutdown, after clients have been drained. If it is exceeded, the process exits anyway.
pub(crate) const STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns the longest time that a broker takes to stop. `drain` is the value of its `--drain` flag, in seconds.
pub(crate) fn stop_time(drain: u64) -> Duration {
    Duration::from_secs(drain) + TRANSFER_TIMEOUT + STOP_TIMEOUT
}

/// Receives SIGTERM, SIGINT and SIGHUP.
pub(crate) struct Signals {
    terminate: Signal,
    interrupt: Signal,
    /// `None` if the process was started to outlive its terminal, as by `nohup`, and after the first one.
    hangup: Option<Signal>,
}

/// Returns true if this process ignores a signal, or `None` if Linux does not tell.
fn is_ignored(kind: SignalKind) -> Option<bool> {
    let status = World::system().disk.read(Path::new("/proc/self/status")).ok()??;
    let status = String::from_utf8_lossy(&status);
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"))?;
    Some(u64::from_str_radix(mask.trim(), 16).ok()? >> (kind.as_raw_value() - 1) & 1 == 1)
}

impl Signals {
    pub(crate) fn new() -> anyhow::Result<Self> {
        let listen = |kind| signal(kind).context("listen for signals");
        let hangup = Some(SignalKind::hangup()).filter(|kind| is_ignored(*kind) == Some(false));
        Ok(Self {
            terminate: listen(SignalKind::terminate())?,
            interrupt: listen(SignalKind::interrupt())?,
            hangup: hangup.map(listen).transpose()?,
        })
    }

    /// Waits for the next signal and returns its name.
    pub(crate) async fn next(&mut self) -> &'static str {
        tokio::select! {
            _ = self.terminate.recv() => "SIGTERM",
            _ = self.interrupt.recv() => "SIGINT",
            Some(_) = OptionFuture::from(self.hangup.as_mut().map(Signal::recv)) => {
                // A closing terminal sends it twice, which must not count as a request to hurry.
                self.hangup = None;
                "SIGHUP"
            }
        }
    }
}
