//! Runtime and CPU time of a generator thread.

use anyhow::Context;

/// Creates a runtime that runs on this thread alone.
pub(super) fn current_thread_runtime() -> anyhow::Result<tokio::runtime::Runtime> {
    tokio::runtime::Builder::new_current_thread().enable_all().build().context("cannot start a runtime")
}

/// Returns this thread's CPU time in ns, or 0 where the system does not report it.
pub(super) fn thread_cpu_ns() -> u64 {
    let stat = std::fs::read_to_string("/proc/thread-self/schedstat").unwrap_or_default();
    stat.split(' ').next().and_then(|ns| ns.parse().ok()).unwrap_or(0)
}
