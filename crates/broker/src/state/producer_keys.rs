//! Recently used unique keys of producers, to detect retried sends.
//!
//! A key consists of an id of the producer's process, a time (ms since the start of the month) and a counter; see
//! [`raftmq_message::id::UniqueKeys`]. The ids of gRPC clients have the same parts.
//! A process numbers its messages consecutively, so it is enough to remember its latest keys.
//! A key that is newer than the oldest remembered one, and is not itself remembered, has not been used before. For any other key,
//! the log has to be searched.
//!
//! Every member derives the keys from its log (they are a [`View`]), so a new leader knows the keys of messages that earlier
//! leaders stored. The keys are kept in memory, and each checkpoint writes all of them to one file. The file has an entry for
//! each producer process: the hash of its id, the oldest key that the entry covers, and its *blocks*, which are bitmaps of used
//! counters. A checksum follows, encoded like one more entry. The file may include keys that are newer than the checkpoint, which
//! at worst causes an unnecessary search.
//!
//! If the file is corrupt or missing, every key counts as possibly used until the messages within the
//! deduplication window have been read from the log.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, BufMut, TryGetError};
use parking_lot::{Mutex, RwLock};
use raftmq_message::id::{ID_LEN_V4, ID_LEN_V6};
use raftmq_message::properties::names;
use raftmq_store::{CommittedRecord, Store, StoreError, View, ViewCounters};
use raftmq_world::Disk;
use raftmq_world::hash::hash_of;

/// Limits on the detection of retried sends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DedupWindow {
    /// A repeated send counts as a retry only within this time after the first attempt. Zero disables detection.
    pub span: Duration,
    /// Keys are remembered for at most this many producer processes, at 600 bytes each. Above this limit, the processes that
    /// were inactive longest are forgotten.
    pub producers: usize,
}

impl Default for DedupWindow {
    fn default() -> Self {
        Self { span: Duration::from_secs(120), producers: 20_000 }
    }
}

/// Recently used keys of all producers.
#[derive(Debug)]
pub struct ProducerKeys {
    window: DedupWindow,
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    /// Each process has a lock of its own, so the sends of different producers do not wait for each other.
    processes: RwLock<ProducerProcesses>,
    /// Locked while missing keys are read from the log. The value is the `since_ms` of the last attempt if it
    /// failed.
    loading: Mutex<Option<i64>>,
}

/// The keys of each producer process, by a hash of the process's id. If two processes have the same hash, the log is searched
/// more often, but no duplicate is missed.
#[derive(Debug, Default)]
struct ProducerProcesses {
    recent: BTreeMap<u64, Box<Mutex<ProcessKeys>>>,
    /// The previous generation of `recent`: processes that have used no key since `recent` last filled up. They are forgotten
    /// when it fills up again.
    silent: BTreeMap<u64, Box<Mutex<ProcessKeys>>>,
    /// True if keys from before the last checkpoint are missing.
    is_incomplete: bool,
}

/// The subdirectory of the store that contains `KEYS_FILE`.
const KEYS_DIRECTORY: &str = "producer-keys";
/// The file to which each checkpoint writes the keys.
const KEYS_FILE: &str = "latest";
/// The file's checksum is encoded like the entry of a process, with this marker in place of the process's hash.
const CHECKSUM_MARKER: u64 = u64::from_be_bytes(*b"checksum");
/// The length of the encoded checksum, which equals that of a process's entry without blocks.
const CHECKSUM_BYTES: usize = 15;

/// If reading the missing keys from the log fails, the next attempt is made after at least this many ms.
const LOAD_RETRY_MS: i64 = 1000;

/// One [`CounterBlock`] covers this many consecutive counter values.
const COUNTERS_PER_BLOCK: u16 = 64;
/// Blocks of counters that are kept per producer process. More than one is needed, as concurrent sends arrive in any
/// order.
const BLOCKS_PER_PROCESS: usize = 32;

/// The latest unique keys of a producer process.
#[derive(Clone, Copy, Debug)]
struct ProcessKeys {
    /// Every used key at or after this one is recorded in `blocks`. Earlier keys may have been forgotten.
    since: KeyStamp,
    /// Number of consecutive sends with keys that are older than `since` by more than the deduplication window.
    outdated: u8,
    blocks: [CounterBlock; BLOCKS_PER_PROCESS],
}

