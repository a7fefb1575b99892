//! openraft's types, configured for log entries that are stored as frames (a header and a payload) in the CommitLog.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::{Arc, OnceLock};

use crate::runtime::Runtime;
use bytes::{Bytes, BytesMut};
use openraft::entry::{RaftEntry, RaftPayload};
use openraft::impls::leader_id_std;
use openraft::{BasicNode, OptionalSend};
use parking_lot::Mutex;
use raftmq_store::{EntryId, FrameHeader, FrameKind, LogFrame, LogSlice, MessagePosition, VerifiedFrame};
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;

use crate::api::ProposeError;
use crate::group_id::GroupId;
use crate::tables::table::{Change, Outcomes};

/// A member's Raft id. Despite openraft's name for it, it identifies a data directory and differs from the configured node id.
pub(crate) type NodeId = u64;
pub(crate) type LeaderId = leader_id_std::LeaderId<u64, NodeId>;
pub(crate) type CommittedLeaderId = <LeaderId as openraft::vote::RaftLeaderId>::Committed;
pub(crate) type LogId = openraft::LogId<CommittedLeaderId>;
pub(crate) type Vote = openraft::Vote<LeaderId>;
pub(crate) type Membership = openraft::Membership<NodeId, BasicNode>;
/// Time of the last answer that the leader's openraft instance got from each member, if there was one.
pub(crate) type CoreHeartbeats =
    BTreeMap<NodeId, Option<openraft::type_config::alias::SerdeInstantOf<TypeConfig>>>;
pub(crate) type StoredMembership = openraft::StoredMembership<CommittedLeaderId, Membership>;

/// openraft's type parameters.
#[derive(Debug, Clone, Copy, Default, Eq, PartialEq, Ord, PartialOrd)]
pub(crate) struct TypeConfig;

impl openraft::RaftTypeConfig for TypeConfig {
    type D = Proposal;
    type R = Outcomes;
    type NodeId = NodeId;
    type Node = BasicNode;
    type Term = u64;
    type LeaderId = LeaderId;
    type Vote = Vote;
    type Membership = Membership;
    type MembershipEdit = openraft::ChangeMembers<NodeId, BasicNode>;
    type Payload = Payload;
    type Entry = Entry;
    type AsyncRuntime = Runtime;
    type Responder<T>
        = WriteResponder<T>
    where
        T: OptionalSend + 'static;
    type Batch<T>
        = openraft::impls::InlineBatch<T>
    where
        T: OptionalSend + 'static;
    type ErrorSource = openraft::impls::BoxedErrorSource;
}

/// Converts the store's id of an entry to openraft's.
pub(crate) fn log_id(id: EntryId) -> LogId {
    LogId { leader_id: CommittedLeaderId::new(id.term), index: id.index }
}

/// Converts openraft's id of an entry to the store's.
pub(crate) fn entry_id(log_id: &LogId) -> EntryId {
    EntryId { term: **log_id.committed_leader_id(), index: log_id.index }
}

/// A request to the leader to append an entry.
#[derive(Debug)]
pub(crate) enum Proposal {
    /// Message records. `append_outcome` receives their positions in the log.
    Messages(MessageProposal),
    /// A change to the replicated tables without messages.
    Change(ChangeProposal),
}

#[derive(Debug)]
pub(crate) struct ChangeProposal {
    pub(crate) change: Change,
    /// If set, the change may be appended only in this term.
    pub(crate) term: Option<u64>,
    /// Set if the leader has appended a blank entry instead, because its term is not `term` or its disk is full. The reason is
    /// read when the entry is applied.
    pub(crate) rejection: Arc<OnceLock<ProposeError>>,
}

#[derive(Debug)]
pub(crate) struct MessageProposal {
    /// A change to the replicated tables that is stored with the messages.
    pub(crate) change: Option<Change>,
    /// If set, the messages may be appended only in this term.
    pub(crate) term: Option<u64>,
    pub(crate) pieces: Vec<BytesMut>,
    pub(crate) append_outcome: Arc<AppendOutcome>,
}

/// The result of appending a message proposal. It is written once, when the leader appends the entry, and read when the entry is
/// committed.
#[derive(Debug, Default)]
pub(crate) struct AppendOutcome(pub(crate) Mutex<Option<AppendedEntry>>);

/// The id of a proposal's log entry, with the positions of its messages or the reason why the log rejected them.
#[derive(Debug)]
pub(crate) struct AppendedEntry {
    pub(crate) id: EntryId,
    pub(crate) positions: Result<Vec<MessagePosition>, ProposeError>,
}

