//! Keeps messages, users and offsets on disk from the other users of the host.

#![expect(clippy::disallowed_methods, reason = "the simulated disk has no users")]

use std::fs::{self, Permissions};
use std::io::ErrorKind;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use rustix::fs::Mode;

/// The permissions of a file's group and of all other users.
const SHARED_BITS: u32 = 0o077;
/// The entries of a data directory that hold clients' data or the names of topics, groups and users.
/// The directory itself keeps its mode, as it may be a volume of another owner, or have other content.
const DATA_ENTRIES: [&str; 13] = [
    "audit",
    "bases",
    "begin",
    "children",
    "commitlog",
    "consumequeue",
    "dispatched",
    "groups",
    "index",
    "kvConfig.json",
    "metadata",
    "producer-keys",
    "timer",
];

/// Makes all files and directories that this process and its children create private to their owner.
pub(crate) fn restrict_new_files() {
    rustix::process::umask(Mode::from_raw_mode(SHARED_BITS));
}

/// Restricts new files, and the data that an earlier release or a copy has left open in `dir`.
pub(crate) fn restrict_data(dir: &Path) {
    restrict_new_files();
    DATA_ENTRIES.iter().for_each(|name| restrict(&dir.join(name)));
}

/// Makes a file or a directory private to its owner, if it exists. A failure is only a warning, because some
/// file systems have no modes.
pub(crate) fn restrict(path: &Path) {
    let restricted = fs::metadata(path).and_then(|metadata| match metadata.permissions().mode() {
        mode if mode & SHARED_BITS == 0 => Ok(()),
        mode => fs::set_permissions(path, Permissions::from_mode(mode & !SHARED_BITS)),
    });
    if let Err(error) = restricted
        && !matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory)
    {
        let path = path.display();
        tracing::warn!(event = "host-setup", %error, "cannot remove other users' access to {path}: check its owner");
    }
}
