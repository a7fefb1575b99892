//! Tests that the messages of a forgotten lane are neither lost nor, if they were a test, brought to production.

use raftmq_broker::consume::resets::OffsetTarget;
use raftmq_broker::leader::Leadership;
use raftmq_broker::state::delivery_attributes::{LANE_BASE, LANE_ENDED, LANE_RULE};

use super::awaited_bases::{roll_back_canary, start_lanes};
use super::deployments::{Puller, change};
use super::lanes::delete;
use super::*;
use crate::remoting::handlers::group_config::delete_group;

const TEST_LANE: (&str, &str) = ("B", "TAGS = 'refund'");

fn fences(f: &Fixture) -> usize {
    f.broker.context.broker.table_usages().iter().find(|usage| usage.label == "fences").unwrap().count
}

/// Ends a lane, and waits until its rule is forgotten.
pub(super) async fn forget(f: &Fixture, name: &str) {
    change(f, name, &[(LANE_ENDED, "true")]).await.unwrap();
    f.wait_until(|f| !f.state.lanes.all().iter().any(|set| set.lanes().any(|lane| lane == name))).await;
}

/// Lets the test lane consume these messages, and ends and deletes it.
async fn run_test_lane(f: &Fixture, expected: &[&str]) {
    let mut tester = Puller::push(f, "B", "tester", &[("T", "*")]).await;
    assert_eq!(tester.pull("T", 1, 0).await.0, expected);
    tester.commit("T", 4).await;
    f.wait_until(|f| f.state.offsets.get("B", "T", 0) == Some(4) && f.state.deployments.has("B")).await;
    drop(tester);
    forget(f, "B").await;
    f.wait_until(|f| f.broker.context.broker.clients().consumer_ids("B").is_empty()).await;
    delete(f, "B").await.unwrap();
    assert!(fences(f) > 0);
}

async fn start_after_test_lane(others: &[(&str, &str)]) -> Fixture {
    let f = start_lanes(&[&[TEST_LANE], others].concat()).await;
    run_test_lane(&f, &["refund"]).await;
    f
}

/// Ends the test lane, and returns what its base group then gets from the first message on.
async fn adopt_after_test_lane(f: &Fixture) -> Vec<String> {
    forget(f, "B").await;
    Puller::from_first(f, "G", "adopter").await.pull("T", 1, 0).await.0
}

