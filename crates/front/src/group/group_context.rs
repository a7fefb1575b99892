//! The state that all request handlers of one Raft group share: the broker, its connections and its counters.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use raftmq_broker::archive::on_thread_with_loads;
use raftmq_broker::clients::accepting_broker;
use raftmq_broker::env::BrokerEnv;
use raftmq_broker::limits::ARCHIVE_WAIT_MAX;
use raftmq_broker::state::{State, Views};
use raftmq_broker::{Broker, BrokerSettings, Error, NotServing, Replica};
use raftmq_raft::Group;
use raftmq_remoting::body::{DataVersion, MessageQueue};
use tokio::sync::{Semaphore, SetOnce};
use tokio::time::Instant;

use crate::group::body_digests::BodyDigests;
use crate::group::comparison_times::ComparisonTimes;
use crate::group::config::BrokerConfig;
use crate::group::dedup::SendDedup;
use crate::group::late_starts::LateStarts;
use crate::group::other_groups::OtherGroups;
use crate::group::process_context::ProcessContext;
use crate::group::rebalance_notifier::RebalanceNotifier;
use crate::group::refusal_log::RefusalLog;
use crate::group::registration_status::{RegistrationStatus, broker_id};
use crate::group::stats::{BrokerStats, Stats};
use crate::group::subscription_refreshes::SubscriptionRefreshes;
use crate::limits::{
    CONNECTION_IDLE_TIMEOUT, ORDERED_ARCHIVE_WAIT_MAX, ORDERED_ARCHIVE_WAIT_WINDOW, OVERLOAD_LATENCY_MIN,
    OVERLOAD_REPORT_TIME, with_reserves,
};
use crate::network::channel::Channel;
use crate::network::client_connection::ClientConnection;
use crate::network::connections::Connections;
use crate::network::grpc_clients::GrpcClients;
use crate::network::in_flight::InFlightOperations;
use crate::network::mux_sessions::MuxSessions;
use crate::reply::{HandlerResult, Refusal};

/// Everything that this member needs to serve one Raft group's clients.
pub(crate) struct GroupContext {
    pub(crate) config: BrokerConfig,
    pub(crate) process: Arc<ProcessContext>,
    pub(crate) connections: Connections,
    pub(crate) grpc_clients: GrpcClients,
    pub(crate) body_digests: BodyDigests,
    pub(crate) broker: Arc<Broker<ClientConnection>>,
    pub(crate) mux_sessions: MuxSessions,
    pub(crate) replica: Arc<Replica>,
    pub(crate) state: State,
    pub(crate) rebalance_notifier: RebalanceNotifier,
    pub(crate) subscription_refreshes: SubscriptionRefreshes,
    pub(crate) refusal_log: RefusalLog,
    pub(crate) registration_status: RegistrationStatus,
    pub(crate) other_groups: OtherGroups,
    pub(crate) comparison_times: ComparisonTimes,
    /// The store host that each other member has announced, by node.
    pub(crate) store_hosts: Mutex<BTreeMap<u64, SocketAddr>>,
    pub(crate) late_starts: LateStarts,
    /// Exclusive groups share these locks, by the hash of their names; see `grpc/lite_relay.rs`.
    pub(crate) lite_relay_turns: [tokio::sync::Mutex<()>; 32],
    pub(crate) contact: tokio::sync::watch::Sender<Contact>,
    /// The time at which this member has started, or has last found a leader again.
    pub(crate) in_contact_since: Mutex<Instant>,
    pub(crate) stats: Stats,
    /// Sends, and acknowledgements of gRPC clients, that are not answered yet.
    pub(crate) open_sends: Arc<InFlightOperations>,
    /// The time (process uptime in ms) and the reason of the last send refusal due to overload: too many bytes in flight, or slow
    /// writes.
    last_overload: Mutex<Option<(u64, String)>>,
    /// The start of a window of time, and how long requests have held up their connections in it.
    archive_waits: Mutex<(Instant, Duration)>,
    pub(crate) dedup: SendDedup,
    /// True during a leadership transfer. Requests that need a leader then wait for the next one.
    pub(crate) is_transferring: AtomicBool,
    /// Set when the broker has stopped, which also ends the connections that have not shown their protocol yet.
    pub(crate) has_closed_connections: SetOnce<()>,
    /// Held during a leadership transfer, so that only one runs at a time.
    pub(crate) transfer_lock: tokio::sync::Mutex<()>,
    /// Held during a change of the users, as each change is made for the result of the one before.
    pub(crate) user_change_lock: tokio::sync::Mutex<()>,
    /// Time at which the broker started, in ms since the epoch.
    pub(crate) boot_timestamp_ms: i64,
}

