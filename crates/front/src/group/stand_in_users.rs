//! The users with which a member checks logins while its own table of users may be outdated.

use std::sync::Arc;

use raftmq_access::{AclKey, Directory};
use tokio::sync::watch;

/// Holds users that stand in for a member's own table, or nothing while that table is current. The node keeps this value
/// across restarts of the member, because its HTTP port and its name server check logins while the member is down.
#[derive(Debug, Default)]
pub struct StandInUsers(watch::Sender<Option<Arc<Directory>>>);

impl StandInUsers {
    /// Returns `None` while the member's own table is in use.
    pub fn get(&self) -> Option<Arc<Directory>> {
        self.0.borrow().clone()
    }

    /// Stops using the member's own table. If other users stand in for it already, they stay.
    pub fn begin(&self, users: Arc<Directory>) {
        self.0.send_if_modified(|stand_in| {
            let is_new = stand_in.is_none();
            stand_in.get_or_insert(users);
            is_new
        });
    }

    /// Replaces the users that stand in. It has no effect if the member's own table is in use again.
    pub fn replace(&self, users: Arc<Directory>) {
        self.0.send_if_modified(|stand_in| match stand_in {
            Some(present) if *present != users => {
                *present = users;
                true
            }
            _ => false,
        });
    }

    /// Keeps only those logins and rights of the users that stand in which `table` has too.
    pub fn narrow(&self, table: &Directory, key: &AclKey) {
        self.0.send_if_modified(|stand_in| {
            stand_in.as_mut().map(|users| *users = Arc::new(users.shared_with(table, key))).is_some()
        });
    }

    /// Returns to the member's own table.
    pub fn end(&self) {
        self.0.send_if_modified(|stand_in| stand_in.take().is_some());
    }

    pub(crate) fn subscribe(&self) -> watch::Receiver<Option<Arc<Directory>>> {
        self.0.subscribe()
    }
}
