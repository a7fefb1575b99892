//! Tests of messages that consumers send back, and of their delayed retries and dead letters.

use raftmq_broker::produce::send::RecordBuffer;
use raftmq_broker::state::{GroupCommand, Groups, SubscriptionGroup, Topic, TopicCommand, Topics};
use raftmq_remoting::header::SendBackHeader;

use super::*;

mod held;

const CONSUMER_GROUP: &str = "G";

/// Builds a send-back request for the message at the physical offset `offset`, with a limit of 2 retries.
pub(super) fn send_back(offset: i64, delay_level: i32) -> Command {
    let header = SendBackHeader {
        offset,
        group: CONSUMER_GROUP.into(),
        delay_level,
        origin_msg_id: None,
        origin_topic: Some("T".into()),
        unit_mode: false,
        max_reconsume_times: Some(2),
    };
    Command::request(request::CONSUMER_SEND_MSG_BACK, header.to_ext())
}

/// A record in the log.
pub(super) struct StoredRecord(raftmq_store::LogSlice);

impl StoredRecord {
    pub(super) fn view(&self) -> raftmq_message::RecordView<'_> {
        raftmq_message::RecordView::parse(&self.0).unwrap()
    }

    fn property(&self, name: &str) -> Option<String> {
        self.view().property(name).map(str::to_owned)
    }
}

impl Fixture {
    async fn create_group(&self, group: SubscriptionGroup) {
        self.broker.context.replica.change_table::<Groups>(&GroupCommand::Put(group)).await.unwrap();
    }

    /// Waits until a queue has `count` records, and returns the newest one.
    pub(super) async fn wait_for_records(&self, topic: &str, queue_id: u32, count: u64) -> StoredRecord {
        let queue = || self.group.store().queue(topic, queue_id);
        self.wait_until(|_| queue().is_some_and(|queue| queue.max_offset() == count)).await;
        let unit = queue().unwrap().get(count - 1).unwrap();
        StoredRecord(self.group.store().record(unit.physical_offset, unit.size).unwrap().unwrap())
    }

