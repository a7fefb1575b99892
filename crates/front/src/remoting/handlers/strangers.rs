//! Asks a client about a consumer that has not registered.
//!
//! Java sends no heartbeat when a lite pull consumer starts. If its client runs already, the next one comes up to 30 s later,
//! and a broadcasting consumer that stops before that would have no place under its client id.

use std::sync::Arc;

use raftmq_remoting::body::{ConsumeType, ConsumerData, MessageModel, RunningConsumer};
use raftmq_remoting::codes::response;
use raftmq_remoting::command::language;
use raftmq_remoting::header::{PullHeader, pull_flag};
use raftmq_remoting::{Command, fastjson};
use tokio::time::Instant;

use crate::bodies::consumer_from;
use crate::group::group_context::GroupContext;
use crate::group::heartbeats::{join_consumer_group, may_subscribe};
use crate::limits::{HEARTBEAT_BYTES_MAX, SUBSCRIPTION_REFRESH_TIMEOUT};
use crate::network::calls::running_info_request;
use crate::network::channel::Channel;

/// Every release of the Rust client begins its remark like this if it runs no consumer of the consumer group.
const NO_CONSUMER: &str = "this client has no consumer of";

async fn ask(context: &GroupContext, channel: &Arc<Channel>, group: &str) -> Option<Command> {
    // Clients require a client id here, but don't compare it with their own.
    let request = running_info_request(group, "unknown");
    context.mux_sessions.client_of(channel)?.call(request, SUBSCRIPTION_REFRESH_TIMEOUT).await.ok()
}

/// Returns true if a Rust client runs a push or lite pull consumer of a consumer group, or `None` if it has not said.
pub(super) async fn runs_member(context: &GroupContext, channel: &Arc<Channel>, group: &str) -> Option<bool> {
    let answer = ask(context, channel, group).await?;
    match answer.code {
        response::SYSTEM_ERROR => answer.remark?.starts_with(NO_CONSUMER).then_some(false),
        _ => Some(true),
    }
}

/// Registers the sender of a first pull in the background, if it broadcasts and its connection has a client id.
pub(super) fn introduce(
    context: &Arc<GroupContext>,
    channel: &Arc<Channel>,
    pull: &Command,
    header: &PullHeader<'_>,
) {
    let group = &*header.consumer_group;
    if pull.language == language::JAVA
        && header.sys_flag & pull_flag::LITE_PULL != 0
        && context.broker.keeps_broadcast_places()
        && context.broker.consumer_id(group, channel.id).is_none()
        && context.late_starts.begin_question(channel.id, group)
    {
        let stranger = Stranger {
            context: context.clone(),
            channel: channel.clone(),
            pull: pull.with_own_memory(),
            group: group.to_owned(),
            seen_at: Instant::now(),
        };
        raftmq_world::spawn(stranger.register());
    }
}

struct Stranger {
    context: Arc<GroupContext>,
    channel: Arc<Channel>,
    pull: Command,
    group: String,
    seen_at: Instant,
}

impl Stranger {
    /// Returns `None` if the registration is left to the consumer's heartbeat.
    async fn register(self) -> Option<()> {
        let Self { context, channel, group, .. } = &self;
        let answer =
            ask(context, channel, group).await.filter(|answer| answer.body.len() <= HEARTBEAT_BYTES_MAX)?;
        let RunningConsumer { properties, subscription_set } = fastjson::parse(&answer.body).ok()?;
        let is_broadcasting = properties.message_model? == MessageModel::Broadcasting;
        context.broker.note_clue(group, channel.peer, |clues| {
            clues.started_ms = properties.running.start_time_ms().filter(|_| is_broadcasting);
            clues.may_never_commit = !is_broadcasting || properties.running.commits_by_hand();
        });
        context.late_starts.start_noted.notify_one();
        let consumer = ConsumerData {
            consume_from_where: properties.consume_from_where?,
            consume_type: ConsumeType::Actively,
            group_name: group.clone(),
            message_model: MessageModel::Broadcasting,
            subscription_data_set: subscription_set,
            unit_mode: false,
        };
        let has_left = context.late_starts.has_left_since(channel.id, group, self.seen_at);
        if !is_broadcasting
            || !self.may_join(&consumer)
            || has_left
            || context.broker.consumer_id(group, channel.id).is_some()
        {
            return None;
        }
        let client = context.broker.clients().client_on(channel.id)?;
        join_consumer_group(context, &consumer_from(&consumer), false, &client).ok()
    }

    /// Makes the checks of a heartbeat that the pull has not passed already.
    fn may_join(&self, consumer: &ConsumerData) -> bool {
        let Self { context, channel, pull, group, .. } = self;
        may_subscribe(context, channel, pull, group, &consumer.subscription_data_set)
            && context.broker.consumer_groups().check_joinable(group).is_ok()
    }
}
