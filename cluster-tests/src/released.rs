//! The broker binary of the last release, for upgrade tests.
//!
//! `tests/released/` contains one compressed binary for each processor architecture of the test machines.
//! `scripts/check/released-binary REVISION` builds such a binary.

use std::fs::File;
use std::io::ErrorKind;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use ruzstd::decoding::StreamingDecoder;

/// The git revision of the last release.
pub const RELEASED_REVISION: &str = "3c2e78b";

/// Unpacks the released binary into a directory. Returns `None`, with a message on standard error, if there is none for this
/// processor architecture.
pub fn released_binary(dir: &Path) -> Result<Option<PathBuf>> {
    let name = format!("raftmq-{RELEASED_REVISION}-{}", std::env::consts::ARCH);
    let packed = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/released").join(format!("{name}.zst"));
    let packed = match File::open(&packed) {
        Err(error) if error.kind() == ErrorKind::NotFound => {
            eprintln!(
                "SKIPPED: there is no {}; `scripts/check/released-binary {RELEASED_REVISION}` makes it",
                packed.display()
            );
            return Ok(None);
        }
        opened => opened.with_context(|| format!("open {}", packed.display()))?,
    };
    let binary = dir.join(name);
    let mut file = File::create(&binary).with_context(|| format!("create {}", binary.display()))?;
    let mut unpacked = StreamingDecoder::new(packed).context("unpack the released binary")?;
    std::io::copy(&mut unpacked, &mut file).context("unpack the released binary")?;
    file.set_permissions(PermissionsExt::from_mode(0o755)).context("make the released binary executable")?;
    drop(file);
    wait_until_executable(&binary)?;
    Ok(Some(binary))
}

/// Waits until the new binary can be executed. Linux refuses to execute a file that any process has open for writing, and a child
/// process that another thread has just forked keeps the file open until its `exec`.
fn wait_until_executable(binary: &Path) -> Result<()> {
    loop {
        let status = Command::new(binary).arg("--version").stdout(Stdio::null()).status();
        match status {
            Err(error) if error.kind() == ErrorKind::ExecutableFileBusy => {
                std::thread::sleep(Duration::from_millis(1));
            }
            result => {
                let exit_status = result.with_context(|| format!("start {}", binary.display()))?;
                ensure!(exit_status.success(), "{} --version ended with {exit_status}", binary.display());
                return Ok(());
            }
        }
    }
}
