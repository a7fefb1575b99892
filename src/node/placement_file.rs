//! The file `layout` in a node's directory. With it, the node starts its members although nobody can tell it the layout,
//! and completes a deletion that a crash has interrupted.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;
use std::sync::Arc;

use raftmq_cluster::layout::Layout;
use raftmq_raft::stored_group_id;
use raftmq_world::Disk;
use serde::{Deserialize, Serialize};

use crate::config::BrokerArgs;
use crate::node::checked_file;
use crate::node::member_config::{GROUPS_DIR, member_dir};

const FILE_NAME: &str = "layout";

/// The directories of a member, as `docs/internals/storage.md` lists them.
const MEMBER_DIRS: [&str; 7] =
    ["commitlog", "consumequeue", "index", "timer", "producer-keys", "children", "bases"];
/// The files of a member, without the endings of their copies. The file `identity` goes last.
const MEMBER_FILES: [&str; 13] = [
    "dispatched",
    "begin",
    "marks",
    "reused",
    "reserve",
    "lost",
    "metadata",
    "votes",
    "member",
    "retired",
    "peers",
    "clock",
    "identity",
];

#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub(crate) struct PlacementFile {
    pub(super) layout: Option<Layout>,
    /// The broker groups of the layout for which this node has had a member, and still has the data.
    pub(super) held: BTreeMap<String, HeldGroup>,
    /// The broker groups whose data may be deleted in part.
    pub(super) deleting: BTreeSet<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub(super) struct HeldGroup {
    pub(super) generation: u64,
    pub(super) port: u16,
}

impl PlacementFile {
    /// A missing or corrupt file says nothing. The node then gets the layout from the cluster, and deletes no data that
    /// it has from before.
    pub(crate) fn read(disk: &dyn Disk, dir: &Path) -> Self {
        let mut file: Self = checked_file::read(disk, &dir.join(FILE_NAME)).unwrap_or_default();
        // A copy must not find the nodes of its original.
        if let Some(id) = stored_group_id(disk, dir).filter(|id| id.is_copy()) {
            file.layout = file.layout.map(|layout| layout.for_first_group(&id.to_string()));
        }
        file
    }

    pub(crate) fn has_several_groups(&self) -> bool {
        self.layout.as_ref().is_some_and(|layout| !layout.followers().is_empty())
    }

    pub(super) fn write(&self, disk: &dyn Disk, dir: &Path) -> io::Result<()> {
        checked_file::write(disk, &dir.join(FILE_NAME), self)
    }

    pub(crate) fn shared_layout(&self) -> Option<Arc<Layout>> {
        self.layout.clone().map(Arc::new)
    }
}

/// Returns the broker groups of which a member has been started in the node's directory, or restored there.
pub(super) fn groups_with_data(disk: &dyn Disk, args: &BrokerArgs) -> BTreeSet<String> {
    let dirs = disk.list(&args.dir.join(GROUPS_DIR)).unwrap_or_default();
    let names = dirs.iter().filter_map(|dir| Some(dir.file_name()?.to_str()?.to_owned()));
    let has_data = |name: &String| !matches!(disk.read(&member_dir(args, name).join("identity")), Ok(None));
    names.chain([args.broker_name.clone()]).filter(has_data).collect()
}

/// Deletes the data of a member that has stopped. The first broker group shares its directory with the node, so only the
/// member's own entries are deleted there.
pub(super) fn delete_member_data(disk: &dyn Disk, dir: &Path, node_dir: &Path) -> io::Result<()> {
    if dir != node_dir {
        return disk.remove_all(dir);
    }
    for name in MEMBER_DIRS {
        disk.remove_all(&dir.join(name))?;
    }
    let entries = disk.list(dir)?;
    for name in MEMBER_FILES {
        for path in entries.iter().filter(|path| path.file_stem().is_some_and(|stem| stem == name)) {
            disk.remove(path)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use raftmq_world::World;

    use super::*;

    #[test]
    fn corrupt_file_is_never_believed() {
        let dir = tempfile::tempdir().unwrap();
        let disk = World::system().disk;
        let file = PlacementFile { deleting: ["broker-b".to_owned()].into(), ..PlacementFile::default() };
        file.write(&*disk, dir.path()).unwrap();
        assert_eq!(PlacementFile::read(&*disk, dir.path()), file);
        let content = std::fs::read(dir.path().join(FILE_NAME)).unwrap();
        for at in 0..content.len() {
            let mut changed = content.clone();
            changed[at] ^= 1;
            assert!(checked_file::parse::<PlacementFile>(&changed).is_err(), "byte {at}");
        }
    }
}
