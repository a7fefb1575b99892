//! Writes the result of a handler to its client. A large body needs a part of its holder's share.

use bytes::BytesMut;
use raftmq_remoting::Command;
use raftmq_remoting::codes::response;
use raftmq_remoting::encode::encode_header;

use crate::limits::PULL_BYTES_MAX;
use crate::network::channel::Channel;
use crate::network::shares::{Budget, guarded};
use crate::reply::{HandlerResult, Refusal, write_result};

/// Only requests that change nothing have larger answers, so these can still be refused.
const CLAIMED_BODY_BYTES_MIN: usize = PULL_BYTES_MAX;

/// Counts a large body as output from now on, or replaces it by a refusal.
pub(super) fn claim_body(channel: &Channel, result: HandlerResult) -> HandlerResult {
    let mut reply = result?;
    if reply.body.len() >= CLAIMED_BODY_BYTES_MIN {
        let claim = channel.account().try_claim(Budget::Output, reply.body.len()).map_err(Refusal::busy)?;
        reply.body = guarded(reply.body, claim);
    }
    Ok(reply)
}

/// Sends a result that has passed [`claim_body`].
pub(super) fn write_answer(channel: &Channel, request: &Command, result: HandlerResult) {
    if let Ok(reply) = &result
        && reply.body.len() >= CLAIMED_BODY_BYTES_MIN
    {
        let answer = Command::response_to(request, response::SUCCESS).with_ext(reply.ext.clone());
        let mut header = BytesMut::new();
        if encode_header(&answer, reply.body.len(), &mut header).is_ok() {
            channel.append_claimed(header.freeze(), reply.body.clone());
            return channel.flush();
        }
    }
    channel.write(|out| write_result(out, request, result));
}
