//! The replicated table of members: their addresses, the highest feature level that each can read, and the group's feature level.
//!
//! A feature level is a format version of the table changes in the log. A change may be proposed once the group has reached the
//! level that the change needs. The level rises when all members have reported that they can read the next one and the upgrade
//! is declared finished. From then on, a member with an older release gets an error when it connects or starts, so it never meets
//! an entry that it cannot read.

use std::collections::BTreeMap;

use parking_lot::RwLock;
use raftmq_store::StoreError;
use serde::{Deserialize, Serialize};

use crate::tables::table::{FIRST_LEVEL, FeatureLevel, Table};

/// The addresses of a member, and the highest feature level that it can read.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberInfo {
    pub id: u64,
    /// The member's Raft id. Unlike the node id `id`, it changes when the node's data directory is replaced.
    pub raft_id: u64,
    /// Identifies the member's last run: the number of starts from its data directory, and a random number chosen at startup.
    pub boot: (u64, u64),
    /// Address for other members, as `host:port`.
    pub raft: String,
    /// Address for clients, as `ip:port`.
    pub client: String,
    /// Address of the admin API, as `ip:port`.
    pub admin: String,
    /// The highest feature level that the member can read.
    pub max_feature_level: FeatureLevel,
}

/// A change to the member table.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum MembersCommand {
    /// Stores the information that a member has reported about itself, replacing any earlier entry for its node.
    Put(MemberInfo),
    /// Raises the group's feature level. All members can read changes of this level.
    RaiseLevel(FeatureLevel),
}

/// The member table in a checkpoint.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MembersImage {
    members: Vec<MemberInfo>,
    level: FeatureLevel,
}

impl Default for MembersImage {
    fn default() -> Self {
        Self { members: Vec::new(), level: FIRST_LEVEL }
    }
}

/// The member table as this member has applied it. It contains all members that have reported their addresses.
#[derive(Debug)]
pub(crate) struct Members {
    node_id: u64,
    /// The highest feature level that this member can read.
    pub(crate) max_feature_level: FeatureLevel,
    state: RwLock<MembersState>,
    /// Held from choosing a command until it is applied, so that a lower level never follows a higher one into the log.
    pub(crate) proposal_lock: tokio::sync::Mutex<()>,
}

#[derive(Debug)]
struct MembersState {
    members: BTreeMap<u64, MemberInfo>,
    level: FeatureLevel,
}

impl Members {
    pub(crate) fn new(node_id: u64, max_feature_level: FeatureLevel) -> Self {
        Self {
            node_id,
            max_feature_level,
            state: RwLock::new(MembersState { members: BTreeMap::new(), level: FIRST_LEVEL }),
            proposal_lock: tokio::sync::Mutex::default(),
        }
    }

    /// Returns the reason if this member's release is too old for the group.
    pub(crate) fn too_old_reason(&self) -> Option<String> {
        too_old_reason(self.node_id, self.max_feature_level, self.level())
    }

    /// All members in the table, by node id.
    pub(crate) fn all(&self) -> BTreeMap<u64, MemberInfo> {
        self.state.read().members.clone()
    }

    /// Returns the member with the node id `id`.
    pub(crate) fn get(&self, id: u64) -> Option<MemberInfo> {
        self.state.read().members.get(&id).cloned()
    }

    /// The group's feature level, which every member can read.
    pub(crate) fn level(&self) -> FeatureLevel {
        self.state.read().level
    }
}

/// Returns the highest feature level that all these members can read; `None` if one of them has not reported its level
/// yet.
pub(crate) fn common_level(
    ids: impl IntoIterator<Item = u64>,
    members: &BTreeMap<u64, MemberInfo>,
) -> Option<FeatureLevel> {
    let max_feature_level: Option<Vec<_>> =
        ids.into_iter().map(|id| members.get(&id).map(|member| member.max_feature_level)).collect();
    max_feature_level?.into_iter().min()
}

/// Returns the reason if a member's release is too old for a group at this feature level.
pub(crate) fn too_old_reason(
    node_id: u64,
    max_feature_level: FeatureLevel,
    level: FeatureLevel,
) -> Option<String> {
    (max_feature_level < level).then(|| {
        format!(
            "the release on node {node_id} is too old: it reads changes up to feature level \
             {max_feature_level}, and the broker group is at level {level}; install the other members' \
             release"
        )
    })
}

