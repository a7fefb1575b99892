//! A stand-in for a RocketMQ broker and its name server, whose statistics omit what RocketMQ's omit.

use std::collections::BTreeMap;

use raftmq_message::java_properties;
use raftmq_message::{RecordParts, properties, record};
use raftmq_remoting::Command;
use raftmq_remoting::body::{MessageQueue, TopicConfig, TopicOffset, TopicStatsTable};
use raftmq_remoting::codes::{request, response};
use serde_json::{Value, json};

#[derive(Default)]
pub(super) struct RocketMq {
    /// The address of each registered broker.
    pub(super) brokers: BTreeMap<String, String>,
    pub(super) settings: BTreeMap<&'static str, &'static str>,
    pub(super) counters: BTreeMap<&'static str, &'static str>,
    pub(super) topics: BTreeMap<String, TopicConfig>,
    pub(super) groups: BTreeMap<String, Value>,
    /// The way in which all groups consume; empty while they have no members.
    pub(super) message_model: &'static str,
    pub(super) modes: Value,
    /// Offsets by topic, group and queue.
    pub(super) offsets: BTreeMap<(&'static str, &'static str, i32), i64>,
    /// The store time of further messages.
    pub(super) store_ms: i64,
    /// The time before which all timers are delivered.
    pub(super) timers_reached_ms: i64,
    /// Requests about this topic fail.
    pub(super) broken_topic: Option<&'static str>,
    queues: BTreeMap<(String, i32), Vec<Vec<u8>>>,
}

impl RocketMq {
    /// Returns a broker whose group `billing` reads the empty topic `Orders`.
    pub(super) fn new() -> Self {
        let settings = [
            ("brokerPermission", "6"),
            ("defaultMessageRequestMode", "PULL"),
            ("messageDelayLevel", "1s 5s 10s 30s 1m 2m 3m 4m 5m 6m 7m 8m 9m 10m 20m 30m 1h 2h"),
            ("timerPrecisionMs", "1000"),
            ("timerWheelEnable", "true"),
        ];
        let mut broker = Self {
            settings: settings.into(),
            counters: [("brokerVersionDesc", "V5_5_0"), ("dispatchBehindBytes", "0")].into(),
            offsets: [(("Orders", "billing", 0), 0)].into(),
            ..Self::default()
        };
        broker.put_topic("SCHEDULE_TOPIC_XXXX", 18, 18);
        broker.put_topic("Orders", 4, 2);
        broker.put_group("billing");
        broker
    }

    pub(super) fn put_topic(
        &mut self,
        name: &str,
        read_queue_nums: i32,
        write_queue_nums: i32,
    ) -> &mut TopicConfig {
        let config = TopicConfig {
            topic_name: name.into(),
            read_queue_nums,
            write_queue_nums,
            ..TopicConfig::default()
        };
        self.topics.entry(name.into()).or_insert(config)
    }

    pub(super) fn put_group(&mut self, name: &str) {
        self.groups.insert(name.into(), json!({"groupName": name, "attributes": {"priority.factor": "100"}}));
    }

    /// Stores a message with properties such as `TAGS=a KEYS=b`.
    pub(super) fn store(&mut self, topic: &str, queue_id: i32, body: &str, pairs: &str) {
        self.put_topic(topic, 1, 1);
        let host = "127.0.0.1:1".parse().unwrap();
        let list = properties::from_pairs(pairs.split(' ').filter_map(|pair| pair.split_once('=')));
        let parts = RecordParts {
            topic,
            queue_id,
            flag: 0,
            sys_flag: 0,
            born_timestamp_ms: 1,
            born_host: host,
            store_host: host,
            reconsume_times: 0,
            prepared_transaction_offset: 0,
            body: body.as_bytes(),
            properties: &[&list],
        };
        let queue = self.queues.entry((topic.into(), queue_id)).or_default();
        let mut bytes = Vec::new();
        parts.encode_into(&mut bytes).unwrap();
        record::patch_positions(&mut bytes, queue.len() as u64, 0, self.store_ms).unwrap();
        queue.push(bytes);
    }

    fn queue(&self, topic: &str, id: i32) -> &[Vec<u8>] {
        self.queues.get(&(topic.into(), id)).map_or(&[], Vec::as_slice)
    }

