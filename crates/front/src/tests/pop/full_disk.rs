//! Tests that consumers and operators end pending messages while the disk is full.

use raftmq_broker::state::{OffsetCommand, Offsets, PopQueue, Receipt};
use raftmq_raft::{Change, Purpose};

use super::carrying::set;
use super::*;
use crate::tests::retention::{
    TestMember, fill_segments, free_two_deleted_segments, leader, start_group, stop_members,
};

async fn start_alone(dir: &Path) -> (TestMember, Client) {
    let mut members = start_group(1, Duration::from_secs(3600), dir).await;
    wait_until(|| leader(&members).is_some()).await;
    let client = Client::connect(members[0].broker.address).await;
    (members.remove(0), client)
}

async fn fill_disk(member: &TestMember) {
    fill_segments(member).await;
    set(&member.broker, "cleanFileForciblyEnable", "false").await;
    // The log takes its next piece in the background.
    let store = member.group.store();
    let ahead = store.max_physical_offset() + member.group.config().segment_bytes;
    wait_until(|| store.disk_state().is_some_and(|disk| disk.log_bytes >= ahead)).await;
    member.disk.set_free_bytes(0);
    wait_until(|| member.group.check_disk_space().is_err()).await;
    assert_eq!(member.group.store().min_physical_offset(), 0);
}

/// Proposes changes without an effect, until not even the smallest one is accepted for a consumer.
async fn use_up_consumers_space(member: &TestMember) {
    for bytes in [10_000, 100, 0] {
        let change = || Change::new::<Offsets>(&OffsetCommand::ForgetGroup("x".repeat(bytes))).unwrap();
        let term = member.group.role().term;
        while member.group.propose_for(Purpose::Consumption, term, change()).await.is_ok() {
            member.broker.context.replica.wait_until_visible().await;
        }
    }
}

async fn expire_segments(member: &TestMember) {
    set(&member.broker, "fileReservedTime", "1s").await;
    free_two_deleted_segments(member).await;
}

