//! [`Broker`]: creates all parts of one Raft group's broker and runs their tasks.

mod metadata;

use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use raftmq_archive::ArchiveOptions;
use raftmq_raft::{Group, Role, RoleState};
use raftmq_store::{Arrival, FRAME_HEADER_BYTES, FRAME_PAYLOAD_BYTES_MAX};
use raftmq_world::Threads;
use tokio::sync::watch;

use crate::clients::{ClientRegistry, Connection};
use crate::consume::lite::{Eviction, LiteService, SubscriptionChange};
use crate::consume::locks::QueueLockManager;
use crate::consume::offsets::{CommitOutcome, PendingOffsets};
use crate::consume::owed::Retries;
use crate::consume::pop::PopService;
use crate::consume::pull::PullService;
use crate::consume::resets::OffsetResetter;
use crate::env::BrokerEnv;
use crate::error::{Error, NotServing};
use crate::limits::{COPY_ROOM_BYTES, Limits, SUBMIT_BATCH_BYTES};
use crate::metadata::dynamic_config::{DynamicConfig, DynamicConfigStore, RetentionSettings};
use crate::metadata::{ConsumerGroupRegistry, Deletions, SystemTopics, TopicRegistry};
use crate::observe::consume_progress::ConsumeProgress;
use crate::observe::table_usage::TableUsageMonitor;
use crate::observe::tasks::Task;
use crate::observe::traffic::Traffic;
use crate::produce::delay::{DelayDelivery, DelayLevels, TIMER_DROP_INTERVAL};
use crate::produce::group_clock::GroupClock;
use crate::produce::send::{SendEncoder, SendSettings};
use crate::produce::transactions::{EndTransaction, HalfMessageLimit, Transactions};
use crate::produce::waiting_room::WaitingRoom;
use crate::produce::waiting_timers::WaitingTimers;
use crate::queue::message_search::MessageSearch;
use crate::queue::queues::{QueueLookup, offset_to_commit};
use crate::replica::Replica;
use crate::retain::archiving::Archiver;
use crate::retain::group_cleaner::GroupCleaner;
use crate::retain::retention::{ExpiryPreview, Retention};
use crate::state::{State, Subscriber, Topic, Views, is_child};

/// A leader that could not create the system topics tries again after this pause.
const SYSTEM_TOPICS_RETRY_DELAY: Duration = Duration::from_millis(200);

/// A background task that runs until it is dropped.
pub type BrokerTask<'a> = Pin<Box<dyn Future<Output = ()> + Send + 'a>>;

