//! Histograms of messages: one for all topics together, and more for the topics that an operator has chosen, as each histogram
//! adds some twenty series to a scrape.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use raftmq_message::RecordView;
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
    pub sizes: Arc<Histogram>,
}

impl TrafficHistograms {
    pub(crate) fn new(topics: &[String]) -> Self {
        let of_topic = || TopicHistograms {
            delivery_times: Histogram::default(),
            sizes: Arc::new(Histogram::with_bounds(&SIZE_BOUNDS)),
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

    /// Measures encoded records before the log takes them. It reads nothing unless a topic has histograms.
    pub fn body_sizes(&self, mut records: &[u8]) -> BodySizes {
        let mut sizes = Vec::new();
        while !self.by_topic.is_empty()
            && let Ok(record) = RecordView::parse(records)
        {
            let histograms = self.by_topic.get(record.real_topic());
            sizes.extend(histograms.map(|histogram| (histogram.sizes.clone(), record.body().len() as u64)));
            records = &records[record.total_size()..];
        }
        BodySizes(sizes)
    }
}

/// The sizes of messages on their way into the log, each with its histogram.
pub struct BodySizes(Vec<(Arc<Histogram>, u64)>);

impl BodySizes {
    /// Counts the messages once they are stored, so that refused and repeated sends do not count.
    pub fn record(&self) {
        self.0.iter().for_each(|(histogram, bytes)| histogram.record(*bytes, 1));
    }
}
