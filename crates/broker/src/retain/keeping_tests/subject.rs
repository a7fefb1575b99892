//! A broker of one member, whose clock and background tasks move only when the test says so.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use raftmq_archive::{ArchiveOptions, CatalogCommand, Class, DEFAULT_CACHE_BYTES, MemoryBucket, Salvage};
use raftmq_message::properties::{from_pairs, names};
use raftmq_message::record::sys_flag;
use raftmq_message::{RecordParts, RecordView};
use raftmq_raft::{FlushMode, Group, GroupConfig, Member};
use raftmq_store::{NO_PARENT, OpenFiles};
use raftmq_testkit::{endpoint, free_address, group_config};
use raftmq_world::{Clock, World};
use tempfile::TempDir;

use super::ledger::{Message, Observation};
use super::{DEAD_LETTERS, DISPATCHED, GROUP, PARENT, QUEUES, RETRIES, Step, TOPICS};
use crate::env::BrokerEnv;
use crate::leader::Leadership;
use crate::metadata::dynamic_config::{DynamicConfig, RetentionSettings};
use crate::queue::child_reader::ChildReader;
use crate::queue::reader::QueueReader;
use crate::retain::retention::{ExpiryPreview, ScanHistory};
use crate::state::*;
use crate::tests::NoConnection;
use crate::{Broker, BrokerSettings, Limits, Replica};

pub(super) const SEGMENT_BYTES: u64 = 64 << 10;
const BODY_BYTES: usize = 9 << 10;
const SETTLING_ROUNDS_MAX: usize = 20;
const LIGHT_QUEUE: &str = "%LMQ%a";
const HOST: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(std::net::Ipv4Addr::LOCALHOST), 1);

/// A clock that shows the milliseconds for which the test has waited.
#[derive(Debug, Default)]
struct SteppedClock(AtomicU64);

impl Clock for SteppedClock {
    fn now_ms(&self) -> i64 {
        1_800_000_000_000 + self.0.load(Ordering::SeqCst).cast_signed()
    }

    fn monotonic(&self) -> Duration {
        Duration::from_millis(self.0.load(Ordering::SeqCst))
    }
}

async fn wait_until(condition: impl Fn() -> bool) {
    let polling = async {
        while !condition() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), polling).await.unwrap();
}

pub(super) struct Subject {
    broker: Arc<Broker<NoConnection>>,
    clock: Arc<SteppedClock>,
    bucket: Option<Arc<MemoryBucket>>,
    /// False during an outage of the uploads.
    pub(super) uploads: bool,
    sends: u32,
    _dir: TempDir,
}

impl Subject {
    pub(super) async fn start(has_archive: bool) -> Self {
        let dir = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap();
        let clock = Arc::new(SteppedClock::default());
        let world = World { clock: clock.clone(), ..World::system() };
        let config = group_config(1, &[Member { id: 1, raft: free_address().to_string() }], dir.path());
        let views = Views::new(&OpenFiles::for_world(&world), &config.dir, DedupWindow::default());
        let config = GroupConfig {
            flush: FlushMode::Async,
            views: views.derived.clone(),
            segment_bytes: SEGMENT_BYTES,
            ..config
        };
        let state = State::of(&views);
        let endpoint = endpoint(&config, world.clone());
        let group = Group::start(config, state.tables(), &endpoint).await.unwrap();
        wait_until(|| group.role().ready && group.feature_level() == FEATURE_LEVEL).await;
        let bucket = has_archive.then(Arc::<MemoryBucket>::default);
        let settings = BrokerSettings {
            store_host: HOST,
            delay_levels: Default::default(),
            dynamic_config: DynamicConfig::default(),
            initial_settings: Vec::new(),
            histogram_topics: Vec::new(),
            limits: Limits::default(),
            archive: bucket.clone().map(|bucket| ArchiveOptions { bucket, cache_bytes: DEFAULT_CACHE_BYTES }),
        };
        let env =
            BrokerEnv { clock: world.clock, threads: world.threads, process_id: 1, salt: 0, memory_bytes: 0 };
        let broker = Arc::new(Broker::new(settings, group, state, views, &env));
        broker.replica().set_away(false);
        let subject = Self { broker, clock, bucket, uploads: true, sends: 0, _dir: dir };
        subject.put_group().await;
        for topic in TOPICS {
            subject.create(topic).await;
        }
        subject
    }

    pub(super) async fn stop(self) {
        self.replica().group().shutdown().await;
    }

    fn replica(&self) -> &Arc<Replica> {
        self.broker.replica()
    }

    fn leadership(&self) -> Leadership {
        Leadership::current(self.broker.replica()).unwrap()
    }

    fn topic(&self, name: &str) -> Topic {
        Topic::clone(&self.replica().state().topics.get(name).unwrap())
    }

    pub(super) fn now_ms(&self) -> i64 {
        self.clock.now_ms()
    }

    pub(super) fn wait(&self, time: Duration) {
        self.clock.0.fetch_add(time.as_millis() as u64, Ordering::SeqCst);
    }

