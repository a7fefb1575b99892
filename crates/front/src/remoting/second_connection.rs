//! Proves that the send-backs of an old C++ consumer have arrived, before it may commit.
//!
//! If its route has a host name, that client sends messages back over a second connection, to the IP address. It answers the
//! broker's requests there too. So an answer over the same connection as the last one shows that nothing in between was lost.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use raftmq_broker::clients::accepting_broker;
use raftmq_remoting::codes::request;
use raftmq_remoting::encode::encode_command;
use raftmq_remoting::header::{PullHeader, pull_flag};
use raftmq_remoting::{Command, Ext};
use raftmq_world::hash::hash_of;
use tokio::time::timeout;

use crate::group::group_context::GroupContext;
use crate::limits::RESUMED_QUEUES_MAX;
use crate::network::channel::Channel;
use crate::network::client_connection::ClientConnection;
use crate::network::mux_sessions::PROBE_ANSWERED;
use crate::remoting::hand_backs::is_old_cpp;

/// The client drops an answer while it connects or cannot get its lock, so a probe is repeated.
const PROBE_INTERVAL: Duration = Duration::from_millis(500);
const PROBES_MAX: usize = 10;

#[derive(Debug, thiserror::Error)]
#[error("the connection for its send-backs has failed")]
pub(super) struct SendBacksLost;

/// Belongs to the connection over which a consumer pulls.
#[derive(Default)]
pub(super) struct SecondConnection {
    peer: Option<SocketAddr>,
    /// The hashes of the consumer groups that pull as push consumers do.
    groups: BTreeSet<u64>,
}

/// Returns true if the old C++ consumers of a consumer group may have a second connection. Orderly ones send nothing back.
pub(super) fn has_second_connection(context: &GroupContext, group: &str) -> bool {
    context.replica.group().config().client.parse::<SocketAddr>().is_err()
        && !context.broker.locks().has_locks(group)
}

impl SecondConnection {
    /// Returns true for a push consumer's commits, and for its first pull, which has the connection opened before it is needed.
    pub(super) fn needs_proof(
        &mut self,
        context: &GroupContext,
        channel: &Channel,
        command: &Command,
    ) -> bool {
        if !is_old_cpp(command) || accepting_broker(channel.id) != 0 {
            return false;
        }
        let group = command.ext.get("consumerGroup").filter(|group| has_second_connection(context, group));
        let Some(group) = group.map(|group| hash_of(&*group)) else { return false };
        match command.code {
            request::UPDATE_CONSUMER_OFFSET => self.groups.contains(&group),
            request::PULL_MESSAGE => {
                PullHeader::decode(command).is_ok_and(|pull| pull.sys_flag & pull_flag::SUSPEND != 0)
                    && self.groups.len() < RESUMED_QUEUES_MAX
                    && self.groups.insert(group)
            }
            _ => false,
        }
    }

    /// After an error the caller closes `channel`, so that the consumer goes back to its stored offsets.
    pub(super) async fn prove(
        &mut self,
        context: &GroupContext,
        channel: &Channel,
    ) -> Result<(), SendBacksLost> {
        match probe(context, channel).await {
            Some(sender) if *self.peer.get_or_insert(sender) == sender => Ok(()),
            None if channel.is_closed() => Err(SendBacksLost),
            _ => {
                tracing::warn!(
                    event = "outdated-client", client = %channel.peer,
                    "an old C++ consumer has lost its connection to this node's IP address, so it gets the messages \
                     since its last commit again"
                );
                Err(SendBacksLost)
            }
        }
    }
}

/// Asks about a consumer group that the client cannot have, which it answers without any work.
async fn probe(context: &GroupContext, channel: &Channel) -> Option<SocketAddr> {
    let mut echo = context.echoes.expect(context.process.world.random.number());
    let fields = [("consumerGroup", "(probe)"), ("clientId", ""), ("jstackEnable", "false")];
    let mut request = Command::request(request::GET_CONSUMER_RUNNING_INFO, fields.into_iter().collect());
    request.opaque = echo.opaque;
    for _ in (0..PROBES_MAX).take_while(|_| !channel.is_closed()) {
        channel.write(|out| drop(encode_command(&request, out)));
        if let Ok(sender) = timeout(PROBE_INTERVAL, &mut echo.sender).await {
            return sender.ok();
        }
    }
    None
}

/// Takes the answer to a probe. A balancer may have led it to another member than the one that has asked.
pub(super) fn accept_answer(context: &GroupContext, channel: &Arc<Channel>, opaque: i32) {
    if !context.echoes.complete(opaque, channel.peer) && context.replica.group().shares_client_address() {
        let report = Command::request(PROBE_ANSWERED, Ext::new()).with_body(opaque.to_be_bytes().to_vec());
        context.mux_sessions.broadcast(&ClientConnection::Local(channel.clone()), report);
    }
}
