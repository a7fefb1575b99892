//! Finds out from the index how a transaction has ended. Every function may block on the disk.

use raftmq_message::RecordView;
use raftmq_message::properties::names;
use raftmq_message::topic::{TRANS_CHECK_MAX_TIME_TOPIC, TRANS_OP_HALF_TOPIC};

use super::op_message::{Outcome, outcome_key, read_op_message};
use super::records::HalfMessage;
use crate::error::Error;
use crate::queue::message_search::{KeyQuery, MessageSearch};

/// Returns the latest outcome that an op message states for a half message; `None` after an ordinary commit, after a decision of
/// RaftMQ 0.4.0, and when these op messages have expired.
///
/// A late decision follows its discard in the log and expires after it, so a transaction never seems discarded again.
pub(super) fn stated_outcome(
    search: &MessageSearch,
    half: &HalfMessage<'_>,
) -> Result<Option<Outcome>, Error> {
    let query = KeyQuery {
        topic: TRANS_OP_HALF_TOPIC.to_owned(),
        key: outcome_key(half.physical_offset()),
        stored_ms: (half.stored_ms(), i64::MAX),
        max: 1,
    };
    let latest = search.find(&query)?.pop();
    Ok(latest.and_then(|slice| read_op_message(&RecordView::parse(&slice).ok()?)?.0.indexed_outcome()))
}

/// Returns true if RaftMQ 0.4.0 has discarded a half message. That release has recorded neither a later rollback nor a resend.
pub(super) fn is_discarded_unrecorded(search: &MessageSearch, half: &HalfMessage<'_>) -> Result<bool, Error> {
    let query = KeyQuery {
        topic: TRANS_CHECK_MAX_TIME_TOPIC.to_owned(),
        key: half.unique_key().to_owned(),
        stored_ms: (half.stored_ms(), i64::MAX),
        max: 1,
    };
    let is_copy = |copy: &RecordView<'_>| {
        copy.prepared_transaction_offset() == 0 && copy.property(names::REAL_TOPIC) == Some(half.topic())
    };
    Ok(!search.find_where(&query, is_copy)?.is_empty())
}