impl fmt::Display for Proposal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Messages(m) => {
                write!(f, "messages({} bytes)", m.pieces.iter().map(|p| p.len()).sum::<usize>())
            }
            Self::Change(ChangeProposal { change, .. }) => write!(f, "{change:?}"),
        }
    }
}

/// Callback for the progress of a write.
pub(crate) trait WriteObserver<T>: Send {
    /// Called when the entry of this write is committed.
    fn on_commit(&mut self, _id: EntryId) {}

    /// Called when the entry has been applied, or the write has failed.
    fn on_complete(self: Box<Self>, result: T);
}

impl<T: Send> WriteObserver<T> for oneshot::Sender<T> {
    fn on_complete(self: Box<Self>, result: T) {
        // The receiver may have been dropped; the entry is in the log nevertheless.
        let _ = self.send(result);
    }
}

/// Forwards openraft's callbacks to a [`WriteObserver`].
pub(crate) struct WriteResponder<T>(pub(crate) Box<dyn WriteObserver<T>>);

impl<T: Send + 'static> openraft::raft::responder::Responder<TypeConfig, T> for WriteResponder<T> {
    fn on_commit(&mut self, log_id: LogId) {
        self.0.on_commit(entry_id(&log_id));
    }

    fn on_complete(self, result: T) {
        self.0.on_complete(result);
    }
}

/// A frame that was read from the log or received from a leader.
#[derive(Clone)]
pub(crate) struct Frame {
    pub(crate) kind: FrameKind,
    change_len: u32,
    pub(crate) bytes: FrameBytes,
}

/// The bytes of a frame, either read from the local log or received from another member.
#[derive(Clone)]
pub(crate) enum FrameBytes {
    Log(LogSlice),
    Wire(VerifiedFrame<Bytes>),
}

impl AsRef<[u8]> for FrameBytes {
    fn as_ref(&self) -> &[u8] {
        match self {
            Self::Log(slice) => slice,
            Self::Wire(frame) => frame.bytes(),
        }
    }
}

impl Frame {
    pub(crate) fn new(header: &FrameHeader, bytes: FrameBytes) -> Self {
        Self { kind: header.kind, change_len: header.command_len, bytes }
    }

    /// Returns the encoded table change in this frame, if any: the whole payload of a command frame, or the part of a message
    /// frame's payload that precedes the messages.
    pub(crate) fn change(&self) -> Option<&[u8]> {
        match self.kind {
            FrameKind::Command => Some(self.payload()),
            FrameKind::Messages if self.change_len > 0 => self.payload().get(..self.change_len as usize),
            _ => None,
        }
    }

    pub(crate) fn payload(&self) -> &[u8] {
        self.bytes.as_ref().get(raftmq_store::FRAME_HEADER_BYTES..).unwrap_or_default()
    }
}

/// The payload of an entry: proposed, or read from the log.
pub(crate) enum Payload {
    Blank,
    Membership(Membership),
    Proposal(Proposal),
    Frame(Frame),
}

impl fmt::Debug for Payload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl fmt::Display for Payload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Blank => write!(f, "blank"),
            Self::Membership(m) => write!(f, "membership({m})"),
            Self::Proposal(p) => write!(f, "{p}"),
            Self::Frame(frame) => write!(f, "{:?}({} bytes)", frame.kind, frame.bytes.as_ref().len()),
        }
    }
}

impl RaftPayload for Payload {
    type D = Proposal;
    type Membership = Membership;

    fn blank() -> Self {
        Self::Blank
    }

    fn with_normal(self, data: Proposal) -> Self {
        Self::Proposal(data)
    }

    fn with_membership(self, membership: Membership) -> Self {
        Self::Membership(membership)
    }

    fn get_membership(&self) -> Option<Membership> {
        self.group_and_membership().map(|(_, membership)| membership)
    }
}

impl Payload {
    /// Returns the membership in this payload, with its group if it was read from a frame.
    pub(crate) fn group_and_membership(&self) -> Option<(Option<GroupId>, Membership)> {
        match self {
            Self::Membership(membership) => Some((None, membership.clone())),
            // Decoding errors can be ignored here, because `EntryWriter` refuses to append an undecodable membership.
            Self::Frame(frame) if frame.kind == FrameKind::Membership => {
                decode_membership(frame.payload()).ok().map(|(group, membership)| (Some(group), membership))
            }
            _ => None,
        }
    }
}

/// A log entry.
pub(crate) struct Entry {
    pub(crate) log_id: LogId,
    pub(crate) payload: Payload,
}

