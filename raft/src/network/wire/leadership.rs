//! Messages about leadership: votes and pre-votes, leadership transfers, and leases.

use std::time::Duration;

use bytes::{BufMut, BytesMut};

use super::fields::{put_boot_id, put_log_id, put_ms, put_text, put_vote};
use super::member_details::MemberDetails;
use super::message::{Message, MessageKind, WireError, put_message};
use crate::tables::table::FeatureLevel;
use crate::types::{NodeId, TypeConfig, Vote};

pub(crate) type VoteRequest = openraft::raft::VoteRequest<TypeConfig>;
pub(crate) type VoteResponse = openraft::raft::VoteResponse<TypeConfig>;
pub(crate) type TransferRequest = openraft::raft::TransferLeaderRequest<TypeConfig>;

/// The size of the shortest lease request, whose group name is empty. It limits the number of requests that a message can claim
/// to have.
const LEASE_REQUEST_BYTES: usize = 41;
/// The size of a lease reply. It limits the number of replies that a message can claim to have.
const LEASE_REPLY_BYTES: usize = 38;

/// A vote request or pre-vote request.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct ElectionRequest {
    /// The candidate's vote and last entry. The field `leadership_transfer_from` is not sent.
    pub(crate) vote_request: VoteRequest,
    /// True if the leader of the term before has named the candidate as its successor.
    pub(crate) is_transfer: bool,
    /// True if every voter has answered the candidate and no log is ahead of the candidate's log.
    pub(crate) all_answered: bool,
}

/// Appends a vote or pre-vote request, depending on `kind`, with the request id `id`.
pub(crate) fn put_election_request(
    out: &mut BytesMut,
    kind: MessageKind,
    id: u64,
    election_request: &ElectionRequest,
) {
    let ElectionRequest { vote_request: request, is_transfer, all_answered } = election_request;
    put_message(out, kind, id, |out| {
        put_vote(out, &request.vote);
        put_log_id(out, request.last_log_id);
        out.put_u8(u8::from(*is_transfer));
        out.put_u8(u8::from(*all_answered));
    });
}

pub(crate) fn read_election_request(message: Message) -> Result<ElectionRequest, WireError> {
    let mut reader = message.reader();
    let request = VoteRequest::new(reader.vote()?, reader.log_id("last entry")?);
    let is_transfer = reader.flag("transfer flag")?;
    let all_answered = reader.flag("all-answered flag")?;
    reader.expect_end()?;
    Ok(ElectionRequest { vote_request: request, is_transfer, all_answered })
}

/// Appends the reply to the vote or pre-vote request with this `id`.
pub(crate) fn put_vote_reply(out: &mut BytesMut, id: u64, response: &VoteResponse) {
    put_message(out, MessageKind::VoteReply, id, |out| {
        put_vote(out, &response.vote);
        put_log_id(out, response.last_log_id);
        out.put_u8(u8::from(response.vote_granted));
    });
}

pub(crate) fn read_vote_reply(message: Message) -> Result<VoteResponse, WireError> {
    let mut reader = message.reader();
    let (vote, last) = (reader.vote()?, reader.log_id("last entry")?);
    let granted = reader.flag("granted")?;
    reader.expect_end()?;
    Ok(VoteResponse::new(vote, last, granted))
}

/// Appends a leadership transfer request with the request id `id`.
pub(crate) fn put_transfer(out: &mut BytesMut, id: u64, request: &TransferRequest) {
    put_message(out, MessageKind::Transfer, id, |out| {
        put_vote(out, request.from_leader());
        out.put_u64_le(*request.to_node_id());
        put_log_id(out, request.last_log_id().copied());
    });
}

pub(crate) fn read_transfer(message: Message) -> Result<TransferRequest, WireError> {
    let mut reader = message.reader();
    let (from, to) = (reader.vote()?, reader.u64("target")?);
    let last = reader.log_id("last entry")?;
    reader.expect_end()?;
    Ok(TransferRequest::new(from, to, last))
}

