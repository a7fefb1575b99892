//! Creates the secret by which members authenticate each other, and files that only their owner can read.

#![expect(clippy::disallowed_types, reason = "a secret must not come from a generator that has a seed")]

use std::fs::{File, OpenOptions};
use std::io::{Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use anyhow::Context;

/// Returns 256 random bits as a line of hexadecimal digits.
pub(crate) fn new_secret() -> anyhow::Result<Vec<u8>> {
    let mut bytes = [0; 32];
    File::open("/dev/urandom")
        .and_then(|mut source| source.read_exact(&mut bytes))
        .context("read /dev/urandom")?;
    Ok((bytes.map(|byte| format!("{byte:02x}")).concat() + "\n").into_bytes())
}

/// Returns 128 random bits as hexadecimal digits, for a user's secret.
pub(crate) fn new_password() -> anyhow::Result<String> {
    Ok(String::from_utf8_lossy(&new_secret()?[..32]).into_owned())
}

/// Creates a file that only its owner can read. An existing file is an error, and stays as it is.
pub(crate) fn write_private(path: &Path, content: &[u8]) -> anyhow::Result<()> {
    let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path);
    file.and_then(|mut file| file.write_all(content)).with_context(|| format!("create {}", path.display()))
}
