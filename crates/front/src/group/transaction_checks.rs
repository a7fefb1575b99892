//! Asks the producers of either protocol for the outcome of pending transactions, and reports these transactions.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use raftmq_broker::clients::{Client, Connection};
use raftmq_broker::produce::transactions::{
    CheckMessage, PRODUCER_ID_PROPERTY, PendingTransaction, SentCheck, TransactionCheck,
};
use raftmq_broker::queue::reader::QueueReader;
use raftmq_message::id::OffsetMessageId;
use raftmq_message::record::RecordView;
use raftmq_message::topic::TRANS_HALF_TOPIC;
use raftmq_remoting::codes::request;
use raftmq_remoting::header::CheckTransactionHeader;
use raftmq_remoting::{Command, Ext};
use serde::Serialize;

use super::group_context::GroupContext;
use crate::network::calls::request_to_client;
use crate::network::client_connection::ClientConnection;

/// Asks producers for the outcome of pending half messages. Runs until the task is aborted.
pub(crate) async fn run_transaction_checks(context: Arc<GroupContext>) {
    let has_producer = |group: &str| context.broker.clients().producer_group(group).is_some();
    while let Some(checks) = context.broker.transactions().next_checks(has_producer).await {
        for check in checks {
            check_with_producer(&context, &check);
            // The connections write meanwhile, so a long batch does not fill their buffers.
            tokio::task::yield_now().await;
        }
    }
}

/// Selects the producer to ask for the outcome of a half message. `times` is the turn of this check.
///
/// A gRPC producer is asked itself while it is connected, as its group has all applications of the topic.
/// Otherwise odd checks go to the producers nearest to the sender, so that strangers who join the group
/// cannot use up the checks. Even ones rotate through the whole group, as the sender may hang.
fn select_producer(
    context: &GroupContext,
    group: &str,
    queue_offset: u64,
    times: u32,
) -> Option<Client<ClientConnection>> {
    let mut producers = context.broker.clients().producer_group(group)?;
    let record = QueueReader::new(&context.replica, TRANS_HALF_TOPIC, 0).message_at(queue_offset).ok()??;
    let check = Command::request(request::CHECK_TRANSACTION_STATE, Ext::new()).with_body(record);
    let half = RecordView::parse(&check.body).ok()?;
    // Another member checks its own clients when it passes the request on.
    producers.retain(|Client { connection, .. }| {
        !connection.is_closed()
            && connection.local_channel().is_none_or(|channel| context.may_ask(channel, &check))
    });
    let sender_id = half.property(PRODUCER_ID_PROPERTY);
    let sender = half.born_host();
    let nearness = |Client { id, connection, .. }: &Client<ClientConnection>| {
        let is_on_host =
            times % 2 == 1 && connection.address().ip().to_canonical() == sender.ip().to_canonical();
        let has_id = connection.is_grpc() && sender_id == Some(&**id);
        (has_id, is_on_host, is_on_host && connection.address().port() == sender.port())
    };
    let nearest = producers.iter().map(nearness).max()?;
    producers.retain(|producer| nearness(producer) == nearest);
    let index = (queue_offset as usize).wrapping_add(times as usize / 2) % producers.len();
    Some(producers.swap_remove(index))
}

