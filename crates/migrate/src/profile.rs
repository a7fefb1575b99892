//! The settings, the version and the counters of a broker.

use std::ops::RangeInclusive;

use anyhow::Context;
use raftmq_message::duration::parse_ms;
use raftmq_message::migration::{ARCHIVE_OBJECTS_KEY, DISK_FULL_KEY, LIGHT_QUEUES_KEY};
use raftmq_message::topic::{CONSUMER_GROUP_LEN_MAX, validate_group};
use raftmq_remoting::body::{SubscriptionGroupConfig, TopicConfig};

use crate::brokers::Table;
use crate::cluster::Cluster;

/// The versions of RocketMQ for which all places of messages are known.
const KNOWN_VERSIONS: RangeInclusive<(u32, u32)> = (4, 9)..=(5, 5);

/// A topic of RaftMQ has at most this many queues.
pub(crate) const QUEUES_MAX: i32 = 1024;

pub(crate) const TIMERS_IN_ROCKSDB: &str = "timerRocksDBEnable";
const POPS_IN_ROCKSDB: &str = "keeps popped messages in RocksDB, where they cannot be counted; after the backlog has reached 0, \
     keep the consumers running for their longest invisible time and retry delay";
/// The settings with which RocketMQ keeps messages outside its queues, each with its effect and the remedy.
const HIDING_SETTINGS: [(&str, &str); 5] = [
    ("popConsumerKVServiceEnable", POPS_IN_ROCKSDB),
    ("popConsumerKVServiceInit", POPS_IN_ROCKSDB),
    (
        TIMERS_IN_ROCKSDB,
        "does not report whether its due timers are delivered; check that delayed messages arrive on \
             time",
    ),
    (
        "enableLmq",
        "may have light queues, which cannot be listed; check that the consumers of light queues have \
         read everything",
    ),
    ("messageStorePlugIn", "may keep messages in a plug-in; check that nobody needs these messages"),
];

pub(crate) struct Profile {
    pub(crate) name: String,
    pub(crate) settings: Table,
    pub(crate) counters: Table,
}

impl Cluster {
    pub(crate) async fn profile(&self, broker: &str) -> anyhow::Result<Profile> {
        let settings = self.settings(broker).await?;
        Ok(Profile { name: broker.to_owned(), settings, counters: self.runtime_info(broker).await? })
    }
}

pub(crate) fn has_priorities(topic: &TopicConfig) -> bool {
    topic.attributes.get("message.type").is_some_and(|name| name == "PRIORITY")
}

pub(crate) const BIND_TOPIC: &str = "lite.bind.topic";
const LITE_ATTRIBUTES: [&str; 8] = [
    "lite.topic.expiration",
    BIND_TOPIC,
    "lite.sub.model",
    "lite.sub.reset.offset.exclusive",
    "lite.sub.reset.offset.unsubscribe",
    "lite.sub.client.quota",
    "lite.sub.client.max.event.cnt",
    "lite.sub.wildcard",
];

pub(crate) fn is_parent(topic: &TopicConfig) -> bool {
    topic.attributes.get("message.type").is_some_and(|name| name == "LITE")
}

pub(crate) fn is_bound(group: &SubscriptionGroupConfig, parent: &str) -> bool {
    group.attributes.get(BIND_TOPIC).is_some_and(|own| own == parent)
}

impl Profile {
    pub(crate) fn is_raftmq(&self) -> bool {
        self.counters.contains_key("raftRole")
    }

    pub(crate) fn has_archive(&self) -> bool {
        self.counters.contains_key(ARCHIVE_OBJECTS_KEY)
    }

    pub(crate) fn is_on(&self, setting: &str) -> bool {
        self.settings.get(setting).is_some_and(|value| !matches!(value.as_str(), "" | "false"))
    }

    pub(crate) fn number(&self, setting: &str) -> Option<i64> {
        self.settings.get(setting)?.parse().ok()
    }

    pub(crate) fn counter(&self, key: &str) -> anyhow::Result<u64> {
        let count = self.counters.get(key).and_then(|text| text.parse().ok());
        count.with_context(|| format!("{} does not report a valid value for {key}", self.name))
    }

    /// Returns a sentence for operators if the broker reports that it has no space for messages.
    pub(crate) fn full_disk(&self) -> Option<String> {
        let reason = self.counters.get(DISK_FULL_KEY)?;
        Some(format!("{} refuses sends: {reason}; free disk space on that broker", self.name))
    }

