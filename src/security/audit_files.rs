//! Writes the audit log as lines of JSON, on a thread of its own. Changes and denials have separate files, so that a flood of
//! denials cannot push changes out.

#![expect(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "like the log, these files are outside the simulator"
)]

use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::sync::mpsc::{SyncSender, sync_channel};

use anyhow::Context;
use raftmq_access::{AuditEntry, AuditSink, Outcome};
use raftmq_api::text::safe_json;

use super::args::SecurityArgs;

/// A file of this size is renamed, in place of the one that was renamed before.
const FILE_BYTES_MAX: u64 = 32 << 20;
/// Limits the entries that wait for the disk. Further ones go to the ordinary log.
const WAITING_ENTRIES_MAX: usize = 4096;

static WRITER: OnceLock<SyncSender<AuditEntry>> = OnceLock::new();

/// Starts the writer of this process, if access control is on. Its files are below `dir` unless a setting names another place.
pub(crate) fn start(args: &SecurityArgs, dir: &Path) -> anyhow::Result<()> {
    if !args.acl {
        return Ok(());
    }
    let dir: PathBuf = args.audit_dir.clone().unwrap_or_else(|| dir.join("audit"));
    let (sender, entries) = sync_channel::<AuditEntry>(WAITING_ENTRIES_MAX);
    let write = move || {
        for entry in entries {
            if let Err(error) = append(&dir, &entry) {
                report_unwritten(&entry, &format!("{}: {error}", dir.display()));
            }
        }
    };
    std::thread::Builder::new()
        .name("audit".to_owned())
        .spawn(write)
        .context("start the audit log's thread")?;
    WRITER.get_or_init(|| sender);
    Ok(())
}

pub(super) fn sink() -> Option<AuditSink> {
    let writer = WRITER.get()?;
    Some(Box::new(move |entry| {
        if writer.try_send(entry.clone()).is_err() {
            report_unwritten(entry, "the disk is too slow");
        }
    }))
}

fn report_unwritten(entry: &AuditEntry, cause: &str) {
    let entry = serde_json::to_string(entry).unwrap_or_default();
    tracing::warn!(event = "disk-failure", entry, "an entry is missing from the audit log: {cause}");
}

/// Opens the file for each entry, so that other programs can rotate it too.
fn append(dir: &Path, entry: &AuditEntry) -> io::Result<()> {
    let is_denial = entry.outcome == Outcome::Denied;
    let path = dir.join(if is_denial { "denied.log" } else { "changes.log" });
    fs::create_dir_all(dir)?;
    let mut file = OpenOptions::new().create(true).append(true).mode(0o600).open(&path)?;
    file.write_all(format!("{}\n", safe_json(&serde_json::to_string(entry)?)).as_bytes())?;
    if !is_denial {
        file.sync_data()?;
    }
    if file.metadata()?.len() >= FILE_BYTES_MAX {
        fs::rename(&path, path.with_extension("log.1"))?;
    }
    Ok(())
}