    async fn put_group(&self) {
        self.replica()
            .change_table::<Groups>(&GroupCommand::Put(SubscriptionGroup::new(GROUP)))
            .await
            .unwrap();
    }

    async fn put(&self, topic: Topic) {
        self.replica().change_table::<Topics>(&TopicCommand::Put(topic)).await.unwrap();
    }

    async fn create(&self, name: &str) {
        self.put(Topic::new(name, if [RETRIES, DEAD_LETTERS].contains(&name) { 1 } else { QUEUES }, 6)).await;
    }

    pub(super) async fn recreate(&self, name: &str) {
        self.broker.deletions.store_topic_removal(&self.leadership(), name).await.unwrap();
        self.create(name).await;
    }

    pub(super) async fn empty(&self, name: &str) {
        self.broker.empty_topic(name).await.unwrap();
    }

    pub(super) fn may_delete_early(&self) -> bool {
        self.broker.retention().disk_sample().unwrap().may_delete
    }

    pub(super) fn has_archive(&self) -> bool {
        self.bucket.is_some()
    }

    pub(super) async fn send(&mut self, topic: &'static str) -> Message {
        self.wait(Duration::from_secs(60));
        let queue_id = self.sends % self.topic(topic).write_queues;
        self.sends += 1;
        let (sys_flag, properties) = match topic {
            PARENT => (
                sys_flag::IN_LITE_TOPIC,
                from_pairs([(names::LITE_TOPIC, ["a", "b"][self.sends as usize % 2])]),
            ),
            DISPATCHED => (sys_flag::IN_LIGHT_QUEUES, from_pairs([(names::MULTI_DISPATCH, "%LMQ%a,%LMQ%b")])),
            _ => Default::default(),
        };
        let parts = RecordParts {
            topic,
            queue_id: queue_id.cast_signed(),
            flag: 0,
            sys_flag,
            born_timestamp_ms: 1,
            born_host: HOST,
            store_host: HOST,
            reconsume_times: 0,
            prepared_transaction_offset: 0,
            body: &[0; BODY_BYTES],
            properties: &[&properties],
        };
        let mut record = Vec::new();
        parts.encode_into(&mut record).unwrap();
        let stored = self.replica().store_messages(record.as_slice().into(), 1).await.unwrap()[0];
        Message {
            topic,
            queue_id,
            offset: stored.queue_offset,
            position: stored.physical_offset,
            stored_ms: self.now_ms(),
            is_in_topic: true,
            is_in_child: sys_flag != 0,
            lacks_index: false,
            is_consumed: false,
            deleted_ms: None,
            is_rescuable: false,
        }
    }

    pub(super) async fn consume(&self, topic: &str) {
        self.catch_up().await;
        let topic = if topic == DISPATCHED { LIGHT_QUEUE } else { topic };
        let commit = |queue_id| {
            let offset = QueueReader::new(self.replica(), topic, queue_id).unexpired().end;
            OffsetCommit { group: GROUP.to_owned(), topic: topic.to_owned(), queue_id, offset }
        };
        let commits =
            (0..if [RETRIES, LIGHT_QUEUE].contains(&topic) { 1 } else { QUEUES }).map(commit).collect();
        self.replica().change_table::<Offsets>(&OffsetCommand::Commit(commits)).await.unwrap();
    }

    /// Returns the end of the segments that have lost their indexes.
    pub(super) async fn drop_indexes(&self) -> u64 {
        let catalog = self.replica().archive().catalog();
        let list = catalog.objects();
        let indexes = list.all().map(|object| object.id).filter(|id| id.class == Class::CHILDREN);
        let release = CatalogCommand::ReleaseObjects(indexes.collect());
        self.replica().change_table::<Archived>(&release).await.unwrap();
        catalog.end()
    }

    fn changed_topic(&self, step: &Step) -> Option<Topic> {
        match *step {
            Step::Resize(name, queues) => {
                Some(Topic { read_queues: queues, write_queues: queues, ..self.topic(name) })
            }
            Step::SetTopicTime(name, hours) => {
                let ms =
                    hours.map(|hours| (RETENTION_MS.to_owned(), (hours * 3_600_000).max(-1).to_string()));
                Some(Topic { attributes: ms.into_iter().collect(), ..self.topic(name) })
            }
            _ => None,
        }
    }

    fn changed_settings(&self, step: &Step) -> RetentionSettings {
        let mut config = DynamicConfig::clone(&self.broker.settings());
        if let Step::Set(name, value) = step {
            config.set(name, value).unwrap();
        }
        config.retention
    }

    pub(super) async fn preview(&self, step: &Step) -> ExpiryPreview {
        let broker = self.broker.clone();
        let settings = self.changed_settings(step);
        let topic = self.changed_topic(step);
        self.replica().read(move |_| broker.preview_expiry(settings, topic)).await.unwrap().unwrap()
    }

    pub(super) async fn change(&self, step: &Step) {
        match step {
            Step::Set(name, value) => {
                self.broker.change_settings(&[(name, value)]).await.unwrap();
            }
            _ => self.put(self.changed_topic(step).unwrap()).await,
        }
    }

