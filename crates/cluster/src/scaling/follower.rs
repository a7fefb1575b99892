//! Enters this node in the layout, and keeps this node's copy of the layout current. A node without a member of the first
//! broker group also gets the KV configuration for its name server this way.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use raftmq_api::{Problem, ProblemKind};
use raftmq_message::kv::{KvChange, KvConfig};
use serde_json::Value;
use tokio::time::sleep;

use super::first_group::{FirstGroup, answers, with_retries};
use crate::brokers::Brokers;
use crate::call::{Call, LayoutAnswer};
use crate::layout::{ClusterState, Layout};

const FOLLOW_INTERVAL: Duration = Duration::from_secs(1);

/// A node without a layout asks for one once it has been outside its first broker group for this many rounds.
const ROUNDS_OUTSIDE_MIN: u32 = 3;

/// The things that one round of the follower passes to the next.
#[derive(Default)]
struct Progress<'a> {
    first_group: Option<FirstGroup<'a>>,
    has_registered: bool,
    rounds_outside: u32,
}

#[derive(Default)]
pub(crate) struct Follower {
    /// The reason why the last attempt to get the layout has failed.
    failure: Mutex<Option<String>>,
    /// The first broker group's KV configuration with its version, while this node has no member of it.
    kv: Mutex<(u64, Arc<KvConfig>)>,
}

impl Follower {
    /// Runs until the future is dropped. While the layout follows the settings, this usually only reads the members' memory.
    pub(crate) async fn run(&self, brokers: &Brokers) {
        let mut progress = Progress::default();
        loop {
            let result = Box::pin(self.follow(brokers, &mut progress)).await;
            let failure = result.err().map(|problem| problem.to_string());
            let before = std::mem::replace(&mut *self.failure.lock(), failure.clone());
            if let Some(reason) = failure.filter(|reason| before.as_ref() != Some(reason)) {
                tracing::info!("this node cannot follow the layout of the cluster now: {reason}");
            }
            sleep(brokers.node.world.clock.until_next_tick(FOLLOW_INTERVAL)).await;
        }
    }

    async fn follow<'a>(&self, brokers: &'a Brokers, progress: &mut Progress<'a>) -> Result<(), Problem> {
        let node = &brokers.node;
        let is_new = node.joins_cluster && node.layout().is_none();
        let layout = match own_layout(brokers)? {
            Some(layout) => layout,
            None if is_new => Layout { first_group: node.record.first_group.clone(), ..Layout::default() },
            None if node.layout().is_none() => {
                // The cluster may have a layout that has moved the first broker group off this node, whose copy is lost.
                progress.rounds_outside =
                    if is_outside(brokers) { progress.rounds_outside.saturating_add(1) } else { 0 };
                if progress.rounds_outside < ROUNDS_OUTSIDE_MIN {
                    return Ok(());
                }
                let Ok(Some(layout)) = self.fetch(&FirstGroup::find(brokers).await).await else {
                    return Ok(());
                };
                layout
            }
            None => {
                // The addresses of the first broker group are looked up again only after a failure.
                let known = match progress.first_group.take() {
                    Some(known) => known,
                    None => FirstGroup::find(brokers).await,
                };
                let layout = self.fetch(&known).await?;
                progress.first_group = Some(known);
                let Some(layout) = layout else { return Ok(()) };
                layout
            }
        };
        // A record is corrected once, so that two nodes with one number do not take turns.
        let must_register = match layout.nodes.get(&node.node_id) {
            Some(record) => *record != node.record && !progress.has_registered,
            None => !layout.former_nodes.contains_key(&node.node_id) || is_serving_member(brokers),
        };
        if !must_register {
            node.publish_layout(layout);
            return Ok(());
        }
        let first_group = FirstGroup::named(brokers, layout.first_group.clone()).await;
        if !is_new {
            node.publish_layout(layout);
        }
        node.publish_layout(with_retries(|| Box::pin(register(&first_group, is_new))).await?);
        progress.has_registered = true;
        Ok(())
    }

    async fn fetch(&self, first_group: &FirstGroup<'_>) -> Result<Option<Layout>, Problem> {
        let call = Call::Layout { needs_leader: true, known_kv: Some(self.kv.lock().0) };
        let LayoutAnswer { layout, kv } = match first_group.call(&first_group.name, &call).await {
            Ok(answer) => answer,
            Err(problem) => {
                // Any member of the first broker group may still know a newer layout than this node does.
                let call = Call::Layout { needs_leader: false, known_kv: None };
                if let Ok(LayoutAnswer { layout: Some(layout), .. }) =
                    first_group.call(&first_group.name, &call).await
                {
                    first_group.node().publish_layout(layout);
                }
                return Err(problem);
            }
        };
        if let Some((version, namespaces)) = kv {
            *self.kv.lock() = (version, Arc::new(namespaces.into()));
        }
        Ok(layout.filter(|layout| !layout.follows_settings))
    }

    /// Returns the reason why this node is no part of the cluster.
    pub(crate) fn obstacle(&self, brokers: &Brokers) -> Option<String> {
        let node = &brokers.node;
        match node.layout() {
            Some(layout) => layout.former_nodes.contains_key(&node.node_id).then(|| {
                "this node was decommissioned: stop it. To let it join again, empty its directory, \
                     remove the settings `peers`, `found` and `group`, and start it with the setting \
                     `join_cluster`"
                    .to_owned()
            }),
            None => node.joins_cluster.then(|| {
                let reason = self.failure.lock().as_ref().map(|reason| format!(": {reason}"));
                format!("this node has not joined the cluster yet{}", reason.unwrap_or_default())
            }),
        }
    }

    pub(crate) fn kv(&self) -> Arc<KvConfig> {
        self.kv.lock().1.clone()
    }

    /// Changes the first broker group's KV configuration, and this node's copy.
    pub(crate) async fn change_kv(&self, brokers: &Brokers, change: KvChange) -> Result<(), Problem> {
        let first_group = FirstGroup::find(brokers).await;
        let KvChange { namespace, key, value } = change;
        first_group.call::<Value>(&first_group.name, &Call::ChangeKv { namespace, key, value }).await?;
        self.fetch(&first_group).await.map(drop)
    }
}

