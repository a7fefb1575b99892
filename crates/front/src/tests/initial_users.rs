//! Tests that a new group gets no clients before they can log in.

use raftmq_access::{AccessControl, AclKey, PlainAccount, PlainAcl};

use super::shares::SECRET;
use super::test_cluster::TestCluster;
use super::*;

async fn start_with_accounts(accounts: Vec<PlainAccount>) -> TestCluster {
    let users = Arc::new(PlainAcl { trusted_addresses: None, accounts });
    let secure = |config: &mut BrokerConfig| {
        let key = AclKey::new(&[b'k'; 64]).unwrap();
        config.access = Some(Arc::new(AccessControl::new(key, true, World::system().clock, None)));
        config.initial_users = Some(users.clone());
    };
    TestCluster::start_without_waiting(Limits::default(), |_| World::system(), |_| (), secure).await
}

fn all_serve(cluster: &TestCluster) -> bool {
    cluster.members.iter().all(|(broker, _)| broker.is_serving())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn member_serves_only_once_it_has_the_initial_users() {
    let alice = PlainAccount {
        access_key: "alice".into(),
        secret_key: Some(SECRET.into()),
        ..PlainAccount::default()
    };
    let cluster = start_with_accounts(vec![alice]).await;
    let mut turns = Vec::new();
    for (broker, _) in &cluster.members {
        turns.push(broker.context.user_change_lock.lock().await);
    }
    cluster.leader().await;
    for (broker, _) in &cluster.members {
        // On a busy machine, the leader may have had its turn before this test.
        assert!(!broker.is_serving() || broker.state().users.directory().user("alice").is_some());
    }
    drop(turns);
    cluster.wait_until(all_serve).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn file_without_accounts_is_not_waited_for() {
    let cluster = start_with_accounts(Vec::new()).await;
    cluster.wait_until(all_serve).await;
    cluster.stop().await;
}