    /// Returns the segments that the end of the log and the size limits after a step fall into.
    pub(super) fn boundaries(&self, step: &Step) -> [u64; 3] {
        let RetentionSettings { bytes, local_bytes, .. } = self.changed_settings(step);
        let end = self.replica().store().max_physical_offset();
        [None, bytes, local_bytes].map(|limit| end.saturating_sub(limit.unwrap_or(0)).div_ceil(SEGMENT_BYTES))
    }

    /// Waits until the queues, the snapshots and the replay of transactions have the whole log.
    async fn catch_up(&self) {
        let store = self.replica().store();
        let has_snapshots = || {
            let last_segment = (store.max_physical_offset() - 1) / SEGMENT_BYTES * SEGMENT_BYTES;
            last_segment == 0 || store.snapshot_starts().contains(&last_segment)
        };
        while !has_snapshots() {
            // A checkpoint writes the snapshots. It is made when an entry arrives after a pause.
            self.wait(Duration::from_secs(10));
            self.put_group().await;
            let _ = tokio::time::timeout(Duration::from_millis(100), wait_until(has_snapshots)).await;
        }
        let end = store.max_physical_offset();
        wait_until(|| store.dispatched_physical_offset() >= end).await;
        let open = self.broker.transactions().open_transactions();
        tokio::select! {
            () = Box::pin(self.broker.transactions().run()) => {}
            () = wait_until(|| open.read_end() >= end) => {}
        }
    }

    /// Runs uploads, scans and releases until they have nothing left to do.
    pub(super) async fn settle(&self) {
        let archiver = self.broker.archiver();
        let retention = self.broker.retention();
        let transactions = self.broker.transactions();
        let open = transactions.open_transactions();
        for _ in 0..SETTLING_ROUNDS_MAX {
            let log_end = self.replica().store().max_physical_offset();
            self.catch_up().await;
            while self.bucket.is_some() && self.uploads && Box::pin(archiver.archive_next()).await.unwrap() {}
            Box::pin(archiver.verify_all()).await;
            Box::pin(retention.scan(self.leadership(), false, &open, &mut ScanHistory::default())).await;
            Box::pin(archiver.release_unclaimed(&self.leadership())).await.unwrap();
            if log_end == self.replica().store().max_physical_offset() {
                return;
            }
        }
        panic!("every scan writes to the log");
    }

    async fn messages_of_objects(&self) -> Vec<BTreeSet<u64>> {
        let Some(bucket) = &self.bucket else { return Vec::new() };
        let list = self.replica().archive().catalog().objects();
        let mut objects = Vec::new();
        for object in list.all().filter(|object| object.id.class != Class::CHILDREN) {
            let key = list.key(object.id);
            let mut positions = BTreeSet::new();
            for topic in TOPICS {
                let Some(mut salvage) = Salvage::open(&**bucket, &key, object.bytes(), topic).await.unwrap()
                else {
                    continue;
                };
                while let Some(records) = salvage.next_block().await {
                    positions.extend(records.unwrap().iter().map(|record| position_of(record)));
                }
            }
            objects.push(positions);
        }
        objects
    }

    pub(super) async fn observe(&self, messages: &[Message]) -> Observation {
        let places: Vec<_> = messages.iter().map(|one| (one.topic, one.queue_id, one.offset)).collect();
        let read_topics = move |replica: &Replica| {
            let read = |&(topic, queue_id, offset)| {
                QueueReader::new(replica, topic, queue_id).unexpired_message(offset)
            };
            raftmq_archive::read_all(places.iter().map(read))
        };
        let found = self.replica().read(read_topics).await.unwrap().unwrap();
        let store = self.replica().store();
        let read_children = |replica: &Replica| {
            let children = [PARENT, NO_PARENT]
                .into_iter()
                .flat_map(|parent| replica.store().children().of_parent(parent, 0));
            let readers: Vec<_> = children.map(|child| ChildReader::new(replica, child)).collect();
            let reads =
                readers.iter().flat_map(|child| child.offsets().map(|offset| child.message_at(offset)));
            raftmq_archive::read_all(reads)
        };
        let in_children = self.replica().read(read_children).await.unwrap().unwrap();
        let list = self.replica().archive().catalog().objects();
        let indexes = list.all().filter(|object| object.id.class == Class::CHILDREN);
        Observation {
            now_ms: self.now_ms(),
            settings: self.broker.settings().retention.clone(),
            own_times: TOPICS
                .iter()
                .filter_map(|name| Some((*name, self.topic(name).retention()?)))
                .collect(),
            log_start: self.replica().state().expiry_offsets.log_expiry_offset(),
            log_end: store.max_physical_offset(),
            archived_end: self.bucket.as_ref().map(|_| self.replica().archive().catalog().end()),
            in_topics: found.iter().flatten().map(|record| position_of(record)).collect(),
            in_children: in_children.iter().flatten().map(|record| position_of(record)).collect(),
            indexes: indexes.map(|object| object.id.start).collect(),
            objects: self.messages_of_objects().await,
        }
    }
}

fn position_of(record: &[u8]) -> u64 {
    RecordView::parse(record).unwrap().physical_offset().cast_unsigned()
}
