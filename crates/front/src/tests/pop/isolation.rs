//! Tests that no message of an isolated lane reaches its base group or another lane.

use std::sync::atomic::{AtomicI64, Ordering};

use raftmq_broker::consume::owed::PassReason;
use raftmq_broker::consume::resets::OffsetTarget;
use raftmq_broker::metadata::{Definition, GroupChange, LaneCheck, OfferedLane};
use raftmq_broker::queue::reader::QueueReader;
use raftmq_broker::retain::deletion::{LaneName, MissedDeletion};
use raftmq_broker::state::delivery_attributes::{LANE_BASE, LANE_ENDED, LANE_ISOLATED, LANE_RULE};
use raftmq_message::RecordView;
use raftmq_world::{Clock, SystemClock};

use super::deployments::{Puller, change};
use super::fences::{broadcaster, forget};
use super::lanes::delete;
use super::*;
use crate::tests::test_cluster::TestCluster;

const TEST_RULE: &str = "TAGS = 'test'";
/// A time after all changes of lanes.
const LATER_MS: i64 = i64::MAX;

async fn create_lane(f: &Fixture, name: &str) {
    change(f, name, &[(LANE_BASE, "G"), (LANE_RULE, TEST_RULE), (LANE_ISOLATED, "true")]).await.unwrap();
}

/// Starts the base group G with a consumer and the isolated lane L, and stores "test" at offset 1 and "paid" at offset 2.
async fn start() -> (Fixture, Client, Puller) {
    let (f, mut producer) = start_with(&["before"]).await;
    let mut stable = Puller::push(&f, "G", "stable", &[("T", "*")]).await;
    create_lane(&f, "L").await;
    producer.store(&["test", "paid"]).await;
    stable.commit("T", 3).await;
    f.wait_until(|f| f.state.offsets.get("G", "T", 0) == Some(3) && f.state.offsets.has_begun("L", "T"))
        .await;
    (f, producer, stable)
}

async fn end_and_delete(f: &Fixture) {
    forget(f, "L").await;
    f.wait_until(|f| f.broker.context.broker.clients().consumer_ids("L").is_empty()).await;
    delete(f, "L").await.unwrap();
}

async fn replay(f: &Fixture) -> Vec<String> {
    let topic = f.state.topics.get("T").unwrap();
    let resets = f.broker.context.broker.resets();
    resets.reset_group_offsets("G", &topic, Some(0), OffsetTarget::Offset(1), true).await.unwrap();
    Puller::push(f, "G", "stable", &[("T", "*")]).await.pull("T", 1, 0).await.0
}

async fn copy_offsets(f: &Fixture, source: &str, destination: &str) {
    let broker = &f.broker.context.broker;
    broker.copy_offsets(broker.check_offset_copy(source, destination).unwrap(), |_| true).await.unwrap();
}

/// Sends a message with the tag "test", which its producer has made at a certain time.
async fn send_test(producer: &mut Client, body: &'static str, born_timestamp_ms: i64) {
    let header =
        SendHeader { properties: "TAGS\u{1}test\u{2}".into(), born_timestamp_ms, ..send_header("T") };
    producer.call_ok(Command::request(request::SEND_MESSAGE_V2, header.to_ext()).with_body(body)).await;
    producer.store(&[]).await;
}

async fn send_back(f: &Fixture, client: &mut Client, delay_level: &str) {
    let position = f.group.store().queue("T", 0).unwrap().get(1).unwrap().physical_offset.to_string();
    let fields = [("group", "L"), ("offset", &position), ("delayLevel", delay_level)];
    client.call_ok(Command::request(request::CONSUMER_SEND_MSG_BACK, fields.into_iter().collect())).await;
}

fn stored_in(f: &Fixture, topic: &str) -> u64 {
    f.broker.context.broker.queues().offset_bounds(topic, 0).1
}

