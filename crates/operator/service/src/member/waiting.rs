//! Tells whether a stored message still waits for its time or for the end of its transaction.

use raftmq_api::Problem;
use raftmq_broker::produce::delay::waiting::still_waits;
use raftmq_broker::queue::message_search::{KeyHits, KeyQuery, KeyedMessages};
use raftmq_message::RecordView;
use raftmq_message::topic::{SCHEDULE_TOPIC, TIMER_TOPIC, TRANS_HALF_TOPIC};
use raftmq_store::LogSlice;

use super::local::{LocalMember, problem_of};

/// A list or a search reads at most this many messages that the index names for one key.
pub(super) const KEYED_MESSAGES_MAX: usize = 4096;
/// A page for one topic or key looks at this many open transactions, or messages of each delay level.
pub(super) const SCANNED_MESSAGES_MAX: usize = 2000;
pub(super) const ALL_TIMES: (i64, i64) = (0, i64::MAX);

impl LocalMember {
    /// Returns true for a delayed message that is not delivered or cancelled, and for the message of an open transaction.
    pub(super) fn is_waiting(&self, record: &RecordView<'_>) -> bool {
        let offset = record.queue_offset().cast_unsigned();
        match record.topic() {
            TIMER_TOPIC | SCHEDULE_TOPIC => still_waits(self.state(), record),
            TRANS_HALF_TOPIC => self.broker().transactions().is_pending(offset),
            _ => false,
        }
    }

    /// Returns the messages with a key or an id that still wait in these topics. In each topic, it looks at the newest `max`
    /// messages with that key.
    pub(super) fn waiting_with_key(
        &self,
        topics: &[&str],
        key: &str,
        stored_ms: (i64, i64),
        max: usize,
    ) -> Result<KeyedMessages, Problem> {
        self.read_waiting(topics, key, &self.look_up(topics, key, stored_ms, max)?)
    }

    fn look_up(
        &self,
        topics: &[&str],
        key: &str,
        stored_ms: (i64, i64),
        max: usize,
    ) -> Result<Vec<KeyHits>, Problem> {
        let existing = topics.iter().filter(|name| self.state().topics.has(name));
        let queries = existing.map(|topic| KeyQuery {
            topic: (*topic).to_owned(),
            key: key.to_owned(),
            stored_ms,
            max,
        });
        queries.map(|query| self.broker().message_search().look_up(query).map_err(problem_of)).collect()
    }

    /// Returns the waiting messages among the hits, and the one whose offset id is `key`.
    fn read_waiting(&self, topics: &[&str], key: &str, hits: &[KeyHits]) -> Result<KeyedMessages, Problem> {
        let waits = |record: &RecordView<'_>| topics.contains(&record.topic()) && self.is_waiting(record);
        let named = self.record_with_offset_id(key);
        let named = named.filter(|slice| RecordView::parse(slice).is_ok_and(|record| waits(&record)));
        let mut all = KeyedMessages { messages: Vec::from_iter(named), is_partial: false };
        for of_topic in hits {
            let found = self.broker().message_search().read_all(of_topic, waits).map_err(problem_of)?;
            all.messages.extend(found.messages);
            all.is_partial |= found.is_partial;
        }
        Ok(all)
    }

    /// Returns every message with a key or an id that still waits in these topics. Returns `None` without a key, and if the key is
    /// so common that a page is cheaper to find among all waiting messages.
    pub(super) fn all_waiting_with_key(
        &self,
        topics: &[&str],
        key: Option<&str>,
    ) -> Result<Option<Vec<LogSlice>>, Problem> {
        let Some(key) = key else { return Ok(None) };
        let hits = self.look_up(topics, key, ALL_TIMES, KEYED_MESSAGES_MAX)?;
        if hits.iter().any(KeyHits::is_partial) {
            return Ok(None);
        }
        let found = self.read_waiting(topics, key, &hits)?;
        Ok((!found.is_partial).then_some(found.messages))
    }

    /// Returns the time at which a message with a delay level is due.
    pub(super) fn level_due_ms(&self, scheduled: &RecordView<'_>) -> i64 {
        let delay_ms = self.server.config().delay_levels.delay_ms(scheduled.queue_id().unsigned_abs() + 1);
        scheduled.store_timestamp_ms().saturating_add(delay_ms)
    }
}
