//! Gives a new broker group the definitions that the first broker group has. Records cannot do that, because much of it is
//! no change for the whole cluster: it comes from a settings file, from clients, from mqadmin or from an earlier release.

use std::collections::BTreeSet;

use raftmq_api::Problem;
use raftmq_broker::metadata::Definition;
use raftmq_broker::state::SubjectKind;
use serde_json::Value;

use super::checks::is_deletion;
use super::exchange::Peers;
use crate::call::{Call, JournalStep, Order};
use crate::member::Member;
use crate::records::{View, roster, unavailable};

/// A request has this many definitions at most, so that it is answered within its time limit.
const DEFINITIONS_PER_REQUEST_MAX: usize = 100;

/// `generation` is `None` for a broker group from the nodes' settings, which finds its first users by itself.
pub(super) async fn seed(
    peers: &Peers<'_>,
    first_group: &Member,
    broker: &str,
    generation: Option<u64>,
) -> Result<(), Problem> {
    let tell =
        async |call: Call| peers.brokers.call::<Value>(&peers.directory, broker, &call).await.map(drop);
    let recorder = first_group.recorder();
    let is_upgraded = first_group.records(|set| roster::is_upgraded(set, first_group.name()));
    let catch_up = || tell(Call::Reconcile { writer: first_group.name().to_owned(), records: Vec::new() });
    if is_upgraded {
        // The copy has all changes before this version, and the later ones are applied on top of it.
        let version = recorder.next_version().min(generation.unwrap_or(u64::MAX));
        let start = generation.map(|_| roster::new_generation(broker, version));
        if start.is_some() || first_group.records(|set| roster::entered_at(set, broker)).is_none() {
            recorder
                .note(start.into_iter().chain([roster::entry(broker, version)]).collect())
                .await
                .map_err(unavailable)?;
        }
        catch_up().await?;
    }
    let step = JournalStep { previous: 0, revision: first_group.state().journal.followed() };
    for part in Definition::all_of(first_group.state()).chunks(DEFINITIONS_PER_REQUEST_MAX) {
        tell(Call::Inherit(part.to_vec())).await?;
    }
    let copies_users = generation.is_some() && first_group.state().users.directory().version() > 0;
    let order = Order::Inherited { users_of: copies_users.then(|| first_group.name().to_owned()) };
    tell(Call::Follow { step, order }).await?;
    if is_upgraded {
        let seeded = roster::seeded(broker, recorder.next_version(), generation.unwrap_or(0));
        recorder.note(vec![seeded]).await.map_err(unavailable)?;
        catch_up().await?;
    }
    Ok(())
}

/// Gives the lanes of this broker group to one that was founded separately. It has no other definitions in common with this one, but
/// clients use both alike. Without a lane, it would give that lane's messages to the base group, and all messages to the lane.
/// A repetition offers only the lanes that it has refused.
pub(super) async fn give_lanes(peers: &Peers<'_>, giver: &Member, broker: &str) -> Result<(), Problem> {
    let is_deleted = |name: &str| {
        let records = giver.records(|set| {
            [giver.name(), broker].map(|holder| View::new(set, holder).of(&SubjectKind::Group.named(name)))
        });
        records.iter().any(|records| records.last().is_some_and(|newest| is_deletion(newest)))
    };
    let earlier = giver.records(|set| roster::refused_lanes(set, giver.name(), broker));
    let is_offered =
        |name: &str| earlier.as_ref().is_none_or(|names| names.contains(name)) && !is_deleted(name);
    let recorder = giver.recorder();
    let deleted = earlier.iter().flatten().filter(|name| !giver.state().groups.is_lane(name));
    let mut definitions: Vec<_> = deleted
        .map(|name| Definition::DeletedLane { name: name.clone(), time_ms: recorder.now_ms() })
        .collect();
    definitions.extend(Definition::lanes_of(giver.state(), is_offered));
    let mut refused = BTreeSet::new();
    for part in definitions.chunks(DEFINITIONS_PER_REQUEST_MAX) {
        let names: Option<Vec<String>> =
            peers.brokers.call(&peers.directory, broker, &Call::Inherit(part.to_vec())).await?;
        refused.extend(names.into_iter().flatten());
    }
    if earlier.as_ref() == Some(&refused) {
        return Ok(());
    }
    let offer = roster::lanes_offered(giver.name(), recorder.next_version(), broker, &refused);
    recorder.note(vec![offer]).await.map_err(unavailable)
}

/// Makes a broker group known to one that was founded separately, and that may look for others only rarely. Before that one answers, it
/// offers the refused lanes again.
pub(super) async fn introduce(peers: &Peers<'_>, newcomer: &Member, broker: &str) -> Result<(), Problem> {
    let writer = newcomer.name().to_owned();
    let records = newcomer.records(|set| roster::entries(set, &writer).cloned().collect());
    peers.brokers.execute(&peers.directory, broker, &Call::Reconcile { writer, records }).await.map(drop)
}
