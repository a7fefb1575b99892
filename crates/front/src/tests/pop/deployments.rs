//! Tests consumer groups whose consumers subscribe differently, are slowed down or are drained.

use raftmq_broker::consume::resets::OffsetTarget;
use raftmq_broker::metadata::GroupChange;
use raftmq_broker::produce::send::{RecordBuffer, SendBack};
use raftmq_broker::queue::reader::QueueReader;
use raftmq_broker::queue::retry_queues::GroupTopic;
use raftmq_broker::state::delivery_attributes::{PAUSED, RATE_LIMIT};
use raftmq_message::RecordView;

use super::*;

/// A consumer that pulls queue 0 of its topics with the filters of its heartbeat.
pub(super) struct Puller {
    pub(super) client: Client,
    group: &'static str,
}

impl Puller {
    /// Joins a consumer group as a push consumer, which also reads the group's retries.
    pub(super) async fn push(f: &Fixture, group: &'static str, id: &str, topics: &[(&str, &str)]) -> Self {
        let retries = format!("%RETRY%{group}");
        Self::join(f, group, id, &[topics, &[(&retries, "*")]].concat()).await
    }

    /// Subscribes to all of T, from its first message.
    pub(super) async fn from_first(f: &Fixture, group: &'static str, id: &str) -> Self {
        Self::starting(f, group, id, raftmq_remoting::body::ConsumeFromWhere::FirstOffset).await
    }

    /// Subscribes to all of T.
    pub(super) async fn starting(
        f: &Fixture,
        group: &'static str,
        id: &str,
        start: raftmq_remoting::body::ConsumeFromWhere,
    ) -> Self {
        let data = ConsumerData {
            consume_from_where: start,
            ..consumer(group, &[("T", "*", 1), (&format!("%RETRY%{group}"), "*", 1)])
        };
        let mut client = f.client().await;
        client.call_ok(heartbeat(id, data)).await;
        Self { client, group }
    }

    pub(super) async fn join(f: &Fixture, group: &'static str, id: &str, topics: &[(&str, &str)]) -> Self {
        let subscriptions: Vec<_> = topics.iter().map(|(topic, filter)| (*topic, *filter, 1)).collect();
        let mut client = f.client().await;
        client.call_ok(heartbeat(id, consumer(group, &subscriptions))).await;
        Self { client, group }
    }

    /// Connects without a heartbeat.
    pub(super) async fn unregistered(f: &Fixture, group: &'static str) -> Self {
        Self { client: f.client().await, group }
    }

    /// Returns the bodies and the next offset of one pull.
    pub(super) async fn pull(&mut self, topic: &str, offset: i64, hold_ms: i64) -> (Vec<String>, i64) {
        let command = pull(topic, offset, hold_ms, "");
        let header = PullHeader::decode(&command).unwrap();
        let header = PullHeader {
            consumer_group: self.group.into(),
            sys_flag: header.sys_flag & 2,
            subscription: None,
            sub_version: 1,
            ..header
        };
        let answer = self.client.call(Command::request(request::PULL_MESSAGE, header.to_ext())).await;
        let next = PullResponse::decode(&answer).unwrap_or_else(|_| panic!("{answer:?}")).next_begin_offset;
        let records: Vec<_> = RecordIter::new(&answer.body).map(Result::unwrap).collect();
        assert!(records.iter().all(|record| record.reconsume_times() == 0), "no attempt is used up");
        (records.iter().map(|record| String::from_utf8(record.body().to_vec()).unwrap()).collect(), next)
    }

    /// Pulls until it has this many messages.
    pub(super) async fn collect(&mut self, topic: &str, mut offset: i64, count: usize) -> Vec<String> {
        let mut all = Vec::new();
        for _ in 0..60 {
            let (bodies, next) = self.pull(topic, offset, 500).await;
            all.extend(bodies);
            offset = next;
            if all.len() >= count {
                break;
            }
        }
        all
    }

    /// Asks for the offset at which it continues in a topic.
    pub(super) async fn offset(&mut self, topic: &str) -> i64 {
        let fields = [("consumerGroup", self.group), ("topic", topic), ("queueId", "0")];
        let query = Command::request(request::QUERY_CONSUMER_OFFSET, fields.into_iter().collect());
        raftmq_remoting::header::OffsetResponse::decode(&self.client.call_ok(query).await).unwrap().offset
    }

    pub(super) async fn commit(&mut self, topic: &str, offset: i64) {
        let offset = offset.to_string();
        let fields =
            [("consumerGroup", self.group), ("topic", topic), ("queueId", "0"), ("commitOffset", &offset)];
        self.client
            .call_ok(Command::request(request::UPDATE_CONSUMER_OFFSET, fields.into_iter().collect()))
            .await;
    }
}

pub(super) fn lag(f: &Fixture, group: &str) -> u64 {
    let lags = raftmq_broker::observe::lag::consumer_lags(&f.broker.context.replica);
    lags.iter().filter(|lag| lag.group == group).map(|lag| lag.messages).sum()
}

pub(super) async fn change(f: &Fixture, group: &str, attributes: &[(&str, &str)]) -> Result<(), String> {
    let mut change = GroupChange::new(group);
    attributes.iter().for_each(|(name, value)| change.attributes.set(name, value));
    f.broker.context.broker.consumer_groups().change_group(&change).await.map_err(|error| error.to_string())
}

pub(super) fn pop_with(expression: &str, poll_time: i64) -> PopHeader {
    PopHeader {
        expression: Some(expression.into()),
        expression_type: Some("TAG".into()),
        poll_time,
        ..pop_of(32)
    }
}

