//! Hands the start of a broadcasting consumer that had not registered over to its client id.
//!
//! Only a consumer that is recognized as its owner takes such a start away. Others that may be the same program begin
//! there too if they have no place.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;

use raftmq_world::hash::hash_of;

use super::Broker;
use super::broadcast_starts::lowered;
use crate::clients::{Client, Connection};
use crate::consume::broadcasters::{STOPPED_TIME_MAX, write_in_parts};
use crate::error::Error;
use crate::leader::Leadership;
use crate::state::{BroadcastPlace, BroadcasterKey, Clues, NamedCommand};

/// An unnamed start ends this soon if it is likely to bring old messages to consumers that don't want them.
const BRIEF_MS: i64 = 3_600_000;

/// A consumer's present run, as it has just reported it.
#[derive(Clone, Copy)]
pub(super) struct Run {
    pub(super) started_ms: Option<i64>,
    /// True if nothing shows that its application ever commits.
    pub(super) starts_anew: bool,
}

/// The key is a consumer group and a connection id.
pub(super) type Runs<'a> = BTreeMap<(&'a str, u64), Run>;

impl<C: Connection> Broker<C> {
    /// Adds to the clues about the consumer on a connection. They are stored with its unnamed starts.
    pub fn note_clue(&self, group: &str, peer: SocketAddr, add: impl FnOnce(&mut Clues)) {
        let key = hash_of((group, peer));
        let mut all = self.replica.state().broadcast_pulls.clues.lock();
        let mut clues = all.get(&key).cloned().unwrap_or_default();
        add(&mut clues);
        all.insert(key, clues);
    }

    /// Returns the unnamed places that may be a consumer's. A balancer can give it another IP address.
    fn possible_starts(
        &self,
        unnamed: BroadcasterKey<'_>,
        client_id: Option<&str>,
    ) -> Vec<Arc<BroadcastPlace>> {
        let prefix = unnamed.host_prefix();
        let now_ms = self.replica.group().clock().now_ms();
        let mut places = self.replica.state().broadcast_places.of_topic(unnamed.group, unnamed.topic);
        places.retain(|place| {
            place.expires_ms.is_some()
                && match &place.clues.client_id {
                    Some(its) => client_id.is_none_or(|own| own == its),
                    None => place.name.starts_with(&prefix) || now_ms < place.made_ms + BRIEF_MS,
                }
        });
        places
    }

    /// Returns the earliest start that a consumer may have made without a name.
    pub fn earliest_unnamed_start(
        &self,
        unnamed: BroadcasterKey<'_>,
        client_id: Option<&str>,
        queue_id: u32,
    ) -> Option<u64> {
        let prefix = unnamed.host_prefix();
        let noted = {
            let starts = self.replica.state().broadcast_pulls.new_starts.lock();
            let at_host = starts.range(prefix.clone()..).take_while(|(name, _)| name.starts_with(&prefix));
            at_host.filter_map(|(_, own)| *own.get(&queue_id)?).min()
        };
        earliest(&self.possible_starts(unnamed, client_id), queue_id).into_iter().chain(noted).min()
    }

    /// Returns true if only a consumer's report tells whether the start of an earlier run still holds.
    pub fn start_needs_report(&self, unnamed: BroadcasterKey<'_>, client_id: &str) -> bool {
        let own = unnamed.name();
        self.replica.state().broadcast_places.is_for_one_run(BroadcasterKey { client_id, ..unnamed })
            || self
                .possible_starts(unnamed, Some(client_id))
                .iter()
                .any(|place| place.clues.may_never_commit && place.name != own)
    }

    /// Stores the noted starts, and gives unnamed ones to the consumers that have registered since.
    ///
    /// # Errors
    /// The change is not stored. The starts then stay noted for as long as this member leads.
    pub async fn store_broadcast_starts(&self) -> Result<(), Error> {
        let pulls = &self.replica.state().broadcast_pulls;
        let _changing = pulls.passed_starts.lock().await;
        let Ok(leadership) = Leadership::current(&self.replica) else {
            pulls.new_starts.lock().clear();
            return Ok(());
        };
        self.store_noted_starts(&leadership).await?;
        self.review_unnamed_starts(&leadership, &Runs::new()).await
    }

