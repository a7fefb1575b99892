//! Detects a process that was started on a copy of a member's data directory while the original member is still running.
//!
//! A copy has the member's Raft id and a start count that is higher by one, so it looks like the member after a restart. On
//! receiving such a hello (the handshake message that identifies a member), a peer connects to the last known addresses of the
//! previous process. After a real restart, either nobody answers there or the new process does. If the previous process answers,
//! the new one runs on a copy, and is refused with that explanation. The copy then changes its Raft id and has to wait until the
//! group accepts it as a new member.

use std::sync::Arc;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;

use crate::network::hello::{Hello, PeerRegistry};

/// Connects to a member only to receive its hello.
pub(crate) trait HelloProbe: Clone + Send + Sync + 'static {
    /// Returns the hello, or `None` without an answer in time.
    fn request_hello(&self, address: &str) -> impl Future<Output = Option<Hello>> + Send;
}

/// Registers the hello of a member that appears to have restarted, after checking that its previous process is not still running.
/// `addresses` are the last known addresses of the member before it restarted.
///
/// # Errors
/// The sender is not allowed in this group, for example because it runs on a copy. The error text gives the reason.
pub(crate) async fn register_restarted(
    probe: impl HelloProbe,
    peer_registry: Arc<PeerRegistry>,
    theirs: Hello,
    addresses: Vec<String>,
) -> Result<(), String> {
    // The check runs in its own task, so that it finishes even if this connection closes and the next connection can use its
    // result.
    let detection = raftmq_world::spawn(async move {
        if let Some((original, address)) = find_running_original(&probe, &theirs, addresses).await {
            peer_registry.record_copy(&theirs, &original, &address);
        }
        peer_registry.register(theirs)
    });
    detection.await.unwrap_or_else(|_| Err("this member is stopping".to_owned()))
}

/// Returns the running member whose directory was copied, and its address.
async fn find_running_original(
    probe: &impl HelloProbe,
    copy: &Hello,
    addresses: Vec<String>,
) -> Option<(Hello, String)> {
    let hellos =
        addresses.into_iter().map(|address| async move { (probe.request_hello(&address).await, address) });
    let mut hellos: FuturesUnordered<_> = hellos.collect();
    while let Some((answer, address)) = hellos.next().await {
        if let Some(original) = answer.filter(|found| found.id == copy.id && found.boot != copy.boot) {
            return Some((original, address));
        }
    }
    None
}