#[derive(Clone, Debug)]
pub struct BrokerSettings {
    /// The address at which clients reach this member. It goes into message ids and stored records.
    pub store_host: SocketAddr,
    pub delay_levels: DelayLevels,
    /// The settings that this member starts with. Operators can change them at run time.
    pub dynamic_config: DynamicConfig,
    /// The settings, by RocketMQ's names, that become the group's own if this member creates the group's first topics.
    pub initial_settings: Vec<(&'static str, String)>,
    /// The topics that get histograms of their own.
    pub histogram_topics: Vec<String>,
    pub limits: Limits,
    pub archive: Option<ArchiveOptions>,
}

/// The broker of one Raft group. A process can run several.
pub struct Broker<C: Connection> {
    pub replica: Arc<Replica>,
    pub topics: Arc<TopicRegistry>,
    pub consumer_groups: Arc<ConsumerGroupRegistry>,
    pub(crate) deletions: Deletions,
    system_topics: SystemTopics,
    pub retries: Arc<Retries>,
    pub dynamic_config: Arc<DynamicConfigStore>,
    pub send_encoder: Arc<SendEncoder>,
    /// The broker batches sends until their records reach this many bytes, and submits each batch to the Raft log at once. A
    /// single larger request is submitted alone.
    pub submit_bytes: usize,
    pub pull_service: Arc<PullService>,
    pub pop_service: Arc<PopService>,
    pub lite: Arc<LiteService>,
    pub offsets: Arc<PendingOffsets>,
    pub resets: OffsetResetter,
    pub locks: Arc<QueueLockManager>,
    pub delay: DelayDelivery,
    pub timers: Arc<WaitingTimers>,
    pub waiting_room: Arc<WaitingRoom>,
    pub transactions: Transactions,
    pub views: Views,
    pub retention: Retention,
    pub archiver: Archiver,
    pub queues: Arc<QueueLookup>,
    pub message_search: Arc<MessageSearch>,
    /// Recent message counts by queue and consumer group.
    pub traffic: Arc<Traffic>,
    pub consume_progress: ConsumeProgress<C>,
    /// The connected producers and consumers. A client opens a separate connection to each Raft group, so each broker has its own
    /// registry.
    pub clients: Arc<ClientRegistry<C>>,
    group_cleaner: GroupCleaner<C>,
    table_usage: TableUsageMonitor,
    threads: Arc<dyn Threads>,
    role: watch::Receiver<RoleState>,
}

impl<C: Connection> Broker<C> {
    /// Creates the broker of a running member of `group`. `state` must hold that member's replicated tables, and `views` the
    /// ConsumeQueues and indexes derived from its log.
    pub fn new(settings: BrokerSettings, group: Group, state: State, views: Views, env: &BrokerEnv) -> Self {
        let BrokerSettings {
            store_host,
            delay_levels,
            dynamic_config: startup_config,
            initial_settings,
            histogram_topics,
            limits,
            archive,
        } = settings;
        // The size limit for a log entry's payload. An entry is stored as one frame (header and payload), which has a maximum
        // size and must also fit into one log segment.
        let entry_bytes =
            FRAME_PAYLOAD_BYTES_MAX.min(group.config().segment_bytes as usize - FRAME_HEADER_BYTES);
        // Deliveries, retries and decisions go on while disks are full. A follower then has no space for an
        // entry that fills a small segment.
        let copies_bytes = SUBMIT_BATCH_BYTES.min(entry_bytes / 4);
        // The tables may be older than the last deletion of a segment, until the log is applied again.
        views.derived.queues().expire(group.store().min_physical_offset());
        let cluster = group.config().cluster.clone();
        let dynamic_config =
            Arc::new(DynamicConfigStore::new(state.config_overrides.clone(), startup_config));
        let (role, committed) = (group.watch_role(), state.offsets.clone());
        let offsets = Arc::new(PendingOffsets::new(&limits, role, committed, dynamic_config.clone()));
        let replica = Arc::new(Replica::new(group, state, archive, env.threads.clone()));
        let locks = Arc::new(QueueLockManager::new(replica.clone(), &limits));
        let queues = Arc::new(QueueLookup::new(replica.clone()));
        let levels = delay_levels.count();
        let clients = Arc::new(ClientRegistry::new(&limits));
        let traffic = Arc::new(Traffic::new(env.clock.clone(), &histogram_topics));
        let pull_service = Arc::new(PullService::new(
            replica.clone(),
            offsets.clone(),
            clients.clone(),
            dynamic_config.clone(),
            traffic.clone(),
            (&limits, env.threads.clone()),
        ));
        let half_message_limit = Arc::new(HalfMessageLimit::new(limits.pending_half_messages));
        let bytes = (dynamic_config.clone(), entry_bytes - COPY_ROOM_BYTES);
        let member = replica.group().clone();
        let waiting_room = WaitingRoom::new(move || member.feature_level());
        let member = replica.group().clone();
        let waiting_room = Arc::new(waiting_room.with_disk_check(move || member.check_disk_space()));
        let timers = Arc::new(WaitingTimers::new(
            replica.store().clone(),
            replica.state().clone(),
            views.timers.clone(),
        ));
        let counts = (half_message_limit.clone(), waiting_room.clone(), traffic.clone());
        let clock = Arc::new(GroupClock::new(replica.group().clone()));
        let group_env = BrokerEnv { clock, ..env.clone() };
        let send_settings = SendSettings::new(&cluster, store_host, bytes, levels, counts, &group_env);
        let consume_progress =
            ConsumeProgress::new(replica.clone(), queues.clone(), offsets.clone(), clients.clone());
        let topics = Arc::new(TopicRegistry::new(replica.clone(), dynamic_config.clone(), &limits));
        let consumer_groups =
            Arc::new(ConsumerGroupRegistry::new(replica.clone(), dynamic_config.clone(), topics.clone()));
        let send_encoder = Arc::new(SendEncoder::new(replica.clone(), locks.clone(), send_settings, &views));
        let retries = Arc::new(Retries::new(
            replica.clone(),
            topics.clone(),
            offsets.clone(),
            send_encoder.clone(),
            env.threads.clone(),
            copies_bytes,
        ));
        let pop_service = Arc::new(PopService::new(
            (replica.clone(), dynamic_config.clone(), retries.clone()),
            (queues.clone(), offsets.clone(), traffic.clone()),
            locks.clone(),
            (&limits, entry_bytes),
            env,
        ));
        let lite = Arc::new(LiteService::new(
            replica.clone(),
            dynamic_config.clone(),
            retries.clone(),
            pop_service.clone(),
        ));
        Self {
            system_topics: SystemTopics {
                replica: replica.clone(),
                dynamic_config: dynamic_config.clone(),
                topics: topics.clone(),
                consumer_groups: consumer_groups.clone(),
                delay_levels: levels,
                initial_settings,
            },
            deletions: Deletions {
                replica: replica.clone(),
                views: views.clone(),
                topics: topics.clone(),
                offsets: offsets.clone(),
                retries: retries.clone(),
                lite: lite.clone(),
            },
            topics,
            consumer_groups,
            send_encoder,
            submit_bytes: SUBMIT_BATCH_BYTES.min(entry_bytes),
            resets: OffsetResetter::new(
                replica.clone(),
                queues.clone(),
                offsets.clone(),
                pull_service.clone(),
                pop_service.clone(),
                retries.clone(),
            ),
            delay: DelayDelivery::new(
                replica.clone(),
                timers.clone(),
                delay_levels,
                store_host,
                copies_bytes,
                env,
            ),
            transactions: Transactions::new(
                replica.clone(),
                dynamic_config.clone(),
                (store_host, copies_bytes),
                half_message_limit,
                env,
            ),
            retention: Retention::new(
                replica.clone(),
                dynamic_config.clone(),
                timers.clone(),
                waiting_room.clone(),
                retries.clone(),
                store_host,
                env,
            ),
            archiver: Archiver::new(replica.clone(), dynamic_config.clone(), env),
            message_search: Arc::new(MessageSearch::new(replica.clone(), views.index.clone())),
            group_cleaner: GroupCleaner::new(
                replica.clone(),
                dynamic_config.clone(),
                offsets.clone(),
                clients.clone(),
                env,
            ),
            table_usage: TableUsageMonitor::new(replica.clone(), dynamic_config.clone(), env.clock.clone()),
            threads: env.threads.clone(),
            role: replica.watch_role(),
            views,
            timers,
            waiting_room,
            replica,
            pull_service,
            pop_service,
            lite,
            retries,
            offsets,
            locks,
            queues,
            traffic,
            dynamic_config,
            consume_progress,
            clients,
        }
    }

