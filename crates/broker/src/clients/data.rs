//! Types for the information that clients send in their heartbeats.

use std::net::SocketAddr;
use std::sync::Arc;

use crate::error::FilterError;
use crate::queue::filter::{Filter, SUB_ALL, is_tag_type};

/// A client's connection. The server that accepts connections implements this.
pub trait Connection: Send + Sync + 'static {
    /// Returns an id that is unique in this process. Newer connections have larger ids.
    fn id(&self) -> u64;
    fn address(&self) -> SocketAddr;
    /// Returns true once the connection has ended, so that no request can reach the client over it.
    fn is_closed(&self) -> bool;
    /// Returns true for a gRPC client, which gets its retries without subscribing to them.
    fn is_grpc(&self) -> bool {
        false
    }
    /// Returns true if the client has not listed its topics over this connection, but names one in each receive.
    fn has_partial_subscriptions(&self) -> bool {
        false
    }
}

/// A client that sends a heartbeat.
#[derive(Debug)]
pub struct Client<C> {
    /// The client id. Several processes can use the same one by mistake.
    pub id: Arc<str>,
    pub connection: Arc<C>,
    /// The programming language of the client library, such as `JAVA`.
    pub language: &'static str,
    /// RocketMQ's version number of the client library.
    pub version: i32,
}

impl<C> Clone for Client<C> {
    fn clone(&self) -> Self {
        Self { id: self.id.clone(), connection: self.connection.clone(), ..*self }
    }
}

/// The membership of a connection in one group.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(super) struct Membership {
    pub(super) is_consumer: bool,
    pub(super) group: String,
}

/// The offset at which a consumer group without committed offsets starts to consume.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ConsumeFromWhere {
    /// Consumption starts at the end of the queue.
    #[default]
    LastOffset,
    /// Consumption starts at the first message of the queue.
    FirstOffset,
    /// Consumption starts at the first message that was stored after a given time.
    Timestamp,
    /// An obsolete value, which clients treat as `LastOffset`.
    MinOffset,
    /// An obsolete value, which clients treat as `LastOffset`.
    MaxOffset,
    /// An obsolete value, which clients treat as `LastOffset`.
    LastOffsetAndFromMinWhenBootFirst,
}

impl ConsumeFromWhere {
    /// Returns true if consumers start at the end of the queue. They also do so for the obsolete values.
    pub(crate) fn is_queue_end(self) -> bool {
        !matches!(self, Self::FirstOffset | Self::Timestamp)
    }

    /// Returns RocketMQ's name of this start position.
    pub fn rocketmq_name(self) -> &'static str {
        match self {
            Self::LastOffset => "CONSUME_FROM_LAST_OFFSET",
            Self::FirstOffset => "CONSUME_FROM_FIRST_OFFSET",
            Self::Timestamp => "CONSUME_FROM_TIMESTAMP",
            Self::MinOffset => "CONSUME_FROM_MIN_OFFSET",
            Self::MaxOffset => "CONSUME_FROM_MAX_OFFSET",
            Self::LastOffsetAndFromMinWhenBootFirst => {
                "CONSUME_FROM_LAST_OFFSET_AND_FROM_MIN_WHEN_BOOT_FIRST"
            }
        }
    }
}

/// The way in which a consumer gets its messages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ConsumeType {
    /// The client library pulls messages and passes them to a listener (push consumer).
    #[default]
    Passively,
    /// The application pulls messages itself (pull consumer).
    Actively,
    /// The consumer uses RocketMQ 5's pop requests.
    Pop,
}

impl ConsumeType {
    /// Returns RocketMQ's name of this consume type.
    pub fn rocketmq_name(self) -> &'static str {
        match self {
            Self::Passively => "CONSUME_PASSIVELY",
            Self::Actively => "CONSUME_ACTIVELY",
            Self::Pop => "CONSUME_POP",
        }
    }
}

/// The way in which a group's members divide the messages among them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum MessageModel {
    /// Each message goes to one member of the consumer group.
    #[default]
    Clustering,
    /// Each message goes to every member of the consumer group.
    Broadcasting,
}

