//! The labels of the buttons that confirm actions. Each says what its button does.

use raftmq_api::text::{counted, one_line};
use raftmq_api::*;

pub(crate) fn label_of_reset(preview: &Reset) -> String {
    match preview {
        Reset { skipped: count @ 1.., .. } => tr!("ui-confirm-skip", messages = counted(*count, "message")),
        Reset { repeated: count @ 1.., .. } => {
            tr!("ui-confirm-repeat", messages = counted(*count, "message"))
        }
        _ => tr!("ui-reset-offsets"),
    }
}

pub(crate) fn label_of(action: &Request) -> String {
    let of_node = |verb: String, node: u64| format!("{verb} {}", tr!("cell-node", node));
    one_line(match action {
        Request::CreateTopic(CreateTopic { topic: name, .. })
        | Request::CreateGroup(CreateGroup { group: name, .. })
        | Request::AddBroker(AddBroker { broker: name, .. })
        | Request::PutUser(PutUser { name, create: true, .. }) => tr!("ui-confirm-create", name),
        Request::ChangeGroup(ChangeGroup { end_lane: true, .. }) => tr!("ui-end-lane"),
        Request::ChangeTopic(ChangeTopic { topic: name, .. })
        | Request::ChangeGroup(ChangeGroup { group: name, .. })
        | Request::SetRequestMode(SetRequestMode { group: name, .. })
        | Request::ChangeSetting(ChangeSetting { key: name, .. })
        | Request::PutUser(PutUser { name, .. }) => tr!("ui-confirm-change", name),
        Request::DeleteTopic(DeleteTopic { topic: name, .. })
        | Request::DeleteGroup(DeleteGroup { group: name, .. })
        | Request::DeleteUser(DeleteUser { name, .. }) => tr!("ui-confirm-delete", name),
        Request::SendMessage(new) => tr!("ui-confirm-send", topic = new.topic),
        Request::ResendMessage(_) | Request::RedeliverMessage(_) => {
            tr!("ui-confirm-repeat", messages = counted(1, "message"))
        }
        Request::SkipMessage(_) => tr!("ui-confirm-skip", messages = counted(1, "message")),
        Request::ResendDeadLetters(ResendDeadLetters { containing: Some(_), .. }) => {
            tr!("ui-resend-all-matching")
        }
        Request::ResendDeadLetters(ResendDeadLetters { all: true, .. }) => tr!("ui-resend-all"),
        Request::ResendDeadLetters(resend) => {
            tr!("ui-confirm-resend", dead_letters = counted(resend.positions.len() as u64, "dead letter"))
        }
        Request::CancelDelayed(CancelDelayed { id: Some(_), .. }) => tr!("ui-confirm-cancel-message"),
        Request::CancelDelayed(_) => tr!("ui-cancel-delayed-messages"),
        Request::CopyOffsets(_) => tr!("ui-copy-offsets"),
        Request::DeleteOffsets(_) => tr!("ui-delete-offsets"),
        Request::DiscardDeferred(_) => tr!("ui-discard-deferred-messages"),
        Request::ForgetStopped(_) => tr!("ui-forget-stopped"),
        Request::EndLease(EndLease { end: LeaseEnd::Release, .. }) => tr!("ui-release"),
        Request::EndLease(_) => tr!("ui-acknowledge"),
        Request::EndTransaction(EndTransaction { end: TransactionEnd::Commit, .. }) => tr!("ui-commit"),
        Request::EndTransaction(_) => tr!("ui-roll-back"),
        Request::SetMember(SetMember { role: MemberRole::Removed, node, .. }) => {
            of_node(tr!("ui-remove"), *node)
        }
        Request::SetMember(SetMember { replaces: Some(_), .. }) => tr!("ui-replace-member"),
        Request::SetMember(SetMember { node, role, .. }) => {
            tr!("ui-confirm-role", node, role = text::word_of(role))
        }
        Request::TransferLeadership(_) => tr!("ui-make-leader"),
        Request::StepDown(from) => of_node(tr!("ui-move-leadership-off"), from.node),
        Request::DecommissionNode(old) => of_node(tr!("ui-decommission"), old.node),
        Request::RetireBroker(old) => format!("{} {}", tr!("ui-retire"), old.broker),
        Request::ResizeTopic(_) => tr!("ui-resize-topic"),
        Request::SpreadTopic(_) => tr!("ui-spread-topic"),
        Request::Rebalance(_) => tr!("ui-rebalance"),
        Request::CancelLayoutChange(_) => tr!("ui-cancel-change"),
        Request::TakeOverArchive(_) => tr!("ui-take-over-archive"),
        // No page offers the remaining actions.
        _ => tr!("ui-confirm"),
    })
}
