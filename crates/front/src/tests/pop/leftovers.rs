//! Tests that a lane skips nothing that its base group turns out to want, and that it keeps nothing else.

use raftmq_broker::consume::resets::OffsetTarget;
use raftmq_broker::state::delivery_attributes::{LANE_BASE, LANE_ENDED, LANE_RULE};
use raftmq_remoting::body::ConsumeFromWhere;
use raftmq_remoting::body::MessageModel;

use super::children::request_with;
use super::deployments::{Puller, change, lag, pop_with};
use super::lanes::start_lane_set;
use super::*;

fn undecided(f: &Fixture) -> u64 {
    ["G", "L"].iter().map(|group| f.state.deferred.undecided.count_of(group)).sum()
}

async fn stop(f: &Fixture, consumers: impl Sized) {
    drop(consumers);
    f.wait_until(|f| f.broker.context.broker.clients().consumer_ids("G").is_empty()).await;
}

/// Creates the lane L of G, and sends paid, refund and coupon.
async fn start_lane(f: &Fixture, rule: &str) {
    change(f, "L", &[(LANE_BASE, "G"), (LANE_RULE, rule)]).await.unwrap();
    f.client().await.store(&["paid", "refund", "coupon"]).await;
}

/// Lets G consume the first message of T with the filter `paid` and stop, before its lane begins.
async fn start_lane_of_stopped_base(rule: &str) -> Fixture {
    let (f, _) = start_with(&["before"]).await;
    let mut stable = Puller::push(&f, "G", "stable", &[("T", "paid")]).await;
    stable.commit("T", 1).await;
    stop(&f, stable).await;
    start_lane(&f, rule).await;
    f
}

/// Lets a canary with the filter `paid` consume the three messages of its lane. It has to leave the other two undecided.
async fn run_canary(f: &Fixture) -> Puller {
    let mut canary = Puller::push(f, "L", "canary", &[("T", "paid")]).await;
    assert_eq!(canary.pull("T", 1, 0).await, (vec!["paid".into()], 4));
    canary.commit("T", 4).await;
    assert_eq!((undecided(f), f.state.deferred.count_of("L")), (2, 0));
    canary
}

/// Lets G drop the topic T, which its lane still reads. Then sends paid, refund and coupon, which the deploy task passes for G.
async fn drop_topic() -> Fixture {
    let (f, mut producer, sides) = start_lane_set("100%", "paid || refund", "paid").await;
    stop(&f, sides).await;
    let rolled_back = Puller::push(&f, "G", "rolled-back", &[("U", "*")]).await;
    f.wait_until(|f| f.state.deployments.get("G").unwrap().filters.iter().any(|own| own.departure.is_some()))
        .await;
    producer.store(&["paid", "refund", "coupon"]).await;
    f.wait_until(|f| f.state.offsets.get("G", "T", 0) == Some(4)).await;
    stop(&f, rolled_back).await;
    f
}

/// Lets a version of G with the filter `paid` run, and requires that it gives up no undecided message.
async fn run_narrow_base(f: &Fixture, group: &'static str) -> Puller {
    let count = || undecided(f) + f.state.deferred.undecided.count_of("C");
    let before = count();
    let mut narrow = Puller::push(f, group, "narrow", &[("T", "paid")]).await;
    narrow.pull("T", 4, 0).await;
    narrow.commit("T", 4).await;
    narrow.pull(&format!("%RETRY%{group}"), 0, 2000).await;
    assert_eq!(count(), before);
    narrow
}

/// Lets G return with the filter `paid || refund`, and requires that it gets the refund once.
async fn return_for_refund(f: &Fixture) -> Puller {
    let mut returned = Puller::push(f, "G", "returned", &[("T", "paid || refund")]).await;
    returned.commit("T", 4).await;
    assert_eq!(returned.collect("%RETRY%G", 0, 1).await, ["refund"]);
    f.wait_until(|f| ["G", "L"].map(|group| f.state.deferred.count_of(group)) == [0, 0]).await;
    assert_eq!(returned.pull("%RETRY%G", 1, 0).await, (vec![], 1));
    returned
}