pub(super) async fn broadcaster(f: &Fixture, group: &str) -> Client {
    let mut screen = f.client().await;
    let message_model = raftmq_remoting::body::MessageModel::Broadcasting;
    screen
        .call_ok(heartbeat("screen", ConsumerData { message_model, ..consumer(group, &[("T", "*", 0)]) }))
        .await;
    screen
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn base_group_that_starts_at_the_first_message_gets_no_test_message() {
    let f = start_after_test_lane(&[]).await.restart().await;
    f.client().await.store(&["refund"]).await;
    let mut adopter = Puller::from_first(&f, "G", "adopter").await;
    assert_eq!(adopter.pull("T", 1, 0).await, (vec!["paid".into(), "coupon".into(), "refund".into()], 5));
    adopter.commit("T", 5).await;
    f.wait_until(|f| fences(f) == 0).await;
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn base_group_that_pops_gets_no_test_message() {
    let f = start_after_test_lane(&[]).await;
    assert_eq!(bodies(&f.client().await.pop(pop_of(32)).await), ["paid", "coupon"]);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn awaited_base_group_gets_no_test_message() {
    let f = start_after_test_lane(&[("L", "0%")]).await;
    roll_back_canary(&f).await;
    let mut adopter = Puller::push(&f, "G", "adopter", &[("T", "*")]).await;
    assert_eq!(adopter.pull("T", 1, 0).await.0, ["paid", "coupon"]);
    adopter.commit("T", 4).await;
    f.wait_until(|f| f.state.lanes.all().is_empty() && fences(f) == 0).await;
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn canary_that_adds_the_topic_later_gets_no_test_message() {
    let f = start_after_test_lane(&[("L", "100%")]).await;
    let mut canary = Puller::push(&f, "L", "canary", &[("T", "*")]).await;
    assert_eq!(canary.pull("T", 1, 0).await.0, ["paid", "coupon"]);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn later_canary_that_starts_at_the_first_message_gets_no_test_message() {
    let f = start_after_test_lane(&[]).await;
    let _stable = Puller::push(&f, "G", "stable", &[("U", "*")]).await;
    change(&f, "L", &[(LANE_BASE, "G"), (LANE_RULE, "10%")]).await.unwrap();
    let mut canary = Puller::from_first(&f, "L", "canary").await;
    assert_eq!(canary.collect("%RETRY%L", 0, 2).await, ["paid", "coupon"]);
    canary.pull("%RETRY%L", 2, 2500).await;
    assert_eq!(fences(&f), 1, "the base group's offsets can be deleted after a rollback");
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rewind_of_a_guessed_start_brings_no_test_message() {
    let f = start_after_test_lane(&[]).await;
    let _stable = Puller::push(&f, "G", "stable", &[("U", "*")]).await;
    change(&f, "L", &[(LANE_BASE, "G"), (LANE_RULE, "10%")]).await.unwrap();
    let mut canary = Puller::push(&f, "L", "canary", &[("T", "*")]).await;
    f.wait_until(|f| f.state.offsets.get("G", "T", 0) == Some(4)).await;
    // The deploy task looks at the fence meanwhile.
    canary.pull("%RETRY%L", 0, 2500).await;
    let mut adopter = Puller::from_first(&f, "G", "adopter").await;
    assert_eq!(adopter.offset("T").await, 1);
    assert_eq!(adopter.pull("T", 1, 0).await.0, ["paid", "coupon"]);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lane_that_came_first_keeps_the_messages_that_the_expression_matches() {
    let f = start_lanes(&[("A", "100%"), TEST_LANE]).await;
    run_test_lane(&f, &[]).await;
    let mut canary = Puller::push(&f, "A", "canary", &[("T", "*")]).await;
    assert_eq!(canary.pull("T", 1, 0).await.0, ["paid", "refund", "coupon"]);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replay_repeats_the_messages_of_a_forgotten_lane() {
    let f = start_after_test_lane(&[]).await;
    let topic = f.state.topics.get("T").unwrap();
    let resets = f.broker.context.broker.resets();
    resets.reset_group_offsets("G", &topic, None, OffsetTarget::Time(0), true).await.unwrap();
    let mut adopter = Puller::push(&f, "G", "adopter", &[("T", "*")]).await;
    assert_eq!(adopter.pull("T", 1, 0).await.0, ["paid", "refund", "coupon"]);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn broadcasting_consumer_gets_the_messages_of_a_forgotten_lane() {
    let f = start_after_test_lane(&[]).await;
    let mut screen = broadcaster(&f, "G").await;
    assert_eq!(message_bodies(&screen.call_ok(pull("T", 1, 0, "*")).await.body).len(), 3);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn fence_goes_with_its_base_group() {
    let f = start_after_test_lane(&[]).await;
    delete(&f, "G").await.unwrap();
    assert_eq!(fences(&f), 0);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn base_group_gets_the_messages_of_a_forgotten_lane_that_a_later_lane_has_skipped() {
    for (rule, of_later_lane, of_base) in [
        ("100%", &[][..], &["paid", "refund", "coupon"][..]),
        ("TAGS = 'refund'", &["paid", "coupon"], &["refund"]),
    ] {
        let f = start_lanes(&[("A", rule), ("L", "100%")]).await;
        let mut canary = Puller::push(&f, "L", "canary", &[("T", "*")]).await;
        assert_eq!(canary.pull("T", 1, 0).await.0, of_later_lane);
        canary.commit("T", 4).await;
        forget(&f, "A").await;
        let mut adopter = Puller::push(&f, "G", "adopter", &[("T", "*")]).await;
        assert_eq!(adopter.offset("T").await, 1);
        assert_eq!(adopter.pull("T", 1, 0).await.0, of_base);
        f.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn base_group_gets_what_a_canary_has_kept_from_a_test_lane_whichever_ends_first() {
    for is_canary_first in [true, false] {
        let f = start_lanes(&[("A", "100%"), TEST_LANE]).await;
        if is_canary_first {
            Puller::push(&f, "B", "early", &[("T", "*")]).await.commit("T", 4).await;
            forget(&f, "A").await;
        }
        run_test_lane(&f, &[]).await;
        forget(&f, "A").await;
        let mut adopter = Puller::from_first(&f, "G", "adopter").await;
        assert_eq!(adopter.pull("T", 1, 0).await.0, ["paid", "refund", "coupon"]);
        f.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replay_of_another_queue_brings_no_test_message() {
    let f = start_after_test_lane(&[]).await;
    let topic = f.state.topics.get("T").unwrap();
    let resets = f.broker.context.broker.resets();
    resets.reset_group_offsets("G", &topic, Some(1), OffsetTarget::Time(0), true).await.unwrap();
    let mut adopter = Puller::from_first(&f, "G", "adopter").await;
    assert_eq!(adopter.pull("T", 1, 0).await.0, ["paid", "coupon"]);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rewound_base_group_gets_what_the_first_of_two_canaries_has_skipped() {
    let f = start_lanes(&[("A", "100%"), ("L", "100%")]).await;
    let _stable = Puller::push(&f, "G", "stable", &[("U", "*")]).await;
    let mut second = Puller::push(&f, "L", "second", &[("T", "paid")]).await;
    let mut first = Puller::push(&f, "A", "first", &[("T", "paid")]).await;
    assert_eq!(first.pull("T", 1, 0).await.0, ["paid"]);
    for canary in [&mut first, &mut second] {
        canary.commit("T", 4).await;
    }
    f.wait_until(|f| f.state.offsets.get("G", "T", 0) == Some(4)).await;
    forget(&f, "A").await;
    let mut adopter = Puller::from_first(&f, "G", "adopter").await;
    assert_eq!(adopter.offset("T").await, 1);
    assert_eq!(adopter.pull("T", 1, 0).await.0, ["paid", "refund", "coupon"]);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn test_lane_hides_nothing_in_a_topic_that_it_has_not_read() {
    let f = start_lanes(&[TEST_LANE, ("L", "0%")]).await;
    let _stable = Puller::push(&f, "G", "stable", &[("U", "*")]).await;
    let _tester = Puller::push(&f, "B", "tester", &[("U", "*")]).await;
    let mut canary = Puller::push(&f, "L", "canary", &[("T", "*")]).await;
    canary.commit("T", 4).await;
    f.wait_until(|f| ["G", "B"].iter().all(|group| f.state.offsets.get(group, "T", 0) == Some(4))).await;
    drop(canary);
    forget(&f, "L").await;
    forget(&f, "B").await;
    f.broker.context.broker.delete_offsets("G", &f.state.topics.get("T").unwrap()).await.unwrap();
    let mut adopter = Puller::from_first(&f, "G", "adopter").await;
    assert_eq!(adopter.pull("T", 1, 0).await.0, ["paid", "refund", "coupon"]);
    f.stop().await;
}

/// Lets the canary L begin T for its base group, and so for the test lane, which subscribes only to U.
async fn start_with_guess() -> (Fixture, [Puller; 3]) {
    let f = start_lanes(&[TEST_LANE, ("L", "0%")]).await;
    let stable = Puller::push(&f, "G", "stable", &[("U", "*")]).await;
    let tester = Puller::push(&f, "B", "tester", &[("U", "*")]).await;
    let mut canary = Puller::push(&f, "L", "canary", &[("T", "paid")]).await;
    canary.commit("T", 4).await;
    f.wait_until(|f| ["G", "B"].iter().all(|group| f.state.offsets.has_begun(group, "T"))).await;
    (f, [stable, tester, canary])
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn offsets_that_only_the_deploy_task_has_moved_hide_nothing_from_a_rewound_base_group() {
    let (f, _consumers) = start_with_guess().await;
    forget(&f, "B").await;
    let mut adopter = Puller::from_first(&f, "G", "adopter").await;
    assert_eq!(adopter.offset("T").await, 1);
    assert_eq!(adopter.pull("T", 1, 0).await.0, ["paid", "refund", "coupon"]);
    f.stop().await;
}

/// Leaves the test lane's message undecided behind a fence, in a topic where the start of G is a guess.
async fn start_with_fenced_leftover() -> (Fixture, [Puller; 2]) {
    let (f, [stable, _tester, canary]) = start_with_guess().await;
    f.wait_until(|f| ["G", "B"].iter().all(|group| f.state.offsets.get(group, "T", 0) == Some(4))).await;
    let _late_tester = Puller::push(&f, "B", "late", &[("T", "*")]).await;
    let has_filter =
        |f: &Fixture| f.state.deployments.get("B").unwrap().filters.iter().any(|own| own.topic == "T");
    f.wait_until(has_filter).await;
    forget(&f, "B").await;
    (f, [stable, canary])
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replay_or_skip_leaves_no_undecided_message_behind_a_fence() {
    for offset in [1, 4] {
        let (f, _consumers) = start_with_fenced_leftover().await;
        let topic = f.state.topics.get("T").unwrap();
        let resets = f.broker.context.broker.resets();
        // Without a consumer of T, the deploy task would pass the rewound queue and mark the messages again.
        let mut adopter = Puller::from_first(&f, "G", "adopter").await;
        assert_eq!(adopter.offset("T").await, 1);
        assert_eq!(f.state.deferred.undecided.count_of("G"), 2);
        resets.reset_group_offsets("G", &topic, Some(0), OffsetTarget::Offset(offset), true).await.unwrap();
        assert_eq!(f.state.deferred.undecided.count_of("G"), 0);
        f.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deploy_task_passes_no_message_by_a_fence_that_a_replay_has_just_opened() {
    let (f, _consumers) = start_with_fenced_leftover().await;
    let topic = f.state.topics.get("T").unwrap();
    let broker = &f.broker.context.broker;
    let mut leadership = Leadership::current(&f.broker.context.replica).unwrap();
    change(&f, "other", &[]).await.unwrap();
    let fields = [("groupName", "other"), ("cleanOffset", "true")];
    let deletion = Command::request(request::DELETE_SUBSCRIPTIONGROUP, fields.into_iter().collect());
    broker.start_at_time(0, "G", "T", 0).await.unwrap();
    // The deletion keeps the reset waiting for its lock, while the deploy task reads the messages and queues up behind it.
    let commits = leadership.lock_commits().await;
    let (deleted, reset, ()) = tokio::join!(
        biased;
        delete_group(&f.broker.context, &deletion),
        broker.resets().reset_group_offsets("G", &topic, Some(0), OffsetTarget::Offset(1), true),
        async {
            tokio::time::sleep(Duration::from_millis(2500)).await;
            drop(commits);
        }
    );
    deleted.unwrap();
    reset.unwrap();
    f.wait_until(|f| f.state.offsets.get("G", "T", 0) == Some(4)).await;
    assert_eq!(f.state.deferred.undecided.count_of("G"), 2);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rewound_base_group_gets_the_undecided_messages_behind_a_fence() {
    let (f, [stable, _canary]) = start_with_fenced_leftover().await;
    let mut adopter = Puller::from_first(&f, "G", "adopter").await;
    // The deploy task sees the subscription meanwhile.
    tokio::time::sleep(Duration::from_millis(2500)).await;
    assert_eq!(adopter.offset("T").await, 1);
    assert_eq!(adopter.pull("T", 1, 0).await.0, ["paid", "coupon"]);
    adopter.commit("T", 4).await;
    drop(stable);
    assert_eq!(adopter.collect("%RETRY%G", 0, 1).await, ["refund"]);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_that_a_client_without_a_subscription_has_consumed_stay_behind_a_fence() {
    for is_popped in [false, true] {
        let f = start_lanes(&[TEST_LANE]).await;
        let mut tester = Puller::unregistered(&f, "B").await;
        if is_popped {
            let mut held = tester.client.pop(PopHeader { consumer_group: "B".into(), ..pop_of(32) }).await;
            assert_eq!(bodies(&held), ["refund"]);
            held[0].ack.consumer_group = "B".into();
            tester.client.call_ok(held[0].acknowledgement()).await;
        } else {
            let of_base = pull("T", 1, 0, "*");
            let header = PullHeader::decode(&of_base).unwrap();
            let fields = PullHeader { consumer_group: "B".into(), ..header }.to_ext();
            let answer = tester.client.call_ok(Command::request(request::PULL_MESSAGE, fields)).await;
            assert_eq!(message_bodies(&answer.body).len(), 1);
            tester.commit("T", 4).await;
        }
        assert_eq!(adopt_after_test_lane(&f).await, ["paid", "coupon"]);
        f.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commit_between_two_moves_of_the_deploy_task_leaves_a_fence() {
    let (f, [_stable, _tester, mut canary]) = start_with_guess().await;
    let mut producer = f.client().await;
    producer.store(&["refund", "paid"]).await;
    canary.commit("T", 6).await;
    f.wait_until(|f| f.state.offsets.get("B", "T", 0) == Some(6)).await;
    // The commit precedes its message, so that the deploy task cannot get there first.
    Puller::unregistered(&f, "B").await.commit("T", 7).await;
    producer.store(&["refund", "coupon"]).await;
    canary.commit("T", 8).await;
    forget(&f, "B").await;
    let mut adopter = Puller::from_first(&f, "G", "adopter").await;
    assert_eq!(adopter.offset("T").await, 1);
    assert_eq!(adopter.pull("T", 1, 0).await.0, ["paid", "coupon", "paid", "coupon"]);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn broadcasting_consumer_leaves_the_filters_of_a_lane_in_place() {
    let f = start_lanes(&[TEST_LANE]).await;
    commit_and_stop(&f, "B", 4).await;
    f.wait_until(|f| f.broker.context.broker.clients().consumer_ids("B").is_empty()).await;
    let screen = broadcaster(&f, "B").await;
    // The deploy task enters it after it has looked at the filters.
    f.wait_until(|f| f.state.broadcasters.count() > 0).await;
    drop(screen);
    f.wait_until(|f| f.broker.context.broker.clients().consumer_ids("B").is_empty()).await;
    f.broker.context.broker.delete_offsets("B", &f.state.topics.get("T").unwrap()).await.unwrap();
    assert_eq!(adopt_after_test_lane(&f).await, ["paid", "coupon"]);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deletion_of_its_offsets_lets_no_message_of_a_test_lane_out() {
    let f = start_lanes(&[TEST_LANE]).await;
    let mut tester = Puller::push(&f, "B", "tester", &[("T", "*")]).await;
    tester.commit("T", 4).await;
    f.wait_until(|f| f.state.deployments.has("B")).await;
    drop(tester);
    f.wait_until(|f| f.broker.context.broker.clients().consumer_ids("B").is_empty()).await;
    f.broker.context.broker.delete_offsets("B", &f.state.topics.get("T").unwrap()).await.unwrap();
    assert_eq!(adopt_after_test_lane(&f).await, ["paid", "coupon"]);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deletion_of_the_offsets_of_a_base_group_hides_nothing_that_a_lane_has_not_finished() {
    for is_forgotten_first in [true, false] {
        let f = start_lanes(&[TEST_LANE]).await;
        let _stable = Puller::push(&f, "G", "stable", &[("U", "*")]).await;
        let tester = Puller::push(&f, "B", "tester", &[("T", "*")]).await;
        f.wait_until(|f| f.state.deployments.has("B") && f.state.offsets.has_begun("B", "T")).await;
        drop(tester);
        change(&f, "B", &[(LANE_ENDED, "true")]).await.unwrap();
        if is_forgotten_first {
            forget(&f, "B").await;
            assert_eq!(f.state.deferred.count_of("G"), 1);
            assert!(f.broker.context.broker.consume_progress().has_place_in("G", "T"));
        }
        f.broker.context.broker.delete_offsets("G", &f.state.topics.get("T").unwrap()).await.unwrap();
        assert_eq!(adopt_after_test_lane(&f).await, ["paid", "refund", "coupon"]);
        f.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_behind_a_fence_do_not_count_for_a_later_lane() {
    let f = start_after_test_lane(&[("L", "100%")]).await;
    assert_eq!(f.broker.context.broker.count_of_lane("L", "T", 0, 0..4).unwrap(), 2);
    f.stop().await;
}

/// Ends the lane A, whose consumers have stopped, and returns the reason why it cannot be deleted.
async fn refusal_to_delete(f: &Fixture) -> String {
    f.wait_until(|f| f.broker.context.broker.clients().consumer_ids("A").is_empty()).await;
    change(f, "A", &[(LANE_ENDED, "true")]).await.unwrap();
    f.broker.context.replica.wait_until_visible().await;
    delete(f, "A").await.unwrap_err()
}

async fn commit_and_stop(f: &Fixture, group: &'static str, offset: i64) {
    let mut consumer = Puller::push(f, group, group, &[("T", "*")]).await;
    consumer.commit("T", offset).await;
    f.wait_until(|f| f.state.offsets.get(group, "T", 0) == Some(offset.cast_unsigned())).await;
    f.wait_until(|f| f.state.deployments.has(group)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn refusal_to_delete_a_lane_names_the_member_that_is_behind() {
    for (ahead, behind, rule, remedy) in [
        ("L", "G", "50%", ": G is behind, so try again"),
        ("G", "L", "50%", ": L is behind, so let that lane catch up, or end it too"),
        ("G", "L", TEST_LANE.1, "`raftmq offset reset L T --to last`"),
    ] {
        let f = start_lanes(&[("A", "0%"), ("L", rule)]).await;
        for (group, offset) in [(behind, 1), (ahead, 4), ("A", 4)] {
            commit_and_stop(&f, group, offset).await;
        }
        let refusal = refusal_to_delete(&f).await;
        assert!(refusal.contains(remedy), "{refusal}");
        f.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn refusal_to_delete_a_lane_names_consumers_that_broadcast() {
    for (group, rule, own_offset, reason) in [
        ("B", TEST_LANE.1, 4, "broadcast, so start a consumer that does not, or stop them and give up its"),
        ("B", "50%", 4, "broadcast, so start a consumer that does not, or end that lane too"),
        ("G", TEST_LANE.1, 1, "because G has only broadcasting consumers"),
    ] {
        let f = start_lanes(&[("A", "TAGS = 'paid'"), ("B", rule)]).await;
        for (member, offset) in [("G", 4), ("B", 1), ("A", own_offset)] {
            commit_and_stop(&f, member, offset).await;
        }
        f.wait_until(|f| f.broker.context.broker.clients().consumer_ids(group).is_empty()).await;
        let _screen = broadcaster(&f, group).await;
        let refusal = refusal_to_delete(&f).await;
        assert!(refusal.contains(reason), "{refusal}");
        f.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn refusal_to_delete_a_lane_does_not_blame_a_dropped_topic() {
    let f = start_lanes(&[("A", "TAGS = 'paid'"), TEST_LANE]).await;
    for (group, offset) in [("G", 1), ("B", 1), ("A", 4)] {
        commit_and_stop(&f, group, offset).await;
    }
    let _stable = Puller::push(&f, "G", "stable", &[("U", "*")]).await;
    let mut refusal = refusal_to_delete(&f).await;
    // The filter of G's last version counts for some more seconds.
    for _ in 0..300 {
        if refusal.contains(": B is behind") {
            return f.stop().await;
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
        refusal = delete(&f, "A").await.unwrap_err();
    }
    panic!("{refusal}");
}
