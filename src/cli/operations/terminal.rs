//! Writes for people. Colour, wrapped tables, progress and questions appear only on a terminal.

use std::io::{self, BufRead, IsTerminal, Read, Write};
use std::time::Duration;

use chrono::{DateTime, Local, TimeZone};
use comfy_table::presets::NOTHING;
use comfy_table::{Attribute, CellAlignment, Color, ColumnConstraint, ContentArrangement, Width};
use raftmq_api::table::{Cell, Row, Table};
use raftmq_api::text::{name_of, one_line, shortened};
use raftmq_api::time::{Position, canonical_form};
use raftmq_api::{Finding, Problem, ProblemKind, Request, Severity};
use raftmq_world::print_line;
use tokio::time::{Instant, sleep};

/// A table shows this many characters of a text. JSON and CSV have the whole text.
const CELL_CHARS_MAX: usize = 260;
/// A column whose texts are all this short is not wrapped.
const UNWRAPPED_CHARS_MAX: usize = 34;
/// A wrapped column keeps this width with its padding, even if the table then gets wider than the terminal.
const WRAPPED_CHARS_MIN: u16 = 18;
const PROGRESS_DELAY: Duration = Duration::from_secs(1);
const PROGRESS_INTERVAL: Duration = Duration::from_millis(200);

fn has_colour() -> bool {
    let variable = |name| std::env::var_os(name).unwrap_or_default();
    io::stdout().is_terminal() && variable("NO_COLOR").is_empty() && variable("TERM") != "dumb"
}

/// Converts a time on the local clock, in ms since 1970, to UTC.
pub(crate) fn local_to_utc_ms(local_ms: i64) -> i64 {
    let local = DateTime::from_timestamp_millis(local_ms).map(|time| time.naive_utc());
    local.map_or(local_ms, |local| {
        // A time that the change to summer time skips gets the offset that applies around it.
        let offset = Local
            .offset_from_local_datetime(&local)
            .earliest()
            .unwrap_or_else(|| Local.offset_from_utc_datetime(&local));
        local_ms - 1000 * i64::from(offset.local_minus_utc())
    })
}

fn text_of(cell: &Cell) -> String {
    match cell {
        Cell::Time(ms) => match Local.timestamp_millis_opt(*ms).single() {
            Some(time) => time.format("%Y-%m-%d %H:%M:%S").to_string(),
            None => cell.readable(),
        },
        _ => cell.readable(),
    }
}

fn colour_of(severity: Option<Severity>) -> Option<Color> {
    match severity {
        None => Some(Color::DarkGreen),
        Some(Severity::Critical) => Some(Color::DarkRed),
        Some(Severity::Warning) => Some(Color::DarkYellow),
        Some(Severity::Info) => None,
    }
}

fn styled(cell: &Cell, chars_max: usize) -> comfy_table::Cell {
    let plain = comfy_table::Cell::new(shortened(&text_of(cell), chars_max));
    match cell {
        Cell::State(_, severity) if has_colour() => {
            colour_of(*severity).into_iter().fold(plain, comfy_table::Cell::fg)
        }
        _ => plain,
    }
}

fn print_laid_out(mut table: comfy_table::Table) -> io::Result<()> {
    table.load_style(NOTHING);
    // The terminal of a job without a window has no width.
    if io::stdout().is_terminal() && table.width() != Some(0) {
        table.set_content_arrangement(ContentArrangement::Dynamic);
    } else {
        table.force_no_tty();
    }
    print_line(wrapped(table))
}

fn wrapped(mut table: comfy_table::Table) -> String {
    let widths = table.column_max_content_widths();
    for (column, width) in table.column_iter_mut().zip(widths) {
        column.set_padding((0, 2));
        column.set_constraint(match usize::from(width) <= UNWRAPPED_CHARS_MAX {
            true => ColumnConstraint::ContentWidth,
            false => ColumnConstraint::LowerBoundary(Width::Fixed(WRAPPED_CHARS_MIN)),
        });
    }
    table.trim_fmt()
}

pub(crate) fn print_table(table: &Table) -> io::Result<()> {
    let mut laid_out = comfy_table::Table::new();
    let bold = if has_colour() { vec![Attribute::Bold] } else { Vec::new() };
    laid_out.set_header(
        table
            .columns
            .iter()
            .map(|name| comfy_table::Cell::new(name.to_uppercase()).add_attributes(bold.clone())),
    );
    laid_out.add_rows(table.rows.iter().map(|row| row.iter().map(|cell| styled(cell, CELL_CHARS_MAX))));
    for (_, column) in laid_out.column_iter_mut().enumerate().filter(|(at, _)| table.is_numeric(*at)) {
        column.set_cell_alignment(CellAlignment::Right);
    }
    print_laid_out(laid_out)
}

/// Prints a table after an empty line, unless it has no rows.
pub(crate) fn print_section(table: &Table) -> io::Result<()> {
    if table.rows.is_empty() { Ok(()) } else { print_line("").and_then(|()| print_table(table)) }
}

