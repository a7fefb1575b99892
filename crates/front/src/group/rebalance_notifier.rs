//! Notifies the members of consumer groups that the membership has changed, so that they rebalance the queues.
//!
//! The first change is announced at once, and changes that follow shortly after are coalesced. Otherwise, when hundreds of
//! clients join together, each would get one notification for every other client.

use std::collections::BTreeSet;
use std::sync::Arc;

use parking_lot::Mutex;
use raftmq_broker::clients::ClientRegistry;
use raftmq_broker::state::{Deployment, Deployments, Groups};
use raftmq_remoting::Command;
use raftmq_remoting::codes::request;
use raftmq_remoting::command::language;
use raftmq_remoting::header::ConsumerGroupHeader;
use raftmq_world::hash::HashSet;
use tokio::sync::Notify;

use crate::limits::{
    REBALANCE_NOTIFICATION_INTERVAL, REBALANCE_NOTIFICATION_INTERVAL_PER_MEMBER,
    REBALANCE_NOTIFICATIONS_PER_TURN,
};
use crate::network::client_connection::ClientConnection;

/// Consumer groups whose members have to be notified.
pub(crate) struct RebalanceNotifier {
    pending_groups: Mutex<HashSet<String>>,
    group_added: Notify,
    groups_max: usize,
}

impl RebalanceNotifier {
    pub(crate) fn new(groups_max: usize) -> Self {
        Self { pending_groups: Mutex::default(), group_added: Notify::new(), groups_max }
    }

    /// Queues a notification for each group. Once `groups_max` groups are queued, further ones are ignored: consumers also check
    /// their group's membership themselves every 20 s.
    pub(crate) fn add_groups(&self, groups: impl IntoIterator<Item = String>) {
        let mut pending_groups = self.pending_groups.lock();
        for group in groups {
            if pending_groups.len() < self.groups_max {
                pending_groups.insert(group);
            }
        }
        if !pending_groups.is_empty() {
            self.group_added.notify_one();
        }
    }

    /// Queues a notification for each consumer group whose drained consumers change. Runs until the task is aborted.
    pub(crate) async fn follow_drains(&self, deployments: &Deployments) {
        let mut changes = deployments.subscribe();
        let mut known = BTreeSet::new();
        while changes.changed().await.is_ok() {
            let all = deployments.all();
            let of_group = |one: &Arc<Deployment>| {
                Vec::from_iter(one.drained.iter().map(|id| (one.group.clone(), id.clone())))
            };
            let present: BTreeSet<_> = all.iter().flat_map(of_group).collect();
            self.add_groups(present.symmetric_difference(&known).map(|(group, _)| group.clone()));
            known = present;
        }
    }

    /// Notifies the members of the consumer groups that `add_groups` queues. Runs until the task is aborted.
    pub(crate) async fn run_notifications(
        &self,
        settings: &Groups,
        clients: &ClientRegistry<ClientConnection>,
    ) {
        loop {
            self.group_added.notified().await;
            let groups = std::mem::take(&mut *self.pending_groups.lock());
            let mut notified = 0;
            for group in groups {
                notified += notify_members(settings, clients, group).await;
            }
            tokio::time::sleep(
                REBALANCE_NOTIFICATION_INTERVAL + REBALANCE_NOTIFICATION_INTERVAL_PER_MEMBER * notified,
            )
            .await;
        }
    }
}

/// Notifies the members of a group, unless the group's settings forbid that. Returns the number of notified members.
async fn notify_members(settings: &Groups, clients: &ClientRegistry<ClientConnection>, group: String) -> u32 {
    if settings.get(&group).is_some_and(|settings| !settings.notify_consumer_ids_changed) {
        return 0;
    }
    let members = clients.consumer_connections(&group);
    let ext = ConsumerGroupHeader { consumer_group: group }.to_ext();
    let mut notification = Command::request(request::NOTIFY_CONSUMER_IDS_CHANGED, ext).oneway();
    notification.language = language::JAVA;
    let mut notified = 0;
    // Clients that are connected to another broker of this Raft group are notified by that broker.
    for channel in members.iter().filter_map(|member| member.local_channel()) {
        channel.send_oneway(&mut notification);
        notified += 1;
        if notified % REBALANCE_NOTIFICATIONS_PER_TURN == 0 {
            tokio::task::yield_now().await;
        }
    }
    notified
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn pending_groups_are_unique_and_limited() {
        let notifier = RebalanceNotifier::new(2);
        notifier.add_groups([]);
        for group in ["a", "b", "a", "c"] {
            notifier.add_groups([group.to_owned()]);
        }
        // Returns at once, because `add_groups` has stored a wake-up although no task was waiting yet.
        notifier.group_added.notified().await;
        let mut waiting: Vec<_> = notifier.pending_groups.lock().iter().cloned().collect();
        waiting.sort_unstable();
        assert_eq!(waiting, ["a", "b"]);
    }
}
