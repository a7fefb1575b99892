//! Translates the requests that read, change and delete topics. The rules for these changes are the broker's.

use std::collections::BTreeMap;

use raftmq_broker::metadata::{AttributeChanges, PermissionChange, TopicChange};
use raftmq_broker::retain::deletion::TopicDeletion;
use raftmq_broker::state::{FilterType, SubjectKind};
use raftmq_remoting::body::{StaticTopicMapping, TopicConfig, TopicConfigList, TopicFilterType, TopicList};
use raftmq_remoting::codes::response;
use raftmq_remoting::header::{CreateTopicHeader, TopicHeader};
use raftmq_remoting::{Command, fastjson};

use crate::bodies::{topic_config, topic_table};
use crate::group::group_context::GroupContext;
use crate::remoting::handlers::config_lists::reply_to_list;
use crate::reply::{HandlerResult, Refusal, Reply, json};

/// Handles request 17: creates a topic or changes its settings.
pub(crate) async fn put_topic(context: &GroupContext, command: &Command) -> HandlerResult {
    let header = CreateTopicHeader::decode(command)?;
    put_topics(context, vec![topic_config_from(header)?]).await
}

/// Handles request 18: creates topics or changes their settings. Invalid ones are skipped.
pub(crate) async fn put_topic_list(context: &GroupContext, command: &Command) -> HandlerResult {
    let list: TopicConfigList = fastjson::parse(&command.body)
        .map_err(|error| Refusal::error(format!("invalid topic settings: {error}")))?;
    put_topics(context, list.topic_config_list).await
}

/// Handles request 513: creates a static topic whose queues are all on this broker group, which is the same as an ordinary topic.
pub(crate) async fn put_static_topic(context: &GroupContext, command: &Command) -> HandlerResult {
    match fastjson::parse::<StaticTopicMapping>(&command.body) {
        // mqadmin also tells the brokers that get none of the queues.
        Ok(mapping) if mapping.total_queues > 0 && mapping.hosted_queues.is_empty() => Reply::empty(),
        Ok(mapping) if is_ordinary(&mapping, &context.config.broker_name) => {
            put_topic(context, command).await
        }
        _ => Err(Refusal::new(
            response::REQUEST_CODE_NOT_SUPPORTED,
            "static topics are supported only with all queues on one broker group, and cannot be remapped: create an ordinary \
             topic with this name instead",
        )),
    }
}

/// Returns true if every queue of a static topic has always been on this broker group, under its own id and its own offsets.
fn is_ordinary(mapping: &StaticTopicMapping, broker_name: &str) -> bool {
    let is_here = |queue_id: i32| match mapping.hosted_queues.get(&queue_id.to_string()).map(Vec::as_slice) {
        Some([place]) => {
            place.bname == broker_name
                && place.queue_id == queue_id
                && place.logic_offset == place.start_offset
        }
        _ => false,
    };
    mapping.total_queues > 0 && (0..mapping.total_queues).all(is_here)
}

/// Creates or updates each topic, continuing after any that is refused.
async fn put_topics(context: &GroupContext, configs: Vec<TopicConfig>) -> HandlerResult {
    let count = configs.len();
    let change_all = async {
        let mut refusals = Vec::new();
        for config in configs {
            let change = change_from(config);
            match context.broker.topics().change_topic(&change).await {
                Ok(()) => context.recorder().note_topic(&change).await,
                Err(error) => refusals.push(Refusal::from(error)),
            }
        }
        Ok(refusals)
    };
    reply_to_list(count, context.change_topics(change_all).await?)
}

/// Converts the header of a create-topic request to topic settings. Attribute names keep their `+` (set) or `-` (remove) prefix.
fn topic_config_from(header: CreateTopicHeader) -> Result<TopicConfig, Refusal> {
    Ok(TopicConfig {
        attributes: parse_attributes(header.attributes.as_deref().unwrap_or_default())?,
        order: header.order,
        perm: header.perm,
        read_queue_nums: header.read_queue_nums,
        topic_filter_type: header.topic_filter_type,
        topic_name: header.topic,
        topic_sys_flag: header.topic_sys_flag.unwrap_or(0),
        write_queue_nums: header.write_queue_nums,
    })
}

/// Parses attribute changes in the form `+key=value,-key`, as sent in request 17 (create or update a topic). The keys of the
/// result keep their `+` or `-` prefix.
fn parse_attributes(text: &str) -> Result<BTreeMap<String, String>, Refusal> {
    let mut changes = BTreeMap::new();
    let listed = text.trim_end_matches(',');
    for change in listed.split(',').filter(|_| !listed.is_empty()) {
        let (name, value) = match change.split_once('=') {
            // Like RocketMQ's parser, this ignores any text after a second equals sign.
            Some((name, rest)) if name.starts_with('+') => (name, rest.split('=').next().unwrap_or_default()),
            None if change.starts_with('-') => (change, ""),
            _ => {
                return Err(Refusal::error(format!(
                    "attribute {change:?} must have the form +key=value or -key"
                )));
            }
        };
        if changes.insert(name.to_owned(), value.to_owned()).is_some() {
            return Err(Refusal::error(format!("key duplication: {name}")));
        }
    }
    Ok(changes)
}

