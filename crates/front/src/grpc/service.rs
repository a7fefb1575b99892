//! Serves one call, from its headers to its response. Only a call that breaks the rules of gRPC itself gets a gRPC error. All others
//! get a status in their response, because the Go client closes its connection after some gRPC errors.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use http_body_util::BodyExt;
use hyper::body::Incoming;
use raftmq_broker::consume::pop::AnswerReport;
use raftmq_grpc::framing::{self, Response, ResponseBody, RpcStatus};
use raftmq_grpc::pb::{self, Code};
use raftmq_grpc::{Metadata, Method, ProtoMessage, ReceiptHandle, Request};
use raftmq_remoting::header::RecallHandle;
use tokio::time::Instant;

use super::authorization::Caller;
use super::call::{Call, CallResult, Origin, answer_ok, holder_of};
use super::clients::OpenReceive;
use super::failure::Failure;
use super::health::{HEALTH_REQUEST_BYTES_MAX, HealthMethod};
use super::input::InputMeter;
use super::methods::{self, ServedBy, Traffic, spec_of};
use super::output::response_with;
use super::{clients, forwarding, lite_relay, spelled_names, telemetry};
use crate::group::group_context::GroupContext;
use crate::limits::{
    CLIENT_ID_LEN_MAX, GRPC_ENVELOPE_BYTES, GRPC_REQUEST_BYTES_MAX, GRPC_STRANGER_CALLS_MAX,
};
use crate::network::grpc_connection::{ConnectionState, GrpcConnection};
use crate::network::grpc_outlet::Outlet;
use crate::network::pieces::Piece;
use crate::network::shares::{Budget, Claim, Holder};

/// Returns the running brokers of a node.
pub(crate) type NodeGroups = Box<dyn Fn() -> Vec<Arc<GroupContext>> + Send + Sync>;

/// Serves the calls of one connection.
pub(super) struct Service {
    pub(super) home: Arc<GroupContext>,
    pub(super) node_groups: Option<NodeGroups>,
    pub(super) connection: Arc<GrpcConnection>,
}

/// Counts a call as open until its response has been sent.
struct OpenCall {
    claim: Option<Claim>,
    connection: Arc<GrpcConnection>,
}

impl Drop for OpenCall {
    fn drop(&mut self) {
        self.connection.open_calls.sub(1);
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
        let health_method = HealthMethod::from_path(request.uri().path());
        let is_admin = request.uri().path().starts_with("/apache.rocketmq.v2.Admin/");
        let refusal = framing::refuse_format(request.headers()).map(Box::new);
        let metadata = Metadata::from_headers(request.headers());
        let body = request.into_body();
        let admitted = self.open_call();
        async move {
            let mut open = match (refusal, admitted) {
                (Some(refusal), _) => return *refusal,
                (None, Ok(open)) => open,
                (None, Err(status)) => return framing::error_response(status),
            };
            let response = match (method, health_method) {
                (Some(method), _) => self.respond(method, metadata, body, &mut open).await,
                (_, Some(method)) => Box::pin(self.report_health(method, body, &mut open)).await,
                _ if is_admin => Err(RpcStatus::unimplemented(
                    "the service Admin is not supported: use the raftmq command or the HTTP API",
                )),
                _ => Err(RpcStatus::unimplemented(
                    "this port serves only apache.rocketmq.v2.MessagingService over HTTP/2",
                )),
            };
            let response = match response {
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
                // The closure has to own the whole guard.
                let open = &open;
                // `response_with` has counted the responses of the other methods.
                if method == Some(Method::Telemetry) {
                    frame.map_data(|bytes| open.connection.count_as_output(bytes))
                } else {
                    frame
                }
            };
            response.map(|body| ResponseBody::new(body.map_frame(count)))
        }
    }

    fn open_call(&self) -> Result<OpenCall, RpcStatus> {
        let process = &self.home.process;
        let connection = &self.connection;
        connection.active_ms.store(process.uptime_ms(), Ordering::Relaxed);
        let own = connection.open_calls.add(1);
        let open = OpenCall { claim: None, connection: connection.clone() };
        let is_stranger =
            self.home.enforced_access().is_some() && !connection.is_authenticated.load(Ordering::Relaxed);
        if is_stranger && own > GRPC_STRANGER_CALLS_MAX {
            return Err(RpcStatus::resource_exhausted(format!(
                "the call is refused, because {own} calls are open on this connection without a login: \
                 try again later"
            )));
        }
        Ok(open)
    }

    fn holder_before_login(&self) -> Holder {
        let needs_login = self.home.enforced_access().is_some();
        if needs_login { Holder::Strangers } else { Holder::Address(self.connection.peer.ip()) }
    }

    /// Counts a call for the holder of `outlet`, and returns the meter for its request.
    fn admit(&self, open: &mut OpenCall, outlet: &Outlet) -> Result<Arc<InputMeter>, RpcStatus> {
        let admitted = outlet.admit().and_then(|()| outlet.account.try_claim(Budget::GrpcCalls, 1));
        open.claim = Some(admitted.map_err(|exceeded| RpcStatus::resource_exhausted(exceeded.to_string()))?);
        Ok(InputMeter::new(&self.home.process, &outlet.account))
    }

