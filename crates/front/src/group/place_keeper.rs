//! Stores where broadcasting consumers start, and asks those that can lack their own offsets where they are.

use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use raftmq_broker::ForgetfulConsumer;
use raftmq_broker::clients::Connection;
use raftmq_remoting::body::RunningQueues;
use raftmq_remoting::codes::response;
use tokio::time::{Instant, sleep, timeout};

use super::broadcasters::{ANSWER_TIME, report_of};
use super::group_context::GroupContext;
use super::late_starts::Starter;
use crate::limits::CONSUMER_STATUS_CALLS_MAX;
use crate::network::calls::running_info_request;
use crate::network::client_connection::ClientConnection;

/// Clients save their own offsets at the same interval.
const ROUND_INTERVAL: Duration = Duration::from_secs(5);
/// Consumers that wait for a round cannot cause them more often than this.
const PAUSE_MIN: Duration = Duration::from_millis(500);
/// The starts of this time are stored together.
const STARTS_PAUSE: Duration = Duration::from_millis(20);

/// Runs until the task is aborted.
pub(crate) async fn keep_broadcast_starts(context: Arc<GroupContext>) {
    loop {
        context.late_starts.start_noted.notified().await;
        if let Err(error) = context.broker.store_broadcast_starts().await {
            tracing::debug!(%error, "the starts of broadcasting consumers are stored later");
            sleep(PAUSE_MIN).await;
            context.late_starts.start_noted.notify_one();
        }
        sleep(STARTS_PAUSE).await;
    }
}

/// Runs until the task is aborted.
pub(crate) async fn keep_broadcast_places(context: Arc<GroupContext>) {
    loop {
        sleep(PAUSE_MIN).await;
        drop(timeout(ROUND_INTERVAL - PAUSE_MIN, context.late_starts.round_wanted.notified()).await);
        let began = Instant::now();
        if context.broker.keeps_broadcast_places()
            && let Err(error) = run_round(&context).await
        {
            tracing::debug!(%error, "the offsets of broadcasting consumers are stored later");
        }
        context.late_starts.end_round(began);
    }
}

async fn run_round(context: &GroupContext) -> Result<(), raftmq_broker::Error> {
    context.broker.store_broadcast_starts().await?;
    let consumers = context.broker.forgetful_consumers().into_iter();
    let calls: Vec<_> = consumers.map(|consumer| with_offsets(consumer, context)).collect();
    let answers = stream::iter(calls).buffer_unordered(CONSUMER_STATUS_CALLS_MAX).flat_map(stream::iter);
    let answers = answers.collect().await;
    let known = context.state.broadcasters.count();
    context.broker.store_places(answers, Instant::now()).await?;
    // A place that was handed over just now does not say yet whether it holds only for this run.
    if context.state.broadcasters.count() > known {
        context.late_starts.round_wanted.notify_one();
    }
    Ok(())
}

/// Returns `None` if the consumer is silent.
async fn with_offsets(
    mut consumer: ForgetfulConsumer<ClientConnection>,
    context: &GroupContext,
) -> Option<ForgetfulConsumer<ClientConnection>> {
    let request = running_info_request(&consumer.group, &consumer.client.id);
    let answer = consumer.client.connection.call(request, ANSWER_TIME).await.ok()?;
    let RunningQueues { mq_table, properties } = report_of(&answer)
        .filter(|_| answer.code == response::SUCCESS || consumer.client.language != "JAVA")?;
    consumer.started_ms = properties.start_time_ms();
    consumer.uncommitted_since_ms = consumer.started_ms.filter(|_| properties.commits_by_hand());
    consumer.reports_commits = !mq_table.is_empty();
    for (queue, info) in mq_table {
        // After a backward `seek`, it holds messages from before its commit.
        let first_held = if info.cached_msg_count > 0 { info.cached_msg_min_offset } else { i64::MAX };
        let Ok(offset) = info.commit_offset.min(first_held).try_into() else { continue };
        consumer.uncommitted_since_ms = None;
        if queue.broker_name == context.config.broker_name {
            consumer.offsets.insert((queue.topic, queue.queue_id.cast_unsigned()), offset);
        }
    }
    consumer.has_resumed = consumer.uncommitted_since_ms.is_some() && has_resumed(&consumer, context);
    Some(consumer)
}

fn has_resumed(consumer: &ForgetfulConsumer<ClientConnection>, context: &GroupContext) -> bool {
    let connection = consumer.client.connection.id();
    consumer.topics.iter().any(|topic| {
        let queues = context.state.topics.get(topic).map_or(0, |topic| topic.read_queues);
        (0..queues).any(|id| {
            let starter = Starter { connection, topic, queue_id: id.cast_signed() };
            let starts = &context.late_starts;
            let pull = context.broker.traffic().pull_of_connection(&consumer.group, topic, id, connection);
            pull.is_some_and(|pull| {
                starts.end_queries(starter) == 0
                    || !starts.is_told_end(starter, pull.lowest_offset.cast_unsigned())
            })
        })
    })
}
