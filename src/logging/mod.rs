//! The log: one line for each event on standard error, as text or JSON.
//!
//! | module | content |
//! |---|---|
//! | `events` | the events that need an operator, with their remedies |
//! | `line` | one line, and its two forms |
//! | `repeats` | suppresses and counts repeated lines |
//!
//! The log belongs to the process, not to a `World`: the simulator has a log of its own.

#![expect(clippy::disallowed_methods, clippy::disallowed_types, reason = "the log exists before the world")]

mod events;
mod line;
mod repeats;

use std::collections::{BTreeMap, VecDeque};
use std::io::{IsTerminal, Write};
use std::sync::OnceLock;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use parking_lot::Mutex;
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::layer::{Context, SubscriberExt};
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{EnvFilter, Layer};

use line::Line;
use repeats::Repeats;

/// The filter of servers, unless a setting changes it.
pub(crate) const DEFAULT_FILTER: &str = "info,openraft=error";
/// This module of openraft logs an error for each request that arrives after the Raft core has ended, even at a planned
/// stop. The same error is returned to the caller, and a member that fails logs its own reason. A filter that names
/// the module turns its lines on again.
const STOPPED_CORE_DIRECTIVE: &str = "openraft::raft::raft_inner=off";
/// The process keeps this many of its latest lines, for bug reports.
const RECENT_LINES_MAX: usize = 2000;
/// A kept line is cut to this many bytes.
const RECENT_LINE_BYTES_MAX: usize = 2048;
/// The numbers of suppressed lines are written at most this late.
const FLUSH_INTERVAL: Duration = Duration::from_secs(1);

static LOG: OnceLock<Log> = OnceLock::new();

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LogFormat {
    Text,
    Json,
}

impl LogFormat {
    /// The error says what was expected.
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        match text.to_ascii_lowercase().as_str() {
            "text" => Ok(Self::Text),
            "json" => Ok(Self::Json),
            _ => Err("text or json".to_owned()),
        }
    }
}

/// Checks the syntax of a filter. The error says what was expected.
pub(crate) fn check_filter(filter: &str) -> Result<(), String> {
    // A single word that is no level would be taken for a crate, and would turn the rest of the log off.
    let is_misspelt_level = |part: &str| {
        part.chars().all(|c| c.is_ascii_alphabetic())
            && part.parse::<tracing::level_filters::LevelFilter>().is_err()
            && !["raftmq", "openraft"].contains(&part)
    };
    if EnvFilter::try_new(filter).is_err() || filter.split(',').any(is_misspelt_level) {
        return Err(
            "error, warn, info, debug or trace, also by crate, such as info,raftmq_raft=debug".to_owned()
        );
    }
    Ok(())
}

/// Filters that were written for 0.4.0 call the operators' service `raftmq_admin`.
fn env_filter(filter: &str) -> EnvFilter {
    EnvFilter::new(format!("{STOPPED_CORE_DIRECTIVE},{}", filter.replace("raftmq_admin", "raftmq_service")))
}

struct Log {
    format: LogFormat,
    /// The node that this process runs or supervises.
    node_id: Option<u64>,
    has_colors: bool,
    began: Instant,
    state: Mutex<LogState>,
}

#[derive(Default)]
struct LogState {
    repeats: Repeats,
    recent: VecDeque<String>,
    /// The number of occurrences of each event that needs an operator, including suppressed ones.
    event_counts: BTreeMap<&'static str, u64>,
}

/// Starts the log of this process. `filter` must have passed [`check_filter`].
pub(crate) fn start(filter: &str, format: LogFormat, node_id: Option<u64>) -> anyhow::Result<()> {
    let has_colors = std::io::stderr().is_terminal() && std::env::var_os("NO_COLOR").is_none();
    let log = LOG.get_or_init(|| Log {
        format,
        node_id,
        has_colors,
        began: Instant::now(),
        state: Mutex::default(),
    });
    tracing_subscriber::registry().with(env_filter(filter)).with(log).try_init().context("start the log")?;
    let flush_periodically = || {
        loop {
            std::thread::sleep(FLUSH_INTERVAL);
            log.write_summaries(log.began.elapsed());
        }
    };
    std::thread::Builder::new()
        .name("raftmq-log".to_owned())
        .spawn(flush_periodically)
        .context("start the log")?;
    Ok(())
}

/// Writes the numbers of all suppressed lines, before the process ends.
pub(crate) fn finish() {
    LOG.get().inspect(|log| log.write_summaries(Duration::MAX));
}

/// Returns true if the log is in JSON, so that nothing else may be written to standard error.
pub(crate) fn is_json() -> bool {
    LOG.get().is_some_and(|log| log.format == LogFormat::Json)
}

/// Returns the latest lines of this process, oldest first.
pub(crate) fn recent_lines() -> Vec<String> {
    LOG.get().map(|log| log.state.lock().recent.iter().cloned().collect()).unwrap_or_default()
}

/// Returns each event that needs an operator, with the number of times that it has occurred.
pub(crate) fn event_counts() -> Vec<(&'static str, u64)> {
    let counts = LOG.get().map(|log| log.state.lock().event_counts.clone()).unwrap_or_default();
    events::EVENTS.iter().map(|event| (event.name, counts.get(event.name).copied().unwrap_or(0))).collect()
}

impl Log {
    fn write_summaries(&self, now: Duration) {
        let summaries = self.state.lock().repeats.end_windows(now);
        summaries.iter().for_each(|summary| self.write(summary));
    }

    fn write(&self, line: &Line) {
        let time = line::current_time();
        let plain = match self.format {
            LogFormat::Text => line.text(&time, self.node_id, false),
            LogFormat::Json => line.json(&time, self.node_id),
        };
        {
            let recent = &mut self.state.lock().recent;
            if recent.len() == RECENT_LINES_MAX {
                recent.pop_front();
            }
            recent.push_back(plain[..plain.floor_char_boundary(RECENT_LINE_BYTES_MAX)].to_owned());
        }
        let is_colored = self.has_colors && self.format == LogFormat::Text;
        let text = if is_colored { line.text(&time, self.node_id, true) } else { plain } + "\n";
        // The write fails if nobody reads standard error any more, which must not stop the process.
        let _ = std::io::stderr().write_all(text.as_bytes());
    }
}

impl<S: Subscriber> Layer<S> for &'static Log {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let line = Line::of_event(event);
        // Debug lines are never suppressed, as they are turned on to see every event.
        if line.level <= Level::INFO {
            let mut state = self.state.lock();
            if let Some(event) = line.event {
                *state.event_counts.entry(event.name).or_default() += 1;
            }
            if !state.repeats.admit(&line, self.began.elapsed()) {
                return;
            }
        }
        self.write(&line);
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn filter_may_use_the_former_name_of_a_crate() {
        assert!(super::env_filter("warn,raftmq_admin=info").to_string().contains("raftmq_service=info"));
    }
}
