//! Tests of a Raft group whose members all advertise the same client address. The fake name server identifies brokers by address,
//! as RocketMQ's does.

use std::collections::BTreeMap;

use raftmq_remoting::header::UnregisterBrokerHeader;

use super::test_cluster::TestCluster;
use super::*;

/// State of a name server that identifies members by their addresses.
#[derive(Default)]
struct RegisteredAddresses {
    addresses: BTreeMap<i64, String>,
    /// Number of `REGISTER_FOLLOWER` requests received. They are refused, because RocketMQ does not know that request code.
    refused: usize,
    /// Number of registrations with which a follower has taken the leader's place.
    displacements: usize,
}

impl RegisteredAddresses {
    /// Applies a request to register or unregister a broker, and returns the response code.
    fn answer(&mut self, request: &Command) -> i32 {
        match request.code {
            request::REGISTER_BROKER => {
                let header = RegisterBrokerHeader::decode(request).unwrap();
                self.displacements += usize::from(header.broker_id != 0);
                self.addresses.retain(|_, address| *address != header.broker_addr);
                self.addresses.insert(header.broker_id, header.broker_addr);
            }
            request::UNREGISTER_BROKER => {
                let header = UnregisterBrokerHeader::decode(request).unwrap();
                self.addresses.retain(|_, address| *address != header.broker_addr);
            }
            request::REGISTER_FOLLOWER => {
                self.refused += 1;
                return response::REQUEST_CODE_NOT_SUPPORTED;
            }
            _ => {}
        }
        response::SUCCESS
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_stays_registered_while_followers_share_its_address() {
    let known = Arc::<Mutex<RegisteredAddresses>>::default();
    let server_state = known.clone();
    let server = FakeServer::start_raw(move |request| {
        let code = server_state.lock().answer(&request);
        Reply::Answer(Command::response_to(&request, code))
    });
    let server = server.await;
    let address = free_address().to_string();
    let cluster = TestCluster::start_with_shared_address(Some(&address), &[server.addr.to_string()], |_| {
        World::system()
    })
    .await;
    let is_led = |refused: usize| {
        let known = known.lock();
        assert_eq!(known.displacements, 0, "a follower has registered with RocketMQ's own request code");
        known.refused >= refused && known.addresses == BTreeMap::from([(0, address.clone())])
    };
    cluster.leader().await;
    cluster.wait_until(|_| is_led(2)).await;
    let refused = known.lock().refused;
    cluster.transfer_leadership().await;
    cluster.wait_until(|_| is_led(refused + 2)).await;
    let leader = cluster.leader().await;
    cluster.members[(leader + 1) % 3].0.shutdown().await;
    assert!(is_led(0), "the leader stays registered when a follower leaves");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn consumer_of_a_stopped_member_gets_its_answer_and_goes_on_without_a_heartbeat() {
    let address = free_address().to_string();
    let cluster = TestCluster::start_with_shared_address(Some(&address), &[], |_| World::system()).await;
    let leader = cluster.leader().await;
    let follower = (leader + 1) % 3;
    let clients = &cluster.members[leader].0.context.broker.clients();
    let beat = || heartbeat("a", consumer("G", &[("T", "*", 0)]));
    let mut before = cluster.client(follower).await;
    before.call_ok(send("T", "zero")).await;
    assert_eq!(before.call_for_code(beat()).await, response::SUCCESS);
    wait_until(|| clients.consumer_ids("G") == ["a"]).await;
    // The send follows the pull, so its answer shows that the leader has both.
    before.write([pull("T", 1, 60_000, "*"), send("U", "other")]).await;
    assert_eq!(before.read_answer().await.code, response::SUCCESS);

    cluster.members[follower].0.shutdown().await;
    assert_eq!(before.read_answer().await.code, response::SERVICE_NOT_AVAILABLE);
    wait_until(|| clients.has_orphaned_consumers()).await;
    tokio::time::sleep(crate::limits::REMOTE_CLIENTS_KEPT_TIME + Duration::from_millis(200)).await;
    cluster.members[leader].0.transfer_leadership().await;
    assert_eq!(cluster.leader().await, leader, "a stopping leader waits for the consumer");

    let mut after = cluster.client((leader + 2) % 3).await;
    let mut without_subscription = pull("T", 0, 0, "*");
    without_subscription.ext.set("sysFlag", "0");
    after.call_ok(without_subscription).await;
    assert_eq!(after.call_for_code(beat()).await, response::SUCCESS);
    wait_until(|| !clients.has_orphaned_consumers()).await;
    assert_eq!(clients.consumer_ids("G"), ["a"]);
    drop(after);
    wait_until(|| clients.consumer_ids("G").is_empty()).await;
    cluster.stop().await;
}
