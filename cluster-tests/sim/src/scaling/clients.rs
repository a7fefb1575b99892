//! The producers and the consumer of a run that scales a cluster. Like Java's producers, these keep a route for a while, and
//! choose the queue of a key from it.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use raftmq_client::{
    Client, ClientConfig, ConsumeFromWhere, ConsumeOrderlyStatus, Message, MessageListener, MessageQueue,
    MessageSelector, Producer, PushConsumer, PushConsumerConfig, World,
};
use raftmq_world::Clock;
use tokio::time::sleep;

use crate::cluster::Cluster;
use crate::promise::{Breaches, Promise};

pub(super) const TOPIC: &str = "Parcels";
pub(super) const GROUP: &str = "shipping";
/// The nodes expect all clients to renew their routes within this time, and the producers of this run do.
pub(super) const ROUTE_TIME: Duration = Duration::from_secs(4);
pub(super) const PRODUCER_COUNT: u32 = 2;
const KEYS_PER_PRODUCER: u64 = 7;
const SEND_PAUSE: Duration = Duration::from_millis(60);
/// One message in this many is delayed, for long enough that a retiring broker group has to hand it over.
const DELAYED_ONE_IN: u64 = 25;
const DELAY_MS: u64 = 45_000;
/// A producer uses a route for at most this long, and a send takes at most as long.
const ROUTE_AGE_MAX: Duration = ROUTE_TIME.checked_div(2).expect("2 is not 0");

/// The state that the run shares with its programs.
#[derive(Default)]
pub(super) struct Shared {
    pub(super) has_topics: AtomicBool,
    pub(super) have_faults_ended: AtomicBool,
    pub(super) has_operator_ended: AtomicBool,
    pub(super) traffic: Mutex<Traffic>,
    pub(super) breaches: Mutex<Breaches>,
}

/// A producer and the number of one of its messages.
type MessageId = (u32, u64);

/// An acknowledged message.
struct Sent {
    /// `None` for a delayed message, which has no order.
    key: Option<u64>,
    /// The queues of the route that its producer has used.
    route: Arc<[MessageQueue]>,
    time: Range<Duration>,
}

#[derive(Default)]
pub(super) struct Traffic {
    sent: BTreeMap<MessageId, Sent>,
    /// The place of each message among the first deliveries.
    delivered: BTreeMap<MessageId, usize>,
    stopped_producers: u32,
}

impl Traffic {
    pub(super) fn is_consumed(&self) -> bool {
        self.stopped_producers == PRODUCER_COUNT && self.sent.keys().all(|id| self.delivered.contains_key(id))
    }

    /// Checks that every acknowledged message was delivered, and in the order of its key. Returns the number of messages.
    pub(super) fn check(&self, breaches: &mut Breaches) -> u64 {
        let missing: Vec<_> = self.sent.keys().filter(|id| !self.delivered.contains_key(id)).collect();
        if self.sent.is_empty() || !missing.is_empty() {
            let first = missing.first().map(|id| (id, &self.sent[id].time));
            breaches.add(
                Promise::Consumed,
                format_args!("{} of {} messages never came, first {first:?}", missing.len(), self.sent.len()),
            );
        }
        let mut last_of_key = BTreeMap::new();
        for (id, sent) in self.sent.iter().filter(|(id, _)| self.delivered.contains_key(id)) {
            let Some(before) = sent.key.and_then(|key| last_of_key.insert((id.0, key), id)) else { continue };
            if self.delivered[id] < self.delivered[before] && !may_change_places(&self.sent[before], sent) {
                breaches.add(
                    Promise::Consumed,
                    format_args!("{id:?}, sent at {:?}, has overtaken {before:?}", sent.time),
                );
            }
        }
        self.sent.len() as u64
    }
}

/// Returns true for the window that the manual states: the producer has changed its route between two messages, and either
/// several broker groups are in both routes, or several have changed their queues.
fn may_change_places(earlier: &Sent, later: &Sent) -> bool {
    let counts = |sent: &Sent| {
        let mut counts = BTreeMap::<_, usize>::new();
        sent.route.iter().for_each(|queue| *counts.entry(queue.broker_name.clone()).or_default() += 1);
        counts
    };
    let before = counts(earlier);
    let after = counts(later);
    let brokers: BTreeSet<_> = before.keys().chain(after.keys()).collect();
    let shared = before.keys().filter(|broker| after.contains_key(*broker)).count();
    let changed = brokers.into_iter().filter(|broker| before.get(*broker) != after.get(*broker)).count();
    changed > 0 && (shared > 1 || changed > 1)
}

