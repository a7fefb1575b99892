//! Handles the requests of consumers that let the broker assign their queues, and sets whether they pull or pop.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use raftmq_broker::consume::pop::assignment::Strategy;
use raftmq_broker::metadata::RequestModeChange;
use raftmq_broker::state::RequestMode;
use raftmq_message::topic::validate_topic;
use raftmq_remoting::body::{
    Assignment, AssignmentQuery, Assignments, MessageModel, MessageQueue, MessageRequestMode,
    MessageRequestModes, perm,
};
use raftmq_remoting::{Command, fastjson};

use crate::group::group_context::GroupContext;
use crate::reply::{HandlerResult, Refusal, Reply, json};

fn mode_name(is_pop: bool) -> String {
    if is_pop { "POP" } else { "PULL" }.to_owned()
}

/// Handles request 400.
pub(crate) async fn query_assignment(context: Arc<GroupContext>, command: Command) -> HandlerResult {
    let query: AssignmentQuery = fastjson::parse(&command.body)
        .map_err(|error| Refusal::error(format!("invalid assignment query: {error}")))?;
    validate_topic(&query.topic).map_err(|error| Refusal::invalid_parameter(error.to_string()))?;
    let mode = context.broker.consumer_groups().request_mode(&query.consumer_group, &query.topic);
    let assigned = match readable_queues(&context, &query.topic).await {
        Some(queues) if query.message_model == MessageModel::Broadcasting => Some(queues),
        Some(queues) => share_of(&context, &query, &mode, queues)?,
        None => None,
    };
    let assignment = |message_queue| Assignment { message_queue, mode: mode_name(mode.is_pop) };
    json(&Assignments {
        message_queue_assignments: assigned.map(|queues| queues.into_iter().map(assignment).collect()),
    })
}

/// Returns the sorted queues of a topic on all brokers; `None` if there are none, or no name server answers.
async fn readable_queues(context: &GroupContext, topic: &str) -> Option<Vec<MessageQueue>> {
    if context.replica.is_light_queue(topic) {
        return Some(vec![context.message_queue(topic, 0)]);
    }
    let others = context
        .other_groups
        .queues(
            &context.config,
            &context.registration_status.addresses(),
            &*context.process.world.network,
            topic,
        )
        .await?;
    let readable = others.iter().filter(|queues| queues.perm & perm::READ != 0);
    let mut counts: BTreeMap<_, _> =
        readable.map(|queues| (&queues.broker_name, queues.read_queue_nums)).collect();
    let own = context.state.topics.get(topic);
    let permission = own.as_ref().map_or(0, |topic| topic.perm) & context.broker.settings().permission;
    counts.extend(
        own.filter(|_| permission.cast_signed() & perm::READ != 0)
            .map(|topic| (&context.config.broker_name, topic.read_queues.cast_signed())),
    );
    let of_broker = |(broker, count): (&String, i32)| {
        let queue =
            |queue_id| MessageQueue { broker_name: broker.clone(), queue_id, topic: topic.to_owned() };
        (0..count.min(i16::MAX.into())).map(queue).collect::<Vec<_>>()
    };
    Some(counts.into_iter().flat_map(of_broker).collect::<Vec<_>>()).filter(|queues| !queues.is_empty())
}

/// Returns a consumer's part of `queues`; `None` if that depends on the group's members, and the consumer is none of them yet.
fn share_of(
    context: &GroupContext,
    query: &AssignmentQuery,
    mode: &RequestMode,
    queues: Vec<MessageQueue>,
) -> Result<Option<Vec<MessageQueue>>, Refusal> {
    let whole_brokers = || {
        let brokers: BTreeSet<_> =
            queues.iter().map(|queue| MessageQueue { queue_id: -1, ..queue.clone() }).collect();
        Vec::from_iter(brokers)
    };
    // A consumer with a part of the queues would get only some priorities.
    let has_priorities = context.state.topics.get(&query.topic).is_some_and(|topic| topic.has_priorities());
    if mode.is_pop && (mode.shared_with <= 0 || has_priorities) {
        return Ok(Some(whole_brokers()));
    }
    let unknown = || {
        Refusal::invalid_parameter(
            "the broker assigns queues only by the strategy AVG or AVG_BY_CIRCLE: choose one of them, or \
             let the client rebalance",
        )
    };
    let strategy = Strategy::named(&query.strategy_name).ok_or_else(unknown)?;
    let mut members = context.broker.assignable_consumers(&query.consumer_group);
    members.sort_unstable();
    let Some(position) = members.iter().position(|id| *id == query.client_id) else {
        return Ok(context
            .broker
            .drained_consumers(&query.consumer_group)
            .contains(&query.client_id)
            .then(Vec::new));
    };
    let share = match mode.is_pop {
        true => strategy.pop_share(position, members.len(), queues.len(), mode.shared_with),
        false => Some(strategy.share(position, members.len(), queues.len())),
    };
    Ok(Some(
        share.map_or_else(whole_brokers, |share| share.into_iter().map(|at| queues[at].clone()).collect()),
    ))
}

/// Handles request 401.
pub(crate) async fn set_request_mode(context: &GroupContext, command: &Command) -> HandlerResult {
    let request: MessageRequestMode = fastjson::parse(&command.body)
        .map_err(|error| Refusal::error(format!("invalid request mode: {error}")))?;
    let group = &request.consumer_group;
    let topic = &request.topic;
    let is_pop = match &*request.mode {
        "POP" => true,
        "PULL" | "" => false,
        _ => {
            // A wrong name decides the response code, even if the mode is wrong too.
            context.broker.consumer_groups().check_request_mode(group, topic)?;
            return Err(Refusal::invalid_parameter("the mode has to be PULL or POP"));
        }
    };
    let change = RequestModeChange { group, topic, is_pop, shared_with: request.pop_share_queue_num };
    context.set_request_mode(change).await?;
    context.recorder().note_request_mode(change).await;
    Reply::empty()
}

/// Handles request 402.
pub(crate) fn request_modes(context: &GroupContext) -> HandlerResult {
    let mut all = MessageRequestModes::default();
    for mode in context.state.request_modes.all() {
        let (group, topic) = mode.group_and_topic();
        let body = MessageRequestMode {
            consumer_group: group.to_owned(),
            mode: mode_name(mode.is_pop),
            pop_share_queue_num: mode.shared_with,
            topic: topic.to_owned(),
        };
        all.message_request_mode_map.entry(topic.to_owned()).or_default().insert(group.to_owned(), body);
    }
    json(&all)
}
