//! A view that only exists in this test. The store has to treat it like its own views.
//!
//! *Views* are the files derived from the log: ConsumeQueues, IndexFiles and the timer index.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Barrier};

use parking_lot::Mutex;
use raftmq_store::{CommittedRecord, Store, StoreError, View, ViewCounters};
use raftmq_world::{Disk, OsDisk};

use crate::manual_scheduler::ManualScheduler;
use crate::support::{
    TestStore, append_message, id, open, open_with_views, options, read_all_files, temp_dir, wait_dispatched,
    world,
};

/// A view that keeps the keys of all messages in one small file.
#[derive(Debug)]
struct KeyList {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    /// The error message with which a recovery fails; `None` if it succeeds.
    refusal: Option<&'static str>,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    keys: Vec<(u64, String)>,
    /// The number of keys that are readable.
    published: usize,
    /// The number of keys that readers were notified of.
    announced: usize,
    /// The next publication waits for this barrier twice, so that a test can act in the middle of it.
    pause: Option<Arc<Barrier>>,
}

impl KeyList {
    fn new(dir: &Path) -> Self {
        Self { disk: Arc::new(OsDisk), dir: dir.join("keys"), refusal: None, state: Mutex::default() }
    }

    fn file(&self) -> PathBuf {
        self.dir.join("list")
    }

    /// Returns the readable keys.
    fn keys(&self) -> Vec<String> {
        let state = self.state.lock();
        assert_eq!(state.announced, state.published);
        state.keys[..state.published].iter().map(|(_, key)| key.clone()).collect()
    }
}

impl View for KeyList {
    fn dir(&self) -> &Path {
        &self.dir
    }

    fn properties(&self) -> &'static [&'static str] {
        &["UNIQ_KEY"]
    }

    fn put(&self, committed: &CommittedRecord<'_>) -> Result<(), StoreError> {
        let key = committed.property("UNIQ_KEY").unwrap().to_owned();
        self.state.lock().keys.push((committed.physical_offset(), key));
        Ok(())
    }

    fn publish(&self) -> Result<(), StoreError> {
        let mut state = self.state.lock();
        state.published = state.keys.len();
        if let Some(pause) = state.pause.take() {
            pause.wait();
            pause.wait();
        }
        Ok(())
    }

    fn notify_readers(&self) {
        let mut state = self.state.lock();
        state.announced = state.published;
    }

    fn counters(&self) -> ViewCounters {
        ViewCounters::new([("keys", self.state.lock().published as u64)])
    }

    fn flush(&self) -> Result<(), StoreError> {
        let lines: String =
            self.state.lock().keys.iter().map(|(offset, key)| format!("{offset} {key}\n")).collect();
        self.disk.replace(&self.file(), lines.as_bytes()).unwrap();
        Ok(())
    }

    fn recover(&self, physical_limit: u64, _recorded: &ViewCounters) -> Result<(), StoreError> {
        if let Some(refusal) = self.refusal {
            return Err(StoreError::io("read", &self.file())(io::Error::other(refusal)));
        }
        let text = String::from_utf8(self.disk.read(&self.file()).unwrap().unwrap_or_default()).unwrap();
        let pairs = text.lines().map(|line| line.split_once(' ').unwrap());
        let keys = pairs.map(|(offset, key)| (offset.parse::<u64>().unwrap(), key.to_owned()));
        let keys: Vec<_> = keys.filter(|(offset, _)| *offset < physical_limit).collect();
        let count = keys.len();
        *self.state.lock() = State { keys, published: count, announced: count, pause: None };
        Ok(())
    }

    fn drop_below(&self, _physical_offset: u64) -> Result<(), StoreError> {
        Ok(())
    }
}

fn open_with_keys(dir: &Path) -> (TestStore, Arc<KeyList>) {
    let mut keys = None;
    let add = |view_set: &mut raftmq_store::ViewSet| keys = Some(view_set.add(KeyList::new(dir)));
    let store = open_with_views(options(dir), &world(Arc::new(OsDisk)), add).unwrap();
    (store, keys.unwrap())
}

/// Appends an entry with one message for each index, and commits them all.
fn fill(store: &Store, indexes: std::ops::Range<u64>) {
    for index in indexes {
        append_message(store, id(1, index));
    }
    commit_and_dispatch_all(store);
}

fn commit_and_dispatch_all(store: &Store) {
    store.commit(store.log().end());
    assert!(wait_dispatched(store, store.log().end()));
}

fn first_keys(count: u64) -> Vec<String> {
    (0..count).map(|index| format!("key-{index}")).collect()
}

/// Asserts that the key list, the queue and the index each contain the first `count` messages.
fn assert_complete(store: &TestStore, keys: &KeyList, count: u64) {
    assert_eq!(keys.keys(), first_keys(count));
    assert_eq!(store.queue("topic", 0).unwrap().max_offset(), count);
    for key in first_keys(count) {
        assert_eq!(store.index.query("topic", &key, 0, i64::MAX, 9).unwrap().len(), 1, "{key}");
    }
}

