//! Skips one message for a consumer group, or delivers one to it again.

use raftmq_api::*;
use raftmq_broker::consume::interventions::Skip;
use raftmq_broker::consume::owed::ConsumeState;
use raftmq_broker::produce::send::{RecordBuffer, SendError};
use raftmq_message::RecordView;
use raftmq_message::topic::dlq_topic;
use raftmq_store::LogSlice;

use super::dead_letters::problem_of_resend;
use super::local::{LocalMember, problem_of};

fn parsed(slice: &LogSlice) -> Result<RecordView<'_>, Problem> {
    RecordView::parse(slice).map_err(|error| ProblemKind::Failed.with(error))
}

impl LocalMember {
    /// The topic cannot be a light queue, because the rights to a message are those to its own topic.
    fn message_for(&self, group: &str, topic: &str, queue: u32, offset: u64) -> Result<LogSlice, Problem> {
        self.existing_group(group)?;
        self.existing_topic(topic)?;
        self.record(topic, queue, offset)
    }

    /// Returns the plan, and the sentences about its further consequences.
    fn plan_skip(&self, skip: &SkipMessage) -> Result<(Skip, Vec<String>), Problem> {
        let slice = self.message_for(&skip.group, &skip.topic, skip.queue, skip.offset)?;
        let message = parsed(&slice)?;
        // A base group stands for its lanes too.
        let is_lane = self.state().groups.is_lane(&skip.group);
        let holder = self.broker().holder_of(&skip.group, &message).filter(|_| !is_lane);
        let holder = holder.unwrap_or_else(|| skip.group.clone());
        let plan = self.broker().intervention(&holder).plan_skip(&message).map_err(problem_of)?;
        let mut notes = Vec::new();
        notes.extend((holder != skip.group).then(|| tr!("answer-skip-in-lane", lane = holder)));
        notes.extend(matches!(plan, Skip::Offset(_)).then(|| tr!("answer-skip-continuation")));
        Ok((plan, notes))
    }

    pub(super) fn preview_skip(&self, skip: &SkipMessage) -> Result<Vec<String>, Problem> {
        self.plan_skip(skip).map(|(_, notes)| notes)
    }

    pub(super) async fn skip_message(&self, skip: SkipMessage) -> Result<Vec<String>, Problem> {
        self.broker().replica().wait_until_visible().await;
        let named = skip.clone();
        let (plan, notes) = self.on_thread(move |member| member.plan_skip(&named)).await?;
        let SkipMessage { group, topic, queue, offset, .. } = skip;
        tracing::info!(group, topic, queue, offset, "an operator skips a message");
        if !self.broker().skip_message(plan).await.map_err(problem_of)? {
            return Err(ProblemKind::Refused.with(tr!("answer-skip-outdated", group)));
        }
        self.broker().replica().wait_until_visible().await;
        Ok(notes)
    }

    /// Appends the copy to `out`, and returns the sentences about further consequences.
    fn copy_for_group(
        &self,
        again: &RedeliverMessage,
        out: &mut RecordBuffer,
    ) -> Result<Vec<String>, Problem> {
        let RedeliverMessage { group, topic, queue, offset, .. } = again;
        let slice = self.message_for(group, topic, *queue, *offset)?;
        let message = parsed(&slice)?;
        self.check_resends_are_stored()?;
        self.broker().intervention(group).check_redelivery(&message).map_err(problem_of)?;
        match self.broker().send_encoder().resend(group, &message, out) {
            // The action creates the retry topic.
            Err(SendError::Missing(_)) if again.preview && self.state().groups.has(group) => {}
            Err(error) => return Err(problem_of_resend(error)),
            Ok(_) => {}
        }
        let is_owed = *topic != dlq_topic(group)
            && !matches!(
                self.broker().consume_state_of(group, &message),
                None | Some(ConsumeState::Passed | ConsumeState::Dead)
            );
        Ok(Vec::from_iter(is_owed.then(|| tr!("answer-redeliver-duplicate"))))
    }

    pub(super) fn preview_redelivery(&self, again: &RedeliverMessage) -> Result<Vec<String>, Problem> {
        self.copy_for_group(again, &mut RecordBuffer::default())
    }

    pub(super) async fn redeliver_message(&self, again: RedeliverMessage) -> Result<Vec<String>, Problem> {
        let replica = self.broker().replica();
        replica.wait_until_visible().await;
        self.open_retry_topic(&again.group).await?;
        let copy = move |member: &Self| {
            let mut records = RecordBuffer::default();
            member.copy_for_group(&again, &mut records).map(|notes| (records, notes))
        };
        let (records, notes) = self.on_thread(copy).await?;
        replica.store_messages(records.bytes, 1).await.map_err(problem_of)?;
        replica.wait_until_visible().await;
        Ok(notes)
    }
}