/// A member is in contact if it has led or reached the leader within the last seconds.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Contact {
    Starting,
    Recent,
    CutOff,
}

impl GroupContext {
    pub(crate) fn new(
        config: BrokerConfig,
        group: Group,
        state: State,
        views: Views,
        process: Arc<ProcessContext>,
    ) -> Self {
        let settings = BrokerSettings {
            store_host: config.store_host,
            delay_levels: config.delay_levels.clone(),
            dynamic_config: config.dynamic_config.clone(),
            initial_settings: config.initial_settings.clone(),
            histogram_topics: config.histogram_topics.clone(),
            archive: config.archive.clone(),
            // The shares decide which pulls and pops may wait, so the broker needs room for the reserves.
            limits: raftmq_broker::Limits {
                held_pulls: with_reserves(process.limits.group.held_pulls),
                ..process.limits.group.clone()
            },
        };
        let world = &process.world;
        let env = BrokerEnv {
            // Delayed delivery and duplicate detection compare times with message timestamps, so they use the clock that
            // stamps messages.
            clock: group.clock(),
            threads: world.threads.clone(),
            process_id: world.process_id,
            salt: world.random.number() as u32,
            memory_bytes: world.memory_bytes,
        };
        let broker = Arc::new(Broker::new(settings, group, state.clone(), views, &env));
        Self {
            replica: broker.replica().clone(),
            broker,
            state,
            connections: Connections::default(),
            grpc_clients: GrpcClients::default(),
            body_digests: BodyDigests::default(),
            mux_sessions: MuxSessions::default(),
            rebalance_notifier: RebalanceNotifier::new(process.limits.group.groups),
            subscription_refreshes: SubscriptionRefreshes::default(),
            refusal_log: RefusalLog::default(),
            registration_status: RegistrationStatus::new(&config.namesrv),
            other_groups: OtherGroups::default(),
            comparison_times: ComparisonTimes::default(),
            in_contact_since: Instant::now().into(),
            store_hosts: Mutex::default(),
            late_starts: LateStarts::default(),
            lite_relay_turns: Default::default(),
            contact: tokio::sync::watch::Sender::new(Contact::Starting),
            stats: Stats::default(),
            open_sends: Arc::default(),
            last_overload: Mutex::default(),
            archive_waits: Mutex::new((Instant::now(), Duration::ZERO)),
            dedup: SendDedup::default(),
            is_transferring: AtomicBool::default(),
            has_closed_connections: SetOnce::new(),
            transfer_lock: tokio::sync::Mutex::default(),
            user_change_lock: tokio::sync::Mutex::default(),
            boot_timestamp_ms: process.epoch_ms(),
            config,
            process,
        }
    }

    /// Returns the term in which this member serves requests as the leader. It serves none
    /// while it transfers leadership.
    pub(crate) fn leader_term(&self) -> Result<u64, NotServing> {
        let term = self.replica.leader_term()?;
        if self.is_transferring.load(Ordering::Relaxed) {
            return Err(NotServing::TransferringLeadership);
        }
        Ok(term)
    }

    /// Returns true if this member serves requests as the leader.
    pub(crate) fn is_leader(&self) -> bool {
        self.replica.is_serving_leader() && !self.is_transferring.load(Ordering::Relaxed)
    }

    /// Returns the RocketMQ `DataVersion` of the current topics, for this member's current role.
    pub(crate) fn data_version(&self) -> DataVersion {
        let role = self.replica.role();
        let id = broker_id(&role, self.config.node_id);
        self.data_version_for(role.term, id, self.state.topics.version())
    }

