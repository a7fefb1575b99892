//! Tests that gRPC clients cannot use up what all share.

use futures_util::TryStreamExt;
use futures_util::future::join_all;
use raftmq_grpc::framing::RpcCode;
use raftmq_world::Credentials;

use super::*;
use crate::limits::GRPC_CALLS_MAX;
use crate::tests::shares::{SECRET, SharedGroup, account};

impl GrpcClient {
    /// Returns another user's client on the same connection.
    fn signed(&self, user: &str, secret: &str) -> Self {
        let mut client = self.clone();
        client.0.metadata.sign(&Credentials::new(user, secret));
        client
    }
}

/// Many groups receive one message over a connection that does not read, so all answers wait at once.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn large_message_for_many_groups_is_not_copied_and_closes_no_connection() {
    const GROUPS: usize = 16;
    let limits = Limits { output_bytes: 2 << 20, output_bytes_pause: 64 << 20, ..Limits::default() };
    let group = SharedGroup::start(limits).await;
    let body = group.fill(1, 900_000).await;
    for (broker, name) in [(&group.leader, "direct"), (&group.follower, "forwarded")] {
        let client = GrpcClient::connect(broker, "c").await.signed("alice", SECRET);
        let open = |n| {
            let request =
                pb::ReceiveMessageRequest { group: named(&format!("{name}{n}")), ..receive_for(HOUR) };
            client.0.open(Method::ReceiveMessage, stream::iter([request.encode_to_vec().into()]))
        };
        let unread = timeout(TEST_TIMEOUT, join_all((0..GROUPS).map(open))).await.unwrap();
        for member in [&group.leader, &group.follower] {
            assert!(member.context.process.shares.used(Budget::Output) < GROUPS * 1024);
        }
        let reading = join_all(unread.into_iter().map(|call| call.unwrap().try_collect::<Vec<_>>()));
        for responses in timeout(TEST_TIMEOUT, reading).await.unwrap() {
            let content = pb::ReceiveMessageResponse::decode(responses.unwrap().remove(1)).unwrap().content;
            assert!(matches!(content, Some(Content::Message(message)) if message.body == body));
        }
    }
    group.cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wrong_secret_or_spent_share_refuses_nobody_else_on_the_connection() {
    let limits = Limits::default();
    let group = SharedGroup::start(limits.clone()).await;
    let request = pb::SendMessageRequest { messages: vec![message("a", |_| ())] };
    for broker in [&group.leader, &group.follower] {
        let proxy = GrpcClient::connect(broker, "c").await;
        let send = async |user, secret| {
            let client = proxy.signed(user, secret);
            let response = client.0.call::<pb::StatusResponse>(Method::SendMessage, &request).await;
            response.map(|response| response.status.unwrap().code()).map_err(|status| status.code())
        };
        assert_eq!(send("alice", "old").await, Ok(Code::Unauthorized));
        assert_eq!(send("bob", SECRET).await, Ok(Code::Ok));
        assert_eq!(send("alice", SECRET).await, Ok(Code::Ok));
        for (budget, limit, refusal) in [
            (Budget::GrpcCalls, GRPC_CALLS_MAX, Err(RpcCode::ResourceExhausted)),
            (Budget::Input, limits.input_bytes, Err(RpcCode::ResourceExhausted)),
            (Budget::InFlight, limits.bytes_in_flight, Ok(Code::TooManyRequests)),
        ] {
            let _claims =
                [&group.leader, &group.follower].map(|at| account(at, "alice").claim(budget, limit));
            assert_eq!(send("alice", SECRET).await, refusal, "{budget:?}");
            assert_eq!(send("bob", SECRET).await, Ok(Code::Ok), "{budget:?}");
        }
    }
    group.cluster.stop().await;
}
