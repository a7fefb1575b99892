//! Keeps the offsets of the broadcasting consumers whose clients can lack their own. No client has any just after its first
//! start, a lite pull consumer saves none before its first commit, and old Java clients forget them while this broker group is
//! missing from the route.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::Instant;

use super::Broker;
use super::broadcast_starts::put_or_delete;
use super::unnamed_starts::Run;
use crate::clients::{Client, Connection, ConsumeType};
use crate::consume::broadcasters::write_in_parts;
use crate::consume::old_offsets::{FETCHED_SPAN_MAX, FIRST_JAVA_THAT_REMEMBERS};
use crate::error::Error;
use crate::leader::Leadership;
use crate::state::{BroadcastPlace, BroadcasterKey, NamedCommand, NewQueue};

/// A push consumer has saved an offset this long after it has reported it, or has fetched messages if it reports nothing.
const FIRST_SAVE_TIME: Duration = Duration::from_secs(60);

pub struct ForgetfulConsumer<C> {
    pub group: String,
    pub client: Client<C>,
    /// True if it needs its place only until it has saved its own offsets.
    is_reliable: bool,
    /// The topics in which it has a place, or may have an unnamed one.
    pub topics: Vec<String>,
    /// True if it has begun a queue at an offset of its own, which proves a commit in an earlier run.
    pub has_resumed: bool,
    pub started_ms: Option<i64>,
    /// The time of its start, if it commits by hand and has reported no commit.
    pub uncommitted_since_ms: Option<i64>,
    /// True if its client reports each commit.
    pub reports_commits: bool,
    /// The offsets that it has reported, by topic and queue id.
    pub offsets: BTreeMap<(String, u32), u64>,
}

impl<C: Connection> Broker<C> {
    fn loses_saved(&self, client: &Client<C>) -> bool {
        // Clients keep their route while their only broker group is down.
        client.version < FIRST_JAVA_THAT_REMEMBERS && self.replica.has_seen_other_brokers()
    }

    fn is_forgetful(&self, client: &Client<C>, kind: ConsumeType) -> bool {
        client.language == "JAVA" && (kind == ConsumeType::Actively || self.loses_saved(client))
    }

    /// Returns the consumers that the leader has to ask for their offsets.
    pub fn forgetful_consumers(&self) -> Vec<ForgetfulConsumer<C>> {
        let mut consumers = Vec::new();
        for (group, kind) in self.clients.broadcasting_groups() {
            let places = self.replica.state().broadcast_places.of_group(&group);
            let mut by_client = BTreeMap::<_, Vec<_>>::new();
            for place in &places {
                by_client.entry(BroadcasterKey::of_name(&place.name).client_id).or_default().push(place);
            }
            let unnamed = places.iter().filter(|place| place.expires_ms.is_some());
            let unnamed_topics: BTreeSet<_> =
                unnamed.filter_map(|place| BroadcasterKey::of_name(&place.name).topic).collect();
            for client in self.clients.broadcasters(&group) {
                let own = by_client.get(&*client.id).map_or(&[][..], Vec::as_slice);
                let is_reliable = !self.is_forgetful(&client, kind);
                if !is_reliable || own.iter().any(|place| !self.passed_queues(place, &client).is_empty()) {
                    let topics = own.iter().filter_map(|place| BroadcasterKey::of_name(&place.name).topic);
                    consumers.push(ForgetfulConsumer {
                        group: group.clone(),
                        client,
                        is_reliable,
                        topics: topics.chain(unnamed_topics.iter().copied()).map(str::to_owned).collect(),
                        has_resumed: false,
                        started_ms: None,
                        uncommitted_since_ms: None,
                        reports_commits: false,
                        offsets: BTreeMap::new(),
                    });
                }
            }
        }
        consumers
    }

    /// Returns the queues in which a consumer has pulled beyond its place.
    fn passed_queues(&self, place: &BroadcastPlace, client: &Client<C>) -> Vec<u32> {
        let BroadcasterKey { group, topic, .. } = BroadcasterKey::of_name(&place.name);
        let passed = place.offsets.iter().filter_map(|(&queue_id, start)| {
            let pull = self.traffic().pull_of_connection(group, topic?, queue_id, client.connection.id())?;
            (pull.offset > start.cast_signed()).then_some(queue_id)
        });
        passed.collect()
    }

