//! [`Archive`]: one member's access to the archive of its group.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use raftmq_message::RecordView;
use raftmq_world::Threads;

use crate::bucket::{Bucket, BucketError, within};
use crate::cache::{Cache, CacheStatus, NO_BUCKET};
use crate::catalog::Catalog;
use crate::confirmations::Confirmations;
use crate::folder::Folder;
use crate::format::Directory;
use crate::objects::{Class, Object};
use crate::open_object::OpenObject;
use crate::reading::{ReadError, note_failure};
use crate::topic::ArchivedTopic;

pub const DEFAULT_CACHE_BYTES: usize = 256 << 20;
const DIRECTORY_READ_TIME_MAX: Duration = Duration::from_secs(10);

/// A topic that has messages in an object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicInObject {
    pub name: String,
    /// The id of each queue with messages there, and the offset after them. An index of children names none.
    pub ends: Vec<(u32, u64)>,
}

#[derive(Clone, Debug)]
pub struct ArchiveOptions {
    pub bucket: Arc<dyn Bucket>,
    pub cache_bytes: usize,
}

pub struct Archive {
    catalog: Arc<Catalog>,
    bucket: Option<Arc<dyn Bucket>>,
    pub(crate) cache: Arc<Cache>,
    confirmations: Confirmations,
    /// True if another voter reports that it was started with an archive.
    is_configured_elsewhere: AtomicBool,
}

impl Archive {
    /// Without options, the member knows what its group has archived, but cannot read it.
    pub fn new(catalog: Arc<Catalog>, options: Option<ArchiveOptions>, threads: Arc<dyn Threads>) -> Self {
        let cache_bytes = options.as_ref().map_or(DEFAULT_CACHE_BYTES, |options| options.cache_bytes);
        let bucket = options.map(|options| options.bucket);
        Self {
            cache: Arc::new(Cache::new(bucket.clone(), cache_bytes, threads)),
            confirmations: Confirmations::new(catalog.clone()),
            is_configured_elsewhere: AtomicBool::new(false),
            catalog,
            bucket,
        }
    }

    pub fn catalog(&self) -> &Catalog {
        &self.catalog
    }

    pub fn confirmations(&self) -> &Confirmations {
        &self.confirmations
    }

    /// Returns the class whose object has a topic's messages of the segment at `start`, unless they have expired.
    pub fn class_at(&self, topic: &str, start: u64) -> Option<Class> {
        let (entry, _) = self.catalog.topic(topic)?;
        entry.spans().find(|(_, span)| span.contains(&start)).map(|(class, _)| class)
    }

    /// Returns the URL with which this member was started.
    pub fn location(&self) -> Option<&str> {
        self.bucket.as_deref().map(Bucket::name)
    }

    /// Returns true if segments have to be archived before they are deleted.
    pub fn is_expected(&self) -> bool {
        self.bucket.is_some()
            || self.catalog.is_in_use()
            || self.is_configured_elsewhere.load(Ordering::Relaxed)
    }

    /// Records whether another voter has an archive, which the broker group may not have begun to use yet.
    pub fn set_configured_elsewhere(&self, is_configured: bool) {
        self.is_configured_elsewhere.store(is_configured, Ordering::Relaxed);
    }

    pub fn cache_status(&self) -> CacheStatus {
        self.cache.status(&self.catalog.objects())
    }

    /// Forgets the result of the last listing, which only a leader repeats.
    pub fn forget_missing(&self) {
        self.cache.set_missing(Vec::new());
    }

    /// Returns the folder of the group with this id. A new archive is named after the broker.
    pub fn folder(&self, broker_name: &str, group: String) -> Result<Folder<'_>, BucketError> {
        let bucket = self.bucket.as_ref().ok_or_else(|| BucketError::Refused(NO_BUCKET.to_owned()))?;
        let list = self.catalog.objects();
        let name = if list.folder.is_empty() { broker_name } else { &list.folder }.to_owned();
        Ok(Folder {
            bucket,
            catalog: &self.catalog,
            cache: &self.cache,
            confirmations: &self.confirmations,
            name,
            group,
        })
    }

    /// Returns a topic's messages in the segments before the physical offset `end`, if it has joined.
    pub fn topic<'a>(&'a self, name: &'a str, end: u64) -> Option<ArchivedTopic<'a>> {
        let is_complete = self.catalog.end() >= end;
        let (entry, list) = self.catalog.topic(name)?;
        Some(ArchivedTopic { cache: &self.cache, name, entry, list, end, is_complete })
    }

    /// Reads a part of an object past the cache, which serves consumers.
    pub(crate) async fn read(
        &self,
        object: &Object,
        range: Range<u64>,
        limit: Duration,
    ) -> Result<Bytes, ReadError> {
        let bucket = self.bucket.as_deref().ok_or_else(|| ReadError::Unavailable(NO_BUCKET.to_owned()))?;
        let key = self.catalog.objects().key(object.id);
        within(bucket, limit, bucket.read(&key, range)).await.map_err(|error| match error {
            BucketError::Missing(reason) => ReadError::Damaged(reason),
            other => ReadError::Unavailable(other.to_string()),
        })
    }

    pub(crate) async fn read_directory(&self, object: &Object) -> Result<Directory, ReadError> {
        let stored = self.read(object, object.directory.range(), DIRECTORY_READ_TIME_MAX).await?;
        let plain = object.directory.unpack(&stored).map_err(ReadError::Damaged)?;
        Directory::decode(&plain).map_err(ReadError::Damaged)
    }

    /// Returns the topics that have messages in an object, or to whose messages an index of children points.
    pub async fn topics_in(&self, object: &Object) -> Result<Vec<TopicInObject>, ReadError> {
        let Directory { topics, children, .. } = self.read_directory(object).await?;
        if let Some(children) = children {
            return Ok(children
                .topics
                .into_iter()
                .map(|name| TopicInObject { name, ends: Vec::new() })
                .collect());
        }
        let topics = topics.into_iter().map(|(name, runs)| {
            let filled = runs.iter().filter(|run| run.count > 0);
            TopicInObject { name, ends: filled.map(|run| (run.queue_id, run.end())).collect() }
        });
        Ok(topics.filter(|topic| !topic.ends.is_empty()).collect())
    }

    /// Returns the message at a position in the segment at `start`. Anybody may have chosen that position, as
    /// the index has only those of real messages.
    pub fn record_at(&self, start: u64, position: u32) -> Result<Option<Bytes>, ReadError> {
        let list = self.catalog.objects();
        let read = |object: &Object| {
            let open = OpenObject::new(&self.cache, &list, object)?;
            open.number_at(position)?.map(|number| open.record(&open.unit(number)?)).transpose()
        };
        let mut outcome = Ok(None);
        let classes = list.classes.keys().filter(|class| **class != Class::CHILDREN);
        for object in classes.flat_map(|class| list.within(*class, start..start + 1)) {
            match read(object) {
                Ok(Some(bytes)) => {
                    let is_kept = RecordView::parse(&bytes).is_ok_and(|record| {
                        self.topic(record.topic(), u64::MAX)
                            .is_some_and(|topic| topic.holds(object.id, &record))
                    });
                    return Ok(is_kept.then_some(bytes));
                }
                Ok(None) => {}
                Err(error) => outcome = Err(error),
            }
        }
        outcome.inspect_err(note_failure)
    }
}
