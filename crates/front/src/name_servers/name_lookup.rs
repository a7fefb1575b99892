//! Finds out through the name servers whether a Raft group already uses a given broker name. A node checks this before it creates
//! a new group with that name.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use raftmq_raft::{Member, NameLookup, NameLookupResult, RegisteredBroker};
use raftmq_remoting::body::{ClusterInfo, KvTable};
use raftmq_remoting::codes::request;
use raftmq_remoting::{Command, Ext, fastjson};
use serde::de::DeserializeOwned;

use crate::group::config::BrokerConfig;
use crate::group::process_context::ProcessContext;
use crate::group::runtime_keys::{GROUP_KEY, MEMBERS_KEY, ROLE_KEY, parse_members};
use crate::name_servers::peer::call_server;

/// Timeout for each request to a name server or broker.
const QUERY_TIMEOUT: Duration = Duration::from_millis(800);

/// Uses the name servers to find other brokers that have the same broker name as this one.
pub struct BrokerLookup {
    process: Arc<ProcessContext>,
    broker_name: String,
    name_servers: Vec<String>,
    /// This broker's client address. The lookup ignores it, because name servers may still list it for a previous broker.
    own_address: String,
}

impl std::fmt::Debug for BrokerLookup {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("BrokerLookup").field("name_servers", &self.name_servers).finish_non_exhaustive()
    }
}

impl BrokerLookup {
    /// Creates the lookup for the broker with these settings.
    pub fn new(config: &BrokerConfig, process: Arc<ProcessContext>) -> Self {
        Self {
            process,
            broker_name: config.broker_name.clone(),
            name_servers: config.namesrv.clone(),
            own_address: config.advertise.clone(),
        }
    }
}

impl NameLookup for BrokerLookup {
    fn find_brokers(&self, mut known: BTreeSet<String>) -> BoxFuture<'static, NameLookupResult> {
        let process = self.process.clone();
        let name = self.broker_name.clone();
        known.insert(self.own_address.clone());
        let name_servers = self.name_servers.clone();
        Box::pin(async move {
            let mut result = NameLookupResult::default();
            let queries = name_servers.iter().map(|server| query_brokers(&process, server, &name));
            let mut brokers = BTreeSet::new();
            for (server, answer) in name_servers.iter().zip(join_all(queries).await) {
                match answer {
                    Ok(named) => brokers.extend(named),
                    Err(error) => result.failures.push(format!("the name server {server}: {error}")),
                }
            }
            brokers.retain(|broker| !known.contains(broker));
            let queries = brokers.iter().map(|broker| query_group(&process, broker));
            for (broker, answer) in brokers.iter().zip(join_all(queries).await) {
                match answer {
                    Ok(holder) => result.holders.extend(holder),
                    Err(error) => {
                        result.failures.push(format!(
                            "the broker {broker}, which name servers list by this name: {error}"
                        ));
                    }
                }
            }
            result
        })
    }
}

/// Returns the addresses that a name server lists for a broker name. Uses `GET_BROKER_CLUSTER_INFO`, which every name server
/// version supports.
async fn query_brokers(process: &ProcessContext, server: &str, name: &str) -> Result<Vec<String>, String> {
    let info: ClusterInfo = query(process, server, request::GET_BROKER_CLUSTER_INFO).await?;
    let brokers = info.broker_addr_table.get(name);
    Ok(brokers.into_iter().flat_map(|brokers| brokers.broker_addrs.values().cloned()).collect())
}

/// Returns the Raft group of a broker, or `None` if the broker belongs to no group.
async fn query_group(process: &ProcessContext, broker: &str) -> Result<Option<RegisteredBroker>, String> {
    let KvTable { table } = query(process, broker, request::GET_BROKER_RUNTIME_INFO).await?;
    let (Some(group), Some(members)) = (table.get(GROUP_KEY), table.get(MEMBERS_KEY)) else {
        return match table.get(ROLE_KEY) {
            Some(_) if table.contains_key(MEMBERS_KEY) => Ok(None),
            Some(_) => {
                Err("its release is too old to report its broker group: upgrade that broker, or start \
                     this node with --join"
                    .into())
            }
            None => Err("it is not a RaftMQ broker: choose another --broker-name".into()),
        };
    };
    let group = group.parse().map_err(|_| format!("{group:?} is not a valid broker group id"))?;
    let members = parse_members(members).map(|(id, raft)| Member { id, raft: raft.to_owned() });
    Ok(Some(RegisteredBroker { client: broker.to_owned(), group, members: members.collect() }))
}

