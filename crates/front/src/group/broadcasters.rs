//! Finds out whether broadcasting consumers have finished the queues that take no more sends. Such a consumer keeps its
//! offsets on its own host. Its pulls show what it has fetched, and only the consumer itself can say what it still has to
//! process. It would drop these messages together with their queue.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use raftmq_broker::BroadcastReader;
use raftmq_broker::state::Topic;
use raftmq_remoting::Command;
use raftmq_remoting::body::{MessageQueue, RunningQueues};
use raftmq_remoting::codes::response;
use raftmq_remoting::fastjson;
use tokio::time::{Instant, timeout_at};

use super::group_context::GroupContext;
use crate::limits::CONSUMER_STATUS_CALLS_MAX;
use crate::network::calls::running_info_request;
use crate::network::client_connection::ClientConnection;

/// All consumers together get this long to answer, which is less than another node waits for the result.
const ANSWER_TIME: Duration = Duration::from_secs(1);
/// A consumer that cannot report its fetched messages gets this long for them. It has up to 1,000 of each queue.
const HIDDEN_CACHE_MS: i64 = 15 * 60_000;

/// One broadcasting consumer.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct BroadcasterName {
    pub group: String,
    pub client_id: Arc<str>,
}

impl GroupContext {
    /// Returns the connected broadcasting consumers of these topics, each with true if it has finished the queues that take
    /// no more sends.
    pub(crate) async fn broadcaster_progress(
        &self,
        topics: &[Arc<Topic>],
    ) -> BTreeMap<BroadcasterName, bool> {
        let sent_queues: BTreeMap<_, _> =
            topics.iter().map(|topic| (topic.name.as_str(), topic.sent_queues())).collect();
        let is_closed = |queue: &MessageQueue| {
            let sent = sent_queues.get(queue.topic.as_str());
            queue.broker_name == self.config.broker_name
                && sent.is_some_and(|sent| i64::from(queue.queue_id) >= i64::from(*sent))
        };
        let now_ms = self.process.epoch_ms();
        let deadline = Instant::now() + ANSWER_TIME;
        let readers = self.broker.broadcast_readers(topics).into_iter();
        let checks: Vec<_> = readers.map(|reader| check(reader, &is_closed, deadline, now_ms)).collect();
        let mut results = stream::iter(checks).buffer_unordered(CONSUMER_STATUS_CALLS_MAX);
        let mut progress = BTreeMap::new();
        while let Some((name, has_finished)) = results.next().await {
            // Several processes can have the same client id.
            *progress.entry(name).or_insert(true) &= has_finished;
        }
        progress
    }
}

/// A consumer that does not answer has not finished. A consumer that reports no queues may have any queue, so it has
/// finished only if it has pulled all closed queues to their ends.
async fn check(
    BroadcastReader { group, client, is_behind, fetched_ms, unseen }: BroadcastReader<ClientConnection>,
    is_closed: &(impl Fn(&MessageQueue) -> bool + Sync),
    deadline: Instant,
    now_ms: i64,
) -> (BroadcasterName, bool) {
    let name = BroadcasterName { group, client_id: client.id.clone() };
    if is_behind {
        return (name, false);
    }
    let call = client.connection.call(running_info_request(&name.group, &client.id), ANSWER_TIME);
    let Ok(Ok(answer)) = timeout_at(deadline, call).await else { return (name, false) };
    let is_unseen =
        |queue: &MessageQueue| unseen.contains(&(queue.topic.clone(), queue.queue_id.cast_unsigned()));
    let may_be_busy =
        hides_its_cache(client.language, client.version) && now_ms - fetched_ms < HIDDEN_CACHE_MS;
    (name, has_finished(&answer, is_closed, is_unseen).unwrap_or(unseen.is_empty() && !may_be_busy))
}

/// Returns true for the clients whose `DefaultLitePullConsumer` fetches messages in advance, and reports no queues.
fn hides_its_cache(language: &str, version: i32) -> bool {
    /// The protocol versions from 4.6.0, which brought that consumer, up to the last of 5.1.
    const VERSIONS: Range<i32> = 333..453;
    language == "JAVA" && VERSIONS.contains(&version)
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
    fn only_old_java_clients_get_time_for_their_fetched_messages() {
        assert!(hides_its_cache("JAVA", 407));
        assert!(!hides_its_cache("JAVA", 475) && !hides_its_cache("GO", 407));
    }
}
