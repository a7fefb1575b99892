//! Detects duplicates: finds the messages that an earlier attempt of a retried send has already stored.
//!
//! All attempts to send a message have the same unique key, topic, flag, body and application properties. They can differ in
//! queue, connection, time, order of properties, and headers added by tracing agents. A message that an application deliberately
//! sends twice looks exactly like a retry, so this module only finds candidates. The member that answered the first send decides
//! whether the second one is a retry.

use std::net::SocketAddr;

use raftmq_message::RecordView;
use raftmq_message::properties::{self, names};
use raftmq_message::topic::{SCHEDULE_TOPIC, TIMER_TOPIC, TRANS_HALF_TOPIC};
use raftmq_raft::MessagePosition;
use raftmq_store::{IndexFiles, Store, StoreError};

/// A retried send is compared with at most this many stored messages. There can be several candidates, because other unique
/// keys can have the same hash.
pub const DUPLICATE_CANDIDATES_MAX: usize = 8;

/// Messages that an earlier attempt of the same send has stored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredDuplicate {
    /// The queue id in the response to the earlier attempt.
    pub queue_id: i32,
    /// Position of each message.
    pub positions: Vec<MessagePosition>,
    /// Client address of the earlier attempt.
    pub born_host: SocketAddr,
    /// Times of the earlier attempt.
    pub send_times: SendTimes,
    /// Offset in the queue of half messages, if the stored message is a half message. The transaction may have been
    /// committed or rolled back since.
    pub half_message_offset: Option<u64>,
    /// True if the message is in the queue of timer messages.
    pub is_timer: bool,
}

/// Times of one attempt to send, in ms since the epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SendTimes {
    /// Creation time by the producer's clock.
    pub born_ms: i64,
    /// Arrival time by the clock of the member that stored the message.
    pub received_ms: i64,
}

impl SendTimes {
    /// Returns the apparent time from producer to broker, which includes any skew between their clocks.
    pub fn transit_ms(&self) -> i64 {
        self.received_ms.saturating_sub(self.born_ms)
    }
}

/// Finds duplicates of `records` that were stored at or after `since_ms`, newest first.
///
/// # Errors
/// The index or a candidate message cannot be read at the moment, so a duplicate cannot be ruled out.
pub(super) fn find_duplicates(
    store: &Store,
    index: &IndexFiles,
    records: &[u8],
    since_ms: i64,
) -> Result<Vec<StoredDuplicate>, StoreError> {
    let mut found = Vec::new();
    let Ok(first) = RecordView::parse(records) else { return Ok(found) };
    let Some(key) = first.property(names::UNIQ_KEY) else { return Ok(found) };
    // A fixed delivery time may have passed between the attempts. The retry then goes straight to its real topic, but the first
    // attempt was stored in the timer topic, so both topics are searched.
    let is_due = first.topic() != TIMER_TOPIC && first.property(names::TIMER_DELIVER_MS).is_some();
    for topic in [Some(first.topic()), is_due.then_some(TIMER_TOPIC)].into_iter().flatten() {
        for at in
            index.query_with_repair(store, (topic, key), (since_ms, i64::MAX), DUPLICATE_CANDIDATES_MAX)?
        {
            found.extend(duplicate_at(store, records, at, since_ms)?);
        }
    }
    Ok(found)
}

/// Returns the messages that start at `physical_offset`, if they match `records` and were stored at or after `since_ms`.
fn duplicate_at(
    store: &Store,
    records: &[u8],
    physical_offset: u64,
    since_ms: i64,
) -> Result<Option<StoredDuplicate>, StoreError> {
    let Some(slice) = store.indexed_record(physical_offset)? else { return Ok(None) };
    let Ok(first) = RecordView::parse(slice.as_ref()) else { return Ok(None) };
    let Some(positions) = positions_of(store, records, physical_offset, since_ms) else { return Ok(None) };
    // The stored message does not count if its topic has been deleted since, even if the topic was then created again.
    if !store.is_in_queue(&first)? {
        return Ok(None);
    }
    // A delayed message or half message names the queue to which it was sent in `REAL_QID`.
    let original_queue_id = first.property(names::REAL_QID).and_then(|queue_id| queue_id.parse().ok());
    Ok(Some(StoredDuplicate {
        queue_id: original_queue_id.unwrap_or(first.queue_id()),
        positions,
        born_host: first.born_host(),
        send_times: SendTimes { born_ms: first.born_timestamp_ms(), received_ms: first.store_timestamp_ms() },
        half_message_offset: (first.topic() == TRANS_HALF_TOPIC).then_some(first.queue_offset() as u64),
        is_timer: first.topic() == TIMER_TOPIC,
    }))
}

