//! Passes each action of an operator to the part of a member that executes it.

use raftmq_api::{Problem, ProblemKind, Request};
use raftmq_cluster::records::Reach;
use serde::Serialize;
use serde_json::{Value, json};

use super::local::LocalMember;

pub(super) fn json_of(result: Result<impl Serialize, Problem>) -> Result<Value, Problem> {
    result.map(|output| json!(output))
}

impl LocalMember {
    pub(super) async fn act(&self, request: Request, reach: Reach) -> Result<Value, Problem> {
        // Only the leader knows for sure whether something exists. Any member knows that it lacks a key.
        if !matches!(request, Request::PutUser(_) | Request::DeleteUser(_) | Request::ImportUsers(_)) {
            self.leadership()?;
        }
        match request {
            Request::SetMember(change) => json_of(self.set_member(&change).await),
            Request::TransferLeadership(to) => json_of(self.transfer_leadership(to.node).await),
            Request::FinishUpgrade(_) => json_of(self.finish_upgrade().await),
            Request::TakeOverArchive(_) => json_of(self.take_over_archive().await),
            Request::StepDown(from) => json_of(self.step_down(from.node).await),
            Request::CreateTopic(new) => json_of(self.create_topic(new).await),
            Request::ChangeTopic(change) => json_of(self.change_topic(change).await),
            Request::DeleteTopic(old) => json_of(self.delete_topic(&old).await),
            Request::CreateGroup(new) => json_of(self.create_group(&new).await),
            Request::ChangeGroup(change) => json_of(self.change_group(&change).await),
            Request::DeleteGroup(old) => json_of(self.delete_group(&old.group).await),
            Request::ResetOffsets(reset) => json_of(self.reset_offsets(reset).await),
            Request::CopyOffsets(copy) => json_of(self.copy_offsets(&copy).await),
            Request::DeleteOffsets(old) => json_of(Box::pin(self.delete_offsets(&old)).await),
            Request::ForgetStopped(old) => json_of(self.forget_stopped(&old.group).await),
            Request::DiscardDeferred(old) => json_of(self.discard_deferred(&old).await),
            Request::ResendMessage(resend) => json_of(self.commit_given_up(&resend).await),
            Request::ResendDeadLetters(resend) => json_of(self.resend_dead_letters(resend).await),
            Request::SkipMessage(skip) => json_of(Box::pin(self.skip_message(skip)).await),
            Request::RedeliverMessage(again) => json_of(Box::pin(self.redeliver_message(again)).await),
            Request::SetRequestMode(set) => json_of(self.set_request_mode(&set).await),
            Request::CancelDelayed(cancel) => json_of(self.cancel_delayed(cancel).await),
            Request::EndLease(end) => json_of(self.end_lease(end).await),
            Request::EndTransaction(end) => json_of(self.end_transaction(&end).await),
            Request::ChangeSetting(change) => json_of(self.change_setting(&change).await),
            Request::ImportUsers(import) => json_of(self.import_users(&import.plain_acl, reach).await),
            Request::CopyUsers(copy) => json_of(self.copy_users(&copy.from, reach).await),
            Request::PutUser(user) => json_of(self.put_user(&user, reach).await),
            Request::DeleteUser(old) => json_of(self.delete_user(&old, reach).await),
            other => Err(not_of_member(&other)),
        }
    }
}

pub(super) fn not_of_member(request: &Request) -> Problem {
    ProblemKind::Invalid.with(format!(
        "{} is an operation for the whole cluster, so it cannot be sent to a single member",
        request.spec().name
    ))
}
