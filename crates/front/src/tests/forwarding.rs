//! Tests of clients connected to a follower, which forwards their requests to the leader.

use raftmq_broker::clients::accepting_broker;

use super::test_cluster::TestCluster;
use super::*;
use crate::network::mux::MuxEvent;
use crate::remoting::forwarding::forward_alone;
use crate::remoting::requests::{Handler, REQUESTS};

/// Asks the broker that `client` is connected to for the client ids in a consumer group.
async fn query_members(client: &mut Client, group: &str) -> Vec<String> {
    let ext = [("consumerGroup", group)].into_iter().collect();
    let answer = client.call(Command::request(request::GET_CONSUMER_LIST_BY_GROUP, ext)).await;
    if answer.code != response::SUCCESS {
        return Vec::new();
    }
    let mut ids = fastjson::parse::<ConsumerIdList>(&answer.body).unwrap().consumer_id_list;
    ids.sort_unstable();
    ids
}

/// Sends each supported request in `REQUESTS` to both the leader and a follower, and compares the response codes and remarks.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_member_answers_every_request_as_the_leader_does() {
    let cluster = TestCluster::start().await;
    let leader = cluster.leader().await;
    let (mut direct, mut through) = (cluster.client(leader).await, cluster.client((leader + 1) % 3).await);
    direct.call_ok(send("T", "zero")).await;
    for spec in REQUESTS.iter().filter(|row| !matches!(row.handler, Handler::Unsupported(_))) {
        for ext in [Ext::new(), [("topic", "T"), ("queueId", "0"), ("group", "G")].into_iter().collect()] {
            // A follower answers some queries from its own tables, which the previous request may have changed.
            let applied = cluster.members[leader].1.applied_index();
            let has_applied = |(_, group): &(BrokerServer, Group)| group.applied_index() >= applied;
            cluster.wait_until(|cluster| cluster.members.iter().all(has_applied)).await;
            let request = Command::request(spec.code, ext);
            direct.write([request.clone()]).await;
            through.write([request]).await;
            let (own, passed_on) = (direct.read_answer().await, through.read_answer().await);
            assert_eq!((own.code, &own.remark), (passed_on.code, &passed_on.remark), "{}", spec.name());
        }
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sends_through_a_follower_are_stored_in_their_order() {
    const SENDS: usize = 500;
    let cluster = TestCluster::start().await;
    let leader = cluster.leader().await;
    let mut client = cluster.client((leader + 2) % 3).await;
    client.call_ok(send("T", "first")).await;
    client.write((0..SENDS).map(|n| send("T", n.to_string()))).await;
    let mut positions = Vec::new();
    for _ in 0..SENDS {
        let answer = client.read_answer().await;
        assert_eq!(answer.code, response::SUCCESS, "{:?}", answer.remark);
        positions.push((answer.opaque, SendResponse::decode(&answer).unwrap().queue_offset));
    }
    positions.sort_unstable();
    assert!(positions.iter().map(|(_, offset)| *offset).eq(1..=SENDS as i64));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_wait_for_the_next_leader() {
    let cluster = TestCluster::start().await;
    let leader = cluster.leader().await;
    let (mut clients, mut consumers) = (Vec::new(), Vec::new());
    for at in 0..3 {
        clients.push(cluster.client(at).await);
        consumers.push(cluster.client(at).await);
    }
    clients[leader].call_ok(send("T", "zero")).await;
    for consumer in &mut consumers {
        consumer.write([pull("T", 1, 20_000, "*")]).await;
    }
    cluster.wait_until(|cluster| cluster.members[leader].0.stats().held_pulls == 3).await;
    let (broker, _) = &cluster.members[leader];
    let (_, codes) = tokio::join!(broker.transfer_leadership(), async {
        let mut codes = Vec::new();
        for _ in 0..50 {
            for client in &mut clients {
                codes.push(client.call_for_code(send("U", "x")).await);
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        }
        codes
    });
    assert!(broker.context.leader_term().is_err(), "another member leads");
    assert_eq!(codes, [response::SUCCESS; 150]);
    for consumer in &mut consumers {
        assert_eq!(consumer.read_answer().await.code, response::PULL_RETRY_IMMEDIATELY);
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_member_knows_every_client_once() {
    let cluster = TestCluster::start().await;
    let leader = cluster.leader().await;
    let alone = (leader + 1) % 3;
    let (mut single, mut clients) = (cluster.client(alone).await, Vec::new());
    for at in 0..3 {
        clients.push(cluster.client(at).await);
    }
    let beat = |id: &str| {
        let group = ConsumerData { group_name: "G".into(), ..ConsumerData::default() };
        heartbeat(id, group)
    };
    let known = |cluster: &TestCluster, ids: &[&str]| {
        cluster.members.iter().all(|(broker, _)| {
            let mut known = broker.context.broker.clients().consumer_ids("G");
            known.sort_unstable();
            known == ids
        })
    };
    // Client "a" is connected to one follower only, and client "b" to all three members.
    single.write([beat("a")]).await;
    cluster.wait_until(|cluster| known(cluster, &["a"])).await;
    for client in &mut clients {
        client.write([beat("b")]).await;
    }
    cluster.wait_until(|cluster| known(cluster, &["a", "b"])).await;
    let mut asking = cluster.client(leader).await;
    assert_eq!(query_members(&mut asking, "G").await, ["a", "b"]);
    // The leader relays a request for client "a" through the follower that "a" is connected to.
    let fields = [("consumerGroup", "G"), ("clientId", "a")].into_iter().collect();
    asking.write([Command::request(request::GET_CONSUMER_RUNNING_INFO, fields)]).await;
    let question = single.next_request().await;
    single.reply(&Command::response_to(&question, 0).with_body("state")).await;
    assert_eq!(asking.read_answer().await.body, "state");
    drop(single);
    cluster.wait_until(|cluster| known(cluster, &["b"])).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn forwarded_requests_keep_their_order_during_leadership_transfers() {
    const BURSTS: usize = 40;
    /// Pairs of an ordinary and a one-way send in each burst.
    const PAIRS: usize = 10;
    let cluster = TestCluster::start().await;
    let mut client = cluster.client((cluster.leader().await + 1) % 3).await;
    client.call_ok(send("T", "first")).await;
    let mut positions = Vec::new();
    for _ in 0..5 {
        let (broker, _) = &cluster.members[cluster.leader().await];
        let sending = async {
            for _ in 0..BURSTS {
                client.write((0..PAIRS).flat_map(|_| [send("T", "x"), send("T", "y").oneway()])).await;
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        };
        tokio::join!(broker.transfer_leadership(), sending);
        for _ in 0..BURSTS * PAIRS {
            let answer = client.read_answer().await;
            assert_eq!(answer.code, response::SUCCESS, "{:?}", answer.remark);
            positions.push((answer.opaque, SendResponse::decode(&answer).unwrap().queue_offset));
        }
    }
    positions.sort_unstable();
    let offsets: Vec<_> = positions.iter().map(|(_, offset)| *offset).collect();
    let expected: Vec<_> = (0..positions.len() as i64).map(|n| 1 + 2 * n).collect();
    assert!(offsets == expected, "the order is kept, with one-way sends between the others: {offsets:?}");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn disconnected_client_leaves_no_open_requests() {
    let cluster = TestCluster::start().await;
    let leader = cluster.leader().await;
    let (broker, _) = &cluster.members[(leader + 1) % 3];
    cluster.client(leader).await.call_ok(send("T", "zero")).await;
    let mut client = Client::connect(broker.address).await;
    client.write([pull("T", 1, 20_000, "*")]).await;
    cluster.wait_until(|cluster| cluster.members[leader].0.stats().held_pulls == 1).await;
    assert!(broker.stats().bytes_in_flight > 0);
    drop(client);
    cluster.wait_until(|cluster| cluster.members[leader].0.stats().held_pulls == 0).await;
    cluster.wait_until(|_| broker.stats().bytes_in_flight == 0).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn separately_forwarded_request_does_not_affect_others() {
    let cluster = TestCluster::start().await;
    let leader = cluster.leader().await;
    let (broker, _) = &cluster.members[(leader + 1) % 3];
    let mut client = Client::connect(broker.address).await;
    client.call_ok(send("T", "zero")).await;
    client.write([pull("T", 1, 20_000, "*")]).await;
    let connections = || cluster.members[leader].0.context.connections.all().len();
    cluster.wait_until(|cluster| cluster.members[leader].0.stats().held_pulls == 1).await;
    let (before, held) = (connections(), client.opaque);
    let own = broker
        .context
        .connections
        .all()
        .into_iter()
        .find(|channel| accepting_broker(channel.id) == 0)
        .unwrap();
    let fields = [("topic", "T"), ("queueId", "0")].into_iter().collect();
    let request = Command { opaque: held + 1, ..Command::request(request::GET_MAX_OFFSET, fields) };
    forward_alone(&broker.context, &own, &request);
    assert_eq!(client.read_answer().await.opaque, held + 1);
    cluster.wait_until(|_| connections() == before).await;
    cluster.client(leader).await.call_ok(send("T", "one")).await;
    let found = client.read_answer().await;
    assert_eq!((found.opaque, found.code), (held, response::SUCCESS));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_sent_before_disconnect_are_executed() {
    const SENDS: i64 = 100;
    let cluster = TestCluster::start().await;
    let leader = cluster.leader().await;
    let mut direct = cluster.client(leader).await;
    direct.call_ok(send("T", "zero")).await;
    for round in 0..10 {
        let mut client = cluster.client((leader + 1) % 3).await;
        client.write((0..SENDS).map(|_| send("T", "x").oneway())).await;
        drop(client);
        let stored = 1 + (round + 1) * SENDS;
        let start = Instant::now();
        while direct.query_queue_field(request::GET_MAX_OFFSET, "T", "offset").await < stored {
            assert!(start.elapsed() < TEST_TIMEOUT, "some requests are lost");
        }
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn large_heartbeat_does_not_close_mux_session() {
    let cluster = TestCluster::start().await;
    let leader = cluster.leader().await;
    let (broker, _) = &cluster.members[(leader + 1) % 3];
    let mut client = Client::connect(broker.address).await;
    client.call_ok(send("T", "zero")).await;
    let changes = broker.context.mux_sessions.subscribe();
    let group = ConsumerData { group_name: "G".into(), ..ConsumerData::default() };
    let fields: Vec<_> = (0..128).map(|n| (format!("field{n}"), "x".repeat(1000))).collect();
    let ext = fields.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect();
    client.write([heartbeat("a", group).with_ext(ext)]).await;
    cluster
        .wait_until(|cluster| cluster.members[leader].0.context.broker.clients().consumer_ids("G") == ["a"])
        .await;
    assert!(!changes.has_changed().unwrap(), "the sessions between the members are unchanged");
    cluster.stop().await;
}

#[tokio::test]
async fn writer_waiting_for_send_window_sees_end_of_stream() {
    let network = World::system().network;
    let listener = network.listen(free_address()).unwrap();
    let address = listener.local_addr().unwrap();
    let text = address.to_string();
    let (near, far) = tokio::join!(network.connect(&text), listener.accept());
    let (mux, _reads_nothing) = process(Limits::default()).open_mux(near.unwrap());
    let (reader, mut writer) = mux.open_stream(1, address).into_split();
    let writing = tokio::spawn(async move { writer.write_all(&vec![0; 1 << 20]).await });
    tokio::time::sleep(Duration::from_millis(20)).await;
    assert!(!writing.is_finished(), "the other end reads nothing");
    reader.shut();
    assert!(timeout(TEST_TIMEOUT, writing).await.unwrap().unwrap().is_err());
    drop(far);
}

/// The test takes the place of the leader's end of a follower's connection, and refuses its requests late.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_that_a_former_leader_refuses_late_do_not_follow_later_ones() {
    let cluster = TestCluster::start().await;
    let leader = cluster.leader().await;
    let follower = &cluster.members[(leader + 1) % 3].0;
    Client::connect(follower.address).await.call_ok(send("T", "zero")).await;
    let network = World::system().network;
    let listener = network.listen(free_address()).unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let (near, far) = tokio::join!(network.connect(&address), listener.accept());
    let (opened, mut streams) = tokio::sync::mpsc::unbounded_channel();
    let [near, _far] = [near.unwrap(), far.unwrap().0].map(|stream| {
        let (mux, mut reader) = follower.context.process.open_mux(stream);
        let writing = mux.clone();
        let opened = opened.clone();
        tokio::spawn(async move { writing.write_loop().await });
        tokio::spawn(async move {
            while let Ok(event) = reader.next().await {
                if let MuxEvent::StreamOpened { stream, .. } = event {
                    opened.send(stream).unwrap();
                }
            }
        });
        mux
    });
    follower.context.mux_sessions.set_session(leader as u64 + 1, Some(near));

    let mut client = Client::connect(follower.address).await;
    let fields = [("topic", "T"), ("queueId", "0")].into_iter().collect();
    client.write([send("T", "early"), Command::request(request::GET_MAX_OFFSET, fields)]).await;
    let mut stream = timeout(TEST_TIMEOUT, streams.recv()).await.unwrap().unwrap();
    cluster.transfer_leadership().await;
    wait_until(|| follower.context.replica.role().leader != Some(leader as u64 + 1)).await;
    client.write([send("T", "late")]).await;
    let mut answers = std::collections::BTreeMap::new();
    while answers.len() < 3 {
        let answer = client.read_answer().await;
        if answer.opaque == 3 {
            let early = Command { opaque: 1, ..send("T", "early") };
            let mut refusal = BytesMut::new();
            encode_command(&Command::response_to(&early, response::NOT_LEADER_FOR_QUEUE), &mut refusal)
                .unwrap();
            // On a slow machine, the follower has given the stream up, with the same results.
            let _ = stream.write_all(&refusal).await;
        }
        answers.insert(answer.opaque, answer);
    }
    assert_eq!(answers[&1].code, response::SERVICE_NOT_AVAILABLE);
    assert_eq!(answers[&2].ext.get("offset").as_deref(), Some("1"), "the query precedes the later send");
    assert_eq!(SendResponse::decode(&answers[&3]).unwrap().queue_offset, 1);
    cluster.stop().await;
}
