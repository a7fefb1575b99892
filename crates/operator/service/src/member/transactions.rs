//! Lists the open transactions of one broker, and ends them.

use std::collections::BTreeSet;

use raftmq_api::*;
use raftmq_broker::produce::transactions::PendingTransactions;
use raftmq_message::RecordView;
use raftmq_message::topic::TRANS_HALF_TOPIC;
use raftmq_store::LogSlice;

use super::content::ContentReader;
use super::local::{LocalMember, problem_of};
use super::messages::unreadable;
use super::timer_sieve::Wanted;
use super::waiting::SCANNED_MESSAGES_MAX;
use crate::cursor::first_offset_after;
use crate::merge::Listed;

impl LocalMember {
    pub(super) fn list_transactions(&self, list: &ListTransactions) -> Result<Page<Transaction>, Problem> {
        let size = page_size(list.limit)?;
        let first = first_offset_after(list.after.as_deref(), self.name())?;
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
}
