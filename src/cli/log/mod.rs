//! `raftmq log`: verifies and prints the log of a stopped member, of a running one, or of a backup. It changes nothing.

mod archived;
mod print;
mod verify;

use std::path::PathBuf;

use anyhow::ensure;
use clap::{Args, Subcommand};
use raftmq_api::time::format_time;
use raftmq_world::World;

use crate::cli::backup::source::BackupLog;
use crate::cli::log_reader::directory::DirectoryLog;
use crate::cli::log_reader::members::{MembersLog, describe};
use crate::cli::log_reader::{Extent, Frames, LogSource};
use crate::cli::operations::terminal::note;
use crate::cli::receive::is_output_closed;
use crate::cli::target::TargetArgs;
use archived::ArchivedArgs;
use print::{EntriesArgs, MessagesArgs};
use verify::LogFacts;

const DIRECTORY_REMEDY: &str = "If other members exist, start this node: it repairs corrupt entries and \
    small files. Otherwise run `raftmq restore`, or, without a backup, save readable messages with `raftmq \
    log messages --json`.";
const MEMBER_REMEDY: &str = "Restart the member and verify again: it checks its whole log after starting, \
    and replaces corrupt entries with another member's copies. If there is no other member, restore a \
    backup.";
const ARCHIVE_NOTE: &str = "This reads the local log. `raftmq log archived` reads the older messages.";
const BACKUP_REMEDY: &str = "Keep this backup, because it may have messages that the broker group has \
    deleted. Make a new backup elsewhere. `raftmq restore --before-entry` restores up to the first corrupt \
    entry.";

#[derive(Args, Clone, Debug)]
pub(crate) struct LogArgs {
    #[command(subcommand)]
    verb: LogVerb,
    /// The data directory of a stopped member. For a node's additional broker groups, use groups/NAME inside the node's data directory
    #[arg(long, global = true)]
    dir: Option<PathBuf>,
    #[command(flatten)]
    target: TargetArgs,
    /// A backup: a directory, s3://BUCKET/PREFIX, or the https:// address of a bucket with a prefix
    #[arg(long, global = true, value_name = "PLACE")]
    backup: Option<String>,
    /// The broker group to read, if the node or the backup has several
    #[arg(long, global = true, value_name = "NAME")]
    broker: Option<String>,
}

#[derive(Subcommand, Clone, Debug)]
enum LogVerb {
    #[command(flatten)]
    OfLog(LogAction),
    /// Print a topic's messages directly from an archive, even if the topic or its broker group no longer exists
    Archived(ArchivedArgs),
}

#[derive(Subcommand, Clone, Debug)]
enum LogAction {
    /// Check every log entry, and explain what is corrupt. The exit status is 1 if anything is corrupt
    Verify,
    /// Print the log entries: batches of messages, commands, and membership changes
    Entries(EntriesArgs),
    /// Print the messages, including those of system topics and deleted topics
    Messages(MessagesArgs),
}

pub(crate) async fn run(args: &LogArgs, world: &World) -> anyhow::Result<()> {
    let sources = [args.dir.is_some(), args.target.is_named(), args.backup.is_some()];
    let action = match &args.verb {
        LogVerb::OfLog(action) => action,
        LogVerb::Archived(of) => {
            ensure!(
                !sources.contains(&true),
                "`raftmq log archived` reads only the archive: leave out --dir, --addr and --backup"
            );
            return Box::pin(archived::print(of, args.broker.as_deref(), world.clock.now_ms()))
                .await
                .or_else(unless_closed);
        }
    };
    ensure!(
        sources.iter().filter(|is_given| **is_given).count() <= 1,
        "name only one of --dir, --addr and --backup"
    );
    if let Some(dir) = &args.dir {
        ensure!(
            args.broker.is_none(),
            "cannot use --broker with --dir, because a directory has only one broker group: use --dir \
             DIR/groups/NAME instead of --broker"
        );
        let log = DirectoryLog::open(dir, world)?;
        let (identity, extent) = (log.0.identity(), log.extent());
        let facts = LogFacts {
            title: format!("node {} of {}", identity.node_id, identity.broker_name),
            broker_name: identity.broker_name.clone(),
            uncommitted_from: log.0.committed().map_or(0, |committed| committed.index + 1),
            corrupt_files: log.0.corrupt_small_files().iter().map(ToString::to_string).collect(),
            remedy: DIRECTORY_REMEDY,
        };
        return act(action, log, extent, facts).await;
    }
    if let Some(place) = &args.backup {
        let log = BackupLog::open(place, args.broker.as_deref()).await?;
        let (manifest, extent) = (&log.manifest, log.extent());
        if manifest.has_archive {
            note(ARCHIVE_NOTE);
        }
        let doubt = if manifest.is_unconfirmed { " or earlier, as no leader confirmed it" } else { "" };
        let title =
            format!("the backup of {} from {}{doubt}", manifest.broker_name, format_time(manifest.began_ms));
        let corrupt_files = log.snapshot().await.err().iter().map(|error| format!("{error:#}")).collect();
        let facts =
            LogFacts { corrupt_files, ..LogFacts::of_committed(title, &manifest.broker_name, BACKUP_REMEDY) };
        return act(action, log, extent, facts).await;
    }
    let target = args.target.resolve(world)?;
    let client = target.node(args.broker.clone()).await?;
    let addr = client.addr.clone();
    let view = describe(&client, &addr).await?;
    if view.has_archive {
        note(ARCHIVE_NOTE);
    }
    let facts =
        LogFacts::of_committed(format!("{} at {addr}", view.broker_name), &view.broker_name, MEMBER_REMEDY);
    let extent = Extent::exact(view.segment_bytes, view.begins_at..view.committed_end);
    act(action, MembersLog::new(&client, vec![addr], None), extent, facts).await
}

async fn act(
    action: &LogAction,
    source: impl LogSource,
    extent: Extent,
    facts: LogFacts,
) -> anyhow::Result<()> {
    let frames = Frames::new(source, extent)?;
    let printed = match action {
        LogAction::Verify => return verify::verify(frames, &facts).await,
        LogAction::Entries(args) => print::entries(frames, args, &facts).await,
        LogAction::Messages(args) => print::messages(frames, args, &facts).await,
    };
    printed.or_else(unless_closed)
}

fn unless_closed(error: anyhow::Error) -> anyhow::Result<()> {
    if is_output_closed(&error) { Ok(()) } else { Err(error) }
}
