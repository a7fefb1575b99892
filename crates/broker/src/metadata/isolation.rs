//! Keeps the table of [isolations](Isolation) in step with the settings of lanes.

use raftmq_raft::{Change, Purpose};

use crate::error::Error;
use crate::leader::{Entry, Leadership};
use crate::limits::ISOLATIONS_MAX;
use crate::replica::Replica;
use crate::state::delivery_attributes::Lane;
use crate::state::{Isolation, IsolationEnd, Isolations, Named, NamedCommand, SubscriptionGroup};

/// Returns the change, if any, that has to be stored together with a lane's new settings.
pub(super) async fn isolation_change(
    replica: &Replica,
    leadership: &Leadership,
    name: &str,
    lane: Lane<'_>,
) -> Result<Option<Change>, Error> {
    let isolations = &replica.state().isolations;
    let present = isolations.present_of(lane.base, name);
    if !lane.is_isolated {
        let Some(present) = present else { return Ok(None) };
        // The present isolation goes last, so that a repetition finishes the work.
        for earlier in isolations.earlier_of(lane.base, name) {
            remove_isolation(leadership, &earlier).await?;
        }
        return Ok(Some(Change::new::<Isolations>(&removal(&present))?));
    }
    if present.as_ref().is_some_and(|present| present.text == lane.rule) {
        return Ok(None);
    }
    replica.require_feature_level(Isolation::FEATURE_LEVEL, "an isolated lane").await?;
    if isolations.count() >= ISOLATIONS_MAX {
        return Err(Error::ChangeRejected(format!(
            "cannot isolate the lane {name}, because the broker group keeps {ISOLATIONS_MAX} expressions of isolated \
             lanes, which is the limit: delete ended lanes, and wait until their messages expire"
        )));
    }
    let now = now(replica).await;
    let new = Isolation::new(lane.base, name, lane.rule, now.physical_offset);
    let entries = present.map(|present| present.until(now)).into_iter().chain([new]);
    Ok(Change::from_commands::<Isolations>(entries.map(NamedCommand::Put))?)
}

/// Returns the change, if any, that has to be stored together with the deletion of a consumer group.
pub(crate) async fn isolation_after_deletion(replica: &Replica, name: &str) -> Result<Option<Change>, Error> {
    let state = replica.state();
    let present = |group: &SubscriptionGroup| state.isolations.present_of(group.lane()?.base, name);
    let Some(present) = state.groups.get(name).as_deref().and_then(present) else { return Ok(None) };
    let commands = [NamedCommand::Put(present.until(now(replica).await)), removal(&present)];
    Ok(Change::from_commands::<Isolations>(commands)?)
}

pub(crate) async fn remove_isolation(leadership: &Leadership, isolation: &Isolation) -> Result<(), Error> {
    let entry = Entry::command::<Isolations>(Purpose::FreeingSpace, &removal(isolation))?;
    leadership.write(entry).in_time().await.map(drop)
}

fn removal(isolation: &Isolation) -> NamedCommand<Isolation> {
    NamedCommand::Delete { name: isolation.name().to_owned() }
}

/// Returns a moment after all messages that have been acknowledged.
async fn now(replica: &Replica) -> IsolationEnd {
    replica.wait_until_visible().await;
    IsolationEnd {
        physical_offset: replica.store().dispatched_physical_offset(),
        time_ms: replica.group().clock().now_ms(),
    }
}
