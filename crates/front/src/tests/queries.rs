//! Tests of queries for messages by key and by queue, at every member.

use raftmq_message::RecordIter;
use raftmq_remoting::body::QueryConsumeQueueResponse;
use raftmq_remoting::header::{QueryConsumeQueueHeader, QueryMessageHeader, QueryMessageResponse};

use super::test_cluster::TestCluster;
use super::*;

/// Returns a send of a message with keys and a unique key.
fn send_with_keys(topic: &'static str, id: &str, keys: &str) -> Command {
    let list = format!("KEYS\u{1}{keys}\u{2}UNIQ_KEY\u{1}{id}\u{2}TAGS\u{1}TagX\u{2}");
    let header = SendHeader { properties: list.into(), ..send_header(topic) };
    Command::request(request::SEND_MESSAGE_V2, header.to_ext()).with_body(id.to_owned())
}

pub(super) fn key_query(topic: &str, key: &str) -> QueryMessageHeader {
    QueryMessageHeader {
        topic: topic.into(),
        key: key.into(),
        max_num: 64,
        begin_timestamp: 0,
        end_timestamp: i64::MAX,
        unique_key: false,
        index_type: None,
    }
}

/// Returns the bodies of the messages that a query finds, or the response code of a refusal.
async fn query_bodies(client: &mut Client, query: &QueryMessageHeader) -> Result<Vec<String>, i32> {
    let answer = client.call(Command::request(request::QUERY_MESSAGE, query.to_ext())).await;
    if answer.code != response::SUCCESS {
        return Err(answer.code);
    }
    assert!(QueryMessageResponse::decode(&answer).unwrap().index_last_update_phyoffset > 0);
    let bodies = message_bodies(&answer.body).into_iter();
    Ok(bodies.map(|body| String::from_utf8(body).unwrap()).collect())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_member_finds_messages_by_key_and_by_time() {
    let cluster = TestCluster::start().await;
    let leader = cluster.leader().await;
    let mut client = cluster.client(leader).await;
    for n in 0..100 {
        client.call_ok(send_with_keys("T", &format!("id{n}"), &format!("key{n} all all"))).await;
    }
    let last = format!("id{}", 99);
    for at in 0..3 {
        let mut client = cluster.client(at).await;
        // Poll, because the last acknowledged message might not have reached this member yet.
        let query = key_query("T", "key99");
        let start = Instant::now();
        while query_bodies(&mut client, &query).await != Ok(vec![last.clone()]) {
            assert!(start.elapsed() < TEST_TIMEOUT, "member {at} does not find it");
        }
        let unique = QueryMessageHeader { unique_key: true, max_num: 0, ..key_query("T", "id7") };
        assert_eq!(query_bodies(&mut client, &unique).await, Ok(vec!["id7".to_owned()]));
        let few = QueryMessageHeader { max_num: 3, ..key_query("T", "all") };
        let newest: Vec<_> = (97..100).map(|n| format!("id{n}")).collect();
        assert_eq!(query_bodies(&mut client, &few).await, Ok(newest), "the newest messages, in order");
        let everything = QueryMessageHeader { max_num: i32::MAX, ..key_query("T", "all") };
        assert_eq!(
            query_bodies(&mut client, &everything).await.unwrap().len(),
            64,
            "the number of messages in an answer is limited"
        );
        let tagged = |tag: &str| QueryMessageHeader {
            index_type: Some("T".into()),
            max_num: 2,
            ..key_query("T", tag)
        };
        assert_eq!(
            query_bodies(&mut client, &tagged("TagX")).await,
            Ok(vec!["id98".to_owned(), last.clone()])
        );
        for nothing in [
            tagged("TagY"),
            key_query("T", "key100"),
            key_query("U", "key99"),
            key_query("T", ""),
            key_query("T", &"x".repeat(30_000)),
            QueryMessageHeader { begin_timestamp: i64::MAX, ..key_query("T", "all") },
            QueryMessageHeader { end_timestamp: 1, ..key_query("T", "all") },
            QueryMessageHeader {
                begin_timestamp: i64::MIN,
                end_timestamp: i64::MIN,
                ..key_query("T", "all")
            },
            QueryMessageHeader { max_num: -1, ..key_query("T", "all") },
        ] {
            assert_eq!(
                query_bodies(&mut client, &nothing).await,
                Err(response::QUERY_NOT_FOUND),
                "{nothing:?}"
            );
        }
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_of_a_deleted_topic_are_not_found() {
    let f = Fixture::start().await;
    let mut client = f.client().await;
    client.call_ok(send_with_keys("T", "old", "k")).await;
    assert_eq!(query_bodies(&mut client, &key_query("T", "k")).await, Ok(vec!["old".to_owned()]));
    let delete = Command::request(request::DELETE_TOPIC_IN_BROKER, [("topic", "T")].into_iter().collect());
    client.call_ok(delete).await;
    assert_eq!(query_bodies(&mut client, &key_query("T", "k")).await, Err(response::QUERY_NOT_FOUND));
    client.call_ok(send_with_keys("T", "new", "k")).await;
    assert_eq!(query_bodies(&mut client, &key_query("T", "k")).await, Ok(vec!["new".to_owned()]));
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn consume_queue_query_lists_units() {
    let f = Fixture::start().await;
    let mut client = f.client().await;
    for body in ["a", "b", "c"] {
        client.call_ok(send("T", body)).await;
    }
    let ask = |queue_id, index, count, group: Option<&str>| {
        let header = QueryConsumeQueueHeader {
            topic: "T".into(),
            queue_id,
            index,
            count,
            consumer_group: group.map(str::to_owned),
        };
        Command::request(request::QUERY_CONSUME_QUEUE, header.to_ext())
    };
    let read = |answer: Command| fastjson::parse::<QueryConsumeQueueResponse>(&answer.body).unwrap();
    let units_reply = read(client.call_ok(ask(0, 1, 1, None)).await);
    assert_eq!(
        (units_reply.min_queue_index, units_reply.max_queue_index, units_reply.queue_data.len()),
        (0, 3, 1)
    );
    let unit = &units_reply.queue_data[0];
    let viewed: Ext = [("offset", unit.physic_offset.to_string().as_str())].into_iter().collect();
    let record = client.call_ok(Command::request(request::VIEW_MESSAGE_BY_ID, viewed)).await.body;
    assert_eq!((message_bodies(&record), record.len()), (vec![b"b".to_vec()], unit.physic_size as usize));
    assert_eq!(RecordIter::new(&record).next().unwrap().unwrap().property("TAGS"), Some("TagA"));
    assert_eq!(unit.tags_code, 2_598_919);
    assert_eq!(read(client.call_ok(ask(0, 0, i32::MAX, None)).await).queue_data.len(), 3);
    for (index, count) in [(3, 5), (-1, 5), (0, -5), (i64::MAX, i32::MAX)] {
        assert!(
            read(client.call_ok(ask(0, index, count, None)).await).queue_data.is_empty(),
            "{index} {count}"
        );
    }
    let absent = read(client.call_ok(ask(0, 0, 1, Some("G"))).await);
    assert_eq!(absent.filter_data.as_deref(), Some("G@T is not online!"));
    client.write([heartbeat("c", consumer("G", &[("T", "TagB", 1)]))]).await;
    client.read_answer().await;
    let present = read(client.call_ok(ask(0, 0, 1, Some("G"))).await);
    assert_eq!(present.subscription_data.unwrap().sub_string, "TagB");
    assert_eq!(client.call(ask(77, 0, 1, None)).await.remark.as_deref(), Some("77@T is not exist!"));
    f.stop().await;
}
