//! The loop that pulls a queue until it is closed.

use std::sync::atomic::Ordering;
use std::time::Duration;

use raftmq_message::properties::names;
use raftmq_message::topic::RETRY_PREFIX;
use raftmq_remoting::body::{LEADER_BROKER_ID, SubscriptionData};

use super::inner::PushConsumerInner;
use super::process_queue::{ProcessQueue, PullThresholds};
use crate::consumer::PullStatus;
use crate::message::MessageExt;
use crate::offset_store::ReadOffsetType;
use crate::pull_request::{
    PullAnswer, PullBackoff, PullFailure, PullProgress, PullRequest, is_unknown_subscription,
};
use crate::subscription::matches_subscription;

const MIB: usize = 1024 * 1024;

impl PushConsumerInner {
    /// Pulls a queue from an offset on and passes the messages to `deliver`, until the queue is closed.
    pub(super) async fn pull_until_closed(
        &self,
        queue: &ProcessQueue,
        mut offset: i64,
        deliver: impl Fn(Vec<MessageExt>),
    ) {
        let mut backoff = PullBackoff::default();
        loop {
            let pulled = tokio::select! {
                biased;
                () = queue.wait_until_closing() => return,
                pulled = self.pull_when_allowed(queue, offset) => pulled,
            };
            let pause = match pulled {
                Ok(None) => return queue.close(),
                Ok(Some(pulled)) => {
                    queue.pull_from.store(pulled.next_broker_id(), Ordering::Relaxed);
                    match pulled.progress(offset) {
                        PullProgress::Advanced => {
                            backoff.reset();
                            offset = pulled.next_offset;
                            let found = pulled.status == PullStatus::Found;
                            let Some(messages) = self.accept_pulled(queue, pulled) else {
                                return queue.close();
                            };
                            deliver(messages);
                            if found { self.config.pull_interval } else { Duration::ZERO }
                        }
                        PullProgress::Reset => {
                            let next = pulled.next_offset;
                            tracing::warn!(
                                group = self.group(),
                                queue = ?queue.queue,
                                offset,
                                next,
                                "the broker has moved the offset"
                            );
                            return self.reset_offset(queue, next).await;
                        }
                        no_progress => {
                            tracing::debug!(
                                group = self.group(),
                                queue = ?queue.queue,
                                offset,
                                "a pull did not change the offset"
                            );
                            backoff.pause_after_no_progress(no_progress == PullProgress::TryOtherMember)
                        }
                    }
                }
                Err(failure) => self.pull_failed(queue, &mut backoff, failure).await,
            };
            if !pause.is_zero() {
                tokio::select! {
                    () = queue.wait_until_closing() => return,
                    () = tokio::time::sleep(pause) => {}
                }
            }
        }
    }

    /// Waits until the queue may be pulled, then pulls once. Returns `None` if the topic is not subscribed any more.
    async fn pull_when_allowed(
        &self,
        queue: &ProcessQueue,
        offset: i64,
    ) -> Result<Option<PullAnswer>, PullFailure> {
        let topic = &queue.queue.topic;
        queue.wait_for_capacity(|| self.thresholds(topic)).await;
        // `wait_for` fails only if the watch channel's sender is dropped, and `self` owns that sender.
        drop(self.paused.subscribe().wait_for(|paused| !*paused).await);
        let Some(subscription) = self.subscription(topic) else { return Ok(None) };
        let pull = PullRequest {
            group: self.group(),
            queue: &queue.queue,
            offset,
            max_messages: self.config.pull_batch_size,
            commit_offset: self.offset_to_commit(queue).await,
            subscription: &subscription,
            post_subscription: self.config.post_subscription_when_pull,
            suspend: self.config.broker_suspend_max_time,
            from: queue.pull_from.load(Ordering::Relaxed),
        };
        self.client.pull_once(pull).await.map(Some)
    }

    /// Returns the limits on a queue's unconsumed messages. A per-topic limit is divided among the topic's assigned queues.
    fn thresholds(&self, topic: &str) -> PullThresholds {
        let config = &self.config;
        let by_topic = config.pull_threshold_for_topic.or(config.pull_threshold_size_for_topic).is_some();
        let queues = if by_topic {
            self.queues.lock().keys().filter(|queue| queue.topic == topic).count().max(1)
        } else {
            1
        };
        let share = |of: Option<usize>, otherwise: usize| of.map_or(otherwise, |of| (of / queues).max(1));
        let mib = share(config.pull_threshold_size_for_topic, config.pull_threshold_size_for_queue);
        PullThresholds {
            messages: share(config.pull_threshold_for_topic, config.pull_threshold_for_queue),
            bytes: mib.saturating_mul(MIB),
            span: (!self.is_orderly()).then_some(config.consume_concurrently_max_span),
        }
    }

    /// Returns the consumer offset to include in the next pull request, for the broker to commit. `None` in broadcast mode.
    async fn offset_to_commit(&self, queue: &ProcessQueue) -> Option<i64> {
        if !self.is_clustering() {
            return None;
        }
        let recorded = self.store.read_offset(&queue.queue, ReadOffsetType::ReadFromMemory).await;
        recorded.ok().flatten().filter(|offset| *offset > 0)
    }

    /// Filters the pulled messages by the subscription, records the matching ones as unconsumed, and returns them. Returns `None`
    /// if the topic was unsubscribed during the pull. The queue's offset then stays, as nobody consumes these messages.
    fn accept_pulled(&self, queue: &ProcessQueue, pulled: PullAnswer) -> Option<Vec<MessageExt>> {
        let subscription = self.subscription(&queue.queue.topic)?;
        let messages = self.filter_subscribed(&subscription, queue, pulled.messages);
        self.statistics.count_pulled(&queue.queue.topic, messages.len());
        queue.add_pulled(&messages, pulled.next_offset);
        Some(messages)
    }

    /// Removes the messages that do not match the subscription, and restores the topic of retried ones.
    fn filter_subscribed(
        &self,
        subscription: &SubscriptionData,
        queue: &ProcessQueue,
        mut messages: Vec<MessageExt>,
    ) -> Vec<MessageExt> {
        messages.retain(|message| matches_subscription(subscription, message));
        for message in &mut messages {
            message.queue_id = queue.queue.queue_id;
            restore_topic(message);
        }
        messages
    }

    /// Handles the error of a pull and returns the pause before the next one.
    async fn pull_failed(
        &self,
        queue: &ProcessQueue,
        backoff: &mut PullBackoff,
        failure: PullFailure,
    ) -> Duration {
        let PullFailure { error, lookup } = failure;
        tracing::debug!(group = self.group(), queue = ?queue.queue, %error, "a pull failed");
        queue.pull_from.store(LEADER_BROKER_ID, Ordering::Relaxed);
        if is_unknown_subscription(&error) {
            self.client.instance().bump_heartbeat_version();
        }
        let pause = backoff.pause_after_error(&error, self.config.pull_time_delay_when_exception);
        if error.is_retryable() && !error.is_persistent() {
            // If the refresh fails, the old route stays in use for the next pull.
            tokio::select! {
                () = queue.wait_until_closing() => {}
                refreshed = self.client.routes().refresh(&queue.queue.topic, lookup, false) => drop(refreshed),
            }
        }
        pause
    }
}

/// Replaces the retry topic of a message by the topic to which it was sent originally.
pub(super) fn restore_topic(message: &mut MessageExt) {
    if message.topic.starts_with(RETRY_PREFIX)
        && let Some(topic) = message.property(names::RETRY_TOPIC).map(str::to_owned)
    {
        message.topic = topic;
    }
}
