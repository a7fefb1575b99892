//! Headers about topics and routes.

use super::{FieldValue, header};
use crate::body::{TopicConfig, TopicFilterType};
use crate::ext::{Ext, FieldError};

header! {
    /// Request 17: creates a topic or changes its settings.
    CreateTopicHeader {
        topic: String = "topic",
        default_topic: Option<String> = "defaultTopic",
        read_queue_nums: i32 = "readQueueNums",
        write_queue_nums: i32 = "writeQueueNums",
        /// Sum of the permissions: 4 to read, 2 to write, 1 to copy the topic's settings to new topics.
        perm: i32 = "perm",
        topic_filter_type: TopicFilterType = "topicFilterType",
        topic_sys_flag: Option<i32> = "topicSysFlag",
        order: bool = "order" or false,
        /// Attributes to set or remove, as `+key=value,-key`. 5.x clients send it.
        attributes: Option<String> = "attributes",
    }
}

/// The request that gives a topic these settings. Attributes that `topic` lacks keep their values.
impl From<&TopicConfig> for CreateTopicHeader {
    fn from(topic: &TopicConfig) -> Self {
        let attributes: Vec<_> =
            topic.attributes.iter().map(|(key, value)| format!("+{key}={value}")).collect();
        Self {
            topic: topic.topic_name.clone(),
            // RocketMQ requires the field, and ignores its value.
            default_topic: Some("TBW102".to_owned()),
            read_queue_nums: topic.read_queue_nums,
            write_queue_nums: topic.write_queue_nums,
            perm: topic.perm,
            topic_filter_type: topic.topic_filter_type,
            topic_sys_flag: Some(topic.topic_sys_flag),
            order: topic.order,
            attributes: (!attributes.is_empty()).then(|| attributes.join(",")),
        }
    }
}

impl FieldValue for TopicFilterType {
    fn read(ext: &Ext, field: &'static str) -> Result<Option<Self>, FieldError> {
        let Some(text) = ext.get(field) else { return Ok(None) };
        let known = [Self::SingleTag, Self::MultiTag].into_iter().find(|known| known.name() == text);
        known.map(Some).ok_or_else(|| FieldError::invalid(field, &text, "SINGLE_TAG or MULTI_TAG"))
    }
    fn write(&self, ext: &mut Ext, field: &'static str) {
        ext.set(field, self.name());
    }
}

header! {
    /// Requests that only name a topic: 202 (read statistics), 215 (delete), 300 (list consumer groups) and 351 (read settings).
    TopicHeader {
        topic: String = "topic",
    }
}

header! {
    /// Request 105: reads the route of a topic.
    RouteHeader {
        topic: String = "topic",
        accept_standard_json_only: bool = "acceptStandardJsonOnly" or false,
    }
}

header! {
    /// Request 216: deletes a topic at the name server.
    DeleteTopicRouteHeader {
        topic: String = "topic",
        cluster_name: Option<String> = "clusterName",
    }
}

header! {
    /// Request 224: lists the topics of a cluster.
    ClusterHeader {
        cluster: String = "cluster",
    }
}
