//! Removes a lane whose deletion this broker group has missed. It cannot wait for the usual end: meanwhile its isolation would withhold
//! new messages, and a consumer group that has taken its name would get its messages or none at all.
//!
//! The lane is emptied at once. Its name stays reserved while it may have consumers, which would create an ordinary consumer group.

use std::collections::BTreeMap;
use std::time::Duration;

use raftmq_api::{ChangeGroup, Problem, ProblemKind};
use raftmq_broker::retain::deletion::{LaneName, MissedDeletion};
use raftmq_broker::state::delivery_attributes::{LANE_ISOLATED, Lane};
use raftmq_broker::state::{Record, Subject, SubjectKind};
use serde_json::Value;
use tokio::time::Instant;

use super::checks::{is_deletion, is_late, is_overridden, is_temporary};
use crate::call::Call;
use crate::member::Member;
use crate::records::definitions::{CREATION, FURTHER_CREATION, is_of_ordinary_group};
use crate::records::deleted_lane::DeletedLane;
use crate::records::{Reach, View};

/// A running consumer has registered after this time, because clients send a heartbeat every 30 s.
const REGISTRATION_TIME: Duration = Duration::from_secs(35);

/// The lanes that this leader has emptied, each with the time until which it may have had consumers.
#[derive(Default)]
pub(super) struct DeletedLanes(BTreeMap<String, Instant>);

impl DeletedLanes {
    /// Removes the lane, if any, that a record shows to be deleted. Returns false if the record has to wait.
    pub(super) async fn remove(&mut self, member: &Member, record: &Record) -> Result<bool, Problem> {
        let groups = &member.state().groups;
        self.0.retain(|name, _| groups.get(name).is_some_and(|group| group.is_ended_lane()));
        let last_state = DeletedLane::of_record(record);
        let name = last_state.as_ref().map_or(&record.subject.name, |last| &last.name);
        let subject = SubjectKind::Group.named(name);
        let own = groups.get(name).filter(|_| record.subject.kind == SubjectKind::Group);
        let Some(lane) = own.as_ref().and_then(|own| own.lane()) else {
            if last_state.is_some() {
                member.forget_refused_lane(name, record.version.cast_signed()).await?;
            }
            return Ok(true);
        };
        if record.field == CREATION {
            return make_way_for(member, record, lane).await;
        }
        if last_state.is_none() && !is_deletion(record)
            || !lane.has_ended && (is_of_ordinary_group(record) || is_overridden(member, &subject, record))
        {
            return Ok(true);
        }
        end(member, name, lane, last_state.as_ref()).await?;
        // An operator who is still waiting gets the reason why the lane cannot be deleted yet.
        let is_in_time = lane.has_ended && !is_late(member, record) && !member.replica().is_returning();
        if is_in_time && !self.0.contains_key(name) {
            return Ok(true);
        }
        if last_state.is_some() {
            return self.reserve(member, name, record).await;
        }
        match is_name_taken(member, record) {
            true => vacate(member, name, record, LaneName::Free).await,
            false => self.free_when_unused(member, record).await,
        }
    }

    /// Returns true if a subject is an emptied lane whose name is not free yet.
    pub(super) fn is_reserved(&self, member: &Member, Subject { kind, name }: &Subject) -> bool {
        *kind == SubjectKind::Group && self.0.contains_key(name) && member.state().groups.is_lane(name)
    }

    async fn reserve(&mut self, member: &Member, name: &str, deletion: &Record) -> Result<bool, Problem> {
        let is_empty = vacate(member, name, deletion, LaneName::Reserved).await?;
        self.0.extend(is_empty.then(|| (name.to_owned(), Instant::now())));
        Ok(is_empty)
    }