    /// Lists only the queues that take sends, as RocketMQ 4.9 does.
    fn topic_stats(&self, topic: &str) -> Vec<u8> {
        let mut stats = TopicStatsTable::default();
        for queue_id in 0..self.topics.get(topic).map_or(0, |config| config.write_queue_nums) {
            let queue = MessageQueue { broker_name: "old".into(), topic: topic.into(), queue_id };
            let max_offset = self.queue(topic, queue_id).len() as i64;
            stats.offset_table.insert(queue, TopicOffset { max_offset, ..TopicOffset::default() });
        }
        stats.to_json().unwrap()
    }

    pub(super) fn answer(&mut self, asked: &Command) -> Command {
        let field = |name| asked.ext.get(name).unwrap_or_default().into_owned();
        let number = |name| field(name).parse::<i32>().unwrap();
        let done = || Command::response_to(asked, response::SUCCESS);
        let body = |value: Value| done().with_body(value.to_string());
        let header =
            |name, value: usize| done().with_ext([(name, &*value.to_string())].into_iter().collect());
        let topic = &*field("topic");
        let mut offsets = self.offsets.iter().filter(|((name, ..), _)| *name == topic);
        match asked.code {
            _ if self.broken_topic == Some(topic) => Command::response_to(asked, response::SYSTEM_ERROR),
            request::REGISTER_BROKER if number("brokerId") == 0 => {
                self.brokers.insert(field("brokerName"), field("brokerAddr"));
                done()
            }
            request::GET_BROKER_CLUSTER_INFO => {
                let data = |(name, addr)| (name, json!({"cluster": "C", "brokerAddrs": {"0": addr}}));
                body(json!({"brokerAddrTable": self.brokers.iter().map(data).collect::<BTreeMap<_, _>>()}))
            }
            request::GET_ROUTEINFO_BY_TOPIC => body(json!({"queueDatas": [
                {"brokerName": "old", "perm": self.topics.get(topic).map_or(0, |config| config.perm)},
                {"brokerName": "new", "perm": 6},
            ]})),
            request::GET_BROKER_CONFIG => done().with_body(java_properties::write(self.settings.clone())),
            request::GET_BROKER_RUNTIME_INFO => body(json!({"table": self.counters})),
            request::GET_ALL_TOPIC_CONFIG => body(json!({"topicConfigTable": self.topics})),
            request::GET_ALL_SUBSCRIPTIONGROUP_CONFIG => body(json!({"subscriptionGroupTable": self.groups})),
            request::GET_ALL_MESSAGE_REQUEST_MODE => body(json!({"messageRequestModeMap": self.modes})),
            request::UPDATE_AND_CREATE_TOPIC => {
                self.topics.get_mut(topic).unwrap().perm = number("perm");
                done()
            }
            request::GET_TOPIC_STATS_INFO => done().with_body(self.topic_stats(topic)),
            request::GET_ALL_CONSUMER_OFFSET => {
                let mut table = json!({});
                for ((topic, group, id), offset) in &self.offsets {
                    table[format!("{topic}@{group}")][id.to_string()] = json!(offset);
                }
                body(json!({"offsetTable": table}))
            }
            request::GET_CONSUMER_CONNECTION_LIST => body(json!({"messageModel": self.message_model})),
            request::GET_MIN_OFFSET => header("offset", 0),
            request::GET_MAX_OFFSET => header("offset", self.queue(topic, number("queueId")).len()),
            request::QUERY_TOPIC_CONSUME_BY_WHO => {
                body(json!({"groupList": offsets.map(|(key, _)| key.1).collect::<Vec<_>>()}))
            }
            request::QUERY_CONSUMER_OFFSET => {
                match offsets.find(|(key, _)| key.1 == field("consumerGroup") && key.2 == number("queueId")) {
                    Some((_, offset)) => header("offset", *offset as usize),
                    None => Command::response_to(asked, response::QUERY_NOT_FOUND),
                }
            }
            request::GET_TIMER_CHECK_POINT => {
                done().with_body([self.timers_reached_ms, 0, i64::MAX].map(i64::to_be_bytes).concat())
            }
            request::PULL_MESSAGE => {
                let offset = number("queueOffset") as usize;
                header("nextBeginOffset", offset + 1)
                    .with_body(self.queue(topic, number("queueId"))[offset].clone())
            }
            // A group's statistic is empty, as it is when its members subscribe to another topic.
            _ => body(json!({})),
        }
    }
}
