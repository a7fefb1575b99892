//! How a broker group stores its [`RecentDeletions`](super::RecentDeletions) before an upgrade is finished. Earlier
//! releases refuse a table that they do not know, and a rollback has to stay possible. So the log and the checkpoints have
//! the deletions as *notes*. A note is a consumer offset in a system topic without messages, under a name that no consumer
//! group can have. A member of an earlier release keeps the notes like all offsets, and so it knows the deletions once
//! it is upgraded.

use std::collections::BTreeSet;

use raftmq_message::topic::OFFSET_MOVED_TOPIC;
use raftmq_world::hash::HashMap;

use super::offset_commit::OffsetCommit;
use super::recent_deletions::{Deletion, OffsetsByGroup, StartMark};

/// The name of a consumer group has no space. The length of the deleted name and that name follow this prefix.
const NOTE_PREFIX: &str = "deleted ";
const GENERATION_QUEUE: u32 = 0;
const UNWATCHED_QUEUE: u32 = 1;
/// Each mark takes one of the queue ids from this one on. The ids of lite topics are higher than all of them.
const FIRST_MARK_QUEUE: u32 = 2;
const MARK_QUEUES: u64 = 1 << 29;

/// One fact about a deleted name.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Note<'a> {
    /// The name was deleted. The other notes count only together with this one.
    Generation(u64),
    /// The broadcasting consumers are not watched in this generation.
    Unwatched(u64),
    Offset {
        group: &'a str,
        queue_id: u32,
        offset: u64,
    },
    Mark(StartMark),
}

impl<'a> Note<'a> {
    pub(crate) fn about(self, name: &str) -> OffsetCommit {
        let subject = format!("{NOTE_PREFIX}{} {name}", name.len());
        let commit = |group: String, queue_id: u32, offset: u64| OffsetCommit {
            group,
            topic: OFFSET_MOVED_TOPIC.to_owned(),
            queue_id,
            offset,
        };
        match self {
            Self::Generation(generation) => commit(subject, GENERATION_QUEUE, generation),
            Self::Unwatched(generation) => commit(subject, UNWATCHED_QUEUE, generation),
            Self::Offset { group, queue_id, offset } => {
                commit(format!("{subject} {group}"), queue_id, offset)
            }
            Self::Mark(mark) => {
                let number = u64::from_le_bytes(mark.0);
                commit(subject, FIRST_MARK_QUEUE + (number % MARK_QUEUES) as u32, number)
            }
        }
    }

    /// Returns the deleted name and the note; `None` for the offset of a consumer group.
    pub(super) fn read(commit: &'a OffsetCommit) -> Option<(&'a str, Self)> {
        let text = commit.group.strip_prefix(NOTE_PREFIX).filter(|_| commit.topic == OFFSET_MOVED_TOPIC)?;
        let (length, text) = text.split_once(' ')?;
        let (name, rest) = text.split_at_checked(length.parse().ok()?)?;
        let note = match (rest.strip_prefix(' '), commit.queue_id) {
            (Some(group), queue_id) => Self::Offset { group, queue_id, offset: commit.offset },
            (None, GENERATION_QUEUE) => Self::Generation(commit.offset),
            (None, UNWATCHED_QUEUE) => Self::Unwatched(commit.offset),
            (None, _) => Self::Mark(StartMark(commit.offset.to_le_bytes())),
        };
        Some((name, note))
    }

    pub(crate) fn of_offsets(offsets: &'a OffsetsByGroup) -> impl Iterator<Item = Self> {
        offsets.iter().flat_map(|(group, queues)| {
            queues.iter().map(move |(queue_id, offset)| Self::Offset {
                group,
                queue_id: *queue_id,
                offset: *offset,
            })
        })
    }
}

/// Returns all notes about a deletion.
pub(super) fn notes_of(deletion: &Deletion) -> impl Iterator<Item = OffsetCommit> {
    let unwatched = deletion.begun.is_none().then_some(Note::Unwatched(deletion.generation));
    let marks = deletion.begun.iter().flatten().copied().map(Note::Mark);
    let notes = [Note::Generation(deletion.generation)].into_iter().chain(unwatched).chain(marks);
    notes.chain(Note::of_offsets(&deletion.offsets)).map(|note| note.about(&deletion.name))
}

