//! Lists the open transactions of one broker, and ends them and the ones that it has given up.

use std::collections::BTreeSet;

use raftmq_api::*;
use raftmq_broker::Error;
use raftmq_broker::produce::transactions::PendingTransactions;
use raftmq_broker::queue::message_search::KeyQuery;
use raftmq_broker::queue::reader::QueueReader;
use raftmq_message::RecordView;
use raftmq_message::properties::names;
use raftmq_message::topic::{TRANS_CHECK_MAX_TIME_TOPIC, TRANS_HALF_TOPIC};
use raftmq_store::LogSlice;

use super::content::ContentReader;
use super::local::{LocalMember, problem_of};
use super::messages::unreadable;
use super::timer_filter::Wanted;
use super::waiting::SCANNED_MESSAGES_MAX;
use crate::cursor::first_offset_after;
use crate::merge::Listed;

impl LocalMember {
    pub(super) fn list_transactions(&self, list: &ListTransactions) -> Result<Page<Transaction>, Problem> {
        let size = page_size(list.limit)?;
        let first = first_offset_after(list.after.as_deref(), self.name())?;
        // An unreadable message fails only the pages that need it.
        if matches!(self.broker().transactions().catch_up(), Ok(false)) {
            return Err(ProblemKind::Unavailable.with(
                "cannot list the open transactions, because this node is still reading its log: try again",
            ));
        }
        let group = list.group.as_deref();
        let wanted = Wanted { topic: None, key: list.key.as_deref() };
        let pending = if let Some(found) = self.all_waiting_with_key(&[TRANS_HALF_TOPIC], wanted.key)? {
            self.transactions_among(&found, group, first, size + 1)?
        } else {
            let max = if wanted.is_everything() { size + 1 } else { SCANNED_MESSAGES_MAX };
            let transactions = self.broker().transactions();
            transactions
                .pending_transactions(group, first, max, |half| wanted.matches(half))
                .map_err(unreadable)?
        };
        let mut contents = ContentReader::new(self);
        let transactions = pending.items.into_iter().map(|half| Transaction {
            content: contents.read(half.physical_offset),
            broker: self.name().to_owned(),
            offset: half.queue_offset,
            id: text::shortened(&half.unique_key, 256),
            topic: half.topic,
            has_producer: self.broker().clients().producer_group(&half.group).is_some(),
            producer_group: half.group,
            stored_ms: half.stored_ms,
            checks: half.checks,
        });
        let page = Page::first_of(transactions, size, Listed::key);
        let key_at =
            |offset| Transaction { broker: self.name().to_owned(), offset, ..Default::default() }.key();
        Ok(Page { after: page.after.or(pending.scanned_until.map(key_at)), items: page.items })
    }

    /// Returns the first `max` open transactions among some half messages, from the queue offset `first` on.
    fn transactions_among(
        &self,
        halves: &[LogSlice],
        group: Option<&str>,
        first: u64,
        max: usize,
    ) -> Result<PendingTransactions, Problem> {
        let offset_of = |half: &RecordView<'_>| half.queue_offset().cast_unsigned();
        let records = halves.iter().filter_map(|slice| RecordView::parse(slice).ok());
        let offsets: BTreeSet<_> = records.map(|half| offset_of(&half)).collect();
        let mut items = Vec::new();
        for &offset in offsets.range(first..) {
            let transactions = self.broker().transactions();
            let found = transactions.pending_transactions(None, offset, 1, |half| offset_of(half) == offset);
            let found = found.map_err(unreadable)?.items.into_iter();
            items.extend(found.filter(|half| group.is_none_or(|group| half.group == group)));
            if items.len() == max {
                return Ok(PendingTransactions { items, scanned_until: Some(offset) });
            }
        }
        Ok(PendingTransactions { items, scanned_until: None })
    }

    pub(super) async fn end_transaction(&self, end: &EndTransaction) -> Result<(), Problem> {
        let ended = self.server.end_transaction(end.offset, end.end == TransactionEnd::Commit).await;
        ended.map_err(|error| match problem_of(error) {
            Problem { kind: ProblemKind::Invalid, detail } => ProblemKind::NotFound.with(detail),
            other => other,
        })
    }

    /// Commits a transaction that was given up. Returns `None` if the caller has to send a copy of its message instead.
    pub(super) async fn commit_given_up(&self, resend: &ResendMessage) -> Result<Option<Sent>, Problem> {
        let queue = resend.queue;
        let offset = resend.offset;
        let read = move |member: &Self| {
            let given_up = QueueReader::new(member.broker().replica(), TRANS_CHECK_MAX_TIME_TOPIC, queue);
            given_up.message_at(offset).map_err(unreadable)
        };
        let Some(copy) = self.on_thread(read).await? else { return Ok(None) };
        let Ok(record) = RecordView::parse(&copy) else { return Ok(None) };
        let topic = record.property(names::REAL_TOPIC).unwrap_or_default();
        let id = record.property(names::UNIQ_KEY).unwrap_or_default();
        match self.broker().transactions().commit_discarded(copy.clone()).await {
            Ok(true) => {}
            Ok(false) => return Ok(None),
            Err(Error::EndTransactionRejected(reason)) => return Err(ProblemKind::Refused.with(reason)),
            Err(error) => return Err(problem_of(error)),
        }
        // The message is delivered now, so the answer does without its position rather than fail.
        self.broker().replica().wait_until_visible().await;
        let query = KeyQuery::since(&record, topic, id, 1);
        let find = move |member: &Self| member.broker().message_search().find(&query).map_err(problem_of);
        let found = self.on_thread(find).await.unwrap_or_default();
        let delivered = found.first().and_then(|slice| RecordView::parse(slice).ok());
        let named_queue = record.property(names::REAL_QID).and_then(|id| id.parse().ok()).unwrap_or(0);
        Ok(Some(Sent {
            id: id.to_owned(),
            broker: self.name().to_owned(),
            queue: delivered.map_or(named_queue, |message| message.queue_id().cast_unsigned()),
            offset: delivered.map(|message| message.queue_offset().cast_unsigned()),
        }))
    }
}
