//! Tracks this broker's registration with the name servers: which version of the topic table each of them has received.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use parking_lot::Mutex;
use raftmq_raft::{Role, RoleState};
use raftmq_remoting::body::DataVersion;
use tokio::sync::watch;
use tokio::time::timeout;

use crate::limits::{NAME_SERVER_TIMEOUT, REGISTRATION_RETRY_DELAY};

/// State of the registration at one name server.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct NameServerStatus {
    /// Version of the topic table in the last successful registration.
    pub(crate) topics_version: u64,
    /// True if the last attempt to register failed. `wait_for_topics_version` then skips this name server.
    pub(crate) is_failing: bool,
    /// True if a warning about the failure was logged.
    pub(crate) is_warned: bool,
}

pub(crate) struct KnownNameServer {
    pub(crate) address: String,
    pub(crate) status: watch::Sender<NameServerStatus>,
}

impl KnownNameServer {
    pub(crate) fn new(address: &str) -> Arc<Self> {
        Arc::new(Self { address: address.to_owned(), status: watch::Sender::default() })
    }
}

pub(crate) struct RegistrationStatus {
    /// The name servers of the settings, followed by the other ones of members.
    pub(crate) name_servers: Mutex<Vec<Arc<KnownNameServer>>>,
    /// The address of each present or former member's name server, by node id.
    pub(crate) of_members: watch::Sender<BTreeMap<u64, String>>,
    /// True if all members of the broker group stop for good.
    pub(crate) is_retired: AtomicBool,
    /// Set to true to tell the registration tasks to unregister this member.
    pub(crate) is_leaving: watch::Sender<bool>,
    data_version: Mutex<DataVersionCache>,
}

/// The latest `DataVersion`, which is reused until `key` changes. `key` is the term, the topic table's version and the broker id.
#[derive(Default)]
struct DataVersionCache {
    key: Option<(u64, u64, Option<u64>)>,
    version: DataVersion,
}

impl RegistrationStatus {
    pub(crate) fn new(name_servers: &[String]) -> Self {
        Self {
            name_servers: Mutex::new(
                name_servers.iter().map(|address| KnownNameServer::new(address)).collect(),
            ),
            of_members: watch::Sender::default(),
            is_retired: AtomicBool::new(false),
            is_leaving: watch::Sender::default(),
            data_version: Mutex::default(),
        }
    }

    pub(crate) fn addresses(&self) -> Vec<String> {
        self.name_servers.lock().iter().map(|known| known.address.clone()).collect()
    }

    /// Waits until this version of the topic table is registered with every name server that is not failing. An unresponsive name
    /// server delays callers only until the first attempt to register fails.
    pub(crate) async fn wait_for_topics_version(&self, version: u64) {
        let name_servers = self.name_servers.lock().clone();
        let all_registered = futures_util::future::join_all(name_servers.iter().map(|name_server| async {
            let mut status = name_server.status.subscribe();
            // The sender of the status lives as long as `self`, so the wait cannot fail.
            let _ = status.wait_for(|status| status.topics_version >= version || status.is_failing).await;
        }));
        if timeout(NAME_SERVER_TIMEOUT + REGISTRATION_RETRY_DELAY, all_registered).await.is_err() {
            tracing::warn!(version, "some name servers have not learned of the changed topics in time");
        }
    }

    /// Returns the cached `DataVersion` if `term`, `version` and `broker_id` are unchanged. Otherwise returns a new one with this
    /// term, with `version` as its counter, and with a strictly later timestamp.
    pub(crate) fn data_version_for(
        &self,
        term: u64,
        version: u64,
        broker_id: Option<u64>,
        now_ms: i64,
    ) -> DataVersion {
        let mut cache = self.data_version.lock();
        if cache.key != Some((term, version, broker_id)) {
            cache.key = Some((term, version, broker_id));
            cache.version = DataVersion {
                counter: version as i64,
                state_version: term as i64,
                timestamp: now_ms.max(cache.version.timestamp + 1),
            };
        }
        cache.version
    }
}

/// Returns the RocketMQ broker id of a member: 0 for the leader, and the node id for others. Returns `None` if the member
/// must not register.
pub(crate) fn broker_id(role: &RoleState, node_id: u64) -> Option<u64> {
    match role.role {
        Role::Leader => role.ready.then_some(0),
        Role::Follower | Role::Candidate => Some(node_id),
        // A learner that knows no leader cannot forward the requests of clients.
        Role::Learner => role.leader.map(|_| node_id),
        Role::Stopped => None,
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn ready_leader_has_broker_id_zero_and_others_their_node_id() {
        let role = |role, ready| RoleState { role, term: 1, leader: None, ready };
        assert_eq!(broker_id(&role(Role::Leader, true), 1), Some(0));
        assert_eq!(broker_id(&role(Role::Leader, false), 1), None);
        assert_eq!(broker_id(&role(Role::Follower, false), 1), Some(1));
        assert_eq!(broker_id(&role(Role::Candidate, false), 3), Some(3));
        assert_eq!(broker_id(&role(Role::Stopped, false), 3), None);
        let learner = role(Role::Learner, false);
        assert_eq!(broker_id(&learner, 3), None);
        assert_eq!(broker_id(&RoleState { leader: Some(1), ..learner }, 3), Some(3));
    }

    #[test]
    fn data_version_changes_only_with_its_key() {
        let registration = RegistrationStatus::new(&[]);
        let first = registration.data_version_for(3, 7, Some(1), 1_000);
        assert_eq!((first.counter, first.state_version), (7, 3));
        assert_eq!(registration.data_version_for(3, 7, Some(1), 1_000), first);
        let as_leader = registration.data_version_for(4, 7, Some(0), 1_000);
        assert!(as_leader.state_version == 4 && as_leader.timestamp > first.timestamp);
        assert_eq!(registration.data_version_for(4, 7, Some(0), 2_000), as_leader);
    }

    #[tokio::test]
    async fn failing_name_server_is_not_waited_for() {
        let registration = RegistrationStatus::new(&["a:1".into(), "b:1".into()]);
        registration.name_servers.lock()[0]
            .status
            .send_replace(NameServerStatus { topics_version: 5, ..NameServerStatus::default() });
        registration.name_servers.lock()[1]
            .status
            .send_replace(NameServerStatus { is_failing: true, ..NameServerStatus::default() });
        timeout(Duration::from_millis(50), registration.wait_for_topics_version(5)).await.unwrap();
        let waiting = registration.wait_for_topics_version(6);
        tokio::pin!(waiting);
        assert!(timeout(Duration::from_millis(20), &mut waiting).await.is_err());
        registration.name_servers.lock()[0]
            .status
            .send_replace(NameServerStatus { topics_version: 6, ..NameServerStatus::default() });
        timeout(Duration::from_millis(50), waiting).await.unwrap();
    }
}
