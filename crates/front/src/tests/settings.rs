//! Tests of the validation of settings, and of requests for missing topics, queues and groups. The expected response codes are
//! those of RocketMQ 5.4.0.

use raftmq_broker::state::{GroupCommand, Groups, SubscriptionGroup};
use raftmq_remoting::body::{TopicConfig, TopicConfigList, TopicList};

use super::groups::{count_locked_queues, lock_queues};
use super::*;

fn request_with_fields<'a>(code: i32, fields: impl IntoIterator<Item = (&'a str, &'a str)>) -> Command {
    Command::request(code, fields.into_iter().collect())
}

/// Returns a request that creates or updates a topic with one queue. `more` adds or overrides header fields.
fn put_topic<'a>(name: &'a str, more: impl IntoIterator<Item = (&'a str, &'a str)>) -> Command {
    let plain = [
        ("topic", name),
        ("defaultTopic", "TBW102"),
        ("readQueueNums", "1"),
        ("writeQueueNums", "1"),
        ("perm", "6"),
        ("topicFilterType", "SINGLE_TAG"),
        ("order", "false"),
    ];
    let mut command = request_with_fields(request::UPDATE_AND_CREATE_TOPIC, plain);
    for (name, value) in more {
        command.ext.set(name, value);
    }
    command
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn missing_features_are_refused_by_name() {
    let f = Fixture::start().await;
    let mut client = f.client().await;
    let bare = |code: i32| Command::request(code, Ext::new());
    for (command, words) in [
        (put_topic("A", [("attributes", "+cleanup.policy=COMPACTION")]), "COMPACTION is not supported"),
        (bare(request::UPDATE_AND_CREATE_STATIC_TOPIC), "static topics"),
        (bare(request::CONTROLLER_GET_METADATA_INFO), "there is no controller"),
        (bare(request::CONTROLLER_ELECT_MASTER), "raftmq member"),
        (bare(request::GET_CONTROLLER_CONFIG), "there is no controller"),
    ] {
        let refused = client.call(command).await;
        assert_ne!(refused.code, response::SUCCESS, "{words}");
        assert!(refused.remark.as_ref().is_some_and(|remark| remark.contains(words)), "{refused:?}");
    }
    assert!(f.state.topics.get("A").is_none());
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn static_topic_is_an_ordinary_one_unless_it_is_spread_or_remapped() {
    let f = Fixture::start().await;
    let mut client = f.client().await;
    let own = f.broker.context.config.broker_name.as_str();
    let place = |broker: &str, id: u32| format!(r#"{{"bname":"{broker}","queueId":{id},"logicOffset":0}}"#);
    for (topic, total, places, is_created) in [
        ("Whole", 1, place(own, 0), true),
        ("Spread", 2, place(own, 0), false),
        ("Renumbered", 1, place(own, 1), false),
        ("Remapped", 1, format!("{},{}", place("other", 0), place(own, 0)), false),
    ] {
        let body = format!(r#"{{"totalQueues":{total},"hostedQueues":{{0:[{places}]}}}}"#);
        let command = Command::request(request::UPDATE_AND_CREATE_STATIC_TOPIC, put_topic(topic, []).ext);
        let answer = client.call(command.with_body(body.into_bytes())).await;
        assert_eq!(f.state.topics.has(topic), is_created, "{answer:?}");
        assert_eq!(answer.remark.is_some_and(|remark| remark.contains("cannot be remapped")), !is_created);
    }
    let elsewhere = Command::request(request::UPDATE_AND_CREATE_STATIC_TOPIC, put_topic("Elsewhere", []).ext);
    client.call_ok(elsewhere.with_body(br#"{"totalQueues":4,"hostedQueues":{}}"#.to_vec())).await;
    assert!(!f.state.topics.has("Elsewhere"));
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lists_of_topics_and_groups_are_deleted_despite_refused_ones() {
    let f = Fixture::start().await;
    let mut client = f.client().await;
    let with_body = |code, body: &str| Command::request(code, Ext::new()).with_body(body.as_bytes().to_vec());
    for topic in ["A", "B", "C"] {
        client.call_ok(put_topic(topic, [])).await;
    }
    for group in ["keeps", "cleans"] {
        let config = format!(r#"{{"groupName":"{group}"}}"#);
        client.call_ok(with_body(request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP, &config)).await;
        let commit = [("consumerGroup", group), ("topic", "C"), ("queueId", "0"), ("commitOffset", "0")];
        client.call_ok(request_with_fields(request::UPDATE_CONSUMER_OFFSET, commit)).await;
        wait_until(|| f.state.offsets.get(group, "C", 0).is_some()).await;
    }
    let topics = r#"{"topicList":["A","TBW102","Missing","B"]}"#;
    let answer = client.call(with_body(request::DELETE_TOPIC_IN_BROKER_LIST, topics)).await;
    assert!(answer.remark.as_ref().is_some_and(|remark| remark.starts_with("1 of 4 refused")), "{answer:?}");
    assert_eq!(["A", "B", "C", "TBW102"].map(|name| f.state.topics.has(name)), [false, false, true, true]);
    for body in [r#"{"groupNameList":["keeps"]}"#, r#"{"groupNameList":["cleans"],"cleanOffset":true}"#] {
        client.call_ok(with_body(request::DELETE_SUBSCRIPTION_GROUP_LIST, body)).await;
    }
    let remains = |group| (f.state.groups.get(group).is_some(), f.state.offsets.get(group, "C", 0));
    assert_eq!(["keeps", "cleans"].map(remains), [(false, Some(0)), (false, None)]);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn settings_without_an_effect_are_refused() {
    let f = Fixture::start().await;
    let mut client = f.client().await;
    for (text, code) in [
        ("+message.type=FOO", response::SYSTEM_ERROR),
        ("+foo=bar", response::SYSTEM_ERROR),
        ("+message.type=", response::SYSTEM_ERROR),
        ("+message.type=DELAY,+message.type=FIFO", response::SYSTEM_ERROR),
        ("+queue.type=BatchCQ", response::INVALID_PARAMETER),
        ("+cleanup.policy=COMPACTION", response::INVALID_PARAMETER),
    ] {
        assert_eq!(client.call(put_topic("A", [("attributes", text)])).await.code, code, "{text}");
    }
    let bad = put_topic("A", [("topicFilterType", "FOO")]);
    assert_eq!(client.call(bad).await.code, response::SYSTEM_ERROR);
    assert!(f.state.topics.get("A").is_none());
    client.call_ok(put_topic("A", [("attributes", "+message.type=FIFO")])).await;
    client.call_ok(put_topic("A", [])).await;
    assert_eq!(f.state.topics.get("A").unwrap().attributes["message.type"], "FIFO");

    let group = |attributes: &str| {
        let body = format!(r#"{{"groupName":"G","attributes":{attributes}}}"#);
        Command::request(request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP, Ext::new()).with_body(body)
    };
    for bad in [r#"{"+foo":"1"}"#, r#"{"priority.factor":"100"}"#, r#"{"+priority.factor":"101"}"#] {
        assert_ne!(client.call(group(bad)).await.code, response::SUCCESS, "{bad}");
    }
    client.call_ok(group(r#"{"+priority.factor":"100"}"#)).await;
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn valid_topics_of_list_are_created_despite_refused_ones() {
    let f = Fixture::start().await;
    let mut client = f.client().await;
    let list = |first: &str, attribute: &str, second: &str| {
        let attributes = [(attribute.to_owned(), "FIFO".to_owned())].into();
        let first = TopicConfig { topic_name: first.into(), attributes, ..TopicConfig::default() };
        let second = TopicConfig { topic_name: second.into(), ..TopicConfig::default() };
        let body = TopicConfigList { topic_config_list: vec![first, second] };
        Command::request(request::UPDATE_AND_CREATE_TOPIC_LIST, Ext::new())
            .with_body(fastjson::to_vec(&body).unwrap())
    };
    let illegal = client.call(list("order.created", "+message.type", "L1")).await;
    assert_eq!(illegal.code, response::INVALID_PARAMETER);
    assert!(illegal.remark.unwrap().contains("order.created"));
    assert_eq!(client.call(list("L2", "message.type", "L3")).await.code, response::SYSTEM_ERROR);
    assert_eq!(["L1", "L2", "L3"].map(|name| f.state.topics.has(name)), [true, false, true]);
    client.call_ok(list("L2", "+message.type", "L3")).await;
    assert_eq!(f.state.topics.get("L2").unwrap().attributes["message.type"], "FIFO");
    let answer = client.call_ok(request_with_fields(request::GET_SYSTEM_TOPIC_LIST_FROM_BROKER, [])).await;
    let system = fastjson::parse::<TopicList>(&answer.body).unwrap().topic_list;
    assert!(
        system.contains(&"C1_REPLY_TOPIC".to_owned()) && !system.contains(&"L1".to_owned()),
        "{system:?}"
    );
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn group_of_more_than_120_characters_is_served_only_if_it_exists() {
    let f = Fixture::start().await;
    let mut client = f.client().await;
    client.call_ok(send("T", "x")).await;
    let (old, new) = ("o".repeat(130), "n".repeat(121));
    // Only an earlier release would create this consumer group.
    let creation = GroupCommand::Put(SubscriptionGroup::new(old.as_str()));
    f.broker.context.replica.change_table::<Groups>(&creation).await.unwrap();
    let refused = (response::SUBSCRIPTION_GROUP_NOT_EXIST, response::INVALID_PARAMETER);
    for (group, codes) in [(&old, (0, 0)), (&new, refused), (&new[1..].to_owned(), (0, 0))] {
        // `sysFlag` 7 includes the commit bit, so this pull also commits an offset.
        let mut pull = pull("T", 0, 5000, "*");
        pull.ext.set("consumerGroup", group).set("sysFlag", "7");
        let settings = SubscriptionGroupConfig { group_name: group.clone(), ..Default::default() };
        let answered = (client.call(pull).await.code, client.call(put_group(&settings)).await.code);
        assert_eq!(answered, codes, "{group}");
    }
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn offset_of_a_queue_is_committed_while_its_topic_is_smaller() {
    let f = Fixture::start().await;
    let mut client = f.client().await;
    let resize = |queues| put_topic("T", [("readQueueNums", queues), ("writeQueueNums", queues)]);
    let of_queue = |code, queue| {
        request_with_fields(
            code,
            [("consumerGroup", "G"), ("topic", "T"), ("queueId", queue), ("commitOffset", "1")],
        )
    };
    client
        .call_ok(put_group(&SubscriptionGroupConfig { group_name: "G".into(), ..Default::default() }))
        .await;
    client.call_ok(resize("4")).await;
    let last = SendHeader { queue_id: 3, ..send_header("T") }.to_ext();
    client.call_ok(Command::request(request::SEND_MESSAGE_V2, last).with_body("x")).await;
    client.call_ok(resize("2")).await;
    for queue in ["2", "3"] {
        client.call_ok(of_queue(request::UPDATE_CONSUMER_OFFSET, queue)).await;
    }
    let impossible = client.call(of_queue(request::UPDATE_CONSUMER_OFFSET, "1024")).await;
    assert_eq!(impossible.code, response::INVALID_PARAMETER);
    let end = client.call_ok(of_queue(request::GET_MAX_OFFSET, "3")).await;
    assert_eq!(end.ext.get_i64("offset"), Ok(Some(1)));
    assert_eq!(
        count_locked_queues(&client.call_ok(lock_queues(request::LOCK_BATCH_MQ, "a", &[2, 3])).await),
        1
    );
    client.call_ok(resize("4")).await;
    let committed = client.call_ok(of_queue(request::QUERY_CONSUMER_OFFSET, "3")).await;
    assert_eq!(committed.ext.get_i64("offset"), Ok(Some(1)));
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn missing_queues_and_groups_are_answered_as_in_rocketmq() {
    let f = Fixture::start().await;
    let mut client = f.client().await;
    client.call_ok(put_topic("T", [])).await;
    client.call_ok(send("T", "x")).await;
    for (topic, queue) in [("T", "1"), ("T", "-1"), ("nothing", "0"), ("a b", "0"), ("", "0")] {
        for (code, field, value) in [
            (request::GET_MAX_OFFSET, "offset", 0),
            (request::GET_MIN_OFFSET, "offset", 0),
            (request::SEARCH_OFFSET_BY_TIMESTAMP, "offset", 0),
            (request::GET_EARLIEST_MSG_STORETIME, "timestamp", -1),
        ] {
            let request =
                request_with_fields(code, [("topic", topic), ("queueId", queue), ("timestamp", "1")]);
            let answer = client.call_ok(request).await;
            assert_eq!(answer.ext.get_i64(field).unwrap(), Some(value), "{code} {topic:?} {queue}");
        }
    }
    let group = [("consumerGroup", "a b"), ("topic", "T"), ("queueId", "0"), ("commitOffset", "1")];
    let query = [("consumerGroup", "G"), ("topic", "T"), ("queueId", "-1")];
    let mut far = send_header("T");
    far.queue_id = 7;
    let pulls = |topic: &str, group: &str| {
        let body = format!(r#"{{"topic":"{topic}","consumerGroup":"{group}","mode":"PULL"}}"#);
        Command::request(request::SET_MESSAGE_REQUEST_MODE, Ext::new()).with_body(body)
    };
    for (request, code) in [
        (pulls("T", "G"), response::SUCCESS),
        (pulls("nothing", "G"), response::TOPIC_NOT_EXIST),
        (pulls("%RETRY%G", "G"), response::NO_PERMISSION),
        (pulls("T", "a b"), response::SUBSCRIPTION_GROUP_NOT_EXIST),
        (request_with_fields(request::UPDATE_CONSUMER_OFFSET, group), response::SUBSCRIPTION_GROUP_NOT_EXIST),
        (request_with_fields(request::QUERY_CONSUMER_OFFSET, query), response::QUERY_NOT_FOUND),
        (Command::request(request::SEND_MESSAGE_V2, far.to_ext()).with_body("x"), response::SYSTEM_ERROR),
        (request_with_fields(request::DELETE_TOPIC_IN_BROKER, [("topic", "a b")]), response::SUCCESS),
        (request_with_fields(request::DELETE_TOPIC_IN_BROKER, [("topic", " ")]), response::INVALID_PARAMETER),
    ] {
        let request_code = request.code;
        assert_eq!(client.call(request).await.code, code, "{request_code}");
    }
    f.stop().await;
}
