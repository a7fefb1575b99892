//! `raftmq log entries` and `raftmq log messages`: print one line for each. Corrupt parts are reported and skipped.

use std::io::{self, Write};

use anyhow::{Context, ensure};
use clap::Args;
use raftmq_api::text::{counted, one_line, safe_json, shortened};
use raftmq_api::time::format_time;
use raftmq_broker::queue::retry_queues::is_resent_into_child;
use raftmq_broker::state::State;
use raftmq_client::MessageExt;
use raftmq_message::record::{RecordIter, store_timestamp_ms};
use raftmq_raft::EntryText;
use raftmq_store::{FRAME_HEADER_BYTES, FrameKind};
use serde_json::json;

use super::verify::LogFacts;
use crate::cli::log_reader::{Found, Frame, Frames, LogSource};
use crate::cli::receive::print::MessagePrinter;

/// A line of text shows this many characters of an entry's commands. JSON has them whole.
const COMMAND_CHARS_MAX: usize = 300;

#[derive(Args, Clone, Debug)]
pub(super) struct EntriesArgs {
    /// The first entry to read
    #[arg(long, value_name = "INDEX", default_value_t = 0)]
    from: u64,
    /// Stop after this many lines
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    limit: Option<u64>,
    /// Print each line as JSON
    #[arg(long)]
    json: bool,
}

#[derive(Args, Clone, Debug)]
pub(super) struct MessagesArgs {
    /// Only the messages of this topic
    #[arg(long)]
    topic: Option<String>,
    /// Only the messages with this key
    #[arg(long)]
    key: Option<String>,
    #[command(flatten)]
    entries: EntriesArgs,
}

pub(super) async fn entries(
    frames: Frames<impl LogSource>,
    args: &EntriesArgs,
    facts: &LogFacts,
) -> anyhow::Result<()> {
    let (text, mut remaining) = (EntryText::new(State::default().tables()), args.limit.unwrap_or(u64::MAX));
    for_each_entry(frames, args.from, facts, |frame| {
        let line = entry_line(frame, &text, args.json);
        writeln!(io::stdout().lock(), "{line}").context("write to standard output")?;
        remaining -= 1;
        Ok(remaining > 0)
    })
    .await
}

pub(super) async fn messages(
    frames: Frames<impl LogSource>,
    args: &MessagesArgs,
    facts: &LogFacts,
) -> anyhow::Result<()> {
    let printer = MessagePrinter::new(args.key.clone(), args.entries.json, args.entries.limit).with_topics();
    for_each_entry(frames, args.entries.from, facts, |frame| {
        let records = frame.records();
        // One message is decoded at a time, as a compressed body may be far larger than its record.
        for record in RecordIter::new(&records) {
            let record = record.with_context(|| format!("read a message of entry {}", frame.header.index))?;
            // The output for one topic is used for rescues, which would give such a copy to every consumer group.
            let is_of_topic = |topic| topic == record.topic() && !is_resent_into_child(&record);
            if args.topic.as_deref().is_none_or(is_of_topic) {
                let decoded =
                    MessageExt::decode_records(&records.slice_ref(record.bytes()), &facts.broker_name)?;
                decoded.iter().try_for_each(|message| printer.print(message))?;
            }
        }
        Ok(true)
    })
    .await
}

/// Calls `print` for each entry from the index `from` on, until it returns false.
async fn for_each_entry(
    mut frames: Frames<impl LogSource>,
    from: u64,
    facts: &LogFacts,
    mut print: impl FnMut(&Frame) -> anyhow::Result<bool>,
) -> anyhow::Result<()> {
    if from > 0 {
        frames.seek_segment_of(from).await;
    }
    let (mut skipped, mut is_committed) = (0, true);
    while let Some(found) = frames.next().await? {
        match found {
            Found::Frame(frame) if frame.is_entry() && frame.header.index >= from => {
                let index = frame.header.index;
                if index >= facts.uncommitted_from && std::mem::take(&mut is_committed) {
                    writeln!(io::stderr(), "entries from {index} on are not known to be committed")?;
                }
                if !print(&frame)? {
                    break;
                }
            }
            Found::Frame(_) => {}
            Found::Corruption(corruption) => {
                writeln!(io::stderr(), "{}", one_line(corruption.description))?;
                skipped += 1;
            }
        }
    }
    ensure!(
        skipped == 0,
        "the log is corrupt in {}; `raftmq log verify` says what to do",
        counted(skipped, "place")
    );
    Ok(())
}

fn entry_line(frame: &Frame, text: &EntryText, is_json: bool) -> String {
    let (header, payload) = (&frame.header, &frame.bytes[FRAME_HEADER_BYTES..]);
    let (kind, changes) = match header.kind {
        FrameKind::Messages => ("messages", text.commands(&payload[..header.command_len as usize])),
        FrameKind::Command => ("command", text.commands(payload)),
        FrameKind::Membership => ("membership", vec![EntryText::membership(payload)]),
        FrameKind::Blank | FrameKind::Filler => ("blank", Vec::new()),
    };
    let stored_ms = store_timestamp_ms(&frame.records());
    if is_json {
        let line = json!({
            "index": header.index, "term": header.term, "physical_offset": header.physical_offset, "bytes": frame.bytes.len(),
            "kind": kind, "messages": header.records, "stored_ms": stored_ms, "changes": changes,
        });
        return safe_json(&line.to_string());
    }
    let messages =
        stored_ms.map(|ms| format!("{} at {}", counted(header.records.into(), "message"), format_time(ms)));
    let content = match messages.into_iter().chain(changes).collect::<Vec<_>>().join("; ") {
        content if content.is_empty() => "a new leader begins".to_owned(),
        content => one_line(shortened(&content, COMMAND_CHARS_MAX)),
    };
    format!("entry {} term {} offset {} {kind}: {content}", header.index, header.term, header.physical_offset)
}
