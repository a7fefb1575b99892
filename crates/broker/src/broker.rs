//! [`Broker`]: creates the parts of one Raft group's broker, and connects them.
//!
//! | module | contents |
//! |---|---|
//! | `services` | the parts that fronts use directly |
//! | `metadata`, `consuming`, `deploying`, `messages`, `reshaping`, `adoption` | operations that concern several parts, or a part that fronts do not see |
//! | `starts` | where a consumer group begins a topic |
//! | `spreading` | the stored queues that topics have on all broker groups |
//! | `other_consumers` | what broker groups tell each other about their consumers |
//! | `lane_sets` | reports on a base group together with its lanes |
//! | `lane_checkpoints` | keeps the offsets of lanes while their deletion could be missed |
//! | `tasks` | the background tasks |
//! | [`report`] | a report on a consumer group |

mod adoption;
mod broadcast_places;
mod broadcast_starts;
mod consuming;
mod deploying;
mod lane_checkpoints;
mod lane_sets;
mod messages;
mod metadata;
mod other_consumers;
pub mod report;
mod reshaping;
mod services;
mod spreading;
mod starts;
mod tasks;
mod unnamed_starts;

pub use broadcast_places::ForgetfulConsumer;
pub use consuming::OffsetCopy;
pub use lane_sets::LaneLag;
pub use other_consumers::{ConsumerReport, OtherReaders};
pub use starts::StoredStart;

use std::net::SocketAddr;
use std::sync::Arc;

use raftmq_archive::ArchiveOptions;
use raftmq_raft::{Group, RoleState};
use raftmq_store::{FRAME_HEADER_BYTES, FRAME_PAYLOAD_BYTES_MAX};
use raftmq_world::Threads;
use tokio::sync::watch;

use crate::clients::locks::QueueLockManager;
use crate::clients::{ClientRegistry, Connection};
use crate::consume::deploy::DeliveryControl;
use crate::consume::lite::LiteService;
use crate::consume::offsets::PendingOffsets;
use crate::consume::owed::Retries;
use crate::consume::pop::{PopDependencies, PopService};
use crate::consume::pull::PullService;
use crate::consume::reader_list::ListedReaders;
use crate::consume::resets::OffsetResetter;
use crate::counters::traffic::Traffic;
use crate::env::BrokerEnv;
use crate::limits::{COPY_ROOM_BYTES, Limits, SUBMIT_BATCH_BYTES};
use crate::metadata::dynamic_config::{DynamicConfig, DynamicConfigStore};
use crate::metadata::{ConsumerGroupRegistry, LaneChecks, SystemTopics, TopicRegistry};
use crate::observe::consume_progress::ConsumeProgress;
use crate::observe::table_usage::{TableUsage, TableUsageMonitor};
use crate::produce::delay::{DelayDelivery, DelayLevels};
use crate::produce::group_clock::GroupClock;
use crate::produce::send::{SendEncoder, SendLimits, SendSettings};
use crate::produce::transactions::{HalfMessageLimit, Transactions};
use crate::produce::waiting_room::WaitingRoom;
use crate::produce::waiting_timers::WaitingTimers;
use crate::queue::message_search::MessageSearch;
use crate::queue::queues::QueueLookup;
use crate::replica::Replica;
use crate::retain::archiving::Archiver;
use crate::retain::deletion::Deletions;
use crate::retain::group_cleaner::GroupCleaner;
use crate::retain::retention::Retention;
use crate::state::{State, Views};

