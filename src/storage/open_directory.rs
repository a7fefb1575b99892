//! Writes files into a directory that may be unmounted at any time. All calls may block.
//!
//! A path leads to this host's own disk as soon as the mount is gone. So every step of a write starts from
//! the handle of the directory, which stays on the file system where it was opened.

#![expect(clippy::disallowed_methods, clippy::disallowed_types, reason = "the simulator has its own bucket")]

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use rustix::fs::{AtFlags, CWD, Mode, OFlags, mkdirat, openat, renameat, unlinkat};
use rustix::io::Errno;

const DIRECTORY_FLAGS: OFlags = OFlags::RDONLY.union(OFlags::DIRECTORY).union(OFlags::CLOEXEC);
const NEW_FILE_FLAGS: OFlags =
    OFlags::WRONLY.union(OFlags::CREATE).union(OFlags::EXCL).union(OFlags::CLOEXEC);
/// The umask of the process restricts these two modes.
const DIRECTORY_MODE: Mode = Mode::from_raw_mode(0o777);
const FILE_MODE: Mode = Mode::from_raw_mode(0o666);

pub(super) struct OpenDirectory {
    path: PathBuf,
    handle: File,
}

impl OpenDirectory {
    /// Opens a directory that exists.
    pub(super) fn open(path: &Path) -> io::Result<Self> {
        Ok(Self { path: path.to_owned(), handle: openat(CWD, path, DIRECTORY_FLAGS, Mode::empty())?.into() })
    }

    /// Creates or replaces the file with a key such as `a/b/c`, atomically and durably, and creates the
    /// folders in that key. An error among the parts ends the write without a file.
    pub(super) fn write(&self, key: &str, parts: impl Iterator<Item = io::Result<Bytes>>) -> io::Result<()> {
        self.check_in_place()?;
        if let Some((folder, rest)) = key.split_once('/') {
            return self.open_or_create(folder)?.write(rest, parts);
        }
        let (staging_name, file) = self.create_staging_file(key)?;
        let written = fill(file, parts).and_then(|()| {
            self.check_in_place()?;
            Ok(renameat(&self.handle, &staging_name, &self.handle, key)?)
        });
        if written.is_err() {
            // The error of the write says more than that of this removal.
            let _ = unlinkat(&self.handle, &staging_name, AtFlags::empty());
        }
        written?;
        self.handle.sync_all()
    }

    /// Fails unless the path still leads to this directory, as readers will look for its files there.
    fn check_in_place(&self) -> io::Result<()> {
        let opened = self.handle.metadata()?;
        match fs::metadata(&self.path) {
            Ok(found) if found.dev() == opened.dev() && found.ino() == opened.ino() => Ok(()),
            Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
            _ => {
                let path = self.path.display();
                let text = format!(
                    "{path} was unmounted or moved meanwhile: mount the directory again or move it back, \
                     and try again"
                );
                Err(io::Error::new(ErrorKind::NotFound, text))
            }
        }
    }

    fn open_or_create(&self, name: &str) -> io::Result<Self> {
        match mkdirat(&self.handle, name, DIRECTORY_MODE) {
            Ok(()) => self.handle.sync_all()?,
            Err(Errno::EXIST) => {}
            Err(error) => return Err(error.into()),
        }
        let handle = openat(&self.handle, name, DIRECTORY_FLAGS, Mode::empty())?.into();
        Ok(Self { path: self.path.join(name), handle })
    }

    /// Creates `NAME#1`, or the file with the next free number. The library hides such files from listings.
    fn create_staging_file(&self, name: &str) -> io::Result<(String, File)> {
        let mut number = 1_u64;
        loop {
            let staging_name = format!("{name}#{number}");
            match openat(&self.handle, &staging_name, NEW_FILE_FLAGS, FILE_MODE) {
                Err(Errno::EXIST) => number += 1,
                created => return Ok((staging_name, created?.into())),
            }
        }
    }
}

fn fill(mut file: File, parts: impl Iterator<Item = io::Result<Bytes>>) -> io::Result<()> {
    for part in parts {
        file.write_all(&part?)?;
    }
    file.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A directory that is renamed, with an empty one in its place, looks like a mount that has gone.
    #[test]
    fn write_fails_and_leaves_no_file_if_its_directory_is_unmounted_meanwhile() {
        let dir = tempfile::tempdir().unwrap();
        let mount_point = dir.path().join("mount");
        let share = dir.path().join("share");
        fs::create_dir(&mount_point).unwrap();
        let directory = OpenDirectory::open(&mount_point).unwrap();
        let unmount = std::iter::once_with(|| {
            fs::rename(&mount_point, &share)?;
            fs::create_dir(&mount_point)?;
            Ok(Bytes::from("part"))
        });
        let error = directory.write("folder/file", unmount).unwrap_err();
        assert!(error.to_string().contains("unmounted"), "{error}");
        assert!(directory.write("folder/next", std::iter::empty()).is_err());
        assert_eq!(fs::read_dir(&mount_point).unwrap().count(), 0);
        assert_eq!(fs::read_dir(share.join("folder")).unwrap().count(), 0);
    }
}
