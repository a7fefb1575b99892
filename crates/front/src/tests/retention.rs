//! Tests of the deletion of expired messages, and of full disks.

use raftmq_broker::state::{Topic, TopicCommand, Topics};
use raftmq_testkit::{FakeUsageDisk, has_formed};

use super::*;

/// A retention time long enough that no message expires during a test. The leader scans for expired messages eight times per
/// retention time, so every 4 s.
const RETENTION_TIME: Duration = Duration::from_secs(32);
/// Size of each message body. `MESSAGE_COUNT` such messages fill three and a half log segments of 1 MiB.
const BODY_BYTES: usize = 100 << 10;
const MESSAGE_COUNT: u8 = 36;

/// A running member of a Raft group, whose free disk space the test controls.
pub(super) struct TestMember {
    pub(super) broker: BrokerServer,
    pub(super) group: Group,
    pub(super) disk: FakeUsageDisk,
}

/// Starts a group in which each member has its own [`FakeUsageDisk`]. `kept` is the retention time.
pub(super) async fn start_group(nodes: u64, kept: Duration, dir: &Path) -> Vec<TestMember> {
    let founders: Vec<_> = (1..=nodes).map(|id| Member { id, raft: free_address().to_string() }).collect();
    let mut members = Vec::new();
    for id in 1..=nodes {
        let disk = FakeUsageDisk::default();
        let (group, state, views) = start_member_in(disk.world(), id, &founders, dir).await;
        let mut config = broker_config(&group);
        config.dynamic_config.retention.time = kept;
        let broker =
            start(config, group.clone(), state, views, process(Limits::default()), &Default::default())
                .unwrap();
        members.push(TestMember { broker, group, disk });
    }
    let is_ready = |member: &TestMember| {
        member.group.feature_level() == FEATURE_LEVEL && member.broker.state().topics.has("C1_REPLY_TOPIC")
    };
    wait_until(|| members.iter().all(is_ready)).await;
    wait_until(|| has_formed(members.iter().map(|member| &member.group))).await;
    members
}

/// Returns the index of the member that serves as the leader, if any.
pub(super) fn leader(members: &[TestMember]) -> Option<usize> {
    members.iter().position(|member| member.broker.context.leader_term().is_ok())
}

pub(super) async fn fill_segments(leader: &TestMember) {
    let mut client = Client::connect(leader.broker.address).await;
    for n in 0..MESSAGE_COUNT {
        let header = SendHeader { properties: "".into(), ..send_header("T") };
        let request = Command::request(request::SEND_MESSAGE_V2, header.to_ext());
        client.call_ok(request.with_body(vec![n; BODY_BYTES])).await;
    }
}

/// Sends a delayed message to topic T. `properties` specifies the delay.
async fn send_delayed(leader: &TestMember, properties: &str) {
    let header = SendHeader { properties: properties.into(), ..send_header("T") };
    let delayed = Command::request(request::SEND_MESSAGE_V2, header.to_ext()).with_body(&b"delayed"[..]);
    Client::connect(leader.broker.address).await.call_ok(delayed).await;
}

/// Gives the disk the space back that a real one would get. That is too little for sends.
pub(super) async fn free_two_deleted_segments(member: &TestMember) {
    let bytes = 2 * member.group.config().segment_bytes;
    let retention = member.broker.context.broker.retention();
    wait_until(|| retention.request_scan().is_ok() && member.group.store().min_physical_offset() >= bytes)
        .await;
    member.disk.set_free_bytes(bytes);
}

/// Shrinks a member's disk to the size of the messages that [`fill_segments`] sends.
fn fill_disk_with_log(member: &TestMember) {
    member.disk.set_total_bytes(u64::from(MESSAGE_COUNT) * BODY_BYTES as u64);
    member.disk.set_free_bytes(0);
}

