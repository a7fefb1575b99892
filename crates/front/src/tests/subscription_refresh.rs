//! Tests of pulls with a newer subscription version than heartbeats have reported. The broker then asks the client for its
//! subscriptions.

use raftmq_remoting::body::ConsumerRunningInfo;

use super::denied_topics::start_secured;
use super::shares::by;
use super::test_cluster::TestCluster;
use super::*;

/// Returns a pull from a queue of `T` that carries no filter, and requires the group's registered subscription to have at least
/// this version.
fn pull_with_version(version: i64, queue: &str) -> Command {
    let mut pull = pull("T", 0, 0, "*");
    pull.ext.set("subVersion", &version.to_string()).set("sysFlag", "0").set("queueId", queue);
    pull
}

/// Returns the running info of a client that subscribes to `T`.
fn running_info(version: i64, tag: &str) -> Vec<u8> {
    let subscription_set = consumer("G", &[("T", tag, version)]).subscription_data_set;
    ConsumerRunningInfo { subscription_set, ..Default::default() }.to_json().unwrap()
}

impl Client {
    /// Sends a heartbeat that subscribes group G to `tag` in topic T, with `version` as the subscription's version.
    async fn subscribe(&mut self, version: i64, tag: &str) {
        let beat = heartbeat("c", consumer("G", &[("T", tag, version)]));
        assert_eq!(self.call_for_code(beat).await, response::SUCCESS);
    }

    /// Waits for the broker's request for subscriptions, and answers it.
    async fn answer_refresh(&mut self, code: i32, body: Vec<u8>) {
        let request = self.next_request().await;
        assert_eq!((request.code, request.is_oneway()), (request::GET_CONSUMER_RUNNING_INFO, false));
        for (field, value) in [("consumerGroup", "G"), ("clientId", "c"), ("jstackEnable", "false")] {
            assert_eq!(request.ext.get(field).as_deref(), Some(value));
        }
        self.reply(&Command::response_to(&request, code).with_body(body)).await;
    }

    /// Returns the next command that is not a rebalance notification.
    async fn next(&mut self) -> Command {
        loop {
            let command = self.read().await.expect("the broker has closed the connection");
            if command.code != request::NOTIFY_CONSUMER_IDS_CHANGED || command.is_response() {
                return command;
            }
        }
    }
}

