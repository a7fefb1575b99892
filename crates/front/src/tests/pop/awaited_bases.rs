//! Tests that a base group keeps its share of an old topic that its lanes begin while its own subscriptions are unknown.

use raftmq_broker::state::delivery_attributes::{LANE_BASE, LANE_ENDED, LANE_RULE};
use raftmq_broker::{OtherReaders, ReaderList};

use super::deployments::{Puller, change, start_with_old_topic};
use super::*;

/// Creates the consumer group G with some lanes, and sends paid, refund and coupon.
pub(super) async fn start_lanes(lanes: &[(&str, &str)]) -> Fixture {
    let (f, mut producer) = start_with_old_topic().await;
    change(&f, "G", &[]).await.unwrap();
    for (name, rule) in lanes {
        change(&f, name, &[(LANE_BASE, "G"), (LANE_RULE, rule)]).await.unwrap();
    }
    producer.store(&["paid", "refund", "coupon"]).await;
    f
}

fn owed_offset(f: &Fixture) -> Option<u64> {
    f.broker.context.broker.queues().unstored_starts("G", "T").first().map(|start| start.offset)
}

/// Lets a canary of the lane L skip the three messages, and ends that lane.
pub(super) async fn roll_back_canary(f: &Fixture) {
    let mut canary = Puller::push(f, "L", "canary", &[("T", "*")]).await;
    assert_eq!(canary.pull("T", 1, 0).await, (vec![], 4));
    canary.commit("T", 4).await;
    f.wait_until(|f| owed_offset(f) == Some(1)).await;
    drop(canary);
    change(f, "L", &[(LANE_ENDED, "true")]).await.unwrap();
}

/// Returns the readers of another broker group, on which G has begun T.
async fn other_readers() -> ReaderList {
    let (other, _) = start_with(&["elsewhere"]).await;
    Puller::push(&other, "G", "stable", &[("T", "*")]).await.commit("T", 1).await;
    other.wait_until(|other| other.state.offsets.has_begun("G", "T")).await;
    let mut list = ReaderList::default();
    list.merge(other.broker.context.broker.consumer_report(&list.digests()).unwrap().readers);
    other.stop().await;
    list
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn base_group_gets_its_share_after_a_restart() {
    let f = start_lanes(&[("L", "0%")]).await;
    roll_back_canary(&f).await;
    let f = f.restart().await;
    let _adopter = Puller::push(&f, "G", "adopter", &[("T", "*")]).await;
    let popped = f.client().await.pop(PopHeader { init_mode: 1, ..pop_of(32) }).await;
    assert_eq!(bodies(&popped), ["paid", "refund", "coupon"]);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn later_report_of_another_broker_group_takes_nothing_from_the_share() {
    let f = start_lanes(&[("L", "0%")]).await;
    let list = other_readers().await;
    let since = f.group.store().dispatched_physical_offset();
    let report = OtherReaders { broker: "other".into(), list, since, is_complete: true };
    f.broker.context.broker.await_readers(vec![report]).await.unwrap();
    assert_eq!(owed_offset(&f), Some(4));
    roll_back_canary(&f).await;
    assert_eq!(Puller::push(&f, "G", "adopter", &[("T", "*")]).await.offset("T").await, 1);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn second_canary_gets_the_share_that_the_first_has_skipped() {
    let f = start_lanes(&[("L", "0%")]).await;
    roll_back_canary(&f).await;
    let _stable = Puller::push(&f, "G", "stable", &[("U", "*")]).await;
    change(&f, "M", &[(LANE_BASE, "G"), (LANE_RULE, "0%")]).await.unwrap();
    let mut second = Puller::push(&f, "M", "second", &[("T", "*")]).await;
    assert_eq!(second.collect("%RETRY%M", 0, 3).await, ["paid", "refund", "coupon"]);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn offsets_of_a_base_group_stay_while_its_canary_subscribes() {
    let f = start_lanes(&[("L", "0%")]).await;
    let mut canary = Puller::push(&f, "L", "canary", &[("T", "*")]).await;
    canary.pull("T", 1, 0).await;
    f.wait_until(|f| owed_offset(f) == Some(1) && f.state.deployments.get("L").is_some()).await;
    let refusal = f.broker.context.broker.delete_offsets("G", &f.state.topics.get("T").unwrap()).await;
    assert!(refusal.unwrap_err().to_string().contains("end that lane first"));
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn copy_can_still_start_at_the_first_message() {
    let (f, mut producer) = start_with_old_topic().await;
    producer.store(&["history"]).await;
    change(&f, "G", &[]).await.unwrap();
    change(&f, "L", &[(LANE_BASE, "G"), (LANE_RULE, "0%")]).await.unwrap();
    let mut canary = Puller::push(&f, "L", "canary", &[("T", "*")]).await;
    canary.pull("T", 2, 0).await;
    f.wait_until(|f| owed_offset(f) == Some(2)).await;
    change(&f, "C", &[]).await.unwrap();
    let broker = &f.broker.context.broker;
    broker.copy_offsets(broker.check_offset_copy("G", "C").unwrap(), |_| true).await.unwrap();
    assert_eq!(f.state.offsets.get("C", "T", 0), Some(2));
    assert_eq!(Puller::from_first(&f, "C", "adopter").await.offset("T").await, 1);
    f.stop().await;
}
