//! Checks changes of lanes, a copy or deletion of offsets, and the id of a consumer to drain, against the whole cluster. Clients
//! reach only the broker groups that they use, so no single one knows all consumers, or whether a name is taken or misspelled.

use std::collections::BTreeSet;

use futures_util::future::join_all;
use raftmq_api::text::quoted;
use raftmq_api::tr;
use raftmq_api::{
    ChangeGroup, CopyOffsets, CreateGroup, CreateTopic, DeleteGroup, DeleteOffsets, GetGroup, Group, Problem,
    ProblemKind,
};
use raftmq_broker::metadata::Definition;
use raftmq_broker::state::delivery_attributes::isolation_in;
use raftmq_cluster::call::Call;
use raftmq_cluster::fan_out::FanOut;
use raftmq_cluster::{may_have_deleted_group, unlisted_group};

use super::spread::shapes_of;
use crate::attributes::base_of;
use crate::permissions::Caller;

/// A broker group without the lane would treat its consumers as an ordinary consumer group, and give them all messages.
pub(super) async fn check_creation(fan_out: &FanOut<'_>, new: &CreateGroup) -> Result<(), Problem> {
    let Some(base) = base_of(new) else { return Ok(()) };
    if new.broker.is_some() {
        return Err(ProblemKind::Invalid.with(
            "cannot create a lane on only one broker group, because a lane has to exist on all broker \
             groups: leave out --broker",
        ));
    }
    let show = |group: &str| fan_out.execute::<Group>(None, Call::of(GetGroup { group: group.to_owned() }));
    show(&base).await.map_err(|problem| match problem.kind {
        ProblemKind::NotFound => problem.kind.with(tr!("answer-lane-base-missing", base = quoted(&base))),
        _ => problem,
    })?;
    if isolation_in(&new.attributes) == Some(true) {
        check_name_for_isolation(fan_out, &new.group).await?;
    }
    let parts = show(&new.group).await.unwrap_or_default();
    // The ended lane would stay there, and its base group would get the messages of the new one.
    if let Some((broker, _)) =
        parts.iter().find(|(_, part)| part.summary.lane.as_ref().is_some_and(|lane| lane.has_ended))
    {
        return Err(ProblemKind::Exists.with(tr!(
            "answer-lane-name-ended",
            group = quoted(&new.group),
            broker
        )));
    }
    match parts.is_empty()
        || parts.iter().any(|(_, part)| part.summary.lane.as_ref().is_some_and(|lane| lane.base == base))
    {
        true => Ok(()),
        false => Err(ProblemKind::Exists.with(tr!("answer-lane-name-taken", group = quoted(&new.group)))),
    }
}

/// Refuses to delete a lane unless each broker group that answers can do so. It would otherwise stay on some of them.
pub(super) async fn check_lane_deletion(fan_out: &FanOut<'_>, old: &DeleteGroup) -> Result<(), Problem> {
    let FanOut { brokers, directory, .. } = fan_out;
    let names = directory.select(old.broker.as_deref())?;
    if names.len() <= 1 {
        return Ok(());
    }
    let check = Call::CheckLaneDeletion(old.group.clone());
    let answers = join_all(names.iter().map(|name| brokers.call::<()>(directory, name, &check))).await;
    answers
        .into_iter()
        .filter_map(Result::err)
        .find(|problem| problem.kind == ProblemKind::Invalid)
        .map_or(Ok(()), Err)
}

/// Refuses to take a topic to a broker group on which one of its readers is a lane, because that reader would miss messages there.
pub(super) async fn check_readers(fan_out: &FanOut<'_>, new: &CreateTopic) -> Result<(), Problem> {
    let FanOut { brokers, directory, .. } = fan_out;
    // The creation itself reports the broker groups that cannot be reached.
    let shapes = shapes_of(fan_out, &new.topic).await.unwrap_or_default();
    let is_ordinary = |definition: &&Definition| definition.lane().is_none();
    let definitions = shapes.values().flat_map(|shape| &shape.definitions).filter(is_ordinary);
    let readers = BTreeSet::from_iter(definitions.filter_map(|definition| match definition {
        Definition::Group(group) => Some(group.name.clone()),
        _ => None,
    }));
    let mut targets = directory.select(new.broker.as_deref())?;
    targets.retain(|name| !readers.is_empty() && !shapes.contains_key(*name));
    let query = Call::LanesAmong(Vec::from_iter(readers));
    let answers =
        join_all(targets.iter().map(|name| brokers.call::<Vec<String>>(directory, name, &query))).await;
    match targets.into_iter().zip(answers).find_map(|(broker, lanes)| Some((broker, lanes.ok()?.pop()?))) {
        Some((broker, group)) => Err(ProblemKind::Refused.with(tr!("answer-reader-is-lane", group, broker))),
        None => Ok(()),
    }
}

