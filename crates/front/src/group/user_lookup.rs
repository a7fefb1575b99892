//! Asks the leaders of all broker groups of a cluster for their users. Only a leader answers, so no answer is outdated.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::future::{BoxFuture, join_all};
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;
use raftmq_access::Directory;
use raftmq_remoting::body::{BrokerData, ClusterInfo};
use raftmq_remoting::codes::{request, response};
use raftmq_remoting::header::CLUSTER_WITH_USERS_FIELD;
use raftmq_remoting::{CallError, Command, ConnectionPool, fastjson};
use raftmq_world::Network;
use tokio::time::{sleep, timeout};

use crate::group::config::BrokerConfig;
use crate::reply::is_rocketmq_exception;

const NAME_SERVER_PATIENCE: Duration = Duration::from_secs(1);
const BROKER_PATIENCE: Duration = Duration::from_secs(2);
/// The next member of a broker group is asked too if the one before has not answered in this time.
const NEXT_MEMBER_DELAY: Duration = Duration::from_millis(100);
const REQUESTS_PER_SERVER_MAX: usize = 64;

/// The result of asking one broker group for its users.
pub(crate) enum GroupAnswer {
    /// The encoded users. They are empty if the request has named their present revision.
    Users(Bytes),
    /// The broker shares no users with this node: it is RocketMQ, it has another key, or it has not been founded.
    Unrelated,
    /// No leader of the broker group has answered.
    Silent,
}

/// Takes a request to the leader of a broker group through this node's member of that group.
pub(crate) type LocalRoute = Arc<dyn Fn(Command) -> BoxFuture<'static, GroupAnswer> + Send + Sync>;

/// The result of one lookup.
#[derive(Debug, Default)]
pub struct UsersByGroup {
    /// The users of each broker group whose leader has answered, by the name of the group.
    pub answered: BTreeMap<String, Arc<Directory>>,
    /// The reasons why `answered` may lack a broker group, or why a change of users may not reach the asking group.
    pub(crate) gaps: Vec<String>,
    /// The address of a name server that knows users of this cluster. It remembers them while all broker groups are down.
    pub(crate) name_server_with_users: Option<String>,
    /// True if this node knows a layout, and all its broker groups have answered.
    pub(crate) covers_layout: bool,
}

impl UsersByGroup {
    /// Returns true if every name server and every broker group has answered.
    pub fn is_complete(&self) -> bool {
        self.gaps.is_empty()
    }
}

/// One name server's knowledge of the cluster.
struct Listing {
    brokers: Vec<BrokerData>,
    knows_users: bool,
}

/// Finds the broker groups of the cluster, which are those of this node and those that a name server lists.
pub struct UserLookup {
    /// The lookup has connections of its own, because a name server drops the registrations of a connection that ends.
    pool: ConnectionPool,
    local_routes: Mutex<BTreeMap<String, LocalRoute>>,
    /// The last answer of each broker group, so that unchanged users are not transferred again.
    last_answers: Mutex<BTreeMap<String, Arc<Directory>>>,
    layout_groups: Mutex<Option<Vec<String>>>,
}

impl UserLookup {
    pub(crate) fn new(network: Arc<dyn Network>) -> Self {
        Self {
            pool: ConnectionPool::new(network, NAME_SERVER_PATIENCE, REQUESTS_PER_SERVER_MAX),
            local_routes: Mutex::default(),
            last_answers: Mutex::default(),
            layout_groups: Mutex::default(),
        }
    }

    /// Records that this node has a member of a broker group, so that the group is missed even if the member never starts.
    pub fn expect_local_group(&self, broker_name: &str) {
        self.set_local_route(broker_name, Arc::new(|_| Box::pin(async { GroupAnswer::Silent })));
    }

    /// Records that this node no longer has a member of a broker group.
    pub fn forget_local_group(&self, broker_name: &str) {
        self.local_routes.lock().remove(broker_name);
    }

    /// Records the broker groups that the cluster's layout has.
    pub fn set_layout_groups(&self, names: Vec<String>) {
        *self.layout_groups.lock() = Some(names);
    }

    pub(crate) fn set_local_route(&self, broker_name: &str, route: LocalRoute) {
        self.local_routes.lock().insert(broker_name.to_owned(), route);
    }

    /// Asks every broker group in the cluster of `asker` for its users, including the group of `asker` itself.
    pub async fn look_up(&self, asker: &BrokerConfig, name_servers: &[String]) -> UsersByGroup {
        let mut found = UsersByGroup::default();
        let mut groups: BTreeMap<String, Vec<String>> =
            self.local_routes.lock().keys().map(|name| (name.clone(), Vec::new())).collect();
        let listings =
            join_all(name_servers.iter().map(|address| self.list_brokers(address, &asker.cluster)));
        for (name_server, listing) in name_servers.iter().zip(listings.await) {
            // The name servers of other members only add brokers, because this node may have no route to them.
            if asker.namesrv.contains(name_server) {
                found.gaps.extend(gap_of(name_server, listing.as_ref(), &asker.broker_name));
            }
            let Some(listing) = listing else { continue };
            if listing.knows_users {
                found.name_server_with_users = Some(name_server.clone());
            }
            for broker in listing.brokers {
                let addresses = groups.entry(broker.broker_name).or_default();
                for address in broker.broker_addrs.into_values() {
                    if !addresses.contains(&address) {
                        addresses.push(address);
                    }
                }
            }
        }
        let answers = join_all(groups.iter().map(|(name, addresses)| self.fetch(name, addresses))).await;
        for (name, answer) in groups.into_keys().zip(answers) {
            match answer {
                Ok(users) => found.answered.extend(users.map(|users| (name, users))),
                Err(reason) => found.gaps.push(reason),
            }
        }
        found.covers_layout = self
            .layout_groups
            .lock()
            .as_ref()
            .is_some_and(|names| names.iter().all(|name| found.answered.contains_key(name)));
        self.last_answers.lock().clone_from(&found.answered);
        found
    }

