//! Handles pops of lite topics, and subscriptions to them.

use std::sync::Arc;

use raftmq_broker::Error;
use raftmq_broker::consume::lite::{ChildPosition, SubscriptionChange};
use raftmq_broker::consume::pop::{Popped, Receive, StartAt};
use raftmq_broker::limits::CLIENT_ID_LEN_MAX;
use raftmq_broker::queue::denied_topics::DeniedTopics;
use raftmq_broker::queue::filter::Filter;
use raftmq_broker::state::{Subscriber, attempt_number};
use raftmq_remoting::body::{LiteSubscriptionData, LiteSubscriptionRequest, OffsetOption};
use raftmq_remoting::codes::response;
use raftmq_remoting::header::{ORDERLY_REVIVE_QUEUE, PopLiteHeader, PopResponse};
use raftmq_remoting::{Command, fastjson};

use crate::group::group_context::GroupContext;
use crate::network::channel::Channel;
use crate::remoting::handlers::child_records::ReadFrom;
use crate::remoting::handlers::pop::{duration_of, message_count, pop_or_refuse, write_popped};
use crate::reply::{HandlerResult, Refusal, Reply};

/// Handles request 200070. If it succeeds, it has written the answer itself.
pub(crate) async fn pop(
    context: Arc<GroupContext>,
    channel: Arc<Channel>,
    command: Command,
) -> HandlerResult {
    let header = PopLiteHeader::decode(&command)?;
    if !(1..=CLIENT_ID_LEN_MAX).contains(&header.client_id.len()) {
        return Err(Error::ClientId(header.client_id.len()).into());
    }
    let watched = channel.clone();
    let receive = Receive {
        group: header.consumer_group,
        topic: header.topic,
        queue_id: None,
        is_lite: true,
        filter: Filter::All,
        denied: DeniedTopics::default(),
        max_messages: message_count(header.max_msg_num)?,
        invisible: duration_of("invisibleTime", header.invisible_time)?,
        wait: duration_of("pollTime", header.poll_time.max(0))?,
        start: StartAt::First,
        is_orderly: true,
        attempt_id: attempt_number(header.attempt_id.as_deref()),
        client_id: Some(header.client_id),
        ends_with_client: false,
        is_abandoned: Box::new(move || watched.is_closed()),
    };
    let popped = pop_or_refuse(&context, &channel, receive).await?;
    let fields = PopResponse {
        pop_time: popped.popped_ms,
        invisible_time: header.invisible_time,
        revive_queue_id: ORDERLY_REVIVE_QUEUE,
        order_counts: Some(earlier_attempts(&popped)),
        ..PopResponse::default()
    };
    let answer = Command::response_to(&command, response::SUCCESS).with_ext(fields.to_ext());
    write_popped(&context, &channel, &answer, popped, Some(ReadFrom::LiteTopics)).await
}

fn earlier_attempts(popped: &Popped) -> String {
    let messages = popped.batches.iter().flat_map(|batch| &batch.messages);
    messages.map(|(_, attempts)| attempts.to_string()).collect::<Vec<_>>().join(";")
}

/// Handles request 200071. Its entries take effect in order, up to the first one that is refused.
pub(crate) async fn subscribe(context: &GroupContext, command: &Command) -> HandlerResult {
    let LiteSubscriptionRequest { subscription_set } =
        fastjson::parse(&command.body).map_err(|error| Refusal::error(format!("subscriptions: {error}")))?;
    if subscription_set.is_empty() {
        return Err(Refusal::invalid_parameter("subscriptionSet is empty: add an entry"));
    }
    for entry in subscription_set {
        let LiteSubscriptionData { action, client_id, group, topic, lite_topic_set, offset_option } = entry;
        let (change, names) = match action.as_str() {
            "PARTIAL_ADD" => (
                SubscriptionChange::Add(offset_option.as_ref().map_or(Ok(None), position_of)?),
                lite_topic_set,
            ),
            "PARTIAL_REMOVE" => (SubscriptionChange::Remove, lite_topic_set),
            "COMPLETE_ADD" => (SubscriptionChange::Replace, lite_topic_set),
            "COMPLETE_REMOVE" => (SubscriptionChange::Replace, Vec::new()),
            _ => {
                return Err(Refusal::invalid_parameter(
                    "the action must be PARTIAL_ADD, PARTIAL_REMOVE, COMPLETE_ADD or COMPLETE_REMOVE",
                ));
            }
        };
        context.subscribe_lite(&Subscriber { group, parent: topic, client_id }, change, &names).await?;
    }
    Reply::empty()
}

/// Returns `None` if the group stays at its offset.
fn position_of(option: &OffsetOption) -> Result<Option<ChildPosition>, Refusal> {
    match (option.kind.as_str(), option.value) {
        ("POLICY", 0) => Ok(None),
        ("POLICY", 1) => Ok(Some(ChildPosition::FIRST)),
        ("POLICY", 2) => Ok(Some(ChildPosition::END)),
        ("OFFSET", offset @ 0..) => Ok(Some(ChildPosition::Offset(offset.cast_unsigned()))),
        ("TAIL_N", count @ 0..) => Ok(Some(ChildPosition::Back(count.cast_unsigned()))),
        ("TIMESTAMP", ms) => Ok(Some(ChildPosition::Time(ms))),
        _ => Err(Refusal::invalid_parameter(
            "an offset option must be a POLICY from 0 to 2, an OFFSET or TAIL_N of 0 or more, or a \
             TIMESTAMP",
        )),
    }
}