/// Compares `records` with the consecutive stored messages that start at the physical offset `at`. Returns the positions of those
/// messages if all of them match and were stored at or after `since_ms`.
fn positions_of(store: &Store, records: &[u8], mut at: u64, since_ms: i64) -> Option<Vec<MessagePosition>> {
    let mut rest = records;
    let mut positions = Vec::new();
    while !rest.is_empty() {
        let own = RecordView::parse(rest).ok()?;
        let bytes = store.indexed_record(at).ok()??;
        let stored = RecordView::parse(&bytes).ok()?;
        if !is_same_message(&own, &stored) || stored.store_timestamp_ms() < since_ms {
            return None;
        }
        positions.push(MessagePosition { queue_offset: stored.queue_offset() as u64, physical_offset: at });
        rest = &rest[own.total_size()..];
        at += stored.total_size() as u64;
    }
    Some(positions)
}

/// Returns true if the newly sent record `own` has the same content as `stored`.
fn is_same_message(own: &RecordView<'_>, stored: &RecordView<'_>) -> bool {
    original_topic(own) == original_topic(stored)
        && own.flag() == stored.flag()
        && own.reconsume_times() == stored.reconsume_times()
        && own.body() == stored.body()
        && message_properties(own) == message_properties(stored)
}

/// Returns the properties that do not change between attempts. They are sorted, because the Go client writes them in random
/// order.
fn message_properties<'a>(record: &RecordView<'a>) -> Vec<(&'a str, &'a str)> {
    /// The properties that are left out of the comparison. Attempts can have different queues and delays, and the last three
    /// properties are set by the broker.
    const PER_ATTEMPT_PROPERTIES: [&str; 7] = [
        names::REAL_TOPIC,
        names::REAL_QID,
        names::TIMER_OUT_MS,
        names::TIMER_ENQUEUE_MS,
        names::MSG_REGION,
        names::TRACE_ON,
        names::CLUSTER,
    ];
    let all = properties::iter(record.properties());
    let mut compared: Vec<_> =
        all.filter(|(name, _)| !PER_ATTEMPT_PROPERTIES.contains(name) && !is_tracing_header(name)).collect();
    compared.sort_unstable();
    compared
}

/// Returns true if a property is a tracing agent's header: agents set new values for each attempt.
fn is_tracing_header(name: &str) -> bool {
    const HEADER_NAMES: [&str; 8] =
        ["b3", "baggage", "grpc-trace-bin", "newrelic", "sentry-trace", "sw3", "sw6", "sw8"];
    const HEADER_PREFIXES: [&str; 8] =
        ["eagleeye-", "ot-tracer-", "pinpoint-", "sw8-", "uberctx-", "x-b3-", "x-datadog-", "x-instana-"];
    /// Most other headers end like this if their punctuation is removed, such as `uber-trace-id` and `X-Amzn-Trace-Id`.
    const HEADER_ENDINGS: [&str; 6] =
        ["dynatrace", "spanid", "tracecontext", "traceid", "traceparent", "tracestate"];
    let name = name.to_ascii_lowercase();
    let letters = name.replace(['-', '_', '.'], "");
    HEADER_NAMES.contains(&name.as_str())
        || HEADER_PREFIXES.iter().any(|prefix| name.starts_with(prefix))
        || HEADER_ENDINGS.iter().any(|ending| letters.ends_with(ending))
}

/// Returns the topic to which the producer sent these records.
pub(super) fn topic_of(records: &[u8]) -> Option<&str> {
    RecordView::parse(records).ok().map(|first| original_topic(&first))
}

/// Returns the topic that the producer sent to, even if the record is a delayed or half message in a system topic.
fn original_topic<'a>(record: &RecordView<'a>) -> &'a str {
    match record.topic() {
        SCHEDULE_TOPIC | TIMER_TOPIC | TRANS_HALF_TOPIC => {
            record.property(names::REAL_TOPIC).unwrap_or_default()
        }
        topic => topic,
    }
}

#[cfg(test)]
mod tests {
    use raftmq_message::RecordParts;

