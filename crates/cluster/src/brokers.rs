//! Finds the brokers of the cluster and calls their members: in this process if possible, and otherwise on their client ports.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all, select_ok};
use raftmq_api::text::quoted;
use raftmq_api::{Problem, ProblemKind};
use raftmq_remoting::body::ClusterInfo;
use raftmq_remoting::codes::request;
use raftmq_remoting::{CallError, Command, Connection, ConnectionPool, Ext, fastjson};
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::time::{Instant, sleep, timeout};

use crate::call::{Answer, Call};
use crate::member::{Member, Members};
use crate::node::Node;
use crate::polling::{Polled, Poller};

/// The time limit for connecting, and for the answer to a query.
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);
/// The next member of a broker is asked too if the one before has not answered in this time.
const NEXT_MEMBER_DELAY: Duration = Duration::from_millis(40);
/// A query waits this long for name servers, and then uses their earlier answers.
const NAME_SERVER_PATIENCE: Duration = Duration::from_millis(30);
/// Without an earlier answer, an operation waits this long, as it would miss the brokers of other nodes.
const FIRST_ANSWER_PATIENCE: Duration = Duration::from_secs(1);
/// The answer of a name server is used up to this age.
const DIRECTORY_AGE_MAX: Duration = Duration::from_secs(60);
const ACTION_TIMEOUT: Duration = Duration::from_secs(6);
/// An action that was not executed is tried again for this long, which covers an election.
const ACTION_RETRY_TIME: Duration = Duration::from_secs(2);
const ACTION_RETRY_PAUSE: Duration = Duration::from_millis(50);
/// After an action, this node waits this long for its own member to apply it, so that the next query shows it.
const APPLY_TIMEOUT: Duration = Duration::from_millis(300);
const REQUESTS_PER_PEER_MAX: usize = 256;

/// The brokers of the cluster.
#[derive(Clone, Default)]
pub struct Directory {
    /// The registered client addresses of each broker's members, the leader's first.
    pub addresses: BTreeMap<String, Vec<String>>,
    /// False if no name server has answered.
    pub is_complete: bool,
}

/// A member on another node.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RemoteMember {
    pub broker: String,
    pub address: String,
    /// Its node, if this node has a member of that broker. It is then asked over the members' connection, as its address for
    /// clients may be shared, or a mapped port.
    pub in_own_group: Option<u64>,
}

impl Directory {
    /// Returns the registered members of a broker.
    pub(crate) fn members(&self, broker: &str) -> impl Iterator<Item = RemoteMember> {
        let addresses = self.addresses.get(broker).into_iter().flatten().cloned();
        addresses.map(move |address| RemoteMember { broker: broker.to_owned(), address, in_own_group: None })
    }

    /// Returns all brokers, or the one that is named.
    pub fn select(&self, only: Option<&str>) -> Result<Vec<&str>, Problem> {
        let all: Vec<_> = self.addresses.keys().map(String::as_str).collect();
        let Some(only) = only else { return Ok(all) };
        match all.iter().find(|name| **name == only) {
            Some(name) => Ok(vec![name]),
            None => Err(ProblemKind::NotFound.with(format!(
                "there is no broker {}: choose from {}",
                quoted(only),
                all.join(", ")
            ))),
        }
    }
}

pub struct Brokers {
    pub node: Arc<Node>,
    pub(crate) members: Arc<dyn Members>,
    /// Connections of its own, as a name server drops the registrations of a connection that ends.
    pool: Arc<ConnectionPool>,
    name_servers: Poller<ClusterInfo>,
    pub(crate) started: Instant,
}

impl Brokers {
    pub(crate) fn new(node: Arc<Node>, members: Arc<dyn Members>) -> Self {
        let pool = ConnectionPool::new(node.world.network.clone(), QUERY_TIMEOUT, REQUESTS_PER_PEER_MAX);
        let name_servers = Poller::new(DIRECTORY_AGE_MAX);
        Self { node, members, pool: Arc::new(pool), name_servers, started: Instant::now() }
    }

    /// Returns this node's member of a broker group, if it has one that runs.
    pub fn running(&self, broker: &str) -> Option<Member> {
        self.members.running(broker)
    }

    pub fn all_running(&self) -> Vec<Member> {
        self.members.names().iter().filter_map(|name| self.running(name)).collect()
    }

    /// Returns a broker group's members on other nodes.
    pub fn other_members(&self, directory: &Directory, broker: &str) -> BTreeSet<RemoteMember> {
        let Some(own) = self.own_member(directory, broker).map(|member| member.status()) else {
            return directory.members(broker).collect();
        };
        let others = own.members.iter().filter(|member| member.id != own.node_id).filter_map(|member| {
            let address = member.client.clone()?;
            Some(RemoteMember { broker: broker.to_owned(), address, in_own_group: Some(member.id) })
        });
        others.collect()
    }

