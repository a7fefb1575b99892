//! Tells push consumers that have stopped pulling about a reset or a skip.
//!
//! A consumer normally learns of a reset from the answer to its next pull. A consumer that is stuck at one message fills its
//! buffer and then pulls no more. So if a queue is not pulled for a while after its reset, the leader sends request 220. The
//! consumer then drops the queue with its buffer, asks for the offset and pulls from there, which applies the reset.
//!
//! Java's and Go's clients pause all their queues when they get the request, so only the connection that has pulled the queue
//! last is told, and only once. A consumer that is slow to start would otherwise be held up again and again.
//!
//! Java's client also sleeps for 10 s on one of the threads that receive its answers. It has one for each core, so on a small
//! machine two requests at once make all its calls time out. A client's requests are therefore spaced, and the broker groups take
//! turns by the clock.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use raftmq_broker::clients::Client;
use raftmq_broker::state::PendingReset;
use raftmq_cluster::records::roster;
use raftmq_remoting::Ext;
use raftmq_remoting::body::{MessageQueue, OffsetTable, perm};
use raftmq_remoting::codes::request;
use raftmq_remoting::command::language;
use tokio::time::Instant;

use crate::group::group_context::GroupContext;
use crate::network::calls::request_to_client;
use crate::network::client_connection::ClientConnection;

/// The leader looks for unnoticed resets at this interval.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The consumer that has pulled a queue last is told after this long. A consumer that works has pulled again by then.
const LAST_PULLER_DELAY: Duration = Duration::from_secs(5);
/// A broker group's requests to one client are at least this far apart, and its turn is as long.
const REQUEST_GAP: Duration = Duration::from_secs(15);
/// Requests are sent only in this first part of a turn, so that a client has finished with them before the next turn.
const SENDING_TIME: Duration = Duration::from_secs(3);
/// Java's and Go's clients get this offset, which the broker refuses to commit. They commit the offset of the request 10 s
/// or more later, when the real one could undo a newer reset and so skip messages.
const NO_OFFSET: i64 = -1;

/// A queue as one consumer group reads it.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct GroupQueue {
    group: String,
    topic: String,
    queue_id: u32,
}

/// The progress of telling a queue's last puller about its latest reset.
#[derive(Clone, Copy)]
struct Notice {
    reset_number: u64,
    /// The time since which the reset is known.
    since: Instant,
    is_sent: bool,
}

impl Notice {
    /// Returns the notice for a reset, which continues the `earlier` one of the same queue.
    fn of_reset(reset_number: u64, earlier: Option<&Self>, now: Instant) -> Self {
        let same = earlier.filter(|earlier| earlier.reset_number == reset_number).copied();
        same.unwrap_or(Self { reset_number, since: now, is_sent: false })
    }

    fn is_due(&self, now: Instant) -> bool {
        !self.is_sent && now >= self.since + LAST_PULLER_DELAY
    }
}

type Notices = BTreeMap<GroupQueue, Notice>;

/// Decides when a client may get its next request.
#[derive(Default)]
struct Pace {
    has_turn: bool,
    /// The ids of the clients that were told within the last [`REQUEST_GAP`].
    told: BTreeMap<Arc<str>, Instant>,
}

impl Pace {
    fn begin_check(&mut self, has_turn: bool, now: Instant) {
        self.has_turn = has_turn;
        self.told.retain(|_, at| now < *at + REQUEST_GAP);
    }

    fn allows(&self, client_id: &str) -> bool {
        self.has_turn && !self.told.contains_key(client_id)
    }
}

/// Returns true if the broker group `own` may send requests at a time. `brokers` are all that take turns, including itself.
fn has_turn(own: &str, brokers: &BTreeSet<String>, now_ms: i64) -> bool {
    let time = u128::from(now_ms.unsigned_abs());
    let turn = time / REQUEST_GAP.as_millis() % brokers.len() as u128;
    let is_early = time % REQUEST_GAP.as_millis() < SENDING_TIME.as_millis();
    brokers.len() == 1 || is_early && brokers.iter().nth(turn as usize).is_some_and(|broker| broker == own)
}