    /// Sends a message that is marked as compressed. Returns its physical offset once consumers can read it.
    async fn send_compressed(&self, client: &mut Client) -> i64 {
        let header = SendHeader { sys_flag: 0x1 | 0x200, flag: 7, ..send_header("T") };
        let answer = client
            .call_ok(Command::request(request::SEND_MESSAGE_V2, header.to_ext()).with_body("packed"))
            .await;
        let id = SendResponse::decode(&answer).unwrap().msg_id.into_owned();
        let offset = OffsetMessageId::parse(&id).unwrap().physical_offset;
        self.wait_until(|f| f.group.store().record_at(offset).is_some()).await;
        offset as i64
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn message_sent_back_is_retried_and_then_dead_letter() {
    let f = Fixture::start().await;
    f.create_group(SubscriptionGroup::new(CONSUMER_GROUP)).await;
    let mut client = f.client().await;
    let offset = f.send_compressed(&mut client).await;
    let first = f.wait_for_records("T", 0, 1).await;

    let answer = client.call_ok(send_back(offset, 0)).await;
    assert!(answer.ext.is_empty(), "a code alone: {:?}", answer.ext);
    assert!(f.registered_topics().contains(&"%RETRY%G".to_owned()));
    let retried = f.wait_for_records("SCHEDULE_TOPIC_XXXX", 2, 1).await;
    let (record, original) = (retried.view(), first.view());
    assert_eq!((record.body(), record.flag(), record.sys_flag()), (&b"packed"[..], 7, 0x201));
    assert_eq!(record.born_timestamp_ms(), original.born_timestamp_ms());
    assert_eq!((record.born_host(), record.reconsume_times()), (original.born_host(), 1));
    let id =
        OffsetMessageId { store_host: f.broker.address, physical_offset: offset as u64 }.format().to_string();
    for (name, value) in [
        ("RETRY_TOPIC", "T"),
        ("ORIGIN_MESSAGE_ID", &id),
        ("WAIT", "false"),
        ("DELAY", "3"),
        ("REAL_TOPIC", "%RETRY%G"),
        ("REAL_QID", "0"),
        ("UNIQ_KEY", "KEY"),
        ("TAGS", "TagA"),
        ("CLUSTER", "C1"),
    ] {
        assert_eq!(retried.property(name).as_deref(), Some(value), "{name}");
    }

    // Send the retry back as well, with delay level 99, which is capped at 18. That uses up the limit of 2 retries, so the next
    // send-back makes it a dead letter.
    client.call_ok(send_back(record.physical_offset(), 99)).await;
    let second_retry = f.wait_for_records("SCHEDULE_TOPIC_XXXX", 17, 1).await;
    assert_eq!(
        (second_retry.view().reconsume_times(), second_retry.property("DELAY").as_deref()),
        (2, Some("18"))
    );
    client.call_ok(send_back(second_retry.view().physical_offset(), 0)).await;
    let dead = f.wait_for_records("%DLQ%G", 0, 1).await;
    assert_eq!((dead.view().reconsume_times(), dead.view().sys_flag()), (3, 0x201));
    for (name, value) in [
        ("RETRY_TOPIC", "T"),
        ("ORIGIN_MESSAGE_ID", &id),
        ("DELAY", "0"),
        ("DLQ_ORIGIN_TOPIC", "T"),
        ("DLQ_ORIGIN_MESSAGE_ID", "KEY"),
    ] {
        assert_eq!(dead.property(name).as_deref(), Some(value), "{name}");
    }
    let dlq = f.state.topics.get("%DLQ%G").unwrap();
    assert_eq!((dlq.write_queues, dlq.read_queues, dlq.perm), (1, 1, 6));

    // With a delay level below 0, the message becomes a dead letter at once.
    client.call_ok(send_back(offset, -1)).await;
    assert_eq!(f.wait_for_records("%DLQ%G", 0, 2).await.view().reconsume_times(), 1);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn resent_dead_letter_names_the_topic_in_which_its_group_has_read_it() {
    let f = Fixture::start().await;
    let mut client = f.client().await;
    let offset = f.send_compressed(&mut client).await;
    client.call_ok(send_back(offset, -1)).await;
    let dead = f.wait_for_records("%DLQ%G", 0, 1).await;
    let broker = &f.broker.context.broker;
    for (group, topic) in [(CONSUMER_GROUP, "T"), ("audit", "%DLQ%G")] {
        broker.consumer_groups().create_retry_topic(group).await.unwrap();
        let mut copy = RecordBuffer::default();
        assert!(broker.send_encoder().resend(group, &dead.view(), &mut copy).is_ok());
        broker.replica().store_messages(copy.bytes, 1).await.unwrap();
        let resent = f.wait_for_records(&format!("%RETRY%{group}"), 0, 1).await;
        assert_eq!(resent.property("RETRY_TOPIC").as_deref(), Some(topic), "{group}");
    }
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_send_back_is_refused() {
    let f = Fixture::start().await;
    let mut client = f.client().await;
    let offset = f.send_compressed(&mut client).await;
    f.create_group(SubscriptionGroup { retry_queues: 0, ..SubscriptionGroup::new(CONSUMER_GROUP) }).await;
    client.call_ok(send_back(offset, 0)).await;
    assert!(f.state.topics.get("%RETRY%G").is_none(), "no retry topic exists");
    assert_eq!(f.wait_for_records("%DLQ%G", 0, 1).await.view().reconsume_times(), 1);

    f.create_group(SubscriptionGroup::new(CONSUMER_GROUP)).await;
    for offset in [-1, i64::MIN, i64::MAX, offset + 1, 1 << 40] {
        let answer = client.call(send_back(offset, 0)).await;
        let remark = format!("look message by offset failed, {offset}");
        assert_eq!((answer.code, answer.remark), (response::SYSTEM_ERROR, Some(remark)));
    }
    let missing = client.call(Command::request(request::CONSUMER_SEND_MSG_BACK, Ext::new())).await;
    assert!(missing.remark.unwrap().contains("missing"));
    let closed = Topic::new("%RETRY%G", 1, 4);
    f.broker.context.replica.change_table::<Topics>(&TopicCommand::Put(closed)).await.unwrap();
    assert_eq!(client.call(send_back(offset, 0)).await.code, response::NO_PERMISSION);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn group_limits_retries_of_old_clients() {
    let f = Fixture::start().await;
    f.create_group(SubscriptionGroup { retry_max_times: 0, ..SubscriptionGroup::new(CONSUMER_GROUP) }).await;
    let mut client = f.client().await;
    let offset = f.send_compressed(&mut client).await;
    client.write([Command { version: 120, ..send_back(offset, 0) }, send_back(offset, 0)]).await;
    for _ in 0..2 {
        let answer = client.read().await.unwrap();
        assert_eq!(answer.code, response::SUCCESS, "{:?}", answer.remark);
    }
    assert_eq!(f.wait_for_records("%DLQ%G", 0, 1).await.view().reconsume_times(), 1);
    assert_eq!(f.wait_for_records("SCHEDULE_TOPIC_XXXX", 2, 1).await.view().reconsume_times(), 1);
    f.stop().await;
}

/// Returns a send to the group's retry topic, for a message that has already been retried `times` times.
fn send_to_retry_topic(times: i32) -> Command {
    let header = SendHeader { reconsume_times: times, ..send_header("%RETRY%G") };
    Command::request(request::SEND_MESSAGE_V2, header.to_ext()).with_body("x")
}

fn delete_group_request() -> Command {
    Command::request(request::DELETE_SUBSCRIPTIONGROUP, [("groupName", CONSUMER_GROUP)].into_iter().collect())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deleted_group_is_recreated_by_send_back() {
    let f = Fixture::start().await;
    let mut client = f.client().await;
    let offset = f.send_compressed(&mut client).await;
    let is_there = || f.state.groups.get(CONSUMER_GROUP).is_some();
    // Each request must create the missing consumer group. The first also has to create the retry topic, and the third, which
    // exceeds the default limit of 16 retries, the dead-letter topic. The numbers are the expected totals of scheduled retries
    // and of dead letters.
    for (request, retried, dead) in [
        (send_back(offset, 0), 1, 0),
        (send_to_retry_topic(1), 1, 0),
        (send_to_retry_topic(17), 1, 1),
        (send_back(offset, -1), 1, 2),
    ] {
        assert!(!is_there());
        client.call_ok(request).await;
        assert!(is_there());
        f.wait_for_records("SCHEDULE_TOPIC_XXXX", 2, retried).await;
        if dead > 0 {
            f.wait_for_records("%DLQ%G", 0, dead).await;
        }
        client.call_ok(delete_group_request()).await;
    }
    // Requests that only read a group do not create it.
    let group = |code, field| Command::request(code, [(field, CONSUMER_GROUP)].into_iter().collect());
    let missing = response::SUBSCRIPTION_GROUP_NOT_EXIST;
    assert_eq!(client.call(group(request::GET_SUBSCRIPTIONGROUP_CONFIG, "group")).await.code, missing);
    let leave: Ext = [("clientID", "a"), ("consumerGroup", CONSUMER_GROUP)].into_iter().collect();
    client.call_ok(Command::request(request::UNREGISTER_CLIENT, leave)).await;
    assert!(!is_there());
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn send_back_creates_no_group_if_creation_is_disabled() {
    let f = Fixture::start_configured(|config| config.dynamic_config.auto_create_group = false).await;
    let mut client = f.client().await;
    let offset = f.send_compressed(&mut client).await;
    for request in [send_back(offset, 0), send_to_retry_topic(1)] {
        assert_eq!(client.call(request).await.code, response::SUBSCRIPTION_GROUP_NOT_EXIST);
    }
    assert!(f.state.groups.get(CONSUMER_GROUP).is_none() && f.state.topics.get("%RETRY%G").is_none());
    f.stop().await;
    // A group with an invalid name is not created either.
    let f = Fixture::start().await;
    let mut client = f.client().await;
    let offset = f.send_compressed(&mut client).await;
    let mut unnamed = send_back(offset, 0);
    unnamed.ext.set("group", "a b");
    let mut pull = pull("T", 0, 0, "*");
    pull.ext.set("consumerGroup", "a b");
    for request in [unnamed, pull] {
        assert_eq!(client.call(request).await.code, response::SUBSCRIPTION_GROUP_NOT_EXIST);
    }
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn send_to_retry_topic_creates_missing_topics() {
    let f = Fixture::start().await;
    let mut client = f.client().await;
    f.create_group(SubscriptionGroup { retry_queues: 0, ..SubscriptionGroup::new(CONSUMER_GROUP) }).await;
    client.call_ok(send_to_retry_topic(1)).await;
    client.call_ok(send_to_retry_topic(17)).await;
    assert_eq!(f.wait_for_records("%RETRY%G", 0, 1).await.view().reconsume_times(), 1);
    assert_eq!(f.wait_for_records("%DLQ%G", 0, 1).await.view().reconsume_times(), 17);
    assert!(f.registered_topics().contains(&"%DLQ%G".to_owned()));
    f.stop().await;
}
