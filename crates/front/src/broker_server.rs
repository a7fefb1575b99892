//! Serves one Raft group to RocketMQ clients, from start to stop.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::Context;
use bytes::Bytes;
use parking_lot::Mutex;
use raftmq_access::{Edit, EditError, Editor};
use raftmq_broker::broker::report::{GroupReport, report_group};
use raftmq_broker::clients::Connection;
use raftmq_broker::metadata::dynamic_config::DynamicConfig;
use raftmq_broker::metadata::{RequestModeChange, TopicChange};
use raftmq_broker::retain::deletion::{GroupDeletion, TopicDeletion};
use raftmq_broker::retain::retention::Retention;
use raftmq_broker::state::Subject;
use raftmq_broker::state::Topic;
use raftmq_broker::state::{State, Views};
use raftmq_broker::{Broker, Error};
use raftmq_cluster::layout::VIP_PORT_DISTANCE;
use raftmq_cluster::records::{Reach, Recorder, UserChange};
use raftmq_message::kv::KvChange;
use raftmq_raft::Group;
use raftmq_remoting::Command;
use raftmq_store::{Arrival, ArrivalListener};
use raftmq_world::Acceptor;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use crate::group::broadcasters::{BroadcastProgress, BroadcasterName};
use crate::group::config::BrokerConfig;
use crate::group::group_context::GroupContext;
use crate::group::heartbeats::store_groups_after_elections;
use crate::group::leader::{RemoteLeader, track_contact};
use crate::group::neighbours::LocalGroups;
use crate::group::place_keeper::{keep_broadcast_places, keep_broadcast_starts};
use crate::group::process_context::ProcessContext;
use crate::group::reset_notifier::notify_of_resets;
use crate::group::stats::BrokerStats;
use crate::group::transaction_checks::{self, TransactionReport};
use crate::group::user_lookup::UsersByGroup;
use crate::group::users::{self, Lockout, UserChangeError};
use crate::group::{kv_changes, logins, operator_calls, spread_comparisons};
use crate::leadership_transfer::{flush_offsets, transfer_leadership};
use crate::metrics::BrokerMetrics;
use crate::name_servers::roster::foreign_name_servers;
use crate::network::client_connection::ClientConnection;
use crate::network::grpc_connection::ConnectionState;
use crate::network::in_flight::wait_until;
use crate::reply::Refusal;
use crate::{
    client_port, group::stats, grpc, leadership_transfer, limits, member_sync, name_servers::roster,
};

/// A running broker for one Raft group. Clones are handles to the same broker.
#[derive(Clone)]
pub struct BrokerServer {
    pub(crate) context: Arc<GroupContext>,
    pub(crate) address: SocketAddr,
    tasks: Arc<Mutex<BackgroundTasks>>,
}

/// Background tasks that run while the group is served.
#[derive(Default)]
struct BackgroundTasks {
    acceptors: Vec<JoinHandle<()>>,
    /// This task ends once it has unregistered this member from all name servers.
    registrations: Option<JoinHandle<()>>,
    /// Task that keeps the connections to the other members. It ends last, as requests that wait for a leader need
    /// those connections.
    member_sync: Option<JoinHandle<()>>,
    background: Vec<JoinHandle<()>>,
}

