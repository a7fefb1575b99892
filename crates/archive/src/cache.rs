//! Loads pieces of objects, and keeps those that were used last.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use chrono::{DateTime, SecondsFormat};
use hashlink::LinkedHashMap;
use parking_lot::Mutex;
use raftmq_world::hash::{HashMap, SeededState};
use raftmq_world::{Threads, in_current_scope};
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, timeout};

use crate::bucket::{Bucket, BucketError, timed_out, within};
use crate::format::{Directory, Extent, Run};
use crate::objects::{Object, ObjectId, ObjectList};
use crate::reading::{Load, ReadError, may_load, note_load};

const REQUESTS_MAX: usize = 48;
/// Reading ahead leaves the other requests to readers that wait.
const LOADS_AHEAD_MAX: usize = 32;
const LOADS_MAX: usize = 8192;
const REQUEST_TIME_MAX: Duration = Duration::from_secs(30);
/// Readers get the error of a load for this long, before the store is asked again.
const FAILURE_TIME: Duration = Duration::from_secs(1);
const DAMAGE_TIME: Duration = Duration::from_secs(10);
const NAMED_DAMAGES_MAX: usize = 32;
/// An entry takes about this much memory beside its content.
const ENTRY_BYTES: usize = 512;

/// The cache remembers this many runs. A search needs about one for each doubling of the number of objects.
const RUNS_MAX: usize = 4096;

pub(crate) const NO_BUCKET: &str = "the broker group has an archive, but this node was started without one: give every member the same \
     --archive";

fn describe_damage(bucket: &dyn Bucket, key: &str, last_ms: i64, how: &str) -> String {
    let after = DateTime::from_timestamp_millis(last_ms + 1).unwrap_or_default();
    format!(
        "the archived object {}/{key} is {how}: replace the object with an intact copy, or skip the \
         object's messages by resetting the consumer offsets to {}",
        bucket.name(),
        after.to_rfc3339_opts(SecondsFormat::Millis, true)
    )
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Directory,
    Page,
    Block,
}

#[derive(Clone, Copy)]
pub(crate) struct PieceName {
    pub(crate) object: ObjectId,
    pub(crate) kind: Kind,
    pub(crate) extent: Extent,
}

type Key = (ObjectId, u64);

impl PieceName {
    fn key(&self) -> Key {
        (self.object, self.extent.at)
    }

    fn decode(&self, stored: &[u8]) -> Result<Content, String> {
        let plain = self.extent.unpack(stored)?;
        Ok(match self.kind {
            Kind::Directory => Content::Directory(Arc::new(Directory::decode(&plain)?)),
            Kind::Page | Kind::Block => Content::Bytes(plain),
        })
    }
}

#[derive(Clone)]
pub(crate) enum Content {
    Directory(Arc<Directory>),
    Bytes(Bytes),
}

struct Entry {
    /// An error has the time until which it counts.
    content: Result<Content, (ReadError, Instant)>,
    bytes: usize,
    is_unread: bool,
}

impl Entry {
    fn is_valid(&self) -> bool {
        self.content.as_ref().err().is_none_or(|(_, until)| Instant::now() < *until)
    }
}

/// Entries in the order of their last use.
#[derive(Default)]
struct Pool {
    entries: LinkedHashMap<Key, Entry, SeededState>,
    bytes: usize,
    unread_bytes: usize,
    bytes_max: usize,
    /// The size of the largest directory so far. A read needs a directory and some pages at the same time, so a
    /// pool grows to twice this size if its limit is lower.
    directory_bytes_max: usize,
}

impl Pool {
    fn get(&mut self, key: &Key) -> Option<Result<Content, ReadError>> {
        let entry = self.entries.to_back(key)?;
        if std::mem::take(&mut entry.is_unread) {
            self.unread_bytes -= entry.bytes;
        }
        entry.is_valid().then(|| entry.content.clone().map_err(|(error, _)| error))
    }

    fn insert(&mut self, key: Key, entry: Entry) {
        if matches!(entry.content, Ok(Content::Directory(_))) {
            self.directory_bytes_max = self.directory_bytes_max.max(entry.bytes);
        }
        self.bytes += entry.bytes;
        self.unread_bytes += entry.bytes;
        let mut replaced = self.entries.insert(key, entry);
        while let Some(old) = replaced.take().or_else(|| self.take_excess()) {
            self.bytes -= old.bytes;
            self.unread_bytes -= if old.is_unread { old.bytes } else { 0 };
        }
    }

    fn take_excess(&mut self) -> Option<Entry> {
        let is_over = self.bytes > self.bytes_max.max(2 * self.directory_bytes_max) && self.entries.len() > 1;
        is_over.then(|| self.entries.pop_front())?.map(|(_, entry)| entry)
    }
}