impl Table for Members {
    const ID: u8 = 0;
    const NAME: &'static str = "members";
    const IMAGE_VERSION: u8 = 1;
    type Command = MembersCommand;
    type Outcome = ();
    type Image = MembersImage;

    fn level(_: &MembersCommand) -> FeatureLevel {
        FIRST_LEVEL
    }

    fn apply(&self, command: MembersCommand) -> Result<(), StoreError> {
        let mut state = self.state.write();
        match command {
            MembersCommand::Put(member) => drop(state.members.insert(member.id, member)),
            MembersCommand::RaiseLevel(level) if level < state.level => {
                let before = state.level;
                return Err(StoreError::Divergence(format!(
                    "cannot go back to feature level {level} from level {before}"
                )));
            }
            MembersCommand::RaiseLevel(level) => {
                match too_old_reason(self.node_id, self.max_feature_level, level) {
                    // The other members raised the level while this one was absent. It cannot read the following
                    // entries.
                    Some(reason) => return Err(StoreError::Illegal(reason)),
                    None => state.level = level,
                }
            }
        }
        Ok(())
    }

    fn capture_image(&self) -> impl FnOnce() -> MembersImage + Send + Sync + 'static {
        let state = self.state.read();
        let image = MembersImage { members: state.members.values().cloned().collect(), level: state.level };
        move || image
    }

    fn restore(&self, image: MembersImage) -> Result<(), StoreError> {
        let members = image.members.into_iter().map(|member| (member.id, member)).collect();
        *self.state.write() = MembersState { members, level: image.level };
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tables::table::Change;

    fn member(id: u64, max_feature_level: FeatureLevel) -> MemberInfo {
        MemberInfo {
            id,
            raft_id: 9,
            boot: (2, 5),
            raft: "r:0".into(),
            client: "c:1".into(),
            admin: "a:2".into(),
            max_feature_level,
        }
    }

    #[test]
    fn feature_level_is_the_lowest_maximum_once_all_members_are_known() {
        let members: BTreeMap<_, _> = [member(1, 3), member(2, 2)].map(|member| (member.id, member)).into();
        assert_eq!(common_level([1, 2], &members), Some(2));
        assert_eq!(common_level([1], &members), Some(3));
        assert_eq!((common_level([1, 2, 3], &members), common_level([], &members)), (None, None));
        assert_eq!(too_old_reason(2, 2, 2), None);
        let reason = too_old_reason(2, 1, 2).unwrap();
        assert!(
            reason.contains("node 2") && reason.contains("level 1") && reason.contains("level 2"),
            "{reason}"
        );
    }

    #[test]
    fn feature_level_never_falls() {
        let members = Members::new(1, 3);
        members.apply(MembersCommand::RaiseLevel(3)).unwrap();
        assert!(matches!(members.apply(MembersCommand::RaiseLevel(2)), Err(StoreError::Divergence(_))));
        assert_eq!(members.level(), 3);
    }

    #[test]
    fn outdated_member_is_stopped_by_a_logged_level_raise() {
        let members = Members::new(7, 1);
        let reason = members.apply(MembersCommand::RaiseLevel(2)).unwrap_err().to_string();
        assert!(reason.contains("node 7") && reason.contains("up to feature level 1"), "{reason}");
        assert_eq!(members.level(), 1);
    }

    /// The encoding in logs and checkpoints has to stay the same.
    #[test]
    fn member_commands_and_image_keep_their_encoding() {
        let bytes = |command| Change::new::<Members>(&command).unwrap().as_bytes().to_vec();
        assert_eq!(
            bytes(MembersCommand::Put(member(3, 1))),
            b"\x01\x00\x12\0\0\0\x00\x03\x09\x02\x05\x03r:0\x03c:1\x03a:2\x01"
        );
        assert_eq!(bytes(MembersCommand::RaiseLevel(2)), b"\x01\x00\x02\0\0\0\x01\x02");
        let members = Members::new(1, 1);
        members.apply(MembersCommand::Put(member(3, 1))).unwrap();
        let image =
            bincode::serde::encode_to_vec(members.capture_image()(), bincode::config::standard()).unwrap();
        assert_eq!(image, b"\x01\x03\x09\x02\x05\x03r:0\x03c:1\x03a:2\x01\x01");
    }
}
