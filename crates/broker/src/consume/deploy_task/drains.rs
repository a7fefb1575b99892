//! Ends a drain with the process to which it applies. A new process can have the client id of the old one, so a process is
//! known by its connections.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use tokio::time::Instant;

use super::parts::DeployTaskParts;
use crate::clients::Connection;
use crate::error::Error;
use crate::metadata::GroupChange;

/// A drain ends if its consumer has not registered with this leader for this long, which covers the interval of heartbeats.
const UNSEEN_TIME_MAX: Duration = Duration::from_secs(60);

struct Process {
    /// Empty until the consumer has registered with this leader.
    connections: BTreeSet<SocketAddr>,
    since: Instant,
}

/// The processes that are being drained, by consumer group and client id.
#[derive(Default)]
pub(super) struct Drains(BTreeMap<String, BTreeMap<String, Process>>);

impl Drains {
    /// Forgets all consumer groups but these, and returns their names.
    pub(super) fn groups(&mut self, draining: &[String]) -> Vec<String> {
        self.0.retain(|group, _| draining.contains(group));
        draining.to_vec()
    }

    pub(super) async fn end_finished<C: Connection>(
        &mut self,
        parts: &DeployTaskParts<'_, C>,
        name: &str,
    ) -> Result<(), Error> {
        let Some(group) = parts.replica.state().groups.get(name) else { return Ok(()) };
        let processes = self.0.entry(name.to_owned()).or_default();
        processes.retain(|id, _| group.draining().any(|draining| draining == id));
        let clients = parts.clients.consumer_clients(name);
        let mut change = GroupChange::new(name);
        for id in group.draining() {
            let new = || Process { connections: BTreeSet::new(), since: Instant::now() };
            let process = processes.entry(id.to_owned()).or_insert_with(new);
            let present: BTreeSet<_> = clients
                .iter()
                .filter(|client| *client.id == *id)
                .map(|client| client.connection.address())
                .collect();
            let has_ended = match process.connections.is_empty() {
                true => present.is_empty() && process.since.elapsed() >= UNSEEN_TIME_MAX,
                false => process.connections.is_disjoint(&present),
            };
            match has_ended {
                true => change.undrain.push(id.to_owned()),
                false => process.connections = present,
            }
        }
        if !change.undrain.is_empty() {
            tracing::info!(group = name, consumers = ?change.undrain, "drains end with their consumers");
            parts.groups.change_group(&change).await?;
        }
        Ok(())
    }
}
