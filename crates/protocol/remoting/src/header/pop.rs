//! Headers of pop consumption.

use super::header;

header! {
    /// Request 200050: leases messages.
    PopHeader {
        consumer_group: String = "consumerGroup",
        topic: String = "topic",
        /// Below 0 means all queues.
        queue_id: i32 = "queueId",
        max_msg_nums: i32 = "maxMsgNums",
        /// In milliseconds.
        invisible_time: i64 = "invisibleTime",
        /// The longest wait for a message, in milliseconds.
        poll_time: i64 = "pollTime",
        /// The client's time, which only RocketMQ uses.
        born_time: i64 = "bornTime" or 0,
        /// A group without offsets begins at the first message with 0, and otherwise at the last.
        init_mode: i32 = "initMode" or 0,
        expression_type: Option<String> = "expType",
        expression: Option<String> = "exp",
        order: bool = "order" or false,
        attempt_id: Option<String> = "attemptId",
    }
}

/// The `reviveQid` of orderly pops.
pub const ORDERLY_REVIVE_QUEUE: i32 = 999;

header! {
    /// Response to requests 200050, 200052 and 200053. The three lists have an item for each queue, with `;` between them. An item
    /// begins with 1 for the retry topic or else 0, and with the queue id.
    #[derive(Default)]
    PopResponse {
        pop_time: i64 = "popTime",
        /// The messages are invisible until this long after `pop_time`.
        invisible_time: i64 = "invisibleTime",
        revive_queue_id: i32 = "reviveQid",
        /// The number of further messages.
        rest: i64 = "restNum" or 0,
        /// Items such as `0 3 17`, with the first offset.
        start_offsets: Option<String> = "startOffsetInfo",
        /// Items such as `0 3 17,18`, with all offsets.
        message_offsets: Option<String> = "msgOffsetInfo",
        /// Items such as `0 qo3%17 2` with the earlier attempts of a message, and `0 3 2` with the lowest of these in a queue.
        order_counts: Option<String> = "orderCountInfo",
    }
}

header! {
    /// Requests 200051 and 200053: acknowledge a message, or change its invisible time.
    AckHeader {
        consumer_group: String = "consumerGroup",
        /// The topic of the stored message, which may be a retry topic.
        topic: String = "topic",
        queue_id: i32 = "queueId",
        /// The receipt: the queue's first popped offset, `popTime`, `invisibleTime`, `reviveQid`, 1 for a retry topic or else 0,
        /// the broker's name, the queue id and the offset, with spaces between them.
        extra_info: String = "extraInfo",
        offset: i64 = "offset",
        /// Request 200053 only, in milliseconds.
        invisible_time: Option<i64> = "invisibleTime",
        /// Request 200053 only: the delivery does not count as an attempt.
        suspend: bool = "suspend" or false,
    }
}

impl AckHeader {
    /// Returns the acknowledgement of a message in the answer `popped` from the broker `broker_name`. `topic` is that of the stored
    /// message.
    pub fn of_message(
        consumer_group: &str,
        broker_name: &str,
        popped: &PopResponse,
        (topic, queue_id, offset): (&str, i32, i64),
    ) -> Self {
        let PopResponse { pop_time, invisible_time, revive_queue_id, start_offsets, .. } = popped;
        let prefix = format!("0 {queue_id} ");
        let mut items = start_offsets.iter().flat_map(|list| list.split(';'));
        let first = items.find_map(|item| item.strip_prefix(&prefix)).unwrap_or("0");
        Self {
            consumer_group: consumer_group.to_owned(),
            topic: topic.to_owned(),
            queue_id,
            extra_info: format!(
                "{first} {pop_time} {invisible_time} {revive_queue_id} 0 {broker_name} {queue_id} {offset}"
            ),
            offset,
            invisible_time: None,
            suspend: false,
        }
    }

    /// Returns the `reviveQid` in the receipt.
    pub fn revive_queue_id(&self) -> Option<i32> {
        self.extra_info.split(' ').nth(3)?.parse().ok()
    }

    /// Returns the `popTime` in the receipt.
    pub fn pop_time(&self) -> Option<i64> {
        self.extra_info.split(' ').nth(1)?.parse().ok()
    }
}

header! {
    /// Requests 200052, 200054 and 200055: read the next messages, wait until there is one, or count the waiting pops. None of
    /// them leases a message.
    PeekHeader {
        consumer_group: String = "consumerGroup",
        topic: String = "topic",
        /// Below 0 means all queues.
        queue_id: i32 = "queueId",
        /// Request 200052 only.
        max_msg_nums: i32 = "maxMsgNums" or 1,
        /// This and the following fields are those of [`PopHeader`], for request 200054.
        poll_time: i64 = "pollTime" or 0,
        expression_type: Option<String> = "expType",
        expression: Option<String> = "exp",
        order: bool = "order" or false,
        attempt_id: Option<String> = "attemptId",
    }
}

header! {
    /// Response to request 200054.
    NotificationResponse {
        has_message: bool = "hasMsg",
        /// True if too many requests wait already.
        is_polling_full: bool = "pollingFull" or false,
    }
}

header! {
    /// Response to request 200055.
    PollingInfoResponse {
        waiting: i32 = "pollingNum",
    }
}
