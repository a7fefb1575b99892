//! Registration of brokers at name servers, and the name servers' KV configuration.

use super::header;

/// A node adds this field to request 106. A name server that knows users then names their cluster in the same field of its
/// answer. RocketMQ ignores the field.
pub const CLUSTER_WITH_USERS_FIELD: &str = "clusterWithUsers";

header! {
    /// Request 103: a broker registers itself and its topics.
    RegisterBrokerHeader {
        broker_name: String = "brokerName",
        broker_addr: String = "brokerAddr",
        cluster_name: String = "clusterName",
        ha_server_addr: Option<String> = "haServerAddr",
        /// Id 0 is the leader.
        broker_id: i64 = "brokerId",
        /// True if the body is compressed with deflate.
        compressed: bool = "compressed" or false,
        /// CRC-32 of the body with the sign bit cleared, or 0 if the broker sent none.
        body_crc32: i32 = "bodyCrc32" or 0,
        /// Time after which the name server removes the broker if it does not register again. Only 5.x brokers send it.
        heartbeat_timeout_ms: Option<i64> = "heartbeatTimeoutMillis",
        enable_acting_master: Option<bool> = "enableActingMaster",
        /// Node id of the member in its group. It distinguishes members with the same address. RocketMQ does not have
        /// this field, and its name servers ignore it.
        node_id: Option<i64> = "nodeId",
    }
}

header! {
    /// Response to request 103.
    RegisterBrokerResponse {
        ha_server_addr: Option<String> = "haServerAddr",
        /// Address of the leader, for brokers that are followers.
        master_addr: Option<String> = "masterAddr",
    }
}

header! {
    /// Request 104: a broker that stops removes its registration.
    UnregisterBrokerHeader {
        broker_name: String = "brokerName",
        broker_addr: String = "brokerAddr",
        cluster_name: String = "clusterName",
        broker_id: i64 = "brokerId",
    }
}

header! {
    /// Request 904: a broker reports that it is alive.
    BrokerHeartbeatHeader {
        cluster_name: Option<String> = "clusterName",
        broker_name: String = "brokerName",
        broker_addr: String = "brokerAddr",
        broker_id: Option<i64> = "brokerId",
        /// True if the broker cannot reach a leader of its group. RocketMQ does not have this field, and its name
        /// servers ignore it.
        is_cut_off: Option<bool> = "isCutOff",
    }
}

header! {
    /// Request 100: stores a value of the KV configuration.
    PutKvConfigHeader {
        namespace: String = "namespace",
        key: String = "key",
        value: String = "value",
    }
}

header! {
    /// Request 102: removes a key from the KV configuration.
    DeleteKvConfigHeader {
        namespace: String = "namespace",
        key: String = "key",
    }
}

header! {
    /// Request 315: reads a broker's counter by its kind and key.
    StatsHeader {
        name: String = "statsName",
        key: String = "statsKey",
    }
}