/// Returns true if this node's member of its first broker group has not joined that broker group, or has left it.
fn is_outside(brokers: &Brokers) -> bool {
    let member = brokers.running(&brokers.node.record.first_group);
    member.is_some_and(|member| member.is_outside_group(&member.status()))
}

fn is_serving_member(brokers: &Brokers) -> bool {
    brokers.all_running().iter().any(|member| {
        let status = member.status();
        status.ready && !member.is_outside_group(&status)
    })
}

/// Returns the layout in the table of this node's own member of the first broker group, unless that member has left it.
fn own_layout(brokers: &Brokers) -> Result<Option<Layout>, Problem> {
    let node = &brokers.node;
    let mut running = brokers.all_running().into_iter();
    let Some(member) = running.find(|member| member.state().layout.get().is_some()) else {
        return Ok(None);
    };
    let is_outside = node.layout().is_some() && member.is_outside_group(&member.status());
    if is_outside { Ok(None) } else { Ok(member.layout()?.filter(|layout| !layout.follows_settings)) }
}

/// Enters this node's record in the layout. Only a new node may take the number of a decommissioned one, or one
/// that a restore or an operator has made a member again.
async fn register(first_group: &FirstGroup<'_>, is_new: bool) -> Result<Layout, Problem> {
    let node = first_group.node();
    let id = node.node_id;
    let ClusterState { mut layout, memberships, .. } = first_group.current_cluster_state().await?;
    let is_member = memberships
        .iter()
        .any(|(name, membership)| layout.groups.contains_key(name) && membership.is_online(id));
    if layout.former_nodes.contains_key(&id) && !is_new && !is_member {
        return Ok(layout);
    }
    if let Some(other) = layout.nodes.get(&id).filter(|other| other.raft != node.record.raft)
        && other.http != node.record.http
        && answers(first_group.node(), other).await
    {
        return Err(ProblemKind::Exists.with(format!(
            "this node cannot join, because a node with the same id {id} is already running at {}: give \
             this node a different id",
            other.http
        )));
    }
    layout.former_nodes.remove(&id);
    layout.nodes.insert(id, node.record.clone());
    first_group.store(Layout { follows_settings: false, ..layout }).await
}
