//! Dispatches each request from a broker to the consumer or producer that it is meant for.
//!
//! A request for a consumer has the group's name in a header field. A transaction check has the producer group's name in a
//! property of the enclosed half message.

use std::sync::Arc;

use raftmq_message::RecordView;
use raftmq_message::properties::names;
use raftmq_remoting::Command;
use raftmq_remoting::codes::{request, response};

use crate::instance::ClientInstance;
use raftmq_remoting::PeerRequest;

/// Passes a broker's request to the consumer or producer that it is for. Unsupported requests get an error response.
pub(crate) fn handle_broker_request(instance: &Arc<ClientInstance>, request: PeerRequest) {
    let code = request.command.code;
    let field = match code {
        request::CHECK_TRANSACTION_STATE => return check_transaction(instance, request),
        request::PUSH_REPLY_MESSAGE_TO_CLIENT => return instance.replies.deliver_reply(request),
        request::NOTIFY_CONSUMER_IDS_CHANGED
        | request::GET_CONSUMER_RUNNING_INFO
        | request::CONSUME_MESSAGE_DIRECTLY => "consumerGroup",
        request::RESET_CONSUMER_CLIENT_OFFSET | request::GET_CONSUMER_STATUS_FROM_CLIENT => "group",
        _ => {
            tracing::debug!(addr = request.addr(), code, "this client does not support a broker's request");
            let answer = Command::response_to(&request.command, response::REQUEST_CODE_NOT_SUPPORTED);
            return request.reply(answer.with_remark(format!("request code {code} is not supported")));
        }
    };
    let group = request.command.ext.get(field).unwrap_or_default().into_owned();
    let Some(member) = instance.member(&group) else {
        let answer = Command::response_to(&request.command, response::SYSTEM_ERROR);
        return request
            .reply(answer.with_remark(format!("this client has no consumer of the consumer group {group}")));
    };
    match code {
        request::NOTIFY_CONSUMER_IDS_CHANGED => member.rebalance_now(),
        _ => member.handle_request(request),
    }
}

/// Passes a transaction check on to the producer of the transaction's group.
fn check_transaction(instance: &Arc<ClientInstance>, request: PeerRequest) {
    let record = request.command.body.clone();
    let group = RecordView::parse(&record).ok().and_then(|record| record.property(names::PGROUP));
    match group.and_then(|group| instance.transaction_member(group)) {
        Some(member) => drop(tokio::spawn(member.check_transaction(record.clone(), request))),
        None => tracing::debug!(
            addr = request.addr(),
            group,
            "a broker checks a transaction of a producer group that has no producer in this client"
        ),
    }
}
