//! Tests that all messages survive encoding and decoding, and that invalid ones are refused.

use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use raftmq_store::{EntryId, FrameHeader, FrameKind};

use super::fields::{INDEX_MAX, TERM_MAX, put_log_id, put_vote};
use super::*;
use crate::group_id::GroupId;
use crate::network::hello::Hello;
use crate::secret::{NONCE_BYTES, PROOF_BYTES};
use crate::types::{LogId, Vote, log_id};

fn vote() -> Vote {
    Vote { leader_id: openraft::vote::RaftLeaderId::new(7, 2), committed: true }
}

fn id(term: u64, index: u64) -> Option<LogId> {
    Some(log_id(EntryId { term, index }))
}

fn take_only_message(out: &mut BytesMut) -> Message {
    let message = take_message(out).unwrap().unwrap();
    assert!(out.is_empty());
    message
}

fn blank_frame(term: u64, index: u64) -> Vec<u8> {
    let header = FrameHeader {
        kind: FrameKind::Blank,
        payload_len: 0,
        records: 0,
        command_len: 0,
        term,
        index,
        physical_offset: 0,
        leader: 1,
        chain: 0,
        payload_checksum: 0,
    };
    header.encode().0.to_vec()
}

#[test]
fn append_request_reads_back_with_its_frames() {
    let frames = [blank_frame(3, 10), blank_frame(3, 11)];
    let entries = frames.iter().map(|f| entry_of(Bytes::from(f.clone())).unwrap()).collect();
    let request = AppendRequest { vote: vote(), prev_log_id: id(3, 9), entries, leader_commit: id(2, 4) };
    let mut out = BytesMut::new();
    let to_follow: Vec<u8> = put_append_head(&mut out, 5, &request).concat();
    out.extend_from_slice(&to_follow);
    for end in 0..out.len() {
        assert!(take_message(&mut BytesMut::from(&out[..end])).unwrap().is_none(), "prefix of {end}");
    }
    let message = take_only_message(&mut out);
    assert_eq!((message.kind, message.id), (MessageKind::Append, 5));
    let read = read_append(message).unwrap();
    assert_eq!((read.vote, read.prev_log_id, read.leader_commit), (vote(), id(3, 9), id(2, 4)));
    let read_frames: Vec<Vec<u8>> = read.entries.iter().map(|e| frame_of(e).to_vec()).collect();
    assert_eq!(read_frames, frames);
}

#[test]
fn replies_and_votes_read_back() {
    let mut out = BytesMut::new();
    for response in [AppendResponse::Success, AppendResponse::Conflict, AppendResponse::HigherVote(vote())] {
        put_append_reply(&mut out, 1, &response, -7);
        assert_eq!(read_append_reply(take_only_message(&mut out)).unwrap(), (response, -7));
    }
    let request = VoteRequest::new(vote(), id(4, 4));
    let election_request = ElectionRequest { vote_request: request, is_transfer: true, all_answered: true };
    put_election_request(&mut out, MessageKind::PreVote, 2, &election_request);
    assert_eq!(read_election_request(take_only_message(&mut out)).unwrap(), election_request);
    let response = VoteResponse::new(vote(), None, true);
    put_vote_reply(&mut out, 3, &response);
    assert_eq!(read_vote_reply(take_only_message(&mut out)).unwrap(), response);
    let transfer = TransferRequest::new(vote(), 3, id(1, 1));
    put_transfer(&mut out, 4, &transfer);
    assert_eq!(read_transfer(take_only_message(&mut out)).unwrap(), transfer);
    put_transfer_reply(&mut out, 7, true);
    assert!(read_frames_reply(take_only_message(&mut out)).is_err());
    put_frames_request(&mut out, MessageKind::Frames, 8, 1 << 40);
    assert_eq!(read_frames_request(take_only_message(&mut out)).unwrap(), 1 << 40);
    for frames in [&[][..], &[1, 2]] {
        put_frames_reply(&mut out, 9, 77, frames);
        assert_eq!(read_frames_reply(take_only_message(&mut out)).unwrap(), (77, frames.into()));
    }
}