/// A request replaces all settings of a topic, and keeps only the attributes that it does not name.
fn change_from(config: TopicConfig) -> TopicChange {
    TopicChange {
        is_coordinated: false,
        name: config.topic_name,
        read_queues: Some(config.read_queue_nums),
        write_queues: Some(config.write_queue_nums),
        permission: Some(PermissionChange::All(config.perm)),
        sys_flag: Some(config.topic_sys_flag.cast_unsigned()),
        is_ordered: Some(config.order),
        filter_type: Some(match config.topic_filter_type {
            TopicFilterType::SingleTag => FilterType::SingleTag,
            TopicFilterType::MultiTag => FilterType::MultiTag,
        }),
        attributes: AttributeChanges::from_signed(config.attributes),
    }
}

/// Handles request 215: deletes a topic. Succeeds even if the topic does not exist.
///
/// RocketMQ 5.x tools send this request to every member in any order and stop at the first error. So a follower forwards it
/// instead of refusing it.
pub(crate) async fn delete_topic(context: &GroupContext, command: &Command) -> HandlerResult {
    delete_named(context, &TopicHeader::decode(command)?.topic).await
}

async fn delete_named(context: &GroupContext, topic: &str) -> HandlerResult {
    context.delete_topic(TopicDeletion::new(topic)?).await?;
    context.recorder().note_deletion(SubjectKind::Topic.named(topic)).await;
    Reply::empty()
}

/// Handles request 5002: deletes topics, continuing after any that is refused.
pub(crate) async fn delete_topic_list(context: &GroupContext, command: &Command) -> HandlerResult {
    let list: TopicList = fastjson::parse(&command.body)
        .map_err(|error| Refusal::error(format!("invalid list of topics: {error}")))?;
    let mut refusals = Vec::new();
    for topic in &list.topic_list {
        refusals.extend(delete_named(context, topic).await.err());
    }
    reply_to_list(list.topic_list.len(), refusals)
}

/// Handles request 21: returns the settings of all topics.
pub(crate) fn get_all_topics(context: &GroupContext) -> HandlerResult {
    let version = context.data_version();
    json(&topic_table(&context.state.topics.all(), version))
}

/// Handles request 351: returns the settings of a topic.
pub(crate) fn get_topic(context: &GroupContext, command: &Command) -> HandlerResult {
    let name = TopicHeader::decode(command)?.topic;
    let topic = context.state.topics.get(&name).ok_or_else(|| {
        Refusal::new(response::TOPIC_NOT_EXIST, format!("No topic in this broker. topic: {name}"))
    })?;
    json(&topic_config(&topic))
}

#[cfg(test)]
mod tests {
    use raftmq_broker::state::Topic;
    use raftmq_remoting::codes::response::{INVALID_PARAMETER, SYSTEM_ERROR};

    use super::*;

    fn create_topic_header(topic: &str) -> CreateTopicHeader {
        CreateTopicHeader {
            topic: topic.into(),
            default_topic: None,
            read_queue_nums: 4,
            write_queue_nums: 8,
            perm: 6,
            topic_filter_type: TopicFilterType::MultiTag,
            topic_sys_flag: Some(1),
            order: true,
            attributes: Some("+message.type=NORMAL".into()),
        }
    }

    fn topic_from_header(header: CreateTopicHeader, before: Option<&Topic>) -> Result<Topic, Refusal> {
        Ok(change_from(topic_config_from(header)?).apply(before)?)
    }

    #[test]
    fn topic_is_unchanged_by_conversion_to_config_and_back() {
        let topic = topic_from_header(create_topic_header("t"), None).unwrap();
        let config = topic_config(&topic);
        assert_eq!((config.read_queue_nums, config.write_queue_nums, config.perm), (4, 8, 6));
        assert_eq!((config.topic_sys_flag, config.order), (1, true));
        assert_eq!(config.topic_filter_type, TopicFilterType::MultiTag);
        assert_eq!(config.attributes["message.type"], "NORMAL");
        let change =
            CreateTopicHeader { attributes: Some("-message.type".into()), ..create_topic_header("t") };
        assert!(topic_from_header(change.clone(), None).is_err());
        assert!(topic_from_header(change, Some(&topic)).unwrap().attributes.is_empty());
    }

    #[test]
    fn invalid_topics_are_refused() {
        for bad in [
            create_topic_header("a b"),
            create_topic_header("TBW102"),
            CreateTopicHeader { read_queue_nums: 0, ..create_topic_header("t") },
            CreateTopicHeader { write_queue_nums: -1, ..create_topic_header("t") },
            CreateTopicHeader { perm: 16, ..create_topic_header("t") },
        ] {
            let refusal = topic_from_header(bad.clone(), None).unwrap_err();
            assert_eq!(refusal.code, INVALID_PARAMETER, "{bad:?}");
        }
    }

    fn with_attributes(text: &str, before: Option<&Topic>) -> Result<Topic, Refusal> {
        topic_from_header(
            CreateTopicHeader { attributes: Some(text.into()), ..create_topic_header("t") },
            before,
        )
    }

