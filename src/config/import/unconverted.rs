//! The reasons for RocketMQ's settings that have no counterpart here.

use raftmq_broker::metadata::AUTO_CREATED_TOPIC_QUEUES_MAX;

use super::outcome::Outcome;

/// A group of settings with a common reason.
struct Row {
    /// Keys, separated by spaces. A `*` at the start or the end of one stands for any text.
    keys: &'static str,
    /// The only value that agrees with RaftMQ's behaviour; others are unsupported. Empty if any does.
    agrees: &'static str,
    reason: &'static str,
}

/// No value is this text, so all are unsupported.
const NO_VALUE: &str = "\n";

/// The first row that matches a key applies.
#[rustfmt::skip]
static ROWS: &[Row] = &[
    Row { keys: "brokerId brokerRole", agrees: "", reason: "the nodes in `peers` elect their leader; list the hosts of the master and its slaves in `peers`" },
    Row { keys: "enablePropertyFilter filterSupportRetry traceTopicEnable timerWheelEnable messageIndexEnable longPollingEnable \
                 litePullMessageEnable notifyConsumerIdsChangedEnable enableLmq enableMultiDispatch",
          agrees: "", reason: "this feature is always on" },
    Row { keys: "brokerConfigPaths", agrees: NO_VALUE, reason: "import each of these files by itself; `group` lets a node serve \
        several broker groups" },
    Row { keys: "slaveReadEnable", agrees: "", reason: "the settings of each consumer group decide whether that consumer group reads from followers" },
    Row { keys: "msgTraceTopicName", agrees: "RMQ_SYS_TRACE_TOPIC", reason: "the broker creates only RMQ_SYS_TRACE_TOPIC; create other topics for traces like any topic" },
    Row { keys: "regionId", agrees: "DefaultRegion", reason: "the region is always DefaultRegion" },
    Row { keys: "rejectPullConsumerEnable disableConsumeIfConsumerReadSlowly", agrees: "false", reason: "the broker serves every \
        consumer whose consumer group is enabled" },
    Row { keys: "enableCompaction", agrees: "false", reason: "there are no compacted topics" },
    Row { keys: "recallMessageEnable", agrees: "true", reason: "delayed messages can always be recalled" },
    Row { keys: "defaultPopShareQueueNum", agrees: "-1", reason: "consumers pop from all queues, unless mqadmin's setConsumeMode has set a number of queues for \
         their consumer group" },
    Row { keys: "serverLoadBalancerEnable", agrees: "true", reason: "the broker assigns queues to every consumer that asks for that" },
    Row { keys: "enableRetryTopicV2", agrees: "false", reason: "the retries of a popped topic are in %RETRY%group_topic" },
    Row { keys: "priorityOrderAsc", agrees: "true", reason: "a higher number is always a higher priority" },
    Row { keys: "useSeparateRetryQueue popFromRetryProbabilityForPriority", agrees: "",
          reason: "a retry always keeps its priority" },
    Row { keys: "filterServerNums", agrees: "0", reason: "there are no filter servers; use tags or SQL92" },
    Row { keys: "fetchNamesrvAddrByAddressServer fetchNameSrvAddrByDnsLookup", agrees: "false", reason: "the name servers are those in `namesrv`, which takes host names" },
    Row { keys: "asyncLearner", agrees: "false", reason: "a node votes unless `raftmq member demote` has made it a learner" },
    Row { keys: "orderMessageEnable", agrees: "false", reason: "this setting is false when a name server starts; change it with mqadmin's updateNamesrvConfig" },
    Row { keys: "enableAllTopicList enableTopicList returnOrderTopicConfigToBroker", agrees: "true", reason: "this setting is true when a name server starts; change it with mqadmin's updateNamesrvConfig" },
    Row { keys: "useTLS tls.enable tls.server.authClient tls.client.authServer", agrees: "false", reason: "`tls` and `tls_client_auth` decide about TLS on all connections" },
    Row { keys: "tls.test.mode.enable", agrees: "false", reason: "there is no test mode; `raftmq cert` creates certificates" },
    Row { keys: "tls.server.keyPassword tls.client.keyPassword", agrees: NO_VALUE, reason: "the key's file must not have a password" },
    Row { keys: "tls.client.*", agrees: "", reason: "a node uses the same certificate and certificate authority when it connects \
        as a client" },
    Row { keys: "tls.config.file", agrees: NO_VALUE, reason: "the import does not follow references to other files; name both \
        files in the same command" },
    Row { keys: "initAuthenticationUser *Whitelist authConfigPath", agrees: NO_VALUE, reason: "users and their rights are not settings; see `raftmq user`" },
    Row { keys: "authentication* authorization* innerClientAuthenticationCredentials migrateAuthFromV1Enabled userCache* aclCache* stateful*", agrees: "",
          reason: "the broker group keeps its users in its log, and the method for checking users cannot be \
               changed" },
    Row { keys: "metricsExporterType", agrees: "DISABLE", reason: "metrics are always at /metrics of the `admin` address, for Prometheus only" },
    Row { keys: "metric* *Metrics *Stats *Stat accountStats* maxStatsIdleTimeInMinutes estimateAccumulation commercial*", agrees: "",
          reason: "metrics are always at /metrics of the `admin` address" },
    Row { keys: "messageStorePlugIn tiered* objectStore*", agrees: NO_VALUE,
          reason: "set `archive` to keep old messages in object storage; RaftMQ cannot read RocketMQ's tiered \
               store" },
    Row { keys: "coldData* coldCtr* *ColdReadThreshold usePIDColdCtrStrategy", agrees: "", reason: "`backlog_read_percent` limits the reading of old messages" },
    Row { keys: "pop* enablePop* *PopLog revive* maxPopPollingSize initPopOffset* loadBalance* appendAckAsync appendCkAsync", agrees: "",
          reason: "the leases of popped messages are in the broker group's log, and need no tuning" },
    Row { keys: "*Thread* *Threads *PoolQueueCapacity waitTimeMillsIn* brokerFastFailureEnable *SemaphoreValue *Lock* putMessageTimeout", agrees: "",
          reason: "there are no pools of threads with queues; `threads` and `busy_after_ms` come closest" },
    Row { keys: "ha* brokerIP2 dLegerGroup enableBatchPush enableController* controller* jRaft* *InSync* totalReplicas inSyncReplicas slaveTimeout \
                 *ActingMaster enableRemoteEscape enableElectUncleanMaster brokerElectionPriority notifyBrokerRoleChanged offsetCheckInSlave \
                 skipPreOnline syncFromLastFile syncBroker* syncController* checkSyncStateSetPeriod duplicationEnable", agrees: "",
          reason: "each broker group replicates by Raft, and acknowledges what a majority has stored" },
    Row { keys: "register* compressedRegister forceRegister brokerHeartbeatInterval *NotActive* sendHeartbeatTimeoutMillis compatibleWithOldNameSrv \
                 enableSplitRegistration enableSingleTopicRegister deleteTopicWithBrokerRegistration", agrees: "",
          reason: "brokers register with the name servers as often as their failover needs" },
    Row { keys: "diskSpaceWarningLevelRatio", agrees: "", reason: "messages are refused when less than `disk_reserve` is free" },
    Row { keys: "flush* commit* syncFlushTimeout *Maped* *MappedFile* maped* mapped* transientStorePool* fastFailIfNoBufferInStorePool transferMsgByHeap \
                 delete* redelete* cleanResourceInterval checkCRCOnRecover maxHashSlotNum maxIndexNum messageIndexSafe *ConsumeQueue* *BitMap* \
                 *BloomFilter expectConsumerNumUseFilter accessMessageInMemory* putMsgIndexHightWater diskFallRecorded storeType *RocksDB* rocksdb* \
                 *Swap* timer* enableSchedule* scheduleAsync* transactionOp* dataReadAheadEnable recoverConcurrently", agrees: "",
          reason: "this setting tunes RocketMQ's store, and RaftMQ's store works differently" },
    Row { keys: "maxTransfer* maxMsgsNumBatch defaultQueryMaxNum shortPollingTimeMills", agrees: "", reason: "clients choose the sizes and times of their pulls and queries, within fixed limits" },
    Row { keys: "server* client* connectTimeoutMillis writeBuffer* useEpollNativeSelector", agrees: "", reason: "this tunes Netty, which RaftMQ does not use" },
    Row { keys: "rocketmqHome brokerConfigPath configStorePath kvConfigPath storeCheckpoint abortFile", agrees: "", reason: "all files of a node are in `dir`" },
    Row { keys: "productEnvName clusterTest highSpeedMode debugLockEnable isolateLogEnable clusterTopicEnable brokerTopicEnable", agrees: "", reason: "applications do not depend on this" },
];

fn matches(pattern: &str, key: &str) -> bool {
    let text = pattern.trim_matches('*');
    match (pattern.starts_with('*'), pattern.ends_with('*')) {
        (true, true) => key.contains(text),
        (true, false) => key.ends_with(text),
        (false, true) => key.starts_with(text),
        (false, false) => key == text,
    }
}

/// Returns the outcome for a setting without a counterpart, or `None` if the key is unknown.
pub(super) fn explain(key: &str, value: &str) -> Option<Outcome> {
    let (agrees, reason) = match key {
        "defaultTopicQueueNums" => (
            value.parse() == Ok(AUTO_CREATED_TOPIC_QUEUES_MAX),
            format!(
                "a topic that a send creates gets as many queues as its producer asks for, up to {AUTO_CREATED_TOPIC_QUEUES_MAX}"
            ),
        ),
        _ => {
            let row =
                ROWS.iter().find(|row| row.keys.split_whitespace().any(|pattern| matches(pattern, key)))?;
            (row.agrees.is_empty() || row.agrees.eq_ignore_ascii_case(value), row.reason.to_owned())
        }
    };
    Some(if agrees { Outcome::NotNeeded(reason) } else { Outcome::Unsupported(reason) })
}
