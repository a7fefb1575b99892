//! Applies the pending records of the broker group that this member leads.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use raftmq_api::{ChangeGroup, ChangeTopic, Problem, ProblemKind, Request};
use raftmq_broker::metadata::OWN_SETTINGS;
use raftmq_broker::state::{Record, RecordCommand, Subject, SubjectKind};
use raftmq_message::topic::is_dead_letter_queue;
use serde_json::Value;
use tokio::time::Instant;

use super::checks::{is_deletion, is_late, is_overridden, is_temporary, is_valid, overrides_of};
use super::deleted_lanes::{DeletedLanes, no_lane};
use super::retention::{attribute_keeps_less, may_keep_less, sets_longer_retention};
use crate::member::Member;
use crate::records::definitions::{
    CREATION, DRAIN_PREFIX, FURTHER_CREATION, deleted_ms, request_for, value_of,
};
use crate::records::deleted_lane::DeletedLane;
use crate::records::{Reach, View, is_of_users, unavailable};

/// A broker group that is far behind lets an operator's change have its turn after this time.
const TURN_TIME_MAX: Duration = Duration::from_secs(1);
const RESULTS_MAX: usize = 1024;

/// Names the records of one subject that come from one change.
type ChangeId = (u64, Subject);

#[derive(Default)]
struct Batch {
    records: BTreeSet<Arc<Record>>,
    numbers: Vec<u64>,
}

#[derive(Default)]
pub(super) struct Applier {
    /// The last results, because the operator who waits for one may ask only after a round has applied the change.
    results: BTreeMap<ChangeId, Result<Value, Problem>>,
    /// The version of the table of topics at the last look for new ones.
    topics_version: u64,
    deleted_lanes: DeletedLanes,
}

fn id_of(record: &Record) -> ChangeId {
    (record.version, record.subject.clone())
}

/// Returns the pending changes in their order, and the numbers of the pending records that leave nothing to do.
fn pending_changes(member: &Member) -> (BTreeMap<ChangeId, Batch>, Vec<u64>) {
    member.state().records.read(|stored| {
        let view = View::new(&stored.set, member.name());
        let mut batches = BTreeMap::<_, Batch>::new();
        let mut idle = Vec::new();
        for number in &stored.pending {
            let record = stored.set.get(*number).filter(|record| {
                !matches!(record.subject.kind, SubjectKind::Broker | SubjectKind::Upgrade)
                    && view.is_current(record)
            });
            let Some(record) = record else {
                idle.push(*number);
                continue;
            };
            batches.entry(id_of(record)).or_default().numbers.push(*number);
            let mut due = vec![record.clone()];
            // Newer records may have come first from another writer, and have found no subject or the deleted one.
            if ["", CREATION, FURTHER_CREATION].contains(&record.field.as_str()) {
                due.extend(view.of(&record.subject).into_iter().filter(|later| later > record));
            }
            for record in due {
                batches.entry(id_of(&record)).or_default().records.insert(record);
            }
        }
        (batches, idle)
    })
}

impl Applier {
    /// Applies pending records for one turn. One that fails for a passing reason stays pending, with the later ones.
    pub(super) async fn apply_pending(&mut self, member: &Member) -> Result<(), Problem> {
        conclude_proposal(member).await?;
        let (batches, idle) = pending_changes(member);
        let (of_users, others) = batches.into_iter().partition(|((_, subject), _)| is_of_users(subject));
        let of_users = self.apply_users(member, of_users).await;
        member.recorder().mark_applied(&idle).await.map_err(unavailable)?;
        let deadline = Instant::now() + TURN_TIME_MAX;
        let mut waiting = BTreeSet::new();
        for (id, Batch { records, numbers }) in others {
            if Instant::now() >= deadline {
                return Err(ProblemKind::Unavailable.with("the broker group is still making earlier changes"));
            }
            if waiting.contains(&id.1) {
                continue;
            }
            let mut records = Vec::from_iter(records);
            records
                .retain(|record| !is_undone_by_restore(member, record) && !is_outdated_drain(member, record));
            if let Some(first) = records.first()
                && !Box::pin(self.deleted_lanes.remove(member, first)).await?
            {
                waiting.insert(id.1.clone());
                continue;
            }
            records.retain(|record| DeletedLane::of_record(record).is_none());
            if let Some(first) = records.first()
                && !is_spared(member, first).await?
            {
                let result = apply(member, &records).await;
                match &result {
                    Err(problem) if is_temporary(problem) => return Err(problem.clone()),
                    _ if is_valid(&result) => {}
                    // A deletion of another subject may be what frees the disk.
                    _ if member.replica().group().check_disk_space().is_err() => {
                        waiting.insert(id.1.clone());
                    }
                    _ => tracing::warn!(
                        event = "setting-differs",
                        broker = member.name(),
                        subject = id.1.name,
                        ?result,
                        "this broker group refuses a change of the cluster"
                    ),
                }
                self.remember(id.clone(), result);
            }
            if !waiting.contains(&id.1) {
                member.recorder().mark_applied(&numbers).await.map_err(unavailable)?;
            }
        }
        self.extend_new_dead_letter_topics(member).await?;
        of_users
    }

