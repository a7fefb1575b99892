//! [`RemoteError`]: why a node has not executed an operation, in a form on which a command can act.
//!
//! Released nodes tell some causes only in the text of their problems. This file alone reads that text.

use raftmq_api::{Problem, ProblemKind};
use raftmq_message::matched_texts::{EARLIER_RELEASE, NO_OPERATION, NO_PARAMETER, PARTLY_MADE};

use super::request::{ExchangeError, problem_of};

/// A node begins its error like this if it lacks an operation or a parameter.
const NOT_UNDERSTOOD: [&str; 3] = [NO_OPERATION, NO_PARAMETER, "unknown field"];

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum RemoteError {
    /// No node has accepted a connection.
    NoConnection(Problem),
    /// The node is of an earlier release, or all brokers that have failed are, or run RocketMQ.
    EarlierRelease {
        problem: Problem,
        /// The brokers that have made the change nevertheless.
        made_on: Vec<String>,
    },
    Other(Problem),
}

impl RemoteError {
    /// Classifies a node's answer that is no success.
    pub(super) fn of_answer(address: &str, status: u16, body: &[u8]) -> Self {
        let problem = problem_of(address, status, &String::from_utf8_lossy(body));
        let lacks_api = matches!(status, 404 | 405)
            && body.starts_with(b"{")
            && serde_json::from_slice::<Problem>(body).is_err();
        if lacks_api || NOT_UNDERSTOOD.iter().any(|start| problem.detail.starts_with(start)) {
            let detail = format!("{problem}; a node of {EARLIER_RELEASE} does not have this command");
            return Self::EarlierRelease { problem: ProblemKind::Failed.with(detail), made_on: Vec::new() };
        }
        let (kind, failures, made_on) = match problem.detail.split_once(PARTLY_MADE) {
            Some((failures, made_on)) => (ProblemKind::OutcomeUnknown, failures, made_on),
            None => (problem.kind, problem.detail.as_str(), ""),
        };
        let problem = kind.with(&problem);
        if !failures.split("; ").all(|failure| failure.contains(EARLIER_RELEASE)) {
            return Self::Other(problem);
        }
        Self::EarlierRelease { problem, made_on: made_on.split_terminator(", ").map(str::to_owned).collect() }
    }

    /// Returns true if nothing was changed, and waiting may help, as during an election.
    pub(crate) fn may_pass(&self) -> bool {
        matches!(self, Self::Other(Problem { kind: ProblemKind::Unavailable, .. }))
    }
}

impl From<ExchangeError> for RemoteError {
    fn from(error: ExchangeError) -> Self {
        match error {
            ExchangeError::NoConnection(cause) => {
                let remedy = "start a node, or name others with --addr HOST:PORT,HOST:PORT";
                Self::NoConnection(ProblemKind::Unavailable.with(format!("{cause}; {remedy}")))
            }
            ExchangeError::Other(problem) => Self::Other(problem),
        }
    }
}

impl From<RemoteError> for Problem {
    fn from(error: RemoteError) -> Self {
        match error {
            RemoteError::NoConnection(problem)
            | RemoteError::EarlierRelease { problem, .. }
            | RemoteError::Other(problem) => problem,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn answered(problem: &Problem) -> RemoteError {
        RemoteError::of_answer("node", problem.kind.describe().0, &serde_json::to_vec(problem).unwrap())
    }

    #[test]
    fn earlier_release_is_the_cause_only_if_it_explains_every_failure() {
        let old = "b: the broker at x is RocketMQ or an earlier release: upgrade it, or use mqadmin";
        let partial = ProblemKind::Refused.with(format!("{old}; the change is made on a, c"));
        let problem = ProblemKind::OutcomeUnknown.with(&partial);
        assert_eq!(
            answered(&partial),
            RemoteError::EarlierRelease { problem, made_on: vec!["a".into(), "c".into()] }
        );
        let mixed = ProblemKind::Refused.with(format!("{old}; d: the disk is full"));
        assert_eq!(answered(&mixed), RemoteError::Other(mixed));
        let without_api = RemoteError::of_answer("node", 404, br#"{"reason":"no such path"}"#);
        assert!(matches!(without_api, RemoteError::EarlierRelease { made_on, .. } if made_on.is_empty()));
    }

    #[test]
    fn command_waits_for_a_leader_but_not_for_a_node() {
        assert!(answered(&ProblemKind::Unavailable.with("a: there is no leader")).may_pass());
        assert!(!RemoteError::from(ExchangeError::NoConnection("refused".to_owned())).may_pass());
    }
}
