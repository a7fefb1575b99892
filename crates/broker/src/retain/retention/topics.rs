//! Finds the messages that expire in the log before their segments, because their topic has a shorter time.

use std::time::Duration;

use raftmq_store::{ConsumeQueue, StoreError};

use super::inventory::{Backlogs, Inventory};
use super::needed_messages::{first_in_flight, physical_offset_of};
use crate::queue::bisect::bisect;
use crate::queue::kind::QueueKind;
use crate::queue::reader::{local_units, store_time};
use crate::retain::claims::{Claim, LogRange, Stored, decide};

impl Inventory {
    /// Returns the topics with such messages, each with the physical offset below which it has expired.
    pub(super) fn expired_topics(&self) -> Result<Vec<(String, u64)>, StoreError> {
        let mut expired = Vec::new();
        // While a disk is full, only changes that free space are accepted. Expiring a topic's messages frees
        // none, because they stay on disk until their segment is deleted.
        if self.replica.group().check_disk_space().is_err() {
            return Ok(expired);
        }
        let mut topics = self.replica.state().topics.all();
        topics.retain(|topic| self.own_time(&topic.name).is_some_and(|time| time < Duration::MAX));
        let names = || topics.iter().map(|topic| topic.name.as_str());
        let in_flight = first_in_flight(&self.replica)?;
        let retries = self.backlogs_in(names().filter(|name| QueueKind::of_topic(name).is_retries()));
        for name in names() {
            let mut claims = self.standing_claims(name);
            let by = || format!("messages of {name} that are in flight");
            claims.extend(in_flight.get(name).map(|from| Claim::Pending { from: *from, by: by() }));
            if let Some(backlogs) = retries.get(name) {
                claims.extend(self.retry_claims(name, backlogs)?);
            }
            match self.expired_end_of_topic(name, &claims) {
                // The age of a corrupt message is unknown, so nothing of its topic expires until it is repaired.
                Err(StoreError::Corrupt { .. }) => {}
                below => expired.extend(below?.map(|below| (name.to_owned(), below))),
            }
        }
        Ok(expired)
    }

    fn retry_claims(&self, name: &str, backlogs: &Backlogs) -> Result<Vec<Claim>, StoreError> {
        let mut claims = Vec::new();
        for (group, backlogs) in backlogs {
            let Some(time) = self.retry_time(group, name) else { continue };
            for backlog in backlogs {
                let Some((queue, oldest)) = backlog.queue.as_ref().zip(backlog.oldest_offset()) else {
                    continue;
                };
                let is_archived = oldest < queue.min_offset();
                let from = if is_archived { Some(0) } else { queue.physical_offset_from(oldest)? };
                claims.extend(from.map(|from| Claim::Retries { from, time }));
            }
        }
        Ok(claims)
    }

    /// Returns the physical offset of the topic's first message that stays; `None` if no message goes. The
    /// queues come from the store, because a topic that has shrunk still has the messages of its lost queues.
    fn expired_end_of_topic(&self, name: &str, claims: &[Claim]) -> Result<Option<u64>, StoreError> {
        let store = self.replica.store();
        let mut below = store.dispatched_physical_offset();
        let mut has_expired = false;
        for (queue_id, queue) in store.queues_of(name) {
            let first = self.first_kept_offset(&queue, claims)?;
            has_expired |= first > queue.min_offset();
            let kept = physical_offset_of(store, &queue, name, queue_id, first)?;
            below = kept.unwrap_or(below).min(below);
        }
        Ok(has_expired.then_some(below))
    }

    fn first_kept_offset(&self, queue: &ConsumeQueue, claims: &[Claim]) -> Result<u64, StoreError> {
        let store = self.replica.store();
        let goes = |offset: u64| {
            // A message that has left the log meanwhile is gone.
            let Some(unit) = local_units(queue, offset, 1)?.and_then(|mut units| units.pop()) else {
                return Ok(true);
            };
            let Some(last_ms) = store_time(store, unit)? else { return Ok(true) };
            let bytes_to_end = store.max_physical_offset().saturating_sub(unit.physical_offset);
            let log_range = LogRange { end: unit.physical_offset + 1, last_ms, bytes_to_end };
            Ok::<_, StoreError>(decide(&Stored::LogMessages(log_range), &self.rules, claims).goes())
        };
        bisect(queue.min_offset()..queue.max_offset(), goes)
    }
}
