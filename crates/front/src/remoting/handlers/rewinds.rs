//! Moves an old C++ consumer back to its consumer group's offset when its send-backs may have been lost.
//!
//! Up to 1.2.4 that client goes on after a failed send-back, even one that never reached a broker. So the broker believes its
//! position in a queue only after it has pulled from the stored offset over the same channel, and only until the Raft term ends
//! or it pulls over another channel. The client addresses a send-back to the store host in its message, so that has to be the
//! address from which it pulls.
//!
//! The messages up to its former position come again as retries. The client tracks messages by their offsets, so the end of a
//! first delivery would also commit a second one from the same queue.

use raftmq_broker::clients::{ConsumeSettings, ConsumeType, MessageModel};
use raftmq_broker::consume::old_offsets::Requester;
use raftmq_remoting::Command;
use raftmq_remoting::header::{PullHeader, pull_flag};

use crate::group::group_context::GroupContext;
use crate::network::channel::Channel;
use crate::network::resumed_queues::{Belief, QueueKey};

/// The position of a consumer that may have dropped failed messages.
pub(super) struct DoubtedPosition<'a> {
    channel: &'a Channel,
    queue: QueueKey,
    stored: Option<u64>,
    /// `None` until the consumer has registered.
    settings: Option<ConsumeSettings>,
}

impl<'a> DoubtedPosition<'a> {
    /// Returns `None` if the sender's position can be believed. Pull consumers and orderly consumers send nothing back.
    pub(super) fn of(
        context: &GroupContext,
        channel: &'a Channel,
        command: &Command,
        group: &str,
        topic: &str,
        queue_id: i32,
    ) -> Option<Self> {
        if !command.is_from_old_cpp() {
            return None;
        }
        let queue = QueueKey::new(group, topic, queue_id);
        let broker = &context.broker;
        let queue_id = queue_id.try_into().ok()?;
        let mut stored = broker.offsets().get(group, topic, queue_id);
        channel.resumed_queues.lock().enter_term(context.replica.role().term);
        let belief = channel.resumed_queues.lock().judge(queue, stored, context.process.uptime_ms());
        match belief {
            Belief::Believed => return None,
            Belief::UndoneTo(offset) if context.is_leader() => {
                stored = Some(offset);
                if let Err(error) =
                    broker.commit_offset(Requester::Member, channel.id, group, topic, queue_id, offset)
                {
                    tracing::debug!(group, topic, %error, "the last commits of an old C++ consumer cannot be undone");
                }
            }
            Belief::Doubted | Belief::UndoneTo(_) => {}
        }
        let settings = broker.clients().consume_settings(group);
        if settings.is_some_and(|own| own.kind == ConsumeType::Actively) || broker.locks().has_locks(group) {
            return None;
        }
        Some(Self { channel, queue, stored, settings })
    }

    /// Returns true if a commit of this offset could pass a dropped message, or return to messages that were repeated already.
    pub(super) fn rejects(&self, committed: u64) -> bool {
        self.stored.is_some_and(|stored| committed != stored)
    }

    /// Returns the offset to which the consumer has to go back, or `None` if its pull can proceed. The first pull in a queue
    /// is made to commit its own start, so that there is an offset to go back to.
    pub(super) fn check_pull(self, context: &GroupContext, pull: &mut PullHeader<'_>) -> Option<i64> {
        let model = self.settings.map(|own| own.model);
        let may_share_queues = model.is_none_or(|model| model == MessageModel::Clustering);
        if may_share_queues
            && self.channel.resumed_queues.lock().take_over(self.queue, context.process.uptime_ms())
        {
            // The consumer can return to an earlier connection, which knows nothing of the messages that it drops on this one.
            for channel in context.connections.of_host(self.channel.peer.ip()) {
                channel.resumed_queues.lock().forget(self.queue);
            }
        }
        if self.stored.is_none() && model == Some(MessageModel::Clustering) {
            pull.sys_flag |= pull_flag::COMMIT_OFFSET;
            pull.commit_offset = pull.queue_offset;
        }
        match self.stored.map(u64::cast_signed).filter(|stored| *stored < pull.queue_offset) {
            // Only a push consumer that shares its queues commits with its pulls.
            Some(_) if pull.sys_flag & pull_flag::COMMIT_OFFSET == 0 => None,
            Some(stored) => {
                self.channel.resumed_queues.lock().rewind(self.queue, pull.queue_offset.cast_unsigned());
                Some(stored)
            }
            None => {
                let is_first = self.channel.resumed_queues.lock().resume(self.queue);
                if is_first && may_share_queues {
                    tracing::warn!(
                        event = "outdated-client", client = %self.channel.peer, group = %pull.consumer_group,
                        "a push consumer of the C++ client up to 1.2.4, or of the Python package rocketmq, can drop failed \
                         messages without telling any broker: upgrade the client"
                    );
                }
                None
            }
        }
    }
}

/// Returns the position from which the consumer was sent back, or 0 if an earlier pull has reached it again.
pub(super) fn former_position(channel: &Channel, pull: &PullHeader<'_>) -> Option<u64> {
    let queue = QueueKey::new(&pull.consumer_group, &pull.topic, pull.queue_id);
    channel.resumed_queues.lock().advance(queue, pull.queue_offset.try_into().ok()?)
}

/// Returns true if a consumer was sent back in a queue, and this commit may be about its first deliveries.
pub(super) fn is_of_first_deliveries(
    channel: &Channel,
    queue: QueueKey,
    goes_back: impl FnOnce() -> bool,
) -> bool {
    let former = channel.resumed_queues.lock().former(queue);
    former.is_some_and(|former| former > 0 || goes_back())
}