/// Time and counter of a key. Some clients use whole seconds, so keys with the same time are ordered by their
/// counters.
type KeyStamp = (u32, u16);

/// If a process sends this many keys in a row that are far older than its remembered ones, its entry starts over from the key
/// just sent. This happens if the producer's clock was set back, or if the producer was idle until the next month, when the time
/// in keys restarts at zero.
const OUTDATED_KEYS_MAX: u8 = 64;

/// A bitmap that records which of 64 consecutive counters have been used.
#[derive(Clone, Copy, Debug, Default)]
struct CounterBlock {
    used: u64,
    /// The latest key that this block has recorded.
    last: KeyStamp,
    /// The first counter of the block, divided by `COUNTERS_PER_BLOCK`.
    number: u16,
}

/// Returns true if the first key is later than `than`. Times restart at zero each month, and counters wrap around.
fn is_later((time, counter): KeyStamp, than: KeyStamp) -> bool {
    match time.wrapping_sub(than.0) as i32 {
        0 => (counter.wrapping_sub(than.1) as i16) > 0,
        apart => apart > 0,
    }
}

/// Returns the stamp with the same time and the next counter value.
fn next_stamp(moment: KeyStamp) -> KeyStamp {
    (moment.0, moment.1.wrapping_add(1))
}

impl ProcessKeys {
    /// Creates an empty entry for a process, given the first key seen from it. The entry also covers the `span_ms` before that
    /// key, so slightly older keys that arrive out of order still count as new.
    fn new((time, counter): KeyStamp, span_ms: u32) -> Self {
        let since = (time.wrapping_sub(span_ms), counter);
        Self { since, outdated: 0, blocks: [CounterBlock::default(); BLOCKS_PER_PROCESS] }
    }

    /// Records a key and returns true if it may have been recorded before. `is_sent` is true for a key that a
    /// producer sends now, and false for the key of a stored message.
    fn add(&mut self, key: KeyStamp, is_sent: bool, span_ms: u32) -> bool {
        let (time, counter) = key;
        if is_later(self.since, key) {
            let is_outdated = is_sent && self.since.0.wrapping_sub(time) > span_ms;
            self.outdated = if is_outdated { self.outdated + 1 } else { 0 };
            if self.outdated < OUTDATED_KEYS_MAX {
                return true;
            }
            *self = Self::new(key, span_ms);
        } else if is_sent {
            self.outdated = 0;
        }
        let number = counter / COUNTERS_PER_BLOCK;
        let used = 1 << (counter % COUNTERS_PER_BLOCK);
        let block = &mut self.blocks[usize::from(number) % BLOCKS_PER_PROCESS];
        if block.used != 0 {
            let is_same = block.number == number;
            if is_same && block.used & used == 0 {
                block.used |= used;
                block.last = if is_later(key, block.last) { key } else { block.last };
                return false;
            }
            if !is_later(key, block.last) {
                if !is_same {
                    // A newer block has taken the slot of this key's block, so the key cannot be recorded.
                    self.since = next_stamp(key);
                }
                return is_same;
            }
            if !is_later(self.since, block.last) {
                self.since = next_stamp(block.last);
            }
        }
        *block = CounterBlock { used, last: key, number };
        false
    }

    /// Appends the producer's process id `process` and these keys to `out`, in the format of the keys file.
    fn encode(&self, process: u64, out: &mut Vec<u8>) {
        let used = || self.blocks.iter().filter(|block| block.used != 0);
        out.put_u64_le(process);
        out.put_u32_le(self.since.0);
        out.put_u16_le(self.since.1);
        // The cast cannot truncate, because there are at most `BLOCKS_PER_PROCESS` blocks.
        out.put_u8(used().count() as u8);
        for CounterBlock { used, last, number } in used() {
            out.put_u64_le(*used);
            out.put_u32_le(last.0);
            out.put_u16_le(last.1);
            out.put_u16_le(*number);
        }
    }
}

impl ProducerProcesses {
    /// Decodes a file after verifying its checksum.
    fn read(content: &[u8]) -> Result<Self, String> {
        let end = content.len().saturating_sub(CHECKSUM_BYTES);
        let (processes, checksum) = content.split_at(end);
        if checksum != checksum_of(processes) {
            return Err("its checksum is wrong".to_owned());
        }
        Self::decode(processes).map_err(|error| error.to_string())
    }

