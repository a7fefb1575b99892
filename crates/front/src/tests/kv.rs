//! Tests of the name servers' KV configuration, which a Raft group replicates for the name servers embedded in its members.

use raftmq_message::kv::{KvChange, KvLimits};

use super::test_cluster::TestCluster;
use super::*;

fn kv_change(key: &str, value: Option<&str>) -> KvChange {
    KvChange { namespace: "N".into(), key: key.into(), value: value.map(str::to_owned) }
}

/// Reads a key in namespace N from this broker's local copy of the KV configuration.
fn kv_value(broker: &BrokerServer, key: &str) -> Option<String> {
    broker.state().kv.config().get("N", key).map(str::to_owned)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn kv_change_through_any_member_reaches_all() {
    let cluster = TestCluster::start().await;
    cluster.leader().await;
    for (number, (broker, _)) in cluster.members.iter().enumerate() {
        let number = number.to_string();
        broker.change_kv(kv_change("k", Some(&number))).await.unwrap();
        assert_eq!(kv_value(broker, "k"), Some(number.clone()));
        cluster
            .wait_until(|cluster| {
                cluster.members.iter().all(|(broker, _)| kv_value(broker, "k").as_ref() == Some(&number))
            })
            .await;
    }
    let (broker, _) = &cluster.members[0];
    let long = "x".repeat(KvLimits::default().entry_bytes as usize);
    assert!(broker.change_kv(kv_change("k", Some(&long))).await.unwrap_err().contains("over the limit"));
    assert_eq!(kv_value(broker, "k").as_deref(), Some("2"));
    cluster.transfer_leadership().await;
    broker.change_kv(kv_change("k", None)).await.unwrap();
    assert_eq!(kv_value(broker, "k"), None);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn kv_value_survives_restart() {
    let f = Fixture::start().await;
    f.broker.change_kv(kv_change("k", Some("v"))).await.unwrap();
    let f = f.restart().await;
    assert_eq!(kv_value(&f.broker, "k").as_deref(), Some("v"));
    f.stop().await;
}
