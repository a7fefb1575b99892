//! Tests of the way on which a member takes operators' actions to its leader.

use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};

use super::test_cluster::TestCluster;
use super::*;
use crate::Refusal;

/// Lets each member answer an action with its body, but never an empty one. Returns the executing members.
fn record_executions(cluster: &TestCluster) -> UnboundedReceiver<usize> {
    let (sender, executions) = unbounded_channel();
    for (at, (broker, _)) in cluster.members.iter().enumerate() {
        let sender = sender.clone();
        broker.context.process.set_admin_handler(Box::new(move |_, action| {
            sender.send(at).unwrap();
            Some(Box::pin(async move {
                if action.body.is_empty() { std::future::pending().await } else { Ok(action.body.to_vec()) }
            }))
        }));
    }
    executions
}

async fn act(member: &BrokerServer, bytes: usize, wait_ms: u64) -> Result<usize, Refusal> {
    let action = Command::request(request::ADMIN_ACTION, Ext::new()).with_body(vec![1; bytes]);
    let deadline = raftmq_remoting::deadline_in(Duration::from_millis(wait_ms));
    member.act(&action, deadline).await.map(|answer| answer.len())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn action_reaches_the_leader_although_no_client_can_connect() {
    let limits = Limits { connections: 0, ..Limits::default() };
    let mut cluster = TestCluster::start_configured(limits, |_| World::system(), |_| (), |_| ()).await;
    let mut executions = record_executions(&cluster);
    for (member, _) in &cluster.members {
        let leader = cluster.leader().await;
        // Request and answer exceed the window of a stream.
        assert_eq!(act(member, 600_000, 30_000).await, Ok(600_000));
        assert_eq!(executions.try_recv(), Ok(leader));
    }
    cluster.stop_majority().await;
    assert!(act(&cluster.members[0].0, 1, 50).await.unwrap_err().needs_leader);
    assert!(executions.is_empty());
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn action_is_not_repeated_if_its_leader_is_replaced() {
    let cluster = TestCluster::start().await;
    let mut executions = record_executions(&cluster);
    let follower = &cluster.members[(cluster.leader().await + 1) % 3].0;
    let replace_leader = async {
        executions.recv().await;
        cluster.transfer_leadership().await;
    };
    let (outcome, ()) = tokio::join!(act(follower, 0, 30_000), replace_leader);
    assert_eq!(outcome, Err(Refusal::leader_gone()));
    assert!(executions.is_empty());
    assert_eq!(act(follower, 1, 30_000).await, Ok(1));
    cluster.stop().await;
}