/// Requires that G gets the refund, and that the coupon is given up.
async fn require_refund_for_base(f: &Fixture) {
    let _returned = return_for_refund(f).await;
    assert_eq!(undecided(f), 0);
}

/// Requires that G gets the refund, and that the coupon stays, as no consumer of G has passed it.
async fn require_bypassed_refund_for_base(f: &Fixture) {
    let mut returned = return_for_refund(f).await;
    f.client().await.store(&["other"; 10]).await;
    returned.commit("T", 14).await;
    assert_eq!(returned.pull("%RETRY%G", 1, 2000).await, (vec![], 1));
    assert_eq!(undecided(f), 1);
}

/// Lets a consumer that starts at the first message read T, and requires that its consumer group goes back there.
async fn require_rewind(f: &Fixture, group: &'static str) {
    assert!(f.state.offsets.get(group, "T", 0) > Some(0));
    let mut adopter = Puller::from_first(f, group, "adopter").await;
    adopter.pull("T", 4, 0).await;
    f.wait_until(|f| f.state.offsets.get(group, "T", 0) == Some(0)).await;
}

/// Lets only a canary that starts at the end read T, after the message "before".
async fn start_topic_of_canary() -> (Fixture, [Puller; 2]) {
    let (f, _) = start_with(&["before"]).await;
    let elsewhere = Puller::push(&f, "G", "elsewhere", &[("U", "*")]).await;
    start_lane(&f, "0%").await;
    let mut canary = Puller::push(&f, "L", "canary", &[("T", "paid")]).await;
    assert_eq!(canary.collect("%RETRY%L", 0, 1).await, ["paid"]);
    assert_eq!((undecided(&f), lag(&f, "G")), (2, 0));
    (f, [elsewhere, canary])
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn base_group_that_stopped_before_its_lane_began_returns_with_a_wider_filter() {
    let f = start_lane_of_stopped_base("100%").await;
    drop(run_canary(&f).await);
    let f = f.restart().await;
    require_refund_for_base(&f).await;
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn base_group_that_stopped_beside_its_lane_returns_with_a_wider_filter() {
    let (f, mut producer, sides) = start_lane_set("100%", "paid", "paid").await;
    stop(&f, sides).await;
    producer.store(&["paid", "refund", "coupon"]).await;
    let _canary = run_canary(&f).await;
    require_refund_for_base(&f).await;
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn base_group_that_has_never_run_gets_what_its_lane_has_left() {
    let (f, _) = start_with(&["before"]).await;
    start_lane(&f, "100%").await;
    let _canary = run_canary(&f).await;
    require_refund_for_base(&f).await;
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn base_group_that_runs_but_is_behind_gets_a_wider_filter() {
    let (f, mut producer, [stable, canary]) = start_lane_set("100%", "paid", "paid").await;
    drop(canary);
    producer.store(&["paid", "refund", "coupon"]).await;
    let _canary = run_canary(&f).await;
    stop(&f, stable).await;
    require_refund_for_base(&f).await;
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn base_group_that_has_dropped_a_topic_for_a_while_gets_what_its_lane_has_left() {
    let f = drop_topic().await;
    let _canary = run_canary(&f).await;
    require_bypassed_refund_for_base(&f).await;
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn narrow_version_that_is_soon_replaced_gives_up_nothing_in_a_dropped_topic() {
    let f = drop_topic().await;
    drop(run_canary(&f).await);
    let f = f.restart().await;
    stop(&f, run_narrow_base(&f, "G").await).await;
    require_bypassed_refund_for_base(&f).await;
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lane_behind_a_narrow_version_gives_up_nothing_in_a_dropped_topic() {
    let f = drop_topic().await;
    let narrow = run_narrow_base(&f, "G").await;
    let _canary = run_canary(&f).await;
    stop(&f, narrow).await;
    require_bypassed_refund_for_base(&f).await;
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn narrow_version_of_a_copy_gives_up_nothing_in_a_dropped_topic() {
    let f = drop_topic().await;
    let _canary = run_canary(&f).await;
    f.wait_until(|f| f.state.offsets.get("L", "T", 0) == Some(4)).await;
    change(&f, "C", &[]).await.unwrap();
    let broker = &f.broker.context.broker;
    broker.copy_offsets(broker.check_offset_copy("G", "C").unwrap(), |_| true).await.unwrap();
    assert_eq!(f.state.deferred.undecided.count_of("C"), 2);
    let _narrow = run_narrow_base(&f, "C").await;
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn version_that_only_registers_gives_up_nothing() {
    let f = start_lane_of_stopped_base("100%").await;
    let _canary = run_canary(&f).await;
    let mut mistaken = Puller::push(&f, "G", "mistaken", &[("T", "typo")]).await;
    f.wait_until(|f| f.state.deployments.has("G")).await;
    assert_eq!(mistaken.pull("%RETRY%G", 0, 2000).await, (vec![], 0));
    assert_eq!(undecided(&f), 2);
    stop(&f, mistaken).await;
    require_refund_for_base(&f).await;
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lane_keeps_nothing_that_its_base_group_has_passed() {
    let (f, mut producer, [mut stable, mut canary]) = start_lane_set("100%", "paid", "paid").await;
    producer.store(&["refund"]).await;
    stable.commit("T", 2).await;
    f.wait_until(|f| f.state.offsets.get("G", "T", 0) == Some(2)).await;
    stop(&f, stable).await;
    producer.store(&["refund"]).await;
    assert_eq!(canary.pull("T", 1, 0).await, (vec![], 3));
    assert_eq!(undecided(&f), 1);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn popping_lane_keeps_messages_for_a_base_group_that_pops_without_registering() {
    let f = start_lane_of_stopped_base("100%").await;
    let _canary = Puller::push(&f, "L", "canary", &[("T", "paid")]).await;
    let mut client = f.client().await;
    let held = client.pop(PopHeader { consumer_group: "L".into(), ..pop_with("paid", 0) }).await;
    assert_eq!(bodies(&held), ["paid"]);
    assert_eq!(undecided(&f), 2);
    let mut received = Vec::new();
    for _ in 0..60 {
        received = client.pop(pop_with("paid || refund", 500)).await;
        if !received.is_empty() {
            break;
        }
    }
    assert_eq!(bodies(&received), ["refund"]);
    assert_eq!((undecided(&f), f.state.deferred.count_of("L")), (0, 0));
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn broadcaster_does_not_decide_for_a_stopped_base_group() {
    let f = start_lane_of_stopped_base("100%").await;
    let data =
        ConsumerData { message_model: MessageModel::Broadcasting, ..consumer("G", &[("T", "paid", 1)]) };
    let mut screen = f.client().await;
    screen.call_ok(heartbeat("screen", data)).await;
    let _canary = run_canary(&f).await;
    stop(&f, screen).await;
    require_refund_for_base(&f).await;
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn base_group_that_adds_the_topic_of_its_canary_with_a_wider_filter_gets_the_rest() {
    let (f, [elsewhere, _canary]) = start_topic_of_canary().await;
    stop(&f, elsewhere).await;
    stop(&f, run_narrow_base(&f, "G").await).await;
    require_bypassed_refund_for_base(&f).await;
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn base_group_that_has_stopped_during_a_deployment_gets_what_a_later_lane_has_left() {
    let (f, _) = start_with(&["before"]).await;
    let mut old = Puller::push(&f, "G", "old", &[("T", "refund")]).await;
    old.commit("T", 1).await;
    let new = Puller::push(&f, "G", "new", &[("T", "refund || gift")]).await;
    f.wait_until(|f| f.state.deployments.has("G")).await;
    drop((old, new));
    f.wait_until(|f| f.state.deployments.get("G").unwrap().filters.iter().all(|own| own.departure.is_some()))
        .await;
    start_lane(&f, "100%").await;
    let _canary = run_canary(&f).await;
    // All filters of G have departed, so the deploy task passes the messages in its place.
    f.wait_until(|f| f.state.offsets.get("G", "T", 0) == Some(4)).await;
    require_bypassed_refund_for_base(&f).await;
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn base_group_decides_about_the_messages_of_a_lane_that_has_ended_meanwhile() {
    let (f, _) = start_with(&["before"]).await;
    start_lane(&f, "100%").await;
    drop(run_canary(&f).await);
    change(&f, "L", &[(LANE_ENDED, "true")]).await.unwrap();
    f.wait_until(|f| f.state.lanes.all().is_empty()).await;
    assert_eq!(f.state.deferred.undecided.count_of("G"), 2);
    require_refund_for_base(&f).await;
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn message_that_an_expression_has_selected_stays_in_its_lane() {
    let f = start_lane_of_stopped_base("TAGS IS NOT NULL").await;
    let _canary = run_canary(&f).await;
    let mut returned = Puller::push(&f, "G", "returned", &[("T", "paid || refund")]).await;
    returned.commit("T", 4).await;
    f.wait_until(|f| f.state.deferred.count_of("L") == 1).await;
    assert_eq!(returned.pull("%RETRY%G", 0, 2000).await, (vec![], 0));
    assert!(f.state.deferred.get("L", "T", 0).unwrap().contains(2));
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn expression_keeps_nothing_in_a_topic_that_the_base_group_has_never_read() {
    let (f, _) = start_with(&["before"]).await;
    start_lane(&f, "TAGS IS NOT NULL").await;
    let mut canary = Puller::push(&f, "L", "canary", &[("T", "paid")]).await;
    assert_eq!(canary.pull("T", 1, 0).await, (vec!["paid".into()], 4));
    assert_eq!(undecided(&f), 0);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reset_of_the_base_group_to_the_end_skips_what_its_lane_has_left() {
    let f = start_lane_of_stopped_base("100%").await;
    let _canary = run_canary(&f).await;
    let topic = f.state.topics.get("T").unwrap();
    let end = OffsetTarget::End;
    f.broker.context.broker.resets().reset_group_offsets("G", &topic, None, end, true).await.unwrap();
    assert_eq!(undecided(&f), 0);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn next_version_of_a_canary_takes_an_undecided_message_in_place_of_the_base_group() {
    let f = start_lane_of_stopped_base("100%").await;
    let mut canary = Puller::push(&f, "L", "canary", &[("T", "paid")]).await;
    assert_eq!(canary.pull("T", 1, 0).await, (vec!["paid".into()], 4));
    canary.commit("T", 2).await;
    drop(canary);
    let mut wider = Puller::push(&f, "L", "wider", &[("T", "paid || refund")]).await;
    assert_eq!(wider.pull("T", 2, 0).await, (vec!["refund".into()], 4));
    assert_eq!(undecided(&f), 1);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reader_behind_the_offset_of_a_lane_takes_nothing_from_the_base_group() {
    let f = start_lane_of_stopped_base("100%").await;
    let _canary = run_canary(&f).await;
    f.wait_until(|f| f.state.offsets.get("L", "T", 0) == Some(4)).await;
    let mut tool = Puller::join(&f, "L", "tool", &[("T", "*")]).await;
    assert_eq!(tool.pull("T", 1, 0).await.0, ["paid", "refund", "coupon"]);
    assert_eq!(undecided(&f), 2);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replay_forgets_the_undecided_messages_that_the_lane_meets_again() {
    let f = start_lane_of_stopped_base("100%").await;
    let _canary = run_canary(&f).await;
    let topic = f.state.topics.get("T").unwrap();
    let coupon = OffsetTarget::Offset(3);
    f.broker.context.broker.resets().reset_group_offsets("L", &topic, Some(0), coupon, true).await.unwrap();
    assert_eq!(undecided(&f), 1);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn copy_of_a_base_group_gets_the_undecided_messages_of_its_lane() {
    let f = start_lane_of_stopped_base("100%").await;
    let _canary = run_canary(&f).await;
    change(&f, "C", &[]).await.unwrap();
    let broker = &f.broker.context.broker;
    broker.copy_offsets(broker.check_offset_copy("G", "C").unwrap(), |_| true).await.unwrap();
    assert_eq!(f.state.deferred.undecided.count_of("C"), 2);
    let mut copy = Puller::push(&f, "C", "copy", &[("T", "paid || refund")]).await;
    let (mut bodies, next) = copy.pull("T", 1, 0).await;
    if next == 1 {
        // The first pull only tells the consumer about the new offset.
        bodies = copy.pull("T", 1, 0).await.0;
    }
    assert_eq!(bodies, ["paid", "refund"]);
    copy.commit("T", 4).await;
    f.wait_until(|f| f.state.deferred.undecided.count_of("C") == 0).await;
    assert_eq!((f.state.deferred.count_of("C"), copy.pull("%RETRY%C", 0, 0).await.0), (0, vec![]));
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn base_group_that_starts_at_the_first_message_gets_the_history_of_a_topic_that_its_canary_began() {
    let (f, consumers) = start_topic_of_canary().await;
    drop(consumers);
    let f = f.restart().await;
    let mut idle = Puller::push(&f, "G", "idle", &[("T", "paid")]).await;
    idle.pull("%RETRY%G", 0, 2000).await;
    stop(&f, idle).await;
    let mut failed = Puller::from_first(&f, "G", "failed").await;
    failed.pull("%RETRY%G", 0, 2000).await;
    stop(&f, failed).await;
    require_rewind(&f, "G").await;
    assert_eq!(undecided(&f), 0);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn copy_that_starts_at_the_first_message_gets_the_history_of_a_topic_that_a_canary_began() {
    let (f, _consumers) = start_topic_of_canary().await;
    change(&f, "C", &[]).await.unwrap();
    let broker = &f.broker.context.broker;
    for _ in 0..2 {
        broker.copy_offsets(broker.check_offset_copy("G", "C").unwrap(), |_| true).await.unwrap();
    }
    require_rewind(&f, "C").await;
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn consumer_that_starts_at_the_first_message_never_learns_a_guessed_start() {
    let (f, _consumers) = start_topic_of_canary().await;
    let mut from_end = Puller::push(&f, "G", "from-end", &[("T", "paid")]).await;
    let mut adopter = Puller::from_first(&f, "G", "adopter").await;
    assert_eq!(from_end.offset("T").await, 4);
    assert_eq!(adopter.offset("T").await, 0);
    f.stop().await;
}

/// Starts in queue 0 of T as a consumer that is given no offset and has chosen a time.
async fn start_at(consumer: &mut Puller, time_ms: i64) -> i64 {
    let query = request_with(request::QUERY_CONSUMER_OFFSET, "consumerGroup=G topic=T queueId=0");
    assert_eq!(consumer.client.call(query).await.code, response::QUERY_NOT_FOUND);
    let search =
        request_with(request::SEARCH_OFFSET_BY_TIMESTAMP, &format!("topic=T queueId=0 timestamp={time_ms}"));
    consumer.client.call_ok(search).await.ext.get_i64("offset").unwrap().unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn base_group_that_starts_at_a_time_gets_what_came_before_its_canary() {
    let (f, _consumers) = start_topic_of_canary().await;
    let mut adopter = Puller::starting(&f, "G", "adopter", ConsumeFromWhere::Timestamp).await;
    assert_eq!(start_at(&mut adopter, 1).await, 0);
    assert!(f.state.offsets.pending_reset("G", "T", 1).is_some(), "the time counts for all queues");
    assert_eq!(adopter.offset("T").await, 0);
    assert_eq!(adopter.pull("T", 0, 0).await.0, ["before", "paid", "refund", "coupon"]);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn start_time_counts_on_a_second_connection_unless_another_consumer_starts_elsewhere() {
    let (f, _consumers) = start_topic_of_canary().await;
    let mut adopter = Puller::starting(&f, "G", "adopter", ConsumeFromWhere::Timestamp).await;
    let _heartbeats = std::mem::replace(&mut adopter.client, f.client().await);
    let from_end = Puller::push(&f, "G", "from-end", &[("T", "*")]).await;
    assert_eq!(adopter.offset("T").await, 4);
    drop(from_end);
    f.wait_until(|f| f.broker.context.broker.clients().consumer_ids("G").len() == 2).await;
    assert_eq!(start_at(&mut adopter, 1).await, 0);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn time_of_another_client_takes_nothing_from_a_base_group_that_starts_at_a_time() {
    let (f, _consumers) = start_topic_of_canary().await;
    let mut adopter = Puller::starting(&f, "G", "adopter", ConsumeFromWhere::Timestamp).await;
    let own = std::mem::replace(&mut adopter.client, f.client().await);
    assert_eq!(start_at(&mut adopter, i64::MAX / 2).await, 4);
    assert_eq!(f.state.offsets.pending_reset("G", "T", 0), None);
    assert_eq!(start_at(&mut adopter, 1).await, 0);
    adopter.client = own;
    assert_eq!(start_at(&mut adopter, 1).await, 0, "the consumer is still asked for its time");
    assert_eq!(adopter.pull("T", 0, 0).await.0, ["before", "paid", "refund", "coupon"]);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn start_time_on_a_second_connection_does_not_rewind_a_consumer_that_reads() {
    let (f, _consumers) = start_topic_of_canary().await;
    let mut first = Puller::starting(&f, "G", "first", ConsumeFromWhere::Timestamp).await;
    let mut second = f.client().await;
    let query = request_with(request::QUERY_CONSUMER_OFFSET, "consumerGroup=G topic=T queueId=0");
    assert_eq!(second.call(query).await.code, response::QUERY_NOT_FOUND);
    let heartbeats = std::mem::replace(&mut first.client, f.client().await);
    assert_eq!(start_at(&mut first, 1).await, 0);
    first.client = heartbeats;
    assert_eq!(first.pull("T", 0, 0).await.1, 4);
    first.commit("T", 4).await;
    let search = request_with(request::SEARCH_OFFSET_BY_TIMESTAMP, "topic=T queueId=0 timestamp=1");
    second.call_ok(search).await;
    assert_eq!(first.offset("T").await, 4);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn later_start_time_takes_nothing_from_the_share_of_a_base_group() {
    let (f, _consumers) = start_topic_of_canary().await;
    let mut adopter = Puller::starting(&f, "G", "adopter", ConsumeFromWhere::Timestamp).await;
    f.wait_until(|f| {
        f.state
            .deployments
            .get("G")
            .unwrap()
            .filters
            .iter()
            .any(|known| known.topic == "T" && known.departure.is_none())
    })
    .await;
    f.client().await.store(&["share"]).await;
    let mut unregistered = f.client().await;
    let query = request_with(request::QUERY_CONSUMER_OFFSET, "consumerGroup=G topic=T queueId=0");
    assert_eq!(unregistered.call(query).await.code, response::QUERY_NOT_FOUND);
    assert_eq!(unregistered.query_queue_field(request::GET_MAX_OFFSET, "T", "offset").await, 4);
    assert_eq!(start_at(&mut adopter, i64::MAX / 2).await, 4);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reset_of_one_queue_chooses_the_start_only_there() {
    let (f, _consumers) = start_topic_of_canary().await;
    let topic = f.state.topics.get("T").unwrap();
    let resets = f.broker.context.broker.resets();
    resets.reset_group_offsets("G", &topic, Some(1), OffsetTarget::End, true).await.unwrap();
    let chosen = f.state.offsets.pending_reset("G", "T", 1);
    require_rewind(&f, "G").await;
    assert_eq!(f.state.offsets.pending_reset("G", "T", 1), chosen);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lane_that_is_rewound_keeps_nothing_that_its_base_group_has_skipped() {
    let f = drop_topic().await;
    let mut canary = run_canary(&f).await;
    let _narrow = run_narrow_base(&f, "G").await;
    let topic = f.state.topics.get("T").unwrap();
    let resets = f.broker.context.broker.resets();
    resets.reset_group_offsets("G", &topic, None, OffsetTarget::End, true).await.unwrap();
    resets.reset_group_offsets("L", &topic, Some(0), OffsetTarget::Offset(1), true).await.unwrap();
    assert_eq!(canary.collect("T", 4, 1).await, ["paid"]);
    assert_eq!(undecided(&f), 0);
    f.stop().await;
}