const DISK_SIZES: crate::DiskSizes =
    crate::DiskSizes { total_bytes: 900, capacity_bytes: 500, log_bytes: 400, reserve_bytes: 50 };

#[test]
fn lease_reply_without_details_has_the_size_that_earlier_releases_read() {
    let mut out = BytesMut::new();
    put_lease_replies(&mut out, 6, &[LeaseReply::default()]);
    assert_eq!(take_only_message(&mut out).content().len(), 4 + 38);
}

#[test]
fn details_of_a_later_release_are_skipped() {
    let mut out = BytesMut::new();
    put_lease_replies(&mut out, 6, &[LeaseReply::default()]);
    let replies = take_only_message(&mut out).content().clone();
    put_message(&mut out, MessageKind::LeaseReply, 6, |out| {
        out.put_slice(&replies);
        // Two items follow. The first has an unknown tag, and the second has one more field than the sizes of a disk.
        out.put_slice(&[2, 0, 0, 0, 200, 1, 0, 0, 0, 7, 1, 40, 0, 0, 0]);
        [900, 500, 400, 50, 7].into_iter().for_each(|number| out.put_u64_le(number));
    });
    let read = read_lease_replies(take_only_message(&mut out)).unwrap();
    assert_eq!(read[0].details.disk_sizes, Some(DISK_SIZES));
}

#[test]
fn leases_of_several_groups_read_back() {
    let mut out = BytesMut::new();
    let requested = Duration::from_millis(300);
    let request = |group: &str| LeaseRequest { group: group.into(), boot: (3, 4), vote: vote(), requested };
    for requests in [vec![], vec![request("a"), request("b")]] {
        put_lease_requests(&mut out, 5, &requests);
        assert_eq!(read_lease_requests(take_only_message(&mut out)).unwrap(), requests);
    }
    let granted = LeaseReply {
        member: Some((7, (1, 2))),
        has_hello: true,
        granted: Some(requested),
        follows: true,
        disk_space: SpaceLevel::Messages,
        disk_used: 77,
        is_preferred: true,
        write_latency: Duration::from_millis(12),
        details: MemberDetails {
            disk_sizes: Some(DISK_SIZES),
            entry_limits: Some(EntryLimits { consumption_bytes: 2, delivery_bytes: 1, freeing_bytes: 3 }),
            is_filled_by_neighbour: true,
        },
    };
    let replies = vec![granted, LeaseReply::default()];
    put_lease_replies(&mut out, 6, &replies);
    assert_eq!(read_lease_replies(take_only_message(&mut out)).unwrap(), replies);
    for granted in [None, Some(requested)] {
        put_lease_renewal_reply(&mut out, 7, granted);
        assert_eq!(read_lease_renewal_reply(take_only_message(&mut out)).unwrap(), granted);
    }
    put_transfer_reply(&mut out, 7, true);
    assert!(read_lease_replies(take_only_message(&mut out)).is_err());
    put_message(&mut out, MessageKind::Lease, 1, |out| out.put_u32_le(u32::MAX));
    assert!(matches!(read_lease_requests(take_only_message(&mut out)), Err(WireError::Short { .. })));
}

