//! Sends requests to other servers, such as name servers, over shared connections.

use std::time::Duration;

use raftmq_remoting::{CallError, Command, Connection, ConnectionPool, deadline_in};
use tokio::time::Instant;

/// Reason why a request to another server has failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PeerError {
    #[error(transparent)]
    Call(#[from] CallError),
    #[error("code {code}: {remark}")]
    Refused { code: i32, remark: String },
    #[error("the request cannot be created: {0}")]
    Body(String),
    #[error("the broker at {0} already uses this broker name")]
    NameTaken(String),
}

/// Sends a request to `address`, a `host:port`, and waits for a successful answer. `max_wait` includes the time for
/// connecting. The connection is closed if no answer arrives in time.
pub(crate) async fn call_server(
    peers: &ConnectionPool,
    address: &str,
    request: Command,
    max_wait: Duration,
) -> Result<Command, PeerError> {
    let deadline = deadline_in(max_wait);
    let connection = peers.get_within(address, max_wait).await?;
    call_over_connection(&connection, request, deadline).await
}

/// Like [`call_server`], over an existing connection.
pub(crate) async fn call_over_connection(
    connection: &Connection,
    request: Command,
    deadline: Instant,
) -> Result<Command, PeerError> {
    let answer = connection.call(request, deadline.saturating_duration_since(Instant::now())).await;
    if let Err(CallError::Timeout { .. }) = answer {
        connection.close();
    }
    require_success(answer?)
}

/// Returns the answer if its code means success, and an error otherwise.
pub(crate) fn require_success(answer: Command) -> Result<Command, PeerError> {
    match answer {
        answer @ Command { code: 0, .. } => Ok(answer),
        Command { code, remark, .. } => Err(PeerError::Refused { code, remark: remark.unwrap_or_default() }),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use raftmq_remoting::Ext;
    use raftmq_testkit::{FakeServer, Reply};
    use raftmq_world::World;

    use super::*;

    const CALL_TIMEOUT: Duration = Duration::from_secs(3);

    fn new_pool() -> ConnectionPool {
        ConnectionPool::new(World::system().network, CALL_TIMEOUT, 8)
    }

    #[tokio::test]
    async fn open_connection_is_reused_and_closed_one_replaced() {
        let request_count = AtomicUsize::new(0);
        let server =
            FakeServer::start_raw(move |request| match request_count.fetch_add(1, Ordering::Relaxed) {
                1 => Reply::Answer(Command::response_to(&request, 1)),
                2 => Reply::Close,
                _ => Reply::Answer(Command::response_to(&request, 0)),
            });
        let server = server.await;
        let (peers, server) = (new_pool(), server.addr.to_string());
        let ask = || call_server(&peers, &server, Command::request(103, Ext::new()), CALL_TIMEOUT);
        ask().await.unwrap();
        let first = peers.get(&server).await.unwrap();
        assert!(matches!(ask().await, Err(PeerError::Refused { code: 1, .. })));
        assert!(!first.is_closed());
        assert!(matches!(ask().await, Err(PeerError::Call(_))) && first.is_closed());
        ask().await.unwrap();
    }

    #[tokio::test]
    async fn connection_to_silent_server_is_closed() {
        let server = FakeServer::start_raw(|_| Reply::Silence).await;
        let (peers, server) = (new_pool(), server.addr.to_string());
        let silent = peers.get(&server).await.unwrap();
        let short = Duration::from_millis(50);
        let outcome = call_server(&peers, &server, Command::request(103, Ext::new()), short).await;
        assert!(matches!(outcome, Err(PeerError::Call(CallError::Timeout { .. }))) && silent.is_closed());
    }
}
