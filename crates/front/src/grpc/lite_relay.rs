//! Passes a subscription to lite topics on to the other brokers of their parent. A client sends it only to
//! the address in its configuration, but receives from every broker.
//! They check it first, as neither an eviction nor a move of offsets can be undone after a refusal.
//!
//! All brokers have to see the takeovers of an exclusive group in one order. So these go to the leader of the
//! parent's first broker, which applies and relays one at a time.

use std::time::Duration;

use futures_util::future::{join_all, select_ok};
use raftmq_grpc::pb::{self, Code, LiteSubscriptionAction};
use raftmq_grpc::{Connection, Metadata, Method, name_of};
use raftmq_remoting::body::BrokerData;
use raftmq_world::hash::hash_of;
use tokio::time::timeout;

use super::call::{Call, CallResult, answer_ok};
use super::failure::Failure;

/// A relayed call has this as its language, so that it goes no further.
const RELAY_LANGUAGE: &str = "BROKER";
/// The same for a call that is only checked.
pub(super) const CHECK_LANGUAGE: &str = "BROKER_CHECK";
/// The same for a call that the first broker's leader relays in its turn.
pub(super) const ORDER_LANGUAGE: &str = "BROKER_ORDER";
/// Clients wait for 3 s, which has to cover the check and the relay. A broker that takes longer gets the
/// subscription with the client's next whole list.
const ANSWER_TIME_MAX: Duration = Duration::from_millis(1200);
/// The first broker has this long for a takeover, including the wait for its turn.
const TURN_TIME_MAX: Duration = Duration::from_secs(10);

/// Fails if another broker would refuse the subscription. No broker can keep a client from unsubscribing.
/// Returns true if the first broker has made the change everywhere, so that nothing is left to do.
pub(super) async fn check_and_delegate(
    call: &Call,
    request: &pb::SyncLiteSubscriptionRequest,
) -> Result<bool, Failure> {
    let adds =
        matches!(request.action(), LiteSubscriptionAction::PartialAdd | LiteSubscriptionAction::CompleteAdd);
    if !adds || is_from_broker(call) {
        return Ok(false);
    }
    let state = &call.context.state;
    let (own, mut brokers) = own_and_other_brokers(call, request).await;
    let is_route_stale = own.is_empty() && state.topics.has(name_of(&request.topic));
    let group = state.groups.get(name_of(&request.group));
    let may_be_exclusive = group.is_none_or(|group| group.lite().is_none_or(|lite| lite.is_exclusive));
    let needs_order = may_be_exclusive && !brokers.is_empty() && !is_route_stale;
    if needs_order {
        brokers.extend(own);
    }
    // A broker that is busy or has no leader must not keep the others from serving.
    let is_refusal = |status: &pb::Status| {
        (Code::BadRequest as i32..Code::InternalServerError as i32).contains(&status.code)
            && !matches!(status.code(), Code::TopicNotFound | Code::TooManyRequests)
    };
    let answers = ask_all(call, &brokers, request, CHECK_LANGUAGE).await;
    let are_all_ready = answers.iter().filter(|status| status.code() == Code::Ok).count() == brokers.len();
    if let Some(status) = answers.into_iter().find(is_refusal) {
        return Err(status.into());
    }
    // A silent broker would prolong every turn, until all clients of the group time out.
    let first = brokers.iter().min_by_key(|broker| &broker.broker_name);
    let Some(first) = first.filter(|_| needs_order && are_all_ready) else { return Ok(false) };
    match timeout(TURN_TIME_MAX, ask(call, first, request, ORDER_LANGUAGE)).await {
        Ok(Some(status)) if status.code() == Code::Ok => Ok(true),
        Ok(Some(status)) => Err(status.into()),
        _ => {
            let reason =
                format!("cannot subscribe, because {} does not answer: subscribe again", first.broker_name);
            Err(Failure::new(Code::InternalServerError, reason))
        }
    }
}

pub(super) fn is_from_broker(call: &Call) -> bool {
    [RELAY_LANGUAGE, CHECK_LANGUAGE, ORDER_LANGUAGE].contains(&call.metadata.language.as_str())
}

/// Waits until the earlier takeovers of a group have reached all brokers.
pub(super) async fn take_turn<'a>(call: &'a Call, group: &str) -> tokio::sync::MutexGuard<'a, ()> {
    let turns = &call.context.lite_relay_turns;
    turns[hash_of(group) as usize % turns.len()].lock().await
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
    let (_, others) = own_and_other_brokers(call, request).await;
    for status in ask_all(call, &others, request, RELAY_LANGUAGE).await {
        match status.code() {
            Code::Ok => result = answer_ok(),
            // The route may be some seconds old.
            Code::TopicNotFound => {}
            _ => return Err(status.into()),
        }
    }
    result
}

/// Splits the brokers in the parent's route.
async fn own_and_other_brokers(
    call: &Call,
    request: &pb::SyncLiteSubscriptionRequest,
) -> (Vec<BrokerData>, Vec<BrokerData>) {
    let context = &call.context;
    let route = context.route_of(name_of(&request.topic)).await;
    route.broker_datas.iter().cloned().partition(|broker| broker.broker_name == context.config.broker_name)
}

/// Returns the answers that come in time.
async fn ask_all(
    call: &Call,
    brokers: &[BrokerData],
    request: &pb::SyncLiteSubscriptionRequest,
    language: &str,
) -> Vec<pb::Status> {
    let answers =
        join_all(brokers.iter().map(|other| timeout(ANSWER_TIME_MAX, ask(call, other, request, language))))
            .await;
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
    let send = async |connection: &mut Connection, language: &str| {
        connection.metadata = Metadata { language: language.to_owned(), ..call.metadata.clone() };
        connection.call::<pb::StatusResponse>(Method::SyncLiteSubscription, request).await.ok()?.status
    };
    // A member that hangs still takes connections. A check changes nothing, so all members can get one.
    let check = async |address: &str| {
        let mut connection = Connection::connect(network, address, "").await.map_err(|_| None)?;
        let status = send(&mut connection, CHECK_LANGUAGE).await.ok_or(None)?;
        if status.code < Code::InternalServerError as i32 {
            Ok((connection, status))
        } else {
            Err(Some(status))
        }
    };
    let checks: Vec<_> = addresses.values().map(|address| Box::pin(check(address))).collect();
    let status = match select_ok(checks).await.map(|(first, _)| first) {
        Ok((_, status)) if language == CHECK_LANGUAGE => status,
        Ok((mut connection, _)) => send(&mut connection, language).await?,
        Err(status) => status?,
    };
    Some(pb::Status { message: format!("{}: {}", broker.broker_name, status.message), ..status })
}
