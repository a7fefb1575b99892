//! Passes a subscription to lite topics on to the other brokers of their parent. A client sends it only to
//! the address in its configuration, but receives from every broker.

use std::time::Duration;

use futures_util::future::{join_all, select_ok};
use raftmq_grpc::pb::{self, Code};
use raftmq_grpc::{Connection, Metadata, Method, name_of};
use raftmq_remoting::body::BrokerData;
use tokio::time::timeout;

use super::call::{Call, CallResult, answer_ok};

/// A relayed call has this as its language, so that it goes no further.
const RELAY_LANGUAGE: &str = "BROKER";
/// Clients wait for 3 s. A broker that takes longer gets the subscription with the client's next whole list.
const RELAY_TIME_MAX: Duration = Duration::from_secs(2);

/// Returns the answer for all brokers, given this one's.
pub(super) async fn relay(
    call: &Call,
    request: &pb::SyncLiteSubscriptionRequest,
    own: CallResult,
) -> CallResult {
    let context = &call.context;
    let parent = name_of(&request.topic);
    if call.metadata.language == RELAY_LANGUAGE || own.is_err() && context.state.topics.has(parent) {
        return own;
    }
    let name_servers = context.registration_status.addresses();
    let route = context.other_groups.route(&name_servers, &*context.process.world.network, parent).await;
    let route = route.unwrap_or_default();
    let others = route.broker_datas.iter().filter(|other| other.broker_name != context.config.broker_name);
    let answers = join_all(others.map(|other| timeout(RELAY_TIME_MAX, ask(call, other, request)))).await;
    let mut result = own;
    for status in answers.into_iter().flatten().flatten() {
        match status.code() {
            Code::Ok => result = answer_ok(),
            // The route may be some seconds old.
            Code::TopicNotFound => {}
            _ => return Err(status.into()),
        }
    }
    result
}

/// The other broker checks the client's own signature. Returns `None` if none of its members answers.
async fn ask(
    call: &Call,
    broker: &BrokerData,
    request: &pb::SyncLiteSubscriptionRequest,
) -> Option<pb::Status> {
    let network = &*call.context.process.world.network;
    let addresses = Some(&broker.broker_addrs).filter(|addresses| !addresses.is_empty())?;
    let attempts = addresses.values().map(|address| Box::pin(Connection::connect(network, address, "")));
    let (mut connection, _) = select_ok(attempts).await.ok()?;
    connection.metadata = Metadata { language: RELAY_LANGUAGE.to_owned(), ..call.metadata.clone() };
    let status =
        connection.call::<pb::StatusResponse>(Method::SyncLiteSubscription, request).await.ok()?.status?;
    Some(pb::Status { message: format!("{}: {}", broker.broker_name, status.message), ..status })
}
