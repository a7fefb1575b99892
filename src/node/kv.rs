//! The key-value (KV) configuration of a node's name server. It is part of the replicated state of the node's first group, so the
//! name servers on all nodes of that group share it.

use std::sync::{Arc, OnceLock};

use parking_lot::RwLock;
use raftmq_broker::state::KvConfigTable;
use raftmq_message::kv::{KvChange, KvConfig, KvLimits};
use raftmq_namesrv::{ClusterUsers, KvChangeFuture, KvStore};
use raftmq_service::Admin;

use crate::node::member::RunningMember;
use crate::node::member_set::MemberSet;

const STARTING: &str = "this broker is starting";

/// The KV configuration in a group's replicated state.
#[derive(Default)]
pub(crate) struct GroupKv {
    /// The members of this node. They are set before they start.
    members: OnceLock<Arc<MemberSet>>,
    /// Reaches the first group through other nodes while this node has no replica of it.
    admin: OnceLock<Arc<Admin>>,
    /// Values that the group cannot replicate yet, because its upgrade from a release that cannot read them is not finished.
    /// They are kept only in memory, which is also where that release keeps its KV configuration.
    unreplicated: RwLock<Arc<KvConfig>>,
}

impl GroupKv {
    pub(crate) fn set_members(&self, members: &Arc<MemberSet>) {
        self.members.get_or_init(|| members.clone());
    }

    pub(crate) fn set_admin(&self, admin: &Arc<Admin>) {
        self.admin.get_or_init(|| admin.clone());
    }

    /// Returns the users of the same group, with which the name server checks requests.
    pub(crate) fn users(&self) -> Option<ClusterUsers> {
        let member = self.members.get()?.first();
        Some((member.config().cluster.as_str().into(), member.login_users()))
    }

    /// Replicates a change, or applies it only in memory if the group cannot replicate it yet. Before the first replicated
    /// change, the values held in memory are replicated too.
    async fn store(&self, change: KvChange) -> Result<(), String> {
        let member = self.members.get().ok_or(STARTING)?.first();
        if member.is_idle() {
            let admin = self.admin.get().ok_or(STARTING)?;
            return admin.cluster.change_followed_kv(change).await.map_err(|problem| problem.to_string());
        }
        let name = member.name();
        let serving = member.running();
        let RunningMember { group, server: front } =
            serving.map_err(|reason| format!("{name} is not served here: {reason}"))?;
        group.wait_for_first_feature_level().await;
        if group.feature_level() < KvConfigTable::FEATURE_LEVEL {
            tracing::warn!(
                event = "upgrade-unfinished",
                namespace = change.namespace,
                key = change.key,
                "this KV value is kept only in memory. KV values are stored durably only after you finish \
                 the upgrade of {name} and then set another value"
            );
            return Arc::make_mut(&mut self.unreplicated.write()).apply(&change, KvLimits::default());
        }
        if front.state().kv.version() == 0 {
            let unreplicated = self.unreplicated.read().clone();
            for earlier in unreplicated.changes() {
                front.change_kv(earlier).await?;
            }
        }
        front.change_kv(change).await
    }
}

impl KvStore for GroupKv {
    fn config(&self) -> Option<Arc<KvConfig>> {
        let member = self.members.get()?.first();
        if member.is_idle() {
            return Some(self.admin.get()?.cluster.followed_kv());
        }
        let replicated = member.kv()?;
        let is_replicated = replicated.version() > 0;
        Some(if is_replicated { replicated.config() } else { self.unreplicated.read().clone() })
    }

    fn change(&self, change: KvChange) -> KvChangeFuture<'_> {
        Box::pin(self.store(change))
    }
}
