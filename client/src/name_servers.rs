//! Queries to name servers. The client uses one server of the list until it fails, answers slowly or closes the
//! connection. A name server of RaftMQ closes the connection if it knows no leader.

use std::net::Ipv6Addr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use raftmq_remoting::codes::{request, response};
use raftmq_remoting::{Command, Connection, ConnectionPool};
use tokio::task::JoinSet;

use crate::error::ClientError;

/// If a server has not answered after this time, the next one gets the query too. Name servers answer from memory, so a healthy
/// one is faster than this.
const NEXT_SERVER_DELAY: Duration = Duration::from_millis(100);

/// A list of name servers, of which one is in use.
#[derive(Debug)]
pub struct NameServers {
    addrs: Vec<String>,
    /// Entries of the list that are not valid, as they do not have the form `host:port`.
    malformed: Vec<String>,
    current: Mutex<CurrentServer>,
    pool: Arc<ConnectionPool>,
    timeout: Duration,
}

/// A response with its connection, or the reason for which the server is not usable.
type NameServerAnswer = Result<(Arc<Connection>, Command), String>;

/// The name server that answered last.
#[derive(Debug, Default)]
struct CurrentServer {
    index: usize,
    connection: Option<Arc<Connection>>,
}

impl NameServers {
    /// Creates a list from addresses as `host:port`, in the order of use. `timeout` applies to each request to each
    /// server.
    pub fn new(addrs: Vec<String>, pool: Arc<ConnectionPool>, timeout: Duration) -> Self {
        let (addrs, malformed): (Vec<_>, Vec<_>) = addrs.into_iter().partition(|addr| is_host_and_port(addr));
        if !malformed.is_empty() {
            tracing::warn!(?malformed, "name servers that do not have the form host:port are ignored");
        }
        Self { addrs, malformed, current: Mutex::default(), pool, timeout }
    }

    /// Returns an error if the list has no valid address.
    pub(crate) fn check_addresses(&self) -> Result<(), ClientError> {
        if !self.addrs.is_empty() {
            return Ok(());
        }
        let problem = match self.malformed.join(";") {
            none if none.is_empty() => "no name server is configured".to_owned(),
            malformed => {
                format!("no name server can be reached at {malformed:?}, which has no valid port or host")
            }
        };
        Err(ClientError::Invalid(format!("{problem}: write host:port, such as 127.0.0.1:9876")))
    }

    /// Returns true if any of the servers has ever answered.
    pub(crate) fn have_answered(&self) -> bool {
        self.current.lock().connection.is_some()
    }

    /// Sends a request and returns the first response, even one with an error code, and the address of its sender.
    pub async fn ask(&self, request: &Command) -> Result<(String, Command), ClientError> {
        self.check_addresses()?;
        let first = self.first_server_index();
        let (mut requests, mut failures) = (JoinSet::new(), Vec::new());
        for index in (first..self.addrs.len()).chain(0..first) {
            self.spawn_request(&mut requests, index, request);
            // Go on to the next server if this one fails or is slow. A slow server's request stays in flight and can still win.
            let answer =
                tokio::time::timeout(NEXT_SERVER_DELAY, self.first_answer(&mut requests, &mut failures))
                    .await;
            if let Ok(Some(answer)) = answer {
                return Ok(answer);
            }
        }
        let answer = self.first_answer(&mut requests, &mut failures).await;
        answer.ok_or_else(|| ClientError::NameServer {
            reason: format!(
                "no name server can be used; are the addresses right, and is one running? {}",
                failures.join("; ")
            ),
        })
    }

    /// Returns the index of the server to ask first: the one that answered last, or the next in the list if its connection has
    /// closed.
    fn first_server_index(&self) -> usize {
        let current = self.current.lock();
        let has_ended = current.connection.as_ref().is_some_and(|connection| connection.is_closed());
        (current.index + usize::from(has_ended)) % self.addrs.len().max(1)
    }

    /// Spawns a task that sends `request` to `self.addrs[index]` and returns `index` with the answer.
    fn spawn_request(
        &self,
        requests: &mut JoinSet<(usize, NameServerAnswer)>,
        index: usize,
        request: &Command,
    ) {
        let (pool, timeout) = (self.pool.clone(), self.timeout);
        let (addr, request) = (self.addrs[index].clone(), request.clone());
        requests.spawn(async move { (index, call_server(&pool, &addr, request, timeout).await) });
    }

