//! Asks a consumer for its subscriptions if its pull uses a newer version than its heartbeats have reported.
//!
//! A Java client raises its subscription version when a topic's queues change. It then sends a heartbeat, unless it is still
//! sending an earlier one to other brokers. In that case all its pulls would be refused until the next heartbeat, for up to 30 s.
//! Serving them with the old subscription would lose messages that only the new one selects. So the broker asks the client for
//! its subscriptions, treats the answer like a heartbeat, and makes the pulls wait until then.
//!
//! A client is not asked if it is not registered in its consumer group, because the answer lacks the client id needed to register
//! it. Nor is it asked if another consumer's heartbeat has removed its subscription, because the two consumers would then
//! overwrite each other's subscriptions every second.

use std::sync::Arc;
use std::time::Duration;

use raftmq_broker::clients::{Client, Connection, ConsumerData};
use raftmq_remoting::body::RunningSubscriptions;
use raftmq_remoting::codes::response;
use raftmq_remoting::header::PullHeader;
use raftmq_remoting::{Command, fastjson};
use serde::de::DeserializeOwned;

use crate::bodies::subscription_from;
use crate::group::group_context::GroupContext;
use crate::group::heartbeats::{join_consumer_group, may_subscribe};
use crate::group::subscription_refreshes::EnqueueOutcome;
use crate::limits::{HEARTBEAT_BYTES_MAX, SUBSCRIPTION_REFRESH_TIMEOUT};
use crate::network::calls::running_info_request;
use crate::network::channel::Channel;
use crate::network::client_connection::ClientConnection;
use crate::remoting::handlers::call_consumer::RUNNING_INFO_VERSION_MIN;
use crate::remoting::handlers::pull::{log_subscription_refusal, serve_pull};
use crate::reply::Refusal;

/// Handles a pull. The answer is appended to the channel's output now or when messages arrive, and the caller has to flush it.
/// `before_waiting` is called before this function waits for anything, so that the caller can flush the work of earlier requests.
pub(crate) async fn pull(
    context: &Arc<GroupContext>,
    channel: &Arc<Channel>,
    command: &Command,
    before_waiting: impl FnMut(),
) -> Result<(), Refusal> {
    match serve_pull(context, channel, command, before_waiting).await {
        Err(refusal)
            if refusal.code == response::SUBSCRIPTION_NOT_LATEST
                && !command.is_oneway()
                && wait_for_refresh(context, channel, command) =>
        {
            Ok(())
        }
        outcome => {
            outcome.inspect_err(|refusal| log_subscription_refusal(context, channel, command, refusal))
        }
    }
}

/// Queues a pull to be served once its client has reported its subscriptions, and spawns a task to ask the client unless one is
/// running. Returns false if the pull has to be refused instead.
fn wait_for_refresh(context: &Arc<GroupContext>, channel: &Arc<Channel>, command: &Command) -> bool {
    let Ok(header) = PullHeader::decode(command) else { return false };
    let group = header.consumer_group.to_string();
    let Some((client, _)) = context.broker.clients().member(&group, channel.id) else { return false };
    if client.version < RUNNING_INFO_VERSION_MIN {
        return false;
    }
    // Copy only the needed fields, so that the waiting pull does not keep the whole receive buffer alive.
    let ext = PullHeader { subscription: None, expression_type: None, ..header }.to_ext();
    let pull = Command { ext, body: bytes::Bytes::new(), remark: None, ..command.clone() };
    match context.subscription_refreshes.enqueue(channel.id, &group, pull, context.process.uptime_ms()) {
        EnqueueOutcome::Full => return false,
        EnqueueOutcome::Queued => {}
        EnqueueOutcome::First(delay_ms) => {
            let context = context.clone();
            let channel = channel.clone();
            let signed = command.with_own_memory();
            raftmq_world::spawn(async move {
                tokio::time::sleep(Duration::from_millis(delay_ms)).await;
                refresh_and_serve(&context, &channel, &signed, &client, &group).await;
            });
        }
    }
    true
}

/// Asks a client for its subscriptions, and then serves or refuses the pulls that have waited for the answer.
async fn refresh_and_serve(
    context: &Arc<GroupContext>,
    channel: &Arc<Channel>,
    first_pull: &Command,
    client: &Client<ClientConnection>,
    group: &str,
) {
    context.subscription_refreshes.record_request(channel.id, group, context.process.uptime_ms());
    match refresh_subscriptions(context, channel, first_pull, client, group).await {
        Ok(()) => tracing::debug!(group, client = %client.id, "a client was asked for its subscriptions"),
        Err(error) => {
            tracing::debug!(group, client = %client.id, error, "a client has not reported its subscriptions")
        }
    }
    for pull in context.subscription_refreshes.take_pulls(channel.id, group) {
        let outcome = serve_pull(context, channel, &pull, || channel.flush()).await;
        if let Err(refusal) = outcome {
            log_subscription_refusal(context, channel, &pull, &refusal);
            channel.append(|out| refusal.write(out, pull.serialization, pull.opaque));
        }
    }
    channel.flush();
}

/// Asks a client for its subscriptions in a group, and registers them.
async fn refresh_subscriptions(
    context: &GroupContext,
    channel: &Channel,
    pull: &Command,
    client: &Client<ClientConnection>,
    group: &str,
) -> Result<(), String> {
    let running: RunningSubscriptions = ask_running_info(client, group).await?;
    if running.subscription_set.is_empty() {
        return Err("the answer contains no subscriptions".to_owned());
    }
    if !may_subscribe(context, channel, pull, group, &running.subscription_set) {
        return Err("its user may not consume all of these topics".to_owned());
    }
    // The client may have left the group meanwhile.
    let member = context
        .broker
        .clients()
        .member(group, client.connection.id())
        .ok_or("the client has left the consumer group")?;
    let subscriptions = running.subscription_set.iter().map(subscription_from).collect();
    let consumer = ConsumerData { subscriptions, ..member.1 };
    join_consumer_group(context, &consumer, false, &member.0).map_err(|refusal| refusal.remark.into_owned())
}

/// Asks a consumer how it runs, and returns the part of the answer that `T` names.
pub(super) async fn ask_running_info<T: DeserializeOwned>(
    client: &Client<ClientConnection>,
    group: &str,
) -> Result<T, String> {
    let request = running_info_request(group, &client.id);
    let answer = client
        .connection
        .call(request, SUBSCRIPTION_REFRESH_TIMEOUT)
        .await
        .map_err(|error| error.to_string())?;
    let code = answer.code;
    let len = answer.body.len();
    if code != response::SUCCESS || len > HEARTBEAT_BYTES_MAX {
        return Err(format!("code {code} with {len} bytes: {}", answer.remark.unwrap_or_default()));
    }
    fastjson::parse(&answer.body).map_err(|error| error.to_string())
}
