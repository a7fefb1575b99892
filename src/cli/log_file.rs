//! Reads the end of a log file, which may be very long.

#![expect(clippy::disallowed_types, reason = "reads a file that another process writes")]

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::path::Path;

/// Returns the last `bytes_max` bytes of a file as text.
pub(crate) fn read_end(path: &Path, bytes_max: u64) -> io::Result<String> {
    let (mut file, mut bytes) = (File::open(path)?, Vec::new());
    file.seek(SeekFrom::Start(file.metadata()?.len().saturating_sub(bytes_max)))?;
    file.take(bytes_max).read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}
