//! `raftmq admin`: queries a member's admin API, with a minimal HTTP client of its own.

use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use clap::{Args, ValueEnum};
use raftmq_api::percent_encoded;
use raftmq_api::text::safe_json;
use raftmq_world::{Network, Stream};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

use crate::output::print_line;

/// The time limit for connecting. The same limit then applies separately to sending a query and reading its answer.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// The time limit for the answer to a change, which may have to wait for an election.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(9);
/// The largest answer that is read. Only the metrics of tens of thousands of topics come near it.
const ANSWER_BYTES_MAX: u64 = 64 * 1024 * 1024;

/// The target and the query of the command.
#[derive(Args, Clone, Debug)]
pub(crate) struct AdminArgs {
    /// A member's admin API
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:8081")]
    addr: String,
    /// The broker name of one of the node's groups. Default: the first one
    #[arg(long, value_name = "NAME")]
    broker: Option<String>,
    /// The query. `ready` and `health` exit with status 1 if the answer is no
    #[arg(value_enum)]
    question: AdminQuery,
    /// The name for `group`, or the `queue_offset` of the transaction for `commit` and `rollback`
    #[arg(required_if_eq_any([("question", "group"), ("question", "commit"), ("question", "rollback")]))]
    name: Option<String>,
}

#[derive(ValueEnum, Clone, Copy, Debug)]
enum AdminQuery {
    Brokers,
    Cluster,
    Members,
    Topics,
    SystemTopics,
    Groups,
    Group,
    Delay,
    Transactions,
    /// Commits a transaction. Only the leader can do that
    Commit,
    /// Rolls a transaction back. Only the leader can do that
    Rollback,
    Retention,
    Stats,
    Settings,
    Metrics,
    Logs,
    Audit,
    Ready,
    Health,
}

impl AdminQuery {
    /// Returns the URL path of the query. `name` identifies the group or transaction, if the query is about a single one.
    fn path(self, name: &str) -> String {
        let path = match self {
            Self::Group => return format!("/groups/{}", percent_encoded(name)),
            Self::Commit | Self::Rollback => return format!("/transactions/{}", percent_encoded(name)),
            Self::Brokers => "/brokers",
            Self::Cluster => "/cluster",
            Self::Members => "/members",
            Self::Topics => "/topics",
            Self::SystemTopics => "/topics?system=true",
            Self::Groups => "/groups",
            Self::Delay => "/delay",
            Self::Transactions => "/transactions",
            Self::Retention => "/retention",
            Self::Stats => "/stats",
            Self::Settings => "/settings",
            Self::Metrics => "/metrics",
            Self::Logs => "/logs",
            Self::Audit => "/audit",
            Self::Ready => "/health/ready",
            Self::Health => "/health",
        };
        path.to_owned()
    }

