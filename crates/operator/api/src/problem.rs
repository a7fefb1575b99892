//! The errors of operations, which HTTP carries as problem details (RFC 9457).

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::tr;

/// The class of an error.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum ProblemKind {
    Invalid,
    LoginRequired,
    Forbidden,
    NotFound,
    MethodNotAllowed,
    Exists,
    Refused,
    TooManyRequests,
    Failed,
    /// Nothing was changed, and a later attempt may succeed.
    Unavailable,
    /// The change may or may not have been made.
    OutcomeUnknown,
}

impl ProblemKind {
    /// Returns the HTTP status and the title.
    pub fn describe(self) -> (u16, String) {
        match self {
            Self::Invalid => (400, tr!("answer-title-invalid")),
            Self::LoginRequired => (401, tr!("answer-title-unauthenticated")),
            Self::Forbidden => (403, tr!("answer-title-forbidden")),
            Self::NotFound => (404, tr!("answer-title-not-found")),
            Self::MethodNotAllowed => (405, tr!("answer-title-wrong-method")),
            Self::Exists => (409, tr!("answer-title-exists")),
            Self::Refused => (409, tr!("answer-title-refused")),
            Self::TooManyRequests => (429, tr!("answer-title-rate-limited")),
            Self::Failed => (500, tr!("answer-title-failed")),
            Self::Unavailable => (503, tr!("answer-title-unavailable")),
            Self::OutcomeUnknown => (504, tr!("answer-title-unknown-outcome")),
        }
    }

    pub fn with(self, detail: impl ToString) -> Problem {
        Problem { kind: self, detail: detail.to_string() }
    }
}

/// The reason why an operation has failed.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize, ToSchema, thiserror::Error)]
#[error("{detail}")]
pub struct Problem {
    pub kind: ProblemKind,
    /// The cause and the remedy.
    pub detail: String,
}

/// An error in the form of RFC 9457.
#[derive(Debug, Serialize, ToSchema)]
pub struct ProblemDetails {
    /// Identifies the kind of error.
    #[serde(rename = "type")]
    uri: String,
    title: String,
    status: u16,
    #[serde(flatten)]
    problem: Problem,
}

impl From<Problem> for ProblemDetails {
    fn from(problem: Problem) -> Self {
        let (status, title) = problem.kind.describe();
        let uri = format!("urn:raftmq:problem:{}", crate::text::name_of(&problem.kind));
        Self { uri, title, status, problem }
    }
}