/// Sends a request without fields to `server`, and decodes the JSON body of the answer.
async fn query<T: DeserializeOwned>(process: &ProcessContext, server: &str, code: i32) -> Result<T, String> {
    let answer = call_server(&process.peers, server, Command::request(code, Ext::new()), QUERY_TIMEOUT).await;
    fastjson::parse(&answer.map_err(|e| e.to_string())?.body).map_err(|e| e.to_string())
}

#[cfg(test)]
mod tests {
    use raftmq_remoting::body::BrokerData;
    use raftmq_testkit::{FakeServer, Reply};
    use raftmq_world::World;

    use super::*;
    use crate::limits::Limits;

    /// Starts a fake broker or name server that returns `answer` to every request.
    async fn server(answer: impl serde::Serialize) -> FakeServer {
        let body = fastjson::to_vec(&answer).unwrap();
        FakeServer::start_raw(move |request| {
            Reply::Answer(Command::response_to(&request, 0).with_body(body.clone()))
        })
        .await
    }

    /// Builds a broker's runtime info from keys and values.
    fn info(pairs: &[(&str, &str)]) -> KvTable {
        KvTable { table: pairs.iter().map(|(key, value)| ((*key).into(), (*value).into())).collect() }
    }

    /// Looks up the broker name "b" at a fake name server that lists `brokers` under it, and at `more_name_servers`.
    async fn look_up(brokers: &[&FakeServer], more_name_servers: &[&str]) -> NameLookupResult {
        let broker_addrs =
            brokers.iter().enumerate().map(|(id, broker)| (id as i64, broker.addr.to_string()));
        let data = BrokerData { broker_addrs: broker_addrs.collect(), ..BrokerData::default() };
        let info = ClusterInfo { broker_addr_table: [("b".into(), data)].into(), ..ClusterInfo::default() };
        let name_server = server(info).await;
        let lookup = BrokerLookup {
            process: Arc::new(ProcessContext::new(Limits::default(), World::system())),
            broker_name: "b".into(),
            name_servers: [&*name_server.addr.to_string()]
                .iter()
                .chain(more_name_servers)
                .map(|s| (*s).to_owned())
                .collect(),
            own_address: "127.0.0.1:1".into(),
        };
        lookup.find_brokers(BTreeSet::new()).await
    }

    #[tokio::test]
    async fn lookup_finds_the_group_of_a_name() {
        let id = "07".repeat(16);
        let member =
            server(info(&[("raftRole", "Leader"), ("raftGroup", &id), ("raftMembers", "1=a:1,2=b:2")])).await;
        let waiting = server(info(&[("raftRole", "Learner"), ("raftMembers", "")])).await;
        let found = look_up(&[&member, &waiting], &[]).await;
        let members = [(1, "a:1"), (2, "b:2")].map(|(id, raft)| Member { id, raft: raft.into() });
        let holder = RegisteredBroker {
            client: member.addr.to_string(),
            group: id.parse().unwrap(),
            members: members.into(),
        };
        assert_eq!(found, NameLookupResult { holders: vec![holder], failures: Vec::new() });
        assert_eq!(look_up(&[], &[]).await, NameLookupResult::default());
    }

    #[tokio::test]
    async fn lookup_lists_what_is_unknown() {
        let earlier = server(info(&[("raftRole", "Leader")])).await;
        let other = server(info(&[("brokerVersion", "1")])).await;
        let nobody = raftmq_testkit::free_address().to_string();
        let found = look_up(&[&earlier, &other], &[&nobody]).await;
        assert_eq!(found.holders, []);
        for why in [&*nobody, "its release", "not a RaftMQ broker"] {
            assert!(found.failures.iter().any(|unknown| unknown.contains(why)), "{why}: {found:?}");
        }
    }
}
