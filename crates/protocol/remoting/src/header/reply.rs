//! The header with which a broker forwards a reply to the client that sent the request message.

use super::header;

header! {
    /// Request 326: the broker forwards a reply to a client. The body is the reply, and its properties identify the request
    /// message that it answers.
    PushReplyHeader {
        producer_group: String = "producerGroup",
        topic: String = "topic",
        default_topic: String = "defaultTopic",
        default_topic_queue_nums: i32 = "defaultTopicQueueNums",
        queue_id: i32 = "queueId",
        sys_flag: i32 = "sysFlag",
        /// Time at which the replying client sent the reply, by its own clock, in milliseconds since 1970.
        born_timestamp_ms: i64 = "bornTimestamp",
        flag: i32 = "flag",
        /// Raw properties, see `raftmq_message::properties`.
        properties: String = "properties" or String::new(),
        reconsume_times: i32 = "reconsumeTimes" or 0,
        unit_mode: bool = "unitMode" or false,
        /// Address of the client that replied, as `ip:port`.
        born_host: String = "bornHost",
        /// Address of the broker, as `ip:port`.
        store_host: String = "storeHost",
        /// Time at which the broker received the reply, by its own clock, in milliseconds since 1970.
        store_timestamp_ms: i64 = "storeTimestamp",
    }
}
