//! Tests pops, acknowledgements, request modes, recalls and message types.

use raftmq_remoting::body::{AssignmentQuery, Assignments, MessageRequestMode, MessageRequestModes};
use raftmq_remoting::header::{AckHeader, PopHeader, PopResponse, RecallHandle, RecallHeader};

use super::test_cluster::TestCluster;
use super::*;

mod awaited_bases;
mod carrying;
mod children;
mod deployments;
mod fences;
mod full_disk;
mod isolation;
mod lanes;
mod leftovers;
mod priorities;
mod retries;

const HOUR_MS: i64 = 3_600_000;

/// Returns a pop of topic T by group G that waits for a message.
pub(super) fn pop_of(max_msg_nums: i32) -> PopHeader {
    PopHeader {
        consumer_group: "G".into(),
        topic: "T".into(),
        queue_id: -1,
        max_msg_nums,
        invisible_time: HOUR_MS,
        poll_time: 8000,
        born_time: 0,
        init_mode: 0,
        expression_type: None,
        expression: None,
        order: false,
        attempt_id: None,
    }
}

struct Held {
    body: String,
    reconsume_times: i32,
    born_ms: i64,
    ack: AckHeader,
}

impl Held {
    fn acknowledgement(&self) -> Command {
        Command::request(request::ACK_MESSAGE, self.ack.to_ext())
    }

    fn release(&self) -> Command {
        let header = AckHeader { invisible_time: Some(0), ..self.ack.clone() };
        Command::request(request::CHANGE_MESSAGE_INVISIBLETIME, header.to_ext())
    }
}

fn bodies(held: &[Held]) -> Vec<&str> {
    held.iter().map(|held| &*held.body).collect()
}

impl Client {
    async fn pop(&mut self, header: PopHeader) -> Vec<Held> {
        self.write([Command::request(request::POP_MESSAGE, header.to_ext())]).await;
        self.read_popped().await
    }

    async fn read_popped(&mut self) -> Vec<Held> {
        let answer = self.read_answer().await;
        if answer.code == response::POLLING_TIMEOUT {
            return Vec::new();
        }
        assert_eq!(answer.code, response::SUCCESS, "{:?}", answer.remark);
        let popped = PopResponse::decode(&answer).unwrap();
        let held = RecordIter::new(&answer.body).map(Result::unwrap).map(|record| Held {
            body: String::from_utf8(record.body().to_vec()).unwrap(),
            reconsume_times: record.reconsume_times(),
            born_ms: record.born_timestamp_ms(),
            ack: AckHeader::of_message(
                "G",
                "broker-a",
                &popped,
                (record.topic(), record.queue_id(), record.queue_offset()),
            ),
        });
        held.collect()
    }

    async fn has_nothing_to_pop(&mut self, order: bool) -> bool {
        self.pop(PopHeader { poll_time: 0, order, ..pop_of(32) }).await.is_empty()
    }

