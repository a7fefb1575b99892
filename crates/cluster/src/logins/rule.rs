//! The one rule for logins. `docs/reference/access-control.md` states it for operators.

use std::collections::BTreeMap;
use std::sync::Arc;

use raftmq_access::{AclKey, Directory};
use raftmq_broker::state::RecordSet;

use crate::records::View;

/// The relation of a node to the broker group whose users it checks.
#[derive(Clone, Debug)]
pub enum Standing {
    /// The member gets every change, and has this table.
    Following(Arc<Directory>),
    /// The member has this table, but no leader, no space or not the whole log.
    Apart(Arc<Directory>),
    /// The member has stopped, or was removed from its broker group.
    Outside,
    /// The node has no replica of the broker group.
    Idle,
}

#[derive(Clone, Debug)]
pub struct Knowledge<'a> {
    pub broker: &'a str,
    pub standing: Standing,
    /// The users that the leaders of broker groups have just reported.
    pub leaders: BTreeMap<String, Arc<Directory>>,
    /// The users that could log in until now. They have the version 0 after a start.
    pub last_known: Arc<Directory>,
    pub records: &'a RecordSet,
    /// True if the member was away, and nobody has told it since what the first broker group knows.
    pub lacks_confirmation: bool,
    pub has_heard_all_leaders: bool,
    /// True once the node has looked for leaders for some seconds since its start.
    pub has_searched: bool,
}

#[derive(Debug, PartialEq)]
pub enum Logins {
    /// The member's table is right, and stays so while the member follows its leader.
    Table,
    Only(Directory),
}

impl Knowledge<'_> {
    pub fn decide(&self, key: &AclKey) -> Logins {
        if self.lacks_confirmation {
            return Logins::Only(Directory::default());
        }
        let confirmed = |users: &Directory| View::new(self.records, self.broker).confirmed(users, key);
        let has_asked = self.has_heard_all_leaders || self.has_searched;
        match (&self.standing, self.leaders.get(self.broker)) {
            (Standing::Following(table), _) if has_asked => {
                Some(confirmed(table)).filter(|users| *users != **table).map_or(Logins::Table, Logins::Only)
            }
            (_, Some(of_leader)) if has_asked => Logins::Only(confirmed(of_leader)),
            _ => Logins::Only(confirmed(&self.last_resort(key))),
        }
    }

    /// Returns the users with which operators can still examine a broker group that has no leader.
    fn last_resort(&self, key: &AclKey) -> Directory {
        let others = self.leaders.values().map(Arc::as_ref).filter(|users| users.version() > 0);
        match &self.standing {
            _ if self.last_known.version() > 0 => self.last_known.without_outdated(others, key),
            Standing::Apart(table) if self.has_searched => table.without_outdated(others, key),
            Standing::Idle if self.has_searched => {
                others.cloned().reduce(|shared, other| shared.shared_with(&other, key)).unwrap_or_default()
            }
            _ => Directory::default(),
        }
    }
}

#[cfg(test)]
mod tests {
    use raftmq_access::{DirectoryChange, Edit, Editor, UserUpdate};
    use raftmq_broker::state::Record;

    use super::Standing::{Apart, Following, Idle, Outside};
    use super::*;
    use crate::records::{Named, Reach, UserChange, roster};

    fn key() -> AclKey {
        AclKey::new(&[b'k'; 16]).unwrap()
    }

    fn put(users: &Directory, name: &str, update: UserUpdate<'_>) -> Edit {
        Edit::PutUser(Editor { directory: users, key: &key(), salt: 0 }.updated_or_new(name, update).unwrap())
    }

