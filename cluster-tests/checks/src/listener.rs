//! A consumer's listener that records its deliveries.

use std::sync::Arc;
use std::time::Duration;

use raftmq_client::{
    ConsumeConcurrentlyStatus, ConsumeOrderlyStatus, MessageExt, MessageListener, MessageQueue,
};
use raftmq_message::topic::RETRY_PREFIX;

use crate::body::MessageStamp;
use crate::deliveries::{Deliveries, Delivery, DeliveryInProgress};

/// Returns true if the listener should report a message as consumed, and false if it should ask for a redelivery.
pub type ConsumePredicate = Arc<dyn Fn(&MessageExt) -> bool + Send + Sync>;

/// Creates a listener that records each message in `log` as delivered to consumer `number`. Each call sleeps for `work` to
/// simulate processing. The listener is orderly if `in_order` is true, and concurrent otherwise.
pub fn recording_listener(
    number: u32,
    in_order: bool,
    work: Duration,
    is_consumed: ConsumePredicate,
    log: &Deliveries,
) -> MessageListener {
    let log = log.clone();
    let consume = move |messages: Arc<[MessageExt]>, queue: MessageQueue| {
        let deliveries: Vec<_> =
            messages.iter().map(|message| begin_delivery(number, message, &queue, &log)).collect();
        let is_consumed = is_consumed.clone();
        async move {
            if !work.is_zero() {
                tokio::time::sleep(work).await;
            }
            let consumed = messages.iter().all(|message| is_consumed(message));
            if consumed {
                deliveries.into_iter().for_each(DeliveryInProgress::mark_consumed);
            }
            consumed
        }
    };
    if in_order {
        return MessageListener::orderly_fn(
            move |messages, context: raftmq_client::ConsumeOrderlyContext| {
                let consumed = consume(messages, context.message_queue().clone());
                async move {
                    if consumed.await {
                        ConsumeOrderlyStatus::Success
                    } else {
                        ConsumeOrderlyStatus::SuspendCurrentQueueAMoment
                    }
                }
            },
        );
    }
    MessageListener::concurrently_fn(move |messages, context: raftmq_client::ConsumeConcurrentlyContext| {
        let consumed = consume(messages, context.message_queue().clone());
        async move {
            if consumed.await {
                ConsumeConcurrentlyStatus::ConsumeSuccess
            } else {
                ConsumeConcurrentlyStatus::ReconsumeLater
            }
        }
    })
}

/// Records that a consumer starts to process a message.
pub fn begin_delivery(
    member: u32,
    message: &MessageExt,
    queue: &MessageQueue,
    log: &Deliveries,
) -> DeliveryInProgress {
    let stamp =
        MessageStamp::parse(&message.body).filter(|stamp| stamp.body(message.body.len()) == message.body);
    log.begin(Delivery {
        member,
        queue: message.queue_id.unsigned_abs(),
        queue_offset: message.queue_offset.unsigned_abs(),
        stamp,
        reconsume_times: message.reconsume_times,
        is_retry: queue.topic.starts_with(RETRY_PREFIX),
        began_us: 0,
        ended_us: 0,
        consumed: false,
    })
}
