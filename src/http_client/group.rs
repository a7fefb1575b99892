//! Lets commands query and change a group through the admin API of any member.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::Context;
use bytes::Bytes;
use raftmq_api::{Problem, ProblemKind, percent_encoded};
use raftmq_broker::state::FEATURE_LEVEL;
use raftmq_raft::FeatureLevel;
use raftmq_world::Network;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::time::{Instant, sleep};

use super::request::{exchange, problem_of, send_request};

/// The longest time that a group may have no leader before the command fails.
pub(crate) const ELECTION_TIMEOUT: Duration = Duration::from_secs(10);
/// The pause before a group without a leader is asked again.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The fields of a `/cluster` response that commands use.
#[derive(Clone, Debug, Default, Deserialize)]
pub(crate) struct ClusterResponse {
    pub(crate) cluster: String,
    pub(crate) broker_name: String,
    pub(crate) group_id: Option<String>,
    pub(crate) segment_bytes: u64,
    pub(crate) name_servers: Vec<String>,
    pub(crate) members: Vec<MemberEntry>,
    pub(crate) node_id: u64,
    pub(crate) role: String,
    pub(crate) leader_id: Option<u64>,
    pub(crate) term: u64,
    pub(crate) commit_index: Option<u64>,
    pub(crate) feature_level: FeatureLevel,
    pub(crate) ready: bool,
    pub(crate) stopped: Option<String>,
    /// The reason why the group has no leader or the member is not ready.
    pub(crate) waits: Option<String>,
    /// The corrupt parts of the log that wait for repair.
    #[serde(default)]
    pub(crate) damaged: Vec<String>,
    pub(crate) disk: Option<DiskEntry>,
    /// The HTTP address of the node, if it has no replica of this group.
    pub(crate) admin: Option<String>,
}

/// The fields of a `/brokers` response that the layout of the cluster adds.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub(crate) struct BrokerList {
    /// The broker group that keeps the layout.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) home: Option<String>,
    /// The broker groups without a member on this node, each with the HTTP addresses of its nodes.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) elsewhere: BTreeMap<String, Vec<String>>,
}

/// The state of the member's disk in a `/cluster` response.
#[derive(Clone, Debug, Deserialize)]
pub(crate) struct DiskEntry {
    /// The reason why nothing can be stored.
    pub(crate) full: Option<String>,
}

/// A member of the group in a `/cluster` response.
#[derive(Clone, Debug, Default, Deserialize)]
pub(crate) struct MemberEntry {
    pub(crate) id: u64,
    pub(crate) raft: String,
    pub(crate) listen: Option<String>,
    pub(crate) admin: Option<String>,
    pub(crate) role: String,
    pub(crate) voter: bool,
    pub(crate) online: Option<bool>,
    pub(crate) clock_ahead_ms: Option<i64>,
    pub(crate) highest_feature_level: Option<FeatureLevel>,
    pub(crate) lag: Option<u64>,
}

impl MemberEntry {
    /// Returns the address at which the member's admin API can be reached. If it listens on all addresses of its host, that is
    /// the host at which the other members reach it.
    pub(crate) fn admin_address(&self) -> Option<String> {
        Some(raftmq_cluster::reachable_address(self.admin.as_ref()?, &self.raft))
    }
}

pub(crate) fn is_loopback(address: &str) -> bool {
    ["127.", "localhost:", "[::1]:", "0.0.0.0:", "[::]:"].iter().any(|start| address.starts_with(start))
}

impl ClusterResponse {
    /// Names the members that do not read the feature level of this program's release.
    pub(crate) fn nodes_of_earlier_releases(&self) -> Vec<String> {
        let behind = self.members.iter().filter(|member| member.highest_feature_level < Some(FEATURE_LEVEL));
        behind.map(|member| format!("node {}", member.id)).collect()
    }

    /// Returns false if the node that has answered at `asked` gives itself another address. A mapped port or
    /// a proxy is in between then, and the addresses that it reports may lead to another cluster from here.
    pub(crate) fn is_reached_directly(&self, asked: &str) -> bool {
        let own = self
            .member(self.node_id)
            .and_then(MemberEntry::admin_address)
            .or(self.admin.clone())
            .unwrap_or_default();
        let literal = |address: &str| address.replace("localhost:", "127.0.0.1:");
        match is_loopback(&own) {
            true => literal(&own) == literal(asked),
            // A host has many names.
            false => own.rsplit(':').next() == asked.rsplit(':').next(),
        }
    }

    /// Returns the HTTP address of a member, unless it is a loopback address behind a mapped port. The
    /// caller still has to compare the id of the group that answers there.
    pub(crate) fn address_from_here(&self, node: u64, asked: &str) -> Option<String> {
        self.member(node)?.admin_address().filter(|own| !is_loopback(own) || self.is_reached_directly(asked))
    }

    pub(crate) fn member(&self, node: u64) -> Option<&MemberEntry> {
        self.members.iter().find(|member| member.id == node)
    }

    pub(crate) fn is_voter(&self, node: u64) -> bool {
        self.member(node).is_some_and(|member| member.voter)
    }
}

/// Accesses a group through the admin API of one of its members.
pub(crate) struct AdminClient<'a> {
    pub(crate) network: &'a dyn Network,
    pub(crate) addr: String,
    /// The group's broker name; `None` selects the node's first group.
    pub(crate) broker: Option<String>,
}