    /// Commits or rolls back the transaction with this unique key. One that is decided already stays as it is. Returns false if the
    /// topic has no such half message. The lookup needs no memory of the send, so every leader can do it.
    ///
    /// # Errors
    /// This member is not the leader, or the decision is not stored.
    pub async fn end_transaction_by_key(
        &self,
        topic: &str,
        unique_key: &str,
        is_commit: bool,
    ) -> Result<bool, Error> {
        self.replica.leader_term()?;
        let is_complete = self.replica.wait_until_visible().await;
        let (search, topic, key) = (self.message_search.clone(), topic.to_owned(), unique_key.to_owned());
        let open = self.transactions.open_transactions();
        let replica = self.replica.clone();
        let find = move || {
            EndTransaction::find(&search, (&topic, key), is_commit, |key| open.find(&replica, &topic, key))
        };
        let found = self.threads.run(find).await;
        match found.ok_or_else(|| Error::Store("the search for the half message has failed".to_owned()))?? {
            Some(end) => self.transactions.end_transaction(end)?.await.map(|()| true),
            None if is_complete => Ok(false),
            None => Err(NotServing::NotReady.into()),
        }
    }

    /// Counts the messages of applications that other settings, or other attributes of one topic, would let
    /// expire. It may block on the disk, and has to run [with the archive's loads](Replica::read).
    ///
    /// # Errors
    /// The broker group's time is unknown, or the messages cannot be read now.
    pub fn preview_expiry(
        &self,
        settings: RetentionSettings,
        topic: Option<Topic>,
    ) -> Result<ExpiryPreview, Error> {
        let topics = self.replica.store().topics().into_iter().map(|name| name.to_string());
        let topics: Vec<_> = topics.filter(|name| !self.topics.is_system_topic(name)).collect();
        self.retention.preview(&self.transactions.open_transactions(), &topics, settings, topic)
    }

