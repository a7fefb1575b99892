//! Matches the answers that a client sends over another connection than the one on which it was asked.

use std::net::SocketAddr;

use parking_lot::Mutex;
use raftmq_world::hash::HashMap;
use tokio::sync::oneshot;

/// The awaited answers, by their `opaque`. That number is negative, unlike those of the broker's other requests.
#[derive(Default)]
pub(crate) struct Echoes(Mutex<HashMap<i32, oneshot::Sender<SocketAddr>>>);

pub(crate) struct AwaitedEcho<'a> {
    echoes: &'a Echoes,
    pub(crate) opaque: i32,
    /// Gets the client's end of the connection over which the answer has come.
    pub(crate) sender: oneshot::Receiver<SocketAddr>,
}

impl Echoes {
    pub(crate) fn expect(&self, random: u64) -> AwaitedEcho<'_> {
        let opaque = random as i32 | i32::MIN;
        let (arrival, sender) = oneshot::channel();
        self.0.lock().insert(opaque, arrival);
        AwaitedEcho { echoes: self, opaque, sender }
    }

    /// Returns false if this member does not wait for the answer.
    pub(crate) fn complete(&self, opaque: i32, sender: SocketAddr) -> bool {
        self.0.lock().remove(&opaque).is_some_and(|arrival| arrival.send(sender).is_ok())
    }
}

impl Drop for AwaitedEcho<'_> {
    fn drop(&mut self) {
        self.echoes.0.lock().remove(&self.opaque);
    }
}
