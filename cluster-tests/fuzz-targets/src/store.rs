//! Fuzz targets for frames (log entries as they are stored on disk), and for a data directory with corrupted files.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, LazyLock};

use bytes::BytesMut;
use raftmq_broker::state::{DedupWindow, State, Views};
use raftmq_message::topic::TIMER_TOPIC;
use raftmq_message::{RecordIter, RecordParts};
use raftmq_store::{
    Boundary, CorruptionPolicy, EntryId, FRAME_HEADER_BYTES, FlushMode, FrameHeader, FrameKind, Identity,
    NewEntry, OpenFiles, ScrubThrottle, Store, StoreError, StoreOptions, decode_frame,
};
use raftmq_world::World;

use crate::disk::{FileImage, ManualScheduler, MemoryDisk};
use crate::input::Input;

const DIR: &str = "/data";
const TOPIC: &str = "t";
const SEGMENT_BYTES: u64 = 64 * 1024;
/// A valid data directory. Each run of [`fuzz_directory`] corrupts a copy of it.
static DIRECTORY_TEMPLATE: LazyLock<DirectoryTemplate> =
    LazyLock::new(|| DirectoryTemplate::create().expect("a disk in memory does not fail"));

/// A valid data directory, which fuzz targets copy and then corrupt.
struct DirectoryTemplate {
    files: BTreeMap<PathBuf, FileImage>,
    /// The headers of the frames in the first segment, except those that are only padding.
    frames: Vec<FrameHeader>,
}

/// Decodes the raw input as a frame. Then builds a frame with valid checksums from the input and decodes that too, so that the
/// fuzzer reaches the code behind the checksum checks.
pub(crate) fn fuzz_log_frame(data: &[u8]) {
    let _ = decode_frame(data);
    let mut input = Input(data);
    let header = arbitrary_header(&mut input);
    let (bytes, checksum) = header.encode();
    let frame = [&bytes[..], input.0].concat();
    let Ok((read, found, payload)) = decode_frame(&frame) else { return };
    assert_eq!((read, found), (header, checksum));
    assert_eq!(payload.len(), header.payload_len as usize);
    assert!(read.records_at() <= frame.len());
    if read.kind == FrameKind::Messages {
        RecordIter::new(&frame[read.records_at()..]).for_each(drop);
        let _ = State::default().tables().apply(&frame[FRAME_HEADER_BYTES..read.records_at()], true);
    }
}

/// Builds a frame header from the input. Its payload checksum covers the next `payload_len` bytes of the input, if that many are
/// left.
fn arbitrary_header(input: &mut Input<'_>) -> FrameHeader {
    const FRAME_KINDS: [FrameKind; 5] =
        [FrameKind::Messages, FrameKind::Command, FrameKind::Membership, FrameKind::Blank, FrameKind::Filler];
    let kind = FRAME_KINDS[usize::from(input.take_u8()) % FRAME_KINDS.len()];
    let (length, records, command_len) = (input.take_u8(), input.take_u8(), input.take_u8());
    let (term, index, physical_offset, leader) =
        (input.take_u64(), input.take_u64(), input.take_u64(), input.take_u64());
    let chain = input.take_u32();
    let rest = input.0;
    let payload = match length {
        0xFF => input.take_u32() as usize,
        length => usize::from(length).min(rest.len()),
    };
    let payload_checksum = crc32c::crc32c(input.0.get(..payload).unwrap_or_default());
    FrameHeader {
        kind,
        payload_len: payload as u32,
        records: u32::from(records),
        command_len: u32::from(command_len),
        term,
        index,
        physical_offset,
        leader,
        chain,
        payload_checksum,
    }
}

fn store_options() -> StoreOptions {
    let identity =
        Identity { cluster: "c".into(), broker_name: "b".into(), node_id: 1, segment_bytes: SEGMENT_BYTES };
    StoreOptions {
        dir: DIR.into(),
        identity,
        flush: FlushMode::Sync,
        reserve_bytes: Some(0),
        corruption: CorruptionPolicy::Repair,
        scrub: ScrubThrottle::default(),
    }
}

/// Opens the store with a broker's views: the files derived from the log, such as ConsumeQueues and indexes.
fn open_store(world: &World) -> Result<(Arc<Store>, Views), StoreError> {
    let views = Views::new(&OpenFiles::for_world(world), Path::new(DIR), DedupWindow::default());
    Ok((Store::open(store_options(), views.derived.clone(), world)?, views))
}

fn encode_record(topic: &str, queue_id: i32, properties: &str, body: &[u8]) -> BytesMut {
    let host = ([127, 0, 0, 1], 10911).into();
    let parts = RecordParts {
        topic,
        queue_id,
        flag: 0,
        sys_flag: 0,
        born_timestamp_ms: 1,
        born_host: host,
        store_host: host,
        reconsume_times: 0,
        prepared_transaction_offset: 0,
        body,
        properties: &[properties],
    };
    let mut out = BytesMut::new();
    parts.encode_into(&mut out).expect("the record is small enough");
    out
}

