//! Keeps the table of [isolations](Isolation) in step with the settings of lanes, and with the places to which their messages go.

use std::collections::BTreeSet;
use std::sync::Arc;

use raftmq_raft::{Change, Purpose};

use crate::error::Error;
use crate::leader::{Entry, Leadership};
use crate::limits::ISOLATIONS_MAX;
use crate::replica::Replica;
use crate::state::delivery_attributes::Lane;
use crate::state::{Isolation, IsolationEnd, IsolationStart, Isolations, Named, NamedCommand, State};

/// Returns the change, if any, that has to be stored together with a lane's new settings.
pub(super) async fn isolation_change(
    replica: &Replica,
    leadership: &Leadership,
    name: &str,
    lane: Lane<'_>,
) -> Result<Option<Change>, Error> {
    let state = replica.state();
    let present = state.isolations.present_of(lane.base, name);
    if !lane.is_isolated {
        let Some(present) = present else { return Ok(None) };
        // The present isolation goes last, so that a repetition finishes the work.
        for earlier in state.isolations.earlier_of(lane.base, name) {
            remove_isolation(leadership, &earlier).await?;
        }
        return Ok(Some(Change::new::<Isolations>(&removal(&present))?));
    }
    let lane_set = state.lanes.lane_set_of(name);
    let lane_end = lane_set.as_ref().and_then(|lane_set| lane_set.end_of(name));
    let yields_from = lane.has_ended.then(|| lane_end.unwrap_or(Isolation::HERE));
    if let Some(present) = present.as_ref().filter(|present| present.rule.text() == lane.rule) {
        let is_ending = lane.has_ended && present.yields_from.is_none();
        let ended = is_ending.then(|| Isolation::clone(present).yielding_from(yields_from));
        return Ok(Change::from_commands::<Isolations>(ended.map(NamedCommand::Put))?);
    }
    replica.require_feature_level(Isolation::FEATURE_LEVEL, "an isolated lane").await?;
    check_room(state)?;
    // A lane that is isolated later keeps the messages that its expression has selected already.
    let rule_start = lane_set.as_ref().and_then(|lane_set| lane_set.start_of_last_rule(name, lane.rule));
    let is_whole = match (&present, &lane_set) {
        (Some(present), _) => present.is_whole,
        (None, Some(lane_set)) => lane_set.start_of(name) == rule_start,
        (None, None) => !state.groups.has(name),
    };
    let end = now(replica);
    let start = IsolationStart {
        physical_offset: rule_start.unwrap_or(Isolation::HERE),
        time_ms: rule_start.is_none().then_some(end.time_ms),
    };
    let prior = lane_set.as_ref().zip(rule_start).map(|(lane_set, from)| lane_set.rules_ahead_of(name, from));
    let new = Isolation::new(lane.base, name, lane.rule, start, is_whole)
        .after(&prior.unwrap_or_default())
        .yielding_from(yields_from);
    let entries = present.map(|present| present.until(end)).into_iter().chain([new]);
    Ok(Change::from_commands::<Isolations>(entries.map(NamedCommand::Put))?)
}

/// Returns the change, if any, that has to be stored together with the deletion of a consumer group. If the rest of the cluster has
/// deleted a lane earlier, at `deleted_ms`, its isolations end at that time. They would otherwise cover the messages made since then.
pub(crate) fn isolation_after_deletion(
    replica: &Replica,
    name: &str,
    deleted_ms: Option<i64>,
) -> Result<Option<Change>, Error> {
    let state = replica.state();
    let present = state.isolations.present_named(name);
    let group = state.groups.get(name);
    let own_base = group.as_ref().and_then(|group| group.lane()).map(|lane| lane.base);
    let bases: BTreeSet<_> = present.iter().map(|present| present.base.as_str()).chain(own_base).collect();
    let mut end = now(replica);
    let mut commands = Vec::new();
    if let Some(time_ms) = deleted_ms {
        end.time_ms = end.time_ms.min(time_ms);
        for earlier in bases.into_iter().flat_map(|base| state.isolations.earlier_of(base, name)) {
            let too_late = earlier.end.filter(|end| end.time_ms > time_ms);
            commands.extend(
                too_late.map(|end| NamedCommand::Put(earlier.until(IsolationEnd { time_ms, ..end }))),
            );
        }
    }
    commands
        .extend(present.iter().flat_map(|present| [NamedCommand::Put(present.until(end)), removal(present)]));
    Ok(Change::from_commands::<Isolations>(commands)?)
}

/// Adds the ended isolation of another broker group, or prolongs it for later messages. A present one tells a new broker group that
/// its lane has had other rules, whose messages a retirement can bring here.
pub(super) async fn inherit_isolation(replica: &Arc<Replica>, isolation: Isolation) -> Result<(), Error> {
    replica.require_feature_level(Isolation::FEATURE_LEVEL, "an isolated lane").await?;
    let isolation = match replica.state().isolations.get(isolation.name()) {
        Some(known) if isolation.end.is_none() => known.is_whole.then(|| known.not_whole()),
        None if isolation.end.is_none() => None,
        Some(known) => known.prolonged_for(&isolation),
        None => Some(isolation.moved_to(Isolation::HERE)),
    };
    let Some(isolation) = isolation else { return Ok(()) };
    put_isolation(replica.state(), &Leadership::current(replica)?, isolation).await
}

pub(crate) async fn put_isolation(
    state: &State,
    leadership: &Leadership,
    isolation: Isolation,
) -> Result<(), Error> {
    if !state.isolations.has(isolation.name()) {
        check_room(state)?;
    }
    write(leadership, Some(Change::new::<Isolations>(&NamedCommand::Put(isolation))?)).await
}

pub(crate) async fn remove_isolation(leadership: &Leadership, isolation: &Isolation) -> Result<(), Error> {
    write(leadership, Some(Change::new::<Isolations>(&removal(isolation))?)).await
}

pub(super) async fn write(leadership: &Leadership, change: Option<Change>) -> Result<(), Error> {
    let Some(change) = change else { return Ok(()) };
    leadership.write(Entry::Change(Purpose::FreeingSpace, change)).in_time().await.map(drop)
}

fn removal(isolation: &Isolation) -> NamedCommand<Isolation> {
    NamedCommand::Delete { name: isolation.name().to_owned() }
}

fn check_room(state: &State) -> Result<(), Error> {
    match state.isolations.count() < ISOLATIONS_MAX {
        true => Ok(()),
        false => Err(Error::ChangeRejected(format!(
            "the broker group keeps {ISOLATIONS_MAX} expressions of isolated lanes, which is the limit: delete ended \
             lanes, and wait until their messages expire"
        ))),
    }
}

fn now(replica: &Replica) -> IsolationEnd {
    IsolationEnd::here(replica.group().clock().now_ms())
}