impl AdminClient<'_> {
    /// Returns the form of `path` that is about the selected group.
    pub(crate) fn path_of_group(&self, path: &str) -> String {
        self.broker.as_deref().map(|name| format!("/brokers/{}", percent_encoded(name))).unwrap_or_default()
            + path
    }

    pub(crate) async fn fetch<T: DeserializeOwned>(&self, addr: &str, path: &str) -> anyhow::Result<T> {
        match send_request(self.network, "GET", addr, &self.path_of_group(path), "").await? {
            (200, body) => {
                serde_json::from_str(&body).with_context(|| format!("parse the answer of {addr} to {path}"))
            }
            (status, body) => Err(problem_of(addr, status, &body).into()),
        }
    }

    /// Returns the status and the body of an answer that need not be text.
    pub(crate) async fn get_bytes(&self, addr: &str, path: &str) -> anyhow::Result<(u16, Bytes)> {
        Ok(exchange(self.network, "GET", addr, &self.path_of_group(path), "").await.map_err(Problem::from)?)
    }

    pub(crate) async fn fetch_cluster(&self, addr: &str) -> anyhow::Result<ClusterResponse> {
        self.fetch(addr, "/cluster").await
    }

    /// Returns the items of a list that has a single page.
    pub(crate) async fn list<T: DeserializeOwned>(&self, path: &str) -> anyhow::Result<Vec<T>> {
        Ok(serde_json::from_value(self.fetch::<Value>(&self.addr, path).await?["items"].take())?)
    }

    /// Waits until this member knows users in all its groups. A new group stores its first ones a moment after its election.
    pub(crate) async fn wait_for_users(&self) {
        for (_, group) in self.groups().await.unwrap_or_default() {
            while group.list::<IgnoredAny>("/users").await.is_ok_and(|users| users.is_empty()) {
                sleep(POLL_INTERVAL).await;
            }
        }
    }

    /// Returns the broker name of the selected group, or of each of the node's groups if none is selected, with a client for it.
    pub(crate) async fn groups(&self) -> anyhow::Result<Vec<(String, Self)>> {
        let name_of = |broker: &Value| Some(broker["broker_name"].as_str()?.to_owned());
        let names = match &self.broker {
            Some(name) => vec![name.clone()],
            None => self.list("/brokers").await?.iter().filter_map(name_of).collect(),
        };
        let client = |name: String| {
            (name.clone(), Self { network: self.network, addr: self.addr.clone(), broker: Some(name) })
        };
        Ok(names.into_iter().map(client).collect())
    }

    /// Like [`Self::groups`], but includes the broker groups that the cluster's layout places on other nodes only.
    pub(crate) async fn groups_of_cluster(&self) -> anyhow::Result<Vec<(String, Self)>> {
        let mut groups = self.groups().await?;
        let node = Self { network: self.network, addr: self.addr.clone(), broker: None };
        for (name, addresses) in node.fetch::<BrokerList>(&self.addr, "/brokers").await?.elsewhere {
            if self.broker.as_ref().is_some_and(|only| *only != name) {
                continue;
            }
            // If no node answers, the first use of the client names the failure.
            let addr = addresses.first().unwrap_or(&self.addr).clone();
            let mut client = Self { network: self.network, addr, broker: Some(name.clone()) };
            for address in addresses {
                if client.fetch_cluster(&address).await.is_ok_and(|cluster| cluster.ready) {
                    client.addr = address;
                    break;
                }
            }
            groups.retain(|(other, _)| *other != name);
            groups.push((name, client));
        }
        Ok(groups)
    }

    /// Returns the group's state according to its leader, and the address of the leader's admin API. Waits for a leader if there
    /// is none.
    pub(crate) async fn leader(&self) -> anyhow::Result<(ClusterResponse, String)> {
        let began = Instant::now();
        loop {
            let reported = self.fetch_cluster(&self.addr).await?;
            if reported.leader_id == Some(reported.node_id) {
                return Ok((reported, self.addr.clone()));
            }
            let leader = reported.leader_id.and_then(|node| reported.address_from_here(node, &self.addr));
            // The reported leader may have lost its leadership meanwhile.
            if let Some(admin) = leader
                && let Ok(cluster) = self.fetch_cluster(&admin).await
                && (cluster.leader_id, &cluster.group_id) == (reported.leader_id, &reported.group_id)
            {
                return Ok((cluster, admin));
            }
            if began.elapsed() > ELECTION_TIMEOUT {
                let reason = reported.waits.map(|why| format!(": {why}")).unwrap_or_default();
                let seconds = ELECTION_TIMEOUT.as_secs();
                let problem = match reported.leader_id {
                    Some(node) => format!(
                        "node {node} is the leader, but cannot be reached: give the HTTP address of that \
                         node"
                    ),
                    None => format!("{} has had no leader for {seconds} s{reason}", self.addr),
                };
                return Err(ProblemKind::Unavailable.with(problem).into());
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Sends a request to the leader. A 503 answer, as during a change of leader, is retried until `ELECTION_TIMEOUT`.
    /// Returns the body of the answer.
    pub(crate) async fn request_leader(
        &self,
        method: &str,
        path: &str,
        json: &Value,
    ) -> anyhow::Result<String> {
        let (began, json) = (Instant::now(), json.to_string());
        loop {
            let (_, leader) = self.leader().await?;
            match send_request(self.network, method, &leader, &self.path_of_group(path), &json).await? {
                (200, body) => return Ok(body),
                (503, _) if began.elapsed() < ELECTION_TIMEOUT => sleep(POLL_INTERVAL).await,
                (status, body) => return Err(problem_of(&leader, status, &body).into()),
            }
        }
    }
}