/// Starts serving clients through `group`, a running member of a Raft group. `views` are the ConsumeQueues, indexes and timers
/// that the member derives from its log.
///
/// # Errors
/// Binding a listen address fails, or the node id is 0, which is reserved as the leader's broker id.
pub fn start(
    config: BrokerConfig,
    group: Group,
    state: State,
    views: Views,
    process: Arc<ProcessContext>,
    local_groups: &LocalGroups,
) -> anyhow::Result<BrokerServer> {
    anyhow::ensure!(config.node_id > 0, "node id 0 is reserved for the leader: choose an id of 1 or more");
    let listen = |address| process.world.network.listen(address);
    let listener =
        listen(config.listen).with_context(|| format!("cannot listen for clients on {}", config.listen))?;
    let address = listener.local_addr().context("cannot get the listening address")?;
    let acceptor = |listener| Acceptor::new(listener, process.connection_limit.clone());
    let mut acceptors = Vec::new();
    if config.vip {
        match vip_address(address)
            .and_then(|vip| listen(vip).with_context(|| format!("cannot listen on {vip}")))
        {
            Ok(listener) => acceptors.push(acceptor(listener)),
            Err(error) => tracing::warn!(
                event = "host-setup",
                "the VIP port stays closed, so rocketmq-dashboard and Java clients up to 4.4 fail with their defaults: {error:#}. \
                 Free that port and restart this node, or set vip = false"
            ),
        }
    }
    acceptors.push(acceptor(listener));
    let context = Arc::new(GroupContext::new(config, group, state, views, process));
    let listener = |tell: fn(&Broker<ClientConnection>, &[Arrival])| -> ArrivalListener {
        // The store outlives the broker, so its callback holds only a weak reference to the broker.
        let broker = Arc::downgrade(&context.broker);
        Box::new(move |arrivals| broker.upgrade().iter().for_each(|broker| tell(broker, arrivals)))
    };
    context.replica.store().set_arrival_listener(listener(Broker::messages_arrived));
    context.replica.store().children().set_arrival_listener(listener(Broker::child_messages_arrived));
    context.replica.group().set_stream_handler(Box::new({
        let context = Arc::downgrade(&context);
        move |member, stream| match context.upgrade() {
            Some(context) => Box::pin(member_sync::accept_member(context, member, stream)),
            None => Box::pin(std::future::ready(())),
        }
    }));
    let mut tasks = BackgroundTasks {
        member_sync: Some(spawn(&context, member_sync::maintain_connections)),
        ..BackgroundTasks::default()
    };
    tasks.registrations = Some(spawn(&context, roster::maintain_registrations));
    tasks.background.push(spawn(&context, track_contact));
    tasks.background.push(spawn(&context, store_groups_after_elections));
    tasks.background.push(spawn(&context, keep_broadcast_places));
    tasks.background.push(spawn(&context, keep_broadcast_starts));
    tasks.background.push(spawn(&context, spread_comparisons::compare_new_topics));
    tasks.background.push(spawn(&context, grpc::connection::turn_away_while_cut_off));
    tasks.background.extend(context.broker.tasks().into_iter().map(raftmq_world::spawn));
    tasks.background.push(spawn(&context, |context| async move {
        context.rebalance_notifier.run_notifications(&context.state.groups, context.broker.clients()).await;
    }));
    tasks.background.push(spawn(&context, |context| async move {
        context.rebalance_notifier.follow_drains(&context.state.deployments).await;
    }));
    tasks.background.push(spawn(&context, |context| {
        run_periodically(context, limits::EXPIRY_SCAN_INTERVAL, |context| {
            context.expire_clients();
            grpc::clients::expire(context);
        })
    }));
    tasks.background.push(spawn(&context, notify_of_resets));
    tasks.background.push(spawn(&context, leadership_transfer::follow_preferred_leader));
    tasks.background.push(spawn(&context, transaction_checks::run_transaction_checks));
    if context.config.access.is_some() {
        context
            .process
            .user_lookup()
            .set_local_route(&context.config.broker_name, logins::local_route(&context));
        tasks.background.push(spawn(&context, users::enforce_revocations));
        tasks.background.push(spawn(&context, users::settle_users));
    }
    context.stats.sample(context.process.world.clock.local_ms());
    let sample = Duration::from_secs(stats::SAMPLE_SECONDS as u64);
    tasks.background.push(spawn(&context, move |context| {
        run_periodically(context, sample, |context| {
            context.stats.sample(context.process.world.clock.local_ms())
        })
    }));
    local_groups.add(&context);
    for acceptor in acceptors {
        tasks.acceptors.push(raftmq_world::spawn(accept_clients(
            context.clone(),
            local_groups.clone(),
            acceptor,
        )));
    }
    tracing::info!(
        %address, broker = context.config.broker_name, node_id = context.config.node_id,
        "serving clients"
    );
    Ok(BrokerServer { context, address, tasks: Arc::new(Mutex::new(tasks)) })
}

