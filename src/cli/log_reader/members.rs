//! The committed log of a running group. Logs are equal byte for byte, so any member can serve any part.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::time::Duration;

use anyhow::{anyhow, ensure};
use bytes::Bytes;
use futures_util::future::join_all;
use raftmq_api::{Problem, ProblemKind};
use raftmq_store::SegmentSnapshot;
use tokio::time::{Instant, sleep_until};

use super::{LogSource, ReadError};
use crate::http::commit_log::{ANSWER_BYTES_MAX, CommitLogView};
use crate::http_client::group::AdminClient;

/// This many reads run together. One at a time would wait behind each write of busy producers.
const READS_AT_ONCE: u64 = 8;

/// The error for a part of the log that retention has deleted.
#[derive(Debug)]
pub(crate) struct Expired;

impl fmt::Display for Expired {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the oldest part of the log expired before it was read")
    }
}

impl std::error::Error for Expired {}

/// Asks the member at `addr` which part of the log it has.
pub(crate) async fn describe(client: &AdminClient<'_>, addr: &str) -> anyhow::Result<CommitLogView> {
    client.fetch(addr, "/commitlog").await.map_err(|error| match error.downcast_ref() {
        Some(Problem { kind: ProblemKind::NotFound, .. }) => error.context(
            "cannot get the log from the member; a member of an earlier release does not serve its log",
        ),
        _ => error.context("cannot get the log from the member"),
    })
}

/// Asks a follower for an end of the log that its leader has just confirmed. Returns `None` if the follower reaches no leader,
/// or is of an earlier release.
pub(crate) async fn confirmed_end(client: &AdminClient<'_>) -> Option<u64> {
    let confirmed: crate::http::commit_log::ConfirmedEnd =
        client.fetch(&client.addr, "/commitlog/confirmed").await.ok()?;
    Some(confirmed.committed_end)
}

pub(crate) struct MembersLog<'a> {
    client: &'a AdminClient<'a>,
    /// The admin APIs, in the order in which they are asked.
    addresses: VecDeque<String>,
    bytes_per_s_max: Option<u64>,
    next_read_at: Instant,
    /// Answers of the current member that were read ahead, by physical offset.
    ahead: BTreeMap<u64, Bytes>,
    /// The end of the last answer, if that had the full size, so that more is likely to follow.
    continues_at: Option<u64>,
    reads_at_once: u64,
}

impl<'a> MembersLog<'a> {
    pub(crate) fn new(
        client: &'a AdminClient<'a>,
        addresses: Vec<String>,
        bytes_per_s_max: Option<u64>,
    ) -> Self {
        Self {
            client,
            addresses: addresses.into(),
            bytes_per_s_max,
            next_read_at: Instant::now(),
            ahead: BTreeMap::new(),
            continues_at: None,
            reads_at_once: READS_AT_ONCE,
        }
    }

    pub(crate) fn member_count(&self) -> usize {
        self.addresses.len()
    }

    /// Asks the current member last from now on.
    pub(crate) fn change_member(&mut self) {
        self.addresses.rotate_left(1);
        self.ahead.clear();
    }

    /// Returns the answers from `start` on. One that fails is left to the ordinary read, which reports it.
    async fn read_ahead(&self, start: u64) -> BTreeMap<u64, Bytes> {
        let reads = (0..self.reads_at_once).map(|number| async move {
            let at = start + number * ANSWER_BYTES_MAX;
            let answer = self.client.get_bytes(&self.addresses[0], &format!("/commitlog/{at}")).await;
            let (status, bytes) = answer.ok()?;
            (status == 200 && !bytes.is_empty()).then_some((at, bytes))
        });
        join_all(reads).await.into_iter().flatten().collect()
    }

    /// Returns the snapshot of the segment at `start`.
    pub(crate) async fn snapshot(&mut self, start: u64) -> anyhow::Result<SegmentSnapshot> {
        let snapshot = SegmentSnapshot::decode(self.get(&format!("/snapshots/{start}")).await?)?;
        ensure!(snapshot.start() == start, "the member has sent the snapshot of another segment");
        Ok(snapshot)
    }

    /// Returns the answer of the first member that has one.
    async fn get(&mut self, path: &str) -> anyhow::Result<Bytes> {
        let (mut failures, mut has_expired) = (Vec::new(), false);
        for _ in 0..self.addresses.len() {
            let addr = &self.addresses[0];
            match self.client.get_bytes(addr, path).await {
                Ok((200, bytes)) if !bytes.is_empty() => return Ok(bytes),
                Ok((410, _)) => has_expired = true,
                Ok((status, body)) => {
                    failures.push(format!("{addr} answered {status}: {}", String::from_utf8_lossy(&body)))
                }
                Err(error) => failures.push(format!("{error:#}")),
            }
            self.change_member();
        }
        Err(if has_expired { Expired.into() } else { anyhow!(failures.join("; ")) })
    }
}

impl LogSource for MembersLog<'_> {
    async fn read(&mut self, at: u64) -> Result<Bytes, ReadError> {
        // Time that was lost is not made up for, as a burst would slow the producers.
        if self.bytes_per_s_max.is_some() {
            sleep_until(self.next_read_at).await;
        } else if self.continues_at == Some(at) && !self.ahead.contains_key(&at) {
            self.ahead = self.read_ahead(at).await;
            // On a slow link, reads that run together exceed their time limit.
            if !self.ahead.contains_key(&at) {
                self.reads_at_once /= 2;
            }
        }
        let began = Instant::now();
        let bytes = match self.ahead.remove(&at) {
            Some(bytes) => bytes,
            None => self.get(&format!("/commitlog/{at}")).await.map_err(ReadError::Failed)?,
        };
        self.continues_at = (bytes.len() as u64 == ANSWER_BYTES_MAX).then_some(at + ANSWER_BYTES_MAX);
        if let Some(rate) = self.bytes_per_s_max {
            self.next_read_at = began + Duration::from_secs_f64(bytes.len() as f64 / rate as f64);
        }
        Ok(bytes)
    }

    fn place(&self, at: u64) -> String {
        format!("the log of {}, at physical offset {at}", self.addresses[0])
    }
}
