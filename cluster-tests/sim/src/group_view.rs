//! Asks each node's admin API how that node sees the group, and requests role changes (voter, learner or none) through these
//! APIs.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use raftmq_client::World;
use raftmq_world::Clock;
use serde::Deserialize;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

use crate::network::{HostId, host_ip};

/// The interval at which the nodes are queried.
const QUERY_INTERVAL: Duration = Duration::from_millis(500);
/// The time limit for an answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
/// A node's answer is ignored once it is older than this.
const VIEW_AGE_MAX: Duration = Duration::from_secs(3);

/// The fields of a `/cluster` response that the simulator uses.
#[derive(Clone, Debug, Deserialize)]
pub(crate) struct GroupView {
    pub(crate) group_id: Option<String>,
    /// True if the node is the serving leader, or if it votes with its current data directory, has caught up with the log and
    /// knows a leader.
    pub(crate) ready: bool,
    leader_id: Option<u64>,
    members: Vec<MemberView>,
}

#[derive(Clone, Debug, Deserialize)]
struct MemberView {
    id: u64,
    voter: bool,
}

impl GroupView {
    /// Returns the nodes that vote.
    pub(crate) fn voters(&self) -> BTreeSet<HostId> {
        self.members.iter().filter(|member| member.voter).map(|member| member.id as HostId - 1).collect()
    }

    /// Returns true if all members are voters and no node is listed twice (with an old and a new data directory). It is false
    /// while a node is being replaced.
    pub(crate) fn is_settled(&self) -> bool {
        self.members.iter().all(|member| member.voter) && self.members.len() == self.voters().len()
    }

    /// Returns all members.
    pub(crate) fn members(&self) -> BTreeSet<HostId> {
        self.members.iter().map(|member| member.id as HostId - 1).collect()
    }
}

/// The last answer of each node, with the time at which the query was sent. Clones share the answers.
#[derive(Clone, Default)]
pub(crate) struct GroupViews(Arc<Mutex<BTreeMap<HostId, (Duration, GroupView)>>>);

impl GroupViews {
    /// Returns the last answer of a node, if it is at most [`VIEW_AGE_MAX`] old and the query was sent after `since`.
    pub(crate) fn recent_view(&self, node: HostId, since: Duration, now: Duration) -> Option<GroupView> {
        let views = self.0.lock();
        let (at, view) = views.get(&node)?;
        (since <= *at && now <= *at + VIEW_AGE_MAX).then(|| view.clone())
    }

    /// Queries all nodes repeatedly. This never returns.
    pub(crate) async fn query_nodes(self, world: World, nodes: usize, clock: Arc<dyn Clock>) {
        loop {
            tokio::time::sleep(QUERY_INTERVAL).await;
            let world = &world;
            let asked = clock.monotonic();
            let answers = join_all(
                (0..nodes)
                    .map(|node| async move { (node, send_request(world, node, "GET /cluster", "").await) }),
            );
            for (node, answer) in answers.await {
                if let Some(view) = answer.and_then(|body| serde_json::from_str(&body).ok()) {
                    self.0.lock().insert(node, (asked, view));
                }
            }
        }
    }
}

/// Sets the desired role of a node. This repeats the request until a leader has accepted it.
pub(crate) async fn request_role(world: World, views: GroupViews, node: HostId, role_json: String) {
    let path = format!("POST /members/{}", node + 1);
    loop {
        let leaders: BTreeSet<_> =
            views.0.lock().values().filter_map(|(_, view)| Some(view.leader_id? as HostId - 1)).collect();
        for leader in leaders {
            if send_request(&world, leader, &path, &role_json).await.is_some() {
                return;
            }
        }
        tokio::time::sleep(QUERY_INTERVAL).await;
    }
}

/// Sends a request and returns the body of the answer, or `None` unless the status is 200.
pub(crate) async fn send_request(world: &World, node: HostId, request: &str, json: &str) -> Option<String> {
    let (status, body) = exchange(world, node, request, json, ANSWER_TIMEOUT).await?;
    (status == 200).then_some(body)
}

/// Sends a request and returns the status and the body of the answer, or `None` if there is none in time.
pub async fn exchange(
    world: &World,
    node: HostId,
    request: &str,
    json: &str,
    time_limit: Duration,
) -> Option<(u16, String)> {
    let exchange = async {
        let mut stream = world.network.connect(&format!("{}:8081", host_ip(node))).await?;
        let login = world
            .network
            .credentials()
            .map(|login| format!("Authorization: Bearer {}\r\n", login.to_token()));
        let login = login.unwrap_or_default();
        let head = format!(
            "{request} HTTP/1.1\r\nHost: node\r\nConnection: close\r\nContent-Type: application/json\r\n{login}\
             Content-Length: {}\r\n\r\n{json}",
            json.len()
        );
        stream.write_all(head.as_bytes()).await?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await?;
        std::io::Result::Ok(answer)
    };
    let answer = timeout(time_limit, exchange).await.ok()?.ok()?;
    let (head, body) = answer.split_once("\r\n\r\n")?;
    Some((head.split(' ').nth(1)?.parse().ok()?, body.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn view_expires_after_a_while_and_at_restart() {
        let (views, second) = (GroupViews::default(), Duration::from_secs);
        let view = GroupView { group_id: None, ready: true, leader_id: None, members: Vec::new() };
        views.0.lock().insert(0, (second(5), view));
        let counts = |since, now| views.recent_view(0, second(since), second(now)).is_some();
        assert!(counts(1, 6));
        assert!(!counts(6, 7), "the node has restarted since");
        assert!(!counts(1, 9), "the answer is outdated");
    }
}
