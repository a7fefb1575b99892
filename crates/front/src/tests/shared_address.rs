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
}

impl RegisteredAddresses {
    /// Applies a request to register or unregister a broker, and returns the response code.
    fn answer(&mut self, request: &Command) -> i32 {
        match request.code {
            request::REGISTER_BROKER => {
                let header = RegisterBrokerHeader::decode(request).unwrap();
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
