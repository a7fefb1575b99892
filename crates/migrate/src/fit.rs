//! Finds the names, limits and features of the old brokers that the new one would refuse.

use std::collections::{BTreeMap, BTreeSet};

use raftmq_message::topic::validate_topic;
use raftmq_remoting::body::{ClusterInfo, SubscriptionGroupWrapper};
use raftmq_remoting::codes::request;
use serde::Deserialize;
use serde::de::IgnoredAny;

use crate::brokers::{READ, WRITE};
use crate::cluster::{body_of, command};
use crate::findings::Findings;
use crate::migration::{Migration, listed};
use crate::profile::{BIND_TOPIC, Profile, QUEUES_MAX, has_priorities, is_parent};
use crate::retention::compare_retention;
use crate::topic_kind::TopicKind;

/// Settings, each with the value that clients may rely on and the effect of losing it.
const RELIED_ON: [(&str, &str, &str); 9] = [
    ("autoCreateTopicEnable", "true", "sends to new topics will fail"),
    ("autoCreateSubscriptionGroup", "true", "new consumer groups will be refused"),
    ("rejectTransactionMessage", "false", "transactional sends will fail"),
    ("enablePropertyFilter", "true", "SQL filters will be refused"),
    ("priorityOrderAsc", "false", "0 will be the lowest priority instead of the highest"),
    ("defaultMessageRequestMode", "POP", "consumer groups without a request mode will pull"),
    ("defaultMessageRequestMode", "PULL", "consumer groups without a request mode will pop"),
    ("enableLmq", "true", "light queues will get no messages"),
    ("enableMultiDispatch", "true", "a message will reach only one queue"),
];

fn check_attributes(
    new: &Profile,
    owner: &str,
    attributes: &BTreeMap<String, String>,
    findings: &mut Findings,
) {
    for (name, value) in attributes.iter().filter(|(name, value)| !new.takes_attribute(name, value)) {
        let text = format!("{owner} loses {name}={value}, which {} does not support", new.name);
        if new.is_raftmq() {
            findings.differ(name, text + "; stop using that attribute");
        } else {
            findings.note(text);
        }
    }
}

fn compare_settings(old: &Profile, new: &Profile, findings: &mut Findings) {
    let both = |name: &str| {
        let [before, after] =
            [old, new].map(|side| side.settings.get(name).map_or("not set", String::as_str));
        format!("{name} is {before} on {} and {after} on {}", old.name, new.name)
    };
    let is_lower = |name| old.number(name).zip(new.number(name)).is_some_and(|(old, new)| new < old);
    let mut differ = |name: &str, effect: &str| {
        let remedy = if new.settings.contains_key(name) {
            "make the two values equal"
        } else {
            "stop using that feature"
        };
        // Every group of RaftMQ has all features on, so its settings do not show which are in use.
        if old.is_raftmq() && !new.is_raftmq() && name != "aclEnable" {
            findings.note(format!("{}, so {effect}", both(name)));
        } else {
            findings.differ(name, format!("{}, so {effect}; {remedy}", both(name)));
        }
    };
    if is_lower("maxMessageSize") {
        differ("maxMessageSize", "larger messages will be refused");
    }
    if new.timer_seconds_max() < old.timer_seconds_max() {
        differ(
            "timerMaxDelaySec",
            &format!("timers longer than {} s will not work", new.timer_seconds_max()),
        );
    }
    if old.level_delays_ms().is_some_and(|old| new.level_delays_ms().is_none_or(|new| !new.starts_with(&old)))
    {
        differ("messageDelayLevel", "delayed messages and retries will be delivered after different delays");
    }
    let needs_login = |side: &Profile| side.is_on("aclEnable") || side.is_on("authenticationEnabled");
    if needs_login(new) && !needs_login(old) {
        differ("aclEnable", "clients without a login will be refused");
    }
    const TYPE_CHECK: &str = "enableTopicMessageTypeCheck";
    if new.is_on(TYPE_CHECK) && !old.is_on(TYPE_CHECK) {
        differ(TYPE_CHECK, "messages whose type differs from their topic's type will be refused");
    }
    const LIMITS: &str = "rocketmqLimits";
    if new.is_on(LIMITS) && old.is_raftmq() && !old.is_on(LIMITS) {
        differ(LIMITS, "calls that exceed RocketMQ's limits will be refused");
    }
    for (name, value, effect) in RELIED_ON {
        let [before, after] = [old, new].map(|side| side.settings.get(name).map(|actual| actual == value));
        // A broker without the setting lacks the feature.
        let is_default = matches!(value, "false" | "PULL") && name != "priorityOrderAsc";
        if before == Some(true) && !after.unwrap_or(is_default) {
            differ(name, effect);
        }
    }
    for (name, effect) in [("fileReservedTime", "messages expire"), ("transactionCheckMax", "checks end")] {
        if is_lower(name) {
            findings.note(format!("{}, so {effect} earlier", both(name)));
        }
    }
    if new.is_on("enableLmq") && old.blind_spots().iter().any(|(name, _)| *name == "enableLmq") {
        let text = format!(
            "the light queues of {} begin again on {}, without their messages and offsets; let their \
                 consumers read from both brokers",
            old.name, new.name
        );
        findings.differ("enableLmq", text);
    }
    if old.is_on("transRocksDBEnable") {
        findings.note(format!("`finish` cannot count the transactions that {} keeps in RocksDB", old.name));
    }
    for (name, text) in old.blind_spots() {
        findings.note(format!("`finish` will need --waive {name}, because {text}"));
    }
}