    /// A broker group creates a dead-letter topic only with its first dead letter, which may come after a change of its retention.
    async fn extend_new_dead_letter_topics(&mut self, member: &Member) -> Result<(), Problem> {
        let topics = &member.state().topics;
        let version = topics.version();
        let changed =
            topics.changed_since(self.topics_version).map_or_else(|| topics.all(), |changes| changes.put);
        for topic in
            changed.iter().filter(|topic| is_dead_letter_queue(&topic.name) && topic.retention().is_none())
        {
            let mut records = member
                .records(|set| View::new(set, member.name()).of(&SubjectKind::Topic.named(&topic.name)));
            records.retain(|record| sets_longer_retention(member, record));
            if let Some(record) = records.pop() {
                make_change(member, &[record]).await.err().filter(is_temporary).map_or(Ok(()), Err)?;
            }
        }
        self.topics_version = version;
        Ok(())
    }

    /// A change of users stays pending after any failure, because it may be a revocation.
    async fn apply_users(
        &mut self,
        member: &Member,
        batches: BTreeMap<ChangeId, Batch>,
    ) -> Result<(), Problem> {
        if batches.is_empty() {
            return Ok(());
        }
        let before = member.state().users.directory();
        member.reconcile_users(batches.keys().map(|(_, subject)| subject.clone()).collect()).await?;
        let after = member.state().users.directory();
        let numbers: Vec<_> = batches.values().flat_map(|batch| batch.numbers.clone()).collect();
        for (version, subject) in batches.into_keys() {
            let name = &subject.name;
            let result =
                match subject.kind == SubjectKind::User && before.user(name).or(after.user(name)).is_none() {
                    true => Err(ProblemKind::NotFound.with(raftmq_access::EditError::NoUser(name.clone()))),
                    false => Ok(Value::Null),
                };
            self.remember((version, subject), result);
        }
        member.recorder().mark_applied(&numbers).await.map_err(unavailable)
    }

    fn remember(&mut self, id: ChangeId, result: Result<Value, Problem>) {
        if self.results.len() >= RESULTS_MAX {
            self.results.pop_first();
        }
        self.results.insert(id, result);
    }

    /// Applies the pending records, and returns the result of one for which an operator waits.
    pub(super) async fn result_of(&mut self, member: &Member, awaited: Record) -> Result<Value, Problem> {
        let applied = self.apply_pending(member).await;
        if let Some(result) = self.results.get(&id_of(&awaited)) {
            return result.clone();
        }
        applied?;
        if is_deletion(&awaited) && self.deleted_lanes.is_reserved(member, &awaited.subject) {
            return Err(ProblemKind::Unavailable
                .with("the lane is empty, but its name stays reserved until it is certain that its consumers have stopped"));
        }
        // A deletion that is in time spares nothing.
        let newest = member.records(|set| View::new(set, member.name()).of(&awaited.subject).pop());
        match newest.filter(|newest| **newest == awaited && is_deletion(newest)) {
            Some(deletion) => apply(member, &[deletion]).await,
            None => Ok(Value::Null),
        }
    }
}

/// Completes the change that an earlier leader has proposed, if there is one.
async fn conclude_proposal(member: &Member) -> Result<(), Problem> {
    let proposed: Vec<_> =
        member.state().records.read(|stored| stored.proposed.iter().cloned().map(Arc::new).collect());
    let Some(first) = proposed.first() else { return Ok(()) };
    let result =
        if is_spared(member, first).await? { Ok(Value::Null) } else { make_change(member, &proposed).await };
    if result.as_ref().is_err_and(is_temporary) {
        return result.map(drop);
    }
    member
        .recorder()
        .write(RecordCommand::Conclude { are_valid: is_valid(&result) })
        .await
        .map_err(unavailable)
}

