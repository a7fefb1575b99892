//! The changes of users that a broker group has missed while it was away.

use std::collections::BTreeSet;

use raftmq_access::Directory;
use serde::{Deserialize, Serialize};

/// Says whether a broker group has made all changes of users that the journal of its cluster has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum UserLag {
    /// The broker group is the first broker group, or it follows no journal at the moment.
    Unconcerned,
    UpToDate,
    Behind(MissedUsers),
    /// The first broker group has no leader that answers, and no other member knows of a missed change.
    Unknown,
}

/// The answer to the question which changes of users a member has missed before its start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MissedUsersAnswer {
    /// The cluster has no broker group that could serve while the first broker group is down.
    Unneeded,
    Given(MissedUsers),
    /// No up-to-date member answers.
    Missing,
}

/// The users that have changed after some revision of the journal, as far as that is known.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct MissedUsers {
    /// The broker group that keeps the journal, and whose users are right.
    #[serde(rename = "home")]
    pub first_group: String,
    /// A broker group that has reached this revision of the journal has all these changes.
    pub revision: u64,
    pub names: BTreeSet<String>,
    /// True after an import or a copy, which may have changed any user.
    pub are_all_affected: bool,
}

impl MissedUsers {
    pub fn is_empty(&self) -> bool {
        self.names.is_empty() && !self.are_all_affected
    }

    /// Returns true if a broker group at this revision of the journal lacks some of these changes.
    pub fn concerns(&self, followed: u64) -> bool {
        followed < self.revision
    }

    pub fn absorb(&mut self, other: Self) {
        self.revision = self.revision.max(other.revision);
        self.names.extend(other.names);
        self.are_all_affected |= other.are_all_affected;
    }

    /// Adds the users of `all` that `kept` lacks.
    pub fn add_difference(&mut self, all: &Directory, kept: &Directory) {
        self.names
            .extend(all.users().map(|user| &user.name).filter(|name| kept.user(name).is_none()).cloned());
    }

    /// Returns the users that the missed changes leave alone.
    pub fn unaffected(&self, users: &Directory) -> Directory {
        if self.are_all_affected { Directory::default() } else { users.without_users(&self.names) }
    }
}
