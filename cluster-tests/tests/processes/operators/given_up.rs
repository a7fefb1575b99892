//! Operators resend the messages of transactions that the broker has given up.

use raftmq_message::topic::TRANS_CHECK_MAX_TIME_TOPIC;
use raftmq_remoting::codes::request;
use serde_json::json;

use super::shop::{Shop, api};
use crate::folder::wait_until;

#[test]
fn resend_and_late_commit_deliver_a_given_up_message_once_and_never_after_a_rollback() {
    let mut shop = Shop::start();
    shop.run("topic create Payments --queues 1 --broker broker-a");
    shop.run("settings set transaction_check_max 0 --yes");
    let mut ends = Vec::new();
    for (number, id) in ["resent", "committed", "rolled-back"].into_iter().enumerate() {
        let properties = format!("UNIQ_KEY={id};TRAN_MSG=true;PGROUP=shop;CHECK_IMMUNITY_TIME_IN_SECONDS=0;");
        let half = shop.send("Payments", 4, &properties, id);
        let given_up = format!("/topics/{TRANS_CHECK_MAX_TIME_TOPIC}");
        wait_until("the broker to give up", || shop.get(&given_up)["messages"] == number + 1);
        // The shop has two half messages of its own.
        ends.push(json!({
            "producerGroup": "shop",
            "tranStateTableOffset": (number + 2).to_string(),
            "commitLogOffset": half.to_string(),
            "commitOrRollback": if id == "rolled-back" { "12" } else { "8" },
        }));
    }
    let resend = |offset: usize| {
        format!("POST /topics/{TRANS_CHECK_MAX_TIME_TOPIC}/messages/broker-a/0/{offset}/resend")
    };
    let sent = shop.ok(&resend(0), json!({}));
    assert_eq!(sent, json!({ "id": "resent", "broker": "broker-a", "queue": 0, "offset": 0 }));
    for end in ends {
        shop.call(0, request::END_TRANSACTION, end, "");
    }
    for (offset, reason) in
        ["in its topic already", "in its topic already", "was rolled back"].into_iter().enumerate()
    {
        let answer = api(shop.address, &resend(offset), &json!({}));
        assert!(answer.status != 200 && answer.body.contains(reason), "{}", answer.body);
    }
    let last = shop.ok("POST /topics/Payments/messages", json!({ "body": "last" }));
    assert_eq!(last["offset"], 2);
}
