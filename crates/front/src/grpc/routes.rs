//! Answers queries for routes and assignments. Every member does so from its own tables and from the name servers, even without a
//! leader.

use std::collections::BTreeMap;

use raftmq_broker::metadata::TopicToCreate;
use raftmq_broker::state::{MessageType, Topic};
use raftmq_grpc::pb::{self, Code, Endpoints, Permission};
use raftmq_grpc::{Metadata, ProtoMessage, name_of};
use raftmq_message::topic::{AUTO_CREATE_TOPIC, is_system_topic, validate_topic};
use raftmq_remoting::body::{QueueData, perm};

use super::call::{Call, CallResult, NODE_LANGUAGE, answer};
use super::clients::check_group;
use super::endpoints::EndpointChoice;
use super::failure::Failure;

/// A name server's entry for one broker cannot make a route longer than this.
const QUEUES_PER_BROKER_MAX: i32 = 4096;
/// A route repeats at most this many bytes of its request's topic, and of its endpoints.
const REPEATED_BYTES_MAX: usize = 512;
/// A topic that is created automatically gets as many queues as remoting producers ask for.
const CREATED_QUEUES: i32 = 4;

/// The queues of a topic on one broker.
struct BrokerQueues {
    counts: QueueData,
    /// The fields that all its queues have in common.
    template: pb::MessageQueue,
}

impl BrokerQueues {
    /// Returns the number of queues with a permission.
    fn count(&self, permission: i32) -> i32 {
        let count =
            if permission == perm::READ { self.counts.read_queue_nums } else { self.counts.write_queue_nums };
        if self.counts.perm & permission == 0 { 0 } else { count.clamp(0, QUEUES_PER_BROKER_MAX) }
    }

    /// The id -1 stands for all queues.
    fn queue(&self, id: i32) -> pb::MessageQueue {
        let permission = match (id.max(0) < self.count(perm::READ), id.max(0) < self.count(perm::WRITE)) {
            (true, true) => Permission::ReadWrite,
            (true, false) => Permission::Read,
            (false, true) => Permission::Write,
            (false, false) => Permission::None,
        };
        pb::MessageQueue { id, permission: permission.into(), ..self.template.clone() }
    }
}

pub(super) async fn query_route(call: &Call, request: &pb::QueryRouteRequest) -> CallResult {
    if call.context.config.creates_topics_for_grpc {
        create_missing_topic(call, name_of(&request.topic)).await;
    }
    let brokers = brokers_of(call, &request.topic, &request.endpoints).await?;
    let queues = |broker: BrokerQueues| {
        (0..broker.count(perm::READ).max(broker.count(perm::WRITE)).max(1)).map(move |id| broker.queue(id))
    };
    answer(&pb::QueryRouteResponse {
        status: Some(pb::Status::ok()),
        message_queues: brokers.into_iter().flat_map(queues).collect(),
    })
}

async fn create_missing_topic(call: &Call, name: &str) {
    let context = &call.context;
    if validate_topic(name).is_ok()
        && !name.starts_with('%')
        && !is_system_topic(name)
        && !context.state.topics.has(name)
    {
        let topic = TopicToCreate {
            name,
            default_topic: AUTO_CREATE_TOPIC,
            queues: CREATED_QUEUES,
            producer_group: "",
        };
        // After a failure, the answer says that the topic is missing.
        let _ = context.create_topic_for_send(topic).await;
    }
}

/// Every consumer of a group gets the same assignments: each broker, or each queue if the group consumes in order.
pub(super) async fn query_assignment(call: &Call, request: &pb::QueryAssignmentRequest) -> CallResult {
    let group = name_of(&request.group);
    check_group(&call.context, group)?;
    let settings = call.context.expected_group(group, [name_of(&request.topic)]);
    let is_orderly = settings.consume_message_orderly && settings.lite().is_none();
    let mut assignments = Vec::new();
    for broker in brokers_of(call, &request.topic, &request.endpoints).await? {
        let readable = broker.count(perm::READ);
        let ids = if is_orderly || readable == 0 { 0..readable } else { -1..0 };
        assignments.extend(ids.map(|id| pb::Assignment { message_queue: Some(broker.queue(id)) }));
    }
    if assignments.is_empty() {
        return Err(Failure::new(Code::Forbidden, "the topic has no readable queue: check its permission"));
    }
    answer(&pb::QueryAssignmentResponse { status: Some(pb::Status::ok()), assignments })
}