    /// Returns the broker groups that every answering name server lists.
    pub(crate) async fn registered(&self, cluster: &str, name_servers: &[String]) -> BTreeSet<String> {
        let listings = join_all(name_servers.iter().map(|address| self.list_brokers(address, cluster))).await;
        let names = |listing: Listing| listing.brokers.into_iter().map(|broker| broker.broker_name).collect();
        listings
            .into_iter()
            .flatten()
            .map(names)
            .reduce(|all: BTreeSet<_>, one| &all & &one)
            .unwrap_or_default()
    }

    /// Returns `None` if the name server does not answer, or refuses this node.
    async fn list_brokers(&self, name_server: &str, cluster: &str) -> Option<Listing> {
        let fields = [(CLUSTER_WITH_USERS_FIELD, "true")].into_iter().collect();
        let request = Command::request(request::GET_BROKER_CLUSTER_INFO, fields);
        let answer = self.call(name_server, request, NAME_SERVER_PATIENCE).await.ok();
        let answer = answer.filter(|answer| answer.code == response::SUCCESS)?;
        let info: ClusterInfo = fastjson::parse(&answer.body).ok()?;
        Some(Listing {
            brokers: info
                .broker_addr_table
                .into_values()
                .filter(|broker| broker.cluster == cluster)
                .collect(),
            knows_users: answer.ext.get(CLUSTER_WITH_USERS_FIELD).is_some_and(|named| named == cluster),
        })
    }

    /// Returns the users of one broker group, or `None` if it shares no users with this node.
    async fn fetch(&self, broker_name: &str, addresses: &[String]) -> Result<Option<Arc<Directory>>, String> {
        let known = self.last_answers.lock().get(broker_name).cloned();
        let revision = known.as_ref().map(|users| users.revision()).unwrap_or_default();
        let request = Command::request(
            request::GET_USER_DIRECTORY,
            [("known", revision.as_str())].into_iter().collect(),
        );
        let local_route = self.local_routes.lock().get(broker_name).cloned();
        let mut answer = GroupAnswer::Silent;
        if let Some(route) = local_route {
            answer = timeout(BROKER_PATIENCE, route(request.clone())).await.unwrap_or(GroupAnswer::Silent);
        }
        if !addresses.is_empty() && !matches!(answer, GroupAnswer::Users(_)) {
            answer = self.ask_members(addresses, &request).await;
        }
        match answer {
            GroupAnswer::Users(bytes) => {
                let users =
                    if bytes.is_empty() { known } else { Directory::from_bytes(&bytes).map(Arc::new) };
                users.map(Some).ok_or_else(|| format!("this release cannot read the users of {broker_name}"))
            }
            GroupAnswer::Unrelated => Ok(None),
            GroupAnswer::Silent => Err(format!("no leader of {broker_name} answers")),
        }
    }

    /// Returns the first answer with users. A follower forwards the request to its leader.
    async fn ask_members(&self, addresses: &[String], request: &Command) -> GroupAnswer {
        let mut calls = FuturesUnordered::new();
        for (address, turn) in addresses.iter().zip(0..) {
            calls.push(async move {
                sleep(NEXT_MEMBER_DELAY * turn).await;
                self.call(address, request.clone(), BROKER_PATIENCE).await
            });
        }
        let mut outcome = GroupAnswer::Silent;
        while let Some(answer) = calls.next().await {
            match answer {
                Ok(answer) if answer.code == response::SUCCESS => return GroupAnswer::Users(answer.body),
                Ok(answer) if is_of_unrelated_broker(&answer) => outcome = GroupAnswer::Unrelated,
                _ => {}
            }
        }
        outcome
    }

    /// Closes a silent connection, because its peer may have lost it.
    async fn call(&self, address: &str, request: Command, patience: Duration) -> Result<Command, CallError> {
        let connection = self.pool.get(address).await?;
        let answer = connection.call(request, patience).await;
        if let Err(CallError::Timeout { .. }) = answer {
            connection.close();
        }
        answer
    }
}

/// Returns the reason why a name server's answer is not enough. A change of users reaches only the broker groups that are
/// listed, so a group that copies the users before it is listed could miss a change.
fn gap_of(name_server: &str, listing: Option<&Listing>, asker: &str) -> Option<String> {
    match listing {
        None => Some(format!("the name server {name_server} does not answer or has another acl_key_file")),
        Some(listing) if listing.brokers.iter().any(|broker| broker.broker_name == asker) => None,
        Some(_) => Some(format!("the name server {name_server} does not list {asker} yet")),
    }
}

/// RocketMQ does not know the request, and the access control of RocketMQ 4 refuses it with the text of an exception.
fn is_of_unrelated_broker(answer: &Command) -> bool {
    matches!(answer.code, response::REQUEST_CODE_NOT_SUPPORTED | response::NO_PERMISSION)
        || answer.remark.as_deref().is_some_and(is_rocketmq_exception)
}
