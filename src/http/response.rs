//! The responses that all paths of the admin API share.

use axum::Json;
use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Response};
use raftmq_api::{ProblemDetails, ProblemKind};
use serde_json::json;

use crate::node::member::{Member, RunningMember};

pub(crate) type Answer = Result<Response, Response>;

pub(crate) fn ok_response() -> Response {
    Json(json!({ "status": "ok" })).into_response()
}

/// A response's description of its request for the audit log, in place of the request's body, which may hold a secret.
#[derive(Clone)]
pub(crate) struct AuditNote(pub(crate) String);

/// The reason why this node does not serve a group.
pub(crate) struct NotServed(String);

pub(crate) fn running(member: &Member) -> Result<RunningMember, NotServed> {
    member.running().map_err(|why| NotServed(format!("this node does not serve {}: {why}", member.name())))
}

impl From<NotServed> for Response {
    fn from(NotServed(reason): NotServed) -> Self {
        error_response(StatusCode::SERVICE_UNAVAILABLE, "not served", reason)
    }
}

/// Returns the response for an error.
pub(crate) fn error_response(code: StatusCode, status: &str, reason: String) -> Response {
    (code, Json(json!({ "status": status, "reason": reason }))).into_response()
}

/// Refuses a request that has got no turn, in the form that the errors of its path have.
pub(crate) fn busy_response(path: &str) -> Response {
    let reason = "too many HTTP requests are in progress: send fewer requests at a time, and try again";
    if !path.starts_with("/api/") {
        return error_response(StatusCode::SERVICE_UNAVAILABLE, "busy", reason.to_owned());
    }
    let problem = Json(ProblemDetails::from(ProblemKind::Unavailable.with(reason)));
    (StatusCode::SERVICE_UNAVAILABLE, [(CONTENT_TYPE, "application/problem+json")], problem).into_response()
}

pub(crate) fn bad_request(reason: impl ToString) -> Response {
    error_response(StatusCode::BAD_REQUEST, "bad request", reason.to_string())
}