impl Entry {
    /// Returns the entry's bytes in the log, if it was read from there.
    pub(crate) fn log_slice(&self) -> Option<&LogSlice> {
        match &self.payload {
            Payload::Frame(Frame { bytes: FrameBytes::Log(slice), .. }) => Some(slice),
            _ => None,
        }
    }
}

impl From<LogFrame> for Entry {
    fn from(frame: LogFrame) -> Self {
        Self {
            log_id: log_id(frame.id()),
            payload: Payload::Frame(Frame::new(&frame.header, FrameBytes::Log(frame.bytes))),
        }
    }
}

impl fmt::Debug for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl fmt::Display for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.log_id, self.payload)
    }
}

impl RaftEntry for Entry {
    type CommittedLeaderId = CommittedLeaderId;
    type Payload = Payload;

    fn new(log_id: LogId, payload: Payload) -> Self {
        Self { log_id, payload }
    }

    fn log_id_parts(&self) -> (&CommittedLeaderId, u64) {
        (&self.log_id.leader_id, self.log_id.index)
    }

    fn get_membership(&self) -> Option<Membership> {
        self.payload.get_membership()
    }
}

/// The content of a membership frame: the group's id, its voter sets and the members' addresses, encoded with bincode.
#[derive(Serialize, Deserialize)]
struct StoredMembers {
    group: GroupId,
    voters: Vec<BTreeSet<u64>>,
    nodes: BTreeMap<u64, String>,
}

/// Encodes the payload of a membership frame. Equal memberships must encode to the same bytes on every node, as each founding
/// member writes the first entry itself.
pub(crate) fn encode_membership(
    group: GroupId,
    membership: &Membership,
) -> Result<Vec<u8>, bincode::error::EncodeError> {
    encode_members(&StoredMembers {
        group,
        voters: membership.get_joint_config().clone(),
        nodes: membership.nodes().map(|(id, node)| (*id, node.addr.clone())).collect(),
    })
}

/// Encodes the first membership of a group, in which all `nodes` vote. The values of `nodes` are addresses.
pub(crate) fn encode_voters(
    group: GroupId,
    nodes: BTreeMap<NodeId, String>,
) -> Result<Vec<u8>, bincode::error::EncodeError> {
    encode_members(&StoredMembers { group, voters: vec![nodes.keys().copied().collect()], nodes })
}

fn encode_members(stored: &StoredMembers) -> Result<Vec<u8>, bincode::error::EncodeError> {
    bincode::serde::encode_to_vec(stored, bincode::config::standard())
}

pub(crate) fn decode_membership(bytes: &[u8]) -> Result<(GroupId, Membership), String> {
    /// Limits the memory that a corrupt frame can make the decoder allocate.
    const MEMBERSHIP_BYTES_MAX: usize = 64 * 1024;
    let config = bincode::config::standard().with_limit::<MEMBERSHIP_BYTES_MAX>();
    let (stored, read): (StoredMembers, usize) = bincode::serde::decode_from_slice(bytes, config)
        .map_err(|e| format!("cannot decode the membership: {e}"))?;
    if read != bytes.len() {
        return Err(format!("{} unexpected bytes follow a membership", bytes.len() - read));
    }
    let nodes: BTreeMap<_, _> =
        stored.nodes.into_iter().map(|(id, addr)| (id, BasicNode::new(addr))).collect();
    let membership = Membership::new(stored.voters, nodes).map_err(|e| format!("invalid membership: {e}"))?;
    Ok((stored.group, membership))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn membership_survives_its_encoding_and_invalid_bytes_are_refused() {
        let nodes: BTreeMap<_, _> =
            [1, 2, 3, 4].map(|id| (id, BasicNode::new(format!("127.0.0.1:{id}")))).into();
        let voters = vec![BTreeSet::from([1, 2, 3]), BTreeSet::from([2, 3])];
        let membership = Membership::new(voters, nodes).unwrap();
        let group = GroupId::from_bytes([5; 16]);
        let bytes = encode_membership(group, &membership).unwrap();
        assert_eq!(decode_membership(&bytes).unwrap(), (group, membership));
        for end in 0..bytes.len() {
            assert!(decode_membership(&bytes[..end]).is_err());
        }
        assert!(decode_membership(&[bytes, vec![0]].concat()).is_err());

        // The first membership of a group is encoded like any later one.
        let founders = encode_voters(group, [(1, "a:1".to_owned()), (2, "b:2".to_owned())].into()).unwrap();
        let (_, membership) = decode_membership(&founders).unwrap();
        assert_eq!(membership.get_joint_config(), &[BTreeSet::from([1, 2])]);
        assert_eq!(encode_membership(group, &membership).unwrap(), founders);
    }
}
