//! The receiving side of request-reply messaging: matches the replies that brokers forward to this client with its requests.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;
use raftmq_message::properties::{self, names};
use raftmq_message::record::sys_flag;
use raftmq_remoting::codes::response;
use raftmq_remoting::header::PushReplyHeader;
use raftmq_remoting::{Command, PeerRequest};
use raftmq_world::hash::HashMap;
use tokio::sync::oneshot;

use crate::message::Message;
use raftmq_message::compression::decompress;

/// The requests that wait for a reply.
#[derive(Debug, Default)]
pub(crate) struct PendingReplies {
    /// The channel that passes the reply to each waiting request, by correlation id.
    senders: Mutex<HashMap<String, oneshot::Sender<Message>>>,
    is_enabled: AtomicBool,
    /// The value of `RouteTable::change_count` when the client last sent heartbeats so that all brokers can forward replies to
    /// it. A different count means that there might be new brokers. Locked while those heartbeats are sent.
    pub(crate) registered_at_change: tokio::sync::Mutex<Option<u64>>,
}

/// A request that waits for its reply. Dropping it ends the wait.
pub(crate) struct PendingReply {
    replies: Arc<PendingReplies>,
    id: String,
    /// Receives the reply. The channel's sender stays in `PendingReplies::senders` while the request waits.
    pub(crate) reply: oneshot::Receiver<Message>,
}

impl Drop for PendingReply {
    fn drop(&mut self) {
        self.replies.senders.lock().remove(&self.id);
    }
}

impl PendingReplies {
    /// Enables heartbeats to all brokers, as each of them may have to forward a reply to this client.
    pub(crate) fn enable_replies(&self) {
        self.is_enabled.store(true, Ordering::Relaxed);
    }

    /// Returns true if every broker needs heartbeats of this client, see [`PendingReplies::enable_replies`].
    pub(crate) fn is_enabled(&self) -> bool {
        self.is_enabled.load(Ordering::Relaxed)
    }

    /// Registers a request that waits for the reply with this id.
    pub(crate) fn register_request(self: &Arc<Self>, id: String) -> PendingReply {
        let (sender, reply) = oneshot::channel();
        self.senders.lock().insert(id.clone(), sender);
        PendingReply { replies: self.clone(), id, reply }
    }

    /// Passes a reply from a broker on to the waiting request. If no request waits any more, the broker still gets a
    /// success.
    pub(crate) fn deliver_reply(&self, request: PeerRequest) {
        let command = &request.command;
        let answer = match PushReplyHeader::decode(command) {
            Ok(header) => {
                let id = properties::get(&header.properties, names::CORRELATION_ID).unwrap_or_default();
                let sender = self.senders.lock().remove(id);
                match sender {
                    // The send fails only if the request has just stopped waiting.
                    Some(sender) => drop(sender.send(reply_message(&header, command.body.clone()))),
                    None => tracing::debug!(id, "a reply arrived for which no request waits"),
                }
                Command::response_to(command, response::SUCCESS)
            }
            Err(error) => {
                Command::response_to(command, response::SYSTEM_ERROR).with_remark(error.to_string())
            }
        };
        request.reply(answer);
    }
}

fn reply_message(header: &PushReplyHeader, body: Bytes) -> Message {
    let body = match header.sys_flag & sys_flag::COMPRESSED {
        0 => body,
        _ => decompress(header.sys_flag, &body).unwrap_or_else(|error| {
            tracing::warn!(topic = header.topic, %error, "the body of a reply could not be decompressed");
            body
        }),
    };
    let mut reply = Message::new(&*header.topic, body).with_raw_properties(header.properties.clone());
    reply.flag = header.flag;
    reply
}