#[derive(Default)]
struct State {
    /// Blocks have a pool of their own, so that they do not push out the indexes that lead to them.
    blocks: Pool,
    indexes: Pool,
    /// The runs that searches have looked up, by object, topic and queue id. A search starts over after each load,
    /// and these spare it the directories that it has read, which may not fit into the pool together.
    runs: LinkedHashMap<(ObjectId, String, u32), Run, SeededState>,
    loads: HashMap<Key, Load>,
    /// The cause, if the last request has not reached the store. Readers then do not wait.
    outage: Option<String>,
    /// The cause, if the folder was last found not to be the group's. What it lacks is then no damage.
    wrong_place: Option<String>,
    /// By key, a damaged piece of the object and its error.
    damages: BTreeMap<String, (Key, String)>,
    /// The listed objects that the last listing of the store has lacked.
    missing: Vec<Object>,
    reads: u64,
    failed_reads: u64,
}

impl State {
    fn pool(&mut self, kind: Kind) -> &mut Pool {
        if kind == Kind::Block { &mut self.blocks } else { &mut self.indexes }
    }
}

/// The reads of one member, since its start.
#[derive(Clone, Debug, Default)]
pub struct CacheStatus {
    pub cached_bytes: u64,
    pub reads: u64,
    pub failed_reads: u64,
    /// Describes listed objects that were found corrupt or missing.
    pub damages: Vec<String>,
}

pub(crate) struct Cache {
    bucket: Option<Arc<dyn Bucket>>,
    threads: Arc<dyn Threads>,
    runtime: Handle,
    requests: Semaphore,
    state: Mutex<State>,
}

impl Cache {
    pub(crate) fn new(bucket: Option<Arc<dyn Bucket>>, bytes_max: usize, threads: Arc<dyn Threads>) -> Self {
        let mut state = State::default();
        state.indexes.bytes_max = bytes_max / 3;
        state.blocks.bytes_max = bytes_max - bytes_max / 3;
        let requests = Semaphore::new(REQUESTS_MAX);
        Self { bucket, threads, runtime: Handle::current(), requests, state: Mutex::new(state) }
    }

    pub(crate) fn index_bytes_max(&self) -> usize {
        self.state.lock().indexes.bytes_max
    }

    pub(crate) fn get(self: &Arc<Self>, list: &ObjectList, name: PieceName) -> Result<Content, ReadError> {
        let mut state = self.state.lock();
        if let Some(found) = state.pool(name.kind).get(&name.key()) {
            return found;
        }
        let load = if may_load() { self.start_load(&mut state, list, name) } else { Err(ReadError::Loading) };
        if let Some(cause) = &state.outage {
            return Err(ReadError::Unavailable(cause.clone()));
        }
        note_load(&load?);
        Err(ReadError::Loading)
    }

    /// Returns the run of a queue in an object. It calls `look_up` unless it remembers the run.
    pub(crate) fn run(
        &self,
        object: ObjectId,
        topic: &str,
        queue_id: u32,
        look_up: impl FnOnce() -> Result<Run, ReadError>,
    ) -> Result<Run, ReadError> {
        let key = (object, topic.to_owned(), queue_id);
        if let Some(run) = self.state.lock().runs.to_back(&key) {
            return Ok(*run);
        }
        let run = look_up()?;
        let runs = &mut self.state.lock().runs;
        runs.insert(key, run);
        if runs.len() > RUNS_MAX {
            runs.pop_front();
        }
        Ok(run)
    }

    /// Loads a piece that will probably be read soon. Returns false if there is no room for that.
    pub(crate) fn load_ahead(self: &Arc<Self>, list: &ObjectList, name: PieceName) -> bool {
        let mut state = self.state.lock();
        let loads = state.loads.len();
        let pool = state.pool(name.kind);
        let has_room = pool.unread_bytes + loads * (name.extent.plain_bytes as usize) < pool.bytes_max / 2;
        pool.entries.to_back(&name.key()).is_some_and(|entry| entry.is_valid())
            || has_room && loads < LOADS_AHEAD_MAX && self.start_load(&mut state, list, name).is_ok()
    }

