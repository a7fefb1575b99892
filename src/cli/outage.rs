//! Finds out why a client command has reached no leader. Only the nodes' HTTP API tells which nodes are down.

use std::time::Duration;

use raftmq_api::{Broker, ListBrokers, MemberState, Page, Service, split_answer};
use tokio::time::timeout;

use crate::cli::target::Target;
use crate::http_client::remote::RemoteService;

/// The error of a command waits this long for its explanation.
const PATIENCE: Duration = Duration::from_secs(2);

/// Returns `None` if the target does not answer, or is not the cluster of these name servers.
pub(super) async fn service_of(target: &Target, name_servers: &str) -> Option<RemoteService> {
    let asked = async {
        let node = target.node(None).await.ok()?;
        let own = node.fetch_cluster(&node.addr).await.ok()?.name_servers;
        name_servers.split([';', ',']).find(|used| own.iter().any(|address| address == used.trim()))?;
        Some(RemoteService::new(target.world.network.clone(), vec![node.addr]))
    };
    timeout(PATIENCE, Box::pin(asked)).await.ok()?
}

/// Names the broker groups that have no leader, with their nodes that are down. Returns `None` if none is known.
pub(super) async fn describe(service: &RemoteService) -> Option<String> {
    let answer = timeout(PATIENCE, service.execute(ListBrokers {}.into())).await.ok()?.ok()?;
    let (brokers, _) = split_answer::<Page<Broker>>(&answer).ok()?;
    let outages: Vec<_> =
        brokers.items.iter().filter(|broker| broker.leader.is_none()).map(outage_of).collect();
    (!outages.is_empty()).then(|| outages.join("; "))
}

fn outage_of(broker: &Broker) -> String {
    let down = broker.members.iter().filter(|member| member.state == MemberState::Absent);
    let nodes: Vec<_> = down.map(|member| member.node.to_string()).collect();
    let cause = match &nodes[..] {
        [] => ": see `raftmq status`".to_owned(),
        [node] => format!(", because node {node} is down: start that node"),
        [others @ .., last] => {
            format!(", because the nodes {} and {last} are down: start these nodes", others.join(", "))
        }
    };
    format!("the broker group {} has no leader{cause}", broker.name)
}
