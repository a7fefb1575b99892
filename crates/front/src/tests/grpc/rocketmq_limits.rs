//! The setting `rocketmq_limits`: each limit at its edge, with the setting and without it.

use super::*;

async fn set_limits(f: &Fixture, is_on: bool) {
    f.broker.context.broker.change_settings(&[("rocketmqLimits", is_on.to_string().as_str())]).await.unwrap();
    f.wait_until(|f| f.broker.context.broker.settings().has_rocketmq_limits == is_on).await;
}

#[track_caller]
fn assert_refused(status: &pb::Status, code: Code, text: &str) {
    assert_eq!(status.code(), code, "{status:?}");
    assert!(status.message.contains(text) && status.message.contains("rocketmq_limits"), "{status:?}");
}

fn with_property(mut message: pb::Message, name: &str, value: &str) -> pb::Message {
    message.user_properties.insert(name.into(), value.into());
    message
}

/// Returns a message at each limit, or just beyond it, with the code and the text of that limit.
fn messages_at_limits(is_beyond: bool, now_ms: i64) -> Vec<(pb::Message, Code, &'static str)> {
    let text = |bytes: usize| "x".repeat(bytes + usize::from(is_beyond));
    let plain = || message("plain", |_| ());
    let count = 128 + usize::from(is_beyond);
    let many = (0..count).fold(plain(), |message, name| with_property(message, &name.to_string(), "v"));
    let quarter = "é".repeat(2048);
    let mixed = message("mixed", |own| {
        own.tag = Some(quarter.clone());
        own.keys = vec![text(4096)];
    });
    let odd = if is_beyond { "\0" } else { "中" };
    let key = if is_beyond { " " } else { "b" };
    let due_ms = now_ms + 24 * 3_600_000 + if is_beyond { 600_000 } else { -1000 };
    let timer = message("timer", |own| own.delivery_timestamp = Some(timestamp_of(due_ms)));
    let recovery = HOUR + Duration::from_secs(u64::from(is_beyond));
    let half = message("half", |own| {
        own.set_message_type(pb::MessageType::Transaction);
        own.orphaned_transaction_recovery_duration = Some(duration_of(recovery));
    });
    let too_large = Code::MessagePropertiesTooLarge;
    vec![
        (many, too_large, "too many user properties, max is 128"),
        (message("tag", |own| own.tag = Some(text(16_384))), too_large, "max is 16384"),
        (message("key", |own| own.keys = vec![text(16_384)]), too_large, "max is 16384"),
        (with_property(mixed, &quarter, &quarter), too_large, "max is 16384"),
        (with_property(plain(), odd, "v"), Code::IllegalMessagePropertyKey, "the key of property"),
        (with_property(plain(), "k", odd), Code::IllegalMessagePropertyKey, "the value of property"),
        (message("keys", |own| own.keys = vec!["a".into(), key.into()]), Code::IllegalMessageKey, "white"),
        (message("fifo", |own| own.message_group = Some(text(63))), Code::IllegalMessageGroup, "max size"),
        (timer, Code::IllegalDeliveryTime, "max is 86400000"),
        (half, Code::BadRequest, "max is 3600"),
    ]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sends_beyond_the_limits_are_refused_only_with_the_setting() {
    let (f, client) = start_with_topic(|_| ()).await;
    let mut remoting = f.client().await;
    let now_ms = f.broker.context.message_time_ms();
    let timer = |days: u32| {
        let properties = format!("TIMER_DELAY_SEC\u{1}{}\u{2}", days * 24 * 3600);
        let header = SendHeader { properties: properties.into(), ..send_header("T") };
        Command::request(request::SEND_MESSAGE_V2, header.to_ext()).with_body("x")
    };
    for (message, ..) in messages_at_limits(true, now_ms) {
        client.send(message).await;
    }
    remoting.call_ok(timer(4)).await;

    set_limits(&f, true).await;
    for (message, ..) in messages_at_limits(false, now_ms) {
        client.send(message).await;
    }
    for (message, code, text) in messages_at_limits(true, now_ms) {
        let request = pb::SendMessageRequest { messages: vec![message] };
        assert_refused(&client.status_of(Method::SendMessage, &request).await, code, text);
    }
    remoting.call_ok(timer(2)).await;
    assert_eq!(remoting.call(timer(4)).await.code, response::MESSAGE_ILLEGAL);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pulls_and_invisible_times_are_limited_only_with_the_setting() {
    let (f, client) = start_with_topic(|_| ()).await;
    let mut remoting = f.client().await;
    // The group starts before the messages.
    client.try_receive(&receive_for(Duration::ZERO)).await;
    let messages = (0..40).map(|id| message(&format!("m{id}"), |_| ())).collect();
    assert_eq!(client.code_of(Method::SendMessage, &pb::SendMessageRequest { messages }).await, Code::Ok);
    // This query waits until the messages are dispatched.
    remoting.query_queue_field(request::GET_MAX_OFFSET, "T", "offset").await;
    let mut large_pull = pull("T", 0, 0, "*");
    large_pull.ext.set("maxMsgNums", "50");
    large_pull.ext.set("consumerGroup", "pulling");
    let hide_for = |ms: u64| pb::ReceiveMessageRequest {
        batch_size: 1,
        invisible_duration: Some(duration_of(Duration::from_millis(ms))),
        ..receive_for(Duration::from_secs(1))
    };
    let beyond = [(9_999, "the invisibleTime is too small"), (43_200_001, "the invisibleTime is too large")];

    set_limits(&f, true).await;
    assert_eq!(message_bodies(&remoting.call_ok(large_pull.clone()).await.body).len(), 32);
    for (ms, text) in beyond {
        let status = client.status_of(Method::ReceiveMessage, &hide_for(ms)).await;
        assert_refused(&status, Code::IllegalInvisibleTime, text);
    }
    client.receive(&hide_for(10_000), 1).await;
    let receipt = handle(&client.receive(&hide_for(43_200_000), 1).await[0]);
    let longer = client.change_invisible_time(receipt.clone(), 13 * HOUR).await;
    assert_refused(&longer.status.unwrap(), Code::IllegalInvisibleTime, "too large");
    let shorter = client.change_invisible_time(receipt, Duration::from_secs(1)).await;
    assert_eq!(shorter.status, Some(pb::Status::ok()), "push consumers retry after a second in this way");
    client.receive(&push_receive_for(Duration::from_secs(1)), 1).await;

    set_limits(&f, false).await;
    assert_eq!(message_bodies(&remoting.call_ok(large_pull).await.body).len(), 40);
    for (ms, _) in beyond {
        client.receive(&hide_for(ms), 1).await;
    }
    f.stop().await;
}
