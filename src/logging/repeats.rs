//! Suppresses lines that repeat, and counts them.
//!
//! Each statement that logs has a *window* of time for each group, which begins with its first line. At the end of a window, the
//! last suppressed line is written with the field `suppressed`, the number of lines that were left out.

use std::collections::BTreeMap;
use std::time::Duration;

use raftmq_world::hash::hash_of;

use super::line::{FieldValue, Line};

const WINDOW: Duration = Duration::from_secs(10);
/// A window has at most this many equal lines. A few are needed, as a state can change and change back.
const EQUAL_LINES_MAX: usize = 3;
/// A window has at most this many lines in all.
const LINES_MAX: usize = 100;

/// The open windows, by statement and broker name.
#[derive(Default)]
pub(super) struct Repeats(BTreeMap<(&'static str, String), Window>);

struct Window {
    began: Duration,
    /// The hashes of the written lines.
    written: Vec<u64>,
    /// The last suppressed line, and the number of suppressed lines.
    suppressed: Option<(Line, u64)>,
}

impl Repeats {
    /// Returns true if `line` is to be written. Otherwise it is counted.
    pub(super) fn admit(&mut self, line: &Line, now: Duration) -> bool {
        let key = (line.statement, line.scope.broker_name().unwrap_or_default().to_owned());
        let window =
            self.0.entry(key).or_insert_with(|| Window { began: now, written: Vec::new(), suppressed: None });
        let hash = hash_of(line.content());
        let equal_lines = window.written.iter().filter(|written| **written == hash).count();
        let is_admitted = window.written.len() < LINES_MAX && equal_lines < EQUAL_LINES_MAX;
        if is_admitted {
            window.written.push(hash);
        } else {
            window.suppressed =
                Some((line.clone(), 1 + window.suppressed.as_ref().map_or(0, |(_, count)| *count)));
        }
        is_admitted
    }

    /// Ends the windows whose time is over, and returns a line for each that has suppressed any.
    pub(super) fn end_windows(&mut self, now: Duration) -> Vec<Line> {
        let ended = self.0.extract_if(.., |_, window| window.began + WINDOW <= now);
        let summary = |(mut line, count): (Line, u64)| {
            line.fields.push(("suppressed", FieldValue::Plain(count.into())));
            line
        };
        ended.filter_map(|(_, window)| window.suppressed).map(summary).collect()
    }
}

#[cfg(test)]
mod tests {
    use raftmq_world::LogScope;

    use super::super::line::tests::line;
    use super::*;

    #[test]
    fn equal_lines_are_counted_until_the_window_ends() {
        let (mut repeats, full) = (Repeats::default(), line("full"));
        assert_eq!((0..50).filter(|_| repeats.admit(&full, Duration::ZERO)).count(), EQUAL_LINES_MAX);
        assert!(repeats.admit(&line("another text"), Duration::ZERO));
        assert!(
            repeats.admit(&Line { scope: LogScope::of_group("broker-c"), ..line("full") }, Duration::ZERO)
        );
        assert!(repeats.end_windows(WINDOW / 2).is_empty());
        let summaries: Vec<_> = repeats.end_windows(WINDOW).iter().map(Line::content).collect();
        assert_eq!(summaries, [full.content() + " suppressed=47"]);
        assert!(repeats.admit(&full, WINDOW));
    }

    #[test]
    fn flood_of_different_lines_is_limited() {
        let mut repeats = Repeats::default();
        assert_eq!(
            (0..1000).filter(|n| repeats.admit(&line(&n.to_string()), Duration::ZERO)).count(),
            LINES_MAX
        );
        assert!(repeats.end_windows(Duration::MAX)[0].content().ends_with("suppressed=900"));
    }
}
