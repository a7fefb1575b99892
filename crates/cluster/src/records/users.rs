//! Turns edits of users into records, and records into the users that a broker group should have.

use std::collections::BTreeSet;

use raftmq_access::{AclKey, AddressPattern, Directory, Edit, User, UserField, UserPart};
use raftmq_broker::state::{Record, RecordSet, Scope, Subject, SubjectKind};

use super::encoding::{decode, encode};
use super::view::View;

/// A list of trusted addresses in this field removes all others, and adds none.
const AT_MOST: &str = "at most";

/// The broker groups for which a change of users is meant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reach {
    Cluster(BTreeSet<String>),
    Own,
    /// This broker group. Revocations also reach these unregistered ones, because mqadmin cannot tell them.
    OwnAndUnregistered(BTreeSet<String>),
}

/// The values that a change sets even if this broker group has them already. Another one may not.
#[derive(Clone, Debug)]
pub enum Named {
    /// These fields, and the parts by which the user's rules have changed.
    Fields(BTreeSet<UserField>, Vec<UserPart>),
    WholeUsers,
    /// A creation, whose repetition changes no existing user.
    NewUser,
    /// The values of imported accounts.
    Accounts,
    /// The edits name all users that are to stay.
    AllUsers,
}

#[derive(Clone, Debug)]
pub struct UserChange {
    pub reach: Reach,
    pub named: Named,
}

pub(crate) fn is_of_users(subject: &Subject) -> bool {
    matches!(subject.kind, SubjectKind::User | SubjectKind::AllUsers | SubjectKind::TrustedAddresses)
}

impl UserChange {
    /// Returns the records for the edits that `broker` makes to its `users`.
    pub(crate) fn records(
        &self,
        broker: &str,
        version: u64,
        users: &Directory,
        edits: &[Edit],
    ) -> Vec<Record> {
        let scope = match &self.reach {
            Reach::Cluster(names) => Scope::among(names),
            _ => Scope::Only(broker.to_owned()),
        };
        let absent = match &self.reach {
            Reach::OwnAndUnregistered(others) if !others.is_empty() => Some(Scope::among(others)),
            _ => None,
        };
        let mut records = Vec::new();
        let mut add = |scope: Option<&Scope>, subject: Subject, field: String, value: Vec<u8>| {
            records.extend(scope.map(|scope| Record {
                version,
                subject,
                field,
                scope: scope.clone(),
                value,
            }));
        };
        for edit in edits {
            let (name, parts) = match edit {
                Edit::SetTrustedAddresses(new) => {
                    let revokes = users.trusted_addresses().iter().any(|old| !new.contains(old));
                    let subject = SubjectKind::TrustedAddresses.named("");
                    add(
                        absent.as_ref(),
                        subject.clone(),
                        if revokes { "" } else { AT_MOST }.to_owned(),
                        encode(new),
                    );
                    add(Some(&scope), subject, String::new(), encode(new));
                    continue;
                }
                Edit::DeleteUser(name) => (name, vec![UserPart::Whole(None)]),
                Edit::PutUser(user) => match (users.user(&user.name), &self.named) {
                    (Some(old), Named::Fields(named, rules)) => (
                        &user.name,
                        [rules.clone(), user.parts_since(&old.with_parts(rules), named)].concat(),
                    ),
                    (Some(_), Named::NewUser) => (&user.name, vec![UserPart::IfMissing(user.clone())]),
                    (Some(_), Named::Accounts) => (&user.name, vec![UserPart::Account(user.clone())]),
                    _ => (&user.name, vec![UserPart::Whole(Some(user.clone()))]),
                },
            };
            for part in parts {
                if let Some(part) = part.as_revocation(users.user(name).map(AsRef::as_ref)) {
                    add(absent.as_ref(), SubjectKind::User.named(name), part.name(), encode(&part));
                }
                add(Some(&scope), SubjectKind::User.named(name), part.name(), encode(&part));
            }
        }
        // This record is stored last, so that nobody has it without the users that stay.
        if matches!(self.named, Named::AllUsers) {
            add(Some(&scope), SubjectKind::AllUsers.named(""), String::new(), encode(&UserPart::Whole(None)));
        }
        records
    }

