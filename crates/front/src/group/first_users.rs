//! Decides which users a broker group gets if it has never had any.
//!
//! `initial_acl_file` describes the first day of a cluster, and may have accounts and secrets that were revoked long ago. So a
//! broker group imports the file only if it knows that the cluster has no users. In doubt, it waits.

use raftmq_access::{AclKey, Directory};

use crate::group::user_lookup::UsersByGroup;

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum FirstUsers {
    /// These users are on every other broker group that has users, with the same secrets and rights. A user on which the
    /// groups disagree is left out, because one of them may have missed a revocation.
    OfCluster(Directory),
    /// The cluster has no users, so `initial_acl_file` applies.
    OfFile,
    /// The cluster may have users that cannot be fetched now, for this reason.
    Unknown(String),
}

impl FirstUsers {
    pub(crate) fn decide(found: &UsersByGroup, key: &AclKey) -> Self {
        if !found.is_complete() {
            return Self::Unknown(found.gaps.join(", and "));
        }
        let mut directories = found.answered.values().filter(|users| users.version() > 0);
        if let Some(first) = directories.next() {
            let shared =
                directories.fold(Directory::clone(first), |shared, other| shared.shared_with(other, key));
            return Self::OfCluster(shared);
        }
        match &found.name_server_with_users {
            Some(address) => Self::Unknown(format!(
                "the name server {address} knows that this cluster has users, but no broker group that \
                 stores the users is running (if those groups are permanently lost, restart that name \
                 server)"
            )),
            None => Self::OfFile,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use raftmq_access::{DirectoryChange, Editor, UserUpdate};

    use super::*;

    fn key() -> AclKey {
        AclKey::new(&[b'k'; 16]).unwrap()
    }

    /// Returns a directory with users that are given as `NAME:SECRET`.
    fn directory(tokens: &[&str]) -> Arc<Directory> {
        let mut directory = Directory::default();
        let editor = Editor { directory: &directory, key: &key(), salt: tokens.len() as u64 };
        let create = |token: &&str| {
            let (name, secret) = token.split_once(':').unwrap();
            editor.create_user(name, UserUpdate { secret: Some(secret), ..UserUpdate::default() }).unwrap()
        };
        let edits = tokens.iter().map(create).collect();
        directory.apply(DirectoryChange { base_version: 0, now_ms: 1, edits });
        Arc::new(directory)
    }

    #[test]
    fn new_group_gets_only_the_users_on_which_all_groups_agree() {
        let mut found = UsersByGroup::default();
        found.answered.insert("a".into(), directory(&["admin:first", "removed:secret", "shop:secret"]));
        found.answered.insert("b".into(), directory(&["admin:second", "shop:secret"]));
        found.answered.insert("new".into(), Arc::default());
        let FirstUsers::OfCluster(users) = FirstUsers::decide(&found, &key()) else { panic!("no copy") };
        assert_eq!(Vec::from_iter(users.users().map(|user| &user.name)), ["shop"]);
    }

    #[test]
    fn file_applies_only_if_nothing_hints_at_other_users() {
        let mut found = UsersByGroup::default();
        found.answered.insert("new".into(), Arc::default());
        assert_eq!(FirstUsers::decide(&found, &key()), FirstUsers::OfFile);
        found.name_server_with_users = Some("names:9876".into());
        assert!(matches!(FirstUsers::decide(&found, &key()), FirstUsers::Unknown(_)));
        found.answered.insert("a".into(), directory(&["admin:first"]));
        found.gaps.push("no leader of b answers".into());
        assert_eq!(FirstUsers::decide(&found, &key()), FirstUsers::Unknown("no leader of b answers".into()));
    }
}