    /// Returns the longest delay of a timer, which is 0 on a broker without timers.
    pub(crate) fn timer_seconds_max(&self) -> i64 {
        const DEFAULT: i64 = 3 * 86_400;
        let has_timers = self.is_raftmq() || self.is_on("timerWheelEnable");
        if has_timers { self.number("timerMaxDelaySec").unwrap_or(DEFAULT) } else { 0 }
    }

    pub(crate) fn level_delays_ms(&self) -> Option<Vec<i64>> {
        let delay_ms = |level: &str| match level.strip_prefix('-') {
            Some(negated) => 0_i64.checked_sub_unsigned(parse_ms(negated)?),
            None => parse_ms(level)?.try_into().ok(),
        };
        self.settings.get("messageDelayLevel")?.split_whitespace().map(delay_ms).collect()
    }

    /// Returns true if the broker takes this attribute of a topic or group.
    pub(crate) fn takes_attribute(&self, name: &str, value: &str) -> bool {
        let knows_archives = self.settings.contains_key("deleteUnarchivedEnable");
        match name {
            "retention.ms" if value == "-1" => knows_archives,
            "dedup.window.ms" | "retention.ms" => self.is_raftmq(),
            _ if !self.is_raftmq() => true,
            _ if LITE_ATTRIBUTES.contains(&name) || (name, value) == ("message.type", "LITE") => {
                self.settings.contains_key("maxLiteSubscriptionCount")
            }
            "message.type" => ["UNSPECIFIED", "NORMAL", "FIFO", "DELAY", "TRANSACTION", "PRIORITY", "MIXED"]
                .contains(&value),
            "queue.type" => value == "SimpleCQ",
            "cleanup.policy" => value == "DELETE",
            "reserve.time" => value == "-1" || knows_archives && matches!(value.parse::<i64>(), Ok(1..)),
            "priority.factor" => value.parse::<u8>().is_ok_and(|percent| percent <= 100),
            _ => false,
        }
    }

    /// Returns the reason why the broker would not create this group.
    pub(crate) fn group_refusal(&self, group: &SubscriptionGroupConfig) -> Option<String> {
        if !self.is_raftmq() {
            None
        } else if let Err(error) = validate_group(&group.group_name) {
            Some(error.to_string())
        } else if group.group_name.len() > CONSUMER_GROUP_LEN_MAX {
            Some(format!("its name has more than {CONSUMER_GROUP_LEN_MAX} characters"))
        } else if !(0..=QUEUES_MAX).contains(&group.retry_queue_nums) {
            Some(format!("its retryQueueNums is not between 0 and {QUEUES_MAX}"))
        } else {
            (group.broker_id.min(group.which_broker_when_consume_slowly) < 0)
                .then(|| "its settings contain a negative broker id".to_owned())
        }
    }

    /// Returns the reasons why the broker may have messages that cannot be counted, each with its name.
    pub(crate) fn blind_spots(&self) -> Vec<(&'static str, String)> {
        if self.is_raftmq() {
            let broker = &self.name;
            let may_have = |key| !self.counter(key).is_ok_and(|count| count == 0);
            let mut spots = Vec::new();
            if self.is_on("enableLmq") && may_have(LIGHT_QUEUES_KEY) {
                let remedy = "check that the metrics show no lag for the topic %LMQ%";
                let text = format!("{broker} has light queues, which are not moved; {remedy}");
                spots.push(("enableLmq", text));
            }
            if self.has_archive() && may_have(ARCHIVE_OBJECTS_KEY) {
                let remedy = "keep that broker running, unless nobody will read these messages again";
                let text = format!("{broker} has archived messages, which are not moved; {remedy}");
                spots.push(("archive", text));
            }
            return spots;
        }
        let mut settings: Vec<_> = HIDING_SETTINGS.into_iter().filter(|(name, _)| self.is_on(name)).collect();
        settings.dedup_by_key(|(_, effect)| *effect);
        if self.settings.is_empty() {
            settings.push(("settings", "does not report its settings; check that broker with its own tools"));
        }
        let broker = &self.name;
        let mut spots: Vec<_> =
            settings.into_iter().map(|(name, effect)| (name, format!("{broker} {effect}"))).collect();
        let version = self.counters.get("brokerVersionDesc").map_or("none", String::as_str);
        let mut numbers = version.trim_start_matches('V').split('_').map_while(|part| part.parse().ok());
        if !numbers.next().zip(numbers.next()).is_some_and(|version| KNOWN_VERSIONS.contains(&version)) {
            let text = format!(
                "{broker} has the version {version}, which may keep messages in other places than \
                     the versions 4.9 to 5.5 do; check that broker with its own tools"
            );
            spots.push(("version", text));
        }
        spots
    }
}
