//! Accepts connections up to a limit.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::hash::HashMap;
use crate::network::{Listener, Stream};

/// The pause after a failed `accept`. The usual cause is a lack of file descriptors, and retrying at once would only waste CPU
/// time.
const ACCEPT_RETRY_PAUSE: Duration = Duration::from_millis(50);

/// Decides what happens to connections above the limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LimitPolicy {
    /// The connection is closed, and a warning is logged.
    Refuse,
    /// The connection waits in the system's accept queue until another one ends.
    Wait,
}

/// An accepted connection that counts towards the limit.
#[derive(Debug)]
pub struct Accepted {
    pub stream: Stream,
    pub peer: SocketAddr,
    /// The permit that makes the connection count towards the limit. Keep it as long as the connection: dropping the permit lets
    /// the next connection in.
    pub permit: ConnectionPermit,
}

/// The number of open connections from each address.
type AddressCounts = Arc<Mutex<HashMap<IpAddr, usize>>>;

/// Counts a connection towards the limits until it is dropped.
#[derive(Debug)]
pub struct ConnectionPermit {
    _of_total: OwnedSemaphorePermit,
    of_address: Option<(IpAddr, AddressCounts)>,
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        let Some((address, counts)) = &self.of_address else { return };
        let mut counts = counts.lock();
        match counts.get_mut(address) {
            Some(count) if *count > 1 => *count -= 1,
            _ => drop(counts.remove(address)),
        }
    }
}

/// A limit on open connections. Clones share it, so several listeners can have one limit together.
#[derive(Clone, Debug)]
pub struct ConnectionLimit {
    /// Says in log messages whose connections these are, for example "a client's".
    owner: &'static str,
    permits: Arc<Semaphore>,
    limit: usize,
    policy: LimitPolicy,
    /// The limit for each peer address; 0 for none.
    per_address: usize,
    address_counts: AddressCounts,
}

impl ConnectionLimit {
    /// Allows `limit` connections at a time. `owner` says in log messages whose connections these are, for example "a client's".
    pub fn new(owner: &'static str, limit: usize, policy: LimitPolicy) -> Self {
        let permits = Arc::new(Semaphore::new(limit));
        Self { owner, permits, limit, policy, per_address: 0, address_counts: Arc::default() }
    }

    /// Also refuses a connection if its address has `per_address` open ones. 0 sets no such limit.
    #[must_use]
    pub fn with_address_limit(self, per_address: usize) -> Self {
        Self { per_address, ..self }
    }

    /// Counts an open connection towards the limits. If one of them is reached, it logs that and returns `None`.
    pub fn try_admit(&self, peer: SocketAddr) -> Option<ConnectionPermit> {
        let of_total = self.permits.clone().try_acquire_owned().inspect_err(|_| {
            tracing::warn!(event = "connection-limit", %peer, limit = self.limit, "too many connections, refusing {} connection", self.owner);
        });
        self.admit_address(peer.ip(), of_total.ok()?)
    }

    /// Counts a connection for its address. Returns `None` if the address has reached its limit.
    fn admit_address(&self, address: IpAddr, of_total: OwnedSemaphorePermit) -> Option<ConnectionPermit> {
        if self.per_address == 0 {
            return Some(ConnectionPermit { _of_total: of_total, of_address: None });
        }
        let mut counts = self.address_counts.lock();
        let count = counts.entry(address).or_default();
        if *count >= self.per_address {
            drop(counts);
            tracing::warn!(event = "connection-limit", %address, limit = self.per_address, "too many connections from one address, refusing {} connection", self.owner);
            return None;
        }
        *count += 1;
        Some(ConnectionPermit {
            _of_total: of_total,
            of_address: Some((address, self.address_counts.clone())),
        })
    }
}

/// Accepts the connections of a listener while the [`ConnectionLimit`] allows more.
#[derive(Debug)]
pub struct Acceptor {
    listener: Listener,
    connection_limit: ConnectionLimit,
}

impl Acceptor {
    pub fn new(listener: Listener, connection_limit: ConnectionLimit) -> Self {
        Self { listener, connection_limit }
    }

    pub fn listener(&self) -> &Listener {
        &self.listener
    }

    /// Returns the next connection. Dropping the future loses no connection.
    pub async fn next(&self) -> Accepted {
        loop {
            let permit = match self.connection_limit.policy {
                LimitPolicy::Refuse => None,
                // The semaphore is never closed, so this error cannot happen.
                LimitPolicy::Wait => match self.connection_limit.permits.clone().acquire_owned().await {
                    Ok(permit) => Some(permit),
                    Err(_) => continue,
                },
            };
            let (stream, peer) = match self.listener.accept().await {
                Ok(accepted) => accepted,
                Err(error) => {
                    tracing::warn!(event = "connection-limit", %error, "cannot accept {} connection", self.connection_limit.owner);
                    tokio::time::sleep(ACCEPT_RETRY_PAUSE).await;
                    continue;
                }
            };
            let permit = match permit {
                Some(of_total) => self.connection_limit.admit_address(peer.ip(), of_total),
                None => self.connection_limit.try_admit(peer),
            };
            if let Some(permit) = permit {
                return Accepted { stream, peer, permit };
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;
    use crate::{Network, OsNetwork};

    /// Returns an acceptor with a limit of one connection, and its address.
    async fn acceptor(policy: LimitPolicy) -> (Acceptor, String) {
        let listener = OsNetwork.listen(([127, 0, 0, 1], 0).into()).unwrap();
        let address = listener.local_addr().unwrap().to_string();
        (Acceptor::new(listener, ConnectionLimit::new("a test's", 1, policy)), address)
    }

    #[tokio::test]
    async fn connection_over_limit_is_refused() {
        let (acceptor, address) = acceptor(LimitPolicy::Refuse).await;
        let _first = OsNetwork.connect(&address).await.unwrap();
        let accepted = acceptor.next().await;
        let mut second = OsNetwork.connect(&address).await.unwrap();
        let third = tokio::spawn(async move { acceptor.next().await });
        assert_eq!(second.read(&mut [0; 8]).await.unwrap_or(0), 0, "closed");
        drop(accepted);
        let mut stream = OsNetwork.connect(&address).await.unwrap();
        let mut accepted = third.await.unwrap();
        stream.write_all(b"x").await.unwrap();
        assert_eq!(accepted.stream.read_u8().await.unwrap(), b'x');
    }

    #[test]
    fn address_over_its_limit_is_refused_until_a_connection_ends() {
        let limit = ConnectionLimit::new("a test's", 9, LimitPolicy::Refuse).with_address_limit(2);
        let admit = |last| {
            limit.admit_address([10, 0, 0, last].into(), limit.permits.clone().try_acquire_owned().unwrap())
        };
        let mut open = vec![admit(1).unwrap(), admit(1).unwrap(), admit(2).unwrap()];
        assert!(admit(1).is_none());
        open.remove(0);
        open.push(admit(1).unwrap());
        drop(open);
        assert!(limit.address_counts.lock().is_empty());
    }

    #[tokio::test]
    async fn connection_over_limit_waits() {
        let (acceptor, address) = acceptor(LimitPolicy::Wait).await;
        let _streams =
            (OsNetwork.connect(&address).await.unwrap(), OsNetwork.connect(&address).await.unwrap());
        let first = acceptor.next().await;
        let second = tokio::spawn(async move { acceptor.next().await });
        tokio::task::yield_now().await;
        assert!(!second.is_finished());
        drop(first);
        second.await.unwrap();
    }
}