    fn decode(mut bytes: &[u8]) -> Result<Self, TryGetError> {
        let mut processes = Self::default();
        while bytes.has_remaining() {
            let process = bytes.try_get_u64_le()?;
            let mut counters = ProcessKeys::new((bytes.try_get_u32_le()?, bytes.try_get_u16_le()?), 0);
            for _ in 0..bytes.try_get_u8()? {
                let used = bytes.try_get_u64_le()?;
                let last = (bytes.try_get_u32_le()?, bytes.try_get_u16_le()?);
                let number = bytes.try_get_u16_le()?;
                counters.blocks[usize::from(number) % BLOCKS_PER_PROCESS] =
                    CounterBlock { used, last, number };
            }
            processes.silent.insert(process, Box::new(Mutex::new(counters)));
        }
        Ok(processes)
    }
}

/// Returns the checksum trailer for the encoded entries `processes`. Earlier releases, which have no checksum, read the trailer
/// as the entry of a process without used keys.
fn checksum_of(processes: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(CHECKSUM_BYTES);
    bytes.put_u64_le(CHECKSUM_MARKER);
    bytes.put_u32_le(crc32c::crc32c(processes));
    bytes.put_bytes(0, CHECKSUM_BYTES - bytes.len());
    bytes
}

/// Splits a key into the id of its process, and its time and counter. Returns `None` for keys in another
/// format.
fn parse_key(key: &str) -> Option<(&str, KeyStamp)> {
    /// Hexadecimal digits of the time and the counter.
    const TIME_AND_COUNTER_DIGITS: usize = 12;
    if ![ID_LEN_V4, ID_LEN_V6].contains(&key.len()) {
        return parse_grpc_key(key);
    }
    let (process, tail) = key.split_at_checked(key.len() - TIME_AND_COUNTER_DIGITS)?;
    let tail = u64::from_str_radix(tail, 16).ok()?;
    Some((process, ((tail >> 16) as u32, tail as u16)))
}

fn hash_of_process(id: &str) -> u64 {
    thread_local! {
        /// A thread's next key is usually from the same process as its last.
        static LAST: RefCell<(String, u64)> = const { RefCell::new((String::new(), 0)) };
    }
    LAST.with_borrow_mut(|(last_id, hash)| {
        if last_id != id {
            id.clone_into(last_id);
            *hash = hash_of(id);
        }
        *hash
    })
}

/// Splits the message id of a gRPC client: `01`, 16 digits for its process, 8 for the time in seconds and 8 for the counter.
fn parse_grpc_key(key: &str) -> Option<(&str, KeyStamp)> {
    let (process, tail) = key.strip_prefix("01").filter(|rest| rest.len() == 32)?.split_at_checked(16)?;
    let tail = u64::from_str_radix(tail, 16).ok()?;
    let seconds = (tail >> 32) as u32;
    let counter = tail as u32;
    // The counter's high bits stand for the ms, so that more keys in a second than the low bits can order keep their order.
    Some((process, (seconds.wrapping_mul(1000).wrapping_add((counter >> 14) % 1000), counter as u16)))
}

impl ProducerKeys {
    /// Creates an empty view. The store then [recovers](View::recover) it from its file.
    pub fn new(window: DedupWindow, disk: Arc<dyn Disk>, store_dir: &Path) -> Self {
        Self {
            window,
            disk,
            dir: store_dir.join(KEYS_DIRECTORY),
            processes: RwLock::default(),
            loading: Mutex::default(),
        }
    }

    fn path(&self) -> PathBuf {
        self.dir.join(KEYS_FILE)
    }

    /// Returns the limits on the detection of retried sends.
    pub fn window(&self) -> DedupWindow {
        self.window
    }

    /// Records the key of a message that is being sent. Returns true if a message with that key may have been
    /// sent before.
    pub fn add(&self, key: &str) -> bool {
        self.record_key(key, true)
    }

