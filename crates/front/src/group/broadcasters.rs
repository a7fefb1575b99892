//! Finds out how far broadcasting consumers have come, above all in the queues that take no more sends. Such a consumer keeps its
//! offsets on its own host. Its pulls show what it has fetched, and only the consumer itself can say what it still has to
//! process. It would drop these messages together with their queue.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use raftmq_broker::counters::pullers::LastPull;
use raftmq_broker::state::Topic;
use raftmq_broker::{BroadcastReader, ForgetfulConsumer};
use raftmq_remoting::Command;
use raftmq_remoting::body::{MessageQueue, RunningProperties, RunningQueues};
use raftmq_remoting::codes::response;
use raftmq_remoting::fastjson;
use tokio::time::{Instant, sleep, timeout_at};

use super::group_context::GroupContext;
use crate::limits::CONSUMER_STATUS_CALLS_MAX;
use crate::network::calls::running_info_request;
use crate::network::client_connection::ClientConnection;

/// All consumers together get this long to answer, which is less than another node waits for the result.
const ANSWER_TIME: Duration = Duration::from_secs(1);
/// A consumer has pulled all its queues this long after its start. Clients rebalance every 20 s.
const START_MS_MAX: u64 = 30_000;
/// Clients save their own offsets at the same interval.
const PLACE_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum BroadcastProgress {
    Behind,
    /// The consumer has fetched everything, and its client cannot say what it has processed.
    Unproven,
    Finished,
}

/// One broadcasting consumer.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct BroadcasterName {
    pub group: String,
    pub client_id: Arc<str>,
}

impl GroupContext {
    /// Returns the connected broadcasting consumers of these topics, each with its progress in the queues that take
    /// no more sends.
    pub(crate) async fn broadcaster_progress(
        &self,
        topics: &[Arc<Topic>],
    ) -> BTreeMap<BroadcasterName, BroadcastProgress> {
        let sent_queues: BTreeMap<_, _> =
            topics.iter().map(|topic| (topic.name.as_str(), topic.sent_queues())).collect();
        let is_closed = |queue: &MessageQueue| {
            let sent = sent_queues.get(queue.topic.as_str());
            queue.broker_name == self.config.broker_name
                && sent.is_some_and(|sent| i64::from(queue.queue_id) >= i64::from(*sent))
        };
        let deadline = Instant::now() + ANSWER_TIME;
        let readers = self.broker.broadcast_readers(topics).into_iter();
        let checks: Vec<_> = readers.map(|reader| check(reader, &is_closed, deadline)).collect();
        let mut results = stream::iter(checks).buffer_unordered(CONSUMER_STATUS_CALLS_MAX);
        let mut progress = BTreeMap::new();
        while let Some((name, own)) = results.next().await {
            // Several processes can have the same client id.
            let least = progress.entry(name).or_insert(own);
            *least = own.min(*least);
        }
        progress
    }
}

/// A consumer that does not answer has not finished. A consumer that reports no queues may have any queue, so it has
/// finished only if it has pulled all closed queues to their ends.
async fn check(
    BroadcastReader { group, client, is_behind, pulls, unseen }: BroadcastReader<ClientConnection>,
    is_closed: &(impl Fn(&MessageQueue) -> bool + Sync),
    deadline: Instant,
) -> (BroadcasterName, BroadcastProgress) {
    let name = BroadcasterName { group, client_id: client.id.clone() };
    if is_behind {
        return (name, BroadcastProgress::Behind);
    }
    let call = client.connection.call(running_info_request(&name.group, &client.id), ANSWER_TIME);
    let Ok(Ok(answer)) = timeout_at(deadline, call).await else { return (name, BroadcastProgress::Behind) };
    let is_unseen =
        |queue: &MessageQueue| unseen.contains(&(queue.topic.clone(), queue.queue_id.cast_unsigned()));
    let progress = match has_finished(&answer, is_closed, is_unseen) {
        Some(true) => BroadcastProgress::Finished,
        None if unseen.is_empty() && may_hide_messages(&answer, &pulls) => BroadcastProgress::Unproven,
        None if unseen.is_empty() => BroadcastProgress::Finished,
        _ => BroadcastProgress::Behind,
    };
    (name, progress)
}

