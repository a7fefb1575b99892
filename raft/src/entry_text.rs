//! Describes the content of log entries for operators.

use std::sync::Arc;

use crate::state::member_identity::node_of;
use crate::tables::clock_doubts::ClockDoubts;
use crate::tables::desired_roles::DesiredRoles;
use crate::tables::members::Members;
use crate::tables::table::Tables;
use crate::types::decode_membership;

/// Turns commands and memberships into text. The text is for people, and may change between releases.
pub struct EntryText(Tables);

impl EntryText {
    /// Creates a describer for the commands of `tables`, and for those of this crate's own tables.
    pub fn new(tables: Tables) -> Self {
        let members = Arc::new(Members::new(0, tables.max_feature_level()));
        Self(tables.with(members).with(Arc::<DesiredRoles>::default()).with(Arc::<ClockDoubts>::default()))
    }

    /// Returns one text for each command of a change.
    pub fn commands(&self, change: &[u8]) -> Vec<String> {
        self.0.describe(change)
    }

    /// Returns the group and the nodes that the payload of a membership frame names.
    pub fn membership(payload: &[u8]) -> String {
        let (group, membership) = match decode_membership(payload) {
            Ok(decoded) => decoded,
            Err(problem) => return problem,
        };
        let nodes = membership.nodes().map(|(id, node)| {
            let role = if membership.voter_ids().any(|voter| voter == *id) { "voter" } else { "learner" };
            format!("{role} {} at {}", node_of(*id), node.addr)
        });
        let mut nodes: Vec<_> = nodes.collect();
        nodes.sort_unstable();
        format!("group {group}: {}", nodes.join(", "))
    }
}