pub use adoption::HandedOverMessage;
pub use reshaping::{BroadcastReader, SENDS_IN_PROGRESS_TIME};
pub use tasks::BrokerTask;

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
    listed_readers: parking_lot::Mutex<ListedReaders>,
    replica: Arc<Replica>,
    topics: Arc<TopicRegistry>,
    consumer_groups: Arc<ConsumerGroupRegistry>,
    pub(crate) deletions: Deletions,
    system_topics: SystemTopics,
    retries: Arc<Retries>,
    dynamic_config: Arc<DynamicConfigStore>,
    send_encoder: Arc<SendEncoder>,
    submit_bytes: usize,
    delivery_control: Arc<DeliveryControl>,
    pull_service: Arc<PullService>,
    pop_service: Arc<PopService>,
    lite: Arc<LiteService>,
    offsets: Arc<PendingOffsets>,
    resets: OffsetResetter,
    locks: Arc<QueueLockManager>,
    delay: DelayDelivery,
    timers: Arc<WaitingTimers>,
    waiting_room: Arc<WaitingRoom>,
    transactions: Transactions,
    views: Views,
    retention: Retention,
    archiver: Archiver,
    queues: Arc<QueueLookup>,
    message_search: Arc<MessageSearch>,
    traffic: Arc<Traffic>,
    consume_progress: ConsumeProgress<C>,
    clients: Arc<ClientRegistry<C>>,
    group_cleaner: GroupCleaner<C>,
    table_usage: TableUsageMonitor<C>,
    threads: Arc<dyn Threads>,
    role: watch::Receiver<RoleState>,
    /// Keeps the result of a comparison from overwriting the spreads of a change that has just begun.
    spread_turn: tokio::sync::RwLock<()>,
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
        let role = group.watch_role();
        let committed = state.offsets.clone();
        let offsets = Arc::new(PendingOffsets::new(&limits, role, committed, dynamic_config.clone()));
        let replica = Arc::new(Replica::new(group, state, archive, env.threads.clone()));
        let locks = Arc::new(QueueLockManager::new(replica.clone(), &limits));
        let queues = Arc::new(QueueLookup::new(replica.clone(), env.memory_bytes));
        let levels = delay_levels.count();
        let clients = Arc::new(ClientRegistry::new(&limits));
        let traffic = Arc::new(Traffic::new(env.clock.clone(), &histogram_topics));
        let delivery_control = Arc::new(DeliveryControl::new(replica.clone(), clients.clone()));
        let pull_service = Arc::new(PullService::new(
            replica.clone(),
            offsets.clone(),
            delivery_control.clone(),
            dynamic_config.clone(),
            traffic.clone(),
            &limits,
            env.threads.clone(),
        ));
        let message_search = Arc::new(MessageSearch::new(replica.clone(), views.index.clone()));
        let half_message_limit = Arc::new(HalfMessageLimit::new(limits.pending_half_messages));
        let table_usage = TableUsageMonitor::new(
            replica.clone(),
            dynamic_config.clone(),
            half_message_limit.clone(),
            clients.clone(),
            &limits,
        );
        let member = replica.group().clone();
        let waiting_room = WaitingRoom::new(move || member.feature_level());
        let member = replica.group().clone();
        let waiting_room = Arc::new(waiting_room.with_disk_check(move || member.check_disk_space()));
        let timers = Arc::new(WaitingTimers::new(
            replica.store().clone(),
            replica.state().clone(),
            views.timers.clone(),
        ));
        let send_limits = SendLimits {
            entry_bytes: entry_bytes - COPY_ROOM_BYTES,
            delay_levels: levels,
            half_message_limit: half_message_limit.clone(),
            waiting_room: waiting_room.clone(),
        };
        let clock = Arc::new(GroupClock::new(replica.group().clone()));
        let group_env = BrokerEnv { clock, ..env.clone() };
        let send_settings = SendSettings::new(
            &cluster,
            store_host,
            dynamic_config.clone(),
            send_limits,
            traffic.clone(),
            &group_env,
        );
        let consume_progress =
            ConsumeProgress::new(replica.clone(), queues.clone(), offsets.clone(), clients.clone());
        let topics = Arc::new(TopicRegistry::new(replica.clone(), dynamic_config.clone(), &limits));
        let lanes = LaneChecks {
            replica: replica.clone(),
            subscriptions: clients.clone(),
            readers: offsets.readers.clone(),
            locks: locks.clone(),
        };
        let consumer_groups = Arc::new(ConsumerGroupRegistry::new(
            replica.clone(),
            dynamic_config.clone(),
            topics.clone(),
            lanes,
        ));
        let send_encoder = Arc::new(SendEncoder::new(replica.clone(), locks.clone(), send_settings, &views));
        let retries = Arc::new(Retries::new(
            replica.clone(),
            topics.clone(),
            offsets.clone(),
            send_encoder.clone(),
            delivery_control.topics_elsewhere.clone(),
            env.threads.clone(),
            copies_bytes,
        ));
        let pop_dependencies = PopDependencies {
            replica: replica.clone(),
            dynamic_config: dynamic_config.clone(),
            retries: retries.clone(),
            queues: queues.clone(),
            offsets: offsets.clone(),
            locks: locks.clone(),
            traffic: traffic.clone(),
            delivery_control: delivery_control.clone(),
        };
        let pop_service = Arc::new(PopService::new(pop_dependencies, &limits, entry_bytes, env));
        let lite = Arc::new(LiteService::new(
            replica.clone(),
            dynamic_config.clone(),
            retries.clone(),
            pop_service.clone(),
        ));
        Self {
            listed_readers: Default::default(),
            spread_turn: tokio::sync::RwLock::default(),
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
                subscriptions: clients.clone(),
                traffic: traffic.clone(),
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
                message_search.clone(),
                store_host,
                copies_bytes,
                half_message_limit,
                env,
            ),
            retention: Retention::new(
                replica.clone(),
                dynamic_config.clone(),
                timers.clone(),
                waiting_room.clone(),
                store_host,
                env,
            ),
            archiver: Archiver::new(replica.clone(), dynamic_config.clone(), env),
            message_search,
            group_cleaner: GroupCleaner::new(
                replica.clone(),
                dynamic_config.clone(),
                offsets.clone(),
                clients.clone(),
                env,
            ),
            table_usage,
            threads: env.threads.clone(),
            role: replica.watch_role(),
            views,
            timers,
            waiting_room,
            replica,
            delivery_control,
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

    /// Returns how full the tables of this member are.
    pub fn table_usages(&self) -> Vec<TableUsage> {
        self.table_usage.usages()
    }
}