/// Before Java 5.2, `DefaultLitePullConsumer` fetches messages in advance, and reports no queues. It surely has none only if it
/// has fetched none since its start.
fn may_hide_messages(answer: &Command, pulls: &[LastPull]) -> bool {
    let settings = fastjson::parse::<RunningProperties>(&answer.body).unwrap_or_default().properties;
    let started_ms: i64 = settings.started_ms.and_then(|text| text.parse().ok()).unwrap_or(0);
    let may_have_fetched = |pull: &LastPull| {
        pull.lowest_offset < pull.offset || pull.time_ms.abs_diff(started_ms) > START_MS_MAX
    };
    settings.auto_commit.is_some() && pulls.iter().any(may_have_fetched)
}

/// Stores the offsets of the consumers that can lack their own.
pub(crate) async fn keep_broadcast_places(context: Arc<GroupContext>) {
    loop {
        sleep(PLACE_INTERVAL).await;
        let consumers = context.broker.forgetful_consumers().into_iter();
        let calls: Vec<_> =
            consumers.map(|consumer| with_offsets(consumer, &context.config.broker_name)).collect();
        let consumers: Vec<_> = stream::iter(calls)
            .buffer_unordered(CONSUMER_STATUS_CALLS_MAX)
            .flat_map(stream::iter)
            .collect()
            .await;
        if !consumers.is_empty()
            && let Err(error) = context.broker.store_places(consumers).await
        {
            tracing::debug!(%error, "the offsets of broadcasting consumers are stored later");
        }
    }
}

/// Returns `None` if the consumer is silent, or if its application decides itself which offsets to keep.
async fn with_offsets(
    mut consumer: ForgetfulConsumer<ClientConnection>,
    broker: &str,
) -> Option<ForgetfulConsumer<ClientConnection>> {
    let request = running_info_request(&consumer.group, &consumer.client.id);
    let answer = consumer.client.connection.call(request, ANSWER_TIME).await.ok()?;
    if fastjson::parse::<RunningProperties>(&answer.body).ok()?.properties.auto_commit.as_deref()
        == Some("false")
    {
        return None;
    }
    for (queue, info) in fastjson::parse::<RunningQueues>(&answer.body).ok()?.mq_table {
        if queue.broker_name == broker
            && let Ok(offset) = info.commit_offset.try_into()
        {
            consumer.offsets.insert((queue.topic, queue.queue_id.cast_unsigned()), offset);
        }
    }
    Some(consumer)
}

/// Returns `None` if the answer lists no queues.
fn has_finished(
    answer: &Command,
    is_closed: impl Fn(&MessageQueue) -> bool,
    is_unseen: impl Fn(&MessageQueue) -> bool,
) -> Option<bool> {
    let body = Some(&answer.body).filter(|_| answer.code == response::SUCCESS)?;
    // Go's client cannot encode its report for some seconds after a statistic has begun.
    if body.is_empty() {
        return Some(false);
    }
    let queues =
        Some(fastjson::parse::<RunningQueues>(body).ok()?.mq_table).filter(|queues| !queues.is_empty())?;
    let mut held = queues.into_iter().filter(|(queue, info)| is_closed(queue) && !info.droped);
    Some(held.all(|(queue, info)| info.cached_msg_count == 0 && !is_unseen(&queue)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn empty_report_does_not_count_as_finished() {
        for (body, expected) in [("", Some(false)), ("{}", None)] {
            let answer = Command::request(response::SUCCESS, Default::default()).with_body(body);
            assert_eq!(has_finished(&answer, |_| true, |_| false), expected);
        }
    }

    #[test]
    fn lite_pull_consumer_proves_its_progress_only_by_starting_at_the_end() {
        let hides = |property: &str, lowest_offset, time_ms| {
            let body =
                format!(r#"{{"properties":{{"{property}":"1","PROP_CONSUMER_START_TIMESTAMP":"90000"}}}}"#);
            let answer = Command::request(response::SUCCESS, Default::default()).with_body(body);
            may_hide_messages(&answer, &[LastPull { connection: 1, time_ms, offset: 9, lowest_offset }])
        };
        assert!(!hides("autoCommit", 9, 91_000));
        assert!(hides("autoCommit", 8, 91_000));
        assert!(hides("autoCommit", 9, 900_000), "it has only reconnected");
        assert!(!hides("other", 8, 91_000));
    }
}