    /// Returns the `DataVersion` to register at name servers for this term, broker id (`id`) and version of the topic table. It
    /// also changes with the broker's settings, because the topic permissions in a registration depend on them.
    pub(crate) fn data_version_for(&self, term: u64, id: Option<u64>, topics_version: u64) -> DataVersion {
        let version = topics_version + self.state.config_overrides.version();
        self.registration_status.data_version_for(term, version, id, self.process.epoch_ms())
    }

    /// Returns the current time on the clock used for message timestamps, in ms since the epoch. Any time that is compared with a
    /// message timestamp must come from this clock.
    pub(crate) fn message_time_ms(&self) -> i64 {
        self.replica.group().clock().now_ms()
    }

    /// Returns a refusal if the oldest unanswered send has waited longer than the `busy_after` setting. A new send would most
    /// likely time out at the client, yet its message would eventually be stored.
    pub(crate) fn check_overload(&self) -> Result<(), Refusal> {
        let Some(oldest_wait) = self.open_sends.oldest_age().filter(|age| *age >= OVERLOAD_LATENCY_MIN)
        else {
            return Ok(());
        };
        let limit = self.broker.settings().busy_after;
        if oldest_wait < limit {
            return Ok(());
        }
        let wait_ms = oldest_wait.as_millis();
        let limit = limit.as_millis();
        Err(Refusal::busy(format!(
            "a message waits for {wait_ms} ms to be stored, and the limit is {limit} ms"
        )))
    }

    /// Adds the cause of the overload to the refusal of a send, and records it for logs and statistics.
    pub(crate) fn explain_overload(&self, refusal: Refusal) -> Refusal {
        let remark = format!("{}: {}", refusal.remark, self.replica.group().write_bottleneck());
        let now_ms = self.process.uptime_ms();
        if let Some(before) = self.refusal_log.record("", refusal.code, now_ms) {
            tracing::warn!(event = "overload", before, "sends are refused: {remark}");
        }
        *self.last_overload.lock() = Some((now_ms, remark.clone()));
        Refusal { remark: remark.into(), ..refusal }
    }

    /// Builds an expensive answer, such as statistics of all queues, on a background thread. Only a few run at a
    /// time; others wait.
    pub(crate) async fn run_report(
        self: &Arc<Self>,
        operation: impl FnOnce(&Self) -> HandlerResult + Clone + Send + 'static,
    ) -> HandlerResult {
        self.run_in_order(&self.process.reports, operation).await?
    }

