//! The errors of the store. An error that concerns a file names it and, where applicable, the position in it.

use std::io;
use std::path::{Path, PathBuf};

/// The causes and the remedy if a member and its leader have committed different entries.
pub const FORK_ADVICE: &str = "Most members restarted with older copies of their directories, or lost power \
    with flush = \"async\". Keep this directory: it may have the only copy of some messages. See \
    docs/reference/returning-nodes.md#a-forked-log";

/// An error of the store. Every variant except `TooLarge`, `Archive` and `Illegal` stops the member, unless the caller can
/// do without a write for which the [disk is full](Self::is_disk_full).
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// The disk refused an operation.
    #[error("{doing} {}: {source}", path.display())]
    Io {
        /// The operation as a verb phrase, such as "write" or "sync".
        doing: &'static str,
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
    /// A file holds invalid bytes that a write torn by a crash cannot explain.
    #[error("{} is corrupt at byte {position} of the file (byte {physical_offset} of the whole log): {what}", path.display())]
    Corrupt {
        path: PathBuf,
        /// Position in bytes within that file.
        position: u64,
        /// The same position as an offset into the whole log, or into whichever other sequence of files this file belongs to.
        physical_offset: u64,
        /// A description of the defect.
        what: String,
    },
    /// New data is inconsistent with the stored data that it should follow.
    #[error("divergence: {0}")]
    Divergence(String),
    /// A setting differs from the one that the directory was created with.
    #[error("{} was created with {what} = {found}, but this node expects {wanted}. Check that this is the \
        right data directory, and undo any change to that setting", path.display())]
    Contradiction {
        /// The file that records the setting.
        path: PathBuf,
        /// The name of the setting.
        what: &'static str,
        /// The recorded value.
        found: String,
        /// The value that the caller asked for.
        wanted: String,
    },
    /// Another process has the directory open.
    #[error("{} is in use by another process", path.display())]
    InUse {
        /// The lock file in that directory.
        path: PathBuf,
    },
    /// An entry is larger than any that can be stored.
    #[error("{what} of {size} bytes is over the limit of {limit} bytes")]
    TooLarge {
        /// The name of the thing that is too large, for the error message.
        what: &'static str,
        size: u64,
        limit: u64,
    },
    /// The store has failed or was closed, so it writes nothing more.
    #[error("the store has stopped: {0}")]
    Stopped(String),
    /// A message has left the log, and its copy cannot be read now. Only the layers above make this error.
    #[error("{0}")]
    Archive(String),
    /// The caller passed an invalid argument.
    #[error("{0}")]
    Illegal(String),
}

/// The reasons for which a message cannot be read now.
#[derive(Debug, thiserror::Error)]
pub enum UnreadableReason {
    /// The message has to be read from the disk, but the caller must not block; or from an archive.
    #[error("the message has to be read from the disk first, because it is not in memory")]
    NotInMemory,
    /// The message or its unit is corrupt, or its archive is away.
    #[error(transparent)]
    Corrupt(#[from] StoreError),
}

impl From<UnreadableReason> for StoreError {
    fn from(reason: UnreadableReason) -> Self {
        match reason {
            UnreadableReason::NotInMemory => Self::Illegal(reason.to_string()),
            UnreadableReason::Corrupt(error) => error,
        }
    }
}

impl StoreError {
    /// Wraps an I/O error with the operation and the file.
    pub fn io(doing: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Self {
        let path = path.to_owned();
        move |source| Self::Io { doing, path, source }
    }

    /// Like [`io`](Self::io), and adds the position in the file.
    pub(crate) fn io_at(doing: &'static str, path: &Path, position: u64) -> impl FnOnce(io::Error) -> Self {
        let path = path.to_owned();
        move |source| {
            let source = io::Error::new(source.kind(), format!("at position {position}: {source}"));
            Self::Io { doing, path, source }
        }
    }

    /// True if a file has lost data that was written to it: the file is corrupt, or its disk cannot read it. Other errors, such
    /// as missing permissions or file descriptors, do not mean that data is lost.
    pub fn is_lost_data(&self) -> bool {
        /// The number of an input/output error in `errno`.
        const EIO: i32 = 5;
        match self {
            Self::Corrupt { .. } => true,
            Self::Io { doing, source, .. } => *doing == "read" && source.raw_os_error() == Some(EIO),
            _ => false,
        }
    }

    /// True if an operation failed because the disk or a quota is full, and may be repeated. A failed sync never counts, because
    /// afterwards it is unknown which bytes reached the disk.
    pub fn is_disk_full(&self) -> bool {
        self.lacks_space() && !matches!(self, Self::Io { doing: "sync", .. })
    }

    /// True if an operation failed because the disk or a quota is full, even if it was a sync.
    pub fn lacks_space(&self) -> bool {
        matches!(self, Self::Io { source, .. } if lacks_space(source))
    }
}

/// True if the system refused an operation for lack of blocks or inodes, on the disk or within a quota.
pub fn lacks_space(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

impl From<StoreError> for io::Error {
    fn from(e: StoreError) -> Self {
        match e {
            StoreError::Io { ref source, .. } => io::Error::new(source.kind(), e),
            other => io::Error::other(other),
        }
    }
}
