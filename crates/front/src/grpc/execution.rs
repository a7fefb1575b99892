//! Executes a client's call on a member of this node.

use bytes::Bytes;
use raftmq_grpc::pb::Code;
use raftmq_grpc::{Method, Request};

use super::authorization::Caller;
use super::call::{Call, CallResult, answer_ok};
use super::clients::{self, OpenReceive};
use super::failure::Failure;
use super::methods::{self, ServedBy, Traffic, spec_of};
use super::{forwarding, lite_relay};
use crate::network::grpc_connection::{ConnectionState, GrpcConnection};

/// A request in both its forms.
pub(super) struct Received {
    pub(super) method: Method,
    pub(super) request: Request,
    pub(super) encoded: Bytes,
}

pub(super) async fn execute(
    call: &mut Call,
    caller: &Caller,
    connection: &GrpcConnection,
    received: &Received,
) -> CallResult {
    let &Received { method, ref request, ref encoded } = received;
    let spec = spec_of(method);
    caller.authorize(call, request)?;
    let last_receive = clients::record_call(call, request)?;
    if spec.served_by == ServedBy::Any {
        return methods::handle(call, request).await;
    }
    if let Request::SyncLiteSubscription(request) = request
        && Box::pin(lite_relay::check_and_delegate(call, request)).await?
    {
        return answer_ok();
    }
    call.charged_bytes = encoded.len() as u64;
    let at_leader = forwarding::execute_at_leader(call, caller, method, request, encoded);
    let result = if spec.traffic == Traffic::Polls {
        tokio::select! {
            biased;
            result = at_leader => result,
            () = connection.wait_for(ConnectionState::Ending) => Err(Failure::interrupted()),
            () = OpenReceive::wait_until_abandoned(last_receive.as_ref()) => Err(Failure::interrupted()),
        }
    } else {
        at_leader.await
    };
    if let Request::SyncLiteSubscription(request) = request
        && !lite_relay::is_from_broker(call)
    {
        return Box::pin(lite_relay::relay(call, request, result)).await;
    }
    match (&result, last_receive) {
        (Ok(answer), Some(receive)) => receive.set_answered(answer.len()),
        (Err(failure), Some(receive)) if failure.code == Code::MessageNotFound => {
            receive.report_dropped(&call.context, request.group());
        }
        _ => {}
    }
    result
}
