//! Tests calls that are truncated, too large or inconsistent, and bytes of other protocols.

use raftmq_grpc::framing::RpcCode;

use super::*;

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";

/// Posts these bytes as they are, and returns the gRPC status.
async fn post(broker: &BrokerServer, path: &str, body: Vec<u8>) -> RpcCode {
    use http_body_util::BodyExt;
    let stream = hyper_util::rt::TokioIo::new(TcpStream::connect(broker.address).await.unwrap());
    let (mut sender, connection) =
        hyper::client::conn::http2::handshake(raftmq_grpc::framing::Executor, stream).await.unwrap();
    tokio::spawn(connection);
    let request = http::Request::post(format!("http://broker{path}"))
        .header("x-mq-client-id", "c")
        .header("content-type", "application/grpc");
    let response =
        sender.send_request(request.body(http_body_util::Full::new(bytes::Bytes::from(body))).unwrap());
    let (head, body) = timeout(TEST_TIMEOUT, response).await.unwrap().unwrap().into_parts();
    let status = match head.headers.get("grpc-status") {
        Some(status) => status.clone(),
        None => body.collect().await.unwrap().trailers().unwrap()["grpc-status"].clone(),
    };
    RpcCode::from_bytes(status.as_bytes())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn call_that_breaks_the_rules_of_grpc_gets_a_grpc_error() {
    let limits = Limits { input_bytes: 8 << 20, ..Limits::default() };
    let fixture = Fixture::start_with(limits).await;
    let framed = |is_compressed, announced: u32, bytes| {
        [&[is_compressed][..], &announced.to_be_bytes(), &vec![0; bytes]].concat()
    };
    for (method, body, code) in [
        (Method::QueryRoute, vec![], RpcCode::InvalidArgument),
        (Method::QueryRoute, vec![0, 0], RpcCode::Internal),
        (Method::QueryRoute, framed(0, 10, 5), RpcCode::Internal),
        (Method::QueryRoute, framed(1, 0, 0), RpcCode::Internal),
        (Method::QueryRoute, framed(0, 0, 5), RpcCode::InvalidArgument),
        (Method::QueryRoute, framed(0, 2 << 20, 2 << 20), RpcCode::ResourceExhausted),
        (Method::SendMessage, framed(0, u32::MAX, 1), RpcCode::OutOfRange),
        (Method::SendMessage, framed(0, 6 << 20, 6 << 20), RpcCode::ResourceExhausted),
        (Method::Telemetry, framed(0, u32::MAX, 1), RpcCode::OutOfRange),
        (Method::Telemetry, framed(0, 3, 3), RpcCode::InvalidArgument),
    ] {
        let len = body.len();
        assert_eq!(post(&fixture.broker, &method.path(), body).await, code, "{method:?} with {len} bytes");
    }
    assert_eq!(post(&fixture.broker, "/other.Service/Call", vec![]).await, RpcCode::Unimplemented);
    let process = &fixture.broker.context.process;
    wait_until(|| {
        [Budget::Input, Budget::GrpcCalls, Budget::Output].map(|budget| process.shares.used(budget)) == [0; 3]
    })
    .await;
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_method_answers_an_empty_or_undecodable_request_with_a_status() {
    let (fixture, mut client) = start_with_topic(|_| ()).await;
    for method in Method::ALL.iter().copied().filter(|method| *method != Method::Telemetry) {
        let is_valid = [Method::NotifyClientTermination, Method::EndTransaction].contains(&method);
        assert_eq!(client.code_of(method, &()).await == Code::Ok, is_valid, "{method:?}");
        let mut responses =
            client.0.open(method, stream::iter([bytes::Bytes::from_static(b"\x0a\xff")])).await.unwrap();
        let answer = pb::StatusResponse::decode(responses.message().await.unwrap().unwrap()).unwrap();
        assert_eq!(answer.status.unwrap().code(), Code::BadRequest, "{method:?}");
    }
    client.0.metadata.client_id.clear();
    assert_eq!(client.code_of(Method::QueryRoute, &()).await, Code::ClientIdRequired);
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn connection_with_invalid_frames_is_closed_and_others_are_served() {
    let (fixture, client) = start_with_topic(|_| ()).await;
    let after_preface = |bytes: &[u8]| [PREFACE, bytes].concat();
    for bytes in [
        b"PRI but no preface, just some text\r\n".to_vec(),
        b"POST / HTTP/1.1\r\nHost: broker\r\n\r\n".to_vec(),
        after_preface(b"\xff\xff\xff\0\0\0\0\0\x01 a frame of 16 MiB"),
        after_preface(b"\0\0\x02\x01\x04\0\0\0\x01\xff\xff"),
        after_preface(b"\0\0\0\x20\0\0\0\x1c{\"code\":10, a remoting frame}"),
    ] {
        let mut stream = TcpStream::connect(fixture.broker.address).await.unwrap();
        // The first bytes come one by one, so the protocol is not known at once.
        for piece in [&bytes[..1], &bytes[1..2], &bytes[2..]] {
            stream.write_all(piece).await.unwrap();
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        // A reset ends the connection as well as a close does.
        let _ = timeout(TEST_TIMEOUT, stream.read_to_end(&mut Vec::new()))
            .await
            .expect("the connection stays open");
    }
    client.send(message("served", |_| ())).await;
    fixture.wait_until(|fixture| fixture.broker.stats().connections == 1).await;
    fixture.stop().await;
}
