//! Sends HTTP requests to a node, each over a connection of its own from the `World`'s network.

use std::time::Duration;

use axum::http::Request;
use axum::http::header::{AUTHORIZATION, CONNECTION, CONTENT_TYPE, HOST};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http_body_util::{BodyExt, Full, Limited};
use hyper_util::rt::TokioIo;
use raftmq_api::text::shortened;
use raftmq_api::{Problem, ProblemKind};
use raftmq_world::{Network, Stream};
use serde_json::Value;
use tokio::time::timeout;

use crate::causes::with_causes;

/// The time limit for connecting, and then again for the answer to a query.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// The time limit for the answer to a change, which may have to wait for an election.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(9);
/// The largest answer that is read. Only the metrics of tens of thousands of topics come near it.
const ANSWER_BYTES_MAX: usize = 64 * 1024 * 1024;
/// A segment's snapshot has the name of every lite topic and light queue, so it has limits of its own.
const SNAPSHOT_BYTES_MAX: usize = 1 << 30;
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(120);

fn is_snapshot(path: &str) -> bool {
    !path.starts_with(raftmq_api::API_PREFIX) && path.contains("/snapshots/")
}

/// The reason why a request has got no answer.
#[derive(Debug)]
pub(crate) enum ExchangeError {
    /// Nothing has accepted the connection. The text names the address and the cause.
    NoConnection(String),
    Other(Problem),
}

impl From<ExchangeError> for Problem {
    fn from(error: ExchangeError) -> Self {
        match error {
            ExchangeError::NoConnection(detail) => ProblemKind::Unavailable.with(detail),
            ExchangeError::Other(problem) => problem,
        }
    }
}

/// Sends a request and returns status and body of the answer. `json` is the request's body, or empty.
pub(crate) async fn send_request(
    network: &dyn Network,
    method: &str,
    addr: &str,
    path: &str,
    json: &str,
) -> anyhow::Result<(u16, String)> {
    let (status, body) = exchange(network, method, addr, path, json).await.map_err(Problem::from)?;
    Ok((status, String::from_utf8_lossy(&body).into_owned()))
}

/// Like [`send_request`], for an answer that need not be text.
pub(crate) async fn exchange(
    network: &dyn Network,
    method: &str,
    addr: &str,
    path: &str,
    json: &str,
) -> Result<(u16, Bytes), ExchangeError> {
    let mut request =
        Request::builder().method(method).uri(path).header(HOST, addr).header(CONNECTION, "close");
    if !json.is_empty() {
        request = request.header(CONTENT_TYPE, "application/json");
    }
    if let Some(login) = network.credentials() {
        request = request.header(AUTHORIZATION, format!("Basic {}", STANDARD.encode(login.to_token())));
    }
    let request = request
        .body(json.to_owned().into())
        .map_err(|error| ExchangeError::Other(ProblemKind::Invalid.with(error)))?;
    let connected = timeout(REQUEST_TIMEOUT, network.connect(addr)).await;
    let stream = connected.unwrap_or_else(|late| Err(late.into())).map_err(|error| {
        ExchangeError::NoConnection(format!("connect to {addr}: {}", with_causes(&error.into())))
    })?;
    let advice = if stream.is_encrypted() {
        ""
    } else {
        "; if the node enforces TLS, set RAFTMQ_CLIENT_CA_FILE for a command, or the tls_... settings for \
         a node"
    };
    let is_query = method == "GET";
    let of_query = if is_snapshot(path) { SNAPSHOT_TIMEOUT } else { REQUEST_TIMEOUT };
    let answer = timeout(if is_query { of_query } else { CHANGE_TIMEOUT }, ask(stream, request)).await;
    let answer = answer.unwrap_or_else(|late| Err(late.into())).and_then(|(status, body)| {
        let is_of_proxy = status == 502 || status == 504 && !body.starts_with(b"{");
        anyhow::ensure!(!is_of_proxy, "a proxy at this address cannot reach the node ({status})");
        Ok((status, body))
    });
    answer.map_err(|error| {
        let kind = if is_query { ProblemKind::Unavailable } else { ProblemKind::OutcomeUnknown };
        let detail = match other_service_at(addr) {
            Some(service) => format!("no answer from {addr}, which is the usual port of {service}: give the node's HTTP port, usually 8081"),
            None => format!("no answer from {addr}: {}; check the port{advice}", with_causes(&error)),
        };
        ExchangeError::Other(kind.with(detail))
    })
}

