//! Tests that retries follow their group, count as its lag, and end with it.

use raftmq_broker::consume::owed::ConsumeState;
use raftmq_broker::consume::resets::OffsetTarget;
use raftmq_remoting::body::ConsumerRunningInfo;
use raftmq_remoting::command::language;

use super::*;

fn request_with(code: i32, fields: &[(&str, &str)]) -> Command {
    Command::request(code, fields.iter().copied().collect())
}

fn lag(f: &Fixture, group: &str) -> u64 {
    let lags = raftmq_broker::observe::lag::consumer_lags(&f.broker.context.replica);
    lags.iter().filter(|lag| lag.group == group).map(|lag| lag.messages).sum()
}

fn position(f: &Fixture, offset: u64) -> u64 {
    f.group.store().queue("T", 0).unwrap().get(offset).unwrap().physical_offset
}

fn consume_state(f: &Fixture, offset: u64) -> ConsumeState {
    let broker = &f.broker.context.broker;
    let stored = f.group.store().record_at(position(f, offset)).unwrap();
    let message = raftmq_message::RecordView::parse(&stored).unwrap();
    broker.consume_state_of("G", &message).unwrap()
}

fn commit(offset: &str) -> Command {
    let fields = [("consumerGroup", "G"), ("topic", "T"), ("queueId", "0"), ("commitOffset", offset)];
    request_with(request::UPDATE_CONSUMER_OFFSET, &fields)
}

pub(super) fn send_back(f: &Fixture, offset: u64, level: &str) -> Command {
    let fields = [("group", "G"), ("offset", &position(f, offset).to_string()), ("delayLevel", level)];
    request_with(request::CONSUMER_SEND_MSG_BACK, &fields)
}

