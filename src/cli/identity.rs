//! Tells whether name servers lead to the same cluster as a node's HTTP address does.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use raftmq_client::{Admin, Client, ClientConfig, parse_name_servers};
use raftmq_world::World;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::http_client::group::{ClusterResponse, POLL_INTERVAL};

/// A name server that has just started gets this long to learn of the node's broker group.
const REGISTRATION_TIME: Duration = Duration::from_secs(3);
/// Once a name server has answered, the others get this long.
const STRAGGLER_TIME: Duration = Duration::from_millis(250);
const MEMBER_TIMEOUT: Duration = Duration::from_secs(1);

/// The answer of one name server.
struct Listing<'a> {
    name_server: &'a String,
    /// The addresses of each broker group, with the leader's first.
    brokers: BTreeMap<String, Vec<String>>,
}

impl Listing<'_> {
    fn addresses(&self) -> impl Iterator<Item = &String> {
        self.brokers.values().flatten()
    }
}

/// Returns true if any of the name servers seems to be of another cluster, because a client may pick each of them.
/// `configured` has the name servers that the node itself uses.
pub(crate) async fn leads_elsewhere(
    name_servers: &str,
    node: &ClusterResponse,
    configured: &[String],
    world: &World,
) -> bool {
    let client_of = |name_server: &String| {
        Client::new(ClientConfig { world: world.clone(), ..ClientConfig::new(name_server) })
    };
    let clients = Vec::from_iter(parse_name_servers(name_servers).iter().map(client_of));
    let deadline = Instant::now() + REGISTRATION_TIME;
    let mut confirmed = BTreeSet::new();
    loop {
        let listings = listings_of(&clients).await;
        if listings.is_empty() {
            return false;
        }
        let namesakes = listings.iter().filter_map(|listing| listing.brokers.get(&node.broker_name));
        let namesakes = BTreeSet::from_iter(namesakes);
        if let Some(own_id) = &node.group_id {
            let admin = Admin::new(clients[0].clone());
            let unknown = Vec::from_iter(namesakes.iter().filter(|members| !confirmed.contains(**members)));
            let answers = join_all(unknown.iter().map(|members| identify(&admin, members, own_id))).await;
            for (members, identity) in unknown.into_iter().zip(answers) {
                match identity {
                    Identity::Other => return true,
                    Identity::Own => confirmed.extend([Vec::clone(members)]),
                    Identity::Unknown => {}
                }
            }
        }
        let has_stranger = has_stranger(&listings, &node.broker_name, configured);
        // A broker group without a leader may be listed nowhere.
        let is_settled = if namesakes.is_empty() { !node.ready } else { !has_stranger };
        if is_settled {
            return false;
        }
        if Instant::now() >= deadline {
            return has_stranger;
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Returns true if a name server lists brokers, but none that is listed together with the broker group `own`.
fn has_stranger(listings: &[Listing<'_>], own: &str, configured: &[String]) -> bool {
    let complete = listings.iter().filter(|listing| listing.brokers.contains_key(own));
    let known = BTreeSet::from_iter(complete.flat_map(Listing::addresses));
    listings.iter().any(|listing| {
        // In a partition, the name servers of one cluster can list different broker groups.
        let is_vouched_for = !known.is_empty() && configured.contains(listing.name_server);
        !is_vouched_for
            && !listing.brokers.is_empty()
            && listing.addresses().all(|address| !known.contains(address))
    })
}

/// Returns the answers that come in time.
async fn listings_of(clients: &[Client]) -> Vec<Listing<'_>> {
    let mut answers: FuturesUnordered<_> = clients.iter().map(listing_of).collect();
    let mut deadline = Instant::now() + REGISTRATION_TIME;
    let mut listings = Vec::new();
    while let Ok(Some(answer)) = timeout_at(deadline, answers.next()).await {
        if let Some(listing) = answer {
            listings.push(listing);
            deadline = deadline.min(Instant::now() + STRAGGLER_TIME);
        }
    }
    listings
}

async fn listing_of(client: &Client) -> Option<Listing<'_>> {
    let table = client.cluster_info().await.ok()?.broker_addr_table.into_iter();
    let brokers = table.map(|(name, broker)| (name, broker.broker_addrs.into_values().collect())).collect();
    Some(Listing { name_server: client.config().name_servers.first()?, brokers })
}

/// A broker group that has the name of the node's own one turns out to be one of these.
enum Identity {
    Own,
    /// It has another group id, or none, as RocketMQ.
    Other,
    /// No member has answered.
    Unknown,
}

async fn identify(admin: &Admin, members: &[String], own_id: &str) -> Identity {
    for member in members {
        if let Ok(Ok(table)) = timeout(MEMBER_TIMEOUT, admin.runtime_info_at(member)).await {
            let is_own = table.get("raftGroup").is_some_and(|id| id == own_id);
            return if is_own { Identity::Own } else { Identity::Other };
        }
    }
    Identity::Unknown
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partial_listing_is_no_stranger_if_it_overlaps_or_is_of_a_configured_name_server() {
        let name_servers = ["first", "second"].map(str::to_owned);
        let is_refused = |names: [&str; 2], configured: &[String]| {
            let broker = |name: char| (name.to_string(), vec![format!("{name}:10911")]);
            let listings = name_servers.iter().zip(names).map(|(name_server, names)| Listing {
                name_server,
                brokers: names.chars().map(broker).collect(),
            });
            has_stranger(&Vec::from_iter(listings), "a", configured)
        };
        assert!(!is_refused(["ab", "b"], &[]));
        assert!(!is_refused(["ab", ""], &[]));
        assert!(!is_refused(["a", "b"], &name_servers));
        assert!(is_refused(["a", "b"], &name_servers[..1]));
        assert!(is_refused(["b", "b"], &name_servers));
    }
}