    async fn free_when_unused(&mut self, member: &Member, deletion: &Record) -> Result<bool, Problem> {
        let name = &deletion.subject.name;
        if !self.0.contains_key(name) && !self.reserve(member, name, deletion).await? {
            return Ok(false);
        }
        let may_be_used =
            member.replica().is_returning() || member.is_in_use(deletion.subject.clone(), 0).await?;
        let used_at = self.0.entry(name.clone()).or_insert_with(Instant::now);
        if may_be_used {
            *used_at = Instant::now();
        }
        Ok(used_at.elapsed() >= REGISTRATION_TIME && vacate(member, name, deletion, LaneName::Free).await?)
    }
}

/// Makes the deletion of a lane on a writer that lacks it. An ordinary consumer group with its name stays, as on the other broker groups.
pub(super) async fn delete_missing_lane(member: &Member, name: &str) -> Result<Value, Problem> {
    if !member.state().has_only_isolation_of(name) {
        return Err(no_lane(member, name));
    }
    member.execute(Call::CheckLaneDeletion(name.to_owned())).await.result?;
    member.forget_refused_lane(name, member.recorder().now_ms()).await.map(|()| Value::Null)
}

pub(super) fn no_lane(member: &Member, name: &str) -> Problem {
    ProblemKind::NotFound.with(format!("{} has no lane {name}", member.name()))
}

/// Removes an ended lane if its deletion precedes the creation of a consumer group with its name. Returns false if that has to wait.
async fn make_way_for(member: &Member, creation: &Record, lane: Lane<'_>) -> Result<bool, Problem> {
    let records = member.records(|set| View::new(set, member.name()).of(&creation.subject));
    match records.iter().find(|known| lane.has_ended && is_deletion(known) && ***known < *creation) {
        Some(deletion) => vacate(member, &creation.subject.name, deletion, LaneName::Free).await,
        None => Ok(true),
    }
}

/// Returns true if another consumer group has got the name of a lane since its deletion.
fn is_name_taken(member: &Member, deletion: &Record) -> bool {
    let records = member.records(|set| View::new(set, member.name()).of(&deletion.subject));
    let is_created_again = records
        .iter()
        .any(|later| [CREATION, FURTHER_CREATION].contains(&later.field.as_str()) && **later > *deletion);
    // Only an ordinary consumer group is awaited.
    is_created_again || !member.state().awaited_readers.of_group(&deletion.subject.name).is_empty()
}

/// Ends a lane, with the isolation that it has had elsewhere.
async fn end(
    member: &Member,
    name: &str,
    lane: Lane<'_>,
    last_state: Option<&DeletedLane>,
) -> Result<(), Problem> {
    let change = || ChangeGroup { group: name.to_owned(), ..ChangeGroup::default() };
    let isolation = last_state.and_then(|DeletedLane { rule, is_isolated, .. }| {
        let is_isolated = is_isolated.filter(|is_isolated| *is_isolated != lane.is_isolated)?;
        let attributes = vec![format!("{LANE_ISOLATED}={is_isolated}")];
        Some(ChangeGroup { lane_rule: is_isolated.then(|| rule.clone()), attributes, ..change() })
    });
    let end = (!lane.has_ended).then(|| ChangeGroup { end_lane: true, ..change() });
    for change in isolation.into_iter().chain(end) {
        member.act(change.into(), Reach::Own).await.err().filter(is_temporary).map_or(Ok(()), Err)?;
    }
    Ok(())
}

/// Returns false if the lane cannot be emptied yet.
async fn vacate(member: &Member, lane: &str, deletion: &Record, name: LaneName) -> Result<bool, Problem> {
    match member.vacate_lane(lane, MissedDeletion { time_ms: deletion.version.cast_signed(), name }).await {
        Ok(()) => Ok(true),
        Err(problem) if is_temporary(&problem) => Err(problem),
        Err(problem) => {
            tracing::warn!(
                event = "setting-differs",
                broker = member.name(),
                subject = lane,
                %problem,
                "this broker group still has a lane that the cluster has deleted"
            );
            Ok(false)
        }
    }
}
