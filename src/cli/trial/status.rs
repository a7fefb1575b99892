//! Asks the nodes of a trial group for their state.

use std::time::Duration;

use futures_util::future::join_all;
use raftmq_service::routed_brokers;
use raftmq_world::World;
use serde_json::Value;
use tokio::time::{sleep, timeout};

use super::processes::POLL_INTERVAL;
use crate::cli::trial_directory::{NODES, TrialDirectory};
use crate::http_client::group::{AdminClient, ClusterResponse};
use crate::http_client::request::send_request;
use crate::node::member::STOPPING_REASON;
use crate::security::world_of_node;

/// A node that has not answered after this time hangs.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
const ROUTES_TIMEOUT: Duration = Duration::from_secs(5);

impl TrialDirectory {
    /// Returns `world` with the certificate and the key of the nodes, if they are secured.
    pub(super) fn as_node(&self, world: &World) -> World {
        if self.security.has_node() {
            world_of_node(&self.security.node_args(), world)
        } else {
            world.clone()
        }
    }

    async fn get(&self, node: u16, path: &str, world: &World) -> Option<(u16, String)> {
        self.node_pid(node)?;
        let address = self.ports.admin(node).to_string();
        timeout(ANSWER_TIMEOUT, send_request(&*self.as_node(world).network, "GET", &address, path, ""))
            .await
            .ok()?
            .ok()
    }

    /// Returns the state of a group according to a node, if that answers.
    pub(super) async fn state(&self, node: u16, broker_name: &str, world: &World) -> Option<ClusterResponse> {
        serde_json::from_str(&self.get(node, &format!("/brokers/{broker_name}/cluster"), world).await?.1).ok()
    }

    /// Returns true if a node has been asked to stop, and still serves its last clients.
    pub(super) async fn is_stopping(&self, node: u16, world: &World) -> bool {
        self.get(node, "/health/ready", world).await.is_some_and(|(_, body)| body.contains(STOPPING_REASON))
    }

    /// Returns the node that leads a group. The report with the highest term counts, and within a term the leader's own.
    pub(super) async fn leader(&self, broker_name: &str, world: &World) -> Option<u16> {
        let states = join_all(NODES.map(|node| self.state(node, broker_name, world))).await;
        let states = states.into_iter().flatten().filter(|state| state.leader_id.is_some());
        let leader = states.max_by_key(|state| (state.term, state.role == "leader"))?.leader_id?;
        NODES.into_iter().find(|node| u64::from(*node) == leader)
    }

    /// Waits until each node's name server has routes to every group and knows the users, shortly after the
    /// nodes are ready. The wait is limited, as the user's flags may make the nodes register elsewhere.
    pub(super) async fn wait_for_routes(&self, world: &World) {
        let wait_for = async |node| {
            let world = self.as_node(world);
            if self.security.has_node() {
                AdminClient {
                    network: &*world.network,
                    addr: self.ports.admin(node).to_string(),
                    broker: None,
                }
                .wait_for_users()
                .await;
            }
            let address = self.ports.name_server(node).to_string();
            let has_all = |routed: Vec<String>| self.broker_names().iter().all(|name| routed.contains(name));
            while !routed_brokers(&*world.network, &address, ROUTES_TIMEOUT).await.is_some_and(has_all) {
                sleep(POLL_INTERVAL).await;
            }
        };
        timeout(ROUTES_TIMEOUT, join_all(NODES.map(wait_for))).await.ok();
    }

    /// Returns a line for each node that is not ready, or for each group without a leader. There are none if all groups serve.
    pub(super) async fn obstacles(&self, world: &World) -> Vec<String> {
        let mut obstacles = Vec::new();
        for node in NODES {
            match self.get(node, "/health/ready", world).await {
                Some((200, _)) => {}
                Some((_, body)) => {
                    let answer: Value = serde_json::from_str(&body).unwrap_or_default();
                    obstacles
                        .push(format!("node {node}: {}", answer["reason"].as_str().unwrap_or("not ready")));
                }
                None => obstacles.push(format!("node {node}: no answer")),
            }
        }
        if obstacles.is_empty() {
            for name in self.broker_names() {
                obstacles
                    .extend(self.leader(&name, world).await.is_none().then(|| format!("{name}: no leader")));
            }
        }
        obstacles
    }
}
