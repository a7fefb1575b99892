//! Stores the delayed messages and dead letters that a retiring broker group hands over, each of them once.

use raftmq_message::RecordView;
use raftmq_raft::Change;

use super::Broker;
use crate::clients::Connection;
use crate::error::Error;
use crate::leader::{Entry, Leadership, MessageEntry};
use crate::produce::send::RecordBuffer;
use crate::state::{Handover, HandoverCommand};

/// An entry takes no further copy that would bring it above this size.
const ENTRY_BYTES: usize = 128 << 10;

/// A message of another broker group.
pub struct HandedOverMessage<'a> {
    pub record: RecordView<'a>,
    /// The time at which a delayed message is due; `None` for a dead letter.
    pub due_ms: Option<i64>,
}

impl HandedOverMessage<'_> {
    fn offset(&self) -> u64 {
        self.record.queue_offset().cast_unsigned()
    }
}

impl<C: Connection> Broker<C> {
    /// Stores copies of messages, in the order of their queue offsets. `series` names all messages that come this way from
    /// one queue. Each entry also records how far the series has got, so a repeated call leaves out what is stored already.
    ///
    /// # Errors
    /// This member does not lead, or a copy cannot be stored.
    pub async fn adopt(&self, series: &str, messages: &[HandedOverMessage<'_>]) -> Result<(), Error> {
        let mut leadership = Leadership::current(&self.replica)?;
        let lock = leadership.lock_copies().await;
        lock.wait_until_dispatched().await;
        let first = self.replica.state().handover.next_offset(series, 0);
        let mut new =
            messages[messages.partition_point(|message| message.offset() < first)..].iter().peekable();
        let mut records = RecordBuffer::default();
        let mut count = 0;
        while let Some(message) = new.next() {
            self.send_encoder().adopt(&message.record, message.due_ms, &mut records)?;
            count += 1;
            if new.peek().is_none_or(|next| records.bytes.len() + next.record.bytes().len() > ENTRY_BYTES) {
                let next_offset = message.offset() + 1;
                let copied = HandoverCommand::Copied { topic: series.to_owned(), queue_id: 0, next_offset };
                let entry = MessageEntry {
                    records: std::mem::take(&mut records).bytes,
                    count: std::mem::take(&mut count),
                    change: Some(Change::new::<Handover>(&copied)?),
                };
                lock.write(Entry::Messages(entry)).await.stored()?;
            }
        }
        Ok(())
    }
}