    /// Returns the `key=value` attributes that the changes in `text` give a new topic, or the response code of the refusal.
    fn new_topic_attributes(text: &str) -> Result<Vec<String>, i32> {
        let topic = with_attributes(text, None).map_err(|refusal| refusal.code)?;
        Ok(topic.attributes.into_iter().map(|(key, value)| format!("{key}={value}")).collect())
    }

    /// The expected codes are those of a RocketMQ 5.4.0 broker.
    #[test]
    fn new_topic_gets_same_attributes_as_in_rocketmq() {
        for (text, expected) in [
            ("", Ok(vec![])),
            (",", Ok(vec![])),
            ("+message.type=FIFO", Ok(vec!["message.type=FIFO".to_owned()])),
            ("+message.type=FIFO,,", Ok(vec!["message.type=FIFO".to_owned()])),
            ("+message.type=FIFO=x", Ok(vec!["message.type=FIFO".to_owned()])),
            ("+message.type=FOO", Err(SYSTEM_ERROR)),
            ("+message.type=fifo", Err(SYSTEM_ERROR)),
            ("+message.type=", Err(SYSTEM_ERROR)),
            ("+message.type==FIFO", Err(SYSTEM_ERROR)),
            (" +message.type=FIFO", Err(SYSTEM_ERROR)),
            ("message.type=FIFO", Err(SYSTEM_ERROR)),
            ("-message.type", Err(SYSTEM_ERROR)),
            ("-message.type=FIFO", Err(SYSTEM_ERROR)),
            ("+message.type=DELAY,+message.type=FIFO", Err(SYSTEM_ERROR)),
            ("+message.type=DELAY,-message.type", Err(SYSTEM_ERROR)),
            ("+message.type=FIFO,,+queue.type=SimpleCQ", Err(SYSTEM_ERROR)),
            ("+foo=bar", Err(SYSTEM_ERROR)),
            ("+lite.topic.expiration=43201", Err(SYSTEM_ERROR)),
            ("+reserve.time=-2", Err(SYSTEM_ERROR)),
            ("+reserve.time=x", Err(SYSTEM_ERROR)),
            ("+dedup.window.ms=0", Ok(vec!["dedup.window.ms=0".to_owned()])),
            ("+dedup.window.ms=-1", Err(SYSTEM_ERROR)),
            ("=", Err(SYSTEM_ERROR)),
            ("+", Err(SYSTEM_ERROR)),
            ("-", Err(SYSTEM_ERROR)),
            ("+=x", Err(SYSTEM_ERROR)),
            ("++message.type=FIFO", Err(SYSTEM_ERROR)),
        ] {
            assert_eq!(new_topic_attributes(text), expected, "{text}");
        }
        for kind in ["UNSPECIFIED", "NORMAL", "FIFO", "DELAY", "TRANSACTION", "PRIORITY", "MIXED"] {
            assert!(new_topic_attributes(&format!("+message.type={kind}")).is_ok(), "{kind}");
        }
        let defaults = "+queue.type=SimpleCQ,+cleanup.policy=DELETE,+reserve.time=-1";
        assert_eq!(new_topic_attributes(defaults).map(|attributes| attributes.len()), Ok(3));
    }

    #[test]
    fn unsupported_attribute_value_is_refused_by_name() {
        for text in ["+queue.type=BatchCQ", "+cleanup.policy=COMPACTION"] {
            let refusal = with_attributes(text, None).unwrap_err();
            let (name, value) = text[1..].split_once('=').unwrap();
            assert_eq!(refusal.code, INVALID_PARAMETER, "{text}");
            assert!(refusal.remark.contains(name) && refusal.remark.contains(value), "{refusal:?}");
        }
    }

    #[test]
    fn existing_topic_changes_its_attributes() {
        let pairs = [("message.type", "FIFO"), ("queue.type", "SimpleCQ"), ("kept", "before")];
        let attributes = pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
        let fifo = Topic { attributes, ..Topic::new("t", 4, 6) };
        for (text, left) in [
            ("", Ok(3)),
            ("+message.type=DELAY", Ok(3)),
            ("-message.type", Ok(2)),
            ("-kept", Ok(2)),
            ("-cleanup.policy", Err(SYSTEM_ERROR)),
            ("-foo", Err(SYSTEM_ERROR)),
            ("-queue.type", Err(SYSTEM_ERROR)),
            ("+queue.type=SimpleCQ", Err(SYSTEM_ERROR)),
            ("+cleanup.policy=DELETE", Err(SYSTEM_ERROR)),
            ("+message.type=DELAY,-message.type", Err(SYSTEM_ERROR)),
        ] {
            let altered = with_attributes(text, Some(&fifo)).map(|topic| topic.attributes.len());
            assert_eq!(altered.map_err(|refusal| refusal.code), left, "{text}");
        }
        let altered = with_attributes("+message.type=DELAY", Some(&fifo)).unwrap().attributes;
        assert_eq!(altered["message.type"], "DELAY");
    }
}