    async fn report_health(
        self: &Arc<Self>,
        method: HealthMethod,
        body: Incoming,
        open: &mut OpenCall,
    ) -> Result<Response, RpcStatus> {
        let meter = self.admit(open, &self.connection.outlet(self.holder_before_login()))?;
        let request = meter.read_message(body, HEALTH_REQUEST_BYTES_MAX).await?;
        let service = self.clone();
        let brokers = move || service.groups().into_iter().chain([service.home.clone()]).collect();
        let connection = self.connection.clone();
        method.respond(request, brokers, async move { connection.wait_for(ConnectionState::Ending).await })
    }

    async fn respond(
        &self,
        method: Method,
        metadata: Metadata,
        body: Incoming,
        open: &mut OpenCall,
    ) -> Result<Response, RpcStatus> {
        let mut call = Call {
            context: self.home.clone(),
            metadata,
            peer: self.connection.peer,
            connection_id: self.connection.id,
            origin: Origin::Client(self.connection.clone()),
            outlet: self.connection.outlet(self.holder_before_login()),
            began: Instant::now(),
            answers: AnswerReport::default(),
            charged_bytes: 0,
            is_address_own: self.node_groups.as_ref().is_none_or(|groups| groups().len() == 1),
        };
        let caller = self.identify(&mut call, method).await;
        let outlet = call.outlet.clone();
        let meter = self.admit(open, &outlet)?;
        let caller = match caller {
            Ok(caller) if method == Method::Telemetry => {
                return Ok(telemetry::start(call, caller, meter, body));
            }
            Ok(caller) => caller,
            Err(failure) if method == Method::Telemetry => return Err(telemetry::stream_error(&failure)),
            Err(failure) => return Ok(self.refuse_unread(&call, method, &failure)),
        };
        let bytes_max = match spec_of(method).traffic {
            Traffic::Sends => self.home.process.limits.frame_bytes.saturating_sub(GRPC_ENVELOPE_BYTES),
            Traffic::None | Traffic::Polls => GRPC_REQUEST_BYTES_MAX,
        };
        let mut encoded = Box::pin(meter.read_message(body, bytes_max)).await?;
        let mut request = match Request::decode(method, encoded.clone()) {
            Ok(request) => request,
            Err(status) => return Ok(self.refuse_unread(&call, method, &status.into())),
        };
        if let Request::SyncLiteSubscription(subscription) = &mut request
            && spelled_names::join_letters(&call.metadata, subscription)
        {
            encoded = subscription.encode_to_vec().into();
        }
        let mut brokers = self.brokers_for(&request).into_iter();
        let result = loop {
            call.context = brokers.next().unwrap_or(call.context);
            match self.execute(&mut call, &caller, method, &request, &encoded).await {
                // The id of a transaction names no broker, so each one with the topic is asked.
                Err(failure) if failure.code == Code::InvalidTransactionId && brokers.len() > 0 => {}
                result => break result,
            }
        };
        let answer = result.unwrap_or_else(|failure| {
            count_failure(&call.context, method, &failure);
            vec![Piece { head: request.failure_response(failure.status()), record: None }]
        });
        Ok(response_with(&answer, &outlet))
    }

    /// Checks who makes a call, which counts for that holder from then on.
    async fn identify(&self, call: &mut Call, method: Method) -> Result<Caller, Failure> {
        if call.metadata.client_id.trim().is_empty() || call.metadata.client_id.len() > CLIENT_ID_LEN_MAX {
            let reason =
                format!("every call needs the header x-mq-client-id, with at most {CLIENT_ID_LEN_MAX} bytes");
            return Err(Failure::new(Code::ClientIdRequired, reason));
        }
        let login = || Caller::authenticate(call, method);
        if self.home.enforced_access().is_none() {
            return login();
        }
        let name = call.metadata.access_key().unwrap_or_default();
        let claim_wait = || call.outlet.account.try_claim(Budget::GrpcCalls, 1).ok();
        let caller =
            self.connection.login_pauses.attempt(name, claim_wait, login).await.ok_or_else(|| {
                Failure::new(
                    Code::TooManyRequests,
                    "too many logins with this user name have failed: check the user's secret",
                )
            })??;
        call.outlet = self.connection.outlet(holder_of(&self.home, &call.metadata, call.peer));
        Ok(caller)
    }

    fn refuse_unread(&self, call: &Call, method: Method, failure: &Failure) -> Response {
        count_failure(&self.home, method, failure);
        let status = pb::StatusResponse { status: Some(failure.status()) };
        response_with(&[status.encode_to_vec().into()], &call.outlet)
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
        method: Method,
        request: &Request,
        encoded: &Bytes,
    ) -> CallResult {
        let spec = spec_of(method);
        let connection = &self.connection;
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

fn count_failure(context: &GroupContext, method: Method, failure: &Failure) {
    let is_send = method == Method::SendMessage;
    context.stats.count_put_failed(is_send.into());
    if failure.code != Code::MessageNotFound {
        context.stats.count_refusal_reason(is_send, failure.reason, 1);
    }
}
