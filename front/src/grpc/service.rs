//! Serves one call, from its headers to its response. Only a call that breaks the rules of gRPC itself gets a gRPC error. All others
//! get a status in their response, because the Go client closes its connection after some gRPC errors.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use futures_util::stream;
use http_body_util::BodyExt;
use hyper::body::Incoming;
use raftmq_broker::pop::AnswerReport;
use raftmq_grpc::framing::{self, Response, ResponseBody, RpcStatus};
use raftmq_grpc::pb::{self, Code};
use raftmq_grpc::{Metadata, Method, ProtoMessage, ReceiptHandle, Request};
use raftmq_remoting::header::RecallHandle;
use tokio::time::Instant;

use super::authorization::Caller;
use super::call::{Answer, Call, CallResult, Origin};
use super::failure::Failure;
use super::input::InputMeter;
use super::methods::{self, ServedBy, Traffic, spec_of};
use super::{clients, forwarding, telemetry};
use crate::group::group_context::GroupContext;
use crate::group::process_context::ProcessContext;
use crate::limits::{
    CLIENT_ID_LEN_MAX, GRPC_CALLS_MAX, GRPC_ENVELOPE_BYTES, GRPC_REQUEST_BYTES_MAX, GRPC_STRANGER_CALLS_MAX,
};
use crate::network::grpc_connection::{ConnectionState, GrpcConnection};

/// Returns the running brokers of a node.
pub(crate) type NodeGroups = Box<dyn Fn() -> Vec<Arc<GroupContext>> + Send + Sync>;

/// Serves the calls of one connection.
pub(super) struct Service {
    pub(super) home: Arc<GroupContext>,
    pub(super) node_groups: Option<NodeGroups>,
    pub(super) connection: Arc<GrpcConnection>,
}

/// Counts a call as open until its response has been sent.
struct OpenCall(Arc<ProcessContext>, Arc<GrpcConnection>);

impl Drop for OpenCall {
    fn drop(&mut self) {
        self.0.grpc_calls.sub(1);
        self.1.open_calls.sub(1);
    }
}

impl Service {
    /// Returns the brokers that a shared port serves; none for a broker's own port.
    pub(super) fn groups(&self) -> Vec<Arc<GroupContext>> {
        self.node_groups.as_ref().map(|groups| groups()).unwrap_or_default()
    }

    pub(super) fn serve_call(
        self: Arc<Self>,
        request: http::Request<Incoming>,
    ) -> impl Future<Output = Response> + use<> {
        let method = Method::from_path(request.uri().path());
        let (metadata, body) = (Metadata::from_headers(request.headers()), request.into_body());
        let unknown = || {
            RpcStatus::unimplemented("this port serves only apache.rocketmq.v2.MessagingService over HTTP/2")
        };
        let admitted = method.ok_or_else(unknown).and_then(|method| Ok((method, self.open_call()?)));
        async move {
            let (method, open) = match admitted {
                Ok(admitted) => admitted,
                Err(status) => return framing::error_response(status),
            };
            let response = match self.respond(method, metadata, body).await {
                Ok(response) => response,
                Err(status) => return framing::error_response(status),
            };
            // The connection's task may still be writing on another thread, and the user may have lost the right to this answer.
            if self.connection.has_reached(ConnectionState::Closed) {
                return framing::error_response(RpcStatus::unavailable(
                    "the broker has closed this connection",
                ));
            }
            let count = move |frame: hyper::body::Frame<Bytes>| {
                let OpenCall(_, connection) = &open;
                frame.map_data(|bytes| connection.count_as_output(bytes))
            };
            response.map(|body| ResponseBody::new(body.map_frame(count)))
        }
    }

    fn open_call(&self) -> Result<OpenCall, RpcStatus> {
        let (process, connection) = (&self.home.process, &self.connection);
        connection.active_ms.store(process.uptime_ms(), Ordering::Relaxed);
        let (of_all, own) = (process.grpc_calls.add(1), connection.open_calls.add(1));
        let open = OpenCall(process.clone(), connection.clone());
        let is_stranger =
            self.home.enforced_access().is_some() && !connection.is_authenticated.load(Ordering::Relaxed);
        // Strangers get half of the limit, so that they cannot keep users out.
        if of_all > GRPC_CALLS_MAX
            || is_stranger && (own > GRPC_STRANGER_CALLS_MAX || of_all > GRPC_CALLS_MAX / 2)
        {
            return Err(RpcStatus::resource_exhausted(format!(
                "{of_all} calls are open, {own} of them on this connection: try again later"
            )));
        }
        Ok(open)
    }