/// Asks a producer for the outcome of a half message. If none can be reached, the check does not count, and is tried again
/// later.
fn check_with_producer(context: &GroupContext, check: &TransactionCheck) {
    let Some(CheckMessage { unique_key, queue_offset, physical_offset, record }) = check.message() else {
        return;
    };
    let Some(producer) = select_producer(context, &check.group, queue_offset, check.turn) else {
        return tracing::debug!(
            group = %check.group,
            "no producer is connected that could tell the outcome of a transaction"
        );
    };
    let store_host = context.config.store_host;
    let header = CheckTransactionHeader {
        topic: Some(TRANS_HALF_TOPIC.to_owned()),
        broker_name: Some(context.config.broker_name.clone()),
        // Both offsets fit in 63 bits, so the conversions are lossless.
        queue_offset: queue_offset as i64,
        physical_offset: physical_offset as i64,
        msg_id: Some(unique_key.clone()),
        transaction_id: Some(unique_key),
        offset_msg_id: Some(OffsetMessageId { store_host, physical_offset }.format().to_string()),
    };
    let mut request = request_to_client(request::CHECK_TRANSACTION_STATE, header.to_ext());
    let is_droppable = producer.language == "JAVA" && !producer.connection.is_grpc();
    let is_relayed = matches!(*producer.connection, ClientConnection::Remote(_));
    if is_relayed && is_droppable {
        request.ext.set(DROPPABLE_FIELD, "true");
    }
    let is_sent = producer.connection.send_oneway(request.with_body(record.freeze()).oneway());
    // Another member may still drop the check, so it reports the ones that it passes on.
    if is_sent && !is_relayed {
        count_sent_check(context, queue_offset, is_droppable);
    }
}

/// Marks a [droppable](SentCheck::Droppable) check on its way through another member.
pub(crate) const DROPPABLE_FIELD: &str = "droppable";

pub(crate) fn count_sent_check(context: &GroupContext, queue_offset: u64, is_droppable: bool) {
    let sent = if is_droppable { SentCheck::Droppable } else { SentCheck::Delivered };
    context.broker.transactions().count_sent_check(queue_offset, sent);
}

/// Maximum number of transactions on one page of a [`TransactionReport`].
const REPORT_PAGE_MAX: usize = 1000;

/// Transaction counters and one page of the pending transactions, as shown to operators.
#[derive(Clone, Debug, Serialize)]
pub struct TransactionReport {
    /// Number of pending transactions by producer group.
    pending: BTreeMap<String, u64>,
    /// Number of transactions that were committed since this member started.
    committed: u64,
    rolled_back: u64,
    /// Number of checks that were sent to producers.
    checks: u64,
    given_up: u64,
    /// The pending transactions, the oldest first.
    items: Vec<TransactionItem>,
    /// Value of the request parameter `after` for the next page; `None` on the last page.
    #[serde(skip_serializing_if = "Option::is_none")]
    after: Option<u64>,
}

/// A pending transaction.
#[derive(Clone, Debug, Serialize)]
struct TransactionItem {
    queue_offset: u64,
    physical_offset: u64,
    group: String,
    topic: String,
    transaction_id: String,
    age_ms: i64,
    checks: u32,
    next_check_in_ms: u64,
    /// Client id of the producer that would be asked now; `None` if none is connected.
    next_producer: Option<String>,
}

/// Reports the pending transactions of one producer group, or of all groups if `group` is `None`. Lists only half messages whose
/// queue offset is greater than `after`. May block on disk reads.
pub(crate) fn report(
    context: &GroupContext,
    group: Option<&str>,
    after: Option<u64>,
) -> Result<TransactionReport, raftmq_store::StoreError> {
    let transactions = context.broker.transactions();
    let now_ms = context.message_time_ms();
    let from = after.map_or(0, |after| after.saturating_add(1));
    let listed = transactions.pending_transactions(group, from, REPORT_PAGE_MAX, |_| true)?;
    let pending = |of: PendingTransaction| TransactionItem {
        next_producer: select_producer(context, &of.group, of.queue_offset, of.next_turn)
            .map(|next| next.id.to_string()),
        queue_offset: of.queue_offset,
        physical_offset: of.physical_offset,
        group: of.group,
        topic: of.topic,
        transaction_id: of.unique_key,
        age_ms: (now_ms - of.stored_ms).max(0),
        checks: of.checks,
        next_check_in_ms: of.next_check_in.as_millis() as u64,
    };
    let counts = transactions.counts();
    let count = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
    Ok(TransactionReport {
        pending: transactions
            .pending_by_group()
            .into_iter()
            .map(|(group, count)| (group.to_string(), count))
            .collect(),
        committed: count(&counts.committed),
        rolled_back: count(&counts.rolled_back),
        checks: count(&counts.checked),
        given_up: count(&counts.discarded),
        items: listed.items.into_iter().map(pending).collect(),
        after: listed.scanned_until,
    })
}
