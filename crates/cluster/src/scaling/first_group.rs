//! Reads and stores the layout, and asks the broker groups and the nodes for their state.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use raftmq_api::{Problem, ProblemKind};
use raftmq_broker::state::LayoutTable;
use serde::de::DeserializeOwned;
use tokio::time::{Instant, sleep, timeout};

use crate::brokers::{Brokers, Directory, RemoteMember};
use crate::call::{Call, LayoutAnswer};
use crate::layout::{ClusterState, Layout, Membership, Memberships, NodeRecord, Seat};
use crate::node::Node;

/// A change is planned again for this long if another change or an election gets in its way.
const RETRY_TIME: Duration = Duration::from_secs(4);
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// A node that does not accept a connection within this time counts as down.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// The broker group that keeps the layout, as this node reaches it.
pub struct FirstGroup<'a> {
    pub(super) brokers: &'a Brokers,
    pub(super) directory: Directory,
    pub(super) name: String,
}

impl<'a> FirstGroup<'a> {
    /// The node's settings name the first broker group, unless a layout names another one.
    pub async fn find(brokers: &'a Brokers) -> Self {
        let node = &brokers.node;
        let name = node
            .layout()
            .map_or_else(|| node.record.first_group.clone(), |layout| layout.first_group.clone());
        Self::named(brokers, name).await
    }

    pub(super) async fn named(brokers: &'a Brokers, name: String) -> Self {
        Self { brokers, directory: brokers.latest_directory().await, name }
    }

    pub(super) fn node(&self) -> &Node {
        &self.brokers.node
    }

    pub(super) async fn call<T: DeserializeOwned>(&self, broker: &str, call: &Call) -> Result<T, Problem> {
        self.brokers.call(&self.directory, broker, call).await
    }

    /// Returns the layout as the first broker group's leader has it.
    pub(super) async fn read(&self) -> Result<Option<Layout>, Problem> {
        let call = Call::Layout { needs_leader: true, known_kv: None };
        Ok(self.call::<LayoutAnswer>(&self.name, &call).await?.layout)
    }

    /// Returns this node's copy of the layout, which is brought up to date first if the first broker group has a leader.
    pub async fn newest_layout(brokers: &'a Brokers) -> Option<Arc<Layout>> {
        let node = &brokers.node;
        if node.layout().is_some()
            && let Ok(Some(layout)) = Self::find(brokers).await.read().await
        {
            node.publish_layout(layout);
        }
        node.layout()
    }

    /// Returns the revision that follows the one of `layout`.
    pub(super) fn next_revision(&self, layout: &Layout) -> u64 {
        self.node().world.clock.now_ms().max(0).cast_unsigned().max(layout.revision + 1)
    }

    /// Stores a changed layout, which still has the revision that was read. Returns the stored layout.
    ///
    /// # Errors
    /// Another change has come first, which counts as [`ProblemKind::Unavailable`], or the first broker group has no leader.
    pub(super) async fn store(&self, changed: Layout) -> Result<Layout, Problem> {
        let expected = changed.revision;
        let layout = Layout { revision: self.next_revision(&changed), ..changed };
        if !self.call(&self.name, &Call::StoreLayout { expected, layout: Box::new(layout.clone()) }).await? {
            return Err(ProblemKind::Unavailable.with(
                "cannot store the change, because the layout is being changed by another request: try \
                 again",
            ));
        }
        Ok(layout)
    }

    /// Asks the leaders of these broker groups for their members.
    pub(super) async fn memberships(&self, brokers: BTreeSet<&str>) -> Memberships {
        let ask =
            async |broker: &str| Some((broker.to_owned(), self.call(broker, &Call::Membership).await.ok()?));
        join_all(brokers.into_iter().map(ask)).await.into_iter().flatten().collect()
    }

    /// Asks the broker groups of a layout, and those that only the name servers know.
    pub(super) async fn all_memberships(&self, layout: &Layout) -> Memberships {
        let names = layout.live_groups().map(|(name, _)| name).chain(self.directory.addresses.keys());
        self.memberships(names.map(String::as_str).collect()).await
    }

