//! The client's registration at the brokers: its id, its groups, heartbeats, and the requests that brokers send to it.
//!
//! A heartbeat to a broker is due if none has succeeded on the current connection, if its content has changed, and every 30 s. If
//! the client has consumers or uses request-reply messaging, heartbeats go to every broker of every known route, so that any
//! broker that becomes the leader already knows the client's groups. Otherwise they go only to leaders.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use raftmq_remoting::body::{ConsumerData, HeartbeatData, ProducerData};
use raftmq_remoting::codes::{request, response};
use raftmq_remoting::header::UnregisterClientHeader;
use raftmq_remoting::{Command, Connection, ConnectionPool, Ext, PeerRequest, fastjson};
use raftmq_world::World;
use raftmq_world::hash::HashMap;
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::config::ClientConfig;
use crate::error::ClientError;
use crate::replies::PendingReplies;
use crate::route::RouteTable;

/// Interval of heartbeats whose content has not changed. The Java client uses the same interval.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(30);
/// Interval at which the client checks if a heartbeat is due. A failed heartbeat is retried after this time.
const HEARTBEAT_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Timeout for the response to a heartbeat.
const HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(3);

/// The interface through which a client calls each of its consumers.
pub(crate) trait GroupMember: Send + Sync {
    /// Returns the consumer's part of a heartbeat.
    fn consumer_data(&self) -> ConsumerData;
    /// Called when the members of the group or a route have changed.
    fn rebalance_now(&self);
    /// Handles a broker's request that names the consumer's group.
    fn handle_request(self: Arc<Self>, request: PeerRequest);
}

/// The interface through which a client calls each of its transactional producers.
pub(crate) trait TransactionMember: Send + Sync {
    /// Answers a broker's request for the outcome of a transaction. `record` is the encoded half message.
    fn check_transaction(
        self: Arc<Self>,
        record: Bytes,
        check_request: PeerRequest,
    ) -> Pin<Box<dyn Future<Output = ()> + Send>>;
}

/// The role in which a client belongs to a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum GroupRole {
    Consumer,
    Producer,
}

/// The client's groups, and the last heartbeats to each broker.
#[derive(Debug)]
pub(crate) struct ClientInstance {
    client_id: String,
    persistent_id: String,
    groups: Mutex<JoinedGroups>,
    /// Incremented when the content of heartbeats changes.
    version: AtomicU64,
    /// Notified when a heartbeat may be due.
    heartbeat_check: Notify,
    /// The requests that wait for a reply from another client.
    pub(crate) replies: Arc<PendingReplies>,
    /// The last successful heartbeat by address. Locked while heartbeats or unregistrations are sent.
    last_heartbeats: tokio::sync::Mutex<HashMap<String, LastHeartbeat>>,
}

#[derive(Default)]
struct JoinedGroups {
    consumers: BTreeMap<String, Weak<dyn GroupMember>>,
    /// Number of producers in each group.
    producers: BTreeMap<String, usize>,
    transactions: BTreeMap<String, Weak<dyn TransactionMember>>,
}

impl std::fmt::Debug for JoinedGroups {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_list().entries(self.consumers.keys()).entries(self.producers.keys()).finish()
    }
}

/// The last successful heartbeat to an address.
#[derive(Debug)]
struct LastHeartbeat {
    answered_at: Instant,
    version: u64,
    connection: Weak<Connection>,
}

impl LastHeartbeat {
    /// Returns true if the connection was lost, the interval has passed, or the heartbeat's content has changed. `version` is the
    /// current version of that content.
    fn is_heartbeat_due(&self, version: u64) -> bool {
        let connected = self.connection.upgrade().is_some_and(|connection| !connection.is_closed());
        !connected || self.version != version || self.answered_at.elapsed() >= HEARTBEAT_INTERVAL
    }
}

impl ClientInstance {
    /// Creates the client's registration at the brokers. The client id ends with the instance name, or with a unique
    /// name if none is configured.
    pub(crate) fn new(config: &ClientConfig) -> Self {
        let (ip, name) = (config.local_ip(), config.instance_name.as_deref());
        let persistent_id = format!("{ip}@{}", name.unwrap_or("DEFAULT"));
        let name = name.map_or_else(|| unique_instance_name(&config.world), str::to_owned);
        Self {
            client_id: format!("{ip}@{name}"),
            persistent_id,
            groups: Mutex::default(),
            version: AtomicU64::new(0),
            heartbeat_check: Notify::new(),
            replies: Arc::default(),
            last_heartbeats: tokio::sync::Mutex::default(),
        }
    }

    /// Returns the id by which brokers know this client.
    pub(crate) fn client_id(&self) -> &str {
        &self.client_id
    }

    /// Returns an id that stays the same after a restart, for files on this machine. The Java client uses the same one
    /// for broadcast groups.
    pub(crate) fn persistent_id(&self) -> &str {
        &self.persistent_id
    }

