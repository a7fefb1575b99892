//! Manages the queues that are assigned to a consumer: rebalances, runs a task for each queue, and releases queues. A queue that
//! the consumer loses is first *closed*, which stops pulls and new listener calls, and then *released*: its offset is committed
//! and its lock at the broker is given up.

use std::sync::Arc;

use raftmq_message::topic::RETRY_PREFIX;
use raftmq_remoting::body::MessageQueue;
use tokio::sync::mpsc;

use super::inner::{ConsumerStage, PushConsumerInner};
use super::orderly;
use super::process_queue::{ProcessQueue, QueuePhase};
use crate::pull_request::PullBackoff;
use crate::rebalance::{AllocationParams, RebalanceBackoff};

/// Rebalances periodically, and at once when the subscriptions, the group's members or a route change.
pub(super) async fn run_rebalancing(consumer: Arc<PushConsumerInner>) {
    let mut backoff = RebalanceBackoff::default();
    loop {
        let complete = consumer.rebalance().await;
        tokio::select! {
            () = consumer.rebalance.notified() => backoff.reset(),
            () = tokio::time::sleep(backoff.pause_after_rebalance(complete)) => {}
            () = consumer.wait_until_stopping() => return,
        }
    }
}

impl PushConsumerInner {
    /// Allocates the queues of all topics. Returns false if the allocation has to be retried soon.
    async fn rebalance(self: &Arc<Self>) -> bool {
        let topics: Vec<_> = self.subscriptions.read().keys().cloned().collect();
        self.close_queues(|queue| !topics.contains(&queue.topic));
        let mut complete = true;
        for topic in topics {
            complete &= self.rebalance_topic(&topic).await;
        }
        complete
    }

    /// Allocates the queues of one topic. Returns false if the allocation has to be retried soon.
    async fn rebalance_topic(self: &Arc<Self>, topic: &str) -> bool {
        let params = AllocationParams {
            group: self.group(),
            model: self.config.message_model,
            strategy: &*self.config.allocate_message_queue_strategy,
        };
        match self.client.allocate_queues(params, topic).await {
            Ok(Some(assigned)) => self.assign_queues(topic, assigned).await,
            Ok(None) => {
                tracing::debug!(group = self.group(), topic, "the broker does not know this consumer yet");
                self.client.instance().bump_heartbeat_version();
                false
            }
            // This error is expected for a new group, whose retry topic does not exist until brokers get its first heartbeat.
            Err(error) if topic.starts_with(RETRY_PREFIX) => {
                tracing::debug!(group = self.group(), topic, %error, "the queues could not be allocated");
                false
            }
            Err(error) => {
                tracing::warn!(group = self.group(), topic, %error, "the queues could not be allocated");
                false
            }
        }
    }

    fn close_queues(&self, lost: impl Fn(&MessageQueue) -> bool) {
        for queue in self.queues.lock().values().filter(|queue| lost(&queue.queue) && queue.is_live()) {
            tracing::info!(group = self.group(), queue = ?queue.queue, "queue is released");
            queue.close();
        }
    }

    /// Starts and closes queues until this consumer has exactly the queues in `assigned` for the topic. Returns false if one of
    /// them cannot start yet, because it is still being released or could not be locked.
    async fn assign_queues(self: &Arc<Self>, topic: &str, assigned: Vec<MessageQueue>) -> bool {
        self.close_queues(|queue| queue.topic == topic && !assigned.contains(queue));
        let (mut new, mut complete) = (Vec::new(), true);
        {
            let queues = self.queues.lock();
            for queue in assigned {
                match queues.get(&queue) {
                    None => {
                        let clock = self.client.config().world.clock.clone();
                        new.push(Arc::new(ProcessQueue::new(queue, self.store.clone(), clock)));
                    }
                    // The queue was closed but is not released yet. Its task requests another rebalance after the
                    // release.
                    Some(present) => complete &= present.is_live(),
                }
            }
        }
        if self.is_orderly() && self.is_clustering() && !new.is_empty() {
            complete &= self.lock_queues(&new).await;
            new.retain(|queue| queue.is_locked());
        }
        for queue in new {
            if !self.start_queue(queue.clone()) && queue.is_locked() {
                self.unlock_queue(&queue.queue).await;
            }
        }
        complete
    }