fn offset_request(code: i32, more: &[(&'static str, &'static str)]) -> Command {
    let queue = [("consumerGroup", "H"), ("group", "H"), ("topic", "T"), ("queueId", "0")];
    Command::request(code, queue.iter().chain(more).copied().collect())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_pop_acknowledge_commit_and_recall() {
    let dir = tempfile::tempdir().unwrap();
    let (member, mut client) = start_alone(dir.path()).await;
    client.store(&["a"]).await;
    let timer = client.call_ok(send_with("UNIQ_KEY=K;TIMER_DELAY_SEC=9000;", "timer")).await;
    fill_disk(&member).await;

    let held = client.pop(pop_of(1)).await;
    client.call_ok(held[0].acknowledgement()).await;
    member.broker.context.create_group("H").await.unwrap();
    client.call_ok(offset_request(request::UPDATE_CONSUMER_OFFSET, &[("commitOffset", "1")])).await;
    assert_eq!(["G", "H"].map(|group| member.broker.state().offsets.get(group, "T", 0)), [Some(1); 2]);
    let handle = SendResponse::decode(&timer).unwrap().recall_handle.unwrap().into_owned();
    let recall = RecallHeader { topic: "T".into(), handle };
    client.call_ok(Command::request(request::RECALL_MESSAGE, recall.to_ext())).await;
    expire_segments(&member).await;

    member.disk.set_free_bytes(1 << 40);
    wait_until(|| member.group.check_disk_space().is_ok()).await;
    let end = client.query_queue_field(request::GET_MAX_OFFSET, "T", "offset").await;
    client.call_ok(send_with("UNIQ_KEY=L;TIMER_DELAY_MS=100;", "later")).await;
    assert_eq!(message_bodies(&client.call_ok(pull("T", end, 8000, "*")).await.body), [b"later"]);
    stop_members(vec![member]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn operators_and_expiry_have_space_that_consumers_cannot_take() {
    let dir = tempfile::tempdir().unwrap();
    let (member, mut client) = start_alone(dir.path()).await;
    let broker = &member.broker.context.broker;
    client.store(&["a", "b"]).await;
    let held = client.pop(pop_of(2)).await;
    for group in ["H", "I"] {
        assert_eq!(client.pop(PopHeader { consumer_group: group.into(), ..pop_of(1) }).await.len(), 1);
    }
    fill_disk(&member).await;
    use_up_consumers_space(&member).await;
    assert_eq!(client.call_for_code(held[0].acknowledgement()).await, response::SERVICE_NOT_AVAILABLE);

    let queue = PopQueue { group: "G".into(), topic: "T".into(), queue_id: 0 };
    let popped_ms = member.broker.state().pops.get("G", "T", 0).unwrap().get(0).unwrap().popped_ms;
    let receipt = |offset| Receipt { offset, popped_ms };
    assert!(broker.pop_service().acknowledge_as_operator(queue.clone(), receipt(0)).await.unwrap());
    assert!(broker.pop_service().release_as_operator(queue, receipt(1)).await.unwrap());
    let reset = [("timestamp", "0"), ("offset", "2"), ("isForce", "true")];
    client.call_ok(offset_request(request::INVOKE_BROKER_TO_RESET_OFFSET, &reset)).await;
    broker.delete_group(GroupDeletion { name: "I", with_offsets: true }).await.unwrap();
    assert_eq!(member.broker.state().offsets.get("H", "T", 0), Some(2));
    expire_segments(&member).await;
    wait_until(|| member.group.store().queue("%RETRY%G_T", 0).is_some()).await;
    assert!(member.group.check_disk_space().is_err());
    stop_members(vec![member]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn space_for_pending_messages_counts_as_used_and_takes_their_retries() {
    let dir = tempfile::tempdir().unwrap();
    let (member, mut client) = start_alone(dir.path()).await;
    let store = member.group.store();
    client.store(&["a"]).await;
    let held = client.pop(pop_of(1)).await;
    for _ in 0..10 {
        client.call_ok(send_with("TIMER_DELAY_SEC=9000;", "").with_body(vec![0; 100 << 10])).await;
    }
    let retention = member.broker.context.broker.retention();
    wait_until(|| retention.request_scan().is_ok() && store.kept_bytes() > 1 << 20).await;
    // Without the kept space, this would be enough for the four pieces that new messages need.
    member.disk.set_free_bytes(3 << 20);
    wait_until(|| member.group.check_disk_space().is_err()).await;
    let log_bytes = store.disk_state().unwrap().log_bytes;
    assert!(u64::from(store.disk_used_percent()) > 100 * log_bytes / (log_bytes + (3 << 20)) + 5);
    client.call_ok(held[0].release()).await;
    assert_eq!(bodies(&client.pop(pop_of(1)).await), ["a"]);
    let refused = (0..).step_by(4096).find(|bytes| !store.has_space_to_deliver(*bytes)).unwrap();
    // Both checks allow for twice their bytes, so this leaves a segment for parcels.
    assert!(store.has_space_for(refused + (512 << 10)));
    stop_members(vec![member]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_more_is_in_flight_than_the_disk_can_carry() {
    let dir = tempfile::tempdir().unwrap();
    let (member, mut client) = start_alone(dir.path()).await;
    fill_disk(&member).await;
    let mut held = client.pop(pop_of(1)).await;
    while let Some(next) = client.pop(PopHeader { poll_time: 0, ..pop_of(1) }).await.pop() {
        held.push(next);
    }
    let bytes: usize = held.iter().map(|held| held.body.len()).sum();
    assert!(Some(bytes as u64) < member.group.store().spare_bytes(), "{} are in flight", held.len());
    client.call_ok(held[0].acknowledgement()).await;
    assert_eq!(client.pop(pop_of(1)).await.len(), 1);
    stop_members(vec![member]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn timers_for_a_retry_topic_count_towards_the_share_of_delayed_messages() {
    let dir = tempfile::tempdir().unwrap();
    let (member, mut client) = start_alone(dir.path()).await;
    client.store(&["a"]).await;
    client.pop(pop_of(1)).await;
    let broker = &member.broker.context.broker;
    broker.consumer_groups().create_retry_topic("G").await.unwrap();
    member.disk.set_free_bytes(12 << 20);
    let retry = |delay| {
        let mut send = send_with(delay, "").with_body(vec![0; 100 << 10]);
        send.ext.set("b", "%RETRY%G");
        send
    };
    let refusal = loop {
        broker.retention().request_scan().unwrap();
        let answer = client.call(retry("TIMER_DELAY_SEC=9000;")).await;
        if answer.code != response::SUCCESS {
            break answer.remark.unwrap();
        }
    };
    assert!(refusal.contains("delayed messages take"), "{refusal}");
    client.call_ok(retry("DELAY=3;")).await;
    stop_members(vec![member]).await;
}