    /// Adds a consumer to its group. A client can be in a group only once, as brokers identify members by the client
    /// id.
    pub(crate) fn join_group(&self, group: &str, member: Weak<dyn GroupMember>) -> Result<(), ClientError> {
        let mut groups = self.groups.lock();
        if groups.consumers.get(group).is_some_and(|other| other.strong_count() > 0) {
            let reason = format!(
                "this client has a consumer of the consumer group {group} already; use another client"
            );
            return Err(ClientError::Invalid(reason));
        }
        groups.consumers.insert(group.to_owned(), member);
        drop(groups);
        self.bump_heartbeat_version();
        Ok(())
    }

    /// Removes a consumer from its group. Call [`ClientInstance::unregister_from_brokers`] afterwards to notify the brokers.
    pub(crate) fn leave_group(&self, group: &str) {
        self.groups.lock().consumers.remove(group);
        self.bump_heartbeat_version();
    }

    pub(crate) fn add_producer(&self, group: &str) {
        *self.groups.lock().producers.entry(group.to_owned()).or_default() += 1;
        self.bump_heartbeat_version();
    }

    /// Registers a transactional producer, which gets the transaction checks of its group until it is dropped.
    pub(crate) fn join_transactions(
        &self,
        group: &str,
        member: &Arc<dyn TransactionMember>,
    ) -> Result<(), ClientError> {
        let transactions = &mut self.groups.lock().transactions;
        transactions.retain(|_, member| member.strong_count() > 0);
        if transactions.contains_key(group) {
            let reason =
                format!("this client has a transaction producer of the producer group {group} already");
            return Err(ClientError::Invalid(reason));
        }
        transactions.insert(group.to_owned(), Arc::downgrade(member));
        Ok(())
    }

    /// Removes a transactional producer from its group. Call [`ClientInstance::unregister_from_brokers`] afterwards to
    /// notify the brokers.
    pub(crate) fn leave_transactions(&self, group: &str) {
        self.groups.lock().transactions.remove(group);
    }

    /// Returns the transactional producer of a group.
    pub(crate) fn transaction_member(&self, group: &str) -> Option<Arc<dyn TransactionMember>> {
        self.groups.lock().transactions.get(group)?.upgrade()
    }

    pub(crate) fn remove_producer(&self, group: &str) {
        let mut groups = self.groups.lock();
        if let Some(count) = groups.producers.get_mut(group) {
            *count -= 1;
            if *count == 0 {
                groups.producers.remove(group);
            }
        }
    }

    /// Records that the client's groups or subscriptions have changed, which makes a heartbeat to every broker due.
    pub(crate) fn bump_heartbeat_version(&self) {
        self.version.fetch_add(1, Ordering::AcqRel);
        self.heartbeat_check.notify_one();
    }

    /// Returns this client's consumer in `group`.
    pub(crate) fn member(&self, group: &str) -> Option<Arc<dyn GroupMember>> {
        self.groups.lock().consumers.get(group)?.upgrade()
    }

    /// Returns this client's consumers in all groups.
    fn members(&self) -> Vec<Arc<dyn GroupMember>> {
        self.groups.lock().consumers.values().filter_map(Weak::upgrade).collect()
    }

    /// Reacts to a changed route: makes all consumers rebalance, and triggers a check for brokers that need a heartbeat.
    pub(crate) fn route_changed(&self) {
        self.members().iter().for_each(|member| member.rebalance_now());
        if self.needs_heartbeats_to_all_brokers() {
            self.heartbeat_check.notify_one();
        }
    }

    /// Returns true if heartbeats go to followers too, not only to leaders.
    fn needs_heartbeats_to_all_brokers(&self) -> bool {
        self.replies.is_enabled() || !self.groups.lock().consumers.is_empty()
    }

    fn build_heartbeat(&self) -> HeartbeatData {
        // `consumer_data` is called without the lock on the groups, as consumers have their own locks.
        let consumer_data_set = self.members().iter().map(|member| member.consumer_data()).collect();
        let groups = self.groups.lock();
        let producer = |group: &String| ProducerData { group_name: group.clone() };
        HeartbeatData {
            client_id: self.client_id.clone(),
            consumer_data_set,
            producer_data_set: groups.producers.keys().map(producer).collect(),
            ..HeartbeatData::default()
        }
    }