    /// Returns the brokers of this node, those of the layout, and those of its cluster that any name server lists.
    pub async fn directory(&self, is_for_action: bool) -> Directory {
        self.directory_within(NAME_SERVER_PATIENCE, is_for_action).await
    }

    /// Like [`Self::directory`], but waits for a slow name server instead of using its earlier answer.
    pub async fn latest_directory(&self) -> Directory {
        self.directory_within(FIRST_ANSWER_PATIENCE, true).await
    }

    async fn directory_within(&self, patience: Duration, is_for_action: bool) -> Directory {
        let node = &self.node;
        let ask = |address: &String, patience| {
            let pool = self.pool.clone();
            let to = address.clone();
            let request = async move {
                let answer = call(&pool, &to, Command::request(request::GET_BROKER_CLUSTER_INFO, Ext::new()))
                    .await
                    .ok()?;
                fastjson::parse(&answer.body).ok()
            };
            let address = address.clone();
            async move { self.name_servers.poll(&address, patience, request).await }
        };
        let name_servers = node.name_servers();
        let ask_all = |patience| join_all(name_servers.iter().map(move |address| ask(address, patience)));
        let mut polled = ask_all(patience).await;
        if is_worth_waiting(&polled, is_for_action) {
            polled = ask_all(FIRST_ANSWER_PATIENCE).await;
        }
        let answers: Vec<_> = polled.into_iter().filter_map(Polled::answer).collect();
        let members = self.members.names();
        let mut registered: BTreeMap<_, BTreeSet<_>> =
            members.iter().map(|name| (name.as_str(), BTreeSet::new())).collect();
        let expected = node.layout().map(|layout| layout.groups_with_topics()).unwrap_or_default();
        registered.extend(expected.iter().map(|name| (name.as_str(), BTreeSet::new())));
        let brokers = answers.iter().flat_map(|answer| answer.broker_addr_table.values());
        for broker in brokers.filter(|broker| broker.cluster == node.cluster) {
            // A name server may still list this node's member for a while after its removal.
            let former = self.running(&broker.broker_name).and_then(|member| member.former_address());
            let current = broker.broker_addrs.iter().filter(|(_, address)| Some(*address) != former.as_ref());
            registered.entry(&broker.broker_name).or_default().extend(current);
        }
        let distinct = |members: BTreeSet<(_, &String)>| {
            let mut seen = BTreeSet::new();
            members
                .into_iter()
                .filter(|(_, address)| seen.insert(*address))
                .map(|(_, address)| address.clone())
                .collect()
        };
        Directory {
            addresses: registered
                .into_iter()
                .map(|(name, members)| (name.to_owned(), distinct(members)))
                .collect(),
            is_complete: !answers.is_empty() || name_servers.is_empty(),
        }
    }

    /// Returns this node's member of a broker group, if calls for that broker group can go through it. A member that is no
    /// longer part of its broker group reaches no leader and has outdated data, so the registered addresses are used
    /// instead.
    pub fn own_member(&self, directory: &Directory, broker: &str) -> Option<Member> {
        let member = self.running(broker)?;
        let status = member.status();
        if !member.is_outside_group(&status) {
            return Some(member);
        }
        // Without addresses, a member still serves if it waits for the founding, or if its leader has not dropped it yet.
        let has_addresses = directory.addresses.get(broker).is_some_and(|addresses| !addresses.is_empty());
        (!has_addresses && (status.members.is_empty() || status.leader_id.is_some())).then_some(member)
    }

    pub(crate) async fn ask_name_server(&self, address: &str, request: Command) -> Option<Command> {
        call(&self.pool, address, request).await.ok()
    }

    /// Executes a call on one broker.
    pub async fn execute(&self, directory: &Directory, broker: &str, call: &Call) -> Result<Value, Problem> {
        match (call.is_action(), self.own_member(directory, broker)) {
            (true, _) => Box::pin(self.act(directory, broker, call)).await,
            (false, Some(member)) => member.execute(call.clone()).await.result,
            (false, None) => self.query_any(directory, broker, call).await,
        }
    }

    /// Executes a call on one broker, and decodes the result. A problem names the broker.
    pub async fn call<T: DeserializeOwned>(
        &self,
        directory: &Directory,
        broker: &str,
        call: &Call,
    ) -> Result<T, Problem> {
        let answer = self.execute(directory, broker, call).await;
        let answer = answer.map_err(|problem| problem.kind.with(format!("{broker}: {problem}")))?;
        serde_json::from_value(answer).map_err(|error| {
            ProblemKind::Failed.with(format!("the answer of {broker} cannot be read: {error}"))
        })
    }

