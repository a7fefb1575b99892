//! A program that checks that nobody sends without the right to, whatever faults happen between a revocation and a send.

use std::sync::atomic::Ordering;
use std::time::Duration;

use raftmq_client::{Client, Message, MessageQueue, Producer, TopicConfig};
use raftmq_world::{Credentials, World};
use serde_json::json;
use tokio::time::sleep;

use crate::cluster::{BROKER_NAMES, MEMBER_COUNT};
use crate::group_view::send_request;
use crate::programs::{ProgramState, client_config};
use crate::promise::Promise;
use crate::security::credentials;

const TOPIC: &str = "Guarded";
const PAUSE: Duration = Duration::from_millis(100);

/// Creates a user, sends as that user, takes the right away, and tries to send again. Repeats this with new users until the run
/// stops. Earlier users keep trying, as a later leader might not know of their revocation.
pub(crate) async fn revoke_and_send(world: World, shared: ProgramState) {
    let is_running = || !shared.stop.load(Ordering::Relaxed);
    let admin = Client::new(client_config(world.clone()));
    let topic = TopicConfig { topic_name: TOPIC.to_owned(), ..TopicConfig::default() };
    while is_running() && admin.create_topic(&topic).await.is_err() {
        sleep(PAUSE).await;
    }
    let change_user = async |name: &str, body: serde_json::Value| {
        for node in (0..MEMBER_COUNT).cycle().take_while(|_| is_running()) {
            if send_request(&world, node, &format!("POST /users/{name}"), &body.to_string()).await.is_some() {
                return true;
            }
            sleep(PAUSE).await;
        }
        false
    };
    let mut revoked = Vec::new();
    for round in 0.. {
        let user = credentials(&format!("guest-{round}"));
        let (name, allow) = (&user.access_key, |actions| [format!("Topic:{TOPIC}={actions}")]);
        if !change_user(name, json!({ "create": true, "secret": user.secret_key, "allow": allow("Pub,Sub") }))
            .await
        {
            return;
        }
        let guest = producer(&world, &user);
        while is_running() && !is_stored(&guest).await {
            sleep(PAUSE).await;
        }
        if is_stored(&producer(&world, &Credentials::new(name, "a guess"))).await {
            shared
                .breaches
                .lock()
                .add(Promise::Authorized, format_args!("{name} has sent with a wrong secret"));
        }
        // The right to consume remains, so that the producer still gets routes and reaches the broker.
        if !change_user(name, json!({ "allow": allow("Sub") })).await {
            return;
        }
        revoked.insert(0, (name.clone(), guest));
        revoked.truncate(3);
        for (name, guest) in &revoked {
            if is_stored(guest).await {
                shared
                    .breaches
                    .lock()
                    .add(Promise::Authorized, format_args!("{name} has sent after losing the right"));
            }
        }
        shared.reads.fetch_add(1, Ordering::Relaxed);
    }
}

fn producer(world: &World, user: &Credentials) -> Producer {
    let config = client_config(world.clone()).with_credentials(&user.access_key, &user.secret_key);
    Producer::new(Client::new(config), "guests").expect("a good name")
}

async fn is_stored(producer: &Producer) -> bool {
    let queue =
        MessageQueue { topic: TOPIC.to_owned(), broker_name: BROKER_NAMES[0].to_owned(), queue_id: 0 };
    producer.send_to(&Message::new(TOPIC, "hello"), &queue).await.is_ok()
}
