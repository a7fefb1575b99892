//! Tests of consumer groups: members, subscriptions, offsets and locks.

use std::task::{Context, Poll};

use raftmq_broker::state::{OffsetCommand, OffsetCommit, Offsets};
use raftmq_remoting::body::{CheckClientRequest, ConsumerConnection, MessageModel, ProducerData};

use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn consumers_find_each_other_and_their_offsets() {
    let f = Fixture::start().await;
    let (mut a, mut b) = (f.client().await, f.client().await);
    a.call_ok(send("T", "zero")).await;
    a.call_ok(pull("T", 0, 5000, "*")).await;
    let beat = |id: &str| heartbeat(id, consumer("G", &[("T", "*", 0)]));
    let members = || {
        let ext = [("consumerGroup", "G")].into_iter().collect();
        Command::request(request::GET_CONSUMER_LIST_BY_GROUP, ext)
    };
    let ids = |answer: &Command| fastjson::parse::<ConsumerIdList>(&answer.body).unwrap().consumer_id_list;

    // A consumer is also notified when it joins the group itself, which ensures that it rebalances.
    a.write([beat("a")]).await;
    let mut codes = [a.read().await.unwrap(), a.read().await.unwrap()].map(|c| (c.is_response(), c.code));
    codes.sort_unstable();
    assert_eq!(codes, [(false, request::NOTIFY_CONSUMER_IDS_CHANGED), (true, 0)]);
    assert!(f.registered_topics().contains(&"%RETRY%G".to_owned()));
    assert_eq!(ids(&a.call_ok(members()).await), ["a"]);
    b.write([beat("b")]).await;
    let notification = a.read().await.unwrap();
    assert_eq!((notification.code, notification.ext.get("consumerGroup").as_deref()), (40, Some("G")));
    for _ in 0..2 {
        b.read().await.unwrap();
    }
    assert_eq!(ids(&b.call_ok(members()).await), ["a", "b"]);

    let offset_ext = |offset: Option<&str>| {
        let mut ext: Ext = [("consumerGroup", "G"), ("topic", "T"), ("queueId", "0")].into_iter().collect();
        if let Some(offset) = offset {
            ext.set("commitOffset", offset);
        }
        ext
    };
    let query = || Command::request(request::QUERY_CONSUMER_OFFSET, offset_ext(None));
    let answer = a.call_ok(query()).await;
    assert_eq!(
        answer.ext.get_i64("offset"),
        Ok(Some(0)),
        "a new group starts at the first message of a young queue"
    );
    let mut strict = query();
    strict.ext.set("setZeroIfNotFound", "false");
    assert_eq!(a.call(strict).await.code, response::QUERY_NOT_FOUND);
    for (queue, code) in [("3", response::SUCCESS), ("4", response::QUERY_NOT_FOUND)] {
        let mut empty = query();
        empty.ext.set("queueId", queue);
        let answer = a.call(empty).await;
        assert_eq!((answer.code, answer.ext.get_i64("offset")), (code, Ok((code == 0).then_some(0))));
    }
    let mut bad_name = Command::request(request::UPDATE_CONSUMER_OFFSET, offset_ext(Some("1")));
    bad_name.ext.set("consumerGroup", "CID_RMQ_SYS_a b");
    assert_eq!(a.call(bad_name).await.code, response::SUBSCRIPTION_GROUP_NOT_EXIST);
    a.call_ok(Command::request(request::UPDATE_CONSUMER_OFFSET, offset_ext(Some("1")))).await;
    assert_eq!(
        b.call_ok(query()).await.ext.get_i64("offset"),
        Ok(Some(1)),
        "the offset is visible before it is in the log"
    );
    f.wait_until(|f| f.state.offsets.get("G", "T", 0) == Some(1)).await;

    assert_eq!(count_locked_queues(&a.call_ok(lock(request::LOCK_BATCH_MQ, "a")).await), 1);
    assert_eq!(count_locked_queues(&b.call_ok(lock(request::LOCK_BATCH_MQ, "b")).await), 0);
    a.call_ok(lock(request::UNLOCK_BATCH_MQ, "a")).await;
    assert_eq!(count_locked_queues(&b.call_ok(lock(request::LOCK_BATCH_MQ, "b")).await), 1);
    let of_new_group = |code| {
        let body = String::from_utf8(lock(code, "a").body.to_vec()).unwrap().replace("\"G\"", "\"H\"");
        Command::request(code, Ext::new()).with_body(body)
    };
    assert_eq!(
        a.call(of_new_group(request::UNLOCK_BATCH_MQ)).await.code,
        response::SUBSCRIPTION_GROUP_NOT_EXIST
    );
    assert_eq!(count_locked_queues(&a.call_ok(of_new_group(request::LOCK_BATCH_MQ)).await), 1);
    assert!(f.state.groups.get("H").is_some(), "a lock request creates its group");

    drop(a);
    let notification = b.read().await.unwrap();
    assert_eq!(notification.code, request::NOTIFY_CONSUMER_IDS_CHANGED);
    assert_eq!(ids(&b.call_ok(members()).await), ["b"]);
    f.stop().await;
}

