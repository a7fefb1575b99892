//! Serves one call, from its headers to its response. Only a call that breaks the rules of gRPC itself gets a gRPC error. All others
//! get a status in their response, because the Go client closes its connection after some gRPC errors.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use futures_util::StreamExt;
use http_body_util::BodyExt;
use hyper::body::Incoming;
use raftmq_broker::consume::pop::AnswerReport;
use raftmq_grpc::framing::{self, Response, ResponseBody, RpcStatus};
use raftmq_grpc::pb::{self, Code};
use raftmq_grpc::{Metadata, Method, ProtoMessage, Request};
use tokio::time::Instant;

use super::authorization::Caller;
use super::call::{Call, Origin, holder_of};
use super::execution::{Received, execute};
use super::failure::Failure;
use super::gateway::Gateway;
use super::health::{HEALTH_REQUEST_BYTES_MAX, HealthMethod};
use super::input::InputMeter;
use super::leg::ONLY_ANSWER_PATH;
use super::methods::{Traffic, spec_of};
use super::output::response_with;
use super::{shared_telemetry, spelled_names, telemetry};
use crate::group::group_context::GroupContext;
use crate::group::neighbours::LocalGroups;
use crate::limits::{
    CLIENT_ID_LEN_MAX, GRPC_ENVELOPE_BYTES, GRPC_REQUEST_BYTES_MAX, GRPC_STRANGER_CALLS_MAX,
};
use crate::network::grpc_connection::{ConnectionState, GrpcConnection};
use crate::network::grpc_outlet::Outlet;
use crate::network::pieces::Piece;
use crate::network::shares::{Budget, Claim, Holder};

/// Serves the calls of one connection.
pub(super) struct Service {
    pub(super) port_group: Arc<GroupContext>,
    /// `None` on another node's uplink, whose calls are all for `port_group`.
    pub(super) gateway: Option<Gateway>,
    /// The node's members if the port belongs to all of them, and otherwise none.
    pub(super) port_owners: LocalGroups,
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
    pub(super) fn serve_call(
        self: Arc<Self>,
        request: http::Request<Incoming>,
    ) -> impl Future<Output = Response> + use<> {
        let method = Method::from_path(request.uri().path());
        let health_method = HealthMethod::from_path(request.uri().path());
        if self.gateway.is_none() && request.uri().path() == ONLY_ANSWER_PATH {
            self.connection.was_for_one_call.store(true, Ordering::Relaxed);
        }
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
        let process = &self.port_group.process;
        let connection = &self.connection;
        connection.active_ms.store(process.uptime_ms(), Ordering::Relaxed);
        let own = connection.open_calls.add(1);
        let open = OpenCall { claim: None, connection: connection.clone() };
        let is_stranger = self.port_group.enforced_access().is_some()
            && !connection.is_authenticated.load(Ordering::Relaxed);
        if is_stranger && own > GRPC_STRANGER_CALLS_MAX {
            return Err(RpcStatus::resource_exhausted(format!(
                "the call is refused, because {own} calls are open on this connection without a login: \
                 try again later"
            )));
        }
        Ok(open)
    }

    fn holder_before_login(&self) -> Holder {
        let needs_login = self.port_group.enforced_access().is_some();
        if needs_login { Holder::Strangers } else { Holder::Address(self.connection.peer.ip()) }
    }

    /// Counts a call for the holder of `outlet`, and returns the meter for its request.
    fn admit(&self, open: &mut OpenCall, outlet: &Outlet) -> Result<Arc<InputMeter>, RpcStatus> {
        let admitted = outlet.admit().and_then(|()| outlet.account.try_claim(Budget::GrpcCalls, 1));
        open.claim = Some(admitted.map_err(|exceeded| RpcStatus::resource_exhausted(exceeded.to_string()))?);
        Ok(InputMeter::new(&self.port_group.process, &outlet.account))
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
        let brokers =
            move || service.port_owners.running().into_iter().chain([service.port_group.clone()]).collect();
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
            context: self.port_group.clone(),
            metadata,
            peer: self.connection.peer,
            connection_id: self.connection.id,
            origin: Origin::Client(self.connection.clone()),
            outlet: self.connection.outlet(self.holder_before_login()),
            began: Instant::now(),
            answers: AnswerReport::default(),
            charged_bytes: 0,
        };
        let caller = self.identify(&mut call, method).await;
        let outlet = call.outlet.clone();
        let meter = self.admit(open, &outlet)?;
        let caller = match caller {
            Ok(caller) if method == Method::Telemetry => {
                let input =
                    meter.read_stream(body, GRPC_REQUEST_BYTES_MAX).inspect(move |_| meter.release()).boxed();
                return Ok(framing::response(match &self.gateway {
                    Some(gateway) => shared_telemetry::start(gateway.legs.clone(), call, caller, input),
                    None => telemetry::start(call, caller, input),
                }));
            }
            Ok(caller) => caller,
            Err(failure) if method == Method::Telemetry => return Err(telemetry::stream_error(&failure)),
            Err(failure) => return Ok(self.refuse_unread(&call, method, &failure)),
        };
        let bytes_max = match spec_of(method).traffic {
            Traffic::Sends => self.port_group.process.limits.frame_bytes.saturating_sub(GRPC_ENVELOPE_BYTES),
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
        let received = Received { method, request, encoded };
        let result =
            match self.gateway.as_ref().filter(|gateway| !gateway.is_for_entry(&call, &received.request)) {
                Some(gateway) => Box::pin(gateway.dispatch(&mut call, &caller, &received)).await,
                None => execute(&mut call, &caller, &self.connection, &received).await,
            };
        let result = match (result, &self.gateway) {
            (Err(failure), Some(gateway)) if failure.redirection().is_some() => {
                Box::pin(gateway.follow_redirection(&mut call, &caller, &received, &failure)).await
            }
            (result, _) => result,
        };
        let answer = result.unwrap_or_else(|failure| {
            count_failure(&call.context, method, &failure);
            vec![Piece { head: received.request.failure_response(failure.status()), record: None }]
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
        if self.port_group.enforced_access().is_none() {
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
        call.outlet = self.connection.outlet(holder_of(&self.port_group, &call.metadata, call.peer));
        Ok(caller)
    }

    fn refuse_unread(&self, call: &Call, method: Method, failure: &Failure) -> Response {
        count_failure(&self.port_group, method, failure);
        let status = pb::StatusResponse { status: Some(failure.status()) };
        response_with(&[status.encode_to_vec().into()], &call.outlet)
    }
}

fn count_failure(context: &GroupContext, method: Method, failure: &Failure) {
    if failure.redirection().is_some() || failure.code == Code::MessageNotFound {
        return;
    }
    let is_send = method == Method::SendMessage;
    context.stats.count_put_failed(is_send.into());
    context.stats.count_refusal_reason(is_send, failure.reason, 1);
}
