//! The result of one check.

use std::fmt::{self, Display};

#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Verdict {
    Ok,
    /// The node works, but not as well as it could.
    Warning,
    /// The node cannot start or serve.
    Failure,
}

/// The result of one check. The text of a warning or failure ends with the remedy.
#[derive(Debug, serde::Serialize)]
pub(super) struct Finding {
    pub(super) verdict: Verdict,
    subject: &'static str,
    text: String,
}

impl Finding {
    pub(super) fn ok(subject: &'static str, text: impl Display) -> Self {
        Self { verdict: Verdict::Ok, subject, text: text.to_string() }
    }

    pub(super) fn warning(subject: &'static str, text: impl Display) -> Self {
        Self { verdict: Verdict::Warning, ..Self::ok(subject, text) }
    }

    pub(super) fn failure(subject: &'static str, text: impl Display) -> Self {
        Self { verdict: Verdict::Failure, ..Self::ok(subject, text) }
    }
}

impl Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let verdict = match self.verdict {
            Verdict::Ok => "ok",
            Verdict::Warning => "warn",
            Verdict::Failure => "FAIL",
        };
        write!(f, "{verdict:<6}{:<14}{}", self.subject, self.text)
    }
}