    fn start_load(
        self: &Arc<Self>,
        state: &mut State,
        list: &ObjectList,
        name: PieceName,
    ) -> Result<Load, ReadError> {
        if let Some(load) = state.loads.get(&name.key()) {
            return Ok(load.clone());
        }
        let bucket = self.bucket.clone().ok_or_else(|| ReadError::Unavailable(NO_BUCKET.to_owned()))?;
        if state.loads.len() >= if state.outage.is_some() { LOADS_AHEAD_MAX } else { LOADS_MAX } {
            return Err(ReadError::Unavailable("too many reads are waiting for the archive".to_owned()));
        }
        let (running, load) = watch::channel(());
        state.loads.insert(name.key(), load.clone());
        let cache = self.clone();
        let key = list.key(name.object);
        let last_ms = list.get(name.object).map_or(0, |object| object.last_ms);
        self.runtime.spawn(in_current_scope(async move {
            let content = cache.load(&*bucket, &key, last_ms, name).await;
            cache.end_load(key, name, content);
            drop(running);
        }));
        Ok(load)
    }

    async fn load(
        &self,
        bucket: &dyn Bucket,
        key: &str,
        last_ms: i64,
        name: PieceName,
    ) -> Result<Content, ReadError> {
        let unavailable = |error: BucketError| ReadError::Unavailable(error.to_string());
        let damaged = |how: &str| ReadError::Damaged(describe_damage(bucket, key, last_ms, how));
        let turn = timeout(REQUEST_TIME_MAX, self.requests.acquire()).await;
        let _turn = turn.map_err(|_| unavailable(timed_out(bucket, REQUEST_TIME_MAX)))?;
        let stored = within(bucket, REQUEST_TIME_MAX, bucket.read(key, name.extent.range())).await;
        self.record_request(stored.as_ref().err());
        let stored = match stored {
            Err(BucketError::Missing(_)) => {
                let wrong_place = self.state.lock().wrong_place.clone();
                return Err(
                    wrong_place.map_or_else(|| damaged("missing or cut short"), ReadError::Unavailable)
                );
            }
            other => other.map_err(unavailable)?,
        };
        let decoded = self.threads.run(move || name.decode(&stored)).await;
        decoded.ok_or(ReadError::Loading)?.map_err(|why| damaged(&format!("corrupt, because {why}")))
    }

    fn end_load(&self, key: String, name: PieceName, content: Result<Content, ReadError>) {
        let bytes = match &content {
            Ok(Content::Directory(directory)) => directory.memory_bytes(),
            Ok(Content::Bytes(bytes)) => bytes.len(),
            Err(_) => 0,
        };
        let mut state = self.state.lock();
        state.reads += 1;
        state.failed_reads += u64::from(content.is_err());
        let mut lasts = FAILURE_TIME;
        if let Err(ReadError::Damaged(damage)) = &content {
            lasts = DAMAGE_TIME;
            if state.damages.len() < NAMED_DAMAGES_MAX && !state.damages.contains_key(&key) {
                tracing::error!(event = "archive-damaged", "{damage}");
                state.damages.insert(key, (name.key(), damage.clone()));
            }
        } else if content.is_ok() {
            state.damages.retain(|_, (piece, _)| *piece != name.key());
            state.missing.retain(|object| object.id != name.object);
        }
        let content = content.map_err(|error| (error, Instant::now() + lasts));
        state
            .pool(name.kind)
            .insert(name.key(), Entry { content, bytes: bytes + ENTRY_BYTES, is_unread: true });
        state.loads.remove(&name.key());
    }

    pub(crate) fn record_request(&self, error: Option<&BucketError>) {
        let outage = error.filter(|error| matches!(error, BucketError::Unreachable(_)));
        self.state.lock().outage = outage.map(BucketError::to_string);
    }

    pub(crate) fn set_wrong_place(&self, cause: Option<String>) {
        let mut state = self.state.lock();
        if cause.is_some() {
            state.damages.clear();
            state.missing.clear();
        }
        state.wrong_place = cause;
    }

    pub(crate) fn set_missing(&self, mut missing: Vec<Object>) {
        // The newest ones tell the time from which consumers can go on.
        missing.sort_by_key(|object| std::cmp::Reverse(object.last_ms));
        missing.truncate(NAMED_DAMAGES_MAX);
        self.state.lock().missing = missing;
    }

    pub(crate) fn status(&self, list: &ObjectList) -> CacheStatus {
        let mut state = self.state.lock();
        state.damages.retain(|_, ((object, _), _)| list.has(*object));
        state.missing.retain(|object| list.has(object.id));
        let missing = state.missing.iter().filter_map(|object| {
            let key = Some(list.key(object.id)).filter(|key| !state.damages.contains_key(key))?;
            Some(describe_damage(self.bucket.as_deref()?, &key, object.last_ms, "missing"))
        });
        CacheStatus {
            cached_bytes: (state.blocks.bytes + state.indexes.bytes) as u64,
            reads: state.reads,
            failed_reads: state.failed_reads,
            damages: state.damages.values().map(|(_, damage)| damage.clone()).chain(missing).collect(),
        }
    }
}
