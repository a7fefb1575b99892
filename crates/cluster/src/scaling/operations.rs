//! The operations of operators: show the layout, and begin or cancel a change.

use std::collections::BTreeSet;

use raftmq_api::*;

use super::first_group::{FirstGroup, with_retries};
use super::topic_plans::TopicPlan;
use crate::fan_out::FanOut;
use crate::layout::{ClusterState, Intention, Layout};

impl FirstGroup<'_> {
    pub async fn show(&self, fan_out: &FanOut<'_>) -> Result<ClusterLayout, Problem> {
        let stored = match (self.read().await, self.node().layout()) {
            (Ok(stored), _) => stored,
            (Err(problem), Some(copy)) => {
                fan_out.warn(tr!("layout-stale", problem));
                Some(Layout::clone(&copy))
            }
            (Err(problem), None) => return Err(problem),
        };
        Ok(describe(&self.cluster_state(stored).await))
    }

    /// Plans a change, and begins it unless this is a preview.
    pub async fn begin(&self, intention: &Intention, request: &Request) -> Result<LayoutPlan, Problem> {
        with_retries(|| Box::pin(self.try_to_begin(intention, request))).await
    }

    async fn try_to_begin(&self, intention: &Intention, request: &Request) -> Result<LayoutPlan, Problem> {
        let cluster_state = self.current_cluster_state().await?;
        let id = self.next_revision(&cluster_state.layout);
        let mut plan = cluster_state.plan(intention, id)?;
        let TopicPlan { jobs, notes } = Box::pin(self.plan_topics(&cluster_state, request, id)).await?;
        plan.prepend(jobs);
        plan.notes.extend(notes);
        let brokers: BTreeSet<_> =
            plan.tasks.iter().filter_map(|task| Some(task.broker()?.to_owned())).collect();
        let is_action = request.effect().is_some();
        let has_steps = !plan.tasks.is_empty();
        let described = LayoutPlan {
            message: match (has_steps, is_action) {
                (false, _) => tr!("layout-note-balanced"),
                (true, false) => tr!("layout-preview"),
                (true, true) => request.outcome(""),
            },
            brokers: brokers.into_iter().collect(),
            change: (has_steps && is_action).then_some(id),
            steps: plan.tasks.iter().map(|task| task.describe()).collect(),
            notes: plan.notes.clone(),
        };
        if is_action {
            self.node().publish_layout(self.store(plan.begin(id)).await?);
        }
        Ok(described)
    }

    pub async fn cancel(&self, request: &Request) -> Result<Done, Problem> {
        let attempt = || async {
            let mut layout = self.read().await?.unwrap_or_default();
            let Some(change) = layout.change.as_mut().filter(|change| !change.state().has_ended()) else {
                return Err(ProblemKind::NotFound
                    .with("there is nothing to cancel, because no change of the layout is running"));
            };
            change.is_cancelled = true;
            self.store(layout).await
        };
        with_retries(|| Box::pin(attempt())).await?;
        Ok(Done { message: request.outcome(""), brokers: vec![self.name.clone()] })
    }
}

fn describe(ClusterState { layout, memberships, up, .. }: &ClusterState) -> ClusterLayout {
    let brokers: Vec<_> = layout
        .live_groups()
        .map(|(broker, group)| BrokerPlacement {
            broker: broker.clone(),
            leader: memberships.get(broker).map(|membership| membership.leader),
            nodes: group.nodes.iter().copied().collect(),
            voters: memberships.get(broker).map(|membership| membership.voters().into_iter().collect()),
        })
        .collect();
    let nodes = layout.nodes.iter().map(|(node, record)| LayoutNode {
        node: *node,
        is_up: up.contains(node),
        zone: record.zone.clone(),
        replicas: brokers.iter().filter(|broker| broker.nodes.contains(node)).count() as u64,
        leaders: brokers.iter().filter(|broker| broker.leader == Some(*node)).count() as u64,
        http_address: record.http.clone(),
        name_server: record.name_server.clone(),
    });
    let change = layout.change.as_ref().map(|change| LayoutChange {
        id: change.id,
        title: change.title.to_string(),
        state: change.state(),
        steps: change
            .steps
            .iter()
            .map(|step| LayoutStep {
                text: step.task.describe(),
                state: step.state,
                waits_for: step.waits_for.as_ref().map(ToString::to_string),
            })
            .collect(),
    });
    ClusterLayout { home: layout.first_group.clone(), nodes: nodes.collect(), brokers, change }
}