    fn secret(text: &str) -> UserUpdate<'_> {
        UserUpdate { secret: Some(text), ..UserUpdate::default() }
    }

    fn users(names: &str, now_ms: i64) -> Arc<Directory> {
        let mut users = Directory::default();
        let edits = names.split(' ').map(|name| put(&users, name, secret("first"))).collect();
        users.apply(DirectoryChange { base_version: 0, now_ms, edits });
        users.into()
    }

    fn cluster(other: &str) -> Reach {
        Reach::Cluster(["a".to_owned(), other.to_owned()].into())
    }

    fn recorded(writer: &str, version: u64, reach: Reach, edit: &Edit) -> Vec<Record> {
        let change = UserChange { reach, named: Named::Fields([].into(), Vec::new()) };
        change.records(writer, version, &users("ann bob", 1), std::slice::from_ref(edit))
    }

    /// The broker group b has entered the cluster at version 5.
    fn set_of(records: Vec<Record>) -> RecordSet {
        let mut set = RecordSet::default();
        for record in records.into_iter().chain([roster::entry("b", 5)]) {
            set.merge(record.into());
        }
        set
    }

    fn knowledge(standing: Standing, records: &RecordSet) -> Knowledge<'_> {
        Knowledge {
            broker: "b",
            standing,
            leaders: BTreeMap::new(),
            last_known: Arc::default(),
            records,
            lacks_confirmation: false,
            has_heard_all_leaders: false,
            has_searched: true,
        }
    }

    fn accepted(knowledge: &Knowledge<'_>) -> String {
        match knowledge.decide(&key()) {
            Logins::Table => "table".to_owned(),
            Logins::Only(users) => Vec::from_iter(users.users().map(|user| user.name.as_str())).join(" "),
        }
    }

    #[test]
    fn node_uses_the_best_list_that_it_has_and_never_a_removed_user() {
        let table = || users("ann bob", 2);
        let (none, removal) =
            (set_of(vec![]), set_of(recorded("a", 9, cluster("b"), &Edit::DeleteUser("bob".into()))));
        // The columns: standing, leaders, last known users, heard all, searched, accepted, accepted after bob's removal.
        let rows = [
            (Following(table()), vec![], None, true, false, "table", "ann"),
            (Following(table()), vec![], None, false, true, "table", "ann"),
            (Following(table()), vec![], None, false, false, "", ""),
            (Following(table()), vec![], Some(table()), false, false, "ann bob", "ann"),
            (Apart(table()), vec![("b", users("bob cat", 3))], None, true, false, "bob cat", "cat"),
            (Apart(table()), vec![], None, false, false, "", ""),
            (Apart(table()), vec![], None, false, true, "ann bob", "ann"),
            (Apart(table()), vec![("a", users("bob", 1))], None, false, true, "ann bob", "ann"),
            (Apart(table()), vec![("a", users("bob", 3))], None, false, true, "bob", ""),
            (Apart(table()), vec![], Some(users("cat", 3)), false, true, "cat", "cat"),
            (Outside, vec![("a", table())], None, false, true, "", ""),
            (Outside, vec![("b", table())], None, false, true, "ann bob", "ann"),
            (Outside, vec![], Some(table()), false, true, "ann bob", "ann"),
            (Idle, vec![("a", table())], None, false, false, "", ""),
            (Idle, vec![("a", table()), ("c", users("bob cat", 1))], None, false, true, "bob", ""),
        ];
        for (row, (standing, leaders, last_known, has_heard_all_leaders, has_searched, plain, after)) in
            rows.into_iter().enumerate()
        {
            let known = Knowledge {
                leaders: leaders.into_iter().map(|(name, users)| (name.to_owned(), users)).collect(),
                last_known: last_known.unwrap_or_default(),
                has_heard_all_leaders,
                has_searched,
                ..knowledge(standing, &none)
            };
            assert_eq!(accepted(&known), plain, "row {row}");
            assert_eq!(accepted(&Knowledge { records: &removal, ..known.clone() }), after, "row {row}");
            assert_eq!(accepted(&Knowledge { lacks_confirmation: true, ..known }), "", "row {row}");
        }
    }

    #[test]
    fn record_counts_only_for_its_broker_groups_and_its_own_field() {
        let table = users("ann bob", 1);
        let removal = Edit::DeleteUser("bob".into());
        let renewal = put(&table, "bob", secret("second"));
        let promotion = put(&table, "bob", UserUpdate { is_super: Some(true), ..UserUpdate::default() });
        let mqadmin = |down: &str| Reach::OwnAndUnregistered([down.to_owned()].into());
        for (records, expected) in [
            (recorded("a", 9, cluster("b"), &renewal), "ann"),
            (recorded("a", 4, cluster("b"), &removal), "table"),
            (recorded("a", 9, cluster("c"), &removal), "table"),
            (
                [
                    recorded("b", 9, Reach::Own, &removal),
                    vec![roster::own_entry("b", 6, b"old"), roster::own_entry("b", 10, b"old")],
                ]
                .concat(),
                "ann",
            ),
            (
                [
                    recorded("b", 9, Reach::Own, &removal),
                    vec![roster::own_entry("b", 6, b"old"), roster::own_entry("b", 10, b"new")],
                ]
                .concat(),
                "table",
            ),
            (recorded("a", 9, Reach::Own, &removal), "table"),
            (recorded("b", 9, Reach::Own, &removal), "ann"),
            (recorded("a", 9, mqadmin("c"), &removal), "table"),
            (recorded("a", 9, mqadmin("b"), &removal), "ann"),
            (recorded("a", 9, mqadmin("b"), &renewal), "ann"),
            (recorded("a", 9, mqadmin("b"), &promotion), "table"),
        ] {
            assert_eq!(
                accepted(&knowledge(Following(table.clone()), &set_of(records.clone()))),
                expected,
                "{records:?}"
            );
        }
        // The broker group b promotes bob while it still has the first secret.
        let set = set_of(
            [recorded("a", 8, cluster("b"), &renewal), recorded("b", 9, Reach::Own, &promotion)].concat(),
        );
        let edits = View::new(&set, "b").edits(
            &table,
            &[raftmq_broker::state::SubjectKind::User.named("bob")].into(),
            &key(),
        );
        assert_eq!(edits, [put(&table, "bob", UserUpdate { is_super: Some(true), ..secret("second") })]);
    }

    #[test]
    fn repeated_change_by_mqadmin_narrows_an_absent_broker_group_and_never_widens_it() {
        use raftmq_access::{Actions, AddressPattern, ResourcePattern, Rule, UserField};
        let edits = |topics: &str, actions: &str, addresses: &str| {
            let rule = |name| {
                Rule::allowing(
                    ResourcePattern::parse(name).unwrap(),
                    Actions::parse(actions.split(',')).unwrap(),
                )
            };
            let bob = users("bob", 1).user("bob").unwrap().as_ref().clone();
            let bob = Editor::with_rules(bob, topics.split(' ').map(rule).collect());
            vec![
                Edit::PutUser(bob),
                Edit::SetTrustedAddresses(AddressPattern::parse_list(addresses).unwrap()),
            ]
        };
        let table = |edits: &[Edit]| {
            let mut users = Directory::default();
            users.apply(DirectoryChange { base_version: 0, now_ms: 1, edits: edits.to_vec() });
            users
        };
        let caught_up = |repeated: &[Edit], absent: &[Edit]| {
            let reach = Reach::OwnAndUnregistered(["b".to_owned()].into());
            let change = UserChange { reach, named: Named::Fields([UserField::AllRules].into(), Vec::new()) };
            let set = set_of(change.records("a", 9, &table(repeated), repeated));
            View::new(&set, "b").edits(
                &table(absent),
                &[raftmq_broker::state::SubjectKind::User.named("bob")].into(),
                &key(),
            )
        };
        let narrow = edits("Topic:T", "Sub", "10.0.0.1");
        let wide = edits("Topic:T Topic:U", "Pub,Sub", "10.0.0.1,10.0.0.2");
        assert_eq!(caught_up(&narrow, &wide), narrow);
        assert_eq!(caught_up(&wide, &narrow), []);
    }
}
