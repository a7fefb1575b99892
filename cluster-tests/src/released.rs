//! The broker binary of a release, for upgrade tests. They are ignored by default, as it takes minutes to
//! build; `scripts/check/upgrade` runs them.

use std::path::PathBuf;

use anyhow::{Context, Result};

/// Returns the binary that `scripts/check/upgrade` has built.
pub fn released_binary() -> Result<PathBuf> {
    let binary = std::env::var_os("RAFTMQ_RELEASED_BIN");
    binary.map(PathBuf::from).context("RAFTMQ_RELEASED_BIN is not set: run scripts/check/upgrade")
}
