//! The task that prefetches messages from one queue.
//!
//! Each assignment of a queue and each seek starts a new task with a new generation number, which makes the previous task
//! obsolete.

use std::sync::Arc;
use std::time::Duration;

use raftmq_remoting::body::{LEADER_BROKER_ID, MessageQueue, SubscriptionData};

use super::queues::PullDecision;
use super::shared::{LockedConsumerState, SharedConsumerState};
use crate::consumer::PullStatus;
use crate::pull_request::{PullAnswer, PullBackoff, PullProgress, PullRequest};
use crate::subscription::matches_subscription;

/// Pause after a pull that the broker refused, like Java's `pullTimeDelayMillsWhenException`.
const PAUSE_AFTER_REFUSED_PULL: Duration = Duration::from_secs(1);

/// Pulls a queue until the queue is released or a seek moves its offset, which both end this `generation` of the
/// queue. The first pull starts at `offset`, or at the committed offset if `offset` is `None`.
async fn pull_queue(
    shared: Arc<SharedConsumerState>,
    queue: MessageQueue,
    generation: u64,
    offset: Option<i64>,
) {
    let mut offset = match offset {
        Some(offset) => offset,
        None => shared.initial_offset(&queue).await,
    };
    let (mut from, mut backoff) = (LEADER_BROKER_ID, PullBackoff::default());
    while let Some(subscription) = shared.wait_until_pullable(&queue, generation).await {
        let pull = PullRequest {
            group: &shared.config.consumer_group,
            queue: &queue,
            offset,
            max_messages: shared.config.pull_batch_size,
            commit_offset: None,
            subscription: &subscription,
            post_subscription: true,
            suspend: shared.config.broker_suspend_max_time,
            from,
        };
        match shared.client.pull_once(pull).await {
            Ok(pulled) => {
                from = pulled.next_broker_id();
                match pulled.progress(offset) {
                    PullProgress::Advanced | PullProgress::Reset => {
                        backoff.reset();
                        offset = pulled.next_offset;
                        shared.store_pulled(&queue, generation, &subscription, pulled);
                    }
                    no_progress => {
                        tokio::time::sleep(
                            backoff.pause_after_no_progress(no_progress == PullProgress::TryOtherMember),
                        )
                        .await;
                    }
                }
            }
            Err(failure) => {
                let error = failure.error;
                tracing::warn!(group = shared.config.consumer_group, ?queue, offset, %error, "pull failed");
                from = LEADER_BROKER_ID;
                tokio::time::sleep(backoff.pause_after_error(&error, PAUSE_AFTER_REFUSED_PULL)).await;
                // If no name server answers, the old route stays in use.
                drop(shared.client.routes().refresh(&queue.topic, failure.lookup, false).await);
            }
        }
    }
}

impl SharedConsumerState {
    /// Starts the task that pulls a queue from `offset` on, or from the committed offset if `offset` is `None`.
    pub(super) fn start_pulling(
        self: &Arc<Self>,
        state: &mut LockedConsumerState,
        queue: &MessageQueue,
        offset: Option<i64>,
    ) {
        state.queues.start_queue(queue, |generation| {
            let task = pull_queue(self.clone(), queue.clone(), generation, offset);
            tokio::spawn(task).abort_handle()
        });
    }

    /// Waits until the queue may be pulled, and returns the topic's subscription. Returns `None` if this generation
    /// has ended: the queue was released, or a seek has moved its offset. If the topic is not subscribed, the function
    /// waits until the queue is released or the topic is subscribed again.
    async fn wait_until_pullable(&self, queue: &MessageQueue, generation: u64) -> Option<SubscriptionData> {
        loop {
            let wakeup = self.pull_wakeup.notified();
            tokio::pin!(wakeup);
            // The waiter is registered before checking whether the queue may be pulled, so that it does not miss a notification
            // in between.
            wakeup.as_mut().enable();
            let decision = self.state.lock().queues.pull_decision(queue, generation);
            match (decision, self.subscription(&queue.topic)) {
                (PullDecision::Stop, _) => return None,
                (PullDecision::Pull, Some(subscription)) => return Some(subscription),
                (PullDecision::Pull, None) | (PullDecision::Wait, _) => wakeup.await,
            }
        }
    }

    /// Adds the result of a pull to the messages that the program can poll.
    fn store_pulled(
        &self,
        queue: &MessageQueue,
        generation: u64,
        subscription: &SubscriptionData,
        pulled: PullAnswer,
    ) {
        let next = pulled.next_offset;
        if pulled.status == PullStatus::OffsetIllegal {
            tracing::info!(
                group = self.config.consumer_group,
                ?queue,
                next,
                "the queue does not have the pulled offset, so it continues at the next one"
            );
        }
        let mut messages = pulled.messages;
        messages.retain(|message| matches_subscription(subscription, message));
        if self.state.lock().queues.add_pulled(queue, generation, messages, next) {
            self.arrived.notify_one();
        }
    }

    /// Returns the offset at which the consumer starts. Retries until the broker answers.
    async fn initial_offset(&self, queue: &MessageQueue) -> i64 {
        let (from, timestamp_ms) = (self.config.consume_from_where, self.config.consume_timestamp_ms);
        let mut backoff = PullBackoff::default();
        loop {
            match self.client.initial_offset(&*self.offsets, queue, from, timestamp_ms).await {
                Ok(offset) => return offset,
                Err(error) => {
                    let group = &self.config.consumer_group;
                    tracing::warn!(group, ?queue, %error, "the start offset could not be determined");
                    tokio::time::sleep(backoff.pause_after_error(&error, PAUSE_AFTER_REFUSED_PULL)).await;
                }
            }
        }
    }
}