    /// Waits for the first response. Returns `None` if all servers that got the request have failed.
    async fn first_answer(
        &self,
        requests: &mut JoinSet<(usize, NameServerAnswer)>,
        failures: &mut Vec<String>,
    ) -> Option<(String, Command)> {
        while let Some(finished) = requests.join_next().await {
            match finished {
                Ok((index, Ok((connection, answer)))) => {
                    *self.current.lock() = CurrentServer { index, connection: Some(connection) };
                    return Some((self.addrs[index].clone(), answer));
                }
                Ok((_, Err(reason))) => failures.push(reason),
                Err(error) => failures.push(error.to_string()),
            }
        }
        None
    }
}

async fn call_server(
    pool: &ConnectionPool,
    addr: &str,
    request: Command,
    timeout: Duration,
) -> NameServerAnswer {
    let asks_route = request.code == request::GET_ROUTEINFO_BY_TOPIC;
    let connection = pool.get(addr).await.map_err(|error| error.to_string())?;
    let answer = connection.call(request, timeout).await.map_err(|error| error.to_string())?;
    // Every name server supports route queries and no broker does, so a server that does not support them must be a broker.
    if asks_route && answer.code == response::REQUEST_CODE_NOT_SUPPORTED {
        return Err(format!("{addr} is not a name server, but probably a broker"));
    }
    Ok((connection, answer))
}

/// Checks if an address has the form `host:port`. It does not resolve the host.
fn is_host_and_port(addr: &str) -> bool {
    let Some((host, port)) = addr.rsplit_once(':') else { return false };
    let host = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
    let is_host = match host.split_once('%').map_or(host, |(address, _interface)| address) {
        address if address.contains(':') => address.parse::<Ipv6Addr>().is_ok(),
        name => !name.is_empty() && !name.contains(|c: char| c.is_whitespace() || c == '/'),
    };
    is_host && port.parse::<u16>().is_ok_and(|port| port > 0)
}

/// Splits a list of name servers such as `host:port;host:port` at semicolons and commas.
pub fn parse_name_servers(list: &str) -> Vec<String> {
    list.split([';', ',']).map(str::trim).filter(|addr| !addr.is_empty()).map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn list_is_split_at_semicolons_and_commas() {
        assert_eq!(parse_name_servers("a:1; b:2,c:3;"), ["a:1", "b:2", "c:3"]);
        assert!(parse_name_servers(" ;").is_empty());
    }

    #[test]
    fn address_has_host_and_port() {
        for good in ["127.0.0.1:9876", "names_1.example:9876", "[::1]:9876", "::1:9876", "[fe80::1%2]:9876"] {
            assert!(is_host_and_port(good), "{good}");
        }
        for bad in [
            "127.0.0.1",
            "localhost",
            "::1",
            "[::1]",
            ":9876",
            "a:",
            "a:0",
            "a:65536",
            "http://a:9876",
            "a:1 b:2",
        ] {
            assert!(!is_host_and_port(bad), "{bad}");
        }
    }

    #[tokio::test]
    async fn server_that_ends_the_connection_is_not_asked_next() {
        use raftmq_testkit::{FakeServer, Reply};
        let start = || FakeServer::start_raw(|request| Reply::Answer(Command::response_to(&request, 0)));
        let (one, other) = (start().await, start().await);
        let network = raftmq_world::World::system().network;
        let pool = Arc::new(ConnectionPool::new(network, Duration::from_secs(3), 1));
        let addrs = [&one, &other].map(|server| server.addr.to_string());
        let servers = NameServers::new(addrs.to_vec(), pool.clone(), Duration::from_secs(3));
        let request = Command::request(105, raftmq_remoting::Ext::new());
        for (at, ends) in [(0, false), (0, true), (1, false), (1, true), (0, false)] {
            assert_eq!(servers.ask(&request).await.unwrap().0, addrs[at]);
            if ends {
                pool.get(&addrs[at]).await.unwrap().close();
            }
        }
    }

    #[tokio::test]
    async fn error_names_unusable_addresses() {
        let network = raftmq_world::World::system().network;
        let pool = Arc::new(ConnectionPool::new(network, Duration::from_millis(100), 1));
        let request = Command::request(105, raftmq_remoting::Ext::new());
        for (list, part) in [("", "no name server is configured"), ("127.0.0.1;b", "\"127.0.0.1;b\"")] {
            let servers =
                NameServers::new(parse_name_servers(list), pool.clone(), Duration::from_millis(100));
            let error = servers.ask(&request).await.unwrap_err();
            assert!(matches!(&error, ClientError::Invalid(reason) if reason.contains(part)), "{error}");
        }
    }
}