#[test]
fn custom_view_is_filled_recovered_and_rebuilt() {
    let dir = temp_dir();
    let (_manual, _here) = ManualScheduler::install(1);
    let (store, keys) = open_with_keys(dir.path());
    fill(&store, 0..10);
    assert_complete(&store, &keys, 10);
    store.close().unwrap();
    let recorded = fs::read_to_string(dir.path().join("dispatched")).unwrap();
    assert!(recorded.lines().any(|line| line == "keys=10"), "{recorded}");
    drop(store);

    // The store is killed when the disk has more keys than the last checkpoint has counted.
    let (store, keys) = open_with_keys(dir.path());
    assert_complete(&store, &keys, 10);
    fill(&store, 10..15);
    assert_complete(&store, &keys, 15);
    keys.flush().unwrap();
    drop(store);
    let (store, keys) = open_with_keys(dir.path());
    assert_complete(&store, &keys, 10);
    commit_and_dispatch_all(&store);
    assert_complete(&store, &keys, 15);
    store.close().unwrap();
    drop(store);

    fs::remove_dir_all(dir.path().join("keys")).unwrap();
    let (store, keys) = open_with_keys(dir.path());
    assert!(keys.keys().is_empty() && store.dispatched_physical_offset() == 0);
    commit_and_dispatch_all(&store);
    assert_complete(&store, &keys, 15);
}

#[test]
fn message_is_found_by_its_physical_offset_as_soon_as_its_queue_has_it() {
    let dir = temp_dir();
    let (store, keys) = open_with_keys(dir.path());
    let pause = Arc::new(Barrier::new(2));
    keys.state.lock().pause = Some(pause.clone());
    append_message(&store, id(1, 0));
    store.commit(store.log().end());
    pause.wait();
    let position = store.queue("topic", 0).and_then(|queue| queue.get(0)).map(|unit| unit.physical_offset);
    let found =
        position.map(|at| [store.record_at(at).is_some(), matches!(store.indexed_record(at), Ok(Some(_)))]);
    pause.wait();
    assert_eq!(found, Some([true, true]));
}

/// Creates a closed store with ten messages and no [`KeyList`] view.
fn fill_without_key_list(dir: &Path) {
    let store = open(dir);
    fill(&store, 0..10);
    store.close().unwrap();
}

#[test]
fn new_view_is_filled_from_log_start() {
    let dir = temp_dir();
    let (_manual, _here) = ManualScheduler::install(1);
    fill_without_key_list(dir.path());
    let (store, keys) = open_with_keys(dir.path());
    commit_and_dispatch_all(&store);
    assert_complete(&store, &keys, 10);
    store.close().unwrap();
    drop(store);
    // The store can be opened without a view that the previous run had.
    let store = open(dir.path());
    assert_eq!(store.queue("topic", 0).unwrap().max_offset(), 10);
}

#[test]
fn views_with_same_counter_name_are_refused() {
    let dir = temp_dir();
    let (_manual, _here) = ManualScheduler::install(1);
    fill_without_key_list(dir.path());
    let add = |view_set: &mut raftmq_store::ViewSet| {
        view_set.add(KeyList::new(dir.path()));
        view_set.add(KeyList::new(&dir.path().join("other")));
    };
    let refused = open_with_views(options(dir.path()), &world(Arc::new(OsDisk)), add).unwrap_err();
    assert!(refused.to_string().contains("keys"), "{refused}");
    assert_eq!(open(dir.path()).queue("topic", 0).unwrap().max_offset(), 10);
}

#[test]
fn read_error_of_view_deletes_nothing() {
    let dir = temp_dir();
    let (_manual, _here) = ManualScheduler::install(1);
    let (store, _) = open_with_keys(dir.path());
    fill(&store, 0..10);
    store.close().unwrap();
    drop(store);
    let before = read_all_files(dir.path());
    let refusing = KeyList { refusal: Some("not now"), ..KeyList::new(dir.path()) };
    let add = |view_set: &mut raftmq_store::ViewSet| drop(view_set.add(refusing));
    let refused = open_with_views(options(dir.path()), &world(Arc::new(OsDisk)), add).unwrap_err();
    assert!(matches!(refused, StoreError::Io { .. }) && refused.to_string().contains("not now"), "{refused}");
    let without_watermarks = |files: &[(PathBuf, Vec<u8>)]| -> Vec<_> {
        files.iter().filter(|(path, _)| !path.ends_with("marks")).cloned().collect()
    };
    assert!(without_watermarks(&before) == without_watermarks(&read_all_files(dir.path())));
    let (store, keys) = open_with_keys(dir.path());
    assert_complete(&store, &keys, 10);
}
