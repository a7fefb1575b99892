//! Checks that a leader has stopped serving clients by the time its successor starts to serve them (*Invariant 10* in
//! `ARCHITECTURE.md`).
//!
//! Clients notice such an overlap only if one of them reads from the old leader within milliseconds of a send to the new one. So
//! the simulator does not rely on clients: whenever a new leader begins to serve, it asks every node whether it still acts as the
//! leader of an earlier term.

use std::convert::Infallible;
use std::future::pending;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::watch;

/// The check for one group. Clones share their state.
#[derive(Clone, Default)]
pub(crate) struct LeaseCheck {
    /// The latest term whose leader has served.
    latest_term: watch::Sender<u64>,
    overlaps: Arc<Mutex<Vec<String>>>,
}

impl LeaseCheck {
    pub(crate) fn record_serving_leader(&self, term: u64) {
        self.latest_term.send_modify(|latest| *latest = term.max(*latest));
    }

    /// Checks one node after each change of leader. It has to run in the node's process, because the node's lease expires by that
    /// process's clock. `serving_term` returns the term in which the node is serving as leader, if any.
    pub(crate) async fn watch_node(&self, serving_term: impl Fn() -> Option<u64>) -> Infallible {
        let mut latest_term = self.latest_term.subscribe();
        while latest_term.changed().await.is_ok() {
            let latest = *latest_term.borrow();
            if let Some(term) = serving_term().filter(|term| *term < latest) {
                let overlap =
                    format!("the leader of term {term} still answered when that of term {latest} served");
                self.overlaps.lock().push(overlap);
            }
        }
        pending().await
    }

    /// Returns a description of each time that two leaders were serving at once.
    pub(crate) fn overlaps(&self) -> Vec<String> {
        self.overlaps.lock().clone()
    }
}
