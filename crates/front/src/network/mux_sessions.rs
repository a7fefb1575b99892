//! Connections that this member has opened to the other members.
//!
//! They carry reports about this member's clients: heartbeats, unregistrations and disconnects. So every member knows the
//! members of all consumer groups, and can become the leader at any time. The connections also carry requests that only
//! the leader can serve (`forwarding.rs`).

use raftmq_world::hash::HashMap;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use raftmq_broker::clients::accepting_broker;
use raftmq_remoting::{Command, Ext};
use tokio::sync::watch;

use crate::network::channel::Channel;
use crate::network::client_connection::{ClientConnection, RemoteClient};
use crate::network::mux::MuxSession;

/// Request code between members: a client has disconnected. The value is far outside RocketMQ's range of codes.
pub(crate) const CLIENT_DISCONNECTED: i32 = 100_001;
/// Request code between members, inserted into a client's forwarded requests: the client may have timed out waiting for answers
/// to its sends. The value is far outside RocketMQ's range of codes.
pub(crate) const REPLIES_MISSED: i32 = 100_002;
/// Request code between members: the answer to a connection's only call has reached a push consumer.
pub(crate) const ANSWER_ARRIVED: i32 = 100_020;
/// Request code between members: a push consumer's receive was interrupted, and has delivered no message.
pub(crate) const ANSWER_DROPPED: i32 = 100_021;
/// Ext field of [`REPLIES_MISSED`]: the time for which the client has waited for answers, in ms.
pub(crate) const MISSED_MS_FIELD: &str = "missedMs";

#[derive(Default)]
pub(crate) struct MuxSessions {
    /// The sessions that other members have opened, by their connection ids.
    accepted: Mutex<HashMap<u64, Weak<MuxSession>>>,
    /// Sessions by the other member's node id.
    open: Mutex<HashMap<u64, Arc<MuxSession>>>,
    /// Counts how often a session was added or removed, to notify subscribers.
    changes: watch::Sender<u64>,
}

impl MuxSessions {
    /// Returns the session with a member, or `None` if there is no open one.
    pub(crate) fn get(&self, member: u64) -> Option<Arc<MuxSession>> {
        self.open.lock().get(&member).filter(|mux| !mux.is_closed()).cloned()
    }

    /// Returns a receiver that is notified whenever a session is added or removed.
    pub(crate) fn subscribe(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }

    /// Passes a command from a client of this member to all other members, tagged with the client's connection id and address.
    pub(crate) fn broadcast(&self, client: &ClientConnection, command: Command) {
        let sessions: Vec<_> = self.open.lock().values().cloned().collect();
        if sessions.is_empty() {
            return;
        }
        let mut command = command.oneway();
        client.name_in(&mut command.ext);
        sessions.iter().for_each(|mux| mux.send_oneway(&command));
    }

    /// Tells all other members that a client's connection has ended.
    pub(crate) fn broadcast_disconnect(&self, client: &ClientConnection) {
        self.broadcast(client, Command::request(CLIENT_DISCONNECTED, Ext::new()));
    }

    pub(crate) fn add_accepted(&self, number: u64, mux: &Arc<MuxSession>) {
        let mut accepted = self.accepted.lock();
        accepted.retain(|_, mux| mux.strong_count() > 0);
        accepted.insert(number, Arc::downgrade(mux));
    }

    /// Returns the way to the client whose requests arrive over a channel, whether or not it has registered.
    pub(crate) fn client_of(&self, channel: &Arc<Channel>) -> Option<ClientConnection> {
        Some(match accepting_broker(channel.id) {
            0 => ClientConnection::Local(channel.clone()),
            link => ClientConnection::Remote(RemoteClient::behind(
                channel,
                self.accepted.lock().get(&link)?.upgrade()?,
            )),
        })
    }

    /// Ends all sessions at once, so that the other members are told nothing more.
    pub(crate) fn close_all(&self) {
        let sessions = std::mem::take(&mut *self.open.lock());
        sessions.values().for_each(|mux| mux.close());
    }

    /// Adds the session with a member, or removes it if `mux` is `None`.
    pub(crate) fn set_session(&self, member: u64, mux: Option<Arc<MuxSession>>) {
        let mut open = self.open.lock();
        let _ = match mux {
            Some(mux) => open.insert(member, mux),
            None => open.remove(&member),
        };
        drop(open);
        self.changes.send_modify(|changes| *changes += 1);
    }
}
