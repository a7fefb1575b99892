//! Histograms of messages: one for all topics together, and more for the topics that an operator has chosen, as each histogram
//! adds some twenty series to a scrape.

use std::collections::BTreeMap;
use std::time::Duration;

use raftmq_world::Histogram;

/// The upper bounds of the buckets for body sizes, in bytes. They are those of RocketMQ's `rocketmq_message_size`.
const SIZE_BOUNDS: [u64; 6] = [1 << 10, 4 << 10, 512 << 10, 1 << 20, 2 << 20, 4 << 20];

#[derive(Debug)]
pub struct TrafficHistograms {
    /// The age of the first message in each answer to a pull.
    pub delivery_times: Histogram,
    pub by_topic: BTreeMap<String, TopicHistograms>,
}

#[derive(Debug)]
pub struct TopicHistograms {
    /// The age of the first message in each answer to a pull.
    pub delivery_times: Histogram,
    /// The body sizes of the messages that producers have sent.
    pub sizes: Histogram,
}

impl TrafficHistograms {
    pub(crate) fn new(topics: &[String]) -> Self {
        let of_topic = || TopicHistograms {
            delivery_times: Histogram::default(),
            sizes: Histogram::with_bounds(&SIZE_BOUNDS),
        };
        let by_topic = topics.iter().map(|topic| (topic.clone(), of_topic())).collect();
        Self { delivery_times: Histogram::default(), by_topic }
    }

    pub(crate) fn record_delivery(&self, topic: &str, age: Duration) {
        self.delivery_times.record_duration(age, 1);
        if let Some(histograms) = self.by_topic.get(topic) {
            histograms.delivery_times.record_duration(age, 1);
        }
    }

    pub(crate) fn record_size(&self, topic: &str, body_bytes: usize) {
        if let Some(histograms) = self.by_topic.get(topic) {
            histograms.sizes.record(body_bytes as u64, 1);
        }
    }
}