    /// Records a key and returns true if it may have been used before. `is_sent` is true for a key that a producer is sending
    /// now, and false for the key of a stored message.
    fn record_key(&self, key: &str, is_sent: bool) -> bool {
        let DedupWindow { span, producers } = self.window;
        if span.is_zero() || producers == 0 {
            return false;
        }
        let Some((process, key)) = parse_key(key) else { return false };
        // Times wrap around, so a comparison is valid only within half of their range.
        let span_ms = u32::try_from(span.as_millis()).unwrap_or(u32::MAX).min(u32::MAX / 4);
        let process = hash_of_process(process);
        let processes = self.processes.read();
        let is_incomplete = processes.is_incomplete;
        // The fast path for nearly every message.
        if let Some(counters) = processes.recent.get(&process) {
            return counters.lock().add(key, is_sent, span_ms) || is_incomplete;
        }
        drop(processes);
        let mut processes = self.processes.write();
        let counters = processes.keys_of_process(process, producers, || ProcessKeys::new(key, span_ms));
        counters.add(key, is_sent, span_ms) || is_incomplete
    }

    /// If the keys could not be loaded from their file, rebuilds them from the messages stored at or after `since_ms`, in ms
    /// since the epoch. Until that succeeds, every key counts as possibly used. May wait for the disk.
    pub(crate) fn load_missing_keys(&self, store: &Store, since_ms: i64) {
        // If another thread is already loading the keys, do not wait for it. The caller searches the stored messages for its
        // duplicate anyway.
        let Some(mut tried_ms) = self.loading.try_lock() else { return };
        let is_early = tried_ms.is_some_and(|tried_ms| since_ms < tried_ms.saturating_add(LOAD_RETRY_MS));
        if is_early || !self.processes.read().is_incomplete {
            return;
        }
        let read = store.for_each_message_since(since_ms, &mut |record| {
            if let Some(key) = record.property(names::UNIQ_KEY) {
                self.record_key(key, false);
            }
        });
        match read {
            Ok(()) => {
                self.processes.write().is_incomplete = false;
                tracing::info!("recent producer keys were read from the log");
            }
            Err(error) => {
                *tried_ms = Some(since_ms);
                tracing::warn!(
                    %error,
                    "recent producer keys cannot be read from the log; a later send retries this"
                );
            }
        }
    }
}

impl ProducerProcesses {
    /// Moves a process's entry from `silent` to `recent`, or creates it there with `new`, and returns it. If `recent` already has
    /// half of the `max` processes, it first replaces `silent`, whose processes are forgotten.
    fn keys_of_process(
        &mut self,
        process: u64,
        max: usize,
        new: impl Fn() -> ProcessKeys,
    ) -> &mut ProcessKeys {
        // Another thread may have added the process before this one got the lock.
        let known = self.recent.remove(&process).or_else(|| self.silent.remove(&process));
        if self.recent.len() >= max.div_ceil(2) {
            self.silent = std::mem::take(&mut self.recent);
        }
        self.recent
            .entry(process)
            .or_insert_with(|| known.unwrap_or_else(|| Box::new(Mutex::new(new()))))
            .get_mut()
    }
}

impl ProducerKeys {
    /// Encodes the keys of all processes. The lock is released after every few, as new ones wait for it.
    fn encode(&self) -> Vec<u8> {
        const PROCESSES_PER_LOCK: usize = 64;
        let known: Vec<u64> = {
            let processes = self.processes.read();
            processes.silent.keys().chain(processes.recent.keys()).copied().collect()
        };
        let mut out = Vec::new();
        for some in known.chunks(PROCESSES_PER_LOCK) {
            let processes = self.processes.read();
            for process in some {
                // A process may have been forgotten since its hash was copied.
                if let Some(counters) =
                    processes.recent.get(process).or_else(|| processes.silent.get(process))
                {
                    counters.lock().encode(*process, &mut out);
                }
            }
        }
        out
    }
}

impl View for ProducerKeys {
    fn dir(&self) -> &Path {
        &self.dir
    }

