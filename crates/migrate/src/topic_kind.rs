//! Tells by a topic's name how its messages are accounted for.

use raftmq_message::topic as names;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TopicKind {
    Application,
    /// A topic that every broker has, and that applications can use all the same.
    BuiltIn,
    Retries,
    DeadLetters,
    DiscardedTransactions,
    /// A topic with delayed, half or popped messages, which the broker itself consumes.
    Pending,
    Traces,
    /// A topic with records that are of use to this broker only.
    Bookkeeping,
    Unknown,
}

/// RocketMQ 5 records pops and their acknowledgements in a topic with this prefix.
pub(crate) const REVIVE_PREFIX: &str = "rmq_sys_REVIVE_LOG_";

impl TopicKind {
    /// Returns the kind of a topic, unless a setting gives the topic its name.
    pub(crate) fn of(topic: &str) -> Self {
        const PREFIXES: [(&str, TopicKind); 6] = [
            (REVIVE_PREFIX, TopicKind::Pending),
            ("rmq_sys_TRACE_DATA_", TopicKind::Traces),
            ("rmq_sys_SYNC_BROKER_MEMBER_", TopicKind::Bookkeeping),
            ("DefaultHeartBeatSyncerTopic", TopicKind::Bookkeeping),
            (names::SYSTEM_TOPIC_PREFIX, TopicKind::Unknown),
            ("RMQ_SYS_", TopicKind::Unknown),
        ];
        match topic {
            names::AUTO_CREATE_TOPIC | names::BENCHMARK_TOPIC => Self::BuiltIn,
            names::TRANS_CHECK_MAX_TIME_TOPIC => Self::DiscardedTransactions,
            names::SCHEDULE_TOPIC | names::TIMER_TOPIC | names::TRANS_HALF_TOPIC => Self::Pending,
            names::TRACE_TOPIC => Self::Traces,
            names::TRANS_OP_HALF_TOPIC
            | names::SELF_TEST_TOPIC
            | names::OFFSET_MOVED_TOPIC
            | "RMQ_SYS_ROCKSDB_TRANS_OP_HALF_TOPIC" => Self::Bookkeeping,
            _ if names::is_retry_queue(topic) => Self::Retries,
            _ if names::is_dead_letter_queue(topic) => Self::DeadLetters,
            _ => {
                let known = PREFIXES.iter().find(|(prefix, _)| topic.starts_with(prefix));
                known.map_or(Self::Application, |(_, kind)| *kind)
            }
        }
    }
}
