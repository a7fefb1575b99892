//! Compares the users of two broker groups. Each group encrypts a secret by itself, so the comparison needs the key.

use std::collections::BTreeSet;

use crate::directory::{Directory, Edit, User};
use crate::key::AclKey;

impl Directory {
    /// Returns the users and the trusted addresses that `other` has too, with the same secrets and rights. The result
    /// allows nothing that either directory forbids, and it keeps the version of this directory.
    pub fn shared_with(&self, other: &Self, key: &AclKey) -> Self {
        self.filtered(
            |user| other.has_equal(user, key),
            |address| other.trusted_addresses().contains(address),
        )
    }

    /// Returns this directory without the users that have one of these names.
    pub fn without_users(&self, names: &BTreeSet<String>) -> Self {
        self.filtered(|user| !names.contains(&user.name), |_| true)
    }

    /// Returns this directory without everything that a later change in one of the `others` may have revoked. A directory
    /// that has not changed since this one did cannot know of such a change, so it removes nothing.
    pub fn without_outdated<'a>(&self, others: impl IntoIterator<Item = &'a Self>, key: &AclKey) -> Self {
        let newer = others.into_iter().filter(|other| other.changed_ms() > self.changed_ms());
        newer.fold(self.clone(), |kept, other| kept.shared_with(other, key))
    }

    /// Returns the edits that make this directory equal to `target`. Deletions come first, and equal users are left alone.
    pub fn edits_towards(&self, target: &Self, key: &AclKey) -> Vec<Edit> {
        let surplus = self.users().filter(|user| target.user(&user.name).is_none());
        let mut edits: Vec<_> = surplus.map(|user| Edit::DeleteUser(user.name.clone())).collect();
        if self.trusted_addresses() != target.trusted_addresses() {
            edits.push(Edit::SetTrustedAddresses(target.trusted_addresses().to_vec()));
        }
        edits.extend(target.users().filter(|user| !self.has_equal(user, key)).cloned().map(Edit::PutUser));
        edits
    }

    /// Returns the edits that disable the users, and remove the trusted addresses, that [`Self::without_outdated`] leaves out.
    /// A disabled user gets the newest values that the `others` have, so that enabling it brings no old secret back.
    pub fn edits_disabling_outdated(&self, others: &[&Self], key: &AclKey) -> Vec<Edit> {
        let kept = self.without_outdated(others.iter().copied(), key);
        let newest = others.iter().max_by_key(|other| other.changed_ms());
        let disabled = self.users().filter(|user| kept.user(&user.name).is_none()).map(|user| {
            let current = newest.and_then(|newest| newest.user(&user.name)).map_or(user, AsRef::as_ref);
            User { is_enabled: false, ..current.clone() }
        });
        let mut edits: Vec<_> =
            disabled.filter(|user| !self.has_equal(user, key)).map(Edit::PutUser).collect();
        if self.trusted_addresses() != kept.trusted_addresses() {
            edits.push(Edit::SetTrustedAddresses(kept.trusted_addresses().to_vec()));
        }
        edits
    }

    /// Returns true if this directory has the user with the same secret and the same rights.
    pub fn has_equal(&self, user: &User, key: &AclKey) -> bool {
        let User { name, secret, is_super, is_enabled, trusted_addresses, rules, limits } = user;
        let Some(namesake) = self.user(name) else { return false };
        let has_same_secret = *secret == namesake.secret
            || key.open(name, secret).is_some_and(|opened| key.open(name, &namesake.secret) == Some(opened));
        has_same_secret
            && *is_super == namesake.is_super
            && *is_enabled == namesake.is_enabled
            && *trusted_addresses == namesake.trusted_addresses
            && *rules == namesake.rules
            && *limits == namesake.limits
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{DirectoryChange, Editor, read_acl_file};

    fn key() -> AclKey {
        AclKey::new(&[b'k'; 16]).unwrap()
    }

    /// Returns the users of a `plain_acl.yml`. Equal secrets are encrypted differently for each `changed_ms`.
    fn directory(file: &str, changed_ms: i64) -> Directory {
        let mut directory = Directory::default();
        let editor = Editor { directory: &directory, key: &key(), salt: changed_ms as u64 };
        let edits = read_acl_file(file).0.unwrap().edits(&editor).unwrap();
        directory.apply(DirectoryChange { base_version: 0, now_ms: changed_ms, edits });
        directory
    }

    fn names(directory: &Directory) -> Vec<&str> {
        directory.users().map(|user| user.name.as_str()).collect()
    }

    const BEFORE: &str = "globalWhiteRemoteAddresses: [10.0.0.1, 10.0.0.2]
accounts:
- {accessKey: demoted, secretKey: a-secret, admin: true}
- {accessKey: narrowed, secretKey: a-secret, defaultTopicPerm: PUB|SUB}
- {accessKey: removed, secretKey: a-secret}
- {accessKey: renewed, secretKey: a-secret}
- {accessKey: unchanged, secretKey: a-secret}";
    const AFTER: &str = "globalWhiteRemoteAddresses: [10.0.0.2]
accounts:
- {accessKey: created, secretKey: a-secret}
- {accessKey: demoted, secretKey: a-secret}
- {accessKey: narrowed, secretKey: a-secret, defaultTopicPerm: SUB}
- {accessKey: renewed, secretKey: another-secret}
- {accessKey: unchanged, secretKey: a-secret}";

    #[test]
    fn edits_in_parts_make_directories_equal() {
        let mut changed = directory(BEFORE, 1);
        let target = directory(AFTER, 2);
        let edits = changed.edits_towards(&target, &key());
        assert_eq!(edits.len(), 6, "the unchanged user needs no edit: {edits:?}");
        assert_eq!(Edit::split(edits.clone(), 100_000).len(), 1);
        let parts = Edit::split(edits, 1);
        assert_eq!(parts.len(), 6);
        for edits in parts {
            assert!(changed.apply(DirectoryChange { base_version: changed.version(), now_ms: 3, edits }));
        }
        assert_eq!(names(&changed), names(&target));
        assert_eq!(changed.edits_towards(&target, &key()), []);
    }

    #[test]
    fn only_later_changes_outdate_users_and_addresses() {
        let before = directory(BEFORE, 1);
        let after = directory(AFTER, 2);
        let kept = before.without_outdated([&after], &key());
        assert_eq!(names(&kept), ["unchanged"]);
        assert_eq!(kept.trusted_addresses(), after.trusted_addresses());
        let renewed = User { is_enabled: false, ..User::clone(after.user("renewed").unwrap()) };
        let edits = before.edits_disabling_outdated(&[&after], &key());
        assert!(edits.len() == 5 && edits.contains(&Edit::PutUser(renewed)), "{edits:?}");
        assert_eq!(kept.revision(), before.revision());
        assert_eq!(after.without_outdated([&before, &Directory::default()], &key()), after);
    }
}
