//! [`ClusterGroups`]: the broker groups that share a first broker group. Others may have been founded separately, and share
//! only the name servers.

use std::collections::BTreeSet;

use crate::node::Node;

pub(crate) struct ClusterGroups {
    pub(crate) first_group: String,
    /// The other broker groups, without those that a change of the layout is still adding.
    pub(crate) followers: BTreeSet<String>,
    /// False while the nodes' settings place the broker groups.
    pub(crate) is_scaled: bool,
    pub(crate) has_others: bool,
}

impl ClusterGroups {
    pub(crate) fn of(node: &Node) -> Self {
        let layout = node.layout();
        let (first_group, mut followers): (_, BTreeSet<_>) = match &layout {
            Some(layout) => (layout.first_group.clone(), layout.followers()),
            None => (node.record.first_group.clone(), node.record.fixed_ports.keys().cloned().collect()),
        };
        followers.remove(&first_group);
        let has_others =
            layout.as_ref().map_or(!followers.is_empty(), |layout| layout.live_groups().count() > 1);
        Self { first_group, followers, is_scaled: layout.is_some(), has_others }
    }

    /// Returns true if other broker groups can serve while the first broker group is down.
    pub(crate) fn can_outlive_first_group(&self) -> bool {
        self.is_scaled && self.has_others
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = &str> {
        self.followers.iter().chain([&self.first_group]).map(String::as_str)
    }

    pub(crate) fn contains(&self, broker: &str) -> bool {
        self.all().any(|name| name == broker)
    }
}
