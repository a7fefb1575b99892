//! The result of importing one line.

use crate::config::settings::Setting;

#[derive(Debug)]
pub(super) enum Outcome {
    /// The line gives a value to a setting. The notes say where the effect differs from RocketMQ's.
    Converted { setting: &'static Setting, value: String, notes: Vec<&'static str> },
    /// Applications get the same behaviour without the line, for this reason.
    NotNeeded(String),
    /// The line's effect is lost, for this reason.
    Unsupported(String),
}

impl Outcome {
    pub(super) fn converted(key: &str, value: impl Into<String>) -> Self {
        Self::Converted {
            setting: Setting::find(key).expect("the caller names a setting"),
            value: value.into(),
            notes: Vec::new(),
        }
    }

    /// Adds a note to a conversion, if `applies` is true.
    pub(super) fn note(mut self, applies: bool, note: &'static str) -> Self {
        if applies && let Self::Converted { notes, .. } = &mut self {
            notes.push(note);
        }
        self
    }

    pub(super) fn not_needed(reason: &str) -> Self {
        Self::NotNeeded(reason.to_owned())
    }

    pub(super) fn expected(what: &str) -> Self {
        Self::Unsupported(format!("expected {what}"))
    }
}