/// Accepts clients and serves each of them in a task of its own. Runs until the task is aborted.
async fn accept_clients(context: Arc<GroupContext>, local_groups: LocalGroups, acceptor: Acceptor) {
    loop {
        client_port::serve_client(&context, local_groups.clone(), acceptor.next().await);
    }
}

/// Returns the address of RocketMQ's VIP channel: the client address with the port number minus two. By default, Java clients up
/// to 4.4 use it to send messages and to query and commit offsets. They derive it from the address in the topic's route.
///
/// # Errors
/// The client port is 2 or less, so subtracting two gives no valid port.
pub fn vip_address(clients: SocketAddr) -> anyhow::Result<SocketAddr> {
    match clients.port().checked_sub(VIP_PORT_DISTANCE) {
        Some(port @ 1..) => Ok(SocketAddr::new(clients.ip(), port)),
        _ => anyhow::bail!(
            "cannot open the VIP port for {clients}, because it is the client port minus \
             {VIP_PORT_DISTANCE} and the client port is too low: choose a higher one"
        ),
    }
}

/// Runs `run` in a new task that has its own handle to the group context.
fn spawn<F: Future<Output = ()> + Send + 'static>(
    context: &Arc<GroupContext>,
    run: impl FnOnce(Arc<GroupContext>) -> F,
) -> JoinHandle<()> {
    raftmq_world::spawn(run(context.clone()))
}

/// Aborts a task, and returns once the resources that it held are released.
async fn abort_and_wait(task: JoinHandle<()>) {
    task.abort();
    // An error only means that the task was aborted or had ended before.
    let _ = task.await;
}

async fn run_periodically(context: Arc<GroupContext>, period: Duration, action: impl Fn(&GroupContext)) {
    loop {
        context.process.wait_for_tick(period).await;
        action(&context);
    }
}

impl BrokerServer {
    /// Returns the group's replicated state, such as topics, consumer groups and offsets.
    pub fn state(&self) -> &State {
        &self.context.state
    }

    pub fn broker(&self) -> &Broker<impl Connection + use<>> {
        &self.context.broker
    }

    pub fn config(&self) -> &BrokerConfig {
        &self.context.config
    }

    /// Has the leader execute an operator's action (request 100006), and returns the body of its answer.
    ///
    /// # Errors
    /// There is no leader by `deadline`, it refuses, or it is lost. The action is not repeated then.
    pub async fn act(&self, action: &Command, deadline: Instant) -> Result<Bytes, Refusal> {
        let attempt = |leader: Option<RemoteLeader>| async move {
            match leader {
                Some(leader) => leader.call(&self.context, action.clone()).await,
                None => operator_calls::execute(self.context.clone(), action.clone()).await,
            }
        };
        Ok(self.context.at_leader(deadline, |refusal: &Refusal| refusal.needs_leader, attempt).await?.body)
    }

    /// Sends an operator's query to another member. Its client address may be that of all members.
    ///
    /// # Errors
    /// The member cannot be reached, or does not answer.
    pub async fn query_member(&self, node: u64, query: Command) -> Result<Command, Refusal> {
        let silent = || Refusal::unavailable(format!("node {node} does not answer"));
        let mux = self.context.mux_sessions.get(node).ok_or_else(silent)?;
        self.context.call_member(&mux, query).await.ok_or_else(silent)
    }

    /// Returns true if this member has reached a leader within the last seconds, and has its first users.
    pub fn is_serving(&self) -> bool {
        self.context.is_serving()
    }

    /// Returns false after a start or a failover, until every client has had time for its next heartbeat.
    pub fn knows_all_clients(&self) -> bool {
        self.context.in_contact_since.lock().elapsed() > limits::ROUTE_EXPIRY
    }

    /// Returns true if this member gets every change of its broker group's users.
    pub fn follows_users(&self) -> bool {
        self.context.follows_users()
    }

    /// Returns true if the broker group was restored or recovered, and has not yet compared its users with the other groups'.
    pub fn has_unchecked_users(&self) -> bool {
        self.context.unchecked_restore_ms().is_some()
    }

    /// Returns true if a lookup of users has reached every broker group.
    pub fn is_whole_cluster(&self, found: &UsersByGroup) -> bool {
        self.context.is_whole_cluster(found)
    }

