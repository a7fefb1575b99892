//! Keeps Java's push consumer in pop mode from throwing messages away.
//!
//! That client *acknowledges* a message unseen if its count of retries is above the client's own limit. It also acknowledges a
//! failed message that is at the limit and four hours old, which with the default delays is true at the last retry. Both requests
//! equal the one after a success, so the broker has to act before the delivery.

use std::time::Duration;

use raftmq_broker::consume::pop::{Popped, PoppedBatch};
use raftmq_broker::state::{PopQueue, Receipt};
use raftmq_message::record::BORN_TIMESTAMP_AT;
use raftmq_message::{RecordIter, RecordView};
use raftmq_remoting::body::RunningProperties;
use raftmq_remoting::header::PopHeader;
use raftmq_store::LogSlice;

use crate::group::group_context::GroupContext;
use crate::network::channel::{Channel, RetryLimit};
use crate::remoting::handlers::child_records::reconsume_times_at;
use crate::remoting::handlers::subscription_refresh::ask_running_info;

/// The client's four hours, less some time for its listener and for a difference between the clocks.
const DISCARDED_AGE_MS: i64 = (4 * 60 - 30) * 60_000;
/// The client's number of retries if the application has not set one.
const DEFAULT_RETRIES: i32 = 16;
/// A client is asked again after this time, because its application can start the consumer anew on the same connection.
const RETRY_LIMIT_AGE_MAX: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Treatment {
    Deliver,
    /// The client gets this count of retries and this time of birth in place of the true ones.
    Show {
        times: i32,
        born_ms: i64,
    },
    DeadLetter,
}

/// A client throws a message away for its count of retries and its age.
#[derive(Clone, Copy)]
struct Discarding {
    /// `None` if the client has not told its limit of retries, which may then be 0.
    limit: Option<i32>,
    /// A message that was born before this time is old.
    old_before_ms: i64,
}

impl Discarding {
    /// Decides about a message with `times` retries.
    fn treatment(self, times: i32, born_ms: i64, is_retry: bool) -> Treatment {
        let limit = self.limit.unwrap_or(0);
        if times < limit || times == limit && born_ms >= self.old_before_ms {
            return Treatment::Deliver;
        }
        if times > limit && is_retry && self.limit.is_some() {
            return Treatment::DeadLetter;
        }
        // Outside the retry queues, a count is that of another consumer group, as in a dead letter.
        let times = if times > limit || !is_retry { 0 } else { times };
        Treatment::Show {
            times,
            born_ms: if times == limit { born_ms.max(self.old_before_ms) } else { born_ms },
        }
    }
}

/// Changes the messages that a Java client has popped, so that it acknowledges none that its listener has not processed.
pub(super) async fn guard_last_retries(
    context: &GroupContext,
    channel: &Channel,
    header: &PopHeader,
    popped: &mut Popped,
) {
    let group = &header.consumer_group;
    let old_before_ms = popped.popped_ms - DISCARDED_AGE_MS;
    let is_at_risk = |batch: &PoppedBatch| {
        let mut records = batch.records.iter().flat_map(|run| RecordIter::new(run).flatten());
        records.any(|record| record.reconsume_times() > 0 || record.born_timestamp_ms() < old_before_ms)
            || batch.messages.iter().any(|(_, attempts)| *attempts > 0)
    };
    // A push consumer pops only in this mode.
    if header.order
        || !popped.batches.iter().any(is_at_risk)
        || !context.broker.consumer_groups().request_mode(group, &header.topic).is_pop
    {
        return;
    }
    let discarding = Discarding { limit: retry_limit(context, channel, group).await, old_before_ms };
    let service = context.broker.pop_service();
    for batch in &mut popped.batches {
        let is_retry = batch.is_retry;
        let treat = |record: &RecordView<'_>, attempts: u32| {
            let times = record.reconsume_times().saturating_add_unsigned(attempts);
            discarding.treatment(times, record.born_timestamp_ms(), is_retry)
        };
        for (topic, offset) in apply(batch, treat) {
            let receipt = Receipt { offset, popped_ms: popped.popped_ms };
            let queue = service
                .accept_receipt(PopQueue { group: group.clone(), topic, queue_id: batch.queue_id }, receipt);
            // After a failure the message stays leased, and comes back here when its lease has ended.
            let _ = service.make_dead_letter(queue, receipt).await;
        }
    }
    popped.batches.retain(|batch| !batch.messages.is_empty());
}