fn other_service_at(addr: &str) -> Option<&'static str> {
    match addr.rsplit_once(':')?.1.parse().ok()? {
        9876..=9878_u16 => Some("a name server"),
        10911 => Some("a broker's clients"),
        _ => None,
    }
}

pub(crate) async fn ask(stream: Stream, request: Request<Full<Bytes>>) -> anyhow::Result<(u16, Bytes)> {
    let bytes_max = if is_snapshot(request.uri().path()) { SNAPSHOT_BYTES_MAX } else { ANSWER_BYTES_MAX };
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
    let answer = async move {
        let (head, body) = sender.send_request(request).await?.into_parts();
        let body = Limited::new(body, bytes_max).collect().await.map_err(anyhow::Error::from_boxed)?;
        Ok((head.status.as_u16(), body.to_bytes()))
    };
    // The answer reports the errors of the connection too.
    tokio::join!(answer, connection).0
}

/// Returns the problem that an answer with another status than 200 stands for.
pub(crate) fn problem_of(addr: &str, status: u16, body: &str) -> Problem {
    if let Ok(problem) = serde_json::from_str(body) {
        return problem;
    }
    let kind = match status {
        400 => ProblemKind::Invalid,
        401 => ProblemKind::LoginRequired,
        403 => ProblemKind::Forbidden,
        404 if body.starts_with('{') => ProblemKind::NotFound,
        409 => ProblemKind::Refused,
        429 => ProblemKind::TooManyRequests,
        503 => ProblemKind::Unavailable,
        504 => ProblemKind::OutcomeUnknown,
        _ => ProblemKind::Failed,
    };
    let answer: Value = serde_json::from_str(body).unwrap_or_default();
    let text = if body.starts_with('<') {
        "a web page, so the answer does not come from a node"
    } else {
        body.trim()
    };
    let reason = answer["reason"].as_str().map_or_else(|| shortened(text, 200), str::to_owned);
    kind.with(format!("{addr} answered {status}: {reason}"))
}

#[cfg(test)]
mod tests {
    use raftmq_world::World;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    async fn answered_with(method: &str, answer: &str) -> Result<(u16, Bytes), ProblemKind> {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap().to_string();
        let serve = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            assert!(stream.read(&mut [0; 1024]).await.unwrap() > 0);
            stream.write_all(answer.as_bytes()).await.unwrap();
        };
        let network = World::system().network;
        tokio::join!(exchange(&*network, method, &addr, "/", ""), serve)
            .0
            .map_err(|error| Problem::from(error).kind)
    }

    #[tokio::test]
    async fn answers_may_be_chunked_but_not_truncated() {
        for whole in [
            "HTTP/1.1 503 Service Unavailable\r\nContent-Length: 2\r\n\r\n{}",
            "HTTP/1.1 503 No\r\nTransfer-Encoding: chunked\r\n\r\n1\r\n{\r\n1\r\n}\r\n0\r\n\r\n",
        ] {
            assert_eq!(answered_with("GET", whole).await, Ok((503, "{}".into())));
            for end in 0..whole.len() {
                assert_eq!(answered_with("GET", &whole[..end]).await, Err(ProblemKind::Unavailable), "{end}");
            }
        }
        let of_proxy = "HTTP/1.1 502 Bad Gateway\r\nContent-Length: 6\r\n\r\n<html>";
        assert_eq!(answered_with("GET", of_proxy).await, Err(ProblemKind::Unavailable));
        assert_eq!(answered_with("PUT", of_proxy).await, Err(ProblemKind::OutcomeUnknown));
        assert_eq!(problem_of("proxy", 404, "<html>").kind, ProblemKind::Failed);
        assert_eq!(answered_with("POST", "SSH-2.0\r\n\r\n").await, Err(ProblemKind::OutcomeUnknown));
    }
}