pub(super) fn print_facts(value: &impl Row) -> io::Result<()> {
    let mut laid_out = comfy_table::Table::new();
    laid_out.add_rows(
        value
            .cells()
            .iter()
            .map(|(name, cell)| [comfy_table::Cell::new(format!("{name}:")), styled(cell, CELL_CHARS_MAX)]),
    );
    print_laid_out(laid_out)
}

pub(super) fn print_findings(findings: &[Finding]) -> io::Result<()> {
    findings.iter().try_for_each(|Finding { name, severity, text, remedy, .. }| {
        let label = match (has_colour(), severity) {
            (true, Severity::Critical) => format!("\x1b[1;31m{}\x1b[0m", name_of(severity)),
            (true, Severity::Warning) => format!("\x1b[1;33m{}\x1b[0m", name_of(severity)),
            _ => name_of(severity),
        };
        let name = if name.is_empty() { String::new() } else { format!(" [{}]", one_line(name)) };
        print_line(format_args!("\n{label}: {}\n  {}{name}", one_line(text), one_line(remedy)))
    })
}

/// Writes a line to standard error. The write fails if nobody reads that any more, which must not end the command.
pub(crate) fn note(text: &str) {
    let _ = writeln!(io::stderr(), "{}", one_line(text));
}

/// Says as which date a flag's value is understood, so that a mistake shows.
fn note_time(flag: &str, ms: i64) {
    let local =
        Local.timestamp_millis_opt(ms).single().map(|time| time.format("%Y-%m-%d %H:%M:%S %:z").to_string());
    note(&format!("--{flag} is understood as {}", local.unwrap_or_else(|| ms.to_string())));
}

/// Says as which dates the times of an operation are understood.
pub(crate) fn note_times(request: &Request) {
    request.times().iter().for_each(|(flag, ms)| note_time(flag, *ms));
}

/// Reads the position that a flag gives, and says as which date a time is understood.
///
/// # Errors
/// The text is no position.
pub(crate) fn read_position(flag: &str, text: &str, now_ms: i64) -> Result<Position, Problem> {
    let position = Position::parse(canonical_form(text, now_ms, local_to_utc_ms).as_deref().unwrap_or(text))?;
    if let Position::Time(ms) = position {
        note_time(flag, ms);
    }
    Ok(position)
}

/// Says how far the pages of a list have got.
pub(super) fn list_status(items: usize, reached_ms: Option<i64>) -> String {
    let reached = reached_ms.map(|ms| format!("; the search has reached {}", text_of(&Cell::Time(ms))));
    format!("Found {items}{}", reached.unwrap_or_default())
}

/// Runs `work`. If it takes more than a second, a line on the terminal shows `status` and the time until it ends.
pub(crate) async fn with_progress<T>(work: impl Future<Output = T>, status: impl Fn() -> String) -> T {
    if !io::stderr().is_terminal() {
        return work.await;
    }
    let began = Instant::now();
    let show = async {
        sleep(PROGRESS_DELAY).await;
        loop {
            let _ =
                write!(io::stderr(), "\r\x1b[K{} ({} s)\r", one_line(status()), began.elapsed().as_secs());
            sleep(PROGRESS_INTERVAL).await;
        }
    };
    let result = tokio::select! {
        result = work => result,
        never = show => never,
    };
    if began.elapsed() >= PROGRESS_DELAY {
        let _ = write!(io::stderr(), "\r\x1b[K");
    }
    result
}

/// Returns true if a person runs the command and reads its output.
pub(crate) fn is_watched() -> bool {
    io::stdin().is_terminal() && io::stdout().is_terminal()
}

/// States the effect of an action, and asks whether to take it. Without a terminal, nobody can be asked.
pub(crate) fn confirm(effect: &str) -> anyhow::Result<()> {
    if !io::stdin().is_terminal() {
        return Err(ProblemKind::Invalid.with(format!("{effect} Add --yes to confirm this.")).into());
    }
    let _ = write!(io::stderr(), "{}\nContinue? [y/N] ", one_line(effect));
    let mut answer = String::new();
    io::stdin().lock().take(100).read_line(&mut answer)?;
    let declined: Problem = ProblemKind::Refused.with("nothing is changed");
    if matches!(answer.trim().to_lowercase().as_str(), "y" | "yes") { Ok(()) } else { Err(declined.into()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_text_keeps_its_words_in_a_narrow_terminal() {
        let body = "two coffees and a large piece of cheesecake for table seven";
        let mut table = comfy_table::Table::new();
        table.load_style(NOTHING).set_content_arrangement(ContentArrangement::Dynamic).set_width(50);
        table.add_row(["7F000001522B3F10C3B39282254C0000", "2027-01-08 13:19:27", body]);
        let text = wrapped(table);
        assert!(text.lines().count() > 1, "{text}");
        assert_eq!(Vec::from_iter(text.split_whitespace().skip(3)).join(" "), body);
    }
}