/// Returns the client's limit of retries, which only the client knows. It cannot be asked before its first heartbeat.
async fn retry_limit(context: &GroupContext, channel: &Channel, group: &str) -> Option<i32> {
    let now_ms = context.process.uptime_ms();
    {
        let mut known = channel.retry_limits.lock();
        known.retain(|known| {
            u128::from(now_ms.saturating_sub(known.asked_ms)) < RETRY_LIMIT_AGE_MAX.as_millis()
        });
        if let Some(known) = known.iter().find(|known| known.group == group) {
            return known.limit;
        }
    }
    let (client, _) = context.broker.clients().member(group, channel.id)?;
    let running = ask_running_info::<RunningProperties>(&client, group).await.ok();
    let limit =
        running.map(|running| match running.properties.max_reconsume_times.map(|text| text.parse()) {
            // This is no push consumer, so it discards nothing.
            None => i32::MAX,
            Some(own) => own.ok().filter(|own| *own >= 0).unwrap_or(DEFAULT_RETRIES),
        });
    channel.retry_limits.lock().push(RetryLimit { group: group.to_owned(), limit, asked_ms: now_ms });
    limit
}

/// Treats each message of a batch. Returns the topics and offsets of those that it has taken out for dead letters.
fn apply(batch: &mut PoppedBatch, treat: impl Fn(&RecordView<'_>, u32) -> Treatment) -> Vec<(String, u64)> {
    let runs = std::mem::take(&mut batch.records);
    let mut messages = std::mem::take(&mut batch.messages).into_iter();
    let mut dead = Vec::new();
    for run in &runs {
        let mut end = 0;
        for (record, (offset, attempts)) in RecordIter::new(run).flatten().zip(&mut messages) {
            let own = run.slice(end..end + record.bytes().len());
            end += own.len();
            match treat(&record, attempts) {
                Treatment::Deliver => {
                    batch.messages.push((offset, attempts));
                    batch.records.push(own);
                }
                Treatment::Show { times, born_ms } => {
                    let mut copy = own.to_vec();
                    copy[reconsume_times_at(&record)..][..size_of::<i32>()]
                        .copy_from_slice(&times.to_be_bytes());
                    copy[BORN_TIMESTAMP_AT..][..size_of::<i64>()].copy_from_slice(&born_ms.to_be_bytes());
                    batch.messages.push((offset, 0));
                    batch.records.push(LogSlice::of_copy(own.physical_offset(), copy.into()));
                }
                Treatment::DeadLetter => dead.push((record.topic().to_owned(), offset)),
            }
        }
    }
    dead
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn client_gets_no_message_that_it_would_discard() {
        const OLD_BEFORE_MS: i64 = 100;
        for (times, limit) in (0..20).flat_map(|times| (0..20).map(move |limit| (times, limit))) {
            for (is_retry, born_ms) in [(false, 1), (false, 200), (true, 1), (true, 200)] {
                for told in [Some(limit), None] {
                    let discarding = Discarding { limit: told, old_before_ms: OLD_BEFORE_MS };
                    let (shown, born_ms) = match discarding.treatment(times, born_ms, is_retry) {
                        Treatment::Deliver => (times, born_ms),
                        Treatment::Show { times, born_ms } => (times, born_ms),
                        Treatment::DeadLetter => {
                            assert!(is_retry && times > limit, "the message has had all its retries");
                            continue;
                        }
                    };
                    assert!(
                        shown < limit || shown == limit && born_ms >= OLD_BEFORE_MS,
                        "{times} of {limit}"
                    );
                }
            }
        }
    }
}
