//! Handles subscriptions to lite topics, and checks that a consumer is of the kind that its group needs.

use raftmq_broker::consume::lite::{ChildPosition, SubscriptionChange};
use raftmq_broker::state::Subscriber;
use raftmq_broker::{ChildError, Error};
use raftmq_grpc::name_of;
use raftmq_grpc::pb::offset_option::{Policy, Position};
use raftmq_grpc::pb::{self, ClientType, Code, LiteSubscriptionAction};

use super::call::{Call, CallResult, answer_ok};
use super::failure::Failure;
use super::lite_relay::{CHECK_LANGUAGE, ORDER_LANGUAGE, relay, take_turn};

pub(super) async fn sync_subscription(call: &Call, request: &pb::SyncLiteSubscriptionRequest) -> CallResult {
    let names = request.lite_topic_set.as_slice();
    let position = request.offset_option.and_then(|option| option.position);
    let (change, names) = match LiteSubscriptionAction::try_from(request.action) {
        Ok(LiteSubscriptionAction::PartialAdd) => {
            (SubscriptionChange::Add(position.map_or(Ok(None), position_of)?), names)
        }
        Ok(LiteSubscriptionAction::PartialRemove) => (SubscriptionChange::Remove, names),
        Ok(LiteSubscriptionAction::CompleteAdd) => (SubscriptionChange::Replace, names),
        Ok(LiteSubscriptionAction::CompleteRemove) => (SubscriptionChange::Replace, &names[..0]),
        Err(unknown) => return Err(Failure::new(Code::BadRequest, format!("the action has an {unknown}"))),
    };
    let subscriber = Subscriber {
        group: name_of(&request.group).to_owned(),
        parent: name_of(&request.topic).to_owned(),
        client_id: call.metadata.client_id.clone(),
    };
    if call.metadata.language == CHECK_LANGUAGE {
        call.context.broker.check_lite_subscription(&subscriber, change, names)?;
    } else if call.metadata.language == ORDER_LANGUAGE {
        let _turn = take_turn(call, &subscriber.group).await;
        call.context.subscribe_lite(&subscriber, change, names).await?;
        return Box::pin(relay(call, request, answer_ok())).await;
    } else {
        call.context.subscribe_lite(&subscriber, change, names).await?;
    }
    answer_ok()
}

/// Returns `None` if the group stays at its offset.
fn position_of(position: Position) -> Result<Option<ChildPosition>, Failure> {
    let illegal = || {
        Failure::new(Code::IllegalOffset, "an offset option must be LAST, MIN, MAX or a number of 0 or more")
    };
    let count = |number: i64| u64::try_from(number).map_err(|_| illegal());
    Ok(match position {
        Position::Policy(policy) => match Policy::try_from(policy).map_err(|_| illegal())? {
            Policy::Last => None,
            Policy::Min => Some(ChildPosition::FIRST),
            Policy::Max => Some(ChildPosition::END),
        },
        Position::Offset(offset) => Some(ChildPosition::Offset(count(offset)?)),
        Position::TailN(back) => Some(ChildPosition::Back(count(back)?)),
        Position::Timestamp(ms) => Some(ChildPosition::Time(ms)),
    })
}

/// A lite consumer creates no group, as that would not be bound.
pub(super) fn check_consumer<'a>(
    call: &Call,
    group: &str,
    client_type: ClientType,
    mut topics: impl Iterator<Item = &'a str>,
) -> Result<(), Error> {
    let is_lite = matches!(client_type, ClientType::LitePushConsumer | ClientType::LiteSimpleConsumer);
    let Some(group) = call.context.state.groups.get(group) else {
        return if is_lite { Err(Error::NoGroup(group.chars().take(256).collect())) } else { Ok(()) };
    };
    let refusal = match group.lite() {
        None if is_lite => ChildError::Unbound(group.name.clone()),
        Some(_) if !is_lite => ChildError::Bound(group.name.clone()),
        Some(lite) if topics.any(|topic| topic != lite.parent) => {
            ChildError::OtherParent { group: group.name.clone(), parent: lite.parent.to_owned() }
        }
        _ => return Ok(()),
    };
    Err(refusal.into())
}
