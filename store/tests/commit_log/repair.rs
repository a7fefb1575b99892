//! Corrupt frames in the durable part of the log. They have to be found, never returned by a read, and repaired with another
//! member's frames.
//!
//! The *scrub* verifies the log's checksums in the background.

use std::path::Path;

use bytes::Bytes;
use raftmq_store::{FrameHeader, FrameKind, Store, StoreError};

use crate::support::{
    FRAME_HEADER_LEN, Message, SEGMENT, TIMEOUT, TestStore, append_command, append_message, append_pieces,
    flush, frames, id, log_bytes, open, overwrite_log, records, request_within, temp_dir, wait_dispatched,
    wait_until,
};

/// Creates a cleanly closed log of twelve entries in two segments. Returns the headers of all frames, including fillers (padding
/// at the end of a segment), and the log's bytes.
fn intact_log(dir: &Path) -> (Vec<FrameHeader>, Vec<u8>) {
    let store = open(dir);
    for index in 0..12 {
        match index % 3 {
            0 => append_command(&store, id(1, index), &[7; 30_000]),
            _ => append_message(&store, id(1, index)),
        };
    }
    flush(&store).unwrap();
    let end = store.max_physical_offset();
    store.commit(end);
    assert!(wait_dispatched(&store, end));
    store.close().unwrap();
    let bytes = log_bytes(dir);
    let (mut at, mut headers) = (0, Vec::new());
    while let Ok((header, _)) = FrameHeader::decode(&bytes[at..]) {
        at = header.end() as usize;
        headers.push(header);
    }
    assert!(headers.iter().any(|header| header.kind == FrameKind::Filler) && headers.len() > 12);
    (headers, bytes)
}

/// Flips a bit of the log on disk at the physical offset `at`. `bytes` is the content of the intact log.
fn corrupt_byte(dir: &Path, bytes: &[u8], at: u64) {
    overwrite_log(dir, at, &[bytes[at as usize] ^ 0x20]);
}

fn corrupt_offsets(store: &Store) -> Vec<u64> {
    store.corrupt_frames().iter().map(|frame| frame.physical_offset).collect()
}

/// Repairs the log at the physical offset `at` with committed `frames`, and waits for the result.
fn repair(store: &Store, at: u64, frames: &[u8]) -> Result<(), StoreError> {
    request_within(TIMEOUT, |callback| store.repair(at, Bytes::copy_from_slice(frames), true, callback))
        .unwrap()
}

/// Returns one value for each message of the queue: `true` if the message can be read.
fn readable_messages(store: &TestStore) -> Vec<bool> {
    let queue = store.queue("topic", 0).unwrap();
    let units = queue.read(0, 100);
    units.iter().map(|unit| store.record(unit.physical_offset, unit.size).is_ok()).collect()
}

#[test]
fn corrupt_frame_is_found_and_repaired_from_other_member() {
    let dir = temp_dir();
    let (headers, bytes) = intact_log(dir.path());
    let second = bytes.len() as u64 / 2;
    // Only frames in the first half of the log are corrupted. That avoids the last frame, which startup recovery reads.
    for header in headers.iter().filter(|header| header.end() < second) {
        // These bytes are in the magic number, length, index and checksum of the header, and in the payload. A filler's payload
        // has no checksum.
        let positions = [0, 9, 30, FRAME_HEADER_LEN - 1].into_iter();
        let payload = (header.kind != FrameKind::Filler)
            .then_some(FRAME_HEADER_LEN + u64::from(header.payload_len) / 2);
        for position in positions.chain(payload) {
            let at = header.physical_offset;
            corrupt_byte(dir.path(), &bytes, at + position);
            let store = open(dir.path());
            if header.kind == FrameKind::Messages {
                assert!(readable_messages(&store).iter().any(|is| !is), "{at} {position}");
                assert!(store.record_at(at + FRAME_HEADER_LEN).is_none());
            }
            wait_until("the corrupt frame is found", || corrupt_offsets(&store) == [at]);
            assert!(
                store.corrupt_frames()[0]
                    .description
                    .contains(&format!("at byte {} of the file", at % SEGMENT))
            );
            // A repair is refused with no bytes, with garbage, and with log bytes that start at the wrong position.
            let right = &bytes[at as usize..];
            for wrong in [&[][..], &[1; 500], &right[1..], &right[header.frame_len()..]] {
                assert!(matches!(repair(&store, at, wrong), Err(StoreError::Illegal(_))), "{at} {position}");
                assert_eq!((corrupt_offsets(&store), store.repaired_count()), (vec![at], 0));
            }
            repair(&store, at, right).unwrap();
            wait_until("all messages can be read", || {
                store.corrupt_frames().is_empty() && readable_messages(&store).iter().all(|is| *is)
            });
            assert_eq!((store.repaired_count(), log_bytes(dir.path()) == bytes), (1, true));
            assert_eq!(frames(&store).len(), 12);
            store.close().unwrap();
        }
    }
}

