//! `raftmq restore --topic`.

use super::*;

/// Returns the messages of a topic by queue and offset, without the fields that a restore changes.
fn content(site: &Site, topic: &str) -> BTreeMap<(u64, u64), Value> {
    let parse = |line: &str| {
        let mut message: Value = serde_json::from_str(line).unwrap();
        message["stored_ms"].take();
        message["topic"].take();
        ((message["queue"].as_u64().unwrap(), message["offset"].as_u64().unwrap()), message)
    };
    site.client(&format!("receive {topic} --json"), "").lines().map(parse).collect()
}

#[test]
fn deleted_topic_returns_with_its_queues_order_ids_and_settings() {
    let site = Site::start();
    site.manage("topic create Orders --queues 16 --attribute dedup.window.ms=654321", "");
    fs::write(site.folder.path("lines"), (0..20).map(|n| format!("{n}\n")).collect::<String>()).unwrap();
    site.client("send Orders --file lines --property __SHARDINGKEY=account --tag paid", "");
    let keyed = content(&site, "Orders");
    assert!(keyed.iter().all(|((_, offset), message)| message["body"].as_str() == Some(&offset.to_string())));
    site.manage("backup early", "is complete");
    // The client compresses bodies of this size.
    fs::write(site.folder.path("lines"), (0..20).map(|n| format!("{n:09000}\n")).collect::<String>())
        .unwrap();
    site.client("send Orders --file lines", "");
    site.client("send Orders delayed --delay 1s", "");
    wait_until("the delayed message", || content(&site, "Orders").len() == 41);
    let original = content(&site, "Orders");
    site.manage("topic delete Orders --yes", "");
    site.manage("backup copy", "is complete");

    // The early backup leaves the topic as an interrupted run would.
    site.manage("restore early --topic Orders", "with 20 messages");
    site.manage("restore copy --topic Orders", "with 21 messages; it had 20 already");
    site.manage("restore copy --topic Orders", "with 0 messages");
    assert_eq!(content(&site, "Orders"), original);
    site.manage("topic show Orders --json", "654321");

    let refuses = |flags: &str, reason| {
        site.folder.expect(&format!("restore copy {flags} {}", site.admin(2)), 1, reason)
    };
    site.client("send Other newer", "");
    refuses("--topic Orders --into Other", "has other messages");
    let appended = site.manage("restore copy --topic Orders --into Other --append", "with 41 messages");
    assert!(appended.contains("had dedup.window.ms=654321 in the backup"), "{appended}");
    wait_until("the new queues", || content(&site, "Other").len() == 42);
    site.manage("topic create Wide --queues 20", "");
    site.client("send Wide newer --queue broker-a/19", "");
    refuses("--topic Orders --into Wide", "has other messages");
    refuses("--topic Missing", "has no messages");
    site.manage("backup copy", "is complete");
    refuses("--topic Orders", "Choose one");
}

#[test]
fn appended_messages_return_to_their_lite_topics() {
    let site = Site::start();
    site.manage("topic create Chats --type lite", "");
    site.client("send Chats hello --lite-topic alice", "");
    site.client("send Chats again --lite-topic alice --property INNER_MULTI_DISPATCH=%LMQ%kitchen", "");
    site.manage("topic delete Chats --yes", "");
    site.manage("backup copy", "is complete");

    // A producer creates the topic again, but not as a parent.
    site.client("send Chats newer", "");
    site.manage("restore copy --topic Chats --append", "their consumers do not get 1 message");
    let children = format!("topic children Chats --json {}", site.admin(1));
    wait_until("the lite topic", || {
        let listed: Value = serde_json::from_str(&site.folder.run(&children).1).unwrap_or_default();
        listed["items"][0]["name"] == "alice" && listed["items"][0]["max_offset"] == 2
    });

    site.client("send Other newer", "");
    let into_other = format!("restore copy --topic Chats --into Other --append {}", site.admin(1));
    site.folder.expect(&into_other, 1, "Other is not a parent of lite topics");
    assert_eq!(content(&site, "Other").len(), 1);
}