fn is_restored_since(member: &Member, time_ms: i64) -> bool {
    member.restored_ms().is_some_and(|restored_ms| restored_ms >= time_ms)
}

/// A shorter retention may be the very mistake that a restore was meant to undo.
fn is_undone_by_restore(member: &Member, record: &Record) -> bool {
    let is_own =
        record.subject.kind == SubjectKind::Setting && OWN_SETTINGS.contains(&record.subject.name.as_str());
    is_restored_since(member, record.version.cast_signed()) && (is_own || may_keep_less(member, record))
}

/// A drain is meant for one process, whose successor may have taken its client id by now.
fn is_outdated_drain(member: &Member, record: &Record) -> bool {
    let goes_on =
        |id: &str| member.drains().is_elsewhere(&record.subject.name, id, |drain| drain.is_connected);
    let drained = record.field.strip_prefix(DRAIN_PREFIX).filter(|_| value_of(record) == true);
    drained.is_some_and(|id| is_late(member, record) && !goes_on(id))
}

/// Returns true for a late deletion that would destroy what the operator has never seen, or has restored on purpose.
async fn is_spared(member: &Member, record: &Record) -> Result<bool, Problem> {
    if !is_deletion(record) {
        return Ok(false);
    }
    let deleted_ms = deleted_ms(record);
    Ok(is_restored_since(member, deleted_ms)
        || is_overridden(member, &record.subject, record)
        || member.is_in_use(record.subject.clone(), deleted_ms).await?)
}

/// Applies a change that its writer has accepted.
async fn apply(member: &Member, records: &[Arc<Record>]) -> Result<Value, Problem> {
    let first = &records[0];
    let Subject { kind, name } = &first.subject;
    // An ordinary consumer group with the name of a deleted lane may belong to another application.
    if *kind == SubjectKind::Group
        && is_deletion(first)
        && !member.state().groups.is_lane(name)
        && member.records(|set| DeletedLane::precedes(first, set))
    {
        return Err(no_lane(member, name));
    }
    let result = make_change(member, records).await;
    let was_created_automatically = first.field == CREATION
        && result.as_ref().is_err_and(|problem| problem.kind == ProblemKind::Exists)
        && is_late(member, first)
        && !is_restored_since(member, first.version.cast_signed())
        && overrides_of(member, &first.subject).is_empty();
    match request_for(records, |_| false)
        .and_then(|creation| as_change(member, creation))
        .filter(|_| was_created_automatically)
    {
        Some(change) => member.act(change, Reach::Own).await,
        None => result,
    }
}

async fn make_change(member: &Member, records: &[Arc<Record>]) -> Result<Value, Problem> {
    let Subject { kind, name } = &records[0].subject;
    let unreadable = || ProblemKind::Failed.with("this release cannot read the change");
    if *kind == SubjectKind::Setting {
        let value = value_of(&records[0]).as_str().ok_or_else(unreadable)?.to_owned();
        return member.change_setting(name.clone(), value).await.map(|()| Value::Null);
    }
    let has_attribute = |attribute: &str| match kind {
        SubjectKind::Topic => {
            member.state().topics.get(name).is_some_and(|topic| topic.attributes.contains_key(attribute))
        }
        _ => member.state().groups.get(name).is_some_and(|group| group.attributes.contains_key(attribute)),
    };
    member.act(request_for(records, has_attribute).ok_or_else(unreadable)?, Reach::Own).await
}

/// Returns the change that gives an existing subject the values of a creation. It hides and expires no message.
fn as_change(member: &Member, creation: Request) -> Option<Request> {
    match creation {
        Request::CreateTopic(mut new) => {
            new.attributes.retain(|text| {
                text.split_once('=').is_none_or(|(name, value)| {
                    !attribute_keeps_less(member, &new.topic, name.trim(), value.trim())
                })
            });
            let ordered = new.ordered.then_some(true);
            Some(
                ChangeTopic {
                    topic: new.topic,
                    ordered,
                    attributes: new.attributes,
                    ..ChangeTopic::default()
                }
                .into(),
            )
        }
        Request::CreateGroup(new) => Some(
            ChangeGroup {
                group: new.group,
                max_retries: new.max_retries,
                orderly: new.orderly,
                priority_factor: new.priority_factor,
                lane_rule: new.lane_rule,
                lane_idle_time: new.lane_idle_time,
                attributes: new.attributes,
                ..ChangeGroup::default()
            }
            .into(),
        ),
        _ => None,
    }
}