    /// Returns the HTTP method and the JSON body of the request.
    fn method_and_body(self) -> (&'static str, &'static str) {
        match self {
            Self::Commit => ("POST", r#"{"end": "commit"}"#),
            Self::Rollback => ("POST", r#"{"end": "rollback"}"#),
            _ => ("GET", ""),
        }
    }
}

/// Sends the query and prints the answer. Every status except 200 is an error.
pub(crate) async fn run(args: &AdminArgs, network: &dyn Network) -> anyhow::Result<()> {
    let of_group = args.broker.as_deref().map(|name| format!("/brokers/{}", percent_encoded(name)));
    let path = of_group.unwrap_or_default() + &args.question.path(args.name.as_deref().unwrap_or_default());
    let (method, json) = args.question.method_and_body();
    let (status, body) = send_request(network, method, &args.addr, &path, json).await?;
    if status != 200 {
        bail!("{} answered {status}: {}", args.addr, body.trim());
    }
    print_line(safe_json(body.trim_end()))?;
    Ok(())
}

/// Sends a request and returns status and body of the answer. `json` is the body of the request and may be empty.
pub(crate) async fn send_request(
    network: &dyn Network,
    method: &str,
    addr: &str,
    path: &str,
    json: &str,
) -> anyhow::Result<(u16, String)> {
    exchange(connect(network, addr).await?, network, (method, addr, path), json).await
}

pub(crate) async fn connect(network: &dyn Network, addr: &str) -> anyhow::Result<Stream> {
    let connected = timeout(REQUEST_TIMEOUT, network.connect(addr)).await;
    connected.unwrap_or_else(|late| Err(late.into())).with_context(|| format!("connect to {addr}"))
}

/// Sends a request over a new connection, and returns status and body of the answer.
pub(crate) async fn exchange(
    stream: Stream,
    network: &dyn Network,
    request: (&str, &str, &str),
    json: &str,
) -> anyhow::Result<(u16, String)> {
    let (status, body) = exchange_bytes(stream, network, request, json).await?;
    Ok((status, String::from_utf8_lossy(&body).into_owned()))
}

/// Like [`exchange`], for an answer that need not be text.
pub(super) async fn exchange_bytes(
    mut stream: Stream,
    network: &dyn Network,
    (method, addr, path): (&str, &str, &str),
    json: &str,
) -> anyhow::Result<(u16, Bytes)> {
    let is_encrypted = stream.is_encrypted();
    let content = match json.len() {
        0 => String::new(),
        len => format!("Content-Type: application/json\r\nContent-Length: {len}\r\n"),
    };
    let login = network
        .credentials()
        .map(|login| format!("Authorization: Basic {}\r\n", STANDARD.encode(login.to_token())));
    let login = login.unwrap_or_default();
    let request = format!(
        "{method} {path} HTTP/1.1\r\nHost: {addr}\r\nConnection: close\r\n{login}{content}\r\n{json}"
    );
    let exchange = async {
        stream.write_all(request.as_bytes()).await?;
        let mut answer = Vec::new();
        stream.take(ANSWER_BYTES_MAX).read_to_end(&mut answer).await?;
        std::io::Result::Ok(answer)
    };
    let time_limit = if method == "GET" { REQUEST_TIMEOUT } else { CHANGE_TIMEOUT };
    let answer = timeout(time_limit, exchange).await.unwrap_or_else(|late| Err(late.into()));
    let tls_advice = if is_encrypted { "" } else { "; if it enforces TLS, set RAFTMQ_CLIENT_CA_FILE" };
    let answer = answer.with_context(|| format!("no answer from {addr}{tls_advice}"))?;
    parse_response(answer.into())
        .ok_or_else(|| anyhow!("{addr} does not answer like an admin API; check the port{tls_advice}"))
}

/// Returns the status code and body of an HTTP response, or `None` if it is malformed or truncated.
fn parse_response(answer: Bytes) -> Option<(u16, Bytes)> {
    const HEAD_END: &[u8] = b"\r\n\r\n";
    let head_len = memchr::memmem::find(&answer, HEAD_END)?;
    let (head, body) =
        (std::str::from_utf8(&answer[..head_len]).ok()?, answer.slice(head_len + HEAD_END.len()..));
    let status = head.strip_prefix("HTTP/1.1 ")?.get(..3)?.parse().ok()?;
    let length = head.lines().filter_map(|line| line.split_once(':')).find_map(|(name, value)| {
        name.eq_ignore_ascii_case("content-length").then(|| value.trim().parse::<usize>().ok()).flatten()
    });
    // A body that is shorter than its announced length was truncated.
    length.is_none_or(|length| length == body.len()).then_some((status, body))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_percent_encoded_in_paths() {
        assert_eq!(AdminQuery::Group.path("ns%a/b \u{fc}"), "/groups/ns%25a%2Fb%20%C3%BC");
        assert_eq!(AdminQuery::Groups.path(""), "/groups");
    }

    #[test]
    fn responses_are_parsed_and_truncated_ones_refused() {
        let parse_response = |answer: &[u8]| parse_response(Bytes::copy_from_slice(answer));
        let whole = b"HTTP/1.1 503 Service Unavailable\r\nContent-Length: 2\r\n\r\n{}";
        assert_eq!(parse_response(whole), Some((503, "{}".into())));
        for end in 0..whole.len() {
            assert_eq!(parse_response(&whole[..end]), None, "{end} bytes");
        }
        assert_eq!(parse_response(b"SSH-2.0\r\n\r\n"), None);
        assert_eq!(parse_response(&[0xFF; 9]), None);
    }
}
