//! A *leg* continues a client's connection to a further broker group. That broker group sees a connection of the client itself: it
//! checks the login, registers the client, and notices when the client is gone.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt, TryStreamExt};
use raftmq_grpc::framing::{RpcCode, RpcStatus};
use raftmq_grpc::pb::{self, Code};
use raftmq_grpc::{Connection, Method, ProtoMessage};
use tokio::time::{Instant, sleep, timeout};

use super::authorization::Caller;
use super::call::{Answer, Call, CallResult, Origin};
use super::execution::{Received, execute};
use super::failure::Failure;
use super::methods::{Traffic, spec_of};
use super::telemetry::{self, Commands};
use super::uplink::Greeting;
use super::{clients, health};
use crate::group::group_context::GroupContext;
use crate::group::process_context::ProcessContext;
use crate::network::grpc_connection::ConnectionState::{Closed, Ending};
use crate::network::grpc_connection::GrpcConnection;
use crate::network::pieces::Piece;

/// A call of this path tells the end of an uplink that the client has got the answer to its only call.
pub(super) const ONLY_ANSWER_PATH: &str = "/raftmq.Uplink/OnlyAnswerArrived";
/// A member is asked whether it still serves once a call has waited this long.
const PROBE_INTERVAL: Duration = Duration::from_millis(700);
/// The same for a call that waits for messages.
const POLL_PROBE_INTERVAL: Duration = Duration::from_secs(3);
const PROBE_PATIENCE: Duration = Duration::from_secs(1);

pub(super) struct Leg {
    /// A leg that is ending gets no further calls.
    pub(super) state: Arc<GrpcConnection>,
    way: Way,
    /// The time of the last probe, which all waiting calls share.
    probed_at: tokio::sync::Mutex<Instant>,
}

enum Way {
    Local(Weak<GroupContext>),
    Uplink(Box<Connection>),
}

/// Returns true if the leg has ended because its client had only one call.
async fn wait_for_end(leg: &GrpcConnection, client: &GrpcConnection) -> bool {
    tokio::select! {
        biased;
        () = leg.wait_for(Ending) => false,
        () = client.wait_for(Closed) => client.was_for_one_call.load(Ordering::Relaxed),
    }
}

impl Leg {
    pub(super) fn to_local(context: Arc<GroupContext>, client: Arc<GrpcConnection>) -> Self {
        let state = context.process.open_grpc_connection(client.peer, client.is_encrypted);
        context.grpc_clients.add_connection(state.clone());
        let leg = Self {
            state: state.clone(),
            way: Way::Local(Arc::downgrade(&context)),
            probed_at: Instant::now().into(),
        };
        raftmq_world::spawn(async move {
            if !context.replica.is_stopping() {
                state.was_for_one_call.store(wait_for_end(&state, &client).await, Ordering::Relaxed);
            }
            clients::remove_connection(&context, &state);
        });
        leg
    }

    pub(super) async fn to_remote(
        process: &ProcessContext,
        broker: &str,
        client: Arc<GrpcConnection>,
    ) -> Option<Self> {
        let greeting = Greeting::new(process, client.peer, client.is_encrypted, Some(broker));
        let (stream, address) = greeting.connect(process).await?;
        let uplink = Connection::over(stream, &address).await.ok()?;
        let state = process.open_grpc_connection(client.peer, client.is_encrypted);
        let leg = Self {
            state: state.clone(),
            way: Way::Uplink(uplink.clone().into()),
            probed_at: Instant::now().into(),
        };
        raftmq_world::spawn(async move {
            if wait_for_end(&state, &client).await {
                // Without this report, the answer's messages only come again.
                let _ = timeout(PROBE_PATIENCE, uplink.open_path(ONLY_ANSWER_PATH, stream::empty())).await;
            }
            state.advance_to(Ending);
        });
        Some(leg)
    }

