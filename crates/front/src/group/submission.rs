//! Admits sends, submits them to the log and counts them, for remoting and gRPC alike.

use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use raftmq_raft::{BatchCompletion, MessageBatch, MessagePosition, ProposeError};
use raftmq_remoting::header::RecallHandle;
use tokio::time::Instant;

use crate::group::group_context::GroupContext;
use crate::reply::Refusal;

/// One position for each submitted message, or the error of their log entry.
pub(crate) type Outcome<'a> = Result<&'a [MessagePosition], &'a ProposeError>;

struct Completion<F> {
    complete: F,
    requests: u64,
}

impl<F: FnOnce(Outcome<'_>) + Send + Sync + 'static> BatchCompletion for Completion<F> {
    fn complete(self: Box<Self>, outcome: Outcome<'_>) {
        (self.complete)(outcome);
    }

    fn requests(&self) -> usize {
        self.requests as usize
    }
}

impl GroupContext {
    /// Refuses `bytes` more if too many are unanswered, and the first send of a batch if writes are too slow.
    /// This precedes any record of the request, because the client repeats a refused one.
    pub(crate) fn admit_send(&self, bytes: usize, is_first: bool) -> Result<(), Refusal> {
        let admitted = self.process.admit_bytes(bytes);
        let admitted = admitted.and_then(|()| if is_first { self.check_overload() } else { Ok(()) });
        admitted.map_err(|refusal| self.explain_overload(refusal))
    }

    /// Returns the batch to submit for `count` messages of `requests` sends, which count as in flight from
    /// now on. `answer` gets their outcome and the time that they have waited for it. No sender waits for
    /// `one_way` of them.
    pub(crate) fn batch_of_sends(
        self: &Arc<Self>,
        records: BytesMut,
        count: u32,
        requests: u64,
        one_way: u64,
        answer: impl FnOnce(&Self, Outcome<'_>, Duration) + Send + Sync + 'static,
    ) -> MessageBatch {
        let context = self.clone();
        let bytes = records.len();
        let body_sizes = self.broker.traffic().histograms.body_sizes(&records);
        let submitted_at = Instant::now();
        self.process.bytes_in_flight.add(bytes);
        let complete = move |outcome: Outcome<'_>| {
            let waited = submitted_at.elapsed();
            context.process.bytes_in_flight.sub(bytes);
            let Ok(positions) = outcome else { return answer(&context, outcome, waited) };
            // *Invariant 5* of `ARCHITECTURE.md`: a send is acknowledged only with its message's position.
            if positions.len() != count as usize {
                tracing::error!(
                    event = "internal-error",
                    places = positions.len(),
                    count,
                    "the log has returned a wrong number of message positions"
                );
                return answer(&context, Err(&ProposeError::OutcomeUnknown), waited);
            }
            // The bytes include messages whose topic was deleted meanwhile, as their sizes are unknown here.
            let stored = positions.iter().filter(|position| position.is_in_queue()).count();
            context.stats.count_put(stored as u64, bytes as u64);
            context.stats.record_put_time(requests, waited.as_millis() as u64);
            context.stats.send_times.record_duration(waited, requests);
            body_sizes.record();
            answer(&context, outcome, waited);
        };
        MessageBatch {
            records,
            count,
            change: None,
            term: None,
            completion: Box::new(Completion { complete, requests: requests - one_way }),
        }
    }

    /// Returns the handle by which a producer recalls the timer message at the queue offset `position`.
    pub(crate) fn recall_handle(&self, topic: &str, key: &str, position: u64) -> String {
        let broker_name = self.config.broker_name.clone();
        RecallHandle { topic: topic.to_owned(), broker_name, position, unique_key: key.to_owned() }.encode()
    }
}
