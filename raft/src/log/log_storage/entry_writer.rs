//! Appends openraft's entries to the CommitLog.
//!
//! A *frame* is a log entry as stored on disk. A *change* is a set of commands for the replicated tables, such as topics or
//! offsets.

use std::sync::Arc;

use bytes::BytesMut;
use raftmq_store::{EntryId, FRAME_HEADER_BYTES, FrameKind, MessagePosition, NewEntry, Store, StoreError};

use crate::api::ProposeError;
use crate::clock::Clocks;
use crate::state::member_identity::MemberIdentity;
use crate::tables::table::Change;
use crate::types::{
    AppendedEntry, ChangeProposal, Entry, Frame, FrameBytes, Membership, MessageProposal, Payload, Proposal,
    decode_membership, encode_membership, entry_id,
};

/// Appends entries to the store: this member's own proposals while it leads, and the leader's frames while it follows.
#[derive(Clone)]
pub(super) struct EntryWriter {
    pub(super) store: Arc<Store>,
    pub(super) member_identity: Arc<MemberIdentity>,
    pub(super) clocks: Arc<Clocks>,
}

impl EntryWriter {
    pub(super) fn append(&self, entry: Entry) -> Result<(), StoreError> {
        let id = entry_id(&entry.log_id);
        match entry.payload {
            Payload::Frame(frame) => self.append_frame(id, &frame),
            Payload::Blank => self.append_blank(id),
            Payload::Membership(membership) => self.append_membership(id, &membership),
            Payload::Proposal(Proposal::Change(proposal)) => self.append_change(id, &proposal),
            Payload::Proposal(Proposal::Messages(proposal)) => self.append_messages(id, proposal),
        }
    }

    /// Appends a frame that a leader sent. A membership entry is decoded first, so that an unreadable one never enters the log.
    fn append_frame(&self, id: EntryId, frame: &Frame) -> Result<(), StoreError> {
        if frame.kind == FrameKind::Membership {
            let (group, _) = decode_membership(frame.payload()).map_err(StoreError::Illegal)?;
            if let Some(own) = self.member_identity.group().filter(|own| !own.is_related(group)) {
                return Err(StoreError::Divergence(format!(
                    "the leader sent an entry of broker group {group}, but this log belongs to broker group \
                     {own}"
                )));
            }
        }
        match &frame.bytes {
            FrameBytes::Wire(verified) => self.store.log().append_frame(id, verified).map(drop),
            FrameBytes::Log(slice) => self.store.append_frame(id, slice).map(drop),
        }
    }

    fn append_blank(&self, id: EntryId) -> Result<(), StoreError> {
        self.store.append(self.new_entry(id, FrameKind::Blank, &mut []), &mut Vec::new()).map(drop)
    }

    fn append_membership(&self, id: EntryId, membership: &Membership) -> Result<(), StoreError> {
        let group = self.member_identity.group().ok_or_else(|| {
            StoreError::Illegal(
                "cannot store the list of members, because this directory does not belong to a broker group"
                    .into(),
            )
        })?;
        let bytes = encode_membership(group, membership).map_err(|e| StoreError::Illegal(e.to_string()))?;
        let mut pieces = [BytesMut::from(&bytes[..])];
        self.store.append(self.new_entry(id, FrameKind::Membership, &mut pieces), &mut Vec::new()).map(drop)
    }

    /// Returns the reason why a proposal of `payload_bytes` bytes for `term` must not become the entry `id`, if there is one.
    /// Otherwise the entry has its disk space on return.
    ///
    /// Invariants 7 to 9 in `ARCHITECTURE.md`: a proposal that was valid in the term in which it was prepared may be invalid in
    /// another.
    fn admit(
        &self,
        id: EntryId,
        term: Option<u64>,
        kind: FrameKind,
        payload_bytes: usize,
    ) -> Result<Option<ProposeError>, StoreError> {
        if term.is_some_and(|term| term != id.term) {
            return Ok(Some(ProposeError::NotLeader { leader: None }));
        }
        match self.store.allocate_next_entry(kind, (FRAME_HEADER_BYTES + payload_bytes) as u64) {
            Ok(()) => Ok(None),
            Err(error) if error.is_disk_full() => Ok(Some(ProposeError::DiskFull(error.to_string()))),
            Err(error) => Err(error),
        }
    }

    /// Appends a change, or a blank entry if it is rejected: this index still needs an entry, and the proposer gets the error when
    /// the blank entry is committed.
    fn append_change(&self, id: EntryId, proposal: &ChangeProposal) -> Result<(), StoreError> {
        if let Some(rejection) =
            self.admit(id, proposal.term, FrameKind::Command, proposal.change.as_bytes().len())?
        {
            proposal.rejection.get_or_init(|| rejection);
            return self.append_blank(id);
        }
        let mut pieces = [BytesMut::from(proposal.change.as_bytes())];
        self.store.append(self.new_entry(id, FrameKind::Command, &mut pieces), &mut Vec::new()).map(drop)
    }

    /// Appends messages, or a blank entry if they are rejected: this index still needs an entry, and the senders get the error
    /// when the blank entry is committed.
    fn append_messages(&self, id: EntryId, proposal: MessageProposal) -> Result<(), StoreError> {
        let positions = self.write_messages(id, proposal.term, proposal.change, proposal.pieces)?;
        let are_rejected = positions.is_err();
        *proposal.append_outcome.0.lock() = Some(AppendedEntry { id, positions });
        if are_rejected { self.append_blank(id) } else { Ok(()) }
    }