#[test]
fn adjacent_corrupt_frames_are_repaired_one_by_one() {
    let dir = temp_dir();
    let (headers, bytes) = intact_log(dir.path());
    let corrupt = &headers[1..4];
    for header in corrupt {
        corrupt_byte(dir.path(), &bytes, header.physical_offset + 5);
    }
    // The second segment gets a corrupt frame too. The scrub reports one corrupt frame per segment, and finds the next one only
    // after that one is repaired.
    let far = headers.iter().find(|header| header.physical_offset > SEGMENT).unwrap().physical_offset;
    corrupt_byte(dir.path(), &bytes, far + 5);
    let store = open(dir.path());
    let first = headers[1].physical_offset;
    wait_until("the first corrupt frame of each segment is found", || {
        corrupt_offsets(&store) == [first, far]
    });
    repair(&store, first, &bytes[first as usize..headers[1].end() as usize]).unwrap();
    wait_until("the next corrupt frame is found", || {
        corrupt_offsets(&store)[0] == headers[2].physical_offset
    });
    // More frames are passed than the repair needs.
    repair(&store, headers[2].physical_offset, &bytes[headers[2].physical_offset as usize..]).unwrap();
    wait_until("one corrupt frame is left", || corrupt_offsets(&store) == [far]);
    repair(&store, far, &bytes[far as usize..]).unwrap();
    assert!(log_bytes(dir.path()) == bytes);
    wait_until("all messages can be read", || readable_messages(&store).iter().all(|is| *is));
}

/// The replacement frame differs from the original. Both count as committed, so the two members' logs contradict each other.
#[test]
fn repair_with_other_entry_is_divergence() {
    let dir = temp_dir();
    let (headers, bytes) = intact_log(dir.path());
    let header = headers[1];
    corrupt_byte(dir.path(), &bytes, header.physical_offset + 5);
    let store = open(dir.path());
    let (failed, reported) = std::sync::mpsc::channel();
    store.set_failure_listener(Box::new(move |failure| drop(failed.send(failure.reason))));
    wait_until("the corrupt frame is found", || corrupt_offsets(&store) == [header.physical_offset]);
    let other = FrameHeader { leader: 9, ..header }.encode().0;
    let payload = &bytes[header.physical_offset as usize + FRAME_HEADER_LEN as usize..header.end() as usize];
    assert!(repair(&store, header.physical_offset, &[&other[..], payload].concat()).is_err());
    assert!(reported.recv_timeout(TIMEOUT).unwrap().contains("divergence"));
}

/// The reader has to verify the frame itself, because the scrub has not read it yet.
#[test]
fn message_in_corrupt_frame_is_not_read() {
    let dir = temp_dir();
    let message = |key: &str, len| Message::new("topic", 0, key, len);
    let store = open(dir.path());
    for index in 0..4 {
        let batch = [message("a", 100), message("b", 5_000), message("c", 100)];
        append_pieces(&store, id(1, index), FrameKind::Messages, &mut [records(&batch)]).unwrap();
    }
    append_message(&store, id(1, 4));
    flush(&store).unwrap();
    store.commit(store.max_physical_offset());
    assert!(wait_dispatched(&store, store.max_physical_offset()));
    let second = frames(&store)[1].header;
    store.close().unwrap();
    drop(store);
    // The corrupt byte is in the body of the middle message. The others of the same entry cannot be read either.
    corrupt_byte(dir.path(), &log_bytes(dir.path()), second.physical_offset + FRAME_HEADER_LEN + 3_000);
    let store = open(dir.path());
    let expected: Vec<_> = (0..13).map(|at| !(3..6).contains(&at)).collect();
    assert_eq!(readable_messages(&store), expected);
    assert_eq!(readable_messages(&store), expected);
}

/// A frame becomes corrupt after it has already been read successfully.
#[test]
fn message_corrupted_while_store_is_open_is_not_read() {
    let dir = temp_dir();
    let store = open(dir.path());
    for index in 0..9 {
        append_message(&store, id(1, index));
    }
    flush(&store).unwrap();
    store.commit(store.max_physical_offset());
    assert!(wait_dispatched(&store, store.max_physical_offset()));
    assert!(readable_messages(&store).iter().all(|is| *is));
    let (bytes, fifth) = (log_bytes(dir.path()), frames(&store)[4].header);
    corrupt_byte(dir.path(), &bytes, fifth.end() - 50);
    store.set_corruption_listener(Box::new(|| ()));
    wait_until("the reader finds the corrupt frame", || !readable_messages(&store)[4]);
    assert_eq!(readable_messages(&store).iter().filter(|is| **is).count(), 8);
    wait_until("the scrub finds the corrupt frame", || corrupt_offsets(&store) == [fifth.physical_offset]);
    repair(&store, fifth.physical_offset, &bytes[fifth.physical_offset as usize..]).unwrap();
    wait_until("all messages can be read", || readable_messages(&store).iter().all(|is| *is));
}
