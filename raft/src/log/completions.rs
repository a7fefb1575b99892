//! Tells senders of their committed messages, in the order of the log. Their answers are encoded in a task of
//! its own, so the Raft core goes on with the next entry meanwhile.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use raftmq_store::MessagePosition;
use tokio::sync::mpsc;

use crate::api::BatchCompletion;

/// Gives each batch of a committed entry its positions when it is dropped, so that no outcome is lost.
pub(super) struct StoredBatches {
    /// The number of records in each batch, and its callback.
    pub(super) completions: Vec<(usize, Box<dyn BatchCompletion>)>,
    pub(super) positions: Vec<MessagePosition>,
}

impl StoredBatches {
    pub(super) fn requests(&self) -> usize {
        self.completions.iter().map(|(_, completion)| completion.requests()).sum()
    }
}

impl Drop for StoredBatches {
    fn drop(&mut self) {
        let mut rest = &self.positions[..];
        for (count, completion) in self.completions.drain(..) {
            let (own, others) = rest.split_at(count);
            rest = others;
            completion.complete(Ok(own));
        }
    }
}

/// Its length is bounded by the limits on the requests that clients have open.
#[derive(Clone)]
pub(super) struct CompletionQueue {
    sender: mpsc::UnboundedSender<StoredBatches>,
    len: Arc<AtomicUsize>,
}

impl CompletionQueue {
    /// Returns the queue and its task, which ends with the last clone of the queue.
    pub(super) fn new() -> (Self, impl Future<Output = ()>) {
        let (sender, mut receiver) = mpsc::unbounded_channel();
        let len = Arc::new(AtomicUsize::new(0));
        let queue = Self { sender, len: len.clone() };
        let task = async move {
            while let Some(stored) = receiver.recv().await {
                drop(stored);
                len.fetch_sub(1, Ordering::Release);
            }
        };
        (queue, task)
    }

    /// A lone request is completed here, as that takes less time than the change of task.
    pub(super) fn complete(&self, stored: StoredBatches) {
        if stored.requests() == 1 && self.len.load(Ordering::Acquire) == 0 {
            return drop(stored);
        }
        self.len.fetch_add(1, Ordering::Relaxed);
        // If the task has ended, the error has the batches.
        drop(self.sender.send(stored));
    }
}

#[cfg(test)]
mod tests {
    use parking_lot::Mutex;

    use super::*;
    use crate::api::ProposeError;

    struct Recorder(Arc<Mutex<Vec<u64>>>);

    impl BatchCompletion for Recorder {
        fn complete(self: Box<Self>, outcome: Result<&[MessagePosition], &ProposeError>) {
            self.0.lock().push(outcome.unwrap()[0].queue_offset);
        }
    }

    #[test]
    fn outcomes_keep_their_order_and_outlast_the_task() {
        let completed = Arc::new(Mutex::new(Vec::new()));
        let (queue, task) = CompletionQueue::new();
        let complete = |offsets: &[u64]| {
            let recorder = || -> Box<dyn BatchCompletion> { Box::new(Recorder(completed.clone())) };
            let position = |offset: &u64| MessagePosition { queue_offset: *offset, physical_offset: 0 };
            queue.complete(StoredBatches {
                completions: offsets.iter().map(|_| (1, recorder())).collect(),
                positions: offsets.iter().map(position).collect(),
            });
        };
        complete(&[0]);
        complete(&[1, 2]);
        complete(&[3]);
        assert_eq!(*completed.lock(), [0]);
        drop(task);
        complete(&[4, 5]);
        assert_eq!(*completed.lock(), [0, 1, 2, 3, 4, 5]);
    }
}
