//! Gives the C++ client up to 1.2.4 routes with IP addresses instead of host names.
//!
//! That client sends a failed message back to the broker's IP address, and drops the message if that fails. The broker can repair
//! this only if the consumer pulls over the same connection: see `docs/internals/hand-backs.md`.

use std::net::IpAddr;
use std::time::Duration;

use raftmq_remoting::body::TopicRouteData;
use raftmq_remoting::codes::request;
use raftmq_remoting::{Command, fastjson};
use raftmq_world::Network;
use tokio::time::{Instant, timeout_at};

/// The client waits 3 s for a route.
const LOOKUP_TIME_MAX: Duration = Duration::from_secs(1);

/// Producers get addresses too, because a process keeps one table of them for its producers and its consumers.
pub(crate) async fn resolve_names(
    network: &dyn Network,
    client: IpAddr,
    request: &Command,
    answer: &mut Command,
) {
    if request.code != request::GET_ROUTEINFO_BY_TOPIC || !request.is_from_old_cpp() {
        return;
    }
    let Ok(route) = fastjson::parse::<TopicRouteData>(&answer.body) else { return };
    let deadline = Instant::now() + LOOKUP_TIME_MAX;
    let mut body = String::from_utf8_lossy(&answer.body).into_owned();
    for name in route.broker_datas.iter().flat_map(|broker| broker.broker_addrs.values()) {
        if let Ok(Ok(address)) = timeout_at(deadline, network.resolve(name)).await
            && is_same_network(client.to_canonical(), address.ip())
        {
            body = body.replace(&format!("\"{name}\""), &format!("\"{address}\""));
        }
    }
    answer.body = body.into();
}

/// Returns false if the client may reach the broker only by its name. Connections through a mapped port come from the gateway of
/// the container's network, which has its first address.
fn is_same_network(client: IpAddr, broker: IpAddr) -> bool {
    let (IpAddr::V4(client), IpAddr::V4(broker)) = (client, broker) else { return false };
    let [first, .., last] = client.octets();
    first == broker.octets()[0] && (last != 1 || client.is_loopback() || client == broker)
}

#[cfg(test)]
mod tests {
    use raftmq_remoting::command::language;
    use raftmq_world::World;

    use super::*;

    #[tokio::test]
    async fn only_an_old_client_in_the_same_network_gets_addresses() {
        const ROUTE: &str = r#"{"brokerDatas":[{"brokerName":"a","cluster":"c","brokerAddrs":{0:"localhost:7"}}],"queueDatas":[]}"#;
        for (version, topic, client, host) in [
            (333, "%RETRY%g", "127.0.0.1", "localhost"),
            (63, "%RETRY%g", "127.0.0.1", "127.0.0.1"),
            (63, "T", "127.0.0.1", "127.0.0.1"),
            (63, "T", "10.0.0.2", "localhost"),
        ] {
            let request =
                Command::request(request::GET_ROUTEINFO_BY_TOPIC, [("topic", topic)].into_iter().collect());
            let request = Command { language: language::CPP, version, ..request };
            let mut answer = Command::response_to(&request, 0).with_body(ROUTE);
            resolve_names(&*World::system().network, client.parse().unwrap(), &request, &mut answer).await;
            assert_eq!(answer.body, ROUTE.replace("localhost", host));
        }
        let reaches = |client: [u8; 4]| is_same_network(client.into(), [172, 17, 0, 2].into());
        assert_eq!([[172, 17, 0, 3], [172, 17, 0, 1], [127, 0, 0, 1]].map(reaches), [true, false, false]);
    }
}
