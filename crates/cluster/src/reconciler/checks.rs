//! The questions that all parts of the reconciler ask about a record, and about the result of applying it.

use std::sync::Arc;

use raftmq_api::{Problem, ProblemKind};
use raftmq_broker::state::{Record, Scope, Subject, SubjectKind};
use serde_json::Value;

use crate::member::Member;
use crate::records::View;

/// A broker group that applies a change this much later was away, and its clients may have come first.
const LATE_MS: i64 = 3000;

pub(super) fn is_temporary(problem: &Problem) -> bool {
    matches!(problem.kind, ProblemKind::Unavailable | ProblemKind::OutcomeUnknown)
}

/// Returns true if a change is right, although this broker group may have had nothing to do.
pub(super) fn is_valid(result: &Result<Value, Problem>) -> bool {
    result
        .as_ref()
        .err()
        .is_none_or(|problem| matches!(problem.kind, ProblemKind::NotFound | ProblemKind::Exists))
}

pub(super) fn is_deletion(record: &Record) -> bool {
    record.is_whole() && matches!(record.subject.kind, SubjectKind::Topic | SubjectKind::Group)
}

pub(super) fn is_late(member: &Member, record: &Record) -> bool {
    member.recorder().now_ms() > record.version.cast_signed().saturating_add(LATE_MS)
}

/// Returns true if an operator has changed a subject on this broker group since a record.
pub(super) fn is_overridden(member: &Member, subject: &Subject, record: &Record) -> bool {
    overrides_of(member, subject).iter().any(|own| **own > *record)
}

pub(super) fn overrides_of(member: &Member, subject: &Subject) -> Vec<Arc<Record>> {
    let mut records = member.records(|set| View::new(set, member.name()).of(subject));
    records.retain(|record| matches!(record.scope, Scope::Only(_)));
    records
}
