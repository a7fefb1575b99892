//! Headers of requests about lite topics.

use super::header;

/// Requests 200051 and 200053 have this field for a message of a lite topic.
pub const LITE_TOPIC_FIELD: &str = "liteTopic";

header! {
    /// Request 200070: leases messages from a client's lite topics. Times are in milliseconds.
    PopLiteHeader {
        client_id: String = "clientId",
        consumer_group: String = "consumerGroup",
        topic: String = "topic",
        max_msg_num: i32 = "maxMsgNum",
        invisible_time: i64 = "invisibleTime",
        poll_time: i64 = "pollTime",
        attempt_id: Option<String> = "attemptId",
    }
}

header! {
    /// Request 200076.
    LiteTopicHeader {
        parent_topic: String = "parentTopic",
        lite_topic: String = "liteTopic",
    }
}

header! {
    /// Request 200077.
    LiteClientHeader {
        parent_topic: String = "parentTopic",
        group: String = "group",
        client_id: String = "clientId",
        max_count: i32 = "maxCount" or 1000,
    }
}

header! {
    /// Request 200078.
    LiteGroupHeader {
        group: String = "group",
        /// Empty for all lite topics.
        lite_topic: String = "liteTopic" or String::new(),
        top_k: i32 = "topK" or 0,
    }
}

header! {
    /// Request 200079.
    LiteDispatchHeader {
        group: String = "group",
        /// Empty for all clients.
        client_id: String = "clientId" or String::new(),
    }
}
