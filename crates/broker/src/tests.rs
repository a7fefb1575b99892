//! Helpers for tests: a group of one member, stores with records, and corrupt bytes.

use std::path::Path;
use std::sync::Arc;

use bytes::BytesMut;
use raftmq_message::RecordParts;
use raftmq_raft::{FlushMode, Group, GroupConfig, Member};
use raftmq_store::{EntryId, FrameKind, NewEntry, OpenFiles, Store};
use raftmq_testkit::{endpoint, free_address, group_config, store_options};
use raftmq_world::World;

use crate::replica::Replica;
use crate::state::{DedupWindow, State, Views};

/// Starts the only member of a group and waits until it serves as leader. The member acknowledges writes without waiting for
/// fsync.
pub(crate) async fn start_single_member(dir: &Path) -> Arc<Replica> {
    let members = [Member { id: 1, raft: free_address().to_string() }];
    let config = group_config(1, &members, dir);
    let views = Views::new(&OpenFiles::for_world(&World::system()), &config.dir, DedupWindow::default());
    let config = GroupConfig { flush: FlushMode::Async, views: views.derived, ..config };
    let state = State::default();
    let endpoint = endpoint(&config, World::system());
    let group = Group::start(config, state.tables(), &endpoint).await.unwrap();
    group.watch_role().wait_for(|role| role.ready).await.unwrap();
    let replica = Replica::new(group, state, None, World::system().threads);
    replica.set_away(false);
    Arc::new(replica)
}

/// Opens a store with the broker's ConsumeQueues and indexes, then commits and dispatches everything in it.
pub(crate) fn open_store(dir: &Path) -> (Arc<Store>, Views) {
    let world = World::system();
    let views = Views::new(&OpenFiles::for_world(&world), dir, DedupWindow::default());
    let store = Store::open(store_options(dir, FlushMode::Async), views.derived.clone(), &world).unwrap();
    commit_and_dispatch_all(&store);
    (store, views)
}

fn commit_and_dispatch_all(store: &Store) {
    let (sender, dispatched) = std::sync::mpsc::channel();
    store.commit(store.max_physical_offset());
    let callback = Box::new(move |done| drop(sender.send(done)));
    store.notify_when_dispatched(store.max_physical_offset(), callback);
    dispatched.recv().unwrap().unwrap();
}

/// Writes each record to a new store as a committed log entry of its own. Closes the store and returns its directory.
pub(crate) fn store_records(records: impl IntoIterator<Item = Vec<u8>>) -> tempfile::TempDir {
    let dir = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap();
    let (store, _) = open_store(dir.path());
    for (index, record) in (0..).zip(records) {
        let (id, kind) = (EntryId { term: 1, index }, FrameKind::Messages);
        let pieces = &mut [BytesMut::from(&record[..])];
        let entry =
            NewEntry { id, kind, leader: 1, command: &[], pieces, now_ms: 1000, is_from_client: true };
        store.append(entry, &mut Vec::new()).unwrap();
    }
    commit_and_dispatch_all(&store);
    store.close().unwrap();
    dir
}

/// Runs the test once for each byte of a range of a file, with one bit of that byte flipped.
pub(crate) fn with_each_byte_corrupt(path: &Path, range: std::ops::Range<u64>, mut test: impl FnMut(u64)) {
    use std::os::unix::fs::FileExt;
    let file = std::fs::OpenOptions::new().read(true).write(true).open(path).unwrap();
    for at in range {
        let mut byte = [0];
        file.read_exact_at(&mut byte, at).unwrap();
        file.write_all_at(&[byte[0] ^ (1 << (at % 8))], at).unwrap();
        test(at);
        file.write_all_at(&byte, at).unwrap();
    }
}

/// Encodes a record for tests in which only the properties matter.
pub(crate) fn record_with_properties(properties: &str) -> Vec<u8> {
    record_with_flags(0, properties)
}

pub(crate) fn record_with_flags(sys_flag: i32, properties: &str) -> Vec<u8> {
    let parts = RecordParts {
        topic: "t",
        queue_id: 0,
        flag: 0,
        sys_flag,
        born_timestamp_ms: 1,
        born_host: ([127, 0, 0, 1], 1).into(),
        store_host: ([127, 0, 0, 1], 2).into(),
        reconsume_times: 0,
        prepared_transaction_offset: 0,
        body: b"",
        properties: &[properties],
    };
    let mut record = Vec::new();
    parts.encode_into(&mut record).unwrap();
    record
}

pub(crate) enum NoConnection {}

impl crate::clients::Connection for NoConnection {
    fn id(&self) -> u64 {
        match *self {}
    }

    fn address(&self) -> std::net::SocketAddr {
        match *self {}
    }

    fn is_closed(&self) -> bool {
        match *self {}
    }
}
