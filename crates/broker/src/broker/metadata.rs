//! The operations on topics, consumer groups and settings that concern several parts of the broker.

use std::sync::Arc;

use raftmq_raft::{Purpose, Table};

use super::Broker;
use crate::clients::Connection;
use crate::consume::deploy_task::vacate_lane;
use crate::error::Error;
use crate::leader::{Entry, Leadership};
use crate::metadata::dynamic_config::DynamicConfig;
use crate::metadata::{GroupChange, RequestModeChange};
use crate::retain::deletion::{GroupDeletion, MissedDeletion, TopicDeletion};
use crate::retain::lane_deletion::check_deletion;
use crate::state::{Handover, HandoverCommand, Journal, JournalCommand, LayoutCommand, LayoutTable};

impl<C: Connection> Broker<C> {
    /// Deletes a topic or a light queue. Succeeds if there is none of this name.
    ///
    /// # Errors
    /// The topic holds pop retries that a consumer group is owed, or this member does not lead.
    pub async fn delete_topic(&self, deletion: TopicDeletion<'_>) -> Result<(), Error> {
        self.deletions.delete_topic(deletion).await
    }

    /// Removes the remaining messages of topics that do not exist any more.
    ///
    /// # Errors
    /// This member does not lead, or the log takes no change.
    pub async fn delete_remains_of_topics(&self) -> Result<(), Error> {
        self.deletions.delete_remains_of_topics().await
    }

    /// Lets all present messages of a topic expire, and keeps the topic.
    ///
    /// # Errors
    /// This member is not the leader, or the log takes no change.
    pub async fn empty_topic(&self, name: &str) -> Result<(), Error> {
        self.deletions.empty_topic(name).await
    }

    /// Deletes a consumer group. Succeeds if there is none of this name. A base group that loses its offsets ends its lanes,
    /// whose names stay reserved, so that their consumers do not create ordinary consumer groups.
    ///
    /// # Errors
    /// This member does not lead, or the log takes no change.
    pub async fn delete_group(&self, deletion: GroupDeletion<'_>) -> Result<(), Error> {
        Leadership::current(&self.replica)?;
        let lane_set = self.replica.state().lanes.lane_set_of(deletion.name);
        if let Some(lane_set) =
            lane_set.filter(|lane_set| lane_set.base == deletion.name && deletion.with_offsets)
        {
            for lane in lane_set.running_lanes().collect::<Vec<_>>() {
                Box::pin(self.consumer_groups.change_group(&GroupChange::lane_end(lane))).await?;
            }
        }
        let group = deletion.name;
        Box::pin(check_deletion(&self.deploy_task_parts(), group)).await?;
        self.deletions.delete_group(deletion, None).await?;
        self.clients.restart_subscriptions(group);
        Ok(())
    }

    /// Checks that a lane, or the consumer group that keeps its name, could be deleted now. Any other consumer group passes.
    ///
    /// # Errors
    /// The deletion would be refused, or this member does not lead.
    pub async fn check_lane_deletion(&self, name: &str) -> Result<(), Error> {
        Leadership::current(&self.replica)?;
        let groups = &self.replica.state().groups;
        match groups.is_lane(name) || groups.is_awaited_lane(name) {
            true => Box::pin(check_deletion(&self.deploy_task_parts(), name)).await,
            false => Ok(()),
        }
    }

    /// Removes what this broker group has stored in place of a lane that it has refused, and that was deleted at `deleted_ms`.
    ///
    /// # Errors
    /// This member does not lead, or the log takes no change.
    pub async fn forget_refused_lane(&self, name: &str, deleted_ms: i64) -> Result<(), Error> {
        if self.replica.state().groups.is_awaited_lane(name) {
            Box::pin(self.deletions.delete_group(GroupDeletion { name, with_offsets: true }, None)).await?;
        }
        self.consumer_groups.end_refused_isolation(name, deleted_ms).await
    }

    /// Deletes an ended lane that the rest of the cluster has deleted, without waiting for any consumers. Its base group gets its
    /// messages first. Does nothing to any other consumer group.
    ///
    /// # Errors
    /// The base group has no room for these messages, this member does not lead, or the log takes no change.
    pub async fn vacate_lane(&self, name: &str, missed: MissedDeletion) -> Result<(), Error> {
        let group = self.replica.state().groups.get(name);
        let Some(lane) = group.as_ref().and_then(|group| group.lane()).filter(|lane| lane.has_ended) else {
            return Ok(());
        };
        Box::pin(vacate_lane(&self.deploy_task_parts(), name, lane.base)).await?;
        self.deletions.delete_group(GroupDeletion { name, with_offsets: true }, Some(missed)).await?;
        self.clients.restart_subscriptions(name);
        Ok(())
    }

    /// Stores a consumer group's request mode. After a change to pull, its retries move ahead of its consumers.
    ///
    /// # Errors
    /// The change breaks a rule or a limit, or this member is not the leader.
    pub async fn set_request_mode(&self, change: RequestModeChange<'_>) -> Result<(), Error> {
        let was_pop = self.consumer_groups.request_mode(change.group, change.topic).is_pop;
        self.consumer_groups.set_request_mode(change).await?;
        if was_pop && !change.is_pop {
            self.retries.expect_pulls(change.group, change.topic);
        }
        Ok(())
    }

    /// Stores the layout of the cluster. Returns false if another change has come first. Full disks accept the change,
    /// because moving broker groups to other nodes is a way to free them.
    ///
    /// # Errors
    /// This member is not the leader, or an upgrade is not finished.
    pub async fn store_layout(&self, command: &LayoutCommand) -> Result<bool, Error> {
        self.write_despite_full_disks::<LayoutTable>(command).await
    }

    /// Changes the journal of the cluster. Full disks accept the change, because it may belong to a deletion.
    ///
    /// # Errors
    /// This member is not the leader, or an upgrade is not finished.
    pub async fn change_journal(&self, command: &JournalCommand) -> Result<(), Error> {
        self.write_despite_full_disks::<Journal>(command).await
    }

    /// Records a step of this broker group's retirement.
    ///
    /// # Errors
    /// This member is not the leader, or an upgrade is not finished.
    pub async fn change_handover(&self, command: &HandoverCommand) -> Result<(), Error> {
        self.write_despite_full_disks::<Handover>(command).await
    }

    async fn write_despite_full_disks<T: Table>(&self, command: &T::Command) -> Result<T::Outcome, Error> {
        let leadership = Leadership::current(&self.replica)?;
        leadership.write(Entry::command::<T>(Purpose::FreeingSpace, command)?).result_in_time::<T>().await
    }

    /// Returns the settings that are in force now.
    pub fn settings(&self) -> Arc<DynamicConfig> {
        self.dynamic_config.current()
    }

    /// Changes settings of the whole broker group, which go by RocketMQ's names.
    ///
    /// # Errors
    /// A name or value is invalid, or this member is not the leader. No setting is changed then.
    pub async fn change_settings(&self, changes: &[(&str, &str)]) -> Result<(), Error> {
        self.dynamic_config.change_settings(&self.replica, changes).await?;
        tracing::info!(settings = ?changes, "the broker group's settings have changed");
        Ok(())
    }
}
