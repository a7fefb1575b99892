//! [`Leftovers`]: the messages of a lane set that no known filter matches. The base group may still get another filter before it
//! reaches them, so they can be skipped for good only behind it.

use raftmq_message::RecordView;

use super::read_policy::Verdict;
use crate::state::{PopQueue, State};

/// The rule for the leftovers in one topic.
#[derive(Clone, Debug)]
pub(crate) struct Leftovers {
    pub(super) base: String,
    /// False if no filter of the base group is current. Then the deploy task or unknown consumers have moved its offsets.
    pub(super) are_offsets_final: bool,
    /// The verdict for a message that the base group has yet to pass.
    pub(super) verdict: Verdict,
}

impl Leftovers {
    pub(crate) fn verdict_of(&self, state: &State, record: &RecordView<'_>) -> Verdict {
        let queue = PopQueue::new(&self.base, record.topic(), record.queue_id().cast_unsigned());
        let passed = state.pops.cursor(&queue).filter(|_| self.are_offsets_final).unwrap_or(0);
        if record.queue_offset().cast_unsigned() < passed { Verdict::Pass } else { self.verdict }
    }
}
