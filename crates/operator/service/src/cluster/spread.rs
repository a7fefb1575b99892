//! Spreads a topic or a consumer group: creates it on further broker groups, with the settings that it has on the others.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use raftmq_api::{
    ChangeTopic, CreateGroup, CreateTopic, GetGroup, GetTopic, Group, Problem, ProblemKind, Topic,
    TopicConfig, tr,
};
use raftmq_broker::state::delivery_attributes::PAUSED;
use raftmq_cluster::call::{AddedQueues, Call, TopicShape};
use raftmq_cluster::fan_out::FanOut;
use raftmq_cluster::{FirstGroup, Shapes};
use serde_json::Value;

/// Returns the creation with the settings of the existing topic, or `None` if no broker group has the topic.
pub(super) async fn with_existing_settings(
    fan_out: &FanOut<'_>,
    creation: &CreateTopic,
) -> Option<CreateTopic> {
    let query = Call::of(GetTopic { topic: creation.topic.clone() });
    // The creation itself reports the broker groups that cannot be reached.
    let parts = fan_out.execute::<Topic>(None, query).await.ok()?;
    let mut configs = parts.into_iter().flat_map(|(_, topic)| topic.configs);
    configs.find(|config| !config.is_light_queue).map(|existing| inherit(creation, &existing))
}

/// Returns the creation with the order and the pause that the consumer group has where it exists already.
pub(super) async fn group_with_existing_settings(
    fan_out: &FanOut<'_>,
    creation: &CreateGroup,
) -> CreateGroup {
    let query = Call::of(GetGroup { group: creation.group.clone() });
    let brokers = fan_out.directory.addresses.keys().filter(|_| creation.broker.is_none());
    let answers =
        join_all(brokers.map(|broker| fan_out.brokers.call::<Group>(&fan_out.directory, broker, &query)))
            .await;
    let mut new = creation.clone();
    if let Some(existing) = answers.into_iter().flatten().next() {
        new.orderly = new.orderly.or(existing.orderly.then_some(true));
        if existing.summary.is_paused && !new.attributes.iter().any(|text| text.starts_with(PAUSED)) {
            new.attributes.push(format!("{PAUSED}=true"));
        }
    }
    new
}

/// Returns a topic as each of its broker groups has it.
pub(super) async fn shapes_of(
    fan_out: &FanOut<'_>,
    topic: &str,
) -> Result<BTreeMap<String, TopicShape>, Problem> {
    let parts =
        fan_out.execute::<BTreeMap<String, TopicShape>>(None, Call::Shapes(vec![topic.to_owned()])).await?;
    Ok(parts.into_iter().filter_map(|(broker, mut shapes)| Some((broker, shapes.remove(topic)?))).collect())
}

/// Lets the readers of a topic begin it on the broker groups that have just got it. Their lag would otherwise leave these out.
pub(super) async fn add_readers(
    fan_out: &FanOut<'_>,
    topic: &str,
    brokers: &[String],
) -> Result<(), Problem> {
    let shapes = shapes_of(fan_out, topic).await?;
    let Some(shape) = Shapes(shapes).merged().filter(|shape| !shape.readers.is_empty()) else {
        return Ok(());
    };
    for broker in brokers {
        let call = Call::AddQueues(Box::new(AddedQueues { shape: shape.clone(), queues: 1 }));
        fan_out.execute::<Value>(Some(broker), call).await?;
    }
    Ok(())
}

/// A spread, a resize and a retirement open and close a topic's queues behind barriers, which another change would bypass.
pub(super) async fn check_topic_change(fan_out: &FanOut<'_>, change: &ChangeTopic) -> Result<(), Problem> {
    let ChangeTopic { topic, read_queues, write_queues, permission, .. } = change;
    if permission.is_none() && read_queues.or(*write_queues).is_none() {
        return Ok(());
    }
    let Some(layout) = FirstGroup::newest_layout(fan_out.brokers).await else { return Ok(()) };
    let mut is_moving = layout.is_switching(topic);
    // A permission could open the queues of a retiring broker group again, even after the switch.
    if let Some(broker) = layout.retiring_group().filter(|_| is_moving || permission.is_some()) {
        let query = Call::of(GetTopic { topic: topic.clone() });
        let found = fan_out.brokers.execute(&fan_out.directory, broker, &query).await;
        is_moving = !found.is_err_and(|problem| problem.kind == ProblemKind::NotFound);
    }
    if is_moving {
        Err(ProblemKind::Refused.with(tr!("answer-topic-moving", topic = topic.as_str())))
    } else {
        Ok(())
    }
}

/// The permission is not inherited, because the existing part may be read-only while it is drained.
fn inherit(creation: &CreateTopic, existing: &TopicConfig) -> CreateTopic {
    let is_named = |name: &str| creation.attributes.iter().any(|text| text.split('=').next() == Some(name));
    let inherited = existing.attributes.iter().filter(|(name, _)| !is_named(name));
    let inherited = inherited.map(|(name, value)| format!("{name}={value}"));
    // A new topic has no attribute that `NAME=` could remove.
    let named = creation
        .attributes
        .iter()
        .filter(|text| text.split_once('=').is_none_or(|(_, value)| !value.is_empty()));
    CreateTopic {
        queues: creation.queues.or(Some(existing.write_queues)),
        ordered: creation.ordered || existing.ordered,
        attributes: inherited.chain(named.cloned()).collect(),
        ..creation.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn named_settings_come_before_those_of_the_existing_topic() {
        let attributes = [("message.type", "FIFO"), ("retention.ms", "9"), ("dedup.window.ms", "5")];
        let existing = TopicConfig {
            write_queues: 4,
            ordered: true,
            attributes: attributes.map(|(name, value)| (name.to_owned(), value.to_owned())).into(),
            ..TopicConfig::default()
        };
        let plain = inherit(&CreateTopic::default(), &existing);
        assert_eq!((plain.queues, plain.ordered, plain.attributes.len()), (Some(4), true, 3));

        let attributes = vec!["retention.ms=7".to_owned(), "dedup.window.ms=".to_owned()];
        let named =
            inherit(&CreateTopic { queues: Some(2), attributes, ..CreateTopic::default() }, &existing);
        assert_eq!(named.queues, Some(2));
        assert_eq!(named.attributes, ["message.type=FIFO", "retention.ms=7"]);
    }
}
