//! Headers of transactions: the producer's decision about a half message, and the broker's check.

use super::header;

header! {
    /// Request 37: a producer commits a half message, rolls it back, or reports that its state is still unknown.
    EndTransactionHeader {
        producer_group: String = "producerGroup",
        /// Queue offset of the half message.
        queue_offset: i64 = "tranStateTableOffset",
        /// Physical offset of the half message.
        physical_offset: i64 = "commitLogOffset",
        /// The producer's decision, encoded like the transaction bits of `raftmq_message::record::sys_flag`. 0 means that the
        /// outcome is still unknown.
        commit_or_rollback: i32 = "commitOrRollback",
        /// True if the producer answers a check (request 39).
        from_check: bool = "fromTransactionCheck" or false,
        /// Unique key of the half message.
        msg_id: Option<String> = "msgId",
    }
}

header! {
    /// Request 39: a broker asks a producer for the state of a transaction. The producer answers with request 37. The body is the
    /// half message. Only the half message's two offsets are mandatory, because some brokers omit the other fields.
    CheckTransactionHeader {
        /// Topic of the half message.
        topic: Option<String> = "topic",
        broker_name: Option<String> = "bname",
        queue_offset: i64 = "tranStateTableOffset",
        physical_offset: i64 = "commitLogOffset",
        msg_id: Option<String> = "msgId",
        transaction_id: Option<String> = "transactionId",
        /// Offset message id of the half message.
        offset_msg_id: Option<String> = "offsetMsgId",
    }
}
