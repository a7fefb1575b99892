//! The operator of a run that scales a cluster. It changes the layout, and at the same time users and definitions. It never
//! repeats a request whose outcome is unknown.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use raftmq_api::{ClusterLayout, Overview, ProblemKind};
use raftmq_client::{Client, ClientConfig, Message, MessageQueue, Producer, World};
use raftmq_world::{Clock, Random};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::time::sleep;

use super::clients::{GROUP, Shared, TOPIC};
use crate::cluster::{Cluster, MEMBER_COUNT, Trace};
use crate::group_view::exchange;
use crate::network::HostId;
use crate::promise::Promise;
use crate::security::credentials;

pub(super) const NODE_COUNT: usize = 5;
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(500);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(12);
const BROKER_GROUPS_MAX: usize = 3;
/// A topic on all broker groups, on which revoked users try to send.
const PROBED_TOPIC: &str = "Probed";
/// The broker groups get this long to agree after the last change.
const AGREEMENT_TIME: Duration = Duration::from_secs(30);

pub(super) struct Operator {
    shared: Arc<Shared>,
    random: Random,
    trace: Trace,
    clock: Arc<dyn Clock>,
}

impl Operator {
    pub(super) fn new(shared: Arc<Shared>, random: Random, trace: Trace, clock: Arc<dyn Clock>) -> Self {
        Self { shared, random, trace, clock }
    }

    pub(super) async fn run(self, world: World) {
        self.insist(&world, "POST /topics", json!({ "topic": TOPIC, "queues": 2 })).await;
        self.insist(&world, "POST /groups", json!({ "group": GROUP })).await;
        self.shared.has_topics.store(true, Ordering::Relaxed);
        // Only the consumer groups that have begun the topic keep their order.
        sleep(10 * POLL_INTERVAL).await;
        let ((), guests) = tokio::join!(biased; Box::pin(self.change_layout(&world)), Box::pin(self.change_definitions(&world)));
        Box::pin(self.check_agreement(&world)).await;
        Box::pin(self.check_revocations(&world, guests)).await;
        self.shared.has_operator_ended.store(true, Ordering::Relaxed);
    }

    fn are_faults_running(&self) -> bool {
        !self.shared.have_faults_ended.load(Ordering::Relaxed)
    }

    /// Sends a request to any founder, and returns the status and the body of the answer.
    async fn request(&self, world: &World, request: &str, body: &Value) -> Option<(u16, String)> {
        let node = self.random.below(MEMBER_COUNT as u64) as HostId;
        let (method, path) = request.split_once(' ')?;
        let text = if body.is_null() { String::new() } else { body.to_string() };
        let answer = exchange(world, node, &format!("{method} /api/v1{path}"), &text, ANSWER_TIMEOUT).await;
        if method != "GET" {
            let status =
                answer.as_ref().map(|(status, body)| (status, body.chars().take(300).collect::<String>()));
            self.trace
                .add_event(self.clock.monotonic(), format_args!("{request} {text} at {node}: {status:?}"));
        }
        answer
    }

