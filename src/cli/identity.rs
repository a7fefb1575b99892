//! Tells whether name servers lead to the same cluster as a node's HTTP address does.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use raftmq_client::{Client, ClientConfig, parse_name_servers};
use raftmq_remoting::body::{BrokerData, KvTable};
use raftmq_remoting::codes::{request, response};
use raftmq_remoting::{Command, Ext, fastjson};
use raftmq_world::World;
use tokio::time::{Instant, sleep, timeout_at};

use crate::http_client::group::{ClusterResponse, POLL_INTERVAL};

/// A name server that has just started gets this long to learn of the node's broker group.
const REGISTRATION_TIME: Duration = Duration::from_secs(3);
/// Once a name server has answered, the others get this long.
const STRAGGLER_TIME: Duration = Duration::from_millis(250);
const MEMBER_TIMEOUT: Duration = Duration::from_secs(1);

/// The broker groups that one name server lists, by name.
type Listing = BTreeMap<String, BrokerData>;

/// Returns true if any of the name servers is known to be of another cluster, because a client may pick each of them.
pub(crate) async fn leads_elsewhere(name_servers: &str, node: &ClusterResponse, world: &World) -> bool {
    let client_of = |name_server: &String| {
        Client::new(ClientConfig { world: world.clone(), ..ClientConfig::new(name_server) })
    };
    let clients = Vec::from_iter(parse_name_servers(name_servers).iter().map(client_of));
    let deadline = Instant::now() + REGISTRATION_TIME;
    loop {
        let listings = listings_of(&clients).await;
        if listings.is_empty() {
            return false;
        }
        let (complete, partial): (Vec<_>, Vec<_>) =
            listings.iter().partition(|listing| listing.contains_key(&node.broker_name));
        let namesakes =
            BTreeSet::from_iter(complete.iter().map(|listing| &listing[&node.broker_name].broker_addrs));
        let ids = join_all(namesakes.into_iter().map(|members| group_id_of(&clients[0], members))).await;
        if node.group_id.is_some() && ids.into_iter().flatten().any(|id| id != node.group_id) {
            return true;
        }
        let known = BTreeSet::from_iter(complete.iter().flat_map(|listing| addresses_in(listing)));
        let has_stranger = partial.iter().any(|listing| {
            !listing.is_empty() && addresses_in(listing).all(|address| !known.contains(address))
        });
        // A broker group without a leader may be listed nowhere.
        let is_settled = if complete.is_empty() { !node.ready } else { !has_stranger };
        if is_settled {
            return false;
        }
        if Instant::now() >= deadline {
            return has_stranger;
        }
        sleep(POLL_INTERVAL).await;
    }
}

fn addresses_in(listing: &Listing) -> impl Iterator<Item = &String> {
    listing.values().flat_map(|broker| broker.broker_addrs.values())
}

/// Returns the answers that come in time.
async fn listings_of(clients: &[Client]) -> Vec<Listing> {
    let mut answers: FuturesUnordered<_> = clients.iter().map(Client::cluster_info).collect();
    let mut deadline = Instant::now() + REGISTRATION_TIME;
    let mut listings = Vec::new();
    while let Ok(Some(answer)) = timeout_at(deadline, answers.next()).await {
        if let Ok(info) = answer {
            listings.push(info.broker_addr_table);
            deadline = deadline.min(Instant::now() + STRAGGLER_TIME);
        }
    }
    listings
}

/// Returns `None` if no member answers, and `Some(None)` for a broker without a Raft group, such as RocketMQ's.
async fn group_id_of(client: &Client, members: &BTreeMap<i64, String>) -> Option<Option<String>> {
    let ask = async |member: &str| {
        let connection = client.connection_within(member, MEMBER_TIMEOUT).await.ok()?;
        let request = Command::request(request::GET_BROKER_RUNTIME_INFO, Ext::new());
        let answer = connection.call(request, MEMBER_TIMEOUT).await.ok();
        fastjson::parse::<KvTable>(&answer.filter(|answer| answer.code == response::SUCCESS)?.body).ok()
    };
    for member in members.values() {
        if let Some(KvTable { mut table }) = ask(member).await {
            return Some(table.remove("raftGroup"));
        }
    }
    None
}
