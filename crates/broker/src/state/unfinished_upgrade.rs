//! How a broker group stores its [`RecentDeletions`](super::RecentDeletions) before an upgrade is finished. Earlier
//! releases refuse a table that they do not know, and a rollback has to stay possible. So the deletions travel in two
//! places of the table of offsets that these releases read and ignore:
//!
//! * In a checkpoint, the deletions follow the image of the offsets, as an [`Appendix`].
//! * In the log, the marks of broadcasting consumers are ends of resets for a consumer group without a name.

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::applied_reset::AppliedReset;
use super::recent_deletions::{BroadcasterMark, Deletion};

/// The deletions at the end of an image. An empty appendix has no bytes, so that the image is that of earlier releases.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Appendix(pub(super) Vec<Deletion>);

impl Serialize for Appendix {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if self.0.is_empty() { serializer.serialize_unit() } else { self.0.serialize(serializer) }
    }
}

impl<'de> Deserialize<'de> for Appendix {
    /// A checksum covers the image, so an error here means that the image ends without an appendix.
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Ok(Self(Vec::deserialize(deserializer).unwrap_or_default()))
    }
}

/// Returns ends of resets that carry the marks for a deleted name, and that change nothing in an earlier release.
pub(crate) fn resets_for_marks(name: &str, marks: &[BroadcasterMark]) -> Vec<AppliedReset> {
    let carrier = |(index, mark): (usize, &BroadcasterMark)| AppliedReset {
        group: String::new(),
        topic: if index == 0 { name.to_owned() } else { String::new() },
        queue_id: 0,
        number: u64::from_le_bytes(mark.0),
    };
    marks.iter().enumerate().map(carrier).collect()
}

/// Returns the deleted name and the marks if these resets come from [`resets_for_marks`].
pub(super) fn marks_in(resets: &[AppliedReset]) -> Option<(&str, Vec<BroadcasterMark>)> {
    let first = resets.first().filter(|first| first.group.is_empty())?;
    Some((&first.topic, resets.iter().map(|reset| BroadcasterMark(reset.number.to_le_bytes())).collect()))
}

#[cfg(test)]
mod tests {
    use raftmq_raft::{Change, FIRST_LEVEL, Table};

    use super::*;
    use crate::state::{
        Broadcaster, DeletionCommand, NamedCommand, OffsetCommand, OffsetCommit, Offsets, RecentDeletions,
        Removal, Removals, State, Topic, Topics,
    };

    fn apply<T: Table>(state: &State, command: &T::Command) {
        state.tables().apply(Change::new::<T>(command).unwrap().as_bytes(), false).unwrap();
    }

    fn restarted(state: &State) -> State {
        let restarted = State::default();
        restarted.tables().restore(&state.tables().capture_images()().unwrap()).unwrap();
        restarted
    }

    fn broadcaster(client_id: &str) -> Broadcaster<'_> {
        Broadcaster { group: "G", client_id, topic: "T", queue_id: 0 }
    }

    /// Returns tables that have applied only commands of the first feature level, among them a deletion and two marks.
    fn after_a_deletion() -> State {
        let state = State::default();
        let commit = OffsetCommit { group: "G".into(), topic: "T".into(), queue_id: 0, offset: 50 };
        apply::<Topics>(&state, &NamedCommand::Put(Topic::new("T", 1, 6)));
        apply::<Offsets>(&state, &OffsetCommand::Commit(vec![commit]));
        apply::<Removals>(&state, &Removal::Topic("T".into()));
        let marks = ["first", "second"].map(|client_id| BroadcasterMark::new(broadcaster(client_id), 1));
        let command = OffsetCommand::ClearResets(resets_for_marks("T", &marks));
        assert_eq!(Offsets::level(&command), FIRST_LEVEL);
        apply::<Offsets>(&state, &command);
        state
    }

    fn assert_knows_the_deletion(state: &State) {
        let recent = &state.removals.recent;
        assert_eq!(recent.old_offset("G", "T", 0), Some(50));
        assert_eq!(
            ["first", "second", "third"].map(|id| recent.awaits(broadcaster(id))),
            [false, false, true]
        );
    }

    #[test]
    fn deletion_survives_restarts_before_and_after_the_upgrade_is_finished() {
        let state = restarted(&after_a_deletion());
        assert_knows_the_deletion(&state);
        apply::<RecentDeletions>(&state, &DeletionCommand::Topic);
        let state = restarted(&state);
        assert!(state.removals.recent.has_image());
        assert_knows_the_deletion(&state);
    }

    #[test]
    fn snapshot_from_before_the_upgrade_replaces_the_deletions_of_a_member() {
        let member = State::default();
        apply::<RecentDeletions>(&member, &DeletionCommand::Topic);
        apply::<Removals>(&member, &Removal::Topic("other".into()));
        member.tables().restore(&after_a_deletion().tables().capture_images()().unwrap()).unwrap();
        assert_knows_the_deletion(&member);
        assert!(!member.removals.recent.has("other"));
    }

    #[test]
    fn checkpoint_has_the_tables_of_earlier_releases_and_begins_as_theirs() {
        let images = after_a_deletion().tables().capture_images()().unwrap();
        let without_deletion = State::default().tables().capture_images()().unwrap();
        assert_eq!(images.len(), without_deletion.len());
        let offsets = |images: &[raftmq_raft::TableImage]| {
            images.iter().find(|image| image.table == Offsets::ID).unwrap().content.clone()
        };
        assert!(offsets(&images).starts_with(&offsets(&without_deletion)));
    }
}
