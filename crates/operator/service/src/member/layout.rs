//! One member's part in changes of the cluster's layout.

use std::sync::Arc;

use raftmq_api::{Problem, ProblemKind};
use raftmq_broker::metadata::{Definition, OfferedLane};
use raftmq_broker::state::{LayoutCommand, LayoutText};
use raftmq_cluster::call::LayoutAnswer;
use raftmq_cluster::layout::{Layout, Membership};
use raftmq_message::kv::KvChange;

use super::local::{LocalMember, problem_of};

impl LocalMember {
    /// Returns the layout in this member's own table.
    pub(crate) fn layout(&self) -> Result<Option<Layout>, Problem> {
        let Some(stored) = self.state().layout.get() else { return Ok(None) };
        let Some(first_group_id) = self.status().group_id else { return Ok(None) };
        let is_same =
            |known: &Arc<Layout>| known.revision == stored.revision && known.first_group_id == first_group_id;
        if let Some(known) = self.node.layout().filter(is_same) {
            return Ok(Some(Arc::unwrap_or_clone(known)));
        }
        let mut layout: Layout = serde_json::from_str(&stored.text).map_err(|error| {
            ProblemKind::Failed.with(format!("this release cannot read the layout: {error}"))
        })?;
        layout.revision = stored.revision;
        Ok(Some(layout.for_first_group(&first_group_id)))
    }

    pub(super) fn layout_answer(
        &self,
        needs_leader: bool,
        known_kv: Option<u64>,
    ) -> Result<LayoutAnswer, Problem> {
        if needs_leader {
            self.leadership()?;
        }
        let kv = &self.state().kv;
        let version = kv.version();
        let is_new = known_kv.is_some_and(|known| known != version);
        Ok(LayoutAnswer {
            layout: self.layout()?,
            kv: is_new.then(|| (version, kv.config().namespaces().clone())),
        })
    }

    pub(super) fn membership(&self) -> Result<Membership, Problem> {
        self.leadership()?;
        Ok(Membership::of_leader(self.status()))
    }

    /// Returns false if another change has come first.
    pub(super) async fn store_layout(&self, expected: u64, layout: &Layout) -> Result<bool, Problem> {
        self.broker().replica().group().wait_for_first_feature_level().await;
        let text = LayoutText { revision: layout.revision, text: serde_json::json!(layout).to_string() };
        let before = self.layout()?;
        let is_stored = self
            .broker()
            .store_layout(&LayoutCommand { expected, layout: text })
            .await
            .map_err(problem_of)?;
        if is_stored {
            self.record_layout_event(before.as_ref(), layout);
        }
        Ok(is_stored)
    }

    pub(super) async fn inherit(&self, definitions: Vec<Definition>) -> Result<(), Problem> {
        for definition in definitions {
            self.broker().consumer_groups().inherit(definition).await.map_err(problem_of)?;
        }
        Ok(())
    }

    pub(super) fn lane_conflicts(&self, lanes: &[OfferedLane]) -> Result<Vec<String>, Problem> {
        self.leadership()?;
        let conflicting = lanes.iter().filter(|lane| self.broker().consumer_groups().conflicts_with(lane));
        Ok(conflicting.map(|lane| lane.name().to_owned()).collect())
    }

    pub(super) async fn change_kv(&self, change: KvChange) -> Result<(), Problem> {
        self.server.change_kv(change).await.map_err(|reason| ProblemKind::Failed.with(reason))
    }
}
