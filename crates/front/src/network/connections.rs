//! The table of open client connections of the broker that serves one Raft group.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use parking_lot::Mutex;
use raftmq_broker::clients::accepting_broker;
use raftmq_world::hash::{HashMap, HashSet};

use crate::network::channel::Channel;

/// Open connections by id: those of clients, and the streams over which other members forward their clients' requests.
#[derive(Default)]
pub(crate) struct Connections {
    channels: Mutex<HashMap<u64, Arc<Channel>>>,
}

impl Connections {
    pub(crate) fn add(&self, channel: Arc<Channel>) {
        self.channels.lock().insert(channel.id, channel);
    }

    pub(crate) fn get(&self, id: u64) -> Option<Arc<Channel>> {
        self.channels.lock().get(&id).cloned()
    }

    /// Returns true if a client at the address `peer` is connected to this member, and has received the answer to its
    /// message at this physical offset in time.
    pub(crate) fn has_timely_reply(&self, peer: SocketAddr, physical_offset: u64) -> bool {
        let is_local_from_peer =
            |channel: &&Arc<Channel>| accepting_broker(channel.id) == 0 && channel.peer == peer;
        let channel = self.channels.lock().values().find(is_local_from_peer).cloned();
        channel.is_some_and(|channel| {
            !channel.is_closed() && channel.unsent_bytes() == 0 && channel.has_timely_reply(physical_offset)
        })
    }

    /// Closes and removes a connection. Returns false if it was already removed, or replaced by a newer one with the same id.
    pub(crate) fn close(&self, channel: &Arc<Channel>) -> bool {
        channel.close();
        let mut channels = self.channels.lock();
        let is_known = channels.get(&channel.id).is_some_and(|known| Arc::ptr_eq(known, channel));
        if is_known {
            channels.remove(&channel.id);
        }
        is_known
    }

    /// Closes connections that have received nothing since `since_ms`. One for the send-backs of an old C++ consumer stays while
    /// its host is active, because that consumer would get messages twice.
    pub(crate) fn close_idle(&self, since_ms: u64) {
        let (mut idle, active): (Vec<_>, Vec<_>) =
            self.all().into_iter().partition(|channel| channel.last_activity_ms() < since_ms);
        let hosts: HashSet<_> = active.iter().map(|channel| channel.peer.ip()).collect();
        idle.retain(|own| {
            !(own.carries_send_backs.load(Ordering::Relaxed) && hosts.contains(&own.peer.ip()))
        });
        for channel in idle {
            tracing::debug!(peer = %channel.peer, "closing an idle connection");
            channel.close();
        }
    }

    pub(crate) fn close_all(&self) {
        for channel in self.all() {
            channel.close();
        }
    }

    /// Returns the number of clients that are connected to this member.
    pub(crate) fn count(&self) -> usize {
        self.channels.lock().keys().filter(|id| accepting_broker(**id) == 0).count()
    }

    /// Returns the number of clients of this member that have sent something since `since_ms`.
    pub(crate) fn count_active_since(&self, since_ms: u64) -> usize {
        let channels = self.channels.lock();
        let local_clients = channels.values().filter(|channel| accepting_broker(channel.id) == 0);
        local_clients.filter(|channel| channel.last_activity_ms() >= since_ms).count()
    }

    /// Returns the number of connections with unanswered requests or buffered output.
    pub(crate) fn count_with_open_work(&self) -> usize {
        self.all().iter().filter(|channel| channel.has_open_work()).count()
    }

    pub(crate) fn of_host(&self, host: IpAddr) -> Vec<Arc<Channel>> {
        self.channels.lock().values().filter(|channel| channel.peer.ip() == host).cloned().collect()
    }

    pub(crate) fn all(&self) -> Vec<Arc<Channel>> {
        self.channels.lock().values().cloned().collect()
    }
}
