//! Stores the offsets at which broadcasting consumers begin their queues, as no client has saved its own by then.

use std::collections::BTreeSet;

use raftmq_message::topic::validate_group;

use super::Broker;
use crate::clients::Connection;
use crate::consume::broadcasters::{STOPPED_TIME_MAX, write_in_parts};
use crate::error::Error;
use crate::leader::Leadership;
use crate::limits::BROADCASTERS_MAX;
use crate::state::{BroadcastPlace, BroadcasterKey, Named, NamedCommand};

/// In one consumer group and topic, further unnamed consumers at an IP address rely on the earlier starts of these.
const UNNAMED_PER_HOST_MAX: usize = 256;

impl<C: Connection> Broker<C> {
    pub fn keeps_broadcast_places(&self) -> bool {
        self.replica.is_serving_leader()
            && self.replica.group().feature_level() >= BroadcastPlace::FEATURE_LEVEL
    }

    /// Notes the offset at which a consumer begins a queue, unless its place there is earlier. `None` removes the place.
    pub fn note_broadcast_start(&self, key: BroadcasterKey<'_>, queue_id: u32, offset: Option<u64>) {
        if !self.keeps_broadcast_places() || validate_group(key.group).is_err() {
            return;
        }
        let mut starts = self.replica.state().broadcast_pulls.new_starts.lock();
        if starts.len() < BROADCASTERS_MAX {
            let noted = starts.entry(key.name()).or_default().entry(queue_id).or_default();
            *noted = lowered(*noted, offset);
        }
    }

    /// Returns a consumer's place in a queue, whether it is stored or only noted.
    pub fn broadcast_place(&self, key: BroadcasterKey<'_>, queue_id: u32) -> Option<u64> {
        let state = self.replica.state();
        let noted =
            state.broadcast_pulls.new_starts.lock().get(&key.name()).and_then(|own| *own.get(&queue_id)?);
        noted.into_iter().chain(state.broadcast_places.offset(key, queue_id)).min()
    }

    pub(super) async fn enter_broadcasters(
        &self,
        leadership: &Leadership,
        names: BTreeSet<String>,
    ) -> Result<(), Error> {
        match self.roster().enter(leadership, names).await {
            // The deploy task reports a full table.
            Err(Error::ChangeRejected(_)) => Ok(()),
            outcome => outcome,
        }
    }

    fn empty_place(&self, name: &str) -> BroadcastPlace {
        let key = BroadcasterKey::of_name(name);
        let mut place = BroadcastPlace { name: name.to_owned(), ..BroadcastPlace::default() };
        if key.is_unnamed() {
            let topic = key.topic.and_then(|topic| self.replica.topic_or_light_queue(topic).ok());
            place.first_queues = topic.map_or(0, |topic| topic.read_queues);
            place.made_ms = self.replica.group().clock().now_ms();
            place.expires_ms = Some(place.made_ms + STOPPED_TIME_MAX.as_millis() as i64);
        }
        place
    }

    /// The starts stay noted if this fails.
    pub(super) async fn store_noted_starts(&self, leadership: &Leadership) -> Result<(), Error> {
        let state = self.replica.state();
        let places = &state.broadcast_places;
        let starts = state.broadcast_pulls.new_starts.lock().clone();
        let is_unnamed = |name: &&String| BroadcasterKey::of_name(name).is_unnamed();
        let named: BTreeSet<_> = starts.keys().filter(|name| !is_unnamed(name)).cloned().collect();
        self.enter_broadcasters(leadership, named.clone()).await?;
        let mut commands = Vec::new();
        // An unnamed start is removed only after its consumer has got its own place.
        for name in
            named.iter().filter(|name| state.broadcasters.has(name)).chain(starts.keys().filter(is_unnamed))
        {
            let stored = places.get(name).unwrap_or_else(|| self.empty_place(name).into());
            let mut place = BroadcastPlace::clone(&stored);
            for (queue_id, offset) in &starts[name] {
                let start = lowered(place.offsets.remove(queue_id), *offset);
                place.offsets.extend(start.map(|start| (*queue_id, start)));
            }
            // The table of consumers bounds the named places.
            let has_room = named.contains(name)
                || places.has(name)
                || places.count() + commands.len() < BROADCASTERS_MAX
                    && places.with_prefix(&BroadcasterKey::of_name(name).host_prefix()).len()
                        < UNNAMED_PER_HOST_MAX;
            commands.extend((has_room && place.offsets != stored.offsets).then(|| put_or_delete(place)));
        }
        write_in_parts(leadership, commands).await?;
        state.broadcast_pulls.new_starts.lock().retain(|name, noted| starts.get(name) != Some(noted));
        Ok(())
    }
}

pub(super) fn lowered(known: Option<u64>, start: Option<u64>) -> Option<u64> {
    start.map(|start| start.min(known.unwrap_or(start)))
}

pub(super) fn put_or_delete(place: BroadcastPlace) -> NamedCommand<BroadcastPlace> {
    if place.offsets.is_empty() {
        NamedCommand::Delete { name: place.name }
    } else {
        NamedCommand::Put(place)
    }
}