    /// Returns the first answer of a broker's registered members.
    async fn query_any(&self, directory: &Directory, broker: &str, call: &Call) -> Result<Value, Problem> {
        let queries = Vec::from_iter(directory.members(broker).zip(0..).map(|(member, turn)| {
            Box::pin(async move {
                sleep(NEXT_MEMBER_DELAY * turn).await;
                self.query_member(&member, call).await
            })
        }));
        if queries.is_empty() {
            return Err(no_member(broker));
        }
        select_ok(queries).await?.0.result
    }

    pub fn query_member(
        &self,
        member: &RemoteMember,
        query: &Call,
    ) -> BoxFuture<'static, Result<Answer, Problem>> {
        let RemoteMember { broker, address, in_own_group } = member;
        if let Some((own, node)) = in_own_group.and_then(|node| Some((self.running(broker)?, node))) {
            let command = query.to_command();
            return Box::pin(async move { own.ask(node, command).await });
        }
        let pool = self.pool.clone();
        let address = address.clone();
        let command = query.to_command_for(broker);
        Box::pin(async move {
            let answer =
                call(&pool, &address, command).await.map_err(|error| ProblemKind::Unavailable.with(error))?;
            Answer::from_command(&address, answer)
        })
    }

    async fn act(&self, directory: &Directory, broker: &str, action: &Call) -> Result<Value, Problem> {
        let deadline = Instant::now() + ACTION_RETRY_TIME;
        let mut addresses = directory.addresses.get(broker).into_iter().flatten().cycle();
        loop {
            let answer = match (self.own_member(directory, broker), addresses.next()) {
                (Some(own), _) => act_through(&own, action, deadline).await,
                (None, Some(address)) => self.act_at(broker, address, action).await,
                (None, None) => return Err(no_member(broker)),
            };
            match answer.and_then(|answer| answer.result) {
                Err(problem) if problem.kind == ProblemKind::Unavailable && Instant::now() < deadline => {
                    sleep(ACTION_RETRY_PAUSE).await;
                }
                result => return result,
            }
        }
    }

    /// Each action has a connection of its own, as a member executes the actions of one connection in order.
    async fn act_at(&self, broker: &str, address: &str, action: &Call) -> Result<Answer, Problem> {
        let failure = |error: CallError| match error.may_have_been_executed() {
            true => ProblemKind::OutcomeUnknown.with(error),
            false => ProblemKind::Unavailable.with(error),
        };
        let network = &*self.node.world.network;
        let connection = Connection::connect(network, address, QUERY_TIMEOUT, 1).await.map_err(failure)?;
        Answer::from_command(
            address,
            connection.call(action.to_command_for(broker), ACTION_TIMEOUT).await.map_err(failure)?,
        )
    }
}

/// Returns true if no name server has answered yet, but one may. A query does not wait for those that have failed recently.
fn is_worth_waiting<T>(name_servers: &[Polled<T>], is_for_action: bool) -> bool {
    let has_answer = name_servers.iter().any(|polled| matches!(polled, Polled::Answered(_)));
    !has_answer && (is_for_action || name_servers.iter().any(|polled| matches!(polled, Polled::Late)))
}

fn no_member(broker: &str) -> Problem {
    ProblemKind::Unavailable.with(format!("cannot find a running member of {broker}"))
}

/// Sends a request over a shared connection. A silent connection is closed, as its peer may have lost it.
async fn call(pool: &ConnectionPool, address: &str, request: Command) -> Result<Command, CallError> {
    let connection = pool.get(address).await?;
    let answer = connection.call(request, QUERY_TIMEOUT).await;
    if let Err(CallError::Timeout { .. }) = answer {
        connection.close();
    }
    answer
}

/// Has this node's member take an action to its leader.
async fn act_through(member: &Member, action: &Call, deadline: Instant) -> Result<Answer, Problem> {
    let replica = member.replica();
    let has_moved = || replica.role().leader.is_some_and(|leader| action.has_moved_leadership(leader));
    let answer = match member.ask_leader(action.to_command(), deadline).await {
        // Nobody waits long for a leader that is replaced, and this action has itself replaced the leader.
        Err(problem) if problem.kind == ProblemKind::OutcomeUnknown && has_moved() => {
            Answer { result: Ok(Value::Null), applied_index: None }
        }
        answer => answer?,
    };
    let applied = replica.group().wait_until_applied(answer.applied_index);
    // The action is done even if this member lags.
    let _ = timeout(APPLY_TIMEOUT, applied).await;
    Ok(answer)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn query_waits_for_first_answer_of_slow_name_server_but_not_for_failed_ones() {
        assert!(is_worth_waiting::<()>(&[Polled::Failed, Polled::Late], false));
        assert!(!is_worth_waiting::<()>(&[Polled::Failed, Polled::Failed], false));
        assert!(is_worth_waiting::<()>(&[Polled::Failed, Polled::Failed], true));
        assert!(!is_worth_waiting(&[Polled::Late, Polled::Answered(Arc::new(()))], true));
    }
}
