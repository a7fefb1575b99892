//! Chooses the addresses that a route gives a client for a broker group.
//!
//! If possible, these are the addresses of all its members, in a fixed order. So a route stays the same when the leader changes, and
//! a client that loses a member connects to the next one without asking. Any other client stays with its configured addresses.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};

use raftmq_grpc::pb::{self, Endpoints};
use raftmq_remoting::body::TopicRouteData;

use super::call::Call;

pub(super) struct EndpointChoice<'a> {
    call: &'a Call,
    route: &'a TopicRouteData,
    /// The addresses in the client's configuration, if they lead to all brokers of the topic.
    configured: Option<&'a Endpoints>,
    is_mapped: bool,
    brokers: usize,
}

impl<'a> EndpointChoice<'a> {
    pub(super) fn new(
        call: &'a Call,
        route: &'a TopicRouteData,
        configured: Option<&'a Endpoints>,
        brokers: usize,
    ) -> Self {
        let is_mapped =
            configured.is_some_and(|configured| is_behind_mapping(configured, &known_addresses(call, route)));
        Self { call, route, configured, is_mapped, brokers }
    }

    pub(super) fn of(&self, broker: &str) -> Option<Endpoints> {
        if self.is_mapped {
            return self.configured.cloned();
        }
        let members = self.members_of(broker)?;
        let distinct: BTreeSet<_> = members.iter().map(String::as_str).collect();
        let list = Endpoints::of(distinct.iter().copied());
        if distinct.len() > 1 && can_fail_over(self.call) && list.is_portable() {
            return Some(list);
        }
        let context = &self.call.context;
        let is_own = broker == context.config.broker_name;
        let single =
            Endpoints::of([if is_own { &context.config.advertise } else { members.first()? }.as_str()]);
        let is_better = match is_own && self.brokers == 1 && context.is_first_of_node() {
            // A supervisor keeps the client port open during a restart, unlike the node's HTTP port.
            true => distinct.len() > 1,
            // The members share the address of a balancer.
            false => distinct.len() == 1 && members.len() > 1,
        };
        let is_same_host = |configured: &Endpoints| hosts(configured).eq(hosts(&single));
        Some(
            self.configured
                .filter(|configured| !(is_better && is_same_host(configured)))
                .cloned()
                .unwrap_or(single),
        )
    }

    /// Returns the address of each member. This broker group's learners are left out, as they may be at another site.
    fn members_of(&self, broker: &str) -> Option<Vec<String>> {
        let config = &self.call.context.config;
        if broker != config.broker_name {
            let listed = self.route.broker_datas.iter().find(|listed| listed.broker_name == broker)?;
            return Some(listed.broker_addrs.values().cloned().collect());
        }
        let group = self.call.context.replica.group();
        let address_of = |node| {
            if node == config.node_id {
                Some(config.advertise.clone())
            } else {
                Some(group.member_info(node)?.client)
            }
        };
        Some(group.voting_nodes().into_iter().filter_map(address_of).collect())
    }
}

fn hosts(endpoints: &Endpoints) -> impl Iterator<Item = &String> {
    endpoints.addresses.iter().map(|address| &address.host)
}

/// Returns the addresses that the nodes of the cluster have themselves.
fn known_addresses(Call { context, .. }: &Call, route: &TopicRouteData) -> Endpoints {
    let group = context.replica.group();
    let nodes = group.other_nodes().into_iter().chain([context.config.node_id]);
    let members = nodes.filter_map(|node| group.member_info(node));
    let mut known: Vec<_> = members.flat_map(|member| [member.client, member.admin, member.raft]).collect();
    known.extend(route.broker_datas.iter().flat_map(|broker| broker.broker_addrs.values().cloned()));
    let layout = context.process.brokers().and_then(|brokers| brokers.node.layout());
    for node in layout.iter().flat_map(|layout| layout.nodes.values()) {
        known.push(node.http.clone());
        known.extend(node.fixed_ports.values().map(|port| format!("0.0.0.0:{port}")));
    }
    Endpoints::of(known.iter().map(String::as_str))
}

/// Returns true if a client has come through a mapped port or a balancer, so that the members' own addresses
/// may be out of its reach. A host name is not resolved, as it is the client's text; its port decides.
fn is_behind_mapping(configured: &Endpoints, of_members: &Endpoints) -> bool {
    let ip_of = |address: &pb::Address| match &*address.host {
        "localhost" => Some(IpAddr::from(Ipv4Addr::LOCALHOST)),
        host => host.parse().ok(),
    };
    let known = &of_members.addresses;
    !configured.addresses.iter().any(|used| {
        known.iter().any(|address| address.port == used.port)
            && ip_of(used).is_none_or(|ip| known.iter().any(|address| ip_of(address) == Some(ip)))
    })
}

/// Returns true if the client uses the next address of a list when one fails. The Node.js client cannot use a list, and the Rust
/// client goes on calling dead addresses.
fn can_fail_over(call: &Call) -> bool {
    match &*call.metadata.language {
        "JAVA" => true,
        // With TLS, these ask for the whole list as the server's name, which rustls refuses.
        "GO" | "GOLANG" | "PYTHON" => call.connection().is_some_and(|connection| !connection.is_encrypted),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn foreign_port_or_ip_address_is_a_mapping() {
        let members = Endpoints::of(["10.0.0.1:10911", "0.0.0.0:8081", "10.0.0.2:10911"]);
        let is_mapped = |address| is_behind_mapping(&Endpoints::of([address]), &members);
        assert_eq!(["10.0.0.1:8081", "10.0.0.2:10911", "mq.example:8081"].map(is_mapped), [false; 3]);
        assert_eq!(
            ["10.0.0.1:38081", "10.0.0.9:8081", "localhost:8081", "mq.example:443"].map(is_mapped),
            [true; 4]
        );
    }
}