/// Returns the deletions that the notes among these offsets describe.
pub(super) fn deletions_in(commits: &[OffsetCommit]) -> Vec<Deletion> {
    let notes = || commits.iter().filter_map(Note::read);
    let mut deletions = Vec::new();
    let mut places = HashMap::default();
    for (name, note) in notes() {
        if let Note::Generation(generation) = note {
            places.insert(name, deletions.len());
            let begun = Some(BTreeSet::new());
            deletions.push(Deletion { name: name.to_owned(), generation, begun, ..Deletion::default() });
        }
    }
    for (name, note) in notes() {
        let Some(deletion) = places.get(name).and_then(|place| deletions.get_mut(*place)) else { continue };
        match note {
            Note::Unwatched(generation) if generation == deletion.generation => deletion.begun = None,
            Note::Generation(_) | Note::Unwatched(_) => {}
            Note::Offset { group, queue_id, offset } => {
                deletion.offsets.entry(group.to_owned()).or_default().insert(queue_id, offset);
            }
            Note::Mark(mark) => deletion.begun.iter_mut().for_each(|begun| begun.extend([mark])),
        }
    }
    deletions
}

#[cfg(test)]
mod tests {
    use raftmq_raft::{Change, FIRST_LEVEL, Table};

    use super::*;
    use crate::state::{
        DeletionCommand, NamedCommand, OffsetCommand, OffsetHolder, Offsets, RecentDeletions, Removal,
        Removals, State, Topic, Topics,
    };

    fn apply<T: Table>(state: &State, command: &T::Command) {
        state.tables().apply(Change::new::<T>(command).unwrap().as_bytes(), false).unwrap();
    }

    fn restarted(state: &State) -> State {
        let restarted = State::default();
        restarted.tables().restore(&state.tables().capture_images()().unwrap()).unwrap();
        restarted
    }

    fn broadcaster(client_id: &str) -> OffsetHolder<'_> {
        OffsetHolder { group: "G", client_id, topic: "T", queue_id: 0 }
    }

    fn notes() -> Vec<OffsetCommit> {
        let marks = ["first", "second"].map(|id| Note::Mark(StartMark::new(broadcaster(id), 700)));
        let notes = [Note::Offset { group: "G", queue_id: 0, offset: 50 }, Note::Generation(700)];
        notes.into_iter().chain(marks).map(|note| note.about("T")).collect()
    }

    /// Returns tables that have applied only commands of the first feature level, among them a deletion and two marks.
    fn after_a_deletion() -> State {
        let state = State::default();
        let commit = OffsetCommit { group: "G".into(), topic: "T".into(), queue_id: 0, offset: 50 };
        for topic in ["T", OFFSET_MOVED_TOPIC] {
            apply::<Topics>(&state, &NamedCommand::Put(Topic::new(topic, 1, 6)));
        }
        apply::<Offsets>(&state, &OffsetCommand::Commit(vec![commit]));
        apply::<Removals>(&state, &Removal::Topic("T".into()));
        let command = OffsetCommand::Commit(notes());
        assert_eq!(Offsets::level(&command), FIRST_LEVEL);
        apply::<Offsets>(&state, &command);
        state
    }

    fn assert_knows_the_deletion(state: &State) {
        let recent = &state.removals.recent;
        assert_eq!((recent.old_offset("G", "T", 0), state.offsets.count()), (Some(50), 0));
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
    fn checkpoint_has_only_the_tables_of_earlier_releases() {
        let count = |state: State| state.tables().capture_images()().unwrap().len();
        assert_eq!(count(after_a_deletion()), count(State::default()));
    }

    #[test]
    fn member_knows_a_deletion_that_it_has_applied_with_an_earlier_release() {
        let earlier = State::default();
        apply::<Topics>(&earlier, &NamedCommand::Put(Topic::new(OFFSET_MOVED_TOPIC, 1, 6)));
        // An earlier release stores the notes as offsets, also those of a deletion that has failed.
        earlier.offsets.commit(&notes());
        earlier.offsets.commit(&[Note::Offset { group: "G", queue_id: 0, offset: 9 }.about("kept")]);
        assert_eq!(earlier.offsets.count(), 5);
        let upgraded = restarted(&earlier);
        assert_knows_the_deletion(&upgraded);
        assert!(!upgraded.removals.recent.has("kept"));
        assert_eq!(upgraded.offsets.count(), 0);
    }

    #[test]
    fn notes_keep_any_name_and_all_parts_of_a_deletion() {
        let offsets = [("a group".to_owned(), [(0, 7), (1, 8)].into())].into();
        let deletion = Deletion { name: "%LMQ% 3 ü".into(), offsets, generation: 2, ..Deletion::default() };
        assert_eq!(deletions_in(&Vec::from_iter(notes_of(&deletion))), [deletion]);
    }
}