    /// Sends a heartbeat to every broker for which one is due, and waits for the responses.
    pub(crate) async fn send_heartbeats(&self, routes: &RouteTable, pool: &Arc<ConnectionPool>) {
        let mut last_heartbeats = self.last_heartbeats.lock().await;
        let version = self.version.load(Ordering::Acquire);
        let heartbeat = self.build_heartbeat();
        if heartbeat.consumer_data_set.is_empty() && heartbeat.producer_data_set.is_empty() {
            return;
        }
        let addrs = routes.broker_addrs(!self.needs_heartbeats_to_all_brokers());
        last_heartbeats.retain(|addr, _| addrs.contains(addr));
        let Ok(body) = fastjson::to_vec(&heartbeat) else { return };
        let request = Command::request(request::HEART_BEAT, Ext::new()).with_body(body);
        let mut sends = JoinSet::new();
        for addr in addrs {
            if last_heartbeats
                .get(&addr)
                .is_none_or(|last_heartbeat| last_heartbeat.is_heartbeat_due(version))
            {
                let (pool, request) = (pool.clone(), request.clone());
                sends.spawn(async move { (send_heartbeat(&pool, &addr, request).await, addr) });
            }
        }
        while let Some(sent) = sends.join_next().await {
            match sent {
                Ok((Ok(connection), addr)) => {
                    let connection = Arc::downgrade(&connection);
                    last_heartbeats
                        .insert(addr, LastHeartbeat { answered_at: Instant::now(), version, connection });
                }
                Ok((Err(error), addr)) => {
                    match error {
                        // A refusal is logged as a warning, because the application has no other way to learn of it.
                        ClientError::Refused { .. } => tracing::warn!(addr, %error, "heartbeat refused"),
                        _ => tracing::debug!(addr, %error, "heartbeat failed"),
                    }
                    last_heartbeats.remove(&addr);
                }
                Err(error) => tracing::error!(%error, "a heartbeat panicked"),
            }
        }
    }

    /// Reports to every broker that the client has left a group. Does nothing if the client has joined the group again. A broker
    /// that is unreachable notices the closed connection or the missing heartbeats.
    pub(crate) async fn unregister_from_brokers(
        &self,
        (role, group): (GroupRole, &str),
        routes: &RouteTable,
        pool: &Arc<ConnectionPool>,
        timeout: Duration,
    ) {
        // This lock ensures that earlier heartbeats that name the group have been answered, and later ones are sent after the
        // unregistration.
        let _heartbeats_guard = self.last_heartbeats.lock().await;
        let has_rejoined = match role {
            GroupRole::Consumer => self.member(group).is_some(),
            GroupRole::Producer => self.groups.lock().producers.contains_key(group),
        };
        if has_rejoined {
            return;
        }
        let named = |own| (own == role).then(|| group.to_owned());
        let header = UnregisterClientHeader {
            client_id: self.client_id().to_owned(),
            producer_group: named(GroupRole::Producer),
            consumer_group: named(GroupRole::Consumer),
        };
        let request = Command::request(request::UNREGISTER_CLIENT, header.to_ext());
        let mut requests = JoinSet::new();
        for addr in routes.broker_addrs(false) {
            let (pool, request) = (pool.clone(), request.clone());
            requests.spawn(async move {
                if let Err(error) = pool.call(&addr, request, timeout).await {
                    tracing::debug!(
                        addr,
                        %error,
                        "a broker was not notified that this client has left a consumer group or a producer \
                         group"
                    );
                }
            });
        }
        while requests.join_next().await.is_some() {}
    }

    /// Waits until a heartbeat may be due.
    pub(crate) async fn wait_for_heartbeat_check(&self) {
        tokio::select! {
            () = self.heartbeat_check.notified() => {}
            () = tokio::time::sleep(HEARTBEAT_CHECK_INTERVAL) => {}
        }
    }
}

/// Returns a unique name from the process id and a random number. The Java client uses the process id and a time.
fn unique_instance_name(world: &World) -> String {
    format!("{}#{}", world.process_id, world.random.number())
}

/// Sends a heartbeat and returns the connection on which the broker accepted it.
async fn send_heartbeat(
    pool: &ConnectionPool,
    addr: &str,
    request: Command,
) -> Result<Arc<Connection>, ClientError> {
    let connection = pool.get(addr).await?;
    let answer = connection.call(request, HEARTBEAT_TIMEOUT).await?;
    if answer.code == response::SUCCESS {
        Ok(connection)
    } else {
        Err(ClientError::from_refusal(addr, answer))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::client::Client;

    #[test]
    fn every_client_has_a_unique_id() {
        let config = ClientConfig::new("");
        let ids: BTreeSet<_> =
            (0..100).map(|_| ClientInstance::new(&config).client_id().to_owned()).collect();
        assert_eq!(ids.len(), 100);
        let named = ClientInstance::new(&ClientConfig { instance_name: Some("mine".to_owned()), ..config });
        assert_eq!(named.client_id(), "127.0.0.1@mine");
    }

    #[tokio::test]
    async fn unregister_waits_for_heartbeats_in_flight() {
        let client = Client::new(ClientConfig::new("127.0.0.1:9"));
        let sending = client.instance().last_heartbeats.lock().await;
        let mut leaving = std::pin::pin!(client.unregister(GroupRole::Consumer, "g"));
        // Holding the lock simulates a heartbeat in flight. The client knows no broker, so nothing else can block `leaving`.
        assert!(tokio::time::timeout(Duration::ZERO, &mut leaving).await.is_err());
        drop(sending);
        leaving.await;
    }
}