impl MessageModel {
    /// Returns RocketMQ's name of this message model.
    pub fn rocketmq_name(self) -> &'static str {
        match self {
            Self::Clustering => "CLUSTERING",
            Self::Broadcasting => "BROADCASTING",
        }
    }
}

/// The settings that all members of a consumer group should share.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ConsumeSettings {
    pub from_where: ConsumeFromWhere,
    pub kind: ConsumeType,
    pub model: MessageModel,
}

impl ConsumeSettings {
    /// Java's and Go's pull consumers declare the end of the queue, whatever their application has chosen.
    pub(super) fn surely_starts_at_end(self) -> bool {
        self.from_where.is_queue_end() && self.kind != ConsumeType::Actively
    }
}

/// A consumer's subscription to one topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Subscription {
    pub topic: String,
    /// Tags such as `A || B`, or a SQL92 expression over message properties.
    pub expression: String,
    /// `TAG` or `SQL92`.
    pub expression_type: String,
    /// The tags in `expression`, as parsed by the client.
    pub tags: Vec<String>,
    /// The Java hash codes of `tags`.
    pub codes: Vec<i32>,
    /// True for filtering by a Java class on a filter server, which RocketMQ does not support any more.
    pub is_class_filter: bool,
    /// Clients increase the version with each change of the subscription.
    pub version: i64,
}

impl Default for Subscription {
    fn default() -> Self {
        Self {
            topic: String::new(),
            expression: String::new(),
            expression_type: "TAG".to_owned(),
            tags: Vec::new(),
            codes: Vec::new(),
            is_class_filter: false,
            version: 0,
        }
    }
}

/// The settings and subscriptions that a client's heartbeat declares for one of its consumer groups.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConsumerData {
    pub group: String,
    pub consume_settings: ConsumeSettings,
    pub subscriptions: Vec<Subscription>,
}

impl Subscription {
    /// Returns the filter of this subscription. For tag expressions it uses the tags that the client has parsed.
    ///
    /// # Errors
    /// The expression is invalid.
    pub fn filter(&self) -> Result<Filter, FilterError> {
        if self.is_class_filter {
            return Ok(Filter::All);
        }
        let is_read = is_tag_type(Some(&self.expression_type))
            && self.expression != SUB_ALL
            && !(self.tags.is_empty() && self.codes.is_empty());
        if !is_read {
            return Filter::parse(&self.expression, Some(&self.expression_type));
        }
        if self.tags.is_empty() {
            return Ok(Filter::codes(self.codes.iter().map(|code| i64::from(*code))));
        }
        Ok(Filter::tags(self.tags.iter().map(String::as_str)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::queue::filter::TagsCodeMatch;

    #[test]
    fn subscription_uses_tags_that_its_client_has_parsed() {
        let read = |sub_string: &str, tags: &[&str], codes: &[i32]| {
            let data = Subscription {
                expression: sub_string.into(),
                tags: tags.iter().map(ToString::to_string).collect(),
                codes: codes.to_vec(),
                ..Subscription::default()
            };
            (data.filter().unwrap(), data)
        };
        assert_eq!(read("B||A", &["A", "B"], &[65, 66]).0, Filter::parse("A||B", None).unwrap());
        assert_eq!(read("B||A", &[], &[]).0, Filter::parse("A||B", None).unwrap());
        assert_eq!(read("*", &[], &[]).0, Filter::All);
        let (codes, data) = read("A", &[], &[65]);
        assert_eq!(
            (codes.match_tags_code(65), codes.match_tags_code(66)),
            (TagsCodeMatch::Yes, TagsCodeMatch::No)
        );
        let sql = Subscription { expression_type: "SQL92".into(), expression: "a >".into(), ..data.clone() };
        assert!(matches!(sql.filter(), Err(FilterError::Sql(_))));
        let class = Subscription { is_class_filter: true, ..data };
        assert_eq!(class.filter(), Ok(Filter::All), "filter servers do not exist any more");
    }
}
