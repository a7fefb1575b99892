//! Finds the name servers that have no routes to a broker. Their list of brokers does not tell, as a follower
//! can stand in there for a leader that has registered no topics.

use std::time::Duration;

use raftmq_api::tr;
use raftmq_api::{Broker, Finding, FindingName, Severity};
use raftmq_front::query_route;
use raftmq_message::topic::AUTO_CREATE_TOPIC;
use raftmq_world::Network;

/// Returns the brokers in the route of a topic that every group has; `None` if the name server does not tell.
pub async fn routed_brokers(
    network: &dyn Network,
    name_server: &str,
    patience: Duration,
) -> Option<Vec<String>> {
    let route = query_route(network, name_server, AUTO_CREATE_TOPIC, patience).await?;
    Some(route.queue_datas.into_iter().map(|queues| queues.broker_name).collect())
}

/// A broker without a leader has a finding of its own.
pub(crate) fn missing_routes(address: &str, routed: &[String], brokers: &[Broker]) -> Vec<Finding> {
    let finding = |Broker { name, .. }: &Broker| {
        Finding::new(
            FindingName::NameServerUnreachable,
            Severity::Warning,
            tr!("finding-name-server-unreachable", address, name),
            tr!("finding-name-server-unreachable-remedy"),
        )
    };
    brokers
        .iter()
        .filter(|broker| broker.leader.is_some() && !routed.contains(&broker.name))
        .map(finding)
        .collect()
}