    /// mqadmin's new users do not reach an unregistered broker group, so a revocation could take its last super user. Returns the
    /// records that give such a broker group the super users that stay here.
    pub(crate) fn successors(
        &self,
        set: &RecordSet,
        broker: &str,
        version: u64,
        users: &Directory,
        edits: &[Edit],
    ) -> Vec<Record> {
        let Reach::OwnAndUnregistered(absent) = &self.reach else { return Vec::new() };
        let is_super = |user: &User| user.is_super && user.is_enabled;
        let is_ended = |user: &&User| {
            edits.iter().any(|edit| match edit {
                Edit::DeleteUser(name) => *name == user.name,
                Edit::PutUser(new) => new.name == user.name && !is_super(new),
                Edit::SetTrustedAddresses(_) => false,
            })
        };
        let supers = || users.users().filter(|user| is_super(user));
        let ended: Vec<_> = supers().filter(is_ended).collect();
        let staying: Vec<_> = supers().filter(|user| !is_ended(user)).collect();
        let has_whole = |group: &str, user: &User| {
            View::new(set, group)
                .of(&SubjectKind::User.named(&user.name))
                .iter()
                .any(|record| record.is_whole())
        };
        // A user without such a record is one of the first users, which all broker groups have.
        let lacks = |other: &str, user: &User| has_whole(broker, user) && !has_whole(other, user);
        let orphaned = absent.iter().filter(|other| {
            ended.iter().any(|user| !lacks(other, user)) && staying.iter().all(|user| lacks(other, user))
        });
        let scope = Scope::among(&orphaned.cloned().collect::<BTreeSet<_>>());
        let record = |user: &&User| Record {
            version,
            subject: SubjectKind::User.named(&user.name),
            field: String::new(),
            scope: scope.clone(),
            value: encode(&UserPart::Whole(Some(User::clone(user)))),
        };
        staying.iter().filter(|_| scope != Scope::NONE).map(record).collect()
    }
}

impl View<'_> {
    /// Returns a user with its records applied. A user without records stays as it is, and one with an unreadable record goes.
    fn desired_user(&self, users: &Directory, name: &str) -> Option<User> {
        let mut records =
            [self.of(&SubjectKind::AllUsers.named("")), self.of(&SubjectKind::User.named(name))].concat();
        records.sort();
        let mut user = users.user(name).map(|user| User::clone(user));
        records
            .iter()
            .for_each(|record| decode(&record.value).unwrap_or(UserPart::Whole(None)).apply(&mut user));
        user
    }

    fn desired_addresses(&self, users: &Directory) -> Vec<AddressPattern> {
        let mut addresses = users.trusted_addresses().to_vec();
        for record in self.of(&SubjectKind::TrustedAddresses.named("")) {
            let listed: Vec<_> = decode(&record.value).unwrap_or_default();
            match record.field == AT_MOST {
                true => addresses.retain(|address| listed.contains(address)),
                false => addresses = listed,
            }
        }
        addresses
    }

    /// Returns the edits that make these subjects equal to their records. [`SubjectKind::AllUsers`] stands for all of them.
    pub fn edits(&self, users: &Directory, subjects: &BTreeSet<Subject>, key: &AclKey) -> Vec<Edit> {
        let named = subjects.iter().filter(|subject| subject.kind == SubjectKind::User);
        let mut names: BTreeSet<_> = named.map(|subject| &subject.name).collect();
        if subjects.contains(&SubjectKind::AllUsers.named("")) {
            names.extend(users.users().map(|user| &user.name));
            names.extend(self.set.of_kind(SubjectKind::User).map(|record| &record.subject.name));
        }
        let edits = names.into_iter().filter_map(|name| match self.desired_user(users, name) {
            Some(user) => (!users.has_equal(&user, key)).then_some(Edit::PutUser(user)),
            None => Some(Edit::DeleteUser(name.clone())),
        });
        let addresses = [Edit::SetTrustedAddresses(self.desired_addresses(users))];
        edits.chain(addresses).filter(|edit| users.is_changed_by(edit)).collect()
    }

    /// Returns the users and the trusted addresses that no record contradicts.
    pub(crate) fn confirmed(&self, users: &Directory, key: &AclKey) -> Directory {
        let addresses = self.desired_addresses(users);
        users.filtered(
            |user| self.desired_user(users, &user.name).is_some_and(|desired| users.has_equal(&desired, key)),
            |address| addresses.contains(address),
        )
    }
}
