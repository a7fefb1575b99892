//! The paths that serve the committed part of a group's log, for `raftmq backup` and `raftmq log`.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::rejection::PathRejection;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::http::header::X_CONTENT_TYPE_OPTIONS;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Json, Router};
use raftmq_service::Admin;
use raftmq_store::{Store, StoreError};
use raftmq_world::Threads;
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};

use super::paths::for_each_group;
use super::response::{bad_request, error_response, running};
use crate::node::member::Member;

/// An answer has at most this many bytes of the log, so that it arrives within the lifetime of a connection.
pub(crate) const ANSWER_BYTES_MAX: u64 = 2 << 20;
/// A follower takes at most this long to ask its leader for the end of the log, and to reach that end.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(2);
const CATCH_UP_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The answer to `GET /commitlog`.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub(crate) struct CommitLogView {
    pub(crate) cluster: String,
    pub(crate) broker_name: String,
    /// `None` until the member belongs to a group.
    pub(crate) group_id: Option<String>,
    pub(crate) segment_bytes: u64,
    pub(crate) begins_at: u64,
    pub(crate) committed_end: u64,
    /// True if this member leads, so that this end covers all it acknowledged. Earlier releases omit it.
    pub(crate) is_current: Option<bool>,
    /// True if older messages may be in an archive.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_archive: bool,
}

/// The answer to `GET /commitlog/confirmed`.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub(crate) struct ConfirmedEnd {
    /// The member has the log up to this physical offset, which covers all that the leader had acknowledged at the request.
    pub(crate) committed_end: u64,
}

/// Returns the bytes at a physical offset, or `None` if there are none.
type ReadAt = fn(&Store, u64) -> Result<Option<Vec<u8>>, StoreError>;

#[derive(Clone)]
struct LogServer {
    member: Arc<Member>,
    threads: Arc<dyn Threads>,
    admin: Arc<Admin>,
}

/// Returns the routes for a node with these members. Paths without a broker name are about the first of them.
pub(super) fn routes(members: &[Arc<Member>], threads: &Arc<dyn Threads>, admin: &Arc<Admin>) -> Router {
    let routes = Router::new()
        .route("/commitlog", get(describe))
        .route("/commitlog/confirmed", get(confirm))
        .route("/commitlog/{offset}", get(read_bytes))
        .route("/snapshots/{offset}", get(read_snapshot));
    let server = |member: &Arc<Member>| LogServer {
        member: member.clone(),
        threads: threads.clone(),
        admin: admin.clone(),
    };
    for_each_group(&routes, members.iter().map(|member| (member.name(), server(member))))
}

impl LogServer {
    /// Answers with the bytes that `read` finds at the path's physical offset. It runs on a thread that may block.
    async fn serve(
        &self,
        offset: Result<Path<u64>, PathRejection>,
        read: ReadAt,
    ) -> Result<Response, Response> {
        let Path(offset) = offset.map_err(|error| bad_request(error.body_text()))?;
        let store = running(&self.member)?.group.store().clone();
        let reading = store.clone();
        let failed = |reason| error_response(StatusCode::INTERNAL_SERVER_ERROR, "failed", reason);
        match self.threads.run(move || read(&reading, offset)).await {
            Some(Ok(Some(bytes))) => Ok(([(X_CONTENT_TYPE_OPTIONS, "nosniff")], bytes).into_response()),
            _ if offset < store.min_physical_offset() => {
                Err(error_response(StatusCode::GONE, "expired", format!("the log at {offset} has expired")))
            }
            Some(Ok(None)) => {
                let reason = format!("this member has nothing committed at {offset}; see /commitlog");
                Err(error_response(StatusCode::NOT_FOUND, "not found", reason))
            }
            Some(Err(error)) => Err(failed(error.to_string())),
            None => Err(failed("the node is stopping".to_owned())),
        }
    }
}

async fn describe(State(server): State<LogServer>) -> Result<Json<CommitLogView>, Response> {
    let member = running(&server.member)?;
    let group = &member.group;
    let config = server.member.config();
    let begins_at = group.store().min_physical_offset();
    Ok(Json(CommitLogView {
        has_archive: member.server.state().archived.catalog.is_in_use(),
        is_current: Some(group.role().ready),
        cluster: config.cluster.clone(),
        broker_name: config.broker_name.clone(),
        group_id: group.status().group_id,
        segment_bytes: group.store().log().segment_bytes(),
        begins_at,
        committed_end: group.store().committed_end().max(begins_at),
    }))
}

async fn confirm(State(server): State<LogServer>) -> Result<Json<ConfirmedEnd>, Response> {
    let store = running(&server.member)?.group.store().clone();
    let confirmed = async {
        let committed_end = server.admin.committed_end_of_leader(server.member.name()).await?;
        while store.committed_end() < committed_end {
            sleep(CATCH_UP_POLL_INTERVAL).await;
        }
        Some(Json(ConfirmedEnd { committed_end }))
    };
    timeout(CONFIRMATION_TIMEOUT, confirmed).await.ok().flatten().ok_or_else(|| {
        let reason =
            "this member cannot confirm the end of the log: no leader is reachable, or the member is still \
             copying the log"
                .to_owned();
        error_response(StatusCode::SERVICE_UNAVAILABLE, "unavailable", reason)
    })
}

async fn read_bytes(
    State(server): State<LogServer>,
    offset: Result<Path<u64>, PathRejection>,
) -> Result<Response, Response> {
    server.serve(offset, |store, at| store.committed_bytes(at, ANSWER_BYTES_MAX)).await
}

async fn read_snapshot(
    State(server): State<LogServer>,
    offset: Result<Path<u64>, PathRejection>,
) -> Result<Response, Response> {
    let read = |store: &Store, start| {
        let snapshot = store.snapshot_starts().contains(&start).then(|| store.snapshot(start)).transpose()?;
        Ok(snapshot.map(|snapshot| snapshot.encode().into()))
    };
    server.serve(offset, read).await
}
