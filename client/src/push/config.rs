//! Settings of a push consumer, with the names and defaults of the Java client.

use std::sync::Arc;
use std::time::Duration;

use raftmq_message::topic::validate_group;
use raftmq_remoting::body::{ConsumeFromWhere, MessageModel};

use crate::allocate::{AllocateMessageQueueAveragely, AllocateMessageQueueStrategy};
use crate::error::ClientError;
use crate::offset_store::OffsetStore;

/// Upper limit for [`PushConsumerConfig::consume_thread_max`]. The Java client has the same limit.
const CONSUME_THREADS_MAX: usize = 1000;
/// A batch or a pull may have at most this many messages, as in the Java client.
const BATCH_MESSAGES_MAX: usize = 1024;

/// Settings of a [`PushConsumer`](crate::PushConsumer).
#[derive(Debug, Clone)]
pub struct PushConsumerConfig {
    /// Name of the group. In clustering mode its members share the messages, in broadcast mode each gets all.
    pub consumer_group: String,
    /// Clustering or broadcast mode.
    pub message_model: MessageModel,
    /// Start position in a queue for which the group has no offset.
    pub consume_from_where: ConsumeFromWhere,
    /// Start time for [`ConsumeFromWhere::Timestamp`], in milliseconds since 1970. The consumer starts at the first
    /// message that was stored then or later. The default is half an hour before the consumer is created.
    pub consume_timestamp_ms: Option<i64>,
    /// Strategy by which the group's members share the queues of a topic.
    pub allocate_message_queue_strategy: Arc<dyn AllocateMessageQueueStrategy>,
    /// Storage of the offsets. The default is the broker, or a file in broadcast mode.
    pub offset_store: Option<Arc<dyn OffsetStore>>,
    /// Largest number of listener calls at the same time. It replaces Java's `consumeThreadMin` and `consumeThreadMax`.
    pub consume_thread_max: usize,
    /// Largest number of messages per listener call.
    pub consume_message_batch_max_size: usize,
    /// Largest number of messages per pull. Brokers return at most 32 by default.
    pub pull_batch_size: usize,
    /// Pause after a pull that returned messages, before the same queue is pulled again.
    pub pull_interval: Duration,
    /// Pulling from a queue pauses while at least this many of its pulled messages are still unconsumed.
    pub pull_threshold_for_queue: usize,
    /// Pulling from a queue pauses while the bodies of its pulled but unconsumed messages take at least this many MiB.
    pub pull_threshold_size_for_queue: usize,
    /// Limit on unconsumed messages for all queues of a topic together. Each queue of this consumer gets an equal part
    /// of it, which replaces [`PushConsumerConfig::pull_threshold_for_queue`].
    pub pull_threshold_for_topic: Option<usize>,
    /// Limit on the size of unconsumed bodies for all queues of a topic together, in MiB. Each queue of this consumer
    /// gets an equal part of it.
    pub pull_threshold_size_for_topic: Option<usize>,
    /// While the first and last unconsumed offset of a queue differ by more than this, the queue is not pulled. Orderly
    /// consumers ignore it.
    pub consume_concurrently_max_span: i64,
    /// Number of redeliveries after which a message becomes a dead letter. The default is 16, or no limit for orderly
    /// consumers. A negative number stands for the default, as in Java.
    pub max_reconsume_times: Option<i32>,
    /// Time for which a queue is suspended before an orderly listener gets the same messages again.
    pub suspend_current_queue_time: Duration,
    /// If a listener call takes longer than this, its batch counts as not consumed and its messages are delivered again. Orderly
    /// consumers ignore it.
    pub consume_timeout: Duration,
    /// Time for which a shutdown waits for running listener calls, like Java's `awaitTerminationMillisWhenShutdown`.
    /// Java's default is 0.
    pub await_termination_when_shutdown: Duration,
    /// Time for which a broker may keep a pull open while it waits for messages (long polling), like Java's
    /// `brokerSuspendMaxTimeMillis`.
    pub broker_suspend_max_time: Duration,
    /// Pause after a pull that the broker refused. If the leader is unreachable, the pull is retried much sooner.
    pub pull_time_delay_when_exception: Duration,
    /// Interval at which offsets are persisted.
    pub persist_consumer_offset_interval: Duration,
    /// True if each pull should contain the subscription, so that the broker does not need it from a heartbeat.
    pub post_subscription_when_pull: bool,
}

