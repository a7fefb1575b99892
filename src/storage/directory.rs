//! The calls for an archive in a directory that the library does not offer. All of them may block.
//!
//! A killed upload leaves its staging file, which the library hides. Here it is listed and deleted under the
//! name of its object, so the leader removes it like any other garbage.

#![expect(clippy::disallowed_methods, reason = "the simulator has a bucket of its own")]

use std::collections::BTreeSet;
use std::fs;
use std::io::{self, ErrorKind};
use std::path::Path;

/// The library numbers the staging files of a key, and an object's key is written only once.
const STAGING_SUFFIX: &str = "#1";

/// Fails unless the folders that a file needs are mounted. The root is never created, as it would be on this
/// host alone. An object also needs its broker's folder, which an empty mount point lacks.
pub(super) fn check_mounted(root: &Path, key: &str) -> io::Result<()> {
    let broker = key.split_once('/').filter(|(_, rest)| rest.contains('/')).map_or("", |(broker, _)| broker);
    fs::metadata(root.join(broker)).map(drop)
}

pub(super) fn list(root: &Path, folder: &str) -> io::Result<Vec<String>> {
    check_mounted(root, folder)?;
    let entries = match fs::read_dir(root.join(folder)) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    let mut names = BTreeSet::new();
    for entry in entries {
        let entry = entry?;
        if entry.file_type().is_ok_and(|kind| !kind.is_dir()) {
            names.insert(entry.file_name().to_string_lossy().trim_end_matches(STAGING_SUFFIX).to_owned());
        }
    }
    Ok(names.into_iter().collect())
}

pub(super) fn delete(root: &Path, key: &str) -> io::Result<()> {
    check_mounted(root, key)?;
    for suffix in [STAGING_SUFFIX, ""] {
        match fs::remove_file(root.join(format!("{key}{suffix}"))) {
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            removed => removed?,
        }
    }
    Ok(())
}
