//! Remembers across restarts which users a node refuses because a broker group has missed their changes. After the restart,
//! the nodes that knew of these changes may be down.

use std::path::PathBuf;

use parking_lot::Mutex;
use raftmq_admin::MissedUsers;
use raftmq_world::World;

use crate::node::checked_file;
use crate::node::member::Member;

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
            member.node_dir().join(format!("refused-users-{}", checked_file::checksum_of(member.name())));
        let content = Mutex::new(checked_file::read(&*world.disk, &path));
        Self { world, path, content }
    }

    pub(super) fn get(&self) -> Option<MissedUsers> {
        self.content.lock().clone()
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
