//! Health checks, and requests that are no plain gRPC calls.

use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use raftmq_grpc::framing::Executor;

use super::*;

const GRPC: (&str, &str) = ("content-type", "application/grpc");

async fn ask(
    broker: &BrokerServer,
    method: &str,
    headers: &[(&str, &str)],
    service: &str,
) -> http::Response<Incoming> {
    post(broker, &format!("grpc.health.v1.Health/{method}"), headers, service).await
}

async fn post(
    broker: &BrokerServer,
    path: &str,
    headers: &[(&str, &str)],
    service: &str,
) -> http::Response<Incoming> {
    let stream = World::system().network.connect(&broker.address.to_string()).await.unwrap();
    let (mut sender, connection) =
        hyper::client::conn::http2::handshake(Executor, TokioIo::new(stream)).await.unwrap();
    tokio::spawn(connection);
    let request = http::Request::post(format!("http://node/{path}"));
    let request = headers.iter().fold(request, |request, (name, value)| request.header(*name, *value));
    let len = service.len() as u8;
    let body = bytes::Bytes::from([&[0, 0, 0, 0, len + 2, 0x0a, len], service.as_bytes()].concat());
    sender.send_request(request.body(Full::new(body)).unwrap()).await.unwrap()
}

async fn next_status(response: &mut http::Response<Incoming>) -> u8 {
    let frame = timeout(TEST_TIMEOUT, response.body_mut().frame()).await.unwrap().unwrap().unwrap();
    let message = frame.into_data().unwrap();
    assert_eq!(message[..6], [0, 0, 0, 0, 2, 8]);
    message[6]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn watch_reports_the_loss_of_the_majority() {
    let mut cluster = TestCluster::start().await;
    cluster.leader().await;
    let mut watch = ask(&cluster.members[0].0, "Watch", &[GRPC], "").await;
    while next_status(&mut watch).await != 1 {}
    cluster.stop_majority().await;
    assert_eq!(next_status(&mut watch).await, 2);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn other_services_formats_and_encodings_are_refused_as_specified() {
    let f = Fixture::start().await;
    assert_eq!(next_status(&mut ask(&f.broker, "Check", &[GRPC], "").await).await, 1);
    assert_eq!(next_status(&mut ask(&f.broker, "Watch", &[GRPC], "other").await).await, 3);
    assert_eq!(ask(&f.broker, "Check", &[GRPC], "other").await.headers()["grpc-status"], "5");
    assert_eq!(ask(&f.broker, "Check", &[], "").await.status(), 415);
    let compressed = ask(&f.broker, "Check", &[GRPC, ("grpc-encoding", "gzip")], "").await;
    assert_eq!(compressed.headers()["grpc-status"], "12");
    assert_eq!(compressed.headers()["grpc-accept-encoding"], "identity");
    let admin = post(&f.broker, "apache.rocketmq.v2.Admin/ChangeLogLevel", &[GRPC], "").await;
    assert_eq!(admin.headers()["grpc-status"], "12");
    assert!(admin.headers()["grpc-message"].to_str().unwrap().contains("Admin"));
    f.stop().await;
}
