//! Waiting messages that share a key.

use raftmq_remoting::codes::request;
use serde_json::{Value, json};

use super::http_api::all_items;
use super::shop::Shop;
use crate::folder::wait_until;

/// This is more than a list takes from the index for one key.
const COMMON: usize = 4200;
const RARE: usize = 600;

/// Sends `count` messages without waiting for each answer.
fn send_many(shop: &Shop, sys_flag: i32, properties: &str, prefix: &str, count: usize) {
    let requests = (0..count).map(|number| {
        let properties = format!("UNIQ_KEY={prefix}{number};{properties}");
        Shop::send_fields("Orders", sys_flag, &properties)
    });
    shop.call_all(request::SEND_MESSAGE_V2, &Vec::from_iter(requests));
}

fn ids(shop: &Shop, path: &str) -> Vec<String> {
    let items = all_items(shop, path, 1000);
    let mut ids: Vec<_> = items.iter().map(|item| item["id"].as_str().unwrap().to_owned()).collect();
    ids.sort();
    ids
}

fn numbered(prefixes: &[&str], count: usize) -> Vec<String> {
    let of_prefix = |prefix| (0..count).map(move |number| format!("{prefix}{number}"));
    let mut ids: Vec<_> = prefixes.iter().flat_map(of_prefix).collect();
    ids.sort();
    ids
}

#[test]
fn every_waiting_message_with_a_key_is_listed_however_many_share_it() {
    let mut shop = Shop::start();
    shop.send("Orders", 0, "UNIQ_KEY=common;TIMER_DELAY_SEC=3600;", "the oldest");
    for (key, count) in [("rare", RARE), ("common", COMMON)] {
        send_many(&shop, 0, &format!("KEYS={key};TIMER_DELAY_SEC=3600;"), &format!("timer-{key}"), count);
        send_many(&shop, 0, &format!("KEYS={key};DELAY=18;"), &format!("level-{key}"), count);
        send_many(&shop, 4, &format!("KEYS={key};TRAN_MSG=true;PGROUP=shop;"), &format!("half-{key}"), count);
    }
    let last = format!("/transactions?key=half-common{}", COMMON - 1);
    wait_until("the index", || shop.get(&last)["items"] != json!([]));

    let cancelled = shop.ok("POST /delayed-messages/cancel", json!({ "topic": "Orders", "id": "common" }));
    assert_eq!(cancelled["cancelled"], 1);
    wait_until("the follower's copy", || {
        !ids(&shop, "/delayed-messages?topic=Orders").contains(&"common".into())
    });
    for (key, count) in [("rare", RARE), ("common", COMMON)] {
        let delayed = numbered(&[&format!("timer-{key}"), &format!("level-{key}")], count);
        assert!(ids(&shop, &format!("/delayed-messages?key={key}")) == delayed, "{key}");
        let halves = numbered(&[&format!("half-{key}")], count);
        assert!(ids(&shop, &format!("/transactions?key={key}")) == halves, "{key}");
    }
    assert_eq!(all_items(&shop, "/delayed-messages?key=common&topic=Other", 1000), Vec::<Value>::new());
}
