//! `raftmq log verify`: reads a whole log, and says what is corrupt and what to do about it.

use anyhow::bail;
use raftmq_api::text::{counted, format_bytes, one_line};

use crate::cli::log_reader::{Corruption, Found, Frames, LogSource};
use crate::output::print_line;

/// The facts about a log that are known before it is read.
pub(super) struct LogFacts {
    /// Says whose log it is.
    pub(super) title: String,
    pub(super) broker_name: String,
    /// The first entry that is not known to be committed.
    pub(super) uncommitted_from: u64,
    /// Describes each corrupt file beside the log.
    pub(super) corrupt_files: Vec<String>,
    pub(super) remedy: &'static str,
}

impl LogFacts {
    /// Returns the facts of a log that has only committed entries.
    pub(super) fn of_committed(title: String, broker_name: &str, remedy: &'static str) -> Self {
        Self {
            title,
            broker_name: broker_name.to_owned(),
            uncommitted_from: u64::MAX,
            corrupt_files: Vec::new(),
            remedy,
        }
    }
}

pub(super) async fn verify(mut frames: Frames<impl LogSource>, facts: &LogFacts) -> anyhow::Result<()> {
    let (mut first, mut last, mut messages, mut bytes) = (None, None, 0, 0);
    let (mut problems, mut is_in_gap) = (facts.corrupt_files.len() as u64, false);
    facts.corrupt_files.iter().try_for_each(|problem| print_line(one_line(problem)))?;
    while let Some(found) = frames.next().await? {
        match found {
            Found::Frame(frame) if frame.is_entry() => {
                let index = frame.header.index;
                if std::mem::take(&mut is_in_gap) {
                    print_line(lost_entries(last, Some(index)))?;
                }
                (first, last) = (first.or(Some(index)), Some(index));
                messages += u64::from(frame.header.records);
                bytes += frame.bytes.len() as u64;
            }
            Found::Frame(_) => {}
            Found::Corruption(Corruption { range, description }) => {
                print_line(format_args!(
                    "{} ({})",
                    one_line(description),
                    format_bytes(range.end - range.start)
                ))?;
                (problems, is_in_gap) = (problems + 1, true);
            }
        }
    }
    if is_in_gap {
        print_line(lost_entries(last, None))?;
    }
    let entries =
        first.zip(last).map_or("no entries".to_owned(), |(first, last)| format!("entries {first} to {last}"));
    let (title, messages) = (one_line(&facts.title), counted(messages, "message"));
    print_line(format_args!("{title}: {entries}, {messages}, {}", format_bytes(bytes)))?;
    if last >= Some(facts.uncommitted_from) {
        print_line(format_args!(
            "entries from {} on are not known to be committed; a leader may replace them",
            facts.uncommitted_from
        ))?;
    }
    if problems > 0 {
        bail!("{title} is corrupt in {}. {}", counted(problems, "place"), facts.remedy);
    }
    Ok(print_line("everything is intact")?)
}

/// Names the entries between two intact ones.
fn lost_entries(before: Option<u64>, after: Option<u64>) -> String {
    match (before.map(|before| before.saturating_add(1)), after) {
        (Some(first), Some(after)) if first >= after => "  no entry is affected".to_owned(),
        (Some(first), Some(after)) if first + 1 == after => format!("  entry {first} cannot be read"),
        (Some(first), Some(after)) => format!("  entries {first} to {} cannot be read", after - 1),
        (Some(first), None) => format!("  the entries from {first} on cannot be read"),
        (None, Some(after)) => format!("  the entries before {after} cannot be read"),
        (None, None) => "  no entry can be read".to_owned(),
    }
}