    fn properties(&self) -> &'static [&'static str] {
        &[names::UNIQ_KEY]
    }

    fn put(&self, committed: &CommittedRecord<'_>) -> Result<(), StoreError> {
        if let Some(key) = committed.property(names::UNIQ_KEY) {
            // `is_sent` is false, because copies of delayed and sent-back messages have old keys. These must not be taken as a
            // sign that the producer's clock was set back.
            self.record_key(key, false);
        }
        Ok(())
    }

    fn counters(&self) -> ViewCounters {
        ViewCounters::default()
    }

    fn flush(&self) -> Result<(), StoreError> {
        // An incomplete set of keys is not written, so that a restart also detects that keys are missing.
        if self.processes.read().is_incomplete {
            return Ok(());
        }
        let path = self.path();
        let mut content = self.encode();
        content.extend(checksum_of(&content));
        self.disk.replace(&path, &content).map_err(StoreError::io("write", &path))
    }

    /// Loads the keys from their file. If the file is unusable, the keys count as incomplete, unless the store is about to
    /// replay the whole log (`physical_limit` is 0).
    fn recover(&self, physical_limit: u64, _: &ViewCounters) -> Result<(), StoreError> {
        let path = self.path();
        let content = self.disk.read(&path).map_err(|error| error.to_string());
        let content = content.and_then(|content| content.ok_or_else(|| "it is missing".to_owned()));
        let known = content.and_then(|content| ProducerProcesses::read(&content)).unwrap_or_else(|error| {
            let is_incomplete = physical_limit > 0;
            if is_incomplete {
                tracing::warn!(
                    path = %path.display(),
                    error,
                    "unusable file of recent producer keys; they will be read from the log"
                );
            }
            ProducerProcesses { is_incomplete, ..ProducerProcesses::default() }
        });
        *self.processes.write() = known;
        Ok(())
    }

    fn drop_below(&self, _: u64) -> Result<(), StoreError> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;
    use crate::tests::{open_store, record_with_properties, store_records};
    use proptest::prelude::*;
    use raftmq_world::World;

    /// Returns an empty key table whose limit on the number of producers is `producers`.
    fn keys(producers: usize) -> ProducerKeys {
        let window = DedupWindow { span: Duration::from_secs(100), producers };
        ProducerKeys::new(window, World::system().disk, Path::new(""))
    }

    fn unique_key(process: u32, time: u32, counter: u16) -> String {
        format!("{process:020X}{time:08X}{counter:04X}")
    }

    #[test]
    fn ids_of_a_fast_grpc_client_are_new_once() {
        let dir = tempfile::tempdir().unwrap();
        let keys = ProducerKeys::new(DedupWindow::default(), Arc::new(raftmq_world::OsDisk), dir.path());
        let id = |number: u32| format!("01{:016X}{:08X}{number:08X}", 7, 188_000_000 + number / 100_000);
        assert!((0..300_000).all(|number| !keys.add(&id(number))));
        assert!([0, 150_000, 299_999].iter().all(|number| keys.add(&id(*number))));
    }

    #[test]
    fn key_is_new_once() {
        let keys = keys(10);
        for n in 0..200_000_u32 {
            assert!(!keys.add(&unique_key(1, n / 50, n as u16)), "{n}");
        }
        for n in [199_999, 199_000, 150_000_u32] {
            assert!(keys.add(&unique_key(1, n / 50, n as u16)), "{n}");
        }
        assert!(!keys.add(&unique_key(2, 3999, 199_999_u32 as u16)), "another process");
        for none in ["", "x", &unique_key(1, 0, 0)[1..], &"G".repeat(32), &"\u{e9}".repeat(16)] {
            assert!(!keys.add(none) && !keys.add(none), "{none}");
        }
    }

    #[test]
    fn corrupt_file_makes_no_used_key_new() {
        const PHYSICAL_LIMIT: u64 = 1000;
        let dir = tempfile::tempdir().unwrap();
        let window = DedupWindow { span: Duration::from_secs(100), producers: 10 };
        let open = |limit| {
            let keys = ProducerKeys::new(window, World::system().disk, dir.path());
            keys.recover(limit, &ViewCounters::default()).unwrap();
            keys
        };
        let keys = open(0);
        assert!((0..5000).all(|n| !keys.add(&unique_key(n % 3, n, n as u16))));
        keys.flush().unwrap();
        let is_new = |limit, n| !open(limit).add(&unique_key(n % 3, n, n as u16));
        assert!(!is_new(PHYSICAL_LIMIT, 4999) && is_new(PHYSICAL_LIMIT, 5000));
        let content = std::fs::read(keys.path()).unwrap();
        for at in 0..content.len() {
            let mut wrong = content.clone();
            wrong[at] ^= 1 << (at % 8);
            std::fs::write(keys.path(), &wrong).unwrap();
            assert!([4999, 4990, 4998].iter().all(|n| !is_new(PHYSICAL_LIMIT, *n)), "a wrong byte at {at}");
        }
        for wrong in [&[][..], &content[..14], &content[..content.len() - 15]] {
            std::fs::write(keys.path(), wrong).unwrap();
            assert!(!is_new(PHYSICAL_LIMIT, 4999) && is_new(0, 4999));
        }
        std::fs::remove_file(keys.path()).unwrap();
        assert!(!is_new(PHYSICAL_LIMIT, 4999) && is_new(0, 4999));
        // An incomplete set of keys is not written, because after a restart it would be mistaken for a complete one.
        let keys = open(PHYSICAL_LIMIT);
        keys.flush().unwrap();
        assert!(!keys.path().exists());
    }

    #[test]
    fn missing_keys_are_read_from_the_log() {
        let record = |n| record_with_properties(&format!("UNIQ_KEY\u{1}{}\u{2}", unique_key(1, n, n as u16)));
        let dir = store_records((0..100).map(record));
        std::fs::remove_file(dir.path().join(KEYS_DIRECTORY).join(KEYS_FILE)).unwrap();
        let (store, views) = open_store(dir.path());
        assert!(views.keys.add(&unique_key(1, 200, 200)), "every key may have been used");
        views.keys.load_missing_keys(&store, 0);
        assert!((0..100).all(|n| views.keys.add(&unique_key(1, n, n as u16))));
        assert!(!views.keys.add(&unique_key(1, 300, 300)));
        store.close().unwrap();
    }

    #[test]
    fn new_month_or_reset_clock_restarts_the_window() {
        let keys = keys(10);
        const MONTH_MS: u32 = 28 * 86_400_000;
        assert!(!keys.add(&unique_key(1, MONTH_MS - 1, 1)));
        for n in 0..10_000_u16 {
            assert!(!keys.add(&unique_key(1, n.into(), n + 2)), "{n}");
        }
        // A key from just before the month's end still counts as possibly used.
        assert!(keys.add(&unique_key(1, MONTH_MS - 1, 1)) && !keys.add(&unique_key(1, 10_000, 10_002)));
        assert!(!keys.add(&unique_key(2, MONTH_MS / 2, 1)));
        for n in 0..10_000_u16 {
            assert_eq!(
                keys.add(&unique_key(2, n.into(), n + 2)),
                n < u16::from(OUTDATED_KEYS_MAX) - 1,
                "{n}"
            );
        }
    }

    #[test]
    fn keys_with_equal_times_are_ordered_by_counter() {
        let keys = keys(10);
        for n in 0..300_000_u32 {
            assert!(!keys.add(&unique_key(1, n / 30_000 * 1000, n as u16)), "{n}");
        }
        assert!(
            keys.add(&unique_key(1, 9000, 299_999_u32 as u16))
                && keys.add(&unique_key(1, 9000, 290_000_u32 as u16))
        );
    }

    #[test]
    fn delivered_old_messages_do_not_affect_new_keys() {
        let keys = keys(10);
        assert!((0..5000).all(|n| !keys.add(&unique_key(1, 1_000_000 + n, n as u16))));
        for n in 0..1000 {
            keys.record_key(&unique_key(1, n, n as u16), false);
        }
        assert!(keys.add(&unique_key(1, 1_004_999, 4999)) && !keys.add(&unique_key(1, 1_005_000, 5000)));
    }

    #[test]
    fn producers_silent_longest_are_forgotten() {
        let keys = keys(4);
        for process in 0..100 {
            assert!(!keys.add(&unique_key(process, 1, 1)));
            assert!(keys.add(&unique_key(process, 1, 1)));
            assert!(keys.add(&unique_key(0, 1, 1)), "{process}");
        }
        assert!(!keys.add(&unique_key(50, 1, 1)));
        let processes = keys.processes.read();
        assert!(processes.recent.len() + processes.silent.len() <= 4);
    }

    proptest! {
        #[test]
        fn recorded_key_is_never_new(
            keys_of in proptest::collection::vec((0..400_u32, 0..16_u16, 0..3_u16), 0..400)
        ) {
            let (keys, mut known) = (keys(10), HashSet::new());
            for (time, counter, spread) in keys_of {
                let key = unique_key(1, time, counter * [1, 64, 2000][usize::from(spread)]);
                let may_be_known = keys.add(&key);
                prop_assert!(may_be_known || known.insert(key));
            }
        }
    }
}