    /// Starts the task that pulls and consumes a queue. Returns false without starting it if the consumer is shutting down.
    fn start_queue(self: &Arc<Self>, queue: Arc<ProcessQueue>) -> bool {
        let mut queues = self.queues.lock();
        // A shutdown takes the same lock to close the queues, so it cannot miss a queue that is started after this check.
        if self.stage() != ConsumerStage::Running {
            return false;
        }
        tracing::info!(group = self.group(), queue = ?queue.queue, "queue is assigned");
        queues.insert(queue.queue.clone(), queue.clone());
        drop(queues);
        let consumer = self.clone();
        tokio::spawn(async move { consumer.run_queue(queue).await });
        true
    }

    /// Pulls and consumes a queue until it is closed, then releases it.
    async fn run_queue(self: Arc<Self>, queue: Arc<ProcessQueue>) {
        if let Some(offset) = self.initial_offset(&queue).await {
            if self.is_orderly() {
                let (messages, received) = mpsc::unbounded_channel();
                let consuming =
                    tokio::spawn(orderly::consume_in_order(self.clone(), queue.clone(), received));
                // The channel is unbounded, but pulling pauses while the queue has too many unconsumed messages.
                self.pull_until_closed(&queue, offset, |pulled| {
                    pulled.into_iter().for_each(|message| drop(messages.send(message)));
                })
                .await;
                drop(messages);
                // To keep the order, the next consumer may start only after the running listener calls have ended.
                self.await_termination(consuming).await;
            } else {
                self.pull_until_closed(&queue, offset, |pulled| self.dispatch_batches(&queue, pulled)).await;
                if self.stage() == ConsumerStage::Stopping {
                    self.await_termination(queue.wait_until_idle()).await;
                }
            }
        }
        self.release_queue(&queue).await;
    }

    /// Awaits `finished`, which completes when a queue's listener calls have ended. Once a shutdown has begun, gives up after
    /// `await_termination_when_shutdown`.
    async fn await_termination<T>(&self, finished: impl Future<Output = T>) {
        let too_late = async {
            self.wait_until_stopping().await;
            tokio::time::sleep(self.config.await_termination_when_shutdown).await;
        };
        tokio::select! {
            _ = finished => {}
            () = too_late => tracing::warn!(
                group = self.group(),
                "a listener call did not finish before the shutdown's timeout"
            ),
        }
    }

    /// Returns the offset at which to start, or `None` if the queue is closed before that offset is known.
    async fn initial_offset(&self, queue: &ProcessQueue) -> Option<i64> {
        let (from, timestamp) = (self.config.consume_from_where, self.config.consume_timestamp_ms);
        let mut backoff = PullBackoff::default();
        loop {
            let error = tokio::select! {
                () = queue.wait_until_closing() => return None,
                offset = self.client.initial_offset(&*self.store, &queue.queue, from, timestamp) => match offset {
                    Ok(offset) => return Some(offset),
                    Err(error) => error,
                },
            };
            tracing::warn!(
                group = self.group(),
                queue = ?queue.queue,
                %error,
                "the start offset could not be determined"
            );
            tokio::select! {
                () = queue.wait_until_closing() => return None,
                () = tokio::time::sleep(backoff.pause_after_error(&error, self.config.pull_time_delay_when_exception)) => {}
            }
        }
    }

    /// Releases a closed queue: persists its consumer offset and unlocks the queue.
    async fn release_queue(&self, queue: &Arc<ProcessQueue>) {
        if self.stage() != ConsumerStage::Stopped {
            if queue.phase() != QueuePhase::Dropped {
                self.persist_offsets(std::slice::from_ref(&queue.queue)).await;
            }
            queue.mark_dropped();
            // If a listener call is still running, the queue stays locked until the lock expires.
            if self.is_orderly() && self.is_clustering() && queue.is_idle() {
                self.unlock_queue(&queue.queue).await;
            }
        }
        let mut queues = self.queues.lock();
        self.store.remove_offset(&queue.queue);
        queues.remove(&queue.queue);
        drop(queues);
        self.queue_released.notify_one();
        self.rebalance.notify_one();
    }
}