    async fn respond(
        &self,
        method: Method,
        metadata: Metadata,
        body: Incoming,
    ) -> Result<Response, RpcStatus> {
        let mut call = Call {
            context: self.home.clone(),
            metadata,
            peer: self.connection.peer,
            connection_id: self.connection.id,
            origin: Origin::Client(self.connection.clone()),
            began: Instant::now(),
            answers: AnswerReport::default(),
            charged_bytes: 0,
            is_address_own: self.node_groups.as_ref().is_none_or(|groups| groups().len() == 1),
        };
        let (caller, meter) = (identify(&call, method), InputMeter::new(&self.home.process));
        let caller = match caller {
            Ok(caller) if method == Method::Telemetry => {
                return Ok(telemetry::start(call, caller, (meter, body)));
            }
            Ok(caller) => caller,
            Err(failure) if method == Method::Telemetry => return Err(telemetry::stream_error(&failure)),
            Err(failure) => return Ok(self.refuse_unread(method, &failure)),
        };
        let bytes_max = match spec_of(method).traffic {
            Traffic::Sends => self.home.process.limits.frame_bytes.saturating_sub(GRPC_ENVELOPE_BYTES),
            Traffic::None | Traffic::Polls => GRPC_REQUEST_BYTES_MAX,
        };
        let encoded = Box::pin(meter.read_message(body, bytes_max)).await?;
        let request = match Request::decode(method, encoded.clone()) {
            Ok(request) => request,
            Err(status) => return Ok(self.refuse_unread(method, &status.into())),
        };
        let mut brokers = self.brokers_for(&request).into_iter();
        let result = loop {
            call.context = brokers.next().unwrap_or(call.context);
            match self.execute(&mut call, &caller, (method, &request, &encoded)).await {
                // The id of a transaction names no broker, so each one with the topic is asked.
                Err(failure) if failure.code == Code::InvalidTransactionId && brokers.len() > 0 => {}
                result => break result,
            }
        };
        Ok(response_with(result.unwrap_or_else(|failure| {
            count_failure(&call.context, method, &failure);
            vec![request.failure_response(failure.status())]
        })))
    }

    fn refuse_unread(&self, method: Method, failure: &Failure) -> Response {
        count_failure(&self.home, method, failure);
        response_with(vec![pb::StatusResponse { status: Some(failure.status()) }.encode_to_vec().into()])
    }

    /// Returns the brokers of this node that a request on a shared port may be meant for.
    fn brokers_for(&self, request: &Request) -> Vec<Arc<GroupContext>> {
        let mut brokers = self.groups();
        if brokers.len() > 1 {
            match named_broker(request) {
                Some(name) => brokers.retain(|broker| broker.config.broker_name == name),
                None => brokers.retain(|broker| broker.state.topics.has(request.topic())),
            }
        }
        brokers
    }

    async fn execute(
        &self,
        call: &mut Call,
        caller: &Caller,
        (method, request, encoded): (Method, &Request, &Bytes),
    ) -> CallResult {
        let (spec, connection) = (spec_of(method), &self.connection);
        caller.authorize(call, request)?;
        let last_receive = clients::record_call(call, request)?;
        if spec.served_by == ServedBy::Any {
            return methods::handle(call, request).await;
        }
        let output = if spec.traffic == Traffic::None {
            0
        } else {
            connection.uncharged_output.swap(0, Ordering::Relaxed)
        };
        call.charged_bytes = encoded.len() as u64 + output;
        let at_leader = forwarding::execute_at_leader(call, caller, (method, request, encoded));
        let result = if spec.traffic == Traffic::Polls {
            tokio::select! {
                biased;
                result = at_leader => result,
                () = connection.wait_for(ConnectionState::Ending) => Err(Failure::interrupted()),
            }
        } else {
            at_leader.await
        };
        match (&result, last_receive) {
            (Ok(answer), Some(receive)) => receive.set_answered(answer.len()),
            (Err(failure), _) if failure.code == Code::TooManyRequests => {
                connection.uncharged_output.fetch_add(output, Ordering::Relaxed);
            }
            _ => {}
        }
        result
    }
}

fn identify(call: &Call, method: Method) -> Result<Caller, Failure> {
    if call.metadata.client_id.trim().is_empty() || call.metadata.client_id.len() > CLIENT_ID_LEN_MAX {
        let reason =
            format!("every call needs the header x-mq-client-id, with at most {CLIENT_ID_LEN_MAX} bytes");
        return Err(Failure::new(Code::ClientIdRequired, reason));
    }
    Caller::authenticate(call, method)
}

fn named_broker(request: &Request) -> Option<String> {
    let handle = match request {
        Request::RecallMessage(request) => {
            return Some(RecallHandle::decode(&request.recall_handle)?.broker_name);
        }
        Request::AckMessage(request) => &request.entries.first()?.receipt_handle,
        Request::ChangeInvisibleDuration(request) => &request.receipt_handle,
        Request::ForwardMessageToDeadLetterQueue(request) => &request.receipt_handle,
        _ => return Some(request.queue()?.broker.as_ref()?.name.clone()),
    };
    Some(ReceiptHandle::parse(handle)?.broker_name.to_owned())
}

fn response_with(answer: Answer) -> Response {
    framing::response(stream::iter(answer.into_iter().map(Ok)))
}

fn count_failure(context: &GroupContext, method: Method, failure: &Failure) {
    let is_send = method == Method::SendMessage;
    context.stats.count_put_failed(is_send.into());
    if failure.code != Code::MessageNotFound {
        context.stats.count_refusal_reason(is_send, failure.reason, 1);
    }
}
