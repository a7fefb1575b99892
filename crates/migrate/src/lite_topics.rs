//! Accounts for the lite topics of a parent, in whose queues their consumers have no offsets.

use std::collections::BTreeSet;

use raftmq_remoting::body::ConsumeStats;
use raftmq_remoting::codes::request;

use crate::cluster::command;
use crate::findings::Findings;
use crate::migration::Migration;
use crate::profile::{is_bound, is_parent};
use crate::queues::length;

impl Migration<'_> {
    pub(crate) async fn bound_groups(&self, broker: &str, parent: &str) -> anyhow::Result<BTreeSet<String>> {
        let mut groups = self.cluster.groups(broker).await?;
        groups.retain(|_, group| is_bound(group, parent));
        Ok(groups.into_keys().collect())
    }

    /// Returns true if a consumer group reads a topic through its lite topics, and the broker tells its backlog there.
    pub(crate) async fn has_lite_backlog(
        &self,
        broker: &str,
        group: &str,
        topic: &str,
    ) -> anyhow::Result<bool> {
        Ok(self.topic_on(broker, topic).is_some_and(is_parent)
            && self.bound_groups(broker, topic).await?.contains(group)
            && self.cluster.profile(broker).await?.is_raftmq())
    }

    /// Returns the backlog of a bound consumer group on a RaftMQ broker.
    pub(crate) async fn lite_backlog(&self, broker: &str, group: &str, parent: &str) -> anyhow::Result<u64> {
        let fields = [("consumerGroup", group), ("topicList", parent)];
        let stats: ConsumeStats =
            self.cluster.ask(broker, command(request::GET_CONSUME_STATS, fields)).await?;
        Ok(stats.offset_table.values().map(|queue| length(queue.consumer_offset..queue.broker_offset)).sum())
    }

    /// Returns the backlog of the bound groups in a parent with messages; `None` if it is unknown.
    pub(crate) async fn count_lite_topics(
        &self,
        broker: &str,
        parent: &str,
        bound: &BTreeSet<String>,
        findings: &mut Findings,
    ) -> anyhow::Result<Option<u64>> {
        // No lag covers a lite topic to which a consumer will subscribe later.
        let text = format!("the lite topics of {parent} stay on {broker}; check that nobody needs them");
        findings.unknown(parent, text);
        if !self.cluster.profile(broker).await?.is_raftmq() {
            return Ok(None);
        }
        let mut sum = 0;
        for group in bound - &self.record.ignored_groups {
            let backlog = self.lite_backlog(broker, &group, parent).await?;
            if backlog > 0 {
                findings.wait(format!(
                    "{group} has a backlog of {backlog} in lite topics of {parent} on {broker}; if \
                         this consumer group is no longer used, add --ignore-group {group}"
                ));
            }
            sum += backlog;
        }
        Ok(Some(sum))
    }
}
