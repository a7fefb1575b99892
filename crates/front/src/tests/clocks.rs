//! Tests of delayed messages while the clock of one member is wrong.

use raftmq_message::RecordView;
use raftmq_world::{Clock, SystemClock};

use super::test_cluster::TestCluster;
use super::*;

const HOURS_8_MS: i64 = 8 * 3_600_000;
/// Longest accepted time from a message's due time to its delivery, in ms. It is far above the normal delay and far below the
/// simulated clock error.
const DELIVERY_DELAY_MAX_MS: i64 = 60_000;

/// A clock that is `ahead_ms` ahead of the system clock, or behind it if that is negative.
#[derive(Debug)]
struct WrongClock {
    below: SystemClock,
    ahead_ms: i64,
}

impl Clock for WrongClock {
    fn now_ms(&self) -> i64 {
        self.below.now_ms() + self.ahead_ms
    }

    fn monotonic(&self) -> Duration {
        self.below.monotonic()
    }
}

/// Returns the bodies and store times of the messages in a topic's first queue.
fn stored_messages(group: &Group, topic: &str) -> Vec<(String, i64)> {
    let Some(queue) = group.store().queue(topic, 0) else { return Vec::new() };
    let units = queue.try_read(0, 100).unwrap();
    let message = |unit: &raftmq_store::Unit| {
        let record = group.store().record(unit.physical_offset, unit.size).unwrap().unwrap();
        let record = RecordView::parse(&record).unwrap();
        (String::from_utf8(record.body().to_vec()).unwrap(), record.store_timestamp_ms())
    };
    units.iter().map(message).collect()
}

/// Checks that delayed messages are delivered on time while the leader's clock is `ahead_ms` ahead of the other members' clocks.
async fn check_delivery_times(ahead_ms: i64) {
    let clock = move |id| if id == 1 { ahead_ms } else { 0 };
    let world = |id| {
        let clock = Arc::new(WrongClock { below: SystemClock::default(), ahead_ms: clock(id) });
        World { clock, ..World::system() }
    };
    let cluster = TestCluster::start_in_worlds(&[], world).await;
    while let leader @ 1.. = cluster.leader().await {
        cluster.members[leader].1.transfer_leadership(Some(1)).await;
    }
    let mut client = cluster.client(0).await;
    let now_ms = SystemClock::default().now_ms();
    let equal_message = || {
        let properties = "UNIQ_KEY\u{1}7F0000010001AABBCCDD000010000001\u{2}".into();
        let born_timestamp_ms = SystemClock::default().now_ms();
        let header = SendHeader { properties, born_timestamp_ms, ..send_header("Meant") };
        Command::request(request::SEND_MESSAGE_V2, header.to_ext()).with_body("meant")
    };
    client.call_ok(equal_message()).await;
    let at_time = format!("TIMER_DELIVER_MS\u{1}{}\u{2}", now_ms + 2500);
    for (body, properties, delay_ms) in [
        ("level", "DELAY\u{1}1\u{2}", 1000),
        ("delay", "TIMER_DELAY_MS\u{1}1500\u{2}", 1500),
        ("time", &*at_time, 2500),
    ] {
        let header = SendHeader { properties: properties.into(), ..send_header(body) };
        let request = Command::request(request::SEND_MESSAGE_V2, header.to_ext());
        client.call_ok(request.with_body(body)).await;
        cluster.wait_until(|cluster| !stored_messages(&cluster.members[0].1, body).is_empty()).await;
        let late_ms = stored_messages(&cluster.members[0].1, body)[0].1 - now_ms - delay_ms;
        assert!(
            (0..DELIVERY_DELAY_MAX_MS).contains(&late_ms),
            "{body} was delivered {late_ms} ms after it was due"
        );
    }
    // The producer received its answer seconds ago, so this identical message is not a retry.
    client.call_ok(equal_message()).await;
    cluster.wait_until(|cluster| stored_messages(&cluster.members[0].1, "Meant").len() == 2).await;
    // After a transfer to a leader with a correct clock, a message that the old leader stored is still delivered on time.
    let header = SendHeader { properties: "DELAY\u{1}1\u{2}".into(), ..send_header("moved") };
    let now_ms = SystemClock::default().now_ms();
    client.call_ok(Command::request(request::SEND_MESSAGE_V2, header.to_ext()).with_body("moved")).await;
    cluster.members[0].1.transfer_leadership(Some(2)).await;
    cluster.wait_until(|cluster| !stored_messages(&cluster.members[1].1, "moved").is_empty()).await;
    let late_ms = stored_messages(&cluster.members[1].1, "moved")[0].1 - now_ms - 1000;
    assert!((0..DELIVERY_DELAY_MAX_MS).contains(&late_ms), "it was delivered {late_ms} ms after it was due");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_with_a_fast_clock_delivers_in_time() {
    check_delivery_times(HOURS_8_MS).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_with_a_slow_clock_delivers_in_time() {
    check_delivery_times(-HOURS_8_MS).await;
}
