//! Moves an old C++ consumer back to its consumer group's offset when its send-backs may have been lost.
//!
//! Up to 1.2.4 that client goes on after a failed send-back, even one that never reached a broker. So the broker believes its
//! position in a queue only after it has pulled from the stored offset over the same channel. A new connection and a new leader
//! both mean a new channel.

use raftmq_broker::clients::ConsumeType;
use raftmq_remoting::Command;
use raftmq_remoting::header::{PullHeader, pull_flag};
use raftmq_world::hash::hash_of;

use crate::group::group_context::GroupContext;
use crate::limits::RESUMED_QUEUES_MAX;
use crate::network::channel::Channel;
use crate::remoting::hand_backs::is_old_cpp;

/// The position of a consumer that may have dropped failed messages.
pub(super) struct DoubtedPosition<'a> {
    channel: &'a Channel,
    /// The hash of the consumer group and the queue.
    queue: u64,
    stored: Option<u64>,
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
        if !is_old_cpp(command) {
            return None;
        }
        let queue = hash_of((group, topic, queue_id));
        let broker = &context.broker;
        if channel.resumed_queues.lock().contains(&queue)
            || broker.clients().consume_settings(group).is_some_and(|own| own.kind == ConsumeType::Actively)
            || broker.locks().has_locks(group)
        {
            return None;
        }
        Some(Self { channel, queue, stored: broker.offsets().get(group, topic, queue_id.try_into().ok()?) })
    }

    /// Returns true if a commit of this offset could pass a dropped message.
    pub(super) fn may_skip(&self, committed: u64) -> bool {
        self.stored.is_some_and(|stored| committed > stored)
    }

    /// Returns the offset to which the consumer has to go back, or `None` if its pull can proceed.
    pub(super) fn check_pull(self, pull: &PullHeader<'_>) -> Option<i64> {
        match self.stored.map(u64::cast_signed).filter(|stored| *stored < pull.queue_offset) {
            // Only a push consumer that shares its queues commits with its pulls.
            Some(stored) => (pull.sys_flag & pull_flag::COMMIT_OFFSET != 0).then_some(stored),
            None => {
                let mut resumed = self.channel.resumed_queues.lock();
                if resumed.len() >= RESUMED_QUEUES_MAX {
                    resumed.clear();
                }
                resumed.insert(self.queue);
                None
            }
        }
    }
}
