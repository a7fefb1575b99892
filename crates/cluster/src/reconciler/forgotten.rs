//! A first broker group that is restored from an old backup does not know the broker groups that it has added since. Until
//! it hears of them, the scopes of its records leave them out.

use std::collections::BTreeSet;

use raftmq_broker::state::{Record, RecordSet, Scope, SubjectKind};

use crate::records::{is_of_users, roster};

/// Returns the changes of users since the restore, for the broker groups of which the `fetched` records remind the first
/// broker group.
pub(super) fn missed_records(
    set: &RecordSet,
    fetched: &[Record],
    first_group: &str,
    restored_ms: u64,
) -> Vec<Record> {
    let forgotten: BTreeSet<_> = fetched
        .iter()
        .filter(|record| roster::is_seeding(record) && record.version < restored_ms)
        .map(|record| record.subject.name.clone())
        .filter(|name| name != first_group && !roster::is_seeded(set, name))
        .collect();
    // These broker groups could then belong to an installation that has only just met this one.
    let has_other_first_group = set
        .of_kind(SubjectKind::Upgrade)
        .map(AsRef::as_ref)
        .chain(fetched)
        .any(|record| record.subject.kind == SubjectKind::Upgrade && record.subject.name != first_group);
    if forgotten.is_empty() || has_other_first_group {
        return Vec::new();
    }
    set.after(0)
        .map(|(_, record)| record)
        .filter(|record| record.version >= restored_ms && is_of_users(&record.subject))
        .filter(|record| matches!(record.scope, Scope::Among(_)) && record.scope.includes(first_group))
        .map(|record| Record { scope: Scope::among(&forgotten), ..Record::clone(record) })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removal_after_a_restore_reaches_a_forgotten_broker_group_but_no_other_installation() {
        let removal = |user: &str, version, scope| Record {
            version,
            subject: SubjectKind::User.named(user),
            field: String::new(),
            scope,
            value: Vec::new(),
        };
        let among = |name: &str| Scope::Among(vec![name.to_owned()]);
        let mut set = RecordSet::default();
        for record in [
            roster::upgrade("a", 1),
            removal("early", 2, among("a")),
            removal("late", 11, among("a")),
            removal("local", 12, Scope::Only("a".to_owned())),
        ] {
            set.merge(record.into());
        }
        let fetched = [roster::seeded("b", 5, 1), roster::upgrade("b", 5)];
        assert_eq!(missed_records(&set, &fetched[..1], "a", 10), [removal("late", 11, among("b"))]);
        assert_eq!(missed_records(&set, &fetched, "a", 10), []);
    }
}