    /// Stores messages in queue 0 of T, and waits until they are visible.
    async fn store(&mut self, bodies: &[&'static str]) {
        for body in bodies {
            let header =
                SendHeader { properties: format!("TAGS\u{1}{body}\u{2}").into(), ..send_header("T") };
            self.call_ok(Command::request(request::SEND_MESSAGE_V2, header.to_ext()).with_body(*body)).await;
        }
        self.query_queue_field(request::GET_MAX_OFFSET, "T", "offset").await;
    }
}

async fn start_with(bodies: &[&'static str]) -> (Fixture, Client) {
    let f = Fixture::start().await;
    let mut client = f.client().await;
    client
        .call_ok(put_group(&SubscriptionGroupConfig {
            group_name: "G".into(),
            retry_max_times: 1,
            ..Default::default()
        }))
        .await;
    client.store(bodies).await;
    (f, client)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn consumers_share_a_queue_and_acknowledge_in_any_order() {
    let (f, mut client) = start_with(&["a", "b", "c"]).await;
    let (first, second) = (client.pop(pop_of(2)).await, f.client().await.pop(pop_of(2)).await);
    assert_eq!((bodies(&first), bodies(&second)), (vec!["a", "b"], vec!["c"]));
    assert!(client.has_nothing_to_pop(false).await);
    for (held, committed) in [(&second[0], 0), (&first[0], 1), (&first[1], 3)] {
        client.call_ok(held.acknowledgement()).await;
        assert_eq!(f.state.offsets.get("G", "T", 0), Some(committed));
        assert_eq!(client.call_for_code(held.acknowledgement()).await, response::NO_MESSAGE);
    }
    assert_eq!(f.state.pops.count(), 0);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn waiting_pop_gets_the_next_message_that_matches() {
    let (f, mut producer) = start_with(&["a"]).await;
    let mut consumer = f.client().await;
    let header =
        PopHeader { expression: Some("c".into()), expression_type: Some("TAG".into()), ..pop_of(32) };
    consumer.write([Command::request(request::POP_MESSAGE, header.to_ext())]).await;
    f.wait_until(|f| f.state.offsets.get("G", "T", 0) == Some(1)).await;
    let waiting = producer.call_ok(Command::request(request::POLLING_INFO, header.to_ext())).await;
    assert_eq!(waiting.ext.get_i64("pollingNum"), Ok(Some(1)));
    producer.store(&["b", "c"]).await;
    assert_eq!(bodies(&consumer.read_popped().await), ["c"]);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn peek_and_notification_lease_nothing() {
    let (f, mut client) = start_with(&["a", "b"]).await;
    let about = |code| Command::request(code, PopHeader { poll_time: 0, ..pop_of(1) }.to_ext());
    assert_eq!(message_bodies(&client.call_ok(about(request::PEEK_MESSAGE)).await.body), [b"a"]);
    for (has_message, popped) in [("true", 2), ("false", 0)] {
        assert_eq!(
            client.call_ok(about(request::NOTIFICATION)).await.ext.get("hasMsg").as_deref(),
            Some(has_message)
        );
        assert_eq!(client.pop(PopHeader { poll_time: 0, ..pop_of(32) }).await.len(), popped);
    }
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unacknowledged_message_is_retried_and_then_a_dead_letter() {
    let (f, mut client) = start_with(&["a"]).await;
    let first = client.pop(PopHeader { invisible_time: 1, ..pop_of(1) }).await;
    let second = client.pop(pop_of(1)).await;
    assert_eq!(
        (bodies(&second), second[0].reconsume_times, &*second[0].ack.topic),
        (vec!["a"], 1, "%RETRY%G_T")
    );
    assert_eq!(client.call_for_code(first[0].acknowledgement()).await, response::NO_MESSAGE);
    client.call_ok(second[0].release()).await;
    f.wait_until(|f| f.state.pops.count() == 0).await;
    assert_eq!(message_bodies(&client.call_ok(pull("%DLQ%G", 0, 5000, "*")).await.body), [b"a"]);
    assert!(client.has_nothing_to_pop(false).await);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn orderly_queue_waits_for_its_first_message() {
    let (f, mut client) = start_with(&["a", "b"]).await;
    let in_order = |attempt: &str| PopHeader { order: true, attempt_id: Some(attempt.into()), ..pop_of(1) };
    assert_eq!(bodies(&client.pop(in_order("1")).await), ["a"]);
    assert!(client.has_nothing_to_pop(true).await);
    // A repeated receive is no further attempt, so the message has two more deliveries.
    for attempt in ["1", "2"] {
        let held = client.pop(in_order(attempt)).await;
        assert_eq!((bodies(&held), &*held[0].ack.topic), (vec!["a"], "T"));
        client.call_ok(held[0].release()).await;
    }
    assert_eq!(bodies(&client.pop(in_order("3")).await), ["b"]);
    assert_eq!(message_bodies(&client.call_ok(pull("%DLQ%G", 0, 5000, "*")).await.body), [b"a"]);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leases_of_a_member_that_has_left_end() {
    let (f, mut client) = start_with(&["a"]).await;
    let mut member = f.client().await;
    assert_eq!(
        member.call_for_code(heartbeat("m", consumer("G", &[("T", "*", 1)]))).await,
        response::SUCCESS
    );
    assert_eq!(bodies(&member.pop(pop_of(1)).await), ["a"]);
    // A new leader waits 30 s longer for a member that none of its scans has seen.
    tokio::time::sleep(Duration::from_secs(2)).await;
    drop(member);
    let mut again = Vec::new();
    for _ in 0..8 {
        if again.is_empty() {
            again = client.pop(pop_of(1)).await;
        }
    }
    assert_eq!(bodies(&again), ["a"]);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leases_survive_a_restart_and_take_a_batch_of_acknowledgements() {
    let (f, mut client) = start_with(&["a", "b", "c"]).await;
    let pop_time = client.pop(pop_of(3)).await[0].ack.pop_time().unwrap();
    let f = f.restart().await;
    let mut client = f.client().await;
    assert!(client.has_nothing_to_pop(false).await);
    // The bits 0 and 2.
    let acks = format!(r#"{{"acks":[{{"c":"G","t":"T","r":"0","so":0,"q":0,"pt":{pop_time},"b":"BQ=="}}]}}"#);
    client.call_ok(Command::request(request::BATCH_ACK_MESSAGE, Ext::new()).with_body(acks)).await;
    assert_eq!((f.state.pops.count(), f.state.offsets.get("G", "T", 0)), (1, Some(1)));
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn receipt_is_valid_at_any_member_after_a_failover() {
    let cluster = TestCluster::start().await;
    let leader = cluster.leader().await;
    cluster.client(leader).await.store(&["a", "b"]).await;
    let mut follower = cluster.client((leader + 1) % 3).await;
    let held = follower.pop(pop_of(1)).await;
    assert_eq!(bodies(&cluster.transfer_leadership().await.pop(pop_of(2)).await), ["b"]);
    cluster.client(leader).await.call_ok(held[0].acknowledgement()).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_pops_are_refused_with_the_reason() {
    let (f, mut client) = start_with(&["a"]).await;
    for (header, reason) in [
        (pop_of(0), "maxMsgNums"),
        (pop_of(33), "at most 32"),
        (PopHeader { invisible_time: -1, ..pop_of(1) }, "invisibleTime"),
        (PopHeader { invisible_time: i64::MAX, ..pop_of(1) }, "invisible time is at most"),
        (PopHeader { queue_id: 4, ..pop_of(1) }, "4"),
        (PopHeader { topic: "Missing".into(), ..pop_of(1) }, "Missing"),
        (PopHeader { topic: "%RETRY%G_T".into(), ..pop_of(1) }, "retry topic"),
    ] {
        let answer = client.call(Command::request(request::POP_MESSAGE, header.to_ext())).await;
        assert!(answer.code != 0 && answer.remark.as_ref().unwrap().contains(reason), "{:?}", answer.remark);
    }
    assert_eq!(f.state.pops.count(), 0);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn assignment_follows_the_request_mode() {
    let f = TestCluster::start().await;
    let leader = f.leader().await;
    let (mut client, mut member) = (f.client(leader).await, f.client(leader).await);
    client.store(&["a"]).await;
    member.call_for_code(heartbeat("m", consumer("G", &[("T", "*", 1)]))).await;
    let with_body = |code, body: Vec<u8>| Command::request(code, Ext::new()).with_body(body);
    let (consumer_group, topic) = ("G".to_owned(), "T".to_owned());
    let mode = MessageRequestMode { consumer_group, topic, ..Default::default() };
    let query = AssignmentQuery {
        client_id: "m".into(),
        consumer_group: "G".into(),
        strategy_name: "AVG".into(),
        topic: "T".into(),
        ..Default::default()
    };
    for (name, queue_ids) in [("POP", &[-1][..]), ("PULL", &[0, 1, 2, 3])] {
        let mode = MessageRequestMode { mode: name.into(), ..mode.clone() };
        client.call_ok(with_body(request::SET_MESSAGE_REQUEST_MODE, fastjson::to_vec(&mode).unwrap())).await;
        let answer =
            client.call_ok(with_body(request::QUERY_ASSIGNMENT, fastjson::to_vec(&query).unwrap())).await;
        let assigned =
            fastjson::parse::<Assignments>(&answer.body).unwrap().message_queue_assignments.unwrap();
        assert!(
            assigned
                .iter()
                .map(|one| (&*one.mode, one.message_queue.queue_id))
                .eq(queue_ids.iter().map(|id| (name, *id)))
        );
        let all = client.call_ok(with_body(request::GET_ALL_MESSAGE_REQUEST_MODE, Vec::new())).await;
        assert_eq!(
            fastjson::parse::<MessageRequestModes>(&all.body).unwrap().message_request_mode_map["T"]["G"],
            mode
        );
    }
    f.stop().await;
}

fn send_with(properties: &str, body: &'static str) -> Command {
    let properties = properties.replace('=', "\u{1}").replace(';', "\u{2}").into();
    Command::request(request::SEND_MESSAGE_V2, SendHeader { properties, ..send_header("T") }.to_ext())
        .with_body(body)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn recall_says_what_became_of_the_message() {
    let (f, mut client) = start_with(&["a"]).await;
    let mut handles = Vec::new();
    for (properties, body) in
        [("UNIQ_KEY=K1;TIMER_DELAY_MS=3000;", "recalled"), ("UNIQ_KEY=K2;TIMER_DELAY_MS=3000;", "kept")]
    {
        let answer = client.call_ok(send_with(properties, body)).await;
        handles.push(SendResponse::decode(&answer).unwrap().recall_handle.unwrap().into_owned());
    }
    let recall = |handle: &str| {
        Command::request(
            request::RECALL_MESSAGE,
            RecallHeader { topic: "T".into(), handle: handle.into() }.to_ext(),
        )
    };
    assert_eq!(client.call_ok(recall(&handles[0])).await.ext.get("msgId").as_deref(), Some("K1"));
    assert_eq!(message_bodies(&client.call_ok(pull("T", 1, 8000, "*")).await.body), [b"kept"]);
    client.call_ok(recall(&handles[0])).await;
    let forged =
        RecallHandle { unique_key: "K1".into(), ..RecallHandle::decode(&handles[1]).unwrap() }.encode();
    for (handle, reason) in [(&*handles[1], "already delivered"), (&*forged, "unknown"), ("x", "invalid")] {
        let answer = client.call(recall(handle)).await;
        assert!(
            answer.code == response::ILLEGAL_OPERATION && answer.remark.unwrap().contains(reason),
            "{reason}"
        );
    }
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn topic_with_a_type_takes_only_such_messages() {
    let f = Fixture::start_configured(|config| config.dynamic_config.checks_message_types = true).await;
    let mut client = f.client().await;
    let put_topic = |attributes: &str| {
        let fields = [("topic", "T"), ("readQueueNums", "1"), ("writeQueueNums", "1"), ("perm", "6")];
        let more = [("topicFilterType", "SINGLE_TAG"), ("order", "false"), ("attributes", attributes)];
        Command::request(request::UPDATE_AND_CREATE_TOPIC, fields.into_iter().chain(more).collect())
    };
    let sends = [("NORMAL", ""), ("FIFO", "__SHARDINGKEY=k;"), ("DELAY", "DELAY=1;")];
    for kind in ["NORMAL", "FIFO", "DELAY", "TRANSACTION", "PRIORITY", "LITE", "MIXED"] {
        client.call_ok(put_topic(&format!("+message.type={kind}"))).await;
        for (sent, properties) in sends {
            let is_stored = client.call_for_code(send_with(properties, "x")).await == response::SUCCESS;
            assert_eq!(is_stored, kind == sent || kind == "MIXED", "{sent} to {kind}");
        }
    }
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pop_passes_over_many_queues_with_the_longest_names() {
    const QUEUES: i32 = 1024;
    let (f, mut client) = start_with(&[]).await;
    let topic = "t".repeat(127);
    let settings = raftmq_broker::state::Topic::new(&topic, QUEUES.cast_unsigned(), 6);
    store_topic(&f.broker.context.broker, settings).await.unwrap();
    let tagged = |queue_id: i32, tag: &'static str| {
        let properties = format!("TAGS\u{1}{tag}\u{2}").into();
        let header = SendHeader { queue_id, properties, ..send_header(&topic) };
        Command::request(request::SEND_MESSAGE_V2, header.to_ext()).with_body(tag)
    };
    client.write((0..QUEUES).map(|queue_id| tagged(queue_id, "no"))).await;
    for _ in 0..QUEUES {
        assert_eq!(client.read_answer().await.code, response::SUCCESS);
    }
    client.call_ok(tagged(5, "yes")).await;
    let header = PopHeader {
        consumer_group: "g".repeat(120),
        topic: topic.clone(),
        expression: Some("yes".into()),
        expression_type: Some("TAG".into()),
        ..pop_of(32)
    };
    assert_eq!(bodies(&client.pop(header).await), ["yes"]);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commit_of_earlier_messages_makes_no_later_acknowledgement_fail() {
    let (f, mut client) = start_with(&["job"; 160]).await;
    let mut puller = f.client().await;
    for round in 0..20 {
        let held = client.pop(pop_of(8)).await;
        // A commit that comes after all acknowledgements sets the next round back.
        let offset = held[2].ack.offset.to_string();
        let fields = [("consumerGroup", "G"), ("topic", "T"), ("queueId", "0"), ("commitOffset", &offset)];
        puller.write([Command::request(request::UPDATE_CONSUMER_OFFSET, fields.into_iter().collect())]).await;
        client.write(held.iter().map(Held::acknowledgement)).await;
        let mut refused = 0;
        for _ in &held {
            refused += usize::from(client.read_answer().await.code != response::SUCCESS);
        }
        assert!(refused <= 2, "{refused} acknowledgements are refused in round {round}");
        puller.read_answer().await;
    }
    f.stop().await;
}