#[test]
fn entries_out_of_order_and_impossible_terms_are_refused() {
    let append = |term, prev: Option<LogId>, frames: &[(u64, u64)]| {
        let entries =
            frames.iter().map(|(term, index)| entry_of(Bytes::from(blank_frame(*term, *index))).unwrap());
        let vote = Vote { leader_id: openraft::vote::RaftLeaderId::new(term, 2), committed: true };
        let request =
            AppendRequest { vote, prev_log_id: prev, entries: entries.collect(), leader_commit: None };
        let mut out = BytesMut::new();
        let frames = put_append_head(&mut out, 1, &request).concat();
        out.extend_from_slice(&frames);
        read_append(take_only_message(&mut out))
    };
    assert!(append(3, None, &[(0, 0), (3, 1)]).is_ok());
    assert!(append(3, id(2, 5), &[(2, 6), (3, 7)]).is_ok());
    assert!(append(TERM_MAX, id(2, 5), &[]).is_ok());
    for (term, prev, frames) in [
        (3, None, &[(1, 1)][..]),
        (3, id(2, 5), &[(2, 7)]),
        (3, id(2, 5), &[(2, 6), (2, 6)]),
        (3, id(2, 5), &[(1, 6)]),
        (3, id(2, 5), &[(4, 6)]),
        (TERM_MAX + 1, None, &[]),
        (u64::MAX, None, &[]),
    ] {
        assert!(append(term, prev, frames).is_err(), "{term} {prev:?} {frames:?}");
    }
    assert!(entry_of(Bytes::from(blank_frame(3, INDEX_MAX))).is_err());
    assert!(entry_of(Bytes::from(blank_frame(TERM_MAX + 1, 3))).is_err());
}

#[test]
fn handshake_messages_read_back() {
    let hello = Hello {
        cluster: "C".into(),
        broker_name: "b".into(),
        segment_bytes: 1 << 30,
        group: Some(GroupId::from_bytes([1; 16])),
        id: 77 << 16 | 2,
        boot: (3, 4),
        term: 5,
        last: Some(EntryId { term: 5, index: 0 }),
        raft: "host:10912".into(),
        client: "host:10911".into(),
        admin: "host:8081".into(),
        max_feature_level: 2,
        feature_level: 1,
        claim: None,
    };
    let mut out = BytesMut::new();
    let claim = hello.group.map(|group| crate::network::name_claim::NameClaim {
        group,
        is_active: true,
        has_leader: false,
        is_sole_member: true,
        last_message_ms: 6,
        log_end: 7,
    });
    for hello in [hello.clone(), Hello { claim, ..hello.clone() }, Hello { group: None, last: None, ..hello }]
    {
        let hello_message = HelloMessage { hello, nonce: [9; NONCE_BYTES] };
        put_hello(&mut out, &hello_message);
        assert!(out.len() <= HELLO_BYTES_MAX);
        assert_eq!(read_hello(take_only_message(&mut out)).unwrap(), hello_message);
    }
    for proof in [None, Some([3; PROOF_BYTES])] {
        put_proof(&mut out, proof.as_ref());
        assert_eq!(read_proof(take_only_message(&mut out)).unwrap(), proof);
    }
    put_membership_query(&mut out, 4, "1=a:1", true);
    assert_eq!(read_membership_query(take_only_message(&mut out)).unwrap(), ("1=a:1".to_owned(), true));
    for status in MembershipStatus::ALL.map(Some).into_iter().chain([None]) {
        let reply = MembershipReply {
            bootstrap_members: "1=a:1".into(),
            founding_members: vec![1, 2],
            status,
            reason: "no".into(),
        };
        put_membership_reply(&mut out, 4, &reply);
        assert_eq!(read_membership_reply(take_only_message(&mut out)).unwrap(), reply);
    }
}

#[test]
fn false_lengths_and_counts_are_refused() {
    let mut long = BytesMut::from(&u32::MAX.to_le_bytes()[..]);
    assert!(matches!(take_message(&mut long), Err(WireError::Length { .. })));
    let mut out = BytesMut::new();
    put_message(&mut out, MessageKind::Append, 1, |out| {
        put_vote(out, &vote());
        put_log_id(out, None);
        put_log_id(out, None);
        out.put_u32_le(u32::MAX);
    });
    assert!(matches!(read_append(take_only_message(&mut out)), Err(WireError::Short { .. })));
    put_message(&mut out, MessageKind::TransferReply, 1, |out| out.put_slice(&[1, 1]));
    assert!(matches!(
        read_transfer_reply(take_only_message(&mut out)),
        Err(WireError::Trailing { left: 1, .. })
    ));
}