    /// Runs a lookup that may read from the disk on a background thread. Only a few run at a time; others wait.
    pub(crate) async fn run_lookup<T: Send + 'static>(
        self: &Arc<Self>,
        lookup: impl FnOnce(&Self) -> T + Clone + Send + 'static,
    ) -> Result<T, Refusal> {
        self.run_in_order(&self.process.lookups, lookup).await
    }

    /// Runs a lookup for which no other request waits, so that it can give the archive more time.
    pub(crate) async fn run_patient_lookup<T: Send + 'static>(
        self: &Arc<Self>,
        lookup: impl FnOnce(&Self) -> T + Clone + Send + 'static,
    ) -> Result<T, Refusal> {
        self.run_blocking(&self.process.lookups, ARCHIVE_WAIT_MAX, lookup).await.0
    }

    /// Does the same for a report.
    pub(crate) async fn run_patient_report(
        self: &Arc<Self>,
        operation: impl FnOnce(&Self) -> HandlerResult + Clone + Send + 'static,
    ) -> HandlerResult {
        self.run_blocking(&self.process.reports, ARCHIVE_WAIT_MAX, operation).await.0?
    }

    /// Runs an operation behind which the sends of its connection may wait.
    async fn run_in_order<T: Send + 'static>(
        self: &Arc<Self>,
        permits: &Arc<Semaphore>,
        operation: impl FnOnce(&Self) -> T + Clone + Send + 'static,
    ) -> Result<T, Refusal> {
        let began = Instant::now();
        let used = |(start, used): (Instant, Duration)| {
            if start.elapsed() < ORDERED_ARCHIVE_WAIT_WINDOW {
                (start, used)
            } else {
                (Instant::now(), Duration::ZERO)
            }
        };
        let patience = ORDERED_ARCHIVE_WAIT_MAX.saturating_sub(used(*self.archive_waits.lock()).1);
        let (outcome, runs) = self.run_blocking(permits, patience, operation).await;
        if runs > 1 {
            let mut waits = self.archive_waits.lock();
            *waits = used(*waits);
            waits.1 += began.elapsed();
        }
        outcome
    }

    /// Runs `operation` on a thread that may block, and again after each load that it needs from the archive.
    /// It holds one of the `permits` only while it runs. Also returns the number of runs.
    async fn run_blocking<T: Send + 'static>(
        self: &Arc<Self>,
        permits: &Arc<Semaphore>,
        patience: Duration,
        operation: impl FnOnce(&Self) -> T + Clone + Send + 'static,
    ) -> (Result<T, Refusal>, u32) {
        let runs = Arc::new(AtomicU32::new(0));
        let count = runs.clone();
        let context = self.clone();
        let outcome = on_thread_with_loads(&self.process.world.threads, Some(permits), patience, move || {
            count.fetch_add(1, Ordering::Relaxed);
            operation(&context)
        });
        let outcome = outcome.await.map_err(|error| Error::from(error).into());
        let failed = || Refusal::error("the answer could not be created, because its thread has failed");
        (outcome.and_then(|outcome| outcome.ok_or_else(failed)), runs.load(Ordering::Relaxed))
    }

    /// Returns the `MessageQueue` that identifies one of this broker's queues in remoting bodies.
    pub(crate) fn message_queue(&self, topic: &str, queue_id: u32) -> MessageQueue {
        MessageQueue {
            broker_name: self.config.broker_name.clone(),
            // The cast is lossless, as a topic has far fewer than 2^31 queues.
            queue_id: queue_id as i32,
            topic: topic.to_owned(),
        }
    }

    /// Closes a connection, drops its long-polling pulls, and removes its client from all producer and consumer groups.
    pub(crate) fn close_channel(&self, channel: &Arc<Channel>) {
        if !self.connections.close(channel) {
            return;
        }
        self.broker.pull_service().connection_closed(channel.id);
        // 0 means that the client is connected directly. A forwarded client stays registered until the member that it is
        // connected to reports its disconnect.
        if accepting_broker(channel.id) == 0 {
            let is_known = !self.broker.clients().registrations(channel.id).is_empty();
            self.rebalance_notifier.add_groups(self.broker.clients().connection_closed(channel.id));
            if is_known {
                self.mux_sessions.broadcast_disconnect(&ClientConnection::Local(channel.clone()));
            }
        }
    }

    /// Unregisters clients whose heartbeats have stopped, and closes idle connections.
    pub(crate) fn expire_clients(&self) {
        self.rebalance_notifier
            .add_groups(self.broker.clients().remove_silent_clients(self.process.uptime_ms()));
        let idle = CONNECTION_IDLE_TIMEOUT.as_millis() as u64;
        self.connections.close_idle(self.process.uptime_ms().saturating_sub(idle));
    }

    pub(crate) fn stats(&self) -> BrokerStats {
        let (producer_groups, consumer_groups) = self.broker.clients().producer_and_consumer_group_counts();
        let now_ms = self.process.uptime_ms();
        let report_time_ms = OVERLOAD_REPORT_TIME.as_millis() as u64;
        let disk_full =
            self.replica.group().check_disk_space().err().map(|full| format!("the disk is full: {full}"));
        let busy = self
            .last_overload
            .lock()
            .clone()
            .filter(|(at, _)| at + report_time_ms > now_ms)
            .map(|(_, why)| why);
        BrokerStats {
            totals: self.stats.totals(),
            put_tps: self.stats.rates(|totals| totals.put_messages),
            get_tps: self.stats.rates(|totals| totals.get_messages),
            connections: self.connections.count() + self.grpc_clients.connection_count(),
            held_pulls: self.broker.pull_service().held_count(),
            bytes_in_flight: self.process.bytes_in_flight.get(),
            busy: disk_full.or(busy),
            consumer_groups,
            producer_groups,
        }
    }
}
