//! Offsets of queues and consumers, and queries for single messages.

use super::header;

header! {
    /// Request 14: reads a consumer group's offset in a queue.
    QueryConsumerOffsetHeader {
        consumer_group: String = "consumerGroup",
        topic: String = "topic",
        queue_id: i32 = "queueId",
        /// Applies if the group has no stored offset. If false, the broker always answers "not found"; otherwise it can answer
        /// with offset 0.
        set_zero_if_not_found: Option<bool> = "setZeroIfNotFound",
    }
}

header! {
    /// Request 15: stores a consumer group's offset in a queue.
    UpdateConsumerOffsetHeader {
        consumer_group: String = "consumerGroup",
        topic: String = "topic",
        queue_id: i32 = "queueId",
        commit_offset: i64 = "commitOffset",
    }
}

header! {
    /// Request 222: sets the offsets from which a consumer group continues to read a topic.
    ResetOffsetHeader {
        topic: String = "topic",
        group: String = "group",
        /// Store time of the first message to consume, in milliseconds since 1970. Below 0 means the end of the queue.
        timestamp: i64 = "timestamp",
        /// If false, offsets are only moved backwards.
        is_force: bool = "isForce" or false,
        /// The only queue to change; below 0 means all. 5.x clients send it.
        queue_id: i32 = "queueId" or -1,
        /// The new offset of the given queue. -1 means that the offset is looked up by `timestamp`. 5.x clients send it.
        offset: i64 = "offset" or -1,
    }
}

header! {
    /// Requests 30, 31 and 32: read the largest offset of a queue, the smallest one, or the store time of its first
    /// message.
    QueueHeader {
        topic: String = "topic",
        queue_id: i32 = "queueId",
        /// Request 30 only: true if only committed messages count.
        committed: Option<bool> = "committed",
    }
}

header! {
    /// Request 29: finds the offset for a store time.
    SearchOffsetHeader {
        topic: String = "topic",
        queue_id: i32 = "queueId",
        /// Store time in milliseconds since 1970.
        timestamp: i64 = "timestamp",
        /// `LOWER` or `UPPER` (case-insensitive). `None` means `LOWER`.
        boundary_type: Option<String> = "boundaryType",
    }
}

header! {
    /// Response to the requests that return one offset: 14, 29, 30 and 31.
    #[derive(Copy)]
    OffsetResponse {
        offset: i64 = "offset",
    }
}

header! {
    /// Response to request 32: the store time of a queue's first message.
    #[derive(Copy)]
    EarliestStoreTimeResponse {
        /// Store time in milliseconds since 1970, or -1 for an empty queue.
        timestamp: i64 = "timestamp",
    }
}

header! {
    /// Request 33: reads one message by its physical offset.
    ViewMessageHeader {
        offset: i64 = "offset",
        topic: Option<String> = "topic",
    }
}

header! {
    /// Request 12: finds messages by a key.
    QueryMessageHeader {
        topic: String = "topic",
        key: String = "key",
        max_num: i32 = "maxNum",
        /// Earliest store time in milliseconds since 1970.
        begin_timestamp: i64 = "beginTimestamp",
        /// Latest store time in milliseconds since 1970.
        end_timestamp: i64 = "endTimestamp",
        /// True if `key` is the message id assigned by the producer (`UNIQ_KEY`) rather than an application key.
        unique_key: bool = "_UNIQUE_KEY_QUERY" or false,
        /// `K` for keys, `U` for a unique key, `T` for a tag. Sent by clients of version 5.4 and later.
        index_type: Option<String> = "indexType",
    }
}

header! {
    /// Request 321: reads entries of a ConsumeQueue.
    QueryConsumeQueueHeader {
        topic: String = "topic",
        queue_id: i32 = "queueId",
        /// Queue offset of the first entry.
        index: i64 = "index",
        count: i32 = "count",
        /// Group whose subscription should be part of the answer.
        consumer_group: Option<String> = "consumerGroup",
    }
}

header! {
    /// Response to request 12.
    #[derive(Copy)]
    QueryMessageResponse {
        /// Store time of the last indexed message, in milliseconds since 1970.
        index_last_update_timestamp: i64 = "indexLastUpdateTimestamp",
        index_last_update_phyoffset: i64 = "indexLastUpdatePhyoffset",
    }
}