/// Returns a request that locks or unlocks queue 0 for a client of group `G`.
pub(super) fn lock(code: i32, id: &str) -> Command {
    lock_queues(code, id, &[0])
}

/// Returns a request that locks or unlocks queues of topic `T` for a client of group `G`.
pub(super) fn lock_queues(code: i32, id: &str, queues: &[i32]) -> Command {
    let queue = |id: &i32| MessageQueue { broker_name: "broker-a".into(), queue_id: *id, topic: "T".into() };
    let body = LockBatchRequest {
        client_id: id.into(),
        consumer_group: "G".into(),
        mq_set: queues.iter().map(queue).collect(),
        only_this_broker: false,
    };
    Command::request(code, Ext::new()).with_body(fastjson::to_vec(&body).unwrap())
}

/// Returns the number of queues in the answer to a lock request.
pub(super) fn count_locked_queues(answer: &Command) -> usize {
    fastjson::parse::<LockBatchResponse>(&answer.body).unwrap().lock_ok_mq_set.len()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lock_limit_does_not_prevent_renewals() {
    let group = raftmq_broker::Limits { queue_locks: 1, ..Default::default() };
    let f = Fixture::start_with(Limits { group, ..Limits::default() }).await;
    let mut client = f.client().await;
    client.call_ok(send("T", "zero")).await;
    assert_eq!(count_locked_queues(&client.call_ok(lock(request::LOCK_BATCH_MQ, "a")).await), 1);
    assert_eq!(
        count_locked_queues(&client.call_ok(lock_queues(request::LOCK_BATCH_MQ, "a", &[1, 0])).await),
        1
    );
    assert_ne!(client.call(lock_queues(request::LOCK_BATCH_MQ, "a", &[1])).await.code, response::SUCCESS);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn newer_connection_with_same_client_id_stays_when_older_one_leaves() {
    let f = Fixture::start().await;
    let (mut old, mut new, mut other) = (f.client().await, f.client().await, f.client().await);
    other.call_ok(send("T", "zero")).await;
    other.call_ok(pull("T", 0, 5000, "*")).await;
    for (client, version) in [(&mut old, 1), (&mut new, 2)] {
        let code = client.call_for_code(heartbeat("a", consumer("G", &[("T", "*", version)]))).await;
        assert_eq!(code, response::SUCCESS);
    }
    let group = || [("consumerGroup", "G")].into_iter().collect::<Ext>();
    let shown = other.call_ok(Command::request(request::GET_CONSUMER_CONNECTION_LIST, group())).await;
    let shown: ConsumerConnection = fastjson::parse(&shown.body).unwrap();
    assert_eq!(shown.connection_set.len(), 2, "operators see that two clients use the same id");
    new.write([lock(request::LOCK_BATCH_MQ, "a")]).await;
    assert_eq!(count_locked_queues(&new.read_answer().await), 1);

    // The old client stops: it releases its queues, leaves the group and disconnects.
    let leave: Ext = [("clientID", "a"), ("consumerGroup", "G")].into_iter().collect();
    assert_eq!(old.call_for_code(lock(request::UNLOCK_BATCH_MQ, "a")).await, response::SUCCESS);
    assert_eq!(
        old.call_for_code(Command::request(request::UNREGISTER_CLIENT, leave)).await,
        response::SUCCESS
    );
    drop(old);
    f.wait_until(|f| f.broker.stats().connections == 2).await;
    let ids = other.call_ok(Command::request(request::GET_CONSUMER_LIST_BY_GROUP, group())).await;
    assert_eq!(fastjson::parse::<ConsumerIdList>(&ids.body).unwrap().consumer_id_list, ["a"]);
    assert_eq!(
        count_locked_queues(&other.call_ok(lock(request::LOCK_BATCH_MQ, "b")).await),
        0,
        "the new client keeps its locks"
    );
    let mut pull = pull("T", 0, 0, "*");
    pull.ext.set("sysFlag", "0").set("subVersion", "2");
    new.write([pull]).await;
    assert_eq!(message_bodies(&new.read_answer().await.body), [b"zero"]);
    assert_eq!(new.call_for_code(lock(request::UNLOCK_BATCH_MQ, "a")).await, response::SUCCESS);
    assert_eq!(count_locked_queues(&other.call_ok(lock(request::LOCK_BATCH_MQ, "b")).await), 1);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn heartbeat_with_illegal_names_joins_its_other_groups() {
    let f = Fixture::start().await;
    let mut client = f.client().await;
    let topics: Vec<_> = (0..2000).map(|n| format!("topic{n}")).collect();
    let legal = topics.iter().map(String::as_str);
    let topics: Vec<_> = legal.chain(["order.created", "T ", ""]).map(|topic| (topic, "*", 1)).collect();
    let long = "g".repeat(1000);
    let heartbeat = HeartbeatData {
        client_id: "a".into(),
        consumer_data_set: vec![
            consumer("shop.order", &[]),
            consumer(&long, &[]),
            consumer("", &[]),
            consumer("G", &topics),
            consumer("H", &[]),
        ],
        producer_data_set: ["", "shop.order", &long, "P"]
            .map(|p| ProducerData { group_name: p.into() })
            .into(),
        ..Default::default()
    };
    let heartbeat = fastjson::to_vec(&heartbeat).unwrap();
    assert_eq!(
        client.call_for_code(Command::request(request::HEART_BEAT, Ext::new()).with_body(heartbeat)).await,
        response::SUCCESS
    );
    let clients = f.broker.context.broker.clients();
    assert_eq!(["G", "H", "shop.order"].map(|group| clients.consumer_ids(group).len()), [1, 1, 0]);
    assert_eq!(clients.subscribed_topics("G").len(), 2003);
    assert_eq!(["P", "shop.order"].map(|group| clients.producer_group(group).unwrap().len()), [1, 1]);
    assert_eq!(clients.producer_and_consumer_group_counts(), (2, 2));
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn group_with_notifications_disabled_gets_none() {
    let f = Fixture::start().await;
    let mut client = f.client().await;
    let settings = SubscriptionGroupConfig {
        group_name: "quiet".into(),
        notify_consumer_ids_changed_enable: false,
        ..Default::default()
    };
    client.call_ok(put_group(&settings)).await;
    let broadcast = ConsumerData { message_model: MessageModel::Broadcasting, ..consumer("broadcast", &[]) };
    client.write([heartbeat("a", consumer("quiet", &[])), heartbeat("a", broadcast)]).await;
    // Each heartbeat has a new client id, which changes the membership of group "loud". The client must be notified for that
    // group only, never for "quiet" or "broadcast".
    for id in ["a", "b", "c"] {
        client.write([heartbeat(id, consumer("loud", &[]))]).await;
        let notification = loop {
            let command = client.read().await.unwrap();
            if !command.is_response() {
                break command;
            }
            assert_eq!(command.code, response::SUCCESS);
        };
        assert_eq!(notification.ext.get("consumerGroup").as_deref(), Some("loud"));
        assert_eq!(f.broker.context.broker.clients().consumer_ids("loud"), [id]);
    }
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hundreds_of_joining_consumers_are_all_notified() {
    const CONSUMER_COUNT: usize = 300;
    let f = Fixture::start().await;
    let mut clients = Vec::new();
    for n in 0..CONSUMER_COUNT {
        let mut client = f.client().await;
        client.write([heartbeat(&format!("client-{n}"), consumer("G", &[("T", "*", 1)]))]).await;
        clients.push(client);
    }
    f.wait_until(|f| f.broker.context.broker.clients().consumer_ids("G").len() == CONSUMER_COUNT).await;
    for mut client in clients {
        let mut codes = [0; 2].map(|_| None);
        // Each client gets the answer to its heartbeat and at least one notification.
        while codes.contains(&None) {
            let command = client.read().await.unwrap();
            codes[usize::from(command.is_response())] = Some(command.code);
        }
        assert_eq!(codes, [Some(request::NOTIFY_CONSUMER_IDS_CHANGED), Some(response::SUCCESS)]);
    }
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retry_topic_has_queue_count_of_its_group() {
    let f = Fixture::start().await;
    let mut client = f.client().await;
    for (group, queues) in [("four", 4), ("none", 0)] {
        let settings = SubscriptionGroupConfig {
            group_name: group.into(),
            retry_queue_nums: queues,
            ..Default::default()
        };
        client.call_ok(put_group(&settings)).await;
        assert_eq!(client.call_for_code(heartbeat("a", consumer(group, &[]))).await, response::SUCCESS);
        let topic = f.state.topics.get(&format!("%RETRY%{group}"));
        assert_eq!(topic.map_or(0, |topic| topic.read_queues), queues as u32);
    }
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_expression_is_checked_before_it_is_used() {
    let f = Fixture::start().await;
    let mut client = f.client().await;
    let check = |expression_type: &str, expression: &str| {
        let subscription_data = SubscriptionData {
            expression_type: expression_type.into(),
            sub_string: expression.into(),
            ..Default::default()
        };
        let body = CheckClientRequest { subscription_data, ..Default::default() };
        let check = Command::request(request::CHECK_CLIENT_CONFIG, Ext::new());
        check.with_body(fastjson::to_vec(&body).unwrap())
    };
    client.call_ok(check("TAG", "A || B")).await;
    client.call_ok(check("SQL92", "a BETWEEN 1 AND 3 OR b IS NULL")).await;
    let (long, deep) = ("a".repeat(1 << 20), "(".repeat(10_000));
    for (expression_type, expression, words) in [
        ("LUA", "x", "LUA"),
        ("SQL92", "a >", "expected"),
        ("SQL92", "", "expected"),
        ("SQL92", &long, "1048576 bytes"),
        ("SQL92", &deep, "nested too deeply"),
    ] {
        let answer = client.call(check(expression_type, expression)).await;
        let remark = answer.remark.unwrap();
        assert!(answer.code == response::SUBSCRIPTION_PARSE_FAILED && remark.contains(words), "{remark}");
    }
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pending_offsets_are_deleted_with_their_group() {
    let f = Fixture::start().await;
    let mut client = f.client().await;
    client.call_ok(send("T", "zero")).await;
    let joined = client.call_for_code(heartbeat("a", consumer("G", &[("T", "*", 0)]))).await;
    assert_eq!(joined, response::SUCCESS);
    let context = f.broker.context.clone();
    // Act as the task that writes pending offsets to the log: take its lock now, and propose an offset while the deletion waits.
    let mut leadership = raftmq_broker::leader::Leadership::current(&context.replica).unwrap();
    let round = leadership.lock_commits().await;
    let fields = [("groupName", "G"), ("cleanOffset", "true")];
    let delete = Command::request(request::DELETE_SUBSCRIPTIONGROUP, fields.into_iter().collect());
    let mut deleting =
        std::pin::pin!(crate::remoting::handlers::group_config::delete_group(&context, &delete));
    let first_step = |context: &mut Context<'_>| Poll::Ready(deleting.as_mut().poll(context).is_pending());
    assert!(std::future::poll_fn(first_step).await);
    let offset = OffsetCommit { group: "G".into(), topic: "T".into(), queue_id: 0, offset: 1 };
    context.replica.change_table::<Offsets>(&OffsetCommand::Commit(vec![offset])).await.unwrap();
    drop(round);
    deleting.await.unwrap();
    let state = &f.state;
    assert_eq!((state.groups.get("G"), state.offsets.get("G", "T", 0)), (None, None));
    f.stop().await;
}