fn has_turn_now(context: &GroupContext) -> bool {
    let own = &context.config.broker_name;
    let mut brokers = context.recorder().read(roster::names);
    brokers.retain(|broker| context.reaches(broker) && !context.is_retired(broker));
    brokers.insert(own.clone());
    has_turn(own, &brokers, context.process.epoch_ms())
}

/// Tells consumers about the resets that they have not noticed, while this member leads. Runs until the task is aborted.
pub(crate) async fn notify_of_resets(context: Arc<GroupContext>) {
    let mut notices = Notices::new();
    let mut pace = Pace::default();
    loop {
        context.process.wait_for_tick(CHECK_INTERVAL).await;
        let earlier = std::mem::take(&mut notices);
        if context.leader_term().is_err() {
            continue;
        }
        let groups = context.state.offsets.groups_with_resets();
        pace.begin_check(!groups.is_empty() && has_turn_now(&context), Instant::now());
        for group in groups.iter().filter(|group| context.broker.clients().has_subscriber(group)) {
            if context.leader_term().is_err() {
                break;
            }
            let mut resets = context.state.offsets.pending_resets(group);
            resets.retain(|(topic, queue_id, _)| {
                can_pull(&context, group, topic, *queue_id)
                    && context.broker.offsets().is_reset_unnoticed(group, topic, *queue_id)
            });
            for of_topic in resets.chunk_by(|one, next| one.0 == next.0) {
                notify_last_pullers(&context, group, of_topic, &earlier, &mut notices, &mut pace);
            }
            tokio::task::yield_now().await;
        }
    }
}

/// A reset of any other queue stays pending however well the consumers work.
fn can_pull(context: &GroupContext, group: &str, topic: &str, queue_id: u32) -> bool {
    let may_read = |permission: u32| permission.cast_signed() & perm::READ != 0;
    context.state.groups.get(group).is_some_and(|group| group.consume_enable)
        && context.state.topics.get(topic).is_some_and(|topic| {
            queue_id < topic.read_queues && may_read(topic.perm & context.broker.settings().permission)
        })
}

/// Sends the due requests about the `resets` of one topic, and adds the state of each queue to `notices`.
fn notify_last_pullers(
    context: &GroupContext,
    group: &str,
    resets: &[(String, u32, PendingReset)],
    earlier: &Notices,
    notices: &mut Notices,
    pace: &mut Pace,
) {
    let now = Instant::now();
    let topic = &resets[0].0;
    let queue_of = |queue_id| GroupQueue { group: group.to_owned(), topic: topic.clone(), queue_id };
    let mut due_by_connection = BTreeMap::<u64, Vec<_>>::new();
    for &(_, queue_id, reset) in resets {
        let Some(pull) = context.broker.traffic().last_pull(group, topic, queue_id) else { continue };
        let queue = queue_of(queue_id);
        let notice = Notice::of_reset(reset.number, earlier.get(&queue), now);
        if notice.is_due(now) {
            due_by_connection.entry(pull.connection).or_default().push((queue_id, reset));
        }
        notices.insert(queue, notice);
    }
    for (connection, due) in due_by_connection {
        let client = context.broker.clients().push_subscriber(group, topic, connection);
        let Some(client) = client.filter(|client| pace.allows(&client.id)) else { continue };
        let Some(table) = offset_table(context, &client, topic, &due) else { continue };
        if send_request(&client, group, topic, &table) {
            pace.told.insert(client.id, now);
            for (queue_id, _) in due {
                notices.entry(queue_of(queue_id)).and_modify(|notice| notice.is_sent = true);
            }
        }
    }
}