/// Starts a broker and stores two messages in `T`, tagged A and B. Returns the broker and a connected client.
async fn start() -> (Fixture, Client) {
    let f = Fixture::start().await;
    let mut client = f.client().await;
    for tag in ["A", "B"] {
        let properties = format!("TAGS\u{1}{tag}\u{2}");
        let header = SendHeader { properties: properties.as_str().into(), ..send_header("T") };
        client.call_ok(Command::request(request::SEND_MESSAGE_V2, header.to_ext()).with_body(tag)).await;
    }
    client.call_ok(pull("T", 1, 5000, "*")).await;
    (f, client)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pull_with_newer_subscription_is_served_after_refresh() {
    let (f, mut client) = start().await;
    client.subscribe(5, "A").await;
    // Four pulls with a newer version cause only one request for the client's subscriptions. An unrelated request is answered
    // while they wait.
    client.write((0..4).map(|queue| pull_with_version(6, &queue.to_string()))).await;
    client.write([Command::request(request::GET_ALL_TOPIC_CONFIG, Ext::new())]).await;
    let (pulls, other) = (client.opaque - 4..client.opaque, client.opaque);
    let request = client.next().await;
    let in_between = client.next().await;
    let (request, in_between) =
        if request.is_response() { (in_between, request) } else { (request, in_between) };
    assert_eq!((request.code, in_between.opaque), (request::GET_CONSUMER_RUNNING_INFO, other));
    client.reply(&Command::response_to(&request, 0).with_body(running_info(6, "B"))).await;
    for opaque in pulls {
        let answer = client.next().await;
        assert_eq!(answer.opaque, opaque);
        let is_first = opaque == other - 4;
        let code = if is_first { response::SUCCESS } else { response::PULL_NOT_FOUND };
        assert_eq!(answer.code, code, "{:?}", answer.remark);
        let expected: &[&[u8]] = if is_first { &[b"B"] } else { &[] };
        assert_eq!(message_bodies(&answer.body), expected, "filtered by the reported subscription");
    }
    assert_eq!(
        client.call_for_code(pull_with_version(6, "0")).await,
        response::SUCCESS,
        "the new subscription is registered"
    );
    let known = f.broker.context.broker.clients().subscription("G", "T").unwrap();
    assert_eq!((known.version, known.expression.as_str()), (6, "B"));
    // A later version causes a new request for subscriptions.
    client.write([pull_with_version(7, "0")]).await;
    client.answer_refresh(0, running_info(7, "A")).await;
    assert_eq!(message_bodies(&client.next().await.body), [b"A"]);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pull_is_refused_if_refresh_fails() {
    let (f, mut client) = start().await;
    client.subscribe(5, "A").await;
    for (code, body) in [
        (1, Vec::new()),
        (0, b"nothing of use".to_vec()),
        (0, b"{\"subscriptionSet\":[]}".to_vec()),
        (0, running_info(6, "A")),
    ] {
        client.write([pull_with_version(7, "0")]).await;
        client.answer_refresh(code, body).await;
        let answer = client.next().await;
        assert_eq!(answer.code, response::SUBSCRIPTION_NOT_LATEST, "{:?}", answer.remark);
    }
    // If the client reports an invalid expression, the pull is refused, just as if a heartbeat had reported it.
    for (version, expression) in [(8, "||"), (9, &"x".repeat(limits::EXPRESSION_BYTES_MAX + 1))] {
        client.write([pull_with_version(version, "0")]).await;
        client.answer_refresh(0, running_info(version, expression)).await;
        assert_eq!(client.next().await.code, response::SUBSCRIPTION_PARSE_FAILED);
    }
    // A client that disconnects during a refresh is still removed from its consumer group.
    client.write([pull_with_version(10, "0")]).await;
    client.next_request().await;
    drop(client);
    f.wait_until(|f| f.broker.stats().connections == 0).await;
    assert!(f.broker.context.broker.clients().consumer_ids("G").is_empty());
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn client_without_refresh_support_is_not_asked() {
    let (f, mut client) = start().await;
    let mut stranger = f.client().await;
    client.subscribe(5, "A").await;
    // These clients are not asked for their subscriptions: one that is not a group member, one that is too old to answer, and one
    // whose group does not subscribe to the topic.
    assert_eq!(stranger.call(pull_with_version(6, "0")).await.code, response::SUBSCRIPTION_NOT_LATEST);
    let mut old = heartbeat("old", consumer("G", &[("T", "A", 5)]));
    old.version = 61;
    assert_eq!(stranger.call_for_code(old).await, response::SUCCESS);
    assert_eq!(stranger.call_for_code(pull_with_version(6, "0")).await, response::SUBSCRIPTION_NOT_LATEST);
    assert_eq!(client.call_for_code(send("U", "x")).await, response::SUCCESS);
    let mut absent = pull_with_version(6, "0");
    absent.ext.set("topic", "U");
    client.write([absent]).await;
    let answer = client.next().await;
    assert_eq!((answer.is_response(), answer.code), (true, response::SUBSCRIPTION_NOT_EXIST));
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn follower_that_serves_reads_refreshes_subscriptions() {
    let (cluster, _, follower, _client) = TestCluster::start_with_reader("G").await;
    let has_all = |(broker, group): &(BrokerServer, Group)| {
        broker.state().groups.get("G").is_some_and(|group| group.broker_id != 0)
            && group.store().queue("T", 0).is_some_and(|queue| queue.max_offset() == 1)
    };
    cluster.wait_until(|cluster| has_all(&cluster.members[follower])).await;
    let mut reader = cluster.client(follower).await;
    reader.subscribe(5, "TagB").await;
    reader.write([pull_with_version(6, "0")]).await;
    reader.answer_refresh(0, running_info(6, "TagA")).await;
    assert_eq!(message_bodies(&reader.next().await.body), [b"zero"]);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn refresh_registers_no_topic_that_a_heartbeat_could_not() {
    let (cluster, leader) = start_secured(|_| ()).await;
    let broker = &leader.context.broker;
    store_topic(broker, raftmq_broker::state::Topic::new("T", 1, 6)).await.unwrap();
    let mut client = Client::connect(leader.address).await;
    client.call_ok(by("other", heartbeat("c", consumer("G", &[("T", "*", 5)])))).await;
    for (topic, code, topics) in [
        ("Payroll", response::SUBSCRIPTION_NOT_LATEST, &["T"][..]),
        ("News", response::PULL_NOT_FOUND, &["News", "T"]),
    ] {
        client.write([by("other", pull_with_version(6, "0"))]).await;
        let subscription_set = consumer("G", &[("T", "*", 6), (topic, "*", 6)]).subscription_data_set;
        let info = ConsumerRunningInfo { subscription_set, ..Default::default() };
        client.answer_refresh(response::SUCCESS, info.to_json().unwrap()).await;
        assert_eq!(client.next().await.code, code, "{topic}");
        assert_eq!(broker.clients().subscribed_topics("G"), topics);
    }
    cluster.stop().await;
}