impl DirectoryTemplate {
    fn create() -> Result<Self, StoreError> {
        let (disk, scheduler) = (MemoryDisk::default(), ManualScheduler::default());
        let (store, _) = open_store(&scheduler.create_world(disk.clone()))?;
        let mut frames = Vec::new();
        for index in 0_i64..8 {
            let due = format!("TIMER_OUT_MS\u{1}{}\u{2}", 1_700_000_000_000 + index * 40_000);
            let keys = format!("KEYS\u{1}k{index} k\u{2}TAGS\u{1}a\u{2}");
            let mut messages = [
                encode_record(TOPIC, 0, &keys, b"body"),
                encode_record(TOPIC, 1, &keys, &vec![7; 1500 * (index as usize % 3)]),
                encode_record(TIMER_TOPIC, 0, &due, b"later"),
            ];
            let mut command = [BytesMut::from(&b"\x02\x01\x01t"[..])];
            let (kind, pieces) = match index {
                0 => (FrameKind::Blank, &mut [][..]),
                3 => (FrameKind::Command, &mut command[..]),
                _ => (FrameKind::Messages, &mut messages[..]),
            };
            let id = EntryId { term: 1, index: index as u64 };
            let entry = NewEntry {
                id,
                kind,
                leader: 1,
                command: &[],
                pieces,
                now_ms: 1_700_000_000_000,
                is_from_client: true,
            };
            store.append(entry, &mut Vec::new())?;
            store.set_committed(id)?;
        }
        store.commit(store.max_physical_offset());
        scheduler.run_steps();
        let mut cursor = store.log().cursor_at(0);
        while let Some(frame) = cursor.next()? {
            frames.push(frame.header);
        }
        store.close()?;
        drop(store);
        let files = disk.images().map_err(StoreError::io("read", Path::new(DIR)))?;
        Ok(Self { files, frames })
    }
}

/// Corrupts a valid data directory in ways that the input selects, then opens the store and reads its contents.
pub(crate) fn fuzz_directory(data: &[u8]) {
    const CHANGES_MAX: usize = 16;
    let mut files = DIRECTORY_TEMPLATE.files.clone();
    let mut input = Input(data);
    for _ in 0..CHANGES_MAX {
        if input.0.is_empty() {
            break;
        }
        change_file(&mut files, &mut input);
    }
    let disk = MemoryDisk::new(&files).expect("a disk in memory does not fail");
    let scheduler = ManualScheduler::default();
    // Open the store twice, to also test recovery from the files that the first run leaves behind.
    for _ in 0..2 {
        let Ok((store, views)) = open_store(&scheduler.create_world(disk.clone())) else { return };
        exercise_store(&store, &views, &scheduler, &mut input);
    }
}

/// Applies one change that the input selects: overwrites, deletes, replaces, resizes or renames a file, or edits or adds a frame.
fn change_file(files: &mut BTreeMap<PathBuf, FileImage>, input: &mut Input<'_>) {
    let paths: Vec<PathBuf> = files.keys().cloned().collect();
    let kind = input.take_u8() % 7;
    let mut path = || paths[usize::from(input.take_u8()) % paths.len()].clone();
    match kind {
        0 => {
            let (path, at, len) = (path(), input.take_u32(), input.take_u8() % 64);
            let bytes = input.take_bytes(usize::from(len));
            if let Some(file) = files.get_mut(&path) {
                file.write(u64::from(at) % file.len().max(1), bytes);
            }
        }
        1 => drop(files.remove(&path())),
        2 => {
            let (path, len) = (path(), input.take_u8());
            files.insert(path, FileImage::new_small(input.take_bytes(usize::from(len))));
        }
        3 => {
            let (path, len, keeps_data) = (path(), u64::from(input.take_u32() % (1 << 24)), input.take_u8());
            let start = files.get(&path).map(FileImage::written_bytes).unwrap_or_default();
            let start = if keeps_data == 0 { Vec::new() } else { start };
            files.insert(path, FileImage::new(len, &start));
        }
        4 => {
            let (path, to) = (path(), arbitrary_path(input));
            if let Some(file) = files.remove(&path) {
                files.insert(to, file);
            }
        }
        5 => change_frame(files, input),
        _ => add_frame(files, input),
    }
    if files.is_empty() {
        files.insert(Path::new(DIR).join("identity"), FileImage::new_small(b""));
    }
}

/// Returns the path of a file that the store may read, with arbitrary numbers in the file's name.
fn arbitrary_path(input: &mut Input<'_>) -> PathBuf {
    let folder = input.take_u8() % 6;
    let (number, start) = (input.take_u64(), input.take_u16());
    let start = format!("{:020}", u64::from(start) * 20);
    Path::new(DIR).join(match folder {
        0 => format!("commitlog/{number:020}"),
        1 => format!("consumequeue/{TOPIC}/{number}/{start}"),
        2 => format!("consumequeue/{TOPIC}/0/{number:020}"),
        3 => format!("index/{number:020}"),
        4 => format!("timer/{number:020}/{start}"),
        _ => format!("timer/{number}"),
    })
}

fn first_segment(files: &mut BTreeMap<PathBuf, FileImage>) -> Option<&mut FileImage> {
    files.get_mut(&Path::new(DIR).join(format!("commitlog/{:020}", 0)))
}

