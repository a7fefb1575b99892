//! The log of the simulated processes.

use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::FormatTime;

use crate::process::running_host;

/// Begins each log line with the simulated time and the host, as the trace numbers them.
struct SimulatedTime;

impl FormatTime for SimulatedTime {
    fn format_time(&self, out: &mut Writer<'_>) -> std::fmt::Result {
        let (host, now) = running_host();
        write!(out, "{:12.6} host {host}", now.as_secs_f64())
    }
}

/// Writes the lines that `RAFTMQ_LOG` selects to standard error.
pub fn start_log() {
    tracing_subscriber::fmt()
        .with_env_filter(std::env::var("RAFTMQ_LOG").unwrap_or_else(|_| "off".to_owned()))
        .with_timer(SimulatedTime)
        .with_writer(std::io::stderr)
        .init();
}