/// Returns the brokers of a topic, sorted by name. `configured` are the addresses in the client's configuration.
async fn brokers_of(
    call: &Call,
    topic: &Option<pb::Resource>,
    configured: &Option<Endpoints>,
) -> Result<Vec<BrokerQueues>, Failure> {
    let context = &call.context;
    let name = name_of(topic);
    let own_name = &context.config.broker_name;
    validate_topic(name).map_err(raftmq_broker::Error::from)?;
    // Each queue of the answer repeats the topic and the endpoints.
    if topic.as_ref().is_some_and(|topic| topic.encoded_len() > REPEATED_BYTES_MAX) {
        return Err(Failure::new(
            Code::IllegalTopic,
            format!("the namespace and the name together exceed the limit of {REPEATED_BYTES_MAX} bytes"),
        ));
    }
    let route = context.route_of(name).await;
    let mut counts: BTreeMap<_, _> =
        route.queue_datas.iter().map(|queues| (&queues.broker_name, queues.clone())).collect();
    // If this member does not know the topic yet, the name servers' entry for its broker stays.
    let own = context.state.topics.get(name);
    if let Some(own) = &own {
        let own_counts = QueueData {
            perm: (own.perm & context.broker.settings().permission).cast_signed(),
            read_queue_nums: own.read_queues.cast_signed(),
            write_queue_nums: own.write_queues.cast_signed(),
            ..QueueData::default()
        };
        counts.insert(own_name, own_counts);
    }
    counts.retain(|broker, _| !context.is_retired(broker));
    if own.as_ref().is_some_and(|topic| topic.is_parent()) {
        // Producers use brokers in turn, which would break the order of each lite topic.
        let writable = counts
            .values_mut()
            .filter(|queues| queues.perm & perm::WRITE != 0 && queues.write_queue_nums > 0);
        writable.skip(1).for_each(|other| other.perm &= !perm::WRITE);
    }
    let configured = configured.as_ref().filter(|address| {
        address.encoded_len() <= REPEATED_BYTES_MAX
            && address.is_portable()
            && counts.keys().all(|broker| context.reaches(broker))
    });
    let choice = EndpointChoice::new(call, &route, configured, counts.len());
    let with_endpoints = |(broker_name, counts): (&String, QueueData)| {
        let endpoints = choice.of(broker_name)?;
        let template = pb::MessageQueue {
            topic: topic.clone(),
            broker: Some(pb::Broker { name: broker_name.clone(), id: 0, endpoints: Some(endpoints) }),
            accept_message_types: accepted_types(&call.metadata, own.as_deref()),
            ..Default::default()
        };
        Some(BrokerQueues { counts, template })
    };
    let brokers: Vec<_> = counts.into_iter().filter_map(with_endpoints).collect();
    if brokers.is_empty() { Err(Failure::no_topic(name)) } else { Ok(brokers) }
}

/// The types of a topic that only other brokers have are unknown here. Those brokers check each send.
fn accepted_types(client: &Metadata, topic: Option<&Topic>) -> Vec<i32> {
    // The Node.js client takes a message of priority 0 for a normal one, and would refuse it.
    let has_lowest = client.language == NODE_LANGUAGE && topic.is_some_and(Topic::has_priorities);
    // Java's client 5.0 fails on a route with a type that it does not know.
    let is_old_java = client.language == "JAVA" && client.client_version.starts_with("5.0.");
    let accepted = MessageType::ALL.into_iter().filter(|kind| match topic {
        Some(topic) => has_lowest && *kind == MessageType::Normal || topic.check_message_type(*kind).is_ok(),
        None => !(is_old_java && matches!(kind, MessageType::Priority | MessageType::Lite)),
    });
    accepted.filter_map(|kind| Some(pb::MessageType::from_str_name(kind.name())?.into())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_java_client_gets_only_types_that_it_knows_for_a_topic_of_other_brokers() {
        let counts =
            [("JAVA", "5.0.8"), ("JAVA", "5.2.0"), ("GOLANG", "5.0.1")].map(|(language, version)| {
                let client = Metadata {
                    language: language.into(),
                    client_version: version.into(),
                    ..Metadata::default()
                };
                accepted_types(&client, None).len()
            });
        assert_eq!(counts, [4, 6, 6]);
    }
}
