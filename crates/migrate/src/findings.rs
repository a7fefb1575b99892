//! The results of a check: obstacles to a step, and notes.

use std::collections::BTreeSet;
use std::fmt::Display;

use crate::cluster::NoAnswer;
use crate::migration::Migration;

pub(crate) struct Findings {
    waived: BTreeSet<String>,
    pub(crate) notes: Vec<String>,
    pub(crate) obstacles: Vec<String>,
    /// True if an obstacle would remain after the delayed messages are carried over.
    pub(crate) prevents_carrying: bool,
}

impl Findings {
    pub(crate) fn new(waived: &BTreeSet<String>) -> Self {
        Self { waived: waived.clone(), notes: Vec::new(), obstacles: Vec::new(), prevents_carrying: false }
    }

    pub(crate) fn is_clear(&self) -> bool {
        self.obstacles.is_empty()
    }

    /// Adds a line with counts.
    pub(crate) fn summarize(&mut self, line: String) {
        self.notes.push(line);
    }

    pub(crate) fn note(&mut self, text: impl Display) {
        self.notes.push(format!("note: {text}"));
    }

    pub(crate) fn wait(&mut self, text: impl Display) {
        self.block(format!("waiting: {text}"));
    }

    /// Adds an obstacle that may last for as long as delayed messages become due.
    pub(crate) fn wait_for_delayed(&mut self, text: impl Display) {
        self.obstacles.push(format!("waiting: {text}"));
    }

    /// Adds something at which `start` would fail.
    pub(crate) fn refuse(&mut self, text: impl Display) {
        self.block(format!("problem: {text}"));
    }

    /// Adds something that would not work as before on the new broker.
    pub(crate) fn differ(&mut self, name: &str, text: impl Display) {
        self.block_unless_waived(name, &text, format!("problem: {text}, or accept that with --waive {name}"));
    }

    /// Adds messages that cannot be counted, or of which it is unknown whether somebody needs them.
    pub(crate) fn unknown(&mut self, name: &str, text: impl Display) {
        self.block_unless_waived(name, &text, format!("unknown: {text}, then add --waive {name}"));
    }

    /// Returns a count of a topic. If it has failed, the topic is unknown, unless the whole broker is silent.
    pub(crate) fn counted<T>(&mut self, topic: &str, count: anyhow::Result<T>) -> anyhow::Result<Option<T>> {
        match count {
            Err(error) if !error.is::<NoAnswer>() => {
                self.unknown(
                    topic,
                    format!(
                        "the messages of {topic} cannot be counted: {error:#}; check that topic by other \
                     means"
                    ),
                );
                Ok(None)
            }
            count => count.map(Some),
        }
    }

    fn block_unless_waived(&mut self, name: &str, text: &dyn Display, line: String) {
        if self.waived.contains(name) {
            let text = text.to_string();
            let fact = text.rsplit_once("; ").map_or(&*text, |(fact, _remedy)| fact);
            self.notes.push(format!("waived: {fact}"));
        } else {
            self.block(line);
        }
    }

    fn block(&mut self, line: String) {
        self.obstacles.push(line);
        self.prevents_carrying = true;
    }
}

impl Migration<'_> {
    pub(crate) fn print(&self, findings: &Findings) -> anyhow::Result<()> {
        let mut printed = BTreeSet::new();
        let lines = findings.notes.iter().chain(&findings.obstacles);
        lines.filter(|line| printed.insert(*line)).try_for_each(|line| self.say(line))
    }
}
