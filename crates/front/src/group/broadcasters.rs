//! Finds out how far broadcasting consumers have come, above all in the queues that take no more sends. Such a consumer keeps its
//! offsets on its own host. Its pulls show what it has fetched, and only the consumer itself can say what it still has to
//! process. It would drop these messages together with their queue.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use raftmq_broker::BroadcastReader;
use raftmq_broker::counters::pullers::LastPull;
use raftmq_broker::state::{BroadcastPlaces, BroadcasterKey, Topic};
use raftmq_remoting::Command;
use raftmq_remoting::body::{MessageQueue, RunningQueues, RunningSettings};
use raftmq_remoting::codes::response;
use raftmq_remoting::fastjson;
use tokio::time::{Instant, timeout_at};

use super::group_context::GroupContext;
use crate::limits::CONSUMER_STATUS_CALLS_MAX;
use crate::network::calls::running_info_request;
use crate::network::client_connection::ClientConnection;

/// All consumers together get this long to answer, which is less than another node waits for the result.
pub(super) const ANSWER_TIME: Duration = Duration::from_secs(1);
/// A consumer has pulled all its queues this long after its start. Clients rebalance every 20 s.
const START_MS_MAX: u64 = 30_000;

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
        let checks: Vec<_> =
            readers.map(|reader| check(reader, &self.state.broadcast_places, &is_closed, deadline)).collect();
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
    places: &BroadcastPlaces,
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
    let progress_in = |queue: &MessageQueue, committed: i64| {
        let queue_id = queue.queue_id.cast_unsigned();
        let pull = pulls.get(&(queue.topic.clone(), queue_id)).filter(|_| is_closed(queue))?;
        let key = BroadcasterKey { group: &name.group, topic: Some(&queue.topic), client_id: &client.id };
        let start = || places.offset(key, queue_id).map_or(pull.lowest_offset, u64::cast_signed);
        Some(progress_of_commit(if committed < 0 { start() } else { committed }, pull))
    };
    let progress = match report_of(&answer) {
        Some(RunningQueues { mq_table, properties }) if !mq_table.is_empty() => {
            let of_queues = mq_table.into_iter().filter_map(|(queue, info)| {
                if is_closed(&queue) && !info.droped && (info.cached_msg_count != 0 || is_unseen(&queue)) {
                    return Some(BroadcastProgress::Behind);
                }
                progress_in(&queue, info.commit_offset).filter(|_| properties.auto_commit.is_some())
            });
            of_queues.min().unwrap_or(BroadcastProgress::Finished)
        }
        Some(report) if unseen.is_empty() => match may_hide_messages(&report.properties, pulls.values()) {
            true => BroadcastProgress::Unproven,
            false => BroadcastProgress::Finished,
        },
        _ => BroadcastProgress::Behind,
    };
    (name, progress)
}

/// The application of a lite pull consumer may need the messages that it has taken from its client until they are committed.
fn progress_of_commit(committed: i64, pull: &LastPull) -> BroadcastProgress {
    if committed >= pull.fetched_end {
        BroadcastProgress::Finished
    } else if pull.lowest_offset < pull.fetched_end {
        BroadcastProgress::Behind
    } else {
        // It has passed the last messages over an earlier connection, where its filter may have rejected them.
        BroadcastProgress::Unproven
    }
}

/// Before Java 5.2, `DefaultLitePullConsumer` fetches messages in advance, and reports no queues. It surely has none only if it
/// has fetched none since its start.
fn may_hide_messages<'a>(settings: &RunningSettings, pulls: impl IntoIterator<Item = &'a LastPull>) -> bool {
    let started_ms = settings.start_time_ms().unwrap_or(0);
    let may_have_fetched = |pull: &LastPull| {
        pull.lowest_offset < pull.fetched_end || pull.time_ms.abs_diff(started_ms) > START_MS_MAX
    };
    settings.auto_commit.is_some() && pulls.into_iter().any(may_have_fetched)
}

/// Returns an empty report for a client that makes none, and `None` for one that has to be asked again.
pub(super) fn report_of(answer: &Command) -> Option<RunningQueues> {
    // Go's client cannot encode its report for some seconds after a statistic has begun.
    let has_failed = answer.code == response::SUCCESS && answer.body.is_empty();
    (!has_failed).then(|| fastjson::parse(&answer.body).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn empty_report_does_not_count_as_finished() {
        for (body, expected) in [("", None), ("{}", Some(RunningQueues::default()))] {
            let answer = Command::request(response::SUCCESS, Default::default()).with_body(body);
            assert_eq!(report_of(&answer), expected);
        }
    }

    #[test]
    fn lite_pull_consumer_proves_its_progress_only_by_starting_at_the_end() {
        let hides = |property: &str, lowest_offset, time_ms| {
            let body =
                format!(r#"{{"properties":{{"{property}":"1","PROP_CONSUMER_START_TIMESTAMP":"90000"}}}}"#);
            let answer = Command::request(response::SUCCESS, Default::default()).with_body(body);
            may_hide_messages(
                &report_of(&answer).unwrap().properties,
                &[LastPull { connection: 1, time_ms, offset: 9, lowest_offset, fetched_end: 9 }],
            )
        };
        assert!(!hides("autoCommit", 9, 91_000));
        assert!(hides("autoCommit", 8, 91_000));
        assert!(hides("autoCommit", 9, 900_000), "it has only reconnected");
        assert!(!hides("other", 8, 91_000));
    }
}
