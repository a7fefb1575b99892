//! Reads the status of a node and its groups over HTTP.
//!
//! A *frame* is a log entry as stored on disk. A *feature level* is a format version of the log entries that change replicated
//! metadata, such as topics and offsets.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use serde::Deserialize;
use serde::de::DeserializeOwned;

/// The timeout for connecting, and for each read and write. The admin API answers from memory, but a busy machine may
/// keep a node waiting for a processor.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
/// The metrics of thousands of topics take longer on a busy machine.
const SCRAPE_TIMEOUT: Duration = Duration::from_secs(10);
/// The limit on the length of a reply.
const ANSWER_BYTES_MAX: u64 = 64 * 1024 * 1024;

/// The status that a member reports in `GET /cluster`, reduced to the fields that tests use.
#[derive(Debug, Clone, Deserialize)]
pub struct GroupStatus {
    /// The node that reports this status.
    pub node_id: u64,
    pub group_id: Option<String>,
    /// One of `leader`, `follower`, `candidate` or `learner`.
    pub role: String,
    /// The leader that this member follows, or `None` if it knows of none.
    pub leader_id: Option<u64>,
    pub term: u64,
    /// The last entry that this member knows to be committed.
    pub commit_index: Option<u64>,
    pub applied_index: Option<u64>,
    /// The last entry in this member's log.
    pub last_index: Option<u64>,
    /// True while the member serves clients.
    pub ready: bool,
    /// The group's feature level, which limits the kinds of entries in its log.
    #[serde(default)]
    pub feature_level: u64,
    /// The physical offset of the oldest segment.
    #[serde(default)]
    pub min_physical_offset: u64,
    /// The physical offset of the end of the log.
    #[serde(default)]
    pub max_physical_offset: u64,
    /// The corrupt frames of the log.
    #[serde(default)]
    pub damaged: Vec<String>,
    /// The number of corrupt frames that were repaired since the member's start.
    #[serde(default)]
    pub mended: u64,
    #[serde(default)]
    pub members: Vec<MemberStatus>,
}

/// One member, as the reporting member knows it.
#[derive(Debug, Clone, Deserialize)]
pub struct MemberStatus {
    /// The node id.
    pub id: u64,
    /// The member's Raft id. It belongs to the data directory, so a node with a new directory has a new one.
    #[serde(default)]
    pub directory: String,
    /// True for voters, false for learners.
    #[serde(default)]
    pub voter: bool,
    /// The highest feature level that the member supports, or `None` until the member has reported it.
    #[serde(default)]
    pub highest_feature_level: Option<u64>,
    /// True if the member answers and stores new entries, or `None` if the reporting member does not know.
    #[serde(default)]
    pub online: Option<bool>,
    /// The last entry that the member is known to have. Only the leader reports this.
    #[serde(default)]
    pub matched_index: Option<u64>,
}

impl GroupStatus {
    /// Returns true if this member leads the group and serves clients.
    pub fn is_serving_leader(&self) -> bool {
        self.role == "leader" && self.ready
    }

    /// Returns a node's entry in the list of members. A node whose data directory was replaced can have two entries for a while,
    /// in which case the one that is a voter is returned.
    pub fn member(&self, node: u64) -> Option<&MemberStatus> {
        self.members.iter().filter(|member| member.id == node).max_by_key(|member| member.voter)
    }
}

/// Requests `GET /brokers/NAME/cluster`.
pub(super) fn fetch_status(admin: SocketAddr, broker_name: &str) -> Result<GroupStatus> {
    get_json(admin, &format!("/brokers/{broker_name}/cluster"))
}

/// One of a node's groups, as `GET /brokers` lists it.
#[derive(Debug, Clone, Deserialize)]
pub struct BrokerStatus {
    pub broker_name: String,
    /// The role, with the same values as in [`GroupStatus`].
    pub role: String,
    /// True while the member serves clients.
    pub ready: bool,
}

/// Requests `GET /brokers`.
pub(super) fn fetch_brokers(admin: SocketAddr) -> Result<Vec<BrokerStatus>> {
    #[derive(Deserialize)]
    struct BrokerList {
        items: Vec<BrokerStatus>,
    }
    Ok(get_json::<BrokerList>(admin, "/brokers")?.items)
}

/// Requests `GET /health/ready`, and returns true for status 200.
pub(super) fn is_ready(admin: SocketAddr) -> bool {
    http_get(admin, "/health/ready", REQUEST_TIMEOUT).is_ok_and(|(code, _)| code == 200)
}

/// Requests `GET /health`, and returns the status code and the body.
pub(super) fn fetch_health(admin: SocketAddr) -> Result<(u16, String)> {
    http_get(admin, "/health", REQUEST_TIMEOUT)
}

/// Requests `GET /metrics`.
pub(super) fn fetch_metrics(admin: SocketAddr) -> Result<String> {
    let (code, body) = http_get(admin, "/metrics", SCRAPE_TIMEOUT)?;
    ensure!(code == 200 && body.ends_with("# EOF\n"), "GET /metrics returned {code}: {body}");
    Ok(body)
}

/// Requests a path and parses the JSON reply.
fn get_json<T: DeserializeOwned>(admin: SocketAddr, path: &str) -> Result<T> {
    let (code, body) = http_get(admin, path, REQUEST_TIMEOUT)?;
    ensure!(code == 200, "GET {path} returned {code}: {body}");
    serde_json::from_str(&body).with_context(|| format!("GET {path} returned {body}"))
}

/// Sends a GET request over a new connection and returns the status code and the body of the reply.
fn http_get(admin: SocketAddr, path: &str, timeout: Duration) -> Result<(u16, String)> {
    let mut stream = TcpStream::connect_timeout(&admin, timeout)?;
    stream.set_read_timeout(Some(timeout))?;
    stream.set_write_timeout(Some(timeout))?;
    write!(stream, "GET {path} HTTP/1.1\r\nHost: {admin}\r\nConnection: close\r\n\r\n")?;
    let mut answer = String::new();
    stream.take(ANSWER_BYTES_MAX).read_to_string(&mut answer)?;
    let Some((head, body)) = answer.split_once("\r\n\r\n") else { bail!("no HTTP answer: {answer:?}") };
    let code = head.split(' ').nth(1).and_then(|code| code.parse().ok());
    let code = code.with_context(|| format!("no status code: {head:?}"))?;
    ensure!(
        !head.to_ascii_lowercase().contains("transfer-encoding"),
        "the reply to {path} uses chunks, which this client does not read"
    );
    Ok((code, body.to_owned()))
}