    /// Returns true during an ordinary election, in which nobody can change the users.
    pub fn is_between_leaders(&self) -> bool {
        self.context.is_between_leaders()
    }

    /// Returns the name servers of the settings, followed by the other ones of members.
    pub fn name_servers(&self) -> Vec<String> {
        self.context.registration_status.addresses()
    }

    /// Returns those of [`Self::name_servers`] that no node of this cluster runs.
    pub async fn foreign_name_servers(&self) -> BTreeSet<String> {
        foreign_name_servers(&self.context).await
    }

    /// Returns the refused sends a second over the last 10 s, 1 min and 10 min, and their totals by reason.
    pub fn refused_sends(&self) -> ([f64; 3], Vec<(&'static str, u64)>) {
        (self.context.stats.rates(|totals| totals.put_failed), self.context.stats.refusals(true))
    }

    /// Creates or changes a topic, and registers it at the name servers.
    ///
    /// # Errors
    /// The change breaks a rule or a limit, or this member is not the leader.
    pub async fn change_topic(&self, change: &TopicChange) -> Result<(), Error> {
        self.context.change_topics(self.context.broker.topics().change_topic(change)).await
    }

    /// Deletes a topic, and removes it from the name servers.
    ///
    /// # Errors
    /// The topic holds retries that a consumer group is owed, or this member is not the leader.
    pub async fn delete_topic(&self, deletion: TopicDeletion<'_>) -> Result<(), Error> {
        self.context.delete_topic(deletion).await
    }

    /// Deletes a consumer group.
    ///
    /// # Errors
    /// This member is not the leader.
    pub async fn delete_group(&self, deletion: GroupDeletion<'_>) -> Result<(), Error> {
        self.context.delete_group(deletion).await
    }

    /// Sets whether a consumer group pops or pulls a topic, and tells its consumers.
    ///
    /// # Errors
    /// A name is invalid, or this member does not lead.
    pub async fn set_request_mode(&self, change: RequestModeChange<'_>) -> Result<(), Error> {
        self.context.set_request_mode(change).await
    }

    /// Returns the retention service, which decides when messages expire.
    pub fn retention(&self) -> &Retention {
        self.context.broker.retention()
    }

    pub fn stats(&self) -> BrokerStats {
        self.context.stats()
    }

    /// Collects the figures of a scrape. May block on disk reads.
    pub fn metrics(&self) -> BrokerMetrics {
        BrokerMetrics::collect(&self.context)
    }

    /// Returns the group's current settings.
    pub fn settings(&self) -> Arc<DynamicConfig> {
        self.context.broker.settings()
    }

    /// Changes settings of the whole group, which go by RocketMQ's names.
    ///
    /// # Errors
    /// A name or value is invalid, or this member is not the leader. No setting is changed then.
    pub async fn change_settings(&self, changes: &[(&str, &str)]) -> Result<(), Error> {
        self.context.broker.change_settings(changes).await
    }

    /// Replicates the edits that `edit` makes for the group's present users.
    ///
    /// # Errors
    /// An edit is invalid, or this member is not the leader. Nothing is changed then.
    pub async fn change_users(
        &self,
        lockout: Lockout,
        change: &UserChange,
        edit: impl FnOnce(&Editor<'_>) -> Result<Vec<Edit>, EditError>,
    ) -> Result<(), UserChangeError> {
        self.context.change_users_with(lockout, change, edit).await
    }

    /// Makes this broker group's users and trusted addresses equal to those of the broker group `source`.
    ///
    /// # Errors
    /// The source does not answer, the copy would take away the last enabled super user, or this member is not the leader.
    pub async fn copy_users(&self, source: &str, reach: Reach) -> Result<(), UserChangeError> {
        self.context.copy_users(source, reach).await
    }

    /// Gives this new broker group the users of the broker group `first_group`.
    ///
    /// # Errors
    /// The first broker group does not answer, or this member is not the leader.
    pub async fn inherit_users(&self, first_group: &str) -> Result<(), UserChangeError> {
        self.context.inherit_users(first_group).await
    }

    /// Makes these users equal to their records.
    ///
    /// # Errors
    /// This member has no key, or is not the leader.
    pub async fn reconcile_users(&self, subjects: &BTreeSet<Subject>) -> Result<(), UserChangeError> {
        self.context.reconcile_users(subjects).await
    }

    pub fn recorder(&self) -> Recorder<'_> {
        self.context.recorder()
    }

    /// Like [`Self::copy_users`], but makes only the selected edits. Returns their number.
    ///
    /// # Errors
    /// See [`Self::copy_users`].
    pub async fn copy_some_users(
        &self,
        source: &str,
        is_selected: impl Fn(&Edit) -> bool,
    ) -> Result<usize, UserChangeError> {
        self.context.copy_some_users(source, is_selected).await
    }

    /// Returns the connected broadcasting consumers of these topics, each with its progress in the queues that take
    /// no more sends.
    pub async fn broadcaster_progress(
        &self,
        topics: &[Arc<Topic>],
    ) -> BTreeMap<BroadcasterName, BroadcastProgress> {
        self.context.broadcaster_progress(topics).await
    }

    /// Asks all broker groups of the cluster for their users.
    pub async fn look_up_users(&self) -> UsersByGroup {
        self.context.look_up_users().await
    }

    /// Returns true for the broker's internal topics, such as the half-message topic.
    pub fn is_system_topic(&self, name: &str) -> bool {
        self.context.broker.topics().is_system_topic(name)
    }

    /// Reports a consumer group's state as this member sees it. Returns `None` if the group does not exist.
    pub fn group_report(&self, name: &str) -> Option<GroupReport> {
        report_group(&self.context.broker, name)
    }

    /// Reports the pending transactions of one producer group, or of all groups if `group` is `None`. Lists only half messages
    /// whose queue offset is greater than `after`. May block on disk reads.
    ///
    /// # Errors
    /// One of the half messages cannot be read now.
    pub fn transactions(
        &self,
        group: Option<&str>,
        after: Option<u64>,
    ) -> Result<TransactionReport, raftmq_store::StoreError> {
        transaction_checks::report(&self.context, group, after)
    }

    /// Commits or rolls back the half message at a queue offset of the half-message topic, without asking its producer.
    ///
    /// # Errors
    /// No half message is pending at this offset, or this member is not the leader.
    pub async fn end_transaction(&self, queue_offset: u64, is_commit: bool) -> Result<(), Error> {
        tracing::info!(queue_offset, is_commit, "an operator ends a transaction");
        self.context.broker.transactions().resolve(queue_offset, is_commit).await
    }

    /// Asks the current leader to change the KV configuration, which is shared by the name servers embedded in the group's
    /// members. Returns once this member has applied the change.
    ///
    /// # Errors
    /// The change failed or its outcome is unknown; the error names the reason.
    pub async fn change_kv(&self, change: KvChange) -> Result<(), String> {
        kv_changes::change_through_leader(&self.context, change).await
    }

    /// If this member is the leader, transfers leadership to another member [without failing a
    /// request](crate::leadership_transfer). It also stops being the preferred leader, so that leadership does not move back to
    /// it.
    pub async fn transfer_leadership(&self) {
        self.context.replica.group().clear_preferred_leader();
        let has_drained = *self.context.registration_status.is_leaving.borrow();
        if has_drained || !self.leads_moved_consumers() {
            transfer_leadership(&self.context, None).await;
        }
    }

    /// Transfers leadership to the member `target`, if this member leads.
    pub async fn transfer_leadership_to(&self, target: u64) {
        transfer_leadership(&self.context, Some(target)).await;
    }

    /// Returns true while this leader knows consumers that have lost their member and not registered again.
    /// A successor that has just restarted would refuse their pulls, so `drain` transfers leadership later.
    fn leads_moved_consumers(&self) -> bool {
        let context = &self.context;
        context.is_leader()
            && context.replica.group().shares_client_address()
            && context.broker.clients().has_orphaned_consumers()
    }

    /// Unregisters from the name servers, but keeps serving clients that still have old routes: their requests are
    /// forwarded to the leader. Returns once no client is active any more, or after `max_wait`.
    pub async fn drain(&self, max_wait: Duration) {
        let begin = tokio::time::Instant::now();
        let is_shared = self.context.replica.group().shares_client_address();
        if is_shared {
            while begin.elapsed() < max_wait && self.leads_moved_consumers() {
                self.context.process.wait_for_tick(limits::MEMBER_CHECK_INTERVAL).await;
            }
            transfer_leadership(&self.context, None).await;
        }
        let max_wait = max_wait.saturating_sub(begin.elapsed());
        self.unregister().await;
        if self.context.replica.group().other_nodes().is_empty() {
            return;
        }
        let started_ms = self.context.process.uptime_ms();
        let ms = |time: Duration| time.as_millis() as u64;
        let is_drained = || {
            let now_ms = self.context.process.uptime_ms();
            // Clients refresh their routes within `ROUTE_EXPIRY`. Draining is done if no client has been active for that long, or
            // if draining has lasted that long and all clients have been idle for `DRAINED_IDLE_TIME`.
            let active =
                self.context.connections.count_active_since(now_ms.saturating_sub(ms(limits::ROUTE_EXPIRY)));
            if is_shared {
                // No route leads these clients away.
                return active == 0 || now_ms >= started_ms + ms(limits::SHARED_ADDRESS_DRAIN_TIME);
            }
            let has_new_routes = now_ms >= started_ms + ms(limits::ROUTE_EXPIRY);
            let is_quiet =
                || self.context.connections.count_active_since(now_ms - ms(limits::DRAINED_IDLE_TIME)) == 0;
            active == 0 || has_new_routes && is_quiet()
        };
        if !wait_until(max_wait, is_drained).await {
            tracing::info!(
                clients = self.context.connections.count(),
                "clients are still active after the maximum time for draining"
            );
        }
    }

    /// Removes this member and the leader of its broker group from all routes, because all members stop for good. Java's gRPC
    /// client ignores every route that names a closed port, so nothing may be left to expire.
    pub async fn leave_routes_for_good(&self) {
        self.context.registration_status.is_retired.store(true, Ordering::Release);
        self.unregister().await;
    }

    /// Tells the registration tasks to unregister this member, and waits until they have ended.
    async fn unregister(&self) {
        self.context.registration_status.is_leaving.send_replace(true);
        let registrations = std::mem::take(&mut self.tasks.lock().registrations);
        if let Some(task) = registrations {
            // An error means that the task panicked, which has already been reported.
            let _ = task.await;
        }
    }

    /// Stops serving: refuses new requests, waits briefly for unanswered ones, unregisters from the name servers and closes every
    /// connection. Must be called before the Raft group is stopped.
    pub async fn shutdown(&self) {
        let (acceptors, background) = {
            let mut tasks = self.tasks.lock();
            (std::mem::take(&mut tasks.acceptors), std::mem::take(&mut tasks.background))
        };
        for task in acceptors {
            abort_and_wait(task).await;
        }
        if self.context.replica.is_stopping() {
            return;
        }
        flush_offsets(&self.context).await;
        self.context.replica.stop();
        // This wakes the streams to the leader, which then give up their pulls.
        self.context.registration_status.is_leaving.send_modify(|_| {});
        for task in background {
            abort_and_wait(task).await;
        }
        self.context.broker.pull_service().refuse_unserved_pulls();
        let grpc_clients = &self.context.grpc_clients;
        grpc_clients.advance_connections_to(ConnectionState::Ending);
        let count_busy = || self.context.connections.count_with_open_work() + grpc_clients.connection_count();
        if !wait_until(limits::DRAIN_TIMEOUT, || count_busy() == 0).await {
            let connections = count_busy();
            tracing::warn!(
                connections,
                "stopping before all requests are answered, because the drain timeout is over"
            );
        }
        self.unregister().await;
        let member_sync = self.tasks.lock().member_sync.take();
        if let Some(task) = member_sync {
            abort_and_wait(task).await;
        }
        // The tasks of the sessions may run a little longer. They must not report the following disconnects, because the
        // other members keep these clients until they have moved.
        self.context.mux_sessions.close_all();
        self.context.connections.close_all();
        grpc_clients.advance_connections_to(ConnectionState::Closed);
        // A second call has no effect.
        let _ = self.context.has_closed_connections.set(());
        tracing::info!(address = %self.address, "no longer serving clients");
    }
}