    /// Commits the offset that a consumer asks for, in either protocol.
    pub fn commit_offset(
        &self,
        group: &str,
        topic: &str,
        queue_id: u32,
        offset: u64,
    ) -> Result<CommitOutcome, Error> {
        let offset = offset_to_commit(&self.replica, topic, queue_id, offset);
        self.offsets.commit_offset(group, topic, queue_id, offset)
    }

    /// Tells all parts of the broker about messages that were just dispatched to their ConsumeQueues. The store's
    /// dispatching thread calls this.
    pub fn messages_arrived(&self, arrivals: &[Arrival]) {
        self.pull_service.messages_arrived(arrivals);
        self.pop_service.messages_arrived(arrivals);
        let is_leader = self.role.borrow().role == Role::Leader;
        self.traffic.messages_arrived(arrivals, is_leader);
        self.delay.messages_arrived(arrivals);
        self.transactions.messages_arrived(arrivals);
    }

    /// Does the same for the messages of lite topics and light queues.
    pub fn child_messages_arrived(&self, arrivals: &[Arrival]) {
        self.pop_service.child_messages_arrived(arrivals);
        let light: Vec<_> = arrivals.iter().filter(|own| !is_child(own.queue_id)).cloned().collect();
        if !light.is_empty() {
            self.pull_service.messages_arrived(&light);
            self.pop_service.messages_arrived(&light);
        }
    }

    /// Changes a client's subscriptions to lite topics. Returns those that clients have lost or were denied,
    /// of which they have to be told.
    pub async fn subscribe_lite(
        &self,
        subscriber: &Subscriber,
        change: SubscriptionChange,
        names: &[String],
    ) -> Result<Vec<Eviction>, Error> {
        let members_of = |group: &str| self.clients.consumer_ids(group);
        Box::pin(self.lite.subscribe(subscriber, change, names, &members_of)).await
    }

    /// Returns the error with which [`Self::subscribe_lite`] would refuse a request now.
    pub fn check_lite_subscription(
        &self,
        subscriber: &Subscriber,
        change: SubscriptionChange,
        names: &[String],
    ) -> Result<(), Error> {
        let members_of = |group: &str| self.clients.consumer_ids(group);
        self.lite.check_subscription(subscriber, change, names, &members_of)
    }

    /// Returns the background tasks of the broker. The caller runs each of them in a task of its own until the broker
    /// stops.
    pub fn tasks(self: &Arc<Self>) -> Vec<BrokerTask<'static>> {
        let broker = || self.clone();
        vec![
            broker_task(broker(), |broker| Box::pin(broker.pull_service.run())),
            broker_task(broker(), |broker| Box::pin(broker.serve_pops())),
            broker_task(broker(), |broker| Box::pin(broker.retries.run())),
            broker_task(broker(), |broker| Box::pin(broker.offsets.run(&broker.replica))),
            broker_task(broker(), |broker| Box::pin(broker.delay.run())),
            broker_task(broker(), |broker| Box::pin(broker.transactions.run())),
            broker_task(broker(), |broker| Box::pin(broker.follow_role())),
            broker_task(broker(), |broker| Box::pin(broker.drop_delivered_timers())),
            broker_task(broker(), |broker| Box::pin(broker.retention.run(&broker.transactions))),
            broker_task(broker(), |broker| Box::pin(broker.archiver.run())),
            broker_task(broker(), |broker| Box::pin(broker.group_cleaner.run())),
            broker_task(broker(), |broker| Box::pin(broker.clean_lite_topics())),
            broker_task(broker(), |broker| Box::pin(broker.table_usage.run())),
            broker_task(broker(), |broker| Box::pin(broker.watch_tasks())),
        ]
    }