/// Refuses to end a lane that is isolated on only some broker groups, because the others would hand its messages over.
pub(super) async fn check_end(fan_out: &FanOut<'_>, change: &ChangeGroup) -> Result<(), Problem> {
    if !change.end_lane || fan_out.directory.addresses.len() <= 1 {
        return Ok(());
    }
    let parts = fan_out.execute::<Group>(None, Call::of(GetGroup { group: change.group.clone() })).await;
    let find = |is_isolated: bool| {
        let is_such =
            |part: &Group| part.summary.lane.as_ref().is_some_and(|lane| lane.is_isolated == is_isolated);
        parts.iter().flatten().find(|(_, part)| is_such(part))
    };
    match find(true).and(find(false)) {
        Some((broker, _)) => {
            Err(ProblemKind::Refused.with(tr!("answer-lane-partly-isolated", group = change.group, broker)))
        }
        None => Ok(()),
    }
}

/// Refuses the changes of a lane's isolation that an absent broker group would get wrong.
pub(super) async fn check_isolation(fan_out: &FanOut<'_>, change: &ChangeGroup) -> Result<(), Problem> {
    let group = &change.group;
    match isolation_in(&change.attributes) {
        Some(true) if is_isolated(fan_out, group).await => Ok(()),
        Some(true) => check_name_for_isolation(fan_out, group).await,
        // If the lane were isolated again before its return, it would see no change, and would keep the former expressions.
        Some(false) if change.broker.is_none() => {
            absent_broker(fan_out, group).await?.map_or(Ok(()), |broker| {
                Err(ProblemKind::Refused.with(tr!("answer-lane-lifting-needs-all", group, broker)))
            })
        }
        _ => Ok(()),
    }
}

/// Returns true if a lane is isolated on all broker groups that answer.
async fn is_isolated(fan_out: &FanOut<'_>, name: &str) -> bool {
    let parts = fan_out.execute::<Group>(None, Call::of(GetGroup { group: name.to_owned() })).await;
    let is_such = |part: &Group| part.summary.lane.as_ref().is_some_and(|lane| lane.is_isolated);
    parts.is_ok_and(|parts| parts.iter().all(|(_, part)| is_such(part)))
}

/// A broker group that has missed the deletion of a lane would give its backlog to an isolated lane with the same name.
async fn check_name_for_isolation(fan_out: &FanOut<'_>, name: &str) -> Result<(), Problem> {
    if may_have_deleted_group(fan_out.brokers, name)
        && let Some(broker) = absent_broker(fan_out, name).await?
    {
        let group = quoted(name);
        return Err(ProblemKind::Refused.with(tr!("answer-lane-name-needs-all", group, broker)));
    }
    Ok(())
}

/// Returns a broker group that cannot be asked about a consumer group now.
async fn absent_broker(fan_out: &FanOut<'_>, group: &str) -> Result<Option<String>, Problem> {
    for broker in fan_out.directory.select(None)? {
        let show = Call::of(GetGroup { group: group.to_owned() });
        let answer = fan_out.execute::<Group>(Some(broker), show).await;
        if answer.is_err_and(|problem| problem.kind != ProblemKind::NotFound) {
            return Ok(Some(broker.to_owned()));
        }
    }
    Ok(unlisted_group(fan_out))
}

/// Refuses to drain a consumer that no broker group knows, because its id is probably misspelled.
pub(super) async fn check_drain(fan_out: &FanOut<'_>, change: &ChangeGroup) -> Result<(), Problem> {
    if change.drain.is_empty() {
        return Ok(());
    }
    let parts = fan_out.execute::<Group>(None, Call::of(GetGroup { group: change.group.clone() })).await?;
    let is_connected =
        |id: &String| parts.iter().flat_map(|(_, part)| &part.clients).any(|client| client.id == *id);
    match change.drain.iter().find(|id| !is_connected(id)) {
        Some(id) => Err(ProblemKind::NotFound.with(format!(
            "{} has no connected consumer {}: `raftmq group show` lists the ids of the connected \
                 consumers",
            change.group,
            quoted(id)
        ))),
        None => Ok(()),
    }
}

/// A consumer may have reached only some broker groups so far, and the others would delete its offsets.
pub(super) async fn check_deletion(fan_out: &FanOut<'_>, old: &DeleteOffsets) -> Result<(), Problem> {
    let parts = fan_out.execute::<Group>(None, Call::of(GetGroup { group: old.group.clone() })).await;
    match parts
        .iter()
        .flatten()
        .find(|(_, part)| part.subscriptions.iter().any(|known| known.topic == old.topic))
    {
        Some((broker, _)) => Err(ProblemKind::Refused.with(tr!(
            "answer-offsets-in-use",
            group = old.group,
            topic = old.topic,
            broker
        ))),
        None => Ok(()),
    }
}

/// A copy of offsets includes the retries of the source's lanes. The leaders name these, as this node may have no replica.
pub(super) async fn check_copy(
    fan_out: &FanOut<'_>,
    copy: &CopyOffsets,
    caller: &Caller,
) -> Result<(), Problem> {
    if caller.principal.is_none() {
        return Ok(());
    }
    let parts = match fan_out.execute::<Group>(None, Call::of(GetGroup { group: copy.source.clone() })).await
    {
        Err(Problem { kind: ProblemKind::NotFound, .. }) => return Ok(()),
        found => found?,
    };
    let mut lanes = parts.iter().flat_map(|(_, group)| &group.lanes);
    lanes
        .try_for_each(|lane| caller.check_copy_of_retries(&lane.name, &copy.group))
        .map_err(|denial| ProblemKind::Forbidden.with(denial))
}
