//! Tests that a segment leaves the disks only after two members have found its objects.

use raftmq_broker::retain::archiving::ArchiveStatus;

use super::*;

async fn start_cluster(configure: impl Fn(&mut BrokerConfig)) -> TestCluster {
    TestCluster::start_configured(Limits::default(), |_| World::system(), |_| (), configure).await
}

fn status_of(member: &BrokerServer) -> ArchiveStatus {
    member.context.broker.archiver().status().unwrap()
}

/// Completes three segments, and waits until the catalog lists them. Returns the end of the catalog.
async fn upload_segments(leader: &BrokerServer, client: &mut Client) -> u64 {
    for _ in 0..4 {
        client.call_ok(send("Large", vec![b'x'; LARGE_BYTES])).await;
    }
    let replica = &leader.context.replica;
    let end = 3 * replica.store().log().segment_bytes();
    wait_until(|| replica.archive().catalog().end() == end).await;
    end
}

async fn wait_until_expired(leader: &BrokerServer, end: u64) {
    let context = &leader.context;
    wait_until(|| {
        context.broker.retention().request_scan().is_ok() && context.replica.store().expired_end() >= end
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn segments_stay_until_a_second_member_shares_the_archive() {
    let buckets: [Arc<MemoryBucket>; 3] = Default::default();
    let cluster = start_cluster(|config| buckets[config.node_id as usize - 1].configure(config)).await;
    let at = cluster.leader().await;
    let leader = &cluster.members[at].0;
    let follower = (at + 1) % 3;
    let end = upload_segments(leader, &mut cluster.client(at).await).await;

    wait_until(|| status_of(leader).unconfirmed_bytes == end).await;
    wait_until(|| !status_of(&cluster.members[follower].0).problems.is_empty()).await;
    let retention = leader.context.broker.retention();
    wait_until(|| retention.request_scan().is_ok() && retention.hold().is_some()).await;
    assert_eq!(leader.context.replica.store().expired_end(), 0);

    let files = buckets[at].files.lock().clone();
    *buckets[follower].files.lock() = files;
    wait_until_expired(leader, 1).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn objects_that_are_lost_after_their_confirmation_are_uploaded_again() {
    let bucket = Arc::new(MemoryBucket::default());
    let cluster = start_cluster(|config| {
        bucket.configure(config);
        config.dynamic_config.retention.local_bytes = None;
    })
    .await;
    let at = cluster.leader().await;
    let leader = &cluster.members[at].0;
    let broker = &leader.context.broker;
    let client = &mut cluster.client(at).await;
    store(client, "T", "old").await;
    let end = upload_segments(leader, client).await;
    wait_until(|| broker.replica().confirmed_archive_end() == end).await;

    // The topic's later messages will be in objects of another class, but the copy has to be in the old one.
    let attributes = [("retention.ms".to_owned(), "-1".to_owned())].into();
    let unlimited = TopicCommand::Put(Topic { attributes, ..Topic::new("T", 4, 6) });
    broker.replica().change_table::<Topics>(&unlimited).await.unwrap();
    let list = broker.replica().archive().catalog().objects();
    let keys: Vec<_> = list.all().map(|object| list.key(object.id)).collect();
    bucket.files.lock().remove(&keys[0]).unwrap();
    bucket.files.lock().get_mut(&keys[1]).unwrap().pop();
    broker.change_settings(&[("localLogMaxBytes", "1")]).await.unwrap();

    wait_until_expired(leader, end).await;
    assert_eq!(read(client, pull("T", 0, 0, "*")).await, "old");
    let list = broker.replica().archive().catalog().objects();
    let is_replaced: Vec<_> =
        list.all().zip(&keys).map(|(object, key)| list.key(object.id) != *key).collect();
    assert_eq!(is_replaced, [true, true, false]);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_member_expects_the_archive_that_one_voter_has_before_it_is_in_use() {
    let bucket = Arc::new(MemoryBucket { read_fault: Mutex::new(Some(Fault::Fail)), ..Default::default() });
    let cluster = start_cluster(|config| {
        if config.node_id == 3 {
            bucket.configure(config);
        }
    })
    .await;
    for (member, _) in &cluster.members {
        let archive = member.context.replica.archive();
        wait_until(|| archive.is_expected()).await;
        assert!(!archive.catalog().is_in_use());
    }
    cluster.stop().await;
}
