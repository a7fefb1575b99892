//! Removes a lane whose deletion this broker group has missed. It cannot wait for the usual end: meanwhile its isolation would withhold
//! new messages, and a consumer group that has taken its name would get its messages or none at all.

use raftmq_api::{ChangeGroup, Problem};
use raftmq_broker::state::delivery_attributes::LANE_ISOLATED;
use raftmq_broker::state::{Record, SubjectKind};

use super::apply::{is_deletion, is_late, is_overridden, is_temporary};
use crate::member::Member;
use crate::records::definitions::CREATION;
use crate::records::deleted_lane::DeletedLane;
use crate::records::{Reach, View};

/// Removes the lane, if any, that a record shows to be deleted. Returns false if the record has to wait.
pub(super) async fn remove_deleted_lane(member: &Member, record: &Record) -> Result<bool, Problem> {
    let last_state = DeletedLane::of_record(record);
    let name = last_state.as_ref().map_or(&record.subject.name, |last| &last.name);
    let subject = SubjectKind::Group.named(name);
    let own = member.state().groups.get(name).filter(|_| record.subject.kind == SubjectKind::Group);
    let Some(lane) = own.as_ref().and_then(|own| own.lane()) else { return Ok(true) };
    if record.field == CREATION {
        let earlier = member.records(|set| View::new(set, member.name()).of(&subject));
        let is_reused = lane.has_ended && earlier.iter().any(|known| is_deletion(known) && **known < *record);
        return if is_reused { vacate(member, name).await } else { Ok(true) };
    }
    if last_state.is_none() && !is_deletion(record) || is_overridden(member, &subject, record) {
        return Ok(true);
    }
    let change = || ChangeGroup { group: name.clone(), ..ChangeGroup::default() };
    let isolation = last_state.as_ref().and_then(|DeletedLane { rule, is_isolated, .. }| {
        let is_isolated = is_isolated.filter(|is_isolated| *is_isolated != lane.is_isolated)?;
        let attributes = vec![format!("{LANE_ISOLATED}={is_isolated}")];
        Some(ChangeGroup { lane_rule: is_isolated.then(|| rule.clone()), attributes, ..change() })
    });
    let end = (!lane.has_ended).then(|| ChangeGroup { end_lane: true, ..change() });
    for change in isolation.into_iter().chain(end) {
        member.act(change.into(), Reach::Own).await.err().filter(is_temporary).map_or(Ok(()), Err)?;
    }
    // An operator who is still waiting gets the reason why the lane cannot be deleted yet.
    let has_missed = !lane.has_ended || is_late(member, record) || member.replica().is_returning();
    // Running consumers would create the lane again as an ordinary consumer group.
    if has_missed && !member.is_in_use(subject, 0).await? { vacate(member, name).await } else { Ok(true) }
}

async fn vacate(member: &Member, name: &str) -> Result<bool, Problem> {
    match member.vacate_lane(name).await {
        Ok(()) => Ok(true),
        Err(problem) if is_temporary(&problem) => Err(problem),
        Err(problem) => {
            tracing::warn!(
                event = "setting-differs",
                broker = member.name(),
                subject = name,
                %problem,
                "this broker group still has a lane that the cluster has deleted"
            );
            Ok(false)
        }
    }
}
