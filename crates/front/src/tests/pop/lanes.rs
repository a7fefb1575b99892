//! Tests that each message belongs to exactly one of a base group and its lanes.

use raftmq_broker::state::delivery_attributes::{LANE_BASE, LANE_ENDED, LANE_IDLE_MS, LANE_RULE};

use raftmq_remoting::body::MessageModel;

use super::deployments::{Puller, change, lag};
use super::*;

pub(super) async fn delete(f: &Fixture, name: &str) -> Result<(), String> {
    let deletion = GroupDeletion { name, with_offsets: true };
    f.broker.context.broker.delete_group(deletion).await.map_err(|error| error.to_string())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn first_matching_rule_wins_from_its_own_position_on() {
    let (f, mut producer) = start_with(&["x"]).await;
    change(&f, "A", &[(LANE_BASE, "G"), (LANE_RULE, "TAGS = 'x'")]).await.unwrap();
    change(&f, "B", &[(LANE_BASE, "G"), (LANE_RULE, "TAGS IN ('x', 'y')")]).await.unwrap();
    producer.store(&["x", "y", "z"]).await;
    change(&f, "A", &[(LANE_RULE, "TAGS = 'z'")]).await.unwrap();
    producer.store(&["x", "y", "z"]).await;
    let f = f.restart().await;
    for (group, expected) in [("G", &["x", "z"][..]), ("A", &["x", "z"]), ("B", &["y", "x", "y"])] {
        let (bodies, next) = Puller::push(&f, group, "one", &[("T", "*")]).await.pull("T", 0, 0).await;
        assert_eq!((bodies, next), (expected.iter().map(ToString::to_string).collect(), 7), "{group}");
    }
    assert_eq!(f.broker.context.broker.queues().lane_start("A", "T", 0), Some(1));
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ended_lane_hands_its_backlog_and_its_retries_back_and_gets_nothing() {
    let (f, mut producer) = start_with(&["before"]).await;
    change(&f, "L", &[(LANE_BASE, "G"), (LANE_RULE, "100%")]).await.unwrap();
    producer.store(&["consumed", "failed", "unread", "unwanted"]).await;
    let mut base =
        Puller::push(&f, "G", "stable", &[("T", "before || consumed || failed || unread || after")]).await;
    assert_eq!(base.pull("T", 0, 0).await, (vec!["before".into()], 5));
    base.commit("T", 5).await;
    let of_lane = |header: PopHeader| PopHeader { consumer_group: "L".into(), ..header };
    let mut held = producer.pop(of_lane(pop_of(2))).await;
    held.iter_mut().for_each(|held| held.ack.consumer_group = "L".into());
    assert_eq!(bodies(&held), ["consumed", "failed"]);
    producer.call_ok(held[0].acknowledgement()).await;
    let queue = raftmq_broker::state::PopQueue { group: "L".into(), topic: "T".into(), queue_id: 0 };
    let popped_ms = f.state.pops.get("L", "T", 0).unwrap().get(2).unwrap().popped_ms;
    let receipt = raftmq_broker::state::Receipt { offset: 2, popped_ms };
    assert_eq!(f.broker.context.broker.pop_service().release_as_operator(queue, receipt).await, Ok(true));
    assert!(delete(&f, "L").await.unwrap_err().contains("end it first"));
    let keeping_offsets =
        f.broker.context.broker.delete_group(GroupDeletion { name: "G", with_offsets: false });
    assert!(keeping_offsets.await.unwrap_err().to_string().contains("has the lane L"));

    change(&f, "L", &[(LANE_ENDED, "true")]).await.unwrap();
    producer.store(&["after"]).await;
    assert!(producer.pop(of_lane(PopHeader { poll_time: 0, ..pop_of(32) })).await.is_empty());
    assert_eq!(base.pull("T", 5, 0).await, (vec!["after".into()], 6));
    base.commit("T", 6).await;
    let mut handed_back = base.collect("%RETRY%G", 0, 2).await;
    handed_back.sort();
    assert_eq!(handed_back, ["failed", "unread"]);
    f.wait_until(|f| f.state.lanes.all().is_empty() && f.state.offsets.get("L", "T", 0).is_none()).await;
    assert_eq!(lag(&f, "L"), 0);
    assert_eq!(Puller::push(&f, "L", "leftover", &[("T", "*")]).await.pull("T", 0, 0).await, (vec![], 0));
    assert!(change(&f, "L", &[(LANE_RULE, "5%")]).await.unwrap_err().contains("ended for good"));
    drop(producer);
    f.wait_until(|f| f.broker.context.broker.clients().consumer_ids("L").is_empty()).await;
    delete(&f, "L").await.unwrap();
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lane_without_consumers_ends_by_itself() {
    let (f, mut producer) = start_with(&["before"]).await;
    let mut base = Puller::push(&f, "G", "stable", &[("T", "*")]).await;
    change(&f, "L", &[(LANE_BASE, "G"), (LANE_RULE, "100%"), (LANE_IDLE_MS, "3000")]).await.unwrap();
    producer.store(&["stranded"]).await;
    f.wait_until(|f| f.state.groups.get("L").unwrap().is_ended_lane()).await;
    assert_eq!(base.collect("%RETRY%G", 0, 1).await, ["stranded"]);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lanes_that_cannot_work_are_refused_with_the_reason() {
    let (f, mut client) = start_with(&["a"]).await;
    let orderly = SubscriptionGroupConfig {
        group_name: "O".into(),
        consume_message_orderly: true,
        ..Default::default()
    };
    client.call_ok(put_group(&orderly)).await;
    change(&f, "L", &[(LANE_BASE, "G"), (LANE_RULE, "5%")]).await.unwrap();
    let mut lite = Puller::join(&f, "P", "lite", &[("T", "*")]).await;
    lite.commit("T", 0).await;
    for (base, rule, reason) in [
        ("missing", "5%", "does not exist"),
        ("L", "5%", "is a lane itself"),
        ("O", "5%", "O is orderly"),
        ("P", "5%", "read no retries"),
        ("G", "", "needs a rule"),
        ("G", "150%", "from 0 to 100"),
        ("G", "a >", "neither a percentage"),
    ] {
        let refusal = change(&f, "new", &[(LANE_BASE, base), (LANE_RULE, rule)]).await.unwrap_err();
        assert!(refusal.contains(reason), "{refusal}");
    }
    assert!(change(&f, "O", &[(LANE_RULE, "5%")]).await.unwrap_err().contains("is not a lane"));
    let refusal =
        client.call(put_group(&SubscriptionGroupConfig { group_name: "G".into(), ..orderly })).await;
    assert!(refusal.remark.unwrap().contains("cannot be orderly"));
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn base_group_keeps_what_only_an_ended_lane_subscribed_to_until_it_subscribes_too() {
    let (f, mut producer) = start_with(&["before"]).await;
    producer.call_ok(send("U", "before")).await;
    change(&f, "L", &[(LANE_BASE, "G"), (LANE_RULE, "100%")]).await.unwrap();
    let mut stable = Puller::push(&f, "G", "stable", &[("T", "paid")]).await;
    let promoted = [("T", "paid || refund"), ("U", "*")];
    let canary = Puller::push(&f, "L", "canary", &promoted).await;
    f.wait_until(|f| f.state.deployments.has("L") && f.state.offsets.get("G", "U", 0).is_some()).await;
    producer.store(&["paid", "refund", "other"]).await;
    producer.call_ok(send("U", "added")).await;
    change(&f, "L", &[(LANE_ENDED, "true")]).await.unwrap();
    assert_eq!(stable.collect("%RETRY%G", 0, 1).await, ["paid"]);
    stable.commit("T", 4).await;
    assert!(delete(&f, "L").await.unwrap_err().contains("still has consumers"));
    assert!(f.broker.context.broker.check_offset_copy("G", "L").is_err());
    f.wait_until(|f| f.state.lanes.all().is_empty() && lag(f, "L") == 0).await;
    assert_eq!((f.state.deferred.count_of("G"), lag(&f, "G")), (2, 3), "one retry is not committed");
    assert_eq!(stable.pull("%RETRY%G", 1, 1500).await, (vec![], 1));
    drop((stable, canary));
    let mut promoted = Puller::push(&f, "G", "promoted", &promoted).await;
    let mut bodies = promoted.collect("%RETRY%G", 1, 2).await;
    bodies.sort();
    assert_eq!(bodies, ["added", "refund"]);
    assert_eq!(f.state.offsets.get("G", "U", 0), Some(2));
    f.stop().await;
}

/// Starts a base group G and its lane L, whose consumers subscribe to T with these filters.
pub(super) async fn start_lane_set(
    rule: &str,
    of_base: &str,
    of_lane: &str,
) -> (Fixture, Client, [Puller; 2]) {
    let (f, producer) = start_with(&["before"]).await;
    let mut stable = Puller::push(&f, "G", "stable", &[("T", of_base)]).await;
    stable.commit("T", 1).await;
    change(&f, "L", &[(LANE_BASE, "G"), (LANE_RULE, rule)]).await.unwrap();
    let canary = Puller::push(&f, "L", "canary", &[("T", of_lane)]).await;
    let is_recorded = |f: &Fixture| ["G", "L"].iter().all(|group| f.state.deployments.has(group));
    f.wait_until(|f| is_recorded(f) && f.state.offsets.get("L", "T", 0).is_some()).await;
    (f, producer, [stable, canary])
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn percentage_gives_a_message_to_the_side_that_subscribes() {
    for (rule, of_base, of_lane, owner) in
        [("100%", "paid || refund", "paid", 1), ("0%", "paid", "paid || refund", 0)]
    {
        let (f, mut producer, mut sides) = start_lane_set(rule, of_base, of_lane).await;
        producer.store(&["paid", "refund", "other"]).await;
        assert_eq!(sides[owner].pull("T", 1, 0).await, (vec!["paid".into()], 4));
        let retries = ["%RETRY%L", "%RETRY%G"][owner];
        let early = sides[1 - owner].pull(retries, 0, 2000).await;
        assert_eq!(early, (vec![], 0), "the owner's next consumer could still take it");
        sides[owner].commit("T", 4).await;
        assert_eq!(sides[1 - owner].collect(retries, 0, 1).await, ["refund"]);
        f.wait_until(|f| ["G", "L"].map(|group| f.state.deferred.count_of(group)) == [0, 0]).await;
        f.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn filter_of_a_stopped_base_group_counts_for_its_lane_after_a_restart() {
    let (f, _, sides) = start_lane_set("100%", "paid || refund", "paid").await;
    drop(sides);
    let f = f.restart().await;
    f.client().await.store(&["refund", "other"]).await;
    let mut canary = Puller::push(&f, "L", "canary", &[("T", "paid")]).await;
    assert_eq!(canary.pull("T", 1, 0).await, (vec![], 3));
    assert_eq!(f.state.deferred.count_of("L"), 1);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn expression_keeps_its_messages_from_the_base_group_and_claims_no_others() {
    let (f, mut producer, [mut stable, mut canary]) = start_lane_set("TAGS = 'test'", "test", "paid").await;
    producer.store(&["test", "paid"]).await;
    assert_eq!(stable.pull("T", 1, 0).await, (vec![], 3));
    assert_eq!(canary.pull("T", 1, 0).await, (vec![], 3));
    assert_eq!(stable.pull("%RETRY%G", 0, 2000).await, (vec![], 0));
    assert_eq!(["G", "L"].map(|group| f.state.deferred.count_of(group)), [0, 1]);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn canary_that_adds_a_topic_gets_all_its_new_messages() {
    let (f, mut producer, [_stable, canary]) = start_lane_set("0%", "*", "*").await;
    drop(canary);
    producer.call_ok(send("U", "added")).await;
    let mut canary = Puller::push(&f, "L", "next", &[("T", "*"), ("U", "*")]).await;
    assert_eq!(canary.collect("%RETRY%L", 0, 1).await, ["added"]);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replay_of_a_base_group_includes_its_lanes() {
    let (f, mut producer, [_stable, mut canary]) = start_lane_set("100%", "*", "*").await;
    producer.store(&["a"]).await;
    canary.commit("T", 2).await;
    let topic = f.state.topics.get("T").unwrap();
    let first = raftmq_broker::consume::resets::OffsetTarget::Time(0);
    f.broker.context.broker.resets().rewind_group_offsets("G", &topic, None, first).await.unwrap();
    assert_eq!(["G", "L"].map(|group| f.state.offsets.get(group, "T", 0)), [Some(0); 2]);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replay_of_a_base_group_skips_nothing_in_a_lane_that_is_behind() {
    let (f, mut producer, [mut stable, _canary]) = start_lane_set("100%", "*", "*").await;
    producer.store(&["a", "b"]).await;
    stable.commit("T", 3).await;
    let topic = f.state.topics.get("T").unwrap();
    let second = raftmq_broker::consume::resets::OffsetTarget::Offset(2);
    f.broker.context.broker.resets().reset_group_offsets("G", &topic, Some(0), second, true).await.unwrap();
    assert_eq!(["G", "L"].map(|group| f.state.offsets.get(group, "T", 0)), [Some(2), Some(1)]);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn topic_whose_consumers_are_away_keeps_its_messages_beside_a_narrower_canary() {
    let (f, mut producer) = start_with(&["before"]).await;
    producer.call_ok(send("U", "other")).await;
    let mut stable = Puller::push(&f, "G", "stable", &[("U", "*")]).await;
    stable.commit("T", 1).await;
    change(&f, "L", &[(LANE_BASE, "G"), (LANE_RULE, "0%")]).await.unwrap();
    let mut canary = Puller::push(&f, "L", "canary", &[("T", "x")]).await;
    producer.store(&["y", "x"]).await;
    assert_eq!(canary.collect("%RETRY%L", 0, 1).await, ["x"]);
    f.wait_until(|f| f.state.deferred.count_of("G") == 1).await;
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn base_group_takes_over_the_dead_letters_of_an_ended_lane() {
    let (f, mut producer, [mut stable, mut canary]) = start_lane_set("100%", "*", "*").await;
    producer.store(&["poison"]).await;
    let position = f.group.store().queue("T", 0).unwrap().get(1).unwrap().physical_offset.to_string();
    let fields = [("group", "L"), ("offset", &position), ("delayLevel", "-1")];
    producer.call_ok(Command::request(request::CONSUMER_SEND_MSG_BACK, fields.into_iter().collect())).await;
    canary.commit("T", 2).await;
    stable.commit("T", 2).await;
    change(&f, "L", &[(LANE_ENDED, "true")]).await.unwrap();
    drop(canary);
    let dead_letters = |f: &Fixture| f.broker.context.broker.queues().offset_bounds("%DLQ%G", 0);
    f.wait_until(|f| dead_letters(f) == (0, 1) && f.state.lanes.all().is_empty()).await;
    delete(&f, "L").await.unwrap();
    assert_eq!(dead_letters(&f), (0, 1));
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn orderly_consumer_waits_for_the_end_of_the_lanes_and_a_broadcaster_ignores_them() {
    let (f, mut producer, _sides) = start_lane_set("100%", "*", "*").await;
    producer.store(&["a"]).await;
    let broadcasting =
        ConsumerData { message_model: MessageModel::Broadcasting, ..consumer("G", &[("T", "*", 1)]) };
    let mut cache = f.client().await;
    assert_eq!(cache.call_for_code(heartbeat("cache", broadcasting)).await, response::SUCCESS);
    assert_eq!(RecordIter::new(&cache.call_ok(pull("T", 1, 0, "*")).await.body).count(), 1);

    let locks = f.broker.context.broker.locks();
    let holder = raftmq_broker::clients::locks::LockHolder { group: "G", client_id: "orderly" };
    let queues = vec![("T".to_owned(), 0)];
    assert!(locks.lock(holder, queues.clone()).await.unwrap_err().to_string().contains("the lane L"));
    assert!(locks.waits_for_lanes("G"));
    change(&f, "L", &[(LANE_ENDED, "true")]).await.unwrap();
    assert_eq!(locks.lock(holder, queues.clone()).await, Ok(queues));
    assert!(!locks.waits_for_lanes("G"));
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tool_can_write_back_the_attributes_that_it_has_read() {
    let (f, mut tool, _sides) = start_lane_set("5%", "*", "*").await;
    let attributes = f.state.groups.get("L").unwrap().attributes.clone();
    let read = SubscriptionGroupConfig {
        group_name: "L".into(),
        attributes: attributes.clone(),
        ..Default::default()
    };
    tool.call_ok(put_group(&SubscriptionGroupConfig { retry_max_times: 5, ..read })).await;
    let stored = f.state.groups.get("L").unwrap();
    assert_eq!((stored.retry_max_times, &stored.attributes), (5, &attributes));
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn skipping_the_backlog_of_a_base_group_includes_that_of_an_ended_lane() {
    let (f, mut producer) = start_with(&["before"]).await;
    Puller::push(&f, "G", "stable", &[("T", "*")]).await.commit("T", 1).await;
    change(&f, "L", &[(LANE_BASE, "G"), (LANE_RULE, "100%")]).await.unwrap();
    producer.store(&["skipped"]).await;
    f.wait_until(|f| lag(f, "L") == 1).await;
    change(&f, "L", &[(LANE_ENDED, "true")]).await.unwrap();
    let topic = f.state.topics.get("T").unwrap();
    let end = raftmq_broker::consume::resets::OffsetTarget::End;
    f.broker.context.broker.resets().reset_group_offsets("G", &topic, None, end, true).await.unwrap();
    assert_eq!([lag(&f, "G"), lag(&f, "L")], [0, 0]);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn consumer_group_that_its_consumers_have_created_too_early_becomes_a_lane() {
    let (f, mut producer) = start_with(&["before"]).await;
    let mut canary = Puller::push(&f, "L", "canary", &[("T", "*")]).await;
    let mut late = raftmq_broker::metadata::GroupChange {
        lane_of: Some("G".into()),
        name: "L".into(),
        ..Default::default()
    };
    late.attributes.set(LANE_RULE, "TAGS = 'x'");
    f.broker.context.broker.consumer_groups().change_group(&late).await.unwrap();
    producer.store(&["x", "y"]).await;
    assert_eq!(canary.pull("T", 0, 0).await, (vec!["x".into()], 3));
    f.stop().await;
}

/// Returns the member of G's lane set that has the message at this offset of T.
fn holder(f: &Fixture, offset: u64) -> String {
    let unit = f.group.store().queue("T", 0).unwrap().get(offset).unwrap();
    let record = f.group.store().record(unit.physical_offset, unit.size).unwrap().unwrap();
    f.broker.context.broker.holder_of("G", &raftmq_message::RecordView::parse(&record).unwrap()).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lag_of_a_lane_set_counts_each_message_once() {
    let (f, mut producer, [mut stable, mut canary]) = start_lane_set("TAGS = 'x'", "*", "*").await;
    let whole = || lag(&f, "G") + f.broker.context.broker.lag_of_lanes("G").messages;
    producer.store(&["x", "y", "x", "y"]).await;
    assert_eq!(whole(), 4);
    stable.commit("T", 5).await;
    assert_eq!(whole(), 2);
    canary.commit("T", 2).await;
    assert_eq!(whole(), 1);
    assert_eq!(f.broker.context.broker.lag_of_lanes("L").messages, 0);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn message_is_held_by_its_owner_until_another_member_has_a_copy() {
    let (f, mut producer, [mut stable, mut canary]) = start_lane_set("100%", "paid || refund", "paid").await;
    producer.store(&["paid", "refund"]).await;
    assert_eq!([0, 1, 2].map(|offset| holder(&f, offset)), ["G", "L", "L"]);
    assert_eq!(canary.pull("T", 1, 0).await, (vec!["paid".into()], 3));
    assert!(!f.broker.context.broker.has_only_unmatched_deferred("L"), "the base group will get it");
    canary.commit("T", 3).await;
    assert_eq!(stable.collect("%RETRY%G", 0, 1).await, ["refund"]);
    assert_eq!([1, 2].map(|offset| holder(&f, offset)), ["L", "G"]);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn message_that_an_expression_fences_off_is_unmatched() {
    let (f, mut producer, [_stable, mut canary]) = start_lane_set("TAGS = 'test'", "test", "paid").await;
    producer.store(&["test"]).await;
    assert_eq!(canary.pull("T", 1, 0).await, (vec![], 2));
    assert!(f.broker.context.broker.has_only_unmatched_deferred("L"));
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn backlog_of_an_ended_lane_is_not_given_up_while_the_base_group_disagrees() {
    let (f, mut producer, [old, _canary]) = start_lane_set("100%", "paid", "paid || refund").await;
    let mut new = Puller::push(&f, "G", "new", &[("T", "paid || refund")]).await;
    producer.store(&["refund"]).await;
    change(&f, "L", &[(LANE_ENDED, "true")]).await.unwrap();
    f.wait_until(|f| f.state.deferred.count_of("L") == 1).await;
    assert!(!f.broker.context.broker.has_only_unmatched_deferred("L"), "the new version takes it");
    drop(old);
    assert_eq!(new.collect("%RETRY%G", 0, 1).await, ["refund"]);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn copy_of_offsets_reads_and_moves_a_whole_lane_set() {
    let (f, mut producer, [mut stable, mut canary]) = start_lane_set("100%", "*", "*").await;
    let broker = &f.broker.context.broker;
    let copy = |source, destination| {
        broker.copy_offsets(broker.check_offset_copy(source, destination).unwrap(), |_| true)
    };
    let offsets = || ["G", "L", "renamed"].map(|group| f.state.offsets.get(group, "T", 0).unwrap());
    producer.store(&["a", "b", "c"]).await;
    stable.commit("T", 4).await;
    canary.commit("T", 2).await;
    change(&f, "renamed", &[]).await.unwrap();
    copy("G", "renamed").await.unwrap();
    assert_eq!(offsets(), [4, 2, 2]);
    canary.commit("T", 4).await;
    copy("renamed", "G").await.unwrap();
    assert_eq!(offsets(), [2, 2, 2]);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deletion_of_a_base_group_leaves_only_the_names_of_its_lanes() {
    let (f, mut producer, [stable, mut canary]) = start_lane_set("100%", "*", "*").await;
    producer.store(&["a"]).await;
    drop(stable);
    delete(&f, "G").await.unwrap();
    assert!(f.state.groups.get("L").unwrap().is_ended_lane() && f.state.lanes.all().is_empty());
    assert_eq!(canary.pull("T", 1, 0).await, (vec![], 1));
    assert_eq!((f.state.offsets.of_group("L"), lag(&f, "L")), (vec![], 0));
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn last_of_many_spent_lanes_still_hands_a_late_retry_back() {
    let (f, mut producer) = start_with(&["late"]).await;
    let mut stable = Puller::push(&f, "G", "stable", &[("T", "*")]).await;
    stable.commit("T", 1).await;
    for lane in (10..50).map(|number| format!("L{number}")) {
        change(&f, &lane, &[(LANE_BASE, "G"), (LANE_RULE, "1%")]).await.unwrap();
        change(&f, &lane, &[(LANE_ENDED, "true")]).await.unwrap();
    }
    for left in (0..40).rev() {
        f.wait_until(|f| f.state.lanes.all().iter().flat_map(|lane_set| lane_set.lanes()).count() <= left)
            .await;
    }
    let position = f.group.store().queue("T", 0).unwrap().get(0).unwrap().physical_offset.to_string();
    let fields = [("group", "L49"), ("offset", &position), ("delayLevel", "1")];
    producer.call_ok(Command::request(request::CONSUMER_SEND_MSG_BACK, fields.into_iter().collect())).await;
    f.wait_until(|f| f.broker.context.broker.queues().offset_bounds("%RETRY%G", 0).1 == 1).await;
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deferred_messages_count_once_and_are_not_given_up_while_a_stopped_member_would_take_one() {
    let (f, mut producer, [stable, mut canary]) = start_lane_set("100%", "paid || refund", "paid").await;
    let broker = &f.broker.context.broker;
    drop(stable);
    f.wait_until(|_| broker.clients().consumer_ids("G").is_empty()).await;
    producer.store(&["other", "refund"]).await;
    assert_eq!(canary.pull("T", 1, 0).await, (vec![], 3));
    canary.commit("T", 3).await;
    assert_eq!((lag(&f, "G"), broker.lag_of_lanes("G").messages), (2, 0));

    let queue = raftmq_broker::state::PopQueue { group: "L".into(), topic: "T".into(), queue_id: 0 };
    let unmatched = raftmq_broker::state::DeferredCommand::Add { queue, offsets: vec![1] };
    f.broker.context.replica.change_table::<raftmq_broker::state::Deferred>(&unmatched).await.unwrap();
    assert_eq!(f.state.deferred.count_of("L"), 2);
    assert!(!broker.has_only_unmatched_deferred("L"));
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rewind_after_a_rollback_keeps_the_deferred_messages() {
    let (f, mut producer, [mut stable, canary]) = start_lane_set("100%", "paid", "paid || refund").await;
    producer.store(&["refund"]).await;
    drop(canary);
    change(&f, "L", &[(LANE_ENDED, "true")]).await.unwrap();
    stable.commit("T", 2).await;
    f.wait_until(|f| f.state.lanes.all().is_empty()).await;
    let topic = f.state.topics.get("T").unwrap();
    let first = raftmq_broker::consume::resets::OffsetTarget::Time(0);
    f.broker.context.broker.resets().rewind_group_offsets("G", &topic, None, first).await.unwrap();
    stable.pull("T", 0, 0).await;
    assert_eq!(stable.pull("T", 0, 0).await, (vec![], 2));
    drop(stable);
    let mut fixed = Puller::push(&f, "G", "fixed", &[("T", "paid || refund")]).await;
    assert_eq!(fixed.collect("%RETRY%G", 0, 1).await, ["refund"]);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn message_that_was_passed_to_a_failed_canary_counts_as_lag_and_reaches_the_next_one() {
    let (f, mut producer, [mut stable, mut canary]) = start_lane_set("0%", "paid", "paid || refund").await;
    producer.store(&["refund"]).await;
    assert_eq!(stable.pull("T", 1, 0).await, (vec![], 2));
    stable.commit("T", 2).await;
    assert_eq!(canary.collect("%RETRY%L", 0, 1).await, ["refund"]);
    drop(canary);
    change(&f, "L", &[(LANE_ENDED, "true")]).await.unwrap();
    f.wait_until(|f| f.state.lanes.all().is_empty() && f.state.deferred.count_of("L") == 1).await;
    assert_eq!(f.broker.context.broker.lag_of_lanes("G").messages, 1);
    change(&f, "M", &[(LANE_BASE, "G"), (LANE_RULE, "5%")]).await.unwrap();
    let mut next = Puller::push(&f, "M", "next", &[("T", "paid || refund")]).await;
    assert_eq!(next.collect("%RETRY%M", 0, 1).await, ["refund"]);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn canary_that_adds_a_topic_from_its_first_message_gets_all_of_them() {
    let (f, mut producer) = start_with(&["before"]).await;
    producer.call_ok(send("U", "old")).await;
    let _stable = Puller::push(&f, "G", "stable", &[("T", "*")]).await;
    change(&f, "L", &[(LANE_BASE, "G"), (LANE_RULE, "0%")]).await.unwrap();
    producer.call_ok(send("U", "new")).await;
    let mut canary = Puller::push(&f, "L", "canary", &[("T", "*")]).await;
    let mut data = consumer("L", &[("T", "*", 1), ("U", "*", 1), ("%RETRY%L", "*", 1)]);
    data.consume_from_where = raftmq_remoting::body::ConsumeFromWhere::FirstOffset;
    canary.client.call_ok(heartbeat("canary", data)).await;
    assert_eq!(canary.collect("%RETRY%L", 0, 2).await, ["old", "new"]);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deletion_removes_a_retry_topic_that_was_never_read() {
    let (f, _) = start_with(&["a"]).await;
    let consumer = Puller::push(&f, "H", "crashed", &[("T", "*")]).await;
    f.wait_until(|f| f.state.topics.has("%RETRY%H")).await;
    drop(consumer);
    delete(&f, "H").await.unwrap();
    assert!(!f.state.topics.has("%RETRY%H"));
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reset_to_the_end_includes_a_lane_that_has_not_begun_the_topic() {
    let (f, mut producer) = start_with(&["before"]).await;
    change(&f, "L", &[(LANE_BASE, "G"), (LANE_RULE, "100%")]).await.unwrap();
    producer.store(&["skipped"]).await;
    assert_eq!(f.broker.context.broker.resets().lanes_to_reset("G", "T", true), ["L"]);
    f.stop().await;
}