/// Overwrites some bytes of a frame and recomputes its checksums, so that they do not reveal the change.
fn change_frame(files: &mut BTreeMap<PathBuf, FileImage>, input: &mut Input<'_>) {
    let frames = &DIRECTORY_TEMPLATE.frames;
    let header = frames[usize::from(input.take_u8()) % frames.len()];
    let (at, len, length) =
        (usize::from(input.take_u16()), usize::from(input.take_u8() % 16), input.take_u8());
    let bytes = input.take_bytes(len);
    let Some(segment) = first_segment(files) else { return };
    let mut frame = segment.written_bytes();
    frame.resize(SEGMENT_BYTES as usize, 0);
    frame.drain(..header.physical_offset as usize);
    frame.truncate(header.frame_len());
    let at = at % frame.len();
    let fits = bytes.len().min(frame.len() - at);
    frame[at..at + fits].copy_from_slice(&bytes[..fits]);
    // Rebuild the header from the modified bytes. The payload length is taken from them only one time in eight, and otherwise
    // keeps its original value.
    let read_u32 = |at: usize| u32::from_le_bytes([frame[at], frame[at + 1], frame[at + 2], frame[at + 3]]);
    let read_u64 = |at: usize| u64::from(read_u32(at)) | u64::from(read_u32(at + 4)) << 32;
    let payload_len = if length % 8 == 1 { read_u32(8) } else { header.payload_len };
    let payload = frame.get(FRAME_HEADER_BYTES..FRAME_HEADER_BYTES + payload_len as usize);
    let changed = FrameHeader {
        kind: match frame[5] {
            2 => FrameKind::Command,
            3 => FrameKind::Membership,
            4 => FrameKind::Blank,
            5 => FrameKind::Filler,
            _ => FrameKind::Messages,
        },
        payload_len,
        records: read_u32(12),
        command_len: read_u32(56),
        term: read_u64(16),
        index: read_u64(24),
        physical_offset: read_u64(32),
        leader: read_u64(40),
        chain: read_u32(48),
        payload_checksum: payload.map_or(0, crc32c::crc32c),
    };
    frame[..FRAME_HEADER_BYTES].copy_from_slice(&changed.encode().0);
    segment.write(header.physical_offset, &frame);
}

/// Writes an arbitrary frame into the first segment: either as the successor of the last frame, or at an offset taken from the
/// input.
fn add_frame(files: &mut BTreeMap<PathBuf, FileImage>, input: &mut Input<'_>) {
    let Some(last) = DIRECTORY_TEMPLATE.frames.last() else { return };
    let continuation = input.take_u8();
    let mut header = arbitrary_header(input);
    if continuation.is_multiple_of(2) {
        let (_, chain) = last.encode();
        header = FrameHeader {
            term: last.term,
            index: last.index + 1,
            physical_offset: last.end(),
            chain,
            ..header
        };
    }
    let payload = input.take_bytes(header.payload_len.min(1 << 12) as usize);
    let frame = [&header.encode().0[..], payload].concat();
    if let Some(segment) = first_segment(files) {
        segment.write(header.physical_offset, &frame);
    }
}

/// Reads from the store and its views as a broker does, and appends an entry like a follower.
fn exercise_store(store: &Arc<Store>, views: &Views, scheduler: &ManualScheduler, input: &mut Input<'_>) {
    store.commit(store.max_physical_offset());
    scheduler.run_steps();
    let mut cursor = store.log().cursor_at(store.min_physical_offset());
    while let Ok(Some(frame)) = cursor.next() {
        store.record_at(frame.header.physical_offset + frame.header.records_at() as u64);
        RecordIter::new(frame.records()).for_each(drop);
    }
    for (topic, queue_id) in [(TOPIC, 0), (TOPIC, 1), (TIMER_TOPIC, 0)] {
        let Some(queue) = store.queue(topic, queue_id) else { continue };
        for unit in queue.read(queue.min_offset(), 64) {
            let _ = store.record(unit.physical_offset, unit.size);
        }
        let _ = queue.offset_by_time(1_700_000_000_000, Boundary::Lower, |unit| {
            Ok(store.record_at(unit.physical_offset).map(|_| 1))
        });
    }
    let _ = views.index.query(TOPIC, "k1", 0, i64::MAX, 32);
    let _ = views.index.query(TOPIC, "k", i64::MIN, i64::MAX, 32);
    let _ = views.timers.read_due((0, 0), i64::MAX, u64::MAX, 32);
    for time_ms in [i64::MIN, 0, 1_700_000_040_000, i64::MAX] {
        views.timers.count_due_from(time_ms);
    }
    let header = arbitrary_header(input);
    let payload = &input.0[..input.0.len().min(header.payload_len as usize)];
    let frame = [&header.encode().0[..], payload].concat();
    let id = EntryId { term: header.term, index: header.index };
    let _ = store.append_frame(id, &frame);
    scheduler.run_steps();
    views.timers.drop_before(i64::from(input.take_u8()) * 1_000_000_000_000);
    let _ = store.close();
}
