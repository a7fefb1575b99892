//! Makes dead letters of the retries that Java's push consumer would throw away in pop mode.
//!
//! That client *acknowledges* a failed message if the message has had the client's number of retries and is four hours old, which
//! with the default delays is true at the last retry. The request equals the one after a success, so the broker has to act
//! before the delivery. Only the client knows its number of retries, so the broker asks when an old retry is due.

use raftmq_broker::clients::{Client, ConsumeType};
use raftmq_broker::consume::pop::{Popped, PoppedBatch};
use raftmq_broker::state::{PopQueue, Receipt};
use raftmq_message::{RecordIter, RecordView};
use raftmq_remoting::body::RunningProperties;
use raftmq_remoting::codes::response;
use raftmq_remoting::fastjson;
use raftmq_remoting::header::PopHeader;
use raftmq_store::LogSlice;

use crate::group::group_context::GroupContext;
use crate::limits::{HEARTBEAT_BYTES_MAX, SUBSCRIPTION_REFRESH_TIMEOUT};
use crate::network::calls::running_info_request;
use crate::network::channel::Channel;
use crate::network::client_connection::ClientConnection;

/// The client's four hours, less some time for its listener and for a difference between the clocks.
const DISCARDED_AGE_MS: i64 = (4 * 60 - 30) * 60_000;
/// The client's number of retries if the application has not set one.
const DEFAULT_RETRIES: i32 = 16;

/// Takes the retries that this client would discard after a failure out of `popped`, and makes dead letters of them.
pub(super) async fn withhold_last_retries(
    context: &GroupContext,
    channel: &Channel,
    header: &PopHeader,
    popped: &mut Popped,
) {
    let born_max_ms = popped.popped_ms - DISCARDED_AGE_MS;
    let is_old = |record: &RecordView<'_>| record.born_timestamp_ms() <= born_max_ms;
    let retries = popped.batches.iter().filter(|batch| batch.is_retry);
    let has_old = retries
        .flat_map(|batch| &batch.records)
        .any(|run| RecordIter::new(run).flatten().any(|record| is_old(&record)));
    if header.order || !has_old {
        return;
    }
    let group = &header.consumer_group;
    let Some((client, consumer)) = context.broker.clients().member(group, channel.id) else { return };
    if client.language != "JAVA" || consumer.consume_settings.kind == ConsumeType::Actively {
        return;
    }
    let Some(retries_max) = ask_for_retries(&client, group).await else { return };
    let service = context.broker.pop_service();
    for batch in popped.batches.iter_mut().filter(|batch| batch.is_retry) {
        for (topic, offset) in
            take_out(batch, |record| is_old(record) && record.reconsume_times() >= retries_max)
        {
            let receipt = Receipt { offset, popped_ms: popped.popped_ms };
            let queue = service
                .accept_receipt(PopQueue { group: group.clone(), topic, queue_id: batch.queue_id }, receipt);
            // After a failure the message stays leased, and comes back here when its lease has ended.
            let _ = service.make_dead_letter(queue, receipt).await;
        }
    }
    popped.batches.retain(|batch| !batch.messages.is_empty());
}

/// Returns a push consumer's number of retries, or `None` if the client says that it is no such consumer.
async fn ask_for_retries(client: &Client<ClientConnection>, group: &str) -> Option<i32> {
    let answer =
        client.connection.call(running_info_request(group, &client.id), SUBSCRIPTION_REFRESH_TIMEOUT).await;
    let answer = answer
        .ok()
        .filter(|answer| answer.code == response::SUCCESS && answer.body.len() <= HEARTBEAT_BYTES_MAX);
    let Some(RunningProperties { properties }) = answer.and_then(|answer| fastjson::parse(&answer.body).ok())
    else {
        return Some(DEFAULT_RETRIES);
    };
    let own = properties.max_reconsume_times?.parse().ok();
    Some(own.filter(|own| *own >= 0).unwrap_or(DEFAULT_RETRIES))
}

/// Removes messages from a batch, and returns their topics and offsets.
fn take_out(batch: &mut PoppedBatch, is_taken: impl Fn(&RecordView<'_>) -> bool) -> Vec<(String, u64)> {
    let runs: Vec<LogSlice> = std::mem::take(&mut batch.records);
    let mut messages = std::mem::take(&mut batch.messages).into_iter();
    let mut taken = Vec::new();
    for run in &runs {
        let mut start = 0;
        for (record, message) in RecordIter::new(run).flatten().zip(&mut messages) {
            let end = start + record.bytes().len();
            if is_taken(&record) {
                taken.push((record.topic().to_owned(), message.0));
            } else {
                batch.messages.push(message);
                batch.records.push(run.slice(start..end));
            }
            start = end;
        }
    }
    taken
}