    /// Repeats a creation until it succeeds, or until its result exists.
    async fn insist(&self, world: &World, request: &str, body: Value) {
        let exists = json!(ProblemKind::Exists).to_string();
        while !self
            .request(world, request, &body)
            .await
            .is_some_and(|(status, text)| status == 200 || text.contains(&exists))
        {
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Repeats a query until its answer is complete.
    async fn query<T: DeserializeOwned>(&self, world: &World, path: &str) -> T {
        loop {
            let answer = self.request(world, &format!("GET {path}"), &Value::Null).await;
            let answer = answer.filter(|(status, text)| *status == 200 && !text.contains("\"warnings\""));
            if let Some(answer) = answer.and_then(|(_, text)| serde_json::from_str(&text).ok()) {
                return answer;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Begins a change whenever none is running. Returns once the last one has ended.
    async fn change_layout(&self, world: &World) {
        let mut added = 0;
        let mut last_steps = String::new();
        loop {
            sleep(POLL_INTERVAL).await;
            let layout: ClusterLayout = self.query(world, "/layout").await;
            if let Some(change) = layout.change.as_ref().filter(|change| !change.state.has_ended()) {
                let steps: Vec<_> = change
                    .steps
                    .iter()
                    .filter_map(|step| Some((&step.text, step.waits_for.as_ref()?)))
                    .collect();
                if std::mem::replace(&mut last_steps, format!("{steps:?}")) != last_steps {
                    self.trace.add_event(self.clock.monotonic(), &last_steps);
                }
                // A cancelled change of a topic may give up the order if a broker group stays away.
                let moves_replicas =
                    change.title.starts_with("Rebalance") || change.title.starts_with("Decommission");
                if self.are_faults_running() && moves_replicas && self.random.below(30) == 0 {
                    self.request(world, "POST /layout/cancel", &json!({})).await;
                }
            } else if self.are_faults_running() {
                added += 1;
                let (request, body) = self.draw_change(&layout, added);
                self.request(world, &request, &body).await;
            } else {
                return;
            }
        }
    }

    /// A new broker group has `number` in its name.
    fn draw_change(&self, layout: &ClusterLayout, number: u32) -> (String, Value) {
        let any_broker = &layout.brokers[self.random.below(layout.brokers.len() as u64) as usize].broker;
        let has_room = layout.brokers.len() < BROKER_GROUPS_MAX;
        match self.random.below(12) {
            draw if has_room && (draw < 2 || layout.brokers.len() == 1 && draw < 8) => {
                ("POST /brokers".to_owned(), json!({ "broker": format!("broker-{number}") }))
            }
            0..5 => (format!("POST /topics/{TOPIC}/spread"), json!({ "to": [any_broker] })),
            5..8 => (format!("POST /brokers/{any_broker}/retire"), json!({})),
            8 => ("POST /layout/rebalance".to_owned(), json!({})),
            9 => (format!("POST /nodes/{NODE_COUNT}/decommission"), json!({})),
            _ => (format!("POST /topics/{TOPIC}/resize"), json!({ "queues": 1 + self.random.below(4) })),
        }
    }

    /// Changes users, settings, consumer groups and topics for the whole cluster. Returns the number of users that it has
    /// tried to create.
    async fn change_definitions(&self, world: &World) -> u64 {
        let mut guests = 0;
        while self.are_faults_running() {
            sleep(2 * POLL_INTERVAL).await;
            let value = 1 + self.random.below(1000);
            let number = self.random.below(3);
            let (request, body) = match self.random.below(9) {
                0 | 1 => {
                    guests += 1;
                    let secret = credentials(&format!("guest-{guests}")).secret_key;
                    let allow = [format!("Topic:{PROBED_TOPIC}=Pub,Sub")];
                    (
                        format!("PUT /users/guest-{guests}"),
                        json!({ "create": true, "secret": secret, "allow": allow }),
                    )
                }
                2 | 3 => {
                    (format!("DELETE /users/guest-{}", 1 + self.random.below(guests.max(1))), Value::Null)
                }
                4 => ("PUT /settings/retention_hours".to_owned(), json!({ "value": value.to_string() })),
                5 => (
                    "POST /groups".to_owned(),
                    json!({ "group": format!("G{number}"), "max_retries": value }),
                ),
                6 => (format!("PATCH /groups/G{number}"), json!({ "max_retries": value })),
                7 => (format!("DELETE /groups/G{number}"), Value::Null),
                _ => (
                    format!("PATCH /topics/{TOPIC}"),
                    json!({ "attributes": [format!("retention.ms={value}0000000")] }),
                ),
            };
            self.request(world, &request, &body).await;
        }
        guests
    }

    /// Requires that the overview soon names no difference between the broker groups.
    async fn check_agreement(&self, world: &World) {
        sleep(AGREEMENT_TIME).await;
        let overview: Overview = self.query(world, "/overview").await;
        let words = ["different", "overrides", "has other users", "has missed", "no leader"];
        for finding in
            overview.findings.iter().filter(|finding| words.iter().any(|word| finding.text.contains(word)))
        {
            self.shared.breaches.lock().add(Promise::EqualStates, &finding.text);
        }
    }

    /// Requires that each broker group accepts exactly the users that the first one has.
    async fn check_revocations(&self, world: &World, guests: u64) {
        let layout: ClusterLayout = self.query(world, "/layout").await;
        let of_home: Value = self.query(world, &format!("/brokers/{}/users", layout.home)).await;
        self.insist(world, "POST /topics", json!({ "topic": PROBED_TOPIC, "queues": 1 })).await;
        for name in (1..=guests).map(|number| format!("guest-{number}")) {
            let exists = of_home.to_string().contains(&format!("\"{name}\""));
            let config = ClientConfig { world: world.clone(), ..ClientConfig::new(&Cluster::name_servers()) };
            let client = Client::new(config.with_credentials(&name, &credentials(&name).secret_key));
            let producer = Producer::new(client, "guests").expect("the name is valid");
            for broker in &layout.brokers {
                let queue = MessageQueue {
                    topic: PROBED_TOPIC.to_owned(),
                    broker_name: broker.broker.clone(),
                    queue_id: 0,
                };
                let sent = producer.send_to(&Message::new(PROBED_TOPIC, "hello"), &queue).await;
                if sent.is_ok() != exists {
                    let what = format_args!(
                        "the send of {name} to {} ends with {sent:?}, and the user exists: {exists}",
                        broker.broker
                    );
                    self.shared.breaches.lock().add(Promise::Authorized, what);
                }
            }
        }
    }
}
