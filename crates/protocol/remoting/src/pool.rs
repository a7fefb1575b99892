//! A pool with one connection per address. It connects on the first request, and again after the connection has closed.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use raftmq_world::Network;
use raftmq_world::hash::HashMap;
use tokio::sync::mpsc::Sender;
use tokio::time::Instant;

use crate::command::Command;
use crate::connection::{CallError, Connection, PeerRequest, deadline_in};

/// Once the pool has this many addresses, it removes those without a connection before it adds another. Real clusters have far
/// fewer servers.
const ADDRESSES_MAX: usize = 1024;

#[derive(Debug)]
pub struct ConnectionPool {
    network: Arc<dyn Network>,
    slots: Mutex<HashMap<String, PooledConnection>>,
    connect_timeout: Duration,
    in_flight_max: usize,
    /// Channel for the requests that servers send to this client.
    requests: Option<Sender<PeerRequest>>,
}

/// The connection to one address, if there is one. The mutex is held while connecting, so that concurrent callers wait for that
/// connection instead of opening their own.
type PooledConnection = Arc<tokio::sync::Mutex<Option<Arc<Connection>>>>;

impl ConnectionPool {
    /// Creates an empty pool. The limit `in_flight_max` applies to each connection.
    pub fn new(network: Arc<dyn Network>, connect_timeout: Duration, in_flight_max: usize) -> Self {
        Self { network, slots: Mutex::default(), connect_timeout, in_flight_max, requests: None }
    }

    /// Sets the channel for the requests that servers send to this client.
    pub fn with_requests(self, requests: Sender<PeerRequest>) -> Self {
        Self { requests: Some(requests), ..self }
    }

    /// Returns the connection to `addr` (`host:port`), and connects if there is none or it has closed.
    pub async fn get(&self, addr: &str) -> Result<Arc<Connection>, CallError> {
        let slot = self.pooled_connection(addr);
        let mut slot = slot.lock().await;
        if let Some(connection) = slot.as_ref().filter(|connection| !connection.is_closed()) {
            return Ok(connection.clone());
        }
        *slot = None;
        let requests = self.requests.clone();
        let (network, timeout) = (&*self.network, self.connect_timeout);
        let made = Connection::connect_with(network, addr, timeout, self.in_flight_max, requests).await?;
        Ok(slot.insert(Arc::new(made)).clone())
    }

    /// Like [`ConnectionPool::get`], but fails after `timeout`, which includes any wait for another caller that is connecting.
    pub async fn get_within(&self, addr: &str, timeout: Duration) -> Result<Arc<Connection>, CallError> {
        let late = |_| CallError::Timeout { addr: addr.to_owned(), waited: timeout, sent: false };
        tokio::time::timeout(timeout, self.get(addr)).await.map_err(late)?
    }

    /// Sends a request to an address. The time to connect is part of the timeout.
    pub async fn call(&self, addr: &str, request: Command, timeout: Duration) -> Result<Command, CallError> {
        let deadline = deadline_in(timeout);
        let connection = self.get_within(addr, timeout).await?;
        connection.call(request, deadline.saturating_duration_since(Instant::now())).await
    }

    /// Returns the slot for the connection to `addr`, adding an empty one if there is none. It does not connect.
    fn pooled_connection(&self, addr: &str) -> PooledConnection {
        let mut slots = self.slots.lock();
        if let Some(slot) = slots.get(addr) {
            return slot.clone();
        }
        if slots.len() >= ADDRESSES_MAX {
            slots.retain(|_, slot| {
                slot.try_lock()
                    .map_or(true, |slot| slot.as_ref().is_some_and(|connection| !connection.is_closed()))
            });
        }
        slots.entry(addr.to_owned()).or_default().clone()
    }
}