    /// Returns `None` if the leg has ended without a result. The call may have had its effect.
    pub(super) async fn execute(&self, call: &Call, received: &Received) -> Option<CallResult> {
        let polls = spec_of(received.method).traffic == Traffic::Polls;
        let result = async {
            match &self.way {
                Way::Local(context) => {
                    let mut call = self.local_call(call, context)?;
                    Some(match Caller::authenticate(&call, received.method) {
                        Ok(caller) => execute(&mut call, &caller, &self.state, received).await,
                        Err(failure) => Err(failure),
                    })
                }
                Way::Uplink(uplink) => tokio::select! {
                    biased;
                    result = relay(uplink, call, received, polls) => result,
                    () = self.watch(uplink, if polls { POLL_PROBE_INTERVAL } else { PROBE_INTERVAL }) => None,
                },
            }
        };
        let result = tokio::select! {
            biased;
            // The user may have lost the right to the answer.
            () = self.state.wait_for(Closed) => None,
            result = result => result,
        };
        if result.is_none() {
            self.state.advance_to(Ending);
        }
        result
    }

    /// Returns when the member no longer serves. Its host may be lost or cut off, which ends no connection.
    async fn watch(&self, uplink: &Connection, interval: Duration) {
        loop {
            sleep(interval).await;
            let mut probed_at = self.probed_at.lock().await;
            if probed_at.elapsed() >= interval {
                if timeout(PROBE_PATIENCE, health::is_serving(uplink)).await != Ok(true) {
                    return self.state.advance_to(Closed);
                }
                *probed_at = Instant::now();
            }
        }
    }

    pub(super) async fn open_telemetry(
        &self,
        call: &Call,
        input: BoxStream<'static, Bytes>,
    ) -> Option<Commands> {
        match &self.way {
            Way::Local(context) => {
                let call = self.local_call(call, context)?;
                let caller = Caller::authenticate(&call, Method::Telemetry).ok()?;
                Some(telemetry::start(call, caller, input.map(Ok).boxed()))
            }
            Way::Uplink(uplink) => {
                let opened = on_behalf_of(call, uplink).open(Method::Telemetry, input).await;
                if opened.as_ref().is_err_and(|status| status.code() == RpcCode::Unavailable) {
                    self.state.advance_to(Ending);
                }
                Some(opened.ok()?.boxed())
            }
        }
    }

    fn local_call(&self, call: &Call, context: &Weak<GroupContext>) -> Option<Call> {
        let origin = Origin::Client(self.state.clone());
        Some(Call { context: context.upgrade()?, connection_id: self.state.id, origin, ..call.clone() })
    }
}

fn on_behalf_of(call: &Call, uplink: &Connection) -> Connection {
    let mut uplink = uplink.clone();
    uplink.metadata = call.onward_metadata();
    uplink
}

async fn relay(uplink: &Connection, call: &Call, received: &Received, polls: bool) -> Option<CallResult> {
    let exchange = async {
        if polls {
            call.wait_to_write().await;
        }
        let responses = on_behalf_of(call, uplink)
            .open(received.method, stream::iter([received.encoded.clone()]))
            .await?;
        responses.map_ok(|head| Piece { head, record: None }).try_collect().await
    };
    let answer: Result<Answer, RpcStatus> = exchange.await;
    match answer {
        // The answer cannot wait without its memory. Its messages come again, like those of a lost connection.
        Ok(_) if polls && call.outlet.admit().is_err() => None,
        Ok(answer) => Some(failure_in(&answer).map_or(Ok(answer), Err)),
        Err(status) if status.code() == RpcCode::ResourceExhausted => {
            Some(Err(Failure::new(Code::TooManyRequests, status.message().to_owned())))
        }
        Err(_) => None,
    }
}

/// The answer to a call that has failed as a whole has nothing but its status.
fn failure_in(answer: &[Piece]) -> Option<Failure> {
    let [Piece { head, .. }] = answer else { return None };
    let response =
        pb::StatusResponse::decode(head.clone()).ok().filter(|bare| bare.encoded_len() == head.len())?;
    response.status.filter(|status| status.code() != Code::Ok).map(Failure::from)
}