fn client_of(world: World) -> Client {
    Client::new(ClientConfig { world, ..ClientConfig::new(&Cluster::name_servers()) })
}

/// Returns the queues that take the sends of the topic now.
async fn fetch_route(client: &Client) -> Option<Arc<[MessageQueue]>> {
    client.routes().refresh_all().await;
    let routed = client.routes().get(TOPIC).await.ok()?;
    let queue = |(broker, id): (&str, u32)| MessageQueue {
        topic: TOPIC.to_owned(),
        broker_name: broker.to_owned(),
        queue_id: id.cast_signed(),
    };
    Some(routed.route.writable().map(queue).collect::<Arc<[_]>>()).filter(|queues| !queues.is_empty())
}

/// Sends one message after the other until the operator has ended.
pub(super) async fn produce(world: World, producer_number: u32, clock: Arc<dyn Clock>, shared: Arc<Shared>) {
    let client = client_of(world.clone());
    let producer = Producer::new(client.clone(), "couriers").expect("the name is valid");
    let producer = producer.with_timeouts(ROUTE_AGE_MAX / 2, ROUTE_AGE_MAX / 2);
    let mut number = 0;
    while !shared.has_operator_ended.load(Ordering::Relaxed) {
        let expiry = clock.monotonic() + ROUTE_AGE_MAX;
        let route = fetch_route(&client).await;
        sleep(SEND_PAUSE).await;
        while let Some(route) = route.clone().filter(|_| clock.monotonic() < expiry) {
            number += 1;
            let key = world.random.below(KEYS_PER_PRODUCER);
            let is_delayed = number % DELAYED_ONE_IN == 0;
            let message = Message::new(TOPIC, format!("{producer_number} {number}"));
            let message = if is_delayed { message.with_delay_time_ms(DELAY_MS) } else { message };
            let began = clock.monotonic();
            if producer.send_to(&message, &route[(key * 5 + 3) as usize % route.len()]).await.is_ok() {
                let sent = Sent { key: (!is_delayed).then_some(key), route, time: began..clock.monotonic() };
                shared.traffic.lock().sent.insert((producer_number, number), sent);
            }
            sleep(SEND_PAUSE).await;
        }
    }
    shared.traffic.lock().stopped_producers += 1;
}

/// Consumes the topic in order. One queue is slow, so that its keys would be overtaken after a change.
pub(super) async fn consume(world: World, shared: Arc<Shared>) {
    let settings = PushConsumerConfig {
        consume_from_where: ConsumeFromWhere::FirstOffset,
        ..PushConsumerConfig::new(GROUP)
    };
    let consumer = PushConsumer::new(client_of(world), settings).expect("the settings are valid");
    consumer.subscribe(TOPIC, MessageSelector::all()).await.expect("the consumer has not started");
    let listener = MessageListener::orderly_fn(move |messages, context| {
        let shared = shared.clone();
        async move {
            if context.message_queue().queue_id == 1 {
                sleep(SEND_PAUSE).await;
            }
            let mut traffic = shared.traffic.lock();
            for id in messages.iter().filter_map(|message| id_of(&message.body)) {
                let place = traffic.delivered.len();
                traffic.delivered.entry(id).or_insert(place);
            }
            ConsumeOrderlyStatus::Success
        }
    });
    consumer.register_message_listener(listener).expect("it has none yet");
    while consumer.start().await.is_err() {
        sleep(SEND_PAUSE).await;
    }
    // The client's own interval is longer than the time for routes in this run.
    loop {
        sleep(ROUTE_AGE_MAX).await;
        consumer.client().routes().refresh_all().await;
    }
}

fn id_of(body: &[u8]) -> Option<MessageId> {
    let (producer, number) = str::from_utf8(body).ok()?.split_once(' ')?;
    Some((producer.parse().ok()?, number.parse().ok()?))
}
