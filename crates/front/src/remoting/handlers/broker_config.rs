//! Handles requests that read the broker's settings or change them at run time. Settings go by their RocketMQ names.

use std::collections::BTreeMap;

use raftmq_broker::metadata::AUTO_CREATED_TOPIC_QUEUES_MAX;
use raftmq_broker::metadata::dynamic_config::GroupSetting;
use raftmq_message::java_properties;
use raftmq_message::topic::TRACE_TOPIC;
use raftmq_raft::{FlushMode, Role};
use raftmq_remoting::{Command, Ext};

use crate::group::group_context::GroupContext;
use crate::group::registration_status::broker_id;
use crate::reply::{HandlerResult, Refusal, Reply};

/// Handles request 26: returns all settings as Java properties, sorted by name.
pub(crate) fn get_broker_config(context: &GroupContext) -> HandlerResult {
    let text = java_properties::write(all_settings(context));
    let version = serde_json::to_string(&context.data_version()).unwrap_or_default();
    let mut ext = Ext::new();
    ext.set("version", &version);
    Ok(Reply { ext, body: text.into() })
}

/// Settings with constant values. Tools read them, and some tools fail if one is missing.
const FIXED_SETTINGS: [(&str, &str); 11] = [
    ("enableLmq", "true"),
    ("enableMultiDispatch", "true"),
    ("enablePropertyFilter", "true"),
    ("filterServerNums", "0"),
    ("longPollingEnable", "true"),
    ("msgTraceTopicName", TRACE_TOPIC),
    ("regionId", raftmq_broker::produce::send::REGION_NAME),
    // Always true, because reading from followers is configured per consumer group.
    ("slaveReadEnable", "true"),
    ("timerWheelEnable", "true"),
    ("traceTopicEnable", "true"),
    ("useTLS", "false"),
];

/// Returns the host of `host:port`, without the brackets of an IPv6 address.
fn advertised_host(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |(host, _)| host.trim_matches(['[', ']']))
}

fn all_settings(context: &GroupContext) -> BTreeMap<&'static str, String> {
    let config = &context.config;
    let group = context.replica.group().config();
    let is_leader = context.replica.group().status().role == Role::Leader;
    let (election_min, election_max) = group.election_timeout_ms;
    let members = group.members.iter().map(|member| format!("{}={}", member.id, member.raft));
    let id = broker_id(&context.replica.role(), config.node_id);
    let flush = match group.flush {
        FlushMode::Sync => "SYNC_FLUSH",
        FlushMode::Async => "ASYNC_FLUSH",
    };
    let own = [
        ("adminListen", group.admin.to_string()),
        ("brokerClusterName", config.cluster.clone()),
        ("brokerIP1", advertised_host(&config.advertise).to_owned()),
        ("brokerId", id.map_or_else(String::new, |id| id.to_string())),
        ("brokerName", config.broker_name.clone()),
        // The leader matches RocketMQ's SYNC_MASTER, which replicates a message before acknowledging it.
        ("brokerRole", if is_leader { "SYNC_MASTER" } else { "SLAVE" }.to_owned()),
        ("clientCallbackExecutorThreads", context.process.world.processors.to_string()),
        ("defaultTopicQueueNums", AUTO_CREATED_TOPIC_QUEUES_MAX.to_string()),
        ("aclEnable", context.enforced_access().is_some().to_string()),
        ("flushDiskType", flush.to_owned()),
        ("listenPort", config.listen.port().to_string()),
        ("mappedFileSizeCommitLog", group.segment_bytes.to_string()),
        ("messageDelayLevel", config.delay_levels.to_string()),
        ("namesrvAddr", context.registration_status.addresses().join(";")),
        ("raftElectionTimeoutMs", format!("{election_min}-{election_max}")),
        ("raftHeartbeatMs", group.heartbeat_ms.to_string()),
        ("raftNodeId", config.node_id.to_string()),
        ("raftPeers", members.collect::<Vec<_>>().join(",")),
        ("storePathRootDir", group.dir.display().to_string()),
    ];
    let fixed = FIXED_SETTINGS.map(|(name, value)| (name, value.to_owned()));
    let dynamic_config = context.broker.settings();
    let delay_max = context.broker.delay_max();
    let in_force = [("timerMaxDelaySec", delay_max.as_secs().to_string())];
    fixed.into_iter().chain(own).chain(dynamic_config.values()).chain(in_force).collect()
}

/// RocketMQ settings that can only be set at startup, each with the command-line flag that sets it.
const START_ONLY_SETTINGS: [(&str, &str); 12] = [
    ("brokerClusterName", "--cluster"),
    ("brokerIP1", "--advertise"),
    ("brokerName", "--broker-name"),
    ("aclEnable", "--acl"),
    ("flushDiskType", "--flush"),
    ("listenPort", "--listen"),
    ("mappedFileSizeCommitLog", "--segment-size, when the broker group is created,"),
    ("messageDelayLevel", "--message-delay-level"),
    ("namesrvAddr", "--namesrv"),
    ("raftElectionTimeoutMs", "--election-ms"),
    ("raftHeartbeatMs", "--heartbeat-ms"),
    ("storePathRootDir", "--dir"),
];

