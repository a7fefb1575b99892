//! Keeps the offsets of the broadcasting consumers whose clients can lack their own. Old Java clients forget them while this
//! broker group is missing from the route, and a lite pull consumer saves none before its first message.

use std::collections::BTreeMap;

use super::Broker;
use crate::clients::{Client, Connection, ConsumeType};
use crate::consume::broadcasters::write_in_parts;
use crate::error::Error;
use crate::leader::Leadership;
use crate::state::{BroadcastPlace, BroadcasterKey, Named, NamedCommand};

/// Before this version, which is 5.2.0, Java saves only the offsets of the queues that are in the route.
const FIRST_JAVA_THAT_REMEMBERS: i32 = 453;
/// By default, Java fetches at most this far beyond its first unprocessed message.
const FETCHED_SPAN_MAX: i64 = 2000 + 32;
/// A change with this many places fits the smallest segment, even with the most queues.
const PLACES_PER_CHANGE_MAX: usize = 8;

pub struct ForgetfulConsumer<C> {
    pub group: String,
    pub client: Client<C>,
    /// The offsets that it has reported, by topic and queue id.
    pub offsets: BTreeMap<(String, u32), u64>,
}

impl<C: Connection> Broker<C> {
    /// Returns the consumers that the leader has to ask for their offsets.
    pub fn forgetful_consumers(&self) -> Vec<ForgetfulConsumer<C>> {
        let replica = &self.replica;
        let mut consumers = Vec::new();
        if replica.is_serving_leader() && replica.group().feature_level() >= BroadcastPlace::FEATURE_LEVEL {
            // Clients keep their route while their only broker group is down.
            let can_vanish = replica.knows_other_groups();
            for (group, kind) in self.clients.broadcasting_groups() {
                let clients = self.clients.broadcasters(&group).into_iter();
                let chosen = clients.filter(|client| {
                    client.language == "JAVA"
                        && (kind == ConsumeType::Actively
                            || can_vanish && client.version < FIRST_JAVA_THAT_REMEMBERS)
                });
                consumers.extend(chosen.map(|client| ForgetfulConsumer {
                    group: group.clone(),
                    client,
                    offsets: BTreeMap::new(),
                }));
            }
        }
        consumers
    }

    /// # Errors
    /// This member is not the leader, or the change is not stored.
    pub async fn store_places(&self, consumers: Vec<ForgetfulConsumer<C>>) -> Result<(), Error> {
        let by_id: BTreeMap<_, _> =
            consumers.iter().map(|one| ((one.group.as_str(), &*one.client.id), one)).collect();
        let mut commands = Vec::new();
        for known in &self.replica.state().broadcasters.all() {
            if let BroadcasterKey { group, topic: Some(topic), client_id } = known.key()
                && let Some(consumer) = by_id.get(&(group, client_id))
            {
                commands.extend(self.new_place(consumer, topic).map(NamedCommand::Put));
            }
        }
        let leadership = Leadership::current(&self.replica)?;
        for part in commands.chunks(PLACES_PER_CHANGE_MAX) {
            write_in_parts(&leadership, part.to_vec()).await?;
        }
        Ok(())
    }

    /// Returns `None` if the table has the place already.
    fn new_place(&self, consumer: &ForgetfulConsumer<C>, topic: &str) -> Option<BroadcastPlace> {
        let ForgetfulConsumer { group, client, .. } = consumer;
        let state = self.replica.state();
        let name = BroadcasterKey { group, topic: Some(topic), client_id: &client.id }.name();
        let stored = state.broadcast_places.get(&name).map(|place| place.offsets.clone()).unwrap_or_default();
        let offset_in = |queue_id: u32| {
            let known = stored.get(&queue_id).copied();
            // Without a report, only the messages far behind its pulls are surely processed.
            let pull = self.traffic().pull_of_connection(group, topic, queue_id, client.connection.id());
            let by_pulls = pull.and_then(|pull| {
                let before = known.map_or(pull.lowest_offset, u64::cast_signed);
                before.min(pull.offset).max(pull.offset.saturating_sub(FETCHED_SPAN_MAX)).try_into().ok()
            });
            let reported = consumer.offsets.get(&(topic.to_owned(), queue_id)).copied();
            Some((queue_id, reported.or(by_pulls).or(known)?))
        };
        let offsets = (0..state.topics.get(topic)?.read_queues).filter_map(offset_in).collect();
        (offsets != stored).then_some(BroadcastPlace { name, offsets })
    }
}