    /// Completes a layout with what the broker groups and the nodes report now. If the cluster has no layout yet, this
    /// makes the first one.
    pub(super) async fn cluster_state(&self, stored: Option<Layout>) -> ClusterState {
        let mut layout = stored.unwrap_or_else(|| Layout {
            first_group: self.name.clone(),
            follows_settings: true,
            ..Layout::default()
        });
        // The settings may have changed, so such a layout only stands in for the nodes that do not answer.
        let mut earlier = BTreeMap::new();
        if layout.follows_settings {
            earlier = std::mem::take(&mut layout.nodes);
            layout.groups.clear();
        }
        let memberships = self.all_memberships(&layout).await;
        if let Some(first_group) = memberships.get(&self.name) {
            layout.first_group_id.clone_from(&first_group.group_id);
            let is_known = |node| layout.nodes.contains_key(node) || layout.former_nodes.contains_key(node);
            let unknown = first_group.seats.iter().filter(|(node, seat)| seat.is_online && !is_known(*node));
            let records = join_all(unknown.map(|(node, seat)| self.record_of(*node, seat))).await;
            earlier.retain(|node, record| {
                first_group.seats.get(node).is_some_and(|seat| seat.raft == record.raft)
            });
            layout.nodes.append(&mut earlier);
            layout.nodes.extend(records.into_iter().flatten());
        }
        if layout.running_change().is_none() {
            layout.follow(&memberships);
        }
        let probes = layout.nodes.iter().map(async |(node, record)| {
            let is_online = |membership: &Membership| membership.is_online(*node);
            let mut of_layout = memberships.iter().filter(|(broker, _)| layout.groups.contains_key(*broker));
            let is_up =
                of_layout.any(|(_, membership)| is_online(membership)) || answers(self.node(), record).await;
            is_up.then_some(*node)
        });
        let up = join_all(probes).await.into_iter().flatten().collect();
        let is_retired = |name: &&String| layout.groups.get(*name).is_some_and(|group| group.is_retired);
        let has_leader = |name: &&String| memberships.contains_key(*name);
        let listed = self.directory.addresses.keys().filter(|name| !is_retired(name) || has_leader(name));
        ClusterState { listed: listed.cloned().collect(), layout, memberships, up }
    }

    /// Returns the state on which a change can be based.
    pub(super) async fn current_cluster_state(&self) -> Result<ClusterState, Problem> {
        if let Some(member) = self.brokers.running(&self.name) {
            member.replica().group().wait_for_first_feature_level().await;
        }
        let cluster_state = self.cluster_state(self.read().await?).await;
        let name = &self.name;
        match cluster_state.memberships.get(name) {
            None => Err(ProblemKind::Unavailable.with(format!("no leader of {name} answers: try again"))),
            Some(first_group) if first_group.feature_level < LayoutTable::FEATURE_LEVEL => Err(ProblemKind::Refused.with(format!(
                "{name} cannot store a layout yet: upgrade all its nodes, and run `raftmq cluster finish-upgrade`"
            ))),
            Some(_) => Ok(cluster_state),
        }
    }

    /// Asks a member of the first broker group for the record of its node.
    async fn record_of(&self, node: u64, seat: &Seat) -> Option<(u64, NodeRecord)> {
        let own = self.brokers.own_member(&self.directory, &self.name);
        if own.is_some() && node == self.node().node_id {
            return Some((node, self.node().record.clone()));
        }
        let member = RemoteMember {
            broker: self.name.clone(),
            address: seat.client.clone()?,
            in_own_group: own.map(|_| node),
        };
        let answer = self.brokers.query_member(&member, &Call::NodeRecord).await.ok()?.result.ok()?;
        // The answer names its node, because another node may have answered behind a load balancer.
        serde_json::from_value(answer).ok()
    }
}

/// Returns true if another node accepts connections.
pub(super) async fn answers(own: &Node, other: &NodeRecord) -> bool {
    matches!(timeout(PROBE_TIMEOUT, own.world.network.connect(&other.http)).await, Ok(Ok(_)))
}

/// Repeats an attempt to change the layout while the attempt has certainly changed nothing and may succeed later.
pub(super) async fn with_retries<T, F>(attempt: impl Fn() -> F) -> Result<T, Problem>
where
    F: Future<Output = Result<T, Problem>>,
{
    let deadline = Instant::now() + RETRY_TIME;
    loop {
        match attempt().await {
            Err(problem) if problem.kind == ProblemKind::Unavailable && Instant::now() < deadline => {
                sleep(RETRY_PAUSE).await;
            }
            result => return result,
        }
    }
}
