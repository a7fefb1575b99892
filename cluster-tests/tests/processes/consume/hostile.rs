//! Hostile consumers must not harm other consumers.

use std::net::SocketAddr;

use raftmq_remoting::codes::response;
use serde_json::json;

use super::*;

const PULL_CODE: i32 = 11;
const HEARTBEAT_CODE: i32 = 34;
const SEND_BACK_CODE: i32 = 36;

/// The limit on a node's anonymous memory, which excludes the memory-mapped log. It leaves room for normal load and for the
/// replies that a broker buffers for clients that do not read them.
const ANONYMOUS_BYTES_MAX: u64 = 256 << 20;

fn expect_refusal(to: SocketAddr, code: i32, fields: &Value, body: &[u8]) -> Command {
    let answer = attack::call(to, &attack::encode_request(code, fields, body)).unwrap();
    assert_ne!(answer.code, response::SUCCESS, "code {code}");
    assert!(answer.remark.as_ref().is_some_and(|remark| !remark.is_empty()), "{answer:?}");
    answer
}

#[test]
fn hostile_consumers_are_refused_without_effect_on_others() {
    let mut group = start_group(&[]);
    let options = load_options(&group, 71);
    workload::prepare_topic(&options).unwrap();
    let log = Deliveries::default();
    let consumers =
        start_consumers(2, &TestConsumerOptions::new(group.name_servers(), &options.topic, "unharmed"), &log);
    let workload = start_load(&options);
    let leader = group.wait_all_caught_up(TIMEOUT).unwrap().node_id;
    let to = group.node(leader).addr(PortKind::Client);
    // The hostile consumers need a message to pull and send back.
    attack::call(to, &attack::encode_request(310, &attack::send_request_fields(&[]), &[b'x'; 100_000]))
        .unwrap();

    // The replies to these pulls exceed 100 MB, and the client reads none of them.
    let greedy = attack::repeated_pull_requests(attack::ATTACK_TOPIC, 0, 2000);
    let connections = attack::open_connections(to, 20, &greedy).unwrap();
    for input in attack::bad_consumer_requests() {
        input.send(to).unwrap();
        if let Err(error) = group.check_alive() {
            panic!("after {}: {error:#}", input.description);
        }
    }
    for (what, kind, filter) in attack::hostile_filters() {
        let changed = [("subscription", json!(filter)), ("expressionType", json!(kind))];
        let answer = expect_refusal(to, PULL_CODE, &attack::pull_request_fields(&changed), b"");
        assert_eq!(answer.code, response::SUBSCRIPTION_PARSE_FAILED, "{what}: {:?}", answer.remark);
        assert!(answer.remark.unwrap().len() < 10_000, "{what}: the answer repeats the filter");
    }
    let unknown =
        expect_refusal(to, PULL_CODE, &attack::pull_request_fields(&[("topic", json!("nowhere"))]), b"");
    assert_eq!(unknown.code, response::TOPIC_NOT_EXIST);
    let beyond = expect_refusal(
        to,
        PULL_CODE,
        &attack::pull_request_fields(&[("queueOffset", json!("1000000"))]),
        b"",
    );
    assert_eq!(beyond.code, response::PULL_OFFSET_MOVED);
    expect_refusal(to, PULL_CODE, &attack::pull_request_fields(&[("queueId", json!("77"))]), b"");
    expect_refusal(to, HEARTBEAT_CODE, &json!({}), br#"{"clientID":""}"#);
    let nowhere = json!({"offset": "-1", "group": "unharmed", "delayLevel": "0", "unitMode": "false"});
    expect_refusal(to, SEND_BACK_CODE, &nowhere, b"");

    let anonymous = group.node(leader).anonymous_memory_bytes().unwrap();
    assert!(anonymous < ANONYMOUS_BYTES_MAX, "{} MiB held", anonymous >> 20);
    let history = stop_load(workload);
    check_deliveries(&history, &log, consumers, ConsumptionRules { disturbances: 0, in_order: false });
    drop(connections);
}
