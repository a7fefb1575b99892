//! Requests that name only a tenant's own topics and groups, and could still reach another user.

use raftmq_grpc::{Method, ProtoMessage, pb};
use raftmq_remoting::codes::{request, response};

use super::client::{Attempt, command, send};
use super::scene::{A_CLIENT, A_GROUP, A_TOPIC, B_POP_GROUP, B_TOPIC, Scene};

#[test]
fn consumer_does_not_get_the_signature_of_the_operator_who_calls_it() {
    let scene = Scene::start();
    let id = scene.root.store(send(A_TOPIC, "", "own")).format();
    scene.root.join(A_GROUP, A_CLIENT);
    for code in [request::GET_CONSUMER_RUNNING_INFO, request::CONSUME_MESSAGE_DIRECTLY] {
        let call = command(code, &format!("consumerGroup={A_GROUP} clientId={A_CLIENT} msgId={id}"));
        let received = scene.root.run(&Attempt::Broker(call)).bytes;
        let received = String::from_utf8_lossy(&received);
        assert!(received.contains("clientId") && !received.contains("Signature"), "{received}");
    }
}

#[test]
fn transactions_of_another_topic_with_the_same_id_do_not_prevent_a_commit() {
    let scene = Scene::start();
    let half = "UNIQ_KEY=same TRAN_MSG=true PGROUP=p";
    scene.root.store(send(B_TOPIC, half, "first"));
    for number in 0..40 {
        scene.root.store(send(A_TOPIC, half, number.to_string()));
    }
    let commit = pb::EndTransactionRequest {
        topic: Some(pb::Resource::named(B_TOPIC)),
        transaction_id: "same".into(),
        resolution: pb::TransactionResolution::Commit.into(),
        ..Default::default()
    };
    let answer = scene.root.run(&Attempt::grpc(Method::EndTransaction, &commit)).bytes;
    assert_eq!(pb::StatusResponse::decode(&*answer).unwrap().status, Some(pb::Status::ok()));
    scene.wait_for_message(B_TOPIC);
}

#[test]
fn deleted_group_keeps_its_retries_in_a_queue_that_it_has_shared() {
    let scene = Scene::start();
    scene.store_data();
    let rules = [&*format!("Topic:{B_TOPIC}=Sub"), &format!("Group:{B_POP_GROUP}=Sub")];
    let other_owner = scene.add_user("b", &rules, &[], 0);
    let group = format!("{B_POP_GROUP}_{B_TOPIC}");
    scene.root.store(send(&format!("%RETRY%{group}"), "KEYS=k", "own"));
    scene.root.call_ok(command(request::DELETE_SUBSCRIPTIONGROUP, &format!("groupName={group}")));
    let query = format!("topic=%RETRY%{group} key=k maxNum=1 beginTimestamp=0 endTimestamp=9000000000000");
    assert_eq!(other_owner.call(command(request::QUERY_MESSAGE, &query)).code, response::NO_PERMISSION);
}