    /// # Errors
    /// This member is not the leader, or the change is not stored.
    pub async fn store_places(
        &self,
        consumers: Vec<ForgetfulConsumer<C>>,
        now: Instant,
    ) -> Result<(), Error> {
        let state = self.replica.state();
        let mut passed = state.broadcast_pulls.passed_starts.lock().await;
        let passed_before = std::mem::take(&mut *passed);
        if consumers.is_empty() {
            return Ok(());
        }
        let by_id: BTreeMap<_, _> =
            consumers.iter().map(|one| ((one.group.as_str(), &*one.client.id), one)).collect();
        let mut commands = Vec::new();
        for known in &state.broadcasters.all() {
            let BroadcasterKey { group, topic: Some(topic), client_id } = known.key() else { continue };
            let Some(consumer) = by_id.get(&(group, client_id)) else { continue };
            let stored = state.broadcast_places.get(&known.name).unwrap_or_default();
            if consumer.is_reliable {
                let mut place = BroadcastPlace::clone(&stored);
                let is_committed = |id: &u32| {
                    !consumer.reports_commits || consumer.offsets.contains_key(&(topic.to_owned(), *id))
                };
                for queue_id in self.passed_queues(&stored, &consumer.client).into_iter().filter(is_committed)
                {
                    let queue = NewQueue {
                        name: known.name.clone(),
                        queue_id,
                        connection: consumer.client.connection.id(),
                    };
                    let since = passed_before.get(&queue).copied().unwrap_or(now);
                    passed.insert(queue, since);
                    if now >= since + FIRST_SAVE_TIME {
                        place.offsets.remove(&queue_id);
                    }
                }
                commands.extend((place != *stored).then(|| put_or_delete(place)));
            } else if let Some(place) = self.new_place(consumer, topic) {
                commands.push(NamedCommand::Put(place));
            }
        }
        let leadership = Leadership::current(&self.replica)?;
        write_in_parts(&leadership, commands).await?;
        let runs = consumers.iter().map(|one| {
            let starts_anew =
                one.uncommitted_since_ms.is_some() && !one.has_resumed && !self.loses_saved(&one.client);
            (
                (one.group.as_str(), one.client.connection.id()),
                Run { started_ms: one.started_ms, starts_anew },
            )
        });
        let runs = runs.collect();
        self.review_unnamed_starts(&leadership, &runs).await
    }

    /// Returns `None` if the table has the place already.
    fn new_place(&self, consumer: &ForgetfulConsumer<C>, topic: &str) -> Option<BroadcastPlace> {
        let ForgetfulConsumer { group, client, .. } = consumer;
        let state = self.replica.state();
        let name = BroadcasterKey { group, topic: Some(topic), client_id: &client.id }.name();
        let settings = state.topics.get(topic)?;
        let stored = state.broadcast_places.get(&name);
        // An old client reports no commits, and may have lost them.
        let only_for = consumer.uncommitted_since_ms.filter(|_| !self.loses_saved(client));
        let is_new_run =
            |place: &BroadcastPlace| place.only_for.zip(only_for).is_some_and(|(last, run)| last != run);
        // Queues that take no more sends are deleted once the consumer is at their end.
        let is_shrinking = settings.sent_queues() < settings.read_queues;
        let kept = stored.as_ref().filter(|place| is_shrinking || consumer.has_resumed || !is_new_run(place));
        let may_never_commit = consumer.uncommitted_since_ms.is_some();
        let mut place = BroadcastPlace { name, only_for, ..BroadcastPlace::default() };
        for queue_id in 0..settings.read_queues {
            if let Some(reported) = consumer.offsets.get(&(topic.to_owned(), queue_id)) {
                place.offsets.insert(queue_id, *reported);
                continue;
            }
            let known = kept.and_then(|place| place.offsets.get(&queue_id).copied());
            let pull = self.traffic().pull_of_connection(group, topic, queue_id, client.connection.id());
            let lowest = pull.and_then(|pull| u64::try_from(pull.lowest_offset).ok());
            let Some(start) = known.into_iter().chain(lowest).min() else { continue };
            // If no commit will tell, only the messages far behind its pulls are surely processed.
            let pulled = pull
                .filter(|_| may_never_commit || !consumer.reports_commits)
                .and_then(|pull| u64::try_from(pull.offset).ok());
            place.offsets.insert(queue_id, start.max(pulled.unwrap_or(0).saturating_sub(FETCHED_SPAN_MAX)));
            if may_never_commit {
                let first = kept.and_then(|place| place.uncommitted_from.get(&queue_id));
                place.uncommitted_from.insert(queue_id, first.map_or(start, |first| start.min(*first)));
            }
        }
        stored.map_or(!place.offsets.is_empty(), |stored| *stored != place).then_some(place)
    }
}