    pub(super) async fn review_unnamed_starts(
        &self,
        leadership: &Leadership,
        runs: &Runs<'_>,
    ) -> Result<(), Error> {
        let places = self.replica.state().broadcast_places.all();
        let mut members = BTreeMap::new();
        let mut commands = Vec::new();
        let mut identified = BTreeSet::new();
        for stored in places.iter().filter(|place| place.expires_ms.is_some()) {
            let BroadcasterKey { group, client_id, .. } = BroadcasterKey::of_name(&stored.name);
            let Some(peer) = BroadcasterKey::peer_of(client_id) else { continue };
            let members = members.entry(group).or_insert_with(|| self.clients.broadcasters(group));
            let mut place =
                BroadcastPlace { clues: self.clues_of(stored, group, peer), ..BroadcastPlace::clone(stored) };
            // The table of consumers takes care of queues and broker groups that are added while it is stopped.
            if let Clues { client_id: Some(client_id), started_ms: Some(_), .. } = &place.clues
                && place.clues != stored.clues
            {
                identified
                    .insert(BroadcasterKey { client_id, ..BroadcasterKey::of_name(&place.name) }.name());
            }
            let run_of = |client: &Client<C>| runs.get(&(group, client.connection.id())).copied();
            let is_at_host = |client: &Client<C>| client.connection.address().ip() == peer.ip();
            let owner = members.iter().find(|client| {
                client.connection.address() == peer
                    || place.clues.client_id.as_deref() == Some(&client.id)
                    || is_at_host(client) && run_of(client).is_some_and(|run| run.has_made(&place))
            });
            if owner.is_some_and(|owner| self.hand_over_start(&place, owner, run_of(owner))) {
                continue;
            }
            let now_ms = self.replica.group().clock().now_ms();
            if place.clues.may_never_commit
                || place.clues.client_id.is_none() && members.iter().any(is_at_host)
            {
                place.expires_ms = place.expires_ms.min(Some(now_ms + BRIEF_MS));
            } else if place.clues.client_id != stored.clues.client_id {
                place.expires_ms = Some(now_ms + STOPPED_TIME_MAX.as_millis() as i64);
            }
            commands.extend((place != **stored).then_some(NamedCommand::Put(place)));
        }
        self.enter_broadcasters(leadership, identified).await?;
        write_in_parts(leadership, commands).await?;
        self.store_noted_starts(leadership).await
    }

    fn clues_of(&self, place: &BroadcastPlace, group: &str, peer: SocketAddr) -> Clues {
        let noted = self
            .replica
            .state()
            .broadcast_pulls
            .clues
            .lock()
            .get(&hash_of((group, peer)))
            .cloned()
            .unwrap_or_default();
        Clues {
            started_ms: noted.started_ms.or(place.clues.started_ms),
            may_never_commit: noted.may_never_commit || place.clues.may_never_commit,
            client_id: noted.client_id.or_else(|| place.clues.client_id.clone()),
        }
    }

    /// Returns false if that has to wait for the owner's report.
    fn hand_over_start(&self, place: &BroadcastPlace, owner: &Client<C>, run: Option<Run>) -> bool {
        let unnamed = BroadcasterKey::of_name(&place.name);
        let named = BroadcasterKey { client_id: &owner.id, ..unnamed };
        let present_id = BroadcasterKey::unnamed_id(owner.connection.address());
        let present = BroadcasterKey { client_id: &present_id, ..unnamed };
        if run.is_none() && self.start_needs_report(present, &owner.id) {
            return false;
        }
        let topic = unnamed.topic.and_then(|topic| self.replica.state().topics.get(topic));
        let is_shrinking = topic.is_some_and(|topic| topic.sent_queues() < topic.read_queues);
        let holds = |place: &BroadcastPlace| {
            is_shrinking
                || !place.clues.may_never_commit
                || run.is_none_or(|run| !run.starts_anew || run.has_made(place))
        };
        // An old client shows an earlier commit only by its pulls.
        if !holds(place) && !self.replica.state().broadcast_places.has(&present.name()) {
            return false;
        }
        let mut possible = self.possible_starts(unnamed, Some(&owner.id));
        possible.retain(|place| holds(place));
        for (&queue_id, &start) in &place.offsets {
            if holds(place) {
                let known = self.broadcast_place(named, queue_id).or_else(|| earliest(&possible, queue_id));
                self.note_broadcast_start(named, queue_id, lowered(known, Some(start)));
            }
            self.note_broadcast_start(unnamed, queue_id, None);
        }
        true
    }
}

impl Run {
    fn has_made(self, place: &BroadcastPlace) -> bool {
        self.started_ms.is_some() && self.started_ms == place.clues.started_ms
    }
}

fn earliest(places: &[Arc<BroadcastPlace>], queue_id: u32) -> Option<u64> {
    let start = |place: &Arc<BroadcastPlace>| match queue_id < place.first_queues {
        true => place.offsets.get(&queue_id).copied(),
        false => Some(0),
    };
    places.iter().filter_map(start).min()
}
