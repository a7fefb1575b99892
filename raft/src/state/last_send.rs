//! Finds the time at which a client last sent a message. A group without clients stores messages too, as it
//! delivers delayed ones and checks transactions.

use parking_lot::Mutex;
use raftmq_message::record::{RecordIter, store_timestamp_ms};
use raftmq_message::topic::{TRANS_CHECK_MAX_TIME_TOPIC, TRANS_HALF_TOPIC, TRANS_OP_HALF_TOPIC};
use raftmq_store::{EntryId, FrameKind, Store, StoreError};

/// A search reads at most this much of the log's end, as it holds up a network thread.
const SEARCH_BYTES_MAX: usize = 32 << 20;
/// A transaction counts as sent when it is committed to its own topic.
const TRANSACTION_TOPICS: [&str; 3] = [TRANS_HALF_TOPIC, TRANS_OP_HALF_TOPIC, TRANS_CHECK_MAX_TIME_TOPIC];

/// The last entry of the latest search, with its result.
#[derive(Default)]
pub(crate) struct LastSend(Mutex<Option<(EntryId, i64)>>);

impl LastSend {
    /// Returns the store time of the last send, or a later time if the search does not reach it.
    pub(crate) fn time_ms(&self, store: &Store) -> i64 {
        let mut known = self.0.lock();
        let Some(last) = store.log().last() else { return 0 };
        // Within one term a log only grows.
        let earlier = known.filter(|(entry, _)| entry.term == last.term && entry.index <= last.index);
        let first = earlier.map_or(0, |(entry, _)| entry.index + 1);
        let time_ms = match search(store, first, last.index + 1) {
            Ok(found) => found.or(earlier.map(|(_, ms)| ms)).unwrap_or(0),
            Err(_) => store.log().newest_timestamp_ms(),
        };
        *known = Some((last, time_ms));
        time_ms
    }
}

/// Searches ever longer runs of entries, from `end` back to `first`. Returns `None` if they have no send.
fn search(store: &Store, first: u64, mut end: u64) -> Result<Option<i64>, StoreError> {
    let log = store.log();
    let mut latest_possible_ms = log.newest_timestamp_ms();
    let mut bytes = 0;
    let mut run = 1;
    while end > first {
        let start = end.saturating_sub(run).max(first).max(log.first_index().unwrap_or(end));
        let cursor = if start < end { log.cursor_from(start)? } else { None };
        let Some(mut cursor) = cursor else { return Ok(Some(latest_possible_ms)) };
        let mut sent_ms = None;
        let mut oldest_ms = None;
        while let Some(frame) = cursor.next()?.filter(|frame| frame.header.index < end) {
            bytes += frame.bytes.len();
            if bytes > SEARCH_BYTES_MAX {
                return Ok(Some(latest_possible_ms));
            }
            if frame.header.kind == FrameKind::Messages {
                let records = &frame.bytes[frame.header.records_at()..];
                let mut parsed = RecordIter::new(records).map_while(Result::ok);
                oldest_ms = oldest_ms.or(store_timestamp_ms(records));
                // The leader's own deliveries share their entry with a command.
                if frame.header.command_len == 0
                    && parsed.any(|own| !TRANSACTION_TOPICS.contains(&own.topic()))
                {
                    sent_ms = store_timestamp_ms(records);
                }
            }
        }
        if sent_ms.is_some() {
            return Ok(sent_ms);
        }
        latest_possible_ms = oldest_ms.unwrap_or(latest_possible_ms);
        end = start;
        run *= 2;
    }
    Ok(None)
}
