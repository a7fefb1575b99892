//! [`ColdRead`]: the one way to bring the messages of a pull or a pop into memory before it searches again.

use std::sync::{Arc, Weak};

use raftmq_archive::on_thread_with_loads;
use raftmq_world::Threads;
use tokio::sync::Semaphore;

use super::scan::{QueueSearch, Reach, find};
use crate::consume::deploy::ReadPolicy;
use crate::error::{Error, NotServing};
use crate::limits::ARCHIVE_PULL_WAIT_MAX;
use crate::queue::denied_topics::DeniedTopics;
use crate::queue::filter::Filter;
use crate::queue::kind::QueueKind;
use crate::replica::Replica;
use crate::state::NEVER;

/// A search that has to wait for the disk or the archive.
#[derive(Clone)]
pub(crate) struct ColdRead {
    group: String,
    topic: String,
    queue_id: u32,
    kind: QueueKind,
    offset: i64,
    max_messages: usize,
    max_bytes: usize,
    filter: Filter,
}

impl ColdRead {
    pub(crate) fn of(search: &QueueSearch<'_>) -> Self {
        let QueueSearch { group, topic, queue_id, kind, offset, max_messages, max_bytes, filter, .. } =
            *search;
        Self {
            group: group.to_owned(),
            topic: topic.to_owned(),
            queue_id,
            kind,
            offset,
            max_messages,
            max_bytes,
            filter: filter.clone(),
        }
    }

    fn search(&self) -> QueueSearch<'_> {
        let Self { ref group, ref topic, queue_id, kind, offset, max_messages, max_bytes, ref filter } =
            *self;
        // A load gives its reader nothing. The search that follows it checks the topics.
        QueueSearch {
            group,
            topic,
            queue_id,
            kind,
            offset,
            max_messages,
            max_bytes,
            filter,
            read_policy: ReadPolicy::none(),
            denied: DeniedTopics::none(),
            held_from: NEVER,
        }
    }
}

/// Runs cold reads on a limited number of threads. A read holds no thread while it waits for the archive, and it
/// keeps no member alive that stops meanwhile.
#[derive(Clone)]
pub(crate) struct ColdReader {
    replica: Weak<Replica>,
    threads: Arc<dyn Threads>,
    permits: Arc<Semaphore>,
}

impl ColdReader {
    pub(crate) fn new(replica: &Arc<Replica>, threads: Arc<dyn Threads>, threads_max: usize) -> Self {
        Self { replica: Arc::downgrade(replica), threads, permits: Arc::new(Semaphore::new(threads_max)) }
    }

    /// Waits until the search can make progress.
    ///
    /// # Errors
    /// Its first message cannot be read now.
    pub(crate) async fn load(&self, read: ColdRead) -> Result<(), Error> {
        let replica = self.replica.clone();
        let search = move || {
            let replica = replica.upgrade().ok_or(NotServing::Stopping)?;
            Ok(find(&replica, &read.search(), Reach::Loading).map(drop)?)
        };
        let loaded = on_thread_with_loads(&self.threads, Some(&self.permits), ARCHIVE_PULL_WAIT_MAX, search);
        loaded.await?.ok_or(NotServing::Stopping)?
    }
}
