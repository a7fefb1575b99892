//! Forwards requests that only the leader can serve. If this member is elected while they wait, it serves them itself.
//!
//! A client's requests are forwarded in order, over a stream that the leader treats like a direct connection from the client.
//! While there is no leader, requests wait until a deadline that depends on their type. If the leader is lost before it answers,
//! idempotent requests are forwarded to the next leader, and sends fail with an "outcome unknown" error.
//!
//! | module | contents |
//! |---|---|
//! | `forward_task` | task that passes queued requests to the current leader |
//! | `leader_stream` | stream over which a leader gets requests and answers them |
//! | `queue` | requests that wait for a leader, with their deadlines |
//! | `request` | one forwarded request |

mod forward_task;
mod leader_stream;
mod queue;
mod request;

use std::borrow::Cow;
use std::ops::Range;
use std::sync::Arc;

use bytes::BytesMut;
use raftmq_remoting::Command;
use raftmq_remoting::encode::encode_command;
use raftmq_remoting::frame::RawFrame;
use raftmq_remoting::signature::ONE_WAY_FIELD;

use crate::group::group_context::GroupContext;
use crate::network::channel::Channel;
use crate::network::shares::Budget;
use crate::remoting::forwarding::forward_task::forward_requests;
use crate::remoting::forwarding::queue::ForwardQueue;
use crate::remoting::forwarding::request::{ReplyTarget, Request};
use crate::remoting::requests::{self, ServedBy};
use crate::reply::Refusal;

/// Forwards the requests of one client. Requests that are already queued are still forwarded after the forwarder is dropped.
pub(crate) struct RequestForwarder {
    queue: Arc<ForwardQueue>,
    batch: ForwardBatch,
}

/// Requests from one read of the client's connection, which are forwarded together.
#[derive(Default)]
struct ForwardBatch {
    /// Frames of all requests, one after the other.
    frames: BytesMut,
    requests: Vec<(Range<usize>, Request)>,
}

impl RequestForwarder {
    pub(crate) fn new(context: &Arc<GroupContext>, channel: &Arc<Channel>) -> Self {
        Self::with_connection(channel.id, context, channel)
    }

    /// Returns a forwarder whose requests are independent of the client's other requests, so that neither waits for the other.
    pub(super) fn apart(context: &Arc<GroupContext>, channel: &Arc<Channel>) -> Self {
        // The requests get their own connection id. When a stream closes, the leader drops all long-polling pulls with that
        // stream's connection id, which must not affect the client's other stream.
        Self::with_connection(context.process.next_connection_id(), context, channel)
    }

    /// Starts forwarding for the client on `channel`. `connection` is the connection id under which the leader serves it.
    fn with_connection(connection: u64, context: &Arc<GroupContext>, channel: &Arc<Channel>) -> Self {
        let queue = Arc::new(ForwardQueue::new(context.clone(), channel.clone(), connection));
        raftmq_world::spawn(forward_requests(queue.clone(), forward_alone));
        Self { queue, batch: ForwardBatch::default() }
    }

    /// Returns true if the request needs the leader, and either this member is not the leader or earlier requests are still
    /// being forwarded, which this one must not overtake.
    pub(crate) fn must_forward(&self, command: &Command) -> bool {
        let has_earlier_requests = || !self.batch.requests.is_empty() || self.queue.has_unsettled();
        requests::find_spec(command.code).is_ok_and(|spec| spec.served_by == ServedBy::Leader)
            && (has_earlier_requests() || !self.queue.context.is_leader())
    }

    /// Adds a request to the batch that the next [`forward_batch`](Self::forward_batch) call forwards. `frame` is the request as
    /// it was received, if those bytes are still available.
    pub(crate) fn add(&mut self, command: &Command, frame: Option<&RawFrame>) {
        let frames = &mut self.batch.frames;
        let start = frames.len();
        if let Some(frame) = frame.filter(|_| !command.is_oneway()) {
            frame.write(frames);
        } else if let Err(error) = encode_command(&require_answer(command), frames) {
            frames.truncate(start);
            let refusal = Refusal::error(format!("the request cannot be forwarded: {error}"));
            return self.queue.refuse(&ReplyTarget::from_command(command), &refusal);
        }
        let end = frames.len();
        let guard = self.queue.open_request(end - start);
        self.batch.requests.push((start..end, Request::new(command, guard)));
    }

    /// Queues the batch for forwarding. If its holder has too many bytes in flight, refuses the requests as busy where possible.
    pub(crate) fn forward_batch(&mut self) {
        if self.batch.requests.is_empty() {
            return;
        }
        let ForwardBatch { mut frames, mut requests } = std::mem::take(&mut self.batch);
        if let Err(exceeded) = self.queue.channel.account().admit(Budget::InFlight, 0) {
            let refusal = Refusal::busy(exceeded);
            (frames, requests) = self.refuse_where_allowed(&frames, requests, &refusal);
        }
        self.queue.add(&frames.freeze(), requests);
    }

    /// Refuses all requests except consumer offset queries, because clients misread an error in reply to those as "no offset",
    /// and kept send-backs. Returns these requests, which are small, with a new buffer that holds only their frames.
    fn refuse_where_allowed(
        &self,
        frames: &[u8],
        requests: Vec<(Range<usize>, Request)>,
        refusal: &Refusal,
    ) -> (BytesMut, Vec<(Range<usize>, Request)>) {
        let mut kept_frames = BytesMut::new();
        let mut kept = Vec::new();
        for (range, request) in requests {
            if refusal.is_withheld(request.reply_to.code) || request.kept.is_some() {
                let start = kept_frames.len();
                kept_frames.extend_from_slice(&frames[range]);
                kept.push((start..kept_frames.len(), request));
            } else {
                self.queue.refuse(&request.reply_to, refusal);
            }
        }
        self.queue.channel.flush();
        (kept_frames, kept)
    }
}

impl Drop for RequestForwarder {
    fn drop(&mut self) {
        self.queue.set_client_gone();
    }
}

/// Turns a one-way request into one that expects an answer, so that this member finds out if the receiver refuses it.
fn require_answer(command: &Command) -> Cow<'_, Command> {
    if !command.is_oneway() {
        return Cow::Borrowed(command);
    }
    let mut request = command.clone().expecting_response();
    request.ext.set(ONE_WAY_FIELD, "true");
    Cow::Owned(request)
}

/// Forwards a single request apart from the client's other requests.
pub(crate) fn forward_alone(context: &Arc<GroupContext>, channel: &Arc<Channel>, command: &Command) {
    let mut forwarder = RequestForwarder::apart(context, channel);
    forwarder.add(command, None);
    forwarder.forward_batch();
}
