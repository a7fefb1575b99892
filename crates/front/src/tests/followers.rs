//! Tests of reads from followers, with a real group of three members and a broker for each.

use super::test_cluster::TestCluster;
use super::*;

/// Name of the consumer group that reads from a follower.
const READER_GROUP: &str = "readers";

/// Returns a pull request of the consumer group `READER_GROUP`, which long-polls for up to `hold_ms`.
fn pull_as_reader(topic: &str, offset: i64, hold_ms: i64) -> Command {
    let mut pull = pull(topic, offset, hold_ms, "*");
    pull.ext.set("consumerGroup", READER_GROUP);
    pull
}

fn suggested_broker_id(answer: &Command) -> i64 {
    PullResponse::decode(answer).unwrap().suggest_which_broker_id
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn group_reads_from_preferred_follower() {
    let cluster = TestCluster::start().await;
    let leader = cluster.leader().await;
    let follower = (leader + 1) % 3;
    let id = |at: usize| at as i64 + 1;
    let mut client = cluster.client(leader).await;
    client.call_ok(send("T", "zero")).await;
    cluster.wait_until(|cluster| cluster.members[leader].1.is_in_sync(id(follower) as u64)).await;
    for (preferred, suggestion) in [(0, 0), (id(leader), 0), (77, 0), (id(follower), id(follower))] {
        client.call_ok(put_group_with_reader(READER_GROUP, preferred)).await;
        let answer = client.call_ok(pull_as_reader("T", 0, 5000)).await;
        assert_eq!(suggested_broker_id(&answer), suggestion, "{preferred}");
    }
    cluster
        .wait_until(|cluster| {
            let store = cluster.members[follower].1.store();
            store.queue("T", 0).is_some_and(|queue| queue.max_offset() == 1)
        })
        .await;
    let known = |broker: &BrokerServer| {
        broker.state().groups.get(READER_GROUP).is_some_and(|g| g.broker_id as i64 == id(follower))
    };
    cluster.wait_until(|cluster| cluster.members.iter().all(|(broker, _)| known(broker))).await;

    // The follower serves messages and long polling, but ignores offset commits in pulls.
    let mut reader = cluster.client(follower).await;
    let mut committing = pull_as_reader("T", 0, 0);
    committing.ext.set("sysFlag", "5").set("commitOffset", "1");
    let answer = reader.call_ok(committing).await;
    assert_eq!(
        (message_bodies(&answer.body), suggested_broker_id(&answer)),
        (vec![b"zero".to_vec()], id(follower))
    );
    let held = |at: usize| move |cluster: &TestCluster| cluster.members[at].0.stats().held_pulls == 2;
    // The queue ends at offset 1. The pull at offset 2 simulates a consumer that is ahead of a lagging follower, and is held too.
    reader.write([pull_as_reader("T", 1, 20_000), pull_as_reader("T", 2, 20_000)]).await;
    cluster.wait_until(held(follower)).await;
    client.call_ok(send("T", "one")).await;
    assert_eq!(message_bodies(&reader.read_answer().await.body), [b"one"]);
    client.call_ok(send("T", "two")).await;
    assert_eq!(message_bodies(&reader.read_answer().await.body), [b"two"]);
    assert_eq!(cluster.members[leader].0.state().offsets.get(READER_GROUP, "T", 0), None);

    // The follower does not correct an out-of-range offset. It redirects the consumer to the leader (broker id 0) with code 20,
    // `PULL_RETRY_IMMEDIATELY`.
    let other = Command::request(request::GET_ALL_TOPIC_CONFIG, Ext::new());
    reader.write([pull_as_reader("T", -1, 20_000), other]).await;
    let (first, second) = (reader.read_answer().await, reader.read_answer().await);
    assert!(first.opaque > second.opaque, "clients are not redirected in a circle while there is no leader");
    assert_eq!(second.code, 20);
    for offset in [-1, 1000] {
        let answer = reader.call(pull_as_reader("T", offset, 0)).await;
        let next = PullResponse::decode(&answer).unwrap().next_begin_offset;
        assert_eq!((answer.code, next, suggested_broker_id(&answer)), (20, offset, 0));
        let answer = client.call(pull_as_reader("T", offset, 0)).await;
        assert_eq!(answer.code, response::PULL_OFFSET_MOVED);
    }
    let held = cluster.members[follower].0.stats().held_pulls;
    reader.write([pull("T", 3, 20_000, "*")]).await;
    cluster.wait_until(|cluster| cluster.members[leader].0.stats().held_pulls == 1).await;
    assert_eq!(cluster.members[follower].0.stats().held_pulls, held, "other groups read from the leader");
    client.call_ok(send("T", "three")).await;
    assert_eq!(message_bodies(&reader.read_answer().await.body), [b"three"]);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pulls_held_by_followers_survive_leader_failure() {
    let cluster = TestCluster::start().await;
    let leader = cluster.leader().await;
    let mut client = cluster.client(leader).await;
    client.call_ok(send("T", "zero")).await;
    client.call_ok(put_group_with_reader(READER_GROUP, 1)).await;
    // Set up two long-polling pulls of `READER_GROUP` on each member, and one from another consumer group on the leader.
    let known = |(broker, group): &(BrokerServer, Group)| {
        broker.state().groups.has(READER_GROUP)
            && group.store().queue("T", 0).is_some_and(|queue| queue.max_offset() == 1)
    };
    cluster.wait_until(|cluster| cluster.members.iter().all(known)).await;
    let mut readers = Vec::new();
    for at in 0..3 {
        let mut reader = cluster.client(at).await;
        reader.write([pull_as_reader("T", 1, 20_000), pull_as_reader("T", 1, 20_000)]).await;
        readers.push(reader);
    }
    client.write([pull("T", 1, 20_000, "*")]).await;
    let held = |cluster: &TestCluster, at: usize| cluster.members[at].0.stats().held_pulls;
    cluster.wait_until(|cluster| (0..3).all(|at| held(cluster, at) == 2 + usize::from(at == leader))).await;

    let (broker, group) = &cluster.members[leader];
    broker.shutdown().await;
    group.shutdown().await;
    assert_eq!(client.read_answer().await.code, response::PULL_RETRY_IMMEDIATELY);
    for _ in 0..2 {
        assert_eq!(readers[leader].read_answer().await.code, response::PULL_RETRY_IMMEDIATELY);
    }
    let next = |cluster: &TestCluster| {
        let mut others = (0..3).filter(|at| *at != leader);
        others.find(|at| cluster.members[*at].0.context.leader_term().is_ok())
    };
    cluster.wait_until(|cluster| next(cluster).is_some()).await;
    let mut client = cluster.client(next(&cluster).unwrap()).await;
    client.call_ok(send("T", "one")).await;
    for at in (0..3).filter(|at| *at != leader) {
        for _ in 0..2 {
            assert_eq!(message_bodies(&readers[at].read_answer().await.body), [b"one"]);
        }
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stopped_preferred_follower_is_not_suggested() {
    let cluster = TestCluster::start().await;
    let leader = cluster.leader().await;
    let follower = (leader + 1) % 3;
    let preferred = follower as i64 + 1;
    let mut client = cluster.client(leader).await;
    client.call_ok(send("T", "zero")).await;
    client.call_ok(put_group_with_reader(READER_GROUP, preferred)).await;
    cluster.wait_until(|cluster| cluster.members[leader].1.is_in_sync(preferred as u64)).await;
    assert_eq!(suggested_broker_id(&client.call_ok(pull_as_reader("T", 0, 5000)).await), preferred);
    let (broker, group) = &cluster.members[follower];
    broker.shutdown().await;
    group.shutdown().await;
    cluster.wait_until(|cluster| !cluster.members[leader].1.is_in_sync(preferred as u64)).await;
    assert_eq!(suggested_broker_id(&client.call_ok(pull_as_reader("T", 0, 0)).await), 0);
    cluster.stop().await;
}
