//! Headers about clients and their groups.

use super::header;

header! {
    /// Response to a heartbeat (34). Only 5.x clients use its fields.
    #[derive(Copy)]
    HeartbeatResponse {
        supports_v2: bool = "IS_SUPPORT_HEART_BEAT_V2" or false,
        subscription_changed: bool = "IS_SUB_CHANGE" or false,
    }
}

header! {
    /// Request 35: a client leaves a producer or a consumer group.
    UnregisterClientHeader {
        client_id: String = "clientID",
        producer_group: Option<String> = "producerGroup",
        consumer_group: Option<String> = "consumerGroup",
    }
}

header! {
    /// Request 36: a consumer sends back a message that it could not process.
    SendBackHeader {
        /// Physical offset of the message.
        offset: i64 = "offset",
        group: String = "group",
        /// Delay level of the retry. 0 lets the broker choose; a negative level sends the message to the dead-letter queue.
        delay_level: i32 = "delayLevel",
        origin_msg_id: Option<String> = "originMsgId",
        origin_topic: Option<String> = "originTopic",
        unit_mode: bool = "unitMode" or false,
        max_reconsume_times: Option<i32> = "maxReconsumeTimes",
    }
}

header! {
    /// Requests that only name a consumer group: 38 (list consumers), 40 (membership changed) and 203 (list connections).
    ConsumerGroupHeader {
        consumer_group: String = "consumerGroup",
    }
}

header! {
    /// Request 204: reads the connections of a producer group.
    ProducerGroupHeader {
        producer_group: String = "producerGroup",
    }
}

header! {
    /// Request 207: deletes a consumer group.
    DeleteGroupHeader {
        group_name: String = "groupName",
        /// True if the group's offsets should be deleted too. 5.x clients send it.
        clean_offset: bool = "cleanOffset" or false,
        /// Like `clean_offset`, but from 4.9 clients.
        remove_offset: bool = "removeOffset" or false,
    }
}

header! {
    /// Request 208: reads a consumer group's progress.
    ConsumeStatsHeader {
        consumer_group: String = "consumerGroup",
        topic: Option<String> = "topic",
        /// Topics to which the answer is limited, separated by `;`. 5.x clients send it.
        topic_list: Option<String> = "topicList",
    }
}

header! {
    /// Requests that only name a consumer group: 343 (list its topics) and 352 (read its settings).
    GroupConfigHeader {
        group: String = "group",
    }
}

header! {
    /// Request 303: reads a consumer group's time lag in a topic.
    GroupTopicHeader {
        group: String = "group",
        topic: String = "topic",
    }
}

header! {
    /// Request 345: reads a consumer group's subscription to a topic.
    QuerySubscriptionHeader {
        group: String = "group",
        topic: Option<String> = "topic",
    }
}

header! {
    /// Requests 221 and 223: read the offsets of a consumer group's members in a topic.
    ConsumerStatusHeader {
        topic: String = "topic",
        group: String = "group",
        /// If set, only the consumer with this client id is reported.
        client_id: Option<String> = "clientAddr",
    }
}

header! {
    /// Requests addressed to one consumer: 307 (report running info) and 309 (consume a message directly).
    ConsumerClientHeader {
        consumer_group: String = "consumerGroup",
        client_id: String = "clientId",
        /// Offset message id of the message that the consumer should consume. Only request 309 has it.
        msg_id: Option<String> = "msgId",
    }
}

header! {
    /// Request 314: copies the offsets of one group to another.
    CloneOffsetsHeader {
        source: String = "srcGroup",
        destination: String = "destGroup",
        /// If set, only this topic's offsets are copied.
        topic: Option<String> = "topic",
        /// True to also copy the offsets of topics that no connected consumer of the source group subscribes to.
        offline: bool = "offline" or false,
    }
}

header! {
    /// Request 317: reads the progress of all groups.
    #[derive(Copy)]
    BrokerConsumeStatsHeader {
        /// True if the answer should only contain ordered topics.
        is_order: bool = "isOrder" or false,
    }
}
