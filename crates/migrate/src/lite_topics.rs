//! Accounts for the lite topics of a parent, in whose queues their consumers have no offsets.

use std::collections::BTreeSet;

use raftmq_remoting::body::ConsumeStats;
use raftmq_remoting::codes::request;

use crate::cluster::command;
use crate::findings::Findings;
use crate::migration::Migration;
use crate::profile::is_bound;
use crate::queues::length;

impl Migration<'_> {
    pub(crate) async fn bound_groups(&self, broker: &str, parent: &str) -> anyhow::Result<BTreeSet<String>> {
        let mut groups = self.cluster.groups(broker).await?;
        groups.retain(|_, group| is_bound(group, parent));
        Ok(groups.into_keys().collect())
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
            let fields = [("consumerGroup", group.as_str()), ("topicList", parent)];
            let stats: ConsumeStats =
                self.cluster.ask(broker, command(request::GET_CONSUME_STATS, fields)).await?;
            let backlog: u64 =
                stats.offset_table.values().map(|own| length(own.consumer_offset..own.broker_offset)).sum();
            if backlog > 0 {
                findings.wait(format!(
                    "{group} has a backlog of {backlog} in lite topics of {parent} on {broker}; if it is out \
                     of use, add --ignore-group {group}"
                ));
            }
            sum += backlog;
        }
        Ok(Some(sum))
    }
}