pub(super) async fn stop_members(members: Vec<TestMember>) {
    for member in members {
        member.broker.shutdown().await;
        member.group.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn expired_messages_are_deleted_on_full_disk() {
    let dir = tempfile::tempdir().unwrap();
    let members = start_group(1, Duration::from_secs(6), dir.path()).await;
    wait_until(|| leader(&members).is_some()).await;
    let member = &members[0];
    fill_segments(member).await;
    member.disk.set_free_bytes(0);
    wait_until(|| member.group.check_disk_space().is_err()).await;
    assert_eq!(member.group.store().min_physical_offset(), 0, "nothing has expired yet");
    wait_until(|| member.group.store().min_physical_offset() > 0).await;
    assert!(member.group.check_disk_space().is_err());
    stop_members(members).await;
}

/// A pending timer message keeps its log segment from being deleted. That must end as soon as it is delivered, and not only once
/// the minute in which it was due has passed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn delivered_delayed_message_does_not_block_deletion() {
    let dir = tempfile::tempdir().unwrap();
    let members = start_group(1, Duration::from_secs(2), dir.path()).await;
    wait_until(|| leader(&members).is_some()).await;
    let member = &members[0];
    send_delayed(member, "TIMER_DELAY_MS\u{1}100\u{2}").await;
    fill_segments(member).await;
    wait_until(|| member.group.store().min_physical_offset() > 0).await;
    stop_members(members).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn delayed_message_is_delivered_on_a_full_disk() {
    let dir = tempfile::tempdir().unwrap();
    let members = start_group(1, Duration::from_secs(2), dir.path()).await;
    wait_until(|| leader(&members).is_some()).await;
    let member = &members[0];
    send_delayed(member, "DELAY\u{1}2\u{2}").await;
    fill_segments(member).await;
    member.disk.set_free_bytes(0);
    wait_until(|| member.group.check_disk_space().is_err()).await;
    assert_eq!(member.group.store().min_physical_offset(), 0);
    wait_until(|| member.group.store().min_physical_offset() > 0).await;
    assert!(member.group.check_disk_space().is_err());
    free_two_deleted_segments(member).await;
    let mut client = Client::connect(member.broker.address).await;
    let pulled = client.call_ok(pull("T", MESSAGE_COUNT.into(), 8000, "*")).await;
    assert_eq!(message_bodies(&pulled.body), [b"delayed"]);
    assert!(member.group.check_disk_space().is_err());
    stop_members(members).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn full_disk_allows_shorter_retention_and_topic_deletion() {
    let dir = tempfile::tempdir().unwrap();
    let members = start_group(1, RETENTION_TIME, dir.path()).await;
    wait_until(|| leader(&members).is_some()).await;
    let member = &members[0];
    fill_segments(member).await;
    member.disk.set_free_bytes(0);
    wait_until(|| member.group.check_disk_space().is_err()).await;
    let broker = &member.broker.context.broker;
    broker.change_settings(&[("fileReservedTime", "1s")]).await.unwrap();
    wait_until(|| member.group.store().min_physical_offset() > 0).await;
    broker.delete_topic(TopicDeletion::new("T").unwrap()).await.unwrap();
    assert!(member.group.check_disk_space().is_err());
    stop_members(members).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unexpired_messages_are_deleted_only_while_disk_is_full() {
    let dir = tempfile::tempdir().unwrap();
    let mut members = start_group(3, RETENTION_TIME, dir.path()).await;
    wait_until(|| leader(&members).is_some()).await;
    let at = leader(&members).unwrap();
    fill_segments(&members[at]).await;
    // This follower reports a full disk to the leader and then stops, so that report is never updated.
    let follower = members.remove((at + 1) % 3);
    fill_disk_with_log(&follower);
    tokio::time::sleep(Duration::from_millis(1200)).await;
    stop_members(vec![follower]).await;
    tokio::time::sleep(Duration::from_secs(5)).await;
    assert!(members.iter().all(|member| member.group.store().min_physical_offset() == 0));

    let at = leader(&members).unwrap();
    fill_disk_with_log(&members[at]);
    let since = Instant::now();
    while members[at].group.store().min_physical_offset() == 0 {
        assert!(since.elapsed() < 2 * TEST_TIMEOUT, "a full disk stays full");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    stop_members(members).await;
}

/// The snapshot at the start of each segment stores the time of the last message before it, and the test corrupts that time. If
/// it were trusted, the earlier segments would seem long expired.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn corrupt_snapshot_deletes_nothing_and_stops_no_member() {
    const SEGMENT_BYTES: u64 = 1 << 20;
    let dir = tempfile::tempdir().unwrap();
    let members = start_group(1, Duration::from_secs(8), dir.path()).await;
    wait_until(|| leader(&members).is_some()).await;
    let member = &members[0];
    fill_segments(member).await;
    let base = |segment: u64| dir.path().join(format!("1/bases/{:020}", segment * SEGMENT_BYTES));
    wait_until(|| base(3).exists()).await;
    for segment in [1, 3] {
        let mut bytes = std::fs::read(base(segment)).unwrap();
        // The timestamp is a little-endian number at offset 48. Clearing byte 5, its highest non-zero byte, moves it decades
        // back.
        bytes[48 + 5] = 0;
        std::fs::write(base(segment), bytes).unwrap();
    }
    tokio::time::sleep(Duration::from_millis(2500)).await;
    assert_eq!(member.group.store().min_physical_offset(), 0, "nothing has expired yet");
    wait_until(|| member.group.store().min_physical_offset() == 2 * SEGMENT_BYTES).await;
    assert_eq!(member.group.status().stopped, None);
    stop_members(members).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn more_topics_expire_at_once_than_one_change_holds() {
    let dir = tempfile::tempdir().unwrap();
    let members = start_group(1, RETENTION_TIME, dir.path()).await;
    wait_until(|| leader(&members).is_some()).await;
    let member = &members[0];
    let broker = &member.broker.context.broker;
    // Outside the hours of deletion, only the requested scan lets messages expire.
    let hour = ((member.group.clock().now_ms() / 3_600_000 + 12) % 24).to_string();
    broker.change_settings(&[("deleteWhen", &hour)]).await.unwrap();
    let names: Vec<_> = (0..=raftmq_raft::CHANGE_BYTES_MAX / 127).map(|n| format!("{n:0127}")).collect();
    let mut client = Client::connect(member.broker.address).await;
    for names in names.chunks(100) {
        let put = |name: &String| {
            let attributes = [("retention.ms".to_owned(), "1".to_owned())].into();
            TopicCommand::Put(Topic { attributes, ..Topic::new(name, 1, 6) })
        };
        let change = raftmq_raft::Change::from_commands::<Topics>(names.iter().map(put));
        member.group.propose(change.unwrap().unwrap()).await.unwrap();
        client.write(names.iter().map(|name| send(name, "x"))).await;
        for _ in names {
            assert_eq!(client.read_answer().await.code, response::SUCCESS);
        }
    }
    let has_expired = |name: &String| member.broker.state().expiry_offsets.topic_expiry_offset(name) > 0;
    assert!(!names.iter().any(has_expired));
    wait_until(|| broker.retention().request_scan().is_ok() && names.iter().all(has_expired)).await;
    stop_members(members).await;
}
