//! Gives a new broker group the definitions that the first broker group has. Records cannot do that, because much of it is
//! no change for the whole cluster: it comes from a settings file, from clients, from mqadmin or from an earlier release.

use raftmq_api::Problem;
use raftmq_broker::metadata::Definition;
use serde_json::Value;

use super::exchange::Peers;
use crate::call::{Call, JournalStep, Order};
use crate::member::Member;
use crate::records::{roster, unavailable};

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
