//! The findings that no broker group can report: about nodes without a member, and about the running change.

use futures_util::future::join_all;
use raftmq_api::{Broker, Finding, FindingName, MemberState, Severity, tr};

use super::first_group::answers;
use crate::layout::Layout;
use crate::node::Node;

/// A change that has run for this long is reported even if all nodes are up. Most take two minutes.
const LONG_CHANGE_MS: u64 = 600_000;

/// The nodes that have a member of one of the `brokers` are left out, because that broker group reports them.
pub async fn layout_findings(own: &Node, brokers: &[Broker]) -> Vec<Finding> {
    let Some(layout) = own.layout() else { return Vec::new() };
    let members = || brokers.iter().flat_map(|broker| &broker.members);
    let mut probes = Vec::new();
    for (&node, record) in &layout.nodes {
        if node != own.node_id && members().all(|member| member.node != node) {
            probes.push(async move { (!answers(own, record).await).then_some(node) });
        }
    }
    let of_node = |node: u64| {
        Finding::new(
            FindingName::NodeDown,
            Severity::Warning,
            tr!("finding-node-down", node),
            tr!("finding-node-down-remedy", node),
        )
    };
    let silent: Vec<_> = join_all(probes).await.into_iter().flatten().collect();
    let lacks_node = !silent.is_empty() || members().any(|member| member.state == MemberState::Absent);
    silent.into_iter().map(of_node).chain(of_change(&layout, lacks_node, own.world.clock.now_ms())).collect()
}

fn of_change(layout: &Layout, lacks_node: bool, now_ms: i64) -> Option<Finding> {
    // The id of a change is the time of its start.
    let change = layout
        .running_change()
        .filter(|change| lacks_node || now_ms.cast_unsigned() > change.id + LONG_CHANGE_MS)?;
    let reason = change.steps.iter().find_map(|step| step.waits_for.as_ref())?;
    Some(Finding::new(
        FindingName::ChangeWaiting,
        Severity::Warning,
        tr!("finding-change-waiting", title = change.title, reason),
        tr!("finding-change-waiting-remedy"),
    ))
}
