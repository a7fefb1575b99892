//! Executes one call on several brokers, and decides what their failures mean for the whole.

use futures_util::future::join_all;
use parking_lot::Mutex;
use raftmq_api::tr;
use raftmq_api::{Problem, ProblemKind, split_answer};
use raftmq_message::matched_texts::PARTLY_MADE;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::brokers::{Brokers, Directory};
use crate::call::Call;
use crate::member::Member;

/// The state of one operation.
pub struct FanOut<'a> {
    pub brokers: &'a Brokers,
    pub directory: Directory,
    /// Say which parts of a query's result are missing or may be outdated.
    warnings: Mutex<Vec<String>>,
}

impl<'a> FanOut<'a> {
    pub async fn new(brokers: &'a Brokers, is_action: bool) -> Self {
        let fan_out =
            Self { brokers, directory: brokers.directory(is_action).await, warnings: Mutex::default() };
        if !fan_out.directory.is_complete {
            fan_out.warn(tr!("answer-name-servers-silent"));
        }
        fan_out
    }

    pub fn warn(&self, warning: String) {
        let mut warnings = self.warnings.lock();
        if !warnings.contains(&warning) {
            warnings.push(warning);
        }
    }

    pub fn into_warnings(self) -> Vec<String> {
        self.warnings.into_inner()
    }

    /// Executes a call on all brokers, or on the named one. Returns the name and the result of each that had something to do,
    /// which is at least one.
    pub async fn execute<T: DeserializeOwned>(
        &self,
        only: Option<&str>,
        call: Call,
    ) -> Result<Vec<(String, T)>, Problem> {
        let names = self.directory.select(only)?;
        let results =
            join_all(names.iter().map(|name| self.brokers.execute(&self.directory, name, &call))).await;
        self.combine(&call, names.into_iter().zip(results).collect())
    }

    /// Executes a query, and merges its parts. If this node's own member has the only part, that is the answer as it is.
    pub async fn query_merged<T: DeserializeOwned>(
        &self,
        only: Option<&str>,
        call: Call,
        merge: impl FnOnce(Vec<T>) -> Value,
    ) -> Result<Value, Problem> {
        let parts = match self.directory.select(only)?[..] {
            [name] if self.brokers.own_member(&self.directory, name).is_some() => {
                let result = self.brokers.execute(&self.directory, name, &call).await;
                if result.is_ok() {
                    self.warn_if_outdated(name);
                    return result;
                }
                self.combine(&call, vec![(name, result)])?
            }
            _ => self.execute(only, call).await?,
        };
        Ok(merge(parts.into_iter().map(|(_, part)| part).collect()))
    }

    fn warn_if_outdated(&self, name: &str) {
        if self.brokers.own_member(&self.directory, name).is_some_and(|member| may_be_outdated(&member)) {
            self.warn(tr!("answer-stale-figures", name));
        }
    }

    /// Like [`Self::combine`], for a change that the `late` broker groups will get by themselves.
    pub(crate) fn combine_with_late(
        &self,
        call: &Call,
        results: Vec<(&str, Result<Value, Problem>)>,
        late: &[&str],
    ) -> Result<Vec<(String, Value)>, Problem> {
        self.combine(call, results).map_err(|problem| match late.is_empty() {
            true => problem,
            false => ProblemKind::OutcomeUnknown.with(format!(
                "{problem}. The cluster automatically retries the change on these broker groups: {}. Each of \
                 them gets the change as soon as it has a leader that answers",
                late.join(", ")
            )),
        })
    }

    /// Returns the parts of the brokers that had something to do, or the problem of the whole call.
    pub fn combine<T: DeserializeOwned>(
        &self,
        call: &Call,
        results: Vec<(&str, Result<Value, Problem>)>,
    ) -> Result<Vec<(String, T)>, Problem> {
        let mut parts = Vec::new();
        let mut skipped = None;
        let mut failures = Vec::new();
        for (name, result) in results {
            match result.and_then(|part| split_answer(&part)) {
                Ok((part, _)) => parts.push((name.to_owned(), part)),
                Err(problem) if matches!(problem.kind, ProblemKind::NotFound | ProblemKind::Exists) => {
                    skipped = skipped.or(Some(problem))
                }
                Err(problem) => failures.push((name, problem)),
            }
            if !call.is_action() {
                self.warn_if_outdated(name);
            }
        }
        let is_fatal = |(_, problem): &(&str, Problem)| {
            call.is_action() || parts.is_empty() || problem.kind == ProblemKind::Invalid
        };
        if failures.iter().any(is_fatal) {
            let done = parts.iter().map(|(name, _)| name.as_str()).filter(|_| call.is_action());
            return Err(failure_of(&failures, &done.collect::<Vec<_>>()));
        }
        for (name, problem) in failures {
            self.warn(tr!("answer-broker-omitted", name, problem));
        }
        skipped.filter(|_| parts.is_empty()).map_or(Ok(parts), Err)
    }
}

/// A short change of leader outdates nothing.
fn may_be_outdated(member: &Member) -> bool {
    let status = member.status();
    !status.ready && (status.pending_reason.is_some() || !member.is_serving())
}

/// Combines the failures of brokers. `done` names the brokers that have made the change nevertheless.
fn failure_of(failures: &[(&str, Problem)], done: &[&str]) -> Problem {
    let (_, first) = &failures[0];
    if first.kind == ProblemKind::Invalid && done.is_empty() {
        return first.clone();
    }
    let of_equal_problems = |alike: &[(&str, Problem)]| {
        let names: Vec<_> = alike.iter().map(|(name, _)| *name).collect();
        format!("{}: {}", names.join(", "), alike[0].1)
    };
    let is_alike = |(_, one): &(&str, Problem), (_, other): &(&str, Problem)| {
        one.kind == ProblemKind::Refused && one == other
    };
    let details: Vec<_> = failures.chunk_by(is_alike).map(of_equal_problems).collect();
    let made = if done.is_empty() { String::new() } else { format!("{PARTLY_MADE}{}", done.join(", ")) };
    let is_unknown = |(_, problem): &(&str, Problem)| problem.kind == ProblemKind::OutcomeUnknown;
    // `Unavailable` promises that nothing was changed.
    let is_partial = !done.is_empty() && first.kind == ProblemKind::Unavailable;
    let kind =
        if is_partial || failures.iter().any(is_unknown) { ProblemKind::OutcomeUnknown } else { first.kind };
    kind.with(details.join("; ") + &made)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partial_change_names_both_sides_and_is_not_safe_to_repeat() {
        let failures = [("b", ProblemKind::Unavailable.with("no leader"))];
        assert_eq!(failure_of(&failures, &[]), ProblemKind::Unavailable.with("b: no leader"));
        assert_eq!(
            failure_of(&failures, &["a", "c"]),
            ProblemKind::OutcomeUnknown.with("b: no leader; the change is made on a, c")
        );
    }
}
