//! Requests that the broker sends to a client over the client's own connection. Answers are matched to requests by `opaque`, the
//! protocol's request id.

use raftmq_world::hash::HashMap;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use raftmq_remoting::codes::request;
use raftmq_remoting::command::language;
use raftmq_remoting::encode::EncodeError;
use raftmq_remoting::header::ConsumerClientHeader;
use raftmq_remoting::{Command, Ext};
use tokio::sync::oneshot;

/// Builds a request to a client. Its language field is JAVA, a value that every client can decode.
pub(crate) fn request_to_client(code: i32, ext: Ext) -> Command {
    let mut request = Command::request(code, ext);
    request.language = language::JAVA;
    request
}

/// Returns the request for the state of a consumer, without the stack traces of its threads.
pub(crate) fn running_info_request(group: &str, client_id: &str) -> Command {
    let header = ConsumerClientHeader {
        consumer_group: group.to_owned(),
        client_id: client_id.to_owned(),
        msg_id: None,
    };
    let mut ext = header.to_ext();
    ext.set("jstackEnable", "false");
    request_to_client(request::GET_CONSUMER_RUNNING_INFO, ext)
}

/// Reason why a request to a client got no answer.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CallError {
    #[error("the client's connection has ended")]
    Closed,
    #[error("the client has not answered within {0:?}")]
    Timeout(Duration),
    #[error("[BUSY]the client has {0} unanswered requests")]
    TooMany(usize),
    #[error("[BUSY]too many bytes are waiting to be sent")]
    Congested,
    #[error(
        "the broker cannot reach the gRPC client, because the client has no open Telemetry stream at the \
         moment"
    )]
    NoTelemetry,
    #[error(transparent)]
    Encode(#[from] EncodeError),
}

/// Requests that were sent over one connection and are not answered yet.
pub(crate) struct PendingCalls {
    max: usize,
    /// For each unanswered request, by `opaque`: the channel that passes the answer to the waiting task.
    pending: Mutex<HashMap<i32, oneshot::Sender<Command>>>,
    next_number: AtomicU32,
}

impl PendingCalls {
    /// Allows `max` unanswered requests at a time.
    pub(crate) fn new(max: usize) -> Self {
        Self { max, pending: Mutex::default(), next_number: AtomicU32::new(0) }
    }

    /// Returns the opaque of the next request, which is never negative.
    pub(crate) fn next_opaque(&self) -> i32 {
        (self.next_number.fetch_add(1, Ordering::Relaxed) & 0x7FFF_FFFF) as i32
    }

    /// Starts expecting a response with this `opaque`. Fails if `max` calls are already pending.
    pub(crate) fn register(&self, opaque: i32) -> Result<PendingCall<'_>, CallError> {
        let mut pending = self.pending.lock();
        if pending.len() >= self.max {
            return Err(CallError::TooMany(self.max));
        }
        let (sender, answer) = oneshot::channel();
        pending.insert(opaque, sender);
        Ok(PendingCall { answer, guard: PendingCallGuard { calls: self, opaque } })
    }

    /// Passes an answer to the task that waits for it. Drops the answer if no task waits any more.
    pub(crate) fn complete(&self, answer: Command) {
        let sender = self.pending.lock().remove(&answer.opaque);
        if let Some(sender) = sender {
            // Sending fails only if the waiting task has just given up, which is harmless.
            let _ = sender.send(answer);
        }
    }

    /// Fails all waiting calls with [`CallError::Closed`].
    pub(crate) fn cancel_all(&self) {
        self.pending.lock().clear();
    }
}

/// A request that has an entry in [`PendingCalls`], so that its answer can be awaited.
pub(crate) struct PendingCall<'a> {
    answer: oneshot::Receiver<Command>,
    guard: PendingCallGuard<'a>,
}

impl PendingCall<'_> {
    /// Waits for the answer, whose response code may be an error.
    pub(crate) async fn wait_for_answer(self) -> Result<Command, CallError> {
        let _guard = self.guard;
        self.answer.await.map_err(|_| CallError::Closed)
    }
}

/// Removes a request from [`PendingCalls`] when its caller stops waiting.
struct PendingCallGuard<'a> {
    calls: &'a PendingCalls,
    opaque: i32,
}

impl Drop for PendingCallGuard<'_> {
    fn drop(&mut self) {
        self.calls.pending.lock().remove(&self.opaque);
    }
}
