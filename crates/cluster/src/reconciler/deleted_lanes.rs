//! Deals with a lane whose deletion this broker group has missed. It may still hold messages here, so it first only ends. It has to
//! go at once if another consumer group has taken its name, whose consumers must neither get these messages nor wait for them.

use std::sync::Arc;

use raftmq_api::{ChangeGroup, Problem};
use raftmq_broker::state::delivery_attributes::LANE_ISOLATED;
use raftmq_broker::state::{Record, Subject, SubjectKind, SubscriptionGroup};

use super::apply::{is_deletion, is_overridden, is_temporary};
use crate::member::Member;
use crate::records::definitions::{CREATION, Deletion};
use crate::records::{Reach, View};

fn lane_of(member: &Member, subject: &Subject) -> Option<Arc<SubscriptionGroup>> {
    let group = member.state().groups.get(&subject.name)?;
    (subject.kind == SubjectKind::Group && group.lane().is_some()).then_some(group)
}

fn records_of(member: &Member, subject: &Subject) -> Vec<Arc<Record>> {
    member.records(|set| View::new(set, member.name()).of(subject))
}

/// The deletion of a lane has replaced the records of its isolation and its end, which are due even if the lane's data is spared.
pub(super) async fn end_deleted_lane(member: &Member, record: &Record) -> Result<(), Problem> {
    let own =
        lane_of(member, &record.subject).filter(|_| is_deletion(record) && !is_overridden(member, record));
    let Some(lane) = own.as_ref().and_then(|own| own.lane()) else { return Ok(()) };
    let change = || ChangeGroup { group: record.subject.name.clone(), ..ChangeGroup::default() };
    let isolation = match Deletion::of(record) {
        Deletion::At(_) => None,
        Deletion::OfIsolatedLane { .. } if lane.has_ended && lane.is_isolated => None,
        Deletion::OfIsolatedLane { rule, .. } => Some(ChangeGroup {
            lane_rule: Some(rule),
            attributes: vec![format!("{LANE_ISOLATED}=true")],
            ..change()
        }),
    };
    let end = (!lane.has_ended).then(|| ChangeGroup { end_lane: true, ..change() });
    for change in isolation.into_iter().chain(end) {
        // After any other refusal, the deletion reports the running lane.
        member.act(change.into(), Reach::Own).await.err().filter(is_temporary).map_or(Ok(()), Err)?;
    }
    Ok(())
}

/// Returns true for the deletion of a lane that a later creation will take away.
pub(super) fn is_replaced_lane(member: &Member, deletion: &Record) -> bool {
    lane_of(member, &deletion.subject).is_some()
        && records_of(member, &deletion.subject)
            .iter()
            .any(|later| later.field == CREATION && **later > *deletion)
}

/// Takes away the deleted lane whose name a creation needs. Returns false if the creation has to wait.
pub(super) async fn free_name(member: &Member, record: &Record) -> Result<bool, Problem> {
    let Record { subject, field, .. } = record;
    let is_needed = field == CREATION
        && lane_of(member, subject).is_some_and(|lane| lane.is_ended_lane())
        && records_of(member, subject).iter().any(|earlier| is_deletion(earlier) && **earlier < *record);
    if !is_needed {
        return Ok(true);
    }
    match member.vacate_lane(&subject.name).await {
        Ok(()) => Ok(true),
        Err(problem) if is_temporary(&problem) => Err(problem),
        Err(problem) => {
            tracing::warn!(
                event = "setting-differs",
                broker = member.name(),
                subject = subject.name,
                %problem,
                "a deleted lane still has the name of a new consumer group"
            );
            Ok(false)
        }
    }
}
