//! The table of consumer groups without members, with the time at which each became unused.
//!
//! The leader adds groups that have no members. A heartbeat of a new member removes its group from the table,
//! and so does the group's deletion.

use std::collections::BTreeMap;

use parking_lot::RwLock;
use raftmq_raft::{FeatureLevel, Table};
use raftmq_store::StoreError;
use serde::{Deserialize, Serialize};

/// A command that changes the table of consumer groups without members.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum UnusedGroupCommand {
    /// Adds groups without members. Groups that are already in the table keep their earlier time.
    Add {
        /// The time at which the leader found the groups without members, in ms since the epoch.
        since_ms: i64,
        /// Names of the groups.
        groups: Vec<String>,
    },
    /// Removes groups that have members again or were deleted.
    Forget(Vec<String>),
}

/// Unused groups by name, with the time at which each became unused.
#[derive(Debug, Default)]
pub struct UnusedGroups(RwLock<BTreeMap<String, i64>>);

impl UnusedGroups {
    /// Returns true if the consumer group is recorded as unused.
    pub fn has(&self, group: &str) -> bool {
        self.since_ms(group).is_some()
    }

    /// Returns the time at which a group became unused, in ms since the epoch.
    pub fn since_ms(&self, group: &str) -> Option<i64> {
        self.0.read().get(group).copied()
    }
}

impl Table for UnusedGroups {
    const ID: u8 = 11;
    const NAME: &'static str = "unused groups";
    const IMAGE_VERSION: u8 = 1;
    type Command = UnusedGroupCommand;
    type Outcome = ();
    type Image = BTreeMap<String, i64>;

    fn level(_: &UnusedGroupCommand) -> FeatureLevel {
        4
    }

    fn apply(&self, command: UnusedGroupCommand) -> Result<(), StoreError> {
        let mut unused = self.0.write();
        match command {
            UnusedGroupCommand::Add { since_ms, groups } => {
                for group in groups {
                    unused.entry(group).or_insert(since_ms);
                }
            }
            UnusedGroupCommand::Forget(groups) => {
                for group in &groups {
                    unused.remove(group);
                }
            }
        }
        Ok(())
    }

    fn has_image(&self) -> bool {
        !self.0.read().is_empty()
    }

    fn capture_image(&self) -> impl FnOnce() -> BTreeMap<String, i64> + Send + Sync + 'static {
        let unused = self.0.read().clone();
        move || unused
    }

    fn restore(&self, unused: BTreeMap<String, i64>) -> Result<(), StoreError> {
        *self.0.write() = unused;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn group_keeps_its_earliest_time_until_it_is_used() {
        let table = UnusedGroups::default();
        let add = |since_ms, groups: &[&str]| {
            let groups = groups.iter().map(|group| (*group).to_owned()).collect();
            table.apply(UnusedGroupCommand::Add { since_ms, groups }).unwrap();
        };
        assert!(!table.has_image());
        add(10, &["a", "b"]);
        add(20, &["a", "c"]);
        table.apply(UnusedGroupCommand::Forget(vec!["b".into(), "never there".into()])).unwrap();
        let restored = UnusedGroups::default();
        restored.restore(table.capture_image()()).unwrap();
        assert_eq!(["a", "b", "c"].map(|group| restored.since_ms(group)), [Some(10), None, Some(20)]);
        add(30, &["b"]);
        assert_eq!(table.since_ms("b"), Some(30));
    }
}
