//! Requests and one-way commands that the broker sends to a client.

use std::time::Duration;

use bytes::BytesMut;
use raftmq_remoting::Command;
use raftmq_remoting::encode::{EncodeError, encode_command};

use crate::limits::UNSHARED_BYTES_MAX;
use crate::network::calls::{CallError, PendingCalls};
use crate::network::channel::Channel;
use crate::network::output_buffer::Sink;
use crate::network::shares::Budget;

impl<S: Sink> Channel<S> {
    /// Returns true if the holder's share has room for a copy of the command.
    pub(crate) fn has_share_for(&self, command: &Command) -> bool {
        let bytes = command.body.len();
        bytes <= UNSHARED_BYTES_MAX || self.account().admit(Budget::Output, bytes).is_ok()
    }

    /// Sends the client a command that needs no answer.
    pub(crate) fn send_oneway(&self, command: &mut Command) {
        command.opaque = self.calls.next_opaque();
        self.write(|out| {
            if let Err(error) = encode_command(command, out) {
                tracing::warn!(%error, code = command.code, "a command for a client cannot be encoded");
            }
        });
    }

    /// Sends the client a request and waits for the answer, whose response code may be an error.
    pub(crate) async fn call(&self, request: Command, max_wait: Duration) -> Result<Command, CallError> {
        self.call_with(&self.calls, request, max_wait, encode_command).await
    }

    /// Sends a request that `encode` writes, and waits for the answer. The task that reads the connection must pass the answer to
    /// `calls`.
    pub(crate) async fn call_with(
        &self,
        calls: &PendingCalls,
        mut request: Command,
        max_wait: Duration,
        encode: impl FnOnce(&Command, &mut BytesMut) -> Result<(), EncodeError>,
    ) -> Result<Command, CallError> {
        if !self.has_share_for(&request) {
            return Err(CallError::Congested);
        }
        request.opaque = calls.next_opaque();
        let pending_call = calls.register(request.opaque)?;
        let answer = async {
            let mut written = Ok(());
            self.write_when_drained(|out| written = encode(&request, out)).await;
            written?;
            // If the connection closed before this request was registered, nothing will cancel the request. So check for that
            // before waiting.
            if self.is_closed() {
                return Err(CallError::Closed);
            }
            pending_call.wait_for_answer().await
        };
        tokio::time::timeout(max_wait, answer).await.unwrap_or(Err(CallError::Timeout(max_wait)))
    }
}
