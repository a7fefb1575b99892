//! Ends a drain with the process to which it applies. A new process can have the client id of the old one, so a process is
//! known by its connections to all broker groups.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use tokio::time::Instant;

use super::parts::DeployTaskParts;
use crate::clients::{Connection, SubscriptionLookup};
use crate::consume::owed::topics_of;
use crate::error::Error;
use crate::metadata::{DrainProgress, GroupChange};
use crate::state::short_id;

/// A drain ends if its consumer has not registered with this leader for this long, which covers the interval of heartbeats.
const UNSEEN_TIME_MAX: Duration = Duration::from_secs(60);
/// The other broker groups can see the end of a drain for this long.
const END_NOTICE_TIME: Duration = Duration::from_secs(5);
/// A new leader has heard by this time if a drain ended around its election.
const TAKEOVER_TIME: Duration = Duration::from_secs(10);

struct Process {
    /// Empty until the consumer has registered with this leader.
    connections: BTreeSet<SocketAddr>,
    /// Later connections with its client id, each with the time of the first heartbeat that was seen there.
    newcomers: BTreeMap<SocketAddr, u64>,
    since: Instant,
    is_connected: bool,
    /// True if the consumer was not registered here at first, so the one that comes may be its successor.
    is_late: bool,
    /// True if the drain began under an earlier leader.
    is_inherited: bool,
}

impl Process {
    /// Takes the connections of its client id with their last heartbeats. A new one can be a successor's while the old ones are
    /// half open, so it counts only after a later heartbeat over an old one.
    fn note_connections(&mut self, present: &BTreeMap<SocketAddr, u64>) {
        if self.connections.is_empty() {
            return self.connections.extend(present.keys());
        }
        self.connections.retain(|address| present.contains_key(address));
        self.newcomers.retain(|address, _| present.contains_key(address));
        let alive_ms = self.connections.iter().map(|address| present[address]).max();
        for (address, heartbeat_ms) in present {
            if Some(*self.newcomers.entry(*address).or_insert(*heartbeat_ms)) < alive_ms {
                self.connections.insert(*address);
            }
        }
    }

    fn may_be_successor(&self) -> bool {
        self.is_late || self.is_inherited && self.since.elapsed() < TAKEOVER_TIME
    }
}

#[derive(Default)]
pub(super) struct Drains {
    /// The processes that are being drained, by consumer group and client id.
    running: BTreeMap<String, BTreeMap<String, Process>>,
    ended: Vec<(Instant, DrainProgress)>,
    /// False during the first round of a term.
    has_published: bool,
}

impl Drains {
    /// Forgets all consumer groups but these, and returns their names.
    pub(super) fn groups(&mut self, draining: &[String]) -> Vec<String> {
        self.running.retain(|group, _| draining.contains(group));
        self.ended.retain(|(at, _)| at.elapsed() < END_NOTICE_TIME);
        draining.to_vec()
    }

    /// Lets the other broker groups see these drains.
    pub(super) fn publish<C: Connection>(&mut self, parts: &DeployTaskParts<'_, C>) {
        self.has_published = true;
        let all = self.running.iter().flat_map(|(group, processes)| {
            processes.iter().map(move |(id, process)| DrainProgress {
                group: group.clone(),
                client_id: id.clone(),
                is_busy: has_messages(parts, group, id),
                is_connected: process.is_connected && !process.may_be_successor(),
                has_ended: false,
            })
        });
        parts.groups.drains.set_own(all.chain(self.ended.iter().map(|(_, drain)| drain.clone())).collect());
    }

    pub(super) async fn end_finished<C: Connection>(
        &mut self,
        parts: &DeployTaskParts<'_, C>,
        name: &str,
    ) -> Result<(), Error> {
        let Some(group) = parts.replica.state().groups.get(name) else { return Ok(()) };
        let processes = self.running.entry(name.to_owned()).or_default();
        processes.retain(|id, _| group.draining().any(|draining| draining == id));
        let mut change = GroupChange::new(name);
        for id in group.draining() {
            let present = parts.clients.heartbeats_of(name, id);
            let new = || Process {
                connections: BTreeSet::new(),
                newcomers: BTreeMap::new(),
                since: Instant::now(),
                is_connected: false,
                is_late: present.is_empty(),
                is_inherited: !self.has_published,
            };
            let process = processes.entry(id.to_owned()).or_insert_with(new);
            let has_ended = match process.connections.is_empty() {
                _ if process.may_be_successor()
                    && parts.groups.drains.is_elsewhere(name, id, |drain| drain.has_ended) =>
                {
                    true
                }
                true => present.is_empty() && process.since.elapsed() >= UNSEEN_TIME_MAX,
                false => !process.connections.iter().any(|address| present.contains_key(address)),
            };
            process.is_connected = !has_ended && !present.is_empty();
            if !has_ended {
                process.note_connections(&present);
            } else if !parts.groups.drains.is_elsewhere(name, id, |drain| drain.is_connected) {
                change.undrain.push(id.to_owned());
                let notice = DrainProgress {
                    group: name.to_owned(),
                    client_id: id.to_owned(),
                    is_busy: false,
                    is_connected: false,
                    has_ended: true,
                };
                self.ended.extend((!process.connections.is_empty()).then(|| (Instant::now(), notice)));
            }
        }
        if !change.undrain.is_empty() {
            tracing::info!(group = name, consumers = ?change.undrain, "drains end with their consumers");
            parts.groups.change_group(&change).await?;
        }
        Ok(())
    }
}

/// Returns true if a consumer has pulled or popped messages that it has not finished.
pub(super) fn has_messages<C: Connection>(
    parts: &DeployTaskParts<'_, C>,
    group: &str,
    client_id: &str,
) -> bool {
    let state = parts.replica.state();
    let owner = Some(short_id(client_id));
    let leases = state.pops.of_group(group);
    let is_unfinished = |topic: &str, queue_id| {
        parts.traffic.last_pull(group, topic, queue_id).is_some_and(|pull| {
            parts.clients.client_id(group, pull.connection).as_deref() == Some(client_id)
                && parts.offsets.get(group, topic, queue_id).unwrap_or(0).cast_signed() < pull.offset
        })
    };
    let mut names = topics_of(parts.replica, group);
    names.extend(parts.clients.subscribed_topics(group));
    let mut topics = names.iter().filter_map(|name| state.topics.get(name));
    leases.iter().any(|(.., leases)| leases.leases().any(|lease| lease.terms.owner == owner))
        || topics.any(|topic| (0..topic.read_queues).any(|queue_id| is_unfinished(&topic.name, queue_id)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn new_connection_belongs_to_a_process_that_has_outlived_its_first_heartbeat() {
        let [old, new] = [1, 2].map(|port| SocketAddr::from(([127, 0, 0, 1], port)));
        let mut process = Process {
            connections: BTreeSet::new(),
            newcomers: BTreeMap::new(),
            since: Instant::now(),
            is_connected: true,
            is_late: false,
            is_inherited: false,
        };
        process.note_connections(&[(old, 10)].into());
        for (old_ms, new_ms, is_own) in [(10, 20, false), (10, 50, false), (40, 50, true)] {
            process.note_connections(&[(old, old_ms), (new, new_ms)].into());
            assert_eq!(process.connections.contains(&new), is_own);
        }
    }
}