impl PushConsumerConfig {
    /// Returns the defaults for a group.
    pub fn new(consumer_group: impl Into<String>) -> Self {
        Self {
            consumer_group: consumer_group.into(),
            message_model: MessageModel::Clustering,
            consume_from_where: ConsumeFromWhere::LastOffset,
            consume_timestamp_ms: None,
            allocate_message_queue_strategy: Arc::new(AllocateMessageQueueAveragely),
            offset_store: None,
            consume_thread_max: 20,
            consume_message_batch_max_size: 1,
            pull_batch_size: 32,
            pull_interval: Duration::ZERO,
            pull_threshold_for_queue: 1000,
            pull_threshold_size_for_queue: 100,
            pull_threshold_for_topic: None,
            pull_threshold_size_for_topic: None,
            consume_concurrently_max_span: 2000,
            max_reconsume_times: None,
            suspend_current_queue_time: Duration::from_secs(1),
            consume_timeout: Duration::from_secs(15 * 60),
            await_termination_when_shutdown: Duration::from_secs(10),
            broker_suspend_max_time: Duration::from_secs(15),
            pull_time_delay_when_exception: Duration::from_secs(1),
            persist_consumer_offset_interval: Duration::from_secs(5),
            post_subscription_when_pull: false,
        }
    }

    /// Returns the maximum number of redeliveries, or `None` if the setting is absent or negative.
    pub(super) fn max_reconsume_times(&self) -> Option<i32> {
        self.max_reconsume_times.filter(|times| *times >= 0)
    }

    /// Returns an error for settings that exceed Java's limits.
    pub(crate) fn validate(&self) -> Result<(), ClientError> {
        validate_group(&self.consumer_group).map_err(|error| ClientError::Invalid(error.to_string()))?;
        if self.consumer_group == "DEFAULT_CONSUMER" {
            return Err(ClientError::Invalid(
                "DEFAULT_CONSUMER cannot be the name of a consumer group".to_owned(),
            ));
        }
        let ranges = [
            ("consume_thread_max", self.consume_thread_max, CONSUME_THREADS_MAX),
            ("consume_message_batch_max_size", self.consume_message_batch_max_size, BATCH_MESSAGES_MAX),
            ("pull_batch_size", self.pull_batch_size, BATCH_MESSAGES_MAX),
            ("pull_threshold_for_queue", self.pull_threshold_for_queue, 65_535),
            ("pull_threshold_size_for_queue", self.pull_threshold_size_for_queue, 1024),
            ("pull_threshold_for_topic", self.pull_threshold_for_topic.unwrap_or(1), 6_553_500),
            ("pull_threshold_size_for_topic", self.pull_threshold_size_for_topic.unwrap_or(1), 102_400),
            (
                "consume_concurrently_max_span",
                usize::try_from(self.consume_concurrently_max_span).unwrap_or(0),
                65_535,
            ),
        ];
        for (name, value, max) in ranges {
            if value == 0 || value > max {
                return Err(ClientError::Invalid(format!("{name} is {value}, not in 1 to {max}")));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_name_settings_out_of_range() {
        PushConsumerConfig::new("g").validate().unwrap();
        let bad = PushConsumerConfig { pull_batch_size: 0, ..PushConsumerConfig::new("g") };
        assert!(bad.validate().unwrap_err().to_string().contains("pull_batch_size is 0"));
        let bad = PushConsumerConfig { consume_concurrently_max_span: -1, ..PushConsumerConfig::new("g") };
        assert!(bad.validate().unwrap_err().to_string().contains("consume_concurrently_max_span"));
        assert!(PushConsumerConfig::new("a b").validate().is_err());
    }
}