    use super::*;
    use crate::tests::{open_store, record_with_properties, store_records, with_each_byte_corrupt};

    /// Encodes a record whose unique key and body are derived from `number`.
    fn message(number: u8) -> Vec<u8> {
        let properties = format!("UNIQ_KEY\u{1}7F0000010001AABBCCDD000010000{number:03X}\u{2}");
        let parts = RecordParts {
            topic: "T",
            queue_id: 0,
            flag: 0,
            sys_flag: 0,
            born_timestamp_ms: 1,
            born_host: ([127, 0, 0, 1], 1).into(),
            store_host: ([127, 0, 0, 1], 2).into(),
            reconsume_times: 0,
            prepared_transaction_offset: 0,
            body: &[number],
            properties: &[&properties],
        };
        let mut record = Vec::new();
        parts.encode_into(&mut record).unwrap();
        record
    }

    #[test]
    fn retry_matches_despite_property_order_and_tracing_headers() {
        let first = record_with_properties(
            "KEYS\u{1}k\u{2}TAGS\u{1}a\u{2}traceparent\u{1}00-1\u{2}CLUSTER\u{1}C\u{2}",
        );
        for (list, expected) in [
            ("TAGS\u{1}a\u{2}KEYS\u{1}k\u{2}", true),
            ("traceparent\u{1}00-2\u{2}TAGS\u{1}a\u{2}KEYS\u{1}k\u{2}", true),
            ("KEYS\u{1}k\u{2}TAGS\u{1}a\u{2}sw8\u{1}1-x\u{2}X-B3-SpanId\u{1}7\u{2}", true),
            ("KEYS\u{1}k\u{2}TAGS\u{1}a\u{2}step\u{1}2\u{2}", false),
            ("KEYS\u{1}k\u{2}TAGS\u{1}b\u{2}", false),
            ("KEYS\u{1}k\u{2}", false),
        ] {
            let other = record_with_properties(list);
            let [first, other] = [&first, &other].map(|record| RecordView::parse(record).unwrap());
            assert_eq!(is_same_message(&first, &other), expected, "{list:?}");
        }
    }

    /// If a corrupt index file or ConsumeQueue hid a stored message, a retry would store that message a second time. If the
    /// corruption made a send match a different message, that send would be lost.
    #[test]
    fn corrupt_byte_in_a_view_hides_no_duplicate() {
        const MESSAGE_COUNT: u8 = 4;
        let dir = store_records((0..MESSAGE_COUNT).map(message));
        let file = |view: &str| {
            let mut files = std::fs::read_dir(dir.path().join(view)).unwrap();
            files.next().unwrap().unwrap().path()
        };
        let (index, queue) = (file("index"), file("consumequeue/T/0"));
        let check = |at: u64, store: &Store, index: &IndexFiles| {
            for number in 0..MESSAGE_COUNT {
                let duplicates = find_duplicates(store, index, &message(number), 0).unwrap();
                let offsets: Vec<_> =
                    duplicates.iter().map(|earlier| earlier.positions[0].queue_offset).collect();
                assert_eq!(offsets, [u64::from(number)], "a wrong byte at {at}");
            }
            assert_eq!(find_duplicates(store, index, &message(MESSAGE_COUNT), 0).unwrap(), []);
        };
        let entries = 40 + (4 << 20) + 20;
        let (store, views) = open_store(dir.path());
        with_each_byte_corrupt(&index, entries..entries + 20 * u64::from(MESSAGE_COUNT), |at| {
            check(at, &store, &views.index);
        });
        with_each_byte_corrupt(&queue, 20..40, |at| check(at, &store, &views.index));
        store.close().unwrap();
        drop(store);
        // This time the index file is already corrupt when the store is opened.
        let header = (0..40).step_by(3).chain((entries..entries + 80).step_by(7));
        for at in header {
            with_each_byte_corrupt(&index, at..at + 1, |at| {
                let (store, views) = open_store(dir.path());
                check(at, &store, &views.index);
                store.close().unwrap();
            });
        }
    }

    #[test]
    fn property_of_an_application_counts_although_its_name_mentions_tracing() {
        for name in ["traceparent", "X-Amzn-Trace-Id", "trace_id", "parentSpanId", "sw8-x"] {
            assert!(is_tracing_header(name), "{name}");
        }
        for name in ["traceability_code", "stackTrace", "lifespan-days"] {
            assert!(!is_tracing_header(name), "{name}");
        }
    }
}