/// RocketMQ's switches that request 26 does not list, each with the value that describes this broker.
const IMPLIED_SETTINGS: [(&str, &str); 15] = [
    ("defaultPopShareQueueNum", "-1"),
    ("disableConsumeIfConsumerReadSlowly", "false"),
    ("enableCompaction", "false"),
    ("enableControllerMode", "false"),
    ("enableLmqQuota", "true"),
    ("enableRetryTopicV2", "false"),
    ("filterSupportRetry", "true"),
    ("litePullMessageEnable", "true"),
    ("messageIndexEnable", "true"),
    ("minLiteTTl", "900000"),
    ("priorityOrderAsc", "true"),
    ("notifyConsumerIdsChangedEnable", "true"),
    ("recallMessageEnable", "true"),
    ("rejectPullConsumerEnable", "false"),
    ("serverLoadBalancerEnable", "true"),
];

/// Settings that differ between members. The leader's values say nothing about the member that was asked.
const MEMBER_SETTINGS: [&str; 8] = [
    "adminListen",
    "brokerIP1",
    "brokerId",
    "brokerRole",
    "clientCallbackExecutorThreads",
    "listenPort",
    "raftNodeId",
    "storePathRootDir",
];

/// Handles request 25: changes settings for the whole Raft group. Either all of the changes take effect or none does.
pub(crate) async fn update_broker_config(context: &GroupContext, command: &Command) -> HandlerResult {
    let text = std::str::from_utf8(&command.body)
        .map_err(|_| Refusal::invalid_parameter("the settings are not valid UTF-8"))?;
    let mut in_force = all_settings(context);
    in_force.extend(IMPLIED_SETTINGS.map(|(name, value)| (name, value.to_owned())));
    let changes = parse_changes(text, &in_force)?;
    let changes: Vec<_> = changes.iter().map(|(name, value)| (&**name, &**value)).collect();
    if !changes.is_empty() {
        context.broker.change_settings(&changes).await?;
        context.recorder().note_settings(&changes).await;
    }
    Reply::empty()
}

/// Parses settings in Java properties format, and returns those that can be changed at run time.
fn parse_changes(text: &str, in_force: &BTreeMap<&str, String>) -> Result<Vec<(String, String)>, Refusal> {
    let mut changes: Vec<_> = java_properties::read(text).collect();
    if changes.is_empty() {
        return Err(Refusal::invalid_parameter("the request contains no settings"));
    }
    for (name, value) in changes.iter().filter(|(name, _)| GroupSetting::find(name).is_none()) {
        require_in_force(name, value.trim(), in_force.get(name.as_str()).map(String::as_str))?;
    }
    changes.retain(|(name, _)| GroupSetting::find(name).is_some());
    Ok(changes)
}

/// Fails unless a setting that cannot be changed has the wanted value anyway.
fn require_in_force(name: &str, wanted: &str, actual: Option<&str>) -> Result<(), Refusal> {
    let is_of_member = MEMBER_SETTINGS.contains(&name);
    let is_wanted = |actual: &str| match actual {
        "true" | "false" => actual.eq_ignore_ascii_case(wanted),
        _ => actual == wanted,
    };
    if !is_of_member && actual.is_some_and(is_wanted) {
        return Ok(());
    }
    let flag = START_ONLY_SETTINGS.iter().find(|(setting, _)| *setting == name);
    Err(Refusal::unsupported(match (flag, actual) {
        (Some((_, flag)), _) => {
            format!("{name} cannot be changed while the broker runs: start it with {flag}")
        }
        (None, _) if is_of_member => {
            format!("{name} describes one member and cannot be set: remove it from the request")
        }
        (None, Some(actual)) => {
            format!("{name} is {actual} and cannot be changed: remove it from the request")
        }
        (None, None) => format!("{name} is not a setting of this broker"),
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn change_of_fixed_setting_is_refused_with_its_flag() {
        let in_force = BTreeMap::from([("flushDiskType", "SYNC_FLUSH".to_owned())]);
        assert!(parse_changes("flushDiskType=SYNC_FLUSH", &in_force).unwrap().is_empty());
        let refused = |text| parse_changes(text, &in_force).unwrap_err().remark.into_owned();
        assert!(refused("flushDiskType=ASYNC_FLUSH\n").ends_with("start it with --flush"));
        assert!(refused("traceOn=true\nfoo=2").contains("foo is not a setting"));
        assert!(refused("#x=1\n\n").contains("contains no settings"));
        assert_eq!(
            parse_changes("traceOn = true\r\nmaxMessageSize=7", &in_force).unwrap(),
            [("traceOn", "true"), ("maxMessageSize", "7")].map(|(name, value)| (name.into(), value.into()))
        );
    }
}