    /// Appends the messages and returns their positions, or the reason why they are rejected. A rejection leaves the log
    /// unchanged.
    fn write_messages(
        &self,
        id: EntryId,
        term: Option<u64>,
        change: Option<Change>,
        mut pieces: Vec<BytesMut>,
    ) -> Result<Result<Vec<MessagePosition>, ProposeError>, StoreError> {
        let command = change.map(Change::into_bytes).unwrap_or_default();
        let payload_bytes = command.len() + pieces.iter().map(BytesMut::len).sum::<usize>();
        if let Some(rejection) = self.admit(id, term, FrameKind::Messages, payload_bytes)? {
            return Ok(Err(rejection));
        }
        let entry = NewEntry {
            command: &command,
            is_from_client: term.is_none(),
            ..self.new_entry(id, FrameKind::Messages, &mut pieces)
        };
        let mut positions = Vec::new();
        match self.store.append(entry, &mut positions) {
            Ok(_) => Ok(Ok(positions)),
            Err(e @ (StoreError::Illegal(_) | StoreError::TooLarge { .. })) => {
                Ok(Err(ProposeError::Refused(e.to_string())))
            }
            Err(e) => Err(e),
        }
    }

    fn new_entry<'a>(&self, id: EntryId, kind: FrameKind, pieces: &'a mut [BytesMut]) -> NewEntry<'a> {
        // The first entry (term 0) records no leader: every founding member writes it independently, and its bytes have to be the
        // same on all members.
        let leader = if id.term == 0 { 0 } else { self.member_identity.id() };
        // Only messages get a timestamp, but the clock is read for every entry, because clock jumps are only detected when it is
        // read.
        let now_ms = self.clocks.message_timestamp_ms();
        NewEntry { id, kind, leader, command: &[], pieces, now_ms, is_from_client: true }
    }
}

#[cfg(test)]
mod tests {
    use raftmq_store::FlushMode;
    use raftmq_testkit::{consume_queues_only, store_options};
    use raftmq_world::World;

    use super::*;
    use crate::tables::table::tests::{SumCommand, SumTable};
    use crate::types::{AppendOutcome, log_id};

    fn open_writer(dir: &std::path::Path) -> (Arc<Store>, EntryWriter) {
        let world = World::system();
        let store =
            Store::open(store_options(dir, FlushMode::Async), consume_queues_only(dir), &world).unwrap();
        let member_identity = Arc::new(MemberIdentity::open(store.clone(), 1, &world.random).unwrap());
        let clocks = Arc::new(Clocks::new(world.clock.clone()));
        (store.clone(), EntryWriter { store, member_identity, clocks })
    }

    #[test]
    fn change_for_another_term_leaves_a_blank_entry_and_is_marked_stale() {
        let dir = tempfile::tempdir().unwrap();
        let (store, writer) = open_writer(dir.path());
        for (index, term, kind) in [
            (0, None, FrameKind::Command),
            (1, Some(4), FrameKind::Blank),
            (2, Some(5), FrameKind::Command),
            (3, Some(6), FrameKind::Blank),
        ] {
            let rejection = Arc::default();
            let change = Change::new::<SumTable<1>>(&SumCommand::Add(1)).unwrap();
            let proposal = ChangeProposal { change, term, rejection: Arc::clone(&rejection) };
            let payload = Payload::Proposal(Proposal::Change(proposal));
            writer.append(Entry { log_id: log_id(EntryId { term: 5, index }), payload }).unwrap();
            assert_eq!(store.log().frame(index).unwrap().unwrap().header.kind, kind);
            let is_stale = matches!(rejection.get(), Some(ProposeError::NotLeader { .. }));
            assert_eq!(is_stale, kind == FrameKind::Blank);
        }
        store.close().unwrap();
    }

    #[test]
    fn rejected_messages_leave_a_blank_entry_and_get_the_reason() {
        let dir = tempfile::tempdir().unwrap();
        let (store, writer) = open_writer(dir.path());
        let new_change =
            |texts| Change::new::<SumTable<9>>(&SumCommand::Text(vec![String::new(); texts])).unwrap();
        for (index, term, texts, kind) in [
            (0, None, 1, FrameKind::Messages),
            (1, Some(4), 1, FrameKind::Blank),
            (2, Some(5), 1, FrameKind::Messages),
            (3, Some(5), 64 * 1024, FrameKind::Blank),
        ] {
            let append_outcome = Arc::new(AppendOutcome::default());
            let proposal = MessageProposal {
                change: Some(new_change(texts)),
                term,
                pieces: Vec::new(),
                append_outcome: append_outcome.clone(),
            };
            let id = EntryId { term: 5, index };
            let payload = Payload::Proposal(Proposal::Messages(proposal));
            writer.append(Entry { log_id: log_id(id), payload }).unwrap();
            assert_eq!(store.log().frame(index).unwrap().unwrap().header.kind, kind);
            // A rejected proposal still reports the id of its entry, whether the term or the messages caused the rejection.
            let appended = append_outcome.0.lock().take().unwrap();
            assert_eq!(appended.id, id);
            match appended.positions {
                Ok(_) => assert_eq!(kind, FrameKind::Messages),
                Err(ProposeError::NotLeader { .. }) => assert_eq!(index, 1),
                Err(ProposeError::Refused(reason)) => assert_eq!(index, 3, "{reason}"),
                Err(other) => panic!("{other}"),
            }
        }
        store.close().unwrap();
    }
}