fn has_departed(f: &Fixture) -> bool {
    f.state
        .deployments
        .all()
        .iter()
        .any(|known| known.filters.iter().any(|filter| filter.departure.is_some()))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn message_that_only_the_new_version_matches_arrives_after_the_deployment_and_a_restart() {
    let (f, _) = start_with(&["paid", "refund", "other", "paid"]).await;
    let mut old = Puller::push(&f, "G", "old", &[("T", "paid")]).await;
    let _new = Puller::push(&f, "G", "new", &[("T", "paid || refund")]).await;
    assert_eq!(old.pull("T", 0, 0).await, (vec!["paid".into(), "paid".into()], 4));
    old.commit("T", 4).await;
    assert_eq!(lag(&f, "G"), 1);
    f.wait_until(|f| f.state.deployments.has("G")).await;

    // The new leader has not heard of the new version yet.
    let f = f.restart().await;
    f.client().await.store(&["refund"]).await;
    let mut old = Puller::push(&f, "G", "old", &[("T", "paid")]).await;
    assert_eq!(old.pull("T", 4, 0).await, (vec![], 5));
    old.commit("T", 5).await;
    assert_eq!(lag(&f, "G"), 2);
    let mut new = Puller::push(&f, "G", "new", &[("T", "paid || refund")]).await;
    drop(old);
    assert_eq!(new.collect("%RETRY%G", 0, 2).await, ["refund", "refund"]);
    new.commit("%RETRY%G", 2).await;
    assert_eq!(lag(&f, "G"), 0);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn consumer_without_retries_waits_and_a_rollback_leaves_its_messages_owed_until_they_are_discarded() {
    let (f, mut producer) = start_with(&["paid", "refund", "paid"]).await;
    let mut old = Puller::join(&f, "G", "old", &[("T", "paid")]).await;
    let new = Puller::join(&f, "G", "new", &[("T", "paid || refund")]).await;
    assert_eq!(old.pull("T", 0, 0).await, (vec!["paid".into()], 1));
    assert_eq!(old.pull("T", 1, 100).await, (vec![], 1));
    f.wait_until(|f| f.state.deployments.has("G")).await;
    drop(new);
    f.wait_until(has_departed).await;
    producer.store(&["refund"]).await;
    assert_eq!(old.pull("T", 1, 0).await, (vec!["paid".into()], 4));
    old.commit("T", 4).await;
    assert_eq!(lag(&f, "G"), 1, "the refund from after the rollback is not owed");
    let broker = &f.broker.context.broker;
    change(&f, "copy", &[]).await.unwrap();
    broker.copy_offsets(broker.check_offset_copy("G", "copy").unwrap(), |_| true).await.unwrap();
    assert_eq!(lag(&f, "copy"), 1);
    broker.resets().discard_deferred("G", Some("T")).await.unwrap();
    assert_eq!(lag(&f, "G"), 0);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rollback_defers_the_messages_of_a_light_queue_until_their_filter_returns() {
    const GROUP: &str = "%LMQ%shop";
    const QUEUE: &str = "%LMQ%till";
    let (f, mut producer) = start_with(&["plain"]).await;
    for tag in ["refund", "paid"] {
        producer.call_ok(send_with(&format!("TAGS={tag};INNER_MULTI_DISPATCH={QUEUE};"), tag)).await;
    }
    let mut old = Puller::push(&f, GROUP, "old", &[(QUEUE, "paid")]).await;
    let new = Puller::push(&f, GROUP, "new", &[(QUEUE, "paid || refund")]).await;
    f.wait_until(|f| f.state.deployments.has(GROUP)).await;
    drop(new);
    f.wait_until(has_departed).await;
    assert_eq!(old.pull(QUEUE, 0, 0).await, (vec!["paid".into()], 2));
    old.commit(QUEUE, 2).await;
    assert_eq!(lag(&f, "%LMQ%"), 1);
    let mut new = Puller::push(&f, GROUP, "new", &[(QUEUE, "paid || refund")]).await;
    drop(old);
    assert_eq!(new.collect("%RETRY%%LMQ%shop", 0, 1).await, ["refund"]);
    new.commit("%RETRY%%LMQ%shop", 1).await;
    assert_eq!(lag(&f, "%LMQ%"), 0);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn recorded_filters_hold_a_pull_back_before_any_consumer_has_registered() {
    let (f, _) = start_with(&["refund", "paid"]).await;
    let _old = Puller::join(&f, "G", "old", &[("T", "paid")]).await;
    let _new = Puller::join(&f, "G", "new", &[("T", "paid || refund")]).await;
    f.wait_until(|f| f.state.deployments.has("G")).await;
    let f = f.restart().await;
    let answer = f.client().await.call(pull("T", 0, 0, "paid")).await;
    assert_eq!((PullResponse::decode(&answer).unwrap().next_begin_offset, answer.body.len()), (0, 0));
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn broadcasting_consumer_does_not_make_the_others_skip() {
    let (f, _) = start_with(&["refund", "paid"]).await;
    let mut old = Puller::join(&f, "G", "old", &[("T", "paid")]).await;
    let _new = Puller::join(&f, "G", "new", &[("T", "paid || refund")]).await;
    let message_model = raftmq_remoting::body::MessageModel::Broadcasting;
    let mut stray = f.client().await;
    stray
        .call_ok(heartbeat("stray", ConsumerData { message_model, ..consumer("G", &[("T", "paid", 1)]) }))
        .await;
    assert_eq!(old.pull("T", 0, 0).await, (vec![], 0));
    f.wait_until(|f| f.state.deployments.get("G").is_some_and(|known| known.filters.len() == 2)).await;
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn message_for_a_filter_beyond_the_limit_is_deferred_after_its_consumer_has_left() {
    let (f, mut producer) = start_with(&["paid"]).await;
    let mut old = Puller::push(&f, "G", "old", &[("T", "paid")]).await;
    let mut large = Vec::new();
    for version in 0..20 {
        let filter = format!("{} || refund-{version}", "x".repeat(7000));
        large.push(Puller::push(&f, "G", &format!("pod-{version}"), &[("T", &filter)]).await);
    }
    let stand_ins = |f: &Fixture| f.state.deployments.get("G").unwrap_or_default().topics_with_stand_in();
    f.wait_until(|f| stand_ins(f) == ["T"]).await;
    let new = Puller::push(&f, "G", "new", &[("T", &format!("{} || refund", "y".repeat(7000)))]).await;
    producer.store(&["refund"]).await;
    drop((new, large));
    f.wait_until(|f| f.broker.context.broker.clients().consumer_ids("G").len() == 1).await;
    assert_eq!(old.pull("T", 0, 0).await, (vec!["paid".into()], 2));
    old.commit("T", 2).await;
    assert_eq!(lag(&f, "G"), 1);
    drop(old);
    let mut again = Puller::push(&f, "G", "again", &[("T", "refund")]).await;
    assert_eq!(again.collect("%RETRY%G", 0, 1).await, ["refund"]);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn departed_filter_is_forgotten_once_it_is_passed_although_others_still_disagree() {
    use raftmq_broker::state::{ContestedFilter, Departure, Deployment, Deployments, NamedCommand};

    let (f, _) = start_with(&["gone"]).await;
    let mut one = Puller::push(&f, "G", "one", &[("T", "one")]).await;
    let _other = Puller::push(&f, "G", "other", &[("T", "other")]).await;
    let departed = |expression: &str, physical_offset| ContestedFilter {
        topic: "T".into(),
        expression_type: "TAG".into(),
        expression: expression.into(),
        departure: Some(Departure { physical_offset, time_ms: 0 }),
    };
    let filters = |f: &Fixture| {
        let known = f.state.deployments.get("G").unwrap_or_default();
        Vec::from_iter(known.filters.iter().map(|known| known.expression.clone()))
    };
    f.wait_until(|f| filters(f) == ["one", "other"]).await;
    let mut deployment = Deployment::clone(&f.state.deployments.get("G").unwrap());
    deployment
        .filters
        .extend([departed("passed", 0), departed("gone", f.group.store().dispatched_physical_offset())]);
    f.broker.context.replica.change_table::<Deployments>(&NamedCommand::Put(deployment)).await.unwrap();
    f.wait_until(|f| filters(f) == ["one", "other", "gone"]).await;
    assert_eq!(one.pull("T", 0, 0).await, (vec![], 1));
    one.commit("T", 1).await;
    f.wait_until(|f| filters(f) == ["one", "other"]).await;
    assert_eq!(lag(&f, "G"), 1);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn copy_of_offsets_includes_the_retries_that_wait_are_due_or_are_in_flight() {
    let (f, mut client) = start_with(&["waiting", "in flight", "consumed", "due"]).await;
    let broker = &f.broker.context.broker;
    let bodies_in = |topic: &str| {
        let queue = QueueReader::new(&f.broker.context.replica, topic, 0);
        let records = queue.unexpired().map(|offset| queue.message_at(offset).unwrap().unwrap());
        records.map(|record| RecordView::parse(&record).unwrap().body().to_vec()).collect::<Vec<_>>()
    };
    let held = client.pop(pop_of(4)).await;
    let first = QueueReader::new(&f.broker.context.replica, "T", 0).message_at(0).unwrap().unwrap();
    client
        .call_ok(crate::tests::send_back::send_back(RecordView::parse(&first).unwrap().physical_offset(), 18))
        .await;
    client.call_ok(held[0].acknowledgement()).await;
    for offset in 1..4 {
        let popped_ms = f.state.pops.get("G", "T", 0).unwrap().get(offset).unwrap().popped_ms;
        let queue = raftmq_broker::state::PopQueue { group: "G".into(), topic: "T".into(), queue_id: 0 };
        let receipt = raftmq_broker::state::Receipt { offset, popped_ms };
        assert_eq!(broker.pop_service().release_as_operator(queue, receipt).await, Ok(true));
        f.wait_until(|_| bodies_in("%RETRY%G_T").len() as u64 == offset).await;
    }
    let retries = client.pop(pop_of(2)).await;
    assert_eq!(bodies(&retries), ["in flight", "consumed"]);
    client.call_ok(retries[1].acknowledgement()).await;
    for (copy, topic) in [("other", "U"), ("copy", "T")] {
        change(&f, copy, &[]).await.unwrap();
        broker
            .copy_offsets(broker.check_offset_copy("G", copy).unwrap(), move |name| name == topic)
            .await
            .unwrap();
    }
    assert_eq!(bodies_in("%RETRY%copy_T"), [&b"in flight"[..], b"due"]);
    assert_eq!(bodies_in("%RETRY%copy"), [b"waiting"]);
    assert_eq!([lag(&f, "copy"), lag(&f, "other"), lag(&f, "G")], [3, 0, 2]);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pull_consumer_gets_only_the_retries_that_it_subscribes_to() {
    let (f, _) = start_with(&["refund"]).await;
    let mut old = Puller::push(&f, "G", "old", &[("T", "paid")]).await;
    let mut new = Puller::push(&f, "G", "new", &[("T", "*")]).await;
    old.pull("T", 0, 0).await;
    old.commit("T", 1).await;
    drop(old);
    f.wait_until(|f| f.group.store().queue("%RETRY%G", 0).is_some()).await;
    for topics in [&[("T", "paid")][..], &[("U", "*")]] {
        let mut other = Puller::push(&f, "G", "other", topics).await;
        let end = f.group.store().queue("%RETRY%G", 0).unwrap().max_offset().cast_signed();
        assert_eq!(other.pull("%RETRY%G", end - 1, 0).await, (vec![], end));
        other.commit("%RETRY%G", end).await;
        assert_eq!(lag(&f, "G"), 1);
        drop(other);
        assert_eq!(new.collect("%RETRY%G", end, 1).await, ["refund"]);
    }
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pops_defer_messages_and_retries_that_their_filter_rejects() {
    let (f, _) = start_with(&["paid", "refund", "other"]).await;
    let mut old = Puller::join(&f, "G", "old", &[("T", "paid")]).await;
    let mut new = Puller::join(&f, "G", "new", &[("T", "refund")]).await;
    let paid = old.client.pop(pop_with("paid", 0)).await;
    assert_eq!(bodies(&paid), ["paid"]);
    old.client.call_ok(paid[0].release()).await;
    drop(old);
    let refund = new.client.pop(pop_with("refund", 8000)).await;
    assert_eq!((bodies(&refund), refund[0].reconsume_times), (vec!["refund"], 0));
    new.client.call_ok(refund[0].acknowledgement()).await;
    f.wait_until(|f| f.state.pops.count() == 0).await;
    assert!(new.client.pop(pop_with("refund", 300)).await.is_empty());
    assert_eq!(lag(&f, "G"), 1);
    drop(new);
    let again = f.client().await.pop(pop_with("paid", 8000)).await;
    assert_eq!((bodies(&again), again[0].reconsume_times), (vec!["paid"], 1));
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn orderly_pop_leaves_a_message_to_the_consumer_that_waits_behind_it() {
    let (f, mut producer) = start_with(&["other"]).await;
    let mut old = Puller::join(&f, "G", "old", &[("T", "paid")]).await;
    let mut new = Puller::join(&f, "G", "new", &[("T", "paid || refund")]).await;
    for (consumer, filter) in [(&mut old, "paid"), (&mut new, "paid || refund")] {
        let header = PopHeader { order: true, max_msg_nums: 1, ..pop_with(filter, 8000) };
        consumer.client.write([Command::request(request::POP_MESSAGE, header.to_ext())]).await;
        f.wait_until(|f| f.state.offsets.get("G", "T", 0) == Some(1)).await;
    }
    producer.store(&["refund", "paid"]).await;
    let refund = new.client.read_popped().await;
    assert_eq!(bodies(&refund), ["refund"]);
    new.client.call_ok(refund[0].acknowledgement()).await;
    assert_eq!(bodies(&old.client.read_popped().await), ["paid"]);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn added_topic_gets_offsets_in_all_queues_and_a_dropped_one_can_lose_them() {
    let (f, mut producer) = start_with(&["a"]).await;
    producer.call_ok(send("U", "added")).await;
    let _old = Puller::push(&f, "G", "old", &[("T", "*")]).await;
    let new = Puller::push(&f, "G", "new", &[("T", "*"), ("U", "*")]).await;
    f.wait_until(|f| (0..4).all(|queue_id| f.state.offsets.get("G", "U", queue_id) == Some(0))).await;
    let broker = &f.broker.context.broker;
    let added = f.state.topics.get("U").unwrap();
    assert!(broker.delete_offsets("G", &added).await.unwrap_err().to_string().contains("subscribe to U"));
    drop(new);
    f.wait_until(|f| f.broker.context.broker.clients().consumer_ids("G").len() == 1).await;
    assert_eq!(lag(&f, "G"), 1);
    broker.delete_offsets("G", &added).await.unwrap();
    assert_eq!((lag(&f, "G"), f.state.offsets.get("G", "U", 0)), (0, None));
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn late_commit_does_not_undo_a_reset_but_a_seek_does() {
    let (f, _) = start_with(&["a", "b", "c"]).await;
    let mut consumer = Puller::join(&f, "G", "lite", &[("T", "*")]).await;
    let topic = f.state.topics.get("T").unwrap();
    f.broker
        .context
        .broker
        .resets()
        .reset_group_offsets("G", &topic, None, OffsetTarget::End, true)
        .await
        .unwrap();
    assert_eq!(consumer.pull("T", 1, 0).await.1, 3);
    consumer.pull("T", 3, 0).await;
    f.wait_until(|f| f.state.offsets.pending_reset("G", "T", 0).is_none()).await;
    let f = f.restart().await;
    let mut consumer = Puller::join(&f, "G", "lite", &[("T", "*")]).await;
    consumer.commit("T", 1).await;
    assert_eq!(f.state.offsets.get("G", "T", 0), Some(3));
    consumer.pull("T", 0, 0).await;
    consumer.commit("T", 1).await;
    assert_eq!(f.state.offsets.get("G", "T", 0), Some(1));
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn paused_group_gets_nothing_and_a_limited_one_gets_short_answers() {
    let (f, mut client) = start_with(&["a", "b", "c", "d"]).await;
    let mut puller = Puller::push(&f, "G", "one", &[("T", "*")]).await;
    change(&f, "G", &[(PAUSED, "true")]).await.unwrap();
    assert_eq!(puller.pull("T", 0, 100).await, (vec![], 0));
    assert!(client.has_nothing_to_pop(false).await);
    change(&f, "G", &[(PAUSED, "false"), (RATE_LIMIT, "20")]).await.unwrap();
    assert_eq!(puller.collect("T", 0, 1).await, ["a"]);
    assert_eq!(puller.collect("T", 1, 3).await, ["b", "c", "d"]);
    assert_eq!(bodies(&client.pop(pop_of(32)).await), ["a"]);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn drained_consumer_keeps_its_queues_until_it_has_finished_its_messages() {
    let (f, mut producer) = start_with(&["a"]).await;
    let mut drained = Puller::push(&f, "G", "drained", &[("T", "*")]).await;
    let mut other = Puller::push(&f, "G", "other", &[("T", "*")]).await;
    assert_eq!(drained.pull("T", 0, 0).await.1, 1);
    let broker = &f.broker.context.broker;
    let drain = GroupChange { drain: vec!["drained".into()], ..GroupChange::new("G") };
    broker.consumer_groups().change_group(&drain).await.unwrap();
    producer.store(&["b"]).await;
    for _ in 0..8 {
        assert_eq!(drained.pull("T", 1, 500).await, (vec![], 1));
    }
    assert_eq!(broker.assignable_consumers("G").len(), 2);
    drained.commit("T", 1).await;
    f.wait_until(|f| f.broker.context.broker.assignable_consumers("G") == ["other"]).await;
    assert!(drained.client.has_nothing_to_pop(false).await);
    let mut reconnected = Puller { client: f.client().await, group: "G" };
    assert_eq!(reconnected.pull("T", 1, 0).await, (vec![], 1));
    assert!(reconnected.client.has_nothing_to_pop(false).await);
    assert_eq!(other.collect("T", 1, 1).await, ["b"]);
    let undrain = GroupChange { undrain: drain.drain, ..GroupChange::new("G") };
    broker.consumer_groups().change_group(&undrain).await.unwrap();
    assert_eq!(broker.assignable_consumers("G").len(), 2);
    assert!(f.state.groups.get("G").unwrap().attributes.is_empty());
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn drain_ends_with_its_process_although_the_next_one_has_the_same_id() {
    let (f, _) = start_with(&["a"]).await;
    let mut old = Puller::push(&f, "G", "fixed", &[("T", "*")]).await;
    let drain = GroupChange { drain: vec!["fixed".into()], ..GroupChange::new("G") };
    f.broker.context.broker.consumer_groups().change_group(&drain).await.unwrap();
    f.wait_until(|f| f.broker.context.broker.drained_consumers("G") == ["fixed"]).await;
    assert_eq!(old.pull("T", 0, 0).await, (vec![], 0));
    drop(old);
    let mut new = Puller::push(&f, "G", "fixed", &[("T", "*")]).await;
    assert_eq!(new.collect("T", 0, 1).await, ["a"]);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pull_that_waits_in_a_lost_queue_defers_nothing() {
    let (f, mut producer) = start_with(&["paid"]).await;
    let mut old = Puller::push(&f, "G", "old", &[("T", "paid")]).await;
    let mut new = Puller::push(&f, "G", "new", &[("T", "paid || refund")]).await;
    let take_over = async {
        f.wait_until(|f| f.broker.context.broker.pull_service().held_count() == 1).await;
        assert_eq!(new.pull("T", 1, 0).await, (vec![], 1));
        producer.store(&["refund"]).await;
    };
    assert_eq!(tokio::join!(old.pull("T", 1, 8000), take_over).0, (vec![], 1));
    assert_eq!(new.pull("T", 1, 0).await, (vec!["refund".into()], 2));
    assert_eq!(f.state.deferred.count_of("G"), 0);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn end_of_a_queue_is_unwanted_once_it_is_pulled_and_its_last_matching_message_is_committed() {
    let (f, _producer) = start_with(&["paid", "new", "new"]).await;
    let broker = &f.broker.context.broker;
    let unwanted = || broker.unwanted_tail("G", "T", &broker.consume_progress().backlog("G", "T", 0));
    let mut consumer = Puller::join(&f, "G", "one", &[("T", "paid")]).await;
    consumer.commit("T", 1).await;
    assert_eq!(unwanted(), 0);
    consumer.pull("T", 3, 0).await;
    assert_eq!(unwanted(), 2);
    consumer.commit("T", 0).await;
    assert_eq!(unwanted(), 0);
    f.stop().await;
}

/// Starts a broker whose topic T is old, because its only message has expired.
pub(super) async fn start_with_old_topic() -> (Fixture, Client) {
    let (f, client) = start_with(&["expired"]).await;
    let broker = &f.broker.context.broker;
    let topic = raftmq_broker::state::Topic::clone(&f.state.topics.get("T").unwrap());
    let mut expiring = topic.clone();
    expiring.attributes.insert(raftmq_broker::state::RETENTION_MS.into(), "1000".into());
    store_topic(broker, expiring).await.unwrap();
    broker.retention().request_scan().unwrap();
    f.wait_until(|f| f.group.store().queue("T", 0).is_some_and(|queue| queue.min_offset() == 1)).await;
    store_topic(broker, topic).await.unwrap();
    (f, client)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn first_pop_in_an_old_topic_gets_all_that_has_arrived_since_the_subscription() {
    let (f, mut client) = start_with_old_topic().await;
    let _subscriber = Puller::join(&f, "G", "simple", &[("T", "*")]).await;
    let subscribed_ms = f.group.clock().now_ms();
    f.wait_until(|f| f.group.clock().now_ms() > subscribed_ms + 50).await;
    client.store(&["a", "b", "c"]).await;
    assert_eq!(bodies(&client.pop(PopHeader { init_mode: 1, ..pop_of(32) }).await), ["a", "b", "c"]);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reader_of_a_light_queue_waits_after_a_rollback_if_its_group_cannot_be_created() {
    const GROUP: &str = "%LMQ%shop";
    const QUEUE: &str = "%LMQ%till";
    let (f, mut producer) = start_with(&["plain"]).await;
    f.broker.change_settings(&[("autoCreateSubscriptionGroup", "false")]).await.unwrap();
    producer.call_ok(send_with(&format!("TAGS=refund;INNER_MULTI_DISPATCH={QUEUE};"), "refund")).await;
    let mut old = Puller::push(&f, GROUP, "old", &[(QUEUE, "paid")]).await;
    let new = Puller::push(&f, GROUP, "new", &[(QUEUE, "paid || refund")]).await;
    f.wait_until(|f| f.state.deployments.has(GROUP)).await;
    drop(new);
    f.wait_until(has_departed).await;
    assert_eq!(old.pull(QUEUE, 0, 0).await, (vec![], 0));
    let mut new = Puller::push(&f, GROUP, "new", &[(QUEUE, "paid || refund")]).await;
    assert_eq!(new.collect(QUEUE, 0, 1).await, ["refund"]);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retry_of_an_added_topic_waits_for_its_subscribers_on_a_broker_group_without_offsets_in_it() {
    let (f, mut producer) = start_with(&["before"]).await;
    let mut old = Puller::push(&f, "G", "old", &[("T", "*")]).await;
    let mut new = Puller::push(&f, "G", "new", &[("T", "*"), ("Added", "*")]).await;
    // A client sends this by itself if the broker group of the message does not take it back.
    let header = SendHeader { properties: "RETRY_TOPIC\u{1}Added\u{2}".into(), ..send_header("%RETRY%G") };
    producer.call_ok(Command::request(request::SEND_MESSAGE_V2, header.to_ext()).with_body("failed")).await;
    f.wait_until(|f| f.broker.context.broker.queues().offset_bounds("%RETRY%G", 0).1 == 1).await;
    assert_eq!(old.pull("%RETRY%G", 0, 0).await, (vec![], 1));
    old.commit("%RETRY%G", 1).await;
    drop(old);
    assert_eq!(new.collect("%RETRY%G", 1, 1).await, ["failed"]);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reader_of_dead_letters_neither_gets_nor_discards_the_retry_of_an_added_topic() {
    let (f, mut producer) = start_with(&["dead"]).await;
    let mut give_up = super::retries::send_back(&f, 0, "-1");
    give_up.ext.set("group", "other");
    producer.call_ok(give_up).await;
    let mut old = Puller::push(&f, "G", "old", &[("%DLQ%other", "*")]).await;
    let _new = Puller::push(&f, "G", "new", &[("%DLQ%other", "*"), ("Added", "*")]).await;
    f.wait_for_records("%DLQ%other", 0, 1).await;
    old.commit("%DLQ%other", 1).await;
    f.wait_until(|f| f.state.offsets.has_begun("G", "%DLQ%other")).await;
    let header = SendHeader { properties: "RETRY_TOPIC\u{1}Added\u{2}".into(), ..send_header("%RETRY%G") };
    producer.call_ok(Command::request(request::SEND_MESSAGE_V2, header.to_ext()).with_body("failed")).await;
    let broker = &f.broker.context.broker;
    f.wait_until(|_| broker.queues().offset_bounds("%RETRY%G", 0).1 == 1).await;
    assert_eq!(old.pull("%RETRY%G", 0, 0).await, (vec![], 1));
    old.commit("%RETRY%G", 1).await;
    f.wait_until(|f| f.state.deferred.count_of("G") == 1).await;
    assert_eq!(broker.resets().discard_deferred("G", Some("%DLQ%other")).await.unwrap(), 0);
    assert_eq!(broker.resets().discard_deferred("G", Some("Added")).await.unwrap(), 1);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reset_in_a_dead_letter_topic_skips_its_due_and_waiting_retries_and_no_others() {
    let (f, mut client) = start_with(&["a", "b"]).await;
    let mut reader = Puller::push(&f, "G", "reader", &[("%DLQ%one", "*"), ("%DLQ%two", "*")]).await;
    for (offset, owner) in [(0, "one"), (1, "two")] {
        let mut give_up = super::retries::send_back(&f, offset, "-1");
        give_up.ext.set("group", owner);
        client.call_ok(give_up).await;
        let topic = format!("%DLQ%{owner}");
        let dead = f.wait_for_records(&topic, 0, 1).await.view().physical_offset();
        for level in ["1", "18"] {
            let mut retry = super::retries::send_back(&f, offset, level);
            retry.ext.set("offset", &dead.to_string());
            retry.ext.set("maxReconsumeTimes", "16");
            client.call_ok(retry).await;
        }
        reader.commit(&topic, 1).await;
    }
    let broker = &f.broker.context.broker;
    f.wait_for_records("SCHEDULE_TOPIC_XXXX", 17, 2).await;
    f.wait_until(|f| f.state.delay.next_offset_of_level(1) == 2).await;
    f.wait_for_records("%RETRY%G", 0, 2).await;
    let owed = || {
        let count = |topic| broker.count_sent_back(GroupTopic { group: "G", topic }).unwrap();
        ["%DLQ%one", "%DLQ%two", "T"].map(count)
    };
    assert_eq!(owed(), [2, 2, 0]);
    let topic = f.state.topics.get("%DLQ%two").unwrap();
    broker.resets().reset_group_offsets("G", &topic, None, OffsetTarget::End, true).await.unwrap();
    // The reset has copied the other topic's due retry to the end of the queue.
    broker.replica().wait_until_visible().await;
    assert_eq!(owed(), [2, 0, 0]);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn resent_dead_letter_of_a_dead_letter_waits_for_a_subscriber_of_the_topic_in_which_it_was_read() {
    let (f, mut client) = start_with(&["a"]).await;
    let mut old = Puller::push(&f, "G", "old", &[("T", "*"), ("%DLQ%one", "*")]).await;
    let mut new = Puller::push(&f, "G", "new", &[("T", "*"), ("%DLQ%two", "*")]).await;
    let mut give_up = super::retries::send_back(&f, 0, "-1");
    give_up.ext.set("group", "two");
    client.call_ok(give_up).await;
    let mut give_up = super::retries::send_back(&f, 0, "-1");
    give_up
        .ext
        .set("offset", &f.wait_for_records("%DLQ%two", 0, 1).await.view().physical_offset().to_string());
    client.call_ok(give_up).await;
    resend_dead_letter(&f, 1).await;
    f.wait_for_records("%RETRY%G", 0, 1).await;
    assert_eq!(old.pull("%RETRY%G", 0, 0).await, (vec![], 1));
    old.commit("%RETRY%G", 1).await;
    drop(old);
    assert_eq!(new.collect("%RETRY%G", 1, 1).await, ["a"]);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deferred_retry_of_a_topic_on_another_broker_group_outlasts_a_rollback() {
    let (f, mut producer) = start_with(&["before"]).await;
    let added = [("T", "*"), ("Elsewhere", "*")];
    let mut old = Puller::push(&f, "G", "old", &[("T", "*")]).await;
    let new = Puller::push(&f, "G", "new", &added).await;
    let header =
        SendHeader { properties: "RETRY_TOPIC\u{1}Elsewhere\u{2}".into(), ..send_header("%RETRY%G") };
    producer.call_ok(Command::request(request::SEND_MESSAGE_V2, header.to_ext()).with_body("failed")).await;
    let stored = |f: &Fixture| f.broker.context.broker.queues().offset_bounds("%RETRY%G", 0).1;
    f.wait_until(|f| stored(f) == 1).await;
    assert_eq!(old.pull("%RETRY%G", 0, 0).await, (vec![], 1));
    old.commit("%RETRY%G", 1).await;
    drop(new);
    // The deploy task looks at the deferred retry meanwhile.
    tokio::time::sleep(Duration::from_secs(3)).await;
    assert_eq!((stored(&f), f.state.deferred.count_of("G")), (1, 1));
    drop(old);
    assert_eq!(Puller::push(&f, "G", "fixed", &added).await.collect("%RETRY%G", 1, 1).await, ["failed"]);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deferred_retry_arrives_although_it_names_a_topic_that_its_group_has_never_read() {
    let (f, mut producer) = start_with(&["before"]).await;
    let mut consumer = Puller::push(&f, "G", "old", &[("Other", "*")]).await;
    // A client that stores a retry by itself can name any topic.
    let header = SendHeader { properties: "RETRY_TOPIC\u{1}T\u{2}".into(), ..send_header("%RETRY%G") };
    producer.call_ok(Command::request(request::SEND_MESSAGE_V2, header.to_ext()).with_body("failed")).await;
    assert_eq!(consumer.collect("%RETRY%G", 0, 1).await, ["failed"]);
    let position = f.group.store().queue("%RETRY%G", 0).unwrap().get(0).unwrap().physical_offset;
    let send_back = SendBack {
        group: "G",
        offset: position.cast_signed(),
        delay_level: 0,
        max_reconsume_times: None,
        needs_subscribed_topic: false,
    };
    f.broker.context.broker.defer_failed_message(&send_back).await.unwrap();
    consumer.commit("%RETRY%G", 1).await;
    assert_eq!(consumer.collect("%RETRY%G", 1, 1).await, ["failed"]);
    f.stop().await;
}

/// Lets the consumer group "other" give up the first message.
async fn make_dead_letter_of_other(f: &Fixture, client: &mut Client) {
    let mut give_up = super::retries::send_back(f, 0, "-1");
    give_up.ext.set("group", "other");
    client.call_ok(give_up).await;
    f.wait_for_records("%DLQ%other", 0, 1).await;
}

/// Waits until the consumer group has `count` dead letters, and resends the last.
async fn resend_dead_letter(f: &Fixture, count: u64) {
    let dead = f.wait_for_records("%DLQ%G", 0, count).await;
    let broker = &f.broker.context.broker;
    let mut copy = RecordBuffer::default();
    assert!(broker.send_encoder().resend("G", &dead.view(), &mut copy).is_ok());
    broker.replica().store_messages(copy.bytes, 1).await.unwrap();
}

/// Stores a retry as a client does whose send-back has failed.
async fn store_retry(client: &mut Client, properties: &str, body: &'static str) {
    let properties = properties.replace('=', "\u{1}").replace(';', "\u{2}");
    let header = SendHeader { properties: properties.into(), ..send_header("%RETRY%G") };
    client.call_ok(Command::request(request::SEND_MESSAGE_V2, header.to_ext()).with_body(body)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reader_of_dead_letters_or_light_queues_gets_its_own_retries_but_none_of_a_dropped_topic() {
    for (source, mark) in
        [("%DLQ%other", "DLQ_ORIGIN_TOPIC=T;"), ("%LMQ%lamp", "INNER_MULTI_DISPATCH=%LMQ%lamp;")]
    {
        let (f, mut client) = start_with(&["a"]).await;
        let mut old = Puller::push(&f, "G", "old", &[(source, "*")]).await;
        old.commit("T", 1).await;
        f.wait_until(|f| f.state.offsets.has_begun("G", "T")).await;
        store_retry(&mut client, "RETRY_TOPIC=T;", "dropped").await;
        store_retry(&mut client, &format!("RETRY_TOPIC=T;{mark}"), "own").await;
        f.wait_for_records("%RETRY%G", 0, 2).await;
        assert_eq!(old.pull("%RETRY%G", 0, 0).await, (vec!["own".into()], 2), "{source}");
        f.wait_until(|f| f.state.deferred.count_of("G") == 1).await;
        f.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dead_letter_that_a_client_stores_names_its_topic_and_the_one_in_which_it_was_read() {
    let (f, mut client) = start_with(&[]).await;
    let header = SendHeader {
        properties: "RETRY_TOPIC\u{1}T\u{2}__DEAD_IN\u{1}%DLQ%other\u{2}".into(),
        reconsume_times: 99,
        ..send_header("%RETRY%G")
    };
    client.call_ok(Command::request(request::SEND_MESSAGE_V2, header.to_ext()).with_body("failed")).await;
    let dead = f.wait_for_records("%DLQ%G", 0, 1).await;
    let origin = ["__DEAD_IN", "__READ_FROM"].map(|name| dead.view().property(name));
    assert_eq!(origin, [Some("%DLQ%G"), Some("%DLQ%other")]);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retry_of_a_topic_that_only_another_broker_group_has_waits_for_its_subscribers() {
    let (other, _) = start_with(&["a"]).await;
    Puller::push(&other, "G", "new", &[("T", "*")]).await.commit("T", 1).await;
    other.wait_until(|other| other.state.offsets.has_begun("G", "T")).await;
    let mut list = raftmq_broker::ReaderList::default();
    list.merge(other.broker.context.broker.consumer_report(&list.digests()).unwrap().readers);
    let (f, mut client) = start_with(&[]).await;
    let broker = &f.broker.context.broker;
    broker.delete_topic(raftmq_broker::retain::deletion::TopicDeletion::new("T").unwrap()).await.unwrap();
    let readers = raftmq_broker::OtherReaders { broker: "other".into(), list, since: 0, is_complete: true };
    broker.await_readers(vec![readers]).await.unwrap();
    let mut old = Puller::push(&f, "G", "old", &[("Kept", "*")]).await;
    store_retry(&mut client, "RETRY_TOPIC=T;", "dropped").await;
    store_retry(&mut client, "RETRY_TOPIC=Unknown;", "forwarded").await;
    f.wait_for_records("%RETRY%G", 0, 2).await;
    assert_eq!(old.pull("%RETRY%G", 0, 0).await, (vec!["forwarded".into()], 2));
    old.commit("%RETRY%G", 2).await;
    drop(old);
    assert_eq!(
        Puller::push(&f, "G", "new", &[("T", "*")]).await.collect("%RETRY%G", 2, 1).await,
        ["dropped"]
    );
    other.stop().await;
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dead_letter_that_its_own_group_has_failed_again_is_resent_to_the_consumers_of_its_first_topic() {
    let (f, mut client) = start_with(&["a"]).await;
    let mut consumer = Puller::push(&f, "G", "one", &[("T", "*")]).await;
    client.call_ok(super::retries::send_back(&f, 0, "-1")).await;
    let mut again = super::retries::send_back(&f, 0, "-1");
    again.ext.set("offset", &f.wait_for_records("%DLQ%G", 0, 1).await.view().physical_offset().to_string());
    client.call_ok(again).await;
    consumer.commit("%DLQ%G", 1).await;
    f.wait_until(|f| f.state.offsets.has_begun("G", "%DLQ%G")).await;
    let dead = f.wait_for_records("%DLQ%G", 0, 2).await;
    assert_eq!(dead.view().failed_in(), Some("%DLQ%G"));
    resend_dead_letter(&f, 2).await;
    f.wait_for_records("%RETRY%G", 0, 1).await;
    assert_eq!(consumer.pull("%RETRY%G", 0, 0).await.0, ["a"]);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn old_version_gets_no_retry_from_a_light_queue_or_from_dead_letters_that_only_the_new_one_reads() {
    for (source, mark) in
        [("%DLQ%other", "DLQ_ORIGIN_TOPIC=T;"), ("%LMQ%lamp", "INNER_MULTI_DISPATCH=%LMQ%lamp;")]
    {
        let (f, mut client) = start_with(&[]).await;
        let mut old = Puller::push(&f, "G", "old", &[("%LMQ%door", "*")]).await;
        let mut new = Puller::push(&f, "G", "new", &[(source, "*")]).await;
        store_retry(&mut client, &format!("RETRY_TOPIC=T;{mark}"), "failed").await;
        f.wait_for_records("%RETRY%G", 0, 1).await;
        assert_eq!(old.pull("%RETRY%G", 0, 0).await, (vec![], 1), "{source}");
        old.commit("%RETRY%G", 1).await;
        drop(old);
        assert_eq!(new.collect("%RETRY%G", 1, 1).await, ["failed"], "{source}");
        f.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn resent_dead_letter_reaches_a_reader_of_dead_letters_only_if_it_was_read_as_one() {
    let (f, mut client) = start_with(&["a"]).await;
    let mut reader = Puller::push(&f, "G", "reader", &[("%DLQ%other", "*")]).await;
    reader.commit("T", 1).await;
    f.wait_until(|f| f.state.offsets.has_begun("G", "T")).await;
    for (count, mark, body) in [(1, "", "dropped"), (2, "__DEAD_IN\u{1}%DLQ%other\u{2}", "own")] {
        let properties = format!("RETRY_TOPIC\u{1}T\u{2}{mark}").into();
        let header = SendHeader { properties, reconsume_times: 99, ..send_header("%RETRY%G") };
        client.call_ok(Command::request(request::SEND_MESSAGE_V2, header.to_ext()).with_body(body)).await;
        resend_dead_letter(&f, count).await;
    }
    f.wait_for_records("%RETRY%G", 0, 2).await;
    assert_eq!(reader.pull("%RETRY%G", 0, 0).await, (vec!["own".into()], 2));
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ended_lane_hands_over_a_retry_of_a_dead_letter_that_its_client_has_stored() {
    use raftmq_broker::state::delivery_attributes::{LANE_BASE, LANE_ENDED, LANE_RULE};
    let (f, mut client) = start_with(&[]).await;
    let mut stable = Puller::push(&f, "G", "stable", &[("%DLQ%other", "*")]).await;
    change(&f, "L", &[(LANE_BASE, "G"), (LANE_RULE, "100%")]).await.unwrap();
    let properties = "RETRY_TOPIC\u{1}T\u{2}DLQ_ORIGIN_TOPIC\u{1}T\u{2}".into();
    let header = SendHeader { properties, ..send_header("%RETRY%L") };
    client.call_ok(Command::request(request::SEND_MESSAGE_V2, header.to_ext()).with_body("failed")).await;
    change(&f, "L", &[(LANE_ENDED, "true")]).await.unwrap();
    assert_eq!(stable.collect("%RETRY%G", 0, 1).await, ["failed"]);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn old_version_gets_no_retry_of_other_dead_letters_or_with_a_tag_that_it_does_not_read() {
    let (f, mut client) = start_with(&[]).await;
    let mut old = Puller::push(&f, "G", "old", &[("%DLQ%one", "*"), ("%LMQ%lamp", "on")]).await;
    let mut new = Puller::push(&f, "G", "new", &[("%DLQ%two", "*"), ("%LMQ%lamp", "on || off")]).await;
    store_retry(&mut client, "RETRY_TOPIC=T;DLQ_ORIGIN_TOPIC=T;__DEAD_IN=%DLQ%two;", "dead").await;
    store_retry(&mut client, "RETRY_TOPIC=T;TAGS=off;INNER_MULTI_DISPATCH=%LMQ%lamp;", "off").await;
    f.wait_for_records("%RETRY%G", 0, 2).await;
    assert_eq!(old.pull("%RETRY%G", 0, 0).await, (vec![], 2));
    old.commit("%RETRY%G", 2).await;
    drop(old);
    assert_eq!(new.collect("%RETRY%G", 2, 2).await, ["dead", "off"]);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dead_letter_that_a_tool_of_its_group_sends_back_reaches_the_consumers_of_its_first_topic() {
    let (f, mut client) = start_with(&["a"]).await;
    let mut consumer = Puller::push(&f, "G", "one", &[("T", "*")]).await;
    client.call_ok(super::retries::send_back(&f, 0, "-1")).await;
    f.wait_for_records("%DLQ%G", 0, 1).await;
    consumer.commit("%DLQ%G", 1).await;
    f.wait_until(|f| f.state.offsets.has_begun("G", "%DLQ%G")).await;
    store_retry(&mut client, "RETRY_TOPIC=T;__DEAD_IN=%DLQ%G;", "again").await;
    f.wait_for_records("%RETRY%G", 0, 1).await;
    assert_eq!(consumer.pull("%RETRY%G", 0, 0).await.0, ["again"]);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dead_letter_of_another_group_that_a_tool_sends_as_a_retry_reaches_a_consumer_that_pops() {
    let (f, mut client) = start_with(&["a"]).await;
    make_dead_letter_of_other(&f, &mut client).await;
    let held = client.pop(pop_of(1)).await;
    client.call_ok(held[0].acknowledgement()).await;
    store_retry(&mut client, "RETRY_TOPIC=T;__DEAD_IN=%DLQ%other;", "again").await;
    assert_eq!(bodies(&client.pop(PopHeader { poll_time: 9000, ..pop_of(1) }).await), ["again"]);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn forwarded_dead_letter_that_dies_again_is_resent_to_a_consumer_that_pops() {
    let (f, mut client) = start_with(&["a"]).await;
    make_dead_letter_of_other(&f, &mut client).await;
    let held = client.pop(pop_of(1)).await;
    client.call_ok(held[0].acknowledgement()).await;
    let properties = "RETRY_TOPIC\u{1}T\u{2}__DEAD_IN\u{1}%DLQ%other\u{2}".into();
    let header = SendHeader { properties, reconsume_times: 99, ..send_header("%RETRY%G") };
    client.call_ok(Command::request(request::SEND_MESSAGE_V2, header.to_ext()).with_body("again")).await;
    resend_dead_letter(&f, 1).await;
    assert_eq!(bodies(&client.pop(PopHeader { poll_time: 9000, ..pop_of(1) }).await), ["again"]);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retry_of_dead_letters_on_another_broker_group_is_not_popped_with_its_first_topic() {
    let (other, mut client) = start_with(&["a"]).await;
    make_dead_letter_of_other(&other, &mut client).await;
    Puller::push(&other, "G", "reader", &[("%DLQ%other", "*")]).await.commit("%DLQ%other", 1).await;
    other.wait_until(|other| other.state.offsets.has_begun("G", "%DLQ%other")).await;
    let mut list = raftmq_broker::ReaderList::default();
    list.merge(other.broker.context.broker.consumer_report(&list.digests()).unwrap().readers);
    let (f, mut client) = start_with(&["a"]).await;
    let readers = raftmq_broker::OtherReaders { broker: "other".into(), list, since: 0, is_complete: true };
    f.broker.context.broker.await_readers(vec![readers]).await.unwrap();
    let held = client.pop(pop_of(1)).await;
    client.call_ok(held[0].acknowledgement()).await;
    store_retry(&mut client, "RETRY_TOPIC=T;__DEAD_IN=%DLQ%other;", "failed").await;
    store_retry(&mut client, "RETRY_TOPIC=T;", "own").await;
    f.wait_for_records("%RETRY%G", 0, 2).await;
    assert_eq!(bodies(&client.pop(PopHeader { poll_time: 9000, ..pop_of(2) }).await), ["own"]);
    f.wait_until(|f| f.state.deferred.count_of("G") == 1).await;
    other.stop().await;
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retry_that_was_about_to_go_to_another_broker_group_is_pulled_once_the_pops_there_have_ended() {
    use raftmq_broker::leader::{Entry, Leadership};
    use raftmq_broker::state::delivery_attributes::{LANE_BASE, LANE_RULE};
    use raftmq_broker::state::{Record, RecordCommand, Records, Scope, SubjectKind};
    let (f, mut client) = start_with(&["a"]).await;
    let broker = &f.broker.context.broker;
    let records = ["own", "other"].map(|name| Record {
        version: 1,
        subject: SubjectKind::Broker.named(name),
        field: "service".into(),
        scope: Scope::NONE,
        value: vec![1],
    });
    let roster = RecordCommand::Merge { records: records.into(), are_applied: true };
    let entry = Entry::command::<Records>(raftmq_raft::Purpose::Ordinary, &roster).unwrap();
    Leadership::current(broker.replica()).unwrap().write(entry).in_time().await.unwrap();
    change(&f, "G", &[]).await.unwrap();
    change(&f, "L", &[(LANE_BASE, "G"), (LANE_RULE, "50%")]).await.unwrap();
    let popped = ["G", "L"].map(|group| (group.to_owned(), ["Far".to_owned()].into()));
    broker.retries().set_popped_elsewhere([("other".to_owned(), popped.into())].into());
    for group in ["G", "L"] {
        broker.consumer_groups().create_retry_topic(group).await.unwrap();
        let retries = format!("%RETRY%{group}");
        let header = SendHeader { properties: "RETRY_TOPIC\u{1}Far\u{2}".into(), ..send_header(&retries) };
        client.call_ok(Command::request(request::SEND_MESSAGE_V2, header.to_ext()).with_body(group)).await;
    }
    f.wait_until(|_| broker.retries().stray_pairs().len() == 2).await;
    broker.retries().set_popped_elsewhere([].into());
    for group in ["G", "L"] {
        let mut puller = Puller::push(&f, group, group, &[("Far", "*")]).await;
        assert_eq!(puller.collect(&format!("%RETRY%{group}"), 1, 1).await, [group]);
    }
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retries_of_another_broker_group_are_refused_while_their_topic_cannot_be_read() {
    use raftmq_broker::state::{Topic, perm};
    let (f, mut client) = start_with(&["a"]).await;
    assert_eq!(bodies(&client.pop(pop_of(1)).await), ["a"]);
    store_retry(&mut client, "RETRY_TOPIC=T;", "stray").await;
    let stray = f.wait_for_records("%RETRY%G_T", 0, 1).await;
    let broker = &f.broker.context.broker;
    let pair = raftmq_broker::consume::owed::StrayPair { group: "G".into(), topic: "T".into() };
    for (bits, is_taken) in [(perm::WRITE, false), (perm::READ, true)] {
        let topic = Topic { perm: bits, ..Topic::clone(&f.state.topics.get("T").unwrap()) };
        crate::tests::changes::store_topic(broker, topic).await.unwrap();
        assert_eq!(broker.retries().take_strays(&pair, &[stray.view()]).await.is_ok(), is_taken);
    }
    f.wait_for_records("%RETRY%G_T", 0, 2).await;
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn forwarded_dead_letter_waits_for_a_consumer_of_its_first_topic_while_another_topic_is_popped() {
    let (f, mut client) = start_with(&["a"]).await;
    make_dead_letter_of_other(&f, &mut client).await;
    client.call_ok(send("Later", "b")).await;
    client.pop(pop_of(1)).await;
    store_retry(&mut client, "RETRY_TOPIC=Later;__DEAD_IN=%DLQ%other;", "again").await;
    f.wait_for_records("%RETRY%G_Later", 0, 1).await;
    // This one dies again, and is resent.
    let properties = "RETRY_TOPIC\u{1}Later\u{2}__DEAD_IN\u{1}%DLQ%other\u{2}".into();
    let header = SendHeader { properties, reconsume_times: 99, ..send_header("%RETRY%G") };
    client.call_ok(Command::request(request::SEND_MESSAGE_V2, header.to_ext()).with_body("again")).await;
    resend_dead_letter(&f, 1).await;
    client.pop(pop_of(1)).await;
    f.wait_for_records("%RETRY%G_Later", 0, 2).await;
    f.stop().await;
}
