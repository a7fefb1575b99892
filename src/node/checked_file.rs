//! Small files of a node that hold JSON. The first line of such a file has the CRC-32C of the rest.

use std::io;
use std::path::Path;

use anyhow::{Context, ensure};
use raftmq_world::Disk;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// Returns `None` if the file is missing or corrupt.
pub(super) fn read<T: DeserializeOwned>(disk: &dyn Disk, path: &Path) -> Option<T> {
    let read = disk.read(path).map_err(anyhow::Error::from);
    let parsed = read.and_then(|content| content.map(|content| parse(&content)).transpose());
    parsed
        .inspect_err(|error| {
            tracing::warn!(event = "corrupt-data", "cannot use {}: {error:#}", path.display())
        })
        .ok()
        .flatten()
}

pub(super) fn parse<T: DeserializeOwned>(content: &[u8]) -> anyhow::Result<T> {
    let (checksum, json) = str::from_utf8(content)?.split_once('\n').context("it has no checksum")?;
    ensure!(checksum == checksum_of(json), "its content does not match its checksum");
    Ok(serde_json::from_str(json)?)
}

pub(super) fn write(disk: &dyn Disk, path: &Path, content: &impl Serialize) -> io::Result<()> {
    let json = serde_json::to_string(content)?;
    disk.replace(path, format!("{}\n{json}", checksum_of(&json)).as_bytes())
}

pub(super) fn checksum_of(text: &str) -> String {
    format!("{:08x}", crc32c::crc32c(text.as_bytes()))
}
