//! The table of all gRPC methods: which member serves each, which rights it needs, and its handler.

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use raftmq_access::Action::{self, Get, Pub, Sub, Update};
use raftmq_grpc::{Method, Request};

use super::call::{Call, CallResult, answer_ok};
use super::{lite, producing, pulling, receiving, routes};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ServedBy {
    Any,
    Leader,
}

/// The names in a request on which its caller needs a right.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Protected {
    /// The handler checks the names that it uses.
    Nothing,
    Topic,
    /// The group, if the request names one.
    Group,
    GroupAndTopic,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Traffic {
    None,
    Sends,
    /// The call waits for messages.
    Polls,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct MethodSpec {
    pub(super) served_by: ServedBy,
    pub(super) protected: Protected,
    /// The caller needs one of these actions.
    pub(super) actions: &'static [Action],
    /// Calls that carry messages count towards rate limits.
    pub(super) traffic: Traffic,
}

pub(super) fn spec_of(method: Method) -> MethodSpec {
    use Protected::{Group, GroupAndTopic, Nothing, Topic};
    use ServedBy::{Any, Leader};
    #[rustfmt::skip]
    let (served_by, protected, actions, traffic): (_, _, &[_], _) = match method {
        Method::QueryRoute                      => (Any,    Topic,         &[Pub, Sub, Get], Traffic::None),
        Method::QueryAssignment                 => (Any,    GroupAndTopic, &[Sub],           Traffic::None),
        Method::Heartbeat                       => (Any,    Group,         &[Sub],           Traffic::None),
        Method::Telemetry                       => (Any,    Nothing,       &[],              Traffic::None),
        Method::NotifyClientTermination         => (Any,    Nothing,       &[],              Traffic::None),
        Method::SendMessage                     => (Leader, Topic,         &[Pub],           Traffic::Sends),
        Method::EndTransaction                  => (Leader, Topic,         &[Pub],           Traffic::None),
        Method::RecallMessage                   => (Leader, Topic,         &[Pub],           Traffic::None),
        Method::ReceiveMessage                  => (Leader, GroupAndTopic, &[Sub],           Traffic::Polls),
        Method::AckMessage                      => (Leader, GroupAndTopic, &[Sub],           Traffic::None),
        Method::ChangeInvisibleDuration         => (Leader, GroupAndTopic, &[Sub],           Traffic::None),
        Method::ForwardMessageToDeadLetterQueue => (Leader, GroupAndTopic, &[Sub],           Traffic::None),
        Method::PullMessage                     => (Leader, GroupAndTopic, &[Sub],           Traffic::Polls),
        Method::UpdateOffset                    => (Leader, GroupAndTopic, &[Sub, Update],   Traffic::None),
        Method::GetOffset                       => (Leader, GroupAndTopic, &[Sub, Get],      Traffic::None),
        Method::QueryOffset                     => (Leader, Topic,         &[Pub, Sub, Get], Traffic::None),
        Method::SyncLiteSubscription            => (Leader, GroupAndTopic, &[Sub],           Traffic::None),
    };
    MethodSpec { served_by, protected, actions, traffic }
}

/// Runs the handler of a request whose caller has the rights for it. Each future is boxed, so that a waiting receive is not as large
/// as the largest of them.
pub(super) fn handle<'a>(call: &'a Call, request: &'a Request) -> BoxFuture<'a, CallResult> {
    let replica = &call.context.replica;
    if replica.is_returning() && !matches!(request, Request::QueryRoute(_) | Request::QueryAssignment(_)) {
        return replica.wait_for_return().then(|()| handle(call, request)).boxed();
    }
    let ready = |result| std::future::ready(result).boxed();
    match request {
        Request::QueryRoute(request) => routes::query_route(call, request).boxed(),
        Request::QueryAssignment(request) => routes::query_assignment(call, request).boxed(),
        // These only tell about their client, which `clients::record_call` has registered.
        Request::Heartbeat(_) | Request::Telemetry(_) | Request::NotifyClientTermination(_) => {
            ready(answer_ok())
        }
        Request::SendMessage(request) => producing::send(call, request).boxed(),
        Request::EndTransaction(request) => producing::end_transaction(call, request).boxed(),
        Request::RecallMessage(request) => producing::recall(call, request).boxed(),
        Request::ReceiveMessage(request) => receiving::receive(call, request).boxed(),
        Request::AckMessage(request) => receiving::acknowledge(call, request).boxed(),
        Request::ChangeInvisibleDuration(request) => receiving::change_invisible_time(call, request).boxed(),
        Request::ForwardMessageToDeadLetterQueue(request) => {
            receiving::make_dead_letter(call, request).boxed()
        }
        Request::PullMessage(request) => pulling::pull(call, request).boxed(),
        Request::UpdateOffset(request) => pulling::update_offset(call, request).boxed(),
        Request::GetOffset(request) => ready(pulling::get_offset(call, request)),
        Request::QueryOffset(request) => pulling::query_offset(call, request).boxed(),
        Request::SyncLiteSubscription(request) => lite::sync_subscription(call, request).boxed(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn document_has_the_row_of_every_method() {
        let document = include_str!("../../../../docs/reference/grpc.md");
        for method in Method::ALL {
            let MethodSpec { served_by, protected, actions, .. } = spec_of(*method);
            let actions = actions.iter().map(|action| format!("{action:?}")).collect::<Vec<_>>().join(" or ");
            let right = match protected {
                Protected::Nothing => "a login".to_owned(),
                Protected::Topic => format!("{actions} on the topic"),
                Protected::Group => format!("{actions} on the consumer group"),
                Protected::GroupAndTopic => format!("{actions} on the consumer group and the topic"),
            };
            let member = if served_by == ServedBy::Any { "any" } else { "leader" };
            let row = format!("| `{}` | {member} | {right} |", method.name());
            assert!(document.contains(&row), "docs/reference/grpc.md lacks {row}");
        }
    }
}
