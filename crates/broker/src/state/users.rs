//! The table of users with their permissions. Their secrets are encrypted before they are proposed, so this table needs no key.

use std::sync::Arc;

use raftmq_access::{Directory, DirectoryChange};
use raftmq_raft::{FeatureLevel, Table};
use raftmq_store::StoreError;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum UserCommand {
    Change(DirectoryChange),
}

#[derive(Debug, Default)]
pub struct Users {
    directory: watch::Sender<Arc<Directory>>,
}

impl Users {
    /// The feature level that all members must support before this table can be used.
    pub const FEATURE_LEVEL: FeatureLevel = 5;

    pub fn directory(&self) -> Arc<Directory> {
        self.directory.borrow().clone()
    }

    /// Returns a receiver that is notified of every change.
    pub fn subscribe(&self) -> watch::Receiver<Arc<Directory>> {
        self.directory.subscribe()
    }
}

impl Table for Users {
    const ID: u8 = 12;
    const NAME: &'static str = "users";
    const IMAGE_VERSION: u8 = 1;
    type Command = UserCommand;
    /// False if the change was made for an earlier version of the table, and so was not applied.
    type Outcome = bool;
    type Image = Directory;

    fn level(_: &UserCommand) -> FeatureLevel {
        Self::FEATURE_LEVEL
    }

    fn apply(&self, UserCommand::Change(change): UserCommand) -> Result<bool, StoreError> {
        Ok(self.directory.send_if_modified(|directory| Arc::make_mut(directory).apply(change)))
    }

    fn has_image(&self) -> bool {
        self.directory().version() > 0
    }

    fn capture_image(&self) -> impl FnOnce() -> Directory + Send + Sync + 'static {
        let directory = self.directory();
        move || Arc::unwrap_or_clone(directory)
    }

    fn restore(&self, directory: Directory) -> Result<(), StoreError> {
        self.directory.send_replace(Arc::new(directory));
        Ok(())
    }
}
