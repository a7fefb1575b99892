//! Output of reports.

use std::fmt::Display;

use anyhow::Context;
use raftmq_world::print_line;
use serde::Serialize;

/// Prints a report as text or as one line of JSON.
pub(super) fn print<R: Serialize + Display>(report: &R, json: bool) -> anyhow::Result<()> {
    if json {
        print_line(serde_json::to_string(report).context("the report as JSON")?)?;
    } else {
        print_line(report)?;
    }
    Ok(())
}