async fn fail_next(f: &Fixture, client: &mut Client) {
    let held = client.pop(pop_of(1)).await;
    client.call_ok(held[0].release()).await;
    f.wait_until(|f| f.state.pops.count() == 0).await;
    f.broker.context.replica.wait_until_visible().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lag_and_state_follow_a_message_to_the_dead_letters() {
    let (f, mut client) = start_with(&["a", "b"]).await;
    assert_eq!(consume_state(&f, 0), ConsumeState::Ready);
    let held = client.pop(pop_of(2)).await;
    client.call_ok(held[1].acknowledgement()).await;
    assert_eq!(
        (lag(&f, "G"), consume_state(&f, 0), consume_state(&f, 1)),
        (1, ConsumeState::InFlight, ConsumeState::Passed)
    );
    client.call_ok(held[0].release()).await;
    f.wait_until(|f| (lag(f, "G"), consume_state(f, 0)) == (1, ConsumeState::Retrying)).await;
    fail_next(&f, &mut client).await;
    assert_eq!((lag(&f, "G"), consume_state(&f, 0)), (0, ConsumeState::Dead));
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commit_ends_the_leases_below_it() {
    let (f, mut client) = start_with(&["a", "b", "c"]).await;
    let held = client.pop(pop_of(3)).await;
    client.call_ok(commit("2")).await;
    assert_eq!(f.state.pops.count(), 1);
    client.call_ok(held[2].acknowledgement()).await;
    assert_eq!(f.state.offsets.get("G", "T", 0), Some(3));
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn message_that_was_sent_back_reaches_a_consumer_that_pops() {
    let (f, mut client) = start_with(&["a"]).await;
    client.call_ok(send_back(&f, 0, "1")).await;
    client.call_ok(commit("1")).await;
    assert!(client.has_nothing_to_pop(false).await);
    f.wait_until(|f| f.state.offsets.get("G", "%RETRY%G", 0) == Some(1)).await;
    let held = client.pop(pop_of(1)).await;
    assert_eq!((bodies(&held), held[0].reconsume_times, lag(&f, "G")), (vec!["a"], 1, 1));
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn group_with_the_name_of_a_pair_neither_gets_nor_deletes_its_retries() {
    let (f, mut client) = start_with(&["a"]).await;
    fail_next(&f, &mut client).await;
    let deletion = || request_with(request::DELETE_TOPIC_IN_BROKER, &[("topic", "%RETRY%G_T")]);
    assert!(client.call(deletion()).await.remark.unwrap().contains("retries of the consumer group G"));
    let mut other = pull("%RETRY%G_T", 0, 0, "*");
    other.ext.set("consumerGroup", "G_T");
    assert!(client.call(other).await.body.is_empty());
    assert_eq!(lag(&f, "G_T"), 0);
    f.wait_until(|f| f.state.offsets.get("G", "%RETRY%G_T", 0) == Some(1)).await;
    client.call_ok(deletion()).await;

    let mut held = client.pop(pop_of(1)).await;
    assert_eq!(bodies(&held), ["a"]);
    held[0].ack.topic = "%RETRY%G_T".into();
    client.call_ok(held[0].acknowledgement()).await;
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retries_of_both_kinds_end_with_the_backlog_and_with_the_group() {
    let skip = [("group", "G"), ("topic", "T"), ("timestamp", "-1"), ("isForce", "true")];
    let deletion = [("groupName", "G"), ("cleanOffset", "true")];
    for end in [
        request_with(request::INVOKE_BROKER_TO_RESET_OFFSET, &skip),
        request_with(request::DELETE_SUBSCRIPTIONGROUP, &deletion),
    ] {
        let (f, mut client) = start_with(&["popped", "due", "waiting"]).await;
        fail_next(&f, &mut client).await;
        // This pull keeps the due retry in the queue for pulls.
        client.call_ok(send_back(&f, 1, "1")).await;
        client.call_ok(pull("%RETRY%G", 0, 30_000, "*")).await;
        for request in [send_back(&f, 2, "18"), commit("3")] {
            client.call_ok(request).await;
        }
        f.wait_until(|f| {
            (lag(f, "G"), [0, 1, 2].map(|at| consume_state(f, at))) == (2, [ConsumeState::Retrying; 3])
        })
        .await;
        let pair = raftmq_broker::queue::retry_queues::GroupTopic { group: "G", topic: "T" };
        assert_eq!(f.broker.context.broker.count_sent_back(pair).unwrap(), 2);
        client.call_ok(end).await;
        client
            .call_ok(put_group(&SubscriptionGroupConfig { group_name: "G".into(), ..Default::default() }))
            .await;
        client.call_ok(commit("3")).await;
        assert!(client.has_nothing_to_pop(false).await);
        assert_eq!((lag(&f, "G"), [0, 1, 2].map(|at| consume_state(&f, at))), (0, [ConsumeState::Passed; 3]));
        f.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_that_wait_behind_a_failed_one_keep_their_attempts() {
    let (f, mut client) = start_with(&["a", "b", "c"]).await;
    for (expected, consumed) in
        [(&["a", "b", "c"][..], 0), (&["a", "b", "c"], 1), (&["b", "c"], 1), (&["c"], 1)]
    {
        let held = client.pop(PopHeader { order: true, ..pop_of(3) }).await;
        assert_eq!(bodies(&held), expected);
        for (at, held) in held.iter().enumerate() {
            client.call_ok(if at < consumed { held.acknowledgement() } else { held.release() }).await;
        }
    }
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn consumer_that_pulls_neither_shares_an_orderly_queue_nor_undoes_acknowledgements() {
    let (f, mut client) = start_with(&["a"]).await;
    let locks = f.broker.context.broker.locks();
    let holder = raftmq_broker::clients::locks::LockHolder { group: "G", client_id: "puller" };
    locks.lock(holder, vec![("T".into(), 0)]).await.unwrap();
    assert!(client.has_nothing_to_pop(true).await);
    f.wait_until(|f| f.state.offsets.get("G", "T", 0).is_some()).await;
    client.call_ok(pull("T", 0, 20_000, "*")).await;
    locks.unlock(holder, vec![("T".into(), 0)]).await.unwrap();
    let held = client.pop(PopHeader { order: true, ..pop_of(1) }).await;
    assert_eq!(locks.lock(holder, vec![("T".into(), 0)]).await, Ok(Vec::new()));
    client.call_ok(held[0].acknowledgement()).await;
    assert!(
        client.call(commit("0")).await.remark.unwrap().contains("reset the offsets of the consumer group")
    );
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reader_of_dead_letters_pops_what_it_has_sent_back() {
    let (f, mut client) = start_with(&["a"]).await;
    client
        .call_ok(put_group(&SubscriptionGroupConfig { group_name: "G".into(), ..Default::default() }))
        .await;
    let mut give_up = send_back(&f, 0, "-1");
    give_up.ext.set("group", "other");
    client.call_ok(give_up).await;
    let of_dead_letters = || PopHeader { topic: "%DLQ%other".into(), ..pop_of(1) };
    let held = client.pop(of_dead_letters()).await;
    let mut retry = send_back(&f, 0, "1");
    retry.ext.set(
        "offset",
        &f.group.store().queue("%DLQ%other", 0).unwrap().get(0).unwrap().physical_offset.to_string(),
    );
    client.call_ok(retry).await;
    client.call_ok(held[0].acknowledgement()).await;
    assert_eq!(bodies(&client.pop(of_dead_letters()).await), ["a"]);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pair_and_group_with_one_name_inherit_nothing_from_each_other() {
    let (f, mut client) = start_with(&["a"]).await;
    let mut retry = send_back(&f, 0, "1");
    retry.ext.set("group", "G_T");
    client.call_ok(retry).await;
    client.call_ok(request_with(request::DELETE_SUBSCRIPTIONGROUP, &[("groupName", "G_T")])).await;
    client.call_ok(request_with(request::DELETE_TOPIC_IN_BROKER, &[("topic", "%RETRY%G_T")])).await;
    fail_next(&f, &mut client).await;
    f.wait_until(|f| f.state.delay.next_offset_of_level(1) == 1).await;
    let broker = &f.broker.context.broker;
    broker.replica().wait_until_visible().await;
    let queue = client.pop(pop_of(1)).await.remove(0).ack.topic;
    assert_eq!(broker.queues().offset_bounds(&queue, 0), (0, 1));

    store_topic(broker, raftmq_broker::state::Topic::new(&queue, 1, 0)).await.unwrap();
    broker.consumer_groups().create_group(queue.strip_prefix("%RETRY%").unwrap()).await.unwrap();
    assert_eq!(f.state.topics.get(&queue).unwrap().perm, 6);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn offset_from_a_deleted_queue_hides_no_message() {
    let (f, mut client) = start_with(&["a"]).await;
    client.call_ok(commit("5")).await;
    assert_eq!(bodies(&client.pop(pop_of(1)).await), ["a"]);
    client.call_ok(send_back(&f, 0, "18")).await;
    client.store(&[]).await;
    let mut stale = commit("5");
    stale.ext.set("topic", "%RETRY%G");
    client.call_ok(stale).await;
    assert_eq!(f.state.offsets.get("G", "%RETRY%G", 0), Some(0));
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn last_commit_of_a_consumer_that_pulled_undoes_no_reset() {
    let (f, mut client) = start_with(&["a", "b"]).await;
    client.call_ok(commit("2")).await;
    client.call_ok(pull("T", 0, 20_000, "*")).await;
    let reset = [("group", "G"), ("topic", "T"), ("timestamp", "0"), ("isForce", "true")];
    client.call_ok(request_with(request::INVOKE_BROKER_TO_RESET_OFFSET, &reset)).await;
    assert_eq!(bodies(&client.pop(pop_of(1)).await), ["a"]);
    assert!(client.call(commit("2")).await.remark.unwrap().contains("was reset"));
    assert_eq!(bodies(&client.pop(pop_of(1)).await), ["b"]);
    f.stop().await;
}

/// Pops as Java's push consumer with this limit of retries. A consumer without a limit has not registered yet.
async fn pop_as_java(client: &mut Client, limit: Option<&str>) -> Vec<Held> {
    let mode = MessageRequestMode {
        topic: "T".into(),
        consumer_group: "G".into(),
        mode: "POP".into(),
        pop_share_queue_num: -1,
    };
    let set_mode = request_with(request::SET_MESSAGE_REQUEST_MODE, &[]);
    client.call_ok(set_mode.with_body(fastjson::to_vec(&mode).unwrap())).await;
    let pop =
        Command { language: language::JAVA, ..Command::request(request::POP_MESSAGE, pop_of(1).to_ext()) };
    if let Some(limit) = limit {
        assert_eq!(
            client.call_for_code(heartbeat("c", consumer("G", &[("T", "*", 1)]))).await,
            response::SUCCESS
        );
        client.write([pop]).await;
        let question = client.next_request().await;
        let properties = [("maxReconsumeTimes".to_owned(), limit.to_owned())].into();
        let info = ConsumerRunningInfo { properties, ..Default::default() }.to_json().unwrap();
        client.reply(&Command::response_to(&question, response::SUCCESS).with_body(info)).await;
    } else {
        client.write([pop]).await;
    }
    client.read_popped().await
}

/// Returns true if Java's client would take the message for an old one. The messages of these tests were born in 1970.
fn looks_old(f: &Fixture, held: &Held) -> bool {
    f.group.clock().now_ms() - held.born_ms > 4 * 3_600_000
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retry_that_java_would_discard_looks_younger_or_becomes_a_dead_letter() {
    for (limit, shown) in [
        (Some("0"), None),
        (Some("1"), Some((1, false))),
        (Some("-1"), Some((1, true))),
        (None, Some((0, false))),
    ] {
        let (f, mut client) = start_with(&["a"]).await;
        fail_next(&f, &mut client).await;
        let held = pop_as_java(&mut client, limit).await;
        assert_eq!(held.first().map(|held| (held.reconsume_times, looks_old(&f, held))), shown, "{limit:?}");
        if let Some(held) = held.first() {
            client.write([held.release()]).await;
        }
        f.wait_until(|f| (lag(f, "G"), consume_state(f, 0)) == (0, ConsumeState::Dead)).await;
        f.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn old_message_looks_younger_only_to_a_java_consumer_without_retries() {
    for (limit, is_old) in [("0", false), ("1", true)] {
        let (f, mut client) = start_with(&["a"]).await;
        let held = pop_as_java(&mut client, Some(limit)).await;
        assert_eq!((held[0].reconsume_times, looks_old(&f, &held[0])), (0, is_old));
        f.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reset_by_a_tool_skips_retries_only_with_the_present_time() {
    for (age_ms, retries) in [(30_000, 1), (0, 0)] {
        let (f, mut client) = start_with(&["a"]).await;
        fail_next(&f, &mut client).await;
        let stored_ms = f.group.clock().now_ms();
        f.wait_until(|f| f.group.clock().now_ms() > stored_ms).await;
        let target = OffsetTarget::of_tool(stored_ms + 1, stored_ms + 1 + age_ms);
        let topic = f.state.topics.get("T").unwrap();
        let resets = f.broker.context.broker.resets();
        resets.reset_group_offsets("G", &topic, None, target, true).await.unwrap();
        assert_eq!(lag(&f, "G"), retries);
        f.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cutoff_is_removed_once_no_retry_waits_before_it() {
    use raftmq_broker::state::{NamedCommand, RetryCutoff, RetryCutoffs};
    let (f, mut client) = start_with(&["waiting"]).await;
    client.call_ok(send_back(&f, 0, "18")).await;
    let replica = &f.broker.context.replica;
    let needed = RetryCutoff::new("G", None, f.group.store().max_physical_offset());
    for cutoff in [needed.clone(), RetryCutoff::new("H", None, position(&f, 0))] {
        replica.change_table::<RetryCutoffs>(&NamedCommand::Put(cutoff)).await.unwrap();
    }
    f.wait_until(|f| f.state.retry_cutoffs.count() < 2).await;
    assert_eq!(f.state.retry_cutoffs.all(), [Arc::new(needed)]);
    f.stop().await;
}