    async fn watch_tasks(&self) {
        let tasks = self.replica.tasks();
        let store = self.replica.store();
        let update = || {
            if self.replica.role().role != Role::Leader {
                tasks.forget_leader_failures();
            }
            let dispatched = store.dispatched_physical_offset();
            let last_segment = dispatched - dispatched % store.log().segment_bytes();
            let expired = self.replica.state().expiry_offsets.log_expiry_offset();
            tasks.observe(Task::Dispatch, dispatched..store.committed_end());
            tasks.observe(Task::Checkpoints, store.checkpointed_physical_offset()..last_segment);
            tasks.observe(Task::SegmentDeletion, store.min_physical_offset()..expired);
        };
        tasks.run(update).await;
    }

    async fn clean_lite_topics(&self) {
        self.lite.run(&self.retention, &|group| self.clients.consumer_ids(group)).await;
    }

    async fn serve_pops(&self) {
        let members_of = |group: &str| self.clients.consumer_ids(group);
        self.pop_service.run(&members_of).await;
    }

    /// Periodically drops the timer entries of delivered messages.
    async fn drop_delivered_timers(&self) {
        let mut tick = tokio::time::interval(TIMER_DROP_INTERVAL);
        tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            tick.tick().await;
            self.delay.drop_delivered_timers().await;
        }
    }

    /// Reacts to changes of this member's Raft role. A new leader creates missing system topics. A member that stops leading
    /// discards the consumer offsets that it has not yet written to the log, and fails the waiting pulls that it can no longer
    /// serve.
    async fn follow_role(&self) {
        let mut role = self.replica.watch_role();
        let mut term = role.borrow().term;
        loop {
            let now = role.borrow_and_update().clone();
            let is_leader = now.role == Role::Leader;
            if !is_leader || now.term != term {
                // Another leader may have committed newer consumer offsets, which the ones buffered here must not overwrite.
                self.offsets.clear();
            }
            term = now.term;
            if !is_leader {
                self.pull_service.refuse_unserved_pulls();
            }
            let (mut complete, mut has_failed) = (!(is_leader && now.ready), false);
            while !complete {
                let step = self.replica.tasks().begin(Task::SystemTopics);
                complete = tokio::select! {
                    // The next iteration of the outer loop handles the new role.
                    changed = role.changed() => {
                        if changed.is_err() {
                            return;
                        }
                        role.mark_changed();
                        true
                    }
                    completed = self.system_topics.create_system_topics_and_groups(self.clients.consumer_groups()) => match completed {
                        Ok(()) => true,
                        Err(error) => {
                            step.fail(&error);
                            // The warning is logged once, because on a full disk every attempt fails until space is free.
                            if !std::mem::replace(&mut has_failed, true) {
                                tracing::warn!(%error, "system topics cannot be created yet");
                            }
                            tokio::time::sleep(SYSTEM_TOPICS_RETRY_DELAY).await;
                            false
                        }
                    },
                };
            }
            if role.changed().await.is_err() {
                return;
            }
        }
    }
}

/// Wraps `run`, which borrows the broker, in a `'static` future that keeps the broker alive.
fn broker_task<C: Connection>(
    broker: Arc<Broker<C>>,
    run: for<'a> fn(&'a Broker<C>) -> BrokerTask<'a>,
) -> BrokerTask<'static> {
    Box::pin(async move { run(&broker).await })
}
