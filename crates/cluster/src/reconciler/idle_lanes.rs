//! Ends a lane for the whole cluster once it is idle on one broker group, and has no consumers on the others.

use std::collections::BTreeSet;

use raftmq_api::{ChangeGroup, Problem, ProblemKind};
use raftmq_broker::metadata::Disuse;

use super::changes::act_everywhere;
use crate::brokers::Brokers;
use crate::call::Call;
use crate::cluster_groups::ClusterGroups;
use crate::fan_out::FanOut;
use crate::member::Member;

/// A broker group without a leader keeps all lanes, because it may have their consumers.
pub(crate) async fn end_idle_lanes(brokers: &Brokers, leader: &Member) -> Result<(), Problem> {
    let has_others = ClusterGroups::of(&brokers.node).has_others || leader.knows_others();
    leader.unused_lanes().set_other_groups(has_others);
    let mut idle = leader.unused_lanes().all();
    idle.retain(|_, disuse| *disuse == Disuse::Idle);
    if idle.is_empty() || !has_others {
        return Ok(());
    }
    let fan_out = FanOut::new(brokers, true).await;
    for name in fan_out.directory.select(None)? {
        match brokers.call::<BTreeSet<String>>(&fan_out.directory, name, &Call::UsedLanes).await {
            Ok(used) => idle.retain(|lane, _| !used.contains(lane)),
            // RocketMQ has no lanes. A broker group of this cluster with an earlier release may use any.
            Err(problem)
                if problem.kind == ProblemKind::Refused
                    && !ClusterGroups::of(&brokers.node).contains(name) => {}
            Err(problem) => return Err(problem),
        }
    }
    for lane in idle.into_keys() {
        tracing::info!(lane, "a lane ends, because it has had no consumers");
        act_everywhere(
            &fan_out,
            &ChangeGroup { group: lane, end_lane: true, ..ChangeGroup::default() }.into(),
        )
        .await?;
    }
    Ok(())
}