impl Migration<'_> {
    /// Checks the move of the chosen topics that are not switched yet.
    pub(crate) async fn check_fit(&self, findings: &mut Findings) -> anyhow::Result<()> {
        // The earlier ledger proves nothing, as the new broker may have been emptied since.
        let carried = self.finished.as_ref().filter(|earlier| earlier.carried_since_ms.is_some());
        if carried.is_some_and(|earlier| !earlier.from.is_disjoint(&self.record.from)) {
            let text = "a finished migration has carried messages over, and another --carry would copy these \
                 messages again; stop the old brokers";
            findings.differ("carried", text);
        }
        let topics = self.topics_to_switch();
        if topics.is_empty() {
            return Ok(());
        }
        self.check_name_servers(findings).await?;
        for broker in &self.record.to {
            let new = self.cluster.profile(broker).await?;
            new.full_disk().into_iter().for_each(|text| findings.refuse(text));
            // `start` sets the permission of a broker that refuses sends.
            if new.number("brokerPermission").is_some_and(|bits| bits as i32 & (READ | WRITE) == WRITE) {
                findings.refuse(format!("{broker} refuses consumers; set its brokerPermission to 6"));
            }
            for old in &self.record.from {
                let profile = self.cluster.profile(old).await?;
                compare_settings(&profile, &new, findings);
                for name in &topics {
                    let Some(before) = self.topic_on(old, name) else { continue };
                    let after = self.topic_on(broker, name).cloned().unwrap_or_else(|| self.new_topic(name));
                    compare_retention((&profile, before), (&new, &after), findings);
                }
                self.compare_groups(old, broker, findings).await?;
                self.check_features(old, &topics, findings).await?;
            }
            self.check_tables(&new, &topics, findings).await?;
            if self.cluster.request_modes(broker).await?.is_none()
                && self.missing_modes(broker, &topics).await?.iter().any(|mode| mode.mode == "POP")
            {
                findings.differ(
                    "pop",
                    format!(
                        "{broker} cannot serve the consumer groups that pop; switch these consumer \
                         groups to pull mode"
                    ),
                );
            }
        }
        Ok(())
    }

    async fn check_name_servers(&self, findings: &mut Findings) -> anyhow::Result<()> {
        for addr in &self.cluster.name_servers {
            let answer = self.cluster.call(addr, command(request::GET_BROKER_CLUSTER_INFO, [])).await?;
            let info: ClusterInfo = body_of(addr, answer)?;
            for broker in self.record.to.iter().filter(|name| !info.broker_addr_table.contains_key(*name)) {
                findings.refuse(format!(
                    "{broker} is not registered at {addr}; configure that broker with all name servers"
                ));
            }
        }
        for broker in &self.record.from {
            let own = self.cluster.settings(broker).await?.remove("namesrvAddr").unwrap_or_default();
            if own.split_terminator(';').count() > self.cluster.name_servers.len() {
                findings.note(format!(
                    "{broker} has the name servers {own}; list all of these name servers in --from"
                ));
            }
        }
        Ok(())
    }

    /// Compares the groups that both brokers have, as those keep their settings.
    async fn compare_groups(&self, old: &str, new: &str, findings: &mut Findings) -> anyhow::Result<()> {
        let existing = self.cluster.groups(new).await?;
        for (name, before) in self.cluster.groups(old).await? {
            let Some(after) = existing.get(&name).filter(|_| !self.record.ignored_groups.contains(&name))
            else {
                continue;
            };
            let losses = [
                ("consumeEnable", before.consume_enable && !after.consume_enable),
                (
                    "consumeBroadcastEnable",
                    before.consume_broadcast_enable && !after.consume_broadcast_enable,
                ),
                ("consumeMessageOrderly", before.consume_message_orderly && !after.consume_message_orderly),
            ];
            for (setting, _) in losses.into_iter().filter(|(_, is_lost)| *is_lost) {
                findings.differ(
                    setting,
                    format!(
                        "the consumer group {name} has {setting} on {old}, but not on {new}; turn it on \
                         for the new broker too"
                    ),
                );
            }
            if let Some(parent) = before.attributes.get(BIND_TOPIC)
                && after.attributes.get(BIND_TOPIC) != Some(parent)
            {
                let text = format!(
                    "the consumer group {name} is bound to {parent} on {old}, but not on {new}; bind it \
                     on the new broker too"
                );
                findings.differ(BIND_TOPIC, text);
            }
            if before.retry_max_times != after.retry_max_times
                || before.group_retry_policy != after.group_retry_policy
            {
                findings.note(format!(
                    "{name} keeps its settings for retries on {new}, although they differ from its \
                         settings on {old}"
                ));
            }
        }
        Ok(())
    }

    async fn check_features(
        &self,
        old: &str,
        topics: &[String],
        findings: &mut Findings,
    ) -> anyhow::Result<()> {
        #[derive(Default, Deserialize)]
        #[serde(rename_all = "camelCase", default)]
        struct StaticTopics {
            topic_queue_mapping_detail_map: BTreeMap<String, IgnoredAny>,
        }
        let mapped: StaticTopics = self.cluster.ask(old, command(request::GET_ALL_TOPIC_CONFIG, [])).await?;
        for name in topics.iter().filter(|name| mapped.topic_queue_mapping_detail_map.contains_key(*name)) {
            findings.refuse(format!(
                "the static topic {name} cannot be moved; name the other topics with --topic, and delete \
                 the static topic before `finish`"
            ));
        }
        let is_reserved =
            |name: &&String| matches!(self.kind_of(name), TopicKind::BuiltIn | TopicKind::Unknown);
        for name in self.topics[old].keys().filter(is_reserved).filter(|_| self.options.topics.is_empty()) {
            let readers = listed(&self.cluster.subscribers(old, name).await?);
            if !readers.is_empty() {
                let text =
                    format!("{name} has a reserved name and is not moved; give {readers} another topic");
                findings.differ(name, text);
            }
        }
        let groups: SubscriptionGroupWrapper =
            self.cluster.ask(old, command(request::GET_ALL_SUBSCRIPTIONGROUP_CONFIG, [])).await?;
        for (group, table) in groups.forbidden_table {
            let names = listed(topics.iter().filter(|name| table.get(*name).is_some_and(|bits| *bits != 0)));
            if !names.is_empty() {
                let text = format!(
                    "{old} forbids {group} to read {names}, and this ban is not copied to the new \
                         broker; remove the ban"
                );
                findings.differ("forbiddenTable", text);
            }
        }
        Ok(())
    }

    /// Checks the topics, groups and offsets that `prepare` creates.
    async fn check_tables(
        &self,
        new: &Profile,
        topics: &[String],
        findings: &mut Findings,
    ) -> anyhow::Result<()> {
        let broker = &new.name;
        let existing = self.cluster.groups(broker).await?;
        let mut topic_count = self.topics[broker].len();
        let mut offset_count = 0;
        let mut readers = BTreeSet::new();
        for name in topics {
            let wanted = self.new_topic(name);
            let present = self.topic_on(broker, name);
            let queues = present.unwrap_or(&wanted).read_queue_nums;
            let groups = self.old_readers(name).await?;
            offset_count += groups.len() * usize::try_from(queues).unwrap_or(0);
            readers.extend(groups);
            if is_parent(&wanted) {
                let text = format!(
                    "the lite topics of {name} begin again on {broker}, without their messages, \
                         offsets and subscriptions; pause the producers until the consumers have caught \
                         up"
                );
                findings.differ("lite-topics", text);
                if present.is_some_and(|present| !is_parent(present)) {
                    let text = format!(
                        "{name} has no lite topics on {broker}; set message.type=LITE for the topic on \
                         that broker"
                    );
                    findings.differ("message.type", text);
                }
            }
            if let Some(present) = present {
                let needed = wanted.write_queue_nums;
                if has_priorities(&wanted) && (!has_priorities(present) || present.write_queue_nums < needed)
                {
                    let text = format!(
                        "{name} loses priorities on {broker}; give the topic message.type=PRIORITY \
                             and {needed} queues on that broker"
                    );
                    findings.differ("message.type", text);
                }
                if present.write_queue_nums > queues {
                    findings.refuse(format!(
                        "{name} has more write queues than read queues on {broker}; make the two \
                             numbers equal"
                    ));
                }
                continue;
            }
            topic_count += 1;
            if let Err(error) = validate_topic(name) {
                findings
                    .refuse(format!("{broker} refuses {name}: {error}; name the other topics with --topic"));
            } else if new.is_raftmq() && queues > QUEUES_MAX {
                findings.refuse(format!(
                    "{name} needs {queues} queues, and {broker} allows {QUEUES_MAX}; create the \
                         topic on that broker with fewer queues and the permission 4 (read-only)"
                ));
            }
            check_attributes(new, &format!("the topic {name}"), &wanted.attributes, findings);
        }
        let groups = self.groups_to_create(broker, &readers).await?;
        for (name, group) in groups.iter().filter(|(name, _)| !self.record.ignored_groups.contains(*name)) {
            if let Some(reason) = new.group_refusal(group) {
                findings.refuse(format!(
                    "{broker} refuses the consumer group {name}: {reason}; change the consumer \
                         group, or leave it out with --ignore-group"
                ));
            }
            check_attributes(new, &format!("the consumer group {name}"), &group.attributes, findings);
        }
        // Each group gets a retry topic.
        let needs = [
            ("maxTopicCount", topic_count + groups.len()),
            ("maxSubscriptionGroupCount", existing.len() + groups.len()),
            ("maxConsumerOffsetCount", offset_count),
        ];
        for (setting, needed) in needs {
            if let Some(limit) = new.number(setting).filter(|limit| *limit < needed as i64) {
                findings.refuse(format!(
                    "{setting} is {limit} on {broker}, which is too low for the migration; raise it to \
                     at least {needed}"
                ));
            }
        }
        Ok(())
    }
}