/// Appends the reply to a leadership transfer. The reason for a rejection is not sent, as it would only be logged.
pub(crate) fn put_transfer_reply(out: &mut BytesMut, id: u64, accepted: bool) {
    put_message(out, MessageKind::TransferReply, id, |out| out.put_u8(u8::from(accepted)));
}

/// Returns true if the reply says that the leadership transfer was accepted.
pub(crate) fn read_transfer_reply(message: Message) -> Result<bool, WireError> {
    let mut reader = message.reader();
    let accepted = reader.flag("accepted")?;
    reader.expect_end()?;
    Ok(accepted)
}

/// A leader's request for a lease in one group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct LeaseRequest {
    /// The group's name, which is the broker name.
    pub(crate) group: String,
    /// Identifies the leader's current run by its start count and a random number, as in
    /// [`Hello::boot`](crate::network::hello::Hello::boot).
    pub(crate) boot: (u64, u64),
    pub(crate) vote: Vote,
    /// The length of the requested lease.
    pub(crate) requested: Duration,
}

/// Appends the lease requests of several groups.
pub(crate) fn put_lease_requests(out: &mut BytesMut, id: u64, requests: &[LeaseRequest]) {
    put_message(out, MessageKind::Lease, id, |out| {
        out.put_u32_le(requests.len() as u32);
        for LeaseRequest { group, boot, vote, requested } in requests {
            put_text(out, group);
            put_boot_id(out, *boot);
            put_vote(out, vote);
            put_ms(out, *requested);
        }
    });
}

pub(crate) fn read_lease_requests(message: Message) -> Result<Vec<LeaseRequest>, WireError> {
    let mut reader = message.reader();
    let count = reader.count(LEASE_REQUEST_BYTES, "requests")?;
    let mut requests = Vec::with_capacity(count);
    for _ in 0..count {
        let (group, boot) = (reader.text("group")?, reader.boot_id()?);
        let (vote, requested) = (reader.vote()?, reader.duration_ms("lease")?);
        requests.push(LeaseRequest { group, boot, vote, requested });
    }
    reader.expect_end()?;
    Ok(requests)
}

/// The entries for which a member's disk has space. Each level includes the lower ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum SpaceLevel {
    #[default]
    Exhausted,
    /// Messages are refused, but the changes of consumers fit.
    Consumers,
    /// The deliveries of pending messages fit too, and leave the space to carry the others.
    Deliveries,
    Messages,
}

impl SpaceLevel {
    /// Releases before this feature level read the byte as a flag, and refuse [`Self::Consumers`].
    pub(crate) const FEATURE_LEVEL: FeatureLevel = 7;

    fn to_byte(self) -> u8 {
        match self {
            Self::Exhausted => 0,
            Self::Messages => 1,
            Self::Consumers => 2,
            Self::Deliveries => 3,
        }
    }

    fn from_byte(byte: u8) -> Option<Self> {
        [Self::Exhausted, Self::Consumers, Self::Deliveries, Self::Messages]
            .into_iter()
            .find(|level| level.to_byte() == byte)
    }
}

/// A member's reply to a lease request, which also reports the member's state to the leader.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct LeaseReply {
    /// The member's Raft id, with the start count and random number that identify its current run; `None` if the replying node
    /// has no running member of the group.
    pub(crate) member: Option<(NodeId, (u64, u64))>,
    /// True if the member has received the leader's hello (handshake message) since the leader last started.
    pub(crate) has_hello: bool,
    /// The length of the lease; `None` if the member grants none.
    pub(crate) granted: Option<Duration>,
    /// True if the member's openraft instance follows the leader that has sent the request.
    pub(crate) follows: bool,
    pub(crate) disk_space: SpaceLevel,
    /// The member's disk usage in percent: the size of its log relative to the space available to the log.
    pub(crate) disk_used: u8,
    /// True if the member's node is a preferred leader of the group.
    pub(crate) is_preferred: bool,
    /// The typical write latency of the member's disk, in whole ms.
    pub(crate) write_latency: Duration,
    /// This has to be empty for a leader that cannot read [`MemberDetails::FEATURE_LEVEL`].
    pub(crate) details: MemberDetails,
}