fn isolations(broker: &BrokerServer) -> usize {
    broker.context.broker.table_usages().iter().find(|usage| usage.label == "isolations").unwrap().count
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn end_of_the_lane_hands_over_neither_its_backlog_nor_its_retries_nor_its_dead_letters() {
    let (f, mut producer, _stable) = start().await;
    let mut tester = Puller::push(&f, "L", "tester", &[("T", "*")]).await;
    assert_eq!(tester.pull("T", 1, 0).await.0, ["test"]);
    send_back(&f, &mut producer, "1").await;
    send_back(&f, &mut producer, "-1").await;
    f.wait_until(|f| stored_in(f, "%RETRY%L") == 1 && stored_in(f, "%DLQ%L") == 1).await;
    drop(tester);
    forget(&f, "L").await;
    f.wait_until(|f| f.state.deferred.count_of("L") == 0).await;
    delete(&f, "L").await.unwrap();
    assert_eq!([stored_in(&f, "%RETRY%G"), stored_in(&f, "%DLQ%G"), f.state.deferred.count_of("G")], [0; 3]);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn end_of_the_lane_hands_over_the_messages_of_a_rule_that_was_not_isolated() {
    let (f, mut producer) = start_with(&["before"]).await;
    let mut stable = Puller::push(&f, "G", "stable", &[("T", "*")]).await;
    change(&f, "L", &[(LANE_BASE, "G"), (LANE_RULE, "100%")]).await.unwrap();
    producer.store(&["test", "paid"]).await;
    stable.commit("T", 3).await;
    change(&f, "L", &[(LANE_RULE, TEST_RULE)]).await.unwrap();
    producer.store(&["test"]).await;
    stable.commit("T", 4).await;
    change(&f, "L", &[(LANE_ISOLATED, "true")]).await.unwrap();
    change(&f, "renamed", &[]).await.unwrap();
    copy_offsets(&f, "G", "renamed").await;
    assert_eq!(f.state.offsets.get("renamed", "T", 0), Some(1));
    forget(&f, "L").await;
    assert_eq!(stable.collect("%RETRY%G", 0, 2).await, ["test", "paid"]);
    assert_eq!((stored_in(&f, "%RETRY%G"), f.state.deferred.count_of("G")), (2, 0));
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_kind_of_replay_brings_the_messages_of_a_deleted_lane() {
    let (f, _, _stable) = start().await;
    end_and_delete(&f).await;
    assert_eq!(replay(&f).await, ["paid"]);
    change(&f, "spare", &[]).await.unwrap();
    copy_offsets(&f, "G", "spare").await;
    copy_offsets(&f, "spare", "G").await;
    assert_eq!(Puller::push(&f, "G", "stable", &[("T", "*")]).await.pull("T", 1, 0).await.0, ["paid"]);
    let f = f.restart().await;
    f.broker.context.broker.delete_offsets("G", &f.state.topics.get("T").unwrap()).await.unwrap();
    assert_eq!(Puller::from_first(&f, "G", "adopter").await.pull("T", 0, 0).await.0, ["before", "paid"]);
    delete(&f, "G").await.unwrap();
    assert_eq!(bodies(&f.client().await.pop(pop_of(32)).await), ["before", "paid"]);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn isolation_lasts_beyond_the_end_and_covers_messages_that_were_on_their_way_at_the_deletion() {
    let (f, mut producer, mut stable) = start().await;
    let during_lane_ms = f.group.clock().now_ms();
    change(&f, "L", &[(LANE_ENDED, "true")]).await.unwrap();
    send_test(&mut producer, "after the end", LATER_MS).await;
    end_and_delete(&f).await;
    send_test(&mut producer, "delayed", during_lane_ms).await;
    send_test(&mut producer, "after the deletion", LATER_MS).await;
    send_test(&mut producer, "from before the lane", 0).await;
    assert_eq!(stable.pull("T", 3, 0).await.0, ["after the deletion", "from before the lane"]);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn isolated_lane_comes_before_a_canary_and_before_an_ended_one() {
    let (f, mut producer, _stable) = start().await;
    change(&f, "A", &[(LANE_BASE, "G"), (LANE_RULE, "100%")]).await.unwrap();
    change(&f, "L", &[(LANE_ENDED, "true")]).await.unwrap();
    create_lane(&f, "M").await;
    producer.store(&["test", "paid"]).await;
    for (lane, expected) in [("A", "paid"), ("M", "test")] {
        assert_eq!(Puller::push(&f, lane, lane, &[("T", "*")]).await.pull("T", 3, 0).await.0, [expected]);
    }
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn isolated_lane_follows_an_older_one_only_from_its_end_on() {
    let (f, mut producer, mut stable) = start().await;
    create_lane(&f, "M").await;
    send_test(&mut producer, "for L", LATER_MS).await;
    change(&f, "L", &[(LANE_ENDED, "true")]).await.unwrap();
    send_test(&mut producer, "for M", LATER_MS).await;
    assert_eq!(Puller::push(&f, "M", "M", &[("T", "*")]).await.pull("T", 3, 0).await.0, ["for M"]);
    stable.commit("T", 5).await;
    end_and_delete(&f).await;
    let f = f.restart().await;
    assert_eq!(Puller::push(&f, "M", "M", &[("T", "*")]).await.pull("T", 3, 0).await.0, ["for M"]);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lane_that_is_isolated_after_its_end_takes_no_later_message_from_a_running_one() {
    let (f, mut producer) = start_with(&["before"]).await;
    change(&f, "G", &[]).await.unwrap();
    let _stable = Puller::push(&f, "G", "stable", &[("T", "*")]).await;
    change(&f, "L", &[(LANE_BASE, "G"), (LANE_RULE, TEST_RULE)]).await.unwrap();
    create_lane(&f, "M").await;
    change(&f, "L", &[(LANE_ENDED, "true")]).await.unwrap();
    producer.store(&["test"]).await;
    change(&f, "L", &[(LANE_ISOLATED, "true")]).await.unwrap();
    assert_eq!(Puller::push(&f, "M", "M", &[("T", "*")]).await.pull("T", 1, 0).await.0, ["test"]);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn neither_a_later_isolation_nor_another_expression_moves_messages_between_isolated_lanes() {
    let (f, mut producer, _stable) = start().await;
    change(&f, "A", &[(LANE_BASE, "G"), (LANE_RULE, TEST_RULE)]).await.unwrap();
    create_lane(&f, "M").await;
    let born_ms = f.group.clock().now_ms();
    send_test(&mut producer, "backlog", born_ms).await;
    f.wait_until(|f| f.group.clock().now_ms() > born_ms).await;
    change(&f, "L", &[(LANE_RULE, "TAGS = 'trial'")]).await.unwrap();
    send_test(&mut producer, "delayed", born_ms).await;
    change(&f, "A", &[(LANE_ISOLATED, "true")]).await.unwrap();
    let mut tester = Puller::push(&f, "L", "tester", &[("T", "*")]).await;
    assert_eq!(tester.pull("T", 3, 0).await.0, ["backlog", "delayed"]);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_broker_group_learns_which_isolated_lanes_were_canaries() {
    let (old, _, _stable) = start().await;
    change(&old, "A", &[(LANE_BASE, "G"), (LANE_RULE, "5%")]).await.unwrap();
    change(&old, "A", &[(LANE_RULE, TEST_RULE), (LANE_ISOLATED, "true")]).await.unwrap();
    let (new, _) = start_with(&[]).await;
    for definition in Definition::all_of(&old.state) {
        new.broker.context.broker.consumer_groups().inherit(definition).await.unwrap();
    }
    assert_eq!(["A", "L"].map(|lane| new.state.is_wholly_isolated(lane)), [false, true]);
    old.stop().await;
    new.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn broadcasting_consumer_and_reader_of_a_light_queue_get_no_test_message() {
    let (f, mut producer, _stable) = start().await;
    let mut screen = broadcaster(&f, "G").await;
    assert_eq!(message_bodies(&screen.call_ok(pull("T", 1, 0, "*")).await.body), [b"paid"]);
    for tag in ["test", "paid"] {
        producer.call_ok(send_with(&format!("TAGS={tag};INNER_MULTI_DISPATCH=%LMQ%lamp;"), tag)).await;
    }
    producer.store(&[]).await;
    assert_eq!(message_bodies(&screen.call_ok(pull("%LMQ%lamp", 0, 0, "*")).await.body), [b"paid"]);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn copy_of_the_base_group_takes_nothing_from_the_lane() {
    let (f, mut producer, _stable) = start().await;
    send_back(&f, &mut producer, "9").await;
    change(&f, "renamed", &[]).await.unwrap();
    copy_offsets(&f, "G", "renamed").await;
    assert_eq!((f.state.offsets.get("renamed", "T", 0), stored_in(&f, "%RETRY%renamed")), (Some(3), 0));
    change(&f, "spare", &[]).await.unwrap();
    copy_offsets(&f, "L", "spare").await;
    assert_eq!(stored_in(&f, "%RETRY%spare"), 1);
    copy_offsets(&f, "spare", "G").await;
    assert_eq!(stored_in(&f, "%RETRY%G"), 0);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn former_expression_stays_isolated_until_the_isolation_is_lifted() {
    let (f, mut producer, mut stable) = start().await;
    change(&f, "L", &[(LANE_RULE, "TAGS = 'trial'")]).await.unwrap();
    send_test(&mut producer, "later", LATER_MS).await;
    producer.store(&["trial"]).await;
    let mut tester = Puller::push(&f, "L", "tester", &[("T", "*")]).await;
    assert_eq!(tester.pull("T", 1, 0).await.0, ["test", "trial"]);
    stable.commit("T", 5).await;
    forget(&f, "L").await;
    assert_eq!(replay(&f).await, ["paid", "later"]);
    change(&f, "L", &[(LANE_ISOLATED, "false")]).await.unwrap();
    assert_eq!(isolations(&f.broker), 0);
    assert_eq!(replay(&f).await, ["test", "paid", "later", "trial"]);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn withheld_message_is_not_reported_as_consumed() {
    let (f, _, _stable) = start().await;
    change(&f, "L", &[(LANE_ENDED, "true")]).await.unwrap();
    let reason = |group, offset| {
        let slice = QueueReader::new(&f.broker.context.replica, "T", 0).message_at(offset).unwrap().unwrap();
        f.broker.context.broker.pass_reason_of(group, &RecordView::parse(&slice).unwrap())
    };
    assert_eq!([reason("G", 1), reason("L", 1)], [PassReason::Filtered, PassReason::Unknown]);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_a_lane_with_an_expression_can_be_isolated() {
    let (f, _, _stable) = start().await;
    for (group, attributes, reason) in [
        ("G", &[(LANE_ISOLATED, "true")][..], "is not a lane"),
        ("L", &[(LANE_RULE, "5%")], "cannot be isolated with a percentage"),
        ("M", &[(LANE_BASE, "G"), (LANE_RULE, "5%"), (LANE_ISOLATED, "true")], "with a percentage"),
    ] {
        let refusal = change(&f, group, attributes).await.unwrap_err();
        assert!(refusal.contains(reason), "{refusal}");
    }
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_from_before_an_isolated_lane_keep_their_owner() {
    let (f, mut producer) = start_with(&["test"]).await;
    create_lane(&f, "M").await;
    producer.store(&["test"]).await;
    create_lane(&f, "L").await;
    producer.store(&["test"]).await;
    for (group, count) in [("G", 1), ("M", 1), ("L", 1)] {
        let (bodies, _) = Puller::push(&f, group, group, &[("T", "*")]).await.pull("T", 0, 0).await;
        assert_eq!(bodies.len(), count, "{group}");
    }
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn canary_with_the_name_of_a_deleted_lane_gets_none_of_its_messages() {
    let (f, mut producer, _stable) = start().await;
    let during_lane_ms = f.group.clock().now_ms();
    end_and_delete(&f).await;
    change(&f, "L", &[(LANE_BASE, "G"), (LANE_RULE, "100%")]).await.unwrap();
    send_test(&mut producer, "delayed", during_lane_ms).await;
    producer.store(&["paid"]).await;
    assert_eq!(Puller::push(&f, "L", "canary", &[("T", "*")]).await.pull("T", 1, 0).await.0, ["paid"]);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stopped_test_environment_holds_up_neither_a_canary_nor_its_own_deletion() {
    let (f, mut producer, stable) = start().await;
    assert_eq!(f.broker.context.broker.lag_of_lanes("G").messages, 0);
    change(&f, "A", &[(LANE_BASE, "G"), (LANE_RULE, "5%")]).await.unwrap();
    forget(&f, "A").await;
    send_back(&f, &mut producer, "18").await;
    drop(stable);
    forget(&f, "L").await;
    f.broker.context.broker.delete_group(GroupDeletion { name: "L", with_offsets: false }).await.unwrap();
    assert!(f.state.offsets.of_group("L").is_empty() && !f.state.topics.has("%RETRY%L"));
    f.stop().await;
}

/// Passes on the isolations that would go with a delayed message like the one at this offset.
async fn hand_over(old: &Fixture, new: &Fixture, offset: u64) {
    let slice = QueueReader::new(&old.broker.context.replica, "T", 0).message_at(offset).unwrap().unwrap();
    let messages = [(RecordView::parse(&slice).unwrap(), 0)];
    for definition in Definition::isolations_for(&old.state, &messages, old.group.clock().now_ms()) {
        new.broker.context.broker.consumer_groups().inherit(definition).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn delayed_message_that_has_moved_to_a_younger_broker_group_stays_isolated_after_the_deletion() {
    let (old, mut sender, _stable) = start().await;
    let born_ms = old.group.clock().now_ms();
    send_test(&mut sender, "delayed", born_ms).await;
    let (new, mut producer, mut stable) = start().await;
    for _ in 0..2 {
        hand_over(&old, &new, 3).await;
        producer.store(&["paid"]).await;
    }
    assert_eq!(isolations(&new.broker), 2);
    stable.commit("T", 5).await;
    end_and_delete(&new).await;
    send_test(&mut producer, "delayed", born_ms).await;
    send_test(&mut producer, "later", LATER_MS).await;
    assert_eq!(stable.pull("T", 5, 0).await.0, ["later"]);
    old.stop().await;
    new.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn isolation_of_a_deleted_lane_goes_with_a_delayed_message_to_another_broker_group() {
    let (old, mut sender, mut stable) = start().await;
    let during_lane_ms = old.group.clock().now_ms();
    send_test(&mut sender, "delayed", during_lane_ms).await;
    stable.commit("T", 4).await;
    end_and_delete(&old).await;
    let (new, mut producer) = start_with(&["test"]).await;
    for (offset, count) in [(2, 0), (3, 1), (3, 1)] {
        hand_over(&old, &new, offset).await;
        assert_eq!(isolations(&new.broker), count);
    }
    send_test(&mut producer, "delayed", during_lane_ms).await;
    send_test(&mut producer, "later", LATER_MS).await;
    assert_eq!(bodies(&producer.pop(pop_of(32)).await), ["test", "later"]);
    old.stop().await;
    new.stop().await;
}

const DAY_MS: i64 = 24 * 3_600_000;

#[derive(Debug, Default)]
struct Calendar {
    below: SystemClock,
    days: AtomicI64,
}

impl Clock for Calendar {
    fn now_ms(&self) -> i64 {
        self.below.now_ms() + self.days.load(Ordering::Relaxed) * DAY_MS
    }

    fn monotonic(&self) -> Duration {
        self.below.monotonic()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn isolation_of_a_deleted_lane_is_forgotten_after_the_last_timer() {
    let calendar = Arc::new(Calendar::default());
    let cluster =
        TestCluster::start_in_worlds(&[], |_| World { clock: calendar.clone(), ..World::system() }).await;
    let leader = cluster.leader().await;
    let server = &cluster.members[leader].0;
    let broker = &server.context.broker;
    let mut lane = GroupChange { lane_of: Some("G".into()), ..GroupChange::new("L") };
    for (name, value) in [(LANE_RULE, TEST_RULE), (LANE_ISOLATED, "true"), (LANE_ENDED, "true")] {
        lane.attributes.set(name, value);
    }
    cluster
        .wait_until(|own| own.members[leader].1.feature_level() == raftmq_broker::state::FEATURE_LEVEL)
        .await;
    for change in [GroupChange::new("G"), lane] {
        broker.consumer_groups().change_group(&change).await.unwrap();
    }
    let delay = format!("TAGS=test;TIMER_DELAY_MS={};", 30 * DAY_MS);
    cluster.client(leader).await.call_ok(send_with(&delay, "timer")).await;
    broker.replica().wait_until_visible().await;
    broker.delete_group(GroupDeletion { name: "L", with_offsets: true }).await.unwrap();
    calendar.days.store(20, Ordering::Relaxed);
    // The deploy task looks at the isolation meanwhile.
    tokio::time::sleep(Duration::from_millis(3500)).await;
    assert_eq!(isolations(server), 1);
    calendar.days.store(35, Ordering::Relaxed);
    cluster.wait_until(|_| isolations(server) == 0).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_broker_group_takes_a_lane_that_an_early_consumer_has_created_as_an_ordinary_group() {
    let (old, _, _stable) = start().await;
    let (new, _) = start_with(&[]).await;
    let groups = new.broker.context.broker.consumer_groups();
    groups.create_group("L").await.unwrap();
    groups
        .inherit(Definition::Group(Arc::unwrap_or_clone(old.state.groups.get("L").unwrap())))
        .await
        .unwrap();
    new.client().await.store(&["test", "paid"]).await;
    assert_eq!(bodies(&new.client().await.pop(pop_of(32)).await), ["paid"]);
    old.stop().await;
    new.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn base_group_gets_no_message_of_a_lane_whose_name_is_taken_until_that_lane_is_deleted() {
    let (old, _, _stable) = start().await;
    let (new, mut producer) = start_with(&[]).await;
    let broker = &new.broker.context.broker;
    let groups = broker.consumer_groups();
    groups.change_group(&GroupChange { retry_max_times: Some(1), ..GroupChange::new("L") }).await.unwrap();
    for lane in OfferedLane::all_of(&old.state) {
        assert!(!groups.take_lane(lane, LaneCheck::Passed).await.unwrap());
    }
    producer.store(&["test", "paid"]).await;
    assert!(!new.state.groups.is_lane("L"));
    assert_eq!(bodies(&producer.pop(pop_of(32)).await), ["paid"]);
    delete(&new, "L").await.unwrap();
    producer.store(&["test", "paid"]).await;
    assert_eq!(bodies(&producer.pop(pop_of(32)).await), ["paid"]);
    broker.forget_refused_lane("L", broker.replica().group().clock().now_ms()).await.unwrap();
    send_test(&mut producer, "later", LATER_MS).await;
    assert_eq!(bodies(&producer.pop(pop_of(32)).await), ["later"]);
    old.stop().await;
    new.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn running_application_that_has_not_committed_yet_keeps_the_name_of_an_offered_lane() {
    let (old, _, _stable) = start().await;
    let (new, _) = start_with(&[]).await;
    store_topic(&new.broker.context.broker, raftmq_broker::state::Topic::new("T", 1, 6)).await.unwrap();
    let _application = Puller::push(&new, "L", "application", &[("T", "*")]).await;
    let groups = new.broker.context.broker.consumer_groups();
    let lane = OfferedLane::all_of(&old.state).remove(0);
    assert!(groups.conflicts_with(&lane));
    assert!(!groups.take_lane(lane, LaneCheck::Passed).await.unwrap());
    old.stop().await;
    new.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retry_of_a_former_expression_is_not_handed_over() {
    let (f, mut producer, _stable) = start().await;
    change(&f, "L", &[(LANE_RULE, "TAGS = 'trial'")]).await.unwrap();
    send_back(&f, &mut producer, "1").await;
    f.wait_until(|f| stored_in(f, "%RETRY%L") == 1).await;
    forget(&f, "L").await;
    f.wait_until(|f| {
        f.state.offsets.get("L", "%RETRY%L", 0) == Some(1) && f.state.deferred.count_of("L") == 0
    })
    .await;
    assert_eq!(stored_in(&f, "%RETRY%G"), 0);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lane_that_is_isolated_late_takes_no_earlier_message_from_another_lane() {
    for rule in [TEST_RULE, "100%"] {
        let (f, mut producer) = start_with(&["before"]).await;
        let _stable = Puller::push(&f, "G", "stable", &[("T", "*")]).await;
        for (lane, rule) in [("A", rule), ("B", TEST_RULE)] {
            change(&f, lane, &[(LANE_BASE, "G"), (LANE_RULE, rule)]).await.unwrap();
        }
        send_test(&mut producer, "earlier", LATER_MS).await;
        change(&f, "B", &[(LANE_ISOLATED, "true")]).await.unwrap();
        send_test(&mut producer, "later", LATER_MS).await;
        for (lane, expected) in [("A", "earlier"), ("B", "later")] {
            assert_eq!(Puller::push(&f, lane, lane, &[("T", "*")]).await.pull("T", 1, 0).await.0, [expected]);
        }
        f.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn operator_can_deliver_a_test_message_again_only_to_its_lane() {
    let (f, _, _stable) = start().await;
    let check = |group, offset| {
        let slice = QueueReader::new(&f.broker.context.replica, "T", 0).message_at(offset).unwrap().unwrap();
        f.broker.context.broker.intervention(group).check_redelivery(&RecordView::parse(&slice).unwrap())
    };
    assert!(check("G", 1).unwrap_err().to_string().contains("belongs to the isolated lane L"));
    assert_eq!([check("L", 1), check("G", 2)], [Ok(()), Ok(())]);
    f.stop().await;
}

async fn vacate(f: &Fixture, time_ms: i64, name: LaneName) {
    f.broker.context.broker.vacate_lane("L", MissedDeletion { time_ms, name }).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn vacated_lane_leaves_its_messages_to_its_base_group_unless_it_is_isolated() {
    for is_isolated in [false, true] {
        let (f, mut producer) = start_with(&["before"]).await;
        let mut stable = Puller::push(&f, "G", "stable", &[("T", "*")]).await;
        let isolation = is_isolated.to_string();
        change(&f, "L", &[(LANE_BASE, "G"), (LANE_RULE, TEST_RULE), (LANE_ISOLATED, &isolation)])
            .await
            .unwrap();
        for body in ["failed", "unread"] {
            send_test(&mut producer, body, 0).await;
        }
        stable.commit("T", 3).await;
        Puller::push(&f, "L", "tester", &[("T", "*")]).await.commit("T", 2).await;
        send_back(&f, &mut producer, "18").await;
        send_back(&f, &mut producer, "-1").await;
        f.wait_until(|f| {
            stored_in(f, "%DLQ%L") == 1
                && ["G", "L"].map(|group| f.state.offsets.get(group, "T", 0)) == [Some(3), Some(2)]
        })
        .await;
        drop(stable);
        change(&f, "L", &[(LANE_ENDED, "true")]).await.unwrap();
        vacate(&f, LATER_MS, LaneName::Free).await;
        create_lane(&f, "L").await;
        send_test(&mut producer, "new", LATER_MS).await;
        let mut tester = Puller::push(&f, "L", "successor", &[("T", "*")]).await;
        let start = tester.offset("T").await;
        assert_eq!(tester.pull("T", start, 0).await.0, ["new"]);
        let _stable = Puller::push(&f, "G", "stable", &[("T", "*")]).await;
        let expected = if is_isolated { [0, 0, 0] } else { [2, 1, 0] };
        f.wait_until(|f| ["%RETRY%G", "%DLQ%G", "%RETRY%L"].map(|topic| stored_in(f, topic)) == expected)
            .await;
        assert_eq!(f.state.deferred.count_of("L"), 0);
        if !is_isolated {
            assert_eq!(f.wait_for_records("%DLQ%G", 0, 1).await.view().property("__READ_FROM"), None);
        }
        f.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn canary_hands_its_earlier_messages_back_although_another_lane_is_isolated_late() {
    let (f, mut producer) = start_with(&["before"]).await;
    let mut stable = Puller::push(&f, "G", "stable", &[("T", "*")]).await;
    for (lane, rule) in [("A", "100%"), ("B", TEST_RULE)] {
        change(&f, lane, &[(LANE_BASE, "G"), (LANE_RULE, rule)]).await.unwrap();
    }
    let mut tester = Puller::push(&f, "B", "tester", &[("T", "*")]).await;
    send_test(&mut producer, "earlier", LATER_MS).await;
    stable.commit("T", 2).await;
    tester.commit("T", 2).await;
    change(&f, "B", &[(LANE_ISOLATED, "true")]).await.unwrap();
    change(&f, "A", &[(LANE_ENDED, "true")]).await.unwrap();
    assert_eq!(stable.collect("%RETRY%G", 0, 1).await, ["earlier"]);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn isolation_of_a_vacated_lane_covers_no_message_that_was_made_after_the_deletion_elsewhere() {
    let (f, mut producer, mut stable) = start().await;
    let during_lane_ms = f.group.clock().now_ms();
    f.wait_until(|f| f.group.clock().now_ms() > during_lane_ms + 1).await;
    change(&f, "L", &[(LANE_ENDED, "true")]).await.unwrap();
    vacate(&f, during_lane_ms + 1, LaneName::Reserved).await;
    send_test(&mut producer, "delayed", during_lane_ms).await;
    send_test(&mut producer, "held", during_lane_ms + 1).await;
    assert_eq!(stable.pull("T", 1, 0).await.0, ["paid", "held"]);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn vacated_lane_keeps_its_name_and_none_of_its_expressions_outlasts_the_deletion() {
    let (f, mut producer, mut stable) = start().await;
    let during_lane_ms = f.group.clock().now_ms();
    f.wait_until(|f| f.group.clock().now_ms() > during_lane_ms + 1).await;
    change(&f, "L", &[(LANE_RULE, "env = 'other'")]).await.unwrap();
    change(&f, "L", &[(LANE_ENDED, "true")]).await.unwrap();
    for _ in 0..2 {
        vacate(&f, during_lane_ms + 1, LaneName::Reserved).await;
        let group = f.state.groups.get("L").unwrap();
        assert!(group.lane().is_some_and(|lane| lane.has_ended && !lane.is_isolated));
    }
    send_test(&mut producer, "delayed", during_lane_ms).await;
    send_test(&mut producer, "held", during_lane_ms + 1).await;
    assert_eq!(stable.pull("T", 1, 0).await.0, ["paid", "held"]);
    vacate(&f, during_lane_ms + 1, LaneName::Free).await;
    assert!(!f.state.groups.has("L"));
    f.stop().await;
}
