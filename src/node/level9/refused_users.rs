//! Remembers across restarts which users a node refuses because a broker group has missed their changes. After the restart,
//! the nodes that knew of these changes may be down.

use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use raftmq_cluster::level9::MissedUsers;
use raftmq_world::World;

use crate::node::checked_file;
use crate::node::member::Member;

const FILE_PREFIX: &str = "refused-users-";

/// The file `refused-users-HASH` of one member. It exists only while that member refuses users for this reason.
pub(super) struct RefusedUsers {
    world: World,
    path: PathBuf,
    content: Mutex<Option<MissedUsers>>,
}

impl RefusedUsers {
    pub(super) fn read(member: &Member) -> Self {
        let world = member.process().world().clone();
        // The name of a broker group may not be a valid name of a file.
        let path =
            member.node_dir().join(format!("{FILE_PREFIX}{}", checked_file::checksum_of(member.name())));
        let content = Mutex::new(checked_file::read(&*world.disk, &path));
        Self { world, path, content }
    }

    pub(super) fn get(&self) -> Option<MissedUsers> {
        self.content.lock().clone()
    }

    /// Returns the content of the files of all members of this node.
    pub(super) async fn of_all_members(&self) -> Vec<MissedUsers> {
        let disk = self.world.disk.clone();
        let dir = self.path.parent().map(Path::to_owned).unwrap_or_default();
        let read = move || {
            let is_wanted = |path: &&PathBuf| {
                path.extension().is_none()
                    && path.file_name().is_some_and(|name| name.to_string_lossy().starts_with(FILE_PREFIX))
            };
            let paths = disk.list(&dir).unwrap_or_default();
            paths.iter().filter(is_wanted).filter_map(|path| checked_file::read(&*disk, path)).collect()
        };
        self.world.threads.run(read).await.unwrap_or_default()
    }

    /// Writes the file, or removes it for `None`.
    pub(super) async fn set(&self, refused: Option<MissedUsers>) {
        if std::mem::replace(&mut *self.content.lock(), refused.clone()) == refused {
            return;
        }
        let disk = self.world.disk.clone();
        let path = self.path.clone();
        let store = move || match refused {
            Some(refused) => checked_file::write(&*disk, &path, &refused),
            None => disk.remove(&path),
        };
        if let Some(Err(error)) = self.world.threads.run(store).await {
            tracing::warn!(event = "no-users", "cannot update {}: {error}", self.path.display());
        }
    }
}