/// Appends one reply for each lease request, in the same order. A lease of 0 ms stands for none. If any reply has
/// details, the details of all replies follow.
pub(crate) fn put_lease_replies(out: &mut BytesMut, id: u64, replies: &[LeaseReply]) {
    put_message(out, MessageKind::LeaseReply, id, |out| {
        out.put_u32_le(replies.len() as u32);
        for reply in replies {
            let (member, boot) = reply.member.unwrap_or_default();
            out.put_u64_le(member);
            put_boot_id(out, boot);
            put_ms(out, reply.granted.unwrap_or_default());
            let flags = [reply.member.is_some(), reply.has_hello, reply.follows];
            for flag in flags {
                out.put_u8(u8::from(flag));
            }
            out.put_u8(reply.disk_space.to_byte());
            out.put_u8(u8::from(reply.is_preferred));
            out.put_u8(reply.disk_used);
            put_ms(out, reply.write_latency);
        }
        if replies.iter().any(|reply| !reply.details.is_empty()) {
            replies.iter().for_each(|reply| reply.details.put(out));
        }
    });
}

pub(crate) fn read_lease_replies(message: Message) -> Result<Vec<LeaseReply>, WireError> {
    let kind = message.kind;
    if kind != MessageKind::LeaseReply {
        return Err(WireError::Bad { kind, what: "kind: replies to lease requests were expected" });
    }
    let mut reader = message.reader();
    let count = reader.count(LEASE_REPLY_BYTES, "replies")?;
    let mut replies = Vec::with_capacity(count);
    for _ in 0..count {
        let member = (reader.u64("speaker")?, reader.boot_id()?);
        let granted = reader.duration_ms("lease")?;
        replies.push(LeaseReply {
            member: reader.flag("speaker")?.then_some(member),
            has_hello: reader.flag("hello flag")?,
            granted: Some(granted).filter(|granted| !granted.is_zero()),
            follows: reader.flag("leader")?,
            disk_space: SpaceLevel::from_byte(reader.u8("disk space")?)
                .ok_or(WireError::Bad { kind, what: "disk space" })?,
            is_preferred: reader.flag("preference")?,
            disk_used: reader.u8("disk")?,
            write_latency: reader.duration_ms("write")?,
            details: MemberDetails::default(),
        });
    }
    if !reader.is_at_end() {
        for reply in &mut replies {
            reply.details = MemberDetails::read(&mut reader)?;
        }
    }
    reader.expect_end()?;
    Ok(replies)
}

/// Appends a request to renew the leases of the last lease request on this connection.
pub(crate) fn put_lease_renewal(out: &mut BytesMut, id: u64) {
    put_message(out, MessageKind::LeaseRenewal, id, |_| ());
}

/// Appends the reply to a renewal request. `granted` is the duration of the renewed leases, or `None` if the renewal is refused
/// and a lease has to be requested for each group again.
pub(crate) fn put_lease_renewal_reply(out: &mut BytesMut, id: u64, granted: Option<Duration>) {
    put_message(out, MessageKind::LeaseRenewalReply, id, |out| put_ms(out, granted.unwrap_or_default()));
}

/// Returns the duration of the renewed leases, or `None` if the renewal was refused.
pub(crate) fn read_lease_renewal_reply(message: Message) -> Result<Option<Duration>, WireError> {
    let mut reader = message.reader();
    let granted = reader.duration_ms("lease")?;
    reader.expect_end()?;
    Ok(Some(granted).filter(|granted| !granted.is_zero()))
}
