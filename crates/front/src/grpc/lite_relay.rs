//! Passes a subscription to lite topics on to the other brokers of their parent. A client sends it only to
//! the address in its configuration, but receives from every broker.
//! They check it first, as neither an eviction nor a move of offsets can be undone after a refusal.

use std::time::Duration;

use futures_util::future::{join_all, select_ok};
use raftmq_grpc::pb::{self, Code, LiteSubscriptionAction};
use raftmq_grpc::{Connection, Metadata, Method, name_of};
use raftmq_remoting::body::BrokerData;
use tokio::time::timeout;

use super::call::{Call, CallResult, answer_ok};
use super::failure::Failure;

/// A relayed call has this as its language, so that it goes no further.
const RELAY_LANGUAGE: &str = "BROKER";
/// The same for a call that is only checked.
pub(super) const CHECK_LANGUAGE: &str = "BROKER_CHECK";
/// Clients wait for 3 s, which has to cover the check and the relay. A broker that takes longer gets the
/// subscription with the client's next whole list.
const ANSWER_TIME_MAX: Duration = Duration::from_millis(1200);

/// Fails if another broker would refuse the subscription. No broker can keep a client from unsubscribing.
pub(super) async fn check(call: &Call, request: &pb::SyncLiteSubscriptionRequest) -> Result<(), Failure> {
    if !matches!(request.action(), LiteSubscriptionAction::PartialAdd | LiteSubscriptionAction::CompleteAdd) {
        return Ok(());
    }
    // A broker that is busy or has no leader must not keep the others from serving.
    let is_refusal = |status: &pb::Status| {
        (Code::BadRequest as i32..Code::InternalServerError as i32).contains(&status.code)
            && !matches!(status.code(), Code::TopicNotFound | Code::TooManyRequests)
    };
    match ask_others(call, request, CHECK_LANGUAGE).await.into_iter().find(is_refusal) {
        Some(status) => Err(status.into()),
        None => Ok(()),
    }
}

/// Returns the answer for all brokers, given this one's.
pub(super) async fn relay(
    call: &Call,
    request: &pb::SyncLiteSubscriptionRequest,
    own: CallResult,
) -> CallResult {
    if own.is_err() && call.context.state.topics.has(name_of(&request.topic)) {
        return own;
    }
    let mut result = own;
    for status in ask_others(call, request, RELAY_LANGUAGE).await {
        match status.code() {
            Code::Ok => result = answer_ok(),
            // The route may be some seconds old.
            Code::TopicNotFound => {}
            _ => return Err(status.into()),
        }
    }
    result
}

/// Returns the answers that come in time.
async fn ask_others(
    call: &Call,
    request: &pb::SyncLiteSubscriptionRequest,
    language: &str,
) -> Vec<pb::Status> {
    if [RELAY_LANGUAGE, CHECK_LANGUAGE].contains(&call.metadata.language.as_str()) {
        return Vec::new();
    }
    let context = &call.context;
    let parent = name_of(&request.topic);
    let name_servers = context.registration_status.addresses();
    let route = context.other_groups.route(&name_servers, &*context.process.world.network, parent).await;
    let route = route.unwrap_or_default();
    let others = route.broker_datas.iter().filter(|other| other.broker_name != context.config.broker_name);
    let answers =
        join_all(others.map(|other| timeout(ANSWER_TIME_MAX, ask(call, other, request, language)))).await;
    answers.into_iter().flatten().flatten().collect()
}

/// The other broker checks the client's own signature. Returns `None` if none of its members answers.
async fn ask(
    call: &Call,
    broker: &BrokerData,
    request: &pb::SyncLiteSubscriptionRequest,
    language: &str,
) -> Option<pb::Status> {
    let network = &*call.context.process.world.network;
    let addresses = Some(&broker.broker_addrs).filter(|addresses| !addresses.is_empty())?;
    let attempts = addresses.values().map(|address| Box::pin(Connection::connect(network, address, "")));
    let (mut connection, _) = select_ok(attempts).await.ok()?;
    connection.metadata = Metadata { language: language.to_owned(), ..call.metadata.clone() };
    let status =
        connection.call::<pb::StatusResponse>(Method::SyncLiteSubscription, request).await.ok()?.status?;
    Some(pb::Status { message: format!("{}: {}", broker.broker_name, status.message), ..status })
}
