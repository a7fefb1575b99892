//! Concurrent consumption: batches run in parallel, and messages that were not consumed are sent back to the broker.

use std::sync::Arc;
use std::time::Duration;

use raftmq_remoting::body::MessageModel;
use tokio::time::Instant;

use super::inner::PushConsumerInner;
use super::listener_call::ListenerCall;
use super::process_queue::ProcessQueue;
use crate::hooks::ConsumeReturnType;
use crate::listener::{ConsumeConcurrentlyContext, ConsumeConcurrentlyStatus, ListenerKind};
use crate::message::MessageExt;

/// If the broker did not accept a message that was sent back, it is consumed again locally after this time, as in the
/// Java client.
const LOCAL_RETRY_DELAY: Duration = Duration::from_secs(5);
/// If a listener call exceeds `consume_timeout`, its messages are redelivered with this delay level, as in the Java client.
const TIMEOUT_DELAY_LEVEL: i32 = 3;

impl PushConsumerInner {
    /// Splits the messages into batches and spawns a task for each. A semaphore limits how many tasks call the listener at once.
    pub(super) fn dispatch_batches(self: &Arc<Self>, queue: &Arc<ProcessQueue>, messages: Vec<MessageExt>) {
        let mut messages = messages.into_iter().peekable();
        while messages.peek().is_some() {
            let batch: Arc<[_]> =
                messages.by_ref().take(self.config.consume_message_batch_max_size).collect();
            tokio::spawn(self.clone().consume_concurrently(queue.clone(), batch));
        }
    }

    /// Consumes a batch until all its messages are consumed or sent back, or the queue is closed.
    async fn consume_concurrently(self: Arc<Self>, queue: Arc<ProcessQueue>, mut batch: Arc<[MessageExt]>) {
        loop {
            let left = tokio::select! {
                biased;
                left = self.consume_once(&queue, &batch) => left,
                () = queue.wait_until_dropped() => return,
            };
            if left.is_empty() {
                return;
            }
            batch = left;
            tokio::select! {
                () = queue.wait_until_closing() => return,
                () = tokio::time::sleep(LOCAL_RETRY_DELAY) => {}
            }
        }
    }

    /// Consumes a batch once. Returns the messages that were neither consumed nor sent back.
    async fn consume_once(&self, queue: &ProcessQueue, batch: &Arc<[MessageExt]>) -> Arc<[MessageExt]> {
        let none = || Arc::from([]);
        let permit = tokio::select! {
            biased;
            () = queue.wait_until_closing() => return none(),
            permit = self.permits.clone().acquire_owned() => permit,
        };
        // The semaphore is never closed, so this cannot fail.
        let Ok(permit) = permit else { return none() };
        let Some(_running) = queue.begin_batch() else { return none() };
        let (consumed, delay_level) = self.call_concurrent_listener(queue, batch, permit).await;
        let mut left = Vec::new();
        for message in &batch[consumed..] {
            if !self.drop_or_send_back(queue, message, delay_level).await {
                left.push(MessageExt { reconsume_times: message.reconsume_times + 1, ..message.clone() });
            }
        }
        let is_left =
            |message: &&MessageExt| left.iter().any(|left| left.queue_offset == message.queue_offset);
        let done = batch.iter().filter(|message| !is_left(message)).map(|message| message.queue_offset);
        if !queue.mark_consumed(done) {
            tracing::info!(
                group = self.group(),
                queue = ?queue.queue,
                "messages were consumed after their queue was dropped, so another consumer gets them again"
            );
        }
        left.into()
    }

    /// Calls the listener. Returns the number of consumed messages and the delay level for the others. A listener that exceeds
    /// `consume_timeout` continues to run and keeps its semaphore permit, but its result is ignored.
    async fn call_concurrent_listener(
        &self,
        queue: &ProcessQueue,
        messages: &Arc<[MessageExt]>,
        permit: tokio::sync::OwnedSemaphorePermit,
    ) -> (usize, i32) {
        let listener = self.listener.get().map(|listener| listener.kind.clone());
        let Some(ListenerKind::Concurrently(listener)) = listener else {
            return (0, 0);
        };
        let context = ConsumeConcurrentlyContext::new(queue.queue.clone());
        let call = ListenerCall::begin(self, &queue.queue, messages);
        let (listener_messages, listener_context) = (messages.clone(), context.clone());
        // The listener runs in its own task, so that a panic ends only that task.
        let calling = tokio::spawn(async move {
            let status = listener(listener_messages, listener_context).await;
            drop(permit);
            status
        });
        let began = Instant::now();
        let (outcome, status) = match tokio::time::timeout(self.config.consume_timeout, calling).await {
            Ok(Ok(status @ ConsumeConcurrentlyStatus::ConsumeSuccess)) => {
                (ConsumeReturnType::Success, status)
            }
            Ok(Ok(status @ ConsumeConcurrentlyStatus::ReconsumeLater)) => (ConsumeReturnType::Failed, status),
            Ok(Err(error)) => {
                tracing::error!(group = self.group(), queue = ?queue.queue, %error, "the listener panicked");
                (ConsumeReturnType::Exception, ConsumeConcurrentlyStatus::ReconsumeLater)
            }
            Err(_) => {
                let waited = self.config.consume_timeout;
                tracing::warn!(
                    group = self.group(),
                    queue = ?queue.queue,
                    ?waited,
                    "the listener exceeded the consume timeout, so its messages are delivered again"
                );
                (ConsumeReturnType::TimeOut, ConsumeConcurrentlyStatus::ReconsumeLater)
            }
        };
        call.end(outcome, began.elapsed());
        let delay_level = match outcome {
            ConsumeReturnType::TimeOut => TIMEOUT_DELAY_LEVEL,
            _ => context.delay_level_when_next_consume(),
        };
        (context.consumed_count(status, messages.len()), delay_level)
    }

    /// Sends an unconsumed message back to the broker, or drops it in broadcast mode. Returns false if it has to be consumed
    /// again locally.
    async fn drop_or_send_back(&self, queue: &ProcessQueue, message: &MessageExt, delay_level: i32) -> bool {
        if self.config.message_model == MessageModel::Broadcasting {
            let (offset, id) = (message.queue_offset, &message.message_id);
            tracing::warn!(
                group = self.group(),
                queue = ?queue.queue,
                offset,
                ?id,
                "a broadcast message was not consumed and is dropped"
            );
            return true;
        }
        self.send_back(queue, message, delay_level).await
    }
}
