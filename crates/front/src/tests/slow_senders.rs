//! Tests of clients whose requests arrive slowly.

use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn client_that_trickles_a_request_is_disconnected_and_an_idle_one_is_not() {
    let fixture =
        Fixture::start_with(Limits { request_arrival: Duration::from_millis(200), ..Limits::default() })
            .await;
    let mut idle = fixture.client().await;
    idle.call_ok(send("T", "before")).await;
    let mut slow = TcpStream::connect(fixture.broker.address).await.unwrap();
    slow.write_all(&[0, 16, 0, 0, 0, 0, 1, 0]).await.unwrap();
    let trickle = async {
        while slow.write_all(b" ").await.is_ok() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(TEST_TIMEOUT, trickle).await.unwrap();
    idle.call_ok(send("T", "after")).await;
    fixture.stop().await;
}
