//! Tests of the VIP port, which is two lower than the client port.

use super::*;

/// Starts a broker with the VIP port enabled or disabled, and returns it with its VIP address.
async fn start(vip: bool) -> (Fixture, SocketAddr) {
    let clients = free_address();
    (start_at(clients, vip).await, vip_address(clients).unwrap())
}

async fn start_at(clients: SocketAddr, vip: bool) -> Fixture {
    Fixture::start_configured(|config| {
        (config.listen, config.advertise, config.vip) = (clients, clients.to_string(), vip);
    })
    .await
}

/// Old clients send messages and offsets over the VIP port, and pull over the client port.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn vip_port_serves_clients() {
    let (fixture, vip) = start(true).await;
    let mut old = Client::connect(vip).await;
    let mut other = fixture.client().await;
    let sent = old.call_ok(send("T", "over the VIP port")).await;
    assert_eq!(SendResponse::decode(&sent).unwrap().queue_offset, 0);
    let pulled = other.call_ok(pull("T", 0, 5_000, "*")).await;
    assert!(pulled.body.windows(17).any(|bytes| bytes == b"over the VIP port"));
    assert_eq!(old.query_queue_field(request::GET_MAX_OFFSET, "T", "offset").await, 1);
    fixture.stop().await;
    assert!(TcpStream::connect(vip).await.is_err(), "a stopped broker listens on its VIP port");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn vip_port_is_closed_by_default() {
    let (fixture, vip) = start(false).await;
    assert!(TcpStream::connect(vip).await.is_err());
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn taken_vip_port_does_not_stop_the_broker() {
    let clients = free_address();
    let _other_program = tokio::net::TcpListener::bind(vip_address(clients).unwrap()).await.unwrap();
    let fixture = start_at(clients, true).await;
    Client::connect(clients).await.call_ok(send("T", "over the client port")).await;
    fixture.stop().await;
}

#[test]
fn vip_port_is_two_below_client_port() {
    assert_eq!(vip_address("127.0.0.1:10911".parse().unwrap()).unwrap().port(), 10909);
    for without in ["127.0.0.1:2", "127.0.0.1:1"] {
        let error = vip_address(without.parse().unwrap()).unwrap_err().to_string();
        assert!(error.contains(without), "{error}");
    }
}