/// Returns the body of a request about the resets of some queues, or `None` if the client must not get one.
fn offset_table(
    context: &GroupContext,
    client: &Client<ClientConnection>,
    topic: &str,
    resets: &[(u32, PendingReset)],
) -> Option<OffsetTable> {
    let mut table = OffsetTable::default();
    for &(queue_id, reset) in resets {
        let broker_name = context.config.broker_name.clone();
        let queue = MessageQueue { broker_name, queue_id: queue_id.cast_signed(), topic: topic.to_owned() };
        table.offset_table.insert(queue, offset_for(client.language, reset)?);
    }
    Some(table)
}

/// Returns the offset that a client gets in the request, or `None` if the request is not known to be safe for it. The C++
/// client, on which Python's and Node's are built, expects another body.
fn offset_for(client_language: &str, reset: PendingReset) -> Option<i64> {
    match language::language_number(client_language.as_bytes()) {
        language::JAVA | language::GO => Some(NO_OFFSET),
        // The Rust client moves at once.
        language::RUST => Some(reset.offset.cast_signed()),
        _ => None,
    }
}

/// Sends request 220. Returns false if it was dropped, for example because the connection is congested.
fn send_request(client: &Client<ClientConnection>, group: &str, topic: &str, table: &OffsetTable) -> bool {
    let Ok(body) = table.to_json() else { return false };
    // Java's client requires the last two fields, but does not act on them.
    let fields = [("topic", topic), ("group", group), ("timestamp", "-1"), ("isForce", "true")];
    let command = request_to_client(request::RESET_CONSUMER_CLIENT_OFFSET, Ext::from_iter(fields));
    let is_sent = client.connection.send_oneway(command.with_body(body).oneway());
    if is_sent {
        tracing::info!(
            group, topic, client = %client.id, queues = table.offset_table.len(),
            "told a consumer about a reset, because the queues have not been pulled since"
        );
    }
    is_sent
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn consumer_is_told_once_for_each_reset() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let is_due = |notice: Notice, seconds| notice.is_due(at(seconds));
        let first = Notice::of_reset(1, None, at(0));
        let first = Notice::of_reset(1, Some(&first), at(3));
        assert_eq!((is_due(first, 4), is_due(first, 5)), (false, true));
        let told = Notice { is_sent: true, ..first };
        assert!(!is_due(Notice::of_reset(1, Some(&told), at(6)), 600));
        let second = Notice::of_reset(2, Some(&told), at(6));
        assert_eq!((is_due(second, 10), is_due(second, 11)), (false, true));
    }

    #[test]
    fn client_is_not_told_twice_in_a_row_or_out_of_turn() {
        let start = Instant::now();
        let mut pace = Pace::default();
        pace.told.insert("told".into(), start);
        let mut allowed = |has_turn, seconds| {
            pace.begin_check(has_turn, start + Duration::from_secs(seconds));
            [pace.allows("told"), pace.allows("other")]
        };
        assert_eq!(allowed(true, 14), [false, true]);
        assert_eq!(allowed(true, 15), [true, true]);
        assert_eq!(allowed(false, 16), [false, false]);
    }

    #[test]
    fn broker_groups_send_further_apart_than_a_client_sleeps() {
        let brokers = BTreeSet::from(["a", "b", "c"].map(String::from));
        let alone = BTreeSet::from(["a".to_owned()]);
        let seconds_of =
            |own, brokers| Vec::from_iter((0..50).filter(|second| has_turn(own, brokers, second * 1000)));
        assert_eq!(seconds_of("a", &brokers), [0, 1, 2, 45, 46, 47]);
        assert_eq!(seconds_of("b", &brokers), [15, 16, 17]);
        assert_eq!(seconds_of("c", &brokers), [30, 31, 32]);
        assert_eq!(seconds_of("a", &alone).len(), 50);
    }

    #[test]
    fn only_known_clients_are_told() {
        let reset = PendingReset { offset: 7, number: 1 };
        let offsets = ["JAVA", "GO", "RUST", "CPP", "PYTHON", "OTHER"].map(|name| offset_for(name, reset));
        assert_eq!(offsets, [Some(-1), Some(-1), Some(7), None, None, None]);
    }
}
