//! Tests that light queues and retries give no user the messages of a topic that a rule denies to that user.

use raftmq_access::{AccessControl, AclKey, PlainAccount, PlainAcl, PlainPermission};
use raftmq_broker::consume::old_offsets::Requester;
use raftmq_remoting::header::PopHeader;

use super::pop::pop_of;
use super::shares::{SECRET, by};
use super::test_cluster::TestCluster;
use super::*;

const QUEUE: &str = "%LMQ%hr";

/// Lets `hr` use every topic, `other` all except Payroll, and `device` only the light queue.
fn secure(config: &mut BrokerConfig) {
    let hr = PlainAccount {
        access_key: "hr".into(),
        secret_key: Some(SECRET.into()),
        default_topic: PlainPermission::parse("PUB|SUB").ok(),
        default_group: PlainPermission::parse("SUB").ok(),
        ..PlainAccount::default()
    };
    let other = PlainAccount {
        access_key: "other".into(),
        topics: Some([("Payroll".to_owned(), PlainPermission::parse("DENY").unwrap())].into()),
        ..hr.clone()
    };
    let device = PlainAccount {
        access_key: "device".into(),
        default_topic: PlainPermission::parse("DENY").ok(),
        topics: Some([(QUEUE.to_owned(), PlainPermission::parse("SUB").unwrap())].into()),
        ..hr.clone()
    };
    let key = AclKey::new(&[b'k'; 64]).unwrap();
    config.access = Some(Arc::new(AccessControl::new(key, true, World::system().clock, None)));
    config.initial_users =
        Some(Arc::new(PlainAcl { trusted_addresses: None, accounts: vec![hr, other, device] }));
}

/// Starts a broker group with these users, and returns it with its leader.
pub(super) async fn start_secured(configure: impl Fn(&mut BrokerConfig)) -> (TestCluster, BrokerServer) {
    let patient = |config: &mut GroupConfig| config.election_timeout_ms = (1500, 2000);
    let configure = |config: &mut BrokerConfig| {
        configure(config);
        secure(config);
    };
    let cluster =
        TestCluster::start_configured(Limits::default(), |_| World::system(), patient, configure).await;
    let leader = cluster.members[cluster.leader().await].0.clone();
    wait_until(|| leader.is_serving() && leader.state().users.directory().user("device").is_some()).await;
    (cluster, leader)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reader_of_a_light_queue_stops_before_a_denied_topic() {
    let (cluster, leader) = start_secured(|_| ()).await;
    let state = leader.state();
    let client = &mut Client::connect(leader.address).await;
    for topic in ["News", "Payroll", "News"] {
        let settings = raftmq_broker::state::Topic::new(topic, 1, 6);
        store_topic(&leader.context.broker, settings).await.unwrap();
        let header = SendHeader {
            properties: format!("INNER_MULTI_DISPATCH\u{1}{QUEUE}").into(),
            ..send_header(topic)
        };
        client
            .call_ok(by("hr", Command::request(request::SEND_MESSAGE_V2, header.to_ext()).with_body(topic)))
            .await;
    }
    while !leader.context.replica.wait_until_visible().await {}
    let bodies = |answer: Command| message_bodies(&answer.body).concat();
    // The device has only its default for either topic.
    for user in ["hr", "device"] {
        assert_eq!(bodies(client.call_ok(by(user, pull(QUEUE, 0, 0, "*"))).await), b"NewsPayrollNews");
    }
    assert_eq!(bodies(client.call_ok(by("other", pull(QUEUE, 0, 0, "*"))).await), b"News");
    client.call_ok(by("other", pull(QUEUE, 2, 0, "*"))).await;

    leader.context.broker.commit_offset(Requester::Anyone, 0, "G", QUEUE, 0, 1).unwrap();
    wait_until(|| state.offsets.get("G", QUEUE, 0) == Some(1)).await;
    let pop = |code: i32| Command::request(code, PopHeader { topic: QUEUE.into(), ..pop_of(1) }.to_ext());
    let reads = [request::POP_MESSAGE, request::PEEK_MESSAGE, request::NOTIFICATION].map(pop);
    for refused in reads.into_iter().chain([pull(QUEUE, 1, 0, "*"), pull(QUEUE, 1, 0, "tag")]) {
        let answer = client.call(by("other", refused)).await;
        assert_eq!(answer.code, response::NO_PERMISSION);
        assert!(answer.remark.unwrap().contains("Topic:Payroll"));
    }
    assert_eq!((state.offsets.get("G", QUEUE, 0), state.pops.count()), (Some(1), 0));
    assert_eq!(bodies(client.call_ok(by("hr", pop(request::POP_MESSAGE))).await), b"Payroll");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deferred_message_stays_closed_to_a_user_who_is_denied_its_topic() {
    let (cluster, leader) = start_secured(|_| ()).await;
    store_topic(&leader.context.broker, raftmq_broker::state::Topic::new("Payroll", 1, 6)).await.unwrap();
    let join = async |tag| {
        let mut client = Client::connect(leader.address).await;
        client
            .call_ok(by("hr", heartbeat(tag, consumer("G", &[("Payroll", tag, 0), ("%RETRY%G", "*", 0)]))))
            .await;
        client
    };
    let mut narrow = join("bonus").await;
    let mut wide = join("*").await;
    let header = SendHeader { properties: "KEYS\u{1}k".into(), ..send_header("Payroll") };
    narrow
        .call_ok(by("hr", Command::request(request::SEND_MESSAGE_V2, header.to_ext()).with_body("pay")))
        .await;
    while !leader.context.replica.wait_until_visible().await {}
    narrow.call(by("hr", pull("Payroll", 0, 0, "bonus"))).await;
    drop(narrow);
    let answer = wide.call_ok(by("hr", pull("%RETRY%G", 0, 20_000, "*"))).await;
    let offset = raftmq_message::RecordView::parse(&answer.body).unwrap().physical_offset().to_string();

    let view = Command::request(request::VIEW_MESSAGE_BY_ID, [("offset", &*offset)].into_iter().collect());
    let fields = [
        ("topic", "%RETRY%G"),
        ("key", "k"),
        ("maxNum", "9"),
        ("beginTimestamp", "0"),
        ("endTimestamp", "99999999999999"),
    ];
    let search = Command::request(request::QUERY_MESSAGE, fields.into_iter().collect());
    let mut client = Client::connect(leader.address).await;
    for read in [pull("%RETRY%G", 0, 0, "*"), view, search] {
        assert_eq!(message_bodies(&client.call_ok(by("hr", read.clone())).await.body), [b"pay"]);
        assert!(client.call(by("other", read)).await.body.is_empty());
    }
    cluster.stop().await;
}
