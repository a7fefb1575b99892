//! Two tenants share a node. Tenant A makes every request with the names, positions and handles of tenant B.
//! A never sees B's messages, and B's state never changes. In one of the two runs they are archived.
//!
//! | module | content |
//! |---|---|
//! | `client` | one user's requests in all three protocols |
//! | `scene`, `children` | the data of both tenants, and B's state |
//! | `choices` | the values that A tries in each field |
//! | `remoting_rows`, `grpc_rows`, `http_rows` | A's requests, from the table of each protocol |
//! | `rates` | tests of the rate limits |
//! | `deployments` | tests of lanes, pauses, drains and deferred messages |
//! | `indirect` | tests of requests that reach another user without naming it |
//!
//! `TENANTS_SEED=N` selects another order of the requests, and other combinations of values.

mod children;
mod choices;
mod client;
mod deployments;
mod grpc_rows;
mod http_rows;
mod indirect;
mod rates;
mod remoting_rows;
mod scene;

use raftmq_checks::rng::Rng;

use children::{B_FURTHER_TOPICS, B_LIGHT_QUEUE, B_LITE_GROUP};
use choices::{Chooser, Row};
use client::{Attempt, pull};
use scene::{A_CLIENT, A_GROUP, B_POP_GROUP, B_PULL_GROUP, B_TOPIC, Scene, has_marker};

/// Returns the requests for each row of the three tables.
fn all_rows(scene: &Scene, seed: u64) -> Vec<Row> {
    let mut chooser = Chooser::new(scene.store_data(), seed);
    let mut rows = remoting_rows::rows(&mut chooser);
    rows.extend(grpc_rows::rows(&mut chooser));
    rows.extend(http_rows::rows(&mut chooser, &scene.root.get("/api/v1/openapi.json")));
    Rng::new(seed).shuffle(&mut rows);
    rows
}

/// Runs all requests as a user with these rules, who is also denied B's groups.
fn check_isolation(allow: &[&str], deny: &[&str], archive: Option<tempfile::TempDir>) {
    let seed = std::env::var("TENANTS_SEED").map_or(1, |seed| seed.parse().unwrap());
    let scene = Scene::start_with(archive);
    let groups = [B_PULL_GROUP, B_POP_GROUP, B_LITE_GROUP].map(|group| format!("Group:{group}=All"));
    let deny = [deny, &groups.each_ref().map(String::as_str)].concat();
    let tenant = scene.add_user("a", allow, &deny, 0);
    let rows = all_rows(&scene, seed);
    let mut state = scene.state_of_b();
    let mut log_end = scene.log_end();
    let mut failures = Vec::new();
    for (at, Row { name, attempts }) in rows.iter().enumerate() {
        // An earlier row may have unregistered the consumer to which the broker passes messages.
        tenant.join(A_GROUP, A_CLIENT);
        let mut is_understood = false;
        for attempt in attempts {
            let answer = tenant.run(attempt);
            is_understood |= !answer.is_malformed;
            if has_marker(&answer.bytes) {
                failures.push(format!("{name} shows a message of B: {attempt}"));
            }
        }
        assert!(is_understood, "{name} needs other values, as all its requests are malformed");
        // Reading the state takes long, and nearly all of it changes only through the log.
        if scene.log_end() != log_end || at + 1 == rows.len() {
            let earlier = std::mem::replace(&mut state, scene.state_of_b());
            for (path, now) in state.iter().filter(|(path, now)| earlier[*path] != **now) {
                failures.push(format!("{name} changes {path}\n  from {}\n  to   {now}", earlier[path]));
            }
            log_end = scene.log_end();
        }
    }
    for topic in scene.other_topics_with_marker() {
        failures.push(format!("a message of B was copied to {topic}"));
    }
    assert!(failures.is_empty(), "with TENANTS_SEED={seed}:\n{}", failures.join("\n"));

    // The same requests do find the marker for a user who may read it.
    for topic in [B_TOPIC, B_LIGHT_QUEUE] {
        assert!(has_marker(&scene.root.run(&Attempt::Broker(pull(A_GROUP, topic, 0))).bytes));
    }
    for name in
        ["VIEW_MESSAGE_BY_ID", "QUERY_MESSAGE", "POP_LITE_MESSAGE", "gRPC PullMessage", "HTTP SearchMessages"]
    {
        let row = rows.iter().find(|row| row.name == name).unwrap();
        assert!(row.attempts.iter().any(|attempt| has_marker(&scene.root.run(attempt).bytes)), "{name}");
    }
}

#[test]
fn tenant_with_rights_to_its_prefixes_reaches_nothing_of_another() {
    check_isolation(&["Topic:a*=All", "Group:shop-*=All"], &[], Some(tempfile::tempdir().unwrap()));
}

#[test]
fn tenant_with_rights_to_all_that_is_not_denied_reaches_nothing_of_another() {
    let dead_letters = format!("%DLQ%{B_PULL_GROUP}");
    let topics = [B_TOPIC, dead_letters.as_str()].into_iter().chain(B_FURTHER_TOPICS);
    let deny: Vec<_> = topics.map(|topic| format!("Topic:{topic}=Pub,Sub,Create,Update,Delete")).collect();
    check_isolation(&["Topic:*=All", "Group:*=All"], &Vec::from_iter(deny.iter().map(String::as_str)), None);
}
